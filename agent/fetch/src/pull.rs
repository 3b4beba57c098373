//! One node asks a registry for a blob, the others take it from there.
//!
//! ```text
//!  who lacks a blob ─▶ rank(): the same node for all ─▶ itself? ask the registry
//!                                                   └─▶ another? GET /v1/pulls/…: it asks the registry and hands the blob on
//!                                                       it is gone, stands still or reaches no registry ─▶ the next of the rank
//! ```
//!
//! No message elects it: all rank the living nodes by the same hash, another one for each blob, so that the layers of an image arrive
//! through several nodes at once. A blob is asked for once however many want it; what a registry refused is not asked for again before its
//! time (`refusals`), unless operators say something new of the registry. Only blobs of images that an operator signed are
//! ever asked for.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use client::opener::Opener;
use imagefs::{BlobKind, BlobRef, Digest, ImageRecord, Remote, Store};
use tokio::sync::watch;

use crate::refusals::{Refusals, Versions};
use crate::registry::known::RegistryAccess;
use crate::registry::{Blob, Client, Fault, Settings};

/// Blobs that one node gets at once; more wait.
const PULLS_MAX: usize = 3;
/// Blobs whose end is remembered; they are in the store, or their refusal is kept apart.
const FLIGHTS_MAX: usize = 512;
/// What a pull needs beside its buffers: decoders and TLS call deep.
const STACK_BYTES: usize = 2 << 20;

/// How far a blob is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// On its way; so many bytes have come.
    Coming(u64),
    /// It is in the store.
    Here,
    /// It does not come.
    Failed(Failure),
}

/// Why a blob does not come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The registry will not give it to this flock: asking through another node changes nothing.
    Refused(String),
    /// Not through this node.
    Here(String),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(words) | Self::Here(words) => f.write_str(words),
        }
    }
}

/// The nodes of `names` in the order in which they are to ask a registry for a blob: the same for whoever sees the same nodes.
#[must_use]
pub fn rank<T>(blob: &Digest, mut nodes: Vec<(String, T)>) -> Vec<(String, T)> {
    let weight = |name: &str| sched::hash::stable(&[b"pull", &blob.0, name.as_bytes()]);
    nodes.sort_by(|(a, _), (b, _)| (weight(b), a).cmp(&(weight(a), b)));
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
    waiting: VecDeque<Job>,
    workers: usize,
    flights: BTreeMap<Digest, watch::Receiver<Progress>>,
    refusals: Refusals,
    /// The last one; it has tokens that still count.
    client: Option<Arc<Way>>,
}

/// How a registry is asked.
struct Way {
    client: Client,
    versions: Versions,
    /// Why logins cannot be used here.
    lacks: Vec<String>,
}

/// Gets blobs from registries into a store, each once.
pub struct Puller {
    store: Arc<Store>,
    /// What this node's own file says.
    settings: Settings,
    opener: Arc<Opener>,
    state: Mutex<State>,
}

impl fmt::Debug for Puller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Puller").finish_non_exhaustive()
    }
}

impl Puller {
    /// One that goes by these settings, and opens logins with the node's key.
    #[must_use]
    pub fn new(store: Arc<Store>, settings: Settings, opener: Arc<Opener>) -> Arc<Self> {
        Arc::new(Self { store, settings, opener, state: Mutex::default() })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A client for what the flock knows now.
    fn way(&self, known: &RegistryAccess) -> Arc<Way> {
        let versions = known.versions();
        let last = self.lock().client.clone();
        if let Some(last) = last.filter(|last| last.versions == versions) {
            return last;
        }
        // Opening may wait for other nodes.
        let (settings, lacks) = known.settings(&self.settings, &self.opener);
        let way = Arc::new(Way { client: Client::new(settings), versions, lacks });
        self.lock().client = Some(way.clone());
        way
    }

    /// Gets a blob, or joins those who wait for it.
    pub fn start(
        self: &Arc<Self>,
        record: &ImageRecord,
        blob: BlobRef,
        known: &RegistryAccess,
    ) -> watch::Receiver<Progress> {
        let mut state = self.lock();
        if let Some(flight) = state.flights.get(&blob.digest)
            && matches!(*flight.borrow(), Progress::Coming(_))
        {
            return flight.clone();
        }
        let (versions, now) = (known.versions(), Instant::now());
        if let Some(words) = state.refusals.find(&record.origin, &blob.digest, &versions, now) {
            return watch::channel(Progress::Failed(Failure::Refused(words))).1;
        }
        let (progress, flight) = watch::channel(Progress::Coming(0));
        if state.flights.len() >= FLIGHTS_MAX {
            state.flights.retain(|_, flight| matches!(*flight.borrow(), Progress::Coming(_)));
        }
        state.flights.insert(blob.digest, flight.clone());
        let known = known.clone();
        state.waiting.push_back(Job { record: record.clone(), blob, known, progress });
        if state.workers < PULLS_MAX {
            let puller = self.clone();
            let thread = std::thread::Builder::new().name("pull".into()).stack_size(STACK_BYTES);
            match thread.spawn(move || puller.work()) {
                Ok(_) => state.workers += 1,
                Err(error) if state.workers == 0 => {
                    let words = format!("no thread to get it with: {error}");
                    if let Some(job) = state.waiting.pop_back() {
                        job.progress.send_replace(Progress::Failed(Failure::Here(words)));
                    }
                }
                Err(_) => {}
            }
        }
        flight
    }

    /// Gets what waits, one after the other, until nothing does.
    fn work(&self) {
        loop {
            let job = {
                let mut state = self.lock();
                let Some(job) = state.waiting.pop_front() else {
                    state.workers -= 1;
                    return;
                };
                job
            };
            let result = self.pull(&job, &self.way(&job.known));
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
    }

    fn pull(&self, job: &Job, way: &Way) -> Result<(), Failure> {
        let client = &way.client;
        // What is half here may not be collected as garbage in the meantime.
        let _pin = self.store.pin(&job.record);
        if self.store.has(&job.blob) {
            return Ok(());
        }
        let here = |e: &dyn fmt::Display| Failure::Here(e.to_string());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|e| here(&e))?;
        let origin = &job.record.origin;
        let digest = job.blob.digest;
        let remote = Remote::at(origin, &digest.to_string())
            .ok_or_else(|| Failure::Refused(format!("{origin:?} is no repository")))?;
        let bytes = match job.blob.kind {
            BlobKind::Manifest => runtime.block_on(client.manifest(&remote, &digest.to_string())),
            BlobKind::Config => {
                runtime.block_on(client.small_blob(&remote, &digest, job.blob.size_bytes))
            }
            BlobKind::Layer => {
                let layer = job.record.layers.iter().find(|layer| layer.diff_id == digest);
                let layer =
                    layer.ok_or_else(|| Failure::Refused("it is not of this image".into()))?;
                let mut blob = Blob::new(client, &runtime, remote, &layer.blob, layer.blob_bytes);
                let mut report = |done| drop(job.progress.send_replace(Progress::Coming(done)));
                let unpacked = self.store.unpack(layer, &mut blob, &mut report);
                return match (unpacked, blob.fault) {
                    (Ok(_), _) => Ok(()),
                    (Err(_), Some(fault)) => Err(self.failed((origin, &digest), fault, way)),
                    (Err(error), None) => Err(here(&error)),
                };
            }
        };
        let bytes = bytes.map_err(|fault| self.failed((origin, &digest), fault, way))?;
        let mut ingest = self.store.ingest(job.blob).map_err(|e| here(&e))?;
        ingest.write(&bytes).and_then(|()| ingest.commit()).map_err(|e| here(&e))
    }

    fn failed(&self, blob: (&str, &Digest), fault: Fault, way: &Way) -> Failure {
        let mut words = fault.to_string();
        let Fault::Refused { status, retry_s, .. } = fault else { return Failure::Here(words) };
        if !way.lacks.is_empty() {
            // Another node may be able to read them.
            words.push_str(&format!(
                "; logins that are not for this node: {}",
                way.lacks.join("; ")
            ));
            return Failure::Here(words);
        }
        let (answer, versions) = ((status, retry_s), way.versions.clone());
        self.lock().refusals.insert(blob, answer, words.clone(), versions, Instant::now());
        Failure::Refused(words)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_choose_the_same_node_and_each_blob_another() {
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
