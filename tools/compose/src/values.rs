//! Turns files, `secrets` and `configs` into the flock's secrets and config objects.

use std::path::{Path, PathBuf};

use compact::BTreeMap;

use crate::app::Cx;
use crate::load::{INCLUDED_VALUE, is_true};
use crate::mounts::Mount;
use crate::note::Weight;
use crate::write::Table;
use crate::yaml::{Node, Value};
use crate::{Entry, Error, Source, ValueObject};

const NAME_BYTES_MAX: usize = 63;
const TOO_LARGE: &str = "every node keeps all secrets and configs in memory; put large files into \
                         the image or a volume";

/// The size limit of a secret, or of a config.
#[must_use]
pub fn value_bytes_max(is_secret: bool) -> usize {
    if is_secret { 1 << 20 } else { 2_000_000 }
}

/// Whether only its owner may read a file. It then becomes a secret.
pub(crate) fn is_private(mode: u32) -> bool {
    mode & 0o044 == 0
}

/// Refuses a value that the flock would refuse, before any other one is stored.
pub(crate) fn check_size(value: &ValueObject) -> Result<(), Error> {
    let ValueObject { is_secret, namespace, name, bytes, .. } = value;
    let (word, most) = (if *is_secret { "secret" } else { "config" }, value_bytes_max(*is_secret));
    if bytes.len() > most {
        let message = format!("the {word} {namespace}/{name} has more than {most} bytes");
        return Err(Error::new(message).help(TOO_LARGE));
    }
    Ok(())
}

/// The secrets and configs of a conversion.
#[derive(Default)]
pub(crate) struct Values {
    pub(crate) list: Vec<ValueObject>,
    /// Positions by namespace, name, and whether it is a secret.
    index: BTreeMap<(String, String, bool), usize>,
}

impl Values {
    fn get(&self, namespace: &str, name: &str, is_secret: bool) -> Option<&ValueObject> {
        self.list.get(*self.index.get(&(namespace.into(), name.into(), is_secret))?)
    }

    fn push(&mut self, value: ValueObject) {
        let key = (value.namespace.clone(), value.name.clone(), value.is_secret);
        self.index.entry(key).or_insert(self.list.len());
        self.list.push(value);
    }

    /// Adds a value unless it is there, and returns its valid name.
    ///
    /// Two names can become one by being shortened or having characters replaced. The later value
    /// then gets a hash of its full name as a suffix.
    pub(crate) fn add(&mut self, mut value: ValueObject) -> String {
        let mut hash = sched::hash::stable(&[value.name.as_bytes()]) as u32;
        let stem = value_name(&value.name);
        value.name.clone_from(&stem);
        while let Some(other) = self.get(&value.namespace, &value.name, value.is_secret) {
            if other.bytes == value.bytes {
                return value.name;
            }
            value.name = format!("{stem:.0$}-{hash:08x}", NAME_BYTES_MAX - 9);
            hash = hash.wrapping_add(1);
        }
        let name = value.name.clone();
        self.push(value);
        name
    }

    /// Removes all but the first values.
    pub(crate) fn truncate(&mut self, len: usize) {
        for value in self.list.drain(len..) {
            self.index.remove(&(value.namespace, value.name, value.is_secret));
        }
    }
}

impl Cx<'_> {
    /// Mounts a local file as a secret or config object.
    pub(crate) fn file(
        &mut self,
        service: &str,
        mount: &Mount,
        path: &Path,
        target: &str,
        table: &mut Table,
    ) {
        let Some(Entry::File { mode, .. }) = self.files.stat(path) else { return };
        let is_secret = is_private(mode);
        let value = match self.named.get(path) {
            Some(value) => value.clone(),
            None => {
                let bytes = match self.files.read(path, value_bytes_max(is_secret)) {
                    Ok(bytes) => bytes,
                    Err(e) => {
                        self.notes.change(
                            "missing-files",
                            "volumes",
                            service,
                            &mount.at,
                            format!("cannot read {}: {e}", path.display()),
                        );
                        return;
                    }
                };
                if !self.project.budget.spend_bytes(bytes.len()) {
                    return;
                }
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
        if mount.writes_files && !mount.read_only {
            given.set("writable", true);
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
                && [true, false]
                    .iter()
                    .all(|it| self.values.get(&self.project.name, name, *it).is_none())
        };
        named
            .into_iter()
            .find(free)
            .unwrap_or_else(|| format!("file-{}", self.values.list.len() + 1))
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
            let declared = self.project.declared(section, &source);
            let Some(declared) = declared else {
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
                mode.consume();
                given.set("mode", mode_text(mode));
            }
            let ids = ["uid", "gid"].map(text);
            if ids.iter().any(Option::is_some) {
                given.set("owner", ids.map(|id| id.unwrap_or_else(|| "0".into())).join(":"));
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
        let outer = node.text_at("external.name");
        if is_true(node, "external") || outer.is_some() {
            let value = value_name(&text("name").or(outer).unwrap_or_else(|| name.to_owned()));
            let word = if is_secret { "secret" } else { "config" };
            let note = format!(
                "the {word} `{value}` must exist; create it with: quelea {word} set {}/{value}",
                self.project.name
            );
            self.notes.add(Weight::Lacking, &format!("{word}s: external"), service, &node.at, note);
            return Ok(value);
        }
        let key = (is_secret, name.to_owned());
        if let Some(value) = self.declared.get(&key) {
            return Ok(value.clone());
        }
        let (bytes, source) = if let Some(path) = text("file") {
            let path = PathBuf::from(path);
            let bytes = self.files.read(&path, value_bytes_max(is_secret)).map_err(|e| {
                let error = Error::at(&node.at, format!("cannot read {}: {e}", path.display()));
                error.help(match e.kind() {
                    std::io::ErrorKind::FileTooLarge => TOO_LARGE,
                    _ => "create the file on this machine; its content is uploaded to the flock",
                })
            })?;
            (bytes, Source::File(path))
        } else if let Some(variable) = text("environment") {
            let own = || self.project.vars.values.get(&variable).cloned();
            let bytes = text(INCLUDED_VALUE).or_else(own).ok_or_else(|| {
                Error::at(
                    &node.at,
                    format!("the variable {variable}, which holds `{name}`, is not set"),
                )
            })?;
            (bytes.into_bytes(), Source::Variable(variable))
        } else if let Some(content) = node.get("content").and_then(Node::literal) {
            (content.into(), Source::Inline)
        } else {
            return Err(Error::at(
                &node.at,
                format!(
                    "the secret or config `{name}` has neither `file` nor `environment` nor \
                     `content`"
                ),
            ));
        };
        let (namespace, name) = (self.project.name.clone(), name.to_owned());
        self.project.budget.spend_bytes(bytes.len());
        self.project.budget.check(&node.at)?;
        let value = self.values.add(ValueObject { is_secret, namespace, name, bytes, source });
        self.declared.insert(key, value.clone());
        Ok(value)
    }
}

/// An octal mode; YAML has turned an unquoted one into a number.
fn mode_text(node: &Node) -> String {
    match &node.value {
        Value::Plain(text) => match text.strip_prefix("0o").or_else(|| text.strip_prefix('0')) {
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
    name.chars().take(NAME_BYTES_MAX).collect()
}
