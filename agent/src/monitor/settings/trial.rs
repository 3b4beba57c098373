//! Puts sysctls into effect, and reverts those of the network if they cut the node off.

use std::time::{Duration, Instant};

use compact::BTreeMap;

use crate::error::ApiError;
use crate::machine::network;
use crate::node::Cluster;
use crate::state::ServerState;
use crate::sysctl;

/// Longer than the ARP caches of the other nodes last.
const TRIAL: Duration = Duration::from_secs(120);
/// Consecutive rounds without an answer that end a trial.
const FAILURES_MAX: u32 = 3;
/// An operator who has asked this recently waits for the result.
const ATTENDED: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Settled,
    /// A node that reaches nobody could not tell what the new values do.
    Waiting,
    Trial {
        since: Instant,
        failures: u32,
        /// Somebody has answered since.
        has_answer: bool,
    },
    Reverted,
}

#[derive(Default)]
pub(super) struct Sysctls {
    wanted: BTreeMap<String, String>,
    /// The values for the network from before the trial.
    previous: BTreeMap<String, String>,
    phase: Phase,
    /// Why the kernel has refused one.
    refusal: Option<String>,
    /// Messages about those that the kernel has accepted, and set to another value.
    pub(super) clamped: Vec<String>,
}

fn for_network(all: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut all = all.clone();
    all.retain(|name, _| sysctl::is_for_network(name));
    all
}

impl Sysctls {
    pub(super) fn want(&mut self, wanted: BTreeMap<String, String>) {
        if self.phase == Phase::Settled {
            self.previous = for_network(&self.wanted);
        }
        let new = for_network(&wanted);
        if new.is_empty() || new == self.previous {
            self.phase = Phase::Settled;
        } else if new != for_network(&self.wanted) || self.phase == Phase::Reverted {
            self.phase = Phase::Waiting;
        }
        self.wanted = wanted;
    }

    pub(super) async fn step(&mut self, shared: &ServerState) -> Result<(), ApiError> {
        if matches!(self.phase, Phase::Waiting | Phase::Trial { .. }) {
            self.phase = self.next_phase(shared).await?;
        }
        let mut values = self.wanted.clone();
        if matches!(self.phase, Phase::Waiting | Phase::Reverted) {
            values.retain(|name, _| !sysctl::is_for_network(name));
            values.append(&mut self.previous.clone());
        }
        self.refusal = sysctl::apply(&shared.machine.run, &values).err().map(|it| it.to_string());
        self.clamped = sysctl::clamped(&values);
        Ok(())
    }

    /// A node without peers takes the requests of the operator as answers.
    async fn next_phase(&self, shared: &ServerState) -> Result<Phase, ApiError> {
        let read = |cluster: &Cluster| {
            let is_alone = cluster.has_joined() && cluster.gossip().members().next().is_none();
            (network::peers(cluster), is_alone)
        };
        let ((own, peers), is_alone) = shared.core.read(read).await?;
        let is_reachable = !is_alone && network::reaches_any(own, &peers).await;
        let (now, machine) = (Instant::now(), &shared.machine);
        let Phase::Trial { since, failures, has_answer } = self.phase else {
            let is_attended = now.checked_sub(ATTENDED).is_some_and(|at| machine.was_asked(at));
            return Ok(match () {
                () if is_alone && !is_attended => Phase::Settled,
                () if is_alone || is_reachable => {
                    Phase::Trial { since: now, failures: 0, has_answer: false }
                }
                () => Phase::Waiting,
            });
        };
        Ok(match () {
            () if is_alone && machine.was_asked(since + Duration::from_secs(1)) => Phase::Settled,
            () if is_reachable && since.elapsed() >= TRIAL => Phase::Settled,
            () if is_reachable => Phase::Trial { since, failures: 0, has_answer: true },
            () if failures + 1 >= FAILURES_MAX => Phase::Reverted,
            () => Phase::Trial { since, failures: failures + 1, has_answer },
        })
    }

    pub(super) fn is_pending(&self) -> bool {
        matches!(self.phase, Phase::Waiting | Phase::Trial { has_answer: false, .. })
    }

    /// A refused sysctl is tried again, because it may appear with its module or interface.
    pub(super) fn is_busy(&self) -> bool {
        matches!(self.phase, Phase::Waiting | Phase::Trial { .. }) || self.refusal.is_some()
    }

    pub(super) fn errors(&self) -> impl Iterator<Item = String> + use<> {
        let reverted = "the network's sysctls cut the node off, and were reverted";
        (self.phase == Phase::Reverted)
            .then(|| reverted.into())
            .into_iter()
            .chain(self.refusal.clone())
    }
}
