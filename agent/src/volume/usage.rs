//! How full volumes are. The disk scan measures the directories that pods use, and a task the
//! mounted volumes.

use std::time::{Duration, Instant};

use compact::BTreeMap;
use mounter::Mounts;
use sched::Owner;
use storage::disk::VolumeUsage;
use storage::volumes;
use tasks::{Next, Run, Schedule, Task, WakeUp};

use super::guard::{Guard, Tolerance};
use super::{Error, Storage, Volume};
use crate::boxed::blocking;
use crate::calls::Core;
use crate::error::ApiError;
use crate::node::command::ReportVolume;
use crate::node::{Cluster, LocalPods, Volumes};

const PERIOD: Duration = Duration::from_secs(30);
/// The pause after a measurement is at least this many times its duration.
const IDLE_FACTOR: u32 = 50;

impl Volume {
    /// Measures it now. If no pod here has it mounted, this mounts it.
    pub(crate) async fn usage(&self) -> Result<VolumeUsage, Error> {
        let mount = match self.storage.clone() {
            Storage::Mounted(mount) => mount,
            Storage::Directory(home) => {
                let used_bytes = blocking(move || volumes::disk_usage(&home).bytes).await?;
                return Ok(VolumeUsage { used_bytes, ..VolumeUsage::default() });
            }
        };
        if let Some(usage) = in_pod(&self.core, &self.owner).await? {
            return Ok(usage);
        }
        let guard = Guard::new(&self.core, &mount, Tolerance::Writers).await?;
        let usage = blocking(move || guard.session()?.usage()).await??;
        report(&self.core, &self.owner, Some(usage)).await?;
        Ok(usage)
    }
}

async fn report(core: &Core, owner: &Owner, usage: Option<VolumeUsage>) -> Result<(), ApiError> {
    core.command(ReportVolume { owner: owner.clone(), usage, event: None }).await
}

/// Measures a pod's mount of a volume. The pod's own check reports a server that fails.
pub(crate) async fn in_pod(core: &Core, owner: &Owner) -> Result<Option<VolumeUsage>, ApiError> {
    let own = owner.clone();
    let read = move |cluster: &Cluster, pods: &LocalPods| {
        let (claim, name) = Volumes::working_mount(&own, cluster, pods)?;
        Some((Mounts::of(&cluster.config.run, claim), name.to_owned()))
    };
    let Some((mounts, name)) = core.read(read).await? else { return Ok(None) };
    let usage = blocking(move || mounts.measure(name).ok()).await?;
    report(core, owner, usage).await.map(|()| usage)
}

/// Measures the mounted volumes that this node reads.
pub(crate) struct UsageMeter {
    core: Core,
    changes: WakeUp,
    /// When each is due again.
    due: BTreeMap<u64, Instant>,
}

impl UsageMeter {
    pub(crate) fn new(core: Core, changes: WakeUp) -> Self {
        Self { core, changes, due: BTreeMap::new() }
    }
}

impl Task for UsageMeter {
    fn schedule(&self) -> Schedule {
        let schedule = Schedule::every("volume-usage", PERIOD).woken_by(&self.changes);
        // A file server may have millions of files.
        Schedule { stuck_after: Duration::from_secs(3600), ..schedule }
    }

    fn run(&mut self) -> Run<'_> {
        Box::pin(async {
            let owners = self.core.read(Volumes::read_here).await?;
            self.due.retain(|_, at| *at > Instant::now());
            for owner in &owners {
                let began = Instant::now();
                if !self.due.contains_key(&owner.hash())
                    && in_pod(&self.core, owner).await?.is_some()
                {
                    self.due.insert(owner.hash(), began + began.elapsed() * IDLE_FACTOR);
                }
            }
            Ok(if owners.is_empty() { Next::Off } else { Next::Period })
        })
    }
}
