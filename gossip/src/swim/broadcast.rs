//! Dissemination of membership updates, in gossip rounds and piggybacked on other packets.

use compact::BTreeMap;

use crate::member::{Nid, State};
use crate::message::{Status, Update, tag};
use crate::outbox::Dest;
use crate::swim::queue::PackOutcome;
use crate::swim::table::{Entry, Table};
use crate::swim::{Ctx, Swim, Timer};

/// Peers per gossip round.
const FANOUT: usize = 3;
/// Packets per peer and gossip round.
const ROUND_PACKETS_MAX: usize = 4;
/// The first this many transmits of an update carry its signature.
const SIGNED_TRANSMITS: usize = 3;
/// Above this queue length, updates go without signatures; receivers request them.
const PROOF_QUEUE_MAX: usize = 12;

impl Swim {
    /// Queues an update about a member and schedules an early gossip round.
    pub(crate) fn broadcast(&mut self, nid: Nid, ctx: &mut Ctx<'_>) {
        const ROUND_GAP_MIN_US: u64 = 50_000;
        self.queue.push(nid, &mut self.table);
        let spread = self.timing.eager_us / 2 + self.jitter(self.timing.eager_us, ctx);
        let gap_us = ROUND_GAP_MIN_US.max(self.excess_us(ctx.now_us) / 2);
        let soon = (ctx.now_us + spread).max(self.flushed_us + gap_us);
        if self.flush_at.is_none_or(|at| at > soon) {
            self.flush_at = Some(soon);
            self.timers.set(soon, Timer::Flush);
        }
    }

    pub(super) fn flush(&mut self, ctx: &mut Ctx<'_>) {
        self.flush_at = None;
        self.flushed_us = ctx.now_us;
        for nid in self.table.pick_partners(FANOUT, &[], ctx.rng) {
            let Some(dest) = self.table.get(nid).map(|e| e.dest(nid)) else { continue };
            for _ in 0..ROUND_PACKETS_MAX {
                let room = crate::outbox::ROOM_BYTES - 3;
                let Some(bytes) =
                    ctx.net.push_some(dest, tag::UPDATES, |out| self.pack(out, room, nid))
                else {
                    break;
                };
                if bytes + 64 < room {
                    break;
                }
            }
        }
        if !self.queue.is_empty() {
            let at_us = ctx.now_us + self.timing.gossip_us + self.excess_us(ctx.now_us);
            self.flush_at = Some(at_us);
            self.timers.set(at_us, Timer::Flush);
        }
    }

    /// Appends at most `room` bytes of queued updates to `out`. Returns the number of updates.
    fn pack(&mut self, out: &mut Vec<u8>, room: usize, to: Nid) -> usize {
        // Four transmits per power of ten of members, like memberlist's retransmit multiplier.
        let decades = (self.table.live().len() + 1).ilog10() + 1;
        let limit = 4 * decades as usize;
        let start = out.len();
        let forgotten = &self.forgotten;
        let queue_is_long = self.queue.len() > PROOF_QUEUE_MAX;
        self.queue.send(&mut self.table, limit, |nid, transmits, table| {
            if nid == to && table.get(nid).is_some_and(|e| e.suspicion.is_none()) {
                return PackOutcome::Skipped;
            }
            let before = out.len();
            let form = if carries_proof(transmits, queue_is_long, table.get(nid)) {
                Form::Proven
            } else {
                Form::Short
            };
            write_update(forgotten, table, nid, (form, nid == to), out);
            if out.len() - start > room {
                out.truncate(before);
                return PackOutcome::Full;
            }
            PackOutcome::Sent
        })
    }

    /// Piggybacks queued updates on an outgoing packet that already has its header.
    pub(crate) fn piggyback(&mut self, dest: Dest, packet: &mut Vec<u8>, room: usize) {
        const MIN_BYTES: usize = 40;
        let crate::frame::Binding::To { nid, generation } = dest.to else { return };
        if self.queue.is_empty() || self.is_join_blocked() || room < MIN_BYTES {
            return;
        }
        // Piggyback only to a member's known address and generation. Any other sender may be a
        // replay, and a long reply would amplify it.
        let known = |e: &Entry| e.member.generation <= generation && e.dest(nid).addr == dest.addr;
        if !self.table.get(nid).is_some_and(known) {
            return;
        }
        crate::outbox::message(packet, tag::UPDATES, |out| self.pack(out, room - 3, nid));
    }

    /// Encodes an update about a member, for any recipient but that member.
    pub(super) fn write_entry(&self, nid: Nid, form: Form, out: &mut Vec<u8>) {
        write_update(&self.forgotten, &self.table, nid, (form, false), out);
    }

    /// Sends an update about the recipient, or about a member that is not suspect. `full` adds
    /// name, address and signature.
    pub(super) fn push_update(&self, dest: Dest, nid: Nid, full: bool, ctx: &mut Ctx<'_>) {
        let form = if full { Form::Proven } else { Form::Short };
        ctx.net.push(dest, tag::UPDATES, |out| {
            write_update(&self.forgotten, &self.table, nid, (form, true), out);
        });
    }
}

/// The level of detail of an update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// Name and address only in alive updates, which are new to most nodes.
    Short,
    /// With name and address.
    Full,
    /// With name, address and signature.
    Proven,
}

/// Whether an update carries its signature: on its first transmits, when most nodes lack it, unless
/// the queue is long. Other receivers request it.
fn carries_proof(transmits: usize, queue_is_long: bool, entry: Option<&Entry>) -> bool {
    let own = |e: &Entry| matches!(e.member.state, State::Alive | State::Left);
    transmits < SIGNED_TRANSMITS && !queue_is_long && entry.is_some_and(own)
}

/// Encodes our view of a member. `to_itself` is set if that member is the recipient.
fn write_update(
    forgotten: &BTreeMap<Nid, (u64, u64)>,
    table: &Table,
    nid: Nid,
    (form, to_itself): (Form, bool),
    out: &mut Vec<u8>,
) {
    if let Some((generation, incarnation)) = forgotten.get(&nid) {
        let (generation, incarnation) = (*generation, *incarnation);
        let (full, accusers, proof) = (None, Default::default(), None);
        let status = Status::Forgotten;
        return Update { nid, full, generation, incarnation, status, accusers, proof }.write(out);
    }
    let Some(entry) = table.get(nid) else { return };
    let m = &entry.member;
    let accusers = entry.suspicion.as_ref().map(|s| s.accusers).unwrap_or_default();
    // An unverified death report goes only to the member itself, or a thousand nodes would probe
    // it.
    let unverified = m.state == State::Suspect && accusers.len() == 0 && !to_itself;
    let state = if unverified { State::Alive } else { m.state };
    let proof = entry.proof.as_deref().filter(|_| form == Form::Proven);
    let full = form != Form::Short || state == State::Alive;
    let full = full.then_some((entry.name(), m.addr));
    Update {
        nid,
        full,
        generation: m.generation,
        incarnation: m.incarnation,
        status: state.into(),
        accusers,
        proof,
    }
    .write(out);
}
