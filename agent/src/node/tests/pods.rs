//! The life of a pod, including across a crash of the agent.

use compact::BTreeSet;
use containers::shim::Exit;
use containers::shim::fake::Reply;
use pods::Failure;

use crate::rig::{Rig, spec};

fn reason(rig: &Rig, pod: &str) -> String {
    rig.pods().iter().find(|p| p.name == pod).map_or_else(String::new, |p| p.reason.clone())
}

#[test]
fn a_failed_pod_setup_is_reported_and_retried() {
    let mut rig = Rig::new();
    let refuses = |reason: &str| Failure { reason: reason.into(), retryable: true };
    rig.machine.refuses = vec![refuses("no loop device is free")];
    rig.run(&spec("web", "")).unwrap();
    rig.until("why is told", |rig| reason(rig, "web.0").contains("no loop device is free"));
    assert!(rig.why("default", "web").unwrap().text.contains("no loop device is free"));
    rig.until("it runs all the same", |rig| rig.pods().iter().any(|pod| pod.ready));
    assert_eq!(rig.machine.pods.len(), 1, "one replica, one pod");
}

#[test]
fn an_unavailable_image_blocks_its_pod() {
    let mut rig = Rig::new();
    rig.machine.lacks = vec!["the registry says 401".into()];
    rig.run(&spec("web", "")).unwrap();
    rig.until("why is told", |rig| reason(rig, "web.0").contains("the registry says 401"));
    assert!(rig.machine.pods.is_empty(), "nothing starts without its image");
    rig.until("it is asked for again", |rig| rig.pods().iter().any(|pod| pod.ready));
    assert_eq!(rig.machine.orders.len(), 2);
}

#[test]
fn a_missing_config_is_named_with_the_command_that_makes_it() {
    let mut rig = Rig::new();
    let text = spec("web", "") + "configs = [{ name = \"site\" }]\n";
    rig.run(&text).unwrap();
    let words =
        "no config default/site in this flock; create it with `quelea config set default/site`";
    rig.until("why is told", |rig| reason(rig, "web.0").contains(words));
    rig.put("c/default/site", Some(b"one".to_vec())).unwrap();
    rig.until("it starts", |rig| rig.pods().iter().any(|pod| pod.ready));

    // A running pod gets the new version, and its container is signalled.
    let claim = rig.pods()[0].claim.clone();
    rig.put("c/default/other", Some(b"of nobody".to_vec())).unwrap();
    assert_eq!(rig.machine.given, []);
    rig.put("c/default/site", Some(b"two".to_vec())).unwrap();
    rig.until("it is given", |rig| !rig.machine.given.is_empty());
    assert_eq!(rig.machine.given, [(claim, "main".into(), "site".into())]);
    rig.until("it is told", |rig| {
        let signals = rig.pod("web.0").asked.iter().map(|(request, _)| format!("{request:?}"));
        signals.collect::<String>().contains("Signal { container: \"main\", signal: 1 }")
    });
}

#[test]
fn pods_have_addresses_and_user_ids_of_their_own() {
    let mut rig = Rig::new();
    rig.up(&spec("web", "replicas = 5"), 5);
    let kept: Vec<_> = rig.node.pods.iter().map(|(_, pod)| &pod.checkpoint).collect();
    let slots: BTreeSet<u32> = kept.iter().map(|kept| kept.slot).collect();
    let addresses: BTreeSet<_> = kept.iter().map(|kept| kept.addr.ip4).collect();
    assert_eq!((slots.len(), addresses.len()), (5, 5));
}

#[test]
fn pods_outlive_their_agent_with_their_addresses() {
    let mut rig = Rig::new();
    rig.up(&spec("web", "replicas = 2"), 2);
    let (exit, container) = (Exit { code: Some(1), signal: None, oom: false }, "main".to_owned());
    rig.pod("web.0").say(Reply::Exited { container, exit, restart_in_ms: Some(0) });
    rig.until("it has fallen", |rig| rig.pods().iter().any(|pod| pod.restarts == 1));
    rig.pod("web.0").start();
    rig.until("it runs again", |rig| rig.pods().iter().all(|pod| pod.ready));
    let before = rig.pods();
    let mut rig = rig.restart(|_| {});
    rig.until("both are known again", |rig| rig.pods().iter().filter(|pod| pod.ready).count() == 2);
    let after = rig.pods();
    for (old, new) in before.iter().zip(&after) {
        assert_eq!((&old.claim, &old.ip), (&new.claim, &new.ip));
        assert_eq!((old.started_ms, old.restarts), (new.started_ms, new.restarts));
    }
    assert!(!rig.events().contains("supervisor exited"), "{}", rig.events());
    // The new agent controls the adopted pods.
    rig.put("s/default/web", None).unwrap();
    rig.until("they end", |rig| rig.machine.pods.is_empty());
}

#[test]
fn a_pod_that_ended_while_there_was_no_agent_is_replaced_and_explained() {
    let mut rig = Rig::new();
    rig.up(&spec("web", "replicas = 2"), 2);
    let (lost, kept) = (rig.pods()[0].claim.clone(), rig.pods()[1].claim.clone());
    let mut rig = rig.restart(|machine| drop(machine.pods.remove(&lost)));
    rig.until("there are two again", |rig| rig.pods().iter().filter(|pod| pod.ready).count() == 2);
    let claims: Vec<String> = rig.pods().into_iter().map(|pod| pod.claim).collect();
    assert!(claims.contains(&kept) && !claims.contains(&lost));
    let events = rig.events();
    assert!(events.contains("supervisor exited while the agent on node n1 was down"), "{events}");
    assert!(!rig.dir.join("run/pods").join(lost).exists(), "what it left is removed");
}

#[test]
fn a_pod_whose_shim_vanishes_is_replaced() {
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    let claim = rig.pods()[0].claim.clone();
    rig.machine.pods.remove(&claim);
    rig.until("another runs", |rig| rig.pods().iter().any(|pod| pod.ready && pod.claim != claim));
    assert_eq!(rig.pods().len(), 1);
}

#[test]
fn peers_of_a_pod_are_the_replicas_of_its_app() {
    let mut rig = Rig::new();
    rig.up(&spec("db", "replicas = 2"), 2);
    rig.up(&spec("web", ""), 3);
    let claim = rig.claim("default", "db.0").unwrap();
    rig.until("both are ready in its file", |rig| {
        rig.machine.told[&claim].matches("\"ready\":true").count() == 2
    });
    let told = &rig.machine.told[&claim];
    assert!(told.contains("db.0") && told.contains("db.1") && !told.contains("web"), "{told}");
}

#[test]
fn a_replica_drains_connections_only_if_others_take_over() {
    let mut rig = Rig::new();
    let drained = spec("web", "replicas = 2\ndrain = \"7s\"");
    rig.up(&drained, 2);
    let claim = rig.pods()[0].claim.clone();
    assert_eq!(rig.node.pods.get(&claim).unwrap().drain_ms(rig.cluster()), 7_000);
    // A pod that is not ready has no connections to drain.
    rig.node.pods.set_ready(&claim, false);
    assert_eq!(rig.node.pods.get(&claim).unwrap().drain_ms(rig.cluster()), 0);
    let stopped = records::Submission { stopped: true, ..rig.submission(&drained) };
    rig.machine.by_hand = true;
    rig.put("s/default/web", Some(stopped.encode())).unwrap();
    let other = rig.pods()[1].claim.clone();
    assert_eq!(rig.node.pods.get(&other).unwrap().drain_ms(rig.cluster()), 0, "nobody takes over");
}

#[test]
fn a_spec_without_pods_here_stays_packed() {
    let mut rig = Rig::new();
    rig.run(&spec("web", "replicas = 0")).unwrap();
    rig.settle();
    assert!(rig.cluster().sched.spec_of("default", "web").unwrap().containers.is_packed());
}

#[test]
fn the_map_packs_a_running_pods_claim() {
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    rig.settle();
    // Each read of a packed record unpacks a new body; a whole record's is shared.
    let is_packed = |key| {
        let body = || rig.cluster().gossip().get(key).and_then(|record| record.body).unwrap();
        !std::sync::Arc::ptr_eq(&body(), &body())
    };
    assert_eq!(["a/n1/0", "n/n1"].map(is_packed), [true, false]);
}
