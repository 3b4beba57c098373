//! A boot directory: everything that a set of machines boots from, with a manifest that names and
//! hashes it.
//!
//! ```text
//! vmlinuz initramfs.cpio      kernel and initramfs
//! firmware.cpio               microcode and the drivers' firmware; loaded before the initramfs
//! uki.efi                     all three in one, for UEFI
//! boot.ipxe                   for iPXE and any web server
//! linuxx64.efi.stub           what uki.efi is made of; images for one machine are made with it
//! undionly.kpxe snponly.efi   iPXE for BIOS and for UEFI
//! shimx64.efi grubx64.efi grubnetx64.efi    Debian's signed loaders, for a disk and the network
//! systemd-bootx64.efi         the loader for a disk, if uki.efi is signed with an operator's key
//! e2fsck                      repairs a state partition
//! boot.toml                   set, kernel release, arguments, sha256 of the files; written last
//! ```
//!
//! A directory is for one architecture. Those for arm64 have `aa64` in place of `x64`, and no iPXE.

use crate::{Error, Result, uki};
use abi::{Arch, EfiNames};
use bytes::Bytes;
use compact::BTreeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest, Sha256};
use std::{io, path::Path};

/// Largest file of a boot directory that is read. Larger ones are refused.
pub const FILE_BYTES_MAX: u64 = 256 << 20;

pub const MANIFEST: &str = "boot.toml";
pub const FIRMWARE: &str = "firmware.cpio";
pub const FSCK: &str = "e2fsck";
pub const UKI: &str = "uki.efi";
/// The file of the initramfs that has [`Manifest::additions`], one a line.
pub const ADDITIONS: &str = "/usr/share/quelea/additions";
/// iPXE for BIOS and for UEFI. Debian 12 has it only for x86-64.
pub const IPXE: [&str; 2] = ["undionly.kpxe", "snponly.efi"];

/// The files that every boot directory of an architecture has.
pub fn required(arch: Arch) -> impl Iterator<Item = &'static str> {
    let ipxe = IPXE.into_iter().filter(move |_| arch == Arch::Amd64);
    ["vmlinuz", "initramfs.cpio", arch.efi().stub].into_iter().chain(ipxe)
}

/// The files that only some have.
#[must_use]
pub fn optional(arch: Arch) -> [&'static str; 6] {
    let EfiNames { shim, grub, grub_net, systemd_boot, .. } = arch.efi();
    [FIRMWARE, shim, grub, grub_net, systemd_boot, FSCK]
}

/// `boot.toml`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// `qemu` or `rack`.
    pub set: String,
    #[serde(default, serialize_with = "write_arch", deserialize_with = "read_arch")]
    pub arch: Arch,
    /// `uname -r` of the kernel.
    pub release: String,
    /// Kernel arguments of every machine.
    pub cmdline: String,
    /// Names the image's contents, as its nodes report it. Empty if its `quelead` is from before
    /// installations, and expects its keys in the initramfs.
    #[serde(default)]
    pub build: String,
    /// `uki.efi` is signed with an operator's key, and must be served as it is.
    #[serde(default)]
    pub signed: bool,
    /// The optional parts that its initramfs has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parts: Vec<String>,
    /// What the operator has added to it: `module NAME`, `file PATH` and `flag --NAME`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub additions: Vec<String>,
    /// It may replace an image whose additions it lacks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drops_additions: bool,
    /// Name of each file, and its sha256 in hex.
    pub sha256: BTreeMap<String, String>,
}

fn write_arch<S: Serializer>(arch: &Arch, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(arch.name())
}

fn read_arch<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Arch, D::Error> {
    let arch = Arch::parse(&String::deserialize(deserializer)?);
    arch.ok_or_else(|| serde::de::Error::custom("unknown architecture; expected amd64 or arm64"))
}

impl Manifest {
    pub fn parse(bytes: &[u8]) -> io::Result<Self> {
        let parsed = toml::from_str(&String::from_utf8_lossy(bytes));
        parsed.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }

    #[must_use]
    pub fn to_text(&self) -> String {
        // Strings and a table of strings: serialising them cannot fail.
        toml::to_string(self).unwrap_or_default()
    }

    /// The listed files that a server or a boot slot needs.
    pub fn needed(&self) -> impl Iterator<Item = &'static str> + '_ {
        let more = optional(self.arch).into_iter().chain(self.signed.then_some(UKI));
        required(self.arch).chain(more.filter(|name| self.sha256.contains_key(*name)))
    }
}

/// A boot directory in memory, its bytes checked against its manifest.
#[derive(Debug, Clone)]
pub struct BootDir {
    /// It lists only the files that are there.
    pub manifest: Manifest,
    pub files: BTreeMap<&'static str, Bytes>,
}

impl BootDir {
    /// Reads and checks a directory.
    ///
    /// # Errors
    /// [`Error::BootDir`] when there is no manifest, or a file is missing, too large or altered.
    pub fn open(dir: &Path) -> Result<Self> {
        Self::load(dir, |name| {
            let file = std::fs::File::open(dir.join(name))?;
            abi::file::read_whole(file, FILE_BYTES_MAX as usize).map(Bytes::from)
        })
    }

    /// As [`Self::open`], of the files that `read` returns. `place` is for messages.
    pub fn load(place: &Path, read: impl Fn(&str) -> io::Result<Bytes>) -> Result<Self> {
        let bad = |what: String| Error::BootDir { path: place.into(), what };
        let text =
            read(MANIFEST).map_err(|error| bad(format!("cannot read {MANIFEST}: {error}")))?;
        let mut manifest =
            Manifest::parse(&text).map_err(|error| bad(format!("{MANIFEST}: {error}")))?;
        let (mut files, optional) = (BTreeMap::new(), optional(manifest.arch));
        for name in manifest.needed() {
            let bytes = match read(name) {
                Err(e) if e.kind() == io::ErrorKind::NotFound && optional.contains(&name) => {
                    continue;
                }
                other => other.map_err(|error| bad(format!("{name}: {error}")))?,
            };
            match manifest.sha256.get(name) {
                Some(sum) if *sum == sha256(&bytes) => files.insert(name, bytes),
                Some(_) => {
                    let what = "the file has changed since it was built (SHA-256 mismatch)";
                    return Err(bad(format!("{name}: {what}")));
                }
                None => return Err(bad(format!("{name}: the file is not listed in {MANIFEST}"))),
            };
        }
        manifest.sha256.retain(|name, _| files.contains_key(name.as_str()));
        Ok(Self { manifest, files })
    }

    /// The bytes of a file; none if it is missing.
    #[must_use]
    pub fn file(&self, name: &str) -> Bytes {
        self.files.get(name).cloned().unwrap_or_default()
    }

    /// The archives that the kernel unpacks, in their order.
    #[must_use]
    pub fn initrds(&self) -> Vec<&'static str> {
        [FIRMWARE, "initramfs.cpio"].into_iter().filter(|it| self.files.contains_key(it)).collect()
    }

    /// The parts of one machine's UKI, with extra kernel arguments and its node archive.
    #[must_use]
    pub fn parts(&self, cmdline: &str, own: Option<Bytes>) -> uki::Parts {
        uki::Parts {
            stub: self.file(self.manifest.arch.efi().stub),
            release: self.manifest.release.clone(),
            cmdline: join(&self.manifest.cmdline, cmdline),
            linux: self.file("vmlinuz"),
            initrds: self.initrds().into_iter().map(|name| self.file(name)).chain(own).collect(),
        }
    }
}

/// Concatenates two kernel command lines.
#[must_use]
pub fn join(one: &str, other: &str) -> String {
    format!("{} {}", one.trim(), other.trim()).trim().to_owned()
}

/// In hex.
#[must_use]
pub fn sha256(bytes: &[u8]) -> String {
    identity::hex::encode(&Sha256::digest(bytes))
}
