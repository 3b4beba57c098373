//! Signing and verifying a member's self-reported fields: address, generation, incarnation and
//! leave.
//!
//! ```text
//! unsigned update ──▶ pull from its sender ──▶ signed update ──verified──▶ applied, broadcast
//!                                                   └── key not known yet ──▶ kept until it is
//! ```
//!
//! Only new information is verified. Each entry stores its signature, so any node can serve a pull.

use compact::{BTreeMap, Sort as _};

use crate::api::{Event, Output, Persist};
use crate::member::{MEMBER_PROOF_BYTES, MemberInfo, Nid, SelfReport, join_proof, split_proof};
use crate::message::{Status, Update, tag};
use crate::outbox::Dest;
use crate::swim::table::Entry;
use crate::swim::{Ctx, Swim, UNKNOWN_SENDERS_MAX, UnknownSender};
use crate::trust::TokenBucket;
use crate::wire::Reader;

/// Members requested in one message.
const PULL_MAX: usize = 128;
/// Updates that await their member's key. Push/pull recovers any excess.
const AWAITED_MAX: usize = 4_096;
/// How long a join waits for the keys of the members that the first peer listed.
const KEYS_US: u64 = 1_000_000;

/// Pending verification work.
#[derive(Debug)]
pub(super) struct Verifier {
    budget: TokenBucket,
    /// Members with an unsigned new update in the current frame.
    missing_proofs: Vec<Nid>,
    /// Updates whose member's key has not arrived yet.
    awaiting_key: BTreeMap<Nid, MemberInfo>,
    /// The deadline for reporting the join, set once the first push/pull is done.
    pub(super) join_deadline_us: Option<u64>,
}

impl Default for Verifier {
    fn default() -> Verifier {
        let (missing_proofs, awaiting_key) = (Vec::new(), BTreeMap::new());
        Verifier {
            budget: TokenBucket::new(),
            missing_proofs,
            awaiting_key,
            join_deadline_us: None,
        }
    }
}

impl Verifier {
    /// Whether the join should still wait for members' keys, for at most [`KEYS_US`].
    pub(super) fn awaits(&mut self, now_us: u64) -> bool {
        let until_us = *self.join_deadline_us.get_or_insert(now_us + KEYS_US);
        !self.awaiting_key.is_empty() && now_us < until_us
    }
}

impl Swim {
    pub(crate) fn is_keyed(&self) -> bool {
        self.keyed
    }

    /// Changes this node's own entry and signs it.
    pub(super) fn update_me(&mut self, change: impl FnOnce(&mut Entry)) {
        self.table.update(self.table.my_nid(), change);
        self.sign_me();
    }

    pub(super) fn sign_me(&mut self) {
        let me = self.table.me();
        let self_report = SelfReport {
            name: &me.name,
            addr: me.addr,
            generation: me.generation,
            incarnation: me.incarnation,
            left: !me.state.is_live(),
        };
        let proof = self.trust.sign(&self_report.statement(self.boot));
        if let Some(entry) = self.table.touch(self.table.my_nid()) {
            entry.proof = proof.map(|proof| join_proof(self.boot, &proof));
        }
    }

    /// Whether the member signed this update. A missing signature is requested from the sender.
    pub(super) fn is_proven(&mut self, u: &Update<'_>, ctx: &Ctx<'_>) -> bool {
        let (Some(self_report), Some(proof)) = (u.self_report(), u.proof) else {
            self.verifier.missing_proofs.push(u.nid);
            return false;
        };
        self.is_signed(&self_report, proof, ctx) || {
            if u.nid != self.table.my_nid() && self.trust.knows(self_report.name) == Some(false) {
                self.await_key(u);
            }
            false
        }
    }

    /// Verifies a self-report against the named member's key.
    pub(super) fn is_signed(
        &mut self,
        self_report: &SelfReport<'_>,
        proof: &[u8; MEMBER_PROOF_BYTES],
        ctx: &Ctx<'_>,
    ) -> bool {
        let (boot, proof) = split_proof(proof);
        if self_report.name == &*self.table.me().name {
            // A node that lost its disk may lack its own key record. Ed25519 is deterministic (RFC
            // 8032), so it signs again and compares.
            return self.verifier.budget.take(ctx.now_us)
                && self.trust.sign(&self_report.statement(boot)) == Some(proof);
        }
        if self.trust.knows(self_report.name) == Some(false)
            || !self.verifier.budget.take(ctx.now_us)
        {
            return false;
        }
        self.trust.vouches(self_report.name, &self_report.statement(boot), Some(&proof))
    }

    fn await_key(&mut self, u: &Update<'_>) {
        let Some(info) = u.to_info() else { return };
        let version = (u.generation, u.incarnation);
        let known = self.verifier.awaiting_key.get(&u.nid);
        let full = known.is_none() && self.verifier.awaiting_key.len() >= AWAITED_MAX;
        if full || known.is_some_and(|known| version <= (known.generation, known.incarnation)) {
            return;
        }
        self.verifier.awaiting_key.insert(u.nid, info);
    }

    /// Requests the signatures that a peer's updates lacked.
    pub(super) fn request_proofs(&mut self, dest: Dest, ctx: &mut Ctx<'_>) {
        let mut missing_proofs = std::mem::take(&mut self.verifier.missing_proofs);
        missing_proofs.stable_sort();
        missing_proofs.dedup();
        for some in missing_proofs.chunks(PULL_MAX) {
            ctx.net.push(dest, tag::MEMBER_PULL, |out| {
                some.iter().for_each(|nid| out.extend_from_slice(&nid.0.to_le_bytes()));
            });
        }
        missing_proofs.clear();
        self.verifier.missing_proofs = missing_proofs;
    }

    pub(super) fn clear_missing_proofs(&mut self) {
        self.verifier.missing_proofs.clear();
    }

    /// Applies only the signed updates of an otherwise untrusted frame. Returns whether any was
    /// new.
    pub(crate) fn apply_signed_only(&mut self, mut updates: Reader<'_>, ctx: &mut Ctx<'_>) -> bool {
        let before = self.table.view();
        while let Some(u) = Update::read_with(&mut updates, |name| self.table.nid_of(name)) {
            if u.proof.is_some() && matches!(u.status, Status::Alive | Status::Left) {
                self.apply(&u, ctx);
            }
        }
        self.clear_missing_proofs();
        self.table.view() != before
    }

    /// Revalidates a member after its key was added, replaced or deleted.
    pub(crate) fn rekeyed(&mut self, name: &str, ctx: &mut Ctx<'_>) {
        let nid = Nid::of(name);
        if nid == self.table.my_nid() {
            return;
        }
        let void = self.table.get(nid).is_some_and(|entry| {
            let info = entry.info();
            let signed =
                Update::of(&info).self_report().zip(info.proof.as_deref().map(split_proof));
            !signed.is_some_and(|(self_report, (boot, proof))| {
                self.trust.vouches(name, &self_report.statement(boot), Some(&proof))
            })
        });
        if void {
            self.purge(nid, ctx);
        }
        if let Some(info) = self.verifier.awaiting_key.remove(&nid) {
            self.apply(&Update::of(&info), ctx);
            self.clear_missing_proofs();
        }
        if self.verifier.join_deadline_us.is_some() {
            self.joined(ctx);
        }
        // Updates may have been dropped for lack of this key, so allow a push/pull at once.
        (self.sync_after_us, self.sync_wait_us) = (0, self.timing.sync_us);
    }

    /// Removes a member without a tombstone, so that a later machine can reuse its name. Returns
    /// `false` if it is unknown.
    pub(super) fn purge(&mut self, nid: Nid, ctx: &mut Ctx<'_>) -> bool {
        let Some(entry) = self.table.remove(nid) else { return false };
        self.queue.unlist(&entry);
        self.unicasts.forget(nid);
        self.flaps.remove(&nid);
        self.forget_route(nid);
        self.unknown_senders.retain(|(other, ..), _| *other != nid);
        if self.unknown_senders.len() < UNKNOWN_SENDERS_MAX {
            // Keep its replay window.
            let (boot, window, last_seen_us) = (entry.boot, entry.window, ctx.now_us);
            let unknown = UnknownSender { boot, window, last_seen_us, proven: false };
            self.unknown_senders.insert((nid, entry.member.generation, boot), unknown);
        }
        let name = entry.member.name.to_string();
        ctx.out.push(Output::Persist(Persist::Forgotten { name: name.clone() }));
        ctx.event(Event::Forgotten { name });
        true
    }
}
