//! `cargo xtask release`: the files of a release, with their checksums. docs/internals/releases.md
//! lists them.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use serde_json::{Value, json};

use crate::cross::Platform;
use crate::packages::Requirement;
use crate::{package, run};

const PROGRAMS: [&str; 2] = ["quelea", "quelead"];
const CHECKSUMS: &str = "SHA256SUMS";
pub(crate) const SIGNING_PROGRAMS: &[Requirement] =
    &[("gpg", "gpg"), ("gpg-agent", "gpg-agent"), ("apt-ftparchive", "apt-utils")];

#[derive(Args)]
pub(crate) struct Options {
    /// Build again in a new clone, and fail unless every file is identical
    #[arg(long)]
    twice: bool,
    /// Where Debian's kernel packages are kept [default: target/kernels]
    #[arg(long, value_name = "DIR")]
    cache: Option<PathBuf>,
    /// Sign with this GnuPG key, and add an apt repository and an install script
    #[arg(long, requires = "url")]
    key: Option<String>,
    /// Where you will publish target/dist
    #[arg(long, requires = "key", value_parser = plain_url)]
    url: Option<String>,
}

/// The URL is written into a shell script and into a line of apt's sources.
fn plain_url(text: &str) -> Result<String> {
    let rest = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._~:/%".contains(c);
    ensure!(
        rest.is_some_and(|rest| !rest.is_empty() && rest.chars().all(is_plain)),
        "expected https://HOST/PATH or http://HOST/PATH, without credentials or a query"
    );
    Ok(text.to_owned())
}

fn out_dir(root: &Path) -> PathBuf {
    root.join("target/dist")
}

pub(crate) fn release(options: &Options) -> Result<()> {
    let changes = git(&["status", "--porcelain"])?;
    ensure!(changes.is_empty(), "a release is made of a commit; commit or stash these:\n{changes}");
    if let Some(key) = &options.key {
        run::install(SIGNING_PROGRAMS)?;
        run::output(Command::new("gpg").args(["--list-secret-keys", "--", key]))
            .with_context(|| format!("GnuPG has no secret key {key}; see `gpg -K`"))?;
    }
    let cache = options.cache.clone().unwrap_or_else(|| run::root().join("target/kernels"));
    let (cache, out) = (std::path::absolute(cache)?, out_dir(&run::root()));
    if out.exists() {
        fs::remove_dir_all(&out)?;
    }
    let builds = package::build_linux()?;
    package::write_for_macos(&builds, &out)?;
    for program in PROGRAMS {
        fs::write(out.join(format!("{program}.cdx.json")), format!("{:#}\n", sbom(program)?))?;
    }
    for (platform, dir) in &builds {
        package::write_packages(*platform, &builds, &out, false)?;
        // The names of x86-64 are from before there was another architecture.
        let name = |plain: &str, system: &str| match platform {
            Platform::LinuxAmd64 => out.join(plain),
            _ => out.join(format!("{plain}{system}-{}", platform.arch())),
        };
        for program in PROGRAMS {
            let (from, to) = (dir.join(program), name(program, "-linux"));
            fs::copy(run::symbol_file(&from), run::symbol_file(&to))?;
            fs::copy(from, to)?;
        }
        let mut boot = Command::new(builds[0].1.join("quelea"));
        boot.args(["boot", "build", "--set", "rack", "--quelead"]).arg(dir.join("quelead"));
        run::output(boot.arg("--cache").arg(&cache).arg("--out").arg(name("boot", "")))?;
    }
    let list = "sums=$(find * -type f | LC_ALL=C sort | xargs sha256sum); echo \"$sums\" | tee $0";
    let sums = run::output(Command::new("sh").args(["-ec", list, CHECKSUMS]).current_dir(&out))?;
    print!("{}:\n{sums}", out.display());
    if options.twice {
        let again = rebuild(&cache)?;
        let differing: Vec<&str> = sums.lines().filter(|line| !again.contains(line)).collect();
        ensure!(sums == again, "the second build differs in:\n{}", differing.join("\n"));
        println!("a second build is identical");
    }
    if let (Some(key), Some(url)) = (&options.key, &options.url) {
        let script = run::root().join("tools/xtask/src/release/sign.sh");
        run::check(Command::new("sh").args([script, out]).args([key, url]))?;
    }
    Ok(())
}

fn git(args: &[&str]) -> Result<String> {
    run::output(Command::new("git").args(args).current_dir(run::root()))
}

/// Makes the release in a clone at another path, and returns its checksums.
fn rebuild(cache: &Path) -> Result<String> {
    let clone = std::env::temp_dir().join(format!("quelea-release-{}", std::process::id()));
    git(&["clone", "--quiet", ".", clone.to_str().context("the path is not UTF-8")?])?;
    let mut second = run::cargo(&["xtask", "release", "--cache"]);
    second.arg(cache).current_dir(&clone).env_remove("CARGO_TARGET_DIR");
    let sums = run::output(&mut second)
        .and_then(|_| Ok(fs::read_to_string(out_dir(&clone).join(CHECKSUMS))?));
    fs::remove_dir_all(&clone)?;
    sums
}

/// The third-party crates that are linked into a program, as CycloneDX 1.5. It has no timestamp or
/// serial number, so that it is reproducible.
fn sbom(program: &str) -> Result<Value> {
    let tree =
        ["tree", "--locked", "-e", "normal,no-proc-macro", "--prefix", "none", "-p", program];
    let targets = Platform::LINUX.map(|platform| ["--target", platform.triple()]);
    let tree = run::output(
        run::cargo(&tree).args(["--format", "{p}|{l}"]).args(targets.into_iter().flatten()),
    )?;
    let crates: BTreeSet<&str> = tree.lines().map(|line| line.trim_end_matches(" (*)")).collect();
    let version = env!("CARGO_PKG_VERSION");
    Ok(json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": { "component": { "type": "application", "name": program, "version": version } },
        "components": crates.into_iter().filter_map(component).collect::<Vec<_>>(),
    }))
}

/// Reads `NAME vVERSION|LICENCE`. A crate of this workspace has its path behind the version.
fn component(line: &str) -> Option<Value> {
    let (package, licence) = line.split_once('|')?;
    let (name, version) = package.split_once(" v").filter(|(_, rest)| !rest.contains(' '))?;
    Some(json!({
        "type": "library",
        "name": name,
        "version": version,
        "purl": format!("pkg:cargo/{name}@{}", version.replace('+', "%2B")),
        "licenses": [{ "expression": licence.replace('/', " OR ") }],
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_that_would_need_quoting_is_refused() {
        assert!(plain_url("https://example.com:8443/quelea/0.5/").is_ok());
        for url in ["example.com", "https://", "http://a/it's", "http://a/?b&c", "http://a/b c"] {
            assert!(plain_url(url).is_err(), "{url}");
        }
    }

    #[test]
    fn only_third_party_crates_are_components() {
        let toml = component("toml v1.2.0+spec-1.1.0|MIT/Apache-2.0").unwrap();
        assert_eq!(toml["purl"], "pkg:cargo/toml@1.2.0%2Bspec-1.1.0");
        assert_eq!(toml["licenses"][0]["expression"], "MIT OR Apache-2.0");
        assert_eq!(component("sched v0.1.0 (/src/sched)|MIT"), None);
    }
}
