//! Which node holds a floating address. Pure; see ADR 028.
//!
//! ```text
//!  Standby ──no holder in gossip, none heard──▶ Probing ──no answer──▶ Holding
//!     ▲                                            │ answer               │ a better node exists
//!     │                                            ▼                      ▼
//!     └── a rival wins, or the successor has it   InUse      Releasing ◀─ Closing
//! ```
//!
//! Gossip chooses the holder. The link settles conflicts: a holder announces itself twice a second,
//! and of two that hear each other the one of lower rank yields. A holder is never replaced by an
//! equally good node, because each move resets the open connections.

pub mod anycast;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::net::IpAddr;

use sched::record::{FloatingReport, FloatingRole};

/// The parts of a [`FloatingReport::penalty`].
pub const LACKS_ROUTES: u8 = 1;
const NO_GATEWAY: u8 = 2;
pub const DRAINING: u8 = 4;
/// The agent is about to exit, so the node takes no address.
pub const LEAVING: u8 = 8;

const ANNOUNCE_US: u64 = 500_000;
/// A holder that was not heard for this long has missed two announcements.
const SILENCE_US: u64 = 1_200_000;
/// Each candidate waits this long for every better one.
const TURN_US: u64 = 1_000_000;
const PROBE_US: u64 = 600_000;
const PROBE_INTERVAL_US: u64 = 200_000;
const IN_USE_RETRY_US: u64 = 5_000_000;
/// An address that the flock has held this recently is taken without probing.
const KNOWN_US: u64 = 10_000_000;
/// Differences between reports count after this time, in which gossip catches up.
const SETTLE_US: u64 = 2_000_000;
/// For requests in flight to finish. A client repeats its dropped SYN after a second.
const CLOSING_US: u64 = 700_000;
/// How long a successor may take, and the pause after one that has not come.
pub const HANDOVER_US: u64 = 4_000_000;
const HANDOVER_PAUSE_US: u64 = 30_000_000;
/// A node that was stopped for this long has been replaced.
pub const HANG_US: u64 = 2_500_000;
/// The gateway is lost after this many unanswered questions.
const GATEWAY_MISSES_MAX: u8 = 3;
/// All candidates together ask the gateway at most this often.
const GATEWAY_SHARE_US: u64 = 100_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Liveness {
    Alive,
    Suspect,
    Dead,
}

/// Another node with a report on the address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    pub rank: u64,
    pub report: FloatingReport,
    pub liveness: Liveness,
}

/// This node's connection to the address's network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Link {
    /// None, or the agent hangs.
    Down,
    /// The address is one of the machine's own.
    Own([u8; 6]),
    Ethernet {
        mac: [u8; 6],
        has_gateway: bool,
    },
    /// A provider routes the address to the node that asks for it.
    Routed,
}

/// What an election knows at one moment.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    pub link: Link,
    pub peers: &'a [Peer],
    /// Of [`LACKS_ROUTES`], [`DRAINING`] and [`LEAVING`].
    pub penalty: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Announce,
    /// Ask who has the address.
    Probe,
    AskGateway,
    /// Have the provider route the address here.
    Reroute,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// With the time since which the address has had no holder.
    Standby(Option<u64>),
    Probing {
        until_us: u64,
        last_owner: Option<[u8; 6]>,
    },
    InUse {
        owner: [u8; 6],
        until_us: u64,
    },
    Holding,
    /// It drops new connections, so that none is cut in half by the move.
    Closing {
        until_us: u64,
    },
    Releasing {
        until_us: u64,
    },
}

#[derive(Debug, Default)]
struct Gateway {
    misses: u8,
    asked_us: u64,
    /// The node has been cut off, and listens until then for a holder that the router has known.
    quiet_until_us: u64,
}

/// One node's part in one address.
#[derive(Debug)]
pub struct Election {
    rank: u64,
    state: State,
    gateway: Gateway,
    ticked_us: u64,
    /// No claim is made before reports have spread and a holder has had time to be heard.
    listens_until_us: u64,
    /// When the next announcement or probe is due.
    send_us: u64,
    /// The last announcement of another machine.
    heard: Option<(u64, [u8; 6])>,
    /// When the flock last had a holder.
    held_us: Option<u64>,
    /// Since when a better candidate, and a holder of higher rank, have been reported.
    better_since_us: Option<u64>,
    rival_since_us: Option<u64>,
    no_handover_until_us: u64,
    live_peers: usize,
    /// A node has returned, and may have had the address meanwhile.
    reassert_us: Option<u64>,
}

/// A node's rank for an address. The highest is preferred.
#[must_use]
pub fn rank(address: IpAddr, node: &str) -> u64 {
    sched::hash::rank("floating", &address.to_string(), node)
}

/// Whether `holds` has been true for [`SETTLE_US`].
fn has_settled(since_us: &mut Option<u64>, holds: bool, now_us: u64) -> bool {
    *since_us = holds.then(|| since_us.unwrap_or(now_us));
    since_us.is_some_and(|since_us| now_us >= since_us + SETTLE_US)
}

impl Peer {
    fn is(&self, role: FloatingRole) -> bool {
        self.report.role == role && self.liveness != Liveness::Dead
    }

    /// Whether it would take over from a holder with this penalty.
    #[must_use]
    pub fn is_successor_of(&self, penalty: u8) -> bool {
        self.is(FloatingRole::Standby)
            && self.liveness == Liveness::Alive
            && self.report.penalty < penalty.min(LEAVING)
    }
}

impl Election {
    /// With `is_held`, the machine still has the address from the previous agent.
    #[must_use]
    pub fn new(now_us: u64, rank: u64, is_held: bool) -> Self {
        Self {
            rank,
            state: if is_held { State::Holding } else { State::Standby(None) },
            gateway: Gateway::default(),
            ticked_us: now_us,
            listens_until_us: now_us + SILENCE_US,
            send_us: 0,
            heard: None,
            held_us: None,
            better_since_us: None,
            rival_since_us: None,
            no_handover_until_us: 0,
            live_peers: 0,
            reassert_us: None,
        }
    }

    /// Whether the machine is to have the address.
    #[must_use]
    pub fn holds(&self) -> bool {
        self.state == State::Holding || self.is_handing_over()
    }

    #[must_use]
    pub fn is_handing_over(&self) -> bool {
        matches!(self.state, State::Closing { .. } | State::Releasing { .. })
    }

    #[must_use]
    pub fn report(&self, view: &View<'_>) -> FloatingReport {
        let role = match (view.link, self.state) {
            (Link::Down, _) => FloatingRole::OffLink,
            (Link::Own(owner), _)
            | (_, State::InUse { owner, .. } | State::Probing { last_owner: Some(owner), .. }) => {
                FloatingRole::InUse(owner)
            }
            (_, State::Standby(_) | State::Probing { .. }) => FloatingRole::Standby,
            (_, State::Holding | State::Closing { .. }) => FloatingRole::Holder,
            (_, State::Releasing { .. }) => FloatingRole::Releasing,
        };
        let mac = if let Link::Ethernet { mac, .. } = view.link { mac } else { [0; 6] };
        FloatingReport { role, mac, penalty: self.penalty(view) }
    }

    fn has_lost_gateway(&self) -> bool {
        self.gateway.misses > GATEWAY_MISSES_MAX
    }

    fn penalty(&self, view: &View<'_>) -> u8 {
        view.penalty | if self.has_lost_gateway() { NO_GATEWAY } else { 0 }
    }

    fn announces(&self, now_us: u64) -> bool {
        self.state == State::Holding
            && !self.has_lost_gateway()
            && now_us >= self.gateway.quiet_until_us
    }

    pub fn gateway_answered(&mut self, now_us: u64) {
        if self.has_lost_gateway() {
            self.gateway.quiet_until_us = now_us + SILENCE_US;
        }
        self.gateway.misses = 0;
    }

    /// Another machine claims the address.
    /// Returns `true` if this node holds it against a stranger.
    pub fn heard(
        &mut self,
        now_us: u64,
        mac: [u8; 6],
        is_announcement: bool,
        peers: &[Peer],
    ) -> bool {
        let peer = peers.iter().find(|peer| peer.report.mac == mac);
        if is_announcement {
            self.heard = Some((now_us, mac));
        }
        match (self.state, peer) {
            (State::Probing { .. }, Some(_)) => self.stand_by(),
            (State::Probing { .. }, None) => {
                self.state = State::InUse { owner: mac, until_us: now_us + IN_USE_RETRY_US };
            }
            (_, Some(rival)) if self.holds() && is_announcement => {
                match self.announces(now_us) && self.rank > rival.rank {
                    // The rival has just changed the neighbours' entries.
                    true => self.send_us = now_us,
                    false => self.stand_by(),
                }
            }
            _ => {}
        }
        self.holds() && peer.is_none()
    }

    fn stand_by(&mut self) {
        (self.state, self.better_since_us, self.rival_since_us) =
            (State::Standby(None), None, None);
    }

    /// Call it at least ten times a second.
    pub fn tick(&mut self, now_us: u64, view: &View<'_>, out: &mut Vec<Action>) {
        let has_hung = now_us > std::mem::replace(&mut self.ticked_us, now_us) + HANG_US;
        if has_hung || matches!(view.link, Link::Down | Link::Own(_)) {
            (self.listens_until_us, self.gateway) = (now_us + SILENCE_US, Gateway::default());
            return self.stand_by();
        }
        self.check_gateway(now_us, view, out);
        let live_peers = view.peers.iter().filter(|it| it.liveness != Liveness::Dead).count();
        if live_peers > std::mem::replace(&mut self.live_peers, live_peers) {
            self.reassert_us = Some(now_us + 2 * SETTLE_US);
        }
        let has_holder = view.peers.iter().any(|peer| peer.is(FloatingRole::Holder));
        if has_holder || self.holds() {
            self.held_us = Some(now_us);
        }
        match self.state {
            State::Standby(since_us) => self.wait_for_turn(now_us, since_us, view, out),
            State::InUse { .. } | State::Probing { .. } if has_holder => self.stand_by(),
            State::InUse { owner, until_us } if now_us >= until_us => {
                self.state =
                    State::Probing { until_us: now_us + PROBE_US, last_owner: Some(owner) };
            }
            State::Probing { until_us, .. } if now_us >= until_us => self.take(now_us, view, out),
            State::Probing { .. } if now_us >= self.send_us => {
                self.send_us = now_us + PROBE_INTERVAL_US;
                out.push(Action::Probe);
            }
            State::Holding => self.hold(now_us, view, out),
            State::Closing { until_us } if now_us >= until_us => {
                self.state = State::Releasing { until_us: now_us + HANDOVER_US };
            }
            State::Releasing { .. } if has_holder => self.stand_by(),
            State::Releasing { until_us } if now_us >= until_us => {
                self.no_handover_until_us = now_us + HANDOVER_PAUSE_US;
                self.take(now_us, view, out);
            }
            _ => {}
        }
    }

    fn check_gateway(&mut self, now_us: u64, view: &View<'_>, out: &mut Vec<Action>) {
        if !matches!(view.link, Link::Ethernet { has_gateway: true, .. }) {
            self.gateway = Gateway::default();
            return;
        }
        let is_in_doubt = (1..=GATEWAY_MISSES_MAX).contains(&self.gateway.misses);
        let interval_us = match self.holds() || is_in_doubt {
            true => ANNOUNCE_US,
            false => TURN_US.max(GATEWAY_SHARE_US * view.peers.len() as u64),
        };
        if now_us >= self.gateway.asked_us + interval_us {
            self.gateway.asked_us = now_us;
            self.gateway.misses = self.gateway.misses.saturating_add(1);
            out.push(Action::AskGateway);
        }
    }

    fn wait_for_turn(
        &mut self,
        now_us: u64,
        since_us: Option<u64>,
        view: &View<'_>,
        out: &mut Vec<Action>,
    ) {
        let is_heard = self.heard.is_some_and(|(at_us, mac)| {
            let releases = |it: &Peer| it.report.mac == mac && it.is(FloatingRole::Releasing);
            now_us < at_us + SILENCE_US && !view.peers.iter().any(releases)
        });
        // Two signs of death count sooner than gossip's timeout, which grows with the flock.
        let is_holder = |peer: &Peer| {
            let was_heard = self.heard.is_some_and(|(_, mac)| mac == peer.report.mac);
            peer.is(FloatingRole::Holder) && !(was_heard && peer.liveness == Liveness::Suspect)
        };
        let own = (self.penalty(view), Reverse(self.rank));
        let alive = view.peers.iter().filter(|peer| peer.liveness == Liveness::Alive);
        let better = alive.filter(|peer| (peer.report.penalty, Reverse(peer.rank)) < own);
        let is_in_use = better.clone().any(|it| matches!(it.report.role, FloatingRole::InUse(_)));
        let may_claim = now_us >= self.listens_until_us && view.penalty < LEAVING;
        if is_heard || is_in_use || !may_claim || view.peers.iter().any(is_holder) {
            self.state = State::Standby(None);
            return;
        }
        let since_us = since_us.unwrap_or(now_us);
        let turn = better.filter(|peer| peer.is(FloatingRole::Standby)).count() as u64;
        if now_us < since_us + turn * TURN_US {
            self.state = State::Standby(Some(since_us));
        } else if view.link == Link::Routed || self.held_us.is_some_and(|at| now_us < at + KNOWN_US)
        {
            self.take(now_us, view, out);
        } else {
            self.state = State::Probing { until_us: now_us + PROBE_US, last_owner: None };
        }
    }

    fn take(&mut self, now_us: u64, view: &View<'_>, out: &mut Vec<Action>) {
        (self.state, self.send_us, self.reassert_us) = (State::Holding, now_us + ANNOUNCE_US, None);
        out.push(if view.link == Link::Routed { Action::Reroute } else { Action::Announce });
    }

    fn hold(&mut self, now_us: u64, view: &View<'_>, out: &mut Vec<Action>) {
        // Some networks pass no announcements on.
        let has_rival =
            view.peers.iter().any(|it| it.is(FloatingRole::Holder) && it.rank > self.rank);
        if has_settled(&mut self.rival_since_us, has_rival, now_us) {
            return self.stand_by();
        }
        let penalty = self.penalty(view);
        let has_better = view.peers.iter().any(|peer| peer.is_successor_of(penalty));
        let is_due = has_settled(&mut self.better_since_us, has_better, now_us);
        if (is_due || has_better && penalty >= DRAINING) && now_us >= self.no_handover_until_us {
            let pause_us = if view.link == Link::Routed { 0 } else { CLOSING_US };
            self.state = State::Closing { until_us: now_us + pause_us };
        } else if self.reassert_us.is_some_and(|at_us| now_us >= at_us) {
            self.take(now_us, view, out);
        } else if view.link != Link::Routed && self.announces(now_us) && now_us >= self.send_us {
            self.send_us = now_us + ANNOUNCE_US;
            out.push(Action::Announce);
        }
    }
}
