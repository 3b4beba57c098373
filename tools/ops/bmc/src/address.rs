//! The address of a BMC, which also chooses the protocol.

use std::fmt;
use std::net::Ipv6Addr;

pub(crate) const HTTPS_PORT: u16 = 443;
pub(crate) const IPMI_PORT: u16 = 623;

/// A host is a name or an IP address, without brackets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    /// `HOST`: Redfish, or else IPMI.
    Host(String),
    /// `https://HOST[:PORT][/redfish/v1/Systems/ID]`.
    Redfish { host: String, port: u16, system: Option<String> },
    /// `ipmi://HOST[:PORT]`.
    Ipmi { host: String, port: u16 },
}

impl Address {
    /// `None` for any other form. That includes `http://`, and a login in the address.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        match text.split_once("://") {
            None if text.parse::<Ipv6Addr>().is_ok() => Some(Self::Host(text.into())),
            None => host(text).map(Self::Host),
            Some(("ipmi", rest)) => {
                host_and_port(rest, IPMI_PORT).map(|(host, port)| Self::Ipmi { host, port })
            }
            Some(("https", rest)) => {
                let (server, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
                let (host, port) = host_and_port(server, HTTPS_PORT)?;
                let is_system = path.starts_with("/redfish/v1/Systems/")
                    && path.bytes().all(|byte| byte.is_ascii_graphic());
                let system = is_system.then(|| path.to_owned());
                (is_system || path.len() <= 1).then_some(Self::Redfish { host, port, system })
            }
            Some(_) => None,
        }
    }
}

fn host(text: &str) -> Option<String> {
    if let Some(inner) = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        return inner.parse::<Ipv6Addr>().is_ok().then(|| inner.to_owned());
    }
    let is_name = text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    is_name.then(|| text.to_ascii_lowercase())
}

fn host_and_port(text: &str, default: u16) -> Option<(String, u16)> {
    match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
        Some((name, port)) => Some((host(name)?, port.parse().ok().filter(|port| *port > 0)?)),
        None => Some((host(text)?, default)),
    }
}

/// A host as in a URL, with its port unless that is the default.
pub(crate) fn authority(host: &str, port: u16, default: u16) -> String {
    let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    if port == default { host } else { format!("{host}:{port}") }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host(host) => f.write_str(host),
            Self::Redfish { host, port, system } => {
                let path = system.as_deref().unwrap_or_default();
                write!(f, "https://{}{path}", authority(host, *port, HTTPS_PORT))
            }
            Self::Ipmi { host, port } => write!(f, "ipmi://{}", authority(host, *port, IPMI_PORT)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_is_printed_as_it_was_written() {
        let forms = "10.0.1.11 bmc-1.lan fd00::1 ipmi://bmc ipmi://[fd00::1]:624 https://[fd00::1] \
                     https://bmc:8443/redfish/v1/Systems/System.Embedded.1";
        for text in forms.split(' ') {
            assert_eq!(Address::parse(text).expect(text).to_string(), text);
        }
        let expected = Address::Redfish { host: "bmc".into(), port: 443, system: None };
        assert_eq!(Address::parse("https://BMC:443/"), Some(expected));
    }

    #[test]
    fn plain_http_logins_and_options_are_refused() {
        let wrong = "http://bmc https://root:calvin@bmc root@bmc -oexec bmc:443 ipmi://bmc:0 \
                     ipmi://bmc/1 https://bmc/login https:// ipmi://fd00::1";
        for text in wrong.split(' ').chain([""]) {
            assert_eq!(Address::parse(text), None, "{text}");
        }
    }
}
