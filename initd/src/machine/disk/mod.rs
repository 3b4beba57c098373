//! The state disk: found by its label, formatted if requested and blank, mounted and grown.
//!
//! ```text
//! PID 1 ──spawns──▶ quelea-disk: scan ─▶ choose ─▶ format ─▶ mount at STAGE ─▶ report ─▶ grow
//!   └── moves STAGE to /var/lib/quelea, or mounts a tmpfs there
//! ```
//!
//! This runs in a helper process, because a dying disk blocks its reader and because PID 1 parses
//! no untrusted data. If the helper does not report in time, the machine keeps state in memory, and
//! a late mount stays unused.
//!
//! On an installed machine it also restores `/etc/quelea`, starts the mirror and decrypts it.
//!
//! A disk with any content is never formatted here, whatever the settings, and nothing is repaired
//! beyond the journal's replay. Both take an operator's order to the agent.

mod choose;
pub mod encrypted;
mod ext4;
pub mod installation;
pub mod luks;
pub mod mirror;
pub mod scan;
mod template;
pub mod tpm;
mod volume;

pub use choose::{Candidate, Content, Decision, FormatRefusal, Refusal, choose};
pub use ext4::{Damage, LABEL, Superblock, SuperblockProbe};
pub use volume::{format_new_volume, format_pool, format_volume, grow_volume, is_intact};

use super::cmdline::Cmdline;
use super::console::log;
use super::{mounts, sys};
use abi::boot::{Selector, Wish};
use rustix::fd::OwnedFd;
use rustix::fs::{Mode, OFlags};
use rustix::mount::{MountFlags, UnmountFlags};
use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

/// The helper's process name.
pub(super) const DISK: &str = "quelea-disk";
const STAGE: &str = "/run/quelea/disk";
/// The timeout for mounting the chosen disk, including journal replay.
const MOUNT_MS_MAX: u64 = 60_000;
/// The default wait for a required disk.
const WAIT_S: u32 = 15;
/// The wait for an optional disk, while a controller is still scanning.
const AUTO_WAIT_S: u32 = 5;
/// The scan is complete once no disk has appeared for this long.
const SETTLED_MS: u64 = 3_000;
/// The time that the kernel gets to register the disks of a controller that has found them.
const PROBE_MS: u128 = 1_000;
const LOOK_EVERY_MS: u64 = 100;
/// The file system is not resized for a smaller gain.
const GROW_BYTES_MIN: u64 = 8 << 20;
/// A disk with less free space counts as full.
const FREE_BYTES_MIN: u64 = 1 << 20;
/// A file with the syntax of `quelea.state=`. The kernel argument takes precedence.
pub(super) const FILE: &str = "/etc/quelea/state";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    /// This device is mounted on the state directory.
    Disk(String),
    /// State is in memory, as configured or because there is no disk.
    Memory,
    /// State is in memory because of this fault.
    Fault(String),
}

/// Why the state disk is not mounted.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot start {DISK}, the process that mounts the state disk: {0}")]
    Start(std::io::Error),
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// `op` is a verb: `format`, `mount`.
    #[error("cannot {op} state disk {name}: {error}")]
    Io { op: &'static str, name: String, error: std::io::Error },
    #[error("disk {name} no longer has the label {LABEL}, so it is not used for the node's data")]
    Changed { name: String },
    #[error(
        "cannot mount state disk {name}: {error}; the disk uses quotas, and this kernel lacks the \
         quota_v2 module"
    )]
    NoQuotaModule { name: String, error: std::io::Error },
    #[error("state disk {name} could only be mounted read-only")]
    MountedReadOnly { name: String },
    #[error("the state mirror cannot start: {0} lacks some of its data; attach the other disk")]
    MirrorIncomplete(String),
    #[error("state disk {name} is full ({mib} MiB)")]
    Full { name: String, mib: u64 },
}

impl Error {
    fn io(op: &'static str, name: &str, error: impl Into<std::io::Error>) -> Self {
        Self::Io { op, name: name.to_owned(), error: error.into() }
    }
}

/// The policy from the command line, else from the file, else [`Wish::Auto`].
pub(super) fn wish(cmdline: &Cmdline) -> Wish {
    if let Some(wish) = cmdline.state.clone().or(cmdline.slot.map(|_| Wish::Disk)) {
        return wish;
    }
    let text = super::read(FILE);
    if text.trim().is_empty() {
        return Wish::default();
    }
    Wish::parse(text.trim()).unwrap_or_else(|why| {
        log!("state: ignored the invalid file {FILE}: {why}");
        Wish::default()
    })
}

/// Starts the helper. Pass its first line to [`handle_report`].
pub(super) fn start(wish: &Wish, cmdline: &Cmdline) -> Result<(ChildStdout, Duration), Error> {
    let wait_s = cmdline.state_wait_s.unwrap_or(if wish.expects() { WAIT_S } else { AUTO_WAIT_S });
    let mut child = Command::new("/proc/self/exe")
        .arg0(DISK)
        .arg(text(wish))
        .arg(wait_s.to_string())
        .args(cmdline.slot.map(|slot| slot.id.to_string()))
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(Error::Start)?;
    let wait_ms = u64::from(wait_s) * 1000;
    let limit = Duration::from_millis(wait_ms + SETTLED_MS + MOUNT_MS_MAX);
    let no_pipe = || Error::Start(std::io::ErrorKind::BrokenPipe.into());
    Ok((child.stdout.take().ok_or_else(no_pipe)?, limit))
}

/// Handles the helper's report, or `None` after a timeout, and moves the disk to the state
/// directory.
pub(super) fn handle_report(line: Option<&str>) -> Outcome {
    let Some(line) = line else {
        return Outcome::Fault("timed out while looking for the state disk or mounting it".into());
    };
    match line.split_once(' ').unwrap_or((line, "")) {
        ("disk", name) => match mounts::move_to_state(STAGE) {
            Ok(()) => Outcome::Disk(name.to_owned()),
            Err(e) => Outcome::Fault(e.to_string()),
        },
        ("memory", _) => Outcome::Memory,
        (_, why) => Outcome::Fault(why.to_owned()),
    }
}

fn text(wish: &Wish) -> String {
    // The inverse of `Wish::parse`.
    match wish {
        Wish::Auto => "auto".into(),
        Wish::Memory => "memory".into(),
        Wish::Disk => "disk".into(),
        Wish::Format(Selector::Only(bytes)) => format!("format:min:{}M", bytes >> 20),
        Wish::Format(Selector::Serial(serial)) => format!("format:serial:{serial}"),
        Wish::Format(Selector::Name(name)) => format!("format:{name}"),
    }
}

/// The helper's entry point. It prints one line, and may then go on to grow the file system.
pub(super) fn main<'a>(mut args: impl Iterator<Item = &'a OsStr>) -> i32 {
    let wish = args.next().and_then(OsStr::to_str).and_then(|w| Wish::parse(w).ok());
    let wait_s = args.next().and_then(OsStr::to_str).and_then(|s| s.parse().ok()).unwrap_or(0);
    let mut id = args.next().and_then(OsStr::to_str).and_then(|id| id.parse().ok());
    let chosen = find_device(&wish.unwrap_or_default(), Duration::from_secs(wait_s), &mut id);
    let sealed = id.and_then(installation::restore);
    let mounted = chosen.and_then(|chosen| {
        let Some(name) = chosen else { return Ok(None) };
        let unlock =
            |files| encrypted::unlock(&name, &files).map_err(|e| Error::io("unlock", &name, e));
        let device = sealed.map_or(Ok(name.clone()), unlock)?;
        Ok(Some((name, mount(&device, STAGE)?, device)))
    });
    match mounted {
        Ok(Some((name, (superblock, root), device))) => {
            println!("disk {name}");
            grow(&device, &superblock, root);
            0
        }
        Ok(None) => {
            println!("memory");
            0
        }
        Err(why) => {
            println!("fault {why}");
            1
        }
    }
}

/// Finds the device to mount, and formats it if the policy says so. `id` is the installation that
/// the machine has booted from, or becomes the only one on its disks.
fn find_device(wish: &Wish, wait: Duration, id: &mut Option<u32>) -> Result<Option<String>, Error> {
    let (start, booted) = (Instant::now(), *id);
    let (mut names, mut changed) = (Vec::new(), start);
    let (mut logged, mut searched) = (false, None);
    loop {
        // Before the list, which would otherwise lack a disk that appears in between.
        let searching = scan::searching(Path::new("/sys"));
        if !searching.is_empty() {
            searched = Some(Instant::now());
        }
        let now = scan::names(None);
        if now != names {
            (names, changed) = (now, Instant::now());
        }
        let settled = start.elapsed() >= wait
            || !names.is_empty() && changed.elapsed() >= Duration::from_millis(SETTLED_MS);
        let mut devices: Vec<Candidate> =
            names.iter().filter_map(|name| scan::candidate(name, &names)).collect();
        *id = installation::narrow(&mut devices, booted);
        let members = mirror::members(&devices);
        if !members.is_empty() {
            if mirror::awaits_member(&members, settled) && start.elapsed() < wait {
                std::thread::sleep(Duration::from_millis(LOOK_EVERY_MS));
                continue;
            }
            return mirror::start(&members).map(Some);
        }
        let encrypted = devices.iter().find(|it| it.content == Content::Encrypted(LABEL.into()));
        if let Some(device) = encrypted.filter(|_| id.is_some()) {
            return Ok(Some(device.name.clone()));
        }
        // A labelled disk may appear at any time until the timeout. A disk is formatted only once
        // the scan has settled.
        let settled = match wish {
            Wish::Disk => start.elapsed() >= wait,
            Wish::Auto => {
                // A controller is done before its disks can be read, and before their partitions.
                let is_quiet = searched.is_none_or(|at| at.elapsed().as_millis() >= PROBE_MS);
                let left = wait.saturating_sub(start.elapsed());
                scan_is_complete(&searching, left, &mut logged) && (is_quiet || left.is_zero())
            }
            _ => settled,
        };
        match choose(wish, &devices, settled) {
            Decision::Memory => return Ok(None),
            Decision::Wait => std::thread::sleep(Duration::from_millis(LOOK_EVERY_MS)),
            Decision::Mount(name) => return Ok(Some(name)),
            Decision::Refuse(why) => return Err(why.into()),
            Decision::Format(name) => {
                format(&name).map_err(|e| Error::io("format", &name, e))?;
                return Ok(Some(name));
            }
        }
    }
}

/// Whether no more disks are expected or no time is `left`. Logs once what it waits for, and again
/// if it gives up.
fn scan_is_complete(searching: &[String], left: Duration, logged: &mut bool) -> bool {
    if searching.is_empty() {
        return true;
    }
    let whom = searching.join(", ");
    if left.is_zero() {
        log!(
            "state: timed out waiting for disks on the controllers {whom}; looking for the \
             node's data only on the disks found so far"
        );
        return true;
    }
    if !std::mem::replace(logged, true) {
        let s = left.as_secs_f64().ceil();
        log!(
            "state: waiting up to {s} s for disks on the controllers {whom}; quelea.state=memory \
             skips this wait"
        );
    }
    false
}

fn format(name: &str) -> std::io::Result<()> {
    write_template(&Path::new("/dev").join(name), supports_quotas(), LABEL)?;
    log!("state: formatted the blank disk {name}");
    Ok(())
}

fn write_template(path: &Path, quota: bool, label: &str) -> std::io::Result<()> {
    // O_EXCL fails while the device is mounted or part of a volume.
    let flags = OFlags::RDWR | OFlags::EXCL | OFlags::CLOEXEC;
    let device = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    write_copies(&[(&device, 0)], quota, label)
}

/// Writes one new state file system to each of these disks, at an offset.
///
/// # Errors
/// A disk cannot be written.
pub fn format_state(places: &[(&File, u64)]) -> std::io::Result<()> {
    write_copies(places, true, LABEL)
}

fn write_copies(places: &[(&File, u64)], quota: bool, label: &str) -> std::io::Result<()> {
    let (mut uuid, mut seed) = (random()?, random()?);
    for id in [&mut uuid, &mut seed] {
        // Version 4 (RFC 9562, 5.4).
        id[6] = id[6] & 0x0f | 0x40;
        id[8] = id[8] & 0x3f | 0x80;
    }
    places.iter().try_for_each(|place| template::write(*place, quota, label, uuid, seed))
}

/// Whether the kernel can mount a file system with quotas, which needs a module.
fn supports_quotas() -> bool {
    Path::new("/sys/module/quota_v2").exists()
}

fn random() -> std::io::Result<[u8; 16]> {
    let mut bytes = [0; 16];
    rustix::rand::getrandom(&mut bytes[..], rustix::rand::GetRandomFlags::empty())?;
    Ok(bytes)
}

/// Mounts a state file system somewhere else than the state directory, and grows it.
///
/// # Errors
/// It is damaged, or the kernel refuses it.
pub fn mount_at(name: &str, point: &str) -> Result<(), Error> {
    mount(name, point).map(|(superblock, root)| grow(name, &superblock, root))
}

/// The returned descriptor of the root stays valid when PID 1 moves the mount.
fn mount(name: &str, point: &str) -> Result<(Superblock, OwnedFd), Error> {
    let device = Path::new("/dev").join(name);
    let bytes = device_bytes(&device).map_err(|e| Error::io("read", name, e))?;
    // The superblock is read again, as the disk may just have been formatted.
    let superblock = match scan::content(&device, bytes) {
        Content::Ext(SuperblockProbe::Ours(superblock)) => superblock,
        Content::Ext(SuperblockProbe::Broken(damage)) => {
            return Err(Refusal::Damaged { name: name.to_owned(), damage }.into());
        }
        _ => return Err(Error::Changed { name: name.to_owned() }),
    };
    if superblock.replay {
        log!("state: disk {name} was not cleanly unmounted; replaying its journal");
    }
    let _ = std::fs::create_dir_all(point);
    let flags = MountFlags::NOATIME | MountFlags::NODEV | MountFlags::NOSUID;
    // Without `prjquota`, usage is counted but limits are not enforced.
    let options =
        if superblock.quota { c"errors=remount-ro,prjquota" } else { c"errors=remount-ro" };
    let mount = |device: &Path| rustix::mount::mount(device, point, "ext4", flags, options);
    let mounted =
        if point == STAGE { through_mapper(&device, bytes, mount) } else { mount(&device) };
    mounted.map_err(|e| {
        if superblock.quota && !supports_quotas() {
            Error::NoQuotaModule { name: name.to_owned(), error: e.into() }
        } else {
            Error::io("mount", name, e)
        }
    })?;
    let refuse = |why: Error| {
        let _ = rustix::mount::unmount(point, UnmountFlags::NOFOLLOW);
        Err(why)
    };
    match rustix::fs::statvfs(point) {
        Ok(stat) if stat.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY) => {
            return refuse(Error::MountedReadOnly { name: name.to_owned() });
        }
        Ok(stat) if usable_bytes(&stat) < FREE_BYTES_MIN => {
            let mib = stat.f_blocks.saturating_mul(stat.f_frsize) >> 20;
            let room = device_bytes(&device).unwrap_or(0).saturating_sub(superblock.bytes);
            if room < GROW_BYTES_MIN {
                return refuse(Error::Full { name: name.to_owned(), mib });
            }
        }
        Ok(_) => {}
        Err(e) => return refuse(Error::io("read the free space of", name, e)),
    }
    let _ = rustix::fs::chmod(point, Mode::from_raw_mode(0o700));
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    match rustix::fs::open(point, flags, Mode::empty()) {
        Ok(root) => Ok((superblock, root)),
        Err(e) => Err(Error::io("open", name, e)),
    }
}

/// Mounts a disk through a mapped device, which allows snapshots (ADR 035) and ends with the mount.
/// An image without the device mapper mounts the disk itself.
fn through_mapper<T>(disk: &Path, bytes: u64, mount: impl Fn(&Path) -> T) -> T {
    super::coldplug::Coldplug::open().modprobe("dm_mod");
    let device = blockdev::MappedDevice(blockdev::STATE_DEVICE.into());
    let mounted =
        device.set_table(&[blockdev::Target::linear(disk, 0, bytes)]).map(|it| mount(&it));
    let _ = device.remove_when_closed();
    mounted.unwrap_or_else(|_| mount(disk))
}

/// The space that root can still write, which includes the reserved blocks. It excludes the
/// kernel's own reserve of 2 % or 4096 blocks (`ext4_calculate_resv_clusters`).
fn usable_bytes(stat: &rustix::fs::StatVfs) -> u64 {
    let kept = (stat.f_blocks / 50).min(4096);
    stat.f_bfree.saturating_sub(kept).saturating_mul(stat.f_frsize)
}

fn device_bytes(device: &Path) -> std::io::Result<u64> {
    use std::io::Seek as _;
    File::open(device)?.seek(std::io::SeekFrom::End(0))
}

/// Grows the mounted file system to the size of its disk.
fn grow(name: &str, superblock: &Superblock, root: OwnedFd) {
    let Ok(bytes) = device_bytes(&Path::new("/dev").join(name)) else { return };
    if bytes.saturating_sub(superblock.bytes) < GROW_BYTES_MIN {
        return;
    }
    let start = Instant::now();
    let grown = sys::ext4_resize(&root, bytes / u64::from(superblock.block_bytes));
    let (from, to, ms) = (superblock.bytes >> 20, bytes >> 20, start.elapsed().as_millis());
    match grown {
        Ok(()) => log!("state: file system on {name} grown from {from} to {to} MiB in {ms} ms"),
        Err(e) => log!("state: cannot grow the file system on {name} from {from} to {to} MiB: {e}"),
    }
}

#[cfg(test)]
mod tests;
