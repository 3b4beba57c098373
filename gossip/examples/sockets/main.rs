//! Checks the simulator against real sockets by running one scenario on both, alternately.
//!
//! Each node is a process on 127.0.0.1, and the output is JSON lines. Both sides measure:
//! - `join`: from the first node's start until all nodes know all members. All sockets are open
//!   beforehand, and each node knows only the first one's address.
//! - `update`: from a write of 700 bytes until the last node has it.
//! - `idle`: bytes of UDP payload sent per node and second.
//! - `crash`: from a kill until the last other node has declared it dead.
//!
//! The nodes timestamp events with the machine's monotonic clock. The simulation is given the
//! measured start times, the measured latencies (half of the nodes' RTTs), and a generation as long
//! as a real node's.
//!
//! On both sides a join takes 0.06 to 0.6 s, depending on the random choice of peers. Medians of 5
//! runs often differ by more than 25 %, and medians of 25 hardly ever do.
//!
//! `cargo xtask bench gossip --only sockets` checks the goal. By hand: `cargo run --profile sim -p
//! gossip --example sockets [-- NODES [JOINS [STORIES]]]`

mod flock;
mod node;
mod scenario;
mod simulation;
#[path = "../../tests/it/world/mod.rs"]
mod world;

use flock::Flock;
use scenario::{CRASHES, Samples, quantile};
use simulation::Simulation;

/// Simulated runs per real run.
const SEEDS: u64 = 5;
const NODES: usize = 50;
const JOINS: usize = 25;
const STORIES: usize = 3;
/// Rounds in which the processes are started cold, too.
const COLD: usize = 5;
/// Time for the nodes to measure some RTTs.
const PROBES_S: u64 = 1;

fn main() {
    let args: Vec<String> = std::env::args().skip(1).collect();
    if let [node, index, seed, how @ ..] = args.as_slice()
        && node == "node"
    {
        let (index, seed) = (index.parse().expect("a number"), seed.parse().expect("an address"));
        return node::run(index, seed, !how.is_empty());
    }
    let number = |at: usize, default| {
        let number = args.get(at).map_or(Some(default), |arg| arg.parse().ok());
        number.unwrap_or_else(|| panic!("{}: no number; NODES [JOINS [STORIES]]", args[at]))
    };
    let (nodes, joins, stories) = (number(0, NODES), number(1, JOINS), number(2, STORIES));
    assert!(nodes > CRASHES + 1, "{nodes} nodes: {CRASHES} of them die, and two have to see it");
    compare(nodes, joins.max(stories), stories);
}

fn compare(nodes: usize, joins: usize, stories: usize) {
    let [mut real, mut simulated] = [(); 2].map(|()| Samples::default());
    let [mut cold, mut starts, mut latency, mut ran, mut waited] = [const { Vec::new() }; 5];
    for round in 0..joins {
        if round < COLD {
            // In a cold start, fast nodes contact the seed before it listens. The simulator does
            // not model that, so this figure is reported but not compared.
            cold.push(Flock::open(nodes, true).join().took_s);
        }
        let mut flock = Flock::open(nodes, false);
        let joined = flock.join();
        real.join_s.push(joined.took_s);
        starts.extend(joined.starts_us.iter().max().map(|at_us| *at_us as f64 / 1e6));
        ran.push(joined.ran_s);
        waited.push(joined.waited_s);
        if round < stories {
            flock.run_scenario(&mut real);
        } else {
            flock.rest(PROBES_S);
        }
        let latencies_us = flock.latencies_us();
        drop(flock);
        latency.extend(latencies_us.iter().map(|us| *us as f64 / 1e6));
        for seed in 0..SEEDS {
            let mut simulation =
                Simulation::open(round as u64 * SEEDS + seed, nodes, &latencies_us);
            simulated.join_s.push(simulation.join(&joined.starts_us));
            if round < stories {
                simulation.run_scenario(&mut simulated);
            }
        }
    }
    for (side, samples) in [("real", &real), ("sim", &simulated)] {
        report(&format!("{side}_join"), nodes, &samples.join_s, "s");
        report(&format!("{side}_update"), nodes, &samples.update_s, "s");
        report(&format!("{side}_idle"), nodes, &samples.idle_rate, "B/s/node");
        report(&format!("{side}_crash"), nodes, &samples.crash_s, "s");
    }
    report("real_cold_join", nodes, &cold, "s");
    report("real_last_start", nodes, &starts, "s");
    report("real_latency", nodes, &latency, "s");
    report("real_join_ran", nodes, &ran, "s/node");
    report("real_join_waited", nodes, &waited, "s/node");
}

/// Prints the median, the 10th and 90th percentiles, and the sample count.
fn report(metric: &str, nodes: usize, samples: &[f64], unit: &str) {
    if samples.is_empty() {
        return;
    }
    let [low, value, high] = [0.1, 0.5, 0.9].map(|share| quantile(samples, share));
    println!(
        "{{\"metric\":\"sockets_{metric}_{nodes}\",\"who\":\"quelea\",\"value\":{value:.6},\"unit\":\"{unit}\",\
         \"low\":{low:.6},\"high\":{high:.6},\"samples\":{}}}",
        samples.len()
    );
}
