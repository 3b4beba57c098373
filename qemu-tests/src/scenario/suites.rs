//! The test programs of other crates, run on a kernel with everything: real cgroups, real limits,
//! nothing else running.

use std::{
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use images::cpio::Archive;

use super::{Outcome, passed};
use crate::{Cluster, Env, cluster::Builder, disk::Disk, env::GUEST, figures::Figure};

/// How long one module of tests may take on an idle machine.
const SUITE_MS: u64 = 240_000;

/// Where the programs are in the guest: a clone may lie below a directory that it covers.
pub(super) const SUITE: &str = "usr/lib/suite";

/// The name of the integration test binary of `containers`.
const TESTS: &str = "it";

/// Its modules, and which of their tests run; all when none is named. Each module gets a process of
/// its own, because some count descriptors or change resource limits.
pub(super) const SUITES: &[(&str, &[&str])] = &[
    ("escape", &[]),
    ("hostile", &[]),
    ("limits", &[]),
    ("leaks", &[]),
    // What would fill the node.
    ("bad", &["a_flood", "a_full"]),
    ("pod", &["a_fork_bomb"]),
];

/// The tests' environment: they are alone on the machine, repeat less because emulation is slow,
/// may write to a disk, and have three spare 2 MiB pages.
pub(super) const ARGS: &str =
    "QUELEA_ALONE=1 QUELEA_TEST_PERCENT=16 QUELEA_TEST_DISK=/dev/vda hugepages=7";

/// A program without debug information, because emulated machines have little memory.
fn stripped(path: &Path) -> Result<Vec<u8>> {
    let out = std::env::temp_dir().join(format!("quelea-stripped-{}", std::process::id()));
    let done = Command::new("strip").arg("-o").args([&out, path]).status();
    let bytes = if done.is_ok_and(|status| status.success()) {
        std::fs::read(&out)
    } else {
        std::fs::read(path)
    };
    let _ = std::fs::remove_file(&out);
    bytes.with_context(|| format!("read {}", path.display()))
}

/// Adds the integration test binary of `containers` and the programs that it starts. Profile,
/// features and compiler are those of `cargo xtask test`, so that its build is reused.
fn build(files: &mut Archive) -> Result<()> {
    let mut command = crate::env::cargo();
    command.args(["test", "--quiet", "--no-run", "--message-format=json", "--workspace"]);
    command.args(["--test", TESTS]);
    command.envs(std::env::var_os("QUELEA_TEST_WRAPPER").map(|it| ("RUSTC_WORKSPACE_WRAPPER", it)));
    let out = command.output().context("start cargo")?;
    ensure!(out.status.success(), "cargo test: {}", String::from_utf8_lossy(&out.stderr));
    let mut has_tests = false;
    for line in String::from_utf8_lossy(&out.stdout).lines() {
        let Ok(message) = serde_json::from_str::<serde_json::Value>(line) else { continue };
        let Some(path) = message["executable"].as_str() else { continue };
        if !message["manifest_path"].as_str().is_some_and(|p| p.ends_with("containers/Cargo.toml"))
        {
            continue;
        }
        let name = message["target"]["name"].as_str().context("target")?;
        has_tests |= name == TESTS;
        files.file(&format!("{SUITE}/{name}"), 0o755, stripped(Path::new(path))?)?;
    }
    ensure!(has_tests, "cargo did not build the tests of containers");
    Ok(())
}

/// The tests of `containers`: every way out of a container, leaks, limits. Here nothing of them may
/// be skipped.
pub(super) fn escape_suite_real_cgroups(env: &Env, test: &str) -> Result<Outcome> {
    let mut files = Archive::new();
    build(&mut files)?;
    files.symlink("usr/bin/ip", &format!("/{GUEST}"))?;
    let builder = Cluster::builder(env, test).memory_mib(384).args(ARGS).extra(files);
    run(env, builder, SUITES)
}

/// Boots a machine that has the test programs in [`SUITE`], and runs these modules.
pub(super) fn run(env: &Env, builder: Builder<'_>, suites: &[(&str, &[&str])]) -> Result<Outcome> {
    // Two processors, for those that may use one only.
    let mut cluster = builder.qemu(&["-smp", "2"]).disk(&Disk::virtio(16)).start()?;
    cluster.network_up()?;
    let mut ctl = cluster.vms[0].ctl()?;
    let (mut count, mut times) = (0, Vec::new());
    for (name, tests) in suites {
        let path = format!("/{SUITE}/{TESTS}");
        let starts = if tests.is_empty() { &[""] } else { *tests };
        let filters = Vec::from_iter(starts.iter().map(|start| format!("{name}::{start}")));
        let mut argv = vec![path.as_str(), "--test-threads=1", "--nocapture"];
        argv.extend(filters.iter().map(String::as_str));
        let begun = Instant::now();
        let answer = ctl.exec_for(&argv, SUITE_MS)?;
        times.push((name, begun.elapsed()));
        let text = format!("{}{}", answer.out, answer.err);
        if answer.code != 0 {
            bail!("{name} ended with {}:\n{text}", answer.code);
        }
        if let Some(line) = text.lines().find(|line| line.contains("SKIP")) {
            bail!("{name} skipped a test on a kernel that has everything: {line}");
        }
        std::fs::write(cluster.dir.join(format!("{name}.log")), &text)?;
        let result = text.lines().find(|line| line.starts_with("test result: ok. "));
        let passed = result.and_then(|line| line.split(' ').nth(3)?.parse::<u32>().ok());
        let passed = passed.with_context(|| format!("{name}: no result in {text}"))?;
        ensure!(passed as usize >= tests.len().max(1), "{name}: {passed} tests of {tests:?}");
        count += passed;
    }
    let longest =
        times.iter().max_by_key(|(_, took)| *took).map_or(Duration::ZERO, |(_, took)| *took);
    for (name, took) in &times {
        eprintln!("     {name}: {:.1} s", took.as_secs_f64());
    }
    // These figures have no goals; they show which tests ran and which are slow.
    let ran =
        Figure::lower("qemu_suites", "container_tests_passed", f64::from(count), "tests", None);
    let slowest = Figure::lower("qemu_suites", "slowest_s", longest.as_secs_f64(), "s", None);
    Ok(passed(env, cluster, vec![Figure { better: "higher", ..ran }, slowest]))
}
