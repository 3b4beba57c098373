//! Lists sockets through sock_diag(7): which program uses a host port, and how many connections a
//! pod has.
//!
//! Each scan walks all of the machine's connections and takes milliseconds, so it must not run on a
//! latency-sensitive thread.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use compact::{BTreeMap, BTreeSet, Sort as _};
use crossbeam_channel::Sender;

use abi::netlink::{self, NLM_F_DUMP, read_replies};

use crate::nft::PortMapping;
use crate::sys;

const ESTABLISHED: u8 = 1;
const FIN_WAIT1: u8 = 4;
const CLOSE_WAIT: u8 = 8;
const LISTEN: u8 = 10;
/// A datagram socket without a peer.
const UNCONNECTED: u8 = 7;

/// The states of connections that are still open.
const OPEN: u32 = 1 << ESTABLISHED | 1 << FIN_WAIT1 | 1 << CLOSE_WAIT;

#[derive(Debug, PartialEq, Eq)]
struct Socket {
    /// The address is `None` for IPv6.
    local: (Option<Ipv4Addr>, u16),
    /// Whether the other end is in the same namespace.
    remote_loopback: bool,
    state: u8,
    inode: u64,
}

/// The sockets in some states of the calling thread's network namespace.
fn sockets(tcp: bool, states: u32) -> Vec<Socket> {
    let families =
        [libc::AF_INET, libc::AF_INET6].map(|family| query_diag(family as u8, tcp, states));
    let all: io::Result<Vec<Vec<Socket>>> = families.into_iter().collect();
    all.map_or_else(|_| read_proc(tcp, states), |all| all.into_iter().flatten().collect())
}

/// Queries sock_diag (linux/inet_diag.h). Fails if the kernel lacks `tcp_diag` or `udp_diag`.
fn query_diag(family: u8, tcp: bool, states: u32) -> io::Result<Vec<Socket>> {
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    /// An `inet_diag_req_v2`; its last 48 bytes stay zero to match any socket.
    const REQUEST_BYTES: usize = 56;
    let protocol = if tcp { libc::IPPROTO_TCP } else { libc::IPPROTO_UDP } as u8;
    let mut request = vec![family, protocol, 0, 0];
    request.extend(states.to_ne_bytes());
    request.resize(REQUEST_BYTES, 0);
    let mut socket = File::from(sys::netlink_socket(libc::NETLINK_SOCK_DIAG)?);
    socket.write_all(&netlink::request(SOCK_DIAG_BY_FAMILY, NLM_F_DUMP, 0, &request))?;
    let mut found = Vec::new();
    read_replies(&mut socket, 0, |_, body| found.extend(parse_diag(body)))?;
    Ok(found)
}

/// Reads an `inet_diag_msg`.
fn parse_diag(body: &[u8]) -> Option<Socket> {
    let [family, state] = *body.first_chunk::<2>()?;
    let address = |at: usize| {
        let bytes = *body.get(at..)?.first_chunk::<16>()?;
        let [a, b, c, d, ..] = bytes;
        let v4 = i32::from(family) == libc::AF_INET;
        Some(if v4 { Some([a, b, c, d].into()) } else { as_v4(bytes.into()) })
    };
    let port = u16::from_be_bytes(*body.get(4..)?.first_chunk()?);
    let inode = u32::from_ne_bytes(*body.get(68..)?.first_chunk()?);
    Some(Socket {
        local: (address(8)?, port),
        remote_loopback: address(24)?.is_some_and(|ip: Ipv4Addr| ip.is_loopback()),
        state,
        inode: inode.into(),
    })
}

/// The fallback through `/proc/PID/net` (proc_pid_net(5)), which is several times slower.
fn read_proc(tcp: bool, states: u32) -> Vec<Socket> {
    let files = if tcp { ["tcp", "tcp6"] } else { ["udp", "udp6"] };
    let text = files.map(|file| {
        fs::read_to_string(format!("/proc/thread-self/net/{file}")).unwrap_or_default()
    });
    let lines = text.iter().flat_map(|text| text.lines().skip(1).filter_map(line));
    lines.filter(|socket| states & 1 << socket.state != 0).collect()
}

fn line(line: &str) -> Option<Socket> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let place = |at: usize| {
        let (ip, port) = fields.get(at)?.split_once(':')?;
        Some((address(ip)?, u16::from_str_radix(port, 16).ok()?))
    };
    // The kernel has twelve states.
    let state = u8::from_str_radix(fields.get(3)?, 16).ok().filter(|state| *state < 32)?;
    let remote_loopback = place(2)?.0.is_some_and(|ip| ip.is_loopback());
    let inode = fields.get(9)?.parse().ok()?;
    Some(Socket { local: place(1)?, remote_loopback, state, inode })
}

/// Parses an address that /proc prints as host-order words. Returns `Some(None)` for an IPv6
/// address that is not IPv4-mapped.
fn address(hex: &str) -> Option<Option<Ipv4Addr>> {
    let word = |at: usize| {
        let word = u32::from_str_radix(hex.get(at..at + 8)?, 16).ok()?;
        Some(word.to_ne_bytes())
    };
    if hex.len() == 8 {
        return Some(Some(word(0)?.into()));
    }
    let all = [word(0)?, word(8)?, word(16)?, word(24)?].concat();
    Some(as_v4(<[u8; 16]>::try_from(all).ok()?.into()))
}

fn as_v4(ip: Ipv6Addr) -> Option<Ipv4Addr> {
    match ip {
        ip if ip.is_loopback() => Some(Ipv4Addr::LOCALHOST),
        ip if ip.is_unspecified() => Some(Ipv4Addr::UNSPECIFIED),
        ip => ip.to_ipv4_mapped(),
    }
}

/// A port that cannot be published because a host program uses it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InUse {
    pub tcp: bool,
    pub port: u16,
    pub address: Option<Ipv4Addr>,
    /// The program, such as `nginx (PID 812)`.
    pub by: String,
}

/// The inodes of the overlay's sockets that only send.
static IGNORED: Mutex<Vec<u64>> = Mutex::new(Vec::new());

/// Says that these sockets receive nothing, so that their ports can still be published.
pub(crate) fn ignore<'a>(sockets: impl Iterator<Item = &'a OwnedFd>) {
    let inodes = sockets.filter_map(|socket| rustix::fs::fstat(socket).ok()).map(|it| it.st_ino);
    crate::lock::lock(&IGNORED).extend(inodes);
}

/// Returns those of `ports` that host programs use.
#[must_use]
pub fn in_use(ports: &[PortMapping]) -> Vec<InUse> {
    let mut found: Vec<(InUse, u64)> = Vec::new();
    for (tcp, state) in [(true, LISTEN), (false, UNCONNECTED)] {
        let wanted: Vec<&PortMapping> = ports.iter().filter(|port| port.tcp == tcp).collect();
        if wanted.is_empty() {
            continue;
        }
        let is_ignored = |socket: &Socket| crate::lock::lock(&IGNORED).contains(&socket.inode);
        for socket in sockets(tcp, 1 << state).into_iter().filter(|it| !is_ignored(it)) {
            let (ip, port) = socket.local;
            let clashes = |wanted: &&&PortMapping| {
                let apart = match (ip, wanted.address) {
                    // A listener on one IPv6 address does not conflict.
                    (None, _) => true,
                    (Some(ip), Some(address)) => !ip.is_unspecified() && ip != address,
                    // Neither does a listener on loopback; see `on_loopback`.
                    (Some(ip), None) => ip.is_loopback(),
                };
                (wanted.port..=wanted.end_port).contains(&port) && !apart
            };
            for address in wanted.iter().filter(clashes).map(|wanted| wanted.address) {
                let same = |(one, _): &(InUse, u64)| {
                    (one.tcp, one.port, one.address) == (tcp, port, address)
                };
                if !found.iter().any(same) {
                    found.push((InUse { tcp, port, address, by: String::new() }, socket.inode));
                }
            }
        }
    }
    let owners = owners(&found.iter().map(|(_, inode)| *inode).collect());
    let named = |(port, inode): (InUse, u64)| {
        let by = owners.get(&inode).cloned().unwrap_or_else(|| "a program".into());
        InUse { by, ..port }
    };
    found.into_iter().map(named).collect()
}

/// The ports that are published on all addresses while a host program listens on them in
/// 127.0.0.0/8. On loopback they keep leading to that program.
#[must_use]
pub(crate) fn on_loopback(ports: &[PortMapping]) -> Vec<PortMapping> {
    let mut found = Vec::new();
    for (tcp, state) in [(true, LISTEN), (false, UNCONNECTED)] {
        let all = |port: &&PortMapping| port.tcp == tcp && port.address.is_none();
        let wanted: Vec<&PortMapping> = ports.iter().filter(all).collect();
        if wanted.is_empty() {
            continue;
        }
        for socket in sockets(tcp, 1 << state) {
            let (Some(ip), port) = socket.local else { continue };
            let has = |wanted: &&PortMapping| (wanted.port..=wanted.end_port).contains(&port);
            if ip.is_loopback() && wanted.iter().any(has) {
                let (address, to) = (Some(ip), (ip, port));
                found.push(PortMapping { tcp, port, end_port: port, address, to });
            }
        }
    }
    found.stable_sort();
    found.dedup();
    found
}

/// Finds the processes that own these sockets. It scans every process, so it is used only for
/// messages.
fn owners(inodes: &BTreeSet<u64>) -> BTreeMap<u64, String> {
    let mut owners = BTreeMap::new();
    if inodes.is_empty() {
        return owners;
    }
    for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = process.file_name().to_str().and_then(|name| name.parse::<u32>().ok())
        else {
            continue;
        };
        for fd in fs::read_dir(process.path().join("fd")).into_iter().flatten().flatten() {
            let to = fs::read_link(fd.path()).unwrap_or_default();
            let inode = to.to_str().and_then(|to| to.strip_prefix("socket:[")?.strip_suffix(']'));
            let Some(inode) = inode.and_then(|inode| inode.parse().ok()) else { continue };
            if inodes.contains(&inode) {
                let comm = fs::read_to_string(process.path().join("comm")).unwrap_or_default();
                owners.entry(inode).or_insert_with(|| format!("{} (PID {pid})", comm.trim()));
            }
        }
    }
    owners
}

/// A result is discarded after this time without a request, because another pod may reuse the PID.
const SCAN_TTL: Duration = Duration::from_secs(1);
/// After a scan the thread pauses this many times its duration, so scanning uses at most a fifth of
/// a core.
const PAUSE_SHARE: u32 = 4;

/// The cached connection count of a pod.
enum ScanState {
    /// A scan is in progress.
    Pending,
    Seen(Instant, usize),
}

/// Keyed by the PID of a process in the pod.
static PODS: Mutex<BTreeMap<u32, ScanState>> = Mutex::new(BTreeMap::new());

/// The number of inbound connections in a process's network namespace, from the last scan; 1 before
/// the first. Each call requests a new scan on a background thread.
#[must_use]
pub fn connections(pid: u32) -> usize {
    static SCANS: OnceLock<Option<Sender<u32>>> = OnceLock::new();
    let scans = SCANS.get_or_init(|| {
        let (sender, pids) = crossbeam_channel::unbounded();
        let scan = move || pids.iter().for_each(scan_loop);
        thread::Builder::new().name("sockets".into()).spawn(scan).ok().map(|_| sender)
    });
    let mut pods = PODS.lock().unwrap_or_else(PoisonError::into_inner);
    let now = Instant::now();
    pods.retain(|_, known| match known {
        ScanState::Pending => true,
        ScanState::Seen(at, _) => now.duration_since(*at) < SCAN_TTL,
    });
    let seen = match pods.get(&pid) {
        Some(ScanState::Pending) => return 1,
        Some(ScanState::Seen(_, count)) => *count,
        None => 1,
    };
    // Each pod has at most one request queued, which bounds the queue.
    if scans.as_ref().is_some_and(|scans| scans.send(pid).is_ok()) {
        pods.insert(pid, ScanState::Pending);
    }
    seen
}

fn scan_loop(pid: u32) {
    let began = Instant::now();
    let count = scan(pid);
    let mut pods = PODS.lock().unwrap_or_else(PoisonError::into_inner);
    pods.insert(pid, ScanState::Seen(Instant::now(), count));
    drop(pods);
    thread::sleep(began.elapsed() * PAUSE_SHARE);
}

fn scan(pid: u32) -> usize {
    let Ok(netns) = File::open(format!("/proc/{pid}/ns/net")) else { return 0 };
    // The thread exits afterwards, because it stays in the namespace.
    let scan = move || {
        let entered = sys::enter_netns(netns.as_fd());
        entered.map_or(0, |()| open(&sockets(true, OPEN | 1 << LISTEN)))
    };
    let looking = thread::Builder::new().name("sockets".into()).spawn(scan);
    looking.ok().and_then(|looking| looking.join().ok()).unwrap_or(0)
}

fn open(all: &[Socket]) -> usize {
    let listens = all.iter().filter(|socket| socket.state == LISTEN);
    let ports: BTreeSet<u16> = listens.map(|socket| socket.local.1).collect();
    let open = |socket: &&Socket| {
        socket.state != LISTEN && ports.contains(&socket.local.1) && !socket.remote_loopback
    };
    all.iter().filter(open).count()
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream, UdpSocket};

    use super::*;

    fn published(tcp: bool, port: u16, address: Option<Ipv4Addr>) -> PortMapping {
        PortMapping { tcp, port, end_port: port, address, to: ([10, 0, 240, 1].into(), port) }
    }

    #[test]
    fn programs_that_have_ports_are_named() {
        let listener = TcpListener::bind("0.0.0.0:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let one = |address| in_use(&[published(true, port, address)]);
        let [found] = &one(None)[..] else { panic!("one port") };
        assert!(found.by.ends_with(&format!("(PID {})", std::process::id())), "{found:?}");
        assert_eq!(one(Some([10, 0, 0, 1].into())).len(), 1);
        assert_eq!(in_use(&[published(false, port, None)]), []);
        let range = PortMapping { port: port - 1, end_port: port, ..published(true, port, None) };
        assert_eq!(in_use(&[range])[0].port, port, "of a range the port that is in use");
        drop(listener);
        let own = TcpListener::bind(("127.0.0.1", port)).unwrap();
        assert_eq!(one(None), [], "only this machine reaches it");
        assert_eq!(one(Some(Ipv4Addr::LOCALHOST)).len(), 1, "there it is in the way");
        let kept = on_loopback(&[published(true, port, None)]);
        assert!(kept.iter().any(|kept| kept.to == (Ipv4Addr::LOCALHOST, port)), "{kept:?}");
        assert_eq!(on_loopback(&[published(true, port, Some([10, 0, 0, 1].into()))]), []);
        drop(own);
        let udp = UdpSocket::bind("[::]:0").unwrap();
        let port = udp.local_addr().unwrap().port();
        assert_eq!(in_use(&[published(false, port, None)]).len(), 1);
    }

    #[test]
    fn scanning_a_pod_does_not_block_the_caller() {
        let mut pod = std::process::Command::new("unshare").args(["-n", "sleep", "30"]).spawn();
        let pod = pod.as_mut().unwrap();
        assert_eq!(connections(pod.id()), 1, "not known yet");
        let start = Instant::now();
        while connections(pod.id()) != 0 {
            assert!(start.elapsed() < Duration::from_secs(20));
            thread::sleep(Duration::from_millis(5));
        }
        pod.kill().unwrap();
        pod.wait().unwrap();
    }

    #[test]
    fn inbound_connections_of_a_pod_are_counted() {
        skip::unless_root();
        let (sender, receiver) = std::sync::mpsc::channel();
        let (end, ended) = std::sync::mpsc::channel::<()>();
        // Both ends of a connection use the namespace's only non-loopback address.
        let pod = thread::spawn(move || {
            sys::unshare_netns().unwrap();
            for args in ["link set lo up", "addr add 10.9.8.7/32 dev lo"] {
                let done = std::process::Command::new("ip").args(args.split(' ')).status();
                assert!(done.unwrap().success());
            }
            let listener = TcpListener::bind("[::]:80").unwrap();
            let mine = TcpStream::connect("127.0.0.1:80").unwrap();
            let scan = || (sockets(true, OPEN | 1 << LISTEN), read_proc(true, OPEN | 1 << LISTEN));
            let before = scan();
            let theirs = TcpStream::connect("10.9.8.7:80").unwrap();
            sender.send((before, scan())).unwrap();
            ended.recv().unwrap_or_default();
            drop((listener, mine, theirs));
        });
        let (before, after) = receiver.recv().unwrap();
        for (asked, read, count) in [(before.0, before.1, 0), (after.0, after.1, 1)] {
            assert_eq!(open(&asked), count, "{asked:?}");
            assert_eq!(open(&read), count, "{read:?}");
            assert!(asked.iter().all(|socket| read.contains(socket)), "{asked:?} {read:?}");
        }
        drop(end);
        pod.join().unwrap();
    }
}
