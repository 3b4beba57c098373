//! The short form of a `[[publish]]` entry, as `--publish` takes it.

use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;

use toml::{Table, Value};

/// A text that is not a [`PortMapping`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid port mapping: write HOST[/PATH]:PORT[/https|/http] as in shop.example.com:80/https, or [IP:]NODE_PORT:PORT[/tcp|/udp] as in 8080:80"
)]
pub struct InvalidMapping;

/// One `--publish` value as a `[[publish]]` entry. The spec parser validates hosts and paths.
#[derive(Clone, Debug, PartialEq)]
pub struct PortMapping(pub Table);

impl PortMapping {
    /// The container's port, unless it is UDP.
    #[must_use]
    pub fn tcp_port(&self) -> Option<u16> {
        let to = self.0.get("to").filter(|_| !self.0.contains_key("protocol"))?;
        to.as_integer()?.try_into().ok()
    }
}

impl FromStr for PortMapping {
    type Err = InvalidMapping;

    fn from_str(text: &str) -> Result<Self, InvalidMapping> {
        let port = |text: &str| {
            let port = text.parse::<u16>().ok().filter(|port| *port > 0);
            port.map(|port| Value::from(i64::from(port))).ok_or(InvalidMapping)
        };
        let (outer, inner) = text.trim().rsplit_once(':').ok_or(InvalidMapping)?;
        let (to, protocol) = inner.split_once('/').unwrap_or((inner, ""));
        let mut entry = vec![("to", port(to)?)];
        let is_host = outer.contains(char::is_alphabetic) && !outer.contains(':');
        match (is_host, protocol.to_ascii_lowercase().as_str()) {
            (true, "" | "https") | (false, "" | "tcp") => {}
            (true, "http") => entry.push(("tls", "none".into())),
            (false, "udp") => entry.push(("protocol", "udp".into())),
            _ => return Err(InvalidMapping),
        }
        if is_host {
            let (host, path) = outer.split_at(outer.find('/').unwrap_or(outer.len()));
            entry.push(("host", host.into()));
            entry.extend((!path.is_empty()).then(|| ("path", path.into())));
        } else if let Some((ip, outer)) = outer.split_once(':') {
            ip.parse::<Ipv4Addr>().map_err(|_| InvalidMapping)?;
            entry.extend([("address", ip.into()), ("port", port(outer)?)]);
        } else {
            entry.push(("port", port(outer)?));
        }
        Ok(Self(entry.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()))
    }
}

impl fmt::Display for PortMapping {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |key| self.0.get(key).and_then(Value::as_str).unwrap_or_default();
        let number = |key| self.0.get(key).and_then(Value::as_integer).unwrap_or_default();
        if self.0.contains_key("host") {
            let scheme = if text("tls") == "none" { "http" } else { "https" };
            return write!(f, "{}{}:{}/{scheme}", text("host"), text("path"), number("to"));
        }
        let colon = if text("address").is_empty() { "" } else { ":" };
        let udp = if text("protocol") == "udp" { "/udp" } else { "" };
        write!(f, "{}{colon}{}:{}{udp}", text("address"), number("port"), number("to"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mappings_of_docker_and_uncloud_round_trip() {
        for (text, entry) in [
            ("a.com:80/https", "host = 'a.com'\nto = 80"),
            ("a.com/api:80/http", "host = 'a.com'\npath = '/api'\nto = 80\ntls = 'none'"),
            ("8080:80", "port = 8080\nto = 80"),
            ("127.0.0.1:53:5/udp", "address = '127.0.0.1'\nport = 53\nto = 5\nprotocol = 'udp'"),
        ] {
            let mapping: PortMapping = text.parse().unwrap();
            assert_eq!((mapping.to_string().as_str(), mapping.0), (text, entry.parse().unwrap()));
        }
        for text in [
            "80",
            "a.com",
            "a.com:0",
            "443:80/https",
            "a.com:53/udp",
            "localhost:80:80",
            "https://a.com:80",
            "10.0.0.1:80",
        ] {
            assert!(text.parse::<PortMapping>().is_err(), "{text}");
        }
    }
}
