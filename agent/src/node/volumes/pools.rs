//! Which disk each volume is on, and the room that is left on each. The disks themselves are
//! watched by [`crate::pools`].

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use client::types::Pool;
use events::{Condition, ConditionReason};
use sched::NodeRecord;
use sched::spec::Demand;
use sched::volume::DEFAULT_POOL;
use storage::disk;
use storage::pools::{self, Contents};
use storage::volumes::mark::Places;
use storage::volumes::{Owner, slots};

use super::{Volumes, users};
use crate::node::{Cluster, LocalPods, Outbox};

const REASONS: [ConditionReason; 3] =
    [ConditionReason::PoolOffline, ConditionReason::PoolDegraded, ConditionReason::PoolFilling];
/// Further volumes of offline pools are reported as lost; the node's record is bounded.
const OFFLINE_VOLUMES_MAX: usize = 500;

#[derive(Debug, thiserror::Error)]
pub(crate) enum PoolError {
    #[error("pool {0} is offline; see `quelea node pool ls`")]
    Offline(String),
    #[error(
        "the local volumes of a replica share one disk; give them one class, or make one a named volume"
    )]
    SeveralClasses,
    #[error("it waits for an operation on {} to end", .0.subject())]
    Busy(Owner),
    #[error(
        "the pool has the volumes {0}; move or delete them, or pass --force to stop their pods"
    )]
    InUse(String),
    #[error("cannot record a pool's volumes on the state disk: {0}")]
    Io(#[from] io::Error),
}

/// The node's pools before their first check.
pub(super) fn known(state: &Path) -> BTreeMap<String, Pool> {
    let describe = |(id, record): (String, pools::Record)| {
        let room = disk::file_system(&pools::online_path(state, &id));
        let state = if room.is_ok() { Pool::ONLINE } else { Pool::OFFLINE }.into();
        let disk::Room { bytes, free_bytes, .. } = room.unwrap_or_default();
        (id.clone(), Pool { id, class: record.class, state, bytes, free_bytes, ..Pool::default() })
    };
    pools::list(state).into_iter().map(describe).collect()
}

impl Volumes {
    fn pool_of(&self, owner: &Owner, cluster: &Cluster) -> Option<&Pool> {
        self.pools
            .first_key_value()
            .and_then(|_| self.pools.get(&pools::pool_of(&cluster.config.state, owner)?))
    }

    /// The room for new volumes, by pool and for the state disk: each disk minus its reserve, the
    /// sizes of limited volumes and the use of unlimited ones.
    pub(in crate::node) fn available_bytes(
        &self,
        cluster: &Cluster,
    ) -> BTreeMap<Option<String>, u64> {
        let state = &cluster.config.state;
        let sizes = self
            .pools
            .values()
            .map(|it| (Some(it.id.clone()), if it.is_usable() { it.bytes } else { 0 }));
        let sizes = sizes.chain(disk::file_system(state).map(|disk| (None, disk.bytes)));
        let mut room = BTreeMap::from_iter(
            sizes.map(|(id, bytes)| (id, bytes.saturating_sub(imagefs::Limits::reserve_of(bytes)))),
        );
        let directories = self.files.iter().map(|(hash, local)| {
            let unlimited = self.unlimited_bytes.get(hash).copied().unwrap_or(0);
            (
                self.pool_of(local.owner(), cluster).map(|it| it.id.clone()),
                local.bytes().saturating_add(unlimited),
            )
        });
        let copies = cluster.nodes.get(cluster.name()).into_iter().flat_map(|own| &own.replicas);
        let copies = copies.map(|(set, it)| (pools::pool_of_copy(state, *set), it.size_bytes));
        for (id, bytes) in directories.chain(copies) {
            room.entry(id).and_modify(|room| *room = room.saturating_sub(bytes));
        }
        // Without quotas, volumes may have taken more than their sizes.
        for pool in self.pools.values() {
            room.entry(Some(pool.id.clone())).and_modify(|room| *room = pool.free_bytes.min(*room));
        }
        room
    }

    /// The pool with the most room for a new volume of a class; `None` for the state disk.
    pub(crate) fn choose_pool(
        &self,
        class: Option<&str>,
        cluster: &Cluster,
    ) -> Result<Option<String>, PoolError> {
        let is_own = |class: &&str| {
            self.has_pool(class) || cluster.config.capacity.disk_class.as_deref() == Some(class)
        };
        let (class, room) =
            (class.filter(is_own).unwrap_or(DEFAULT_POOL), self.available_bytes(cluster));
        let of_class = self.pools.values().filter(|pool| pool.class == class);
        match of_class.max_by_key(|it| (it.is_usable(), room.get(&Some(it.id.clone())))) {
            Some(pool) if !pool.is_usable() => Err(PoolError::Offline(pool.id.clone())),
            pool => Ok(pool.map(|it| it.id.clone())),
        }
    }

    pub(super) fn has_pool(&self, class: &str) -> bool {
        self.pools.values().any(|pool| pool.class == class)
    }

    /// Chooses the disk for new files of an owner, unless it has a directory already.
    pub(super) fn assign(
        &self,
        owner: &Owner,
        class: Option<&str>,
        cluster: &Cluster,
    ) -> Result<(), PoolError> {
        if self.pools.is_empty() || self.has_directory(owner, cluster) {
            return self.check_pool(owner, cluster);
        }
        Ok(pools::assign(
            &cluster.config.state,
            owner,
            self.choose_pool(class, cluster)?.as_deref(),
        )?)
    }

    /// The same for a transfer or a restore, which stays beside the owner's retained copies.
    pub(in crate::node) fn assign_again(
        &self,
        owner: &Owner,
        cluster: &Cluster,
    ) -> Result<(), PoolError> {
        let class = cluster.sched.volumes_of(owner).into_iter().flatten().find_map(|it| it.class);
        let suits =
            |it: &Pool| it.is_usable() && class.as_ref().is_none_or(|class| *class == it.class);
        if self.pool_of(owner, cluster).is_some_and(suits) {
            return Ok(());
        }
        self.assign(owner, class.as_deref(), cluster)
    }

    /// Puts a new named volume where the local one is that it adopts.
    pub(super) fn assign_beside(
        &self,
        owner: &Owner,
        other: &Owner,
        cluster: &Cluster,
    ) -> Result<(), PoolError> {
        if !self.has_directory(owner, cluster) {
            pools::assign(
                &cluster.config.state,
                owner,
                self.pool_of(other, cluster).map(|it| &*it.id),
            )?;
        }
        Ok(())
    }

    fn has_directory(&self, owner: &Owner, cluster: &Cluster) -> bool {
        self.files.contains_key(&owner.hash())
            || self.moves.is_busy(owner)
            || self.pool_of(owner, cluster).is_some_and(|it| it.state == Pool::STALLED)
            || Places::of(&cluster.config.state, owner).home().is_dir()
    }

    pub(super) fn check_pool(&self, owner: &Owner, cluster: &Cluster) -> Result<(), PoolError> {
        let unusable = self.pool_of(owner, cluster).filter(|pool| !pool.is_usable());
        unusable.map_or(Ok(()), |pool| Err(PoolError::Offline(pool.id.clone())))
    }

    /// Checks the pools of a pod's volumes, and chooses one for new local ones.
    pub(super) fn claim_pools(
        &self,
        claim: &sched::Claim,
        cluster: &Cluster,
    ) -> Result<(), PoolError> {
        claim.spec.disk_volumes().try_for_each(|(owner, _)| self.check_pool(&owner, cluster))?;
        let class = claim.spec.local_class();
        let mut local = claim.spec.volumes.iter().filter(|volume| volume.is_local());
        if local.any(|volume| volume.class.is_some() && volume.class.as_deref() != class) {
            return Err(PoolError::SeveralClasses);
        }
        if claim.spec.has_data() {
            self.assign(&Owner::of(&claim.record), class, cluster)
        } else {
            Ok(())
        }
    }

    /// Announces the volumes of a pool. Returns those that were replaced meanwhile.
    pub(in crate::node) fn attach_pool(
        &mut self,
        pool: Pool,
        Contents { homes, others }: Contents,
        cluster: &Cluster,
        out: &mut Outbox,
    ) -> Result<Vec<Owner>, PoolError> {
        let (state, id) = (&cluster.config.state, &pool.id);
        if let Some(data) = homes.iter().find(|data| self.moves.is_busy(&data.owner)) {
            return Err(PoolError::Busy(data.owner.clone()));
        }
        let is_elsewhere = |owner: &Owner| {
            pools::pool_of(state, owner).as_ref() != Some(id)
                && (self.has_directory(owner, cluster)
                    || self.moves.is_arriving(owner)
                    || self.check_pool(owner, cluster).is_err())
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
            .filter(|owner| !own.contains(owner) && !self.moves.is_busy(owner))
        {
            pools::assign(state, gone, None)?;
        }
        pools::set_root(state, id, Some(pool.path.as_ref()))?;
        self.files.extend(slots::found(current.into_iter().map(|data| (data.owner, data.mark))));
        self.pools.insert(id.clone(), pool);
        out.replace_conditions(&REASONS, self.pool_conditions(out));
        Ok(replaced.into_iter().map(|data| data.owner).collect())
    }

    /// Takes the result of a check.
    pub(in crate::node) fn report_pool(
        &mut self,
        pool: Pool,
        cluster: &Cluster,
        pods: &mut LocalPods,
        out: &mut Outbox,
    ) {
        let before = self.pool_conditions(out).len();
        let old = self.pools.insert(pool.id.clone(), pool.clone()).unwrap_or_default();
        let has_changed = (&old.state, &old.error, old.free_bytes.checked_ilog2(), old.bytes >> 30)
            != (&pool.state, &pool.error, pool.free_bytes.checked_ilog2(), pool.bytes >> 30);
        if has_changed && pool.state == Pool::OFFLINE {
            self.detach_pool(&pool.id, cluster, pods, out);
        }
        let conditions = self.pool_conditions(out);
        if has_changed || conditions.len() != before || old.path.is_empty() {
            out.replace_conditions(&REASONS, conditions);
        }
    }

    /// Stops announcing a pool's volumes, and ends their pods.
    fn detach_pool(&mut self, id: &str, cluster: &Cluster, pods: &mut LocalPods, out: &mut Outbox) {
        // If the link stays, the pool's marker still keeps pods from an empty mount point.
        let _ = pools::set_root(&cluster.config.state, id, None);
        for owner in pools::owners(&cluster.config.state, id) {
            self.files.remove(&owner.hash());
            self.on_disk.remove(&owner.hash());
            for claim in Vec::from_iter(users(&owner, pods).map(|(claim, _)| claim.clone())) {
                pods.mount_broken(&claim, PoolError::Offline(id.into()).to_string(), out);
            }
        }
    }

    pub(in crate::node) fn forget_pool(
        &mut self,
        id: &str,
        force: bool,
        cluster: &Cluster,
        pods: &mut LocalPods,
        out: &mut Outbox,
    ) -> Result<(), PoolError> {
        let volumes = self.volumes_on(id, cluster);
        if !force && !volumes.is_empty() {
            return Err(PoolError::InUse(volumes.join(", ")));
        }
        if let Some(owner) =
            pools::owners(&cluster.config.state, id).into_iter().find(|it| self.moves.is_busy(it))
        {
            return Err(PoolError::Busy(owner));
        }
        self.detach_pool(id, cluster, pods, out);
        pools::forget(&cluster.config.state, id)?;
        self.pools.remove(id);
        out.replace_conditions(&REASONS, self.pool_conditions(out));
        Ok(())
    }

    fn pool_conditions(&self, out: &Outbox) -> Vec<Condition> {
        let name = |pool: &Pool| format!("pool {} ({})", pool.id, pool.class);
        let names = |is_meant: &dyn Fn(&&Pool) -> bool| {
            self.pools.values().filter(is_meant).map(name).reduce(|all, next| all + ", " + &next)
        };
        let part = if out.has_condition(ConditionReason::PoolFilling) { 8 } else { 10 };
        let filling = names(&|it| it.free_bytes < it.bytes / part)
            .map(|pools| Condition::PoolFilling { pools });
        let degraded = names(&|it| it.is_usable() && it.state != Pool::ONLINE)
            .map(|pools| Condition::PoolDegraded { pools });
        let failed = self.pools.values().filter(|pool| !pool.error.is_empty());
        let failed = failed.map(|it| format!("{} is {}: {}", name(it), it.state, it.error));
        failed
            .map(|error| Condition::PoolOffline { error })
            .chain(degraded)
            .chain(filling)
            .collect()
    }

    /// The volumes that wait for a pool because it is offline.
    fn waiting_for(&self, id: &str, cluster: &Cluster) -> Vec<Owner> {
        let sched = &cluster.sched;
        let is_missing = |owner: &Owner| match sched.volume_record(owner) {
            Some(it) => {
                !it.deleted
                    && !it.kind().is_mounted()
                    && sched.holder(owner).is_none_or(|it| it == self.node)
            }
            None => sched.binding(owner, &self.node).is_some(),
        };
        let offline = self.pools.get(id).into_iter().filter(|pool| pool.state == Pool::OFFLINE);
        offline.flat_map(|_| pools::owners(&cluster.config.state, id)).filter(is_missing).collect()
    }

    fn volumes_on(&self, id: &str, cluster: &Cluster) -> Vec<String> {
        let (state, waiting) = (&cluster.config.state, self.waiting_for(id, cluster));
        let live = self.files.values().filter(|it| !it.has_moved()).map(|it| it.owner());
        let live = live.filter(|owner| pools::pool_of(state, owner).as_deref() == Some(id));
        let replicated = cluster.sched.named_volumes().filter(|(_, it)| {
            it.is_replicated() && pools::pool_of_copy(state, it.replica_set).as_deref() == Some(id)
        });
        live.chain(&waiting).chain(replicated.map(|it| it.0)).map(Owner::to_string).collect()
    }

    pub(crate) fn list_pools(&self, cluster: &Cluster) -> Vec<Pool> {
        let room = self.available_bytes(cluster);
        let complete = |pool: &Pool| Pool {
            available_bytes: room.get(&Some(pool.id.clone())).copied().unwrap_or(0),
            volumes: self.volumes_on(&pool.id, cluster),
            ..pool.clone()
        };
        self.pools.values().map(complete).collect()
    }

    /// Needs the record's `features`.
    pub(super) fn describe_disks(&self, cluster: &Cluster, record: &mut NodeRecord) {
        let room = self.available_bytes(cluster);
        record.volume_bytes = room.get(&None).copied();
        (record.pool_bytes, record.offline_volumes) = Default::default();
        for Pool { id, class, .. } in self.pools.values() {
            Arc::make_mut(&mut record.features)
                .insert(Demand::DiskClass(class.clone()).feature(), 1);
            let most = record.pool_bytes.entry(class.clone()).or_default();
            *most = room.get(&Some(id.clone())).copied().unwrap_or(0).max(*most);
            record.offline_volumes.extend(self.waiting_for(id, cluster).iter().map(Owner::hash));
        }
        record.offline_volumes.truncate(OFFLINE_VOLUMES_MAX);
    }
}
