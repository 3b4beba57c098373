//! Which disk each volume is on, and the room that is left on each. The disks themselves are
//! watched by [`crate::pools`].

use std::io;
use std::path::Path;
use std::sync::Arc;

use client::types::Pool;
use compact::BTreeMap;
use sched::NodeRecord;
use sched::spec::Demand;
use sched::volume::DEFAULT_POOL;
use storage::disk;
use storage::pools;
use storage::reserve;
use storage::volumes::Owner;
use storage::volumes::mark::Places;

use super::Volumes;
use crate::node::Cluster;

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

/// The node's state disk and pools, with the volumes on them.
pub(crate) struct Disks<'a> {
    volumes: &'a Volumes,
    cluster: &'a Cluster,
    state: &'a Path,
}

impl Volumes {
    pub(crate) fn disks<'a>(&'a self, cluster: &'a Cluster) -> Disks<'a> {
        Disks { volumes: self, cluster, state: &cluster.config.state }
    }
}

pub(crate) fn list_pools(volumes: &Volumes, cluster: &Cluster) -> Vec<Pool> {
    volumes.disks(cluster).list()
}

impl Disks<'_> {
    fn pool_of(&self, owner: &Owner) -> Option<&Pool> {
        self.volumes
            .pools
            .first_key_value()
            .and_then(|_| self.volumes.pools.get(&pools::pool_of(self.state, owner)?))
    }

    /// The room for new volumes, by pool and for the state disk: each disk minus its reserve, the
    /// sizes of limited volumes and the use of unlimited ones.
    pub(in crate::node) fn available_bytes(&self) -> BTreeMap<Option<String>, u64> {
        let state = self.state;
        let sizes = self
            .volumes
            .pools
            .values()
            .map(|it| (Some(it.id.clone()), if it.is_usable() { it.bytes } else { 0 }));
        let sizes = sizes.chain(disk::file_system(state).map(|disk| (None, disk.bytes)));
        let mut room = BTreeMap::from_iter(
            sizes.map(|(id, bytes)| (id, bytes.saturating_sub(imagefs::Limits::reserve_of(bytes)))),
        );
        let directories = self.volumes.files.iter().map(|(hash, local)| {
            let unlimited = self.volumes.unlimited_bytes.get(hash).copied().unwrap_or(0);
            (
                self.pool_of(local.owner()).map(|it| it.id.clone()),
                local.bytes().saturating_add(unlimited),
            )
        });
        let copies =
            self.cluster.nodes.get(self.cluster.name()).into_iter().flat_map(|own| &own.replicas);
        let copies = copies.map(|(set, it)| (pools::pool_of_copy(state, *set), it.size_bytes));
        for (id, bytes) in directories.chain(copies) {
            room.entry(id).and_modify(|room| *room = room.saturating_sub(bytes));
        }
        // Without quotas, volumes may have taken more than their sizes.
        for pool in self.volumes.pools.values() {
            let has_inodes = imagefs::Inodes::new(pool.inodes, pool.free_inodes).lacking() == 0;
            let free_bytes = if has_inodes { pool.free_bytes } else { 0 };
            room.entry(Some(pool.id.clone())).and_modify(|room| *room = free_bytes.min(*room));
        }
        // A pod with a new volume would be refused here, and yet be bound to this node.
        if reserve::check(state, 0).is_err_and(|shortage| !shortage.room.in_memory) {
            room.insert(None, 0);
        }
        room
    }

    /// The pool with the most room for a new volume of a class; `None` for the state disk.
    pub(crate) fn choose_pool(&self, class: Option<&str>) -> Result<Option<String>, PoolError> {
        let is_own = |class: &&str| {
            self.has_pool(class)
                || self.cluster.config.capacity.disk_class.as_deref() == Some(class)
        };
        let (class, room) = (class.filter(is_own).unwrap_or(DEFAULT_POOL), self.available_bytes());
        let of_class = self.volumes.pools.values().filter(|pool| pool.class == class);
        match of_class.max_by_key(|it| (it.is_usable(), room.get(&Some(it.id.clone())))) {
            Some(pool) if !pool.is_usable() => Err(PoolError::Offline(pool.id.clone())),
            pool => Ok(pool.map(|it| it.id.clone())),
        }
    }

    pub(super) fn has_pool(&self, class: &str) -> bool {
        self.volumes.pools.values().any(|pool| pool.class == class)
    }

    /// Chooses the disk for new files of an owner, unless it has a directory already.
    pub(super) fn assign(&self, owner: &Owner, class: Option<&str>) -> Result<(), PoolError> {
        if self.volumes.pools.is_empty() || self.has_directory(owner) {
            return self.check_pool(owner);
        }
        Ok(pools::assign(self.state, owner, self.choose_pool(class)?.as_deref())?)
    }

    /// The same for a transfer or a restore, which stays beside the owner's retained copies.
    pub(in crate::node) fn assign_again(&self, owner: &Owner) -> Result<(), PoolError> {
        let class =
            self.cluster.sched.volumes_of(owner).into_iter().flatten().find_map(|it| it.class);
        let suits =
            |it: &Pool| it.is_usable() && class.as_ref().is_none_or(|class| *class == it.class);
        if self.pool_of(owner).is_some_and(suits) {
            return Ok(());
        }
        self.assign(owner, class.as_deref())
    }

    /// Puts a new named volume where the local one is that it adopts.
    pub(super) fn assign_beside(&self, owner: &Owner, other: &Owner) -> Result<(), PoolError> {
        if !self.has_directory(owner) {
            pools::assign(self.state, owner, self.pool_of(other).map(|it| &*it.id))?;
        }
        Ok(())
    }

    pub(super) fn has_directory(&self, owner: &Owner) -> bool {
        self.volumes.files.contains_key(&owner.hash())
            || self.volumes.moves.is_busy(owner)
            || self.pool_of(owner).is_some_and(|it| it.state == Pool::STALLED)
            || pools::read(self.state, owner, |state, it| Places::of(state, it).home().is_dir())
                != Some(false)
    }

    pub(super) fn check_pool(&self, owner: &Owner) -> Result<(), PoolError> {
        let unusable = self.pool_of(owner).filter(|pool| !pool.is_usable());
        unusable.map_or(Ok(()), |pool| Err(PoolError::Offline(pool.id.clone())))
    }

    /// Checks the pools of a pod's volumes, and chooses one for new local ones.
    pub(super) fn claim_pools(&self, claim: &sched::Claim) -> Result<(), PoolError> {
        claim.spec.disk_volumes().try_for_each(|(owner, _)| self.check_pool(&owner))?;
        let class = claim.spec.local_class();
        let mut local = claim.spec.volumes.iter().filter(|volume| volume.is_local());
        if local.any(|volume| volume.class.is_some() && volume.class.as_deref() != class) {
            return Err(PoolError::SeveralClasses);
        }
        if claim.spec.has_data() { self.assign(&Owner::of(&claim.record), class) } else { Ok(()) }
    }

    /// The volumes that wait for a pool because it is offline.
    fn waiting_for(&self, id: &str) -> Vec<Owner> {
        let sched = &self.cluster.sched;
        let is_missing = |owner: &Owner| match sched.volume_record(owner) {
            Some(it) => {
                !it.deleted
                    && !it.kind().is_mounted()
                    && sched.holder(owner).is_none_or(|it| it == self.volumes.node)
            }
            None => sched.binding(owner, &self.volumes.node).is_some(),
        };
        let offline =
            self.volumes.pools.get(id).into_iter().filter(|pool| pool.state == Pool::OFFLINE);
        offline.flat_map(|_| pools::owners(self.state, id)).filter(is_missing).collect()
    }

    pub(super) fn volumes_on(&self, id: &str) -> Vec<String> {
        let (state, waiting) = (self.state, self.waiting_for(id));
        let live = self.volumes.files.values().filter(|it| !it.has_moved()).map(|it| it.owner());
        let live = live.filter(|owner| pools::pool_of(state, owner).as_deref() == Some(id));
        let replicated = self.cluster.sched.named_volumes().filter(|(_, it)| {
            it.is_replicated() && pools::pool_of_copy(state, it.replica_set).as_deref() == Some(id)
        });
        live.chain(&waiting).chain(replicated.map(|it| it.0)).map(Owner::to_string).collect()
    }

    fn list(&self) -> Vec<Pool> {
        let room = self.available_bytes();
        let complete = |pool: &Pool| Pool {
            available_bytes: room.get(&Some(pool.id.clone())).copied().unwrap_or(0),
            volumes: self.volumes_on(&pool.id),
            ..pool.clone()
        };
        self.volumes.pools.values().map(complete).collect()
    }

    /// Needs the record's `features`.
    pub(super) fn describe(&self, record: &mut NodeRecord) {
        let room = self.available_bytes();
        record.volume_bytes = room.get(&None).copied();
        (record.pool_bytes, record.offline_volumes) = Default::default();
        for Pool { id, class, .. } in self.volumes.pools.values() {
            Arc::make_mut(&mut record.features)
                .insert(Demand::DiskClass(class.clone()).feature(), 1);
            let most = record.pool_bytes.entry(class.clone()).or_default();
            *most = room.get(&Some(id.clone())).copied().unwrap_or(0).max(*most);
            record.offline_volumes.extend(self.waiting_for(id).iter().map(Owner::hash));
        }
        record.offline_volumes.truncate(OFFLINE_VOLUMES_MAX);
    }
}
