//! `cargo xtask package`: a Debian package and a tarball with the files that `quelea up` installs.
//!
//! The output is reproducible: timestamps come from the commit, or from `SOURCE_DATE_EPOCH`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use clap::Args;

use crate::{deps, run};

/// Included by path, because the `setup` crate takes a minute to build.
#[path = "../../../agent/setup/src/service/files.rs"]
#[allow(unreachable_pub, reason = "the items are public in their own crate")]
mod files;
mod manual;

/// Scripts that dpkg runs (deb-postinst(5) and others).
const SCRIPTS: [(&str, &str); 4] = [
    ("preinst", include_str!("package/preinst")),
    ("postinst", include_str!("package/postinst")),
    ("prerm", include_str!("package/prerm")),
    ("postrm", include_str!("package/postrm")),
];
const PROGRAMS: [&str; 2] = ["quelea", "quelead"];
/// Where shells look for completions.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "usr/share/bash-completion/completions/quelea"),
    ("zsh", "usr/share/zsh/vendor-completions/_quelea"),
    ("fish", "usr/share/fish/vendor_completions.d/quelea.fish"),
];

/// `cargo xtask package`.
#[derive(Args)]
pub(crate) struct Options {
    /// Take `quelea` and `quelead` from this directory instead of building them
    #[arg(long, value_name = "DIR")]
    built: Option<PathBuf>,
    /// Where the packages are written [default: target/package]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Compress less, in a tenth of the time
    #[arg(long)]
    quick: bool,
}

/// The version and architecture that both packages are named after.
struct Release {
    version: String,
    /// Debian's name for the architecture.
    arch: &'static str,
    epoch_s: String,
}

/// Builds both packages and prints their paths.
pub(crate) fn package(options: &Options) -> Result<()> {
    let built = match &options.built {
        Some(dir) => std::path::absolute(dir)?,
        None => run::build()?.dir,
    };
    let out = options.out.clone().unwrap_or_else(|| run::root().join("target/package"));
    write_packages(&built, &std::path::absolute(out)?, options.quick)
}

/// Both paths are absolute.
pub(crate) fn write_packages(built: &Path, out: &Path, quick: bool) -> Result<()> {
    let release = Release::read()?;
    let name = format!("quelea_{}_{}", release.version, release.arch);
    let tree = out.join(&name);
    if tree.exists() {
        fs::remove_dir_all(&tree)?;
    }
    fill(&tree, built)?;

    let tarball = out.join(format!("{name}.tar.gz"));
    let pack = "tar --sort=name --owner=0 --group=0 --numeric-owner --mtime=\"@$1\" -C \"$2\" -c usr | gzip -n \"$4\" >\"$3\"";
    let (gzip, deb_level) = if quick { ("-1", "-z0") } else { ("-9", "-z9") };
    let args = [release.epoch_s.as_ref(), tree.as_os_str(), tarball.as_os_str(), gzip.as_ref()];
    run::check(Command::new("sh").args(["-ec", pack, "sh"]).args(args))?;
    println!("{}", tarball.display());

    if !run::is_there("dpkg-deb") {
        println!("dpkg-deb is not installed: skipping the Debian package");
        return Ok(fs::remove_dir_all(&tree)?);
    }
    let control = tree.join("DEBIAN");
    fs::create_dir(&control)?;
    write(&control.join("control"), release.control(&tree)?.as_bytes(), 0o644)?;
    for (name, script) in SCRIPTS {
        write(&control.join(name), script.as_bytes(), 0o755)?;
    }
    let deb = out.join(format!("{name}.deb"));
    let mut build = Command::new("dpkg-deb");
    build.args(["--root-owner-group", "-Zxz", deb_level, "--build"]).arg(&tree).arg(&deb);
    run::output(build.env("SOURCE_DATE_EPOCH", &release.epoch_s))?;
    println!("{}", deb.display());
    Ok(fs::remove_dir_all(&tree)?)
}

impl Release {
    /// A later commit has a higher version.
    fn read() -> Result<Self> {
        let git = |format: &str| {
            let format = format!("--format={format}");
            let mut git = Command::new("git");
            git.args(["log", "-1", "--date=format-local:%Y%m%d%H%M%S", &format]);
            let output = run::output(git.env("TZ", "UTC").current_dir(run::root())).ok()?;
            Some(output.trim().to_owned())
        };
        let number = env!("CARGO_PKG_VERSION");
        let version = git("%cd").map_or_else(|| number.into(), |date| format!("{number}+{date}"));
        let epoch_s = std::env::var("SOURCE_DATE_EPOCH").ok().or_else(|| git("%ct"));
        let arch = match std::env::consts::ARCH {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => anyhow::bail!("Quelea runs on x86-64 and ARM64, and this is {other}"),
        };
        Ok(Self { version, arch, epoch_s: epoch_s.unwrap_or_else(|| "0".into()) })
    }

    fn control(&self, tree: &Path) -> Result<String> {
        let Self { version, arch, .. } = self;
        let kib = run::output(Command::new("du").args(["-sk", "--apparent-size"]).arg(tree))?;
        let kib = kib.split_whitespace().next().unwrap_or("0");
        Ok(format!(
            "Package: quelea\n\
             Version: {version}\n\
             Architecture: {arch}\n\
             Maintainer: The Quelea authors <quelea@example.org>\n\
             Installed-Size: {kib}\n\
             Section: admin\n\
             Priority: optional\n\
             Recommends: systemd\n\
             Homepage: {}\n\
             Description: masterless container runtime and cluster for your own machines\n\
             \x20Every machine runs the same agent, and any of them accepts commands. This\n\
             \x20package contains the agent, quelead, and the command-line client, quelea.\n",
            env!("CARGO_PKG_REPOSITORY")
        ))
    }
}

/// Writes the package's files below `tree`, which stands for a machine's root.
fn fill(tree: &Path, built: &Path) -> Result<()> {
    let bin = Path::new(files::QUELEAD.trim_start_matches('/')).parent().unwrap_or(Path::new(""));
    for program in PROGRAMS {
        let bytes = fs::read(built.join(program))
            .with_context(|| format!("{} lacks {program}", built.display()))?;
        write(&tree.join(bin).join(program), &bytes, 0o755)?;
    }
    for (path, text) in files::FILES {
        write(&tree.join(path.trim_start_matches('/')), text.as_bytes(), 0o644)?;
    }
    for (shell, path) in COMPLETIONS {
        let script = run::output(Command::new(built.join("quelea")).args(["completion", shell]))?;
        write(&tree.join(path), script.as_bytes(), 0o644)?;
    }
    for (name, page) in manual::pages(built)? {
        write(&tree.join("usr/share/man").join(name), page.as_bytes(), 0o644)?;
    }
    let doc = tree.join("usr/share/doc/quelea");
    write(&doc.join("copyright"), &fs::read(run::root().join("LICENSE"))?, 0o644)?;
    write(&doc.join("notices"), deps::notices()?.as_bytes(), 0o644)?;
    write(&doc.join("changelog"), &fs::read(run::root().join("CHANGELOG.md"))?, 0o644)?;
    let compress =
        "gzip -9n \"$1\"/doc/quelea/changelog \"$1\"/doc/quelea/notices \"$1\"/man/man?/*";
    run::check(Command::new("sh").args(["-ec", compress, "sh"]).arg(tree.join("usr/share")))
}

fn write(path: &Path, bytes: &[u8], mode: u32) -> Result<()> {
    let dir = path.parent().unwrap_or(Path::new("/"));
    fs::create_dir_all(dir)?;
    fs::write(path, bytes).with_context(|| format!("cannot write {}", path.display()))?;
    Ok(fs::set_permissions(path, fs::Permissions::from_mode(mode))?)
}
