//! Lists volumes with their copies and apps.

use std::time::Duration;

use anyhow::Result;
use client::types::{BackupItem, NamedVolume, ReplicaMember, Volume, VolumeUser};
use client::{escape, routes};
use compact::BTreeMap;
use sched::Owner;
use sched::volume::Kind;
use serde::Serialize;

use super::{
    everything, files_of, is_adopted, mounted, named, no_files, on_live_nodes, order, owner, target,
};
use crate::backup::schedule;
use ops_context::context::Context;

/// The [`Volume::state`] of a named volume on a node that does not answer.
const UNREACHABLE: &str = "unreachable";
/// The state of a named volume that no node reports.
const MISSING: &str = "missing";
/// After this time, the last measurement is shown.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(5);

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

/// A named volume, or the local ones of a replica, with all copies.
#[derive(Clone, Debug, Serialize)]
pub struct Detail {
    #[serde(flatten)]
    pub volume: NamedVolume,
    /// `local`, `named`, `replicated` or `network`.
    pub kind: &'static str,
    /// The directory of the current copy on its node, if that node answers.
    pub path: Option<String>,
    /// The disk usage of that copy.
    pub bytes: Option<u64>,
    pub copies: Vec<Volume>,
}

/// Returns all copies of all volumes, and the nodes that did not answer.
pub async fn rows(context: &Context) -> Result<(Vec<Row>, Vec<String>)> {
    let volumes = named::list(context).await?;
    let (found, unreachable) = everything(context).await?;
    let mut rows = join(&volumes, found);
    add_usage(context, &volumes, &mut rows, &unreachable).await?;
    // An older node has no backups.
    let backups = schedule::overview(context).await.unwrap_or_default().items;
    for Row { volume, backup, .. } in rows.iter_mut().filter(|row| row.volume.kept.is_none()) {
        let item = records::backup::item_of(&owner(volume));
        *backup = backups.iter().find(|own| own.item == item && own.node == volume.node).cloned();
    }
    Ok((rows, unreachable))
}

/// Adds the newest measurement and the last copy to the rows of replicated and network volumes.
async fn add_usage(
    context: &Context,
    volumes: &[NamedVolume],
    rows: &mut [Row],
    silent: &[String],
) -> Result<()> {
    let volumes = Vec::from_iter(volumes.iter().filter(|volume| volume.kind().is_mounted()));
    if volumes.is_empty() {
        return Ok(());
    }
    let known = mounted::on_live_nodes(context, silent).await?;
    for volume in volumes {
        let (wanted, node) = (named::owner_of(volume), volume.node.as_deref().unwrap_or_default());
        let is_main =
            |it: &&mut Volume| owner(it) == wanted && it.kept.is_none() && it.node == node;
        let Some(row) = rows.iter_mut().map(|row| &mut row.volume).find(is_main) else { continue };
        let own = || known.iter().filter(|it| owner(it) == wanted);
        (row.since_ms, row.bytes) =
            own().map(|it| (it.since_ms, it.bytes)).max().unwrap_or_default();
        let last = own().flat_map(|it| it.copied.clone()).max_by_key(|(_, copy)| copy.at_ms);
        row.copied.extend(last);
    }
    Ok(())
}

/// Returns one volume of any kind.
pub async fn inspect(context: &Context, wanted: &Owner) -> Result<Detail> {
    let mut found = on_live_nodes(context).await?;
    found.retain(|copy| owner(copy) == *wanted);
    let volume = match wanted.is_named() {
        true => named::get(context, wanted).await?,
        false => describe_replica(context, wanted, &found).await?,
    };
    let kind = if wanted.is_named() { volume.kind() } else { Kind::Local };
    let current = found.iter().find(|copy| copy.live && Some(&copy.node) == volume.node.as_ref());
    let (path, mut bytes) = current.map(|copy| (copy.path.clone(), copy.bytes)).unzip();
    let named = if wanted.is_named() { std::slice::from_ref(&volume) } else { &[] };
    if wanted.is_named() {
        found.extend(super::retired::list(context, wanted).await?);
    }
    let mut rows = join(named, found);
    if kind.is_mounted() {
        let route = routes::volume_usage(escape(&wanted.namespace), escape(&wanted.app));
        let measure = async {
            let (node, _) = mounted::reader(context, &volume).await?;
            anyhow::Ok(node.get::<Option<u64>>(&route).await?)
        };
        // The node keeps the result. A volume that is out of reach must be shown all the same.
        let _ = tokio::time::timeout(MEASURE_TIMEOUT, measure).await;
        add_usage(context, named, &mut rows, &[]).await?;
        let mut own = rows.iter().map(|row| &row.volume);
        bytes = own.find(|it| it.kept.is_none() && it.since_ms > 0).map(|it| it.bytes);
    }
    let copies = rows.into_iter().map(|row| row.volume).collect();
    Ok(Detail { volume, kind: kind.name(), path, bytes, copies })
}

/// The local volumes of a replica, in the terms of a named one.
async fn describe_replica(
    context: &Context,
    wanted: &Owner,
    found: &[Volume],
) -> Result<NamedVolume> {
    let nodes = files_of(context, wanted).await?.nodes;
    if nodes.is_empty() && found.is_empty() {
        return Err(no_files(&wanted.to_string(), &[]));
    }
    let node = nodes.iter().max_by_key(|(_, epoch)| **epoch).map(|(node, _)| node.clone());
    let current = found.iter().find(|copy| copy.live && Some(&copy.node) == node.as_ref());
    if let Some(node) = node.as_ref().filter(|node| found.iter().all(|it| it.node != **node)) {
        context.note(format!("{node} has the current volumes of {wanted}, but does not answer"));
    }
    let spec = target::spec_of(context, wanted).await?;
    let entries = || spec.iter().flat_map(|spec| &spec.volumes).filter(|entry| entry.is_local());
    let route = client::only(&routes::apps(), &wanted.namespace, &wanted.app);
    let apps = context.endpoint.get::<Vec<client::types::App>>(&route).await?.into_iter();
    let apps =
        apps.filter(|it| it.namespace == wanted.namespace && it.app == wanted.app).map(|it| {
            VolumeUser {
                namespace: it.namespace,
                app: it.app,
                read_only: false,
                stopped: it.stopped,
            }
        });
    Ok(NamedVolume {
        namespace: wanted.namespace.clone(),
        name: target::bare_name(wanted),
        size_bytes: current.map_or(0, |copy| copy.size_bytes),
        class: entries().find_map(|entry| entry.class.clone()),
        retain_ms: entries().filter_map(|entry| entry.retain_ms).max(),
        apps: apps.collect(),
        reader: node.clone(),
        node,
        nodes,
        ..NamedVolume::default()
    })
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
            let error = (!own.error.is_empty()).then(|| format!(": {}", own.error));
            let away = (own.away_until_ms > 0).then(|| {
                let until = sched::spec::schedule::minute(own.away_until_ms);
                format!(", planned absence until {}", sched::spec::schedule::text(until))
            });
            let rack = own.shared_rack.as_ref().map(|rack| match rack.is_empty() {
                true => ", no rack label".to_owned(),
                false => format!(", shares rack {rack}"),
            });
            let note = [Some(own.role.clone()), progress, away, rack, error].into_iter().flatten();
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
        return vec![entry(
            "",
            0,
            MISSING,
            "no node has the data; bring its disk back, restore a copy, or abandon it",
        )];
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
