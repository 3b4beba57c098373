use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::map::store::key_hash;
use crate::trust::Proof;
use crate::wire::Reader;

/// A body's first byte is shared. Joining drops trailing zeros, as a faulty codec might.
#[derive(Debug)]
struct FirstByte;

impl Codec for FirstByte {
    fn split(&self, _: &str, body: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
        body.split_first().map(|(first, rest)| (vec![*first], rest.to_vec()))
    }

    fn join(&self, _: &str, shared: &[u8], own: &[u8]) -> Option<Vec<u8>> {
        Some([shared, own.strip_suffix(&[0]).unwrap_or(own)].concat())
    }
}

fn signed(key: &str, rev: u64, at_ms: u64, writer: &str, body: Option<Vec<u8>>) -> Record {
    let record = Record::new(key, rev, at_ms, writer.into(), rev / 2, body.map(Into::into));
    let proof = std::array::from_fn(|at| record.hash.to_le_bytes()[at % 8]);
    record.signed(Some(Proof::new(proof)))
}

/// Keys whose directories are prefixes of each other, with bytes on both sides of the slash.
const KEY: &str = "[a/.]{1,4}";

/// Some of these pack; others are too long or do not survive the codec.
fn record() -> impl Strategy<Value = Record> {
    let body = proptest::option::weighted(0.8, proptest::collection::vec(0..3u8, 0..45));
    (KEY, 1..300u64, 0..300u64, "[vw]", body)
        .prop_map(|(key, rev, at_ms, writer, body)| signed(&key, rev, at_ms, &writer, body))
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
            signed(&format!("a/n1/{seat}"), 9, 9, "n1", (seat < 90).then(|| vec![7, seat]));
        table.put(key_hash(&record.key), &record);
    }
    assert!(table.entries.iter().all(|entry| matches!(entry.form, Form::Packed(_))));
    assert_eq!(table.packer.interned(), 2);
}

#[test]
fn a_rival_of_a_packed_record_is_no_duplicate() {
    let version = |rev, byte| signed("a/n1/0", rev, 5, "n1", Some(vec![7, byte]));
    let (mut table, key) = (Table::new(Some(&FirstByte)), key_hash("a/n1/0"));
    table.put(key, &version(5, 1));
    for (rev, byte, is_held) in [(5, 1, true), (4, 2, true), (5, 2, false), (6, 1, false)] {
        let bytes = version(rev, byte).encode();
        let view = RecordView::read(&mut Reader::new(&bytes)).unwrap();
        assert_eq!(table.holds(key, &view), is_held, "{rev} {byte}");
    }
}
