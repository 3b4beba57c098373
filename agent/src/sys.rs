//! Calls that need `unsafe`.

#![allow(unsafe_code)]

/// Limits glibc's malloc to one arena. By default it makes one per thread, and `malloc_trim` leaves
/// the top of each but the first at its high-water mark. Call it before the first thread starts.
pub(crate) fn share_heap() {
    #[cfg(target_env = "gnu")]
    // SAFETY: takes two numbers; glibc locks its main heap for it.
    unsafe {
        nix::libc::mallopt(nix::libc::M_ARENA_MAX, 1);
    }
}

/// Maps a part of a disk for reading.
pub(crate) fn map(disk: &std::fs::File, at: u64, len: u64) -> std::io::Result<memmap2::Mmap> {
    // SAFETY: the bytes are only copied to sockets. They are those of the default boot slot, which
    // is not written, and a disk that fails ends only the process that serves them.
    unsafe { memmap2::MmapOptions::new().offset(at).len(len as usize).map(disk) }
}

/// Whether a time server keeps the machine's clock (adjtimex(2)).
pub(crate) fn is_clock_synchronized() -> bool {
    use nix::libc::{TIME_ERROR, adjtimex, timex};
    // SAFETY: all zeroes is a valid timex, and with no modes the kernel only fills it in.
    let state = unsafe { adjtimex(&mut std::mem::zeroed::<timex>()) };
    (0..TIME_ERROR).contains(&state)
}

/// Tells the disk which blocks of a file system are free (FITRIM, linux/fs.h).
pub(crate) fn trim(root: &std::fs::File) -> nix::Result<()> {
    use std::os::fd::AsRawFd as _;
    const FITRIM: u32 = 0xc018_5879;
    // The start, the length, and the smallest extent that is worth it.
    let mut range = [0, u64::MAX, 1 << 20];
    // SAFETY: the kernel reads and writes three u64 at a pointer to three.
    let result = unsafe { nix::libc::ioctl(root.as_raw_fd(), FITRIM as _, range.as_mut_ptr()) };
    nix::errno::Errno::result(result).map(drop)
}
