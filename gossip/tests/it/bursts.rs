//! Many changes at once in a large flock, which go along the spanning tree.

use crate::world::{MS, S, World};

const NODES: usize = 60;
const BODY_BYTES: usize = 600;

fn joined(seed: u64) -> World {
    let mut world = World::new(seed);
    world.spawn(NODES);
    assert!(world.until(20 * S, World::agreed).is_some());
    world.run(5 * S);
    world
}

/// Writes 50 records a second, on the running nodes in turn.
fn write(world: &mut World, numbers: std::ops::Range<usize>) {
    let up = Vec::from_iter(world.up());
    for number in numbers {
        world.put(up[number % up.len()], &format!("a/{number}"), &[7; BODY_BYTES]);
        world.run(20 * MS);
    }
}

/// How many copies of these records the running nodes lack.
fn missing(world: &World, numbers: std::ops::Range<usize>) -> usize {
    let lacking =
        |key: String| world.up().filter(|at| world.nodes[*at].gossip.get(&key).is_none()).count();
    numbers.map(|number| lacking(format!("a/{number}"))).sum()
}

#[test]
fn a_record_reaches_each_node_about_once() {
    let mut world = joined(1);
    write(&mut world, 0..50);
    let sent =
        |world: &World| world.nodes.iter().map(|node| node.sent_bytes as usize).sum::<usize>();
    let before = sent(&world);
    write(&mut world, 50..250);
    assert!(world.until(600 * MS, World::roots_equal).is_some());
    let copies = (sent(&world) - before) as f64 / (200 * NODES * BODY_BYTES) as f64;
    assert!(copies < 1.7, "{copies} copies, with headers and adverts; random pushes take over 3");
}

#[test]
fn adverts_and_anti_entropy_bridge_a_broken_tree_while_the_burst_lasts() {
    // Between them, the rounds kill every node of the tree.
    for round in 0..4 {
        let mut world = joined(round as u64);
        write(&mut world, 0..50);
        (round..NODES).step_by(4).for_each(|node| world.kill(node));
        world.loss = 50;
        write(&mut world, 50..200);
        let late = missing(&world, 50..100);
        assert!(late * 20 < 50 * 45, "round {round}: {late} copies are missing after 2 s");
        write(&mut world, 200..450);
        assert_eq!(missing(&world, 50..100), 0, "round {round}");
        assert!(world.until(5 * S, World::roots_equal).is_some(), "round {round}");
    }
}
