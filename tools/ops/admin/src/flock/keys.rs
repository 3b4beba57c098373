//! Lists and rotates the gossip keys.

use ops_objects::values;
use records::{IngressSettings, Key};
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use client::routes;
use client::types::Nodes;
use compact::BTreeSet;
use identity::rotation::{FILE, KeyStatus, NEXT_FILE, Ring, Rotation};

use ops_context::context::Context;
use ops_context::failure::missing;

/// A step of a rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// An interrupted rotation continues.
    Resumed,
    /// This many nodes accept the new key.
    Accepted { key: u8, nodes: usize },
    /// This many nodes send with the new key.
    Used { key: u8, nodes: usize },
    /// This many nodes have dropped the old key.
    Dropped { nodes: usize },
}

/// Returns the keys of each live node.
pub async fn list(context: &Context) -> Result<Vec<KeyStatus>> {
    let mut stands = Vec::new();
    for node in flock(context).await?.live {
        stands.push(context.reach(&node).await?.get::<KeyStatus>(&routes::keys()).await?);
    }
    Ok(stands)
}

/// Replaces the gossip key on all nodes, except those to `evict` and those to go `without`.
/// Returns the keys that the flock has afterwards.
pub async fn rotate(
    context: &Context,
    evict: &[String],
    without: &[String],
    report: &mut dyn FnMut(Progress),
) -> Result<KeyStatus> {
    let bundle = context.bundle()?;
    // Only the bundle with the CA key has the gossip keys.
    bundle.authority()?;
    let dir = bundle.dir();
    let members = flock(context).await?;
    // Also check the issued credentials: a node without peers would take itself for the whole
    // flock.
    let issued = || anyhow::Ok(bundle.nodes()?.into_iter().collect::<BTreeSet<String>>());
    for name in evict.iter().chain(without) {
        if ![&members.live, &members.gone, &issued()?].iter().any(|names| names.contains(name)) {
            return Err(missing(format!("no node {name} in this flock; see `quelea node ls`")));
        }
    }
    if evict.contains(&members.asked) {
        bail!(
            "cannot evict {}, the node that you are connected to: choose another with --node",
            members.asked
        );
    }
    let unfinished = unfinished(dir, evict)?;
    let mut out: BTreeSet<String> = evict.iter().chain(without).cloned().collect();
    if let Some(next) = &unfinished {
        out.extend(next.stand("").evicted);
    }
    // Do not start while a node is unreachable: it would be left behind.
    let mut keys = bundle.keys()?;
    // In a resumed rotation, some nodes may have finished already.
    let last = unfinished.as_ref().map_or(keys.stand("").epoch, |next| next.stand("").epoch - 1);
    for node in recipients(context, &out, &issued()?).await? {
        let stand: KeyStatus = context.reach(&node).await?.get(&routes::keys()).await?;
        if stand.epoch != last && (unfinished.is_none() || stand.epoch != last + 1) {
            bail!(
                "node {node} has finished {} rotations of the gossip key, but the bundle {} has {last}: {node} missed one, or this is not the flock's newest bundle",
                stand.epoch,
                dir.display()
            );
        }
    }
    let next = match unfinished {
        Some(next) => {
            report(Progress::Resumed);
            next
        }
        None => {
            keep_acme_account(context, &keys, !evict.is_empty()).await?;
            // Save the key before any node gets it, so that an interrupted rotation can be resumed.
            let next = keys.next(evict.iter().cloned())?;
            next.write(&dir.join(NEXT_FILE))?;
            next
        }
    };
    for name in evict {
        // Revoke first, so that its signatures are void even on nodes that get the new key late.
        crate::node::revoke(context, name).await?;
    }
    let mut rotation = Rotation::new(&next).context(
        "cannot resume the interrupted rotation of the gossip key: the state saved in \
            the bundle has no new key",
    )?;
    let id = next.stand("").uses;
    loop {
        // Include nodes that joined in the meantime.
        let nodes = recipients(context, &out, &issued()?).await?;
        let due = rotation.due(&nodes);
        if due.is_empty() {
            break;
        }
        // Save before the step starts, for machines that are set up from now on.
        let issued = rotation.issued(&keys, &nodes)?;
        if issued != keys {
            issued.write(&dir.join(FILE))?;
            keys = issued;
        }
        for (name, step) in due {
            let endpoint = context.reach(&name).await?;
            endpoint.post::<KeyStatus>(&routes::rotate_keys(), &step).await.with_context(|| {
                format!("node {name} did not accept the key rotation step; run `quelea flock key rotate` again to continue")
            })?;
            rotation.told(&name);
        }
        match rotation.done(&nodes) {
            1 => report(Progress::Accepted { key: id, nodes: nodes.len() }),
            2 => report(Progress::Used { key: id, nodes: nodes.len() }),
            _ => report(Progress::Dropped { nodes: nodes.len() }),
        }
    }
    next.write(&dir.join(FILE))?;
    std::fs::remove_file(dir.join(NEXT_FILE))
        .with_context(|| format!("cannot remove {}", dir.join(NEXT_FILE).display()))?;
    Ok(next.stand(&members.asked))
}

struct Members {
    asked: String,
    live: BTreeSet<String>,
    gone: BTreeSet<String>,
}

async fn flock(context: &Context) -> Result<Members> {
    let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
    let is_live = |state: &str| matches!(state, "alive" | "suspect");
    let (live, gone) = nodes.nodes.into_iter().partition::<Vec<_>, _>(|n| is_live(&n.state));
    let names = |nodes: Vec<client::types::Node>| nodes.into_iter().map(|n| n.name).collect();
    Ok(Members { asked: nodes.answered_by, live: names(live), gone: names(gone) })
}

/// Returns the rotation in progress, if any.
fn unfinished(dir: &Path, evict: &[String]) -> Result<Option<Ring>> {
    let next = Ring::read(&dir.join(NEXT_FILE))?;
    if let Some(next) = &next
        && let Some(name) = evict.iter().find(|name| !next.has_evicted(name))
    {
        bail!(
            "a key rotation is under way that may have given {name} the new key: finish it with `quelea flock key rotate`, then evict {name} in a second rotation"
        );
    }
    Ok(next)
}

/// Returns the nodes that get the new key: all except the excluded ones.
///
/// # Errors
/// A node that was not excluded would be left behind.
async fn recipients(
    context: &Context,
    out: &BTreeSet<String>,
    issued: &BTreeSet<String>,
) -> Result<BTreeSet<String>> {
    let Members { mut live, gone, asked } = flock(context).await?;
    if let Some(name) = gone.iter().find(|name| !out.contains(*name)) {
        bail!(
            "node {name} is down and would be left behind by the key rotation, unable to rejoin: \
             bring it back, or pass --evict {name} or --without {name}"
        );
    }
    if let Some(name) = issued.iter().find(|name| !live.contains(*name) && !out.contains(*name)) {
        bail!(
            "node {name} has credentials but is unknown to {asked}, so it would be left behind by \
             the key rotation, unable to join: start {name}, or pass --without {name}"
        );
    }
    live.retain(|name| !out.contains(name));
    Ok(live)
}

/// An external account binding registers only one ACME account, whose key follows from the gossip
/// key. So that is kept as a secret, unless an evicted node knows it.
async fn keep_acme_account(
    context: &Context,
    keys: &identity::rotation::Ring,
    evicts: bool,
) -> Result<()> {
    let body = context.record(&Key::Ingress.to_string()).await?.and_then(|record| record.body);
    let settings = body.map(|body| IngressSettings::decode(&body)).transpose()?;
    let key = Key::Sealed(records::backup::NAMESPACE, IngressSettings::ACCOUNT_SECRET).to_string();
    let kept = context.record(&key).await?.filter(|record| !record.is_tombstone());
    let is_bound = settings.is_some_and(|it| !it.eab_kid.is_empty());
    if is_bound && evicts {
        context.reporter().warn(
            "the ACME account changes, so your CA may need a new binding; set one with `quelea \
             ingress set --eab-kid ID --eab-secret NAME`",
        );
    }
    match (kept, keys.derive(IngressSettings::ACCOUNT_PURPOSE).first()) {
        (Some(kept), _) if evicts => values::delete(context, &kept).await,
        (None, Some(seed)) if is_bound && !evicts => {
            values::seal_for(context, &key, seed, values::circle(&[])).await.map(drop)
        }
        _ => Ok(()),
    }
}
