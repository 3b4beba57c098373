//! Failed updates roll back to the previous version; after an update has settled, nothing older
//! starts.

use sched::msg::{Message, Offer};
use sched::record::{RolloutRecord, rollout_key};
use sched::{ClaimRecord, Input};

use crate::harness::{Flock, MS, S, app, spec};

const APP: &str = "hello";

/// A flock with so many replicas of a version that has settled.
fn settled(replicas: u32) -> Flock {
    let mut f = Flock::new(6, 3);
    f.submit(&app(APP, &format!("replicas = {replicas}"), ""), false);
    f.run(15 * S);
    f.whole(APP, replicas as usize);
    f
}

/// The next version, of this image.
fn next(replicas: u32, image: &str, update: &str) -> std::sync::Arc<sched::Spec> {
    spec(&format!(
        "app = \"{APP}\"\nreplicas = {replicas}\n[[container]]\nname = \"c\"\nimage = \"{image}\"\n[update]\n{update}\n"
    ))
}

fn images(f: &Flock) -> Vec<String> {
    let pods = f.nodes.values().filter(|n| n.up).flat_map(|n| n.pods.values());
    let mut images: Vec<String> = pods.map(|c| c.spec.containers[0].image.clone()).collect();
    images.sort();
    images
}

#[test]
fn the_grace_of_a_readiness_probe_extends_the_time_to_become_ready() {
    let mut f = settled(1);
    f.never_ready.push("slow:1".into());
    f.update(&spec(&format!(
        "app = '{APP}'\nupdate.ready_within = '5s'\n[[container]]\nname = 'c'\nimage = 'slow:1'\n\
         ready = {{ tcp = ':80', start_grace = '1m' }}"
    )));
    for (time, is_undone) in [(60 * S, false), (20 * S, true)] {
        f.run(time);
        let status = f.nodes[&f.up()[0]].sched.status("default", APP).unwrap();
        assert_eq!(status.undone, is_undone, "{status:?}");
    }
}

#[test]
fn an_app_that_fills_a_node_is_updated() {
    let mut f = Flock::new(1, 1);
    let record = &mut f.nodes.get_mut("n0").unwrap().record;
    (record.pods, record.cpu_milli, record.memory_bytes) = (250, 1 << 20, 1 << 40);
    let record = record.clone();
    f.step("n0", Input::SelfRecord(record));
    for image in ["old:1", "new:1"] {
        f.update(&next(250, image, "watch = '1s'"));
        f.run(15 * S);
        assert_eq!(images(&f), vec![image; 250]);
    }
}

#[test]
fn a_wait_for_an_address_does_not_count_against_an_update() {
    let mut f = settled(1);
    f.never_ready.push("slow:1".into());
    f.update(&next(1, "slow:1", "ready_within = '20s'"));
    f.run(S);
    let pods = f.nodes.values().flat_map(|node| node.pods.values());
    let new = pods.filter(|pod| pod.spec.containers[0].image == "slow:1");
    let new = new.map(|pod| pod.record.clone()).next().unwrap();
    let is_undone = |f: &Flock| f.nodes["n0"].sched.status("default", APP).unwrap().undone;
    f.observe(&new.node, &new.id, sched::PodObservation::AwaitsAddress);
    f.run(60 * S);
    assert!(!is_undone(&f));
    assert!(f.why(APP).to_string().contains("waiting for a pod address"), "{}", f.why(APP));
    f.observe(&new.node, &new.id, sched::PodObservation::Starting { ip: "100.64.0.9".into() });
    f.run(15 * S);
    assert!(!is_undone(&f) && !f.why(APP).to_string().contains("pod address"));
    f.run(25 * S);
    assert!(is_undone(&f), "the pod has had its time");
}

#[test]
fn an_update_that_never_gets_ready_is_undone_and_something_always_serves() {
    for (replicas, dies, lowest_min) in [(1, false, 1), (2, true, 1), (8, true, 6)] {
        let mut f = settled(replicas);
        f.never_ready.push("bad:1".into());
        f.watch_ready = Some((APP.into(), 99));
        f.update(&next(replicas, "bad:1", "ready_within = \"5s\""));
        f.run(S);
        if dies {
            // One that serves.
            let node = f.nodes.iter().find(|(_, n)| !n.pods.is_empty()).unwrap().0.clone();
            f.kill(&node);
        }
        f.run(60 * S);
        let (_, lowest) = f.watch_ready.take().unwrap();
        assert!(lowest >= lowest_min, "{replicas} replicas: {lowest} served at the lowest");
        f.whole(APP, replicas as usize);
        assert_eq!(images(&f), vec!["i:1"; replicas as usize]);
        for node in f.up() {
            let status = f.nodes[&node].sched.status("default", APP).unwrap();
            assert!(
                status.undone && status.fault.contains("did not become ready in time"),
                "{status:?}"
            );
            assert_eq!((status.ready, status.desired), (replicas, replicas), "{node}");
        }
        let bad = f.starts.len();
        f.run(600 * S);
        assert_eq!(f.starts.len(), bad, "the bad version is not tried again by itself");
        // The next good one goes through.
        f.update(&next(replicas, "good:2", "watch = \"0s\""));
        f.run(30 * S);
        f.whole(APP, replicas as usize);
        assert_eq!(images(&f), vec!["good:2"; replicas as usize]);
    }
}

#[test]
fn each_pod_tells_the_version_that_it_runs() {
    let numbered = |spec: std::sync::Arc<sched::Spec>, version| {
        std::sync::Arc::new(sched::Spec { version, ..(*spec).clone() })
    };
    let versions = |f: &Flock| -> Vec<u64> {
        let sched = &f.nodes["n0"].sched;
        let mut all: Vec<u64> = sched.claims().map(|pod| sched.version_of(&pod)).collect();
        all.sort_unstable();
        all.dedup();
        all
    };
    let mut f = Flock::new(6, 3);
    f.submit(&numbered(app(APP, "replicas = 4", ""), 1), false);
    f.run(15 * S);
    assert_eq!(versions(&f), [1]);
    f.update(&numbered(next(4, "good:2", "watch = \"20s\""), 2));
    f.run(5 * S);
    assert_eq!(versions(&f), [1, 2]);
    // Version 1 is none that may run any more.
    f.update(&numbered(next(4, "good:3", "watch = \"20s\""), 3));
    f.run(5 * S);
    let mixed = versions(&f);
    assert!(mixed.contains(&1) && mixed.contains(&3) && !mixed.contains(&0), "{mixed:?}");
    f.run(90 * S);
    assert_eq!(versions(&f), [3]);
    f.update(&numbered(next(3, "good:3", ""), 4));
    f.run(15 * S);
    assert_eq!(versions(&f), [4], "nothing changed for pods");
}

#[test]
fn exit_during_watch_stops_the_rollout_after_the_first_pods() {
    let mut f = settled(8);
    f.short_lived.insert("bad:1".into(), 3 * S);
    f.watch_ready = Some((APP.into(), 99));
    f.update(&next(8, "bad:1", ""));
    f.run(30 * S);
    let (_, lowest) = f.watch_ready.take().unwrap();
    assert_eq!(lowest, 8, "what it replaces serves until it has lived for ten seconds");
    f.whole(APP, 8);
    assert_eq!(images(&f), vec!["i:1"; 8]);
    let fault = f.nodes["n0"].sched.status("default", APP).unwrap().fault;
    assert!(fault.contains("ended: exited with code 1"), "{fault}");
}

#[test]
fn a_pod_that_cannot_run_on_two_nodes_undoes_its_update() {
    let mut f = settled(4);
    f.broken.push("gone:1".into());
    f.update(&next(4, "gone:1", ""));
    f.run(20 * S);
    f.whole(APP, 4);
    let fault = f.nodes["n0"].sched.status("default", APP).unwrap().fault;
    assert!(fault.contains("could not run: image gone:1: not found"), "{fault}");
}

#[test]
fn an_update_that_pauses_waits_for_its_operator() {
    let mut f = settled(4);
    f.never_ready.push("bad:1".into());
    f.update(&next(4, "bad:1", "on_failure = \"pause\"\nready_within = \"2s\""));
    f.run(60 * S);
    assert_eq!(f.ready(APP), 4);
    let bad = images(&f).into_iter().filter(|image| image == "bad:1").count();
    assert_eq!(bad, 1, "the first stays to be looked at: {:?}", images(&f));
    let status = f.nodes["n0"].sched.status("default", APP).unwrap();
    assert_eq!(status.rollout.unwrap().phase, "paused");
    f.update(&next(4, "good:2", "watch = \"1s\""));
    f.run(30 * S);
    f.whole(APP, 4);
}

#[test]
fn an_update_in_the_middle_of_another_goes_through() {
    let mut f = settled(6);
    for image in ["two:1", "three:1", "four:1"] {
        f.update(&next(6, image, "watch = \"2s\""));
        f.run(1500 * MS);
    }
    f.run(30 * S);
    f.whole(APP, 6);
    assert_eq!(images(&f), vec!["four:1"; 6]);
}

/// A stolen node that coordinates the app says that the update failed, and offers the version
/// before it.
#[test]
fn nothing_older_starts_once_an_update_has_settled_whoever_asks() {
    let mut f = settled(6);
    let old = app(APP, "replicas = 6", "");
    let new = next(6, "good:2", "watch = \"1s\"");
    f.update(&new);
    f.run(30 * S);
    f.whole(APP, 6);
    let thief = f.ranked(APP)[0].clone();
    f.steal(&thief);
    let generation = f.nodes["n0"].sched.status("default", APP).unwrap().generation;
    let lie = RolloutRecord {
        generation,
        term: 1 << 40,
        undone: generation,
        fault: "it is no good".into(),
        ..RolloutRecord::default()
    };
    f.write(&rollout_key("default", APP, &thief), Some(lie.encode()), &thief);
    // All agents start anew, one of them while a pod is missing.
    for node in f.honest() {
        let node_record = f.nodes[&node].record.clone();
        let pods: Vec<(String, ClaimRecord)> =
            f.nodes[&node].pods.keys().filter_map(|id| Some((id.clone(), f.claim(id)?))).collect();
        let running = f.nodes[&node].pods.clone();
        f.boot(&node, node_record, &pods);
        f.nodes.get_mut(&node).unwrap().pods = running;
        f.run(2 * S);
    }
    let starts = f.starts.len();
    for id in 1..200 {
        for node in f.honest() {
            let (namespace, app) = ("default".into(), APP.into());
            let (slot, template, term) = (id as u32 % 6, old.template(), 1 << 50);
            let offer = Offer { id, namespace, app, slot, generation, template, term };
            f.say(&thief, &node, &Message::Offer(offer));
        }
        f.run(20 * MS);
    }
    f.run(20 * S);
    let older = f.starts[starts..].len();
    assert_eq!(older, 0, "{:?}", &f.starts[starts..]);
    for node in f.honest() {
        assert!(!f.nodes[&node].sched.status("default", APP).unwrap().undone, "{node}");
    }
}

/// The coordinator is lost at any moment of an update or of its undoing: another ends it, and
/// nothing is there twice.
#[test]
fn a_change_is_ended_by_whoever_coordinates_next() {
    for (image, ends_as) in [("good:2", "good:2"), ("bad:1", "i:1")] {
        for step in 0..50 {
            let mut f = settled(6);
            f.never_ready.push("bad:1".into());
            f.update(&next(6, image, "ready_within = \"5s\"\nwatch = \"1s\""));
            f.run(step * 200 * MS);
            let coordinator = f.ranked(APP)[0].clone();
            f.kill(&coordinator);
            for _ in 0..9 {
                f.run(10 * S);
                eprintln!("{:?}", f.on(APP));
            }
            f.whole(APP, 6);
            assert_eq!(images(&f), vec![ends_as; 6], "lost after {step} steps");
        }
    }
}

/// The node that ranks first joins when an update has been undone already, or comes again without
/// its disk.
#[test]
fn a_newcomer_that_coordinates_begins_nothing_that_was_undone() {
    let mut f = settled(6);
    let first = f.ranked(APP)[0].clone();
    let record = f.nodes[&first].record.clone();
    f.kill(&first);
    f.run(30 * S);
    f.never_ready.push("bad:1".into());
    f.update(&next(6, "bad:1", "ready_within = \"5s\"\nwatch = \"1s\""));
    for _ in 0..9 {
        f.run(10 * S);
        eprintln!("{:?}", f.on(APP));
    }
    assert_eq!(images(&f), vec!["i:1"; 6]);
    let starts = f.starts.len();
    f.boot(&first, record, &[]);
    f.run(60 * S);
    assert_eq!((images(&f), f.starts.len()), (vec!["i:1".to_owned(); 6], starts));
    let undone = |node: &String| f.nodes[node].sched.status("default", APP).unwrap().undone;
    assert!(f.up().iter().all(undone), "for all alike");
}

/// A new coordinator may have missed the rollback. If only some nodes followed it, pods would be
/// replaced forever.
#[test]
fn an_undone_update_is_begun_again_by_no_coordinator() {
    let mut f = settled(6);
    f.never_ready.push("bad:1".into());
    let bad = next(6, "bad:1", "ready_within = \"5s\"\nwatch = \"1s\"");
    f.update(&bad);
    f.run(60 * S);
    let coordinator = f.ranked(APP)[0].clone();
    f.steal(&coordinator);
    let generation = f.nodes["n0"].sched.status("default", APP).unwrap().generation;
    let said = RolloutRecord { generation, term: 1 << 40, ..RolloutRecord::default() };
    f.write(&rollout_key("default", APP, &coordinator), Some(said.encode()), &coordinator);
    f.run(S);
    let starts = f.starts.len();
    for (id, node) in f.honest().iter().enumerate() {
        let (namespace, app) = ("default".into(), APP.into());
        let (id, slot, template, term) = (id as u64 + 1, id as u32, bad.template(), 1 << 50);
        let offer = Offer { id, namespace, app, slot, generation, template, term };
        f.say(&coordinator, node, &Message::Offer(offer));
    }
    f.run(20 * S);
    assert_eq!(f.starts.len(), starts, "{:?}", &f.starts[starts..]);
    for node in f.honest() {
        assert!(f.nodes[&node].sched.status("default", APP).unwrap().undone, "{node}");
    }
}

fn busiest(f: &Flock) -> String {
    let up = f.nodes.iter().filter(|(_, node)| node.up);
    up.max_by_key(|(_, node)| node.pods.len()).unwrap().0.clone()
}

#[test]
fn an_update_that_is_paused_goes_no_further() {
    let mut f = settled(6);
    let mut paused = (*next(6, "good:2", "watch = \"1s\"")).clone();
    paused.update.paused = true;
    f.update(&paused.clone().into());
    f.run(30 * S);
    assert_eq!(images(&f), vec!["i:1"; 6]);
    assert_eq!(
        f.nodes["n0"].sched.status("default", APP).unwrap().rollout.unwrap().phase,
        "paused"
    );
    // What is lost comes back, and a drain is followed.
    let node = f.nodes.iter().find(|(_, n)| !n.pods.is_empty()).unwrap().0.clone();
    f.kill(&node);
    f.run(30 * S);
    f.whole(APP, 6);
    let (node, before) = (busiest(&f), images(&f));
    f.drain(&node, true);
    f.run(60 * S);
    assert!(f.nodes[&node].pods.is_empty(), "{node} still has pods");
    assert_eq!(images(&f), before, "they moved as they were");
    f.drain(&node, false);
    paused.update.paused = false;
    f.update(&paused.into());
    f.run(60 * S);
    assert_eq!(images(&f), vec!["good:2"; 6]);
}

#[test]
fn canaries_are_alone_until_they_have_served() {
    for surge in ["max_surge = 4", "", "max_surge = 0\nmax_unavailable = 2"] {
        let mut f = settled(8);
        let canary = format!("{surge}\ncanary = {{ replicas = 2, bake = \"1m\" }}");
        f.update(&next(8, "new:1", &canary));
        f.run(50 * S);
        let new = |f: &Flock| images(f).iter().filter(|image| *image == "new:1").count();
        assert_eq!(new(&f), 2, "{surge}: {:?}", images(&f));
        f.run(90 * S);
        f.whole(APP, 8);
        assert_eq!(new(&f), 8, "{surge}");
    }
}

/// The first new pods all went to one node. Its promise counts only for its share, so they do not
/// release the old pods.
#[test]
fn an_update_ends_though_its_first_pods_crowd_on_one_node() {
    let mut f = Flock::new(8, 8);
    f.submit(&app(APP, "replicas = 8", ""), false);
    f.run(150 * S);
    let others: Vec<String> = f.up().into_iter().skip(1).collect();
    let cordon = |f: &mut Flock, availability: &str| {
        for node in &others {
            let mut record = f.nodes[node].record.clone();
            record.availability = availability.into();
            f.step(node, Input::SelfRecord(record));
        }
    };
    cordon(&mut f, sched::record::CORDON);
    f.run(S);
    f.update(&next(8, "good:2", "max_surge = 3\nmax_unavailable = 0\nwatch = \"0s\""));
    while f.on(APP)["n0"].len() < 4 {
        f.run(MS);
    }
    cordon(&mut f, "");
    f.watch_ready = Some((APP.into(), 99));
    f.run(90 * S);
    assert_eq!(images(&f), vec!["good:2"; 8], "{:?}", f.on(APP));
    assert_eq!(f.watch_ready.take().unwrap().1, 8, "all serve meanwhile");
}
