//! Reads what the records of a release depend on, and signs them. It changes nothing.

use super::objects;
use records::Internal;
use std::time::Duration;

use anyhow::Result;
use client::routes;
use client::types::Nodes;
use compact::{BTreeMap, BTreeSet};
use futures_util::future::join_all;
use gossip::Record;
use planner::script::{DeployedApp, Draft, OnFailure, Request, Signer, Stamp, Value};
use planner::{App, Plan, Step};
use records::{Key, Submission};
use releases::{Phase, Report, Script, Stage, commit};

use super::revisions::{Entry, PREFIX, Progress};
use super::{AppState, Release, State};
use crate::app::deployment::verified;
use crate::app::{author, submit};
use crate::specs;
use ops_context::context::Context;
use ops_objects::values;

/// After an edit of its copied files, an app that crashes for this long has failed.
const EDIT_CRASH_MS: u64 = 20_000;

/// A signed release that no node has seen.
pub(super) struct StagedRelease {
    /// The key of its commit.
    pub(super) key: String,
    pub(super) script: Script,
}

impl AppState {
    pub(super) fn deployed(&self) -> DeployedApp {
        let newest = self.member.submission.clone();
        DeployedApp {
            version: self.version.clone(),
            fate: submit::fate(&newest, self.status.as_ref()),
            is_healthy: self.is_healthy(),
            is_on_trial: self.status.as_ref().is_some_and(|status| status.on_trial),
            newest,
        }
    }
}

impl Release {
    pub(super) fn request<'a>(
        &'a self,
        deployed: &'a BTreeMap<String, DeployedApp>,
        plan: &'a Plan,
    ) -> Request<'a> {
        let reads = |app: &&App| app.spec.as_ref().is_some_and(|it| specs::reads(it, &self.values));
        let readers = deployed.values().map(|app| &app.version).filter(reads);
        let revision = self.entry.as_ref().map_or(0, |entry| entry.revision);
        Request {
            deployed,
            wanted: &self.wanted,
            plan,
            on_failure: &self.on_failure,
            stamp: Stamp { revision, restores: self.restores, now_ms: setup::host::wall_ms() },
            readers: readers.map(|app| app.name.clone()).collect(),
            inherited: BTreeSet::new(),
        }
    }

    /// `known` are the releases of its namespaces.
    pub(super) async fn stage(
        &self,
        context: &Context,
        now: &State,
        known: &[Report],
        timeout: Duration,
    ) -> Result<StagedRelease> {
        let earlier = known.iter().filter(|it| it.phase != Phase::Complete && self.overlaps(it));
        let earlier = Vec::from_iter(earlier);
        let inherited = BTreeSet::from_iter(earlier.iter().flat_map(|it| it.keys.iter().cloned()));
        let (deployed, plan) = self.complete(context, now).await?;
        let mut request = self.request(&deployed, &plan);
        request.inherited =
            inherited.iter().filter_map(|it| Some(it.strip_prefix("s/")?.into())).collect();
        let pause = OnFailure::Pause("the release before it was unfinished".into());
        // Its way back would lead to the half of that one, which nothing watches any more.
        if !matches!(self.on_failure, OnFailure::Pause(_))
            && earlier.iter().any(|it| !it.phase.is_over())
        {
            request.on_failure = &pause;
        }
        let draft = Draft::new(&request);

        let Nodes { nodes, answered_by: node, .. } = context.endpoint.get(&routes::nodes()).await?;
        let versions =
            self.wanted.apps.iter().map(|app| &app.submission).filter(|_| self.entry.is_some());
        let secrets = versions.flat_map(|app| {
            app.own_secrets.iter().map(|it| Key::Sealed(&app.namespace, it).to_string())
        });
        let kept = BTreeSet::from_iter(secrets.chain(inherited.iter().cloned()));
        let stored = self.stored(context, &kept).await?;
        let namespace = self.namespaces().pop_first().unwrap_or_default();
        let mut keys = (0..).map(|number| commit::key(namespace, &node, number));
        let key =
            keys.find(|key| stored.get(key).is_none_or(Record::is_tombstone)).unwrap_or_default();
        let revs = stored.values().map(|record| record.rev);
        let last_rev =
            revs.chain(known.iter().map(|it| Stage::Confirm.rev(it.id))).max().unwrap_or(0);
        let lane = nodes.iter().filter(|other| other.name < node).count();
        let now_ms = request.stamp.now_ms;
        let id = releases::next_id(now_ms, last_rev, lane);

        let mut values = self.history(context, &draft, id, now_ms).await?;
        for change in self.values.iter().filter(|change| change.is_staged()) {
            values.extend(change.staged(context, id, now_ms).await?);
        }
        for record in kept.iter().filter_map(|key| stored.get(key)) {
            if values.iter().all(|value| *value.key != *record.key) {
                let is_kept = !inherited.contains(&*record.key);
                values.extend(
                    repeated(context, record, id)
                        .await
                        .into_iter()
                        .map(|it| Value { is_kept, ..it }),
                );
            }
        }

        for key in stored.values().filter(|it| !it.is_tombstone()).map(|it| &*it.key) {
            let is_unused = |own: &String| {
                key.strip_prefix(own).is_some_and(|it| it.is_empty() || it.starts_with('/'))
            };
            if self.unused_secrets.iter().any(is_unused) {
                let deletion = Value::new(Stage::Confirm, key.to_owned(), Vec::new());
                values.push(Value { body: None, is_history: true, ..deletion });
            }
        }
        let operator = context.operator()?;
        let base = &|key: &str| stored.get(key).map_or(0, |record| record.hash);
        let sign = &|key: &str, rev, body: Option<Vec<u8>>| {
            // A config that is newer than an app's revision counts as set by hand.
            let same = stored
                .get(key)
                .filter(|it| body.is_some() && it.body.as_deref() == body.as_deref());
            let at_ms = same.map_or(now_ms, |record| record.at_ms);
            let record = Record::new(key, rev, at_ms, "".into(), base(key), body.map(Into::into));
            operator.split_into_chunks(operator.sign(record))
        };
        let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX / 2);
        let person = context.person.as_deref().map(|person| (operator.name(), person));
        let signer =
            Signer { id, node: &node, person, key: &key, timeout_ms, values: &values, base, sign };
        let last_good = self.entry.as_ref().map_or(0, |entry| entry.last_good);
        let follows = earlier.iter().map(|report| report.id).collect();
        let mut script = Script { follows, last_good, ..draft.sign(&signer)? };
        if self.entry.as_ref().is_some_and(|entry| !entry.edited_volumes.is_empty()) {
            script.crash_timeout_ms = script.crash_timeout_ms.min(EDIT_CRASH_MS);
        }
        Ok(StagedRelease { script, key })
    }

    /// The deployed apps and the plan, with what only the flock can tell about their versions.
    async fn complete(
        &self,
        context: &Context,
        now: &State,
    ) -> Result<(BTreeMap<String, DeployedApp>, Plan)> {
        let mut deployed = BTreeMap::new();
        let statuses = now.apps.values().map(|app| verified(context, app.status.clone()));
        for ((name, app), status) in now.apps.iter().zip(join_all(statuses).await) {
            let mut own = AppState { status, ..app.clone() }.deployed();
            // This command may have stopped it already, to prepare its volumes.
            let planned =
                self.state.apps.get(name).filter(|_| self.plan.removals.contains_key(name));
            let stopped = planned.unwrap_or(app).version.submission.stopped;
            let version = Submission { stopped, ..own.version.submission };
            own.version.submission =
                author::keep_limits(context, version, &app.member.record).await?;
            deployed.insert(name.clone(), own);
        }

        let (mut plan, mut addresses) = (self.plan.clone(), BTreeSet::new());
        for step in &mut plan.steps {
            let Step::Submit(updates) = step else { continue };
            for planner::Update { submission, .. } in updates {
                let last = now.apps.get(&format!("{}/{}", submission.namespace, submission.app));
                let last = last.map(|app| &app.member.record);
                *submission =
                    submit::complete(context, submission.clone(), last, &mut addresses).await?;
            }
        }
        Ok((deployed, plan))
    }

    /// The present records of all keys that it may write, and of its apps' neighbours.
    async fn stored(
        &self,
        context: &Context,
        kept: &BTreeSet<String>,
    ) -> Result<BTreeMap<String, Record>> {
        let own = self.namespaces().into_iter().flat_map(|it| {
            [Key::App(it, ""), Key::Config(it, PREFIX), Key::Config(it, Internal::Source.name())]
        });
        let values = self.values.iter().filter(|it| it.is_staged()).map(specs::ValueChange::key);
        let kept = kept.iter().filter(|key| !key.starts_with("s/")).cloned();
        let mut stored = BTreeMap::new();
        for prefix in own
            .map(|key| key.to_string())
            .chain(values)
            .chain(kept)
            .chain(self.unused_secrets.clone())
        {
            stored.extend(
                context.records(&prefix).await?.into_iter().map(|it| (it.key.to_string(), it)),
            );
        }
        Ok(stored)
    }

    /// The project's revision, as it is in each stage.
    async fn history(
        &self,
        context: &Context,
        draft: &Draft,
        release: u64,
        now_ms: u64,
    ) -> Result<Vec<Value>> {
        let Some(begun) = &self.entry else { return Ok(Vec::new()) };
        let begun = &Entry { release, ..begun.clone() };
        let progress =
            if self.restores.is_some() { Progress::Waiting } else { Progress::Submitted };
        let mut done =
            begun.with_apps(context, progress, &self.state.with(&draft.after, now_ms)).await?;
        for change in &self.values {
            let name = format!("{}/{}", change.value.namespace, change.value.name);
            if let Some(set_ms) =
                done.secrets.get_mut(&name).filter(|_| change.value.is_secret && change.is_staged())
            {
                *set_ms = change.provenance(now_ms).set_ms;
            }
        }
        let apps = self.state.with(&draft.after_undo, now_ms);
        let undone = begun.with_apps(context, Progress::Undone, &apps).await?;

        let mut values = objects::staged(&self.objects, begun)?;
        let stages = [Stage::Stop, Stage::Forward, Stage::Undo, Stage::Confirm];
        for (stage, entry) in stages.into_iter().zip([begun, &done, &undone, &done]) {
            for namespace in self.namespaces() {
                let (key, body) = entry.encode(namespace)?;
                values.push(Value { is_history: true, ..Value::new(stage, key, body) });
            }
        }
        Ok(values)
    }
}

/// A secret or config as it is now, unless this key cannot read it.
async fn repeated(context: &Context, record: &Record, id: u64) -> Vec<Value> {
    let bodies = match (Key::parse(&record.key), &record.body) {
        (Some(Key::Config(_, name)), Some(body)) if !name.starts_with(PREFIX) => {
            vec![(record.key.to_string(), body.to_vec())]
        }
        (Some(Key::Sealed(..)), Some(_)) => {
            values::staged::resealed(context, record, Stage::Forward.rev(id))
                .await
                .unwrap_or_default()
        }
        _ => Vec::new(),
    };
    values::staged::of_stage(Stage::Forward, bodies).collect()
}
