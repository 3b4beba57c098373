//! Reads and converts the Compose and Kubernetes files of a command line.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use compose::{Conversion, Entry, Files, Request, Weight};

use crate::cli::ComposeOptions;

/// The default files of `docker compose`, each with its override file.
const DEFAULTS: [[&str; 2]; 4] = [
    ["compose.yaml", "compose.override.yaml"],
    ["compose.yml", "compose.override.yml"],
    ["docker-compose.yml", "docker-compose.override.yml"],
    ["docker-compose.yaml", "docker-compose.override.yaml"],
];

struct Disk;

impl Files for Disk {
    fn read(&self, path: &Path, most: usize) -> std::io::Result<Vec<u8>> {
        let is_stream = path.file_name().is_some_and(|name| name == "-");
        if is_stream || !path.metadata()?.is_file() {
            let path = if is_stream { Path::new("-") } else { path };
            return super::text(path).map(String::into_bytes).map_err(std::io::Error::other);
        }
        let mut bytes = Vec::new();
        std::fs::File::open(path)?.take(most as u64).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn stat(&self, path: &Path) -> Option<Entry> {
        let found = path.metadata().ok()?;
        Some(if found.is_dir() {
            Entry::Directory
        } else if found.is_file() {
            Entry::File { bytes: found.len(), mode: found.mode() & 0o777 }
        } else {
            Entry::Other
        })
    }

    fn names(&self, path: &Path) -> std::io::Result<Vec<String>> {
        let entries = std::fs::read_dir(path)?;
        entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }
}

/// Returns the files that `docker compose up` would use in a directory.
pub(super) fn of_folder(dir: &Path) -> Vec<PathBuf> {
    let found = DEFAULTS.iter().find(|names| dir.join(names[0]).is_file());
    let files = found.into_iter().flatten().map(|name| dir.join(name));
    files.filter(|path| path.is_file()).collect()
}

/// Expands a directory to its Compose files; a file stands for itself.
pub(crate) fn files(path: &Path) -> Vec<PathBuf> {
    if path.is_dir() { of_folder(path) } else { vec![path.to_owned()] }
}

/// Converts files as one project.
///
/// # Errors
/// A file is invalid; the error says where.
pub(crate) fn convert(files: &[PathBuf], args: &ComposeOptions) -> Result<Conversion> {
    let absolute = |path: &PathBuf| {
        std::path::absolute(path).with_context(|| format!("cannot read {}", path.display()))
    };
    let lossy = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
        (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned())
    };
    let vars: BTreeMap<String, String> = std::env::vars_os().map(lossy).collect();
    let request = Request {
        files: files.iter().map(absolute).collect::<Result<_>>()?,
        project: args.project.clone(),
        profiles: args.profile.clone(),
        env_files: args.env_file.iter().map(absolute).collect::<Result<_>>()?,
        vars,
        force: args.force.iter().cloned().collect(),
    };
    Ok(compose::convert(&Disk, &request)?)
}

/// Prints the conversion notes, grouped by severity.
pub(crate) fn print_notes(converted: &Conversion) {
    let mut last = None;
    for note in &converted.notes {
        let heading = match note.weight {
            Weight::Change => "forced",
            Weight::Lacking => "needs manual action",
            Weight::Differs => "behaves differently",
            Weight::Needless => "left out",
        };
        if last != Some(heading) {
            eprintln!("{heading}:");
        }
        last = Some(heading);
        eprintln!("  {}", crate::output::hanging(&note.to_string(), 4));
    }
}
