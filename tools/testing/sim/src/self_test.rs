//! `sim --self-test`: tests that take minutes in an unoptimised build, and seconds in this one.

use sim::marks::{DUPLICATE_VOLUME, GATE, LOST_WRITE, SPREAD, TWO_WRITERS, VOTERS};
use sim::node::InjectedBug;
use sim::world::contention;
use sim::{Options, year};

/// Runs them all, and panics if one fails.
pub(crate) fn run() {
    a_failover_that_a_flapping_node_blocks_is_found();
    a_half_undone_release_is_found();
    each_rule_of_racks_finds_its_bug();
    each_rule_of_the_lease_finds_its_bug();
    injected_bugs_are_found();
    injected_volume_bugs_are_found();
    priorities_and_quotas_hold_under_faults();
    ignored_quotas_and_devices_given_twice_are_found();
    days_of_ended_pods_leave_nothing_in_the_map();
    println!("the self-test passed");
}

fn a_half_undone_release_is_found() {
    let run =
        |seed| sim::run(&Options { broken: Some(InjectedBug::WayBack), ..Options::releases(seed) });
    assert!((0..20).flat_map(|seed| run(seed).violations).any(|it| it.contains("is a mixture")));
    // A stolen node ended a paused release, and its alert, while one app stayed rolled back.
    // Then: a leader started alone, and lost its disk.
    for seed in [232, 1283, 1307] {
        assert!(
            sim::run(&Options { safety_s: 40, ..Options::releases(seed) }).violations.is_empty()
        );
    }
}

fn a_failover_that_a_flapping_node_blocks_is_found() {
    let run = |seed, broken| {
        sim::run(&Options { broken, safety_s: 1, nodes_max: 7, ..Options::lasting(seed) })
            .violations
    };
    let blocked =
        (0..200).find_map(|seed| Some((seed, run(seed, Some(InjectedBug::Damping)).pop()?)));
    let (seed, violation) = blocked.unwrap_or_default();
    assert!(violation.contains("without power"), "seed {seed}: {violation:?}");
    assert!(run(seed, None).is_empty(), "seed {seed} also fails with damping");
    println!("without damping, seed {seed}: {violation}");
}

fn each_rule_of_racks_finds_its_bug() {
    for (bug, rule) in
        [(InjectedBug::Gate, GATE), (InjectedBug::Spread, SPREAD), (InjectedBug::Absence, VOTERS)]
    {
        let options = |seed| Options { safety_s: 10, nodes_max: 7, ..Options::racks(seed) };
        let run = |seed| sim::run(&Options { broken: Some(bug), ..options(seed) });
        let found = (0..100).find_map(|seed| run(seed).violations.pop()).unwrap_or_default();
        assert!(found.contains(&format!("ms: {rule}: ")), "{bug:?}: {found:?}");
        println!("with the bug {bug:?}: {found}");
    }
}

fn each_rule_of_the_lease_finds_its_bug() {
    for (bug, words) in [
        (InjectedBug::LongLease, "still has a network"),
        (InjectedBug::Farewell, "exits in a minority"),
        (InjectedBug::ShortLease, "ran out in a sleep"),
        (InjectedBug::Exit, "under outdated policies"),
    ] {
        let run = |seed| sim::run(&Options { broken: Some(bug), ..Options::hangs(seed) });
        let found = (0..1000).find_map(|seed| run(seed).violations.pop()).unwrap_or_default();
        assert!(found.contains(words), "{bug:?}: {found:?}");
        println!("with the bug {bug:?}: {found}");
    }
}

fn injected_bugs_are_found() {
    let found = |options: Options, expected: &str| {
        let run = |seed| sim::run(&Options { seed, ..options.clone() }).violations;
        let found = (0..20).find_map(|seed| run(seed).pop()).unwrap_or_default();
        assert!(found.contains(expected), "{:?}: {found:?}", options.broken);
    };
    let broken = |broken| Options { broken: Some(broken), ..Options::new(0) };
    let many = Options { nodes_min: 20, safety_s: 5, ..broken(InjectedBug::Addresses) };
    found(many, "have the address");
    found(Options { nodes_max: 6, ..broken(InjectedBug::Shutdown) }, "ends with");
    found(
        Options { nodes_max: 5, safety_s: 600, ..broken(InjectedBug::Images) },
        "which has a name and",
    );
    found(Options { nodes_max: 6, ..broken(InjectedBug::Rotation) }, "does not accept the key");
}

fn injected_volume_bugs_are_found() {
    for (bug, expected) in [
        (InjectedBug::Grant, DUPLICATE_VOLUME),
        (InjectedBug::LastPass, LOST_WRITE),
        (InjectedBug::EarlyGone, TWO_WRITERS),
        (InjectedBug::MovedWith, "and its group on"),
    ] {
        let run = |seed| sim::run(&Options { broken: Some(bug), ..Options::volumes(seed) });
        let mut violations = (1..60).flat_map(|seed| run(seed).violations);
        assert!(violations.any(|violation| violation.contains(expected)), "{bug:?}");
    }
}

fn priorities_and_quotas_hold_under_faults() {
    // In 149 an app refills empty slots below its running ones.
    let seeds = [0, 1, 2, 3, 149];
    let runs = seeds.map(|seed| contention(seed, None));
    for (seed, run) in seeds.iter().zip(&runs) {
        assert!(run.violations.is_empty(), "seed {seed}: {:?}", run.violations);
    }
    assert!(runs.iter().any(|run| run.preemptions > 0) && runs.iter().any(|run| run.quota_held));
}

fn ignored_quotas_and_devices_given_twice_are_found() {
    for (bug, words) in [(InjectedBug::Quota, "over its quota"), (InjectedBug::Devices, "twice")] {
        let mut violations = (0..8).flat_map(|seed| contention(seed, Some(bug)).violations);
        assert!(violations.any(|violation| violation.contains(words)), "{bug:?}");
    }
}

fn days_of_ended_pods_leave_nothing_in_the_map() {
    let report = year::run(1, 2);
    assert!(report.ended > 20_000 && report.ended_real > 100, "{report:?}");
    assert_eq!((report.refused, report.equal), (0, true), "{report:?}");
    assert_eq!(report.running.0, report.running.1 as usize, "{report:?}");
    assert!(report.most.records <= report.tenth.records + year::SLACK, "{report:?}");
}
