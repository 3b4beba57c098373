//! Packs a directory or a file of this machine for an import.

use std::collections::HashMap;
use std::fs::{self, File, Metadata};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use nix::errno::Errno;
use nix::unistd::{Whence, lseek};
use ring::digest::{Context, SHA256};

/// A scan does not read a larger file.
const HASHED_BYTES_MAX: u64 = 8 << 20;
const CHUNK_BYTES: u64 = 1 << 20;

/// A directory, which becomes the root of a volume, or a file, which becomes its only entry.
#[derive(Clone, Debug)]
pub struct LocalFiles {
    path: PathBuf,
    pub bytes: u64,
    /// Its files and links.
    pub entries: u64,
    /// Changes with any name, mode or content, and with the time of a large file.
    pub digest: String,
    /// Covers all but the contents of `large_files`, and no time.
    undated_digest: String,
    large_files: Vec<PathBuf>,
    /// The latest modification.
    modified: SystemTime,
}

impl LocalFiles {
    /// # Errors
    /// An entry cannot be read; the error names it.
    pub fn scan(path: &Path) -> io::Result<Self> {
        let (mut hash, mut bytes, mut modified) =
            (Context::new(&SHA256), 0, SystemTime::UNIX_EPOCH);
        // The two hashes are the same up to the first large file.
        let (mut undated, mut large_files, mut entries) = (None::<Context>, Vec::new(), 0);
        walk(path, &mut |path, name, seen| {
            if seen.uid().max(seen.gid()) > u16::MAX.into() {
                return Err(io::Error::other(
                    "containers have only the ids 0 to 65535; change its owner",
                ));
            }
            entries += u64::from(!seen.is_dir());
            modified = modified.max(seen.modified()?);
            let mut entry = format!("{name:?} {}", seen.mode()).into_bytes();
            let mut time = None;
            if seen.is_symlink() {
                entry.extend(fs::read_link(path)?.as_os_str().as_encoded_bytes());
            } else if seen.is_file() {
                bytes += seen.len().min(seen.blocks() * 512);
                entry.extend(seen.len().to_le_bytes());
                let file = File::open(path)?;
                match seen.len() {
                    ..=HASHED_BYTES_MAX => {
                        _ = file.take(HASHED_BYTES_MAX).read_to_end(&mut entry)?
                    }
                    _ => time = Some(file.metadata()?.mtime()),
                }
            }
            hash.update(&entry);
            undated.iter_mut().for_each(|undated| undated.update(&entry));
            if let Some(time) = time {
                undated.get_or_insert_with(|| hash.clone());
                hash.update(&time.to_le_bytes());
                large_files.push(path.to_owned());
            }
            Ok(())
        })?;
        let undated_digest = hex(undated.unwrap_or_else(|| hash.clone()));
        let (path, digest) = (path.into(), hex(hash));
        Ok(Self { path, bytes, entries, digest, undated_digest, large_files, modified })
    }

    /// Changes with any name, mode or content, but with no time, so each checkout of a commit has
    /// the same. It reads the large files. Without any, it equals `digest`.
    ///
    /// # Errors
    /// A file cannot be read; the error names it.
    pub fn content_digest(&self) -> io::Result<String> {
        self.large_files.iter().try_fold(self.undated_digest.clone(), |digest, path| {
            let mut hash = Context::new(&SHA256);
            hash.update(digest.as_bytes());
            hash_content(path, &mut hash).map_err(|error| with_path(path, &error))?;
            Ok(hex(hash))
        })
    }

    /// Writes a tar. It fails if files have changed since the scan, as under a running database.
    pub(crate) fn pack(&self, out: impl Write) -> io::Result<()> {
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

fn hex(hash: Context) -> String {
    identity::hex::encode(hash.finish().as_ref())
}

fn with_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Leaves out chunks of zeros, so that holes need not be read and make no difference.
fn hash_content(path: &Path, hash: &mut Context) -> io::Result<()> {
    let (mut file, mut offset, mut chunk) = (File::open(path)?, 0_u64, Vec::new());
    loop {
        match lseek(&file, offset.cast_signed(), Whence::SeekData) {
            Ok(data) => offset = data.cast_unsigned() / CHUNK_BYTES * CHUNK_BYTES,
            Err(Errno::ENXIO) => return Ok(()),
            // This file system does not report holes.
            Err(_) => {}
        }
        file.seek(SeekFrom::Start(offset))?;
        chunk.clear();
        if (&file).take(CHUNK_BYTES).read_to_end(&mut chunk)? == 0 {
            return Ok(());
        }
        if chunk.iter().any(|byte| *byte != 0) {
            hash.update(&offset.to_le_bytes());
            hash.update(&chunk);
        }
        offset += CHUNK_BYTES;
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
        step().map_err(|error| with_path(&path, &error))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_write_during_the_copy_fails_it_and_only_content_changes_the_digest() {
        let dir = scratch::temp_dir("local-files");
        let (root, file) = (dir.join("."), dir.join("a"));
        fs::write(&file, "1").unwrap();
        let first = LocalFiles::scan(&root).unwrap();
        first.pack(io::sink()).unwrap();
        File::open(&file).unwrap().set_modified(first.modified + Duration::from_secs(1)).unwrap();
        assert!(first.pack(io::sink()).unwrap_err().to_string().contains("/a: it has changed"));
        assert_eq!(LocalFiles::scan(&root).unwrap().digest, first.digest);
        fs::write(&file, "2").unwrap();
        assert_ne!(LocalFiles::scan(&root).unwrap().digest, first.digest);
        assert_eq!(first.content_digest().unwrap(), first.digest);
    }

    #[test]
    fn the_content_digest_of_a_large_file_depends_on_neither_its_time_nor_its_holes() {
        let dir = scratch::temp_dir("local-large-files");
        let scan = |seconds, write: &dyn Fn(&File) -> io::Result<()>| {
            let file = File::create(dir.join("a")).unwrap();
            file.set_len(HASHED_BYTES_MAX + 1).and_then(|()| write(&file)).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)).unwrap();
            let files = LocalFiles::scan(&dir.join(".")).unwrap();
            (files.content_digest().unwrap(), files.digest)
        };
        let mark = |offset| move |file: &File| file.write_all_at(b"x", offset);
        let (sparse, dated) = scan(1, &mark(HASHED_BYTES_MAX));
        let dense = scan(2, &|file| {
            file.write_all_at(&vec![0; HASHED_BYTES_MAX as usize], 0)?;
            mark(HASHED_BYTES_MAX)(file)
        });
        assert!(dense.0 == sparse && dense.1 != dated);
        assert_ne!(scan(1, &mark(0)).0, scan(1, &mark(CHUNK_BYTES)).0);
        fs::write(dir.join("b"), "after the large file").unwrap();
        assert_ne!(scan(1, &mark(HASHED_BYTES_MAX)).0, sparse);
    }
}
