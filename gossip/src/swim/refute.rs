//! Updates about this node: refuting suspicions, raising the generation, and reporting name
//! conflicts.

use std::net::SocketAddr;

use crate::api::{Event, Output, Persist};
use crate::member::State;
use crate::message::{GENERATION_MAX, Status, Update};
use crate::outbox::Dest;
use crate::swim::queue::Queue;
use crate::swim::table::Entry;
use crate::swim::{Ctx, Swim};

/// Generation bumps per boot. Further conflicts over our name are only reported.
const GENERATION_BUMPS_MAX: u32 = 3;
/// Members that come back within this time of each other were probably behind one partition.
const HEALING_US: u64 = 10_000_000;

impl Swim {
    /// Handles an update about this node.
    pub(super) fn on_update_about_self(&mut self, u: &Update<'_>, ctx: &mut Ctx<'_>) {
        if self.leave_rounds.is_some() {
            return;
        }
        self.notice_death(u, ctx);
        let me = self.table.me();
        let (mine, theirs) = ((me.generation, me.incarnation), (u.generation, u.incarnation));
        let claimed = u.full.map(|(_, addr)| addr).filter(|addr| *addr != me.addr);
        if theirs < mine
            && matches!(u.status, Status::Alive | Status::Suspect)
            && let Some(addr) = claimed
            && !self.join.joined
            && (!self.keyed || self.is_proven(u, ctx))
        {
            return self.check_name_conflict(addr, ctx);
        }
        if theirs < mine {
            return;
        }
        if self.keyed {
            let self_reported = theirs > mine || u.status == Status::Left || claimed.is_some();
            // These need our signature: from a boot whose disk was lost, or from a clone of our
            // disk.
            if u.status == Status::Forgotten || (self_reported && !self.is_proven(u, ctx)) {
                return;
            }
        }
        let newer_generation = u.generation > self.table.me().generation;
        if u.status == Status::Alive {
            // One alive update from another address may be our own earlier boot. A second one means
            // a live node.
            if let Some(addr) = claimed
                && (!newer_generation || self.generation_bumps > 0)
            {
                self.report_name_conflict(addr, ctx);
            }
            if theirs == mine {
                if claimed.is_none() {
                    Queue::count_duplicate(u.nid, &mut self.table);
                }
                return;
            }
        }
        if newer_generation || u.incarnation + 1 >= GENERATION_MAX {
            self.bump_generation(u.generation, ctx);
            return;
        }
        self.update_me(|entry| entry.member.incarnation = u.incarnation + 1);
        if u.status == Status::Suspect {
            self.health.degrade(1);
        }
        self.reopen_routes(ctx);
        self.broadcast(self.table.my_nid(), ctx);
    }

    /// Reports that this boot was declared dead. The preceding suspicion may just have been refuted
    /// from the same backlog, so each death is reported once, whatever the current incarnation.
    fn notice_death(&mut self, u: &Update<'_>, ctx: &mut Ctx<'_>) {
        let death = (u.generation, u.incarnation);
        let ours = u.generation == self.table.me().generation;
        if u.status != Status::Dead || !ours || self.last_death.is_some_and(|last| death <= last) {
            return;
        }
        self.last_death = Some(death);
        // A sender that is dead here, or has just come back, was across a partition. Any other
        // saw us stall.
        let is_healing = self.is_healing(ctx.now_us);
        let is_back = |e: &Entry| is_healing && ctx.now_us < e.changed_us + HEALING_US;
        let sender = self.sender.filter(|nid| !self.was_cut_off(*nid, ctx.now_us));
        let sender = sender.and_then(|nid| self.table.get(nid));
        if sender.is_some_and(|e| e.member.state.is_live() && !is_back(e)) {
            ctx.event(Event::DeclaredDead);
        }
    }

    fn is_healing(&self, now_us: u64) -> bool {
        self.revived_us.is_some_and(|at_us| now_us < at_us + HEALING_US)
    }

    /// Tells the sender of a refutation that it was dead. A machine that was paused with its clock
    /// may have received only the suspicion, and would not know that its pods were replaced.
    pub(super) fn report_missed_death(&self, dest: Dest, u: &Update<'_>, ctx: &mut Ctx<'_>) {
        let Some(entry) = self.table.get(u.nid).filter(|entry| !entry.unconfirmed) else { return };
        let known = &entry.member;
        let refutes = u.generation == known.generation && u.incarnation > known.incarnation;
        // What a minority has seen during a partition must not fence the other side.
        let has_majority = (self.table.live().len() + 1) * 2 > self.table.len();
        if known.state == State::Dead && refutes && has_majority && !self.is_healing(ctx.now_us) {
            self.push_update(dest, u.nid, false, ctx);
        }
    }

    /// Raises our generation above one that the flock knows for our name: our boot counter was
    /// lost, or another node has our name. Bumps are limited so that two nodes cannot compete
    /// forever. Returns whether it was raised.
    pub(super) fn bump_generation(&mut self, generation: u64, ctx: &mut Ctx<'_>) -> bool {
        if self.generation_bumps >= GENERATION_BUMPS_MAX || generation >= GENERATION_MAX - 1 {
            return false;
        }
        self.generation_bumps += 1;
        let generation = generation + 1;
        ctx.out.push(Output::Persist(Persist::Generation(generation)));
        self.update_me(|entry| {
            (entry.member.generation, entry.member.incarnation) = (generation, 0);
        });
        self.broadcast(self.table.my_nid(), ctx);
        true
    }

    pub(super) fn report_name_conflict(&mut self, addr: SocketAddr, ctx: &mut Ctx<'_>) {
        const QUIET_US: u64 = 10_000_000;
        if self.conflict_us == 0 || ctx.now_us >= self.conflict_us + QUIET_US {
            self.conflict_us = ctx.now_us.max(1);
            ctx.event(Event::NameConflict { addr });
        }
    }

    /// Changes this node's advertised address.
    pub(crate) fn readdress(&mut self, addr: SocketAddr, ctx: &mut Ctx<'_>) {
        self.update_me(|entry| {
            entry.member.addr = addr;
            entry.member.incarnation += 1;
        });
        self.broadcast(self.table.my_nid(), ctx);
    }
}
