//! Network namespaces of pods and the host's own interface, made through rtnetlink and
//! `/dev/net/tun`.

mod forward_policy;
mod host_network;
mod lan;
mod notices;
mod queues;
mod source_routing;
mod trial;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::thread;

use abi::rtnetlink::{LinkSettings, Rtnetlink};

use crate::Error;
use crate::addr::{Prefix4, Prefix6, Range4};
use crate::forwarding::RESOLVER;
use crate::sys;

pub use addr::HOST_INTERFACE;
pub use host_network::{CheckResult, HostNetwork};
pub use lan::{LanConfig, add_lan};
pub use notices::Notices;
pub(crate) use queues::queues;
pub use trial::Neighbour;

/// The name of the interface inside every pod.
pub const POD_INTERFACE: &str = "eth0";

/// The MTU of `mesh0`. With the pods' MTU the kernel would refuse larger datagrams that have the DF
/// flag; the overlay fragments them instead, and clamps the MSS of TCP.
const HOST_MTU: u16 = u16::MAX;

/// The settings of a pod's network.
#[derive(Debug, Clone)]
pub struct PodConfig {
    /// The pod's IPv4 address (/32; everything is reached through the default route).
    pub ip4: Ipv4Addr,
    /// The pod's IPv6 address (/128).
    pub ip6: Ipv6Addr,
    /// The largest packet: the underlay's MTU less the overlay's overhead of at most 84 bytes.
    pub mtu: u16,
    /// Whether to enable large packets and partial checksums (vnet_hdr, TSO, USO). Turn it off only
    /// for debugging.
    pub offload: bool,
    /// Whether the TUN can have a queue for each worker; see [`crate::Overlay::has_workers`].
    pub multi_queue: bool,
    /// Whether any process of the pod may listen on ports below 1024. The namespace belongs to the
    /// caller's user namespace, where the pod's CAP_NET_BIND_SERVICE has no effect, so a sysctl
    /// grants this instead.
    pub low_ports: bool,
    /// Whether 127.0.0.11 leads to the node's name server, as images made for Docker expect.
    pub resolver: bool,
    /// An existing network namespace to use, for a pod whose user namespace must own it.
    pub netns: Option<Arc<OwnedFd>>,
}

#[derive(Debug)]
pub struct PodNet {
    /// The network namespace. It lives as long as this fd, a process in it or a mount of it.
    pub netns: OwnedFd,
    /// The other end of `eth0`: hand it to [`crate::Overlay::add_pod`], and a duplicate to the
    /// pod's shim. Persistent: the interface lives as long as its netns.
    pub tun: OwnedFd,
    /// One line for each feature that the kernel lacks (IPv6, a sysctl), for the node's conditions.
    pub missing: Vec<String>,
}

/// The settings of the host's interface.
#[derive(Debug, Clone)]
pub struct HostConfig {
    /// The node's IPv4 prefix; the interface gets its gateway address.
    pub prefix4: Option<Prefix4>,
    /// The node's IPv6 prefix; the interface gets its gateway address.
    pub prefix6: Prefix6,
    /// The IPv4 overlay, routed through the interface.
    pub range4: Range4,
    /// The IPv6 overlay, routed through the interface.
    pub overlay6: Prefix6,
    /// The pods' MTU.
    pub mtu: u16,
    /// These two are as in [`PodConfig`].
    pub offload: bool,
    pub multi_queue: bool,
}

/// Makes a network namespace with `lo` and `eth0`. Works on a thread of its own: the caller's
/// namespace is never changed. Takes about half a millisecond.
///
/// # Errors
/// [`Error::Netns`], [`Error::Tun`], [`Error::Netlink`] or [`Error::File`]; nothing remains then.
pub fn create(config: &PodConfig) -> Result<PodNet, Error> {
    let config = config.clone();
    let worker = thread::Builder::new()
        .name("podnet".into())
        .spawn(move || create_here(&config))
        .map_err(|errno| Error::Thread { op: "start", errno })?;
    match worker.join() {
        Ok(made) => made,
        Err(panic) => std::panic::resume_unwind(panic),
    }
}

/// Runs on a thread that ends afterwards, because its namespace stays changed.
fn create_here(config: &PodConfig) -> Result<PodNet, Error> {
    match &config.netns {
        Some(netns) => sys::enter_netns(netns.as_fd()),
        None => sys::unshare_netns(),
    }
    .map_err(|errno| Error::Netns { op: "create", errno })?;
    let mut netlink = open_netlink()?;
    let netns =
        sys::netns_of(netlink.as_fd()).map_err(|errno| Error::Netns { op: "open", errno })?;
    let mut missing = Vec::new();
    let low_ports = (PORT_START, if config.low_ports { "0" } else { PORT_START_DEFAULT });
    for (path, value) in SYSCTLS.iter().chain([&low_ports]) {
        // Optional on purpose: kernels without IPv6 lack half of them, and a pod works with the
        // defaults.
        if let Err(errno) = std::fs::write(path, value) {
            missing.push(format!("sysctl {path} = {value}: {errno}"));
        }
    }
    let lo = index_of("lo")?;
    netlink.link_up(lo, LinkSettings::default()).map_err(|errno| Error::Netlink {
        op: "bring up network interface",
        object: "lo".into(),
        errno,
    })?;

    let tun = open_tun(POD_INTERFACE, (config.offload, config.multi_queue), &mut missing)?;
    let eth0 = index_of(POD_INTERFACE)?;
    let limits = (QUEUE_LEN_MAX, crate::overlay::BATCH_SEGMENTS);
    link_up(&mut netlink, eth0, POD_INTERFACE, config.mtu, limits)?;
    let [any4, any6] = [IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V6(Ipv6Addr::UNSPECIFIED)];
    add_address(&mut netlink, eth0, config.ip4.into())?;
    add_route(&mut netlink, eth0, any4, 0, config.ip4.into())?;
    missing.extend(accept_loopback(POD_INTERFACE).err().map(|error| error.to_string()));
    if config.resolver {
        route_resolver(&mut netlink, eth0, config.ip4)?;
    }
    if have_ipv6() {
        add_address(&mut netlink, eth0, config.ip6.into())?;
        add_route(&mut netlink, eth0, any6, 0, config.ip6.into())?;
    } else {
        missing.push("no IPv6 in this kernel: pods have IPv4 only".into());
    }
    Ok(PodNet { netns, tun, missing })
}

/// Routes 127.0.0.11 to the node's DNS server in the pod behind this TUN, as [`create`] does.
/// Pods that an earlier build started lack that route.
///
/// # Errors
/// [`Error::Netns`], [`Error::Netlink`].
pub fn add_resolver(tun: &OwnedFd, ip4: Ipv4Addr) -> Result<(), Error> {
    let netns = sys::netns_of(tun.as_fd()).map_err(|errno| Error::Netns { op: "open", errno })?;
    inside(netns, move || {
        accept_loopback(POD_INTERFACE)?;
        route_resolver(&mut open_netlink()?, index_of(POD_INTERFACE)?, ip4)
    })
}

/// Opens a UDP socket at each of these addresses in a network namespace, and one TCP listener on
/// all of its addresses.
///
/// # Errors
/// [`Error::Netns`], [`Error::Bind`].
pub(crate) fn listen(
    netns: &OwnedFd,
    [first, second]: [Ipv4Addr; 2],
    port: u16,
) -> Result<([UdpSocket; 2], TcpListener), Error> {
    let netns = netns
        .try_clone()
        .map_err(|errno| Error::Netns { op: "duplicate the file descriptor of", errno })?;
    inside(netns, move || {
        let udp = |ip: Ipv4Addr| {
            let addr = SocketAddr::from((ip, port));
            let socket = UdpSocket::bind(addr).and_then(|socket| {
                socket.set_nonblocking(true)?;
                // A smaller buffer only drops a burst sooner.
                let _ =
                    sys::set_option(&socket, libc::SOL_SOCKET, libc::SO_RCVBUFFORCE, BURST_BYTES);
                Ok(socket)
            });
            socket.map_err(|errno| Error::Bind { addr, errno })
        };
        let addr = SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
        let failed = |errno| Error::Bind { addr, errno };
        let tcp = TcpListener::bind(addr).map_err(failed)?;
        tcp.set_nonblocking(true).map_err(failed)?;
        Ok(([udp(first)?, udp(second)?], tcp))
    })
}

/// Runs a closure in another network namespace, on a temporary thread.
fn inside<T: Send + 'static>(
    netns: OwnedFd,
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let enter = move || {
        sys::enter_netns(netns.as_fd()).map_err(|errno| Error::Netns { op: "enter", errno })?;
        work()
    };
    let worker = thread::Builder::new()
        .name("podnet".into())
        .spawn(enter)
        .map_err(|errno| Error::Thread { op: "start", errno })?;
    worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Allows 127.0.0.0/8 on an overlay interface, for 127.0.0.11 and for ports published on
/// 127.0.0.1. The overlay passes no other loopback packets. Returns `true` if the setting was
/// off.
fn accept_loopback(interface: &str) -> Result<bool, Error> {
    let path = format!("/proc/sys/net/ipv4/conf/{interface}/route_localnet");
    let failed = |op, errno| Error::File { op, path: path.clone(), errno };
    let now = std::fs::read_to_string(&path).map_err(|errno| failed("read", errno))?;
    let closed = now.trim() == "0";
    if closed {
        std::fs::write(&path, "1").map_err(|errno| failed("write", errno))?;
    }
    Ok(closed)
}

/// The route goes into the local table, where 127.0.0.0/8 would otherwise lead to `lo`.
fn route_resolver(netlink: &mut Rtnetlink, eth0: u32, ip4: Ipv4Addr) -> Result<(), Error> {
    netlink
        .route_add_local(eth0, RESOLVER.into(), ip4.into())
        .map_err(|errno| route_failed(RESOLVER.into(), 32, ip4.into(), errno))
}

/// Makes `mesh0` in the caller's network namespace, or attaches to the one left by a former agent
/// and brings its addresses and routes up to date.
///
/// # Errors
/// [`Error::Tun`] or [`Error::Netlink`]; a partly configured interface may remain, the next call
/// completes it. While an overlay of this node holds the interface it is busy (EBUSY): use
/// [`update_host`] then.
pub fn host(config: &HostConfig) -> Result<OwnedFd, Error> {
    let mut missing = Vec::new();
    let mut open =
        |multi_queue| open_tun(HOST_INTERFACE, (config.offload, multi_queue), &mut missing);
    // One that exists keeps its kind. Replacing it would end the host's connections to pods.
    let multi_queue = config.multi_queue && !has_interface(HOST_INTERFACE);
    let tun = open(multi_queue).or_else(|error| open(!multi_queue).map_err(|_| error))?;
    update_host(config)?;
    Ok(tun)
}

/// Brings the addresses and routes of an existing `mesh0` up to date, as when the node got another
/// prefix. The overlay goes on using it.
///
/// # Errors
/// [`Error::Netlink`]; a partly configured interface may remain, the next call completes it.
pub fn update_host(config: &HostConfig) -> Result<(), Error> {
    let mesh0 = index_of(HOST_INTERFACE)?;
    let mut netlink = open_netlink()?;
    // RFC 4862 link-local addresses mean nothing here; without the sysctl they merely exist.
    let _ = std::fs::write("/proc/sys/net/ipv6/conf/mesh0/addr_gen_mode", "1");
    accept_loopback(HOST_INTERFACE)?;
    crate::nft::forward_from_pods()?;
    // Outside clients choose the size of their packets, and the kernel would cut one with more
    // segments than this into single ones.
    let limits = (host_queue_len(), crate::gso::SEGMENTS_MAX as u32);
    link_up(&mut netlink, mesh0, HOST_INTERFACE, HOST_MTU, limits)?;
    // Only the sender may fragment IPv6. Without this sysctl it learns the size from an ICMP error.
    let _ = std::fs::write("/proc/sys/net/ipv6/conf/mesh0/mtu", config.mtu.to_string());
    let wanted = config.addresses();
    for (addr, len) in addresses(&mut netlink, mesh0)? {
        if !wanted.iter().any(|(want, _, _)| *want == addr) {
            netlink.address_delete(mesh0, addr, len).map_err(|errno| Error::Netlink {
                op: "delete address",
                object: addr.to_string(),
                errno,
            })?;
        }
    }
    for (addr, overlay, len) in wanted {
        add_address(&mut netlink, mesh0, addr)?;
        add_route(&mut netlink, mesh0, overlay, len, addr)?;
    }
    Ok(())
}

/// Restores the settings that another program has removed from `mesh0`, and lists them. Returns
/// `None` if `mesh0` itself is gone.
fn repair_host(config: &HostConfig) -> Result<Option<Vec<String>>, Error> {
    // A change in the middle of a pass can make it fail. The next pass sees that change.
    repair_host_once(config).or_else(|_| repair_host_once(config))
}

fn repair_host_once(config: &HostConfig) -> Result<Option<Vec<String>>, Error> {
    let Ok(mesh0) = sys::interface_index(HOST_INTERFACE) else { return Ok(None) };
    let mut netlink = open_netlink()?;
    // A link that goes down loses its IPv6 address. In this order, the report names the cause.
    let (wanted, present) = (config.addresses(), addresses(&mut netlink, mesh0)?);
    let (up, mtu) = netlink.link(mesh0).map_err(|errno| Error::Netlink {
        op: "read the state of interface",
        object: HOST_INTERFACE.into(),
        errno,
    })?;
    let mut missing = Vec::new();
    if !up {
        missing.push(format!("{HOST_INTERFACE} was down"));
    }
    if mtu != u32::from(HOST_MTU) {
        missing.push(format!("{HOST_INTERFACE} had the wrong MTU {mtu}"));
    }
    if accept_loopback(HOST_INTERFACE)? {
        missing.push(format!("the sysctl route_localnet of {HOST_INTERFACE} was turned off"));
    }
    if crate::nft::forward_from_pods()? {
        missing.push("IP forwarding was off (net.ipv4.ip_forward was set to 0)".into());
    }
    let lacks = wanted.iter().filter(|(addr, _, _)| !present.iter().any(|(had, _)| had == addr));
    missing.extend(
        lacks.map(|(addr, _, _)| format!("{HOST_INTERFACE} was missing its address {addr}")),
    );
    if !missing.is_empty() {
        // Losing either of these also removes the routes.
        return update_host(config).map(|()| Some(missing));
    }
    for (addr, overlay, len) in wanted {
        let added = netlink.route_add_missing(mesh0, overlay, len, addr);
        if added.map_err(|errno| route_failed(overlay, len, addr, errno))? {
            missing.push(format!("the route to {overlay}/{len} was missing"));
        }
    }
    Ok(Some(missing))
}

/// Takes `mesh0` down if it exists, which blocks all traffic between the host and its pods.
fn close_host() -> Result<(), Error> {
    let Ok(mesh0) = sys::interface_index(HOST_INTERFACE) else { return Ok(()) };
    open_netlink()?.link_down(mesh0).map_err(|errno| Error::Netlink {
        op: "bring down interface",
        object: HOST_INTERFACE.into(),
        errno,
    })
}

impl HostConfig {
    /// Each address of `mesh0`, and the prefix that is reached from it.
    fn addresses(&self) -> Vec<(IpAddr, IpAddr, u8)> {
        let mut wanted: Vec<(IpAddr, IpAddr, u8)> = Vec::new();
        if let Some(prefix4) = self.prefix4 {
            let range = self.range4.prefix();
            wanted.push((prefix4.gateway().into(), range.network().into(), range.len()));
        }
        if have_ipv6() {
            let overlay = self.overlay6;
            wanted.push((self.prefix6.gateway().into(), overlay.network().into(), overlay.len()));
        }
        wanted
    }
}

fn addresses(netlink: &mut Rtnetlink, index: u32) -> Result<Vec<(IpAddr, u8)>, Error> {
    netlink.addresses(index).map_err(|errno| Error::Netlink {
        op: "list the addresses of network interface",
        object: HOST_INTERFACE.into(),
        errno,
    })
}

/// Removes `mesh0` from the caller's network namespace. `Ok(false)` if there was none.
///
/// # Errors
/// [`Error::Netlink`].
pub fn remove_host() -> Result<bool, Error> {
    forward_policy::remove();
    let Ok(index) = sys::interface_index(HOST_INTERFACE) else { return Ok(false) };
    open_netlink()?.link_delete(index).map_err(|errno| Error::Netlink {
        op: "delete",
        object: HOST_INTERFACE.into(),
        errno,
    })?;
    Ok(true)
}

pub(crate) const TUN_PATH: &str = "/dev/net/tun";
/// Packets that wait for the overlay per interface; more are dropped by the kernel.
const QUEUE_LEN_MAX: u32 = 1_000;
/// The name server's receive buffer: about 5,000 queries. It takes memory only while they wait.
const BURST_BYTES: libc::c_int = 2 << 20;
/// The size of `struct virtio_net_hdr`, which precedes each packet.
const VNET_HDR_BYTES: i32 = crate::wire::VNET_HDR_LEN as i32;

/// The sysctl for the lowest unprivileged port (ip-sysctl.rst), and its default.
const PORT_START: &str = "/proc/sys/net/ipv4/ip_unprivileged_port_start";
const PORT_START_DEFAULT: &str = "1024";

/// For the namespace of a pod, before `eth0` exists so that it inherits them.
const SYSCTLS: &[(&str, &str)] = &[
    // Containers need no CAP_NET_RAW for ping.
    ("/proc/sys/net/ipv4/ping_group_range", "0 2147483647"),
    // With MTU probing, TCP copes when ICMP "too big" is dropped on the way.
    ("/proc/sys/net/ipv4/tcp_mtu_probing", "1"),
    // There is no router and no neighbour on a TUN: no solicitations, no link-local address.
    ("/proc/sys/net/ipv6/conf/all/disable_ipv6", "0"),
    ("/proc/sys/net/ipv6/conf/default/disable_ipv6", "0"),
    ("/proc/sys/net/ipv6/conf/default/accept_ra", "0"),
    ("/proc/sys/net/ipv6/conf/default/accept_dad", "0"),
    ("/proc/sys/net/ipv6/conf/default/addr_gen_mode", "1"),
];

/// Opens a TUN in the calling thread's namespace.
fn open_tun(
    name: &str,
    (offload, multi_queue): (bool, bool),
    missing: &mut Vec<String>,
) -> Result<OwnedFd, Error> {
    let tun = queues::open(name, offload, multi_queue)?;
    let failed = |op| move |errno| Error::Tun { op, device: name.to_owned(), errno };
    // Release 0.5 cannot attach to a `mesh0` with several queues, so that ends with its last user.
    let persists = !(multi_queue && name == HOST_INTERFACE);
    sys::tun_set_persist(tun.as_fd(), persists).map_err(failed("TUNSETPERSIST"))?;
    if offload {
        sys::tun_set_vnet_hdr_size(tun.as_fd(), VNET_HDR_BYTES)
            .map_err(failed("TUNSETVNETHDRSZ"))?;
        let basic = libc::TUN_F_CSUM | libc::TUN_F_TSO4 | libc::TUN_F_TSO6;
        let usual = basic | libc::TUN_F_USO4 | libc::TUN_F_USO6;
        // USO came with 6.2.
        if sys::tun_set_offload(tun.as_fd(), usual).is_err() {
            missing.push(
                "UDP traffic of pods is slower: TUN devices lack UDP segmentation offload \
                (needs Linux 6.2)"
                    .into(),
            );
            sys::tun_set_offload(tun.as_fd(), basic).map_err(failed("TUNSETOFFLOAD"))?;
        }
    } else {
        sys::tun_set_offload(tun.as_fd(), 0).map_err(failed("TUNSETOFFLOAD"))?;
    }
    Ok(tun)
}

/// All outside clients share the queue of `mesh0`. The overlay keeps it short, but a flood must
/// not fill it while a worker waits for a CPU. A packet may have 64 KiB.
fn host_queue_len() -> u32 {
    (sys::memory_bytes() >> 20).clamp(QUEUE_LEN_MAX.into(), 16_384) as u32
}

fn have_ipv6() -> bool {
    Path::new("/proc/sys/net/ipv6").exists()
}

fn open_netlink() -> Result<Rtnetlink, Error> {
    sys::netlink_socket(libc::NETLINK_ROUTE).map(Rtnetlink::new).map_err(|errno| Error::Netlink {
        op: "open a netlink socket of the type",
        object: "rtnetlink".into(),
        errno,
    })
}

/// Whether the caller's network namespace has an interface of this name.
#[must_use]
pub fn has_interface(name: &str) -> bool {
    index_of(name).is_ok()
}

fn index_of(name: &str) -> Result<u32, Error> {
    sys::interface_index(name).map_err(|errno| Error::Netlink {
        op: "find",
        object: name.into(),
        errno,
    })
}

fn link_up(
    netlink: &mut Rtnetlink,
    index: u32,
    name: &str,
    mtu: u16,
    (queue_len, segments): (u32, u32),
) -> Result<(), Error> {
    // A TUN never stops its queue, so a qdisc would only cost time, and memory for each of 256
    // possible queues. This fails if the link already has one that somebody has chosen.
    let _ = netlink.qdisc_add_noqueue(index);
    let settings = LinkSettings {
        mtu: Some(mtu),
        queue_len: Some(queue_len),
        gso_max_segments: Some(segments),
    };
    netlink.link_up(index, settings).map_err(|errno| Error::Netlink {
        op: "bring up network interface",
        object: format!("{name} with MTU {mtu}"),
        errno,
    })
}

fn add_address(netlink: &mut Rtnetlink, index: u32, addr: IpAddr) -> Result<(), Error> {
    netlink.address_add(index, addr).map_err(|errno| Error::Netlink {
        op: "add address",
        object: addr.to_string(),
        errno,
    })
}

fn add_route(
    netlink: &mut Rtnetlink,
    index: u32,
    to: IpAddr,
    len: u8,
    source: IpAddr,
) -> Result<(), Error> {
    netlink
        .route_add(index, to, len, Some(source))
        .map_err(|errno| route_failed(to, len, source, errno))
}

fn route_failed(to: IpAddr, len: u8, source: IpAddr, errno: std::io::Error) -> Error {
    Error::Netlink { op: "add route", object: format!("{to}/{len} from {source}"), errno }
}
