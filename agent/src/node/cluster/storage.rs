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

impl Cluster {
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
