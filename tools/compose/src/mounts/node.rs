//! The bind mounts that mean a path of a node, whatever this machine has there.

use std::path::{Path, PathBuf};

use super::{Reader, base, is_file_name};
use crate::Entry;
use crate::deployed::Container;
use crate::note::{Notes, Weight};
use crate::volumes::Base;
use crate::yaml::Node;

impl Reader<'_, '_> {
    pub(super) fn node_path(
        &self,
        service: &str,
        item: &Node,
        source: &Path,
        target: &str,
        notes: &mut Notes,
    ) -> Option<PathBuf> {
        let (flock, entry) = (&self.request.flock, self.files.stat(source));
        let container = Container::of_service(self.request, &self.project.name, service);
        let deployed = container.volume_at(target).and_then(|it| it.path.as_deref()).map(Path::new);
        let is_granted = flock.grants_path(source);
        if deployed == Some(source) {
            return (is_granted || entry != Some(Entry::Directory)).then(|| source.to_owned());
        }
        // It was deployed from a checkout in another place.
        let mut bases = self
            .project
            .dir
            .ancestors()
            .filter(|_| base(item) != Base::Root || source.starts_with(&self.project.dir));
        let relative = bases.find_map(|dir| source.strip_prefix(dir).ok());
        if let Some(path) = deployed.filter(|it| relative.is_some_and(|own| it.ends_with(own))) {
            let (key, effect) = (
                format!("volumes: {}", self.project.shown(source)),
                format!("it is the node's {}", path.display()),
            );
            container.note_kept(&key, &effect, &item.at, notes);
            return Some(path.to_owned());
        }
        if !is_granted {
            return None;
        }
        if self.has_volume(source) {
            let note = "a node grants this path, but its data is in a named volume already; for the \
                        node's, declare a volume with driver_opts: { type: none, device: PATH }";
            notes.add(Weight::Differs, "volumes", &self.project.shown(source), &item.at, note);
            return None;
        }
        let is_deployed =
            deployed.is_none() && (container.has_mount(target) || container.has_files(target));
        // The project's own settings are uploaded, also if it lies in a granted directory.
        let is_meant = base(item) == Base::Root
            || match entry {
                Some(Entry::Directory) => self.is_empty(source),
                Some(_) => false,
                None => !is_file_name(target),
            };
        (is_meant && !is_deployed).then(|| source.to_owned())
    }
}
