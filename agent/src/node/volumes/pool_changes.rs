//! What happens to volumes, pods and the node's conditions when a pool comes, changes or goes.

use client::types::Pool;
use events::{Condition, ConditionReason};
use storage::pools::{self, Contents};
use storage::volumes::{Owner, slots};

use super::{PoolError, Volumes, users};
use crate::node::pods::mount_broken;
use crate::node::{Cluster, LocalPods, Outbox};

const REASONS: [ConditionReason; 3] =
    [ConditionReason::PoolOffline, ConditionReason::PoolDegraded, ConditionReason::PoolFilling];

/// Announces the volumes of a pool. Returns those that were replaced meanwhile.
pub(in crate::node) fn attach_pool(
    volumes: &mut Volumes,
    pool: Pool,
    Contents { homes, others }: Contents,
    cluster: &Cluster,
    out: &mut Outbox,
) -> Result<Vec<Owner>, PoolError> {
    let (state, id) = (&cluster.config.state, &pool.id);
    if let Some(data) = homes.iter().find(|data| volumes.moves.is_busy(&data.owner)) {
        return Err(PoolError::Busy(data.owner.clone()));
    }
    let is_elsewhere = |owner: &Owner| {
        pools::pool_of(state, owner).as_ref() != Some(id)
            && (volumes.disks(cluster).has_directory(owner)
                || volumes.moves.is_arriving(owner)
                || volumes.disks(cluster).check_pool(owner).is_err())
    };
    let (replaced, current): (Vec<_>, Vec<_>) = homes.into_iter().partition(|it| {
        is_elsewhere(&it.owner) || it.mark.epoch < cluster.sched.signed_epoch(&it.owner)
    });
    let others = others
        .iter()
        .chain(replaced.iter().map(|it| &it.owner))
        .filter(|owner| !is_elsewhere(owner));
    let own = Vec::from_iter(current.iter().map(|data| &data.owner).chain(others));
    own.iter().try_for_each(|owner| pools::assign(state, owner, Some(id)))?;
    for gone in pools::owners(state, id)
        .iter()
        .filter(|owner| !own.contains(owner) && !volumes.moves.is_busy(owner))
    {
        pools::assign(state, gone, None)?;
    }
    pools::set_root(state, id, Some(pool.path.as_ref()))?;
    volumes.files.extend(slots::found(current.into_iter().map(|data| (data.owner, data.mark))));
    volumes.pools.insert(id.clone(), pool);
    out.replace_conditions(&REASONS, pool_conditions(volumes, out));
    Ok(replaced.into_iter().map(|data| data.owner).collect())
}

/// Takes the result of a check.
pub(in crate::node) fn report_pool(
    volumes: &mut Volumes,
    pool: Pool,
    cluster: &Cluster,
    pods: &mut LocalPods,
    out: &mut Outbox,
) {
    let before = pool_conditions(volumes, out).len();
    let old = volumes.pools.insert(pool.id.clone(), pool.clone()).unwrap_or_default();
    let has_changed = (&old.state, &old.error, old.free_bytes.checked_ilog2(), old.bytes >> 30)
        != (&pool.state, &pool.error, pool.free_bytes.checked_ilog2(), pool.bytes >> 30);
    if has_changed && pool.state == Pool::OFFLINE {
        detach_pool(volumes, &pool.id, cluster, pods, out);
    }
    let conditions = pool_conditions(volumes, out);
    if has_changed || conditions.len() != before || old.path.is_empty() {
        out.replace_conditions(&REASONS, conditions);
    }
}

/// Stops announcing a pool's volumes, and ends their pods.
fn detach_pool(
    volumes: &mut Volumes,
    id: &str,
    cluster: &Cluster,
    pods: &mut LocalPods,
    out: &mut Outbox,
) {
    // If the link stays, the pool's marker still keeps pods from an empty mount point.
    let _ = pools::set_root(&cluster.config.state, id, None);
    for owner in pools::owners(&cluster.config.state, id) {
        volumes.files.remove(&owner.hash());
        volumes.on_disk.remove(&owner.hash());
        for claim in Vec::from_iter(users(&owner, pods).map(|(claim, _)| claim.clone())) {
            mount_broken(pods, &claim, PoolError::Offline(id.into()).to_string(), out);
        }
    }
}

pub(in crate::node) fn forget_pool(
    volumes: &mut Volumes,
    id: &str,
    force: bool,
    cluster: &Cluster,
    pods: &mut LocalPods,
    out: &mut Outbox,
) -> Result<(), PoolError> {
    let names = volumes.disks(cluster).volumes_on(id);
    if !force && !names.is_empty() {
        return Err(PoolError::InUse(names.join(", ")));
    }
    if let Some(owner) =
        pools::owners(&cluster.config.state, id).into_iter().find(|it| volumes.moves.is_busy(it))
    {
        return Err(PoolError::Busy(owner));
    }
    detach_pool(volumes, id, cluster, pods, out);
    pools::forget(&cluster.config.state, id)?;
    volumes.pools.remove(id);
    out.replace_conditions(&REASONS, pool_conditions(volumes, out));
    Ok(())
}

fn pool_conditions(volumes: &Volumes, out: &Outbox) -> Vec<Condition> {
    let name = |pool: &Pool| format!("pool {} ({})", pool.id, pool.class);
    let names = |is_meant: &dyn Fn(&&Pool) -> bool| {
        volumes.pools.values().filter(is_meant).map(name).reduce(|all, next| all + ", " + &next)
    };
    let part = if out.has_condition(ConditionReason::PoolFilling) { 8 } else { 10 };
    let of_inodes = names(&|it| it.free_inodes < it.inodes / part);
    let filling = names(&|it| it.free_bytes < it.bytes / part)
        .into_iter()
        .chain(of_inodes.map(|pools| format!("the table of inodes of {pools}")))
        .map(|pools| Condition::PoolFilling { pools });
    let degraded = names(&|it| it.is_usable() && it.state != Pool::ONLINE)
        .map(|pools| Condition::PoolDegraded { pools });
    let failed = volumes.pools.values().filter(|pool| !pool.error.is_empty());
    let failed = failed.map(|it| format!("{} is {}: {}", name(it), it.state, it.error));
    failed.map(|error| Condition::PoolOffline { error }).chain(degraded).chain(filling).collect()
}
