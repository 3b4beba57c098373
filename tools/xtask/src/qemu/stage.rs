//! The stage `qemu`: which scenarios a tier has, and which of them run side by side.

use std::process::Command;
use std::sync::{Mutex, PoisonError, mpsc};
use std::thread;
use std::time::Instant;

use anyhow::{Result, ensure};
use previous::Profile;

use super::{Options, arm64, harness};
use crate::cross::Platform;
use crate::run;
use crate::test::{Run, Tier};

/// Each light scenario takes up to 2 GiB of memory.
const SIDE_BY_SIDE_MAX: usize = 6;

type Build = fn() -> Result<()>;

/// The scenarios that need a further build, by the start of their names.
const BUILDS: [(&str, Build); 5] = [
    ("previous_build", || previous::quelead(Profile::Fast).map(drop)),
    ("install_release", || previous::program(previous::COMMIT, "quelea", Profile::Fast).map(drop)),
    ("install_previous", || {
        previous::program(previous::BEFORE_INSTALLER, "quelead", Profile::Fast).map(drop)
    }),
    ("minimal", || run::build_minimal(Platform::HOST, "release", &[]).map(drop)),
    ("arm64", || arm64::programs("release").map(drop)),
];

/// The scenarios of a tier, in the order of their groups.
#[derive(Debug, Default, PartialEq, Eq)]
struct Groups<'a> {
    /// They run one at a time, and leave idle CPU time to the builds.
    alone: Vec<&'a str>,
    after_builds: Vec<&'a str>,
    light: Vec<&'a str>,
}

/// Sorts the lines of the harness's `--list`.
fn groups<'a>(list: &'a str, is_wanted: &dyn Fn(&str) -> bool) -> Groups<'a> {
    let mut groups = Groups::default();
    for line in list.lines() {
        let name = line.split(' ').next().unwrap_or_default();
        let group = match line.rsplit(' ').next() {
            _ if !is_wanted(name) => continue,
            Some("[benchmark]" | "[endurance]") => continue,
            Some("[light]") => &mut groups.light,
            _ if BUILDS.iter().any(|(start, _)| name.starts_with(start)) => {
                &mut groups.after_builds
            }
            _ => &mut groups.alone,
        };
        group.push(name);
    }
    groups
}

/// Runs the short set with the tests' build, or the full tier with release binaries.
pub(crate) fn stage(run: &mut Run) -> Result<()> {
    let smoke = run.tier == Tier::Default;
    let mut list = Command::new(run::build_tests()?.dir.join("qemu-tests"));
    let list = run::output(list.arg("--list").args(smoke.then_some("--smoke")))?;
    let Groups { alone, after_builds, light } = groups(&list, &|name| run.wants(name));
    let command = |name: &str| {
        let profile = if smoke { "dev" } else { "release" }.into();
        let options = Options { names: vec![name.into()], profile, seed: 1, ..Options::default() };
        let mut command = harness(&options)?;
        command.arg("--no-skip");
        anyhow::Ok(command)
    };
    // The commands come first, because cargo would make them wait for the other builds.
    let commands = Result::<Vec<_>>::from_iter(alone.iter().map(|name| command(name)))?;
    let later = || after_builds.iter().chain(&light);
    let builds = BUILDS.iter().filter(|(start, _)| later().any(|name| name.starts_with(start)));
    thread::scope(|scope| {
        scope.spawn(|| build_when_idle(builds.map(|(_, build)| *build)));
        let mut commands = alone.iter().zip(commands);
        commands.try_for_each(|(name, mut command)| run.check(name, || run::check(&mut command)))
    })?;
    after_builds.iter().try_for_each(|name| run.check(name, || run::check(&mut command(name)?)))?;
    let commands = light.iter().map(|name| Ok((*name, command(name)?)));
    side_by_side(run, commands.collect::<Result<_>>()?)
}

/// A failure is left to the scenario that needs the build, which repeats it.
fn build_when_idle(builds: impl Iterator<Item = Build>) {
    // On Linux, the priority is that of this thread and of the processes that it starts.
    let thread = nix::unistd::gettid().to_string();
    if run::output(Command::new("chrt").args(["--idle", "--pid", "0", &thread])).is_ok() {
        builds.for_each(|build| drop(build()));
    }
}

/// Runs one command on each core, and prints the output of each when it has ended.
fn side_by_side(run: &mut Run, commands: Vec<(&str, Command)>) -> Result<()> {
    let queue = Mutex::new(commands.into_iter());
    let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
    let finish = |mut command: Command| {
        let output = command.output()?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        ensure!(output.status.success(), "{text}");
        Ok(text)
    };
    let cores = thread::available_parallelism()?.get().min(SIDE_BY_SIDE_MAX);
    let (sender, results) = mpsc::channel();
    thread::scope(|scope| {
        for sender in vec![sender; cores] {
            scope.spawn(move || {
                while let Some((name, command)) = next() {
                    let start = Instant::now();
                    if sender.send((name, finish(command), start.elapsed())).is_err() {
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
    fn a_tier_leaves_out_long_runs_and_waits_for_builds() {
        let list = "arm64_flock  x\nboot  x [smoke]\nchaos  x [endurance]\ndisk  x [light]\n\
                    done  x\nminimal_node  x [light]\nspeed  x [benchmark]";
        let expected = Groups {
            alone: vec!["boot"],
            after_builds: vec!["arm64_flock"],
            light: vec!["disk", "minimal_node"],
        };
        assert_eq!(groups(list, &|name| name != "done"), expected);
    }
}
