//! The files that say what is mounted, so that a later agent can check and release it.

use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use compact::Sort as _;
use records::storage_class::Protocol;
use serde::{Deserialize, Serialize};

use crate::{Cause, Mounts};

/// The content of `<volume>.json`. It has no secret.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MountInfo {
    pub(crate) protocol: Protocol,
    /// The path on the server; for RBD `POOL/IMAGE`.
    pub(crate) path: String,
    pub(crate) subject: String,
}

fn info_path(mounts: &Mounts, name: &str) -> PathBuf {
    mounts.path(&format!("{name}.json"))
}

/// The name of the mount point at which a volume is read as the host's root.
pub(crate) fn root_view(name: &str) -> String {
    format!("{name}_root")
}

/// Creates a mount point, and records what it is for.
pub(crate) fn add(mounts: &Mounts, name: &str, info: &MountInfo) -> Result<(), Cause> {
    let failed = Cause::io("create the mount point");
    fs::DirBuilder::new().recursive(true).mode(0o700).create(mounts.path(name)).map_err(&failed)?;
    let text = serde_json::to_vec(info).map_err(|error| failed(error.into()))?;
    fs::write(info_path(mounts, name), text).map_err(failed)
}

/// Keeps other helpers from mounting or unmapping the same thing until the file is closed.
pub(crate) fn lock(mounts: &Mounts, key: &str) -> Result<fs::File, Cause> {
    let take = || -> std::io::Result<fs::File> {
        // Helpers of an earlier release use this name too.
        let dir = mounts.run().join("rbd-locks");
        fs::create_dir_all(&dir)?;
        let name = format!("{:016x}", sched::hash::stable(&[key.as_bytes()]));
        let file = fs::File::create(dir.join(name))?;
        rustix::fs::flock(&file, rustix::fs::FlockOperation::LockExclusive)?;
        Ok(file)
    };
    take().map_err(Cause::io("lock it on this node"))
}

/// Reads only the files beside the mount points.
pub(crate) fn list(mounts: &Mounts) -> Vec<(String, MountInfo)> {
    let entries = fs::read_dir(&mounts.0).into_iter().flatten().flatten();
    let read = |entry: fs::DirEntry| {
        let name = entry.file_name().to_str()?.strip_suffix(".json")?.to_owned();
        Some((name, serde_json::from_slice(&fs::read(entry.path()).ok()?).ok()?))
    };
    entries.filter_map(read).collect()
}

/// Removes the directory, once nothing is mounted in it. It deletes no tree, which may be a volume.
pub(crate) fn remove(mounts: &Mounts) -> Result<(), Cause> {
    let Ok(entries) = fs::read_dir(&mounts.0) else { return Ok(()) };
    let mut paths: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    paths.stable_sort_by_key(|path| path.extension().is_some());
    let remove = |path: &PathBuf| match path.extension() {
        Some(_) => fs::remove_file(path),
        None => fs::remove_dir(path),
    };
    let removed = paths.iter().try_for_each(remove).and_then(|()| fs::remove_dir(&mounts.0));
    removed.map_err(Cause::io("remove the mount point"))
}

/// The `MAJOR:MINOR` of what is mounted at a mount point, without asking its server.
pub(crate) fn device_of(mounts: &Mounts, name: &str) -> Option<String> {
    let id = mounts.0.file_name()?.to_str()?;
    let (table, end) =
        (fs::read_to_string("/proc/self/mountinfo").ok()?, format!("/network/{id}/{name}"));
    let line = table.lines().find(|line| line.split(' ').nth(4).is_some_and(|p| p.ends_with(&end)));
    line?.split(' ').nth(2).map(str::to_owned)
}
