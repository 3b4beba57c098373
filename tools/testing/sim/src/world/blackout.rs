//! A power cut of the whole flock: the outcome of an update must survive on the disks.

use super::failover::calm;
use super::{S, World};

/// The timeout of each step.
const LONG_US: u64 = 120 * S;
/// The flock is watched for so long after its machines are back, microseconds.
const WATCHED_US: u64 = 90 * S;

/// Rolls back a failed update, cuts all power, and returns the images that ran afterwards.
///
/// # Errors
/// The step that timed out.
pub fn blackout(seed: u64, nodes: usize, replicas: usize) -> Result<Vec<String>, String> {
    after_update(seed, nodes, replicas, "bad:2", |world| {
        let mut all = world.machines.iter().filter_map(|m| m.node.as_ref());
        all.all(|node| node.sched.status("sim", "a").is_some_and(|status| status.undone))
            && world.ready() == replicas
    })
}

/// The same with an update that has settled. After the power cut none of its pods gets ready for a
/// while.
///
/// # Errors
/// The step that timed out.
pub fn blackout_after_settling(
    seed: u64,
    nodes: usize,
    replicas: usize,
) -> Result<Vec<String>, String> {
    after_update(seed, nodes, replicas, "img:2", |world| {
        // All nodes have heard that it has settled.
        let mut all = world.machines.iter().filter_map(|m| m.node.as_ref());
        all.all(|node| node.sched.status("sim", "a").is_some_and(|status| !status.on_trial))
            && world.ready() == replicas
    })
}

fn after_update(
    seed: u64,
    nodes: usize,
    replicas: usize,
    image: &str,
    decided: impl Fn(&World) -> bool,
) -> Result<Vec<String>, String> {
    let mut world = calm(seed, nodes, replicas)?;
    world.submit(replicas, image, Some("img:1"));
    let from = world.now;
    world.advance(world.now + S);
    while !decided(&world) {
        if world.now > from + LONG_US {
            return Err(format!("nothing is decided about {image}: {:?}", world.violations));
        }
        world.advance(world.now + S / 4);
    }
    world.blackout();
    // Of the pods that start now half fail at first.
    world.drawn.fail = 500;
    let (back, mut ran) = (world.now + 25 * S, compact::BTreeSet::new());
    while world.now < back + WATCHED_US {
        world.advance(world.now + S / 20);
        if world.now > back {
            world.drawn.fail = 0;
        }
        let pods = world.machines.iter().flat_map(|m| m.kernel.pods.values());
        ran.extend(pods.map(|pod| pod.claim.spec.containers[0].image.clone()));
    }
    world.until_ready(replicas, "after the power cut")?;
    Ok(ran.into_iter().collect())
}
