//! Parses and validates one CDI spec (versions 0.3 to 1.x).

use containers::pod::{Bind, Device, Edits, Hook, HookStage, Tmpfs};
use containers::userns::IdMap;
use serde_json::Value;

use super::yaml;

/// A spec with more devices is rejected.
const DEVICES_MAX: usize = 1024;
/// CDI lets a hook without a timeout run forever; here it must not hang a launch.
const HOOK_TIMEOUT_DEFAULT_S: u32 = 60;
const TMPFS_DEFAULT_BYTES: u64 = 64 << 20;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Spec {
    pub(super) kind: String,
    pub(super) common: Edits,
    pub(super) devices: Vec<(String, Edits)>,
}

/// Why a spec file is skipped.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("invalid JSON: {0}")]
    Json(#[from] serde_json::Error),
    #[error("invalid YAML: {0}")]
    Yaml(#[from] yaml::Error),
    #[error("`devices` must list 1 to {DEVICES_MAX} devices")]
    DeviceCount,
    #[error("`{field}` is missing")]
    MissingField { field: String },
    #[error("`{field}` ({text:?}) {rule}")]
    InvalidText { field: String, text: String, rule: &'static str },
    #[error("`{field}` {rule}")]
    InvalidField { field: String, rule: &'static str },
}

pub(super) fn parse(text: &str, is_json: bool) -> Result<Spec, Error> {
    // JSON is valid YAML, and its own parser knows all of its escapes.
    let value = if is_json || text.trim_start().starts_with("{\"") {
        serde_json::from_slice(text.as_bytes())?
    } else {
        yaml::parse(text)?
    };
    let top = Field { value: &value, path: String::new() };
    let version = top.get("cdiVersion");
    if !matches!(version.text()?.trim_start_matches('v').split('.').next(), Some("0" | "1")) {
        return Err(version.error("is not supported; expected CDI version 0.x or 1.x"));
    }
    let kind = top.get("kind");
    let parts = kind.text()?.split_once('/');
    if !parts.is_some_and(|(vendor, class)| is_name(vendor, "") && is_name(class, "")) {
        return Err(kind.error("must have the form `vendor.com/class`"));
    }
    let list = top.get("devices").items()?;
    if list.is_empty() || list.len() > DEVICES_MAX {
        return Err(Error::DeviceCount);
    }
    let mut devices: Vec<(String, Edits)> = Vec::new();
    for device in list {
        let field = device.get("name");
        let name = field.text()?;
        if !is_name(name, ":") || devices.iter().any(|(other, _)| other == name) {
            return Err(field.error("must be unique and consist of letters, digits and `_-.:`"));
        }
        devices.push((name.to_owned(), edits(&device.get("containerEdits"))?));
    }
    Ok(Spec { kind: kind.text()?.to_owned(), common: edits(&top.get("containerEdits"))?, devices })
}

fn is_name(text: &str, extra: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c) || extra.contains(c);
    (1..=253).contains(&text.len()) && text.chars().all(is_allowed)
}

fn edits(field: &Field<'_>) -> Result<Edits, Error> {
    let mut edits = Edits::default();
    let keys = match field.value {
        Value::Null => return Ok(edits),
        Value::Object(map) => map.keys(),
        _ => return Err(field.error("must be a mapping")),
    };
    for key in keys {
        let list = field.get(key);
        let add: fn(&Field<'_>, &mut Edits) -> Result<(), Error> = match key.as_str() {
            "env" => add_variable,
            "deviceNodes" => add_node,
            "mounts" => add_mount,
            "hooks" => add_hook,
            "additionalGids" => add_group,
            _ if list.value.is_null() => continue,
            // `netDevices` and `intelRdt`, for example: the device would not work without them.
            _ => return Err(list.error("is not supported in CDI specs by Quelea")),
        };
        list.items()?.iter().try_for_each(|item| add(item, &mut edits))?;
    }
    Ok(edits)
}

fn add_variable(field: &Field<'_>, edits: &mut Edits) -> Result<(), Error> {
    let pair = field.text()?.split_once('=').filter(|(name, _)| !name.is_empty());
    let (name, value) = pair.ok_or_else(|| field.error("must have the form `NAME=value`"))?;
    edits.env.push((name.to_owned(), value.to_owned()));
    Ok(())
}

/// The type and numbers come from the host's node at each launch, because dynamic major numbers
/// change with a reboot. Mode and owner are not needed: in the container the node has mode 0666, so
/// any user can open it, and the cgroup limits the access.
fn add_node(field: &Field<'_>, edits: &mut Edits) -> Result<(), Error> {
    let (path, host_path) = (field.get("path"), field.get("hostPath"));
    let target = path.container_path()?;
    let name = target.strip_prefix("/dev/").ok_or_else(|| path.error("must be below /dev"))?;
    let source = if host_path.text_or("")?.is_empty() { &target } else { host_path.host_path()? };
    let permissions = field.get("permissions");
    let read_only = match permissions.text_or("")? {
        "none" | "m" => return Ok(()),
        letters if letters.chars().all(|c| "rwm".contains(c)) => {
            !letters.is_empty() && !letters.contains('w')
        }
        _ => return Err(permissions.error("must consist of `r`, `w` and `m`")),
    };
    edits.devices.push(Device { name: name.to_owned(), source: source.into(), read_only });
    Ok(())
}

/// Every mount is private, `nosuid` and `nodev`, and binds are recursive, whatever the options say.
fn add_mount(field: &Field<'_>, edits: &mut Edits) -> Result<(), Error> {
    let (path, kind) = (field.get("containerPath"), field.get("type"));
    let target = path.container_path()?;
    let options = field.get("options").texts()?;
    let option = |prefix: &str| options.iter().find_map(|option| option.strip_prefix(prefix));
    let read_only = options.iter().rfind(|o| *o == "ro" || *o == "rw").is_some_and(|o| o == "ro");
    match target.split('/').nth(1) {
        // Every container has all of /sys, read-only.
        Some("sys") if read_only && field.get("hostPath").text()? == target => return Ok(()),
        Some("sys" | "proc") => return Err(path.error("must not be in /proc or /sys")),
        _ => {}
    }
    match kind.text_or("")? {
        "" | "bind" | "rbind" | "none" => {
            let source = field.get("hostPath").host_path()?.into();
            // Without the mapping, the pod's root user could not write to root's directories.
            edits.binds.push(Bind {
                source,
                subpath: None,
                target,
                read_only,
                idmap: !read_only,
                managed: false,
            });
        }
        "tmpfs" => {
            let size = option("size=").map_or(Some(TMPFS_DEFAULT_BYTES), tmpfs_size);
            let mode = option("mode=").map_or(Some(0o1777), |m| u32::from_str_radix(m, 8).ok());
            let invalid = || field.get("options").error("has an invalid tmpfs size or mode");
            let (size_bytes, mode) = size.zip(mode).ok_or_else(invalid)?;
            edits.tmpfs.push(Tmpfs { target, size_bytes, mode });
        }
        _ => return Err(kind.error("is not a supported mount type; use `bind` or `tmpfs`")),
    }
    Ok(())
}

/// Bytes, with an optional `k`, `m` or `g` (tmpfs(5)).
fn tmpfs_size(text: &str) -> Option<u64> {
    let digits = text.trim_end_matches(char::is_alphabetic);
    let unit = text.get(digits.len()..)?.to_ascii_lowercase();
    let power = ["", "k", "m", "g"].iter().position(|known| *known == unit)?;
    digits.parse::<u64>().ok()?.checked_mul(1 << (10 * power)).filter(|bytes| *bytes > 0)
}

fn add_hook(field: &Field<'_>, edits: &mut Edits) -> Result<(), Error> {
    let name = field.get("hookName");
    let stage = match name.text()? {
        // The deprecated name for the same point of a launch.
        "prestart" => Some(HookStage::CreateRuntime),
        text => HookStage::ALL.into_iter().find(|stage| stage.name() == text),
    };
    let timeout = field.get("timeout");
    let timeout_s = if timeout.value.is_null() { 0 } else { timeout.number()? };
    let timeout_s = if timeout_s == 0 { HOOK_TIMEOUT_DEFAULT_S } else { timeout_s };
    edits.hooks.push(Hook {
        stage: stage.ok_or_else(|| name.error("is not the name of an OCI hook"))?,
        path: field.get("path").host_path()?.to_owned(),
        argv: field.get("args").texts()?,
        env: field.get("env").texts()?,
        timeout_ms: timeout_s.saturating_mul(1000),
    });
    Ok(())
}

/// CDI ignores group 0. A group beyond the pod's id range cannot be joined, and is not needed to
/// open the nodes.
fn add_group(field: &Field<'_>, edits: &mut Edits) -> Result<(), Error> {
    edits.groups.extend(Some(field.number()?).filter(|gid| (1..IdMap::RANGE).contains(gid)));
    Ok(())
}

/// A value and its path in the document, for messages. A missing field is `Null`.
struct Field<'a> {
    value: &'a Value,
    path: String,
}

impl<'a> Field<'a> {
    fn get(&self, key: &str) -> Self {
        let dot = if self.path.is_empty() { "" } else { "." };
        Self { value: &self.value[key], path: format!("{}{dot}{key}", self.path) }
    }

    fn error(&self, rule: &'static str) -> Error {
        let field = self.path.clone();
        match self.value {
            Value::Null => Error::MissingField { field },
            Value::String(text) => Error::InvalidText { field, text: text.clone(), rule },
            _ => Error::InvalidField { field, rule },
        }
    }

    fn items(&self) -> Result<Vec<Self>, Error> {
        let item = |(i, value)| Self { value, path: format!("{}[{i}]", self.path) };
        match self.value {
            Value::Null => Ok(Vec::new()),
            Value::Array(items) => Ok(items.iter().enumerate().map(item).collect()),
            _ => Err(self.error("must be a list")),
        }
    }

    fn text(&self) -> Result<&'a str, Error> {
        let text = self.value.as_str().filter(|text| !text.contains('\0'));
        text.ok_or_else(|| self.error("must be a string without NUL bytes"))
    }

    fn text_or(&self, default: &'a str) -> Result<&'a str, Error> {
        if self.value.is_null() { Ok(default) } else { self.text() }
    }

    fn texts(&self) -> Result<Vec<String>, Error> {
        self.items()?.iter().map(|item| item.text().map(str::to_owned)).collect()
    }

    /// The YAML reader leaves numbers as strings.
    fn number(&self) -> Result<u32, Error> {
        let number = self.value.as_u64().or_else(|| self.value.as_str()?.parse().ok());
        number.and_then(|n| n.try_into().ok()).ok_or_else(|| self.error("must be a whole number"))
    }

    fn host_path(&self) -> Result<&'a str, Error> {
        let text = self.text()?;
        if text.starts_with('/') { Ok(text) } else { Err(self.error("must be an absolute path")) }
    }

    /// A path in the container, normalised.
    fn container_path(&self) -> Result<String, Error> {
        let parts = self.host_path()?.split('/').filter(|part| !matches!(*part, "" | "."));
        let path: String = parts.flat_map(|part| ["/", part]).collect();
        if path.is_empty() || path.split('/').any(|part| part == "..") {
            return Err(self.error("must be below / and must not contain `..`"));
        }
        Ok(path)
    }
}
