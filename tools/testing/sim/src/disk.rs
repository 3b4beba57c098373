//! A machine's disk: synced entries survive a power cut, others may be lost or torn.

use compact::BTreeMap;
use gossip::rig::LogImage;
use gossip::{MemberInfo, Persist, PersistedState, Record};
use rand::RngExt;
use rand::rngs::Xoshiro256PlusPlus;
use records::chunks;

/// The unit of an atomic write.
const SECTOR_BYTES: usize = 512;

/// The damage done by a torn write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TornWrite {
    /// The first incomplete entry and all after it.
    pub lost: usize,
    /// Part of the first lost entry reached the disk.
    pub partial: bool,
}

/// One node's log: its durable entries and its unsynced ones.
#[derive(Debug, Default)]
pub struct Disk {
    /// Boot counter.
    pub generation: u64,
    records: BTreeMap<String, Record>,
    roster: BTreeMap<String, MemberInfo>,
    pending: Vec<Persist>,
    saved_ms: u64,
}

impl Disk {
    /// Appends an entry. Unless the disk is slow, a locally written record is durable at once, with
    /// all before it. Returns whether this is the first entry that waits for a sync.
    pub fn append(&mut self, what: Persist, wall_ms: u64, slow: bool) -> bool {
        let own = matches!(what, Persist::Record { local: true, .. }) && !slow;
        // A node sends nothing before its generation is durable.
        let local = own || matches!(what, Persist::Generation(_));
        self.pending.push(what);
        if local {
            self.sync(wall_ms);
        }
        self.pending.len() == 1
    }

    /// Starts a write whose completion is never reported.
    pub fn begin(&mut self, what: Persist) {
        self.pending.push(what);
    }

    /// All that is pending becomes durable.
    pub fn sync(&mut self, wall_ms: u64) {
        for what in std::mem::take(&mut self.pending) {
            self.take(what);
        }
        self.saved_ms = wall_ms;
    }

    /// A power cut loses a suffix of the unsynced entries, because the log's reader stops at the
    /// first damaged one. Returns how many.
    pub fn power_cut(&mut self, rng: &mut Xoshiro256PlusPlus) -> usize {
        let keep = rng.random_range(0..=self.pending.len());
        let lost = self.pending.len() - keep;
        self.pending.truncate(keep);
        for what in std::mem::take(&mut self.pending) {
            self.take(what);
        }
        lost
    }

    /// A power cut in the middle of a write: only some unsynced bytes reach the disk. The real log
    /// reader then decides what the next boot finds.
    ///
    /// # Errors
    /// The reader lost a durable entry, or returned one that was never complete on the disk.
    pub fn tear(&mut self, name: &str, rng: &mut Xoshiro256PlusPlus) -> Result<TornWrite, String> {
        let tail = std::mem::take(&mut self.pending);
        let image = LogImage::new(name, &self.restored(), &tail);
        let left = damaged(&image, rng);
        self.recover(name, tail, &image, &left)
    }

    /// Replaces the state with what the log reader recovers from the remaining bytes.
    ///
    /// # Errors
    /// As [`Disk::tear`].
    pub fn recover(
        &mut self,
        name: &str,
        tail: Vec<Persist>,
        image: &LogImage,
        left: &[u8],
    ) -> Result<TornWrite, String> {
        let good = image.bytes.iter().zip(left).take_while(|(a, b)| a == b).count();
        let whole = image.ends.iter().skip(1).filter(|end| **end <= good).count();
        let found =
            LogImage::load(name, left).map_err(|e| format!("{name} after a torn write: {e}"))?;
        let lost = tail.len() - whole;
        for what in tail.into_iter().take(whole) {
            self.take(what);
        }
        let expected = self.restored();
        if let Some(r) = expected.records.iter().find(|r| !found.records.contains(r)) {
            return Err(format!("{name} lost {} {} to a torn write behind it", r.key, r.rev));
        }
        if found != expected {
            return Err(format!(
                "{name} read {found:?} after a torn write, which left {expected:?}"
            ));
        }
        let end = image.ends.get(whole).copied().unwrap_or_default();
        Ok(TornWrite { lost, partial: lost > 0 && good > end })
    }

    pub fn wipe(&mut self) {
        *self = Disk::default();
    }

    /// The revision of a spec, or of its deletion, that is durable here with all of its chunks; 0
    /// for none.
    #[must_use]
    pub fn spec(&self, key: &str) -> u64 {
        let record = self.records.get(key);
        let whole =
            record.and_then(|record| chunks::whole(record, |key| self.records.get(key).cloned()));
        whole.map_or(0, |record| record.rev)
    }

    /// Whether the commit of a release is durable here with all of its script.
    #[must_use]
    pub fn has_release(&self, key: &str) -> bool {
        let open = |record| releases::commit::open(record, &|key| self.records.get(key).cloned());
        self.records.get(key).and_then(open).is_some()
    }

    /// The state that a boot reads.
    #[must_use]
    pub fn restored(&self) -> PersistedState {
        PersistedState {
            records: self.records.values().cloned().collect(),
            roster: self.roster.values().cloned().collect(),
            saved_ms: self.saved_ms,
        }
    }

    fn take(&mut self, what: Persist) {
        match what {
            Persist::Record { record, .. } => {
                self.records.insert(record.key.to_string(), record);
            }
            Persist::Dropped { key } => {
                self.records.remove(&key);
            }
            Persist::Member(info) => {
                self.roster.insert(info.name.clone(), info);
            }
            Persist::Forgotten { name } => {
                self.roster.remove(&name);
            }
            Persist::Generation(generation) => self.generation = self.generation.max(generation),
            _ => {}
        }
    }
}

/// The bytes that a power cut leaves of a log whose end was being written.
fn damaged(image: &LogImage, rng: &mut Xoshiro256PlusPlus) -> Vec<u8> {
    let durable = image.ends.first().copied().unwrap_or_default();
    let at = rng.random_range(durable..image.bytes.len());
    let mut left = image.bytes.clone();
    match rng.random_range(0..3) {
        // The file ends in the middle.
        0 => left.truncate(at),
        // Its new length is known, its new content is not.
        1 => left[at..].fill(0),
        // Sectors are written in any order, and one of them was not.
        _ => {
            let end = (at + 1).next_multiple_of(SECTOR_BYTES).min(left.len());
            let start = (at / SECTOR_BYTES * SECTOR_BYTES).max(durable);
            left[start..end].fill(0);
        }
    }
    left
}
