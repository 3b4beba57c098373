//! `cargo xtask check`: the loop between an edit and a commit. It builds incrementally and installs
//! no system package.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use serde_json::{Map, json};

use crate::test::unit;
use crate::{deps, docs, run, style};

/// With more changed crates, the tests are built for the whole workspace. Each other selection of
/// crates enables other features, and compiles its own copy of their dependencies.
const SELECTED_MAX: usize = 2;

/// Options of `cargo xtask check`.
#[derive(Args)]
pub(crate) struct Options {
    /// Run the tests with one of these in their name instead, of any crate and however slow
    tests: Vec<String>,
    /// Look for changes since this commit [default: where this branch left its upstream, or main]
    #[arg(long, value_name = "COMMIT", conflicts_with = "tests")]
    since: Option<String>,
}

/// Runs the steps until one fails, and prints their times as JSON.
pub(crate) fn check(options: &Options) -> Result<()> {
    let began = Instant::now();
    let mut seconds = Map::new();
    let mut step = |name: &str, run: &dyn Fn() -> Result<()>| {
        let start = Instant::now();
        let result = run().with_context(|| format!("the step {name} failed"));
        seconds.insert(name.into(), json!(start.elapsed().as_secs()));
        result
    };
    step("fmt", &fmt)?;
    step("style", &style::check_quietly)?;
    step("links", &docs::links::check)?;
    step("deps", &deps::check)?;
    step("clippy", &clippy)?;
    step("tests", &|| tests(options))?;
    let total = began.elapsed().as_secs();
    println!("{}", json!({ "bench": "check", "value": total, "unit": "s", "steps": seconds }));
    Ok(())
}

pub(crate) fn fmt() -> Result<()> {
    run::check(&mut run::cargo(&["fmt", "--all", "--check"])).context("run `cargo fmt --all`")
}

/// Lints every crate, since a change can break the crates that use it.
fn clippy() -> Result<()> {
    let mut clippy = run::cargo(&["clippy", "--workspace", "--all-targets", "--locked", "--quiet"]);
    run::check(
        clippy.args(["--", if run::enforces_lints() { "-Dwarnings" } else { "--cap-lints=warn" }]),
    )
}

fn tests(options: &Options) -> Result<()> {
    if !options.tests.is_empty() {
        let mut tests = unit::list()?;
        tests.retain(|test| options.tests.iter().any(|part| test.name.contains(part)));
        ensure!(!tests.is_empty(), "no test has {} in its name", options.tests.join(" or "));
        return unit::check(tests);
    }
    let base = options.since.clone().map_or_else(default_base, Ok)?;
    let packages = Vec::from_iter(affected(&changed_files(&base)?, &deps::members()?, readers)?);
    if packages.is_empty() {
        println!("no crate has changed since {base}, so no test is run; see --since");
        return Ok(());
    }
    println!("testing what has changed since {base}: {}", packages.join(", "));
    let selection = if packages.len() <= SELECTED_MAX { &packages[..] } else { &[] };
    let mut tests = unit::list_in(&run::build_tests_of(selection)?.suites)?;
    tests.retain(|test| packages.contains(&test.package) && !test.is_slow());
    unit::check(tests)
}

fn git(args: &[&str]) -> Command {
    let mut git = Command::new("git");
    git.args(args).current_dir(run::root());
    git
}

fn default_base() -> Result<String> {
    let fork_point = |branch| run::output(&mut git(&["merge-base", "HEAD", branch]));
    let commit = fork_point("@{upstream}").or_else(|_| fork_point("main"));
    let commit = commit.context("this clone has no upstream and no main branch; pass --since")?;
    Ok(commit.chars().take(10).collect())
}

fn paths(nul_separated: &str) -> impl Iterator<Item = PathBuf> {
    nul_separated.split_terminator('\0').map(PathBuf::from)
}

/// Files that differ from the commit, including deleted and untracked ones.
fn changed_files(base: &str) -> Result<Vec<PathBuf>> {
    let edited = run::output(&mut git(&["diff", "--name-only", "--no-renames", "-z", base, "--"]))?;
    let new = run::output(&mut git(&["ls-files", "--others", "--exclude-standard", "-z"]))?;
    Ok(paths(&edited).chain(paths(&new)).collect())
}

/// Rust files with a string that ends in this path, such as the test of a generated page.
fn readers(file: &Path) -> Result<Vec<PathBuf>> {
    let literal = format!("{}\"", file.display());
    let found = git(&["grep", "-lzF", "-e", &literal, "--", "*.rs"]).output()?;
    ensure!(matches!(found.status.code(), Some(0 | 1)), "git grep failed: {}", found.status);
    Ok(paths(&String::from_utf8_lossy(&found.stdout)).collect())
}

/// The packages that hold the files. A file outside all of them counts for those that read it.
fn affected(
    files: &[PathBuf],
    members: &[(PathBuf, String)],
    readers: impl Fn(&Path) -> Result<Vec<PathBuf>>,
) -> Result<BTreeSet<String>> {
    let package = |file: &Path| {
        let holders = members.iter().filter(|(dir, _)| file.starts_with(dir));
        holders.max_by_key(|(dir, _)| dir.components().count()).map(|(_, name)| name.clone())
    };
    let mut packages = BTreeSet::new();
    for file in files {
        match package(file) {
            Some(name) => packages.extend([name]),
            None if file.extension().is_some_and(|extension| extension == "md") => {
                packages.extend(readers(file)?.iter().filter_map(|reader| package(reader)));
            }
            None => {}
        }
    }
    Ok(packages)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_belongs_to_its_innermost_crate_and_a_page_to_its_readers() {
        let members = [("agent", "quelead"), ("agent/pods", "pods"), ("sched", "sched")];
        let members = members.map(|(dir, name)| (PathBuf::from(dir), name.to_owned()));
        let readers = |page: &Path| {
            Ok(Vec::from_iter(page.ends_with("spec.md").then(|| PathBuf::from("sched/src/a.rs"))))
        };
        for (files, expected) in [
            (&["agent/pods/src/lib.rs"][..], &["pods"][..]),
            (&["agent/podsy.rs", "sched/Cargo.toml"], &["quelead", "sched"]),
            (&["docs/reference/spec.md"], &["sched"]),
            (&["docs/reference/apps.md", "Cargo.lock"], &[]),
        ] {
            let files = Vec::from_iter(files.iter().map(PathBuf::from));
            let found = Vec::from_iter(affected(&files, &members, readers).unwrap());
            assert_eq!(found, expected, "{files:?}");
        }
    }
}
