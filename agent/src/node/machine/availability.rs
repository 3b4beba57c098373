//! Cordons, drains, and orders for power that wait for the disruption gate.

use events::Event;
use initd::init::link::ToInit;
use initd::machine::Power;
use sched::Departure;
use tokio::sync::oneshot;
use wiring::availability::{Request, Wish};

use super::Machine;
use crate::node::outbox::Effect;
use crate::node::{Cluster, Error, Outbox};

/// An order for power waits this long for the gate.
const POWER_WAIT_MS: u64 = 300_000;

impl Machine {
    fn apply_availability(&mut self, out: &mut Outbox) {
        let is_going = self.shutdown.moves_away();
        let departure = if is_going { Departure::SHUTDOWN } else { self.availability.departure() };
        out.push(Effect::Depart(departure));
        out.push(Effect::Drain(self.is_evicting() || self.in_maintenance() || is_going));
        out.republish();
    }

    /// Restores a cordon or drain from this node's record of before the restart.
    pub(crate) fn restore_availability(&mut self, cluster: &Cluster, out: &mut Outbox) {
        let Some(record) = cluster.nodes.get(cluster.name()) else { return };
        if record.boot < cluster.boot() && self.availability.restore(record) {
            let availability = record.availability.clone();
            out.event("machine", Event::AvailabilityRestored { availability });
            self.apply_availability(out);
        }
    }

    /// Cordons or drains this node; an empty wish uncordons it. Returns whether it is shutting down
    /// all the same.
    pub(crate) fn set_availability(
        &mut self,
        wanted: &client::types::Availability,
        cluster: &Cluster,
        out: &mut Outbox,
    ) -> Result<bool, Error> {
        let invalid = || Error::InvalidAvailability { text: wanted.wish.clone() };
        let request = Request {
            wish: Wish::by_name(&wanted.wish).ok_or_else(invalid)?,
            away_ms: wanted.away_s.unwrap_or(0).saturating_mul(1000),
            lease_ms: wanted.lease_s.map(|seconds| seconds.saturating_mul(1000)),
            is_forced: wanted.force,
            is_retiring: wanted.retire,
        };
        if !self.shutdown.moves_away() {
            self.change_availability(request, cluster, out);
        } else if request.wish != Wish::Reboot {
            // It is for the next agent. Whoever has shut the node down has planned its absence.
            let reboot = reboot_request(true, cluster);
            self.change_availability(request, cluster, out);
            self.availability.set(cluster.clock.now_us(), cluster.clock.wall_ms(), reboot);
        }
        Ok(self.shutdown.moves_away())
    }

    fn change_availability(&mut self, request: Request, cluster: &Cluster, out: &mut Outbox) {
        let before = self.availability.wish();
        self.availability.set(cluster.clock.now_us(), cluster.clock.wall_ms(), request);
        self.availability_changed(before, out);
    }

    fn availability_changed(&mut self, before: Wish, out: &mut Outbox) {
        match self.availability.wish() {
            wish if wish == before => {}
            Wish::Uncordon => out.event("machine", Event::NodeUncordoned {}),
            Wish::Cordon => out.event("machine", Event::NodeCordoned {}),
            Wish::Drain | Wish::Reboot => out.event("machine", Event::NodeDraining {}),
        }
        self.due_power.take_if(|_| !self.availability.is_due_to_reboot());
        self.apply_availability(out);
    }

    /// Ends leases and plans whose time is over, and carries out an order that has waited.
    pub(super) fn check_availability(&mut self, cluster: &Cluster, out: &mut Outbox) {
        if !self.shutdown.serves() {
            return;
        }
        let (before, was_due) = (self.availability.wish(), self.due_power.is_some());
        if self.availability.expire(cluster.clock.now_us(), cluster.clock.wall_ms()) {
            self.availability_changed(before, out);
        }
        let own = cluster.sched.record_of(cluster.name());
        if let Some(own) = own.filter(|_| was_due && self.due_power.is_none()) {
            out.event("machine", Event::PowerRequestExpired { reason: own.waits_for.clone() });
        }
        self.power_if_cleared(cluster, out);
    }

    /// Takes an order to stop the machine, and asks the gate.
    pub(crate) fn order_power(
        &mut self,
        power: &str,
        is_forced: bool,
        cluster: &Cluster,
        out: &mut Outbox,
    ) -> Result<(), Error> {
        let power = match Power::by_word(power) {
            Some(power @ (Power::Off | Power::Reboot | Power::Halt)) => power,
            _ => return Err(Error::InvalidPowerAction { text: power.into() }),
        };
        // PID 1 takes a second request as an order to kill the pods at once.
        if self.shutdown.moves_away() {
            return Err(Error::ShuttingDown { node: cluster.name().into() });
        }
        self.require_init(cluster)?;
        self.change_availability(reboot_request(is_forced, cluster), cluster, out);
        self.due_power = Some(power);
        Ok(())
    }

    /// Asks PID 1 to stop the machine, if that is ordered and cleared. The channel carries its
    /// refusal, if any.
    pub(crate) fn power_if_cleared(
        &mut self,
        cluster: &Cluster,
        out: &mut Outbox,
    ) -> Option<oneshot::Receiver<String>> {
        let is_cleared = cluster.sched.record_of(cluster.name())?.is_cleared;
        let power = self.due_power.take_if(|_| is_cleared && !self.shutdown.moves_away())?;
        self.request(&ToInit::Power(power), power, cluster, out).ok()
    }
}

/// The request behind an order for power. It keeps the absence that is planned now.
fn reboot_request(is_forced: bool, cluster: &Cluster) -> Request {
    let until_ms = cluster.sched.record_of(cluster.name()).map_or(0, |own| own.away_until_ms);
    let away_ms = until_ms.saturating_sub(cluster.clock.wall_ms());
    let (wish, lease_ms) = (Wish::Reboot, Some(POWER_WAIT_MS));
    Request { wish, away_ms, lease_ms, is_forced, is_retiring: false }
}
