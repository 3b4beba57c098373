//! Runs the workspace's tests, each in a process of its own, and never twice.
//!
//! nextest runs them in the same way, but a new machine would spend minutes on compiling it.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::{Run, Tier};
use crate::{deps, packages, run};

/// Most tests wait: for a node to be missed, a pod to end, a disk to be measured.
const THREADS: usize = 4;
const TIMEOUT: &str = "360s";
/// A test that passes is printed if it takes this long.
const SLOW: Duration = Duration::from_secs(5);
/// It measures a node under all the load that it can take, so other tests would disturb it.
const ALONE: &str = "callers_and_silent_connections";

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

    /// Its output goes to a file, because a process that it leaves would keep a pipe open.
    fn run(&self, tier: Tier, log: &Path) -> Result<()> {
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
        // A skipped test fails, except for the reasons that `initd/skip` lists.
        packages::expose(&mut command).env("QUELEA_NO_SKIP", "1");
        command.envs((tier == Tier::Default).then_some(("PROPTEST_RNG_SEED", "1")));
        command.current_dir(&self.dir).env("CARGO_MANIFEST_DIR", &self.dir);
        let status =
            command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file).status()?;
        let output = fs::read(log)?;
        fs::remove_file(log)?;
        ensure!(status.success(), "{}{status}", String::from_utf8_lossy(&output));
        Ok(())
    }
}

/// Builds the tests, unless that has been done, and lists them.
pub(crate) fn list() -> Result<Vec<Test>> {
    let (suites, mut tests) = (&run::build_tests()?.suites, Vec::new());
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
    // Ignored tests are long measurements.
    let (alone, together): (Vec<_>, Vec<_>) =
        tests.into_iter().partition(|test| test.is_ignored || test.name.contains(ALONE));
    run_all(run, &together, THREADS)?;
    run_all(run, &alone, 1)
}

fn run_all(run: &mut Run, tests: &[Test], threads: usize) -> Result<()> {
    let (next, (sender, results)) = (&AtomicUsize::new(0), mpsc::channel());
    let tier = run.tier;
    thread::scope(|scope| {
        for (n, sender) in vec![sender; threads].into_iter().enumerate() {
            let log = std::env::temp_dir().join(format!("xtask-{}-{n}.log", std::process::id()));
            scope.spawn(move || {
                while let Some(test) = tests.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let start = Instant::now();
                    if sender.send((test.id(), test.run(tier, &log), start.elapsed())).is_err() {
                        break;
                    }
                }
            });
        }
        results.into_iter().try_for_each(|(id, result, took)| {
            if result.is_ok() && took >= SLOW {
                println!("ok   {id} ({:.0} s)", took.as_secs_f64());
            }
            run.record(&id, result)
        })
    })
}
