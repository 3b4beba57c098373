//! What `look.sh` finds out about a machine.

use std::collections::BTreeMap;

use identity::FlockInfo;

use crate::config::NodeFile;

/// What a machine is and has.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    pub hostname: String,
    /// As `uname -m` has it.
    pub arch: String,
    pub kernel: String,
    /// /etc/os-release
    pub os_release: String,
    /// The name of PID 1.
    pub first_process: String,
    /// `v2` where that is at /sys/fs/cgroup.
    pub cgroup: String,
    /// Controllers of cgroup v2, with blanks between.
    pub controllers: String,
    /// There is /dev/net/tun.
    pub has_tun: bool,
    /// `user.max_user_namespaces`
    pub user_namespaces: Option<u64>,
    /// AppArmor lets only root of the machine make user namespaces that can do anything.
    pub apparmor_limits: bool,
    /// Of the link with the default route.
    pub mtu: Option<u32>,
    /// Servers that /etc/resolv.conf names.
    pub resolvers: Vec<String>,
    /// What ufw lets in, where it is on.
    pub ufw: Option<String>,
    /// What firewalld lets in, where it runs.
    pub firewalld: Option<String>,
    /// What is forwarded from and to pods is dropped.
    pub drops_forwarded: bool,
    /// Something keeps its clock right.
    pub keeps_time: bool,
    /// Its clock, in seconds since 1970.
    pub clock_s: i64,
    /// Free KiB by directory.
    pub free_kib: BTreeMap<String, u64>,
    /// Ports of a node at which something listens: `UDP 7400 nginx`.
    pub taken: Vec<String>,
    /// Its /proc/net/route.
    pub routes: String,
    /// The flock whose credentials it has.
    pub flock: Option<FlockInfo>,
    /// Its node.toml, or why that cannot be read.
    pub node: Option<Result<NodeFile, String>>,
    /// There is something in /var/lib/quelea.
    pub has_state: bool,
    /// The service runs.
    pub active: bool,
    /// Its files came with a package, which also renews them.
    pub packaged: bool,
    /// The service starts with the machine.
    pub enabled: bool,
    /// SHA-256 by path of the files that are asked for and there.
    pub sha256: BTreeMap<String, String>,
}

impl Facts {
    /// Of lines `name=value`. What is missing is empty, and is refused where it is needed.
    pub fn parse(text: &str) -> Self {
        let mut facts = Self::default();
        let (mut flock, mut node) = (String::new(), None::<String>);
        for (name, value) in text.lines().filter_map(|line| line.split_once('=')) {
            let line = |text: &mut String| text.extend([value, "\n"]);
            match name {
                "hostname" => facts.hostname = value.into(),
                "arch" => facts.arch = value.into(),
                "kernel" => facts.kernel = value.into(),
                "first_process" => facts.first_process = value.into(),
                "cgroup" => facts.cgroup = value.into(),
                "controllers" => facts.controllers = value.into(),
                "tun" => facts.has_tun = value == "yes",
                "user_namespaces" => facts.user_namespaces = value.parse().ok(),
                "apparmor" => facts.apparmor_limits = value == "1",
                "mtu" => facts.mtu = value.parse().ok(),
                "resolver" => facts.resolvers.push(value.into()),
                "ufw" => facts.ufw = Some(value.into()),
                "firewalld" => facts.firewalld = Some(value.into()),
                "forward" => facts.drops_forwarded = value == "drop",
                "keeps_time" => facts.keeps_time = value == "yes",
                "clock_s" => facts.clock_s = value.parse().unwrap_or_default(),
                "os_release" => line(&mut facts.os_release),
                "route" => line(&mut facts.routes),
                "flock" => line(&mut flock),
                "node" => line(node.get_or_insert_default()),
                "taken" => facts.taken.push(value.trim().into()),
                "state" => facts.has_state = !value.is_empty(),
                "service" => facts.active = matches!(value, "active" | "activating" | "reloading"),
                "packaged" => facts.packaged = value == "yes",
                "enabled" => facts.enabled = value == "enabled",
                "free_kib" => {
                    if let Some((free, dir)) = value.split_once(' ') {
                        facts.free_kib.insert(dir.into(), free.parse().unwrap_or_default());
                    }
                }
                "sha256" => {
                    if let Some((hash, path)) = value.split_once("  ") {
                        facts.sha256.insert(path.into(), hash.into());
                    }
                }
                _ => {}
            }
        }
        facts.flock = FlockInfo::parse(&flock);
        facts.node = node.map(|text| NodeFile::parse(&text));
        facts
    }

    /// Its system, for people: `Debian GNU/Linux 13 (trixie)`.
    pub fn system(&self) -> &str {
        let name = self.os_release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="));
        name.map_or("an unnamed system", |name| name.trim_matches('"'))
    }
}
