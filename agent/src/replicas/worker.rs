//! The thread of one membership: the shell around [`Membership`].

use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use client::{Endpoint, ErrorCode, routes};
use compact::BTreeMap;
use drbd::{Error, Stack, UsedBlocks};
use mounter::Mounts;
use netshim::nft::replica as firewall;
use replication::register::Message;
use replication::{Action, Device, Layout, Link, Replica, ReplicaReport};
use sched::Owner;
use volume_steps::node::member::{Envelope, Machine, Membership, Next};
use volume_steps::node::views::{self, FlockView};

use super::file::{self, MemberFile, OnDisk as _};
use super::sender::Sender;
use super::verify::{Peer, Verifier};
use super::{Host, place};
use crate::node::Cluster;
use crate::node::cluster::storage::device_path;
use crate::node::command::ReportReplica;
use crate::node::replicas::PORTS;

const FIREWALL_CHECK: Duration = Duration::from_secs(5);
const LISTING_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a turn waits for a busy core thread if it has a view already.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(20);

pub(super) enum Mail {
    /// With its authenticated sender.
    Message(String, Box<Message>),
    /// The machine shuts down.
    Stop,
}

/// Of this node, the peers and the candidates: each one's own address, and the way to its API.
type Addresses = BTreeMap<String, (IpAddr, SocketAddr)>;

struct Worker<'a> {
    host: &'a Host,
    set: u64,
    owner: Owner,
    stack: Stack,
    verifier: Verifier,
    sender: Sender,
    start: Instant,
    addresses: Addresses,
    /// A view that the core thread has yet to deliver.
    refresh: Option<Receiver<(FlockView, Addresses)>>,
    /// The epoch of the layout that was logged last.
    logged_epoch: u64,
    firewall_checked: Instant,
    /// Probed once for each set of files.
    can_hang: Option<bool>,
}

/// Runs until the membership or the machine ends. Returns the membership that it has become.
pub(super) fn run(
    host: &Host,
    set: u64,
    file: MemberFile,
    mailbox: &Receiver<Mail>,
) -> Option<(u64, MemberFile)> {
    let stack = file.stack(&host.state, &host.run, set)?;
    let mut worker = Worker {
        host,
        set,
        owner: file.owner(),
        verifier: Verifier::start(host, set, stack.clone()),
        stack,
        sender: Sender::default(),
        start: Instant::now(),
        addresses: Addresses::new(),
        refresh: None,
        logged_epoch: file.durable.as_ref()?.votes.layout.epoch,
        firewall_checked: Instant::now(),
        can_hang: None,
    };
    if worker.stack.observe().is_ok_and(|device| device.resource.is_some()) {
        worker.stack.upgrade().unwrap_or_else(|error| worker.warn(&error));
    }
    let _watchdog = super::watchdog::start(host, file.owner(), worker.stack.clone());
    let (mut membership, mut pause) = (Membership::new(set, file)?, Duration::ZERO);
    loop {
        let mut messages = Vec::new();
        for mail in mailbox.recv_timeout(pause).into_iter().chain(mailbox.try_iter()) {
            match mail {
                Mail::Message(from, message) => messages.push((from, *message)),
                Mail::Stop => return membership.take_down(&mut worker).ok().and(None),
            }
        }
        match membership.turn(&mut worker, messages) {
            Next::Pause(next) => pause = next,
            Next::Fork(set, file) => return Some((set, *file)),
            Next::End => return None,
        }
    }
}

fn addresses_of(cluster: &Cluster, FlockView { peers, nodes, .. }: &FlockView) -> Addresses {
    let names = peers.iter().map(|peer| &peer.node).chain(&nodes.copies).chain(&nodes.witnesses);
    let names = names.chain(nodes.spread_move.as_ref().map(|it| it.node()));
    let names = names.map(String::as_str).chain([cluster.name()]);
    let of =
        |name: &str| Some((cluster.gossip().member(name)?.addr.ip(), cluster.api_of(name).ok()?));
    names.filter_map(|name| Some((name.to_owned(), of(name)?))).collect()
}

/// The speed of the interface that has this address. Virtual cards often report none.
fn link_mbit(sys: &Path, own: IpAddr) -> Option<u64> {
    let interface = nix::ifaddrs::getifaddrs().ok()?.find(|it| {
        it.address.is_some_and(|address| match own {
            IpAddr::V4(own) => address.as_sockaddr_in().is_some_and(|it| it.ip() == own),
            IpAddr::V6(own) => address.as_sockaddr_in6().is_some_and(|it| it.ip() == own),
        })
    })?;
    let speed = sys.join("class/net").join(interface.interface_name).join("speed");
    fs::read_to_string(speed).ok()?.trim().parse().ok()
}

impl Worker<'_> {
    fn dir(&self) -> PathBuf {
        file::dir(&self.host.state, self.set)
    }

    /// The addresses of this copy and of the other one.
    fn addresses(&self, replica: &Replica) -> Option<(SocketAddr, SocketAddr)> {
        let address = |member: &replication::Member| {
            Some(SocketAddr::new(self.addresses.get(&member.node)?.0, member.port))
        };
        let me = replica.me();
        address(me).zip(address(&replica.layout().peer_of(me)?.member))
    }

    fn endpoint(&self, node: String) -> Option<Endpoint> {
        Some(Endpoint::Https {
            addr: self.addresses.get(&node)?.1,
            node,
            tls: self.host.tls.clone(),
        })
    }

    /// The same on both copies, and another one for other files.
    fn pair(&self, replica: &Replica) -> u64 {
        replica.layout().copies().fold(self.set, |sum, it| sum.wrapping_add(it.files))
    }

    /// The other copy, if it is this one that compares the two. A failover does not change that.
    fn compared_peer(&self, replica: &Replica) -> Option<Peer> {
        let (layout, me) = (replica.layout(), replica.me());
        let other = layout.copy_of(me).and(layout.peer_of(me));
        let node = other.filter(|it| it.member.node < me.node)?.member.node.clone();
        Some(Peer { pair: self.pair(replica), endpoint: self.endpoint(node.clone())?, node })
    }

    /// Asks the primary. `None` if it runs a release that cannot tell.
    fn used_blocks(&self, replica: &Replica) -> io::Result<Option<UsedBlocks>> {
        let primary = self.endpoint(replica.layout().primary.member.node.clone());
        let (primary, path) =
            (primary.ok_or(io::ErrorKind::NotFound)?, routes::replica_blocks(self.set));
        let request = async { tokio::time::timeout(LISTING_TIMEOUT, primary.get(&path)).await };
        match self.host.runtime.block_on(request)? {
            Err(error) if error.code() == Some(ErrorCode::NoSuchRoute) => Ok(None),
            answer => answer.map(Some).map_err(io::Error::other),
        }
    }

    fn take_down(&mut self, replica: &Replica) -> Result<(), Error> {
        if self.stack.observe()?.resource.is_none() {
            return Ok(());
        }
        tracing::info!(volume = %self.owner, action = ?Action::Down, "replicated volume");
        let (host, device) = (self.host, device_path(&self.host.run, self.set));
        // The shim comes first, so that it restarts no container.
        let kill = || {
            let ids = Mounts::users_of(&host.run, &device);
            let groups = host
                .cgroups
                .iter()
                .flat_map(|all| ids.iter().flat_map(|id| [all.shim(id), all.pod(id)]));
            groups
                .filter(|group| group.is_dir())
                .try_for_each(|group| fs::write(group.join("cgroup.kill"), "1"))
        };
        self.stack.down(kill)?;
        firewall::remove(replica.me().port).map_err(Error::of("remove its firewall rules"))
    }
}

impl Machine for Worker<'_> {
    fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    fn wall_ms(&self) -> u64 {
        identity::wall_ms()
    }

    fn view(&mut self, layout: &Layout, may_skip: bool) -> Option<FlockView> {
        let (owner, set, layout) = (self.owner.clone(), self.set, layout.clone());
        let read = move |cluster: &Cluster| {
            let view = views::flock(cluster, &owner, set, &layout);
            let addresses = addresses_of(cluster, &view);
            (view, addresses)
        };
        let (host, pending) = (self.host, self.refresh.take());
        let (view, addresses) = if may_skip {
            let refresh = pending.unwrap_or_else(|| {
                let (core, (sender, receiver)) = (host.core.clone(), mpsc::sync_channel(1));
                host.runtime
                    .spawn(async move { sender.try_send(core.read(read).await.ok()?).ok() });
                receiver
            });
            let answer = refresh.recv_timeout(REFRESH_TIMEOUT);
            self.refresh = matches!(answer, Err(RecvTimeoutError::Timeout)).then_some(refresh);
            answer.ok()?
        } else {
            host.runtime.block_on(host.core.read(read)).ok()?
        };
        self.addresses = addresses;
        Some(view)
    }

    fn is_wanted(&self) -> bool {
        !Mounts::users_of(&self.host.run, &device_path(&self.host.run, self.set)).is_empty()
    }

    fn observe(&mut self) -> Result<Device, Error> {
        self.stack.observe()
    }

    fn act(&mut self, action: Action, replica: &Replica, device: &Device) -> Result<(), Error> {
        if action != Action::Down {
            tracing::info!(volume = %self.owner, ?action, "replicated volume");
        }
        let bytes = device.resource.map_or(0, |resource| resource.bytes);
        let stack = &mut self.stack;
        match action {
            Action::Create { files, bytes } => {
                let used =
                    self.used_blocks(replica).map_err(Error::of("list the primary's blocks"))?;
                place::renew(self.host, self.set, &self.owner, &mut self.stack)
                    .map_err(Error::of("choose the disk of the copy"))?;
                self.can_hang = None;
                self.stack.create(files, bytes, used.as_ref())
            }
            Action::Delete => stack.delete().and_then(|()| {
                place::remove(&self.dir()).map_err(Error::of("delete the directory of the copy"))
            }),
            Action::Attach { was_current } => {
                let obstacle = drbd::check_host("/".as_ref(), PORTS).map_err(io::Error::other);
                obstacle.map_err(Error::of("use this node"))?;
                let layout = replica.layout();
                if layout.primary.member == *replica.me() && !layout.is_redundant() {
                    stack.discard_bad_blocks().unwrap_or_else(|error| self.warn(&error));
                }
                let own = self.addresses.get(&replica.me().node);
                let link_mbit = own.and_then(|own| link_mbit("/sys".as_ref(), own.0)).unwrap_or(0);
                self.stack.attach(rand::random::<u64>().max(1), was_current, link_mbit)
            }
            Action::Down => self.take_down(replica),
            Action::Connect { discard } => {
                let unknown = || Error::of("find the other copy's node")(io::ErrorKind::NotFound);
                let (own, peer) = self.addresses(replica).ok_or_else(unknown)?;
                firewall::protect(own.port(), peer).map_err(Error::of("close its TCP port"))?;
                self.stack.connect((own, peer), self.pair(replica), discard)
            }
            Action::Disconnect => stack.disconnect(),
            Action::Flush => stack.flush(),
            Action::Promote { force } => stack.promote(force),
            Action::Demote => stack.demote(),
            Action::Resume => stack.resume(),
            Action::Open => stack.open(bytes),
            Action::Close => {
                let device = device_path(&self.host.run, self.set);
                Mounts::unless_requested(&self.host.run, &device, || stack.close())
                    .unwrap_or(Ok(()))
            }
            Action::Grow { bytes } => stack.grow(bytes),
            Action::Resize => stack.resize(),
        }
    }

    /// Follows a node to its new address, and puts back rules that another program has flushed.
    fn idle(&mut self, replica: &Replica, device: &Device) -> Result<(), Error> {
        // The flush fails, and so detaches a copy that would keep its pool from being unmounted.
        if device.resource.is_some() && place::is_offline(&self.host.state, self.set) {
            return self.stack.flush();
        }
        let is_open = device.resource.is_some_and(|resource| resource.link != Link::StandAlone);
        let is_due = is_open && self.firewall_checked.elapsed() > FIREWALL_CHECK;
        let Some((own, peer)) = self.addresses(replica).filter(|_| is_due) else { return Ok(()) };
        self.firewall_checked = Instant::now();
        if self.stack.has_other_addresses(own, peer) {
            return self.stack.disconnect();
        }
        match firewall::is_protected(own.port()) {
            true => Ok(()),
            false => firewall::protect(own.port(), peer).map_err(Error::of("close its TCP port")),
        }
    }

    fn damage(&self, replica: &Replica) -> Option<String> {
        let mut shared = self.verifier.shared();
        shared.peer = self.compared_peer(replica);
        shared.damage.as_ref().map(|text| text.replace("NAME", &self.owner.to_string()))
    }

    fn can_hang(&mut self) -> bool {
        *self.can_hang.get_or_insert_with(|| place::can_hang(&self.host.state, self.set))
    }

    fn release_space(&mut self) {
        // A witness has no copy.
        let _ = self.stack.release_space();
    }

    fn store(&mut self, file: &MemberFile) -> io::Result<()> {
        file.store(&self.dir())?;
        let layout = file.durable.as_ref().map(|durable| &durable.votes.layout);
        if let Some(layout) = layout.filter(|layout| layout.epoch != self.logged_epoch) {
            self.logged_epoch = layout.epoch;
            tracing::info!(volume = %self.owner, ?layout, "new layout");
        }
        Ok(())
    }

    fn rename(&mut self, set: u64) -> io::Result<()> {
        let new = file::dir(&self.host.state, set);
        fs::rename(self.dir(), &new)?;
        new.parent().map_or(Ok(()), |parent| fs::File::open(parent)?.sync_all())
    }

    fn forget(&mut self) -> io::Result<()> {
        file::remove(&self.dir())
    }

    fn send(&mut self, to: String, envelope: Envelope) {
        let Some(endpoint) = self.endpoint(to) else { return };
        let path = routes::replica_message(self.set);
        self.host.runtime.spawn(self.sender.clone().send(endpoint, path, envelope.encode()));
    }

    fn report(&mut self, report: Option<ReplicaReport>) {
        let command = ReportReplica { set: self.set, owner: self.owner.clone(), report };
        let _ = self.host.runtime.block_on(self.host.core.command(command));
    }

    fn warn(&self, error: &Error) {
        tracing::warn!(volume = %self.owner, %error, "a step of a replicated volume failed");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_link_speed_is_that_of_the_interface_with_the_address() {
        let sys = scratch::temp_dir("link-speed");
        fs::create_dir_all(sys.join("class/net/lo")).unwrap();
        let speed = |text: &str, address: [u8; 4]| {
            fs::write(sys.join("class/net/lo/speed"), text).unwrap();
            link_mbit(&sys, address.into())
        };
        assert_eq!(speed("25000\n", [127, 0, 0, 1]), Some(25_000));
        assert_eq!(speed("25000\n", [203, 0, 113, 9]), None);
        assert_eq!(speed("-1\n", [127, 0, 0, 1]), None);
        fs::remove_dir_all(sys).unwrap();
    }
}
