//! The trade-off between false deaths during stalls and detection time, as suspicion timeouts grow.

use gossip::State;

use crate::world::{S, World, name};
use crate::{US, report, seconds};

const NODES: usize = 128;
const STALL_S: u64 = 16;

/// For each factor on the suspicion timeouts: 8 of 128 nodes stall for 16 s, and one of 128 dies.
pub(crate) fn stall_curve(seed: u64, factors: &[u64]) {
    for factor in factors {
        let joined = || {
            let mut world = World::new(seed);
            world.spawn_with(NODES, |cfg| {
                cfg.timing.suspicion_min_us *= factor;
                cfg.timing.suspicion_max_us *= factor;
                cfg.timing.suspicion_decade_us *= factor;
            });
            assert!(world.until(60 * S, World::agreed).is_some(), "no agreement");
            world.run(15 * S);
            world.clear_events();
            world
        };
        let mut world = joined();
        world.kill(64);
        let dead = |w: &World| w.up().all(|n| w.state(n, 64) == Some(State::Dead));
        let known = seconds(world.until(120 * S, dead));
        let mut world = joined();
        let stalled: Vec<usize> = (0..8).map(|n| 10 + n * 10).collect();
        stalled.iter().for_each(|node| world.pause(*node));
        world.run(STALL_S * S);
        stalled.iter().for_each(|node| world.resume(*node));
        world.run(60 * S);
        let deaths = world.deaths();
        let healthy = deaths.iter().filter(|d| stalled.iter().all(|n| name(*n) != d.2)).count();
        report(US, &format!("stall_curve_x{factor}_death_known"), known, "s");
        report(US, &format!("stall_curve_x{factor}_notices"), deaths.len() as f64, "count");
        report(US, &format!("stall_curve_x{factor}_healthy"), healthy as f64, "count");
    }
}
