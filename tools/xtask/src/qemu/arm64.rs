//! What the `arm64_*` scenarios run.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::cross::Platform;
use crate::run::{self, BuildCache};

pub(super) const PACKAGES: &[(&str, &str)] = &[
    ("qemu-system-aarch64", "qemu-system-arm"),
    ("/usr/share/AAVMF/AAVMF_CODE.fd", "qemu-efi-aarch64"),
    // Runs the package scripts of the Debian server.
    ("/usr/lib/binfmt.d/qemu-aarch64.conf", "qemu-user-static"),
    ("buildah", "buildah"),
];

/// Builds the programs, and returns the directory that has them all. A run has one profile.
pub(super) fn programs(profile: &str) -> Result<PathBuf> {
    static MADE: BuildCache = BuildCache::new();
    MADE.once(|| build(profile))
}

fn build(profile: &str) -> Result<PathBuf> {
    run::install(PACKAGES)?;
    let dir = run::build_for(Platform::LinuxArm64, profile)?.dir;
    let builds: [(&str, &[&str]); 2] = [
        ("build", &["-p", "quelea-guest"]),
        ("test", &["-p", "containers", "--test", "it", "--no-run"]),
    ];
    for (subcommand, args) in builds {
        let mut cargo = Platform::LinuxArm64.cargo(subcommand)?;
        for path in run::executables(cargo.args(["--quiet", "--locked"]).args(args))? {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let name = if name.starts_with("it-") { "it" } else { &name };
            let mut strip = Command::new("aarch64-linux-gnu-strip");
            run::check(strip.arg("-o").arg(dir.join(name)).arg(&path))?;
        }
    }
    Ok(dir)
}
