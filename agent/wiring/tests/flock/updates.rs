//! Rolling updates and drains.

use super::*;

#[test]
fn an_update_keeps_its_surge_and_unavailable_budget() {
    for (update, lowest) in [
        ("max_unavailable = 1\nmax_surge = 0", 5),
        ("max_unavailable = 0\nmax_surge = 2", 6),
        ("max_unavailable = 2\nmax_surge = 1", 4),
        ("", 5),
    ] {
        let mut f = Flock::new(3, 3);
        let section = format!("[update]\n{update}");
        f.submit(&app("hello", "replicas = 6", &section), false);
        f.run(2 * S);
        f.watch_ready = Some(("hello".into(), 99));
        f.submit(&app("hello", "replicas = 6", &format!("cpu = 0.2\n{section}")), false);
        f.run(10 * S);
        f.whole("hello", 6);
        assert_eq!(f.starts.len(), 12, "{update}");
        assert!(f.on("hello").values().flatten().count() == 6);
        assert!(
            f.nodes.values().all(|n| n.pods.values().all(|c| c.spec.cpu_milli() == 200)),
            "{update}"
        );
        let (_, seen) = f.watch_ready.take().unwrap();
        assert!(seen >= lowest, "{update}: {seen} ready at the lowest");
        assert_eq!(f.shape("hello"), [2, 2, 2], "{update}");
    }
}

#[test]
fn a_broken_update_stops_within_its_budget() {
    let mut f = Flock::new(3, 3);
    f.submit(&app("hello", "replicas = 6", ""), false);
    f.run(2 * S);
    f.broken.push("bad:1".into());
    let bad = harness::spec(
        "app = \"hello\"\nreplicas = 6\n[[container]]\nname = \"c\"\nimage = \"bad:1\"\n",
    );
    f.watch_ready = Some(("hello".into(), 99));
    f.submit(&bad, false);
    f.run(120 * S);
    let (_, lowest) = f.watch_ready.take().unwrap();
    assert!(lowest >= 5, "{lowest}");
    assert!(f.starts.len() < 6 + 20, "backs off: {} starts", f.starts.len());
    let why = f.why("hello");
    assert!(why.to_string().contains("image bad:1: not found"), "{why}");
    // And the next, good generation goes through.
    f.submit(&app("hello", "replicas = 6", "cpu = 0.3"), false);
    f.run(10 * S);
    f.whole("hello", 6);
}

#[test]
fn unique_host_is_updated_in_place() {
    let mut f = Flock::new(3, 3);
    f.submit(&app("hello", "replicas = 3", "[place]\nunique = \"host\""), false);
    f.run(2 * S);
    f.submit(&app("hello", "replicas = 3", "cpu = 0.2\n[place]\nunique = \"host\""), false);
    f.run(5 * S);
    f.whole("hello", 3);
    assert_eq!(f.shape("hello"), [1, 1, 1]);
    f.submit(&app("hello", "replicas = 4", "cpu = 0.2\n[place]\nunique = \"host\""), false);
    f.run(5 * S);
    f.whole("hello", 3);
    let why = f.why("hello");
    assert_eq!(why.slots.len(), 1);
    assert_eq!((why.slots[0].nodes, why.slots[0].feasible), (3, 0));
    assert_eq!(why.slots[0].rejected[0].reason, "unique host");
    assert_eq!(why.slots[0].fix, "without `unique = \"host\"` → 3 nodes");
}

#[test]
fn a_drain_moves_everything_and_back_nothing() {
    let mut f = Flock::new(3, 3);
    f.submit(&app("hello", "replicas = 6", ""), false);
    f.run(2 * S);
    f.watch_ready = Some(("hello".into(), 99));
    f.drain("n1", true);
    f.run(5 * S);
    f.whole("hello", 6);
    assert!(!f.on("hello").contains_key("n1"));
    assert!(f.watch_ready.take().unwrap().1 >= 5, "within the budget");
    let before = f.starts.len();
    f.drain("n1", false);
    f.run(5 * S);
    assert_eq!(f.starts.len(), before);
}

/// Collecting promises costs one round trip per pod, not seconds.
#[test]
fn updates_and_drains_go_at_the_pace_of_their_pods() {
    for (nodes, replicas, update_ms, drain_ms) in [(3, 6, 1_500, 500), (10, 40, 3_000, 500)] {
        let mut f = Flock::new(nodes, nodes);
        let text = format!("replicas = {replicas}");
        f.submit(&app("hello", &text, ""), false);
        f.run(3 * S);
        let took = |f: &mut Flock, done: &dyn Fn(&Flock) -> bool| {
            let from = f.now;
            while !done(f) && f.now < from + 60 * S {
                f.run(10 * MS);
            }
            (f.now - from) / MS
        };
        f.submit(&app("hello", &text, "cpu = 0.2"), false);
        let pods = |f: &Flock| f.nodes.values().map(|n| n.pods.len()).sum::<usize>();
        let new = |f: &Flock| {
            let mut all = f.nodes.values().flat_map(|n| n.pods.values());
            pods(f) == replicas
                && f.ready("hello") as usize == replicas
                && all.all(|c| c.spec.cpu_milli() == 200)
        };
        let updated = took(&mut f, &new);
        f.drain("n1", true);
        let moved =
            |f: &Flock| f.nodes["n1"].pods.is_empty() && f.ready("hello") as usize == replicas;
        let drained = took(&mut f, &moved);
        println!("{replicas} replicas on {nodes} nodes: update {updated} ms, drain {drained} ms");
        assert!(updated <= update_ms && drained <= drain_ms, "{updated} ms, {drained} ms");
    }
}
