//! Affinity, taints, priorities, counted devices, quotas, autoscaling and rebalancing.

use compact::{BTreeMap, BTreeSet};
use sched::autoscale::Load;
use sched::quota::Quota;
use sched::{Event, Input, Spec};

use crate::harness::{Flock, MS, S, app};

const GPU: &str = "example.com/gpu";

fn nodes_of(flock: &Flock, app: &str) -> BTreeSet<String> {
    flock.on(app).into_keys().collect()
}

fn racks_of(flock: &Flock, app: &str) -> BTreeSet<String> {
    nodes_of(flock, app).iter().map(|n| flock.nodes[n].record.labels["rack"].clone()).collect()
}

fn count(flock: &Flock, app: &str) -> usize {
    flock.shape(app).iter().sum()
}

fn label(flock: &mut Flock, node: &str, key: &str, value: &str) {
    let record = &mut flock.nodes.get_mut(node).unwrap().record;
    record.labels.insert(key.into(), value.into());
    let record = record.clone();
    flock.step(node, Input::SelfRecord(record));
    flock.run(S);
}

fn set_quota(flock: &mut Flock, revision: u64, quota: &Quota) {
    for node in flock.up() {
        let quota = Some((revision, quota.clone()));
        flock.step(&node, Input::Quota { namespace: "default", quota });
    }
}

fn pods(limit: u64) -> Quota {
    Quota { pods: Some(limit), ..Quota::default() }
}

#[test]
fn an_app_waits_for_its_companion_and_follows_it() {
    let mut flock = Flock::new(5, 5);
    flock.submit(&app("web", "replicas = 2", "[place]\nwith = [\"cache\"]"), false);
    flock.run(5 * S);
    assert!(flock.why("web").to_string().contains("rejected with"), "{}", flock.why("web"));
    flock.submit(&app("cache", "", ""), false);
    flock.run(5 * S);
    let first = nodes_of(&flock, "cache");
    assert_eq!(nodes_of(&flock, "web"), first);
    let taken = flock.nodes[first.first().unwrap()].record.labels["rack"].clone();
    let elsewhere = format!("env = {{ V = \"2\" }}\n[place]\nrequire = [\"rack != {taken}\"]");
    flock.submit(&app("cache", "", &elsewhere), false);
    flock.watch_ready = Some(("web".into(), 2));
    flock.run(20 * S);
    assert_ne!(nodes_of(&flock, "cache"), first);
    assert_eq!(nodes_of(&flock, "web"), nodes_of(&flock, "cache"));
    assert!(flock.watch_ready.as_ref().unwrap().1 >= 1);
    flock.whole("web", 2);
}

#[test]
fn databases_submitted_together_get_a_rack_each() {
    let mut flock = Flock::new(6, 3);
    let tables = "[[volume]]\nname = \"d\"\nkind = \"local\"\nsize = \"1Mi\"\n\
                  [place]\napart = [{ apps = \"tier == db\", by = \"rack\" }]";
    for name in ["a", "b", "c", "d"] {
        flock.submit(&app(name, "labels = { tier = \"db\" }", tables), false);
    }
    flock.run(15 * S);
    let racks: Vec<String> =
        ["a", "b", "c", "d"].iter().flat_map(|a| racks_of(&flock, a)).collect();
    assert_eq!((racks.len(), BTreeSet::from_iter(&racks).len()), (3, 3), "{racks:?}");
    assert!(flock.why("d").to_string().contains("rejected apart"), "{}", flock.why("d"));
}

#[test]
fn anti_affinity_binds_the_other_app_and_separates_running_pods() {
    let mut flock = Flock::new(4, 1);
    flock.submit(&app("a", "replicas = 2", "[place]\napart = [\"b\"]"), false);
    flock.run(5 * S);
    flock.submit(&app("b", "replicas = 4", ""), false);
    flock.submit(&app("c", "replicas = 4", ""), false);
    flock.run(5 * S);
    assert!(nodes_of(&flock, "a").is_disjoint(&nodes_of(&flock, "b")));
    flock.submit(&app("c", "replicas = 4", "[place]\napart = [\"a\"]"), false);
    // The second move waits until the nodes' promises are capped by the new distribution.
    flock.run(45 * S);
    assert!(nodes_of(&flock, "a").is_disjoint(&nodes_of(&flock, "c")), "{:?}", flock.on("c"));
    flock.whole("c", 4);
}

#[test]
fn a_taint_keeps_new_pods_away_and_evicts_none() {
    let mut flock = Flock::new(3, 1);
    flock.submit(&app("agent", "kind = \"daemon\"", ""), false);
    flock.run(2 * S);
    label(&mut flock, "n0", "taint/dedicated", "db");
    flock.submit(&app("web", "replicas = 6", ""), false);
    flock.submit(&app("db", "replicas = 3", "[place]\ntolerate = [\"dedicated=db\"]"), false);
    flock.run(5 * S);
    assert_eq!(nodes_of(&flock, "web"), ["n1".to_owned(), "n2".to_owned()].into());
    assert_eq!((flock.shape("db"), flock.shape("agent")), (vec![1; 3], vec![1; 3]));
}

#[test]
fn a_higher_priority_evicts_the_fewest_of_the_lowest() {
    let mut flock = Flock::new(2, 1);
    let sized = |name, replicas, priority| {
        app(
            name,
            &format!("replicas = {replicas}"),
            &format!("cpu = 1\n[place]\npriority = {priority}"),
        )
    };
    flock.submit(&sized("batch", 4, -5), false);
    flock.submit(&sized("web", 4, 0), false);
    flock.run(5 * S);
    flock.submit(&sized("equal", 1, -5), false);
    flock.run(10 * S);
    assert_eq!(count(&flock, "equal"), 0, "an equal priority evicts nothing");
    flock.submit(&sized("urgent", 3, 10), false);
    flock.run(10 * S);
    let counts = ["urgent", "web", "batch", "equal"].map(|name| count(&flock, name));
    let evictions = flock.events.iter().filter(|e| matches!(e, Event::Preempted { .. })).count();
    assert_eq!((counts, evictions), ([3, 4, 1, 0], 3));
    let starts = flock.starts.len();
    flock.run(120 * S);
    assert_eq!(flock.starts.len(), starts);
}

#[test]
fn a_quota_caps_the_priority_of_its_namespace() {
    let mut flock = Flock::new(1, 1);
    set_quota(&mut flock, 0, &Quota { priority: Some(0), ..Quota::default() });
    flock.submit(&app("other/web", "replicas = 4", "cpu = 1"), false);
    flock.run(5 * S);
    flock.submit(&app("greedy", "", "cpu = 1\n[place]\npriority = 1000"), false);
    flock.run(10 * S);
    assert_eq!((count(&flock, "web"), count(&flock, "greedy")), (4, 0));
}

#[test]
fn eight_devices_go_to_eight_of_twelve_pods_also_after_a_restart() {
    let mut flock = Flock::new(3, 1);
    let devices = || BTreeMap::from([(GPU.to_owned(), (0..8).map(|n| n.to_string()).collect())]);
    let assigned = |flock: &Flock| {
        let names = flock.nodes["n1"].pods.values().flat_map(|c| c.record.devices.clone());
        (count(flock, "train"), names.collect::<BTreeSet<_>>().len())
    };
    flock.step("n1", Input::Devices(devices()));
    flock.submit(&app("train", "replicas = 12", &format!("devices = [\"{GPU}=1\"]")), false);
    flock.run(5 * S);
    assert_eq!(assigned(&flock), (8, 8));
    assert!(flock.why("train").to_string().contains(&format!("rejected {GPU} (need 1")));
    // Five pods outlive the agent; the others have died with it.
    let survivors: BTreeMap<_, _> = flock.nodes["n1"].pods.clone().into_iter().take(5).collect();
    let adopted: Vec<_> = survivors.iter().map(|(id, c)| (id.clone(), c.record.clone())).collect();
    flock.boot("n1", flock.nodes["n1"].record.clone(), &adopted);
    flock.nodes.get_mut("n1").unwrap().pods = survivors;
    flock.step("n1", Input::Devices(devices()));
    flock.run(15 * S);
    assert_eq!(assigned(&flock), (8, 8));
}

#[test]
fn the_later_of_two_submissions_waits_for_the_quota() {
    let mut flock = Flock::new(3, 1);
    set_quota(&mut flock, 0, &pods(5));
    flock.submit(&app("a", "replicas = 3", ""), false);
    flock.submit(&app("b", "replicas = 3", ""), false);
    flock.run(10 * S);
    assert_eq!((count(&flock, "a"), count(&flock, "b")), (3, 0));
    let why = flock.why("b").to_string();
    assert!(why.contains("the app needs pods 3, and other apps have 3 of 5"), "{why}");
    flock.submit(&app("a", "replicas = 2", ""), false);
    flock.run(5 * S);
    assert_eq!((count(&flock, "a"), count(&flock, "b")), (2, 3));
}

#[test]
fn an_app_that_outgrows_the_quota_keeps_and_replaces_what_fits() {
    let mut flock = Flock::new(3, 1);
    set_quota(&mut flock, 0, &pods(4));
    flock.submit(&app("a", "replicas = 3", ""), false);
    flock.run(5 * S);
    flock.submit(&app("a", "replicas = 9", ""), false);
    flock.run(5 * S);
    flock.whole("a", 4);
    flock.kill("n0");
    flock.run(10 * S);
    flock.whole("a", 4);
}

#[test]
fn a_lowered_quota_stops_nothing_and_an_oversized_update_waits() {
    let mut flock = Flock::new(3, 1);
    let cpu = |milli| Quota { cpu_milli: Some(milli), ..Quota::default() };
    flock.submit(&app("a", "replicas = 4", "cpu = 1"), false);
    flock.run(5 * S);
    set_quota(&mut flock, 1, &cpu(2_000));
    flock.run(20 * S);
    flock.whole("a", 4);
    set_quota(&mut flock, 1, &cpu(4_000));
    flock.update(&app("a", "replicas = 4", "cpu = 2"));
    flock.run(20 * S);
    assert_eq!(flock.starts.len(), 4);
    assert!(flock.why("a").held.contains("cpu 8"), "{}", flock.why("a"));
}

#[test]
fn pods_above_a_lowered_quota_survive_a_drain() {
    let mut flock = Flock::new(3, 1);
    flock.submit(&app("a", "replicas = 6", ""), false);
    flock.run(5 * S);
    set_quota(&mut flock, 1, &pods(2));
    flock.drain("n0", true);
    flock.run(30 * S);
    flock.whole("a", 6);
    assert!(!nodes_of(&flock, "a").contains("n0"));
}

#[test]
fn a_slot_taken_as_the_quota_is_lowered_is_given_back() {
    let mut flock = Flock::new(3, 1);
    set_quota(&mut flock, 1, &pods(2));
    // The coordinator has not seen it yet.
    let coordinator = flock.ranked("a").remove(0);
    flock.step(&coordinator, Input::Quota { namespace: "default", quota: None });
    flock.submit(&app("a", "replicas = 3", ""), false);
    flock.run(S / 2);
    flock.whole("a", 3);
    set_quota(&mut flock, 1, &pods(2));
    flock.run(20 * S);
    assert_eq!(count(&flock, "a"), 2);
}

#[test]
fn a_memory_quota_asks_for_memory_limits() {
    let mut flock = Flock::new(1, 1);
    set_quota(&mut flock, 0, &Quota { memory_bytes: Some(8 << 30), ..Quota::default() });
    flock.submit(&app("a", "", ""), false);
    flock.run(5 * S);
    assert!(flock.why("a").held.contains("container c needs `memory`"), "{}", flock.why("a"));
}

/// Runs for a time with this much CPU load spread over the pods of `web`.
fn load(flock: &mut Flock, seconds: u64, cpu_milli: u64) {
    for _ in 0..seconds / 2 {
        let all = count(flock, "web").max(1) as u64;
        for (node, pods) in flock.on("web") {
            let cpu_milli = cpu_milli * pods.len() as u64 / all;
            let load = Load { pods: pods.len() as u32, cpu_milli, ..Load::default() };
            flock.step(&node, Input::Load { namespace: "default", app: "web", load });
        }
        flock.run(2 * S);
    }
}

const SCALE: &str = "cpu = 0.5\n[scale]\nmin = 2\nmax = 10\ncpu = \"50%\"\ndown_after = \"60s\"";

#[test]
fn the_serving_version_scales_up_while_an_update_is_stuck() {
    let mut flock = Flock::new(3, 1);
    flock.submit(&app("web", "", SCALE), false);
    load(&mut flock, 4, 500);
    let mut stuck = Spec::clone(&app("web", "", SCALE));
    stuck.containers[0].image = "stuck".into();
    flock.never_ready.push("stuck".into());
    flock.update(&stuck.into());
    load(&mut flock, 20, 1_500);
    assert_eq!(flock.ready("web"), 6);
}

#[test]
fn replicas_follow_the_load_and_survive_their_coordinator() {
    let mut flock = Flock::new(4, 1);
    flock.submit(&app("web", "", SCALE), false);
    load(&mut flock, 20, 740);
    flock.whole("web", 3);
    load(&mut flock, 10, 1480);
    flock.whole("web", 6);
    flock.kill(&flock.ranked("web")[0]);
    load(&mut flock, 20, 1480);
    flock.whole("web", 6);
    let starts = flock.starts.len();
    load(&mut flock, 3600, 1480);
    assert_eq!(flock.starts.len(), starts, "a quiet hour");
    load(&mut flock, 50, 100);
    flock.whole("web", 6);
    load(&mut flock, 30, 100);
    flock.whole("web", 2);
    load(&mut flock, 20, 100_000);
    flock.whole("web", 10);
}

#[test]
fn an_update_keeps_the_replica_count_and_scales_only_up() {
    let mut flock = Flock::new(3, 1);
    flock.submit(&app("web", "", SCALE), false);
    load(&mut flock, 20, 990);
    let slow = format!("env = {{ V = \"2\" }}\n{SCALE}\n[update]\nwatch = \"20s\"");
    flock.update(&app("web", "", &slow));
    assert_eq!(flock.why("web").desired, 4);
    load(&mut flock, 10, 1980);
    assert_eq!(flock.why("web").desired, 8);
    load(&mut flock, 40, 1980);
    flock.whole("web", 8);
}

#[test]
fn a_rebalance_moves_few_pods_to_a_new_node_without_a_gap() {
    let mut flock = Flock::new(2, 1);
    flock.submit(&app("web", "replicas = 6", "[update]\nmax_unavailable = 0"), false);
    (0..6).for_each(|n| flock.submit(&app(&format!("s{n}"), "", ""), false));
    flock.run(5 * S);
    flock.boot("n2", flock.nodes["n0"].record.clone(), &[]);
    flock.run(60 * S);
    assert!(flock.nodes["n2"].pods.is_empty(), "nothing moves by itself");
    let plan = |flock: &mut Flock| flock.nodes.get_mut("n0").unwrap().sched.rebalance_plan(false);
    let moves = plan(&mut flock);
    assert_eq!(moves[0].reason, format!("{} has 3 replicas of the app, n2 has 0", moves[0].from));
    assert!(moves.len() <= 6, "{moves:?}");
    flock.watch_ready = Some(("web".into(), 6));
    for step in &moves {
        flock.step(&step.from, Input::Move { claim: &step.claim, to: &step.to });
        flock.run(2 * S);
    }
    assert_eq!((flock.shape("web"), flock.watch_ready.take().unwrap().1), (vec![2; 3], 6));
    assert!(flock.nodes.values().all(|node| node.pods.len() == 4));
    assert_eq!(plan(&mut flock), []);
}

#[test]
fn the_forecast_says_what_each_death_would_leave_waiting() {
    let mut flock = Flock::new(3, 1);
    flock.submit(&app("web", "replicas = 3", ""), false);
    flock.submit(&app("one", "replicas = 3", "[place]\nunique = \"host\""), false);
    flock.run(5 * S);
    let forecast = |f: &mut Flock| f.nodes.get_mut("n0").unwrap().sched.failover_forecast();
    let first = forecast(&mut flock).remove(0);
    assert_eq!(first.replaced, 1);
    assert_eq!(first.waiting["no other node has a place for them"].len(), 1);
    flock.kill("n2");
    flock.run(10 * S);
    let waits =
        |f: &sched::Failover| f.replaced == 0 && f.waiting.keys().all(|k| k.contains("majority"));
    assert!(forecast(&mut flock).iter().all(waits));
}

#[test]
fn apps_at_rest_set_no_timers() {
    let mut flock = Flock::new(3, 1);
    (0..40).for_each(|n| flock.submit(&app(&format!("a{n}"), "replicas = 2", ""), false));
    flock.run(10 * S);
    let soonest = flock.nodes.values().filter_map(|node| node.sched.next_deadline()).min().unwrap();
    assert!(soonest > flock.now + 60_000 * MS, "{} ms", (soonest - flock.now) / MS);
}
