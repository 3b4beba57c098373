//! The flock's ingress settings: the body of `g/ingress`.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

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
        _ => unknown,
    }
}

impl IngressSettings {
    #[must_use]
    pub fn directory(&self) -> &str {
        if self.directory.is_empty() { LETS_ENCRYPT } else { &self.directory }
    }
}
