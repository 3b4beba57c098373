//! A boot directory: everything that a set of machines boots from, with a manifest that names and
//! hashes it.
//!
//! ```text
//! vmlinuz initramfs.cpio      kernel and initramfs
//! uki.efi                     both in one, for UEFI: HTTP boot, a disk, a USB stick
//! boot.ipxe                   for iPXE and any web server
//! linuxx64.efi.stub           what uki.efi is made of; images for one machine are made with it
//! undionly.kpxe snponly.efi   iPXE for BIOS and for UEFI
//! boot.toml                   set, kernel release, arguments, sha256 of the files; written last
//! ```

use crate::{Error, Result, uki};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::{collections::BTreeMap, fmt::Write as _, path::Path};

/// Largest file of a boot directory that is read. Larger ones are refused.
pub const FILE_BYTES_MAX: u64 = 256 << 20;

pub const MANIFEST: &str = "boot.toml";
/// Files of a boot directory that are served.
pub const FILES: [&str; 5] =
    ["vmlinuz", "initramfs.cpio", "linuxx64.efi.stub", "undionly.kpxe", "snponly.efi"];

/// `boot.toml`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// `qemu` or `rack`.
    pub set: String,
    /// `uname -r` of the kernel.
    pub release: String,
    /// Kernel arguments of every machine.
    pub cmdline: String,
    /// Name of each file, and its sha256 in hex.
    pub sha256: BTreeMap<String, String>,
}

/// A boot directory in memory, its bytes checked against its manifest.
#[derive(Debug, Clone)]
pub struct BootDir {
    pub manifest: Manifest,
    pub vmlinuz: Bytes,
    pub initramfs: Bytes,
    pub stub: Bytes,
    pub undionly: Bytes,
    pub snponly: Bytes,
}

impl BootDir {
    /// Reads and checks a directory.
    ///
    /// # Errors
    /// [`Error::BootDir`] when there is no manifest, or a file is missing, too large or altered.
    pub fn open(dir: &Path) -> Result<Self> {
        let bad = |what: String| Error::BootDir { path: dir.into(), what };
        let text = std::fs::read_to_string(dir.join(MANIFEST))
            .map_err(|error| bad(format!("cannot read {MANIFEST}: {error}")))?;
        let manifest: Manifest =
            toml::from_str(&text).map_err(|error| bad(format!("{MANIFEST}: {error}")))?;
        let mut files =
            FILES.map(|name| read(dir, name, &manifest).map_err(|e| bad(format!("{name}: {e}"))));
        let mut next = |index: usize| std::mem::replace(&mut files[index], Ok(Bytes::new()));
        Ok(Self {
            vmlinuz: next(0)?,
            initramfs: next(1)?,
            stub: next(2)?,
            undionly: next(3)?,
            snponly: next(4)?,
            manifest,
        })
    }

    /// The parts of one machine's UKI, with extra kernel arguments and its node archive.
    #[must_use]
    pub fn parts(&self, cmdline: &str, own: Option<Bytes>) -> uki::Parts {
        uki::Parts {
            stub: self.stub.clone(),
            release: self.manifest.release.clone(),
            cmdline: join(&self.manifest.cmdline, cmdline),
            linux: self.vmlinuz.clone(),
            initrds: [Some(self.initramfs.clone()), own].into_iter().flatten().collect(),
        }
    }
}

/// Concatenates two kernel command lines.
#[must_use]
pub fn join(one: &str, other: &str) -> String {
    format!("{} {}", one.trim(), other.trim()).trim().to_owned()
}

/// Why a file of a boot directory cannot be served.
#[derive(Debug, thiserror::Error)]
enum FileError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("the file has {size_bytes} bytes; the limit is {}", FILE_BYTES_MAX)]
    TooLarge { size_bytes: u64 },
    #[error("the file has changed since it was built (SHA-256 mismatch)")]
    Changed,
    #[error("the file is not listed in {}", MANIFEST)]
    Unlisted,
}

fn read(dir: &Path, name: &str, manifest: &Manifest) -> Result<Bytes, FileError> {
    let path = dir.join(name);
    let size = std::fs::metadata(&path)?.len();
    if size > FILE_BYTES_MAX {
        return Err(FileError::TooLarge { size_bytes: size });
    }
    let bytes = std::fs::read(&path)?;
    match manifest.sha256.get(name) {
        Some(sum) if *sum == hex(&Sha256::digest(&bytes)) => Ok(bytes.into()),
        Some(_) => Err(FileError::Changed),
        None => Err(FileError::Unlisted),
    }
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut out, byte| {
        let _ = write!(out, "{byte:02x}");
        out
    })
}
