//! A node's credentials in transit to its machine: a map from file name to text.

use std::path::Path;

use compact::BTreeMap;

use crate::{
    Error, KEYRING_FILE, make_private_dir, read_text, rotation, write_public, write_secret,
};

/// A file of a node's credentials.
struct File {
    name: &'static str,
    secret: bool,
    /// The file does not exist in every flock.
    optional: bool,
}

const fn public(name: &'static str) -> File {
    File { name, secret: false, optional: false }
}

const fn secret(name: &'static str) -> File {
    File { name, secret: true, optional: false }
}

/// The files of a node's credentials.
const FILES: [File; 7] = [
    public("flock.json"),
    public("ca.pem"),
    public(KEYRING_FILE),
    public("node.pem"),
    secret("gossip.key"),
    secret("node.key"),
    // Present once the gossip key has been rotated. Without it, the node would use a retired key.
    File { name: rotation::FILE, secret: true, optional: true },
];
/// The size limit of each file.
const FILE_BYTES_MAX: usize = 16 * 1024;
/// Reads the credential files in a directory.
///
/// # Errors
/// A file is missing or is not UTF-8.
pub fn files_of(dir: &Path) -> Result<BTreeMap<String, String>, Error> {
    let wanted = FILES.into_iter().filter(|file| !file.optional || dir.join(file.name).exists());
    wanted.map(|file| Ok((file.name.to_owned(), read_text(&dir.join(file.name))?))).collect()
}

/// Writes credential files into a directory, replacing those of any earlier node.
///
/// # Errors
/// A file is missing, too large, or cannot be written.
pub fn write(dir: &Path, files: &BTreeMap<String, String>) -> Result<(), Error> {
    make_private_dir(dir)?;
    for File { name, secret, optional } in FILES {
        let path = dir.join(name);
        if optional && !files.contains_key(name) {
            // A file left by an earlier node would otherwise be used.
            remove(&path)?;
            continue;
        }
        let content =
            files.get(name).filter(|text| text.len() <= FILE_BYTES_MAX).ok_or_else(|| {
                let reason = format!(
                    "credential file {name} is missing or larger than {FILE_BYTES_MAX} bytes"
                );
                Error::Malformed { what: "adoption", reason }
            })?;
        if secret {
            write_secret(&path, content.as_bytes())?;
        } else {
            write_public(&path, content.as_bytes())?;
        }
    }
    Ok(())
}

/// Removes a file or directory if it exists.
///
/// # Errors
/// The removal failed.
pub fn remove(path: &Path) -> Result<(), Error> {
    fstree::remove(path).map_err(|error| Error::io("remove", path, error))
}
