//! Everything that a part emits: effects on other parts, jobs, events and node conditions.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crossbeam_channel::{Sender, TrySendError};
use netshim::addr::{Prefix4, Prefix6};
use pods::worker::{JOBS_MAX, Job};
use sched::{ClaimRecord, PodObservation};
use setup::host::Clock;
use storage::journal::Journal;

use crate::events::{About, Events};

/// The capacity that the queue of outputs keeps while it is empty.
const OUTPUTS_KEPT: usize = 64;

/// A change that one part asks of another. Effects are applied in order when the part's method has
/// returned, and before the next [`Output`].
pub(super) enum Effect {
    /// Reports a pod's state to the scheduler.
    Observe {
        claim: String,
        observed: PodObservation,
    },
    /// Reports a pod of the previous agent to the scheduler.
    Adopt {
        claim: String,
        record: Box<ClaimRecord>,
        observed: PodObservation,
    },
    /// Has the scheduler stop a pod so that its slot can move.
    Leave {
        claim: String,
    },
    Drain(bool),
    /// The counted devices of this machine: names by kind.
    Devices(BTreeMap<String, Vec<String>>),
    /// The joined sites that no gateway reaches.
    LostSites(BTreeSet<String>),
    /// Writes a record of this node to the map; `None` deletes it.
    Write {
        key: String,
        body: Option<Vec<u8>>,
    },
    Pod(pods::Input),
    /// Sets a note on a pod; an empty text removes it.
    Note {
        claim: String,
        topic: String,
        text: String,
    },
    FetchImage(String),
    ImageAdded(String),
    ImageRemoved(String),
    /// Pods get addresses from these prefixes now.
    PrefixReady(Prefix4, Prefix6),
    /// Fails every local pod with this reason; each is started again.
    FailPods(String),
    /// An input of DNS, services or published ports has changed.
    ServicesChanged,
    Shutdown(wiring::shutdown::Input),
}

/// The output of a core, queued until it is dispatched to the next. The large ones are boxed: when
/// a flock comes back, thousands of gossip events wait here.
pub(super) enum Output {
    Gossip(gossip::Event),
    Sched(Box<sched::Output>),
    Pods(Box<pods::Action>),
    Ipam(netshim::ipam::Output),
}

/// The beginnings of the lasting conditions with which a node cannot do its work.
const FAILURES: [&str; 6] = [
    "gossip log:",
    "history and audit log are not kept",
    "no host names are answered",
    "pods cannot look up names",
    "pods have no network",
    "pods reach no address",
];

/// A node condition that can clear again. Conditions are listed in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Alert {
    BootFault(usize),
    Devices,
    Discovery,
    DiskFull,
    Gateway,
    GossipLog,
    HostNetwork,
    Maintenance,
    NameConflict,
    PathMtu,
    Firewall,
    PortConflict,
    DiskReserve,
    UnwrittenRecords,
    DuplicateUuid,
}

pub(crate) struct Outbox {
    node: String,
    clock: Clock,
    effects: VecDeque<Effect>,
    outputs: VecDeque<Output>,
    jobs: Sender<Job>,
    journal: Journal,
    events: Events,
    /// Conditions that last until the agent restarts.
    conditions: BTreeSet<String>,
    alerts: BTreeMap<Alert, String>,
    record_stale: bool,
    longest_turn_us: u64,
}

impl Outbox {
    pub(super) fn new(
        node: &str,
        clock: Clock,
        jobs: Sender<Job>,
        journal: Journal,
        conditions: BTreeSet<String>,
    ) -> Self {
        Self {
            node: node.to_owned(),
            clock,
            effects: VecDeque::new(),
            outputs: VecDeque::new(),
            jobs,
            events: Events::after(journal.clone()),
            journal,
            conditions,
            alerts: BTreeMap::new(),
            record_stale: false,
            longest_turn_us: 0,
        }
    }

    pub(super) fn push(&mut self, effect: Effect) {
        self.effects.push_back(effect);
    }

    pub(super) fn observe(&mut self, claim: &str, observed: PodObservation) {
        self.push(Effect::Observe { claim: claim.to_owned(), observed });
    }

    pub(super) fn queue(&mut self, outputs: impl IntoIterator<Item = Output>) {
        self.outputs.extend(outputs);
    }

    pub(super) fn next_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    pub(super) fn next_output(&mut self) -> Option<Output> {
        if self.outputs.is_empty() {
            // A join or a restart queues thousands.
            self.outputs.shrink_to(OUTPUTS_KEPT);
        }
        self.outputs.pop_front()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.effects.is_empty() && self.outputs.is_empty()
    }

    /// Queues a job for the worker without waiting.
    ///
    /// # Errors
    /// [`JOBS_MAX`] jobs are queued, or the worker is gone, which is also a node condition.
    pub(super) fn submit_job(&mut self, job: Job) -> Result<(), String> {
        match self.jobs.try_send(job) {
            Ok(()) => Ok(()),
            Err(TrySendError::Full(_)) => {
                Err(format!("{JOBS_MAX} jobs wait for the worker thread, no more"))
            }
            Err(TrySendError::Disconnected(_)) => {
                let reason = "the worker thread is gone: restart the agent";
                self.condition(reason.into());
                Err(reason.into())
            }
        }
    }

    /// Appends a version of an app's record to its history on disk.
    pub(super) fn record_history(&self, record: &gossip::Record) {
        self.journal.version(record);
    }

    pub(super) fn event(&mut self, about: impl Into<About>, message: impl Into<String>) {
        self.events.add(self.clock.wall_ms(), about, message);
    }

    pub(crate) fn events(&self) -> &Events {
        &self.events
    }

    /// Adds a lasting node condition, with an event the first time.
    pub(super) fn condition(&mut self, text: String) {
        if self.conditions.insert(text.clone()) {
            self.event(format!("node/{}", self.node), text);
            self.republish();
        }
    }

    pub(super) fn clear_conditions(&mut self, prefix: &str) {
        self.conditions.retain(|text| !text.starts_with(prefix));
        self.republish();
    }

    /// Raises an alert, or replaces its text.
    pub(super) fn alert(&mut self, alert: Alert, text: String) {
        self.alerts.insert(alert, text);
    }

    pub(super) fn clear_alert(&mut self, alert: Alert) {
        self.alerts.remove(&alert);
    }

    pub(super) fn alert_text(&self, alert: Alert) -> Option<&str> {
        self.alerts.get(&alert).map(String::as_str)
    }

    /// Alerts, then lasting conditions.
    pub(super) fn conditions(&self) -> impl Iterator<Item = String> {
        self.alerts.values().chain(&self.conditions).cloned()
    }

    /// The conditions that are failures of the node, not features that it lacks. A full disk and
    /// the ports of apps have webhook alerts of their own.
    pub(super) fn failures(&self) -> impl Iterator<Item = &String> {
        use Alert::{Discovery, DiskFull, DiskReserve, PortConflict};
        let alerts = self.alerts.iter();
        let alerts = alerts
            .filter(|(kind, _)| !matches!(kind, Discovery | DiskFull | DiskReserve | PortConflict));
        let is_failure = |text: &&String| FAILURES.iter().any(|start| text.starts_with(start));
        alerts.map(|(_, text)| text).chain(self.conditions.iter().filter(is_failure))
    }

    /// Has this node's record rebuilt at the end of the turn, and published if it has changed.
    pub(super) fn republish(&mut self) {
        self.record_stale = true;
    }

    pub(super) fn is_record_stale(&self) -> bool {
        self.record_stale
    }

    pub(super) fn mark_record_published(&mut self) {
        self.record_stale = false;
    }

    pub(super) fn record_turn(&mut self, cpu: Duration) {
        let cpu_us = u64::try_from(cpu.as_micros()).unwrap_or(u64::MAX);
        self.longest_turn_us = self.longest_turn_us.max(cpu_us);
    }

    /// CPU time of the core thread's longest turn.
    pub(super) fn longest_turn_us(&self) -> u64 {
        self.longest_turn_us
    }
}
