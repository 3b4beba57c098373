//! The releases and leases of the flock, on one node.
//!
//! Every node follows every release. The one that it was submitted to acts first. The others step
//! in by rank when a step stays due, so a node that is dead, cut off or stolen only delays it.

use compact::BTreeMap;
use gossip::{Gossip, Record};
use records::chunks;
use sched::spec::Kind;
use sched::{ClaimState, Sched};
use serde::{Deserialize, Serialize};

use crate::lease::{self, Lease};
use crate::{AppFacts, Fault, Flock, KeyVersion, Machine, Phase, Script, Stage, Write, commit};

/// Changes of pods that arrive within this time are looked at together.
const COALESCE_MS: u64 = 50;
/// A check reads every key of a release. Changes wait a millisecond after it for each this many
/// writes, so that a large release is not checked again for each of its own records.
const WRITES_PER_MS: usize = 16;
/// The interval of checks on a release that is under way.
const TICK_MS: u64 = 200;
/// The same for one that is paused or overdue, and the pause between refused attempts.
const SLOW_TICK_MS: u64 = 1_000;
/// How long each node leaves a step to the one before it.
const STANDBY_MS: u64 = 2_000;
/// All nodes from this rank on step in together.
const RANK_MAX: usize = 5;

/// The cores that a coordinator reads.
#[derive(Clone, Copy)]
pub struct Cores<'a> {
    pub gossip: &'a Gossip,
    pub sched: &'a Sched,
}

/// A release as one node sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The key of its commit.
    pub key: String,
    pub id: u64,
    pub revision: u64,
    /// See [`Script::last_good`].
    pub last_good: u64,
    pub phase: Phase,
    pub reason: String,
    pub is_overdue: bool,
    /// The keys that it changes or keeps as they are.
    pub keys: Vec<String>,
}

impl Report {
    #[must_use]
    pub fn namespace(&self) -> &str {
        commit::parse(&self.key).map_or("", |(namespace, _)| namespace)
    }

    /// Its name in messages.
    #[must_use]
    pub fn subject(&self) -> String {
        match self.revision {
            0 => format!("a change of {}", self.namespace()),
            revision => format!("revision {revision} of {}", self.namespace()),
        }
    }

    /// What is wrong and what to do, if it needs an operator.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        let state = match self.phase {
            Phase::Paused => "is paused",
            phase if self.is_overdue && !phase.is_over() => "is overdue",
            _ => return None,
        };
        let advice = next_step(self.namespace(), self.revision, self.last_good);
        Some(format!("{} {state}: {}\n{advice}", self.subject(), self.reason))
    }
}

/// What to do after a failed revision. A plain rollback may go back to one that cannot work.
#[must_use]
pub fn next_step(namespace: &str, revision: u64, last_good: u64) -> String {
    let flags = match last_good {
        0 if revision == 1 => return "run corrected files".into(),
        0 => String::new(),
        _ => format!(" --revision {last_good}"),
    };
    format!("run corrected files, or go back with `quelea rollback {namespace}/{flags}`")
}

#[derive(Debug)]
pub enum Output {
    /// Admit and merge these records in order. Report a refusal to [`Coordinator::refused`].
    Publish { commit: String, hash: u64, records: Vec<Record>, is_confirmation: bool },
    /// A release that this node leads has entered another phase.
    Changed(Report),
}

struct Entry {
    machine: Machine,
    report: Report,
    /// When to look at it again; `None` once it is over, until one of its keys changes.
    due_ms: Option<u64>,
    /// See [`WRITES_PER_MS`].
    not_before_ms: u64,
    /// The step that was published last, and when.
    published: (Vec<u64>, u64),
    /// The address that its commit came from, if this node has taken that.
    caller: String,
}

/// Both maps of releases are by the key of the commit.
#[derive(Default)]
pub struct Coordinator {
    scripts: BTreeMap<String, Script>,
    entries: BTreeMap<String, Entry>,
    /// Each lease with the time of its last renewal.
    leases: BTreeMap<String, (Lease, u64)>,
}

impl Coordinator {
    /// A key of the map has changed or is gone.
    pub fn record_changed(&mut self, now_ms: u64, key: &str, gossip: &Gossip) {
        if lease::parse(key).is_some() {
            let lease = gossip.record(key).and_then(|it| Lease::decode(&it.body?).ok());
            self.leases.remove(key);
            self.leases.extend(lease.map(|lease| (key.to_owned(), (lease, now_ms))));
            return;
        }
        if let Some((_, commit)) = commit::parse(key) {
            self.load(now_ms, commit, gossip);
        }

        let mut parts = key.split('/');
        let (kind, namespace) = (parts.next(), parts.next());
        for entry in self.entries.values_mut() {
            let is_near = || namespace == Some(entry.report.namespace());
            let due_ms = match kind {
                Some("a") if entry.due_ms.is_some() && !entry.report.is_overdue => {
                    now_ms + COALESCE_MS
                }
                Some("r") if is_near() => now_ms + COALESCE_MS,
                Some("s" | "c" | "x") if is_near() => now_ms,
                _ => continue,
            };
            let due_ms = due_ms.max(entry.not_before_ms);
            entry.due_ms = Some(entry.due_ms.map_or(due_ms, |at| at.min(due_ms)));
        }
    }

    fn load(&mut self, now_ms: u64, key: &str, gossip: &Gossip) {
        let rev = gossip.version(key).map(|record| record.rev);
        if self.scripts.get(key).is_some_and(|script| Some(script.id) == rev) {
            return;
        }
        self.scripts.remove(key);
        self.entries.remove(key);
        let Some(script) = open(key, gossip) else { return };
        let keys = compact::BTreeSet::from_iter(script.changes().map(|write| write.key.clone()));
        let report = Report {
            key: key.to_owned(),
            id: script.id,
            revision: script.revision,
            last_good: script.last_good,
            keys: keys.into_iter().collect(),
            ..Report::default()
        };
        let (machine, published) = (Machine::new(now_ms), Default::default());
        let entry = Entry {
            machine,
            report,
            due_ms: Some(now_ms),
            not_before_ms: 0,
            published,
            caller: String::new(),
        };
        self.entries.insert(key.to_owned(), entry);
        self.scripts.insert(key.to_owned(), script.without_records());
    }

    /// When [`Coordinator::poll`] has work.
    #[must_use]
    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.entries.values().filter_map(|entry| entry.due_ms).min()
    }

    pub fn poll(&mut self, now_ms: u64, cores: Cores<'_>) -> Vec<Output> {
        let mut out = Vec::new();
        for (key, script) in &self.scripts {
            let is_due = |entry: &&mut Entry| entry.due_ms.is_some_and(|at| at <= now_ms);
            let Some(entry) = self.entries.get_mut(key).filter(is_due) else { continue };
            let others = self.scripts.iter().filter(|(other, _)| *other != key).map(|it| it.1);
            let rivals =
                Vec::from_iter(others.filter(|it| it.id >= script.id && it.overlaps(script)));
            let rank = cores.rank(key, script);
            let next =
                entry.machine.step(now_ms, (script, &rivals), &cores, rank as u64 * STANDBY_MS);

            let report = &mut entry.report;
            // After a restart, a release that was over before is no news.
            let is_news = report.phase != next.phase
                && !(report.phase == Phase::Applying && next.phase.is_over());
            (report.phase, report.reason) = (next.phase, next.reason);
            report.is_overdue = entry.machine.is_overdue(now_ms, script);
            out.extend((is_news && rank == 0).then(|| Output::Changed(report.clone())));
            let is_slow = report.is_overdue || report.phase == Phase::Paused;
            let tick_ms = if is_slow { SLOW_TICK_MS } else { TICK_MS };
            entry.due_ms = (!report.phase.is_over()).then_some(now_ms + tick_ms);
            entry.not_before_ms = now_ms + (script.writes().count() / WRITES_PER_MS) as u64;

            // If this disk had the only script, its loss would leave the project half changed.
            let is_start = script.start_marker.as_ref().is_some_and(|it| next.publish == [it.hash]);
            let me = cores.sched.node();
            if is_start && me == script.node && cores.gossip.members().any(|it| *it.name != *me) {
                continue;
            }
            let (last, at_ms) = &entry.published;
            if next.publish.is_empty() || (*last == next.publish && now_ms < at_ms + SLOW_TICK_MS) {
                continue;
            }
            let whole = open(key, cores.gossip).unwrap_or_default();
            let publish = |write: &Write| Output::Publish {
                commit: key.clone(),
                hash: write.hash,
                records: write.decode().collect(),
                is_confirmation: write.rev == Stage::Confirm.rev(script.id),
            };
            out.extend(whole.writes().filter(|it| next.publish.contains(&it.hash)).map(publish));
            entry.published = (next.publish, now_ms);
        }
        out
    }

    /// See [`Output::Publish`].
    pub fn refused(&mut self, now_ms: u64, commit: &str, hash: u64, reason: String) {
        if let Some(entry) = self.entries.get_mut(commit) {
            entry.machine.refused(now_ms, hash, reason);
        }
    }

    pub fn reports(&self) -> impl Iterator<Item = &Report> {
        self.entries.values().map(|entry| &entry.report)
    }

    /// Notes where a record came from, if it is the commit of a release.
    pub fn set_caller(&mut self, now_ms: u64, key: &str, caller: String, gossip: &Gossip) {
        if commit::parse(key).is_some_and(|(_, commit)| commit == key) {
            self.load(now_ms, key, gossip);
            self.entries
                .get_mut(key)
                .into_iter()
                .for_each(|entry| entry.caller.clone_from(&caller));
        }
    }

    /// The person and the caller's address of the release that has this record; empty if unknown.
    #[must_use]
    pub fn author_of(&self, record: &Record) -> (&str, &str) {
        let has_it =
            |(_, script): &(&String, &Script)| script.writes().any(|it| it.hash == record.hash);
        let Some((key, script)) = self.scripts.iter().find(has_it) else { return ("", "") };
        (&script.person, self.entries.get(key).map_or("", |entry| &entry.caller))
    }

    /// The leases whose clients are gone, each with its namespace.
    pub fn interrupted(&self, now_ms: u64) -> impl Iterator<Item = (&str, &Lease)> {
        let expired = self.leases.iter().filter(move |(_, (lease, at_ms))| {
            lease.is_abandoned || now_ms >= at_ms + lease::ALERT_MS
        });
        expired.filter_map(|(key, (lease, _))| Some((lease::parse(key)?, lease)))
    }
}

fn open(key: &str, gossip: &Gossip) -> Option<Script> {
    commit::open(&gossip.record(key)?, &|key| gossip.record(key))
}

impl Cores<'_> {
    /// How many live nodes come before this one.
    fn rank(&self, key: &str, script: &Script) -> usize {
        // The leader comes last for the start marker, and first from then on.
        let marker = script.start_marker.as_ref();
        let has_started = marker.is_none_or(|write| self.held(&write.key).rev >= write.rev);
        let order = |node: &str| {
            (
                (node == script.node) == has_started,
                sched::hash::stable(&[key.as_bytes(), node.as_bytes()]),
            )
        };
        let own = order(self.sched.node());
        let live = self.gossip.members().filter(|member| member.state.is_live());
        live.filter(|member| order(&member.name) > own).take(RANK_MAX).count()
    }
}

impl Flock for Cores<'_> {
    fn held(&self, key: &str) -> KeyVersion {
        let Some(record) = self.gossip.record(key) else { return KeyVersion::default() };
        let whole =
            (!key.starts_with("c/")).then(|| chunks::whole(&record, |it| self.gossip.record(it)));
        KeyVersion::of(whole.flatten().as_deref().unwrap_or(&record))
    }

    fn app(&self, name: &str) -> AppFacts {
        let status =
            name.split_once('/').and_then(|(namespace, app)| self.sched.status(namespace, app));
        let Some(status) = status else { return AppFacts::default() };
        // An active run of a cron app keeps its version, so nothing waits for it.
        let is_cron = status.spec.as_ref().is_some_and(|spec| spec.kind == Kind::Cron);
        let is_ready = !status.stopped && (is_cron || status.ready >= status.desired);
        let mut facts = AppFacts {
            rev: status.generation,
            has_pods: status.running > 0,
            is_ready,
            is_completed: is_ready && !is_cron && status.desired > 0 && status.running == 0,
            is_on_trial: status.on_trial,
            fault: match status.undone {
                true => Some(Fault::RolledBack),
                false => (!status.fault.is_empty()).then_some(Fault::Paused),
            },
            restarts: 0,
        };
        let version = status.spec.map_or(0, |spec| spec.version);
        for claim in self.sched.claims_of(&status.namespace, &status.app, None) {
            if self.sched.version_of(&claim) == version {
                facts.restarts = facts.restarts.max(claim.restarts);
                let has_ended = claim.state == ClaimState::Broken && !is_ready;
                facts.fault = facts.fault.or(has_ended.then_some(Fault::Ended));
            }
        }
        facts
    }

    fn has_majority(&self) -> bool {
        !self.sched.lacks_majority()
    }
}
