//! The records of named volumes, their pods, and moves of their groups.

use containers::shim::fake::Request;
use records::Submission;
use sched::Owner;
use sched::quota::Quota;
use sched::volume::{VolumeRecord, volume_key};
use storage::volumes::slots::{Action, MovePlan, Order};

use crate::node::command::{
    BeginExport, BeginMove, EndMove, HandOver, LockFiles, MoveFiles, StopForMove, UnlockFiles,
};
use crate::node::{TransferError, admission, metrics, views};
use crate::rig::{Rig, mounting};

fn volume(name: &str) -> Owner {
    Owner::named("default", name)
}

#[track_caller]
fn assert_refused(result: Result<(), (u16, String)>, status: u16, words: &str) {
    let (is, said) = result.unwrap_err();
    assert!(is == status && said.contains(words), "{is} {said}");
}

fn ready_on(rig: &Rig, node: &str) -> usize {
    rig.pods().iter().filter(|pod| pod.ready && pod.node == node).count()
}

fn frozen(rig: &Rig) -> usize {
    rig.cluster().sched.record_of("n1").unwrap().frozen.len()
}

/// The next order to the move threads that `wanted` accepts.
fn ordered(rig: &mut Rig, wanted: fn(&Action) -> bool) -> Order {
    let mut order = None;
    rig.until("it is ordered", |rig| {
        order = rig.moves.try_iter().find(|order| wanted(&order.what));
        order.is_some()
    });
    order.unwrap()
}

/// `db` mounts `a`, and two pods of `web` mount `a` and `b`. `other` mounts `c`.
fn group() -> Rig {
    let mut rig = Rig::new();
    for name in ["a", "b", "c"] {
        rig.add_volume(&volume(name));
    }
    rig.up(&mounting("db", "", &["a"]), 1);
    rig.up(&mounting("web", "replicas = 2", &["a", "b"]), 3);
    rig.up(&mounting("other", "", &["c"]), 4);
    rig.peer("n2", &[]);
    rig
}

fn begin_move(rig: &mut Rig) -> MovePlan {
    let (to, group) = rig
        .command(MoveFiles {
            owner: volume("a"),
            to: None,
            is_forced: false,
            grants: Default::default(),
        })
        .unwrap();
    assert_eq!((to.as_str(), group), ("n2", vec![volume("a"), volume("b")]));
    ordered(rig, |what| matches!(what, Action::Move { .. }));
    rig.command(BeginMove { owner: volume("a"), to }).unwrap().plan
}

/// n2 publishes that it has these volumes.
fn arrive(rig: &mut Rig, owners: &[(Owner, u64)]) {
    let mut files: Vec<_> = owners.iter().map(|(owner, epoch)| (owner.hash(), *epoch)).collect();
    files.sort_unstable();
    let record = &mut rig.peers.get_mut("n2").unwrap().record;
    (record.data, record.epochs) = files.into_iter().unzip();
    rig.publish_peer("n2");
}

#[test]
fn a_group_moves_only_when_all_its_pods_have_stopped() {
    let mut rig = group();
    let plan = begin_move(&mut rig);
    assert_eq!(plan.owners, [(volume("a"), 2), (volume("b"), 2)]);
    rig.machine.by_hand = true;
    let mut stopped = rig.command(StopForMove { owner: volume("a") }).unwrap();
    assert_eq!(frozen(&rig), 2);
    for pod in ["db.0", "web.0", "web.1"] {
        rig.until("it is told to stop", |rig| !rig.pod(pod).asked.is_empty());
        rig.settle();
        assert!(stopped.try_recv().is_err(), "{pod} still writes");
        rig.pod(pod).end(0);
    }
    rig.until("all have stopped", |_| stopped.try_recv().is_ok());
    assert!(rig.pod("other.0").asked.is_empty());
    rig.machine.by_hand = false;
    for (owner, _) in &plan.owners {
        rig.command(HandOver { owner: owner.clone(), plan: plan.clone() });
    }
    rig.command(EndMove { owner: volume("a"), result: Ok(Vec::new()) });
    arrive(&mut rig, &plan.owners);
    rig.until("they run there", |rig| ready_on(rig, "n2") == 3);
    assert_eq!((rig.machine.pods.len(), frozen(&rig)), (1, 0));
    let lost =
        |node| Vec::from_iter(views::files_only_on(rig.cluster(), node).into_iter().map(|f| f.app));
    assert_eq!([lost("n1").concat(), lost("n2").concat()], ["c", "ab"]);
}

#[test]
fn a_failed_group_move_releases_all_pods() {
    let mut rig = group();
    begin_move(&mut rig);
    let mut stopped = rig.command(StopForMove { owner: volume("a") }).unwrap();
    rig.until("all have stopped", |_| stopped.try_recv().is_ok());
    rig.settle();
    assert_eq!(rig.machine.pods.len(), 1);
    let result = Err(TransferError::TargetDead { node: "n2".into() });
    rig.command(EndMove { owner: volume("a"), result });
    rig.until("they run here again", |rig| rig.machine.pods.len() == 4 && ready_on(rig, "n1") == 4);
    let failed = "volume/default/a: cannot move volume a; it stays on this node: the target";
    assert!(rig.events().contains(failed), "{}", rig.events());
}

#[test]
fn the_rest_of_a_partly_moved_group_follows() {
    let mut rig = group();
    let plan = begin_move(&mut rig);
    let mut stopped = rig.command(StopForMove { owner: volume("a") }).unwrap();
    rig.until("all have stopped", |_| stopped.try_recv().is_ok());
    rig.command(HandOver { owner: volume("a"), plan: plan.clone() });
    rig.command(EndMove { owner: volume("a"), result: Err(TransferError::AgentStopping) });
    arrive(&mut rig, &plan.owners[..1]);
    rig.until("db follows its volume", |rig| ready_on(rig, "n2") == 1);
    assert_eq!(rig.machine.pods.len(), 1, "web needs both volumes");
    let node = &mut rig.node;
    let later_us = node.cluster.clock.now_us() + 60_000_000;
    node.volumes.tick(later_us, false, &node.cluster, &node.pods, &mut node.out);
    let order = ordered(&mut rig, |what| matches!(what, Action::Move { .. }));
    assert_eq!(order, Order { owner: volume("b"), what: Action::Move { to: "n2".into() } });
}

#[test]
fn pods_wait_for_their_volume_and_for_its_lock() {
    let mut rig = Rig::new();
    let owner = volume("data");
    rig.run(&mounting("db", "", &["data"])).unwrap();
    assert!(rig.machine.pods.is_empty() && rig.node.volumes.files.is_empty());
    let epoch = rig.create_volume(&owner, &Default::default()).unwrap();
    rig.command(LockFiles { owner: owner.clone(), status: "being restored" }).unwrap();
    rig.sign_volume(&owner, |record| record.epoch = epoch).unwrap();
    assert!(rig.machine.pods.is_empty() && frozen(&rig) == 1);
    rig.command(UnlockFiles { owner: owner.clone(), new: None });
    rig.until("it runs", |rig| ready_on(rig, "n1") == 1);
    let in_use = rig.command(LockFiles { owner, status: "" }).unwrap_err().to_string();
    assert!(in_use.contains("in use by running pods; run `quelea stop default/db`"), "{in_use}");

    let mut rig = rig.restart(|_| {});
    rig.up(&mounting("web", "", &["data"]), 2);
}

#[test]
fn an_unreadable_record_starts_no_pod_stops_none_and_keeps_the_name() {
    let mut rig = Rig::new();
    let (owner, key) = (volume("data"), "v/default/data");
    rig.add_volume(&owner);
    rig.up(&mounting("db", "", &["data"]), 1);
    let last = rig.cluster().signed_record(key);
    let broken = rig.operator.record(key, last.as_ref(), Some(vec![0xff; 3]));
    assert_eq!(rig.submit(broken.clone()).unwrap_err().0, 400);
    rig.node.cluster.store(broken, &mut rig.node.out).unwrap();
    rig.settle();
    rig.run(&mounting("web", "", &["data"])).unwrap();
    assert!(rig.machine.pods.len() == 1 && rig.pod("db.0").asked.is_empty());
    assert_eq!(rig.create_volume(&owner, &Default::default()).unwrap_err().0, 409);
}

#[test]
fn bad_volume_records_are_refused() {
    let mut rig = Rig::new();
    let owner = volume("data");
    rig.add_volume(&owner);
    rig.sign_volume(&owner, |record| (record.epoch, record.size_bytes) = (1, 1 << 20)).unwrap();
    rig.up(&mounting("db", "", &["data"]), 1);
    let key = volume_key(&owner);
    let stored = rig.cluster().signed_record(&key).unwrap();
    type Change = fn(&mut VolumeRecord);
    let changes: [(Change, u16, &str); 4] = [
        (|r| r.deleted = true, 409, "volume data is mounted by default/db"),
        (|r| r.epoch = 0, 409, "the request is for version 0, but the volume has version 1"),
        (|r| r.shared_with = vec!["../x".into()], 400, "invalid volume or namespace name"),
        (|r| r.size_bytes = 1 << 60, 507, "but node n1 has only"),
    ];
    for (change, status, words) in changes {
        assert_refused(rig.sign_volume(&owner, change), status, words);
    }
    assert_refused(rig.put(&key, None), 400, "quelea volume rm data");
    assert_refused(rig.sign_volume(&volume("Da.ta"), |r| r.epoch = 1), 400, "\"Da.ta\"");
    let rival = VolumeRecord { epoch: 1, ..Default::default() }.encode();
    let rival = rig.operator.record_at(stored.rev, &key, None, Some(rival));
    assert_refused(rig.submit(rival).map(drop), 409, "changed concurrently");

    let quota = Quota { disk_bytes: Some(4 << 20), ..Quota::default() };
    rig.put("q/default", Some(quota.encode())).unwrap();
    assert_refused(rig.sign_volume(&owner, |r| r.size_bytes = 5 << 20), 507, "disk quota");
    assert_refused(rig.sign_volume(&owner, |r| r.size_bytes = 0), 400, "needs a size");
    assert_eq!(rig.cluster().signed_record(&key), Some(stored.clone()));
    rig.sign_volume(&owner, |record| record.size_bytes = 4 << 20).unwrap();

    let deleted = VolumeRecord { epoch: 1001, deleted: true, ..Default::default() }.encode();
    let deleted = rig.operator.record(&key, Some(&stored), Some(deleted));
    let action = admission::audit_action(&deleted, rig.cluster()).unwrap();
    assert_eq!((&*action.verb, &*action.what), ("delete", "volume/default/data"));
}

#[test]
fn a_volume_of_another_namespace_must_be_shared() {
    let mut rig = Rig::new();
    let (owner, app) = (Owner::named("shop", "data"), mounting("web", "", &["shop/data"]));
    let words = "cannot mount volume shop/data: it does not exist, or is not shared";
    assert_refused(rig.run(&app), 403, words);
    rig.add_volume(&owner);
    assert_refused(rig.run(&app), 403, words);
    rig.sign_volume(&owner, |record| record.shared_with = vec!["default".into()]).unwrap();
    rig.up(&app, 1);
    rig.sign_volume(&owner, |record| record.shared_with.clear()).unwrap();
    rig.until("its pod is stopped", |rig| rig.machine.pods.is_empty());
    let stopped = Submission { stopped: true, ..rig.submission(&app) };
    rig.put("s/default/web", Some(stopped.encode())).unwrap();
}

#[test]
fn a_flock_with_an_older_node_refuses_named_volumes() {
    let mut rig = Rig::new();
    rig.peer("n2", &[("build", "new")]);
    let record = &mut rig.peers.get_mut("n2").unwrap().record;
    record.features = Default::default();
    record.labels.remove("build");
    rig.publish_peer("n2");
    let (owner, words) = (volume("data"), "the older build on n2 does not support");
    assert_refused(rig.create_volume(&owner, &Default::default()).map(drop), 426, words);
    assert_refused(rig.sign_volume(&owner, |record| record.epoch = 1), 426, words);
    assert_refused(rig.run(&mounting("db", "", &["data"])), 426, "quelea node upgrade --all");
    rig.run(&crate::rig::kv("")).unwrap();
}

#[test]
fn a_new_size_is_applied_unless_the_files_exceed_it() {
    let mut rig = Rig::new();
    let owner = volume("data");
    std::fs::write(rig.add_volume(&owner).join("file"), vec![1; 2 << 20]).unwrap();
    let free = rig.node.volumes.disks(rig.cluster()).available_bytes().remove(&None).unwrap();
    for (size_bytes, reason) in [(8 << 20, "VolumeResized"), (1 << 20, "VolumeResizeFailed")] {
        rig.sign_volume(&owner, |record| record.size_bytes = size_bytes).unwrap();
        rig.until("it is tried", |rig| {
            rig.run_orders();
            rig.events_of(reason).len() == 1
        });
        assert_eq!(
            rig.node.volumes.disks(rig.cluster()).available_bytes().remove(&None),
            Some(free - (8 << 20))
        );
    }
}

#[test]
fn the_hook_of_a_scheduled_copy_runs_in_the_app_that_has_it() {
    let mut rig = Rig::new();
    let owner = volume("data");
    rig.add_volume(&owner);
    rig.up(&mounting("app", "", &["data"]), 1);
    let copy = "copy = { every = \"1h\", to = \"n2\", run = [\"dump\"] }\nsource";
    rig.peer("n2", &[]);
    rig.up(&mounting("db", "", &["data"]).replace("source", copy), 2);
    assert_eq!(metrics::copying_node(rig.cluster(), &owner), Some("n1"));
    let (order, mover) = (ordered(&mut rig, |what| matches!(what, Action::Copy(_))), rig.mover());
    let working = std::thread::spawn(move || mover.run(order));
    rig.until("the hook is started", |rig| !rig.pod("db.0").asked.is_empty());
    let Some((Request::Exec(exec, program), _)) = rig.pod("db.0").asked.pop() else { panic!() };
    assert_eq!(program.argv, ["dump"]);
    let exit = containers::shim::Exit { code: Some(1), signal: None, oom: false };
    rig.pod("db.0").say(containers::shim::fake::Reply::ExecExited { exec, exit });
    rig.until("it has failed", |_| working.is_finished());
    let noted = "volume data is not copied: the pre-copy command `dump` failed for volume data";
    rig.until("it is noted", |rig| rig.pods().iter().all(|pod| pod.reason.contains(noted)));
    let failures = metrics::failures(rig.part(), rig.part(), rig.part(), rig.part());
    assert!(matches!(&failures.copies[..], [(missed, _)] if *missed == owner));
}

#[test]
fn only_pods_that_can_write_need_a_snapshot() {
    let mut rig = Rig::new();
    rig.add_volume(&volume("data"));
    let has_writers = |rig: &mut Rig| {
        let begun = rig.command(BeginExport { owner: volume("data"), to: "x".into() }).unwrap();
        rig.command(UnlockFiles { owner: volume("data"), new: None });
        begun.writers.is_some()
    };
    rig.up(&mounting("web", "", &["data"]).replace("path =", "read_only = true, path ="), 1);
    assert!(!has_writers(&mut rig));
    rig.up(&mounting("db", "", &["data"]), 2);
    assert!(has_writers(&mut rig));
}

#[test]
fn no_pod_starts_on_a_volume_that_is_exported_without_a_snapshot() {
    let mut rig = Rig::new();
    let owner = volume("a");
    rig.add_volume(&owner);
    let begun = rig.command(BeginExport { owner: owner.clone(), to: "a client".into() });
    assert!(begun.unwrap().writers.is_none());
    rig.until("it is frozen", |rig| frozen(rig) == 1);
    rig.command(UnlockFiles { owner, new: None });
    rig.until("it is free", |rig| frozen(rig) == 0);
}

#[test]
fn a_renamed_app_waits_for_the_pod_of_its_old_name() {
    let run = |rig: &mut Rig, app: &str, others: &[&str]| {
        let pairs = others.iter().map(|other| ("default/a".into(), format!("default/{other}")));
        let (project, co_writers) = ("shop".into(), Some(pairs.collect()));
        let submission = rig.submission(&mounting(app, "", &["a"]));
        let body = Submission { project, co_writers, ..submission }.encode();
        rig.put(&format!("s/default/{app}"), Some(body)).unwrap();
    };
    let waits = |rig: &mut Rig, app: &str| {
        rig.why("default", app).is_some_and(|why| why.text.contains("`quelea stop default/old`"))
    };
    let mut rig = Rig::new();
    rig.add_volume(&volume("a"));
    run(&mut rig, "old", &[]);
    run(&mut rig, "helper", &["old", "new", "typo"]);
    rig.until("co-writers run together", |rig| ready_on(rig, "n1") == 2);
    let mut rig = rig.restart(|_| {});
    run(&mut rig, "new", &[]);
    run(&mut rig, "typo", &[]);
    rig.until("both wait", |rig| waits(rig, "new") && waits(rig, "typo"));
    for (deleted, left) in [("typo", 3), ("old", 2)] {
        rig.put(&format!("s/default/{deleted}"), None).unwrap();
        rig.until("one of them runs beside the helper", |rig| {
            assert!(rig.machine.pods.len() <= 2);
            rig.pods().len() == left && ready_on(rig, "n1") == 2
        });
    }
}

#[test]
fn a_database_gets_no_further_writer_without_consent() {
    let run = |rig: &mut Rig, app: &str, keys: &str, others: &[&str]| {
        let pairs = others.iter().map(|other| ("default/a".into(), format!("default/{other}")));
        let (co_writers, submission) =
            (Some(pairs.collect()), rig.submission(&mounting(app, keys, &["a"])));
        let body = Submission { co_writers, writing_pods: 1, ..submission }.encode();
        rig.put(&format!("s/default/{app}"), Some(body)).unwrap();
    };
    let waits = |rig: &mut Rig, app: &str| {
        rig.why("default", app).is_some_and(|why| why.text.contains("waits because"))
    };
    let mut rig = Rig::new();
    let dir = rig.add_volume(&volume("a"));
    run(&mut rig, "db", "", &[]);
    run(&mut rig, "early", "", &[]);
    rig.until("plain files are shared", |rig| ready_on(rig, "n1") == 2);
    std::fs::write(dir.join("PG_VERSION"), "15").unwrap();
    run(&mut rig, "late", "", &[]);
    run(&mut rig, "dump", "replicas = 2", &["db", "early"]);
    rig.until("an app and a replica wait", |rig| {
        waits(rig, "late") && waits(rig, "dump") && ready_on(rig, "n1") == 3
    });
}
