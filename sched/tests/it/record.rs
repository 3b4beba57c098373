//! Record bodies between builds: unknown fields are skipped, missing ones default.

use compact::BTreeMap;
use proptest::prelude::*;
use sched::record::BODY_MAX;
use sched::volume::VolumeRecord;
use sched::{ClaimRecord, ClaimState, Error, NodeRecord, RolloutRecord};

/// A field of a future build: the last tag that may be skipped, four bytes.
const FUTURE: [u8; 6] = [95, 4, 1, 2, 3, 4];

#[test]
fn a_newer_builds_record_is_read() {
    let record = NodeRecord { boot: 7, cpu_milli: 4000, drain: true, ..NodeRecord::default() };
    let mut body = FUTURE.to_vec();
    body.extend(record.encode());
    body.extend(FUTURE);
    assert_eq!(NodeRecord::decode(&body), Ok(record));
}

#[test]
fn a_field_that_narrows_the_others_is_not_skipped() {
    let body = [NodeRecord::default().encode(), vec![96, 1, 1]].concat();
    assert!(matches!(NodeRecord::decode(&body), Err(Error::Critical { tag: 96, .. })));
}

#[test]
fn an_older_builds_record_is_read() {
    // Only tags 1 (boot = 7) and 6 (drain = true), as a first version might have written.
    let record = NodeRecord { boot: 7, drain: true, ..NodeRecord::default() };
    assert_eq!(NodeRecord::decode(&[1, 1, 7, 6, 1, 1]), Ok(record.clone()));
    assert_eq!(record.encode(), [1, 1, 7, 6, 1, 1], "defaults are not written");
    assert_eq!(NodeRecord::decode(&[]), Ok(NodeRecord::default()));
}

#[test]
fn an_unknown_state_holds_resources_and_is_not_lost() {
    let record = ClaimRecord { state: ClaimState::Running, ..ClaimRecord::default() };
    let mut body = record.encode();
    let last = body.len() - 1;
    body[last] = 77;
    let read = ClaimRecord::decode(&body).unwrap();
    assert_eq!(read.state, ClaimState::Unknown);
    assert!(read.holds());
}

#[test]
fn corrupt_bodies_give_specific_errors() {
    assert!(matches!(
        ClaimRecord::decode(&[1, 9, 1]),
        Err(Error::Truncated { what: "pod record" })
    ));
    assert!(matches!(ClaimRecord::decode(&[1, 2, 9, 9]), Err(Error::Field { tag: 1, .. })));
    assert!(matches!(NodeRecord::decode(&vec![0; BODY_MAX + 1]), Err(Error::TooLarge { .. })));
    assert!(matches!(
        NodeRecord::decode(&[50, 0].repeat(65)),
        Err(Error::TooLarge { max: 64, .. })
    ));
    assert!(NodeRecord::decode(&[0xff; 30]).is_err());
}

fn text() -> impl Strategy<Value = String> {
    "[a-z0-9.-]{0,20}"
}

#[test]
fn claim_summary_is_one_line() {
    let said = |state, ready, reason: &str, note: &str| {
        let (reason, note) = (reason.into(), note.into());
        ClaimRecord { state, ready, reason, note, ..ClaimRecord::default() }.said()
    };
    let (running, stopping) = (ClaimState::Running, ClaimState::Stopping);
    assert_eq!(said(running, true, "", ""), "");
    assert_eq!(said(running, true, "", "full"), "full");
    assert_eq!(said(running, true, "exited", "full"), "exited; full");
    assert_eq!(said(running, false, "", "full"), "its probes have not passed; full");
    let before = "its probes have not passed; before that: exited";
    assert_eq!(said(running, false, "exited", ""), before);
    assert!(said(stopping, false, "", "").starts_with("the pod is stopping"));
    assert!(said(stopping, false, "exited", "").ends_with("; before that: exited"));
    assert_eq!(said(ClaimState::Failed, false, "no room", ""), "no room");
    let fenced = ClaimRecord { state: running, fenced: true, ..ClaimRecord::default() };
    assert!(fenced.said().starts_with("its node was paused or declared dead"));
}

proptest! {
    #[test]
    fn claims_round_trip(
        (namespace, app, ip, reason) in (text(), text(), text(), text()),
        numbers in any::<[u32; 3]>(),
        longs in any::<[u64; 9]>(),
        (ready, unique_host, daemon) in any::<(bool, bool, bool)>(),
        state in 0..8_usize,
    ) {
        use ClaimState::*;
        let state = [Unknown, Admitted, Pulling, Starting, Running, Exited, Failed, Stopping][state];
        let record = ClaimRecord {
            namespace, app, ip, reason, state, ready, unique_host, daemon,
            slot: numbers[0], restarts: numbers[1], generation: longs[0], template: longs[1],
            created_ms: longs[2], started_ms: longs[3], cpu_milli: longs[4], memory_bytes: longs[5],
            seq: longs[6], offer: longs[7], term: longs[8], node: "n".into(), note: "full".into(),
            id: "0123456789ab".into(), seat: numbers[2], settled: longs[0],
            primary: unique_host, serving: daemon, fenced: daemon, version: longs[1],
            interrupted: daemon, replacement: ready, moving: ready, move_to: "m".into(),
            awaits_address: daemon, address_wait_s: numbers[1],
            devices: vec!["a.com/gpu=0".into()],
            device_counts: [("a.com/gpu".into(), numbers[0])].into(), quota_revision: longs[2],
            provisional: ready, volumes: longs[..2].to_vec(), attachments: longs[2..4].to_vec(),
        };
        prop_assert_eq!(ClaimRecord::decode(&record.encode()), Ok(record));
    }

    #[test]
    fn volumes_round_trip(
        (node, class, other) in (text(), text(), text()),
        longs in any::<[u64; 3]>(),
        retain_ms in any::<Option<u64>>(),
        deleted in any::<bool>(),
    ) {
        let record = VolumeRecord {
            node, retain_ms, deleted, class: Some(class), shared_with: vec![other],
            epoch: longs[0], size_bytes: longs[1], created_ms: longs[2], ..VolumeRecord::default()
        };
        prop_assert_eq!(VolumeRecord::decode(&record.encode()), Ok(record));
    }

    #[test]
    fn rollouts_round_trip(term in any::<u64>(), phase in text(), n in any::<[u32; 3]>(), why in text()) {
        let rejected = BTreeMap::from([(why.clone(), n[0])]);
        let record = RolloutRecord { term, phase, rejected, ready: n[1], desired: n[2], held: why, ..RolloutRecord::default() };
        prop_assert_eq!(RolloutRecord::decode(&record.encode()), Ok(record));
    }

    #[test]
    fn a_cut_body_never_panics(at in 0..80_usize) {
        let record = ClaimRecord { app: "a".repeat(40), reason: "b".repeat(40), ..ClaimRecord::default() };
        let body = record.encode();
        let _ = ClaimRecord::decode(&body[..at.min(body.len())]);
    }
}

/// Every node stores every claim and receives each change, so its size matters.
#[test]
fn a_usual_claim_has_at_most_160_bytes() {
    let record = ClaimRecord {
        namespace: "default".into(),
        app: "shop-frontend".into(),
        slot: 17,
        generation: 1_800_000_000_000,
        template: u64::MAX / 3,
        state: ClaimState::Running,
        ready: true,
        ip: "100.64.123.45".into(),
        created_ms: 1_800_000_000_000,
        started_ms: 1_800_000_000_000,
        cpu_milli: 500,
        memory_bytes: 256 << 20,
        seq: 5,
        offer: u64::MAX / 5,
        term: 3,
        node: "row1-rack12-n04".into(),
        id: "0123456789ab".into(),
        seat: 12,
        version: 42,
        ..ClaimRecord::default()
    };
    let size = record.encode().len();
    assert!(size <= 160, "{size}");
}

#[test]
fn maintenance_is_read_from_the_reason_code_or_an_older_builds_text() {
    let record = |text: &str, reasons: &[&str]| NodeRecord {
        conditions: vec![text.to_owned()],
        condition_reasons: reasons.iter().map(|reason| (*reason).to_owned()).collect(),
        ..NodeRecord::default()
    };
    assert!(record("disk full", &["Maintenance"]).in_maintenance());
    assert!(record("maintenance: disk full", &[]).in_maintenance());
    assert!(!record("disk full", &["DiskPressure"]).in_maintenance());
}
