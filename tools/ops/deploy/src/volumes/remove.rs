//! Deletes volumes.

use anyhow::{Result, bail, ensure};
use client::routes;
use client::types::{NamedVolume, Volume};
use compact::BTreeSet;
use hyper::Method;
use sched::Owner;
use sched::volume::Kind;
use volume_steps::command::Api as _;
pub(super) use volume_steps::command::release;

use super::{
    all, all_and_lost, files_of, is_adopted, named, network, no_files, owner, replicated, target,
};
use ops_context::context::Context;
use ops_context::failure::missing;

/// How to delete.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options<'a> {
    /// Keep nothing, neither the data nor its copies.
    pub now: bool,
    /// Delete only what this node has.
    pub on: Option<&'a str>,
    /// The argument is a named volume, even if an app has the same name.
    pub named: bool,
}

/// Receives each deleted volume, once per node.
pub type OnRemoved<'a> = dyn FnMut(&Volume) -> Result<()> + 'a;

/// Deletes a named volume, or the local volumes of an app or replica.
pub async fn remove(
    context: &Context,
    text: &str,
    options: Options<'_>,
    on_removed: &mut OnRemoved<'_>,
) -> Result<()> {
    let wanted = if options.named { target::parse_name(text)? } else { target::parse(text)? };
    let (mut found, unreachable) = all_and_lost(context).await?;
    if let Some(node) = options.on {
        check_not_last(context, &wanted, &found, node, options.now).await?;
    }
    found.retain(|v| {
        (&v.namespace, &v.app) == (&wanted.namespace, &wanted.app)
            && (v.slot == wanted.slot || (wanted.is_named() && !options.named))
            && (v.kept.is_none() || options.now)
            && options.on.is_none_or(|node| v.node == node)
    });
    let (copies, local): (Vec<_>, Vec<_>) = found.into_iter().partition(|v| owner(v).is_named());
    let volumes = named::list(context).await?;
    let volume = volumes.iter().find(|volume| named::owner_of(volume) == wanted);
    // `--now` also deletes the files that an earlier command has left on a server.
    let has_none = local.is_empty() && copies.iter().all(|copy| !copy.live);
    let has_directory = copies.iter().any(|copy| copy.state == "deleted");
    if wanted.is_named()
        && options.on.is_none()
        && (volume.is_some() || (options.now && has_none))
        && let Some(record) =
            named::record(context, &wanted).await?.filter(|r| r.kind().is_mounted())
        && (volume.is_some() || !has_directory || record.kind() == Kind::Replicated)
    {
        check_unused(&wanted, volume)?;
        if record.kind() == Kind::Replicated {
            replicated::remove(context, &wanted, options.now).await?;
            if !options.now {
                context.note(format!(
                    "`quelea volume restore {wanted}` can bring it back until its `retain` period ends"
                ));
            }
        } else if let Some(class) = record.class
            && let Some(address) = network::remove(context, &wanted, &class, options.now).await?
        {
            context.note(format!(
                "the files stay at {address}, and a new volume {wanted} of class {class} gets them back"
            ));
        }
        for copy in one_per_node(&copies).into_iter().filter(|_| options.now) {
            release(context, &wanted, &copy.node, true).await?;
        }
        return on_removed(&without_node(&wanted));
    }
    if volume.is_some() || !copies.is_empty() {
        if let Some(replica) = local.iter().find(|v| !is_adopted(v)).map(owner) {
            bail!(
                "{text} is both a named volume and an app with local volumes; delete the first \
                 with `quelea volume rm {text} --named`, or a replica's volumes with \
                 `quelea volume rm {replica}`"
            );
        }
        return match options.on {
            Some(node) => remove_copy(context, &wanted, (node, &copies), options, on_removed).await,
            None => remove_named(context, &wanted, (volume, &copies), options, on_removed).await,
        };
    }
    if local.is_empty() {
        return Err(no_files(text, &unreachable));
    }
    let heirs = heirs(&local, &volumes);
    ensure!(
        heirs.is_empty() || !local.iter().all(is_adopted),
        "the data of {text} is now in named volumes ({}); delete each with \
         `quelea volume rm NAME`",
        heirs.join(", ")
    );
    for volume in one_per_node(&local) {
        delete_on(context, &owner(volume), &volume.node, options.now).await?;
        on_removed(volume)?;
    }
    Ok(())
}

/// Guards the outdated data on a node if it is all that is left of a volume that still exists.
async fn check_not_last(
    context: &Context,
    wanted: &Owner,
    found: &[Volume],
    node: &str,
    now: bool,
) -> Result<()> {
    let files = files_of(context, wanted).await?;
    let is_missing = match named::find(context, wanted).await? {
        Some(volume) => volume.kind() == Kind::Named && volume.node.is_none(),
        None => !files.lost_on.is_empty(),
    };
    if !is_missing {
        return Ok(());
    }
    let has_files = |it: &&Volume| owner(it) == *wanted && it.written_ms > 0;
    let nodes = BTreeSet::from_iter(found.iter().filter(has_files).map(|it| it.node.as_str()));
    if nodes.iter().eq([&node]) {
        let warning = format!(
            "no node has the current data of {wanted}, and {node} has its last copy; \
             `quelea volume restore {wanted} --from {node}` uses that"
        );
        ensure!(!now, "{warning}. To delete it for good, leave out --on");
        context.note(format!("warning: {warning}"));
    }
    Ok(())
}

/// Deletes the numbered copies of a volume: all, those on one node, or one of those. Returns them.
pub async fn prune(
    context: &Context,
    text: &str,
    node: Option<&str>,
    number: Option<&str>,
) -> Result<Vec<Volume>> {
    let wanted = target::parse(text)?;
    let newest = files_of(context, &wanted).await?.newest;
    let (mut found, unreachable) = all(context).await?;
    let is_of_app = |it: &Owner| (&it.namespace, &it.app) == (&wanted.namespace, &wanted.app);
    let replica = found.iter().map(owner).find(is_of_app).filter(|_| wanted.is_named());
    found.retain(|volume| owner(volume) == wanted);
    if found.is_empty() {
        if let Some(replica) = replica {
            bail!("{text} is an app; name one replica, as in `quelea volume prune {replica}`");
        }
        return Err(no_files(text, &unreachable));
    }
    let is_served = named::find(context, &wanted).await?.is_some_and(|volume| {
        volume.kind().is_mounted() && volume.replication.is_none_or(|it| it.state != "unavailable")
    });
    ensure!(
        number.is_some()
            || is_served
            || found.iter().any(|volume| volume.live && volume.epoch >= newest),
        "no node that answers has the current data of {text}, so its copies may be all that is \
         left; delete one with --on NODE --kept NUMBER, or all with `quelea volume rm {text} --now`"
    );
    found.retain(|copy| {
        let is_meant = |kept: &str| number.is_none_or(|number| number == kept);
        copy.kept.as_deref().is_some_and(is_meant) && node.is_none_or(|node| node == copy.node)
    });
    if let Some(node) = node.filter(|_| found.is_empty()) {
        return Err(missing(format!(
            "node {node} lists no such copy of {text}; see `quelea volume ls`"
        )));
    }
    for Volume { node, namespace, app, slot, kept, .. } in &found {
        let path = routes::prune_volume(namespace, app, slot, kept.as_deref().unwrap_or_default());
        context.reach(node).await?.json::<()>(Method::DELETE, &path, client::empty()).await?;
    }
    for node in unreachable.iter().filter(|_| node.is_none()) {
        context.note(format!("node {node} does not answer, and keeps any copies that it has"));
    }
    Ok(found)
}

/// The existing named volumes that took over files of these replicas.
fn heirs(local: &[Volume], volumes: &[NamedVolume]) -> Vec<String> {
    let is_heir = |heir: &&NamedVolume| {
        let mut own = local.iter().filter(|volume| volume.namespace == heir.namespace);
        own.any(|volume| volume.adopted.values().any(|name| *name == heir.name))
    };
    volumes.iter().filter(is_heir).map(|heir| named::owner_of(heir).to_string()).collect()
}

/// Signs the deletion, then has the nodes that answer give up their data. A repeated command
/// reaches the others.
async fn remove_named(
    context: &Context,
    wanted: &Owner,
    (volume, copies): (Option<&NamedVolume>, &[Volume]),
    options: Options<'_>,
    on_removed: &mut OnRemoved<'_>,
) -> Result<()> {
    check_unused(wanted, volume)?;
    let node = volume.and_then(|volume| volume.node.as_deref());
    // Data without a record, from an interrupted creation, is covered by a deletion as well.
    if volume.is_some() || named::record(context, wanted).await?.is_none() {
        named::sign_deletion(context, wanted, node.unwrap_or_default()).await?;
    }
    for copy in one_per_node(copies) {
        release(context, wanted, &copy.node, options.now).await?;
        on_removed(copy)?;
    }
    let nodes = volume.into_iter().flat_map(|volume| volume.nodes.keys());
    for node in nodes.filter(|node| copies.iter().all(|copy| copy.node != **node)) {
        context.note(format!(
            "node {node} does not answer, and still has data of volume {wanted}, which no pod \
             will use; when it is back, run `quelea volume rm {wanted} --on {node}`"
        ));
    }
    if copies.is_empty() {
        on_removed(&without_node(wanted))?;
    }
    Ok(())
}

fn check_unused(wanted: &Owner, volume: Option<&NamedVolume>) -> Result<()> {
    let apps = volume.map(named::apps_of).unwrap_or_default();
    ensure!(
        apps.is_empty(),
        "cannot delete volume {wanted}: it is mounted by {}; delete those apps with \
         `quelea rm APP`, or remove the volume from their specs",
        apps.join(", ")
    );
    Ok(())
}

fn without_node(volume: &Owner) -> Volume {
    let Owner { namespace, app, slot } = volume.clone();
    Volume { namespace, app, slot, kind: "named".into(), ..Volume::default() }
}

/// Deletes a node's outdated data of a named volume, which itself stays.
async fn remove_copy(
    context: &Context,
    wanted: &Owner,
    (node, copies): (&str, &[Volume]),
    options: Options<'_>,
    on_removed: &mut OnRemoved<'_>,
) -> Result<()> {
    let copy = copies.first().ok_or_else(|| {
        missing(format!(
            "node {node} lists no outdated data of volume {wanted}; see `quelea volume ls`. \
             Numbered copies are deleted only with --now"
        ))
    })?;
    // The flock may not have heard yet that this copy is the current one.
    let floor = named::record(context, wanted).await?.map_or(0, |record| record.epoch);
    let others = files_of(context, wanted).await?.nodes.into_iter().filter(|(own, _)| own != node);
    let newest = others.map(|(_, epoch)| epoch).fold(floor, u64::max);
    ensure!(
        !copies.iter().any(|copy| copy.live && copy.epoch >= newest),
        "node {node} has the current data of volume {wanted}; leave out --on to delete the volume"
    );
    delete_on(context, wanted, node, options.now).await?;
    on_removed(copy)
}

async fn delete_on(context: &Context, owner: &Owner, node: &str, now: bool) -> Result<()> {
    context.connect(node).await?.delete(owner, now).await
}

/// Keeps one entry per slot and node, because a node removes all copies of a slot at once.
fn one_per_node(found: &[Volume]) -> Vec<&Volume> {
    let mut seen = BTreeSet::new();
    found.iter().filter(|volume| seen.insert((volume.slot, &volume.node))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_is_told_once_per_replica() {
        let copy = |slot, node: &str, kept: Option<&str>| Volume {
            node: node.into(),
            slot,
            kept: kept.map(Into::into),
            ..Volume::default()
        };
        let kept = [
            copy(0, "n1", None),
            copy(1, "n1", None),
            copy(0, "n1", Some("0")),
            copy(0, "n1", Some("1")),
            copy(0, "n2", Some("0")),
        ];
        let told = one_per_node(&kept).into_iter().map(|v| (v.slot, v.node.as_str()));
        assert_eq!(told.collect::<Vec<_>>(), [(0, "n1"), (1, "n1"), (0, "n2")]);
    }
}
