//! Storage classes, and the network volumes that pods and requests may use.

use std::path::{Path, PathBuf};

use compact::{BTreeMap, BTreeSet};
use pods::network_volumes::{Credential, NetworkVolume};
use records::Key;
use records::storage_class::{Protocol, SECRET_NAMESPACE, StorageClass, host_and_port};
use sched::spec::{Demand, REPLICATION_LEVEL};
use sched::{Owner, Spec};

use super::Cluster;
use crate::node::Error;

/// Why a volume on network storage cannot be used or changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StorageError {
    #[error("storage class {class} does not exist; see `quelea volume class ls`")]
    NoClass { class: String },
    #[error(
        "storage class {class} is not for volume {owner}; an operator with the `node` right can \
         change that with `quelea volume class add`"
    )]
    NotAdmitted { class: String, owner: Owner },
    #[error(
        "the password of storage class {class} is missing; set it again with `quelea volume class \
         add {class}`"
    )]
    NoSecret { class: String },
    #[error(
        "volume {owner} is not replicated or on network storage as the app expects; run the app's \
         file again"
    )]
    Mismatch { owner: Owner },
    #[error(
        "volume {owner} is on network storage or replicated, so it cannot be treated like a \
         directory on a node's disk; see `quelea volume inspect {owner}`"
    )]
    OnNetwork { owner: Owner },
    #[error(
        "volume {owner} exists, and cannot change its place; `quelea volume rm {owner}` deletes it"
    )]
    Exists { owner: Owner },
    #[error(
        "volume {owner} was not converted, because one of its apps was started meanwhile; stop them \
         and repeat the command"
    )]
    StartedInConversion { owner: Owner },
    #[error(
        "cannot use {what}: the older build on {nodes} does not support replicated volumes; run \
         `quelea node upgrade --all` first, or `quelea node forget` nodes that are gone"
    )]
    ReplicationUnsupported { what: String, nodes: String },
    #[error(transparent)]
    Unsupported(#[from] sched::volume::SupportError),
    #[error(
        "cannot delete storage class {class}: volume {owner} is on it; delete its volumes first with \
         `quelea volume rm`"
    )]
    InUse { class: String, owner: Owner },
}

/// The nodes whose pods mount a network volume.
#[derive(Debug, Default)]
pub(crate) struct NetworkUsage {
    pub(crate) class: String,
    /// A lost node counts until it is forgotten or its pods are replaced.
    pub(crate) users: BTreeSet<String>,
    pub(crate) writers: BTreeSet<String>,
    /// The live ones among `users`.
    live: BTreeSet<String>,
    /// The live ones that can run its dump command.
    dumpers: BTreeSet<String>,
    /// A node that can serve it, if it is replicated.
    copy: Option<String>,
}

impl NetworkUsage {
    /// The node that should read it; `None` if any may. It can run the dump and pause the writers.
    pub(crate) fn backup_node(&self) -> Option<&str> {
        let writer = self.live.intersection(&self.writers).next();
        self.dumpers
            .first()
            .or(writer)
            .or(self.live.first())
            .or(self.copy.as_ref())
            .map(String::as_str)
    }
}

/// The link to the device of a replicated volume, while this node is its primary.
pub(crate) fn device_path(run: &Path, set: u64) -> PathBuf {
    run.join(format!("replicas/{set:016x}"))
}

impl Cluster {
    /// Refuses `what` while a node lacks replicated volumes: it could not read their specs.
    pub(crate) fn check_replication_support(&self, what: &str) -> Result<(), Error> {
        let demand = Demand::Volumes(REPLICATION_LEVEL);
        let old = self.nodes.iter().filter(|(_, record)| !demand.met(&record.features));
        let nodes = Vec::from_iter(old.map(|(name, _)| name.as_str())).join(", ");
        match nodes.is_empty() {
            true => Ok(()),
            false => Err(StorageError::ReplicationUnsupported { what: what.into(), nodes }.into()),
        }
    }

    /// The node that copies, exports and measures volumes. `None` if any may, or none can.
    pub(crate) fn reader_of(&self, owner: &Owner) -> Option<&str> {
        match self.network_usage(owner) {
            Some(usage) => Some(self.nodes.get_key_value(usage.backup_node()?)?.0),
            None => self.sched.holder(owner),
        }
    }

    /// `None` unless the volume exists, and is replicated or on network storage.
    pub(crate) fn network_usage(&self, owner: &Owner) -> Option<NetworkUsage> {
        let record = self
            .sched
            .volume_record(owner)
            .filter(|own| own.kind().is_mounted() && !own.deleted)?;
        let class = record.class.clone().unwrap_or_default();
        let layout = self.sched.newest_report(owner).filter(|_| record.is_replicated());
        let serving = self.sched.serving_nodes(owner);
        let copy = layout.and_then(|it| serving.get(&*it.primary)).or(serving.first());
        let copy = copy.map(|node| (*node).to_owned());
        let mut usage = NetworkUsage { class, copy, ..NetworkUsage::default() };
        let has_copy = |node: &str| layout.is_none_or(|it| it.has_copy_on(node));
        let scheduler =
            self.sched.copy_schedule(owner).map(|(spec, _)| (&spec.namespace, &spec.app));
        for spec in self.sched.volume_users(owner) {
            let writes = spec.named_volumes().any(|(own, e)| own == *owner && spec.writes(e));
            let mounts = |slot| spec.network_volumes(slot).any(|(own, _)| own == *owner);
            let pods = self.sched.claims_of(&spec.namespace, &spec.app, None);
            for pod in pods.filter(|pod| pod.holds() && mounts(pod.slot)) {
                let is_live = self.is_live(&pod.node);
                // Any node can claim a pod, and would take over the volume's backups with it.
                if is_live && !has_copy(&pod.node) {
                    continue;
                }
                let dumps = is_live && scheduler == Some((&spec.namespace, &spec.app));
                let NetworkUsage { users, writers, live, dumpers, .. } = &mut usage;
                let sets = [(users, true), (writers, writes), (live, is_live), (dumpers, dumps)];
                for (set, _) in sets.into_iter().filter(|(_, belongs)| *belongs) {
                    set.insert(pod.node.clone());
                }
            }
        }
        Some(usage)
    }

    pub(crate) fn storage_class(&self, name: &str) -> Result<StorageClass, StorageError> {
        let body = self.gossip().get(&Key::StorageClass(name).to_string()).and_then(|r| r.body);
        let class = body.and_then(|body| StorageClass::decode(&body).ok());
        class.ok_or_else(|| StorageError::NoClass { class: name.to_owned() })
    }

    /// The place that a volume has, or would have, in a class that admits it.
    pub(crate) fn network_volume(
        &self,
        owner: &Owner,
        name: &str,
    ) -> Result<NetworkVolume, StorageError> {
        if let Some(record) = self.sched.volume_record(owner).filter(|own| own.is_replicated()) {
            let path = device_path(&self.config.run, record.replica_set);
            let (path, volume) =
                (path.display().to_string(), format!("{}/{}", owner.namespace, owner.app));
            let class = StorageClass { path, volume, ..StorageClass::replicated() };
            return Ok(NetworkVolume { owner: owner.clone(), class, credential: None });
        }
        let (class, owner) = (self.storage_class(name)?, owner.clone());
        if !class.admits(&owner) || class.is_replicated() {
            return Err(StorageError::NotAdmitted { class: name.to_owned(), owner });
        }
        let credential = (!class.secret.is_empty()).then(|| {
            let key = Key::Sealed(SECRET_NAMESPACE, &class.secret).to_string();
            let record = self.signed_record(&key).filter(|record| record.body.is_some());
            let record = record.and_then(|record| self.assemble(&record));
            let record = record.ok_or_else(|| StorageError::NoSecret { class: name.to_owned() })?;
            Ok::<_, StorageError>(Credential {
                record,
                pages: self.key_pages(&key),
                holders: self.nearest_peers(),
            })
        });
        Ok(NetworkVolume { owner, class, credential: credential.transpose()? })
    }

    /// The network volumes of a spec, by their names in it. What the spec says of them must agree
    /// with their records: its signer may have no right to the volume, or to another access.
    pub(crate) fn network_volumes_of(
        &self,
        spec: &Spec,
        slot: u32,
    ) -> Result<BTreeMap<String, NetworkVolume>, StorageError> {
        let mut volumes = BTreeMap::new();
        for (owner, entry) in spec.network_volumes(slot) {
            let mismatch = || StorageError::Mismatch { owner: owner.clone() };
            let record = self.sched.volume_record(&owner).filter(|record| {
                record.kind().is_mounted()
                    && !record.deleted
                    && record.admits(&owner, &spec.namespace)
            });
            let record = record.ok_or_else(mismatch)?;
            let volume =
                self.network_volume(&owner, record.class.as_deref().unwrap_or_default())?;
            if entry.network != Some(volume.class.access(record.single_node)) {
                return Err(mismatch());
            }
            volumes.insert(entry.name.clone(), volume);
        }
        Ok(volumes)
    }

    /// The ports that pods must not reach, because their servers trust the nodes' addresses.
    pub(crate) fn storage_ports(&self) -> Vec<u16> {
        let bodies = self.gossip().range("y/").filter_map(|record| record.body);
        let classes = bodies.filter_map(|body| StorageClass::decode(&body).ok());
        let mut ports = BTreeSet::new();
        for class in classes {
            let Ok(protocol @ (Protocol::Nfs | Protocol::Iscsi)) = class.check() else { continue };
            ports.insert(protocol.default_port());
            ports.extend(class.servers.iter().filter_map(|server| host_and_port(server)?.1));
        }
        ports.into_iter().collect()
    }
}
