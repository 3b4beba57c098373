//! Divides a namespace's quota among its apps.
//!
//! Every node computes the same from signed specs and claims. Running pods keep their share; the
//! rest goes to apps in the order of submission. An app's first version starts whole or waits; a
//! later one grows as far as the quota allows. Pods that surge during an update are not counted.

use compact::{BTreeMap, BTreeSet, Sort as _};

use super::{Quota, Usage};
use crate::app::App;
use crate::coordinator::is_done;
use crate::record::{ClaimRecord, ClaimState};
use crate::spec::{Kind, Spec};
use crate::status::daemon_nodes;
use crate::view::{AppKey, View};

/// What an app may do that does not fit its namespace's quota.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Restriction {
    pub(crate) reason: String,
    /// The slots that may be filled.
    pub(crate) slots: BTreeSet<u32>,
    /// They may be filled with the newest revision, not only with the one before.
    pub(crate) newest: bool,
    /// Claims that took a share which another coordinator gave away at the same time.
    pub(crate) excess: Vec<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    pub(crate) restrictions: BTreeMap<AppKey, Restriction>,
    pub(crate) reserved: Usage,
    /// The specs alone exceed the quota, so the result changes with the claims.
    pub(crate) contended: bool,
    /// No less than the specs can reserve at any step of their updates.
    upper_bound: Usage,
}

/// One app's part in the calculation.
struct Account<'a> {
    key: &'a AppKey,
    app: &'a App,
    spec: &'a Spec,
    /// Pods at a time that its spec asks for.
    pods: u32,
    /// The slots in use, lowest first.
    shares: Vec<Share>,
}

/// What the claims of one slot count for.
#[derive(Default)]
struct Share {
    slot: u32,
    usage: Usage,
    /// The claim to stop first.
    claim: String,
    /// A claim has another revision than the one in effect.
    is_outdated: bool,
    /// A claim is on a live node.
    is_live: bool,
    /// The slot was in use before this quota was set.
    predates_quota: bool,
}

/// The [`ClaimRecord::quota_revision`] of a new claim. A replacement inherits it: it takes no new
/// share.
pub(crate) fn revision_for(view: &View, key: &AppKey, slot: u32, is_daemon: bool) -> u64 {
    let Some((current, _)) = view.catalog.quotas.get(key.namespace()) else { return 0 };
    let same_slot = |r: &ClaimRecord| r.slot == slot && (!is_daemon || r.node == view.me);
    let replaced = view.claims_of(key).filter(|c| same_slot(&c.record) && counts(&c.record));
    replaced.map(|claim| claim.record.quota_revision).min().unwrap_or(*current)
}

fn counts(claim: &ClaimRecord) -> bool {
    claim.holds() && claim.state != ClaimState::Stopping
}

impl<'a> Account<'a> {
    fn new(view: &'a View, key: &'a AppKey, app: &'a App) -> Option<Self> {
        let spec = app.wanted()?;
        let pods = match spec.kind {
            Kind::Service => spec.replicas_max(),
            Kind::Daemon => daemon_nodes(view, spec),
            Kind::Cron => 1,
            Kind::Job => {
                let done = view.claims_of(key).filter(|c| is_done(view, app, &c.record));
                let left = spec.replicas.saturating_sub(done.count() as u32);
                left.min(spec.parallelism.unwrap_or(u32::MAX))
            }
        };
        Some(Self { key, app, spec, pods, shares: Vec::new() })
    }

    /// Claims on dead nodes count: their slots are about to be filled again.
    fn read_claims(&mut self, view: &'a View, quota_revision: u64) {
        let mut shares = BTreeMap::<_, Share>::new();
        for claim in view.claims_of(self.key) {
            let r = &claim.record;
            if !counts(r) || (self.spec.kind == Kind::Service && r.slot >= self.pods) {
                continue;
            }
            let mut revisions = self.app.newest.iter().chain(&self.app.fallback);
            let revision = revisions.find(|revision| revision.template == r.template);
            let usage = revision.map_or_else(|| Usage::of_claim(r), |v| Usage::of_pod(&v.spec));
            let node = if r.daemon { r.node.clone() } else { String::new() };
            let share = shares.entry((r.slot, node)).or_default();
            let is_live = view.is_live(r);
            if share.claim.is_empty() || (is_live && !share.is_live) {
                share.claim.clone_from(&r.id);
            }
            share.slot = r.slot;
            share.usage.at_least(&usage);
            share.is_live |= is_live;
            share.is_outdated |= !self.app.is_current(r);
            // Generations and the quota's revision are both the time of signing.
            share.predates_quota |=
                r.generation <= quota_revision && r.quota_revision != quota_revision;
        }
        self.shares = shares.into_values().collect();
    }

    fn in_use(&self) -> Usage {
        total(self.shares.iter())
    }

    /// The slots of a restricted service that have a pod or may get one, and what they count for.
    fn affordable_slots(
        &self,
        may_grow: bool,
        fits: impl Fn(&Usage) -> bool,
    ) -> (BTreeSet<u32>, Usage) {
        let (live, lost): (Vec<&Share>, Vec<_>) = self.shares.iter().partition(|s| s.is_live);
        let mut slots: BTreeSet<u32> = live.iter().map(|share| share.slot).collect();
        let mut usage = total(live.into_iter());
        if !fits(&usage) {
            return (BTreeSet::new(), usage);
        }
        // While an update waits, a lost pod comes back as it was.
        let old = self.app.fallback.as_ref().filter(|_| self.is_updating() && self.app.on_trial());
        let spec = old.map_or(self.spec, |old| &old.spec);
        let end = match self.shares.last() {
            _ if old.is_none() && self.is_updating() => 0,
            _ if may_grow => self.pods.min(spec.replicas_max()),
            last => last.map_or(0, |last| last.slot),
        };
        let is_empty = |slot: &u32| self.shares.binary_search_by_key(slot, |s| s.slot).is_err();
        let pod = Usage::of_pod(spec);
        for slot in lost.iter().map(|share| share.slot).chain((0..end).filter(is_empty)) {
            let mut more = usage.clone();
            more.add(&pod, 1);
            more.addresses += u64::from(slots.is_empty());
            if !fits(&more) {
                break;
            }
            slots.insert(slot);
            usage = more;
        }
        (slots, usage)
    }

    fn is_updating(&self) -> bool {
        self.shares.iter().any(|share| share.is_outdated)
    }

    /// The most that it reserves while it changes to its spec.
    fn peak(&self) -> Usage {
        let mut peak = Usage::of_app(self.spec, self.pods);
        peak.at_least(&self.in_use());
        peak
    }
}

/// What these shares of one app count for, with the app's own address.
fn total<'a>(shares: impl ExactSizeIterator<Item = &'a Share>) -> Usage {
    let mut sum = Usage { addresses: u64::from(shares.len() > 0), ..Usage::default() };
    shares.for_each(|share| sum.add(&share.usage, 1));
    sum
}

impl Ledger {
    /// `revision` is that of the quota's record.
    pub(crate) fn new<'a>(
        view: &'a View,
        namespace: &str,
        apps: impl Iterator<Item = (&'a AppKey, &'a App)>,
        quota: &Quota,
        revision: u64,
    ) -> Self {
        let mut accounts: Vec<_> = apps.filter_map(|(k, app)| Account::new(view, k, app)).collect();
        let reserved = Usage { disk_bytes: view.volumes.bytes_of(namespace), ..Usage::default() };
        let mut ledger = Self { upper_bound: reserved.clone(), reserved, ..Self::default() };
        if accounts.iter().all(|account| ledger.add_uncontended(account, quota)) {
            accounts.iter().for_each(|account| ledger.reserved.add(&account.peak(), 1));
            return ledger;
        }
        ledger.contended = true;
        accounts.stable_sort_by_key(|account| (account.app.generation, account.key));
        accounts.iter_mut().for_each(|account| account.read_claims(view, revision));
        accounts.iter().for_each(|account| ledger.reserved.add(&account.in_use(), 1));
        let shed: Vec<_> = accounts.iter_mut().rev().map(|a| ledger.shed(a, quota)).collect();
        for (account, shed) in accounts.iter().zip(shed.into_iter().rev()) {
            if let Some(mut restriction) = ledger.grant(account, quota) {
                // Shedding a larger pod of another app may have made room again.
                let excess = shed.into_iter().filter(|s| !restriction.slots.contains(&s.slot));
                restriction.excess = excess.map(|share| share.claim).collect();
                ledger.restrictions.insert(account.key.clone(), restriction);
            }
        }
        ledger
    }

    /// Whether nothing is restricted even after this app has changed. It saves a pass over the
    /// namespace for each submission; [`Ledger::reserved`] is not kept up to date.
    pub(crate) fn absorb(&mut self, view: &View, key: &AppKey, app: &App, quota: &Quota) -> bool {
        !self.contended
            && Account::new(view, key, app).is_none_or(|new| self.add_uncontended(&new, quota))
    }

    /// Raises the upper bound by an app. False if the specs may now exceed the quota.
    fn add_uncontended(&mut self, account: &Account<'_>, quota: &Quota) -> bool {
        let Account { app, spec, pods, .. } = account;
        self.upper_bound.add(&Usage::of_app(spec, *pods), 1);
        if let Some(old) = app.fallback.as_ref().filter(|_| !app.settled) {
            self.upper_bound.add(&Usage::of_app(&old.spec, *pods), 1);
        }
        quota.missing_limit(spec).is_none() && quota.allows(&self.upper_bound)
    }

    /// Takes slots of an app off the ledger while the namespace is over its quota, highest first. A
    /// quota that is lowered stops nothing: only slots taken under this quota are shed.
    fn shed(&mut self, account: &mut Account<'_>, quota: &Quota) -> Vec<Share> {
        let mut shed = Vec::new();
        for at in (0..account.shares.len()).rev() {
            let Share { usage, predates_quota, .. } = &account.shares[at];
            if *predates_quota || !quota.is_exceeded_by(&self.reserved, usage) {
                continue;
            }
            self.reserved.subtract(usage);
            shed.push(account.shares.remove(at));
            self.reserved.addresses -= u64::from(account.shares.is_empty());
        }
        shed
    }

    /// Reserves what an app wants beyond its running pods, or as much of it as it may have.
    fn grant(&mut self, account: &Account<'_>, quota: &Quota) -> Option<Restriction> {
        let Account { spec, shares, pods, .. } = account;
        let (in_use, peak) = (account.in_use(), account.peak());
        self.reserved.subtract(&in_use);
        let missing = quota.missing_limit(spec).filter(|_| *pods > 0);
        let Some(cause) = missing.clone().or_else(|| quota.shortfall(&self.reserved, &peak)) else {
            self.reserved.add(&peak, 1);
            return None;
        };
        let has_run = !shares.is_empty() || spec.version > 1;
        let (slots, mut usage) = if spec.kind == Kind::Service && has_run {
            let fits = |usage: &Usage| quota.shortfall(&self.reserved, usage).is_none();
            account.affordable_slots(missing.is_none(), fits)
        } else {
            Default::default()
        };
        usage.at_least(&in_use);
        self.reserved.add(&usage, 1);
        let namespace = &spec.namespace;
        let reason = format!(
            "blocked by the quota of namespace {namespace}: {cause}; see `quelea flock quota ls`"
        );
        Some(Restriction { reason, slots, newest: !account.is_updating(), excess: Vec::new() })
    }
}

#[cfg(test)]
mod tests;
