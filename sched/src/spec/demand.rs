//! What a spec requires of a node besides capacity, and the features by which nodes offer it.
//!
//! A node lists its features in its record. The coordinator and admission both check them here, so
//! they reject a node for the same reasons.

use std::fmt;

use compact::{BTreeMap, Sort as _};

use super::units::show_size;
use super::{
    BuildFeature, Check, Container, NetworkAccess, RouteOptions, Serve, Spec, VolumeKind,
    host_access,
};

/// A node's features: name → amount.
pub type Features = BTreeMap<String, u64>;

/// The level of scheduling features of this build. 1: affinity, priority, autoscaling and counted
/// devices. An older build would ignore these keys, so it must not run such a spec. 2:
/// [`BUDGET_LEVEL`].
pub const SCHEDULING_LEVEL: u64 = 2;
/// The level of scheduling features that accepts a spec with `[disruption]`. No spec demands it,
/// because its pods would have to leave the older nodes.
pub const BUDGET_LEVEL: u64 = 2;

/// The level of volume features that has named and scratch volumes, `subpath` and `fs_group`.
pub const VOLUMES_LEVEL: u64 = 1;
/// The level of volume features that adds replicated volumes.
pub const REPLICATION_LEVEL: u64 = 2;

/// The level that adds image volumes, `exclusive`, `create`, `writable` and `noexec`.
pub const CONTENT_LEVEL: u64 = 3;

/// The level of pod features of this build. 1: host names, aliases, mapped ports, headless
/// services, probes with headers or TLS, `standby` and `{{ pod.env.NAME }}`. 2: route options and
/// `[lan]`. 3: host access, `pool` and `unready`. 4: the host access `api`. 5:
/// [`LONG_LISTS_LEVEL`]. 6: [`LIFECYCLE_LEVEL`].
pub const PODS_LEVEL: u64 = 6;
/// The level of pod features that reads a spec for which [`Spec::has_long_lists`] holds.
pub const LONG_LISTS_LEVEL: u64 = 5;
/// The level of pod features with lifecycle hooks, the host access `userns` and `propagate`. It
/// also accepts `ordered` and `strict_names`, which no spec demands, as with [`BUDGET_LEVEL`].
pub const LIFECYCLE_LEVEL: u64 = 6;

/// The features that every node of this build has, whatever its machine and configuration.
#[must_use]
pub fn built_in_features() -> Features {
    Features::from([
        (Demand::Scheduling(SCHEDULING_LEVEL).feature(), SCHEDULING_LEVEL),
        (Demand::Volumes(CONTENT_LEVEL).feature(), CONTENT_LEVEL),
        (Demand::Pods(PODS_LEVEL).feature(), PODS_LEVEL),
    ])
}

/// The name of a feature that only one namespace may use. Older builds match no demand with it.
#[must_use]
pub fn scoped_feature(namespace: &str, feature: &str) -> String {
    format!("@{namespace}:{feature}")
}

/// One thing that a node must have.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Demand {
    /// A controller of cgroup v2, by its name.
    Controller(&'static str),
    /// A number of CPUs: the highest one in a `cpuset`, plus one.
    Cpus(u64),
    /// Reserved huge pages of one size.
    Hugepages {
        /// `2Mi` or `1Gi`.
        page: String,
        bytes: u64,
    },
    /// A device that the node grants under this name.
    Device(String),
    /// A program of the host that the node permits.
    HostTool(String),
    /// A system call filter of this name.
    Seccomp(String),
    /// The privilege to raise this rlimit above the machine's initial value.
    Rlimit(String),
    /// A directory or file of the host that the node grants.
    HostPath(String),
    /// A volume disk of this class.
    DiskClass(String),
    /// A build that knows this level of scheduling features; see [`SCHEDULING_LEVEL`].
    Scheduling(u64),
    /// A build that knows this level of volume features; see [`VOLUMES_LEVEL`].
    Volumes(u64),
    /// The kernel modules and the state disk for a copy of a replicated volume.
    Drbd,
    /// A network interface that the node grants under this name.
    Interface(String),
    /// A build that knows this level of pod features; see [`PODS_LEVEL`].
    Pods(u64),
    /// A kind of [`host_access`] that the node grants to the app's namespace.
    HostAccess { namespace: String, word: String },
    /// A build that has this cargo feature.
    Build(BuildFeature),
}

impl Demand {
    /// The name of the feature that satisfies it, or that rules out a [`Self::Build`].
    #[must_use]
    pub fn feature(&self) -> String {
        match self {
            Self::Controller(name) => format!("cgroup.{name}"),
            Self::Cpus(_) => "cpus".to_owned(),
            Self::Hugepages { page, .. } => format!("hugepages.{page}"),
            Self::Device(name) => format!("device.{name}"),
            Self::HostTool(path) => format!("host.{path}"),
            Self::Seccomp(name) => format!("seccomp.{name}"),
            Self::Rlimit(_) => "rlimits".to_owned(),
            Self::HostPath(path) => format!("path.{path}"),
            Self::DiskClass(class) => format!("disk.{class}"),
            Self::Scheduling(_) => "scheduling".to_owned(),
            Self::Volumes(_) => "volumes".to_owned(),
            Self::Drbd => "drbd".to_owned(),
            Self::Interface(name) => format!("interface.{name}"),
            Self::Pods(_) => "pods".to_owned(),
            Self::HostAccess { word, .. } => format!("access.{word}"),
            Self::Build(feature) => feature.marker().to_owned(),
        }
    }

    /// Whether the features satisfy it. A host tool or directory is granted by its own path, or by
    /// a parent directory listed with a trailing slash.
    #[must_use]
    pub fn met(&self, features: &Features) -> bool {
        match self {
            Self::Build(feature) => feature.is_in(features),
            _ => self.met_by(&|name| features.get(name).copied().unwrap_or(0)),
        }
    }

    /// As [`met`](Self::met), with what the node grants only to this namespace.
    #[must_use]
    pub fn met_in(&self, namespace: &str, features: &Features) -> bool {
        let own = |name: &str| features.get(&scoped_feature(namespace, name)).copied().unwrap_or(0);
        self.met(features) || self.met_by(&own)
    }

    fn met_by(&self, have: &dyn Fn(&str) -> u64) -> bool {
        match self {
            Self::Cpus(n) => have("cpus") >= *n,
            Self::Scheduling(level) | Self::Volumes(level) | Self::Pods(level) => {
                have(&self.feature()) >= *level
            }
            Self::Hugepages { bytes, .. } => have(&self.feature()) >= *bytes,
            Self::HostTool(path) | Self::HostPath(path) => {
                let name = self.feature();
                let kind = name.strip_suffix(path.as_str()).unwrap_or_default();
                // A listed directory grants itself too.
                let path = format!("{path}/");
                let above = path.match_indices('/').filter_map(|(at, _)| path.get(..=at));
                let own = matches!(self, Self::HostPath(_));
                have(&name) > 0
                    || above
                        .filter(|dir| own || dir.len() < path.len())
                        .any(|dir| have(&format!("{kind}{dir}")) > 0)
            }
            _ => have(&self.feature()) > 0,
        }
    }

    /// What an operator can do about it. A grant is for `namespace`, or for all.
    #[must_use]
    pub fn fix(&self, namespace: Option<&str>) -> String {
        let scope = namespace.map(|name| format!("namespace.{name}.")).unwrap_or_default();
        let grant = |key: &str, values: &[&str]| node_set(&format!("grants.{scope}{key}"), values);
        match self {
            Self::Controller(name) => {
                format!(
                    "enable the cgroup v2 {name} controller on a node, or remove the limit from \
                     the spec"
                )
            }
            Self::Scheduling(_) | Self::Volumes(_) | Self::Pods(_) => {
                "upgrade the nodes: `quelea node upgrade --all`".to_owned()
            }
            Self::HostAccess { namespace, word } => {
                format!("grant it with {}", host_access::grant_command(namespace, &[word]))
            }
            Self::Build(_) => "use a node with the default build of quelead".to_owned(),
            Self::Drbd => "install the kernel modules `drbd` and `dm-crypt`".to_owned(),
            Self::Cpus(_) => "set `cpuset` to CPUs that the nodes have".to_owned(),
            Self::Hugepages { page, .. } => {
                format!(
                    "reserve {page} huge pages on a node, with the kernel command line or \
                     `quelea node set NODE sysctl.vm.nr_hugepages=COUNT`"
                )
            }
            Self::Device(name) => {
                // The Compose converter names /dev/net/tun `net-tun`.
                let path = if name == "tun" { "net/tun".into() } else { name.replace('-', "/") };
                let command = grant(&format!("devices.{name}="), &[&format!("/dev/{path}")]);
                format!("check the device's path on a node, and run {command}")
            }
            Self::Interface(name) => {
                let command = grant(&format!("interfaces.{name}="), &["eth0"]);
                format!("look up the interface's name on a node, and run {command}")
            }
            Self::HostTool(path) => {
                let command = grant("host_tools+=", &[path, "/lib", "/lib64", "/usr/lib"]);
                format!("to let pods use the host program and its libraries, run {command}")
            }
            Self::Seccomp(name) => {
                let path = format!("/etc/quelea/seccomp/{name}");
                let command = grant(&format!("seccomp.{name}="), &[&path]);
                format!("copy the seccomp filter to a node, and run {command}")
            }
            Self::HostPath(path) => {
                let command = grant("host_paths+=", &[path]);
                match path.starts_with("/dev/") {
                    true => {
                        format!("for a directory of devices, use `devices`; else run {command}")
                    }
                    false => format!("grant it with {command}"),
                }
            }
            Self::DiskClass(class) => {
                let command = node_set("capacity.disk_class=", &[class]);
                format!(
                    "remove `class` from the volume, add a disk with `quelea node pool add`, or run {command}"
                )
            }
            Self::Rlimit(name) => {
                format!(
                    "give the node's agent CAP_SYS_RESOURCE, or \
                     lower `rlimits.{name}`"
                )
            }
        }
    }
}

/// The command that changes a node setting, in backticks. `key` includes `=` or `+=`. A tenant
/// chooses the values, so they must not break out of the administrator's shell word.
#[must_use]
pub fn node_set(key: &str, values: &[&str]) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-".contains(c);
    let escape = |c| if is_plain(c) { c.to_string() } else { format!("\\U{:08x}", u32::from(c)) };
    let key = key.replace(|c| !is_plain(c) && !"+=".contains(c), "-");
    let change = match values.iter().all(|value| value.chars().all(is_plain)) {
        true => key + &values.join(","),
        false => {
            let items = values.iter().map(|it| String::from_iter(it.chars().map(escape)));
            format!("'{key}[\"{}\"]'", Vec::from_iter(items).join("\",\""))
        }
    };
    format!("`quelea node set NODE {change}`")
}

impl fmt::Display for Demand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Controller(name) => write!(f, "the {name} controller of cgroup v2"),
            Self::Cpus(n) => write!(f, "CPU number {}", n.saturating_sub(1)),
            Self::Hugepages { page, bytes } => {
                write!(f, "{} of huge pages of {page}", show_size(*bytes))
            }
            Self::Device(name) => write!(f, "a device named {name}"),
            Self::HostTool(path) => write!(f, "the permission to run {path} of the host"),
            Self::Seccomp(name) => write!(f, "a system call filter named {name}"),
            Self::Rlimit(name) => write!(f, "permission to raise the rlimit {name} this high"),
            Self::HostPath(path) => write!(f, "the permission to mount {path} of the host"),
            Self::DiskClass(class) => write!(f, "a disk for volumes of the class {class}"),
            Self::Build(feature) => write!(f, "a build with the feature `{feature}`"),
            Self::Drbd => f.write_str("support for a copy of a replicated volume"),
            Self::Volumes(CONTENT_LEVEL..) => f.write_str(
                "a Quelea version that supports image volumes, `exclusive`, `create`, `writable` \
                 and `noexec`",
            ),
            Self::Volumes(REPLICATION_LEVEL) => {
                f.write_str("a Quelea version that supports replicated volumes")
            }
            Self::Volumes(_) => f.write_str(
                "a Quelea version that supports named and scratch volumes, `subpath` and \
                 `fs_group`",
            ),
            Self::Interface(name) => write!(f, "a network interface granted as {name}"),
            Self::HostAccess { word, .. } => write!(f, "a grant of the host access `{word}`"),
            Self::Pods(LONG_LISTS_LEVEL) => f.write_str(
                "a Quelea version that supports more than 16 volumes, ports and routes, or more \
                 than 32 mounts, secrets, configs and host names",
            ),
            Self::Pods(LIFECYCLE_LEVEL..) => f.write_str(
                "a Quelea version that supports `post_start`, `pre_stop`, `propagate`, \
                 `service.replica` and the host access `userns`",
            ),
            Self::Pods(4) => f.write_str("a Quelea version that supports the host access `api`"),
            Self::Pods(3) => {
                f.write_str("a Quelea version that supports host access, `pool` and `unready`")
            }
            Self::Pods(2) => f.write_str(
                "a Quelea version that supports route options in [[publish]], and [lan]",
            ),
            Self::Pods(_) => f.write_str(
                "a Quelea version that supports `hostname`, `aliases`, mapped ports, `headless`, \
                 probes with headers or HTTPS, `standby` and `{{ pod.env.NAME }}`",
            ),
            Self::Scheduling(_) => f.write_str(
                "a Quelea version that supports affinity, priorities, autoscaling and \
                 device counts",
            ),
        }
    }
}

impl Spec {
    /// All demands, sorted and without duplicates.
    #[must_use]
    pub fn demands(&self) -> Vec<Demand> {
        let mut list: Vec<Demand> =
            self.containers.peek().iter().flat_map(container_demands).collect();
        list.extend(self.fs_group.map(|_| Demand::Volumes(1)));
        for volume in &self.volumes {
            if matches!(volume.kind, VolumeKind::Named | VolumeKind::Scratch) {
                list.push(Demand::Volumes(1));
            }
            if matches!(volume.kind, VolumeKind::Named | VolumeKind::Local) {
                list.push(Demand::Build(BuildFeature::Storage));
            }
            if volume.replicas.is_some() || volume.network == Some(NetworkAccess::Replicated) {
                list.push(Demand::Volumes(REPLICATION_LEVEL));
            }
            if volume.image.is_some() || volume.exclusive.is_some() || volume.create {
                list.push(Demand::Volumes(CONTENT_LEVEL));
            }
            if volume.network.is_some() {
                continue;
            }
            list.extend(volume.path.clone().filter(|path| path != "/").map(Demand::HostPath));
            list.extend(volume.class.clone().map(Demand::DiskClass));
            let to = volume.copy.as_ref().and_then(|copy| copy.to.clone());
            list.extend(to.filter(|to| to.starts_with('/')).map(Demand::HostPath));
        }
        if self.limits_required {
            list.extend(["cpu", "memory", "pids"].map(Demand::Controller));
        }
        if self.uses_scheduling_level_1() {
            list.push(Demand::Scheduling(1));
        }
        let Serve { aliases, ports, headless, .. } = &self.serve;
        let has_name = self.hostname.is_some() || self.domainname.is_some();
        if has_name || *headless || !aliases.is_empty() || !ports.is_empty() {
            list.push(Demand::Pods(1));
        }
        let mut webs = self.publish.iter().filter_map(|publish| publish.web.as_ref());
        if self.lan.is_some() || webs.any(|web| *web.options != RouteOptions::default()) {
            list.push(Demand::Pods(2));
        }
        list.extend(self.lan.as_ref().map(|lan| Demand::Interface(lan.interface.clone())));
        if !self.host_access.is_empty()
            || self.serve.unready
            || self.publish.iter().any(|it| it.pool)
        {
            list.push(Demand::Pods(3));
        }
        if self.has_host_access(host_access::API) {
            list.push(Demand::Pods(4));
        }
        if self.has_long_lists() {
            list.push(Demand::Pods(LONG_LISTS_LEVEL));
        }
        if self.has_host_access(host_access::USERNS)
            || self.volumes.iter().any(|it| it.propagate)
            || self.serve.replica.is_some()
        {
            list.push(Demand::Pods(LIFECYCLE_LEVEL));
        }
        for word in self.host_access.iter().cloned() {
            list.push(Demand::HostAccess { namespace: self.namespace.clone(), word });
        }
        list.stable_sort();
        list.dedup();
        list
    }

    /// Whether a list is longer than release 0.5 allows. Its nodes cannot read such a spec.
    #[must_use]
    pub fn has_long_lists(&self) -> bool {
        let is_long = |c: &Container| {
            c.mounts.len().max(c.tmpfs.len()).max(c.secrets.len()).max(c.configs.len()) > 32
        };
        self.volumes.len().max(self.publish.len()) > 16
            || self.webs().any(|web| web.hosts.len() > 32)
            || self.containers.peek().iter().any(is_long)
    }

    fn uses_scheduling_level_1(&self) -> bool {
        !self.place.with.is_empty()
            || !self.place.apart.is_empty()
            || self.place.priority != 0
            || self.scale.is_some()
            || self.containers.peek().iter().any(|c| c.counted_devices().next().is_some())
    }

    /// The first demand that these features do not meet, and its place in
    /// [`demands`](Self::demands).
    #[must_use]
    pub fn lacking(&self, features: &Features) -> Option<(usize, Demand)> {
        self.demands().into_iter().enumerate().find(|(_, d)| !d.met_in(&self.namespace, features))
    }
}

/// The initial hard limits of PID 1 (asm-generic/resource.h), or the common value where that is
/// higher. Unlimited ones are left out.
const INITIAL_RLIMITS: [(&str, u64); 5] =
    [("memlock", 8 << 20), ("msgqueue", 819_200), ("nice", 0), ("nofile", 1 << 20), ("rtprio", 0)];

fn container_demands(c: &Container) -> Vec<Demand> {
    let mut list = Vec::new();
    if c.io != super::Io::default() {
        list.push(Demand::Controller("io"));
    }
    if let Some(cpus) = &c.cpuset {
        list.push(Demand::Controller("cpuset"));
        let highest = cpus.split([',', '-']).filter_map(|n| n.parse::<u64>().ok()).max();
        list.extend(highest.map(|n| Demand::Cpus(n + 1)));
    }
    for (page, bytes) in &c.hugepages {
        list.push(Demand::Controller("hugetlb"));
        list.push(Demand::Hugepages { page: page.clone(), bytes: *bytes });
    }
    if c.mounts.iter().any(|mount| mount.subpath.is_some()) {
        list.push(Demand::Volumes(1));
    }
    if c.tmpfs.iter().any(|it| it.noexec)
        || c.secrets.iter().chain(&c.configs).any(|it| it.writable)
    {
        list.push(Demand::Volumes(CONTENT_LEVEL));
    }
    let has_request = c.probes().any(|probe| matches!(probe.check, Check::Request { .. }));
    if has_request || c.standby || c.inserted_variables().next().is_some() {
        list.push(Demand::Pods(1));
    }
    if !c.post_start.is_empty() || !c.pre_stop.is_empty() {
        list.push(Demand::Pods(LIFECYCLE_LEVEL));
    }
    list.extend(c.granted_devices().map(|name| Demand::Device(name.to_owned())));
    let raised = INITIAL_RLIMITS
        .iter()
        .filter(|(name, first)| c.rlimits.get(*name).is_some_and(|r| r.hard > *first));
    list.extend(raised.map(|(name, _)| Demand::Rlimit((*name).to_owned())));
    list.extend(c.exec.iter().filter_map(|argv| argv.first().cloned()).map(Demand::HostTool));
    if let Some(name) = &c.seccomp
        && !super::SECCOMP_BUILT_IN.contains(&name.as_str())
    {
        list.push(Demand::Seccomp(name.clone()));
    }
    list
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn granted_directory_covers_only_paths_below_it() {
        let have = |names: &[&str]| -> Features {
            names.iter().map(|n| (format!("host.{n}"), 1)).collect()
        };
        let tool = Demand::HostTool("/opt/tools/bin/x".into());
        assert!(tool.met(&have(&["/opt/tools/"])));
        assert!(tool.met(&have(&["/opt/tools/bin/x"])));
        assert!(tool.met(&have(&["/"])));
        for none in ["/opt/tools", "/opt/tool/", "/opt/tools/bin/x/", "/opt/tools/bin/xy"] {
            assert!(!tool.met(&have(&[none])), "{none}");
        }
        assert!(!tool.met(&Features::new()));
        let path = |path: &str| Demand::HostPath(path.into());
        let have = Features::from([("path./srv/media/".to_owned(), 1)]);
        assert!(path("/srv/media").met(&have) && path("/srv/media/tv").met(&have));
        assert!(!path("/srv").met(&have) && !path("/srv/mediathek").met(&have));
        assert!(!Demand::HostTool("/srv/media/run".into()).met(&have), "to read is not to run");
    }

    #[test]
    fn only_raising_an_rlimit_needs_a_feature() {
        let demands = |line: &str| {
            let text = format!(
                "app = \"a\"\n[[container]]\nname = \"c\"\nimage = \"i\"\nrlimits = {{ {line} }}"
            );
            Spec::parse(&text, "a").expect(line).demands()
        };
        assert_eq!(demands("memlock = \"unlimited\""), [Demand::Rlimit("memlock".into())]);
        assert_eq!(demands("memlock = 65536, core = \"unlimited\", nofile = 65536"), []);
        assert!(!Demand::Rlimit("nice".into()).met(&Features::new()));
        assert!(Demand::Rlimit("nice".into()).met(&Features::from([("rlimits".into(), 1)])));
    }

    #[test]
    fn a_list_beyond_the_limit_of_release_0_5_needs_newer_nodes() {
        for (before, entry, after, old_max) in [
            ("volume = [", "{ name = 'v#', kind = 'empty' }", "]\n@", 16),
            ("publish = [", "{ port = 1# }", "]\n@", 16),
            ("publish = [{ to = 80, host = [", "'h#.test'", "] }]\n@", 32),
            ("@tmpfs = [", "{ path = '/t#' }", "]", 32),
            ("@secrets = [", "{ name = 's#' }", "]", 32),
            ("@configs = [", "{ name = 'c#' }", "]", 32),
            (
                "volume = [{ name = 'v', kind = 'empty' }]\n@mounts = [",
                "{ volume = 'v', path = '/#' }",
                "]",
                32,
            ),
        ] {
            let needs_level = |count: usize| {
                let list = Vec::from_iter((0..count).map(|n| entry.replace('#', &n.to_string())));
                let text = format!("app = 'a'\n{before}{}{after}", list.join(","));
                let text = text.replace('@', "[[container]]\nname = 'c'\nimage = 'i'\n");
                Spec::parse(&text, "")
                    .expect(entry)
                    .demands()
                    .contains(&Demand::Pods(LONG_LISTS_LEVEL))
            };
            assert_eq!([old_max, old_max + 1].map(needs_level), [false, true], "{entry}");
        }
    }

    #[test]
    fn amounts_of_features_are_compared() {
        let have = Features::from([("cpus".into(), 4), ("hugepages.2Mi".into(), 4 << 20)]);
        assert!(Demand::Cpus(4).met(&have) && !Demand::Cpus(5).met(&have));
        let pages = |bytes| Demand::Hugepages { page: "2Mi".into(), bytes };
        assert!(pages(4 << 20).met(&have) && !pages(6 << 20).met(&have));
    }
}
