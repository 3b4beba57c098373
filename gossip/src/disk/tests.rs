use std::fs::{self, File};

use super::*;
use crate::member::State;

struct Dir(PathBuf);

impl Dir {
    fn new(name: &str) -> Dir {
        let dir = std::env::temp_dir().join(format!("quelea-gossip-{}-{name}", std::process::id()));
        let _ = fs::remove_dir_all(&dir);
        Dir(dir)
    }

    fn log(&self) -> PathBuf {
        self.0.join("log")
    }
}

impl Drop for Dir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn record(key: &str, rev: u64, body: &[u8]) -> Record {
    Record::new(key, rev, 1000 + rev, "w".into(), 0, Some(body.into()))
}

fn persist(key: &str, rev: u64, body: &[u8]) -> Persist {
    Persist::Record { record: record(key, rev, body), local: true }
}

fn member(name: &str) -> MemberInfo {
    let addr = "127.0.0.1:1".parse().unwrap();
    MemberInfo {
        name: name.into(),
        addr,
        generation: 3,
        incarnation: 1,
        state: State::Alive,
        proof: None,
    }
}

fn filled(dir: &Dir) {
    let (mut disk, restored, generation) = open_whole(RealFiles, &dir.0).unwrap();
    assert_eq!((restored.records.len(), generation), (0, 1));
    for rev in 1..=3 {
        disk.append(&persist("a", rev, &[rev as u8; 50])).unwrap();
        disk.append(&persist(&format!("b{rev}"), 1, b"x")).unwrap();
        disk.sync().unwrap();
    }
    disk.append(&Persist::Member(member("peer"))).unwrap();
    disk.append(&Persist::Member(member("gone"))).unwrap();
    disk.append(&Persist::Forgotten { name: "gone".into() }).unwrap();
    disk.append(&Persist::Dropped { key: "b2".into() }).unwrap();
    disk.sync().unwrap();
}

#[test]
fn reopening_restores_state_and_increments_the_generation() {
    let dir = Dir::new("back");
    filled(&dir);
    let (mut disk, restored, generation) = open_whole(RealFiles, &dir.0).unwrap();
    assert_eq!(generation, 2);
    let keys: Vec<(&str, u64)> = restored.records.iter().map(|r| (&*r.key, r.rev)).collect();
    assert_eq!(keys, [("a", 3), ("b1", 1), ("b3", 1)]);
    assert_eq!(restored.roster, [member("peer")]);
    disk.append(&Persist::Generation(77)).unwrap();
    disk.snapshot(9, restored.records.iter().cloned(), &restored.roster).unwrap();
    disk.append(&persist("later", 1, b"y")).unwrap();
    disk.sync().unwrap();
    drop(disk);
    let (_, again, generation) = open_whole(RealFiles, &dir.0).unwrap();
    assert_eq!((generation, again.records.len()), (78, 4));
    assert!(matches!(Disk::open(&dir.0, "other", 5), Err(Error::Corrupt { .. })));
}

#[test]
fn unknown_entries_are_skipped_and_preserved() {
    let dir = Dir::new("later");
    filled(&dir);
    let later = |log: &mut Vec<u8>, content: &[u8]| Entry::Unknown(content.to_vec()).write(log);
    let mut log = fs::read(dir.log()).unwrap();
    later(&mut log, b"\x63of a later build");
    fs::write(dir.log(), &log).unwrap();
    for _ in 0..2 {
        let (mut disk, restored, _) = open_whole(RealFiles, &dir.0).unwrap();
        assert_eq!((restored.records.len(), &restored.roster[..]), (3, &[member("peer")][..]));
        disk.snapshot(9, restored.records.iter().cloned(), &restored.roster).unwrap();
    }
    let log = fs::read(dir.log()).unwrap();
    assert!(
        log.windows(16).any(|bytes| bytes == b"of a later build"),
        "it is there for that build"
    );
}

#[test]
fn torn_tail_is_truncated_and_synced_entries_stay() {
    let dir = Dir::new("torn");
    filled(&dir);
    let whole = fs::read(dir.log()).unwrap();
    let (mut disk, ..) = open_whole(RealFiles, &dir.0).unwrap();
    disk.append(&persist("tail", 1, b"not synced")).unwrap();
    disk.write().unwrap();
    let longer = fs::read(dir.log()).unwrap();
    drop(disk);
    for len in whole.len()..longer.len() {
        fs::write(dir.log(), &longer[..len]).unwrap();
        let (_, restored, _) = open_whole(RealFiles, &dir.0).unwrap();
        assert_eq!(restored.records.len(), 3, "cut at {len}");
        // Lost pages in the middle of the unsynced tail.
        let mut holes = longer.clone();
        holes[whole.len() + 2..len.max(whole.len() + 3)].fill(0);
        fs::write(dir.log(), &holes).unwrap();
        let (_, restored, _) = open_whole(RealFiles, &dir.0).unwrap();
        assert_eq!(restored.records.len(), 3, "zeros up to {len}");
    }
}

#[test]
fn damage_in_front_of_a_mark_is_refused_and_left_alone() {
    let dir = Dir::new("damage");
    filled(&dir);
    let (mut disk, ..) = open_whole(RealFiles, &dir.0).unwrap();
    disk.append(&persist("last", 1, b"z")).unwrap();
    disk.sync().unwrap();
    drop(disk);
    let whole = fs::read(dir.log()).unwrap();
    let marked = whole.len() - 80;
    for place in (0..marked).step_by(3) {
        let mut bad = whole.clone();
        bad[place] ^= 0x40;
        fs::write(dir.log(), &bad).unwrap();
        let result = open_whole(RealFiles, &dir.0);
        assert!(matches!(result, Err(Error::Corrupt { .. })), "byte {place}");
        assert_eq!(fs::read(dir.log()).unwrap(), bad, "left for inspection");
    }
}

#[test]
fn damage_between_the_two_passes_is_an_error_and_no_shorter_map() {
    let dir = Dir::new("passes");
    filled(&dir);
    let (_disk, restored, _) = Disk::open(&dir.0, "me", 5).unwrap();
    fs::write(dir.log(), vec![0; fs::read(dir.log()).unwrap().len()]).unwrap();
    assert!(matches!(restored.collect(), Err(Error::Corrupt { .. })));
}

#[test]
fn leftover_temporary_files_are_ignored() {
    let dir = Dir::new("leftover");
    filled(&dir);
    for junk in ["log.new", "generation.new"] {
        fs::write(dir.0.join(junk), b"half a snapsh").unwrap();
    }
    let (mut disk, restored, generation) = open_whole(RealFiles, &dir.0).unwrap();
    assert_eq!((restored.records.len(), generation), (3, 2));
    disk.snapshot(9, restored.records.iter().cloned(), &[]).unwrap();
    drop(disk);
    let (_, restored, generation) = open_whole(RealFiles, &dir.0).unwrap();
    assert_eq!((restored.records.len(), generation), (3, 3));
    fs::write(dir.0.join("generation"), b"????????????").unwrap();
    assert!(matches!(open_whole(RealFiles, &dir.0), Err(Error::Corrupt { .. })));
}

#[test]
fn failed_log_is_abandoned_and_reported_once() {
    let dir = Dir::new("fails");
    filled(&dir);
    let (mut disk, ..) = open_whole(RealFiles, &dir.0).unwrap();
    // A read-only descriptor simulates a failing disk.
    disk.log = Box::new(File::open(dir.log()).unwrap());
    disk.append(&persist("x", 1, b"y")).unwrap();
    assert!(matches!(disk.sync(), Err(Error::File { operation: "write", errno: 9, .. })));
    assert!(!disk.is_healthy());
    disk.append(&persist("x", 2, b"y")).unwrap();
    assert_eq!((disk.sync(), disk.needs_compaction()), (Ok(()), false));
}

#[test]
fn directory_is_locked_against_a_second_process() {
    let dir = Dir::new("lock");
    filled(&dir);
    let (mut disk, restored, _) = open_whole(RealFiles, &dir.0).unwrap();
    // The lock outlives a snapshot, which replaces the file.
    disk.snapshot(9, restored.records.iter().cloned(), &[]).unwrap();
    let error = open_whole(RealFiles, &dir.0).expect_err("somebody has it");
    assert!(matches!(error, Error::InUse { .. }), "{error}");
    assert!(error.to_string().contains("is in use by another process: stop that process"));
    drop(disk);
    assert_eq!(open_whole(RealFiles, &dir.0).unwrap().2, 3, "the refused one has counted nothing");
}

#[test]
fn a_log_that_needs_a_later_version_is_refused_by_name() {
    let dir = Dir::new("version");
    fs::create_dir_all(&dir.0).unwrap();
    // A header: required version, name, time, and trailing bytes of a later version.
    for (version, readable) in [(1, true), (2, false)] {
        let mut bytes = Vec::new();
        Entry::Unknown(vec![0, version, 2, b'm', b'e', 5, 77, 77]).write(&mut bytes);
        fs::write(dir.log(), &bytes).unwrap();
        let opened = open_whole(RealFiles, &dir.0);
        assert_eq!(opened.is_ok(), readable, "needs version {version}");
        if let Err(error) = opened {
            let error = error.to_string();
            assert!(error.contains("later version") && error.contains("move it away"), "{error}");
            assert_eq!(fs::read(dir.log()).unwrap(), bytes, "left alone");
        }
    }
}

#[test]
fn checksum_is_crc32_ieee() {
    assert_eq!(crc32(b"123456789"), 0xcbf4_3926);
}
