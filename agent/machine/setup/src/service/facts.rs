//! Parses the output of `facts.sh`.

use std::ops::RangeInclusive;

use compact::BTreeMap;
use identity::FlockInfo;

use super::libc::{self, GlibcVersion};
use super::probe::Firewall;
use crate::config::{ConfigError, NodeFile};

/// The properties of a machine that matter to an installation.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    pub hostname: String,
    /// The output of `uname -m`.
    pub arch: String,
    /// The board's name in its device tree; empty without one.
    pub model: String,
    pub kernel: String,
    /// `None` on a system with another C library, such as musl.
    pub glibc: Option<GlibcVersion>,
    /// /etc/os-release
    pub os_release: String,
    /// The name of PID 1.
    pub first_process: String,
    /// `v2` if cgroup v2 is mounted at /sys/fs/cgroup.
    pub cgroup: String,
    /// The cgroup v2 controllers, separated by spaces.
    pub controllers: String,
    /// Whether /dev/net/tun exists.
    pub has_tun: bool,
    /// `user.max_user_namespaces`
    pub user_namespaces: Option<u64>,
    /// Whether AppArmor restricts unprivileged user namespaces.
    pub apparmor_limits: bool,
    /// The addresses of all interfaces; empty without `ip`.
    pub addresses: Vec<std::net::IpAddr>,
    /// The lasting addresses that other machines may reach, each with its interface.
    pub links: Vec<(String, std::net::IpAddr)>,
    /// The MTU of the interface with the default route.
    pub mtu: Option<u32>,
    /// Servers that /etc/resolv.conf names.
    pub resolvers: Vec<String>,
    pub firewalls: Vec<Firewall>,
    /// Whether `mesh0` exists.
    pub has_pod_network: bool,
    /// Whether an NTP service is active.
    pub keeps_time: bool,
    /// The machine's clock, in seconds since 1970.
    clock_s: i64,
    /// By how much it is at least ahead of the operator's; see [`Facts::read_during`].
    pub clock_ahead_s: i64,
    /// Free KiB by directory.
    pub free_kib: BTreeMap<String, u64>,
    /// Node ports that are in use, such as `UDP 7400 nginx`.
    pub taken: Vec<String>,
    /// The contents of /proc/net/route.
    pub routes: String,
    /// The flock that the installed credentials belong to.
    pub flock: Option<FlockInfo>,
    /// The parsed node.toml, or the parse error.
    pub node: Option<Result<NodeFile, ConfigError>>,
    /// Whether /var/lib/quelea has any files.
    pub has_state: bool,
    /// Whether the service is running.
    pub active: bool,
    /// Whether the Debian package owns the files, and so upgrades them.
    pub packaged: bool,
    /// Whether the service starts at boot.
    pub enabled: bool,
    /// The SHA-256 of each requested file that exists, by path.
    pub sha256: BTreeMap<String, String>,
}

impl Facts {
    /// Parses `name=value` lines. Missing facts are left empty, which fails the checks that need
    /// them.
    pub fn parse(text: &str) -> Self {
        let mut facts = Self::default();
        let (mut flock, mut node) = (String::new(), None::<String>);
        for (name, value) in text.lines().filter_map(|line| line.split_once('=')) {
            let line = |text: &mut String| text.extend([value, "\n"]);
            match name {
                "hostname" => facts.hostname = value.into(),
                "arch" => facts.arch = value.into(),
                "model" => facts.model = value.into(),
                "kernel" => facts.kernel = value.into(),
                "libc" => facts.glibc = value.strip_prefix("glibc ").and_then(libc::parse),
                "first_process" => facts.first_process = value.into(),
                "cgroup" => facts.cgroup = value.into(),
                "controllers" => facts.controllers = value.into(),
                "tun" => facts.has_tun = value == "yes",
                "user_namespaces" => facts.user_namespaces = value.parse().ok(),
                "apparmor" => facts.apparmor_limits = value == "1",
                "address" => facts.addresses.extend(value.parse::<std::net::IpAddr>()),
                "link" => {
                    let link = value.split_once(' ');
                    facts
                        .links
                        .extend(link.and_then(|(link, ip)| Some((link.into(), ip.parse().ok()?))));
                }
                "mtu" => facts.mtu = value.parse().ok(),
                "resolver" => facts.resolvers.push(value.into()),
                "firewall" => facts.firewalls.extend(Firewall::parse(value)),
                "pod_network" => facts.has_pod_network = value == "yes",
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

    /// Compares the machine's clock with the operator's, which showed these times before and after
    /// the script. The script may have read it at any moment in between, however slow it was.
    #[must_use]
    pub fn read_during(mut self, local_s: RangeInclusive<i64>) -> Self {
        self.clock_ahead_s = self.clock_s - self.clock_s.max(*local_s.start()).min(*local_s.end());
        self
    }

    /// The name of the operating system, such as `Debian GNU/Linux 13 (trixie)`.
    pub fn system(&self) -> &str {
        let name = self.os_release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="));
        name.map_or("unknown operating system", |name| name.trim_matches('"'))
    }
}
