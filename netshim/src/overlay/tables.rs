//! The state that the agent decides on. Each change makes a new snapshot for the workers, and
//! updates what they share. There is no IO here.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};

use super::engine::{Border, Peers};
use super::{LinkPeer, Peer};
use crate::forwarding::{OwnPrefixes, Path, PeerPrefixes, PodId, Routes};
use crate::keys::PublicKey;
use crate::lock::lock;
use crate::pmtu::Paths;
use crate::policy::{Policy, Rules};
use crate::service::{ShardAccess, Shards, Table};
use crate::session::{Nat, PeerId};
use crate::sites;
use crate::wire::DATA_OVERHEAD;

/// What a worker routes by. It never changes while a worker has it.
#[derive(Clone)]
pub(super) struct Snapshot {
    pub(super) path: Path,
    /// By [`PeerId`].
    pub(super) keys: Arc<[Option<PublicKey>]>,
    pub(super) policy: Policy,
    pub(super) services: Arc<Table>,
    /// `None` in a flock that is no site.
    pub(super) sites: Option<Arc<sites::Table>>,
    /// Set for a gateway's links.
    pub(super) border: Option<Arc<Border>>,
}

pub(super) struct Tables {
    pub(super) snapshot: Snapshot,
    pub(super) peers: Arc<Mutex<Peers>>,
    pub(super) flows: ShardAccess,
}

impl Tables {
    pub(super) fn new(path: Path, peers: Peers, shards: Shards) -> Self {
        let (keys, (policy, services)) = (peers.sessions.keys(), Default::default());
        Self {
            snapshot: Snapshot { path, keys, policy, services, sites: None, border: None },
            peers: Arc::new(Mutex::new(peers)),
            flows: ShardAccess::new(Arc::new(shards)),
        }
    }

    /// Lists the peers for sessions, and drops the state of those that were removed or have moved.
    fn list(&mut self, now_us: u64, list: &[(PublicKey, SocketAddr, Nat)]) -> Vec<Option<PeerId>> {
        let Peers { sessions, paths, credits, .. } = &mut *lock(&self.peers);
        let ids = sessions.set_peers(&Vec::from_iter(list.iter().map(|it| (it.0, it.1))));
        for ((.., nat), id) in list.iter().zip(&ids) {
            id.inspect(|id| sessions.set_nat(now_us, *id, *nat));
        }
        paths.set_peers(|peer| sessions.endpoint(peer));
        let old = std::mem::replace(&mut self.snapshot.keys, sessions.keys());
        for (at, credits) in credits.iter_mut().enumerate() {
            credits.take_if(|_| old.get(at) != self.snapshot.keys.get(at));
        }
        ids
    }

    pub(super) fn set_peers(&mut self, now_us: u64, peers: &[Peer], own: OwnPrefixes) {
        let list = Vec::from_iter(peers.iter().map(|it| (it.public_key, it.endpoint, it.nat)));
        let prefixes = peers.iter().zip(self.list(now_us, &list)).filter_map(|(peer, id)| {
            let (prefix4, prefix6) = (peer.prefix4, peer.prefix6);
            Some(PeerPrefixes { id: id?, prefix4, prefix6, machine: peer.machine })
        });
        self.snapshot.path.routes = Arc::new(Routes::new(own, &Vec::from_iter(prefixes)));
    }

    pub(super) fn set_link_peers(&mut self, now_us: u64, peers: &[LinkPeer]) {
        let list = peers.iter().map(|it| (it.public_key, it.endpoint, Nat::default()));
        let ids = self.list(now_us, &Vec::from_iter(list));
        let listed = || peers.iter().zip(&ids).filter_map(|(peer, id)| Some((peer, (*id)?)));
        let next_hops = listed().filter(|(peer, _)| peer.is_next_hop);
        self.snapshot.border = Some(Arc::new(Border {
            range4: self.snapshot.path.routes.range4(),
            peers: listed().map(|(peer, id)| (id, (peer.public_key, peer.site))).collect(),
            next_hops: next_hops.map(|(peer, id)| (peer.site, id)).collect(),
        }));
    }

    /// Sets the largest packet of pods, and searches each path's MTU anew.
    pub(super) fn set_mtu(&mut self, now_us: u64, mtu: u16) {
        self.snapshot.path.mtu = mtu;
        let Peers { sessions, paths, .. } = &mut *lock(&self.peers);
        *paths = Paths::new(usize::from(mtu) + DATA_OVERHEAD);
        for (id, endpoint) in sessions.up() {
            paths.up(now_us, id, sessions.endpoint(id).unwrap_or(endpoint));
        }
    }

    /// Continues the sessions of the previous process.
    pub(super) fn take_over(&mut self, now_us: u64, sessions: &[u8]) {
        lock(&self.peers).sessions.take_over(now_us, sessions);
        self.set_mtu(now_us, self.snapshot.path.mtu);
    }

    pub(super) fn set_rules(&mut self, now_us: u64, rules: Rules) {
        let gone = self.snapshot.policy.set(rules);
        self.flows.for_each(|shard| shard.forget_parties(now_us, &gone));
    }

    /// Replaces the services. A worker then resets the clients of removed replicas.
    pub(super) fn set_services(&mut self, table: Table) {
        self.snapshot.services = Arc::new(table);
        self.flows.for_each(|shard| shard.set(self.snapshot.services.clone()));
    }

    /// The same for other sites.
    pub(super) fn set_sites(&mut self, table: Option<sites::Table>) {
        self.snapshot.sites = table.map(Arc::new);
        self.flows.for_each(|shard| shard.set_remote(self.snapshot.sites.clone()));
    }

    /// Sets the size of the host's conntrack table.
    pub(super) fn set_conntrack_max(&mut self, capacity: u32) {
        let share = capacity / self.flows.shards.len() as u32;
        self.flows.for_each(|shard| shard.connections.set_conntrack_max(share));
    }

    /// Forgets a pod and its connections, and returns its number.
    pub(super) fn remove_pod(&mut self, now_us: u64, addr: IpAddr) -> Option<PodId> {
        let pods = &mut self.snapshot.path.pods;
        let ip4 = pods.get(pods.find(addr)?)?.ip4;
        self.flows.for_each(|shard| shard.forget_pod(now_us, ip4));
        pods.remove(addr)
    }
}
