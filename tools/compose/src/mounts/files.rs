//! Directories whose files are mounted one by one, as secrets and configs.
//!
//! Something has to lie beneath those files, or the image's directory would show and take what the
//! container writes. That is an empty, read-only directory, or a named volume if a service writes.

use std::path::{Path, PathBuf};

use compact::BTreeSet;

use super::{From, is_placeholder, mount_entry};
use crate::depends::Parts;
use crate::deployed::Container;
use crate::note::{Notes, Weight};
use crate::volumes::{Directories, Mounts};
use crate::write::{Document, Table, Toml};
use crate::yaml::At;
use crate::{Request, volume_name};

/// The volume that holds the empty directories of a pod.
const VOLUME: &str = "mounted-files";
/// From these counts on, a tmpfs serves instead. They are the limits of a spec in release 0.5, and
/// stay so, or an upgrade would change specs.
const FULL_VOLUMES: usize = 16;
const FULL_MOUNTS: usize = 32;
/// The node puts files of its own at these paths.
const NODE_PATHS: [&str; 5] =
    ["/etc/hosts", "/run/secrets", "/run/configs", "/var/run/secrets", "/var/run/configs"];
/// The programs that read these directories refuse the mode 1777, which an `empty` volume has.
const PRIVATE: [&str; 3] = [".ssh", "ssh", ".gnupg"];

/// Whether a directory of files may hide the image's. If not, a note says why.
pub(crate) fn may_hide(
    container: &Container<'_>,
    target: &str,
    at: &At,
    notes: &mut Notes,
) -> bool {
    if NODE_PATHS.iter().any(|path| Path::new(path).starts_with(target)) {
        let note =
            "the files are added to the image's directory; what is written there is not kept";
        notes.add(Weight::Differs, &format!("mount at {target}"), container.name, at, note);
        return false;
    }
    let is_kept = container.has_files(target) && !container.has_mount(target);
    if is_kept {
        let effect = "the files are added to the image's directory, and what is written there is \
                      lost with the pod; save it with `quelea pod cp`";
        container.note_kept(&format!("mount at {target}"), effect, at, notes);
    }
    !is_kept
}

/// Puts a volume beneath each directory of files that a service writes to.
pub(crate) fn add_volumes(
    (request, namespace): (&Request, &str),
    parts: &Parts,
    mounts: &mut Mounts,
    directories: &mut Directories<'_>,
    notes: &mut Notes,
) {
    let writable = mounts.values().flatten().filter(|mount| !mount.read_only);
    let written: BTreeSet<PathBuf> = writable
        .filter_map(|mount| match &mount.from {
            From::Files { source, directory: Some(_) } => Some(source.clone()),
            _ => None,
        })
        .chain(directories.paths.iter().cloned())
        .collect();
    for (service, mounts) in mounts {
        let container = Container::of_service(request, namespace, service);
        for mount in mounts {
            let From::Files { source, directory: Some(base) } = mount.from.clone() else {
                continue;
            };
            if !may_hide(&container, &mount.target, &mount.at, notes) {
                mount.from = From::Files { source, directory: None };
            } else if parts.is_daemon(&parts.of[service].pod) {
                if !mount.read_only {
                    let note = "a global service has no volume here: the files are added to the \
                                image's directory, and new ones are lost with the pod";
                    notes.add(Weight::Differs, "volumes", &mount.target, &mount.at, note);
                    mount.from = From::Files { source, directory: None };
                }
            } else if source.ancestors().any(|dir| written.contains(dir)) {
                mount.from = directories.add(&source, base);
                mount.files.retain(|(path, _)| !is_placeholder(path));
                mount.no_copy = !mount.files.is_empty();
                if mount.no_copy && !mount.read_only {
                    let note = "new files are kept in a named volume, which ties the service to one \
                                node; add `:ro` if it writes none, or `:rw` if it replaces those of \
                                the project";
                    notes.add(Weight::Differs, "volumes", &mount.target, &mount.at, note);
                }
            }
        }
    }
}

/// Mounts an empty directory at each target.
pub(crate) fn hide(targets: Vec<String>, container: &mut Table, document: &mut Document) {
    for target in targets {
        let is_full = document.volumes.len() >= FULL_VOLUMES
            || matches!(container.get("mounts"), Some(Toml::List(all)) if all.len() >= FULL_MOUNTS);
        if is_full || target.split('/').any(|name| PRIVATE.contains(&name)) {
            container.push("tmpfs", Table::default().with("path", target).with("mode", "0555"));
            continue;
        }
        let volume =
            Table::default().with("name", VOLUME).with("kind", "empty").with("size", "1Mi");
        let place = format!("{}{target}", container.text("name").unwrap_or_default());
        let subpath = Some(volume_name::hashed(&place, &place));
        container.push("mounts", mount_entry(document.add_volume(volume), target, subpath, true));
    }
}
