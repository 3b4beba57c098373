//! Asks a few peers for their time. That also shows whether they accept this node.

use std::net::SocketAddr;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use client::types::PeerStatus;
use client::{Endpoint, ErrorCode, routes};
use events::{Condition, ConditionReason};
use gossip::clock::{self, TOLERANCE_MS, Verdict};
use rand::seq::SliceRandom as _;
use rustls::ClientConfig;
use tasks::{Error, Next, Run, Schedule, Task};

use super::TICK;
use crate::node::Cluster;
use crate::node::command::{ReportClock, SetConditions};
use crate::state::{Rejection, ServerState};

/// While all is well, one peer is asked this often.
const INTERVAL: Duration = Duration::from_secs(60);
/// The peers that are asked unless the first agrees.
const PEERS_MAX: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(3);
/// A node that reaches no peer for this long after its start goes by its own clock.
const PATIENCE: Duration = Duration::from_secs(20);
/// A rejected node is reported for this long after its last request.
const REJECTION_KEPT: Duration = Duration::from_secs(180);
/// The node's record is bounded.
const REPORTED_MAX: usize = 3;
const INVALID_KEY: &str = "its key was revoked or replaced";
const OLD_GOSSIP_KEY: &str = "it has missed a rotation of the gossip key";

pub(super) struct PeerCheck {
    shared: ServerState,
    tls: Arc<ClientConfig>,
    started: Instant,
    /// The last round in which nothing was wrong.
    agreed: Option<Instant>,
    verdict: Option<Verdict>,
    /// Since when peers refuse this node. A new node's key takes a moment to reach them.
    rejected: Option<Instant>,
    reported: Vec<Condition>,
}

/// What the core thread knows.
struct Peers {
    /// Some of the live ones, or of all if this node is cut off.
    chosen: Vec<(String, SocketAddr)>,
    /// It sees no majority.
    is_cut_off: bool,
    is_only_node: bool,
    key_epoch: u64,
}

fn choose(cluster: &Cluster) -> Peers {
    let live = cluster.gossip().members().filter(|it| it.state.is_live()).count();
    let is_cut_off = 2 * live < cluster.gossip().members().count();
    let members = cluster.gossip().members().filter(|it| is_cut_off || it.state.is_live());
    let mut members = Vec::from_iter(members);
    members.shuffle(&mut rand::rng());
    let named =
        members.iter().filter_map(|it| Some((it.name.to_string(), cluster.api_of(&it.name).ok()?)));
    Peers {
        chosen: named.take(PEERS_MAX).collect(),
        is_cut_off,
        is_only_node: members.is_empty() && cluster.has_joined(),
        key_epoch: cluster.key_status().epoch,
    }
}

impl Task for PeerCheck {
    fn schedule(&self) -> Schedule {
        Schedule::every("peers", TICK)
    }

    fn run(&mut self) -> Run<'_> {
        Box::pin(self.check())
    }
}

impl PeerCheck {
    pub(super) fn new(shared: &ServerState, tls: Arc<ClientConfig>) -> Self {
        let (agreed, verdict, rejected, reported) = Default::default();
        let (shared, started) = (shared.clone(), Instant::now());
        Self { shared, tls, started, agreed, verdict, rejected, reported }
    }

    async fn check(&mut self) -> Result<Next, Error> {
        let mut conditions = self.rejected_peers();
        let has_jumped = clock::wall_ms().abs_diff(clock::system_ms()) > TOLERANCE_MS;
        if has_jumped || self.agreed.is_none_or(|at| at.elapsed() >= INTERVAL) {
            let rejection = self.ask().await?;
            self.rejected = rejection.as_ref().map(|_| self.rejected.unwrap_or_else(Instant::now));
            conditions
                .extend(rejection.filter(|_| self.rejected.is_some_and(|at| at.elapsed() >= TICK)));
        }
        let is_waiting = |it: &Cluster| {
            !it.has_joined() && !it.config.join.is_empty() && it.gossip().members().next().is_none()
        };
        if self.agreed.is_none()
            && self.started.elapsed() >= PATIENCE
            && self.shared.core.read(is_waiting).await?
        {
            conditions.push(Condition::JoinPending {});
        }
        if conditions != self.reported {
            self.reported.clone_from(&conditions);
            let reasons = &[
                ConditionReason::NodeRejected,
                ConditionReason::PeerRejected,
                ConditionReason::JoinPending,
            ];
            self.shared.core.command(SetConditions { reasons, conditions }).await?;
        }
        Ok(if self.verdict.is_none() { Next::After(Duration::from_secs(1)) } else { Next::Period })
    }

    /// Compares clocks. Returns a peer's refusal of this node, unless the majority accepts it.
    async fn ask(&mut self) -> Result<Option<Condition>, Error> {
        let Peers { chosen, is_cut_off, is_only_node, key_epoch } =
            self.shared.core.read(choose).await?;
        let query = if is_cut_off { format!("?key_epoch={key_epoch}") } else { String::new() };
        let (path, began, began_ms) =
            (routes::peer_status() + &query, Instant::now(), clock::system_ms());
        let (mut offsets, mut rejection, mut is_accepted) = (Vec::new(), None, is_only_node);
        for (peer, addr) in chosen {
            let endpoint = Endpoint::Https { addr, node: peer.clone(), tls: self.tls.clone() };
            let answer = tokio::time::timeout(TIMEOUT, endpoint.get::<PeerStatus>(&path)).await;
            let rejected =
                |cause: &str| Some(Condition::NodeRejected { peer, cause: cause.into() });
            match answer.map(|answer| answer.map_err(|error| error.code())) {
                Ok(Ok(it)) if is_cut_off && it.key_epoch > key_epoch => {
                    rejection = rejected(OLD_GOSSIP_KEY)
                }
                Ok(Ok(PeerStatus { time_ms, .. })) => {
                    let own_ms = began_ms + began.elapsed().as_millis() as u64;
                    offsets.push(time_ms.wrapping_sub(own_ms).cast_signed());
                    is_accepted = true;
                    if !is_cut_off
                        && self.verdict == Some(Verdict::Agreed)
                        && clock::compare(&offsets, false) == Verdict::Agreed
                    {
                        break;
                    }
                }
                Ok(Err(Some(ErrorCode::KeyRevoked))) => rejection = rejected(INVALID_KEY),
                Ok(Err(Some(ErrorCode::NoSuchRoute))) => is_accepted = true,
                _ => {}
            }
        }
        let verdict = clock::compare(&offsets, crate::sys::is_clock_synchronized());
        let rejection = rejection.filter(|_| is_cut_off || !is_accepted);
        self.agreed =
            (is_accepted && rejection.is_none() && verdict == Verdict::Agreed).then(Instant::now);
        // Without answers, a clock that is known to be wrong stays so.
        let is_wrong = self.verdict.is_some_and(|last| last != Verdict::Agreed);
        if is_accepted || !is_wrong && self.started.elapsed() >= PATIENCE {
            let correction_ms = if let Verdict::Outvoted(ms) = verdict { ms } else { 0 };
            clock::anchor(began_ms.saturating_add_signed(correction_ms), began);
            if self.verdict.replace(verdict).map(skew) != Some(skew(verdict)) {
                self.shared.core.command(ReportClock { skew: skew(verdict) }).await?;
            }
        }
        Ok(rejection)
    }

    fn rejected_peers(&self) -> Vec<Condition> {
        let mut all = self.shared.monitor.rejections.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|name, Rejection { peer, has_old_gossip_key, at }| {
            let is_current =
                self.shared.trust.node(name).is_some_and(|it| it.public == peer.public);
            at.elapsed() < REJECTION_KEPT && is_current == *has_old_gossip_key
        });
        let condition = |it: &Rejection| Condition::PeerRejected {
            node: it.peer.name.clone(),
            address: it.peer.from.ip().to_string(),
            cause: if it.has_old_gossip_key { OLD_GOSSIP_KEY } else { INVALID_KEY }.into(),
        };
        all.values().take(REPORTED_MAX).map(condition).collect()
    }
}

fn skew(verdict: Verdict) -> Option<Condition> {
    let (ms, others, effect) = match verdict {
        Verdict::Agreed => return None,
        Verdict::Outvoted(ms) => {
            (ms, "the other nodes", "the agent uses their time, but pods do not")
        }
        Verdict::Disputed(ms) => (ms, "another node", "either may be wrong"),
    };
    // Rounded, so that the message does not change with each comparison.
    let (unit_ms, unit) = match ms.unsigned_abs() {
        ..9_000_000 => (60_000, "min"),
        9_000_000..200_000_000 => (3_600_000, "h"),
        _ => (86_400_000, "days"),
    };
    let (count, side) =
        ((ms.unsigned_abs() + unit_ms / 2) / unit_ms, if ms < 0 { "ahead of" } else { "behind" });
    let difference = format!("{count} {unit} {side} {others}");
    Some(Condition::ClockSkew { difference, effect: effect.into() })
}
