//! Turns a plan into the signed [`Script`] of a release: the way forward, the way back, and the
//! confirmation (ADR 044).

mod back;
mod versions;

use compact::{BTreeMap, BTreeSet};
use gossip::Record;
use records::{Submission, SubmissionError};
use releases::{Condition, Gate, Script, Stage, Watch, Write};
use sched::spec::Kind;

use self::back::Obstacles;
use self::versions::Versions;
use crate::{App, DesiredState, Fate, Plan, Step};

/// The least time that a release gets before it raises an alert.
const DEADLINE_MS: u64 = 15 * 60 * 1000;

/// An app before the release.
#[derive(Clone, Debug)]
pub struct DeployedApp {
    /// The version in effect, which a failed release brings back.
    pub version: App,
    /// The version in its record, and what has become of that.
    pub newest: Submission,
    pub fate: Fate,
    pub is_healthy: bool,
    pub is_on_trial: bool,
}

/// What the failure of an app does to a release.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum OnFailure {
    /// Nothing. The release is complete once its steps are taken.
    #[default]
    Ignore,
    /// It pauses with an alert, for this reason.
    Pause(String),
    /// It is undone, unless that may harm data.
    Undo,
}

/// A version of a secret or config. Those of [`Stage::Stop`] are published before all else.
#[derive(Clone, Debug)]
pub struct Value {
    pub stage: Stage,
    pub key: String,
    /// `None` deletes it.
    pub body: Option<Vec<u8>>,
    /// It is stored like this already, and is published only against a simultaneous release.
    pub is_kept: bool,
    /// It is the project's history, which says that a direction is complete, and so comes last.
    pub is_history: bool,
}

impl Value {
    #[must_use]
    pub fn new(stage: Stage, key: String, body: Vec<u8>) -> Self {
        Self { stage, key, body: Some(body), is_kept: false, is_history: false }
    }
}

/// The project's revision that a release makes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stamp {
    /// 0 for none.
    pub revision: u64,
    /// For a rollback, the revision that it restores.
    pub restores: Option<u64>,
    pub now_ms: u64,
}

/// All names are `NAMESPACE/APP`.
pub struct Request<'a> {
    pub deployed: &'a BTreeMap<String, DeployedApp>,
    pub wanted: &'a DesiredState,
    /// Its updates have their addresses and the owners of their host names.
    pub plan: &'a Plan,
    pub on_failure: &'a OnFailure,
    pub stamp: Stamp,
    /// The apps that read a changed secret or config only when they start.
    pub readers: BTreeSet<String>,
    /// The apps of earlier releases that are not complete. Their records are written again, which
    /// ends those releases for good.
    pub inherited: BTreeSet<String>,
}

/// A version of an app; `None` deletes it.
#[derive(Clone, Debug)]
struct Change {
    name: String,
    stage: Stage,
    version: Option<Submission>,
    condition: Condition,
}

#[derive(Clone, Debug)]
enum Part {
    Apps(Vec<Change>, Gate),
    /// The place of a direction's secrets and configs.
    Values,
}

/// A release before it is signed.
pub struct Draft {
    forward: Vec<Part>,
    /// Empty if no failure would be undone.
    back: Vec<Part>,
    watches: Vec<Watch>,
    obstacles: Obstacles,
    revision: u64,
    starts: bool,
    removes: bool,
    /// The newest version of each app after the release, and after its undoing.
    pub after: BTreeMap<String, Submission>,
    pub after_undo: BTreeMap<String, Submission>,
}

/// What signing needs to know.
pub struct Signer<'a> {
    pub id: u64,
    pub node: &'a str,
    /// The signing operator and the person that it acts for, if it names one.
    pub person: Option<(&'a str, &'a str)>,
    /// The key of the commit.
    pub key: &'a str,
    /// How long the operator would wait.
    pub timeout_ms: u64,
    pub values: &'a [Value],
    /// The hash of a key's present record; 0 for none.
    pub base: &'a dyn Fn(&str) -> u64,
    /// Signs a key, revision and body. Returns any chunks, and then the record.
    pub sign: &'a Sign<'a>,
}

pub type Sign<'a> = dyn Fn(&str, u64, Option<Vec<u8>>) -> Vec<Record> + 'a;

fn changes(parts: &[Part]) -> impl DoubleEndedIterator<Item = &Change> {
    parts.iter().flat_map(|part| match part {
        Part::Apps(changes, _) => changes.as_slice(),
        Part::Values => &[],
    })
}

impl Draft {
    #[must_use]
    pub fn new(request: &Request<'_>) -> Self {
        let mut versions = Versions::new(request);
        let mut forward = versions.take(&request.plan.steps, Stage::Stop, Stage::Forward);
        let touched = BTreeSet::from_iter(changes(&forward).map(|change| change.name.clone()));
        let others = request.wanted.apps.iter().map(|app| &app.name).chain(&request.inherited);
        let others = BTreeSet::from_iter(others.filter(|name| !touched.contains(*name)));
        let kept = others.into_iter().map(|name| versions.keep(name, request)).collect();
        forward.push(Part::Apps(kept, Gate::Open));

        let after = versions.newest();
        let (back, obstacles) = back::plan(request, &touched, &mut versions);
        let is_watched = |change: &&Change| {
            *request.on_failure != OnFailure::Ignore && change.stage == Stage::Forward
        };
        let watches = changes(&forward).filter(is_watched).filter_map(|it| watch(it, &obstacles));
        let watches = Vec::from_iter(watches);
        let is_used = obstacles.any().is_empty() || watches.iter().any(|it| it.obstacle.is_empty());
        Self {
            back: if is_used { back } else { Vec::new() },
            revision: request.stamp.revision,
            starts: request.plan.steps.iter().any(|step| matches!(step, Step::Submit(_))),
            removes: request.plan.removals.keys().any(|name| touched.contains(name)),
            after_undo: versions.newest(),
            forward,
            watches,
            obstacles,
            after,
        }
    }

    /// Why a failure might pause the release instead of undoing it, for `quelea plan`.
    #[must_use]
    pub fn obstacles(&self) -> BTreeSet<&str> {
        self.watches.iter().map(|it| it.obstacle.as_str()).filter(|it| !it.is_empty()).collect()
    }

    /// Signs both directions.
    ///
    /// # Errors
    /// An app is too large.
    pub fn sign(&self, signer: &Signer<'_>) -> Result<Script, SubmissionError> {
        let mut forward = Vec::from_iter(signer.values(Stage::Stop, true));
        forward.extend(signer.steps(&self.forward, Stage::Forward)?);
        let marker = |stage, body: Option<&[u8]>| {
            let key = releases::commit::marker_key(signer.key);
            Some(signer.write(&key, stage, body.map(<[u8]>::to_vec), Condition::Always))
        };
        let deadline_ms = signer.timeout_ms.max(DEADLINE_MS)
            + self.watches.iter().map(|watch| watch.watch_ms).max().unwrap_or(0);
        let mut script = Script {
            id: signer.id,
            revision: self.revision,
            node: signer.node.to_owned(),
            person: signer.person.unwrap_or_default().1.to_owned(),
            forward,
            start_marker: marker(Stage::Stop, Some(b"started")),
            confirm_marker: marker(Stage::Confirm, None),
            watches: self.watches.clone(),
            obstacle: self.obstacles.any(),
            stop_timeout_ms: (!self.starts).then_some(signer.timeout_ms),
            // The app that it replaces is down meanwhile.
            crash_timeout_ms: if self.removes { signer.timeout_ms } else { deadline_ms },
            deadline_ms,
            ..Script::default()
        };
        if !self.back.is_empty() {
            script.back = signer.steps(&self.back, Stage::Undo)?;
            script.undo_marker = marker(Stage::Undo, Some(b"undone"));
        }
        if !self.back.is_empty() || !self.watches.is_empty() {
            script.confirm = signer.steps(&self.confirmation(), Stage::Confirm)?;
        }
        Ok(script)
    }

    /// The new version of each app that could go back, also by itself; first those that do not run.
    fn confirmation(&self) -> Vec<Part> {
        let watched = self.watches.iter().map(|watch| &watch.app);
        let names =
            BTreeSet::from_iter(changes(&self.back).map(|change| &change.name).chain(watched));
        let all = names.into_iter().map(|name| Change {
            name: name.clone(),
            stage: Stage::Confirm,
            version: self.after.get(name).cloned(),
            condition: Condition::Always,
        });
        let (running, halted) =
            all.partition(|it| it.version.as_ref().is_some_and(|it| !it.stopped));
        vec![Part::Apps(halted, Gate::PodsGone), Part::Values, Part::Apps(running, Gate::Open)]
    }
}

fn watch(change: &Change, obstacles: &Obstacles) -> Option<Watch> {
    let version = change.version.as_ref().filter(|version| !version.stopped)?;
    let spec =
        version.spec().ok().filter(|it| it.kind != Kind::Cron && !it.containers.is_empty())?;
    let is_first = match spec.kind {
        // A job fails only when it has used up its retries.
        Kind::Job => false,
        Kind::Service => version.fallback.is_empty() && spec.replicas > 0,
        _ => true,
    };
    let obstacle = obstacles.of(&change.name, spec.kind == Kind::Service && !is_first);
    Some(Watch { app: change.name.clone(), watch_ms: spec.update.watch_ms, is_first, obstacle })
}

impl Signer<'_> {
    fn write(&self, key: &str, stage: Stage, body: Option<Vec<u8>>, condition: Condition) -> Write {
        let rev = stage.rev(self.id);
        let records = (self.sign)(key, rev, body);
        let (hash, base) = (records.last().map_or(0, |record| record.hash), (self.base)(key));
        let records = records.iter().map(Record::encode).collect();
        Write { key: key.to_owned(), rev, hash, base, condition, records }
    }

    fn values(&self, stage: Stage, is_history: bool) -> Option<releases::Step> {
        let condition = |value: &Value| match stage {
            _ if value.is_kept => Condition::IfContested,
            Stage::Undo => Condition::IfChanged,
            _ => Condition::Always,
        };
        let own = self.values.iter().filter(|it| (it.stage, it.is_history) == (stage, is_history));
        let writes = Vec::from_iter(
            own.map(|it| self.write(&it.key, stage, it.body.clone(), condition(it))),
        );
        let is_news = !is_history
            && stage != Stage::Confirm
            && writes.iter().any(|write| write.condition != Condition::IfContested);
        let gate = if is_news { Gate::Propagated } else { Gate::Open };
        (!writes.is_empty()).then_some(releases::Step { writes, gate })
    }

    fn steps(&self, parts: &[Part], stage: Stage) -> Result<Vec<releases::Step>, SubmissionError> {
        let mut steps = Vec::new();
        for part in parts {
            let Part::Apps(changes, gate) = part else {
                steps.extend(self.values(stage, false));
                continue;
            };
            let mut writes = Vec::new();
            for Change { name, stage, version, condition } in changes.iter().cloned() {
                let (operator, person) = self.person.unzip();
                let version = version.map(|it| it.signed_for(operator.unwrap_or_default(), person));
                let body = version.map(|it| Submission { release: self.id, ..it }.to_body());
                writes.push(self.write(&format!("s/{name}"), stage, body.transpose()?, condition));
            }
            steps.extend((!writes.is_empty()).then_some(releases::Step { writes, gate: *gate }));
        }
        steps.extend(self.values(stage, true));
        Ok(steps)
    }
}
