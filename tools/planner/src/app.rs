//! One version of an app, with what the rules ask about it.

use compact::BTreeSet;
use records::Submission;
use sched::spec::{Publish, VolumeKind};
use sched::{Owner, Spec};

/// With the value `safe`, this label says that the previous image can read what the app writes.
const DOWNGRADE_LABEL: &str = "quelea.downgrade";

/// A deployed or wanted version of an app.
#[derive(Clone, Debug)]
pub struct App {
    /// `NAMESPACE/APP`.
    pub name: String,
    pub submission: Submission,
    /// `None` if this build cannot read it.
    pub spec: Option<Spec>,
    /// When its record was signed, in Unix milliseconds; 0 for a wanted version.
    pub(crate) signed_ms: u64,
    pub(crate) mounts: Vec<Mount>,
}

/// A writable mount of a volume that keeps its data.
#[derive(Clone, Debug)]
pub(crate) struct Mount {
    /// `NAMESPACE/VOLUME`, or `VOLUME of NAMESPACE/APP` for a local one.
    pub(crate) volume: String,
    pub(crate) path: String,
    /// The container's index.
    pub(crate) container: usize,
}

impl App {
    /// Whether its image may leave data that an older one cannot read. A job's old version does not
    /// run again once the new one has completed.
    #[must_use]
    pub fn may_upgrade_data(&self) -> bool {
        self.spec.as_ref().is_none_or(|spec| {
            spec.kind != sched::spec::Kind::Job
                && spec.labels.get(DOWNGRADE_LABEL).is_none_or(|it| it != "safe")
        })
    }

    #[must_use]
    pub fn wanted(submission: Submission) -> Self {
        Self::deployed(submission, 0)
    }

    #[must_use]
    pub fn deployed(submission: Submission, signed_ms: u64) -> Self {
        let name = format!("{}/{}", submission.namespace, submission.app);
        let spec = submission.spec().ok();
        // A one-off command is meant to run beside its app.
        let own = spec.as_ref().filter(|spec| spec.runs_as().is_none());
        let mounts = own.map(|spec| mounts(spec, &name)).unwrap_or_default();
        Self { name, submission, spec, signed_ms, mounts }
    }

    /// False for an app that is only a service address.
    #[must_use]
    pub fn has_pods(&self) -> bool {
        self.spec.as_ref().is_none_or(|spec| !spec.containers.is_empty())
    }

    /// Whether it writes a local or named volume.
    #[must_use]
    pub fn has_data(&self) -> bool {
        !self.mounts.is_empty()
    }

    /// The apps that it waits for (`before`), as `NAMESPACE/APP`.
    pub fn dependencies(&self) -> impl Iterator<Item = String> {
        let names = self.spec.iter().flat_map(|spec| &spec.before);
        names.map(|name| format!("{}/{name}", self.submission.namespace))
    }

    pub(crate) fn runs(&self) -> bool {
        !self.submission.stopped
    }

    pub(crate) fn writes(&self, volume: &str) -> bool {
        self.mounts.iter().any(|mount| mount.volume == volume)
    }

    pub(crate) fn writes_at(&self, volume: &str, directory: &str) -> bool {
        let (namespace, name) = volume.split_once('/').unwrap_or_default();
        self.spec.as_ref().is_some_and(|it| it.writes_at(&Owner::named(namespace, name), directory))
    }

    /// The most pods that it runs at once, and the further ones of a rollout.
    #[must_use]
    pub fn pods_and_surge(&self) -> (u32, u32) {
        let Some(spec) = &self.spec else { return (1, 0) };
        let most = spec.scale.as_ref().map_or(spec.replicas, |scale| scale.max);
        let pods = most.min(spec.parallelism.unwrap_or(most)).max(1);
        let has_surge = !spec.is_exclusive() && !spec.kind.is_work();
        (pods, if has_surge { spec.update.max_surge.of(pods) } else { 0 })
    }

    /// The volumes that both write.
    #[must_use]
    pub fn common_volumes(&self, other: &Self) -> BTreeSet<&str> {
        let own = self.mounts.iter().map(|mount| mount.volume.as_str());
        own.filter(|volume| other.writes(volume)).collect()
    }

    /// Its ports and host names.
    #[must_use]
    pub fn publish(&self) -> &[Publish] {
        self.spec.as_ref().map_or(&[], |spec| &spec.publish)
    }

    /// Whether it mounts `NAMESPACE/SECRET`.
    pub(crate) fn reads(&self, secret: &str) -> bool {
        let containers = self.spec.iter().flat_map(|spec| spec.containers.iter());
        let mut names = containers.flat_map(|it| &it.secrets).map(|given| given.name.as_str());
        names.any(|name| secret.split_once('/') == Some((&self.submission.namespace, name)))
    }
}

fn mounts(spec: &Spec, app: &str) -> Vec<Mount> {
    let mut found = Vec::new();
    for (container, of) in spec.containers.iter().enumerate() {
        for mount in of.mounts.iter().filter(|mount| !mount.read_only) {
            let Some(entry) = spec.volumes.iter().find(|it| it.name == mount.volume) else {
                continue;
            };
            let volume = match entry.owner(&spec.namespace) {
                Some(owner) => format!("{}/{}", owner.namespace, owner.app),
                None if entry.kind == VolumeKind::Local => format!("{} of {app}", entry.name),
                None => continue,
            };
            found.push(Mount { volume, path: mount.path.clone(), container });
        }
    }
    found
}
