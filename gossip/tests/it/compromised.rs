//! A compromised node has the gossip key and its own signing key. It can speak only for itself, and
//! only until its key is revoked.

use std::sync::Arc;

use crate::world::{self, MS, S, World, addr, keys, name};
use gossip::rig::{CompromisedNode, Forgery, LAST_GENERATION, Signer};
use gossip::{Event, Input, Member, PersistedState, Record, State};

/// The compromised node's name. It is not a node of the world; the tests send its frames.
const COMPROMISED: &str = "stolen";

/// A flock whose nodes learn each other's keys from records.
fn flock(seed: u64, count: usize) -> World {
    let mut world = World::new(seed);
    world.trust =
        Some(Box::new(|name| Arc::new(Signer::new(name, if name == COMPROMISED { 2 } else { 1 }))));
    world.spawn_with(count, |cfg| cfg.limits.permanent_tombstones = &["k/"]);
    for node in (0..count).map(name).chain([COMPROMISED.to_owned()]) {
        world.input(0, Input::PutSigned(Signer::issue(&node, Some(1), 1)));
    }
    let took = world.until(20 * S, World::agreed).expect("they meet as soon as they have the keys");
    assert!(took <= 3 * S, "{} ms", took / MS);
    world.run(3 * S);
    for (n, node) in world.nodes[..count].iter().enumerate() {
        let joined = |e: &&(u64, Event)| matches!(e.1, Event::Joined { .. });
        assert_eq!(node.events.iter().filter(joined).count(), 1, "node {n}");
    }
    world.clear_events();
    world
}

fn compromised() -> CompromisedNode<Signer> {
    CompromisedNode::new(keys(), Signer::new(COMPROMISED, 1), COMPROMISED)
}

fn me(world: &World, node: usize) -> Member {
    world.nodes[node].gossip.me().clone()
}

/// Delivers a datagram from the compromised node's address.
fn deliver(world: &mut World, node: usize, bytes: &[u8]) {
    world.input(node, Input::Datagram { from: addr(900), bytes });
}

fn forge_to_all(
    world: &mut World,
    compromised: &mut CompromisedNode<Signer>,
    of: &str,
    forgery: Forgery,
) {
    for node in world.up().collect::<Vec<_>>() {
        let bytes = compromised.forge(&me(world, node), of, addr(900), forgery);
        deliver(world, node, &bytes);
    }
}

/// A node's persisted state.
fn disk(world: &World, node: usize) -> PersistedState {
    let gossip = &world.nodes[node].gossip;
    let records: Vec<Record> = gossip.records().collect();
    PersistedState { records, roster: gossip.roster().collect(), saved_ms: world.wall_ms(node) }
}

fn forgeries(generation: u64) -> [Forgery; 9] {
    [
        Forgery::Alive(generation, LAST_GENERATION),
        Forgery::Suspect(generation, LAST_GENERATION),
        Forgery::Dead(generation, LAST_GENERATION),
        Forgery::Left(generation, LAST_GENERATION),
        Forgery::Forgotten(generation, LAST_GENERATION),
        Forgery::Hint(generation, LAST_GENERATION),
        Forgery::Outdated(generation),
        Forgery::Left(1, 0),
        Forgery::Forgotten(1, 0),
    ]
}

#[test]
fn forged_updates_cannot_move_or_remove_a_member() {
    let mut world = flock(1, 5);
    let mut compromised = compromised();
    let victim = name(1);
    for forgery in forgeries(LAST_GENERATION).into_iter().chain(forgeries(7)) {
        forge_to_all(&mut world, &mut compromised, &victim, forgery);
        world.run(S);
        for node in [0, 2, 3, 4] {
            let seen = world.nodes[node].gossip.member(&victim).expect("listed");
            let place = (seen.generation, seen.addr, seen.state);
            assert_eq!(place, (1, addr(1), State::Alive), "node {node} after {forgery:?}");
        }
        assert_eq!((me(&world, 1).generation, me(&world, 1).incarnation), (1, 0), "{forgery:?}");
    }
    // No forged data was persisted either.
    for node in 0..5 {
        let kept = disk(&world, node);
        assert!(kept.roster.iter().all(|m| m.generation == 1 && m.addr != addr(900)));
        world.restart_with(node, kept);
    }
    assert!(world.until(10 * S, World::agreed).is_some());
    // After a disk replacement, the node restarts from generation 1 and raises it on seeing its own
    // old signature.
    world.forget_generation(1);
    world.restart(1);
    assert!(world.until(10 * S, World::agreed).is_some());
    assert_eq!(me(&world, 1).generation, 3);
    assert_eq!(world.nodes[0].gossip.members().count(), 4, "nobody was made up");
}

#[test]
fn forged_updates_cannot_block_a_join() {
    let mut world = flock(2, 4);
    let mut compromised = compromised();
    let newcomer = name(4);
    for forgery in forgeries(LAST_GENERATION) {
        forge_to_all(&mut world, &mut compromised, &newcomer, forgery);
    }
    // The compromised node also sends frames in the new node's name, with a far later generation.
    let mut impostor = CompromisedNode::new(keys(), Signer::new(COMPROMISED, 1), &newcomer);
    impostor.generation = LAST_GENERATION;
    forge_to_all(&mut world, &mut impostor, &newcomer, Forgery::Alive(LAST_GENERATION, 0));
    world.run(S);
    assert!((0..4).all(|n| world.nodes[n].gossip.member(&newcomer).is_none()));
    world.input(2, Input::PutSigned(Signer::issue(&newcomer, Some(1), 1)));
    world.spawn_with(1, |cfg| cfg.limits.permanent_tombstones = &["k/"]);
    let told =
        compromised.forge(&me(&world, 4), &newcomer, addr(900), Forgery::Outdated(LAST_GENERATION));
    deliver(&mut world, 4, &told);
    let took = world.until(10 * S, World::agreed).expect("it is in");
    assert!(took <= 3 * S, "{} ms", took / MS);
    assert_eq!(me(&world, 4).generation, 1);
}

/// A compromised node may choose its own generation. Once its key is deleted, a new machine of that
/// name starts at 1.
#[test]
fn revoking_a_key_voids_all_that_it_signed() {
    let mut world = flock(3, 4);
    let mut compromised = compromised();
    forge_to_all(
        &mut world,
        &mut compromised,
        COMPROMISED,
        Forgery::Alive(LAST_GENERATION, LAST_GENERATION),
    );
    world.run(S);
    for node in &world.nodes[..4] {
        let seen = node.gossip.member(COMPROMISED).expect("listed");
        assert_eq!(seen.generation, LAST_GENERATION);
    }
    for node in 0..4 {
        let kept = disk(&world, node);
        world.restart_with(node, kept);
    }
    assert!(world.until(10 * S, |w| (0..4).all(|n| w.live(n) >= 4)).is_some());
    world.input(2, Input::PutSigned(Signer::issue(COMPROMISED, None, 2)));
    let gone = |w: &World| (0..4).all(|n| w.nodes[n].gossip.member(COMPROMISED).is_none());
    assert!(world.until(3 * S, gone).is_some(), "each node drops it by itself");
    let forgotten =
        |e: &&(u64, Event)| matches!(&e.1, Event::Forgotten { name } if name == COMPROMISED);
    assert!((0..4).all(|n| world.nodes[n].events.iter().filter(forgotten).count() == 1));
    forge_to_all(
        &mut world,
        &mut compromised,
        COMPROMISED,
        Forgery::Alive(LAST_GENERATION, LAST_GENERATION),
    );
    world.run(5 * S);
    assert!(gone(&world), "its statements are void");
    // New credentials for a machine of that name.
    world.input(1, Input::PutSigned(Signer::issue(COMPROMISED, Some(2), 3)));
    world.spawn_as(COMPROMISED.to_owned());
    assert!(world.until(10 * S, World::agreed).is_some(), "it is in");
    forge_to_all(
        &mut world,
        &mut compromised,
        COMPROMISED,
        Forgery::Alive(LAST_GENERATION, LAST_GENERATION),
    );
    world.run(5 * S);
    assert!(world.agreed());
    for node in &world.nodes[..4] {
        assert_eq!(node.gossip.member(COMPROMISED).map(|m| m.generation), Some(1));
    }
}

fn unicasts(world: &World, node: usize) -> Vec<(String, Vec<u8>)> {
    let unicast = |e: &(u64, Event)| match &e.1 {
        Event::Unicast { from, payload } => Some((from.clone(), payload.clone())),
        _ => None,
    };
    world.nodes[node].events.iter().filter_map(unicast).collect()
}

#[test]
fn unicasts_are_authenticated_and_delivered_once() {
    let mut world = flock(4, 5);
    let mut compromised = compromised();
    forge_to_all(&mut world, &mut compromised, COMPROMISED, Forgery::Alive(1, 0));
    let to = me(&world, 2);
    let own = compromised.unicast(&to, 1, b"mine");
    deliver(&mut world, 2, &own);
    assert_eq!(
        unicasts(&world, 2),
        [(COMPROMISED.to_owned(), b"mine".to_vec())],
        "its own it may send"
    );
    forge_to_all(&mut world, &mut compromised, COMPROMISED, Forgery::Left(1, 0));
    let mut impostor = CompromisedNode::new(keys(), Signer::new(COMPROMISED, 1), &name(1));
    for counter in 1..5 {
        let forged = impostor.unicast(&to, counter, b"stop all");
        deliver(&mut world, 2, &forged);
    }
    assert_eq!(unicasts(&world, 2).len(), 1);
    // Counters used in forged messages do not block the real sender, and its relayed duplicate is
    // dropped.
    world.recording = Some(Vec::new());
    let payload = vec![7; gossip::UNICAST_MAX_BYTES];
    world.input(1, Input::Unicast { to: &name(2), payload: payload.clone(), relayed: true });
    world.run(10 * MS);
    let sent = world.recording.take().expect("it was on");
    let long = sent.iter().filter(|(_, _, bytes)| bytes.len() > gossip::UNICAST_MAX_BYTES);
    assert_eq!(long.count(), 3, "directly, and through a third");
    assert_eq!(unicasts(&world, 2)[1..], [(name(1), payload)]);
    for (to, from, bytes) in &sent {
        world.input(*to, Input::Datagram { from: *from, bytes });
    }
    world.run(10 * MS);
    assert_eq!(unicasts(&world, 2).len(), 2);
    // The relay works when the direct path is cut.
    world.cut = Box::new(|from, to| (from, to) == (1, 2));
    world.input(1, Input::Unicast { to: &name(2), payload: b"direct".to_vec(), relayed: false });
    world.input(1, Input::Unicast { to: &name(2), payload: b"round".to_vec(), relayed: true });
    world.run(10 * MS);
    assert_eq!(unicasts(&world, 2)[2..], [(name(1), b"round".to_vec())]);
}

#[test]
fn a_unicast_of_an_unannounced_generation_does_not_silence_its_sender() {
    let mut world = flock(4, 3);
    let mut sender = compromised();
    forge_to_all(&mut world, &mut sender, COMPROMISED, Forgery::Alive(1, 0));
    let to = me(&world, 2);
    // It restarts, is heard once, and then loses its disk with the boot counter.
    for generation in [3, 1] {
        sender.generation = generation;
        let unicast = sender.unicast(&to, 1, &[generation as u8]);
        deliver(&mut world, 2, &unicast);
    }
    assert_eq!(unicasts(&world, 2), [(COMPROMISED.to_owned(), vec![1])]);
}

/// Probes a member by [`Input::Probe`] and returns whether it was reachable.
fn probed(world: &mut World, from: usize, to: usize) -> Option<bool> {
    world.clear_events();
    world.input(from, Input::Probe { name: &name(to) });
    world.run(400 * MS);
    let answer = |e: &(u64, Event)| match &e.1 {
        Event::Reachable { name: n } if *n == name(to) => Some(true),
        Event::Unreachable { name: n } if *n == name(to) => Some(false),
        _ => None,
    };
    let answers: Vec<bool> = world.nodes[from].events.iter().filter_map(answer).collect();
    assert!(answers.len() <= 1, "{answers:?}");
    answers.first().copied()
}

#[test]
fn signed_probe_reaches_a_member_reported_dead() {
    let mut world = flock(5, 6);
    let mut compromised = compromised();
    assert_eq!(probed(&mut world, 0, 1), Some(true));
    for forgery in [Forgery::Suspect(1, 0), Forgery::Dead(1, 0)] {
        let bytes = compromised.forge(&me(&world, 0), &name(1), addr(1), forgery);
        deliver(&mut world, 0, &bytes);
    }
    assert_eq!(world.state(0, 1), Some(State::Dead), "that is believed for a moment");
    assert_eq!(probed(&mut world, 0, 1), Some(true));
    assert_eq!(world.state(0, 1), Some(State::Alive), "it has refuted it");
    // Only the path between the two is cut; others still reach it.
    world.cut = Box::new(|from, to| (from, to) == (0, 1));
    assert_eq!(probed(&mut world, 0, 1), Some(false));
    world.cut = Box::new(|_, _| false);
    world.kill(1);
    assert_eq!(probed(&mut world, 0, 1), Some(false));
    assert!(world.until(10 * S, |w| w.state(0, 1) == Some(State::Dead)).is_some());
    // The probe also finds a member that has restarted.
    world.restart(1);
    assert!(world.until(5 * S, World::agreed).is_some());
    assert_eq!(probed(&mut world, 0, 1), Some(true));
}

/// A holder of the gossip key can use up another node's frame counters. One signed probe repairs
/// that.
#[test]
fn impersonated_member_recovers_its_replay_window() {
    let mut world = flock(6, 5);
    world.recording = Some(Vec::new());
    world.run(5 * S);
    let sent = world.recording.take().expect("it was on");
    let its = sent.iter().rev().find(|(to, from, _)| (*to, *from) == (0, addr(1)));
    let mut impostor = CompromisedNode::new(keys(), Signer::new(COMPROMISED, 1), &name(1));
    impostor.imitate(&its.expect("they talk").2);
    impostor.counter += 1 << 38;
    forge_to_all(&mut world, &mut impostor, COMPROMISED, Forgery::Suspect(1, 0));
    assert_eq!(
        probed(&mut world, 0, 1),
        Some(true),
        "a signed probe does not depend on frame counters"
    );
    world.run(20 * S);
    world.clear_events();
    world.run(30 * S);
    assert_eq!(world.deaths(), []);
    assert!(world.agreed());
    assert_eq!(me(&world, 1).incarnation, 0, "and nobody doubts it any more");
}

/// In a small flock, the compromised node is a helper in every probe.
#[test]
fn forged_acks_keep_no_dead_member_alive() {
    let mut world = flock(7, 4);
    world.input(0, Input::PutSigned(Signer::issue(COMPROMISED, Some(2), 2)));
    world.spawn_as(COMPROMISED.to_owned());
    assert!(world.until(10 * S, World::agreed).is_some());
    world.recording = Some(Vec::new());
    world.run(2 * S);
    let sent = world.recording.replace(Vec::new()).expect("it was on");
    let own = sent.iter().rev().find(|(_, from, _)| *from == addr(4)).expect("it talks");
    let mut compromised = CompromisedNode::new(keys(), Signer::new(COMPROMISED, 2), COMPROMISED);
    compromised.imitate(&own.2);
    world.pause(4);
    world.kill(1);
    let mut helped = 0;
    for _ in 0..600 {
        world.run(10 * MS);
        for (to, from, frame) in world.recording.replace(Vec::new()).expect("it is on") {
            let requester = [0, 2, 3].into_iter().find(|node| (to, addr(*node)) == (4, from));
            let Some(requester) = requester else { continue };
            let answers = compromised.forge_acks(&me(&world, requester), &frame);
            helped += answers.len() / 2;
            for answer in answers {
                world.input(requester, Input::Datagram { from: addr(4), bytes: &answer });
            }
        }
    }
    assert!(helped > 0, "it was asked for help");
    for node in [0, 2, 3] {
        assert_eq!(world.state(node, 1), Some(State::Dead), "node {node}");
        let stolen = world.nodes[node].gossip.member(COMPROMISED).expect("listed");
        assert_eq!(stolen.state, State::Alive, "for itself it may answer");
    }
}

#[test]
fn flock_with_keys_converges_after_random_faults() {
    for seed in 0..3 {
        let (members, maps) = world::chaos_in(World::new(seed).with_keys(), seed, 8, 30);
        assert!(members.is_some_and(|us| us <= 15 * S), "seed {seed}: members took {members:?} us");
        assert!(maps.is_some_and(|us| us <= 15 * S), "seed {seed}: maps took {maps:?} us");
    }
}
