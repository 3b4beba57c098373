//! Named volumes on whole simulated nodes. `cargo xtask sim --volumes` runs many more seeds.

use sim::Options;
use sim::marks::{DUPLICATE_VOLUME, LOST_WRITE};
use sim::node::InjectedBug;

fn short(seed: u64) -> Options {
    Options { nodes_max: 3, safety_s: 30, ..Options::volumes(seed) }
}

#[test]
fn a_seed_with_shared_volumes_passes_and_replays() {
    // In some seeds no deployment gets through before the faults end.
    let passes = |seed| {
        let report = sim::run(&short(seed));
        assert!(report.violations.is_empty(), "{}", report.failure());
        report.marks.0.contains_key("write acknowledged").then_some((seed, report))
    };
    let (seed, first) = (1..8).find_map(passes).unwrap();
    let second = sim::run(&short(seed));
    assert_eq!((first.trace, first.marks), (second.trace, second.marks));
}

#[test]
fn creating_without_the_grant_gives_two_volumes_of_one_name() {
    let run = |seed| sim::run(&Options { broken: Some(InjectedBug::Grant), ..short(seed) });
    let failure = (1..16).map(run).find(|report| !report.violations.is_empty()).unwrap().failure();
    assert!(failure.contains(DUPLICATE_VOLUME), "{failure}");
    assert!(failure.contains("replay: cargo xtask sim --volumes --start"), "{failure}");
}

#[test]
fn a_conversion_that_misses_a_write_is_found() {
    let broken = Some(InjectedBug::Conversion);
    let run = |seed| sim::run(&Options { broken, replicated: true, nodes_min: 3, ..short(seed) });
    // These seeds begin with a directory.
    let failure =
        (1..40).step_by(4).map(run).find(|report| !report.violations.is_empty()).unwrap().failure();
    assert!(failure.contains(LOST_WRITE) && failure.contains("sim --replicated"), "{failure}");
}
