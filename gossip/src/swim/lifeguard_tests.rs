//! Tests of Lifeguard (Dadgar, Phillips, Currey 2017): local health, nacks, dynamic suspicion
//! timeouts and the buddy system.

use std::net::SocketAddr;

use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;

use super::tests::addr;
use super::*;
use crate::config::Profile;
use crate::frame::{KeyRing, SecretKey};
use crate::member::State;
use crate::message::{Accusers, Message, Status, Update};
use crate::outbox::{Dest, Sender};
use crate::wire::Reader;

const PROBE_US: u64 = Timing::of(Profile::Lan).probe_us;
const ACK_US: u64 = Timing::of(Profile::Lan).ack_min_us;
const NACK_US: u64 = Timing::of(Profile::Lan).nack_us();
/// Enough for two stages of three helpers each.
const NAMES: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

/// A sent message, reduced to the fields that these tests check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SentMessage {
    Ping(u32),
    Ack(u32),
    Nack(u32),
    PingReq(u32, Nid),
    Update(Nid, u64, Status),
}

/// A membership core that knows all of [`NAMES`], with a virtual clock.
struct Peer {
    nid: Nid,
    swim: Swim,
    now_us: u64,
    rng: Xoshiro256PlusPlus,
    net: Outbox,
}

fn place(name: &str) -> SocketAddr {
    addr(NAMES.iter().position(|n| *n == name).unwrap() as u16 + 1)
}

fn dest(name: &str) -> Dest {
    let to = crate::frame::Binding::To { nid: Nid::of(name), generation: 1 };
    Dest { addr: place(name), to }
}

fn update(name: &str, status: Status, accusers: Accusers) -> Update<'_> {
    let (nid, full) = (Nid::of(name), Some((name, place(name))));
    Update { nid, full, generation: 1, incarnation: 0, status, accusers, proof: None }
}

impl Peer {
    fn new(name: &str) -> Peer {
        let me = Member {
            name: name.into(),
            addr: place(name),
            generation: 1,
            incarnation: 0,
            state: State::Alive,
            rtt_us: 0,
        };
        let swim = Swim::new(
            me,
            Timing::of(Profile::Lan),
            Join::new(&[], None),
            std::sync::Arc::new(crate::TrustAll),
        );
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
        let mut net = Outbox::default();
        net.start(&mut rng);
        let mut peer = Peer { nid: Nid::of(name), swim, now_us: 5, rng, net };
        for other in NAMES.iter().filter(|n| **n != name) {
            let alive = update(other, Status::Alive, Accusers::default());
            peer.act(|swim, ctx| swim.apply(&alive, ctx));
        }
        peer.drain_queue();
        peer
    }

    fn act<T>(&mut self, what: impl FnOnce(&mut Swim, &mut Ctx<'_>) -> T) -> T {
        let mut out = Vec::new();
        let (rng, net) = (&mut self.rng, &mut self.net);
        what(&mut self.swim, &mut Ctx { now_us: self.now_us, rng, net, out: &mut out })
    }

    /// Outgoing datagrams by recipient, with piggybacked updates.
    fn frames(&mut self) -> Vec<(&'static str, Vec<u8>)> {
        let (mut out, swim) = (Vec::new(), &mut self.swim);
        let me = Sender { nid: self.nid, generation: 1 };
        let piggyback = |dest, packet: &mut Vec<u8>, room| swim.piggyback(dest, packet, room);
        self.net.flush(&keys(), me, self.now_us, &mut out, piggyback);
        let to = |addr| NAMES.into_iter().find(|n| place(n) == addr).unwrap();
        let frame = |output| match output {
            Output::Send { to: addr, bytes } => (to(addr), bytes),
            other => panic!("{other:?}"),
        };
        out.into_iter().map(frame).collect()
    }

    /// Outgoing messages by recipient.
    fn sent(&mut self) -> Vec<(&'static str, Vec<SentMessage>)> {
        let frames = self.frames();
        frames.into_iter().map(|(to, frame)| (to, opened(to, &frame, read))).collect()
    }

    fn sent_to(&mut self, name: &str) -> Vec<SentMessage> {
        self.sent().into_iter().filter(|(to, _)| *to == name).flat_map(|(_, sent)| sent).collect()
    }

    /// Drains the broadcast queue.
    fn drain_queue(&mut self) {
        for _ in 0..100 {
            self.act(|swim, ctx| swim.flush(ctx));
            self.sent();
        }
        assert!(self.swim.queue.is_empty());
    }

    fn receive(&mut self, from: &str, message: Message<'_>) {
        self.act(|swim, ctx| swim.on_message(Nid::of(from), dest(from), &message, ctx));
    }

    /// Advances time and fires due timers.
    fn pass(&mut self, time_us: u64) {
        let end_us = self.now_us + time_us;
        while let Some(at_us) = self.swim.next_deadline().filter(|at| *at <= end_us) {
            self.now_us = at_us;
            self.act(|swim, ctx| swim.timer(ctx));
        }
        self.now_us = end_us;
    }

    fn state(&self, name: &str) -> State {
        self.swim.table.get(Nid::of(name)).unwrap().member.state
    }

    /// Starts a probe and returns its sequence number.
    fn probe(&mut self, name: &str) -> u32 {
        assert!(self.act(|swim, ctx| swim.probe(Nid::of(name), ctx)));
        match self.sent_to(name).first() {
            Some(SentMessage::Ping(seq)) => *seq,
            other => panic!("{other:?}"),
        }
    }

    /// The suspicion timeout from the first accusation, without the grace period.
    fn suspects_us(&self, name: &str) -> u64 {
        let suspicion = self.swim.table.get(Nid::of(name)).unwrap().suspicion.as_ref().unwrap();
        let grace_us = if suspicion.verified { 0 } else { suspicion.grace_us };
        suspicion.deadline_us - suspicion.since_us - grace_us
    }
}

fn keys() -> KeyRing {
    KeyRing::new(&SecretKey::new(1, [7; 32]))
}

/// Decrypts a frame and passes its messages to `read`.
fn opened<T>(to: &str, frame: &[u8], read: impl FnOnce(Reader<'_>) -> T) -> T {
    let mut scratch = Vec::new();
    let opened = keys().open(Nid::of(to), 1, frame, &mut scratch).unwrap();
    let mut reader = Reader::new(opened.plain);
    assert!(reader.u64().is_some() && reader.varint().is_some());
    read(reader)
}

fn read(mut reader: Reader<'_>) -> Vec<SentMessage> {
    let mut sent = Vec::new();
    while let Some(message) = Message::next(&mut reader) {
        match message {
            Message::Ping { seq, .. } => sent.push(SentMessage::Ping(seq)),
            Message::Ack { seq } => sent.push(SentMessage::Ack(seq)),
            Message::Nack { seq } => sent.push(SentMessage::Nack(seq)),
            Message::PingReq { seq, target } => sent.push(SentMessage::PingReq(seq, target)),
            Message::Updates(mut updates) => {
                while let Some(u) = Update::read(&mut updates) {
                    sent.push(SentMessage::Update(u.nid, u.incarnation, u.status));
                }
            }
            _ => {}
        }
    }
    sent
}

/// Delivers all datagrams from one peer to another.
fn deliver(from: (&str, &mut Peer), to: (&str, &mut Peer)) {
    for (_, frame) in from.1.frames().into_iter().filter(|(name, _)| *name == to.0) {
        opened(to.0, &frame, |mut reader| {
            while let Some(message) = Message::next(&mut reader) {
                to.1.receive(from.0, message);
            }
        });
    }
}

#[test]
fn helper_nacks_once_and_still_forwards_a_late_ack() {
    let mut helper = Peer::new("b");
    helper.receive("a", Message::PingReq { seq: 9, target: Nid::of("c") });
    let Some(SentMessage::Ping(seq)) = helper.sent_to("c").first().copied() else {
        panic!("no ping")
    };
    helper.pass(NACK_US - 1);
    assert_eq!(helper.sent_to("a"), [], "there is time left");
    helper.pass(1);
    assert_eq!(helper.sent_to("a"), [SentMessage::Nack(9)]);
    helper.pass(PROBE_US / 2);
    assert_eq!(helper.sent_to("a"), [], "once");
    helper.receive("c", Message::Ack { seq });
    assert_eq!(helper.sent_to("a"), [SentMessage::Ack(9)], "late is better than never");
    helper.receive("a", Message::PingReq { seq: 10, target: Nid::of("c") });
    helper.pass(NACK_US);
    assert!(helper.sent_to("a").contains(&SentMessage::Nack(10)));
    helper.pass(PROBE_US * 10);
    assert_eq!(helper.sent_to("a"), [], "once, also in the end");
    assert!(helper.swim.relays.is_empty());
}

#[test]
fn helper_nacks_an_unknown_target_at_once_and_a_responsive_one_never() {
    let mut helper = Peer::new("b");
    helper.receive("a", Message::PingReq { seq: 9, target: Nid::of("c") });
    let Some(SentMessage::Ping(seq)) = helper.sent_to("c").first().copied() else {
        panic!("no ping")
    };
    helper.receive("d", Message::Ack { seq });
    assert_eq!(helper.sent_to("a"), [], "another's answer is none");
    helper.receive("c", Message::Ack { seq });
    assert_eq!(helper.sent_to("a"), [SentMessage::Ack(9)]);
    helper.pass(PROBE_US * 2);
    assert_eq!(helper.sent_to("a"), []);
    helper.receive("a", Message::PingReq { seq: 10, target: Nid::of("nobody") });
    assert_eq!(helper.sent_to("a"), [SentMessage::Nack(10)]);
}

/// Probes a silent `b` with a known RTT of `rtt_us`, and returns the prober's health score. `nacks`
/// is the number of helpers that nack in each stage, and `way_us` the one-way latency to them.
fn health_after(nacks: [usize; 2], way_us: u64, rtt_us: u32) -> u32 {
    let mut prober = Peer::new("a");
    prober.swim.table.touch(Nid::of("b")).unwrap().member.rtt_us = rtt_us;
    if rtt_us > 0 {
        // As when the probe has grown to its limit.
        prober.swim.timing.delay_max_us = PROBE_US;
    }
    let seq = prober.probe("b");
    let end_us = prober.now_us + PROBE_US;
    let ask = SentMessage::PingReq(seq, Nid::of("b"));
    let mut coming: Vec<(u64, &str)> = Vec::new();
    let mut stages = nacks.into_iter();
    while prober.now_us < end_us {
        let asked = prober.sent().into_iter().filter(|(_, sent)| sent.contains(&ask));
        let helpers: Vec<&str> = asked.map(|(to, _)| to).collect();
        if !helpers.is_empty() {
            assert_eq!(helpers.len(), 3, "{helpers:?}");
            let nacking = stages.next().unwrap();
            for name in helpers.into_iter().take(nacking) {
                let mut helper = Peer::new(name);
                let from_us = helper.now_us;
                helper.receive("a", Message::PingReq { seq, target: Nid::of("b") });
                while helper.sent_to("a").is_empty() {
                    helper.pass(1_000);
                }
                coming.push((prober.now_us + 2 * way_us + helper.now_us - from_us, name));
            }
            // Nacks from a member that was not asked do not count.
            (0..3).for_each(|_| prober.receive("b", Message::Nack { seq }));
        }
        assert_eq!(prober.state("b"), State::Alive);
        prober.pass(1_000);
        let now_us = prober.now_us;
        for (_, name) in coming.extract_if(.., |(at_us, _)| *at_us <= now_us) {
            prober.receive(name, Message::Nack { seq });
        }
    }
    assert_eq!(stages.next(), None, "both stages");
    assert_eq!(prober.state("b"), State::Suspect, "it is suspected all the same");
    prober.swim.health()
}

#[test]
fn missing_nacks_degrade_local_health() {
    for (nacks, health) in
        [([0, 0], 1), ([3, 0], 1), ([0, 3], 1), ([3, 1], 0), ([1, 3], 0), ([3, 3], 0)]
    {
        assert_eq!(health_after(nacks, 500, 0), health, "{nacks:?}");
    }
}

#[test]
fn nacks_of_the_last_stage_arrive_in_time() {
    for way_us in [0, 1_000, 10_000, 20_000, 24_000] {
        assert_eq!(health_after([3, 3], way_us, 0), 0, "{way_us} us each way");
    }
    assert_eq!(health_after([3, 3], 60_000, 0), 1, "this far from all helpers it may be us");
}

#[test]
fn no_nack_is_expected_from_a_helper_asked_too_late() {
    // A slow target's ack timeout is so long that the second stage starts just before the probe
    // ends.
    let slow_us = PROBE_US as u32;
    assert_eq!(health_after([2, 0], 500, slow_us), 0);
    assert_eq!(health_after([1, 0], 500, slow_us), 1);
}

#[test]
fn local_health_scales_probe_timeouts() {
    for score in [0, 1, 3, 8, 20] {
        let mut prober = Peer::new("a");
        prober.swim.health.degrade(score);
        let times = u64::from(score.min(8)) + 1;
        let seq = prober.probe("b");
        prober.pass(ACK_US * times - 1);
        assert_eq!(prober.sent(), [], "score {score}: nobody is asked for help yet");
        prober.pass(1);
        assert!(
            prober.sent().iter().any(|(_, s)| s.contains(&SentMessage::PingReq(seq, Nid::of("b"))))
        );
        prober.pass((PROBE_US - ACK_US) * times - 1);
        assert_eq!(prober.state("b"), State::Alive, "score {score}: it has time to answer");
        prober.pass(1);
        assert_eq!(prober.state("b"), State::Suspect);
    }
}

#[test]
fn acks_improve_local_health_and_refuting_degrades_it() {
    let mut prober = Peer::new("a");
    prober.swim.health.degrade(2);
    for left in [1, 0, 0] {
        let seq = prober.probe("b");
        prober.receive("b", Message::Ack { seq });
        assert_eq!(prober.swim.health(), left);
    }
    let accused = update("a", Status::Suspect, Accusers::one(Nid::of("b")));
    prober.act(|swim, ctx| swim.apply(&accused, ctx));
    assert_eq!(prober.swim.health(), 1, "who is suspected asks why");
}

#[test]
fn suspicion_shrinks_with_each_confirmation_and_only_with_new_ones() {
    let timing = Timing::of(Profile::Lan);
    let (min_us, max_us) = (timing.suspicion_min_us, timing.suspicion_max_us);
    let mut peer = Peer::new("a");
    let mut accuse = |by: &str| {
        let suspect = update("b", Status::Suspect, Accusers::one(Nid::of(by)));
        peer.act(|swim, ctx| swim.apply(&suspect, ctx));
        peer.suspects_us("b")
    };
    assert_eq!(accuse("c"), max_us);
    assert_eq!(accuse("c"), max_us, "the same accuser");
    // Lifeguard: max - (max - min) * ln(c) / ln(K); ln 2 / ln 3 is 0.6309.
    assert_eq!(accuse("d"), max_us - (max_us - min_us) * 631 / 1000);
    assert_eq!(accuse("e"), min_us);
    assert_eq!(accuse("x"), min_us, "a fourth changes nothing");
}

#[test]
fn suspicion_that_is_confirmed_ends_earlier() {
    // The time from the failed local probe to the death, with these confirmations.
    let dies_us = |confirmed: &[&str]| {
        let mut peer = Peer::new("a");
        peer.probe("b");
        peer.pass(PROBE_US);
        let since_us = peer.now_us;
        for by in confirmed {
            let suspect = update("b", Status::Suspect, Accusers::one(Nid::of(by)));
            peer.act(|swim, ctx| swim.apply(&suspect, ctx));
        }
        while peer.state("b") != State::Dead {
            peer.pass(1_000);
        }
        peer.now_us - since_us
    };
    let (alone, two, three) = (dies_us(&[]), dies_us(&["c"]), dies_us(&["c", "d"]));
    assert!(alone > two && two > three, "{alone} {two} {three}");
}

/// The times from a probe that gets no ack to the suspicion and to the death. `each_step` runs
/// every millisecond.
fn detection_us(each_step: impl Fn(&mut Peer)) -> [Option<u64>; 2] {
    let mut peer = Peer::new("a");
    let start_us = peer.now_us;
    peer.probe("b");
    [State::Suspect, State::Dead].map(|state| {
        while peer.state("b") != state && peer.now_us < start_us + 30_000_000 {
            each_step(&mut peer);
            peer.pass(1_000);
        }
        (peer.state("b") == state).then(|| peer.now_us - start_us)
    })
}

#[test]
fn a_node_that_runs_late_waits_longer_and_still_detects_a_failure() {
    let [Some(suspect_us), Some(dead_us)] = detection_us(|_| {}) else { panic!() };
    let late = detection_us(|peer| peer.swim.delay.observe(peer.now_us, 520_000));
    let [Some(late_suspect_us), Some(late_dead_us)] = late else { panic!("{late:?}") };
    assert!(late_suspect_us.abs_diff(suspect_us + 2_000_000) < 10_000, "{late_suspect_us}");
    assert!(late_dead_us > dead_us + 3_000_000, "{late_dead_us}");
}

#[test]
fn a_node_with_unread_datagrams_accuses_nobody() {
    assert_eq!(detection_us(|peer| peer.swim.unread_since_us = Some(0)), [None, None]);
    let [_, dead_us] = detection_us(|peer| {
        peer.swim.unread_since_us = (peer.state("b") == State::Suspect).then_some(0);
    });
    assert_eq!(dead_us, None);
}

#[test]
fn a_late_ack_withdraws_the_accusation() {
    let mut peer = Peer::new("a");
    let seq = peer.probe("b");
    peer.pass(PROBE_US);
    let is_verified = |peer: &Peer| {
        peer.swim.table.get(Nid::of("b")).unwrap().suspicion.as_ref().unwrap().verified
    };
    peer.receive("c", Message::Ack { seq });
    assert!(is_verified(&peer), "only the target's own ack counts");
    peer.receive("b", Message::Ack { seq });
    assert!(!is_verified(&peer));
}

#[test]
fn buddy_ping_notifies_the_suspect_and_the_ack_carries_the_refutation() {
    let (mut prober, mut suspect) = (Peer::new("a"), Peer::new("b"));
    let seq = prober.probe("b");
    prober.receive("b", Message::Ack { seq });
    let seq = prober.probe("b");
    prober.receive("b", Message::Ack { seq });
    let accused = update("b", Status::Suspect, Accusers::one(Nid::of("c")));
    prober.act(|swim, ctx| swim.apply(&accused, ctx));
    prober.swim.probes.clear();
    // The suspect is notified even after the broadcast has finished.
    prober.drain_queue();
    assert!(prober.act(|swim, ctx| swim.probe(Nid::of("b"), ctx)));
    let ping = prober.sent_to("b");
    let expected = SentMessage::Update(Nid::of("b"), 0, Status::Suspect);
    assert!(
        matches!(ping[..], [SentMessage::Ping(_), n] if n == expected),
        "one datagram: {ping:?}"
    );
    // Again, to the suspect itself.
    prober.swim.probes.clear();
    assert!(prober.act(|swim, ctx| swim.probe(Nid::of("b"), ctx)));
    deliver(("a", &mut prober), ("b", &mut suspect));
    assert_eq!(suspect.swim.table.me().incarnation, 1, "it refutes");
    assert_eq!(prober.state("b"), State::Suspect);
    deliver(("b", &mut suspect), ("a", &mut prober));
    assert_eq!(prober.state("b"), State::Alive, "in the datagram with the ack");
    assert!(prober.swim.probes.is_empty());
}

#[test]
fn buddy_ping_to_an_alive_member_carries_no_update() {
    let mut prober = Peer::new("a");
    assert!(prober.act(|swim, ctx| swim.probe(Nid::of("b"), ctx)));
    assert!(matches!(prober.sent_to("b")[..], [SentMessage::Ping(_)]));
}

/// Receives `c`'s suspicion of `b` and lets it time out. Returns all messages sent to `b`.
fn receives_a_suspicion(verdict: Option<Status>) -> (Peer, Vec<SentMessage>) {
    let mut peer = Peer::new("a");
    let suspect = update("b", Status::Suspect, Accusers::one(Nid::of("c")));
    peer.act(|swim, ctx| swim.apply(&suspect, ctx));
    // The node may have been chosen to probe at once, which this test excludes.
    peer.swim.probes.clear();
    peer.drain_queue();
    peer.pass(peer.suspects_us("b") + PROBE_US - 1);
    let mut sent = peer.sent_to("b");
    if let Some(status) = verdict {
        let verdict = update("b", status, Accusers::default());
        peer.act(|swim, ctx| swim.apply(&verdict, ctx));
    }
    peer.pass(PROBE_US + ACK_US);
    sent.extend(peer.sent_to("b"));
    (peer, sent)
}

fn has_ping(sent: &[SentMessage]) -> bool {
    sent.iter().any(|sent| matches!(sent, SentMessage::Ping(_)))
}

#[test]
fn unverified_suspicion_waits_for_the_accusers_verdict() {
    let (peer, sent) = receives_a_suspicion(Some(Status::Dead));
    assert_eq!(peer.state("b"), State::Dead);
    assert!(!has_ping(&sent), "{sent:?}");
    // If the accuser stays silent, the node probes by itself.
    let (mut peer, sent) = receives_a_suspicion(None);
    assert!(has_ping(&sent), "{sent:?}");
    peer.pass(2 * PROBE_US);
    assert_eq!(peer.state("b"), State::Dead);
}

#[test]
fn death_report_is_verified_before_it_is_broadcast() {
    let mut peer = Peer::new("a");
    let dead = update("b", Status::Dead, Accusers::default());
    peer.act(|swim, ctx| swim.apply(&dead, ctx));
    assert_eq!(peer.state("b"), State::Suspect);
    let mut sent = peer.sent();
    for _ in 0..100 {
        peer.pass(1_000);
        sent.extend(peer.sent());
    }
    let others = sent.iter().filter(|(to, _)| *to != "b").flat_map(|(_, sent)| sent);
    let told =
        others.filter(|sent| matches!(sent, SentMessage::Update(nid, ..) if *nid == Nid::of("b")));
    assert_eq!(told.count(), 0, "{sent:?}");
    // Push/pull does not spread it either, but the member itself is notified at once.
    peer.act(|swim, ctx| {
        ctx.net.push(dest("c"), crate::message::tag::UPDATES, |out| {
            swim.write_entry(Nid::of("b"), crate::swim::broadcast::Form::Full, out);
        });
    });
    assert_eq!(peer.sent_to("c"), [SentMessage::Update(Nid::of("b"), 0, Status::Alive)]);
    peer.swim.probes.clear();
    assert!(peer.act(|swim, ctx| swim.probe(Nid::of("b"), ctx)));
    assert!(peer.sent_to("b").contains(&SentMessage::Update(Nid::of("b"), 0, Status::Suspect)));
    // Without an ack the member is declared dead, and that is broadcast.
    peer.pass(4 * PROBE_US);
    assert_eq!(peer.state("b"), State::Dead);
    let expected = SentMessage::Update(Nid::of("b"), 0, Status::Dead);
    assert!(peer.sent().iter().any(|(to, sent)| *to != "b" && sent.contains(&expected)));
}

#[test]
fn ack_through_a_helper_ends_a_death_report_but_no_suspicion() {
    let suspicion = update("b", Status::Suspect, Accusers::one(Nid::of("c")));
    let report = update("b", Status::Dead, Accusers::default());
    for (news, expected) in [(report, State::Alive), (suspicion, State::Suspect)] {
        let mut peer = Peer::new("a");
        peer.act(|swim, ctx| swim.apply(&news, ctx));
        peer.pass(2 * ACK_US);
        let request = |(to, sent): (&'static str, Vec<SentMessage>)| {
            sent.into_iter().find_map(|sent| match sent {
                SentMessage::PingReq(seq, target) if target == Nid::of("b") => Some((to, seq)),
                _ => None,
            })
        };
        let (helper, seq) = peer.sent().into_iter().find_map(request).unwrap();
        assert_eq!(peer.state("b"), State::Suspect);
        peer.receive(helper, Message::Ack { seq });
        assert_eq!(peer.state("b"), expected);
    }
}

#[test]
fn helper_does_not_report_an_unconfirmed_target_dead() {
    let mut helper = Peer::new("b");
    let past = helper.swim.table.get(Nid::of("c")).unwrap().info();
    helper.swim.table.remove(Nid::of("c"));
    helper.swim.add_unconfirmed(&past, 5);
    helper.receive("a", Message::PingReq { seq: 9, target: Nid::of("c") });
    let sent = helper.sent_to("c");
    assert!(matches!(sent[..], [SentMessage::Ping(_)]), "{sent:?}");
}
