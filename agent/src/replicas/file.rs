//! The directories of memberships.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use abi::file::Durability;
use drbd::{Key, Stack};
pub(super) use volume_steps::node::member::MemberFile;

use crate::node::cluster::storage::device_path;

/// The cipher's key, and then the secret of DRBD's handshake.
pub(super) const KEY_BYTES: usize = 64 + 15;
const DIR: &str = "replicas";
const NAME: &str = "member";

pub(super) fn dir(state: &Path, set: u64) -> PathBuf {
    state.join(format!("{DIR}/{set:016x}"))
}

/// The memberships on the disk, with their sets.
pub(super) fn list(state: &Path) -> Vec<(u64, MemberFile)> {
    let read = |entry: fs::DirEntry| {
        let set = u64::from_str_radix(entry.file_name().to_str()?, 16).ok()?;
        let bytes = fs::read(entry.path().join(NAME)).ok()?;
        let warn =
            |error: &sched::Error| tracing::warn!(%error, set, "cannot read a replica's votes");
        Some((set, MemberFile::decode(&bytes).inspect_err(warn).ok()?))
    };
    fs::read_dir(state.join(DIR)).into_iter().flatten().flatten().filter_map(read).collect()
}

/// Deletes a membership with its copy.
pub(super) fn remove(dir: &Path) -> io::Result<()> {
    super::place::remove(dir).and_then(|()| fstree::remove(dir))
}

/// Deletes what interrupted conversions have left.
pub(super) fn remove_drafts(state: &Path) {
    for (set, _) in list(state).iter().filter(|(_, file)| file.is_draft) {
        let _ = remove(&dir(state, *set));
    }
}

/// The IO of a [`MemberFile`].
pub(super) trait OnDisk {
    /// Its copy; `None` if the file is incomplete.
    fn stack(&self, state: &Path, run: &Path, set: u64) -> Option<Stack>;
    /// Stores a new membership. Existing votes are never overwritten.
    fn create(&self, dir: &Path) -> io::Result<()>;
    fn store(&self, dir: &Path) -> io::Result<()>;
}

impl OnDisk for MemberFile {
    fn stack(&self, state: &Path, run: &Path, set: u64) -> Option<Stack> {
        let (cipher, secret) =
            self.key.split_first_chunk().filter(|_| self.key.len() == KEY_BYTES)?;
        let key = Key { cipher: *cipher, handshake: identity::hex::encode(secret) };
        Some(Stack::new(dir(state, set), device_path(run, set), self.port()?, key))
    }

    fn create(&self, dir: &Path) -> io::Result<()> {
        if self.key.len() != KEY_BYTES || dir.join(NAME).try_exists()? {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        dir.ancestors().skip(1).take(2).try_for_each(|above| File::open(above)?.sync_all())?;
        self.store(dir)
    }

    fn store(&self, dir: &Path) -> io::Result<()> {
        let write = |file: &mut File| file.write_all(&self.encode());
        abi::file::replace_with(&dir.join(NAME), 0o600, Durability::PowerCut, write)
    }
}
