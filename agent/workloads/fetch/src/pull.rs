//! Pulls each blob from its registry once per flock; the other nodes fetch it from the puller.
//!
//! ```text
//!  rank() ─▶ this node?     pull from the registry
//!         └▶ another node?  GET /v1/pulls/…: it pulls the blob and forwards it;
//!                           if it is down, stalls or cannot reach the registry, try the next
//! ```
//!
//! The puller is chosen without messages, by rendezvous hashing of the live nodes per blob, so an
//! image's layers arrive through several nodes in parallel. Concurrent requests share one pull. A
//! refused request is not repeated before its backoff ends (`refusals`), unless the registry's
//! settings change. Only blobs of images that an operator signed are pulled.

use std::fmt;
use std::io::ErrorKind;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use client::opener::Opener;
use compact::{BTreeMap, Sort as _};
use imagefs::{BlobKind, BlobRef, Digest, ImageRecord, Remote, Store};
use tokio::sync::watch;

use crate::PARALLEL_BLOBS_MAX;
use crate::pool::{Pool, Slots};
use crate::refusals::{Refusals, Versions};
use crate::registry::known::RegistryAccess;
use crate::registry::{Blob, Client, Fault, Settings};

/// Above this, finished pulls are forgotten: their blob is in the store, or their refusal is
/// cached.
const TRACKED_PULLS_MAX: usize = 512;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// In progress, with the bytes received.
    Coming(u64),
    /// It is in the store.
    Here,
    Failed(Failure),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The registry refuses; another node would get the same answer.
    Refused(String),
    /// This node failed; another may succeed.
    Here(String),
}

impl Failure {
    pub(crate) fn here(error: impl fmt::Display) -> Self {
        Self::Here(error.to_string())
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(message) | Self::Here(message) => f.write_str(message),
        }
    }
}

/// Sorts nodes in the order in which they should pull a blob. The order is the same on every node.
#[must_use]
pub fn rank<T>(blob: &Digest, mut nodes: Vec<(String, T)>) -> Vec<(String, T)> {
    let weight = |name: &str| sched::hash::stable(&[b"pull", &blob.0, name.as_bytes()]);
    nodes.stable_sort_by(|(a, _), (b, _)| (weight(b), a).cmp(&(weight(a), b)));
    nodes
}

struct Job {
    record: ImageRecord,
    blob: BlobRef,
    known: RegistryAccess,
    progress: watch::Sender<Progress>,
}

#[derive(Default)]
struct State {
    pulls: BTreeMap<Digest, watch::Receiver<Progress>>,
    refusals: Refusals,
    /// The most recent client, reused for its tokens.
    client: Option<Arc<CachedClient>>,
}

/// A registry client and the versions of the settings that it was built from.
struct CachedClient {
    proxy: Option<quelea_http::Proxy>,
    client: Client,
    versions: Versions,
    /// Why some logins cannot be decrypted on this node.
    login_errors: Vec<String>,
}

/// Gets blobs from registries into a store, each once.
pub struct Puller {
    store: Arc<Store>,
    /// The node's own.
    settings: Mutex<Settings>,
    opener: Arc<Opener>,
    state: Mutex<State>,
    pool: Arc<Pool>,
}

impl fmt::Debug for Puller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Puller").finish_non_exhaustive()
    }
}

impl Puller {
    /// `opener` decrypts logins with the node's key. `images` are the node's slots for images.
    #[must_use]
    pub fn new(
        store: Arc<Store>,
        settings: Settings,
        opener: Arc<Opener>,
        images: Slots,
    ) -> Arc<Self> {
        let slots = Slots {
            regular: images.regular * PARALLEL_BLOBS_MAX,
            express: images.express * PARALLEL_BLOBS_MAX,
        };
        let pool = Pool::new("pull", slots, Box::new(|_| true));
        Arc::new(Self {
            store,
            settings: Mutex::new(settings),
            opener,
            state: Mutex::default(),
            pool,
        })
    }

    /// Changes the proxy of later pulls.
    pub fn set_proxy(&self, proxy: Option<quelea_http::Proxy>) {
        self.settings.lock().unwrap_or_else(PoisonError::into_inner).proxy = proxy;
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a client for the current settings.
    fn cached(&self, known: &RegistryAccess) -> Arc<CachedClient> {
        let own = self.settings.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let versions = known.versions();
        let last = self.lock().client.clone();
        if let Some(last) = last.filter(|last| last.versions == versions && last.proxy == own.proxy)
        {
            return last;
        }
        // Decrypting may wait for other nodes, so the lock is not held.
        let (settings, login_errors) = known.settings(&own, &self.opener);
        let cached = Arc::new(CachedClient {
            client: Client::new(settings),
            versions,
            login_errors,
            proxy: own.proxy,
        });
        self.lock().client = Some(cached.clone());
        cached
    }

    /// Starts pulling a blob, or joins a pull in progress.
    pub fn start(
        self: &Arc<Self>,
        record: &ImageRecord,
        blob: BlobRef,
        known: &RegistryAccess,
    ) -> watch::Receiver<Progress> {
        let mut state = self.lock();
        if let Some(receiver) = state.pulls.get(&blob.digest)
            && matches!(*receiver.borrow(), Progress::Coming(_))
        {
            return receiver.clone();
        }
        let (versions, now) = (known.versions(), Instant::now());
        if let Some(message) = state.refusals.find(&record.origin, &blob.digest, &versions, now) {
            return watch::channel(Progress::Failed(Failure::Refused(message))).1;
        }
        let (progress, receiver) = watch::channel(Progress::Coming(0));
        if state.pulls.len() >= TRACKED_PULLS_MAX {
            state.pulls.retain(|_, receiver| matches!(*receiver.borrow(), Progress::Coming(_)));
        }
        state.pulls.insert(blob.digest, receiver.clone());
        drop(state);
        let job = Job { record: record.clone(), blob, known: known.clone(), progress };
        let puller = self.clone();
        let work = move |started| puller.work(&job, started);
        self.pool.submit(blob.digest, record.packed_bytes(&blob), Arc::new(work));
        receiver
    }

    fn work(&self, job: &Job, started: Result<(), ErrorKind>) {
        let result = match started {
            Ok(()) => self.pull(job, &self.cached(&job.known)),
            Err(kind) => {
                Err(Failure::Here(format!("cannot start a thread for the image pull: {kind}")))
            }
        };
        let progress = match result {
            Ok(()) => {
                let (origin, digest) = (&job.record.origin, &job.blob.digest);
                self.lock().refusals.remove(origin, digest, Instant::now());
                Progress::Here
            }
            Err(failure) => Progress::Failed(failure),
        };
        job.progress.send_replace(progress);
    }

    fn pull(&self, job: &Job, cached: &CachedClient) -> Result<(), Failure> {
        let client = &cached.client;
        // Protect the image's blobs from garbage collection during the pull.
        let _pin = self.store.pin(&job.record);
        if self.store.has(&job.blob) {
            return Ok(());
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(Failure::here)?;
        let origin = &job.record.origin;
        let digest = job.blob.digest;
        let remote = Remote::at(origin, &digest.to_string())
            .ok_or_else(|| Failure::Refused(format!("invalid image repository {origin:?}")))?;
        let bytes = match job.blob.kind {
            BlobKind::Manifest => runtime.block_on(client.manifest(&remote, &digest.to_string())),
            BlobKind::Config => {
                runtime.block_on(client.small_blob(&remote, &digest, job.blob.size_bytes))
            }
            BlobKind::Layer => {
                let layer = job.record.layers.iter().find(|layer| layer.diff_id == digest);
                let layer = layer.ok_or_else(|| {
                    Failure::Refused(format!(
                        "cannot pull layer {digest}: the image's manifest \
                        does not list that layer"
                    ))
                })?;
                let mut blob = Blob::new(client, &runtime, remote, &layer.blob, layer.blob_bytes);
                let mut report = |done| drop(job.progress.send_replace(Progress::Coming(done)));
                let unpacked = self.store.unpack(layer, &mut blob, &mut report);
                return match (unpacked, blob.fault) {
                    (Ok(_), _) => Ok(()),
                    (Err(_), Some(fault)) => Err(self.failed((origin, &digest), fault, cached)),
                    (Err(error), None) => Err(Failure::here(error)),
                };
            }
        };
        let bytes = bytes.map_err(|fault| self.failed((origin, &digest), fault, cached))?;
        let mut ingest = self.store.ingest(job.blob).map_err(Failure::here)?;
        ingest.write(&bytes).and_then(|()| ingest.commit()).map_err(Failure::here)
    }

    fn failed(&self, blob: (&str, &Digest), fault: Fault, cached: &CachedClient) -> Failure {
        let mut message = fault.to_string();
        let Fault::Refused { status, retry_s, .. } = fault else { return Failure::Here(message) };
        if !cached.login_errors.is_empty() {
            // Another node may be able to read them.
            message.push_str(&format!(
                "; this node cannot decrypt some registry logins: {}",
                cached.login_errors.join("; ")
            ));
            return Failure::Here(message);
        }
        let (answer, versions) = ((status, retry_s), cached.versions.clone());
        self.lock().refusals.insert(blob, answer, message.clone(), versions, Instant::now());
        Failure::Refused(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranking_is_stable_and_spreads_blobs_over_nodes() {
        let nodes =
            |names: &[&str]| names.iter().map(|n| ((*n).to_owned(), ())).collect::<Vec<_>>();
        let mut first = BTreeMap::new();
        for n in 0..300u32 {
            let blob = Digest::of(&n.to_le_bytes());
            let ranked = rank(&blob, nodes(&["n1", "n2", "n3"]));
            assert_eq!(ranked, rank(&blob, nodes(&["n3", "n1", "n2"])));
            // Without the first the second takes over, for everybody.
            let left: Vec<&str> = ranked[1..].iter().map(|(name, ())| name.as_str()).collect();
            assert_eq!(rank(&blob, nodes(&left))[0], ranked[1]);
            *first.entry(ranked[0].0.clone()).or_insert(0) += 1;
        }
        assert!(first.len() == 3 && first.values().all(|n| *n > 60), "{first:?}");
    }
}
