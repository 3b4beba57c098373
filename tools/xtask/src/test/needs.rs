//! What the stages need of the host. It is checked and fetched before Quelea is compiled.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

use super::Tier;
use crate::bench::dashboard;
use crate::packages::{Plan, Requirement, backups, debian, helm, python};
use crate::qemu::{self, BUSYBOX};
use crate::{lint, release, run, serve, sudo};

const UNIT: &[Requirement] = &[
    ("ip", "iproute2"),
    ("nft", "nftables"),
    ("conntrack", "conntrack"),
    // Two ACME servers, and users' own certificates.
    ("pebble", "pebble"),
    ("caddy", "caddy"),
    ("openssl", "openssl"),
    // File systems that `initd`'s state disk tests must recognise or refuse.
    ("mkfs.ext4", "e2fsprogs"),
    ("mkfs.vfat", "dosfstools"),
    ("mkfs.xfs", "xfsprogs"),
    ("parted", "parted"),
    ("sfdisk", "fdisk"),
    ("losetup", "mount"),
    // Create and enter user and mount namespaces from outside.
    ("unshare", "util-linux"),
    ("nsenter", "util-linux"),
    // Oracles for the readers of `imagefs`.
    ("tar", "tar"),
    ("python3", "python3"),
    ("zstd", "zstd"),
    // Writes the package database that `sbom` reads.
    ("rpmbuild", "rpm"),
    // Oracles for the isolation and filters of `containers`. An absolute path is checked as a
    // file.
    ("crun", "crun"),
    ("runc", "runc"),
    ("cc", "gcc"),
    // Checks and scrapes the metrics.
    ("promtool", "prometheus"),
    ("curl", "curl"),
    ("jq", "jq"),
    ("pgrep", "procps"),
    // The workload of the comparison with podman.
    BUSYBOX,
    // Machines for `quelea up`. This SSH server's package starts no service.
    ("/lib/systemd/systemd", "systemd"),
    ("/lib/systemd/system/dbus.service", "dbus"),
    ("dbus-daemon", "dbus-daemon"),
    ("dropbear", "dropbear-bin"),
    ("sudo", "sudo"),
    ("ssh", "openssh-client"),
    // An SFTP repository for backups.
    ("/usr/lib/openssh/sftp-server", "openssh-sftp-server"),
    // A BMC, and its client.
    ("ipmi_sim", "openipmi"),
    ("ipmitool", "ipmitool"),
    // The tutorial's database.
    ("/usr/lib/postgresql", "postgresql"),
    ("/usr/share/zoneinfo/Etc", "tzdata"),
    ("/usr/include/seccomp.h", "libseccomp-dev"),
];

/// Real users of host access, and what the install script verifies a tarball with.
const FULL_UNIT: &[Requirement] = &[
    ("avahi-daemon", "avahi-daemon"),
    ("prometheus-node-exporter", "prometheus-node-exporter"),
    ("gpgv", "gpgv"),
    // Programs that create user namespaces.
    ("chromium", "chromium"),
    ("buildah", "buildah"),
    // They write the boot ISO.
    ("xorriso", "xorriso"),
    ("mformat", "mtools"),
    // The routers of racks.
    ("vtysh", "frr"),
    // The guide's clustered database.
    ("redis-check-rdb", "redis-tools"),
];

const SCRIPTS: &[Requirement] = &[
    ("ip", "iproute2"),
    ("nft", "nftables"),
    ("curl", "curl"),
    ("jq", "jq"),
    ("openssl", "openssl"),
    ("pgrep", "procps"),
    ("python3", "python3"),
    ("zstd", "zstd"),
];

/// The stages that start no node, and so run as any user.
const UNPRIVILEGED: [&str; 9] =
    ["fmt", "style", "lint", "links", "site", "deps", "clippy", "spec", "sim"];

fn packages(stage: &str, tier: Tier) -> Vec<Requirement<'static>> {
    match stage {
        "unit" if tier == Tier::Full => {
            [UNIT, FULL_UNIT, release::SIGNING_PROGRAMS, debian::needs()].concat()
        }
        "unit" => [UNIT, debian::needs()].concat(),
        "demo" | "drill" => vec![("ip", "iproute2")],
        "released" | "upgrade" => [SCRIPTS, debian::needs()].concat(),
        "lint" => lint::PROGRAMS.to_vec(),
        "qemu" => qemu::packages(tier),
        "stacks" => vec![("mmdebstrap", "mmdebstrap")],
        "dashboard" => [dashboard::PROGRAMS, &[BUSYBOX]].concat(),
        "serve" => [dashboard::PROGRAMS, serve::PROGRAMS].concat(),
        _ => Vec::new(),
    }
}

/// Reports all that the user has to provide, or else announces and fetches the rest.
pub(super) fn provide(stages: &[&str], tier: Tier) -> Result<()> {
    let any = |names: &[&str]| stages.iter().any(|stage| names.contains(stage));
    let is_full = tier == Tier::Full;
    let lacks_s3 =
        (any(&["dashboard"]) || is_full && any(&["unit", "qemu"])) && !backups::has_s3_server();
    let mut problems = Vec::new();
    if stages.iter().any(|stage| !UNPRIVILEGED.contains(stage)) {
        ensure!(
            sudo::is_root(),
            "these tests create namespaces and mounts, which needs root; run\n  {}\n\
             or run those that need no root with `cargo test`",
            sudo::advice()
        );
        problems.extend(host_problems());
    }
    if lacks_s3 && !run::is_there("micromamba") {
        problems.push("micromamba is not in PATH; the full tier needs it to fetch an S3 server");
    }
    if (any(&["upgrade"]) || is_full && any(&["qemu"]))
        && !succeeds(&["git", "cat-file", "-e", previous::BEFORE_INSTALLER])
    {
        problems.push("the clone lacks the commits of the releases; run `git fetch --unshallow`");
    }
    ensure!(problems.is_empty(), "this machine cannot run the tests:\n  {}", problems.join("\n  "));
    if any(&["lint", "dashboard", "serve"]) {
        lint::check_node()?;
    }

    let plan = Plan::new(&Vec::from_iter(stages.iter().flat_map(|stage| packages(stage, tier))));
    let lacks_restic = any(&["unit", "released", "upgrade"]) && !backups::has_restic();
    let has_guests = any(&["unit", "qemu", "budgets"]);
    let needs_python = any(&["serve"]) || is_full && any(&["unit"]);
    let needs_helm = is_full && any(&["unit"]);
    plan.announce();
    let downloads = [
        (any(&["unit"]), "sushy-tools from PyPI"),
        (needs_helm, "Helm from conda-forge"),
        (lacks_restic && !lacks_s3, "Debian 13's restic"),
        (lacks_s3, "restic and SeaweedFS from conda-forge"),
        (has_guests, "Debian 12's kernels and boot loaders"),
        (any(&["lint"]), "ESLint and TypeScript from npm"),
        (any(&["site"]), "mdBook from conda-forge"),
        (any(&["dashboard", "serve"]), "Playwright and axe from npm"),
        (needs_python, "Schemathesis and a generator of clients from PyPI"),
        (any(&["cross"]), "Zig from PyPI; rustup adds two targets, and apt-get gcc for arm64"),
    ];
    for (_, what) in downloads.iter().filter(|(is_needed, _)| *is_needed) {
        println!("fetching into target, unless it is there: {what}");
    }
    plan.carry_out()?;
    if lacks_s3 {
        backups::install_with_s3_server()?;
    } else if lacks_restic {
        backups::install_restic()?;
    }
    if needs_python {
        serve::python_tools()?;
    }
    if any(&["unit"]) {
        python::install_redfish_emulator()?;
    }
    if needs_helm {
        helm::install()?;
    }
    if has_guests { debian::prepare_for_guests() } else { Ok(()) }
}

fn succeeds(argv: &[&str]) -> bool {
    run::output(Command::new(argv[0]).args(&argv[1..]).current_dir(run::root())).is_ok()
}

fn host_problems() -> Vec<&'static str> {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    let release = read("/proc/sys/kernel/osrelease");
    let kernel = Vec::from_iter(release.split('.').map_while(|part| part.parse::<u32>().ok()));
    let checks = [
        (kernel >= vec![6, 1], "the kernel is older than Linux 6.1"),
        (run::is_there("apt-get"), "apt-get is missing; use Debian or Ubuntu"),
        (
            succeeds(&["unshare", "--mount", "--net", "--pid", "--fork", "true"]),
            "namespaces cannot be created; a container has to be privileged",
        ),
        (
            succeeds(&["unshare", "--user", "true"]),
            "user namespaces cannot be created; leave the chroot, or raise user.max_user_namespaces",
        ),
        (Path::new("/dev/net/tun").exists(), "/dev/net/tun is missing; run `modprobe tun`"),
        (read("/proc/mounts").contains(" cgroup2 "), "cgroup v2 is not mounted"),
    ];
    checks.into_iter().filter(|(holds, _)| !holds).map(|(_, problem)| problem).collect()
}
