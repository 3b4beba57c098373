//! The second archive of the rack set: CPU microcode, and the firmware that its drivers ask for.
//! After the boot, a machine deletes the files that its drivers do not use.

use crate::{Error, Initramfs, Result, cpio::Archive, deb, modules::Closure};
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
/// Packages that are fetched only if a driver of the image asks for a file with this start.
const DRIVER_PACKAGES: [(&str, &str); 8] = [
    ("phanfw.bin", "firmware-netxen"),
    ("myri10ge", "firmware-myricom"),
    ("liquidio/", "firmware-cavium"),
    ("netronome/", "firmware-netronome"),
    ("amdgpu/", "firmware-amd-graphics"),
    ("radeon/", "firmware-amd-graphics"),
    ("i915/", "firmware-intel-graphics"),
    ("xe/", "firmware-intel-graphics"),
];
/// The directories of microcode, and the files in which the kernel looks for it at its start
/// (Documentation/arch/x86/microcode.rst).
const MICROCODE: [(&str, &str); 2] = [
    ("amd-ucode", "kernel/x86/microcode/AuthenticAMD.bin"),
    ("intel-ucode", "kernel/x86/microcode/GenuineIntel.bin"),
];
/// Files that may be missing, by the start of their names.
pub const EXCEPTIONS: [&str; 5] = [
    // Only defaults, for a board whose own firmware has no parameters.
    "isci/",
    // QLogic's cards have a copy in their flash.
    "phanfw.bin",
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
    /// An operator's own directory, then Debian's packages for these modules.
    ///
    /// # Errors
    /// [`Error::Tool`] when apt fails and the cache lacks a package.
    pub fn fetch(own: Option<&Path>, apt: &deb::Apt, modules: &Closure) -> Result<Self> {
        let apt = apt.non_free_firmware();
        let files = || modules.modules.values().flat_map(|module| &module.info.firmware);
        let wanted = DRIVER_PACKAGES.iter().filter(|it| files().any(|file| file.starts_with(it.0)));
        let optional = OPTIONAL_PACKAGES.into_iter().chain(wanted.map(|it| it.1));
        let optional = optional.filter_map(|name| apt.unpacked(name).ok());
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

    /// Each module that asks for files which are neither here nor in its image, with those files.
    #[must_use]
    pub fn missing<'a>(&self, image: &'a Initramfs) -> Vec<(&'a str, Vec<&'a str>)> {
        let is_missing = |file: &&str| {
            !EXCEPTIONS.iter().any(|start| file.starts_with(start))
                && self.find(file).is_none()
                && !is_added(image, file)
        };
        let all = image.closure.modules.iter().map(|(name, module)| {
            let files = module.info.firmware.iter().map(String::as_str);
            (name.as_str(), Vec::from_iter(files.filter(is_missing)))
        });
        all.filter(|(_, files)| !files.is_empty()).collect()
    }

    /// The archive, without the files that are [missing](Self::missing). The microcode comes first
    /// and is not compressed, or the kernel misses it.
    ///
    /// # Errors
    /// [`Error::Io`].
    pub fn archive(&self, image: &Initramfs) -> Result<Vec<u8>> {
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
        for (module, entry) in &image.closure.modules {
            for file in &entry.info.firmware {
                // An added file is in the initramfs. It is listed, so that it is freed like others.
                if !is_added(image, file) {
                    let Some(path) = self.find(file) else { continue };
                    firmware.file_from(&format!("lib/firmware/{file}"), 0o644, &path)?;
                }
                index.extend([module, " ", file, "\n"]);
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

/// Whether the initramfs has a firmware file, in a form that the kernel loads.
fn is_added(image: &Initramfs, file: &str) -> bool {
    let has = |suffix| image.additions.has_file(&format!("lib/firmware/{file}{suffix}"));
    ["", ".xz", ".zst"].into_iter().any(has)
}
