//! Handles answers to offers, and claims that vanish.

use super::{REFUSED_MS, TRIES_MAX};
use crate::api::Event;
use crate::app::App;
use crate::msg::{Free, Refusal};
use crate::record::ClaimRecord;
use crate::turn::Turn;
use crate::view::AppKey;

/// A slot is offered again this long after a node began to evict pods for it, milliseconds.
const EVICTION_MS: u64 = 300;

/// A pod that vanishes says little about its app, and one node can make that happen at will.
const LOST_BACKOFF_MAX_MS: u64 = 2_000;

impl Turn<'_> {
    /// A node took a slot.
    pub(crate) fn accepted(
        &mut self,
        key: &AppKey,
        app: &mut App,
        offer: u64,
        record: &ClaimRecord,
    ) {
        let Some(mut coordination) = app.coordination.take() else { return };
        let found = coordination.offers.iter().find(|(_, p)| p.id == offer).map(|(slot, _)| *slot);
        if let Some(slot) = found {
            self.drop_offer(&mut coordination, slot);
            coordination.slots.entry(slot).or_default().preferred = None;
            let node = record.node.clone();
            self.event(Event::Placed { app: key.to_string(), slot, node });
        }
        app.coordination = Some(coordination);
    }

    /// A node refused a slot.
    pub(crate) fn refused(
        &mut self,
        key: &AppKey,
        app: &mut App,
        from: &str,
        offer: u64,
        reason: &Refusal,
        _free: Free,
    ) {
        if let Refusal::StaleTerm { term } = reason {
            self.outranked(app, *term);
        }
        let Some(mut coordination) = app.coordination.take() else { return };
        let found = coordination.offers.iter().find(|(_, p)| p.id == offer).map(|(slot, _)| *slot);
        if let Some(slot) = found {
            self.drop_offer(&mut coordination, slot);
            let history = coordination.slots.entry(slot).or_default();
            if *reason == Refusal::Preempting {
                (history.preferred, history.not_before) =
                    (Some(from.to_owned()), self.after(EVICTION_MS));
                app.coordination = Some(coordination);
                return;
            }
            if !matches!(reason, Refusal::StaleTerm { .. }) {
                let until = self.after(REFUSED_MS);
                coordination.avoid.insert(from.to_owned(), until);
            }
            let history = coordination.slots.entry(slot).or_default();
            history.refused += 1;
            if history.refused.is_multiple_of(TRIES_MAX) {
                history.not_before = self.now_us + self.jitter_us(self.config.backoff_ms);
            }
            let (node, reason) = (from.to_owned(), reason.clone());
            self.event(Event::Refused { app: key.to_string(), slot, node, reason });
        }
        app.coordination = Some(coordination);
    }

    /// A node knows a higher term of this coordinator, from before it lost its state: continues
    /// above that.
    pub(crate) fn outranked(&mut self, app: &mut App, term: u64) {
        let me = self.me().to_owned();
        if let Some(coordination) = &mut app.coordination
            && coordination.term != 0
            && term >= coordination.term
        {
            coordination.term = term.saturating_add(1);
            app.terms.insert(me, coordination.term);
        }
    }

    /// A claim vanished on a live node without being told to.
    pub(crate) fn lost(&mut self, app: &mut App, record: &ClaimRecord) {
        let Some(mut coordination) = app.coordination.take() else { return };
        let asked = coordination.stops.remove(&record.id).is_some()
            || coordination.failed.remove(&record.id);
        if !asked && self.view.is_live(record) {
            let history = coordination.slots.entry(record.slot).or_default();
            // The first is free: a node that rebooted quickly is no reason to wait.
            if history.lost > 0 {
                let ms =
                    super::backoff_ms(self.config.backoff_ms, LOST_BACKOFF_MAX_MS, history.lost);
                history.not_before = history.not_before.max(self.now_us + self.jitter_us(ms));
            }
            history.lost += 1;
        }
        app.coordination = Some(coordination);
    }
}
