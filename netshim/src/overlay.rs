//! The overlay: a process without privileges that carries the pods' packets and outlives the agent,
//! and the agent's handle for it.
//!
//! ```text
//!   agent                                  overlay process
//!   Overlay ─▶ desired ─▶ supervisor ════▶ process ─▶ tables ─snapshots─▶ workers ─▶ engine
//!      ▲                  Unix socket: commands, descriptors, news           │
//!      └──────────────── status: shared memory with counters and the lease ◀─┘
//! ```
//!
//! The agent opens every descriptor, and both keep a copy. So the kernel's queues hold the packets
//! while either restarts. No method here waits for the process.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Instant;

use compact::{BTreeMap, BTreeSet};
use rustix::event::{EventfdFlags, eventfd};

use crate::addr::{Prefix4, Prefix6};
use crate::forwarding::{OwnPrefixes, Pods};
use crate::ipam::PodAddr;
use crate::keys::PublicKey;
use crate::lock::lock;
use crate::names::{self, SharedDirectory};
use crate::pmtu::PathState;
use crate::policy::Rules;
use crate::service::{Table, TableUpdate};
pub use crate::session::{Nat, PathSignal};
use crate::status::Status;
use crate::{Error, listening, podnet, sys};

mod config;
mod contention;
mod data_plane;
mod descriptors;
mod desired;
mod engine;
mod fair_queue;
mod flow_file;
mod in_process;
mod links;
mod process;
mod protocol;
mod readings;
mod sockets;
mod supervisor;
mod tables;
mod turns;
mod worker;

pub use config::{Config, Gso, Peer, RejectedPeer, workers_for};
use desired::DesiredState;
pub(crate) use engine::fuzz;
pub use in_process::InProcess;
pub use links::{LinkPeer, Links, MESSAGE_BYTES_MAX, OnMessage};
pub use process::{ExitSignal, serve};
use protocol::{Command, Fds, Slot};
use supervisor::Supervisor;
pub use supervisor::{Launcher, Process};

/// IPv6's minimum MTU, which applies to pods and to the path between nodes.
pub const LINK_MTU_MIN: u16 = 1_280;
/// The pods' MTU without a setting. It fits a link of 1,500 bytes, and 0.5 accepts no more.
pub const MTU_DEFAULT: u16 = 1_400;
/// A datagram must fit a batch.
pub const MTU_MAX: u16 = 9_900;
/// The process exits when the agent has not [renewed](Overlay::renew) its lease for this long. Its
/// policies, backends and peers may be outdated by then.
pub const EXIT_AFTER_US: u64 = 60_000_000;
const STACK_BYTES: usize = 512 << 10;

/// What an overlay needs of its machine.
pub struct Host {
    pub launcher: Box<dyn Launcher>,
    /// It names the agent's executable. A process of another one is replaced.
    pub build: String,
    /// Keeps the connections to services for the next process. Ideally it is on tmpfs.
    pub flows: Option<File>,
}

/// The agent's handle. Dropping it leaves the process running.
pub struct Overlay {
    local_addr: SocketAddr,
    public_key: PublicKey,
    workers: u8,
    has_gso: bool,
    shared: Arc<SharedState>,
    /// Until [`Overlay::commit`].
    waiting: Mutex<Option<PendingStart>>,
    thread: Mutex<Option<JoinHandle<Option<Process>>>>,
    /// The process ends with this handle.
    owns_process: bool,
    /// The calls of [`Overlay::limits`], and the host's conntrack table: its entries and its size.
    readings: AtomicU64,
    conntrack: Mutex<(u32, u32)>,
}

struct PendingStart {
    supervisor: Supervisor,
    /// The descriptors of an earlier agent's process that this agent has not asked for yet.
    inherited: BTreeMap<Slot, Fds>,
}

/// What the handle shares with its supervisor thread.
struct SharedState {
    desired: Mutex<DesiredState>,
    news: Mutex<Inbox>,
    status: Status,
    waker: OwnedFd,
    is_stopped: AtomicBool,
}

/// What the process has reported.
#[derive(Default)]
struct Inbox {
    /// The endpoints of peers with an established session.
    up: Vec<SocketAddr>,
    /// The paths with a smaller MTU than the pods'.
    narrow: BTreeMap<SocketAddr, PathState>,
    /// At most one of each kind for a peer.
    signals: BTreeSet<(PublicKey, PathSignal)>,
    /// The peers that have answered a ping.
    answered: BTreeSet<PublicKey>,
    on_message: Option<OnMessage>,
    /// Why no process runs.
    failure: Option<String>,
    /// Why the last one has ended, until the agent takes it.
    exit: Option<String>,
}

impl Inbox {
    fn fail(&mut self, error: &io::Error) {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, TimedOut, UnexpectedEof, WouldBlock};
        let why = match error.kind() {
            UnexpectedEof | BrokenPipe | ConnectionReset => "it has exited".to_owned(),
            TimedOut | WouldBlock => "it did not answer".to_owned(),
            _ => error.to_string(),
        };
        (self.up, self.failure, self.exit) = (Vec::new(), Some(why.clone()), Some(why));
    }
}

impl SharedState {
    fn change<T>(&self, change: impl FnOnce(&mut DesiredState) -> T) -> T {
        let result = change(&mut lock(&self.desired));
        self.wake();
        result
    }

    fn wake(&self) {
        let _ = rustix::io::write(&self.waker, &1_u64.to_ne_bytes());
    }
}

impl Overlay {
    /// Binds the sockets, or takes those of a running process. That keeps its tables until
    /// [`Overlay::commit`], because a new agent's are incomplete at first.
    ///
    /// # Errors
    /// [`Error::Bind`], [`Error::Thread`] or [`Error::Config`].
    pub fn open(config: Config, host: Host) -> Result<Self, Error> {
        let (own, Host { mut launcher, build, flows }) = (config.own_prefixes()?, host);
        let failed = |op| move |errno| Error::Thread { op, errno };
        let id = format!("{build} {}", config.digest());
        let (mut earlier, mut inherited) = (None, BTreeMap::new());
        let mut news = Inbox::default();
        if let Some(process) = launcher.connect() {
            match process.describe(supervisor::FIRST_TIMEOUT) {
                Ok((own, held)) => (earlier, inherited) = (Some((process, own == id)), held),
                Err(error) => {
                    (process.kill)();
                    news.fail(&error);
                }
            }
        }
        let sockets = match inherited.remove(&Slot::Sockets).filter(|it| sockets::fit(it, &config))
        {
            Some(sockets) => sockets,
            None => {
                earlier.take().into_iter().for_each(|(process, _)| process.end());
                sockets::open(&config, true)?.into()
            }
        };
        listening::ignore(sockets::of_lanes(&sockets));
        let is_same = earlier.as_ref().is_some_and(|(_, is_same)| *is_same);
        let file = inherited.remove(&Slot::Status).filter(|_| is_same);
        let file = file.and_then(|fds| fds.first()?.try_clone().ok()).map(File::from);
        let file = file.map_or_else(Status::create, Ok).map_err(failed("create shared memory"))?;
        let status = Status::map(&file).map_err(failed("map shared memory"))?;
        status.exit_at_us.store(sys::monotonic_us() + EXIT_AFTER_US, Relaxed);
        let waker = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK);
        let waker = waker.map_err(io::Error::from).map_err(failed("create an eventfd"))?;
        let mut desired = DesiredState::new(own, config.mtu, sys::monotonic_us());
        desired.hold(Slot::Status, Fds::from([file.into()]));
        desired.hold(Slot::Sockets, sockets.clone());
        inherited.remove(&Slot::Links).into_iter().for_each(|fds| desired.hold(Slot::Links, fds));
        let (news, is_stopped) = (news.into(), false.into());
        let shared =
            Arc::new(SharedState { desired: desired.into(), news, status, waker, is_stopped });
        Ok(Self {
            local_addr: sockets::address(&sockets).unwrap_or(config.bind),
            public_key: config.static_key.public_key(),
            workers: config.workers,
            has_gso: config.gso == Gso::Auto && sockets::has_gso(&sockets),
            shared: shared.clone(),
            waiting: Mutex::new(Some(PendingStart {
                supervisor: Supervisor {
                    shared,
                    launcher,
                    id,
                    config: config.relative_to_now(),
                    flows,
                    earlier,
                    began: Instant::now(),
                },
                inherited,
            })),
            thread: Mutex::default(),
            owns_process: false,
            readings: AtomicU64::new(0),
            conntrack: Mutex::default(),
        })
    }

    /// Runs an overlay on threads of this process, which need no lease and end with the handle.
    ///
    /// # Errors
    /// As [`Overlay::open`].
    pub fn spawn(config: Config, flows: Option<File>) -> Result<Self, Error> {
        let launcher = Box::new(InProcess::default());
        let mut overlay = Self::open(config, Host { launcher, build: String::new(), flows })?;
        overlay.owns_process = true;
        overlay.shared.status.fence_at_us.store(u64::MAX, Relaxed);
        overlay.shared.status.exit_at_us.store(u64::MAX >> 16, Relaxed);
        overlay.commit().map(|()| overlay)
    }

    /// Gives the process all that has been set so far in place of what it has, and from then on
    /// each change. A process is started or replaced as needed. Further calls do nothing.
    ///
    /// # Errors
    /// [`Error::Thread`].
    pub fn commit(&self) -> Result<(), Error> {
        let Some(PendingStart { supervisor, .. }) = lock(&self.waiting).take() else {
            return Ok(());
        };
        let thread = std::thread::Builder::new().name("overlay".into()).stack_size(STACK_BYTES);
        let thread = thread.spawn(move || supervisor.run());
        *lock(&self.thread) = Some(thread.map_err(|errno| Error::Thread { op: "start", errno })?);
        Ok(())
    }

    /// Says that the agent is at work. Unless it says so again, pods that must not run twice lose
    /// their network after `fence_after_us`, and the process exits after [`EXIT_AFTER_US`].
    pub fn renew(&self, fence_after_us: u64) {
        let (now_us, status) = (sys::monotonic_us(), &self.shared.status);
        status.fence_at_us.store(now_us.saturating_add(fence_after_us), Relaxed);
        status.exit_at_us.store(now_us + EXIT_AFTER_US, Relaxed);
    }

    /// Why a process has ended since the last call, and why none runs now.
    pub fn take_failure(&self) -> (Option<String>, Option<String>) {
        let mut news = lock(&self.shared.news);
        (news.exit.take(), news.failure.clone())
    }

    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Whether a TUN should be able to have several queues.
    pub fn has_workers(&self) -> bool {
        self.workers > 1
    }

    /// The MTU for new pods.
    pub fn mtu(&self) -> u16 {
        lock(&self.shared.desired).mtu()
    }

    /// Sets that. Paths that are narrower get smaller segments, and running pods keep theirs.
    ///
    /// # Errors
    /// [`Error::Config`].
    pub fn set_mtu(&self, mtu: u16) -> Result<(), Error> {
        config::check_mtu(mtu).map(|()| self.shared.change(|desired| desired.set_mtu(mtu)))
    }

    /// Replaces the list of peers. Sessions continue if a peer's key and endpoint are unchanged.
    /// Returns the rejected peers: those with a duplicate or invalid prefix, with our own key, or
    /// beyond `PEERS_MAX`. Of two with the same prefix or key, the lower name is kept.
    pub fn set_peers(&self, peers: Vec<Peer>) -> Vec<RejectedPeer> {
        self.shared.change(|desired| {
            let (peers, refused) = config::admit(peers, &desired.own, self.public_key);
            desired.set_routes(peers.into(), desired.own);
            refused
        })
    }

    /// Changes this node's prefixes (a claim became usable, or was lost).
    pub fn set_prefixes(&self, prefix4: Option<Prefix4>, prefix6: Prefix6) {
        self.change_own(&|own| OwnPrefixes { prefix4, prefix6, ..own });
    }

    /// Allows or forbids egress. Allow it only once the firewall keeps pods from reaching the host
    /// itself.
    pub fn set_egress(&self, egress: bool) {
        // The firewall's rules have loaded the kernel's module.
        self.read_conntrack();
        self.change_own(&|own| OwnPrefixes { egress, ..own });
    }

    fn change_own(&self, change: &dyn Fn(OwnPrefixes) -> OwnPrefixes) {
        self.shared.change(|it| it.set_routes(it.peers.clone(), change(it.own)));
    }

    /// The descriptors that the process of an earlier agent holds for this.
    fn inherit(&self, slot: Slot) -> Option<Fds> {
        lock(&self.waiting).as_mut()?.inherited.remove(&slot)
    }

    fn release(&self, is_meant: &dyn Fn(Slot) -> bool) {
        // They are closed after the lock is released.
        drop(self.shared.change(|desired| desired.release(is_meant)));
    }

    /// Connects a pod, replacing any with the same address. `tun` becomes non-blocking, and so do
    /// its duplicates. A pod that `is_exclusive` must not run twice; see [`Overlay::renew`].
    ///
    /// # Errors
    /// [`Error::Config`] if the addresses do not belong together (see
    /// [`crate::ipam::PodAddresses`]), [`Error::Tun`] if `tun` is no TUN.
    pub fn add_pod(&self, addr: PodAddr, tun: OwnedFd, is_exclusive: bool) -> Result<(), Error> {
        if Pods::id(addr).is_none() {
            return Err(Error::Config {
                field: "pod address",
                why: "a pod's IPv4 and IPv6 addresses must end in the same byte, from 2 to 254",
            });
        }
        let inherited = self.inherit(Slot::Pod(addr));
        let (queues, mtu) = podnet::queues(tun, inherited.as_deref(), self.workers)?;
        self.remove_pod(addr.ip4);
        self.shared.change(|desired| desired.add_pod(addr, queues.into(), mtu, is_exclusive));
        Ok(())
    }

    /// Changes what [`Overlay::add_pod`] was told.
    pub fn set_exclusive(&self, addr: PodAddr, is_exclusive: bool) {
        self.shared.change(|desired| desired.set_exclusive(addr, is_exclusive));
    }

    /// Disconnects a pod. Packets to it are answered with ICMP unreachable from then on.
    pub fn remove_pod(&self, ip4: Ipv4Addr) {
        let number = |ip: Ipv4Addr| ip.octets()[3];
        let is_meant = |slot| matches!(slot, Slot::Pod(addr) if number(addr.ip4) == number(ip4));
        self.release(&is_meant);
    }

    /// Whether it has the host's interface, perhaps from an earlier agent, and that still exists.
    pub fn has_host(&self) -> bool {
        let inherited = self.inherit(Slot::Host);
        if let Some(tun) = inherited.as_ref().and_then(|fds| fds.first()?.try_clone().ok()) {
            let _ = self.hold_host(tun, inherited.as_deref());
        }
        let queues = lock(&self.shared.desired).held(Slot::Host).cloned();
        let info = queues.and_then(|queues| sys::tun_info(queues.first()?.as_fd()).ok());
        info.is_some_and(|info| info.name == podnet::HOST_INTERFACE)
    }

    /// Connects the host's interface made by [`crate::podnet::host`].
    ///
    /// # Errors
    /// As [`Overlay::add_pod`].
    pub fn set_host(&self, tun: OwnedFd) -> Result<(), Error> {
        self.hold_host(tun, None)
    }

    fn hold_host(&self, tun: OwnedFd, inherited: Option<&[OwnedFd]>) -> Result<(), Error> {
        let (queues, _) = podnet::queues(tun, inherited, self.workers)?;
        self.shared.change(|desired| desired.hold(Slot::Host, queues.into()));
        Ok(())
    }

    /// Answers DNS queries at these addresses, which are the gateway's, and at 127.0.0.11.
    ///
    /// # Errors
    /// As [`podnet::create`]; [`Error::Bind`].
    pub fn serve_names(&self, ip4: Ipv4Addr, ip6: Ipv6Addr) -> Result<(), Error> {
        self.release(&|slot| matches!(slot, Slot::Names(other) if other != ip4));
        let slot = Slot::Names(ip4);
        if lock(&self.shared.desired).held(slot).is_none() {
            let fds =
                self.inherit(slot).map_or_else(|| names::open(ip4, ip6).map(Fds::from), Ok)?;
            self.shared.change(|desired| desired.hold(slot, fds));
        }
        Ok(())
    }

    /// Passes on a change of the names: of these apps, or with `None` of anything.
    pub fn update_names(
        &self,
        directory: &Arc<SharedDirectory>,
        apps: Option<&BTreeSet<(String, String)>>,
    ) {
        self.shared.change(|desired| desired.update_directory(directory, apps));
    }

    /// Replaces the services and published ports. Established connections to removed replicas are
    /// reset.
    pub fn set_services(&self, changed: Table) {
        let update = TableUpdate { changed, removed: Vec::new() };
        self.shared.change(|desired| desired.update_services(update, true));
    }

    /// Like [`Overlay::set_services`], for a change of some services.
    pub fn update_services(&self, update: TableUpdate) {
        self.shared.change(|desired| desired.update_services(update, false));
    }

    /// Replaces the network policy. Established connections continue.
    pub fn set_rules(&self, rules: Rules) {
        self.shared.change(|desired| desired.set_rules(rules));
    }

    /// Replaces the routes and rules for other sites. Connections to removed replicas are reset.
    pub fn set_sites(&self, table: crate::sites::Table) {
        self.shared.change(|desired| desired.set_sites(table));
    }

    /// Waits until the workers have all changes so far, or for some seconds. It is for tests.
    #[doc(hidden)]
    pub fn settle(&self) {
        let (number, began) = (self.shared.change(DesiredState::check), Instant::now());
        while lock(&self.waiting).is_none()
            && self.shared.status.checks.load(Relaxed) < number
            && began.elapsed().as_secs() < 10
        {
            std::thread::sleep(std::time::Duration::from_micros(200));
        }
    }

    fn peer_list(&self) -> Arc<[Peer]> {
        lock(&self.shared.desired).peers.clone()
    }

    /// Each peer and whether it has a session. Sessions are opened on demand.
    pub fn peers(&self) -> Vec<(Peer, bool)> {
        let up = lock(&self.shared.news).up.clone();
        self.peer_list().iter().map(|peer| (peer.clone(), up.contains(&peer.endpoint))).collect()
    }

    /// Probes a peer's port. The answer is in [`Overlay::signals`].
    pub fn ping(&self, name: &str) {
        self.key_of(name).inspect(|key| self.shared.change(|it| it.push(Command::Ping(*key))));
    }

    /// Whether a peer has answered a ping since the last call.
    pub fn take_answer(&self, name: &str) -> bool {
        self.key_of(name).is_some_and(|key| lock(&self.shared.news).answered.remove(&key))
    }

    fn key_of(&self, name: &str) -> Option<PublicKey> {
        self.peer_list().iter().find(|peer| peer.name == name).map(|it| it.public_key)
    }

    /// Takes the news about the paths to peers.
    pub fn signals(&self) -> Vec<(String, PathSignal)> {
        let signals = std::mem::take(&mut lock(&self.shared.news).signals);
        let named = |(key, signal)| {
            let peers = self.peer_list();
            Some((peers.iter().find(|peer| peer.public_key == key)?.name.clone(), signal))
        };
        signals.into_iter().filter_map(named).collect()
    }

    /// The peers whose path MTU is below the pods' MTU, with that MTU; `None` if it is even below
    /// [`LINK_MTU_MIN`]. Pod traffic still passes, in smaller segments and pieces.
    pub fn narrow_paths(&self) -> Vec<(String, Option<u16>)> {
        let narrow = lock(&self.shared.news).narrow.clone();
        if narrow.is_empty() {
            return Vec::new();
        }
        let peers = self.peer_list();
        let known = peers.iter().filter_map(|peer| {
            let headers = if peer.endpoint.is_ipv4() { 28 } else { 48 };
            let mtu = match narrow.get(&peer.endpoint)? {
                PathState::Full => return None,
                PathState::Narrow(size) => Some(u16::try_from(*size).ok()?.saturating_add(headers)),
                PathState::TooNarrow => None,
            };
            Some((peer.name.clone(), mtu))
        });
        known.collect()
    }
}

impl Drop for Overlay {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Relaxed);
        self.shared.wake();
        let process = lock(&self.thread).take().and_then(|thread| thread.join().ok()?);
        process.filter(|_| self.owns_process).into_iter().for_each(Process::end);
    }
}

/// The number of full segments per send call at the default MTU. Pods' GSO size is limited to this,
/// so that each large packet is one call.
pub(crate) const BATCH_SEGMENTS: u32 =
    (engine::BATCH_MAX_BYTES / (MTU_DEFAULT as usize + crate::wire::DATA_OVERHEAD)) as u32;
