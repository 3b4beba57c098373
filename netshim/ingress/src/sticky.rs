//! Sticky sessions: finds the [`Affinity`] by which every node picks the same replica for a client.

use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;

use addr::Affinity;
use hyper::HeaderMap;
use hyper::header::{COOKIE, HeaderValue};

use crate::guards::Origin;
use crate::options::Sticky;

/// Also returns a `Set-Cookie` value if the session is new.
pub(crate) fn affinity(
    sticky: &Sticky,
    origin: Origin,
    headers: &HeaderMap,
) -> (Affinity, Option<HeaderValue>) {
    let Sticky::Cookie(name) = sticky else {
        let bits = match origin.ip {
            IpAddr::V4(ip) => ip.to_bits().into(),
            // The rest changes with each privacy address.
            IpAddr::V6(ip) => (ip.to_bits() >> 64) as u64,
        };
        return (Affinity::of(bits), None);
    };
    let lines = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes);
    let known = lines.flat_map(|line| line.split(|byte| *byte == b';')).find_map(|pair| {
        let value = pair.trim_ascii().strip_prefix(name.as_bytes())?.strip_prefix(b"=")?;
        u64::from_str_radix(std::str::from_utf8(value).ok()?, 16).ok()
    });
    if let Some(session) = known {
        return (Affinity::of(session), None);
    }
    // It only spreads clients, and need not be secret.
    let session = RandomState::new().hash_one(());
    let secure = if origin.https { "; Secure" } else { "" };
    let cookie = format!("{name}={session:x}; Path=/; HttpOnly; SameSite=Lax{secure}");
    (Affinity::of(session), cookie.try_into().ok())
}
