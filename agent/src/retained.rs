//! Measures what namespaces with a disk quota hold on this node besides the volumes in use: copies,
//! and deleted, replaced and unused volumes. It lists the disk, so no operation has to keep count.

use crate::node::RetainedVersion;
use std::path::Path;

use compact::BTreeMap;
use storage::disk;
use storage::volumes::mark::{Places, Real, State};
use storage::volumes::{self, Data, Owner};

use crate::boxed;
use crate::calls::Core;
use crate::error::ApiError;
use crate::node::command::ReportRetained;
use crate::node::{Cluster, Error, LocalPods, Reservations, Volumes};

/// The retained directories with their namespaces.
fn directories(state: &Path, reserved: &Reservations) -> Vec<(String, RetainedVersion)> {
    let mut found = Vec::new();
    let mut homes = volumes::list(state);
    // The agent deletes the source of a move by itself, and a drain must not use up a quota.
    homes.retain(|data| !matches!(data.mark.state, State::MovedOn { .. }));
    let kept = volumes::list_retained(state).into_iter().map(|data| (data, false));
    for (data, is_home) in homes.into_iter().map(|data| (data, true)).chain(kept) {
        let Data { owner, volumes, mark, dir } = data;
        let in_use = reserved.volumes.get(&owner).filter(|_| is_home);
        let is_mounted = is_home && reserved.mounted.contains(&owner);
        for name in volumes.iter().filter(|name| in_use.is_none_or(|all| !all.contains(name))) {
            found.push((owner.namespace.clone(), (dir.join(name), mark.since_ms, is_mounted)));
        }
    }
    let retired = crate::replicas::retired(state).into_iter();
    found.extend(retired.map(|(owner, dir, since_ms)| (owner.namespace, (dir, since_ms, false))));
    found.retain(|(namespace, _)| reserved.namespaces.contains(namespace));
    found
}

/// Brings this node's report up to date. It gives up only when the agent stops.
pub(crate) async fn measure(core: &Core) {
    let core = core.patient();
    let Ok(sizes) = core.read(|volumes: &Volumes| volumes.retained.sizes.clone()).await else {
        return;
    };
    let mut sizes = sizes.lock_owned().await;
    let read = |volumes: &Volumes, cluster: &Cluster, pods: &LocalPods| {
        (cluster.config.state.clone(), volumes.reservations(cluster, pods))
    };
    let limited = core.read(read).await.ok().filter(|(_, it)| !it.namespaces.is_empty());
    let Some((state, reserved)) = limited else { return };
    let measured = boxed::spawn_blocking(move || {
        let (known, mut bytes) = (std::mem::take(&mut *sizes), BTreeMap::<String, u64>::new());
        for (namespace, version) in directories(&state, &reserved) {
            // A directory that is being deleted or restored fails, and is tried again next time.
            let size = known.get(&version).copied().or_else(|| disk::used_bytes(&version.0).ok());
            let Some(size) = size else { continue };
            *bytes.entry(namespace).or_default() += size;
            sizes.insert(version, size);
        }
        (sizes, bytes)
    });
    if let Ok((_turn, bytes)) = measured.await {
        let _ = core.command(ReportRetained { bytes }).await;
    }
}

/// Refuses an operation that leaves a copy behind, while the namespace is over its disk quota.
/// Returns the free part of the quota.
pub(crate) async fn check(core: &Core, owner: &Owner) -> Result<u64, ApiError> {
    measure(core).await;
    let owner = owner.clone();
    let checked = core.read(move |cluster: &Cluster| {
        cluster.sched.check_retained_quota(&owner).map_err(Error::from)?;
        Ok(cluster.sched.disk_account(&owner.namespace).map_or(u64::MAX, |it| it.free_bytes()))
    });
    checked.await?
}

/// As [`check`], but a schedule goes on once each new copy displaces one of `keep` old ones.
pub(crate) async fn check_copy(
    core: &Core,
    owner: &Owner,
    places: Places,
    keep: u32,
) -> Result<(), ApiError> {
    let Err(refusal) = check(core, owner).await else { return Ok(()) };
    let mut copies = crate::boxed::blocking(move || places.all_retained(&Real)).await?;
    copies.retain(|(_, mark)| matches!(mark.state, State::Copy { .. }));
    if copies.len() < keep as usize { Err(refusal) } else { Ok(()) }
}
