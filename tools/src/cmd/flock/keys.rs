//! `quelea keys`: which gossip keys the nodes hold, and giving the flock a new one while it runs.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use client::types::Nodes;
use identity::rotation::{FILE, NEXT_FILE, Ring, Rotation, Stand};

use crate::cli::{Format, Rotate};
use crate::context::Context;
use crate::exit::missing;
use crate::output::{self, Column, column, wide};

fn ids(ids: &[u8]) -> String {
    ids.iter().map(u8::to_string).collect::<Vec<_>>().join(", ")
}

const COLUMNS: &[Column<Stand>] = &[
    column("NODE", |s| s.node.clone()),
    column("USES", |s| s.uses.to_string()),
    column("ACCEPTS", |s| ids(&s.accepts)),
    column("ROTATIONS", |s| s.epoch.to_string()),
    wide("FRAMES", |s| {
        let frames = s.frames.iter().map(|(id, n)| format!("key {id}: {n}"));
        frames.collect::<Vec<_>>().join(", ")
    }),
    wide("EVICTED", |s| s.evicted.iter().cloned().collect::<Vec<_>>().join(", ")),
];

/// `quelea keys`.
pub(crate) async fn list(context: &Context, format: Format) -> Result<()> {
    let mut stands = Vec::new();
    for node in flock(context).await?.live {
        stands.push(context.reach(&node).await?.get::<Stand>("/v1/keys").await?);
    }
    output::list(format, &stands, COLUMNS, |s| s.node.clone())
}

/// `quelea keys rotate`.
pub(crate) async fn rotate(context: &Context, format: Format, args: &Rotate) -> Result<()> {
    // Programs get one answer, at the end.
    let tell = |words: String| match format {
        Format::Table | Format::Wide => println!("{words}"),
        Format::Json | Format::Name => eprintln!("{words}"),
    };
    let bundle = context.bundle()?;
    // An operator's own bundle has no gossip keys either.
    bundle.authority()?;
    let dir = bundle.dir();
    let members = flock(context).await?;
    // A node that knows nobody yet would take itself for the whole flock.
    let issued = || anyhow::Ok(bundle.nodes()?.into_iter().collect::<BTreeSet<String>>());
    for name in args.evict.iter().chain(&args.without) {
        if ![&members.live, &members.gone, &issued()?].iter().any(|names| names.contains(name)) {
            return Err(missing(format!("no node {name} in this flock; see `quelea nodes`")));
        }
    }
    if args.evict.contains(&members.asked) {
        bail!("{} is the node that is asked: name another by --node", members.asked);
    }
    let begun = begun(dir, &args.evict)?;
    let mut out: BTreeSet<String> = args.evict.iter().chain(&args.without).cloned().collect();
    if let Some(next) = &begun {
        out.extend(next.stand("").evicted);
    }
    // Nothing begins while one cannot be reached: it would be left behind.
    let mut keys = bundle.keys()?;
    // Of a rotation that is under way some may have done all, and others not.
    let last = begun.as_ref().map_or(keys.stand("").epoch, |next| next.stand("").epoch - 1);
    for node in staying(context, &out, &issued()?).await? {
        let stand: Stand = context.reach(&node).await?.get("/v1/keys").await?;
        if stand.epoch != last && (begun.is_none() || stand.epoch != last + 1) {
            bail!(
                "{node} has finished {} rotations and {} {last}: {node} missed one, or that is not this flock's newest bundle",
                stand.epoch,
                dir.display()
            );
        }
    }
    let next = match begun {
        Some(next) => {
            tell("going on with the rotation that was begun".into());
            next
        }
        None => {
            // On disk before any node hears of it: who has given it to half of a flock must be able to go on.
            let next = keys.next(args.evict.iter().cloned())?;
            next.write(&dir.join(NEXT_FILE))?;
            next
        }
    };
    for name in &args.evict {
        // Whatever it has signed or signs from now on is void, also where the new key comes late.
        crate::cmd::node::revoke(context, name).await?;
    }
    let mut rotation = Rotation::new(&next).context("the rotation that was begun holds no key")?;
    let id = next.stand("").uses;
    loop {
        // Nodes that came meanwhile too.
        let nodes = staying(context, &out, &issued()?).await?;
        let due = rotation.due(&nodes);
        if due.is_empty() {
            break;
        }
        // On disk before the step begins, for machines that are set up from now on.
        let issued = rotation.issued(&keys, &nodes).map_err(anyhow::Error::msg)?;
        if issued != keys {
            issued.write(&dir.join(FILE))?;
            keys = issued;
        }
        for (name, step) in due {
            let endpoint = context.reach(&name).await?;
            endpoint.post::<Stand>("/v1/keys", &step).await.with_context(|| {
                format!("{name} did not take the step; `quelea keys rotate` goes on from here")
            })?;
            rotation.told(&name);
        }
        match rotation.done(&nodes) {
            1 => tell(format!("key {id} is accepted by {} nodes", nodes.len())),
            2 => tell(format!("key {id} is used by {} nodes", nodes.len())),
            _ => tell(format!("the old key is dropped by {} nodes", nodes.len())),
        }
    }
    next.write(&dir.join(FILE))?;
    std::fs::remove_file(dir.join(NEXT_FILE))
        .with_context(|| format!("cannot remove {}", dir.join(NEXT_FILE).display()))?;
    for name in &args.evict {
        tell(format!(
            "{name} is out: it neither hears the flock nor is heard, and its certificate is refused"
        ));
    }
    for name in &args.without {
        tell(format!(
            "{name} was left behind: give it new credentials by `quelea init node {name}`"
        ));
    }
    match format {
        Format::Json => output::json(&next.stand(&members.asked)),
        Format::Name => {
            println!("{id}");
            Ok(())
        }
        Format::Table | Format::Wide => Ok(()),
    }
}

struct Members {
    asked: String,
    live: BTreeSet<String>,
    gone: BTreeSet<String>,
}

async fn flock(context: &Context) -> Result<Members> {
    let nodes: Nodes = context.endpoint.get("/v1/nodes").await?;
    let is_live = |state: &str| matches!(state, "alive" | "suspect");
    let (live, gone) = nodes.nodes.into_iter().partition::<Vec<_>, _>(|n| is_live(&n.state));
    let names = |nodes: Vec<client::types::Node>| nodes.into_iter().map(|n| n.name).collect();
    Ok(Members { asked: nodes.answered_by, live: names(live), gone: names(gone) })
}

/// The rotation under way, if there is one.
fn begun(dir: &Path, evict: &[String]) -> Result<Option<Ring>> {
    let next = Ring::read(&dir.join(NEXT_FILE))?;
    if let Some(next) = &next
        && let Some(name) = evict.iter().find(|name| !next.has_evicted(name))
    {
        bail!(
            "a rotation is under way that may have given {name} the new key: finish it by `quelea keys rotate`, then evict {name} by another"
        );
    }
    Ok(next)
}

/// Whom the new key is for: all but who is named to be out.
///
/// # Errors
/// Somebody would be left behind who was not named.
async fn staying(
    context: &Context,
    out: &BTreeSet<String>,
    issued: &BTreeSet<String>,
) -> Result<BTreeSet<String>> {
    let Members { mut live, gone, asked } = flock(context).await?;
    if let Some(name) = gone.iter().find(|name| !out.contains(*name)) {
        bail!(
            "{name} is down and would be left behind: bring it back, or name it by --evict {name} or --without {name}"
        );
    }
    if let Some(name) = issued.iter().find(|name| !live.contains(*name) && !out.contains(*name)) {
        bail!(
            "{name} was given credentials, and {asked} does not know it: it would be left behind; start it, or name it by --without {name}"
        );
    }
    live.retain(|name| !out.contains(name));
    Ok(live)
}
