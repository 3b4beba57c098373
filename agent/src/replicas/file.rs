//! The stored form of a membership, and the form of a message between nodes.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use abi::file::Durability;
use drbd::{Key, Stack};
use replication::Durable;
use replication::register::Message;
use sched::Owner;

use crate::node::cluster::storage::device_path;

/// The cipher's key, and then the secret of DRBD's handshake.
pub(super) const KEY_BYTES: usize = 64 + 15;
const DIR: &str = "replicas";
const NAME: &str = "member";

sched::tagged! {
    /// The file `member`.
    pub struct MemberFile("replica membership", max 8192) {
        1 => namespace: String,
        2 => name: String,
        /// The epoch of the volume's record from which on that names this set.
        3 => epoch: u64,
        4 => key: Vec<u8>,
        5 => durable: Option<Durable>,
        /// When the record was found to name it no longer, in milliseconds since 1970.
        6 => retired_ms: u64,
        /// The volume's files are still being copied into it. An agent that finds this deletes it.
        7 => is_draft: bool,
        _ => unknown,
    }
}

sched::tagged! {
    /// The body of `POST /v1/replicas/SET`.
    pub struct Envelope("replica message", max 8192) {
        1 => namespace: String,
        2 => name: String,
        3 => message: Option<Message>,
        /// Only with an invitation.
        4 => key: Vec<u8>,
    }
}

impl Envelope {
    pub(crate) fn owner(&self) -> Owner {
        Owner::named(&self.namespace, &self.name)
    }
}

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

/// Deletes what interrupted conversions have left.
pub(super) fn remove_drafts(state: &Path) {
    for (set, _) in list(state).iter().filter(|(_, file)| file.is_draft) {
        let _ = fstree::remove(dir(state, *set));
    }
}

impl MemberFile {
    pub(super) fn owner(&self) -> Owner {
        Owner::named(&self.namespace, &self.name)
    }

    pub(super) fn port(&self) -> Option<u16> {
        Some(self.durable.as_ref()?.votes.me.port)
    }

    /// Its copy; `None` if the file is incomplete.
    pub(super) fn stack(&self, state: &Path, run: &Path, set: u64) -> Option<Stack> {
        let (cipher, secret) =
            self.key.split_first_chunk().filter(|_| self.key.len() == KEY_BYTES)?;
        let key = Key { cipher: *cipher, handshake: identity::hex::encode(secret) };
        Some(Stack::new(dir(state, set), device_path(run, set), self.port()?, key))
    }

    /// Stores a new membership. Existing votes are never overwritten.
    pub(super) fn create(&self, dir: &Path) -> io::Result<()> {
        if self.key.len() != KEY_BYTES || dir.join(NAME).try_exists()? {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        dir.ancestors().skip(1).take(2).try_for_each(|above| File::open(above)?.sync_all())?;
        self.store(dir)
    }

    pub(super) fn store(&self, dir: &Path) -> io::Result<()> {
        let write = |file: &mut File| file.write_all(&self.encode());
        abi::file::replace_with(&dir.join(NAME), 0o600, Durability::PowerCut, write)
    }
}
