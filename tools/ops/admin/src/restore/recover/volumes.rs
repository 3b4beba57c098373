//! Places the volumes of a lost flock on the new machines, and fills them from the repository.

use anyhow::{Context as _, Result};
use client::routes;
use client::types::{BackupSnapshot, CreateVolume, Nodes, PlaceVolumes, Volume, WantedVolume};
use compact::{BTreeMap, BTreeSet};
use gossip::Record;
use records::Submission;
use records::backup::{self, FlockState, item_of};
use sched::volume::VolumeRecord;
use sched::{Owner, Spec};

use super::super::volumes::users;
use super::Summary;
use crate::backup::{named_volumes, repository, schedule};
use ops_context::context::Context;
use ops_context::text;
use ops_deploy::deploy::volumes::planned_apps;
use ops_deploy::volumes::from_backup::{restore_on, restore_on_network, wanted};
use ops_deploy::volumes::placement::Capacity;
use ops_deploy::volumes::sources::choice::{Choice, is_in_time, lacking};
use ops_deploy::volumes::{self, named, network};

pub(super) struct Volumes<'a> {
    pub(super) context: &'a Context,
    pub(super) state: &'a FlockState,
    pub(super) snapshots: &'a [BackupSnapshot],
    pub(super) at: Option<&'a str>,
    /// Otherwise `at` only keeps a repeated recovery from taking later backups.
    pub(super) is_time_chosen: bool,
}

/// What the steps share.
struct Progress<'a> {
    /// The live volumes of the new flock.
    present: BTreeMap<Owner, Volume>,
    /// The items that the old flock left out on purpose.
    skipped: BTreeSet<String>,
    /// See [`Volumes::new_homes`].
    new_homes: BTreeMap<Owner, String>,
    failures: Vec<String>,
    capacity: Capacity,
    summary: &'a mut Summary,
}

impl Volumes<'_> {
    /// Restores the volumes that are missing, and gives the pending apps the places of their local
    /// ones. Returns the failures that another run may get past.
    pub(super) async fn restore(
        &self,
        records: &[Record],
        pending: &mut BTreeMap<String, Submission>,
        summary: &mut Summary,
    ) -> Result<Vec<String>> {
        let (mut found, _) = volumes::all(self.context).await?;
        found.sort_by_key(|volume| volume.epoch);
        let live = found.into_iter().filter(|volume| volume.live);
        let present = live.map(|volume| (volumes::owner(&volume), volume)).collect();
        let skipped = schedule::settings(self.context).await?.skip;
        let apps = Vec::from_iter(pending.values().cloned());
        let capacity = self.create_together(records, &apps, &skipped).await?;
        let (new_homes, failures) = (self.new_homes(&apps).await?, Vec::new());
        let mut progress = Progress { present, skipped, new_homes, failures, capacity, summary };
        for (owner, record) in named_volumes(records) {
            let failure = self.restore_named(&owner, record, &apps, &mut progress).await?;
            let doubt = || {
                self.doubt(&owner, None).filter(|_| !progress.skipped.contains(&item_of(&owner)))
            };
            if let Some(reason) = failure.or_else(doubt) {
                users(&apps, &owner).iter().for_each(|app| progress.summary.stop(app, &reason));
                self.context.note(reason);
            }
        }
        for (name, app) in pending {
            if let Some(spec) = app.spec().ok().filter(Spec::has_data) {
                self.restore_local(name, app, &spec, &mut progress).await?;
            }
        }
        Ok(progress.failures)
    }

    /// Placed one by one, the volumes would all go to the node that has the most room now. Returns
    /// what their apps leave of the nodes.
    async fn create_together(
        &self,
        records: &[Record],
        apps: &[Submission],
        skipped: &BTreeSet<String>,
    ) -> Result<Capacity> {
        let (context, mut requests) = (self.context, Vec::new());
        for (owner, record) in named_volumes(records) {
            let is_skipped = skipped.contains(&item_of(&owner));
            if record.kind() != sched::volume::Kind::Network
                && (is_skipped || self.snapshot(&owner).is_some())
                && named::record(context, &owner).await?.is_none()
            {
                requests.push(request(&owner, record, if is_skipped { apps } else { &[] }));
            }
        }
        // Each is requested again, and reports its own error then.
        let _ = named::ensure(context, &requests, &planned_apps(apps)).await;
        let (mut capacity, volumes) = (Capacity::read(context).await?, named::list(context).await?);
        for spec in apps.iter().filter(|app| !app.stopped).filter_map(|app| app.spec().ok()) {
            let first =
                spec.disk_volumes().next().filter(|_| !spec.has_data()).map(|(owner, _)| owner);
            let volume = volumes.iter().find(|it| Some(named::owner_of(it)) == first);
            if let Some(node) = volume.and_then(|it| it.node.as_ref()) {
                (0..spec.replicas).for_each(|_| _ = capacity.reserve(node, &spec));
            }
        }
        Ok(capacity)
    }

    /// Other nodes for the volumes that an earlier run has put on one that is down now. No app has
    /// used them, so the backups have all their files.
    async fn new_homes(&self, apps: &[Submission]) -> Result<BTreeMap<Owner, String>> {
        let Nodes { nodes, .. } = self.context.endpoint.get(&routes::nodes()).await?;
        let is_down =
            |name: &String| !nodes.iter().any(|it| it.name == *name && volumes::is_up(it));
        let stranded = named::list(self.context).await?.into_iter().filter(|it| {
            let is_on_one_disk = it.network.is_none() && it.replication.is_none();
            is_on_one_disk && it.apps.is_empty() && it.node.as_ref().is_some_and(is_down)
        });
        let volumes = Vec::from_iter(stranded.map(|it| WantedVolume {
            namespace: it.namespace,
            name: it.name,
            size_bytes: it.size_bytes,
            class: it.class,
            replace: true,
            replicated: false,
        }));
        if volumes.is_empty() {
            return Ok(BTreeMap::new());
        }
        let wanted = PlaceVolumes { volumes, apps: planned_apps(apps), node: None };
        // Without a place, each volume fails by itself, and `--skip-failed` can pass it over.
        let places = named::place(self.context, &wanted).await.unwrap_or_else(|error| {
            self.context.note(format!("no other node takes a dead node's volumes: {error:#}"));
            Vec::new()
        });
        Ok(places.into_iter().map(|it| (Owner::named(&it.namespace, &it.name), it.node)).collect())
    }

    /// Why an operator has to look at restored volumes before their app starts.
    fn doubt(&self, owner: &Owner, spec: Option<&Spec>) -> Option<String> {
        let snapshot = self.snapshot(owner)?;
        let list = format!("`quelea backup restore {owner} --list` shows the earlier backups");
        self.choice(owner)?
            .note(owner)
            .inspect(|note| self.context.note(format!("{note}; {list}")));
        let flaw = match lacking(spec, &snapshot.volumes).pop() {
            Some(name) => format!("lacks the volume {name}, which would start empty"),
            None => snapshot.partial.then(|| "is partial".to_owned())?,
        };
        Some(format!("the backup of {owner} {flaw}; {list}, and `quelea start` accepts this one"))
    }

    fn snapshot(&self, owner: &Owner) -> Option<&BackupSnapshot> {
        self.choice(owner).map(|choice| choice.backup)
    }

    fn choice(&self, owner: &Owner) -> Option<Choice<'_>> {
        let item = item_of(owner);
        let own = self.snapshots.iter().filter(|it| it.item == item && is_in_time(it, self.at));
        Choice::among(own, self.at.filter(|_| self.is_time_chosen))
    }

    /// Returns why the volume's apps must not start.
    async fn restore_named(
        &self,
        owner: &Owner,
        record: VolumeRecord,
        apps: &[Submission],
        progress: &mut Progress<'_>,
    ) -> Result<Option<String>> {
        let context = self.context;
        let is_filled = progress.present.get(owner).is_some_and(|volume| volume.written_ms > 0);
        let is_mounted = named::find(context, owner).await?.is_some_and(|own| !own.apps.is_empty());
        let is_deleted = named::record(context, owner).await?.is_some_and(|own| own.deleted);
        if is_filled || is_mounted || is_deleted {
            return Ok(None);
        }
        let snapshot = self.snapshot(owner).filter(|_| !progress.skipped.contains(&item_of(owner)));
        let is_replicated = record.is_replicated();
        if record.kind() == sched::volume::Kind::Network {
            let restored = self.restore_on_network(owner, record, snapshot, progress).await;
            return Ok(restored.unwrap_or_else(|error| Some(progress.fail(owner, &error))));
        }
        if snapshot.is_none() && !progress.skipped.contains(&item_of(owner)) {
            return Ok(Some(no_backup(owner, "")));
        }
        let request = request(owner, record, if snapshot.is_none() { apps } else { &[] });
        let restored = async {
            let outcome = named::ensure(context, &[request], &planned_apps(apps)).await?.pop();
            let node = outcome.context("it was not created")?.node;
            match snapshot {
                Some(snapshot) if is_replicated => {
                    context.note(format!("restoring volume {owner} from {}", snapshot.time));
                    restore_on_network(context, owner, None, &wanted(snapshot, None)).await?;
                    progress.summary.volumes.insert(owner.to_string(), snapshot.time.clone());
                    Ok(())
                }
                Some(snapshot) => {
                    let node = progress.new_homes.get(owner).unwrap_or(&node);
                    self.fill(owner, node, snapshot, progress.summary).await.map(drop)
                }
                None => {
                    context
                        .note(format!("volume {owner} was left out of backups, and starts empty"));
                    Ok(())
                }
            }
        };
        let restored = restored.await;
        Ok(restored.err().map(|error| progress.fail(owner, &error)))
    }

    /// Files that the server still has are newer than any backup, and stay.
    async fn restore_on_network(
        &self,
        owner: &Owner,
        record: VolumeRecord,
        snapshot: Option<&BackupSnapshot>,
        progress: &mut Progress<'_>,
    ) -> Result<Option<String>> {
        let VolumeRecord { class, single_node, shared_with: share_with, .. } = record;
        let (context, name) = (self.context, class.clone().unwrap_or_default());
        let may_have_files = named::record(context, owner).await?.is_some();
        let has_files = !may_have_files
            && {
                let found = network::create_files(context, owner, &name).await;
                let advice = || {
                    format!(
                        "if its server is gone, give the storage class a new one with `quelea volume class add {name}`"
                    )
                };
                found.map_err(|error| anyhow::anyhow!("{error:#}; {}", advice()))?.has_files
            };
        let may_be_empty = progress.skipped.contains(&item_of(owner));
        if snapshot.is_none() && !(has_files || may_have_files || may_be_empty) {
            return Ok(Some(no_backup(owner, &format!(" --class {name}"))));
        }
        let create = CreateVolume { class, single_node, ..CreateVolume::default() };
        let request = named::Request { owner: owner.clone(), create, node: None, share_with };
        named::ensure(context, &[request], &[]).await?;
        if let Some(snapshot) = snapshot.filter(|_| !has_files) {
            let (size, time) = (text::bytes(snapshot.bytes), &snapshot.time);
            context.note(format!("restoring volume {owner} in class {name}: {size} of {time}"));
            match restore_on_network(context, owner, None, &wanted(snapshot, None)).await? {
                Some(_) => drop(progress.summary.volumes.insert(owner.to_string(), time.clone())),
                None => context.note(format!("volume {owner} keeps the files that its server has")),
            }
        }
        Ok(None)
    }

    async fn fill(
        &self,
        owner: &Owner,
        node: &str,
        snapshot: &BackupSnapshot,
        summary: &mut Summary,
    ) -> Result<u64> {
        let (size, time) = (text::bytes(snapshot.bytes), &snapshot.time);
        self.context.note(format!("restoring {} on {node}: {size} of {time}", owner.subject()));
        let epoch = restore_on(self.context, owner, node, snapshot, None).await?;
        summary.volumes.insert(owner.to_string(), time.clone());
        Ok(epoch)
    }

    async fn restore_local(
        &self,
        name: &str,
        app: &mut Submission,
        spec: &Spec,
        progress: &mut Progress<'_>,
    ) -> Result<()> {
        let is_own = |own: &Owner| own.namespace == spec.namespace && own.app == spec.app;
        let listed = self.state.volumes.keys().filter_map(|item| backup::owner_of(item));
        let listed = listed.filter(|owner| is_own(owner) && !owner.is_named());
        // A replica may have got its first backup after the flock's state got its last.
        let later = (0..spec.replicas).map(|slot| Owner::replica(&spec.namespace, &spec.app, slot));
        let replicas =
            BTreeSet::from_iter(listed.chain(later.filter(|r| self.snapshot(r).is_some())));
        let mut free = progress.capacity.place(self.context, app, spec).await?;
        let runner = repository::runners(self.context).await?.into_iter().next();
        let any = free.first().cloned().or(runner.map(|(node, _)| node));
        for owner in &replicas {
            if !progress.skipped.contains(&item_of(owner)) && owner.slot < spec.replicas {
                self.doubt(owner, Some(spec)).inspect(|reason| progress.summary.stop(name, reason));
            }
            let Some(volume) = progress.present.get(owner) else { continue };
            app.files.insert(owner.slot, (volume.epoch, volume.node.clone()));
            if let Some(index) = free.iter().position(|node| *node == volume.node) {
                free.remove(index);
            }
        }
        let mut free = free.into_iter();
        for owner in
            replicas.iter().filter(|owner| !app.files.contains_key(&owner.slot)).collect::<Vec<_>>()
        {
            if progress.skipped.contains(&item_of(owner)) {
                self.context.note(format!("{owner} was left out of backups, and starts empty"));
                continue;
            }
            let Some(snapshot) = self.snapshot(owner) else {
                let reason =
                    format!("{owner} has no backup; `quelea start {name}` starts it empty");
                progress.summary.stop(name, &reason);
                continue;
            };
            // Replicas that were scaled away are in no plan.
            let node = free.next().or(any.clone().filter(|_| owner.slot >= spec.replicas));
            let restored = async {
                let node =
                    node.context("no node has room for the replica and meets its constraints")?;
                anyhow::Ok((self.fill(owner, &node, snapshot, progress.summary).await?, node))
            };
            match restored.await {
                Ok(place) => drop(app.files.insert(owner.slot, place)),
                Err(error) => {
                    let reason = progress.fail(owner, &error);
                    progress.summary.stop(name, &reason);
                }
            }
        }
        for (_, (_, node)) in app.files.range(..spec.replicas).filter(|_| !app.stopped) {
            progress.capacity.reserve(node, spec);
        }
        Ok(())
    }
}

/// The request for a volume on disks, which the images of `apps` may fill.
fn request(owner: &Owner, record: VolumeRecord, apps: &[Submission]) -> named::Request {
    let create = CreateVolume {
        replicas: record.is_replicated().then_some(2),
        size_bytes: record.size_bytes,
        class: record.class,
        retain_ms: record.retain_ms,
        fill_for: users(apps, owner),
        ..CreateVolume::default()
    };
    named::Request { owner: owner.clone(), create, node: None, share_with: record.shared_with }
}

fn no_backup(owner: &Owner, options: &str) -> String {
    format!(
        "volume {owner} has no backup; `quelea volume create {owner}{options}` makes an empty one"
    )
}

impl Progress<'_> {
    /// Records a failure, and returns what the operator can do about it later.
    fn fail(&mut self, owner: &Owner, error: &anyhow::Error) -> String {
        self.failures.push(format!("cannot restore {}: {error:#}", owner.subject()));
        format!("{owner} is not restored ({error:#}); `quelea backup restore {owner}` tries again")
    }
}
