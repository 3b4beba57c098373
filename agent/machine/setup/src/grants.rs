//! `[grants]` in node.toml: the host resources that a node's owner offers to pods.
//!
//! ```toml
//! [grants]
//! devices = { kvm = ["/dev/kvm"], gpu0 = ["/dev/nvidia0", "/dev/nvidiactl"] }
//! # Programs that `exec` may run, and their libraries; read-only.
//! host_tools = ["/usr/sbin/smartd", "/usr/lib/", "/lib64/"]
//! # Custom system call filters.
//! seccomp = { db = "/etc/quelea/seccomp/db" }
//!
//! # The same keys, for one namespace.
//! [grants.namespace.shop]
//! host_paths = ["/srv/shop"]
//! ```

use std::path::{Component, Path, PathBuf};

use compact::BTreeMap;
use sched::spec::host_access;
use serde::{Deserialize, Serialize};

/// The limit on entries of each kind.
pub const GRANTS_MAX: usize = 64;

/// The table as written.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct GrantsFile {
    /// Absolute paths of host programs and their libraries. A directory includes everything below
    /// it.
    pub host_tools: Vec<PathBuf>,
    /// Absolute host paths that pods may mount: directories, files, sockets and devices. A
    /// directory includes everything below it, and may hold volume copies.
    pub host_paths: Vec<PathBuf>,
    /// Name → device nodes, or directories of them.
    pub devices: BTreeMap<String, Vec<PathBuf>>,
    /// Name → network interface on which pods may have a link.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub interfaces: BTreeMap<String, String>,
    /// Name → file of a system call filter.
    pub seccomp: BTreeMap<String, PathBuf>,
    /// See [`host_access`]. Only a namespace can have it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub host_access: Vec<String>,
    /// Namespace → what only its apps get, besides the above.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub namespace: BTreeMap<String, GrantsFile>,
}

/// A mistake in the table.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum GrantsError {
    /// A key has more than [`GRANTS_MAX`] entries.
    #[error("[grants] {key}: more than {} entries", GRANTS_MAX)]
    TooMany { key: &'static str },
    /// A device's path leads out of /dev.
    #[error("[grants] devices.{name}: {} is not a path below /dev", .path.display())]
    NotBelowDev { name: String, path: PathBuf },
    /// A path is relative or contains `..`.
    #[error("[grants] {key}: {} is not an absolute path without `..`", .path.display())]
    NotAbsolute { key: &'static str, path: PathBuf },
    /// A word of `host_access` is unknown.
    #[error("[grants] host_access: `{word}` is unknown; use {}", host_access::CHOICES)]
    UnknownAccess { word: String },
    /// `host_access` would apply to every namespace.
    #[error(
        "host access is granted to one namespace at a time; use grants.namespace.NAME.host_access"
    )]
    AccessForAll,
    /// A namespace's name is invalid, or its table has namespaces again.
    #[error(
        "[grants.namespace.{name}]: expected the name of one namespace (a-z, 0-9 and -), with the \
         keys of [grants] below it"
    )]
    Namespace { name: String },
    /// Apps with the outer path could read the inner one, or replace it with a link.
    #[error(
        "[grants] host_paths: {} includes {}, which is granted to other namespaces; grant \
         directories that are beside each other",
        .outer.display(),
        .inner.display()
    )]
    Nested { outer: PathBuf, inner: PathBuf },
}

impl GrantsFile {
    /// Validates the table without looking at the machine.
    ///
    /// # Errors
    /// The first mistake.
    pub fn check(&self) -> Result<(), GrantsError> {
        if self.host_access.is_empty() {
            self.check_entries()
        } else {
            Err(GrantsError::AccessForAll)
        }
    }

    fn check_entries(&self) -> Result<(), GrantsError> {
        if let Some(word) = self.host_access.iter().find(|word| !host_access::is_valid(word)) {
            return Err(GrantsError::UnknownAccess { word: word.clone() });
        }
        let lengths = [
            ("devices", self.devices.len()),
            ("host_tools", self.host_tools.len()),
            ("host_paths", self.host_paths.len()),
            ("interfaces", self.interfaces.len()),
            ("seccomp", self.seccomp.len()),
            ("namespace", self.namespace.values().map(Self::len).sum()),
        ];
        if let Some((key, _)) = lengths.into_iter().find(|(_, len)| *len > GRANTS_MAX) {
            return Err(GrantsError::TooMany { key });
        }
        for (name, paths) in &self.devices {
            if let Some(path) = paths.iter().find(|path| !is_below(path, "/dev")) {
                return Err(GrantsError::NotBelowDev { name: name.clone(), path: path.clone() });
            }
        }
        for (key, paths) in [("host_tools", &self.host_tools), ("host_paths", &self.host_paths)] {
            if let Some(path) = paths.iter().find(|path| !is_below(path, "/")) {
                return Err(GrantsError::NotAbsolute { key, path: path.clone() });
            }
        }
        self.check_namespaces()
    }

    fn len(&self) -> usize {
        let named = self.devices.len() + self.interfaces.len() + self.seccomp.len();
        named + self.host_access.len() + self.host_tools.len() + self.host_paths.len()
    }

    fn check_namespaces(&self) -> Result<(), GrantsError> {
        for (name, own) in &self.namespace {
            if !identity::name_is_valid(name) || !own.namespace.is_empty() {
                return Err(GrantsError::Namespace { name: name.clone() });
            }
            own.check_entries()?;
            let others = self.namespace.values().flat_map(|other| &other.host_paths);
            let others = others.filter(|path| !own.host_paths.contains(path));
            for other in others.chain(&self.host_paths) {
                let mut pairs = own.host_paths.iter().flat_map(|it| [(it, other), (other, it)]);
                if let Some((outer, inner)) = pairs.find(|(outer, inner)| inner.starts_with(outer))
                {
                    return Err(GrantsError::Nested { outer: outer.clone(), inner: inner.clone() });
                }
            }
        }
        Ok(())
    }
}

fn is_below(path: &Path, dir: &str) -> bool {
    path.starts_with(dir) && path.components().all(|part| part != Component::ParentDir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistakes_are_refused() {
        let check = |text: &str| toml::from_str::<GrantsFile>(text).unwrap().check();
        let many = format!("host_tools = {:?}", ["/bin/sh"; GRANTS_MAX + 1]);
        for (text, part) in [
            ("devices = { x = [\"/etc/passwd\"] }", "below /dev"),
            ("devices = { x = [\"/dev/../etc\"] }", "below /dev"),
            ("host_tools = [\"bin\"]", "host_tools: bin is not an absolute path"),
            ("namespace.'a,b' = {}", "expected the name of one namespace"),
            ("namespace.a.host_paths = ['srv']", "srv is not an absolute path"),
            ("host_paths = ['/s']\nnamespace.a.host_paths = ['/s/a']", "/s includes /s/a"),
            ("host_paths = ['/s']\nnamespace.a.host_paths = ['/s/']", "/s/ includes /s"),
            ("namespace = { a.host_paths = ['/s'], b.host_paths = ['/s/b'] }", "/s includes /s/b"),
            ("host_paths = [\"/srv/../etc\"]", "host_paths: /srv/../etc is not an absolute path"),
            ("host_access = ['pid']", "one namespace at a time"),
            ("namespace.a.host_access = ['all']", "`all` is unknown"),
            (many.as_str(), "host_tools: more than 64"),
        ] {
            assert!(check(text).unwrap_err().to_string().contains(part), "{text}");
        }
        assert_eq!(check("host_paths = [\"/\"]\ndevices = { kvm = [\"/dev/kvm\"] }"), Ok(()));
        assert!(toml::from_str::<GrantsFile>("tools = []").is_err());
    }
}
