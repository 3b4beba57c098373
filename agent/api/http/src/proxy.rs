//! The HTTP proxy for hosts outside the flock, as `https_proxy` and `no_proxy` name it.

use std::fmt;
use std::net::IpAddr;

use zeroize::Zeroizing;

/// Where proxies listen that are named without a port.
const PORT: u16 = 3128;

/// An HTTP proxy that takes CONNECT, and the hosts that are reached without it.
#[derive(Clone, PartialEq, Eq)]
pub struct Proxy {
    host: String,
    port: u16,
    /// `user:password`
    login: Option<Zeroizing<String>>,
    no_proxy_rules: Vec<NoProxyRule>,
}

/// An invalid proxy setting. It never holds the password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProxyError {
    /// The scheme is not `http`.
    #[error("{0} proxies are not supported; use http://HOST:PORT")]
    Scheme(String),
    /// The host or the port is malformed.
    #[error("invalid proxy address {0:?}: expected HOST:PORT")]
    Address(String),
}

/// One entry of `no_proxy`.
#[derive(Clone, Debug, PartialEq, Eq)]
enum NoProxyRule {
    All,
    /// A network with its prefix length.
    Net(IpAddr, u8),
    /// A host and its subdomains; with a leading dot, only the subdomains.
    Host(String, Option<u16>),
}

impl Proxy {
    /// Reads `HOST:PORT` or `http://USER:PASSWORD@HOST:PORT`.
    ///
    /// # Errors
    /// Another scheme, or a malformed address.
    pub fn parse(text: &str) -> Result<Proxy, ProxyError> {
        let text = text.trim();
        let rest = match text.split_once("://") {
            None => text,
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => rest,
            Some((scheme, _)) => return Err(ProxyError::Scheme(scheme.to_owned())),
        };
        let rest = rest.split('/').next().unwrap_or_default();
        let (login, at) = match rest.rsplit_once('@') {
            Some((login, at)) => (Some(Zeroizing::new(unescape(login))), at),
            None => (None, rest),
        };
        let (host, port) = host_and_port(at);
        let port = match port {
            None => PORT,
            Some(port) => port.parse().map_err(|_| ProxyError::Address(at.to_owned()))?,
        };
        let odd = |c: char| c.is_whitespace() || c.is_control() || "?#".contains(c);
        if host.is_empty() || host.contains(odd) {
            return Err(ProxyError::Address(at.to_owned()));
        }
        Ok(Proxy { host: host.to_owned(), port, login, no_proxy_rules: Vec::new() })
    }

    /// Adds the exceptions of a `no_proxy` list: names (with their subdomains), addresses,
    /// networks, `*`.
    #[must_use]
    pub fn without(mut self, no_proxy: &str) -> Proxy {
        let entries = no_proxy.split([',', ' ']).map(str::trim).filter(|entry| !entry.is_empty());
        self.no_proxy_rules.extend(entries.map(NoProxyRule::parse));
        self
    }

    /// Whether a host is reached through it.
    pub(crate) fn carries(&self, host: &str, port: u16) -> bool {
        !self.no_proxy_rules.iter().any(|no_proxy_rules| no_proxy_rules.holds(host, port))
    }

    pub(crate) fn host(&self) -> (&str, u16) {
        (&self.host, self.port)
    }

    pub(crate) fn login(&self) -> Option<&str> {
        self.login.as_ref().map(|login| login.as_str())
    }
}

impl fmt::Display for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

impl fmt::Debug for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Proxy({self})")
    }
}

impl NoProxyRule {
    fn parse(text: &str) -> NoProxyRule {
        if text == "*" {
            return NoProxyRule::All;
        }
        let (address, bits) = text.split_once('/').unwrap_or((text, ""));
        if let Ok(ip) = address.trim_matches(['[', ']']).parse::<IpAddr>() {
            let all = if ip.is_ipv4() { 32 } else { 128 };
            return NoProxyRule::Net(ip, bits.parse().unwrap_or(all).min(all));
        }
        let (host, port) = host_and_port(text);
        let host = host.strip_prefix('*').unwrap_or(host).to_ascii_lowercase();
        NoProxyRule::Host(host, port.and_then(|port| port.parse().ok()))
    }

    fn holds(&self, host: &str, port: u16) -> bool {
        match self {
            NoProxyRule::All => true,
            NoProxyRule::Net(net, bits) => {
                host.parse::<IpAddr>().is_ok_and(|ip| same_net(ip, *net, *bits))
            }
            NoProxyRule::Host(name, at) => {
                let host = host.to_ascii_lowercase();
                let below = host.strip_suffix(name.as_str()).is_some_and(|rest| {
                    rest.ends_with('.') || (name.starts_with('.') && !rest.is_empty())
                });
                (host == *name || below) && at.is_none_or(|at| at == port)
            }
        }
    }
}

fn same_net(ip: IpAddr, net: IpAddr, bits: u8) -> bool {
    let equal = |a: u128, b: u128, width: u32| {
        let shift = width - u32::from(bits);
        shift == width || a >> shift == b >> shift
    };
    match (ip, net) {
        (IpAddr::V4(a), IpAddr::V4(b)) => equal(a.to_bits().into(), b.to_bits().into(), 32),
        (IpAddr::V6(a), IpAddr::V6(b)) => equal(a.to_bits(), b.to_bits(), 128),
        _ => false,
    }
}

/// Splits `HOST:PORT`; an IPv6 address with a port stands in brackets.
fn host_and_port(text: &str) -> (&str, Option<&str>) {
    match text.rsplit_once(':') {
        Some((host, port)) if host.starts_with('[') && host.ends_with(']') => {
            (host.trim_matches(['[', ']']), Some(port))
        }
        Some((host, port)) if !host.contains(':') => (host, Some(port)),
        _ => (text.trim_matches(['[', ']']), None),
    }
}

/// Percent-encoding, RFC 3986 section 2.1.
fn unescape(text: &str) -> String {
    let (mut out, mut rest) = (Vec::new(), text.as_bytes());
    while let Some((byte, after)) = rest.split_first() {
        let hex = after.get(..2).and_then(|hex| std::str::from_utf8(hex).ok());
        let hex = hex.and_then(|hex| u8::from_str_radix(hex, 16).ok());
        match hex.filter(|_| *byte == b'%') {
            Some(escaped) => {
                out.push(escaped);
                rest = after.get(2..).unwrap_or_default();
            }
            None => {
                out.push(*byte);
                rest = after;
            }
        }
    }
    String::from_utf8_lossy(&out).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_is_read_as_curl_reads_it() {
        for (text, shown, login) in [
            ("10.0.0.2:3128", "10.0.0.2:3128", None),
            ("http://10.0.0.2:8080/", "10.0.0.2:8080", None),
            ("HTTP://proxy.lan", "proxy.lan:3128", None),
            ("http://[fd00::1]:80", "[fd00::1]:80", None),
            ("http://ann:h%40nter2@proxy:3128", "proxy:3128", Some("ann:h@nter2")),
        ] {
            let proxy = Proxy::parse(text).unwrap();
            assert_eq!((proxy.to_string().as_str(), proxy.login()), (shown, login), "{text}");
            assert!(!format!("{proxy:?}").contains("nter2"), "never printed");
        }
        for bad in ["socks5://10.0.0.2:1080", "https://10.0.0.2", "", "http://", "a b:1", "a:port"]
        {
            assert!(Proxy::parse(bad).is_err(), "{bad}");
        }
        let error = Proxy::parse("http://ann:hunter2@proxy:x").unwrap_err().to_string();
        assert!(!error.contains("hunter2"), "{error}");
    }

    #[test]
    fn hosts_of_no_proxy_are_reached_without_it() {
        let list =
            "localhost, registry.example,.lan *.corp 10.0.0.0/8,192.168.1.9,r.test:5000,fd00::/8";
        let proxy = Proxy::parse("p:1").unwrap().without(list);
        for (host, port, carried) in [
            ("registry.example", 443, false),
            ("a.registry.example", 443, false),
            ("Registry.Example", 443, false),
            ("myregistry.example", 443, true),
            ("a.lan", 443, false),
            ("lan", 443, true),
            ("b.corp", 443, false),
            ("10.9.8.7", 443, false),
            ("11.9.8.7", 443, true),
            ("192.168.1.9", 443, false),
            ("192.168.1.8", 443, true),
            ("r.test", 5000, false),
            ("r.test", 443, true),
            ("fd00::5", 443, false),
            ("ghcr.io", 443, true),
        ] {
            assert_eq!(proxy.carries(host, port), carried, "{host}:{port}");
        }
        assert!(!Proxy::parse("p:1").unwrap().without("*").carries("ghcr.io", 443));
        assert!(Proxy::parse("p:1").unwrap().without("").carries("ghcr.io", 443));
        assert!(!Proxy::parse("p:1").unwrap().without("0.0.0.0/0").carries("1.2.3.4", 443));
    }

    proptest::proptest! {
        #[test]
        fn no_text_panics(text in ".{0,60}", host in ".{0,20}") {
            if let Ok(proxy) = Proxy::parse(&text) {
                proxy.without(&text).carries(&host, 443);
            }
        }
    }
}
