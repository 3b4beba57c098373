//! Tests of how a node verifies records that an operator signed.

use std::path::Path;

use gossip::Record;
use gossip::Trust as _;
use identity::{Credentials, OperatorKey};

use super::Bundle;

/// A node's keyring, loaded with the key records in its credentials.
fn trust(bundle: &Bundle, dir: &Path) -> records::Keyring {
    bundle.issue_node("n1", dir).unwrap();
    let credentials = Credentials::open(dir).unwrap();
    let trust = credentials.trust().unwrap();
    for record in &credentials.keyring {
        trust.learn(record);
    }
    trust
}

#[test]
fn only_an_operator_of_this_flock_can_sign() {
    let dir = scratch::temp_dir("trust");
    let ours = Bundle::create(&dir.join("ours"), "ours", "alice").unwrap();
    let theirs = Bundle::create(&dir.join("theirs"), "theirs", "alice").unwrap();
    let trust = trust(&ours, &dir.join("n1"));
    let sign = |bundle: &Bundle| {
        OperatorKey::open(bundle.dir()).unwrap().record("s/default/web", None, Some(vec![1]))
    };
    assert!(trust.admits(&sign(&ours)));
    assert!(!trust.admits(&sign(&theirs)));
    std::fs::remove_dir_all(dir).unwrap();
}

#[test]
fn every_flipped_byte_of_a_record_is_refused() {
    let dir = scratch::temp_dir("trust-flip");
    let bundle = Bundle::create(&dir.join("b"), "b", "alice").unwrap();
    let trust = trust(&bundle, &dir.join("n1"));
    let key = OperatorKey::open(bundle.dir()).unwrap();
    let bytes = key.record("s/default/web", None, Some(vec![1, 2, 3])).encode();
    assert!(trust.admits(&Record::decode(&bytes).unwrap()));
    for at in 0..bytes.len() {
        let mut bad = bytes.clone();
        bad[at] ^= 1;
        let taken = Record::decode(&bad).is_some_and(|record| trust.admits(&record));
        assert!(!taken, "byte {at} flipped and still accepted");
    }
    std::fs::remove_dir_all(dir).unwrap();
}

#[test]
fn replacement_wins_even_over_a_revision_ahead_of_the_clock() {
    let dir = scratch::temp_dir("trust-rev");
    let bundle = Bundle::create(&dir.join("b"), "b", "alice").unwrap();
    let key = OperatorKey::open(bundle.dir()).unwrap();
    let ahead = Record::new("s/default/web", 1 << 50, 1, "alice".into(), 0, None);
    let next = key.record("s/default/web", Some(&ahead), Some(vec![1]));
    assert_eq!((next.rev, next.prev), (ahead.rev + 1, ahead.hash));
    std::fs::remove_dir_all(dir).unwrap();
}
