//! `quelea backup`.

use std::path::Path;

use anyhow::{Result, bail};

use crate::ops::backup;
use crate::ops::context::Context;
use crate::output::{self, Format};

pub(crate) async fn backup(context: &Context, format: Format, dir: &Path) -> Result<()> {
    let summary = backup::backup(context, dir).await?;
    match format {
        Format::Json => output::json(&summary)?,
        Format::Name => println!("{}", dir.display()),
        Format::Table | Format::Wide => println!(
            "{}: {} apps, {} secrets, {} images ({} fetched)\nto restore: quelea restore {} --out NEWDIR",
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
             `quelea volume export` or `quelea volume copy`",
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
