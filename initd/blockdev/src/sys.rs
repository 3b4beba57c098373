//! The ioctls of disks, ext4, loop devices (loop(4)) and the device mapper (linux/dm-ioctl.h).

#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

const BLKRRPART: u32 = 0x125F;
const SG_IO: u32 = 0x2285;
const SCSI_TIMEOUT_MS: u32 = 120_000;
const FS_IOC_FIEMAP: u32 = 0xC020_660B;
const EXT4_IOC_CHECKPOINT: u32 = 0x4004_662B;
const LOOP_SET_CAPACITY: u32 = 0x4C07;
const LOOP_CONFIGURE: u32 = 0x4C0A;
const LOOP_CTL_GET_FREE: u32 = 0x4C82;
const LO_FLAGS_AUTOCLEAR: u32 = 4;
const LO_FLAGS_DIRECT_IO: u32 = 16;
/// Another process may take a free loop device between the two ioctls.
const LOOP_TRIES_MAX: usize = 32;
/// One call lists this many extents; ext4's have up to 128 MiB each.
const EXTENTS_MAX: usize = 2048;
/// The size of struct dm_ioctl.
pub(crate) const MAPPER_HEADER_BYTES: usize = 312;

/// The argument of an ioctl, as bytes. It is larger than each structure of a fixed size.
pub(crate) struct Buffer(Vec<u8>);

impl Buffer {
    pub(crate) fn new() -> Self {
        Self(vec![0; 1024])
    }

    pub(crate) fn put(&mut self, offset: usize, bytes: &[u8]) {
        self.0.resize(self.0.len().max(offset + bytes.len()), 0);
        self.0[offset..offset + bytes.len()].copy_from_slice(bytes);
    }

    /// Zeros beyond its end.
    pub(crate) fn get<const N: usize>(&self, offset: usize) -> [u8; N] {
        self.0.get(offset..).and_then(<[u8]>::first_chunk).copied().unwrap_or([0; N])
    }

    pub(crate) fn text(&self, offset: usize) -> String {
        let bytes = self.0.iter().skip(offset).take_while(|byte| **byte != 0);
        bytes.map(|byte| char::from(*byte)).collect()
    }
}

fn ioctl(file: &File, request: u32, argument: &mut Buffer) -> io::Result<i32> {
    // SAFETY: every request of this module takes no argument, or a structure without pointers that
    // fits the buffer. `mapper` and `extents` tell the kernel how long theirs is.
    let result =
        unsafe { libc::ioctl(file.as_raw_fd(), request as libc::Ioctl, argument.0.as_mut_ptr()) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

/// Runs a SCSI command. Returns the status of the disk, and that of the transport.
pub(crate) fn scsi(
    disk: &File,
    command: &[u8],
    transfer: crate::scsi::Transfer,
    data: &mut [u8],
    sense: &mut [u8; 32],
) -> io::Result<(u8, u16)> {
    // struct sg_io_hdr.
    let mut header = Buffer::new();
    header.put(0, [i32::from(b'S'), transfer as i32].map(i32::to_ne_bytes).as_flattened());
    header.put(8, &[command.len() as u8, sense.len() as u8]);
    header.put(12, &(data.len() as u32).to_ne_bytes());
    let pointers = [data.as_mut_ptr(), command.as_ptr().cast_mut(), sense.as_mut_ptr()];
    header.put(16, pointers.map(|it| it.expose_provenance().to_ne_bytes()).as_flattened());
    header.put(40, &SCSI_TIMEOUT_MS.to_ne_bytes());
    // SAFETY: the header points to three buffers that outlive the call, and has no length above
    // theirs. The kernel only reads the command.
    if unsafe { libc::ioctl(disk.as_raw_fd(), SG_IO as libc::Ioctl, header.0.as_mut_ptr()) } < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok((header.get::<1>(64)[0], u16::from_ne_bytes(header.get(68))))
}

/// Opens an existing file or device for reading and writing.
pub fn open_rw(path: impl AsRef<Path>) -> io::Result<File> {
    File::options().read(true).write(true).open(path)
}

/// Has the kernel read a disk's partition table again.
pub fn reread_partitions(disk: &File) -> io::Result<()> {
    ioctl(disk, BLKRRPART, &mut Buffer::new()).map(drop)
}

/// Writes all that is in the journal of a file's ext4 to its place, so that no mount replays it.
pub fn empty_journal(file: &File) -> io::Result<()> {
    match ioctl(file, EXT4_IOC_CHECKPOINT, &mut Buffer::new()) {
        // It has no journal.
        Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(()),
        result => result.map(drop),
    }
}

/// Attaches a file to a free loop device, which ends with its last user. It bypasses the page
/// cache, unless `sector_bytes` is given and is less than the disk's.
pub fn attach_loop(file: &File, sector_bytes: Option<u32>) -> io::Result<(File, PathBuf)> {
    let control = open_rw("/dev/loop-control")?;
    // struct loop_config: the descriptor, the sector size, then struct loop_info64 with its flags.
    let mut config = Buffer::new();
    config.put(0, &file.as_raw_fd().to_ne_bytes());
    config.put(4, &sector_bytes.unwrap_or(0).to_ne_bytes());
    config.put(60, &(LO_FLAGS_AUTOCLEAR | LO_FLAGS_DIRECT_IO).to_ne_bytes());
    for _ in 0..LOOP_TRIES_MAX {
        let number = ioctl(&control, LOOP_CTL_GET_FREE, &mut config)?;
        let path = PathBuf::from(format!("/dev/loop{number}"));
        let device = open_rw(&path)?;
        match ioctl(&device, LOOP_CONFIGURE, &mut config) {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {}
            result => return result.map(|_| (device, path)),
        }
    }
    Err(io::ErrorKind::ResourceBusy.into())
}

/// Has a loop device follow the size of its file.
pub fn grow_loop(device: &File) -> io::Result<()> {
    ioctl(device, LOOP_SET_CAPACITY, &mut Buffer::new()).map(drop)
}

/// Sends a command to the device mapper. `buffer` has a struct dm_ioctl, and gets the answer.
pub(crate) fn mapper(command: u8, buffer: &mut Buffer) -> io::Result<()> {
    // The interface's major version, and the buffer's size.
    buffer.put(0, &4_u32.to_ne_bytes());
    buffer.put(12, &(buffer.0.len() as u32).to_ne_bytes());
    buffer.put(16, &(MAPPER_HEADER_BYTES as u32).to_ne_bytes());
    // _IOWR(0xfd, command, struct dm_ioctl)
    let request = 0xC000_FD00 | (MAPPER_HEADER_BYTES as u32) << 16 | u32::from(command);
    ioctl(&open_rw("/dev/mapper/control")?, request, buffer).map(drop)
}

/// A run of a file's blocks, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Extent {
    pub in_file: u64,
    pub on_disk: u64,
    pub bytes: u64,
    /// The `FIEMAP_EXTENT_` flags of linux/fiemap.h.
    pub flags: u32,
}

/// Where the first extents of a file lie on its disk.
pub fn extents(file: &File) -> io::Result<Vec<Extent>> {
    extents_from(file, 0, false)
}

/// The same from an offset on. With `flush`, its cached changes are written first.
pub(crate) fn extents_from(file: &File, offset: u64, flush: bool) -> io::Result<Vec<Extent>> {
    // struct fiemap, and then each struct fiemap_extent.
    let start_of = |index: usize| 32 + 56 * index;
    let mut map = Buffer(vec![0; start_of(EXTENTS_MAX)]);
    map.put(0, [offset, u64::MAX].map(u64::to_ne_bytes).as_flattened());
    map.put(16, &u32::from(flush).to_ne_bytes());
    map.put(24, &(EXTENTS_MAX as u32).to_ne_bytes());
    ioctl(file, FS_IOC_FIEMAP, &mut map)?;
    let extent = |at: usize| {
        let [in_file, on_disk, bytes] = [0, 8, 16].map(|it| u64::from_ne_bytes(map.get(at + it)));
        Extent { in_file, on_disk, bytes, flags: u32::from_ne_bytes(map.get(at + 40)) }
    };
    Ok((0..u32::from_ne_bytes(map.get(20)) as usize).map(start_of).map(extent).collect())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn run(dir: &Path, script: &str) -> String {
        let output = Command::new("sh").args(["-ec", script]).current_dir(dir).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    #[test]
    fn an_emptied_journal_leaves_nothing_to_replay() {
        if !skip::root("an_emptied_journal_leaves_nothing_to_replay") {
            return;
        }
        for (features, has_journal) in [("has_journal", true), ("^has_journal", false)] {
            let dir = scratch::temp_dir("journal");
            // Without lazy initialisation, the kernel adds no transactions of its own.
            let mkfs = format!("mkfs.ext4 -q -O {features} -E lazy_itable_init=0 image 32M");
            run(&dir, &format!("{mkfs}; mkdir disk; mount -o loop image disk"));
            let file = File::create(dir.join("disk/file")).unwrap();
            run(&dir, "umount -l disk");
            file.sync_all().unwrap();
            // The image is what a power cut would leave.
            let replays = || run(&dir, "debugfs -R logdump image").contains("commit block");
            assert_eq!(replays(), has_journal);
            empty_journal(&file).unwrap();
            assert!(!replays());
            drop(file);
            std::fs::remove_dir_all(dir).unwrap();
        }
    }
}
