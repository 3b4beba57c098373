//! `quelead clean`: removes a stopped node's processes, cgroups, mounts, `mesh0`, firewall rules
//! and AppArmor namespace. Files stay.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use containers::cgroup::{self, Cgroups};
use nix::mount::{MntFlags, umount2};
use setup::config::NodeFile;

/// Lists mounts in order of creation.
const MOUNTS: &str = "/proc/self/mountinfo";

/// Cleans up after the node of this configuration. It is idempotent.
///
/// # Errors
/// Something could not be removed.
pub fn run(config: &Path) -> Result<()> {
    let file = NodeFile::open(config).unwrap_or_default();
    // The cgroup's name is derived from the credentials.
    if let Ok(info) = identity::read_info(&file.credentials)
        && let Some(name) = &file.name
        && let Some(cgroups) = Cgroups::probe()
    {
        let name = cgroup::node_name(&info.id, name);
        if cgroups.root.join(&name).exists() {
            cgroups
                .node(&name)?
                .remove()
                .context("cannot stop the processes in the node's pod cgroup")?;
        }
    }
    for (_, mounts) in mounter::Mounts::list(&file.run) {
        mounts.release(&[]).context("cannot release a network volume")?;
    }
    crate::replicas::stop_copies(&file.state, &file.run)
        .context("cannot stop a replicated volume")?;
    let mounts =
        std::fs::read_to_string(MOUNTS).with_context(|| format!("cannot read {MOUNTS}"))?;
    for point in below(&mounts, &[&file.run, &file.state]).iter().rev() {
        // A lazy unmount, because a process may still use it.
        umount2(point, MntFlags::MNT_DETACH)
            .with_context(|| format!("cannot unmount {}", point.display()))?;
    }
    containers::apparmor::remove_namespace();
    netshim::podnet::remove_host()?;
    netshim::nft::remove()?;
    Ok(())
}

/// The mount points below these directories, in order. mountinfo escapes blanks, but a node's paths
/// have none.
fn below(mountinfo: &str, dirs: &[&PathBuf]) -> Vec<PathBuf> {
    let points = mountinfo.lines().filter_map(|line| line.split(' ').nth(4)).map(PathBuf::from);
    points.filter(|at| dirs.iter().any(|dir| at.starts_with(dir) && at != *dir)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_of_others_stay() {
        let mounts = "30 1 0:1 / / rw - ext4 /dev/sda rw\n31 30 0:2 / /run rw - tmpfs tmpfs rw\n\
                      32 31 0:3 / /run/quelea rw - tmpfs tmpfs rw\n33 32 0:4 / /run/quelea/layers/a ro - erofs x ro\n\
                      34 31 0:5 / /run/quelea2/b rw - tmpfs tmpfs rw\n";
        let found = below(mounts, &[&"/run/quelea".into(), &"/var/lib/quelea".into()]);
        assert_eq!(found, [PathBuf::from("/run/quelea/layers/a")]);
    }
}
