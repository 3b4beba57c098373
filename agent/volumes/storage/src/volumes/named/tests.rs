//! Named volumes on a real disk.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use sched::spec::VolumeKind;
use sched::volume::VolumeRecord;

use super::super::retention::CopySource;
use super::*;
use crate::volumes::{self, directory};

pub(crate) const MIB: u64 = 1 << 20;

pub(crate) fn owner() -> Owner {
    Owner::named("shop", "pg")
}

pub(crate) fn volume(size_bytes: u64) -> Volume {
    VolumeRecord { size_bytes, ..VolumeRecord::default() }.volume(&owner())
}

pub(crate) fn polling() -> QuotaMode {
    QuotaMode::Polling("a test".into())
}

pub(crate) fn dir(state: &Path) -> PathBuf {
    Places::of(state, &owner()).home().join("pg")
}

fn replica() -> Owner {
    Owner::replica("shop", "db", 0)
}

/// A replica with the volumes `data` and `cache`, of 2 MiB each. Returns its home.
fn local_volumes(state: &Path) -> PathBuf {
    let home = Places::of(state, &replica()).home();
    for name in ["data", "cache"] {
        fs::create_dir_all(home.join(name)).unwrap();
        fs::write(home.join(name).join("rows"), vec![7; MIB as usize]).unwrap();
    }
    mark::write(&Real, &home, &Mark { epoch: 3, bytes: 4 * MIB, ..Mark::default() }).unwrap();
    home
}

fn adopt_data(state: &Path, size_bytes: u64) -> Result<Mark, Error> {
    adopt(state, &replica(), "data", &owner(), 1, &volume(size_bytes), &polling())
}

/// [`volumes::copy_to`], from a directory.
pub(in crate::volumes) fn copy_to(
    root: &Path,
    owner: &Owner,
    (from, history): (&Path, History),
    taken: volumes::retention::CopySource,
    now_ms: u64,
    keep: u32,
) -> io::Result<(std::path::PathBuf, u64)> {
    let only = taken.volume.as_deref().filter(|name| !name.is_empty());
    let mut source = volumes::source::Directory::new(from, only);
    volumes::copy_to(root, owner, (&mut source, history), taken, now_ms, keep)
}

#[test]
fn a_new_volume_is_listed_empty_and_open_to_all_users() {
    skip::unless_root();
    let state = scratch::temp_dir("named-create");
    let make = |apps: &[String]| create(&state, &owner(), 1, &volume(MIB), apps, &polling());
    assert!(matches!(make(&["shop/../x".into()]), Err(Error::InvalidName { .. })));
    assert!(volumes::list(&state).is_empty());
    let mark = make(&["shop/db".into(), "ops/backup".into()]).unwrap();
    assert_eq!((mark.epoch, mark.bytes), (1, MIB));
    let [data] = &volumes::list(&state)[..] else { panic!("one volume") };
    assert_eq!((&data.owner, &data.mark), (&owner(), &mark));
    assert_eq!(data.volumes, ["pg"]);
    assert_eq!(Real.names(&data.dir.join(FILL_DIR)), ["ops.backup", "shop.db"]);
    let root = fs::metadata(dir(&state)).unwrap();
    assert_eq!((root.uid(), root.gid(), root.mode() & 0o7777), (0, 0, 0o1777));
    fs::remove_dir_all(state).unwrap();
}

#[test]
fn a_volume_does_not_shrink_below_its_use() {
    skip::unless_root();
    let state = scratch::temp_dir("named-resize");
    let to = |size_bytes| resize(&state, &owner(), &volume(size_bytes), &polling());
    assert!(matches!(to(MIB), Err(Error::NotHere { .. })));
    create(&state, &owner(), 1, &volume(0), &[], &polling()).unwrap();
    fs::write(dir(&state).join("rows"), vec![7; 2 * MIB as usize]).unwrap();
    for before in [0, 8 * MIB] {
        assert_eq!(to(before).unwrap().bytes, before);
        let refusal = to(MIB).unwrap_err().to_string();
        assert!(refusal.contains("volume shop/pg to 1Mi: it already uses 2"), "{refusal}");
        assert_eq!(volumes::list(&state)[0].mark.bytes, before);
    }
    to(3 * MIB).unwrap();
    // Without quotas a volume can exceed its size; it must still be able to grow.
    fs::write(dir(&state).join("rows"), vec![7; 5 * MIB as usize]).unwrap();
    assert_eq!(to(4 * MIB).unwrap().bytes, 4 * MIB);
    fs::remove_dir_all(state).unwrap();
}

#[test]
fn a_deleted_volume_is_purged_after_its_own_retention() {
    skip::unless_root();
    let state = scratch::temp_dir("named-purge");
    create(&state, &owner(), 1, &volume(0), &[], &polling()).unwrap();
    resize(&state, &owner(), &Volume { retain_ms: Some(50), ..volume(0) }, &polling()).unwrap();
    mark::set_aside(&Real, &Places::of(&state, &owner()), State::Deleted, 1000).unwrap();
    let start = std::time::Instant::now();
    let agent = |rounds_ms: &[u64]| {
        let mut purger = volumes::Purger::default();
        for ms in rounds_ms {
            purger.run(&state, start + std::time::Duration::from_millis(*ms)).unwrap();
        }
    };
    // By the wall clock it was deleted in 1970.
    agent(&[0, 20, 30]);
    agent(&[500, 519]);
    assert_eq!(volumes::list_retained(&state)[0].owner, owner());
    agent(&[600, 601]);
    assert!(volumes::list_retained(&state).is_empty() && volumes::list(&state).is_empty());
    fs::remove_dir_all(state).unwrap();
}

#[test]
fn adoption_renames_the_files_and_passes_on_their_reserved_size() {
    let state = scratch::temp_dir("named-adopt");
    let home = local_volumes(&state);
    let inode = fs::metadata(home.join("data/rows")).unwrap().ino();
    assert!(matches!(adopt_data(&state, MIB / 2), Err(Error::BelowUse { .. })));
    let outside = adopt(&state, &replica(), "../0/data", &owner(), 1, &volume(0), &polling());
    assert!(matches!(outside, Err(Error::Adopt { cause: AdoptError::NotFound, .. })));
    assert_eq!(volumes::list(&state).len(), 1);

    let mark = adopt_data(&state, 2 * MIB).unwrap();
    assert_eq!(adopt_data(&state, 2 * MIB).unwrap(), mark);
    assert_eq!(fs::metadata(dir(&state).join("rows")).unwrap().ino(), inode);
    let [slot, named] = &volumes::list(&state)[..] else { panic!("two owners") };
    assert_eq!((&named.mark, slot.mark.bytes), (&mark, 2 * MIB));
    assert_eq!(slot.volumes, ["cache"]);
    assert_eq!(slot.mark.history.adopted["data"], "pg");
    fs::remove_dir_all(state).unwrap();
}

#[test]
fn the_agents_start_completes_an_adoption() {
    let state = scratch::temp_dir("named-recover");
    let home = local_volumes(&state);
    adopt_data(&state, 0).unwrap();
    // Go back to the moment after the slot's mark was written.
    let staged = state.join("volumes/.adopting/shop/pg/named");
    fs::rename(dir(&state), home.join("data")).unwrap();
    fs::rename(Places::of(&state, &owner()).home(), staged).unwrap();
    assert!(volumes::recover(&state).is_empty());
    assert!(dir(&state).join("rows").exists() && !home.join("data").exists());
    fs::remove_dir_all(state).unwrap();
}

#[test]
fn a_slot_moves_and_is_restored_without_a_directory_for_its_adopted_volume() {
    let (state, target) = (scratch::temp_dir("named-from"), scratch::temp_dir("named-to"));
    let (home, places) = (local_volumes(&state), Places::of(&state, &replica()));
    let history = || mark::read(&Real, &home).unwrap().unwrap().history;
    let copy = |volume: &str, now_ms| {
        let taken = CopySource { volume: Some(volume.into()), ..CopySource::default() };
        let root = state.join("backup");
        copy_to(&root, &replica(), (&home, history()), taken, now_ms, 9).unwrap().0
    };
    let (whole_before, part_before) = (copy("", 1000), copy("cache", 1000));
    adopt_data(&state, 0).unwrap();
    let after = copy("", 2000);

    let local = |name: &str| Volume { name: name.into(), kind: VolumeKind::Local, ..volume(0) };
    let (there, spec) = (Places::of(&target, &replica()), ["data", "cache"].map(local));
    volumes::expect(&target, &there, (4, "n1", history()), &spec, &polling()).unwrap();
    directory::copy(&home, None, &there.arriving()).unwrap();
    mark::arrived(&Real, &there, 4, "n1", 5).unwrap();
    assert_eq!(mark::take(&Real, &there, 4, "n1", 6).unwrap().history.adopted["data"], "pg");
    assert_eq!(volumes::list(&target)[0].volumes, ["cache"]);

    for (from, has_data) in [(&part_before, false), (&whole_before, true), (&after, false)] {
        let mark = volumes::restore_from(&places, from, 9, 7).unwrap();
        assert_eq!(home.join("data").exists(), has_data, "{from:?}");
        assert_eq!(mark.history.adopted.is_empty(), has_data, "{from:?}");
    }
    for dir in [state, target] {
        fs::remove_dir_all(dir).unwrap();
    }
}
