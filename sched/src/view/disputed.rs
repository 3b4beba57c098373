//! Finished pods that their nodes have reported gone, but that the map still lists.
//!
//! The deletion normally follows at once. A node that restarts before it has written it takes the
//! record back, and the other nodes go on counting it. So must the node that got the report.

use compact::BTreeMap;

use crate::packed::ClaimId;
use crate::record::ClaimRecord;

/// How long a report overrules the map.
const OVERRULE_US: u64 = 30_000_000;
/// Records that are kept; further ones stay overruled.
const DISPUTED_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct DisputedClaims(BTreeMap<ClaimId, (u64, Box<ClaimRecord>)>);

impl DisputedClaims {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Notes the map's version of a claim. A restarted node takes back only finished ones.
    pub(super) fn note(&mut self, now_us: u64, id: ClaimId, record: &ClaimRecord) {
        self.remove(id);
        if record.state.is_over() && self.0.len() < DISPUTED_MAX {
            self.0.insert(id, (now_us + OVERRULE_US, Box::new(record.clone())));
        }
    }

    pub(super) fn remove(&mut self, id: ClaimId) -> Option<ClaimRecord> {
        self.0.remove(&id).map(|(_, record)| *record)
    }

    /// Takes a record whose deletion is overdue.
    pub(super) fn pop_overdue(&mut self, now_us: u64) -> Option<(ClaimId, ClaimRecord)> {
        let (&id, _) = self.0.iter().find(|(_, (until_us, _))| *until_us <= now_us)?;
        Some((id, self.remove(id)?))
    }
}
