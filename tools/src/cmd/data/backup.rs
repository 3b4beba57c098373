//! `quelea backup`.

mod restore;
mod scheduled;

use std::path::Path;

use anyhow::{Result, bail};

use crate::cli;
use crate::ops::backup;
use crate::ops::context::Context;
use crate::output::{self, Format};

pub(crate) async fn run(context: &Context, format: Format, args: &cli::Backup) -> Result<()> {
    match (&args.action, &args.dir) {
        (Some(action), None) => scheduled::run(context, format, action).await,
        (None, Some(dir)) => backup(context, format, dir).await,
        _ => bail!("give either a directory or a subcommand; see `quelea backup --help`"),
    }
}

async fn backup(context: &Context, format: Format, dir: &Path) -> Result<()> {
    let summary = backup::backup(context, dir).await?;
    match format {
        Format::Json => output::json(&summary)?,
        Format::Name => println!("{}", dir.display()),
        Format::Table | Format::Wide => println!(
            "{}: {} apps, {} secrets, {} images ({} fetched)\nto restore: quelea flock restore {} --out NEWDIR",
            dir.display(),
            summary.apps,
            summary.sealed,
            summary.images,
            output::bytes(summary.fetched_bytes),
            dir.display()
        ),
    }
    if summary.volumes > 0 {
        context.note(format!(
            "the backup has the settings of {} named volumes, but not their files; save those with \
             `quelea backup enable` or `quelea volume export`",
            summary.volumes
        ));
    }
    if !summary.missing.is_empty() {
        bail!(
            "everything else is backed up, but these images are incomplete:\n  {}\nbring back the nodes that store them, then run the backup again",
            summary.missing.join("\n  ")
        );
    }
    Ok(())
}
