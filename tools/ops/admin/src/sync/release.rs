//! Turns the files of a commit into the input of `quelea plan` and `quelea run`.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use compact::BTreeMap;
use compose::Files as _;
use ring::hmac;

use super::{Settings, status};
use ops_context::input;
use ops_context::report::Reporter;
use ops_deploy::deploy::content;
use ops_deploy::specs::checkout::Checkout;
use ops_deploy::specs::foreign::{self, ComposeOptions};
use ops_deploy::specs::{self, Change, Input};
use ops_deploy::volumes::archive::LocalFiles;

/// What a commit would deploy.
pub(super) struct Release {
    /// It forces nothing, so every hazard is refused.
    pub(super) input: Input,
    pub(super) namespace: String,
    /// The conversion for an empty flock.
    draft: Change,
}

/// Collects the details of an invalid spec, which its error only counts.
#[derive(Default)]
struct Notes(Mutex<String>);

impl Reporter for Notes {
    fn note(&self, text: &str) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).extend(["\n", text]);
    }
}

impl Release {
    /// Reads the work tree in `root`.
    pub(super) fn read(settings: &Settings, root: &Path) -> Result<Self> {
        let variables = settings.files.variables.as_deref().map(read_variables).transpose()?;
        let checkout = Checkout { root: root.to_owned(), variables: variables.unwrap_or_default() };
        let compose = ComposeOptions {
            project: settings.project.clone(),
            profile: settings.profiles.clone(),
            env_file: settings.env_files.iter().map(|path| root.join(path)).collect(),
            checkout: Some(checkout.clone()),
            ..ComposeOptions::default()
        };
        let mut files = Vec::new();
        for path in &settings.origin.paths {
            let found = PathBuf::from_iter(root.join(path).components());
            check_links(&checkout, &found, &compose)
                .with_context(|| format!("cannot read {path}"))?;
            files.push(found.display().to_string());
        }
        let (lenient, notes) =
            (ComposeOptions { force: vec!["all".into()], ..compose.clone() }, Notes::default());
        let draft = specs::change(&files, &lenient, &notes)
            .map_err(|error| anyhow!("{error:#}{}", notes.0.into_inner().unwrap_or_default()))?;
        checkout.check(&draft)?;
        let namespace = namespace(&draft)?;
        let (what, more) = files.split_first().context("no path is given")?;
        let (what, more) = (what.clone(), more.to_vec());
        let Settings { pull, remove_orphans, .. } = *settings;
        let input = Input { what, more, compose, pull, remove_orphans, ..Input::default() };
        Ok(Self { input, namespace, draft })
    }

    /// Identifies its specs, values and files, whatever else the commit changes. It is keyed,
    /// so that readers of the status cannot test guesses of a secret against it.
    pub(super) fn digest(&self, key: &[u8]) -> String {
        let mut digest = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key));
        let values = self.draft.stack.iter().flat_map(|stack| &stack.values);
        let specs = self.draft.sources.iter().map(|source| source.document.as_bytes());
        for part in specs.chain(values.map(|value| value.bytes.as_slice())) {
            digest.update(&part.len().to_le_bytes());
            digest.update(part);
        }
        // The deployment reports files that cannot be read.
        let copies = self.draft.stack.iter().flat_map(|stack| stack.copies.values());
        copies
            .flat_map(|path| LocalFiles::scan(path)?.content_digest())
            .for_each(|it| digest.update(it.as_bytes()));
        let contents = self.draft.stack.iter().flat_map(|stack| stack.contents.values());
        contents.flat_map(|path| content::tag(path)).for_each(|it| digest.update(it.as_bytes()));
        digest.update(&[u8::from(self.input.remove_orphans)]);
        identity::hex::encode(digest.sign().as_ref())
    }
}

fn read_variables(path: &Path) -> Result<BTreeMap<String, String>> {
    let text = input::SETTINGS.read_text(path);
    let text = text.with_context(|| format!("cannot read the variables in {}", path.display()))?;
    let lines = text.lines().map(str::trim_start).zip(1..);
    let variable = |(line, number): (&str, u32)| {
        let pair = line.split_once('=').filter(|(name, _)| !name.contains(char::is_whitespace));
        let pair = pair.map(|(name, value)| (name.to_owned(), value.to_owned()));
        pair.with_context(|| format!("line {number} of {} is not KEY=VALUE", path.display()))
    };
    lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#')).map(variable).collect()
}

/// `quelea run` opens a path, and a directory's specs and manifests, by itself.
fn check_links(checkout: &Checkout, path: &Path, options: &ComposeOptions) -> Result<()> {
    if !checkout.resolve(path)?.is_dir() {
        return Ok(());
    }
    let endings: &[&str] = match foreign::is_project(path, options) {
        true => &[".toml"],
        false => &[".toml", ".yaml", ".yml", ".json"],
    };
    for name in checkout.names(path)? {
        if !name.starts_with('.') && endings.iter().any(|it| name.ends_with(it)) {
            checkout.resolve(&path.join(&name)).context(name)?;
        }
    }
    Ok(())
}

/// Returns the one namespace of the files.
fn namespace(draft: &Change) -> Result<String> {
    for value in draft.stack.iter().flat_map(|stack| &stack.values) {
        ensure!(value.name != status::CONFIG, "the name {} is reserved; rename it", value.name);
    }
    match Vec::from_iter(draft.all_namespaces()).as_slice() {
        _ if draft.sources.is_empty() => bail!("the files have no app"),
        [one] => Ok((*one).to_owned()),
        several => bail!(
            "the files are for several namespaces ({}); follow each with a sync of its own",
            several.join(", ")
        ),
    }
}

#[cfg(test)]
mod tests;
