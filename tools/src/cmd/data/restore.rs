//! `quelea flock restore`.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use crate::cli;
use crate::ops::context::Context;
use crate::ops::restore;
use crate::output::{self, Format};

/// `quelea flock restore DIR --out NEWDIR`.
pub(crate) fn keys(dir: &Path, out: &Path, format: Format) -> Result<()> {
    let new = restore::keys(dir, out, &output::Stderr)?;
    let (dir, out) = (dir.display(), out.display());
    match format {
        Format::Json => output::json(&new.info),
        Format::Name => {
            println!("{out}");
            Ok(())
        }
        Format::Table | Format::Wide => {
            println!(
                "{out} holds the keys of the new flock; machines of the old one cannot communicate with it\n\
                 next:\n  \
                 export QUELEA_FLOCK={out}\n  \
                 quelea node init NAME --out NAME    for each machine, or `quelea boot`, `quelea node adopt`; start them\n  \
                 quelea flock restore {dir}"
            );
            Ok(())
        }
    }
}

/// `quelea flock restore DIR`.
pub(crate) async fn restore(context: &Context, format: Format, args: &cli::Restore) -> Result<()> {
    let timeout = (!args.detach).then_some(Duration::from_secs(args.timeout));
    let summary = restore::restore(context, &args.dir, timeout).await?;
    match format {
        Format::Json => output::json(&summary),
        _ => Ok(()),
    }
}
