//! A power cut after each file operation of a move, on either node, and again while they recover.

use super::model::Model;
use super::*;

fn places() -> Places {
    Places::new(Path::new("/v"), "default", "db", 0)
}

/// What a database has written and called committed.
const ROWS: &[u8] = b"all that was committed";

fn has_rows(disk: &Model) -> bool {
    disk.read(&places().home().join("data")).unwrap().as_deref() == Some(ROWS)
}

/// A node that has the files, and one that has old ones of the same slot from before.
fn nodes() -> (Model, Model) {
    let (from, to) = (Model::default(), Model::default());
    for (disk, mark, rows) in [
        (&from, Mark { epoch: 3, ..Mark::default() }, ROWS),
        (
            &to,
            Mark {
                epoch: 2,
                state: State::MovedOn { to: "a".into(), epoch: 3 },
                since_ms: 1,
                ..Mark::default()
            },
            b"old",
        ),
    ] {
        let home = places().home();
        disk.make_dirs(&home).unwrap();
        disk.write(&home.join("data"), rows).unwrap();
        write(disk, &home, &mark).unwrap();
    }
    (from, to)
}

/// What the threads that move files do, in that order, once the pod has ended.
fn carry(from: &Model, to: &Model) -> io::Result<()> {
    let places = places();
    to.make_dirs(&places.arriving())?;
    to.write(&places.arriving().join("data"), ROWS)?;
    arrived(to, &places, 4, "a", 5)?;
    hand_over(from, &places, ("b", 4), Vec::new(), 6)?;
    take(to, &places, 4, "a", 7).map(drop)
}

/// What both do after they are back: the one says again what the other may not have heard.
fn recover(from: &Model, to: &Model) -> io::Result<()> {
    settle(to, &places(), 8)?;
    settle(from, &places(), 8)?;
    match read(from, &places().home())?.map(|mark| mark.state) {
        Some(State::MovedOn { epoch, .. }) => take(to, &places(), epoch, "a", 9).map(drop),
        _ => Ok(()),
    }
}

/// The epoch under which a pod may start there.
fn starts(disk: &Model) -> Option<u64> {
    let mark = read(disk, &places().home()).unwrap()?;
    (mark.state == State::Live).then_some(mark.epoch)
}

#[test]
fn a_power_cut_at_any_step_of_a_move_loses_nothing_and_starts_one() {
    let (from, to) = nodes();
    carry(&from, &to).unwrap();
    assert_eq!((starts(&from), starts(&to)), (None, Some(4)));
    let steps = [from.ops(), to.ops()];
    assert!(steps[0] >= 4 && steps[1] >= 12, "{steps:?}");
    let mut cases = 0;
    for (node, steps) in steps.into_iter().enumerate() {
        for cut in 0..=steps {
            for written in 0..6 {
                // And again at each operation of the recovery.
                for second in (0..16).map(Some).chain([None]) {
                    let (from, to) = nodes();
                    [&from, &to][node].cut_at(cut);
                    let _ = carry(&from, &to);
                    let both = starts(&from).is_some() && starts(&to).is_some();
                    assert!(!both, "cut {cut} of node {node}: two nodes start from their files");
                    let mut disks = [from, to];
                    disks[node] = disks[node].reboot(written, second);
                    let _ = recover(&disks[0], &disks[1]);
                    if disks[node].dead() {
                        disks[node] = disks[node].reboot(written, None);
                    }
                    recover(&disks[0], &disks[1]).unwrap();
                    let starts = [starts(&disks[0]), starts(&disks[1])];
                    let said = format!(
                        "cut {cut} of node {node}, {written} written back, then {second:?}: {starts:?}"
                    );
                    match starts {
                        [Some(3), None] => assert!(has_rows(&disks[0]), "{said}"),
                        [None, Some(4)] => assert!(has_rows(&disks[1]), "{said}"),
                        _ => panic!("{said}"),
                    }
                    cases += 1;
                }
            }
        }
    }
    assert!(cases > 1_000, "{cases}");
}

#[test]
fn a_late_handover_does_not_replace_restored_files() {
    for epoch in [4, 1004] {
        let ((_, to), places) = (nodes(), places());
        to.make_dirs(&places.arriving()).unwrap();
        to.write(&places.arriving().join("data"), ROWS).unwrap();
        arrived(&to, &places, 4, "a", 5).unwrap();
        restore(&to, &places, None, epoch, 6).unwrap();
        assert_eq!(take(&to, &places, 4, "a", 7).unwrap().epoch, epoch);
        assert!(starts(&to) == Some(epoch) && !has_rows(&to));
        let (late, mark) = places.all_retained(&to).pop().unwrap();
        assert!(matches!(mark.state, State::Superseded { .. }), "{mark:?}");
        assert_eq!(to.read(&late.join("data")).unwrap().as_deref(), Some(ROWS));
    }
}

#[test]
fn a_power_cut_while_files_are_restored_leaves_them_findable() {
    for cut in 0..40 {
        for written in 0..6 {
            let (disk, _) = nodes();
            set_aside(&disk, &places(), State::Deleted, 5).unwrap();
            assert_eq!(starts(&disk), None);
            disk.cut_at(cut);
            let done = restore(&disk, &places(), Some("0"), 9, 6).is_ok();
            let disk = disk.reboot(written, None);
            settle(&disk, &places(), 7).unwrap();
            if starts(&disk).is_none() {
                assert!(!done, "cut {cut}: promised and lost");
                restore(&disk, &places(), Some("0"), 9, 8).unwrap();
            }
            assert!(
                starts(&disk) == Some(9) && has_rows(&disk),
                "cut {cut}, {written} written back"
            );
        }
    }
}

#[test]
fn a_power_cut_while_a_copy_is_kept_harms_neither_it_nor_those_before() {
    let copies = |disk: &Model| {
        let kept = places().all_retained(disk).into_iter();
        let copies = kept.filter(|(_, mark)| matches!(mark.state, State::Copy { .. }));
        copies.map(|(path, _)| disk.read(&path.join("data")).unwrap()).collect::<Vec<_>>()
    };
    let copy = |disk: &Model, since_ms| {
        disk.make_dirs(&places().arriving())?;
        disk.write(&places().arriving().join("data"), ROWS)?;
        arrived(disk, &places(), 3, "a", since_ms)?;
        keep_copy(disk, &places(), 3, "a", since_ms, (CopySource::default(), 3))
    };
    for cut in 0..40 {
        for written in 0..6 {
            let (_, disk) = nodes();
            copy(&disk, 5).unwrap();
            disk.cut_at(cut);
            let done = copy(&disk, 6).is_ok();
            let disk = disk.reboot(written, None);
            settle(&disk, &places(), 7).unwrap();
            let kept = copies(&disk);
            assert!(kept.len() > usize::from(done), "cut {cut}: {} are left", kept.len());
            assert!(kept.iter().all(|rows| rows.as_deref() == Some(ROWS)), "cut {cut}: a part");
            assert_eq!(starts(&disk), None, "cut {cut}: a copy is no slot's own");
        }
    }
}

#[test]
fn a_copy_outlives_its_restore_and_any_power_cut_in_it() {
    let copied = |disk: &Model| {
        let kept = places().all_retained(disk);
        let copy = kept.iter().find(|(_, mark)| matches!(mark.state, State::Copy { .. }))?;
        Some(disk.read(&copy.0.join("data")).unwrap())
    };
    for cut in 0..40 {
        for written in 0..6 {
            let (disk, _) = nodes();
            disk.make_dirs(&places().arriving()).unwrap();
            disk.write(&places().arriving().join("data"), ROWS).unwrap();
            arrived(&disk, &places(), 3, "a", 5).unwrap();
            keep_copy(&disk, &places(), 3, "a", 5, (CopySource::default(), 3)).unwrap();
            disk.cut_at(cut);
            let done = restore(&disk, &places(), Some("0"), 9, 6);
            let disk = disk.reboot(written, None);
            settle(&disk, &places(), 7).unwrap();
            assert_eq!(copied(&disk).unwrap().as_deref(), Some(ROWS), "cut {cut}");
            assert!(has_rows(&disk), "cut {cut}: a part is no slot's own");
            assert!(done.is_err() || starts(&disk) == Some(9), "cut {cut}: promised and lost");
        }
    }
}
