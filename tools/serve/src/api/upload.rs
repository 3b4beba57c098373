//! The files of a request. Like a commit under `sync`, they can read only each other.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use axum::Json;
use axum::body::Bytes;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use schemars::{JsonSchema, SchemaGenerator};
use serde::Deserialize;
use serde_json::{Value, json};

use super::route::Body;
use super::transcript::Transcript;
use crate::problem::{Problem, Reason, bad_request};
use ops_context::failure::Code;
use ops_context::workspace::Workspace;
use ops_deploy::specs::checkout::Checkout;
use ops_deploy::specs::foreign::ComposeOptions;
use ops_deploy::specs::{self, Input};

const FILES_MAX: usize = 1000;
const PATH_BYTES_MAX: usize = 255;
/// Secrets and configs with such names are the flock's own.
const RESERVED: &str = "quelea-";

type Texts = std::collections::BTreeMap<String, String>;

/// The files of a project.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = json!({ "files": { "compose.yaml": "services: { web: { image: nginx } }" } }))]
pub(super) struct Upload {
    /// Text files by their relative paths. One that begins with `#!` is executable.
    files: Texts,
    /// Further files, in Base64.
    #[serde(default, skip_serializing_if = "Texts::is_empty")]
    files_base64: Texts,
    /// The files or directories to deploy, as for `quelea run`. The default is the only file, or
    /// else the top directory.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    paths: Vec<String>,
    /// The variables of Compose files. The service's own are never used.
    #[serde(default, skip_serializing_if = "Texts::is_empty")]
    env: Texts,
    /// The Compose profiles to enable.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    profiles: Vec<String>,
}

/// An [`Upload`] as it has arrived. Only its own [process](super::process) parses it.
pub(super) struct RawUpload {
    pub(super) is_json: bool,
    pub(super) body: Bytes,
}

impl Body for RawUpload {
    const IS_UPLOAD: bool = true;

    fn content(generator: &mut SchemaGenerator) -> Option<Value> {
        let mut content = Json::<Upload>::content(generator)?;
        let file = "One Compose file, file of Kubernetes objects or file of specs, as it is.";
        content["application/octet-stream"] =
            json!({ "schema": { "type": "string", "format": "binary", "description": file } });
        Some(content)
    }

    fn read(is_json: bool, body: Bytes) -> Result<Self, Problem> {
        Ok(Self { is_json, body })
    }
}

impl Upload {
    pub(super) fn decode(is_json: bool, bytes: Vec<u8>) -> Result<Self, Problem> {
        if is_json {
            return Json::read(is_json, bytes.into()).map(|Json(upload)| upload);
        }
        let text = compose::decode(bytes);
        let text = text.map_err(|error| bad_request(format!("cannot read the body: {error}")))?;
        if serde_json::from_str::<Value>(&text).is_ok_and(|it| it["files"].is_object()) {
            return Err(bad_request("send these files with `Content-Type: application/json`"));
        }
        let is_object =
            |line: &str| line.trim_start_matches([' ', '"', '\u{feff}']).starts_with("apiVersion");
        let name = match specs::format::is_foreign(Path::new("-"), &text) {
            true if text.lines().any(is_object) => "manifests.yaml",
            true => "compose.yaml",
            false => "apps.toml",
        };
        Ok(Self { files: [(name.to_owned(), text)].into(), ..Self::default() })
    }
}

fn check_path(path: &str) -> Result<(), Problem> {
    let is_plain = |part: &str| !matches!(part, "" | "." | ".." | "-") && !part.contains('\0');
    match path.len() <= PATH_BYTES_MAX && path.split('/').all(is_plain) {
        true => Ok(()),
        false => Err(bad_request(format!(
            "{path:?} is not a valid path; write one like conf/app.ini, without `..` and of at \
             most {PATH_BYTES_MAX} bytes"
        ))),
    }
}

fn write(root: &Path, name: &str, bytes: &[u8]) -> Result<()> {
    use std::os::unix::fs::PermissionsExt;

    check_path(name)?;
    let path = root.join(name);
    let set_mode =
        |path: &Path, mode| std::fs::set_permissions(path, PermissionsExt::from_mode(mode));
    let written = || {
        std::fs::create_dir_all(path.parent().unwrap_or(root))?;
        OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)?
            .write_all(bytes)?;
        // Mounts keep these modes, so they must not depend on the service's umask.
        let mut dirs = path.ancestors().skip(1).take_while(|dir| dir.starts_with(root));
        dirs.try_for_each(|dir| set_mode(dir, 0o755))?;
        set_mode(&path, if bytes.starts_with(b"#!") { 0o755 } else { 0o644 })
    };
    written().with_context(|| format!("cannot store the file {name}"))
}

/// Fails for a name that the flock uses itself.
pub(super) fn check_value_name(name: &str) -> Result<()> {
    ensure!(
        !name.starts_with(RESERVED),
        "{name}: names that begin with `{RESERVED}` are reserved; choose another"
    );
    Ok(())
}

impl Upload {
    /// Stores the files. They are deleted with the workspace.
    pub(super) fn unpack(
        self,
        project: &str,
        transcript: &Transcript,
    ) -> Result<(Workspace, Input)> {
        let count = self.files.len() + self.files_base64.len();
        if !(1..=FILES_MAX).contains(&count) {
            return Err(bad_request(format!("send 1 to {FILES_MAX} files, not {count}")).into());
        }
        let workspace = Workspace::create()?;
        // The directory's name is part of how manifests are recognised in the next deployment.
        let root = workspace.path().join(project);
        transcript.hide(&root);
        let only = self.files.keys().next().filter(|_| count == 1).cloned();
        for (name, text) in self.files {
            write(&root, &name, text.as_bytes())?;
        }
        for (name, text) in self.files_base64 {
            let wrong = |_| bad_request(format!("{name} is not valid Base64"));
            write(&root, &name, &BASE64_STANDARD.decode(text).map_err(wrong)?)?;
        }

        let mut names = self.paths;
        if names.is_empty() {
            names.push(only.unwrap_or_else(|| ".".into()));
        }
        let mut paths = Vec::new();
        for name in &names {
            let name = name.strip_prefix("./").unwrap_or(name).trim_end_matches('/');
            let is_top = matches!(name, "." | "");
            let path =
                if is_top { root.clone() } else { check_path(name).map(|()| root.join(name))? };
            ensure!(path.exists(), bad_request(format!("`paths` has {name}, but no file has")));
            paths.push(path.display().to_string());
        }
        let checkout = Checkout::new(root, self.env.into_iter().collect());
        let compose = ComposeOptions {
            project: Some(project.to_owned()),
            profile: self.profiles,
            checkout: Some(checkout.clone()),
            ..ComposeOptions::default()
        };
        let draft = specs::change(&paths, &compose.lenient(), transcript)?;
        checkout.check(&draft)?;
        for value in draft.stack.iter().flat_map(|stack| &stack.values) {
            check_value_name(&value.name)?;
        }
        if let Some(other) = draft.all_namespaces().into_iter().find(|it| *it != project) {
            anyhow::bail!("the files have objects of the namespace {other}; deploy them there");
        }
        let (what, pull) = (paths.remove(0), ops_objects::image::resolve::Pull::default());
        Ok((workspace, Input { what, more: paths, compose, pull, ..Input::default() }))
    }
}

/// An image or a secret that the files name and the flock lacks is a mistake of the files. 404
/// would say that the URL is wrong.
pub(super) fn refusal(error: anyhow::Error) -> anyhow::Error {
    match Code::of(&error) {
        Code::Missing => Problem::new(Reason::Refused, format!("{error:#}")).into(),
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_stays_inside_the_upload() {
        for path in ["compose.yaml", ".env", "a/b/c..d", "a b/ä"] {
            check_path(path).unwrap();
        }
        for path in ["", "/etc/passwd", "../a", "a/../../b", "a//b", "a/", "./a", "-", "a\0"] {
            assert!(check_path(path).is_err(), "{path:?}");
        }
    }

    #[test]
    fn a_plain_body_gets_the_name_of_its_format() {
        for (text, name) in [
            ("services: { web: { image: a } }", "compose.yaml"),
            ("\u{feff}apiVersion: v1\r\nkind: Pod\r\n", "manifests.yaml"),
            ("app = 'web'", "apps.toml"),
        ] {
            let upload = Upload::decode(false, text.into()).unwrap();
            assert_eq!(Vec::from_iter(upload.files.keys()), [name]);
        }
        assert!(Upload::decode(false, r#"{"files": {}}"#.into()).is_err());
    }
}
