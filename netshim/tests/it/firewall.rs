//! Tests the host's side of the pod network against other programs that change firewalls, links and
//! sysctls. Each test has its own network namespaces.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use netshim::Overlay;
use netshim::nft::{self, PortMapping};
use netshim::podnet::{self, CheckResult, HostConfig, HostNetwork, PodConfig};
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, send, socket};

use crate::support::{self, MTU, Net, Node, Space, inside, skip};

/// A message of a transaction of nf_tables: type, address family, and the table's and chain's names
/// if it is about these alone.
fn message(kind: u16, family: u8, names: &[&str]) -> Vec<u8> {
    let mut body = vec![family, 0, 0, 0];
    for (at, name) in (1..).zip(names) {
        body.extend(attribute(at, &[name.as_bytes(), &[0]].concat()));
    }
    framed(10 << 8 | kind, &body)
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let len = 4 + value.len() as u16;
    let mut all = [&len.to_ne_bytes()[..], &kind.to_ne_bytes(), value].concat();
    all.resize(all.len().next_multiple_of(4), 0);
    all
}

fn framed(kind: u16, body: &[u8]) -> Vec<u8> {
    let len = 16 + body.len() as u32;
    [&len.to_ne_bytes()[..], &kind.to_ne_bytes(), &[1, 0], &[0; 8], body].concat()
}

/// Another program commits a transaction; its socket owns the tables that have an owner.
fn commit(messages: &[Vec<u8>]) -> OwnedFd {
    let edge = |kind| framed(kind, &[0, 0, 0, 10]);
    let all = [edge(0x10), messages.concat(), edge(0x11)].concat();
    let (family, protocol) = (AddressFamily::Netlink, SockProtocol::NetlinkNetFilter);
    let to = socket(family, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol).unwrap();
    assert_eq!(send(to.as_raw_fd(), &all, MsgFlags::empty()), Ok(all.len()));
    to
}

const NEW_TABLE: u16 = 0;
const DELETE_TABLE: u16 = 2;
const DELETE_RULE: u16 = 8;
const INET: u8 = 1;

/// What `nft flush ruleset` does.
fn flush_ruleset() {
    commit(&[message(DELETE_TABLE, 0, &[])]);
}

/// What `nft flush chain inet quelea input` does.
fn delete_rules() {
    commit(&[message(DELETE_RULE, INET, &["quelea", "input"])]);
}

fn set_forwarding(family: &str, value: &str) {
    fs::write(format!("/proc/sys/net/{family}/conf/all/forwarding"), value).unwrap();
}

/// A node whose host network is being watched, and the reports from that.
struct WatchedNode {
    net: Net,
    host: Arc<HostNetwork>,
    overlay: Arc<Overlay>,
    reports: Receiver<CheckResult>,
    pod: OwnedFd,
    pod_ip: Ipv4Addr,
    config: HostConfig,
}

impl WatchedNode {
    fn new() -> Self {
        let mut net = Net::new(&[support::Options::default()]);
        let node = &mut net.nodes[0];
        drop(node.overlay.take());
        let (config, made) = node.config();
        let addr = node.addresses.allocate(0).unwrap();
        let ((tell, reports), kept) = (channel(), made.clone());
        let (host, overlay, pod) = node.space.run(move || {
            // A new namespace inherits the setting of the machine.
            set_forwarding("ipv4", "0");
            let (host, overlay) =
                (Arc::new(HostNetwork::default()), Arc::new(Overlay::spawn(config, None).unwrap()));
            assert_eq!(host.set_up(made, &overlay).unwrap(), None);
            let watched = host.clone();
            std::thread::spawn(move || watched.watch(|result| tell.send(result).is_ok()));
            let pod = podnet::create(&PodConfig {
                ip4: addr.ip4,
                ip6: addr.ip6,
                mtu: MTU,
                offload: true,
                multi_queue: false,
                low_ports: true,
                resolver: true,
                netns: None,
            });
            let pod = pod.unwrap();
            overlay.add_pod(addr, pod.tun, false).unwrap();
            overlay.settle();
            (host, overlay, pod.netns)
        });
        Self { net, host, overlay, reports, pod, pod_ip: addr.ip4, config: kept }
    }

    fn node(&self) -> &Node {
        &self.net.nodes[0]
    }

    /// Applies a change, which must be repaired and reported.
    fn assert_repaired(&self, reports: &str, change: impl FnOnce() + Send + 'static) {
        let began = Instant::now();
        self.node().space.run(change);
        let mut results = Vec::new();
        while !results
            .iter()
            .any(|result: &CheckResult| result.repaired.iter().any(|what| what.contains(reports)))
        {
            let left = Duration::from_secs(60).saturating_sub(began.elapsed());
            let result = self.reports.recv_timeout(left);
            results.push(result.unwrap_or_else(|_| panic!("{reports}: {results:?}")));
        }
        println!("{reports}: {:?}, {results:?}", began.elapsed());
        self.works();
    }

    /// A pod reaches the outside, and nothing of its machine.
    fn works(&self) {
        self.overlay.settle();
        let outside = self.net.switch.run(|| TcpListener::bind("10.99.0.200:0").unwrap());
        let service = self.node().space.run(|| TcpListener::bind("0.0.0.0:2222").unwrap());
        let (out, gateway) = (outside.local_addr().unwrap(), self.node().prefix4.gateway());
        inside(&self.pod, move || {
            let connect =
                |to: SocketAddr| TcpStream::connect_timeout(&to, Duration::from_secs(3)).map(drop);
            connect(out).expect("the outside");
            connect((gateway, 2222).into()).expect_err("a service of the machine answers a pod");
        });
        drop(service);
    }
}

#[test]
fn changes_by_other_programs_are_repaired_and_reported() {
    if skip("changes_by_other_programs_are_repaired_and_reported") {
        return;
    }
    let watched = WatchedNode::new();
    watched.net.switch.ip("addr add 10.99.0.200/24 dev br0");
    watched.works();
    let table = "nftables table `inet quelea` was changed";
    watched.assert_repaired(table, flush_ruleset);
    watched.assert_repaired(table, delete_rules);
    watched.assert_repaired("ip_forward", || {
        set_forwarding("ipv4", "1");
        set_forwarding("ipv4", "0");
    });
    watched.assert_repaired("mesh0 was down", || support::ip("link set mesh0 down"));
    // `addr flush` works in rounds, and would delete the address again in the middle of the repair.
    let delete = format!("addr del {} dev mesh0", watched.node().prefix4.gateway());
    watched.assert_repaired("was missing its address", move || support::ip(&delete));
    watched.assert_repaired("the route to", || support::ip("route flush dev mesh0"));
    watched.assert_repaired("mesh0 was deleted", || support::ip("link del mesh0"));
    // Other programs' tables cause no report.
    watched.node().space.run(|| commit(&[message(NEW_TABLE, INET, &["theirs"])]));
    assert!(watched.reports.recv_timeout(Duration::from_secs(3)).is_err());
    drop(watched.overlay);
}

impl WatchedNode {
    /// A machine behind a second link of the node, with the addresses 10.98.N.2 and fd98:N::2.
    fn private_server(&self, n: u8) -> Space {
        let (server, node) = (Space::new(), &self.node().space);
        node.ip(&format!("link add priv{n} type veth peer name eth0 netns {}", server.tid));
        for (space, link, host) in [(node, &*format!("priv{n}"), 1), (&server, "eth0", 2)] {
            space.ip(&format!("addr add 10.98.{n}.{host}/24 dev {link}"));
            space.ip(&format!("addr add fd98:{n}::{host}/64 dev {link} nodad"));
            space.ip(&format!("link set {link} up"));
        }
        server.ip(&format!("route add default via 10.98.{n}.1"));
        server.ip(&format!("route add default via fd98:{n}::1"));
        server
    }

    fn check(&self) {
        let host = self.host.clone();
        assert_eq!(self.node().space.run(move || host.check()).closed, None);
    }

    /// What a new agent does, which knows only what the kernel has.
    fn restart(&self) {
        let (host, overlay, config) =
            (self.host.clone(), self.overlay.clone(), self.config.clone());
        self.node().space.run(move || {
            host.release();
            // The overlay stays in this test, and would keep the old interface busy.
            support::ip("link del mesh0");
            assert_eq!(host.set_up(config, &overlay).unwrap(), None);
        });
    }
}

fn connects(client: &Space, server: &Space, ip: &'static str) -> bool {
    let listener = server.run(move || TcpListener::bind((ip, 0)).unwrap());
    let to = listener.local_addr().unwrap();
    client.run(move || TcpStream::connect_timeout(&to, Duration::from_millis(300)).is_ok())
}

#[test]
fn a_node_routes_between_its_links_only_if_its_owner_has_turned_forwarding_on() {
    if skip("a_node_routes_between_its_links_only_if_its_owner_has_turned_forwarding_on") {
        return;
    }
    let watched = WatchedNode::new();
    let node = &watched.node().space;
    watched.net.switch.ip("addr add 10.99.0.200/24 dev br0");
    let (client, server) = (watched.private_server(1), watched.private_server(2));
    node.run(|| set_forwarding("ipv6", "0"));
    watched.host.set_ipv6(true);
    for (family, ip) in [("ipv4", "10.98.2.2"), ("ipv6", "fd98:2::2")] {
        watched.check();
        node.run(move || set_forwarding(family, "1"));
        watched.check();
        support::eventually("the owner's router works", || connects(&client, &server, ip));
        watched.restart();
        support::eventually("it works after a restart", || connects(&client, &server, ip));

        node.run(move || set_forwarding(family, "0"));
        watched.check();
        assert!(!connects(&client, &server, ip), "{family}");
        watched.restart();
        assert!(!connects(&client, &server, ip), "{family} after a restart");
    }
    // Docker installs its own restriction only if it finds this off.
    let read = |path| node.run(move || fs::read_to_string(path).unwrap());
    assert_eq!(read("/proc/sys/net/ipv4/ip_forward"), "0\n");
    watched.works();
    let listener = server.run(|| TcpListener::bind("10.98.2.2:0").unwrap());
    let to = listener.local_addr().unwrap();
    inside(&watched.pod, move || TcpStream::connect_timeout(&to, Duration::from_secs(20))).unwrap();

    let host = watched.host.clone();
    node.run(move || {
        host.release();
        nft::remove().unwrap();
    });
    for ip in ["10.98.2.2", "fd98:2::2"] {
        assert!(!connects(&client, &server, ip), "{ip} after the node was removed");
    }
}

#[test]
fn bridges_and_programs_that_start_while_the_agent_is_stopped_keep_forwarding() {
    if skip("bridges_and_programs_that_start_while_the_agent_is_stopped_keep_forwarding") {
        return;
    }
    let watched = WatchedNode::new();
    let node = &watched.node().space;
    let (first, second) = (watched.private_server(1), watched.private_server(2));
    node.ip("link add guests type bridge");
    for link in ["priv1 master guests", "priv2 master guests", "guests up"] {
        node.ip(&format!("link set {link}"));
    }
    first.ip("addr add 10.98.2.3/24 dev eth0");
    let outside = watched.private_server(3);
    watched.check();
    support::eventually("the bridge switches", || connects(&first, &second, "10.98.2.2"));

    watched.host.release();
    let container = watched.private_server(4);
    node.run(|| set_forwarding("ipv4", "1"));
    support::eventually("Docker forwards", || connects(&container, &outside, "10.98.3.2"));
}

/// A table of this name that belongs to another program cannot be written.
#[test]
fn a_firewall_that_the_kernel_refuses_closes_the_way_to_the_machine() {
    if skip("a_firewall_that_the_kernel_refuses_closes_the_way_to_the_machine") {
        return;
    }
    let watched = WatchedNode::new();
    watched.net.switch.ip("addr add 10.99.0.200/24 dev br0");
    let owner = watched.node().space.run(|| {
        const OWNED: u32 = 2;
        let mut table = [&[INET, 0, 0, 0], &attribute(1, b"quelea\0")[..]].concat();
        table.extend(attribute(2, &OWNED.to_be_bytes()));
        let new = framed(10 << 8 | NEW_TABLE, &table);
        commit(&[message(DELETE_TABLE, INET, &["quelea"]), new])
    });
    let result = watched.reports.recv_timeout(Duration::from_secs(5)).unwrap();
    let why = result.closed.unwrap();
    assert!(why.contains("cannot write nftables table"), "{why}");
    let gateway = watched.node().prefix4.gateway();
    let service = watched.node().space.run(|| TcpListener::bind("0.0.0.0:2222").unwrap());
    let connect = move || {
        TcpStream::connect_timeout(&(gateway, 2222).into(), Duration::from_millis(500)).map(drop)
    };
    inside(&watched.pod, connect).unwrap_err();
    drop((service, owner));
    let result = watched.reports.recv_timeout(Duration::from_secs(5)).unwrap();
    assert_eq!(result.closed, None);
    watched.works();
}

/// A connection that a pod opens while the table is missing is cut when it is restored.
#[test]
fn connections_begun_without_a_firewall_end_with_it() {
    if skip("connections_begun_without_a_firewall_end_with_it") {
        return;
    }
    let mut net = Net::new(&[support::Options::default()]);
    let pod = net.nodes[0].pod();
    // An address like that of another container runtime's bridge.
    let other = SocketAddr::from(([172, 17, 0, 1], 2222));
    let space = &net.nodes[0].space;
    space.ip("addr add 172.17.0.1/32 dev lo");
    let service = space.run(|| {
        nft::apply(&[]).unwrap();
        // Another firewall keeps conntrack active meanwhile.
        delete_rules();
        TcpListener::bind("0.0.0.0:2222").unwrap()
    });
    net.nodes[0].overlay().set_egress(true);
    net.nodes[0].overlay().settle();
    let mut stream = inside(&pod.netns, move || TcpStream::connect(other).unwrap());
    let (mut served, _) = service.accept().unwrap();
    space.run(|| nft::apply(&[]).unwrap());
    stream.write_all(b"x").unwrap();
    served.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
    assert!(served.read(&mut [0; 9]).is_err(), "it goes on");
}

#[test]
fn pods_reach_no_service_at_their_gateway_between_a_flush_and_its_repair() {
    if skip("pods_reach_no_service_at_their_gateway_between_a_flush_and_its_repair") {
        return;
    }
    let watched = WatchedNode::new();
    let gateway = watched.node().prefix4.gateway();
    let service = watched.node().space.run(|| TcpListener::bind("0.0.0.0:2222").unwrap());
    let tries = support::spawn_inside(&watched.pod, move || {
        let (start, mut tries) = (Instant::now(), 0);
        while start.elapsed() < Duration::from_secs(1) {
            let to = SocketAddr::from((gateway, 2222));
            TcpStream::connect_timeout(&to, Duration::from_millis(100)).unwrap_err();
            tries += 1;
        }
        tries
    });
    while !tries.is_finished() {
        std::thread::sleep(Duration::from_millis(150));
        watched.node().space.run(flush_ruleset);
    }
    assert!(tries.join().unwrap() >= 10);
    drop(service);
}

#[test]
fn thousands_of_published_ports_are_one_transaction() {
    if skip("thousands_of_published_ports_are_one_transaction") {
        return;
    }
    let watched = WatchedNode::new();
    watched.net.switch.ip("addr add 10.99.0.200/24 dev br0");
    let (underlay, pod) = (watched.node().underlay, watched.pod_ip);
    let port = |port: u16, address| PortMapping {
        tcp: true,
        port,
        end_port: port,
        address,
        to: (pod, 8080),
    };
    let mut ports: Vec<PortMapping> =
        (0..1_000).map(|n| port(10_000 + n, (n % 2 == 0).then_some(underlay))).collect();
    let range =
        PortMapping { tcp: true, port: 20_000, end_port: 29_999, address: None, to: (pod, 8000) };
    ports.push(range);
    let (host, given) = (watched.host.clone(), ports.clone());
    let taken = watched.node().space.run(|| TcpListener::bind("0.0.0.0:20007").unwrap());
    let in_use = watched.node().space.run(move || host.publish(&given).unwrap());
    assert_eq!(in_use.iter().map(|one| one.port).collect::<Vec<_>>(), [20_007], "{in_use:?}");
    let kept = watched.node().space.run(|| nft::published().unwrap());
    assert_eq!(kept.len(), 1_000 + 10_000 - 1);

    // Connections come from outside and from the host itself.
    let listener = inside(&watched.pod, || TcpListener::bind("0.0.0.0:8080").unwrap());
    let ask = move |port: u16| {
        let to = SocketAddr::from((underlay, port));
        TcpStream::connect_timeout(&to, Duration::from_secs(3)).map(drop)
    };
    for port in [10_000, 10_001, 10_998, 10_999, 20_080] {
        watched.net.switch.run(move || ask(port)).unwrap_or_else(|error| panic!("{port}: {error}"));
        listener.accept().unwrap();
        watched
            .node()
            .space
            .run(move || ask(port))
            .unwrap_or_else(|error| panic!("{port}: {error}"));
        listener.accept().unwrap();
    }
    watched.net.switch.run(move || ask(11_000)).unwrap_err();
    drop(taken);
    // After a flush they are there again.
    watched.assert_repaired("nftables table", flush_ruleset);
    assert_eq!(watched.node().space.run(|| nft::published().unwrap()), kept);
}

/// As Compose's `127.0.0.1:8000:8080`.
#[test]
fn a_port_at_127_0_0_1_leads_there_from_this_machine_alone() {
    if skip("a_port_at_127_0_0_1_leads_there_from_this_machine_alone") {
        return;
    }
    let watched = WatchedNode::new();
    let (switch, node) = (&watched.net.switch, watched.node());
    switch.ip("addr add 10.99.0.200/24 dev br0");
    let (underlay, pod, host) = (node.underlay, watched.pod_ip, watched.host.clone());
    let port = |port, address| {
        let (tcp, end_port) = (true, port);
        PortMapping { tcp, port, end_port, address, to: (pod, 8080) }
    };
    let given = [port(8_000, Some(Ipv4Addr::LOCALHOST)), port(8_001, None), port(8_002, None)];
    assert_eq!(node.space.run(move || host.publish(&given).unwrap()), []);
    let app = inside(&watched.pod, || TcpListener::bind("0.0.0.0:8080").unwrap());
    app.set_nonblocking(true).unwrap();
    let ask = |space: &support::Space, ip: Ipv4Addr, port: u16| {
        let to = SocketAddr::from((ip, port));
        let asked = space.run(move || TcpStream::connect_timeout(&to, Duration::from_secs(1)));
        // The last packet of its handshake may be under way.
        let accepts = |tries| {
            (0..tries).any(|_| {
                let accepted = app.accept().is_ok();
                std::thread::sleep(Duration::from_millis(5));
                accepted
            })
        };
        (asked.is_ok(), accepts(if asked.is_ok() { 100 } else { 1 }))
    };
    for (space, ip, port, reached) in [
        (&node.space, Ipv4Addr::LOCALHOST, 8_000, true),
        (&node.space, underlay, 8_000, false),
        (switch, underlay, 8_000, false),
        (&node.space, Ipv4Addr::LOCALHOST, 8_001, true),
        (switch, underlay, 8_001, true),
    ] {
        assert_eq!(ask(space, ip, port), (reached, reached), "{ip}:{port}");
    }
    // A neighbour whose packets to 127.0.0.1 leave for this machine.
    switch.run(|| fs::write("/proc/sys/net/ipv4/conf/br0/route_localnet", "1").unwrap());
    switch.ip("route del local 127.0.0.1 dev lo table local");
    switch.ip(&format!("route add 127.0.0.1 via {underlay} dev br0 table local src 10.99.0.200"));
    assert_eq!(ask(switch, Ipv4Addr::LOCALHOST, 8_000), (false, false));
    // A host program keeps its loopback port, even if it started later.
    let own = node.space.run(|| TcpListener::bind("127.0.0.1:8002").unwrap());
    own.set_nonblocking(true).unwrap();
    support::eventually("the program is asked itself", || {
        ask(&node.space, Ipv4Addr::LOCALHOST, 8_002) == (true, false) && own.accept().is_ok()
    });
    assert_eq!(ask(switch, underlay, 8_002), (true, true));
}

/// The client never pauses, so its conntrack entry would never expire.
#[test]
fn a_client_that_goes_on_sending_reaches_a_port_as_it_is_published_now() {
    if skip("a_client_that_goes_on_sending_reaches_a_port_as_it_is_published_now") {
        return;
    }
    let watched = WatchedNode::new();
    watched.net.switch.ip("addr add 10.99.0.200/24 dev br0");
    let (underlay, pod) = (watched.node().underlay, watched.pod_ip);
    let servers = [8_001, 8_002].map(|port| {
        let socket = inside(&watched.pod, move || UdpSocket::bind(("0.0.0.0", port)).unwrap());
        socket.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
        (port, socket)
    });
    let client = watched.net.switch.run(|| UdpSocket::bind("10.99.0.200:4000").unwrap());
    let send = || client.send_to(b"x", (underlay, 5_300)).unwrap();
    let publish = |to: Option<u16>| {
        let port = |to| PortMapping {
            tcp: false,
            port: 5_300,
            end_port: 5_300,
            address: None,
            to: (pod, to),
        };
        let (host, ports) = (watched.host.clone(), to.map(port));
        watched.node().space.run(move || host.publish(ports.as_slice()).unwrap());
    };
    send();
    for (port, server) in &servers {
        publish(Some(*port));
        send();
        let from = server.recv_from(&mut [0; 9]).unwrap_or_else(|e| panic!("{port}: {e}")).1;
        server.send_to(b"y", from).unwrap();
        client.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
        assert_eq!(client.recv_from(&mut [0; 9]).unwrap().1, (underlay, 5_300).into());
    }
    publish(None);
    send();
    servers[1].1.recv_from(&mut [0; 9]).expect_err("it is published no more");
}

/// The first datagram of each size must arrive: nobody repeats a syslog message.
#[test]
fn large_datagrams_pass_the_host_in_both_directions_with_and_without_df() {
    if skip("large_datagrams_pass_the_host_in_both_directions_with_and_without_df") {
        return;
    }
    let watched = WatchedNode::new();
    let (switch, node) = (&watched.net.switch, watched.node());
    switch.ip("addr add 10.99.0.200/24 dev br0");
    let (host, to) = (watched.host.clone(), (watched.pod_ip, 514));
    let port = PortMapping { tcp: false, port: 514, end_port: 514, address: None, to };
    node.space.run(move || host.publish(&[port]).unwrap());
    let bind = |address: &'static str| {
        move || {
            let socket = UdpSocket::bind(address).unwrap();
            socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
            socket
        }
    };
    let (pod, outside) = (inside(&watched.pod, bind("0.0.0.0:514")), bind("10.99.0.200:4000"));
    let (outside, local) = (switch.run(outside), node.space.run(bind("0.0.0.0:0")));
    let pod_client = inside(&watched.pod, bind("0.0.0.0:0"));
    let published = SocketAddr::from((node.underlay, 514));
    for (client, to, server) in [
        (&outside, published, &pod),
        (&local, (Ipv4Addr::LOCALHOST, 514).into(), &pod),
        (&pod_client, outside.local_addr().unwrap(), &outside),
    ] {
        // Linux sets DF on those that fit its link, and fragments the others.
        for bytes in [1_373, 1_452, 1_472, 4_000, 65_507] {
            let (sent, mut buffer) =
                (Vec::from_iter((0..bytes).map(|n| n as u8)), vec![0; 1 << 16]);
            client.send_to(&sent, to).unwrap();
            let (len, from) =
                server.recv_from(&mut buffer).unwrap_or_else(|e| panic!("{bytes} to {to}: {e}"));
            server.send_to(&buffer[..len], from).unwrap();
            let len = client.recv(&mut buffer).unwrap_or_else(|e| panic!("{bytes} from {to}: {e}"));
            assert!(buffer[..len] == sent, "{bytes} to {to}");
        }
    }
}

#[test]
fn a_node_that_leaves_takes_its_rules_along() {
    if skip("a_node_that_leaves_takes_its_rules_along") {
        return;
    }
    let watched = WatchedNode::new();
    let to = (watched.pod_ip, 8080);
    let port = PortMapping { tcp: true, port: 80, end_port: 80, address: None, to };
    let (left, left_again) = watched.net.switch.run(move || {
        nft::apply(&[port]).unwrap();
        assert_eq!(nft::published().unwrap(), [port]);
        (nft::remove().map(|()| nft::published().unwrap()), nft::remove())
    });
    assert_eq!(left.unwrap(), []);
    left_again.unwrap();
}
