//! Disk quotas: all that a namespace holds on the nodes' disks, and whether it may take more.
//!
//! The [`Ledger`] holds pods back by the sizes of volumes and layers. Everything else that counts
//! here only refuses growth. So an old copy never keeps a database from starting again.

use compact::BTreeMap;

use super::Sched;
use crate::quota::ledger::Ledger;
use crate::spec::{Kind, Log, Spec, Volume, VolumeKind};
use crate::status::daemon_nodes;
use crate::volume::{NewVolume, Owner, VolumeError};

/// No writable layer is limited to less: a program needs its PID file and its temporary files.
const LAYER_BYTES_MIN: u64 = 8 << 20;

/// A namespace's disk space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskAccount {
    /// `u64::MAX` without a quota.
    pub limit_bytes: u64,
    /// The sizes of volumes with their second copies, of scratch volumes, of writable layers that
    /// have a `disk`, and of logs beyond the default; and `retained_bytes`.
    pub used_bytes: u64,
    /// What live nodes measure of copies, and of deleted, replaced and unused volumes.
    pub retained_bytes: u64,
    /// The part of `used_bytes` that the ledger counts.
    scheduled_bytes: u64,
}

impl DiskAccount {
    #[must_use]
    pub fn free_bytes(&self) -> u64 {
        self.limit_bytes.saturating_sub(self.used_bytes)
    }
}

fn sum(bytes: impl IntoIterator<Item = u64>) -> u64 {
    bytes.into_iter().fold(0, u64::saturating_add)
}

fn with_copies(size_bytes: u64, is_replicated: bool) -> u64 {
    size_bytes.saturating_mul(1 + u64::from(is_replicated))
}

fn scratch_volumes(spec: &Spec) -> impl Iterator<Item = &Volume> {
    spec.volumes.iter().filter(|volume| volume.kind == VolumeKind::Scratch)
}

impl Sched {
    /// The namespaces that have a disk quota.
    pub fn disk_quotas(&self) -> impl Iterator<Item = &str> {
        let all = self.view.catalog.quotas.iter();
        all.filter(|(_, (_, quota))| quota.disk_bytes.is_some()).map(|(name, _)| name.as_str())
    }

    fn disk_limit(&self, namespace: &str) -> Option<u64> {
        self.view.catalog.quotas.get(namespace)?.1.disk_bytes
    }

    /// `None` if the namespace has no disk quota.
    #[must_use]
    pub fn disk_account(&self, namespace: &str) -> Option<DiskAccount> {
        self.disk_limit(namespace)?;
        Some(self.disk_account_with(namespace, &self.compute_ledger(namespace)))
    }

    pub(super) fn disk_account_with(&self, namespace: &str, ledger: &Ledger) -> DiskAccount {
        // A stopped app keeps this part, so that it can always be started again.
        let specs = self.apps_of(namespace).filter_map(|(_, app)| app.spec.as_deref());
        let ephemeral = sum(specs.map(|spec| self.ephemeral_bytes(spec)));
        let replicated = self.view.volumes.of(namespace).filter(|record| record.is_replicated());
        let second_copies = sum(replicated.map(|record| record.size_bytes));
        let nodes = self.view.nodes.values().filter(|node| node.live());
        let reports = nodes.filter_map(|node| node.record.as_ref()?.retained_bytes.get(namespace));
        let (retained_bytes, scheduled_bytes) = (sum(reports.copied()), ledger.reserved.disk_bytes);
        DiskAccount {
            limit_bytes: self.disk_limit(namespace).unwrap_or(u64::MAX),
            used_bytes: sum([scheduled_bytes, ephemeral, second_copies, retained_bytes]),
            retained_bytes,
            scheduled_bytes,
        }
    }

    /// The most pods of a spec at a time.
    fn peak_pods(&self, spec: &Spec) -> u32 {
        match spec.kind {
            Kind::Service => spec.replicas_max(),
            Kind::Daemon => daemon_nodes(&self.view, spec).max(1),
            Kind::Cron => 1,
            Kind::Job => spec.replicas.min(spec.parallelism.unwrap_or(u32::MAX)),
        }
    }

    /// An app's scratch volumes, and its logs beyond the default.
    fn ephemeral_bytes(&self, spec: &Spec) -> u64 {
        let of_log = |log: &Log| log.size_bytes.saturating_mul(log.files.into());
        let containers = spec.containers.peek();
        let logs =
            containers.iter().map(|c| of_log(&c.log).saturating_sub(of_log(&Log::default())));
        let pod = sum(scratch_volumes(spec).map(|volume| volume.size_bytes).chain(logs));
        pod.saturating_mul(self.peak_pods(spec).into())
    }

    /// What a spec adds to the ledger. Data that a replica takes up again is counted already.
    fn scheduled_growth(&self, spec: &Spec, old: Option<&Spec>) -> u64 {
        let total = |spec: &Spec| {
            let layers = sum(spec.containers.peek().iter().filter_map(|c| c.disk_bytes));
            sum([layers, spec.volume_bytes()]).saturating_mul(self.peak_pods(spec).into())
        };
        let has_data = |slot: &u32| {
            let owner = Owner::replica(&spec.namespace, &spec.app, *slot);
            spec.has_data() && self.holders(&owner).next().is_some()
        };
        let added = old.map_or(0, |old| self.peak_pods(old))..self.peak_pods(spec);
        let reused = spec.volume_bytes().saturating_mul(added.filter(has_data).count() as u64);
        total(spec).saturating_sub(sum([old.map_or(0, total), reused]))
    }

    /// Checks that the disk quotas allow what these specs need beyond their stored versions.
    ///
    /// # Errors
    /// The first app that does not fit, unless the ledger would make it wait.
    pub fn check_app_quota(&self, specs: &[&Spec]) -> Result<(), VolumeError> {
        let mut accounts = BTreeMap::new();
        for spec in specs.iter().filter(|spec| self.disk_limit(&spec.namespace).is_some()) {
            let (app, old) = (
                format!("{}/{}", spec.namespace, spec.app),
                self.spec_of(&spec.namespace, &spec.app),
            );
            // Without a size, one counts as a writable layer does. `run-once` makes such volumes.
            let is_new = |volume: &&Volume| old.is_none_or(|old| !old.volumes.contains(volume));
            let unlimited = scratch_volumes(spec).filter(is_new).find(|it| it.size_bytes == 0);
            if let Some(volume) = unlimited.filter(|_| spec.runs_as().is_none()) {
                return Err(VolumeError::ScratchSizeRequired { app, volume: volume.name.clone() });
            }
            let before = old.map_or(0, |old| self.ephemeral_bytes(old));
            let ephemeral = self.ephemeral_bytes(spec).saturating_sub(before);
            let size_bytes = sum([ephemeral, self.scheduled_growth(spec, old)]);
            if size_bytes == 0 {
                continue;
            }
            let current = || self.disk_account(&spec.namespace).unwrap_or_default();
            let account = accounts.entry(&spec.namespace).or_insert_with(current);
            let scheduled = sum([account.scheduled_bytes, size_bytes - ephemeral]);
            if ephemeral == 0 && scheduled > account.limit_bytes {
                continue;
            }
            if size_bytes > account.free_bytes() {
                return Err(VolumeError::AppOverQuota { app, size_bytes, account: *account });
            }
            account.used_bytes += size_bytes;
            account.scheduled_bytes = scheduled;
        }
        Ok(())
    }

    /// Checks that the disk quotas allow these named volumes, new or resized, to have these sizes.
    ///
    /// # Errors
    /// The first volume that does not fit.
    pub fn check_volume_quota(&self, volumes: &[NewVolume]) -> Result<(), VolumeError> {
        self.check_sizes(volumes, false)
    }

    /// Checks that a deleted named volume may get its record back, before its data is touched.
    ///
    /// # Errors
    /// It does not fit.
    pub fn check_undelete_quota(&self, owner: &Owner) -> Result<(), VolumeError> {
        let Some(record) = self.volume_record(owner).filter(|it| it.deleted) else { return Ok(()) };
        let (owner, size_bytes) = (owner.clone(), record.size_bytes);
        let old =
            NewVolume { owner, size_bytes, class: None, replace: false, is_replicated: false };
        self.check_sizes((size_bytes > 0).then_some(old).as_slice(), true)
    }

    fn check_sizes(&self, volumes: &[NewVolume], is_undelete: bool) -> Result<(), VolumeError> {
        let mut accounts = BTreeMap::new();
        for NewVolume { owner, size_bytes, is_replicated, .. } in volumes {
            let current = || self.disk_account(&owner.namespace);
            let Some(account) = accounts.entry(&owner.namespace).or_insert_with(current) else {
                continue;
            };
            let (owner, size_bytes) = (owner.clone(), with_copies(*size_bytes, *is_replicated));
            if size_bytes == 0 {
                return Err(VolumeError::SizeRequired { owner });
            }
            let DiskAccount { limit_bytes, retained_bytes, .. } = *account;
            let was_replicated = self.volume_record(&owner).is_some_and(|old| old.replica_set != 0);
            let has_data = self.holder(&owner).is_some() || (was_replicated && *is_replicated);
            let before = match self.view.volumes.live(&owner) {
                Some(record) => with_copies(record.size_bytes, record.is_replicated()),
                // Data that gets its record, or gets it back, is part of what is retained.
                None if has_data || is_undelete => retained_bytes.min(size_bytes),
                None => 0,
            };
            let others = account.used_bytes.saturating_sub(before);
            let free_bytes = limit_bytes.saturating_sub(others);
            if size_bytes > free_bytes.max(before) {
                return Err(VolumeError::OverQuota {
                    owner,
                    size_bytes,
                    free_bytes,
                    retained_bytes,
                });
            }
            account.used_bytes = others.saturating_add(size_bytes);
        }
        Ok(())
    }

    /// Checks that a namespace may store a copy, or new data beside what that replaces. Its size is
    /// not known beforehand, so the last such operation can exceed the quota by one volume.
    ///
    /// # Errors
    /// The namespace has retained data, and is over its quota.
    pub fn check_retained_quota(&self, owner: &Owner) -> Result<(), VolumeError> {
        let is_over = |it: &DiskAccount| it.retained_bytes > 0 && it.used_bytes > it.limit_bytes;
        let over = self.disk_account(&owner.namespace).filter(is_over);
        over.map_or(Ok(()), |account| {
            Err(VolumeError::QuotaExhausted { owner: owner.clone(), account })
        })
    }

    /// Under a disk quota, the limit of a writable layer or scratch volume that has no size. They
    /// share as much space as the quota has, beside it: volumes may have reserved all of that.
    #[must_use]
    pub fn unsized_layer_bytes(&self, namespace: &str) -> Option<u64> {
        let limit_bytes = self.disk_limit(namespace)?;
        let count = |spec: &Spec| {
            let layers = spec.containers.peek().iter().filter(|c| c.disk_bytes.is_none()).count();
            let scratch = scratch_volumes(spec).filter(|volume| volume.size_bytes == 0).count();
            (layers + scratch) as u64 * u64::from(self.peak_pods(spec))
        };
        let all = sum(self.apps_of(namespace).filter_map(|(_, app)| Some(count(app.wanted()?))));
        Some((limit_bytes / all.max(1)).max(LAYER_BYTES_MIN))
    }
}
