//! This node's pods. The reconciler ([`pods::Pods`]) decides; this part turns its actions into jobs
//! and shim requests, and feeds the results back.

pub(super) mod changed_files;
mod exits;
mod host;
pub(super) mod host_network;
mod layers;
pub(super) mod one_off;
mod peers;
pub(super) mod recovery;
pub(super) mod sessions;
mod shims;
mod shutdown;
mod storage;
pub(super) mod values;
pub(super) mod writers;

use std::path::{Path, PathBuf};

use compact::BTreeMap;
use containers::shim::Shim;
use containers::userns::IdMap;
use events::Event;
use netshim::ipam::PodAddr;
use pods::network_volumes::NetworkVolume;
use pods::peers::PeerFiles;
use pods::plan::{Place, Plan, PodCheckpoint, TaskMounts};
use pods::values::Value;
use pods::worker::Job;
use pods::{Failure, Input};
use sched::PodObservation;
use setup::host::Clock;
use wiring::shutdown::Shutdown;

pub(super) use self::host::PodHost;
use self::shims::{Connection, ContainerInfo, Sockets};
pub(super) use self::storage::mount_broken;
use super::outbox::Output;
use super::{Cluster, Error, Network, Outbox};
use crate::events::About;

pub(crate) struct LocalPod {
    pub(super) checkpoint: PodCheckpoint,
    pub(super) ready: bool,
    /// When its newest secret or config was signed, in Unix milliseconds by the signer's clock.
    values_ms: u64,
    /// The names of values that have a new version, which the worker gets one at a time. Hundreds
    /// for each pod would overflow its queue. `None` unless it is writing one.
    stale_values: Option<Vec<String>>,
    /// Kept until the worker gets it.
    plan: Option<Box<Plan>>,
    shim: Option<Connection>,
    /// Set for a pod on the node's network.
    relay: Option<listeners::relay::Relay>,
    client: one_off::Client,
    /// By name, as the shim reported them.
    containers: BTreeMap<String, ContainerInfo>,
    /// Notes for the operator, by topic.
    notes: BTreeMap<String, String>,
    /// When the servers of its network volumes are checked next; `None` during a check.
    storage_check_us: Option<u64>,
    /// The IO of one of its volumes hangs, so it is not ready whatever its probes say.
    is_stuck: bool,
    pub(super) is_stopping: bool,
    /// Its part in the machine's shutdown.
    last_stop: Option<Box<shutdown::LastStop>>,
}

/// What a new pod mounts besides its images and the volumes on this node's disk.
pub(super) struct Sources {
    pub(super) values: Vec<Value>,
    pub(super) network_volumes: BTreeMap<String, NetworkVolume>,
    pub(super) task: TaskMounts,
}

impl LocalPod {
    fn new(checkpoint: PodCheckpoint, values_ms: u64) -> Self {
        let (containers, notes) = (BTreeMap::new(), BTreeMap::new());
        Self {
            checkpoint,
            ready: false,
            values_ms,
            stale_values: None,
            plan: None,
            shim: None,
            relay: None,
            client: one_off::Client::default(),
            containers,
            notes,
            storage_check_us: Some(0),
            is_stuck: false,
            is_stopping: false,
            last_stop: None,
        }
    }

    /// The claim's record when the pod was started.
    pub(super) fn record(&self) -> &sched::ClaimRecord {
        &self.checkpoint.record
    }

    /// Its claim, until the worker prepares it.
    pub(super) fn planned(&self) -> Option<&sched::Claim> {
        self.plan.as_ref().map(|plan| &plan.claim)
    }

    pub(super) fn has_shim(&self) -> bool {
        self.shim.is_some()
    }

    /// Tells the overlay whether it must not run twice, which a spec can change without replacing
    /// it. A pod of an older version keeps its fence.
    pub(super) fn follow_fencing(&self, cluster: &Cluster, network: &Network) {
        let record = self.record();
        let spec = cluster.sched.spec_of(&record.namespace, &record.app);
        let Some(spec) = spec.filter(|_| self.has_shim()) else { return };
        if spec.needs_fencing() || spec.template() == record.template {
            network.overlay().set_exclusive(self.checkpoint.addr, spec.needs_fencing());
        }
    }

    /// How long it may drain connections when it stops: 0 unless it is ready and others take over.
    pub(super) fn drain_ms(&self, cluster: &Cluster) -> u64 {
        let record = self.record();
        let spec = cluster.drained_spec(&record.namespace, &record.app);
        spec.filter(|_| self.ready).map_or(0, |spec| spec.drain_ms)
    }
}

pub(crate) struct LocalPods {
    node: String,
    clock: Clock,
    /// The parent of the pods' directories.
    dir: PathBuf,
    reconciler: pods::Pods,
    /// By claim id.
    pods: BTreeMap<String, Box<LocalPod>>,
    /// The claims that wait for their volumes before they are prepared.
    pub(super) deferred: Vec<String>,
    sockets: Sockets,
    peer_files: PeerFiles,
    pub(crate) host: PodHost,
}

impl LocalPods {
    pub(super) fn new(cluster: &Cluster, registry: mio::Registry, host: PodHost) -> Self {
        Self {
            node: cluster.config.name.clone(),
            clock: cluster.clock,
            dir: cluster.config.run.join("pods"),
            reconciler: pods::Pods::new(),
            pods: BTreeMap::new(),
            deferred: Vec::new(),
            sockets: Sockets::new(registry),
            peer_files: PeerFiles::default(),
            host,
        }
    }

    pub(super) fn get(&self, claim: &str) -> Option<&LocalPod> {
        self.pods.get(claim).map(Box::as_ref)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&String, &LocalPod)> {
        self.pods.iter().map(|(claim, pod)| (claim, &**pod))
    }

    pub(super) fn count(&self) -> usize {
        self.pods.len()
    }

    pub(super) fn pod_dir(&self, claim: &str) -> PathBuf {
        self.dir.join(claim)
    }

    /// The event loop's registry, where shims' sockets are watched.
    pub(super) fn registry(&self) -> &mio::Registry {
        &self.sockets.registry
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.reconciler.next_deadline().into_iter().chain(self.peer_files.next_deadline()).min()
    }

    pub(super) fn tick(&mut self, now_us: u64, out: &mut Outbox) {
        self.sockets.reap();
        if self.reconciler.next_deadline().is_some_and(|at| at <= now_us) {
            self.step(Input::Timer, out);
        }
    }

    pub(super) fn step(&mut self, mut input: Input, out: &mut Outbox) {
        if let Input::Running { claim, ready } = &mut input {
            *ready &= !self.pods.get(claim).is_some_and(|pod| pod.is_stuck);
        }
        let mut actions = Vec::new();
        self.reconciler.step(self.clock.now_us(), input, &mut actions);
        out.queue(actions.into_iter().map(Box::new).map(Output::Pods));
    }

    pub(super) fn image_changed(&mut self, digest: &str, is_present: bool) {
        match is_present {
            true => self.reconciler.image_present(digest),
            false => self.reconciler.image_removed(digest),
        }
    }

    /// Starts a pod. `epoch` is that of its volumes.
    pub(super) fn start(
        &mut self,
        claim: sched::Claim,
        addr: PodAddr,
        epoch: u64,
        Sources { values, network_volumes, task }: Sources,
        cluster: &Cluster,
        out: &mut Outbox,
    ) {
        let id = claim.id.clone();
        let values_ms = values.iter().map(|value| value.record.at_ms).max().unwrap_or_default();
        let plan = Plan {
            epoch,
            dir: self.pod_dir(&id),
            addr,
            slot: free_userns_slot(&self.pods, &id),
            place: Place {
                node: self.node.clone(),
                address: cluster.config.address,
                api_port: cluster.config.ports.api,
                labels: cluster.config.labels.clone(),
            },
            cgroups: self.host.cgroup.as_ref().map(|cgroup| (cgroup.pod(&id), cgroup.shim(&id))),
            grants: self.host.grants_for(&claim.spec, cluster),
            disk: cluster.config.state.clone(),
            values,
            network_volumes,
            task,
            claim: layers::within_quota(claim, cluster),
        };
        let images = plan.images();
        let pod = LocalPod::new(plan.checkpoint(), values_ms);
        self.pods.insert(id.clone(), Box::new(LocalPod { plan: Some(Box::new(plan)), ..pod }));
        self.step(Input::Start { claim: id, ip: addr.ip4.to_string(), images }, out);
    }

    /// Has the worker build the pod, unless `denial` says why it may not use an image or a volume.
    pub(super) fn prepare(
        &mut self,
        claim: String,
        denial: Option<Error>,
        cluster: &Cluster,
        network: &Network,
        out: &mut Outbox,
    ) {
        let Some(mut plan) = self.pods.get_mut(&claim).and_then(|pod| pod.plan.take()) else {
            return;
        };
        if plan.values.iter().any(|value| value.given.writable) {
            changed_files::check(self, out);
        }
        let assigned = host::devices_by_container(&plan.claim, &self.host.devices);
        let failure = denial.map(Failure::retryable).or_else(|| {
            plan.assign_devices(&self.host.devices, &assigned).err().map(Failure::retryable)
        });
        let peers = peers::initial(&mut self.peer_files, &plan.claim, cluster, network);
        let job = Job::Prepare { plan, overlay: network.overlay().clone(), peers };
        if let Some(failure) = failure.or_else(|| out.submit_job(job).err().map(Failure::retryable))
        {
            self.step(Input::Prepared { claim, result: Err(failure) }, out);
        }
    }

    pub(super) fn prepared(
        &mut self,
        claim: String,
        result: Result<Shim, Failure>,
        shutdown: &Shutdown,
        out: &mut Outbox,
    ) {
        match result {
            Ok(shim) => {
                failpoint::hit("prepared");
                self.step(Input::Prepared { claim: claim.clone(), result: Ok(()) }, out);
                self.watch_shim(&claim, shim, shutdown, out);
            }
            Err(failure) => self.step(Input::Prepared { claim, result: Err(failure) }, out),
        }
    }

    pub(super) fn stop_shim(&mut self, claim: String, grace_ms: u64, out: &mut Outbox) {
        // Each container keeps its own grace period, unless less time is left.
        let own_ms = self.get(&claim).map_or(0, |pod| pod.checkpoint.grace_ms);
        let grace = u32::try_from(grace_ms).unwrap_or(u32::MAX);
        let grace = (own_ms == 0 || grace_ms < own_ms).then_some(grace);
        if self.connection(&claim).is_none_or(|c| c.shim.stop(grace).is_err()) {
            self.step(Input::ShimGone { claim }, out);
        }
    }

    /// Ends a pod's connection draining if it has no inbound connections. Without cgroups its
    /// processes cannot be found, and it counts as idle.
    pub(super) fn check_idle(&mut self, claim: String, out: &mut Outbox) {
        if shutdown::awaits_dependents(self, &claim, out) {
            return;
        }
        let pid = self.host.pod_cgroup(&claim).and_then(|cgroup| first_pid(&cgroup));
        if pid.map_or(0, netshim::listening::connections) == 0 {
            self.step(Input::Idle { claim }, out);
        }
    }

    pub(super) fn tear_down(&mut self, claim: String, network: &Network, out: &mut Outbox) {
        if let Some(connection) = self.connection(&claim) {
            // The shim may have exited already.
            let _ = connection.shim.quit();
        }
        let network =
            self.get(&claim).map(|pod| (network.overlay().clone(), pod.checkpoint.addr.ip4));
        if self.get(&claim).is_some_and(|pod| !pod.checkpoint.writable.is_empty()) {
            changed_files::check(self, out);
        }
        let dir = self.pod_dir(&claim);
        if out.submit_job(Job::Teardown { claim: claim.clone(), dir, network }).is_err() {
            self.step(Input::QueueFull { claim }, out);
        }
    }

    /// Forgets a pod. The caller releases the resources that its checkpoint names.
    pub(super) fn torn_down(
        &mut self,
        claim: &str,
        leftovers: &[String],
        out: &mut Outbox,
    ) -> Option<PodCheckpoint> {
        for leftover in leftovers {
            out.event(
                about_claim(claim, self.get(claim)),
                Event::PodCleanupIncomplete { error: leftover.clone() },
            );
        }
        self.peer_files.forget(claim);
        self.step(Input::TornDown { claim: claim.to_owned() }, out);
        let pod = self.pods.remove(claim)?;
        if let Some(connection) = pod.shim {
            self.sockets.close(connection);
        }
        Some(pod.checkpoint)
    }

    /// Stops a pod, after it has drained its connections for up to `drain_ms`. Other nodes learn
    /// of that `lag_us` later than in a small flock.
    pub(super) fn stop(
        &mut self,
        claim: String,
        grace_ms: u64,
        (drain_ms, lag_us): (u64, u64),
        out: &mut Outbox,
    ) {
        self.reconciler.lag_us = lag_us;
        self.pods.get_mut(&claim).into_iter().for_each(|pod| pod.is_stopping = true);
        self.step(Input::Stop { claim, grace_ms, drain_ms }, out);
    }

    pub(super) fn fail_all(&mut self, reason: &str, out: &mut Outbox) {
        for claim in self.pods.keys().cloned().collect::<Vec<_>>() {
            let failure = Failure { reason: reason.to_owned(), retryable: true };
            self.step(Input::Broken { claim, failure }, out);
        }
    }

    /// Sets the note on a topic, which `quelea ps` shows; `None` removes it.
    pub(super) fn note(
        &mut self,
        claim: &str,
        topic: String,
        note: Option<Event>,
        out: &mut Outbox,
    ) {
        let Some(pod) = self.pods.get_mut(claim) else { return };
        if pod.notes.get(&topic) == note.as_ref().map(Event::to_string).as_ref() {
            return;
        }
        if let Some(event) = note {
            pod.notes.insert(topic, event.to_string());
            out.event(About::pod(pod.record()), event);
        } else {
            pod.notes.remove(&topic);
        }
        let notes: Vec<&str> = pod.notes.values().map(String::as_str).collect();
        out.observe(claim, PodObservation::Noted { note: notes.join("; ") });
    }

    fn connection(&mut self, claim: &str) -> Option<&mut Connection> {
        self.pods.get_mut(claim)?.shim.as_mut()
    }
}

/// Any process of a pod.
fn first_pid(cgroup: &Path) -> Option<u32> {
    let text = std::fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
    text.lines().find_map(|line| line.parse().ok()).or_else(|| {
        let inner = std::fs::read_dir(cgroup).ok()?.flatten();
        inner.filter(|e| e.file_type().is_ok_and(|t| t.is_dir())).find_map(|e| first_pid(&e.path()))
    })
}

/// A user namespace slot that no other pod here has. The search starts at the claim's hash, so
/// that agents that share a machine (`quelea dev`) rarely collide.
fn free_userns_slot(pods: &BTreeMap<String, Box<LocalPod>>, claim: &str) -> u32 {
    let hash = ring::digest::digest(&ring::digest::SHA256, claim.as_bytes());
    let word = hash.as_ref().iter().take(4).fold(0u32, |word, byte| word << 8 | u32::from(*byte));
    let taken = |slot: u32| pods.values().any(|pod| pod.checkpoint.slot == slot);
    (0..IdMap::SLOTS_MAX)
        .map(|step| (word % IdMap::SLOTS_MAX + step) % IdMap::SLOTS_MAX + 1)
        .find(|slot| *slot != mounter::ID_SLOT && !taken(*slot))
        .unwrap_or(1)
}

/// The subject of an event that names a pod by its claim id.
fn about_claim(claim: &str, pod: Option<&LocalPod>) -> About {
    let text = format!("pod/{claim}");
    match pod {
        Some(pod) => About::within(&pod.record().namespace, text),
        None => text.into(),
    }
}
