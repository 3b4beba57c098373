//! Membership changes: coordinator election and holds on starts.
//!
//! No node deletes another's records. Those of a forgotten node become void with its key, and an
//! unknown writer may be a member that a wiped machine has not heard of yet.

use rand::Rng;

use super::{Sched, winner};
use crate::api::{Event, MemberState, Output, SMALL_FLOCK};
use crate::app::CoordinatorState;
use crate::contact::RollCall;
use crate::guard::Hold;
use crate::hash;
use crate::record::{RolloutRecord, rollout_key};
use crate::turn::Turn;
use crate::view::AppKey;

/// A node that has just joined has heard of all apps by then, in microseconds.
const SPEC_LATE_US: u64 = 60_000_000;
/// In a large flock, coordinators look at their apps this long after a member came, microseconds.
/// After a restart or a partition, hundreds come within a second.
const JOINS_US: u64 = 100_000;

impl Sched {
    pub(super) fn member(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        name: &str,
        state: MemberState,
        rng: &mut dyn Rng,
        out: &mut Vec<Output>,
    ) {
        let was_alone = self.view.live() == 1;
        let was_live = self.view.nodes.get(name).is_some_and(|n| n.live());
        let Ok(old) = self.view.member(now_us, name, state) else { return };
        self.live = self.view.live();
        self.met |= state == MemberState::Alive;
        self.guard.member(
            &self.config,
            now_us,
            name,
            (old, state),
            (self.live, self.view.roster()),
        );
        let live = self.view.nodes.get(name).is_some_and(|n| n.live());
        if live && was_alone {
            self.settle_again(now_us);
        }
        if live != was_live {
            self.rerank(now_us, name, live);
            self.view.review_paths();
            self.recount_daemons(now_us);
            self.review_affinity(now_us);
            self.review_spreads_soon(now_us);
        }
        if state == MemberState::Dead {
            let window_us = (self.config.mass_window_ms + self.config.mass_hold_ms) * 1000;
            self.guard.is_one_rack = self.view.has_lost_one_rack(now_us.saturating_sub(window_us));
            if was_live
                && self.guard.hold(&self.config, now_us, self.live, self.view.voters()).is_none()
            {
                // A repeated loss holds nothing, but earlier answers may predate a partition.
                self.contact.expire();
            }
            self.verify_death(now_us, name, out);
            let small = self.view.roster() <= SMALL_FLOCK;
            let mut turn = turn!(self, now_us, wall_ms, rng, out);
            self.roll_call = (was_live && small).then(|| RollCall::start(&mut turn));
            // Their slots were taken by the dead node's pods.
            for key in self.admit.parked_apps() {
                self.admit.unpark(&mut turn, self.apps.get_mut(&key).map(|app| (&key, &mut **app)));
            }
        }
        if state == MemberState::Forgotten {
            self.disobeyed.remove(name);
            // The next node with this name starts its terms from zero.
            for app in self.apps.values_mut() {
                app.terms.remove(name);
            }
        }
        if live && !was_live {
            self.wake_all(self.after_joins(now_us));
        } else if live != was_live {
            self.wake_all(now_us);
        } else {
            self.wake_active(now_us);
        }
    }

    fn after_joins(&self, now_us: u64) -> u64 {
        now_us + if self.view.roster() > SMALL_FLOCK { JOINS_US } else { 0 }
    }

    /// A node's record changed; `before` is what [`Node::standing`](crate::view::Node) was.
    pub(super) fn node_changed(&mut self, at_us: u64, name: &str, before: [bool; 3]) {
        self.recount_daemons(at_us);
        self.review_affinity(at_us);
        self.review_spreads_soon(at_us);
        if self.view.nodes.get(name).is_some_and(|node| node.standing() != before) {
            self.wake_all(at_us);
        } else {
            self.wake_active(at_us);
        }
    }

    /// Re-elects coordinators after a node joined or was lost.
    fn rerank(&mut self, now_us: u64, name: &str, live: bool) {
        // A dead coordinator has made no offer since it fell silent. In a small flock the claims
        // of its last ones have arrived by now.
        let small = self.view.roster() <= SMALL_FLOCK;
        let dead = self.view.nodes.get(name).filter(|n| n.state == Some(MemberState::Dead));
        let vacant_us = dead.filter(|_| small).map_or(now_us, |node| node.silent_us);
        let keys: Vec<AppKey> = self.apps.keys().cloned().collect();
        for key in keys {
            let Some(app) = self.apps.get_mut(&key) else { continue };
            if live {
                let rank = hash::rank(key.namespace(), key.app(), name);
                if app.winner.as_ref().is_none_or(|(best, node)| (rank, name) > (*best, node)) {
                    app.winner = Some((rank, name.to_owned()));
                }
            } else if app.winner.as_ref().is_some_and(|(_, w)| w == name) {
                app.winner = winner(&self.view, &key);
            }
            self.update_coordination(now_us, &key, vacant_us);
        }
    }

    /// Takes over or gives up an app, by its election. `vacant_us`: another node may have
    /// coordinated it until then.
    pub(super) fn update_coordination(&mut self, now_us: u64, key: &AppKey, vacant_us: u64) {
        let settle_us = self.settle_us();
        let joined = self.joined_us + settle_us;
        let Some(app) = self.apps.get_mut(key) else { return };
        let local_pod = app.winner.as_ref().is_some_and(|(_, w)| *w == self.config.node);
        // During the replay no peer is known to be alive, so this node wins every election.
        if local_pod && app.coordination.is_none() && app.generation > 0 && !self.is_replaying {
            let settle_until = joined.max(vacant_us + settle_us);
            let wake = now_us.max(settle_until);
            app.coordination = Some(Box::new(CoordinatorState {
                since_us: now_us,
                settle_until,
                wake,
                ..CoordinatorState::default()
            }));
            self.coordinated.insert(key.clone());
            self.mark(key, now_us);
        } else if !local_pod {
            self.step_down(key);
        }
    }

    /// Coordinates an app no more.
    pub(super) fn step_down(&mut self, key: &AppKey) {
        let Some(coordination) = self.apps.get_mut(key).and_then(|app| app.coordination.take())
        else {
            return;
        };
        self.coordinated.remove(key);
        self.active.remove(key);
        self.agenda.cancel(key);
        self.stepped_down.insert(key.clone());
        for p in coordination.offers.into_values() {
            self.view.release(&p.node, p.ask);
            self.in_flight -= 1;
        }
    }

    /// Deletes this node's rollout records of apps that it no longer coordinates. A record of a
    /// failed update stays until the new coordinator repeats it; otherwise that one could restart
    /// the update.
    pub(super) fn delete_own_rollouts(&mut self, now_us: u64, out: &mut Vec<Output>) {
        if !self.admit.recovered {
            return;
        }
        let me = self.config.node.clone();
        for key in std::mem::take(&mut self.stepped_down) {
            let Some(app) = self.apps.get_mut(&key).filter(|a| a.coordination.is_none()) else {
                continue;
            };
            let next = app.winner.as_ref().map(|(_, node)| node).filter(|node| **node != me);
            let said = next.and_then(|node| app.rollouts.get(node));
            let spoken = said.is_some_and(|said| {
                said.generation == app.generation
                    && (app.fault.is_empty() || !said.fault.is_empty())
            });
            let counts = |generation| match app.generation {
                // Its spec may still be on the way here.
                0 => now_us < self.joined_us + SPEC_LATE_US,
                now => now == generation,
            };
            let fault = |last: RolloutRecord| !last.fault.is_empty() && counts(last.generation);
            if !spoken && app.rollouts.get(&me).is_some_and(fault) {
                self.stepped_down.insert(key);
                continue;
            }
            let Some(last) = app.rollouts.remove(&me) else { continue };
            // A later takeover continues from this term.
            app.observe_term(last.term, &me);
            out.push(Output::Delete { key: rollout_key(key.namespace(), key.app(), &me) });
            out.push(Output::Event(Event::SteppedDown { app: key.to_string() }));
        }
    }

    /// Recomputes the hold on starts.
    pub(super) fn hold(&mut self, now_us: u64, out: &mut Vec<Output>) {
        self.tiebreaker.poll(now_us, self.view.live(), self.view.voters(), out);
        self.guard.tie_broken = self.tiebreaker.breaks_tie(now_us);
        if self.roll_call.take_if(|call| call.is_complete()).is_some() {
            self.guard.survivors_answered = true;
        }
        let alone = !self.met && !self.config.bootstrap && !self.guard.tie_broken;
        let hold = if alone {
            Some((Hold::Alone, None))
        } else {
            self.guard.hold(&self.config, now_us, self.view.live(), self.view.voters())
        };
        self.held_until = hold.and_then(|(_, until)| until.or_else(|| self.view.voters_until()));
        let hold = hold.map(|(hold, _)| hold);
        self.held_since = hold.and(self.held_since.or(Some(now_us)));
        if self.hold.is_some() {
            self.held_us = now_us;
        }
        if self.hold != hold {
            // A hold that goes on only has other numbers.
            let goes_on = self.hold.is_some() && hold.is_some();
            self.hold = hold;
            self.held = hold.map(|hold| hold.to_string());
            out.push(Output::Event(Event::Held { reason: hold }));
            self.wake_active(if goes_on { self.after_joins(now_us) } else { now_us });
        }
    }
}
