//! Several workers, and several UDP flows to a peer.

use std::collections::BTreeSet;
use std::time::Instant;

use netshim::service::kept;

use super::connections::{SERVICE, content, open_file, serve};
use super::*;

const EIGHT: Options = Options { psk: 1, offload: true, gso: Gso::Auto, workers: 8, mtu: MTU };

/// Runs `nft` in a node's namespace.
fn nft(node: &Node, command: &'static str) -> String {
    node.space.run(move || {
        let out = std::process::Command::new("nft").arg(command).output().unwrap();
        assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
        String::from_utf8_lossy(&out.stdout).into_owned()
    })
}

/// Has a node note the source ports of large datagrams to its overlay.
fn note_ports(node: &Node) {
    nft(
        node,
        "table ip t { set ports { type inet_service; flags dynamic; }; chain in { type filter hook \
         input priority 0; udp dport 7700 udp length > 1300 add @ports { udp sport }; }; }",
    );
}

fn ports(node: &Node) -> BTreeSet<u16> {
    let listed = nft(node, "list set ip t ports");
    let (_, elements) = listed.split_once("elements").unwrap_or_default();
    elements.split(|it: char| !it.is_ascii_digit()).filter_map(|it| it.parse().ok()).collect()
}

/// Sends numbered datagrams on many flows, a window at a time, and checks that each flow's arrive
/// in order.
fn send_in_order(from: &Pod, to: (&Pod, IpAddr), flows: u16, until: impl Fn(u32) -> bool) {
    send_to_port(from, (to.0, SocketAddr::new(to.1, 8_080)), flows, until);
}

fn send_to_port(from: &Pod, to: (&Pod, SocketAddr), flows: u16, until: impl Fn(u32) -> bool) {
    let (target, addr) = (to.1, to.1.ip());
    let server = inside(&to.0.netns, move || UdpSocket::bind(target).unwrap());
    server.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    nix::sys::socket::setsockopt(&server, nix::sys::socket::sockopt::RcvBufForce, &(8 << 20))
        .unwrap();
    let source = both(from.addr)[usize::from(addr.is_ipv6())];
    let sockets = inside(&from.netns, move || Vec::from_iter((0..flows).map(|_| udp(source))));
    let (mut datagram, mut next) = ([0; 1_300], std::collections::BTreeMap::new());
    for round in (0_u32..).take_while(|round| !until(*round)) {
        for number in 4 * round..4 * round + 4 {
            datagram[..4].copy_from_slice(&number.to_be_bytes());
            sockets.iter().for_each(|socket| _ = socket.send_to(&datagram, target).unwrap());
        }
        for _ in 0..4 * flows {
            let (_, client) = server.recv_from(&mut datagram).unwrap();
            let expected: &mut u32 = next.entry(client).or_default();
            assert_eq!(datagram[..4], expected.to_be_bytes(), "from {client}");
            *expected += 1;
        }
    }
}

/// Two pods on two nodes, whose workers have all had the answers to their lanes' probes.
fn connected(options: [Options; 2], prepare: fn(&Net)) -> (Net, Pod, Pod) {
    let mut net = Net::new(&options);
    prepare(&net);
    let (a, b) = (net.nodes[0].pod(), net.nodes[1].pod());
    assert!(ping(&a.netns, b.addr.ip4.into()));
    let listener = inside(&b.netns, || TcpListener::bind("0.0.0.0:81").unwrap());
    for _ in 0..100 {
        let to = (b.addr.ip4, 81);
        let _client = inside(&a.netns, move || TcpStream::connect(to).unwrap());
        listener.accept().unwrap();
    }
    (net, a, b)
}

#[test]
fn idle_workers_share_one_thread() {
    if skip("idle_workers_share_one_thread") {
        return;
    }
    let mut net = Net::new(&[EIGHT]);
    let (a, b) = (net.nodes[0].pod(), net.nodes[0].pod());
    assert!(ping(&a.netns, b.addr.ip4.into()));
    assert_eq!(net.nodes[0].overlay().stats().threads, 1);
}

#[test]
fn flows_stay_in_order_while_workers_get_their_threads() {
    if skip("flows_stay_in_order_while_workers_get_their_threads") {
        return;
    }
    let (net, a, b) = connected([EIGHT; 2], |_| {});
    let link = inside(&a.netns, || support::ip_output("-d link show eth0"));
    assert!(link.contains("numqueues 8"), "{link}");
    let threads = |node: usize| net.nodes[node].overlay().stats().threads;
    let began = Instant::now();
    send_in_order(&a, (&b, b.addr.ip4.into()), 128, |_| {
        assert!(began.elapsed().as_secs() < 60, "no threads were started");
        threads(0) == 8 || threads(1) == 8
    });
    for addr in both(b.addr) {
        send_in_order(&a, (&b, addr), 128, |round| round == 10);
        transfer(&b.netns, &a.netns, both(a.addr)[usize::from(addr.is_ipv6())], 5_000_000);
    }
}

#[test]
fn all_workers_carry_flows_whatever_the_port_of_their_server() {
    if skip("all_workers_carry_flows_whatever_the_port_of_their_server") {
        return;
    }
    let (net, a, b) = connected([EIGHT; 2], |_| {});
    note_ports(&net.nodes[1]);
    // Below, among and above the ports that Linux gives to clients.
    for port in [8_080, 50_051, 61_000] {
        for addr in both(b.addr) {
            nft(&net.nodes[1], "flush set ip t ports");
            for _ in 0..4 {
                send_to_port(&a, (&b, SocketAddr::new(addr, port)), 128, |round| round == 1);
            }
            // Each worker has seven, so all of them have carried some.
            let used = ports(&net.nodes[1]);
            assert!(used.len() > 50, "to {addr}, port {port}: {used:?}");
        }
    }
}

#[test]
fn one_worker_spreads_bulk_flows_over_several_ports() {
    if skip("one_worker_spreads_bulk_flows_over_several_ports") {
        return;
    }
    let (net, a, b) = connected([Options::default(); 2], |_| {});
    note_ports(&net.nodes[1]);
    send_in_order(&a, (&b, b.addr.ip4.into()), 128, |round| round == 2);
    assert_eq!(ports(&net.nodes[1]).iter().filter(|port| **port != 7_700).count(), 7);
}

#[test]
fn a_firewall_that_wants_the_source_port_costs_no_packet() {
    if skip("a_firewall_that_wants_the_source_port_costs_no_packet") {
        return;
    }
    let close = |net: &Net| {
        let rule = "table ip f { chain in { type filter hook input priority -1; udp dport 7700 udp \
                    sport != 7700 drop; }; }";
        net.nodes.iter().for_each(|node| _ = nft(node, rule));
    };
    let (net, a, b) = connected([EIGHT, Options::default()], close);
    note_ports(&net.nodes[1]);
    send_in_order(&a, (&b, b.addr.ip4.into()), 64, |round| round == 5);
    transfer(&b.netns, &a.netns, a.addr.ip4.into(), 5_000_000);
    assert_eq!(ports(&net.nodes[1]), [7_700].into());
}

#[test]
fn a_lane_that_is_closed_later_is_given_up() {
    if skip("a_lane_that_is_closed_later_is_given_up") {
        return;
    }
    let (net, a, b) = connected([Options::default(); 2], |_| {});
    transfer(&a.netns, &b.netns, b.addr.ip4.into(), 1_000_000);
    nft(
        &net.nodes[1],
        "table ip f { chain in { type filter hook input priority -1; udp dport 7700 udp sport != \
         7700 drop; }; }",
    );
    let (server, _echo) = udp_echo(&b.netns, b.addr.ip4);
    let socket = inside(&a.netns, || udp(Ipv4Addr::UNSPECIFIED));
    socket.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
    let echoes = || socket.send_to(&[0; 1_300], server).and_then(|_| socket.recv(&mut [0])).is_ok();
    assert!(!echoes(), "the flow has a lane");
    eventually("it takes the main lane", echoes);
}

#[test]
fn the_shards_keep_their_connections_for_any_number_of_workers() {
    if skip("the_shards_keep_their_connections_for_any_number_of_workers") {
        return;
    }
    let (mut net, file) = (Net::new(&[EIGHT]), open_file());
    net.nodes[0].flows = Some(file.try_clone().unwrap());
    let (client, replica) = (net.nodes[0].pod(), net.nodes[0].pod());
    let mut next_agent = |workers| {
        net.nodes[0].options.workers = workers;
        net.nodes[0].restart_agent("", &[&client, &replica]);
        serve(&net.nodes[0], &replica);
        net.nodes[0].commit();
    };
    next_agent(8);
    let listener = inside(&replica.netns, || TcpListener::bind("0.0.0.0:80").unwrap());
    let mut pairs = inside(&client.netns, move || {
        let connect =
            |_| (TcpStream::connect((SERVICE, 80)).unwrap(), listener.accept().unwrap().0);
        Vec::from_iter((0..400).map(connect))
    });
    for workers in [3, 1, 16] {
        next_agent(workers);
        for (client, server) in &mut pairs {
            for (mut from, mut to) in [(&*client, &*server), (server, client)] {
                to.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
                from.write_all(b"?").and_then(|()| to.read_exact(&mut [0])).unwrap();
            }
        }
        assert_eq!(kept(&content(&file)).filter(|it| !it.ending).count(), 400, "{workers}");
    }
}
