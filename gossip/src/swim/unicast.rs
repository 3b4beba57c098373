//! Signed messages between two members. The signature authenticates the sender against relays and
//! other holders of the gossip key. A unicast carries a payload for the layers above, or a signed
//! ping or ack.
//!
//! ```text
//!   unicast   varint: counter, kind (2 bits), signed (1 bit); signature; payload
//!   signed    domain, names and generations of both ends, counter, kind, payload
//! ```
//!
//! Counters are per sender and recipient, and duplicates are dropped whichever path they took. An
//! unanswered message can therefore be resent through a third member, which cannot alter it.

use compact::BTreeMap;

use crate::api::Event;
use crate::config::{MEMBERS_MAX, UNICAST_MAX_BYTES};
use crate::frame::ReplayWindow;
use crate::member::{Member, Nid, State};
use crate::message::tag;
use crate::outbox::ROOM_BYTES;
use crate::swim::{Ctx, Swim, Timer};
use crate::trust::{PROOF_BYTES, Proof, TokenBucket, Trust};
use crate::wire::{Reader, put_text, put_varint};

/// Domain separator for unicast signatures.
const DOMAIN: &[u8] = b"quelea unicast v1\0";
/// Header, signature, and the member id that relaying adds.
const HEAD_BYTES: usize = 9 + PROOF_BYTES + 8;
/// Pings per signed probe.
const SIGNED_PINGS: u8 = 5;
/// Frames that one step may encrypt before the frame that carries the ack.
const FRAMES: u64 = 64;

// A message's tag and length take three bytes.
const _: () = assert!(UNICAST_MAX_BYTES + HEAD_BYTES + 3 <= ROOM_BYTES);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
enum Kind {
    Payload = 0,
    Ping = 1,
    /// The payload is the ping's counter, followed by the sender's boot id and frame counter.
    Ack = 2,
}

/// A unicast that borrows from its packet.
struct Unicast<'a> {
    kind: Kind,
    counter: u64,
    proof: Option<&'a [u8; PROOF_BYTES]>,
    payload: &'a [u8],
}

impl<'a> Unicast<'a> {
    fn read(bytes: &'a [u8]) -> Option<Unicast<'a>> {
        let mut reader = Reader::new(bytes);
        let head = reader.varint()?;
        let kind = match head >> 1 & 3 {
            0 => Kind::Payload,
            1 => Kind::Ping,
            2 => Kind::Ack,
            _ => return None,
        };
        let proof = match head & 1 {
            0 => None,
            _ => Some(reader.bytes(PROOF_BYTES)?.try_into().ok()?),
        };
        Some(Unicast { kind, counter: head >> 3, proof, payload: reader.rest() })
    }

    fn write(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEAD_BYTES + self.payload.len());
        let signed = u64::from(self.proof.is_some());
        put_varint(&mut out, self.counter << 3 | (self.kind as u64) << 1 | signed);
        out.extend_from_slice(self.proof.map_or(&[], |proof| &proof[..]));
        out.extend_from_slice(self.payload);
        out
    }

    /// The signed bytes. They name both ends with their generations, so the message is valid for
    /// one boot of the recipient.
    fn statement(&self, from: (&str, u64), to: &Member) -> Vec<u8> {
        let mut out = DOMAIN.to_vec();
        for (name, generation) in [from, (&to.name, to.generation)] {
            put_text(&mut out, name);
            put_varint(&mut out, generation);
        }
        put_varint(&mut out, self.counter);
        out.push(self.kind as u8);
        out.extend_from_slice(self.payload);
        out
    }
}

/// Encodes a payload unicast in any name, signed by `trust`, for forgery tests.
pub(crate) fn encode_unicast(
    trust: &dyn Trust,
    from: (&str, u64),
    to: &Member,
    counter: u64,
    payload: &[u8],
) -> Vec<u8> {
    let mut unicast = Unicast { kind: Kind::Payload, counter, proof: None, payload };
    let proof = trust.sign(&unicast.statement(from, to));
    unicast.proof = proof.as_deref();
    unicast.write()
}

/// The unicast counters for one member.
#[derive(Debug, Clone, Copy, Default)]
struct PeerCounters {
    /// Counter of the last message sent.
    sent: u64,
    /// The member's generation to which `read` belongs.
    generation: u64,
    read: ReplayWindow,
    /// The member through which it has last answered an indirect probe.
    helper: Option<Nid>,
}

/// A signed probe in progress.
#[derive(Debug, Clone, Copy)]
struct SignedProbe {
    /// Counter of the first ping. Acks of earlier pings do not show that the member is alive now.
    first: u64,
    left: u8,
    due_us: u64,
}

/// Unicast state for all members.
#[derive(Debug)]
pub(super) struct Unicasts {
    peers: BTreeMap<Nid, PeerCounters>,
    /// The highest counter sent to any member. New entries start above it, in case the member had
    /// an entry before.
    highest: u64,
    probes: BTreeMap<Nid, SignedProbe>,
    budget: TokenBucket,
}

impl Default for Unicasts {
    fn default() -> Unicasts {
        let (peers, probes) = Default::default();
        Unicasts { peers, highest: 0, probes, budget: TokenBucket::new() }
    }
}

impl Unicasts {
    /// Drops a member's counters after its key was revoked.
    pub(super) fn forget(&mut self, nid: Nid) {
        self.peers.remove(&nid);
    }

    pub(super) fn set_helper(&mut self, target: Nid, helper: Nid) {
        self.peers.entry(target).or_default().helper = Some(helper);
    }

    fn next(&mut self, to: Nid) -> u64 {
        let highest = self.highest;
        let counters = self.peers.entry(to).or_default();
        counters.sent = if counters.sent == 0 { highest + 1 } else { counters.sent + 1 };
        self.highest = highest.max(counters.sent);
        counters.sent
    }
}

impl Swim {
    /// Sends a payload. If `relayed`, or if the direct path has failed, a copy goes through a third
    /// member.
    pub(crate) fn unicast(&mut self, to: Nid, payload: &[u8], relayed: bool, ctx: &mut Ctx<'_>) {
        let unicast = self.send_unicast(to, Kind::Payload, payload, ctx);
        let needs_relay = self.table.get(to).is_some_and(|entry| entry.needs_relay);
        if !relayed && !needs_relay && !self.is_route_unconfirmed(to) {
            return;
        }
        for via in self.pick_helpers(to, 1, vec![to], ctx) {
            let Some(dest) = self.table.get(via).map(|e| e.dest(via)) else { continue };
            ctx.net.push(dest, tag::RELAY, |out| {
                out.extend_from_slice(&to.0.to_le_bytes());
                out.extend_from_slice(&unicast);
            });
        }
    }

    /// Picks `count` members that this node reaches directly, to pass a message on to `target`. If
    /// only some can, the last one that did is added.
    pub(super) fn pick_helpers(
        &self,
        target: Nid,
        count: usize,
        mut not: Vec<Nid>,
        ctx: &mut Ctx<'_>,
    ) -> Vec<Nid> {
        let needs_relay = |nid: &Nid| self.table.get(*nid).is_some_and(|it| it.needs_relay);
        if !needs_relay(&target) {
            return self.table.pick_partners(count, &not, ctx.rng);
        }
        not.extend(self.table.live().iter().copied().filter(needs_relay));
        let last = self.unicasts.peers.get(&target).and_then(|it| it.helper);
        let last = last.filter(|nid| self.table.live().contains(nid) && !not.contains(nid));
        not.extend(last);
        last.into_iter().chain(self.table.pick(count, &not, ctx.rng)).collect()
    }

    pub(super) fn set_needs_relay(&mut self, nid: Nid, needs_relay: bool) {
        if let Some(entry) = self.table.touch(nid) {
            entry.needs_relay = needs_relay;
        }
    }

    fn send_unicast(&mut self, to: Nid, kind: Kind, payload: &[u8], ctx: &mut Ctx<'_>) -> Vec<u8> {
        let Some(entry) = self.table.get(to) else { return Vec::new() };
        if self.unicasts.peers.len() >= MEMBERS_MAX {
            self.unicasts.peers.retain(|nid, _| self.table.get(*nid).is_some());
        }
        let counter = self.unicasts.next(to);
        let me = self.table.me();
        let mut unicast = Unicast { kind, counter, proof: None, payload };
        let proof = self.trust.sign(&unicast.statement((&me.name, me.generation), &entry.member));
        unicast.proof = proof.as_deref();
        let unicast = unicast.write();
        ctx.net.push(entry.dest(to), tag::UNICAST, |out| out.extend_from_slice(&unicast));
        unicast
    }

    /// Forwards a unicast for another member.
    pub(crate) fn on_relay(&mut self, from: Nid, to: Nid, unicast: &[u8], ctx: &mut Ctx<'_>) {
        // A longer message would not fit a safe-sized packet, and no correct node sends one.
        if unicast.len() + 8 + 3 > ROOM_BYTES || to == self.table.my_nid() {
            return;
        }
        let Some(dest) = self.table.get(to).map(|e| e.dest(to)) else { return };
        ctx.net.push(dest, tag::RELAYED, |out| {
            out.extend_from_slice(&from.0.to_le_bytes());
            out.extend_from_slice(unicast);
        });
    }

    /// Handles a unicast. `direct` has the sender's generation, boot id and frame counter, unless
    /// it was relayed. Returns whether it was authentic, addressed to us and new.
    pub(crate) fn on_unicast(
        &mut self,
        from: Nid,
        direct: Option<(u64, (u64, u64))>,
        unicast: &[u8],
        ctx: &mut Ctx<'_>,
    ) -> bool {
        // An unknown sender cannot be verified. It is asked for its entry and may resend.
        let (Some(unicast), Some(entry)) = (Unicast::read(unicast), self.table.get(from)) else {
            return false;
        };
        // So is one with a later generation. Only the table can tell a node that has lost its disk
        // which generations it has used; counters for any other would silence it for good.
        let generation = entry.member.generation;
        if from == self.table.my_nid() || direct.is_some_and(|(sent, _)| sent != generation) {
            return false;
        }
        let known = self.unicasts.peers.get(&from).copied().unwrap_or_default();
        let mut read =
            if generation == known.generation { known.read } else { ReplayWindow::default() };
        // Check for duplicates first, which is cheaper than verifying.
        if !read.admit(unicast.counter) {
            return false;
        }
        let name = entry.member.name.clone();
        if self.keyed {
            let statement = unicast.statement((&name, generation), self.table.me());
            let proof = unicast.proof.map(|proof| Proof::new(*proof));
            let signed = proof.is_some()
                && self.unicasts.budget.take(ctx.now_us)
                && self.trust.vouches(&name, &statement, proof.as_ref());
            if !signed {
                return false;
            }
        }
        self.unicasts.peers.insert(from, PeerCounters { generation, read, ..known });
        match unicast.kind {
            // It gets no answer to its quorum check, and so starts nothing.
            Kind::Payload if self.damped(from).is_some() => {}
            Kind::Payload => {
                if direct.is_none() {
                    self.set_needs_relay(from, true);
                }
                let (from, payload) = (name.to_string(), unicast.payload.to_vec());
                ctx.event(Event::Unicast { from, payload });
            }
            Kind::Ping => {
                let (boot, counter) = ctx.net.nonce();
                let mut payload = Vec::new();
                for number in [unicast.counter, boot, counter] {
                    put_varint(&mut payload, number);
                }
                self.send_unicast(from, Kind::Ack, &payload, ctx);
                ctx.event(Event::Probed { name: name.to_string() });
            }
            Kind::Ack => self.on_signed_ack(from, unicast.payload, direct.map(|d| d.1), ctx),
        }
        true
    }

    /// Probes a member now, whatever its state. The pings are signed unicasts, so an impostor can
    /// neither ack them nor get the acks dropped as replays. [`Event::Reachable`] or
    /// [`Event::Unreachable`] follows.
    pub(crate) fn start_signed_probe(&mut self, nid: Nid, ctx: &mut Ctx<'_>) {
        if nid == self.table.my_nid() {
            let name = self.table.me().name.to_string();
            return ctx.event(Event::Reachable { name });
        }
        if self.unicasts.probes.contains_key(&nid) {
            return;
        }
        let due_us = ctx.now_us;
        let sent = self.unicasts.peers.get(&nid).map_or(0, |counters| counters.sent);
        let first = if sent == 0 { self.unicasts.highest + 1 } else { sent + 1 };
        self.unicasts.probes.insert(nid, SignedProbe { first, left: SIGNED_PINGS, due_us });
        if let Some(entry) = self.table.get(nid).filter(|e| e.member.state != State::Alive) {
            // If it has restarted, frames bound to its old generation cannot reach it, but a hello
            // can.
            self.send_hello(entry.dest(nid).addr, ctx);
        }
        self.signed_probe_due(nid, due_us, ctx);
    }

    /// Sends the next signed ping, or gives up.
    pub(super) fn signed_probe_due(&mut self, nid: Nid, at_us: u64, ctx: &mut Ctx<'_>) {
        let is_verifying = self.is_verifying_flap(nid);
        let Some(probes) = self.unicasts.probes.get_mut(&nid).filter(|a| a.due_us == at_us) else {
            return;
        };
        if probes.left == 0 {
            self.unicasts.probes.remove(&nid);
            self.verify_flap(nid, true, ctx);
            if let Some(entry) = self.table.get(nid) {
                let name = entry.member.name.to_string();
                ctx.event(Event::Unreachable { name });
            }
            return;
        }
        probes.left -= 1;
        let last = probes.left == 0;
        let entry = self.table.get(nid);
        let timeout_us = entry.map_or(self.timing.ack_min_us, |it| it.ack_timeout_us(&self.timing));
        // A flapping link lengthens the timeout, by a different amount on each node. Pings that
        // followed it would outlast the outage on some, and those would never keep the member out.
        let burst_us = match entry.filter(|_| is_verifying) {
            Some(entry) => {
                timeout_us.min(self.timing.ack_min_us.max(2 * u64::from(entry.member.rtt_us)))
            }
            None => timeout_us,
        };
        // The last ping gets a full timeout, and the time that the others have saved. They are
        // quick retransmissions.
        let pings = u64::from(SIGNED_PINGS);
        let wait_us = match last {
            true => self.health.scale(timeout_us) + (timeout_us - burst_us) * (pings - 1) / pings,
            false => burst_us / pings,
        };
        let wait_us = wait_us + self.delay.excess_us(ctx.now_us);
        probes.due_us = ctx.now_us + wait_us;
        self.timers.set(probes.due_us, Timer::SignedProbe(nid));
        self.send_unicast(nid, Kind::Ping, &[], ctx);
    }

    /// Sends one signed ping after a failed probe. An impostor may have advanced the member's
    /// replay window, and the signed ack resets it.
    pub(super) fn send_signed_ping(&mut self, nid: Nid, ctx: &mut Ctx<'_>) {
        if self.keyed {
            self.send_unicast(nid, Kind::Ping, &[], ctx);
        }
    }

    fn on_signed_ack(
        &mut self,
        from: Nid,
        payload: &[u8],
        frame: Option<(u64, u64)>,
        ctx: &mut Ctx<'_>,
    ) {
        let mut reader = Reader::new(payload);
        let numbers = (reader.varint(), reader.varint(), reader.varint());
        let (Some(answered), Some(boot), Some(counter)) = numbers else { return };
        let Some(entry) = self.table.touch(from) else { return };
        let name = entry.member.name.to_string();
        if self.keyed {
            // The ack states the member's real frame counter. Its own frame was encrypted shortly
            // afterwards.
            let here = frame.filter(|(b, c)| *b == boot && *c <= counter.saturating_add(FRAMES));
            let newest = here.map_or(counter, |(_, c)| c.max(counter));
            if entry.boot != boot || entry.window.is_beyond(newest) {
                (entry.boot, entry.window) = (boot, ReplayWindow::up_to(newest));
            }
        }
        if self.unicasts.probes.get(&from).is_some_and(|probes| answered >= probes.first)
            && let Some(probes) = self.unicasts.probes.remove(&from)
        {
            self.timers.cancel(probes.due_us, Timer::SignedProbe(from));
            self.verify_flap(from, false, ctx);
            self.set_needs_relay(from, false);
            ctx.event(Event::Reachable { name });
        }
    }
}
