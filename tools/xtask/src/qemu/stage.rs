//! The stage `qemu`: which scenarios a tier has, and their run side by side.

use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{OnceLock, mpsc};
use std::thread;
use std::time::Instant;

use anyhow::{Result, ensure};
use previous::Profile;

use super::{Options, arm64, harness, minimal_agent};
use crate::run;
use crate::test::{Run, Tier};

/// A scenario takes up to 4 GiB of memory.
const SIDE_BY_SIDE_MAX: usize = 4;

/// They fail if a machine misses probes, as emulated ones do beside another scenario.
const ALONE: [&str; 2] = ["nfs_server_is_silent", "install_rack_runs_alone"];

type Build = fn() -> Result<()>;

/// The scenarios that need a further build, by the start of their names.
const BUILDS: [(&str, Build); 5] = [
    ("previous_build", || previous::quelead(Profile::Fast).map(drop)),
    ("install_release", || previous::program(previous::COMMIT, "quelea", Profile::Fast).map(drop)),
    ("install_previous", || {
        previous::program(previous::BEFORE_INSTALLER, "quelead", Profile::Fast).map(drop)
    }),
    ("minimal", || minimal_agent().map(drop)),
    ("arm64", || arm64::programs("release").map(drop)),
];

fn needs_build(name: &str) -> bool {
    BUILDS.iter().any(|(start, _)| name.starts_with(start))
}

/// The names in the harness's `--list` that a tier runs. Those that need further builds are last.
fn order<'a>(list: &'a str, is_wanted: &dyn Fn(&str) -> bool) -> Vec<&'a str> {
    let is_long = |line: &str| line.ends_with("[benchmark]") || line.ends_with("[endurance]");
    let names = list.lines().filter(|line| !is_long(line)).filter_map(|it| it.split(' ').next());
    let mut names = Vec::from_iter(names.filter(|name| is_wanted(name)));
    names.sort_by_key(|name| needs_build(name));
    names
}

/// Runs the short set with the tests' build, or the full tier with release binaries.
pub(crate) fn stage(run: &mut Run) -> Result<()> {
    let smoke = run.tier == Tier::Default;
    let mut list = Command::new(run::build_tests()?.dir.join("qemu-tests"));
    let list = run::output(list.arg("--list").args(smoke.then_some("--smoke")))?;
    for name in ALONE.iter().filter(|_| !smoke) {
        ensure!(order(&list, &|it| it == *name).len() == 1, "ALONE: there is no scenario {name}");
    }
    let names = order(&list, &|name| run.wants(name));
    let command = |name: &str| {
        let profile = if smoke { "dev" } else { "release" }.into();
        harness(&Options { names: vec![name.into()], profile, seed: 1, ..Options::default() })
    };
    // This builds what all scenarios need, which cargo would make wait for the further builds.
    names.first().copied().map(command).transpose()?;
    let builds = BUILDS.iter().filter(|(start, _)| names.iter().any(|it| it.starts_with(start)));
    let (alone, together): (Vec<_>, Vec<_>) = names.iter().partition(|name| ALONE.contains(name));
    let cores = thread::available_parallelism()?.get().min(SIDE_BY_SIDE_MAX);
    let built = OnceLock::new();
    thread::scope(|scope| {
        scope.spawn(|| built.get_or_init(|| build_when_idle(builds.map(|(_, build)| *build))));
        side_by_side(run, &alone, 1, &command)?;
        side_by_side(run, &together, cores, &|name| {
            // A scenario builds a release that it lacks, in the same directory as that thread.
            if needs_build(name) {
                built.wait();
            }
            command(name)
        })
    })
}

/// A failure is left to the scenario that needs the build, which repeats it.
fn build_when_idle(builds: impl Iterator<Item = Build>) {
    // On Linux, the priority is that of this thread and of the processes that it starts.
    let thread = nix::unistd::gettid().to_string();
    if run::output(Command::new("chrt").args(["--idle", "--pid", "0", &thread])).is_ok() {
        builds.for_each(|build| drop(build()));
    }
}

/// Runs `at_once` scenarios at a time, and prints the output of each when it has ended.
fn side_by_side(
    run: &mut Run,
    names: &[&str],
    at_once: usize,
    command: &(dyn Fn(&str) -> Result<Command> + Sync),
) -> Result<()> {
    let finish = |name: &str| {
        let output = command(name)?.arg("--no-skip").output()?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        ensure!(output.status.success(), "{text}");
        Ok(text)
    };
    let (next, (sender, results)) = (&AtomicUsize::new(0), mpsc::channel());
    thread::scope(|scope| {
        for sender in vec![sender; at_once] {
            scope.spawn(move || {
                while let Some(name) = names.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let start = Instant::now();
                    if sender.send((name, finish(name), start.elapsed())).is_err() {
                        break;
                    }
                }
            });
        }
        let mut results = results.into_iter();
        results.try_for_each(|(name, text, took)| {
            run.record(name, text.map(|it| print!("{it}")), took)
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tier_leaves_out_long_runs_and_ends_with_those_that_need_builds() {
        let list = "arm64_flock  x\nboot  x [smoke]\nchaos  x [endurance]\nminimal_node  x\n\
                    done  x\ndisk  x\nspeed  x [benchmark]";
        let expected = ["boot", "disk", "arm64_flock", "minimal_node"];
        assert_eq!(order(list, &|name| name != "done"), expected);
    }
}
