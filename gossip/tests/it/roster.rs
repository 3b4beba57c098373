//! Members from before a restart, known from a node's own log or from its peers' logs.

use crate::world::{MS, S, World, addr};
use gossip::{Event, MemberInfo, PersistedState, State};

fn joined(seed: u64, count: usize) -> World {
    let mut world = World::new(seed);
    world.spawn_with(count, |cfg| cfg.seeds = (0..2).map(addr).collect());
    assert!(world.until(20 * S, World::agreed).is_some(), "{count} nodes never agreed");
    world.run(3 * S);
    world.clear_events();
    world
}

/// A node's persisted state.
fn disk(world: &World, node: usize) -> PersistedState {
    let roster: Vec<MemberInfo> = world.nodes[node].gossip.roster().collect();
    PersistedState { roster, ..PersistedState::default() }
}

/// All machines are off. The first returns with its disk, the second with an empty one, the others
/// later.
#[test]
fn node_with_an_empty_disk_learns_offline_members_from_hints() {
    let mut world = joined(51, 8);
    let kept = disk(&world, 0);
    (0..8).for_each(|node| world.kill(node));
    world.run(5 * S);
    world.restart_with(0, kept);
    world.run(S);
    world.forget_generation(1);
    world.restart(1);
    let knows = |w: &World| w.nodes[1].gossip.members().count() == 7;
    let took = world.until(5 * S, knows).expect("it is told");
    assert!(took <= S, "took {} ms", took / MS);
    assert_eq!(world.live(1), 2, "nobody is taken for alive");
    let told = world.nodes[1].events.iter().filter(|(_, e)| matches!(e, Event::Member(_))).count();
    assert!(told >= 7, "the layers above are told too");
    // Hints also reach a node that can only contact the second.
    world.cut = Box::new(|from, to| (from == 0) != (to == 0));
    world.forget_generation(2);
    world.restart(2);
    let knows = |w: &World| w.nodes[2].gossip.members().count() == 7;
    assert!(world.until(5 * S, knows).is_some(), "a hint is passed on");
    world.cut = Box::new(|_, _| false);
    (3..8).for_each(|node| world.restart(node));
    let took = world.until(20 * S, World::agreed).expect("all are back");
    assert!(took <= 5 * S, "took {} ms", took / MS);
}

/// A member that never returns becomes dead on all nodes.
#[test]
fn member_that_stays_offline_is_dead_after_a_minute() {
    let mut world = joined(52, 4);
    let kept = disk(&world, 0);
    (0..4).for_each(|node| world.kill(node));
    world.run(5 * S);
    world.restart_with(0, kept);
    world.restart(1);
    world.run(70 * S);
    let view = |w: &World, n: usize| w.nodes[n].gossip.view();
    assert_eq!(view(&world, 0), view(&world, 1));
    for node in [0, 1] {
        assert_eq!(world.state(node, 2), Some(State::Dead));
        assert_eq!(world.nodes[node].gossip.members().count(), 3);
    }
}

/// An unconfirmed roster entry must not make a node report a live member dead.
#[test]
fn a_restart_accuses_nobody() {
    // At 10 % loss, a few real false deaths are expected.
    let mut accusations = 0;
    for seed in 60..90 {
        let mut world = joined(seed, 12);
        // Loss makes some nodes ping a restarted one before it has had an update about them.
        world.loss = 100;
        for round in 0..6 {
            for node in [3, 7, round] {
                let kept = disk(&world, node);
                world.restart_with(node, kept);
            }
            world.until(20 * S, World::agreed).expect("they are back");
            world.run(S);
        }
        let accused = |e: &(u64, Event)| matches!(e.1, Event::DeclaredDead);
        for node in &world.nodes[..12] {
            accusations += usize::from(node.events.iter().any(accused));
        }
    }
    println!("{accusations} accused");
    assert!(accusations <= 3, "{accusations} accused");
}

/// A node that lost its disk contacts a peer whose roster has a later generation. It is told so and
/// raises its own.
#[test]
fn later_generation_in_a_peers_roster_is_reported_at_once() {
    let mut world = joined(53, 3);
    (0..3).for_each(|node| world.kill(node));
    let (name, addr) = (world.nodes[0].name.clone(), addr(0));
    let past =
        MemberInfo { name, addr, generation: 9, incarnation: 2, state: State::Alive, proof: None };
    let restored = PersistedState { roster: vec![past], ..PersistedState::default() };
    world.restart_with(1, restored);
    world.run(10 * S);
    world.clear_events();
    // Let it find another peer first, so that it stops sending hellos.
    world.cut = Box::new(|from, to| (from == 1) != (to == 1));
    world.forget_generation(0);
    world.restart(0);
    world.restart(2);
    world.run(100 * MS);
    world.cut = Box::new(|_, _| false);
    let took = world.until(20 * S, World::agreed).expect("they meet");
    assert!(took <= 2 * S, "took {} ms", took / MS);
    assert!(world.nodes[0].gossip.me().generation > 9);
}

#[test]
fn a_paused_node_that_has_heard_only_the_suspicion_learns_of_its_death() {
    for seed in 0..8 {
        let mut world = joined(seed, 3);
        world.pause(0);
        world.until(20 * S, |w| w.state(1, 0) == Some(State::Suspect)).expect("it is suspected");
        world.run(200 * MS);
        // Its queue is full.
        world.cut = Box::new(|_, to| to == 0);
        world.run(25 * S);
        world.cut = Box::new(|_, _| false);
        world.resume(0);
        world.run(S);
        let deaths = |node: usize| {
            world.nodes[node].events.iter().filter(|e| matches!(e.1, Event::DeclaredDead)).count()
        };
        assert_eq!([0, 1, 2].map(deaths), [1, 0, 0], "seed {seed}");
    }
}

/// The log has a peer's old incarnation, and the hello ack has no signature for the new one.
#[test]
fn a_restart_does_not_fence_a_peer_that_has_refuted_since() {
    let mut world = World::new(54).with_keys();
    world.spawn_with(3, |cfg| cfg.seeds = vec![addr(0)]);
    world.until(20 * S, World::agreed).expect("they join");
    world.run(3 * S);
    let records = world.nodes[2].gossip.records().collect();
    let kept = PersistedState { records, ..disk(&world, 2) };
    world.pause(0);
    world.until(20 * S, |w| w.state(1, 0) == Some(State::Suspect)).expect("it is suspected");
    world.resume(0);
    world.run(5 * S);
    world.clear_events();
    world.restart_with(2, kept);
    world.run(5 * S);
    assert!(world.agreed());
    assert!(!world.nodes[0].events.iter().any(|(_, event)| matches!(event, Event::DeclaredDead)));
}

/// A fence takes a node's pods out of service.
#[test]
fn a_partition_and_its_heal_fence_no_node() {
    for (seed, (count, loss)) in (0..).zip([(3, 0), (9, 0), (9, 50), (48, 100)].repeat(2)) {
        let mut world = joined(seed, count);
        world.loss = loss;
        world.cut = Box::new(|from, to| (from % 3 == 0) != (to % 3 == 0));
        world.run(30 * S);
        world.cut = Box::new(|_, _| false);
        world.until(20 * S, World::agreed).expect("one view");
        world.run(12 * S);
        let is_told = |(_, event): &(u64, Event)| matches!(event, Event::DeclaredDead);
        let fenced = (0..count).filter(|node| world.nodes[*node].events.iter().any(is_told));
        assert_eq!(Vec::from_iter(fenced), [], "seed {seed}");
    }
}
