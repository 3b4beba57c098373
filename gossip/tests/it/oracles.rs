//! Differential tests: one scenario must give the same final membership as foca, and the same map
//! as chitchat.

use std::time::Duration;

use crate::peers::chitchat::{self, ChitchatWorld};
use crate::peers::foca::FocaWorld;
use crate::world::{self, S, World};
use compact::{BTreeMap, BTreeSet};
use gossip::Input;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, SeedableRng};

/// A step of a membership scenario.
#[derive(Debug, Clone, Copy)]
enum Action {
    Crash(usize),
    Restart(usize),
    Leave(usize),
    Join,
    /// Partitions the nodes below this index from the rest.
    PowerCut(usize),
    Heal,
    Loss(u64),
    /// Waits long enough for foca to converge.
    Rest,
}

/// The final live members, as each running node sees them.
type Views = BTreeMap<usize, BTreeSet<usize>>;

fn ours(seed: u64, count: usize, scenario: &[Action]) -> Views {
    let mut world = World::new(seed);
    // foca's restarted nodes get a live seed, so ours do too.
    world.spawn_with(count, |cfg| cfg.seeds = (0..count).map(world::addr).collect());
    world.run(30 * S);
    for action in scenario {
        match *action {
            Action::Crash(node) => world.kill(node),
            Action::Restart(node) => world.restart(node),
            Action::Leave(node) => {
                world.input(node, Input::Leave);
                world.run(S);
                world.kill(node);
            }
            Action::Join => {
                world.spawn_with(1, |cfg| cfg.seeds = (0..count).map(world::addr).collect())
            }
            Action::PowerCut(side) => world.cut = Box::new(move |a, b| (a < side) != (b < side)),
            Action::Heal => world.cut = Box::new(|_, _| false),
            Action::Loss(loss) => world.loss = loss,
            Action::Rest => world.run(180 * S),
        }
    }
    let names: BTreeMap<String, usize> =
        (0..world.nodes.len()).map(|n| (world::name(n), n)).collect();
    let live = |node: usize| {
        let members = world.nodes[node].gossip.members().filter(|m| m.state.is_live());
        members.map(|m| names[&*m.name]).chain([node]).collect()
    };
    world.up().map(|node| (node, live(node))).collect()
}

fn focas(seed: u64, count: usize, scenario: &[Action]) -> Views {
    let mut world = FocaWorld::new(seed, count);
    world.spawn(count);
    world.run(120 * S);
    for action in scenario {
        match *action {
            Action::Crash(node) => world.kill(node),
            Action::Restart(node) => world.restart(node),
            Action::Leave(node) => world.leave(node),
            Action::Join => world.spawn(1),
            Action::PowerCut(side) => world.cut = Box::new(move |a, b| (a < side) != (b < side)),
            Action::Heal => world.cut = Box::new(|_, _| false),
            Action::Loss(loss) => world.loss = loss,
            Action::Rest => world.run(180 * S),
        }
    }
    world.up().map(|node| (node, world.live(node))).collect()
}

/// Asserts that both implementations end with the same views.
fn same(seed: u64, count: usize, scenario: &[Action]) {
    let (ours, theirs) = (ours(seed, count, scenario), focas(seed, count, scenario));
    assert_eq!(ours, theirs, "seed {seed}: ours left, foca's right, after {scenario:?}");
}

#[test]
fn crash_join_leave_and_return_end_as_with_foca() {
    use Action::{Crash, Join, Leave, Rest, Restart};

    let scenario = [Crash(3), Rest, Join, Leave(5), Rest, Restart(3), Crash(1), Rest];
    for seed in 1..=3 {
        same(seed, 12, &scenario);
    }
}

#[test]
fn a_partition_is_seen_and_healed_as_with_foca() {
    use Action::{Crash, Heal, Loss, PowerCut, Rest};

    same(4, 10, &[PowerCut(4), Rest]);
    // A node dies on the far side. foca needs several of its 65 s rounds to reconnect.
    same(5, 10, &[PowerCut(4), Rest, Crash(7), Rest, Heal, Rest, Rest, Rest, Rest]);
    same(6, 10, &[Loss(50), Crash(2), Rest]);
}

/// Random scenarios in which the first three nodes stay up.
#[test]
fn random_scenarios_end_as_with_foca() {
    for seed in 10..16 {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let mut scenario = Vec::new();
        let mut down = BTreeSet::new();
        let mut left = BTreeSet::new();
        let mut count = 10;
        for _ in 0..12 {
            let node = 3 + (rng.next_u64() % (count - 3)) as usize;
            match rng.next_u64() % 5 {
                0 | 1 if !down.contains(&node) && !left.contains(&node) => {
                    scenario.push(Action::Crash(node));
                    down.insert(node);
                }
                2 if down.remove(&node) => scenario.push(Action::Restart(node)),
                3 if !down.contains(&node) && left.insert(node) => {
                    scenario.push(Action::Leave(node))
                }
                4 => {
                    scenario.push(Action::Join);
                    count += 1;
                }
                _ => scenario.push(Action::Rest),
            }
        }
        scenario.push(Action::Rest);
        same(seed, 10, &scenario);
    }
}

/// A step of a map scenario. Nodes write only their own keys.
#[derive(Debug, Clone)]
enum Write {
    Set(usize, String, String),
    Delete(usize, String),
    PowerCut(usize),
    Heal,
    Loss(u64),
    Wait,
}

fn script(seed: u64, nodes: usize, writes: usize) -> Vec<Write> {
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut script = Vec::new();
    for n in 0..writes {
        let node = (rng.next_u64() % nodes as u64) as usize;
        let key = format!("k{}", rng.next_u64() % 6);
        script.push(match rng.next_u64() % 12 {
            0 | 1 => Write::Delete(node, key),
            2 => Write::Wait,
            3 => Write::PowerCut(1 + node % (nodes - 1)),
            4 => Write::Heal,
            5 => Write::Loss([0, 100, 300][node % 3]),
            _ => {
                let len = (rng.next_u64() % 900) as usize;
                Write::Set(node, key, format!("{n}-{}", "x".repeat(len)))
            }
        });
    }
    script
}

fn our_map(seed: u64, nodes: usize, script: &[Write]) -> BTreeMap<String, String> {
    let mut world = World::new(seed);
    world.spawn(nodes);
    world.run(5 * S);
    let path = |node: usize, key: &str| format!("{}/{key}", world::name(node));
    for write in script {
        match write {
            Write::Set(node, key, value) => world.put(*node, &path(*node, key), value.as_bytes()),
            Write::Delete(node, key) => {
                world.input(*node, Input::Delete { key: &path(*node, key) });
            }
            Write::PowerCut(side) => {
                let side = *side;
                world.cut = Box::new(move |a, b| (a < side) != (b < side));
            }
            Write::Heal => world.cut = Box::new(|_, _| false),
            Write::Loss(loss) => world.loss = *loss,
            Write::Wait => world.run(2 * S),
        }
        world.run(50_000);
    }
    world.cut = Box::new(|_, _| false);
    world.loss = 0;
    assert!(world.until(60 * S, World::roots_equal).is_some(), "seed {seed}: our maps differ");
    let view = |node: usize| -> BTreeMap<String, String> {
        let text = |r: &gossip::Record| String::from_utf8(r.body.as_deref()?.to_vec()).ok();
        let all = world.nodes[node].gossip.range("");
        all.filter_map(|r| Some((r.key.to_string(), text(&r)?))).collect()
    };
    for node in 1..nodes {
        assert_eq!(view(node), view(0), "seed {seed}: equal roots, equal maps");
    }
    view(0)
}

fn chitchats_map(seed: u64, nodes: usize, script: &[Write]) -> BTreeMap<String, String> {
    chitchat::run(async {
        let world = ChitchatWorld::new(seed, nodes).await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        for write in script {
            match write {
                Write::Set(node, key, value) => world.set(*node, key, value).await,
                Write::Delete(node, key) => world.delete(*node, key).await,
                Write::PowerCut(side) => world.partition(Some(*side)),
                Write::Heal => world.partition(None),
                Write::Loss(loss) => world.set_loss(*loss),
                Write::Wait => tokio::time::sleep(Duration::from_secs(2)).await,
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        world.partition(None);
        world.set_loss(0);
        for _ in 0..300 {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let first = world.view(0).await;
            let mut equal = true;
            for node in 1..nodes {
                equal &= world.view(node).await == first;
            }
            if equal {
                return first;
            }
        }
        panic!("seed {seed}: chitchat's views differ after 300 s");
    })
}

/// chitchat allows a node to write only its own keys. Both must keep the last write of each.
#[test]
fn single_writer_keys_end_as_with_chitchat() {
    for seed in 1..=6 {
        let script = script(seed, 6, 120);
        let (ours, theirs) = (our_map(seed, 6, &script), chitchats_map(seed, 6, &script));
        let mut naive = BTreeMap::new();
        for write in &script {
            match write {
                Write::Set(node, key, value) => {
                    naive.insert(format!("{}/{key}", world::name(*node)), value.clone());
                }
                Write::Delete(node, key) => {
                    naive.remove(&format!("{}/{key}", world::name(*node)));
                }
                _ => {}
            }
        }
        assert!(!ours.is_empty());
        assert_eq!(ours, naive, "seed {seed}: ours against what was written");
        assert_eq!(ours, theirs, "seed {seed}: ours left, chitchat's right");
    }
}
