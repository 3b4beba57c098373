//! Decides which volume of the flock each mount of a Compose project refers to.
//!
//! A volume has two names. Its identity in the flock (`source`) follows from its key or its path,
//! never from the services that mount it. The `name` of its `[[volume]]` entry is that of the local
//! volume that release 5157855 made for it, by which a deployment finds the files to adopt.

mod declared;
mod directories;
mod entry_names;
mod inherit;
mod of_images;
mod options;

use std::path::{Path, PathBuf};

use compact::{BTreeMap, BTreeSet};
use sched::Owner;

pub(crate) use self::directories::{Base, Directories};
use self::entry_names::EntryNames;
use crate::depends::Parts;
use crate::deployed::Container;
use crate::load::Project;
use crate::mounts::{From, Mount, Reader, files::add_volumes, within};
use crate::note::{Notes, Weight};
use crate::write::Table;
use crate::yaml::At;
use crate::{Error, Files, Request, Share, app, volume_name};

/// The mounts of each service.
pub(crate) type Mounts = BTreeMap<String, Vec<Mount>>;

/// How a file refers to a volume.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    /// A key of the top-level `volumes`.
    Key(String),
    /// A directory, by its absolute path.
    Directory(PathBuf),
    /// A file that a service writes.
    File(PathBuf),
    /// A mount without a source.
    Anonymous { service: String, target: String },
}

/// A named volume, and whether the file may create it.
pub(crate) struct Identity {
    pub(crate) owner: Owner,
    pub(crate) is_external: bool,
}

/// One volume of a project.
struct Volume {
    entry_name: String,
    /// `None` if each replica has its own.
    identity: Option<Identity>,
    /// Set if the file names its server.
    share: Option<Share>,
    /// The pods that mount it.
    pods: BTreeSet<String>,
}

/// The volumes of a project and their mounts.
pub(crate) struct Volumes<'a> {
    project: &'a Project,
    request: &'a Request,
    pub(crate) mounts: Mounts,
    /// See [`Conversion::copies`](crate::Conversion::copies).
    pub(crate) copies: BTreeMap<Owner, PathBuf>,
    by_source: BTreeMap<Source, Volume>,
}

/// Every mount of a volume, with its service.
fn uses(mounts: &Mounts) -> impl Iterator<Item = (&String, &Mount, &Source)> {
    mounts.iter().flat_map(|(service, mounts)| {
        mounts.iter().filter_map(move |mount| match &mount.from {
            From::Volume(source) => Some((service, mount, source)),
            _ => None,
        })
    })
}

/// Gives the readers of a file the volume in which another service writes it.
fn share_written_files(mounts: &mut Mounts, directories: &Directories<'_>, parts: &Parts) {
    let services = mounts.iter_mut().filter(|(name, _)| !parts.is_daemon(&parts.of[*name].pod));
    for mount in services.flat_map(|(_, mounts)| mounts) {
        if let From::Files { source, directory: None } = mount.from.clone()
            && directories.copied.contains(&source)
        {
            mount.subpath = source.file_name().map(|name| name.display().to_string());
            (mount.from, mount.files) = (From::Volume(Source::File(source)), Vec::new());
        }
    }
}

fn anonymous(namespace: &str, service: &str, target: &str) -> Owner {
    Owner::named(namespace, &volume_name::encode(&format!("anonymous/{service}{target}")))
}

/// The `[[volume]]` entry of a named volume, for a spec in `namespace`.
pub(crate) fn named_entry(name: &str, namespace: &str, identity: &Identity) -> Table {
    let mut table = Table::default().with("name", name).with("kind", "named");
    let owner = &identity.owner;
    if owner.namespace != namespace {
        table.set("source", format!("{}/{}", owner.namespace, owner.app));
    } else if owner.app != name {
        table.set("source", owner.app.as_str());
    }
    if identity.is_external {
        table.set("external", true);
    }
    table
}

/// Whether the volume must exist before the deployment, although the flock does not have it.
/// `--force external` creates it empty instead.
pub(crate) fn note_missing(request: &Request, owner: &Owner, at: &At, notes: &mut Notes) -> bool {
    let (key, volume) = ("volumes: external", format!("{}/{}", owner.namespace, owner.app));
    if request.force.contains("external") || request.force.contains("all") {
        notes.change("external", key, &volume, at, "a missing volume is created empty");
        return false;
    }
    let note = "the volume must exist; create it with `quelea volume create`, or from a tar \
                archive with `quelea volume import`";
    notes.add(Weight::Lacking, key, &volume, at, note);
    true
}

/// Notes that a daemon gets a local volume on each node in place of a named one.
pub(crate) fn note_daemon(volume: &str, is_shared: bool, app: &str, at: &At, notes: &mut Notes) {
    if is_shared {
        let note = format!(
            "an app that runs on every node cannot share the volume {volume}, which is on one \
             node; it would get separate volumes: give it a replica count, or mount a host path"
        );
        notes.change("separate-volumes", "volumes", app, at, note);
    } else {
        let note = format!(
            "the app runs on every node and needs a separate volume {volume} on each, with which it \
             cannot start; mount a host path, or give it a replica count"
        );
        notes.add(Weight::Blocker, "volumes", app, at, note);
    }
}

/// Refuses a subpath where a deployed container has its files in the root of a local volume.
pub(crate) fn note_new_subpath(subpath: &str, target: &str, app: &str, at: &At, notes: &mut Notes) {
    let note = format!(
        "the deployed app mounts the whole volume at {target}, so its files would be hidden; move \
         them into {target}/{subpath} first"
    );
    notes.change("subpaths", "volumes: subpath", app, at, note);
}

impl<'a> Volumes<'a> {
    pub(crate) fn new(
        files: &dyn Files,
        request: &'a Request,
        project: &'a Project,
        parts: &Parts,
        notes: &mut Notes,
    ) -> Result<Self, Error> {
        let mut directories = Directories::new(project, request);
        let mut reader = Reader {
            files,
            project,
            request,
            directories: &mut directories,
            written: Default::default(),
        };
        let mut mounts = Mounts::new();
        for (key, service) in project.services() {
            mounts.insert(key.name.clone(), reader.of(&key.name, service, notes)?);
        }
        share_written_files(&mut mounts, &directories, parts);
        add_volumes((request, &project.name), parts, &mut mounts, &mut directories, notes);
        of_images::add(request, project, parts, &mut mounts, notes);
        let names = EntryNames::new(project, &request.flock, &directories, &mounts);
        let mut volumes =
            Self { project, request, mounts, copies: BTreeMap::new(), by_source: BTreeMap::new() };
        volumes.check_subpaths(&names, notes);
        inherit::volumes_from(project, &mut volumes.mounts, notes)?;
        directories.find_host_paths(&mut volumes.mounts, &names, notes);
        directories.nest(&mut volumes.mounts, &names, parts, notes);

        let mut users: BTreeMap<Source, (At, BTreeSet<String>)> = BTreeMap::new();
        for (service, mount, source) in uses(&volumes.mounts) {
            let entry = users.entry(source.clone());
            let (_, pods) = entry.or_insert_with(|| (mount.at.clone(), BTreeSet::new()));
            pods.insert(parts.of[service].pod.clone());
        }
        for (source, (at, pods)) in users {
            let has_data = names.has_data(&source);
            let identity = match &source {
                Source::Key(key) => {
                    Some(declared::identity(project, request, key, has_data, &at, notes)?)
                }
                Source::Directory(path) => {
                    Some(Identity { owner: directories.owner(path), is_external: false })
                }
                Source::File(path) => {
                    Some(Identity { owner: directories.file_owner(path), is_external: false })
                }
                Source::Anonymous { service, target } => {
                    let owner = anonymous(&project.name, service, target);
                    let name = names.get(&source).unwrap_or_default();
                    let apps = request.flock.local_apps(&project.name, name);
                    // Release 5157855 may have run the service in the pod of another.
                    let app = app::name(&parts.of[service].pod);
                    let is_elsewhere = has_data && !apps.contains(&app.as_str());
                    let is_named =
                        pods.len() > 1 || is_elsewhere || request.flock.named.contains(&owner);
                    is_named.then_some(Identity { owner, is_external: false })
                }
            };
            let name = names.get(&source).or(identity.as_ref().map(|id| id.owner.app.as_str()));
            let entry_name = name.unwrap_or_default().to_owned();
            let share = match (&source, identity.as_ref().filter(|id| !id.is_external)) {
                (Source::Key(key), Some(identity)) => project
                    .volume(key)
                    .map_or(Ok(None), |node| Share::of_driver_opts(&identity.owner, node))?,
                _ => None,
            };
            let share = share.and_then(|s| s.unless_on_disk(&request.flock, has_data, &at, notes));
            if let (Source::Directory(path) | Source::File(path), Some(identity)) =
                (&source, &identity)
                && within(&directories.copied, path).next().is_some()
            {
                volumes.copies.insert(identity.owner.clone(), path.clone());
            }
            volumes.by_source.insert(source, Volume { entry_name, identity, share, pods });
        }
        Ok(volumes)
    }

    fn content_name(&self, path: &Path) -> String {
        format!("content/{}:unread", self.content_volume(path))
    }

    /// It does not depend on where the project is checked out.
    fn content_volume(&self, path: &Path) -> String {
        let mut bases = self.project.dir.ancestors().enumerate();
        let text = bases.find_map(|(up, dir)| {
            Some(format!("files{up}/{}", path.strip_prefix(dir).ok()?.display()))
        });
        volume_name::encode(&text.unwrap_or_default())
    }

    /// See [`Conversion::contents`](crate::Conversion::contents).
    pub(crate) fn contents(&self) -> BTreeMap<String, PathBuf> {
        let content = |mount: &Mount| match &mount.from {
            From::Content(path) => Some((self.content_name(path), path.clone())),
            _ => None,
        };
        self.mounts.values().flatten().filter_map(content).collect()
    }

    pub(crate) fn content_entry(&self, path: &Path) -> Table {
        Table::default()
            .with("name", self.content_volume(path))
            .with("kind", "image")
            .with("image", self.content_name(path))
    }

    /// As under Docker, a missing directory is created, unless another node might have it.
    pub(crate) fn host_entry(&self, service: &str, mount: &Mount, path: &Path) -> Table {
        let (flock, text) = (&self.request.flock, path.display().to_string());
        let is_created = match Container::of_service(self.request, &self.project.name, service)
            .volume_at(&mount.target)
        {
            Some(deployed) if deployed.path.as_ref() == Some(&text) => deployed.create,
            _ => {
                let is_data = !mount.read_only && path.extension().is_none();
                is_data
                    && !["/dev", "/run", "/var/run"].iter().any(|it| path.starts_with(it))
                    && !flock.is_outdated
                    && flock.granting_nodes(path) == 1
                    && path.parent().is_some_and(|it| flock.grants_path(it))
            }
        };
        let name = Some(app::name(&text)).filter(|it| !it.is_empty()).unwrap_or("root".into());
        let table = Table::default().with("name", name).with("kind", "host").with("path", text);
        if is_created { table.with("create", true) } else { table }
    }

    pub(crate) fn shares(&self) -> Vec<Share> {
        self.by_source.values().filter_map(|volume| volume.share.clone()).collect()
    }

    /// Release 5157855 ignored `volume.subpath`.
    fn check_subpaths(&self, names: &EntryNames, notes: &mut Notes) {
        for (service, mount, source) in uses(&self.mounts) {
            let (Some(subpath), Some(name)) = (&mount.subpath, names.get(source)) else { continue };
            let deployed = self.request.flock.local_mounts(&self.project.name, name);
            let is_whole = deployed.contains(&(app::name(service), mount.target.clone()));
            if is_whole && names.has_data(source) {
                note_new_subpath(subpath, &mount.target, service, &mount.at, notes);
            }
        }
    }

    /// The `[[volume]]` entry for one mount of a service.
    pub(crate) fn entry(
        &self,
        parts: &Parts,
        service: &str,
        (mount, source): (&Mount, &Source),
        notes: &mut Notes,
    ) -> Result<Table, Error> {
        let Volume { entry_name, identity, share, pods } = &self.by_source[source];
        let pod = &parts.of[service].pod;
        let of_kind =
            |kind: &str| Table::default().with("name", entry_name.as_str()).with("kind", kind);
        let mut table = match identity {
            Some(identity) if parts.is_daemon(pod) => {
                let exists = self.request.flock.named.contains(&identity.owner);
                let is_shared = pods.len() > 1 || identity.is_external || exists || share.is_some();
                note_daemon(entry_name, is_shared, service, &mount.at, notes);
                of_kind("local")
            }
            Some(identity) => {
                let table = named_entry(entry_name, &self.project.name, identity);
                share.iter().fold(table, |table, share| table.with("class", share.class.as_str()))
            }
            // Jobs and daemons have no local volumes, and nothing else mounts this one.
            None if parts.of[pod].is_job || parts.is_daemon(pod) => return Ok(of_kind("scratch")),
            None => of_kind("local"),
        };
        // Printed specs copy nothing, and must not start without the data.
        if self.request.is_offline
            && table.text("kind") == Some("named")
            && mount.options.is_none()
            && identity.as_ref().is_some_and(|it| self.copies.contains_key(&it.owner))
        {
            table.set("external", true);
        }
        if mount.no_copy {
            table.set("fill", false);
        }
        if let Source::Key(key) = source
            && let Some(node) = self.project.volume(key).and_then(|node| node.get(options::KEY))
        {
            options::check_one_runner(key, node, pods)?;
            options::apply(node, &mut table, notes);
        }
        if let Some(node) = &mount.options {
            options::apply(node, &mut table, notes);
        }
        Ok(table)
    }
}
