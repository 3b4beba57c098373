//! Pods on this node: from the scheduler's claims to jobs and shims, and from what shims say back to the scheduler.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use containers::cgroup::NodeCgroup;
use containers::shim::{ConnectId, Event as ShimEvent, ExecId, PodPhase, PodStatus, Shim};
use containers::userns::IdMap;
use crossbeam_channel::TrySendError;
use fetch::registry::known::RegistryAccess;
use fetch::{ORDERS_MAX, Order};
use imagefs::ImageRecord;
use imagefs::oci::Platform;
use mio::unix::SourceFd;
use mio::{Interest, Token};
use pods::plan::{Place, Plan, PodCheckpoint};
use pods::worker::{CHECKPOINT_NAME, JOBS_MAX, Job};
use pods::{Action, Failure, Input};
use sched::{ClaimState, PodObservation};

use super::Node;
use super::sessions::{AttachSession, ExecNews, Waiting};
use super::shims::{Seen, status_seen};
use crate::events::About;

/// Tokens from here on are shims'.
pub(super) const FIRST_SHIM_TOKEN: usize = 16;
/// How long a shim of an earlier agent may take to say how its pod is.
const ADOPT_TIMEOUT: Duration = Duration::from_secs(2);

/// A pod of this node, as far as the shell needs to know it.
pub(super) struct Local {
    pub(super) checkpoint: PodCheckpoint,
    /// When the newest of its secrets and configs was signed, milliseconds since 1970. The node's own clock may differ.
    pub(super) values_ms: u64,
    /// Until its job is given out.
    pub(super) plan: Option<Box<Plan>>,
    pub(super) shim: Option<Connection>,
    pub(super) ready: bool,
    /// Its containers, by name, as the shim told them.
    pub(super) seen: BTreeMap<String, Seen>,
    /// What its operator should know, by what it is about.
    pub(super) notes: BTreeMap<String, String>,
}

impl Local {
    /// The claim's record when it was started.
    pub(super) fn record(&self) -> &sched::ClaimRecord {
        &self.checkpoint.record
    }
}

pub(super) struct Connection {
    pub(super) shim: Shim,
    pub(super) token: usize,
    pub(super) execs: BTreeMap<ExecId, tokio::sync::mpsc::Sender<ExecNews>>,
    /// Who waits for a container's streams, by the container; answered in their order.
    pub(super) attaching: Vec<(String, Waiting<AttachSession>)>,
    /// Who waits for a connection.
    pub(super) connecting: BTreeMap<ConnectId, Waiting<OwnedFd>>,
    /// Who waits for a snapshot.
    pub(super) asking: Vec<Waiting<()>>,
}

/// A pod found at the agent's start whose shim lives.
pub struct SurvivingPod {
    pub claim: String,
    /// What was checkpoint with it.
    pub checkpoint: PodCheckpoint,
    pub status: PodStatus,
    /// The pod's TUN, given back by the shim.
    pub tun: Option<OwnedFd>,
    pub shim: Shim,
}

/// Looks through the pods' directories of an earlier agent: those whose shims answer, and the claims of those that are gone.
/// What has a cgroup and no directory is among the latter: nobody can speak with it any more.
pub fn find_pods(pods_dir: &Path, cgroup: Option<&NodeCgroup>) -> (Vec<SurvivingPod>, Vec<String>) {
    let mut adopted = Vec::new();
    let mut remains = Vec::new();
    for entry in std::fs::read_dir(pods_dir).into_iter().flatten().flatten() {
        let Ok(claim) = entry.file_name().into_string() else { continue };
        match attach(&entry.path(), &claim) {
            Some(pod) => adopted.push(pod),
            None => remains.push(claim),
        }
    }
    let grouped = cgroup.map_or(Ok(Default::default()), NodeCgroup::pods);
    let grouped = grouped.inspect_err(|error| tracing::warn!(%error, "pods without a directory"));
    for claim in grouped.unwrap_or_default() {
        if !adopted.iter().any(|pod| pod.claim == claim) && !remains.contains(&claim) {
            remains.push(claim);
        }
    }
    (adopted, remains)
}

fn attach(dir: &Path, claim: &str) -> Option<SurvivingPod> {
    let checkpoint =
        serde_json::from_slice(&std::fs::read(dir.join(CHECKPOINT_NAME)).ok()?).ok()?;
    let mut shim = Shim::attach(dir).ok()?;
    shim.request_fds().ok()?;
    let mut status = None;
    let mut tun = None;
    let until = |event: &ShimEvent| matches!(event, ShimEvent::Fds { .. });
    for event in shim.wait(ADOPT_TIMEOUT, until).ok()? {
        match event {
            ShimEvent::Status(s) => status = Some(s),
            ShimEvent::Fds { tun: fd, .. } => tun = fd,
            _ => {}
        }
    }
    Some(SurvivingPod { claim: claim.to_owned(), checkpoint, status: status?, tun, shim })
}

impl Node {
    pub(super) fn pod_dir(&self, claim: &str) -> std::path::PathBuf {
        self.config.run.join("pods").join(claim)
    }

    /// The scheduler wants this claim to run.
    pub(super) fn start_pod(&mut self, claim: sched::Claim) {
        let id = claim.id.clone();
        if self.local.contains_key(&id) {
            return;
        }
        failpoint::hit("admitted");
        let values = match self.values(&claim.spec) {
            Ok(values) => values,
            Err(reason) => {
                let observed = PodObservation::Failed { reason, retryable: true };
                return self.sched_step(sched::Input::Pod { claim: &id, observed });
            }
        };
        let now_us = self.clock.now_us();
        let addr = match &mut self.addresses {
            Some(addresses) => addresses.allocate(now_us).map_err(|e| e.to_string()),
            None => Err("this node has no pod addresses yet".into()),
        };
        let addr = match addr {
            Ok(addr) => addr,
            Err(reason) => {
                let observed = PodObservation::Failed { reason, retryable: true };
                self.sched_step(sched::Input::Pod { claim: &id, observed });
                return;
            }
        };
        let epoch = match self.files_for(&claim) {
            Ok(epoch) => epoch,
            Err(reason) => {
                self.release_address(addr);
                let observed = PodObservation::Failed { reason, retryable: true };
                return self.sched_step(sched::Input::Pod { claim: &id, observed });
            }
        };
        let claim = self.with_own_images(claim);
        let plan = Plan {
            epoch,
            dir: self.pod_dir(&id),
            addr,
            slot: self.free_slot(&id),
            place: Place { node: self.config.name.clone(), labels: self.config.labels.clone() },
            cgroups: self.cgroup.as_ref().map(|c| (c.pod(&id), c.shim(&id))),
            grants: self.grants.clone(),
            disk: self.config.state.clone(),
            values,
            claim,
        };
        let images = plan.images();
        let ip = addr.ip4.to_string();
        let local = Local {
            checkpoint: plan.checkpoint(),
            values_ms: plan.values.iter().map(|v| v.record.at_ms).max().unwrap_or_default(),
            plan: Some(Box::new(plan)),
            shim: None,
            ready: false,
            seen: BTreeMap::new(),
            notes: BTreeMap::new(),
        };
        self.local.insert(id.clone(), local);
        // It asks for names as soon as it starts.
        self.names.changed();
        self.pods_step(Input::Start { claim: id, ip, images });
    }

    /// The claim with those of its images that this machine runs: the spec names one of each, signed with those of other platforms.
    fn with_own_images(&self, mut claim: sched::Claim) -> sched::Claim {
        let machine = Platform::here();
        let own = |image: &str| {
            let named = self.images.get(Plan::digest_of(image))?;
            let own = named.for_machine(&machine)?.manifest_digest;
            (own != named.manifest_digest).then(|| wiring::pinned(image, &own.to_string()))
        };
        let containers = claim.spec.containers.iter();
        let others: Vec<Option<String>> = containers.map(|c| own(&c.image)).collect();
        if others.iter().any(Option::is_some) {
            let containers = &mut Arc::make_mut(&mut claim.spec).containers;
            for (container, other) in containers.iter_mut().zip(others) {
                container.image = other.unwrap_or_else(|| std::mem::take(&mut container.image));
            }
        }
        claim
    }

    /// A user namespace slot that no other pod here has. Other agents on the same machine (`quelea dev`) start elsewhere, by the
    /// claim's hash.
    fn free_slot(&self, claim: &str) -> u32 {
        let hash = ring::digest::digest(&ring::digest::SHA256, claim.as_bytes());
        let word =
            hash.as_ref().iter().take(4).fold(0u32, |word, byte| word << 8 | u32::from(*byte));
        let taken = |slot: u32| self.local.values().any(|local| local.checkpoint.slot == slot);
        (0..IdMap::SLOTS_MAX)
            .map(|step| (word % IdMap::SLOTS_MAX + step) % IdMap::SLOTS_MAX + 1)
            .find(|slot| !taken(*slot))
            .unwrap_or(1)
    }

    /// A pod by its claim, for events.
    pub(super) fn about_claim(&self, claim: &str) -> About {
        let text = format!("pod/{claim}");
        match self.local.get(claim) {
            Some(local) => About::within(&local.record().namespace, text),
            None => text.into(),
        }
    }

    pub(super) fn adopt(&mut self, pod: SurvivingPod) {
        let SurvivingPod { claim, checkpoint, status, tun, shim } = pod;
        let restarts = status.containers.iter().map(|c| c.restarts).sum();
        let about = About::within(&checkpoint.record.namespace, format!("pod/{claim}"));
        let added = tun.map(|tun| {
            let netshim::ipam::PodAddr { ip4, ip6 } = checkpoint.addr;
            let resolver = netshim::podnet::add_resolver(&tun, ip4);
            self.overlay.add_pod(ip4, ip6, tun).and(resolver)
        });
        match added {
            Some(Ok(())) => {}
            Some(Err(error)) => self.event(about, format!("overlay: {error}")),
            None => self.event(about, "its shim has no TUN: no network"),
        }
        if let Some(cgroup) = &self.cgroup {
            // An agent that ended while it took a snapshot left it standing still.
            let _ = containers::cgroup::freeze(&cgroup.pod(&claim), false);
        }
        let ip = checkpoint.addr.ip4.to_string();
        let observed = PodObservation::Running { ip: ip.clone(), ready: status.ready };
        let record = checkpoint.record.clone();
        // One that has stopped says nothing more, and nobody was there to hear how it ended.
        let stopped = status.phase == PodPhase::Stopped;
        let seen = if stopped { BTreeMap::new() } else { status_seen(&status) };
        let notes = BTreeMap::new();
        let values_ms = checkpoint.record.created_ms;
        let ready = status.ready;
        let local = Local { checkpoint, values_ms, plan: None, shim: None, ready, seen, notes };
        self.local.insert(claim.clone(), local);
        self.names.changed();
        self.sched_step(sched::Input::Adopt { claim: &claim, record, observed });
        self.pods_step(Input::Adopted { claim: claim.clone(), ip, ready: status.ready, restarts });
        for container in status.containers.iter().filter(|c| c.log_dropped_bytes > 0) {
            self.log_dropped(&claim, &container.name);
        }
        self.connect(&claim, shim);
        if stopped {
            self.status(claim, &status);
        }
    }

    /// Claims of this node whose pods an earlier agent did not bring up, or whose shims ended while there was no agent: what
    /// is left of them is torn down, and their claims say why before they go.
    pub(super) fn explain_lost(&mut self, remains: &[String]) {
        let me = &self.config.name;
        let lost: Vec<(String, sched::ClaimRecord, String)> = self
            .sched
            .claims()
            .filter(|(id, record)| record.node == *me && !self.local.contains_key(*id))
            .filter_map(|(id, record)| {
                let reason = lost_words(me, record.state, remains.iter().any(|r| r == id))?;
                Some((id.to_owned(), record.clone(), reason))
            })
            .collect();
        let unwritten = remains.iter().filter_map(|id| {
            let record = self.unwritten_claim(id)?;
            Some((id.clone(), record, lost_words(me, ClaimState::Starting, true)?))
        });
        let lost: Vec<_> = lost.into_iter().chain(unwritten).collect();
        for (claim, record, reason) in lost {
            let about = About::pod(&record);
            self.event(about, reason.clone());
            let observed = PodObservation::Starting { ip: record.ip.clone() };
            self.sched_step(sched::Input::Adopt { claim: &claim, record, observed });
            let failure = Some(Failure { reason, retryable: true });
            self.pods_step(Input::Remains { claim, failure });
        }
    }

    /// The claim of a directory of which the map knows nothing: its record was still to be written when the agent ended.
    fn unwritten_claim(&self, id: &str) -> Option<sched::ClaimRecord> {
        let checkpoint = std::fs::read(self.pod_dir(id).join(CHECKPOINT_NAME)).ok()?;
        let record = serde_json::from_slice::<PodCheckpoint>(&checkpoint).ok()?.record;
        let key = sched::record::claim_key(&self.config.name, record.seat);
        // Its seat was written since then: for its end, or for a later pod. It was torn down for good.
        let seat = self.driver.gossip().versions(&key).next();
        let ended = seat.is_some_and(|seat| *seat.key == *key && seat.at_ms > record.created_ms);
        (!ended).then_some(record)
    }

    /// Watches a shim's socket.
    fn connect(&mut self, claim: &str, shim: Shim) {
        let token = self.next_token;
        self.next_token += 1;
        let fd = shim.as_raw_fd();
        let watched = self.registry.register(&mut SourceFd(&fd), Token(token), Interest::READABLE);
        if let Err(error) = watched {
            self.event(self.about_claim(claim), format!("cannot watch its shim: {error}"));
        }
        if let Some(local) = self.local.get_mut(claim) {
            local.shim = Some(Connection {
                shim,
                token,
                execs: BTreeMap::new(),
                attaching: Vec::new(),
                connecting: BTreeMap::new(),
                asking: Vec::new(),
            });
            self.tokens.insert(token, claim.to_owned());
        }
        // What it said before it was watched raises no further edge.
        self.shim_said(claim);
    }

    pub(super) fn pod_action(&mut self, action: Action) {
        match action {
            Action::Fetch { digest } => self.fetch(digest),
            Action::Prepare { claim } => {
                let plan = self.local.get_mut(&claim).and_then(|local| local.plan.take());
                if let Some(plan) = plan {
                    let peers = self.first_peers(&plan.claim);
                    let overlay = self.overlay.clone();
                    let private = self.has_private_image(&claim);
                    let given = private
                        .map_or_else(|| self.give(Job::Prepare { plan, overlay, peers }), Err);
                    if let Err(reason) = given {
                        let result = Err(Failure { reason, retryable: true });
                        self.pods_step(Input::Prepared { claim, result });
                    }
                }
            }
            Action::StopShim { claim, grace_ms } => {
                let local = self.local.get_mut(&claim);
                // Each container has its own grace, unless less is left.
                let own_ms = local.as_ref().map_or(0, |local| local.checkpoint.grace_ms);
                let grace = u32::try_from(grace_ms).unwrap_or(u32::MAX);
                let grace = Some(grace).filter(|_| own_ms == 0 || grace_ms < own_ms);
                let connection = local.and_then(|local| local.shim.as_mut());
                let told = connection.map(|c| c.shim.stop(grace));
                if !matches!(told, Some(Ok(()))) {
                    self.pods_step(Input::ShimGone { claim });
                }
            }
            Action::Look { claim } => {
                if self.connections(&claim) == 0 {
                    self.pods_step(Input::Idle { claim });
                }
            }
            Action::Teardown { claim } => {
                if let Some(local) = self.local.get_mut(&claim)
                    && let Some(connection) = &mut local.shim
                {
                    // Harmless if it has gone already.
                    let _ = connection.shim.quit();
                }
                let network =
                    self.local.get(&claim).map(|l| (self.overlay.clone(), l.checkpoint.addr.ip4));
                let dir = self.pod_dir(&claim);
                if self.give(Job::Teardown { claim: claim.clone(), dir, network }).is_err() {
                    self.pods_step(Input::NoRoom { claim });
                }
            }
            Action::Observe { claim, observed } => {
                let ended = matches!(
                    observed,
                    PodObservation::Gone
                        | PodObservation::Failed { .. }
                        | PodObservation::Over { .. }
                );
                if ended && self.ended_for_move(&claim) {
                    // Its slot is not free before its files are where it goes on.
                    return;
                }
                let fell = matches!(observed, PodObservation::Exited { .. });
                self.sched_step(sched::Input::Pod { claim: &claim, observed });
                if fell {
                    self.renew_values(&claim, None);
                }
            }
        }
    }

    /// How long a pod that is to stop may go on with its connections: only while others serve the app, and if it served.
    pub(super) fn drain_ms(&self, claim: &str) -> u64 {
        let Some(local) = self.local.get(claim).filter(|local| local.ready) else { return 0 };
        let record = local.record();
        self.drained_spec(&record.namespace, &record.app).map_or(0, |spec| spec.drain_ms)
    }

    /// The spec of an app whose pods go on with their connections for its `drain` when they are to stop: others take over.
    pub(super) fn drained_spec(&self, namespace: &str, app: &str) -> Option<&sched::Spec> {
        let stored = self.specs.get(&(namespace.to_owned(), app.to_owned()))?;
        let spec = self.sched.spec_of(namespace, app)?;
        let wanted = !stored.submission.stopped && spec.replicas > 0 && spec.drain_ms > 0;
        // The only replica with these files: nobody else takes over.
        (wanted && (!spec.has_data() || spec.replicas > 1)).then_some(spec)
    }

    /// Connections that others have with what listens in a pod; none where the machine has no cgroups to find its processes by.
    fn connections(&self, claim: &str) -> usize {
        let Some(cgroup) = &self.cgroup else { return 0 };
        first_pid(&cgroup.pod(claim)).map_or(0, netshim::listening::connections)
    }

    /// Gives the worker something to do; never waits for it.
    ///
    /// # Errors
    /// Words for people: [`JOBS_MAX`] wait, or there is no worker any more, which is a condition of the node too.
    pub(super) fn give(&mut self, job: Job) -> Result<(), String> {
        match self.channels.jobs.try_send(job) {
            Ok(()) => Ok(()),
            Err(TrySendError::Full(_)) => {
                Err(format!("{JOBS_MAX} jobs wait for the worker thread, no more"))
            }
            Err(TrySendError::Disconnected(_)) => {
                let reason = "the worker thread is gone: restart the agent";
                self.condition(reason.into());
                Err(reason.into())
            }
        }
    }

    pub(super) fn fetch(&mut self, digest: String) {
        if self.is_leaving(&digest) {
            return;
        }
        let Some(record) = self.images.get(&digest).cloned() else {
            let reason = format!(
                "image {digest}: no record of it in the flock; import it with `quelea image import`"
            );
            self.pods_step(Input::Fetched { digest, result: Err(reason) });
            return;
        };
        let holders = self.holders(&digest);
        let known = self.known_of(&record);
        let pullers = self.pullers(&record, &known);
        let order = Order { record, holders, pullers, known };
        let reason = match self.channels.orders.try_send(order) {
            Ok(()) => return,
            Err(TrySendError::Full(_)) => {
                format!("image {digest}: {ORDERS_MAX} others wait to be fetched, no more")
            }
            Err(TrySendError::Disconnected(_)) => {
                let reason = "the fetch thread is gone: restart the agent";
                self.condition(reason.into());
                reason.into()
            }
        };
        self.pods_step(Input::Fetched { digest, result: Err(reason) });
    }

    /// Living nodes that may ask an image's registry, and can read its login where it has one; this one has no address.
    fn pullers(
        &self,
        image: &ImageRecord,
        known: &RegistryAccess,
    ) -> Vec<(String, Option<SocketAddr>)> {
        if image.origin.is_empty() {
            return vec![];
        }
        let members = self.driver.gossip().members().filter(|member| member.state.is_live());
        let others = members.filter(|member| *member.name != *self.config.name);
        let others = others.filter_map(|member| {
            let api = self.nodes.get(&*member.name)?.api.parse().ok()?;
            Some((member.name.to_string(), Some(api)))
        });
        let all = others.chain([(self.config.name.clone(), None)]).collect();
        self.readers_of(all, image, known)
    }

    /// Live nodes that say they hold an image, the nearest first; behind them those that hold more than they can say.
    fn holders(&self, digest: &str) -> Vec<(String, SocketAddr)> {
        let mut holders: Vec<(bool, u32, String, SocketAddr)> = self
            .driver
            .gossip()
            .members()
            .filter(|member| member.state.is_live() && *member.name != *self.config.name)
            .filter_map(|member| {
                let record = self.nodes.get(&*member.name)?;
                let unsure = !record.has_image(digest);
                let may = !unsure || record.may_have_more_images();
                let api = record.api.parse().ok().filter(|_| may)?;
                Some((unsure, member.rtt_us, member.name.to_string(), api))
            })
            .collect();
        holders.sort();
        holders.into_iter().map(|(_, _, name, addr)| (name, addr)).collect()
    }

    pub(super) fn prepared(
        &mut self,
        claim: String,
        result: Result<Shim, Failure>,
        conditions: Vec<String>,
    ) {
        for condition in conditions {
            self.condition(condition);
        }
        match result {
            Ok(shim) => {
                failpoint::hit("prepared");
                self.pods_step(Input::Prepared { claim: claim.clone(), result: Ok(()) });
                self.connect(&claim, shim);
            }
            Err(failure) => {
                self.room_for_layers();
                self.pods_step(Input::Prepared { claim, result: Err(failure) });
            }
        }
    }

    pub(super) fn torn(&mut self, claim: &str, left: &[String]) {
        for what in left {
            self.event(self.about_claim(claim), format!("left behind: {what}"));
        }
        if let Some(local) = self.local.remove(claim) {
            self.ended_as_double(local.record());
            if let Some(connection) = local.shim {
                self.tokens.remove(&connection.token);
                self.collect(connection.shim);
            }
            self.release_address(local.checkpoint.addr);
            // Refused, they only seem to be unused for longer.
            let _ = self.give(Job::Used { digests: local.checkpoint.images });
        }
        self.peers.forget(claim);
        self.pods_step(Input::Torn { claim: claim.to_owned() });
    }

    /// Whether a node takes part, in this node's view.
    pub(crate) fn is_live(&self, node: &str) -> bool {
        node == self.config.name
            || self.driver.gossip().member(node).is_some_and(|m| m.state.is_live())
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

/// Why a claim has no pod behind it, where that is worth telling.
fn lost_words(node: &str, state: ClaimState, remains: bool) -> Option<String> {
    let doing = match state {
        // What was written last may not have come to the disk; a directory is made after all images are here.
        ClaimState::Admitted | ClaimState::Pulling | ClaimState::Starting if remains => {
            "started it"
        }
        ClaimState::Admitted => "had only just admitted it",
        ClaimState::Pulling => "fetched its image",
        ClaimState::Starting => "started it",
        // Without its directory it ended with the whole machine, as all the others did.
        ClaimState::Running | ClaimState::Exited if remains => {
            return Some(format!(
                "its shim ended while {node} had no agent; what was left of it is removed"
            ));
        }
        _ => return None,
    };
    Some(format!(
        "the agent of {node} ended while it {doing}; what it had made is removed, another is started"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_without_a_pod_says_how_far_it_came() {
        for (state, remains, words) in [
            (ClaimState::Admitted, false, "only just admitted"),
            (ClaimState::Pulling, false, "fetched its image"),
            (ClaimState::Starting, true, "started it"),
            (ClaimState::Admitted, true, "started it"),
            (ClaimState::Running, true, "its shim ended"),
        ] {
            let said = lost_words("n1", state, remains).unwrap();
            assert!(said.contains(words) && said.contains("n1"), "{said}");
        }
        for (state, remains) in [(ClaimState::Running, false), (ClaimState::Stopping, true)] {
            assert_eq!(lost_words("n1", state, remains), None, "a reboot, or a wish");
        }
    }
}
