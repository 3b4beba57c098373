//! Reads and converts Compose and Kubernetes files.

use records::Key;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use compose::{Conversion, Note, Request, Source, SourceObject, Weight};

use super::NO_PROJECT;
use super::disk::Disk;
use crate::specs::checkout::Checkout;
use ops_context::report::Reporter;
use ops_context::text::hanging;

/// The default files of `docker compose`.
const DEFAULTS: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];

/// Options for Compose files.
#[derive(Clone, Debug, Default)]
pub struct ComposeOptions {
    /// The namespace of the apps; by default the Compose project's name.
    pub project: Option<String>,
    /// The profiles to enable.
    pub profile: Vec<String>,
    /// The files with variables, instead of `.env`.
    pub env_file: Vec<PathBuf>,
    /// The accepted differences in behaviour.
    pub force: Vec<String>,
    /// The volumes and apps that exist already; empty for a conversion without a flock.
    pub flock: compose::Flock,
    /// The result is only printed, and no flock is asked.
    pub is_offline: bool,
    /// What the files may read, instead of this machine's disk and environment.
    pub checkout: Option<Checkout>,
    /// The result leaves this machine, so links must stay in the project.
    pub is_final: bool,
    /// See [`Request::stored`].
    pub stored: Vec<SourceObject>,
    pub known_notes: Vec<Note>,
    /// The objects of the files leave their project, and only the stored ones are converted.
    pub is_removal: bool,
}

impl ComposeOptions {
    /// The namespace that the operator has named.
    #[must_use]
    pub fn namespace(&self) -> Option<String> {
        self.project.as_deref().map(compose::project_name)
    }

    pub(super) fn check_scope(&self, file: &str, namespace: &str, name: &str) -> Result<()> {
        let Some(project) = self.namespace().filter(|it| it != namespace) else { return Ok(()) };
        bail!(
            "{file} deploys {namespace}/{name}, which is not in the namespace {project}; remove \
             the namespace from the file, or leave out -n and --project"
        )
    }

    /// The same for a first look at the files, which refuses no difference.
    #[must_use]
    pub fn lenient(&self) -> Self {
        Self { force: [&self.force[..], &["all".into()]].concat(), ..self.clone() }
    }
}

/// Whether `docker compose up` would find a project in a directory.
pub fn is_project(dir: &Path, args: &ComposeOptions) -> bool {
    let request = request(&[dir.to_owned()], args);
    request.is_ok_and(|request| match &args.checkout {
        Some(checkout) => checkout.is_project(request),
        None => {
            request.files.iter().all(|dir| compose::is_project(&Disk::default(), dir, &request))
        }
    })
}

/// Returns the [`project`](super::Source::project) of an app that was converted from `files`, and
/// defined in the file named `origin`. It does not depend on where the files are checked out.
pub(super) fn project(files: &[PathBuf], is_compose: bool, origin: &str) -> String {
    let name = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let own: Vec<&PathBuf> = match is_compose {
        // The other files override the first.
        true => files.iter().take(1).collect(),
        false => files.iter().filter(|file| name(file) == origin).collect(),
    };
    match own.as_slice() {
        // The namespace is the project, so a stream is as good as the default file.
        [file] if is_compose => match name(file) {
            name if file.is_file() && !DEFAULTS.contains(&name.as_str()) => name,
            _ => DEFAULTS[0].to_owned(),
        },
        // Manifests of different apps often have one name, in directories of their own.
        [file] if file.is_file() => {
            let file = std::path::absolute(file).unwrap_or_default();
            format!("{}/{origin}", file.parent().map(name).unwrap_or_default())
        }
        _ => NO_PROJECT.to_owned(),
    }
}

fn request(files: &[PathBuf], args: &ComposeOptions) -> Result<Request> {
    let absolute = |path: &PathBuf| {
        std::path::absolute(path).with_context(|| format!("cannot read {}", path.display()))
    };
    let lossy = |text: OsString| text.to_string_lossy().into_owned();
    Ok(Request {
        files: files.iter().map(absolute).collect::<Result<_>>()?,
        project: args.project.clone(),
        profiles: args.profile.clone(),
        env_files: args.env_file.iter().map(absolute).collect::<Result<_>>()?,
        current_dir: std::env::current_dir().unwrap_or_default(),
        vars: std::env::vars_os().map(|(name, value)| (lossy(name), lossy(value))).collect(),
        force: args.force.iter().cloned().collect(),
        flock: args.flock.clone(),
        is_offline: args.is_offline,
        stored: args.stored.clone(),
        known_notes: args.known_notes.clone(),
    })
}

/// Converts files as one project. A directory stands for its Compose files.
///
/// # Errors
/// A file is invalid; the error says where.
pub fn convert(files: &[PathBuf], args: &ComposeOptions) -> Result<Conversion> {
    if !args.is_removal {
        super::format::check_files(files)?;
    }
    let converted = match &args.checkout {
        _ if args.is_removal => convert_stored(args.stored.clone(), args)?,
        Some(checkout) => checkout.convert(request(files, args)?)?,
        None => from_disk(&request(files, args)?, args)?,
    };
    for app in &converted.apps {
        args.check_scope(&app.at.file, &app.namespace, &app.name)?;
    }
    // A chart may bring settings for other namespaces along, which nothing here reads.
    let has_effect = |it: &&SourceObject| {
        !it.is_global()
            && (converted.apps.is_empty()
                || converted.unmounted.iter().any(|own| own.owner.namespace == it.namespace))
    };
    for object in converted.objects.iter().filter(has_effect) {
        args.check_scope(&object.file.display().to_string(), &object.namespace, &object.name)?;
    }
    Ok(converted)
}

/// Converts objects without any file.
pub fn convert_stored(stored: Vec<SourceObject>, args: &ComposeOptions) -> Result<Conversion> {
    let request = Request { stored, ..request(&[], args)? };
    let request = args.checkout.iter().fold(request, |request, it| it.confine(request));
    Ok(compose::convert_stored(&request)?)
}

fn from_disk(request: &Request, args: &ComposeOptions) -> Result<Conversion> {
    let disk = Disk::of(request);
    let mut converted = compose::convert(&disk, request)?;
    if args.is_final {
        disk.check_links(&converted)?;
    }
    for (name, value) in std::env::vars_os().filter(|(_, value)| value.to_str().is_none()) {
        restore_bytes(&mut converted, &name.to_string_lossy(), value)?;
    }
    Ok(converted)
}

/// Gives values the bytes of a variable that is not UTF-8, in place of the converter's lossy text.
///
/// # Errors
/// The variable was interpolated into a text.
fn restore_bytes(converted: &mut Conversion, name: &str, bytes: OsString) -> Result<()> {
    let lossy = bytes.to_string_lossy().into_owned();
    let inline = converted.values.iter().filter(|value| value.source == Source::Inline);
    let inline = inline.filter_map(|value| std::str::from_utf8(&value.bytes).ok());
    let mut texts = converted.apps.iter().map(|app| app.text.as_str()).chain(inline);
    ensure!(
        !texts.any(|text| text.contains(&lossy)),
        "the environment variable {name} is not valid UTF-8, so it cannot be interpolated: \
         declare a secret with `environment: {name}`"
    );
    let (source, bytes) = (Source::Variable(name.to_owned()), bytes.into_vec());
    for value in converted.values.iter_mut().filter(|value| value.source == source) {
        value.bytes.clone_from(&bytes);
    }
    Ok(())
}

/// Removes the advice to create a secret or config that exists.
pub async fn drop_met_notes(context: &ops_context::context::Context, converted: &mut Conversion) {
    for note in std::mem::take(&mut converted.notes) {
        let command = note.text.split_once("must exist; create it with: quelea ");
        let key = command.and_then(|(_, command)| {
            let (kind, name) = command.split_once(" set ")?;
            let (namespace, name) = name.split_once('/')?;
            let key = if kind == "secret" { Key::Sealed } else { Key::Config };
            Some(key(namespace, name).to_string())
        });
        let record = match key {
            Some(key) => context.record(&key).await.ok().flatten(),
            None => None,
        };
        converted.notes.extend(record.is_none_or(|it| it.is_tombstone()).then_some(note));
    }
}

/// Reports the conversion notes, grouped by severity.
pub fn report_notes(converted: &Conversion, reporter: &dyn Reporter) {
    let mut last = None;
    for note in &converted.notes {
        let heading = match note.weight {
            Weight::Restriction => "traffic that is allowed now will be blocked",
            Weight::Blocker => "cannot work on Quelea",
            Weight::Change => "forced",
            Weight::Lacking => "needs manual action",
            Weight::Differs => "behaves differently",
            Weight::Needless => "left out",
        };
        if last != Some(heading) {
            reporter.note(&format!("{heading}:"));
        }
        last = Some(heading);
        reporter.note(&format!("  {}", hanging(&note.to_string(), 4)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_project_is_the_same_wherever_its_file_is() {
        let dir = std::env::temp_dir().join(format!("quelea-project-{}", std::process::id()));
        let file = |name: &str| {
            let path = dir.join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(&path, "").unwrap();
            path
        };
        let (stdin, extra) = (PathBuf::from("-"), file("b/extra.yaml"));
        for first in [file("a/compose.yaml"), file("b/docker-compose.yml"), stdin.clone()] {
            assert_eq!(project(&[first, extra.clone()], true, "extra.yaml"), "compose.yaml");
        }
        assert_eq!(project(std::slice::from_ref(&extra), true, "extra.yaml"), "extra.yaml");
        let (web, db) = (file("web/app.yaml"), file("db/app.yaml"));
        assert_eq!(project(&[extra, web.clone()], false, "app.yaml"), "web/app.yaml");
        assert_eq!(project(&[web, db], false, "app.yaml"), NO_PROJECT, "it could be either");
        assert_eq!(project(&[stdin], false, "-"), NO_PROJECT, "each chart comes through a pipe");
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn the_converter_has_the_limits_of_the_flock() {
        assert_eq!(compose::value_bytes_max(true), records::sealed::VALUE_BYTES_MAX);
        assert_eq!(compose::value_bytes_max(false), records::CONFIG_BYTES_MAX);
    }

    #[test]
    fn a_variable_that_is_not_text_keeps_its_bytes_or_is_refused() {
        let latin = || OsString::from_vec(b"caf\xe9".to_vec());
        let value = |source| compose::ValueObject {
            is_secret: true,
            namespace: "shop".into(),
            name: "pw".into(),
            bytes: "caf\u{fffd}".into(),
            source,
        };
        let values = vec![value(Source::Variable("PW".into()))];
        let mut converted = Conversion { values, ..Conversion::default() };
        restore_bytes(&mut converted, "PW", latin()).unwrap();
        assert_eq!(converted.values[0].bytes, b"caf\xe9");
        converted.values.push(value(Source::Inline));
        assert!(restore_bytes(&mut converted, "PW", latin()).is_err());
    }
}
