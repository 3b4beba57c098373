//! Divides a namespace's quota among its apps.
//!
//! Every node computes the same from signed specs and claims. Running pods keep their share; the
//! rest goes to apps in the order of submission. An app's first version starts whole or waits; a
//! later one grows as far as the quota allows. Pods that surge during an update are not counted.

use std::collections::BTreeMap;

use super::{Quota, Usage};
use crate::app::App;
use crate::coordinator::is_done;
use crate::record::ClaimState;
use crate::spec::{Kind, Spec};
use crate::status::daemon_nodes;
use crate::view::{AppKey, View};

/// What an app may do that does not fit its namespace's quota.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Restriction {
    pub(crate) reason: String,
    /// Slots below this may be filled.
    pub(crate) slots: u32,
    /// They may be filled with the newest revision, not only with the one before.
    pub(crate) newest: bool,
    /// Claims that were admitted while the coordinator had not seen an earlier submission.
    pub(crate) excess: Vec<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    pub(crate) restrictions: BTreeMap<AppKey, Restriction>,
    pub(crate) reserved: Usage,
    /// The specs alone exceed the quota, so the result changes with the claims.
    pub(crate) contended: bool,
}

/// One app's part in the calculation.
struct Account<'a> {
    key: &'a AppKey,
    app: &'a App,
    spec: &'a Spec,
    /// Pods at a time that its spec asks for.
    pods: u32,
    /// One claim for each slot in use, lowest slot first, with what it counts for.
    claims: Vec<(SlotHolder, Usage)>,
}

/// What the calculation needs of a claim.
struct SlotHolder {
    id: String,
    slot: u32,
    generation: u64,
    is_current: bool,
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
        Some(Self { key, app, spec, pods, claims: Vec::new() })
    }

    /// Claims on dead nodes count: their slots are about to be filled again.
    fn read_claims(&mut self, view: &'a View) {
        let mut slots = BTreeMap::new();
        for claim in view.claims_of(self.key) {
            let r = &claim.record;
            let wanted = self.spec.kind != Kind::Service || r.slot < self.pods;
            if r.holds() && r.state != ClaimState::Stopping && wanted {
                let mut revisions = self.app.newest.iter().chain(&self.app.fallback);
                let revision = revisions.find(|revision| revision.template == r.template);
                let usage = revision.map_or_else(|| Usage::of_claim(r), |v| Usage::of_pod(&v.spec));
                let slot = (r.slot, if r.daemon { r.node.clone() } else { String::new() });
                let is_current = self.app.is_current(r);
                let holder = || SlotHolder {
                    id: r.id.clone(),
                    slot: r.slot,
                    generation: r.generation,
                    is_current,
                };
                let (kept, most) =
                    slots.entry(slot).or_insert_with(|| (holder(), Usage::default()));
                most.at_least(&usage);
                if !is_current {
                    *kept = holder();
                }
            }
        }
        self.claims = slots.into_values().collect();
    }

    fn in_use(&self) -> Usage {
        let mut sum = Usage { addresses: u64::from(!self.claims.is_empty()), ..Usage::default() };
        self.claims.iter().for_each(|(_, usage)| sum.add(usage, 1));
        sum
    }

    /// The most that it reserves while it changes to so many pods of its spec.
    fn peak(&self, pods: u32) -> Usage {
        let mut peak = Usage::of_app(self.spec, pods);
        peak.at_least(&self.in_use());
        peak
    }
}

impl Ledger {
    /// `revision` is that of the quota's record.
    pub(crate) fn new<'a>(
        view: &'a View,
        apps: impl Iterator<Item = (&'a AppKey, &'a App)>,
        quota: &Quota,
        revision: u64,
    ) -> Self {
        let mut accounts: Vec<_> = apps.filter_map(|(k, app)| Account::new(view, k, app)).collect();
        let (mut ledger, mut upper_bound) = (Self::default(), Usage::default());
        for account in &accounts {
            let usage = Usage::of_app(account.spec, account.pods);
            ledger.reserved.add(&usage, 1);
            upper_bound.add(&usage, 1);
            if let Some(old) = account.app.fallback.as_ref().filter(|_| !account.app.settled) {
                upper_bound.add(&Usage::of_app(&old.spec, account.pods), 1);
            }
        }
        let limited = accounts.iter().all(|a| quota.missing_limit(a.spec).is_none());
        if limited && quota.allows(&upper_bound) {
            return ledger;
        }
        ledger = Self { contended: true, ..Self::default() };
        accounts.sort_by_key(|account| (account.app.generation, account.key));
        accounts.iter_mut().for_each(|account| account.read_claims(view));
        accounts.iter().for_each(|account| ledger.reserved.add(&account.in_use(), 1));
        let mut excess: Vec<Vec<String>> =
            accounts.iter_mut().rev().map(|a| ledger.shed(a, quota, revision)).collect();
        for account in &accounts {
            let excess = excess.pop().unwrap_or_default();
            if let Some(restriction) = ledger.grant(account, quota) {
                let restriction = Restriction { excess, ..restriction };
                ledger.restrictions.insert(account.key.clone(), restriction);
            }
        }
        ledger
    }

    /// Takes pods of an app off the ledger while the namespace is over its quota. A quota that is
    /// lowered stops nothing: only pods of a submission made under this quota are shed.
    fn shed(&mut self, account: &mut Account<'_>, quota: &Quota, revision: u64) -> Vec<String> {
        let generation = account.app.generation;
        let mut shed = Vec::new();
        while generation > revision
            && let Some((claim, usage)) = account.claims.last()
            && claim.generation == generation
            && quota
                .lines(&self.reserved)
                .zip(quota.lines(usage))
                .any(|(all, own)| all.amount > all.limit && own.amount > 0)
        {
            shed.push(claim.id.clone());
            self.reserved.subtract(usage);
            account.claims.pop();
            self.reserved.addresses -= u64::from(account.claims.is_empty());
        }
        shed
    }

    /// Reserves what an app wants beyond its running pods, or as much of it as it may have.
    fn grant(&mut self, account: &Account<'_>, quota: &Quota) -> Option<Restriction> {
        let Account { spec, claims, pods, .. } = account;
        self.reserved.subtract(&account.in_use());
        let missing = quota.missing_limit(spec).filter(|_| *pods > 0);
        let shortfall = |pods: u32| quota.shortfall(&self.reserved, &account.peak(pods));
        let Some(cause) = missing.clone().or_else(|| shortfall(*pods)) else {
            self.reserved.add(&account.peak(*pods), 1);
            return None;
        };
        let updating = claims.iter().any(|(claim, _)| !claim.is_current);
        let in_use = claims.last().map_or(0, |(claim, _)| claim.slot + 1);
        let has_run = in_use > 0 || spec.version > 1;
        let slots = match spec.kind {
            Kind::Service if updating || missing.is_some() => in_use,
            Kind::Service if has_run => {
                let counts: Vec<u32> = (1..*pods).collect();
                counts.partition_point(|pods| shortfall(*pods).is_none()) as u32
            }
            _ => 0,
        };
        self.reserved.add(&account.peak(if updating { 0 } else { slots }), 1);
        let namespace = &spec.namespace;
        let reason = format!(
            "the quota of namespace {namespace} does not allow it: {cause}; see `quelea quota ls`"
        );
        Some(Restriction { reason, slots, newest: !updating, excess: Vec::new() })
    }
}
