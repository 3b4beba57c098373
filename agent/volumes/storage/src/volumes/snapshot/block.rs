//! Snapshots of a whole file system by the kernel, whose pause does not depend on the files.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use blockdev::snapshot::{Origin, SnapshotId};
use blockdev::{MappedDevice, POOL_DEVICE_PREFIX, STATE_DEVICE};
use rustix::mount::{MountFlags, UnmountFlags};
use serde::{Deserialize, Serialize};

use super::super::DIR;
use super::pause::{self, Pause};

/// Below the directory of all volumes.
const MOUNT_POINTS: &str = ".mounts";
/// The store takes this part of the room above the disk's reserve.
const ROOM_DIVISOR: u64 = 4;
const STORE_BYTES_MIN: u64 = 32 << 20;
/// The kernel needs 32 MiB for the chunks of a store of this size.
const STORE_BYTES_MAX: u64 = 64 << 30;
/// Pods resume after this time, and the snapshot then lacks what they have not synced.
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// Syncs while the pods run, until one is this short.
const EARLY_SYNCS_MAX: usize = 3;
const SHORT_SYNC: Duration = Duration::from_millis(200);
/// The time for a reader's pod to end.
const READER_TIMEOUT: Duration = Duration::from_secs(8);

/// The steps of a snapshot, in order.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Step {
    Prepare,
    /// The only one in the pause.
    Take,
    Mount,
}

/// Runs all steps, and pauses these cgroups for one of them.
pub fn take(
    cgroups: &[PathBuf],
    run: &mut (dyn FnMut(Step) -> io::Result<()> + Send),
) -> io::Result<Pause> {
    run(Step::Prepare)?;
    let pause = pause::during(cgroups, PAUSE_MAX, &mut || run(Step::Take))?;
    run(Step::Mount).map(|()| pause)
}

/// The size of a new store; `None` if the kernel or the disk allows none.
#[must_use]
pub fn store_bytes(state: &Path) -> Option<u64> {
    blockdev::load_modules(&["dm_snapshot"]).ok()?;
    let room = crate::disk::file_system(state).ok()?;
    let free_bytes = room.free_bytes.saturating_sub(imagefs::Limits::reserve_of(room.bytes));
    Some((free_bytes / ROOM_DIVISOR).min(STORE_BYTES_MAX))
        .filter(|bytes| *bytes >= STORE_BYTES_MIN && Path::new("/sys/module/dm_snapshot").exists())
}

fn device_of(path: &Path) -> Option<MappedDevice> {
    MappedDevice::under(path).ok()?
}

/// A snapshot of the file system at `live`, on its way to the mount point `dir`. Whatever step it
/// has reached, [`discard`] removes it.
pub struct Builder {
    id: SnapshotId,
    live: PathBuf,
    dir: PathBuf,
    origin: Option<Origin>,
    device: PathBuf,
}

impl Builder {
    /// It touches nothing yet.
    #[must_use]
    pub fn new(id: SnapshotId, live: PathBuf, dir: PathBuf) -> Self {
        Self { id, live, dir, origin: None, device: PathBuf::new() }
    }

    /// `state` is the node's state directory, which gets the store.
    pub fn run(&mut self, step: Step, state: &Path) -> io::Result<()> {
        let sync = || Ok::<_, io::Error>(rustix::fs::syncfs(File::open(&self.live)?)?);
        match step {
            Step::Prepare => {
                fs::create_dir_all(&self.dir)?;
                let origin =
                    Origin::lock(&device_of(&self.live).ok_or(io::ErrorKind::Unsupported)?)?;
                origin.prepare(
                    &self.id,
                    state,
                    store_bytes(state).ok_or(io::ErrorKind::StorageFull)?,
                )?;
                for began in std::iter::repeat_with(Instant::now).take(EARLY_SYNCS_MAX) {
                    sync()?;
                    if began.elapsed() < SHORT_SYNC {
                        break;
                    }
                }
                self.origin = Some(origin);
            }
            Step::Take => {
                sync()?;
                self.device =
                    self.origin.take().ok_or(io::ErrorKind::InvalidInput)?.take(&self.id)?;
            }
            Step::Mount => {
                // The kernel replays the journal all the same.
                let flags = MountFlags::RDONLY | MountFlags::NODEV | MountFlags::NOSUID;
                rustix::mount::mount(&self.device, &self.dir, "ext4", flags, c"errors=continue")?;
            }
        }
        Ok(())
    }
}

/// Removes a snapshot of the device with the number `origin`, and its mount point.
pub fn discard(id: &SnapshotId, dir: &Path, origin: Option<u64>) -> io::Result<()> {
    let _ = rustix::mount::unmount(dir, UnmountFlags::DETACH);
    id.discard(READER_TIMEOUT)?;
    if let Some(device) = origin.and_then(MappedDevice::numbered) {
        Origin::lock(&device)?.restore()?;
    }
    fs::remove_dir(dir)
}

/// A snapshot of the node's state disk, or of a pool. Dropping it does not block.
pub struct DiskSnapshot {
    pub id: SnapshotId,
    state: PathBuf,
}

impl DiskSnapshot {
    /// Whether the volumes in `home` are on a disk that the node has set up for snapshots.
    #[must_use]
    pub fn covers(state: &Path, home: &Path) -> bool {
        const ROOT_INODE: u64 = 2;
        let device = device_of(state);
        let is_on_disk = |path: &Path| device_of(path) == device;
        device
            .as_ref()
            .is_some_and(|it| it.0 == STATE_DEVICE || it.0.starts_with(POOL_DEVICE_PREFIX))
            && fs::metadata(state).is_ok_and(|it| it.ino() == ROOT_INODE)
            && fs::read_dir(home).is_ok_and(|all| all.flatten().all(|it| is_on_disk(&it.path())))
    }

    /// Takes and mounts one while these cgroups pause.
    pub fn take(state: &Path, cgroups: &[PathBuf]) -> io::Result<(Self, Pause)> {
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        let id = format!("{}-{}", identity::wall_ms(), NUMBER.fetch_add(1, Ordering::Relaxed));
        let snapshot = Self { id: SnapshotId(id), state: state.to_owned() };
        let mut builder = Builder::new(snapshot.id.clone(), state.to_owned(), snapshot.root());
        let pause = take(cgroups, &mut |step| builder.run(step, state))?;
        Ok((snapshot, pause))
    }

    fn root(&self) -> PathBuf {
        self.state.join(DIR).join(MOUNT_POINTS).join(&self.id.0)
    }

    /// Where a path below the state directory is in the snapshot.
    pub fn path_of(&self, live: &Path) -> io::Result<PathBuf> {
        Ok(self.root().join(live.strip_prefix(&self.state).map_err(io::Error::other)?))
    }

    /// Removes those of an earlier agent.
    pub(super) fn discard_all(state: &Path) {
        for entry in
            fs::read_dir(state.join(DIR).join(MOUNT_POINTS)).into_iter().flatten().flatten()
        {
            let id = SnapshotId(entry.file_name().to_string_lossy().into_owned());
            drop(Self { id, state: state.to_owned() });
        }
    }
}

impl Drop for DiskSnapshot {
    fn drop(&mut self) {
        let (id, dir) = (self.id.clone(), self.root());
        let origin = fs::metadata(&self.state).map(|it| it.dev()).ok();
        // Without the thread, the next agent removes it.
        let _ = std::thread::Builder::new().spawn(move || {
            if let Err(error) = discard(&id, &dir, origin) {
                tracing::warn!(%error, "cannot remove a snapshot of the state disk");
            }
        });
    }
}
