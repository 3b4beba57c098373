//! Volumes on NFS, SMB, iSCSI and Ceph RBD, mounted by the kernel's clients (ADR 025), and the
//! mounts of replicated volumes.
//!
//! Any access to a silent server can block for good, even through SIGKILL. So the agent never
//! touches these mounts. It has a child, `quelead netfs`, do each step, and gives up on one that
//! reports no progress.
//!
//! ```text
//! <run>/network/<pod or request>/<volume>        the mount point
//!                                <volume>.json   what is mounted there; written first
//!                                <volume>_root   the same files as the host's root reads them
//!                                <volume>.offer  other pods may bind this mount
//! ```
//!
//! These directories are apart from the pods', which are deleted with all that is in them.

#[cfg(test)]
#[macro_use]
extern crate skip;

mod block;
mod child;
mod error;
mod file_server;
mod fill;
mod helper;
mod lun;
mod mount;
mod mounts;
mod options;
mod rbd;
mod release;
mod replicated;
mod restore;
mod session;
mod share;
mod tree;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use blockdev::snapshot::SnapshotId;
use containers::userns::IdMap;
use records::storage_class::Protocol;
use serde::{Deserialize, Serialize};

pub use error::{Cause, Error};
pub use helper::{ROLE, main};
pub use restore::{Restore, RestoreStep};
pub use session::Session;
pub use share::Share;
use storage::disk::VolumeUsage;
use storage::volumes::prepare::Seed;

/// The user namespace slot of every pod that mounts NFS or SMB. Those mounts cannot be idmapped, so
/// the server stores host ids, which must be the same on all nodes: the pod's plus 65,536,000.
pub const ID_SLOT: u32 = 1000;
/// The host id of root in that slot.
pub const ID_OFFSET: u32 = ID_SLOT * IdMap::RANGE;

/// One volume of a pod.
#[derive(Serialize, Deserialize)]
pub struct PodVolume {
    /// Its name in the spec, and of its mount point.
    pub name: String,
    pub share: Share,
    /// What the volume starts with if it is empty.
    pub seed: Option<Seed>,
    /// The pod's `fs_group`, if it may write to the volume.
    pub group: Option<u32>,
    /// The pod's root must be able to read every file, at [`Mounts::readable_path`].
    pub reads_all: bool,
}

/// What a new volume's place on the server holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contents {
    pub has_files: bool,
    /// The replacement of its files has broken off, so that it has none of use.
    pub is_interrupted: bool,
    /// The owner of its directory on the server, if that keeps pods from writing there.
    pub foreign_owner: Option<u32>,
}

/// The mounts of one pod or request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Mounts(PathBuf);

impl Mounts {
    /// `run` is the node's runtime directory.
    #[must_use]
    pub fn of(run: &Path, id: &str) -> Self {
        Self(run.join("network").join(id))
    }

    /// For a request that is not a pod's.
    #[must_use]
    pub fn temporary(run: &Path) -> Self {
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        Self::of(run, &format!("request-{}-{number}", std::process::id()))
    }

    /// All that exist, with their ids.
    #[must_use]
    pub fn list(run: &Path) -> Vec<(String, Self)> {
        let entries = std::fs::read_dir(run.join("network")).into_iter().flatten().flatten();
        entries.filter_map(|e| Some((e.file_name().into_string().ok()?, Self(e.path())))).collect()
    }

    /// The ids of all that have this device mounted, or wait for it.
    #[must_use]
    pub fn users_of(run: &Path, device: &Path) -> Vec<String> {
        let uses =
            |own: &Self| mounts::list(own).iter().any(|(_, it)| Path::new(&it.path) == device);
        Self::list(run).into_iter().filter(|(_, own)| uses(own)).map(|(id, _)| id).collect()
    }

    #[must_use]
    pub fn exist(&self) -> bool {
        self.0.is_dir()
    }

    /// The mount point of a volume.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// The id and the mount point of a request's snapshot.
    fn snapshot(&self) -> (SnapshotId, PathBuf) {
        let id = self.0.file_name().unwrap_or_default().to_string_lossy();
        (SnapshotId(id.into_owned()), self.path("_snapshot"))
    }

    /// Where a volume with [`PodVolume::reads_all`] is read.
    #[must_use]
    pub fn readable_path(&self, name: &str, protocol: Protocol) -> PathBuf {
        match protocol {
            Protocol::Nfs => self.path(&mounts::root_view(name)),
            Protocol::Smb | Protocol::Rbd | Protocol::Iscsi | Protocol::Drbd => self.path(name),
        }
    }

    /// Mounts a pod's volume, and fills it if it is empty. It never creates one.
    ///
    /// # Errors
    /// Names the server and the cause. The caller must still [`release`](Self::release) the mounts.
    pub fn mount(&self, volume: PodVolume, ids: IdMap) -> Result<(), Error> {
        let subject = volume.share.subject();
        let request = helper::Request::Mount { volume, ids };
        child::call(self, &request).map(drop).map_err(|cause| Error { subject, cause })
    }

    /// Checks that the server admits this node, and that the class's export, share or pool exists.
    ///
    /// # Errors
    /// Names the server and the cause.
    pub fn test(&self, share: Share) -> Result<(), Error> {
        self.once(share, helper::Request::Test).map(drop)
    }

    /// Creates a volume's directory, or formats its blank image. Existing files stay.
    ///
    /// # Errors
    /// Names the server and the cause.
    pub fn provision(&self, share: Share) -> Result<Contents, Error> {
        self.once(share, helper::Request::Provision)
    }

    /// Deletes a volume's directory.
    ///
    /// # Errors
    /// Names the server and the cause.
    pub fn delete(&self, share: Share) -> Result<(), Error> {
        self.once(share, helper::Request::Delete).map(drop)
    }

    /// Keeps the device of a replicated volume on this node during `work`, without mounting it.
    ///
    /// # Errors
    /// This node does not become the primary.
    pub fn hold<T>(&self, device: &Path, work: impl FnOnce() -> T) -> Result<T, Cause> {
        let result = replicated::request(self, device).map(|()| work());
        mounts::remove(self).and(result)
    }

    /// The node's runtime directory.
    fn run(&self) -> &Path {
        self.0.ancestors().nth(2).unwrap_or(&self.0)
    }

    /// Measures a volume that a pod has mounted.
    ///
    /// # Errors
    /// It is not mounted, or cannot be read.
    pub fn measure(&self, name: String) -> Result<VolumeUsage, Cause> {
        Ok(child::call(self, &helper::Request::Measure { name })?.usage)
    }

    /// The [data directories](storage::volumes::databases) in a pod's mount.
    ///
    /// # Errors
    /// Its server does not answer.
    pub fn databases(&self, name: String) -> Result<Vec<(String, String)>, Cause> {
        Ok(child::call(self, &helper::Request::FindDatabases { name })?.databases)
    }

    fn once(
        &self,
        share: Share,
        request: impl FnOnce(Share) -> helper::Request,
    ) -> Result<Contents, Error> {
        let subject = share.subject();
        let result = child::call(self, &request(share));
        // After a failure the answer must not wait for the same server again.
        match result {
            Ok(_) => drop(self.release(&[])),
            Err(_) => self.release_later(),
        }
        result.map(|answer| answer.contents).map_err(|cause| Error { subject, cause })
    }

    fn release_later(&self) {
        let mounts = self.clone();
        let _ = std::thread::Builder::new().spawn(move || drop(mounts.release(&[])));
    }

    /// Asks the servers of all mounts for an answer. `report` gets the first problem, and whether
    /// that is the final result: a silent server is reported at once, and again when it answers.
    pub fn check(&self, report: impl Fn(Option<Error>, bool)) {
        for (name, info) in mounts::list(self) {
            let problem = |cause| Some(Error { subject: info.subject.clone(), cause });
            let is_replicated = info.protocol == Protocol::Drbd;
            let on_silence = || match is_replicated {
                true => {
                    replicated::watch(info.path.as_ref(), || report(problem(Cause::Stuck), false))
                }
                false => report(problem(Cause::NoAnswer), false),
            };
            // The probe may be answered from the cache.
            if is_replicated {
                on_silence();
            }
            if let Err(cause) = child::watch(self, &helper::Request::Probe { name }, on_silence) {
                return report(problem(cause), true);
            }
        }
        report(None, true);
    }

    /// Unmounts everything, within half a minute. The processes in `cgroups` are killed, and freed
    /// from a silent server by force; what they have not synced is then lost.
    ///
    /// # Errors
    /// Something is left, which a later agent removes.
    pub fn release(&self, cgroups: &[PathBuf]) -> Result<(), Cause> {
        for cgroup in cgroups {
            // It may be gone already.
            let _ = std::fs::write(cgroup.join("cgroup.kill"), "1");
        }
        child::call(self, &helper::Request::Release { cgroups: cgroups.to_vec() }).map(drop)
    }
}
