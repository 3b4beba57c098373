//! Held tombstones are collected, yet no absence brings a deleted record back or loses a live one.

use crate::world::{S, World, name};
use gossip::{Config, Input, PersistedState};

const DAY_MS: i64 = 24 * 3600 * 1000;
/// Long enough for every live member to count as caught up.
const SETTLED: u64 = 3800 * S;
/// Long enough for a round of expiry.
const ROUND: u64 = 70 * S;

fn hold(config: &mut Config) {
    config.limits.held_tombstones = &["t/"];
    config.limits.writer_tombstones = 2;
}

/// Three nodes that have run for a while, with the records `t/a`, `t/b` and `t/kept`.
fn flock() -> World {
    let mut world = World::new(1);
    world.spawn_with(3, hold);
    for key in ["t/a", "t/b", "t/kept"] {
        world.put(0, key, b"x");
    }
    world.run(SETTLED);
    world
}

fn delete(world: &mut World, key: &str) {
    world.input(0, Input::Delete { key });
    world.run(ROUND);
}

fn pass_days(world: &mut World, days: i64) {
    world.nodes.iter_mut().for_each(|node| node.wall_skew_ms += days * DAY_MS);
    world.run(ROUND);
}

fn power_off(world: &mut World, node: usize) -> PersistedState {
    let gossip = &world.nodes[node].gossip;
    let (records, roster) = (gossip.records().collect(), gossip.roster().collect());
    let saved_ms = world.wall_ms(node);
    world.kill(node);
    PersistedState { records, roster, saved_ms }
}

/// Asserts the keys of every running node; a tombstone's is followed by a minus.
#[track_caller]
fn assert_keys(world: &World, expected: &[&str]) {
    for node in world.up() {
        let mark = |is_tombstone| if is_tombstone { "-" } else { "" };
        let records = world.nodes[node].gossip.versions("t/");
        let keys = Vec::from_iter(records.map(|r| format!("{}{}", r.key, mark(r.is_tombstone()))));
        assert_eq!(keys, expected, "node {node}");
    }
}

#[test]
fn tombstones_beyond_the_quota_are_kept_for_their_lifetime_and_then_collected() {
    let mut world = flock();
    for key in ["t/a", "t/b", "t/kept"] {
        delete(&mut world, key);
    }
    pass_days(&mut world, 29);
    assert_keys(&world, &["t/a-", "t/b-", "t/kept-"]);
    pass_days(&mut world, 5);
    assert_keys(&world, &[]);
}

#[test]
fn a_member_that_returns_after_a_year_learns_of_deletions_and_keeps_its_own_records() {
    let mut world = flock();
    delete(&mut world, "t/a");
    pass_days(&mut world, 5);
    world.cut = Box::new(|from, to| (from == 2) != (to == 2));
    world.put(2, "t/unsent", b"x");
    let disk = power_off(&mut world, 2);
    world.cut = Box::new(|_, _| false);
    delete(&mut world, "t/b");
    pass_days(&mut world, 365);
    // The absent member has the first tombstone.
    assert_keys(&world, &["t/b-", "t/kept"]);
    // A new member has neither, so it takes the deleted record at first.
    world.spawn_with(1, hold);
    world.nodes[3].wall_skew_ms = world.nodes[0].wall_skew_ms;
    world.run(ROUND);
    world.restart_with(2, disk);
    world.run(2 * ROUND);
    assert!(world.roots_equal());
    for node in world.up() {
        let live = Vec::from_iter(world.nodes[node].gossip.range("t/").map(|r| r.key.to_string()));
        assert_eq!(live, ["t/kept", "t/unsent"], "node {node}");
    }
    world.run(SETTLED);
    assert_keys(&world, &["t/kept", "t/unsent"]);
}

#[test]
fn tombstones_are_held_across_restarts_until_the_absent_member_is_forgotten() {
    let mut world = flock();
    world.kill(2);
    delete(&mut world, "t/a");
    pass_days(&mut world, 40);
    for node in [0, 1] {
        let disk = power_off(&mut world, node);
        world.restart_with(node, disk);
    }
    world.run(SETTLED);
    assert_keys(&world, &["t/a-", "t/b", "t/kept"]);
    world.input(0, Input::Forget { name: &name(2) });
    world.run(2 * ROUND);
    assert_keys(&world, &["t/b", "t/kept"]);
}

/// A build that never collects them keeps offering old tombstones.
#[test]
fn a_member_with_permanent_tombstones_shares_the_map() {
    let mut world = flock();
    world.spawn_with(1, |config| config.limits.permanent_tombstones = &["t/"]);
    world.run(ROUND);
    delete(&mut world, "t/a");
    pass_days(&mut world, 40);
    let before = world.nodes[3].sent_bytes;
    world.run(60 * S);
    assert!(world.nodes[3].sent_bytes - before < 60 * 1500, "maps that differ stay cheap");
    assert_eq!(world.nodes[0].gossip.version("t/a"), None);
    world.put(3, "t/a", b"again");
    world.run(10 * S);
    assert_keys(&world, &["t/a", "t/b", "t/kept"]);
}
