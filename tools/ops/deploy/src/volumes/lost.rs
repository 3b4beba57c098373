//! Volumes whose node is lost: names their copies, and gives them up.

use anyhow::{Result, ensure};
use client::types::{FilesOf, Volume, Why};
use client::{ErrorCode, escape, routes};
use compact::{BTreeMap, BTreeSet};
use records::Submission;
use records::backup::owner_of;
use sched::Owner;
use sched::volume::VolumeRecord;
pub use volume_steps::command::replicated::abandon as abandon_replicated;
pub(super) use volume_steps::command::{replace, successor};

use super::sources::choice;
use super::{age, files_of, from_backup, is_adopted, named, on_live_nodes, owner, target};
use crate::app::deployment::{Deployment, newest};
use crate::app::losses;
use crate::app::submit::submit;
use crate::backup::schedule;
use ops_context::context::Context;
use ops_context::failure::missing;

/// How long `quelea why` waits for the backup repository.
const LISTING_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// The result of giving volumes up.
pub struct Abandonment {
    /// Where the old data is.
    pub files: FilesOf,
    /// The node of a named volume's empty successor.
    pub node: Option<String>,
    /// How to restore the newest copy of the old data.
    pub hint: Option<String>,
}

/// Gives up a replica's local volumes or a named volume, so that their pods start with new ones.
/// `to` is the node for a new named volume.
pub async fn abandon(context: &Context, owner: &Owner, to: Option<&str>) -> Result<Abandonment> {
    let files = files_of(context, owner).await?;
    let Owner { namespace, app, .. } = owner;
    let node = if owner.is_named() {
        let record = named::record(context, owner).await?.filter(|record| !record.deleted);
        if record.is_none() && files.creators.is_empty() {
            return Err(named::not_found(owner));
        }
        Some(replace(context, owner, record.unwrap_or_default(), to).await?)
    } else {
        ensure!(to.is_none(), "--to is for named volumes; the scheduler places replica {owner}");
        if newest(context, namespace, app).await?.is_none()
            && !losses::set(context, owner, None).await?
        {
            return Err(missing(format!(
                "no app {namespace}/{app} in this flock: `quelea volume abandon` works only for a \
                 deployed app; see `quelea namespace ls`"
            )));
        }
        // Older nodes send no `next_epoch`.
        let epoch = files.next_epoch.max(files.newest.saturating_add(1));
        choose_local(context, owner, epoch, "").await?;
        None
    };
    let hint = restore_hint(owner, &on_live_nodes(context).await?);
    Ok(Abandonment { files, node, hint })
}

/// Signs which epoch and node hold a replica's local volumes, if its app exists.
pub(super) async fn choose_local(
    context: &Context,
    replica: &Owner,
    epoch: u64,
    node: &str,
) -> Result<()> {
    sign_choice(context, replica, epoch, node).await?;
    losses::set(context, replica, None).await.map(drop)
}

async fn sign_choice(context: &Context, replica: &Owner, epoch: u64, node: &str) -> Result<()> {
    let last = Deployment::find(context, &replica.namespace, &replica.app).await?;
    let Some(last) = last.map(|last| last.in_effect()).transpose()? else { return Ok(()) };
    let files = BTreeMap::from([(replica.slot, (epoch, node.to_owned()))]);
    submit(context, Submission { files, run: 0, ..last }).await.map(drop)
}

/// The volumes that would be lost with a node, and their epochs.
pub async fn only_on(context: &Context, node: &str) -> Result<Vec<(Owner, u64)>> {
    let only: Vec<FilesOf> =
        match context.endpoint.get(&(routes::node_volumes(escape(node)) + "?unused=true")).await {
            // An older node lacks this route.
            Err(client::Error::Refused { code: ErrorCode::NoSuchRoute, .. }) => Vec::new(),
            only => only?,
        };
    Ok(only.iter().map(|it| (Owner::replica(&it.namespace, &it.app, it.slot), it.newest)).collect())
}

/// Makes the pods whose only volumes are on a revoked node wait for an operator's decision, instead
/// of starting empty or on an older copy.
pub async fn keep_waiting(context: &Context, node: &str) -> Result<()> {
    for (owner, epoch) in only_on(context, node).await? {
        if !owner.is_named() {
            sign_choice(context, &owner, epoch, node).await?;
            losses::set(context, &owner, Some((epoch, node.to_owned()))).await?;
            context.note(format!(
                "{owner} has its volumes on {node}, and will not start until you add that machine \
                 again (`quelea up`), or run one of these: \
                 `quelea backup restore {owner} --list` shows its backups and copies, \
                 `quelea volume restore {owner} --from NODE` uses an older copy, \
                 `quelea volume abandon {owner}` starts it with new ones"
            ));
        } else if let Some(record) = named::record(context, &owner).await?.filter(|r| !r.deleted) {
            // After a move, the record would still admit the copies from before it.
            if epoch > record.epoch {
                let record = VolumeRecord { epoch, node: node.into(), ..record };
                named::sign(context, &owner, &record).await?;
            }
            context.note(format!(
                "volume {owner} is on {node}, and its apps wait for it: \
                 `quelea backup restore {owner} --list` shows its backups and copies, \
                 `quelea volume restore {owner} --from NODE` uses an older copy, \
                 `quelea volume abandon {owner}` replaces it with an empty volume"
            ));
        }
    }
    Ok(())
}

/// The place and age of an owner's best copy, and the command that restores it.
fn restore_hint(wanted: &Owner, found: &[Volume]) -> Option<String> {
    let data = Vec::from_iter(found.iter().filter(|it| owner(it) == *wanted && !is_adopted(it)));
    let sources = choice::describe(wanted, None, &[], &data, 0);
    let best = sources.iter().min_by_key(|it| (!it.is_candidate, !it.note.is_empty()))?;
    let copy @ Volume { node, volumes, kept, .. } = best.copy.as_ref()?;
    let what = match wanted.is_named() {
        true => "the volume".to_owned(),
        false => format!("the volumes ({})", volumes.join(", ")),
    };
    let is_default =
        choice::last_written(data.into_iter().filter(|it| it.node == *node)) == Some(copy);
    let number = kept.as_ref().filter(|_| !is_default).map(|it| format!(" --kept {it}"));
    Some(format!(
        "{node} keeps a copy of {what} from {} ago: restore it with \
         `quelea volume restore {wanted} --from {node}{}`",
        age(best.time_ms),
        number.unwrap_or_default()
    ))
}

/// Returns a restore hint for each volume that, according to `why`, a pod waits for. The client
/// collects this because nodes do not gossip their copies.
pub async fn copies_for(context: &Context, why: &Why) -> Vec<String> {
    let awaited = awaited(why);
    if awaited.is_empty() {
        return Vec::new();
    }
    // An operator who may not list volumes still gets the rest of the explanation.
    let copies = restore_hints(&awaited, &on_live_nodes(context).await.unwrap_or_default());
    let mut items = schedule::overview(context).await.unwrap_or_default().items;
    items.retain(|it| awaited.iter().any(|name| target::parse(name).ok() == owner_of(&it.item)));
    from_backup::add_unreported(context, &mut items).await;
    let (mut backups, deadline) = (Vec::new(), tokio::time::Instant::now() + LISTING_TIMEOUT);
    for it in items.iter().filter(|it| it.good_ms > 0) {
        let (Some(owner), age) = (owner_of(&it.item), age(it.good_ms)) else { continue };
        let found =
            tokio::time::timeout_at(deadline, super::sources::find(context, &owner.to_string()))
                .await;
        backups.push(found.ok().and_then(|it| it.ok()?.open_choice()).unwrap_or_else(|| {
            format!("{owner}: has a backup from {age} ago. If the present data will not return, go on without its later writes: `quelea backup restore {owner} --from latest`")
        }));
    }
    [backups, copies].concat()
}

/// Returns the replicas and named volumes that pods wait for, as commands take them.
fn awaited(why: &Why) -> Vec<&str> {
    match &why.awaiting_volumes {
        Some(names) => names.iter().map(String::as_str).collect(),
        // An older node names them only in the command that its text suggests.
        None => {
            let commands = why.text.split("`quelea volume restore ").skip(1);
            commands.filter_map(|arguments| arguments.split(' ').next()).collect()
        }
    }
}

fn restore_hints(awaited: &[&str], found: &[Volume]) -> Vec<String> {
    let owners: BTreeSet<Owner> = awaited.iter().filter_map(|n| target::parse(n).ok()).collect();
    owners.iter().filter_map(|it| Some(format!("{it}: {}", restore_hint(it, found)?))).collect()
}

#[cfg(test)]
mod tests {
    use sched::volume::NAMED;

    use super::*;

    #[test]
    fn the_newest_copy_is_named_for_each_replica_that_waits_for_files() {
        let copy = |slot, node: &str, kept: Option<&str>, since_ms| Volume {
            node: node.into(),
            namespace: "shop".into(),
            app: "db".into(),
            slot,
            volumes: vec!["data".into()],
            kept: kept.map(Into::into),
            since_ms,
            live: kept.is_none(),
            ..Volume::default()
        };
        let found = [
            copy(1, "n1", Some("1"), 1),
            copy(1, "n3", Some("4"), 2),
            copy(1, "n2", None, 3),
            copy(11, "n2", Some("1"), 3),
            copy(NAMED, "n4", Some("0"), 4),
        ];
        let why = "shop/db.1: its files are on n2. \
                   `quelea volume restore shop/db.1 --from NODE` goes on with that";
        let old_node = |text: &str| Why { text: text.into(), ..Why::default() };
        let named = restore_hints(&awaited(&old_node(why)), &found);
        let why = Why { awaiting_volumes: Some(vec!["shop/db.11".into()]), ..old_node(why) };
        assert_eq!(awaited(&why), ["shop/db.11"], "the field takes precedence");
        assert_eq!(named.len(), 1, "{named:?}");
        assert!(
            named[0].starts_with("shop/db.1: n3 keeps a copy of the volumes (data) from "),
            "{named:?}"
        );
        assert!(named[0].contains("`quelea volume restore shop/db.1 --from n3`"), "{named:?}");
        assert!(awaited(&old_node("shop/db.1 runs")).is_empty());
        let named = restore_hints(&["shop/db", "shop/db"], &found);
        assert_eq!(named.len(), 1, "{named:?}");
        assert!(named[0].contains("`quelea volume restore shop/db --from n4`"), "{named:?}");
    }

    #[test]
    fn the_hint_has_the_age_of_the_copy_that_its_command_restores() {
        let copy = |state: &str, kept: Option<&str>, hours: u64| {
            let since_ms = setup::host::wall_ms() - hours * 3_600_000;
            Volume {
                node: "n1".into(),
                namespace: "a".into(),
                app: "b".into(),
                state: state.into(),
                kept: kept.map(Into::into),
                since_ms,
                written_ms: since_ms,
                ..Volume::default()
            }
        };
        let hint = |other| restore_hints(&["a/b.0"], &[copy("copy", Some("0"), 9), other]).concat();
        let moved = hint(copy("moved", None, 3));
        assert!(moved.contains("3h ago") && moved.ends_with("--from n1`"), "{moved}");
        let replaced = hint(copy("superseded", Some("1"), 3));
        assert!(replaced.contains("9h ago") && replaced.ends_with("--kept 0`"), "{replaced}");
    }
}
