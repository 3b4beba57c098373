//! Unconfirmed members: known only from this node's log, or from a peer's log through a hint.
//!
//! ```text
//!                  any update at the same or a later incarnation
//!  ┌─────────────┐ ─────────────────────────────────────────────▶ that update's state
//!  │ unconfirmed │
//!  └─────────────┘ ── no update for a minute ──▶ Dead, on all nodes
//! ```
//!
//! An unconfirmed member is listed as dead and contacted. Push/pull sends it separately, as a hint.
//! A hint only adds members that the recipient does not know, so a node with an empty disk learns
//! of offline members. It never revives or accuses a known one.

use crate::api::{Event, Output, Persist};
use crate::config::MEMBERS_MAX;
use crate::frame::ReplayWindow;
use crate::member::{Member, MemberInfo, MemberProof, Nid, State};
use crate::message::{Status, Update};
use crate::swim::{Ctx, Swim, Timer};
use crate::wire::Reader;

/// Time after which an unconfirmed member counts as dead.
const UNCONFIRMED_US: u64 = 60_000_000;

impl Swim {
    /// Adds a member from this node's log.
    pub(crate) fn add_unconfirmed(&mut self, info: &MemberInfo, now_us: u64) {
        let nid = Nid::of(&info.name);
        if self.table.get(nid).is_some() || self.table.len() >= MEMBERS_MAX {
            return;
        }
        // Logged signatures were verified earlier, but the key may have been deleted since.
        if self.keyed && (info.proof.is_none() || self.trust.knows(&info.name) != Some(true)) {
            return;
        }
        let state = if info.state == State::Left { State::Left } else { State::Dead };
        let member = Member {
            name: info.name.as_str().into(),
            addr: info.addr,
            generation: info.generation,
            incarnation: info.incarnation,
            state,
            rtt_us: 0,
        };
        self.table.insert(nid, member, true, now_us);
        if let Some(entry) = self.table.touch(nid) {
            entry.prove(info.proof.clone());
        }
    }

    /// Handles hints from a peer's roster.
    pub(super) fn on_hints(&mut self, mut hints: Reader<'_>, ctx: &mut Ctx<'_>) {
        while let Some(hint) = Update::read_with(&mut hints, |name| self.table.nid_of(name)) {
            self.hint(&hint, ctx);
        }
        // Hints always carry their signatures, so none is requested.
        self.clear_missing_proofs();
    }

    fn hint(&mut self, u: &Update<'_>, ctx: &mut Ctx<'_>) {
        let Some((name, addr)) = u.full else { return };
        if u.nid == self.table.my_nid() || self.is_join_blocked() {
            return;
        }
        if self
            .forgotten
            .get(&u.nid)
            .is_some_and(|version| (u.generation, u.incarnation) <= *version)
        {
            return;
        }
        let known = self.table.get(u.nid);
        let is_new = known.is_none_or(|e| e.unconfirmed && e.member.generation < u.generation);
        if !is_new || (self.keyed && !self.is_proven(u, ctx)) {
            return;
        }
        let left = u.status == Status::Left;
        let member = Member {
            name: name.into(),
            addr,
            generation: u.generation,
            incarnation: u.incarnation,
            state: if left { State::Left } else { State::Dead },
            rtt_us: 0,
        };
        match self.table.get(u.nid) {
            // The hint has a later generation than ours.
            Some(_) => {
                self.table.update(u.nid, |entry| {
                    entry.member = member.clone();
                    (entry.boot, entry.window) = (0, ReplayWindow::default());
                });
            }
            // A hint never evicts a member.
            None if self.table.len() >= MEMBERS_MAX => return,
            None => {
                self.forgotten.remove(&u.nid);
                self.table.insert(u.nid, member.clone(), true, ctx.now_us);
                self.arm_unconfirmed_timer(ctx.now_us);
            }
        }
        let proof = u.proof.map(|proof| MemberProof::new(*proof));
        if let Some(entry) = self.table.touch(u.nid) {
            entry.prove(proof.clone());
        }
        ctx.out.push(Output::Persist(Persist::Member(member.info(proof))));
        ctx.event(Event::Member(member));
    }

    /// Arms the timer that expires unconfirmed members.
    pub(super) fn arm_unconfirmed_timer(&mut self, now_us: u64) {
        if self.unconfirmed_due_us.is_none() {
            self.unconfirmed_due_us = Some(now_us + UNCONFIRMED_US);
            self.timers.set(now_us + UNCONFIRMED_US, Timer::Unconfirmed);
        }
    }

    /// Turns members that have stayed unconfirmed for too long into ordinary dead ones.
    pub(super) fn expire_unconfirmed(&mut self, ctx: &mut Ctx<'_>) {
        self.unconfirmed_due_us = None;
        let unconfirmed = self.table.iter().filter(|(_, e)| e.unconfirmed);
        let (due, later): (Vec<_>, Vec<_>) = unconfirmed
            .map(|(nid, e)| (nid, e.changed_us))
            .partition(|(_, since_us)| since_us + UNCONFIRMED_US <= ctx.now_us);
        if let Some(since_us) = later.iter().map(|(_, since_us)| *since_us).min() {
            self.arm_unconfirmed_timer(since_us);
        }
        for (nid, _) in due {
            self.table.update(nid, |entry| entry.unconfirmed = false);
            // Keep its replay window.
            self.adopt_replay_window(nid);
            let Some(entry) = self.table.get(nid) else { continue };
            ctx.event(Event::Member(entry.member.clone()));
        }
    }

    /// Evicts an unconfirmed member from memory. It stays in the logs.
    pub(super) fn evict_unconfirmed(&mut self, nid: Nid) -> bool {
        let entry = self.table.remove(nid);
        if let Some(entry) = &entry {
            self.queue.unlist(entry);
        }
        entry.is_some()
    }
}

#[cfg(test)]
mod tests;
