//! The bind mounts that no service writes, and that are too large for configs. They become images.

use std::path::Path;

use super::{Reader, is_placeholder};
use crate::deployed::Container;
use crate::load::is_true;
use crate::note::Notes;
use crate::values::{is_private, value_bytes_max};
use crate::yaml::Node;
use crate::{Entry, content_directory};

impl Reader<'_, '_> {
    pub(super) fn is_content(
        &self,
        service: &str,
        item: &Node,
        source: &Path,
        target: &str,
        notes: &mut Notes,
    ) -> bool {
        let flock = &self.request.flock;
        if self.request.is_offline
            || flock.is_outdated
            || !self.is_of_project(item, source)
            || self.is_written(source)
        {
            return false;
        }
        let container = Container::of_service(self.request, &self.project.name, service);
        let (deployed, entry) = (container.volume_at(target), self.files.stat(source));
        // If this machine lacks it, the deployment fails, and mounts nothing empty.
        if deployed.is_some_and(|it| it.image.is_some())
            && !matches!(entry, Some(Entry::File { .. }))
        {
            return true;
        }
        let is_large = match entry {
            Some(Entry::File { bytes, mode }) => bytes > value_bytes_max(is_private(mode)) as u64,
            Some(Entry::Directory) => {
                !flock.grants_path(source)
                    && self.uploads(&container, item, source, target, notes).is_none()
            }
            _ => false,
        };
        if is_large && self.has_volume(source) && !self.request.force.contains("reconvert") {
            let key = format!("volumes: {}", self.project.shown(source));
            container.note_kept(&key, "it is a copy in a named volume", &item.at, notes);
            return false;
        }
        is_large && deployed.is_none_or(|it| it.path.is_none() && !it.is_local())
    }

    /// Whether a service can write to this path, or in it.
    fn is_written(&self, source: &Path) -> bool {
        let all =
            self.project.services().iter().flat_map(|(_, service)| service.items_at("volumes"));
        let binds = all.filter(|it| {
            it.text_at("type").as_deref() == Some("bind") && !is_true(it, "read_only")
        });
        let sources = || binds.filter_map(|it| Some(it.text_at("source")?.into())).collect();
        super::overlaps(self.written.get_or_init(sources), source)
    }

    pub(super) fn is_empty(&self, directory: &Path) -> bool {
        self.small_files(directory, "")
            .is_some_and(|all| all.iter().all(|(path, _)| is_placeholder(path)))
    }

    pub(super) fn content_subpath(&self, source: &Path) -> String {
        let directory = content_directory(&self.project.name);
        match (self.files.stat(source), source.file_name()) {
            (Some(Entry::File { .. }), Some(name)) => format!("{directory}/{}", name.display()),
            _ => directory,
        }
    }
}
