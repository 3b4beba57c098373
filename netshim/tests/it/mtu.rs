//! Pod traffic over underlays with a small MTU and no ICMP. Needs root and `ip`.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use netshim::nft::PortMapping;
use netshim::service::{Backend, Service, Table};
use netshim::{Count, DropReason};

use crate::support::*;

/// Transfers data between two pods over a path of this MTU, and returns the underlay bytes per
/// payload byte.
fn cost(mtu: u16, ipv6: bool) -> f64 {
    const BYTES: usize = 10_000_000;
    let mut net = RoutedNetwork::new(&[Options::default(); 2], mtu, ipv6);
    let (a, b) = (net.0.nodes[0].pod(), net.0.nodes[1].pod());
    let to = both(b.addr);
    // The underlay MTU that full-size pod packets need.
    let needs = MTU + if ipv6 { 84 } else { 64 };
    let narrow = if mtu < needs { vec![Some(mtu)] } else { vec![] };
    let known = |net: &RoutedNetwork, n: usize| {
        let paths = net.0.nodes[n].overlay().narrow_paths();
        paths.into_iter().map(|(_, mtu)| mtu).collect::<Vec<_>>()
    };
    let first_s = transfer(&a.netns, &b.netns, to[0], BYTES);
    // The search may take longer than the bytes.
    eventually("the path is known", || (0..2).all(|n| known(&net, n) == narrow));
    let sent = |net: &RoutedNetwork| net.0.nodes[0].overlay().stats().count(Count::UdpTxBytes);
    let (before, start) = (sent(&net), Instant::now());
    transfer(&a.netns, &b.netns, to[0], BYTES);
    let (cost, second_s) =
        ((sent(&net) - before) as f64 / BYTES as f64, start.elapsed().as_secs_f64());
    println!("{mtu}: {first_s:.2} s, then {second_s:.2} s, {cost:.3} bytes a byte");
    transfer(&a.netns, &b.netns, to[1], 1_000_000);
    for (source, to) in both(a.addr).into_iter().zip(to) {
        echo(&a.netns, source, &b.netns, to);
    }
    for (n, node) in net.0.nodes.iter().enumerate() {
        assert_eq!(known(&net, n), narrow);
        for why in [DropReason::TooBig, DropReason::Incomplete, DropReason::UnderlayMtu] {
            assert_eq!(node.overlay().stats().drops(why), 0, "{why:?}");
        }
    }
    cost
}

#[test]
fn each_path_is_filled_whatever_its_mtu() {
    if skip("each_path_is_filled_whatever_its_mtu") {
        return;
    }
    let usual = cost(1_500, false);
    for mtu in [1_450, 1_340, 1_280] {
        let cost = cost(mtu, false);
        assert!(cost < usual * 1.03, "{cost} over {mtu}, {usual} over 1500");
    }
}

#[test]
fn an_ipv6_underlay_of_the_least_mtu_is_filled() {
    if skip("an_ipv6_underlay_of_the_least_mtu_is_filled") {
        return;
    }
    let usual = cost(1_500, true);
    let cost = cost(1_280, true);
    assert!(cost < usual * 1.03, "{cost} over 1280, {usual} over 1500");
}

#[test]
fn a_path_below_the_minimum_ipv6_mtu_is_reported() {
    if skip("a_path_below_the_minimum_ipv6_mtu_is_reported") {
        return;
    }
    let mut net = RoutedNetwork::new(&[Options::default(); 2], 1_200, false);
    let (a, b) = (net.0.nodes[0].pod(), net.0.nodes[1].pod());
    let (server, thread) = udp_echo(&b.netns, b.addr.ip4);
    let source = a.addr.ip4;
    inside(&a.netns, move || {
        let socket = udp(source);
        socket.send_to(b"end", server).unwrap();
        socket.recv(&mut [0; 9]).unwrap();
    });
    thread.join().unwrap();
    let known = || net.0.nodes[0].overlay().narrow_paths();
    eventually("it is known", || known() == [("n1".into(), None)]);
    // The link's MTU is raised again.
    net.set_mtu(1_280);
    eventually("so is that", || {
        transfer(&a.netns, &b.netns, b.addr.ip4.into(), 1_000_000);
        known() == [("n1".into(), Some(1_280))]
    });
}

#[test]
fn a_connection_goes_on_while_its_path_shrinks_and_grows() {
    const CHUNK: usize = 2_000_000;
    if skip("a_connection_goes_on_while_its_path_shrinks_and_grows") {
        return;
    }
    let mut net = RoutedNetwork::new(&[Options::default(); 2], 1_500, false);
    let (a, b) = (net.0.nodes[0].pod(), net.0.nodes[1].pod());
    let address = b.addr.ip4;
    let listener = inside(&b.netns, move || TcpListener::bind((address, 0)).unwrap());
    let to = listener.local_addr().unwrap();
    let mut sender = inside(&a.netns, move || TcpStream::connect(to).unwrap());
    let (mut receiver, _) = listener.accept().unwrap();
    receiver.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let mut cross = || {
        let start = Instant::now();
        std::thread::scope(|scope| {
            scope.spawn(|| sender.write_all(&[7; CHUNK]).unwrap());
            receiver.read_exact(&mut vec![0; CHUNK]).unwrap();
        });
        start.elapsed()
    };
    cross();
    net.set_mtu(1_280);
    let took = cross();
    println!("{took:?} as the path shrinks");
    let known = || net.0.nodes[0].overlay().narrow_paths();
    eventually("the new size is known", || known() == [("n1".into(), Some(1_280))]);
    net.set_mtu(1_500);
    let start = Instant::now();
    while !known().is_empty() {
        cross();
        std::thread::sleep(Duration::from_millis(100));
        assert!(start.elapsed() < Duration::from_secs(60), "the path grew");
    }
}

/// Bytes that a server sends to a client.
fn download(
    server: &OwnedFd,
    at: SocketAddr,
    client: &OwnedFd,
    to: SocketAddr,
) -> std::io::Result<usize> {
    const BYTES: usize = 1_000_000;
    let listener = inside(server, move || TcpListener::bind(at).unwrap());
    let serve = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        stream.set_write_timeout(Some(Duration::from_secs(5))).unwrap();
        let _ = stream.write_all(&vec![7; BYTES]);
    });
    let got = inside(client, move || {
        let mut stream = TcpStream::connect_timeout(&to, Duration::from_secs(5))?;
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        let mut got = Vec::new();
        stream.read_to_end(&mut got)?;
        Ok(got.len())
    });
    serve.join().unwrap();
    got.inspect(|got| assert_eq!(*got, BYTES))
}

/// The node's egress link has an MTU of 1,280. All other links have 1,500, and no ICMP arrives.
#[test]
fn external_connections_respect_the_nodes_egress_mtu() {
    if skip("external_connections_respect_the_nodes_egress_mtu") {
        return;
    }
    let mut net = RoutedNetwork::new(&[Options::default(); 1], 1_280, false);
    let pod = net.0.nodes[0].pod();
    let outside = Space::new();
    let router = &net.0.switch;
    router.ip(&format!("link add out type veth peer name u0 netns {}", outside.tid));
    router.ip("addr add 10.97.0.1/24 dev out");
    router.ip("link set out up");
    outside.ip("addr add 10.97.0.2/24 dev u0");
    outside.ip("link set u0 up");
    outside.ip("route add default via 10.97.0.1");
    let world = outside.run(|| std::fs::File::open("/proc/thread-self/ns/net").unwrap().into());

    let node = &net.0.nodes[0];
    node.space.ip("link set u0 mtu 1280");
    let service = Ipv4Addr::new(100, 124, 0, 7);
    let published =
        PortMapping { tcp: true, port: 8_080, end_port: 8_080, address: None, to: (service, 80) };
    node.space.run(move || {
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").unwrap();
        netshim::nft::apply(&[published]).unwrap();
    });
    node.overlay().set_egress(true);
    node.overlay().settle();
    let backends = [Backend::new(pod.addr.ip4, true)].into();
    let services = [(service, Service { backends, ..Service::default() })].into();
    node.overlay().set_services(Table { services, ..Table::default() });
    node.overlay().settle();

    let server = SocketAddr::from(([10, 97, 0, 2], 80));
    download(&world, server, &pod.netns, server).expect("a pod fetches from the world");
    let replica = SocketAddr::from((pod.addr.ip4, 80));
    let port = SocketAddr::from(([10, 98, 1, 2], 8_080));
    download(&pod.netns, replica, &world, port).expect("the world fetches from a published port");
}

const JUMBO: u16 = 8_900;

/// Two nodes whose own links carry jumbo frames, with a router that carries `mtu`.
fn jumbo_network(options: [Options; 2], mtu: u16) -> (RoutedNetwork, Pod, Pod) {
    let mut net = RoutedNetwork::new(&options, mtu, false);
    net.0.nodes.iter().for_each(|node| node.space.ip("link set u0 mtu 9000"));
    let (a, b) = (net.0.nodes[0].pod(), net.0.nodes[1].pod());
    (net, a, b)
}

fn talk_both_ways(a: &Pod, b: &Pod) {
    for (from, to) in [(a, b), (b, a)] {
        for (source, addr) in both(from.addr).into_iter().zip(both(to.addr)) {
            transfer(&from.netns, &to.netns, addr, 3_000_000);
            echo(&from.netns, source, &to.netns, addr);
        }
    }
}

#[test]
fn jumbo_frames_fill_a_wide_path_and_cross_a_narrow_one() {
    if skip("jumbo_frames_fill_a_wide_path_and_cross_a_narrow_one") {
        return;
    }
    let (net, a, b) = jumbo_network([Options { mtu: JUMBO, ..Options::default() }; 2], 9_000);
    let overlay = net.0.nodes[0].overlay();
    talk_both_ways(&a, &b);
    let before = overlay.stats().count(Count::UdpTxDatagrams);
    transfer(&a.netns, &b.netns, b.addr.ip4.into(), 9_000_000);
    let datagrams = overlay.stats().count(Count::UdpTxDatagrams) - before;
    assert!(datagrams < 1_500, "{datagrams}");
    net.set_mtu(1_500);
    for (n, (from, to)) in [(&a, &b), (&b, &a)].into_iter().enumerate() {
        eventually("the narrow path is known", || {
            transfer(&from.netns, &to.netns, to.addr.ip4.into(), 100_000);
            net.0.nodes[n].overlay().narrow_paths().iter().any(|(_, mtu)| *mtu == Some(1_500))
        });
    }
    talk_both_ways(&a, &b);
}

#[test]
fn pods_with_and_without_jumbo_frames_talk_and_keep_their_mtu() {
    if skip("pods_with_and_without_jumbo_frames_talk_and_keep_their_mtu") {
        return;
    }
    let jumbo = Options { mtu: JUMBO, ..Options::default() };
    let (mut net, a, b) = jumbo_network([jumbo, Options::default()], 9_000);
    talk_both_ways(&a, &b);
    let neighbour = net.0.nodes[0].pod();
    net.0.nodes[0].overlay().set_mtu(MTU).unwrap();
    let later = net.0.nodes[0].pod();
    assert!(inside(&later.netns, || ip_output("link show eth0")).contains("mtu 1400"));
    for other in [&b, &neighbour, &later] {
        talk_both_ways(&a, other);
    }
}
