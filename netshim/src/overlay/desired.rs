//! What the agent wants the overlay process to have. Changes are queued as commands, and a new
//! process gets all of it. There is no IO here.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use compact::{BTreeMap, BTreeSet};

use super::protocol::{Command, Fds, Slot};
use super::{Config, LinkPeer, Peer};
use crate::forwarding::OwnPrefixes;
use crate::ipam::PodAddr;
use crate::names::{DirectoryUpdate, SharedDirectory};
use crate::policy::{AllSides, Rules};
use crate::service::{Table, TableUpdate};
use crate::sites;

/// The commands that wait for the process. With more, they are dropped, and it gets everything.
const QUEUE_MAX: usize = 1_024;

/// A command and its descriptors.
pub(super) type Message = (Command, Option<Fds>);

pub(super) struct DesiredState {
    pub(super) own: OwnPrefixes,
    pub(super) peers: Arc<[Peer]>,
    /// The MTU of new pods.
    mtu: u16,
    /// The MTU that each pod has got, and whether it must not run twice.
    pods: BTreeMap<PodAddr, (u16, bool)>,
    conntrack_max: Option<u32>,
    rules: Arc<Rules>,
    services: Table,
    directory: Arc<SharedDirectory>,
    resolvers: (Vec<SocketAddr>, Vec<String>),
    sites: Option<Arc<sites::Table>>,
    links: Option<(Config, Vec<LinkPeer>)>,
    held: BTreeMap<Slot, Fds>,
    /// The number of the latest health check.
    checks: u64,
    /// `None` while the process needs everything.
    queue: Option<Vec<Message>>,
}

impl DesiredState {
    pub(super) fn new(own: OwnPrefixes, mtu: u16, checks: u64) -> Self {
        let (peers, pods, rules, services, directory, resolvers, held) = Default::default();
        let (conntrack_max, sites, links, queue) = (None, None, None, None);
        Self {
            own,
            peers,
            mtu,
            pods,
            conntrack_max,
            rules,
            services,
            directory,
            resolvers,
            sites,
            links,
            held,
            checks,
            queue,
        }
    }

    /// Queues a command that is no state, and may be lost.
    pub(super) fn push(&mut self, command: Command) {
        self.push_with(command, None);
    }

    fn push_with(&mut self, command: Command, fds: Option<Fds>) {
        self.queue.take_if(|queue| queue.len() >= QUEUE_MAX);
        if let Some(queue) = &mut self.queue {
            queue.push((command, fds));
        }
    }

    /// Queues a health check, and returns its number. Those of a later agent are higher.
    pub(super) fn check(&mut self) -> u64 {
        self.checks += 1;
        self.push(Command::Check(self.checks));
        self.checks
    }

    /// The next [`DesiredState::take`] returns everything.
    pub(super) fn resend(&mut self) {
        self.queue = None;
    }

    pub(super) fn take(&mut self) -> Vec<Message> {
        if let Some(queue) = self.queue.replace(Vec::new()) {
            return queue;
        }
        let (servers, search) = self.resolvers.clone();
        let services = TableUpdate { changed: self.services.clone(), removed: Vec::new() };
        let mut commands = vec![
            Command::Retain(self.held.keys().copied().collect()),
            Command::Peers(self.peers.clone(), self.own),
            Command::Mtu(self.largest_mtu()),
            Command::Rules(self.rules.clone(), Some(AllSides::of(&self.rules.apps))),
            Command::Services(Box::new(services), true),
            Command::Directory(Box::new(DirectoryUpdate::whole(&self.directory.get()))),
            Command::Resolvers(servers, search),
            Command::Sites(self.sites.clone()),
            Command::Check(self.checks),
        ];
        commands.extend(self.conntrack_max.map(Command::ConntrackMax));
        let mut all = Vec::from_iter(commands.into_iter().map(|command| (command, None)));
        all.extend(self.held.iter().map(|(slot, fds)| (Command::Hold(*slot), Some(fds.clone()))));
        all.push((self.exclusive(), None));
        if let Some((config, peers)) = self.links.clone() {
            all.push((Command::Links(Box::new(config)), None));
            all.push((Command::LinkPeers(peers), None));
        }
        all
    }

    pub(super) fn held(&self, slot: Slot) -> Option<&Fds> {
        self.held.get(&slot)
    }

    pub(super) fn hold(&mut self, slot: Slot, fds: Fds) {
        self.held.insert(slot, fds.clone());
        self.push_with(Command::Hold(slot), Some(fds));
    }

    /// Returns the descriptors, because closing a TUN may take milliseconds.
    pub(super) fn release(&mut self, is_meant: impl Fn(Slot) -> bool) -> Vec<Fds> {
        let (mtu, mut closed) = (self.largest_mtu(), Vec::new());
        for (slot, fds) in Vec::from_iter(self.held.extract_if(.., |slot, _| is_meant(*slot))) {
            match slot {
                Slot::Pod(addr) => _ = self.pods.remove(&addr),
                Slot::Links => self.links = None,
                _ => {}
            }
            self.push(Command::Release(slot));
            closed.push(fds);
        }
        self.follow_mtu(mtu);
        closed
    }

    pub(super) fn add_pod(&mut self, addr: PodAddr, queues: Fds, mtu: u16, is_exclusive: bool) {
        let before = self.largest_mtu();
        self.pods.insert(addr, (mtu, is_exclusive));
        self.follow_mtu(before);
        self.hold(Slot::Pod(addr), queues);
        if is_exclusive {
            self.push(self.exclusive());
        }
    }

    pub(super) fn set_exclusive(&mut self, addr: PodAddr, is_exclusive: bool) {
        if let Some((_, old)) = self.pods.get_mut(&addr).filter(|(_, old)| *old != is_exclusive) {
            *old = is_exclusive;
            self.push(self.exclusive());
        }
    }

    fn exclusive(&self) -> Command {
        let pods = self.pods.iter().filter(|(_, (_, is_exclusive))| *is_exclusive);
        Command::Exclusive(pods.map(|(addr, _)| addr.ip4).collect::<Vec<Ipv4Addr>>())
    }

    pub(super) fn mtu(&self) -> u16 {
        self.mtu
    }

    pub(super) fn set_mtu(&mut self, mtu: u16) {
        let before = self.largest_mtu();
        self.mtu = mtu;
        self.follow_mtu(before);
    }

    /// A pod keeps its MTU when the setting is lowered.
    fn largest_mtu(&self) -> u16 {
        self.pods.values().map(|(mtu, _)| *mtu).fold(self.mtu, u16::max)
    }

    fn follow_mtu(&mut self, before: u16) {
        if self.largest_mtu() != before {
            self.push(Command::Mtu(self.largest_mtu()));
        }
    }

    pub(super) fn set_routes(&mut self, peers: Arc<[Peer]>, own: OwnPrefixes) {
        if (&peers, own) != (&self.peers, self.own) {
            (self.peers, self.own) = (peers.clone(), own);
            self.push(Command::Peers(peers, own));
        }
    }

    pub(super) fn set_conntrack_max(&mut self, max: u32) {
        if self.conntrack_max.replace(max) != Some(max) {
            self.push(Command::ConntrackMax(max));
        }
    }

    pub(super) fn set_rules(&mut self, rules: Rules) {
        let apps = (!Arc::ptr_eq(&rules.apps, &self.rules.apps)).then(|| AllSides::of(&rules.apps));
        self.rules = Arc::new(rules);
        self.push(Command::Rules(self.rules.clone(), apps));
    }

    pub(super) fn update_services(&mut self, update: TableUpdate, is_whole: bool) {
        if is_whole {
            self.services.services.clear();
        }
        self.services.apply(update.clone());
        self.push(Command::Services(Box::new(update), is_whole));
    }

    /// The directory has changed for these apps.
    pub(super) fn update_directory(
        &mut self,
        directory: &Arc<SharedDirectory>,
        apps: Option<&BTreeSet<(String, String)>>,
    ) {
        self.directory = directory.clone();
        if self.queue.is_some() {
            let update = match apps {
                Some(apps) => DirectoryUpdate::of(&directory.get(), apps),
                None => DirectoryUpdate::whole(&directory.get()),
            };
            self.push(Command::Directory(Box::new(update)));
        }
    }

    pub(super) fn set_resolvers(&mut self, servers: Vec<SocketAddr>, search: Vec<String>) {
        if (&servers, &search) != (&self.resolvers.0, &self.resolvers.1) {
            self.resolvers = (servers.clone(), search.clone());
            self.push(Command::Resolvers(servers, search));
        }
    }

    pub(super) fn set_sites(&mut self, table: sites::Table) {
        self.sites = Some(Arc::new(table));
        self.push(Command::Sites(self.sites.clone()));
    }

    pub(super) fn has_links(&self) -> bool {
        self.links.is_some()
    }

    pub(super) fn start_links(&mut self, config: Config, fds: Fds) {
        self.hold(Slot::Links, fds);
        self.links = Some((config.clone(), Vec::new()));
        self.push(Command::Links(Box::new(config)));
    }

    pub(super) fn set_link_peers(&mut self, peers: Vec<LinkPeer>) {
        if let Some((_, known)) = &mut self.links {
            known.clone_from(&peers);
            self.push(Command::LinkPeers(peers));
        }
    }
}
