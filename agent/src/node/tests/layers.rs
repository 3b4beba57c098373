//! Disk usage of containers, and its limits.

use pods::worker::JobResult;
use storage::disk::{Over, UsageScan};

use crate::event_loop::Handler as _;
use crate::rig::{Rig, kv, spec};

const MAIN: &str = "main";

fn measured(rig: &mut Rig, seen: UsageScan) {
    rig.node.job_done(JobResult::Measured(seen));
    rig.settle();
}

#[test]
fn running_containers_are_measured_one_scan_at_a_time() {
    let mut rig = Rig::new();
    rig.up(&spec("web", "replicas = 2"), 2);
    let mut layers = Vec::new();
    rig.until("both are looked at", |rig| {
        layers = rig.layers.try_iter().last().unwrap_or_default();
        if layers.len() < 2 && !layers.is_empty() {
            measured(rig, UsageScan::default());
        }
        layers.len() == 2
    });
    let claims: Vec<String> = rig.pods().into_iter().map(|pod| pod.claim).collect();
    assert!(layers.iter().all(|layer| claims.contains(&layer.claim) && layer.container == MAIN));
    let now_us = rig.cluster().clock.now_us();
    rig.node.usage.tick(
        now_us + 3_600_000_000,
        &mut rig.node.pods,
        &rig.node.cluster,
        &mut rig.node.out,
    );
    assert!(rig.layers.is_empty(), "the last look is still under way");
    measured(&mut rig, UsageScan::default());
    rig.node.usage.tick(
        now_us + 3_600_000_000,
        &mut rig.node.pods,
        &rig.node.cluster,
        &mut rig.node.out,
    );
    assert_eq!(rig.layers.len(), 1);
}

#[test]
fn a_container_over_its_disk_limit_is_replaced() {
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    let claim = rig.pods()[0].claim.clone();
    let over = Over::Bytes { held: 3 << 30, allowed: 2 << 30 };
    let seen =
        || UsageScan { over: vec![(claim.clone(), MAIN.into(), over)], ..UsageScan::default() };
    measured(&mut rig, seen());
    let events = rig.events();
    assert!(events.contains("main was stopped: the writable layer uses 3Gi of 2Gi"), "{events}");
    rig.until("another runs", |rig| rig.pods().iter().any(|pod| pod.ready && pod.claim != claim));
    // A late result for a removed pod does not affect its successor.
    measured(&mut rig, seen());
    assert!(rig.pods().iter().all(|pod| pod.ready));
}

#[test]
fn pod_notes_are_joined_until_cleared() {
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    let claim = rig.pods()[0].claim.clone();
    let note = |text: &str| UsageScan {
        notes: vec![(claim.clone(), MAIN.into(), text.into())],
        ..UsageScan::default()
    };
    measured(&mut rig, note("91 % of its memory is used"));
    let (pod, volume) = ("web.0".into(), Some("data".into()));
    let failed = events::Event::VolumeCopyFailed { pod, volume, error: "x".into() };
    rig.node.pods.note(&claim, "copy data".into(), Some(failed), &mut rig.node.out);
    rig.until("both are shown", |rig| {
        let both = "volume data is not copied: x; limit reached: 91 % of its memory is used; \
                    raise the limit if the container needs more";
        rig.pods()[0].reason == both
    });
    measured(&mut rig, note("91 % of its memory is used"));
    assert_eq!(rig.events().matches("91 %").count(), 1, "said once");
    measured(&mut rig, note(""));
    rig.until("one is left", |rig| rig.pods()[0].reason == "volume data is not copied: x");
}

#[test]
fn volume_without_a_size_takes_the_room_that_it_uses() {
    let mut rig = Rig::new();
    rig.up(&kv("").replace("size = \"64Mi\"\n", ""), 1);
    let owner = sched::Owner::replica("default", "kv", 0).hash();
    let before = rig.node.volumes.disks(rig.cluster()).available_bytes().remove(&None).unwrap();
    for held in [5 << 20, 3 << 20] {
        measured(&mut rig, UsageScan { open: vec![(owner, held)], ..UsageScan::default() });
        assert_eq!(
            rig.node.volumes.disks(rig.cluster()).available_bytes().remove(&None),
            Some(before - held)
        );
    }
    // The app is stopped, but its volume still takes space.
    measured(&mut rig, UsageScan::default());
    assert_eq!(
        rig.node.volumes.disks(rig.cluster()).available_bytes().remove(&None),
        Some(before - (3 << 20))
    );
}

#[test]
fn a_full_volume_keeps_its_alert_while_its_app_is_stopped() {
    let (mut rig, owner) = (Rig::new(), sched::Owner::replica("default", "kv", 0));
    rig.up(&kv(""), 1);
    rig.write_local_volume(&owner);
    let full = storage::disk::VolumeUsage { limit_bytes: 64 << 20, ..Default::default() };
    measured(
        &mut rig,
        UsageScan { volumes: vec![(owner, "data".into(), full)], ..UsageScan::default() },
    );
    let stopped = records::Submission { stopped: true, ..rig.submission(&kv("")) };
    rig.put("s/default/kv", Some(stopped.encode())).unwrap();
    rig.until("it has ended", |rig| rig.pods().is_empty());
    measured(&mut rig, UsageScan::default());
    let fires = |rig: &mut Rig| rig.get(&client::routes::alerts()).1.contains("VolumeFilling");
    assert!(fires(&mut rig));
    rig.put("s/default/kv", None).unwrap();
    assert!(!fires(&mut rig));
}
