//! Whether the tests, benchmarks and scenarios that a command names exist.

use anyhow::{Context as _, Result, bail, ensure};
use clap::Parser as _;

use crate::{Cli, Task, bench, run};

/// Read as text, because building the harness for its `--list` takes a minute.
const SCENARIO_TABLE: &str = "qemu-tests/src/scenario/list.rs";

struct Test {
    package: String,
    /// The name of its integration test, or `lib`.
    target: String,
    name: String,
}

pub(super) struct Catalog {
    tests: Vec<Test>,
    scenarios: Vec<String>,
}

/// The variables in front of `cargo`, and its arguments. Single quotes keep words together.
pub(super) fn split(command: &str) -> (Vec<(&str, &str)>, Vec<&str>) {
    let (variables, rest) = command.split_once("cargo ").unwrap_or_default();
    let mut args = Vec::new();
    for (at, part) in rest.split('\'').enumerate() {
        if at % 2 == 0 { args.extend(part.split_whitespace()) } else { args.push(part) }
    }
    (variables.split_whitespace().filter_map(|word| word.split_once('=')).collect(), args)
}

impl Catalog {
    /// Builds the tests, unless that has been done.
    pub(super) fn load() -> Result<Self> {
        let tests = crate::test::unit::list()?.into_iter();
        let tests = tests
            .map(|it| Test { package: it.package, target: it.target, name: it.name })
            .collect();
        let table = std::fs::read_to_string(run::root().join(SCENARIO_TABLE))?;
        // A name is the first argument of a call.
        let names = table.split('(').filter_map(|rest| rest.trim_start().strip_prefix('"'));
        let scenarios = names.filter_map(|it| Some(it.split_once('"')?.0.to_owned())).collect();
        Ok(Self { tests, scenarios })
    }

    pub(super) fn check(&self, command: &str) -> Result<()> {
        match &split(command).1[..] {
            args @ ["xtask", ..] => self.check_task(args),
            ["test", args @ ..] => self.check_tests(args),
            ["run", "-p", package, ..] | ["run", "--release", "-p", package, ..] => {
                self.check_tests(&["-p", package])
            }
            _ => bail!("it is no command of xtask, cargo test or cargo run"),
        }
    }

    fn check_task(&self, args: &[&str]) -> Result<()> {
        match Cli::try_parse_from(args)?.task {
            Task::Bench { name, options } => bench::check(&name, &options),
            Task::Test(options) if options.stages == ["unit"] => {
                self.check_tests(&Vec::from_iter(options.only.iter().map(String::as_str)))
            }
            Task::Test(options) => crate::test::check_names(&options.stages),
            Task::Qemu(options) => options.names.iter().try_for_each(|name| {
                let exists = self.scenarios.iter().any(|scenario| scenario.starts_with(name));
                exists.then_some(()).with_context(|| format!("no scenario {name}"))
            }),
            _ => Ok(()),
        }
    }

    /// Each filter must select a test.
    fn check_tests(&self, args: &[&str]) -> Result<()> {
        let (mut packages, mut target, mut filters) = (Vec::new(), None, Vec::new());
        let mut args = args.iter().copied().take_while(|arg| *arg != "--");
        while let Some(arg) = args.next() {
            match arg {
                "-p" => packages.extend(args.next()),
                "--test" => target = args.next(),
                "--lib" => target = Some("lib"),
                _ if arg.starts_with('-') => bail!("{arg} is not understood"),
                filter => filters.push(filter),
            }
        }
        let in_target = |test: &&Test| target.is_none_or(|target| target == test.target);
        let tests = || self.tests.iter().filter(in_target);
        for package in &packages {
            ensure!(tests().any(|test| test.package == *package), "no such tests in {package}");
        }
        let in_package = |test: &Test| packages.is_empty() || packages.contains(&&*test.package);
        for filter in filters {
            let exists = tests().any(|test| in_package(test) && test.name.contains(filter));
            ensure!(exists, "no test matches {filter}");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_must_name_what_exists() {
        let test = Test { package: "a".into(), target: "flock".into(), name: "net::drain".into() };
        let catalog = Catalog { tests: vec![test], scenarios: vec!["older_kernel".into()] };
        for (command, exists) in [
            ("X=1 cargo test -p a --test flock drain", true),
            ("cargo test -p a -- --ignored", true),
            ("cargo test -p a --lib drain", false),
            ("cargo test -p b", false),
            ("cargo xtask test unit --only net::", true),
            ("cargo xtask test unit --only gone", false),
            ("cargo xtask qemu older", true),
            ("cargo xtask qemu newer", false),
            ("cargo xtask bench sched --only failover_", true),
            ("cargo xtask bench sched --only gone", false),
            ("cargo xtask test gone", false),
            ("cargo xtask build --gone", false),
        ] {
            assert_eq!(catalog.check(command).is_ok(), exists, "{command}");
        }
    }
}
