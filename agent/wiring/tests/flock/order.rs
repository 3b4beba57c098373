//! Apps whose replicas take turns, and pods that are slow to stop.

use std::sync::Arc;

use sched::Spec;

use super::*;

fn ordered(when: &str, replicas: u32, image: &str) -> Arc<Spec> {
    harness::spec(&format!(
        "app = 'db'\nreplicas = {replicas}\nordered = '{when}'\n\
         update = {{ watch = '1s', max_unavailable = 1 }}\n\
         [[container]]\nname = 'c'\nimage = '{image}'\n"
    ))
}

/// The slots of these starts or stops, which must be further apart than `gap_us`.
#[track_caller]
fn in_turn(all: &[(u64, String, String)], gap_us: u64) -> String {
    assert!(all.windows(2).all(|pair| pair[1].0 >= pair[0].0 + gap_us), "{all:?}");
    all.iter().map(|(.., pod)| pod.trim_start_matches("db.")).collect()
}

#[test]
fn replicas_start_upwards_and_are_updated_and_stopped_downwards() {
    let mut f = Flock::new(3, 3);
    f.stop_us = 2 * S;
    f.submit(&ordered("always", 3, "v1"), false);
    f.run(3 * S);
    f.submit(&ordered("always", 5, "v1"), false);
    f.run(3 * S);
    assert_eq!(in_turn(&std::mem::take(&mut f.starts), 100 * MS), "01234");

    f.watch_ready = Some(("db".into(), 99));
    f.update(&ordered("always", 5, "v2"));
    f.run(30 * S);
    assert_eq!(f.watch_ready.take().unwrap().1, 4);
    assert_eq!(in_turn(&std::mem::take(&mut f.starts), 2 * S), "43210");
    assert_eq!(in_turn(&std::mem::take(&mut f.stops), 2 * S), "43210");

    f.submit(&ordered("always", 3, "v2"), false);
    f.run(10 * S);
    f.submit(&ordered("always", 3, "v2"), true);
    f.run(10 * S);
    assert_eq!(in_turn(&f.stops, 2 * S), "43210");
    assert!(f.on("db").values().all(Vec::is_empty));
}

#[test]
fn an_update_waits_for_scaling_down() {
    let mut f = Flock::new(3, 3);
    f.stop_us = 2 * S;
    f.submit(&ordered("always", 5, "v1"), false);
    f.run(6 * S);
    f.update(&ordered("always", 3, "v2"));
    f.run(40 * S);
    assert_eq!(in_turn(&f.stops, 2 * S), "43210");
}

#[test]
fn only_the_second_exit_of_an_ordered_replica_fails_its_update() {
    for (when, restarts, is_rolled_back) in
        [("always", 1, false), ("always", 2, true), ("never", 1, true)]
    {
        let mut f = Flock::new(3, 3);
        f.submit(&ordered(when, 1, "v1"), false);
        f.run(5 * S);
        f.never_ready.push("v2".into());
        let old = Vec::from_iter(f.nodes.values().flat_map(|node| node.pods.keys().cloned()));
        f.update(&ordered(when, 1, "v2"));
        f.run(5 * S);
        let new = f.nodes.iter().find_map(|(name, node)| {
            Some((name.clone(), node.pods.keys().find(|id| !old.contains(id))?.clone()))
        });
        let (node, id) = new.expect("a new pod");
        let (code, reason) = (Some(1), String::new());
        let exit = PodObservation::Exited { code, signal: None, oom: false, restarts, reason };
        f.observe(&node, &id, exit);
        f.run(10 * S);
        assert_eq!(!f.nodes[&node].pods.contains_key(&id), is_rolled_back, "{when} {restarts}");
    }
}

#[test]
fn only_updates_are_ordered_if_the_spec_says_so() {
    let mut f = Flock::new(3, 3);
    f.never_ready.push("stuck".into());
    f.submit(&ordered("updates", 3, "stuck"), false);
    f.run(3 * S);
    assert_eq!(f.starts.len(), 3);
    f.submit(&ordered("updates", 3, "v1"), false);
    f.run(5 * S);
    f.starts.clear();
    f.update(&ordered("updates", 3, "v2"));
    f.run(10 * S);
    assert_eq!(in_turn(&f.starts, 100 * MS), "210");
}

#[test]
fn why_names_the_replica_that_the_others_wait_for() {
    let mut f = Flock::new(3, 3);
    f.never_ready.push("stuck".into());
    f.submit(&ordered("always", 3, "stuck"), false);
    f.run(10 * S);
    assert_eq!(in_turn(&f.starts, 0), "0");
    let why = f.why("db").to_string();
    assert!(why.contains("slot 2 waits for db.0 to be ready"), "{why}");
}

#[test]
fn of_lost_replicas_the_first_has_a_head_start_but_may_need_the_others() {
    for needs_others in [false, true] {
        let mut f = Flock::new(3, 3);
        f.submit(&ordered("always", 3, "v1"), false);
        f.run(3 * S);
        f.starts.clear();
        f.never_ready.push("v1".into());
        let pods =
            f.nodes.iter().flat_map(|(name, node)| node.pods.keys().map(move |id| (name, id)));
        for (node, id) in Vec::from_iter(pods.map(|(node, id)| (node.clone(), id.clone()))) {
            let lost = PodObservation::Failed { reason: "lost".into(), retryable: false };
            f.observe(&node, &id, lost);
        }
        f.never_ready.retain(|_| needs_others);
        f.run(25 * S);
        assert_eq!((&*f.starts[0].2, f.starts.len()), ("db.0", if needs_others { 1 } else { 3 }));
        f.run(15 * S);
        assert_eq!(f.starts.len(), 3);
    }
}

#[test]
fn a_failed_update_of_the_highest_replica_is_rolled_back() {
    let mut f = Flock::new(3, 3);
    f.submit(&ordered("always", 3, "v1"), false);
    f.run(3 * S);
    f.broken.push("bad".into());
    f.update(&ordered("always", 3, "bad"));
    f.run(60 * S);
    f.whole("db", 3);
    assert_eq!(in_turn(&f.stops, 0), "2");
}

#[test]
fn a_stopping_pod_holds_up_the_update_only_if_it_must_not_run_twice() {
    for (section, waits) in [("", false), ("[partition]\nduplicates = false", true)] {
        let mut f = Flock::new(3, 3);
        f.stop_us = 100 * S;
        let version = |cpu| app("web", "replicas = 3", &format!("cpu = {cpu}\n{section}"));
        f.submit(&version(0.1), false);
        f.run(2 * S);
        f.starts.clear();
        f.update(&version(0.2));
        f.run(15 * S);
        assert_eq!(f.starts.len(), if waits { 1 } else { 3 }, "{section}");
    }
}
