//! The boot partitions of an installed node: upgrades, and keeping those of a mirror equal.
//!
//! A change counts if one disk takes it. The other catches up by the generation of the selection.

use std::io;
use std::path::Path;

use bootdisk::{BootFiles, Esp, NodeFiles, Purpose, Selection, Slot, Trial};
use compact::Sort as _;
use initd::machine::disk::installation::{ID_FILE, boot_partition};
use initd::machine::disk::{encrypted, scan};
use netboot::bootdir::Manifest;

use crate::{Error, Image, Result, efi, revocation};

pub struct Installation {
    pub id: u32,
    /// Each with its disk; the most recent first.
    esps: Vec<(String, Esp)>,
    pub selection: Selection,
}

impl Installation {
    /// The id of this machine's installation.
    #[must_use]
    pub fn own_id() -> Option<u32> {
        std::fs::read_to_string(ID_FILE).ok()?.parse().ok()
    }

    /// Records a new installation as this machine's.
    pub fn set_own_id(id: u32) -> Result<()> {
        std::fs::write(ID_FILE, id.to_string()).map_err(Error::io("record the installation"))
    }

    /// Finds the readable boot partitions of this machine's installation.
    pub fn open() -> Result<Self> {
        let id = Self::own_id().ok_or(Error::NotInstalled)?;
        let own = |disk: String| {
            let esp = boot_partition(&disk, true).ok()??;
            let selection = esp.selection().ok()?;
            (esp.id == id && esp.purpose == Purpose::Installation)
                .then_some((selection, (disk, esp)))
        };
        let disks = scan::all().into_iter().filter(|disk| disk.whole);
        let mut found: Vec<_> = disks.filter_map(|disk| own(disk.name)).collect();
        found.stable_sort_by_key(|(selection, _)| std::cmp::Reverse(selection.generation));
        let none = || Error::io("find a readable boot partition")(io::ErrorKind::NotFound.into());
        let selection = found.first().ok_or_else(none)?.0;
        Ok(Self { id, selection, esps: found.into_iter().map(|(_, esp)| esp).collect() })
    }

    /// The disk whose boot partition is the most recent.
    #[must_use]
    pub fn first_disk(&self) -> &str {
        self.esps.first().map_or("", |(disk, _)| disk)
    }

    fn each(&self, change: impl Fn(&Esp) -> io::Result<()>) -> Result<()> {
        let results =
            self.esps.iter().map(|(disk, esp)| change(esp).map_err(Error::disk("write", disk)));
        results.reduce(Result::or).unwrap_or(Ok(()))
    }

    /// The files of a slot, unchecked.
    pub fn slot(&self, slot: Slot) -> Result<BootFiles> {
        let (disk, esp) = self.esps.first().ok_or(Error::NotInstalled)?;
        esp.read_slot(slot).map_err(Error::disk("read", disk))?.ok_or(Error::NoImage)
    }

    #[must_use]
    pub fn manifest(&self, slot: Slot) -> Option<Manifest> {
        Image::manifest_of(&self.slot(slot).ok()?).ok()
    }

    fn select(&mut self, selection: Selection) -> Result<()> {
        self.each(|esp| esp.select(&selection))?;
        self.selection = selection;
        Ok(())
    }

    /// Copies the default slot, its loader and the node's files to another boot partition.
    pub(crate) fn copy_to(&self, esp: &Esp) -> io::Result<()> {
        let files = Image::check(self.slot(self.selection.default).map_err(io::Error::other)?);
        let files = files.map_err(io::Error::other)?.files;
        esp.write_slot(self.selection.default, &files)?;
        esp.write_loader(&files)?;
        if let Some((generation, node)) = self.node_files()
            && esp.node_files()?.is_none_or(|(own, _)| own < generation)
        {
            esp.write_node_files(generation, &node)?;
        }
        esp.select(&Selection { trial: None, ..self.selection })
    }

    /// Ends a trial that is still ordered, and brings an outdated disk up to date. The loader
    /// clears a trial only on the disk that it came from.
    pub fn settle(&mut self) -> Result<()> {
        self.selection.trial = None;
        self.each(|esp| match esp.selection()? {
            own if own.generation < self.selection.generation => self.copy_to(esp),
            own if own.trial.is_some() => esp.select(&self.selection),
            _ => Ok(()),
        })
    }

    /// Writes the idle slot, and orders one boot of it unless `trial` is `None`, which makes it
    /// the default at once. `booted` is the slot that runs, with its build.
    pub fn write(
        &mut self,
        files: &BootFiles,
        trial: Option<Trial>,
        booted: Option<(Slot, &str)>,
    ) -> Result<Slot> {
        revocation::check(files)?;
        if self.is_encrypted() {
            crate::encryption::check_image(files)?;
        }
        self.settle()?;
        // The loader has fallen back to the idle slot, which is then the only one known to boot.
        if let Some((slot, build)) = booted.filter(|(slot, _)| *slot != self.selection.default)
            && self.manifest(slot).is_some_and(|manifest| manifest.build == build)
        {
            self.confirm(slot)?;
        }
        let idle = self.selection.default.other();
        if trial.is_some()
            && self.slot(idle.other()).is_ok_and(|old| old.is_signed() != files.is_signed())
        {
            return Err(Error::OtherLoader);
        }
        // A disk that fails here must not be told to boot the slot.
        let selection = Selection { trial, ..self.selection };
        self.each(|esp| esp.write_slot(idle, files).and_then(|()| esp.select(&selection)))?;
        self.selection = selection;
        if trial.is_none() {
            self.confirm(idle)?;
        }
        Ok(idle)
    }

    /// Makes a slot the default, and its loader the one that firmware starts.
    pub fn confirm(&mut self, slot: Slot) -> Result<()> {
        let generation = self.selection.generation + 1;
        // A disk that missed the slot stays behind, until `settle` copies it there.
        let build_on =
            |esp: &Esp| Some(Image::manifest_of(&esp.read_slot(slot).ok()??).ok()?.build);
        let build = self.esps.iter().find_map(|(_, esp)| build_on(esp)).ok_or(Error::NoImage)?;
        self.esps.retain(|(_, esp)| build_on(esp).as_ref() == Some(&build));
        self.select(Selection { default: slot, trial: None, generation })?;
        let files = self.slot(slot)?;
        // The loader that has booted this machine stays, if an old slot has a revoked one.
        if matches!(revocation::check(&files), Err(Error::RevokedLoader { .. })) {
            return Ok(());
        }
        self.each(|esp| esp.write_loader(&files))
    }

    /// Registers the disks again if the firmware has lost its entries. Returns whether it has.
    #[must_use]
    pub fn restore_boot_entries(&self) -> bool {
        let disks = Vec::from_iter(self.esps.iter().map(|(disk, _)| disk.clone()));
        !efi::has_entry() && efi::register(&disks, false).is_ok()
    }

    fn node_files(&self) -> Option<(u64, NodeFiles)> {
        let copies = self.esps.iter().filter_map(|(_, esp)| esp.node_files().ok().flatten());
        copies.max_by_key(|(generation, _)| *generation)
    }

    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        encrypted::is_open() || self.node_files().is_some_and(|(_, it)| encrypted::is_used_by(&it))
    }

    /// Stores the node's files, on each disk on which they differ.
    pub fn save(&self, files: &NodeFiles) -> Result<()> {
        if !self.is_encrypted() && !encrypted::is_used_by(files) {
            return self.save_in_clear(files);
        }
        encrypted::save(files)
            .map_err(Error::io("store the node's files on its encrypted disk"))?;
        self.save_in_clear(&encrypted::public_part(files))
    }

    fn save_in_clear(&self, files: &NodeFiles) -> Result<()> {
        let generation = self.node_files().map_or(0, |(generation, _)| generation) + 1;
        self.each(|esp| match esp.node_files()? {
            Some((_, stored)) if stored == *files => Ok(()),
            _ => esp.write_node_files(generation, files),
        })
    }

    /// Does what the loader would, for a machine that has booted from elsewhere: writes `kernel`,
    /// `initrd` and `cmdline` of the slot that is due to a directory. Returns false for a signed
    /// image, whose parts would be started unverified.
    pub fn stage_for_kexec(&mut self, dir: &Path) -> Result<bool> {
        let Selection { default, trial, .. } = self.selection;
        self.settle()?;
        let slot = if trial.is_some() { default.other() } else { default };
        let files = self.slot(slot)?;
        if files.is_signed() {
            return Ok(false);
        }
        let trial =
            trial.map(|it| format!(" panic=10 quelea.trial={}", it.seconds)).unwrap_or_default();
        let slot = bootdisk::SlotArgument { slot, id: self.id };
        let write = || {
            std::fs::create_dir_all(dir)?;
            for (name, parts) in
                [("kernel", &[bootdisk::KERNEL][..]), ("initrd", &bootdisk::INITRDS)]
            {
                let mut out = std::fs::File::create(dir.join(name))?;
                for content in parts.iter().filter_map(|part| files.get(part)) {
                    content.each(|_, piece| io::Write::write_all(&mut out, piece))?;
                }
            }
            std::fs::write(
                dir.join("cmdline"),
                format!("{} quelea.slot={slot}{trial}", files.cmdline),
            )
        };
        write().map_err(Error::io("copy the installed kernel")).map(|()| true)
    }
}
