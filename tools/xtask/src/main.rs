//! `cargo xtask`: the tasks of a developer's clone. It runs only commands that a user could type.

#[cfg(test)]
#[macro_use]
extern crate skip;

mod bench;
mod budgets;
mod check;
mod compare;
mod cross;
mod demo;
mod deps;
mod docs;
mod drill;
mod escape;
mod layers;
mod lint;
mod package;
mod packages;
mod qemu;
mod release;
mod released;
mod run;
mod serve;
mod sim;
mod spec;
mod stacks;
mod style;
mod sudo;
mod test;

use anyhow::Result;
use clap::{Parser, Subcommand};

/// Build, demonstrate, test and benchmark Quelea
#[derive(Parser)]
#[command(name = "cargo xtask", max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Build the release binaries
    Build {
        /// Build for another machine. `quelea` then finds that quelead beside itself
        #[arg(long, value_enum, default_value_t = cross::Platform::HOST)]
        platform: cross::Platform,
        /// Cargo profile: `fast` builds in a tenth of the time
        #[arg(long, default_value = "release")]
        profile: String,
        /// Build only quelead-minimal, which has no cargo features but these
        #[arg(long, value_name = "FEATURES", num_args = 0.., value_delimiter = ',')]
        minimal: Option<Vec<String>>,
    },
    /// Start three nodes on this machine and demonstrate the main features
    Demo {
        /// Leave the flock up at the end
        #[arg(long)]
        keep: bool,
        /// Also print the figures as JSON lines at the end
        #[arg(long)]
        json: bool,
    },
    /// Check format and lints, and run the quick tests of the crates that you changed
    Check(check::Options),
    /// Run the tests that CI runs, or all of them with --full
    Test(test::Options),
    /// Check naming and size rules, and count production lines; prints JSON
    Style,
    /// Build the manual as a site with search, in target/docs/site; prints JSON
    Docs,
    /// Run the checks of SPECIFICATION.md, or the benchmarks, and print what fails; prints JSON
    Spec(spec::Options),
    /// Run the seeded simulator; arguments are passed on
    Sim {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Play a seeded operator on dev flocks, and check that no command loses data; prints JSON
    #[command(disable_help_flag = true)]
    Drill {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Run a benchmark against its goals and peers
    Bench {
        #[arg(value_parser = clap::builder::PossibleValuesParser::new(bench::names()))]
        name: String,
        #[command(flatten)]
        options: bench::Options,
    },
    /// Build a boot image in target/image/SET: kernel, initramfs, iPXE script and unified kernel
    /// image
    Image {
        /// Kernel modules to include: `qemu`, or `rack` for server NICs and disks
        #[arg(long, default_value = "rack", value_parser = ["qemu", "rack"])]
        set: String,
    },
    /// Build Debian packages and tarballs in target/package
    Package(package::Options),
    /// Build the files of a release in target/dist, with SBOMs and checksums
    Release(release::Options),
    /// Attempt every known container escape, in namespaces and on a QEMU machine
    Escape(escape::Options),
    /// Compare container behaviour with crun and runc, configured as by podman
    Compat {
        /// Run only behaviours with this prefix (users, mounts/link)
        #[arg(default_value = "")]
        only: String,
    },
    /// Run the same files here and under Docker or Kubernetes, and compare; prints JSON
    Compare(compare::Options),
    /// Deploy, update, roll back and drain real applications from their files; prints JSON
    Stacks {
        /// The applications [default: all]
        #[arg(value_parser = clap::builder::PossibleValuesParser::new(stacks::names()))]
        names: Vec<String>,
    },
    /// Run the tests on QEMU machines, each with a kernel of its own
    Qemu(qemu::Options),
    /// Run a stack on three Debian machines under load and seeded faults; prints JSON
    Chaos(qemu::Chaos),
}

fn main() -> Result<()> {
    let result = perform(Cli::parse().task);
    sudo::return_build_files();
    result
}

fn perform(task: Task) -> Result<()> {
    match task {
        Task::Build { platform, profile, minimal: Some(features) } => {
            run::build_minimal(platform, &profile, &features).map(drop)
        }
        Task::Build { platform, profile, minimal: None } => {
            run::build_for(platform, &profile).map(drop)
        }
        Task::Demo { keep, json } => demo::demo(keep, json),
        Task::Check(options) => check::check(&options),
        Task::Test(options) => test::test(&options),
        Task::Style => style::check(),
        Task::Docs => docs::build(),
        Task::Spec(options) => spec::spec(&options),
        Task::Sim { args } => run::sim(&args.iter().map(String::as_str).collect::<Vec<_>>()),
        Task::Drill { args } => drill::drill(&args),
        Task::Bench { name, options } => bench::bench(&name, &options),
        Task::Image { set } => run::image(&set).map(drop),
        Task::Package(options) => package::package(&options),
        Task::Release(options) => release::release(&options),
        Task::Escape(options) => escape::escape(&options),
        Task::Compat { only } => run::compat(&only),
        Task::Compare(options) => compare::compare(&options),
        Task::Stacks { names } => stacks::run(&names),
        Task::Qemu(asked) => qemu::qemu(&asked),
        Task::Chaos(options) => qemu::chaos(options),
    }
}
