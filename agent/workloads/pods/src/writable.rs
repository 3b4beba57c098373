//! Secrets and configs that a container may change. Most never do, so the pod is tied to no node.
//!
//! The file is in the pod's memory like any other value. Once it differs from its source, the node
//! saves it for the replica's later pods, until the source has the same content.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use containers::pod::PodSpec;
use imagefs::Digest;
use serde::{Deserialize, Serialize};

use crate::plan::Plan;
use crate::values::{Error, Value};

/// A larger file is not saved: the copies count against no quota.
const BYTES_MAX: usize = 4 << 20;
/// The extensions of two files beside it, with the digests of its source and of what was saved.
const SOURCE: &str = "source";
const SAVED: &str = "saved";

/// One such file of a pod.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct WritableFile {
    pub container: String,
    /// Its path in the container.
    pub path: String,
    pub is_secret: bool,
    file: PathBuf,
    /// Where it is saved. For a secret that is not on a disk.
    pub copy: PathBuf,
    /// Its time and size when the agent last looked.
    #[serde(skip)]
    pub seen: Option<(SystemTime, u64)>,
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    abi::file::read_whole(File::open(path)?, BYTES_MAX)
}

impl WritableFile {
    pub(crate) fn of(plan: &Plan, value: &Value) -> Option<Self> {
        let path = value.given.path.clone().filter(|_| value.given.writable)?;
        let (spec, container, is_secret) =
            (&plan.claim.spec, value.container.clone(), value.is_secret());
        let base = if is_secret { plan.dir.ancestors().nth(2)? } else { &plan.disk };
        // Each run of a cron app has another slot.
        let slot = if spec.kind == sched::spec::Kind::Service { plan.claim.record.slot } else { 0 };
        let (app, hash) = (
            spec.runs_as().unwrap_or(&spec.app),
            sched::hash::stable(&[container.as_bytes(), path.as_bytes()]),
        );
        let copy = base.join(format!("changed-files/{}/{app}.{slot}-{hash:016x}", spec.namespace));
        Some(Self { container, path, is_secret, file: value.file(&plan.dir), copy, seen: None })
    }

    #[must_use]
    pub fn time_and_size(&self) -> Option<(SystemTime, u64)> {
        let found = self.file.metadata().ok()?;
        Some((found.modified().ok()?, found.len()))
    }

    fn is(&self, which: &str, digest: Digest) -> io::Result<bool> {
        Ok(read(&self.file.with_extension(which))? == digest.0)
    }

    fn mark(&self, which: &str, bytes: &[u8]) -> io::Result<()> {
        fs::write(self.file.with_extension(which), Digest::of(bytes).0)
    }

    /// The digest of its content, if that differs from its source.
    ///
    /// # Errors
    /// It is too large to be saved, or not prepared yet.
    pub fn change(&self) -> io::Result<Option<Digest>> {
        let digest = Digest::of(&read(&self.file)?);
        Ok((!self.is(SOURCE, digest)?).then_some(digest))
    }

    /// Saves what this pod has written. Without a write, the copy of another pod stays.
    ///
    /// # Errors
    /// As [`change`](Self::change), or the disk fails.
    pub fn save(&self) -> io::Result<()> {
        let bytes = read(&self.file)?;
        let digest = Digest::of(&bytes);
        if self.is(SAVED, digest)? {
            return Ok(());
        }
        if self.is(SOURCE, digest)? {
            fstree::remove(&self.copy)?;
        } else {
            DirBuilder::new().recursive(true).mode(0o700).create(self.copy.with_file_name(""))?;
            abi::file::replace_synced(&self.copy, &bytes)?;
        }
        self.mark(SAVED, &bytes)
    }

    /// Replaces the file, which has its source's content, by a saved copy.
    fn restore(&self) -> io::Result<()> {
        let source = read(&self.file)?;
        match read(&self.copy) {
            Ok(copy) if copy == source => fs::remove_file(&self.copy)?,
            Ok(copy) => fs::write(&self.file, copy)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        self.mark(SAVED, &read(&self.file)?)?;
        self.mark(SOURCE, &source)
    }
}

/// Restores the pod's writable files, and gives each to its container's user unless the spec names
/// an owner. `roots` are those of the containers; `shift` is added to ids.
pub(crate) fn prepare(
    plan: &Plan,
    pod: &PodSpec,
    roots: &[Option<PathBuf>],
    shift: u32,
) -> Result<(), Error> {
    for value in &plan.values {
        let Some(own) = WritableFile::of(plan, value) else { continue };
        let user = pod.containers.iter().zip(roots).find(|(it, _)| it.name == own.container);
        let user = user.filter(|_| value.given.owner.0 == 0).and_then(|(container, root)| {
            containers::launch::ids_of(File::open(root.as_ref()?).ok()?.as_fd(), &container.user)
        });
        own.restore()
            .and_then(|()| chown(&own.file, user.map(|(uid, _)| shift.saturating_add(uid)), None))
            .and_then(|()| {
                fs::set_permissions(&own.file, Permissions::from_mode(value.given.mode | 0o200))
            })
            .map_err(|error| Error::Write { path: own.file.clone(), error })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_lasts_until_the_source_has_it() {
        let dir = scratch::temp_dir("writable");
        let start = |pod: &str, source: &str, expected: &str| {
            let it = WritableFile {
                file: dir.join(pod),
                copy: dir.join("kept/copy"),
                ..Default::default()
            };
            fs::write(&it.file, source).and_then(|()| it.restore()).unwrap();
            assert_eq!(read(&it.file).unwrap(), expected.as_bytes(), "{pod}");
            assert_eq!(it.change().unwrap().is_some(), source != expected);
            it
        };
        let (idle, writer) = (start("idle", "one", "one"), start("writer", "two", "two"));
        fs::write(&writer.file, "own")
            .and_then(|()| writer.save())
            .and_then(|()| idle.save())
            .unwrap();
        let conflict = start("conflict", "three", "own");
        start("resolved", "own", "own");
        conflict.save().unwrap();
        start("later", "four", "four");
        fstree::remove(&dir).unwrap();
    }
}
