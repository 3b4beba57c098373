//! Notes which parts of an ext4 file system's disk are written, by the tracepoint `block_bio_queue`
//! in a trace buffer of its own. It sees every kind of write: buffered, direct and through mmap.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader};
use std::ops::Range;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use rustix::fs::{Mode, OFlags, major, minor};
use rustix::mount::{self, FsMountFlags, FsOpenFlags, MountAttrFlags};

use crate::sys::{self, Extent};

const INSTANCE_PREFIX: &str = "quelea-writes-";
/// Tracing is on while both files read 1. Tools like `trace-cmd reset` clear them in every buffer.
const SWITCHES: [&str; 2] = ["tracing_on", "events/block/block_bio_queue/enable"];
const SECTOR_BYTES: u64 = 512;
const CHUNK_BYTES: u64 = 16 << 10;
/// With this buffer for each CPU, that keeps up with 200,000 writes a second on one of them.
const READ_INTERVAL: Duration = Duration::from_millis(20);
const BUFFER_KIB: &str = "256";
/// The time for a traced write to reach the disk's queue, and then for that queue to be empty once.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// These kernels do not trace a write that a cgroup has throttled.
const INCOMPLETE_KERNELS: [&str; 4] = ["5.18.", "5.19.", "6.0.", "6.2."];
/// `FS_JOURNAL_DATA_FL` and `FS_DAX_FL`: the data does not go straight to its blocks.
const UNTRACED_FLAGS: u32 = 0x4000 | 0x0200_0000;
/// `FIEMAP_EXTENT_LAST` and `FIEMAP_EXTENT_MERGED`.
const PLAIN_EXTENT_FLAGS: u32 = 0x1001;

/// A set of a disk's chunks.
#[derive(Clone, Debug, Default)]
struct Chunks {
    bits: HashMap<u64, u64>,
    /// The kernel has dropped events, so any chunk may be among them.
    is_unknown: bool,
}

fn chunks(bytes: &Range<u64>) -> Range<u64> {
    bytes.start / CHUNK_BYTES..bytes.end.div_ceil(CHUNK_BYTES)
}

impl Chunks {
    /// Takes a line like `block_bio_queue: 254,0 WS 2048 + 8 [postgres]`.
    fn add(&mut self, line: &[u8]) {
        // A program's name may have a line break, and has at most 15 bytes.
        if line.len() <= 16 {
            return;
        }
        let text = String::from_utf8_lossy(line);
        let mut numbers = text.split(' ').skip(3).step_by(2).map_while(|it| it.parse::<u64>().ok());
        let Some((sector, count)) = numbers.next().zip(numbers.next()) else {
            self.is_unknown = true;
            return;
        };
        // A flush has no sectors, and its position means nothing.
        if count == 0 {
            return;
        }
        for chunk in chunks(&(sector * SECTOR_BYTES..(sector + count) * SECTOR_BYTES)) {
            *self.bits.entry(chunk / 64).or_default() |= 1 << (chunk % 64);
        }
    }

    fn overlaps(&self, bytes: &Range<u64>) -> bool {
        let mut word = (u64::MAX, 0);
        self.is_unknown
            || chunks(bytes).any(|chunk| {
                if word.0 != chunk / 64 {
                    word = (chunk / 64, self.bits.get(&(chunk / 64)).copied().unwrap_or(0));
                }
                word.1 >> (chunk % 64) & 1 == 1
            })
    }
}

/// A private mount of tracefs, and the path of its trace buffers.
fn instances() -> io::Result<(OwnedFd, PathBuf)> {
    let context = mount::fsopen("tracefs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    mount::fsconfig_create(&context)?;
    let root = mount::fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
    let path = format!("/proc/self/fd/{}/instances", root.as_raw_fd());
    Ok((root, path.into()))
}

/// Removes the buffers of processes that were killed. The kernel keeps those that have a reader.
pub fn remove_unused() {
    let Ok((_mount, dir)) = instances() else { return };
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(INSTANCE_PREFIX) {
            let _ = fs::remove_dir(entry.path());
        }
    }
}

#[derive(Debug)]
struct Instance {
    dir: PathBuf,
    _mount: OwnedFd,
}

impl Drop for Instance {
    fn drop(&mut self) {
        // Otherwise `remove_unused` does it.
        let _ = fs::remove_dir(&self.dir);
    }
}

#[derive(Debug)]
struct Trace {
    pipe: BufReader<File>,
    /// Those of this round, and those of this one and the one before.
    new: Chunks,
    recent: Chunks,
    instance: Instance,
}

impl Trace {
    fn catch_up(&mut self) {
        let is_on = |dir: &Path, file| read(dir.join(file)).is_ok_and(|text| text == "1");
        if !self.read_events() || !SWITCHES.iter().all(|file| is_on(&self.instance.dir, file)) {
            (self.new.is_unknown, self.recent.is_unknown) = (true, true);
        }
    }

    /// Returns whether it has read all that are waiting.
    fn read_events(&mut self) -> bool {
        let mut line = Vec::new();
        loop {
            match self.pipe.read_until(b'\n', &mut line) {
                Ok(1..) => [&mut self.new, &mut self.recent].map(|set| set.add(&line)),
                Ok(0) => return false,
                Err(error) => return error.kind() == io::ErrorKind::WouldBlock && line.is_empty(),
            };
            line.clear();
        }
    }
}

fn lock(trace: &Mutex<Trace>) -> MutexGuard<'_, Trace> {
    trace.lock().unwrap_or_else(PoisonError::into_inner)
}

fn read(path: impl AsRef<Path>) -> io::Result<String> {
    Ok(fs::read_to_string(path)?.trim().to_owned())
}

/// The writes to one file system's disk, in rounds. Tracing ends when it is dropped.
#[derive(Debug)]
pub struct WriteLog {
    trace: Arc<Mutex<Trace>>,
    device: u64,
    sysfs: PathBuf,
    /// The start of its partition. Events count from the start of the disk.
    offset: u64,
}

impl WriteLog {
    /// Begins to trace the file system of `dir`, and checks with a temporary file that this works.
    ///
    /// # Errors
    /// It is no ext4 that writes data in place, or the kernel cannot trace it.
    pub fn start(dir: &Path) -> io::Result<Self> {
        let unsupported = || io::Error::from(io::ErrorKind::Unsupported);
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        let probe = File::from(rustix::fs::open(dir, flags, Mode::RUSR)?);
        let (device, inode) = fs::metadata(dir).map(|it| (it.dev(), it.ino()))?;
        let sysfs =
            fs::canonicalize(format!("/sys/dev/block/{}:{}", major(device), minor(device)))?;
        let name = sysfs.file_name().ok_or_else(unsupported)?;
        let options = read(Path::new("/proc/fs/ext4").join(name).join("options"))?;
        let release = read("/proc/sys/kernel/osrelease")?;
        if options.lines().any(|it| ["data=journal", "dax", "dax=always"].contains(&it))
            || INCOMPLETE_KERNELS.iter().any(|it| release.starts_with(it))
        {
            return Err(unsupported());
        }
        let number = |text: &str| text.parse::<u64>().map_err(|_| unsupported());
        let (disk, offset) = match read(sysfs.join("start")) {
            Ok(sector) => (read(sysfs.join("../dev"))?, number(&sector)? * SECTOR_BYTES),
            Err(_) => (read(sysfs.join("dev"))?, 0),
        };
        let (high, low) = disk.split_once(':').ok_or_else(unsupported)?;
        let trace = open(&format!("{device}-{inode}"), number(high)? << 20 | number(low)?)?;
        let log = Self { trace, device, sysfs, offset };
        probe.write_all_at(&[1; 4096], 0)?;
        let first = log.extents(&probe)?.pop().ok_or_else(unsupported)?.on_disk;
        let is_seen = log.is_written(&(first..first + 1)) && !lock(&log.trace).recent.is_unknown;
        is_seen.then_some(log).ok_or_else(unsupported)
    }

    /// Forgets the writes of the round before the last. The caller then reads all that
    /// [is written](Self::is_written); a write that is still under way counts in the next round
    /// too.
    pub fn begin_round(&self, is_last: bool) {
        let mut trace = lock(&self.trace);
        trace.catch_up();
        trace.recent = std::mem::take(&mut trace.new);
        drop(trace);
        if !is_last && !self.settles() {
            let mut trace = lock(&self.trace);
            trace.new = trace.recent.clone();
        }
    }

    fn settles(&self) -> bool {
        thread::sleep(SETTLE_TIME);
        (0..1000).any(|_| {
            thread::sleep(SETTLE_TIME / 1000);
            read(self.sysfs.join("inflight")).is_ok_and(|counts| counts.ends_with(" 0"))
        })
    }

    /// Writes a file's cached changes, and returns the extents whose every change is traced.
    pub fn extents(&self, file: &File) -> io::Result<Vec<Extent>> {
        let (mut all, stat) = (Vec::new(), file.metadata()?);
        if stat.dev() != self.device
            || rustix::fs::ioctl_getflags(file)?.bits() & UNTRACED_FLAGS != 0
        {
            return Ok(all);
        }
        let mut from = 0;
        while from < stat.len() {
            let more = sys::extents_from(file, from, from == 0)?;
            let end = more.last().map_or(u64::MAX, |last| last.in_file + last.bytes);
            let is_plain = |it: &Extent| it.flags & !PLAIN_EXTENT_FLAGS == 0 && it.in_file >= from;
            all.extend(more.into_iter().filter(is_plain));
            from = end;
        }
        lock(&self.trace).catch_up();
        Ok(all)
    }

    /// Whether these bytes of the file system may have been written in this round or the last.
    #[must_use]
    pub fn is_written(&self, bytes: &Range<u64>) -> bool {
        lock(&self.trace).recent.overlaps(&(bytes.start + self.offset..bytes.end + self.offset))
    }
}

/// `disk` is the kernel's own number of the device.
fn open(name: &str, disk: u64) -> io::Result<Arc<Mutex<Trace>>> {
    let (mount, all) = instances()?;
    let dir = all.join([INSTANCE_PREFIX, name].concat());
    let _ = fs::remove_dir(&dir);
    fs::create_dir(&dir)?;
    let instance = Instance { dir: dir.clone(), _mount: mount };
    let pipe =
        File::options().read(true).custom_flags(libc::O_NONBLOCK).open(dir.join("trace_pipe"))?;
    // A discard only hits blocks that belong to no file.
    let filter = format!("dev == {disk} && !(rwbs ~ \"R*\") && !(rwbs ~ \"D*\")");
    for (file, text) in [
        ("buffer_size_kb", BUFFER_KIB),
        ("options/context-info", "0"),
        // A new buffer inherits the host's options. Without this one, it drops events in silence.
        ("options/overwrite", "1"),
        ("events/block/block_bio_queue/filter", &filter),
        ("events/block/block_bio_queue/enable", "1"),
    ] {
        fs::write(dir.join(file), text)?;
    }
    let (pipe, (new, recent)) = (BufReader::new(pipe), Default::default());
    let trace = Arc::new(Mutex::new(Trace { pipe, new, recent, instance }));
    let own = Arc::downgrade(&trace);
    thread::Builder::new().name("disk-writes".into()).spawn(move || {
        while own.upgrade().map(|trace| lock(&trace).catch_up()).is_some() {
            thread::sleep(READ_INTERVAL);
        }
    })?;
    Ok(trace)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_marks_its_chunks_and_a_lost_event_marks_all() {
        let mut set = Chunks::default();
        set.add(b"block_bio_queue: 254,0 WS 2040 + 16 [a 7 b 9\n");
        set.add(b"c]\n");
        set.add(b"block_bio_queue: 254,0 FWS 18446744073709551615 + 0 [jbd2/vda-8]\n");
        let marked = |set: &Chunks| {
            Vec::from_iter(
                (0..99).filter(|it| set.overlaps(&(it * CHUNK_BYTES..it * CHUNK_BYTES + 1))),
            )
        };
        assert_eq!(marked(&set), [63, 64]);
        set.add(b"CPU:1 [LOST 12 EVENTS]\n");
        assert_eq!(marked(&set).len(), 99);
    }

    /// An ext4 of its own, on which nothing else writes.
    struct Disk(PathBuf);

    impl Disk {
        fn sh(&self, script: &str) {
            let mut sh = std::process::Command::new("sh");
            let output = sh.args(["-ec", script]).current_dir(&self.0).output().unwrap();
            assert!(output.status.success(), "{script}: {output:?}");
        }
    }

    impl Drop for Disk {
        fn drop(&mut self) {
            self.sh("umount -l disk; rm -r \"$PWD\"");
        }
    }

    #[test]
    fn every_block_counts_as_written_once_tracing_was_stopped_or_has_lost_events() {
        skip::unless_root();
        skip::unless_installed(&["mkfs.ext4"]);
        let disk = Disk(scratch::temp_dir("write-log"));
        disk.sh("mkfs.ext4 -qb 4096 image 200M; mkdir disk; mount -o loop image disk");
        let beyond_the_disk = 1 << 40..(1 << 40) + 1;
        for switch in SWITCHES.map(Some).into_iter().chain([None]) {
            let log = WriteLog::start(&disk.0.join("disk")).unwrap();
            assert!(!log.is_written(&beyond_the_disk));
            let trace = lock(&log.trace);
            match switch {
                Some(file) => fs::write(trace.instance.dir.join(file), "0").unwrap(),
                // The lock keeps the reader out, so the buffer overflows.
                None => {
                    fs::write(trace.instance.dir.join("buffer_size_kb"), "8").unwrap();
                    disk.sh("dd if=/dev/zero of=disk/file bs=4k count=9999 oflag=direct");
                }
            }
            drop(trace);
            log.begin_round(true);
            assert!(log.is_written(&beyond_the_disk), "{switch:?}");
            // Its thread may still have the buffer, whose name the next one needs.
            let dir = lock(&log.trace).instance.dir.file_name().unwrap().to_owned();
            drop(log);
            let (_mount, all) = instances().unwrap();
            while all.join(&dir).exists() {
                thread::sleep(READ_INTERVAL);
            }
        }
    }
}
