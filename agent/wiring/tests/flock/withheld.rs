//! Pods whose records stay out of the map while they start.

use sched::{PodObservation, SMALL_FLOCK};

use crate::harness::{Flock, S, app};

/// A flock in which 40 pods have been starting for a moment, and never become ready by themselves.
fn starting(nodes: usize, sections: &str) -> Flock {
    let mut f = Flock::new(nodes, 3);
    f.never_ready.push("i:1".into());
    f.submit(&app("web", "replicas = 40", sections), false);
    f.run(2 * S);
    assert_eq!(f.starts.len(), 40);
    f
}

#[test]
fn only_plain_replicas_in_a_large_flock_are_withheld_and_not_for_long() {
    for (nodes, sections, published) in [
        (SMALL_FLOCK + 1, "", 16),
        (SMALL_FLOCK, "", 40),
        (SMALL_FLOCK + 1, "[service]\nheadless = true", 40),
        (40, "[place]\nunique = 'host'", 40),
    ] {
        let mut f = starting(nodes, sections);
        assert_eq!(f.keys("a/").len(), published, "{nodes} nodes, {sections}");
        f.run(8 * S);
        assert_eq!(f.keys("a/").len(), 40);
        f.run(20 * S);
        assert_eq!(f.starts.len(), 40, "none was taken for lost");
    }
}

#[test]
fn a_pod_appears_at_once_when_it_is_ready_in_trouble_or_under_a_policy() {
    for observed in [
        PodObservation::Running { ip: "100.64.0.9".into(), ready: true },
        PodObservation::Failed { reason: "no image".into(), retryable: true },
        PodObservation::AddressNeeded,
    ] {
        let mut f = starting(SMALL_FLOCK + 1, "");
        let coordinator = &f.nodes[&f.ranked("web")[0]].sched;
        let last = coordinator.claims().find(|pod| pod.slot == 39).unwrap().clone();
        f.observe(&last.node, &last.id, observed.clone());
        assert_eq!(f.keys("a/").len(), 17, "{observed:?}");
    }
}

#[test]
fn a_node_that_drains_shows_all_its_pods() {
    let mut f = starting(SMALL_FLOCK + 1, "");
    let pods = |f: &Flock, node: &str| f.starts.iter().filter(|start| start.1 == node).count();
    let shown = |f: &Flock, node: &str| f.keys(&format!("a/{node}/")).len();
    let node = f.up().into_iter().find(|node| shown(&f, node) < pods(&f, node)).unwrap();
    f.drain(&node, true);
    assert_eq!(shown(&f, &node), pods(&f, &node));
}

#[test]
fn a_new_coordinator_starts_no_withheld_pod_again() {
    let mut f = starting(SMALL_FLOCK + 1, "");
    let coordinator = f.ranked("web").remove(0);
    let lost = f.starts.iter().filter(|start| start.1 == coordinator).count();
    f.kill(&coordinator);
    f.run(30 * S);
    assert_eq!(f.starts.len(), 40 + lost);
}
