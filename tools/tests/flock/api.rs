//! Request floods and idle connections delay neither a node's work nor other clients.

use crate::support::Flock;

#[path = "../../examples/api_load/load.rs"]
mod load;

/// The benchmark holds a release build to 20 ms. A debug build takes several times that, plus any
/// steal time on a virtual machine. A loop that drains the whole request queue would take seconds.
const TURN_MS: f64 = 500.0;

#[test]
fn callers_and_silent_connections_hold_up_neither_gossip_nor_operators() {
    let flock = Flock::up("api", 3);
    let load = load::Load { flock: flock.run_dir(), calls: 10_000, connections: 50, silent: 1_000 };
    let measured = load.run().unwrap();
    assert_eq!(measured.suspected, 0, "{measured:?}");
    assert!(measured.operator_ms[1] <= 1000.0, "{measured:?}");
    assert!(measured.longest_turn_ms <= TURN_MS, "{measured:?}");
    assert!(measured.opened >= 1_000 && measured.calls_per_s > 0.0, "{measured:?}");
}
