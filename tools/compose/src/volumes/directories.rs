//! Mounted directories as named volumes.
//!
//! A directory's files are in the volume of the nearest directory at or above it that has one. A
//! directory gets a volume only if there is none such, so no edit moves files: a new child becomes
//! a subpath, and a new parent has the volumes of its children mounted inside it.

use std::path::{Path, PathBuf};

use compact::{BTreeMap, BTreeSet};
use sched::Owner;

use super::entry_names::EntryNames;
use super::{Mounts, Source, uses};
use crate::depends::Parts;
use crate::load::Project;
use crate::mounts::{From, Mount, note_host_path, overlaps, within};
use crate::note::{Notes, Weight};
use crate::volume_name::{decode, encode};
use crate::{Flock, Request};

/// What a path is written relative to. A volume's name must not depend on more than that: the
/// project may be checked out elsewhere, by another user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Base {
    Project,
    Home,
    Root,
}

/// The directories of a project that are volumes.
pub(crate) struct Directories<'a> {
    project: &'a Project,
    flock: &'a Flock,
    home: PathBuf,
    bases: BTreeMap<PathBuf, Base>,
    /// In the order of the file, which decided their names in release 5157855.
    pub(crate) paths: Vec<PathBuf>,
    /// The directories and files whose content on this machine belongs into their volumes.
    pub(crate) copied: BTreeSet<PathBuf>,
}

/// The part of `path` that is strictly below `parent`.
fn below(path: &Path, parent: &Path) -> Option<String> {
    let rest = path.strip_prefix(parent).ok()?.display().to_string();
    (!rest.is_empty()).then_some(rest)
}

fn directory(mount: &Mount) -> Option<PathBuf> {
    match &mount.from {
        From::Volume(Source::Directory(path)) => Some(path.clone()),
        _ => None,
    }
}

impl<'a> Directories<'a> {
    pub(super) fn new(project: &'a Project, request: &'a Request) -> Self {
        let home = request.vars.get("HOME").map_or("/", String::as_str).into();
        Self {
            project,
            flock: &request.flock,
            home,
            bases: BTreeMap::new(),
            paths: Vec::new(),
            copied: BTreeSet::new(),
        }
    }

    /// Records a mounted directory.
    pub(crate) fn add(&mut self, path: &Path, base: Base) -> From {
        // `${PWD}/data` is `./data`.
        let is_inside = path.starts_with(&self.project.dir) && self.project.dir.parent().is_some();
        let base = if is_inside { Base::Project } else { base };
        if !self.bases.contains_key(path) {
            self.paths.push(path.to_owned());
        }
        let known = self.bases.entry(path.to_owned()).or_insert(base);
        *known = base.min(*known);
        From::Volume(Source::Directory(path.to_owned()))
    }

    /// The volume of `dir/data` for ./data, `up1/data` for ../data, `home/data` for ~/data, and
    /// `root/data` for /data.
    fn spelled(&self, path: &Path, base: Base) -> Option<Owner> {
        let text = match base {
            Base::Project => self.project.dir.ancestors().enumerate().find_map(|(up, dir)| {
                let rest = below(path, dir)?;
                Some(if up == 0 { format!("dir/{rest}") } else { format!("up{up}/{rest}") })
            })?,
            Base::Home => format!("home/{}", below(path, &self.home)?),
            Base::Root => format!("root{}", path.display()),
        };
        Some(Owner::named(&self.project.name, &encode(&text)))
    }

    /// The volume that holds one file: that of `file0/a.db` for ./a.db, `file1/a.db` for ../a.db.
    pub(crate) fn file_owner(&self, path: &Path) -> Owner {
        let mut bases = self.project.dir.ancestors().enumerate();
        let text = bases.find_map(|(up, dir)| Some(format!("file{up}/{}", below(path, dir)?)));
        Owner::named(&self.project.name, &encode(&text.unwrap_or_default()))
    }

    /// The directory that a volume's name spells.
    fn path_of(&self, volume: &Owner) -> Option<PathBuf> {
        let text = decode(&volume.app).filter(|_| volume.namespace == self.project.name)?;
        let (base, rest) = text.split_once('/')?;
        let base = match base {
            "dir" => self.project.dir.as_path(),
            "home" => self.home.as_path(),
            "root" => Path::new("/"),
            up => self.project.dir.ancestors().nth(up.strip_prefix("up")?.parse().ok()?)?,
        };
        Some(base.join(rest))
    }

    fn existing(&self, path: &Path) -> Option<Owner> {
        let bases =
            self.bases.get(path).into_iter().chain(&[Base::Project, Base::Home, Base::Root]);
        let mut owners = bases.filter_map(|base| self.spelled(path, *base));
        owners.find(|owner| self.flock.named.contains(owner))
    }

    /// Whether the flock has a volume for this directory or for one above it.
    pub(crate) fn is_in_volume(&self, path: &Path) -> bool {
        path.ancestors().any(|dir| self.existing(dir).is_some())
    }

    /// The volume whose root is this directory.
    pub(super) fn owner(&self, path: &Path) -> Owner {
        let written = || self.spelled(path, *self.bases.get(path)?);
        let owner = self.existing(path).or_else(written).or_else(|| self.spelled(path, Base::Root));
        owner.expect("internal error: every path can be spelled from the root")
    }

    /// An absolute path that no service writes means files that the server has already.
    pub(super) fn find_host_paths(
        &self,
        mounts: &mut Mounts,
        names: &EntryNames,
        notes: &mut Notes,
    ) {
        let writable = mounts.values().flatten().filter(|mount| !mount.read_only);
        let mut filled: BTreeSet<PathBuf> = writable.filter_map(directory).collect();
        filled.extend(self.flock.named.iter().filter_map(|volume| self.path_of(volume)));
        let deployed = self.flock.host_paths(&self.project.name);
        for mount in mounts.values_mut().flatten() {
            let is_absolute = |path: &PathBuf| self.bases.get(path) == Some(&Base::Root);
            let Some(path) = directory(mount).filter(is_absolute) else { continue };
            let has_files =
                self.is_in_volume(&path) || names.has_data(&Source::Directory(path.clone()));
            let is_filled = overlaps(&filled, &path);
            if !has_files && (!is_filled || deployed.iter().any(|dir| path.starts_with(dir))) {
                note_host_path(&mount.at, &path, notes);
                mount.from = From::Host(path);
                continue;
            }
            let note = "the directory is kept in a named volume that starts empty, not at this path \
                        of the node; for that, grant the path first, or \
                        declare a volume with driver_opts: { type: none, device: PATH }";
            notes.add(Weight::Differs, "volumes", &path.display().to_string(), &mount.at, note);
        }
    }

    /// The directories that are the root of a volume.
    fn roots(&self, mounts: &Mounts, names: &EntryNames) -> BTreeSet<PathBuf> {
        let mounted: BTreeSet<PathBuf> =
            uses(mounts).filter_map(|(_, mount, _)| directory(mount)).collect();
        let mut roots: BTreeSet<PathBuf> =
            self.flock.named.iter().filter_map(|volume| self.path_of(volume)).collect();
        // Parents sort before their children.
        for path in &mounted {
            let existing = path.ancestors().filter(|dir| self.existing(dir).is_some());
            roots.extend(existing.map(Path::to_owned));
            let has_data = names.has_data(&Source::Directory(path.clone()));
            if has_data || !path.ancestors().any(|dir| roots.contains(dir)) {
                roots.insert(path.clone());
            }
        }
        roots
    }

    /// Rewrites each mount of a directory as a mount of the volumes that have its files.
    pub(super) fn nest(
        &self,
        mounts: &mut Mounts,
        names: &EntryNames,
        parts: &Parts,
        notes: &mut Notes,
    ) {
        let roots = self.roots(mounts, names);
        for (service, mounts) in mounts {
            let is_daemon = parts.is_daemon(&parts.of[service].pod);
            let mut inner = Vec::new();
            for mount in mounts.iter().filter(|_| !is_daemon) {
                inner.extend(self.inner_mounts(service, mount, mounts, &roots, notes));
            }
            for mount in mounts.iter_mut() {
                let Some(path) = directory(mount) else { continue };
                let root = path.ancestors().find(|dir| roots.contains(*dir)).unwrap_or(&path);
                mount.subpath = below(&path, root);
                mount.from = From::Volume(Source::Directory(root.to_owned()));
            }
            mounts.extend(inner);
        }
    }

    /// The mounts of the volumes below a mounted directory, unless another mount hides their place.
    fn inner_mounts(
        &self,
        service: &str,
        outer: &Mount,
        all: &[Mount],
        roots: &BTreeSet<PathBuf>,
        notes: &mut Notes,
    ) -> Vec<Mount> {
        let parent = match &outer.from {
            From::Volume(Source::Directory(path)) | From::Host(path) => path,
            From::Files { source, .. } | From::Content(source) => source,
            _ => return Vec::new(),
        };
        let mut inner = Vec::new();
        for (root, rest) in within(roots, parent).filter_map(|it| Some((it, below(it, parent)?))) {
            if !self.project.budget.spend(30 + all.len() + (rest.len() + outer.target.len()) / 8) {
                break;
            }
            let target = Path::new(&outer.target).join(rest);
            let hides = |other: &Mount| {
                target.starts_with(&other.target)
                    && below(Path::new(&other.target), Path::new(&outer.target)).is_some()
            };
            if all.iter().any(hides) {
                continue;
            }
            if matches!(outer.from, From::Host(_)) {
                // Its mount point would have to be created in a directory of the node.
                let note = format!(
                    "{} is a named volume, so the host path {} does not show its files; add a \
                     mount of it at {}",
                    self.project.shown(root),
                    self.project.shown(parent),
                    target.display()
                );
                notes.add(Weight::Lacking, "volumes", service, &outer.at, note);
                continue;
            }
            let (target, from) = (target.display().to_string(), Source::Directory(root.clone()));
            let mount = Mount::new(&outer.at, &target, From::Volume(from));
            inner.push(Mount {
                read_only: outer.read_only,
                no_copy: outer.no_copy && outer.files.is_empty(),
                ..mount
            });
        }
        inner
    }
}
