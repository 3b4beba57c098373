//! The stage `qemu`: which scenarios a tier has, and which of them run side by side.

use std::collections::VecDeque;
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
type Queue = Mutex<VecDeque<(String, Command)>>;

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

/// Scenarios that run side by side: one heavy one at a time, and light ones on the other cores.
#[derive(Debug, Default, PartialEq, Eq)]
struct Group<'a> {
    heavy: Vec<&'a str>,
    light: Vec<&'a str>,
}

/// Sorts the lines of the harness's `--list`. The second group needs further builds.
fn groups<'a>(list: &'a str, is_wanted: &dyn Fn(&str) -> bool) -> [Group<'a>; 2] {
    let mut groups = <[Group<'_>; 2]>::default();
    for line in list.lines() {
        let name = line.split(' ').next().unwrap_or_default();
        let group = &mut groups[usize::from(BUILDS.iter().any(|it| name.starts_with(it.0)))];
        match line.rsplit(' ').next() {
            _ if !is_wanted(name) => {}
            Some("[benchmark]" | "[endurance]") => {}
            Some("[light]") => group.light.push(name),
            _ => group.heavy.push(name),
        }
    }
    groups
}

/// Runs the short set with the tests' build, or the full tier with release binaries.
pub(crate) fn stage(run: &mut Run) -> Result<()> {
    let smoke = run.tier == Tier::Default;
    let mut list = Command::new(run::build_tests()?.dir.join("qemu-tests"));
    let list = run::output(list.arg("--list").args(smoke.then_some("--smoke")))?;
    let [first, later] = groups(&list, &|name| run.wants(name));
    let queue = |names: &[&str]| {
        let command = |name: &&str| {
            let profile = if smoke { "dev" } else { "release" }.into();
            let names = vec![(*name).into()];
            let mut command = harness(&Options { names, profile, seed: 1, ..Options::default() })?;
            command.arg("--no-skip");
            anyhow::Ok(((*name).to_owned(), command))
        };
        anyhow::Ok(Queue::new(names.iter().map(command).collect::<Result<_>>()?))
    };
    // The commands come first, because cargo would make them wait for the other builds.
    let (heavy, light) = (queue(&first.heavy)?, queue(&first.light)?);
    let is_needed = |start| later.heavy.iter().chain(&later.light).any(|it| it.starts_with(start));
    let builds = BUILDS.iter().filter(|(start, _)| is_needed(*start));
    thread::scope(|scope| {
        scope.spawn(|| build_when_idle(builds.map(|(_, build)| *build)));
        side_by_side(run, &heavy, &light)
    })?;
    side_by_side(run, &queue(&later.heavy)?, &queue(&later.light)?)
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
fn side_by_side(run: &mut Run, heavy: &Queue, light: &Queue) -> Result<()> {
    let take = |queue: &Queue| queue.lock().unwrap_or_else(PoisonError::into_inner).pop_front();
    let finish = |mut command: Command| {
        let output = command.output()?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        ensure!(output.status.success(), "{text}");
        Ok(text)
    };
    let cores = thread::available_parallelism()?.get().min(SIDE_BY_SIDE_MAX);
    let (sender, results) = mpsc::channel();
    thread::scope(|scope| {
        for (core, sender) in vec![sender; cores].into_iter().enumerate() {
            let next = move || (core == 0).then(|| take(heavy)).flatten().or_else(|| take(light));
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
            run.record(&name, text.map(|it| print!("{it}")), took)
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
        let expected = [
            Group { heavy: vec!["boot"], light: vec!["disk"] },
            Group { heavy: vec!["arm64_flock"], light: vec!["minimal_node"] },
        ];
        assert_eq!(groups(list, &|name| name != "done"), expected);
    }
}
