//! Keeps the ledger of each namespace that has a quota, and stops pods that exceed it.

use compact::BTreeMap;
use rand::Rng;
use serde::{Deserialize, Serialize};

use super::Sched;
use crate::api::{Event, Output};
use crate::app::App;
use crate::quota::ledger::{Ledger, Restriction};
use crate::quota::{Quota, Usage};
use crate::turn::Turn;
use crate::view::AppKey;

/// A ledger that depends on claims is computed anew at this interval, microseconds.
const REVIEW_US: u64 = 1_000_000;
/// A pod is stopped after it has been in excess for this long, microseconds: the deletion that made
/// room for it may still be on its way to this node.
const EXCESS_US: u64 = 5_000_000;

#[derive(Debug, Default)]
pub(super) struct Quotas {
    /// By namespace; computed on demand.
    ledgers: BTreeMap<String, Ledger>,
    /// Claims of this node, and since when they have been in excess.
    excess: BTreeMap<String, u64>,
    pub(super) review_at: Option<u64>,
}

/// What a namespace has reserved, and its quota.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NamespaceStatus {
    pub namespace: String,
    pub quota: Option<Quota>,
    pub reserved: Usage,
    /// The part of its disk space that old copies and unused volumes hold.
    pub retained_bytes: u64,
    /// Apps that the quota holds back.
    pub waiting: Vec<String>,
}

impl Sched {
    pub(super) fn set_quota(&mut self, now_us: u64, namespace: &str, quota: Option<(u64, Quota)>) {
        match quota {
            Some(quota) => self.view.catalog.quotas.insert(namespace.to_owned(), quota),
            None => self.view.catalog.quotas.remove(namespace),
        };
        self.drop_ledger(now_us, namespace);
        self.wake_all(now_us);
    }

    /// What an app counts for may have changed.
    pub(super) fn recount(&mut self, now_us: u64, key: &AppKey) {
        let namespace = key.namespace();
        if let Some(ledger) = self.quotas.ledgers.get_mut(namespace)
            && let Some((_, quota)) = self.view.catalog.quotas.get(namespace)
            && self.apps.get(key).is_some_and(|app| ledger.absorb(&self.view, key, app, quota))
        {
            return;
        }
        self.drop_ledger(now_us, namespace);
    }

    pub(super) fn drop_ledger(&mut self, now_us: u64, namespace: &str) {
        self.quotas.ledgers.remove(namespace);
        if self.view.catalog.quotas.contains_key(namespace) {
            self.quotas.review_at.get_or_insert(now_us + REVIEW_US);
        }
    }

    /// The nodes changed, and with them what daemons count for.
    pub(super) fn recount_daemons(&mut self, now_us: u64) {
        for key in self.view.catalog.daemons().clone() {
            self.recount(now_us, &key);
        }
    }

    pub(super) fn apps_of<'a>(
        &'a self,
        namespace: &'a str,
    ) -> impl Iterator<Item = (&'a AppKey, &'a App)> {
        let apps = self.apps.range(AppKey::new(namespace, "")..);
        apps.take_while(move |(key, _)| key.namespace() == namespace)
            .map(|(key, app)| (key, &**app))
    }

    pub(super) fn compute_ledger(&self, namespace: &str) -> Ledger {
        let unlimited = (0, Quota::default());
        let (revision, quota) = self.view.catalog.quotas.get(namespace).unwrap_or(&unlimited);
        Ledger::new(&self.view, namespace, self.apps_of(namespace), quota, *revision)
    }

    fn ledger(&mut self, namespace: &str) -> Option<&Ledger> {
        self.view.catalog.quotas.get(namespace)?;
        if !self.quotas.ledgers.contains_key(namespace) {
            self.quotas.ledgers.insert(namespace.to_owned(), self.compute_ledger(namespace));
        }
        self.quotas.ledgers.get(namespace)
    }

    /// How its namespace's quota holds an app back.
    pub(super) fn restriction(&mut self, key: &AppKey) -> Option<Restriction> {
        self.ledger(key.namespace())?.restrictions.get(key).cloned()
    }

    /// The same for a spec that is not submitted yet, in words.
    pub(crate) fn restriction_of(&self, key: &AppKey, app: &App) -> Option<String> {
        let (revision, quota) = self.view.catalog.quotas.get(key.namespace())?;
        let others = self.apps_of(key.namespace()).filter(|(other, _)| *other != key);
        let apps = others.chain([(key, app)]);
        let mut ledger = Ledger::new(&self.view, key.namespace(), apps, quota, *revision);
        ledger.restrictions.remove(key).map(|restriction| restriction.reason)
    }

    pub(super) fn review_quotas(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        rng: &mut dyn Rng,
        out: &mut Vec<Output>,
    ) {
        if self.quotas.review_at.take_if(|at| *at <= now_us).is_none() {
            return;
        }
        self.quotas.ledgers.retain(|_, ledger| !ledger.contended);
        let mut excess = Vec::new();
        for namespace in self.view.catalog.quotas.keys().cloned().collect::<Vec<_>>() {
            let Some(ledger) = self.ledger(&namespace).filter(|l| l.contended) else { continue };
            excess.extend(ledger.restrictions.values().flat_map(|r| &r.excess).cloned());
            self.quotas.review_at = Some(now_us + REVIEW_US);
        }
        self.daemons_dirty = true;
        // A node that may be cut off has no current view of the claims.
        excess.retain(|id| self.hold.is_none() && self.admit.local_pods.contains_key(id));
        let known = std::mem::take(&mut self.quotas.excess);
        for id in excess {
            let since_us = known.get(&id).copied().unwrap_or(now_us);
            if now_us < since_us + EXCESS_US {
                self.quotas.excess.insert(id, since_us);
            } else if let Some(record) =
                self.admit.local_pods.get(&id).map(|local_pod| &local_pod.record)
            {
                let (app, slot) = (AppKey::of(record).to_string(), record.slot);
                out.push(Output::Event(Event::OverQuota { app, slot }));
                let mut turn = turn!(self, now_us, wall_ms, rng, out);
                self.admit.stop(&mut turn, &id);
            }
        }
    }

    /// Every namespace with an app or a quota.
    #[must_use]
    pub fn namespaces(&self) -> Vec<NamespaceStatus> {
        let quotas = &self.view.catalog.quotas;
        let of_apps = self.view.catalog.iter().map(|(key, _)| key.namespace());
        let names: compact::BTreeSet<&str> =
            of_apps.chain(quotas.keys().map(String::as_str)).collect();
        let status = |namespace: &str| {
            let ledger = self.compute_ledger(namespace);
            let disk = self.disk_account_with(namespace, &ledger);
            NamespaceStatus {
                namespace: namespace.to_owned(),
                quota: quotas.get(namespace).map(|(_, quota)| quota.clone()),
                reserved: Usage { disk_bytes: disk.used_bytes, ..ledger.reserved },
                retained_bytes: disk.retained_bytes,
                waiting: ledger.restrictions.into_keys().map(|key| key.app().to_owned()).collect(),
            }
        };
        names.into_iter().map(status).collect()
    }
}
