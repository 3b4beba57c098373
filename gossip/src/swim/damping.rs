//! Flap damping: a member that keeps dying and refuting is listed as dead until it has stayed up.
//!
//! Only the layers above see that. SWIM goes on probing the member, and those probes decide when it
//! is back. It has no message of its own, so nodes of all builds still agree on the member list.

use crate::api::Event;
use crate::member::{Member, Nid, State};
use crate::swim::{Ctx, Swim, Timer};

/// A member flaps after this many failures of one agent: a death, then deaths or suspicions, ...
const FAILURES_MIN: u8 = 3;
/// ... each within this time of the one before.
const WINDOW_US: u64 = 60_000_000;
/// With a worse local health, the fault is probably this node's.
const HEALTH_MAX: u32 = 1;

/// The recent failures of a member.
#[derive(Debug)]
pub(super) struct Flaps {
    generation: u64,
    failures: u8,
    /// That of the last failure. A suspicion and the death that follows count once.
    incarnation: u64,
    last_us: u64,
    /// The incarnation that this node is probing. A failure counts only if that gets no answer, so
    /// that no liar keeps a member out.
    verifying: Option<u64>,
    /// While it is kept out: how it is listed, and until when.
    damped: Option<(Member, u64)>,
}

impl Flaps {
    fn is_current(&self, now_us: u64) -> bool {
        self.damped.is_some() || now_us < self.last_us + WINDOW_US
    }
}

impl Swim {
    /// A member of the table as the layers above see it.
    pub(crate) fn listed<'a>(&'a self, nid: Nid, member: &'a Member) -> &'a Member {
        self.damped(nid).unwrap_or(member)
    }

    pub(crate) fn damped(&self, nid: Nid) -> Option<&Member> {
        self.flaps.get(&nid)?.damped.as_ref().map(|(member, _)| member)
    }

    /// Whether this node, in good health, has recently seen the member die. What that member has
    /// concluded about others then says more about its own link.
    pub(super) fn was_cut_off(&self, nid: Nid, now_us: u64) -> bool {
        self.flaps.get(&nid).is_some_and(|flaps| flaps.failures > 1 && flaps.is_current(now_us))
    }

    /// Reports a member's change, unless it flaps.
    pub(super) fn report_change(&mut self, nid: Nid, old: State, ctx: &mut Ctx<'_>) {
        let Some(member) = self.table.get(nid).map(|entry| entry.member.clone()) else { return };
        let now_us = ctx.now_us;
        let is_over = |flaps: &Flaps| {
            let has_ended = flaps.generation != member.generation || member.state == State::Left;
            has_ended || !flaps.is_current(now_us)
        };
        if self.flaps.get(&nid).is_some_and(is_over) {
            self.flaps.remove(&nid);
        }
        if old.is_live() && matches!(member.state, State::Suspect | State::Dead) {
            self.note_failure(nid, &member, ctx);
        }
        let has_returned = old != member.state && (member.state == State::Alive || !old.is_live());
        let flaps = self.flaps.get_mut(&nid).filter(|flaps| flaps.failures >= FAILURES_MIN);
        match flaps {
            Some(flaps) if has_returned => {
                // Unverified failures extend it only within the window.
                let until_us = now_us.min(flaps.last_us + WINDOW_US) + self.timing.damping_us;
                let listed = Member { state: State::Dead, ..member };
                let is_new = flaps.damped.replace((listed.clone(), until_us)).is_none();
                self.timers.set(until_us.max(now_us), Timer::Damping(nid));
                if is_new && old.is_live() {
                    ctx.event(Event::Member(listed.clone()));
                }
                ctx.event(Event::Flapping { member: listed, is_new });
            }
            Some(Flaps { damped: Some(_), .. }) => {}
            _ => ctx.event(Event::Member(member)),
        }
    }

    fn note_failure(&mut self, nid: Nid, member: &Member, ctx: &mut Ctx<'_>) {
        if self.health.score() > HEALTH_MAX || self.timing.damping_us == 0 {
            return;
        }
        let (Member { generation, incarnation, .. }, last_us) = (member.clone(), ctx.now_us);
        match self.flaps.get_mut(&nid) {
            Some(flaps) if flaps.incarnation != incarnation => {
                flaps.verifying = Some(incarnation);
                self.start_signed_probe(nid, ctx);
            }
            // The first death costs no probe.
            None if member.state == State::Dead => {
                self.flaps.retain(|_, flaps| flaps.is_current(last_us));
                let flaps = Flaps {
                    generation,
                    failures: 1,
                    incarnation,
                    last_us,
                    verifying: None,
                    damped: None,
                };
                self.flaps.insert(nid, flaps);
            }
            _ => {}
        }
    }

    /// Whether a member's signed probe decides if a failure counts.
    pub(super) fn is_verifying_flap(&self, nid: Nid) -> bool {
        self.flaps.get(&nid).is_some_and(|flaps| flaps.verifying.is_some())
    }

    /// Takes the result of a signed probe.
    pub(super) fn verify_flap(&mut self, nid: Nid, has_failed: bool, ctx: &mut Ctx<'_>) {
        if let Some(flaps) = self.flaps.get_mut(&nid)
            && let Some(incarnation) = flaps.verifying.take()
            && has_failed
        {
            flaps.failures = flaps.failures.saturating_add(1);
            (flaps.incarnation, flaps.last_us) = (incarnation, ctx.now_us);
            // Nodes that missed its death keep it in, as long as it refutes each suspicion in time.
            let is_unrefuted =
                |it: &Member| (it.state, it.incarnation) == (State::Suspect, incarnation);
            if flaps.damped.is_some()
                && self.table.get(nid).is_some_and(|it| is_unrefuted(&it.member))
            {
                self.declare_dead(nid, ctx);
            }
        }
    }

    pub(super) fn damping_due(&mut self, nid: Nid, ctx: &mut Ctx<'_>) {
        let Some(flaps) = self.flaps.get_mut(&nid) else { return };
        if flaps.damped.take_if(|(_, until_us)| *until_us <= ctx.now_us).is_some()
            && let Some(entry) = self.table.get(nid).filter(|entry| entry.member.state.is_live())
        {
            ctx.event(Event::Member(entry.member.clone()));
        }
    }
}
