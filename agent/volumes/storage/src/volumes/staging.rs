//! Empty volumes that an import or a restore fills, and that then replace the live ones at once.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use sched::spec::Volume;

use super::mark::{self, Mark, Places, Real, State};
use super::retention::Conversion;
use super::{DIR, Owner, named, promised};
use crate::disk::QuotaMode;

/// A directory that is deleted when dropped, or else at the agent's next start.
#[derive(Debug)]
pub struct StagingDir {
    state: PathBuf,
    /// The root of the disk that it is on.
    base: PathBuf,
    dir: PathBuf,
    volumes: Vec<Volume>,
}

impl StagingDir {
    /// Creates the directory with these volumes in it, each limited to its size.
    ///
    /// # Errors
    /// The disk fails or is full.
    pub fn new(state: &Path, volumes: Vec<Volume>, bounding: &QuotaMode) -> io::Result<Self> {
        Self::on(state, state.to_owned(), volumes, bounding)
    }

    /// The same on the disk with the root `base`, which must be that of the volumes to replace.
    pub fn on(
        state: &Path,
        base: PathBuf,
        volumes: Vec<Volume>,
        bounding: &QuotaMode,
    ) -> io::Result<Self> {
        let dir = super::import::staging(&base)?;
        let staging = Self { state: state.to_owned(), base, dir, volumes };
        for volume in &staging.volumes {
            let dir = staging.dir.join(&volume.name);
            fs::create_dir(&dir)?;
            named::initialize(&dir, volume, bounding)?;
        }
        Ok(staging)
    }

    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The size limit of one of its volumes.
    #[must_use]
    pub fn limit_of(&self, name: &str) -> Option<u64> {
        self.volumes.iter().find(|volume| volume.name == name)?.bound()
    }

    /// Makes the volumes live under `epoch`, and keeps the previous files as superseded. No pod may
    /// use them meanwhile.
    ///
    /// # Errors
    /// The disk fails. Either the previous files or the new ones are live.
    pub fn install(self, owner: &Owner, epoch: u64) -> io::Result<Mark> {
        self.install_as(owner, epoch, None)
    }

    /// The same for the copy of a replicated volume.
    pub fn install_converted(self, owner: &Owner, conversion: Conversion) -> io::Result<Mark> {
        self.install_as(owner, conversion.epoch, Some(conversion))
    }

    fn install_as(
        self,
        owner: &Owner,
        epoch: u64,
        conversion: Option<Conversion>,
    ) -> io::Result<Mark> {
        let (places, since_ms) = (Places::of(&self.state, owner), identity::wall_ms());
        let mark = Mark { epoch, since_ms, ..promised(&self.volumes) };
        let mut mark = mark::restored(&Real, &places, &self.dir, mark)?;
        mark.history.conversion = conversion;
        failpoint::hit("import-staged");
        mark::install(&Real, &places, &self.dir, &mark)?;
        if owner.is_named() {
            // An empty copy that stays does no harm.
            let _ = discard_empty(&self.state, &places, &owner.app);
        }
        Ok(mark)
    }
}

impl Drop for StagingDir {
    fn drop(&mut self) {
        // It is gone after `install`.
        super::discard(&self.base, &self.dir);
    }
}

/// Deletes superseded copies without files, which would only clutter `quelea volume ls`.
fn discard_empty(state: &Path, places: &Places, name: &str) -> io::Result<()> {
    for (dir, mark) in places.all_retained(&Real) {
        let is_empty = fs::read_dir(dir.join(name)).is_ok_and(|mut all| all.next().is_none());
        if is_empty && matches!(mark.state, State::Superseded { .. }) {
            mark::discard(&Real, &state.join(DIR), &dir)?;
        }
    }
    super::sweep(state)
}
