use std::convert::Infallible;

use rand::TryRng;

use super::*;
use crate::wire::{DATA_HEADER_LEN, TAG_LEN};

/// A deterministic generator (splitmix64), good enough for tests.
struct TestRng(u64);

impl TryRng for TestRng {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        self.try_next_u64().map(|v| v as u32)
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        Ok(z ^ (z >> 31))
    }

    fn try_fill_bytes(&mut self, dst: &mut [u8]) -> Result<(), Infallible> {
        for byte in dst {
            *byte = self.try_next_u64()? as u8;
        }
        Ok(())
    }
}

/// Two nodes on virtual time with a wire that a test may tamper with.
struct Pair {
    now_us: u64,
    rng: TestRng,
    nodes: [Sessions; 2],
    received: [Vec<Vec<u8>>; 2],
    drops: [Vec<DropReason>; 2],
    /// Every datagram sent, with the receiver's number.
    log: Vec<(usize, Vec<u8>)>,
    cut: bool,
    /// Datagrams lost in a hundred.
    loss: u64,
    /// Node 1's address outside its router, which drops what is sent to any other.
    outside: Option<SocketAddr>,
}

fn addr(node: usize) -> SocketAddr {
    format!("10.0.0.{}:7000", node + 1).parse().unwrap()
}

fn node(rng: &mut TestRng, psk: u8, boot: u64, now_us: u64) -> (Sessions, PublicKey) {
    let key = SecretKey::generate(rng);
    let public = key.public_key();
    let me = Identity { key, psk: Psk::from_bytes([psk; 32]), boot, aes: true };
    (Sessions::new(me, now_us, rng), public)
}

impl Pair {
    fn new(psks: [u8; 2]) -> Self {
        let mut rng = TestRng(7);
        let (mut a, key_a) = node(&mut rng, psks[0], 1, 0);
        let (mut b, key_b) = node(&mut rng, psks[1], 1, 0);
        assert_eq!(a.set_peers(&[(key_b, addr(1))]), [Some(PeerId(0))]);
        assert_eq!(b.set_peers(&[(key_a, addr(0))]), [Some(PeerId(0))]);
        Self {
            now_us: 1_000,
            rng,
            nodes: [a, b],
            received: [vec![], vec![]],
            drops: [vec![], vec![]],
            log: vec![],
            cut: false,
            loss: 0,
            outside: None,
        }
    }

    fn send(&mut self, from: usize, payload: &[u8]) {
        let mut datagram = vec![0; DATA_HEADER_LEN];
        datagram.extend_from_slice(&Meta::WHOLE.emit());
        datagram.extend_from_slice(payload);
        datagram.extend_from_slice(&[0; TAG_LEN]);
        match self.nodes[from].seal(self.now_us, PeerId(0), &mut datagram) {
            Ok(()) => self.deliver(1 - from, datagram),
            Err(SealError::NoSession) => {
                let plain = &datagram[DATA_HEADER_LEN..datagram.len() - TAG_LEN];
                self.nodes[from].hold(PeerId(0), plain);
            }
            Err(SealError::Impossible) => panic!("no such peer"),
        }
    }

    fn deliver(&mut self, to: usize, mut bytes: Vec<u8>) {
        self.log.push((to, bytes.clone()));
        if self.cut || self.rng.0.wrapping_mul(0x9e37_79b9) >> 33 & 0x7f < self.loss {
            return;
        }
        let mut out = Vec::new();
        let from = self.outside.filter(|_| to == 0).unwrap_or(addr(1 - to));
        let got = self.nodes[to].handle(self.now_us, from, &mut bytes, &mut self.rng, &mut out);
        match got {
            Ok(DatagramContent::Packet { inner, .. }) => {
                self.received[to].push(bytes[inner].to_vec())
            }
            Ok(_) => {}
            Err(why) => self.drops[to].push(why),
        }
        self.act(to, out);
    }

    fn act(&mut self, node: usize, out: Vec<Output>) {
        for output in out {
            if let Output::Send { to, bytes } = output {
                match self.outside.filter(|_| node == 0) {
                    Some(outside) if to != outside => continue,
                    outside => assert_eq!(to, outside.unwrap_or(addr(1 - node))),
                }
                self.deliver(1 - node, bytes);
            }
        }
    }

    fn run(&mut self, us: u64) {
        let end = self.now_us + us;
        loop {
            for node in 0..2 {
                let mut out = Vec::new();
                self.nodes[node].timer(self.now_us, &mut self.rng, &mut out);
                self.act(node, out);
            }
            let next = self.nodes.iter().filter_map(Sessions::next_deadline).min();
            match next {
                Some(at) if at <= end => self.now_us = at.max(self.now_us),
                _ => break,
            }
        }
        self.now_us = end;
    }

    fn count(&self, kind: Kind) -> usize {
        self.log.iter().filter(|(_, b)| Kind::of(b) == Some(kind)).count()
    }
}

#[test]
fn held_packets_arrive_when_the_session_is_up() {
    let mut pair = Pair::new([1, 1]);
    pair.send(0, b"one");
    pair.send(0, b"two");
    pair.run(10_000);
    assert_eq!(pair.received[1], [b"one".to_vec(), b"two".to_vec()]);
    pair.send(1, b"back");
    assert_eq!(pair.received[0], [b"back".to_vec()]);
    assert_eq!((pair.count(Kind::Initiation), pair.count(Kind::Response)), (1, 1));
    assert!(pair.drops.iter().all(Vec::is_empty));
}

#[test]
fn both_ends_may_begin_at_once() {
    let mut pair = Pair::new([1, 1]);
    pair.send(0, b"a");
    pair.send(1, b"b");
    pair.run(5_000_000);
    assert_eq!(pair.received, [vec![b"b".to_vec()], vec![b"a".to_vec()]]);
    for n in 0..50u8 {
        pair.send(0, &[n]);
        pair.send(1, &[n]);
    }
    assert_eq!((pair.received[0].len(), pair.received[1].len()), (51, 51));
}

#[test]
fn a_node_of_another_cluster_gets_no_reply() {
    let mut pair = Pair::new([1, 2]);
    pair.send(0, b"x");
    pair.run(40_000_000);
    assert!(pair.received[1].is_empty());
    assert!(pair.log.iter().all(|(to, _)| *to == 1), "no answer");
    assert!(pair.drops[1].iter().all(|d| *d == DropReason::BadHandshake));
    let tries = pair.count(Kind::Initiation);
    assert!((5..=15).contains(&tries), "{tries} tries in 30 s");
    assert_eq!(pair.nodes[0].next_deadline(), None, "given up");
}

#[test]
fn an_unlisted_key_gets_no_reply() {
    let mut pair = Pair::new([1, 1]);
    assert!(pair.nodes[1].set_peers(&[]).is_empty());
    pair.send(0, b"x");
    pair.run(2_000_000);
    assert!(pair.received[1].is_empty() && pair.log.iter().all(|(to, _)| *to == 1));
    assert!(!pair.drops[1].is_empty());
}

#[test]
fn data_is_accepted_once() {
    let mut pair = Pair::new([1, 1]);
    pair.send(0, b"one");
    pair.run(10_000);
    let data: Vec<_> = pair
        .log
        .iter()
        .filter(|(to, b)| *to == 1 && Kind::of(b) == Some(Kind::Data))
        .cloned()
        .collect();
    pair.deliver(1, data[0].1.clone());
    assert_eq!(pair.drops[1], [DropReason::Replayed]);
    let mut forged = data[0].1.clone();
    forged[8] = 99;
    pair.deliver(1, forged);
    assert_eq!(pair.drops[1][1], DropReason::Unauthenticated);
    pair.send(0, b"after");
    assert_eq!(pair.received[1].len(), 2, "a forged counter does not move the window");
}

#[test]
fn a_recorded_initiation_is_refused() {
    let mut pair = Pair::new([1, 1]);
    pair.send(0, b"one");
    pair.run(10_000);
    let initiation = pair.log[0].1.clone();
    pair.run(1_000_000);
    pair.deliver(1, initiation);
    assert_eq!(pair.drops[1], [DropReason::Replayed]);
    pair.send(1, b"still up");
    assert_eq!(pair.received[0].len(), 1);
}

#[test]
fn sessions_rekey_under_traffic_without_loss() {
    let mut pair = Pair::new([1, 1]);
    let mut sent = 0;
    while pair.now_us < 10 * 60_000_000 {
        pair.send(0, b"tick");
        pair.send(1, b"tock");
        sent += 1;
        pair.run(500_000);
    }
    assert_eq!((pair.received[1].len(), pair.received[0].len()), (sent, sent));
    let handshakes = pair.count(Kind::Response);
    assert!((4..=8).contains(&handshakes), "{handshakes} in ten minutes");
}

#[test]
fn idle_peers_are_silent_and_sessions_end() {
    let mut pair = Pair::new([1, 1]);
    pair.send(0, b"one");
    pair.run(2_000_000);
    let sent = pair.log.len();
    pair.run(400_000_000);
    assert_eq!(pair.log.len(), sent, "nothing to say");
    assert_eq!((pair.nodes[0].up().count(), pair.nodes[1].up().count()), (0, 0));
    assert_eq!(pair.nodes[0].next_deadline(), None);
    pair.send(1, b"again");
    pair.run(10_000);
    assert_eq!(pair.received[0], [b"again".to_vec()]);
}

#[test]
fn a_restarted_peer_is_reached_again_at_once() {
    let mut pair = Pair::new([1, 1]);
    pair.send(0, b"one");
    pair.run(10_000);
    // Node 1 comes back with the same key and a new boot, and knows nothing of the session.
    let key_a = pair.nodes[0].me.key.public_key();
    let me = Identity {
        key: pair.nodes[1].me.key.clone(),
        psk: Psk::from_bytes([1; 32]),
        boot: 2,
        aes: true,
    };
    pair.nodes[1] = Sessions::new(me, pair.now_us, &mut pair.rng);
    pair.nodes[1].set_peers(&[(key_a, addr(0))]);
    pair.send(0, b"lost");
    pair.run(50_000);
    assert_eq!(pair.drops[1], [DropReason::UnknownSession]);
    pair.send(0, b"arrives");
    assert_eq!(pair.received[1].last().unwrap(), b"arrives");
}

#[test]
fn a_cut_is_noticed_and_healed() {
    let mut pair = Pair::new([1, 1]);
    pair.send(0, b"one");
    pair.run(10_000);
    pair.cut = true;
    pair.send(0, b"lost");
    let before = pair.count(Kind::Initiation);
    pair.run(10_000_000);
    assert!(pair.count(Kind::Initiation) > before, "a handshake probes the path");
    pair.cut = false;
    pair.run(5_000_000);
    pair.send(0, b"two");
    assert_eq!(pair.received[1].last().unwrap(), b"two");
}

#[test]
fn pending_is_bounded() {
    let mut pair = Pair::new([1, 1]);
    pair.cut = true;
    for n in 0..200u8 {
        pair.send(0, &[n]);
    }
    pair.cut = false;
    pair.run(10_000);
    assert_eq!(pair.received[1].len(), PENDING_MAX);
    assert_eq!(pair.received[1].last().unwrap(), &[199]);
}

#[test]
fn a_handshake_flood_meets_cookies_and_then_silence() {
    let mut rng = TestRng(3);
    let (mut victim, victim_key) = node(&mut rng, 1, 1, 0);
    let (mut outs, mut cookies, mut limited) = (Vec::new(), 0, 0);
    // These senders have the cluster key but are not peers, so every initiation costs the victim a
    // Noise read.
    for n in 0..600 {
        let (mut sender, _) = node(&mut rng, 1, 1, 0);
        sender.set_peers(&[(victim_key, addr(1))]);
        sender.initiate(0, PeerId(0), &mut rng, &mut outs);
        let Some(Output::Send { mut bytes, .. }) = outs.pop() else { panic!("no initiation") };
        let from: SocketAddr = format!("10.1.{}.{}:9", n / 250, n % 250).parse().unwrap();
        match victim.handle(0, from, &mut bytes, &mut rng, &mut outs) {
            Err(DropReason::HandshakeLimit) => limited += 1,
            Err(DropReason::BadHandshake) => {}
            other => panic!("{other:?}"),
        }
        cookies += outs.drain(..).count();
    }
    let worked_on = 600 - limited;
    assert!(worked_on <= HANDSHAKE_BURST as usize, "{worked_on}");
    assert!(cookies > 300, "{cookies}");
}

#[test]
fn under_load_a_peer_gets_in_with_a_cookie() {
    let mut pair = Pair::new([1, 1]);
    while pair.nodes[1].bucket.left(pair.now_us) >= COOKIE_BELOW {
        pair.nodes[1].bucket.take(pair.now_us);
    }
    // No refill during this test's first try.
    pair.nodes[1].bucket.per_s = 0;
    pair.send(0, b"x");
    pair.run(2_000_000);
    assert_eq!(pair.count(Kind::Cookie), 1);
    assert_eq!(pair.received[1], [b"x".to_vec()]);
}

#[test]
fn without_aes_on_one_end_chacha_is_used() {
    let mut pair = Pair::new([1, 1]);
    pair.nodes[1].me.aes = false;
    pair.send(0, b"x");
    pair.run(10_000);
    assert_eq!(pair.received[1], [b"x".to_vec()]);
}

#[test]
fn sessions_survive_changes_of_the_peer_list() {
    let mut pair = Pair::new([1, 1]);
    pair.send(0, b"x");
    pair.run(10_000);
    let key_b = pair.nodes[1].me.key.public_key();
    let (_, other) = node(&mut pair.rng, 1, 1, 0);
    let me = pair.nodes[0].me.key.public_key();
    let ids = pair.nodes[0].set_peers(&[
        (other, addr(5)),
        (key_b, addr(1)),
        (me, addr(0)),
        (other, addr(6)),
    ]);
    assert_eq!(ids, [Some(PeerId(1)), Some(PeerId(0)), None, None]);
    assert_eq!(pair.nodes[0].up().count(), 1);
    pair.nodes[0].set_peers(&[(other, addr(5))]);
    assert_eq!(pair.nodes[0].up().count(), 0);
    assert_eq!(pair.nodes[0].indexes.slots.iter().flatten().count(), 0, "no index leaks");
}

mod hostile {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// After any period of heavy loss both ends recover, and no packet is misinterpreted.
        #[test]
        fn loss_heals(seed: u64, loss in 1u64..90, sends in proptest::collection::vec((0usize..2, 0u64..3_000_000), 1..60)) {
            let mut pair = Pair::new([1, 1]);
            pair.rng = TestRng(seed);
            pair.loss = loss;
            for (from, wait_us) in sends {
                pair.send(from, b"lossy");
                pair.run(wait_us);
            }
            pair.loss = 0;
            for _ in 0..40 {
                pair.send(0, b"ping");
                pair.send(1, b"pong");
                pair.run(200_000);
            }
            pair.send(0, b"last0");
            pair.send(1, b"last1");
            prop_assert_eq!(pair.received[1].last().unwrap(), b"last0");
            prop_assert_eq!(pair.received[0].last().unwrap(), b"last1");
            for drops in &pair.drops {
                prop_assert!(!drops.contains(&DropReason::Unauthenticated));
                prop_assert!(!drops.contains(&DropReason::OuterMalformed));
            }
        }

        /// Whatever arrives, a node neither panics nor answers, and its session goes on.
        #[test]
        fn any_datagram(kind in 0u8..6, mut bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            let mut pair = Pair::new([1, 1]);
            pair.send(0, b"x");
            pair.run(10_000);
            if let Some(b) = bytes.get_mut(..4) { b.copy_from_slice(&[kind, 1, 0, 0]); }
            let log = pair.log.len();
            pair.deliver(1, bytes);
            prop_assert_eq!(pair.log.len(), log + 1);
            prop_assert_eq!(pair.drops[1].len(), 1);
            pair.send(0, b"y");
            prop_assert_eq!(pair.received[1].len(), 2);
        }

        /// One flipped bit anywhere in a true message is refused.
        #[test]
        fn flipped_bits(which in 0usize..4, at in any::<prop::sample::Index>(), bit in 0u8..8) {
            let mut pair = Pair::new([1, 1]);
            pair.send(0, b"x");
            pair.run(400_000);
            let (to, mut bytes) = pair.log[which % pair.log.len()].clone();
            let mut fresh = Pair::new([1, 1]);
            let at = at.index(bytes.len());
            // mac2 is only looked at under load.
            let handshake = Kind::of(&bytes) != Some(Kind::Data);
            prop_assume!(!(handshake && at >= bytes.len() - 16));
            bytes[at] ^= 1 << bit;
            let (pair, fresh_needed) = if handshake { (&mut fresh, true) } else { (&mut pair, false) };
            if fresh_needed { pair.cut = true; pair.send(0, b"x"); pair.run(0); pair.cut = false; }
            let (got, log) = (pair.received[to].len(), pair.log.len());
            pair.deliver(to, bytes);
            prop_assert_eq!(pair.received[to].len(), got);
            prop_assert_eq!(pair.log.len(), log + 1);
            prop_assert_eq!(pair.drops[to].len(), 1);
        }
    }
}

#[test]
fn a_node_behind_nat_stays_reachable_through_new_mappings_and_lost_sessions() {
    let mut pair = Pair::new([1, 1]);
    pair.nodes[0].set_nat(0, PeerId(0), Nat { follows_peer: true, keeps_open: false });
    pair.nodes[1].set_nat(0, PeerId(0), Nat { follows_peer: false, keeps_open: true });
    for (port, loses_session) in [(1, false), (2, false), (3, true)] {
        pair.outside = Some(SocketAddr::from(([192, 0, 2, 1], port)));
        if loses_session {
            let peer = pair.nodes[0].peer_mut(PeerId(0)).unwrap();
            (peer.current, peer.previous, peer.roamed) = (None, None, None);
        }
        pair.run(NAT_KEEPALIVE_US + UNANSWERED_US + 2 * KEEPALIVE_US);
        assert!(pair.nodes[0].peer(PeerId(0)).unwrap().current.is_some());
        assert_eq!(pair.nodes[0].endpoint(PeerId(0)), pair.outside);
    }
    pair.log.clear();
    pair.run(60_000_000);
    assert_eq!(pair.count(Kind::Initiation), 0, "keepalives are answered");
    assert!((48..=60).contains(&pair.count(Kind::Data)), "{}", pair.count(Kind::Data));
}

/// The counter of a datagram that is sealed on a lane.
fn seal_on(session: &Session, lane: u8) -> (u64, Vec<u8>) {
    let mut datagram =
        [&[0; DATA_HEADER_LEN][..], &Meta::WHOLE.emit(), b"x", &[0; TAG_LEN]].concat();
    session.seal((Lane(lane), 16), &mut datagram, 1_000).unwrap();
    (crate::wire::DataHeader::parse(&datagram).unwrap().counter, datagram)
}

#[test]
fn no_counter_is_used_twice() {
    let mut pair = Pair::new([1, 1]);
    pair.send(0, b"hello");
    pair.run(1_000_000);
    let mut counters = BTreeSet::new();
    for _process in 0..3 {
        let session = pair.nodes[0].current(pair.now_us, PeerId(0)).unwrap();
        assert_eq!(session.release(), Release::WithLanes);
        let sealed = std::thread::scope(|scope| {
            let seal = || Vec::from_iter((0..600).map(|n| seal_on(&session, [0, 9, 127][n % 3])));
            [(); 4].map(|()| scope.spawn(seal)).map(|worker| worker.join().unwrap())
        });
        let seen = pair.received[1].len();
        for (counter, datagram) in sealed.into_iter().flatten() {
            assert!(counters.insert(counter), "{counter:x}");
            pair.deliver(1, datagram);
        }
        assert_eq!(pair.received[1].len() - seen, 2_400, "{:?}", pair.drops[1]);
        for at in 0..2 {
            let (old, mut rng) = (&mut pair.nodes[at], TestRng(9));
            let (key, psk) = (old.me.key.clone(), old.me.psk.clone());
            let mut new = Sessions::new(Identity { key, psk, boot: 2, aes: true }, 0, &mut rng);
            new.set_peers(&[(old.key(PeerId(0)).unwrap(), addr(1 - at))]);
            new.take_over(pair.now_us, &old.hand_over());
            assert!(old.current(pair.now_us, PeerId(0)).is_none());
            *old = new;
        }
        let (_, replayed) = pair.log.last().unwrap().clone();
        pair.deliver(1, replayed);
        assert_eq!(pair.drops[1].pop(), Some(DropReason::Replayed));
    }
}

#[test]
fn a_peer_that_has_not_shown_lanes_gets_one_counter() {
    let mut pair = Pair::new([1, 1]);
    pair.send(0, b"hello");
    pair.run(1_000);
    let session = pair.nodes[0].current(pair.now_us, PeerId(0)).unwrap();
    assert_eq!(session.release(), Release::Unknown);
    let [first, second] = [9, 17].map(|lane| seal_on(&session, lane).0);
    assert_eq!((Lane::of(first), second), (Lane::MAIN, first + 1));
}
