//! Packs a directory or a file of this machine for an import.

use std::collections::HashMap;
use std::fs::{self, File, Metadata};
use std::io::{self, Read as _, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use ring::digest::{Context, SHA256};

/// A larger file is compared by its size and time. A checkout changes the times of all.
const HASHED_BYTES_MAX: u64 = 8 << 20;

/// A directory, which becomes the root of a volume, or a file, which becomes its only entry.
#[derive(Clone, Debug)]
pub struct LocalFiles {
    path: PathBuf,
    pub bytes: u64,
    /// Changes with any name, mode or content.
    pub digest: String,
    /// The latest modification.
    modified: SystemTime,
}

impl LocalFiles {
    /// # Errors
    /// An entry cannot be read; the error names it.
    pub fn scan(path: &Path) -> io::Result<Self> {
        let (mut hash, mut bytes, mut modified) =
            (Context::new(&SHA256), 0, SystemTime::UNIX_EPOCH);
        walk(path, &mut |path, name, seen| {
            if seen.uid().max(seen.gid()) > u16::MAX.into() {
                return Err(io::Error::other(
                    "containers have only the ids 0 to 65535; change its owner",
                ));
            }
            modified = modified.max(seen.modified()?);
            hash.update(format!("{name:?} {}", seen.mode()).as_bytes());
            if seen.is_symlink() {
                hash.update(fs::read_link(path)?.as_os_str().as_encoded_bytes());
            } else if seen.is_file() {
                bytes += seen.len().min(seen.blocks() * 512);
                hash.update(&seen.len().to_le_bytes());
                match seen.len() {
                    ..=HASHED_BYTES_MAX => {
                        let mut content = Vec::new();
                        File::open(path)?.take(HASHED_BYTES_MAX).read_to_end(&mut content)?;
                        hash.update(&content);
                    }
                    _ => hash.update(&File::open(path)?.metadata()?.mtime().to_le_bytes()),
                }
            }
            Ok(())
        })?;
        Ok(Self {
            path: path.into(),
            bytes,
            digest: identity::hex::encode(hash.finish().as_ref()),
            modified,
        })
    }

    /// Writes a tar. It fails if files have changed since the scan, as under a running database.
    pub(super) fn pack(&self, out: impl Write) -> io::Result<()> {
        let (mut tar, mut linked) = (tar::Builder::new(out), HashMap::<_, PathBuf>::new());
        tar.follow_symlinks(false);
        walk(&self.path, &mut |path, name, seen| {
            if seen.is_file() && seen.nlink() > 1 {
                let first = linked.entry((seen.dev(), seen.ino())).or_insert_with(|| name.into());
                if first != name {
                    let mut header = tar::Header::new_gnu();
                    header.set_metadata(seen);
                    header.set_entry_type(tar::EntryType::Link);
                    header.set_size(0);
                    return tar.append_link(&mut header, name, first);
                }
            }
            tar.append_path_with_name(path, name)
        })?;
        walk(&self.path, &mut |_, _, seen| match seen.modified()? > self.modified {
            true => Err(io::Error::other(
                "it has changed during the copy; stop the program that writes it",
            )),
            false => Ok(()),
        })?;
        tar.finish()
    }
}

/// Gets an entry's path, its name in the volume, and its metadata.
type Visitor<'a> = dyn FnMut(&Path, &Path, &Metadata) -> io::Result<()> + 'a;

/// Visits files, directories and links in a stable order. Only a link at `root` is followed.
fn walk(root: &Path, visit: &mut Visitor<'_>) -> io::Result<()> {
    let name = root.file_name().filter(|_| !root.is_dir()).unwrap_or(".".as_ref());
    let mut next = vec![(root.canonicalize()?, PathBuf::from(name))];
    while let Some((path, name)) = next.pop() {
        let mut step = || {
            let seen = path.symlink_metadata()?;
            if seen.is_dir() {
                let entries = fs::read_dir(&path)?.map(|entry| Ok(entry?.file_name()));
                let mut entries = entries.collect::<io::Result<Vec<_>>>()?;
                entries.sort();
                next.extend(entries.iter().rev().map(|it| (path.join(it), name.join(it))));
            }
            if seen.is_dir() || seen.is_file() || seen.is_symlink() {
                visit(&path, &name, &seen)
            } else {
                Ok(())
            }
        };
        step().map_err(|error| {
            io::Error::new(error.kind(), format!("{}: {error}", path.display()))
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_during_the_copy_fails_it_and_only_content_changes_the_digest() {
        let dir = scratch::temp_dir("local-files");
        let (root, file) = (dir.join("."), dir.join("a"));
        fs::write(&file, "1").unwrap();
        let first = LocalFiles::scan(&root).unwrap();
        first.pack(io::sink()).unwrap();
        File::open(&file)
            .unwrap()
            .set_modified(first.modified + std::time::Duration::from_secs(1))
            .unwrap();
        assert!(first.pack(io::sink()).unwrap_err().to_string().contains("/a: it has changed"));
        assert_eq!(LocalFiles::scan(&root).unwrap().digest, first.digest);
        fs::write(&file, "2").unwrap();
        assert_ne!(LocalFiles::scan(&root).unwrap().digest, first.digest);
    }
}
