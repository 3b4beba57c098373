//! IP address management without a master.
//!
//! IPv6 needs no agreement: `ULA/48 of the flock ‖ 48-bit hash of the node's name ‖ 32-bit pod`.
//! IPv4 is too narrow for a hash alone (12 % collide at 64 nodes): a node's name gives an order of
//! all /24 prefixes; the node claims the first that nobody else claims, in its own record
//! `p/<node>`, and uses the prefix after its claim stood for [`SETTLE_US`].
//!
//! ```text
//!   Waiting --Synced--> Claiming(index) --settled--> Holding(index)
//!                          |  ^                          |
//!                          |  +------ next free ---------+   a stronger claim: Lost, claim again
//!                          +-- a stronger claim: next free
//! ```
//!
//! **Conflicts.** An honest node never claims a prefix that is already claimed, so a conflict comes
//! from a race, a healed partition or a compromised node. Every node resolves it the same way from
//! the claims alone: the prefix goes to the node that has it earlier in its probe order, then to
//! the lower name. The order derives from the certified name, so nothing that a node writes changes
//! it. A claim has no counter and no timestamp, because a node could forge those to win every
//! prefix.
//!
//! **A compromised node**, until it is evicted, holds one prefix at a time and displaces only nodes
//! that rank behind it for that prefix. Nearly all nodes hold their first choice, where only a node
//! with the same first choice and a lower name wins. Among 1,000 nodes at most 30 could displace
//! anyone, and each only one node, whose pods get new addresses once (measured by a test in
//! `claims`). Claiming a free prefix only makes a new node take the next one.
//!
//! **A deleted record** (its node was forgotten or evicted) frees the prefix at once. Nothing is
//! delivered to the old node any more, and its packets are rejected because its other records are
//! gone too; a connection to an old address is reset. A node that returns with a prefix on disk but
//! no claim in the map yields to the current claimant. A lost or altered claim is rewritten at most
//! once per [`SETTLE_US`], so that two machines with the same key cannot flood the cluster.

use std::net::{Ipv4Addr, Ipv6Addr};

use serde::{Deserialize, Serialize};

pub use crate::addr::{BadPrefix, OVERLAY4, PREFIX4_COUNT, Prefix4, Prefix6, Range4};

mod claims;
mod pods;

use claims::Claims;
pub use pods::{PODS_MAX, PodAddresses, REUSE_AFTER_US};

/// How long a new claim must be uncontested before its prefix is used: several gossip rounds. A
/// later conflict costs the loser its pod addresses.
pub const SETTLE_US: u64 = 1_000_000;
/// Records with a longer node name are ignored.
pub const NODE_NAME_MAX_BYTES: usize = 63;

/// The body of a claim record `p/<node>` (postcard). Fields are only ever appended. The key names
/// the owner, and only that node can write it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// Which node prefix ([`Range4::node`]) it claims, below [`PREFIX4_COUNT`].
    pub index: u16,
}

impl Claim {
    pub fn encode(&self) -> Vec<u8> {
        // A u16 into a Vec: postcard has no way to fail here.
        postcard::to_vec(self).unwrap_or_default()
    }

    /// Parses a record body; `None` for anything that is no claim.
    pub fn decode(body: &[u8]) -> Option<Self> {
        let (claim, _newer_fields) = postcard::take_from_bytes::<Claim>(body).ok()?;
        (claim.index < PREFIX4_COUNT).then_some(claim)
    }
}

#[derive(Debug, Clone)]
pub enum Input<'a> {
    /// The map has been synchronised with a peer, or there is no peer, so claiming may begin.
    Synced,
    /// A record `p/<node>` was added, changed or deleted, possibly this node's own. Other keys are
    /// ignored.
    Record {
        key: &'a str,
        /// `None` if the record was deleted.
        body: Option<&'a [u8]>,
    },
    /// `next_deadline` has passed.
    Timer,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Write this record into the map. It counts once it comes back as [`Input::Record`]; until
    /// then it is written again.
    Put {
        key: String,
        /// A [`Claim`].
        body: Vec<u8>,
    },
    /// The prefix is ours to use: allocate pods from it, tell the overlay, gossip it in the node
    /// record.
    Usable(Prefix4),
    /// The prefix belongs to another node: its pods need new addresses. A new claim is under way.
    Lost { prefix: Prefix4, to: String },
    /// Every prefix is claimed; nothing is tried until one is released.
    Exhausted,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Waiting,
    Claiming { index: u16 },
    Holding { index: u16 },
    Exhausted,
}

/// The state machine for this node's IPv4 prefix claim. Records from the map go in, and records to
/// write come out.
#[derive(Debug)]
pub struct Ipam {
    node: String,
    flock_id: Vec<u8>,
    range: Range4,
    state: State,
    synced: bool,
    /// All claims in the map, one per node.
    claims: Claims,
    /// The last written claim settles at this time, and is not rewritten before.
    settled_us: u64,
}

impl Ipam {
    /// A node without a prefix. `flock_id` and `range` are the same on all nodes of a flock, the
    /// former also different between flocks.
    pub fn new(node: &str, flock_id: &[u8], range: Range4) -> Self {
        Self {
            node: node.to_owned(),
            flock_id: flock_id.to_owned(),
            range,
            state: State::Waiting,
            synced: false,
            claims: Claims::new(range.nodes()),
            settled_us: 0,
        }
    }

    /// Restores the prefix that this node used before a restart, as its pods may still run. It is
    /// usable at once, and is written to the map again if it is missing there. Call this before any
    /// other input. An invalid prefix is ignored.
    pub fn restore(&mut self, prefix: Prefix4, out: &mut Vec<Output>) {
        let Some(index) = self.range.index_of(prefix) else { return };
        self.hold(index, out);
    }

    /// The flock's IPv4 range.
    pub fn range(&self) -> Range4 {
        self.range
    }

    /// The flock's IPv6 prefix (/48).
    pub fn overlay6(&self) -> Prefix6 {
        let own = self.prefix6();
        Prefix6::new(own.network(), 48).unwrap_or(own)
    }

    /// This node's IPv6 prefix (/96): needs no agreement.
    pub fn prefix6(&self) -> Prefix6 {
        prefix6(&self.flock_id, &self.node)
    }

    /// This node's IPv4 prefix (/24), once it may be used.
    pub fn prefix4(&self) -> Option<Prefix4> {
        match self.state {
            State::Holding { index } => self.range.node(index),
            _ => None,
        }
    }

    /// The prefixes of any node, derived from the claims and not from what the node announces.
    /// There is no IPv4 prefix while the node claims none, or one that another node holds.
    pub fn prefixes_of(&self, node: &str) -> (Option<Prefix4>, Prefix6) {
        (self.prefix4_of(node), prefix6(&self.flock_id, node))
    }

    /// The IPv4 prefix of any node, as [`Ipam::prefixes_of`] says.
    pub fn prefix4_of(&self, node: &str) -> Option<Prefix4> {
        if node == self.node {
            return self.prefix4();
        }
        let held = self.claims.of(node).filter(|index| self.claims.holds(node, *index));
        held.and_then(|index| self.range.node(index))
    }

    /// When [`Input::Timer`] is due.
    pub fn next_deadline(&self) -> Option<u64> {
        match self.state {
            State::Claiming { .. } => Some(self.settled_us),
            State::Holding { index } if self.synced && !self.is_recorded(index) => {
                Some(self.settled_us)
            }
            _ => None,
        }
    }

    /// Handles one input and appends the resulting actions to `out`.
    pub fn step(&mut self, now_us: u64, input: Input<'_>, out: &mut Vec<Output>) {
        match input {
            Input::Synced => self.on_synced(now_us, out),
            Input::Record { key, body } => {
                if let Some(node) = parse_key(key) {
                    self.on_claim(now_us, node, body.and_then(Claim::decode), out);
                }
            }
            Input::Timer => {}
        }
        self.settle(now_us, out);
    }

    fn on_synced(&mut self, now_us: u64, out: &mut Vec<Output>) {
        self.synced = true;
        match self.state {
            State::Waiting => self.claim_next(now_us, out),
            // The cluster has forgotten our claim, and another node has legitimately taken the
            // prefix.
            State::Holding { index } if !self.is_recorded(index) => {
                if let Some(other) = self.claims.other(&self.node, index) {
                    let to = other.to_owned();
                    self.lose(now_us, index, to, out);
                }
            }
            _ => {}
        }
    }

    fn on_claim(&mut self, now_us: u64, node: &str, claim: Option<Claim>, out: &mut Vec<Output>) {
        let index = claim.map(|claim| claim.index).filter(|index| *index < self.range.nodes());
        let old = self.claims.set(node, index);
        match self.state {
            // This is our own claim from before a restart, and it is still uncontested.
            State::Waiting if node == self.node => {
                if let Some(index) = index
                    && self.claims.holds(node, index)
                {
                    self.hold(index, out);
                }
            }
            State::Claiming { index: at } | State::Holding { index: at } => {
                if let Some(stronger) = self.claims.stronger(&self.node, at) {
                    let to = stronger.to_owned();
                    self.lose(now_us, at, to, out);
                }
            }
            State::Exhausted if old.is_some() && old != index => self.claim_next(now_us, out),
            State::Waiting | State::Exhausted => {}
        }
    }

    /// Handles the timer: a settled claim becomes usable, and one that is missing from the map is
    /// rewritten.
    fn settle(&mut self, now_us: u64, out: &mut Vec<Output>) {
        if self.next_deadline().is_none_or(|at| now_us < at) {
            return;
        }
        match self.state {
            State::Claiming { index } if self.is_recorded(index) => self.hold(index, out),
            State::Claiming { index } | State::Holding { index } => self.write(now_us, index, out),
            State::Waiting | State::Exhausted => {}
        }
    }

    /// Whether our record in the map claims this index.
    fn is_recorded(&self, index: u16) -> bool {
        self.claims.of(&self.node) == Some(index)
    }

    fn write(&mut self, now_us: u64, index: u16, out: &mut Vec<Output>) {
        self.settled_us = now_us.saturating_add(SETTLE_US);
        out.push(Output::Put { key: key(&self.node), body: Claim { index }.encode() });
    }

    fn hold(&mut self, index: u16, out: &mut Vec<Output>) {
        self.state = State::Holding { index };
        if let Some(prefix) = self.range.node(index) {
            out.push(Output::Usable(prefix));
        }
    }

    /// Gives up the claimed or held prefix to another node.
    fn lose(&mut self, now_us: u64, index: u16, to: String, out: &mut Vec<Output>) {
        if let State::Holding { .. } = self.state
            && let Some(prefix) = self.range.node(index)
        {
            out.push(Output::Lost { prefix, to });
        }
        self.state = State::Waiting;
        if self.synced {
            self.claim_next(now_us, out);
        }
    }

    fn claim_next(&mut self, now_us: u64, out: &mut Vec<Output>) {
        match self.claims.first_free(&self.node) {
            Some(index) => {
                self.state = State::Claiming { index };
                self.write(now_us, index, out);
            }
            None if self.state == State::Exhausted => {}
            None => {
                self.state = State::Exhausted;
                out.push(Output::Exhausted);
            }
        }
    }
}

/// The map key of a node's claim.
pub fn key(node: &str) -> String {
    format!("p/{node}")
}

fn parse_key(key: &str) -> Option<&str> {
    let node = key.strip_prefix("p/")?;
    ((1..=NODE_NAME_MAX_BYTES).contains(&node.len()) && !node.contains('/')).then_some(node)
}

/// The IPv6 prefix of a node: `fd ‖ 40 bits of the flock ‖ 48 bits of the node`, a /96.
pub fn prefix6(flock_id: &[u8], node: &str) -> Prefix6 {
    let flock = hash(&[b"quelea flock ula", flock_id]);
    let node = hash(&[b"quelea node ula", node.as_bytes()]);
    let mut octets = [0u8; 16];
    octets[0] = 0xfd;
    octets[1..6].copy_from_slice(&flock[..5]);
    octets[6..12].copy_from_slice(&node[..6]);
    // 96 is a valid length.
    Prefix6::new(Ipv6Addr::from(octets), 96).unwrap_or_else(|| unreachable!())
}

fn hash(parts: &[&[u8]]) -> [u8; 32] {
    let mut context = ring::digest::Context::new(&ring::digest::SHA256);
    for part in parts {
        // Lengths keep ("ab", "c") and ("a", "bc") apart.
        context.update(&(part.len() as u64).to_be_bytes());
        context.update(part);
    }
    let mut out = [0; 32];
    out.copy_from_slice(context.finish().as_ref());
    out
}

/// The addresses of one pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PodAddr {
    /// Inside the node's IPv4 prefix.
    pub ip4: Ipv4Addr,
    /// Inside the node's IPv6 prefix.
    pub ip6: Ipv6Addr,
}

#[cfg(test)]
mod tests;
