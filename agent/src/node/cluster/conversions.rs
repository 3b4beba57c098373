//! The conversions of volumes that this node has copied, and that no operator has signed yet. One
//! is spoilt once an app may have written to the old form.

use sched::volume::VolumeRecord;
use sched::{Owner, Spec};

struct Conversion {
    owner: Owner,
    epoch: u64,
    replicates: bool,
    is_spoilt: bool,
}

/// The last one of each volume.
#[derive(Default)]
pub(crate) struct Conversions(Vec<Conversion>);

impl Conversions {
    pub(crate) fn begin(&mut self, owner: Owner, epoch: u64, replicates: bool) {
        self.forget(&owner);
        self.0.push(Conversion { owner, epoch, replicates, is_spoilt: false });
    }

    /// Another operation may use the same epoch.
    pub(crate) fn forget(&mut self, owner: &Owner) {
        self.0.retain(|it| it.owner != *owner);
    }

    pub(super) fn app_started(&mut self, spec: &Spec) {
        for own in &mut self.0 {
            let mut mounts = spec.named_volumes().filter(|(owner, _)| *owner == own.owner);
            own.is_spoilt |= mounts.any(|(_, it)| it.network.is_none() == own.replicates);
        }
    }

    /// Whether this record would put a copy in place that lacks writes.
    pub(crate) fn is_spoilt(&self, owner: &Owner, record: &VolumeRecord) -> bool {
        let signed = (owner, record.epoch, record.is_replicated());
        self.0.iter().any(|it| it.is_spoilt && (&it.owner, it.epoch, it.replicates) == signed)
    }
}
