//! Applying membership updates to the table: the precedence of alive, suspect, dead, left and
//! forgotten.

use crate::api::{Event, Output, Persist};
use crate::config::MEMBERS_MAX;
use crate::frame::ReplayWindow;
use crate::member::{Member, MemberProof, Nid, State};
use crate::message::{Status, Update};
use crate::swim::queue::Queue;
use crate::swim::{Ctx, FORGOTTEN_MAX, Swim, UNKNOWN_SENDERS_MAX, UnknownSender};

impl Swim {
    pub(crate) fn apply(&mut self, u: &Update<'_>, ctx: &mut Ctx<'_>) {
        if u.nid == self.table.my_nid() {
            return self.on_update_about_self(u, ctx);
        }
        if self.is_join_blocked() {
            // We would probe any member that we learned of, and thereby announce ourselves.
            return;
        }
        if let Some(forgotten) = self.forgotten.get_mut(&u.nid) {
            let version = (u.generation, u.incarnation);
            if version <= *forgotten {
                return;
            }
            if u.status == Status::Forgotten {
                // A peer knew a later incarnation. The member stays forgotten.
                *forgotten = version;
                return self.broadcast(u.nid, ctx);
            }
        }
        let Some(entry) = self.table.get(u.nid) else { return self.add_member(u, ctx) };
        let ours = (entry.member.generation, entry.member.incarnation);
        let theirs = (u.generation, u.incarnation);
        if theirs < ours || (!self.keyed && u.generation > ours.0 && u.full.is_none()) {
            // The update is stale, or lacks the address of a new generation. Push/pull will bring
            // the full form.
            return;
        }
        let (state, unconfirmed) = (entry.member.state, entry.unconfirmed);
        // After a partition heals, a repeated death report must not kill a member that is alive on
        // this side.
        let reported_dead = entry.suspicion.as_ref().is_some_and(|s| s.reported_dead);
        if self.keyed {
            let leaves = u.status == Status::Left && state != State::Left;
            // No other node can override a member's own leave.
            let over = theirs == ours && state == State::Left && u.status != Status::Left;
            let self_reported = theirs > ours || leaves;
            if over || u.status == Status::Forgotten || (self_reported && !self.is_proven(u, ctx)) {
                return;
            }
        }
        match u.status {
            Status::Forgotten => self.drop_member(u.nid, theirs, ctx),
            Status::Alive if theirs > ours || unconfirmed => {
                self.store_and_broadcast(u, State::Alive, ctx)
            }
            Status::Alive if state == State::Alive => {
                Queue::count_duplicate(u.nid, &mut self.table)
            }
            Status::Alive => {}
            Status::Left if theirs > ours || unconfirmed || state != State::Left => {
                self.store_and_broadcast(u, State::Left, ctx);
            }
            Status::Left => Queue::count_duplicate(u.nid, &mut self.table),
            Status::Suspect if state.is_live() => self.accuse(u, false, ctx),
            Status::Suspect if theirs > ours || unconfirmed => self.accuse(u, false, ctx),
            Status::Suspect => {}
            Status::Dead => match state {
                State::Alive => self.accuse(u, true, ctx),
                State::Suspect => {
                    if theirs > ours {
                        self.accuse(u, true, ctx);
                    } else if !reported_dead {
                        self.store_and_broadcast(u, State::Dead, ctx);
                    }
                }
                State::Dead | State::Left if theirs > ours || unconfirmed => {
                    self.store_and_broadcast(u, State::Dead, ctx);
                }
                State::Dead => Queue::count_duplicate(u.nid, &mut self.table),
                State::Left => {}
            },
        }
    }

    fn add_member(&mut self, u: &Update<'_>, ctx: &mut Ctx<'_>) {
        if u.status == Status::Forgotten || (self.keyed && !self.is_proven(u, ctx)) {
            return;
        }
        let Some((name, addr)) = u.full else { return };
        if self.table.len() >= MEMBERS_MAX && !self.make_room(ctx) {
            return;
        }
        let state = match u.status {
            Status::Dead => State::Dead,
            Status::Left => State::Left,
            _ => State::Alive,
        };
        let member = Member {
            name: name.into(),
            addr,
            generation: u.generation,
            incarnation: u.incarnation,
            state,
            rtt_us: 0,
        };
        let proof = u.proof.map(|proof| MemberProof::new(*proof));
        ctx.out.push(Output::Persist(Persist::Member(member.info(proof.clone()))));
        ctx.event(Event::Member(member.clone()));
        self.forgotten.remove(&u.nid);
        self.table.insert(u.nid, member, false, ctx.now_us);
        if let Some(entry) = self.table.touch(u.nid) {
            entry.prove(proof);
        }
        self.adopt_replay_window(u.nid);
        self.broadcast(u.nid, ctx);
        self.review_route(u.nid, ctx);
        if u.status == Status::Suspect {
            self.accuse(u, false, ctx);
        }
    }

    /// Evicts an unconfirmed member, or else the one that has been dead or left longest. Returns
    /// `false` if all are alive.
    fn make_room(&mut self, ctx: &mut Ctx<'_>) -> bool {
        let gone = self.table.others().filter(|(_, e)| !e.member.state.is_live());
        let oldest = gone.min_by_key(|(nid, e)| (!e.unconfirmed, e.changed_us, *nid));
        match oldest.map(|(nid, e)| (nid, e.unconfirmed)) {
            // Evicting an unconfirmed member is not broadcast.
            Some((nid, true)) => self.evict_unconfirmed(nid),
            Some((nid, false)) if self.keyed => self.purge(nid, ctx),
            Some((nid, false)) => self.forget(nid, ctx),
            None => false,
        }
    }

    /// Moves a new member's replay window from `unknown_senders` into its entry.
    pub(super) fn adopt_replay_window(&mut self, nid: Nid) {
        let Some(entry) = self.table.touch(nid) else { return };
        let generation = entry.member.generation;
        let boot = if self.keyed { entry.boot } else { 0 };
        if let Some(unknown) = self.unknown_senders.remove(&(nid, generation, boot)) {
            entry.boot = unknown.boot;
            entry.window = unknown.window;
        }
        // Also drop the windows of older generations and of impostors.
        let stale = (nid, 0, 0)..(nid, generation + u64::from(self.keyed), 0);
        while let Some((key, _)) = self.unknown_senders.range(stale.clone()).next() {
            let key = *key;
            self.unknown_senders.remove(&key);
        }
    }

    /// Stores an update with the given state and broadcasts it.
    pub(super) fn store_and_broadcast(&mut self, u: &Update<'_>, state: State, ctx: &mut Ctx<'_>) {
        self.store(u, state, ctx);
        self.broadcast(u.nid, ctx);
    }

    /// Stores an update with the given state.
    pub(super) fn store(&mut self, u: &Update<'_>, state: State, ctx: &mut Ctx<'_>) {
        let (now_us, keyed) = (ctx.now_us, self.keyed);
        if state.is_live() && self.table.get(u.nid).is_some_and(|e| e.member.state == State::Dead) {
            self.revived_us = Some(now_us);
        }
        let old = self.table.get(u.nid).map_or(State::Dead, |e| e.member.state);
        let changes = self.table.update(u.nid, |entry| {
            let m = &mut entry.member;
            // The caller verified only self-reported changes. The signature on any other update is
            // ignored.
            let leaves = state == State::Left && m.state != State::Left;
            let self_reported =
                (u.generation, u.incarnation) > (m.generation, m.incarnation) || leaves;
            let mut visible = m.state != state || m.generation != u.generation;
            let mut persist = m.generation != u.generation || entry.unconfirmed;
            if m.generation != u.generation {
                entry.boot = 0;
                entry.window = ReplayWindow::default();
                m.rtt_us = 0;
            }
            if self_reported {
                entry.prove(u.proof.map(|proof| MemberProof::new(*proof)));
            }
            let m = &mut entry.member;
            if let Some((_, addr)) = u.full
                && m.addr != addr
                && (self_reported || !keyed)
            {
                m.addr = addr;
                (visible, persist) = (true, true);
            }
            persist |= leaves;
            (m.generation, m.incarnation, m.state) = (u.generation, u.incarnation, state);
            entry.unconfirmed = false;
            entry.suspicion = None;
            if visible {
                entry.changed_us = now_us;
            }
            (visible, persist)
        });
        let Some((visible, persist)) = changes else { return };
        self.adopt_replay_window(u.nid);
        let Some(entry) = self.table.get(u.nid) else { return };
        if persist {
            ctx.out.push(Output::Persist(Persist::Member(entry.info())));
        }
        if visible {
            self.review_route(u.nid, ctx);
            self.report_change(u.nid, old, ctx);
        }
    }

    /// Removes a dead or departed member at an operator's request. Returns `false` if it is live.
    pub(crate) fn forget(&mut self, nid: Nid, ctx: &mut Ctx<'_>) -> bool {
        let Some(entry) = self.table.get(nid) else { return false };
        if entry.member.state.is_live() || nid == self.table.my_nid() || self.keyed {
            return false;
        }
        let version = (entry.member.generation, entry.member.incarnation);
        self.drop_member(nid, version, ctx);
        true
    }

    fn drop_member(&mut self, nid: Nid, version: (u64, u64), ctx: &mut Ctx<'_>) {
        let Some(entry) = self.table.remove(nid) else { return };
        self.queue.unlist(&entry);
        self.flaps.remove(&nid);
        self.forget_route(nid);
        let (generation, last_seen_us) = (entry.member.generation, ctx.now_us);
        let kept = entry.boot == 0 && self.unknown_senders.contains_key(&(nid, generation, 0));
        if !kept && self.unknown_senders.len() < UNKNOWN_SENDERS_MAX {
            // Keep its replay window and generation, so that recorded frames cannot bring it back.
            let (boot, window) = (entry.boot, entry.window);
            let unknown = UnknownSender { boot, window, last_seen_us, proven: true };
            self.unknown_senders.insert((nid, generation, 0), unknown);
        }
        if self.forgotten.len() >= FORGOTTEN_MAX {
            // At worst, the evicted member is listed as dead again.
            self.forgotten.pop_first();
        }
        self.forgotten.insert(nid, version);
        self.broadcast(nid, ctx);
        let name = entry.member.name.to_string();
        ctx.out.push(Output::Persist(Persist::Forgotten { name: name.clone() }));
        ctx.event(Event::Forgotten { name });
    }
}
