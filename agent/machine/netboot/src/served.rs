//! `/etc/quelea/served`: what a boot server tells a machine about itself, as `key=value` lines.

use std::fmt::Write as _;
use std::net::SocketAddrV4;

pub const FILE: &str = "served";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerInfo {
    /// The server's time, in seconds since 1970. Without a time server this is all that corrects
    /// a clock with a flat battery.
    pub floor_s: u64,
    /// The web server with the boot files.
    pub address: Option<SocketAddrV4>,
    /// Where the machine gets its keys, once, by TLS on the web server's port.
    pub keys: Option<KeySource>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeySource {
    pub path: String,
    /// Of the server's TLS key.
    pub fingerprint: String,
}

impl ServerInfo {
    #[must_use]
    pub fn to_text(&self) -> String {
        let mut text = format!("floor_s={}\n", self.floor_s);
        if let Some(address) = self.address {
            let _ = writeln!(text, "server={address}");
        }
        if let Some(KeySource { path, fingerprint }) = &self.keys {
            let _ = writeln!(text, "keys={path}\nfingerprint={fingerprint}");
        }
        text
    }

    /// Skips what it does not know.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let value = |key: &str| text.lines().find_map(|line| line.strip_prefix(key));
        let keys = value("keys=").zip(value("fingerprint="));
        Self {
            floor_s: value("floor_s=").and_then(|it| it.parse().ok()).unwrap_or(0),
            address: value("server=").and_then(|it| it.parse().ok()),
            keys: keys.map(|(path, it)| KeySource { path: path.into(), fingerprint: it.into() }),
        }
    }
}
