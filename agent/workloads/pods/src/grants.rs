//! Checks `[grants]` of node.toml ([`GrantsFile`]) against the machine, and finds the features that
//! the node advertises.

use std::path::{Path, PathBuf};

use compact::{BTreeMap, BTreeSet, Sort as _};
use containers::cgroup::Cgroups;
use containers::grants::{DeviceGrant, Grants};
use containers::seccomp::own;
use events::{Condition, ConditionReason};
use sched::spec::{Demand, Features, scoped_feature};
use setup::grants::{GRANTS_MAX, GrantsFile};

/// The name under which all of `host_tools` is granted.
pub const HOST_TOOLS: &str = "host_tools";
/// The reasons of [`HostGrants::conditions`].
pub const CONDITIONS: [ConditionReason; 6] = [
    ConditionReason::HostPathMissing,
    ConditionReason::DeviceMissing,
    ConditionReason::DeviceInvalid,
    ConditionReason::HostToolMissing,
    ConditionReason::InterfaceMissing,
    ConditionReason::SeccompProfileInvalid,
];
/// The huge page sizes that specs may request, with the kernel's directory for each.
const HUGE_PAGES: [(&str, u64, &str); 2] = [
    ("2Mi", 2 << 20, "/sys/kernel/mm/hugepages/hugepages-2048kB/nr_hugepages"),
    ("1Gi", 1 << 30, "/sys/kernel/mm/hugepages/hugepages-1048576kB/nr_hugepages"),
];

/// The grants after checking them against the machine.
#[derive(Debug, Default)]
pub struct HostGrants {
    /// For the pods' plans.
    pub grants: Grants,
    /// In place of `grants`, for the namespaces that have some of their own.
    pub namespaces: BTreeMap<String, Grants>,
    /// For the node's record.
    pub features: Features,
    /// The grants that are unavailable. Pods that need them are placed elsewhere.
    pub conditions: Vec<Condition>,
}

impl HostGrants {
    /// Checks the grants against the machine and compiles the filters.
    #[must_use]
    pub fn open(file: &GrantsFile, cgroups: Option<&Cgroups>) -> Self {
        let mut opened = Self::default();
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
        opened.add(file);
        for (namespace, file) in &file.namespace {
            let mut own = Self { grants: opened.grants.clone(), ..Self::default() };
            own.add(file);
            own.grants.host_access.clone_from(&file.host_access);
            for word in file.host_access.iter().cloned() {
                own.features
                    .insert(Demand::HostAccess { namespace: namespace.clone(), word }.feature(), 1);
            }
            let scoped = own.features.keys().map(|name| (scoped_feature(namespace, name), 1));
            opened.features.extend(scoped);
            opened.conditions.extend(own.conditions);
            opened.namespaces.insert(namespace.clone(), own.grants);
        }
        opened
    }

    fn add(&mut self, file: &GrantsFile) {
        self.add_host_paths(file);
        self.add_devices(file);
        self.add_host_tools(file);
        self.add_interfaces(file);
        self.add_filters(file);
    }

    fn add_host_paths(&mut self, file: &GrantsFile) {
        for path in &file.host_paths {
            if !path.exists() {
                self.conditions
                    .push(Condition::HostPathMissing { path: path.display().to_string() });
                continue;
            }
            let mut text = path.display().to_string();
            if path.is_dir() {
                text = format!("{}/", text.trim_end_matches('/'));
                self.grants.directories.push(path.clone());
            } else if is_device(path) && path.starts_with("/dev") {
                // No name of a device has a slash, so only a host volume can ask for this one.
                let grant = DeviceGrant { path: path.clone(), read_only: false };
                self.grants.devices.insert(text.clone(), vec![grant]);
            }
            self.features.insert(Demand::HostPath(text).feature(), 1);
        }
    }

    fn add_devices(&mut self, file: &GrantsFile) {
        for (name, paths) in &file.devices {
            if let Some(missing) = paths.iter().find(|p| !p.exists()) {
                let (device, path) = (name.clone(), missing.display().to_string());
                self.conditions.push(Condition::DeviceMissing { device, path });
                continue;
            }
            let nodes: Vec<Vec<PathBuf>> = paths.iter().map(|path| device_nodes(path)).collect();
            let is_unfit = |nodes: &Vec<PathBuf>| !(1..=GRANTS_MAX).contains(&nodes.len());
            if let Some((other, _)) = paths.iter().zip(&nodes).find(|(_, nodes)| is_unfit(nodes)) {
                let (device, path) = (name.clone(), other.display().to_string());
                self.conditions.push(Condition::DeviceInvalid {
                    device,
                    path,
                    max: GRANTS_MAX as u64,
                });
                continue;
            }
            let grant = |path: PathBuf| DeviceGrant { path, read_only: false };
            let grants = nodes.into_iter().flatten().map(grant).collect();
            self.grants.devices.insert(name.clone(), grants);
            self.features.insert(Demand::Device(name.clone()).feature(), 1);
        }
    }

    fn add_host_tools(&mut self, file: &GrantsFile) {
        let mut there = Vec::new();
        for path in &file.host_tools {
            let Ok(metadata) = std::fs::metadata(path) else {
                self.conditions
                    .push(Condition::HostToolMissing { path: path.display().to_string() });
                continue;
            };
            let mut text = path.display().to_string();
            text.truncate(text.trim_end_matches('/').len());
            if metadata.is_dir() {
                text.push('/');
            }
            self.features.insert(Demand::HostTool(text).feature(), 1);
            there.push(path.clone());
        }
        if !there.is_empty() {
            self.grants.host_paths.entry(HOST_TOOLS.to_owned()).or_default().extend(there);
        }
    }

    fn add_interfaces(&mut self, file: &GrantsFile) {
        for (name, interface) in &file.interfaces {
            if !netshim::podnet::has_interface(interface) {
                self.conditions.push(Condition::InterfaceMissing { interface: interface.clone() });
                continue;
            }
            self.grants.interfaces.insert(name.clone(), interface.clone());
            self.features.insert(Demand::Interface(name.clone()).feature(), 1);
        }
    }

    fn add_filters(&mut self, file: &GrantsFile) {
        for (name, path) in &file.seccomp {
            let compiled = std::fs::read_to_string(path)
                .map_err(|e| e.to_string())
                .and_then(|text| own::compile(&text).map_err(|e| e.to_string()));
            match compiled {
                Ok(program) => {
                    self.grants.seccomp.insert(name.clone(), program);
                    self.features.insert(Demand::Seccomp(name.clone()).feature(), 1);
                }
                Err(error) => {
                    let (profile, path) = (name.clone(), path.display().to_string());
                    self.conditions.push(Condition::SeccompProfileInvalid { profile, path, error });
                }
            }
        }
    }
}

/// The names under which a node with these features grants network interfaces to any namespace.
pub fn interfaces(features: &Features) -> Vec<String> {
    let kind = Demand::Interface(String::new()).feature();
    let names = features.keys().filter_map(|name| {
        let scoped = name.strip_prefix('@').and_then(|name| name.split_once(':'));
        scoped.map_or(name.as_str(), |(_, name)| name).strip_prefix(&kind)
    });
    BTreeSet::from_iter(names).into_iter().map(str::to_owned).collect()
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
    nodes.stable_sort();
    nodes
}

fn is_device(path: &Path) -> bool {
    use std::os::unix::fs::FileTypeExt as _;

    let kind = std::fs::metadata(path).map(|metadata| metadata.file_type());
    kind.is_ok_and(|kind| kind.is_char_device() || kind.is_block_device())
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
        let opened = HostGrants::open(&file(&text), None);
        let met = |d: Demand| d.met(&opened.features);
        assert!(met(Demand::Device("nil".into())) && !met(Demand::Device("gone".into())));
        assert!(!met(Demand::Device("folder".into())));
        assert!(met(Demand::HostTool("/usr/bin/env".into())));
        assert!(met(Demand::HostTool("/etc/hostname".into())));
        assert!(!met(Demand::HostTool("/etc/passwd".into())));
        assert!(
            met(Demand::HostPath("/usr/share".into())) && !met(Demand::HostPath("/etc".into()))
        );
        assert_eq!(opened.grants.directories, [PathBuf::from("/usr")]);
        assert!(met(Demand::Seccomp("good".into())) && !met(Demand::Seccomp("bad".into())));
        assert!(met(Demand::Cpus(1)) && !met(Demand::Controller("memory")));
        let [
            Condition::HostPathMissing { path },
            Condition::DeviceInvalid { path: folder, .. },
            Condition::DeviceMissing { device, .. },
            Condition::HostToolMissing { path: tool },
            Condition::SeccompProfileInvalid { profile, error, .. },
        ] = &opened.conditions[..]
        else {
            panic!("{:?}", opened.conditions)
        };
        let expected = ["/nothing-here", "/dev", "gone", "/bin/nothing-here", "bad"];
        assert_eq!([path, folder, device, tool, profile], expected);
        assert!(error.contains("line 2"), "{error}");
        std::fs::remove_dir_all(dir).unwrap();
    }

    /// What a node grants after the command that `why` suggests.
    fn after_advice(demand: &Demand) -> HostGrants {
        use setup::settings::{Settings, Values, change};
        let (advice, mut values) = (demand.fix(None), Values::new());
        let word = advice.split_once(" NODE ").unwrap().1.trim_matches(['`', '\'']);
        assert!(!word.contains([' ', '\'', '`']), "{word}");
        change(&mut values, word).unwrap();
        let settings = Settings::merge(&Default::default(), &Vec::from_iter(&values)).unwrap();
        HostGrants::open(&settings.file.grants, None)
    }

    #[test]
    fn the_command_that_why_suggests_meets_the_demand() {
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
            assert!(demand.met(&after_advice(&demand).features), "{}", demand.fix(None));
        }
        let link = after_advice(&Demand::HostPath(path("localtime")));
        assert!(!Demand::HostPath(path("socket")).met(&link.features));
        assert!(!Demand::HostPath(path("localtime/below")).met(&link.features));
        assert_eq!(link.grants.directories, [] as [PathBuf; 0]);
        let filter = after_advice(&Demand::Seccomp("mine".into()));
        assert!(filter.conditions[0].to_string().contains("/etc/quelea/seccomp/mine"));
        std::fs::remove_dir_all(dir).unwrap();
    }
}
