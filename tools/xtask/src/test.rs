//! `cargo xtask test`: runs the CI stages and prints a summary.

use std::env;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::thread::{self, JoinHandle};
use std::time::Instant;

use anyhow::{Result, anyhow, bail, ensure};

use crate::bench::dashboard;
use crate::{check, nextest, qemu, run};

/// A full run builds everything once, and what makes the next build quicker slows this one.
const INCREMENTAL: &str = "CARGO_INCREMENTAL";

/// What the tests run, each with its Debian package.
const PROGRAMS: &[(&str, &str)] = &[
    ("ip", "iproute2"),
    ("nft", "nftables"),
    // An ACME server, and users' own certificates.
    ("pebble", "pebble"),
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
    // Used by the scripts that test the released interface.
    ("curl", "curl"),
    ("jq", "jq"),
    ("pgrep", "procps"),
    // The workload of the comparison with podman.
    ("busybox", "busybox-static"),
    // Machines for `quelea up`. This SSH server's package starts no service.
    ("/lib/systemd/systemd", "systemd"),
    ("/lib/systemd/system/dbus.service", "dbus"),
    ("dropbear", "dropbear-bin"),
    ("sudo", "sudo"),
    ("ssh", "openssh-client"),
    // An SFTP repository for backups.
    ("/usr/lib/openssh/sftp-server", "openssh-sftp-server"),
    // Builds the image of the stage `stacks`.
    ("mmdebstrap", "mmdebstrap"),
    // The tutorial's database.
    ("/usr/lib/postgresql", "postgresql"),
    ("/usr/include/seccomp.h", "libseccomp-dev"),
];

/// These stages need only cargo, so they run while apt does.
const STATIC_STAGES: [&str; 4] = ["fmt", "style", "deps", "clippy"];

struct Stage {
    name: &'static str,
    what: &'static str,
    run: fn() -> Result<()>,
}

const STAGES: &[Stage] = &[
    Stage { name: "fmt", what: "the code is formatted", run: check::fmt },
    Stage { name: "style", what: "the naming and size rules hold", run: crate::style::check },
    Stage {
        name: "deps",
        what: "the folders form layers; licences and sources of shipped crates",
        run: crate::deps::check,
    },
    Stage { name: "clippy", what: "the code and its tests build without warnings", run: clippy },
    Stage { name: "unit", what: "all tests, including those that need root", run: unit },
    Stage { name: "spec", what: "the commands of SPECIFICATION.md exist", run: crate::spec::stage },
    Stage { name: "demo", what: "the demo, with its checks", run: demo },
    Stage { name: "stacks", what: "an etcd cluster from its manifest", run: crate::stacks::stage },
    Stage { name: "dashboard", what: "the page in a browser", run: dashboard::stage },
    Stage {
        name: "released",
        what: "the releases' stored data and scripts work; an upgrade restarts no pod",
        run: crate::released::stage,
    },
    Stage { name: "qemu", what: "the smoke tests on QEMU machines", run: qemu::smoke },
    Stage {
        name: "cross",
        what: "arm64 and macOS builds have no warnings",
        run: crate::cross::check,
    },
    Stage { name: "sim", what: "whole clusters on virtual time, from fixed seeds", run: sim },
];

/// Lists the stages.
pub(crate) fn list() {
    for stage in STAGES {
        println!("{:8} {}", stage.name, stage.what);
    }
}

pub(crate) fn check_names(wanted: &[String]) -> Result<()> {
    if let Some(unknown) = wanted.iter().find(|name| !STAGES.iter().any(|s| s.name == *name)) {
        bail!("no stage {unknown:?}; see `cargo xtask test --list`");
    }
    Ok(())
}

/// Runs the stages named, or all.
pub(crate) fn test(wanted: &[String]) -> Result<()> {
    check_names(wanted)?;
    if wanted.is_empty() && env::var_os(INCREMENTAL).is_none() {
        // Through the environment the setting also reaches the builds that tests start.
        return Err(Command::new(env::current_exe()?)
            .arg("test")
            .env(INCREMENTAL, "0")
            .exec()
            .into());
    }
    let began = Instant::now();
    let is_wanted = |name: &str| wanted.is_empty() || wanted.iter().any(|wanted| wanted == name);
    let needs_programs = |stage: &Stage| !STATIC_STAGES.contains(&stage.name);
    let mut programs = PROGRAMS.to_vec();
    programs.retain(|_| STAGES.iter().any(|stage| is_wanted(stage.name) && needs_programs(stage)));
    for (stage, more) in [("dashboard", dashboard::PROGRAMS), ("qemu", qemu::PACKAGES)] {
        programs.extend(more.iter().filter(|_| is_wanted(stage)));
    }
    let mut installation = Some(thread::spawn(move || run::install(&programs)));
    let (mut passed, mut failed) = (0, 0);
    let mut lines = Vec::new();
    let mut background = None;
    for stage in STAGES.iter().filter(|stage| is_wanted(stage.name)) {
        installation.take_if(|_| needs_programs(stage)).map_or(Ok(()), join)?;
        // From here on the stages often wait. `qemu` waits for its build at cargo's lock.
        if stage.name == "unit" && is_wanted("qemu") && is_wanted("sim") {
            background = Some(thread::spawn(|| {
                qemu::build_ahead();
                simulate()
            }));
        }
        println!("\n==== {}: {}", stage.name, stage.what);
        let start = Instant::now();
        let result = background.take_if(|_| stage.name == "sim").map_or_else(stage.run, finish);
        let word = match result {
            Ok(()) => {
                passed += 1;
                "passed"
            }
            Err(error) => {
                failed += 1;
                println!("{error:#}");
                "FAILED"
            }
        };
        lines.push(format!("{:8} {:7.1} s  {word}", stage.name, start.elapsed().as_secs_f64()));
    }
    installation.map_or(Ok(()), join)?;
    println!("\n{}", lines.join("\n"));
    println!(
        "{passed} passed, {failed} failed in {:.1} minutes",
        began.elapsed().as_secs_f64() / 60.0
    );
    if failed > 0 {
        bail!("{failed} stages failed");
    }
    Ok(())
}

fn clippy() -> Result<()> {
    let warnings = run::build_tests()?;
    ensure!(warnings == 0, "clippy has warnings; they are printed above");
    Ok(())
}

/// Installs restic and an S3 server for the tests of backups. Debian's restic is too old.
pub(crate) fn install_backup_programs() -> Result<()> {
    let prefix = run::root().join("target/backup-programs");
    if ["restic", "weed"].iter().all(|program| prefix.join("bin").join(program).exists()) {
        return Ok(());
    }
    ensure!(run::is_there("micromamba"), "install micromamba: it fetches restic and SeaweedFS");
    println!("installing restic and SeaweedFS in {}", prefix.display());
    let mut install = Command::new("micromamba");
    install.args(["create", "--yes", "--quiet", "-c", "conda-forge", "restic=0.18", "seaweedfs=4"]);
    run::check(install.arg("-p").arg(prefix))
}

fn unit() -> Result<()> {
    install_backup_programs()?;
    run::build_tests()?;
    let mut nextest = nextest::command(&["run", "--workspace"])?;
    // A skipped test fails, except for the reasons that `initd/skip` lists.
    run::check(run::with_lints(&mut nextest).env("QUELEA_NO_SKIP", "1"))
}

/// The simulator's output and result.
type Simulation = (String, Result<()>);

fn simulate() -> Result<Simulation> {
    let mut log = String::new();
    let result = crate::sim::sets(&mut log);
    Ok((log, result))
}

fn finish(simulation: JoinHandle<Result<Simulation>>) -> Result<()> {
    let (log, result) = join(simulation)?;
    print!("{log}");
    result
}

fn join<T>(thread: JoinHandle<Result<T>>) -> Result<T> {
    thread.join().map_err(|_| anyhow!("a thread of the tests panicked"))?
}

fn sim() -> Result<()> {
    finish(thread::spawn(simulate))
}

fn demo() -> Result<()> {
    crate::demo::demo(false, true)
}
