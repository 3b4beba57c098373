//! The discovery group, which also programs without a driver need.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// The multicast group for [`crate::Config::discover`], given a node's address and gossip port;
/// `None` for a loopback address. All flocks share it and are separated by their keys. It is
/// administratively scoped (RFC 2365) or link-local (RFC 4291), and with the default TTL of one it
/// never leaves the link.
#[must_use]
pub fn group_for(local: IpAddr, port: u16) -> Option<SocketAddr> {
    if local.is_loopback() || local.is_unspecified() {
        return None;
    }
    let group = match local {
        IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::new(239, 255, 74, 0)),
        IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0x7175, 0x656c)),
    };
    Some(SocketAddr::new(group, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_has_no_link() {
        let group = |text: &str| group_for(text.parse().unwrap(), 7400);
        assert_eq!(group("127.0.0.1"), None);
        assert_eq!(group("::1"), None);
        assert_eq!(group("10.0.0.1"), "239.255.74.0:7400".parse().ok());
        assert_eq!(group("fd00::1"), "[ff02::7175:656c]:7400".parse().ok());
    }
}
