//! Discovery without seeds: a multicast beacon on the local link, answered by a few members.
//!
//! A beacon is an unbound frame like a hello: encrypted with the gossip key, answered once, and
//! never trusted. Nodes that know the sender do not reply, so an idle flock sends one beacon every
//! five seconds and nothing else. A new node gets about three replies, whatever the flock's size.
//! Beacons also merge two flocks that formed separately on one link.

use std::net::SocketAddr;

use crate::message::{Update, tag};
use crate::outbox::Dest;
use crate::swim::table::below;
use crate::swim::{Ctx, Swim};

/// Flock-wide interval between beacons once there are two members.
const BEACON_US: u64 = 5_000_000;
/// Expected number of replies to a new node's beacon.
const ANSWERERS: usize = 3;
/// Beacons answered per second. Other nodes or a later beacon cover the rest.
const ANSWERS_PER_S: u32 = 16;
/// Unanswered beacons after which a node without seeds forms a new flock.
const TRIES: u32 = 4;

/// Discovery state and its rate limit.
#[derive(Debug, Default)]
pub(crate) struct Discover {
    group: Option<SocketAddr>,
    beacon_us: u64,
    second: u64,
    answers: u32,
}

impl Discover {
    pub(super) fn new(group: Option<SocketAddr>) -> Discover {
        Discover { group, ..Discover::default() }
    }

    /// Whether a reply may still come after this many rounds.
    pub(super) fn waits(&self, rounds: u32) -> bool {
        self.group.is_some() && rounds < TRIES
    }

    fn may_answer(&mut self, now_us: u64) -> bool {
        let second = now_us / 1_000_000;
        if second != self.second {
            (self.second, self.answers) = (second, 0);
        }
        self.answers += 1;
        self.answers <= ANSWERS_PER_S
    }
}

impl Swim {
    /// Sends a beacon if one is due: every round while no peer is alive, otherwise rarely.
    pub(super) fn beacon(&mut self, ctx: &mut Ctx<'_>) {
        let Some(addr) = self.join.discover.group else { return };
        let peers = self.table.live().len() as u64;
        if peers > 0 && ctx.now_us < self.join.discover.beacon_us + BEACON_US * (peers + 1) {
            return;
        }
        self.join.discover.beacon_us = ctx.now_us;
        let dest = Dest { addr, to: crate::frame::Binding::Unbound };
        let me = self.table.me().info(None);
        ctx.net.push(dest, tag::BEACON, |out| Update::of(&me).write(out));
    }

    /// Answers a beacon without trusting it, since it may be a replay. Returns whether it was
    /// answered.
    pub(crate) fn on_beacon(
        &mut self,
        from: SocketAddr,
        u: &Update<'_>,
        (boot, counter): (u64, u64),
        ctx: &mut Ctx<'_>,
    ) -> bool {
        if self.join.discover.group.is_none()
            || self.leave_rounds.is_some()
            || self.is_join_blocked()
        {
            return false;
        }
        let known = self.table.get(u.nid).is_some_and(|e| {
            let same = e.member.generation == u.generation && (e.boot == 0 || e.boot == boot);
            e.member.state.is_live() && same
        });
        let members = self.table.live().len() + 1;
        if known || below(ctx.rng, members) >= ANSWERERS {
            return false;
        }
        let fresh =
            self.join.discover.may_answer(ctx.now_us) && self.join.admit(boot, counter, ctx.now_us);
        if fresh {
            self.reply_to_hello(from, u, boot, ctx);
        }
        fresh
    }
}
