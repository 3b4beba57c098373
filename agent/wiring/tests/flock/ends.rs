//! Pods that complete or fail for good keep their slots and are not restarted.

use sched::{ClaimState, NodeRecord, PodObservation};

use crate::harness::{Flock, S, app};

/// All pods of an app end, as their node's agent tells it.
pub(crate) fn end(f: &mut Flock, app: &str, ok: bool) {
    for name in f.up() {
        let pods = &f.nodes[&name].pods;
        let ids = pods.iter().filter(|(_, c)| c.spec.app == app).map(|(id, _)| id.clone());
        for id in ids.collect::<Vec<_>>() {
            f.nodes.get_mut(&name).unwrap().pods.remove(&id);
            f.observe(&name, &id, PodObservation::Over { ok, reason: "exited".into() });
        }
    }
}

pub(crate) fn phase(f: &Flock, node: &str, app: &str) -> (u32, String) {
    let status = f.nodes[node].sched.status("default", app).unwrap();
    (status.ready, status.rollout.unwrap().phase)
}

#[test]
fn completed_slots_do_not_run_again() {
    let mut f = Flock::new(3, 3);
    let job = |top: &str, more: &str| app("job", top, &format!("restart = \"never\"\n{more}"));
    f.submit(&job("replicas = 2", ""), false);
    f.run(S);
    end(&mut f, "job", true);
    f.run(60 * S);
    assert_eq!((f.starts.len(), phase(&f, "n0", "job")), (2, (2, "completed".into())));
    // It takes no room.
    assert_eq!(f.nodes["n0"].sched.used("n0").0 + f.nodes["n0"].sched.used("n1").0, 0);
    // Neither a drain nor the death of its node makes it run again.
    let claims = f.nodes["n0"].sched.claims_of("default", "job", None);
    let did: Vec<String> = claims.map(|record| record.node.clone()).collect();
    f.drain(&did[0], true);
    f.run(20 * S);
    f.drain(&did[0], false);
    f.kill(&did[1]);
    f.run(60 * S);
    assert_eq!(f.starts.len(), 2, "{:?}", f.starts);
    // An agent that starts anew finds its records of what is done.
    let record: NodeRecord = f.nodes[&did[0]].record.clone();
    f.boot(&did[0], record, &[]);
    f.run(20 * S);
    assert_eq!(f.starts.len(), 2, "{:?}", f.starts);
    // More slots, a new version and a restart do make it run again.
    f.submit(&job("replicas = 3", ""), false);
    f.run(5 * S);
    let after_more = f.starts.len();
    assert!((3..=4).contains(&after_more), "{:?}", f.starts);
    end(&mut f, "job", true);
    f.submit(&job("replicas = 3", "env = { V = 2 }"), false);
    f.run(20 * S);
    assert_eq!(f.starts.len(), after_more + 3, "{:?}", f.starts);
    end(&mut f, "job", true);
    f.run(5 * S);
    f.submit(&job("replicas = 3", "env = { V = 2 }"), true);
    f.run(5 * S);
    f.submit(&job("replicas = 3", "env = { V = 2 }"), false);
    f.run(5 * S);
    assert_eq!(f.starts.len(), after_more + 6, "{:?}", f.starts);
}

#[test]
fn permanent_failure_is_reported_and_kept() {
    let mut f = Flock::new(3, 3);
    f.submit(&app("job", "", "restart = \"on-failure\""), false);
    f.run(S);
    end(&mut f, "job", false);
    f.run(60 * S);
    assert_eq!((f.starts.len(), phase(&f, "n0", "job")), (1, (0, "failed".into())));
    let claim = f.nodes["n0"].sched.claims().next().unwrap().clone();
    assert_eq!((claim.state, claim.reason.as_str()), (ClaimState::Broken, "exited"));
    // Deleted, nothing of it is left.
    f.delete("default", "job");
    f.run(5 * S);
    assert_eq!(f.keys("a/").len(), 0);
}

/// A claim of completion is ignored for an app whose pods cannot complete.
#[test]
fn only_apps_that_may_end_can_complete() {
    let mut f = Flock::new(3, 3);
    f.submit(&app("web", "replicas = 3", ""), false);
    f.run(S);
    end(&mut f, "web", true);
    f.run(10 * S);
    f.whole("web", 3);
}
