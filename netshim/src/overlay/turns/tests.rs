//! Busy and quiet tenants on virtual time. The node's only outputs are its pods and its host.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::ops::Range;

use super::super::engine::SendResult;
use super::super::engine::fuzz::{Pair, underlay};
use super::*;
use crate::forwarding::PodId;
use crate::gauges::Owner;
use crate::ipam::PodAddr;
use crate::service::{Backend, Service, Table};
use crate::session::Lane;
use crate::wire::{self, Inner, PROTOCOL_TCP, PROTOCOL_UDP, VnetHdr};

const MS: u64 = 1_000_000;
const READ_NS: u64 = 1_000;
/// The cost of writing a small packet, and a large one.
const WRITE_NS: [u64; 2] = [10_000, 60_000];
/// What the kernel keeps for an input.
const INPUT_PACKETS_MAX: usize = 1_000;
const QUIET_PORT: u16 = 7;
const OUTSIDE: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 9);

fn pod(node: u8, host: u8) -> Ipv4Addr {
    Ipv4Addr::new(100, 64, node, host)
}

fn tun(host: u8) -> Input {
    Input::Tun(End::Pod(PodId(host)))
}

fn packet(protocol: u8, from: Ipv4Addr, to: (Ipv4Addr, u16), len: u16) -> Vec<u8> {
    let [high, low] = len.to_be_bytes();
    let header = [0x45, 0, high, low, 0, 7, 0x40, 0, 64, protocol, 0, 0];
    let mut packet =
        [&header[..], &from.octets(), &to.0.octets(), &[9, 9], &to.1.to_be_bytes()].concat();
    packet.resize(len.into(), 0);
    packet[32..34].copy_from_slice(&[0x50, 0x10]);
    wire::fill_ipv4_checksum(&mut packet, 20);
    packet
}

/// A kernel whose calls take time.
#[derive(Default)]
struct Kernel {
    now_ns: u64,
    inputs: BTreeMap<Option<End>, VecDeque<Vec<u8>>>,
    /// When each packet for the quiet port was written.
    quiet: Vec<u64>,
    /// The time spent on writes for each address.
    spent_ns: BTreeMap<Ipv4Addr, u64>,
    /// The link's speed, and when it will have sent all that it has.
    link_ns_per_byte: u64,
    link_free_ns: u64,
    /// Bytes in the socket that never leave.
    stuck_bytes: usize,
    /// When each small datagram has crossed the link, and the bytes of all.
    crossed: Vec<u64>,
    crossed_bytes: u64,
}

impl Kernel {
    fn input(&mut self, input: Input) -> &mut VecDeque<Vec<u8>> {
        self.inputs.entry(if let Input::Tun(end) = input { Some(end) } else { None }).or_default()
    }
}

impl Inputs for Kernel {
    fn now_ns(&self) -> u64 {
        self.now_ns
    }

    fn read(&mut self, input: Input, buffer: &mut [u8]) -> Option<(usize, Origin)> {
        self.now_ns += READ_NS;
        let bytes = self.input(input).pop_front()?;
        buffer[..bytes.len()].copy_from_slice(&bytes);
        let origin = match input {
            Input::Tun(from) => Origin::Tun { from, has_header: false },
            Input::Socket => Origin::Socket { from: underlay(2), segment: bytes.len() },
        };
        Some((bytes.len(), origin))
    }
}

impl Ports for Kernel {
    fn send(&mut self, _: (Lane, SocketAddr), bytes: &[u8], segment: usize) -> SendResult {
        self.now_ns += WRITE_NS[0];
        let time_ns = bytes.len() as u64 * self.link_ns_per_byte;
        self.link_free_ns = self.link_free_ns.max(self.now_ns) + time_ns;
        self.crossed.extend((segment == 77 + wire::DATA_OVERHEAD).then_some(self.link_free_ns));
        self.crossed_bytes += bytes.len() as u64;
        SendResult::Ok
    }

    fn unsent_bytes(&mut self) -> usize {
        let waiting = self.link_free_ns.saturating_sub(self.now_ns) / self.link_ns_per_byte.max(1);
        waiting as usize + self.stuck_bytes
    }

    fn write(&mut self, _: End, _: &VnetHdr, head: &[u8], _: &[Range<usize>], _: &[u8]) -> bool {
        let cost_ns = WRITE_NS[usize::from(head.len() > 1_000)];
        self.now_ns += cost_ns;
        let (_, (to, port)) = crate::service::places(&Inner::parse(head).unwrap()).unwrap();
        self.quiet.extend((port == QUIET_PORT).then_some(self.now_ns));
        *self.spent_ns.entry(to).or_default() += cost_ns;
        true
    }

    fn offload(&self, _: End) -> bool {
        true
    }
}

/// A packet that comes to an input again and again, at this interval.
type Traffic = (Input, Vec<u8>, u64);

/// Node 1 with the pods 2 to 5, and its peer.
struct Node {
    pair: Pair,
    turns: Turns,
    kernel: Kernel,
}

impl Node {
    fn new() -> Self {
        let mut pair = Pair::with_egress(true, true);
        for host in 3..=5 {
            let ip6 = std::net::Ipv6Addr::new(0xfd00, 1, 2, 0, 0, 1, 0, host.into());
            pair.engines[0].path.pods.insert(PodAddr { ip4: pod(1, host), ip6 }).unwrap();
        }
        let kernel = Kernel { now_ns: pair.now_us * 1_000, ..Kernel::default() };
        Self { pair, turns: Turns::new(1 << 20), kernel }
    }

    fn offer(&mut self, input: Input, packet: &[u8]) {
        let bytes = if input == Input::Socket { self.pair.sealed(packet) } else { packet.to_vec() };
        if self.kernel.input(input).len() < INPUT_PACKETS_MAX {
            self.kernel.input(input).push_back(bytes);
        }
        self.turns.ready(input);
    }

    /// Runs as the overlay does. Returns the times at which the first traffic has come.
    fn run(&mut self, duration_ns: u64, traffic: &[Traffic]) -> Vec<u64> {
        let start_ns = self.kernel.now_ns;
        let (mut due_ns, mut first) = (vec![start_ns; traffic.len()], Vec::new());
        while self.kernel.now_ns < start_ns + duration_ns {
            for (n, (input, packet, every_ns)) in traffic.iter().enumerate().rev() {
                while due_ns[n] <= self.kernel.now_ns {
                    self.offer(*input, packet);
                    first.extend((n == 0).then_some(due_ns[n]));
                    due_ns[n] += every_ns;
                }
            }
            let engine = &mut self.pair.engines[0];
            self.turns.round(self.kernel.now_ns(), engine, &mut self.kernel);
            if engine.next_deadline().is_some_and(|at_us| at_us * 1_000 <= self.kernel.now_ns) {
                engine.timer(self.kernel.now_ns / 1_000, &mut self.kernel);
            }
            self.kernel.now_ns += READ_NS;
        }
        first
    }

    /// Three pods send a packet each.
    fn contend(&mut self) {
        for host in 2..5 {
            self.offer(tun(host), &packet(PROTOCOL_UDP, pod(1, host), (pod(1, 5), 9), 60));
        }
        self.run(MS, &[]);
    }

    fn refusals(&self, limit: Limit) -> Option<Owner> {
        self.pair.engines[0].counters.limit(limit).owner()
    }
}

/// The longest time from sending to arrival, of packets that arrive in order. None may be lost,
/// except that the last ones may be on their way.
fn longest_delay_ns(sent: &[u64], arrived: &[u64], in_flight: usize) -> u64 {
    assert!(arrived.len() + in_flight >= sent.len(), "{} of {}", arrived.len(), sent.len());
    sent.iter().zip(arrived).map(|(sent, arrived)| arrived - sent).max().unwrap()
}

#[test]
fn a_quiet_pod_goes_first_on_each_path() {
    let (host, node) = (Input::Tun(End::Host), pod(1, 1));
    let paths = [(tun(2), pod(1, 2)), (host, OUTSIDE), (host, node), (Input::Socket, pod(2, 2))];
    let busy_paths = [(tun(4), pod(1, 4)), (host, OUTSIDE), (Input::Socket, pod(2, 4))];
    for (input, source) in paths {
        for ((busy_input, busy_source), len) in
            busy_paths.iter().flat_map(|it| [(it, 60), (it, 1_400)])
        {
            let mut node = Node::new();
            let quiet = (input, packet(PROTOCOL_UDP, source, (pod(1, 3), QUIET_PORT), 60), 2 * MS);
            let busy =
                (*busy_input, packet(PROTOCOL_UDP, *busy_source, (pod(1, 5), 9), len), 5_000);
            // Each end of a conversation is a tenant.
            let reply = (tun(3), packet(PROTOCOL_UDP, pod(1, 3), (pod(1, 2), 9), 60), 2 * MS);
            let sent = node.run(30 * MS, &[quiet, reply, busy]);
            let delay_ns = longest_delay_ns(&sent, &node.kernel.quiet, 1);
            assert!(delay_ns < MS / 2, "{delay_ns} ns from {input:?} beside {busy_input:?}");
        }
    }
}

#[test]
fn busy_pods_get_equal_time_whatever_their_packets_cost() {
    let mut node = Node::new();
    let flood = |from, to, len| {
        (tun(from), packet(PROTOCOL_UDP, pod(1, from), (pod(1, to), 9), len), 5_000)
    };
    node.run(200 * MS, &[flood(2, 3, 60), flood(4, 5, 1_400)]);
    let [small, large] = [3, 5].map(|host| node.kernel.spent_ns[&pod(1, host)] as f64);
    assert!((0.85..1.15).contains(&(small / large)), "{small} and {large}");
}

#[test]
fn a_real_client_gets_through_a_flood_with_forged_sources_at_its_second_try() {
    let service = Ipv4Addr::new(100, 124, 0, 7);
    for (input, to) in [(Input::Tun(End::Host), service), (Input::Socket, pod(1, 3))] {
        let mut node = Node::new();
        let backend = Backend::new(pod(1, 3), true);
        let backends = Service { backends: [backend].into(), ..Service::default() };
        let table = Table { services: [(service, backends)].into(), ..Table::default() };
        node.pair.engines[0].change(&mut node.kernel, |tables| tables.set_services(table));
        let syn = |from: u32, port| {
            let mut packet = packet(PROTOCOL_TCP, from.into(), (to, port), 60);
            packet[33] = 0x02;
            packet
        };
        let mut forged = (0xc612_0000..).map(|from| syn(from, 80));
        let mut flood = |node: &mut Node, rounds| {
            for _ in 0..rounds {
                forged.by_ref().take(40).for_each(|packet| node.offer(input, &packet));
                node.run(100_000, &[]);
            }
        };
        node.contend();
        flood(&mut node, 200);
        for _ in 0..2 {
            assert!(node.kernel.quiet.is_empty(), "the flood is four times what the node carries");
            node.offer(input, &syn(OUTSIDE.to_bits(), QUIET_PORT));
            flood(&mut node, 10);
        }
        assert_eq!(node.kernel.quiet.len(), 1);
        assert_eq!(node.refusals(Limit::ReceiveQueue), Some(Owner::Port((to, 0))));
        assert!(node.turns.queue.bytes() <= 1 << 20);
        node.run(200 * MS, &[]);
        assert_eq!((node.turns.queue.bytes(), node.turns.next_deadline()), (0, None));
    }
}

#[test]
fn a_lone_stream_is_not_queued_until_a_neighbour_appears() {
    let (mut node, host) = (Node::new(), Input::Tun(End::Host));
    let mut large = packet(PROTOCOL_TCP, OUTSIDE, (pod(1, 5), 80), 40_000);
    // It may be fragmented, so it passes although it has no offload header.
    large[6] = 0;
    let is_queued = |node: &mut Node| {
        (0..100).for_each(|_| node.offer(host, &large));
        node.turns.spare.clear();
        node.run(20 * MS, &[]);
        // Only a packet that has waited leaves a buffer.
        !node.turns.spare.is_empty()
    };
    assert!(matches!([(); 3].map(|()| is_queued(&mut node)), [true, _, false]));
    node.contend();
    assert!(is_queued(&mut node));
    node.kernel.now_ns += 6_000 * MS;
    assert!(!is_queued(&mut node));
}

/// A quiet pod and a busy one send to the peer, and the busy one also to a local pod.
fn uplink_traffic() -> [Traffic; 3] {
    [
        (tun(2), packet(PROTOCOL_UDP, pod(1, 2), (pod(2, 2), 9), 77), 10 * MS),
        (tun(4), packet(PROTOCOL_UDP, pod(1, 4), (pod(1, 5), QUIET_PORT), 60), 10 * MS),
        (tun(4), packet(PROTOCOL_UDP, pod(1, 4), (pod(2, 2), 9), 1_000), 40_000),
    ]
}

#[test]
fn a_full_link_holds_back_only_the_pod_that_fills_it() {
    let mut node = Node::new();
    // 100 Mbit/s, which is half of what is offered.
    node.kernel.link_ns_per_byte = 80;
    node.contend();
    let sent = node.run(400 * MS, &uplink_traffic());
    assert!(longest_delay_ns(&sent, &node.kernel.quiet, 1) < MS / 2, "its local packets");
    assert!(longest_delay_ns(&sent, &node.kernel.crossed, 1) < 15 * MS, "the other pod's");
    assert!(node.kernel.crossed_bytes * 80 > 390 * MS, "the link stays busy");
    assert_eq!(node.refusals(Limit::SendQueue), Some(Owner::Pod(pod(1, 4))));
    node.run(200 * MS, &[]);
    node.pair.engines[0].report();
    assert_eq!(node.pair.engines[0].counters.limit(Limit::SendQueue).used(), 0);
}

#[test]
fn packets_that_are_stuck_in_the_socket_do_not_hold_up_the_link() {
    let mut node = Node::new();
    node.kernel.stuck_bytes = 600_000;
    node.run(300 * MS, &uplink_traffic());
    let before = node.kernel.crossed_bytes;
    node.run(100 * MS, &uplink_traffic());
    assert!(node.kernel.crossed_bytes - before > 2_400 * 1_000);
}
