//! The disruption gate: reboots, planned drains and moves of volumes.

use std::sync::Arc;

use sched::msg::Message;
use sched::{Departure, Input, NodeRecord, Owner, Permit, PodObservation, Spec};

use crate::harness::{Flock, MS, S, app};

const REBOOT: Departure = Departure::Reboot { is_forced: false };

pub(crate) fn database(name: &str, top: &str) -> Arc<Spec> {
    let volume = "volume = [{ name = 'v', kind = 'local', size = '1Gi' }]";
    app(name, &format!("{top}\n{volume}"), "")
}

fn with_database(nodes: usize, top: &str) -> Flock {
    let mut flock = Flock::new(nodes, nodes);
    flock.submit(&database("db", top), false);
    flock.run(10 * S);
    flock
}

fn depart(flock: &mut Flock, node: &str, departure: Departure) {
    flock.step(node, Input::Depart(departure));
    flock.drain(node, departure != Departure::Stay);
}

fn own(flock: &Flock, node: &str) -> Arc<NodeRecord> {
    flock.nodes[node].sched.record_of(node).unwrap().clone()
}

fn cleared(flock: &Flock) -> Vec<String> {
    flock.up().into_iter().filter(|node| own(flock, node).is_cleared).collect()
}

#[test]
fn a_reboot_waits_for_a_missing_replica_and_names_it() {
    let mut flock = with_database(3, "replicas = 3");
    let slot = flock.slots_on("n2", "db")[0];
    flock.kill("n2");
    flock.run(5 * S);
    depart(&mut flock, "n1", REBOOT);
    flock.run(60 * S);
    let reason = format!(
        "app default/db needs 2 of its 3 replicas, and db.{slot} is missing: node n2 is dead"
    );
    assert_eq!((cleared(&flock), &own(&flock, "n1").waits_for), (vec![], &reason));
    flock.boot("n2", flock.nodes["n2"].record.clone(), &[]);
    flock.run(10 * S);
    assert_eq!(cleared(&flock), ["n1"]);
    assert_eq!(flock.ready("db"), 3, "its pod runs until the shutdown");
}

#[test]
fn a_death_that_nobody_has_noticed_yet_closes_the_gate() {
    let mut flock = with_database(3, "replicas = 3");
    flock.kill("n2");
    depart(&mut flock, "n1", REBOOT);
    for _ in 0..100 {
        flock.run(50 * MS);
        assert!(cleared(&flock).is_empty());
    }
}

#[test]
fn a_death_before_the_shutdown_takes_the_clearance_back() {
    let mut flock = with_database(3, "replicas = 3");
    depart(&mut flock, "n1", REBOOT);
    flock.run(S);
    assert_eq!(cleared(&flock), ["n1"]);
    flock.kill("n2");
    flock.run(3 * S);
    assert!(cleared(&flock).is_empty());
}

#[test]
fn a_fenced_node_is_not_cleared_while_a_replica_is_missing() {
    for was_cleared in [false, true] {
        let mut flock = with_database(3, "replicas = 3");
        if was_cleared {
            depart(&mut flock, "n1", REBOOT);
            flock.run(S);
        }
        flock.kill("n2");
        flock.step("n1", Input::Away);
        depart(&mut flock, "n1", REBOOT);
        for step in 0..50 {
            flock.step("n1", Input::Away);
            flock.run(100 * MS);
            assert!(cleared(&flock).is_empty() || (was_cleared && step < 30), "{was_cleared}");
        }
    }
}

#[test]
fn an_update_does_not_stop_a_fenced_pod_while_a_replica_is_missing() {
    for fenced in ["n0", "n1"] {
        let mut flock = with_database(3, "replicas = 3");
        flock.kill("n2");
        let mut next = (*database("db", "replicas = 3")).clone();
        next.containers[0].image = "i:2".into();
        flock.run(5 * S);
        flock.submit(&Arc::new(next), false);
        flock.run(5 * S);
        let starts = flock.starts.len();
        flock.step(fenced, Input::Away);
        flock.run(10 * S);
        assert_eq!((flock.starts.len(), flock.ready("db")), (starts, 2), "{fenced}");
    }
}

#[test]
fn of_operators_who_act_at_once_as_many_pass_as_the_budgets_allow() {
    for (nodes, budget) in [(3, 1), (5, 2)] {
        let mut flock = Flock::new(nodes, nodes);
        let top = format!("replicas = {nodes}\ndisruption.max_unavailable = {budget}");
        // Each app has its lowest slot on another node, so each favours another one.
        (0..6).for_each(|n| flock.submit(&database(&format!("db{n}"), &top), false));
        flock.run(10 * S);
        flock.up().iter().for_each(|node| depart(&mut flock, node, REBOOT));
        for _ in 0..2000 {
            flock.run(5 * MS);
            assert!(cleared(&flock).len() <= budget);
        }
        let first = cleared(&flock);
        assert_eq!(first.len(), budget);
        depart(&mut flock, &first[0], Departure::Stay);
        flock.run(5 * S);
        assert!(cleared(&flock).len() == budget && cleared(&flock) != first);
    }
}

#[test]
fn a_cleared_node_holds_up_an_update_instead_of_adding_to_it() {
    let mut flock = with_database(3, "replicas = 3");
    depart(&mut flock, "n1", REBOOT);
    flock.run(S);
    let mut next = (*database("db", "replicas = 3")).clone();
    next.containers[0].image = "i:2".into();
    let starts = flock.starts.len();
    flock.submit(&Arc::new(next), false);
    flock.run(30 * S);
    assert!(flock.starts[starts..].iter().all(|(_, node, _)| node == "n1"), "{:?}", flock.starts);
}

#[test]
fn only_what_a_wait_could_protect_blocks() {
    let zero = "disruption.max_unavailable = 0";
    for (nodes, top, is_cleared) in [
        (1, format!("replicas = 3\n{zero}"), true),
        (2, format!("replicas = 1\n{zero}"), true),
        (2, "replicas = 3\nplace.require = ['rack == r0']".into(), true),
        (2, "replicas = 2\nupdate.max_unavailable = 0".into(), true),
        (2, format!("replicas = 2\n{zero}"), false),
        (2, "replicas = 4".into(), false),
        (2, "replicas = 4\ndisruption.min_available = '50%'".into(), true),
    ] {
        let mut flock = with_database(nodes, &top);
        let node = flock.on("db").into_keys().next().unwrap();
        depart(&mut flock, &node, REBOOT);
        flock.run(2 * S);
        assert_eq!(own(&flock, &node).is_cleared, is_cleared, "{nodes} nodes, {top}");
        depart(&mut flock, &node, Departure::Reboot { is_forced: true });
        assert!(own(&flock, &node).is_cleared);
    }
}

#[test]
fn a_reboot_moves_a_single_replica_first() {
    let mut flock = Flock::new(2, 2);
    flock.submit(&app("web", "", ""), false);
    flock.run(5 * S);
    let node = flock.on("web").into_keys().next().unwrap();
    depart(&mut flock, &node, REBOOT);
    assert_eq!(own(&flock, &node).waits_for, "default/web.0 is moving to another node");
    flock.run(3 * S);
    assert!(own(&flock, &node).is_cleared && flock.nodes[&node].pods.is_empty());
}

#[test]
fn a_planned_drain_stops_a_replica_in_place_until_it_ends() {
    let mut flock = with_database(3, "replicas = 3");
    let planned = Departure::Vacate { is_forced: false };
    depart(&mut flock, "n0", planned);
    flock.run(2 * S);
    depart(&mut flock, "n1", planned);
    flock.run(120 * S);
    assert_eq!(Vec::from_iter(flock.on("db").into_keys()), ["n1", "n2"]);
    assert!(own(&flock, "n1").waits_for.ends_with("node n0 is drained for maintenance"));
    flock.watch_ready = Some(("db".into(), 2));
    depart(&mut flock, "n0", Departure::Stay);
    flock.run(10 * S);
    assert_eq!(Vec::from_iter(flock.on("db").into_keys()), ["n0", "n2"]);
    assert_eq!(flock.watch_ready.take().unwrap().1, 2);
}

#[test]
fn a_drain_keeps_the_stated_budget_of_an_app_that_is_recreated() {
    let mut flock = Flock::new(1, 1);
    let top = "replicas = 3\ndisruption.min_available = 2";
    flock.submit(&app("web", top, "[update]\nmax_unavailable = '100%'\nmax_surge = 0"), false);
    flock.run(5 * S);
    flock.boot("n1", flock.nodes["n0"].record.clone(), &[]);
    flock.run(5 * S);
    flock.watch_ready = Some(("web".into(), 3));
    flock.drain("n0", true);
    flock.run(20 * S);
    assert_eq!((flock.ready_on("n1", "web"), flock.watch_ready.take().unwrap().1), (3, 2));
}

#[test]
fn two_replicas_of_a_node_get_their_permits_to_move_in_turn() {
    let mut flock = with_database(2, "replicas = 4");
    let owners = flock.slots_on("n0", "db").into_iter().map(|n| Owner::replica("default", "db", n));
    let owners = Vec::from_iter(owners);
    let ask = |flock: &mut Flock, owners: &[Owner]| {
        for _ in 0..15 {
            owners.chunks(1).for_each(|group| flock.step("n0", Input::AskToMove { group }));
            flock.run(S);
        }
        let is_granted = |owner| flock.nodes["n0"].sched.move_permit(owner) == Permit::Granted;
        Vec::from_iter(owners.iter().map(is_granted))
    };
    assert_eq!(ask(&mut flock, &owners[..1]), [true]);
    assert_eq!(ask(&mut flock, &owners), [true, false]);
    assert_eq!(ask(&mut flock, &owners[1..]), [true], "a permit that is not renewed ends");
}

#[test]
fn a_node_whose_answers_are_late_does_not_ask_ever_more() {
    let mut flock = Flock::new(2, 2);
    (0..30).for_each(|n| flock.submit(&database(&format!("db{n}"), "replicas = 2"), false));
    flock.run(10 * S);
    flock.cut.insert(("n1".into(), "n0".into()));
    depart(&mut flock, "n0", REBOOT);
    flock.run(10 * S);
    let is_promise = |bytes: &&Vec<u8>| matches!(Message::decode(bytes), Ok(Message::Stay { .. }));
    let promises = flock.lost.iter().filter(is_promise).count();
    assert!((8..300).contains(&promises), "{promises} in 10 s");
    flock.cut.clear();
    flock.run(5 * S);
    assert_eq!(cleared(&flock), ["n0"]);
}

#[test]
fn a_replica_that_becomes_ready_and_is_needed_takes_the_clearance_back_at_once() {
    let mut flock = with_database(3, "replicas = 3");
    flock.kill("n2");
    flock.run(5 * S);
    let claim = flock.nodes["n1"].pods.keys().next().unwrap().clone();
    let running = |ready| PodObservation::Running { ip: "100.64.0.9".into(), ready };
    flock.step("n1", Input::Pod { claim: &claim, observed: running(false) });
    depart(&mut flock, "n1", REBOOT);
    assert_eq!(cleared(&flock), ["n1"]);
    flock.step("n1", Input::Pod { claim: &claim, observed: running(true) });
    assert!(cleared(&flock).is_empty());
}
