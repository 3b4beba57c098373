//! Request floods and idle connections delay neither a node's work nor other clients.

use crate::support::Flock;

#[path = "../../examples/api_load/load.rs"]
mod load;

/// `cargo xtask bench map --only api` has the goals for the times.
#[test]
fn callers_and_silent_connections_hold_up_neither_gossip_nor_operators() {
    let flock = Flock::up("api", 3);
    let load = load::Load { flock: flock.run_dir(), calls: 10_000, connections: 50, silent: 1_000 };
    let measured = load.run().unwrap();
    assert_eq!(measured.suspected, 0, "{measured:?}");
    println!(
        "operator: {:?} ms; longest turn: {} ms",
        measured.operator_ms, measured.longest_turn_ms
    );
    assert!(measured.opened >= 1_000 && measured.calls_per_s > 0.0, "{measured:?}");
}
