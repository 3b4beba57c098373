//! Reads a file's data without its holes, and its extended attributes.

use std::fs::File;
use std::io::{self, Read as _};
use std::ops::Range;
use std::os::fd::BorrowedFd;

use rustix::fs::SeekFrom;
use rustix::io::Errno;

/// The kernel's limit for a list of attribute names, and for one value.
const XATTR_BYTES_MAX: usize = 64 << 10;
/// All attributes of one file.
const ATTRIBUTES_BYTES_MAX: usize = 1 << 20;

/// The first region with data in a part of a file. It moves the file's position.
pub fn next_data(file: &File, within: Range<u64>) -> io::Result<Option<Range<u64>>> {
    if within.is_empty() {
        return Ok(None);
    }
    let region = rustix::fs::seek(file, SeekFrom::Data(within.start))
        .and_then(|start| Ok((start, rustix::fs::seek(file, SeekFrom::Hole(start))?)));
    match region {
        // A hole may be punched between the two calls, and the caller must still advance.
        Ok((start, end)) if start < within.end => Ok(Some(start..end.clamp(start + 1, within.end))),
        Ok(_) | Err(Errno::NXIO) => Ok(None),
        Err(Errno::INVAL | Errno::OPNOTSUPP) => Ok(Some(within)),
        Err(errno) => Err(errno.into()),
    }
}

/// Copies a file's present length into an empty file. Holes stay holes.
pub fn copy_data(from: &File, mut to: &File) -> io::Result<()> {
    let (mut offset, bytes) = (0, from.metadata()?.len());
    while let Some(data) = next_data(from, offset..bytes)? {
        for file in [from, to] {
            rustix::fs::seek(file, SeekFrom::Start(data.start))?;
        }
        io::copy(&mut from.take(data.end - data.start), &mut to)?;
        offset = data.end;
    }
    if offset < bytes { to.set_len(bytes) } else { Ok(()) }
}

/// The names and values of extended attributes; none on a file system without them.
pub fn attributes(fd: BorrowedFd<'_>) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
    // Most files have none, and need no buffers.
    if matches!(rustix::fs::flistxattr(fd, &mut [0_u8; 1]), Ok(0) | Err(Errno::OPNOTSUPP)) {
        return Ok(Vec::new());
    }
    let (mut names, mut value) = (vec![0; XATTR_BYTES_MAX], vec![0; XATTR_BYTES_MAX]);
    let len = rustix::fs::flistxattr(fd, &mut names)?;
    let (mut attributes, mut bytes) = (Vec::new(), 0);
    for name in names[..len].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        let len = match rustix::fs::fgetxattr(fd, name, &mut value) {
            Err(Errno::NODATA) => continue,
            len => len?,
        };
        bytes += len;
        if bytes > ATTRIBUTES_BYTES_MAX {
            return Err(io::Error::other("its extended attributes exceed 1 MiB; remove some"));
        }
        attributes.push((name.to_vec(), value[..len].to_vec()));
    }
    Ok(attributes)
}
