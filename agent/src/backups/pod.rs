//! The pod in which restic runs. It is a signed daemon that requires a node label, so it starts
//! when this node sets that label and stops when the label goes. Each task gets a new pod with its
//! own mounts.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use containers::pod::Bind;
use pods::plan::TaskMounts;
use tokio::sync::OwnedMutexGuard;

use super::{BackupError, cache_dir};
use crate::calls::Core;
use crate::node::backups::{self, BackupPod};
use crate::node::command::SetBackupTask;
use crate::state::ServerState;

const POLL: Duration = Duration::from_millis(50);
/// The time for the last task's pod to end, even beside a silent storage server.
const END_TIMEOUT: Duration = Duration::from_secs(45);
/// The time for the scheduler to admit a pod.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(20);
/// The time for an admitted pod to run, which includes pulling its image.
const START_TIMEOUT: Duration = Duration::from_secs(300);

/// Gives the pod to one task at a time.
#[derive(Default)]
pub(crate) struct Turns {
    turn: Arc<tokio::sync::Mutex<()>>,
    current: Mutex<Weak<Pod>>,
    /// The volumes for which a command has waited so long that their backup has to make way.
    pub(crate) awaited: tokio::sync::Mutex<compact::BTreeSet<sched::Owner>>,
}

impl Turns {
    pub(super) async fn wait(&self) -> OwnedMutexGuard<()> {
        self.turn.clone().lock_owned().await
    }

    /// The running pod, if it has all these mounts.
    fn running_with(&self, TaskMounts { binds, network, .. }: &TaskMounts) -> Option<Arc<Pod>> {
        let pod = self.current.lock().unwrap_or_else(PoisonError::into_inner).upgrade();
        pod.filter(|pod| network.is_none() && binds.iter().all(|b| pod.mounts.binds.contains(b)))
    }
}

/// A running pod. It stops when this is dropped.
pub(super) struct Pod {
    core: Core,
    mounts: TaskMounts,
    turn: Option<OwnedMutexGuard<()>>,
}

/// A mount in which the pod sees the owners that are stored on the disk.
pub(super) fn bind(source: PathBuf, target: String, read_only: bool) -> Bind {
    Bind { source, subpath: None, target, read_only, idmap: true, managed: false }
}

impl Pod {
    /// Returns a pod with these mounts. A task that only reads the repository shares the pod of a
    /// backup, and so does not wait for its end.
    pub(super) async fn with(
        shared: &ServerState,
        mounts: TaskMounts,
    ) -> Result<Arc<Self>, BackupError> {
        let mut waiting = std::pin::pin!(shared.backups.wait());
        let turn = loop {
            if let Some(pod) = shared.backups.running_with(&mounts) {
                return Ok(pod);
            }
            if let Ok(turn) = tokio::time::timeout(4 * POLL, &mut waiting).await {
                break turn;
            }
        };
        // Only now: while backups are disabled, the schedule deletes it between two turns.
        let cache = std::fs::create_dir_all(cache_dir(&shared.state));
        cache.map_err(BackupError::io("create restic's cache"))?;
        let pod = Arc::new(Self { core: shared.core.patient(), mounts, turn: Some(turn) });
        pod.start(&shared.name).await?;
        *shared.backups.current.lock().unwrap_or_else(PoisonError::into_inner) =
            Arc::downgrade(&pod);
        Ok(pod)
    }

    async fn start(&self, node: &str) -> Result<(), BackupError> {
        let began = Instant::now();
        let failed =
            |reason: &str| BackupError::PodNotStarted { node: node.into(), reason: reason.into() };
        while !self.core.command(SetBackupTask { mounts: Some(self.mounts.clone()) }).await? {
            if began.elapsed() > END_TIMEOUT {
                return Err(failed("the previous one has not ended"));
            }
            tokio::time::sleep(POLL).await;
        }
        let began = Instant::now();
        loop {
            match self.core.read(backups::pod).await? {
                BackupPod::Running => return Ok(()),
                BackupPod::Absent if began.elapsed() > ADMISSION_TIMEOUT => {
                    return Err(failed(
                        "the node is drained or full, or the app was stopped or deleted (`quelea \
                         backup enable` deploys it)",
                    ));
                }
                BackupPod::NotRunning { reason, has_failed }
                    if has_failed || began.elapsed() > START_TIMEOUT =>
                {
                    return Err(failed(&reason));
                }
                _ => tokio::time::sleep(POLL).await,
            }
        }
    }
}

impl Drop for Pod {
    fn drop(&mut self) {
        let (core, turn) = (self.core.clone(), self.turn.take());
        // Without a runtime the agent is stopping, and the next one starts without the label.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        runtime.spawn(async move {
            let _ = core.command(SetBackupTask { mounts: None }).await;
            drop(turn);
        });
    }
}
