//! The file with the leases of nodes: one line of `ADDRESS MAC` for each.

use std::fmt::{self, Write as _};
use std::io;
use std::net::Ipv4Addr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use netboot::serve::{Interface, Mac, lease::Pool};

use ops_context::input;

const HEAD: &str =
    "# Addresses that nodes keep. To free one, stop `quelea boot serve` and delete its line.\n";

pub(super) struct LeaseFile(PathBuf);

impl fmt::Display for LeaseFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.display().fmt(f)
    }
}

impl LeaseFile {
    /// Each network has its own file, since one boot directory may serve several.
    pub(super) fn new(dir: &Path, interface: &Interface) -> Self {
        Self(dir.join(format!("leases-{}", super::dhcp::network(interface, interface.address))))
    }

    /// Adds the stored leases to the pool and returns their number.
    pub(super) fn restore(&self, pool: &mut Pool) -> Result<usize> {
        let text = match input::SETTINGS.read_text(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
            other => other.with_context(|| format!("cannot read {self}"))?,
        };
        for (number, line) in (1..).zip(text.lines()) {
            let words: Vec<&str> =
                line.split('#').take(1).flat_map(str::split_whitespace).collect();
            let lease = match words[..] {
                [] => continue,
                [address, mac] => address.parse().ok().zip(mac.parse().ok()),
                _ => None,
            };
            let (address, mac) = lease.with_context(|| {
                format!(
                    "{self}:{number}: {line:?} is not `ADDRESS MAC`; correct or delete the line"
                )
            })?;
            pool.restore(address, mac);
        }
        Ok(pool.permanent().count())
    }

    pub(super) fn save(&self, leases: &[(Ipv4Addr, Mac)]) -> io::Result<()> {
        let mut text = HEAD.to_owned();
        for (address, mac) in leases {
            // Writing to a String cannot fail.
            let _ = writeln!(text, "{address} {mac}");
        }
        // The directory is that of the nodes' keys too.
        let dir = self.0.parent().unwrap_or(&self.0);
        let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
        made.and_then(|()| abi::file::replace_synced(&self.0, text.as_bytes())).map_err(|error| {
            io::Error::new(error.kind(), format!("{self}: {error}; give a writable --state DIR"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_survive_a_restart_and_a_damaged_line_is_named() {
        let dir = std::env::temp_dir().join(format!("quelea-boot-leases-{}", std::process::id()));
        let file = |address: [u8; 4]| {
            LeaseFile::new(
                &dir,
                &Interface { name: "eth0".into(), address: address.into(), prefix: 24 },
            )
        };
        let mut pool = Pool::parse("10.0.0.100-10.0.0.199").unwrap();
        let leases = [(Ipv4Addr::new(10, 0, 0, 100), Mac([2, 0, 0, 0, 0, 7]))];
        file([10, 0, 0, 1]).save(&leases).unwrap();
        assert_eq!(file([10, 0, 1, 1]).restore(&mut pool).unwrap(), 0, "another network");
        let moved = file([10, 0, 0, 2]);
        assert_eq!(moved.restore(&mut pool).unwrap(), 1);
        assert_eq!(Vec::from_iter(pool.permanent()), leases);
        std::fs::write(&moved.0, "\n10.0.0.101 02:00\n").unwrap();
        let error = moved.restore(&mut pool).unwrap_err().to_string();
        assert!(error.contains("leases-10.0.0.0:2: "), "{error}");
        std::fs::remove_dir_all(dir).unwrap();
    }
}
