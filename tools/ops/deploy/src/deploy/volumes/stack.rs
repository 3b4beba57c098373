//! Relates the deployed apps and their mounts to those of a change.

use planner::repository;
use sched::spec::{Container, Volume, VolumeKind};
use sched::{Owner, Spec};

use super::inventory::{DeployedApp, Inventory};
use crate::specs::{Change, NO_PROJECT, Source};

/// A change, and the flock before it.
pub(super) struct Stack<'a> {
    pub(super) change: &'a Change,
    pub(super) inventory: &'a Inventory,
}

/// What an app has to do with a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relation {
    /// The change has a spec of that name.
    Member,
    /// It came from the same file, which no longer has it.
    Orphan,
    /// Nothing records where it came from.
    Unknown,
    /// It came from another file.
    Unrelated,
}

impl Relation {
    pub(super) fn is_own(self) -> bool {
        matches!(self, Self::Member | Self::Orphan)
    }
}

/// One mount of a local or named volume.
#[derive(Clone, Copy)]
pub(super) struct VolumeMount<'a> {
    pub(super) spec: &'a Spec,
    pub(super) container: &'a Container,
    pub(super) path: &'a str,
    pub(super) subpath: Option<&'a str>,
    pub(super) volume: &'a Volume,
}

impl VolumeMount<'_> {
    /// `None` for a local volume; for a replicated one, that of the first replica.
    pub(super) fn named(&self) -> Option<Owner> {
        let first = || self.volume.network.map(|_| self.volume.owner_for_slot(self.spec, 0));
        self.volume.owner(&self.spec.namespace).or_else(first)
    }

    pub(super) fn has_image_of(&self, other: &Self) -> bool {
        repository(&self.container.image) == repository(&other.container.image)
    }
}

/// All mounts of local and named volumes in a spec.
pub(super) fn mounts(spec: &Spec) -> Vec<VolumeMount<'_>> {
    let mut found = Vec::new();
    for container in spec.containers.iter() {
        for mount in &container.mounts {
            let volume = spec.volumes.iter().find(|volume| volume.name == mount.volume);
            let volume = volume.filter(|v| matches!(v.kind, VolumeKind::Local | VolumeKind::Named));
            let (path, subpath) = (mount.path.as_str(), mount.subpath.as_deref());
            found.extend(volume.map(|volume| VolumeMount {
                spec,
                container,
                path,
                subpath,
                volume,
            }));
        }
    }
    found
}

/// `NAMESPACE/APP`.
pub(super) fn app_name(spec: &Spec) -> String {
    format!("{}/{}", spec.namespace, spec.app)
}

impl<'a> Stack<'a> {
    /// The new version of an app.
    pub(super) fn source(&self, namespace: &str, app: &str) -> Option<&'a Source> {
        self.change.sources.iter().find(|s| s.spec.namespace == namespace && s.spec.app == app)
    }

    /// The current version of an app.
    pub(super) fn deployed(&self, namespace: &str, app: &str) -> Option<&'a DeployedApp> {
        self.inventory.apps.iter().find(|a| a.spec.namespace == namespace && a.spec.app == app)
    }

    /// The mounts of the specs that come from Compose or Kubernetes files.
    pub(super) fn converted_mounts(&self, namespace: &str) -> Vec<VolumeMount<'a>> {
        let sources = self.change.sources.iter();
        let sources = sources.filter(|s| s.is_converted && s.spec.namespace == namespace);
        sources.flat_map(|source| mounts(&source.spec)).collect()
    }

    /// Whether the change has the Compose project of this namespace.
    pub(super) fn is_compose(&self, namespace: &str) -> bool {
        self.change.stack.as_ref().is_some_and(|s| s.is_compose && s.namespace == namespace)
    }

    pub(super) fn relation(&self, namespace: &str, app: &str) -> Relation {
        if self.source(namespace, app).is_some() {
            return Relation::Member;
        }
        if let Some(has_left) = self.change.set.has_left(&format!("{namespace}/{app}")) {
            return if has_left { Relation::Orphan } else { Relation::Unrelated };
        }
        let is_inactive = self.change.stack.as_ref().is_some_and(|s| s.inactive.contains(app));
        let is_compose = self.is_compose(namespace) && !is_inactive;
        match self.deployed(namespace, app) {
            None if is_compose => Relation::Orphan,
            None => Relation::Unknown,
            Some(old) if old.project.is_empty() => match is_compose && self.has_successor(old) {
                true => Relation::Orphan,
                false => Relation::Unknown,
            },
            Some(old) => {
                let is_same =
                    |s: &Source| s.spec.namespace == namespace && s.project == old.project;
                let is_listed =
                    old.project != NO_PROJECT && self.change.sources.iter().any(is_same);
                if is_listed && !is_inactive { Relation::Orphan } else { Relation::Unrelated }
            }
        }
    }

    /// Release 5157855 recorded no project. Its app for a Compose service has a container of the
    /// app's name; the service is recognised by two of its volume, path, image and name.
    fn has_successor(&self, old: &DeployedApp) -> bool {
        let new_mounts = self.converted_mounts(&old.spec.namespace);
        let resemble = |old: &VolumeMount<'_>, new: &VolumeMount<'_>| {
            let signs = [
                old.volume.name == new.volume.name,
                old.path == new.path,
                old.has_image_of(new),
                old.container.name == new.container.name,
            ];
            signs.into_iter().filter(|sign| *sign).count() >= 2
        };
        old.spec.containers.iter().any(|container| container.name == old.spec.app)
            && mounts(&old.spec).iter().any(|old| new_mounts.iter().any(|new| resemble(old, new)))
    }

    /// Whether a container of the change continues that of a deployed mount. A Compose service
    /// keeps its container's name when it moves to another pod.
    fn continues(&self, old: &VolumeMount<'_>, spec: &Spec, container: &Container) -> bool {
        old.spec.namespace == spec.namespace
            && old.container.name == container.name
            && (old.spec.app == spec.app || self.is_compose(&spec.namespace))
    }

    /// Whether both mounts are at the same path of the same service.
    pub(super) fn is_same_place(&self, old: &VolumeMount<'_>, new: &VolumeMount<'_>) -> bool {
        old.path == new.path && self.continues(old, new.spec, new.container)
    }

    /// Whether `new` is in the service of `old`, or in what seems to be that service renamed.
    pub(super) fn is_same_service(&self, old: &VolumeMount<'_>, new: &VolumeMount<'_>) -> bool {
        let has_it = |spec: &Spec| spec.containers.iter().any(|c| self.continues(old, spec, c));
        match self.change.specs().any(has_it) {
            true => self.continues(old, new.spec, new.container),
            false => old.path == new.path || old.has_image_of(new),
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_repository_has_no_tag_but_keeps_its_port() {
        for (image, repository) in [
            ("postgres:17", "postgres"),
            ("registry.lan:5000/db", "registry.lan:5000/db"),
            ("registry.lan:5000/db:2@sha256:00", "registry.lan:5000/db"),
        ] {
            assert_eq!(super::repository(image), repository);
        }
    }
}
