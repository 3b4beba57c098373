//! The core: decrypts frames and routes their messages to membership and to the map.

mod members;

use std::borrow::Cow;
use std::net::{IpAddr, SocketAddr};

use compact::BTreeMap;
use rand::Rng;

use crate::api::{Event, Input, Output, Route};
use crate::config::{Config, Timing};
use crate::error::Error;
use crate::frame::{Binding, KeyRing};
use crate::map::{Record, Replica, Rev};
use crate::member::{Identity, Member, MemberInfo, Nid, State};
use crate::message::{Item, Message, RecordView, Update, tag};
use crate::outbox::{Dest, Outbox, Sender};
use crate::swim::{Ctx, Join, Swim};
use crate::wire::Reader;

/// A node that has had unread datagrams for this long drops expensive requests, so that it gets to
/// the pings behind them. That happens to seeds and coordinators, which all others talk to.
const SHED_AFTER_US: u64 = 100_000;

/// One node's gossip state machine, without IO.
#[derive(Debug)]
pub struct Gossip {
    keys: KeyRing,
    timing: Timing,
    swim: Swim,
    map: Replica,
    net: Outbox,
    scratch: Vec<u8>,
    started: bool,
    /// Time of the last step.
    stepped_us: u64,
    stats: Stats,
    /// Accepted frames per key id.
    key_frames: BTreeMap<u8, u64>,
}

/// The state that a node loads from its log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PersistedState<R = Vec<Record>> {
    /// In any order.
    pub records: R,
    /// The members known at the time.
    pub roster: Vec<MemberInfo>,
    /// Wall clock at the last write. After an absence longer than the tombstone lifetime, deletions
    /// may have been missed, so the records are replaced by those of the first peer that stayed up.
    pub saved_ms: u64,
}

/// Counters since start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    /// Frames that were authentic and not replayed.
    pub accepted: u64,
    /// Datagrams dropped silently: misaddressed, not authentic or replayed.
    pub refused: u64,
    pub sent: u64,
    /// Lifeguard's local health, 0 (good) to 8.
    pub health: u32,
    /// How much later than usual timers and acks are. Timeouts grow with it.
    pub delay_us: u64,
    /// Records held, tombstones included.
    pub records: usize,
}

impl Gossip {
    /// Creates a node with an empty member list. Call [`Gossip::step`] right away: nothing is sent
    /// before.
    ///
    /// # Errors
    /// [`Error::Name`].
    pub fn new(cfg: Config, me: Identity) -> Result<Gossip, Error> {
        crate::member::check_name(&me.name)?;
        let seeds: Vec<SocketAddr> = cfg.seeds.into_iter().filter(|s| *s != me.addr).collect();
        let map = Replica::new(&me.name, cfg.timing, cfg.limits, cfg.trust.clone(), cfg.codec);
        let me = Member {
            name: me.name.into(),
            addr: me.addr,
            generation: me.generation,
            incarnation: 0,
            state: State::Alive,
            rtt_us: 0,
        };
        Ok(Gossip {
            keys: cfg.keys,
            timing: cfg.timing,
            swim: Swim::new(me, cfg.timing, Join::new(&seeds, cfg.discover), cfg.trust),
            map,
            net: Outbox::default(),
            scratch: Vec::new(),
            started: false,
            stepped_us: 0,
            stats: Stats::default(),
            key_frames: BTreeMap::new(),
        })
    }

    /// Loads persisted state; call it before the first step. Members are listed as dead until they
    /// reply.
    pub fn restore(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        restored: PersistedState<impl IntoIterator<Item = Record>>,
    ) {
        let absent_ms = wall_ms.saturating_sub(restored.saved_ms);
        let too_old = restored.saved_ms > 0 && absent_ms > self.map.tombstone_ms();
        // Records come first, because they hold the members' keys.
        self.map.restore(restored.records, too_old);
        for info in &restored.roster {
            self.swim.add_unconfirmed(info, now_us);
        }
    }

    /// Handles one input and appends the outputs to `out`. `now_us` must be monotonic.
    pub fn step(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        input: Input<'_>,
        rng: &mut dyn Rng,
        out: &mut Vec<Output>,
    ) {
        let mut step = Step { now_us, wall_ms, rng, out };
        if !std::mem::replace(&mut self.started, true) {
            self.net.start(step.rng);
            self.map.start(now_us);
            self.with_map(&mut step, |map, ctx| map.revalidate_restored(ctx));
            self.with_swim(&mut step, |swim, ctx| swim.start(ctx));
        }
        if self.swim.has_left() {
            return;
        }
        self.notice_stall(&mut step);
        self.swim.root = self.map.store().root();
        match input {
            Input::Datagram { from, bytes } => self.datagram(from, bytes, &mut step),
            Input::Timer => {
                self.with_swim(&mut step, |swim, ctx| swim.timer(ctx));
                self.with_map(&mut step, |map, ctx| map.timer(ctx));
            }
            Input::Put { key, body, expect } => {
                let result = self.with_map(&mut step, |map, ctx| map.put(key, body, expect, ctx));
                refuse(result, &mut step);
            }
            Input::PutSigned(record) => {
                let result = self.with_map(&mut step, |map, ctx| map.submit(record, ctx));
                refuse(result, &mut step);
            }
            Input::Delete { key } => {
                let result = self.with_map(&mut step, |map, ctx| map.delete(key, ctx));
                refuse(result, &mut step);
            }
            Input::Unicast { to, payload, relayed } => {
                let result = self.unicast(to, payload, relayed, &mut step);
                refuse(result, &mut step);
            }
            Input::Probe { name } => {
                let result = self.probe(name, &mut step);
                refuse(result, &mut step);
            }
            Input::Sync { ticket } => step.out.push(Output::Sync { ticket }),
            Input::Join(seeds) => {
                self.with_swim(&mut step, |swim, ctx| swim.join(&seeds, ctx));
            }
            Input::Leave => self.with_swim(&mut step, |swim, ctx| swim.leave(ctx)),
            Input::Forget { name } => {
                let result = self.forget(name, &mut step);
                refuse(result, &mut step);
            }
            Input::TooLong { to, len_bytes } => self.net.paths.refused(to, len_bytes),
            Input::Address(addr) => {
                self.with_swim(&mut step, |swim, ctx| swim.readdress(addr, ctx));
            }
            Input::Addresses { name, local, translated } => {
                let (nid, lists) = (self.swim.table.nid_of(name), (local, translated));
                self.with_swim(&mut step, |swim, ctx| swim.set_addresses(nid, lists, ctx));
            }
        }
        let me = self.sender();
        let swim = &mut self.swim;
        self.net.flush(&self.keys, me, now_us, step.out, |dest, packet, room| {
            swim.piggyback(dest, packet, room);
        });
    }

    /// Says whether datagrams are waiting that the caller had no time to read. While they are, no
    /// member is accused, and records wait behind probes.
    pub fn set_unread(&mut self, now_us: u64, has_unread: bool) {
        let since_us = self.swim.unread_since_us.unwrap_or(now_us);
        self.swim.delay.observe(now_us, now_us.saturating_sub(since_us));
        self.swim.unread_since_us =
            (has_unread && self.timing.delay_max_us > 0).then_some(since_us);
    }

    /// When [`Input::Timer`] is due next; never after [`Event::Left`].
    pub fn next_deadline(&self) -> Option<u64> {
        if self.swim.has_left() {
            return None;
        }
        match (self.swim.next_deadline(), self.map.next_deadline()) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        }
    }

    /// All members but this node, dead and departed ones too, forgotten ones excluded, in a stable
    /// order.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.swim.table.others().map(|(nid, entry)| self.swim.listed(nid, &entry.member))
    }

    /// The other members with their shortest recent round trips in microseconds; 0 while
    /// unmeasured. Unlike [`Member::rtt_us`], these do not grow when a machine is busy.
    pub fn distances(&self) -> impl Iterator<Item = (&str, u32)> {
        let entries = self.swim.table.others().map(|(_, entry)| entry);
        entries.map(|it| (it.name(), if it.member.rtt_us == 0 { 0 } else { it.min_rtt_us }))
    }

    /// All other members with their signatures, for a snapshot.
    pub fn roster(&self) -> impl Iterator<Item = MemberInfo> {
        self.swim.table.others().map(|(_, entry)| entry.info())
    }

    /// One member by name, this node included.
    pub fn member(&self, name: &str) -> Option<&Member> {
        let nid = self.swim.table.nid_of(name);
        let entry = self.swim.table.get(nid)?;
        (*entry.member.name == *name).then(|| self.swim.listed(nid, &entry.member))
    }

    /// The route to a member; `None` while it is simply reached at [`Member::addr`].
    pub fn route(&self, name: &str) -> Option<Route> {
        self.swim.route(self.swim.table.nid_of(name))
    }

    /// The other members that have a [route](Gossip::route).
    pub fn routes(&self) -> impl Iterator<Item = (&Member, Route)> {
        self.swim.routes()
    }

    /// Whether [`Input::Addresses`] with these would change nothing.
    pub fn has_addresses(&self, name: &str, local: &[IpAddr], translated: &[IpAddr]) -> bool {
        self.swim.has_addresses(self.swim.table.nid_of(name), (local, translated))
    }

    /// Whether a member is listed as dead because of [`Event::Flapping`].
    pub fn is_flapping(&self, name: &str) -> bool {
        self.swim.damped(self.swim.table.nid_of(name)).is_some()
    }

    /// The least time in which a member that falls silent is declared dead: a probe fails, and the
    /// suspicion is confirmed.
    pub fn detection_min_us(&self) -> u64 {
        self.timing.probe_us + self.timing.suspicion_min_us
    }

    /// This node as a member.
    pub fn me(&self) -> &Member {
        self.swim.table.me()
    }

    /// A record, unless absent or deleted.
    pub fn get(&self, key: &str) -> Option<Record> {
        self.record(key).filter(|r| !r.is_tombstone())
    }

    /// The version of a key, including a tombstone's.
    pub fn version(&self, key: &str) -> Option<Rev> {
        self.map.store().get(key).map(|record| record.version())
    }

    /// As [`Gossip::get`], but returns tombstones too.
    pub fn record(&self, key: &str) -> Option<Record> {
        self.map.store().get(key).map(Cow::into_owned)
    }

    /// Records whose keys start with a prefix, in key order, without tombstones.
    pub fn range<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = Record> {
        self.versions(prefix).filter(|r| !r.is_tombstone())
    }

    /// As [`Gossip::range`], with tombstones.
    pub fn versions<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = Record> {
        self.map.store().range(prefix, "").map(Cow::into_owned)
    }

    /// The record or tombstone with the next key after this one.
    pub fn record_after(&self, key: &str) -> Option<Record> {
        self.map.store().range("", key).find(|record| *record.key != *key).map(Cow::into_owned)
    }

    /// A copy of all records and tombstones, in key order. They are unpacked as they are read,
    /// which another thread can do.
    pub fn records(&self) -> impl Iterator<Item = Record> + Send + use<> {
        self.map.store().snapshot()
    }

    /// The number of record versions that this node has stored since its start.
    pub fn merged(&self) -> u64 {
        self.map.store().merged()
    }

    /// The root hash of the map. Nodes with equal maps have equal roots.
    pub fn root(&self) -> u64 {
        self.map.store().root()
    }

    /// The hash of the member list. It is equal on nodes that agree on each member's incarnation
    /// and on whether it is live, dead or left.
    pub fn view(&self) -> u32 {
        self.swim.table.view()
    }

    /// The key ring, for rotation.
    pub fn keys_mut(&mut self) -> &mut KeyRing {
        &mut self.keys
    }

    pub fn keys(&self) -> &KeyRing {
        &self.keys
    }

    /// Accepted frames per key id. An old key is out of use once its count stops growing.
    pub fn key_frames(&self) -> impl Iterator<Item = (u8, u64)> {
        self.keys.ids().map(|id| (id, self.key_frames.get(&id).copied().unwrap_or(0)))
    }

    /// Whether the map has been the same as a peer's at some time since this node started.
    pub fn has_caught_up(&self) -> bool {
        self.map.has_matched_peer
    }

    pub fn stats(&self) -> Stats {
        Stats {
            sent: self.net.sealed,
            health: self.swim.health(),
            delay_us: self.swim.excess_us(self.stepped_us),
            records: self.map.store().len(),
            ..self.stats
        }
    }

    fn sender(&self) -> Sender {
        let me = self.swim.table.me();
        Sender { nid: self.swim.table.my_nid(), generation: me.generation }
    }

    fn with_swim<R>(
        &mut self,
        step: &mut Step<'_>,
        act: impl FnOnce(&mut Swim, &mut Ctx<'_>) -> R,
    ) -> R {
        let mut ctx = Ctx { now_us: step.now_us, rng: step.rng, net: &mut self.net, out: step.out };
        act(&mut self.swim, &mut ctx)
    }

    fn with_map<R>(
        &mut self,
        step: &mut Step<'_>,
        act: impl FnOnce(&mut Replica, &mut crate::map::MapCtx<'_>) -> R,
    ) -> R {
        let mut ctx = crate::map::MapCtx {
            now_us: step.now_us,
            wall_ms: step.wall_ms,
            rng: step.rng,
            net: &mut self.net,
            out: step.out,
            table: &self.swim.table,
            excess_us: self.swim.excess_us(step.now_us),
            has_unread: self.swim.unread_since_us.is_some(),
        };
        let before = ctx.out.len();
        let result = act(&mut self.map, &mut ctx);
        let rekeyed = std::mem::take(&mut self.map.rekeyed);
        if !rekeyed.is_empty() {
            self.rekeyed(&rekeyed, before, step);
        }
        result
    }

    /// Detects a local stall by a long-overdue deadline, so that peers are not blamed for the
    /// silence. A stall is credited once, not once per queued datagram.
    fn notice_stall(&mut self, step: &mut Step<'_>) {
        let before_us = std::mem::replace(&mut self.stepped_us, step.now_us);
        let Some(due_us) = self.next_deadline() else { return };
        let stall_us = step.now_us.saturating_sub(due_us.max(before_us));
        self.swim.delay.observe(step.now_us, stall_us);
        if stall_us >= self.timing.stall_us {
            self.with_swim(step, |swim, ctx| swim.credit_stall(stall_us, ctx));
        }
    }

    fn datagram(&mut self, from: SocketAddr, bytes: &[u8], step: &mut Step<'_>) {
        let mut scratch = std::mem::take(&mut self.scratch);
        let done = self.frame(from, bytes, &mut scratch, step);
        self.scratch = scratch;
        match done {
            Some(key) => {
                self.stats.accepted += 1;
                // Replays are not counted, or they would keep an old key in use. The map has at
                // most 256 entries.
                *self.key_frames.entry(key).or_default() += 1;
            }
            None => self.stats.refused += 1,
        }
    }

    /// Handles a frame and returns its key id. Returns `None`, with no state changed, if the frame
    /// is not authentic, replayed or misaddressed.
    fn frame(
        &mut self,
        from: SocketAddr,
        bytes: &[u8],
        scratch: &mut Vec<u8>,
        step: &mut Step<'_>,
    ) -> Option<u8> {
        let me = self.sender();
        let opened = self.keys.open(me.nid, me.generation, bytes, scratch)?;
        let mut reader = Reader::new(opened.plain);
        let nid = Nid(reader.u64()?);
        let generation = crate::message::read_generation(&mut reader)?;
        let nonce = (opened.boot, opened.counter);
        if !opened.bound {
            // An unbound frame may carry only a hello or a beacon.
            let (u, beacon) = match Message::next(&mut reader)? {
                Message::Hello(u) => (u, false),
                Message::Beacon(u) => (u, true),
                _ => return None,
            };
            if u.nid != nid || u.generation != generation || opened.boot == self.net.boot() {
                return None;
            }
            let answered = self.with_swim(step, |swim, ctx| match beacon {
                false => swim.on_hello(from, &u, nonce, ctx),
                true => swim.on_beacon(from, &u, nonce, ctx),
            });
            return answered.then_some(opened.key);
        }
        let dest = Dest { addr: from, to: Binding::To { nid, generation } };
        // A node that lost its boot counter and has live peers sends us nothing but hello acks, so
        // those must trigger the `Outdated` reply.
        let is_hello_ack =
            || matches!(Message::next(&mut reader.clone()), Some(Message::HelloAck(..)));
        if self.swim.is_stale_generation(nid, generation)
            || self.swim.reuses_generation(nid, generation, opened.boot) && is_hello_ack()
        {
            self.take_new_key(nid, dest, reader, step);
            // One message suffices: the sender repeats the rest after raising its generation.
            let message = Message::next(&mut reader)?;
            let done = self.with_swim(step, |swim, ctx| {
                swim.on_stale_generation(nid, dest, &message, nonce, ctx)
            });
            return done.then_some(opened.key);
        }
        if nid != me.nid && self.swim.admit(nid, generation, nonce, step.now_us).is_none() {
            self.take_new_key(nid, dest, reader, step);
            return self.signed_only(nid, (generation, nonce), reader, step).then_some(opened.key);
        }
        let mut probed = nid == me.nid;
        let unread_us = self.swim.unread_since_us.map_or(0, |at| step.now_us.saturating_sub(at));
        while let Some(message) = Message::next(&mut reader) {
            match message {
                _ if unread_us > SHED_AFTER_US && is_repeated_if_lost(&message) => {}
                // Ack at most one path probe per frame.
                Message::PathProbe if std::mem::replace(&mut probed, true) => {}
                Message::PathProbe => self.net.push(dest, tag::PATH_ACK, |out| {
                    crate::wire::put_varint(out, bytes.len() as u64);
                }),
                Message::PathAck { len } => self.net.paths.answered(nid, len),
                Message::Unicast(unicast) if nid != me.nid => {
                    self.with_swim(step, |swim, ctx| {
                        swim.on_unicast(nid, Some((generation, nonce)), unicast, ctx)
                    });
                }
                _ => self.message(nid, dest, &message, step),
            }
            if nid == me.nid {
                // Only a hello ack from another node with our name gets here.
                return Some(opened.key);
            }
        }
        let known = self.swim.table.get(nid).is_some_and(|e| e.member.generation == generation);
        if known {
            self.with_swim(step, |swim, ctx| swim.on_source(nid, from, ctx));
        } else if !self.swim.is_join_blocked() {
            let introduced = introduces(nid, opened.plain);
            self.with_swim(step, |swim, ctx| swim.on_unknown(nid, dest, introduced, ctx));
        }
        Some(opened.key)
    }

    fn message(&mut self, nid: Nid, dest: Dest, message: &Message<'_>, step: &mut Step<'_>) {
        if nid == self.swim.table.my_nid() && !matches!(message, Message::HelloAck(..)) {
            return;
        }
        match *message {
            Message::Relay { to, unicast } => {
                self.with_swim(step, |swim, ctx| swim.on_relay(nid, to, unicast, ctx));
            }
            Message::Relayed { from, unicast } => {
                self.with_swim(step, |swim, ctx| swim.on_unicast(from, None, unicast, ctx));
            }
            Message::MapDigest(theirs) => {
                self.with_map(step, |map, ctx| map.on_digest(dest, theirs, ctx));
            }
            Message::MapList { first, last, items } => {
                let items = Item::read_all(items);
                self.with_map(step, |map, ctx| map.on_list(dest, (first, last), &items, ctx));
            }
            Message::MapPull(items) => {
                let items = Item::read_all(items);
                self.with_map(step, |map, ctx| map.on_pull(dest, &items, ctx));
            }
            Message::MapAdvert(items) => {
                let items = Item::read_all(items);
                self.with_map(step, |map, ctx| map.on_advert(dest, &items, ctx));
            }
            Message::MapRecord(bytes) => {
                if let Some(record) = RecordView::read(&mut Reader::new(bytes)) {
                    self.with_map(step, |map, ctx| map.on_record(dest, &record, ctx));
                }
            }
            Message::MapPiece { key, hash, total, offset, bytes } => {
                self.with_map(step, |map, ctx| map.on_piece(key, hash, (total, offset), bytes, ctx))
            }
            _ => {
                self.with_swim(step, |swim, ctx| swim.on_message(nid, dest, message, ctx));
                match *message {
                    Message::Ping { root, .. } => {
                        self.with_map(step, |map, ctx| map.on_root(dest, root, ctx));
                    }
                    Message::Outdated { .. } => self.send_own_key(dest),
                    Message::HelloAck(_, up_s) if nid != self.swim.table.my_nid() => {
                        self.with_map(step, |map, ctx| {
                            map.on_peer_uptime(up_s, ctx);
                            map.send_digest(dest, ctx);
                        });
                    }
                    _ => {}
                }
            }
        }
    }
}

struct Step<'a> {
    now_us: u64,
    wall_ms: u64,
    rng: &'a mut dyn Rng,
    out: &'a mut Vec<Output>,
}

fn refuse(result: Result<(), Error>, step: &mut Step<'_>) {
    if let Err(error) = result {
        step.out.push(Output::Event(Event::Refused(error)));
    }
}

/// Whether a message is expensive to handle, and its sender copes with its loss.
fn is_repeated_if_lost(message: &Message<'_>) -> bool {
    use Message::*;

    let is_for_map = matches!(message, MapDigest(_) | MapList { .. } | MapPull(_) | MapAdvert(_));
    let is_for_members = matches!(message, MemberDigest(_) | MemberWant { .. } | MemberPull(_));
    is_for_map || is_for_members || matches!(message, Unicast(_) | Relay { .. } | Relayed { .. })
}

/// Whether a frame contains an update about its own sender.
fn introduces(nid: Nid, plain: &[u8]) -> bool {
    let mut reader = Reader::new(plain);
    let head = reader.u64().and(reader.varint());
    let mut messages = std::iter::from_fn(|| Message::next(&mut reader));
    head.is_some()
        && messages.any(|message| match message {
            Message::Updates(mut updates) => {
                std::iter::from_fn(|| Update::read(&mut updates)).any(|u| u.nid == nid)
            }
            // A missing signature has already been requested.
            Message::HelloAck(u, _) => u.nid == nid,
            _ => false,
        })
}
