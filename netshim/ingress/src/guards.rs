//! The checks of a request that need no other service: who the client is, its address, its
//! certificate and its rate.

pub(crate) mod basic_auth;
pub(crate) mod forward_auth;
pub(crate) mod rate_limit;

use crate::options::Range;
use std::net::{IpAddr, SocketAddr};

use hyper::HeaderMap;
use hyper::header::HeaderValue;

use crate::connection::Client;
use crate::headers::{FORWARDED_FOR, FORWARDED_PROTO};
use crate::options::contains;
use crate::pages::Page;
use crate::routes::Route;

/// The client behind any trusted proxies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) ip: IpAddr,
    pub(crate) https: bool,
}

impl Origin {
    /// Follows `X-Forwarded-For` from the right, up to the first address that is no trusted proxy.
    /// Entries to the left of that one are the client's own claims.
    pub(crate) fn behind(
        mut self,
        headers: &HeaderMap,
        is_trusted: impl Fn(IpAddr) -> bool,
    ) -> Result<Self, Page> {
        if !is_trusted(self.ip) {
            return Ok(self);
        }
        let from_the_right = |name| {
            let lines = headers.get_all(name).iter().rev();
            lines.flat_map(|line| line.as_bytes().rsplit(|b| *b == b',')).map(<[u8]>::trim_ascii)
        };
        if let Some(proto) = from_the_right(FORWARDED_PROTO).next() {
            self.https = proto.eq_ignore_ascii_case(b"https") || proto.eq_ignore_ascii_case(b"wss");
        }
        for hop in from_the_right(FORWARDED_FOR) {
            let hop = std::str::from_utf8(hop).unwrap_or_default();
            let with_port = |_| hop.parse().map(|address: SocketAddr| address.ip());
            self.ip = hop.parse().or_else(with_port).map_err(|_| Page::Malformed)?.to_canonical();
            if !is_trusted(self.ip) {
                break;
            }
        }
        Ok(self)
    }

    pub(crate) fn scheme(self) -> &'static str {
        if self.https { "https" } else { "http" }
    }
}

/// Any pod can arrive from a node's address. So a range that only surrounds it does not admit it.
fn is_listed(ranges: &[Range], client: IpAddr, nodes: &[IpAddr]) -> bool {
    let is_node = nodes.binary_search(&client.to_canonical()).is_ok();
    let counts = |(base, len): &&Range| {
        !is_node || *len == 0 || *len == if base.is_ipv4() { 32 } else { 128 }
    };
    ranges.iter().filter(counts).any(|range| contains(std::slice::from_ref(range), client))
}

/// Returns the client's certificate if the route requires one.
pub(crate) fn admit(
    client: &Client,
    (origin, nodes): (Origin, &[IpAddr]),
    route: &Route,
    host: &str,
) -> Result<Option<HeaderValue>, Page> {
    let guards = &route.options.guards;
    let mut lists = route.from.iter().chain(&guards.from);
    if !lists.all(|ranges| is_listed(ranges, origin.ip, nodes)) {
        return Err(Page::Forbidden);
    }
    if let Some(limit) = guards.rate_limit {
        client.server.shared.rates.take(route, origin.ip, limit)?;
    }
    match (&route.client_ca, &client.identity) {
        (None, _) => Ok(None),
        (Some(required), Some(identity)) if identity.authorities.contains(required) => {
            Ok(Some(identity.certificate.clone()))
        }
        // Browsers share a connection among the names of one certificate.
        _ if client.sni.as_deref().is_some_and(|sni| sni != host) => Err(Page::Misdirected),
        _ => Err(Page::NoCertificate),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_trusted_proxies_name_the_client() {
        let trusted = [("10.0.0.0".parse().unwrap(), 8)];
        let seen = |peer: &str, lines: &[&str]| {
            let mut headers = HeaderMap::new();
            headers.insert(FORWARDED_PROTO, HeaderValue::from_static("https"));
            for line in lines {
                headers.append(FORWARDED_FOR, line.parse().unwrap());
            }
            let peer = Origin { ip: peer.parse().unwrap(), https: false };
            let origin = peer.behind(&headers, |ip| contains(&trusted, ip));
            origin.map(|origin| format!("{} {}", origin.scheme(), origin.ip)).ok()
        };
        for (peer, lines, expected) in [
            ("192.0.2.1", &["10.0.0.9"][..], Some("http 192.0.2.1")),
            ("10.0.0.1", &[], Some("https 10.0.0.1")),
            ("10.0.0.1", &["10.0.0.9, 192.0.2.7, 10.0.0.2"], Some("https 192.0.2.7")),
            ("10.0.0.1", &["junk", "[2001:db8::1]:443"], Some("https 2001:db8::1")),
            ("10.0.0.1", &["192.0.2.7, unknown"], None),
        ] {
            assert_eq!(seen(peer, lines).as_deref(), expected, "{peer} {lines:?}");
        }
    }

    #[test]
    fn a_nodes_address_is_admitted_only_by_itself_or_with_all() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let admits =
            |base, len, client| is_listed(&[(ip(base), len)], ip(client), &[ip("10.0.0.1")]);
        assert!(admits("10.0.0.0", 8, "10.0.0.2") && !admits("10.0.0.0", 8, "10.0.0.1"));
        assert!(!admits("10.0.0.0", 8, "::ffff:10.0.0.1"));
        assert!(admits("10.0.0.1", 32, "10.0.0.1") && admits("0.0.0.0", 0, "10.0.0.1"));
    }
}
