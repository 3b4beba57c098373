//! A boot image whose files match its manifest, wherever they lie.

use std::fs::File;
use std::io;
use std::path::Path;

use abi::Arch;
use bootdisk::{BootFiles, Content, Purpose, Slot};
use initd::machine::disk::{installation, scan};
use netboot::bootdir::{MANIFEST, Manifest};
use sha2::{Digest as _, Sha256};

use crate::{Error, Result};

/// Kernel arguments that describe one boot, or that an installed machine must not have.
const NOT_STORED: [&str; 6] =
    ["BOOT_IMAGE=", "initrd=", "quelea.image=", "quelea.trial=", "quelea.slot=", "quelea.state="];

pub struct Image {
    pub manifest: Manifest,
    pub files: BootFiles,
}

impl Image {
    /// Checks a boot directory.
    pub fn open(dir: &Path) -> Result<Self> {
        let file =
            |name: &str| Ok((name.to_owned(), Content::of_file(File::open(dir.join(name))?)?));
        let read = || {
            let manifest = Manifest::parse(&std::fs::read(dir.join(MANIFEST))?)?;
            [MANIFEST].into_iter().chain(manifest.needed()).map(file).collect::<io::Result<_>>()
        };
        Self::check(BootFiles { files: read().map_err(Error::Image)?, cmdline: String::new() })
    }

    /// The image of an attached USB stick or virtual medium.
    pub fn of_medium() -> Option<Result<Self>> {
        let mut disks = scan::all().into_iter().filter(|disk| disk.whole);
        let files = disks.find_map(|disk| {
            let esp = installation::boot_partition(&disk.name, false).ok()??;
            esp.read_slot(Slot::A).ok().flatten().filter(|_| esp.purpose == Purpose::Medium)
        });
        files.map(Self::check)
    }

    pub(crate) fn manifest_of(files: &BootFiles) -> io::Result<Manifest> {
        Manifest::parse(&files.get(MANIFEST).ok_or(io::ErrorKind::NotFound)?.to_vec()?)
    }

    /// Reads every file, and compares it with the manifest.
    pub fn check(files: BootFiles) -> Result<Self> {
        let manifest = Self::manifest_of(&files).map_err(Error::Image)?;
        if manifest.arch != Arch::HOST {
            return Err(Error::OtherArchitecture(manifest.arch));
        }
        for name in manifest.needed() {
            let mut sum = Sha256::new();
            let add = |_, piece: &[u8]| {
                sum.update(piece);
                Ok(())
            };
            files.get(name).map(|file| file.each(add)).transpose().map_err(Error::Image)?;
            if manifest.sha256.get(name) != Some(&identity::hex::encode(&sum.finalize())) {
                return Err(Error::Image(io::Error::other(format!(
                    "{name} does not match its checksum"
                ))));
            }
        }
        if manifest.build.is_empty() {
            return Err(Error::OldImage);
        }
        Ok(Self { manifest, files })
    }

    /// The files for a machine that has booted with `cmdline`, of which `shared` came from its
    /// image. The rest are the machine's own arguments, which stay.
    #[must_use]
    pub fn for_machine(self, cmdline: &str, shared: &str) -> BootFiles {
        let new = self.manifest.cmdline.split_whitespace();
        let is_own =
            |word: &&str| !shared.split_whitespace().chain(new.clone()).any(|it| it == *word);
        let words = new.clone().chain(cmdline.split_whitespace().filter(is_own));
        let stored = words.filter(|word| !NOT_STORED.iter().any(|start| word.starts_with(start)));
        BootFiles { cmdline: Vec::from_iter(stored).join(" "), ..self.files }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_of_another_architecture_is_refused() {
        let arch = Arch::ALL.into_iter().find(|it| *it != Arch::HOST).unwrap();
        let manifest = Content::Bytes(Manifest { arch, ..Manifest::default() }.to_text().into());
        let files = BootFiles { files: vec![(MANIFEST.into(), manifest)], cmdline: String::new() };
        assert!(matches!(Image::check(files), Err(Error::OtherArchitecture(it)) if it == arch));
    }

    #[test]
    fn a_machine_keeps_its_own_arguments_and_gets_those_of_the_new_image() {
        let manifest = Manifest { cmdline: "panic=30 nosmt".into(), ..Manifest::default() };
        let image = Image { manifest, files: BootFiles::default() };
        let booted =
            "vmlinuz=x initrd=node.cpio panic=30 quiet console=ttyS1 quelea.state=format:auto";
        let files = image.for_machine(booted, "vmlinuz=x panic=30 quiet");
        assert_eq!(files.cmdline, "panic=30 nosmt console=ttyS1");
    }
}
