//! What the model is told: the state of the flock, and the commands with their results.

use std::collections::{BTreeMap, BTreeSet};

use crate::step::Action;

/// The content of a volume: by process, how many of its writes are there without a gap.
pub type Writes = BTreeMap<u64, u64>;

/// Reads the workload's `PROCESS:NUMBER` words, also from inside a tar.
pub fn parse_writes(text: &str) -> Writes {
    let mut writes = Writes::new();
    for word in text.split(['\n', ' ', '\0']).filter_map(|word| word.split_once(':')) {
        if let (Ok(process), Ok(number)) = (word.0.parse(), word.1.parse::<u64>()) {
            let count = writes.entry(process).or_default();
            *count += u64::from(number == *count + 1);
        }
    }
    writes
}

/// The project at one moment.
#[derive(Clone, Debug, Default)]
pub struct View {
    pub apps: BTreeMap<String, App>,
    /// The workload's processes, by their own reports.
    pub pods: Vec<Pod>,
    /// The current copy of each volume whose node answers.
    pub volumes: BTreeMap<String, Volume>,
    /// The volume and node of each numbered copy.
    pub copies: BTreeSet<(String, String)>,
    /// By node, `cordon`, `drain` or nothing.
    pub nodes: BTreeMap<String, String>,
    /// Nodes without power that will return.
    pub off: BTreeSet<String>,
    pub secret: Option<u32>,
    pub has_route: bool,
    /// An alert says that a change of the project needs an operator.
    pub has_alert: bool,
    /// The listing of the setting that the step has changed.
    pub listing: String,
}

#[derive(Clone, Debug, Default)]
pub struct App {
    /// Changes with each submission.
    pub record: u64,
    pub is_job: bool,
    pub is_stopped: bool,
    pub desired: usize,
    /// The flock has nothing left to do for it.
    pub is_at_rest: bool,
    /// The output of `quelea why`, unless it is at rest.
    pub why: String,
    pub has_alert: bool,
}

/// One process of the workload.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Pod {
    pub id: u64,
    pub app: String,
    pub slot: u32,
    pub node: String,
    /// See [`crate::project::Project::stamp`].
    pub stamp: String,
    pub volume: Option<String>,
    pub is_one_off: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Volume {
    pub node: String,
    pub size_bytes: u64,
    /// Read from the node's disk.
    pub writes: Writes,
}

/// What a process has done to its volume.
#[derive(Clone, Debug)]
pub enum Access {
    Open { found: Writes, is_alone: bool },
    Write(u64),
}

/// A command that has ended.
#[derive(Clone, Debug)]
pub struct Turn {
    pub action: Action,
    pub end: End,
    pub output: String,
    /// The values of `--force`.
    pub consents: Vec<String>,
    /// What `quelea plan` said before a `run`.
    pub plan: Option<Plan>,
    /// The processes that ran when the command ended.
    pub pods_at_exit: Vec<Pod>,
    /// By app, the fewest replicas that ran while the command did. Only on racks.
    pub fewest_replicas: BTreeMap<String, usize>,
    /// The tar of an export or import.
    pub archive: Writes,
    pub occasion: Occasion,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum End {
    Success,
    /// It failed without reporting anything as submitted.
    Refusal,
    /// Exit code 3: it failed and was rolled back.
    Rollback,
    /// It reports a rollout that has failed or goes on, or it has lost its node.
    Incomplete,
    /// It ended after a signal. `is_silent` if it could have printed something, and did not.
    Interruption {
        is_silent: bool,
    },
    /// It did not end by itself.
    Hang,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Occasion {
    Plain,
    /// Another command or a power cut came in between.
    Disturbance,
    /// Its node could not reach the others, and is now off.
    CutOff,
    /// It repeats an interrupted command that had changed something.
    Repetition,
    /// `quelea why` printed it.
    Advice,
}

#[derive(Clone, Debug, Default)]
pub struct Plan {
    pub is_accepted: bool,
    /// The apps of which no pod would end.
    pub unchanged: BTreeSet<String>,
    pub output: String,
}

impl View {
    /// By app, the replicas that have a process.
    pub fn count_replicas(pods: &[Pod]) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        for (app, _) in BTreeSet::from_iter(pods.iter().map(|pod| (&pod.app, pod.slot))) {
            *counts.entry(app.clone()).or_default() += 1;
        }
        counts
    }

    pub fn pods_of<'a>(&'a self, app: &'a str) -> impl Iterator<Item = &'a Pod> {
        self.pods.iter().filter(move |pod| pod.app == app)
    }

    /// Whether all replicas of an app run, and in this version.
    pub fn runs(&self, app: &str, stamp: &str) -> bool {
        self.is_up(app) && self.pods_of(app).all(|pod| pod.stamp == stamp)
    }

    pub fn is_up(&self, app: &str) -> bool {
        let count = self.pods_of(app).count();
        self.apps.get(app).is_some_and(|it| !it.is_stopped && (it.is_job || count == it.desired))
    }

    /// Whether all nodes are on and all apps at rest.
    pub fn is_calm(&self) -> bool {
        self.off.is_empty() && self.apps.values().all(|app| app.is_at_rest)
    }

    /// The commands that `quelea why` prints.
    pub fn advice(&self) -> Vec<Action> {
        let quotes = self.apps.values().flat_map(|app| app.why.split('`'));
        quotes.filter_map(Action::from_advice).collect()
    }

    /// Names a difference that only a command can make.
    pub fn change_since(&self, before: &Self) -> Option<&'static str> {
        let apps = |view: &Self| {
            Vec::from_iter(view.apps.iter().map(|(name, app)| (name.clone(), app.record)))
        };
        let volumes = |view: &Self| {
            Vec::from_iter(view.volumes.iter().map(|(name, it)| (name.clone(), it.size_bytes)))
        };
        // A replica that was waiting may get its volume at any time.
        let changes = [
            ("secret", self.secret != before.secret),
            ("apps", apps(self) != apps(before)),
            ("volumes", before.is_calm() && volumes(self) != volumes(before)),
            ("nodes", self.nodes != before.nodes),
        ];
        changes.into_iter().find_map(|(what, differs)| differs.then_some(what))
    }
}

impl Turn {
    pub fn new(action: Action, end: End) -> Self {
        Self {
            action,
            end,
            output: String::new(),
            consents: Vec::new(),
            plan: None,
            pods_at_exit: Vec::new(),
            fewest_replicas: BTreeMap::new(),
            archive: Writes::new(),
            occasion: Occasion::Plain,
        }
    }

    pub fn consents_to(&self, kind: &str) -> bool {
        self.consents.iter().any(|it| it == kind)
    }

    pub fn may_have_acted(&self) -> bool {
        self.end != End::Refusal || self.occasion == Occasion::Disturbance
    }

    /// The values of `--force` that a refusal asks for.
    pub fn hazards(&self) -> BTreeSet<String> {
        let rests = self.output.split("--force ").skip(1).filter(|_| self.end == End::Refusal);
        let kinds = rests.filter_map(|it| it.split(|c: char| !c.is_lowercase() && c != '-').next());
        kinds.filter(|kind| !kind.is_empty() && !self.consents_to(kind)).map(String::from).collect()
    }
}
