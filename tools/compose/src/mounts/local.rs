//! Decides what becomes of the files and directories that a service mounts from this machine.
//! docs/reference/compose.md has the same rules as a table.

use std::path::{Path, PathBuf};

use super::{From, Reader, base, is_placeholder, note_host_path, system};
use crate::deployed::Container;
use crate::load::is_true;
use crate::note::{Notes, Weight};
use crate::values::{is_private, value_bytes_max};
use crate::volumes::{Base, Source};
use crate::yaml::{At, Node};
use crate::{Entry, app};

const SQLITE_HEADER: &[u8] = b"SQLite format 3\0";

/// Most files of settings lack `:ro`, so only an explicit `:rw` says that a service writes them.
fn says_writable(item: &Node) -> bool {
    item.get("read_only").is_some() && !is_true(item, "read_only")
}

impl Reader<'_, '_> {
    pub(super) fn is_of_project(&self, item: &Node, source: &Path) -> bool {
        let (dir, is_relative) = (&self.project.dir, base(item) == Base::Project);
        let is_above = dir.parent().is_none_or(|parent| parent.starts_with(source));
        (is_relative || source.starts_with(dir))
            && !is_above
            && !system::contains(source, dir, is_relative)
    }

    fn service(&self, name: &str) -> Option<&Node> {
        self.project.root.get("services")?.get(name)
    }

    /// Whether the path belongs to the project, and the service can have a named volume.
    fn may_copy(&self, service: &str, item: &Node, source: &Path) -> bool {
        let mode =
            self.service(service).and_then(|it| it.text_at("deploy.mode")).unwrap_or_default();
        self.is_of_project(item, source) && !mode.starts_with("global")
    }

    pub(super) fn has_volume(&self, source: &Path) -> bool {
        self.directories.is_in_volume(source)
            || self.request.flock.named.contains(&self.directories.file_owner(source))
    }

    /// Whether the uploaded files of a mount without `:ro` are writable. To make them so would
    /// replace a deployed pod, so that waits for its next image.
    pub(super) fn writes_files(
        &self,
        service: &str,
        target: &str,
        at: &At,
        notes: &mut Notes,
    ) -> bool {
        let container = Container::of_service(self.request, &self.project.name, service);
        let image = self.service(service).map(|node| app::image_name(self.project, service, node));
        let is_kept = container.has_files(target)
            && !container.writes_files(target)
            && image.is_some_and(|it| container.runs(&it));
        if is_kept || self.request.flock.is_outdated {
            let note = "the files are read-only until all nodes are upgraded, and then until the \
                        service's image changes or you pass `--force reconvert`";
            notes.add(Weight::Differs, "volumes", target, at, note);
            return false;
        }
        true
    }

    /// The files of a small directory, unless one is outside the project and not deployed so.
    pub(super) fn uploads(
        &self,
        container: &Container<'_>,
        item: &Node,
        source: &Path,
        target: &str,
        notes: &mut Notes,
    ) -> Option<Vec<(PathBuf, String)>> {
        let files = self.small_files(source, target)?;
        let link = files
            .iter()
            .find(|(path, target)| self.files.leads_outside(path) && !container.has_files(target));
        let Some((link, _)) = link else { return Some(files) };
        let note = "a link leads outside the project, so the container gets only the link, as under \
                    Docker; `--force links` uploads its target";
        notes.add(Weight::Lacking, "volumes", &self.project.shown(link), &item.at, note);
        None
    }

    /// A file that holds data gets a volume of its own.
    pub(super) fn written_file(
        &mut self,
        service: &str,
        item: &Node,
        source: &Path,
        target: &str,
    ) -> Option<From> {
        let has_volume = self.request.flock.named.contains(&self.directories.file_owner(source));
        let volume = From::Volume(Source::File(source.to_owned()));
        let Some(Entry::File { bytes, mode }) = self.files.stat(source) else {
            return has_volume.then_some(volume);
        };
        let most = value_bytes_max(is_private(mode));
        let is_data = || {
            bytes == 0
                || bytes > most as u64
                || self.files.read(source, most).is_ok_and(|it| it.starts_with(SQLITE_HEADER))
        };
        let is_config = is_true(item, "read_only")
            || Container::of_service(self.request, &self.project.name, service).has_files(target);
        let is_written = has_volume || says_writable(item) || (!is_config && is_data());
        (is_written && self.may_copy(service, item, source)).then(|| {
            self.directories.copied.insert(source.to_owned());
            volume
        })
    }

    /// Translates a bind mount of a directory that exists on this machine.
    pub(super) fn directory(
        &mut self,
        service: &str,
        item: &Node,
        source: &Path,
        target: &str,
        notes: &mut Notes,
    ) -> From {
        let (at, shown) = (&item.at, self.project.shown(source));
        let container = Container::of_service(self.request, &self.project.name, service);
        let deployed = container.volume_at(target);
        let (small, may_copy) = (
            self.uploads(&container, item, source, target, notes),
            self.may_copy(service, item, source),
        );
        let is_empty =
            small.as_ref().is_some_and(|all| all.iter().all(|(path, _)| is_placeholder(path)));
        let is_granted = self.request.flock.grants_path(source);
        if deployed.is_some_and(|volume| volume.path.as_ref().is_some_and(|path| source == path)) {
            if is_empty || (may_copy && !is_granted) {
                container.note_kept(
                    &format!("volumes: {shown}"),
                    "it is a host path, not a volume",
                    at,
                    notes,
                );
            }
            return From::Host(source.to_owned());
        }
        let is_settings = target.starts_with("/etc/") || target.contains("entrypoint");
        let stays_volume = may_copy
            && deployed.is_some()
            && self.directories.is_in_volume(source)
            && !container.has_files(target);
        let is_config = if is_true(item, "read_only") {
            !stays_volume
        } else {
            is_settings && (!says_writable(item) || container.has_files(target))
        };
        if is_config && small.is_some_and(|files| !files.is_empty()) {
            return From::Files { source: source.to_owned(), directory: Some(base(item)) };
        }
        if !is_empty && !self.directories.is_in_volume(source) && (is_granted || !may_copy) {
            if !is_granted {
                note_host_path(at, source, notes);
            }
            return From::Host(source.to_owned());
        }
        if !is_empty && may_copy {
            self.directories.copied.insert(source.to_owned());
        } else if !is_empty {
            let note = "the directory is a named volume already, so the files on this machine \
                        are not used; copy them in with `quelea volume import`";
            notes.add(Weight::Differs, "volumes", &shown, at, note);
        }
        self.directories.add(source, base(item))
    }
}
