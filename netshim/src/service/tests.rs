use std::collections::HashSet;

use proptest::prelude::*;

use super::*;
use crate::connections::{ACK, FIN, RST, SYN};
use crate::forwarding::PodId;
use crate::session::PeerId;

const FRONT: Place = (Ipv4Addr::new(10, 60, 0, 1), 80);
const POD: End = End::Pod(PodId(2));
const S: u64 = 1_000_000;
const ENDED_US: u64 = 60 * S;

/// Replica `n` is on node `n / 2`; node 0 is this one.
fn replica(n: u8) -> Ipv4Addr {
    [10, 0, n / 2, 10 + n].into()
}

fn end_of(ip: Ipv4Addr) -> Option<End> {
    match ip.octets() {
        [10, 0, 0, host] => Some(End::Pod(PodId(host))),
        [10, 0, node, _] => Some(End::Peer(PeerId(u16::from(node)))),
        _ => None,
    }
}

fn table(replicas: impl IntoIterator<Item = u8>) -> Table {
    let backend = |n| Backend::new(replica(n), true);
    let service =
        Service { backends: replicas.into_iter().map(backend).collect(), ..Service::default() };
    Table { services: [(FRONT.0, service)].into(), complete: true, ..Table::default() }
}

fn packet(protocol: u8, from: Place, to: Place, flags: u8, sequence: u32) -> (Inner, Vec<u8>) {
    let mut packet = vec![0x45, 0, 0, 40, 0, 0, 0, 0, 64, protocol, 0, 0];
    packet.extend_from_slice(&from.0.octets());
    packet.extend_from_slice(&to.0.octets());
    packet.extend_from_slice(&from.1.to_be_bytes());
    packet.extend_from_slice(&to.1.to_be_bytes());
    packet.extend_from_slice(&sequence.to_be_bytes());
    // It acknowledges a SYN with the sequence number 700.
    packet.extend_from_slice(&[0, 0, 2, 189, 0x50, flags, 1, 0, 0, 0, 0, 0]);
    (Inner::parse(&packet).unwrap(), packet)
}

fn client(port: u16) -> Place {
    (Ipv4Addr::new(10, 0, 0, 2), port)
}

fn services() -> Services {
    Services::new(Connections::new(65_536, Default::default()))
}

struct Rig(Services);

impl Rig {
    fn new(replicas: impl IntoIterator<Item = u8>) -> Self {
        let mut rig = Self(services());
        assert!(rig.set(table(replicas)).is_empty());
        rig
    }

    fn set(&mut self, table: Table) -> Vec<Reset> {
        self.0.set(table.into());
        self.0.clean_up(11 * S)
    }

    fn send(&mut self, now_us: u64, port: u16, flags: u8) -> Outward {
        let (inner, packet) = packet(PROTOCOL_TCP, client(port), FRONT, flags, 1);
        self.0.outward(now_us, POD, (&inner, &packet), FRONT, end_of)
    }

    fn opens(&mut self, now_us: u64, port: u16) -> Ipv4Addr {
        match self.send(now_us, port, SYN) {
            Outward::To(to, _) => to.0,
            other => panic!("{other:?}"),
        }
    }

    fn answers(&mut self, now_us: u64, port: u16, from: Ipv4Addr, flags: u8) {
        let (inner, packet) = packet(PROTOCOL_TCP, (from, 80), client(port), flags, 700);
        let answer = self.0.inward(now_us, &inner, &packet);
        assert_eq!(answer.map(|a| (a.from, a.to, a.end)), Some((FRONT, client(port), POD)));
        if let Some(End::Peer(peer)) = end_of(from) {
            self.0.silent.on_packet(peer);
        }
    }
}

#[test]
fn connections_are_balanced_and_keep_their_replica() {
    let mut rig = Rig::new(0..6);
    let mut count: BTreeMap<Ipv4Addr, u32> = BTreeMap::new();
    let mut at = Vec::new();
    for port in 0..600 {
        let to = rig.opens(0, port);
        rig.answers(1, port, to, SYN | ACK);
        *count.entry(to).or_default() += 1;
        at.push(to);
    }
    assert!(count.len() == 6 && count.values().all(|n| *n == 100), "{count:?}");
    // Two replicas stop taking new connections, but keep their existing ones.
    let mut changed = table(0..6);
    let backends = Arc::make_mut(&mut changed.services.get_mut(&FRONT.0).unwrap().backends);
    backends.iter_mut().take(2).for_each(|b| *b = b.with(Condition::Ready, false));
    assert!(rig.set(changed).is_empty());
    for (port, to) in (0..).zip(&at) {
        assert_eq!(rig.send(2, port, ACK), Outward::To((*to, 80), None));
    }
    assert!((600..700).all(|port| rig.opens(3, port) > replica(1)));
}

#[test]
fn a_node_without_power_costs_a_client_one_try_and_others_nothing() {
    let mut rig = Rig::new([2, 3, 4, 5]);
    let dead = |ip: Ipv4Addr| ip.octets()[2] == 1;
    let mut waits = 0;
    for port in 0..1_000u16 {
        // One each 10 ms.
        let now_us = u64::from(port) * 10_000;
        let to = rig.opens(now_us, port);
        if !dead(to) {
            rig.answers(now_us + 100, port, to, SYN | ACK);
            continue;
        }
        waits += 1;
        let again = rig.opens(now_us + S, port);
        assert!(!dead(again), "the other replica there is as dead");
    }
    assert!(waits <= 45, "{waits} of 1,000 waited: two moments of 300 ms, half of each");
}

#[test]
fn connections_to_a_dead_node_are_reset_with_the_expected_sequence_number() {
    let mut rig = Rig::new([0, 2]);
    let to = [rig.opens(0, 1), rig.opens(0, 2)];
    for (port, to) in (1..).zip(to) {
        rig.answers(1, port, to, SYN | ACK);
    }
    let lost = if to[0] == replica(2) { 1 } else { 2 };
    let resets = rig.set(table([0]));
    let expected = Reset { client: POD, from: FRONT, to: client(lost), sequence: 701 };
    assert_eq!(resets, [expected]);
    assert_eq!(rig.send(2, lost, ACK), Outward::Unknown);
    assert_eq!(rig.opens(3, lost), replica(0));
    assert!(rig.set(table([])).len() == 1);
    assert_eq!(rig.send(4, 9, SYN), Outward::Refused, "nobody is left");
}

#[test]
fn external_clients_are_answered_through_their_entry_node() {
    let mut services = services();
    let client = (Ipv4Addr::new(203, 0, 113, 9), 4_000);
    let (inner, bytes) = packet(PROTOCOL_TCP, client, (replica(0), 80), SYN, 1);
    let gateway = Ipv4Addr::new(10, 0, 7, 1);
    assert_eq!(
        services.external_request(0, gateway, places(&inner).unwrap(), (&inner, &bytes)),
        Ok(client)
    );
    let (answer, bytes) = packet(PROTOCOL_TCP, (replica(0), 80), client, SYN | ACK, 1);
    assert_eq!(services.external_reply(1, &answer, &bytes), Some((gateway, client)));
    let (other, bytes) = packet(PROTOCOL_TCP, (replica(0), 81), client, SYN | ACK, 1);
    assert_eq!(services.external_reply(1, &other, &bytes), None, "that one goes out by itself");
}

/// An external client's entry point: this node, or the peer with this gateway.
type By = Option<Ipv4Addr>;

const OUTSIDE: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 9);
const BY: [By; 3] = [None, Some(Ipv4Addr::new(10, 0, 7, 1)), Some(Ipv4Addr::new(10, 0, 8, 1))];

impl Rig {
    /// A packet of the client's `port` to the one replica, which is here. Returns the client as the
    /// replica sees it.
    fn comes(&mut self, now_us: u64, protocol: u8, port: u16, by: By, flags: u8) -> Place {
        let client = (OUTSIDE, port);
        let Some(gateway) = by else {
            let (inner, bytes) = packet(protocol, client, FRONT, flags, 1);
            return match self.0.outward(now_us, End::Host, (&inner, &bytes), FRONT, end_of) {
                Outward::To(to, seen) if to == (replica(0), 80) => seen.unwrap_or(client),
                other => panic!("{other:?}"),
            };
        };
        let (inner, bytes) = packet(protocol, client, (replica(0), 80), flags, 1);
        self.0.external_request(now_us, gateway, places(&inner).unwrap(), (&inner, &bytes)).unwrap()
    }

    /// Sends the replica's reply, and returns the node and port that it goes to.
    fn goes(&mut self, now_us: u64, protocol: u8, seen: Place, flags: u8) -> (By, Place) {
        let (inner, bytes) = packet(protocol, (replica(0), 80), seen, flags, 1);
        if let Some(answer) = self.0.inward(now_us, &inner, &bytes) {
            assert_eq!((answer.from, answer.end), (FRONT, End::Host));
            return (None, answer.to);
        }
        let (gateway, client) = self.0.external_reply(now_us, &inner, &bytes).unwrap();
        (Some(gateway), client)
    }
}

#[test]
fn a_client_port_used_through_several_nodes_is_answered_by_each() {
    for (protocol, first) in
        [(PROTOCOL_TCP, 0), (PROTOCOL_TCP, 1), (PROTOCOL_UDP, 0), (PROTOCOL_UDP, 2)]
    {
        let mut rig = Rig::new([0]);
        let mut ways = BY;
        ways.rotate_left(first);
        let seen = ways.map(|by| rig.comes(0, protocol, 4_000, by, SYN));
        assert_eq!(seen[0], (OUTSIDE, 4_000), "the first has its own port");
        assert!(seen.iter().all(|(ip, port)| *ip == OUTSIDE && *port >= 1_024), "{seen:?}");
        // All of them live at once.
        for now_us in [S, 2 * S] {
            for (by, seen) in ways.into_iter().zip(seen) {
                assert_eq!(rig.goes(now_us, protocol, seen, SYN | ACK), (by, (OUTSIDE, 4_000)));
                assert_eq!(rig.comes(now_us, protocol, 4_000, by, ACK), seen);
            }
        }
    }
}

#[test]
fn a_closed_connection_reserves_its_port_during_time_wait() {
    let mut rig = Rig::new([0]);
    let own = (OUTSIDE, 4_000);
    assert_eq!(rig.comes(0, PROTOCOL_TCP, 4_000, BY[0], SYN), own);
    rig.goes(1, PROTOCOL_TCP, own, SYN | ACK);
    rig.goes(2, PROTOCOL_TCP, own, FIN | ACK);
    rig.comes(3, PROTOCOL_TCP, 4_000, BY[0], FIN | ACK);
    let next = rig.comes(S, PROTOCOL_TCP, 4_000, BY[1], SYN);
    assert_ne!(next, own, "the replica is in TIME_WAIT");
    assert_eq!(rig.goes(S, PROTOCOL_TCP, next, SYN | ACK), (BY[1], own));
    let later = ENDED_US + 2 * S;
    assert_eq!(rig.comes(later, PROTOCOL_TCP, 4_000, BY[2], SYN), own);
}

#[test]
fn a_privileged_port_is_translated_to_a_privileged_one() {
    let mut rig = Rig::new([0]);
    let seen = BY.map(|by| rig.comes(0, PROTOCOL_TCP, 700, by, SYN).1);
    assert!(seen[0] == 700 && seen.iter().all(|port| (600..1_024).contains(port)), "{seen:?}");
}

#[test]
fn a_replica_can_connect_to_its_own_service() {
    let mut rig = Rig::new([0]);
    let own = (replica(0), 999);
    let (inner, bytes) = packet(PROTOCOL_TCP, own, FRONT, SYN, 1);
    let way = rig.0.outward(0, POD, (&inner, &bytes), FRONT, end_of);
    assert_eq!(way, Outward::To((replica(0), 80), Some((FRONT.0, 999))));
    let (answer, bytes) = packet(PROTOCOL_TCP, (replica(0), 80), (FRONT.0, 999), SYN | ACK, 1);
    let answer = rig.0.inward(0, &answer, &bytes);
    assert_eq!(answer.map(|a| (a.from, a.to, a.end)), Some((FRONT, own, POD)));
}

#[test]
fn connections_outlive_the_agent() {
    let mut file: Vec<u8> = Vec::new();
    let mut write = |services: &mut Services| {
        services.connections.changes(|at, bytes| {
            file.resize(file.len().max(at + bytes.len()), 0);
            file[at..at + bytes.len()].copy_from_slice(bytes);
        });
    };
    let mut rig = Rig::new(0..6);
    rig.0.restore(0, 0, &[]);
    let mut at = Vec::new();
    for port in 0..50 {
        let to = rig.opens(0, port);
        rig.answers(0, port, to, SYN | ACK);
        rig.send(0, port, ACK);
        at.push(to);
        write(&mut rig.0);
    }
    // One ends.
    rig.send(1, 7, RST);
    rig.0.connections.expire(ENDED_US * 2);
    (0..60).for_each(|port| {
        rig.opens(ENDED_US * 2, 901 + port);
    });
    write(&mut rig.0);
    let mut later = Rig(services());
    later.0.restore(5, 0, &file);
    // The new agent knows no replica yet, which must not reset anything.
    assert!(later.set(Table::default()).is_empty());
    for (port, to) in (0..).zip(&at).filter(|(port, _)| *port != 7) {
        let service = later.0.table.lookup(PROTOCOL_TCP, FRONT, false);
        assert_eq!(service, None, "and still:");
        assert_eq!(later.send(6, port, ACK), Outward::To((*to, 80), None));
        later.answers(7, port, *to, ACK);
    }
    assert_eq!(later.send(6, 7, ACK), Outward::Unknown);
}

#[test]
fn another_agent_goes_on_with_translated_ports() {
    let (mut rig, mut file) = (Rig::new([0]), Vec::new());
    rig.0.restore(0, 0, &[]);
    let seen = BY.map(|by| rig.comes(0, PROTOCOL_UDP, 4_000, by, 0));
    rig.0.connections.changes(|at, bytes| {
        file.resize(file.len().max(at + bytes.len()), 0);
        file[at..][..bytes.len()].copy_from_slice(bytes);
    });
    let mut later = Rig(services());
    later.0.restore(5, 0, &file);
    for (by, seen) in BY.into_iter().zip(seen) {
        assert_eq!(later.goes(5, PROTOCOL_UDP, seen, 0), (by, (OUTSIDE, 4_000)));
    }
}

/// The client of this port opens a connection to a service with these replicas.
fn chosen(rig: &mut Rig, port: u16) -> Place {
    match rig.send(0, port, SYN) {
        Outward::To(to, _) => to,
        other => panic!("{other:?}"),
    }
}

#[test]
fn near_replicas_are_preferred_and_sticky_clients_stay() {
    let mut rig = Rig::new(0..6);
    let backends = |distance: fn(u8) -> u8, takes: fn(u8) -> bool| {
        let backend =
            |n: u8| Backend { distance: distance(n), ..Backend::new(replica(n), takes(n)) };
        (0..6).map(backend).collect::<Vec<_>>()
    };
    let set = |rig: &mut Rig, backends: Vec<Backend>, sticky| {
        let services =
            [(FRONT.0, Service { backends: backends.into(), sticky, ..Service::default() })].into();
        rig.set(Table { services, complete: true, ..Table::default() });
    };
    set(&mut rig, backends(|n| n / 2, |n| n > 1), false);
    let near: HashSet<Place> = (0..10).map(|port| chosen(&mut rig, port)).collect();
    assert_eq!(near, [(replica(2), 80), (replica(3), 80)].into(), "the nearest that take any");
    set(&mut rig, backends(|_| 0, |_| true), true);
    let first = chosen(&mut rig, 100);
    for port in 101..110 {
        assert_eq!(chosen(&mut rig, port), first);
    }
    // Another client's replica leaves: nothing changes for this one.
    let others: Vec<Backend> = backends(|_| 0, |_| true);
    let others = others.into_iter().enumerate().filter(|(n, b)| *n % 2 == 0 || b.ip == first.0);
    set(&mut rig, others.map(|(_, backend)| backend).collect(), true);
    assert_eq!(chosen(&mut rig, 111), first);
}

#[test]
fn replicas_that_are_not_ready_take_connections_only_while_no_other_does() {
    let mut rig = Rig::new([]);
    let terminating = |n| Backend::new(replica(n), false).with(Condition::Terminating, true);
    let set = |rig: &mut Rig, backends: &[Backend]| {
        let service = Service { backends: backends.into(), ..Service::default() };
        let services = [(FRONT.0, service)].into();
        rig.set(Table { services, complete: true, ..Table::default() });
    };
    // The replica terminates before its successor is ready.
    let starting = Backend::new(replica(4), false).with(Condition::Running, true);
    set(&mut rig, &[terminating(2), starting]);
    assert_eq!(chosen(&mut rig, 1).0, replica(2));
    rig.answers(1, 1, replica(2), SYN | ACK);
    // A ready successor wins, however far away it is and even on a suspected node.
    let successor =
        Backend { distance: FAR, ..Backend::new(replica(4), true) }.with(Condition::Suspect, true);
    set(&mut rig, &[terminating(2), successor]);
    assert!((2..10).all(|port| chosen(&mut rig, port).0 == replica(4)));
    assert_eq!(rig.send(2, 1, ACK), Outward::To((replica(2), 80), None), "it keeps what it has");
    set(&mut rig, &[Backend::new(replica(2), false)]);
    assert_eq!(rig.send(3, 20, SYN), Outward::Refused, "it accepts no more");
    // It may wait for just this connection to become ready.
    set(&mut rig, &[Backend::new(replica(2), false), starting]);
    assert_eq!(chosen(&mut rig, 21).0, replica(4));
}

#[test]
fn a_replica_may_have_a_port_of_its_own() {
    let mut rig = Rig::new(0..6);
    let backend = Backend { port: 3307.try_into().ok(), ..Backend::new(replica(4), true) };
    let service = Service { backends: [backend].into(), ..Service::default() };
    rig.set(Table { services: [(FRONT.0, service)].into(), complete: true, ..Table::default() });
    assert_eq!(chosen(&mut rig, 1), (replica(4), 3307));
    let (inner, bytes) = packet(PROTOCOL_TCP, (replica(4), 3307), client(1), SYN | ACK, 9);
    let answer = rig.0.inward(1, &inner, &bytes).unwrap();
    assert_eq!((answer.from, answer.to), (FRONT, client(1)));
}

proptest! {
    /// For any sequence of operations, both indexes agree with the slots, and replies carry the
    /// address that the client used.
    #[test]
    fn the_indexes_agree(ops in proptest::collection::vec((0u8..7, 0u16..12, 0u8..6, any::<u8>()), 1..300)) {
        let mut rig = Rig::new(0..6);
        let mut now_us = 0;
        for (what, port, n, flags) in ops {
            now_us += u64::from(flags) * 100_000;
            match what {
                0..3 => { rig.send(now_us, port, if what == 0 { SYN } else { flags }); }
                3 => {
                    let (inner, bytes) = packet(PROTOCOL_TCP, (replica(n), 80), client(port), flags, 9);
                    if let Some(answer) = rig.0.inward(now_us, &inner, &bytes) {
                        prop_assert_eq!(answer.from, FRONT);
                    }
                }
                4 => {
                    let (inner, bytes) = packet(PROTOCOL_TCP, (Ipv4Addr::new(8, 8, 8, 8), port), (replica(0), 80), flags, 9);
                    let (gateway, ends) = (Ipv4Addr::new(10, 0, n, 1), places(&inner).unwrap());
                    rig.0.external_request(now_us, gateway, ends, (&inner, &bytes)).unwrap();
                }
                5 => { rig.set(table((0..6).filter(|m| flags >> m & 1 == 0))); }
                _ => rig.0.silent.on_packet(PeerId(u16::from(n))),
            }
            rig.0.connections.check();
        }
    }
}

#[test]
fn a_closed_flow_does_not_claim_the_replies_of_a_direct_connection() {
    let mut rig = Rig::new([1]);
    let pod = rig.opens(0, 7);
    let (syn, syn_bytes) = packet(PROTOCOL_TCP, client(7), (pod, 80), SYN, 9);
    rig.0.direct(&syn, &syn_bytes);
    // An open one stays.
    rig.answers(0, 7, pod, SYN | ACK);
    rig.send(0, 7, RST);
    rig.0.direct(&syn, &syn_bytes);
    let (reply, bytes) = packet(PROTOCOL_TCP, (pod, 80), client(7), SYN | ACK, 1);
    assert!(rig.0.inward(0, &reply, &bytes).is_none());
}

#[test]
fn connections_to_a_lost_replica_are_reset_when_it_has_been_replaced() {
    let (mut rig, [old, idle, request, half_closed]) = (Rig::new([2]), [1, 2, 3, 4]);
    for (port, now_us) in [(old, 0), (idle, 9 * S), (request, 9 * S), (half_closed, 9 * S)] {
        rig.opens(now_us, port);
        rig.answers(now_us, port, replica(2), SYN | ACK);
    }
    rig.send(9 * S, half_closed, FIN | ACK);
    for port in [old, request] {
        let (inner, mut bytes) = packet(PROTOCOL_TCP, client(port), FRONT, ACK, 2);
        bytes.push(0);
        rig.0.outward(9 * S, POD, (&inner, &bytes), FRONT, end_of);
    }
    let mut resets = |has_replacement: Option<bool>| {
        let lost = has_replacement.map(|has| (replica(2), has)).into_iter().collect();
        Vec::from_iter(rig.set(Table { lost, ..table([4]) }).iter().map(|reset| reset.to.1))
    };
    assert!(resets(Some(false)).is_empty());
    assert_eq!(resets(Some(true)), [request]);
    assert_eq!(resets(None), [half_closed, idle, old]);
}

#[test]
fn a_large_table_is_cleaned_in_slices_and_only_when_a_backend_has_gone() {
    let mut rig = Rig::new([2, 4]);
    for port in 0..2_000 {
        let to = rig.opens(0, port);
        rig.answers(0, port, to, SYN | ACK);
    }
    rig.0.set(table([2, 4, 5]).into());
    assert!(!rig.0.needs_cleanup());
    let mut slices = vec![rig.set(table([2])).len()];
    // Another change comes in between.
    slices.push(rig.set(table([2, 3])).len());
    while rig.0.needs_cleanup() {
        slices.push(rig.0.clean_up(S).len());
    }
    assert!(slices.iter().all(|resets| *resets < 130), "{slices:?}");
    assert_eq!((slices.iter().sum::<usize>(), rig.0.connections.len()), (1_000, 1_000));
}

#[test]
fn the_next_pod_with_an_address_keeps_what_it_opens_during_the_cleanup() {
    let mut rig = Rig::new([2]);
    (0..2_000).for_each(|port| _ = rig.opens(0, port));
    rig.0.forget_pod(S, client(0).0);
    rig.0.clean_up(S);
    rig.opens(S + 5_000, 3_000);
    // Another pod ends, and the pass starts again.
    rig.0.forget_pod(S + 9_000, replica(0));
    while rig.0.needs_cleanup() {
        rig.0.clean_up(S + 9_000);
    }
    assert_eq!(rig.0.connections.len(), 1);
    rig.answers(2 * S, 3_000, replica(2), SYN | ACK);
}

impl Services {
    fn external_reply(
        &mut self,
        now_us: u64,
        inner: &Inner,
        packet: &[u8],
    ) -> Option<(Ipv4Addr, Place)> {
        match self.reply(now_us, inner, packet)? {
            Reply::External(gateway, client) => Some((gateway, client)),
            Reply::Local(_) => None,
        }
    }
}
