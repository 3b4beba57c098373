//! Reading a log back, and following it across rotation.

use std::fs::File;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use super::Head;
use crate::error::{Error, Result};
use crate::pod::is_name;

/// Most rotated files that are looked for.
const FILES_MAX: u32 = 1000;
const CHUNK_BYTES: usize = 64 << 10;
/// The search for rotated files ends after this many missing numbers.
const HOLES_MAX: u32 = 2;

/// A read position in a container's log, which need not exist yet.
#[derive(Debug)]
pub struct Tail {
    path: PathBuf,
    part: Option<Part>,
    offset: u64,
    /// Bytes that were rotated away unread and not yet reported.
    missed: u64,
}

/// One file of a log.
#[derive(Debug)]
struct Part {
    file: File,
    /// `None` for a file from an older version.
    head: Option<Head>,
}

impl Part {
    /// Where its lines begin.
    fn first(&self) -> u64 {
        self.head.map_or(0, |head| head.len)
    }

    fn id(&self) -> std::io::Result<(u64, u64)> {
        self.file.metadata().map(|m| (m.dev(), m.ino()))
    }
}

impl Tail {
    /// Starts at the oldest retained line of `<dir>/<container>.log`. Anything earlier is reported
    /// as missed.
    ///
    /// # Errors
    /// [`Error::Spec`] for an invalid name, [`Error::Sys`] if a file cannot be opened.
    pub fn oldest(dir: &Path, container: &str) -> Result<Self> {
        let mut tail = Self::nowhere(dir, container)?;
        tail.begin()?;
        Ok(tail)
    }

    /// At the last `lines` lines (or where the oldest begins, if there are fewer). 0 is the end.
    ///
    /// # Errors
    /// As [`oldest`](Self::oldest).
    pub fn last(dir: &Path, container: &str, lines: usize) -> Result<Self> {
        let mut tail = Self::nowhere(dir, container)?;
        let mut left = lines;
        for part in tail.parts()? {
            let (offset, found) = back(&part, left).map_err(|e| tail.fail("read", &e))?;
            left -= found.min(left);
            tail.offset = offset;
            tail.part = Some(part);
            if left == 0 {
                break;
            }
        }
        Ok(tail)
    }

    fn begin(&mut self) -> Result<()> {
        self.part = self.parts()?.pop();
        self.offset = self.part.as_ref().map_or(0, Part::first);
        self.missed = self.part.as_ref().and_then(|part| part.head).map_or(0, |head| head.before);
        Ok(())
    }

    fn nowhere(dir: &Path, container: &str) -> Result<Self> {
        if !is_name(container) {
            return Err(Error::Spec { field: "container".into(), why: "invalid container name" });
        }
        let path = dir.join(format!("{container}.log"));
        Ok(Self { path, part: None, offset: 0, missed: 0 })
    }

    fn fail(&self, op: &'static str, e: &std::io::Error) -> Error {
        Error::io(op, self.path.display(), e)
    }

    /// Opens the existing files, newest first. A concurrent rotation may show a file twice, but
    /// hides none.
    fn parts(&self) -> Result<Vec<Part>> {
        let mut parts = Vec::new();
        let mut holes = 0;
        for n in 0..FILES_MAX {
            let path = if n == 0 { self.path.clone() } else { numbered(&self.path, n) };
            match File::open(&path) {
                Ok(file) => {
                    let head = Head::read(&file);
                    parts.push(Part { file, head });
                }
                // While files are renamed there is a hole among them.
                Err(e) if e.kind() == std::io::ErrorKind::NotFound => {
                    holes += 1;
                    if holes > HOLES_MAX {
                        break;
                    }
                }
                Err(e) => return Err(self.fail("open", &e)),
            }
        }
        Ok(parts)
    }

    /// Appends the complete new lines, about `limit` bytes at most, and returns whether there were
    /// any. A gap is reported in a line of its own. This never blocks, so a follower polls it
    /// several times a second.
    ///
    /// # Errors
    /// [`Error::Sys`] when a file cannot be opened or read.
    pub fn read(&mut self, limit: usize, out: &mut Vec<u8>) -> Result<bool> {
        let before = out.len();
        while out.len() - before < limit {
            if self.part.is_none() {
                self.begin()?;
            }
            if let Some(part) = self.part.as_mut().filter(|part| part.head.is_none()) {
                // A new file is there for a moment before its first line is.
                part.head = Head::read(&part.file);
                if let Some(head) = part.head.filter(|_| self.offset == 0) {
                    (self.offset, self.missed) = (head.len, head.before);
                }
            }
            let Some(part) = &self.part else { break };
            // This is checked before reading, because a rotated file is already complete.
            let rotated = self.is_rotated(part)?;
            let mut chunk = vec![0u8; CHUNK_BYTES];
            let n = part.file.read_at(&mut chunk, self.offset);
            let n = n.map_err(|e| self.fail("read", &e))?;
            let whole = chunk.get(..n).unwrap_or_default();
            let whole = match whole.iter().rposition(|b| *b == b'\n') {
                Some(end) => whole.get(..=end).unwrap_or_default(),
                None => &[],
            };
            if !whole.is_empty() {
                if self.missed > 0 {
                    // The notice gets the next line's time, so that it keeps its place when logs
                    // are merged.
                    let time = whole.split(|b| *b == b' ').next().unwrap_or_default();
                    out.extend_from_slice(time);
                    out.extend_from_slice(gap(self.missed).as_bytes());
                    self.missed = 0;
                }
                out.extend_from_slice(whole);
                self.offset += whole.len() as u64;
            } else if let Some(next) = if rotated { self.next(part)? } else { None } {
                if let (Some(own), Some(head)) = (part.head, next.head) {
                    self.missed = head.before.saturating_sub(own.before + self.offset);
                }
                self.offset = next.first();
                self.part = Some(next);
            } else {
                break;
            }
        }
        Ok(out.len() > before)
    }

    fn is_rotated(&self, part: &Part) -> Result<bool> {
        let own = part.id().map_err(|e| self.fail("stat", &e))?;
        Ok(!std::fs::metadata(&self.path).is_ok_and(|m| (m.dev(), m.ino()) == own))
    }

    /// The file that follows one that was read to its end.
    fn next(&self, part: &Part) -> Result<Option<Part>> {
        let mut parts = self.parts()?;
        if let Some(own) = part.head {
            let end = own.before + self.offset;
            let starts = |p: &Part| p.head.map(|head| head.before).filter(|before| *before >= end);
            let next = parts.iter().filter_map(starts).min();
            let at = parts.iter().position(|p| next.is_some() && starts(p) == next);
            return Ok(at.map(|at| parts.swap_remove(at)));
        }
        // For a file from an older version: the one before it in the list, or the oldest.
        let own = part.id().map_err(|e| self.fail("stat", &e))?;
        let at = parts.iter().position(|p| p.id().is_ok_and(|id| id == own));
        let next = at.unwrap_or(parts.len()).checked_sub(1);
        Ok(next.map(|at| parts.swap_remove(at)))
    }
}

/// The notice for a gap, without its timestamp.
fn gap(bytes: u64) -> String {
    format!(
        " stderr F [{bytes} bytes of this log were rotated away before they were read; \
                 raise the `log` limits in the spec to keep more]\n"
    )
}

fn numbered(path: &Path, n: u32) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{n}"));
    PathBuf::from(name)
}

/// Where the last `lines` lines of a file begin, and how many there are.
fn back(part: &Part, lines: usize) -> std::io::Result<(u64, usize)> {
    let (file, first) = (&part.file, part.first());
    let size = file.metadata()?.len();
    if lines == 0 {
        return Ok((size, 0));
    }
    let (mut end, mut found) = (size, 0);
    let mut chunk = vec![0u8; CHUNK_BYTES];
    while end > first {
        let start = end.saturating_sub(CHUNK_BYTES as u64).max(first);
        let wanted = usize::try_from(end - start).unwrap_or(CHUNK_BYTES);
        let part = chunk.get_mut(..wanted).unwrap_or_default();
        file.read_exact_at(part, start)?;
        for (i, b) in part.iter().enumerate().rev() {
            let at = start + i as u64;
            // The last byte of the file ends a line; every other line feed ends the one before.
            if *b == b'\n' && at + 1 < size {
                found += 1;
                if found == lines {
                    return Ok((at + 1, found));
                }
            }
        }
        end = start;
    }
    Ok((first, found + usize::from(size > first)))
}
