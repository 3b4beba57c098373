//! Makes the encrypted state partitions of a new installation, before their disks have a table.

use std::io;
use std::path::{Path, PathBuf};

use abi::boot::ENCRYPTION_PART;
use blockdev::{MappedDevice, Target, open_rw};
use bootdisk::{BootFiles, Device as _, NodeFiles};
use initd::machine::disk::luks::{self, HEADER_BYTES, KEY_FILE};
use initd::machine::disk::{LABEL, encrypted, format_state, tpm};

use crate::{Error, Image, Payload, Plan, Result};

/// Fails if an encrypted machine could not boot these files.
pub(crate) fn check_image(files: &BootFiles) -> Result<()> {
    let parts = Image::manifest_of(files).map_err(Error::Image)?.parts;
    parts.iter().any(|it| it == ENCRYPTION_PART).then_some(()).ok_or(Error::NoEncryptionPart("new"))
}

impl Payload {
    /// Has the installation encrypted with this key. It writes to no disk.
    pub fn encrypt(&mut self, plan: &Plan, key: &str) -> Result<()> {
        match plan {
            _ if !tpm::exists() => return Err(Error::NoTpm),
            _ if !luks::is_available() => return Err(Error::NoEncryptionPart("running")),
            Plan::Fresh { has_state: true, .. } => check_image(&self.boot)?,
            _ => return Err(Error::PlainState),
        }
        // Otherwise the key would be bound to less than the operator expects, or to another boot.
        if self.boot.is_signed() != tpm::is_boot_verified() {
            return Err(Error::OtherChain);
        }
        luks::write_key(KEY_FILE, key.as_bytes())
            .and_then(|()| tpm::OWN.seal(&mut self.node, self.boot.is_signed()))
            .map_err(Error::io("seal the disk key to the TPM"))
    }
}

/// Mapped devices that end when this is dropped.
struct Mappings(Vec<MappedDevice>);

impl Mappings {
    fn add(
        &mut self,
        create: impl FnOnce(&MappedDevice) -> io::Result<PathBuf>,
    ) -> io::Result<PathBuf> {
        let device = MappedDevice(format!("quelea_install_{}", self.0.len()));
        self.0.push(device.clone());
        device.remove().and_then(|()| create(&device))
    }
}

impl Drop for Mappings {
    fn drop(&mut self) {
        self.0.iter().rev().for_each(|device| drop(device.remove_when_closed()));
    }
}

/// Writes the same bytes to a range of each disk.
pub(crate) fn format(disks: &[String], at: u64, bytes: u64, files: &NodeFiles) -> io::Result<()> {
    blockdev::load_modules(&["dm_mod"])?;
    let (mut mappings, mut header, mut devices) = (Mappings(Vec::new()), Vec::new(), Vec::new());
    for disk in disks {
        // The device mapper takes no disk that the installer has claimed.
        let (_guard, whole) = blockdev::attach_loop(&open_rw(Path::new("/dev").join(disk))?, None)?;
        let part = mappings.add(|it| it.set_table(&[Target::linear(&whole, at, bytes)]))?;
        if header.is_empty() {
            luks::format(&part, LABEL)?;
            header = open_rw(&part)?.read_vec(0, HEADER_BYTES as usize)?;
        } else {
            open_rw(&part)?.commit(0, &header)?;
        }
        devices.push(open_rw(mappings.add(|it| luks::open(&part, it))?)?);
    }
    format_state(&Vec::from_iter(devices.iter().map(|device| (device, 0))))?;
    devices.iter().try_for_each(|device| encrypted::area(device)?.write(1, files))
}
