//! The simulator itself: equal seeds are equal, checks can fail, a few seeds hold.

use std::sync::Arc;

use gossip::rig::LogImage;
use gossip::{Persist, Record};
use netshim::ipam::PodAddr;
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;
use sched::{Claim, ClaimRecord, NodeRecord, Spec};
use sim::check;
use sim::disk::Disk;
use sim::kernel::Kernel;
use sim::marks::{Marks, REQUIRED};
use sim::options::{Fault, KINDS, SeedParameters};
use sim::{Options, Summary};

fn short(seed: u64) -> Options {
    Options { nodes_max: 6, safety_s: 25, ..Options::new(seed) }
}

#[test]
fn equal_seeds_give_equal_traces() {
    let (a, b) = (sim::run(&short(5)), sim::run(&short(5)));
    assert_eq!((a.trace, a.events, a.starts), (b.trace, b.events, b.starts));
    assert_ne!(a.trace, sim::run(&short(6)).trace);
}

#[test]
fn some_seeds_hold() {
    let reports: Vec<_> = (100..106).map(|seed| sim::run(&short(seed))).collect();
    for r in &reports {
        assert!(r.violations.is_empty(), "{}", r.failure());
    }
    let summary = Summary::of(&reports, 1.0);
    assert!(summary.passed() && summary.starts > 0 && summary.faults > 0, "{summary:?}");
}

#[test]
fn replicas_of_a_dead_machine_run_elsewhere_within_seconds() {
    for (nodes, replicas) in [(3, 6), (7, 14)] {
        let mut took = Vec::new();
        for seed in 0..3 {
            took.extend(sim::world::failover(seed, nodes, replicas).expect("it is replaced"));
        }
        took.sort_unstable();
        println!(
            "{nodes} nodes: {} ms (median), {} ms (longest)",
            took[took.len() / 2],
            took[took.len() - 1]
        );
        assert!(took[took.len() - 1] <= 5_000, "{took:?}");
    }
}

#[test]
fn rolling_reboots_keep_an_app_available() {
    for seed in 0..3 {
        assert_eq!(sim::world::reboots(seed, 5, 6), Ok(6), "seed {seed}");
    }
}

/// The images that ran after a power cut of the whole flock, by their names.
fn ran(images: Result<Vec<String>, String>) -> Vec<String> {
    let images = images.expect("the app comes back");
    images.iter().map(|image| image.split('@').next().unwrap_or_default().to_owned()).collect()
}

#[test]
fn an_undone_update_stays_undone_after_a_power_cut_of_all_nodes() {
    for (seed, nodes, replicas) in [(0, 3, 1), (1, 3, 6), (2, 5, 2), (3, 7, 6), (4, 2, 2)] {
        let ran = ran(sim::world::blackout(seed, nodes, replicas));
        assert!(!ran.iter().any(|image| image.contains("bad")), "seed {seed}: {ran:?}");
    }
}

#[test]
fn a_settled_update_stays_after_a_power_cut_of_all_nodes() {
    for (seed, nodes, replicas) in [(0, 3, 1), (1, 3, 6), (2, 5, 2), (3, 7, 6)] {
        let ran = ran(sim::world::blackout_after_settling(seed, nodes, replicas));
        assert_eq!(ran.len(), 1, "seed {seed}: {ran:?}");
    }
}

#[test]
fn a_failure_names_its_seed_and_how_to_replay_it() {
    let mut report = sim::run(&Options { safety_s: 1, ..short(7) });
    report.violations.push("at 5 ms: wrong".into());
    let text = report.failure();
    assert!(text.contains("--start 7 --seeds 1 "), "{text}");
    assert!(text.contains("seed 7 failed") && text.contains("at 5 ms: wrong"), "{text}");
    assert!(text.contains(&format!("--nodes 3..6 --seconds 1 --kinds {KINDS} --pace 1")), "{text}");
    assert!(!Summary::of(&[report], 1.0).passed());
}

#[test]
fn a_missing_mark_fails_a_large_set() {
    let mut marks = Marks::default();
    REQUIRED.into_iter().skip(1).for_each(|name| marks.hit(name));
    assert_eq!(marks.missing(), [REQUIRED[0]]);
}

#[test]
fn fewer_fault_kinds_reproduce_the_original_draw() {
    let draw = |seed, kinds| SeedParameters::draw(&Options { kinds, ..Options::new(seed) });
    let later = [
        Fault::SwizzleClog,
        Fault::SlowDisk,
        Fault::ClockDrift,
        Fault::TornWrite,
        Fault::Thief,
        Fault::Reboot,
        Fault::AgentQuit,
        Fault::DiskFull,
        Fault::KeyRotation,
        Fault::Blackout,
        Fault::Overload,
    ];
    for (seed, kinds) in (0..200).flat_map(|seed| [(seed, 14), (seed, 16)]) {
        let (then, now) = (draw(seed, kinds), draw(seed, KINDS));
        let later = &later[kinds - 14..];
        assert_eq!(then.nodes, now.nodes);
        // The old kinds are a prefix of the current list.
        assert!(!then.faults.iter().any(|fault| later.contains(fault)));
        let first: Vec<Fault> = now.faults.into_iter().filter(|f| !later.contains(f)).collect();
        assert!(then.faults == first || (first.is_empty() && then.faults == [Fault::Crash]));
    }
}

fn pod(id: &str, unique_host: bool) -> Claim {
    let text = "app = \"a\"\n[[container]]\nname = \"c\"\nimage = \"i\"\ncpu = 1\n";
    let spec = Arc::new(Spec::parse(text, "f").expect("it is valid"));
    let record = ClaimRecord { unique_host, ..ClaimRecord::default() };
    Claim { id: id.into(), spec, record }
}

fn addr(last: u8) -> PodAddr {
    PodAddr { ip4: [10, 0, 0, last].into(), ip6: [0; 16].into() }
}

#[test]
fn overcommit_and_duplicate_pods_are_detected() {
    let record =
        NodeRecord { cpu_milli: 2000, memory_bytes: 1 << 30, pods: 9, ..NodeRecord::default() };
    let mut kernel = Kernel::default();
    kernel.start(pod("a", false), addr(1));
    kernel.start(pod("b", false), addr(2));
    assert_eq!(check::machine("n", &record, &kernel), Ok(()));
    kernel.start(pod("c", false), addr(3));
    assert!(check::machine("n", &record, &kernel).is_err(), "3 of 2 CPUs");
    let mut kernel = Kernel::default();
    kernel.start(pod("a", true), addr(1));
    kernel.start(pod("b", true), addr(2));
    assert!(check::machine("n", &record, &kernel).is_err(), "two of a unique app");
}

#[test]
fn a_foreign_write_is_detected() {
    for own in ["a/a/7", "n/a", "p/a", "r/x/y/a"] {
        assert_eq!(check::writer("a", own, false), Ok(()));
    }
    for foreign in ["a/b/7", "n/b", "p/b", "r/x/y/b", "r/a/y/b", "s/x/y", "k/n/a"] {
        assert!(check::writer("a", foreign, false).is_err(), "{foreign}");
        assert!(check::writer("a", foreign, true).is_err(), "{foreign}");
    }
}

fn put(rev: u64) -> Persist {
    let body = vec![rev as u8; 300 * rev as usize % 700];
    let key = format!("s/ns/{}", rev % 4);
    let record = Record::new(&key, rev, rev, "n1".into(), 0, Some(body.into()));
    Persist::Record { record, local: false }
}

/// A disk with revisions up to `durable` synced, and up to `written` unsynced.
fn disk(durable: u64, written: u64) -> Disk {
    let mut disk = Disk::default();
    (1..=durable).for_each(|rev| disk.begin(put(rev)));
    disk.sync(5);
    (durable + 1..=written).for_each(|rev| disk.begin(put(rev)));
    disk
}

#[test]
fn a_torn_write_takes_only_the_end() {
    let (mut partial, mut kept) = (0, 0);
    for seed in 0..500 {
        let mut disk = disk(6, 12);
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let torn = disk.tear("n1", &mut rng).expect("the reader keeps what is durable");
        partial += usize::from(torn.partial);
        kept += usize::from(torn.lost < 6);
        let found = disk.restored().records.iter().map(|r| r.rev).max();
        assert_eq!(found, Some(12 - torn.lost as u64), "{torn:?}");
    }
    assert!(partial > 100 && kept > 100, "{partial} in the middle of a record, {kept} behind one");
}

#[test]
fn loss_of_a_durable_record_is_detected() {
    let durable = disk(6, 6).restored();
    let tail = || vec![put(7)];
    let image = LogImage::new("n1", &durable, &tail());
    let recover = |left: &[u8]| disk(6, 6).recover("n1", tail(), &image, left);
    let lost = recover(&image.bytes[..image.ends[0] - 1]).expect_err("a durable byte is missing");
    assert!(lost.contains("lost s/ns/"), "{lost}");
    let mut damaged = image.bytes.clone();
    damaged[image.ends[0] - 1] ^= 1;
    let refused = recover(&damaged).expect_err("a mark behind it says that it was durable");
    assert!(refused.contains("checksum"), "{refused}");
    // A record that was never whole on the disk.
    let other = LogImage::new("n1", &durable, &[put(8)]);
    assert!(recover(&other.bytes).is_err());
}
