//! Creates a flock's keys and a node's credentials.

use std::path::Path;

use anyhow::{Context as _, Result};
use bundle::Bundle;
use identity::range;

/// Creates the bundle of a new flock. Without `pods`, the pod network avoids this machine's routes.
pub fn flock(dir: &Path, name: &str, operator: &str, pods: Option<&str>) -> Result<Bundle> {
    Ok(match pods {
        Some(range) => Bundle::create_with(dir, name, operator, range::parse(range)?)?,
        None => Bundle::create(dir, name, operator)?,
    })
}

/// Writes a node's credentials to `out`, issued by the bundle in `dir`.
pub fn node(dir: Option<&Path>, name: &str, labels: &[String], out: &Path) -> Result<()> {
    let labels = crate::node::labels(labels)?;
    let dir =
        dir.context("no flock selected: pass its bundle with --flock DIR or $QUELEA_FLOCK")?;
    Bundle::open(dir)
        .with_context(|| {
            format!(
                "{} is not a directory with a flock's keys; create one with `quelea flock init`",
                dir.display()
            )
        })?
        .issue_node_with(name, labels, out)?;
    Ok(())
}
