//! Runs the state machine of a release in this client, where the flock cannot: it has nodes of
//! release 0.4 or older, or the release spans namespaces or exceeds the size of a record.

use std::time::Instant;

use anyhow::Result;
use client::types::{App, AppPhase, Pod};
use client::{escape, routes};
use compact::{BTreeMap, BTreeSet};
use releases::{AppFacts, Fault, Flock, KeyVersion, Machine, Phase, Script, Write, commit};

use ops_context::context::{Context, split_namespace};
use ops_context::failure::Code;

pub(super) struct LocalRun {
    machine: Machine,
    began: Instant,
    /// The markers and confirmations. No node has seen the way back, so none needs them.
    unsent: BTreeMap<String, KeyVersion>,
}

#[derive(Default)]
struct Snapshot {
    held: BTreeMap<String, KeyVersion>,
    apps: BTreeMap<String, AppFacts>,
}

impl LocalRun {
    pub(super) fn new() -> Self {
        Self { machine: Machine::new(0), began: Instant::now(), unsent: BTreeMap::new() }
    }

    /// Takes the steps that are due. Returns the phase and its reason.
    pub(super) async fn advance(
        &mut self,
        context: &Context,
        script: &Script,
    ) -> Result<(Phase, String)> {
        loop {
            let mut snapshot = Snapshot::read(context, script).await?;
            snapshot.held.extend(self.unsent.clone());
            let now_ms = u64::try_from(self.began.elapsed().as_millis())?;
            let next = self.machine.step(now_ms, (script, &[]), &snapshot, 0);
            let mut has_advanced = false;
            for write in script.writes().filter(|write| next.publish.contains(&write.hash)) {
                match self.publish(context, script, write).await {
                    Ok(()) => has_advanced = true,
                    Err(error) if Code::of(&error) == Code::Unreachable => return Err(error),
                    Err(error) => self.machine.refused(now_ms, write.hash, format!("{error:#}")),
                }
            }
            if !has_advanced {
                return Ok((next.phase, next.reason));
            }
        }
    }

    async fn publish(&mut self, context: &Context, script: &Script, write: &Write) -> Result<()> {
        let is_confirmation = script.confirm.iter().any(|step| step.writes.contains(write));
        if !is_confirmation && commit::parse(&write.key).is_none() {
            let records = Vec::from_iter(write.decode());
            match context.submit_all(&records).await {
                // An earlier release had yet to create this app.
                Err(error)
                    if write.base == 0
                        && Code::of(&error) == Code::Missing
                        && records.iter().all(gossip::Record::is_tombstone) => {}
                submitted => return submitted.map(drop),
            }
        }
        let held = KeyVersion { rev: write.rev, hash: write.hash, ..KeyVersion::default() };
        self.unsent.insert(write.key.clone(), held);
        Ok(())
    }
}

impl Snapshot {
    async fn read(context: &Context, script: &Script) -> Result<Self> {
        let mut snapshot = Self::default();
        let apps = script.changes().filter_map(Write::app);
        let namespaces = BTreeSet::from_iter(apps.map(|app| split_namespace(app).0));
        let values = script.changes().filter(|it| it.app().is_none()).map(|it| it.key.clone());
        for prefix in
            BTreeSet::from_iter(namespaces.iter().map(|it| format!("s/{it}/")).chain(values))
        {
            let records = context.records(&prefix).await?;
            snapshot.held.extend(records.iter().map(|it| (it.key.to_string(), KeyVersion::of(it))));
        }
        for namespace in namespaces {
            let query = format!("?namespace={}", escape(namespace));
            let apps: Vec<App> = context.endpoint.get(&(routes::apps() + &query)).await?;
            let pods: Vec<Pod> = context.endpoint.get(&(routes::pods() + &query)).await?;
            for app in &apps {
                snapshot.apps.insert(format!("{}/{}", app.namespace, app.app), facts(app, &pods));
            }
            for pod in pods.iter().filter(|pod| pod.node_alive && !pod.over) {
                snapshot
                    .apps
                    .entry(format!("{}/{}", pod.namespace, pod.app))
                    .or_default()
                    .has_pods = true;
            }
        }
        Ok(snapshot)
    }
}

fn facts(app: &App, pods: &[Pod]) -> AppFacts {
    let own = || {
        pods.iter().filter(|it| {
            (&it.namespace, &it.app, it.generation) == (&app.namespace, &app.app, app.generation)
        })
    };
    let is_ready = !app.stopped && app.ready >= app.desired;
    let fault = match () {
        () if app.undone => Some(Fault::RolledBack),
        () if !app.fault.is_empty() => Some(Fault::Paused),
        () => own().any(|pod| pod.over && pod.state == "failed").then_some(Fault::Ended),
    };
    AppFacts {
        rev: app.rev,
        has_pods: false,
        is_ready,
        is_completed: is_ready && app.phase == AppPhase::Completed,
        is_on_trial: app.on_trial,
        fault,
        restarts: own().map(|pod| pod.restarts).max().unwrap_or(0),
    }
}

impl Flock for Snapshot {
    fn held(&self, key: &str) -> KeyVersion {
        self.held.get(key).copied().unwrap_or_default()
    }

    fn app(&self, name: &str) -> AppFacts {
        self.apps.get(name).cloned().unwrap_or_default()
    }

    /// Nobody else decides.
    fn has_majority(&self) -> bool {
        true
    }
}
