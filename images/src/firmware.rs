//! The second archive of the rack set: CPU microcode, and the firmware that its drivers ask for.
//! After the boot, a machine deletes the files that its drivers do not use.

use crate::{Error, Result, cpio::Archive, deb, modules::Closure};
use abi::Arch;
use std::path::{Path, PathBuf};

/// Of the component `non-free-firmware`. Debian 13 has moved Intel's files to the last one.
const PACKAGES: [&str; 5] = [
    "firmware-bnx2",
    "firmware-bnx2x",
    "firmware-qlogic",
    "firmware-realtek",
    "firmware-misc-nonfree",
];
const X86_PACKAGES: [&str; 2] = ["intel-microcode", "amd64-microcode"];
const OPTIONAL_PACKAGES: [&str; 1] = ["firmware-intel-misc"];
/// The directories of microcode, and the files in which the kernel looks for it at its start
/// (Documentation/arch/x86/microcode.rst).
const MICROCODE: [(&str, &str); 2] = [
    ("amd-ucode", "kernel/x86/microcode/AuthenticAMD.bin"),
    ("intel-ucode", "kernel/x86/microcode/GenuineIntel.bin"),
];
/// Files that may be missing, by the start of their names.
pub const EXCEPTIONS: [&str; 4] = [
    // Only defaults, for a board whose own firmware has no parameters.
    "isci/",
    // Patches for the PHY of 2.5 and 5 Gbit/s desktop cards, newer than Debian 12's package.
    "rtl_nic/rtl8125d",
    "rtl_nic/rtl8126a",
    // Only for USB add-on cards without a ROM; it may not be redistributed.
    "renesas_usb_fw.mem",
];

/// Directories like `/lib/firmware`; the first that has a file wins.
#[derive(Debug, Clone)]
pub struct Sources(pub Vec<PathBuf>);

impl Sources {
    /// An operator's own directory, then Debian's packages.
    ///
    /// # Errors
    /// [`Error::Tool`] when apt fails and the cache lacks a package.
    pub fn fetch(own: Option<&Path>, apt: &deb::Apt) -> Result<Self> {
        let apt = apt.non_free_firmware();
        let optional = OPTIONAL_PACKAGES.iter().filter_map(|name| apt.unpacked(name).ok());
        let mut roots: Vec<PathBuf> = optional.collect();
        for package in X86_PACKAGES.iter().filter(|_| apt.arch == Arch::Amd64).chain(&PACKAGES) {
            roots.push(apt.unpacked(package)?);
        }
        let dirs = roots
            .iter()
            .flat_map(|root| ["lib/firmware", "usr/lib/firmware"].map(|it| root.join(it)));
        Ok(Self(own.map(Path::to_owned).into_iter().chain(dirs).collect()))
    }

    fn find(&self, name: &str) -> Option<PathBuf> {
        self.0.iter().map(|dir| dir.join(name)).find(|path| path.exists())
    }

    /// The archive. The microcode comes first and is not compressed, or the kernel misses it.
    ///
    /// # Errors
    /// [`Error::NoFirmware`], [`Error::Io`].
    pub fn archive(&self, modules: &Closure) -> Result<Vec<u8>> {
        let mut microcode = Archive::new();
        for (dir, path) in MICROCODE {
            let Some(dir) = self.find(dir) else { continue };
            let entries = std::fs::read_dir(&dir).map_err(Error::io("list", &dir))?;
            let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
            files.retain(|file| file.extension().is_none_or(|it| it == "bin" || it == "initramfs"));
            files.sort();
            let parts =
                files.iter().map(|file| std::fs::read(file).map_err(Error::io("read", file)));
            microcode.file(path, 0o644, parts.collect::<Result<Vec<_>>>()?.concat())?;
        }
        let (mut firmware, mut index) = (Archive::new(), String::new());
        for (module, entry) in &modules.modules {
            for file in &entry.info.firmware {
                match self.find(file) {
                    Some(path) => {
                        firmware.file_from(&format!("lib/firmware/{file}"), 0o644, &path)?;
                        index.extend([module, " ", file, "\n"]);
                    }
                    None if EXCEPTIONS.iter().any(|start| file.starts_with(start)) => {}
                    None => {
                        return Err(Error::NoFirmware {
                            module: module.clone(),
                            file: file.clone(),
                        });
                    }
                }
            }
        }
        firmware.file("lib/firmware/index", 0o644, index)?;
        let packed = zstd::bulk::compress(&firmware.to_bytes(), 9);
        let mut bytes = microcode.to_bytes();
        bytes.extend(packed.map_err(Error::io("compress", "the firmware"))?);
        bytes.resize(bytes.len().next_multiple_of(512), 0);
        Ok(bytes)
    }
}
