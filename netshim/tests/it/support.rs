//! Nodes as threads in network namespaces of their own, joined by a bridge in another one. All of
//! it vanishes with the threads.

#![allow(clippy::unwrap_used, dead_code, unreachable_pub)]

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};
use std::process::Command;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use netshim::addr::{OVERLAY4, Prefix4, Prefix6};
use netshim::ipam::{self, PodAddr, PodAddresses};
use netshim::keys::{Psk, SecretKey};
use netshim::overlay::{Config, Gso, Host, InProcess, Overlay, Peer};
use netshim::podnet::{self, HostConfig, PodConfig};
use nix::sched::{CloneFlags, setns, unshare};
use ring::digest::{Context, SHA256};

pub const FLOCK: &[u8] = b"test flock";
pub const MTU: u16 = 1_400;

type Job = Box<dyn FnOnce() + Send>;

/// A thread in a network namespace of its own.
pub struct Space {
    jobs: Option<mpsc::Sender<Job>>,
    pub tid: i32,
    thread: Option<thread::JoinHandle<()>>,
}

impl Space {
    pub fn new() -> Self {
        let (jobs, inbox) = mpsc::channel::<Job>();
        let (tell, told) = mpsc::channel();
        let thread = thread::spawn(move || {
            unshare(CloneFlags::CLONE_NEWNET).expect("a network namespace (these tests need root)");
            tell.send(nix::unistd::gettid().as_raw()).unwrap();
            inbox.into_iter().for_each(|job| job());
        });
        Self { jobs: Some(jobs), tid: told.recv().unwrap(), thread: Some(thread) }
    }

    /// Runs `job` in the namespace and waits for it.
    pub fn run<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        let (tell, told) = mpsc::channel();
        let job: Job = Box::new(move || {
            let _ = tell.send(job());
        });
        self.jobs.as_ref().unwrap().send(job).unwrap();
        told.recv().expect("the job panicked")
    }

    pub fn ip(&self, args: &str) {
        let args = args.to_owned();
        self.run(move || ip(&args));
    }
}

impl Drop for Space {
    fn drop(&mut self) {
        drop(self.jobs.take());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Whether this machine cannot run such tests; says why.
pub fn skip(test: &str) -> bool {
    let why = if !nix::unistd::geteuid().is_root() {
        "needs root"
    } else if !std::path::Path::new("/dev/net/tun").exists() {
        "needs /dev/net/tun"
    } else if Command::new("ip").arg("-V").output().is_err() {
        "needs iproute2"
    } else {
        return false;
    };
    skip::because(test, why);
    true
}

/// Runs `ip ARGS` in the calling thread's namespace.
pub fn ip(args: &str) {
    ip_output(args);
}

/// As [`ip`], with what it printed.
pub fn ip_output(args: &str) -> String {
    let out = Command::new("ip").args(args.split_whitespace()).output().expect("iproute2");
    assert!(out.status.success(), "ip {args}: {}", String::from_utf8_lossy(&out.stderr));
    String::from_utf8_lossy(&out.stdout).into_owned()
}

/// Runs `job` on a new thread inside of `netns` and waits for it.
pub fn inside<T: Send + 'static>(netns: &OwnedFd, job: impl FnOnce() -> T + Send + 'static) -> T {
    spawn_inside(netns, job).join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Runs `job` on a new thread inside of `netns`.
pub fn spawn_inside<T: Send + 'static>(
    netns: &OwnedFd,
    job: impl FnOnce() -> T + Send + 'static,
) -> thread::JoinHandle<T> {
    let netns = netns.try_clone().unwrap();
    thread::spawn(move || {
        setns(netns.as_fd(), CloneFlags::CLONE_NEWNET).unwrap();
        job()
    })
}

pub struct Pod {
    pub addr: PodAddr,
    pub netns: OwnedFd,
    /// The duplicate that a shim would hold.
    pub tun: OwnedFd,
}

pub struct Node {
    pub space: Space,
    pub name: String,
    pub underlay: Ipv4Addr,
    pub key: SecretKey,
    pub overlay: Option<Overlay>,
    pub prefix4: Prefix4,
    pub prefix6: Prefix6,
    pub addresses: PodAddresses,
    pub options: Options,
    pub boot: u64,
    /// Another address to bind than the underlay's.
    pub bind: Option<SocketAddr>,
    /// The file for the connections of the next overlay.
    pub flows: Option<std::fs::File>,
    /// Finds the overlay that an agent has left.
    pub launcher: InProcess,
}

#[derive(Clone, Copy)]
pub struct Options {
    pub psk: u8,
    pub offload: bool,
    pub gso: Gso,
    pub workers: u8,
    pub mtu: u16,
}

impl Default for Options {
    fn default() -> Self {
        Self { psk: 1, offload: true, gso: Gso::Auto, workers: 1, mtu: MTU }
    }
}

/// Nodes on one bridge.
pub struct Net {
    pub switch: Space,
    pub nodes: Vec<Node>,
}

impl Net {
    /// Nodes that know each other.
    pub fn new(options: &[Options]) -> Self {
        let switch = Space::new();
        switch.ip("link set lo up");
        switch.ip("link add br0 type bridge");
        switch.ip("link set br0 up");
        let nodes =
            (0..).zip(options).map(|(n, options)| Node::new(&switch, n, *options)).collect();
        let net = Self { switch, nodes };
        net.introduce();
        net
    }

    pub fn introduce(&self) {
        let all: Vec<Peer> = self.nodes.iter().map(Node::as_peer).collect();
        for (at, node) in self.nodes.iter().enumerate() {
            let others = all.iter().enumerate().filter(|(n, _)| *n != at).map(|(_, p)| p.clone());
            let refused = node.overlay().set_peers(others.collect());
            assert_eq!(refused, []);
            node.overlay().settle();
        }
    }
}

/// Nodes behind a router that silently drops packets that are too large, as many firewalls do.
pub struct RoutedNetwork(pub Net);

impl RoutedNetwork {
    pub fn new(options: &[Options], mtu: u16, ipv6: bool) -> Self {
        let mut net = Net::new(options);
        net.switch.run(|| {
            std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").unwrap();
            std::fs::write("/proc/sys/net/ipv6/conf/all/forwarding", "1").unwrap();
            // Its own packets, ICMP errors among them, go nowhere.
            ip("rule add iif lo blackhole");
            ip("-6 rule add iif lo blackhole");
        });
        for (n, node) in (1..).zip(&mut net.nodes) {
            let (router, own, bits): (IpAddr, IpAddr, _) = if ipv6 {
                ([0xfd77, n, 0, 0, 0, 0, 0, 1].into(), [0xfd77, n, 0, 0, 0, 0, 0, 2].into(), 64)
            } else {
                ([10, 98, n as u8, 1].into(), [10, 98, n as u8, 2].into(), 24)
            };
            let nodad = if ipv6 { "nodad" } else { "" };
            net.switch.ip(&format!("link set v{} nomaster", n - 1));
            net.switch.ip(&format!("addr add {router}/{bits} dev v{} {nodad}", n - 1));
            node.space.ip(&format!("addr add {own}/{bits} dev u0 {nodad}"));
            node.space.ip(&format!("route add default via {router}"));
            node.bind = Some(SocketAddr::new(own, 7_700));
            drop(node.overlay.take());
            node.start();
        }
        let routed = Self(net);
        routed.set_mtu(mtu);
        routed.0.introduce();
        routed
    }

    /// Sets the MTU of the router's links to all nodes.
    pub fn set_mtu(&self, mtu: u16) {
        for n in 0..self.0.nodes.len() {
            self.0.switch.ip(&format!("link set v{n} mtu {mtu}"));
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        drop(self.overlay.take());
        self.launcher.kill();
    }
}

impl Node {
    fn new(switch: &Space, n: u8, options: Options) -> Self {
        let space = Space::new();
        space.ip("link set lo up");
        switch.ip(&format!("link add v{n} type veth peer name u0 netns {}", space.tid));
        switch.ip(&format!("link set v{n} master br0 up"));
        let underlay = Ipv4Addr::new(10, 99, 0, n + 1);
        space.ip(&format!("addr add {underlay}/24 dev u0"));
        space.ip("link set u0 up");
        let name = format!("n{n}");
        let prefix4 = OVERLAY4.node(u16::from(n) + 1).unwrap();
        let prefix6 = ipam::prefix6(FLOCK, &name);
        let key = SecretKey::from_bytes([n + 1; 32]);
        let addresses = PodAddresses::new(prefix4, prefix6);
        let mut node = Self {
            space,
            name,
            underlay,
            key,
            overlay: None,
            prefix4,
            prefix6,
            addresses,
            options,
            boot: 0,
            bind: None,
            flows: None,
            launcher: InProcess::default(),
        };
        node.start();
        node
    }

    pub fn config(&mut self) -> (Config, HostConfig) {
        self.boot += 1_000_000;
        let overlay6 = Prefix6::new(self.prefix6.network(), 48).unwrap();
        let Options { psk, offload, gso, workers, mtu } = self.options;
        let (range4, prefix4, prefix6) = (OVERLAY4, Some(self.prefix4), self.prefix6);
        let config = Config {
            bind: self.bind.unwrap_or(SocketAddr::new(self.underlay.into(), 7_700)),
            machine: self.underlay.into(),
            static_key: self.key.clone(),
            psk: Psk::from_bytes([psk; 32]),
            boot: self.boot,
            mtu,
            range4,
            prefix4,
            prefix6,
            overlay6,
            egress: false,
            gso,
            workers,
        };
        let multi_queue = workers > 1;
        (config, HostConfig { range4, prefix4, prefix6, overlay6, mtu, offload, multi_queue })
    }

    /// Starts an overlay that ends with its handle, and connects `mesh0`.
    pub fn start(&mut self) {
        let (config, host) = self.config();
        let file = self.flows.as_ref().map(|file| file.try_clone().unwrap());
        let flows = move || file.as_ref().map(|file| file.try_clone().unwrap());
        self.overlay = Some(self.space.run(move || {
            // A child that another test has forked briefly holds the last overlay's descriptors.
            let overlay = eventually_ok(|| Overlay::spawn(config.clone(), flows()));
            overlay.set_host(eventually_ok(|| podnet::host(&host))).unwrap();
            overlay.settle();
            overlay
        }));
    }

    /// Replaces the handle as a new agent of this build does, which then has to commit.
    pub fn restart_agent(&mut self, build: &str, pods: &[&Pod]) {
        drop(self.overlay.take());
        let (config, host) = self.config();
        let flows = self.flows.as_ref().map(|file| file.try_clone().unwrap());
        let machine =
            Host { launcher: Box::new(self.launcher.clone()), build: build.into(), flows };
        self.overlay = Some(self.space.run(move || {
            let overlay = Overlay::open(config, machine).unwrap();
            if !overlay.has_host() {
                overlay.set_host(eventually_ok(|| podnet::host(&host))).unwrap();
            }
            overlay
        }));
        pods.iter().for_each(|pod| self.connect(pod, false));
    }

    /// Commits in the node's namespace, which the overlay's threads inherit.
    pub fn commit(&mut self) {
        let overlay = self.overlay.take().unwrap();
        self.overlay = Some(self.space.run(move || overlay.commit().map(|()| overlay).unwrap()));
        self.overlay().settle();
    }

    pub fn connect(&self, pod: &Pod, is_exclusive: bool) {
        self.overlay().add_pod(pod.addr, pod.tun.try_clone().unwrap(), is_exclusive).unwrap();
        self.overlay().settle();
    }

    pub fn overlay(&self) -> &Overlay {
        self.overlay.as_ref().unwrap()
    }

    pub fn as_peer(&self) -> Peer {
        Peer {
            name: self.name.clone(),
            public_key: self.key.public_key(),
            endpoint: (self.bind.filter(|bind| !bind.ip().is_unspecified()))
                .unwrap_or(SocketAddr::new(self.underlay.into(), 7_700)),
            machine: self.underlay.into(),
            nat: netshim::overlay::Nat::default(),
            prefix4: Some(self.prefix4),
            prefix6: self.prefix6,
        }
    }

    pub fn pod(&mut self) -> Pod {
        let addr = self.addresses.allocate(0).unwrap();
        let config = PodConfig {
            ip4: addr.ip4,
            ip6: addr.ip6,
            mtu: self.overlay().mtu(),
            offload: self.options.offload,
            multi_queue: self.overlay().has_workers(),
            low_ports: true,
            resolver: true,
            netns: None,
        };
        let made = self.space.run(move || podnet::create(&config)).unwrap();
        assert_eq!(made.missing, Vec::<String>::new());
        let pod = Pod { addr, netns: made.netns, tun: made.tun };
        self.connect(&pod, false);
        pod
    }
}

/// Waits until `ready` holds.
pub fn eventually(what: &str, mut ready: impl FnMut() -> bool) {
    let end = Instant::now() + Duration::from_secs(60);
    while !ready() {
        assert!(Instant::now() < end, "not within a minute: {what}");
        thread::sleep(Duration::from_millis(5));
    }
}

fn eventually_ok<T>(attempt: impl Fn() -> Result<T, netshim::Error>) -> T {
    let pause = |_: &_| thread::sleep(Duration::from_millis(20));
    (0..250).find_map(|_| attempt().inspect_err(pause).ok()).unwrap_or_else(|| attempt().unwrap())
}

/// A UDP socket that does not wait for ever.
pub fn udp(addr: impl Into<IpAddr>) -> UdpSocket {
    let socket = UdpSocket::bind((addr.into(), 0)).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    socket
}

/// Echoes datagrams until the returned address receives "end".
pub fn udp_echo(netns: &OwnedFd, addr: impl Into<IpAddr>) -> (SocketAddr, thread::JoinHandle<u32>) {
    let addr = addr.into();
    let (tell, told) = mpsc::channel();
    let thread = spawn_inside(netns, move || {
        let socket = udp(addr);
        socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        tell.send(socket.local_addr().unwrap()).unwrap();
        let mut buf = [0; 66_000];
        for count in 0.. {
            let Ok((len, from)) = socket.recv_from(&mut buf) else { return count };
            socket.send_to(&buf[..len], from).unwrap();
            if &buf[..len] == b"end" {
                return count;
            }
        }
        0
    });
    (told.recv().unwrap(), thread)
}

pub fn both(addr: PodAddr) -> [IpAddr; 2] {
    [addr.ip4.into(), addr.ip6.into()]
}

pub fn gateway(node: &Node) -> [IpAddr; 2] {
    [node.prefix4.gateway().into(), node.prefix6.gateway().into()]
}

/// Sends `bytes` over TCP from one namespace to another and compares digests. Returns the seconds
/// it took.
pub fn transfer(from: &OwnedFd, to: &OwnedFd, addr: IpAddr, bytes: usize) -> f64 {
    let (tell, told) = mpsc::channel();
    let server = spawn_inside(to, move || {
        let listener = TcpListener::bind((addr, 0)).unwrap();
        tell.send(listener.local_addr().unwrap()).unwrap();
        let (mut stream, _) = listener.accept().unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        let (mut digest, mut total, mut buf) = (Context::new(&SHA256), 0, vec![0; 1 << 16]);
        while total < bytes {
            let len = stream.read(&mut buf).expect("data goes on");
            assert!(len > 0, "closed after {total} bytes");
            digest.update(&buf[..len]);
            total += len;
        }
        stream.write_all(digest.finish().as_ref()).unwrap();
    });
    let addr: SocketAddr = told.recv().unwrap();
    let start = Instant::now();
    let same = inside(from, move || {
        let mut stream = TcpStream::connect_timeout(&addr, Duration::from_secs(5)).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        stream.set_write_timeout(Some(Duration::from_secs(10))).unwrap();
        let (mut digest, mut sent, mut state) = (Context::new(&SHA256), 0, 1u64);
        let mut buf = vec![0; 100_000];
        while sent < bytes {
            for chunk in buf.chunks_mut(8) {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                chunk.copy_from_slice(&state.to_le_bytes()[..chunk.len()]);
            }
            let len = buf.len().min(bytes - sent);
            stream.write_all(&buf[..len]).unwrap();
            digest.update(&buf[..len]);
            sent += len;
        }
        let mut theirs = [0; 32];
        stream.read_exact(&mut theirs).unwrap();
        theirs == digest.finish().as_ref()
    });
    server.join().unwrap();
    assert!(same, "bytes were changed on the way");
    start.elapsed().as_secs_f64()
}

/// UDP of several sizes there and back.
pub fn echo(from: &OwnedFd, source: IpAddr, to: &OwnedFd, addr: IpAddr) {
    let (server, thread) = udp_echo(to, addr);
    inside(from, move || {
        let socket = udp(source);
        let mut buf = [0; 66_000];
        for size in [0, 1, 64, 1_000, 1_352, 1_353, 1_372, 1_373, 5_000, 30_000] {
            let sent: Vec<u8> = (0..size).map(|n| (n % 251) as u8).collect();
            socket.send_to(&sent, server).unwrap();
            let (len, peer) =
                socket.recv_from(&mut buf).unwrap_or_else(|e| panic!("{addr} {size}: {e}"));
            assert_eq!((&buf[..len], peer), (&sent[..], server), "{size}");
        }
        socket.send_to(b"end", server).unwrap();
    });
    assert_eq!(thread.join().unwrap(), 10);
}
