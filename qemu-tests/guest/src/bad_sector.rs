//! A bad sector on the state disk, until the next boot.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;

use blockdev::{MappedDevice, STATE_DEVICE, Target};

const BYTES: u64 = 4096;

/// The arguments are a file, and the position of one of its blocks.
pub(crate) fn add(args: &[OsString]) -> io::Result<()> {
    let [file, at] = args else { return Err(ErrorKind::InvalidInput.into()) };
    let at: u64 = at.to_string_lossy().parse().map_err(io::Error::other)?;
    let mut extents = blockdev::extents(&File::open(file)?)?.into_iter();
    let extent = extents.find(|it| at < it.in_file + it.bytes).ok_or(ErrorKind::NotFound)?;
    let (start, state) = (extent.on_disk + at - extent.in_file, MappedDevice(STATE_DEVICE.into()));
    let disk = blockdev::sysfs(&state.path()?).join("slaves").read_dir()?.next();
    let disk = Path::new("/dev").join(disk.ok_or(ErrorKind::NotFound)??.file_name());
    let rest = state.bytes().ok_or(ErrorKind::NotFound)? - start - BYTES;
    let bad = Target { bytes: BYTES, kind: "error".into(), options: String::new() };
    let table = [Target::linear(&disk, 0, start), bad, Target::linear(&disk, start + BYTES, rest)];
    state.set_table(&table).map(drop)
}
