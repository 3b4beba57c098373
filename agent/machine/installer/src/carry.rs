//! Moves a node's state from memory to its new disk. The copy is made by PID 1's shutdown hook,
//! when no process can write any more.
//!
//! ```text
//! .carrying ─rename, once complete─▶ .carried ─entry by entry─▶ the state directory
//! ```

use std::fs::{self, File};
use std::io;
use std::path::Path;

use initd::machine::SHUTDOWN_HOOK;
use initd::machine::disk::{Content, encrypted, mirror, mount_at, scan};

use crate::{Error, Plan, Result, fresh};

/// Where the new state file system is mounted until the reboot.
const TARGET: &str = "/run/quelea/new-state";
const PARTIAL: &str = ".carrying";
const COMPLETE: &str = ".carried";
/// In the state directory: boot files that were uploaded or fetched.
pub const STAGING: &str = "boot-staging";
/// Of no use after a reboot.
const TRANSIENT: [&str; 3] = [STAGING, "ballast", "images/up"];
/// The journal, and the reserve that the agent keeps free.
const OVERHEAD_BYTES: u64 = 192 << 20;

/// Fails if the state in memory would not fit on the disks of a plan.
pub fn check_room(plan: &Plan, state: &Path) -> Result<()> {
    let Plan::Fresh { disks, has_state: true, .. } = plan else { return Ok(()) };
    let usage =
        rustix::fs::statvfs(state).map_err(|errno| Error::io("measure the state")(errno.into()))?;
    let used = (usage.f_blocks - usage.f_bfree) * usage.f_frsize;
    let needed = fresh::STATE_AT + used + used / 4 + OVERHEAD_BYTES;
    match scan::all().into_iter().find(|disk| disks.contains(&disk.name) && disk.bytes < needed) {
        Some(disk) => {
            Err(Error::TooSmall { disk: format!("disk {}", disk.name), mib: needed >> 20 })
        }
        None => Ok(()),
    }
}

/// Mounts the state file system that a plan has made, and sets the hook.
pub fn prepare(plan: &Plan, is_encrypted: bool) -> Result<()> {
    let Plan::Fresh { disks, has_state: true, .. } = plan else { return Ok(()) };
    let mut parts = scan::all();
    parts.retain(|part| part.parent.as_ref().is_some_and(|disk| disks.contains(disk)));
    let mut device = match parts
        .iter()
        .find(|part| matches!(part.content, Content::Ext(_) | Content::Encrypted(_)))
    {
        Some(part) => part.name.clone(),
        None => mirror::start(&mirror::members(&parts))?,
    };
    if is_encrypted {
        device = encrypted::open(&device).map_err(Error::disk("decrypt", &device))?;
    }
    mount_at(&device, TARGET)?;
    let hook =
        std::env::current_exe().and_then(|own| std::os::unix::fs::symlink(own, SHUTDOWN_HOOK));
    hook.map_err(Error::io("set the shutdown hook"))
}

/// The hook.
pub fn run(state: &Path) -> Result<()> {
    for name in TRANSIENT {
        let _ = identity::transfer::remove(&state.join(name));
    }
    copy(state, Path::new(TARGET)).map_err(Error::io("copy the node's state to its disk"))
}

/// What cannot be copied does not take the rest with it.
fn copy(state: &Path, target: &Path) -> io::Result<()> {
    let partial = target.join(PARTIAL);
    fs::create_dir(&partial)?;
    let copy_one = |entry: io::Result<fs::DirEntry>| {
        let entry = entry?;
        let (name, kind) = (entry.file_name().to_string_lossy().into_owned(), entry.file_type()?);
        if kind.is_dir() {
            fs::create_dir(partial.join(&name))?;
            storage::volumes::archive::copy(&entry.path(), &partial, &name)
                .map_err(io::Error::other)?;
        } else if kind.is_file() {
            fs::copy(entry.path(), partial.join(name))?;
        }
        Ok(())
    };
    let copied: Vec<io::Result<()>> = fs::read_dir(state)?.map(copy_one).collect();
    rustix::fs::syncfs(File::open(target)?)?;
    fs::rename(partial, target.join(COMPLETE))?;
    finish(target)?;
    copied.into_iter().collect()
}

/// Completes or discards a copy that a power cut has interrupted. Call it before the state is used.
pub fn finish(state: &Path) -> io::Result<()> {
    if state.join(PARTIAL).exists() {
        fstree::remove(state.join(PARTIAL))?;
    }
    let Ok(entries) = fs::read_dir(state.join(COMPLETE)) else { return Ok(()) };
    for entry in entries.collect::<io::Result<Vec<_>>>()? {
        fs::rename(entry.path(), state.join(entry.file_name()))?;
    }
    fs::remove_dir(state.join(COMPLETE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_and_files_are_copied() {
        let [state, target] = ["carry-from", "carry-to"].map(scratch::temp_dir);
        let files = ["volumes/db/.mark", "volumes/db/data/rows", "subnet"];
        fs::create_dir_all(state.join("volumes/db/data")).unwrap();
        files.iter().for_each(|file| fs::write(state.join(file), file).unwrap());
        copy(&state, &target).unwrap();
        assert_eq!(files.map(|file| fs::read_to_string(target.join(file)).unwrap()), files);
    }

    #[test]
    fn an_interrupted_copy_is_whole_or_gone() {
        let dir = scratch::temp_dir("carry");
        for path in [".carrying/volumes", ".carried/gossip", "moved"] {
            fs::create_dir_all(dir.join(path)).unwrap();
        }
        finish(&dir).unwrap();
        let mut left: Vec<_> =
            fs::read_dir(&dir).unwrap().map(|it| it.unwrap().file_name()).collect();
        left.sort();
        assert_eq!(left, ["gossip", "moved"]);
        fs::remove_dir_all(dir).unwrap();
    }
}
