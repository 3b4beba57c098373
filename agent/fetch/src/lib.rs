//! Fetches images blob by blob and verifies each blob.
//!
//! Peers that have the whole image are tried first, nearest first. Remaining blobs are pulled from
//! the registry through one elected node: see [`pull`]. Peers are authenticated by TLS, and each
//! blob must hash to the digest in the signed spec, so a malicious peer can only waste time.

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
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// A node whose registry pull makes no progress for this long is skipped.
const PULL_STALL_TIMEOUT: Duration = Duration::from_secs(40);
/// How much later than this node a peer may learn of a new spec.
const GOSSIP_DELAY_MAX: Duration = Duration::from_secs(5);
/// Delay before retrying a peer that does not know the spec yet.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Nodes that try the registry for one blob, in turn.
const PULLERS_MAX: usize = 4;
const PARALLEL_BLOBS_MAX: usize = 3;

/// Capacity of the queue of fetch orders.
pub const ORDERS_MAX: usize = 128;

/// A request to fetch one image.
#[derive(Clone, Debug)]
pub struct Order {
    pub record: ImageRecord,
    /// Names and API addresses of the nodes that have it, nearest first.
    pub holders: Vec<(String, SocketAddr)>,
    /// Live nodes that may pull from its registry; the local node has no address. Empty for an
    /// imported image.
    pub pullers: Vec<(String, Option<SocketAddr>)>,
    /// Mirrors and logins for its registry.
    pub known: RegistryAccess,
}

#[derive(Clone, Debug)]
pub struct FetchResult {
    /// The image's manifest digest.
    pub digest: String,
    /// 0 if the image was already complete.
    pub received_bytes: u64,
    /// If the disk was too full: the bytes to free first.
    pub lacks_bytes: u64,
    /// The source on success; otherwise each source that was tried, with its error.
    pub result: Result<String, String>,
}

/// Gets images into a store.
pub struct Fetcher {
    store: Arc<Store>,
    tls: Arc<ClientConfig>,
    puller: Arc<Puller>,
    /// This node's API address, at which peers can stream the layers that it is receiving.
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

    /// Fetches one image. Returns once it is complete and linked, or all sources have failed.
    pub fn run(&self, order: &Order) -> FetchResult {
        let digest = order.record.manifest_digest.to_string();
        let missing = self.store.missing(&order.record);
        // A complete image needs no more space.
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
        // Release the memory of connections and TLS sessions until the next fetch.
        imagefs::trim_heap();
        FetchResult { digest, received_bytes: received.into_inner(), lacks_bytes: 0, result }
    }

    fn fetch(&self, order: &Order, received: &AtomicU64) -> Result<String, String> {
        let record = &order.record;
        // Protect the blobs from garbage collection until the image is linked.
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
                let progress = read_progress(response).await?;
                if self.fetch_from_predecessor(progress.ask, *blob, received).await {
                    continue;
                }
                let direct = endpoint.send(Method::GET, &path, empty()).await;
                response = direct.map_err(|e| e.to_string())?;
            }
            self.take(*blob, response, received).await?;
        }
        Ok(())
    }

    /// Adds this node's offer to forward the blob to the next requester: see [`chain`].
    fn next(&self, path: &str) -> String {
        format!("{path}?next={}", self.own)
    }

    /// Streams a layer from the previous node in the chain. Returns false if that fails.
    async fn fetch_from_predecessor(
        &self,
        before: Option<Link>,
        blob: BlobRef,
        received: &AtomicU64,
    ) -> bool {
        let Some(Link { node, addr }) = before else { return false };
        let (endpoint, began) = (self.endpoint(&node, addr), Instant::now());
        loop {
            match endpoint.send(Method::GET, &paths::blob(&blob), empty()).await {
                Ok(response) => return self.take(blob, response, received).await.is_ok(),
                // It has requested the layer but received nothing yet.
                Err(Error::Refused { status: 404, .. }) if began.elapsed() < GOSSIP_DELAY_MAX => {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(_) => return false,
            }
        }
    }

    fn endpoint(&self, node: &str, addr: SocketAddr) -> Endpoint {
        Endpoint::Https { addr, node: node.to_owned(), tls: self.tls.clone() }
    }

    /// Stores the blob in a peer's response.
    async fn take(
        &self,
        blob: BlobRef,
        response: Response<Incoming>,
        received: &AtomicU64,
    ) -> Result<(), String> {
        let mut ingest = self.store.ingest(blob).map_err(|e| e.to_string())?;
        let mut body = response.into_body();
        loop {
            let frame = tokio::time::timeout(IDLE_TIMEOUT, body.frame())
                .await
                .map_err(|_| format!("silent for {IDLE_TIMEOUT:?}"))?;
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

    /// Pulls blobs from the registry, several in parallel. Returns a description of the source.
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
            let threads: Vec<_> = (0..PARALLEL_BLOBS_MAX).map(|_| scope.spawn(work)).collect();
            let ended = threads.into_iter().map(|thread| thread.join());
            // Join all threads; blobs that succeeded are kept for the next attempt.
            let ended = ended.map(|end| end.unwrap_or_else(|_| Err("a fetch thread ended".into())));
            let results: Vec<Result<(), String>> = ended.collect();
            results.into_iter().find_map(Result::err)
        });
        let mut through = done.into_inner().unwrap_or_else(PoisonError::into_inner);
        through.sort();
        match failed {
            Some(message) => Err(message),
            None => Ok(format!("{} through {}", order.record.origin, through.join(", "))),
        }
    }

    /// Pulls one blob through the highest-ranked node that can, and returns that node's name.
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
                Err(Failure::Refused(message)) => return Err(message),
                Err(Failure::Here(message)) => tried.push(format!("{name}: {message}")),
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
        let (mut received_bytes, mut moved) = (0, Instant::now());
        let mut asked = self.next(&path);
        loop {
            match endpoint.send(Method::GET, &asked, empty()).await {
                Ok(response) if response.status() == StatusCode::ACCEPTED => {
                    let progress = read_progress(response).await.map_err(Failure::Here)?;
                    if progress.ask.is_some() {
                        if self.fetch_from_predecessor(progress.ask, blob, received).await {
                            return Ok(());
                        }
                        asked.clone_from(&path);
                        continue;
                    }
                    if progress.come_bytes > received_bytes {
                        (received_bytes, moved) = (progress.come_bytes, Instant::now());
                    }
                    if moved.elapsed() > PULL_STALL_TIMEOUT {
                        let message = format!(
                            "it got no more than {received_bytes} bytes in {PULL_STALL_TIMEOUT:?}"
                        );
                        return Err(Failure::Here(message));
                    }
                }
                Ok(response) => {
                    return self.take(blob, response, received).await.map_err(Failure::Here);
                }
                Err(Error::Refused { status: 424, message }) => {
                    return Err(Failure::Refused(message));
                }
                Err(Error::Refused { status: 404, .. }) if began.elapsed() < GOSSIP_DELAY_MAX => {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(error) => return Err(Failure::Here(error.to_string())),
            }
        }
    }
}

/// Parses the body of a 202 response.
async fn read_progress(response: Response<Incoming>) -> Result<BlobProgress, String> {
    let bytes = response.into_body().collect().await.map_err(|e| e.to_string())?.to_bytes();
    Ok(serde_json::from_slice(&bytes).unwrap_or_default())
}

fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}
