//! `cargo xtask escape`: attempts every container escape of docs/reference/escapes.md, in
//! namespaces here and on a machine with real cgroups.

use anyhow::Result;
use clap::Args;

use crate::{qemu, run};

/// The peers to compare with and the programs that the tests call. An absolute path is checked as a
/// file.
const PACKAGES: &[(&str, &str)] = &[
    ("ip", "iproute2"),
    ("crun", "crun"),
    ("runc", "runc"),
    ("cc", "gcc"),
    ("/usr/include/seccomp.h", "libseccomp-dev"),
];

/// The test modules of `containers`: escapes, peers, the seccomp oracle, limits, leaks and broken
/// programs.
const TESTS: &[&str] =
    &["items", "escape", "hostile", "isolation", "seccomp", "limits", "leaks", "bad"];

/// The options of `cargo xtask escape`.
#[derive(Args)]
pub(crate) struct Options {
    /// Run only in namespaces on this machine
    #[arg(long)]
    here: bool,
    /// Also start and stop ten thousand pods and check for leaks; takes minutes
    #[arg(long)]
    ten_thousand: bool,
    /// Cargo profile for the QEMU machine; `fast` builds in a tenth of the time
    #[arg(long, default_value = "release")]
    profile: String,
}

/// Runs the tests, then the scenario.
pub(crate) fn escape(options: &Options) -> Result<()> {
    run::install(PACKAGES)?;
    let tests = || run::cargo(&["test", "--locked", "-p", "containers", "--test", "it", "--"]);
    // One at a time, because they count leaks in their process and on this machine.
    for module in TESTS {
        let args = [&format!("{module}::"), "--test-threads=1"];
        run::check(tests().args(args).env("QUELEA_NO_SKIP", "1"))?;
    }
    if options.ten_thousand {
        run::check(tests().args(["leaks::", "--ignored", "--nocapture"]))?;
    }
    if options.here {
        return Ok(());
    }
    qemu::scenario("escape_suite_real_cgroups", &options.profile)
}
