//! /proc/thread-self/mountinfo, proc_pid_mountinfo(5): what is mounted in the caller's mount
//! namespace.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use compact::BTreeSet;

use crate::error::{Error, Result};

/// Every mount point the calling thread sees.
pub(super) fn mount_points() -> Result<BTreeSet<PathBuf>> {
    // Of the thread: tests give each thread its own mount namespace.
    let path = "/proc/thread-self/mountinfo";
    let text = std::fs::read(path).map_err(|e| Error::io("read", path, e))?;
    Ok(parse(&text).collect())
}

/// Whether mounts below `dir` would vanish with this mount namespace, because it is not PID 1's and
/// does not propagate to it. A restarted agent would not see them.
pub fn namespace_is_private(dir: &Path) -> bool {
    let on = |of: &str| Mount::of(&std::fs::read(format!("/proc/{of}/mountinfo")).ok()?, dir);
    match (on("thread-self"), on("1")) {
        (Some(own), Some(first)) => own.is_apart(&first),
        // PID 1's mountinfo is not readable.
        _ => false,
    }
}

/// The mount that contains a directory.
#[derive(Debug, PartialEq, Eq)]
struct Mount {
    /// Copies of a mount in other namespaces have other numbers.
    id: Vec<u8>,
    /// The peer group that mounts are passed on to (mount_namespaces(7)).
    peers: Option<Vec<u8>>,
}

impl Mount {
    fn of(text: &[u8], dir: &Path) -> Option<Self> {
        let mounts = text.split(|b| *b == b'\n').zip(parse(text));
        let above = mounts.filter(|(_, at)| dir.starts_with(at));
        // Of two mounts on one path, the later one is visible.
        let (line, _) = above.max_by_key(|(_, at)| at.components().count())?;
        let mut fields = line.split(|b| *b == b' ');
        let id = fields.next()?.to_vec();
        let tags = fields.skip(5).take_while(|field| *field != b"-");
        let peers = tags.filter_map(|field| field.strip_prefix(b"shared:")).next();
        Some(Self { id, peers: peers.map(<[u8]>::to_vec) })
    }

    fn is_apart(&self, other: &Self) -> bool {
        self.id != other.id && (self.peers.is_none() || self.peers != other.peers)
    }
}

fn parse(text: &[u8]) -> impl Iterator<Item = PathBuf> {
    text.split(|b| *b == b'\n')
        .filter_map(|line| line.split(|b| *b == b' ').nth(4))
        .map(|field| PathBuf::from(OsString::from_vec(unescape(field))))
}

/// The kernel writes space, tab, newline and backslash as three octal digits.
fn unescape(field: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(field.len());
    let mut rest = field;
    while let Some((&b, tail)) = rest.split_first() {
        let digits = tail.first_chunk::<3>().filter(|d| d.iter().all(|c| matches!(c, b'0'..=b'7')));
        rest = match digits {
            Some([a, c, d]) if b == b'\\' => {
                let value = |x: u8| u32::from(x - b'0');
                out.push((value(*a) * 64 + value(*c) * 8 + value(*d)) as u8);
                tail.get(3..).unwrap_or_default()
            }
            _ => {
                out.push(b);
                tail
            }
        };
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes() {
        let text = b"21 1 0:5 / /a\\040b\\134c\\011 rw - tmpfs x rw\n22 21 0:6 / /plain rw - proc p rw\n\nbad\n";
        let got: Vec<_> = parse(text).collect();
        assert_eq!(got, [PathBuf::from("/a b\\c\t"), PathBuf::from("/plain")]);
        assert_eq!(unescape(b"x\\9"), b"x\\9");
    }

    #[test]
    fn a_mount_copy_is_private_unless_it_propagates() {
        let text = b"21 1 0:5 / / rw shared:1 - ext4 x rw\n22 21 0:6 / /run rw shared:5 - tmpfs p rw\n\
                     23 22 0:7 / /run rw master:5 - tmpfs p rw\n24 21 0:8 / /running rw shared:9 master:2 - tmpfs p rw\n";
        let on = |dir: &str| Mount::of(text, Path::new(dir)).expect("a mount");
        let mount = |id: &str, peers: Option<&str>| Mount {
            id: id.into(),
            peers: peers.map(|group| group.as_bytes().to_vec()),
        };
        assert_eq!(on("/var/lib"), mount("21", Some("1")));
        assert_eq!(on("/run/quelea"), mount("23", None));
        assert_eq!(on("/running/x"), mount("24", Some("9")));
        assert!(!on("/").is_apart(&on("/")) && !on("/").is_apart(&mount("90", Some("1"))));
        // As systemd copies them: they hear of the machine's mounts and keep their own.
        assert!(on("/").is_apart(&mount("90", Some("7"))));
        assert!(on("/run").is_apart(&mount("90", None)));
    }
}
