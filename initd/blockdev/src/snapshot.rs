//! Temporary snapshots of a mapped device that is in use, by dm-snapshot (ADR 035).
//!
//! ```text
//!  without:  ORIGIN ─▶ its own table
//!  with:     ORIGIN ─────────────┬─▶ ORIGIN_real ─▶ its own table
//!            quelea_snapshot_ID ─┴─▶ quelea_store_ID
//! ```
//!
//! All state is the kernel's, so any process can discard what another one has left.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::mapper::{MappedDevice, Target};
use crate::store::{self, CHUNK_BYTES};

const SNAPSHOT_PREFIX: &str = "quelea_snapshot_";
const STORE_PREFIX: &str = "quelea_store_";
const ORIGIN_KIND: &str = "snapshot-origin";
/// udev may have a device open for a moment.
const PROBE_TIME: Duration = Duration::from_millis(500);

/// The id of a snapshot, unique on the machine.
#[derive(Clone, Debug)]
pub struct SnapshotId(pub String);

impl SnapshotId {
    fn device(&self) -> MappedDevice {
        MappedDevice([SNAPSHOT_PREFIX, &self.0].concat())
    }

    fn store(&self) -> MappedDevice {
        MappedDevice([STORE_PREFIX, &self.0].concat())
    }

    /// The size of its store, if that has run full or failed. Only the snapshot is then lost.
    #[must_use]
    pub fn overflow_bytes(&self) -> Option<u64> {
        self.device().status().ok().filter(|it| it == "Invalid").and_then(|_| self.store().bytes())
    }

    /// A reader that has not closed it within `patience` gets errors.
    pub fn discard(&self, patience: Duration) -> io::Result<()> {
        for (device, patience) in [(self.device(), patience), (self.store(), PROBE_TIME)] {
            if remove_within(&device, patience).is_err() {
                let bytes = device.bytes().unwrap_or(0).max(CHUNK_BYTES);
                device.set_table(&[Target {
                    bytes,
                    kind: "error".into(),
                    options: String::new(),
                }])?;
                device.remove_when_closed()?;
            }
        }
        Ok(())
    }
}

fn remove_within(device: &MappedDevice, patience: Duration) -> io::Result<()> {
    let began = Instant::now();
    loop {
        match device.remove() {
            Err(_) if began.elapsed() < patience => std::thread::sleep(Duration::from_millis(50)),
            removed => return removed,
        }
    }
}

/// A device whose table no other thread or process changes meanwhile.
pub struct Origin {
    device: MappedDevice,
    real: MappedDevice,
    _lock: File,
}

impl Origin {
    /// Waits for the lock, which its holder keeps for as long as the device's IO hangs.
    pub fn lock(device: &MappedDevice) -> io::Result<Self> {
        Self::new(device, File::lock)
    }

    /// Fails instead of waiting.
    pub fn try_lock(device: &MappedDevice) -> io::Result<Self> {
        Self::new(device, |file| file.try_lock().map_err(|_| io::ErrorKind::ResourceBusy.into()))
    }

    fn new(device: &MappedDevice, lock: fn(&File) -> io::Result<()>) -> io::Result<Self> {
        let (file, real) =
            (File::open(device.sysfs()?)?, MappedDevice(format!("{}_real", device.0)));
        lock(&file).map(|()| Self { device: device.clone(), real, _lock: file })
    }

    /// Whether its writes pass by the snapshots.
    fn is_diverted(&self) -> io::Result<bool> {
        Ok(self.real.bytes().is_some() && self.device.target()?.kind == ORIGIN_KIND)
    }

    fn divert(&self) -> io::Result<PathBuf> {
        let (bytes, options) = (self.real.target()?.bytes, self.real.path()?.display().to_string());
        self.device.set_table(&[Target { bytes, kind: ORIGIN_KIND.into(), options }])
    }

    /// Like [`MappedDevice::set_table`], but its snapshots stay valid.
    pub fn grow(&self, target: Target) -> io::Result<PathBuf> {
        match self.is_diverted()? {
            true => self.real.set_table(&[target]).and_then(|_| self.divert()),
            false => self.device.set_table(&[target]),
        }
    }

    /// Sets up a store of at most `room_bytes` in the file system of `dir`.
    pub fn prepare(&self, id: &SnapshotId, dir: &Path, room_bytes: u64) -> io::Result<()> {
        let target = self.device.target()?;
        let bytes = room_bytes.min(target.bytes);
        let real = match target.kind == ORIGIN_KIND {
            true => self.real.path()?,
            false => self.real.set_table(&[target])?,
        };
        let is_inside = MappedDevice::under(dir)?.as_ref() == Some(&self.device);
        store::create(&id.store(), dir, bytes, is_inside.then_some(&real))
    }

    /// Takes a prepared snapshot, and returns its writable device. It has what a power cut would
    /// leave at this moment.
    pub fn take(self, id: &SnapshotId) -> io::Result<PathBuf> {
        let (real, store) = (self.real.path()?, id.store().path()?);
        let options = format!("{} {} N {}", real.display(), store.display(), CHUNK_BYTES / 512);
        let target = Target { bytes: self.real.target()?.bytes, kind: "snapshot".into(), options };
        let path = id.device().set_table(&[target])?;
        // Also if it is diverted already: this waits for the writes that have missed the snapshot.
        self.divert()?;
        // What udev has read until now may be older.
        rustix::fs::fadvise(File::open(&path)?, 0, None, rustix::fs::Advice::DontNeed)?;
        Ok(path)
    }

    /// Gives the device its own table back, unless it still has a snapshot.
    pub fn restore(&self) -> io::Result<()> {
        if self.real.bytes().is_none() || self.real.holders()?.iter().any(|it| *it != self.device) {
            return Ok(());
        }
        if self.is_diverted()? {
            self.device.set_table(&[self.real.target()?])?;
        }
        remove_within(&self.real, PROBE_TIME)
    }

    /// Discards all its snapshots, whoever reads them.
    pub fn discard_all(&self) -> io::Result<()> {
        for MappedDevice(name) in self.real.holders().unwrap_or_default() {
            if let Some(id) = name.strip_prefix(SNAPSHOT_PREFIX).or(name.strip_prefix(STORE_PREFIX))
            {
                SnapshotId(id.into()).discard(PROBE_TIME)?;
            }
        }
        self.restore()
    }
}
