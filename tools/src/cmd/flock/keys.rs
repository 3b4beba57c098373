//! `quelea flock key`.

use std::path::{Path, PathBuf};

use anyhow::Result;
use identity::rotation::KeyStatus;
use serde_json::json;

use crate::cli::{Global, Rotate};
use crate::ops::context::Context;
use crate::ops::flock::keys::{self, Progress};
use crate::ops::flock::recovery;
use crate::output::{self, Column, Format, column, wide};

fn ids(ids: &[u8]) -> String {
    ids.iter().map(u8::to_string).collect::<Vec<_>>().join(", ")
}

const COLUMNS: &[Column<KeyStatus>] = &[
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

/// `quelea flock key ls`.
pub(crate) async fn list(context: &Context, format: Format) -> Result<()> {
    output::list(format, &keys::list(context).await?, COLUMNS, |s| s.node.clone())
}

/// `quelea flock key rotate`.
pub(crate) async fn rotate(context: &Context, format: Format, args: &Rotate) -> Result<()> {
    // With `-o json` or `-o name`, standard output carries only the final result.
    let report = |message: String| match format {
        Format::Table | Format::Wide => println!("{message}"),
        Format::Json | Format::Name => eprintln!("{message}"),
    };
    let mut progress = |step: Progress| {
        report(match step {
            Progress::Resumed => "resuming the interrupted key rotation".into(),
            Progress::Accepted { key, nodes } => {
                format!("the new gossip key {key} is accepted by {nodes} nodes")
            }
            Progress::Used { key, nodes } => format!("gossip key {key} is used by {nodes} nodes"),
            Progress::Dropped { nodes } => format!("{nodes} nodes dropped the old gossip key"),
        });
    };
    let status = keys::rotate(context, &args.evict, &args.without, &mut progress).await?;
    for name in &args.evict {
        report(format!(
            "{name} is evicted: it cannot gossip with the flock, and its certificate is refused"
        ));
    }
    for name in &args.without {
        report(format!(
            "node {name} was left behind without the new gossip key and cannot rejoin: issue new \
             credentials with `quelea node init {name} --out DIR`"
        ));
    }
    match format {
        Format::Json => output::json(&status)?,
        Format::Name => println!("{}", status.uses),
        Format::Table | Format::Wide => {}
    }
    Ok(())
}

/// `quelea flock key export`.
pub(crate) fn export(global: &Global, file: &Path) -> Result<()> {
    recovery::export(&recovery::bundle_of(&crate::cmd::target(global))?, file)?;
    let name = file.display().to_string();
    output::print_result(global.output, &name, &recovery::advice(file), &json!({ "file": file }))
}

/// `quelea flock key recover`.
pub(crate) fn recover(global: &Global, file: &Path, out: Option<PathBuf>) -> Result<()> {
    let dir = recovery::recover(&crate::cmd::target(global), file, out)?;
    let name = dir.display().to_string();
    let message = format!("the flock's keys are in {name}");
    output::print_result(global.output, &name, &message, &json!({ "dir": dir }))
}
