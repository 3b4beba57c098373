//! Compose files and Kubernetes objects, translated to specs.
//!
//! [`convert`] reads Compose files as `docker compose config` does, and writes one spec for each
//! service. It reads files only through [`Files`], and uses neither the network nor a clock. Each
//! key without an equivalent becomes a [`Note`], so nothing is dropped silently.
//!
//! The stages, one module each: `yaml` → `vars` (interpolation), `canonical` (short forms written
//! out), `merge`, `load` (settings, includes, `extends`, profiles) → `schema` (the form of each
//! value) → `volumes` (the volume behind each mount) → `app` (a service as a spec) → `write` (TOML
//! as a person would write it). Objects of Kubernetes go from `yaml` to `schema`, `kube` and
//! `write`. At the end, `unread` reports the keys that no stage has consumed.
//!
//! Each limit applies before the work that it bounds, and `budget` bounds what grows faster than
//! the input.
//!
//! The example `differential` compares the results with those of `docker compose config`,
//! `mutations` does so for invalid values, also with kube-apiserver, and `growth` measures costs.

mod allow;
mod app;
mod budget;
mod canonical;
mod clip;
mod defaults;
mod depends;
mod deploy;
mod deployed;
mod devices;
mod dotenv;
mod encoding;
mod environment;
mod flock;
#[doc(hidden)]
pub mod fuzz;
mod health;
mod host_access;
mod kube;
mod lan;
mod lifecycle;
mod load;
mod losses;
mod merge;
mod mounts;
mod names;
mod networks;
mod note;
mod ordered;
mod ports;
mod routes;
mod scalar;
mod schema;
mod service;
mod shape;
mod shares;
mod tmpfs;
mod unread;
mod values;
mod vars;
mod verify;
mod volume_name;
mod volumes;
mod words;
mod write;
mod yaml;

use std::fmt;
use std::path::{Path, PathBuf};

use compact::{BTreeMap, BTreeSet};

pub use app::name as project_name;
pub use encoding::{EncodingError, decode, is_utf16};
pub use flock::{Flock, HealthCheck, Image, LocalVolume};
pub use kube::stored::SourceObject;
pub use load::is_project;
pub use note::{Note, Weight};
pub use shares::Share;
pub use values::value_bytes_max;
pub use volume_name::keep_or_encode as volume_name;
pub use yaml::{At, FILE_BYTES_MAX};

/// A longer message or hint of an [`Error`] loses its middle.
const MESSAGE_BYTES_MAX: usize = 1500;
/// The hint for unexpanded template braces.
pub(crate) const TEMPLATE: &str = "`{{ }}` suggests an unrendered template; render it first, for \
                                   example with `helm template`, and pass the output";

/// The file system operations that a conversion needs.
pub trait Files {
    /// All bytes of a file.
    ///
    /// # Errors
    /// It cannot be read; [`std::io::ErrorKind::FileTooLarge`] if it has more than `most` bytes.
    fn read(&self, path: &Path, most: usize) -> std::io::Result<Vec<u8>>;

    /// The type of a path, or `None` if it does not exist. One that cannot be reached is a
    /// directory that cannot be read.
    fn stat(&self, path: &Path) -> Option<Entry>;

    /// The names in a directory.
    ///
    /// # Errors
    /// It cannot be read.
    fn names(&self, path: &Path) -> std::io::Result<Vec<String>>;

    /// Whether a link leads a path of the project out of it.
    fn leads_outside(&self, _path: &Path) -> bool {
        false
    }
}

/// A file or a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry {
    File {
        bytes: u64,
        mode: u32,
    },
    Directory,
    /// A socket or a device.
    Other,
}

/// The input of a conversion.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// Absolute paths. Later files override earlier ones. A directory stands for the files that
    /// `docker compose` reads when it is started there.
    pub files: Vec<PathBuf>,
    /// The project's name, which becomes the apps' namespace. Default: as in Docker Compose.
    pub project: Option<String>,
    /// Enabled profiles.
    pub profiles: Vec<String>,
    /// Instead of `.env`, absolute.
    pub env_files: Vec<PathBuf>,
    /// The base of the paths in `COMPOSE_ENV_FILES`, unless a directory is given.
    pub current_dir: PathBuf,
    /// The caller's own variables.
    pub vars: BTreeMap<String, String>,
    /// The changes of meaning that the user accepts: see [`Note::force`].
    pub force: BTreeSet<String>,
    /// What exists already. It decides which volume a name or a directory refers to.
    pub flock: Flock,
    /// No flock is asked, so an external volume cannot be looked up.
    pub is_offline: bool,
    /// Objects of earlier inputs, which are converted together with this one's.
    pub stored: Vec<SourceObject>,
    /// The notes that those had before. They are not given again.
    pub known_notes: Vec<Note>,
}

/// The result of a conversion.
#[derive(Clone, Debug, Default)]
pub struct Conversion {
    pub namespace: String,
    /// Whether the input is a Compose project, which lists all apps of its stack.
    pub is_compose: bool,
    /// The apps of the services in disabled profiles.
    pub inactive: BTreeSet<String>,
    /// The apps of the services whose routes cannot be translated, each with their host names.
    pub unpublished: BTreeMap<String, Vec<String>>,
    pub apps: Vec<App>,
    pub values: Vec<ValueObject>,
    pub builds: Vec<Build>,
    /// By image. One that is built is never pulled.
    pub pull_policies: BTreeMap<String, PullPolicy>,
    /// The images whose own user must not be root. [`Flock::images`] has to name that user.
    pub non_root_images: BTreeSet<String>,
    /// Volumes to create although no app mounts them. The specs describe all others.
    pub unmounted: Vec<UnmountedVolume>,
    /// The files and directories of this machine that fill named volumes.
    pub copies: BTreeMap<sched::Owner, PathBuf>,
    /// The read-only files and directories of this machine, by the image names that stand for them
    /// in the specs. Each image must have its path below [`content_directory`].
    pub contents: BTreeMap<String, PathBuf>,
    /// The input's objects of Kubernetes that a later conversion can need.
    pub objects: Vec<SourceObject>,
    /// Helm has rendered the input, perhaps with new random passwords.
    pub is_chart: bool,
    /// The servers that the input names. Their classes must exist before their volumes.
    pub shares: Vec<Share>,
    /// The most important first.
    pub notes: Vec<Note>,
    /// The Compose files or manifests, and all files that were read with them.
    pub paths: Vec<PathBuf>,
    pub read: BTreeSet<PathBuf>,
    /// The variables that a Compose project could use. They may be secret.
    pub variables: BTreeMap<String, String>,
}

/// A spec.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct App {
    pub namespace: String,
    pub name: String,
    /// The position of the service in its file.
    pub at: At,
    pub text: String,
}

impl App {
    /// Whether it comes from one of [`Request::stored`].
    #[must_use]
    pub fn is_stored(&self) -> bool {
        kube::stored::is_stored(&self.at)
    }
}

/// The named volume of a PersistentVolumeClaim that no workload of the input mounts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnmountedVolume {
    /// Its storage class, if it is on network storage.
    pub class: Option<String>,
    pub single_node: bool,
    /// 2 if its storage class asks for replication.
    pub replicas: Option<u8>,
    pub owner: sched::Owner,
    /// 0 for no limit.
    pub size_bytes: u64,
    /// The local volume that release 5157855 made for it, in the same namespace.
    pub local_name: String,
}

/// A secret or a config object that specs name.
#[derive(Clone, PartialEq, Eq)]
pub struct ValueObject {
    pub is_secret: bool,
    pub namespace: String,
    pub name: String,
    pub bytes: Vec<u8>,
    pub source: Source,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    File(PathBuf),
    Variable(String),
    /// Written in the Compose file itself.
    Inline,
    /// From one of [`Request::stored`].
    Stored,
}

impl fmt::Debug for ValueObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} from {:?}", self.name, self.source)
    }
}

/// A service's `pull_policy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PullPolicy {
    /// At every deployment, even if the flock has an image of that name.
    Always,
    /// Only if neither the flock nor the deployed app has it.
    Missing,
    Never,
}

/// An image that has to be built.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Build {
    pub image: String,
    pub context: String,
    /// Arguments of `docker build`, without the context.
    pub args: Vec<String>,
}

/// Why a conversion failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    pub at: Option<At>,
    pub message: String,
    /// How to fix it.
    pub help: Option<String>,
    /// The differences for which the file is refused, each after the value of `--force` that
    /// accepts it.
    pub differences: Box<[(&'static str, String)]>,
}

impl Error {
    /// An error without a place in a file.
    pub fn new(message: impl Into<String>) -> Self {
        let message = clip::clipped(&message.into(), MESSAGE_BYTES_MAX).into_owned();
        Self { at: None, message, help: None, differences: Box::default() }
    }

    pub(crate) fn at(at: &At, message: impl Into<String>) -> Self {
        Self { at: Some(at.clone()), ..Self::new(message) }
    }

    pub(crate) fn help(self, help: impl Into<String>) -> Self {
        Self { help: Some(clip::clipped(&help.into(), MESSAGE_BYTES_MAX).into_owned()), ..self }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(at) = &self.at {
            write!(f, "{at}: ")?;
        }
        write!(f, "{}", self.message)?;
        match &self.help {
            Some(help) => write!(f, "\n  help: {help}"),
            None => Ok(()),
        }
    }
}

impl std::error::Error for Error {}

/// Whether a text looks like a Compose file or like objects of Kubernetes.
#[must_use]
pub fn is_foreign(text: &str) -> bool {
    const KEYS: [&str; 3] = ["services", "include", "apiVersion"];
    let text = text.trim_start_matches('\u{feff}');
    // A spec may hold YAML in a multi-line string.
    if starts_as_toml(text) {
        return false;
    }
    let keys = text.lines().filter_map(|line| line.split_once(':').map(|(key, _)| key));
    let mut keys = keys.map(|key| key.trim_matches(['"', '\'']));
    // The lines find a file that is invalid YAML; the parser finds JSON and indented files.
    let has_key = |root: &yaml::Node| KEYS.iter().any(|key| root.get(key).is_some());
    keys.any(|key| KEYS.contains(&key))
        || (KEYS.iter().any(|key| text.contains(key))
            && yaml::parse("", text).is_ok_and(|documents| documents.iter().any(has_key)))
}

/// Whether the first line with content is a key or a table header of TOML.
fn starts_as_toml(text: &str) -> bool {
    let mut lines = text.lines().map(str::trim);
    let first = lines.find(|line| !line.is_empty() && !line.starts_with('#') && *line != "---");
    let is_key = |c: char| c.is_ascii_alphanumeric() || "_-.\"' \t".contains(c);
    first.is_some_and(|line| {
        line.starts_with('[') || line.trim_start_matches(is_key).starts_with('=')
    })
}

/// Translates Compose files, or objects of Kubernetes.
///
/// # Errors
/// The files are invalid, or their meaning would change in a way that [`Request::force`] does not
/// accept.
pub fn convert(files: &dyn Files, request: &Request) -> Result<Conversion, Error> {
    let files = &Recorder { files, read: Default::default() };
    let paths = load::paths(files, request)?;
    let mut converted = match load::objects(files, request, &paths)? {
        Some(documents) => kube::translate(request, &documents)?,
        None => {
            let project = load::load(files, request, &paths)?;
            let variables = project.vars.values.clone();
            Conversion { variables, ..app::translate(files, request, project)? }
        }
    };
    (converted.paths, converted.read) = (paths, files.read.take());
    converted.values.iter().try_for_each(values::check_size)?;
    losses::check(request, &converted)?;
    if request.is_offline {
        host_access::note_grants(&mut converted);
    }
    Ok(converted)
}

/// Notes the files that a conversion reads.
struct Recorder<'a> {
    files: &'a dyn Files,
    read: std::cell::RefCell<BTreeSet<PathBuf>>,
}

impl Files for Recorder<'_> {
    fn read(&self, path: &Path, most: usize) -> std::io::Result<Vec<u8>> {
        self.files.read(path, most).inspect(|_| _ = self.read.borrow_mut().insert(path.to_owned()))
    }

    fn stat(&self, path: &Path) -> Option<Entry> {
        self.files.stat(path)
    }

    fn names(&self, path: &Path) -> std::io::Result<Vec<String>> {
        self.files.names(path)
    }

    fn leads_outside(&self, path: &Path) -> bool {
        self.files.leads_outside(path)
    }
}

/// Translates [`Request::stored`] alone. No difference is refused.
///
/// # Errors
/// An object is invalid.
pub fn convert_stored(request: &Request) -> Result<Conversion, Error> {
    kube::translate(request, &[])
}

/// The directory of an image of [`Conversion::contents`] that has the files. A node adds some of
/// its own to the root.
#[must_use]
pub fn content_directory(namespace: &str) -> String {
    format!("{namespace}-files")
}

#[cfg(test)]
mod tests;
