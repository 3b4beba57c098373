//! Delivers secrets and configs to pods. They are decrypted on the worker thread and written to the
//! pod's tmpfs, never to a disk.
//!
//! ```text
//! x/<ns>/<name> (decrypted with this node's key) and c/<ns>/<name> are written to
//!
//! <pod>/values/<container>/secrets/<name>           mounted at /run/secrets
//!                         /configs/<name>           mounted at /run/configs
//!                         /files/<hash of a path>   mounted at that path
//! ```
//!
//! A new version replaces the file atomically. Decrypted values are wiped when dropped, and no type
//! here prints them.

use std::fs;
use std::io::Write as _;
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use client::opener::Opener;
use compact::BTreeMap;
use containers::pod::Bind;
use gossip::Record;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use records::Key;
use sched::spec;
use zeroize::Zeroizing;

/// The size of a pod's tmpfs: enough for what a spec normally names, and less than half of a small
/// machine's memory.
const POD_BYTES_MAX: u64 = 64 << 20;

/// The limit on a variable's name and value: `MAX_ARG_STRLEN` of execve(2), less `=` and the NUL.
const VARIABLE_BYTES_MAX: usize = (128 << 10) - 2;

/// Why the secrets and configs of a pod were not delivered.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Decrypt(#[from] client::opener::SecretError),
    #[error("cannot mount a tmpfs for secrets and configs at {path}: {error}")]
    Mount { path: PathBuf, error: std::io::Error },
    #[error("cannot write {path}: {error}")]
    Write { path: PathBuf, error: std::io::Error },
    #[error(
        "{kind} {name} is not text, so it cannot be used as the environment variable {variable}; \
         mount it as a file"
    )]
    NotText { kind: &'static str, name: String, variable: String },
    #[error(
        "{kind} {name} has {bytes} bytes, too many for the environment variable {variable} (Linux \
         allows up to 128 KiB); mount it as a file"
    )]
    TooLarge { kind: &'static str, name: String, variable: String, bytes: usize },
    #[error("unknown reload signal {name}")]
    UnknownSignal { name: String },
}

/// A secret or config for one container, as stored in the replicated map.
#[derive(Clone, Debug)]
pub struct Value {
    pub container: String,
    pub given: spec::ValueMount,
    /// `x/` or `c/`.
    pub record: Record,
    /// Wrapped keys that did not fit into the record.
    pub pages: Vec<Record>,
    /// The nodes that can provide the key, if the value was sealed before this node had one.
    pub holders: Vec<(String, SocketAddr)>,
}

impl Value {
    pub(crate) fn is_secret(&self) -> bool {
        matches!(Key::parse(&self.record.key), Some(Key::Sealed(..)))
    }

    fn kind(&self) -> &'static str {
        if self.is_secret() { "secret" } else { "config" }
    }

    fn folder(&self) -> &'static str {
        if self.is_secret() { "secrets" } else { "configs" }
    }

    /// Its file below the pod's directory. A value with its own mount path gets a separate file, as
    /// it has its own owner and mode.
    pub(crate) fn file(&self, pod: &Path) -> PathBuf {
        let dir = root(pod).join(&self.container);
        match &self.given.path {
            None => dir.join(self.folder()).join(&self.given.name),
            Some(path) => {
                dir.join("files").join(format!("{:016x}", sched::hash::stable(&[path.as_bytes()])))
            }
        }
    }
}

/// A value as a pod with `fs_group` gets it: readable by that group, unless it names an owner.
#[must_use]
pub fn for_group(given: &spec::ValueMount, fs_group: Option<u32>) -> spec::ValueMount {
    match fs_group.filter(|_| given.owner == (0, 0)) {
        Some(group) => {
            spec::ValueMount { owner: (0, group), mode: given.mode | 0o040, ..given.clone() }
        }
        None => given.clone(),
    }
}

/// The directory of a pod's values.
fn root(pod: &Path) -> PathBuf {
    pod.join("values")
}

/// The bind mounts that give a container its values.
#[must_use]
pub fn binds(pod: &Path, container: &str, values: &[Value]) -> Vec<Bind> {
    let dir = root(pod).join(container);
    let bind = |source: PathBuf, target: String| Bind {
        source,
        subpath: None,
        target,
        read_only: true,
        idmap: true,
        managed: false,
    };
    let mut binds = Vec::new();
    for folder in ["secrets", "configs"] {
        let mut here = values.iter().filter(|v| v.container == container && v.folder() == folder);
        if here.any(|value| value.given.path.is_none()) {
            binds.push(bind(dir.join(folder), format!("/run/{folder}")));
        }
    }
    for value in values.iter().filter(|value| value.container == container) {
        if let Some(path) = &value.given.path {
            binds.push(Bind {
                read_only: !value.given.writable,
                ..bind(value.file(pod), path.clone())
            });
        }
    }
    binds
}

/// Environment variables by container. Wiped when dropped.
#[derive(Default)]
pub struct Environment(BTreeMap<String, Vec<(String, Zeroizing<String>)>>);

impl Environment {
    /// Those of one container.
    pub fn of(&self, container: &str) -> impl Iterator<Item = (&str, &str)> {
        let all = self.0.get(container).into_iter().flatten();
        all.map(|(name, value)| (name.as_str(), value.as_str()))
    }
}

/// Writes all values of a pod and returns its environment variables. `owner` is the host id of the
/// pod's root if the files are not idmapped, else 0.
///
/// # Errors
/// The first value that cannot be decrypted, written or used as a variable.
pub fn write(
    opener: &Opener,
    pod: &Path,
    values: &[Value],
    owner: u32,
) -> Result<Environment, Error> {
    let mut environment = Environment::default();
    if values.is_empty() {
        return Ok(environment);
    }
    mount_memory(&root(pod), owner)?;
    for value in values {
        let bytes = opener.open_record(&value.record, &value.pages, &value.holders)?;
        let path = value.file(pod);
        put(&path, &value.given, owner, &bytes).map_err(|error| Error::Write { path, error })?;
        let Some(variable) = value.given.env.clone() else { continue };
        let (kind, name) = (value.kind(), value.given.name.clone());
        let Some(text) = std::str::from_utf8(&bytes).ok().filter(|t| !t.contains('\0')) else {
            return Err(Error::NotText { kind, name, variable });
        };
        if variable.len() + text.len() > VARIABLE_BYTES_MAX {
            return Err(Error::TooLarge { kind, name, variable, bytes: text.len() });
        }
        let variable = (variable, Zeroizing::new(text.to_owned()));
        environment.0.entry(value.container.clone()).or_default().push(variable);
    }
    Ok(environment)
}

/// Writes new versions for a running pod. A pod that has been torn down is skipped, because nothing
/// would remove the files again.
///
/// # Errors
/// As [`write()`].
pub fn replace(opener: &Opener, pod: &Path, values: &[Value]) -> Result<(), Error> {
    // The owner is read from the existing directory, so it stays as it was at the start.
    let Ok(there) = fs::metadata(root(pod)) else { return Ok(()) };
    // A new file would hide the container's writes to the one that it has mounted.
    let values = Vec::from_iter(values.iter().filter(|value| !value.given.writable).cloned());
    write(opener, pod, &values, there.uid()).map(drop)
}

/// Makes the pod's memory file system, if it is not there yet.
fn mount_memory(root: &Path, owner: u32) -> Result<(), Error> {
    let failed = |error| Error::Mount { path: root.to_owned(), error };
    if root.exists() {
        return Ok(());
    }
    fs::create_dir_all(root).map_err(failed)?;
    // There is no `noexec`, because a config may be an executable script.
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    let made = |options: String| {
        mount(Some("quelea-values"), root, Some("tmpfs"), flags, Some(options.as_str()))
    };
    let options = format!("mode=0755,size={POD_BYTES_MAX},uid={owner},gid={owner}");
    // Before Linux 6.4 a tmpfs cannot be kept out of swap.
    let mounted = made(format!("{options},noswap")).or_else(|_| made(options));
    mounted.map_err(|e| {
        let _ = fs::remove_dir(root);
        failed(e.into())
    })
}

/// Removes the values of a pod. One that has none is fine.
///
/// # Errors
/// If they are still in use.
pub fn remove(pod: &Path) -> std::io::Result<()> {
    match umount2(&root(pod), MntFlags::MNT_DETACH) {
        // Not there, or not mounted.
        Ok(()) | Err(nix::Error::ENOENT | nix::Error::EINVAL) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Replaces a value's file atomically, with its final owner and mode.
fn put(path: &Path, given: &spec::ValueMount, owner: u32, bytes: &[u8]) -> std::io::Result<()> {
    let dir = path.parent().unwrap_or(path);
    fs::create_dir_all(dir)?;
    let new = dir.join(format!(".{}.new", given.name));
    let _ = fs::remove_file(&new);
    let mut file = fs::File::create_new(&new)?;
    file.set_permissions(fs::Permissions::from_mode(0o600))?;
    file.write_all(bytes)?;
    let (user, group) = given.owner;
    chown(&new, Some(owner.saturating_add(user)), Some(owner.saturating_add(group)))?;
    file.set_permissions(fs::Permissions::from_mode(given.mode))?;
    fs::rename(&new, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(container: &str, key: &str, path: Option<&str>) -> Value {
        let name = key.rsplit('/').next().unwrap().to_owned();
        let path = path.map(str::to_owned);
        let given = spec::ValueMount {
            name,
            path,
            env: None,
            mode: 0o444,
            owner: (0, 0),
            reload: None,
            writable: false,
        };
        let record = Record::new(key, 1, 1, "alice".into(), 0, Some(b"x".as_slice().into()));
        Value { container: container.into(), given, record, pages: vec![], holders: vec![] }
    }

    #[test]
    fn a_container_sees_its_own_values_alone() {
        let values = [
            value("web", "x/shop/db", None),
            value("web", "x/shop/tls", Some("/etc/tls.key")),
            value("job", "c/shop/nginx", None),
        ];
        let seen = |container| {
            let binds = binds(Path::new("/p"), container, &values);
            let pair = |b: &Bind| format!("{} {}", b.source.display(), b.target);
            binds.iter().map(pair).collect::<Vec<_>>()
        };
        let web = seen("web");
        assert_eq!(web.len(), 2, "{web:?}");
        assert_eq!(web[0], "/p/values/web/secrets /run/secrets");
        assert!(web[1].starts_with("/p/values/web/files/") && web[1].ends_with(" /etc/tls.key"));
        assert_eq!(seen("job"), ["/p/values/job/configs /run/configs"]);
    }

    #[test]
    fn fs_group_can_read_values_without_an_owner() {
        let secret = spec::ValueMount { mode: 0o400, ..value("web", "x/shop/db", None).given };
        let shared = for_group(&secret, Some(2000));
        assert_eq!((shared.owner, shared.mode), ((0, 2000), 0o440));
        assert_eq!(for_group(&secret, None), secret);
        let owned = spec::ValueMount { owner: (70, 70), ..secret };
        assert_eq!(for_group(&owned, Some(2000)), owned);
    }

    #[test]
    fn a_new_version_replaces_the_file_whole() {
        skip::unless_root();
        let dir = scratch::temp_dir("values");
        let given = value("web", "c/shop/nginx", None).given;
        put(&dir.join("nginx"), &given, 0, b"a longer first one").unwrap();
        let old = fs::File::open(dir.join("nginx")).unwrap();
        put(&dir.join("nginx"), &given, 0, b"new\n").unwrap();
        assert_eq!(fs::read(dir.join("nginx")).unwrap(), b"new\n");
        assert_eq!(old.metadata().unwrap().len(), 18, "who reads the old one has all of it");
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1, "nothing beside it");
        // For a pod whose files are not idmapped.
        let given = spec::ValueMount { owner: (70, 80), ..given };
        put(&dir.join("nginx"), &given, 1 << 16, b"new\n").unwrap();
        let there = fs::metadata(dir.join("nginx")).unwrap();
        assert_eq!((there.uid(), there.gid()), (65_606, 65_616));
        fs::remove_dir_all(&dir).unwrap();
    }
}
