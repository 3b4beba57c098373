//! `quelea flock init` and `quelea node init`: creates a flock's keys or a node's credentials.

use std::path::Path;

use anyhow::Result;
use serde_json::json;

use crate::cli::Global;
use crate::ops::flock::init;
use crate::output::{self, Format, print_result};

pub(crate) fn flock(
    format: Format,
    dir: &Path,
    (name, operator): (&str, &str),
    pods: Option<&str>,
) -> Result<()> {
    let bundle = init::flock(dir, name, operator, pods)?;
    match format {
        Format::Json => {
            return output::json(&json!({
                "name": name, "id": bundle.info.id, "pods": bundle.info.pods, "dir": dir,
            }));
        }
        Format::Name => {
            println!("{name}");
            return Ok(());
        }
        Format::Table | Format::Wide => {}
    }
    println!("flock {name} ({}) created in {}", bundle.info.id, dir.display());
    println!("pods get addresses from {}", bundle.info.pods);
    println!("keep that directory safe: whoever has it can run anything on the flock");
    println!("`quelea flock key export FILE` writes a recovery file, to store elsewhere");
    println!("next: quelea --flock {} node init NAME --out DIR", dir.display());
    Ok(())
}

/// Makes a node's credentials.
pub(crate) fn node(global: &Global, name: &str, labels: &[String], out: &Path) -> Result<()> {
    init::node(global.flock.as_deref(), name, labels, out)?;
    let message = format!(
        "the credentials of node {name} are in {}; copy them to /etc/quelea (mode 0700) on the \
         node, next to its node.toml",
        out.display()
    );
    print_result(global.output, name, &message, &json!({ "name": name, "dir": out }))
}
