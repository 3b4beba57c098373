//! Encrypted sessions with peers: a state machine without IO.
//!
//! ```text
//!   Idle --seal()--> Handshaking --response--> Up(current)        initiator
//!                        | retry 250 ms × 2^n, 30 s, then queue dropped
//!   any  --initiation from a known key--> next --first data--> current    responder
//!   current --120 s, or data unanswered for 1 s--> Handshaking again, current goes on
//!   current --180 s--> gone
//! ```
//!
//! Invariants: a sender without the cluster key gets no reply and causes no state. Sessions are
//! made only with keys from the peer list. A responder sends on a new session only after the
//! initiator has proved that it has it. Only authenticated packets move the replay window. Every
//! table is bounded by the number of peers.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use compact::{BTreeMap, BTreeSet};
use rand::Rng;
use serde::{Deserialize, Serialize};

use crate::counters::DropReason;
use crate::keys::{Psk, PublicKey, SecretKey};
use crate::wire::{Inner, Kind, META_LEN, Meta};

mod connect;
mod data;
mod handover;
mod handshake;
mod ping;
mod replay;
mod tables;
mod transport;

use handshake::{CookieJar, CookieValue, Mac, MacKeys, PendingHandshake, Stamp};
pub use ping::PathSignal;
pub(crate) use tables::Bucket;
use tables::Indexes;
pub(crate) use transport::{LANES_PER_WORKER, Lane, Release, Session, WORKERS_MAX};

/// Peers of one node; more are left out.
pub(crate) const PEERS_MAX: usize = 4_096;
/// A session is renewed by its initiator after this time of use.
pub(crate) const REKEY_AFTER_US: u64 = 120_000_000;
/// The responder renews later, so that usually one end does.
const REKEY_AFTER_RESPONDER_US: u64 = 140_000_000;
/// A session is not used beyond this age.
pub(crate) const REJECT_AFTER_US: u64 = 180_000_000;
/// A session is rekeyed after this many packets, far below AES-GCM's limit for one key.
pub(crate) const REKEY_AFTER_PACKETS: u64 = 1 << 30;
const REJECT_AFTER_PACKETS: u64 = 1 << 32;
/// The first wait for a response; doubled up to [`RETRY_MAX_US`].
pub(crate) const RETRY_FIRST_US: u64 = 250_000;
/// The longest wait for a response.
pub(crate) const RETRY_MAX_US: u64 = 4_000_000;
/// A handshake that nobody answers is given up after this time; the next packet begins another.
pub(crate) const GIVE_UP_US: u64 = 30_000_000;
/// After receiving data and sending nothing for this long, a keepalive is sent.
pub(crate) const KEEPALIVE_US: u64 = 300_000;
/// After sending data and receiving nothing for this long, the peer may have lost the session.
pub(crate) const UNANSWERED_US: u64 = 1_000_000;
/// Behind NAT, a peer that has been silent for this long gets a keepalive, which it answers.
pub(crate) const NAT_KEEPALIVE_US: u64 = 2_000_000;
/// Packets held for one peer while its session comes up. A new one displaces the oldest with the
/// same source or destination, so that a flood displaces itself, or else the oldest of all.
pub(crate) const PENDING_MAX: usize = 64;
/// The handshake rate limit over all senders. Further ones are dropped or must present a cookie.
/// Each costs about 0.2 ms.
pub(crate) const HANDSHAKES_PER_S_MAX: u32 = 400;
const HANDSHAKE_BURST: u32 = 256;
/// With fewer tokens left, a sender must prove its address.
const COOKIE_BELOW: u32 = HANDSHAKE_BURST / 2;
/// The minimum interval between initiations from one peer.
const PEER_INITIATION_US: u64 = 20_000;
/// The minimum interval between handshakes triggered by packets for unknown sessions.
const NUDGE_US: u64 = 500_000;
const COOKIE_VALID_US: u64 = 100_000_000;

/// A peer's number, stable while the peer is listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct PeerId(pub(crate) u16);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Output {
    Send {
        to: SocketAddr,
        bytes: Vec<u8>,
    },
    /// A handshake was completed.
    Up(PeerId),
    /// Packets that were held for a session are lost.
    Dropped(DropReason, u64),
    Path(PublicKey, PathSignal),
}

/// The content of a received datagram.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DatagramContent {
    /// An inner packet, in place.
    Packet {
        /// The authenticated sender.
        peer: PeerId,
        meta: Meta,
        /// Its position in the datagram.
        inner: Range<usize>,
    },
    Empty,
    /// A handshake message, which has been handled.
    Handshake,
}

/// Why a datagram could not be sealed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SealError {
    /// A session is being made: [`Sessions::hold`] the packet.
    NoSession,
    /// There is no such peer, or the buffer is too short.
    Impossible,
}

/// The address translation between this node and a peer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nat {
    /// The peer is behind NAT, so packets go to the source of its last one.
    pub follows_peer: bool,
    /// This node is behind NAT, so it keeps a session open for the peer.
    pub keeps_open: bool,
}

struct Peer {
    key: PublicKey,
    endpoint: SocketAddr,
    /// The source of its latest authentic packet, if sessions roam.
    roamed: Option<SocketAddr>,
    nat: Nat,
    /// When its latest authentic packet arrived, and when the latest one was sent to it.
    heard_us: u64,
    sent_us: u64,
    macs: MacKeys,
    current: Option<Arc<Session>>,
    previous: Option<Arc<Session>>,
    next: Option<Arc<Session>>,
    attempt: Option<Box<Attempt>>,
    pending: VecDeque<Vec<u8>>,
    cookie: Option<(CookieValue, u64)>,
    /// The newest initiation accepted, and when.
    last_initiation: Option<(Stamp, u64)>,
    last_nudge_us: Option<u64>,
    /// A handshake is due although there is nothing to send.
    nudged: bool,
    /// The time of the oldest sent data that has had no reply.
    unanswered_since_us: Option<u64>,
    /// The time of the oldest received data that has not been replied to.
    owed_since_us: Option<u64>,
    armed_us: Option<u64>,
}

impl Peer {
    /// When the router's mapping is renewed, unless an answer is awaited anyway.
    fn keepalive_due_us(&self) -> Option<u64> {
        let is_idle = self.attempt.is_none() && self.unanswered_since_us.is_none();
        let due_us = self.current.as_ref().map_or(0, |_| self.heard_us + NAT_KEEPALIVE_US);
        (self.nat.keeps_open && is_idle).then_some(due_us)
    }
}

struct Attempt {
    initiated: PendingHandshake,
    index: u32,
    mac1: Mac,
    began_us: u64,
    retry_at_us: u64,
    wait_us: u64,
}

pub(crate) struct Identity {
    pub(crate) key: SecretKey,
    pub(crate) psk: Psk,
    /// Grows with every start of the node.
    pub(crate) boot: u64,
    /// Whether this machine has AES instructions.
    pub(crate) aes: bool,
}

/// All sessions of a node.
pub(crate) struct Sessions {
    me: Identity,
    my_key: PublicKey,
    my_macs: MacKeys,
    peers: Vec<Option<Peer>>,
    by_key: BTreeMap<PublicKey, PeerId>,
    by_endpoint: BTreeMap<SocketAddr, PeerId>,
    indexes: Indexes,
    timers: BTreeSet<(u64, PeerId)>,
    cookies: CookieJar,
    bucket: Bucket,
    sequence: u64,
    /// Whether data follows every peer to the address that it sends from, as NAT between sites
    /// needs. Handshakes still go to the listed one.
    pub(crate) roaming: bool,
}

impl Sessions {
    pub(crate) fn new<R: Rng + ?Sized>(me: Identity, now_us: u64, rng: &mut R) -> Self {
        let my_key = me.key.public_key();
        let my_macs = MacKeys::new(&me.psk, &my_key);
        Self {
            me,
            my_key,
            my_macs,
            peers: Vec::new(),
            by_key: BTreeMap::new(),
            by_endpoint: BTreeMap::new(),
            indexes: Indexes::default(),
            timers: BTreeSet::new(),
            cookies: CookieJar::new(now_us, rng),
            bucket: Bucket::new(HANDSHAKES_PER_S_MAX, HANDSHAKE_BURST, now_us),
            sequence: 0,
            roaming: false,
        }
    }

    /// Replaces the list of peers, keeping the sessions of unchanged keys. Returns each peer's id
    /// in the given order; `None` for our own key, a duplicate key, and peers beyond [`PEERS_MAX`].
    pub(crate) fn set_peers(&mut self, list: &[(PublicKey, SocketAddr)]) -> Vec<Option<PeerId>> {
        let wanted: BTreeSet<PublicKey> = list.iter().map(|(key, _)| *key).collect();
        let gone: Vec<PeerId> =
            self.by_key.iter().filter(|(k, _)| !wanted.contains(k)).map(|(_, id)| *id).collect();
        for id in gone {
            self.remove_peer(id);
        }
        self.by_endpoint.clear();
        let mine = self.my_key;
        let mut listed = BTreeSet::new();
        list.iter()
            .map(|(key, endpoint)| {
                if *key == mine || !listed.insert(*key) {
                    return None;
                }
                let id =
                    self.by_key.get(key).copied().or_else(|| self.add_peer(*key, *endpoint))?;
                if let Some(peer) = self.peer_mut(id).filter(|peer| peer.endpoint != *endpoint) {
                    peer.endpoint = *endpoint;
                    peer.roamed.take_if(|roamed| roamed.ip() != endpoint.ip());
                }
                self.by_endpoint.insert(*endpoint, id);
                Some(id)
            })
            .collect()
    }

    pub(crate) fn set_nat(&mut self, now_us: u64, id: PeerId, nat: Nat) {
        if let Some(peer) = self.peer_mut(id).filter(|peer| peer.nat != nat) {
            peer.nat = nat;
            peer.roamed.take_if(|_| !nat.follows_peer);
            self.arm(id, now_us);
        }
    }

    /// Where a peer listens.
    pub(crate) fn endpoint(&self, id: PeerId) -> Option<SocketAddr> {
        self.peer(id).map(|peer| peer.roamed.unwrap_or(peer.endpoint))
    }

    pub(crate) fn key(&self, id: PeerId) -> Option<PublicKey> {
        self.peer(id).map(|peer| peer.key)
    }

    /// By [`PeerId`].
    pub(crate) fn keys(&self) -> Arc<[Option<PublicKey>]> {
        self.peers.iter().map(|peer| Some(peer.as_ref()?.key)).collect()
    }

    /// Whether a router may lie on the way that translates addresses or ports.
    pub(crate) fn is_translated(&self, id: PeerId) -> bool {
        self.roaming || self.peer(id).is_some_and(|peer| peer.nat != Nat::default())
    }

    /// Whether a peer has stopped answering.
    pub(crate) fn is_silent(&self, now_us: u64, id: PeerId) -> bool {
        let is_overdue = |peer: &Peer| now_us >= peer.heard_us + UNANSWERED_US;
        self.peer(id).is_some_and(|peer| peer.attempt.is_some() && is_overdue(peer))
    }

    /// Makes a handshake due although no packet waits for it.
    pub(crate) fn connect(&mut self, now_us: u64, id: PeerId) {
        if let Some(peer) = self.peer_mut(id) {
            peer.nudged = true;
            self.arm(id, now_us);
        }
    }

    /// The peers with a usable session, and their listed endpoints.
    pub(crate) fn up(&self) -> impl Iterator<Item = (PeerId, SocketAddr)> {
        let peers = (0..).zip(&self.peers).filter_map(|(id, peer)| Some((id, peer.as_ref()?)));
        peers.filter(|(_, peer)| peer.current.is_some()).map(|(id, it)| (PeerId(id), it.endpoint))
    }

    /// When [`Sessions::timer`] is due.
    pub(crate) fn next_deadline(&self) -> Option<u64> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Holds `meta ‖ inner` until the peer's session is up. Returns how many older packets were
    /// dropped for it.
    pub(crate) fn hold(&mut self, id: PeerId, plaintext: &[u8]) -> u64 {
        let Some(peer) = self.peer_mut(id) else { return 1 };
        let mut dropped = 0;
        let ends = |plaintext: &[u8]| Inner::parse(plaintext.get(META_LEN..)?);
        while peer.pending.len() >= PENDING_MAX {
            let is_related = |(old, new): (Inner, Inner)| {
                old.source == new.source || old.destination == new.destination
            };
            let new = ends(plaintext);
            let own =
                peer.pending.iter().position(|old| ends(old).zip(new).is_some_and(is_related));
            peer.pending.remove(own.unwrap_or(0));
            dropped += 1;
        }
        peer.pending.push_back(plaintext.to_vec());
        dropped
    }

    /// Handles one datagram, decrypting a data packet in place.
    ///
    /// # Errors
    /// The reason for dropping it. An unauthenticated datagram changes nothing.
    pub(crate) fn handle<R: Rng + ?Sized>(
        &mut self,
        now_us: u64,
        from: SocketAddr,
        datagram: &mut [u8],
        rng: &mut R,
        out: &mut Vec<Output>,
    ) -> Result<DatagramContent, DropReason> {
        match Kind::of(datagram).ok_or(DropReason::OuterMalformed)? {
            Kind::Data => self.on_data(now_us, from, datagram, out),
            Kind::Initiation => self.on_initiation(now_us, from, datagram, rng, out),
            Kind::Response => self.on_response(now_us, datagram, out),
            kind @ (Kind::Ping | Kind::Pong) => self.on_ping(now_us, kind, datagram, out),
            Kind::Cookie => self.on_cookie(now_us, datagram),
        }
    }

    /// Handles expired deadlines.
    pub(crate) fn timer<R: Rng + ?Sized>(
        &mut self,
        now_us: u64,
        rng: &mut R,
        out: &mut Vec<Output>,
    ) {
        while let Some((at, id)) = self.timers.first().copied()
            && at <= now_us
        {
            self.timers.remove(&(at, id));
            if let Some(peer) = self.peer_mut(id) {
                peer.armed_us = None;
                self.on_timer(now_us, id, rng, out);
            }
        }
    }

    fn on_timer<R: Rng + ?Sized>(
        &mut self,
        now_us: u64,
        id: PeerId,
        rng: &mut R,
        out: &mut Vec<Output>,
    ) {
        self.expire(now_us, id);
        let Some(peer) = self.peer_mut(id) else { return };
        if peer.owed_since_us.is_some_and(|since| now_us >= since + KEEPALIVE_US) {
            peer.owed_since_us = None;
            self.send_keepalive(now_us, id, out);
        }
        let Some(peer) = self.peer_mut(id) else { return };
        if peer.keepalive_due_us().is_some_and(|due_us| due_us <= now_us) {
            peer.nudged |= peer.current.is_none();
            if !peer.nudged {
                peer.unanswered_since_us = Some(now_us);
                self.send_keepalive(now_us, id, out);
            }
        }
        let Some(peer) = self.peer_mut(id) else { return };
        let nudged = std::mem::take(&mut peer.nudged);
        let unanswered =
            nudged || peer.unanswered_since_us.is_some_and(|s| now_us >= s + UNANSWERED_US);
        let stale = peer.current.as_ref().is_none_or(|s| wants_rekey(s, now_us));
        match &peer.attempt {
            Some(attempt) if now_us >= attempt.began_us + GIVE_UP_US => self.give_up(id, out),
            Some(attempt) if now_us >= attempt.retry_at_us => {
                out.push(Output::Path(peer.key, PathSignal::Stalled));
                self.initiate(now_us, id, rng, out);
            }
            Some(_) => {}
            // A session that is old but idle is left to expire.
            None if unanswered
                || (stale && (peer.current.is_some() || !peer.pending.is_empty())) =>
            {
                peer.unanswered_since_us = None;
                self.initiate(now_us, id, rng, out);
            }
            None => {}
        }
        self.arm_next(now_us, id);
    }

    /// Arms the timer for whatever the peer waits for.
    fn arm_next(&mut self, now_us: u64, id: PeerId) {
        let Some(peer) = self.peer(id) else { return };
        let expiry = [&peer.current, &peer.previous, &peer.next]
            .into_iter()
            .flatten()
            .map(|s| s.created_us + REJECT_AFTER_US)
            .min();
        let waits = [
            peer.attempt.as_ref().map(|a| a.retry_at_us.min(a.began_us + GIVE_UP_US)),
            peer.owed_since_us.map(|s| s + KEEPALIVE_US),
            // During a handshake, its retries set the deadline instead.
            peer.unanswered_since_us.filter(|_| peer.attempt.is_none()).map(|s| s + UNANSWERED_US),
            peer.keepalive_due_us(),
            expiry,
        ];
        if let Some(at) = waits.into_iter().flatten().min() {
            // The deadline is always in the future, so that the timer cannot spin.
            self.arm(id, at.max(now_us + 1_000));
        }
    }

    fn expire(&mut self, now_us: u64, id: PeerId) {
        let Some(Some(peer)) = self.peers.get_mut(usize::from(id.0)) else { return };
        for slot in [&mut peer.current, &mut peer.previous, &mut peer.next] {
            if let Some(session) = slot.take_if(|s| now_us >= s.created_us + REJECT_AFTER_US) {
                self.indexes.free(session.local_index());
            }
        }
    }

    fn give_up(&mut self, id: PeerId, out: &mut Vec<Output>) {
        let Some(Some(peer)) = self.peers.get_mut(usize::from(id.0)) else { return };
        if let Some(attempt) = peer.attempt.take() {
            self.indexes.free(attempt.index);
        }
        peer.unanswered_since_us = None;
        let lost = peer.pending.len() as u64;
        peer.pending.clear();
        if lost > 0 {
            out.push(Output::Dropped(DropReason::NoSession, lost));
        }
    }

    fn arm(&mut self, id: PeerId, at_us: u64) {
        let Some(Some(peer)) = self.peers.get_mut(usize::from(id.0)) else { return };
        match peer.armed_us {
            Some(armed) if armed <= at_us => {}
            armed => {
                if let Some(later) = armed {
                    self.timers.remove(&(later, id));
                }
                peer.armed_us = Some(at_us);
                self.timers.insert((at_us, id));
            }
        }
    }

    fn add_peer(&mut self, key: PublicKey, endpoint: SocketAddr) -> Option<PeerId> {
        let free = self.peers.iter().position(Option::is_none);
        let at = free.unwrap_or(self.peers.len());
        if at >= PEERS_MAX {
            return None;
        }
        let id = PeerId(u16::try_from(at).ok()?);
        let peer = Peer {
            key,
            endpoint,
            roamed: None,
            nat: Nat::default(),
            heard_us: 0,
            sent_us: 0,
            macs: MacKeys::new(&self.me.psk, &key),
            current: None,
            previous: None,
            next: None,
            attempt: None,
            pending: VecDeque::new(),
            cookie: None,
            last_initiation: None,
            last_nudge_us: None,
            nudged: false,
            unanswered_since_us: None,
            owed_since_us: None,
            armed_us: None,
        };
        match self.peers.get_mut(at) {
            Some(slot) => *slot = Some(peer),
            None => self.peers.push(Some(peer)),
        }
        self.by_key.insert(key, id);
        Some(id)
    }

    fn remove_peer(&mut self, id: PeerId) {
        let Some(peer) = self.peers.get_mut(usize::from(id.0)).and_then(Option::take) else {
            return;
        };
        self.by_key.remove(&peer.key);
        if let Some(at) = peer.armed_us {
            self.timers.remove(&(at, id));
        }
        let sessions = [peer.current, peer.previous, peer.next];
        let indexes = sessions.iter().flatten().map(|s| s.local_index());
        for index in indexes.chain(peer.attempt.iter().map(|a| a.index)) {
            self.indexes.free(index);
        }
    }

    fn peer(&self, id: PeerId) -> Option<&Peer> {
        self.peers.get(usize::from(id.0))?.as_ref()
    }

    fn peer_mut(&mut self, id: PeerId) -> Option<&mut Peer> {
        self.peers.get_mut(usize::from(id.0))?.as_mut()
    }
}

fn usable(session: &Session, now_us: u64) -> bool {
    now_us < session.created_us + REJECT_AFTER_US && session.sent() < REJECT_AFTER_PACKETS
}

fn wants_rekey(session: &Session, now_us: u64) -> bool {
    let is_initiator = session.params.initiator;
    let after_us = if is_initiator { REKEY_AFTER_US } else { REKEY_AFTER_RESPONDER_US };
    now_us >= session.created_us + after_us || session.sent() >= REKEY_AFTER_PACKETS
}

#[cfg(test)]
mod tests;
