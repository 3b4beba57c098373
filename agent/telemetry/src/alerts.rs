//! When alerts fire and resolve. No IO.
//!
//! A node that sends a notification publishes it as a record, `w/<node>/<hash of the alert>`. The
//! record with the highest sequence number says whether the alert is open, so any node can resolve
//! it after its sender has died, restarted or been forgotten.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

// Every node observes these.
pub const APP: &str = "AppDegraded";
pub const BACKUP: &str = "BackupFailing";
pub const NODE: &str = "NodeDown";
pub const PUBLISH: &str = "PublishFailing";
pub const REPLICATION: &str = "VolumeDegraded";
pub const UPDATE: &str = "UpdateFailed";
// One node observes each of these.
pub const CERTIFICATE: &str = "CertificateExpiring";
pub const CONDITION: &str = "NodeUnhealthy";
pub const COPY: &str = "VolumeCopyFailing";
pub const DISK: &str = "DiskFilling";
pub const NAMES: [&str; 10] =
    [APP, BACKUP, CERTIFICATE, DISK, NODE, CONDITION, PUBLISH, UPDATE, COPY, REPLICATION];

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
    /// The published notifications, each with its sender.
    pub published: Vec<(String, Notification)>,
    /// The current problems, each with its summary.
    pub problems: BTreeMap<Id, String>,
    /// For problems that only one node can observe: that node, as long as the subject exists.
    pub observers: BTreeMap<Id, String>,
    /// The problems that must not fire now. One that has fired is still resolved.
    pub silenced: BTreeSet<Id>,
}

impl View {
    /// The one node that may send an alert's next notification. `opener` has sent it as firing.
    fn sender<'a>(&'a self, id: &Id, opener: Option<&'a String>) -> Option<&'a String> {
        let is_live = |node: &&String| self.members.get(*node) == Some(&true);
        let observer = self.observers.get(id).filter(|node| self.members.contains_key(*node));
        observer.or(opener.filter(is_live)).or_else(|| self.members.keys().find(is_live))
    }
}

struct Latest {
    sender: String,
    notification: Notification,
    since_s: u64,
}

/// One node's state. Times are seconds since its agent started.
pub struct Alerts {
    node: String,
    /// When each current problem was first seen.
    problems_since_s: BTreeMap<Id, u64>,
    latest: BTreeMap<Id, Latest>,
}

impl Alerts {
    #[must_use]
    pub fn new(node: &str) -> Self {
        Self { node: node.to_owned(), problems_since_s: BTreeMap::new(), latest: BTreeMap::new() }
    }

    /// The alerts that are known to be open.
    pub fn open(&self) -> impl Iterator<Item = &Id> {
        self.latest.iter().filter(|(_, latest)| latest.notification.is_firing).map(|(id, _)| id)
    }

    /// Notifications that are due. Each is repeated until it is [`delivered`](Self::delivered).
    pub fn step(&mut self, now_s: u64, hold_s: u64, view: &View) -> Vec<Notification> {
        self.merge(now_s, view);
        self.problems_since_s.retain(|id, _| view.problems.contains_key(id));
        let mut due = Vec::new();
        for (id, summary) in &view.problems {
            let since_s = *self.problems_since_s.entry(id.clone()).or_insert(now_s);
            let last = self.latest.get(id).map(|latest| &latest.notification);
            if now_s - since_s >= hold_s
                && !view.silenced.contains(id)
                && last.is_none_or(|last| !last.is_firing)
                && view.sender(id, None) == Some(&self.node)
            {
                due.push(Notification {
                    name: id.name.clone(),
                    subject: id.subject.clone(),
                    sequence: last.map_or(0, |last| last.sequence).saturating_add(1),
                    is_firing: true,
                    summary: summary.clone(),
                });
            }
        }
        for (id, Latest { sender, notification: last, .. }) in &self.latest {
            if now_s >= WARM_UP_S
                && last.is_firing
                && !view.problems.contains_key(id)
                && view.sender(id, Some(sender)) == Some(&self.node)
            {
                let sequence = last.sequence.saturating_add(1);
                due.push(Notification { sequence, is_firing: false, ..last.clone() });
            }
        }
        due
    }

    fn merge(&mut self, now_s: u64, view: &View) {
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
            if !view.members.contains_key(sender) && view.sender(id, None) == Some(&self.node) {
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
        self.latest.insert(id, Latest { sender, notification, since_s: now_s });
    }

    /// The records that this node should have, by key. It deletes all its others.
    #[must_use]
    pub fn records(&self) -> BTreeMap<String, Vec<u8>> {
        let own = self.latest.iter().filter(|(_, latest)| latest.sender == self.node);
        let record = |(id, latest): (&Id, &Latest)| {
            let name = format!("{} {}", id.name, id.subject);
            let digest = ring::digest::digest(&ring::digest::SHA256, name.as_bytes());
            let hash =
                u64::from_be_bytes(digest.as_ref().first_chunk().copied().unwrap_or_default());
            (format!("{PREFIX}{}/{hash:016x}", self.node), latest.notification.encode())
        };
        own.take(RECORDS_MAX).map(record).collect()
    }
}

/// Free bytes over the last six hours.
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
