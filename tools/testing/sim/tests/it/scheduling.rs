//! Flocks of two machines, on whole simulated nodes.

use sim::world::{Tiebreaker, cable_cut, pair_failover};

#[test]
fn one_of_two_machines_takes_over_within_five_seconds() {
    for tiebreaker in [Tiebreaker::Gateway, Tiebreaker::Node] {
        for seed in 0..4 {
            let took_ms = pair_failover(seed, tiebreaker).unwrap();
            assert!(took_ms <= 5_000, "{tiebreaker:?}, seed {seed}: {took_ms} ms");
        }
    }
}

#[test]
fn without_a_tiebreaker_one_of_two_machines_starts_nothing() {
    let error = pair_failover(0, Tiebreaker::None).unwrap_err();
    assert!(error.contains("not ready after the power cut"), "{error}");
}

#[test]
fn a_cut_cable_doubles_only_replicas_that_may_run_twice() {
    for seed in 0..4 {
        let cut = cable_cut(seed, [true, true]).unwrap();
        assert_eq!((cut.doubled_exclusive, cut.most_replicas), (0, 12), "seed {seed}");
        assert_eq!((cut.surplus_after, cut.fewest_replicas), (0, 6), "seed {seed}");
    }
}

#[test]
fn a_machine_that_lost_the_gateway_too_starts_nothing() {
    assert_eq!(cable_cut(0, [true, false]).unwrap().most_replicas, 9);
}
