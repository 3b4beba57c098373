//! What a route does besides choosing an app: guards, redirects, rewrites, upstream protocol.

use std::net::{IpAddr, SocketAddrV4};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// A network address and its prefix length.
pub type Range = (IpAddr, u8);

/// A route's options. The default changes nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Options {
    pub guards: Guards,
    /// Peers whose `X-Forwarded-For` and `X-Forwarded-Proto` count.
    pub trusted_proxies: Vec<Range>,
    /// A location and a status. A final `*` stands for the rest of the path, and the query.
    pub redirect: Option<(String, u16)>,
    /// Replaces the route's path prefix.
    pub rewrite: Option<String>,
    /// Names in lower case. An empty value removes the header.
    pub request_headers: Vec<(String, String)>,
    pub response_headers: Vec<(String, String)>,
    pub scheme: Scheme,
    pub sticky: Option<Sticky>,
    pub compress: bool,
}

/// Checks that a request must pass, in this order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Guards {
    /// The allowed clients; `None` allows all.
    pub from: Option<Vec<Range>>,
    pub rate_limit: Option<RateLimit>,
    /// The lines of an htpasswd file.
    pub basic_auth: Option<Arc<str>>,
    pub forward_auth: Option<ForwardAuth>,
}

/// A limit for each client address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RateLimit {
    /// The mean time between two requests.
    pub interval_us: u64,
    /// Requests that may come at once.
    pub burst: u32,
}

/// A service that decides on each request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ForwardAuth {
    /// `None` if there is no such service; all requests are then refused.
    pub to: Option<SocketAddrV4>,
    /// The `Host` header and the target of the request to it.
    pub host: String,
    pub path: String,
    /// The headers of its response that the app gets, in lower case.
    pub headers: Vec<String>,
    /// Where clients are sent in place of a 401.
    pub signin: Option<String>,
}

/// The protocol that replicas speak.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scheme {
    #[default]
    Http,
    Https,
    /// HTTP/2 without TLS.
    H2c,
}

/// What keeps a client with its replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sticky {
    Address,
    /// The cookie's name.
    Cookie(String),
}

impl Guards {
    /// Whether they may refuse a request that `other` lets pass.
    pub(crate) fn are_stricter_than(&self, other: &Self) -> bool {
        fn differs<T: PartialEq>(own: &Option<T>, other: &Option<T>) -> bool {
            own.is_some() && own != other
        }
        differs(&self.from, &other.from)
            || differs(&self.rate_limit, &other.rate_limit)
            || differs(&self.basic_auth, &other.basic_auth)
            || differs(&self.forward_auth, &other.forward_auth)
    }
}

/// Whether one of the ranges has this address.
#[must_use]
pub fn contains(ranges: &[Range], ip: IpAddr) -> bool {
    ranges.iter().any(|(base, len)| {
        let common_bits = match (ip.to_canonical(), base) {
            (IpAddr::V4(ip), IpAddr::V4(base)) => (ip.to_bits() ^ base.to_bits()).leading_zeros(),
            (IpAddr::V6(ip), IpAddr::V6(base)) => (ip.to_bits() ^ base.to_bits()).leading_zeros(),
            _ => return false,
        };
        common_bits >= (*len).into()
    })
}
