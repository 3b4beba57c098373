//! One simulated machine: its disk, its kernel and its agent.

use replication::{Device, Durable, Replica, ReplicaReport};

use crate::drbd::{Files, Kernel};

/// What a report says at another node, and when it gets there.
pub(crate) type Gossip = (u64, Option<ReplicaReport>);

#[derive(Default)]
pub struct Machine {
    pub is_off: bool,
    /// Nothing runs until then, neither the agent nor the kernel.
    pub(crate) paused_until_us: u64,
    /// The agent does not run until then.
    pub(crate) agent_us: u64,
    pub(crate) has_failed_disk: bool,
    pub(crate) votes: Option<Durable>,
    pub files: Option<Files>,
    pub(crate) kernel: Option<Kernel>,
    pub(crate) replica: Option<Replica>,
    /// What the agent saw before it stalled, and acts on afterwards.
    pub(crate) late_action: Option<replication::Action>,
    /// A pod is placed here, and whether it has the volume mounted.
    pub has_pod: bool,
    pub pod_runs: bool,
    /// That pod does not write.
    pub is_read_only: bool,
    pub(crate) report: Option<ReplicaReport>,
}

impl Machine {
    pub(crate) fn runs(&self, now_us: u64) -> bool {
        !self.is_off && now_us >= self.paused_until_us
    }

    pub fn device(&self) -> Device {
        let (files, file_bytes) = self.files.as_ref().map_or((0, 0), |own| (own.number, own.bytes));
        let is_consistent = self.files.as_ref().is_some_and(|own| own.is_consistent);
        Device {
            files,
            file_bytes,
            is_consistent,
            resource: self.kernel.as_ref().map(|own| own.resource),
        }
    }

    /// The files and the kernel's state of an attached copy.
    pub(crate) fn copy(&mut self) -> Option<(&mut Files, &mut Kernel)> {
        self.files.as_mut().zip(self.kernel.as_mut())
    }

    pub fn cut_power(&mut self) {
        if let Some((files, kernel)) = self.copy() {
            files.has_crashed |= kernel.resource.is_primary;
        }
        if let Some(files) = &mut self.files {
            files.dropped =
                files.cached.take().filter(|write| files.writes.remove(write)).or(files.dropped);
        }
        (self.kernel, self.replica, self.late_action) = (None, None, None);
        (self.is_off, self.pod_runs) = (true, false);
    }
}
