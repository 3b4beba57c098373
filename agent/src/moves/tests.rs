//! The move threads, with a whole node and real files.

use containers::shim::Exit;
use containers::shim::fake::{Reply, Request};
use storage::volumes::slots::Copy;

use super::*;
use crate::node::command::{CopyFiles, MoveFiles};
use crate::rig::{Options, Rig, kv};

fn owner() -> Owner {
    Owner { namespace: "default".into(), app: "kv".into(), slot: 0 }
}

/// `kv.0` runs here and has written a file.
fn with_files(options: &Options<'_>) -> Rig {
    let mut rig = Rig::with(options);
    rig.up(&kv(""), 1);
    rig.write_local_volume(&owner());
    rig
}

#[test]
fn a_move_to_a_node_that_does_not_answer_changes_nothing() {
    let mut rig = with_files(&Options::default());
    rig.peer("n2", &[]);
    rig.command(MoveFiles {
        owner: owner(),
        to: Some("n2".into()),
        is_forced: false,
        grants: Default::default(),
    })
    .unwrap();
    rig.run_orders();
    let events = rig.events();
    assert!(events.contains("kv.0: cannot move the volumes of kv.0; they stay "), "{events}");
    assert!(events.contains("127.0.0.2:7402"), "who was asked: {events}");
    assert!(rig.pods().iter().any(|pod| pod.ready && pod.node == "n1"));
    assert!(rig.pod("kv.0").asked.is_empty(), "its pod was never asked to end");
    let home = Places::of(&rig.dir.join("state"), &owner()).home();
    let mark = mark::read(&Real, &home).unwrap().unwrap();
    assert_eq!((mark.state, mark.epoch), (State::Live, 1));
}

#[test]
fn a_running_pod_is_copied_after_its_hook() {
    let backup = scratch::temp_dir("backup");
    let config = format!("[grants]\nhost_paths = [\"{}\"]", backup.display());
    let mut rig = with_files(&Options { config: &config, ..Options::default() });
    let copy = || Copy {
        to: backup.display().to_string(),
        volume: Some("data".into()),
        run: vec!["dump".into()],
        whole: false,
        keep: 2,
        by_hand: false,
    };
    for (code, words) in
        [(3, "`dump` failed in kv.0: non-zero exit status"), (0, "volumes of kv.0 copied to")]
    {
        rig.command(CopyFiles { owner: owner(), copy: copy() }).unwrap();
        let mover = rig.mover();
        let order =
            rig.moves.try_iter().find(|order| matches!(order.what, Action::Copy(_))).unwrap();
        let working = std::thread::spawn(move || mover.run(order));
        rig.until("the program is started", |rig| !rig.pod("kv.0").asked.is_empty());
        let Some((Request::Exec(exec, program), _)) = rig.pod("kv.0").asked.pop() else { panic!() };
        assert_eq!(program.argv, ["dump"]);
        let exit = Exit { code: Some(code), signal: None, oom: false };
        rig.pod("kv.0").say(Reply::ExecExited { exec, exit });
        rig.until("it is done", |_| working.is_finished());
        rig.settle();
        assert!(rig.events().contains(words), "{}", rig.events());
        assert_eq!(rig.pods()[0].reason.is_empty(), code == 0, "{}", rig.pods()[0].reason);
    }
    // Without cgroups the pod cannot be frozen, so no consistent copy is possible.
    rig.command(CopyFiles { owner: owner(), copy: Copy { run: Vec::new(), ..copy() } }).unwrap();
    rig.run_orders();
    assert!(rig.events().contains("cannot make a consistent copy of the volumes of kv.0"));
    let mut copies = Vec::new();
    let mut dirs = vec![backup.clone()];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(dir).unwrap().flatten() {
            match entry.path() {
                path if path.is_dir() => dirs.push(path),
                path if path.ends_with("data/file") => copies.push(path),
                _ => {}
            }
        }
    }
    assert_eq!(copies.len(), 1);
    assert_eq!(std::fs::read_to_string(&copies[0]).unwrap(), "dear");
    std::fs::remove_dir_all(backup).unwrap();
}

#[test]
fn superseded_volumes_are_set_aside_and_old_copies_removed() {
    let mut rig = with_files(&Options::default());
    let state = rig.dir.join("state");
    let send = |rig: &Rig, what| rig.mover().run(Order { owner: owner(), what });
    send(&rig, Action::Supersede { reason: "another node began the slot at the same time" });
    let home = Places::of(&state, &owner()).home();
    assert!(!home.exists());
    let kept = volumes::list_retained(&state);
    assert_eq!(std::fs::read_to_string(kept[0].dir.join("data/file")).unwrap(), "dear");
    // The sweep removes only volumes that an operator has deleted.
    send(&rig, Action::Sweep);
    assert_eq!(volumes::list_retained(&state).len(), 1);
    std::fs::create_dir_all(home.join("data")).unwrap();
    send(&rig, Action::Discard);
    assert!(home.exists(), "files that came back before the order's turn are the slot's own");
    mark::hand_over(&Real, &Places::of(&state, &owner()), ("n2", 2), Vec::new(), 1).unwrap();
    send(&rig, Action::Discard);
    assert!(!home.exists() && volumes::list_retained(&state).len() == 1);
    rig.settle();
}

#[test]
fn a_hook_that_hangs_is_killed_and_frees_the_volume() {
    let mut rig = with_files(&Options::default());
    rig.peer("n2", &[]);
    let (volume, run) = (Some("data".into()), vec!["dump".into()]);
    let copy = Copy { to: "n2".into(), volume, run, whole: false, keep: 2, by_hand: false };
    rig.command(CopyFiles { owner: owner(), copy: copy.clone() }).unwrap();
    rig.run_orders();
    let why = rig.why("default", "kv").unwrap().text;
    assert!(why.contains("`dump` failed in kv.0: it was killed"), "{why}");
    assert_eq!(rig.pod("kv.0").asked.len(), 2, "its start and its end");
    rig.command(CopyFiles { owner: owner(), copy }).unwrap();
}

#[test]
fn a_failed_move_tries_another_target() {
    let mut rig = with_files(&Options::default());
    for name in ["n2", "n3"] {
        rig.peer(name, &[]);
    }
    let mut target = || {
        let (to, _) = rig
            .command(MoveFiles {
                owner: owner(),
                to: None,
                is_forced: false,
                grants: Default::default(),
            })
            .unwrap();
        rig.run_orders();
        to
    };
    assert_ne!(target(), target());
}
