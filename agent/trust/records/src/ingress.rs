//! The flock's ingress settings: the body of `g/ingress`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use compact::BTreeMap;
use sched::spec::IpRange;

const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

sched::tagged! {
    /// Empty fields mean the default.
    pub struct IngressSettings("ingress settings", max gossip::BODY_MAX_BYTES) {
        /// The ACME directory's URL.
        1 => directory: String,
        2 => email: String,
        /// PEM certificates trusted for the directory's TLS.
        3 => roots: String,
        /// External account binding: the key id, and the secret with the HMAC key.
        4 => eab_kid: String,
        5 => eab_secret: String,
        /// A program on the ingress nodes that sets TXT records.
        6 => dns_hook: String,
        /// Load balancers that send a PROXY header.
        7 => proxies: Vec<(Ipv4Addr, u8)>,
        8 => client_timeout_ms: Option<u64>,
        /// By host, the revision of the latest request to renew.
        9 => renew: BTreeMap<String, u64>,
        /// The floating addresses.
        10 => addresses: Vec<IpAddr>,
        /// A program on the nodes that has a provider route one of them there.
        11 => address_hook: String,
        /// Peers whose `X-Forwarded-For` and `X-Forwarded-Proto` count.
        12 => trusted_proxies: Vec<IpRange>,
        /// Ports are published for IPv6 too, and pods reach the outside by it.
        13 => ipv6: bool,
        /// Like `proxies`.
        14 => proxies6: Vec<(Ipv6Addr, u8)>,
        /// Those of `addresses` that apps may take; see [`IngressSettings::pool`].
        15 => pooled: Vec<Ipv4Addr>,
        /// Nodes announce `addresses` to their routers.
        16 => bgp: bool,
        _ => unknown,
    }
}

impl IngressSettings {
    /// The purpose for which the ACME account's key is derived from the gossip key in use.
    pub const ACCOUNT_PURPOSE: &str = "acme account";
    /// The secret of the system's namespace that keeps that key through rotations.
    pub const ACCOUNT_SECRET: &str = "acme-account";

    /// The pool, without the addresses that an older client has removed.
    #[must_use]
    pub fn pool(&self) -> Vec<Ipv4Addr> {
        self.pooled.iter().copied().filter(|ip| self.addresses.contains(&(*ip).into())).collect()
    }

    /// The floating addresses outside the pool.
    #[must_use]
    pub fn common_addresses(&self) -> Vec<IpAddr> {
        self.addresses.iter().copied().filter(|ip| self.pooled.iter().all(|it| it != ip)).collect()
    }

    /// The load balancers that send a PROXY header.
    #[must_use]
    pub fn all_proxies(&self) -> Vec<IpRange> {
        let v4 = self.proxies.iter().map(|(ip, len)| ((*ip).into(), *len));
        v4.chain(self.proxies6.iter().map(|(ip, len)| ((*ip).into(), *len))).collect()
    }

    #[must_use]
    pub fn directory(&self) -> &str {
        if self.directory.is_empty() { LETS_ENCRYPT } else { &self.directory }
    }
}
