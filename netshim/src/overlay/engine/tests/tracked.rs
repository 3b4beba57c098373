//! The connection table as packets meet it: policy's entries, shares, and the table of release 0.5.

use limits::Limit;

use super::*;
use crate::gauges::Owner;
use crate::policy::{AllowList, Rules, Sides};

const OUTSIDE: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 9);
const NEIGHBOUR: (End, Ipv4Addr) = (End::Pod(PodId(3)), Ipv4Addr::new(100, 64, 1, 3));
/// Half of the table of a machine with [`MEMORY_BYTES`].
const SHARE: u16 = 16_384;

fn datagram(from: (Ipv4Addr, u16), to: (Ipv4Addr, u16)) -> Vec<u8> {
    let ports = [from.1, to.1, 8, 0].map(u16::to_be_bytes).concat();
    ipv4(from.0, to.0, PROTOCOL_UDP, &ports)
}

impl World {
    fn with_neighbour() -> Self {
        let mut world = Self::connect(Self::with(true, true));
        let ip6 = "fd00:1:2:0:0:1:0:103".parse().unwrap();
        world.engines[0].path.pods.insert(PodAddr { ip4: NEIGHBOUR.1, ip6 }).unwrap();
        world.serve();
        world
    }

    /// Whether a packet comes out unchanged in its length, at either node.
    fn carries(&mut self, at: usize, from: End, packet: &[u8]) -> bool {
        self.sends(at, from, VnetHdr::default(), packet);
        self.settle();
        let written = self.ports.iter_mut().flat_map(|ports| std::mem::take(&mut ports.written));
        written.filter(|(_, _, bytes)| bytes.len() == packet.len()).count() == 1
    }

    /// Node 1's pod admits nobody. The other pods are known too.
    fn isolate(&mut self, others: &[Ipv4Addr]) {
        let closed = Sides { from: Some(Arc::new(AllowList::default())), to: None };
        let pods = others.iter().map(|ip| (*ip, 1)).chain([(pod4(1), 0)]).collect();
        let rules = Rules { pods, apps: vec![closed, Sides::default()].into(), ..Rules::default() };
        for at in 0..2 {
            self.engines[at]
                .change(&mut self.ports[at], |it| it.set_rules(self.now_us, rules.clone()));
        }
    }
}

#[test]
fn a_policy_admits_the_replies_to_any_number_of_requests() {
    let mut world = World::with_neighbour();
    world.isolate(&[pod4(2)]);
    let server = (pod4(2), 53);
    for port in 1..20_000 {
        assert!(world.carries(0, POD, &datagram((pod4(1), port), server)));
        assert!(world.carries(1, POD, &datagram(server, (pod4(1), port))), "{port}");
    }
    assert!(!world.carries(1, POD, &datagram(server, (pod4(1), 20_000))));
    // Replies do not prolong their own right.
    for expected in [true, false] {
        world.run(100_000_000);
        assert_eq!(world.carries(1, POD, &datagram(server, (pod4(1), 19_999))), expected);
    }
}

#[test]
fn the_next_pod_with_an_address_inherits_no_entries() {
    let (mut world, client) = (World::with_neighbour(), (pod4(1), 4_000));
    world.isolate(&[pod4(2)]);
    assert!(world.carries(0, POD, &datagram(client, (pod4(2), 53))));
    world.isolate(&[pod4(2)]);
    assert!(world.carries(1, POD, &datagram((pod4(2), 53), client)));
    world.isolate(&[]);
    world.isolate(&[pod4(2)]);
    assert!(!world.carries(1, POD, &datagram((pod4(2), 53), client)));

    for to in [(FRONT, 80), (OUTSIDE, 80)] {
        assert!(world.carries(0, POD, &segment(client, to, SYN, 0)));
    }
    assert_eq!(world.engines[0].flows.lock(0).connections.len(), 2);
    world.engines[0]
        .change(&mut world.ports[0], |it| _ = it.remove_pod(world.now_us, pod4(1).into()));
    assert_eq!(world.engines[0].flows.lock(0).connections.len(), 0);
}

#[test]
fn a_pod_that_fills_its_share_is_refused_alone_until_it_closes_some() {
    for (limit, to, count) in
        [(Limit::Connections, (FRONT, 80), SHARE), (Limit::Conntrack, (OUTSIDE, 80), 512)]
    {
        let mut world = World::with_neighbour();
        world.engines[0].flows.lock(0).connections.set_conntrack_max(1_024);
        let mut connects = |(end, ip), port| {
            let (at, from, server) =
                if to.0 == FRONT { (1, POD, (pod4(2), 80)) } else { (0, End::Host, to) };
            world.carries(0, end, &segment((ip, port), to, SYN, 0))
                && world.carries(at, from, &segment(server, (ip, port), SYN | ACK, 0))
                && world.carries(0, end, &segment((ip, port), to, ACK, 0))
        };
        assert_eq!((0..).find(|port| !connects((POD, pod4(1)), *port)), Some(count));
        assert!(connects(NEIGHBOUR, 1));
        assert_eq!(world.drops(0, DropReason::FlowsFull), 1);
        assert_eq!(world.counters[0].limit(limit).owner(), Some(Owner::Pod(pod4(1))));
        for port in 0..3 {
            assert!(world.carries(0, POD, &segment((pod4(1), port), to, RST, 0)));
        }
        assert!(world.carries(0, POD, &segment((pod4(1), 60_000), to, SYN, 0)));
    }
}

#[test]
fn vanished_clients_expire_on_the_entry_node_and_on_the_replicas() {
    let mut world = World::with_neighbour();
    for port in 0..SHARE {
        assert!(world.carries(0, End::Host, &segment((OUTSIDE, port), (FRONT, 80), SYN, 0)));
        assert!(world.carries(1, POD, &segment((pod4(2), 80), (OUTSIDE, port), SYN | ACK, 0)));
    }
    let owners = [0, 1].map(|at| world.counters[at].limit(Limit::Handshakes).owner());
    assert_eq!(owners, [FRONT, pod4(2)].map(|ip| Some(Owner::Port((ip, 80)))));
    world.run(32_000_000);
    assert_eq!(world.engines.each_mut().map(|it| it.flows.lock(0).connections.len()), [0, 0]);
}

#[test]
fn the_table_of_release_0_5_is_probed_and_only_its_live_connections_stay() {
    let mut world = World::with_neighbour();
    // Outside clients have entered at node 1, and a pod there has a connection too.
    let record = |kind: [u8; 2], front: (Ipv4Addr, u16), client: (Ipv4Addr, u16)| {
        let places = [front, client, (pod4(2), 80)];
        let places = places.map(|(ip, port)| [&ip.octets()[..], &port.to_be_bytes()].concat());
        [&kind[..], &[PROTOCOL_TCP, 1], &places.concat(), &[0; 10]].concat()
    };
    let entered = (0..1_000).flat_map(|port| record([2, 0], (FRONT, 80), (OUTSIDE, port)));
    let entered = Vec::from_iter(entered.chain(record([1, 2], (FRONT, 80), (pod4(1), 7))));
    let gateway = (Ipv4Addr::new(100, 64, 1, 1), 0);
    let arrived =
        Vec::from_iter((0..1_000).flat_map(|port| record([3, 0], gateway, (OUTSIDE, port))));
    world.engines[0].flows.lock(0).restore(world.now_us, 0, &entered);
    world.engines[1].flows.lock(0).restore(world.now_us, 0, &arrived);
    world.run(7_000_000);
    // Each pod answers as a kernel would that has only the connections from port 7.
    for at in 0..2 {
        for (to, _, probe) in std::mem::take(&mut world.ports[at].written) {
            let inner = Inner::parse(&probe).unwrap();
            let (from, own) = crate::service::places(&inner).unwrap();
            let answer = match from.1 == 7 || own.1 == 7 {
                true => segment(own, from, ACK, 0),
                false => crate::forwarding::reset::answer(&inner, &probe).unwrap().to_vec(),
            };
            world.sends(at, to, VnetHdr::default(), &answer);
        }
    }
    world.settle();
    let sent_out = world.ports[0].written.iter().filter(|(to, ..)| *to == End::Host);
    assert!(sent_out.map(|(_, _, packet)| packet[33]).all(|flags| flags == ACK), "no reset");
    world.run(3_600_000_000);
    world.ports.iter_mut().for_each(|ports| ports.written.clear());
    assert_eq!(world.engines.each_mut().map(|it| it.flows.lock(0).connections.len()), [2, 1]);
    for client in [(OUTSIDE, 7), (pod4(1), 7)] {
        world.pod_sends(1, VnetHdr::default(), &segment((pod4(2), 80), client, ACK, 5));
        world.settle();
        assert_eq!(world.came_out(0).1.source, FRONT);
    }
}

#[test]
fn a_pod_that_floods_the_name_server_or_causes_errors_uses_only_its_own_rate() {
    let mut world = World::with_neighbour();
    let query = |ip| datagram((ip, 4_000), (RESOLVER, 53));
    let answered = (0..5_000).filter(|_| world.carries(0, POD, &query(pod4(1))));
    assert_eq!(answered.count(), QUERIES_BURST as usize);
    assert!(world.carries(0, NEIGHBOUR.0, &query(NEIGHBOUR.1)));
    assert_eq!(world.counters[0].limit(Limit::DnsRate).owner(), Some(Owner::Pod(pod4(1))));
    world.run(1_000);
    assert!(world.carries(0, POD, &query(pod4(1))));

    let stray = |ip| datagram((ip, 4_000), (Ipv4Addr::new(100, 64, 1, 99), 9));
    (0..100).for_each(|_| world.pod_sends(0, VnetHdr::default(), &stray(pod4(1))));
    world.sends(0, NEIGHBOUR.0, VnetHdr::default(), &stray(NEIGHBOUR.1));
    assert_eq!(world.ports[0].written.len(), icmp::ERRORS_BURST as usize + 1);
}

#[test]
fn a_flood_before_a_session_displaces_only_its_own_packets() {
    let mut world = World::new(true);
    let node = Ipv4Addr::new(100, 64, 1, 1);
    world.sends(0, End::Host, VnetHdr::default(), &udp(node, pod4(2), b"first"));
    let flood = udp(pod4(1), Ipv4Addr::new(100, 64, 2, 1), b"flood");
    (0..1_000).for_each(|_| world.pod_sends(0, VnetHdr::default(), &flood));
    assert!(arrived(&mut world)[0].ends_with(b"first"));
}

#[test]
fn a_reply_for_an_entry_node_that_is_not_known_yet_does_not_leave_through_the_host() {
    let (mut world, client) = (World::with_neighbour(), (OUTSIDE, 4_000));
    assert!(world.carries(0, End::Host, &segment(client, (FRONT, 80), SYN, 0)));
    let own = OwnPrefixes {
        range4: OVERLAY4,
        machine: underlay(2).ip(),
        prefix4: OVERLAY4.node(2),
        prefix6: node6(2),
        overlay6: "fd00:1:2::/48".parse().unwrap(),
        egress: true,
    };
    world.engines[1].path.routes = Routes::new(own, &[]).into();
    assert!(!world.carries(1, POD, &segment((pod4(2), 80), client, SYN | ACK, 0)));
    assert_eq!(world.drops(1, DropReason::NoPeer), 1);
}

#[test]
fn a_pod_that_may_call_nobody_answers_a_datagram_that_the_host_forwards_to_it() {
    let mut world = World::with_neighbour();
    let silent = Sides { from: None, to: Some(Arc::new(AllowList::default())) };
    let rules =
        Rules { pods: [(pod4(1), 0)].into(), apps: vec![silent].into(), ..Rules::default() };
    world.engines[0].change(&mut world.ports[0], |it| it.set_rules(world.now_us, rules));
    let (client, server) = ((OUTSIDE, 4_000), (pod4(1), 53));
    assert!(!world.carries(0, POD, &datagram(server, client)));
    assert!(world.carries(0, End::Host, &datagram(client, server)));
    assert!(world.carries(0, POD, &datagram(server, client)));
}
