//! Whole overlays between network namespaces, on the real kernel. Needs root and `ip`.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::OwnedFd;
use std::sync::mpsc;
use std::time::Duration;

use netshim::DropReason;
use netshim::addr::{OVERLAY4, Prefix6};
use netshim::ipam;
use netshim::overlay::Gso;
use netshim::podnet::{self, HostConfig};
use netshim::policy::{AllowList, Rules, Sides};
use netshim::service::Backend;
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};

mod connections;
mod host;
mod restarts;
mod workers;

use crate::support::{self, *};

/// ICMP echoes by an unprivileged ping socket, until one is answered.
fn ping(from: &OwnedFd, to: IpAddr) -> bool {
    inside(from, move || {
        let (family, protocol, request, reply) = match to {
            IpAddr::V4(_) => (AddressFamily::Inet, SockProtocol::Icmp, 8, 0),
            IpAddr::V6(_) => (AddressFamily::Inet6, SockProtocol::IcmpV6, 128, 129),
        };
        let fd = socket(family, SockType::Datagram, SockFlag::SOCK_CLOEXEC, protocol).unwrap();
        let socket = UdpSocket::from(fd);
        socket.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
        socket.connect((to, 0)).unwrap();
        let mut buf = [0; 100];
        // A peer that does not know the other yet answers only its second handshake, 5 s after the
        // first.
        (0..3).any(|_| {
            socket.send(&[request, 0, 0, 0, 0, 0, 0, 1, 1, 2, 3]).unwrap();
            matches!(socket.recv(&mut buf), Ok(len) if len == 11 && buf[0] == reply && buf[8..11] == [1, 2, 3])
        })
    })
}

#[test]
fn pods_talk_across_nodes_in_both_families() {
    if skip("pods_talk_across_nodes_in_both_families") {
        return;
    }
    let mut net = Net::new(&[Options::default(); 3]);
    let pods: Vec<_> = net.nodes.iter_mut().map(Node::pod).collect();
    for (a, b) in [(0, 1), (1, 2), (2, 0)] {
        let (a, b) = (&pods[a], &pods[b]);
        for (source, to) in both(a.addr).into_iter().zip(both(b.addr)) {
            assert!(ping(&a.netns, to), "{to}");
            echo(&a.netns, source, &b.netns, to);
            transfer(&a.netns, &b.netns, to, 20_000_000);
        }
    }
    for node in &net.nodes {
        let stats = node.overlay().stats();
        assert_eq!(stats.sessions, 2);
        for why in [
            DropReason::SpoofedSource,
            DropReason::PeerSource,
            DropReason::BadOffload,
            DropReason::Unauthenticated,
            DropReason::TunFailed,
            DropReason::Malformed,
            DropReason::TooBig,
        ] {
            assert_eq!(stats.drops(why), 0, "{why:?}");
        }
    }
}

#[test]
fn every_mix_of_offloads_carries_the_same_bytes() {
    if skip("every_mix_of_offloads_carries_the_same_bytes") {
        return;
    }
    let plain = Options { offload: false, gso: Gso::Off, ..Options::default() };
    let half = Options { offload: true, gso: Gso::Off, ..Options::default() };
    let mut net = Net::new(&[Options::default(), plain, half]);
    let pods: Vec<_> = net.nodes.iter_mut().map(Node::pod).collect();
    for (a, b) in [(0, 1), (1, 0), (1, 2), (2, 1), (0, 2), (2, 0)] {
        for (source, to) in both(pods[a].addr).into_iter().zip(both(pods[b].addr)) {
            echo(&pods[a].netns, source, &pods[b].netns, to);
            transfer(&pods[a].netns, &pods[b].netns, to, 5_000_000);
        }
    }
}

#[test]
fn bursts_of_small_datagrams_arrive_whole_and_in_order() {
    const BURST: u32 = 150;
    if skip("bursts_of_small_datagrams_arrive_whole_and_in_order") {
        return;
    }
    let mut net = Net::new(&[Options::default(); 2]);
    let (a, b) = (net.nodes[0].pod(), net.nodes[1].pod());
    for (source, to) in both(a.addr).into_iter().zip(both(b.addr)) {
        assert!(ping(&a.netns, to));
        let receiver = inside(&b.netns, move || udp(to));
        let target = receiver.local_addr().unwrap();
        inside(&a.netns, move || {
            let socket = udp(source);
            for n in 0..BURST {
                let mut datagram = [n as u8; 64];
                datagram[..4].copy_from_slice(&n.to_le_bytes());
                // One of another size in between ends what is joined.
                let len = if n % 50 == 49 { 20 } else { 64 };
                socket.send_to(&datagram[..len], target).unwrap();
            }
        });
        let mut buf = [0; 2_000];
        for n in 0..BURST {
            let len = receiver.recv(&mut buf).unwrap();
            assert_eq!(len, if n % 50 == 49 { 20 } else { 64 }, "datagram {n}");
            assert_eq!(buf[..4], n.to_le_bytes());
            assert!(buf[4..len].iter().all(|byte| *byte == n as u8));
        }
    }
}

#[test]
fn pods_of_one_node_talk_without_the_wire() {
    if skip("pods_of_one_node_talk_without_the_wire") {
        return;
    }
    let mut net = Net::new(&[Options::default()]);
    let (a, b) = (net.nodes[0].pod(), net.nodes[0].pod());
    for (source, to) in both(a.addr).into_iter().zip(both(b.addr)) {
        assert!(ping(&a.netns, to));
        echo(&a.netns, source, &b.netns, to);
        transfer(&a.netns, &b.netns, to, 50_000_000);
    }
    assert_eq!(net.nodes[0].overlay().stats().count(netshim::Count::UdpTxDatagrams), 0);
}

#[test]
fn hosts_reach_pods_here_and_there() {
    if skip("hosts_reach_pods_here_and_there") {
        return;
    }
    let mut net = Net::new(&[Options::default(); 2]);
    let (here, there) = (net.nodes[0].pod(), net.nodes[1].pod());
    let host = net.nodes[0].space.run(current_netns);
    for (n, source) in gateway(&net.nodes[0]).into_iter().enumerate() {
        for pod in [&here, &there] {
            let to = both(pod.addr)[n];
            echo(&host, source, &pod.netns, to);
            transfer(&host, &pod.netns, to, 5_000_000);
            // Pods cannot connect to the host, regardless of the host's firewall.
            let service = inside(&host, move || TcpListener::bind((source, 0)).unwrap());
            let asked = service.local_addr().unwrap();
            let connect = move || TcpStream::connect_timeout(&asked, Duration::from_secs(3));
            inside(&pod.netns, connect).unwrap_err();
        }
        assert!(ping(&there.netns, source), "a pod pings another node");
        assert!(ping(&there.netns, gateway(&net.nodes[1])[n]), "a pod pings its own");
    }
}

fn current_netns() -> OwnedFd {
    std::fs::File::open("/proc/thread-self/ns/net").unwrap().into()
}

#[test]
fn a_wrong_flock_key_gets_silence() {
    if skip("a_wrong_flock_key_gets_silence") {
        return;
    }
    let stranger = Options { psk: 2, ..Options::default() };
    let mut net = Net::new(&[Options::default(), stranger]);
    let (a, b) = (net.nodes[0].pod(), net.nodes[1].pod());
    let to = SocketAddr::new(a.addr.ip4.into(), 9);
    let source = b.addr.ip4;
    inside(&b.netns, move || udp(source).send_to(b"x", to)).unwrap();
    eventually("the stranger's handshakes are refused", || {
        net.nodes[0].overlay().stats().drops(DropReason::BadHandshake) >= 3
    });
    let stats = net.nodes[0].overlay().stats();
    assert_eq!(stats.count(netshim::Count::UdpTxDatagrams), 0, "not a byte in answer");
    assert_eq!(stats.sessions, 0);
}

#[test]
fn a_pod_cannot_send_as_another() {
    if skip("a_pod_cannot_send_as_another") {
        return;
    }
    let mut net = Net::new(&[Options::default(); 2]);
    let (a, neighbour, b) = (net.nodes[0].pod(), net.nodes[0].pod(), net.nodes[1].pod());
    for (n, forged) in both(neighbour.addr).into_iter().chain(both(b.addr)).enumerate() {
        let to = SocketAddr::new(both(b.addr)[n % 2], 9);
        inside(&a.netns, move || {
            let len = if forged.is_ipv4() { 32 } else { 128 };
            let nodad = if forged.is_ipv4() { "" } else { "nodad" };
            ip(&format!("addr add {forged}/{len} dev lo {nodad}"));
            udp(forged).send_to(b"forged", to).unwrap();
        });
    }
    let overlay = net.nodes[0].overlay();
    // The two that forge the destination itself never leave the pod.
    eventually("forged packets are counted", || {
        overlay.stats().drops(DropReason::SpoofedSource) >= 2
    });
    assert_eq!(overlay.stats().count(netshim::Count::UdpTxDatagrams), 0);
}

#[test]
fn nothing_readable_is_on_the_wire() {
    if skip("nothing_readable_is_on_the_wire") {
        return;
    }
    let mut net = Net::new(&[Options::default(); 2]);
    let (a, b) = (net.nodes[0].pod(), net.nodes[1].pod());
    let mut sniffer = net.switch.run(|| {
        let fd = socket(
            AddressFamily::Packet,
            SockType::Raw,
            SockFlag::SOCK_NONBLOCK,
            SockProtocol::EthAll,
        );
        std::fs::File::from(fd.unwrap())
    });
    let secret = b"a secret of forty bytes that pods exchange";
    let (server, thread) = udp_echo(&b.netns, b.addr.ip4);
    let source = a.addr.ip4;
    inside(&a.netns, move || {
        let socket = udp(source);
        let mut buf = [0; 100];
        for message in [&secret[..], b"end"] {
            socket.send_to(message, server).unwrap();
            socket.recv(&mut buf).unwrap();
        }
    });
    thread.join().unwrap();
    let (mut frames, mut buf) = (0, [0; 70_000]);
    while let Ok(len) = sniffer.read(&mut buf) {
        frames += 1;
        assert!(!buf[..len].windows(8).any(|w| w == &secret[..8]));
        assert!(
            !buf[..len].windows(8).any(|w| w[..4] == source.octets()),
            "no inner address either"
        );
    }
    assert!(frames >= 6, "{frames} frames seen");
}

#[test]
fn unreachable_destinations_fail_fast() {
    if skip("unreachable_destinations_fail_fast") {
        return;
    }
    let mut net = Net::new(&[Options::default(); 2]);
    let (a, gone) = (net.nodes[0].pod(), net.nodes[1].pod());
    net.nodes[1].overlay().remove_pod(gone.addr.ip4);
    net.nodes[1].overlay().settle();
    for (n, missing) in both(gone.addr).into_iter().enumerate() {
        let nowhere: IpAddr = ["100.127.0.9", "fd99::1"][n].parse().unwrap();
        for to in [missing, nowhere] {
            let error = inside(&a.netns, move || {
                TcpStream::connect_timeout(&SocketAddr::new(to, 80), Duration::from_secs(5))
                    .unwrap_err()
            });
            // ECONNREFUSED, EHOSTUNREACH, ENETUNREACH or EACCES; what matters is that it is not a
            // timeout.
            assert_ne!(error.kind(), std::io::ErrorKind::TimedOut, "{to}");
        }
    }
    let dropped = net.nodes[1].overlay().stats().drops(DropReason::NoPod);
    assert!(dropped >= 2, "{dropped}");
}

#[test]
fn a_restart_keeps_the_pods() {
    if skip("a_restart_keeps_the_pods") {
        return;
    }
    let mut net = Net::new(&[Options::default(); 2]);
    let (a, b) = (net.nodes[0].pod(), net.nodes[1].pod());
    let (server, thread) = udp_echo(&b.netns, b.addr.ip4);
    let source = a.addr.ip4;
    let talk = move || {
        let socket = udp(source);
        socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
        let mut buf = [0; 100];
        (0..25).find(|_| socket.send_to(b"hello", server).is_ok() && socket.recv(&mut buf).is_ok())
    };
    assert!(inside(&a.netns, talk).is_some());

    // A TCP connection that lives through it.
    let (tell, told) = mpsc::channel();
    let address = b.addr.ip4;
    let tcp = spawn_inside(&b.netns, move || {
        let listener = TcpListener::bind((address, 0)).unwrap();
        tell.send(listener.local_addr().unwrap()).unwrap();
        let (mut stream, _) = listener.accept().unwrap();
        let mut buf = [0; 4];
        stream.read_exact(&mut buf).unwrap();
        stream.read_exact(&mut buf).unwrap();
        buf
    });
    let to = told.recv().unwrap();
    let mut stream = inside(&a.netns, move || TcpStream::connect(to).unwrap());
    stream.write_all(b"1234").unwrap();

    // The agent of node 1 dies: only the shim's duplicate of the TUN is left.
    drop(net.nodes[1].overlay.take());
    net.nodes[1].start();
    net.nodes[1].connect(&b, false);
    net.introduce();

    let tries = inside(&a.netns, talk).expect("the pod is reached again");
    assert!(tries <= 10, "after {tries} lost");
    stream.write_all(b"5678").unwrap();
    assert_eq!(&tcp.join().unwrap(), b"5678");
    inside(&a.netns, move || udp(source).send_to(b"end", server)).unwrap();
    thread.join().unwrap();
}

#[test]
fn garbage_on_the_socket_stops_nothing() {
    if skip("garbage_on_the_socket_stops_nothing") {
        return;
    }
    let mut net = Net::new(&[Options::default(); 2]);
    let (a, b) = (net.nodes[0].pod(), net.nodes[1].pod());
    assert!(ping(&a.netns, b.addr.ip4.into()));
    let target = SocketAddr::new(net.nodes[1].underlay.into(), 7_700);
    let flood = net.nodes[0].space.run(move || {
        let socket = UdpSocket::bind("10.99.0.1:0").unwrap();
        let mut bytes: Vec<u8> =
            (0..65_000u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
        let mut sent = 0u64;
        for round in 0..200 {
            for (kind, len) in [
                (0, 0),
                (4, 1),
                (4, 36),
                (1, 153),
                (2, 93),
                (3, 52),
                (4, 1_400),
                (9, 1_400),
                (4, 65_000),
            ] {
                bytes[..4].copy_from_slice(&[kind, 1, 0, 0]);
                bytes[4] = round as u8;
                sent += u64::from(socket.send_to(&bytes[..len], target).is_ok());
            }
        }
        sent
    });
    assert!(ping(&a.netns, b.addr.ip4.into()));
    transfer(&a.netns, &b.netns, b.addr.ip6.into(), 5_000_000);
    let stats = net.nodes[1].overlay().stats();
    let dropped: u64 = [
        DropReason::OuterMalformed,
        DropReason::UnknownSession,
        DropReason::BadHandshake,
        DropReason::Unauthenticated,
    ]
    .iter()
    .map(|why| stats.drops(*why))
    .sum();
    assert!(dropped > flood / 2, "{dropped} of {flood} seen");
    assert_eq!(stats.count(netshim::Count::Handshakes), 1);
}

#[test]
fn a_pods_flood_leaves_its_neighbours_alone() {
    if skip("a_pods_flood_leaves_its_neighbours_alone") {
        return;
    }
    let mut net = Net::new(&[Options::default(); 2]);
    let (loud, quiet, b) = (net.nodes[0].pod(), net.nodes[0].pod(), net.nodes[1].pod());
    assert!(ping(&quiet.netns, b.addr.ip4.into()));
    let (stop, stopped) = mpsc::channel::<()>();
    let source = loud.addr.ip4;
    let flood = spawn_inside(&loud.netns, move || {
        let socket = udp(source);
        socket.set_broadcast(true).unwrap();
        let mut sent = 0u64;
        while stopped.try_recv() == Err(mpsc::TryRecvError::Empty) {
            for to in ["224.0.0.251:5353", "255.255.255.255:9", "100.64.1.200:9", "100.100.1.1:9"] {
                sent += u64::from(socket.send_to(&[0; 64], to).is_ok());
            }
        }
        sent
    });
    let overlay = net.nodes[0].overlay();
    eventually("the flood flows", || overlay.stats().drops(DropReason::Martian) > 1_000);
    for _ in 0..50 {
        assert!(ping(&quiet.netns, b.addr.ip4.into()));
    }
    drop(stop);
    assert!(flood.join().unwrap() > 1_000);
    let stats = overlay.stats();
    assert!(stats.drops(DropReason::NoPod) > 0 && stats.drops(DropReason::NoPeer) > 0);
}

#[test]
fn an_ipv6_socket_serves_both_families() {
    if skip("an_ipv6_socket_serves_both_families") {
        return;
    }
    let mut net = Net::new(&[Options::default(); 2]);
    let (a, b) = (net.nodes[0].pod(), net.nodes[1].pod());
    // Node 1 listens on the unspecified IPv6 address, and its peers still know it by IPv4.
    drop(net.nodes[1].overlay.take());
    net.nodes[1].bind = Some("[::]:7700".parse().unwrap());
    net.nodes[1].start();
    net.nodes[1].connect(&b, false);
    net.introduce();
    assert!(ping(&b.netns, a.addr.ip4.into()));
    transfer(&a.netns, &b.netns, b.addr.ip4.into(), 5_000_000);
    transfer(&b.netns, &a.netns, a.addr.ip6.into(), 5_000_000);
}

#[test]
fn a_narrow_link_of_the_machine_costs_no_packet() {
    if skip("a_narrow_link_of_the_machine_costs_no_packet") {
        return;
    }
    let mut net = Net::new(&[Options::default(); 2]);
    let (a, b) = (net.nodes[0].pod(), net.nodes[1].pod());
    for node in &net.nodes {
        node.space.ip("link set u0 mtu 1400");
    }
    for to in both(b.addr) {
        assert!(ping(&a.netns, to), "small packets pass");
        transfer(&a.netns, &b.netns, to, 5_000_000);
    }
    let stats = net.nodes[0].overlay().stats();
    assert_eq!(stats.drops(DropReason::UnderlayMtu), 0, "only probes were refused");
    assert!(stats.gso, "it is the underlay's fault, not the offload's");
    assert_eq!(net.nodes[0].overlay().narrow_paths(), [("n1".into(), Some(1_400))]);
}

#[test]
fn pods_resolve_names_at_their_gateway() {
    use netshim::names::{Directory, SharedDirectory, directory};
    if skip("pods_resolve_names_at_their_gateway") {
        return;
    }
    let mut net = Net::new(&[Options::default()]);
    let pod = net.nodes[0].pod();
    let shelf = std::sync::Arc::new(SharedDirectory::default());
    let mut made = Directory::default();
    let replica = |n: u8| Backend { slot: n.into(), ..Backend::new([10, 0, 0, n].into(), true) };
    let web = directory::App { pods: (0..100).map(replica).collect(), ..Default::default() };
    made.apps.insert(("default".into(), "web".into()), web);
    shelf.update(|directory| *directory = made);
    let node = &net.nodes[0];
    let gateway = node.prefix4.gateway();
    // A DNS server on the host does not conflict.
    let _taken = node.space.run(|| UdpSocket::bind("0.0.0.0:53").unwrap());
    node.overlay().serve_names(gateway, node.prefix6.gateway()).unwrap();
    node.overlay().update_names(&shelf, None);
    node.overlay().settle();
    let ask = |name: &str| {
        let mut query = vec![0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        for label in name.split('.') {
            query.push(label.len() as u8);
            query.extend_from_slice(label.as_bytes());
        }
        query.extend_from_slice(&[0, 0, 1, 0, 1]);
        query
    };
    let (web, none, outside) = (ask("0.web"), ask("nobody"), ask("www.example.org"));
    let all = ask("web");
    // Images made for Docker query this address, so the reply must come from it.
    let resolver = Ipv4Addr::new(127, 0, 0, 11);
    // A pod started by an earlier build lacks the route until an agent adopts it.
    inside(&pod.netns, || {
        support::ip("route del 127.0.0.11 dev eth0 table local");
        std::fs::write("/proc/sys/net/ipv4/conf/eth0/route_localnet", "0").unwrap();
    });
    podnet::add_resolver(&pod.tun, pod.addr.ip4).unwrap();
    for at in [gateway, resolver] {
        let [web, none, outside, all] = [&web, &none, &outside, &all].map(Clone::clone);
        inside(&pod.netns, move || {
            let socket = udp(Ipv4Addr::UNSPECIFIED);
            let mut buffer = [0; 1_500];
            let mut answer = |query: &[u8]| {
                socket.send_to(query, (at, 53)).unwrap();
                let (len, from) = socket.recv_from(&mut buffer).unwrap();
                assert_eq!(from, SocketAddr::from((at, 53)));
                buffer[..len].to_vec()
            };
            assert!(answer(&web).ends_with(&[0, 4, 10, 0, 0, 0]));
            assert_eq!(answer(&none)[3] & 15, 3, "NXDOMAIN");
            // No upstream is reachable here.
            assert_eq!(answer(&outside)[3] & 15, 2, "SERVFAIL");
            assert_eq!(answer(&all)[2] & 2, 2, "too many for a datagram");
            let mut stream = TcpStream::connect((at, 53)).unwrap();
            stream.write_all(&[&[0, all.len() as u8][..], &all].concat()).unwrap();
            let mut len = [0; 2];
            stream.read_exact(&mut len).unwrap();
            let mut whole = vec![0; usize::from(u16::from_be_bytes(len))];
            stream.read_exact(&mut whole).unwrap();
            assert_eq!(whole[7], 100, "all of them by TCP");
        });
    }
    // The pod's own loopback is what it was, and nothing else answers there.
    inside(&pod.netns, move || {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let refused = TcpStream::connect((resolver, 80)).unwrap_err();
        assert_eq!(refused.kind(), std::io::ErrorKind::ConnectionRefused);
    });
    assert_eq!(node.overlay().dns_stats().questions, 8);
    if let Some(dig) = inside(&pod.netns, move || {
        let server = format!("@{gateway}");
        let out = std::process::Command::new("dig").args([&server, "+short", "7.web"]).output();
        out.ok().map(|out| String::from_utf8_lossy(&out.stdout).into_owned())
    }) {
        assert_eq!(dig, "10.0.0.7\n");
    }
}

/// Only the database's node has rules. The sender's node ignores them, as a compromised one would.
#[test]
fn the_receivers_node_keeps_its_rules_whatever_the_senders_does() {
    if support::skip("the_receivers_node_keeps_its_rules_whatever_the_senders_does") {
        return;
    }
    let mut net = Net::new(&[Options::default(); 2]);
    let (web, db) = (net.nodes[0].pod(), net.nodes[1].pod());
    let closed = Sides { from: Some(AllowList::default().into()), to: None };
    let pods = [(web.addr.ip4, 0), (db.addr.ip4, 1)].into();
    let rules = Rules { pods, apps: vec![Sides::default(), closed].into(), ..Rules::default() };
    net.nodes[1].overlay().set_rules(rules);
    net.nodes[1].overlay().settle();
    let connect = |from: &support::Pod, to: &support::Pod| {
        both(to.addr).map(|ip| {
            let listener = inside(&to.netns, move || TcpListener::bind((ip, 0)).unwrap());
            let addr = listener.local_addr().unwrap();
            inside(&from.netns, move || {
                TcpStream::connect_timeout(&addr, Duration::from_secs(2)).is_ok()
            })
        })
    };
    assert_eq!(connect(&web, &db), [false, false], "IPv4 and IPv6");
    assert!(net.nodes[1].overlay().stats().drops(DropReason::Policy) >= 2);
    assert_eq!(connect(&db, &web), [true, true], "answers pass");
}
