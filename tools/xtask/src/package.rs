//! `cargo xtask package`: for each architecture a Debian package and a tarball with the files
//! that `quelea up` installs.
//!
//! The output is reproducible: timestamps come from the commit, or from `SOURCE_DATE_EPOCH`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use clap::Args;

use crate::cross::Platform;
use crate::{deps, run};

/// Included by path, because the `setup` crate takes a minute to build.
#[path = "../../../agent/machine/setup/src/service/files.rs"]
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
    /// Package only the `quelea` and `quelead` of this directory, for this machine
    #[arg(long, value_name = "DIR")]
    built: Option<PathBuf>,
    /// Leave out the other architecture, which halves the time
    #[arg(long, conflicts_with = "built")]
    native: bool,
    /// Where the packages are written, those of the other architecture in a subdirectory [default:
    /// target/package]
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

/// The directory of each platform's programs, this machine's first. The paths are absolute.
pub(crate) type Builds = [(Platform, PathBuf)];

pub(crate) fn build_linux() -> Result<Vec<(Platform, PathBuf)>> {
    let mut all = Platform::LINUX;
    all.sort_by_key(|platform| *platform != Platform::HOST);
    all.into_iter().map(|it| Ok((it, run::build_for(it, "release")?.dir))).collect()
}

/// Builds the packages and prints their paths.
pub(crate) fn package(options: &Options) -> Result<()> {
    let builds = match &options.built {
        Some(dir) => vec![(Platform::HOST, std::path::absolute(dir)?)],
        None if options.native => vec![(Platform::HOST, run::build()?.dir)],
        None => build_linux()?,
    };
    let out = options.out.clone().unwrap_or_else(|| run::root().join("target/package"));
    let out = std::path::absolute(out)?;
    builds.iter().try_for_each(|(platform, _)| {
        let out = if *platform == Platform::HOST { out.clone() } else { out.join(platform.arch()) };
        write_packages(*platform, &builds, &out, options.quick)
    })
}

/// Packs these directories of `tree`.
fn tarball(tree: &Path, tops: &[&str], release: &Release, quick: bool) -> Result<()> {
    let tarball = format!("{}.tar.gz", tree.display());
    let pack = "tar --sort=name --owner=0 --group=0 --numeric-owner --mtime=\"@$1\" -C \"$2\" -c $3 | gzip -n \"$5\" >\"$4\"";
    let mut sh = Command::new("sh");
    sh.args(["-ec", pack, "sh", &release.epoch_s]).arg(tree);
    run::check(sh.args([tops.join(" ").as_str(), &tarball, if quick { "-1" } else { "-9" }]))?;
    println!("{tarball}");
    Ok(())
}

/// The tarball for macOS: `quelea`, and the `quelead` of each architecture for `quelea up`.
pub(crate) fn write_for_macos(builds: &Builds, out: &Path) -> Result<()> {
    let built = run::build_for(Platform::DarwinArm64, "release")?;
    let release = Release::read(Platform::DarwinArm64);
    let tree = out.join(format!("quelea_{}_darwin_{}", release.version, release.arch));
    let top = tree.join("quelea");
    write(&top.join("quelea"), &fs::read(built.quelea())?, 0o755)?;
    for (platform, dir) in builds {
        write(&top.join(platform.quelead()), &fs::read(dir.join("quelead"))?, 0o755)?;
    }
    write(&top.join("LICENSE"), &fs::read(run::root().join("LICENSE"))?, 0o644)?;
    write(&top.join("notices"), deps::notices()?.as_bytes(), 0o644)?;
    tarball(&tree, &["quelea"], &release, false)?;
    Ok(fs::remove_dir_all(&tree)?)
}

/// The Debian package and the tarball of one architecture.
pub(crate) fn write_packages(
    platform: Platform,
    builds: &Builds,
    out: &Path,
    quick: bool,
) -> Result<()> {
    let release = Release::read(platform);
    let name = format!("quelea_{}_{}", release.version, release.arch);
    let tree = out.join(&name);
    if tree.exists() {
        fs::remove_dir_all(&tree)?;
    }
    fill(&tree, platform, builds)?;
    tarball(&tree, &["etc", "usr"], &release, quick)?;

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
    let (mut build, deb_level) = (Command::new("dpkg-deb"), if quick { "-z0" } else { "-z9" });
    build.args(["--root-owner-group", "-Zxz", deb_level, "--build"]).arg(&tree).arg(&deb);
    run::output(build.env("SOURCE_DATE_EPOCH", &release.epoch_s))?;
    println!("{}", deb.display());
    Ok(fs::remove_dir_all(&tree)?)
}

impl Release {
    /// A later commit has a higher version.
    fn read(platform: Platform) -> Self {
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
        Self { version, arch: platform.arch(), epoch_s: epoch_s.unwrap_or_else(|| "0".into()) }
    }

    fn control(&self, tree: &Path) -> Result<String> {
        let Self { version, arch, .. } = self;
        let kib = run::output(Command::new("du").args(["-sk", "--apparent-size"]).arg(tree))?;
        let kib = kib.split_whitespace().next().unwrap_or("0");
        Ok(format!(
            "Package: quelea\n\
             Version: {version}\n\
             Architecture: {arch}\n\
             Maintainer: The Quelea authors\n\
             Installed-Size: {kib}\n\
             Section: admin\n\
             Priority: optional\n\
             Recommends: systemd\n\
             Description: masterless container runtime and cluster for your own machines\n\
             \x20Every machine runs the same agent, and any of them accepts commands. This\n\
             \x20package contains the agent, quelead, and the command-line client, quelea.\n"
        ))
    }
}

/// Writes the package's files below `tree`, which stands for a machine's root.
fn fill(tree: &Path, platform: Platform, builds: &Builds) -> Result<()> {
    let bin = Path::new(files::QUELEAD.trim_start_matches('/')).parent().unwrap_or(Path::new(""));
    for (of, dir) in builds {
        let copy = |program: &str, to: PathBuf| {
            let bytes = fs::read(dir.join(program))
                .with_context(|| format!("{} lacks {program}", dir.display()))?;
            write(&tree.join(to), &bytes, 0o755)
        };
        if *of == platform {
            PROGRAMS.iter().try_for_each(|program| copy(program, bin.join(program)))?;
        } else {
            // For `quelea up` to machines of that architecture.
            copy("quelead", Path::new("usr/lib/quelea").join(of.quelead()))?;
        }
    }
    // The programs that run here print the completions and the manual.
    let built = &builds.first().context("nothing was built")?.1;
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
