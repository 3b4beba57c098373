//! The difference between two tars of small files: what turns the newer into the older.

use std::io::{self, Read, Write};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use compact::BTreeMap;
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};
use tar::{Archive, Builder, EntryType, Header};

/// The most content that a patch holds, so that it fits into a record.
const BYTES_MAX: u64 = 1 << 20;
const ENTRIES_MAX: usize = 5000;

/// A file, directory or symbolic link.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Entry {
    /// Its type in a tar's header.
    kind: u8,
    mode: u32,
    uid: u64,
    gid: u64,
    mtime: u64,
    /// In Base64: the content, or a link's target.
    data: String,
}

/// By path, the older entries. `None` for one that only the newer tar has.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Patch(BTreeMap<String, Option<Entry>>);

/// By path, a hash of all but an entry's time.
pub struct Index(BTreeMap<String, Vec<u8>>);

/// The path without `./` and a final slash; `.` for the root.
fn path_of(entry: &tar::Entry<'_, impl Read>) -> io::Result<String> {
    let path = entry.path()?;
    let path = path.to_str().ok_or_else(|| io::Error::other("a name is not UTF-8"))?;
    let path = path.strip_prefix("./").unwrap_or(path).trim_end_matches('/');
    Ok(if path.is_empty() { "." } else { path }.to_owned())
}

/// Visits each entry with its hash, and with its content unless that is large.
fn visit(
    tar: impl Read,
    mut each: impl FnMut(String, Vec<u8>, Option<Entry>) -> io::Result<()>,
) -> io::Result<()> {
    for entry in Archive::new(tar).entries()? {
        let mut entry = entry?;
        let header = entry.header().clone();
        let kind = header.entry_type();
        if !matches!(kind, EntryType::Regular | EntryType::Directory | EntryType::Symlink) {
            return Err(io::Error::other("it has hard links or sparse files"));
        }
        let (mode, uid, gid) = (header.mode()? & 0o7777, header.uid()?, header.gid()?);
        let mut data = entry.link_name_bytes().unwrap_or_default().into_owned();
        let mut hash = Context::new(&SHA256);
        hash.update(format!("{kind:?} {mode} {uid} {gid} {data:?}").as_bytes());
        let (path, is_small) = (path_of(&entry)?, entry.size() <= BYTES_MAX);
        let mut chunk = vec![0; entry.size().min(1 << 16) as usize];
        while let count @ 1.. = entry.read(&mut chunk)? {
            hash.update(&chunk[..count]);
            data.extend(if is_small { &chunk[..count] } else { &[] });
        }
        let (kind, mtime) = (kind.as_byte(), header.mtime()?);
        let entry = is_small.then(|| Entry {
            kind,
            mode,
            uid,
            gid,
            mtime,
            data: BASE64_STANDARD.encode(data),
        });
        each(path, hash.finish().as_ref().to_vec(), entry)?;
    }
    Ok(())
}

impl Index {
    /// # Errors
    /// The tar is invalid, or has entries that a patch cannot describe.
    pub fn of(tar: impl Read) -> io::Result<Self> {
        let mut index = BTreeMap::new();
        visit(tar, |path, hash, _| {
            index.insert(path, hash);
            Ok(())
        })?;
        Ok(Self(index))
    }
}

impl Patch {
    /// # Errors
    /// The difference is too large, or has a private file. Every node stores a patch.
    pub fn between(older: impl Read, Index(mut newer): Index) -> io::Result<Self> {
        let (mut patch, mut bytes, mut private) = (BTreeMap::new(), 0, Vec::new());
        visit(older, |path, hash, entry| {
            let is_private = entry.as_ref().is_none_or(|it| it.mode & 0o004 == 0);
            if is_private
                && entry.as_ref().is_some_and(|it| it.kind == EntryType::Directory.as_byte())
            {
                private.push(format!("{path}/"));
            }
            if newer.remove(&path) == Some(hash) {
                return Ok(());
            }
            bytes += entry.as_ref().map_or(BYTES_MAX, |it| it.data.len() as u64);
            let has_content = entry.as_ref().is_none_or(|it| !it.data.is_empty());
            let is_private =
                is_private || private.iter().any(|dir| dir == "./" || path.starts_with(dir));
            if bytes >= BYTES_MAX || is_private && has_content {
                return Err(io::Error::other("the edit is large, or changes private files"));
            }
            patch.insert(path, entry);
            Ok(())
        })?;
        // The tar of a single file has no root.
        patch.extend(newer.into_keys().filter(|path| path != ".").map(|path| (path, None)));
        match patch.len() {
            ..=ENTRIES_MAX => Ok(Self(patch)),
            _ => Err(io::Error::other("the edit has too many files")),
        }
    }

    /// Adds the patch that leads one version further back.
    pub fn then(&mut self, older: Self) {
        self.0.extend(older.0);
    }

    /// Writes the older tar. Entries keep their places, so that directories precede their files.
    ///
    /// # Errors
    /// A tar cannot be read or written.
    pub fn apply(mut self, newer: impl Read, older: impl Write) -> io::Result<()> {
        let mut out = Builder::new(older);
        for entry in Archive::new(newer).entries()? {
            let mut entry = entry?;
            let (path, mut header) = (path_of(&entry)?, entry.header().clone());
            match (self.0.remove(&path), entry.link_name()?.map(|it| it.into_owned())) {
                (Some(old), _) => old.iter().try_for_each(|old| old.write(&path, &mut out))?,
                (None, Some(target)) => out.append_link(&mut header, path, target)?,
                (None, None) => {
                    if header.entry_type().is_gnu_sparse() {
                        header.set_entry_type(EntryType::Regular);
                    }
                    header.set_size(entry.size());
                    out.append_data(&mut header, path, &mut entry)?;
                }
            }
        }
        for (path, old) in &self.0 {
            old.iter().try_for_each(|old| old.write(path, &mut out))?;
        }
        out.into_inner()?.flush()
    }
}

impl Entry {
    fn write(&self, path: &str, out: &mut Builder<impl Write>) -> io::Result<()> {
        let data = BASE64_STANDARD.decode(&self.data).map_err(io::Error::other)?;
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::new(self.kind));
        header.set_mode(self.mode);
        header.set_uid(self.uid);
        header.set_gid(self.gid);
        header.set_mtime(self.mtime);
        if header.entry_type().is_symlink() {
            header.set_size(0);
            return out.append_link(
                &mut header,
                path,
                String::from_utf8(data).map_err(io::Error::other)?,
            );
        }
        header.set_size(data.len() as u64);
        out.append_data(&mut header, path, data.as_slice())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A name that ends with `/` is a directory, and a content that begins with `>` a link.
    fn tar(entries: &[(&str, &str)], mode: u32) -> Vec<u8> {
        let mut out = Builder::new(Vec::new());
        for (path, text) in entries {
            let (kind, text) = match text.strip_prefix('>') {
                Some(target) => (EntryType::Symlink, target),
                None if path.ends_with('/') => (EntryType::Directory, ""),
                None => (EntryType::Regular, *text),
            };
            let (kind, data) = (kind.as_byte(), BASE64_STANDARD.encode(text));
            Entry { kind, mode, data, ..Entry::default() }.write(path, &mut out).unwrap();
        }
        out.into_inner().unwrap()
    }

    fn patch(older: &[u8], newer: &[u8]) -> io::Result<Patch> {
        Patch::between(older, Index::of(newer)?)
    }

    #[test]
    fn patches_lead_back_through_any_edits() {
        let (long, video) = ("d".repeat(150), "v".repeat(3 << 20));
        let versions =
            [
                &[
                    ("./", ""),
                    ("a", "1"),
                    ("b/", ""),
                    ("b/c", "1"),
                    (&long, ">a"),
                    ("video", &video),
                ][..],
                &[("./", ""), ("a/", ""), ("a/x", "2"), ("b", ">a"), ("video", &video)],
                &[("./", ""), ("a/", ""), ("a/x", "3"), ("new", ""), ("video", &video)],
            ]
            .map(|entries| tar(entries, 0o755));
        let mut back = Patch::default();
        for at in [1, 0] {
            back.then(patch(&versions[at], &versions[at + 1]).unwrap());
            let mut restored = Vec::new();
            back.clone().apply(versions[2].as_slice(), &mut restored).unwrap();
            let [got, wanted] =
                [&restored, &versions[at]].map(|it| Index::of(it.as_slice()).unwrap().0);
            assert_eq!(got, wanted, "version {at}");
        }
        assert!(!back.0.contains_key("video"));
    }

    #[test]
    fn a_patch_holds_nothing_large_or_private() {
        let (newer, large) = (tar(&[("a", "new")], 0o644), "x".repeat(2 << 20));
        assert!(patch(&tar(&[("a", "old")], 0o644), &newer).is_ok());
        assert!(patch(&tar(&[("a", "old")], 0o600), &newer).is_err());
        assert!(patch(&tar(&[("a", &large)], 0o644), &newer).is_err());
    }
}
