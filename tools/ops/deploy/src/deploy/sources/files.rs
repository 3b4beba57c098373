//! The files and variables of a project's last deployment, as their author wrote them, so that the
//! dashboard can edit them. They are a config, so whatever may be secret is left out.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::Result;
use compact::{BTreeMap, BTreeSet};
use compose::{Conversion, Source};
use ops_context::context::Context;
use serde::{Deserialize, Serialize};

use super::{SourceSet, store};
use crate::specs::{Change, Input};

/// The end of the config's name.
pub(super) const NAME: &str = "files";
/// Files that no longer fit are listed as missing.
const BYTES_MAX: usize = 128 << 10;
const FILES_MAX: usize = 64;

/// The files of a project's last deployment. Paths are relative to its directory.
#[derive(Debug, Default, Serialize, Deserialize, schemars::JsonSchema)]
pub struct ProjectFiles {
    /// Text files by their paths.
    pub files: std::collections::BTreeMap<String, String>,
    /// The files that were deployed.
    pub paths: Vec<String>,
    /// The variables that the files use.
    pub env: std::collections::BTreeMap<String, String>,
    pub profiles: Vec<String>,
    /// The files, directories and `$VARIABLES` that are not stored, because they may be secret,
    /// are data, or are large. A deployment of these files needs them too.
    pub missing: Vec<String>,
}

/// Clients of release 0.5 take any JSON object under this name for a source object, unless its
/// `kind` is no text.
#[derive(Serialize, Deserialize)]
struct Body {
    kind: ProjectFiles,
}

/// `None` if the last deployment came from a pipe, or from a client of release 0.5.
pub async fn read(context: &Context, project: &str) -> Result<Option<ProjectFiles>> {
    let body = context.record(&store::key(project, NAME)).await?.and_then(|record| record.body);
    Ok(body.and_then(|body| serde_json::from_slice(&body).ok()).map(|Body { kind }| kind))
}

impl SourceSet {
    pub(in crate::deploy) fn keep_files(&mut self, args: &Input, change: &Change) -> Result<()> {
        let (Some(stack), 1) = (&change.stack, self.namespaces.len()) else { return Ok(()) };
        let Some(namespace) = self.namespaces.first().filter(|_| !self.is_removal) else {
            return Ok(());
        };
        let body = collect(args, stack).map(|kind| serde_json::to_string(&Body { kind }));
        self.files = Some((store::key(namespace, NAME), body.transpose()?));
        Ok(())
    }
}

fn collect(args: &Input, stack: &Conversion) -> Option<ProjectFiles> {
    let named = args.all().iter().map(std::path::absolute).collect::<Result<Vec<_>, _>>().ok()?;
    let is_named = |path: &&PathBuf| path.is_file();
    let specs = named.iter().filter(is_named).filter(|it| !stack.paths.contains(it));
    let deployed = Vec::from_iter(stack.paths.iter().chain(specs));
    let root = deployed.first().filter(|_| deployed.iter().all(is_named))?.parent()?;
    let mut all = Collector { root, stack, found: ProjectFiles::default(), left: BYTES_MAX };
    for path in deployed.iter().copied().chain(&stack.read).chain(stack.contents.values()) {
        all.add(path);
    }
    let data = Vec::from_iter(stack.copies.values().map(|path| all.name(path)));
    let paths = deployed.iter().map(|path| all.name(path)).collect();
    let Collector { mut found, .. } = all;
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && c != '_';
    let words = BTreeSet::from_iter(found.files.values().flat_map(|text| text.split(is_separator)));
    let used = stack.variables.iter().filter(|(name, _)| words.contains(name.as_str()));
    let (public, private): (BTreeMap<_, _>, BTreeMap<_, _>) =
        used.partition(|(_, value)| is_public(stack, value));
    let env = public.into_iter().map(|(name, value)| (name.clone(), value.clone())).collect();
    let private = Vec::from_iter(private.keys().map(|name| format!("${name}")));
    found.missing = BTreeSet::from_iter(found.missing.into_iter().chain(data).chain(private))
        .into_iter()
        .collect();
    Some(ProjectFiles { paths, env, profiles: args.compose.profile.clone(), ..found })
}

/// Whether the specs or configs show this text anyway.
fn is_public(stack: &Conversion, text: &str) -> bool {
    let configs = stack.values.iter().filter(|it| !it.is_secret);
    let configs = configs.filter_map(|it| str::from_utf8(&it.bytes).ok());
    stack.apps.iter().map(|app| app.text.as_str()).chain(configs).any(|it| it.contains(text))
}

struct Collector<'a> {
    root: &'a Path,
    stack: &'a Conversion,
    found: ProjectFiles,
    /// The bytes that still fit.
    left: usize,
}

impl Collector<'_> {
    fn name(&self, path: &Path) -> String {
        let outside = || path.file_name().map(|name| Path::new("..").join(name));
        let name = path.strip_prefix(self.root).ok().map(Path::to_owned).or_else(outside);
        name.filter(|it| !it.as_os_str().is_empty())
            .map_or(".".into(), |it| it.display().to_string())
    }

    fn add(&mut self, path: &Path) {
        let name = self.name(path);
        // The variables that are used stand for it.
        if self.found.files.contains_key(&name)
            || !path.exists()
            || name == ".env" && self.public_text(path).is_none()
        {
            return;
        }
        let entries = path.read_dir().ok().filter(|_| !path.is_symlink());
        let entries = entries.map(|it| Vec::from_iter(it.flatten().take(FILES_MAX + 1)));
        let has_room = self.found.files.len() + self.found.missing.len() < FILES_MAX;
        match (entries, self.public_text(path).filter(|_| has_room && !name.contains(".."))) {
            (Some(entries), _) if has_room && entries.len() <= FILES_MAX => {
                BTreeSet::from_iter(entries.iter().map(|it| it.path()))
                    .iter()
                    .for_each(|it| self.add(it));
            }
            (_, Some(text)) => {
                self.left -= text.len();
                self.found.files.insert(name, text);
            }
            _ => self.found.missing.push(name),
        }
    }

    /// A file's text, unless it is large or may hold a secret.
    fn public_text(&self, path: &Path) -> Option<String> {
        let Conversion { values, objects, shares, paths, .. } = self.stack;
        let seen = path.symlink_metadata().ok().filter(|it| it.is_file())?;
        let bytes = abi::file::read_whole(std::fs::File::open(path).ok()?, self.left).ok()?;
        let text = compose::decode(bytes).ok().filter(|it| it.len() <= self.left)?;
        let is_source = |source: &Source| matches!(source, Source::File(it) if it == path);
        let mut secrets = values.iter().filter(|it| it.is_secret);
        let is_secret = secrets.any(|it| {
            let value = String::from_utf8_lossy(&it.bytes);
            // A text in YAML may be quoted or folded.
            is_source(&it.source)
                || it.source == Source::Inline
                    && self.stack.is_compose
                    && paths.iter().any(|it| it == path)
                || value.trim().len() > 3 && text.contains(value.trim())
        });
        let has_secret = objects.iter().any(|it| it.kind == "Secret" && it.file == path)
            || shares.iter().flat_map(|it| &it.password).any(|it| text.contains(it));
        let is_dotenv = path.file_name().is_some_and(|it| it.to_string_lossy().contains(".env"));
        let mut assigned = text
            .lines()
            .filter_map(|line| line.split_once('='))
            .map(|it| it.1.trim_matches([' ', '"', '\'']));
        let has_unused = is_dotenv && !assigned.all(|value| is_public(self.stack, value));
        let is_private = seen.mode() & 0o004 == 0 && !paths.iter().any(|it| it == path);
        (!is_secret && !has_secret && !has_unused && !is_private).then_some(text)
    }
}
