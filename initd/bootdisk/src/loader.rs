//! The boot loader in `EFI/BOOT`, and its configuration.

use std::io;

use abi::EfiNames;

use crate::fat::{self, Directory};
use crate::geometry::cluster;
use crate::{BootFiles, Content, Esp, Slot, invalid};

/// Debian's signed GRUB reads this from `/EFI/debian`. A trial that cannot be cleared is not
/// started, or it would repeat for ever. The idle slot is the last resort, then the firmware's
/// next boot entry.
pub(crate) const GRUB_CFG: &str = r#"set slot=a
set idle=b
load_env -f /quelea/grubenv slot idle trial
if [ -n "$trial" ]; then
  set more="panic=10 quelea.trial=$trial"
  set trial=
  if save_env -f /quelea/grubenv trial; then
    source /quelea/$idle/boot.cfg
  fi
fi
set more=
source /quelea/$slot/boot.cfg
source /quelea/$idle/boot.cfg
exit 1
"#;
pub(crate) const LOADER_CONF: &str = "timeout 0\neditor no\nauto-entries no\n";

/// An entry of systemd-boot.
pub(crate) fn entry(slot: Slot) -> String {
    format!("title Quelea, slot {0}\nefi /quelea/{0}/uki.efi\n", slot.name())
}

impl BootFiles {
    /// The files of `EFI/BOOT`.
    pub fn loader(&self) -> io::Result<Vec<(&'static str, &Content)>> {
        let EfiNames { on_disk, grub_on_disk, systemd_boot, shim, grub, .. } = self.efi();
        let names: &[(&str, &str)] = match self.is_signed() {
            true => &[(on_disk, systemd_boot)],
            false => &[(on_disk, shim), (grub_on_disk, grub)],
        };
        let file = |(to, from): &(&'static str, &str)| {
            Ok((*to, self.get(from).ok_or_else(|| invalid(format!("the boot files lack {from}")))?))
        };
        names.iter().map(file).collect()
    }
}

impl Esp {
    /// Makes the loader that of these files. shim and GRUB change together, because a newer shim
    /// may revoke an older GRUB.
    pub fn write_loader(&self, files: &BootFiles) -> io::Result<()> {
        let on_disk = files.efi().on_disk;
        let (files, entries) = (files.loader()?, self.content(cluster::EFI_BOOT, 512).to_vec()?);
        let current = |name: &str| {
            let (stem, extension) = name.split_once('.')?;
            let short = format!("{stem:8}{extension}");
            let (at, len) = fat::find(&entries, short.as_bytes().try_into().ok()?)?;
            let is_inside =
                (self.geometry.loader(0).start..self.geometry.loader(1).end).contains(&at);
            is_inside.then_some((at, len))
        };
        let is_same = |(name, new): &(&str, &Content)| {
            let old = current(name).filter(|(_, len)| *len == new.size_bytes());
            let old = old.and_then(|(at, len)| self.content(at, len).to_vec().ok());
            old.is_some() && old == new.to_vec().ok()
        };
        if files.iter().all(is_same) {
            return Ok(());
        }
        let first = self.geometry.loader(0);
        let half = usize::from(current(on_disk).is_some_and(|(at, _)| first.contains(&at)));
        let directory = Directory::new(cluster::EFI_BOOT, cluster::EFI);
        let directory = self.write_area(self.geometry.loader(half), &files, directory)?;
        let old = self.geometry.loader(1 - half);
        let directory = directory.file("SPARE.BIN", old.start, self.geometry.size(&old));
        self.commit_directory(cluster::EFI_BOOT, directory)?;
        self.write_chains([old])?;
        self.flush()
    }
}
