//! What a conversion knows of the flock, so that no edit of a file leads away from existing data.

use std::path::Path;

use compact::{BTreeMap, BTreeSet};
use sched::spec::VolumeKind;
use sched::{Owner, Spec};

/// The volumes and apps of a flock. The default is an empty flock.
#[derive(Clone, Debug, Default)]
pub struct Flock {
    /// The named volumes of all namespaces, without deleted ones.
    pub named: BTreeSet<Owner>,
    /// Those of them that are on network storage.
    pub on_network: BTreeSet<Owner>,
    /// The names of the storage classes that have a server.
    pub classes: BTreeSet<String>,
    /// Those of the classes that stand for `replicas = 2`.
    pub replicated_classes: BTreeSet<String>,
    /// The local volumes of all namespaces that have live data, or that a named volume took over.
    pub local: Vec<LocalVolume>,
    /// The deployed apps. Only those in the namespaces of the input are needed.
    pub specs: Vec<Spec>,
    /// The names under which nodes grant network interfaces; `None` if that is unknown.
    pub interfaces: Option<BTreeSet<String>>,
    /// What each node grants to the project's namespace.
    pub grants: Vec<sched::spec::Features>,
    /// A node lacks the spec keys of [`sched::spec::demand::CONTENT_LEVEL`].
    pub is_outdated: bool,
    /// A node would refuse a spec with `[disruption]`.
    pub lacks_budgets: bool,
    /// A node would refuse a spec with hooks, `ordered` or `strict_names`.
    pub lacks_lifecycle: bool,
    /// By namespace, the addresses of the pool that no other namespace has.
    pub pool: BTreeMap<String, Vec<std::net::Ipv4Addr>>,
    /// The open ports of all namespaces, such as `80/tcp` or `70-79/udp`, each with its
    /// `NAMESPACE/APP`.
    pub ports: Vec<(String, String)>,
    /// The images that could be looked up, by their names in the input.
    pub images: BTreeMap<String, Image>,
}

/// What an image declares.
#[derive(Clone, Debug, Default)]
pub struct Image {
    /// The paths of its `VOLUME`.
    pub volumes: Vec<String>,
    /// Its `USER`, which is empty for root; `None` if that is unknown.
    pub user: Option<String>,
    pub health_check: Option<HealthCheck>,
}

/// An image's `HEALTHCHECK`. As in Docker, 0 selects a default.
#[derive(Clone, Debug, Default)]
pub struct HealthCheck {
    /// `CMD` and a program with its arguments, or `CMD-SHELL` and a line.
    pub test: Vec<String>,
    pub interval_ms: u64,
    pub timeout_ms: u64,
    pub start_period_ms: u64,
    pub start_interval_ms: u64,
    pub retries: u64,
}

/// One `kind = "local"` volume of an app, whichever replicas have it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalVolume {
    pub namespace: String,
    pub app: String,
    pub name: String,
    /// The named volume of the same namespace that took over its files.
    pub adopted_by: Option<String>,
}

impl Flock {
    pub(crate) fn grants_path(&self, path: &Path) -> bool {
        self.granting_nodes(path) > 0
    }

    pub(crate) fn granting_nodes(&self, path: &Path) -> usize {
        let demand = sched::spec::Demand::HostPath(path.display().to_string());
        self.grants.iter().filter(|features| demand.met(features)).count()
    }

    /// Whether a named volume has its files on a node's disk, or will adopt some there.
    pub(crate) fn is_on_disk(&self, owner: &Owner, has_local: bool) -> bool {
        !self.on_network.contains(owner) && (has_local || self.named.contains(owner))
    }

    /// The apps that still have data in a local volume of this name.
    pub(crate) fn local_apps(&self, namespace: &str, name: &str) -> Vec<&str> {
        let is_it = |local: &&LocalVolume| {
            local.namespace == namespace && local.name == name && local.adopted_by.is_none()
        };
        self.local.iter().filter(is_it).map(|local| local.app.as_str()).collect()
    }

    pub(crate) fn has_local(&self, namespace: &str, name: &str) -> bool {
        !self.local_apps(namespace, name).is_empty()
    }

    /// The named volumes that took over a local volume of this name.
    pub(crate) fn adopters(&self, namespace: &str, name: &str) -> Vec<Owner> {
        let is_it = |local: &&LocalVolume| local.namespace == namespace && local.name == name;
        let names = self.local.iter().filter(is_it).filter_map(|local| local.adopted_by.as_ref());
        names.map(|name| Owner::named(namespace, name)).collect()
    }

    pub(crate) fn has_data_in(&self, namespace: &str) -> bool {
        self.named.iter().any(|volume| volume.namespace == namespace)
            || self.local.iter().any(|local| local.namespace == namespace)
    }

    /// Where deployed apps mount the whole of a local volume: the container, and the path in it.
    pub(crate) fn local_mounts(&self, namespace: &str, name: &str) -> Vec<(String, String)> {
        let has_it = |spec: &&Spec| {
            spec.namespace == namespace
                && spec.volumes.iter().any(|v| v.kind == VolumeKind::Local && v.name == name)
        };
        let mut found = Vec::new();
        for container in self.specs.iter().filter(has_it).flat_map(|spec| spec.containers.iter()) {
            let mounts = container.mounts.iter();
            let whole = mounts.filter(|mount| mount.volume == name && mount.subpath.is_none());
            found.extend(whole.map(|mount| (container.name.clone(), mount.path.clone())));
        }
        found
    }

    /// The directories of nodes that deployed apps mount.
    pub(crate) fn host_paths(&self, namespace: &str) -> Vec<&Path> {
        let specs = self.specs.iter().filter(|spec| spec.namespace == namespace);
        let volumes = specs.flat_map(|spec| &spec.volumes);
        volumes.filter_map(|volume| volume.path.as_deref()).map(Path::new).collect()
    }
}
