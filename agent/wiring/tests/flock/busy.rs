//! Nodes that get hardly any CPU.

use crate::harness::{Flock, MS, S, app};

/// The coordinator is starved by its own hundred starts, so it must not blame peers for late
/// answers.
#[test]
fn a_coordinator_that_stands_still_starts_no_surplus_pods() {
    let mut f = Flock::new(3, 3);
    let coordinator = f.ranked("web")[0].clone();
    f.submit(&app("web", "replicas = 60", ""), false);
    // The others have heard the offers.
    f.run(MS);
    f.starved = Some((coordinator, f.now + 4 * S));
    f.run(30 * S);
    assert_eq!((f.starts.len(), f.ready("web")), (60, 60));
}
