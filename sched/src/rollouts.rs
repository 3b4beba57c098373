//! An app's rollout records. Every node has those of every app and reads few, so they stay encoded.

use crate::record::RolloutRecord;

/// Sorted by node. An app usually has one.
#[derive(Debug, Default)]
pub(crate) struct Rollouts(Vec<(Box<str>, Box<[u8]>)>);

impl Rollouts {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, RolloutRecord)> {
        self.0.iter().map(|(node, bytes)| (&**node, decode(bytes)))
    }

    pub(crate) fn get(&self, node: &str) -> Option<RolloutRecord> {
        self.search(node).ok().map(|at| decode(&self.0[at].1))
    }

    pub(crate) fn insert(&mut self, node: &str, record: &RolloutRecord) {
        // Without tags it is faster to read than the map's body, and has no size limit.
        let bytes = postcard::to_vec(record).expect(
            "internal error: cannot encode a rollout \
                 record",
        );
        match self.search(node) {
            Ok(at) => self.0[at].1 = bytes[..].into(),
            Err(at) => compact::insert_tight(&mut self.0, at, (node.into(), bytes[..].into())),
        }
    }

    pub(crate) fn remove(&mut self, node: &str) -> Option<RolloutRecord> {
        self.search(node).ok().map(|at| decode(&self.0.remove(at).1))
    }

    fn search(&self, node: &str) -> Result<usize, usize> {
        self.0.binary_search_by(|(other, _)| (**other).cmp(node))
    }
}

fn decode(bytes: &[u8]) -> RolloutRecord {
    postcard::from_bytes(bytes).expect("internal error: cannot decode a rollout record")
}
