//! Flocks as sites of a federation.
//!
//! ```text
//!   site berlin                                            site oslo
//!   apps ─▶ gateway: exports ══ exchange (chitchat) ══▶ gateway ─▶ f/ records ─▶ every node:
//!                                                                                names, routes
//! ```
//!
//! Each site elects three gateways (`election`). A gateway keeps a link to one gateway of each
//! joined site (`link`), and tells it of the apps whose rules name that site (`exports`). What it
//! hears goes into its own flock's map, from which each node derives its names, routes and rules
//! (`view`). [`Site::update`] is all of that, without IO. [`exchange`] is the protocol on a link.
//!
//! Invariants:
//! - Nothing from another site reaches the scheduler, and no secret or signing key is shared.
//! - A peer is accepted only with a key record that its site's CA has signed and not replaced.
//! - A site is heard only about itself: nothing is relayed.
//! - Everything that a peer sends is bounded before it enters the map.

mod contacts;
mod election;
pub mod exchange;
mod exports;
mod link;
#[cfg(test)]
mod tests;
mod view;

// Only for the features that Cargo.toml gives to chitchat's compression.
use zstd as _;

use std::net::{Ipv4Addr, SocketAddr};

use compact::{BTreeMap, Sort as _};
use gossip::Record;
use records::{Key, PeerSite};
use sched::spec::Allow;

pub use self::contacts::Peer;
pub use self::election::{GATEWAYS, LABEL, rank};
pub use self::exports::Export;
use self::link::Link;
pub use self::link::{LinkPlan, LinkRecord};
pub use self::view::{SiteSummary, View};

/// A node that is no longer elected serves this much longer, so that the other sites learn of its
/// successor from it.
const HANDOVER_US: u64 = 20_000_000;

/// A live node that can be a gateway.
#[derive(Clone, Debug)]
pub struct Candidate {
    pub name: String,
    /// Its record `k/n/<name>`.
    pub key: Record,
    /// Where other sites reach it.
    pub endpoint: SocketAddr,
    /// Its own address in the overlay.
    pub address: Ipv4Addr,
    pub rack: String,
    /// It has the label [`LABEL`].
    pub preferred: bool,
}

/// An app of this flock.
#[derive(Clone, Debug, Default)]
pub struct App {
    pub namespace: String,
    pub name: String,
    pub address: Option<Ipv4Addr>,
    /// Including `app` and `namespace`.
    pub labels: BTreeMap<String, String>,
    /// Its own rules, or its namespace's.
    pub allow: Allow,
    /// The replicas' ports that its host names lead to.
    pub ingress_ports: Vec<u16>,
    pub sticky: bool,
    pub replicas: Vec<Replica>,
    /// The addresses of its pods on this node.
    pub local_pods: Vec<Ipv4Addr>,
}

/// A replica's slot and address, and whether it takes new connections.
pub type Replica = (String, Ipv4Addr, bool);

/// A node's knowledge of its flock.
pub struct Snapshot<'a> {
    pub node: &'a str,
    /// The name of this site.
    pub site: &'a str,
    pub peers: &'a [PeerSite],
    pub candidates: Vec<Candidate>,
    /// The records below `f/`, without tombstones.
    pub records: Vec<Record>,
    pub apps: Vec<App>,
    /// The newest version of a node's key record, which may be a tombstone.
    pub key_record: &'a dyn Fn(&str) -> Option<Record>,
}

/// By site and remote node, the links of this node that are up.
pub type Reports = BTreeMap<String, BTreeMap<String, exchange::Report>>;

/// What a node has to do.
#[derive(Debug, Default)]
pub struct Update {
    /// By site, the links to keep. Empty unless the node is a gateway.
    pub links: BTreeMap<String, LinkPlan>,
    /// Records of this node to write, or without a body to delete.
    pub writes: Vec<(String, Option<Vec<u8>>)>,
    pub view: View,
}

/// One node's part in the federation.
#[derive(Default)]
pub struct Site {
    links: BTreeMap<String, Link>,
    role: Role,
}

#[derive(Clone, Copy, Default)]
enum Role {
    #[default]
    Member,
    Gateway,
    Retiring {
        until_us: u64,
    },
}

impl Site {
    /// When [`Site::update`] is due although none of its inputs has changed.
    #[must_use]
    pub fn next_deadline(&self) -> Option<u64> {
        match self.role {
            Role::Retiring { until_us } => Some(until_us),
            Role::Member | Role::Gateway => None,
        }
    }

    /// Call this when the snapshot or the reports have changed.
    pub fn update(&mut self, now_us: u64, flock: &Snapshot<'_>, reports: &Reports) -> Update {
        let ranked = rank(&flock.candidates);
        let place = ranked.iter().take(GATEWAYS).position(|node| node.name == flock.node);
        self.role = match (place, self.role) {
            (Some(_), _) => Role::Gateway,
            (None, Role::Gateway) => Role::Retiring { until_us: now_us + HANDOVER_US },
            (None, Role::Retiring { until_us }) if now_us < until_us => self.role,
            (None, _) => Role::Member,
        };
        let serves = !matches!(self.role, Role::Member);
        self.links.retain(|_, link| serves && flock.peers.iter().any(|peer| link.is_to(peer)));

        let mut update = Update::default();
        let mut wanted = BTreeMap::new();
        for peer in flock.peers {
            let stored = link::SiteRecords::read(&peer.name, flock);
            if serves {
                let link = self.links.entry(peer.name.clone()).or_insert_with(|| Link::new(peer));
                let context =
                    link::Context { flock, peer, ranked: &ranked, place, stored: &stored };
                let plan = link.update(&context, reports.get(&peer.name), &mut wanted);
                update.links.insert(peer.name.clone(), plan);
            } else {
                stored.keep_until_replaced(&peer.name, flock, &mut wanted);
            }
            update.view.add(peer, &stored, flock);
        }
        update.view.finish(flock);
        update.writes = changes(wanted, flock);
        update
    }
}

/// The writes that make this node's records equal to `wanted`.
fn changes(
    mut wanted: BTreeMap<String, Vec<u8>>,
    flock: &Snapshot<'_>,
) -> Vec<(String, Option<Vec<u8>>)> {
    let mut writes = Vec::new();
    for record in flock.records.iter().filter(|record| *record.writer == *flock.node) {
        let is_known = matches!(Key::parse(&record.key), Some(Key::Link(..) | Key::Imports(..)));
        let body = wanted.remove(&*record.key);
        if is_known && body.as_deref() != record.body.as_deref() {
            writes.push((record.key.to_string(), body));
        }
    }
    writes.extend(wanted.into_iter().map(|(key, body)| (key, Some(body))));
    // Pages go first, so that a link is not seen as up before its apps are known.
    writes.stable_sort_by(|a, b| b.0.cmp(&a.0));
    writes
}
