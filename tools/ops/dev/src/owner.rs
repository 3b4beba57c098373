//! Gives a dev flock to the user who started it with sudo. Each node's API admits the owner of the
//! node's run directory.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, lchown};
use std::path::Path;

use anyhow::{Context as _, Result};

use ops_context::dev_flocks::run_dir;

/// Does nothing without sudo.
pub(super) fn give(path: &Path) -> Result<()> {
    let id = |variable| std::env::var(variable).ok()?.parse().ok();
    lchown(path, id("SUDO_UID"), id("SUDO_GID"))
        .with_context(|| format!("cannot give {} to the user of sudo", path.display()))
}

/// Hands over the keys, and then the flock's directory, which stays closed to all other users.
pub(super) fn give_flock() -> Result<()> {
    let dir = run_dir();
    for entry in fs::read_dir(dir.join("flock"))? {
        give(&entry?.path())?;
    }
    ["flock", "nodes", ""].iter().try_for_each(|name| give(&dir.join(name)))?;
    Ok(fs::set_permissions(dir.join(".."), Permissions::from_mode(0o755))?)
}
