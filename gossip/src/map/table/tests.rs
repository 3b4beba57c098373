use std::sync::Arc;

use compact::BTreeMap;
use proptest::prelude::*;

use super::*;
use crate::map::{BodyParts, key_hash};
use crate::trust::Proof;
use crate::wire::Reader;

/// A body's first byte is shared, and its second local. Joining drops a trailing zero, as a faulty
/// codec might.
#[derive(Debug)]
struct FirstByte;

impl Codec for FirstByte {
    fn split(&self, _: &str, body: &[u8]) -> Option<BodyParts<Vec<u8>>> {
        let [shared, local, own @ ..] = body else { return None };
        Some(BodyParts { shared: vec![*shared], local: vec![*local], own: own.to_vec() })
    }

    fn join(&self, _: &str, BodyParts { shared, local, own }: BodyParts<&[u8]>) -> Option<Vec<u8>> {
        Some([shared, local, own.strip_suffix(&[0]).unwrap_or(own)].concat())
    }
}

fn signed(key: &str, rev: u64, at_ms: u64, writer: &str, body: Option<Vec<u8>>) -> Record {
    let record = Record::new(key, rev, at_ms, writer.into(), rev / 2, body.map(Into::into));
    let proof = std::array::from_fn(|at| record.hash.to_le_bytes()[at % 8]);
    record.signed(Some(Proof::new(proof)))
}

/// Keys whose directories are prefixes of each other, with bytes on both sides of the slash.
const KEY: &str = "[a/.]{1,4}";

/// Their bodies are split, inline or interned; some are unsigned and stay whole.
fn record() -> impl Strategy<Value = Record> {
    let bytes = |len| proptest::collection::vec(0..3u8, len);
    let body = proptest::option::weighted(0.8, prop_oneof![bytes(0..6), bytes(125..145)]);
    let number = || prop_oneof![1..300u64, Just(u64::MAX)];
    (KEY, number(), number(), "[vw]", body, proptest::bool::weighted(0.9)).prop_map(
        |(key, rev, at_ms, writer, body, is_signed)| {
            let record = signed(&key, rev, at_ms, &writer, body);
            Record { proof: record.proof.filter(|_| is_signed), ..record }
        },
    )
}

proptest! {
    #[test]
    fn it_behaves_like_a_sorted_map(
        steps in proptest::collection::vec((record(), proptest::bool::weighted(0.3)), 0..120),
        prefix in "[a/.]{0,3}",
        first in "[a/.]{0,3}",
    ) {
        let (mut table, mut model) = (Table::new(Some(&FirstByte)), BTreeMap::new());
        for (record, is_removal) in steps {
            let (key, hash) = (record.key.clone(), key_hash(&record.key));
            if is_removal {
                prop_assert_eq!(table.remove(hash), model.remove(&key));
            } else {
                table.put(hash, &record);
                model.insert(key.clone(), record);
            }
            prop_assert_eq!(table.get(&key), model.get(&key).map(Cow::Borrowed));
            prop_assert_eq!(table.by_hash(hash), model.get(&key).map(Cow::Borrowed));
        }
        let all: Vec<Record> = model.into_values().collect();
        let wanted = all.iter().filter(|r| r.key.starts_with(&prefix) && *r.key >= *first);
        prop_assert!(table.range(&prefix, &first).eq(wanted.map(Cow::Borrowed)));
        let by_hash: BTreeMap<u64, &Record> = all.iter().map(|r| (key_hash(&r.key), r)).collect();
        let versions = by_hash.iter().map(|(key, r)| (*key, r.version(), r.is_tombstone().then_some(Cow::Borrowed(*r))));
        prop_assert!(table.versions(0).eq(versions));
        let of_writer = by_hash.iter().filter(|(_, r)| &*r.writer == "w").map(|(key, _)| *key);
        prop_assert!(table.written_by("w").eq(of_writer));
        prop_assert_eq!(&table.clone().into_records().collect::<Vec<_>>(), &all);
        by_hash.keys().for_each(|key| drop(table.remove(*key)));
        prop_assert_eq!((table.len(), table.packer.interned()), (0, 0));
    }
}

#[test]
fn tombstones_and_similar_records_share_their_origin_and_common_part() {
    let mut table = Table::new(Some(&FirstByte));
    for seat in 1..=100 {
        let record =
            signed(&format!("a/n1/{seat}"), 9, 9, "n1", (seat < 90).then(|| vec![7, 8, seat]));
        table.put(key_hash(&record.key), &record);
    }
    // The shared part, and an origin with the local part and one without.
    assert_eq!((table.entries.whole_count(), table.packer.interned()), (0, 3));
}

#[test]
fn a_long_body_is_shared_with_its_readers_and_a_long_key_stays_whole() {
    let mut table = Table::new(Some(&FirstByte));
    for (key, whole) in [("s/web".to_owned(), 0), ("k".repeat(255), 1)] {
        let record = signed(&key, 9, 9, "ops", Some(vec![0; 500]));
        table.put(key_hash(&key), &record);
        let found = table.get(&key).unwrap();
        assert!(Arc::ptr_eq(found.body.as_ref().unwrap(), record.body.as_ref().unwrap()));
        assert_eq!((&*found, table.entries.whole_count()), (&record, whole));
    }
}

#[test]
fn a_rival_of_a_packed_record_is_no_duplicate() {
    // The codec splits the first; the others it cannot restore.
    for tail in [vec![8, 1], vec![8, 0], vec![0; 200]] {
        let version = |rev, byte| signed("a/n1/0", rev, 5, "n1", Some([&[byte], &*tail].concat()));
        let (mut table, key) = (Table::new(Some(&FirstByte)), key_hash("a/n1/0"));
        table.put(key, &version(5, 1));
        for (rev, byte, is_held) in [(5, 1, true), (4, 2, true), (5, 2, false), (6, 1, false)] {
            let bytes = version(rev, byte).encode();
            let view = RecordView::read(&mut Reader::new(&bytes)).unwrap();
            assert_eq!(table.holds(key, &view), is_held, "{rev} {byte} {tail:?}");
        }
    }
}
