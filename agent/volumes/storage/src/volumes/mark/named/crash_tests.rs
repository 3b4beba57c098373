//! A power cut after each file operation of a creation, an adoption and an import.

use super::super::model::Model;
use super::super::{restore, set_aside};
use super::*;

const ROWS: &[u8] = b"all that was committed";
/// The epoch of the named volume.
const EPOCH: u64 = 1001;

fn slot() -> Places {
    Places::new(Path::new("/v"), "shop", "db", 0)
}

fn named() -> Places {
    Places::new(Path::new("/v"), "shop", "pg", sched::volume::NAMED)
}

fn origin(volume: &str) -> Origin {
    Origin { app: "db".into(), slot: 0, volume: volume.into() }
}

fn mark(epoch: u64) -> Mark {
    Mark { epoch, since_ms: 5, ..Mark::default() }
}

fn put(disk: &Model, dir: &Path, rows: &[u8]) {
    disk.make_dirs(dir).unwrap();
    disk.write(&dir.join("rows"), rows).unwrap();
    disk.sync_all(dir).unwrap();
}

/// A replica with two volumes, and maybe the files of a deleted named volume.
fn node(has_old_copy: bool) -> Model {
    let disk = Model::default();
    put(&disk, &slot().home().join("data"), ROWS);
    put(&disk, &slot().home().join("cache"), b"cache");
    write(&disk, &slot().home(), &mark(3)).unwrap();
    if has_old_copy {
        put(&disk, &named().home().join("pg"), b"old");
        write(&disk, &named().home(), &mark(1)).unwrap();
    }
    disk
}

/// What the agent does at its start.
fn recover(disk: &Model) -> io::Result<()> {
    settle(disk, &named(), 8)?;
    finish_adoption(disk, &named(), 8)
}

/// The directories that have these rows, except in the trash.
fn find(disk: &Model, dir: &Path, rows: &[u8]) -> Vec<PathBuf> {
    let inner = disk.names(dir).into_iter().filter(|name| name != super::super::REMOVED);
    let mut found: Vec<PathBuf> = inner.flat_map(|n| find(disk, &dir.join(n), rows)).collect();
    if disk.read(&dir.join("rows")).unwrap().as_deref() == Some(rows) {
        found.push(dir.to_owned());
    }
    found
}

fn places_of(disk: &Model, rows: &[u8]) -> Vec<PathBuf> {
    find(disk, Path::new("/v"), rows)
}

fn is_live(disk: &Model) -> bool {
    live(disk, &named()).unwrap().is_some_and(|mark| mark.epoch == EPOCH)
}

/// Cuts the power at each operation of `run`, and again at each of the recovery. `check` gets the
/// recovered disk, and whether `run` had reported success. `always` holds before a recovery too.
fn cut_everywhere(
    has_old_copy: bool,
    run: impl Fn(&Model) -> bool,
    always: impl Fn(&Model) -> bool,
    check: impl Fn(&Model, bool, &str),
) {
    let disk = node(has_old_copy);
    disk.cut_at(usize::MAX);
    assert!(run(&disk));
    let steps = disk.ops();
    assert!(steps >= 10, "{steps}");
    for (cut, written) in (0..=steps).flat_map(|cut| (0..4).map(move |written| (cut, written))) {
        let first = node(has_old_copy);
        first.cut_at(cut);
        let is_done = run(&first);
        for second in 0.. {
            let case = format!("cut {cut}, {written} written back, then cut {second}");
            let disk = first.reboot(written, Some(second));
            assert!(always(&disk), "{case}");
            let is_recovered = recover(&disk).is_ok();
            let disk = disk.reboot(written, None);
            assert!(always(&disk), "{case}");
            recover(&disk).unwrap();
            check(&disk, is_done, &case);
            if is_recovered {
                break;
            }
        }
    }
}

#[test]
fn a_power_cut_at_any_step_of_an_adoption_leaves_the_files_in_one_live_volume() {
    let (local, adopted) = (slot().home().join("data"), named().home().join("pg"));
    let run = |disk: &Model| adopt(disk, &origin("data"), &named(), mark(EPOCH)).is_ok();
    let heir = |disk: &Model| live(disk, &slot()).unwrap().unwrap().history.adopted.remove("data");
    let always = |disk: &Model| {
        let [dir] = &places_of(disk, ROWS)[..] else { return false };
        // A pod creates a missing local volume, unless the mark forbids it.
        let is_guarded = *dir == local || (!disk.is_dir(&local) && heir(disk).is_some());
        is_guarded && (!is_live(disk) || *dir == adopted)
    };
    for has_old_copy in [false, true] {
        cut_everywhere(has_old_copy, run, always, |disk, is_done, case| {
            assert!(always(disk) && (is_live(disk) || !is_done), "{case}");
            assert_eq!(heir(disk).is_some(), is_live(disk), "{case}");
            assert!(!disk.is_dir(&named().adopting()), "{case}");
            assert!(run(disk) && is_live(disk) && always(disk), "{case}: a retry");
            assert_eq!(places_of(disk, b"cache"), [slot().home().join("cache")], "{case}");
            assert_eq!(places_of(disk, b"old").len(), usize::from(has_old_copy), "{case}");
        });
    }
}

#[test]
fn a_creation_after_an_interrupted_adoption_does_not_hide_the_files() {
    for cut in 0..40 {
        let disk = node(false);
        disk.cut_at(cut);
        let _ = adopt(&disk, &origin("data"), &named(), mark(EPOCH));
        let disk = disk.reboot(0, None);
        create(&disk, &named(), mark(EPOCH), |_| Ok(())).unwrap();
        let is_adopted = !live(&disk, &slot()).unwrap().unwrap().history.adopted.is_empty();
        let dir = if is_adopted { named().home().join("pg") } else { slot().home().join("data") };
        assert_eq!(places_of(&disk, ROWS), [dir], "cut {cut}");
    }
}

#[test]
fn a_power_cut_at_any_step_of_a_creation_leaves_no_live_mark_without_its_directory() {
    let dir = named().home().join("pg");
    let run = |disk: &Model| create(disk, &named(), mark(EPOCH), |_| Ok(())).is_ok();
    for has_old_copy in [false, true] {
        let always = |disk: &Model| {
            let is_empty = disk.is_dir(&dir) && disk.names(&dir).is_empty();
            is_live(disk) == is_empty && places_of(disk, b"old").len() == usize::from(has_old_copy)
        };
        cut_everywhere(has_old_copy, run, always, |disk, is_done, case| {
            assert!(always(disk) && (is_live(disk) || !is_done), "{case}");
            assert!(run(disk) && is_live(disk), "{case}: a retry");
            put(disk, &dir, b"new");
            assert!(run(disk) && places_of(disk, b"new") == [dir.as_path()], "{case}: repeated");
        });
    }
}

#[test]
fn a_power_cut_at_any_step_of_an_import_leaves_the_old_files_or_the_new() {
    let (staged, dir) = (Path::new("/v/.importing/0"), named().home().join("pg"));
    let run = |disk: &Model| {
        disk.make_dirs(&staged.join("pg"))
            .and_then(|()| disk.write(&staged.join("pg/rows"), b"new"))
            .and_then(|()| install(disk, &named(), staged, &mark(EPOCH)))
            .is_ok()
    };
    let always = |disk: &Model| places_of(disk, b"old").len() == 1;
    cut_everywhere(true, run, always, |disk, is_done, case| {
        assert!(always(disk) && (is_live(disk) || !is_done), "{case}");
        assert!(live(disk, &named()).unwrap().is_some(), "{case}");
        let rows = if is_live(disk) { b"new" } else { b"old" };
        assert_eq!(places_of(disk, rows), [dir.as_path()], "{case}");
    });
}

#[test]
fn a_refused_adoption_changes_nothing() {
    let disk = node(true);
    let other = Places::new(Path::new("/v"), "shop", "other", sched::volume::NAMED);
    adopt(&disk, &origin("cache"), &other, mark(1)).unwrap();
    let ops = disk.ops();
    let refusal = |volume, epoch| adopt(&disk, &origin(volume), &named(), mark(epoch)).unwrap_err();
    assert!(matches!(refusal("missing", EPOCH), AdoptError::NotFound));
    assert!(matches!(refusal("data", 1), AdoptError::Exists));
    assert!(
        matches!(refusal("cache", EPOCH), AdoptError::AlreadyAdopted { name } if name == "other")
    );
    assert_eq!(disk.ops(), ops);
    super::super::hand_over(&disk, &slot(), ("n2", 4), Vec::new(), 6).unwrap();
    assert!(matches!(refusal("data", EPOCH), AdoptError::NotFound), "an outdated copy");
}

#[test]
fn a_local_volume_that_an_older_release_created_again_is_left_alone() {
    let disk = node(false);
    adopt(&disk, &origin("data"), &named(), mark(EPOCH)).unwrap();
    put(&disk, &slot().home().join("data"), b"after the downgrade");
    recover(&disk).unwrap();
    adopt(&disk, &origin("data"), &named(), mark(EPOCH)).unwrap();
    assert_eq!(places_of(&disk, ROWS), [named().home().join("pg")]);
    assert_eq!(places_of(&disk, b"after the downgrade"), [slot().home().join("data")]);
    let restored = restore(&disk, &slot(), None, 4, 9).unwrap();
    assert!(restored.history.adopted.is_empty(), "an operator can choose to use it");
}

#[test]
fn a_named_volume_is_not_restored_without_its_directory() {
    let disk = Model::default();
    disk.make_dirs(&named().home()).unwrap();
    write(&disk, &named().home(), &mark(1)).unwrap();
    restore(&disk, &named(), None, EPOCH, 6).unwrap_err();
    set_aside(&disk, &named(), State::Deleted, 7).unwrap();
    restore(&disk, &named(), Some("0"), EPOCH, 8).unwrap_err();
    assert!(!is_live(&disk) && named().all_retained(&disk).len() == 1);
}
