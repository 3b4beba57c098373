//! Flocks of two machines: a power cut and a cut cable, with either kind of tiebreaker.

use compact::BTreeSet;
use serde::Serialize;

use super::{S, World};

/// Pods are sampled at this interval, microseconds.
const STEP_US: u64 = 10_000;
/// Apps whose slots must never run twice, by name: top-level keys, then tables.
const EXCLUSIVE: [(&str, &str, &str); 4] = [
    ("volume", "replicas = 2", "[[volume]]\nname = \"d\"\nkind = \"local\"\nsize = \"1Mi\""),
    ("unique", "replicas = 1", "[place]\nunique = \"host\""),
    ("job", "kind = \"job\"\ncompletions = 2\nparallelism = 2", ""),
    ("single", "replicas = 2", "[partition]\nduplicates = false"),
];
const REPLICAS: usize = 6;

/// What decides which of two machines goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tiebreaker {
    None,
    /// An address outside of the flock that answers pings.
    Gateway,
    /// A third node with `[capacity] pods = 0`.
    Node,
}

/// What a minute without the cable did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct CableCut {
    /// Slots of volumes, `unique` apps and jobs that ever had two pods.
    pub doubled_exclusive: usize,
    /// The most replicas of the plain app at a time.
    pub most_replicas: usize,
    /// The fewest.
    pub fewest_replicas: usize,
    /// Replicas too many 10 s after the cable is back.
    pub surplus_after: usize,
}

fn pair(seed: u64, tiebreaker: Tiebreaker) -> Result<World, String> {
    let mut world = World::faultless(seed, if tiebreaker == Tiebreaker::Node { 3 } else { 2 });
    for machine in &mut world.machines {
        machine.reaches_gateway = tiebreaker == Tiebreaker::Gateway;
    }
    if let Some(third) = world.machines.get_mut(2) {
        (third.record.pods, third.record.tiebreaker) = (0, true);
    }
    world.boot_all();
    world.submit(REPLICAS, "img:1", None);
    world.until_ready(REPLICAS, "at first")?;
    world.advance(world.now + 10 * S);
    Ok(world)
}

/// Milliseconds from the power cut of one of two machines until the other runs all replicas.
///
/// # Errors
/// It never did.
pub fn pair_failover(seed: u64, tiebreaker: Tiebreaker) -> Result<u64, String> {
    let mut world = pair(seed, tiebreaker)?;
    let cut = world.now;
    world.power_cut((seed % 2) as usize, false);
    world.until_ready(REPLICAS, "after the power cut")?;
    Ok((world.now - cut) / 1000)
}

/// Cuts the cable between two machines for a minute. `sees_gateway` says which still reach it.
///
/// # Errors
/// The flock did not form, or an invariant broke.
pub fn cable_cut(seed: u64, sees_gateway: [bool; 2]) -> Result<CableCut, String> {
    let mut world = pair(seed, Tiebreaker::Gateway)?;
    for (app, top, tables) in EXCLUSIVE {
        let container = "[[container]]\nname = \"c\"\nimage = \"img:1\"";
        world.submit_text(0, app, format!("app = \"sim/{app}\"\n{top}\n{container}\n{tables}\n"));
    }
    world.until_ready(REPLICAS + 7, "beside the exclusive apps")?;
    world.advance(world.now + (5 + seed % 7) * S);
    world.net.side = vec![0, 1];
    for (machine, sees) in world.machines.iter_mut().zip(sees_gateway) {
        machine.reaches_gateway = sees;
    }
    let (cut, mut doubled) = (world.now, BTreeSet::new());
    let mut result = CableCut { fewest_replicas: REPLICAS, ..CableCut::default() };
    while world.now < cut + 70 * S {
        if world.now >= cut + 60 * S {
            world.join_sides();
        }
        world.advance(world.now + STEP_US);
        let (mut slots, mut replicas) = (BTreeSet::new(), 0);
        for pod in world.machines.iter().flat_map(|m| m.kernel.pods.values()) {
            if pod.claim.spec.app == "a" {
                replicas += usize::from(!pod.stopping);
            } else if !slots.insert(pod.claim.pod_name()) {
                doubled.insert(pod.claim.pod_name());
            }
        }
        result.most_replicas = result.most_replicas.max(replicas);
        result.fewest_replicas = result.fewest_replicas.min(replicas);
        result.surplus_after = replicas.saturating_sub(REPLICAS);
    }
    match world.violations.first() {
        Some(violation) => Err(violation.clone()),
        None => Ok(CableCut { doubled_exclusive: doubled.len(), ..result }),
    }
}
