//! Whole flocks on virtual time: placement, death, heal, scale, stop, update, drain, daemons,
//! `why`.

#![allow(clippy::unwrap_used)] // All of it is tests, its harness too.

mod busy;
mod coordinators;
mod ends;
mod files;
mod harness;
mod maintenance;
mod memory;
mod named_volumes;
mod network_volumes;
mod order;
mod outages;
mod placement;
mod plans;
mod rack_forecast;
mod replicated_volumes;
mod rollback;
mod seats;
mod spreads;
mod thief;
mod updates;
mod withheld;
mod work;

use compact::BTreeMap;
use harness::{Flock, MS, S, app, labels};
use sched::msg::Message;
use sched::{ClaimState, Event, Input, MemberState, NodeRecord, PodObservation, SMALL_FLOCK};

#[test]
fn six_replicas_lie_two_on_each_of_three_racks_at_once() {
    let mut f = Flock::new(3, 3);
    let t = f.now;
    f.submit(&app("hello", "replicas = 6", ""), false);
    f.run(300 * MS);
    f.whole("hello", 6);
    assert_eq!(f.shape("hello"), [2, 2, 2]);
    let last = f.starts.iter().map(|s| s.0).max().unwrap();
    assert!(last - t <= 20 * MS, "placed after {} ms", (last - t) / MS);
    assert_eq!(f.starts.len(), 6, "no start was needless");
}

#[test]
fn racks_share_evenly_even_when_rows_do_not() {
    // r0 and r1 in row a, r2 in row b: the rows get 4 and 2, the racks 2 each.
    let mut f = Flock::new(3, 3);
    let mut record = f.nodes["n2"].record.clone();
    record.labels.insert("row".into(), "b".into());
    f.step("n2", Input::SelfRecord(record));
    f.run(S);
    f.submit(&app("hello", "replicas = 6", ""), false);
    f.run(S);
    assert_eq!(f.shape("hello"), [2, 2, 2], "{:?}", f.on("hello"));
}

#[test]
fn a_dead_node_is_replaced_soon_and_its_return_moves_nothing() {
    for victim in ["n0", "n1", "n2"] {
        let mut f = Flock::new(3, 3);
        f.submit(&app("hello", "replicas = 6", ""), false);
        f.run(2 * S);
        let before = f.starts.len();
        let record = f.nodes[victim].record.clone();
        let died = f.now;
        f.kill(victim);
        f.run(8 * S);
        f.whole("hello", 6);
        assert_eq!(f.starts.len() - before, 2, "only its replicas move: {:?}", f.starts);
        let last = f.starts.last().unwrap().0;
        // Known after 2 s; offered 1.5 s later, or after a new coordinator settled.
        assert!(last - died <= 4 * S, "{victim}: replaced after {} ms", (last - died) / MS);
        f.boot(victim, record, &[]);
        f.run(10 * S);
        f.whole("hello", 6);
        assert_eq!(f.starts.len() - before, 2, "a return starts nothing");
    }
}

#[test]
fn one_of_three_starts_nothing() {
    let mut f = Flock::new(3, 3);
    f.submit(&app("hello", "replicas = 6", ""), false);
    f.run(2 * S);
    f.kill("n0");
    f.kill("n1");
    let before = f.starts.len();
    f.run(60 * S);
    assert_eq!(f.starts.len(), before);
    let why = f.why("hello");
    assert!(why.held.contains("only 1 of 3 known nodes"), "{why}");
    // Forgetting the dead makes it whole again.
    for dead in ["n0", "n1"] {
        f.forget(dead);
    }
    f.run(5 * S);
    f.whole("hello", 6);
    assert!(!f.nodes["n2"].sched.claims().any(|r| r.node != "n2"));
}

/// A machine with an empty disk may be told of records before it is told of the member that wrote
/// them.
#[test]
fn records_of_a_node_that_is_no_member_stay() {
    for emptied in ["n0", "n1"] {
        let mut f = Flock::new(3, 3);
        f.submit(&app("hello", "replicas = 6", ""), false);
        f.run(2 * S);
        let theirs = |key: &String| key.contains("/n2");
        let keys: Vec<String> = f.keys("").into_iter().filter(theirs).collect();
        assert!(keys.iter().any(|key| key.starts_with("a/")), "{keys:?}");
        let record = f.nodes[emptied].record.clone();
        f.unknown.insert("n2".into());
        f.boot(emptied, record, &[]);
        f.run(60 * S);
        assert_eq!(f.keys("").into_iter().filter(theirs).collect::<Vec<_>>(), keys);
    }
}

/// A node that was cut off comes back with its pods still running: exactly N remain, none starts.
#[test]
fn duplicates_end_after_a_partition_and_nothing_starts() {
    let mut f = Flock::new(5, 5);
    f.submit(&app("hello", "replicas = 10", ""), false);
    f.run(2 * S);
    let kept = f.nodes["n1"].pods.clone();
    let adopted: Vec<_> = kept.values().map(|c| (c.id.clone(), c.record.clone())).collect();
    let record = f.nodes["n1"].record.clone();
    f.kill("n1");
    f.run(10 * S);
    f.whole("hello", 10);
    let before = f.starts.len();
    f.boot("n1", record, &adopted);
    f.nodes.get_mut("n1").unwrap().pods = kept;
    f.run(8 * S);
    f.whole("hello", 10);
    assert_eq!(f.starts.len(), before, "a heal starts nothing");
    assert_eq!(f.on("hello")["n1"].len(), 2, "the oldest stay");
}

#[test]
fn a_quick_reboot_gets_its_pods_again() {
    let mut f = Flock::new(3, 3);
    f.submit(&app("hello", "replicas = 6", ""), false);
    f.run(2 * S);
    let record = f.nodes["n1"].record.clone();
    // Down and up again before anyone noticed: no pod survives, its claims are still in the map.
    f.nodes.get_mut("n1").unwrap().pods.clear();
    f.boot("n1", record, &[]);
    f.run(4 * S);
    f.whole("hello", 6);
}

#[test]
fn scaling_starts_and_stops_only_the_difference() {
    let mut f = Flock::new(3, 3);
    for (n, total) in [(3, 3), (9, 9), (2, 9), (0, 9), (4, 13)] {
        f.submit(&app("hello", &format!("replicas = {n}"), ""), false);
        f.run(2 * S);
        f.whole("hello", n);
        assert_eq!(f.starts.len(), total);
    }
}

#[test]
fn stop_and_delete_leave_nothing() {
    let mut f = Flock::new(3, 3);
    let spec = app("hello", "replicas = 6", "");
    f.submit(&spec, false);
    f.run(S);
    f.submit(&spec, true);
    f.run(S);
    f.whole("hello", 0);
    f.submit(&spec, false);
    f.run(S);
    f.whole("hello", 6);
    f.delete("default", "hello");
    f.run(S);
    f.whole("hello", 0);
    for node in f.nodes.values() {
        assert_eq!((node.sched.claims().count(), node.sched.apps().count()), (0, 0));
    }
    f.run(30 * S);
    for (name, node) in &f.nodes {
        assert_eq!(node.sched.remembered(), 0, "{name} remembers what was deleted");
    }
    f.submit(&spec, false);
    f.run(S);
    f.whole("hello", 6);
}

/// The signer of the spec was removed: its pods keep running, and none starts until it is signed
/// again.
#[test]
fn a_void_spec_ends_nothing_and_starts_nothing() {
    let mut f = Flock::new(4, 4);
    let spec = app("hello", "replicas = 6", "");
    for _ in 0..3 {
        f.submit(&spec, false);
    }
    f.run(2 * S);
    f.whole("hello", 6);
    let starts = f.starts.len();
    f.void("default", "hello");
    let running = |f: &Flock| f.up().iter().map(|n| f.nodes[n].pods.len()).sum::<usize>();
    f.run(30 * S);
    assert_eq!((running(&f), f.starts.len()), (6, starts));
    f.kill("n1");
    f.run(60 * S);
    assert!(running(&f) < 6 && f.starts.len() == starts, "nothing replaces what was lost");
    // Its generation may be lower than the void one's.
    f.submit(&spec, false);
    f.run(10 * S);
    f.whole("hello", 6);
}

/// A database's slot is started where its files are, one pod at a time, and never empty elsewhere.
#[test]
fn a_slot_with_a_local_volume_stays_with_its_files() {
    let text = |cpu: &str| {
        let volume = "[[volume]]\nname = \"v\"\nkind = \"local\"\nsize = \"1Gi\"";
        app("db", &format!("replicas = 3\n{volume}"), &format!("cpu = {cpu}"))
    };
    let mut f = Flock::new(5, 5);
    f.submit(&text("0.1"), false);
    f.run(2 * S);
    f.whole("db", 3);
    let places = |f: &Flock| {
        let claims = |n: &String| {
            f.nodes[n].pods.values().map(|c| (c.record.slot, n.clone())).collect::<Vec<_>>()
        };
        f.up().iter().flat_map(claims).collect::<BTreeMap<u32, String>>()
    };
    let first = places(&f);
    // Its node dies: the slot waits, and `why` names the node.
    let home = first[&1].clone();
    f.kill(&home);
    f.run(120 * S);
    assert_eq!(places(&f).len(), 2);
    let up = f.up()[0].clone();
    let why = f.nodes[&up].sched.why("default", "db").to_string();
    assert!(why.contains(&format!("the volume is on {home}")), "{why}");
    let record = f.nodes[&home].record.clone();
    f.boot(&home, record, &[]);
    f.run(10 * S);
    assert_eq!(places(&f), first);
    // An update and a drain leave each where it is; the harness holds that no two write at once.
    f.submit(&text("0.2"), false);
    f.run(60 * S);
    assert_eq!(places(&f), first);
    f.whole("db", 3);
    f.drain(&home, true);
    f.run(30 * S);
    assert_eq!(places(&f), first, "its node moves it, with its files, and says when");
}

#[test]
fn a_daemon_runs_once_on_every_matching_node() {
    let mut f = Flock::new(4, 2);
    let daemon = |extra: &str| {
        app("logs", "kind = \"daemon\"", &format!("{extra}[place]\nrequire = [\"rack == r0\"]"))
    };
    f.submit(&daemon(""), false);
    f.run(S);
    assert_eq!(f.on("logs").keys().collect::<Vec<_>>(), ["n0", "n2"]);
    assert_eq!(f.on("logs")["n0"], ["logs.n0"]);
    let record = f.nodes["n0"].record.clone();
    f.boot("n8", record, &[]);
    f.run(2 * S);
    assert_eq!(f.shape("logs"), [1, 1, 1]);
    f.watch_ready = Some(("logs".into(), 99));
    f.submit(&daemon("cpu = 0.2\n"), false);
    f.run(5 * S);
    assert_eq!(f.shape("logs"), [1, 1, 1]);
    assert_eq!(f.ready("logs"), 3);
    assert!(f.nodes.values().all(|n| n.pods.values().all(|c| c.spec.cpu_milli() == 200)));
    assert!(f.watch_ready.take().unwrap().1 >= 2, "one at a time");
    f.delete("default", "logs");
    f.run(S);
    assert!(f.on("logs").is_empty());
}

#[test]
fn a_hard_spread_stays_pending_and_says_why() {
    let mut f = Flock::new(3, 3);
    // r2 is full.
    let mut record = f.nodes["n2"].record.clone();
    record.memory_bytes = 100 << 20;
    f.nodes.get_mut("n2").unwrap().record = record.clone();
    f.step("n2", Input::SelfRecord(record));
    f.run(S);
    let place = "[place]\nspread = [{ by = \"rack\", max_skew = 1, mode = \"hard\" }]";
    f.submit(&app("hello", "replicas = 4", place), false);
    f.run(5 * S);
    f.whole("hello", 2);
    let why = f.why("hello");
    let text = why.to_string();
    assert_eq!((why.ready, why.desired, why.slots.len()), (2, 4, 2));
    assert!(text.contains("slot 2 pending: 0 of 3 nodes"), "{text}");
    assert!(
        text.contains("2 rejected rack skew (max_skew 1; r0 has the fewest pods: 1)"),
        "{text}"
    );
    assert!(text.contains("1 rejected memory (need 128Mi; best node n2 has 100Mi free)"), "{text}");
    assert!(text.contains("fix: `max_skew = 2` for rack → 2 nodes"), "{text}");
    // Room appears: both are placed, the skew holds.
    let mut record = f.nodes["n2"].record.clone();
    record.memory_bytes = 4 << 30;
    f.nodes.get_mut("n2").unwrap().record = record.clone();
    f.step("n2", Input::SelfRecord(record));
    f.run(3 * S);
    f.whole("hello", 4);
}

#[test]
fn a_hard_spread_does_not_wait_for_a_dead_rack() {
    let mut f = Flock::new(6, 3);
    let place = "[place]\nspread = [{ by = \"rack\", max_skew = 1, mode = \"hard\" }]";
    f.submit(&app("hello", "replicas = 6", place), false);
    f.run(2 * S);
    assert_eq!(f.on("hello").len(), 6);
    f.kill("n0");
    f.kill("n3");
    f.run(10 * S);
    f.whole("hello", 6);
}

#[test]
fn nothing_is_placed_beyond_capacity() {
    let mut f = Flock::new(3, 3);
    f.submit(&app("big", "replicas = 20", "memory = \"1Gi\""), false);
    f.run(5 * S);
    f.whole("big", 12);
    let text = f.why("big").to_string();
    assert!(text.contains("3 rejected memory (need 1Gi; best"), "{text}");
}

#[test]
fn a_pod_that_a_node_cannot_run_moves_with_backoff() {
    let mut f = Flock::new(3, 3);
    f.submit(&app("hello", "replicas = 3", ""), false);
    f.run(2 * S);
    let id = f.nodes["n1"].pods.keys().next().unwrap().clone();
    f.nodes.get_mut("n1").unwrap().pods.remove(&id);
    f.observe(
        "n1",
        &id,
        PodObservation::Failed { reason: "no loop device".into(), retryable: false },
    );
    f.run(5 * S);
    f.whole("hello", 3);
    assert!(!f.on("hello").contains_key("n1"), "n1 is avoided for a while: {:?}", f.on("hello"));
}

#[test]
fn a_retryable_failure_is_tried_again_here_first() {
    let mut f = Flock::new(1, 1);
    f.submit(&app("hello", "replicas = 1", ""), false);
    f.run(S);
    let id = f.nodes["n0"].pods.keys().next().unwrap().clone();
    f.observe("n0", &id, PodObservation::Failed { reason: "busy".into(), retryable: true });
    f.run(2 * S);
    assert_eq!(f.starts.len(), 2);
    assert!(f.nodes["n0"].pods.contains_key(&id), "the same claim");
    f.whole("hello", 1);
}

#[test]
fn an_exit_is_the_shims_business() {
    let mut f = Flock::new(3, 3);
    f.submit(&app("hello", "replicas = 3", ""), false);
    f.run(S);
    let id = f.nodes["n1"].pods.keys().next().unwrap().clone();
    let reason = String::new();
    let exit =
        PodObservation::Exited { code: Some(1), signal: None, oom: false, restarts: 1, reason };
    f.observe("n1", &id, exit);
    f.run(20 * S);
    assert_eq!(f.starts.len(), 3, "nothing moves");
    let r = f.nodes["n0"].sched.claim(&id).unwrap();
    assert_eq!((r.reason.as_str(), r.restarts, r.ready), ("exited with code 1", 1, false));
    let text = f.why("hello").to_string();
    assert!(text.contains("exited on n1"), "{text}");
}

#[test]
fn a_vanished_pod_is_replaced() {
    let mut f = Flock::new(3, 3);
    f.submit(&app("hello", "replicas = 3", ""), false);
    f.run(S);
    let id = f.nodes["n1"].pods.keys().next().unwrap().clone();
    f.nodes.get_mut("n1").unwrap().pods.remove(&id);
    f.observe("n1", &id, PodObservation::Gone);
    f.run(S);
    f.whole("hello", 3);
}

#[test]
fn damaged_bytes_change_nothing() {
    let mut f = Flock::new(3, 3);
    f.submit(&app("hello", "replicas = 3", ""), false);
    f.run(S);
    for _ in 0..2_000 {
        let bytes: Vec<u8> = (0..f.random() % 80).map(|_| f.random() as u8).collect();
        f.step("n1", Input::Message { from: "n2", bytes: &bytes });
        for key in [
            "n/n2",
            "r/default/hello",
            "r/default/hello/n0",
            "a/n2/xyz",
            "a/n2/0",
            "x",
            "a/n2",
            "n/",
            "a/n1/0",
        ] {
            f.step("n1", Input::Record { key, body: Some(&bytes), writer: "n0" });
        }
    }
    f.run(2 * S);
    f.whole("hello", 3);
    assert_eq!(f.starts.len(), 3);
}

#[test]
fn large_flocks_place_quickly_and_evenly() {
    let mut f = Flock::new(40, 8);
    const { assert!(40 > SMALL_FLOCK) };
    f.submit(&app("web", "replicas = 200", ""), false);
    f.run(3 * S);
    f.whole("web", 200);
    assert_eq!(f.starts.len(), 200);
    let shape = f.shape("web");
    assert!(shape.iter().all(|n| *n == 5), "{shape:?}");
}

#[test]
fn only_large_flocks_delay_the_steps_of_a_start() {
    for (nodes, is_delayed) in [(3, false), (SMALL_FLOCK + 1, true)] {
        let mut f = Flock::new(nodes, 3);
        f.never_ready.push("i:1".into());
        f.submit(&app("web", "", ""), false);
        let deadline = f.now + 3 * S;
        while f.starts.is_empty() {
            assert!(f.now < deadline, "no pod was started");
            f.run(MS);
        }
        let (node, key) = (f.starts[0].1.clone(), f.keys("a/").remove(0));
        let (id, ip) = (f.record(&key).unwrap().id, String::from("100.64.0.9"));
        f.observe(&node, &id, PodObservation::Pulling { ip: ip.clone() });
        f.run(9 * S);
        let state = if is_delayed { ClaimState::Pulling } else { ClaimState::Running };
        assert_eq!(f.record(&key).unwrap().state, state);
        f.run(2 * S);
        assert_eq!(f.record(&key).unwrap().state, ClaimState::Running);
        f.observe(&node, &id, PodObservation::Running { ip, ready: true });
        assert!(f.record(&key).unwrap().ready, "readiness is never delayed");
    }
}

#[test]
fn a_flock_of_one_works() {
    let mut f = Flock::new(1, 1);
    f.submit(&app("hello", "replicas = 3", ""), false);
    f.run(S);
    f.whole("hello", 3);
}

#[test]
fn a_node_without_labels_takes_part() {
    let mut f = Flock::new(2, 2);
    let record = NodeRecord { labels: labels(&[]), ..f.nodes["n0"].record.clone() };
    f.boot("n9", record, &[]);
    f.run(3 * S);
    f.submit(&app("hello", "replicas = 6", ""), false);
    f.run(S);
    f.whole("hello", 6);
}

#[test]
fn a_cut_in_one_direction_is_bypassed() {
    let mut f = Flock::new(4, 4);
    f.submit(&app("hello", "replicas = 4", ""), false);
    f.run(2 * S);
    let leader = f.nodes["n0"].sched.apps().next().unwrap().coordinator;
    let victim = f.up().into_iter().find(|n| *n != leader).unwrap();
    f.cut.insert((leader, victim.clone()));
    f.drain(&victim, true);
    f.run(10 * S);
    f.whole("hello", 4);
    assert!(!f.on("hello").contains_key(&victim), "its pod was told to stop through a third node");
}

/// The Stop of a drain is lost; before it is due again the drain ends. Its pod stays.
#[test]
fn a_lost_stop_ends_with_the_drain_it_was_sent_for() {
    let update = "[update]\nmax_surge = 0\nmax_unavailable = 1";
    let mut f = Flock::new(6, 3);
    f.submit(&app("web", "replicas = 6", update), false);
    f.run(5 * S);
    let leader = f.why("web").coordinator;
    let victim = f.up().into_iter().find(|n| *n != leader && f.on("web").contains_key(n)).unwrap();
    let before = (f.on("web"), f.starts.len());
    f.cut.insert((leader, victim.clone()));
    f.drain(&victim, true);
    f.run(500 * MS);
    let stop = |bytes: &Vec<u8>| matches!(Message::decode(bytes), Ok(Message::Stop { .. }));
    assert_eq!(f.lost.iter().filter(|bytes| stop(bytes)).count(), 1);
    f.drain(&victim, false);
    f.run(20 * S);
    f.whole("web", 6);
    assert_eq!((f.on("web"), f.starts.len()), before);
    assert_eq!(f.lost.iter().filter(|bytes| stop(bytes)).count(), 1, "it was repeated");
}

#[test]
fn a_newcomer_that_met_nobody_starts_nothing() {
    let config = sched::Config { bootstrap: false, ..sched::Config::new("lone") };
    let mut f = Flock::new(1, 1);
    let record = f.nodes["n0"].record.clone();
    f.nodes.get_mut("n0").unwrap().sched = sched::Sched::new(config, f.now);
    f.step("n0", Input::SelfRecord(record));
    f.step("n0", Input::Recovered);
    f.submit(&app("hello", "replicas = 1", ""), false);
    f.run(10 * S);
    f.whole("hello", 0);
    assert!(f.why("hello").held.contains("has not reached any other node"), "{}", f.why("hello"));
}

#[test]
fn a_cordoned_node_keeps_its_pods_and_gets_none() {
    let mut f = Flock::new(3, 3);
    f.submit(&app("hello", "replicas = 3", ""), false);
    f.run(2 * S);
    let mut record = f.nodes["n1"].record.clone();
    record.availability = sched::record::CORDON.into();
    f.step("n1", Input::SelfRecord(record.clone()));
    f.run(S);
    f.submit(&app("hello", "replicas = 9", ""), false);
    f.run(5 * S);
    f.whole("hello", 9);
    assert_eq!(f.on("hello")["n1"].len(), 1, "{:?}", f.on("hello"));
    record.availability.clear();
    f.step("n1", Input::SelfRecord(record));
    f.run(S);
    f.submit(&app("hello", "replicas = 12", ""), false);
    f.run(5 * S);
    assert_eq!(f.on("hello")["n1"].len(), 4, "{:?}", f.on("hello"));
}

/// An agent that is restarted in order says goodbye and leaves its pods: nobody takes them over
/// meanwhile.
#[test]
fn pods_of_an_agent_that_left_without_them_are_not_replaced() {
    let mut f = Flock::new(3, 3);
    f.submit(&app("hello", "replicas = 6", ""), false);
    f.run(2 * S);
    let before = f.starts.len();
    let kept = f.nodes["n1"].pods.clone();
    let adopted: Vec<_> = kept.values().map(|c| (c.id.clone(), c.record.clone())).collect();
    let mut record = f.nodes["n1"].record.clone();
    record.stays = true;
    f.step("n1", Input::SelfRecord(record.clone()));
    f.run(S);
    f.leave("n1");
    f.run(20 * S);
    assert_eq!(f.starts.len(), before, "they still run");
    record.stays = false;
    f.boot("n1", record.clone(), &adopted);
    f.nodes.get_mut("n1").unwrap().pods = kept;
    f.run(5 * S);
    f.whole("hello", 6);
    assert_eq!(f.starts.len(), before);
    // One that never comes back is replaced after all.
    record.stays = true;
    f.step("n1", Input::SelfRecord(record));
    f.run(S);
    f.leave("n1");
    f.run(sched::record::STAYS_MS * MS + 5 * S);
    f.whole("hello", 6);
}
