//! Whole files: bounded reads and atomic replacement. A reader never gets a part of the content.
//!
//! A new content is written to `<name>.new` in the same directory, which is then renamed over the
//! target (rename(2)). One path must have only one writer at a time.

use std::fs::{self, File};
use std::io::{self, Read, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

/// Reads an input to its end.
///
/// # Errors
/// [`io::ErrorKind::FileTooLarge`] if it has more than `bytes_max` bytes; or that of the read.
pub fn read_whole(input: impl Read, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    input.take((bytes_max as u64).saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() > bytes_max {
        let message = format!("the file is larger than {bytes_max} bytes");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

/// Reads a text file as [`plain`](crate::text::plain) text.
///
/// # Errors
/// As [`read_whole`]; or the file is neither UTF-8 nor UTF-16.
pub fn read_text(path: &Path, bytes_max: usize) -> io::Result<String> {
    Ok(crate::text::plain(read_whole(File::open(path)?, bytes_max)?)?)
}

/// What a replaced file has to survive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// A crash of the process. After a power cut the file may be empty.
    Crash,
    /// A power cut: the file and its directory are synced.
    PowerCut,
}

/// Replaces or creates `path` without syncing.
///
/// # Errors
/// See [`replace_with`].
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_with(path, 0o666, Durability::Crash, |file| file.write_all(bytes))
}

/// Replaces or creates `path` and syncs it and its directory.
///
/// # Errors
/// See [`replace_with`].
pub fn replace_synced(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_with(path, 0o666, Durability::PowerCut, |file| file.write_all(bytes))
}

/// Replaces or creates `path` with a file that `fill` writes. The file has `mode`, less the umask,
/// from its creation on, so a secret is never readable by others.
///
/// # Errors
/// The error of the failed step. The old file is intact and the temporary one is removed, unless
/// only the final sync of the directory failed.
pub fn replace_with(
    path: &Path,
    mode: u32,
    durability: Durability,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let mut name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?.to_owned();
    name.push(".new");
    let temporary = path.with_file_name(name);
    let create = || File::options().write(true).create_new(true).mode(mode).open(&temporary);
    // A leftover is not reused: it may have a wider mode, or be a symbolic link.
    let mut file = match create() {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            fs::remove_file(&temporary).and_then(|()| create())
        }
        result => result,
    }?;
    let sync = durability == Durability::PowerCut;
    let result = fill(&mut file)
        .and_then(|()| if sync { file.sync_all() } else { Ok(()) })
        .and_then(|()| fs::rename(&temporary, path));
    if result.is_err() {
        let _ = fs::remove_file(&temporary);
    } else if sync {
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        File::open(parent.unwrap_or(Path::new(".")))?.sync_all()?;
    }
    result
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_failed_write_keeps_the_old_file_and_leaves_nothing_behind() {
        let dir = scratch::temp_dir("replace-failed");
        let path = dir.join("state.json");
        replace_synced(&path, b"old").unwrap();
        let fill = |file: &mut File| file.write_all(b"ne").and(Err(io::Error::other("disk full")));
        assert!(replace_with(&path, 0o666, Durability::Crash, fill).is_err());
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert!(!dir.join("state.json.new").exists());
        fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn a_leftover_temporary_file_does_not_widen_the_mode() {
        let dir = scratch::temp_dir("replace-leftover");
        fs::write(dir.join("key.new"), "from a crashed writer").unwrap();
        let path = dir.join("key");
        replace_with(&path, 0o600, Durability::Crash, |file| file.write_all(b"new")).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn an_input_is_read_whole_or_refused() {
        assert_eq!(read_whole(&b"1234"[..], 4).unwrap(), b"1234");
        for error in [read_whole(&b"12345"[..], 4), read_whole(io::repeat(0), 4)] {
            let error = error.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
            assert_eq!(error.to_string(), "the file is larger than 4 bytes");
        }
    }
}
