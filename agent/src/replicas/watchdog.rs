//! Fails a volume over when its primary's disk hangs. It has a thread of its own, because that of
//! the membership may be waiting for the same disk.
//!
//! A pod that waits for a disk cannot be killed, so only the loss of its node frees its place. The
//! node therefore falls silent until the disk answers. The voters decide as after any other loss.

use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::thread;
use std::time::Duration;

use drbd::Stack;
use replication::Resource;
use sched::Owner;

use super::{Host, STACK_BYTES};
use crate::node::Cluster;

const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// More than the 30 s after which the kernel resets a disk, and a mirror goes on without it.
const STALL_TIME: Duration = Duration::from_secs(40);

/// Watches a copy until the result is dropped.
pub(super) fn start(host: &Host, volume: Owner, mut stack: Stack) -> SyncSender<()> {
    let ((guard, end), core, runtime) =
        (mpsc::sync_channel(0), host.core.clone(), host.runtime.clone());
    let watch = move || {
        while end.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            let Some(disk) = stack.activity().into_iter().find(|it| it.stalls_for(STALL_TIME))
            else {
                continue;
            };
            let resource = stack.observe().ok().and_then(|device| device.resource);
            if resource.is_some_and(can_fail_over) {
                let core = core.clone();
                runtime.spawn(async move {
                    core.read(move |_: &Cluster| disk.wait_for_progress()).await.is_ok()
                });
                // This closes the connection, and then waits for the disk, as a log may do.
                let _ = stack.disconnect();
                tracing::warn!(%volume, "the state disk has hung, so this node has left the volume to its other copy");
            }
        }
    };
    let thread = thread::Builder::new().name("replica-watch".into()).stack_size(STACK_BYTES);
    if let Err(error) = thread.spawn(watch) {
        tracing::warn!(%error, "cannot watch the disk of a replicated volume");
    }
    guard
}

/// A frozen primary cannot store its vote, so its peer goes on without it.
fn can_fail_over(resource: Resource) -> bool {
    resource.is_primary && (resource.is_in_sync() || resource.is_frozen)
}
