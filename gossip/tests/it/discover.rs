//! Multicast discovery: nodes without seeds find each other, and other senders get no reply.

use std::net::SocketAddr;

use crate::world::{self, S, World, addr, name};
use gossip::{Config, Event, Gossip, Identity, Input, KeyRing, Output, Profile, SecretKey};
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;

fn group() -> SocketAddr {
    SocketAddr::from(([239, 255, 74, 0], 7400))
}

fn searching(cfg: &mut Config) {
    cfg.seeds.clear();
    cfg.discover = Some(group());
}

/// Counts the datagrams delivered during `time`.
fn traffic(world: &mut World, time: u64) -> usize {
    world.recording = Some(Vec::new());
    world.run(time);
    world.recording.take().expect("it was on").len()
}

#[test]
fn nodes_without_seeds_become_one_flock() {
    for count in [2, 40, 200] {
        let mut world = World::new(count as u64);
        world.spawn_with(count, searching);
        let took = world.until(15 * S, World::agreed);
        assert!(took.is_some(), "{count} nodes");
        // A new node joins the existing flock.
        world.spawn_with(1, searching);
        let took = world.until(5 * S, World::agreed).expect("the newcomer is found");
        println!("{count} nodes; a newcomer after {} ms", took / 1000);
    }
}

#[test]
fn lone_node_forms_a_flock_after_unanswered_beacons() {
    let mut world = World::new(1);
    world.spawn_with(1, searching);
    let joined = |w: &World| {
        w.nodes[0].events.iter().any(|(_, e)| matches!(e, Event::Joined { members: 1 }))
    };
    let took = world.until(10 * S, joined).expect("it begins");
    assert!((S..3 * S).contains(&took), "after {took} us");
}

/// The link was partitioned while the flocks formed, so neither knows the other.
#[test]
fn flocks_that_formed_apart_meet() {
    let mut world = World::new(2);
    world.cut = Box::new(|from, to| (from < 5) != (to < 5));
    world.spawn_with(10, searching);
    world.run(10 * S);
    assert_eq!((world.live(0), world.live(9)), (5, 5));
    world.cut = Box::new(|_, _| false);
    assert!(world.until(30 * S, World::agreed).is_some());
}

#[test]
fn known_members_get_no_reply_and_beacons_stay_rare() {
    let mut quiet = World::new(3);
    quiet.spawn(30);
    quiet.run(20 * S);
    let without = traffic(&mut quiet, 60 * S);
    let mut world = World::new(3);
    world.spawn_with(30, searching);
    world.run(20 * S);
    assert!(world.agreed());
    let with = traffic(&mut world, 60 * S);
    // Twelve beacons a minute to thirty nodes add 360 datagrams to about 10,000, and no replies.
    assert!(with < without + 30 * 24, "{with} datagrams, {without} without discovery");
}

#[test]
fn beacons_of_other_flocks_and_repeated_ones_are_ignored() {
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
    let beacon = |keys: KeyRing, rng: &mut Xoshiro256PlusPlus| {
        let mut cfg = Config::new(keys, Profile::Lan);
        cfg.discover = Some(group());
        let me = Identity { name: name(9), generation: 1, addr: addr(9) };
        let mut node = Gossip::new(cfg, me).expect("the name is valid");
        let mut out = Vec::new();
        node.step(1, 0, Input::Timer, rng, &mut out);
        let sent = out.into_iter().find_map(|o| match o {
            Output::Send { to, bytes } if to == group() => Some(bytes),
            _ => None,
        });
        sent.expect("it looks for others at once")
    };
    let ours = beacon(world::keys(), &mut rng);
    let foreign = beacon(KeyRing::new(&SecretKey::new(1, [8; 32])), &mut rng);
    let mut world = World::new(4);
    world.spawn_with(2, searching);
    assert!(world.until(10 * S, World::agreed).is_some());
    let now = world.now;
    let gossip = &mut world.nodes[0].gossip;
    let mut hear = |now, bytes: &[u8]| {
        let mut out = Vec::new();
        let before = (gossip.view(), gossip.root(), gossip.members().count());
        gossip.step(now, 0, Input::Datagram { from: addr(9), bytes }, &mut rng, &mut out);
        assert_eq!((gossip.view(), gossip.root(), gossip.members().count()), before);
        out.into_iter().filter(|o| matches!(o, Output::Send { .. })).count()
    };
    assert_eq!(hear(now, &foreign), 0, "another flock");
    assert_eq!(hear(now, &ours), 1, "a newcomer is answered, and not believed");
    for later in [0, 1, S, 3_600 * S] {
        assert_eq!(hear(now + later, &ours), 0, "its recording is not");
    }
    let mut cut = ours.clone();
    cut.truncate(40);
    assert_eq!(hear(now, &cut), 0);
}

#[test]
fn node_without_discovery_ignores_beacons() {
    let mut world = World::new(5);
    world.spawn_with(1, searching);
    // This node has seeds and no multicast group, so it answers no beacons.
    world.spawn_with(1, |cfg| cfg.seeds = vec![addr(7)]);
    world.run(S);
    world.recording = Some(Vec::new());
    world.run(3 * S);
    let beacons = world.recording.take().expect("it was on");
    assert!(beacons.iter().all(|(to, ..)| *to == 0), "only the group hears them");
    assert_eq!((world.live(0), world.live(1)), (1, 1));
}
