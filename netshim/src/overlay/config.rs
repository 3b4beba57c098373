//! The overlay's settings and its peers, and their checks.

use std::net::{IpAddr, SocketAddr};

use compact::{BTreeSet, Sort as _};
use serde::{Deserialize, Serialize};

use super::{LINK_MTU_MIN, MTU_MAX, Nat};
use crate::addr::{Prefix4, Prefix6, Range4};
use crate::forwarding::{self, OwnPrefixes};
use crate::keys::{Psk, PublicKey, SecretKey};
use crate::session::{PEERS_MAX, WORKERS_MAX};
use crate::{Error, sys};

/// The overlay's settings.
#[derive(Clone, Serialize, Deserialize)]
pub struct Config {
    /// The UDP address to bind; port 0 picks one, see [`super::Overlay::local_addr`].
    pub bind: SocketAddr,
    /// This machine's own address, which pods may not reach.
    pub machine: IpAddr,
    pub static_key: SecretKey,
    pub psk: Psk,
    /// Must increase with every start (a generation on disk, or the wall clock in ms), so that
    /// replayed handshakes are rejected. If it decreases, peers reject this node for up to three
    /// minutes.
    pub boot: u64,
    /// Largest packet of pods, in bytes; see [`super::Overlay::set_mtu`].
    pub mtu: u16,
    /// The flock's IPv4 range.
    pub range4: Range4,
    /// This node's IPv4 prefix, if it has one already; see [`super::Overlay::set_prefixes`].
    pub prefix4: Option<Prefix4>,
    /// This node's IPv6 prefix.
    pub prefix6: Prefix6,
    /// The flock's IPv6 prefix.
    pub overlay6: Prefix6,
    /// Whether pods may send to addresses outside of the overlay, through the host's interface
    /// (which must forward and masquerade).
    pub egress: bool,
    /// Whether to use UDP segmentation offload. `Auto` probes; `Off` is the kill switch.
    pub gso: Gso,
    /// From 1 to 16; see [`workers_for`].
    pub workers: u8,
}

impl Config {
    /// Checks the settings.
    pub(super) fn own_prefixes(&self) -> Result<OwnPrefixes, Error> {
        let refuse = |field, why| Err(Error::Config { field, why });
        check_mtu(self.mtu)?;
        if !(1..=WORKERS_MAX).contains(&self.workers.into()) {
            return refuse("workers", "must be from 1 to 16");
        }
        if self.prefix4.is_some_and(|p| self.range4.index_of(p).is_none()) {
            return refuse("prefix4", "must be a /24 subnet of the IPv4 pod range");
        }
        if self.overlay6.len() != 48 {
            return refuse("overlay6", "must be an IPv6 range with the prefix length /48");
        }
        if !forwarding::is_node_prefix6(self.prefix6, self.overlay6) {
            return refuse("prefix6", "must be a /96 subnet of the IPv6 pod range");
        }
        let Self { range4, machine, prefix4, prefix6, overlay6, egress, .. } = *self;
        Ok(OwnPrefixes { range4, machine, prefix4, prefix6, overlay6, egress })
    }

    /// A digest of the settings that a running process cannot change.
    pub(super) fn digest(&self) -> String {
        let fixed = (self.bind, &self.static_key, &self.psk, self.range4, self.gso, self.workers);
        let bytes = postcard::to_vec(&fixed).unwrap_or_default();
        let digest = ring::digest::digest(&ring::digest::SHA256, &bytes);
        let first = digest.as_ref().first_chunk().copied().unwrap_or_default();
        format!("{:x}", u64::from_be_bytes(first))
    }

    /// Makes `boot` count from the machine's start. A process adds the time of its own, so that the
    /// number grows with each of them.
    pub(super) fn relative_to_now(self) -> Self {
        Self { boot: self.boot.wrapping_sub(sys::monotonic_us() / 1_000), ..self }
    }
}

pub(super) fn check_mtu(mtu: u16) -> Result<(), Error> {
    match mtu {
        LINK_MTU_MIN..=MTU_MAX => Ok(()),
        _ => Err(Error::Config { field: "mtu", why: "must be from 1280 to 9900 bytes" }),
    }
}

/// The workers of a machine: about one for four cores, so that most are left to the pods. With a
/// power of two, each has its own shard of the connection table.
#[must_use]
pub fn workers_for(cores: usize) -> u8 {
    (cores / 4).clamp(1, WORKERS_MAX).next_power_of_two() as u8
}

/// Use of UDP_SEGMENT and UDP_GRO on the underlay socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Gso {
    /// Use offloads if the kernel supports them, and stop when a send with them fails.
    Auto,
    Off,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// The node's name; unique.
    pub name: String,
    /// Its key from the node record; a session is bound to it.
    pub public_key: PublicKey,
    /// Where its overlay listens.
    pub endpoint: SocketAddr,
    /// Its machine's own address, which pods may not reach.
    pub machine: IpAddr,
    pub nat: Nat,
    /// Its IPv4 prefix: the only IPv4 sources accepted from it.
    pub prefix4: Option<Prefix4>,
    /// Its IPv6 prefix: the only IPv6 sources accepted from it.
    pub prefix6: Prefix6,
}

/// A peer that [`super::Overlay::set_peers`] left out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RejectedPeer {
    pub name: String,
    pub why: &'static str,
}

/// Separates valid peers from rejected ones.
pub(super) fn admit(
    mut peers: Vec<Peer>,
    own: &OwnPrefixes,
    own_key: PublicKey,
) -> (Vec<Peer>, Vec<RejectedPeer>) {
    peers.stable_sort_by(|a, b| a.name.cmp(&b.name));
    let mut refused = Vec::new();
    let mut kept: Vec<Peer> = Vec::new();
    let (mut keys, mut fours, mut sixes) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for peer in peers {
        let why = if peer.public_key == own_key {
            Some("that node has the same key as this node; each node needs its own credentials")
        } else if keys.contains(&peer.public_key) {
            Some("that node has the same key as another node; each node needs its own credentials")
        } else if peer.prefix4.is_some_and(|p| own.range4.index_of(p).is_none()) {
            Some("the peer's IPv4 pod subnet is not a /24 of the flock's pod range")
        } else if !forwarding::is_node_prefix6(peer.prefix6, own.overlay6) {
            Some("the peer's IPv6 pod subnet is not a /96 of the flock's pod range")
        } else if peer.prefix6 == own.prefix6 || sixes.contains(&peer.prefix6) {
            Some("the peer's IPv6 pod subnet is in use by another node")
        } else if kept.len() >= PEERS_MAX {
            Some("this node has reached the limit of nodes in its pod network")
        } else {
            None
        };
        if let Some(why) = why {
            refused.push(RejectedPeer { name: peer.name, why });
            continue;
        }
        keys.insert(peer.public_key);
        sixes.insert(peer.prefix6);
        let mut peer = peer;
        // `ipam` soon resolves an IPv4 prefix conflict. Until then the peer keeps only its IPv6
        // prefix.
        if let Some(prefix4) = peer.prefix4
            && (Some(prefix4) == own.prefix4 || !fours.insert(prefix4))
        {
            refused.push(RejectedPeer {
                name: peer.name.clone(),
                why: "the peer's IPv4 pod subnet is in use by another node",
            });
            peer.prefix4 = None;
        }
        kept.push(peer);
    }
    (kept, refused)
}
