//! Loads the specs of a command line from files, directories, standard input and Compose files.

mod build;
pub mod checkout;
mod disk;
mod excerpt;
pub mod foreign;
pub mod format;
pub mod from_image;
mod names;
mod parts;
pub mod schema;
mod services;
pub mod sites;
mod stack;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use abi::file::read_whole;
use anyhow::{Context as _, Result, bail, ensure};
use compact::{BTreeMap, BTreeSet};
use sched::Spec;
use sched::spec::Kind;
use sched::spec::bounds::Bounds;
use sched::spec::defaults::LEVEL;
use toml::Spanned;
use toml::de::DeTable;

use self::foreign::ComposeOptions;
use self::from_image::ImageOptions;
pub use self::from_image::is_spec;
pub use self::names::in_project;
pub use self::stack::{
    ValueChange, ValueState, check_rights, reads, report_values, store_versions,
};
use crate::deploy::content::Upload;
use crate::deploy::sources::SourceSet;
use ops_context::context::Context;
use ops_context::failure::{Hazard, refusal};
use ops_context::input;
use ops_context::report::Reporter;
use ops_objects::image::resolve::{Pull, Resolver};
use ops_objects::image::scan::Gate;

/// The number of skipped files listed for a directory.
const OTHERS_MAX: usize = 8;
/// The specs of one command, as many as its Kubernetes objects.
const SPECS_MAX: usize = 10_000;
/// After this many invalid specs, the rest is not read.
const INVALID_SPECS_MAX: usize = 20;

/// The [`Source::project`] of a spec whose file says nothing about other apps: a spec file, or
/// standard input.
pub const NO_PROJECT: &str = "-";

/// What to deploy or plan.
#[derive(Clone, Debug, Default)]
pub struct Input {
    /// An image, a spec file, a Compose or Kubernetes file, a directory, or `-` for standard input.
    pub what: String,
    /// More files or directories of the same change.
    pub more: Vec<String>,
    /// The arguments for an image's entrypoint.
    pub args: Vec<String>,
    pub options: ImageOptions,
    pub compose: ComposeOptions,
    pub pull: Pull,
    pub gate: Gate,
    /// The site to deploy to, for a spec with `sites`.
    pub site: Option<String>,
    /// The local volumes that named ones adopt, each as `VOLUME=APP.SLOT`.
    pub keep: Vec<String>,
    /// Delete the apps that came from the same file and are no longer in it.
    pub remove_orphans: bool,
    /// Describes the revision in the project's history.
    pub message: String,
    /// It is only planned, so notes that a deployment has shown are shown again.
    pub is_preview: bool,
    /// It is refused unless its project is at this revision.
    pub if_revision: Option<u64>,
}

impl Input {
    /// Returns `what` and `more`.
    #[must_use]
    pub fn all(&self) -> Vec<String> {
        std::iter::once(&self.what).chain(&self.more).cloned().collect()
    }
}

/// A spec and its origin.
#[derive(Debug)]
pub struct Source {
    pub name: String,
    /// Its file; empty for a Compose project, whose files count as one.
    pub file: String,
    pub document: String,
    pub spec: Spec,
    /// Whether a secret or config that the app reads only at start has changed.
    pub is_stale: bool,
    /// When the newest such secret was set, in Unix milliseconds.
    pub secrets_set_ms: u64,
    /// The values of its file that the flock does not have yet, each with whether it is a secret.
    pub new_values: BTreeSet<(bool, String)>,
    /// Whether it comes from a Compose or Kubernetes file.
    pub is_converted: bool,
    /// Identifies its file within the namespace, so that a later deployment finds the apps that
    /// have left the file. Specs that were written as such record it only if they have volumes.
    pub project: String,
    /// The secrets that it mounts and that come with its file.
    pub own_secrets: Vec<String>,
    /// By image, what its file says about pulling it.
    pub pull_policies: BTreeMap<String, compose::PullPolicy>,
    /// The encoded records of the images that were resolved for its conversion.
    pub images: BTreeMap<String, Vec<u8>>,
    /// The records of the images that are not resolved again.
    pub pinned: BTreeMap<String, Vec<u8>>,
}

impl Source {
    /// A spec that was written as one.
    #[must_use]
    pub fn new(name: String, document: String, spec: Spec) -> Self {
        let project = NO_PROJECT.to_owned();
        let (own_secrets, pull_policies, images) = Default::default();
        let (is_stale, is_converted) = (false, false);
        Self {
            file: name.clone(),
            pinned: BTreeMap::new(),
            name,
            document,
            spec,
            is_stale,
            secrets_set_ms: 0,
            new_values: BTreeSet::new(),
            is_converted,
            project,
            own_secrets,
            pull_policies,
            images,
        }
    }

    /// A resolver for its images, which knows those of the deployed version.
    pub async fn resolver<'a>(&'a self, context: &'a Context, pull: Pull) -> Resolver<'a> {
        let key = records::Key::App(&self.spec.namespace, &self.spec.app).to_string();
        let body = context.record(&key).await.ok().flatten().and_then(|record| record.body);
        let last = body.and_then(|body| records::Submission::from_body(&body).ok());
        let resolver = Resolver::new(context, &self.spec.namespace, pull);
        let mut images = self.images.clone();
        images.extend(last.unwrap_or_default().images);
        let content = self
            .spec
            .volumes
            .iter()
            .filter_map(|it| it.image.clone())
            .filter(|it| it.starts_with(client::types::CONTENT_REPOSITORY));
        let policies = content.map(|name| (name, compose::PullPolicy::Never));
        resolver.with_previous(images, policies.chain(self.pull_policies.clone()).collect())
    }

    /// Its spec without the values that are still to be stored.
    #[must_use]
    pub fn with_stored_values(&self) -> Spec {
        let mut spec = self.spec.clone();
        for container in spec.containers.iter_mut() {
            container.secrets.retain(|it| !self.new_values.contains(&(true, it.name.clone())));
            container.configs.retain(|it| !self.new_values.contains(&(false, it.name.clone())));
        }
        spec
    }

    /// `NAMESPACE/APP`.
    pub fn app(&self) -> String {
        format!("{}/{}", self.spec.namespace, self.spec.app)
    }
}

/// Specs that are submitted as one change.
#[derive(Debug, Default)]
pub struct Change {
    pub sources: Vec<Source>,
    /// The images, secrets and configs that Compose files add.
    pub stack: Option<compose::Conversion>,
    /// What it makes of its project's stored objects.
    pub set: SourceSet,
    pub uploads: Vec<Upload>,
}

impl Change {
    /// The specs of all sources.
    pub fn specs(&self) -> impl Iterator<Item = &Spec> {
        self.sources.iter().map(|source| &source.spec)
    }

    /// The named volumes to create although no spec mounts them.
    #[must_use]
    pub fn unmounted(&self) -> &[compose::UnmountedVolume] {
        self.stack.as_ref().map_or(&[], |stack| &stack.unmounted)
    }

    /// The namespaces of its apps and unmounted volumes.
    #[must_use]
    pub fn namespaces(&self) -> BTreeSet<&str> {
        let volumes = self.unmounted().iter().map(|volume| volume.owner.namespace.as_str());
        self.specs()
            .map(|spec| spec.namespace.as_str())
            .chain(volumes)
            .chain(self.set.namespaces())
            .collect()
    }

    /// As [`Change::namespaces`], with those of its secrets and configs.
    #[must_use]
    pub fn all_namespaces(&self) -> BTreeSet<&str> {
        let values = self.stack.iter().flat_map(|stack| &stack.values);
        values.map(|value| value.namespace.as_str()).chain(self.namespaces()).collect()
    }

    /// Has the apps mount [versions](ops_objects::values::versions) of their own config files.
    ///
    /// # Errors
    /// A spec has become too long.
    pub fn pin_configs(&mut self, reporter: &dyn Reporter) -> Result<()> {
        let Some(stack) = &mut self.stack else { return Ok(()) };
        for source in self.sources.iter_mut().filter(|source| source.is_converted) {
            source.document = stack::pin(source, stack);
            source.spec = parse(&source.document, &source.name, reporter)?;
        }
        Ok(())
    }

    /// Returns the secrets and configs to store with the apps, and tells each source about its own.
    ///
    /// # Errors
    /// The node does not answer.
    pub async fn plan_values(&mut self, context: &Context) -> Result<Vec<ValueChange>> {
        let Some(stack) = &self.stack else { return Ok(Vec::new()) };
        let mut changes = stack::compare(context, stack).await?;
        for source in &mut self.sources {
            source.is_stale = reads(&source.spec, &changes);
            source.secrets_set_ms = stack::secrets_set_ms(&source.spec, &changes);
            let new = changes.iter().filter(|it| !it.is_stored()).map(|it| &it.value);
            let own = new.filter(|value| value.namespace == source.spec.namespace);
            source.new_values = own.map(|value| (value.is_secret, value.name.clone())).collect();
        }
        changes.retain(|change| change.state != ValueState::Unchanged);
        Ok(changes)
    }

    /// Builds and pushes the images of Compose files, once. Returns whether there were any.
    ///
    /// # Errors
    /// A build fails.
    pub async fn build_images(&mut self, context: &Context) -> Result<bool> {
        let builds =
            self.stack.as_mut().map(|it| std::mem::take(&mut it.builds)).unwrap_or_default();
        build::all(context, &builds, &self.sources).await?;
        Ok(!builds.is_empty())
    }
}

/// Whether the command line names several specs, in which case the output is a list.
pub fn are_several(what: &[String]) -> bool {
    let holds_several = |word: &String| {
        let text = if is_spec(word) { text(Path::new(word)).ok() } else { None };
        text.is_some_and(|it| format::is_foreign(word.as_ref(), &it) || parts::split(&it).len() > 1)
    };
    what.len() > 1 || what.first().is_some_and(|word| is_directory(word) || holds_several(word))
}

/// Whether an argument is a directory of specs. One without specs may share an image's name.
pub fn is_directory(what: &str) -> bool {
    let path = Path::new(what);
    path.is_dir() && (cannot_be_image(what) || format::is_template(path) || has_manifests(path))
}

/// Whether only its manifests make a directory win over the image of its name.
fn is_manifests_alone(what: &str) -> bool {
    is_directory(what) && !cannot_be_image(what)
}

fn has_manifests(dir: &Path) -> bool {
    manifests(dir).iter().any(|it| text(it).is_ok_and(|it| compose::is_foreign(&it)))
}

fn cannot_be_image(dir: &str) -> bool {
    let specs = || entries(Path::new(dir)).map(|(specs, _)| specs).unwrap_or_default();
    dir.starts_with(['.', '/'])
        || dir.ends_with('/')
        || imagefs::reference(dir).is_err()
        || foreign::is_project(Path::new(dir), &ComposeOptions::default())
        || specs().iter().any(|file| is_spec_file(file) == Some(true))
}

/// Parses what may be one spec. A much longer text is none, and its tree would take a hundred times
/// its size.
fn tree(text: &str) -> Option<Spanned<DeTable<'_>>> {
    (text.len() <= 2 * Bounds::of(LEVEL).text_bytes).then(|| DeTable::parse(text).ok())?
}

/// Whether a TOML file has specs, and not the settings of another program; `None` if it is broken.
fn is_spec_file(file: &Path) -> Option<bool> {
    let text = input::SPECS.read_text(file).ok()?;
    match tree(&text) {
        Some(table) => Some(table.get_ref().get("app").is_some_and(|it| it.get_ref().is_str())),
        None if format::names_app(&text) => Some(true),
        None => (text.len() > Bounds::of(LEVEL).text_bytes).then_some(false),
    }
}

/// Returns a directory's `*.toml` files, sorted, and the names of its other entries.
fn entries(dir: &Path) -> Result<(Vec<PathBuf>, Vec<String>)> {
    let read = std::fs::read_dir(dir).and_then(Iterator::collect::<std::io::Result<Vec<_>>>);
    let mut found = read.with_context(|| format!("cannot read {}", dir.display()))?;
    found.sort_by_key(std::fs::DirEntry::file_name);
    let (mut specs, mut others) = (Vec::new(), Vec::new());
    for entry in found {
        let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
        if path.is_dir() {
            others.push(format!("{name}/"));
        } else if path.extension().is_some_and(|e| e == "toml") && !name.starts_with('.') {
            specs.push(path);
        } else {
            others.push(name);
        }
    }
    Ok((specs, others))
}

/// A directory's YAML files that have content, and its JSON manifests, sorted.
#[must_use]
pub fn manifests(dir: &Path) -> Vec<PathBuf> {
    let is_blank = |text: String| {
        text.lines().map(str::trim).all(|it| matches!(it, "" | "---") || it.starts_with('#'))
    };
    let names = entries(dir).unwrap_or_default().1.into_iter().filter(|it| !it.starts_with('.'));
    let is_manifest = |name: &String| match name.rsplit_once('.') {
        Some((_, "yaml" | "yml")) => !text(&dir.join(name)).is_ok_and(is_blank),
        Some((_, "json")) => text(&dir.join(name)).is_ok_and(|it| it.contains("\"apiVersion\"")),
        _ => false,
    };
    names.filter(is_manifest).map(|name| dir.join(name)).collect()
}

/// Formats the notice about skipped files.
fn note(dir: &Path, others: &[String]) -> String {
    let mut names = others.iter().take(OTHERS_MAX).cloned().collect::<Vec<_>>().join(", ");
    if others.len() > OTHERS_MAX {
        names.push_str(&format!(" and {} more", others.len() - OTHERS_MAX));
    }
    let mut note = format!("only *.toml is read from {}; skipped: {names}", dir.display());
    if let Some(folder) = others.iter().find(|name| name.ends_with('/')) {
        let folder = dir.join(folder);
        note.push_str(&format!("; to include a subdirectory, name it too: {}", folder.display()));
    }
    note
}

fn not_a_file(word: &str) -> anyhow::Error {
    match format::is_foreign(word.as_ref(), "") {
        true => anyhow::anyhow!("there is no file {word}"),
        false => anyhow::anyhow!(
            "{word} is not a spec file; if it is an image, run it separately with `quelea run {word}`"
        ),
    }
}

/// Expands the arguments to files, without duplicates. The directory of a Compose project stays.
fn files(what: &[String], args: &ComposeOptions, reporter: &dyn Reporter) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for word in what {
        let path = Path::new(word);
        if word == "-" || !path.is_dir() {
            ensure!(is_spec(word), not_a_file(word));
            found.push(path.to_owned());
            continue;
        }
        let (specs, others) = entries(path)?;
        // A project's directory may have other TOML files, such as pyproject.toml.
        let has_no_spec = specs.iter().all(|file| is_spec_file(file) == Some(false));
        if has_no_spec && foreign::is_project(path, args) {
            found.push(path.to_owned());
            continue;
        }
        let manifests = if has_no_spec { format::plain_manifests(path)? } else { Vec::new() };
        if !manifests.is_empty() {
            found.extend(manifests);
            continue;
        }
        ensure!(
            !specs.is_empty(),
            "{word} contains no *.toml spec, Compose file or *.yaml manifest; for an image of that name, \
             add its tag, such as :latest"
        );
        if !others.is_empty() {
            reporter.note(&note(path, &others));
        }
        found.extend(specs);
    }
    let mut known = BTreeSet::new();
    found.retain(|path| known.insert(path.canonicalize().unwrap_or_else(|_| path.clone())));
    Ok(found)
}

/// The files to convert: a directory that is no Compose project stands for its manifests.
///
/// # Errors
/// A directory has to be rendered first.
pub fn foreign_files(paths: &[PathBuf], args: &ComposeOptions) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for path in paths {
        let is_plain = path.is_dir() && !foreign::is_project(path, args);
        let manifests = if is_plain { format::plain_manifests(path)? } else { Vec::new() };
        found.extend(if manifests.is_empty() { vec![path.clone()] } else { manifests });
    }
    Ok(found)
}

/// Parses the specs of one file, and adds a line to `errors` for each invalid one.
fn add_specs(
    (name, text): (&str, &str),
    (sources, errors): (&mut Vec<Source>, &mut Vec<String>),
    args: &ComposeOptions,
    reporter: &dyn Reporter,
) -> Result<()> {
    let parts = parts::split(text);
    let count = sources.len() + parts.len();
    ensure!(
        count <= SPECS_MAX,
        "{name}: one command takes at most {SPECS_MAX} specs, not {count}; deploy them in parts"
    );
    for part in parts {
        if errors.len() >= INVALID_SPECS_MAX {
            bail!(
                "{}\nreading has stopped after {INVALID_SPECS_MAX} invalid specs; nothing was \
                 submitted",
                errors.join("\n")
            );
        }
        let document = in_project(names::with_dashes(part.text.to_owned(), reporter), name, args)?;
        match parse_part(&document, name, part.lines_before, reporter) {
            Ok(spec) => sources.push(Source::new(name.to_owned(), document, spec)),
            Err(error) => errors.push(format!("{error:#}")),
        }
    }
    Ok(())
}

/// Reads all specs, in the order in which to submit them.
///
/// # Errors
/// A file is unreadable or invalid. All errors are reported, not only the first.
pub fn change(what: &[String], args: &ComposeOptions, reporter: &dyn Reporter) -> Result<Change> {
    let (mut sources, mut errors, mut foreign) = (Vec::new(), Vec::new(), Vec::new());
    // A later word that is no path names a service of a Compose project.
    let is_service =
        |word: &&String| !word.contains([':', '/']) && !is_spec(word) && !Path::new(word).is_dir();
    let services = Vec::from_iter(what.iter().skip(1).filter(is_service));
    let paths = Vec::from_iter(what.iter().filter(|it| !services.contains(it)).cloned());
    for file in files(&paths, args, reporter)? {
        if file != Path::new("-") && file.is_dir() {
            foreign.push(file);
            continue;
        }
        match text(&file) {
            Ok(text) if format::is_foreign(&file, &text) => foreign.push(file),
            Ok(text) => {
                let name = file.display().to_string();
                add_specs((&name, &text), (&mut sources, &mut errors), args, reporter)?;
            }
            Err(error) => errors.push(format!("{error:#}")),
        }
    }
    let mut stack = match foreign.is_empty() {
        true => None,
        false => Some(foreign::convert(&foreign, args).map_err(|it| unconverted(&it, &errors))?),
    };
    let objects = stack.iter().flat_map(|stack| &stack.objects).rev();
    let origins =
        BTreeMap::from_iter(objects.map(|it| ((&it.namespace, it.app.as_ref()), &it.file)));
    let is_compose = stack.as_ref().is_some_and(|stack| stack.is_compose);
    for (stack, app) in
        stack.iter().flat_map(|stack| stack.apps.iter().map(move |app| (stack, app)))
    {
        let (name, document) = (app.at.to_string(), app.text.clone());
        let spec = parse(&document, &name, reporter)?;
        let project = foreign::project(&foreign, is_compose, &app.at.file);
        let (own_secrets, pull_policies) =
            (stack::secrets_of(&spec, stack), stack.pull_policies.clone());
        let source = Source::new(name, document, spec);
        let origin = origins.get(&(&app.namespace, Some(&app.name)));
        let file = origin.map(|file| file.display().to_string()).unwrap_or_default();
        sources.push(Source {
            file,
            is_converted: true,
            project,
            own_secrets,
            pull_policies,
            ..source
        });
    }
    let mut apps: BTreeMap<String, &str> = BTreeMap::new();
    for source in &sources {
        if let Some(other) = apps.insert(source.app(), &source.name) {
            errors.push(format!(
                "the app {} is defined twice, in {other} and in {}",
                source.app(),
                source.name
            ));
        }
    }
    if !errors.is_empty() {
        bail!("{}; nothing was submitted", errors.join("\n"));
    }
    match (services.first(), stack.as_mut().filter(|it| it.is_compose)) {
        (Some(_), Some(stack)) => services::select(stack, &mut sources, &services)?,
        (Some(word), None) => return Err(not_a_file(word)),
        (None, _) => {}
    }
    Ok(Change { sources: in_order(sources), stack, ..Change::default() })
}

/// The error of a conversion, after those of the other files.
fn unconverted(error: &anyhow::Error, others: &[String]) -> anyhow::Error {
    let message = match others.is_empty() {
        true => format!("{error}\nnothing was submitted"),
        false => format!("{}\n{error}; nothing was submitted", others.join("\n")),
    };
    let differences =
        error.downcast_ref::<compose::Error>().into_iter().flat_map(|it| &it.differences);
    let hazards = differences.map(|(word, text)| Hazard { word, text: text.clone() });
    refusal(hazards.collect(), message)
}

/// Puts jobs named by `before` first, so that apps wait for the new version and not the old run.
fn in_order(sources: Vec<Source>) -> Vec<Source> {
    let awaited: BTreeSet<(String, String)> = sources
        .iter()
        .flat_map(|source| {
            let job = |job: &String| (source.spec.namespace.clone(), job.clone());
            source.spec.before.iter().map(job)
        })
        .collect();
    let is_awaited = |source: &Source| {
        let spec = &source.spec;
        spec.kind == Kind::Job && awaited.contains(&(spec.namespace.clone(), spec.app.clone()))
    };
    let (mut first, others): (Vec<_>, Vec<_>) = sources.into_iter().partition(is_awaited);
    first.extend(others);
    first
}

/// Reads a spec; `-` is standard input.
pub fn read(file: &Path, reporter: &dyn Reporter) -> Result<String> {
    text(file).map(|text| names::with_dashes(text, reporter))
}

/// Reads a file of specs unchanged.
fn text(file: &Path) -> Result<String> {
    let what = if file == Path::new("-") { Path::new("on standard input") } else { file };
    let cannot = || format!("cannot read the spec {}", what.display());
    let bytes = match bytes(file) {
        Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
            bail!("{}: {error}; split it into several files", cannot())
        }
        bytes => bytes.with_context(cannot)?,
    };
    let text = compose::decode(bytes).with_context(cannot)?;
    match input::SPECS.check(text.len() as u64) {
        Err(error) if !format::is_foreign(file, &text) => {
            bail!("{}: {error}; split it into several files", cannot())
        }
        _ => Ok(text),
    }
}

/// Reads a file, a pipe or standard input (`-`) to its end.
///
/// A stream is asked for several times and can be read only once, so its content is kept. So is its
/// error: a second read would return the rest as if that were all.
fn bytes(file: &Path) -> io::Result<Vec<u8>> {
    static STREAMS: Mutex<BTreeMap<PathBuf, io::Result<Vec<u8>>>> = Mutex::new(BTreeMap::new());
    let is_stdin = file == Path::new("-");
    let read = || match is_stdin {
        true => read_whole(io::stdin(), compose::FILE_BYTES_MAX),
        false => read_whole(std::fs::File::open(file)?, compose::FILE_BYTES_MAX),
    };
    if !is_stdin && file.is_file() {
        return read();
    }
    // Nothing panics while it holds the lock.
    let mut streams = STREAMS.lock().unwrap_or_else(PoisonError::into_inner);
    match streams.entry(file.to_owned()).or_insert_with(read) {
        Ok(bytes) => Ok(bytes.clone()),
        Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
    }
}

/// Parses a spec and reports its errors.
pub fn parse(document: &str, name: &str, reporter: &dyn Reporter) -> Result<Spec> {
    parse_part(document, name, 0, reporter)
}

/// As [`parse`], for a spec that follows `lines_before` other lines of its file.
fn parse_part(
    document: &str,
    name: &str,
    lines_before: usize,
    reporter: &dyn Reporter,
) -> Result<Spec> {
    Spec::parse(document, name).map_err(|diagnostics| {
        let count = diagnostics.len();
        for mut diagnostic in diagnostics {
            diagnostic.line += lines_before;
            reporter.note(&format!("{}\n", excerpt::excerpt(diagnostic)));
        }
        let errors = if count == 1 { "error" } else { "errors" };
        anyhow::anyhow!("{name}: {count} {errors}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ops_context::report::Silent;

    fn spec(app: &str, more: &str) -> String {
        format!("app = \"{app}\"\n{more}\n[[container]]\nname = \"c\"\nimage = \"i\"\n")
    }

    fn dir(name: &str, files: &[(&str, String)]) -> PathBuf {
        let dir = std::env::temp_dir().join(format!("quelea-{name}-{}", std::process::id()));
        for (file, text) in files {
            let path = dir.join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        dir
    }

    #[test]
    fn a_directory_is_its_specs_and_jobs_that_others_wait_for_come_first() {
        let dir = dir(
            "order",
            &[
                ("a.toml", spec("web", "before = [\"migrate\"]")),
                ("b.toml", spec("db", "")),
                ("z.toml", spec("migrate", "kind = \"job\"")),
                ("README.md", String::new()),
                ("later/c.toml", spec("later", "")),
            ],
        );
        let path = dir.display().to_string();
        let again = dir.join("b.toml").display().to_string();
        assert!(is_directory(&path));
        let apps = |what: &[String]| -> Vec<String> {
            change(what, &ComposeOptions::default(), &Silent)
                .unwrap()
                .sources
                .iter()
                .map(Source::app)
                .collect()
        };
        let expected = ["default/migrate", "default/web", "default/db"];
        assert_eq!(
            apps(&[path.clone(), again]),
            expected,
            "a file that is named twice counts once"
        );
        let (_, others) = entries(&dir).unwrap();
        let note = note(&dir, &others);
        assert!(note.contains("README.md, later/; to include a subdirectory"), "{note}");
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn all_errors_and_duplicate_apps_are_reported() {
        let dir = dir(
            "wrong",
            &[
                ("a.toml", spec("a", "replica = 3")),
                ("b.toml", spec("b", "")),
                ("c.toml", spec("b", "replicas = 2")),
                ("d.toml", "app =".into()),
            ],
        );
        let said = format!(
            "{:#}",
            change(&[dir.display().to_string()], &ComposeOptions::default(), &Silent).unwrap_err()
        );
        for part in [
            "a.toml: 1 error",
            "d.toml: 1 error",
            "default/b is defined twice",
            "nothing was submitted",
        ] {
            assert!(said.contains(part), "{said}");
        }
        let image = change(
            &["nginx".into(), dir.join("b.toml").display().to_string()],
            &ComposeOptions::default(),
            &Silent,
        );
        assert!(image.unwrap_err().to_string().contains("`quelea run nginx`"));
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn a_file_of_several_specs_and_a_compose_file_are_one_change() {
        let compose = "services: { web: { image: i, volumes: [\"./a.conf:/etc/a.conf\"] }, db: { image: d } }";
        let both = format!("{}---\n\n{}", spec("a", ""), spec("b", "replica = 3"));
        let dir = dir(
            "stack",
            &[
                ("apps.toml", both.clone()),
                ("good.toml", both.replace("replica ", "replicas ")),
                ("shop/compose.yaml", compose.to_owned()),
                ("shop/a.conf", "x".into()),
            ],
        );
        let path = |name: &str| dir.join(name).display().to_string();
        let all = |what: &[String]| change(what, &ComposeOptions::default(), &Silent);
        assert!(are_several(&[path("good.toml")]) && are_several(&[path("shop/compose.yaml")]));
        assert!(are_several(&[path("shop")]), "as `docker compose up` in that folder");
        let change = all(&[path("good.toml"), path("shop")]).unwrap();
        let apps: Vec<String> = change.sources.iter().map(Source::app).collect();
        assert_eq!(apps, ["default/a", "default/b", "shop/web", "shop/db"]);
        assert_eq!(change.stack.unwrap().values.len(), 1);
        assert!(all(&[path("apps.toml")]).unwrap_err().to_string().contains("apps.toml: 1 error"));
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn files_of_several_mebibytes_are_read_to_their_end() {
        let padding = format!("# {}\n---\n", "long ".repeat(6)).repeat(80_000);
        let pod = "apiVersion: v1\nkind: Pod\nmetadata: {name: pod}\nspec: {containers: [{name: c, image: i}]}\n";
        let files = [
            ("apps.toml", format!("{}---\n{padding}{}", spec("first", ""), spec("last", ""))),
            ("chart.yaml", format!("{padding}{pod}")),
        ];
        let dir = dir("large", &files);
        let paths = files.map(|(name, _)| dir.join(name).display().to_string());
        let change = change(&paths, &ComposeOptions::default(), &Silent).unwrap();
        let apps: Vec<String> = change.sources.iter().map(Source::app).collect();
        assert_eq!(apps, ["default/first", "default/last", "default/pod"]);
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn a_spec_past_a_limit_is_refused_with_that_limit_and_in_few_words() {
        #[derive(Default)]
        struct Notes(Mutex<String>);
        impl Reporter for Notes {
            fn note(&self, text: &str) {
                self.0.lock().unwrap().push_str(text);
            }
        }
        let labels = String::from_iter((0..100_000).map(|n| format!("l{n} = 'x', ")));
        let unknown = String::from_iter((0..6_000).map(|n| format!("k{n} = 1,")));
        for (text, limit) in [
            ("app = 'a'\n---\n".repeat(20_000), "at most 10000 specs, not 20000"),
            ("app = 1\n---\n".repeat(5_000), "stopped after 20 invalid specs"),
            (format!("labels = {{ {labels} }}\n{}", spec("a", "")), "at most 65536 are allowed"),
            (spec("a", &format!("labels = {}", "[".repeat(50_000))), "more than 80 levels"),
            (spec("a", &format!("a{} = 1", ".a".repeat(20_000))), "more than 80 levels"),
            (spec("a", &format!("place = {{ {unknown} }}")), "50 errors"),
            (spec(&"a".repeat(60_000), ""), "1 to 63 characters"),
        ] {
            let (dir, notes) = (dir("limits", &[("a.toml", text)]), Notes::default());
            let error = change(&[dir.display().to_string()], &ComposeOptions::default(), &notes);
            let said = format!("{:#}{}", error.unwrap_err(), notes.0.lock().unwrap());
            assert!(said.contains(limit) && said.len() < 40_000, "{limit}: {said:.2000}");
            std::fs::remove_dir_all(dir).unwrap();
        }
    }

    #[test]
    fn an_endless_stream_is_refused_with_the_limit() {
        let error = format!("{:#}", text(Path::new("/dev/zero")).unwrap_err());
        let expected =
            format!("/dev/zero: the file is larger than {} bytes", compose::FILE_BYTES_MAX);
        assert!(error.contains(&expected), "{error}");
    }

    #[test]
    fn the_rest_of_a_pipe_does_not_pass_for_its_content() {
        use std::io::Write as _;
        use std::os::fd::AsRawFd as _;

        let (reader, mut writer) = io::pipe().unwrap();
        writer.write_all(b"app = \"\xff\"").unwrap();
        drop(writer);
        let path = PathBuf::from(format!("/proc/self/fd/{}", reader.as_raw_fd()));
        assert!(text(&path).is_err() && text(&path).is_err());
        assert_eq!(bytes(&path).unwrap(), b"app = \"\xff\"", "a secret need not be text");
    }
}
