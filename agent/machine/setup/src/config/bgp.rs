//! `[bgp]` in node.toml: the routers to which a node announces the flock's addresses.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::ConfigError;

const PEERS_MAX: usize = 8;

/// The table as written.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Bgp {
    /// The node's AS number. Default: the first private one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub asn: Option<u32>,
    /// The routers' AS number. Default: any other.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer_asn: Option<u32>,
    /// Addresses, or `gateway`.
    pub peers: Vec<String>,
}

impl Bgp {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    #[must_use]
    pub fn own_asn(&self) -> u32 {
        self.asn.unwrap_or(64_512)
    }

    /// `None` stands for the default gateway.
    #[must_use]
    pub fn peer_addresses(&self) -> Vec<Option<IpAddr>> {
        self.peers.iter().map(|peer| peer.parse().ok()).collect()
    }

    pub(super) fn check(&self) -> Result<(), ConfigError> {
        let is_router = |ip: IpAddr| match ip {
            IpAddr::V6(ip) if ip.is_unicast_link_local() => false,
            ip => !(ip.is_loopback() || ip.is_unspecified() || ip.is_multicast()),
        };
        let is_valid = |peer: &&String| *peer == "gateway" || peer.parse().is_ok_and(is_router);
        let reason = match self.peers.iter().find(|peer| !is_valid(peer)) {
            Some(peer) => format!(
                "{peer:?} in `peers` is neither \"gateway\" nor the address of a router; a \
                 link-local one does not work"
            ),
            None if self.peers.len() > PEERS_MAX => format!("more than {PEERS_MAX} `peers`"),
            None if [self.asn, self.peer_asn].contains(&Some(0)) => "0 is no AS number".into(),
            None => return Ok(()),
        };
        Err(ConfigError::Bgp { reason })
    }
}
