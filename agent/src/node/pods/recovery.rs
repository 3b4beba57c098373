//! Taking over the pods of the previous agent.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

use containers::cgroup::NodeCgroup;
use containers::shim::{Event as ShimEvent, PodPhase, PodStatus, Shim};
use events::Event;
use pods::plan::PodCheckpoint;
use pods::worker::CHECKPOINT_NAME;
use pods::{Failure, Input};
use sched::{ClaimState, PodObservation};
use wiring::shutdown::Shutdown;

use super::shims::{containers_of, log_dropped_note};
use super::{LocalPod, LocalPods};
use crate::events::About;
use crate::node::outbox::Effect;
use crate::node::{Cluster, Network, Outbox};

/// How long a surviving shim may take to report its status.
const ADOPT_TIMEOUT: Duration = Duration::from_secs(2);

/// A pod whose shim is alive when the agent starts.
pub struct SurvivingPod {
    pub claim: String,
    pub checkpoint: PodCheckpoint,
    pub status: PodStatus,
    /// The pod's TUN, handed back by the shim.
    pub tun: Option<OwnedFd>,
    pub shim: Shim,
}

/// Scans the pod directories. Returns the pods whose shims answer, and the claims of the rest. A
/// cgroup without a directory counts among the rest, since its shim cannot be reached.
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
    let grouped =
        grouped.inspect_err(|error| tracing::warn!(%error, "cannot list the cgroups of pods"));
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

impl LocalPods {
    pub(crate) fn adopt(
        &mut self,
        pod: SurvivingPod,
        (cluster, network): (&Cluster, &Network),
        shutdown: &Shutdown,
        out: &mut Outbox,
    ) {
        let SurvivingPod { claim, checkpoint, status, tun, shim } = pod;
        let restarts = status.containers.iter().map(|c| c.restarts).sum();
        let about = About::within(&checkpoint.record.namespace, format!("pod/{claim}"));
        let added = tun.map(|tun| {
            let spec = cluster.sched.spec_of(&checkpoint.record.namespace, &checkpoint.record.app);
            let needs_fencing =
                spec.map_or(checkpoint.has_network_volumes, |it| it.needs_fencing());
            let resolver = netshim::podnet::add_resolver(&tun, checkpoint.addr.ip4);
            network.overlay().add_pod(checkpoint.addr, tun, needs_fencing).and(resolver)
        });
        match added {
            Some(Ok(())) => {}
            Some(Err(error)) => {
                out.event(about, Event::PodNetworkRestoreFailed { error: error.to_string() })
            }
            None => out.event(about, Event::PodNetworkDeviceMissing {}),
        }
        if let Some(cgroup) = &self.host.cgroup {
            // An agent that died during a volume snapshot left the pod frozen.
            let _ = containers::cgroup::freeze(&cgroup.pod(&claim), false);
        }
        let ip = checkpoint.addr.ip4.to_string();
        let observed = PodObservation::Running { ip: ip.clone(), ready: status.ready };
        let record = Box::new(checkpoint.record.clone());
        let mut pod = LocalPod::new(checkpoint, record.created_ms);
        pod.ready = status.ready;
        // A stopped pod sends no more events, so its exits are reported from the status below.
        let stopped = status.phase == PodPhase::Stopped;
        if !stopped {
            pod.containers = containers_of(&status);
        }
        self.pods.insert(claim.clone(), Box::new(pod));
        out.push(Effect::Adopt { claim: claim.clone(), record, observed });
        self.step(Input::Adopted { claim: claim.clone(), ip, ready: status.ready, restarts }, out);
        for container in status.containers.iter().filter(|c| c.log_dropped_bytes > 0) {
            let (topic, note) = log_dropped_note(&container.name);
            self.note(&claim, topic, Some(note), out);
        }
        self.watch_shim(&claim, shim, shutdown, out);
        if stopped {
            self.handle_status(claim, &status, shutdown, out);
        }
    }

    /// Fails claims whose pods the previous agent did not finish starting, or whose shims died
    /// while no agent ran. Their remains are torn down, and each claim reports the reason.
    pub(crate) fn fail_lost_claims(
        &mut self,
        remains: &[String],
        cluster: &Cluster,
        out: &mut Outbox,
    ) {
        let me = &cluster.config.name;
        let lost: Vec<(String, sched::ClaimRecord, Event)> = cluster
            .sched
            .claims()
            .filter(|record| record.node == *me && !self.pods.contains_key(&record.id))
            // Nothing of such a pod was started. Its claim is dropped, and its slot filled again.
            .filter(|record| !record.awaits_address || remains.contains(&record.id))
            .filter_map(|record| {
                let reason = lost_reason(me, record.state, remains.contains(&record.id))?;
                Some((record.id.clone(), record.clone(), reason))
            })
            .collect();
        let unwritten = remains.iter().filter_map(|id| {
            let record = unwritten_claim(&self.pod_dir(id), cluster)?;
            Some((id.clone(), record, lost_reason(me, ClaimState::Starting, true)?))
        });
        let lost: Vec<_> = lost.into_iter().chain(unwritten).collect();
        for (claim, record, event) in lost {
            let failure = Some(Failure::retryable(&event));
            out.event(About::pod(&record), event);
            let observed = PodObservation::Starting { ip: record.ip.clone() };
            out.push(Effect::Adopt { claim: claim.clone(), record: Box::new(record), observed });
            self.step(Input::Remains { claim, failure }, out);
        }
    }

    /// In maintenance no pod is adopted. Those without a directory have ended with a reboot.
    pub(crate) fn delete_ended_claims(&self, cluster: &Cluster, out: &mut Outbox) {
        for pod in cluster.sched.claims_on(cluster.name()).filter(|pod| pod.holds()) {
            if matches!(self.pod_dir(&pod.id).try_exists(), Ok(false)) {
                out.push(Effect::Write {
                    key: sched::record::claim_key(cluster.name(), pod.seat),
                    body: None,
                });
            }
        }
    }
}

/// The claim of a pod directory whose record the previous agent had not written yet.
fn unwritten_claim(dir: &Path, cluster: &Cluster) -> Option<sched::ClaimRecord> {
    let checkpoint = std::fs::read(dir.join(CHECKPOINT_NAME)).ok()?;
    let record = serde_json::from_slice::<PodCheckpoint>(&checkpoint).ok()?.record;
    let key = sched::record::claim_key(&cluster.config.name, record.seat);
    // A later write to its seat, for its end or for another pod, means that it is over.
    let seat = cluster.gossip().record(&key);
    let ended = seat.is_some_and(|seat| seat.at_ms > record.created_ms);
    (!ended).then_some(record)
}

/// Why a claim has no pod, if that is worth reporting.
fn lost_reason(node: &str, state: ClaimState, remains: bool) -> Option<Event> {
    let node = node.to_owned();
    let stage = match state {
        // The last state may not have reached the disk. A directory exists only once all
        // images are present.
        ClaimState::Admitted | ClaimState::Pulling | ClaimState::Starting if remains => {
            "starting the pod"
        }
        ClaimState::Admitted => "admitting the pod",
        ClaimState::Pulling => "pulling the pod's image",
        ClaimState::Starting => "starting the pod",
        // Without a directory the pod ended with a reboot, like all others.
        ClaimState::Running | ClaimState::Exited if remains => {
            return Some(Event::PodSupervisorLost { node });
        }
        _ => return None,
    };
    Some(Event::PodStartInterrupted { node, stage })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_claim_reports_its_last_stage() {
        for (state, remains, words) in [
            (ClaimState::Admitted, false, "admitting the pod"),
            (ClaimState::Pulling, false, "pulling the pod's image"),
            (ClaimState::Starting, true, "starting the pod"),
            (ClaimState::Admitted, true, "starting the pod"),
            (ClaimState::Running, true, "the pod supervisor exited"),
        ] {
            let reason = lost_reason("n1", state, remains).unwrap().to_string();
            assert!(reason.contains(words) && reason.contains("n1"), "{reason}");
        }
        for (state, remains) in [(ClaimState::Running, false), (ClaimState::Stopping, true)] {
            assert_eq!(lost_reason("n1", state, remains), None, "a reboot, or an intended stop");
        }
    }
}
