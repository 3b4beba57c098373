//! An encrypted state partition (ADR 039).
//!
//! ```text
//! LUKS2 header ┊ ext4 ┊ the node's files ×2
//! ```
//!
//! The node's files are outside the file system, so that a damaged one can still be repaired.

use std::fs::{self, File};
use std::io::{self, Seek as _};
use std::path::{Path, PathBuf};

use blockdev::{MappedDevice, Target};
use bootdisk::{NodeFiles, NodeFilesArea};

use super::super::console::log;
use super::luks::{self, KEY_FILE};
use super::tpm;

/// The process name of the server that waits for the recovery key.
pub const UNLOCKER: &str = "quelea-unlock";
/// Names the encrypted device, from before the TPM is asked until the node has its files.
const LOCKED_FILE: &str = "/run/quelea/locked";
const CONFIG_DIR: &str = "/etc/quelea";
const HALF_BYTES: u64 = 2 << 20;

/// The decrypted partition.
fn whole() -> MappedDevice {
    MappedDevice("quelea_decrypted".into())
}

/// The part of it that has the file system.
#[must_use]
pub fn file_system() -> MappedDevice {
    MappedDevice("quelea_decrypted_fs".into())
}

/// Whether this machine runs from an encrypted disk.
#[must_use]
pub fn is_open() -> bool {
    Path::new(KEY_FILE).exists() && whole().path().is_ok()
}

/// The device that waits for its key.
#[must_use]
pub fn locked_device() -> Option<PathBuf> {
    fs::read_to_string(LOCKED_FILE).ok().map(|name| Path::new("/dev").join(name))
}

/// Whether these are the files of an encrypted installation.
#[must_use]
pub fn is_used_by(files: &NodeFiles) -> bool {
    files.0.contains_key(tpm::POLICY_FILE)
}

/// What a locked machine needs. Only that is written to the boot partition, or taken from it.
#[must_use]
pub fn public_part(files: &NodeFiles) -> NodeFiles {
    let mut files = files.clone();
    files.0.retain(|name, _| {
        [abi::network::FILE, abi::network::BOOT_PORT_FILE, "hostname"].contains(&name.as_str())
            || ["lease-", "tpm."].iter().any(|start| name.starts_with(start))
    });
    files
}

/// The node's files on a decrypted partition.
pub fn area(mut device: &File) -> io::Result<NodeFilesArea<'_>> {
    let at = device.seek(io::SeekFrom::End(-2 * HALF_BYTES as i64))?;
    Ok(NodeFilesArea { device, at, half_bytes: HALF_BYTES })
}

/// Opens the partition or mirror `name`, and returns the name of its file system's device.
pub fn open(name: &str) -> io::Result<String> {
    let device = luks::open(&Path::new("/dev").join(name), &whole())?;
    let table = [Target::linear(&device, 0, area(&File::open(&device)?)?.at)];
    Ok(file_system().set_table(&table)?.file_name().unwrap_or_default().to_string_lossy().into())
}

/// Stores the node's files, if they have changed.
pub fn save(files: &NodeFiles) -> io::Result<()> {
    let device = blockdev::open_rw(whole().path()?)?;
    let (generation, stored) = area(&device)?.read()?.unwrap_or_default();
    if stored == *files { Ok(()) } else { area(&device)?.write(generation + 1, files) }
}

/// As [`open`], with the TPM's key or the one that an operator has sent. It also restores the
/// node's files, which the agent saves again.
pub(super) fn unlock(name: &str, public: &NodeFiles) -> io::Result<String> {
    // Another image only starts the installed kernel.
    if luks::is_available() {
        fs::write(LOCKED_FILE, name)?;
    }
    // An operator has sent the key, because the TPM has refused.
    let mut needs_sealing = Path::new(KEY_FILE).exists();
    if !needs_sealing {
        let key;
        (key, needs_sealing) = tpm::OWN.unseal(public)?;
        luks::write_key(KEY_FILE, &key)?;
    }
    let opened = open(name).inspect_err(|_| drop(fs::remove_file(KEY_FILE)))?;
    let stored = area(&File::open(whole().path()?)?)?.read()?;
    let (_, mut files) = stored.ok_or_else(|| io::Error::other("it lacks the node's keys"))?;
    if needs_sealing && let Err(error) = seal_again(&mut files) {
        log!("state: cannot seal the disk key to the TPM: {error}");
        files.0.insert(tpm::SEALED_FILE.into(), (0o600, Vec::new()));
    }
    files.write(CONFIG_DIR.as_ref())?;
    fs::remove_file(LOCKED_FILE).map(|()| opened)
}

/// A key that was bound to Secure Boot is never sealed to less.
fn seal_again(files: &mut NodeFiles) -> io::Result<()> {
    match tpm::is_boot_verified() {
        false if tpm::is_bound(files) => {
            Err(io::Error::other("Secure Boot has not verified this image"))
        }
        is_verified => tpm::OWN.seal(files, is_verified),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_keys_nor_trust_are_on_the_boot_partition() {
        let names =
            ["ca.pem", "gossip.key", "network", "node.key", "node.toml", "rack.toml", "tpm.priv"];
        let files = NodeFiles(names.map(|name| (name.to_owned(), (0o600, Vec::new()))).into());
        assert_eq!(Vec::from_iter(public_part(&files).0.into_keys()), ["network", "tpm.priv"]);
    }
}
