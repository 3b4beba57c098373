//! The replicated and network volumes that this node reads, and the usage of all kinds.

use client::types::{self, VolumeCopy};
use compact::BTreeMap;
use events::Event;
use sched::volume::Kind;
use sched::{ClaimRecord, Sched};
use storage::disk::VolumeUsage;
use storage::volumes::Owner;
use storage::volumes::retention::LastCopy;
use storage::volumes::slots::MountedVolume;

use super::{NodeView, Volumes, about};
use crate::node::pods::LocalPod;
use crate::node::{Cluster, LocalPods, Outbox};

/// A volume that a pod here uses.
pub(crate) struct UsedVolume {
    pub(crate) owner: Owner,
    pub(crate) kind: Kind,
    /// `NAME`, or `APP.SLOT/NAME` for a local one.
    pub(crate) name: String,
    pub(crate) usage: VolumeUsage,
}

/// The replicated and network volumes of a pod, with their names in its spec.
fn mounts<'a>(pod: &'a ClaimRecord, sched: &'a Sched) -> impl Iterator<Item = (Owner, &'a str)> {
    let spec = sched.spec_of(&pod.namespace, &pod.app).into_iter();
    spec.flat_map(|spec| spec.network_volumes(pod.slot)).map(|(owner, it)| (owner, &*it.name))
}

/// The pods here that use volumes of any kind, with their claim ids.
pub(super) fn all_users<'a>(
    owner: &'a Owner,
    cluster: &'a Cluster,
    pods: &'a LocalPods,
) -> impl Iterator<Item = (&'a String, &'a LocalPod)> {
    pods.iter().filter(move |(_, pod)| {
        let pod = pod.record();
        pod.uses(owner)
            || pod.attachments.contains(&owner.hash())
            || mounts(pod, &cluster.sched).any(|(own, _)| own == *owner)
    })
}

impl Volumes {
    /// Finds the mounted volumes that this node has to measure and copy.
    pub(super) fn find_mounted(&mut self, cluster: &Cluster, pods: &LocalPods) {
        let mut own = BTreeMap::<Owner, bool>::new();
        for (_, pod) in
            pods.iter().filter(|(_, it)| it.checkpoint.has_network_volumes && it.has_shim())
        {
            for (owner, _) in mounts(pod.record(), &cluster.sched) {
                *own.entry(owner).or_default() |= pod.ready;
            }
        }
        own.retain(|owner, _| cluster.reader_of(owner) == Some(cluster.name()));
        let idle = self.moves.mounted().filter(|it| it.measured_as.is_some() && !it.is_read_here());
        for owner in Vec::from_iter(idle.map(|it| it.owner().clone())) {
            let users = cluster.network_usage(&owner).unwrap_or_default().users;
            if users.iter().any(|node| node != cluster.name()) {
                self.moves.mounted_mut(&owner).measured_as = None;
            }
        }
        let before = self.read_here();
        self.slots().read_mounted(&own, &NodeView::new(cluster, pods));
        if self.read_here() != before {
            self.mounts_changed.fire();
        }
    }

    pub(crate) fn read_here(&self) -> Vec<Owner> {
        self.moves.mounted().filter(|it| it.is_read_here()).map(|it| it.owner().clone()).collect()
    }

    /// The claim of a pod that has a volume mounted, and the name of the mount.
    pub(crate) fn working_mount<'a>(
        owner: &Owner,
        cluster: &'a Cluster,
        pods: &'a LocalPods,
    ) -> Option<(&'a str, &'a str)> {
        let mut working =
            pods.iter().filter(|(_, it)| it.has_shim() && it.storage_problem().is_none());
        working.find_map(|(claim, pod)| {
            let (_, name) = mounts(pod.record(), &cluster.sched).find(|(own, _)| own == owner)?;
            Some((claim.as_str(), name))
        })
    }

    pub(in crate::node) fn report_mounted(
        &mut self,
        owner: &Owner,
        (usage, event): (Option<VolumeUsage>, Option<Event>),
        cluster: &Cluster,
        out: &mut Outbox,
    ) {
        if let Some(usage) = usage {
            let own = self.moves.mounted_mut(owner);
            own.usage = Some((usage, cluster.clock.wall_ms()));
            own.measured_as = cluster.sched.volume_record(owner).cloned();
        }
        if let Some(event) = event {
            out.event(about(owner), event);
        }
    }

    pub(crate) fn last_copies(&self) -> BTreeMap<String, LastCopy> {
        self.moves.last_copies()
    }

    /// What this node knows of mounted volumes, for the API.
    pub(crate) fn list_mounted(&self, cluster: &Cluster, pods: &LocalPods) -> Vec<types::Volume> {
        let (notes, faults) = self.move_status(cluster, pods);
        let row = |own: &MountedVolume| {
            let (Owner { namespace, app, slot }, hash) = (own.owner().clone(), own.owner().hash());
            let (usage, since_ms) = own.usage.unwrap_or_default();
            let copied = own.copied().iter().map(|(name, last)| {
                (name.clone(), VolumeCopy { at_ms: last.at_ms, to: last.to.clone() })
            });
            types::Volume {
                node: self.node.clone(),
                volumes: vec![app.clone()],
                kind: "named".into(),
                state: types::Volume::MOUNTED.into(),
                note: notes.get(&hash).cloned().unwrap_or_default(),
                fault: faults.get(&hash).cloned().unwrap_or_default(),
                bytes: usage.used_bytes,
                copied: copied.collect(),
                since_ms,
                namespace,
                app,
                slot,
                ..types::Volume::default()
            }
        };
        self.moves.mounted().map(row).collect()
    }

    /// The volumes of all kinds that are in use, each on one node.
    pub(crate) fn in_use(&self, cluster: &Cluster, pods: &LocalPods) -> Vec<UsedVolume> {
        let mut all = UsedVolume::last_measured(self, cluster, pods);
        let read_here = self.read_here();
        all.retain(|it| {
            read_here.contains(&it.owner) || super::users(&it.owner, pods).next().is_some()
        });
        all
    }
}

impl UsedVolume {
    /// Those in use, and those of apps whose pods have stopped, perhaps for lack of room.
    pub(crate) fn last_measured(
        volumes: &Volumes,
        cluster: &Cluster,
        pods: &LocalPods,
    ) -> Vec<Self> {
        let sched = &cluster.sched;
        let directories = volumes.scanned.iter().filter(|(owner, .., shape)| {
            let has_app = match owner.is_named() {
                true => sched.volume_users(owner).next().is_some(),
                false => sched
                    .spec_of(&owner.namespace, &owner.app)
                    .is_some_and(|it| it.has_data() && owner.slot < it.replicas),
            };
            let is_current = || {
                super::shape(&volumes.files, owner) == *shape
                    && sched.holder(owner) == Some(cluster.name())
            };
            super::users(owner, pods).next().is_some() || (has_app && is_current())
        });
        let directories = directories.map(|(owner, name, usage, _)| (owner, &**name, *usage));
        let mounted = volumes.moves.mounted().filter(|own| {
            let is_current = own.measured_as.as_ref() == sched.volume_record(own.owner());
            own.is_read_here() || (is_current && sched.volume_users(own.owner()).next().is_some())
        });
        let mounted = mounted.filter_map(|own| Some((own.owner(), "", own.usage?.0)));
        let all = directories.chain(mounted).map(|(owner, name, usage)| {
            let Owner { app, slot, .. } = owner;
            let name = if owner.is_named() { app.clone() } else { format!("{app}.{slot}/{name}") };
            Self { owner: owner.clone(), kind: cluster.sched.kind_of(owner), name, usage }
        });
        all.collect()
    }
}
