//! The `name` of each `[[volume]]` entry: that of the local volume with its files, if there is one.
//!
//! Release 5157855 named a directory after its last components, as few as were still free. These
//! names depend on the order of the file, which may have been edited since. So each local volume
//! goes to the volume that is mounted most like it, and never to two.

use std::cmp::Reverse;
use std::path::Path;

use compact::{BTreeMap, BTreeSet};
use sched::Owner;

use super::{Directories, Mounts, Source, anonymous, declared, uses};
use crate::load::Project;
use crate::{Flock, app, volume_name};

pub(super) struct EntryNames {
    names: BTreeMap<Source, String>,
    /// The volumes whose files are still in a local volume.
    with_data: BTreeSet<Source>,
}

/// A volume of the file.
struct Volume {
    source: Source,
    owner: Owner,
    /// Its name if release 5157855 converts this file.
    default: String,
    /// Its names in other orders of the file; the least ambiguous is last.
    others: Vec<String>,
    /// Each container that mounts it, and the path.
    mounts: Vec<(String, String)>,
}

/// The evidence that a local volume has a volume's files. Earlier fields weigh more.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Evidence {
    is_adopter: bool,
    /// Of the container and the path of a deployed mount, how many are the same.
    similarity: u8,
    specificity: usize,
    is_default: bool,
}

/// The names from a directory's last component to its whole path.
fn suffixes(project: &Project, path: &Path) -> Vec<String> {
    let shown = project.shown(path);
    let parts: Vec<&str> = shown.trim_start_matches(['.', '/']).split('/').collect();
    let names = (0..parts.len()).rev().map(|first| app::name(&parts[first..].join("-")));
    names.filter(|name| !name.is_empty()).collect()
}

fn volumes(project: &Project, directories: &Directories<'_>, mounts: &Mounts) -> Vec<Volume> {
    let keys = project.section("volumes").iter();
    let mut taken: BTreeSet<String> = keys.map(|(key, _)| app::name(&key.name)).collect();
    let mut of_directories = BTreeMap::new();
    for (index, path) in directories.paths.iter().enumerate() {
        let free = suffixes(project, path).into_iter().find(|name| !taken.contains(name));
        let name = free.unwrap_or_else(|| format!("folder-{}", index + 1));
        taken.insert(name.clone());
        of_directories.insert(path, name);
    }
    let mut by_source: BTreeMap<&Source, Vec<(String, String)>> = BTreeMap::new();
    for (service, mount, source) in uses(mounts) {
        by_source.entry(source).or_default().push((app::name(service), mount.target.clone()));
    }
    let volume = |(source, mounts): (&Source, Vec<(String, String)>)| {
        let (owner, default, others) = match source {
            Source::Key(key) => (declared::own(project, key), app::name(key), Vec::new()),
            Source::Directory(path) => {
                (directories.owner(path), of_directories[path].clone(), suffixes(project, path))
            }
            Source::File(path) => {
                let owner = directories.file_owner(path);
                (owner.clone(), owner.app, Vec::new())
            }
            Source::Anonymous { service, target } => {
                let name = app::name(&format!("{service}-{}", target.trim_start_matches('/')));
                (anonymous(&project.name, service, target), name, Vec::new())
            }
        };
        Volume { source: source.clone(), owner, default, others, mounts }
    };
    by_source.into_iter().map(volume).collect()
}

impl Volume {
    fn evidence(
        &self,
        name: &str,
        adopters: &[Owner],
        deployed: &[(String, String)],
    ) -> Option<Evidence> {
        let (is_adopter, is_default) = (adopters.contains(&self.owner), self.default == name);
        let pairs = deployed.iter().flat_map(|old| self.mounts.iter().map(move |new| (old, new)));
        let similarity =
            pairs.map(|(old, new)| u8::from(old.0 == new.0) + u8::from(old.1 == new.1));
        let similarity = similarity.max();
        let position = self.others.iter().position(|other| other == name);
        let is_directory = matches!(self.source, Source::Directory(_));
        let is_possible = is_default
            || (position.is_some() && similarity != Some(0))
            || (is_directory && name.starts_with("folder-") && similarity == Some(2));
        let specificity = if is_directory { position.unwrap_or(0) } else { usize::MAX };
        let similarity = similarity.unwrap_or(0);
        (is_adopter || (adopters.is_empty() && is_possible)).then_some(Evidence {
            is_adopter,
            similarity,
            specificity,
            is_default,
        })
    }
}

impl EntryNames {
    pub(super) fn new(
        project: &Project,
        flock: &Flock,
        directories: &Directories<'_>,
        mounts: &Mounts,
    ) -> Self {
        let (namespace, volumes) = (&project.name, volumes(project, directories, mounts));
        let local = flock.local.iter().filter(|local| local.namespace == *namespace);
        let local: BTreeSet<&str> = local.map(|local| local.name.as_str()).collect();
        let mut pairs = Vec::new();
        for &name in &local {
            let (adopters, deployed) =
                (flock.adopters(namespace, name), flock.local_mounts(namespace, name));
            for volume in &volumes {
                let evidence = volume.evidence(name, &adopters, &deployed);
                pairs.extend(evidence.map(|evidence| (Reverse(evidence), name, &volume.source)));
            }
        }
        pairs.sort();
        let mut done = Self { names: BTreeMap::new(), with_data: BTreeSet::new() };
        let mut taken = BTreeSet::new();
        for (Reverse(evidence), name, source) in pairs {
            if !done.names.contains_key(source) && taken.insert(name) {
                done.names.insert(source.clone(), name.to_owned());
                done.with_data.extend((!evidence.is_adopter).then(|| source.clone()));
            }
        }
        taken.extend(local);
        for Volume { source, owner, default, .. } in &volumes {
            done.names.entry(source.clone()).or_insert_with(|| {
                let is_free = !default.is_empty() && taken.insert(default.as_str());
                if is_free { default.clone() } else { volume_name::hashed(default, &owner.app) }
            });
        }
        done
    }

    /// `None` for a directory that the file does not name.
    pub(super) fn get(&self, source: &Source) -> Option<&str> {
        self.names.get(source).map(String::as_str)
    }

    /// Whether the volume's files are in the local volume of its entry's name.
    pub(super) fn has_data(&self, source: &Source) -> bool {
        self.with_data.contains(source)
    }
}
