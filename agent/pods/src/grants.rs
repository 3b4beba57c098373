//! `[grants]` in node.toml: the host resources that a node's owner offers to pods, and the features
//! that the node advertises.
//!
//! ```toml
//! [grants]
//! devices = { kvm = ["/dev/kvm"], gpu0 = ["/dev/nvidia0", "/dev/nvidiactl"] }
//! # Programs that `exec` may run, and their libraries; read-only.
//! host_tools = ["/usr/sbin/smartd", "/usr/lib/", "/lib64/"]
//! # Custom filters; see `containers::seccomp::own`.
//! seccomp = { db = "/etc/quelea/seccomp/db" }
//! ```

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use containers::cgroup::Cgroups;
use containers::grants::{DeviceGrant, Grants};
use containers::seccomp::own;
use sched::spec::{Demand, Features};
use serde::{Deserialize, Serialize};

/// The name under which all of `host_tools` is granted.
pub const HOST_TOOLS: &str = "host_tools";
/// The limit on entries of each kind.
pub const GRANTS_MAX: usize = 64;
/// The huge page sizes that specs may request, with the kernel's directory for each.
const HUGE_PAGES: [(&str, u64, &str); 2] = [
    ("2Mi", 2 << 20, "/sys/kernel/mm/hugepages/hugepages-2048kB/nr_hugepages"),
    ("1Gi", 1 << 30, "/sys/kernel/mm/hugepages/hugepages-1048576kB/nr_hugepages"),
];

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
    /// Name → file of a system call filter.
    pub seccomp: BTreeMap<String, PathBuf>,
}

/// The grants after checking them against the machine.
#[derive(Debug, Default)]
pub struct HostGrants {
    /// For the pods' plans.
    pub grants: Grants,
    /// For the node's record.
    pub features: Features,
    /// One line for each grant that is unavailable. Pods that need it are placed elsewhere.
    pub conditions: Vec<String>,
}

impl GrantsFile {
    /// Validates the table without looking at the machine.
    ///
    /// # Errors
    /// A message for the first error.
    pub fn check(&self) -> Result<(), String> {
        let lists = [self.devices.len(), self.host_tools.len(), self.host_paths.len()];
        if lists.into_iter().chain([self.seccomp.len()]).any(|len| len > GRANTS_MAX) {
            return Err(format!("[grants]: more than {GRANTS_MAX} entries of one kind"));
        }
        for (name, paths) in &self.devices {
            if let Some(path) = paths.iter().find(|p| !p.starts_with("/dev") || !plain(p)) {
                let path = path.display();
                return Err(format!("[grants] devices.{name}: {path} is not a path below /dev"));
            }
        }
        if let Some(path) = self.host_tools.iter().find(|p| !p.is_absolute() || !plain(p)) {
            return Err(format!("[grants] host_tools: {} is not an absolute path", path.display()));
        }
        if let Some(path) = self.host_paths.iter().find(|p| !p.is_absolute() || !plain(p)) {
            return Err(format!("[grants] host_paths: {} is not an absolute path", path.display()));
        }
        Ok(())
    }

    /// Checks the grants against the machine and compiles the filters.
    #[must_use]
    pub fn open(&self, cgroups: Option<&Cgroups>) -> HostGrants {
        let mut opened = HostGrants::default();
        for controller in cgroups.iter().flat_map(|c| &c.controllers) {
            opened.features.insert(format!("cgroup.{controller}"), 1);
        }
        let cpus = std::thread::available_parallelism().map_or(1, |n| n.get() as u64);
        opened.features.insert(Demand::Cpus(0).feature(), cpus);
        if may_raise_limits() {
            opened.features.insert(Demand::Rlimit(String::new()).feature(), 1);
        }
        for (page, bytes, file) in HUGE_PAGES {
            let count = std::fs::read_to_string(file).ok().and_then(|t| t.trim().parse().ok());
            if let Some(count @ 1..) = count {
                let feature = Demand::Hugepages { page: page.to_owned(), bytes: 0 }.feature();
                opened.features.insert(feature, bytes.saturating_mul(count));
            }
        }
        self.host_paths(&mut opened);
        self.devices(&mut opened);
        self.host_tools(&mut opened);
        self.filters(&mut opened);
        opened
    }

    fn host_paths(&self, opened: &mut HostGrants) {
        for path in &self.host_paths {
            if !path.exists() {
                opened.conditions.push(format!("the granted path {} is missing", path.display()));
                continue;
            }
            let mut text = path.display().to_string();
            if path.is_dir() {
                text = format!("{}/", text.trim_end_matches('/'));
                opened.grants.directories.push(path.clone());
            } else if is_device(path) && path.starts_with("/dev") {
                // No name of a device has a slash, so only a host volume can ask for this one.
                let grant = DeviceGrant { path: path.clone(), read_only: false };
                opened.grants.devices.insert(text.clone(), vec![grant]);
            }
            opened.features.insert(Demand::HostPath(text).feature(), 1);
        }
    }

    fn devices(&self, opened: &mut HostGrants) {
        for (name, paths) in &self.devices {
            if let Some(missing) = paths.iter().find(|p| !p.exists()) {
                let missing = missing.display();
                opened
                    .conditions
                    .push(format!("the granted device {name} is missing: no {missing}"));
                continue;
            }
            let nodes: Vec<Vec<PathBuf>> = paths.iter().map(|path| device_nodes(path)).collect();
            let is_unfit = |nodes: &Vec<PathBuf>| !(1..=GRANTS_MAX).contains(&nodes.len());
            if let Some((other, _)) = paths.iter().zip(&nodes).find(|(_, nodes)| is_unfit(nodes)) {
                let other = other.display();
                opened.conditions.push(format!(
                    "the granted device {name}: {other} is not a device, or a directory below /dev with 1 to {GRANTS_MAX} of them"
                ));
                continue;
            }
            let grant = |path: PathBuf| DeviceGrant { path, read_only: false };
            let grants = nodes.into_iter().flatten().map(grant).collect();
            opened.grants.devices.insert(name.clone(), grants);
            opened.features.insert(Demand::Device(name.clone()).feature(), 1);
        }
    }

    fn host_tools(&self, opened: &mut HostGrants) {
        let mut there = Vec::new();
        for path in &self.host_tools {
            let Ok(metadata) = std::fs::metadata(path) else {
                opened
                    .conditions
                    .push(format!("the granted host tool {} is missing", path.display()));
                continue;
            };
            let mut text = path.display().to_string();
            text.truncate(text.trim_end_matches('/').len());
            if metadata.is_dir() {
                text.push('/');
            }
            opened.features.insert(Demand::HostTool(text).feature(), 1);
            there.push(path.clone());
        }
        if !there.is_empty() {
            opened.grants.host_paths.insert(HOST_TOOLS.to_owned(), there);
        }
    }

    fn filters(&self, opened: &mut HostGrants) {
        for (name, path) in &self.seccomp {
            let compiled = std::fs::read_to_string(path)
                .map_err(|e| e.to_string())
                .and_then(|text| own::compile(&text).map_err(|e| e.to_string()));
            match compiled {
                Ok(program) => {
                    opened.grants.seccomp.insert(name.clone(), program);
                    opened.features.insert(Demand::Seccomp(name.clone()).feature(), 1);
                }
                Err(why) => opened
                    .conditions
                    .push(format!("the system call filter {name} at {}: {why}", path.display())),
            }
        }
    }
}

/// The directories that a node with these features grants to pods.
pub fn directories(features: &Features) -> Vec<PathBuf> {
    let kind = Demand::HostPath(String::new()).feature();
    let paths = features.keys().filter_map(|name| name.strip_prefix(&kind));
    paths.filter(|path| path.ends_with('/')).map(PathBuf::from).collect()
}

/// The device at a path, or those in a directory such as /dev/dri. Links in it are not followed.
fn device_nodes(path: &Path) -> Vec<PathBuf> {
    if is_device(path) {
        return vec![path.to_owned()];
    }
    // All of /dev would include the machine's disks.
    let entries = std::fs::read_dir(path).ok().filter(|_| path != Path::new("/dev"));
    let paths = entries.into_iter().flatten().flatten().map(|entry| entry.path());
    let mut nodes: Vec<PathBuf> = paths.filter(|p| !p.is_symlink() && is_device(p)).collect();
    nodes.sort();
    nodes
}

fn is_device(path: &Path) -> bool {
    use std::os::unix::fs::FileTypeExt as _;

    let kind = std::fs::metadata(path).map(|metadata| metadata.file_type());
    kind.is_ok_and(|kind| kind.is_char_device() || kind.is_block_device())
}

/// Whether the path is free of `..`.
fn plain(path: &Path) -> bool {
    path.components().all(|c| c != std::path::Component::ParentDir)
}

/// Whether this process, and so the shims of pods, may raise limits of processes
/// (CAP_SYS_RESOURCE).
pub fn may_raise_limits() -> bool {
    const CAP_SYS_RESOURCE: u64 = 1 << 24;
    let text = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("CapPrm:"));
    let caps = line.and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok());
    caps.is_some_and(|caps| caps & CAP_SYS_RESOURCE != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(text: &str) -> GrantsFile {
        toml::from_str(text).unwrap()
    }

    #[test]
    fn available_grants_apply_and_missing_ones_become_conditions() {
        let dir = scratch::temp_dir("grants");
        std::fs::write(dir.join("good"), "base default\ndeny ptrace\n").unwrap();
        std::fs::write(dir.join("bad"), "base default\nallow ptraze\n").unwrap();
        let text = format!(
            "devices = {{ nil = [\"/dev/null\"], gone = [\"/dev/nothing-here\"], folder = [\"/dev\"] }}\nhost_tools = [\"/usr/bin\", \"/bin/nothing-here\", \"/etc/hostname\"]\nhost_paths = [\"/usr\", \"/nothing-here\"]\nseccomp = {{ good = \"{0}/good\", bad = \"{0}/bad\" }}",
            dir.display()
        );
        let opened = file(&text).open(None);
        let met = |d: Demand| d.met(&opened.features);
        assert!(met(Demand::Device("nil".into())) && !met(Demand::Device("gone".into())));
        assert!(!met(Demand::Device("folder".into())));
        assert!(met(Demand::HostTool("/usr/bin/env".into())));
        assert!(met(Demand::HostTool("/etc/hostname".into())));
        assert!(!met(Demand::HostTool("/etc/passwd".into())));
        assert!(
            met(Demand::HostPath("/usr/share".into())) && !met(Demand::HostPath("/etc".into()))
        );
        assert_eq!(directories(&opened.features), [PathBuf::from("/usr")]);
        assert!(met(Demand::Seccomp("good".into())) && !met(Demand::Seccomp("bad".into())));
        assert!(met(Demand::Cpus(1)) && !met(Demand::Controller("memory")));
        let told = opened.conditions.join("\n");
        for part in [
            "gone is missing",
            "/dev is not a device",
            "/bin/nothing-here is missing",
            "filter bad",
            "line 2",
        ] {
            assert!(told.contains(part), "{part}: {told}");
        }
        assert_eq!(opened.conditions.len(), 5, "{told}");
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn mistakes_are_refused() {
        for (text, part) in [
            ("devices = { x = [\"/etc/passwd\"] }", "below /dev"),
            ("devices = { x = [\"/dev/../etc\"] }", "below /dev"),
            ("host_tools = [\"bin\"]", "absolute"),
            ("host_paths = [\"srv\"]", "absolute"),
        ] {
            assert!(file(text).check().unwrap_err().contains(part), "{text}");
        }
        assert!(toml::from_str::<GrantsFile>("tools = []").is_err());
    }

    /// What a node grants after the line that `why` suggests was added to its node.toml.
    fn after_advice(demand: &Demand) -> HostGrants {
        let advice = demand.fix();
        let granted = file(advice.split_once("[grants] ").unwrap().1);
        granted.check().unwrap();
        granted.open(None)
    }

    #[test]
    fn the_line_that_why_suggests_meets_the_demand() {
        let dir = scratch::temp_dir("grants-advice");
        let path = |name: &str| dir.join(name).display().to_string();
        std::fs::write(path("zone \"a\""), "").unwrap();
        std::os::unix::fs::symlink(path("zone \"a\""), path("localtime")).unwrap();
        let _socket = std::os::unix::net::UnixListener::bind(path("socket")).unwrap();
        let paths = ["", "zone \"a\"", "localtime", "socket", "/dev/null"];
        let others = [
            Demand::Device("null".into()),
            Demand::Device("pts".into()),
            Demand::HostTool("/bin/sh".into()),
        ];
        for demand in paths.map(|name| Demand::HostPath(path(name))).into_iter().chain(others) {
            assert!(demand.met(&after_advice(&demand).features), "{}", demand.fix());
        }
        let link = after_advice(&Demand::HostPath(path("localtime")));
        assert!(!Demand::HostPath(path("socket")).met(&link.features));
        assert!(!Demand::HostPath(path("localtime/below")).met(&link.features));
        assert_eq!(directories(&link.features), [] as [PathBuf; 0]);
        let filter = after_advice(&Demand::Seccomp("mine".into()));
        assert!(filter.conditions[0].contains("/etc/quelea/seccomp/mine"));
        std::fs::remove_dir_all(dir).unwrap();
    }
}
