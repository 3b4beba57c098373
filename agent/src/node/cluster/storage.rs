//! Storage classes, and the network volumes that pods and requests may use.

use std::collections::{BTreeMap, BTreeSet};

use pods::network_volumes::{Credential, NetworkVolume};
use records::Key;
use records::storage_class::{Protocol, SECRET_NAMESPACE, StorageClass, host_and_port};
use sched::{Owner, Spec};

use super::Cluster;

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
        "volume {owner} is not on network storage as the app expects; run the app's file again"
    )]
    Mismatch { owner: Owner },
    #[error(
        "volume {owner} is on network storage, so it cannot be treated like one on a node's disk; \
         see `quelea volume inspect {owner}`"
    )]
    OnNetwork { owner: Owner },
    #[error(
        "volume {owner} exists, and cannot change its place; `quelea volume rm {owner}` deletes it"
    )]
    Exists { owner: Owner },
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
}

impl NetworkUsage {
    /// The node that should back it up; `None` if any may. Only one that has an image can read it.
    pub(crate) fn backup_node(&self) -> Option<&str> {
        self.dumpers.first().or(self.live.first()).map(String::as_str)
    }
}

impl Cluster {
    /// `None` unless the volume exists on network storage.
    pub(crate) fn network_usage(&self, owner: &Owner) -> Option<NetworkUsage> {
        let record =
            self.sched.volume_record(owner).filter(|own| own.on_network && !own.deleted)?;
        let class = record.class.clone().unwrap_or_default();
        let mut usage = NetworkUsage { class, ..NetworkUsage::default() };
        let scheduler =
            self.sched.copy_schedule(owner).map(|(spec, _)| (&spec.namespace, &spec.app));
        for spec in self.sched.volume_users(owner) {
            let writes = spec.named_volumes().any(|(own, e)| own == *owner && spec.writes(e));
            for pod in self.sched.claims_of(&spec.namespace, &spec.app, None).filter(|p| p.holds())
            {
                let is_live = self.is_live(&pod.node);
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
        let (class, owner) = (self.storage_class(name)?, owner.clone());
        if !class.admits(&owner) {
            return Err(StorageError::NotAdmitted { class: name.to_owned(), owner });
        }
        let credential = (!class.secret.is_empty()).then(|| {
            let key = Key::Sealed(SECRET_NAMESPACE, &class.secret).to_string();
            let record = self.signed_record(&key).filter(|record| record.body.is_some());
            let record = record.and_then(|record| self.assemble(&record));
            let record = record.ok_or_else(|| StorageError::NoSecret { class: name.to_owned() })?;
            Ok(Credential { record, pages: self.key_pages(&key), holders: self.nearest_peers() })
        });
        Ok(NetworkVolume { owner, class, credential: credential.transpose()? })
    }

    /// The network volumes of a spec, by their names in it. What the spec says of them must agree
    /// with their records: its signer may have no right to the volume, or to another access.
    pub(crate) fn network_volumes_of(
        &self,
        spec: &Spec,
    ) -> Result<BTreeMap<String, NetworkVolume>, StorageError> {
        let mut volumes = BTreeMap::new();
        for (owner, entry) in spec.network_volumes() {
            let mismatch = || StorageError::Mismatch { owner: owner.clone() };
            let record = self.sched.volume_record(&owner).filter(|record| {
                record.on_network && !record.deleted && record.admits(&owner, &spec.namespace)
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

    /// The ports of NFS that pods must not reach; none without an NFS class.
    pub(crate) fn nfs_ports(&self) -> Vec<u16> {
        let bodies = self.gossip().range("y/").filter_map(|record| record.body);
        let classes = bodies.filter_map(|body| StorageClass::decode(&body).ok());
        let mut ports = BTreeSet::new();
        for class in classes.filter(|class| class.protocol == Protocol::Nfs.name()) {
            ports.insert(Protocol::Nfs.default_port());
            ports.extend(class.servers.iter().filter_map(|server| host_and_port(server)?.1));
        }
        ports.into_iter().collect()
    }
}
