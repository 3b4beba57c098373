//! Restores a backup to scratch volumes, for a check by its app's own program.

use anyhow::{Context as _, Result};
use client::types::{BackupSnapshot, PlaceVolumes, PlannedApp, WantedVolume};
use compact::BTreeMap;
use records::backup::{BackupSettings, SCRATCH_PREFIX};
use sched::Owner;

use super::schedule;
use ops_context::context::Context;
use ops_deploy::app::deployment::Deployment;
use ops_deploy::project::run_once;
use ops_deploy::volumes::sources::choice::{self, Choice};
use ops_deploy::volumes::{from_backup, named, remove};

pub struct TestRestore {
    pub snapshot: BackupSnapshot,
    owner: Owner,
    /// `NAMESPACE/APP`.
    app: String,
    /// The scratch volume for each volume of the backup.
    scratch: BTreeMap<String, Owner>,
    /// See [`run_once::Request::stand_ins`].
    stand_ins: BTreeMap<String, String>,
}

impl TestRestore {
    /// Chooses the backup and the app. It changes nothing.
    pub async fn new(
        context: &Context,
        owner: &Owner,
        id: Option<&str>,
        app: Option<&str>,
    ) -> Result<Self> {
        let app = match app {
            Some(app) => app.rsplit('/').next().unwrap_or(app).to_owned(),
            None if !owner.is_named() => owner.app.clone(),
            None => {
                let users = named::get(context, owner).await?.apps.into_iter();
                let user = users
                    .filter(|it| it.namespace == owner.namespace)
                    .min_by_key(|it| (it.read_only, it.stopped));
                user.with_context(|| format!("no app mounts volume {owner}, so none can check it"))?
                    .app
            }
        };
        let spec = Deployment::get(context, &owner.namespace, &app).await?.in_effect()?.spec();
        let spec = spec.ok().context("this version of quelea cannot read the app's spec")?;
        let all = from_backup::snapshots(context, Some(owner)).await?;
        if all.is_empty() {
            ops_deploy::volumes::target::check_has_local_volumes(context, owner).await?;
        }
        let snapshot = match id {
            Some(id) => choice::by_id(&all, owner, id)?.clone(),
            None => {
                let choice =
                    Choice::among(&all, None).ok_or_else(|| choice::no_backup(owner, ""))?;
                choice.note(owner).inspect(|note| context.note(note));
                choice.backup.clone()
            }
        };
        let suffix = setup::host::wall_ms() % 1_000_000;
        let (mut scratch, mut stand_ins) = (BTreeMap::new(), BTreeMap::new());
        for (index, volume) in snapshot.volumes.iter().enumerate() {
            let name = format!("{SCRATCH_PREFIX}{suffix}-{index}");
            let shared =
                spec.named_volumes().filter(|(own, _)| own == owner).map(|(_, entry)| entry);
            let local = spec.volumes.iter().filter(|it| !owner.is_named() && it.name == *volume);
            stand_ins.extend(shared.chain(local).map(|entry| (entry.name.clone(), name.clone())));
            scratch.insert(volume.clone(), Owner::named(&owner.namespace, &name));
        }
        let app = format!("{}/{app}", owner.namespace);
        anyhow::ensure!(!stand_ins.is_empty(), "app {app} does not mount {}", owner.subject());
        Ok(Self { snapshot, owner: owner.clone(), app, scratch, stand_ins })
    }

    /// Fills the scratch volumes, and returns the job of the check.
    pub async fn start(&self, context: &Context, argv: &[String]) -> Result<String> {
        let check = run_once::Request {
            app: self.app.clone(),
            container: None,
            entrypoint: argv.first().cloned(),
            args: argv.iter().skip(1).cloned().collect(),
            stand_ins: Some(self.stand_ins.clone()),
        };
        let (job, _) = run_once::prepare(context, &check).await?;
        let apps = vec![PlannedApp {
            document: job.document,
            require: job.require,
            ..PlannedApp::default()
        }];
        let volumes =
            self.scratch.values().cloned().map(|Owner { namespace, app: name, .. }| WantedVolume {
                namespace,
                name,
                ..WantedVolume::default()
            });
        let places =
            named::place(context, &PlaceVolumes { volumes: volumes.collect(), apps, node: None })
                .await?;
        for ((volume, scratch), place) in self.scratch.iter().zip(places) {
            context.note(format!("restoring {volume} of {} as {scratch}", self.snapshot.time));
            let request = from_backup::Request {
                new_name: Some(scratch.clone()),
                volume: Some(volume.clone()),
                node: Some(place.node),
                ..from_backup::Request::of(&self.owner)
            };
            from_backup::restore_snapshot(context, &request, &self.snapshot).await?;
        }
        run_once::create(context, &check).await
    }

    pub async fn delete_volumes(&self, context: &Context) {
        let options = remove::Options { now: true, named: true, on: None };
        for owner in self.scratch.values() {
            if !matches!(named::find(context, owner).await, Ok(None))
                && let Err(error) =
                    remove::remove(context, &owner.to_string(), options, &mut |_| Ok(())).await
            {
                context.note(format!("{error:#}; run `quelea volume rm {owner} --now`"));
            }
        }
    }

    /// Only an operator with the `node` right can write the settings.
    pub async fn record_success(&self, context: &Context) {
        let recorded = async {
            let items = schedule::overview(context).await?.items;
            let record = |settings: &mut BackupSettings| {
                settings.tested_ms.retain(|item, _| items.iter().any(|it| it.item == *item));
                settings.tested_ms.insert(self.snapshot.item.clone(), setup::host::wall_ms());
                Ok(())
            };
            schedule::update(context, record).await
        };
        if let Err(error) = recorded.await {
            context.note(format!("`quelea backup ls` will not show this test: {error:#}"));
        }
    }
}
