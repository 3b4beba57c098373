//! Measures files that are deleted and still open. No walk finds them.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use compact::BTreeMap;

/// The disk space that the processes in and below a cgroup hold in this way, in their root file
/// systems and in the directories `scratch`. Processes that end meanwhile count as none.
#[must_use]
pub fn unlinked_bytes(cgroup: &Path, scratch: &[PathBuf]) -> u64 {
    let (mut sizes, mut groups) = (BTreeMap::new(), vec![cgroup.to_owned()]);
    while let Some(group) = groups.pop() {
        groups.extend(entries(&group).filter(|path| path.is_dir()));
        for pid in fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default().lines() {
            add_files(&Path::new("/proc").join(pid), scratch, &mut sizes);
        }
    }
    sizes.values().sum()
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// `sizes` is by device and inode.
fn add_files(process: &Path, scratch: &[PathBuf], sizes: &mut BTreeMap<(u64, u64), u64>) {
    let mut mounts = None;
    for fd in entries(&process.join("fd")) {
        if !fs::read_link(&fd).is_ok_and(|path| path.to_string_lossy().ends_with(" (deleted)")) {
            continue;
        }
        let read = |path: PathBuf| fs::read_to_string(path).unwrap_or_default();
        let mounts = mounts.get_or_insert_with(|| read(process.join("mountinfo")));
        let info = read(process.join("fdinfo").join(fd.file_name().unwrap_or_default()));
        let id = info.lines().find_map(|line| line.strip_prefix("mnt_id:")).unwrap_or_default();
        // The mount comes first, because a file on a dead NFS server would block.
        if is_ephemeral(mounts, id.trim(), scratch)
            && let Ok(file) = fs::metadata(&fd)
            && file.nlink() == 0
        {
            sizes.insert((file.dev(), file.ino()), file.blocks() * 512);
        }
    }
}

/// Whether a mount in the text of `mountinfo` is the root or one of `scratch`.
fn is_ephemeral(mounts: &str, id: &str, scratch: &[PathBuf]) -> bool {
    mounts.lines().any(|line| match Vec::from_iter(line.splitn(6, ' '))[..] {
        [own, _, _, source, target, _] if own == id => {
            let source = source.trim_start_matches('/');
            target == "/" || !source.is_empty() && scratch.iter().any(|dir| dir.ends_with(source))
        }
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_root_and_scratch_volumes_count() {
        let mounts = "1 0 0:40 / / rw - overlay overlay rw\n\
                      2 1 8:1 /layers/c1/.cache /cache rw - ext4 /dev/sda1 rw\n\
                      3 1 8:1 /volumes/db /data rw - ext4 /dev/sda1 rw\n\
                      4 1 0:41 / /nas rw - nfs4 nas:/ rw\n";
        let counts = |id| is_ephemeral(mounts, id, &["/state/layers/c1/.cache".into()]);
        assert_eq!(["1", "2", "3", "4", ""].map(counts), [true, true, false, false, false]);
    }
}
