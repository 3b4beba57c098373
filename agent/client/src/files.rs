//! The two ends of `quelea cp`: a tar with one top-level entry, and Docker's rules for its place.

use std::ffi::OsStr;
use std::fs;
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

/// The name of the top-level entry: `.` for a path such as `DIR/.`, which stands for its contents.
#[must_use]
pub fn top_name(path: &Path) -> &OsStr {
    let name = path.file_name().filter(|_| !path.as_os_str().as_bytes().ends_with(b"/."));
    name.unwrap_or(OsStr::new("."))
}

/// Writes a file or directory as a tar. Links are kept as links; sockets and devices are left out.
///
/// # Errors
/// It cannot be read, or `to` fails.
pub fn pack(path: &Path, to: impl Write) -> io::Result<()> {
    // A builder that is dropped ends its tar, which would then pass for complete.
    let mut tar = std::mem::ManuallyDrop::new(tar::Builder::new(to));
    let mut pending = vec![(path.to_owned(), Path::new(top_name(path)).to_owned())];
    while let Some((path, name)) = pending.pop() {
        let (metadata, mut header) = (path.symlink_metadata()?, tar::Header::new_gnu());
        header.set_metadata(&metadata);
        if metadata.is_dir() {
            tar.append_data(&mut header, &name, io::empty())?;
            for entry in fs::read_dir(&path)? {
                let own = entry?.file_name();
                pending.push((path.join(&own), name.join(own)));
            }
        } else if metadata.is_symlink() {
            tar.append_link(&mut header, &name, fs::read_link(&path)?)?;
        } else if metadata.is_file() {
            // A file that changes meanwhile must still have the size in its header.
            let bytes = fs::File::open(&path)?.chain(io::repeat(0)).take(metadata.len());
            tar.append_data(&mut header, &name, bytes)?;
        }
    }
    std::mem::ManuallyDrop::into_inner(tar).into_inner()?.flush()
}

/// Unpacks into `to` if that is a directory, and otherwise under that name. No entry can end up
/// elsewhere, or beside the one named `expected`.
///
/// # Errors
/// The tar is empty or invalid, or a file cannot be written.
pub fn unpack(from: impl Read, to: &Path, expected: Option<&OsStr>) -> io::Result<()> {
    let mut archive = tar::Archive::new(from);
    let mut entries = archive.entries()?;
    let nothing = || io::Error::other("the source is not a file, a directory or a link");
    let mut first = entries.next().ok_or_else(nothing)??;
    let top = first.path()?.components().collect::<std::path::PathBuf>();
    let top = if top.as_os_str().is_empty() { ".".into() } else { top };
    let unexpected = |path: &Path| io::Error::other(format!("unexpected entry {}", path.display()));
    if top.as_os_str() != expected.unwrap_or(top_name(&top)) {
        return Err(unexpected(&top));
    }
    let (kind, is_contents) = (first.header().entry_type(), top.as_os_str() == ".");
    let target = if to.is_dir() && !is_contents { to.join(&top) } else { to.to_owned() };
    if kind.is_file() {
        // Written in place, because a mounted file cannot be replaced.
        let mut options = fs::File::options();
        options.write(true).create(true).truncate(true).mode(first.header().mode()? & 0o777);
        let copied = io::copy(&mut first, &mut options.open(&target)?)?;
        return if copied == first.size() {
            Ok(())
        } else {
            Err(io::ErrorKind::UnexpectedEof.into())
        };
    }
    if !kind.is_dir() {
        return if kind.is_symlink() {
            first.unpack(&target).map(drop)
        } else {
            Err(unexpected(&top))
        };
    }
    if !target.is_dir() {
        fs::create_dir(&target)?;
    }
    let root = target.canonicalize()?;
    for entry in entries {
        let mut entry = entry?;
        let path = entry.path()?.into_owned();
        let below = if is_contents { Some(&*path) } else { path.strip_prefix(&top).ok() };
        let place = below.and_then(|below| {
            let parent = root.join(below.parent()?).canonicalize().ok()?;
            parent.starts_with(&root).then_some(parent.join(below.file_name()?))
        });
        let kind = entry.header().entry_type();
        let place = place.filter(|_| kind.is_file() || kind.is_dir() || kind.is_symlink());
        let place = place.ok_or_else(|| unexpected(&path))?;
        if !kind.is_dir() {
            entry.unpack(place)?;
        } else if !place.is_dir() {
            // Its own mode might forbid the files that follow.
            let mode = entry.header().mode()? & 0o777 | 0o700;
            std::os::unix::fs::DirBuilderExt::mode(&mut fs::DirBuilder::new(), mode)
                .create(place)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_arrive_where_docker_cp_puts_them() {
        let dir = scratch::temp_dir("cp");
        fs::create_dir_all(dir.join("a/sub")).unwrap();
        fs::create_dir(dir.join("there")).unwrap();
        fs::write(dir.join("a/sub/f"), "text").unwrap();
        std::os::unix::fs::symlink("/etc/passwd", dir.join("a/link")).unwrap();
        for (from, to, result) in [
            ("a/sub/f", "there", "there/f"),
            ("a/sub/f", "renamed", "renamed"),
            ("a", "there", "there/a/sub/f"),
            ("a/", "new", "new/sub/f"),
            ("a/.", "there", "there/sub/f"),
        ] {
            let (from, mut tar) = (dir.join(from), Vec::new());
            pack(&from, &mut tar).unwrap();
            unpack(&tar[..], &dir.join(to), Some(top_name(&from))).unwrap();
            assert_eq!(fs::read(dir.join(result)).unwrap(), b"text", "{result}");
        }
        assert!(dir.join("new/link").is_symlink());
        fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn a_container_cannot_write_outside_the_destination() {
        let dir = scratch::temp_dir("cp-hostile");
        let names: [&[&str]; 4] =
            [&["other"], &["a/", "b"], &["a/", "a/up@", "a/up/escaped"], &["a/", "a/../escaped"]];
        for entries in names {
            let mut tar = tar::Builder::new(Vec::new());
            for name in entries {
                let mut header = tar::Header::new_gnu();
                let path = name.trim_end_matches('@').as_bytes();
                header.as_old_mut().name[..path.len()].copy_from_slice(path);
                header.set_size(0);
                header.set_mode(0o755);
                if name.ends_with('/') {
                    header.set_entry_type(tar::EntryType::Directory);
                } else if name.ends_with('@') {
                    header.set_entry_type(tar::EntryType::Symlink);
                    header.set_link_name("..").unwrap();
                }
                header.set_cksum();
                tar.append(&header, io::empty()).unwrap();
            }
            let error =
                unpack(&tar.into_inner().unwrap()[..], &dir, Some("a".as_ref())).unwrap_err();
            assert!(error.to_string().starts_with("unexpected entry"), "{entries:?}: {error}");
            assert!(fs::read_dir(&dir).unwrap().all(|entry| entry.unwrap().file_name() == "a"));
        }
        fs::remove_dir_all(dir).unwrap();
    }
}
