//! Coordinators: their failover, their terms, and whose orders a node obeys.

use super::*;

#[test]
fn failover_of_a_coordinator_loses_nothing() {
    let mut f = Flock::new(5, 5);
    for i in 0..8 {
        f.submit(&app(&format!("a{i}"), "replicas = 5", ""), false);
    }
    f.run(2 * S);
    let coordinator = f.nodes["n0"].sched.apps().next().unwrap().coordinator;
    f.kill(&coordinator);
    f.run(10 * S);
    for i in 0..8 {
        f.whole(&format!("a{i}"), 5);
    }
}

#[test]
fn a_message_of_an_old_term_changes_nothing() {
    let mut f = Flock::new(3, 3);
    f.submit(&app("hello", "replicas = 3", ""), false);
    f.run(S);
    let coordinator = f.why("hello").coordinator;
    let node = f.up().into_iter().find(|n| *n != coordinator).unwrap();
    let claim = f.nodes[&node].pods.keys().next().unwrap().clone();
    let (namespace, name) = ("default".into(), "hello".into());
    let stop = Message::Stop { namespace, app: name, claim, term: 0 };
    let bytes = stop.encode().unwrap();
    f.step(&node, Input::Message { from: &coordinator, bytes: &bytes });
    f.run(S);
    f.whole("hello", 3);
    assert_eq!(f.starts.len(), 3);
}

/// Cut off but not yet aware of it: the coordinator asks before it starts, and nobody answers.
#[test]
fn a_coordinator_that_nobody_answers_starts_nothing() {
    let mut f = Flock::new(5, 5);
    f.submit(&app("hello", "replicas = 5", ""), false);
    f.run(4 * S);
    let lone = f.nodes["n0"].sched.apps().next().unwrap().coordinator;
    for other in f.up() {
        f.cut.insert((lone.clone(), other.clone()));
        f.cut.insert((other, lone.clone()));
    }
    let before = f.starts.len();
    f.submit(&app("hello", "replicas = 10", ""), false);
    f.run(10 * S);
    assert_eq!(f.starts.len(), before);
    let why = f.nodes[&lone].sched.why("default", "hello").to_string();
    assert!(why.contains("only 1 of 5 nodes that should be alive answer"), "{why}");
    f.cut.clear();
    f.run(3 * S);
    f.whole("hello", 10);
}

/// Each coordinator counts its own terms: one that has used up its own stops nobody else.
#[test]
fn an_absurd_term_locks_nobody_out() {
    let mut f = Flock::new(4, 4);
    f.submit(&app("hello", "replicas = 4", ""), false);
    f.run(2 * S);
    let term = u64::MAX;
    let coordinator = f.why("hello").coordinator;
    let thief = f.up().into_iter().find(|n| *n != coordinator).unwrap();
    let (namespace, name) = ("default".to_owned(), "hello".to_owned());
    let claim = "0123456789ab".to_owned();
    let stop = Message::Stop { namespace, app: name, claim, term }.encode().unwrap();
    let said = sched::RolloutRecord { term, phase: "stolen".into(), ..Default::default() }.encode();
    for node in f.up().into_iter().filter(|n| *n != thief) {
        f.step(&node, Input::Message { from: &thief, bytes: &stop });
        let key = format!("r/default/hello/{thief}");
        f.step(&node, Input::Record { key: &key, body: Some(&said), writer: &thief });
    }
    f.submit(&app("hello", "replicas = 8", "cpu = 0.2"), false);
    f.run(20 * S);
    f.whole("hello", 8);
    let status = f.nodes[&coordinator].sched.apps().next().unwrap();
    assert_eq!(status.rollout.unwrap().phase, "steady");
}

/// A coordinator keeps a record per app, and deletes it when another node takes over.
#[test]
fn a_node_keeps_records_only_of_apps_that_it_coordinates() {
    let mut f = Flock::new(5, 5);
    for i in 0..6 {
        f.submit(&app(&format!("a{i}"), "replicas = 2", ""), false);
    }
    f.run(2 * S);
    let record = f.nodes["n1"].record.clone();
    f.kill("n1");
    f.run(10 * S);
    f.boot("n1", record, &[]);
    f.run(10 * S);
    let keys: Vec<String> = f.keys("r/");
    let expected = f.nodes["n0"].sched.apps();
    let expected = expected.map(|a| format!("r/default/{}/{}", a.app, a.coordinator));
    assert_eq!(keys, expected.collect::<Vec<_>>());
    for i in 0..6 {
        f.delete("default", &format!("a{i}"));
    }
    f.run(5 * S);
    assert_eq!(f.keys(""), ["n/n0", "n/n1", "n/n2", "n/n3", "n/n4"], "nothing is left of them");
}

/// A node that does not coordinate an app can neither stop nor start pods of it, whoever it calls
/// dead.
#[test]
fn orders_of_a_node_that_ranks_third_are_dropped() {
    let mut f = Flock::new(5, 5);
    f.submit(&app("hello", "replicas = 5", ""), false);
    f.run(2 * S);
    let ranked = f.ranked("hello");
    let victim = ranked[3].clone();
    let claim = f.nodes[&victim].pods.keys().next().unwrap().clone();
    let (namespace, name) = ("default".to_owned(), "hello".to_owned());
    let stop = Message::Stop { namespace, app: name, claim, term: 9 }.encode().unwrap();
    // Gossip reports the first two as dead, but this node's own probes reach them.
    for dead in &ranked[..2] {
        f.step(&victim, Input::Member { name: dead, state: MemberState::Dead });
    }
    for thief in [&ranked[2], &ranked[4]] {
        for _ in 0..10 {
            f.step(&victim, Input::Message { from: thief, bytes: &stop });
        }
    }
    f.run(3 * S);
    f.whole("hello", 5);
    assert_eq!(f.starts.len(), 5);
    assert!(f.events.iter().any(|e| matches!(e, Event::Disobeyed { dropped: 8, .. })));
}

/// Two that rank before the new coordinator are dead: its orders wait until this node knows that by
/// itself.
#[test]
fn the_third_is_obeyed_once_the_first_two_are_dead() {
    let mut f = Flock::new(7, 7);
    f.submit(&app("hello", "replicas = 7", ""), false);
    f.run(2 * S);
    let ranked = f.ranked("hello");
    let died = f.now;
    f.kill(&ranked[0]);
    f.kill(&ranked[1]);
    f.run(10 * S);
    f.whole("hello", 7);
    let last = f.starts.last().unwrap().0;
    assert!(last - died <= 4 * S, "replaced after {} ms", (last - died) / MS);
}

#[test]
fn members_that_return_together_cost_a_held_app_one_write() {
    let mut f = Flock::new(24, 1);
    f.submit(&app("web", "replicas = 24", ""), false);
    f.run(5 * S);
    let lost = f.ranked("web").split_off(4);
    lost.iter().for_each(|node| f.kill(node));
    f.run(10 * S);
    f.written.clear();
    for name in &lost[..5] {
        f.step(&f.ranked("web")[0], Input::Member { name, state: sched::MemberState::Alive });
    }
    f.run(200 * MS);
    assert_eq!(f.written.iter().filter(|key| key.starts_with("r/")).count(), 1);
}

#[test]
fn a_claim_whose_id_is_given_to_another_app_frees_its_slot() {
    let mut f = Flock::new(3, 3);
    f.run(2 * S);
    let (id, key) = (sched::record::claim_id("n0", 900), sched::record::claim_key("n0", 900));
    for (app, slot, seq) in [("web", 1, u64::MAX), ("backup", 1, 1), ("backup", 0, 0)] {
        let (namespace, node, id) = ("default".into(), "n0".into(), id.clone());
        let lie = sched::ClaimRecord {
            namespace,
            app: app.into(),
            slot,
            seq,
            node,
            id,
            seat: 900,
            ..Default::default()
        };
        f.step("n1", Input::Record { key: &key, body: Some(&lie.encode()), writer: "n0" });
        let known =
            Vec::from_iter(f.nodes["n1"].sched.claims().map(|it| (it.app.clone(), it.slot)));
        assert_eq!(known, [(app.to_owned(), slot)]);
    }
}
