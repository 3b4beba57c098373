//! Checks the prerequisites of a dev flock, with a fix for each one that is missing.

use std::path::Path;

use anyhow::{Result, bail};
use containers::cgroup::{Cgroups, missing_support};

use ops_context::input;
use ops_context::report::Reporter;

/// Fails with all missing prerequisites at once, and warns about optional ones.
pub fn check(reporter: &dyn Reporter) -> Result<()> {
    if !nix::unistd::geteuid().is_root() {
        let args: Vec<String> = std::env::args().collect();
        bail!(
            "the namespaces, mounts and TUN devices of a dev flock need root; run\n  sudo {}",
            args.join(" ")
        );
    }
    let mut missing = Vec::new();
    if !Path::new("/dev/net/tun").exists() {
        missing.push("/dev/net/tun is missing: run `modprobe tun`".to_owned());
    }
    if find_program("ip").is_none() {
        missing.push("the program `ip` is missing: run `apt-get install iproute2`".to_owned());
    }
    let filesystems = input::SETTINGS.read_text("/proc/filesystems").unwrap_or_default();
    for name in ["overlay", "erofs"] {
        let built_in = filesystems.lines().any(|line| line.split_whitespace().last() == Some(name));
        if !built_in && !load_module(name) {
            missing.push(format!(
                "the {name} file system is missing: run `modprobe {name}`, or use a kernel that \
                 has it"
            ));
        }
    }
    for namespace in ["net", "mnt", "pid", "user", "uts", "ipc", "cgroup"] {
        if !Path::new("/proc/self/ns").join(namespace).exists() {
            missing.push(format!(
                "{namespace} namespaces are missing: use a kernel that supports them"
            ));
        }
    }
    if !missing.is_empty() {
        bail!("cannot start a dev flock on this machine:\n  {}", missing.join("\n  "));
    }
    if let Some(condition) = missing_support(Cgroups::probe().as_ref()) {
        reporter.note(&format!("note: {condition}"));
    }
    Ok(())
}

fn load_module(name: &str) -> bool {
    let Some(modprobe) = find_program("modprobe") else { return false };
    std::process::Command::new(modprobe).arg("-q").arg(name).status().is_ok_and(|s| s.success())
}

/// Finds a program in `PATH` or the sbin directories.
fn find_program(name: &str) -> Option<std::path::PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut dirs: Vec<_> = std::env::split_paths(&path).collect();
    dirs.extend(["/usr/sbin".into(), "/sbin".into()]);
    dirs.into_iter().map(|dir| dir.join(name)).find(|path| path.exists())
}
