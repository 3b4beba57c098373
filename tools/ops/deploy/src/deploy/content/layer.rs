//! A file or directory as a tar that does not depend on the machine: its umask, users or clock.

use std::fs::{self, File};
use std::io::{self, Read as _, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use imagefs::Digest;
use ring::digest::{Context, SHA256};
use tar::{Builder, EntryType, Header};

#[derive(Clone, Debug)]
pub(super) struct Layer {
    pub(super) path: PathBuf,
    /// The tar's top directory.
    pub(super) directory: PathBuf,
    /// The time of every entry.
    pub(super) time_s: u64,
}

struct Hasher(Context, u64);

impl Write for Hasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.update(bytes);
        self.1 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Layer {
    /// Returns the tar's digest and size.
    pub(super) fn digest(&self) -> io::Result<(Digest, u64)> {
        let (mut hasher, mut digest) = (Hasher(Context::new(&SHA256), 0), Digest::default());
        self.write(&mut hasher)?;
        digest.0.copy_from_slice(hasher.0.finish().as_ref());
        Ok((digest, hasher.1))
    }

    /// Only a link at the path itself is followed.
    pub(super) fn write(&self, out: impl Write) -> io::Result<()> {
        let at = |path: &Path, error: io::Error| {
            io::Error::new(error.kind(), format!("{}: {error}", path.display()))
        };
        let (mut tar, mut name) = (Builder::new(out), self.directory.clone());
        let root = self.path.canonicalize().map_err(|error| at(&self.path, error))?;
        name.extend(self.path.file_name().filter(|_| !root.is_dir()));
        let mut next = vec![(root, name)];
        while let Some((path, name)) = next.pop() {
            let inner = self.append(&mut tar, &path, &name).map_err(|error| at(&path, error))?;
            next.extend(inner.iter().rev().map(|it| (path.join(it), name.join(it))));
        }
        tar.into_inner()?.flush()
    }

    /// Appends one entry, and returns the sorted names in it.
    fn append(
        &self,
        tar: &mut Builder<impl Write>,
        path: &Path,
        name: &Path,
    ) -> io::Result<Vec<PathBuf>> {
        if name.file_name().is_some_and(|it| it.as_encoded_bytes().starts_with(b".wh.")) {
            return Err(io::Error::other("images reserve names that begin with .wh.; rename it"));
        }
        let (found, mut header, mut inner) =
            (path.symlink_metadata()?, Header::new_gnu(), Vec::new());
        header.set_mode(if found.is_file() && found.mode() & 0o100 == 0 { 0o644 } else { 0o755 });
        header.set_mtime(self.time_s);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(0);
        if found.is_symlink() {
            header.set_entry_type(EntryType::Symlink);
            tar.append_link(&mut header, name, fs::read_link(path)?)?;
        } else if found.is_file() {
            header.set_size(found.len());
            tar.append_data(&mut header, name, File::open(path)?.take(found.len()))?;
        } else if found.is_dir() {
            header.set_entry_type(EntryType::Directory);
            tar.append_data(&mut header, name, io::empty())?;
            for entry in fs::read_dir(path)? {
                // Each clone has another.
                inner.extend(Some(entry?.file_name()).filter(|it| it != ".git").map(PathBuf::from));
            }
            inner.sort();
        }
        Ok(inner)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_tag_follows_what_git_keeps() {
        let dir = scratch::temp_dir("content-tag");
        let after = |script: &str| {
            testkit::output(
                std::process::Command::new("sh").args(["-ec", script]).current_dir(&dir),
            )
            .unwrap();
            super::super::tag(&dir.join("s")).unwrap()
        };
        let mut last = after("mkdir s; echo 1 >s/a; echo 1 >outside; ln -s ../outside s/link");
        assert_eq!(
            after("chmod -R go= s; touch -t 200001010000 s/a; mkdir s/.git; echo 2 >outside"),
            last
        );
        for edit in ["echo 2 >s/a", "chmod u+x s/a", "mv s/a s/b", "ln -sf b s/link"] {
            assert_ne!(std::mem::replace(&mut last, after(edit)), last, "{edit}");
        }
        fstree::remove(&dir).unwrap();
    }
}
