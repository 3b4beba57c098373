//! Preflight checks of `quelea flock doctor` and `quelea up`. Each problem comes with a fix. No IO.

use abi::Arch;
use serde::Serialize;

use super::facts::Facts;
use crate::host;

/// Free space that a new node needs, by directory. Images need more.
const FREE_MIB_MIN: [(&str, u64); 2] = [("/usr/bin", 300), ("/var/lib", 1024)];
/// A larger skew makes logs misleading and registry certificates fail.
const CLOCK_SKEW_MAX_S: i64 = 60;
/// The smallest MTU that the overlay supports: that of IPv6 and of most VPNs.
const MTU_MIN: u32 = 1280;
/// The cgroup controllers that enforce pods' limits.
const CONTROLLERS: [&str; 4] = ["cpu", "io", "memory", "pids"];
const PORTS: &str = "UDP 7400 and 7401 and TCP 7402";

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    Ok,
    /// A node can run, but some feature will not work.
    Warning,
    /// The machine cannot be a node.
    Fault,
}

/// One result of a check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The check's name, such as `clock`.
    pub check: &'static str,
    pub level: Level,
    pub found: String,
    /// The fix, usually a command; empty if nothing is wrong.
    pub mend: String,
}

impl Finding {
    /// The problem and its fix in one line.
    #[must_use]
    pub fn words(&self) -> String {
        if self.mend.is_empty() {
            return self.found.clone();
        }
        format!("{}: {}", self.found, self.mend)
    }
}

/// Findings of one check.
struct Check {
    name: &'static str,
    findings: Vec<Finding>,
}

impl Check {
    fn add(&mut self, level: Level, found: impl Into<String>, mend: impl Into<String>) {
        let (found, mend) = (found.into(), mend.into());
        self.findings.push(Finding { check: self.name, level, found, mend });
    }

    fn fault(&mut self, found: impl Into<String>, mend: impl Into<String>) {
        self.add(Level::Fault, found, mend);
    }

    fn warn(&mut self, found: impl Into<String>, mend: impl Into<String>) {
        self.add(Level::Warning, found, mend);
    }
}

/// Runs all checks but [that of the firewall](super::probe); each yields at least one finding.
#[must_use]
pub fn findings(facts: &Facts) -> Vec<Finding> {
    type CheckFn = fn(&Facts, &mut Check);
    let checks: [(&'static str, String, CheckFn); 9] = [
        ("system", format!("{}, {}", facts.system(), facts.arch), system),
        ("kernel", format!("Linux {}", facts.kernel), kernel),
        ("cgroup", format!("v2 with {}", facts.controllers), cgroup),
        ("disk", room(facts), disk),
        ("ports", format!("{PORTS} are free or used by the node"), ports),
        ("mtu", facts.mtu.map_or("unknown".into(), |mtu| mtu.to_string()), mtu),
        ("namespaces", "user namespaces are available".into(), namespaces),
        ("resolver", format!("{} in /etc/resolv.conf", facts.resolvers.join(", ")), resolver),
        ("clock", "synchronised".into(), clock),
    ];
    let mut findings = Vec::new();
    for (name, ok_text, check_fn) in checks {
        let mut check = Check { name, findings: Vec::new() };
        check_fn(facts, &mut check);
        if check.findings.is_empty() {
            check.add(Level::Ok, ok_text, "");
        }
        findings.append(&mut check.findings);
    }
    findings
}

fn system(facts: &Facts, check: &mut Check) {
    if Arch::parse(&facts.arch).is_none() {
        let fix = match &*facts.arch {
            "i386" | "i586" | "i686" | "armv6l" | "armv7l" | "armv8l" => {
                "32-bit systems are not supported; install a 64-bit one, such as Raspberry Pi OS (64-bit)"
            }
            _ => "nodes run on x86-64 and arm64",
        };
        check.fault(format!("the host's architecture is {:?}", facts.arch), fix);
    }
    if facts.first_process != "systemd" {
        check.fault(
            format!("the host's PID 1 is {:?}, not systemd", facts.first_process),
            "boot the host with `quelead init` instead; see docs/reference/racks.md",
        );
    }
}

fn kernel(facts: &Facts, check: &mut Check) {
    if let Some(old) = host::too_old(&facts.kernel, &facts.os_release) {
        check.fault(old.problem(), old.fix);
    }
    if !facts.has_tun {
        check.fault(
            "/dev/net/tun is missing, and the pod network needs it",
            "run `modprobe tun`; in a container or VPS, the provider must allow TUN devices",
        );
    }
}

fn cgroup(facts: &Facts, check: &mut Check) {
    if facts.cgroup != "v2" {
        check.fault(
            "/sys/fs/cgroup is not cgroup v2",
            "remove `systemd.unified_cgroup_hierarchy=0` from the kernel command line and reboot",
        );
        return;
    }
    let has = |wanted: &&str| facts.controllers.split(' ').any(|held| held == *wanted);
    let missing: Vec<&str> = CONTROLLERS.into_iter().filter(|wanted| !has(wanted)).collect();
    if !missing.is_empty() {
        let mend = if missing.contains(&"memory") && facts.model.starts_with("Raspberry Pi") {
            "a Raspberry Pi boots with the memory controller off: append ` cgroup_enable=memory` \
             to the one line of /boot/firmware/cmdline.txt (before Raspberry Pi OS 12: \
             /boot/cmdline.txt) and reboot"
        } else if missing.contains(&"memory") {
            "add `cgroup_enable=memory` to the kernel command line and reboot"
        } else {
            "remove `cgroup_disable=` from the kernel command line and reboot"
        };
        let missing = missing.join(", ");
        check.warn(format!("cgroup v2 lacks {missing}: those pod limits are not enforced"), mend);
    }
}

fn room(facts: &Facts) -> String {
    let room = facts.free_kib.iter().map(|(dir, kib)| format!("{dir} has {} MiB free", kib / 1024));
    room.collect::<Vec<_>>().join(", ")
}

fn disk(facts: &Facts, check: &mut Check) {
    for (dir, mib) in FREE_MIB_MIN {
        let free = facts.free_kib.get(dir).copied().unwrap_or_default() / 1024;
        if free >= mib {
            continue;
        }
        let found = format!("{dir} has {free} MiB free, but a node needs {mib} MiB");
        if facts.active {
            check.warn(
                found,
                "check `quelea image ls` on that node; run `apt-get clean` and `journalctl --vacuum-size=100M`",
            );
        } else {
            check.fault(found, "free some space");
        }
    }
}

fn clock(facts: &Facts, check: &mut Check) {
    let ahead = facts.clock_ahead_s;
    if ahead.abs() > CLOCK_SKEW_MAX_S {
        let way = if ahead > 0 { "ahead of" } else { "behind" };
        check.fault(
            format!("the host's clock is {} s {way} the local clock", ahead.abs()),
            "correct the wrong clock, for example with `timedatectl set-ntp true`",
        );
    } else if !facts.keeps_time {
        check.warn(
            "no time synchronisation service is running",
            "run `apt-get install systemd-timesyncd` and `timedatectl set-ntp true`",
        );
    }
}

fn ports(facts: &Facts, check: &mut Check) {
    if facts.active {
        return;
    }
    for port in &facts.taken {
        let mut words = port.splitn(3, ' ');
        let port = [words.next().unwrap_or_default(), words.next().unwrap_or_default()].join(" ");
        let holder = words.next().unwrap_or("another program");
        check.fault(
            format!("{port} is taken by {holder}, and a node needs {PORTS}"),
            "stop that program, or move it to another port",
        );
    }
}

fn mtu(facts: &Facts, check: &mut Check) {
    if let Some(mtu) = facts.mtu.filter(|mtu| *mtu < MTU_MIN) {
        check.fault(
            format!("the host's MTU is {mtu}, but nodes need at least {MTU_MIN}"),
            format!(
                "run `ip link set dev LINK mtu {MTU_MIN}`, and set the same MTU in the network configuration"
            ),
        );
    }
}

fn namespaces(facts: &Facts, check: &mut Check) {
    if facts.user_namespaces == Some(0) {
        check.fault(
            "user.max_user_namespaces is 0, but each pod needs a user namespace",
            "run `sysctl -w user.max_user_namespaces=65536`, and remove the setting from /etc/sysctl.d",
        );
    }
    if facts.apparmor_limits {
        check.warn(
            "AppArmor prevents programs in pods from creating user namespaces, as browsers do for their sandbox",
            "if pods need user namespaces, run `echo kernel.apparmor_restrict_unprivileged_userns=0 >/etc/sysctl.d/70-userns.conf` and `sysctl --system`",
        );
    }
}

fn resolver(facts: &Facts, check: &mut Check) {
    if facts.resolvers.is_empty() {
        check.warn(
            "/etc/resolv.conf has no nameserver: pods cannot resolve external names, and registries work only by address",
            "run `echo nameserver ADDRESS >>/etc/resolv.conf`",
        );
    }
}

/// Whether there is a node on the machine, and whether it runs.
#[must_use]
pub fn installation(facts: &Facts) -> Finding {
    let (level, found, mend) = match (&facts.flock, &facts.node) {
        (_, Some(Err(error))) => (
            Level::Fault,
            format!("/etc/quelea/node.toml cannot be read: {}", error.to_string().trim()),
            "fix the file, then run `systemctl restart quelea`",
        ),
        (Some(flock), Some(Ok(node))) => {
            let node = node.name.as_deref().unwrap_or("a node");
            let found = format!("{node} of the flock {:?}", flock.name);
            if facts.active {
                (Level::Ok, found, "")
            } else {
                let found =
                    format!("the host is set up as {found}, but quelea.service is not running");
                (
                    Level::Warning,
                    found,
                    "check `journalctl -u quelea -n 20`, then run `systemctl enable --now quelea`",
                )
            }
        }
        (None, None) if !facts.has_state => (Level::Ok, "not installed".into(), ""),
        _ => (
            Level::Warning,
            "the installation is incomplete".into(),
            "repeat the install command, or uninstall with `quelea node rm HOST`",
        ),
    };
    Finding { check: "node", level, found, mend: mend.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FINE: &str = "\
clock_s=1000
arch=x86_64
kernel=6.12.6-amd64
first_process=systemd
cgroup=v2
controllers=cpuset cpu io memory pids
tun=yes
user_namespaces=60000
mtu=1500
resolver=10.0.0.1
keeps_time=yes
free_kib=9000000 /usr/bin
free_kib=9000000 /var/lib
";

    fn wrong(more: &str) -> Vec<Finding> {
        let facts = Facts::parse(&format!("{FINE}{more}"));
        let all = findings(&facts.read_during(1000..=1000));
        all.into_iter().filter(|finding| finding.level > Level::Ok).collect()
    }

    #[test]
    fn a_healthy_machine_has_one_finding_per_check() {
        let all = findings(&Facts::parse(FINE));
        let checks: compact::BTreeSet<&str> = all.iter().map(|found| found.check).collect();
        assert_eq!((all.len(), checks.len()), (9, 9));
        assert!(all.iter().all(|found| found.level == Level::Ok && found.mend.is_empty()));
        assert_eq!(wrong("apparmor=0\n"), []);
    }

    #[test]
    fn each_problem_comes_with_a_fix() {
        use Level::{Fault, Warning};

        let cases = [
            ("arch=i686\n", Fault, "32-bit"),
            ("arch=riscv64\n", Fault, "x86-64 and arm64"),
            (
                "arch=aarch64\nmodel=Raspberry Pi 4 Model B\ncontrollers=cpu io pids\n",
                Warning,
                "cmdline.txt",
            ),
            ("tun=no\n", Fault, "`modprobe tun`"),
            ("controllers=cpu io pids\n", Warning, "`cgroup_enable=memory`"),
            ("free_kib=204800 /var/lib\n", Fault, "free some space"),
            ("free_kib=204800 /var/lib\nservice=active\n", Warning, "journalctl --vacuum"),
            ("clock_s=4600\n", Fault, "timedatectl"),
            ("keeps_time=no\n", Warning, "systemd-timesyncd"),
            ("taken=UDP 7400 nginx\n", Fault, "UDP 7400 is taken by nginx"),
            ("mtu=1200\n", Fault, "mtu 1280"),
            ("user_namespaces=0\n", Fault, "user.max_user_namespaces=65536"),
            ("apparmor=1\n", Warning, "apparmor_restrict_unprivileged_userns=0"),
        ];
        for (more, level, words) in cases {
            let found = wrong(more);
            assert!(found.len() == 1 && found[0].level == level, "{more}: {found:?}");
            assert!(found[0].words().contains(words) && !found[0].mend.is_empty(), "{found:?}");
        }
        let no_server = FINE.replace("resolver=10.0.0.1\n", "");
        let found = findings(&Facts::parse(&no_server));
        assert!(found.iter().any(|found| found.found.contains("has no nameserver")));
    }

    #[test]
    fn a_slow_machine_is_not_refused_for_its_clock() {
        let clock = |local_s| findings(&Facts::parse(FINE).read_during(local_s)).pop().unwrap();
        for local_s in [1000..=1078, 922..=1000, 900..=1100] {
            assert_eq!(clock(local_s).level, Level::Ok);
        }
        assert!(clock(1061..=1139).found.contains("61 s behind"));
        assert!(clock(861..=939).found.contains("61 s ahead"));
    }

    #[test]
    fn reports_the_state_of_the_installation() {
        let flock = "flock={\"id\": \"11\", \"name\": \"lab\"}\nnode=name = \"n1\"\n";
        let report = |text: &str| {
            let found = installation(&Facts::parse(text));
            (found.level, found.words())
        };
        assert_eq!(report(""), (Level::Ok, "not installed".into()));
        let runs = report(&format!("{flock}service=active\n"));
        assert_eq!(runs, (Level::Ok, "n1 of the flock \"lab\"".into()));
        assert!(report(flock).1.contains("systemctl enable --now quelea"));
        assert!(report("state=images\n").1.contains("quelea node rm HOST"));
        assert_eq!(report("node=name = 7\n").0, Level::Fault);
    }
}
