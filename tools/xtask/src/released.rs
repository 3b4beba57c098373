//! Checks this build against each release's stored data and scripted interface, in
//! `tools/released/COMMIT`, and upgrades a running flock from the latest release.

use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use crate::test::Run;
use crate::{packages, run};

/// It takes minutes longer than the other scripts, and mostly waits.
const LONGEST: &str = "0346279/program.sh";

/// A running script, which ends with its result and its time.
type Script = JoinHandle<(Result<()>, Duration)>;

static EARLY: Mutex<Option<Script>> = Mutex::new(None);

fn start(name: &str) -> Result<Script> {
    let (built, path) = (&run::build_tests()?.dir, run::root().join("tools/released").join(name));
    let start = Instant::now();
    Ok(thread::spawn(move || (script(&path, &[built]), start.elapsed())))
}

/// Starts the longest script ahead of [`stage`], which takes its result or reports the error.
pub(crate) fn start_early() {
    *EARLY.lock().unwrap_or_else(PoisonError::into_inner) = start(LONGEST).ok();
}

/// Runs the scripts of one kind side by side: each has its own namespaces. Both kinds at once would
/// keep two cores so busy that the scripts' fixed timeouts could run out.
pub(crate) fn stage(run: &mut Run) -> Result<()> {
    let mut early = EARLY.lock().unwrap_or_else(PoisonError::into_inner).take();
    for file in ["program.sh", "open.sh"] {
        let mut scripts = Vec::new();
        for release in releases()? {
            let name = format!("{}/{file}", release.file_name().unwrap_or_default().display());
            if run.wants(&name) {
                let script = early.take_if(|_| name == LONGEST).map_or_else(|| start(&name), Ok)?;
                scripts.push((name, script));
            }
        }
        for (name, script) in scripts {
            let (result, took) = script.join().unwrap_or_else(|panic| resume_unwind(panic));
            run.record(&name, result, took)?;
        }
    }
    Ok(())
}

/// Upgrades a running flock from the latest release, which it builds, and takes it back.
pub(crate) fn upgrade() -> Result<()> {
    let built = &run::build_tests()?.dir;
    let program = |name| previous::program(previous::COMMIT, name, previous::Profile::Test);
    let args: [&Path; 3] = [built, &program("quelead")?, &program("quelea")?];
    script(&latest()?.join("upgrade.sh"), &args)?;
    script(&latest()?.join("upgrade-network.sh"), &args)
}

/// Runs a script, which succeeds if nothing is broken and otherwise prints what is.
fn script(path: &Path, args: &[&Path]) -> Result<()> {
    let name = path.display();
    // With RECORD set, a script would overwrite the expected results instead of comparing.
    let output = packages::expose(&mut Command::new(path)).args(args).env_remove("RECORD").output();
    let output = output.with_context(|| format!("cannot run {name}"))?;
    let [out, err] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    print!("{name}\n{err}{out}");
    ensure!(output.status.success(), "{name} failed");
    Ok(())
}

/// The directory of each release, named after its commit.
fn releases() -> Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(run::root().join("tools/released"))?;
    let mut releases = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    releases.sort();
    Ok(releases)
}

/// The directory of the release that upgrades start from.
fn latest() -> Result<PathBuf> {
    let is_latest = |dir: &PathBuf| {
        dir.file_name().is_some_and(|name| previous::COMMIT.starts_with(&*name.to_string_lossy()))
    };
    let found = releases()?.into_iter().find(is_latest);
    found.context("tools/testing/previous/commit names no release of tools/released")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Output without the object that a check asks about.
    const EMPTY: [&str; 6] = ["", " ", "\n\n", "null", "[]", "{}"];

    /// Whether a check passes when `quelea` succeeds and prints `output`. `library` is the file
    /// that defines the check.
    fn passes(library: &str, check: &str, output: &str) -> bool {
        skip::unless_installed(&["jq"]);
        let library = run::root().join("tools/released").join(library);
        let script = format!(
            r#"here=$(dirname "$1") WORK=$(mktemp -d) && cd "$WORK" && mkdir tmp || exit 9
            trap 'rm -r "$WORK"' EXIT
            . "$here/../0346279/flock.sh" && . "$1" || exit 9
            quelea() {{ printf %s "$OUTPUT"; }}
            {check} && [ ! -s broken ] && [ ! -s losses ]"#
        );
        let mut bash = Command::new("bash");
        bash.args(["-c", &script, "bash"]).arg(library).env("OUTPUT", output);
        let result = bash.output().unwrap();
        assert!(matches!(result.status.code(), Some(0 | 1)), "{check}: {result:?}");
        result.status.success()
    }

    #[test]
    fn no_check_passes_for_a_command_that_prints_nothing() {
        let (flock, first, second) = ("0346279/flock.sh", "0346279/checks.sh", "5157855/lab.sh");
        let up = r#"{"network_ready":true,"alive":3,"nodes":[{"state":"alive","prefix":"p"}]}"#;
        let ready = r#"{"apps":[{"kind":"service","ready":1,"desired":1}]}"#;
        let mut checks = vec![
            (flock, "flock_sees 1 3", up),
            (flock, "all_ready", ready),
            (first, "shape 'a:string?' what quelea", r#"{"a":null}"#),
            (second, "echo fact >facts; tells facts quelea", "fact\n"),
        ];
        for library in [first, second] {
            checks.extend([
                (library, "json '.a == 1' what quelea", r#"{"a":1}"#),
                (library, "json '.[] | select(.a == 1) | .b' what quelea", r#"[{"a":1,"b":2}]"#),
                (library, "prints text what quelea", "text"),
                (library, "matches '^t' what quelea", "text"),
            ]);
        }
        for (library, check, right) in checks {
            assert!(passes(library, check, right), "{library}: {check} fails for {right}");
            for output in EMPTY {
                assert!(!passes(library, check, output), "{library}: {check} takes {output:?}");
            }
        }
    }

    #[test]
    fn every_result_of_a_filter_counts() {
        assert!(passes("0346279/flock.sh", "quelea | is_true '.[]'", "[true, 1]"));
        assert!(!passes("0346279/flock.sh", "quelea | is_true '.[]'", "[false, true]"));
    }

    /// `is_true` is the way to test JSON: `jq -e` of version 1.6 succeeds on empty input.
    #[test]
    fn no_script_relies_on_the_exit_status_of_jq() {
        let mut grep = Command::new("grep");
        grep.args(["-rnE", "--include=*.sh", "--exclude=make.sh", "jq (-[a-z]*e|--exit-status)"]);
        let found = grep.args(releases().unwrap()).output().unwrap();
        assert_eq!(found.status.code(), Some(1), "{}", String::from_utf8_lossy(&found.stdout));
    }

    #[test]
    fn upgrades_start_from_a_release() {
        assert!(latest().unwrap().join("upgrade.sh").exists());
    }
}
