//! The root certificates of a boot image: Mozilla's, as Debian packages them.

use crate::{Error, Result, deb};
use std::path::Path;

const PEM_BYTES_MAX: usize = 16 << 20;

/// The trust store's place in an image, where the agent's TLS clients look first.
pub const BUNDLE: &str = "etc/ssl/certs/ca-certificates.crt";
/// Where the package `ca-certificates` keeps one file for each CA.
const MOZILLA: &str = "usr/share/ca-certificates/mozilla";

/// The public CAs as PEM. They come from the installed package, which apt keeps current, else from
/// a download. The build machine's own bundle is not used: its private CAs would be trusted by a
/// whole rack without anybody having asked for that.
///
/// # Errors
/// [`Error::Tool`] when the package is not installed and apt fails; [`Error::Io`].
pub fn public(cache: &Path) -> Result<String> {
    let installed = Path::new("/").join(MOZILLA);
    let dir = match installed.is_dir() {
        true => installed,
        false => deb::unpacked("ca-certificates", cache)?.join(MOZILLA),
    };
    let entries = std::fs::read_dir(&dir).map_err(Error::io("list", &dir))?;
    let paths: std::io::Result<Vec<_>> = entries.map(|entry| Ok(entry?.path())).collect();
    let mut paths = paths.map_err(Error::io("list", &dir))?;
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "crt"));
    paths.sort();
    let mut pem = String::new();
    for path in paths {
        pem += &certificates(
            &abi::file::read_text(&path, PEM_BYTES_MAX).map_err(Error::io("read", &path))?,
        );
    }
    Ok(pem)
}

/// The certificates of a PEM text and nothing else. An image is served to any machine that asks,
/// so a private key in the same file must stay out of it.
#[must_use]
pub fn certificates(pem: &str) -> String {
    pki::pem::chain(pem.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_comments_are_left_out() {
        let block = |kind, body| format!("-----BEGIN {kind}-----\n{body}\n-----END {kind}-----\n");
        let (one, two) = (block("CERTIFICATE", "b25l"), block("CERTIFICATE", "dHdv"));
        let file = format!("# ours\n{one}{}{}", block("PRIVATE KEY", "a2V5"), two.trim_end());
        assert_eq!(certificates(&file), one + &two);
    }
}
