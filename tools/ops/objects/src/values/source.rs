//! Reads a value from a file, a command or standard input.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use abi::file::read_whole;
use anyhow::{Context as _, Result, bail, ensure};
use zeroize::Zeroizing;

/// Where a value comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    File(PathBuf),
    /// The output of a shell command.
    Command(String),
    Stdin,
}

impl Source {
    /// The file of an option; `-` is standard input.
    #[must_use]
    pub fn of_path(path: &Path) -> Self {
        if path.as_os_str() == "-" { Self::Stdin } else { Self::File(path.to_owned()) }
    }
}

/// Reads a password as an editor shows it, without the end of its line.
pub fn read_password(source: &Source, bytes_max: usize) -> Result<Zeroizing<String>> {
    let text = abi::text::plain(read(source, bytes_max)?.to_vec()).map(Zeroizing::new);
    Ok(Zeroizing::new(
        text.context("cannot read the password")?.trim_end_matches(['\r', '\n']).to_owned(),
    ))
}

/// Whether the value is one line of text with a newline, as `echo` writes. Keys and certificates
/// have several lines, and a binary key may end with that byte by chance.
pub(super) fn is_ended_line(value: &[u8]) -> bool {
    ended_line(value).is_some()
}

/// The text of such a line.
fn ended_line(value: &[u8]) -> Option<&str> {
    let line = std::str::from_utf8(value).ok()?.strip_suffix('\n')?;
    let line = line.strip_suffix('\r').unwrap_or(line);
    (!line.contains(|c: char| c.is_control() && c != '\t')).then_some(line)
}

/// Reads a value of at most `bytes_max` bytes. It is unchanged, except that a command's single line
/// loses its newline: password managers print one that is not part of the password.
pub fn read(source: &Source, bytes_max: usize) -> Result<Zeroizing<Vec<u8>>> {
    let whole = |what: &dyn std::fmt::Display, read: io::Result<Vec<u8>>| match read {
        Err(error) if error.kind() == io::ErrorKind::FileTooLarge => bail!(
            "{what} is larger than {bytes_max} bytes, the limit for a value that every node keeps in memory: put the data in an image or a volume"
        ),
        read => read.map(Zeroizing::new).with_context(|| format!("cannot read {what}")),
    };
    if let Source::File(path) = source {
        let read = std::fs::File::open(path).and_then(|file| read_whole(file, bytes_max));
        return whole(&path.display(), read);
    }
    let Source::Command(command) = source else {
        return whole(&"standard input", read_whole(io::stdin(), bytes_max));
    };
    let shell = Command::new("sh").arg("-c").arg(command).stdout(Stdio::piped()).spawn();
    let mut shell = shell.with_context(|| format!("cannot run {command:?}"))?;
    // Closing the pipe ends a command that prints too much.
    let read =
        read_whole(shell.stdout.take().context("cannot read the output of `sh`")?, bytes_max);
    let status = shell.wait().with_context(|| format!("cannot run {command:?}"))?;
    let mut value = whole(&format!("the output of {command:?}"), read)?;
    ensure!(status.success(), "{command:?} failed: {status}; nothing was changed");
    if let Some(length) = ended_line(&value).map(str::len) {
        value.truncate(length);
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_cannot_be_read_is_named() {
        let folder = std::env::temp_dir();
        let source = Source::File(folder.clone());
        let error = format!("{:#}", read(&source, 9).unwrap_err());
        assert!(error.starts_with(&format!("cannot read {}", folder.display())), "{error}");
    }

    #[test]
    fn password_with_a_newline_differs_from_a_key_file() {
        assert!(is_ended_line(b"pw\n") && is_ended_line(b"pw\r\n"));
        for fine in [&b"pw"[..], b"", b"-----BEGIN-----\nAA\n-----END-----\n"] {
            assert!(!is_ended_line(fine));
        }
    }

    fn output_of(command: &str) -> Result<Zeroizing<Vec<u8>>> {
        read(&Source::Command(command.into()), 16)
    }

    #[test]
    fn only_a_single_line_of_a_command_loses_its_newline() {
        for (printed, value) in [
            (r"pw\n", &b"pw"[..]),
            (r"pw\r\n", b"pw"),
            ("pw", b"pw"),
            (r" p\tw \n", b" p\tw "),
            (r"BEGIN\nEND\n", b"BEGIN\nEND\n"),
            (r"a\r\nb\r\n", b"a\r\nb\r\n"),
            (r"\377key\n", b"\xffkey\n"),
            (r"\000key\n", b"\0key\n"),
        ] {
            assert_eq!(&output_of(&format!("printf '{printed}'")).unwrap()[..], value, "{printed}");
        }
    }

    #[test]
    fn a_command_that_fails_or_prints_too_much_is_refused() {
        let error = |command| output_of(command).unwrap_err().to_string();
        assert!(error("yes").starts_with("the output of \"yes\" is larger than 16 bytes"));
        assert!(error("echo half; false").contains("failed"));
    }

    #[test]
    fn a_password_loses_its_byte_order_mark_and_a_secret_keeps_it() {
        let source = Source::Command(r"printf '\357\273\277sesame'".into());
        assert_eq!(*read_password(&source, 99).unwrap(), "sesame");
        assert_eq!(*read(&source, 99).unwrap(), "\u{feff}sesame".as_bytes());
    }
}
