//! Spreads over racks: at placement, through moves and losses, and their repair.

use sched::{Input, NodeRecord, Owner};

use crate::harness::{Flock, S, app};
use crate::maintenance::database;

const HARD: &str = "place.spread = [{ by = 'rack', mode = 'hard' }]";

/// The pods of an app in r0, r1 and r2.
fn racks(flock: &Flock, app: &str) -> [usize; 3] {
    let mut racks = [0; 3];
    for (node, pods) in flock.on(app) {
        if let Some(rack) = flock.nodes[&node].record.labels.get("rack") {
            racks[rack[1..].parse::<usize>().unwrap()] += pods.len();
        }
    }
    racks
}

fn edit(flock: &mut Flock, node: &str, change: impl Fn(&mut NodeRecord)) {
    change(&mut flock.nodes.get_mut(node).unwrap().record);
    flock.step(node, Input::SelfRecord(flock.nodes[node].record.clone()));
}

fn start(flock: &mut Flock, nodes: &[&str]) {
    nodes.iter().for_each(|node| flock.boot(node, flock.nodes[*node].record.clone(), &[]));
}

/// Six nodes, of which rack r2 has been away while the apps were deployed.
fn after_an_outage(apps: &[std::sync::Arc<sched::Spec>]) -> Flock {
    let mut flock = Flock::new(6, 3);
    ["n2", "n5"].iter().for_each(|node| flock.kill(node));
    flock.run(10 * S);
    apps.iter().for_each(|spec| flock.submit(spec, false));
    flock.run(10 * S);
    start(&mut flock, &["n2", "n5"]);
    flock.run(10 * S);
    flock
}

#[test]
fn a_hard_spread_repairs_itself_without_a_gap_once_the_flock_is_calm() {
    let apps = [app("web", &format!("replicas = 6\n{HARD}"), ""), app("soft", "replicas = 6", "")];
    let mut flock = after_an_outage(&apps);
    assert_eq!(racks(&flock, "web"), [3, 3, 0]);
    assert!(flock.why("web").to_string().contains("the hard spread of default/web is broken"));
    let starts = flock.starts.len();
    flock.watch_ready = Some(("web".into(), 6));
    flock.run(600 * S);
    assert_eq!((racks(&flock, "web"), flock.watch_ready.take().unwrap().1), ([2; 3], 6));
    assert_eq!((racks(&flock, "soft"), flock.starts.len() - starts), ([3, 3, 0], 2));
    assert!(flock.why("soft").to_string().contains("`quelea flock rebalance` repairs that"));
    flock.up().iter().for_each(|node| edit(&mut flock, node, |it| it.auto_rebalance = true));
    flock.run(600 * S);
    assert_eq!(racks(&flock, "soft"), [2; 3]);
}

#[test]
fn nothing_moves_while_a_node_has_an_older_release() {
    let mut flock = after_an_outage(&[app("web", &format!("replicas = 3\n{HARD}"), "")]);
    let old = NodeRecord { pods: 0, ..flock.nodes["n0"].record.clone() };
    flock.boot("old", old.clone(), &[]);
    flock.run(S);
    flock.kill("old");
    for node in flock.up() {
        flock.step(&node, Input::Record { key: "n/old", body: Some(&old.encode()), writer: "old" });
    }
    flock.run(600 * S);
    assert_eq!(racks(&flock, "web")[2], 0);
    flock.forget("old");
    flock.run(60 * S);
    assert_eq!(racks(&flock, "web"), [1; 3]);
}

#[test]
fn volumes_move_for_a_spread_only_when_asked() {
    let mut flock = after_an_outage(&[database("db", &format!("replicas = 3\n{HARD}"))]);
    flock.run(60 * S);
    assert!(flock.why("db").to_string().contains("`quelea flock rebalance --volumes` repairs"));
    let misplaced = |flock: &Flock| {
        Vec::from_iter(flock.nodes.values().filter_map(|it| it.sched.misplaced_volumes().cloned()))
    };
    assert_eq!(misplaced(&flock), []);
    let sched = &mut flock.nodes.get_mut("n0").unwrap().sched;
    assert_eq!(sched.rebalance_plan(false), []);
    let [step] = &sched.rebalance_plan(true)[..] else { panic!("not one move") };
    assert!(step.has_volumes && ["n2", "n5"].contains(&&*step.to));
    flock.up().iter().for_each(|node| edit(&mut flock, node, |it| it.auto_rebalance = true));
    flock.run(10 * S);
    let [(owner, to)] = &misplaced(&flock)[..] else { panic!("not one move") };
    assert_eq!((owner.to_string(), to), (step.pod.clone(), &step.to));
}

#[test]
fn a_replica_restarts_at_its_volumes_although_its_hard_spread_is_broken() {
    let mut flock = after_an_outage(&[database("db", &format!("replicas = 3\n{HARD}"))]);
    for node in flock.on("db").into_keys() {
        flock.kill(&node);
        flock.run(5 * S);
        start(&mut flock, &[&node]);
        flock.run(20 * S);
        assert_eq!(flock.ready("db"), 3);
    }
}

#[test]
fn volumes_leave_a_drained_rack_only_if_its_node_is_removed() {
    let mut flock = Flock::new(6, 3);
    flock.submit(&database("db", &format!("replicas = 3\n{HARD}")), false);
    flock.run(5 * S);
    let [from, other] = if flock.on("db").contains_key("n2") { ["n2", "n5"] } else { ["n5", "n2"] };
    let group = [Owner::replica("default", "db", flock.slots_on(from, "db")[0])];
    let target = |flock: &Flock| flock.nodes[from].sched.new_home(&group, None);
    flock.drain(from, true);
    assert_eq!(target(&flock).unwrap(), other);
    flock.drain(other, true);
    flock.run(S);
    assert!(target(&flock).unwrap_err().to_string().contains("break the hard spread by rack"));
    assert!(flock.nodes[from].sched.check_spread(&group[0], "n0").is_err());
    assert!(flock.why("db").to_string().contains(&format!("drain {from} --for 1h")));
    edit(&mut flock, from, |it| it.is_retiring = true);
    assert!(target(&flock).is_ok());
}

#[test]
fn a_node_without_the_label_is_no_rack() {
    let mut flock = Flock::new(10, 3);
    edit(&mut flock, "n9", |it| drop(it.labels.remove("rack")));
    flock.run(S);
    flock.submit(&app("web", "replicas = 24", ""), false);
    flock.submit(&app("hard", &format!("replicas = 24\n{HARD}"), ""), false);
    (0..8).for_each(|n| flock.submit(&app(&format!("db{n}"), "replicas = 3", ""), false));
    flock.run(10 * S);
    assert_eq!((flock.slots_on("n9", "web").len(), racks(&flock, "hard")), (2, [8; 3]));
    assert!((0..8).all(|n| racks(&flock, &format!("db{n}")) == [1; 3]));
}

#[test]
fn a_sick_node_gets_pods_last() {
    let mut flock = Flock::new(3, 3);
    edit(&mut flock, "n2", |it| it.condition_reasons = vec!["MemoryErrors".into()]);
    flock.run(S);
    flock.submit(&app("web", "replicas = 6", ""), false);
    flock.submit(&app("hard", &format!("replicas = 3\n{HARD}"), ""), false);
    flock.submit(&app("unique", "replicas = 3\nplace.unique = 'host'", ""), false);
    flock.run(10 * S);
    assert_eq!(
        ["web", "hard", "unique"].map(|app| racks(&flock, app)),
        [[3, 3, 0], [1; 3], [1; 3]]
    );
}

#[test]
fn the_loss_of_one_rack_is_not_waited_out_but_a_scattered_one_is() {
    for (step, is_replaced) in [(3, true), (1, false)] {
        let mut flock = Flock::new(24, 3);
        flock.submit(&app("web", "replicas = 24", ""), false);
        flock.submit(&app("once", "replicas = 24\npartition.duplicates = false", ""), false);
        flock.run(10 * S);
        (0..8).for_each(|n| flock.kill(&format!("n{}", n * step)));
        flock.run(7 * S);
        let running = |flock: &Flock, app| racks(flock, app).iter().sum::<usize>();
        assert_eq!((running(&flock, "web") == 24, running(&flock, "once")), (is_replaced, 16));
        flock.run(20 * S);
        assert_eq!((running(&flock, "web"), running(&flock, "once")), (24, 24));
    }
}

#[test]
fn a_node_that_was_powered_off_for_good_holds_up_no_repair() {
    let mut flock = after_an_outage(&[app("web", &format!("replicas = 3\n{HARD}"), "")]);
    flock.step("n5", Input::Depart(sched::Departure::SHUTDOWN));
    flock.run(S);
    flock.leave("n5");
    flock.run(60 * S);
    assert_eq!(racks(&flock, "web"), [1; 3]);
}

/// Starts a node as from its disk, which has the records of before the power cut.
fn start_cold(flock: &mut Flock, name: &str, before: &[(String, Vec<u8>)]) {
    flock.boot(name, NodeRecord { boot: 1, ..flock.nodes[name].record.clone() }, &[]);
    flock.step(name, Input::Replaying(true));
    for (other, body) in before.iter().filter(|(other, _)| other != name) {
        let (key, body) = (&format!("n/{other}"), Some(body.as_slice()));
        flock.step(name, Input::Record { key, body, writer: other });
        flock.step(name, Input::Member { name: other, state: sched::MemberState::Dead });
    }
    flock.step(name, Input::Replaying(false));
}

#[test]
fn after_a_power_cut_the_quickest_machines_take_only_their_share() {
    for late_ones_return in [true, false] {
        let mut flock = Flock::new(9, 3);
        flock.submit(&app("web", "replicas = 18", ""), false);
        flock.run(10 * S);
        let nodes = flock.up();
        let before = nodes.iter().map(|it| (it.clone(), flock.map[&format!("n/{it}")].0.clone()));
        let before = Vec::from_iter(before);
        nodes.iter().for_each(|node| flock.kill(node));
        flock.run(10 * S);
        nodes[..5].iter().for_each(|node| start_cold(&mut flock, node, &before));
        flock.run(60 * S);
        assert_eq!(racks(&flock, "web").iter().sum::<usize>(), 10);
        assert!(flock.why("web").to_string().contains("all machines have restarted"));
        if late_ones_return {
            nodes[5..].iter().for_each(|node| start_cold(&mut flock, node, &before));
            flock.run(10 * S);
            assert_eq!((racks(&flock, "web"), flock.on("web").len()), ([6; 3], 9));
        } else {
            flock.run(65 * S);
            assert_eq!(racks(&flock, "web"), [6; 3]);
        }
    }
}

#[test]
fn after_a_power_cut_replicas_return_to_the_files_that_they_may_have_changed() {
    let mut flock = Flock::new(5, 1);
    let mount = "configs = [{ name = 'settings', path = '/settings', writable = true }]";
    flock.submit(&app("web", "replicas = 5", mount), false);
    flock.run(10 * S);
    let nodes = flock.up();
    let places = |flock: &Flock| Vec::from_iter(nodes.iter().map(|it| flock.slots_on(it, "web")));
    let former = places(&flock);
    let before = nodes.iter().map(|it| (it.clone(), flock.map[&format!("n/{it}")].0.clone()));
    let before = Vec::from_iter(before);
    nodes.iter().for_each(|node| flock.kill(node));
    flock.run(10 * S);
    nodes[..3].iter().for_each(|node| start_cold(&mut flock, node, &before));
    flock.run(60 * S);
    nodes[3..].iter().for_each(|node| start_cold(&mut flock, node, &before));
    flock.run(20 * S);
    assert_eq!((places(&flock), flock.ready("web")), (former, 5));
}
