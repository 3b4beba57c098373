//! `cargo xtask qemu`: the tests that need a kernel of their own.

use std::process::Command;

use anyhow::Result;
use clap::Args;

use crate::run;

mod arm64;

/// Required programs and files, each with its Debian package.
pub(crate) const PACKAGES: &[(&str, &str)] = &[
    ("qemu-system-x86_64", "qemu-system-x86"),
    ("dpkg-deb", "dpkg"),
    ("mkfs.ext4", "e2fsprogs"),
    // The server and the workload of `nfs_volume_is_shared`.
    ("ganesha.nfsd", "nfs-ganesha"),
    ("/usr/lib/x86_64-linux-gnu/ganesha/libfsalvfs.so", "nfs-ganesha-vfs"),
    ("busybox", "busybox-static"),
    ("ip", "iproute2"),
    // The router and the client of the `server_*` and `install_*` scenarios.
    ("dnsmasq", "dnsmasq-base"),
    ("curl", "curl"),
    // Firmware for network boot.
    ("/usr/share/OVMF/OVMF_CODE_4M.fd", "ovmf"),
    ("/usr/lib/ipxe/qemu/efi-virtio.rom", "ipxe-qemu"),
];

/// Options of `cargo xtask qemu`.
#[derive(Args, Default)]
pub(crate) struct Options {
    /// Scenarios to run, a prefix is enough; all of them (over an hour) when none is named
    pub(crate) names: Vec<String>,
    /// Run the short set, about 8 minutes
    #[arg(long, conflicts_with = "names")]
    smoke: bool,
    /// Run only these steps of shared_volumes_outlive_faults or of debian_servers (upgrades,
    /// reboots, faults, mtus, docker, removal)
    #[arg(long, value_name = "STEP", value_delimiter = ',')]
    only: Vec<String>,
    /// List the scenarios and what each proves
    #[arg(long)]
    list: bool,
    /// Cargo profile of the guests' binaries: `fast` builds in a tenth of the time
    #[arg(long, default_value = "release")]
    profile: String,
    /// Print only figures on stdout, as JSON lines
    #[arg(long)]
    json: bool,
    /// Keep serial logs and captures of scenarios that pass, too
    #[arg(long)]
    keep: bool,
    /// Use Debian 12's kernel, the oldest supported one
    #[arg(long)]
    oldest: bool,
    /// Seed for simulated packet loss
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Where Debian's kernel packages are kept [default: target/kernels]
    #[arg(long)]
    cache: Option<std::path::PathBuf>,
    /// Inject faults for at least this long, in replicated_database_outlives_faults
    #[arg(long)]
    minutes: Option<u64>,
}

/// Options of `cargo xtask chaos`.
#[derive(Args)]
pub(crate) struct Chaos {
    /// How long to inject faults; 15 minutes cover every kind
    #[arg(long, default_value_t = 30)]
    minutes: u64,
    /// Decides the order of the faults, their machines and their durations
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Inject only these faults, such as power_cut or disk_full
    #[arg(long, value_name = "FAULT", value_delimiter = ',')]
    only: Vec<String>,
}

/// Prints the figures, and writes the timeline to target/chaos-SEED.svg.
pub(crate) fn chaos(Chaos { minutes, seed, only }: Chaos) -> Result<()> {
    qemu(&Options {
        names: vec!["debian_chaos".into()],
        profile: "release".into(),
        json: true,
        minutes: Some(minutes),
        seed,
        only,
        ..Options::default()
    })
}

const SMOKE_PROFILE: &str = "fast";

/// One build for the host's and the guests' programs, so that they share their dependencies.
fn build(profile: &str) -> Command {
    let mut build = run::cargo(&["build", "--quiet", "--locked", "--profile", profile]);
    build.args(["-p", "quelead", "-p", "quelea", "-p", "hello", "-p", "qemu-tests"]);
    build
}

/// Builds the smoke set's programs. Errors are left to [`smoke`], which repeats the build.
pub(crate) fn build_ahead() {
    let _ = run::at_idle_priority(&build(SMOKE_PROFILE)).output();
}

/// Runs the smoke set as CI does.
pub(crate) fn smoke() -> Result<()> {
    qemu(&Options { smoke: true, profile: SMOKE_PROFILE.into(), seed: 1, ..Options::default() })
}

/// Runs one scenario.
pub(crate) fn scenario(name: &str, profile: &str) -> Result<()> {
    qemu(&Options {
        names: vec![name.into()],
        profile: profile.into(),
        seed: 1,
        ..Options::default()
    })
}

/// Builds what is needed and runs the scenarios.
pub(crate) fn qemu(options: &Options) -> Result<()> {
    let mut command = match options.profile.as_str() {
        "release" => run::cargo(&["run", "--quiet", "--locked", "-p", "qemu-tests", "--"]),
        profile => Command::new(run::built(&mut build(profile))?.dir.join("qemu-tests")),
    };
    command.current_dir(run::root()).args(&options.names);
    for (wanted, flag) in [
        (options.smoke, "--smoke"),
        (options.list, "--list"),
        (options.json, "--json"),
        (options.keep, "--keep"),
        (options.oldest, "--oldest"),
    ] {
        command.args(wanted.then_some(flag));
    }
    command.args(options.only.iter().flat_map(|step| ["--only", step]));
    command.args(options.minutes.map(|minutes| format!("--minutes={minutes}")));
    if options.list {
        return run::check(&mut command);
    }
    run::install(PACKAGES)?;
    if !options.smoke {
        // For `database_outlives_power`.
        run::install(&[("/usr/share/postgresql", "postgresql"), ("ldd", "libc-bin")])?;
        // For `pxe_own_dhcp_serves_https`.
        run::install(&[("openssl", "openssl")])?;
        // For `install_*` and `server_rack_by_lldp`.
        run::install(&[
            ("sbsign", "sbsigntool"),
            ("sfdisk", "fdisk"),
            ("ssh", "openssh-client"),
            ("/usr/lib/x86_64-linux-gnu/libnetsnmp.so.40", "libsnmp40"),
            ("/usr/lib/x86_64-linux-gnu/libevent-2.1.so.7", "libevent-2.1-7"),
        ])?;
        // For `backup_of_nfs_volume`.
        crate::test::install_backup_programs()?;
        // For `smb_volume_is_shared` and `rbd_volume_is_fenced`.
        run::install(&[
            ("smbd", "samba"),
            ("ceph-mon", "ceph-mon"),
            ("ceph-osd", "ceph-osd"),
            ("rbd", "ceph-common"),
        ])?;
        // For the `debian_*` scenarios.
        run::install(&[
            ("mmdebstrap", "mmdebstrap"),
            ("ssh", "openssh-client"),
            ("redis-check-rdb", "redis-tools"),
        ])?;
    }
    let is_arm64 = |name: &String| name.starts_with("arm64") || "arm64".starts_with(name.as_str());
    if options.names.iter().any(is_arm64) || (options.names.is_empty() && !options.smoke) {
        command.arg("--arm64").arg(arm64::programs(&options.profile)?);
    }
    command.args(["--profile", &options.profile, "--seed", &options.seed.to_string()]);
    // Shared with `cargo xtask image`; CI keeps it between runs.
    let cache = options.cache.clone().unwrap_or_else(|| run::root().join("target/kernels"));
    command.arg("--cache").arg(cache);
    if options.profile == "release" {
        let built = run::build_release()?;
        for name in ["quelead", "quelea", "hello"] {
            command.arg(format!("--{name}")).arg(built.dir.join(name));
        }
    }
    run::check(&mut command)
}
