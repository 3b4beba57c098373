//! Nobody keeps a node from its work, or others from the node, by asking much or by saying nothing.

use crate::support::Flock;

#[path = "../../examples/api_load/load.rs"]
mod load;

/// The bench holds a release build to 20 ms; a turn of this build takes several times that, and on a virtual machine what its host
/// took away counts as well. A loop that takes calls until there are none works for seconds.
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
