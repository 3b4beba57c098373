//! Signed acks for indirect probes, so that a helper cannot forge them. Used if members have keys.
//!
//! ```text
//!   prober ──ping-req: seq, target──▶ helper ──ping-for: seq, prober──▶ target
//!   prober ◀──ack-for: signature───── helper ◀──ack-for: signature───── target
//! ```
//!
//! A direct ack is not signed: it echoes a random sequence number that only the target received.

use crate::api::Event;
use crate::frame::Binding;
use crate::member::Nid;
use crate::message::tag;
use crate::outbox::Dest;
use crate::swim::{Ctx, Swim, Timer};
use crate::trust::{PROOF_BYTES, Proof};
use crate::wire::{put_text, put_varint};

/// Domain separator for ack signatures.
const DOMAIN: &[u8] = b"quelea ack v1\0";

/// The prober and its sequence number.
pub(super) type Requester = (Nid, u32);

/// The bytes that the target signs.
fn statement(name: &str, generation: u64, (requester, seq): Requester) -> Vec<u8> {
    let mut out = DOMAIN.to_vec();
    put_text(&mut out, name);
    put_varint(&mut out, generation);
    out.extend_from_slice(&requester.0.to_le_bytes());
    out.extend_from_slice(&seq.to_le_bytes());
    out
}

impl Swim {
    /// The prober to name in a helper's ping, if the ack must be signed.
    pub(super) fn requester(&self, origin: Dest, seq: u32) -> Option<Requester> {
        match origin.to {
            Binding::To { nid, .. } if self.keyed => Some((nid, seq)),
            _ => None,
        }
    }

    /// The sequence number of the next probe.
    pub(super) fn next_seq(&mut self, ctx: &mut Ctx<'_>) -> u32 {
        self.seq = self.seq.wrapping_add(1);
        while self.keyed {
            // A random number keeps third parties from forging the ack.
            self.seq = ctx.rng.next_u32();
            if !self.probes.contains_key(&self.seq) && !self.relays.contains_key(&self.seq) {
                break;
            }
        }
        self.seq
    }

    /// Replies to a helper's ping with a signed ack.
    pub(super) fn on_ping_for(
        &mut self,
        dest: Dest,
        seq: u32,
        requester: Requester,
        ctx: &mut Ctx<'_>,
    ) {
        if !self.answers.take(ctx.now_us) {
            return;
        }
        let me = self.table.me();
        if let Some(proof) = self.trust.sign(&statement(&me.name, me.generation, requester)) {
            ack_for(dest, seq, &proof, ctx);
        }
    }

    /// Handles a signed ack: a helper forwards it, and the prober verifies it.
    pub(super) fn on_ack_for(
        &mut self,
        from: Nid,
        seq: u32,
        proof: &[u8; PROOF_BYTES],
        ctx: &mut Ctx<'_>,
    ) {
        if self.relays.get(&seq).is_some_and(|relay| relay.target == from) {
            let Some(relay) = self.relays.remove(&seq) else { return };
            self.timers.cancel(relay.due_us, Timer::Relay(seq));
            return ack_for(relay.origin, relay.seq, proof, ctx);
        }
        let Some(probe) = self.probes.get(&seq).filter(|p| p.helpers.contains(&from)) else {
            return;
        };
        let target = probe.target;
        let Some(member) = self.table.get(target).map(|entry| &entry.member) else { return };
        let said = statement(&member.name, member.generation, (self.table.my_nid(), seq));
        if self.answers.take(ctx.now_us)
            && self.trust.vouches(&member.name, &said, Some(&Proof::new(*proof)))
        {
            ctx.event(Event::IndirectAck { name: member.name.to_string() });
            let rttvar_us = self.table.get(target).map_or(0, |entry| entry.rttvar_us);
            self.on_ack(target, seq, ctx);
            // It says nothing about the time of a direct ack.
            self.table.touch(target).into_iter().for_each(|entry| entry.rttvar_us = rttvar_us);
            self.set_needs_relay(target, true);
            self.unicasts.set_helper(target, from);
        }
    }
}

fn ack_for(dest: Dest, seq: u32, proof: &[u8; PROOF_BYTES], ctx: &mut Ctx<'_>) {
    ctx.net.push(dest, tag::ACK_FOR, |out| {
        out.extend_from_slice(&seq.to_le_bytes());
        out.extend_from_slice(proof);
    });
}
