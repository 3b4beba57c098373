//! Translates a service's `volumes` into volumes, host directories or config objects.

mod content;
pub(crate) mod files;
mod local;
mod node;
mod system;

use std::cell::OnceCell;
use std::path::{Path, PathBuf};

use compact::BTreeSet;

use crate::deployed::Container;
use crate::load::{Project, is_true};
use crate::merge::WRITTEN_SOURCE;
use crate::note::{Notes, Weight};
use crate::values::{is_private, value_bytes_max};
use crate::volumes::{Base, Directories, Source};
use crate::write::Table;
use crate::yaml::{At, Node};
use crate::{Entry, Error, Files, Request};

pub(crate) const KERNEL_PATH: &str =
    "cannot mount over a container's /proc or /sys; use another path, such as /host/sys";

pub(crate) fn is_kernel_path(target: &str) -> bool {
    ["/proc", "/sys"].iter().any(|top| Path::new(target).starts_with(top))
}

/// The paths of a set that are at or below a directory.
pub(crate) fn within<'a>(
    paths: &'a BTreeSet<PathBuf>,
    dir: &'a Path,
) -> impl Iterator<Item = &'a PathBuf> {
    paths.range(dir.to_owned()..).take_while(move |path| path.starts_with(dir))
}

/// Whether a set has this path, one above it or one below it.
pub(crate) fn overlaps(paths: &BTreeSet<PathBuf>, path: &Path) -> bool {
    path.ancestors().any(|dir| paths.contains(dir)) || within(paths, path).next().is_some()
}

/// One entry of a container's `mounts`.
pub(crate) fn mount_entry(
    volume: String,
    path: String,
    subpath: Option<String>,
    read_only: bool,
) -> Table {
    let mut entry = Table::default().with("volume", volume).with("path", path);
    if let Some(subpath) = subpath {
        entry.set("subpath", subpath);
    }
    if read_only {
        entry.set("read_only", true);
    }
    entry
}

pub(crate) fn note_host_path(at: &At, path: &Path, notes: &mut Notes) {
    let command = sched::spec::node_set("grants.host_paths+=", &[&path.to_string_lossy()]);
    let note = format!("nodes must grant this host path: {command}");
    notes.add(Weight::Lacking, "volumes", &path.display().to_string(), at, note);
}

/// The steps of the budget for one mount.
const MOUNT_STEPS: usize = 100;
/// A folder with at most this many small files becomes one config object per file.
const FOLDER_FILES_MAX: usize = 16;
const FOLDER_BYTES_MAX: u64 = 256 << 10;
/// System folders, which it is useless to copy.
const SYSTEM: [&str; 10] = [
    "/proc",
    "/sys",
    "/dev",
    "/run",
    "/var/run",
    "/var/lib/docker",
    "/boot",
    "/lib/modules",
    "/var/log",
    "/media",
];
/// Files that only keep an empty directory in version control, or that a file manager leaves.
const PLACEHOLDERS: [&str; 8] = [
    ".gitkeep",
    ".gitignore",
    ".keep",
    ".hgkeep",
    ".empty",
    ".placeholder",
    ".DS_Store",
    "Thumbs.db",
];
/// File extensions. A missing path with one of these was meant as a file.
const ENDINGS: [&str; 28] = [
    "conf",
    "cnf",
    "cfg",
    "ini",
    "toml",
    "yml",
    "yaml",
    "json",
    "xml",
    "env",
    "properties",
    "sh",
    "sql",
    "txt",
    "crt",
    "pem",
    "key",
    "php",
    "js",
    "py",
    "html",
    "ico",
    "png",
    "lua",
    "tmpl",
    "template",
    "local",
    "override",
];

/// A mount of a service.
#[derive(Clone, Debug)]
pub(crate) struct Mount {
    pub(crate) at: At,
    pub(crate) target: String,
    pub(crate) read_only: bool,
    pub(crate) from: From,
    /// A new volume begins empty.
    pub(crate) no_copy: bool,
    pub(crate) subpath: Option<String>,
    /// Its `x-quelea`.
    pub(crate) options: Option<Node>,
    /// Local files that are mounted over it as secrets or configs, each with its target.
    pub(crate) files: Vec<(PathBuf, String)>,
    /// The container may change those.
    pub(crate) writes_files: bool,
    /// Only the image asks for it.
    pub(crate) is_implied: bool,
}

impl Mount {
    pub(crate) fn new(at: &At, target: &str, from: From) -> Self {
        Self {
            at: at.clone(),
            target: target.to_owned(),
            read_only: false,
            from,
            no_copy: false,
            subpath: None,
            options: None,
            files: Vec::new(),
            writes_files: false,
            is_implied: false,
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) enum From {
    Volume(Source),
    /// A directory of the node.
    Host(PathBuf),
    /// A file or directory that no service writes, as an image.
    Content(PathBuf),
    /// A file, or the files of a directory, as secrets or config objects.
    Files {
        source: PathBuf,
        /// Set for a directory that hides the image's.
        directory: Option<Base>,
    },
    Tmpfs {
        options: String,
    },
}

pub(crate) struct Reader<'a, 'p> {
    pub(crate) files: &'a dyn Files,
    pub(crate) project: &'a Project,
    pub(crate) request: &'a Request,
    pub(crate) directories: &'a mut Directories<'p>,
    /// The sources of all writable bind mounts, once they are needed.
    pub(crate) written: OnceCell<BTreeSet<PathBuf>>,
}

impl Reader<'_, '_> {
    /// All mounts of a service.
    pub(crate) fn of(
        &mut self,
        name: &str,
        service: &Node,
        notes: &mut Notes,
    ) -> Result<Vec<Mount>, Error> {
        let mut mounts = Vec::new();
        for item in service.get("volumes").map(Node::items).unwrap_or_default() {
            // Each directory above a source gets a name, and is looked up.
            let source = item.get("source").and_then(Node::literal).unwrap_or_default();
            self.project
                .budget
                .spend(MOUNT_STEPS + source.matches('/').count() * source.len() / 16);
            self.project.budget.check(&item.at)?;
            mounts.extend(self.one(name, item, notes)?);
        }
        Ok(mounts)
    }

    fn one(
        &mut self,
        service: &str,
        item: &Node,
        notes: &mut Notes,
    ) -> Result<Option<Mount>, Error> {
        let text = |key: &str| item.get(key).and_then(Node::scalar);
        let at = item.at.clone();
        let Some(target) = text("target").filter(|target| target.starts_with('/')) else {
            let error = Error::at(&at, "a volume has no absolute `target`");
            return Err(error.help("volumes are written SOURCE:/TARGET"));
        };
        let target = match target.trim_end_matches('/') {
            "" => "/".to_owned(),
            trimmed => trimmed.to_owned(),
        };
        let source = text("source").unwrap_or_default();
        let inner = item.get("volume");
        let is_volume = text("type").is_none_or(|kind| kind == "volume");
        if is_volume && !source.is_empty() && self.project.volume(&source).is_none() {
            let error =
                Error::at(&at, format!("the volume `{source}` is not declared in the file"));
            return Err(error.help(format!(
                "declare the volume under the top-level `volumes:` key; for a local directory \
                 write ./{source}"
            )));
        }
        let from = match text("type").as_deref() {
            Some("tmpfs") => {
                let size = item.text_at("tmpfs.size").map(|size| format!("size={size}"));
                let mode = item.integer_at::<u32>("tmpfs.mode");
                let mode = mode.map(|mode| format!("mode={mode:04o}"));
                Some(From::Tmpfs { options: [size, mode].map(Option::unwrap_or_default).join(",") })
            }
            Some("bind") => {
                let from = self.bind(service, item, Path::new(&source), &target, notes);
                from.map(|from| self.check_upload(service, item, &target, from, notes))
            }
            Some("volume") | None => Some(self.volume(service, &at, &source, &target, notes)),
            Some(kind) => {
                let note = format!("volumes of type {kind} are not supported");
                notes.add(Weight::Lacking, "volumes", service, &at, note);
                None
            }
        };
        let no_copy = inner.is_some_and(|inner| is_true(inner, "nocopy"));
        let declared = self.project.volume(&source).filter(|_| is_volume);
        let flags = declared.and_then(|volume| volume.text_at("driver_opts.o")).unwrap_or_default();
        let is_host = matches!(from, Some(From::Host(_)));
        let read_only = is_true(item, "read_only")
            || (is_host && flags.split(',').any(|flag| flag.trim() == "ro"));
        let subpath = item.text_at("volume.subpath").filter(|path| is_volume && !path.is_empty());
        let subpath = match &from {
            Some(From::Volume(Source::File(path))) => {
                path.file_name().map(|it| it.display().to_string())
            }
            Some(From::Content(path)) => Some(self.content_subpath(path)),
            _ => subpath,
        };
        let options = item.get("x-quelea").cloned();
        item.consume_at("x-quelea");
        if options.is_some() && !matches!(from, Some(From::Volume(_))) {
            let note = "ignored: this mount does not become a volume";
            notes.add(Weight::Lacking, "volumes: x-quelea", service, &at, note);
        }
        let Some(from) = from else {
            // A note says that the whole mount is left out.
            item.consume();
            return Ok(None);
        };
        let files = match &from {
            From::Files { source, directory: None } => vec![(source.clone(), target.clone())],
            From::Files { source, .. } => self.small_files(source, &target).unwrap_or_default(),
            _ => Vec::new(),
        };
        let writes_files =
            !files.is_empty() && !read_only && self.writes_files(service, &target, &at, notes);
        Ok(Some(Mount {
            writes_files,
            read_only,
            no_copy,
            subpath,
            options,
            files,
            ..Mount::new(&at, &target, from)
        }))
    }

    /// Keeps the system's files from being uploaded, and notes what an upload changes.
    fn check_upload(
        &self,
        service: &str,
        item: &Node,
        target: &str,
        from: From,
        notes: &mut Notes,
    ) -> From {
        let From::Files { source, .. } = &from else { return from };
        let (at, shown) = (&item.at, self.project.shown(source));
        let is_relative = base(item) == Base::Project;
        if system::contains(source, &self.project.dir, is_relative) {
            let container = Container::of_service(self.request, &self.project.name, service);
            if !container.has_files(target) {
                note_host_path(at, source, notes);
                return From::Host(source.clone());
            }
            let effect = "it is uploaded from this machine, not mounted from the node";
            container.note_kept(&format!("volumes: {shown}"), effect, at, notes);
        } else if !is_relative && !source.starts_with(&self.project.dir) {
            let note = "uploaded from this machine, although it is outside the project";
            notes.add(Weight::Differs, "volumes", &shown, at, note);
        }
        from
    }

    fn volume(
        &mut self,
        service: &str,
        at: &At,
        source: &str,
        target: &str,
        notes: &mut Notes,
    ) -> From {
        if source.is_empty() {
            let (service, target) = (service.to_owned(), target.to_owned());
            return From::Volume(Source::Anonymous { service, target });
        }
        let declared = self.project.volume(source);
        let options = declared.and_then(|node| node.get("driver_opts"));
        let option =
            |key: &str| options.and_then(|options| options.get(key)?.scalar()).unwrap_or_default();
        let device = option("device");
        match option("type").as_str() {
            "tmpfs" => return From::Tmpfs { options: option("o") },
            "none" if !device.is_empty() => return From::Host(device.into()),
            "nfs" | "nfs4" | "cifs" | "smb3" => {}
            "" if device.is_empty() && option("o").is_empty() => {}
            _ => {
                let note = "ignored, so the volume is on the node's disk; `type` can be none, tmpfs, \
                            nfs or cifs";
                notes.add(Weight::Lacking, "volumes: driver_opts", source, at, note);
            }
        }
        let driver = declared.and_then(|node| node.get("driver")).and_then(Node::scalar);
        if let Some(driver) = driver.filter(|driver| driver != "local") {
            let note = format!(
                "the volume driver {driver} is not supported; {source} would become a named \
                 volume on the node's disk"
            );
            notes.change("shares", "volumes: driver", "", at, note);
        }
        From::Volume(Source::Key(source.to_owned()))
    }

    /// Translates a bind mount of a path on the operator's machine.
    fn bind(
        &mut self,
        service: &str,
        item: &Node,
        source: &Path,
        target: &str,
        notes: &mut Notes,
    ) -> Option<From> {
        let (at, shown) = (&item.at, self.project.shown(source));
        let last =
            source.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        if last.ends_with(".sock") && (last.starts_with("docker") || last.starts_with("podman")) {
            notes.add(
                Weight::Blocker,
                "volumes: docker.sock",
                service,
                at,
                crate::note::DOCKER_SOCKET,
            );
            return None;
        }
        if is_kernel_path(target) {
            notes.add(Weight::Lacking, "volumes: /proc, /sys", service, at, KERNEL_PATH);
            return None;
        }
        if ["/etc/localtime", "/etc/timezone"].iter().any(|path| source == Path::new(path)) {
            let note = "the host's time zone is not mounted; containers use that of their image, usually \
                 UTC; set TZ in `environment`";
            let weight =
                if target == "/etc/localtime" { Weight::Differs } else { Weight::Needless };
            notes.add(weight, "volumes: /etc/localtime", service, at, note);
            return None;
        }
        if source == Path::new("/") {
            return Some(From::Host(source.to_owned()));
        }
        if SYSTEM.iter().any(|path| source.starts_with(path)) {
            note_host_path(at, source, notes);
            return Some(From::Host(source.to_owned()));
        }
        if let Some(path) = self.node_path(service, item, source, target, notes) {
            return Some(From::Host(path));
        }
        if self.is_content(service, item, source, target, notes) {
            return Some(From::Content(source.to_owned()));
        }
        if let Some(volume) = self.written_file(service, item, source, target) {
            return Some(volume);
        }
        match self.files.stat(source) {
            Some(Entry::File { bytes, mode }) => {
                let most = value_bytes_max(is_private(mode));
                if bytes <= most as u64 {
                    return Some(From::Files { source: source.to_owned(), directory: None });
                }
                let note = format!(
                    "{shown} is too large to mount (more than {most} bytes); add the file to the \
                     image, or mount its directory"
                );
                notes.change("large-files", "volumes", service, at, note);
                None
            }
            Some(Entry::Directory) => Some(self.directory(service, item, source, target, notes)),
            Some(Entry::Other) => {
                let note = format!(
                    "{shown} is a socket or a device and is left out: a spec can mount it with \
                     `kind = \"host\"`, see `quelea app spec --help volume`"
                );
                notes.add(Weight::Lacking, "volumes", service, at, note);
                None
            }
            None if system::is_file(source) && !self.directories.is_in_volume(source) => {
                note_host_path(at, source, notes);
                Some(From::Host(source.to_owned()))
            }
            None if is_file_name(&last) || is_file_name(target) => {
                let note = "the file does not exist and would not be mounted (Docker would create an \
                     empty directory)";
                notes.change("missing-files", "volumes", &shown, at, note);
                None
            }
            None => {
                let container = Container::of_service(self.request, &self.project.name, service);
                if is_true(item, "read_only")
                    && container.has_files(target)
                    && !self.has_volume(source)
                {
                    let note = "the directory does not exist here, so an empty volume would replace the deployed files";
                    notes.change("missing-files", "volumes", &shown, at, note);
                }
                Some(self.directories.add(source, base(item)))
            }
        }
    }

    /// The files of a folder and where they are in the container, if they are few and small.
    fn small_files(&self, dir: &Path, target: &str) -> Option<Vec<(PathBuf, String)>> {
        let (mut found, mut bytes_left) = (Vec::new(), FOLDER_BYTES_MAX);
        let mut folders = vec![(dir.to_owned(), target.to_owned())];
        while let Some((dir, target)) = folders.pop() {
            let mut names = self.files.names(&dir).ok()?;
            names.sort();
            for name in names {
                let (path, target) = (dir.join(&name), format!("{target}/{name}"));
                match self.files.stat(&path)? {
                    Entry::File { bytes, .. } => {
                        bytes_left = bytes_left.checked_sub(bytes)?;
                        found.push((path, target));
                    }
                    Entry::Directory => folders.push((path, target)),
                    Entry::Other => return None,
                }
                if found.len() + folders.len() > FOLDER_FILES_MAX {
                    return None;
                }
            }
        }
        Some(found)
    }
}

/// What the source of a bind mount is written relative to.
fn base(item: &Node) -> Base {
    match item.get(WRITTEN_SOURCE).and_then(Node::literal).and_then(|text| text.chars().next()) {
        Some('/') => Base::Root,
        Some('~') => Base::Home,
        _ => Base::Project,
    }
}

fn is_placeholder(path: &Path) -> bool {
    PLACEHOLDERS.iter().any(|name| path.ends_with(name))
}

fn is_file_name(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or_default();
    name.rsplit_once('.')
        .is_some_and(|(stem, ending)| !stem.is_empty() && ENDINGS.contains(&ending))
}
