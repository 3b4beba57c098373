//! Restores volumes from copies, and from deleted or replaced data.

mod effects;

use std::path::Path;

use anyhow::{Context as _, Error, Result, bail, ensure};
use client::types::{CreateVolume, LocalVolume, Nodes, RestoreFiles, Volume};
use client::{Endpoint, routes};
use sched::Owner;
use volume_steps::command;

use super::target::{Mount, Target};
use super::{
    age, archive, data_on, is_adopted, lost, mounted, named, on_live_nodes, on_node, owner, path,
};
use ops_context::context::Context;
use ops_context::failure::missing;

/// Which data to restore.
#[derive(Clone, Debug, Default)]
pub struct Source {
    /// The node that has it. A deleted named volume is found without.
    pub from: Option<String>,
    /// The number of a copy; otherwise the most recently written one.
    pub kept: Option<String>,
    /// A host directory instead of a copy.
    pub path: Option<String>,
    pub max_age_ms: Option<u64>,
}

/// Data that is live again.
pub struct Restoration {
    pub owner: Owner,
    pub node: String,
    /// When it was last written; unknown for a host directory.
    pub written_ms: Option<u64>,
    pub answer: RestoreFiles,
}

/// The node that restores, and its data.
struct Restorer<'a> {
    context: &'a Context,
    source: &'a Source,
    node: String,
    endpoint: Endpoint,
    found: Vec<Volume>,
}

/// Restores a target and signs that decision. The result is never empty.
pub async fn restore(
    context: &Context,
    target: &Target,
    source: &Source,
) -> Result<Vec<Restoration>> {
    let node = match &source.from {
        Some(node) => node.clone(),
        None => node_of_deleted(context, target).await?,
    };
    let endpoint = context.reach(&node).await?;
    let found = on_node(&endpoint).await?;
    let restorer = Restorer { context, source, node, endpoint, found };
    let restored = match target {
        Target::One(owner) => {
            let copy = restorer.select(owner).await?;
            if let Some(copy) = copy {
                effects::note_choice(context, copy, &restorer.copies(owner)).await?;
            }
            let restored = restorer.restore(owner, copy).await?;
            effects::note_split_apps(context, &restored).await?;
            vec![restored]
        }
        Target::Mounts { replica, mounts } => restorer.restore_mounts(replica, mounts).await?,
    };
    for restoration in &restored {
        effects::await_old_pods(context, restoration).await?;
    }
    Ok(restored)
}

/// Restores exactly this data of a node.
pub async fn restore_copy(context: &Context, copy: &Volume) -> Result<()> {
    if copy.state == Volume::RETIRED {
        return super::replicated::take_retired(context, &owner(copy), copy).await;
    }
    let (source, node) = (&Source::default(), copy.node.clone());
    let endpoint = context.reach(&node).await?;
    effects::note_choice(context, copy, &[]).await?;
    let restorer = Restorer { context, source, node, endpoint, found: Vec::new() };
    effects::note_split_apps(context, &restorer.restore(&owner(copy), Some(copy)).await?).await
}

/// The node that has the data of a deleted named volume.
async fn node_of_deleted(context: &Context, target: &Target) -> Result<String> {
    let needs_node = "name the node that has the data with --from NODE; see `quelea volume ls`";
    let Target::One(wanted) = target else { bail!(needs_node) };
    ensure!(wanted.is_named() && named::find(context, wanted).await?.is_none(), needs_node);
    let found = on_live_nodes(context).await?;
    let own: Vec<&Volume> = found.iter().filter(|copy| owner(copy) == *wanted).collect();
    match last_deleted(&own) {
        Some(copy) => Ok(copy.node.clone()),
        None if own.is_empty() => Err(missing(format!(
            "no live node has data of volume {wanted}; see `quelea volume ls`"
        ))),
        None => bail!(needs_node),
    }
}

/// The data that a volume had when it was deleted. Its files can be older than those of a copy, for
/// example after an import. An empty volume of the same name does not hide it.
fn last_deleted<'a>(copies: &[&'a Volume]) -> Option<&'a Volume> {
    let deleted = copies.iter().copied().filter(|copy| copy.live || copy.state == "deleted");
    deleted.max_by_key(|copy| (copy.written_ms > 0, copy.epoch))
}

impl Restorer<'_> {
    fn copies(&self, wanted: &Owner) -> Vec<&Volume> {
        let kept = &self.source.kept;
        let own = self.found.iter().filter(|copy| owner(copy) == *wanted && !is_adopted(copy));
        own.filter(|copy| kept.is_none() || copy.kept == *kept).collect()
    }

    /// The copy to restore; `None` for a host directory.
    async fn select(&self, wanted: &Owner) -> Result<Option<&Volume>> {
        if self.source.path.is_some() {
            return Ok(None);
        }
        let copies = self.copies(wanted);
        let is_deleted = wanted.is_named() && named::find(self.context, wanted).await?.is_none();
        let newest = super::sources::choice::last_written(copies.iter().copied());
        let chosen = last_deleted(&copies).filter(|_| is_deleted).or(newest);
        let chosen = chosen.ok_or_else(|| self.no_copy(wanted))?;
        let age_ms = setup::host::wall_ms().saturating_sub(chosen.since_ms);
        ensure!(
            self.source.max_age_ms.is_none_or(|max| age_ms <= max),
            "the newest copy of {wanted} on {} is from {} ago, older than --max-age: \
             `quelea volume ls` shows the copies on other nodes",
            self.node,
            age(chosen.since_ms)
        );
        Ok(Some(chosen))
    }

    fn no_copy(&self, owner: &Owner) -> Error {
        let (node, subject) = (&self.node, owner.subject());
        missing(format!("{node} has no matching copy of {subject}; see `quelea volume ls`"))
    }

    /// Makes a copy live on the node. That of a replica is not signed yet.
    async fn make_live(&self, owner: &Owner, copy: Option<&Volume>) -> Result<Restoration> {
        let kept = copy.and_then(|copy| copy.kept.clone());
        let wanted = RestoreFiles { kept, path: self.source.path.clone(), epoch: 0 };
        let mut node = self.node.clone();
        let answer = if mounted::kind_of(self.context, owner).await?.is_mounted() {
            node = archive::import_copy(self.context, owner, &self.endpoint, &wanted).await?;
            wanted
        } else if owner.is_named() {
            let size_bytes = copy.map_or(0, |copy| copy.size_bytes);
            let source = (self.node.as_str(), &wanted);
            let epoch = command::restore(self.context, owner, source, size_bytes).await?;
            RestoreFiles { epoch, ..wanted }
        } else {
            self.endpoint.post(&path(routes::restore_volume, owner), &wanted).await?
        };
        let written_ms = copy.map(|copy| copy.written_ms);
        Ok(Restoration { owner: owner.clone(), node, written_ms, answer })
    }

    async fn restore(&self, owner: &Owner, copy: Option<&Volume>) -> Result<Restoration> {
        let restoration = self.make_live(owner, copy).await?;
        if !owner.is_named() {
            lost::choose_local(self.context, owner, restoration.answer.epoch, &self.node).await?;
        }
        Ok(restoration)
    }

    /// Restores those named volumes of a replica that the node has copies of.
    async fn restore_mounts(&self, replica: &Owner, mounts: &[Mount]) -> Result<Vec<Restoration>> {
        let covered: Vec<&Mount> = match &self.source.path {
            Some(directory) => in_directory(directory, replica, mounts)?,
            None => mounts.iter().filter(|mount| !self.copies(&mount.owner).is_empty()).collect(),
        };
        ensure!(
            self.source.kept.is_none() || covered.len() < 2,
            "several volumes of {replica} have a copy with that number; restore each by its name \
             from `quelea volume ls`"
        );
        let mut restored = Vec::new();
        if covered.is_empty() {
            restored = self.restore_former_local(replica, mounts).await?;
        }
        let mut copies = Vec::new();
        for mount in covered {
            copies.push((&mount.owner, self.select(&mount.owner).await?));
        }
        for (owner, copy) in copies {
            restored.push(self.restore(owner, copy).await?);
        }
        for mount in mounts.iter().filter(|m| restored.iter().all(|done| done.owner != m.owner)) {
            self.replace_if_lost(&mount.owner).await?;
        }
        Ok(restored)
    }

    /// Restores a copy from the time when the replica's volumes were local ones.
    async fn restore_former_local(
        &self,
        replica: &Owner,
        mounts: &[Mount],
    ) -> Result<Vec<Restoration>> {
        let (context, copy) = (self.context, self.select(replica).await?);
        let local = self.make_live(replica, copy).await?;
        let names = data_on(&self.endpoint, replica).await?.unwrap_or_default().volumes;
        let mut restored = Vec::new();
        for Mount { entry, owner } in mounts.iter().filter(|mount| names.contains(&mount.entry)) {
            let record = named::record(context, owner).await?.unwrap_or_default();
            let (app, slot) = (replica.app.clone(), replica.slot);
            let adopt = Some(LocalVolume { app, slot, volume: entry.clone() });
            let create = CreateVolume { adopt, ..lost::successor(&record) };
            let epoch = named::create_on(&self.endpoint, owner, &create).await?;
            named::choose(context, owner, (epoch, &self.node), record).await?;
            restored.push(Restoration {
                owner: owner.clone(),
                node: self.node.clone(),
                written_ms: local.written_ms,
                answer: RestoreFiles { epoch, ..local.answer.clone() },
            });
        }
        ensure!(
            !restored.is_empty(),
            "the copy of {replica} on {} has only volumes that the app no longer mounts ({})",
            self.node,
            names.join(", ")
        );
        Ok(restored)
    }

    /// A replica's volumes that are not in the copy start empty, as local ones do. Data that is
    /// still within reach is left alone: other apps may share it.
    async fn replace_if_lost(&self, owner: &Owner) -> Result<()> {
        let (context, to) = (self.context, &self.node);
        let volume = named::get(context, owner).await?;
        let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
        let mut alive = nodes.nodes.iter().filter(|node| super::is_up(node));
        match alive.find(|node| Some(&node.name) == volume.node.as_ref()) {
            Some(node) if node.name == *to => {}
            Some(node) => context.note(format!(
                "volume {owner} has no copy on {to} and stays on {}; the app starts after \
                 `quelea volume move {owner} --to {to}`",
                node.name
            )),
            None => {
                let record = named::record(context, owner).await?.unwrap_or_default();
                lost::replace(context, owner, record, Some(to)).await.with_context(|| {
                    format!("volume {owner} has no copy on {to}, and cannot be created anew")
                })?;
                context.note(format!("volume {owner} has no copy on {to}, and starts empty"));
            }
        }
        Ok(())
    }
}

/// The volume whose copy is in a host directory, judged by its path. None if the copy is of the
/// replica's former local volumes.
fn in_directory<'a>(
    directory: &str,
    replica: &Owner,
    mounts: &'a [Mount],
) -> Result<Vec<&'a Mount>> {
    // Copies are in DIRECTORY/NAMESPACE/NAME/TIME, or DIRECTORY/NAMESPACE/APP.SLOT/VOLUME/TIME.
    let mut names = Path::new(directory).iter().rev().map(|name| name.to_string_lossy());
    let volume = names.nth(1).unwrap_or_default();
    if names.next().unwrap_or_default() == format!("{}.{}", replica.app, replica.slot) {
        return Ok(Vec::new());
    }
    let is_meant = |mount: &&Mount| mounts.len() == 1 || mount.owner.app == volume;
    let mount = mounts.iter().find(is_meant).with_context(|| {
        format!(
            "{replica} mounts several named volumes; restore {directory} into one of them by its \
             name from `quelea volume ls`"
        )
    })?;
    Ok(vec![mount])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deleted_volume_comes_back_with_its_last_data() {
        let copy = |state: &str, epoch, written_ms| Volume {
            state: state.into(),
            epoch,
            written_ms,
            ..Volume::default()
        };
        let (replaced, imported) = (copy("superseded", 1, 90), copy("deleted", 1001, 10));
        let (earlier, empty) = (copy("deleted", 1, 50), copy("deleted", 2001, 0));
        assert_eq!(last_deleted(&[&replaced, &imported, &earlier, &empty]), Some(&imported));
        assert_eq!(last_deleted(&[&replaced]), None);
    }

    #[test]
    fn the_path_of_a_copy_tells_its_volume() {
        let mount =
            |entry: &str, name| Mount { entry: entry.into(), owner: Owner::named("a", name) };
        let mounts = [mount("data", "pg"), mount("dump", "dumps")];
        let replica = Owner::replica("a", "db", 0);
        let found = |directory| in_directory(directory, &replica, &mounts).ok();
        assert_eq!(found("/b/a/dumps/2026"), Some(vec![&mounts[1]]));
        assert_eq!(found("/b/a/db.0/dump/2026/"), Some(Vec::new()));
        assert_eq!(found("/b/elsewhere"), None);
    }
}
