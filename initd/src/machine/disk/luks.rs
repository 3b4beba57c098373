//! LUKS2 volumes, by the image's `cryptsetup`. A key is always a file in memory.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use abi::boot::ENCRYPTION_DIR;
use blockdev::MappedDevice;

/// The key of this machine's disks, once it is known.
pub const KEY_FILE: &str = "/run/quelea/disk.key";
pub const HEADER_BYTES: u64 = 4 << 20;
/// A key has 256 random bits, so stretching it would only cost memory and time.
const NO_STRETCHING: &str = "--pbkdf pbkdf2 --pbkdf-force-iterations 1000";

/// Whether the running image has the programs.
#[must_use]
pub fn is_available() -> bool {
    Path::new(ENCRYPTION_DIR).exists()
}

/// Runs one of those programs in `dir`, and returns its output. No argument has a space.
pub(super) fn run(program: &str, arguments: &str, dir: &str) -> io::Result<Vec<u8>> {
    if !is_available() {
        return Err(io::Error::other(
            "the running boot image was built without `--with encryption`",
        ));
    }
    let mut command = Command::new(format!("{ENCRYPTION_DIR}/ld.so"));
    command.args(["--library-path", ENCRYPTION_DIR, &format!("{ENCRYPTION_DIR}/{program}")]);
    command.args(arguments.split_whitespace()).current_dir(dir).stdin(Stdio::null()).env_clear();
    command.envs([("DM_DISABLE_UDEV", "1"), ("TPM2TOOLS_TCTI", "device:/dev/tpmrm0")]);
    let output = command.env("TSS2_LOG", "all+none").output()?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    let text = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("{program}: {}", text.trim().replace('\n', "; "))))
}

fn cryptsetup(verb: &str, device: &Path, key: &str, rest: &str) -> io::Result<()> {
    blockdev::load_modules(&["dm_crypt", "algif_skcipher"])?;
    let device = device.display();
    run("cryptsetup", &format!("{verb} -q --disable-locks --key-file {key} {device} {rest}"), "/")
        .map(drop)
}

/// Stores a key where only root reads it.
pub fn write_key(path: &str, key: &[u8]) -> io::Result<()> {
    let write = |file: &mut std::fs::File| io::Write::write_all(file, key);
    abi::file::replace_with(path.as_ref(), 0o600, abi::file::Durability::PowerCut, write)
}

/// Sectors of 4 KiB suit every disk that may later join a mirror, but must divide the device.
pub fn format(device: &Path, label: &str) -> io::Result<()> {
    let sector_bytes = if super::device_bytes(device)?.is_multiple_of(4096) { 4096 } else { 512 };
    let options = format!(
        "--type luks2 --cipher aes-xts-plain64 --key-size 512 --sector-size {sector_bytes} \
         {NO_STRETCHING} --offset {} --label {label}",
        HEADER_BYTES / 512
    );
    cryptsetup("luksFormat", device, KEY_FILE, &options)
}

/// Returns the decrypted device, which may exist already.
pub fn open(device: &Path, mapped: &MappedDevice) -> io::Result<PathBuf> {
    let rest = format!("{} --allow-discards --disable-keyring", mapped.0);
    mapped
        .path()
        .or_else(|_| cryptsetup("open", device, KEY_FILE, &rest).and_then(|()| mapped.path()))
}

/// Fails unless the key in this file opens the device.
pub fn check_key(device: &Path, key: &str) -> io::Result<()> {
    cryptsetup("open", device, key, "--test-passphrase")
}

/// Replaces the key in the file `old` with this machine's. One of the two works at any moment.
pub fn take_over(device: &Path, old: &str) -> io::Result<()> {
    cryptsetup("luksAddKey", device, old, &format!("{KEY_FILE} {NO_STRETCHING}"))?;
    cryptsetup("luksRemoveKey", device, old, "")
}

/// The label in the header at the start of a device, if it is one of ours.
pub(super) fn label(start: &[u8]) -> Option<String> {
    let field = start.strip_prefix(b"LUKS\xba\xbe\0\x02")?.get(16..64)?;
    let label = std::ffi::CStr::from_bytes_until_nul(field).ok()?.to_str().ok()?;
    label.starts_with("quelea-").then(|| label.to_owned())
}
