//! The keys and records of claims.

use compact::BTreeSet;

use super::*;

/// The map does not grow with the pods that have ended.
#[test]
fn ten_thousand_pods_in_sequence_use_as_many_keys_as_ran_at_once() {
    let mut f = Flock::new(1, 1);
    let spec = app("hello", "replicas = 10", "");
    for _ in 0..1_000 {
        f.submit(&spec, false);
        f.run(150 * MS);
        f.whole("hello", 10);
        f.submit(&spec, true);
        f.run(60 * MS);
    }
    assert_eq!(f.starts.len(), 10_000);
    let seats = f.written.into_iter().filter(|key| key.starts_with("a/"));
    assert_eq!(BTreeSet::from_iter(seats), (0..10).map(|n| format!("a/n0/{n}")).collect());
}

/// An older version of a record that comes back, and a deletion by somebody else, are put right.
#[test]
fn a_seat_whose_record_was_lost_is_written_again() {
    let mut f = Flock::new(2, 2);
    f.submit(&app("hello", "replicas = 2", ""), false);
    f.run(S);
    let now = f.record("a/n0/0").unwrap();
    for was in [None, Some(sched::ClaimRecord { seq: 1, ready: false, ..now.clone() })] {
        f.overwrite("a/n0/0", was, "n0");
        f.run(S);
        let again = f.record("a/n0/0").unwrap();
        assert!(again.id == now.id && again.ready && again.seq > now.seq, "{again:?}");
        f.whole("hello", 2);
    }
    // The record of an unknown pod is deleted.
    f.overwrite("a/n0/7", Some(sched::ClaimRecord { seat: 7, ..now }), "n0");
    f.run(S);
    assert!(f.record("a/n0/7").is_none());
    assert_eq!(f.starts.len(), 2);
}

/// The map refuses a node's claims: its pods run on once, their coordinator knows of them, and
/// everybody can read why the others do not.
#[test]
fn a_refused_record_is_told_and_written_once_there_is_room() {
    let mut f = Flock::new(3, 3);
    f.full.insert("n1".into());
    f.submit(&app("hello", "replicas = 6", ""), false);
    f.run(60 * S);
    f.whole("hello", 6);
    assert_eq!(f.starts.len(), 6, "none was started twice");
    assert!(f.record("a/n1/0").is_none());
    let coordinator = f.why("hello").coordinator;
    for node in ["n1", &coordinator] {
        let why = f.nodes[node].sched.why("default", "hello").to_string();
        assert!(
            why.contains(
                "other nodes cannot see this pod: record a/n1/0 refused: n1 has reached its quota"
            ),
            "{why}"
        );
    }
    f.full.clear();
    f.run(60 * S);
    assert!(f.record("a/n1/0").is_some() && f.record("a/n1/1").is_some());
    for node in f.nodes.values() {
        assert_eq!(node.sched.claims().count(), 6);
        let why = node.sched.why("default", "hello").to_string();
        assert!(!why.contains("cannot see"), "{why}");
    }
}
