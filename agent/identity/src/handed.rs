//! A node's credentials as an operator hands them to a machine: the text of each file, by its name.

use std::collections::BTreeMap;
use std::path::Path;

use crate::{
    Error, KEYRING_FILE, make_private_dir, read_text, rotation, write_public, write_secret,
};

/// A file of a node's credentials.
struct File {
    name: &'static str,
    secret: bool,
    /// Not every flock has it.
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
    // Where the gossip key was rotated: without it the machine would speak with a key that nobody hears any more.
    File { name: rotation::FILE, secret: true, optional: true },
];
/// The largest of them, in bytes.
const FILE_BYTES_MAX: usize = 16 * 1024;
/// The files of credentials in a directory.
///
/// # Errors
/// One is missing or is no text.
pub fn files_of(dir: &Path) -> Result<BTreeMap<String, String>, Error> {
    let wanted = FILES.into_iter().filter(|file| !file.optional || dir.join(file.name).exists());
    wanted.map(|file| Ok((file.name.to_owned(), read_text(&dir.join(file.name))?))).collect()
}

/// Writes them into a directory; what else a former node of this machine left of them there goes.
///
/// # Errors
/// One is missing or too large; or a file cannot be written.
pub fn write(dir: &Path, files: &BTreeMap<String, String>) -> Result<(), Error> {
    make_private_dir(dir)?;
    for File { name, secret, optional } in FILES {
        let path = dir.join(name);
        if optional && !files.contains_key(name) {
            // What a former name left there would count.
            remove(&path)?;
            continue;
        }
        let content =
            files.get(name).filter(|text| text.len() <= FILE_BYTES_MAX).ok_or_else(|| {
                let reason = format!("{name} is missing or has more than {FILE_BYTES_MAX} bytes");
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

/// Removes a file or a directory, which need not be there.
///
/// # Errors
/// It is there and stays.
pub fn remove(path: &Path) -> Result<(), Error> {
    let removed =
        if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) };
    match removed {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(Error::io("remove", path, error))
        }
        _ => Ok(()),
    }
}
