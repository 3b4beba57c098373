//! What operators want of a node: a cordon or a drain, a reboot on top of that, and how long its
//! absence is planned (ADR 051). No IO.

use sched::record::{CORDON, DRAIN, REBOOT};
use sched::{Departure, NodeRecord};

/// An operator's request. Times are durations from now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Request {
    pub wish: Wish,
    /// The planned absence; 0 for none.
    pub away_ms: u64,
    /// A reboot is withdrawn after this time unless it is repeated. `None`: never.
    pub lease_ms: Option<u64>,
    /// Disruption budgets are ignored.
    pub is_forced: bool,
    /// The drained node will be removed.
    pub is_retiring: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Wish {
    #[default]
    Uncordon,
    Cordon,
    Drain,
    /// A drain that leaves volumes, asks the gate, and ends with the agent.
    Reboot,
}

impl Wish {
    /// Its name in the API and in [`NodeRecord::availability`].
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Uncordon => "",
            Self::Cordon => CORDON,
            Self::Drain => DRAIN,
            Self::Reboot => REBOOT,
        }
    }

    #[must_use]
    pub fn by_name(name: &str) -> Option<Self> {
        [Self::Uncordon, Self::Cordon, Self::Drain, Self::Reboot]
            .into_iter()
            .find(|wish| wish.name() == name)
    }
}

/// The cordon or drain, which outlives the agent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Cordon {
    wish: Wish,
    /// By the wall clock; 0 for none.
    planned_until_ms: u64,
    is_forced: bool,
    is_retiring: bool,
    /// An earlier agent has stopped the pods for it.
    is_vacated: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Reboot {
    /// By the monotonic clock.
    expires_us: u64,
    away_until_ms: u64,
    is_forced: bool,
}

/// A node's availability. After each change the caller feeds [`evicts`](Self::evicts) and
/// [`departure`](Self::departure) to the scheduler, and publishes the node's record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Availability {
    /// `None` until it is set or restored.
    standing: Option<Cordon>,
    reboot: Option<Reboot>,
}

impl Availability {
    pub fn set(&mut self, now_us: u64, wall_ms: u64, request: Request) {
        let Request { wish, away_ms, lease_ms, is_forced, is_retiring } = request;
        let until_ms = if away_ms == 0 { 0 } else { wall_ms.saturating_add(away_ms) };
        if wish == Wish::Reboot {
            let lease_us = lease_ms.map_or(u64::MAX, |ms| ms.saturating_mul(1000));
            let expires_us = now_us.saturating_add(lease_us);
            let reboot = Reboot { expires_us, away_until_ms: until_ms, is_forced };
            self.reboot = (lease_us > 0).then_some(reboot);
            return;
        }
        let planned_until_ms = if wish == Wish::Uncordon { 0 } else { until_ms };
        let is_vacated = wish == Wish::Drain && until_ms > 0 && self.standing().is_vacated;
        self.standing = Some(Cordon { wish, planned_until_ms, is_forced, is_retiring, is_vacated });
        self.reboot = None;
    }

    /// Takes over the cordon or drain from the record of an earlier agent, unless one has been
    /// set since. Returns whether it did.
    pub fn restore(&mut self, record: &NodeRecord) -> bool {
        let wish = Wish::by_name(&record.availability).unwrap_or(Wish::Cordon);
        if self.standing.is_some() || matches!(wish, Wish::Uncordon | Wish::Reboot) {
            return false;
        }
        let NodeRecord { planned_until_ms, is_retiring, is_vacated, .. } = *record;
        self.standing =
            Some(Cordon { wish, planned_until_ms, is_forced: false, is_retiring, is_vacated });
        true
    }

    /// Ends a lease or a plan whose time is over. Returns whether anything has changed.
    pub fn expire(&mut self, now_us: u64, wall_ms: u64) -> bool {
        let before = *self;
        self.reboot.take_if(|reboot| reboot.expires_us <= now_us);
        if let Some(standing) = self.standing.as_mut().filter(|it| it.planned_until_ms <= wall_ms) {
            (standing.planned_until_ms, standing.is_vacated) = (0, false);
        }
        *self != before
    }

    fn standing(&self) -> Cordon {
        self.standing.unwrap_or_default()
    }

    /// The wish that others see. A cordon or drain hides a reboot, so that it outlives that.
    #[must_use]
    pub fn wish(&self) -> Wish {
        match self.standing().wish {
            Wish::Uncordon if self.is_due_to_reboot() => Wish::Reboot,
            wish => wish,
        }
    }

    #[must_use]
    pub fn is_due_to_reboot(&self) -> bool {
        self.reboot.is_some()
    }

    /// Whether its pods move away, with or without their volumes.
    #[must_use]
    pub fn evicts(&self) -> bool {
        self.standing().wish == Wish::Drain || self.is_due_to_reboot()
    }

    /// Whether its volumes move away.
    #[must_use]
    pub fn moves_volumes(&self) -> bool {
        self.standing().wish == Wish::Drain && self.standing().planned_until_ms == 0
    }

    /// What it asks of the disruption gate.
    #[must_use]
    pub fn departure(&self) -> Departure {
        let standing = self.standing();
        let is_forced = self.reboot.is_some_and(|reboot| reboot.is_forced);
        let is_planned_drain = standing.wish == Wish::Drain && standing.planned_until_ms > 0;
        match () {
            () if is_planned_drain && standing.is_vacated && !is_forced => Departure::Vacated,
            () if is_planned_drain => {
                Departure::Vacate { is_forced: is_forced || standing.is_forced }
            }
            () if self.is_due_to_reboot() => Departure::Reboot { is_forced },
            () if standing.wish == Wish::Drain && standing.is_forced => Departure::ForcedDrain,
            () => Departure::Stay,
        }
    }

    /// Fills in the node's record.
    pub fn describe(&self, record: &mut NodeRecord) {
        let Cordon { planned_until_ms, is_forced, is_retiring, .. } = self.standing();
        record.availability = self.wish().name().to_owned();
        record.planned_until_ms = planned_until_ms;
        record.away_until_ms = planned_until_ms.max(self.reboot.map_or(0, |it| it.away_until_ms));
        record.is_retiring = self.moves_volumes() && (is_retiring || is_forced);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn reboot(lease_ms: u64) -> Request {
        let lease_ms = Some(lease_ms);
        Request { wish: Wish::Reboot, away_ms: HOUR_MS, lease_ms, ..Request::default() }
    }

    fn after_restart(old: &Availability, is_vacated: bool) -> Availability {
        let (mut record, mut new) = (NodeRecord::default(), Availability::default());
        old.describe(&mut record);
        new.restore(&NodeRecord { is_vacated, ..record });
        new
    }

    #[test]
    fn a_reboot_that_is_not_repeated_leaves_the_cordon_as_it_was() {
        let mut node = Availability::default();
        node.set(0, 0, Request { wish: Wish::Cordon, ..Request::default() });
        let cordoned = node;
        node.set(0, 0, reboot(15_000));
        assert!(node.evicts() && !node.expire(14_000_000, 14_000));
        assert!(node.expire(15_000_000, 15_000));
        assert_eq!(node, cordoned);
        node.set(0, 0, reboot(15_000));
        node.set(0, 0, reboot(0));
        assert_eq!(node, cordoned);
    }

    #[test]
    fn the_plan_of_a_reboot_does_not_outlive_it() {
        let mut node = Availability::default();
        node.set(0, 0, Request { wish: Wish::Drain, ..Request::default() });
        node.set(0, 0, reboot(15_000));
        let node = after_restart(&node, false);
        assert!(node.moves_volumes() && node.departure() == Departure::Stay);
    }

    #[test]
    fn a_planned_drain_outlives_the_agent_and_then_becomes_an_ordinary_one() {
        let mut node = Availability::default();
        node.set(0, 1, Request { wish: Wish::Drain, away_ms: HOUR_MS, ..Request::default() });
        assert_eq!(after_restart(&node, false).departure(), Departure::Vacate { is_forced: false });
        let mut node = after_restart(&node, true);
        assert!(!node.expire(0, HOUR_MS) && node.evicts() && !node.moves_volumes());
        assert_eq!(node.departure(), Departure::Vacated);
        assert!(node.expire(0, HOUR_MS + 1) && node.moves_volumes());
        assert_eq!(node.departure(), Departure::Stay);
    }
}
