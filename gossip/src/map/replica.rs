//! One node's replica of the map: local writes, and validating and merging remote records.

mod absences;
mod anti_entropy;
mod backlog;
mod broadcast;
mod pull;
mod tree;

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::VecDeque;
use std::sync::Arc;

use compact::{BTreeMap, BTreeSet};
use rand::Rng;

use crate::api::{Event, Expect, Output, Persist};
use crate::config::{Limits, Timing};
use crate::error::Error;
use crate::map::packed::Codec;
use crate::map::record::{self, Record};
use crate::map::store::{MergeOutcome, Store, key_hash};
use crate::member::Nid;
use crate::message::Item;
use crate::outbox::{Dest, Outbox};
use crate::swim::table::Table;
use crate::timers::Timers;
use crate::trust::{Delivery, Trust};

use absences::Absences;
use backlog::Backlog;
use broadcast::Broadcast;
use pull::{Pull, PullRequest};
use tree::Tree;

const EXPIRE_INTERVAL_US: u64 = 60_000_000;
/// A peer with this uptime is assumed to have the current map.
const SETTLED_S: u64 = 3600;
/// Upper bound on revisions, so that incrementing cannot overflow.
const REV_MAX: u64 = 1 << 62;

/// Record signatures verified per `CHECK_SLOT_US`: half a core at 90 µs each.
const CHECKS_MAX: u32 = 550;
const CHECK_SLOT_US: u64 = 100_000;
/// Records deferred until their dependencies arrive. Anti-entropy recovers any excess.
const DEFERRED_MAX: usize = 256;
/// Submitted records that are tracked. An untracked one gets no [`Event::Superseded`].
const SUBMITTED_MAX: usize = 1024;

/// The context of one step of the map.
pub(crate) struct MapCtx<'a> {
    pub(crate) now_us: u64,
    pub(crate) wall_ms: u64,
    pub(crate) rng: &'a mut dyn Rng,
    pub(crate) net: &'a mut Outbox,
    pub(crate) out: &'a mut Vec<Output>,
    pub(crate) table: &'a Table,
    /// How much later than usual timers and acks are.
    pub(crate) excess_us: u64,
    /// Datagrams are waiting to be read.
    pub(crate) has_unread: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    Flush,
    AntiEntropy,
    Pull(u64),
    Backlog,
    Expire,
}

/// How a record reached this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    Local,
    /// Signed by an operator and submitted at this node.
    Submitted,
    /// By broadcast, so other nodes may lack it too.
    Broadcast,
    /// By anti-entropy, so other nodes probably have it.
    Repair,
}

/// That, and the peer that sent it.
type Arrival = (Source, Option<Nid>);

/// The outcome of [`Replica::accept`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AcceptOutcome {
    New,
    /// This version or a newer one is already stored.
    Known,
    /// The writer or the map is over quota.
    Full,
    /// The writer may not write the key, or the signature is invalid.
    Untrusted,
    /// The verification rate limit was reached; the signature was not checked.
    RateLimited,
    /// Deferred until the records that it depends on arrive.
    Deferred,
}

/// An anti-entropy round, delayed in case broadcasts make it unnecessary.
#[derive(Debug, Clone, Copy)]
struct AntiEntropy {
    dest: Dest,
    at_us: u64,
    root: u64,
}

/// The map of one node and its replication state.
#[derive(Debug)]
pub(crate) struct Replica {
    store: Store,
    me: Arc<str>,
    timing: Timing,
    timers: Timers<Timer>,
    broadcasts: BTreeMap<u64, Broadcast>,
    /// Key hashes of the records still to be pushed, oldest first.
    fresh: VecDeque<u64>,
    tree: Tree,
    flush_at: Option<u64>,
    flushed_us: u64,
    pushed_us: u64,
    backlog: Backlog,
    pulls: BTreeMap<u64, Pull>,
    waiting: BTreeMap<u64, PullRequest>,
    compare: Option<AntiEntropy>,
    compare_after_us: u64,
    compare_wait_us: u64,
    compared_root: u64,
    compared_view: u32,
    skipped: u32,
    /// Records that anti-entropy has brought since its last round.
    repaired: usize,
    /// A peer has reported the same root hash since this node started.
    pub(crate) has_matched_peer: bool,
    serve_slot: u64,
    served_bytes: usize,
    /// The versions that were restored after an absence longer than the tombstone lifetime.
    too_old: Vec<Item>,
    absences: Absences,
    /// Writers already reported as over quota.
    over_quota: BTreeSet<Arc<str>>,
    trust: Arc<dyn Trust>,
    /// Records that await their dependencies, by key hash.
    deferred: BTreeMap<u64, (Record, Source)>,
    /// Writers whose keys were replaced or revoked, according to the restored records.
    replaced: Vec<Arc<str>>,
    /// Writers whose keys changed in this step. The core revalidates them as members too.
    pub(crate) rekeyed: Vec<Arc<str>>,
    /// Record hashes of operators' submissions at this node, by key hash, so that a lost concurrent
    /// edit is reported where it was submitted.
    submitted: BTreeMap<u64, u64>,
    /// The current window of the verification rate limit.
    check_slot: u64,
    checked: u32,
}

impl Replica {
    pub(crate) fn new(
        me: &str,
        timing: Timing,
        limits: Limits,
        trust: Arc<dyn Trust>,
        codec: Option<&'static dyn Codec>,
    ) -> Replica {
        let mut timers = Timers::new();
        timers.set(0, Timer::Expire);
        Replica {
            store: Store::new(limits, codec),
            me: me.into(),
            timing,
            timers,
            broadcasts: BTreeMap::new(),
            fresh: VecDeque::new(),
            tree: Tree::default(),
            flush_at: None,
            flushed_us: 0,
            pushed_us: 0,
            backlog: Backlog::default(),
            pulls: BTreeMap::new(),
            waiting: BTreeMap::new(),
            compare: None,
            compare_after_us: 0,
            compare_wait_us: timing.sync_us,
            compared_root: 0,
            compared_view: 0,
            skipped: 0,
            repaired: 0,
            has_matched_peer: false,
            serve_slot: 0,
            served_bytes: 0,
            too_old: Vec::new(),
            absences: Absences::default(),
            over_quota: BTreeSet::new(),
            trust,
            deferred: BTreeMap::new(),
            replaced: Vec::new(),
            rekeyed: Vec::new(),
            submitted: BTreeMap::new(),
            check_slot: 0,
            checked: 0,
        }
    }

    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    pub(crate) fn next_deadline(&self) -> Option<u64> {
        self.timers.next()
    }

    pub(crate) fn tombstone_ms(&self) -> u64 {
        self.store.tombstone_ms()
    }

    /// Schedules tombstone expiry relative to the first step.
    pub(crate) fn start(&mut self, now_us: u64) {
        self.timers.cancel(0, Timer::Expire);
        self.timers.set(now_us + EXPIRE_INTERVAL_US, Timer::Expire);
    }

    /// Drops restored records whose removal did not reach the disk.
    pub(crate) fn revalidate_restored(&mut self, ctx: &mut MapCtx<'_>) {
        for writer in std::mem::take(&mut self.replaced) {
            self.revalidate_writer(&writer, ctx);
        }
        self.drop_outdated("", ctx);
    }

    pub(crate) fn timer(&mut self, ctx: &mut MapCtx<'_>) {
        while let Some((at_us, timer)) = self.timers.pop(ctx.now_us) {
            match timer {
                Timer::Flush => self.flush(ctx),
                Timer::AntiEntropy => self.anti_entropy_due(at_us, ctx),
                Timer::Pull(key) => self.pull_due(key, at_us, ctx),
                Timer::Backlog => self.work_off_backlog(ctx),
                Timer::Expire => {
                    self.timers.set(ctx.now_us + EXPIRE_INTERVAL_US, Timer::Expire);
                    let absent = ctx.table.others().filter(|(_, e)| !e.member.state.is_live());
                    let is_member = |nid| ctx.table.get(nid).is_some();
                    self.absences.observe(ctx.wall_ms, absent.map(|(nid, _)| nid), is_member);
                    let mut gone = self.store.expire(ctx.wall_ms);
                    gone.extend(self.store.release_held(self.absences.complete_ms()));
                    for key in gone {
                        let key = key.to_string();
                        ctx.out.push(Output::Persist(Persist::Dropped { key }));
                    }
                }
            }
        }
    }

    /// Loads records from disk. `too_old` means that tombstones may have been written and expired
    /// since.
    pub(crate) fn restore(&mut self, records: impl IntoIterator<Item = Record>, too_old: bool) {
        for record in records {
            // Signatures were verified on arrival, and 100,000 of them would add ten seconds to
            // each start. But removals may not have reached the disk, so writers whose keys were
            // replaced or revoked are revalidated.
            let replaced = record.prev != 0 || record.is_tombstone();
            self.replaced.extend(self.trust.learn(&record).filter(|_| replaced));
            let _ = self.store.merge(record);
        }
        if too_old {
            self.too_old = self.store.list(0, u64::MAX).collect();
        }
    }

    /// Handles a peer's uptime. If this node was offline too long and the peer stayed up, the
    /// restored records are dropped in favour of the peer's. After an outage of the whole flock no
    /// peer has a long uptime, so everything is kept.
    pub(crate) fn on_peer_uptime(&mut self, up_s: u64, ctx: &mut MapCtx<'_>) {
        if up_s < SETTLED_S {
            return;
        }
        for Item { key, hash, .. } in std::mem::take(&mut self.too_old) {
            let restored = self.store.by_hash(key).filter(|record| record.hash == hash);
            if restored.is_some_and(|record| !self.store.outlasts_absence(&record.key)) {
                self.drop_record(key, ctx);
            }
        }
    }

    /// Removes a record without leaving a tombstone.
    fn drop_record(&mut self, key: u64, ctx: &mut MapCtx<'_>) {
        let Some(record) = self.store.remove(key) else { return };
        let key = record.key.to_string();
        ctx.out.push(Output::Persist(Persist::Dropped { key: key.clone() }));
        ctx.out.push(Output::Event(Event::Dropped { key }));
    }

    /// Drops the records that a writer's current key did not sign. If one of them holds another
    /// writer's key, that writer's records follow.
    fn revalidate_writer(&mut self, writer: &str, ctx: &mut MapCtx<'_>) {
        for key in self.store.written_by(writer) {
            let void = self.store.by_hash(key).filter(|record| !self.trust.admits(record));
            let Some(void) = void.map(Cow::into_owned) else { continue };
            self.drop_record(key, ctx);
            if let Some(dependent) = self.trust.learn(&Record { body: None, ..void }) {
                self.revalidate_writer(&dependent, ctx);
                self.rekeyed.push(dependent);
            }
        }
    }

    /// Writes a record locally.
    pub(crate) fn put(
        &mut self,
        key: &str,
        body: Vec<u8>,
        expect: Expect,
        ctx: &mut MapCtx<'_>,
    ) -> Result<(), Error> {
        record::check_key(key)?;
        record::check_body(key, &body)?;
        let found = self.store.get(key);
        let live = found.filter(|r| !r.is_tombstone()).map(|r| r.version());
        let as_expected = match expect {
            Expect::Any => true,
            Expect::Absent => live.is_none(),
            Expect::Version(version) => live == Some(version),
        };
        if !as_expected {
            return Err(Error::Stale { key: key.to_owned(), found: live });
        }
        self.write(key, Some(body.into()), ctx)
    }

    /// Deletes a record if it exists.
    pub(crate) fn delete(&mut self, key: &str, ctx: &mut MapCtx<'_>) -> Result<(), Error> {
        record::check_key(key)?;
        match self.store.get(key) {
            Some(record) if !record.is_tombstone() => self.write(key, None, ctx),
            _ => Ok(()),
        }
    }

    fn write(
        &mut self,
        key: &str,
        body: Option<Arc<[u8]>>,
        ctx: &mut MapCtx<'_>,
    ) -> Result<(), Error> {
        let (rev, prev) = self.store.get(key).map_or((0, 0), |r| (r.rev, r.hash));
        if rev >= REV_MAX {
            return Err(Error::Exhausted { key: key.to_owned() });
        }
        let prev = if self.store.has_single_writer(key) { 0 } else { prev };
        // An old signed record stays valid, and someone may have kept a copy. Starting revisions at
        // the wall clock beats such copies even if this node no longer knows their revision.
        let signed = self.trust.knows(&self.me).is_some();
        let now = if signed { ctx.wall_ms.min(REV_MAX) } else { 0 };
        let rev = now.max(rev + 1);
        let record = Record::new(key, rev, ctx.wall_ms, self.me.clone(), prev, body);
        let proof = self.trust.sign(&record.statement());
        match self.accept(key_hash(key), record.signed(proof), (Source::Local, None), ctx) {
            AcceptOutcome::New => Ok(()),
            // A higher revision is always newer, so only a quota can refuse it.
            _ => Err(Error::Quota { key: key.to_owned(), writer: self.me.to_string() }),
        }
    }

    /// Merges a record that an operator signed and submitted at this node.
    pub(crate) fn submit(&mut self, record: Record, ctx: &mut MapCtx<'_>) -> Result<(), Error> {
        record::check_body(&record.key, record.body.as_deref().unwrap_or_default())?;
        let (hash, version) = (key_hash(&record.key), record.hash);
        if self.store.by_hash(hash).as_deref() == Some(&record) {
            return Ok(());
        }
        let (key, writer) = (record.key.clone(), record.writer.clone());
        let names = || (key.to_string(), writer.to_string());
        match self.accept(hash, record, (Source::Submitted, None), ctx) {
            AcceptOutcome::New => {
                if self.submitted.len() >= SUBMITTED_MAX {
                    self.submitted.pop_first();
                }
                self.submitted.insert(hash, version);
                Ok(())
            }
            AcceptOutcome::Known => {
                let found = self.store.version(hash);
                Err(Error::Stale { key: names().0, found })
            }
            AcceptOutcome::Full => {
                let (key, writer) = names();
                Err(Error::Quota { key, writer })
            }
            // It is merged when its dependencies arrive.
            AcceptOutcome::Deferred => Ok(()),
            AcceptOutcome::Untrusted | AcceptOutcome::RateLimited => {
                let (key, writer) = names();
                Err(Error::Untrusted { key, writer })
            }
        }
    }

    /// Validates and merges a record, then broadcasts and persists it.
    fn accept(
        &mut self,
        key: u64,
        record: Record,
        (source, from): Arrival,
        ctx: &mut MapCtx<'_>,
    ) -> AcceptOutcome {
        if record.rev > REV_MAX {
            return AcceptOutcome::Untrusted;
        }
        if !self.store.is_newer(key, &record) {
            return AcceptOutcome::Known;
        }
        if source != Source::Local {
            if source != Source::Submitted && !self.may_check(ctx) {
                return AcceptOutcome::RateLimited;
            }
            if !self.trust.admits(&record) {
                return AcceptOutcome::Untrusted;
            }
        }
        match self.delivery(&record) {
            Delivery::Now => {}
            Delivery::Later => {
                let newer = |(held, _): &(Record, Source)| held.order(&record) != Ordering::Less;
                if !self.deferred.get(&key).is_some_and(newer) && self.deferred.len() < DEFERRED_MAX
                {
                    self.deferred.insert(key, (record, source));
                }
                return AcceptOutcome::Deferred;
            }
            Delivery::Never => return AcceptOutcome::Known,
        }
        match self.store.merge_at(key, record.clone()) {
            MergeOutcome::Known => AcceptOutcome::Known,
            MergeOutcome::Refused => {
                self.report_quota(&record, source, ctx);
                AcceptOutcome::Full
            }
            MergeOutcome::New(old) => {
                let name = record.key.clone();
                self.on_merged(key, old, record, (source, from), ctx);
                self.drop_outdated(&format!("{name}/"), ctx);
                self.accept_deferred(ctx);
                AcceptOutcome::New
            }
        }
    }

    fn delivery(&self, record: &Record) -> Delivery {
        let stored = |key: &str| self.store.get(key).map(Cow::into_owned);
        let delivery = self.trust.delivery(record, &stored);
        if delivery != Delivery::Never || self.deferred.is_empty() {
            return delivery;
        }
        // A deferred version may depend on a record that the stored one has made obsolete, if it
        // repeats an earlier one. Refusing that record would keep this node behind for good.
        let deferred = |key: &str| {
            let (hash, (record, _)) = self.deferred.get_key_value(&key_hash(key))?;
            self.store.is_newer(*hash, record).then(|| record.clone())
        };
        self.trust.delivery(record, &|key| deferred(key).or_else(|| stored(key)))
    }

    /// Merges deferred records whose dependencies have arrived.
    fn accept_deferred(&mut self, ctx: &mut MapCtx<'_>) {
        let due = |(record, _): &(Record, Source)| self.delivery(record) != Delivery::Later;
        let due = self.deferred.iter().find(|(_, deferred)| due(deferred)).map(|(key, _)| *key);
        if let Some((key, (record, source))) = due.and_then(|key| self.deferred.remove_entry(&key))
        {
            // This recurses for the remaining ones.
            self.accept(key, record, (source, None), ctx);
        }
    }

    /// Drops the records under a prefix that [`Trust::delivery`] considers obsolete.
    fn drop_outdated(&mut self, prefix: &str, ctx: &mut MapCtx<'_>) {
        let outdated = |record: &Cow<'_, Record>| self.delivery(record) == Delivery::Never;
        let outdated = self.store.range(prefix, "").filter(outdated);
        let outdated: Vec<u64> = outdated.map(|record| key_hash(&record.key)).collect();
        for key in outdated {
            self.drop_record(key, ctx);
        }
    }

    /// Broadcasts, persists and reports a newly merged record.
    fn on_merged(
        &mut self,
        key: u64,
        old: Option<Record>,
        record: Record,
        (source, from): Arrival,
        ctx: &mut MapCtx<'_>,
    ) {
        if let Some(old) = old
            && let Some(event) = self.superseded(key, &old, &record)
        {
            ctx.out.push(Output::Event(event));
        }
        let local = matches!(source, Source::Local | Source::Submitted);
        let changed = self.trust.learn(&record);
        self.broadcast(key, &record, (source, from), ctx);
        ctx.out.push(Output::Persist(Persist::Record { record: record.clone(), local }));
        ctx.out.push(Output::Event(Event::Changed(record)));
        if let Some(writer) = changed {
            self.revalidate_writer(&writer, ctx);
            self.rekeyed.push(writer);
        }
    }

    /// Rate-limits signature checks, so that forged records use a bounded share of a core.
    /// Anti-entropy recovers the records that are skipped.
    fn may_check(&mut self, ctx: &MapCtx<'_>) -> bool {
        let slot = ctx.now_us / CHECK_SLOT_US;
        if slot != self.check_slot {
            (self.check_slot, self.checked) = (slot, 0);
        }
        self.checked += 1;
        self.checked <= CHECKS_MAX
    }

    /// Returns an event if `by` replaced a local write without having seen it.
    fn superseded(&mut self, key: u64, mine: &Record, by: &Record) -> Option<Event> {
        let submitted = self.submitted.remove(&key) == Some(mine.hash);
        let ours = mine.writer == self.me && by.writer != self.me;
        if !(submitted || ours) || by.prev == mine.hash {
            return None;
        }
        // A much higher revision may descend from ours through versions that we missed, unless both
        // replaced the same version.
        let sure = by.rev <= mine.rev + 1 || by.prev == mine.prev;
        let (mine, by) = (Box::new(mine.clone()), Box::new(by.clone()));
        Some(Event::Superseded { mine, by, sure })
    }

    fn report_quota(&mut self, record: &Record, source: Source, ctx: &mut MapCtx<'_>) {
        const REPORTS_MAX: usize = 1024;
        let new = !self.over_quota.contains(&record.writer) && self.over_quota.len() < REPORTS_MAX;
        if !matches!(source, Source::Local | Source::Submitted) && new {
            self.over_quota.insert(record.writer.clone());
            ctx.out.push(Output::Event(Event::Quota { writer: record.writer.to_string() }));
        }
    }
}

#[cfg(test)]
mod tests;
