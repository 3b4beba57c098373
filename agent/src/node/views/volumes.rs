//! The flock's volumes as the API shows them.

use client::types::{FilesOf, NamedVolume, NetworkLocation, VolumeUser};
use records::Grants;
use records::storage_class::StorageClass;
use sched::volume::VolumeRecord;
use sched::{Owner, Spec};

use crate::node::replicas::replication;
use crate::node::{Cluster, Page};

/// The named volumes, and the local volumes of current replicas, that would be lost with a node.
pub(crate) fn files_only_on(cluster: &Cluster, node: &str) -> Vec<FilesOf> {
    let sched = &cluster.sched;
    let specs = cluster.apps.keys().filter_map(|(namespace, app)| sched.spec_of(namespace, app));
    let local = specs.filter(|spec| spec.has_data()).flat_map(|spec| {
        (0..spec.replicas).map(move |slot| Owner::replica(&spec.namespace, &spec.app, slot))
    });
    let owners = local.chain(sched.named_volumes().map(|(owner, _)| owner.clone()));
    let is_only_copy = |owner: &Owner| {
        sched.newest_report(owner).is_some_and(|it| it.primary == node && !it.is_redundant)
    };
    let only = owners.filter(|owner| sched.files_from(node, owner).is_ok() || is_only_copy(owner));
    only.map(|owner| files_of(cluster, &owner)).collect()
}

/// The nodes that have a copy of volumes, including dead ones.
pub(crate) fn files_of(cluster: &Cluster, owner: &Owner) -> FilesOf {
    let sched = &cluster.sched;
    let Owner { namespace, app, slot } = owner.clone();
    let nodes = sched.holders(owner).map(|(node, files)| (node.to_owned(), files.epoch)).collect();
    let (newest, next_epoch) = (sched.newest_files(owner), sched.next_epoch(owner));
    let creators = sched.creators(owner).map(str::to_owned).collect();
    FilesOf { namespace, app, slot, newest, next_epoch, nodes, creators }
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
    let user = |spec: &Spec| {
        let key = (spec.namespace.clone(), spec.app.clone());
        VolumeUser {
            read_only: !spec
                .named_volumes()
                .any(|(own, entry)| own == *owner && spec.writes(entry)),
            stopped: cluster.apps.get(&key).is_some_and(|app| app.envelope.stopped),
            namespace: key.0,
            app: key.1,
        }
    };
    let users = cluster.sched.volume_users(owner);
    let class = record.class.as_ref().filter(|_| record.on_network);
    let class = class.map(|name| cluster.storage_class(name).unwrap_or_default());
    let replication = replication(cluster, owner);
    let class = if replication.is_some() { Some(StorageClass::replicated()) } else { class };
    let primary = cluster.sched.newest_report(owner).map(|report| report.primary.as_str());
    let network = class.map(|class| NetworkLocation {
        address: class.address(&class.path_of(owner)),
        access: class.access(record.single_node),
        protocol: class.protocol,
    });
    NamedVolume {
        network,
        replication,
        namespace: owner.namespace.clone(),
        name: owner.app.clone(),
        size_bytes: record.size_bytes,
        class: record.class.clone(),
        retain_ms: record.retain_ms,
        created_ms: record.created_ms,
        shared_with: record.shared_with.clone(),
        node: primary.or(cluster.sched.holder(owner)).map(str::to_owned),
        nodes: files_of(cluster, owner).nodes,
        apps: users.filter(|spec| grants.reads(Some(&spec.namespace))).map(user).collect(),
    }
}
