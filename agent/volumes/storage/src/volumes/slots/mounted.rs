//! What this node knows of replicated and network volumes. It has no directory of them, so they
//! are not among its [`Files`](super::Files).

use compact::BTreeMap;

use super::{LocalVolume, Moves, Slots, View};
use crate::disk::VolumeUsage;
use crate::volumes::Owner;
use crate::volumes::mark::Mark;
use crate::volumes::retention::{History, LastCopy};

/// A volume that this node has read or measured.
#[derive(Debug)]
pub struct MountedVolume {
    /// Its history begins when this node becomes its reader.
    pub(super) copies: LocalVolume,
    /// Whether a pod here is ready with it; `None` unless this node is the one that reads it.
    pub(super) is_ready: Option<bool>,
    /// The last measurement, and its time in milliseconds since 1970.
    pub usage: Option<(VolumeUsage, u64)>,
    /// Its record at the last measurement here, until another node has used it.
    pub measured_as: Option<sched::volume::VolumeRecord>,
}

impl MountedVolume {
    #[must_use]
    pub fn owner(&self) -> &Owner {
        &self.copies.owner
    }

    /// Whether this node measures it and makes its scheduled copies.
    #[must_use]
    pub fn is_read_here(&self) -> bool {
        self.is_ready.is_some()
    }

    #[must_use]
    pub fn copied(&self) -> &BTreeMap<String, LastCopy> {
        &self.copies.history.copied
    }
}

impl Moves {
    /// With the [`last_copies`](Self::last_copies) of the previous agent.
    #[must_use]
    pub fn resume(stored_copies: BTreeMap<String, LastCopy>) -> Self {
        Self { stored_copies, ..Self::default() }
    }

    pub fn mounted(&self) -> impl Iterator<Item = &MountedVolume> {
        self.mounted.values()
    }

    /// The last copies of mounted volumes, for the next agent.
    #[must_use]
    pub fn last_copies(&self) -> BTreeMap<String, LastCopy> {
        let last = |(hash, own): (&u64, &MountedVolume)| {
            Some((hash.to_string(), own.copied().get(&own.owner().app)?.clone()))
        };
        self.mounted.iter().filter_map(last).collect()
    }

    /// The entry of a mounted volume, which is created if it is missing.
    pub fn mounted_mut(&mut self, owner: &Owner) -> &mut MountedVolume {
        self.mounted.entry(owner.hash()).or_insert_with(|| {
            let last = self.stored_copies.remove(&owner.hash().to_string());
            let copied = last.map(|last| (owner.app.clone(), last)).into_iter().collect();
            let mark =
                Mark { history: History { copied, ..History::default() }, ..Mark::default() };
            let copies = LocalVolume::live(owner.clone(), mark);
            MountedVolume { copies, is_ready: None, usage: None, measured_as: None }
        })
    }
}

impl Slots<'_> {
    /// Sets the mounted volumes that this node reads, each with whether a pod is ready with it.
    pub fn read_mounted(&mut self, volumes: &BTreeMap<Owner, bool>, view: &impl View) {
        for owner in volumes.keys() {
            self.moves.mounted_mut(owner);
        }
        self.moves.mounted.retain(|_, own| {
            let record = view.sched().volume_record(own.owner());
            let Some(record) = record.filter(|it| it.kind().is_mounted() && !it.deleted) else {
                return false;
            };
            let history = &mut own.copies.history;
            history.rests_ms = record.replaced_ms;
            if own.is_ready.is_none() {
                history.began_ms = view.now_ms();
            }
            own.is_ready = volumes.get(own.owner()).copied();
            true
        });
    }
}
