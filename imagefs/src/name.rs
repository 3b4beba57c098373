//! Image references: their normal form and their location in a registry.
//!
//! ```text
//! docker.io/library/nginx, nginx ─▶ nginx:latest ─▶ registry-1.docker.io, library/nginx, latest
//! ghcr.io/acme/web:2             ─▶ itself       ─▶ ghcr.io, acme/web, 2
//! ```

use crate::digest::Digest;
use crate::error::{Error, Result};

/// The registry of names without a host.
pub const DOCKER: &str = "docker.io";
/// Other spellings of it.
const DOCKER_ALSO: [&str; 3] = ["docker.io/", "index.docker.io/", "registry-1.docker.io/"];

/// Longest name with its registry, bytes; a tag and a digest stand beside it.
pub(crate) const NAME_BYTES_MAX: usize = 255;
const TAG_BYTES_MAX: usize = 128;

/// Validates and normalises a reference: `:latest` is added if it has no tag or digest, and
/// `docker.io/library/redis` is shortened to `redis`.
///
/// `[host[:port]/]path[:tag][@sha256:…]`, path components of lower-case letters, digits and inner
/// `. _ -`.
pub fn reference(text: &str) -> Result<String> {
    let bad = |why| Err(Error::BadReference { reference: text.chars().take(200).collect(), why });
    if text.is_empty() {
        return bad("the image name is empty");
    }
    // Host names are case-insensitive.
    let lowered = match text.split_once('/') {
        Some((host, rest)) if is_host(host) => format!("{}/{rest}", host.to_ascii_lowercase()),
        _ => text.to_owned(),
    };
    let text = lowered.as_str();
    let (rest, digest) = match text.split_once('@') {
        Some((rest, digest)) => (rest, Some(digest)),
        None => (text, None),
    };
    if digest.is_some_and(|d| d.parse::<Digest>().is_err()) {
        return bad("the digest after @ must be sha256: and 64 hex digits");
    }
    // A colon before the last slash is a port.
    let name_at = rest.rfind('/').map_or(0, |i| i + 1);
    let (path, tag) = match rest.get(name_at..).unwrap_or("").split_once(':') {
        Some((name, tag)) => (rest.get(..name_at + name.len()).unwrap_or(""), Some(tag)),
        None => (rest, None),
    };
    if path.len() > NAME_BYTES_MAX {
        return bad("the image name may have at most 255 characters, excluding tag and digest");
    }
    let ok = |c: char, also: &str| c.is_ascii_alphanumeric() || also.contains(c);
    if let Some(tag) = tag
        && (tag.is_empty()
            || tag.len() > TAG_BYTES_MAX
            || tag.starts_with(['.', '-'])
            || !tag.chars().all(|c| ok(c, "._-")))
    {
        return bad(
            "the tag may have at most 128 letters, digits, . _ - and must not start with . or -",
        );
    }
    for (i, part) in path.split('/').enumerate() {
        if i == 0 && path.contains('/') && is_ipv6(part) {
            continue;
        }
        let port = if i == 0 && path.contains('/') { ":" } else { "" };
        let chars = part
            .chars()
            .all(|c| ok(c, "._-") && !c.is_ascii_uppercase() || port.contains(c) && c == ':');
        let ends = |c: Option<char>| c.is_some_and(|c| c.is_ascii_alphanumeric());
        if !chars || !ends(part.chars().next()) || !ends(part.chars().next_back()) {
            return bad(
                "the image name may have only lower-case letters and digits, separated by . _ -",
            );
        }
    }
    let short = familiar(text);
    Ok(if tag.is_none() && digest.is_none() { format!("{short}:latest") } else { short.into() })
}

/// Whether the first part of a name is a registry's host: it has a dot or a port, or is
/// `localhost`.
fn is_host(part: &str) -> bool {
    part.contains(['.', ':']) || part == "localhost"
}

/// `[ADDRESS]` or `[ADDRESS]:PORT`
fn is_ipv6(host: &str) -> bool {
    let inner = host.strip_prefix('[').and_then(|rest| rest.split_once(']'));
    inner.is_some_and(|(address, port)| {
        let port =
            port.strip_prefix(':').map_or(port.is_empty(), |port| port.parse::<u16>().is_ok());
        port && address.parse::<std::net::Ipv6Addr>().is_ok()
    })
}

/// Strips the default registry and its `library/` prefix.
fn familiar(text: &str) -> &str {
    let rest = DOCKER_ALSO.iter().find_map(|host| text.strip_prefix(host)).unwrap_or(text);
    let short = rest.strip_prefix("library/").filter(|name| !name.contains('/')).unwrap_or(rest);
    match short.split_once('/') {
        // Without its host this would be another registry.
        Some((first, _)) if is_host(first) && rest != text => text,
        _ => short,
    }
}

/// The location of an image in a registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Remote {
    /// The registry's host, with its port where one is given; `docker.io` for short names.
    pub host: String,
    /// The repository there: `library/nginx`.
    pub repository: String,
    /// A digest if the reference has one, else its tag.
    pub version: String,
}

impl Remote {
    /// Reads a reference of any spelling.
    ///
    /// # Errors
    /// As [`reference()`].
    pub fn parse(text: &str) -> Result<Remote> {
        let name = reference(text)?;
        let (rest, digest) = match name.split_once('@') {
            Some((rest, digest)) => (rest, Some(digest)),
            None => (name.as_str(), None),
        };
        let at = rest.rfind('/').map_or(0, |i| i + 1);
        let (path, tag) = match rest.get(at..).unwrap_or("").split_once(':') {
            Some((last, tag)) => (rest.get(..at + last.len()).unwrap_or(""), tag),
            None => (rest, "latest"),
        };
        let (host, repository) = match path.split_once('/') {
            Some((host, path)) if is_host(host) => (host, path.to_owned()),
            Some(_) => (DOCKER, path.to_owned()),
            None => (DOCKER, format!("library/{path}")),
        };
        let version = digest.unwrap_or(tag).to_owned();
        Ok(Remote { host: host.to_owned(), repository, version })
    }

    /// `HOST/REPOSITORY`: what an image record names as its origin, and what logins and mirrors are
    /// chosen by.
    #[must_use]
    pub fn origin(&self) -> String {
        format!("{}/{}", self.host, self.repository)
    }

    /// The inverse of [`origin`](Self::origin), for what has this digest or tag there.
    #[must_use]
    pub fn at(origin: &str, version: &str) -> Option<Remote> {
        let (host, repository) = origin.split_once('/')?;
        let (host, repository) = (host.to_owned(), repository.to_owned());
        Some(Remote { host, repository, version: version.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references() {
        for (given, want) in [
            ("hello", "hello:latest"),
            ("hello:1.0", "hello:1.0"),
            ("team/web-app_2", "team/web-app_2:latest"),
            ("localhost:5000/a/b", "localhost:5000/a/b:latest"),
            ("reg.example.org/a:V1", "reg.example.org/a:V1"),
            ("docker.io/library/redis:7", "redis:7"),
            ("library/redis:7", "redis:7"),
            ("index.docker.io/grafana/grafana", "grafana/grafana:latest"),
            ("docker.io/localhost/a", "docker.io/localhost/a:latest"),
            ("reg.example.org/library/a", "reg.example.org/library/a:latest"),
            ("GHCR.io/acme/web:V2", "ghcr.io/acme/web:V2"),
            ("[::1]:5000/a", "[::1]:5000/a:latest"),
        ] {
            assert_eq!(reference(given).unwrap(), want);
            assert_eq!(reference(want).unwrap(), want);
        }
        let digest = Digest::of(b"").to_string();
        assert_eq!(reference(&format!("a@{digest}")).unwrap(), format!("a@{digest}"));
        for bad in [
            "",
            "Hello",
            "a/",
            "/a",
            "a//b",
            "..",
            "a/../b",
            "a:",
            "a:.x",
            "a:b:c",
            "a b",
            "a@sha256:12",
            "-a",
            "a-",
            "a%2F",
            "Acme/web",
            "[::1",
            "[::1]",
            "[::1]:x/a",
            "a/[::1]/b",
            "ä",
            "a\0b",
        ] {
            assert!(reference(bad).is_err(), "{bad:?}");
        }
        let longest = format!("{}:{}@{digest}", "a".repeat(255), "t".repeat(128));
        assert_eq!(reference(&longest).unwrap(), longest);
        assert!(reference(&"a".repeat(256)).is_err());
        assert!(reference(&format!("a:{}", "t".repeat(129))).is_err());
    }

    #[test]
    fn short_names_are_dockers() {
        let digest = Digest::of(b"").to_string();
        let pinned = format!("ghcr.io/a/b:2@{digest}");
        for (given, host, repository, version) in [
            ("nginx", "docker.io", "library/nginx", "latest"),
            ("docker.io/library/nginx:1.27", "docker.io", "library/nginx", "1.27"),
            ("grafana/grafana:11", "docker.io", "grafana/grafana", "11"),
            ("localhost/a", "localhost", "a", "latest"),
            ("127.0.0.1:5000/a/b:x", "127.0.0.1:5000", "a/b", "x"),
            ("[fd00::1]/a/b:x", "[fd00::1]", "a/b", "x"),
            (&pinned, "ghcr.io", "a/b", &digest),
        ] {
            let found = Remote::parse(given).unwrap();
            assert_eq!(
                (&*found.host, &*found.repository, &*found.version),
                (host, repository, version)
            );
            assert_eq!(Remote::at(&found.origin(), version), Some(found));
        }
        assert!(Remote::parse("A").is_err());
    }
}
