use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use proptest::prelude::*;

use super::*;
use crate::forwarding::PodId;
use crate::gauges::Owner;
use crate::service::Place;
use crate::wire::{PROTOCOL_TCP, PROTOCOL_UDP};

const S: u64 = 1_000_000;
const REPLICA: Place = (Ipv4Addr::new(10, 0, 1, 2), 80);

/// Owners 0 to 2 are pods. The others are published ports, whose clients are outside.
fn flow(now_us: u64, owner: u8, number: u32, protocol: u8) -> Flow {
    let front = (Ipv4Addr::new(10, 60, 0, owner), 80);
    let [_, _, high, _] = (number >> 8).to_be_bytes();
    let (end, ip) = match owner {
        0..3 => (End::Pod(PodId(owner + 2)), Ipv4Addr::new(10, 0, 0, owner + 2)),
        _ => (End::Host, Ipv4Addr::new(203, owner, 0, 9)),
    };
    let (front, replica) = ((front.0, 80 + u16::from(high)), (REPLICA.0, 80 + u16::from(high)));
    Flow::new(now_us, Kind::Client { end, front }, protocol, ((ip, number as u16), replica))
}

fn segment(flags: u8) -> Option<Segment> {
    Some(Segment { flags, has_data: false, end: 701, acknowledges: 701 })
}

/// A table with its file and its clock.
struct Rig {
    table: Connections,
    counters: CountersRef,
    file: Vec<u8>,
    /// The seconds since boot, and those at which the agent started.
    now_s: u64,
    start_s: u64,
}

impl Rig {
    fn new(capacity: u32) -> Self {
        let counters = CountersRef::default();
        let mut table = Connections::new(capacity, counters.clone());
        table.front_len = table.front_len.min(capacity / 4);
        table.restore(0, 0, &[]);
        Self { table, counters, file: Vec::new(), now_s: 0, start_s: 0 }
    }

    fn now_us(&self) -> u64 {
        (self.now_s - self.start_s) * S
    }

    fn position(&self, flow: &Flow) -> Option<u32> {
        Some(self.table.find(Direction::Request, flow.key(Direction::Request)?)?.0)
    }

    fn state(&self, flow: &Flow) -> Option<State> {
        Some(self.table.get(self.position(flow)?)?.state)
    }

    fn open(&mut self, flow: &Flow) -> bool {
        self.table.insert(self.now_us(), *flow).is_ok()
    }

    fn packet(&mut self, flow: &Flow, direction: Direction, segment: Option<Segment>) -> bool {
        let at = self.position(flow);
        at.is_some_and(|at| self.table.observe(self.now_us(), at, direction, segment).is_ok())
    }

    fn connect(&mut self, flow: &Flow) -> bool {
        self.open(flow)
            && self.packet(flow, Direction::Reply, segment(SYN | ACK))
            && self.packet(flow, Direction::Request, segment(ACK))
    }

    /// Connects until the owner is refused, and returns the number of its connections.
    fn fill(&mut self, owner: u8) -> u32 {
        (0..).find(|n| !self.connect(&flow(0, owner, *n, PROTOCOL_TCP))).unwrap()
    }

    /// Lets time pass as the overlay does, and returns the probed flows.
    fn wait(&mut self, seconds: u64) -> Vec<Flow> {
        let (mut probed, end_us) = (Vec::new(), self.now_us() + seconds * S);
        let mut now_us = self.now_us();
        while let Some(at_us) = self.table.next_deadline().filter(|at_us| *at_us < end_us + S) {
            now_us = now_us.max(at_us);
            probed.extend(self.table.expire(now_us));
        }
        self.now_s += seconds;
        probed
    }

    fn save(&mut self) {
        let file = &mut self.file;
        let is_rewrite = self.table.is_rewritten();
        let len = self.table.changes(|at, bytes| {
            file.resize(file.len().max(at + bytes.len()), 0);
            file[at..at + bytes.len()].copy_from_slice(bytes);
        });
        file.truncate(len.filter(|_| is_rewrite).unwrap_or(usize::MAX));
    }

    fn restart(&mut self) {
        self.save();
        let front_len = self.table.front_len;
        self.table = Connections::new(self.table.shares.pools[0].capacity, self.counters.clone());
        (self.start_s, self.table.front_len) = (self.now_s, front_len);
        self.table.restore(0, self.now_s as u32, &self.file);
    }

    fn refusals(&self, limit: Limit) -> (u64, Option<Owner>) {
        let gauge = self.counters.limit(limit);
        (gauge.refused(), gauge.owner())
    }
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Open(u8, u32, bool),
    /// A reply, and the client's next packet.
    Answer(u8, u32),
    Continue(u8, u32),
    Close(u8, u32, bool, u8),
    /// Opens many flows; they are completed if the flag is set.
    Flood(u8, u32, bool),
    Wait(u64),
    Restart,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let id = || (0..5u8, 0..6u32);
    let seconds = prop_oneof![3 => 0..40u64, 2 => 40..400u64, 1 => 3_000..500_000u64];
    let step = prop_oneof![
        4 => (id(), any::<bool>()).prop_map(|((owner, n), tcp)| Step::Open(owner, n, tcp)),
        4 => id().prop_map(|(owner, n)| Step::Answer(owner, n)),
        4 => id().prop_map(|(owner, n)| Step::Continue(owner, n)),
        2 => (id(), any::<bool>(), prop_oneof![Just(FIN), Just(RST)])
            .prop_map(|((owner, n), by_client, flag)| Step::Close(owner, n, by_client, flag)),
        2 => (0..5u8, 1..60u32, any::<bool>()).prop_map(|(owner, n, all)| Step::Flood(owner, n, all)),
        2 => seconds.prop_map(Step::Wait),
        1 => Just(Step::Restart),
    ];
    proptest::collection::vec(step, 1..120)
}

/// What the model knows of a flow.
#[derive(Debug, Clone, Copy)]
struct Facts {
    flow: Flow,
    answered: bool,
    /// The client has sent something since the answer.
    confirmed: bool,
    closed: [bool; 2],
    last_s: u64,
    /// A restart may have added up to an eighth of its timeout.
    restarted: bool,
}

impl Facts {
    fn is_tcp(&self) -> bool {
        self.flow.protocol == PROTOCOL_TCP
    }

    fn is_established(&self) -> bool {
        self.confirmed && self.closed == [false; 2]
    }

    /// Written from the manual, not from [`State`].
    fn timeout_s(&self, owner: u8) -> u64 {
        match (self.is_tcp(), self.confirmed, self.closed) {
            (true, _, [true, true]) => 60,
            (true, false, _) => 30,
            (true, true, [false, false]) if owner < 3 => 5 * 86_400 + 9 * 76,
            (true, true, [false, false]) => 5 * 86_400,
            (true, true, _) => 3_600,
            (false, ..) if self.answered => 180,
            (false, ..) => 30,
        }
    }
}

/// A map of flows beside the real table.
struct Model {
    rig: Rig,
    flows: BTreeMap<(u8, u32), Facts>,
    floods: u32,
}

const SMALL: u32 = 64;

impl Model {
    fn established(&self, owner: Option<u8>) -> u32 {
        let of_owner = self.flows.iter().filter(|((own, _), _)| owner.is_none_or(|it| it == *own));
        of_owner.filter(|(_, facts)| facts.is_established()).count() as u32
    }

    /// The rule of the manual.
    fn has_share(&self, owner: u8) -> bool {
        let (own, all) = (self.established(Some(owner)), self.established(None));
        own < (SMALL * 3 / 4).saturating_sub(all - own) / 3 * 2 || own < 4 && all < SMALL * 15 / 16
    }

    fn open(&mut self, id: (u8, u32), is_tcp: bool) {
        if self.flows.contains_key(&id) {
            return;
        }
        let flow = flow(0, id.0, id.1, if is_tcp { PROTOCOL_TCP } else { PROTOCOL_UDP });
        assert_eq!(self.rig.open(&flow), self.has_share(id.0));
        if self.has_share(id.0) {
            let (last_s, closed) = (self.rig.now_s, [false; 2]);
            let (answered, confirmed, restarted) = (false, false, false);
            self.flows.insert(id, Facts { flow, answered, confirmed, closed, last_s, restarted });
        }
        self.accept_an_eviction();
    }

    fn packet(&mut self, id: (u8, u32), direction: Direction, closes: u8) {
        let (Some(mut facts), has_share) = (self.flows.get(&id).copied(), self.has_share(id.0))
        else {
            return;
        };
        let is_reply = direction == Direction::Reply;
        let flags = if is_reply && !facts.confirmed && closes == 0 { SYN } else { closes } | ACK;
        let passes =
            self.rig.packet(&facts.flow, direction, segment(flags).filter(|_| facts.is_tcp()));
        if facts.is_tcp() && closes != 0 {
            facts.closed[usize::from(is_reply)] = true;
            facts.closed = facts.closed.map(|closed| closed || closes == RST);
        }
        let confirms = !is_reply && facts.answered && !facts.confirmed;
        let is_refused = confirms && facts.closed == [false; 2] && !has_share;
        facts.confirmed |= confirms && !is_refused;
        facts.answered |= is_reply;
        (facts.last_s, facts.restarted) = (self.rig.now_s, false);
        self.flows.insert(id, facts);
        assert_eq!(passes, !(is_refused && facts.is_tcp()));
        if !passes {
            self.flows.remove(&id);
        }
        self.accept_an_eviction();
    }

    /// A packet may evict one entry: not an established one, and only of an owner with many.
    fn accept_an_eviction(&mut self) {
        let mut lost = self.flows.iter().filter(|(_, it)| self.rig.position(&it.flow).is_none());
        let Some((&id, facts)) = lost.next() else { return };
        assert!(lost.next().is_none() && !facts.is_established(), "{facts:?}");
        let peers = |of: (u8, &Facts)| {
            let kind = |owner: u8, it: &Facts| (owner, it.timeout_s(owner), it.is_established());
            let kind_of = kind(of.0, of.1);
            self.flows.iter().filter(|(id, it)| kind(id.0, it) == kind_of).count() as u32
        };
        let evictable = self.flows.iter().filter(|(_, it)| !it.is_established());
        let longest = evictable.map(|(id, it)| peers((id.0, it))).max().unwrap();
        let own = peers((id.0, facts));
        assert!(own > SMALL / 4 || self.flows.len() as u32 > SMALL && 2 * own >= longest - 1);
        self.flows.remove(&id);
    }

    fn wait(&mut self, seconds: u64) {
        self.rig.wait(seconds);
        let rig = &self.rig;
        self.flows.retain(|(owner, _), facts| {
            let (idle_s, timeout_s) = (rig.now_s - facts.last_s, facts.timeout_s(*owner));
            let is_there = rig.position(&facts.flow).is_some();
            // A restart brings the next keepalive probe forward.
            assert!(is_there || idle_s > timeout_s.min(5 * 86_400), "lost: {facts:?}");
            let slack_s = if facts.restarted { timeout_s / 8 } else { 0 };
            assert!(!is_there || idle_s <= timeout_s + slack_s + 1, "kept: {facts:?}");
            is_there
        });
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Open(owner, n, is_tcp) => self.open((owner, n), is_tcp),
            Step::Answer(owner, n) => self.packet((owner, n), Direction::Reply, 0),
            Step::Continue(owner, n) => self.packet((owner, n), Direction::Request, 0),
            Step::Close(owner, n, by_client, flag) => {
                let direction = if by_client { Direction::Request } else { Direction::Reply };
                self.packet((owner, n), direction, flag);
            }
            Step::Flood(owner, count, completes) => {
                for _ in 0..count {
                    self.floods += 1;
                    let id = (owner, 2_000 + self.floods);
                    self.open(id, true);
                    self.packet(id, Direction::Reply, 0);
                    if completes {
                        self.packet(id, Direction::Request, 0);
                    }
                }
            }
            Step::Wait(seconds) => self.wait(seconds),
            Step::Restart => {
                self.rig.restart();
                self.flows.values_mut().for_each(|facts| facts.restarted = true);
            }
        }
        self.rig.save();
        self.rig.table.check();
        assert_eq!(self.rig.table.len() as usize, self.flows.len());
        assert!(self.flows.len() as u32 <= SMALL);
        assert!(self.flows.values().all(|it| self.rig.position(&it.flow).is_some()));
    }
}

proptest! {
    #[test]
    fn the_table_behaves_like_its_model(steps in steps()) {
        let mut model = Model { rig: Rig::new(SMALL), flows: BTreeMap::new(), floods: 0 };
        steps.into_iter().for_each(|step| model.step(step));
        // Restarts do not make an entry young again.
        for _ in 0..12 {
            model.step(Step::Wait(43_200));
            model.step(Step::Restart);
        }
        prop_assert_eq!((model.rig.table.len(), model.rig.table.next_deadline()), (0, None));
    }
}

#[test]
fn half_a_million_connections_take_under_120_bytes_each_and_give_them_back() {
    let mut rig = Rig::new(capacity_for(8 << 30));
    assert_eq!(rig.table.entries.heap_bytes(), 0);
    assert!((0..500_000).all(|n| rig.connect(&flow(0, 0, n, PROTOCOL_TCP))));
    rig.save();
    let heap = rig.table.entries.heap_bytes();
    assert!(heap + rig.file.len() <= 120 * 500_000, "{heap} and {}", rig.file.len());
    (0..500_000).for_each(|_| rig.table.remove(0));
    assert!(rig.table.entries.heap_bytes() < heap / 100);
}

#[test]
fn an_owner_that_fills_its_share_leaves_room_for_the_others() {
    let mut rig = Rig::new(4_096);
    assert_eq!([0, 1, 2].map(|owner| rig.fill(owner)), [2_048, 682, 228]);
    assert_eq!(rig.refusals(Limit::Connections), (3, Some(Owner::Pod([10, 0, 0, 4].into()))));
    assert!((3..190).all(|owner| rig.fill(owner) >= 4), "however many do that");
    let first = flow(0, 0, 0, PROTOCOL_TCP);
    assert_eq!(rig.state(&first), Some(State::Established));
    // The outside clients have vanished.
    assert_eq!(rig.wait(5 * 86_400 + 1).len(), 2_048 + 682 + 228);
    assert!(rig.connect(&flow(0, 3, 0, PROTOCOL_TCP)));
}

#[test]
fn a_flood_of_handshakes_evicts_its_own() {
    let mut rig = Rig::new(4_096);
    let (established, slow) = (flow(0, 3, 0, PROTOCOL_TCP), flow(0, 4, 0, PROTOCOL_TCP));
    assert!(rig.connect(&established) && rig.open(&slow));
    // Five ports are flooded, which is more than the table holds.
    for (n, owner) in (1..20_000).zip([5, 6, 7, 8, 3].into_iter().cycle()) {
        let flow = flow(0, owner, n, PROTOCOL_TCP);
        assert!(rig.open(&flow) && rig.packet(&flow, Direction::Reply, segment(SYN | ACK)));
        // A sender with a forged address can only guess the number.
        let guess = segment(ACK).map(|it| Segment { acknowledges: n << 12, ..it });
        assert!(rig.packet(&flow, Direction::Request, guess));
    }
    let states = [established, slow].map(|flow| rig.state(&flow));
    assert_eq!(states, [Some(State::Established), Some(State::Handshake)]);
    assert!(rig.connect(&flow(0, 3, 30_000, PROTOCOL_TCP)), "even at a flooded port");
    let (evicted, owner) = rig.refusals(Limit::Handshakes);
    assert!(evicted > 15_000 && matches!(owner, Some(Owner::Port((_, 80)))));
    rig.wait(31);
    assert_eq!(rig.table.len(), 2);
}

#[test]
fn a_range_of_ports_has_few_shares() {
    let mut rig = Rig::new(4_096);
    // Each 65,536 numbers are for another port.
    let connected = (0..200)
        .map(|port| (0..).find(|n| !rig.connect(&flow(0, 3, port << 16 | n, PROTOCOL_TCP))));
    assert_eq!(connected.filter(|count| *count != Some(0)).count(), 17);
    assert_eq!(rig.refusals(Limit::Connections).1, Some(Owner::Port(([10, 60, 0, 3].into(), 0))));
}

#[test]
fn connections_through_the_host_have_shares_of_its_conntrack_table() {
    let mut rig = Rig::new(4_096);
    rig.table.set_conntrack_max(1_024);
    assert_eq!([3, 4].map(|owner| rig.fill(owner)), [512, 170]);
    assert_eq!(rig.refusals(Limit::Conntrack).0, 2);
    assert!(rig.fill(0) > 1_024, "connections between pods are not in it");
}

#[test]
fn an_idle_connection_of_a_pod_lasts_as_long_as_it_answers_probes() {
    let (mut rig, flow) = (Rig::new(4_096), flow(0, 0, 1, PROTOCOL_TCP));
    assert!(rig.connect(&flow));
    for _ in 0..3 {
        assert_eq!(rig.wait(5 * 86_400 + 1).len(), 1);
        assert!(rig.packet(&flow, Direction::Request, segment(ACK)));
    }
    assert_eq!((rig.wait(6 * 86_400).len(), rig.table.len()), (9, 0));
}

#[test]
fn established_connections_are_in_the_part_of_the_file_that_release_0_5_reads() {
    let mut rig = Rig::new(4_096);
    assert!((0..2_000).all(|n| rig.open(&flow(0, 3 + n as u8 % 2, n, PROTOCOL_TCP))));
    rig.wait(10);
    let flows = Vec::from_iter((0..500).map(|n| flow(0, 0, n, PROTOCOL_TCP)));
    assert!(flows.iter().all(|flow| rig.connect(flow)));
    for _ in 0..2 {
        assert!(flows.iter().all(|flow| rig.position(flow).unwrap() < rig.table.front_len));
        rig.restart();
        rig.table.check();
        assert_eq!(rig.table.len(), 2_500);
    }
}

#[test]
fn a_translated_port_keeps_its_lowest_bits() {
    let mut rig = Rig::new(4_096);
    for (port, node) in
        [80, 700, 40_001].into_iter().flat_map(|port| (0..12).map(move |n| (port, n)))
    {
        let kind = Kind::Replica { gateway: Ipv4Addr::new(10, 0, node, 1) };
        let flow = Flow::new(0, kind, PROTOCOL_TCP, (([203, 0, 113, 9].into(), port), REPLICA));
        let seen = rig.table.insert(0, flow).unwrap().1.seen_port;
        assert_eq!((seen & SHARD_MASK, seen == port), (port & SHARD_MASK, node == 0));
    }
    assert_eq!(rig.table.len(), 36);
}
