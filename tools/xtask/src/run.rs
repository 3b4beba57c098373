//! Runs programs: cargo and our own binaries.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Instant;

use anyhow::{Context as _, Result, bail};
use serde::Deserialize;
pub(crate) use testkit::output;

use crate::cross::Platform;
use crate::packages;
pub(crate) use crate::packages::install;

pub(crate) mod images;

/// The root of the clone.
pub(crate) fn root() -> PathBuf {
    // The manifest is in tools/xtask, two levels down.
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR"));
    manifest.ancestors().nth(2).unwrap_or(manifest).to_owned()
}

/// Returns a command for the `cargo` that started this process.
pub(crate) fn cargo(args: &[&str]) -> Command {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    command.args(args).current_dir(root());
    previous::forget_package(&mut command);
    command
}

/// Runs a program with its output visible.
pub(crate) fn check(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("cannot run {command:?}"))?;
    if !status.success() {
        bail!("{command:?} failed: {status}");
    }
    Ok(())
}

/// The clone's own text files by their paths, without ignored and vendored ones.
pub(crate) fn text_files() -> Result<BTreeMap<String, String>> {
    let listing = ["ls-files", "-z", "--cached", "--others", "--exclude-standard"];
    let names = output(Command::new("git").args(listing).current_dir(root()))?;
    let ours = names.split_terminator('\0').filter(|name| !name.contains("/vendor/"));
    let read = |name: &str| Some((name.into(), std::fs::read_to_string(root().join(name)).ok()?));
    Ok(ours.filter_map(read).collect())
}

/// The directory of the built binaries.
pub(crate) struct Binaries {
    pub(crate) dir: PathBuf,
}

impl Binaries {
    /// Returns the path of `quelea`.
    pub(crate) fn quelea(&self) -> PathBuf {
        self.dir.join("quelea")
    }
}

/// A line of cargo's JSON output.
#[derive(Deserialize)]
struct Message {
    executable: Option<PathBuf>,
    message: Option<Diagnostic>,
    manifest_path: Option<PathBuf>,
    #[serde(default)]
    target: serde_json::Value,
    #[serde(default)]
    profile: serde_json::Value,
}

impl Message {
    fn into_suite(self) -> Option<Suite> {
        let program = self.executable.filter(|_| self.profile["test"] == true)?;
        let kind = &self.target["kind"][0];
        let target = if kind == "test" { &self.target["name"] } else { kind };
        Some(Suite { manifest: self.manifest_path?, target: target.as_str()?.into(), program })
    }
}

#[derive(Deserialize)]
struct Diagnostic {
    level: String,
}

/// Flags added to those of `.cargo/config.toml` for release builds, to save space. Unwind
/// tables are dropped, because these builds abort on panic (tests do unwind). Relocations are
/// packed, which needs glibc 2.36. The linker keeps the symbols, for [`split_symbols`].
fn small() -> String {
    let script = root().join("tools/xtask/src/no-unwind.ld");
    // Panic messages contain source paths; removing the builder's directories saves 40 kB.
    let sources = std::fs::read_dir(
        Path::new(option_env!("CARGO_HOME").unwrap_or_default()).join("registry/src"),
    )
    .into_iter()
    .flatten()
    .flatten();
    let remap = String::from_iter(
        sources.map(|dir| format!("'--remap-path-prefix={}=',", dir.path().display())),
    );
    format!(
        r#"target.'cfg(target_os="linux")'.rustflags=[{remap}"-Cstrip=debuginfo","-Clink-arg=-Wl,-T,{},--no-eh-frame-hdr,--icf=all,-z,pack-relative-relocs"]"#,
        script.display()
    )
}

/// Builds the release binaries, prints their sizes and returns their directory.
pub(crate) fn build() -> Result<Binaries> {
    build_for(Platform::HOST, "release")
}

fn is_small(profile: &str) -> bool {
    matches!(profile, "release" | "minimal")
}

/// The symbol file of a program.
pub(crate) fn symbol_file(program: &Path) -> PathBuf {
    program.with_added_extension("debug")
}

/// Moves the symbols of a Linux program into its symbol file. Every call of cargo puts the
/// unstripped program back, so this comes after the last one.
fn split_symbols(platform: Platform, program: &Path) -> Result<()> {
    let objcopy = match platform == Platform::HOST {
        true => "objcopy".to_owned(),
        false => format!("{}-objcopy", platform.triple().replace("unknown-", "")),
    };
    let copy = |option, to: &Path| check(Command::new(&objcopy).arg(option).arg(program).arg(to));
    copy("--only-keep-debug", &symbol_file(program))?;
    // The program is a hard link into cargo's cache, which has to keep the symbols.
    let stripped = program.with_added_extension("stripped");
    copy("--strip-all", &stripped)?;
    Ok(std::fs::rename(stripped, program)?)
}

fn build_command(platform: Platform, profile: &str) -> Result<Command> {
    build_packages(platform, profile, platform.packages())
}

fn build_packages(platform: Platform, profile: &str, packages: &[&str]) -> Result<Command> {
    let mut build = platform.cargo("build")?;
    build.args(["--profile", profile, "--locked"]);
    build.args(packages.iter().flat_map(|package| ["-p", package]));
    if is_small(profile) {
        // chitchat turns on zstd's formats from before 1.0, which nothing sends.
        build.args(["--config", &small(), "--config", "env.CFLAGS='-UZSTD_LEGACY_SUPPORT'"]);
    }
    Ok(build)
}

/// Builds `quelead` with only these cargo features, prints its size and returns its path.
pub(crate) fn build_minimal(
    platform: Platform,
    profile: &str,
    features: &[String],
) -> Result<PathBuf> {
    let mut build =
        build_command(platform, if profile == "release" { "minimal" } else { profile })?;
    build.args(["--bin", "quelead", "--no-default-features"]);
    build.args(features.iter().map(|feature| format!("--features=quelead/{feature}")));
    let program = executables(&mut build)?.pop().context("cargo built no quelead")?;
    // Under its usual name, `quelea` would take it for the default build.
    let path = program.with_file_name("quelead-minimal");
    std::fs::copy(&program, &path)?;
    std::fs::remove_file(program)?;
    if is_small(profile) {
        split_symbols(platform, &path)?;
    }
    let bytes = std::fs::metadata(&path)?.len();
    println!("  {:6.2} MB {}", bytes as f64 / 1e6, path.display());
    Ok(path)
}

/// Builds the programs of a platform, prints their sizes and returns their directory.
pub(crate) fn build_for(platform: Platform, profile: &str) -> Result<Binaries> {
    let start = Instant::now();
    let build = || build_command(platform, profile);
    check(&mut build()?)?;
    // The second call only reports the paths of what the first built.
    let built = built(build()?.arg("--quiet"))?;
    for name in platform.packages() {
        if is_small(profile) && Platform::LINUX.contains(&platform) {
            split_symbols(platform, &built.dir.join(name))?;
        }
        let bytes = std::fs::metadata(built.dir.join(name))?.len();
        println!("  {name:8} {:6.2} MB", bytes as f64 / 1e6);
    }
    println!("  built in {:.1} s: {}", start.elapsed().as_secs_f64(), built.dir.display());
    if platform != Platform::HOST && Platform::LINUX.contains(&platform) {
        let target = built.dir.ancestors().nth(2).context("cargo built outside its directory")?;
        let beside =
            target.join(Platform::HOST.triple()).join(built.dir.file_name().unwrap_or_default());
        std::fs::create_dir_all(&beside)?;
        std::fs::copy(built.dir.join("quelead"), beside.join(platform.quelead()))?;
    }
    Ok(built)
}

/// The path of a build that is made once in a run.
pub(crate) struct BuildCache(Mutex<Option<PathBuf>>);

impl BuildCache {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// A second thread waits for the first, so no file is replaced while a test reads it.
    pub(crate) fn once(&self, make: impl FnOnce() -> Result<PathBuf>) -> Result<PathBuf> {
        let mut made = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let path = made.clone().map_or_else(make, Ok)?;
        Ok(made.insert(path).clone())
    }
}

/// The release binaries, or those of the directory `$QUELEA_BUILT`.
pub(crate) fn build_release() -> Result<Binaries> {
    static MADE: BuildCache = BuildCache::new();
    let given = std::env::var_os("QUELEA_BUILT").map(PathBuf::from);
    Ok(Binaries { dir: MADE.once(|| given.map_or_else(|| Ok(build()?.dir), Ok))? })
}

/// The directory of [`build_release`], with the helper of QEMU's machines added. In one build with
/// the others, it would enable further features of their dependencies.
pub(crate) fn build_release_with_guest() -> Result<PathBuf> {
    static MADE: BuildCache = BuildCache::new();
    MADE.once(|| {
        let dir = build_release()?.dir;
        let mut build = build_packages(Platform::HOST, "release", &["quelea-guest"])?;
        let guest = executables(build.arg("--quiet"))?.pop().context("cargo built no helper")?;
        // The target may be a hard link into cargo's cache.
        let stripped = dir.join("quelea-guest.stripped");
        check(Command::new("strip").arg("-o").arg(&stripped).arg(guest))?;
        std::fs::rename(stripped, dir.join("quelea-guest"))?;
        Ok(dir)
    })
}

/// Builds larger binaries in a tenth of the time, or uses those in `$QUELEA_BUILT`.
pub(crate) fn build_quick() -> Result<Binaries> {
    build_as("fast")
}

/// Builds unoptimised binaries as quickly as possible, or uses those that were built with the
/// tests.
pub(crate) fn build_plain() -> Result<Binaries> {
    TESTS.get().map_or_else(|| build_as("plain"), |tests| Ok(Binaries { dir: tests.dir.clone() }))
}

/// The build of all tests.
pub(crate) struct TestBuild {
    /// The directory of the binaries that were built with them.
    pub(crate) dir: PathBuf,
    pub(crate) suites: Vec<Suite>,
    pub(crate) warnings: usize,
}

/// A program that holds tests.
pub(crate) struct Suite {
    pub(crate) manifest: PathBuf,
    /// The name of an integration test, or else the target's kind.
    pub(crate) target: String,
    pub(crate) program: PathBuf,
}

static TESTS: OnceLock<TestBuild> = OnceLock::new();

/// The oldest supported release of Rust, which CI uses.
pub(crate) const RUST: &str = env!("CARGO_PKG_RUST_VERSION");

/// Whether this is CI's toolchain. A newer one has warnings that no commit could foresee.
pub(crate) fn enforces_lints() -> bool {
    let version = |program| output(Command::new(program).arg("--version").current_dir(root()));
    version("rustc").is_ok_and(|it| it.starts_with(&format!("rustc {RUST}.")))
        && ["clippy-driver", "rustfmt"].into_iter().all(|program| version(program).is_ok())
}

/// The tests are compiled by clippy, which also generates code. Tests and lints then take one
/// compiler pass instead of two.
pub(crate) fn test_wrapper() -> &'static str {
    if enforces_lints() { "clippy-driver" } else { "" }
}

/// Builds all tests, once in a run, and prints the warnings.
pub(crate) fn build_tests() -> Result<&'static TestBuild> {
    if let Some(build) = TESTS.get() {
        return Ok(build);
    }
    let build = build_tests_of(&[])?;
    Ok(TESTS.get_or_init(|| build))
}

/// Builds the tests of these packages, or of all. Only a build of all has a `dir`.
pub(crate) fn build_tests_of(packages: &[String]) -> Result<TestBuild> {
    let mut build = cargo(&["test", "--locked", "--no-run", "--quiet"]);
    build.args(packages.is_empty().then_some("--workspace"));
    build.args(packages.iter().flat_map(|package| ["-p", package]));
    check(build.env("RUSTC_WORKSPACE_WRAPPER", test_wrapper()))?;
    // The second call only repeats the messages of the first.
    let messages = messages(&mut build)?;
    let dir = if packages.is_empty() { binaries(&messages)?.dir } else { PathBuf::new() };
    let diagnostics = messages.iter().filter_map(|message| message.message.as_ref());
    let warnings = diagnostics.filter(|diagnostic| diagnostic.level == "warning").count();
    let suites = messages.into_iter().filter_map(Message::into_suite).collect();
    Ok(TestBuild { dir, suites, warnings })
}

fn build_as(profile: &str) -> Result<Binaries> {
    match std::env::var_os("QUELEA_BUILT") {
        Some(dir) => Ok(Binaries { dir: dir.into() }),
        None => build_for(Platform::HOST, profile),
    }
}

/// Runs a build that includes `quelead` or `quelea`, and returns the directory of its binaries.
pub(crate) fn built(build: &mut Command) -> Result<Binaries> {
    binaries(&messages(build)?)
}

/// Runs a build and returns the paths of its programs.
pub(crate) fn executables(build: &mut Command) -> Result<Vec<PathBuf>> {
    check(build)?;
    Ok(messages(build)?.into_iter().filter_map(|message| message.executable).collect())
}

fn messages(build: &mut Command) -> Result<Vec<Message>> {
    let text = output(build.args(["--message-format", "json"]))?;
    Ok(text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect())
}

fn binaries(messages: &[Message]) -> Result<Binaries> {
    let mut executables = messages.iter().filter_map(|message| message.executable.as_deref());
    let program = executables.find(|path| path.ends_with("quelead") || path.ends_with("quelea"));
    let dir = program.and_then(Path::parent).context("cargo built neither quelea nor quelead")?;
    Ok(Binaries { dir: dir.to_owned() })
}

/// Builds a boot directory with the release `quelead`, as `quelea boot build` does, and prints its
/// figures. Returns the directory.
pub(crate) fn image(set: &str) -> Result<PathBuf> {
    #[derive(Deserialize)]
    struct Report {
        files: BTreeMap<String, u64>,
        initramfs_bytes_max: u64,
    }
    let built = build_release()?;
    let out = root().join("target/image").join(set);
    let mut command = Command::new(built.quelea());
    command.args(["boot", "build", "--set", set, "--quelead"]).arg(built.dir.join("quelead"));
    command.arg("--cache").arg(root().join("target/kernels")).arg("--out").arg(&out);
    check(packages::expose(&mut command))?;
    let report: Report = serde_json::from_str(&output(command.args(["-o", "json"]))?)?;
    let figures = [
        ("vmlinuz", None),
        ("initramfs.cpio", Some(report.initramfs_bytes_max)),
        ("uki.efi", None),
    ];
    for (file, goal) in figures {
        let value = report.files.get(file).copied().unwrap_or_default();
        let metric = format!("{}_{set}_bytes", file.split('.').next().unwrap_or(file));
        let pass = goal.is_none_or(|goal| value <= goal);
        println!(
            "{}",
            serde_json::json!({"bench": "image", "metric": metric, "value": value, "unit": "B", "goal": goal,
                "better": "lower", "peer": null, "pass": pass})
        );
    }
    Ok(out)
}

/// The simulator, optimised and with assertions.
pub(crate) fn simulator() -> Command {
    cargo(&["run", "--profile", "sim", "--quiet", "--locked", "-p", "sim", "--"])
}

/// Runs the simulator.
pub(crate) fn sim(args: &[&str]) -> Result<()> {
    check(simulator().args(args))
}

/// Whether a program is in `PATH` or the sbin directories.
pub(crate) fn is_there(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).chain(["/usr/sbin".into(), "/sbin".into()]);
    dirs.into_iter().any(|dir| dir.join(program).exists())
}

/// Compares container behaviour with crun and runc, or runs the common images if `only` names them.
pub(crate) fn compat(only: &str) -> Result<()> {
    if let Some(name) = only.strip_prefix("images") {
        return images::images(name.trim_start_matches('/'));
    }
    install(&[("crun", "crun"), ("runc", "runc"), ("busybox", "busybox-static")])?;
    let args =
        ["test", "--locked", "-p", "quelead", "--test", "it", "--", "compat::", "--nocapture"];
    check(cargo(&args).env("QUELEA_COMPAT", only).env("QUELEA_NO_SKIP", "1"))
}
