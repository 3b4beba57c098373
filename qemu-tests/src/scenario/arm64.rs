//! arm64 machines, beside an x86-64 operator and x86-64 nodes.

pub(super) mod installed;
pub(super) mod mixed;

use std::path::PathBuf;
use std::process::Command;

use abi::Arch;
use anyhow::{Context as _, Result, ensure};
use images::cpio::Archive;
use images::deb::Apt;
use images::{Flavour, Initramfs, Kernel, Set};

use super::suites::{self, SUITE, SUITES};
use super::{Outcome, site};
use crate::env::{GUEST, with_helper};
use crate::firmware::Firmware;
use crate::{Cluster, Disk, Env, Machine, vm};

/// A program that is built for arm64.
pub(super) fn program(env: &Env, name: &str) -> Result<PathBuf> {
    let dir = env.options.arm64.as_ref().context("no --arm64 DIR; run `cargo xtask qemu`")?;
    Ok(std::path::absolute(dir.join(name))?)
}

/// A machine that has only its firmware, which holds the uncompressed kernel three times.
fn machine(firmware: Firmware, disks: Vec<Disk>) -> Machine {
    Machine { arch: Arch::Arm64, memory_mib: Some(1024), ..site::machine(firmware, disks) }
}

/// libseccomp's compiler for arm64, as a static program.
fn seccomp_oracle(apt: &Apt, test: &str) -> Result<Vec<u8>> {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/../initd/containers/tests/seccomp_oracle.c");
    let (usr, dir) = (apt.unpacked("libseccomp-dev")?.join("usr"), vm::test_dir(test)?);
    let mut cc = Command::new("aarch64-linux-gnu-gcc");
    cc.args(["-static", source, "-I"]).arg(usr.join("include")).arg("-o").arg(dir.join("oracle"));
    ensure!(cc.arg(usr.join("lib/aarch64-linux-gnu/libseccomp.a")).status()?.success(), "{cc:?}");
    Ok(std::fs::read(dir.join("oracle"))?)
}

/// The tests of `containers` that need a kernel, and the comparison of the seccomp filters with
/// libseccomp's.
pub(super) fn escape_suite(env: &Env, test: &str) -> Result<Outcome> {
    let apt = Apt::new(Arch::Arm64, &env.cache);
    let (kernel, guest) = (Kernel::fetch(Flavour::Cloud, &apt)?, program(env, "quelea-guest")?);
    let image = with_helper(Initramfs::build(Set::Qemu, &kernel, &guest, &[])?, &guest)?;
    let mut files = Archive::new();
    for name in ["it", "initd-escape", "initd-probe"] {
        files.file_from(&format!("{SUITE}/{name}"), 0o755, &program(env, name)?)?;
    }
    files.file("usr/bin/oracle", 0o755, seccomp_oracle(&apt, test)?)?;
    files.symlink("usr/bin/ip", &format!("/{GUEST}"))?;
    let args = format!("{} QUELEA_SECCOMP_ORACLE=/usr/bin/oracle rdinit=/{GUEST}", suites::ARGS);
    let builder = Cluster::builder(env, test).memory_mib(512).args(&args).extra(files);
    let builder = builder.each(|_, machine| {
        (machine.arch, machine.image) =
            (Arch::Arm64, Some((kernel.vmlinuz.clone(), image.clone())));
    });
    suites::run(env, builder, &[&[("seccomp", &[][..])], SUITES].concat())
}
