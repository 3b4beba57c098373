//! Which of a member's addresses this node sends to (ADR 048).
//!
//! ```text
//!   node ──challenge: nonce, the address tried──▶ member
//!   node ◀──answer: nonce, the challenge's source, signature── member
//! ```
//!
//! A member is reached at its own address until another one answers a challenge. The candidates are
//! the addresses that it has signed, and the sources of its frames. Members that have one address
//! and send from it are never challenged, and have no state here.

use std::net::{IpAddr, SocketAddr};

use compact::BTreeMap;

use crate::api::{Event, Route};
use crate::member::{Member, Nid};
use crate::message::tag;
use crate::outbox::Dest;
use crate::swim::{Ctx, Swim, Timer, probe};
use crate::trust::{PROOF_BYTES, Proof};
use crate::wire::{put_addr, put_text, put_varint};

/// Domain separator for the signatures of answers.
const DOMAIN: &[u8] = b"quelea route v1\0";
/// Further addresses of one member; more are ignored.
pub const ADDRESSES_MAX: usize = 8;
/// Unanswered challenges to one member; the oldest is forgotten.
const PENDING_MAX: usize = 32;
/// Routers drop an idle UDP mapping after 30 s at the earliest.
const KEEPALIVE_US: u64 = 5_000_000;
/// A route has failed after this many unanswered rounds.
const MISSES_MAX: u8 = 3;
/// The wait between unanswered rounds doubles up to this.
const RETRY_MAX_US: u64 = 30_000_000;
/// The first and the longest wait until better addresses are tried again. Providers take frequent
/// packets to private addresses for a scan.
const SEARCH_US: (u64, u64) = (1_000_000, 600_000_000);
/// The least time between two challenges to one source address.
const SOURCE_PAUSE_US: u64 = 200_000;
/// The least time between rounds that other members cause.
const REFRESH_PAUSE_US: u64 = 1_000_000;
/// How much longer a suspicion lasts across a masquerading router, whose mappings may be renewed.
const MAPPING_GRACE_US: u64 = 2_000_000;

/// The kinds of addresses, best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    OwnPrivate,
    Private,
    Own,
    Public,
    /// Signed, but not on an interface of the member.
    Translated,
    /// The source of an answer that the member has sent to an address of this node.
    Observed,
    /// The member has sent its answer elsewhere, so a third party may have passed it on.
    Unconfirmed,
}

#[derive(Debug, Clone, Copy)]
struct Challenge {
    nonce: u64,
    to: SocketAddr,
    sent_us: u64,
}

/// An address that has answered.
#[derive(Debug, Clone, Copy)]
struct VerifiedRoute {
    addr: SocketAddr,
    rank: Rank,
    /// This node's address, as the member sees it.
    seen: SocketAddr,
}

/// Local and translated addresses.
type Lists<'a> = (&'a [IpAddr], &'a [IpAddr]);

/// The addresses that a member has signed besides its own.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Addresses {
    local: Vec<IpAddr>,
    translated: Vec<IpAddr>,
}

impl Addresses {
    /// `own` is the member's address.
    fn rank(&self, own: SocketAddr, addr: SocketAddr) -> Rank {
        let is_private = match addr.ip() {
            IpAddr::V4(ip) => ip.is_private(),
            IpAddr::V6(ip) => ip.is_unique_local(),
        };
        let is_in = |list: &[IpAddr]| addr.port() == own.port() && list.contains(&addr.ip());
        match () {
            () if addr == own && is_private => Rank::OwnPrivate,
            () if addr == own => Rank::Own,
            () if is_in(&self.local) && is_private => Rank::Private,
            () if is_in(&self.local) => Rank::Public,
            () if is_in(&self.translated) => Rank::Translated,
            () => Rank::Observed,
        }
    }

    /// Including `own`.
    fn all(&self, own: SocketAddr) -> impl Iterator<Item = SocketAddr> {
        let further = self.local.iter().chain(&self.translated);
        [own].into_iter().chain(further.map(move |ip| SocketAddr::new(*ip, own.port())))
    }
}

#[derive(Debug, Default)]
struct Peer {
    addresses: Addresses,
    verified: Option<VerifiedRoute>,
    pending: Vec<Challenge>,
    /// Rounds since the route has last answered.
    misses: u8,
    last_round_us: u64,
    due_us: Option<u64>,
    /// When better addresses are tried next, and the wait before that.
    search: (u64, u64),
    /// As last reported by [`Event::Route`].
    reported: Option<Route>,
}

#[derive(Debug, Default)]
pub(super) struct Routes {
    own: Addresses,
    peers: BTreeMap<Nid, Peer>,
    /// A member has seen this node at a translated address, so others may not reach it unasked.
    is_behind_nat: bool,
    /// That address was none that this node has signed.
    is_masqueraded: bool,
}

/// The bytes that a challenged member signs.
fn statement(name: &str, generation: u64, from: Nid, nonce: u64, seen: SocketAddr) -> Vec<u8> {
    let mut out = DOMAIN.to_vec();
    put_text(&mut out, name);
    put_varint(&mut out, generation);
    out.extend_from_slice(&from.0.to_le_bytes());
    out.extend_from_slice(&nonce.to_le_bytes());
    put_addr(&mut out, seen);
    out
}

impl Swim {
    pub(crate) fn has_addresses(&self, nid: Nid, (local, translated): Lists<'_>) -> bool {
        let peer = self.routes.peers.get(&nid).map(|peer| &peer.addresses);
        let known = if nid == self.table.my_nid() { Some(&self.routes.own) } else { peer };
        known.map_or(local.is_empty() && translated.is_empty(), |known| {
            known.local == local && known.translated == translated
        })
    }

    /// Takes the further addresses of a member, or of this node.
    pub(crate) fn set_addresses(&mut self, nid: Nid, lists: Lists<'_>, ctx: &mut Ctx<'_>) {
        let mut addresses = Addresses { local: lists.0.to_vec(), translated: lists.1.to_vec() };
        if nid == self.table.my_nid() {
            self.routes.own = addresses;
            // What its peers have seen may now mean something else.
            for nid in Vec::from_iter(self.routes.peers.keys().copied()) {
                self.report_route(nid, ctx);
                if self.is_route_unconfirmed(nid) {
                    self.plan_round(nid, 0, ctx);
                }
            }
            return;
        }
        addresses.local.truncate(ADDRESSES_MAX);
        addresses.translated.truncate(ADDRESSES_MAX);
        if !self.has_addresses(nid, (&addresses.local, &addresses.translated)) {
            let peer = self.routes.peers.entry(nid).or_default();
            (peer.addresses, peer.search) = (addresses, (0, 0));
            self.review_route(nid, ctx);
        }
    }

    /// The route to a member, if a challenge has shown one.
    pub(crate) fn route(&self, nid: Nid) -> Option<Route> {
        let VerifiedRoute { addr, rank, seen } = self.routes.peers.get(&nid)?.verified?;
        let is_behind_nat = self.own_rank(seen) >= Rank::Translated;
        Some(Route { addr, is_translated: rank >= Rank::Translated, is_behind_nat })
    }

    /// Whether a member has signed any, or has sent from one.
    pub(super) fn has_further_addresses(&self, nid: Nid) -> bool {
        self.routes.peers.contains_key(&nid)
    }

    pub(crate) fn routes(&self) -> impl Iterator<Item = (&Member, Route)> {
        let route = |nid: &Nid| Some((&self.table.get(*nid)?.member, self.route(*nid)?));
        self.routes.peers.keys().filter_map(route)
    }

    /// Whether what is sent to a member may end at a third party.
    pub(super) fn is_route_unconfirmed(&self, nid: Nid) -> bool {
        let verified = self.routes.peers.get(&nid).and_then(|peer| peer.verified);
        verified.is_some_and(|verified| verified.rank == Rank::Unconfirmed)
    }

    /// The extra time for a member to refute a suspicion.
    pub(super) fn mapping_grace_us(&self, nid: Nid) -> u64 {
        let verified = self.routes.peers.get(&nid).and_then(|peer| peer.verified);
        let depends_on_mapping = verified.map_or(self.routes.is_masqueraded, |it| {
            it.rank.max(self.own_rank(it.seen)) >= Rank::Observed
        });
        if depends_on_mapping { MAPPING_GRACE_US } else { 0 }
    }

    /// All addresses at which a member may answer a hello.
    pub(super) fn addresses_of(&self, nid: Nid, own: SocketAddr) -> Vec<SocketAddr> {
        let Some(peer) = self.routes.peers.get(&nid) else { return vec![own] };
        let mut all = Vec::from_iter(peer.addresses.all(own));
        all.extend(peer.verified.map(|verified| verified.addr).filter(|addr| !all.contains(addr)));
        all
    }

    /// Whether this node or a live member has that address.
    pub(super) fn is_live_address(&self, addr: SocketAddr) -> bool {
        let has = |nid: &Nid| {
            let member = self.table.get(*nid).map(|entry| &entry.member);
            member.is_some_and(|it| {
                it.state.is_live() && self.addresses_of(*nid, it.addr).contains(&addr)
            })
        };
        self.own_rank(addr) <= Rank::Translated
            || self.table.has_live_addr(addr)
            || self.routes.peers.keys().any(has)
    }

    fn own_rank(&self, addr: SocketAddr) -> Rank {
        self.routes.own.rank(self.table.me().addr, addr)
    }

    pub(super) fn forget_route(&mut self, nid: Nid) {
        self.routes.peers.remove(&nid);
    }

    /// A member is new, has come back, is suspected, or has other addresses.
    pub(super) fn review_route(&mut self, nid: Nid, ctx: &mut Ctx<'_>) {
        let Some(own) = self.table.get(nid).map(|entry| entry.member.addr) else { return };
        if self.routes.is_behind_nat {
            self.routes.peers.entry(nid).or_default();
        }
        let Some(Peer { addresses, verified, misses, .. }) = self.routes.peers.get_mut(&nid) else {
            return;
        };
        let rank = |addr| addresses.rank(own, addr);
        if let Some(verified) = verified {
            // An address that the member no longer signs may be someone else's now.
            let signed = Some(rank(verified.addr)).filter(|rank| *rank != Rank::Observed);
            let unsigned =
                if verified.rank < Rank::Observed { Rank::Unconfirmed } else { verified.rank };
            verified.rank = signed.unwrap_or(unsigned);
        }
        *misses = (*misses).min(MISSES_MAX);
        // Any other address is tried only when a probe goes unanswered.
        let has_better = addresses.all(own).any(|addr| rank(addr) < rank(own));
        let is_translated = !addresses.translated.is_empty() || self.routes.is_behind_nat;
        if has_better || is_translated || verified.is_some() {
            self.plan_round(nid, 0, ctx);
            self.report_route(nid, ctx);
        }
    }

    /// A direct probe has had no ack in time.
    pub(super) fn route_stalled(&mut self, nid: Nid, ctx: &mut Ctx<'_>) {
        if self.routes.peers.get(&nid).is_some_and(|peer| peer.misses == 0) {
            self.plan_round(nid, 0, ctx);
        }
    }

    /// Challenges all members, because this node's router may have lost its mappings.
    pub(super) fn reopen_routes(&mut self, ctx: &mut Ctx<'_>) {
        if !self.routes.is_behind_nat {
            return;
        }
        for nid in self.table.live().to_vec() {
            self.routes.peers.entry(nid).or_default();
            self.plan_round(nid, REFRESH_PAUSE_US, ctx);
        }
    }

    /// Has a round begin `pause_us` after the last one, unless one is due sooner.
    fn plan_round(&mut self, nid: Nid, pause_us: u64, ctx: &Ctx<'_>) {
        let Some(peer) = self.routes.peers.get_mut(&nid) else { return };
        let at_us = (peer.last_round_us + pause_us).max(ctx.now_us);
        if peer.due_us.is_some_and(|due_us| due_us <= at_us) {
            return;
        }
        if let Some(later_us) = peer.due_us.replace(at_us) {
            self.timers.cancel(later_us, Timer::Route(nid));
        }
        self.timers.set(at_us, Timer::Route(nid));
    }

    /// Challenges the route, better addresses now and then, and all of them while it is silent.
    pub(super) fn route_round(&mut self, nid: Nid, at_us: u64, ctx: &mut Ctx<'_>) {
        let peer = self.routes.peers.get_mut(&nid).filter(|peer| peer.due_us == Some(at_us));
        let Some(peer) = peer else { return };
        peer.due_us = None;
        // Hellos look for a dead member.
        let Some(entry) = self.table.get(nid).filter(|it| it.member.state.is_live()) else {
            return;
        };
        let (own, timeout_us) = (entry.member.addr, entry.ack_timeout_us(&self.timing));
        let has_failed = peer.misses >= MISSES_MAX;
        peer.verified.take_if(|verified| has_failed && verified.rank == Rank::Unconfirmed);
        let mut targets = Vec::from_iter(peer.verified.map(|verified| verified.addr));
        let working = peer.verified.filter(|_| peer.misses == 0);
        if working.is_none() || peer.search.0 <= ctx.now_us {
            let is_better =
                |addr| working.is_none_or(|it| peer.addresses.rank(own, addr) < it.rank);
            let others = peer.addresses.all(own).filter(|addr| !targets.contains(addr));
            targets.extend(Vec::from_iter(others.filter(|addr| is_better(*addr))));
            let wait_us = (2 * peer.search.1).clamp(SEARCH_US.0, SEARCH_US.1);
            peer.search = if working.is_some() { (ctx.now_us + wait_us, wait_us) } else { (0, 0) };
        }
        let wait_us = timeout_us << peer.misses.saturating_sub(MISSES_MAX).min(16);
        (peer.misses, peer.last_round_us) = (peer.misses.saturating_add(1), ctx.now_us);
        // Its packets can get in only while this node's go out.
        let longest_us = if self.routes.is_behind_nat { KEEPALIVE_US } else { RETRY_MAX_US };
        self.plan_round(nid, (wait_us + self.excess_us(ctx.now_us)).min(longest_us), ctx);
        targets.into_iter().for_each(|to| self.challenge(nid, to, ctx));
        self.report_route(nid, ctx);
    }

    fn challenge(&mut self, nid: Nid, to: SocketAddr, ctx: &mut Ctx<'_>) {
        let Some(entry) = self.table.get(nid) else { return };
        let pending = &mut self.routes.peers.entry(nid).or_default().pending;
        if pending.len() >= PENDING_MAX {
            pending.remove(0);
        }
        let nonce = ctx.rng.next_u64();
        pending.push(Challenge { nonce, to, sent_us: ctx.now_us });
        ctx.net.push(Dest { addr: to, ..entry.dest(nid) }, tag::CHALLENGE, |out| {
            out.extend_from_slice(&nonce.to_le_bytes());
            put_addr(out, to);
        });
    }

    /// A frame in a member's name has come from this address.
    pub(crate) fn on_source(&mut self, nid: Nid, from: SocketAddr, ctx: &mut Ctx<'_>) {
        let entry = self.table.get(nid).filter(|entry| entry.dest(nid).addr != from);
        let Some(own) = entry.map(|entry| entry.member.addr) else { return };
        let peer = self.routes.peers.entry(nid).or_default();
        let rank = peer.addresses.rank(own, from);
        let is_worse =
            peer.verified.is_some_and(|verified| verified.rank < rank && peer.misses <= 1);
        let is_recent =
            |it: &Challenge| it.to.ip() == from.ip() && ctx.now_us < it.sent_us + SOURCE_PAUSE_US;
        if is_worse || peer.pending.iter().any(is_recent) {
            return;
        }
        if peer.verified.is_none() && peer.misses == 0 {
            self.plan_round(nid, 0, ctx);
        }
        self.challenge(nid, from, ctx);
    }

    /// Answers a challenge that was sent to the address `to`.
    pub(super) fn on_challenge(
        &mut self,
        nid: Nid,
        dest: Dest,
        (nonce, to): (u64, SocketAddr),
        ctx: &mut Ctx<'_>,
    ) {
        if self.is_join_blocked() || !self.answers.take(ctx.now_us) {
            return;
        }
        let me = self.table.me();
        let proof = self.trust.sign(&statement(&me.name, me.generation, nid, nonce, dest.addr));
        ctx.net.push(dest, tag::ANSWER, |out| {
            out.extend_from_slice(&nonce.to_le_bytes());
            put_addr(out, dest.addr);
            out.extend_from_slice(proof.as_deref().map_or(&[], |proof| &proof[..]));
        });
        // Anyone may have written `to`, so it is only a reason to ask.
        if self.own_rank(to) >= Rank::Translated && self.table.get(nid).is_some() {
            let peer = self.routes.peers.entry(nid).or_default();
            if peer.verified.is_none_or(|verified| verified.seen != to) {
                self.plan_round(nid, REFRESH_PAUSE_US, ctx);
            }
        }
    }

    /// Handles an answer that came from `from`, and was sent to `seen`.
    pub(super) fn on_answer(
        &mut self,
        (nid, from): (Nid, SocketAddr),
        (nonce, seen): (u64, SocketAddr),
        proof: Option<&[u8; PROOF_BYTES]>,
        ctx: &mut Ctx<'_>,
    ) {
        let (me, is_direct) = (self.table.my_nid(), self.own_rank(seen) <= Rank::Translated);
        let (Some(entry), Some(peer)) = (self.table.touch(nid), self.routes.peers.get_mut(&nid))
        else {
            return;
        };
        let Some(at) = peer.pending.iter().position(|it| it.nonce == nonce) else { return };
        let (Challenge { to, sent_us, .. }, member) = (peer.pending.remove(at), &entry.member);
        let said = statement(&member.name, member.generation, me, nonce, seen);
        let proof = proof.map(|proof| Proof::new(*proof));
        if self.keyed && !self.trust.vouches(&member.name, &said, proof.as_ref()) {
            return;
        }
        let rank = match peer.addresses.rank(member.addr, to) {
            Rank::Observed if from != to || !is_direct => Rank::Unconfirmed,
            rank => rank,
        };
        let old = peer.verified;
        let keeps = |old: VerifiedRoute| {
            // A router's new mapping replaces its last one.
            let is_better = rank < old.rank || (rank, old.rank) == (Rank::Observed, Rank::Observed);
            old.addr != to && !is_better && peer.misses < MISSES_MAX
        };
        if old.is_some_and(keeps) {
            return;
        }
        if entry.dest(nid).addr != to {
            (entry.member.rtt_us, entry.needs_relay, peer.search) = (0, false, (0, 0));
        }
        probe::measure(entry, ctx.now_us.saturating_sub(sent_us));
        (peer.verified, peer.misses) = (Some(VerifiedRoute { addr: to, rank, seen }), 0);
        if let Some(retry_us) = peer.due_us.take() {
            self.timers.cancel(retry_us, Timer::Route(nid));
        }
        self.report_route(nid, ctx);
        self.plan_next_round(nid, ctx);
        self.routes.is_masqueraded |= self.own_rank(seen) == Rank::Observed;
        let has_moved = old.is_some_and(|old| old.addr == to && old.seen != seen);
        if self.own_rank(seen) >= Rank::Translated
            && (!std::mem::replace(&mut self.routes.is_behind_nat, true) || has_moved)
        {
            self.reopen_routes(ctx);
        }
    }

    /// After an answer: the next keepalive, or the next search for a better address.
    fn plan_next_round(&mut self, nid: Nid, ctx: &mut Ctx<'_>) {
        let (Some(route), Some(entry)) = (self.route(nid), self.table.get(nid)) else { return };
        let Some(peer) = self.routes.peers.get(&nid) else { return };
        let rank = |addr| peer.addresses.rank(entry.member.addr, addr);
        let has_better =
            peer.addresses.all(entry.member.addr).any(|it| rank(it) < rank(route.addr));
        let search_us = peer.search.0.saturating_sub(peer.last_round_us).max(SEARCH_US.0);
        if route.is_behind_nat || self.is_route_unconfirmed(nid) {
            let pause_us = KEEPALIVE_US - self.jitter(KEEPALIVE_US / 4, ctx);
            self.plan_round(nid, pause_us, ctx);
        }
        if has_better {
            self.plan_round(nid, search_us, ctx);
        }
    }

    /// Gives the member table the route, and reports a change.
    fn report_route(&mut self, nid: Nid, ctx: &mut Ctx<'_>) {
        let route = self.route(nid);
        let (Some(entry), Some(peer)) = (self.table.touch(nid), self.routes.peers.get_mut(&nid))
        else {
            return;
        };
        entry.route = route.map(|it| it.addr).filter(|it| *it != entry.member.addr).map(Box::new);
        if std::mem::replace(&mut peer.reported, route) != route {
            ctx.event(Event::Route { name: entry.member.name.to_string() });
        }
    }
}
