//! The host paths that a namespace may use: those granted to it, without the backup repository.

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use containers::beneath;
use pods::{Failure, Input};
use records::backup;
use sched::Spec;
use sched::spec::Demand;

use super::{Refusal, signer_deploys_in};
use crate::node::outbox::Effect;
use crate::node::{Cluster, Error, LocalPods, Outbox, backups};

/// The backup repository, if it is a directory that is closed to this namespace.
fn repository(namespace: &str, cluster: &Cluster) -> Option<PathBuf> {
    let address = PathBuf::from(backups::settings(cluster).repository);
    (address.is_absolute() && namespace != backup::NAMESPACE).then_some(address)
}

/// The host paths that a spec mounts, and whether each is writable.
fn mounts(spec: &Spec) -> Vec<(PathBuf, bool)> {
    let containers = spec.containers.peek();
    let mounts = containers.iter().flat_map(|container| &container.mounts).filter_map(|mount| {
        let volume = spec.volumes.iter().find(|volume| volume.name == mount.volume)?;
        let path = PathBuf::from_iter([volume.path.as_ref()?].into_iter().chain(&mount.subpath));
        Some((path, !mount.read_only))
    });
    mounts.collect()
}

/// Each host path that a pod here can write, with its app if `grants` may read that.
pub(crate) fn writers(
    cluster: &Cluster,
    pods: &LocalPods,
    grants: &records::Grants,
) -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    for pod in pods.iter().map(|(_, pod)| pod.record()) {
        let name =
            grants.reads(Some(&pod.namespace)).then(|| format!("{}/{}", pod.namespace, pod.app));
        let all = cluster.sched.spec_of(&pod.namespace, &pod.app).into_iter().flat_map(mounts);
        found.extend(
            all.filter(|it| it.1).map(|(path, _)| (path, name.clone().unwrap_or_default())),
        );
    }
    found
}

/// Checks the paths as a spec spells them. `is_trusted`: its operator can open the repository
/// anyway, and so may mount it read-only, or a directory above it.
pub(super) fn check(spec: &Spec, is_trusted: bool, cluster: &Cluster) -> Result<(), Refusal> {
    let Some(repository) = repository(&spec.namespace, cluster) else { return Ok(()) };
    let is_refused = |(path, is_writable): &(PathBuf, bool)| match is_trusted {
        true => *is_writable && path.starts_with(&repository),
        false => beneath::reaches(path, *is_writable, &repository),
    };
    let copies = spec.volumes.iter().filter_map(|it| it.copy.as_ref()?.to.as_ref());
    let copies = copies.map(PathBuf::from).filter(|to| to.starts_with(&repository));
    match mounts(spec).into_iter().filter(is_refused).map(|(path, _)| path).chain(copies).next() {
        Some(path) => Err(Refusal::Repository(containers::Error::Closed { path, repository })),
        None => Ok(()),
    }
}

/// Stops the pods that mount a directory which has become the backup repository.
pub(in crate::node) fn stop_pods_in_repository(
    cluster: &Cluster,
    pods: &LocalPods,
    out: &mut Outbox,
) {
    for (claim, pod) in pods.iter() {
        let spec = cluster.sched.spec_of(&pod.record().namespace, &pod.record().app);
        // Without granted directories, only the paths in the spec count.
        if spec.and_then(|spec| closed_to(spec, &[], cluster)).is_some() {
            let failure = Failure::retryable("it mounts the backup repository");
            out.push(Effect::Pod(Input::Broken { claim: claim.clone(), failure }));
        }
    }
}

/// The directory to which the mounts of a stored app's pod must not lead, also by links. `None` if
/// they cannot: resolving it would make the pod wait for a silent file server.
pub(in crate::node) fn closed_to(
    spec: &Spec,
    granted: &[PathBuf],
    cluster: &Cluster,
) -> Option<PathBuf> {
    spec.volumes.iter().find(|volume| volume.path.is_some())?;
    let (repository, mounts) = (repository(&spec.namespace, cluster)?, mounts(spec));
    let is_named = mounts.iter().any(|(path, it)| beneath::reaches(path, *it, &repository));
    let is_meant = is_named
        && signer_deploys_in(spec, backup::NAMESPACE, cluster)
        && check(spec, true, cluster).is_ok();
    let is_near = is_named || mounts.iter().any(|(path, _)| may_lead(path, granted, &repository));
    (is_near && !is_meant).then_some(repository)
}

/// Links stay within their granted directory.
fn may_lead(path: &Path, granted: &[PathBuf], repository: &Path) -> bool {
    granted.iter().any(|dir| path.starts_with(dir) && beneath::reaches(dir, true, repository))
}

/// A granted directory that the agent reads or writes for a namespace.
pub(crate) struct HostDirectory {
    path: PathBuf,
    granted: Vec<PathBuf>,
    closed: Option<PathBuf>,
}

impl HostDirectory {
    /// # Errors
    /// This node does not grant the path to the namespace, or it is in the backup repository.
    pub(crate) fn new(
        path: &str,
        namespace: &str,
        cluster: &Cluster,
        pods: &LocalPods,
    ) -> Result<Self, Error> {
        let (needed, path) = (Demand::HostPath(path.to_owned()), PathBuf::from(path));
        if !needed.met_in(namespace, pods.host.features()) {
            return Err(Error::NotGranted { node: cluster.name().to_owned(), needed });
        }
        let granted = pods.host.grants_of(namespace).directories.clone();
        match repository(namespace, cluster).filter(|it| may_lead(&path, &granted, it)) {
            Some(repository) if path.starts_with(&repository) => {
                Err(Refusal::Repository(containers::Error::Closed { path, repository }).into())
            }
            closed => Ok(Self { path, granted, closed }),
        }
    }

    /// Opens it, on a thread that may block. `create` makes it if it is missing.
    pub(crate) fn open(&self, create: bool) -> containers::Result<OwnedFd> {
        let check = |dir: OwnedFd| match &self.closed {
            Some(closed) => beneath::check_closed(&dir, false, closed).map(|()| dir),
            None => Ok(dir),
        };
        if !create {
            return check(beneath::open(&self.path, &self.granted)?);
        }
        let mut ancestors = self.path.ancestors();
        ancestors.find_map(|dir| beneath::open(dir, &self.granted).ok()).map(check).transpose()?;
        check(beneath::make(&self.path, &self.granted)?)
    }
}
