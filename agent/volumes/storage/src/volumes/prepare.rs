//! Prepares the volumes of a pod before it starts.

use std::path::{Path, PathBuf};

use containers::pod::Bind;
use sched::spec::{self, Spec, VolumeKind};

pub use self::error::MountError;
use super::fill;
pub use super::fill::{Roots, Seed};
use super::mark::{self, Mark, Places, Real, State};
use super::{Error, Owner, promised};
use crate::disk::{self, QuotaMode};

mod error;
mod group;
pub mod scratch;

/// The local, named and host volumes of one pod.
#[derive(Clone, Copy, Debug)]
pub struct PodVolumes<'a> {
    /// The node's state directory.
    pub state: &'a Path,
    pub spec: &'a Spec,
    pub slot: u32,
}

impl PodVolumes<'_> {
    /// The bind mounts of a container.
    #[must_use]
    pub fn binds(self, container: &spec::Container) -> Vec<Bind> {
        let source = |volume: &spec::Volume| match volume.kind {
            VolumeKind::Host => volume.path.as_ref().map(PathBuf::from),
            _ => self.locate(volume).map(|(_, dir)| dir),
        };
        binds(self.spec, container, source).collect()
    }

    /// The owner and directory of a local or named volume on this disk.
    #[must_use]
    pub fn locate(self, volume: &spec::Volume) -> Option<(Owner, PathBuf)> {
        let (owner, name) = match volume.owner(&self.spec.namespace) {
            Some(_) if volume.network.is_some() => return None,
            Some(owner) => (owner.clone(), owner.app),
            None if volume.is_local() => (self.replica(), volume.name.clone()),
            None => return None,
        };
        let dir = Places::of(self.state, &owner).home().join(name);
        Some((owner, dir))
    }

    /// Whether a local or named volume of the pod is on the disk already.
    #[must_use]
    pub fn exist(self) -> bool {
        self.spec.volumes.iter().filter_map(|v| self.locate(v)).any(|(_, dir)| dir.is_dir())
    }

    /// Creates missing local volumes under `epoch`, fills empty ones (see `fill`) and applies
    /// `fs_group`. Returns whether all sizes are enforced.
    ///
    /// # Errors
    /// A named volume is missing or not current, a local one has become a named one, or the disk
    /// fails. No empty volume takes the place of one with data.
    pub fn prepare(
        self,
        epoch: u64,
        roots: Roots<'_>,
        bounding: &QuotaMode,
    ) -> Result<bool, MountError> {
        // All checks come first, so that a pod that cannot start changes nothing.
        let named = self.spec.disk_volumes().map(|(owner, entry)| {
            let volume = spec::Volume { size_bytes: self.named_size(&owner)?, ..entry.clone() };
            Ok((owner, volume))
        });
        let named = named.collect::<Result<Vec<_>, MountError>>()?;
        let quotas = |owner: &Owner| crate::pools::quota_mode(self.state, owner, bounding);
        let mut enforced = true;
        if self.spec.has_data() {
            enforced = self.prepare_local(epoch, roots, &quotas(&self.replica()))?;
        }
        for (owner, volume) in &named {
            let home = Places::of(self.state, owner).home();
            let dir = home.join(&owner.app);
            enforced &= bound(&dir, volume, &quotas(owner))?;
            let is_filled = fill::named::fill(&home, owner, volume, self.spec, roots)?;
            self.apply_group(&dir, volume, is_filled)?;
        }
        Ok(enforced)
    }

    fn replica(self) -> Owner {
        Owner::replica(&self.spec.namespace, &self.spec.app, self.slot)
    }

    /// The size of a named volume that is ready to be mounted; 0 for no limit.
    fn named_size(self, owner: &Owner) -> Result<u64, MountError> {
        let home = Places::of(self.state, owner).home();
        let dir = home.join(&owner.app);
        let owner = owner.clone();
        match read_mark(&home)? {
            Some(Mark { state: State::Live, bytes, .. }) if dir.is_dir() => Ok(bytes),
            Some(Mark { state: State::Live, .. }) | None => Err(MountError::Missing { owner, dir }),
            Some(Mark { state: State::MovedOn { to, .. }, .. }) => {
                Err(MountError::Moved { owner, to })
            }
            Some(_) => Err(MountError::NotCurrent { owner }),
        }
    }

    fn prepare_local(
        self,
        epoch: u64,
        roots: Roots<'_>,
        bounding: &QuotaMode,
    ) -> Result<bool, MountError> {
        let places = Places::of(self.state, &self.replica());
        let home = places.home();
        let local = || self.spec.volumes.iter().filter(|volume| volume.is_local());
        // Files that an operator has abandoned have a lower epoch; their history ends with them.
        if let Some(mark) = read_mark(&home)?.filter(|mark| mark.epoch >= epoch) {
            let adopted = &mark.history.adopted;
            if let Some((volume, named)) = local().find_map(|v| adopted.get_key_value(&v.name)) {
                return Err(MountError::Adopted { volume: volume.clone(), named: named.clone() });
            }
        }
        begin(&places, epoch, self.spec)?;
        let mut enforced = true;
        for volume in local() {
            let dir = home.join(&volume.name);
            if dir.exists() {
                fill::follow_image(&dir, volume, self.spec, roots)?;
            } else {
                fill::make(&home, volume, self.spec, roots, bounding)?;
            }
            enforced &= bound(&dir, volume, bounding)?;
            self.apply_group(&dir, volume, false)?;
        }
        Ok(enforced)
    }

    /// `has_new_files`: the image's files were just added, so the root says nothing about the rest.
    fn apply_group(
        self,
        dir: &Path,
        volume: &spec::Volume,
        has_new_files: bool,
    ) -> Result<(), MountError> {
        let Some(group) = self.spec.fs_group.filter(|_| self.spec.writes(volume)) else {
            return Ok(());
        };
        let failed = |error| MountError::Group { volume: volume.name.clone(), group, error };
        give_to_group(dir, group, has_new_files).map_err(failed)
    }
}

/// Applies `fs_group`, unless the volume's root has the group already and no files are new.
///
/// # Errors
/// A file cannot be changed; the next call starts over.
pub fn give_to_group(dir: &Path, group: u32, has_new_files: bool) -> std::io::Result<()> {
    if has_new_files || !group::is_applied(dir, group)? {
        group::apply(dir, group)?;
    }
    Ok(())
}

/// The bind mounts of a container, for the volumes that `source` has a directory for.
pub fn binds(
    spec: &Spec,
    container: &spec::Container,
    source: impl Fn(&spec::Volume) -> Option<PathBuf>,
) -> impl Iterator<Item = Bind> {
    container.mounts.iter().filter_map(move |mount| {
        let volume = spec.volumes.iter().find(|volume| volume.name == mount.volume)?;
        Some(Bind {
            source: source(volume)?,
            subpath: mount.subpath.clone(),
            target: mount.path.clone(),
            read_only: mount.read_only,
            idmap: true,
            managed: volume.kind != VolumeKind::Host,
        })
    })
}

/// Sets a volume's quota to its size or to a share of the free space. False if its size cannot be
/// enforced.
pub(super) fn bound(
    path: &Path,
    volume: &spec::Volume,
    bounding: &QuotaMode,
) -> Result<bool, Error> {
    if *bounding != QuotaMode::Quota {
        return Ok(volume.bound().is_none());
    }
    let set = match volume.bound() {
        Some(bytes) => imagefs::quota::renew(path, disk::volume_quota(path, bytes)),
        None => disk::open::bound(path, 1),
    };
    set.map(|()| true).map_err(|error| Error::Quota { volume: volume.name.clone(), error })
}

fn read_mark(home: &Path) -> Result<Option<Mark>, Error> {
    mark::read(&Real, home).map_err(|error| Error::Directory { dir: home.to_owned(), error })
}

/// Creates a replica's directory under `epoch` if there is none, or if an operator abandoned the
/// existing files.
fn begin(places: &Places, epoch: u64, spec: &Spec) -> Result<(), Error> {
    let (dir, now_ms) = (places.home(), identity::wall_ms());
    let error = |error| Error::Directory { dir, error };
    // Named volumes reserve their space themselves.
    let mut local = spec.volumes.clone();
    local.retain(|volume| volume.is_local());
    match mark::begin(&Real, places, Mark { epoch, ..promised(&local) }, now_ms).map_err(error)? {
        Some(to) if to.is_empty() => Err(Error::NewerVersion),
        Some(to) => Err(Error::Moved { to }),
        None => Ok(()),
    }
}

/// Fills in what only the node knows about volumes in memory: their owner, from the image and
/// `fs_group`, and the default size.
pub fn complete(volumes: &mut [containers::pod::Volume], spec: &Spec, roots: Roots<'_>) {
    for volume in volumes {
        volume.owner = roots.owner(spec, &volume.name).unwrap_or_default();
        if let Some(group) = spec.fs_group {
            volume.owner.1 = group;
            volume.mode |= group::DIRECTORY_BITS;
        }
        if volume.size_bytes == 0 {
            volume.size_bytes = disk::half_of_memory();
        }
    }
}

#[cfg(test)]
mod tests;
