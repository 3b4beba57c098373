//! The CPU architectures that nodes have, and their names.

use std::fmt;

/// Formats that name no architecture are from a time when all nodes were x86-64.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Arch {
    #[default]
    Amd64,
    Arm64,
}

/// The names of an architecture's EFI programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EfiNames {
    /// systemd's stub, of which unified kernel images are made.
    pub stub: &'static str,
    pub shim: &'static str,
    pub grub: &'static str,
    /// GRUB for the network.
    pub grub_net: &'static str,
    pub systemd_boot: &'static str,
    /// What firmware loads from `EFI/BOOT` of a disk.
    pub on_disk: &'static str,
    /// What shim loads from there.
    pub grub_on_disk: &'static str,
}

impl Arch {
    pub const ALL: [Self; 2] = [Self::Amd64, Self::Arm64];
    /// That of this program.
    pub const HOST: Self = if cfg!(target_arch = "aarch64") { Self::Arm64 } else { Self::Amd64 };

    /// As Debian, OCI images and the label `arch` have it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    /// Reads a [`name`](Self::name), or the output of `uname -m`.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "amd64" | "x86_64" => Some(Self::Amd64),
            "arm64" | "aarch64" => Some(Self::Arm64),
            _ => None,
        }
    }

    /// That of an ELF file, of which the first 20 bytes are enough (`e_machine` in elf(5)).
    #[must_use]
    pub fn of_elf(elf: &[u8]) -> Option<Self> {
        match elf.strip_prefix(b"\x7fELF\x02\x01")?.get(12..14)? {
            [62, 0] => Some(Self::Amd64),
            [183, 0] => Some(Self::Arm64),
            _ => None,
        }
    }

    /// That of an uncompressed arm64 `Image` or a `bzImage`, by the magic number of its header.
    #[must_use]
    pub fn of_kernel(image: &[u8]) -> Option<Self> {
        let has = |at: usize, magic: &[u8]| image.get(at..).is_some_and(|it| it.starts_with(magic));
        has(56, b"ARM\x64").then_some(Self::Arm64).or(has(0x202, b"HdrS").then_some(Self::Amd64))
    }

    #[must_use]
    pub const fn efi(self) -> EfiNames {
        match self {
            Self::Amd64 => EfiNames {
                stub: "linuxx64.efi.stub",
                shim: "shimx64.efi",
                grub: "grubx64.efi",
                grub_net: "grubnetx64.efi",
                systemd_boot: "systemd-bootx64.efi",
                on_disk: "BOOTX64.EFI",
                grub_on_disk: "GRUBX64.EFI",
            },
            Self::Arm64 => EfiNames {
                stub: "linuxaa64.efi.stub",
                shim: "shimaa64.efi",
                grub: "grubaa64.efi",
                grub_net: "grubnetaa64.efi",
                systemd_boot: "systemd-bootaa64.efi",
                on_disk: "BOOTAA64.EFI",
                grub_on_disk: "GRUBAA64.EFI",
            },
        }
    }
}

impl fmt::Display for Arch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_names_its_architecture() {
        let mut elf = std::fs::read("/proc/self/exe").unwrap();
        assert_eq!(Arch::of_elf(&elf[..20]), Some(Arch::HOST));
        assert_eq!(Arch::parse(std::env::consts::ARCH), Some(Arch::HOST));
        assert_eq!((Arch::of_elf(&elf[..19]), Arch::of_kernel(&elf)), (None, None));
        elf[18] = 183;
        assert_eq!(Arch::of_elf(&elf), Some(Arch::Arm64));
        elf[4] = 1;
        assert_eq!(Arch::of_elf(&elf), None, "32 bits");
    }
}
