//! Files, secrets and configs as values that the flock keeps.

use std::path::{Path, PathBuf};

use crate::app::Cx;
use crate::load::says;
use crate::mounts::VALUE_BYTES_MAX;
use crate::note::Weight;
use crate::write::Table;
use crate::yaml::{At, Node, Value};
use crate::{Entry, Error, Source, ValueObject};

impl Cx<'_> {
    /// A file of the machine as a value, mounted at a path.
    pub(crate) fn file(
        &mut self,
        service: &str,
        at: &At,
        path: &Path,
        target: &str,
        table: &mut Table,
    ) {
        let Some(Entry::File { mode, .. }) = self.files.look(path) else { return };
        // What others may not read on the machine is sealed here.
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

    /// A name for a file that no other value has: with its folder, if need be.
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

    /// `secrets` and `configs` of a service, which the file declares below.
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
                let said = Error::at(
                    &item.at,
                    format!("`{source}` is not declared in `{section}` of the file"),
                );
                return Err(said.help(format!("{section}: {{ {source}: {{ file: ./{source} }} }}")));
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

    /// The value of a declared secret or config; its name.
    fn declared(
        &mut self,
        service: &str,
        is_secret: bool,
        name: &str,
        node: &Node,
    ) -> Result<String, Error> {
        let text = |key: &str| node.get(key).and_then(Node::scalar);
        let value = value_name(
            &text("name").filter(|_| says(node, "external")).unwrap_or_else(|| name.to_owned()),
        );
        if says(node, "external") {
            let word = if is_secret { "secret" } else { "config" };
            let said = format!(
                "`{value}` has to be there: quelea {word} set {}/{value}",
                self.project.name
            );
            self.notes.add(Weight::Lacking, &format!("{word}s: external"), service, &node.at, said);
            return Ok(value);
        }
        if self.values.iter().any(|other| other.name == value && other.is_secret == is_secret) {
            return Ok(value);
        }
        let (bytes, source) = if let Some(path) = text("file") {
            let path = PathBuf::from(path);
            let bytes = self.files.read(&path, VALUE_BYTES_MAX as usize).map_err(|e| {
                let said = Error::at(&node.at, format!("cannot read {}: {e}", path.display()));
                said.help("make the file; it stays on this machine, and the flock gets its value")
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

/// An octal mode: YAML has made a number of one without quotes.
fn mode_text(node: &Node) -> String {
    match &node.value {
        Value::Plain(text) => match text.strip_prefix('0').or_else(|| text.strip_prefix("0o")) {
            Some(octal) => format!("0{octal}"),
            None => text.parse::<u32>().map_or(text.clone(), |mode| format!("{mode:04o}")),
        },
        _ => node.scalar().unwrap_or_default(),
    }
}

/// A name as secrets and config objects may have it.
pub(crate) fn value_name(text: &str) -> String {
    let fine =
        |c: char| if c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.') { c } else { '-' };
    let name: String = text.trim_start_matches(['.', '-']).chars().map(fine).collect();
    name.chars().take(63).collect()
}
