//! A stolen machine has the flock's gossip key and its own signing key. It speaks for itself, and no longer than its key is valid.

mod world;

use std::sync::Arc;

use gossip::rig::{LAST, Lie, Signer, Thief};
use gossip::{Event, Input, Member, PersistedState, Record, State};
use world::{MS, S, World, addr, keys, name};

/// The machine that was stolen; it is no node of the world but what the tests say in its name.
const STOLEN: &str = "stolen";

/// Nodes that know nobody's key but their own until the records come.
fn flock(seed: u64, count: usize) -> World {
    let mut world = World::new(seed);
    world.trust =
        Some(Box::new(|name| Arc::new(Signer::new(name, if name == STOLEN { 2 } else { 1 }))));
    world.spawn_with(count, |cfg| cfg.limits.lasting = &["k/"]);
    for node in (0..count).map(name).chain([STOLEN.to_owned()]) {
        world.input(0, Input::HandIn(Signer::issue(&node, Some(1), 1)));
    }
    let took = world.until(20 * S, World::agreed).expect("they meet as soon as they have the keys");
    assert!(took <= 3 * S, "{} ms", took / MS);
    world.run(3 * S);
    for node in 0..count {
        let joined = |e: &&(u64, Event)| matches!(e.1, Event::Joined { .. });
        assert_eq!(world.nodes[node].events.iter().filter(joined).count(), 1, "node {node}");
    }
    world.clear_events();
    world
}

fn thief() -> Thief<Signer> {
    Thief::new(keys(), Signer::new(STOLEN, 1), STOLEN)
}

fn me(world: &World, node: usize) -> Member {
    world.nodes[node].gossip.me().clone()
}

/// The datagram arrives from where the thief sits.
fn hear(world: &mut World, node: usize, bytes: &[u8]) {
    world.input(node, Input::Datagram { from: addr(900), bytes });
}

fn tell(world: &mut World, thief: &mut Thief<Signer>, of: &str, lie: Lie) {
    for node in world.up().collect::<Vec<_>>() {
        let bytes = thief.lie(&me(world, node), of, addr(900), lie);
        hear(world, node, &bytes);
    }
}

/// What a node has on its disk.
fn disk(world: &World, node: usize) -> PersistedState {
    let gossip = &world.nodes[node].gossip;
    let records: Vec<Record> = gossip.records().cloned().collect();
    PersistedState { records, roster: gossip.roster().collect(), saved_ms: world.wall_ms(node) }
}

fn lies(generation: u64) -> [Lie; 9] {
    [
        Lie::Alive(generation, LAST),
        Lie::Suspect(generation, LAST),
        Lie::Dead(generation, LAST),
        Lie::Left(generation, LAST),
        Lie::Forgotten(generation, LAST),
        Lie::Hint(generation, LAST),
        Lie::Outdated(generation),
        Lie::Left(1, 0),
        Lie::Forgotten(1, 0),
    ]
}

#[test]
fn nobody_is_banished_said_farewell_for_or_forgotten_by_a_thief() {
    let mut world = flock(1, 5);
    let mut thief = thief();
    let victim = name(1);
    for lie in lies(LAST).into_iter().chain(lies(7)) {
        tell(&mut world, &mut thief, &victim, lie);
        world.run(S);
        for node in [0, 2, 3, 4] {
            let seen = world.nodes[node].gossip.member(&victim).expect("listed");
            let place = (seen.generation, seen.addr, seen.state);
            assert_eq!(place, (1, addr(1), State::Alive), "node {node} after {lie:?}");
        }
        assert_eq!((me(&world, 1).generation, me(&world, 1).incarnation), (1, 0), "{lie:?}");
    }
    // Nor is anything of it left on a disk.
    for node in 0..5 {
        let kept = disk(&world, node);
        assert!(kept.roster.iter().all(|m| m.generation == 1 && m.addr != addr(900)));
        world.restart_with(node, kept);
    }
    assert!(world.until(10 * S, World::agreed).is_some());
    // The machine's disk is replaced: it starts from one again, and steps above its past by its own old word.
    world.forget_generation(1);
    world.restart(1);
    assert!(world.until(10 * S, World::agreed).is_some());
    assert_eq!(me(&world, 1).generation, 3);
    assert_eq!(world.nodes[0].gossip.members().count(), 4, "nobody was made up");
}

#[test]
fn a_newcomer_is_not_kept_out_by_lies_about_its_name() {
    let mut world = flock(2, 4);
    let mut thief = thief();
    let newcomer = name(4);
    for lie in lies(LAST) {
        tell(&mut world, &mut thief, &newcomer, lie);
    }
    // It speaks in its name, too, as a much later boot.
    let mut mask = Thief::new(keys(), Signer::new(STOLEN, 1), &newcomer);
    mask.generation = LAST;
    tell(&mut world, &mut mask, &newcomer, Lie::Alive(LAST, 0));
    world.run(S);
    assert!((0..4).all(|n| world.nodes[n].gossip.member(&newcomer).is_none()));
    world.input(2, Input::HandIn(Signer::issue(&newcomer, Some(1), 1)));
    world.spawn_with(1, |cfg| cfg.limits.lasting = &["k/"]);
    let told = thief.lie(&me(&world, 4), &newcomer, addr(900), Lie::Outdated(LAST));
    hear(&mut world, 4, &told);
    let took = world.until(10 * S, World::agreed).expect("it is in");
    assert!(took <= 3 * S, "{} ms", took / MS);
    assert_eq!(me(&world, 4).generation, 1);
}

/// Its own generation it may choose: until its key is deleted. Then a new machine of its name begins at one.
#[test]
fn nothing_of_a_thief_outlives_its_key() {
    let mut world = flock(3, 4);
    let mut thief = thief();
    tell(&mut world, &mut thief, STOLEN, Lie::Alive(LAST, LAST));
    world.run(S);
    for node in 0..4 {
        let seen = world.nodes[node].gossip.member(STOLEN).expect("listed");
        assert_eq!(seen.generation, LAST);
    }
    for node in 0..4 {
        let kept = disk(&world, node);
        world.restart_with(node, kept);
    }
    assert!(world.until(10 * S, |w| (0..4).all(|n| w.live(n) >= 4)).is_some());
    world.input(2, Input::HandIn(Signer::issue(STOLEN, None, 2)));
    let gone = |w: &World| (0..4).all(|n| w.nodes[n].gossip.member(STOLEN).is_none());
    assert!(world.until(3 * S, gone).is_some(), "each node drops it by itself");
    let forgotten = |e: &&(u64, Event)| matches!(&e.1, Event::Forgotten { name } if name == STOLEN);
    assert!((0..4).all(|n| world.nodes[n].events.iter().filter(forgotten).count() == 1));
    tell(&mut world, &mut thief, STOLEN, Lie::Alive(LAST, LAST));
    world.run(5 * S);
    assert!(gone(&world), "its statements are void");
    // New credentials for a machine of that name.
    world.input(1, Input::HandIn(Signer::issue(STOLEN, Some(2), 3)));
    world.spawn_as(STOLEN.to_owned());
    assert!(world.until(10 * S, World::agreed).is_some(), "it is in");
    tell(&mut world, &mut thief, STOLEN, Lie::Alive(LAST, LAST));
    world.run(5 * S);
    assert!(world.agreed());
    for node in 0..4 {
        assert_eq!(world.nodes[node].gossip.member(STOLEN).map(|m| m.generation), Some(1));
    }
}

fn letters(world: &World, node: usize) -> Vec<(String, Vec<u8>)> {
    let letter = |e: &(u64, Event)| match &e.1 {
        Event::Unicast { from, payload } => Some((from.clone(), payload.clone())),
        _ => None,
    };
    world.nodes[node].events.iter().filter_map(letter).collect()
}

#[test]
fn unicasts_are_of_who_they_say_and_arrive_once() {
    let mut world = flock(4, 5);
    let mut thief = thief();
    tell(&mut world, &mut thief, STOLEN, Lie::Alive(1, 0));
    let to = me(&world, 2);
    let own = thief.letter(&to, 1, b"mine");
    hear(&mut world, 2, &own);
    assert_eq!(letters(&world, 2), [(STOLEN.to_owned(), b"mine".to_vec())], "its own it may send");
    tell(&mut world, &mut thief, STOLEN, Lie::Left(1, 0));
    let mut mask = Thief::new(keys(), Signer::new(STOLEN, 1), &name(1));
    for counter in 1..5 {
        let forged = mask.letter(&to, counter, b"stop all");
        hear(&mut world, 2, &forged);
    }
    assert_eq!(letters(&world, 2).len(), 1);
    // What it has used up in another's name keeps out nothing that this one says; nor is it heard twice, also by another way.
    world.recording = Some(Vec::new());
    let payload = vec![7; gossip::UNICAST_MAX_BYTES];
    world.input(1, Input::Unicast { to: &name(2), payload: payload.clone(), relayed: true });
    world.run(10 * MS);
    let sent = world.recording.take().expect("it was on");
    let long = sent.iter().filter(|(_, _, bytes)| bytes.len() > gossip::UNICAST_MAX_BYTES);
    assert_eq!(long.count(), 3, "directly, and through a third");
    assert_eq!(letters(&world, 2)[1..], [(name(1), payload)]);
    for (to, from, bytes) in &sent {
        world.input(*to, Input::Datagram { from: *from, bytes });
    }
    world.run(10 * MS);
    assert_eq!(letters(&world, 2).len(), 2);
    // Where the direct way is cut, the other one works.
    world.cut = Box::new(|from, to| (from, to) == (1, 2));
    world.input(1, Input::Unicast { to: &name(2), payload: b"direct".to_vec(), relayed: false });
    world.input(1, Input::Unicast { to: &name(2), payload: b"round".to_vec(), relayed: true });
    world.run(10 * MS);
    assert_eq!(letters(&world, 2)[2..], [(name(1), b"round".to_vec())]);
}

/// What was said of a node that was asked whether it is there.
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
fn who_is_called_dead_answers_for_itself_and_nobody_else_does() {
    let mut world = flock(5, 6);
    let mut thief = thief();
    assert_eq!(probed(&mut world, 0, 1), Some(true));
    for lie in [Lie::Suspect(1, 0), Lie::Dead(1, 0)] {
        let bytes = thief.lie(&me(&world, 0), &name(1), addr(1), lie);
        hear(&mut world, 0, &bytes);
    }
    assert_eq!(world.state(0, 1), Some(State::Dead), "that is believed for a moment");
    assert_eq!(probed(&mut world, 0, 1), Some(true));
    assert_eq!(world.state(0, 1), Some(State::Alive), "it has refuted it");
    // Only the way between the two is cut: others reach it, we do not.
    world.cut = Box::new(|from, to| (from, to) == (0, 1));
    assert_eq!(probed(&mut world, 0, 1), Some(false));
    world.cut = Box::new(|_, _| false);
    world.kill(1);
    assert_eq!(probed(&mut world, 0, 1), Some(false));
    assert!(world.until(10 * S, |w| w.state(0, 1) == Some(State::Dead)).is_some());
    // Back as another boot, before anybody was told: probing it finds that out.
    world.restart(1);
    assert!(world.until(5 * S, World::agreed).is_some());
    assert_eq!(probed(&mut world, 0, 1), Some(true));
}

/// Frames carry counters, and who has the gossip key can use up another's. That silences nobody for longer than a probe.
#[test]
fn who_is_spoken_for_is_heard_again() {
    let mut world = flock(6, 5);
    world.recording = Some(Vec::new());
    world.run(5 * S);
    let sent = world.recording.take().expect("it was on");
    let its = sent.iter().rev().find(|(to, from, _)| (*to, *from) == (0, addr(1)));
    let mut mask = Thief::new(keys(), Signer::new(STOLEN, 1), &name(1));
    mask.imitate(&its.expect("they talk").2);
    mask.counter += 1 << 38;
    tell(&mut world, &mut mask, STOLEN, Lie::Suspect(1, 0));
    assert_eq!(
        probed(&mut world, 0, 1),
        Some(true),
        "a probe by letter needs no counter of frames"
    );
    world.run(20 * S);
    world.clear_events();
    world.run(30 * S);
    assert_eq!(world.deaths(), []);
    assert!(world.agreed());
    assert_eq!(me(&world, 1).incarnation, 0, "and nobody doubts it any more");
}

/// In a small flock it is among the helpers of each probe.
#[test]
fn a_helper_that_lies_keeps_no_dead_member_alive() {
    let mut world = flock(7, 4);
    world.input(0, Input::HandIn(Signer::issue(STOLEN, Some(2), 2)));
    world.spawn_as(STOLEN.to_owned());
    assert!(world.until(10 * S, World::agreed).is_some());
    world.recording = Some(Vec::new());
    world.run(2 * S);
    let sent = world.recording.replace(Vec::new()).expect("it was on");
    let own = sent.iter().rev().find(|(_, from, _)| *from == addr(4)).expect("it talks");
    let mut thief = Thief::new(keys(), Signer::new(STOLEN, 2), STOLEN);
    thief.imitate(&own.2);
    world.pause(4);
    world.kill(1);
    let mut helped = 0;
    for _ in 0..600 {
        world.run(10 * MS);
        for (to, from, frame) in world.recording.replace(Vec::new()).expect("it is on") {
            let asker = [0, 2, 3].into_iter().find(|node| (to, addr(*node)) == (4, from));
            let Some(asker) = asker else { continue };
            let answers = thief.help(&me(&world, asker), &frame);
            helped += answers.len() / 2;
            for answer in answers {
                world.input(asker, Input::Datagram { from: addr(4), bytes: &answer });
            }
        }
    }
    assert!(helped > 0, "it was asked for help");
    for node in [0, 2, 3] {
        assert_eq!(world.state(node, 1), Some(State::Dead), "node {node}");
        let stolen = world.nodes[node].gossip.member(STOLEN).expect("listed");
        assert_eq!(stolen.state, State::Alive, "for itself it may answer");
    }
}

#[test]
fn with_keys_the_flock_agrees_after_any_weather() {
    for seed in 0..3 {
        let (members, maps) = world::weather_in(World::new(seed).with_keys(), seed, 8, 30);
        assert!(members.is_some_and(|us| us <= 15 * S), "seed {seed}: members took {members:?} us");
        assert!(maps.is_some_and(|us| us <= 15 * S), "seed {seed}: maps took {maps:?} us");
    }
}
