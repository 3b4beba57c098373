//! Everything that a part emits: effects on other parts, jobs, events and node conditions.

use std::collections::VecDeque;
use std::time::Duration;

use compact::{BTreeMap, BTreeSet};
use crossbeam_channel::{Sender, TrySendError};
use events::{Condition, ConditionReason, Entry, Impact};
use journal::Journal;
use pods::worker::Job;
use sched::{ClaimRecord, PodObservation};
use setup::host::Clock;

use super::Error;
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
    Depart(sched::Departure),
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
    /// Sets a note on a pod; `None` removes it.
    Note {
        claim: String,
        topic: String,
        note: Option<Box<events::Event>>,
    },
    FetchImage(String),
    ImageAdded(String),
    ImageRemoved(String),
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

pub(crate) struct Outbox {
    node: String,
    clock: Clock,
    effects: VecDeque<Effect>,
    outputs: VecDeque<Output>,
    jobs: Sender<Job>,
    journal: Journal,
    events: Events,
    /// The current conditions with their messages.
    conditions: BTreeSet<(ConditionReason, String)>,
    /// Until then, the lack of the condition `ClockSkew` means nothing.
    pub(crate) has_compared_clocks: bool,
    record_stale: bool,
    longest_turn_us: u64,
    /// Turns and changes of conditions since the last [`Outbox::is_idle_second`].
    activity: u64,
}

impl Outbox {
    pub(super) fn new(
        node: &str,
        clock: Clock,
        jobs: Sender<Job>,
        journal: Journal,
        conditions: impl Iterator<Item = Condition>,
    ) -> Self {
        Self {
            node: node.to_owned(),
            clock,
            effects: VecDeque::new(),
            outputs: VecDeque::new(),
            jobs,
            events: Events::after(journal.clone()),
            journal,
            conditions: conditions.map(|one| (one.reason(), one.to_string())).collect(),
            has_compared_clocks: false,
            record_stale: false,
            longest_turn_us: 0,
            activity: 0,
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
    /// The queue is full, or the worker is gone, which is also a node condition.
    pub(super) fn submit_job(&mut self, job: Job) -> Result<(), Error> {
        match self.jobs.try_send(job) {
            Ok(()) => Ok(()),
            Err(TrySendError::Full(_)) => Err(Error::WorkerBusy),
            Err(TrySendError::Disconnected(_)) => {
                self.add_condition(Condition::WorkerStopped {});
                Err(Error::WorkerStopped)
            }
        }
    }

    /// Appends a version of an app's record to its history on disk.
    pub(super) fn record_history(&self, record: &gossip::Record) {
        self.journal.version(record);
    }

    pub(super) fn audit(&self, change: client::types::Change) {
        self.journal.change(change);
    }

    pub(super) fn event(&mut self, about: impl Into<About>, entry: impl Entry) {
        self.events.add(self.clock.wall_ms(), about, &entry);
    }

    pub(crate) fn events(&self) -> &Events {
        &self.events
    }

    /// Adds a condition beside others of its reason, with an event the first time.
    pub(super) fn add_condition(&mut self, condition: Condition) {
        self.add_condition_about(format!("node/{}", self.node), condition);
    }

    /// Like [`Self::add_condition`], with another subject for the event.
    pub(super) fn add_condition_about(&mut self, about: String, condition: Condition) {
        if self.conditions.insert((condition.reason(), condition.to_string())) {
            self.event(about, condition);
            self.republish();
        }
    }

    /// Sets the only condition of its reason. Returns true if it is new or has changed.
    pub(super) fn set_condition(&mut self, condition: &Condition) -> bool {
        let entry = (condition.reason(), condition.to_string());
        let changed = !self.conditions.contains(&entry);
        self.conditions.retain(|other| other.0 != entry.0);
        self.conditions.insert(entry);
        self.activity += u64::from(changed);
        changed
    }

    /// Replaces all conditions that have one of these reasons, with an event for each new one.
    pub(super) fn replace_conditions(&mut self, reasons: &[ConditionReason], new: Vec<Condition>) {
        let texts: Vec<String> = new.iter().map(Condition::to_string).collect();
        self.conditions.retain(|(reason, text)| !reasons.contains(reason) || texts.contains(text));
        new.into_iter().for_each(|condition| self.add_condition(condition));
        self.republish();
    }

    pub(super) fn clear_condition(&mut self, reason: ConditionReason) {
        self.activity += u64::from(self.has_condition(reason));
        self.conditions.retain(|(other, _)| *other != reason);
    }

    pub(crate) fn has_condition(&self, reason: ConditionReason) -> bool {
        self.conditions.iter().any(|(other, _)| *other == reason)
    }

    /// The reason code and message of each condition.
    pub(super) fn conditions(&self) -> impl Iterator<Item = (String, String)> {
        self.conditions.iter().map(|(reason, text)| (reason.as_str().to_owned(), text.clone()))
    }

    /// The messages of the conditions with which the node cannot do its work.
    pub(super) fn failures(&self) -> impl Iterator<Item = &String> {
        let all = self.conditions.iter();
        all.filter(|(reason, _)| reason.impact() == Impact::Failure).map(|(_, text)| text)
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
        self.activity += 1;
    }

    /// Whether nothing has happened since the turn of the last call.
    pub(super) fn is_idle_second(&mut self) -> bool {
        std::mem::take(&mut self.activity) == 1
    }

    /// CPU time of the core thread's longest turn.
    pub(super) fn longest_turn_us(&self) -> u64 {
        self.longest_turn_us
    }
}
