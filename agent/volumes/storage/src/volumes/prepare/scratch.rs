//! Scratch volumes. They lie beside a pod's writable layers, are limited like those, and are
//! deleted with them.

use std::fs;
use std::io;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use containers::pod::PodSpec;
use sched::spec::{Spec, Volume, VolumeKind};

use super::{MountError, Roots, binds, group};
use crate::disk::{self, QuotaMode};

/// As Kubernetes' `emptyDir`: a container may replace the files of one that runs as another user.
const MODE: u32 = 0o777;

/// The scratch volumes of a spec.
pub fn volumes(spec: &Spec) -> impl Iterator<Item = &Volume> {
    spec.volumes.iter().filter(|volume| volume.kind == VolumeKind::Scratch)
}

/// The directory of a scratch volume. `layers` holds the pod's writable layers, by container name.
#[must_use]
pub fn dir(layers: &Path, volume: &str) -> PathBuf {
    layers.join(".scratch").join(volume)
}

/// The place of one pod's scratch volumes.
#[derive(Clone, Copy, Debug)]
pub struct Scratch<'a> {
    /// The directory of the pod's writable layers.
    pub layers: &'a Path,
    /// The pod's user namespace slot, which is unique on the node.
    pub slot: u32,
    /// The size of the disk, from which the default limit follows.
    pub disk_bytes: u64,
    pub bounding: &'a QuotaMode,
}

impl Scratch<'_> {
    /// Creates the volumes of `spec`, and adds their mounts to the containers of `pod`.
    ///
    /// # Errors
    /// The disk fails. The pod's teardown removes what was created.
    pub fn add(self, spec: &Spec, roots: Roots<'_>, pod: &mut PodSpec) -> Result<(), MountError> {
        for (at, volume) in volumes(spec).enumerate() {
            let owner = roots.owner(spec, &volume.name).unwrap_or_default();
            self.make(at, volume, owner, spec.fs_group)
                .map_err(|error| MountError::Scratch { volume: volume.name.clone(), error })?;
        }
        let source = |volume: &Volume| {
            (volume.kind == VolumeKind::Scratch).then(|| dir(self.layers, &volume.name))
        };
        for (from, container) in spec.containers.iter().zip(&mut pod.containers) {
            container.binds.extend(binds(spec, from, source));
        }
        Ok(())
    }

    fn make(
        self,
        at: usize,
        volume: &Volume,
        (uid, gid): (u32, u32),
        fs_group: Option<u32>,
    ) -> io::Result<()> {
        let dir = dir(self.layers, &volume.name);
        fs::create_dir_all(&dir)?;
        if *self.bounding == QuotaMode::Quota {
            let bytes = disk::allowed_bytes(volume.bound(), self.disk_bytes);
            imagefs::quota::set(&dir, disk::scratch_quota(self.slot, at, bytes))?;
        }
        chown(&dir, Some(uid), Some(fs_group.unwrap_or(gid)))?;
        let mode = if fs_group.is_some() { MODE | group::DIRECTORY_BITS } else { MODE };
        fs::set_permissions(&dir, fs::Permissions::from_mode(mode))
    }
}
