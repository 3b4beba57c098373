//! The host resources that a node offers to pods: devices, programs, its network and seccomp
//! filters. They are granted by name, so a spec asks for `gpu` and each node's owner defines what
//! that means there.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use compact::BTreeMap;

use crate::error::{Error, Result};
use crate::pod::{ContainerSpec, Device, Edits, Seccomp};
use crate::seccomp::Insn;

/// A node's grants. An empty one grants nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Grants {
    /// The device nodes for each name: `gpu` may be `/dev/nvidia0` and `/dev/nvidiactl`.
    pub devices: BTreeMap<String, Vec<DeviceGrant>>,
    /// The files and directories for each name, such as a host program and its libraries. They are
    /// mounted read-only at their host paths.
    pub host_paths: BTreeMap<String, Vec<PathBuf>>,
    /// Directories that pods may mount, and write in.
    pub directories: Vec<PathBuf>,
    /// The backup repository, in the copy of a pod whose host paths might lead there.
    pub closed: Option<PathBuf>,
    /// The network interface for each name.
    pub interfaces: BTreeMap<String, String>,
    /// The kinds of access to the node, such as its network.
    pub host_access: Vec<String>,
    /// System call filters, compiled by [`seccomp::own::compile`](crate::seccomp::own::compile).
    pub seccomp: BTreeMap<String, Vec<Insn>>,
    /// The edits for the counted devices of one pod, by container name. This is empty in the node's
    /// own grants, and filled in the copy that belongs to a pod.
    pub assigned: BTreeMap<String, Vec<Arc<Edits>>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceGrant {
    /// Its path, below `/dev`.
    pub path: PathBuf,
    pub read_only: bool,
}

impl Grants {
    /// The devices of this name, at the same paths as on the host.
    ///
    /// # Errors
    /// [`Error::NotGranted`]; [`Error::Spec`] for a grant that is not below `/dev`.
    pub fn devices(&self, name: &str) -> Result<Vec<Device>> {
        let granted = self.devices.get(name).ok_or_else(|| refused("device", name))?;
        granted
            .iter()
            .map(|g| {
                let inside = g.path.strip_prefix("/dev").ok().and_then(Path::to_str);
                let inside = inside.ok_or_else(|| Error::Spec {
                    field: format!("[grants] devices.{name}"),
                    why: "not a path below /dev",
                })?;
                Ok(Device {
                    name: inside.to_owned(),
                    source: g.path.clone(),
                    read_only: g.read_only,
                })
            })
            .collect()
    }

    /// A container that runs a program of the host from the paths of these names.
    ///
    /// # Errors
    /// [`Error::NotGranted`] for the first unknown name; [`Error::Spec`] if the program is in none
    /// of the paths.
    pub fn host_workload<'n>(
        &self,
        container: &str,
        names: impl IntoIterator<Item = &'n str>,
        argv: &[String],
    ) -> Result<ContainerSpec> {
        let mut paths: Vec<PathBuf> = Vec::new();
        for name in names {
            let granted = self.host_paths.get(name).ok_or_else(|| refused("host program", name))?;
            paths
                .extend(granted.iter().filter(|p| !paths.contains(p)).cloned().collect::<Vec<_>>());
        }
        let program = Path::new(argv.first().map_or("", String::as_str));
        let plain = !program.components().any(|c| c == std::path::Component::ParentDir);
        if !program.is_absolute() || !plain || !paths.iter().any(|p| program.starts_with(p)) {
            return Err(Error::Spec {
                field: format!("containers[{container}].argv"),
                why: "a host program must be an absolute path inside the allowed host paths",
            });
        }
        Ok(ContainerSpec::host(container, paths, argv.iter().cloned()))
    }

    /// Whether a pod may have this access to the node.
    ///
    /// # Errors
    /// [`Error::NotGranted`].
    pub fn check_access(&self, word: &str) -> Result<()> {
        let is_granted = self.host_access.iter().any(|granted| granted == word);
        if is_granted { Ok(()) } else { Err(refused("host access", word)) }
    }

    /// A filter by name: `default`, `compat`, `i386` or one of the node's. There is no
    /// `unconfined`.
    ///
    /// # Errors
    /// [`Error::NotGranted`].
    pub fn filter(&self, name: &str) -> Result<Seccomp> {
        match name {
            "default" => Ok(Seccomp::Default),
            // A node's own filter may have had this name first.
            "i386" if !self.seccomp.contains_key(name) => Ok(Seccomp::I386),
            "compat" => Ok(Seccomp::Compat),
            _ => {
                let program = self.seccomp.get(name);
                let program = program.ok_or_else(|| refused("seccomp profile", name))?.clone();
                Ok(Seccomp::Own { name: name.to_owned(), program })
            }
        }
    }
}

fn refused(what: &'static str, name: &str) -> Error {
    Error::NotGranted { what, name: name.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pod::Root;

    fn grants() -> Grants {
        let grant = |path: &str, read_only| DeviceGrant { path: path.into(), read_only };
        Grants {
            closed: None,
            devices: BTreeMap::from([
                ("gpu".into(), vec![grant("/dev/dri/card0", false), grant("/dev/kmsg", true)]),
                ("odd".into(), vec![grant("/etc/passwd", true)]),
            ]),
            host_paths: BTreeMap::from([
                ("tools".into(), vec!["/usr/bin".into(), "/usr/lib".into()]),
                ("more".into(), vec!["/usr/lib".into(), "/opt".into()]),
            ]),
            directories: Vec::new(),
            host_access: Vec::new(),
            interfaces: BTreeMap::new(),
            seccomp: BTreeMap::from([("db".into(), crate::seccomp::COMPAT.to_vec())]),
            assigned: BTreeMap::new(),
        }
    }

    #[test]
    fn missing_grants_are_refused_by_name() {
        let none = Grants::default();
        let words = ["/bin/x".to_owned()];
        for (error, want) in [
            (none.devices("gpu").map(drop), "device \"gpu\": not granted on this node"),
            (none.check_access("network"), "host access \"network\": not granted on this node"),
            (none.filter("db").map(drop), "seccomp profile \"db\": not granted on this node"),
            (
                none.filter("unconfined").map(drop),
                "seccomp profile \"unconfined\": not granted on this node",
            ),
            (
                none.host_workload("c", ["tools"], &words).map(drop),
                "host program \"tools\": not granted on this node",
            ),
        ] {
            let expected = format!("{want}; see [grants] in node.toml");
            assert_eq!(error.expect_err(want).to_string(), expected);
        }
    }

    #[test]
    fn grants_resolve_to_the_nodes_definitions() {
        let g = grants();
        let gpu = g.devices("gpu").expect("granted");
        assert_eq!(gpu[0].name, "dri/card0");
        assert_eq!((gpu[1].source.as_path(), gpu[1].read_only), (Path::new("/dev/kmsg"), true));
        assert!(matches!(g.devices("odd"), Err(Error::Spec { .. })));
        assert!(matches!(g.filter("db"), Ok(Seccomp::Own { .. })));
        assert_eq!(g.filter("compat"), Ok(Seccomp::Compat));
    }

    #[test]
    fn a_host_workload_has_the_granted_paths_read_only_and_an_empty_root() {
        let g = grants();
        let argv = ["/usr/bin/env".to_owned(), "A=b".to_owned()];
        let c = g.host_workload("c", ["tools", "more"], &argv).expect("granted");
        assert!(matches!(c.root, Root::Fresh { .. }));
        let binds: Vec<_> = c.binds.iter().map(|b| (b.target.as_str(), b.read_only)).collect();
        assert_eq!(binds, [("/usr/bin", true), ("/usr/lib", true), ("/opt", true)]);
        for program in ["/bin/sh", "env", "/usr/binary", "/usr/bin/../../bin/sh"] {
            let refused = g.host_workload("c", ["tools"], &[program.to_owned()]);
            assert!(matches!(refused, Err(Error::Spec { .. })), "{program}");
        }
    }
}
