//! Turns files, `secrets` and `configs` into the flock's secrets and config objects.

use std::path::{Path, PathBuf};

use crate::app::Cx;
use crate::load::is_true;
use crate::mounts::VALUE_BYTES_MAX;
use crate::note::Weight;
use crate::write::Table;
use crate::yaml::{At, Node, Value};
use crate::{Entry, Error, Source, ValueObject};

impl Cx<'_> {
    /// Mounts a local file as a secret or config object.
    pub(crate) fn file(
        &mut self,
        service: &str,
        at: &At,
        path: &Path,
        target: &str,
        table: &mut Table,
    ) {
        let Some(Entry::File { mode, .. }) = self.files.stat(path) else { return };
        // A file that only its owner may read becomes a secret.
        let is_secret = mode & 0o044 == 0;
        let value = match self.named.get(path) {
            Some(value) => value.clone(),
            None => {
                let bytes = match self.files.read(path, VALUE_BYTES_MAX as usize) {
                    Ok(bytes) => bytes,
                    Err(e) => {
                        self.notes.change(
                            "missing-files",
                            "volumes",
                            service,
                            at,
                            format!("cannot read {}: {e}", path.display()),
                        );
                        return;
                    }
                };
                let value = self.free_name(path);
                let source = Source::File(path.to_owned());
                let namespace = self.project.name.clone();
                self.values.push(ValueObject {
                    is_secret,
                    namespace,
                    name: value.clone(),
                    bytes,
                    source,
                });
                self.named.insert(path.to_owned(), value.clone());
                value
            }
        };
        let mut given = Table::default().with("name", value).with("path", target);
        if mode & 0o111 != 0 {
            given.set("mode", "0555");
        }
        table.push(if is_secret { "secrets" } else { "configs" }, given);
    }

    /// An unused name for a file, with its folder if needed.
    fn free_name(&self, path: &Path) -> String {
        let parts: Vec<String> = path
            .components()
            .map(|part| value_name(&part.as_os_str().to_string_lossy()))
            .filter(|part| !part.is_empty())
            .collect();
        let named =
            (1..=parts.len()).map(|count| value_name(&parts[parts.len() - count..].join("-")));
        let free = |name: &String| {
            !name.is_empty()
                && name != "network"
                && !self.values.iter().any(|value| value.name == *name)
        };
        named.into_iter().find(free).unwrap_or_else(|| format!("file-{}", self.values.len() + 1))
    }

    /// Translates a service's `secrets` or `configs`, which the file declares at its top level.
    pub(crate) fn given(
        &mut self,
        service: &str,
        section: &str,
        value: &Node,
        table: &mut Table,
    ) -> Result<(), Error> {
        let is_secret = section == "secrets";
        for item in value.items() {
            let text = |key: &str| item.get(key).and_then(Node::scalar);
            let source = text("source").unwrap_or_default();
            let declared = self.project.section(section).iter().find(|(key, _)| key.name == source);
            let Some((_, declared)) = declared else {
                let error = Error::at(
                    &item.at,
                    format!("`{source}` is not declared in `{section}` of the file"),
                );
                return Err(
                    error.help(format!("{section}: {{ {source}: {{ file: ./{source} }} }}"))
                );
            };
            let name = self.declared(service, is_secret, &source, declared)?;
            let mut given = Table::default().with("name", name.clone());
            let default = match is_secret {
                true => format!("/run/secrets/{source}"),
                false => format!("/{source}"),
            };
            let target = text("target").unwrap_or(default);
            let target = match target.starts_with('/') {
                true => target,
                false if is_secret => format!("/run/secrets/{target}"),
                false => format!("/{target}"),
            };
            if target != format!("/run/{section}/{name}") {
                given.set("path", target);
            }
            if let Some(mode) = item.get("mode") {
                given.set("mode", mode_text(mode));
            }
            if let Some(uid) = text("uid") {
                given.set("owner", format!("{uid}:{}", text("gid").unwrap_or_else(|| "0".into())));
            }
            table.push(section, given);
        }
        Ok(())
    }

    /// Loads a declared secret or config and returns its name.
    fn declared(
        &mut self,
        service: &str,
        is_secret: bool,
        name: &str,
        node: &Node,
    ) -> Result<String, Error> {
        let text = |key: &str| node.get(key).and_then(Node::scalar);
        let value = value_name(
            &text("name").filter(|_| is_true(node, "external")).unwrap_or_else(|| name.to_owned()),
        );
        if is_true(node, "external") {
            let word = if is_secret { "secret" } else { "config" };
            let note = format!(
                "`{value}` has to be there: quelea {word} set {}/{value}",
                self.project.name
            );
            self.notes.add(Weight::Lacking, &format!("{word}s: external"), service, &node.at, note);
            return Ok(value);
        }
        if self.values.iter().any(|other| other.name == value && other.is_secret == is_secret) {
            return Ok(value);
        }
        let (bytes, source) = if let Some(path) = text("file") {
            let path = PathBuf::from(path);
            let bytes = self.files.read(&path, VALUE_BYTES_MAX as usize).map_err(|e| {
                let error = Error::at(&node.at, format!("cannot read {}: {e}", path.display()));
                error.help("make the file; it stays on this machine, and the flock gets its value")
            })?;
            (bytes, Source::File(path))
        } else if let Some(variable) = text("environment") {
            let bytes = self.project.vars.values.get(&variable).cloned().ok_or_else(|| {
                Error::at(
                    &node.at,
                    format!("the variable {variable}, which holds `{name}`, is not set"),
                )
            })?;
            (bytes.into_bytes(), Source::Variable(variable))
        } else if let Some(content) = text("content") {
            (content.into_bytes(), Source::Inline)
        } else {
            return Err(Error::at(
                &node.at,
                format!("`{name}` has neither `file` nor `environment` nor `content`"),
            ));
        };
        let namespace = self.project.name.clone();
        self.values.push(ValueObject { is_secret, namespace, name: value.clone(), bytes, source });
        Ok(value)
    }
}

/// An octal mode; YAML has turned an unquoted one into a number.
fn mode_text(node: &Node) -> String {
    match &node.value {
        Value::Plain(text) => match text.strip_prefix('0').or_else(|| text.strip_prefix("0o")) {
            Some(octal) => format!("0{octal}"),
            None => text.parse::<u32>().map_or(text.clone(), |mode| format!("{mode:04o}")),
        },
        _ => node.scalar().unwrap_or_default(),
    }
}

/// Turns a text into a valid secret or config name.
pub(crate) fn value_name(text: &str) -> String {
    let fine =
        |c: char| if c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.') { c } else { '-' };
    let name: String = text.trim_start_matches(['.', '-']).chars().map(fine).collect();
    name.chars().take(63).collect()
}
