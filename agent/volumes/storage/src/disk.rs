//! Limits and measures what containers write to their writable layers.
//!
//! A layer in memory is a tmpfs of the allowed size, and writes fail with ENOSPC. On a disk with
//! project quotas they fail with EDQUOT. On other disks the layer is measured periodically, and a
//! pod over its limit is stopped and torn down, which frees the space. A full layer whose pod keeps
//! running is reported in `ps` and `why`. While a disk is short of inodes, a layer that has more
//! than a quarter of them is over its limit too.
//!
//! Files that are deleted and still open count only for eviction.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use compact::BTreeMap;
use fstree::{DEPTH_MAX, Limit, Usage};
use imagefs::Inodes;
use imagefs::quota::{self, Quota};
use rustix::fs::Mode;
use rustix::io::{Errno, Result};
use sched::spec::units::show_size;

pub mod open;
mod unlinked;
mod volume;

pub use unlinked::unlinked_bytes;
pub use volume::{Scratch, Volume, VolumeUsage};

/// The default limit of a container's layer, unless the disk is small.
pub const DEFAULT_BYTES: u64 = 10 << 30;
/// The default limit is at most the disk's size divided by this.
const DEFAULT_PART: u64 = 4;
/// Files and directories of one layer: a bound for the walk, and for its inodes.
pub const ENTRIES_MAX: u64 = 1 << 20;
/// Capacity of the scan queue: the next scan is scheduled only after the last has finished.
pub const SCANS_MAX: usize = 1;
/// The entries of a volume that are counted one by one.
const VOLUME_ENTRIES_MAX: u64 = 1 << 23;
const SCAN_INTERVAL_US: u64 = 10_000_000;
/// The pause after a scan is at least this many times its duration.
const IDLE_FACTOR: u64 = 20;
/// Layers are walked at least this often, even if the disk's usage has not grown.
const WALK_INTERVAL_MAX: Duration = Duration::from_secs(30);

const TMPFS_MAGIC: u64 = 0x0102_1994;
const RAMFS_MAGIC: u64 = 0x8584_58f6;

/// A container's limit: the one in its spec, or a default for a file system of `disk_bytes`.
pub fn allowed_bytes(asked: Option<u64>, disk_bytes: u64) -> u64 {
    // Size 0 means that the file system does not report one.
    let part = if disk_bytes == 0 { DEFAULT_BYTES } else { disk_bytes / DEFAULT_PART };
    asked.unwrap_or(DEFAULT_BYTES.min(part))
}

/// Size and free space of a file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Room {
    /// 0 if unknown. Within a directory that has a project quota, the quota.
    pub bytes: u64,
    pub free_bytes: u64,
    pub inodes: Inodes,
    pub in_memory: bool,
}

/// The file system at `path`.
///
/// # Errors
/// `statfs` failed.
pub fn file_system(path: &Path) -> Result<Room> {
    let seen = rustix::fs::statfs(path)?;
    let block = u64::try_from(seen.f_bsize).unwrap_or(0);
    // The type of `f_type` varies by architecture; magic numbers have 32 bits.
    let magic = seen.f_type as u64 & 0xffff_ffff;
    Ok(Room {
        bytes: seen.f_blocks.saturating_mul(block),
        free_bytes: seen.f_bavail.saturating_mul(block),
        inodes: Inodes::new(seen.f_files, seen.f_ffree),
        in_memory: matches!(magic, TMPFS_MAGIC | RAMFS_MAGIC),
    })
}

/// The default size of a volume in memory: half of RAM, as for tmpfs.
#[must_use]
pub fn half_of_memory() -> u64 {
    let seen = rustix::system::sysinfo();
    u64::from(seen.mem_unit).saturating_mul(seen.totalram as u64) / 2
}

/// How layers are bounded on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QuotaMode {
    /// Each is a file system in memory, of its own size.
    Memory,
    /// Project quotas enforce the limit.
    Quota,
    /// Layers are measured every 10 s. The string says why quotas are unavailable.
    Polling(String),
}

impl fmt::Display for QuotaMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Memory => f.write_str("in memory, each with its own size"),
            Self::Quota => f.write_str("on disk, bounded by project quotas"),
            Self::Polling(why) => {
                write!(f, "on disk, measured every {} s: {why}", SCAN_INTERVAL_US / 1_000_000)
            }
        }
    }
}

/// The first project id of layers; the pod's slot and the container's index are added. Lower ids
/// are left to the administrator.
const PROJECT_BASE: u32 = 0x5155_0000;
/// The first project id of scratch volumes, above all that layers can have.
const PROJECT_SCRATCH: u32 = 0x5200_0000;
/// The first project number of volumes.
const PROJECT_VOLUMES: u32 = 0x6000_0000;
/// Used only to probe for quota support.
const PROJECT_PROBE: u32 = PROJECT_BASE - 1;
/// The probe's limit; smaller than any disk.
const PROBE_BYTES: u64 = 4 << 20;

/// Probes for quota support in a temporary directory below `layers`.
pub fn bounding(layers: &Path) -> QuotaMode {
    let tried = || -> Result<QuotaMode> {
        if file_system(layers)?.in_memory {
            return Ok(QuotaMode::Memory);
        }
        let dir = layers.join("quota-probe");
        match rustix::fs::mkdir(&dir, Mode::from_raw_mode(0o700)) {
            Ok(()) | Err(Errno::EXIST) => {}
            Err(error) => return Err(error),
        }
        let quota = Quota { project: PROJECT_PROBE, bytes: PROBE_BYTES, files: 0 };
        let set = quota::set(&dir, quota);
        // If the quota is enforced, statfs reports it as the size.
        let seen = file_system(&dir);
        let _ = std::fs::remove_dir(&dir);
        set?;
        Ok(if seen?.bytes == PROBE_BYTES {
            QuotaMode::Quota
        } else {
            QuotaMode::Polling(
                "project quotas are not enforced; mount the file system with `prjquota`".into(),
            )
        })
    };
    tried().unwrap_or_else(|error| {
        QuotaMode::Polling(format!("the file system has no project quotas ({error})"))
    })
}

/// The quota of a pod's container: `slot` is unique among the pods of a node, `at` its place in the
/// spec.
pub fn layer_quota(slot: u32, at: usize, bytes: u64) -> Quota {
    let of_pod = u32::try_from(at).unwrap_or(0) % CONTAINERS;
    Quota { project: PROJECT_BASE + slot * CONTAINERS + of_pod, bytes, files: ENTRIES_MAX }
}

/// The quota of a pod's scratch volume: `at` is its place among those of the spec.
pub fn scratch_quota(slot: u32, at: usize, bytes: u64) -> Quota {
    let at = u32::try_from(at).unwrap_or(0);
    let project = PROJECT_SCRATCH + at / VOLUMES * SCRATCH_BANK + slot * VOLUMES + at % VOLUMES;
    Quota { project, bytes, files: ENTRIES_MAX }
}

/// The quota of a volume that outlives its pods.
pub fn volume_quota(dir: &std::path::Path, bytes: u64) -> Quota {
    use std::os::unix::ffi::OsStrExt as _;

    let hash = sched::hash::stable(&[b"volume", dir.as_os_str().as_bytes()]);
    // Above all that layers can have; 28 bits keep a node's few volumes apart.
    let project = PROJECT_VOLUMES | (hash as u32 & 0x0fff_ffff);
    Quota { project, bytes, files: 0 }
}

/// Project ids per pod.
#[allow(clippy::cast_possible_truncation, reason = "sixteen")]
const CONTAINERS: u32 = sched::spec::CONTAINERS_MAX as u32;
/// The pods of release 0.5 have these ids on disk, so further scratch volumes are in further banks.
const VOLUMES: u32 = 16;
/// The ids of one bank: enough for 65,536 slots.
const SCRATCH_BANK: u32 = VOLUMES << 16;
/// A layer with less room than this is full: a write of a usual size fails.
const FULL_BYTES: u64 = 64 << 10;

/// The writable layer of one container.
#[derive(Clone, Debug)]
pub struct Layer {
    /// The claim of its pod.
    pub claim: String,
    pub container: String,
    pub dir: PathBuf,
    /// Its root file system, which has the layer's bound where the layer has one of its own.
    pub root: PathBuf,
    pub cgroup: Option<PathBuf>,
    /// What the spec allows, bytes.
    pub asked: Option<u64>,
    /// Of the pod's first container: volumes that outlive the pod.
    pub volumes: Vec<Volume>,
    /// Of the pod's first container: the pod's scratch volumes.
    pub scratch: Vec<Scratch>,
}

/// The limit that a layer or a scratch volume exceeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Over {
    /// It holds more than it may.
    Bytes {
        /// Bytes on disk.
        held: u64,
        allowed: u64,
    },
    /// It has more than [`ENTRIES_MAX`] files.
    Entries,
    /// It holds more than its share of a disk that is short of inodes.
    Inodes { held: u64, total: u64 },
    /// Its directories are nested deeper than [`DEPTH_MAX`].
    Depth,
    /// Its deep directories are renamed so often that no walk gets through.
    Changes,
}

impl Over {
    /// A tree that cannot be measured in full is over its limit, or data could hide in it.
    fn of(usage: Usage, allowed: u64) -> Option<Self> {
        if usage.bytes > allowed {
            return Some(Self::Bytes { held: usage.bytes, allowed });
        }
        usage.limit.map(|limit| match limit {
            Limit::Entries(_) => Self::Entries,
            Limit::Depth => Self::Depth,
            _ => Self::Changes,
        })
    }

    /// Files do no harm while inodes are plenty, so their share counts only in a shortage.
    fn of_inodes(usage: Usage, disk: Inodes) -> Option<Self> {
        (disk.lacking() > 0 && usage.inodes > disk.total / DEFAULT_PART)
            .then_some(Self::Inodes { held: usage.inodes, total: disk.total })
    }

    /// The excess of a scratch volume, for an operator.
    #[must_use]
    pub fn of_scratch(self, volume: &str) -> String {
        self.describe(&format!("scratch volume {volume}"), "size")
    }

    /// `key` is the spec key that sets the limit.
    fn describe(self, subject: &str, key: &str) -> String {
        match self {
            Self::Bytes { held, allowed } => {
                let (held, allowed) = (show_size(held), show_size(allowed));
                format!("{subject} uses {held} of {allowed} allowed (`{key}`)")
            }
            Self::Entries => format!("{subject} has more than {ENTRIES_MAX} files"),
            Self::Inodes { held, total } => format!(
                "{subject} has {held} files, and the node's disk is running out of its {total} \
                 inodes; delete old files, or keep them in a volume"
            ),
            Self::Depth => format!("{subject} has directories nested deeper than {DEPTH_MAX}"),
            Self::Changes => format!("{subject} changes too fast to be measured"),
        }
    }
}

/// The excess of a writable layer.
impl fmt::Display for Over {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe("the writable layer", "disk"))
    }
}

/// The result of measuring all layers.
#[derive(Debug, Default)]
pub struct UsageScan {
    /// Claim, container and exceeded limit.
    pub over: Vec<(String, String, Over)>,
    /// Claim, scratch volume and exceeded limit.
    pub scratch_over: Vec<(String, String, Over)>,
    /// Claim, container and a warning for the operator, which may be empty.
    pub notes: Vec<(String, String, String)>,
    /// By [`sched::Owner::hash`]: the bytes used by its volumes without a size, if measured.
    pub open: Vec<(u64, u64)>,
    /// The volumes of running pods, by their owners and names.
    pub volumes: Vec<(sched::Owner, String, VolumeUsage)>,
    pub took_us: u64,
}

impl UsageScan {
    /// The delay until the next scan: large layers are measured less often.
    #[must_use]
    pub fn rest_us(&self) -> u64 {
        SCAN_INTERVAL_US.max(self.took_us.saturating_mul(IDLE_FACTOR))
    }
}

/// Measures layers periodically. A walk is skipped unless the disk's usage has grown by more than
/// the fullest layer had left. Deletions elsewhere can mask such growth, so layers are walked every
/// 30 s regardless.
#[derive(Debug, Default)]
pub struct UsageMonitor(Option<LastWalk>);

#[derive(Debug)]
struct LastWalk {
    at: Instant,
    layers: usize,
    /// Bytes on the disk.
    used: u64,
    /// Bytes that the fullest layer had left.
    left: u64,
    /// The bytes used by each volume, by its directory.
    volumes: BTreeMap<PathBuf, u64>,
}

impl UsageMonitor {
    /// Measures the layers. A missing layer, or one in memory, counts as empty.
    pub fn scan(&mut self, layers: &[Layer]) -> UsageScan {
        let started = Instant::now();
        let volumes = volume::distinct(layers);
        // This comes first, while the sizes are fresh: a walk can take long.
        open::redistribute(&volumes);
        let mut scan = UsageScan::default();
        if self.is_due(layers) {
            self.walk(layers, &volumes, &mut scan);
        }
        let held = |volume: &Volume| self.0.as_ref()?.volumes.get(&volume.dir).copied();
        for layer in layers {
            let volumes = layer.volumes.iter().flat_map(|volume| volume.warnings(held(volume)));
            let scratch = layer.scratch.iter().filter_map(Scratch::warning);
            let words = [full(layer), pids_limit_hit(layer)].into_iter().flatten();
            let words: Vec<String> = words.chain(volumes).chain(scratch).collect();
            scan.notes.push((layer.claim.clone(), layer.container.clone(), words.join("; ")));
        }
        let mut open = BTreeMap::new();
        for volume in &volumes {
            // An owner whose volumes all have a size is listed with 0, which ends an earlier count.
            let Some(held) = held(volume) else { continue };
            scan.volumes.push((volume.owner.clone(), volume.name.clone(), volume.usage(held)));
            let sum: &mut u64 = open.entry(volume.owner.hash()).or_default();
            *sum += if volume.bytes.is_none() { held } else { 0 };
        }
        scan.open = open.into_iter().collect();
        scan.took_us = u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
        scan
    }

    fn is_due(&self, layers: &[Layer]) -> bool {
        let Some(last) = &self.0 else { return true };
        last.layers != layers.len()
            || last.at.elapsed() >= WALK_INTERVAL_MAX
            || disk_of(layers).is_some_and(|disk| disk.inodes.lacking() > 0)
            || used(layers).is_none_or(|used| used > last.used.saturating_add(last.left))
    }

    fn walk(&mut self, layers: &[Layer], volumes: &[&Volume], scan: &mut UsageScan) {
        let (at, before) = (Instant::now(), used(layers));
        let mut left = u64::MAX;
        let mut excess = |dir: &Path, asked: Option<u64>| {
            let measured = file_system(dir.parent().unwrap_or(dir))
                .map_err(io::Error::from)
                .and_then(|disk| Ok((measure(dir)?, disk)));
            match measured {
                Ok((held, disk)) => {
                    let allowed = allowed_bytes(asked, disk.bytes);
                    left = left.min(allowed.saturating_sub(held.bytes));
                    Over::of(held, allowed).or(Over::of_inodes(held, disk.inodes))
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => None,
                Err(error) => {
                    tracing::warn!(path = %dir.display(), %error, "cannot measure a container's disk usage");
                    None
                }
            }
        };
        for layer in layers {
            let report = |name: &String, over: Over| (layer.claim.clone(), name.clone(), over);
            let over = excess(&layer.dir, layer.asked);
            scan.over.extend(over.map(|over| report(&layer.container, over)));
            for scratch in &layer.scratch {
                let over = excess(&scratch.dir, scratch.asked);
                scan.scratch_over.extend(over.map(|over| report(&scratch.name, over)));
            }
        }
        let measured = volumes.iter().map(|volume| {
            let held = used_bytes(&volume.dir).unwrap_or(0);
            if let Some(bytes) = volume.bytes {
                left = left.min(bytes.saturating_sub(held).max(FULL_BYTES));
            }
            (volume.dir.clone(), held)
        });
        let volumes = measured.collect();
        self.0 = before.map(|used| LastWalk { at, layers: layers.len(), used, left, volumes });
    }
}

/// Bytes used on the layers' file system, if it reports a size.
fn used(layers: &[Layer]) -> Option<u64> {
    let disk = disk_of(layers)?;
    (disk.bytes > 0).then(|| disk.bytes.saturating_sub(disk.free_bytes))
}

fn disk_of(layers: &[Layer]) -> Option<Room> {
    file_system(layers.first()?.dir.parent()?.parent()?).ok()
}

/// What a directory has used up of a limit of its own. Without one it shows its `disk`, and the
/// node reports when that is full.
fn reached_limit(own: Room, disk: Room) -> Option<String> {
    if own.free_bytes < FULL_BYTES && own.bytes != disk.bytes {
        return Some(show_size(own.bytes));
    }
    (own.inodes.are_below(1) && own.inodes.total != disk.inodes.total)
        .then(|| format!("{} inodes", own.inodes.total))
}

/// A warning if a layer has reached its enforced limit: the container runs, but its writes fail.
fn full(layer: &Layer) -> Option<String> {
    let own = file_system(&layer.root).ok()?;
    let disk = file_system(layer.dir.parent()?.parent()?).ok()?;
    let (name, size) = (&layer.container, reached_limit(own, disk)?);
    Some(format!(
        "container {name}: the writable layer is full ({size}) and writes fail; delete files or raise `disk`"
    ))
}

/// A warning if a container has hit its `pids` limit.
fn pids_limit_hit(layer: &Layer) -> Option<String> {
    let cgroup = layer.cgroup.as_ref()?;
    if containers::cgroup::forks_refused(cgroup)? == 0 {
        return None;
    }
    let most = std::fs::read_to_string(cgroup.join("pids.max")).ok()?;
    let (name, most) = (&layer.container, most.trim());
    Some(format!(
        "container {name} hit its limit of {most} processes (`pids`); raise `pids` or start fewer processes"
    ))
}

/// Measures a layer or a scratch volume.
fn measure(dir: &Path) -> io::Result<Usage> {
    fstree::measure(dir, ENTRIES_MAX)
}

/// The disk space of a layer or a scratch volume; 0 if it is missing or in memory.
#[must_use]
pub fn ephemeral_bytes(dir: &Path) -> u64 {
    let is_on_disk = file_system(dir).is_ok_and(|room| !room.in_memory);
    is_on_disk.then(|| measure(dir).ok()).flatten().map_or(0, |usage| usage.bytes)
}

/// Measures a volume. One that is beyond a walk's limits counts with all that its file system has
/// in use, which is exact under a project quota and never too little.
pub(crate) fn measure_volume(dir: &Path) -> io::Result<Usage> {
    let mut usage = fstree::measure(dir, VOLUME_ENTRIES_MAX)?;
    if usage.limit.is_some() {
        let disk = rustix::fs::statvfs(dir)?;
        let blocks = disk.f_blocks.saturating_sub(disk.f_bfree);
        usage.bytes = usage.bytes.max(blocks.saturating_mul(disk.f_frsize));
    }
    Ok(usage)
}

/// The disk space of a volume's files, or an upper bound for it.
///
/// # Errors
/// The directory, or one in it, cannot be read.
pub fn used_bytes(dir: &Path) -> io::Result<u64> {
    measure_volume(dir).map(|usage| usage.bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scratch_volumes_share_no_quota_and_keep_the_ids_of_release_0_5() {
        let (slots, count) = ([0, 1, 2, 65_535], sched::spec::VOLUMES_MAX);
        let of_pod = |slot| (0..count).map(move |at| scratch_quota(slot, at, 1).project);
        let ids = compact::BTreeSet::from_iter(slots.into_iter().flat_map(of_pod));
        assert_eq!(ids.len(), slots.len() * count);
        assert!(ids.iter().all(|id| (PROJECT_SCRATCH..PROJECT_VOLUMES).contains(id)));
        assert_eq!(scratch_quota(2, 15, 1).project, 0x5200_002f);
    }

    struct TempDir(PathBuf);

    impl TempDir {
        fn new(name: &str) -> Self {
            let dir = std::env::temp_dir().join(format!("layer-{name}-{}", std::process::id()));
            std::fs::create_dir_all(&dir).unwrap();
            Self(dir)
        }
    }

    impl Drop for TempDir {
        fn drop(&mut self) {
            let _ = fstree::remove(&self.0);
        }
    }

    #[test]
    fn the_default_limit_fits_the_disk_and_the_spec_overrides_it() {
        assert_eq!(allowed_bytes(None, 1 << 40), DEFAULT_BYTES);
        assert_eq!(allowed_bytes(None, 1 << 30), 256 << 20);
        assert_eq!(allowed_bytes(None, 0), DEFAULT_BYTES);
        assert_eq!(allowed_bytes(Some(1 << 40), 1 << 30), 1 << 40);
    }

    #[test]
    fn tmpfs_is_detected() {
        // A tmpfs wherever Linux runs, and something that is neither memory nor a disk.
        assert!(file_system(Path::new("/dev")).unwrap().in_memory);
        assert!(!file_system(Path::new("/proc")).unwrap().in_memory);
        assert_eq!(file_system(Path::new("/nonexistent")), Err(Errno::NOENT));
    }

    #[test]
    fn exceeded_limits_are_reported_with_sizes() {
        let over =
            |bytes, limit, allowed| Over::of(Usage { bytes, limit, ..Usage::default() }, allowed);
        assert_eq!(over(1 << 20, None, 1 << 20), None);
        let text = over(1_288_490_188, None, 1 << 30).unwrap().to_string();
        assert_eq!(text, "the writable layer uses 1.2Gi of 1Gi allowed (`disk`)");
        assert_eq!(over(1, Some(Limit::Entries(ENTRIES_MAX)), 1), Some(Over::Entries));
        assert_eq!(over(1, Some(Limit::Depth), 1), Some(Over::Depth));
        assert!(over(2, Some(Limit::Depth), 1).unwrap().to_string().contains("uses 2B"));
    }

    #[test]
    fn many_files_are_too_many_only_in_a_shortage_of_inodes() {
        let over = |inodes, total, free| {
            Over::of_inodes(Usage { inodes, ..Usage::default() }, Inodes::new(total, free))
        };
        assert_eq!(over(2001, 8000, 999), Some(Over::Inodes { held: 2001, total: 8000 }));
        assert_eq!([over(2000, 8000, 0), over(6000, 8000, 1000), over(6000, 0, 0)], [None; 3]);
    }

    #[test]
    fn a_limit_of_inodes_is_reported_only_if_it_is_not_that_of_the_disk() {
        let room = |total, free| Room { inodes: Inodes::new(total, free), ..Room::default() };
        assert_eq!(reached_limit(room(1024, 0), room(8000, 5000)).unwrap(), "1024 inodes");
        assert_eq!(reached_limit(room(1024, 1), room(8000, 5000)), None);
        assert_eq!(reached_limit(room(8000, 0), room(8000, 0)), None);
    }

    #[test]
    fn slow_scans_run_less_often() {
        let rest = |took_us| UsageScan { took_us, ..UsageScan::default() }.rest_us();
        assert_eq!((rest(0), rest(1_000_000)), (SCAN_INTERVAL_US, 20_000_000));
    }

    #[test]
    fn a_file_counts_once_and_no_link_is_followed() {
        let scratch = TempDir::new("walk");
        let (layer, other) = (scratch.0.join("layer"), scratch.0.join("other"));
        std::fs::create_dir_all(layer.join("u/a/b")).unwrap();
        std::fs::create_dir_all(&other).unwrap();
        std::fs::write(other.join("big"), vec![1; 4 << 20]).unwrap();
        let empty = measure(&layer).unwrap();
        std::fs::write(layer.join("u/a/b/file"), vec![1; 1 << 20]).unwrap();
        for name in ["u/one", "u/two", "u/a/three"] {
            std::fs::hard_link(layer.join("u/a/b/file"), layer.join(name)).unwrap();
        }
        std::os::unix::fs::symlink(&other, layer.join("u/dir")).unwrap();
        std::os::unix::fs::symlink(other.join("big"), layer.join("u/big")).unwrap();
        let sparse = std::fs::File::create(layer.join("u/sparse")).unwrap();
        sparse.set_len(1 << 30).unwrap();
        let held = measure(&layer).unwrap();
        assert_eq!((held.entries, held.inodes), (empty.entries + 7, empty.inodes + 4));
        let more = held.bytes - empty.bytes;
        assert!((1 << 20..(1 << 20) + 64 * 1024).contains(&more), "{more} bytes");
        assert_eq!(measure(&layer.join("u/big")).unwrap_err().kind(), io::ErrorKind::NotADirectory);
        assert_eq!(measure(&scratch.0.join("none")).unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn depth_hides_no_data() {
        for depth in [3000, DEPTH_MAX + 1] {
            let dir = TempDir(scratch::trees::memory_dir("deep"));
            let bottom = scratch::trees::nest(&dir.0, "d", depth);
            std::fs::write(scratch::trees::path_of(&bottom).join("f"), vec![1; 2 << 20]).unwrap();
            assert!(used_bytes(&dir.0).unwrap() >= 2 << 20);
            let over = Over::of(measure(&dir.0).unwrap(), 1 << 20).unwrap();
            assert_eq!(over == Over::Depth, depth > DEPTH_MAX);
        }
    }

    #[test]
    fn only_layers_over_their_limit_are_reported() {
        let scratch = TempDir::new("look");
        let layer = |name: &str, asked| {
            let dir = scratch.0.join(name);
            let (claim, container) = ("c1".into(), name.into());
            let (root, volumes, scratch) = (dir.clone(), Vec::new(), Vec::new());
            Layer {
                claim,
                container,
                root,
                dir,
                cgroup: None,
                asked: Some(asked),
                volumes,
                scratch,
            }
        };
        let layers = [layer("small", 1 << 30), layer("full", 1 << 20), layer("gone", 0)];
        for layer in &layers[..2] {
            std::fs::create_dir_all(&layer.dir).unwrap();
            std::fs::write(layer.dir.join("f"), vec![1; 2 << 20]).unwrap();
        }
        let mut monitor = UsageMonitor::default();
        let seen = monitor.scan(&layers);
        assert_eq!(seen.over.len(), 1, "{seen:?}");
        let (claim, container, over) = &seen.over[0];
        assert_eq!((claim.as_str(), container.as_str()), ("c1", "full"));
        assert!(matches!(over, Over::Bytes { held, allowed: 1_048_576 } if *held >= 2 << 20));
        // With nothing left to the fullest, each byte more on the disk makes it look again.
        std::fs::write(layers[0].dir.join("more"), vec![1; 2 << 20]).unwrap();
        assert_eq!(monitor.scan(&layers).over.len(), 1);
    }
}
