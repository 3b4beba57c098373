//! The flock's volumes as the API shows them.

use client::types::{FilesOf, NamedVolume, NetworkLocation};
use compact::BTreeSet;
use records::Grants;
use records::storage_class::StorageClass;
use sched::volume::{Kind, VolumeRecord};
use sched::{Owner, Sched, Spec};
pub(crate) use volume_steps::node::views::files_of;
use volume_steps::node::views::{self, View};

use crate::node::{Cluster, Page};

/// The named volumes, and the local volumes of existing apps, that would be lost with a node.
pub(crate) fn files_only_on(cluster: &Cluster, node: &str) -> Vec<FilesOf> {
    let sched = &cluster.sched;
    let specs = cluster.apps.keys().filter_map(|(namespace, app)| sched.spec_of(namespace, app));
    let local = specs.filter(|spec| spec.has_data()).flat_map(|spec| {
        (0..spec.replicas).map(move |slot| Owner::replica(&spec.namespace, &spec.app, slot))
    });
    // Bindings also cover the replicas that were scaled away.
    let has_app =
        |it: &&Owner| sched.spec_of(&it.namespace, &it.app).is_some_and(|it| it.has_data());
    let local = BTreeSet::from_iter(
        local.chain(sched.bound_replicas().into_iter().filter(has_app).cloned()),
    );
    let owners = local.into_iter().chain(sched.named_volumes().map(|(owner, _)| owner.clone()));
    let only = owners.filter(|owner| is_only_on(cluster, node, owner));
    only.map(|owner| files_of(cluster, &owner)).collect()
}

/// The local volumes that would be lost with a node, and that no app has now.
pub(crate) fn unused_files_only_on(cluster: &Cluster, node: &str) -> Vec<FilesOf> {
    let sched = &cluster.sched;
    let unused = sched.bound_replicas().into_iter().filter(|owner| {
        !sched.spec_of(&owner.namespace, &owner.app).is_some_and(|it| it.has_data())
            && is_only_on(cluster, node, owner)
    });
    unused.map(|owner| files_of(cluster, owner)).collect()
}

fn is_only_on(cluster: &Cluster, node: &str, owner: &Owner) -> bool {
    let sched = &cluster.sched;
    let is_only_copy =
        sched.newest_report(owner).is_some_and(|it| it.primary == node && !it.is_redundant);
    // A stolen node must not displace a real copy by claiming to have lost a newer one.
    let is_lost = sched.holder(owner).is_none()
        && sched.losses_of(owner).iter().any(|loss| loss.node == node);
    sched.files_from(node, owner).is_ok() || is_only_copy || is_lost
}

/// The named volumes that belong to, or are shared with, a namespace that these grants show.
pub(crate) fn named_volumes_page(
    cluster: &Cluster,
    grants: &Grants,
    after: Option<&str>,
) -> Page<NamedVolume> {
    let after = after.and_then(|after| after.split_once('/'));
    let after = after.map(|(namespace, name)| Owner::named(namespace, name));
    let rest = cluster.sched.named_volumes().filter(|(owner, _)| Some(*owner) > after.as_ref());
    let entries = rest.map(|(owner, record)| {
        let mut namespaces = record.shared_with.iter().chain([&owner.namespace]);
        let is_shown = namespaces.any(|namespace| grants.reads(Some(namespace)));
        (owner, is_shown.then(|| named_volume(cluster, owner, record, grants)))
    });
    Page::take(entries, |owner| format!("{}/{}", owner.namespace, owner.app))
}

fn named_volume(
    cluster: &Cluster,
    owner: &Owner,
    record: &VolumeRecord,
    grants: &Grants,
) -> NamedVolume {
    let mut volume = views::named_volume(cluster, owner, record);
    volume.apps.retain(|user| grants.reads(Some(&user.namespace)));
    let class = match record.kind() {
        Kind::Replicated => Some(StorageClass::replicated()),
        Kind::Network => {
            record.class.as_ref().map(|it| cluster.storage_class(it).unwrap_or_default())
        }
        Kind::Local | Kind::Named => None,
    };
    let network = class.map(|class| NetworkLocation {
        address: class.address(&class.path_of(owner)),
        access: class.access(record.single_node),
        protocol: class.protocol,
    });
    NamedVolume { network, reader: cluster.reader_of(owner).map(str::to_owned), ..volume }
}

impl View for Cluster {
    fn sched(&self) -> &Sched {
        &self.sched
    }

    fn wall_ms(&self) -> u64 {
        setup::host::wall_ms()
    }

    fn is_live(&self, node: &str) -> bool {
        Cluster::is_live(self, node)
    }

    fn has_joined(&self) -> bool {
        Cluster::has_joined(self)
    }

    fn is_stopped(&self, app: &Spec) -> bool {
        let key = (app.namespace.clone(), app.app.clone());
        self.apps.get(&key).is_some_and(|app| app.envelope.stopped)
    }

    fn has_pods(&self, owner: &Owner) -> bool {
        self.network_usage(owner).is_some_and(|usage| !usage.users.is_empty())
    }

    fn revision(&self, key: &str) -> Option<u64> {
        self.signed_record(key).map(|record| record.rev)
    }
}
