//! The ioctls of loop devices (loop(4)) and of the device mapper (linux/dm-ioctl.h).

#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;

const LOOP_SET_CAPACITY: u32 = 0x4C07;
const LOOP_CONFIGURE: u32 = 0x4C0A;
const LOOP_CTL_GET_FREE: u32 = 0x4C82;
const LO_FLAGS_AUTOCLEAR: u32 = 4;
const LO_FLAGS_DIRECT_IO: u32 = 16;
/// Another process may take a free loop device between the two ioctls.
const LOOP_TRIES_MAX: usize = 32;

/// The argument of an ioctl, as bytes. It is larger than each structure that is passed in it.
#[repr(C, align(8))]
pub(crate) struct Buffer(pub(crate) [u8; Buffer::BYTES]);

impl Buffer {
    pub(crate) const BYTES: usize = 1024;

    pub(crate) fn put(&mut self, offset: usize, bytes: &[u8]) {
        self.0[offset..offset + bytes.len()].copy_from_slice(bytes);
    }
}

fn ioctl(file: &File, request: u32, argument: &mut Buffer) -> io::Result<i32> {
    // SAFETY: every request of this module takes no argument, or a structure without pointers that
    // fits the buffer. The device mapper uses as many bytes as `data_size`, which `mapper` sets.
    let result =
        unsafe { libc::ioctl(file.as_raw_fd(), request as libc::Ioctl, &raw mut *argument) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

pub(crate) fn open_rw(path: impl AsRef<std::path::Path>) -> io::Result<File> {
    File::options().read(true).write(true).open(path)
}

/// Attaches a file to a free loop device, which ends with its last user. It bypasses the page
/// cache, so that a failing disk fails the write that it loses.
pub(crate) fn attach_loop(file: &File) -> io::Result<(File, PathBuf)> {
    let control = open_rw("/dev/loop-control")?;
    // struct loop_config: the descriptor, then struct loop_info64 with its flags.
    let mut config = Buffer([0; Buffer::BYTES]);
    config.put(0, &file.as_raw_fd().to_ne_bytes());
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
pub(crate) fn grow_loop(device: &File) -> io::Result<()> {
    ioctl(device, LOOP_SET_CAPACITY, &mut Buffer([0; Buffer::BYTES])).map(drop)
}

/// The size of struct dm_ioctl.
pub(crate) const MAPPER_HEADER_BYTES: usize = 312;

/// Sends a command to the device mapper. `buffer` has a struct dm_ioctl, and gets the answer.
pub(crate) fn mapper(command: u8, buffer: &mut Buffer) -> io::Result<()> {
    // The interface's major version, and the buffer's size.
    buffer.put(0, &4_u32.to_ne_bytes());
    buffer.put(12, &(Buffer::BYTES as u32).to_ne_bytes());
    buffer.put(16, &(MAPPER_HEADER_BYTES as u32).to_ne_bytes());
    // _IOWR(0xfd, command, struct dm_ioctl)
    let request = 0xC000_FD00 | (MAPPER_HEADER_BYTES as u32) << 16 | u32::from(command);
    ioctl(&open_rw("/dev/mapper/control")?, request, buffer).map(drop)
}
