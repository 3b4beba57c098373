//! `cargo xtask`: what is done from a clone. Nothing here that a user could not type.

mod bench;
mod demo;
mod deps;
mod escape;
mod flock;
mod layers;
mod package;
mod qemu;
mod released;
mod run;
mod sim;
mod style;
mod test;

use anyhow::Result;
use clap::{Parser, Subcommand};

/// Builds, shows, tests and measures Quelea from a clone.
#[derive(Parser)]
#[command(name = "cargo xtask", max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Build the binaries that a machine and an operator run
    Build,
    /// Start a flock of three nodes on this machine and show what it does, step by step
    Demo {
        /// Leave the flock up at the end
        #[arg(long)]
        keep: bool,
        /// Print the figures as JSON lines at the end, too
        #[arg(long)]
        json: bool,
    },
    /// Everything that CI runs
    Test {
        /// Only these stages; `--list` names them
        stages: Vec<String>,
        /// Name the stages
        #[arg(long)]
        list: bool,
    },
    /// Check naming and size rules, and count production lines; prints JSON
    Style,
    /// Run the seeded simulator; arguments are passed on
    Sim {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Measure one part against its goals and its peers
    Bench {
        /// Which: gossip, container, dashboard, exec, image, ingress, map, net or volume
        name: String,
        #[command(flatten)]
        options: bench::Options,
    },
    /// Make what machines boot, in target/image/SET: kernel, initramfs, iPXE script, unified kernel image
    Image {
        /// Which modules it has: `qemu`, or `rack` for server NICs and disks
        #[arg(long, default_value = "rack", value_parser = ["qemu", "rack"])]
        set: String,
    },
    /// Make a Debian package and a tarball of the binaries, in target/package
    Package(package::Options),
    /// Try every way out of a container, in namespaces here and on a machine with real cgroups
    Escape(escape::Asked),
    /// Compare how containers behave here with how crun and runc run them as podman asks
    Compat {
        /// Only behaviours whose names begin so: `users`, `mounts/link`
        #[arg(default_value = "")]
        only: String,
    },
    /// Run the tests on QEMU machines, each with a kernel of its own
    Qemu(qemu::Asked),
}

fn main() -> Result<()> {
    match Cli::parse().task {
        Task::Build => run::build().map(drop),
        Task::Demo { keep, json } => demo::demo(keep, json),
        Task::Test { list: true, .. } => {
            test::list();
            Ok(())
        }
        Task::Test { stages, .. } => test::test(&stages),
        Task::Style => style::check(),
        Task::Sim { args } => run::sim(&args.iter().map(String::as_str).collect::<Vec<_>>()),
        Task::Bench { name, options } => bench::bench(&name, &options),
        Task::Image { set } => run::image(&set),
        Task::Package(options) => package::package(&options),
        Task::Escape(asked) => escape::escape(&asked),
        Task::Compat { only } => run::compat(&only),
        Task::Qemu(asked) => qemu::qemu(&asked),
    }
}
