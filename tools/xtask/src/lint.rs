//! Checks shell scripts with shellcheck, and JavaScript with ESLint and by its types.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use crate::packages::Requirement;
use crate::run;
use crate::test::Run;

pub(crate) const PROGRAMS: &[Requirement] = &[("shellcheck", "shellcheck")];

/// The oldest supported release of Node.js. Debian's and Ubuntu's packages are older.
const NODE: u32 = 26;
const PACKAGES: [&str; 4] =
    ["eslint@10.17.0", "@eslint/js@10.0.1", "typescript@7.1.2", "@types/node@26.6.13"];
/// Undefined names are left to the check of types, which knows those of browsers and Node.js.
/// The dashboard looks for control characters on purpose.
const ESLINT_CONFIG: &str = "import js from '@eslint/js';
export default [js.configs.recommended, { rules: { 'no-undef': 'off', 'no-control-regex': 'off' } }];
";
/// The line by which a file asks for the check of its types.
const TYPED: &str = "// @ts-check";

pub(crate) fn stage(run: &mut Run) -> Result<()> {
    let files = run::text_files()?;
    run.check("shell", || shell(&files))?;
    run.check("javascript", || javascript(&files))
}

fn is_exempt(name: &str) -> bool {
    // The scripts of a release stay as they were written.
    name.starts_with("tools/released/") && !name.contains("/upgrade")
        || include_str!("lint/exempt.txt").lines().any(|line| line == name)
}

/// Whether a file is a shell script, and if so, whether it names its shell.
fn names_its_shell(name: &str, text: &str) -> Option<bool> {
    let first = text.lines().next().unwrap_or_default();
    let has_shebang = first.starts_with("#!") && first.contains("sh") && !first.starts_with("#![");
    let has_directive = || text.contains("# shellcheck shell=");
    (has_shebang || name.ends_with(".sh")).then(|| has_shebang || has_directive())
}

fn shell(files: &BTreeMap<String, String>) -> Result<()> {
    // A script that a program passes to `sh` names no shell.
    for (is_named, flag) in [(true, None), (false, Some("--shell=sh"))] {
        let scripts = files.iter().filter(|(name, text)| {
            !is_exempt(name) && names_its_shell(name, text) == Some(is_named)
        });
        let mut shellcheck = Command::new("shellcheck");
        shellcheck.args(["--severity=info", "--external-sources", "--source-path=SCRIPTDIR"]);
        run::output(shellcheck.args(flag).args(scripts.map(|it| it.0)).current_dir(run::root()))?;
    }
    Ok(())
}

fn javascript(files: &BTreeMap<String, String>) -> Result<()> {
    let is_javascript = |name: &str| name.ends_with(".js") || name.ends_with(".mjs");
    let files = Vec::from_iter(files.iter().filter(|(name, _)| is_javascript(name)));
    for (name, text) in &files {
        let is_typed = text.lines().any(|line| line == TYPED);
        ensure!(is_typed || is_exempt(name), "{name} has no types; begin it with `{TYPED}`");
    }
    let (dir, names) = (install()?, Vec::from_iter(files.iter().map(|(name, _)| *name)));
    let program = |name: &str| {
        let mut command = Command::new(dir.join("node_modules/.bin").join(name));
        command.current_dir(run::root());
        command
    };
    // The configuration imports from the packages beside it.
    let config = dir.join("eslint.config.mjs");
    std::fs::write(&config, ESLINT_CONFIG)?;
    run::output(program("eslint").args(["--max-warnings=0", "--config"]).arg(config).args(&names))?;
    let mut tsc = program("tsc");
    tsc.args(["--allowJs", "--strict", "--noEmit", "--skipLibCheck", "--target", "es2024"]);
    tsc.args(["--module", "preserve", "--types", "node", "--typeRoots"]);
    run::output(tsc.arg(dir.join("node_modules/@types")).args(&names)).map(drop)
}

/// Returns the directory with the packages, after fetching them if their versions have changed.
fn install() -> Result<PathBuf> {
    let (dir, versions) = (run::root().join("target/lint"), PACKAGES.join("\n"));
    let stamp = dir.join("versions");
    if !std::fs::read_to_string(&stamp).is_ok_and(|installed| installed == versions) {
        npm_install(&dir, &PACKAGES)?;
        std::fs::write(stamp, versions)?;
    }
    Ok(dir)
}

/// Fails unless a supported Node.js is in `PATH`.
pub(crate) fn check_node() -> Result<()> {
    let version = run::output(Command::new("node").arg("--version")).unwrap_or_default();
    ensure!(
        is_supported_node(&version),
        "the checks of JavaScript need Node.js {NODE} or later in PATH; see https://nodejs.org"
    );
    Ok(())
}

fn is_supported_node(version: &str) -> bool {
    let major = version.trim_start_matches('v').split('.').next().unwrap_or_default();
    major.parse().is_ok_and(|major: u32| major >= NODE)
}

/// Installs packages in a directory, without running their scripts.
pub(crate) fn npm_install(dir: &Path, packages: &[&str]) -> Result<()> {
    check_node()?;
    let mut npm = Command::new("npm");
    npm.args(["install", "--ignore-scripts", "--no-audit", "--prefix"]);
    run::output(npm.arg(dir).args(packages)).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_scripts_are_found_by_their_name_or_their_first_line() {
        for (name, text, expected) in [
            ("postinst", "#!/bin/sh -e\n", Some(true)),
            ("lab.sh", "# shellcheck shell=bash\n", Some(true)),
            ("facts.sh", "set -eu\n", Some(false)),
            ("speak.py", "#!/usr/bin/python3\n", None),
            ("lib.rs", "#![allow(clippy::shadow_same)]\n", None),
        ] {
            assert_eq!(names_its_shell(name, text), expected, "{name}");
        }
    }

    #[test]
    fn an_older_or_missing_node_is_refused() {
        let versions = ["v26.15.1\n", "v100.0.0\n", "v18.20.4\n", ""];
        assert_eq!(versions.map(is_supported_node), [true, true, false, false]);
    }

    #[test]
    fn only_existing_files_are_exempt() {
        let lines = include_str!("lint/exempt.txt").lines();
        for name in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
            assert!(run::root().join(name).is_file(), "{name}");
        }
    }
}
