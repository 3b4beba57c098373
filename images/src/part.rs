//! The optional parts of an image: their modules, and Debian's programs with their libraries.

use std::path::PathBuf;

use abi::boot::{ENCRYPTION_DIR, ENCRYPTION_PART};
use compact::BTreeSet;

use crate::cpio::Archive;
use crate::deb::Apt;
use crate::modinfo::elf_section;
use crate::modules::Want::{self, Module};
use crate::{Error, Result};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    Encryption,
    Iscsi,
}

impl Part {
    pub const ALL: [Self; 2] = [Self::Encryption, Self::Iscsi];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Encryption => ENCRYPTION_PART,
            Self::Iscsi => "iscsi",
        }
    }

    pub(crate) fn modules(self) -> &'static [Want<'static>] {
        match self {
            Self::Encryption => &[Module("algif_skcipher")],
            Self::Iscsi => &[Module("iscsi_tcp")],
        }
    }
}

/// Puts `cryptsetup`, `tpm2` and all that they load into one directory.
pub(crate) fn add_encryption_programs(archive: &mut Archive, apt: &Apt) -> Result<()> {
    // The last is loaded by dlopen(3).
    let programs = ["cryptsetup", "tpm2", "libtss2-tcti-device.so.0"];
    add_programs(archive, apt, &["cryptsetup-bin", "tpm2-tools"], &programs, ENCRYPTION_DIR)
}

/// Puts programs of Debian's packages into `dir`, with their libraries and the loader `ld.so`.
///
/// # Errors
/// A package cannot be had, or lacks a file.
pub fn add_programs(
    archive: &mut Archive,
    apt: &Apt,
    packages: &[&str],
    programs: &[&str],
    dir: &str,
) -> Result<()> {
    let (dirs, dir) = (directories(apt, packages)?, dir.trim_start_matches('/'));
    let mut wanted = Vec::from_iter(programs.iter().map(|name| (*name).to_owned()));
    while let Some(name) = wanted.pop() {
        let path = format!("{dir}/{}", if name.starts_with("ld-linux") { "ld.so" } else { &name });
        if archive.get(&path).is_none() {
            let elf = dirs.iter().find_map(|dir| std::fs::read(dir.join(&name)).ok());
            let missing = Error::io("find in Debian's packages", &name);
            let elf = elf.ok_or_else(|| missing(std::io::ErrorKind::NotFound.into()))?;
            wanted.extend(needed(&elf));
            archive.file(&path, 0o755, elf)?;
        }
    }
    Ok(())
}

/// The places of programs and libraries in these packages, and in the libraries that they need.
fn directories(apt: &Apt, packages: &[&str]) -> Result<Vec<PathBuf>> {
    let mut wanted = Vec::from_iter(packages.iter().map(|name| (*name).to_owned()));
    let (mut seen, mut dirs) = (BTreeSet::new(), Vec::new());
    while !wanted.is_empty() {
        for root in apt.all_unpacked(&wanted)? {
            for place in ["bin", "sbin", "lib/x86_64-linux-gnu", "lib/aarch64-linux-gnu"] {
                dirs.extend([root.join(place), root.join("usr").join(place)]);
            }
        }
        let text = apt.depends(&wanted.join(" "))?;
        let names =
            text.lines().filter_map(|line| Some(line.split_once("Depends: ")?.1.to_owned()));
        wanted = names.filter(|name| name.contains("lib") && seen.insert(name.clone())).collect();
    }
    Ok(dirs)
}

/// The `DT_NEEDED` entries of a program or library (elf(5)).
fn needed(elf: &[u8]) -> Vec<String> {
    let [entries, names] =
        [&b".dynamic"[..], b".dynstr"].map(|it| elf_section(elf, it).unwrap_or_default());
    let name = |entry: &[u8]| {
        let at = usize::from_le_bytes(*entry.strip_prefix(&1_u64.to_le_bytes())?.first_chunk()?);
        Some(std::ffi::CStr::from_bytes_until_nul(names.get(at..)?).ok()?.to_str().ok()?.to_owned())
    };
    entries.chunks(16).filter_map(name).collect()
}
