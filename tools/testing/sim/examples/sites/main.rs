//! The simulated figures of `cargo xtask bench sites`, as a JSON object. The argument is a range of
//! seeds such as `1..201`; a seed with findings is printed, and `7..8` replays seed 7.

mod flock;
mod world;

use rand::RngExt as _;
use serde_json::json;

use self::world::{Findings, NAMES, World};

const NODES: usize = 5;
const APPS: u32 = 6;
const FAULTS: u32 = 24;
/// Views are checked this long after the last fault.
const SETTLE_MS: u64 = 30_000;

fn main() -> Result<(), String> {
    let range = std::env::args().nth(1).unwrap_or_default();
    let seeds = range.split_once("..").and_then(|(a, b)| Some(a.parse().ok()?..b.parse().ok()?));
    let seeds: std::ops::Range<u64> = seeds.ok_or("name the seeds, such as 1..201")?;
    let mut all = Findings::default();
    for seed in seeds.clone() {
        let (found, _) = faults(seed);
        if found != Findings::default() {
            eprintln!("seed {seed}: {found:?}");
        }
        all.nowhere.extend(found.nowhere);
        all.outdated.extend(found.outdated);
        all.degraded.extend(found.degraded);
        all.trusted.extend(found.trusted);
    }
    let after_cut = cut(3600);
    let figures = json!({
        "seeds": seeds.clone().count(),
        "faults": seeds.count() * FAULTS as usize,
        "names_leading_nowhere": all.nowhere.len(),
        "names_outdated": all.outdated.len(),
        "routes_missing": all.degraded.len(),
        "evicted_nodes_trusted": all.trusted.len(),
        "changes_lost_in_an_hour_cut": after_cut.nowhere.len() + after_cut.outdated.len(),
        "idle_bytes_per_s": idle_bytes_per_s(200, 500),
    });
    println!("{figures}");
    Ok(())
}

fn on_virtual_time<T>(run: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_time().start_paused(true).build().expect("a runtime without IO").block_on(run)
}

/// Deploys, replaces or deletes an app.
fn change_app(world: &mut World, site: usize) {
    let name = format!("app{}", world.rng.random_range(0..APPS));
    let open_to: Vec<&str> = NAMES.into_iter().filter(|_| world.rng.random_ratio(3, 4)).collect();
    match world.rng.random_range(0..4) {
        0 => drop(world.flocks[site].apps.remove(&name)),
        replicas => world.flocks[site].deploy(&name, replicas, &open_to),
    }
    world.flocks[site].changed();
}

fn inject_fault(world: &mut World) {
    let site = world.rng.random_range(0..NAMES.len());
    let other = (site + world.rng.random_range(1..NAMES.len())) % NAMES.len();
    let node = world.rng.random_range(0..world.flocks[site].nodes.len());
    let (flock, now_us) = (&mut world.flocks[site], world.now_us);
    match world.rng.random_range(0..12) {
        0 | 1 => flock.power_off(node, now_us),
        2 => (0..flock.nodes.len()).for_each(|node| flock.power_on(node)),
        3 => (0..flock.nodes.len()).for_each(|node| flock.power_off(node, now_us)),
        4 => {
            flock.power_off(node, now_us);
            flock.power_on(node);
        }
        5 => flock.nodes[node].agent.iter_mut().for_each(|agent| {
            agent.processes.clear();
            agent.stale = true;
        }),
        6 => drop(world.cut.insert((site, other))),
        7 => world.cut.extend([(site, other), (other, site)]),
        8 => drop(world.walled.insert((site, node))),
        9 if !flock.nodes.iter().any(|node| node.is_stolen) => flock.steal(node),
        10 => flock.add_node(),
        _ => {
            world.cut.clear();
            world.walled.clear();
        }
    }
}

/// Three sites under faults and changes. Loss and delay stay to the end. Returns the findings and
/// a hash of the traffic.
fn faults(seed: u64) -> (Findings, u64) {
    on_virtual_time(async {
        let mut world = World::new(seed, NAMES.len(), NODES, NODES);
        world.rtt_us = world.rng.random_range(100..=300) * 1000;
        world.loss_percent = world.rng.random_range(0..=5);
        (0..3 * APPS as usize).for_each(|n| change_app(&mut world, n % NAMES.len()));
        for n in 0..FAULTS as usize {
            let pause_ms = world.rng.random_range(0..8_000);
            world.run_ms(pause_ms).await;
            inject_fault(&mut world);
            change_app(&mut world, n % NAMES.len());
        }
        world.cut.clear();
        world.walled.clear();
        for flock in &mut world.flocks {
            // One machine of a site may stay off.
            let lost = world.rng.random_range(0..2 * NODES);
            (0..flock.nodes.len())
                .filter(|node| *node != lost)
                .for_each(|node| flock.power_on(node));
        }
        world.run_ms(SETTLE_MS).await;
        (world.check(), world.trace())
    })
}

/// Two sites that change an app every ten seconds while their link is cut.
fn cut(seconds: u64) -> Findings {
    on_virtual_time(async {
        let mut world = World::new(1, 2, NODES, NODES);
        (0..2 * APPS as usize).for_each(|n| change_app(&mut world, n % 2));
        world.run_ms(SETTLE_MS).await;
        world.cut.extend([(0, 1), (1, 0)]);
        for _ in 0..seconds / 10 {
            (0..2).for_each(|site| change_app(&mut world, site));
            world.run_ms(10_000).await;
        }
        assert_ne!(world.check(), Findings::default(), "the cut hides nothing");
        world.cut.clear();
        world.run_ms(SETTLE_MS).await;
        world.check()
    })
}

/// The traffic in both directions between two sites that export all their apps. Only gateways send,
/// so the other nodes are mere members.
fn idle_bytes_per_s(nodes: usize, apps: usize) -> u64 {
    on_virtual_time(async {
        let mut world = World::new(1, 2, nodes, sites::GATEWAYS);
        for flock in &mut world.flocks {
            (0..apps).for_each(|n| flock.deploy(&format!("app{n}"), 3, &NAMES));
        }
        world.loss_percent = 5;
        world.run_ms(SETTLE_MS).await;
        world.loss_percent = 0;
        assert_eq!(world.check(), Findings::default());
        let before = world.bytes;
        world.run_ms(60_000).await;
        (world.bytes - before) / 60
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn views_are_true_after_faults() {
        for seed in 1..4 {
            assert_eq!(faults(seed).0, Findings::default(), "seed {seed}");
        }
    }

    #[test]
    fn a_seed_replays() {
        assert_eq!(faults(4), faults(4));
    }

    #[test]
    fn changes_survive_a_cut_that_outlasts_the_tombstones() {
        assert_eq!(cut(200), Findings::default());
    }

    #[test]
    fn idle_sites_send_little() {
        let rate = idle_bytes_per_s(20, 50);
        assert!((500..=2000).contains(&rate), "{rate} B/s");
    }

    #[test]
    fn a_link_that_works_one_way_is_down_at_both_ends() {
        for direction in [(0, 1), (1, 0)] {
            on_virtual_time(async {
                let mut world = World::new(1, 2, NODES, NODES);
                let routes = |world: &World| {
                    world.agents().filter(|(.., a)| !a.view.table.gateways.is_empty()).count()
                };
                world.run_ms(SETTLE_MS).await;
                assert_eq!(routes(&world), 2 * NODES);
                world.cut.insert(direction);
                world.run_ms(9_000).await;
                assert_eq!(routes(&world), 0, "{direction:?}");
            });
        }
    }

    #[test]
    fn a_stolen_gateway_is_dropped_after_its_eviction() {
        on_virtual_time(async {
            let mut world = World::new(1, 2, NODES, NODES);
            world.flocks[0].deploy("web", 1, &NAMES);
            world.run_ms(SETTLE_MS).await;
            world.flocks[0].steal(0);
            assert!(!world.check().trusted.is_empty());
            world.run_ms(SETTLE_MS).await;
            assert_eq!(world.check(), Findings::default());
        });
    }
}
