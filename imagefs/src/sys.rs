//! Memory that is shared with a sandbox process, and Linux's own system calls.

#![allow(unsafe_code)]

#[cfg(target_os = "linux")]
mod linux;

use std::fs::File;
use std::os::fd::AsRawFd;

use rustix::io::Errno;

#[cfg(target_os = "linux")]
pub(crate) use self::linux::*;

fn last_errno() -> Errno {
    Errno::from_io_error(&std::io::Error::last_os_error()).unwrap_or(Errno::IO)
}

/// A mapping that another process may write at any time. Unless that process is trusted, it is only
/// copied from and to, never borrowed.
pub(crate) struct SharedMemory {
    start: *mut u8,
    length: usize,
}

impl SharedMemory {
    /// Creates the file to be mapped. Its size is sealed, so the peer cannot cause a SIGBUS.
    #[cfg(target_os = "linux")]
    pub(crate) fn create_file(length: usize) -> std::io::Result<File> {
        use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};

        let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
        let file = File::from(memfd_create("quelea-decompress", flags)?);
        file.set_len(length as u64)?;
        fcntl_add_seals(&file, SealFlags::SHRINK | SealFlags::GROW | SealFlags::SEAL)?;
        Ok(file)
    }

    /// Only nodes have a sandbox.
    #[cfg(not(target_os = "linux"))]
    pub(crate) fn create_file(_: usize) -> std::io::Result<File> {
        Err(std::io::ErrorKind::Unsupported.into())
    }

    /// Maps a file that [`create_file`](Self::create_file) made with this length.
    pub(crate) fn map(file: &File, length: usize) -> Result<SharedMemory, Errno> {
        let (access, fd) = (libc::PROT_READ | libc::PROT_WRITE, file.as_raw_fd());
        // SAFETY: the kernel chooses an unused address, so no existing memory is affected.
        let start =
            unsafe { libc::mmap(std::ptr::null_mut(), length, access, libc::MAP_SHARED, fd, 0) };
        if start == libc::MAP_FAILED {
            return Err(last_errno());
        }
        Ok(SharedMemory { start: start.cast(), length })
    }

    pub(crate) fn read(&self, offset: usize, out: &mut [u8]) {
        assert!(offset <= self.length && out.len() <= self.length - offset);
        // SAFETY: the range is within the mapping, which `out` cannot overlap. A concurrent write
        // by the peer only changes which bytes are copied, and all values are valid.
        unsafe { self.start.add(offset).copy_to_nonoverlapping(out.as_mut_ptr(), out.len()) };
    }

    pub(crate) fn write(&mut self, offset: usize, bytes: &[u8]) {
        assert!(offset <= self.length && bytes.len() <= self.length - offset);
        // SAFETY: the range is within the mapping, which `bytes` cannot overlap.
        unsafe { self.start.add(offset).copy_from_nonoverlapping(bytes.as_ptr(), bytes.len()) };
    }

    /// # Safety
    /// No other process or mapping may access the range while it is borrowed.
    pub(crate) unsafe fn slice(&mut self, offset: usize, length: usize) -> &mut [u8] {
        assert!(offset <= self.length && length <= self.length - offset);
        // SAFETY: the range is within the mapping, and the caller has it to itself.
        unsafe { std::slice::from_raw_parts_mut(self.start.add(offset), length) }
    }
}

impl Drop for SharedMemory {
    fn drop(&mut self) {
        // SAFETY: this value owns the mapping, and no reference into it exists.
        unsafe { libc::munmap(self.start.cast(), self.length) };
    }
}

/// Returns free heap memory to the kernel; glibc would keep it.
pub fn trim_heap() {
    #[cfg(target_env = "gnu")]
    // SAFETY: malloc_trim takes no pointer and leaves allocated memory alone.
    unsafe {
        libc::malloc_trim(0);
    }
}
