//! A slot: the files of one boot image, and the kernel arguments of this machine.
//!
//! Its first cluster lists the files in their order, as `NAME BYTES` lines and a checksum, so that
//! a reader needs neither the directory nor the allocation table.

use std::fmt::Write as _;
use std::io;

use abi::{Arch, EfiNames};

use crate::fat::Directory;
use crate::geometry::cluster;
use crate::{Content, Esp, Purpose, Slot, SlotArgument, invalid};

pub const KERNEL: &str = "vmlinuz";
/// In the order in which the kernel gets them: it finds microcode only in the first.
pub const INITRDS: [&str; 2] = ["firmware.cpio", "initramfs.cpio"];
const INDEX: &str = "index";
const CMDLINE: &str = "cmdline";
const SCRIPT: &str = "boot.cfg";
const CHECKSUM: &str = "crc32 ";

/// A boot image for one machine.
#[derive(Clone, Default)]
pub struct BootFiles {
    /// By their names in a boot directory.
    pub files: Vec<(String, Content)>,
    pub cmdline: String,
}

impl BootFiles {
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Content> {
        self.files.iter().find(|(own, _)| own == name).map(|(_, content)| content)
    }

    /// Whether it boots as a unified kernel image that is signed with an operator's key.
    #[must_use]
    pub fn is_signed(&self) -> bool {
        self.get(self.efi().systemd_boot).is_some()
    }

    /// The names of its architecture, which its EFI stub tells.
    pub(crate) fn efi(&self) -> EfiNames {
        let arch = Arch::ALL.into_iter().find(|arch| self.get(arch.efi().stub).is_some());
        arch.unwrap_or_default().efi()
    }
}

impl Esp {
    fn slot_directory(slot: Slot) -> (u32, Directory) {
        let at = cluster::SLOT + slot as u32;
        (at, Directory::new(at, cluster::QUELEA))
    }

    /// Makes a slot empty, for readers and for the loader.
    pub(crate) fn clear_slot(&self, slot: Slot) -> io::Result<()> {
        let (area, (at, directory)) = (self.geometry.slot(slot), Self::slot_directory(slot));
        self.commit_cluster(area.start, &[0; 512])?;
        let directory = self.write_area(area, &[], directory)?;
        self.write_directory(at, directory)?;
        self.flush()
    }

    /// The GRUB script that boots a slot. It returns if a file cannot be loaded.
    fn script(&self, slot: Slot, image: &BootFiles) -> io::Result<String> {
        if image.cmdline.contains(|c: char| c.is_control() || c == '\'' || c == '"') {
            return Err(invalid("the kernel arguments of a disk cannot contain quotes"));
        }
        let dir = format!("/quelea/{}", slot.name());
        let mut words: Vec<String> =
            image.cmdline.split_whitespace().map(|word| format!("'{word}'")).collect();
        if self.purpose == Purpose::Installation {
            words.push(format!("quelea.slot={}", SlotArgument { slot, id: self.id }));
        }
        let initrds = INITRDS.iter().filter(|name| image.get(name).is_some());
        let initrds: String = initrds.map(|name| format!(" {dir}/{name}")).collect();
        let words = words.join(" ");
        Ok(format!(
            "if linux {dir}/{KERNEL} {words} $more; then\n  if initrd{initrds}; then\n    boot\n  fi\nfi\n"
        ))
    }

    /// Replaces a slot's files. Until that is complete, the slot is empty.
    ///
    /// # Errors
    /// If the files do not fit or the arguments are invalid, nothing has changed.
    pub fn write_slot(&self, slot: Slot, image: &BootFiles) -> io::Result<()> {
        let cmdline = Content::Bytes(image.cmdline.clone().into_bytes());
        let script = Content::Bytes(self.script(slot, image)?.into_bytes());
        let mut files = vec![(CMDLINE, &cmdline), (SCRIPT, &script)];
        files.extend(image.files.iter().map(|(name, content)| (name.as_str(), content)));
        let mut index = String::new();
        for (name, content) in &files {
            let _ = writeln!(index, "{name} {}", content.size_bytes());
        }
        let _ = writeln!(index, "{CHECKSUM}{}", crc32fast::hash(index.as_bytes()));
        let area = self.geometry.slot(slot);
        let clusters =
            files.iter().map(|(_, it)| u64::from(self.geometry.clusters(it.size_bytes())));
        if clusters.sum::<u64>() >= area.len() as u64 || index.len() >= 512 {
            return Err(self.too_large(&area, &files));
        }
        self.clear_slot(slot)?;
        let (at, directory) = Self::slot_directory(slot);
        let directory = directory.file(INDEX, area.start, index.len() as u64);
        let directory = self.write_area(area.start + 1..area.end, &files, directory)?;
        self.write_chains(std::slice::from_ref(&(area.start..area.start + 1)))?;
        self.flush()?;
        self.write_directory(at, directory)?;
        self.commit_cluster(area.start, index.as_bytes())
    }

    /// The files of a slot; `None` if it is empty.
    pub fn read_slot(&self, slot: Slot) -> io::Result<Option<BootFiles>> {
        let area = self.geometry.slot(slot);
        let index = self.content(area.start, 512).to_vec()?;
        let index = String::from_utf8_lossy(&index);
        let Some((list, sum)) = index.trim_end_matches(['\0', '\n']).split_once(CHECKSUM) else {
            return Ok(None);
        };
        let damaged = || invalid(format!("the index of slot {} is damaged", slot.name()));
        if sum.parse() != Ok(crc32fast::hash(list.as_bytes())) {
            return Err(damaged());
        }
        let (mut image, mut at) = (BootFiles::default(), area.start + 1);
        for line in list.lines() {
            let (name, len) = line.split_once(' ').ok_or_else(damaged)?;
            let len = len.parse().map_err(|_| damaged())?;
            let content = self.content(at, len);
            let end = at.checked_add(self.geometry.clusters(len));
            at = end.filter(|end| *end <= area.end).ok_or_else(damaged)?;
            match name {
                CMDLINE => image.cmdline = String::from_utf8_lossy(&content.to_vec()?).into_owned(),
                SCRIPT => {}
                _ => image.files.push((name.to_owned(), content)),
            }
        }
        Ok(Some(image))
    }
}
