//! Runs the workspace's tests, each in a process of its own, and never twice.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::{Run, Tier};
use crate::run::Suite;
use crate::{deps, packages, run};

/// Tests with real nodes mostly wait: for a node to be missed, a pod to end, a disk to be measured.
const THREADS: usize = 5;
const WITH_NODES: &str = "quelea/flock/";
const TIMEOUT: &str = "360s";
/// It measures a node under all the load that it can take, so other tests would disturb it.
const ALONE: &str = "callers_and_silent_connections";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// A skipped test fails, except for the reasons that `initd/skip` lists.
    Tier(Tier),
    /// A test that cannot run on this machine is named, and does not fail.
    Check,
}

pub(crate) struct Test {
    pub(crate) package: String,
    /// The name of its integration test, or else its kind, such as `lib`.
    pub(crate) target: String,
    pub(crate) name: String,
    is_ignored: bool,
    program: PathBuf,
    dir: PathBuf,
}

impl Test {
    fn id(&self) -> String {
        format!("{}/{}/{}", self.package, self.target, self.name)
    }

    /// Whether it starts real nodes or machines, compares with other container runtimes, or is a
    /// long measurement.
    pub(crate) fn is_slow(&self) -> bool {
        let starts = [WITH_NODES, "quelead/it/compat::", "images/it/"];
        self.is_ignored || starts.iter().any(|start| self.id().starts_with(start))
    }

    /// Its output goes to a file, because a process that it leaves would keep a pipe open.
    fn run(&self, mode: Mode, log: &Path) -> Result<()> {
        let file = File::create(log)?;
        let mut command = Command::new("setpriv");
        // `timeout` ends the test's whole process group, also when this process is interrupted.
        command.args(["--pdeathsig", "TERM", "timeout", "--verbose", "--kill-after=10s", TIMEOUT]);
        command.arg(&self.program).args([
            "--exact",
            &self.name,
            "--include-ignored",
            "--nocapture",
        ]);
        packages::expose(&mut command)
            .envs((mode != Mode::Check).then_some(("QUELEA_NO_SKIP", "1")));
        command.envs((mode == Mode::Tier(Tier::Default)).then_some(("PROPTEST_RNG_SEED", "1")));
        command.current_dir(&self.dir).env("CARGO_MANIFEST_DIR", &self.dir);
        let status =
            command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file).status()?;
        let output = fs::read(log)?;
        fs::remove_file(log)?;
        let output = String::from_utf8_lossy(&output);
        ensure!(status.success(), "{output}{status}");
        let notices = output.lines().filter_map(|line| Some(&line[line.find("SKIP ")?..]));
        notices.for_each(|notice| println!("{notice}"));
        Ok(())
    }
}

/// Builds the tests, unless that has been done, and lists them.
pub(crate) fn list() -> Result<Vec<Test>> {
    list_in(&run::build_tests()?.suites)
}

pub(crate) fn list_in(suites: &[Suite]) -> Result<Vec<Test>> {
    let mut tests = Vec::new();
    for (dir, package) in deps::members()? {
        let dir = run::root().join(dir);
        for suite in suites.iter().filter(|suite| suite.manifest.parent() == Some(&dir)) {
            let names = |flags: &[&str]| -> Result<Vec<String>> {
                let text = run::output(Command::new(&suite.program).arg("--list").args(flags))?;
                Ok(text.lines().filter_map(|it| Some(it.strip_suffix(": test")?.into())).collect())
            };
            let ignored = names(&["--ignored"])?;
            tests.extend(names(&[])?.into_iter().map(|name| Test {
                package: package.clone(),
                target: suite.target.clone(),
                is_ignored: ignored.contains(&name),
                name,
                program: suite.program.clone(),
                dir: dir.clone(),
            }));
        }
    }
    tests.sort_by_cached_key(Test::id);
    Ok(tests)
}

pub(super) fn stage(run: &mut Run) -> Result<()> {
    let mut tests = list()?;
    let lines = include_str!("full-tier.txt").lines();
    let slow = Vec::from_iter(lines.filter(|line| !line.is_empty() && !line.starts_with('#')));
    for id in &slow {
        ensure!(tests.iter().any(|it| it.id() == *id), "full-tier.txt: there is no test {id}");
    }
    if run.tier == Tier::Default {
        let count = tests.len();
        tests.retain(|test| !test.is_ignored && !slow.contains(&test.id().as_str()));
        println!("{} of {count} tests are left to --full", count - tests.len());
    }
    tests.retain(|test| run.wants(&test.id()));
    run_all(tests, Mode::Tier(run.tier), |id, result, took| run.record(id, result, took))
}

/// Runs tests for `cargo xtask check`.
pub(crate) fn check(tests: Vec<Test>) -> Result<()> {
    let (count, mut failed) = (tests.len(), Vec::new());
    run_all(tests, Mode::Check, |id, result, _| {
        if let Err(error) = result {
            println!("FAIL {id}\n{error:#}\n");
            failed.push(id.to_owned());
        }
        Ok(())
    })?;
    println!("{} passed, {} failed", count - failed.len(), failed.len());
    ensure!(failed.is_empty(), "these tests failed:\n  {}", failed.join("\n  "));
    Ok(())
}

type Record<'a> = dyn FnMut(&str, Result<()>, Duration) -> Result<()> + 'a;

fn run_all(
    tests: Vec<Test>,
    mode: Mode,
    mut record: impl FnMut(&str, Result<()>, Duration) -> Result<()>,
) -> Result<()> {
    // Ignored tests are long measurements.
    let (alone, together): (Vec<_>, Vec<_>) =
        tests.into_iter().partition(|test| test.is_ignored || test.name.contains(ALONE));
    let (waiting, computing): (Vec<_>, Vec<_>) =
        together.into_iter().partition(|test| test.id().starts_with(WITH_NODES));
    let [alone, waiting, computing] = [alone, waiting, computing].map(Queue::new);
    // One thread uses the processor time that the others leave.
    let mut threads = vec![vec![&waiting, &computing]; THREADS - 1];
    threads.push(vec![&computing, &waiting]);
    run_on_threads(&threads, mode, &mut record)?;
    run_on_threads(&[vec![&alone]], mode, &mut record)
}

struct Queue {
    tests: Vec<Test>,
    next: AtomicUsize,
}

impl Queue {
    fn new(tests: Vec<Test>) -> Self {
        Self { tests, next: AtomicUsize::new(0) }
    }

    fn take(&self) -> Option<&Test> {
        self.tests.get(self.next.fetch_add(1, Ordering::Relaxed))
    }
}

/// Each thread empties its queues in turn.
fn run_on_threads(threads: &[Vec<&Queue>], mode: Mode, record: &mut Record<'_>) -> Result<()> {
    let (sender, results) = mpsc::channel();
    thread::scope(|scope| {
        for (n, (queues, sender)) in threads.iter().zip(vec![sender; threads.len()]).enumerate() {
            let log = std::env::temp_dir().join(format!("xtask-{}-{n}.log", std::process::id()));
            scope.spawn(move || {
                while let Some(test) = queues.iter().find_map(|queue| queue.take()) {
                    let start = Instant::now();
                    if sender.send((test.id(), test.run(mode, &log), start.elapsed())).is_err() {
                        break;
                    }
                }
            });
        }
        results.into_iter().try_for_each(|(id, result, took)| record(&id, result, took))
    })
}
