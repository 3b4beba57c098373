//! `cargo xtask qemu`: the tests that need a kernel of their own.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result};
use clap::Args;

use crate::cross::Platform;
use crate::packages::{self, Requirement, backups, debian};
use crate::run::{self, BuildCache};
use crate::test::Tier;

mod arm64;
mod stage;

pub(crate) use self::stage::stage;

/// Found by its documentation, because the package `busybox` has a program of the same name.
pub(crate) const BUSYBOX: Requirement = ("/usr/share/doc/busybox-static", "busybox-static");

/// What the short set needs.
const PACKAGES: &[Requirement] = &[
    ("qemu-system-x86_64", "qemu-system-x86"),
    // Debian 12 and 13 have its ROMs in different places.
    ("/usr/share/doc/ipxe-qemu", "ipxe-qemu"),
    ("mkfs.ext4", "e2fsprogs"),
    BUSYBOX,
    ("ip", "iproute2"),
];

const MORE_PACKAGES: &[Requirement] = &[
    // For disks with a volatile cache.
    ("nbdkit", "nbdkit"),
    // For `node_without_a_shell`.
    ("tcpdump", "tcpdump"),
    ("python3", "python3"),
    // For `nfs_*`, `smb_*` and `rbd_*`.
    ("ganesha.nfsd", "nfs-ganesha"),
    ("/usr/lib/x86_64-linux-gnu/ganesha/libfsalvfs.so", "nfs-ganesha-vfs"),
    ("smbd", "samba"),
    ("ceph-mon", "ceph-mon"),
    ("ceph-osd", "ceph-osd"),
    ("rbd", "ceph-common"),
    ("pgrep", "procps"),
    // For `iscsi_*`, `gluster_*` and `encrypted_*`.
    ("tgtd", "tgt"),
    ("glusterd", "glusterfs-server"),
    ("/usr/lib/x86_64-linux-gnu/ganesha/libfsalgluster.so", "nfs-ganesha-gluster"),
    ("swtpm", "swtpm"),
    ("tpm2", "tpm2-tools"),
    ("cryptsetup", "cryptsetup-bin"),
    // For the scenarios with a database.
    ("/usr/lib/postgresql", "postgresql"),
    ("/usr/share/zoneinfo/Etc", "tzdata"),
    // For `pxe_*`, `install_*` and `server_*`.
    ("curl", "curl"),
    ("/usr/share/OVMF/OVMF_CODE_4M.fd", "ovmf"),
    ("dnsmasq", "dnsmasq-base"),
    ("openssl", "openssl"),
    ("sbsign", "sbsigntool"),
    ("sfdisk", "fdisk"),
    ("xorriso", "xorriso"),
    ("mformat", "mtools"),
    ("make", "make"),
    ("ssh", "openssh-client"),
    ("/usr/lib/x86_64-linux-gnu/libnetsnmp.so.40", "libsnmp40"),
    ("/usr/lib/x86_64-linux-gnu/libevent-2.1.so.7", "libevent-2.1-7"),
    // For `debian_*` and `guide_*`.
    ("mmdebstrap", "mmdebstrap"),
    ("ipmi_sim", "openipmi"),
    ("ipmitool", "ipmitool"),
    ("redis-check-rdb", "redis-tools"),
    ("jq", "jq"),
    ("gpg", "gpg"),
    ("gpg-agent", "gpg-agent"),
    ("apt-ftparchive", "apt-utils"),
];

pub(crate) fn packages(tier: Tier) -> Vec<Requirement<'static>> {
    match tier {
        Tier::Default => [PACKAGES, debian::needs()].concat(),
        Tier::Full => [PACKAGES, debian::needs(), MORE_PACKAGES, arm64::PACKAGES].concat(),
    }
}

/// Options of `cargo xtask qemu`.
#[derive(Args, Default)]
pub(crate) struct Options {
    /// Scenarios to run, a prefix is enough; those of the full tier (hours) if none is named
    pub(crate) names: Vec<String>,
    /// Run the short set of `cargo xtask test`
    #[arg(long, conflicts_with = "names")]
    smoke: bool,
    /// Run only these steps of shared_volumes_* or of debian_servers (upgrades,
    /// reboots, faults, mtus, docker, removal), or these kinds of volume_operations
    #[arg(long, value_name = "STEP", value_delimiter = ',')]
    only: Vec<String>,
    /// List the scenarios and what each proves
    #[arg(long)]
    list: bool,
    /// Cargo profile of the guests' binaries: `fast` builds in a tenth of the time, and `dev` takes
    /// those of the unit tests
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
    cache: Option<PathBuf>,
    /// Inject faults for at least this long, in replicated_database_outlives_faults
    #[arg(long)]
    minutes: Option<u64>,
}

impl Options {
    /// Whether a scenario with this prefix will run. None of the short set has such a prefix.
    fn selects(&self, prefix: &str) -> bool {
        let overlaps =
            |name: &String| name.starts_with(prefix) || prefix.starts_with(name.as_str());
        self.names.iter().any(overlaps) || (self.names.is_empty() && !self.smoke)
    }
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

/// One build for the host's and the guests' programs, so that they share their dependencies.
fn build(profile: &str) -> Command {
    let mut build = run::cargo(&["build", "--quiet", "--locked", "--profile", profile]);
    build.args(["-p", "quelead", "-p", "quelea", "-p", "hello", "-p", "qemu-tests"]);
    build.args(["-p", "quelea-guest"]);
    build
}

/// Copies the programs of the tests' build without their symbols, which guests would have to load.
fn unoptimised_programs() -> Result<PathBuf> {
    static MADE: BuildCache = BuildCache::new();
    MADE.once(|| {
        let built = &run::build_tests()?.dir;
        let dir = built.join("stripped");
        std::fs::create_dir_all(&dir)?;
        for name in ["quelead", "quelea", "hello", "quelea-guest"] {
            run::check(Command::new("strip").arg("-o").arg(dir.join(name)).arg(built.join(name)))?;
        }
        Ok(dir)
    })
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

/// Fetches and builds what is needed, and runs the scenarios.
pub(crate) fn qemu(options: &Options) -> Result<()> {
    if !options.list {
        run::install(&[PACKAGES, if options.smoke { &[] } else { MORE_PACKAGES }].concat())?;
        debian::prepare_for_guests()?;
        let with_s3 = ["backup_of", "volume_operations", "wrong_clock_destroys_nothing"];
        if with_s3.into_iter().any(|name| options.selects(name)) {
            backups::install_with_s3_server()?;
        } else if options.selects("debian_backup") {
            backups::install_restic()?;
        }
    }
    run::check(&mut harness(options)?)
}

/// Unoptimised, the harness takes CPU time from the machines when it packs images or reads disks.
fn optimised_harness() -> Result<PathBuf> {
    static MADE: BuildCache = BuildCache::new();
    MADE.once(|| {
        let mut programs = run::executables(build("fast").args(["--bin", "qemu-tests"]))?;
        programs.pop().context("cargo built no qemu-tests")
    })
}

fn minimal_agent() -> Result<PathBuf> {
    static MADE: BuildCache = BuildCache::new();
    MADE.once(|| run::build_minimal(Platform::HOST, "release", &[]))
}

/// Builds the programs, and returns the command that runs the scenarios.
fn harness(options: &Options) -> Result<Command> {
    let optimised = match options.profile.as_str() {
        "release" | "dev" => None,
        profile => Some(run::built(&mut build(profile))?.dir),
    };
    let mut command = match &optimised {
        Some(dir) => Command::new(dir.join("qemu-tests")),
        None if options.profile == "dev" => {
            Command::new(run::build_tests()?.dir.join("qemu-tests"))
        }
        None if options.list => {
            run::cargo(&["run", "--quiet", "--locked", "-p", "qemu-tests", "--"])
        }
        None => Command::new(optimised_harness()?),
    };
    packages::expose(&mut command).env("QUELEA_TEST_WRAPPER", run::test_wrapper());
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
        return Ok(command);
    }
    command.arg("--built").arg(match optimised {
        Some(dir) => dir,
        None if options.profile == "dev" => unoptimised_programs()?,
        None => run::build_release_with_guest()?,
    });
    if options.selects("arm64") {
        command.arg("--arm64").arg(arm64::programs(&options.profile)?);
    }
    command.args(["--profile", &options.profile, "--seed", &options.seed.to_string()]);
    // Shared with `cargo xtask image`; CI keeps it between runs.
    let cache = options.cache.clone().unwrap_or_else(|| run::root().join("target/kernels"));
    command.arg("--cache").arg(cache);
    if options.profile == "release" && options.selects("minimal") {
        command.arg("--minimal").arg(minimal_agent()?);
    }
    Ok(command)
}
