//! Nodes that are away and return, and the survivor of two machines.

use sched::record::PROVISIONAL_MS;
use sched::{Input, MemberState};

use crate::harness::{Flock, MS, S, app};

fn claims(f: &Flock) -> Vec<String> {
    f.nodes.values().flat_map(|node| node.pods.keys().cloned()).collect()
}

/// A resumed machine's pods are not ready until it knows which were replaced.
#[test]
fn a_node_that_was_away_is_fenced_until_it_knows_what_was_replaced() {
    let mut f = Flock::new(3, 3);
    f.submit(&app("hello", "replicas = 6", ""), false);
    f.run(2 * S);
    f.pause("n1");
    f.run(30 * S);
    f.whole("hello", 6);
    let before = f.starts.len();
    let resumed = f.now;
    f.resume("n1");
    f.step("n1", Input::Away);
    while f.nodes["n1"].pods.values().any(|c| c.spec.app == "hello") {
        assert_eq!(f.ready_on("n1", "hello"), 0, "none is shown as ready while it is one too many");
        assert!(f.now < resumed + 2 * S, "the duplicates still run");
        f.run(10 * MS);
    }
    f.run(8 * S);
    f.whole("hello", 6);
    assert_eq!(f.starts.len(), before, "nothing is started");
}

/// Nobody took over: what was ready is ready again, without a restart.
#[test]
fn a_node_that_was_away_for_a_moment_goes_on() {
    let mut f = Flock::new(3, 3);
    f.submit(&app("hello", "replicas = 6", ""), false);
    f.run(2 * S);
    let before = f.starts.len();
    let running = |f: &Flock| {
        let sched = &f.nodes["n0"].sched;
        sched.claims().filter(|r| r.node == "n1" && sched.is_running(r)).count()
    };
    assert_eq!(running(&f), 2);
    f.step("n1", Input::Away);
    f.run(100 * MS);
    assert_eq!((f.ready_on("n1", "hello"), running(&f)), (0, 0), "no name leads to them");
    f.run(4 * S);
    assert_eq!((f.ready_on("n1", "hello"), running(&f)), (2, 2));
    f.whole("hello", 6);
    assert_eq!(f.starts.len(), before);
}

/// The original has the state that exists only in memory, whichever node coordinates.
#[test]
fn the_original_pod_is_kept_after_a_short_outage() {
    for (name, top) in
        ["a", "b", "c", "d"].into_iter().zip(["", "", "replicas = 3", "kind = \"job\""])
    {
        for outage in [4 * S, 10 * S, PROVISIONAL_MS * MS - S] {
            for node in ["n0", "n1", "n2"] {
                let mut f = Flock::new(3, 3);
                f.submit(&app(name, top, "[partition]\nreplace_after = \"0s\""), false);
                f.run(5 * S);
                let (originals, lost) = (claims(&f), f.nodes[node].pods.len());
                f.pause(node);
                f.run(outage);
                assert_eq!(claims(&f).len(), originals.len() + lost, "it is replaced meanwhile");
                f.resume(node);
                f.step(node, Input::Away);
                f.run(3 * S);
                assert_eq!(claims(&f), originals, "{name} after {outage} us without {node}");
                f.whole(name, originals.len());
            }
        }
    }
}

#[test]
fn a_replacement_of_a_newer_version_is_kept_after_a_short_outage() {
    let mut f = Flock::new(3, 3);
    f.submit(&app("cache", "", ""), false);
    f.run(5 * S);
    let node = f.on("cache").into_keys().next().unwrap();
    f.pause(&node);
    f.submit(&app("cache", "", "env = { V = 2 }"), false);
    f.run(8 * S);
    let replacement = f.on("cache");
    f.resume(&node);
    // The harness gives specs only to nodes that are up.
    f.submit(&app("cache", "", "env = { V = 2 }"), false);
    f.step(&node, Input::Away);
    f.run(3 * S);
    assert_eq!(f.on("cache"), replacement);
}

#[test]
fn pods_of_a_stopped_agent_are_awaited_for_a_minute_after_a_late_farewell() {
    let mut f = Flock::new(3, 3);
    f.submit(&app("web", "replicas = 3", "[partition]\nreplace_after = \"50s\""), false);
    f.run(5 * S);
    let record = sched::NodeRecord { stays: true, ..f.nodes["n1"].record.clone() };
    f.step("n1", Input::SelfRecord(record));
    f.run(S);
    // The others hold it dead by mistake, and learn only later that it has just left.
    f.pause("n1");
    f.run(45 * S);
    let starts = f.starts.len();
    f.leave("n1");
    f.run(55 * S);
    assert_eq!(f.starts.len(), starts);
    f.run(10 * S);
    assert_eq!(f.starts.len(), starts + 1);
}

#[test]
fn the_survivor_of_two_replaces_services_whatever_their_restart_policy() {
    for (top, more, is_replaced) in [
        ("", "restart = \"always\"", true),
        ("", "restart = \"on-failure\"", true),
        ("", "restart = \"never\"", true),
        ("", "[partition]\nduplicates = false", false),
        ("kind = \"job\"", "[partition]\nreplace_after = \"0s\"", false),
    ] {
        let mut f = Flock::new(2, 2);
        f.submit(&app("web", top, more), false);
        f.run(5 * S);
        f.kill(&f.on("web").into_keys().next().unwrap());
        for _ in 0..50 {
            f.step(&f.up()[0], Input::TiebreakerReplied);
            f.run(200 * MS);
        }
        assert_eq!(f.ready("web"), u32::from(is_replaced), "{top} {more}");
    }
}

/// A node whose link was cut has seen the others die, and is not told that it was away.
#[test]
fn a_replacement_that_has_served_is_kept_after_a_long_outage() {
    for name in ["a", "b", "c", "d"] {
        let mut f = Flock::new(3, 3);
        f.submit(&app(name, "", ""), false);
        f.run(5 * S);
        for _ in 0..2 {
            let node = f.on(name).into_keys().next().unwrap();
            f.pause(&node);
            f.run(70 * S);
            let replacement = f.on(name);
            let others = f.up();
            f.resume(&node);
            for state in [MemberState::Dead, MemberState::Alive] {
                others.iter().for_each(|name| f.step(&node, Input::Member { name, state }));
            }
            f.run(10 * S);
            assert_eq!(f.on(name), replacement);
        }
    }
}
