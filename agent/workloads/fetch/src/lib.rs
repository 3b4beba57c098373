//! Fetches images blob by blob and verifies each blob.
//!
//! Peers that have the whole image are tried first, nearest first. Remaining blobs are pulled from
//! the registry through one elected node: see [`pull`]. Peers are authenticated by TLS, and each
//! blob must hash to the digest in the signed spec, so a malicious peer can only waste time.

pub mod chain;
mod error;
mod pool;
pub mod pull;
mod refusals;
pub mod registry;

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use client::paths;
use client::types::{BlobProgress, Link};
use client::{Endpoint, Error, ErrorCode, empty};
use compact::Sort as _;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::{Method, Response, StatusCode};
use imagefs::{BlobRef, Digest, ImageRecord, Store};
use rustls::ClientConfig;

pub use crate::error::FetchError;
use crate::error::PeerError;
use crate::pool::Pool;
pub use crate::pool::Slots;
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

/// Capacity of the channel of fetch orders. As many again wait for a slot.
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
    /// The source, on success.
    pub result: Result<String, FetchError>,
}

/// Missing disk space.
#[derive(Clone, Debug)]
pub struct Shortage {
    /// How much has to be freed.
    pub bytes: u64,
    /// The disk's figures and the remedy.
    pub explanation: String,
}

/// Checks whether blobs of this many bytes fit into the store at a path.
pub type SpaceCheck = fn(&Path, u64) -> Option<Shortage>;

/// Gets images into a store.
pub struct Fetcher {
    store: Arc<Store>,
    tls: Arc<ClientConfig>,
    puller: Arc<Puller>,
    /// This node's API address, at which peers can stream the layers that it is receiving.
    own: SocketAddr,
    check_space: SpaceCheck,
    /// The blobs that are being fetched.
    locked: Mutex<Vec<Digest>>,
    unlocked: Condvar,
}

/// Makes the fetches of other images wait for a blob that they share, so that it is sent once.
struct BlobLock<'a>(&'a Fetcher, Digest);

impl Drop for BlobLock<'_> {
    fn drop(&mut self) {
        self.0.locked.lock().unwrap_or_else(PoisonError::into_inner).retain(|it| *it != self.1);
        self.0.unlocked.notify_all();
    }
}

impl Fetcher {
    /// A fetcher that calls peers with the node's certificate.
    pub fn new(
        store: Arc<Store>,
        tls: Arc<ClientConfig>,
        puller: Arc<Puller>,
        own: SocketAddr,
        check_space: SpaceCheck,
    ) -> Self {
        let (locked, unlocked) = Default::default();
        Self { store, tls, puller, own, check_space, locked, unlocked }
    }

    /// Fetches images concurrently until the orders end, and reports each result.
    pub fn serve(
        self,
        orders: impl Iterator<Item = Order>,
        slots: Slots,
        report: Arc<dyn Fn(FetchResult) + Send + Sync>,
    ) {
        let (store, check_space) = (self.store.clone(), self.check_space);
        // Images that each fit alone could use the disk's reserve together.
        let fits = move |bytes| check_space(store.root(), bytes).is_none();
        let (fetcher, pool) = (Arc::new(self), Pool::new("fetch", slots, Box::new(fits)));
        for order in orders {
            let (store, digest) = (&fetcher.store, order.record.manifest_digest);
            let bytes = store.stored_bytes(order.record.room_for(&store.missing(&order.record)));
            let (fetcher, report) = (fetcher.clone(), report.clone());
            let work = move |started| match started {
                Ok(()) => report(fetcher.run(&order)),
                Err(kind) => {
                    let (digest, result) =
                        (digest.to_string(), Err(thread_failed(&order.record, kind)));
                    report(FetchResult { digest, received_bytes: 0, lacks_bytes: 0, result });
                }
            };
            pool.submit(digest, bytes, Arc::new(work));
            pool.wait_for_room(ORDERS_MAX);
        }
    }

    /// Waits while another fetch has the blob locked. `None` if it is in the store by then.
    fn lock_if_missing(&self, blob: &BlobRef) -> Option<BlobLock<'_>> {
        let locked = self.locked.lock().unwrap_or_else(PoisonError::into_inner);
        let locked = self.unlocked.wait_while(locked, |locked| locked.contains(&blob.digest));
        locked.unwrap_or_else(PoisonError::into_inner).push(blob.digest);
        let lock = BlobLock(self, blob.digest);
        (!self.store.has(blob)).then_some(lock)
    }

    /// Fetches one image. Returns once it is complete and linked, or all sources have failed.
    fn run(&self, order: &Order) -> FetchResult {
        let digest = order.record.manifest_digest.to_string();
        let missing = self.store.missing(&order.record);
        // A complete image needs no more space.
        let blob_bytes = || self.store.stored_bytes(order.record.room_for(&missing));
        if !missing.is_empty()
            && let Some(shortage) = (self.check_space)(self.store.root(), blob_bytes())
        {
            let Shortage { bytes: lacks_bytes, explanation } = shortage;
            let image = order.record.reference.clone();
            let result = Err(FetchError::DiskFull { image, explanation });
            return FetchResult { digest, received_bytes: 0, lacks_bytes, result };
        }
        let received = AtomicU64::new(0);
        let result = self.fetch(order, &received);
        // Release the memory of connections and TLS sessions until the next fetch.
        imagefs::trim_heap();
        FetchResult { digest, received_bytes: received.into_inner(), lacks_bytes: 0, result }
    }

    fn fetch(&self, order: &Order, received: &AtomicU64) -> Result<String, FetchError> {
        let record = &order.record;
        // Protect the blobs from garbage collection until the image is linked.
        let _pin = self.store.pin(record);
        let image = || record.reference.clone();
        let runtime = runtime(record)?;
        let mut tried = Vec::new();
        let mut source = "this node".to_owned();
        for (name, addr) in &order.holders {
            let missing = self.store.missing(record);
            if missing.is_empty() {
                break;
            }
            match runtime.block_on(self.fetch_from(name, *addr, &missing, received)) {
                Ok(()) => source.clone_from(name),
                Err(error) => tried.push((name.clone(), *addr, error.to_string())),
            }
        }
        let missing = self.store.missing(record);
        if !missing.is_empty() && !order.pullers.is_empty() {
            source = self.pull_all(order, missing, received)?;
        } else if !missing.is_empty() && tried.is_empty() {
            return Err(FetchError::NoHolder { image: image() });
        } else if !missing.is_empty() {
            return Err(FetchError::Peers { image: image(), tried });
        }
        let linked = self.store.link(record);
        linked.map_err(|error| FetchError::Store { image: image(), error: Arc::new(error) })?;
        Ok(source)
    }

    async fn fetch_from(
        &self,
        node: &str,
        addr: SocketAddr,
        blobs: &[BlobRef],
        received: &AtomicU64,
    ) -> Result<(), PeerError> {
        let endpoint = self.endpoint(node, addr);
        for blob in blobs {
            let Some(_lock) = self.lock_if_missing(blob) else { continue };
            let path = paths::blob(blob);
            let mut response = endpoint.send(Method::GET, &self.next(&path), empty()).await?;
            if response.status() == StatusCode::ACCEPTED {
                let progress = read_progress(response).await?;
                if self.fetch_from_predecessor(progress.ask, *blob, received).await {
                    continue;
                }
                response = endpoint.send(Method::GET, &path, empty()).await?;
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
                Err(Error::Refused { code: ErrorCode::NotFound, .. })
                    if began.elapsed() < GOSSIP_DELAY_MAX =>
                {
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
    ) -> Result<(), PeerError> {
        let mut ingest = self.store.ingest(blob)?;
        let mut body = response.into_body();
        loop {
            let frame = tokio::time::timeout(IDLE_TIMEOUT, body.frame())
                .await
                .map_err(|_| PeerError::Stalled(IDLE_TIMEOUT))?;
            let Some(frame) = frame else { break };
            let frame = frame?;
            if let Some(bytes) = frame.data_ref() {
                received.fetch_add(bytes.len() as u64, Ordering::Relaxed);
                ingest.write(bytes)?;
            }
        }
        ingest.commit()?;
        failpoint::hit("fetching");
        Ok(())
    }

    /// Pulls blobs from the registry, several in parallel. Returns a description of the source.
    fn pull_all(
        &self,
        order: &Order,
        missing: Vec<BlobRef>,
        received: &AtomicU64,
    ) -> Result<String, FetchError> {
        let (todo, done) = (Mutex::new(missing.into_iter()), Mutex::new(Vec::new()));
        let work = || {
            let runtime = runtime(&order.record)?;
            loop {
                let next = todo.lock().unwrap_or_else(PoisonError::into_inner).next();
                let Some(blob) = next else { return Ok(()) };
                let Some(_lock) = self.lock_if_missing(&blob) else { continue };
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
            let ended = ended.map(|end| {
                end.unwrap_or_else(|_| Err(thread_failed(&order.record, ErrorKind::Interrupted)))
            });
            let results: Vec<Result<(), FetchError>> = ended.collect();
            results.into_iter().find_map(Result::err)
        });
        let mut through = done.into_inner().unwrap_or_else(PoisonError::into_inner);
        through.stable_sort();
        match failed {
            Some(error) => Err(error),
            None if through.is_empty() => Ok(order.record.origin.clone()),
            None => Ok(format!("{} via node {}", order.record.origin, through.join(", "))),
        }
    }

    /// Pulls one blob through the highest-ranked node that can, and returns that node's name.
    async fn pull(
        &self,
        order: &Order,
        blob: BlobRef,
        received: &AtomicU64,
    ) -> Result<String, FetchError> {
        let (image, mut tried) = (order.record.reference.clone(), Vec::new());
        for (name, addr) in rank(&blob.digest, order.pullers.clone()).into_iter().take(PULLERS_MAX)
        {
            let result = match addr {
                None => self.pull_here(order, blob, received).await,
                Some(addr) => self.pull_through(&name, addr, order, blob, received).await,
            };
            match result {
                Ok(()) => return Ok(name),
                Err(Failure::Refused(message)) => {
                    return Err(FetchError::Registry { image, message });
                }
                Err(Failure::Here(message)) => tried.push(format!("{name}: {message}")),
            }
        }
        Err(FetchError::Pullers { image, blob, tried })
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
                return Err(Failure::Here("the image pull thread exited unexpectedly".into()));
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
                    let progress = read_progress(response).await.map_err(Failure::here)?;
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
                            "the registry pull stalled for {PULL_STALL_TIMEOUT:?} after {received_bytes} bytes"
                        );
                        return Err(Failure::Here(message));
                    }
                }
                Ok(response) => {
                    return self.take(blob, response, received).await.map_err(Failure::here);
                }
                Err(Error::Refused { code: ErrorCode::RegistryRefused, message, .. }) => {
                    return Err(Failure::Refused(message));
                }
                Err(Error::Refused { code: ErrorCode::NotFound, .. })
                    if began.elapsed() < GOSSIP_DELAY_MAX =>
                {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(error) => return Err(Failure::Here(error.to_string())),
            }
        }
    }
}

/// Parses the body of a 202 response.
async fn read_progress(response: Response<Incoming>) -> Result<BlobProgress, PeerError> {
    let bytes = response.into_body().collect().await?.to_bytes();
    Ok(serde_json::from_slice(&bytes).unwrap_or_default())
}

fn runtime(record: &ImageRecord) -> Result<tokio::runtime::Runtime, FetchError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| thread_failed(record, error.kind()))
}

fn thread_failed(record: &ImageRecord, kind: ErrorKind) -> FetchError {
    FetchError::Thread { image: record.reference.clone(), kind }
}
