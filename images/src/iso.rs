//! The ISO for a BMC's virtual CD drive, written by `xorriso` and mtools.
//!
//! UEFI starts the loader from a FAT image that the El Torito catalog names (UEFI 2.10, 13.3.2.1).
//! The catalog cannot state a size above 32 MiB, so that image holds only shim and GRUB, which
//! reads the kernel from the ISO. A signed UKI has to be the loader itself.

use crate::{BootDir, Error, Result, bootdir::UKI, deb::run};
use abi::EfiNames;
use std::{path::Path, process::Command};

const PROGRAMS: [&str; 3] = ["xorriso", "mformat", "mcopy"];
const FAT_IMAGE: &str = "efi.img";
/// Room in the FAT image for its tables and directories.
const FAT_OVERHEAD_BYTES: usize = 1 << 20;
/// The date of all files, so that each build has the same bytes. FAT has none before 1980.
const DATE_S: &str = "946684800";

/// Checks what [`write`] needs, before an image is built.
pub(crate) fn check(cmdline: &str) -> Result<()> {
    if cmdline.contains(|c: char| c.is_control() || c == '\'' || c == '"') {
        return Err(Error::Iso("its kernel arguments cannot contain quotes; correct --cmdline"));
    }
    let is_missing = |program: &&str| Command::new(program).arg("--version").output().is_err();
    PROGRAMS.into_iter().find(is_missing).map_or(Ok(()), |it| Err(Error::NoIsoProgram(it)))
}

pub(crate) fn write(dir: &BootDir, path: &Path) -> Result<()> {
    let staging = path.with_extension(format!("tmp{}", std::process::id()));
    let written = assemble(dir, &staging).and_then(|()| {
        std::fs::rename(staging.join("iso"), path).map_err(Error::io("rename", path))
    });
    let _ = fstree::remove(&staging);
    written
}

/// Writes the file `iso` in `staging`.
fn assemble(dir: &BootDir, staging: &Path) -> Result<()> {
    let put = |path: &str, bytes: &[u8]| {
        let path = staging.join(path);
        let parent = std::fs::create_dir_all(path.parent().unwrap_or(staging));
        parent.and_then(|()| std::fs::write(&path, bytes)).map_err(Error::io("write", &path))
    };
    let EfiNames { on_disk, grub_on_disk, shim, grub, .. } = dir.manifest.arch.efi();
    let loaders: &[_] = match dir.manifest.signed {
        true => &[(on_disk, UKI)],
        false => &[(on_disk, shim), (grub_on_disk, grub)],
    };
    let mut fat_bytes = FAT_OVERHEAD_BYTES;
    for (to, from) in loaders {
        let no_loader = "shim or GRUB could not be downloaded; run `apt-get update`, and try again";
        let bytes = dir.files.get(from).ok_or(Error::Iso(no_loader))?;
        put(&format!("fat/EFI/BOOT/{to}"), bytes)?;
        fat_bytes += bytes.len();
    }
    if !dir.manifest.signed {
        for name in dir.initrds().into_iter().chain(["vmlinuz"]) {
            put(&format!("root/quelea/{name}"), &dir.file(name))?;
        }
        // Debian's GRUB looks on the drive that it came from, which a firmware may show as either.
        for tree in ["root", "fat"] {
            put(&format!("{tree}/EFI/debian/grub.cfg"), grub_script(dir).as_bytes())?;
        }
    }
    let fat = format!("root/{FAT_IMAGE}");
    put(&fat, &[])?;
    let program = |name: &str| {
        let mut command = Command::new(name);
        command.current_dir(staging).env("SOURCE_DATE_EPOCH", DATE_S).env("TZ", "UTC");
        command
    };
    let sectors = (fat_bytes.next_multiple_of(1 << 20) / 512).to_string();
    let geometry = ["-T", &sectors, "-h", "64", "-s", "32"];
    run(program("mformat").args(["-i", &fat, "-C", "-N", "1"]).args(geometry).arg("::"))?;
    run(program("mcopy").args(["-i", &fat, "-s", "fat/EFI", "::"]))?;
    let mut xorriso = program("xorriso");
    xorriso.args(["-as", "mkisofs", "-quiet", "-r", "-V", "QUELEA", "--set_all_file_dates"]);
    xorriso.arg(format!("={DATE_S}"));
    run(xorriso.args(["-e", FAT_IMAGE, "-no-emul-boot", "-o", "iso", "root"])).map(drop)
}

/// If a file cannot be loaded, the firmware goes on to its next boot entry.
fn grub_script(dir: &BootDir) -> String {
    let words = dir.manifest.cmdline.split_whitespace().map(|word| format!(" '{word}'"));
    let initrds = dir.initrds().into_iter().map(|name| format!(" /quelea/{name}"));
    let (words, initrds) = (String::from_iter(words), String::from_iter(initrds));
    format!(
        "search --no-floppy --set=root --file /quelea/vmlinuz\n\
         if linux /quelea/vmlinuz{words}; then\n  if initrd{initrds}; then\n    boot\n  fi\nfi\n\
         exit 1\n"
    )
}
