//! Reads the apps and volumes that a change of apps can affect.

use anyhow::{Result, bail};
use client::types::{FilesOf, NamedVolume, Nodes, Volume};
use client::{Error, ErrorCode, PersistentClient, escape, routes};
use compact::{BTreeMap, BTreeSet};
use gossip::Record;
use records::{Key, Submission};
use sched::spec::NetworkAccess;
use sched::{Owner, Spec};

use crate::app::deployment::Deployment;
use crate::specs::Change;
use crate::volumes::classes::{self, Classes};
use crate::volumes::from_backup::has_files;
use crate::volumes::{self, named};
use ops_context::context::Context;

/// The slots that are checked for data even if the app's spec has fewer, or is deleted. Higher ones
/// are checked until one has none.
const SLOTS_MIN: u32 = 2;

/// The state of the flock before a change.
#[derive(Debug, Default)]
pub struct Inventory {
    pub(super) named: BTreeMap<Owner, NamedVolume>,
    pub(super) classes: Classes,
    /// The named volumes of the change that existed once.
    pub(super) deleted: BTreeSet<Owner>,
    /// Those that exist, but have no files and no running app.
    pub(super) empty: BTreeSet<Owner>,
    pub(super) copies: Vec<super::copies::LocalCopy>,
    /// The apps of the change; for a Compose or Kubernetes file, all apps of its namespaces.
    pub(super) apps: Vec<DeployedApp>,
    /// The current local data of those apps, also of deleted ones.
    pub(super) replicas: Vec<ReplicaData>,
    /// The local data of other namespaces, if the change may refer to it.
    elsewhere: Vec<ReplicaData>,
}

/// An app in the version that is in effect.
#[derive(Debug)]
pub(super) struct DeployedApp {
    pub(super) spec: Spec,
    /// See [`Source::project`](crate::specs::Source::project).
    pub(super) project: String,
    pub(super) is_stopped: bool,
}

/// The local volumes of one replica.
#[derive(Clone, Debug)]
pub(super) struct ReplicaData {
    pub(super) owner: Owner,
    pub(super) node: String,
    /// If the node does not answer, `volumes` are those of the app's spec, and the rest is empty.
    pub(super) is_reachable: bool,
    pub(super) volumes: Vec<String>,
    /// By local volume, the named volume that has taken its files.
    pub(super) adopted: BTreeMap<String, String>,
    pub(super) bytes: u64,
    pub(super) written_ms: u64,
}

impl From<&Volume> for ReplicaData {
    fn from(volume: &Volume) -> Self {
        let own = volume.volumes.iter().filter(|name| !volume.adopted.contains_key(*name));
        Self {
            owner: Owner::replica(&volume.namespace, &volume.app, volume.slot),
            node: volume.node.clone(),
            is_reachable: true,
            volumes: own.cloned().collect(),
            adopted: volume.adopted.clone(),
            bytes: volume.bytes,
            written_ms: volume.written_ms,
        }
    }
}

/// The names of a spec's local volumes.
pub(super) fn local_names(spec: &Spec) -> Vec<String> {
    let local = spec.volumes.iter().filter(|volume| volume.is_local());
    local.map(|volume| volume.name.clone()).collect()
}

impl Inventory {
    /// Reads what a change can affect. Nodes are asked only if they have local data of its apps.
    ///
    /// # Errors
    /// The connected node does not answer.
    pub async fn read(context: &Context, change: &Change) -> Result<Self> {
        let mut inventory = Self::default();
        let records = app_records(context, change).await?;
        let mut submissions = BTreeMap::new();
        for record in &records {
            let Some(Key::App(namespace, app)) = Key::parse(&record.key) else { continue };
            let submission = in_effect(context, record).await?;
            if let Some(submission) = &submission
                && let Ok(spec) = submission.spec()
            {
                let (project, is_stopped) = (submission.project.clone(), submission.stopped);
                inventory.apps.push(DeployedApp { spec, project, is_stopped });
            }
            submissions.insert((namespace, app), submission);
        }
        let deployed = inventory.apps.iter().map(|app| &app.spec);
        let has_named =
            change.specs().chain(deployed).any(|spec| spec.has_named_volumes() || spec.has_data());
        if has_named || change.stack.is_some() {
            inventory.named = named_volumes(context).await?;
        }
        if change.stack.is_some()
            || change.specs().flat_map(|s| &s.volumes).any(|v| v.class.is_some())
        {
            inventory.classes = classes::list(context).await?;
        }
        for (owner, _) in change.specs().flat_map(Spec::named_volumes) {
            let is_idle =
                |it: &NamedVolume| !it.kind().is_mounted() && it.apps.iter().all(|app| app.stopped);
            if inventory.named.get(&owner).is_some_and(is_idle)
                && !has_files(context, &owner).await?
            {
                inventory.empty.insert(owner);
            }
        }
        if inventory.needs_local_data(change) {
            let apps = submissions.iter().map(|(name, submission)| (*name, submission.as_ref()));
            inventory.replicas = local_data(context, apps.collect()).await?;
        }
        // Such a volume may still be the local volume of another project.
        let mut entries = change.specs().flat_map(Spec::named_volumes);
        let is_shared = |(owner, entry): (Owner, &sched::spec::Volume)| {
            (entry.external || entry.source.is_some()) && !inventory.named.contains_key(&owner)
        };
        if change.stack.is_some() && entries.any(is_shared) {
            let own = change.namespaces();
            let (found, _) = volumes::all(context).await?;
            let others = found.iter().filter(|v| v.live && !own.contains(&*v.namespace));
            let others = others.map(ReplicaData::from).filter(|data| !data.owner.is_named());
            inventory.elsewhere = others.collect();
        }
        Ok(inventory)
    }

    /// A node measures its volumes to list them, so a spec that keeps its volumes does not ask.
    fn needs_local_data(&self, change: &Change) -> bool {
        let deployed = || self.apps.iter().map(|app| &app.spec);
        if let Some(stack) = &change.stack {
            let mut specs = change.specs().chain(deployed());
            return !stack.unmounted.is_empty() || specs.any(|spec| !spec.volumes.is_empty());
        }
        change.specs().any(|new| {
            let old = deployed().find(|old| old.namespace == new.namespace && old.app == new.app);
            old.map(local_names).unwrap_or_default() != local_names(new)
                || old.is_some_and(|old| old.has_data() && old.replicas > new.replicas)
                || (new.has_data()
                    && new.volumes.iter().any(|it| it.replicas.is_some() || it.class.is_some()))
                || new.named_volumes().any(|(owner, _)| !self.named.contains_key(&owner))
        })
    }

    /// Finds out which of the change's missing volumes were deleted.
    pub(super) async fn read_deletions(
        &mut self,
        context: &Context,
        change: &Change,
    ) -> Result<()> {
        let mounted = change.specs().flat_map(Spec::named_volumes).map(|(owner, _)| owner);
        let unmounted = change.unmounted().iter().map(|volume| volume.owner.clone());
        let owners: BTreeSet<Owner> = mounted.chain(unmounted).collect();
        for owner in owners.into_iter().filter(|owner| !self.named.contains_key(owner)) {
            if named::record(context, &owner).await?.is_some_and(|record| record.deleted) {
                self.deleted.insert(owner);
            }
        }
        Ok(())
    }

    /// The node of one of a spec's named volumes on a disk.
    pub(in crate::deploy) fn home_of(&self, spec: &Spec) -> Option<&String> {
        spec.disk_volumes().find_map(|(owner, _)| self.named.get(&owner)?.node.as_ref())
    }

    pub(in crate::deploy) fn specs(&self) -> impl Iterator<Item = &Spec> {
        self.apps.iter().map(|app| &app.spec)
    }

    /// What the converter of Compose and Kubernetes files needs to know.
    #[must_use]
    pub fn for_converter(&self) -> compose::Flock {
        let mut local = Vec::new();
        for data in self.replicas.iter().chain(&self.elsewhere) {
            let own = data.volumes.iter().map(|name| (name, None));
            let adopted = data.adopted.iter().map(|(name, by)| (name, Some(by.clone())));
            for (name, adopted_by) in own.chain(adopted) {
                let Owner { namespace, app, .. } = data.owner.clone();
                let volume =
                    compose::LocalVolume { namespace, app, name: name.clone(), adopted_by };
                if !local.contains(&volume) {
                    local.push(volume);
                }
            }
        }
        let specs = self.apps.iter().map(|app| app.spec.clone()).collect();
        let on_network =
            self.named.iter().filter(|(_, it)| it.network.is_some() && it.replication.is_none());
        let classes = |is_replicated: bool| {
            let meant =
                self.classes.iter().filter(|(_, class)| class.is_replicated() == is_replicated);
            meant.map(|(name, _)| name.clone()).collect()
        };
        compose::Flock {
            named: self.named.keys().cloned().collect(),
            on_network: on_network.map(|(owner, _)| owner.clone()).collect(),
            classes: classes(false),
            replicated_classes: classes(true),
            local,
            specs,
            ..compose::Flock::default()
        }
    }
}

/// Fails if an earlier or stopped version of an app cannot run, because its volumes are gone.
///
/// # Errors
/// One of its named volumes does not exist, or a named volume has adopted one of its local ones.
pub async fn check_volumes_exist(context: &Context, submission: &Submission) -> Result<()> {
    let Ok(spec) = submission.spec() else { return Ok(()) };
    let app = format!("{}/{}", spec.namespace, spec.app);
    if spec.has_named_volumes() {
        let named = named_volumes(context).await?;
        if let Some((owner, _)) = spec.named_volumes().find(|(o, _)| !named.contains_key(o)) {
            bail!(
                "this version of {app} mounts volume {owner}, which does not exist or was deleted; \
                 `quelea volume ls` lists copies to restore, and `quelea volume create {owner}` \
                 creates it empty"
            );
        }
        let is_converted = |(owner, entry): &(Owner, &sched::spec::Volume)| {
            named[owner].replication.is_some() != (entry.network == Some(NetworkAccess::Replicated))
        };
        if let Some((owner, _)) = spec.named_volumes().find(is_converted) {
            bail!(
                "volume {owner} was converted since this version of {app} was deployed; run its \
                 file instead, with the `replicas` that the volume should have"
            );
        }
    }
    if spec.has_data() {
        let apps = vec![((&*spec.namespace, &*spec.app), Some(submission))];
        if let Some(refusal) = adoption_refusal(&spec, &local_data(context, apps).await?) {
            bail!("{refusal}");
        }
    }
    Ok(())
}

/// Why a spec cannot run, if a named volume has adopted one of its local volumes.
pub(super) fn adoption_refusal(spec: &Spec, replicas: &[ReplicaData]) -> Option<String> {
    let Spec { namespace, app, .. } = spec;
    let own = replicas.iter().filter(|r| r.owner.namespace == *namespace && r.owner.app == *app);
    let names = local_names(spec);
    let (name, by) = own.flat_map(|data| &data.adopted).find(|(name, _)| names.contains(name))?;
    Some(format!(
        "this version of {namespace}/{app} mounts the local volume {name}, whose files now belong \
         to the named volume {}; deploy a spec with `kind = \"named\"` and `source = \"{by}\"`, or \
         run the app's Compose or Kubernetes file",
        Owner::named(namespace, by)
    ))
}

/// The records of the apps that a change can affect, including tombstones.
async fn app_records(context: &Context, change: &Change) -> Result<Vec<Record>> {
    let mut records = Vec::new();
    if change.stack.is_some() || change.set.left().next().is_some() {
        for namespace in change.namespaces() {
            records.extend(context.records(&format!("s/{namespace}/")).await?);
        }
        return Ok(records);
    }
    for spec in change.specs() {
        records.extend(context.record(&Key::App(&spec.namespace, &spec.app).to_string()).await?);
    }
    Ok(records)
}

/// The version of an app whose volumes are mounted; `None` if it is deleted or unreadable.
async fn in_effect(context: &Context, record: &Record) -> Result<Option<Submission>> {
    let newest = record.body.as_deref().and_then(|body| Submission::from_body(body).ok());
    let Some(newest) = newest else { return Ok(None) };
    let volumes = |version: &Submission| version.spec().ok().map(|spec| spec.volumes);
    if newest.fallback().ok().flatten().is_none_or(|old| volumes(&old) == volumes(&newest)) {
        return Ok(Some(newest));
    }
    let deployment = Deployment::find(context, &newest.namespace, &newest.app).await?;
    deployment.map(|deployment| deployment.in_effect()).transpose()
}

async fn named_volumes(context: &Context) -> Result<BTreeMap<Owner, NamedVolume>> {
    let volumes = named::list(context).await?;
    Ok(volumes.into_iter().map(|volume| (named::owner_of(&volume), volume)).collect())
}

/// The current local data of these apps, each given by namespace and name, with its submission.
async fn local_data(
    context: &Context,
    apps: Vec<((&str, &str), Option<&Submission>)>,
) -> Result<Vec<ReplicaData>> {
    let mut found = Vec::new();
    let mut client = context.endpoint.kept();
    for ((namespace, app), submission) in apps {
        let spec = submission.and_then(|submission| submission.spec().ok());
        let slots = spec.as_ref().filter(|spec| spec.has_data()).map_or(0, |spec| spec.replicas);
        for slot in 0.. {
            let owner = Owner::replica(namespace, app, slot);
            let mut files = holders(&mut client, &owner).await?;
            // Lost data is out of reach, and must not look like none.
            files.nodes.extend(files.lost_on.iter().map(|node| (node.clone(), files.newest)));
            if files.nodes.is_empty() && slot + 1 >= slots.max(SLOTS_MIN) {
                break;
            }
            let choice = submission.and_then(|submission| submission.files.get(&slot));
            found.extend(current_holders(&files, choice).into_iter().map(|node| ReplicaData {
                owner: owner.clone(),
                node,
                is_reachable: false,
                volumes: spec.as_ref().map(local_names).unwrap_or_default(),
                adopted: BTreeMap::new(),
                bytes: 0,
                written_ms: 0,
            }));
        }
    }
    if found.is_empty() {
        return Ok(found);
    }
    let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
    let is_up = |node: &&client::types::Node| matches!(&*node.state, "alive" | "suspect");
    for node in nodes.nodes.iter().filter(is_up) {
        if found.iter().all(|data| data.node != node.name) {
            continue;
        }
        let endpoint = context.way_to(&nodes.answered_by, &node.name)?;
        let Ok(volumes) = endpoint.get::<Vec<Volume>>(&routes::volumes()).await else { continue };
        let live: Vec<ReplicaData> =
            volumes.iter().filter(|volume| volume.live).map(ReplicaData::from).collect();
        for data in found.iter_mut().filter(|data| data.node == node.name) {
            // Data that is announced here but not live is being moved, and stays unreachable.
            if let Some(listed) = live.iter().find(|listed| listed.owner == data.owner) {
                *data = listed.clone();
            }
        }
    }
    Ok(found)
}

async fn holders(client: &mut PersistentClient, owner: &Owner) -> Result<FilesOf> {
    let path = routes::volume(escape(&owner.namespace), escape(&owner.app), owner.slot);
    match client.get(&path).await {
        // An older node lacks this route.
        Err(Error::Refused { code: ErrorCode::NoSuchRoute, .. }) => Ok(FilesOf::default()),
        files => Ok(files?),
    }
}

/// The nodes with a replica's current data. `choice` is the epoch and node that an operator signed.
fn current_holders(files: &FilesOf, choice: Option<&(u64, String)>) -> Vec<String> {
    let newest = files.nodes.iter().filter(|(_, epoch)| **epoch == files.newest);
    let newest: Vec<String> = newest.map(|(node, _)| node.clone()).collect();
    match choice {
        Some((epoch, _)) if *epoch > files.newest => Vec::new(),
        Some((_, node)) if newest.contains(node) => vec![node.clone()],
        _ => newest,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_data_that_was_not_abandoned_is_current() {
        let nodes = [("n1", 1), ("n2", 2), ("n3", 2)].map(|(node, epoch)| (node.into(), epoch));
        let files = FilesOf { newest: 2, nodes: nodes.into(), ..FilesOf::default() };
        assert_eq!(current_holders(&files, None), ["n2", "n3"]);
        assert_eq!(current_holders(&files, Some(&(2, "n3".into()))), ["n3"]);
        assert_eq!(current_holders(&files, Some(&(1, "n1".into()))), ["n2", "n3"], "it has moved");
        assert!(current_holders(&files, Some(&(3, String::new()))).is_empty());
    }
}
