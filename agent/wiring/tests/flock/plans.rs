//! `plan` and the replica counts agree with what the flock does.

use std::sync::Arc;

use sched::Spec;

use crate::ends::end;
use crate::harness::{Flock, S, app};

/// Pods that stay, start and end.
fn plan(f: &mut Flock, spec: &Spec) -> (u32, u32, u32) {
    let plan = f.nodes.get_mut("n0").unwrap().sched.plan(spec);
    (plan.stay, plan.start.values().sum(), plan.end)
}

#[test]
fn a_cron_run_stays_and_none_starts_with_the_submission() {
    let mut f = Flock::new(3, 3);
    let cron = |more| app("tick", "kind = \"cron\"\nschedule = \"* * * * *\"", more);
    assert_eq!(plan(&mut f, &cron("")), (0, 0, 0));
    f.submit(&cron(""), false);
    f.run(70 * S);
    assert_eq!(f.starts.len(), 1);
    assert_eq!(plan(&mut f, &cron("")), (1, 0, 0));
    assert_eq!(plan(&mut f, &cron("env = { V = 2 }")), (1, 0, 0));
    assert_eq!(plan(&mut f, &app("tick", "", "")), (0, 1, 1), "it becomes a service");
}

#[test]
fn a_job_starts_again_only_if_it_failed_or_changed() {
    for ok in [true, false] {
        let mut f = Flock::new(3, 3);
        let job = |more| app("sums", "kind = \"job\"\ncompletions = 2", more);
        f.submit(&job(""), false);
        f.run(5 * S);
        end(&mut f, "sums", ok);
        f.run(S);
        assert_eq!(plan(&mut f, &job("")), (0, if ok { 0 } else { 2 }, 0));
        assert_eq!(plan(&mut f, &job("env = { V = 2 }")), (0, 2, 0));
    }
}

#[test]
fn a_daemon_ends_on_nodes_that_no_longer_match() {
    let mut f = Flock::new(3, 3);
    let daemon = |more| app("logs", "kind = \"daemon\"", more);
    f.submit(&daemon(""), false);
    f.run(5 * S);
    assert_eq!(plan(&mut f, &daemon("[place]\nrequire = [\"rack == r0\"]")), (1, 0, 2));
}

#[test]
fn old_replicas_of_a_paused_update_are_available() {
    for top in ["replicas = 3", "kind = \"daemon\""] {
        let mut f = Flock::new(3, 3);
        f.submit(&app("web", top, ""), false);
        f.run(5 * S);
        let mut newer = Spec::clone(&app("web", top, "env = { V = 2 }"));
        newer.update.paused = true;
        f.update(&Arc::new(newer));
        f.run(10 * S);
        let status = f.nodes["n0"].sched.status("default", "web").unwrap();
        assert_eq!((f.starts.len(), status.ready, status.available), (3, 0, 3), "{top}");
        assert!(f.why("web").to_string().contains("0 of 3 ready, 3 more in an earlier version"));
    }
}
