//! The overlay's public interface: starts the data thread and sends it commands.

use std::fs::File;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;

use compact::{BTreeMap, BTreeSet, Sort as _};
use crossbeam_channel::{Receiver, Sender, TrySendError};
use limits::{Limit, Reading};
use mio::{Poll, Waker};

use crate::addr::{Prefix4, Prefix6, Range4};
use crate::counters::{Counters, Stats};
use crate::forwarding::{self, OwnPrefixes, Path, Pods, Routes};
use crate::gauges::LIMITS;
use crate::ipam::PodAddr;
use crate::keys::{Psk, PublicKey, SecretKey};
use crate::pmtu::PathState;
use crate::policy::Rules;
use crate::service::{Table, TableUpdate};
use crate::session::PEERS_MAX;
use crate::session::{Identity, Sessions};
pub use crate::session::{Nat, PathSignal};
use crate::{Error, conntrack, podnet, sys};

mod contention;
mod descriptors;
mod engine;
mod fair_queue;
mod flow_file;
mod links;
mod thread;
mod turns;

use engine::Engine;
pub(crate) use engine::fuzz;
pub use links::{LinkPeer, Links, MESSAGE_BYTES_MAX, OnMessage};
use thread::{DataThread, Parts, SystemRng};

/// The overlay's settings.
#[derive(Clone)]
pub struct Config {
    /// The UDP address to bind; port 0 picks one, see [`Overlay::local_addr`].
    pub bind: SocketAddr,
    /// This machine's own address, which pods may not reach.
    pub machine: IpAddr,
    pub static_key: SecretKey,
    pub psk: Psk,
    /// Must increase with every start (a generation on disk, or the wall clock in ms), so that
    /// replayed handshakes are rejected. If it decreases, peers reject this node for up to three
    /// minutes.
    pub boot: u64,
    /// Largest packet of pods, in bytes; the same in [`crate::podnet::PodConfig`].
    pub mtu: u16,
    /// The flock's IPv4 range.
    pub range4: Range4,
    /// This node's IPv4 prefix, if it has one already; see [`Overlay::set_prefixes`].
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
}

/// Use of UDP_SEGMENT and UDP_GRO on the underlay socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Gso {
    /// Use offloads if the kernel supports them, and stop when a send with them fails.
    Auto,
    Off,
}

#[derive(Debug, Clone, PartialEq, Eq)]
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

/// A peer that [`Overlay::set_peers`] left out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RejectedPeer {
    pub name: String,
    pub why: &'static str,
}

/// A running overlay: one data thread. Dropping it ends the thread and closes its fds; TUNs and
/// pods stay.
pub struct Overlay {
    local_addr: SocketAddr,
    /// Boxed, because the channel commits memory for its whole capacity.
    commands: Sender<Box<Command>>,
    waker: Arc<Waker>,
    closed: Receiver<OwnedFd>,
    counters: Arc<Counters>,
    shared: Arc<SharedStatus>,
    list: Mutex<RouteInputs>,
    /// The calls of [`Overlay::limits`].
    readings: AtomicU64,
    thread: Option<JoinHandle<()>>,
}

/// A command for the data thread.
enum Command {
    Peers { peers: Vec<Peer>, own: OwnPrefixes },
    AddPod { addr: PodAddr, tun: OwnedFd, offload: bool },
    RemovePod(IpAddr),
    Host { tun: OwnedFd, offload: bool },
    Names { tun: OwnedFd, offload: bool },
    Services(Box<Table>),
    ServicesUpdate(Box<TableUpdate>),
    Rules(Box<Rules>),
    Flows(File),
    ConntrackMax(u32),
    Ping(PublicKey),
    Sites(Box<crate::sites::Table>),
    // The node's end of the socket pair to its links.
    Gateway(OwnedFd),
    // The next three are for the links' thread.
    Border { range4: Range4, on_message: OnMessage },
    LinkPeers(Vec<LinkPeer>),
    Message(PublicKey, Vec<u8>),
    Stop,
}

/// The status that the data thread publishes, besides counters.
struct SharedStatus {
    gso: AtomicBool,
    sessions: AtomicU64,
    /// The endpoints of peers with an established session.
    up: Mutex<Vec<SocketAddr>>,
    /// The paths with a smaller MTU than the pods'.
    narrow: Mutex<BTreeMap<SocketAddr, PathState>>,
    /// At most one of each kind for a peer.
    signals: Mutex<BTreeSet<(PublicKey, PathSignal)>>,
    /// The peers that have answered a ping.
    answered: Mutex<BTreeSet<PublicKey>>,
}

/// The inputs of the routing table, kept because peers and own prefixes change separately.
struct RouteInputs {
    own: OwnPrefixes,
    public_key: PublicKey,
    peers: Vec<Peer>,
}

impl Overlay {
    /// Binds the socket and starts the data thread.
    ///
    /// # Errors
    /// [`Error::Bind`], [`Error::Thread`] or [`Error::Config`].
    pub fn spawn(config: Config) -> Result<Self, Error> {
        let own = check(&config)?;
        let (udp, gso) = open_socket(&config)?;
        let bind_error = |errno| Error::Bind { addr: config.bind, errno };
        let local_addr = udp.local_addr().map_err(bind_error)?;
        let thread_error = |op| move |errno| Error::Thread { op, errno };
        let poll = Poll::new().map_err(thread_error("create an epoll instance"))?;
        let waker = Arc::new(thread::waker(&poll).map_err(thread_error("create an eventfd"))?);
        let (commands, inbox) = crossbeam_channel::bounded(COMMANDS_MAX);
        let (graveyard, closed) = crossbeam_channel::bounded(COMMANDS_MAX);
        let counters = Arc::new(Counters::default());
        let shared = Arc::new(SharedStatus {
            gso: AtomicBool::new(gso),
            sessions: AtomicU64::new(0),
            up: Mutex::default(),
            narrow: Mutex::default(),
            signals: Mutex::default(),
            answered: Mutex::default(),
        });

        let public_key = config.static_key.public_key();
        let identity =
            Identity { key: config.static_key, psk: config.psk, boot: config.boot, aes: has_aes() };
        let mut rng = SystemRng::new();
        let sessions = Sessions::new(identity, 0, &mut rng);
        let path = Path {
            routes: Routes::new(own, &[]),
            pods: Pods::default(),
            host: false,
            names: false,
            mtu: config.mtu,
        };
        let memory_bytes = sys::memory_bytes();
        let engine = Engine::new(path, sessions, counters.clone(), rng, memory_bytes);
        let queue_bytes = engine::queue_bytes_max(memory_bytes);
        counters.limit(Limit::ReceiveQueue).set_max(queue_bytes as u64);
        let data = DataThread::new(Parts {
            poll,
            udp,
            engine,
            commands: inbox,
            closed: graveyard,
            turns: turns::Turns::new(queue_bytes),
            shared: shared.clone(),
        })
        .map_err(thread_error("add the overlay's UDP socket to epoll"))?;
        let thread = std::thread::Builder::new()
            .name("overlay".into())
            .spawn(move || data.run())
            .map_err(thread_error("start"))?;
        let list = Mutex::new(RouteInputs { own, public_key, peers: Vec::new() });
        let (thread, readings) = (Some(thread), AtomicU64::new(0));
        Ok(Self { local_addr, commands, waker, closed, counters, shared, list, readings, thread })
    }

    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Replaces the list of peers. Sessions continue if a peer's key and endpoint are unchanged.
    /// Returns the rejected peers: those with a duplicate or invalid prefix, with our own key, or
    /// beyond `PEERS_MAX`. Of two with the same prefix or key, the lower name is kept.
    ///
    /// # Errors
    /// [`Error::Stopped`], [`Error::Full`].
    pub fn set_peers(&self, peers: Vec<Peer>) -> Result<Vec<RejectedPeer>, Error> {
        let mut list = self.list();
        let (peers, refused) = admit(peers, &list);
        list.peers = peers;
        self.send_list(&list)?;
        Ok(refused)
    }

    /// Changes this node's prefixes (a claim became usable, or was lost).
    ///
    /// # Errors
    /// [`Error::Stopped`], [`Error::Full`].
    pub fn set_prefixes(&self, prefix4: Option<Prefix4>, prefix6: Prefix6) -> Result<(), Error> {
        let mut list = self.list();
        list.own = OwnPrefixes { prefix4, prefix6, ..list.own };
        self.send_list(&list)
    }

    /// Connects a pod, replacing any with the same addresses. `tun` becomes non-blocking, and so do
    /// its duplicates.
    ///
    /// # Errors
    /// [`Error::Config`] if the addresses do not belong together (see
    /// [`crate::ipam::PodAddresses`]), [`Error::Tun`] if `tun` is no TUN, [`Error::Full`],
    /// [`Error::Stopped`].
    pub fn add_pod(&self, ip4: Ipv4Addr, ip6: Ipv6Addr, tun: OwnedFd) -> Result<(), Error> {
        let addr = PodAddr { ip4, ip6 };
        if Pods::id(addr).is_none() {
            return Err(Error::Config {
                field: "pod address",
                why: "a pod's IPv4 and IPv6 addresses must end in the same byte, from 2 to 254",
            });
        }
        let offload = podnet::adopt(&tun)?;
        self.send(Command::AddPod { addr, tun, offload })
    }

    /// Disconnects a pod, named by either address. Packets to it are answered with ICMP unreachable
    /// from then on.
    ///
    /// # Errors
    /// [`Error::Stopped`], [`Error::Full`].
    pub fn remove_pod(&self, ip: impl Into<IpAddr>) -> Result<(), Error> {
        self.send(Command::RemovePod(ip.into()))
    }

    /// Connects the host's interface made by [`crate::podnet::host`].
    ///
    /// # Errors
    /// As [`Overlay::add_pod`].
    pub fn set_host(&self, tun: OwnedFd) -> Result<(), Error> {
        let offload = podnet::adopt(&tun)?;
        self.send(Command::Host { tun, offload })
    }

    /// Connects the DNS server's namespace, which gets the packets that pods send to port 53 of
    /// their gateway.
    ///
    /// # Errors
    /// As [`Overlay::add_pod`].
    pub fn set_names(&self, tun: OwnedFd) -> Result<(), Error> {
        let offload = podnet::adopt(&tun)?;
        self.send(Command::Names { tun, offload })
    }

    /// Replaces the services and published ports. Established connections to removed replicas are
    /// reset.
    ///
    /// # Errors
    /// [`Error::Stopped`], [`Error::Full`].
    pub fn set_services(&self, table: Table) -> Result<(), Error> {
        self.send(Command::Services(Box::new(table)))
    }

    /// Like [`Overlay::set_services`], for a change of some services.
    ///
    /// # Errors
    /// [`Error::Stopped`], [`Error::Full`].
    pub fn update_services(&self, update: TableUpdate) -> Result<(), Error> {
        self.send(Command::ServicesUpdate(Box::new(update)))
    }

    /// Replaces the network policy. Established connections continue.
    ///
    /// # Errors
    /// [`Error::Stopped`], [`Error::Full`].
    pub fn set_rules(&self, rules: Rules) -> Result<(), Error> {
        self.send(Command::Rules(Box::new(rules)))
    }

    /// Replaces the routes and rules for other sites. Connections to removed replicas are reset.
    ///
    /// # Errors
    /// [`Error::Stopped`], [`Error::Full`].
    pub fn set_sites(&self, table: crate::sites::Table) -> Result<(), Error> {
        self.send(Command::Sites(Box::new(table)))
    }

    /// Each peer and whether it has a session. Sessions are opened on demand.
    pub fn peers(&self) -> Vec<(Peer, bool)> {
        // The list stays consistent even if a holder panicked.
        let up = self.shared.up.lock().unwrap_or_else(std::sync::PoisonError::into_inner).clone();
        let peers = self.list().peers.clone();
        peers.into_iter().map(|peer| (peer.clone(), up.contains(&peer.endpoint))).collect()
    }

    /// Probes a peer's port. The answer is in [`Overlay::signals`].
    pub fn ping(&self, name: &str) {
        // A probe that cannot be sent counts as lost.
        let _ = self.key_of(name).map(|key| self.send(Command::Ping(key)));
    }

    /// Whether a peer has answered a ping since the last call.
    pub fn take_answer(&self, name: &str) -> bool {
        let key = self.key_of(name);
        self.shared.answered.lock().is_ok_and(|mut all| key.is_some_and(|key| all.remove(&key)))
    }

    fn key_of(&self, name: &str) -> Option<PublicKey> {
        self.list().peers.iter().find(|peer| peer.name == name).map(|it| it.public_key)
    }

    /// Takes the news about the paths to peers.
    pub fn signals(&self) -> Vec<(String, PathSignal)> {
        let signals = self.shared.signals.lock();
        let signals = signals.map(|mut all| std::mem::take(&mut *all)).unwrap_or_default();
        let named = |(key, signal)| {
            let list = self.list();
            Some((list.peers.iter().find(|peer| peer.public_key == key)?.name.clone(), signal))
        };
        signals.into_iter().filter_map(named).collect()
    }

    /// The peers whose path MTU is below the pods' MTU, with that MTU; `None` if it is even below
    /// [`LINK_MTU_MIN`]. Pod traffic still passes, in smaller segments and pieces.
    pub fn narrow_paths(&self) -> Vec<(String, Option<u16>)> {
        // The list stays consistent even if a holder panicked.
        let narrow = self.shared.narrow.lock();
        let narrow = narrow.unwrap_or_else(std::sync::PoisonError::into_inner).clone();
        if narrow.is_empty() {
            return Vec::new();
        }
        let list = self.list();
        let known = list.peers.iter().filter_map(|peer| {
            let headers = if peer.endpoint.is_ipv4() { 28 } else { 48 };
            let mtu = match narrow.get(&peer.endpoint)? {
                PathState::Full => return None,
                // A datagram has less than 64 KiB.
                PathState::Narrow(size) => Some((size + headers) as u16),
                PathState::TooNarrow => None,
            };
            Some((peer.name.clone(), mtu))
        });
        known.collect()
    }

    /// Persists service connections in a file, ideally on tmpfs, and restores those in it, so that
    /// they survive an agent restart.
    ///
    /// # Errors
    /// [`Error::Stopped`], [`Error::Full`].
    pub fn persist_flows(&self, file: File) -> Result<(), Error> {
        self.send(Command::Flows(file))
    }

    /// Allows or forbids egress. Allow it only once the firewall keeps pods from reaching the host
    /// itself.
    ///
    /// # Errors
    /// [`Error::Stopped`], [`Error::Full`].
    pub fn set_egress(&self, egress: bool) -> Result<(), Error> {
        // The firewall's rules have loaded the kernel's module.
        self.read_conntrack();
        let mut list = self.list();
        list.own.egress = egress;
        self.send_list(&list)
    }

    /// The counters so far. Cheap; from any thread.
    pub fn stats(&self) -> Stats {
        self.collect();
        let mut stats = self.counters.snapshot();
        stats.sessions = self.shared.sessions.load(Relaxed);
        stats.gso = self.shared.gso.load(Relaxed);
        stats
    }

    /// How full each limit is, and who has last run into it.
    pub fn limits(&self) -> Vec<Reading> {
        if self.readings.fetch_add(1, Relaxed).is_multiple_of(CONNTRACK_EVERY) {
            self.read_conntrack();
        }
        LIMITS.into_iter().map(|limit| self.counters.limit(limit).reading(limit)).collect()
    }

    /// It also tells the data thread of a new size.
    fn read_conntrack(&self) {
        let Some((used, max)) = conntrack::usage() else { return };
        let gauge = self.counters.limit(Limit::Conntrack);
        gauge.set_used(used.into());
        if gauge.max() != u64::from(max) && self.send(Command::ConntrackMax(max)).is_ok() {
            gauge.set_max(max.into());
        }
    }

    fn list(&self) -> MutexGuard<'_, RouteInputs> {
        // The list is replaced as a whole, so it stays consistent even if a holder panicked.
        self.list.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    fn send_list(&self, list: &RouteInputs) -> Result<(), Error> {
        self.send(Command::Peers { peers: list.peers.clone(), own: list.own })
    }

    fn send(&self, command: Command) -> Result<(), Error> {
        self.collect();
        self.commands.try_send(Box::new(command)).map_err(|error| match error {
            TrySendError::Full(_) => Error::Full { limit: "COMMANDS_MAX" },
            TrySendError::Disconnected(_) => Error::Stopped,
        })?;
        self.waker.wake().map_err(|errno| Error::Thread { op: "wake", errno })
    }

    /// Closes the descriptors that the data thread has released. A close may take milliseconds, too
    /// long for that thread.
    fn collect(&self) {
        self.closed.try_iter().for_each(drop);
    }
}

impl std::ops::Drop for Overlay {
    fn drop(&mut self) {
        let _ = self.send(Command::Stop);
        // If the queue was full, closing the channel stops the thread.
        let (nowhere, _) = crossbeam_channel::bounded(1);
        self.commands = nowhere;
        let _ = self.waker.wake();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
        self.collect();
    }
}

/// Commands that wait for the data thread; more are refused with [`Error::Full`].
pub const COMMANDS_MAX: usize = 1_024;
/// IPv6's minimum MTU, which applies to pods and to the path between nodes.
pub const LINK_MTU_MIN: u16 = 1_280;
/// The host's conntrack table is read for one in so many readings of the limits.
const CONNTRACK_EVERY: u64 = 10;
/// A datagram must fit a batch.
const MTU_MAX: u16 = 9_900;
/// Socket buffers: some tens of large packets.
const SOCKET_BUFFER_BYTES: libc::c_int = 4 << 20;

/// The number of full segments per send call. Pods' GSO size is limited to this, so that each large
/// packet is one call.
pub(crate) fn batch_segments(mtu: u16) -> u32 {
    let datagram = usize::from(mtu) + crate::wire::DATA_OVERHEAD;
    let segments = (engine::BATCH_MAX_BYTES / datagram).clamp(1, engine::BATCH_MAX_SEGMENTS);
    // At most 64.
    segments as u32
}

fn check(config: &Config) -> Result<OwnPrefixes, Error> {
    let refuse = |field, why| Err(Error::Config { field, why });
    if !(LINK_MTU_MIN..=MTU_MAX).contains(&config.mtu) {
        return refuse("mtu", "must be from 1280 to 9900 bytes");
    }
    if config.prefix4.is_some_and(|p| config.range4.index_of(p).is_none()) {
        return refuse("prefix4", "must be a /24 subnet of the IPv4 pod range");
    }
    if config.overlay6.len() != 48 {
        return refuse("overlay6", "must be an IPv6 range with the prefix length /48");
    }
    if !forwarding::is_node_prefix6(config.prefix6, config.overlay6) {
        return refuse("prefix6", "must be a /96 subnet of the IPv6 pod range");
    }
    Ok(OwnPrefixes {
        range4: config.range4,
        machine: config.machine,
        prefix4: config.prefix4,
        prefix6: config.prefix6,
        overlay6: config.overlay6,
        egress: config.egress,
    })
}

/// Binds and tunes the socket, and returns whether segmentation offload is available.
fn open_socket(config: &Config) -> Result<(UdpSocket, bool), Error> {
    let bind_error = |errno| Error::Bind { addr: config.bind, errno };
    let udp = sys::bind_udp(config.bind).map_err(bind_error)?;
    udp.set_nonblocking(true).map_err(bind_error)?;
    for (force, plain) in
        [(libc::SO_RCVBUFFORCE, libc::SO_RCVBUF), (libc::SO_SNDBUFFORCE, libc::SO_SNDBUF)]
    {
        // Without CAP_NET_ADMIN the system's limit applies. Smaller buffers only drop packets
        // sooner.
        if sys::set_option(&udp, libc::SOL_SOCKET, force, SOCKET_BUFFER_BYTES).is_err() {
            let _ = sys::set_option(&udp, libc::SOL_SOCKET, plain, SOCKET_BUFFER_BYTES);
        }
    }
    // Never fragment; and never believe an unauthenticated "packet too big".
    for (level, option) in
        [(libc::IPPROTO_IP, libc::IP_MTU_DISCOVER), (libc::IPPROTO_IPV6, libc::IPV6_MTU_DISCOVER)]
    {
        // An IPv4 socket refuses the second.
        let _ = sys::set_option(&udp, level, option, libc::IP_PMTUDISC_PROBE);
    }
    if config.gso == Gso::Off {
        return Ok((udp, false));
    }
    let _ = sys::set_option(&udp, libc::SOL_UDP, libc::UDP_GRO, 1);
    // This probes for the option, which is then set per call. A value of 0 changes nothing.
    let gso = sys::set_option(&udp, libc::SOL_UDP, libc::UDP_SEGMENT, 0).is_ok();
    Ok((udp, gso))
}

fn has_aes() -> bool {
    #[cfg(target_arch = "x86_64")]
    let aes = std::arch::is_x86_feature_detected!("aes");
    #[cfg(target_arch = "aarch64")]
    let aes = std::arch::is_aarch64_feature_detected!("aes");
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    let aes = false;
    aes
}

/// Separates valid peers from rejected ones.
fn admit(mut peers: Vec<Peer>, list: &RouteInputs) -> (Vec<Peer>, Vec<RejectedPeer>) {
    peers.stable_sort_by(|a, b| a.name.cmp(&b.name));
    let mut refused = Vec::new();
    let mut kept: Vec<Peer> = Vec::new();
    let (mut keys, mut fours, mut sixes) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for peer in peers {
        let own = &list.own;
        let why = if peer.public_key == list.public_key {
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
