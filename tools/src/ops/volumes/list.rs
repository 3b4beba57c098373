//! Lists volumes with their copies and apps.

use std::collections::BTreeMap;

use anyhow::Result;
use client::types::{BackupItem, NamedVolume, ReplicaMember, Volume};
use sched::Owner;
use serde::Serialize;

use super::{all, is_adopted, named, on_live_nodes, order, owner};
use crate::ops::backup::schedule;
use crate::ops::context::Context;

/// The [`Volume::state`] of a named volume on a node that does not answer.
const UNREACHABLE: &str = "unreachable";
/// The state of a named volume that no node reports.
const MISSING: &str = "missing";

/// One copy of a volume.
#[derive(Clone, Debug, Serialize)]
pub struct Row {
    #[serde(flatten)]
    pub volume: Volume,
    /// The apps that mount this copy of a named volume, as `[NAMESPACE/]APP`.
    pub apps: Vec<String>,
    /// The state of its scheduled backups, if this is the current copy and there are any.
    pub backup: Option<BackupItem>,
}

/// A named volume with all its copies.
#[derive(Clone, Debug, Serialize)]
pub struct Detail {
    #[serde(flatten)]
    pub volume: NamedVolume,
    /// The directory of the current copy on its node, if that node answers.
    pub path: Option<String>,
    /// The disk usage of that copy.
    pub bytes: Option<u64>,
    pub copies: Vec<Volume>,
}

/// Returns all copies of all volumes, and the nodes that did not answer.
pub async fn rows(context: &Context) -> Result<(Vec<Row>, Vec<String>)> {
    let volumes = named::list(context).await?;
    let (found, unreachable) = all(context).await?;
    let mut rows = join(&volumes, found);
    // An older node has no backups.
    let backups = schedule::overview(context).await.unwrap_or_default().items;
    for Row { volume, backup, .. } in rows.iter_mut().filter(|row| row.volume.kept.is_none()) {
        let item = records::backup::item_of(&owner(volume));
        *backup = backups.iter().find(|own| own.item == item && own.node == volume.node).cloned();
    }
    Ok((rows, unreachable))
}

/// Returns one named volume.
pub async fn inspect(context: &Context, wanted: &Owner) -> Result<Detail> {
    let volume = named::get(context, wanted).await?;
    let mut found = on_live_nodes(context).await?;
    found.retain(|copy| owner(copy) == *wanted);
    let current = found.iter().find(|copy| copy.live && Some(&copy.node) == volume.node.as_ref());
    let (path, bytes) = current.map(|copy| (copy.path.clone(), copy.bytes)).unzip();
    let copies = join(std::slice::from_ref(&volume), found).into_iter().map(|row| row.volume);
    Ok(Detail { path, bytes, copies: copies.collect(), volume })
}

/// Adds to what the nodes report the named volumes that are out of reach.
fn join(volumes: &[NamedVolume], mut found: Vec<Volume>) -> Vec<Row> {
    found.retain(|volume| !is_adopted(volume));
    let absent: Vec<Volume> = volumes.iter().flat_map(|volume| absent(volume, &found)).collect();
    found.extend(absent);
    found.sort_by_cached_key(order);
    let by_owner: BTreeMap<Owner, &NamedVolume> =
        volumes.iter().map(|volume| (named::owner_of(volume), volume)).collect();
    let row = |volume: Volume| {
        let is_current = |named: &&&NamedVolume| {
            volume.kept.is_none() && named.node.as_ref().is_none_or(|node| *node == volume.node)
        };
        let named = by_owner.get(&owner(&volume)).filter(is_current);
        Row {
            apps: named.map(|named| named::apps_of(named)).unwrap_or_default(),
            volume,
            backup: None,
        }
    };
    found.into_iter().map(row).collect()
}

/// Entries for the copies of a volume that the flock knows of, but no node has listed.
fn absent(volume: &NamedVolume, found: &[Volume]) -> Vec<Volume> {
    let wanted = named::owner_of(volume);
    let entry = |node: &str, epoch, state: &str, note: &str| Volume {
        node: node.to_owned(),
        namespace: wanted.namespace.clone(),
        app: wanted.app.clone(),
        slot: wanted.slot,
        kind: "named".into(),
        size_bytes: volume.size_bytes,
        volumes: vec![volume.name.clone()],
        epoch,
        state: state.into(),
        note: note.into(),
        ..Volume::default()
    };
    if let Some(replication) = &volume.replication {
        let member = |own: &ReplicaMember| {
            let progress = own.synced_percent.map(|percent| format!(", {percent} %"));
            let error = Some(format!(": {}", own.error)).filter(|_| !own.error.is_empty());
            let note = [Some(own.role.clone()), progress, error].into_iter().flatten();
            entry(&own.node, 0, &own.state, &String::from_iter(note))
        };
        let none =
            replication.members.is_empty().then(|| entry("", 0, MISSING, &replication.reason));
        return replication.members.iter().map(member).chain(none).collect();
    }
    if let Some(network) = &volume.network {
        return vec![entry("", 0, &network.protocol, &network.address)];
    }
    let own: Vec<&Volume> = found.iter().filter(|copy| owner(copy) == wanted).collect();
    if volume.nodes.is_empty() && !own.iter().any(|copy| copy.live) {
        return vec![entry("", 0, MISSING, "no node has the data; restore a copy, or abandon it")];
    }
    let silent = volume.nodes.iter().filter(|(node, _)| own.iter().all(|c| c.node != **node));
    let entries = silent.map(|(node, epoch)| {
        let note = match volume.node.as_ref() {
            Some(current) if current == node => "the current data; its node does not answer",
            Some(_) => "an older copy; its node does not answer",
            None => "its node does not answer",
        };
        entry(node, *epoch, UNREACHABLE, note)
    });
    entries.collect()
}

#[cfg(test)]
mod tests {
    use client::types::VolumeUser;
    use sched::volume::NAMED;

    use super::*;

    #[test]
    fn volumes_out_of_reach_are_listed_and_adopted_replicas_are_not() {
        let named = |name: &str, nodes: &[(&str, u64)]| NamedVolume {
            namespace: "shop".into(),
            name: name.into(),
            node: nodes.last().map(|(node, _)| (*node).into()),
            nodes: nodes.iter().map(|(node, epoch)| ((*node).into(), *epoch)).collect(),
            apps: vec![VolumeUser {
                namespace: "shop".into(),
                app: "web".into(),
                ..VolumeUser::default()
            }],
            ..NamedVolume::default()
        };
        let copy = |app: &str, slot, state: &str| Volume {
            node: "n1".into(),
            namespace: "shop".into(),
            app: app.into(),
            slot,
            volumes: vec![app.into()],
            path: "/x".into(),
            live: state == "live",
            state: state.into(),
            ..Volume::default()
        };
        let adopted = BTreeMap::from([("data".into(), "a".into())]);
        let trace = Volume { volumes: Vec::new(), adopted, ..copy("db", 0, "live") };
        let volumes =
            [named("a", &[("n1", 1)]), named("b", &[("n1", 1), ("n2", 2)]), named("c", &[])];
        let rows = join(&volumes, vec![copy("a", NAMED, "live"), copy("b", NAMED, "moved"), trace]);
        let rows = rows.iter().map(|Row { volume, apps, .. }| {
            format!("{} {} {} {}", owner(volume), volume.node, volume.state, apps.join(","))
        });
        let expected = [
            "shop/a n1 live shop/web",
            "shop/b n1 moved ",
            "shop/b n2 unreachable shop/web",
            "shop/c  missing shop/web",
        ];
        assert_eq!(rows.collect::<Vec<_>>(), expected);
    }
}
