//! Volume ownership and moves, and the refusals that keep data from being lost.

use events::Event;
use sched::record::data_hash;
use storage::volumes::Owner;
use storage::volumes::mark::Mark;
use storage::volumes::retention::{History, LastCopy};
use storage::volumes::slots::{Action, Copy, MovePlan, Order};

use crate::node::command::{
    BeginMove, CopyFiles, EndMove, ExpectFiles, HandOver, MoveFiles, ReleaseFiles, StopForMove,
    TakeFiles,
};
use crate::node::{TransferError, Volumes, views};
use crate::rig::{Options, Rig, kv};

fn owner() -> Owner {
    Owner { namespace: "default".into(), app: "kv".into(), slot: 0 }
}

fn moved() -> Vec<(Owner, Event)> {
    let (pod, to) = (owner().to_string(), "n2".into());
    vec![(owner(), Event::VolumeMoved { pod, to, bytes: 1, downtime_ms: 1, handover_error: None })]
}

fn plan() -> MovePlan {
    MovePlan { to: "n2".into(), owners: vec![(owner(), 2)] }
}

fn copy(to: &str) -> Copy {
    Copy { to: to.into(), volume: None, run: Vec::new(), whole: false, keep: 3, by_hand: true }
}

/// The next order to the move threads.
fn ordered(rig: &mut Rig) -> Action {
    let mut order = None;
    rig.until("something is ordered", |rig| {
        order = rig.moves.try_iter().find(|order| !matches!(order.what, Action::Sweep));
        order.is_some()
    });
    let Order { owner: of, what } = order.unwrap();
    assert_eq!(of, owner());
    what
}

/// `kv` runs here, and n2 could take it.
fn flock() -> Rig {
    let mut rig = Rig::new();
    rig.up(&kv(""), 1);
    rig.peer("n2", &[]);
    rig
}

/// A peer publishes that it has the volumes of `kv.0`.
fn has_files(rig: &mut Rig, node: &str, epoch: u64) {
    let record = &mut rig.peers.get_mut(node).unwrap().record;
    (record.data, record.epochs) = (vec![data_hash("default", "kv", 0)], vec![epoch]);
    rig.publish_peer(node);
}

#[test]
fn files_move_with_their_slot_and_nothing_runs_in_between() {
    let mut rig = flock();
    let (to, _) = rig
        .command(MoveFiles {
            owner: owner(),
            to: None,
            is_forced: false,
            grants: Default::default(),
        })
        .unwrap();
    assert_eq!(to, "n2");
    assert!(matches!(ordered(&mut rig), Action::Move { to } if to == "n2"));
    let again = rig
        .command(MoveFiles {
            owner: owner(),
            to: None,
            is_forced: false,
            grants: Default::default(),
        })
        .unwrap_err()
        .to_string();
    assert!(again.contains("being moved or copied (queued for a move)"), "{again}");

    let begun = rig.command(BeginMove { owner: owner(), to: to.clone() }).unwrap();
    assert_eq!(begun.plan, plan());
    rig.settle();
    assert!(rig.pods()[0].ready, "it serves while its files are copied");
    rig.machine.by_hand = true;
    let mut ended = rig.command(StopForMove { owner: owner() }).unwrap();
    rig.until("its pod is told", |rig| !rig.pod("kv.0").asked.is_empty());
    assert!(ended.try_recv().is_err(), "it still writes");
    rig.pod("kv.0").end(0);
    rig.until("its pod has ended", |_| ended.try_recv().is_ok());
    rig.settle();
    assert!(rig.machine.pods.is_empty());
    rig.machine.by_hand = false;
    assert_eq!(rig.pods().len(), 1, "its slot is not free: nobody may start it without its files");

    rig.command(HandOver { owner: owner(), plan: plan() });
    rig.command(EndMove { owner: owner(), result: Ok(moved()) });
    rig.until("its slot is free", |rig| rig.pods().is_empty());
    assert!(rig.events().contains("volume/kv.0: volumes of kv.0 moved to node n2"));
    let moved = rig
        .command(MoveFiles {
            owner: owner(),
            to: None,
            is_forced: false,
            grants: Default::default(),
        })
        .unwrap_err()
        .to_string();
    assert_eq!(moved, "the volumes of kv.0 were moved to n2; the pod runs there");
    // n2 has not confirmed the move: it is notified again, and the old copy stays.
    assert!(matches!(ordered(&mut rig), Action::RepeatHandover { to, epoch: 2 } if to == "n2"));
    rig.until("the flock knows", |rig| {
        rig.cluster().nodes.get("n1").is_some_and(|n1| n1.moved_to == ["n2"])
    });
}

#[test]
fn a_move_that_fails_leaves_files_and_pod_where_they_were() {
    let mut rig = flock();
    rig.command(MoveFiles {
        owner: owner(),
        to: Some("n2".into()),
        is_forced: false,
        grants: Default::default(),
    })
    .unwrap();
    rig.command(BeginMove { owner: owner(), to: "n2".into() }).unwrap();
    let mut ended = rig.command(StopForMove { owner: owner() }).unwrap();
    rig.until("its pod has ended", |_| ended.try_recv().is_ok());
    rig.command(EndMove {
        owner: owner(),
        result: Err(TransferError::TargetDead { node: "n2".into() }),
    });
    rig.until("it runs here again", |rig| rig.pods().iter().any(|pod| pod.ready));
    assert_eq!(rig.pods()[0].node, "n1");
    let (_, failed) = rig.node.volumes.move_status(rig.part(), rig.part());
    assert_eq!(failed[&owner().hash()], "the target node n2 is no longer alive");
}

#[test]
fn impossible_moves_and_copies_give_a_reason() {
    let backup = scratch::temp_dir("backup").display().to_string();
    let config = format!("[grants]\nhost_paths = [\"{backup}\"]");
    let mut rig = Rig::with(&Options { config: &config, ..Options::default() });
    let none = rig
        .command(MoveFiles {
            owner: owner(),
            to: None,
            is_forced: false,
            grants: Default::default(),
        })
        .unwrap_err()
        .to_string();
    assert_eq!(none, "node n1 has no current volume of kv.0; see `quelea volume ls`");
    rig.up(&kv(""), 1);
    let alone = rig
        .command(MoveFiles {
            owner: owner(),
            to: None,
            is_forced: false,
            grants: Default::default(),
        })
        .unwrap_err()
        .to_string();
    assert!(!alone.is_empty() && rig.moves.try_iter().all(|o| matches!(o.what, Action::Sweep)));
    for (to, words) in [
        ("n1", "are already on n1: choose another node"),
        ("n9", "n1 knows no node n9 in this flock"),
        ("/etc", "n1 does not grant"),
    ] {
        let said =
            rig.command(CopyFiles { owner: owner(), copy: copy(to) }).unwrap_err().to_string();
        assert!(said.contains(words), "{said}");
    }
    rig.command(CopyFiles { owner: owner(), copy: copy(&backup) }).unwrap();
    assert!(matches!(ordered(&mut rig), Action::Copy(copy) if copy.to == backup));
    let busy =
        rig.command(CopyFiles { owner: owner(), copy: copy(&backup) }).unwrap_err().to_string();
    std::fs::remove_dir(&backup).unwrap();
    assert!(busy.contains(&format!("(copying to {backup})")), "{busy}");
}

#[test]
fn volumes_of_a_wanted_slot_are_not_released() {
    let mut rig = flock();
    let runs = rig.command(ReleaseFiles { owner: owner() }).unwrap_err().to_string();
    assert!(runs.contains("running on this node: run `quelea stop default/kv` first"), "{runs}");
    let stopped = records::Submission { stopped: true, ..rig.submission(&kv("")) };
    rig.put("s/default/kv", Some(stopped.encode())).unwrap();
    rig.until("it has ended", |rig| rig.pods().is_empty());
    let wanted = rig.command(ReleaseFiles { owner: owner() }).unwrap_err().to_string();
    assert!(wanted.contains("kv.0 is still a replica of its app"), "{wanted}");
    rig.put("s/default/kv", None).unwrap();
    rig.command(ReleaseFiles { owner: owner() }).unwrap();
    assert!(rig.node.volumes.files.is_empty());
}

#[test]
fn files_are_taken_only_from_the_node_that_has_the_newest() {
    let mut rig = Rig::new();
    rig.peer("n2", &[]);
    rig.peer("n3", &[]);
    rig.machine.by_hand = true;
    let stopped = records::Submission { stopped: true, ..rig.submission(&kv("")) };
    rig.put("s/default/kv", Some(stopped.encode())).unwrap();
    has_files(&mut rig, "n2", 4);
    let thief = rig
        .command(ExpectFiles { owner: owner(), from: "n3".into(), epoch: 9, copy: false })
        .unwrap_err()
        .to_string();
    assert!(!thief.is_empty());
    let wrong = rig
        .command(ExpectFiles { owner: owner(), from: "n2".into(), epoch: 9, copy: false })
        .unwrap_err()
        .to_string();
    assert_eq!(wrong, "node n2 offers version 9 of the volumes of kv.0, but has version 4");
    assert!(rig.part::<Volumes>().arriving_from(&owner(), "n2", rig.cluster()).is_none());

    rig.command(ExpectFiles { owner: owner(), from: "n2".into(), epoch: 5, copy: false }).unwrap();
    assert_eq!(rig.part::<Volumes>().arriving_from(&owner(), "n2", rig.cluster()).unwrap().1, 5);
    assert!(
        rig.part::<Volumes>().arriving_from(&owner(), "n3", rig.cluster()).is_none(),
        "another node writes nothing there"
    );
    rig.until("its image comes meanwhile", |rig| rig.machine.orders.len() == 1);
    rig.command(TakeFiles { owner: owner(), mark: Mark { epoch: 5, ..Mark::default() } });
    rig.until("the flock knows", |rig| views::files_of(rig.cluster(), &owner()).newest == 5);
    // A late arrival of an older epoch changes nothing.
    rig.command(TakeFiles { owner: owner(), mark: Mark { epoch: 3, ..Mark::default() } });
    assert_eq!(rig.node.volumes.files[&owner().hash()].epoch, 5);
}

#[test]
fn forget_lists_volumes_that_only_this_node_has() {
    let mut rig = Rig::new();
    rig.peer("n2", &[]);
    let stopped = records::Submission { stopped: true, ..rig.submission(&kv("")) };
    rig.put("s/default/kv", Some(stopped.encode())).unwrap();
    has_files(&mut rig, "n2", 1);
    let lost = views::files_only_on(rig.cluster(), "n2");
    assert_eq!((lost.len(), lost[0].newest, lost[0].nodes["n2"]), (1, 1, 1));
    assert!(views::files_only_on(rig.cluster(), "n1").is_empty());
}

/// The old copy is deleted once the slot has been ready elsewhere for ten minutes.
#[test]
fn an_old_copy_goes_once_the_slot_has_served_elsewhere_for_a_while() {
    let mut rig = flock();
    rig.command(MoveFiles {
        owner: owner(),
        to: Some("n2".into()),
        is_forced: false,
        grants: Default::default(),
    })
    .unwrap();
    rig.command(BeginMove { owner: owner(), to: "n2".into() }).unwrap();
    let mut ended = rig.command(StopForMove { owner: owner() }).unwrap();
    rig.until("its pod has ended", |_| ended.try_recv().is_ok());
    rig.command(HandOver { owner: owner(), plan: plan() });
    rig.command(EndMove { owner: owner(), result: Ok(moved()) });
    has_files(&mut rig, "n2", 2);
    rig.until("its slot is free", |rig| rig.pods().is_empty());
    let minutes = |n: u64| n * 60_000_000;
    let now_us = rig.cluster().clock.now_us();
    let discards = |rig: &mut Rig, at_us| {
        tick_volumes(&mut rig.node, at_us);
        rig.moves.try_iter().any(|order| matches!(order.what, Action::Discard))
    };
    rig.until("it serves there", |rig| rig.pods().iter().any(|pod| pod.ready));
    assert!(!discards(&mut rig, now_us + minutes(30)));
    assert!(!discards(&mut rig, now_us + minutes(39)));
    assert!(discards(&mut rig, now_us + minutes(41)));
    assert!(rig.node.volumes.files.is_empty());
}

#[test]
fn copies_are_due_by_their_schedule_and_one_that_fails_is_noted() {
    let mut rig = Rig::new();
    rig.up(&kv(""), 1);
    rig.peer("n2", &[]);
    let copied = "size = \"64Mi\"\ncopy = { every = \"1h\", keep = 2 }";
    rig.run(&kv("").replace("size = \"64Mi\"", copied)).unwrap();
    let Action::Copy(first) = ordered(&mut rig) else { panic!("no copy") };
    assert_eq!((first.to.as_str(), first.volume.as_deref(), first.keep), ("n2", Some("data"), 2));
    rig.node.volumes.copied(
        &owner(),
        "data",
        Err("n2: no room"),
        &rig.node.cluster,
        &rig.node.pods,
        &mut rig.node.out,
    );
    rig.command(EndMove { owner: owner(), result: Err(TransferError::Cancelled) });
    rig.until("it is noted", |rig| {
        rig.pods()[0].reason.contains("volume data is not copied: n2: no room")
    });
    assert_eq!(missed_copies(&rig), [(owner(), "volume data: n2: no room".to_owned())]);

    let at_ms = rig.cluster().clock.wall_ms();
    rig.node.volumes.copied(
        &owner(),
        "data",
        Ok::<_, TransferError>(LastCopy { at_ms, to: "n2".into(), ..LastCopy::default() }),
        &rig.node.cluster,
        &rig.node.pods,
        &mut rig.node.out,
    );
    rig.until("the note is taken back", |rig| rig.pods()[0].reason.is_empty());
    assert_eq!(missed_copies(&rig), []);
    let now_us = rig.cluster().clock.now_us();
    tick_volumes(&mut rig.node, now_us + 900_000_000);
    let copies = rig.moves.try_iter().filter(|order| matches!(order.what, Action::Copy(_))).count();
    assert_eq!(copies, 0, "the next is due in an hour");
}

fn missed_copies(rig: &Rig) -> Vec<(Owner, String)> {
    let node = &rig.node;
    crate::node::metrics::failures(&node.cluster, &node.pods, &node.volumes, &node.out).copies
}

#[test]
fn files_that_came_from_elsewhere_are_copied_a_full_period_later() {
    let mut rig = flock();
    let copied = "size = \"64Mi\"\ncopy = { every = \"24h\", keep = 2 }";
    let now_ms = rig.cluster().clock.wall_ms();
    let last = LastCopy { at_ms: now_ms - 3_600_000, to: "n2".into(), ..LastCopy::default() };
    let moved = History { copied: [("data".to_owned(), last)].into(), ..History::begin(1) };
    for (epoch, history) in [(2, moved.clone()), (3, moved.restore(now_ms))] {
        rig.command(TakeFiles { owner: owner(), mark: Mark { epoch, history, ..Mark::default() } });
    }
    rig.run(&kv("").replace("size = \"64Mi\"", copied)).unwrap();
    rig.settle();
    let mut copies = |after_us| {
        let at_us = rig.cluster().clock.now_us() + after_us;
        tick_volumes(&mut rig.node, at_us);
        rig.moves.try_iter().filter(|order| matches!(order.what, Action::Copy(_))).count()
    };
    assert_eq!((copies(0), copies(900_000_000)), (0, 0));
}

fn tick_volumes(node: &mut crate::node::Node, now_us: u64) {
    node.volumes.tick(now_us, node.machine.is_draining(), &node.cluster, &node.pods, &mut node.out);
}
