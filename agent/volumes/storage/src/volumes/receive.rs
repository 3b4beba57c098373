//! Applies a stream from [`super::send`] to a directory. The sender is not trusted: no path can
//! lead out of the directory.

use std::io::{self, Read};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use compact::BTreeSet;
use fstree::with_path;

use super::destination::{Destination, OpenFile};
use super::mark;
use super::wire::{Control, Entry, Frame, Frames, Kind, malformed};
use crate::reserve;

const ENTRIES_PER_CHECK: u64 = 32;

/// Receives one pass and returns the bytes of file data.
///
/// # Errors
/// The other node broke off or sent nonsense, or the disk fails or is full.
pub fn receive(dir: &Path, from: impl Read) -> io::Result<u64> {
    apply_stream(dir, from, &mut |_| Ok(()))
}

/// Receives a pass from another node, which must leave this one's reserve free.
///
/// # Errors
/// As [`receive`].
pub fn receive_early(dir: &Path, from: impl Read) -> io::Result<u64> {
    apply_stream(dir, from, &mut reserve_guard(dir))
}

/// The sender announces its bytes, but not how many inodes it needs.
fn reserve_guard(dir: &Path) -> impl FnMut(&Entry) -> io::Result<()> {
    let mut entries = 0_u64;
    move |_| {
        entries += 1;
        match entries.is_multiple_of(ENTRIES_PER_CHECK) {
            true => reserve::check(dir, 0).map_err(io::Error::other),
            false => Ok(()),
        }
    }
}

/// Receives the final pass and removes volumes that it does not mention; the pod creates those as
/// new volumes.
///
/// # Errors
/// As [`receive`].
pub fn receive_last(dir: &Path, from: impl Read) -> io::Result<u64> {
    let mut unused = BTreeSet::from_iter(mark::Disk::names(&mark::Real, dir));
    unused.retain(|name| !name.starts_with('.'));
    let mut guard = reserve_guard(dir);
    let mut note = |entry: &Entry| {
        unused.retain(|name| entry.kind != Kind::Dir || entry.path != name.as_bytes());
        guard(entry)
    };
    let bytes = apply_stream(dir, from, &mut note)?;
    for path in unused.iter().map(|name| dir.join(name)).filter(|path| path.exists()) {
        std::fs::remove_dir(path)?;
    }
    Ok(bytes)
}

/// Shows each entry to `note`, and returns the bytes of file data.
fn apply_stream(
    dir: &Path,
    mut from: impl Read,
    note: &mut dyn FnMut(&Entry) -> io::Result<()>,
) -> io::Result<u64> {
    let corrupt = |what| malformed(&format!("volume transfer failed on corrupt data: {what}"));
    let mut destination = Destination::open(dir)?;
    let mut frames = Frames::new(&mut from as &mut dyn Read);
    let mut open: Option<OpenFile> = None;
    let (mut last_path, mut received) = (Vec::new(), 0);
    loop {
        let control = match frames.next()? {
            Frame::Control(control) => control,
            Frame::Data { offset, bytes } => {
                let open = open.as_ref().ok_or_else(|| corrupt("data without a file header"))?;
                received += bytes.len() as u64;
                open.file.write_all_at(bytes, offset).map_err(|it| with_path(&last_path, it))?;
                continue;
            }
        };
        if let Some(complete) = open.take() {
            complete.finish().map_err(|error| with_path(&last_path, error))?;
        }
        let entry = match control {
            Control::Entry(entry) => entry,
            Control::Nested { shared, entry } => {
                let start = last_path.get(..shared).ok_or_else(|| corrupt("incomplete path"))?;
                Entry { path: [start, &entry.path].concat(), ..entry }
            }
            Control::Gone { path } => {
                destination.remove(&path).map_err(|error| with_path(&path, error))?;
                continue;
            }
            Control::End => return destination.settle().map(|()| received),
        };
        note(&entry)?;
        last_path.clone_from(&entry.path);
        open = destination.make(entry).map_err(|error| with_path(&last_path, error))?;
    }
}
