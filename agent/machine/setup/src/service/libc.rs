//! Which C library a build of `quelead` needs.
//!
//! Release builds are static and need none. `cargo install --git` ignores `.cargo/config.toml`
//! and links against the builder's glibc, which other machines may lack.

/// A glibc version: major, minor.
pub type GlibcVersion = (u32, u32);

/// Whether an ELF64 file names a dynamic loader (`PT_INTERP`, see elf(5)).
#[must_use]
pub fn is_dynamic(elf: &[u8]) -> bool {
    const PT_INTERP: [u8; 4] = [3, 0, 0, 0];
    fn bytes<const N: usize>(elf: &[u8], at: usize) -> Option<[u8; N]> {
        elf.get(at..)?.first_chunk().copied()
    }
    let has_interpreter = || {
        let table = usize::try_from(u64::from_le_bytes(bytes(elf, 0x20)?)).ok()?;
        let size = usize::from(u16::from_le_bytes(bytes(elf, 0x36)?));
        let count = usize::from(u16::from_le_bytes(bytes(elf, 0x38)?));
        Some((0..count).any(|n| bytes(elf, table.saturating_add(n * size)) == Some(PT_INTERP)))
    };
    elf.starts_with(b"\x7fELF") && has_interpreter() == Some(true)
}

/// The newest glibc symbol version that a program uses; `None` if it is static.
#[must_use]
pub fn required_glibc(elf: &[u8]) -> Option<GlibcVersion> {
    if !is_dynamic(elf) {
        return None;
    }
    // The dynamic string table holds the versions as NUL-terminated strings.
    let versions = elf.split(|byte| *byte == 0).filter_map(|text| text.strip_prefix(b"GLIBC_"));
    versions.filter_map(|version| parse(str::from_utf8(version).ok()?)).max()
}

/// Parses `2.36` or `2.2.5`.
pub(super) fn parse(version: &str) -> Option<GlibcVersion> {
    let mut numbers = version.split('.').map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dynamic_programs_need_glibc() {
        let dynamic = std::fs::read("/bin/true").unwrap();
        assert!(required_glibc(&dynamic).is_some_and(|version| version >= (2, 17)));
        // Tests are linked statically.
        assert_eq!(required_glibc(&std::fs::read("/proc/self/exe").unwrap()), None);
        for length in [0, 4, 0x38, 0x40] {
            assert_eq!(required_glibc(&dynamic[..length]), None, "cut at {length}");
        }
    }
}
