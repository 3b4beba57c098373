//! Whether Secure Boot would refuse a loader. A loader gets no trial, so this is checked before.

use std::ops::Range;

use bootdisk::BootFiles;
use sha2::{Digest as _, Sha256};

use crate::{Error, Result, efi};

/// The least generation of each component (shim's SBAT.md).
const SBAT_LEVEL: &str = "SbatLevelRT-605dab50-e046-4300-abb6-3dd810dd8b23";
/// The forbidden hashes (UEFI 2.10, section 32.6.1).
const DBX: &str = "dbx-d719b2cb-3d3a-4596-a3bc-dad00e67656f";

/// Fails unless this machine could start the loaders of these files.
pub(crate) fn check(files: &BootFiles) -> Result<()> {
    for (file, content) in files.loader().map_err(Error::Image)? {
        if efi::has_secure_boot() {
            let program = content.to_vec().map_err(Error::Image)?;
            // Only shim enforces the level.
            let level = if files.is_signed() { Vec::new() } else { efi::variable(SBAT_LEVEL) };
            if let Some(cause) = cause(&program, &level, &efi::variable(DBX)) {
                return Err(Error::RevokedLoader { file, cause });
            }
        }
    }
    Ok(())
}

fn cause(program: &[u8], level: &[u8], dbx: &[u8]) -> Option<String> {
    let program = Executable::parse(program)?;
    if program.hash().is_some_and(|hash| dbx.windows(hash.len()).any(|it| it == hash)) {
        return Some("its hash is in dbx".into());
    }
    generations(program.section(b".sbat\0")?).find_map(|(name, own)| {
        let (_, least) =
            generations(level).find(|(other, least)| *other == name && own < *least)?;
        Some(format!("{name} has SBAT generation {own}, and needs {least}"))
    })
}

/// The first two columns of each line.
fn generations(text: &[u8]) -> impl Iterator<Item = (&str, u32)> {
    text.split(|byte| matches!(byte, b'\n' | 0)).filter_map(|line| {
        let mut columns = std::str::from_utf8(line).ok()?.split(',');
        Some((columns.next()?, columns.next()?.parse().ok()?))
    })
}

/// A PE32+ file.
struct Executable<'a> {
    bytes: &'a [u8],
    /// The offset of its signature `PE`.
    header: usize,
}

impl<'a> Executable<'a> {
    fn parse(bytes: &'a [u8]) -> Option<Self> {
        Some(Self { bytes, header: Self { bytes, header: 0 }.number(0x3c)? })
    }

    fn number(&self, at: usize) -> Option<usize> {
        Some(u32::from_le_bytes(*self.bytes.get(at..)?.first_chunk()?) as usize)
    }

    fn section(&self, name: &[u8]) -> Option<&'a [u8]> {
        let count = self.number(self.header + 6)? & 0xffff;
        let table = self.header + 24 + (self.number(self.header + 20)? & 0xffff);
        let mut entries = (0..count).map(|index| table + 40 * index);
        let entry =
            entries.find(|at| self.bytes.get(*at..).is_some_and(|it| it.starts_with(name)))?;
        self.bytes.get(self.number(entry + 20)?..)?.get(..self.number(entry + 16)?)
    }

    /// The Authenticode hash of a signed file: all but its checksum and its signatures.
    fn hash(&self) -> Option<[u8; 32]> {
        let (checksum, signatures) = (self.header + 88, self.header + 168);
        let parts: [Range<usize>; 3] =
            [0..checksum, checksum + 4..signatures, signatures + 8..self.number(signatures)?];
        let mut hash = Sha256::new();
        for part in parts {
            hash.update(self.bytes.get(part)?);
        }
        Some(hash.finalize().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One section, at 512, and signatures from 600 on.
    fn program() -> Vec<u8> {
        let mut bytes = vec![0; 640];
        for (at, value) in [
            (0x3c, &[64][..]),
            (70, &[1]),
            (84, &[240]),
            (232, &600_u32.to_le_bytes()),
            (328, b".sbat"),
            (344, &[64, 0, 0, 0, 0, 2]),
            (512, b"sbat,1,SBAT\ngrub,4,FSF\ngrub.debian,5,Debian\n"),
        ] {
            bytes[at..at + value.len()].copy_from_slice(value);
        }
        bytes
    }

    #[test]
    fn a_lower_generation_or_a_listed_hash_revokes() {
        let own = program();
        assert_eq!(cause(&own, b"sbat,1,2024010900\nshim,9\ngrub,4\n", &[7; 99]), None);
        let old = cause(&own, b"sbat,1,2025021800\ngrub,5\n", b"");
        assert_eq!(old.unwrap(), "grub has SBAT generation 4, and needs 5");
        let hash = Sha256::digest([&own[..152], &own[156..232], &own[240..600]].concat());
        assert!(cause(&own, b"", &[&[0; 44], &hash[..]].concat()).unwrap().contains("dbx"));
        (0..own.len()).for_each(|len| assert_eq!(cause(&own[..len], b"", b""), None));
    }
}
