//! The pods on one machine. [`Pods`] is the reconciler, a state machine without IO. [`plan`],
//! [`values`], [`grants`], [`cdi`] and [`peers`] describe a pod's contents, and the [`worker`]
//! thread creates and removes pods.
//!
//! ```text
//!  Start ─▶ Fetching ─▶ Preparing ─▶ Up ──(shim gone, containers done)──┐
//!              │            │         │ Stop                            │
//!              │            │         ▼                                 ▼
//!              │            │      Draining: until all nodes know and its connections have ended
//!              │            │         ▼                                 ▼
//!              └─(failed)───┴──▶  Stopping ──(stopped, or late)──▶  TearingDown ─▶ gone
//! ```
//!
//! Invariants: a claim has at most one action in progress. Every started claim ends in exactly one
//! `PodObservation::Failed` or `PodObservation::Gone`, after its teardown. A stop request is never
//! lost.

#[cfg(test)]
#[macro_use]
extern crate skip;

pub mod cdi;
pub mod ended;
pub mod eviction;
pub mod grants;
mod host_access;
pub mod logs;
pub mod network_volumes;
pub mod peers;
pub mod plan;
mod space;
pub mod values;
pub mod worker;
pub mod writable;

use std::fmt::Display;

use compact::{BTreeMap, BTreeSet};
use sched::PodObservation;

/// A pod that has not stopped this long after its grace period is torn down by force.
pub const STOP_LATE_US: u64 = 5_000_000;
/// How long it takes until every node knows that a pod accepts no new connections.
pub const DRAIN_PROPAGATION_US: u64 = 700_000;
/// The interval for checking a draining pod's connections.
pub const DRAIN_POLL_US: u64 = 100_000;
/// The retry delay for a teardown that did not fit the worker's queue.
pub const TEARDOWN_RETRY_US: u64 = 250_000;

#[derive(Clone, Debug)]
pub enum Input {
    /// This claim should run. A known claim is left as it is.
    Start {
        claim: String,
        /// The pod's address, already allocated.
        ip: String,
        /// Manifest digests of the images it needs.
        images: Vec<String>,
    },
    /// This claim should stop. Repeating this is harmless.
    Stop {
        claim: String,
        /// The time until its processes are killed.
        grace_ms: u64,
        /// How long it may serve its open connections before it is signalled; 0 if no replica would
        /// take over.
        drain_ms: u64,
    },
    /// A draining pod has no connections left.
    Idle {
        claim: String,
    },
    /// A pod of an earlier agent whose shim is still running.
    Adopted {
        claim: String,
        ip: String,
        /// Whether its probes pass.
        ready: bool,
        restarts: u32,
    },
    /// The leftovers of a pod whose shim is gone.
    Remains {
        claim: String,
        /// The failure to report after the teardown.
        failure: Option<Failure>,
    },
    /// The result of fetching an image.
    Fetched {
        digest: String,
        result: Result<(), Failure>,
    },
    /// The result of creating the root file systems, the network and the shim.
    Prepared {
        claim: String,
        result: Result<(), Failure>,
    },
    /// All containers are running, for the first time or again.
    Running {
        claim: String,
        /// Whether all probes pass.
        ready: bool,
    },
    /// A container exited.
    Exited {
        claim: String,
        /// Whether the shim starts it again.
        restarts: bool,
        code: Option<i32>,
        signal: Option<i32>,
        oom: bool,
        reason: String,
    },
    /// A container could not be started.
    Broken {
        claim: String,
        failure: Failure,
    },
    /// All containers have exited and their restart policy does not restart them.
    Over {
        claim: String,
        /// Whether they succeeded.
        ok: bool,
    },
    /// Stop a running pod for good: unlike after [`Input::Stop`], nothing replaces it.
    Complete {
        claim: String,
        reason: String,
        grace_ms: u64,
    },
    /// The shim has stopped everything, or has vanished.
    ShimGone {
        claim: String,
    },
    /// Nothing of the pod is left on this machine.
    TornDown {
        claim: String,
    },
    /// The teardown did not fit the worker's queue.
    QueueFull {
        claim: String,
    },
    Timer,
}

/// Why a pod cannot run here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// What was attempted, on what, why it failed.
    pub reason: String,
    /// Whether trying again on this node may help.
    pub retryable: bool,
}

impl Failure {
    /// A failure that another attempt on this node may avoid.
    pub fn retryable(error: impl Display) -> Self {
        Self { reason: error.to_string(), retryable: true }
    }

    /// A failure that every attempt on this node would repeat.
    pub fn permanent(error: impl Display) -> Self {
        Self { reason: error.to_string(), retryable: false }
    }
}

/// An action for the agent to execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Get an image; answer with [`Input::Fetched`].
    Fetch {
        digest: String,
    },
    /// Make root file systems, network and shim; answer with [`Input::Prepared`].
    Prepare {
        claim: String,
    },
    /// Check whether the pod has open connections; answer with [`Input::Idle`] if it has none.
    CheckIdle {
        claim: String,
    },
    /// Tell the shim to stop; [`Input::ShimGone`] follows.
    StopShim {
        claim: String,
        /// The time until its processes are killed.
        grace_ms: u64,
    },
    /// Remove all of the pod, by force where needed; answer with [`Input::TornDown`], or with
    /// [`Input::QueueFull`].
    Teardown {
        claim: String,
    },
    Observe {
        claim: String,
        observed: PodObservation,
    },
}

#[derive(Debug)]
enum Phase {
    Fetching,
    Preparing,
    Up,
    Draining { look_us: u64, until_us: u64 },
    Stopping { late_us: u64 },
    TearingDown { again_us: Option<u64> },
}

/// Its teardown is under way.
const TEARING_DOWN: Phase = Phase::TearingDown { again_us: None };

#[derive(Debug)]
struct Pod {
    phase: Phase,
    ip: String,
    images: Vec<String>,
    restarts: u32,
    /// Its containers have run, so a replacement needs a new claim.
    ran: bool,
    /// A description of the last container exit.
    last_end: String,
    /// Set once the pod has completed, to whether it succeeded.
    over: Option<bool>,
    /// A stop request that arrived during another action.
    stop: Option<u64>,
    /// The failure to report after the teardown; without one, `Gone` is reported.
    failure: Option<Failure>,
}

/// All pods of this node.
#[derive(Debug, Default)]
pub struct Pods {
    pods: BTreeMap<String, Pod>,
    /// Images that are being fetched.
    fetching: BTreeSet<String>,
    /// Images that are present locally.
    here: BTreeSet<String>,
    /// How much longer than [`DRAIN_PROPAGATION_US`] it takes in this flock.
    pub lag_us: u64,
}

impl Pods {
    /// A node without pods.
    pub fn new() -> Self {
        Self::default()
    }

    /// All known claims, in any phase.
    pub fn claims(&self) -> impl Iterator<Item = &str> {
        self.pods.keys().map(String::as_str)
    }

    /// Records that an image is present locally.
    pub fn image_present(&mut self, digest: &str) {
        self.here.insert(digest.to_owned());
    }

    /// Records that an image was removed, so that the next pod fetches it again.
    pub fn image_removed(&mut self, digest: &str) {
        self.here.remove(digest);
    }

    /// When [`Input::Timer`] is due, in microseconds.
    pub fn next_deadline(&self) -> Option<u64> {
        self.pods
            .values()
            .filter_map(|pod| match pod.phase {
                Phase::Draining { look_us, until_us } => Some(look_us.min(until_us)),
                Phase::Stopping { late_us } => Some(late_us),
                Phase::TearingDown { again_us } => again_us,
                _ => None,
            })
            .min()
    }

    /// Handles one input and appends the resulting actions.
    pub fn step(&mut self, now_us: u64, input: Input, out: &mut Vec<Action>) {
        match input {
            Input::Start { claim, ip, images } => self.start(claim, ip, images, out),
            Input::Stop { claim, grace_ms, drain_ms } => {
                self.stop(now_us, claim, (grace_ms, drain_ms), out);
            }
            Input::Idle { claim } => {
                if let Some(pod) = self.pods.get_mut(&claim)
                    && let Phase::Draining { .. } = pod.phase
                {
                    let grace_ms = pod.stop.unwrap_or(0);
                    pod.halt(now_us, claim, grace_ms, out);
                }
            }
            Input::Adopted { claim, ip, ready, restarts } => {
                self.adopt(claim, ip, ready, restarts, out);
            }
            Input::Remains { claim, failure } => {
                if !self.pods.contains_key(&claim) {
                    let pod = Pod { failure, ..Pod::new(TEARING_DOWN, String::new()) };
                    self.pods.insert(claim.clone(), pod);
                    out.push(Action::Teardown { claim });
                }
            }
            Input::Fetched { digest, result } => self.fetched(&digest, result, out),
            Input::Prepared { claim, result } => self.prepared(now_us, claim, result, out),
            Input::Running { claim, ready } => {
                if let Some(pod) = self.up(&claim) {
                    pod.ran = true;
                    let observed = PodObservation::Running { ip: pod.ip.clone(), ready };
                    out.push(Action::Observe { claim, observed });
                }
            }
            Input::Exited { claim, restarts, code, signal, oom, reason } => {
                if let Some(pod) = self.up(&claim) {
                    pod.restarts = pod.restarts.saturating_add(restarts.into());
                    pod.last_end.clone_from(&reason);
                    let restarts = pod.restarts;
                    let observed = PodObservation::Exited { code, signal, oom, restarts, reason };
                    out.push(Action::Observe { claim, observed });
                }
            }
            Input::Broken { claim, failure } => {
                if let Some(pod) = self.up(&claim) {
                    pod.failure = Some(failure);
                    pod.halt(now_us, claim, 0, out);
                }
            }
            Input::Over { claim, ok } => {
                if let Some(pod) = self.up(&claim) {
                    pod.over = Some(ok);
                }
            }
            Input::Complete { claim, reason, grace_ms } => {
                if let Some(pod) = self.up(&claim) {
                    (pod.over, pod.last_end) = (Some(true), reason);
                    pod.halt(now_us, claim, grace_ms, out);
                }
            }
            Input::ShimGone { claim } => self.shim_gone(&claim, out),
            Input::TornDown { claim } => self.torn_down(claim, out),
            Input::QueueFull { claim } => {
                if let Some(Pod { phase: Phase::TearingDown { again_us }, .. }) =
                    self.pods.get_mut(&claim)
                {
                    *again_us = Some(now_us.saturating_add(TEARDOWN_RETRY_US));
                }
            }
            Input::Timer => self.timer(now_us, out),
        }
    }

    fn up(&mut self, claim: &str) -> Option<&mut Pod> {
        self.pods.get_mut(claim).filter(|pod| matches!(pod.phase, Phase::Up))
    }

    fn start(&mut self, claim: String, ip: String, images: Vec<String>, out: &mut Vec<Action>) {
        if self.pods.contains_key(&claim) {
            return;
        }
        let missing: Vec<&String> =
            images.iter().filter(|digest| !self.here.contains(*digest)).collect();
        let phase = if missing.is_empty() { Phase::Preparing } else { Phase::Fetching };
        for digest in missing {
            if self.fetching.insert(digest.clone()) {
                out.push(Action::Fetch { digest: digest.clone() });
            }
        }
        let observed = match phase {
            Phase::Fetching => PodObservation::Pulling { ip: ip.clone() },
            _ => PodObservation::Starting { ip: ip.clone() },
        };
        out.push(Action::Observe { claim: claim.clone(), observed });
        if matches!(phase, Phase::Preparing) {
            out.push(Action::Prepare { claim: claim.clone() });
        }
        let mut pod = Pod::new(phase, ip);
        pod.images = images;
        self.pods.insert(claim, pod);
    }

    fn adopt(
        &mut self,
        claim: String,
        ip: String,
        ready: bool,
        restarts: u32,
        out: &mut Vec<Action>,
    ) {
        let mut pod = Pod::new(Phase::Up, ip.clone());
        pod.restarts = restarts;
        pod.ran = true;
        self.pods.insert(claim.clone(), pod);
        out.push(Action::Observe { claim, observed: PodObservation::Running { ip, ready } });
    }

    fn fetched(&mut self, digest: &str, result: Result<(), Failure>, out: &mut Vec<Action>) {
        self.fetching.remove(digest);
        if result.is_ok() {
            self.here.insert(digest.to_owned());
        }
        let waiting: Vec<String> = self
            .pods
            .iter()
            .filter(|(_, pod)| matches!(pod.phase, Phase::Fetching))
            .filter(|(_, pod)| pod.images.iter().any(|image| image == digest))
            .map(|(claim, _)| claim.clone())
            .collect();
        for claim in waiting {
            let Some(pod) = self.pods.get_mut(&claim) else { continue };
            match &result {
                Err(failure) => {
                    // Nothing was created yet, so only the directory needs removing.
                    pod.failure = Some(failure.clone());
                    pod.phase = TEARING_DOWN;
                    out.push(Action::Teardown { claim });
                }
                Ok(()) if pod.images.iter().all(|image| self.here.contains(image)) => {
                    pod.phase = Phase::Preparing;
                    let observed = PodObservation::Starting { ip: pod.ip.clone() };
                    out.push(Action::Observe { claim: claim.clone(), observed });
                    out.push(Action::Prepare { claim: claim.clone() });
                }
                Ok(()) => {}
            }
        }
    }

    fn prepared(
        &mut self,
        now_us: u64,
        claim: String,
        result: Result<(), Failure>,
        out: &mut Vec<Action>,
    ) {
        let Some(pod) = self.pods.get_mut(&claim) else { return };
        if !matches!(pod.phase, Phase::Preparing) {
            return;
        }
        match result {
            Ok(()) => {
                pod.phase = Phase::Up;
                if let Some(grace_ms) = pod.stop.take() {
                    self.stop(now_us, claim, (grace_ms, 0), out);
                }
            }
            Err(failure) => {
                pod.failure = Some(failure);
                pod.phase = TEARING_DOWN;
                out.push(Action::Teardown { claim });
            }
        }
    }

    fn stop(
        &mut self,
        now_us: u64,
        claim: String,
        (grace_ms, drain_ms): (u64, u64),
        out: &mut Vec<Action>,
    ) {
        let Some(pod) = self.pods.get_mut(&claim) else {
            out.push(Action::Observe { claim, observed: PodObservation::Gone });
            return;
        };
        let look_us = now_us.saturating_add(DRAIN_PROPAGATION_US + self.lag_us);
        let until_us = look_us.saturating_add(drain_ms.saturating_mul(1000));
        match pod.phase {
            Phase::Fetching => {
                pod.stop = Some(grace_ms);
                pod.phase = TEARING_DOWN;
                out.push(Action::Teardown { claim });
            }
            Phase::Preparing => pod.stop = Some(grace_ms),
            Phase::Up if drain_ms > 0 => {
                pod.stop = Some(grace_ms);
                pod.phase = Phase::Draining { look_us, until_us };
            }
            // A repeated stop can shorten the drain, but interrupts it only if no replica would
            // take over any more.
            Phase::Draining { until_us: old_us, .. } if drain_ms > 0 => {
                if until_us < old_us {
                    pod.phase = Phase::Draining { look_us, until_us };
                }
            }
            Phase::Up | Phase::Draining { .. } => {
                pod.stop = Some(grace_ms);
                pod.halt(now_us, claim, grace_ms, out);
            }
            Phase::Stopping { .. } | Phase::TearingDown { .. } => pod.stop = Some(grace_ms),
        }
    }

    fn shim_gone(&mut self, claim: &str, out: &mut Vec<Action>) {
        let Some(pod) = self.pods.get_mut(claim) else { return };
        if matches!(pod.phase, Phase::Up | Phase::Draining { .. } | Phase::Stopping { .. }) {
            if pod.stop.is_none() && pod.failure.is_none() && pod.over.is_none() {
                let reason = match pod.last_end.as_str() {
                    "" => "the pod's supervisor process exited unexpectedly".to_owned(),
                    end => format!("the pod ended: {end}"),
                };
                // A pod that has run is never recreated under the same claim.
                pod.failure = Some(Failure { reason, retryable: !pod.ran });
            }
            pod.phase = TEARING_DOWN;
            out.push(Action::Teardown { claim: claim.to_owned() });
        }
    }

    fn torn_down(&mut self, claim: String, out: &mut Vec<Action>) {
        let Some(pod) = self.pods.get(&claim) else { return };
        if !matches!(pod.phase, Phase::TearingDown { .. }) {
            return;
        }
        let observed = match &pod.failure {
            Some(failure) if pod.stop.is_none() => {
                let Failure { reason, retryable } = failure.clone();
                PodObservation::Failed { reason, retryable }
            }
            _ => match pod.over {
                Some(ok) if pod.stop.is_none() => {
                    PodObservation::Over { ok, reason: pod.last_end.clone() }
                }
                _ => PodObservation::Gone,
            },
        };
        self.pods.remove(&claim);
        out.push(Action::Observe { claim, observed });
    }

    fn timer(&mut self, now_us: u64, out: &mut Vec<Action>) {
        for (claim, pod) in &mut self.pods {
            if let Phase::Draining { look_us, until_us } = &mut pod.phase {
                if *until_us <= now_us {
                    let grace_ms = pod.stop.unwrap_or(0);
                    pod.halt(now_us, claim.clone(), grace_ms, out);
                } else if *look_us <= now_us {
                    *look_us = now_us.saturating_add(DRAIN_POLL_US);
                    out.push(Action::CheckIdle { claim: claim.clone() });
                }
                continue;
            }
            let due_us = match pod.phase {
                Phase::Stopping { late_us } => Some(late_us),
                Phase::TearingDown { again_us } => again_us,
                _ => None,
            };
            if due_us.is_some_and(|at| at <= now_us) {
                pod.phase = TEARING_DOWN;
                out.push(Action::Teardown { claim: claim.clone() });
            }
        }
    }
}

impl Pod {
    fn new(phase: Phase, ip: String) -> Self {
        Self {
            phase,
            ip,
            images: Vec::new(),
            restarts: 0,
            ran: false,
            last_end: String::new(),
            over: None,
            stop: None,
            failure: None,
        }
    }

    fn halt(&mut self, now_us: u64, claim: String, grace_ms: u64, out: &mut Vec<Action>) {
        let grace_us = grace_ms.saturating_mul(1000);
        let late_us = now_us.saturating_add(grace_us).saturating_add(STOP_LATE_US);
        self.phase = Phase::Stopping { late_us };
        out.push(Action::StopShim { claim, grace_ms });
    }
}

#[cfg(test)]
mod tests;
