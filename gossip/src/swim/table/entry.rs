//! An entry of the member table.

use std::net::SocketAddr;

use crate::config::Timing;
use crate::frame::ReplayWindow;
use crate::member::{Member, MemberInfo, MemberProof, Nid, State, split_proof};
use crate::message::Accusers;
use crate::outbox::Dest;
use crate::wire::mix;

/// The `live_at` of a member that is not in the live list.
pub(super) const NOT_LIVE: u32 = u32::MAX;
/// Replaces incarnation and state in the hash of an unconfirmed member. No incarnation is this
/// high.
const UNCONFIRMED: u64 = u64::MAX;
/// Names up to this length are stored inline.
const INLINE_BYTES: usize = 16;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Suspicion {
    pub(crate) since_us: u64,
    pub(crate) deadline_us: u64,
    pub(crate) min_us: u64,
    pub(crate) max_us: u64,
    pub(crate) accusers: Accusers,
    /// This node's own probe failed during the suspicion.
    pub(crate) verified: bool,
    /// It began with a death report, so only a failed local probe can confirm the death.
    pub(crate) reported_dead: bool,
    /// Extra wait for the accusers' verdict before an unverified suspicion triggers a local probe.
    pub(crate) grace_us: u64,
}

/// One member.
///
/// Large tables exceed the CPU cache, and most updates are duplicates. The fields that detect a
/// duplicate (name, version) are in the first cache line, and those needed to broadcast in the
/// second.
#[derive(Debug)]
#[repr(C, align(64))]
pub(crate) struct Entry {
    pub(super) nid: Nid,
    /// The stamp of its item in the broadcast queue; 0 if it is not queued.
    pub(crate) queue_stamp: u64,
    pub(super) live_at: u32,
    /// Known only from a log, ours or a peer's. It is sent only as a hint.
    pub(crate) unconfirmed: bool,
    /// Duplicates received since it was queued for broadcast.
    pub(crate) duplicates: u8,
    /// Its last ack or message came only through another member.
    pub(crate) needs_relay: bool,
    /// The name's length. Longer names are not stored inline.
    name_bytes: u8,
    inline: [u8; INLINE_BYTES],
    pub(crate) member: Member,
    pub(crate) suspicion: Option<Box<Suspicion>>,
    /// Where it is reached, if not at its own address.
    pub(crate) route: Option<Box<SocketAddr>>,
    pub(crate) rttvar_us: u32,
    /// Follows the shortest round trips; valid while `member` has an RTT.
    pub(crate) min_rtt_us: u32,
    /// The boot id of its frames, to which `window` belongs.
    pub(crate) boot: u64,
    pub(crate) changed_us: u64,
    pub(crate) window: ReplayWindow,
    /// The member's signature over its self-reported fields; `None` if members have no keys.
    pub(crate) proof: Option<MemberProof>,
}

impl Entry {
    pub(super) fn new(nid: Nid, member: Member, unconfirmed: bool, now_us: u64) -> Entry {
        let mut inline = [0; INLINE_BYTES];
        for (to, from) in inline.iter_mut().zip(member.name.bytes()) {
            *to = from;
        }
        Entry {
            nid,
            queue_stamp: 0,
            live_at: NOT_LIVE,
            unconfirmed,
            duplicates: 0,
            needs_relay: false,
            // Names are bounded to 63 bytes.
            name_bytes: member.name.len() as u8,
            inline,
            member,
            suspicion: None,
            route: None,
            rttvar_us: 0,
            min_rtt_us: 0,
            boot: 0,
            changed_us: now_us,
            window: ReplayWindow::default(),
            proof: None,
        }
    }

    pub(super) fn is_named(&self, name: &str) -> bool {
        if name.len() != usize::from(self.name_bytes) {
            return false;
        }
        match self.inline.get(..name.len()) {
            // Faster than calling memcmp.
            Some(inline) => inline.iter().zip(name.as_bytes()).all(|(a, b)| a == b),
            None => *self.member.name == *name,
        }
    }

    pub(crate) fn name(&self) -> &str {
        let inline = self.inline.get(..usize::from(self.name_bytes));
        inline.and_then(|bytes| std::str::from_utf8(bytes).ok()).unwrap_or(&self.member.name)
    }

    /// Stores a verified signature and adopts the boot id in it.
    pub(crate) fn prove(&mut self, proof: Option<MemberProof>) {
        if let Some(proof) = &proof {
            let (boot, _) = split_proof(proof);
            if self.boot != boot {
                (self.boot, self.window) = (boot, ReplayWindow::default());
            }
        }
        self.proof = proof;
    }

    /// The form that is sent and logged.
    pub(crate) fn info(&self) -> MemberInfo {
        self.member.info(self.proof.clone())
    }

    /// The address and frame binding for this member.
    pub(crate) fn dest(&self, nid: Nid) -> Dest {
        let to = crate::frame::Binding::To { nid, generation: self.member.generation };
        Dest { addr: self.route.as_deref().copied().unwrap_or(self.member.addr), to }
    }

    /// How long its ack may take.
    pub(crate) fn ack_timeout_us(&self, timing: &Timing) -> u64 {
        let rtt_us = u64::from(self.member.rtt_us) * 2 + 4 * u64::from(self.rttvar_us);
        rtt_us.clamp(timing.ack_min_us, timing.probe_us.max(timing.delay_max_us) * 2 / 3)
    }

    /// How much longer than usual a probe of it lasts, so that indirect probes can return too.
    pub(crate) fn distance_us(&self, timing: &Timing) -> u64 {
        let needed_us =
            (8 * u64::from(self.member.rtt_us)).max(self.ack_timeout_us(timing) * 3 / 2);
        needed_us.min(timing.delay_max_us).saturating_sub(timing.probe_us)
    }

    pub(super) fn contribution(&self, nid: Nid) -> u64 {
        let m = &self.member;
        if self.unconfirmed {
            // A logged incarnation may be stale, so it is left out.
            return mix(nid.0, mix(m.generation, UNCONFIRMED));
        }
        // A suspicion is transient and should not trigger a push/pull.
        let class = match m.state {
            State::Alive | State::Suspect => 0,
            State::Dead => 1,
            State::Left => 2,
        };
        mix(nid.0, mix(m.generation, m.incarnation << 2 | class))
    }
}

#[cfg(test)]
mod tests {
    use std::mem::offset_of;

    use super::*;

    #[test]
    fn hot_fields_are_in_the_first_cache_line() {
        let member = offset_of!(Entry, member);
        assert!(member + offset_of!(Member, state) < 64);
        assert!(member + offset_of!(Member, incarnation) < 64);
        assert!(member + offset_of!(Member, addr) < 128);
        assert!(size_of::<Entry>() <= 192, "{}", size_of::<Entry>());
        assert_eq!(size_of::<Option<Entry>>(), size_of::<Entry>());
    }
}
