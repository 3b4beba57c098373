//! Gets the programs that tests and benchmarks run, without enabling or starting a service.
//!
//! Servers and QEMU are unpacked below `target`. Tools and libraries are installed, because tests
//! boot and pack the host's own files.

pub(crate) mod backups;
pub(crate) mod debian;
pub(crate) mod helm;
pub(crate) mod python;

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::{env, fs};

use anyhow::{Context as _, Result, ensure};

use crate::{run, sudo};

/// A program or an absolute path, and the package that has it.
pub(crate) type Requirement<'a> = (&'a str, &'a str);

/// The packages that are unpacked, each with the prefixes of the dependencies that go with it.
const UNPACKED: [(&str, &[&str]); 11] = [
    ("frr", &[]),
    ("ipmitool", &[]),
    ("openipmi", &[]),
    ("glewlwyd", &["glewlwyd-common"]),
    ("avahi-daemon", &[]),
    ("prometheus-node-exporter", &[]),
    ("qemu-system-x86", QEMU_PARTS),
    ("qemu-system-arm", QEMU_PARTS),
    ("postgresql", &["postgresql-1", "postgresql-client-1"]),
    ("prometheus", &["promtool"]),
    ("dbus", &["dbus-system-bus-common"]),
];
/// QEMU finds these relative to its program. Installing them would remove the `qemu-utils` of a
/// backport from the host.
const QEMU_PARTS: &[&str] = &["qemu-system-common", "qemu-system-data", "seabios", "ipxe-qemu"];
const SERVICE_TOOLS: [&str; 5] =
    ["deb-systemd-helper", "deb-systemd-invoke", "invoke-rc.d", "update-rc.d", "systemctl"];
const SYSTEM_PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

fn dir() -> PathBuf {
    run::root().join("target/packages")
}

/// The missing packages.
pub(crate) struct Plan {
    install: BTreeSet<String>,
    unpack: Vec<(&'static str, &'static [&'static str])>,
}

impl Plan {
    pub(crate) fn new(needs: &[Requirement]) -> Self {
        let missing = needs.iter().filter(|(program, _)| !run::is_there(program));
        let mut install = BTreeSet::from_iter(missing.map(|(_, package)| (*package).to_owned()));
        let mut unpack = UNPACKED.to_vec();
        unpack.retain(|(name, _)| install.remove(*name) && !stamp(name).exists());
        Self { install, unpack }
    }

    pub(crate) fn announce(&self) {
        if !self.install.is_empty() {
            let names = Vec::from_iter(self.install.iter().cloned()).join(" ");
            println!("installing with apt-get, without enabling or starting a service: {names}");
        }
        if !self.unpack.is_empty() {
            let names = Vec::from_iter(self.unpack.iter().map(|(name, _)| *name)).join(" ");
            println!("unpacking in {}, and installing their libraries: {names}", dir().display());
        }
    }

    pub(crate) fn carry_out(mut self) -> Result<()> {
        if self.install.is_empty() && self.unpack.is_empty() {
            return Ok(());
        }
        update()?;
        for (name, parts) in &self.unpack {
            self.install.extend(unpack_with_parts(name, parts)?);
        }
        let mut install = Command::new("apt-get");
        install.args(["-qq", "-y", "--no-install-recommends", "--no-upgrade", "--no-remove"]);
        install.arg(format!("-oDPkg::Path={}:{SYSTEM_PATH}", service_stand_ins()?.display()));
        install.args(["-oDPkg::Lock::Timeout=300", "install"]).args(&self.install);
        // Ubuntu's needrestart would restart the users of an upgraded library.
        install.env("DEBIAN_FRONTEND", "noninteractive").env("NEEDRESTART_SUSPEND", "1");
        run::output(&mut install)?;
        self.unpack.iter().try_for_each(|(name, _)| Ok(fs::write(stamp(name), "")?))
    }
}

/// Exists once a server and its libraries are complete.
fn stamp(package: &str) -> PathBuf {
    dir().join(format!("{package}.done"))
}

/// Gets what is missing, after announcing it.
pub(crate) fn install(needs: &[Requirement]) -> Result<()> {
    let plan = Plan::new(needs);
    plan.announce();
    plan.carry_out()
}

/// Lets a test find what is below `target`.
pub(crate) fn expose(command: &mut Command) -> &mut Command {
    let (root, backups) = (dir().join("root"), backups::bin());
    let own = env::var("PATH").unwrap_or_default();
    let path = format!(
        "{0}:{own}:{SYSTEM_PATH}:{1}/usr/bin:{1}/usr/sbin:{2}",
        backups.display(),
        root.display(),
        python::redfish_emulator_bin().display()
    );
    command.envs(debian::config_for_guests().map(|file| ("APT_CONFIG", file)));
    command.env("PATH", path).env("QUELEA_UNPACKED", root)
}

/// Refreshes the host's package lists, once in a run.
fn update() -> Result<()> {
    static DONE: OnceLock<String> = OnceLock::new();
    ensure!(run::is_there("apt-get"), "apt-get is missing; the tests need Debian or Ubuntu");
    if DONE.get().is_none() {
        ensure!(sudo::is_root(), "fetching packages needs root; run\n  {}", sudo::advice());
        let _ = DONE.set(run::output(Command::new("apt-get").args(["-qq", "update"]))?);
    }
    Ok(())
}

fn service_stand_ins() -> Result<PathBuf> {
    let dir = dir().join("no-services");
    fs::create_dir_all(&dir)?;
    for path in SERVICE_TOOLS.map(|name| dir.join(name)) {
        fs::write(&path, include_str!("packages/no-services.sh"))?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
    }
    Ok(dir)
}

/// Returns the shared libraries that the unpacked files need.
fn unpack_with_parts(package: &str, parts: &[&str]) -> Result<Vec<String>> {
    unpack(Command::new("apt-get"), package, &dir().join("root"))?;
    let mut depends = Command::new("apt-cache");
    let depends = run::output(depends.args(["depends", package]).env("LC_ALL", "C"))?;
    let mut libraries = Vec::new();
    for name in depends.lines().filter_map(|line| line.trim().strip_prefix("Depends: ")) {
        // No test uses PostgreSQL's JIT compiler or Prometheus's pages.
        let is_unused = name.starts_with("libllvm") || name.starts_with("libjs-");
        if parts.iter().any(|part| name.starts_with(part)) {
            libraries.extend(unpack_with_parts(name, parts)?);
        } else if name.starts_with("lib") && !is_unused {
            libraries.push(name.to_owned());
        }
    }
    Ok(libraries)
}

fn unpack(mut apt_get: Command, package: &str, root: &Path) -> Result<()> {
    let download = dir().join("download");
    let _ = fs::remove_dir_all(&download);
    fs::create_dir_all(&download)?;
    run::output(apt_get.args(["-qq", "download", package]).current_dir(&download))?;
    let file = fs::read_dir(&download)?.next().context("apt-get downloaded nothing")??;
    run::output(Command::new("dpkg-deb").arg("-x").arg(file.path()).arg(root))?;
    Ok(fs::remove_dir_all(download)?)
}
