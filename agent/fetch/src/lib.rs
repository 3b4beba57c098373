//! Images blob by blob, each verified before it counts.
//!
//! Peers that hold the whole image come first, the nearest of them at first. What they cannot give is asked for at its registry, through
//! the node whose turn it is: see [`pull`]. A peer is asked over TLS and must be the node that it is asked as; what it sends
//! must hash to the digest that the signed spec names, so a lying peer costs time and nothing else.

pub mod chain;
pub mod pull;
mod refusals;
pub mod registry;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use client::paths;
use client::types::{BlobProgress, Link};
use client::{Endpoint, empty};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::{Method, Response, StatusCode};
use identity::Error;
use imagefs::{BlobRef, ImageRecord, Store};
use rustls::ClientConfig;
use storage::reserve;

use crate::pull::{Failure, Progress, Puller, rank};
use crate::registry::known::RegistryAccess;

/// A peer that sends nothing for this long is given up.
const SILENCE: Duration = Duration::from_secs(10);
/// A node that gets a blob from a registry and has no more of it after this long is passed over.
const STANDSTILL: Duration = Duration::from_secs(40);
/// A node may hear of a new spec later than this one, by so much.
const HEARSAY: Duration = Duration::from_secs(5);
/// Pause before a node that had not heard of it is asked again.
const AGAIN: Duration = Duration::from_millis(100);
/// Nodes that try a registry for one blob, one after the other.
const PULLERS_MAX: usize = 4;
/// Blobs of one image that are on their way at once.
const AT_ONCE: usize = 3;

/// Orders that may wait.
pub const ORDERS_MAX: usize = 128;

/// One image to get.
#[derive(Clone, Debug)]
pub struct Order {
    /// What it consists of.
    pub record: ImageRecord,
    /// Who should have it, and the address of its API; the nearest first.
    pub holders: Vec<(String, SocketAddr)>,
    /// Living nodes that may ask its registry; this one has no address. Empty for an image without one.
    pub pullers: Vec<(String, Option<SocketAddr>)>,
    /// What the flock knows of its registry.
    pub known: RegistryAccess,
}

/// What became of an order.
#[derive(Clone, Debug)]
pub struct FetchResult {
    /// The image's manifest digest.
    pub digest: String,
    /// Its bytes were received from others; 0 if all of it was here.
    pub received_bytes: u64,
    /// Bytes that had to be given back first, where that is why it is not here.
    pub lacks_bytes: u64,
    /// Where it came from, or where it was looked for and what happened there.
    pub result: Result<String, String>,
}

/// Gets images into a store.
pub struct Fetcher {
    store: Arc<Store>,
    tls: Arc<ClientConfig>,
    puller: Arc<Puller>,
    /// Where others may ask this node for what it is getting.
    own: SocketAddr,
}

impl Fetcher {
    /// A fetcher that calls peers with the node's certificate.
    pub fn new(
        store: Arc<Store>,
        tls: Arc<ClientConfig>,
        puller: Arc<Puller>,
        own: SocketAddr,
    ) -> Self {
        Self { store, tls, puller, own }
    }

    /// Gets one image; returns when all of it is here and linked, or nobody could give it.
    pub fn run(&self, order: &Order) -> FetchResult {
        let digest = order.record.manifest_digest.to_string();
        let missing = self.store.missing(&order.record);
        // What is all here takes no more room.
        if !missing.is_empty()
            && let Err(lacks) = reserve::check(
                self.store.root(),
                reserve::image_bytes(self.store.stored_bytes(order.record.room_for(&missing))),
            )
        {
            let result = Err(format!("image {}: {lacks}", order.record.reference));
            return FetchResult { digest, received_bytes: 0, lacks_bytes: lacks.bytes(), result };
        }
        let received = AtomicU64::new(0);
        let result = self.fetch(order, &received);
        // What connections and their keys took is not held until the next image comes.
        imagefs::give_memory_back();
        FetchResult { digest, received_bytes: received.into_inner(), lacks_bytes: 0, result }
    }

    fn fetch(&self, order: &Order, received: &AtomicU64) -> Result<String, String> {
        let record = &order.record;
        // Nothing that is half here may be collected as garbage in the meantime.
        let _pin = self.store.pin(record);
        let failed = |e: &dyn std::fmt::Display| format!("image {}: {e}", record.reference);
        let runtime = runtime().map_err(|e| failed(&e))?;
        let mut tried = Vec::new();
        let mut source = "this node".to_owned();
        for (name, addr) in &order.holders {
            let missing = self.store.missing(record);
            if missing.is_empty() {
                break;
            }
            match runtime.block_on(self.fetch_from(name, *addr, &missing, received)) {
                Ok(()) => source.clone_from(name),
                Err(error) => tried.push(format!("{name} ({addr}): {error}")),
            }
        }
        let missing = self.store.missing(record);
        if !missing.is_empty() && !order.pullers.is_empty() {
            source = self.pull_all(order, missing, received).map_err(|e| failed(&e))?;
        } else if !missing.is_empty() {
            return Err(failed(&if tried.is_empty() {
                "no live node holds it; import it again with `quelea image import`".to_owned()
            } else {
                format!("looked for it at {}", tried.join("; "))
            }));
        }
        self.store.link(record).map(|_| source).map_err(|e| failed(&e))
    }

    async fn fetch_from(
        &self,
        node: &str,
        addr: SocketAddr,
        blobs: &[BlobRef],
        received: &AtomicU64,
    ) -> Result<(), String> {
        let endpoint = self.endpoint(node, addr);
        for blob in blobs {
            let path = paths::blob(blob);
            let response = endpoint.send(Method::GET, &self.next(&path), empty()).await;
            let mut response = response.map_err(|e| e.to_string())?;
            if response.status() == StatusCode::ACCEPTED {
                let told = coming(response).await?;
                if self.take_before(told.ask, *blob, received).await {
                    continue;
                }
                let direct = endpoint.send(Method::GET, &path, empty()).await;
                response = direct.map_err(|e| e.to_string())?;
            }
            self.take(*blob, response, received).await?;
        }
        Ok(())
    }

    /// A path with which this node offers to hand on what it gets.
    fn next(&self, path: &str) -> String {
        format!("{path}?next={}", self.own)
    }

    /// Takes a layer from the node that asked for it before this one, as it comes there. False: that one cannot give it.
    async fn take_before(&self, before: Option<Link>, blob: BlobRef, received: &AtomicU64) -> bool {
        let Some(Link { node, addr }) = before else { return false };
        let (endpoint, began) = (self.endpoint(&node, addr), Instant::now());
        loop {
            match endpoint.send(Method::GET, &paths::blob(&blob), empty()).await {
                Ok(response) => return self.take(blob, response, received).await.is_ok(),
                // It has asked, and has nothing yet.
                Err(Error::Refused { status: 404, .. }) if began.elapsed() < HEARSAY => {
                    tokio::time::sleep(AGAIN).await;
                }
                Err(_) => return false,
            }
        }
    }

    fn endpoint(&self, node: &str, addr: SocketAddr) -> Endpoint {
        Endpoint::Https { addr, node: node.to_owned(), tls: self.tls.clone() }
    }

    /// Takes a blob as it comes from a peer.
    async fn take(
        &self,
        blob: BlobRef,
        response: Response<Incoming>,
        received: &AtomicU64,
    ) -> Result<(), String> {
        let mut ingest = self.store.ingest(blob).map_err(|e| e.to_string())?;
        let mut body = response.into_body();
        loop {
            let frame = tokio::time::timeout(SILENCE, body.frame())
                .await
                .map_err(|_| format!("silent for {SILENCE:?}"))?;
            let Some(frame) = frame else { break };
            let frame = frame.map_err(|e| e.to_string())?;
            if let Some(bytes) = frame.data_ref() {
                received.fetch_add(bytes.len() as u64, Ordering::Relaxed);
                ingest.write(bytes).map_err(|e| e.to_string())?;
            }
        }
        ingest.commit().map_err(|e| e.to_string())?;
        failpoint::hit("fetching");
        Ok(())
    }

    /// Gets blobs that no holder of the whole image gave, some at once; through whom they came.
    fn pull_all(
        &self,
        order: &Order,
        missing: Vec<BlobRef>,
        received: &AtomicU64,
    ) -> Result<String, String> {
        let (todo, done) = (Mutex::new(missing.into_iter()), Mutex::new(Vec::new()));
        let work = || {
            let runtime = runtime().map_err(|e| e.to_string())?;
            loop {
                let next = todo.lock().unwrap_or_else(PoisonError::into_inner).next();
                let Some(blob) = next else { return Ok(()) };
                let through = runtime.block_on(self.pull(order, blob, received))?;
                let mut done = done.lock().unwrap_or_else(PoisonError::into_inner);
                if !done.contains(&through) {
                    done.push(through);
                }
            }
        };
        let failed = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..AT_ONCE).map(|_| scope.spawn(work)).collect();
            let ended = threads.into_iter().map(|thread| thread.join());
            // All are waited for; what one of them got stays for the next try.
            let ended = ended.map(|end| end.unwrap_or_else(|_| Err("a fetch thread ended".into())));
            let results: Vec<Result<(), String>> = ended.collect();
            results.into_iter().find_map(Result::err)
        });
        let mut through = done.into_inner().unwrap_or_else(PoisonError::into_inner);
        through.sort();
        match failed {
            Some(words) => Err(words),
            None => Ok(format!("{} through {}", order.record.origin, through.join(", "))),
        }
    }

    /// Gets one blob through the node whose turn it is, or through the next where that one cannot.
    async fn pull(
        &self,
        order: &Order,
        blob: BlobRef,
        received: &AtomicU64,
    ) -> Result<String, String> {
        let mut tried = Vec::new();
        for (name, addr) in rank(&blob.digest, order.pullers.clone()).into_iter().take(PULLERS_MAX)
        {
            let result = match addr {
                None => self.pull_here(order, blob, received).await,
                Some(addr) => self.pull_through(&name, addr, order, blob, received).await,
            };
            match result {
                Ok(()) => return Ok(name),
                Err(Failure::Refused(words)) => return Err(words),
                Err(Failure::Here(words)) => tried.push(format!("{name}: {words}")),
            }
        }
        Err(format!("{} {} did not come through {}", blob.kind, blob.digest, tried.join("; ")))
    }

    async fn pull_here(
        &self,
        order: &Order,
        blob: BlobRef,
        received: &AtomicU64,
    ) -> Result<(), Failure> {
        let mut progress = self.puller.start(&order.record, blob, &order.known);
        loop {
            match &*progress.borrow_and_update() {
                Progress::Coming(_) => {}
                Progress::Here => {
                    received.fetch_add(order.record.packed_bytes(&blob), Ordering::Relaxed);
                    failpoint::hit("fetching");
                    return Ok(());
                }
                Progress::Failed(failure) => return Err(failure.clone()),
            }
            if progress.changed().await.is_err() {
                return Err(Failure::Here("its thread ended".into()));
            }
        }
    }

    async fn pull_through(
        &self,
        node: &str,
        addr: SocketAddr,
        order: &Order,
        blob: BlobRef,
        received: &AtomicU64,
    ) -> Result<(), Failure> {
        let path = paths::pull(&order.record.manifest_digest, &blob);
        let endpoint = self.endpoint(node, addr);
        let began = Instant::now();
        let (mut come, mut moved) = (0, Instant::now());
        let mut asked = self.next(&path);
        loop {
            match endpoint.send(Method::GET, &asked, empty()).await {
                Ok(response) if response.status() == StatusCode::ACCEPTED => {
                    let told = coming(response).await.map_err(Failure::Here)?;
                    if told.ask.is_some() {
                        if self.take_before(told.ask, blob, received).await {
                            return Ok(());
                        }
                        asked.clone_from(&path);
                        continue;
                    }
                    if told.come_bytes > come {
                        (come, moved) = (told.come_bytes, Instant::now());
                    }
                    if moved.elapsed() > STANDSTILL {
                        let words = format!("it got no more than {come} bytes in {STANDSTILL:?}");
                        return Err(Failure::Here(words));
                    }
                }
                Ok(response) => {
                    return self.take(blob, response, received).await.map_err(Failure::Here);
                }
                Err(Error::Refused { status: 424, message }) => {
                    return Err(Failure::Refused(message));
                }
                Err(Error::Refused { status: 404, .. }) if began.elapsed() < HEARSAY => {
                    tokio::time::sleep(AGAIN).await;
                }
                Err(error) => return Err(Failure::Here(error.to_string())),
            }
        }
    }
}

/// What a node says that does not send a blob now.
async fn coming(response: Response<Incoming>) -> Result<BlobProgress, String> {
    let bytes = response.into_body().collect().await.map_err(|e| e.to_string())?.to_bytes();
    Ok(serde_json::from_slice(&bytes).unwrap_or_default())
}

fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}
