//! Host names by which browsers reach an app.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{PathMatch, RouteOptions};

/// Host names of one entry of `[[publish]]`.
pub(in crate::spec) const HOSTS_MAX: usize = 128;

/// The HTTP settings of a `[[publish]]` entry with `host`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Web {
    /// In lower case; `*.example.com` matches one more label.
    pub hosts: Vec<String>,
    /// A path prefix without a trailing slash, or `/`.
    pub path: String,
    pub tls: Tls,
    /// HTTP redirects to HTTPS.
    pub redirect: bool,
    /// The config object with the CA of client certificates.
    pub client_ca: Option<String>,
    pub body_bytes_max: Option<u64>,
    #[serde(default)]
    pub options: Box<RouteOptions>,
}

/// Where the certificate of a host name comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Tls {
    /// HTTP alone.
    None,
    /// ACME for public names, else internal.
    Auto,
    Acme,
    /// Signed by the flock's own authority.
    Internal,
    /// This secret of the app's namespace.
    Secret(String),
}

impl Web {
    /// Whether a public CA could issue for a host: its last label is not reserved for private use.
    #[must_use]
    pub fn is_public(host: &str) -> bool {
        const PRIVATE: [&str; 11] = [
            "arpa",
            "corp",
            "example",
            "home",
            "internal",
            "invalid",
            "lan",
            "local",
            "localdomain",
            "localhost",
            "test",
        ];
        host.rsplit_once('.').is_some_and(|(_, last)| !PRIVATE.contains(&last))
    }

    /// Ports that an ingress listens on for it.
    #[must_use]
    pub fn ports(&self) -> &'static [u16] {
        if self.is_encrypted() { &[443, 80] } else { &[80] }
    }

    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.tls != Tls::None
    }

    /// The secret with certificate and key, where the spec names one.
    #[must_use]
    pub fn secret(&self) -> Option<&str> {
        match &self.tls {
            Tls::Secret(name) => Some(name),
            Tls::None | Tls::Auto | Tls::Acme | Tls::Internal => None,
        }
    }

    /// Whether both claim the same host and path. A wildcard and a name that it covers do not
    /// conflict: the exact name wins.
    #[must_use]
    pub fn clashes(&self, other: &Self) -> bool {
        self.paths() == other.paths() && self.hosts.iter().any(|host| other.hosts.contains(host))
    }

    /// Its path, and whether it has only that. One name may have both kinds for one path.
    #[must_use]
    pub fn paths(&self) -> (&str, bool) {
        (&self.path, self.options.path_match == PathMatch::Exact)
    }
}

impl fmt::Display for Web {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.hosts.join(", "))?;
        if self.path == "/" { Ok(()) } else { write!(f, " below {}", self.path) }
    }
}
