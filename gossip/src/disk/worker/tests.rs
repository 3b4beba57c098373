//! A write is acknowledged only after its fsync, and never after a job was dropped.

use std::path::Path;
use std::time::{Duration, Instant};

use super::*;
use crate::disk::crash_tests::{DIR, after_each_power_cut, slow};
use crate::disk::open_whole;

fn record(key: &str) -> Record {
    Record::new(key, 1, 1, "me".into(), 0, Some(Arc::from(&b"x"[..])))
}

/// A later sync must not acknowledge a job that was dropped from the full queue.
#[test]
fn nothing_is_acknowledged_after_a_dropped_job() {
    let (files, gate) = slow();
    let (disk, ..) = open_whole(files.clone(), Path::new(DIR)).unwrap();
    let mut worker = Worker::spawn(disk).unwrap();
    // The thread blocks in its first write until the gate opens.
    let held = gate.lock().unwrap();
    for _ in 0..=PENDING_MAX {
        worker.append(Persist::Dropped { key: "k".into() });
    }
    assert!(!worker.is_failing(), "there was room for these");
    worker.append(Persist::Record { record: record("lost"), local: true });
    let lost = worker.sync();
    assert!(worker.is_failing());
    drop(held);
    let since = Instant::now();
    while worker.progress.done_jobs.load(Ordering::Acquire) < PENDING_MAX {
        assert!(since.elapsed() < Duration::from_secs(60), "the thread goes on");
        std::thread::yield_now();
    }
    // There is room again.
    worker.append(Persist::Record { record: record("later"), local: true });
    assert!(worker.sync() > lost);
    assert!(!worker.wants_snapshot(0), "not before the delay");
    assert!(worker.wants_snapshot(RETRY_US) && worker.durable() < lost);
    let records = ["lost", "later"].map(record).to_vec();
    worker.snapshot(9, records.into_iter(), Vec::new());
    assert!(!worker.is_failing());
    worker.finish().unwrap();
    assert!(worker.durable() > lost);
    let (_, restored, _) = open_whole(files, Path::new(DIR)).unwrap();
    let keys: Vec<&str> = restored.records.iter().map(|r| &*r.key).collect();
    assert_eq!(keys, ["later", "lost"]);
}

#[test]
fn acknowledged_record_survives_a_power_cut() {
    let (files, gate) = slow();
    let (disk, ..) = open_whole(files.clone(), Path::new(DIR)).unwrap();
    let mut worker = Worker::spawn(disk).unwrap();
    let held = gate.lock().unwrap();
    worker.append(Persist::Record { record: record("kept"), local: true });
    let ticket = worker.sync();
    assert!(worker.durable() < ticket, "the disk has not had it yet");
    drop(held);
    let since = Instant::now();
    while worker.durable() < ticket {
        assert!(since.elapsed() < Duration::from_secs(60), "the thread goes on");
        std::thread::yield_now();
    }
    for files in after_each_power_cut(&files) {
        let (_, restored, _) = open_whole(files, Path::new(DIR)).unwrap();
        assert_eq!(restored.records.len(), 1);
    }
    worker.finish().unwrap();
}
