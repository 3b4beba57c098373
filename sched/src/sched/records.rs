//! Records of the map: nodes, claims, rollouts, volume bindings.

use rand::Rng;

use super::Sched;
use crate::admit::REWRITE_US;
use crate::api::{Event, Output};
use crate::error::Error;
use crate::record::{ClaimRecord, NodeRecord, RolloutRecord, owns_id};
use crate::turn::Turn;
use crate::view::AppKey;
use crate::volume::new_log::Log;

/// Map changes that arrive within this time are handled together.
const COALESCE_US: u64 = 20_000;
/// A claim that is missing from the map stays valid this long after its node's last report. Its
/// coordinator asks more often.
const UNCONFIRMED_US: u64 = 10_000_000;
/// The delay before a duplicated slot is checked.
const TRIM_US: u64 = 300_000;
/// The interval of checks on such claims.
const UNCONFIRMED_CHECK_US: u64 = 1_000_000;

impl Sched {
    #[allow(clippy::too_many_arguments)]
    pub(super) fn record(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        key: &str,
        body: Option<&[u8]>,
        writer: &str,
        rng: &mut dyn Rng,
        out: &mut Vec<Output>,
    ) {
        let mut parts = key.split('/');
        let kind = parts.next();
        let rest = (parts.next(), parts.next(), parts.next());
        let end = parts.next();
        let result = match (kind, rest) {
            (Some("n"), (Some(node), None, None)) => {
                if node == self.config.node {
                    // Only the copy on this node's own disk counts; a peer's may be of a lost one.
                    let stored = body.filter(|_| self.is_replaying).map(NodeRecord::decode);
                    if let Some(Ok(stored)) = stored {
                        self.admit.attached = stored.attached;
                        if !stored.new_log {
                            self.polls.log = Log::Complete;
                        }
                    }
                    let mut turn = turn!(self, now_us, wall_ms, rng, out);
                    self.admit.node_record_seen(&mut turn, body);
                    return;
                }
                self.node_record(now_us, node, body, writer)
            }
            (Some("a"), (Some(node), Some(seat), None)) => match seat.parse::<u16>().map(u32::from)
            {
                // `007` is another key than `7`.
                Ok(number) if seat == format!("{number}") => {
                    if node == self.config.node && self.admit.recovered {
                        let mut turn = turn!(self, now_us, wall_ms, rng, out);
                        self.admit.claim_record_seen(&mut turn, number, body);
                        return;
                    }
                    self.claim_record(now_us, wall_ms, (node, number), body, writer, rng, out)
                }
                _ => Err(Error::InvalidSeat { text: seat.to_owned() }),
            },
            (Some("r"), (Some(namespace), Some(app), Some(node))) if end.is_none() => {
                let key = AppKey::new(namespace, app);
                let result = self.rollout_record(now_us, &key, node, body, writer);
                self.contradict(&key, node, out);
                self.learn_outcome(now_us, wall_ms, &key, rng, out);
                self.follow_listed_stops(now_us, wall_ms, Some(&key), rng, out);
                result
            }
            (Some("d"), (Some(node), Some(namespace), Some(replica))) if end.is_none() => {
                self.wake_active(now_us + COALESCE_US);
                self.view.set_binding((node, namespace, replica), body)
            }
            _ => Ok(()),
        };
        if let Err(error) = result {
            let from = writer.to_owned();
            out.push(Output::Event(Event::Malformed { from, key: Some(key.to_owned()), error }));
        }
    }

    fn node_record(
        &mut self,
        now_us: u64,
        node: &str,
        body: Option<&[u8]>,
        writer: &str,
    ) -> Result<(), Error> {
        let record = match body {
            Some(_) if writer != node => {
                return Err(Error::WrongWriter { writer: writer.to_owned() });
            }
            Some(body) => Some(NodeRecord::decode(body)?),
            None => None,
        };
        let before = self.view.nodes.get(node).map(|n| n.standing()).unwrap_or_default();
        self.view.node_record(now_us, node, record);
        self.node_changed(now_us + COALESCE_US, node, before);
        Ok(())
    }

    #[allow(clippy::too_many_arguments)]
    fn claim_record(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        (node, seat): (&str, u32),
        body: Option<&[u8]>,
        writer: &str,
        rng: &mut dyn Rng,
        out: &mut Vec<Output>,
    ) -> Result<(), Error> {
        let record = match body {
            Some(_) if writer != node => {
                return Err(Error::WrongWriter { writer: writer.to_owned() });
            }
            Some(body) => Some(ClaimRecord::decode(body)?),
            None => None,
        };
        if let Some(r) = &record {
            if (r.node.as_str(), r.seat) != (node, seat) {
                return Err(Error::WrongSeat { node: r.node.clone(), seat: r.seat });
            }
            if !owns_id(node, &r.id) {
                return Err(Error::ForeignId { node: node.to_owned(), id: r.id.clone() });
            }
        }
        let id = record.as_ref().map(|r| r.id.as_str());
        let at = now_us + COALESCE_US;
        if let Some(left) = self.view.set_seat(now_us, node, seat, id, writer == node) {
            self.claim_left(now_us, wall_ms, &left, at, rng, out);
        }
        if let Some(record) = record {
            // Only a faulty node gives a pod's id to another replica. The first claim would hold
            // its slot for ever, and only on the nodes that happened to see it.
            let is_reused = self.view.claim(&record.id).is_some_and(|known| {
                let is_same =
                    AppKey::of(&record).owns(&known.record) && known.record.slot == record.slot;
                known.record.node == node && !is_same
            });
            if is_reused {
                self.claim_gone(now_us, wall_ms, &record.id, false, at, rng, out);
            }
            self.claim_changed(now_us, record, None, at);
        }
        Ok(())
    }

    /// A claim's record, from the map or (`acked_us`) from its node itself.
    pub(super) fn claim_changed(
        &mut self,
        now_us: u64,
        mut record: ClaimRecord,
        acked_us: Option<u64>,
        at: u64,
    ) {
        let key = AppKey::of(&record);
        // Only the coordinator that made an offer looks for it; the others save the memory.
        if record.node != self.config.node && !self.is_coordinator(&key) {
            record.offer = 0;
        }
        let daemon = record.daemon;
        if !daemon && self.admit.has_slot(&key, record.slot, &record.id) {
            self.trim_at.get_or_insert(now_us + TRIM_US);
        }
        let is_awaited = record.ready || record.state.is_over();
        let news = self.view.put_claim(record, acked_us);
        self.watch_unconfirmed(now_us);
        if news || acked_us.is_some() {
            self.review_affinity(now_us);
            self.settle_later(now_us, &key);
            self.daemons_dirty |= daemon;
            if news && is_awaited {
                self.wake_dependents(&key, at);
            }
            if self.is_coordinator(&key) {
                // An overloaded coordinator must not look at all replicas for each report.
                self.mark(&key, at.max(now_us + self.view.delay_us / 2));
            }
        }
    }

    fn watch_unconfirmed(&mut self, now_us: u64) {
        if self.unconfirmed_at.is_none() && self.view.has_unconfirmed() {
            self.unconfirmed_at = Some(now_us + UNCONFIRMED_CHECK_US);
        }
    }

    /// Lets the map win over old messages. A claim that its node has not confirmed for long is
    /// dropped: the record was deleted before it arrived, and the `Gone` message was lost.
    pub(super) fn expire_unconfirmed(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        rng: &mut dyn Rng,
        out: &mut Vec<Output>,
    ) {
        if self.unconfirmed_at.is_none_or(|at| at > now_us) {
            return;
        }
        // Overloaded nodes drop questions and answers.
        let patience_us = UNCONFIRMED_US + 10 * self.view.delay_us;
        for id in self.view.stale_unconfirmed(now_us.saturating_sub(patience_us)) {
            self.claim_gone(now_us, wall_ms, &id, false, now_us, rng, out);
        }
        while let Some(record) = self.view.pop_undeleted() {
            self.claim_changed(now_us, record, None, now_us);
        }
        self.unconfirmed_at = self.view.has_unconfirmed().then_some(now_us + UNCONFIRMED_CHECK_US);
    }

    #[allow(clippy::too_many_arguments)]
    pub(super) fn claim_gone(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        id: &str,
        for_good: bool,
        at: u64,
        rng: &mut dyn Rng,
        out: &mut Vec<Output>,
    ) {
        let Some(record) = self.view.drop_claim(id, for_good) else { return };
        self.watch_unconfirmed(now_us);
        self.claim_left(now_us, wall_ms, &record, at, rng, out);
    }

    pub(super) fn claim_left(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        record: &ClaimRecord,
        at: u64,
        rng: &mut dyn Rng,
        out: &mut Vec<Output>,
    ) {
        let key = AppKey::of(record);
        self.daemons_dirty |= record.daemon;
        self.review_affinity(now_us);
        let mut turn = turn!(self, now_us, wall_ms, rng, out);
        if let Some(app) = self.apps.get_mut(&key) {
            turn.lost(app, record);
            // Its slot may have been offered to this node.
            self.admit.unpark(&mut turn, Some((&key, app)));
        }
        if self.is_coordinator(&key) {
            self.mark(&key, at);
        }
    }

    /// Stops local pods whose slots two other nodes served earlier, so that a slot has at most one
    /// duplicate, whichever node coordinates.
    pub(super) fn trim_duplicates(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        rng: &mut dyn Rng,
        out: &mut Vec<Output>,
    ) {
        if self.trim_at.is_none_or(|at| at > now_us) {
            return;
        }
        self.trim_at = None;
        let me = self.config.node.clone();
        let surplus = self.admit.surplus_duplicates(&self.view);
        if !surplus.is_empty() {
            // It may have to stay for now.
            self.trim_at = Some(now_us + UNCONFIRMED_CHECK_US);
        }
        for (key, id) in surplus {
            let mut turn = turn!(self, now_us, wall_ms, rng, out);
            if let Some(app) = self.apps.get_mut(&key) {
                self.admit.handle_stop(&mut turn, &key, app, &id, &me);
            }
        }
    }

    fn rollout_record(
        &mut self,
        now_us: u64,
        key: &AppKey,
        node: &str,
        body: Option<&[u8]>,
        writer: &str,
    ) -> Result<(), Error> {
        if body.is_some() && writer != node {
            return Err(Error::WrongWriter { writer: writer.to_owned() });
        }
        let record = body.map(RolloutRecord::decode).transpose()?;
        let local_pod = node == self.config.node;
        let Some(app) = self.app(key) else { return Ok(()) };
        if local_pod
            && let Some(coordination) = app.coordination.as_mut().filter(|l| l.written.is_some())
        {
            // Only this node writes it: this is its last write, or something older that came back.
            coordination.rewrite_at = match coordination.written == record {
                true => None,
                false => coordination.rewrite_at.or(Some(now_us + REWRITE_US)),
            };
            self.mark(key, now_us + REWRITE_US);
            return Ok(());
        }
        let coordinates = app.winner.as_ref().is_some_and(|(_, winner)| winner == node);
        let scaled = record.as_ref().and_then(|record| record.scaled);
        if let Some(scaled) = scaled.filter(|_| (coordinates && !local_pod) || app.scaled.is_none())
        {
            app.scale_to(scaled);
        }
        match record {
            Some(record) => app.rollouts.insert(node, &record),
            None => drop(app.rollouts.remove(node)),
        }
        if local_pod {
            self.stepped_down.insert(key.clone());
        }
        self.learn_completions(key);
        self.view.changes.touch(key);
        self.catalog(now_us, key);
        Ok(())
    }
}
