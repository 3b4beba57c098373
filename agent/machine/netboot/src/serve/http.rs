//! Paths and ranges of the web server, without IO: a fixed list of names, so that no path leads
//! anywhere else.

use super::{core::Token, dhcp::Mac};
use crate::bootdir::{UKI, optional, required};
use abi::Arch;

/// Longest path looked at.
pub const PATH_BYTES_MAX: usize = 256;

/// The relevant parts of an HTTP request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The path, as sent.
    pub path: String,
    /// Only the headers are wanted.
    pub head: bool,
    /// Whether it resumes a download: its range does not begin at the first byte.
    pub resumes: bool,
    /// It came over TLS.
    pub is_private: bool,
}

/// What a path names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// The status page.
    Index,
    /// A file of an architecture's boot directory, or of the first one.
    File(Option<Arch>, &'static str),
    /// GRUB's first script, or with a hardware address the script of that machine.
    Grub(Option<Mac>),
    /// A file of one machine.
    Machine {
        mac: Mac,
        /// The one-time token.
        token: Token,
        /// `boot.ipxe`, `node.cpio`, `uki.efi` or `keys`.
        file: &'static str,
    },
}

const OWN: [&str; 4] = ["boot.ipxe", "node.cpio", UKI, KEYS];
/// A node's credentials.
pub const KEYS: &str = "keys";
/// Below it, GRUB is the build for the network. shim looks for it beside itself.
pub const SHIM_DIR: &str = "shim/";

/// The file of a boot directory that a path names: `vmlinuz` is that of the first directory, and
/// `arm64/vmlinuz` that of an architecture. None holds anything specific to a machine.
#[must_use]
pub fn public(path: &str) -> Option<(Option<Arch>, &'static str)> {
    if let Some(name) = path.strip_prefix(SHIM_DIR).map(|name| name.trim_start_matches('/')) {
        return Arch::ALL.into_iter().find_map(|arch| {
            let efi = arch.efi();
            let mut files = [(efi.shim, efi.shim), (efi.grub, efi.grub_net)].into_iter();
            files.find(|(asked, _)| *asked == name).map(|(_, file)| (Some(arch), file))
        });
    }
    let (arch, name) = match path.split_once('/') {
        Some((arch, name)) => (Some(Arch::parse(arch)?), name),
        None => (None, path),
    };
    let all = Arch::ALL.into_iter().flat_map(|arch| required(arch).chain(optional(arch)));
    Some((arch, all.chain([UKI]).find(|known| *known == name)?))
}

/// Resolves a path; `None` if it is unknown.
#[must_use]
pub fn target(path: &str) -> Option<Target> {
    let path = path.strip_prefix('/').filter(|path| path.len() <= PATH_BYTES_MAX)?;
    if path.is_empty() {
        return Some(Target::Index);
    }
    if let Some((arch, name)) = public(path) {
        return Some(Target::File(arch, name));
    }
    if let Some(name) = path.strip_prefix("grub/") {
        return Some(Target::Grub(if path == crate::grub::FIRST_PATH {
            None
        } else {
            Some(name.parse().ok()?)
        }));
    }
    let mut parts = path.strip_prefix("m/")?.split('/');
    let (mac, token, name) = (parts.next()?, parts.next()?, parts.next()?);
    let file = OWN.into_iter().find(|own| *own == name)?;
    let target = Target::Machine { mac: mac.parse().ok()?, token: unhex(token)?, file };
    parts.next().is_none().then_some(target)
}

fn unhex(text: &str) -> Option<Token> {
    let digits = text.as_bytes();
    if digits.len() != 32 || !digits.iter().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(b))
    {
        return None;
    }
    let mut token = [0; 16];
    for (n, byte) in token.iter_mut().enumerate() {
        *byte = u8::from_str_radix(text.get(2 * n..2 * n + 2)?, 16).ok()?;
    }
    Some(token)
}

/// The part of a file that a `Range` header selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Range {
    /// No header, another unit, or several ranges (RFC 9110, 14.2 allows ignoring them).
    Whole,
    /// A half-open byte range.
    Part(u64, u64),
    Unsatisfiable,
}

/// Reads a `Range` header for a file of `len` bytes.
#[must_use]
pub fn range(header: Option<&str>, len: u64) -> Range {
    let Some((first, last)) = header
        .and_then(|text| text.trim().strip_prefix("bytes="))
        .filter(|text| !text.contains(','))
        .and_then(|text| text.split_once('-'))
    else {
        return Range::Whole;
    };
    let number = |text: &str| text.trim().parse::<u64>().ok();
    match (first.trim(), number(first), last.trim(), number(last)) {
        ("", _, _, Some(0)) => Range::Unsatisfiable,
        ("", _, _, Some(n)) if len > 0 => Range::Part(len.saturating_sub(n), len),
        (_, Some(a), "", _) if a < len => Range::Part(a, len),
        (_, Some(a), _, Some(b)) if a <= b && a < len => {
            Range::Part(a, b.saturating_add(1).min(len))
        }
        (_, Some(a), "", _) if a >= len => Range::Unsatisfiable,
        (_, Some(a), _, Some(b)) if a <= b => Range::Unsatisfiable,
        _ => Range::Whole,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_paths_resolve() {
        assert_eq!(target("/"), Some(Target::Index));
        assert_eq!(target("/vmlinuz"), Some(Target::File(None, "vmlinuz")));
        let token = "0123456789abcdef0123456789abcdef";
        let path = format!("/m/52-54-00-12-34-56/{token}/node.cpio");
        let Some(Target::Machine { mac, token: read, file }) = target(&path) else { panic!() };
        assert_eq!(
            (mac.to_string().as_str(), read[1], file),
            ("52:54:00:12:34:56", 0x23, "node.cpio")
        );
        for bad in [
            "",
            "vmlinuz",
            "//vmlinuz",
            "/vmlinuz/",
            "/../etc/shadow",
            "/%2e%2e/boot.toml",
            "/boot.toml",
            "/rack.toml",
            "/m/52-54-00-12-34-56/node.cpio",
            &format!("/m/52-54-00-12-34-56/{token}/node.toml"),
            &format!("/m/52-54-00-12-34-56/{token}/node.cpio/x"),
            &format!("/m/52-54-00-12-34-56/{}/node.cpio", &token[..30]),
            &format!("/m/52-54-00-12-34-56/{}/node.cpio", token.to_uppercase()),
        ] {
            assert_eq!(target(bad), None, "{bad}");
        }
    }

    #[test]
    fn ranges() {
        let cases = [
            (None, Range::Whole),
            (Some("bytes=0-99"), Range::Part(0, 100)),
            (Some("bytes=50-"), Range::Part(50, 100)),
            (Some("bytes=50-59"), Range::Part(50, 60)),
            (Some("bytes=90-1000"), Range::Part(90, 100)),
            (Some("bytes=-10"), Range::Part(90, 100)),
            (Some("bytes=-1000"), Range::Part(0, 100)),
            (Some("bytes=100-"), Range::Unsatisfiable),
            (Some("bytes=-0"), Range::Unsatisfiable),
            (Some("bytes=5-1"), Range::Whole),
            (Some("bytes=0-1,3-4"), Range::Whole),
            (Some("lines=1-2"), Range::Whole),
            (Some("bytes=18446744073709551615-"), Range::Unsatisfiable),
        ];
        for (header, expected) in cases {
            assert_eq!(range(header, 100), expected, "{header:?}");
        }
    }

    proptest::proptest! {
        #[test]
        fn a_part_lies_within_the_file(header in ".{0,30}", a in 0u64.., b in 0u64.., len in 0u64..1000) {
            let _ = target(&header);
            for text in [header, format!("bytes={a}-{b}"), format!("bytes={}-{}", a % 1200, b % 1200)] {
                if let Range::Part(from, to) = range(Some(&text), len) {
                    proptest::prop_assert!(from < to && to <= len);
                }
            }
        }
    }
}
