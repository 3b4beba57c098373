//! Compose files and Kubernetes objects, translated to specs.
//!
//! [`convert`] reads Compose files as `docker compose config` does, and writes one spec for each service. It sees files through [`Files`] alone, and
//! touches neither the network nor a clock. Each key without a counterpart becomes one [`Note`]: nothing is left out in silence.
//!
//! The stages, one module each: `yaml` → `vars` (interpolation), `canonical` (short forms written out), `merge`, `load` (includes, `extends`,
//! profiles) → `app` (a service as a spec) → `write` (TOML as a person would write it). Objects of Kubernetes go from `yaml` to `kube` and `write`.

mod app;
mod canonical;
mod depends;
mod deploy;
mod devices;
mod dotenv;
mod health;
mod kube;
mod load;
mod merge;
mod mounts;
mod note;
mod ports;
mod routes;
mod scalar;
mod service;
mod shape;
mod values;
mod vars;
mod words;
mod write;
mod yaml;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};

pub use note::{Note, Weight};
pub use yaml::At;

/// What is said where braces of a template stand in place of values.
pub(crate) const TEMPLATE: &str = "`{{ }}` belongs to a template: run what fills it in first, as `helm template`, and give its output";

/// What is asked of the disk.
pub trait Files {
    /// The bytes of a file, at most `most` of them.
    ///
    /// # Errors
    /// It cannot be read.
    fn read(&self, path: &Path, most: usize) -> std::io::Result<Vec<u8>>;

    /// What a path is; nothing where there is none.
    fn look(&self, path: &Path) -> Option<Entry>;

    /// The names in a directory.
    ///
    /// # Errors
    /// It cannot be read.
    fn names(&self, path: &Path) -> std::io::Result<Vec<String>>;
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

/// What is to be translated.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// Absolute paths. Later ones are laid over earlier ones.
    pub files: Vec<PathBuf>,
    /// The project's name, which the apps have as their namespace. Default: as Docker Compose finds it.
    pub project: Option<String>,
    /// Profiles that are switched on.
    pub profiles: Vec<String>,
    /// Instead of `.env`, absolute.
    pub env_files: Vec<PathBuf>,
    /// The caller's own variables.
    pub vars: BTreeMap<String, String>,
    /// What may be done although it changes a meaning: see [`Note::force`].
    pub force: BTreeSet<String>,
}

/// The translation.
#[derive(Clone, Debug, Default)]
pub struct Conversion {
    pub namespace: String,
    pub apps: Vec<App>,
    pub values: Vec<ValueObject>,
    pub builds: Vec<Build>,
    /// The most important first.
    pub notes: Vec<Note>,
}

/// A spec.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct App {
    pub name: String,
    /// The service that it was, and where.
    pub at: At,
    pub text: String,
}

/// A secret or a config object that specs name.
#[derive(Clone, PartialEq, Eq)]
pub struct ValueObject {
    pub is_secret: bool,
    pub namespace: String,
    pub name: String,
    pub bytes: Vec<u8>,
    /// The file or the variable that it was in.
    pub source: Source,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    File(PathBuf),
    Variable(String),
    /// Written in the Compose file itself.
    Inline,
}

impl fmt::Debug for ValueObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} from {:?}", self.name, self.source)
    }
}

/// An image that the file has built.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Build {
    pub image: String,
    pub context: String,
    /// Arguments of `docker build`, without the context.
    pub args: Vec<String>,
}

/// Why there is no translation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    pub at: Option<At>,
    pub message: String,
    /// The way out.
    pub help: Option<String>,
}

impl Error {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self { at: None, message: message.into(), help: None }
    }

    pub(crate) fn at(at: &At, message: impl Into<String>) -> Self {
        Self { at: Some(at.clone()), ..Self::new(message) }
    }

    pub(crate) fn help(self, help: impl Into<String>) -> Self {
        Self { help: Some(help.into()), ..self }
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
    let keys = text.lines().filter_map(|line| line.split_once(':').map(|(key, _)| key));
    let mut keys = keys.map(|key| key.trim_matches(['"', '\'']));
    keys.any(|key| matches!(key, "services" | "include" | "apiVersion"))
}

/// Translates Compose files, or objects of Kubernetes.
///
/// # Errors
/// They are none, or have a mistake; or the meaning would change, and [`Request::force`] does not name it.
pub fn convert(files: &dyn Files, request: &Request) -> Result<Conversion, Error> {
    if let Some(documents) = load::objects(files, request)? {
        return kube::translate(request, &documents);
    }
    let project = load::load(files, request)?;
    app::translate(files, request, project)
}

#[cfg(test)]
mod tests;
