//! The name servers of router advertisements (RFC 8106), which the kernel passes on by netlink.

use std::net::Ipv6Addr;

use compact::BTreeMap;

const RTM_NEWNDUSEROPT: u16 = 68;
const OPTION: u8 = 25;
/// The size of `struct nduseroptmsg`, which one option follows.
const HEADER_BYTES: usize = 16;

/// Each server, with the time at which it expires.
#[derive(Debug, Default)]
pub(super) struct Servers(BTreeMap<Ipv6Addr, u64>);

impl Servers {
    pub(super) fn take(&mut self, now_us: u64, kind: u16, body: &[u8]) {
        let option = body.get(HEADER_BYTES..).filter(|_| kind == RTM_NEWNDUSEROPT);
        let Some([OPTION, len, _, _, a, b, c, d, rest @ ..]) = option else { return };
        let ends_us = now_us + u64::from(u32::from_be_bytes([*a, *b, *c, *d])) * 1_000_000;
        let all = rest.as_chunks::<16>().0.iter().take(usize::from(*len / 2));
        // resolv.conf could not name the link of a link-local one.
        for server in all.map(|it| Ipv6Addr::from(*it)).filter(|it| !it.is_unicast_link_local()) {
            if self.0.len() < abi::resolv::SERVERS_MAX || self.0.contains_key(&server) {
                self.0.insert(server, ends_us);
            }
        }
        self.0.retain(|_, ends_us| *ends_us > now_us);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Ipv6Addr> {
        self.0.keys().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_known_until_its_router_withdraws_it() {
        let server: Ipv6Addr = "fd00::53".parse().unwrap();
        let body = |lifetime_s: u8| {
            let option = [OPTION, 3, 0, 0, 0, 0, 0, lifetime_s];
            [&[0; HEADER_BYTES][..], &option, &server.octets(), &[7; 20]].concat()
        };
        let mut servers = Servers::default();
        servers.take(5, RTM_NEWNDUSEROPT, &body(60));
        assert_eq!(Vec::from_iter(servers.iter()), [server]);
        servers.take(6, RTM_NEWNDUSEROPT, &body(0));
        assert_eq!(servers.iter().count(), 0);
    }
}
