//! When alerts fire and resolve. No IO.
//!
//! A node that sends a notification publishes it as a record, `w/<node>/<hash of the alert>`. The
//! record with the highest sequence number says whether the alert is open, so any node can resolve
//! it after its sender has died, restarted or been forgotten.
//!
//! Nobody can check that a node has sent what it publishes. So two nodes are responsible for each
//! problem that all can see: the second steps in if the first is silent, and repeats a lasting
//! alert once. It also resolves the alerts of a sender that is in trouble.

use std::collections::VecDeque;

use compact::{BTreeMap, BTreeSet};
use tasks::duty::{Candidate, Duty};

// Every node observes these.
pub const APP: &str = "AppDegraded";
pub const BACKUP: &str = "BackupFailing";
pub const CHANGE: &str = "ChangeUnfinished";
pub const KEY: &str = "OperatorKeyExpiring";
pub const LOSS: &str = "VolumeLost";
pub const NODE: &str = "NodeDown";
pub const PATH: &str = "PortUnreachable";
pub const PUBLISH: &str = "PublishFailing";
pub const REPLICATION: &str = "VolumeDegraded";
pub const SPREAD: &str = "SpreadBroken";
pub const TASK: &str = "TaskFailing";
pub const UPDATE: &str = "UpdateFailed";
// One node observes each of these.
pub const CERTIFICATE: &str = "CertificateExpiring";
pub const CONDITION: &str = "NodeUnhealthy";
pub const COPY: &str = "VolumeCopyFailing";
pub const DISK: &str = "DiskFilling";
pub const FILE: &str = "MountedFileChanged";
pub const LIMIT: &str = "LimitReached";
pub const VOLUME: &str = "VolumeFilling";
pub const NAMES: [&str; 19] = [
    APP,
    BACKUP,
    CERTIFICATE,
    CHANGE,
    DISK,
    FILE,
    LIMIT,
    NODE,
    CONDITION,
    KEY,
    PATH,
    PUBLISH,
    SPREAD,
    TASK,
    UPDATE,
    COPY,
    REPLICATION,
    VOLUME,
    LOSS,
];

/// The nodes that are responsible for a problem that all can see.
pub const NOTIFIERS: usize = 2;
/// The prefix of the records.
pub const PREFIX: &str = "w/";
/// Records of one node. It keeps further notifications in memory only, so they end with its agent.
const RECORDS_MAX: usize = 512;
/// A longer summary is truncated in its record.
const SUMMARY_BYTES_MAX: usize = 256;
/// A resolution stays published for this long, so that every node sees it.
const RESOLVED_KEEP_S: u64 = 60;
/// An agent resolves nothing in its first seconds: it may not have found the problem again yet.
const WARM_UP_S: u64 = 20;
/// The second node leaves an alert to the first for this long.
const STANDBY_S: u64 = 30;
/// A node believes for this long that another one has sent an alert.
const REPEAT_S: u64 = 600;

const DAY_S: u64 = 86_400;
/// Minimum and maximum number of samples for the disk trend, one every ten minutes.
const TREND_SAMPLES: (usize, usize) = (7, 37);
const TREND_STEP_S: u64 = 600;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id {
    pub name: String,
    pub subject: String,
}

sched::tagged! {
    /// A message to the webhook, and once that is delivered the body of its record.
    pub struct Notification("alert", max 4096) {
        1 => name: String,
        2 => subject: String,
        /// One more than that of the alert's previous notification.
        3 => sequence: u64,
        4 => is_firing: bool,
        5 => summary: String,
    }
}

impl Notification {
    #[must_use]
    pub fn id(&self) -> Id {
        Id { name: self.name.clone(), subject: self.subject.clone() }
    }
}

/// The flock as one node sees it.
#[derive(Debug, Default)]
pub struct View {
    /// Each member, and whether it is live.
    pub members: BTreeMap<String, bool>,
    /// The members that are in maintenance or have a stuck task.
    pub impaired: BTreeSet<String>,
    /// The members with a task that keeps failing, which may be the one that sends alerts.
    pub failing: BTreeSet<String>,
    /// The members whose builds stand in for no other node.
    pub legacy: BTreeSet<String>,
    /// The published notifications, each with its sender.
    pub published: Vec<(String, Notification)>,
    /// The current problems, each with its summary.
    pub problems: BTreeMap<Id, String>,
    /// For problems that only one node can observe: that node, as long as the subject exists.
    pub observers: BTreeMap<Id, String>,
    /// The problems that must not fire now. One that has fired is still resolved.
    pub silenced: BTreeSet<Id>,
}

/// Which node sends which notification.
struct Roles<'a> {
    view: &'a View,
    notifiers: Duty<'a>,
    /// The nodes that may resolve another node's alert.
    stand_ins: Duty<'a>,
}

impl<'a> Roles<'a> {
    fn of(view: &'a View) -> Self {
        let live = view.members.iter().filter(|(_, is_live)| **is_live);
        let live = live.map(|(name, _)| Candidate {
            name,
            order: 0,
            is_impaired: view.impaired.contains(name),
            is_legacy: view.legacy.contains(name),
        });
        let notifiers = Duty::rank(&mut live.clone()).first(NOTIFIERS);
        Self { view, notifiers, stand_ins: Duty::rank(&mut live.filter(|it| !it.is_legacy)) }
    }

    fn is_live(&self, node: &str) -> bool {
        self.view.members.get(node) == Some(&true)
    }

    fn observer(&self, id: &Id) -> Option<&'a str> {
        let observer = self.view.observers.get(id).map(String::as_str);
        observer.filter(|node| self.view.members.contains_key(*node))
    }

    /// How long a node leaves an alert to others; `None` if it is not responsible for it.
    fn delay_s(&self, id: &Id, node: &str) -> Option<u64> {
        match self.observer(id) {
            Some(observer) => (observer == node).then_some(0),
            None => self.notifiers.delay_s(node, STANDBY_S),
        }
    }

    /// Whether a node is responsible for an alert, or may have been before it died or was impaired.
    fn may_have_fired(&self, id: &Id, node: &str) -> bool {
        let live = self.view.members.keys().filter(|name| self.is_live(name));
        let was_notifier = !self.is_live(node) || live.take(NOTIFIERS).any(|name| name == node);
        self.delay_s(id, node).is_some() || (was_notifier && self.observer(id).is_none())
    }

    /// The node that resolves an alert. `opener` has sent it as firing.
    fn resolver<'b>(&'b self, id: &Id, opener: &'b str) -> Option<&'b str> {
        let opener = Some(opener).filter(|node| self.is_live(node));
        self.observer(id).or(opener).or(self.notifiers.nodes().first().copied())
    }

    /// The node that does so if the resolver is in trouble. A healthy one is left alone: it may
    /// still see the problem, and would fire the alert again.
    fn stand_in(&self, id: &Id, resolver: &str) -> Option<&'a str> {
        let View { impaired, failing, .. } = self.view;
        let is_needed = impaired.contains(resolver) || failing.contains(resolver);
        let other = self.stand_ins.nodes().iter().copied().find(|node| *node != resolver);
        other.filter(|_| is_needed && self.observer(id).is_none())
    }
}

struct Latest {
    sender: String,
    notification: Notification,
    since_s: u64,
}

/// The times of a current problem.
struct Problem {
    since_s: u64,
    /// Since when it has been past its hold, and not silenced.
    due_s: Option<u64>,
    /// When its alert was last seen open.
    open_s: u64,
}

/// One node's state. Times are seconds since its agent started.
pub struct Alerts {
    node: String,
    problems: BTreeMap<Id, Problem>,
    /// What this node has sent about current problems. No other node's record replaces it.
    fired: BTreeMap<Id, Notification>,
    latest: BTreeMap<Id, Latest>,
    /// Since when the problem of each open alert has been gone.
    ended_s: BTreeMap<Id, u64>,
}

impl Alerts {
    #[must_use]
    pub fn new(node: &str) -> Self {
        let (problems, fired, latest, ended_s) = Default::default();
        Self { node: node.to_owned(), problems, fired, latest, ended_s }
    }

    /// The alerts that are known to be open.
    pub fn open(&self) -> impl Iterator<Item = &Id> {
        self.latest.iter().filter(|(_, latest)| latest.notification.is_firing).map(|(id, _)| id)
    }

    /// Notifications that are due. Each is repeated until it is [`delivered`](Self::delivered).
    pub fn step(&mut self, now_s: u64, hold_s: u64, view: &View) -> Vec<Notification> {
        let roles = Roles::of(view);
        self.merge(now_s, &roles);
        self.problems.retain(|id, _| view.problems.contains_key(id));
        let own = view.published.iter().filter(|(node, it)| *node == self.node && it.is_firing);
        self.fired.extend(own.map(|(_, it)| (it.id(), it.clone())));
        self.fired.retain(|id, _| now_s < WARM_UP_S || view.problems.contains_key(id));
        let mut due = Vec::new();
        for (id, summary) in &view.problems {
            if self.must_fire(id, now_s, hold_s, &roles) {
                let last = self.latest.get(id).map(|latest| &latest.notification);
                due.push(Notification {
                    name: id.name.clone(),
                    subject: id.subject.clone(),
                    sequence: last.map_or(0, |last| last.sequence).saturating_add(1),
                    is_firing: true,
                    summary: summary.clone(),
                });
            }
        }
        let (ended_s, me) = (std::mem::take(&mut self.ended_s), self.node.as_str());
        for (id, Latest { sender, notification: last, .. }) in &self.latest {
            if now_s < WARM_UP_S || !last.is_firing || view.problems.contains_key(id) {
                continue;
            }
            let since_s = ended_s.get(id).copied().unwrap_or(now_s);
            self.ended_s.insert(id.clone(), since_s);
            let Some(resolver) = roles.resolver(id, sender) else { continue };
            let is_late = now_s >= since_s + STANDBY_S;
            if resolver == me || (is_late && roles.stand_in(id, resolver) == Some(me)) {
                let sequence = last.sequence.saturating_add(1);
                due.push(Notification { sequence, is_firing: false, ..last.clone() });
            }
        }
        due
    }

    fn must_fire(&mut self, id: &Id, now_s: u64, hold_s: u64, roles: &Roles<'_>) -> bool {
        let view = roles.view;
        let new = Problem { since_s: now_s, due_s: None, open_s: 0 };
        let problem = self.problems.entry(id.clone()).or_insert(new);
        let is_due = now_s - problem.since_s >= hold_s && !view.silenced.contains(id);
        problem.due_s = problem.due_s.or(Some(now_s)).filter(|_| is_due);
        let has_fired = self.fired.contains_key(id);
        let is_open = self.latest.get(id).is_some_and(|latest| latest.notification.is_firing);
        let firing = view
            .published
            .iter()
            .filter(|(_, it)| it.is_firing && it.name == id.name && it.subject == id.subject);
        let mut senders = BTreeSet::from_iter(firing.map(|(sender, _)| sender));
        senders.extend(self.latest.get(id).map(|latest| &latest.sender));
        let is_sent = is_open && senders.iter().any(|node| roles.may_have_fired(id, node));
        if is_sent {
            problem.open_s = now_s;
        }
        let delay_s = roles.delay_s(id, &self.node);
        let Some((delay_s, due_s)) = delay_s.zip(problem.due_s) else { return false };
        if is_open && has_fired {
            return false;
        }
        let is_my_turn = now_s >= due_s.max(problem.open_s) + delay_s;
        (!is_sent && is_my_turn) || (!has_fired && now_s >= due_s + REPEAT_S)
    }

    fn merge(&mut self, now_s: u64, roles: &Roles<'_>) {
        let view = roles.view;
        let others = view.published.iter().filter(|(sender, _)| *sender != self.node);
        let of_others: BTreeSet<Id> = others.map(|(_, notification)| notification.id()).collect();
        // The records of a forgotten node vanish with it, but its alerts are still open.
        self.latest.retain(|_, Latest { sender, notification, .. }| {
            *sender == self.node || notification.is_firing && !view.members.contains_key(sender)
        });
        for (sender, notification) in &view.published {
            let is_newer = |known: &Latest| {
                (notification.sequence, sender) > (known.notification.sequence, &known.sender)
            };
            if self.latest.get(&notification.id()).is_none_or(is_newer) {
                let (sender, notification) = (sender.clone(), notification.clone());
                self.latest
                    .insert(notification.id(), Latest { sender, notification, since_s: now_s });
            }
        }
        self.latest.retain(|id, Latest { sender, notification, since_s }| {
            if !view.members.contains_key(sender) && roles.resolver(id, sender) == Some(&*self.node)
            {
                sender.clone_from(&self.node);
                notification.sequence = notification.sequence.saturating_add(1);
            }
            // Without the resolution, a dead node's record would open the alert again.
            notification.is_firing || of_others.contains(id) || now_s < *since_s + RESOLVED_KEEP_S
        });
    }

    pub fn delivered(&mut self, now_s: u64, mut notification: Notification) {
        notification.summary.truncate(notification.summary.floor_char_boundary(SUMMARY_BYTES_MAX));
        let (id, sender) = (notification.id(), self.node.clone());
        match notification.is_firing {
            true => self.fired.insert(id.clone(), notification.clone()),
            false => self.fired.remove(&id),
        };
        self.latest.insert(id, Latest { sender, notification, since_s: now_s });
    }

    /// The records that this node should have, by key. It deletes all its others.
    #[must_use]
    pub fn records(&self) -> BTreeMap<String, Vec<u8>> {
        let own = self.latest.iter().filter(|(_, latest)| latest.sender == self.node);
        let own = own.map(|(id, latest)| (id, &latest.notification));
        let own = BTreeMap::from_iter(self.fired.iter().chain(own));
        let record = |(id, notification): (&Id, &Notification)| {
            let name = format!("{} {}", id.name, id.subject);
            let digest = ring::digest::digest(&ring::digest::SHA256, name.as_bytes());
            let hash =
                u64::from_be_bytes(digest.as_ref().first_chunk().copied().unwrap_or_default());
            (format!("{PREFIX}{}/{hash:016x}", self.node), notification.encode())
        };
        own.into_iter().take(RECORDS_MAX).map(record).collect()
    }
}

/// Free bytes or inodes over the last six hours.
#[derive(Default)]
pub struct DiskTrend(VecDeque<(u64, u64)>);

impl DiskTrend {
    /// Hours until the disk is full, if that is within a day.
    pub fn hours_left(&mut self, now_s: u64, free_bytes: u64) -> Option<u64> {
        if self.0.back().is_none_or(|(at_s, _)| now_s >= at_s + TREND_STEP_S) {
            self.0.push_back((now_s, free_bytes));
            self.0.drain(..self.0.len().saturating_sub(TREND_SAMPLES.1));
        }
        if free_bytes == 0 || self.0.len() < TREND_SAMPLES.0 {
            return (free_bytes == 0).then_some(0);
        }
        // Use the slower half, so that pulling one large image is no trend.
        let [first, middle, last] = [0, self.0.len() / 2, self.0.len() - 1].map(|n| self.0[n]);
        let rate = |from: (u64, u64), to: (u64, u64)| from.1.saturating_sub(to.1) / (to.0 - from.0);
        let left_s = free_bytes.checked_div(rate(first, middle).min(rate(middle, last)))?;
        (left_s < DAY_S).then_some(left_s / 3600)
    }
}

#[cfg(test)]
mod tests;
