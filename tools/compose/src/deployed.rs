//! How a container is deployed now.
//!
//! Another kind of mount replaces the pods, and what they have written outside volumes is lost. So
//! a mount stays as it is deployed until the operator asks for the change.

use std::path::Path;

use sched::{Spec, spec};

use crate::note::{Notes, Weight};
use crate::yaml::At;
use crate::{App, Flock, Request, app};

/// The `--force` value that asks for it. `all` does not, since pipelines pass that at every run.
const FORCE: &str = "reconvert";

/// A container of the input, with its deployed version if that has to be kept.
pub(crate) struct Container<'a> {
    /// Its service or workload, for notes.
    pub(crate) name: &'a str,
    pub(crate) deployed: Option<(&'a Spec, &'a spec::Container)>,
}

impl<'a> Container<'a> {
    /// A service may run in the pod of another.
    pub(crate) fn of_service(request: &'a Request, namespace: &str, name: &'a str) -> Self {
        let own = Self::of_workload(request, namespace, name, name);
        match own.deployed {
            Some(_) => own,
            None => Self::find(request, name, name, |spec| spec.namespace == namespace),
        }
    }

    pub(crate) fn of_workload(
        request: &'a Request,
        namespace: &str,
        name: &'a str,
        container: &str,
    ) -> Self {
        let app = app::name(name);
        Self::find(request, name, container, |spec| spec.namespace == namespace && spec.app == app)
    }

    fn find(
        request: &'a Request,
        name: &'a str,
        container: &str,
        is_app: impl Fn(&Spec) -> bool,
    ) -> Self {
        let container = app::name(container);
        let deployed = request.flock.specs.iter().filter(|spec| is_app(spec)).find_map(|spec| {
            Some((spec, spec.containers.iter().find(|other| other.name == container)?))
        });
        Self { name, deployed: deployed.filter(|_| !request.force.contains(FORCE)) }
    }

    pub(crate) fn runs(&self, image: &str) -> bool {
        self.deployed.is_some_and(|(_, container)| container.image == image)
    }

    pub(crate) fn waits_for(&self, service: &str) -> bool {
        self.deployed.is_some_and(|(spec, _)| spec.before.contains(&app::name(service)))
    }

    /// Each path with the volume that is mounted there.
    pub(crate) fn volumes(&self) -> impl Iterator<Item = (&'a str, &'a spec::Volume)> {
        self.deployed.into_iter().flat_map(|(spec, container)| {
            container.mounts.iter().filter_map(move |mount| {
                let volume = spec.volumes.iter().find(|volume| volume.name == mount.volume)?;
                Some((mount.path.as_str(), volume))
            })
        })
    }

    /// Whether a volume or a tmpfs is mounted at this path.
    pub(crate) fn has_mount(&self, target: &str) -> bool {
        let mut tmpfs = self.deployed.iter().flat_map(|(_, container)| &container.tmpfs);
        tmpfs.any(|tmpfs| tmpfs.path == target) || self.volumes().any(|(path, _)| path == target)
    }

    /// Whether a secret or a config is mounted at this path or below it.
    pub(crate) fn has_files(&self, target: &str) -> bool {
        let files = self.deployed.iter().flat_map(|(_, it)| it.secrets.iter().chain(&it.configs));
        files.filter_map(|file| file.path.as_ref()).any(|path| Path::new(path).starts_with(target))
    }

    /// The paths of its secrets and configs that have this mode.
    pub(crate) fn files_with_mode(&self, mode: u32) -> impl Iterator<Item = &'a str> {
        let files =
            self.deployed.into_iter().flat_map(|(_, it)| it.secrets.iter().chain(&it.configs));
        files.filter(move |file| file.mode == mode).filter_map(|file| file.path.as_deref())
    }

    /// Whether it has such a file that it may write.
    pub(crate) fn writes_files(&self, target: &str) -> bool {
        let files = self.deployed.iter().flat_map(|(_, it)| it.secrets.iter().chain(&it.configs));
        files
            .filter(|it| it.writable)
            .flat_map(|it| &it.path)
            .any(|path| Path::new(path).starts_with(target))
    }

    pub(crate) fn volume_at(&self, target: &str) -> Option<&'a spec::Volume> {
        self.volumes().find(|(path, _)| *path == target).map(|(_, volume)| volume)
    }

    /// Notes that a first deployment would convert `key` in another way.
    pub(crate) fn note_kept(&self, key: &str, effect: &str, at: &At, notes: &mut Notes) {
        let note = format!("kept as it is deployed: {effect}. `--force {FORCE}` converts it anew");
        notes.add(Weight::Lacking, key, self.name, at, note);
    }
}

/// Whether the flock has all these apps already, with the same images.
pub(crate) fn has_all(flock: &Flock, apps: &[App]) -> bool {
    let images = |spec: &Spec| Vec::from_iter(spec.containers.iter().map(|it| it.image.clone()));
    let specs =
        compact::BTreeMap::from_iter(flock.specs.iter().map(|it| ((&it.namespace, &it.app), it)));
    apps.iter().all(|app| {
        let old = specs.get(&(&app.namespace, &app.name));
        old.is_some_and(|old| {
            Spec::parse(&app.text, "").is_ok_and(|new| images(&new) == images(old))
        })
    })
}
