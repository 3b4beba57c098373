//! Container output: pipes into rotated files.
//!
//! A line in a file is `2026-11-20T16:41:46.123456789Z stdout F text`. `P` instead of `F` marks a
//! partial line, which was longer than [`LINE_BYTES_MAX`] or cut off by the program's exit.
//! `<name>.log` is the current file and `<name>.log.1` the previous one. Each starts with a line
//! `#N`, the total size of all earlier files, from which a slow reader knows how much it has
//! missed.

mod space;
mod tail;

use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

pub use space::{CROWDED_NAME, left_free};
pub use tail::Tail;

use crate::pod::{LogPolicy, Overflow};
use space::SpaceCheck;

/// Longest text of one line in a file; longer lines are cut into parts.
pub const LINE_BYTES_MAX: usize = 16 << 10;
/// A part of a longer line ends between two characters, so it has at least this length.
pub const PART_BYTES_MIN: usize = LINE_BYTES_MAX - 3;
/// The length of the last line that is shown for a failed container.
pub const LAST_LINE_BYTES_MAX: usize = 160;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stream {
    Stdout,
    Stderr,
}

impl Stream {
    fn name(self) -> &'static str {
        match self {
            Self::Stdout => "stdout",
            Self::Stderr => "stderr",
        }
    }
}

/// A line read back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Line<'a> {
    /// As written: RFC 3339 in UTC with nanoseconds.
    pub time: &'a str,
    /// Where it came from.
    pub stream: Stream,
    /// The line continues in the next one of the same stream.
    pub partial: bool,
    /// Without the line feed.
    pub text: &'a [u8],
}

/// Parses a line of a log file. Returns `None` for a malformed one, such as a torn write.
#[must_use]
pub fn parse(line: &[u8]) -> Option<Line<'_>> {
    let mut parts = line.splitn(4, |b| *b == b' ');
    let time = std::str::from_utf8(parts.next()?).ok()?;
    let stream = match parts.next()? {
        b"stdout" => Stream::Stdout,
        b"stderr" => Stream::Stderr,
        _ => return None,
    };
    let partial = match parts.next()? {
        b"P" => true,
        b"F" => false,
        _ => return None,
    };
    Some(Line { time, stream, partial, text: parts.next()? })
}

/// `wall_ns` nanoseconds since 1970, as RFC 3339 in UTC.
fn timestamp(wall_ns: u64, out: &mut Vec<u8>) {
    use std::io::Write as _;

    let (s, ns) = (wall_ns / 1_000_000_000, wall_ns % 1_000_000_000);
    let (days, s) = (s / 86_400, s % 86_400);
    // Days to a date by eras of 400 years that start in March (Howard Hinnant, "chrono-compatible
    // date algorithms").
    let z = days + 719_468;
    let (era, doe) = (z / 146_097, z % 146_097);
    let yoe = (doe - doe / 1460 + doe / 36_524 - doe / 146_096) / 365;
    let doy = doe - (365 * yoe + yoe / 4 - yoe / 100);
    let mp = (5 * doy + 2) / 153;
    let (day, month) = (doy - (153 * mp + 2) / 5 + 1, if mp < 10 { mp + 3 } else { mp - 9 });
    let year = yoe + era * 400 + u64::from(month <= 2);
    let (h, m, s) = (s / 3600, s / 60 % 60, s % 60);
    // Writing into a Vec cannot fail.
    let _ = write!(out, "{year:04}-{month:02}-{day:02}T{h:02}:{m:02}:{s:02}.{ns:09}Z");
}

/// Splits a container's output into log lines. No IO.
#[derive(Debug, Default)]
struct Lines {
    open: [Vec<u8>; 2],
    /// The stream's last line in the file promises a further part.
    is_continued: [bool; 2],
}

impl Lines {
    /// Appends finished lines to `out`.
    fn feed(&mut self, stream: Stream, mut bytes: &[u8], wall_ns: u64, out: &mut Vec<u8>) {
        let (open, is_continued) = match stream {
            Stream::Stdout => (&mut self.open[0], &mut self.is_continued[0]),
            Stream::Stderr => (&mut self.open[1], &mut self.is_continued[1]),
        };
        while !bytes.is_empty() {
            let room = LINE_BYTES_MAX - open.len();
            let window = bytes.get(..room.min(bytes.len())).unwrap_or(bytes);
            let (text, skip, full) = match window.iter().position(|b| *b == b'\n') {
                Some(end) => (window.get(..end).unwrap_or_default(), end + 1, true),
                None => (window, window.len(), false),
            };
            let rest = bytes.get(skip..).unwrap_or_default();
            if full {
                line(stream, true, wall_ns, &[open, text], out);
                // An idle container keeps no buffer.
                (*open, *is_continued) = (Vec::new(), false);
            } else {
                open.extend_from_slice(text);
            }
            if open.len() == LINE_BYTES_MAX {
                let next = open.split_off(whole_characters(open));
                line(stream, false, wall_ns, &[open], out);
                (*open, *is_continued) = (next, true);
            }
            bytes = rest;
        }
    }

    /// Flushes the unfinished lines when the program has exited.
    fn end(&mut self, wall_ns: u64, out: &mut Vec<u8>) {
        let Self { open, is_continued } = std::mem::take(self);
        let streams = [Stream::Stdout, Stream::Stderr].into_iter().zip(open).zip(is_continued);
        for ((stream, open), was_continued) in streams {
            if !open.is_empty() {
                line(stream, false, wall_ns, &[&open], out);
            }
            // A short part says that none follows.
            if open.len() >= PART_BYTES_MIN || open.is_empty() && was_continued {
                line(stream, false, wall_ns, &[], out);
            }
        }
    }
}

/// The length of `text` without an unfinished UTF-8 sequence at its end.
fn whole_characters(text: &[u8]) -> usize {
    let mut tail = text.iter().rev().zip(1..=3);
    let first = tail.find(|(byte, _)| byte.leading_ones() != 1);
    let unfinished = first.filter(|(byte, count)| byte.leading_ones() as usize > *count);
    text.len() - unfinished.map_or(0, |(_, count)| count)
}

fn line(stream: Stream, full: bool, wall_ns: u64, text: &[&[u8]], out: &mut Vec<u8>) {
    timestamp(wall_ns, out);
    out.push(b' ');
    out.extend_from_slice(stream.name().as_bytes());
    out.extend_from_slice(if full { b" F " } else { b" P " });
    for part in text {
        out.extend_from_slice(part);
    }
    out.push(b'\n');
}

/// Writes one container's log.
#[derive(Debug)]
pub(crate) struct Writer {
    dir: OwnedFd,
    name: String,
    policy: LogPolicy,
    space: SpaceCheck,
    file: Option<OwnedFd>,
    size: u64,
    /// Bytes of all files before this one.
    before: u64,
    lines: Lines,
    /// The start of the last non-blank line since the program started.
    last: Vec<u8>,
    /// The token bucket's balance, and when it was updated.
    budget: u64,
    budget_at_ns: u64,
    dropped_unsaid: u64,
    /// Bytes that the disk has refused, and that the file does not mention yet.
    unwritten: u64,
    /// Bytes dropped by policy, or because the disk was full or broken, since the start.
    pub(crate) dropped: u64,
}

impl Writer {
    /// Into `<dir>/<container>.log`.
    pub(crate) fn new(dir: OwnedFd, container: &str, policy: LogPolicy) -> Self {
        let name = format!("{container}.log");
        Self {
            dir,
            name,
            policy,
            space: SpaceCheck::default(),
            file: None,
            size: 0,
            before: 0,
            lines: Lines::default(),
            last: Vec::new(),
            budget: 0,
            budget_at_ns: 0,
            dropped_unsaid: 0,
            unwritten: 0,
            dropped: 0,
        }
    }

    /// Opens the file now, so that a launch can fail for it.
    pub(crate) fn open(&mut self) -> rustix::io::Result<()> {
        if self.file.is_none() {
            let flags =
                OFlags::RDWR | OFlags::CREATE | OFlags::APPEND | OFlags::CLOEXEC | OFlags::NOFOLLOW;
            let fd = rustix::fs::openat(&self.dir, &self.name, flags, Mode::from_raw_mode(0o640))?;
            self.size = u64::try_from(rustix::fs::fstat(&fd)?.st_size).unwrap_or(0);
            if self.size == 0 {
                let head = format!("#{}\n", self.before);
                write_all(fd.as_fd(), head.as_bytes())?;
                self.size = head.len() as u64;
            } else if let Some(head) = Head::read(&fd) {
                // An earlier shim wrote this file.
                self.before = head.before;
            }
            self.file = Some(fd);
        }
        Ok(())
    }

    /// Appends bytes read from a pipe.
    pub(crate) fn feed(&mut self, stream: Stream, bytes: &[u8], wall_ns: u64) {
        let mut bytes = bytes;
        // Only earlier drops are reported here, not those of this call.
        let unsaid = self.dropped_unsaid;
        if let Overflow::Drop { bytes_per_s } = self.policy.overflow {
            bytes = self.allowed(bytes, bytes_per_s, wall_ns);
        }
        let mut out = Vec::new();
        if unsaid > 0 && !bytes.is_empty() {
            let note = format!("[{unsaid} bytes of output dropped]\n");
            self.dropped_unsaid -= unsaid;
            self.lines.end(wall_ns, &mut out);
            self.lines.feed(Stream::Stderr, note.as_bytes(), wall_ns, &mut out);
        }
        self.lines.feed(stream, bytes, wall_ns, &mut out);
        self.write(&out);
    }

    /// Starts a new run, finishing any lines that the previous one left open.
    pub(crate) fn begin(&mut self, wall_ns: u64) {
        self.end(wall_ns);
        self.last.clear();
    }

    /// The last line for messages, without control characters.
    pub(crate) fn last_line(&self) -> String {
        let text = String::from_utf8_lossy(&self.last);
        let plain = |c: char| if c.is_control() { ' ' } else { c };
        text.chars().map(plain).collect::<String>().trim().to_owned()
    }

    /// The program has ended.
    pub(crate) fn end(&mut self, wall_ns: u64) {
        let mut out = Vec::new();
        self.lines.end(wall_ns, &mut out);
        self.write(&out);
    }

    /// A token bucket of one second.
    fn allowed<'b>(&mut self, bytes: &'b [u8], rate: u64, now_ns: u64) -> &'b [u8] {
        let passed = if self.budget_at_ns == 0 {
            1_000_000_000
        } else {
            now_ns.saturating_sub(self.budget_at_ns)
        };
        let earned = u128::from(passed) * u128::from(rate) / 1_000_000_000;
        self.budget =
            self.budget.saturating_add(u64::try_from(earned).unwrap_or(u64::MAX)).min(rate);
        self.budget_at_ns = now_ns;
        let keep = usize::try_from(self.budget).unwrap_or(usize::MAX).min(bytes.len());
        self.budget -= keep as u64;
        let lost = (bytes.len() - keep) as u64;
        self.dropped += lost;
        self.dropped_unsaid += lost;
        bytes.get(..keep).unwrap_or_default()
    }

    /// Whole lines; rotates between them.
    fn write(&mut self, mut out: &[u8]) {
        let mut texts = out.rsplit(|b| *b == b'\n').filter_map(parse).map(|line| line.text);
        if let Some(text) = texts.find(|text| !text.trim_ascii().is_empty()) {
            self.last.clear();
            self.last.extend(text.iter().take(LAST_LINE_BYTES_MAX));
        }
        let mut policy = self.space.policy(&self.dir, self.policy, out.len() as u64);
        while !out.is_empty() {
            if self.open().is_err() {
                return self.refused(out);
            }
            // As many whole lines as still fit, at least one.
            let room =
                usize::try_from(policy.file_bytes.saturating_sub(self.size)).unwrap_or(usize::MAX);
            let mut take = out.len();
            if take > room {
                let head = out.get(..room).unwrap_or_default();
                take = match head.iter().rposition(|b| *b == b'\n') {
                    Some(end) => end + 1,
                    None if self.size > HEAD_BYTES_MAX as u64 => {
                        policy = self.space.policy(&self.dir, self.policy, 0);
                        self.rotate(policy.files);
                        continue;
                    }
                    None => out.iter().position(|b| *b == b'\n').map_or(out.len(), |end| end + 1),
                };
            }
            let (now, later) = out.split_at(take);
            if self.mark_gap(now).and_then(|()| self.append(now)).is_err() {
                self.refused(now);
            }
            out = later;
        }
    }

    fn append(&mut self, bytes: &[u8]) -> rustix::io::Result<()> {
        write_all(self.file.as_ref().ok_or(Errno::BADF)?.as_fd(), bytes)?;
        self.size += bytes.len() as u64;
        Ok(())
    }

    /// A full or broken disk must not stop the program.
    fn refused(&mut self, lines: &[u8]) {
        self.dropped += lines.len() as u64;
        self.unwritten += lines.len() as u64;
        // A part may have been written, so the size must be read again.
        self.file = None;
    }

    /// Says what the disk has refused, with the time of the lines that follow.
    fn mark_gap(&mut self, next: &[u8]) -> rustix::io::Result<()> {
        let Some(file) = self.file.as_ref().filter(|_| self.unwritten > 0) else { return Ok(()) };
        let mut last = [0];
        rustix::io::pread(file, &mut last, self.size.saturating_sub(1))?;
        let torn_end = if last == *b"\n" { "" } else { "\n" };
        let (time, bytes) = (parse(next).map_or("", |line| line.time), self.unwritten);
        let note =
            format!("{torn_end}{time} stderr F [{bytes} bytes dropped: disk full or broken]\n");
        self.append(note.as_bytes())?;
        self.unwritten = 0;
        Ok(())
    }

    fn rotate(&mut self, files: u32) {
        self.file = None;
        self.before = self.before.saturating_add(self.size);
        self.size = 0;
        let numbered =
            |n: u32| if n == 0 { self.name.clone() } else { format!("{}.{n}", self.name) };
        let keep = files.max(1);
        if keep == 1 {
            let _ = rustix::fs::unlinkat(&self.dir, &self.name, rustix::fs::AtFlags::empty());
        }
        for n in (1..keep).rev() {
            let _ = rustix::fs::renameat(&self.dir, numbered(n - 1), &self.dir, numbered(n));
        }
        // Remove further files that remain from a time with more space.
        let gone = |n: &u32| {
            rustix::fs::unlinkat(&self.dir, numbered(*n), rustix::fs::AtFlags::empty()).is_err()
        };
        let _ = (keep..self.policy.files).find(gone);
    }
}

/// Appends a line of the node's own to the small log `<dir>/<name>.log`. A failure loses the line.
pub fn append_note(dir: &std::path::Path, name: &str, text: &str) {
    let Ok(dir) = std::fs::File::open(dir) else { return };
    let policy = LogPolicy { file_bytes: 64 << 10, ..LogPolicy::default() };
    let wall_ns = crate::shim::wall_ns();
    Writer::new(dir.into(), name, policy).feed(Stream::Stderr, text.as_bytes(), wall_ns);
}

/// Longest first line of a file.
const HEAD_BYTES_MAX: usize = 22;

/// The first line of a file, `#N`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Head {
    /// Bytes of all files before this one.
    before: u64,
    /// Bytes of the line itself.
    len: u64,
}

impl Head {
    /// `None`: there is none, as in files of older versions.
    fn read(file: &impl std::os::fd::AsFd) -> Option<Self> {
        let mut bytes = [0u8; HEAD_BYTES_MAX];
        let n = rustix::io::pread(file, &mut bytes, 0).ok()?;
        let line = bytes.get(..n)?.strip_prefix(b"#")?.split(|b| *b == b'\n').next()?;
        let before = std::str::from_utf8(line).ok()?.parse().ok()?;
        Some(Self { before, len: line.len() as u64 + 2 })
    }
}

fn write_all(fd: BorrowedFd<'_>, mut bytes: &[u8]) -> rustix::io::Result<()> {
    while !bytes.is_empty() {
        match rustix::io::write(fd, bytes) {
            Ok(n) => bytes = bytes.get(n..).unwrap_or_default(),
            Err(Errno::INTR) => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
