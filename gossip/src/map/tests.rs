use proptest::prelude::*;

use crate::config::Limits;
use crate::map::record::Record;
use crate::map::store::{MergeOutcome, Store, key_hash};
use crate::message::MAP_BUCKETS;

prop_compose! {
    /// Few keys, revisions, clocks, writers and bodies, so that ties of every depth happen.
    fn record()(
        key in 0..4u8,
        rev in 1..4u64,
        at_ms in 0..3u64,
        writer in 0..3u8,
        prev in 0..2u64,
        body in proptest::option::of(0..3u8),
    ) -> Record {
        let body = body.map(|b| [b].as_slice().into());
        Record::new(&format!("s/{key}"), rev, at_ms, format!("w{writer}").into(), prev, body)
    }
}

fn records() -> impl Strategy<Value = Vec<Record>> {
    proptest::collection::vec(record(), 0..40)
}

fn merged<'a>(records: impl IntoIterator<Item = &'a Record>) -> Store {
    let mut store = Store::new(Limits::default(), None);
    for record in records {
        store.merge(record.clone());
    }
    store
}

fn dump(store: &Store) -> Vec<Record> {
    store.range("", "").map(|record| record.into_owned()).collect()
}

fn digest(store: &Store) -> [u8; 4 * MAP_BUCKETS] {
    let mut bytes = [0; 4 * MAP_BUCKETS];
    for (to, hash) in bytes.as_chunks_mut::<4>().0.iter_mut().zip(store.digest()) {
        to.copy_from_slice(&hash.to_le_bytes());
    }
    bytes
}

proptest! {
    #[test]
    fn merging_is_commutative(records in records(), seed in any::<u64>()) {
        let mut shuffled = records.clone();
        shuffled.sort_by_key(|r| crate::wire::mix(r.hash, seed));
        let (a, b) = (merged(&records), merged(&shuffled));
        prop_assert_eq!(dump(&a), dump(&b));
        prop_assert_eq!(a.root(), b.root());
        prop_assert_eq!(a.digest(), b.digest());
    }

    #[test]
    fn merging_is_idempotent(records in records()) {
        let mut store = merged(&records);
        let (before, root) = (dump(&store), store.root());
        for record in &records {
            prop_assert_eq!(store.merge(record.clone()), MergeOutcome::Known);
        }
        prop_assert_eq!((dump(&store), store.root()), (before, root));
    }

    #[test]
    fn merging_is_associative(a in records(), b in records(), c in records()) {
        let left = merged(dump(&merged(a.iter().chain(&b))).iter().chain(&c));
        let right = merged(a.iter().chain(&dump(&merged(b.iter().chain(&c)))));
        prop_assert_eq!(dump(&left), dump(&right));
    }

    /// Compares with a naive model that keeps the greatest version per key.
    #[test]
    fn the_greatest_version_stays(records in records()) {
        let store = merged(&records);
        for record in &records {
            let kept = store.get(&record.key).expect("some version is kept");
            prop_assert!(kept.order(record).is_ge());
        }
        prop_assert!(dump(&store).iter().all(|kept| records.contains(kept)));
    }

    /// Any two stores are equal after each has pulled from the other's differing buckets.
    #[test]
    fn anti_entropy_finds_every_difference(a in records(), b in records()) {
        let (mut a, mut b) = (merged(&a), merged(&b));
        for _ in 0..2 {
            for (first, last) in b.differing(&digest(&a)) {
                let theirs: Vec<_> = b.list(first, last).collect();
                let lacking: Vec<_> = theirs.into_iter().filter(|item| a.lacks(item)).collect();
                for item in lacking {
                    a.merge(b.by_hash(item.key).expect("listed").into_owned());
                }
            }
            std::mem::swap(&mut a, &mut b);
        }
        prop_assert_eq!(dump(&a), dump(&b));
        prop_assert_eq!(a.root(), b.root());
    }

    #[test]
    fn accounts_balance(records in records(), gone in proptest::collection::vec(0..4u8, 0..8)) {
        let mut store = merged(&records);
        for key in gone {
            store.remove(key_hash(&format!("s/{key}")));
        }
        let left = dump(&store);
        prop_assert_eq!(merged(&left).root(), store.root());
        for record in left {
            store.remove(key_hash(&record.key));
        }
        prop_assert_eq!((store.root(), store.len()), (0, 0));
        prop_assert_eq!(store.usage(), (0, 0));
    }
}

#[test]
fn quotas_hold_and_deletions_pass() {
    let limits = Limits { writer_records: 2, records: 3, ..Limits::default() };
    let mut store = Store::new(limits, None);
    let put = |key: &str, rev, writer: &str, body: Option<&[u8]>| {
        Record::new(key, rev, 0, writer.into(), 0, body.map(Into::into))
    };
    assert_eq!(store.merge(put("a", 1, "w", Some(b"1"))), MergeOutcome::New(None));
    assert_eq!(store.merge(put("b", 1, "w", Some(b"1"))), MergeOutcome::New(None));
    assert_eq!(store.merge(put("c", 1, "w", Some(b"1"))), MergeOutcome::Refused);
    assert!(matches!(store.merge(put("a", 2, "w", Some(b"2"))), MergeOutcome::New(Some(_))));
    assert_eq!(store.merge(put("c", 1, "v", Some(b"1"))), MergeOutcome::New(None));
    assert_eq!(store.merge(put("d", 1, "v", Some(b"1"))), MergeOutcome::Refused, "the map is full");
    assert!(matches!(store.merge(put("c", 2, "w", None)), MergeOutcome::New(Some(_))));
    assert_eq!(store.usage().0, 2, "a deletion makes room");
    assert_eq!(store.merge(put("d", 1, "v", Some(b"1"))), MergeOutcome::New(None));
}

/// With a shared quota, 243 ended pods a day would block a node's new claims within a month.
#[test]
fn tombstones_do_not_block_live_records() {
    let mut store = Store::new(Limits::default(), None);
    let (life, end) = (Some([1].as_slice().into()), None);
    for pod in 0..8_192 {
        for (rev, body) in [(1, &life), (2, &end)] {
            let key = format!("a/n1/{pod}");
            store.merge(Record::new(&key, rev, 1, "n1".into(), 0, body.clone()));
        }
    }
    assert_eq!(
        store.merge(Record::new("a/n1/next", 1, 1, "n1".into(), 0, life)),
        MergeOutcome::New(None)
    );
    assert_eq!(store.usage().0, 1);
}

/// An operator's deletion must reach a node that was offline for years, however many followed it.
#[test]
fn permanent_tombstones_ignore_expiry_and_quota() {
    const YEAR_MS: u64 = 365 * 24 * 3600 * 1000;
    let limits =
        Limits { permanent_tombstones: &["s/"], writer_tombstones: 2, ..Limits::default() };
    let mut store = Store::new(limits, None);
    let record = |app: usize, rev, body: Option<&[u8]>| {
        Record::new(&format!("s/{app}"), rev, 1, "alice".into(), 0, body.map(Into::into))
    };
    for app in 0..10 {
        assert_eq!(store.merge(record(app, 1, Some(b"1"))), MergeOutcome::New(None));
        assert!(matches!(store.merge(record(app, 2, None)), MergeOutcome::New(Some(_))));
    }
    assert_eq!(store.expire(10 * YEAR_MS), []);
    assert_eq!(store.list(0, u64::MAX).count(), 10, "they are told to who returns");
    assert_eq!(store.merge(record(3, 1, Some(b"1"))), MergeOutcome::Known);
    assert!(matches!(store.merge(record(3, 3, Some(b"2"))), MergeOutcome::New(Some(_))));
}

#[test]
fn bytes_are_quotas_too() {
    let limits = Limits { writer_bytes: 10, bytes: 15, ..Limits::default() };
    let mut store = Store::new(limits, None);
    let put = |key: &str, rev, writer: &str, len: usize| {
        Record::new(key, rev, 0, writer.into(), 0, Some(vec![0; len].into()))
    };
    assert_eq!(store.merge(put("a", 1, "w", 9)), MergeOutcome::New(None));
    assert_eq!(store.merge(put("b", 1, "w", 0)), MergeOutcome::Refused, "the key counts");
    assert_eq!(store.merge(put("a", 2, "w", 10)), MergeOutcome::Refused);
    assert!(matches!(store.merge(put("a", 2, "w", 8)), MergeOutcome::New(Some(_))));
    assert_eq!(store.merge(put("b", 1, "w", 0)), MergeOutcome::New(None));
    assert_eq!(store.merge(put("c", 1, "v", 5)), MergeOutcome::Refused, "all together");
    assert_eq!(store.merge(put("c", 1, "v", 4)), MergeOutcome::New(None));
    // A record overwritten by another writer counts against that writer.
    assert_eq!(store.merge(put("c", 2, "w", 4)), MergeOutcome::Refused);
    assert!(matches!(store.merge(put("a", 3, "v", 0)), MergeOutcome::New(Some(_))));
    assert!(matches!(store.merge(put("c", 2, "w", 4)), MergeOutcome::New(Some(_))));
    assert_eq!(store.usage(), (3, 7));
}

const TOMBSTONE_MS: u64 = 8_000;

/// A record that was deleted at one second.
fn deleted() -> (Store, Record) {
    let mut store = Store::new(Limits { tombstone_ms: TOMBSTONE_MS, ..Limits::default() }, None);
    store.merge(Record::new("s/a", 1, 500, "w".into(), 0, Some([1].as_slice().into())));
    let tombstone = Record::new("s/a", 2, 1_000, "w".into(), 0, None);
    assert!(matches!(store.merge(tombstone.clone()), MergeOutcome::New(Some(_))));
    (store, tombstone)
}

#[test]
fn expired_tombstone_stops_replicating_and_is_removed_later() {
    let (mut store, tombstone) = deleted();
    let listed = |store: &Store| store.list(0, u64::MAX).count();
    assert_eq!(store.expire(1_000 + TOMBSTONE_MS), []);
    assert_eq!((listed(&store), store.root() == 0), (1, false), "it is told for its whole time");
    assert_eq!(store.expire(1_001 + TOMBSTONE_MS), []);
    assert_eq!((listed(&store), store.root()), (0, 0), "it takes no part");
    assert_eq!(store.merge(tombstone.clone()), MergeOutcome::Known, "and is held");
    assert_eq!(store.expire(1_000 + TOMBSTONE_MS + TOMBSTONE_MS / 8), []);
    assert_eq!(store.expire(1_001 + TOMBSTONE_MS + TOMBSTONE_MS / 8), ["s/a".into()]);
    assert_eq!((store.len(), store.usage()), (0, (0, 0)));
    assert_eq!(store.merge(tombstone), MergeOutcome::Known, "nobody brings it back");
    assert_eq!(store.len(), 0);
}

/// With skewed clocks, a node that has retired a tombstone must not pull it again from one that
/// still lists it.
#[test]
fn clock_skew_does_not_bounce_tombstones() {
    let (slow, _) = deleted();
    let (mut fast, _) = deleted();
    for wall_ms in 1_001 + TOMBSTONE_MS..=1_000 + TOMBSTONE_MS + TOMBSTONE_MS / 8 {
        fast.expire(wall_ms);
        let wanted = slow.list(0, u64::MAX).filter(|item| fast.lacks(item)).count();
        assert_eq!(wanted, 0, "at {wall_ms}");
    }
    // The deleted record is not resurrected either.
    let old = Record::new("s/a", 1, 500, "w".into(), 0, Some([1].as_slice().into()));
    assert_eq!(fast.merge(old), MergeOutcome::Known);
}

#[test]
fn a_clock_that_was_ahead_for_a_while_leaves_no_trace() {
    let (mut store, tombstone) = deleted();
    let kept = Record::new("s/b", 1, 900, "w".into(), 0, Some([1].as_slice().into()));
    store.merge(kept);
    let (root, digest) = (store.root(), store.digest());
    for ahead_ms in [TOMBSTONE_MS + 1, 1 << 40] {
        store.expire(1_000 + ahead_ms);
        assert_ne!(store.root(), root, "it takes no part, or is gone");
        store.expire(2_000);
        store.merge(tombstone.clone());
        assert_eq!((store.root(), store.digest()), (root, digest), "{ahead_ms} ms ahead");
        assert_eq!((store.list(0, u64::MAX).count(), store.usage()), (2, (1, 4)));
    }
}
