//! The body of the fuzz target, as a plain function, so that tests replay its corpus.

use std::io;
use std::path::{Path, PathBuf};

use compact::BTreeMap;
use sched::Spec;

use crate::{Conversion, Entry, Error, Files, Request, convert, convert_stored, is_foreign};

/// The longest error or note that any input may cause.
const SHOWN_BYTES_MAX: usize = 512 << 10;

/// Files in memory, by their absolute paths. One whose name ends in `.key` is private.
#[derive(Default)]
pub struct Memory(pub BTreeMap<PathBuf, Vec<u8>>);

impl Files for Memory {
    fn read(&self, path: &Path, most: usize) -> io::Result<Vec<u8>> {
        let bytes = self.0.get(path).ok_or(io::ErrorKind::NotFound)?;
        if bytes.len() > most { Err(io::ErrorKind::FileTooLarge.into()) } else { Ok(bytes.clone()) }
    }

    fn stat(&self, path: &Path) -> Option<Entry> {
        if let Some(bytes) = self.0.get(path) {
            let mode = if path.extension().is_some_and(|e| e == "key") { 0o600 } else { 0o644 };
            return Some(Entry::File { bytes: bytes.len() as u64, mode });
        }
        self.0.keys().any(|other| other.starts_with(path)).then_some(Entry::Directory)
    }

    fn names(&self, path: &Path) -> io::Result<Vec<String>> {
        let first = |other: &PathBuf| {
            let name = other.strip_prefix(path).ok()?.components().next()?;
            Some(name.as_os_str().to_string_lossy().into_owned())
        };
        let names: compact::BTreeSet<String> = self.0.keys().filter_map(first).collect();
        Ok(names.into_iter().collect())
    }
}

/// Converts a project: first for an empty flock, then for one that runs the result. Form feeds
/// divide the bytes into `compose.yaml`, `.env`, `other.yaml` and `dir/file`.
///
/// # Panics
/// The converter breaks one of the rules in `fuzz/README.md`.
pub fn project(bytes: &[u8]) {
    let names =
        ["compose.yaml", ".env", "other.yaml", "dir/file"].map(|it| Path::new("/p").join(it));
    let parts = bytes.splitn(names.len(), |byte| *byte == 0x0c).map(Vec::from);
    let files = Memory(names.iter().cloned().zip(parts).collect());
    let _ = is_foreign(&String::from_utf8_lossy(bytes));
    // With this, the readers meet invalid values too.
    let force = ["all".to_owned()].into();
    let mut request = Request { files: names[..1].into(), force, ..Request::default() };
    let Some(first) = checked(convert(&files, &request)) else { return };
    if !first.objects.is_empty() {
        let stored = Request { stored: first.objects.clone(), ..request.clone() };
        if let Err(error) = convert_stored(&stored) {
            assert!(!error.message.contains("is damaged"), "{error}");
        }
    }
    let specs = first.apps.iter().map(|app| Spec::parse(&app.text, "").expect("a valid spec"));
    request.flock.specs = specs.collect();
    request.force.clear();
    checked(convert(&files, &request));
}

fn checked(result: Result<Conversion, Error>) -> Option<Conversion> {
    let texts = match &result {
        Ok(done) => done.notes.iter().map(ToString::to_string).collect(),
        Err(error) => vec![error.to_string()],
    };
    assert!(texts.iter().all(|text| (1..=SHOWN_BYTES_MAX).contains(&text.len())));
    result.ok()
}
