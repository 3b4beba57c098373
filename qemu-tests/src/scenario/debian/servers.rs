//! Debian servers on a bridge. The calling thread's new network namespace is the operator's host.

use std::cell::RefCell;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use abi::Arch;
use anyhow::{Context as _, Result, ensure};
use nix::sched::{CloneFlags, unshare};

use crate::cluster::{address, name};
use crate::{pace, sys, vm};

pub(super) const ALL: [usize; 3] = [0, 1, 2];
pub(super) const OPERATOR: &str = "10.77.0.1";
const RECIPE: &str = include_str!("image.sh");
/// Waits until its user namespace has ids, which makes the next program root there.
const OWN_IDS: &str = r#"cat; exec "$@""#;

pub(super) fn output(command: &mut Command) -> Result<String> {
    let what = format!("{:?}", command.get_args().collect::<Vec<_>>());
    let output = command.stdin(Stdio::null()).output().with_context(|| what.clone())?;
    let [out, err] =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    ensure!(output.status.success(), "{what}: {}\n{out}{err}", output.status);
    Ok(out)
}

/// A server's disk and kernel.
#[derive(Clone)]
pub(super) struct Image {
    arch: Arch,
    dir: PathBuf,
    /// They override those of every test machine.
    kernel_args: &'static str,
    /// Larger than the image's own size.
    disk_gib: Option<u32>,
}

impl Image {
    pub(super) fn bare(cache: &Path, arch: Arch) -> Result<Self> {
        Self::build(&cache.join(format!("debian-13-{arch}")), arch, "")
    }

    /// An x86-64 server with more packages, which are separated by commas.
    pub(super) fn with_packages(cache: &Path, name: &str, packages: &str) -> Result<Self> {
        Self::build(&cache.join(format!("debian-13-{name}")), Arch::Amd64, packages)
    }

    pub(super) fn with_apparmor(self) -> Self {
        Self { kernel_args: "lsm=capability,apparmor", ..self }
    }

    pub(super) fn with_disk_gib(self, gib: u32) -> Self {
        Self { disk_gib: Some(gib), ..self }
    }

    /// Builds the image once per recipe.
    fn build(dir: &Path, arch: Arch, packages: &str) -> Result<Self> {
        let (dir, recipe) = (std::path::absolute(dir)?, format!("{RECIPE}{packages}"));
        if fs::read_to_string(dir.join("recipe")).ok().as_ref() != Some(&recipe) {
            fs::create_dir_all(&dir)?;
            let mut unshare = Command::new("unshare");
            if arch != Arch::HOST {
                unshare.args(["--user", "sh", "-c", OWN_IDS, "sh", "unshare"]);
            }
            unshare.args(["--mount", "sh", "-c", RECIPE, "sh", arch.name(), packages]);
            let mut script = unshare.current_dir(&dir).stdin(Stdio::piped()).spawn()?;
            for map in ["uid_map", "gid_map"].iter().filter(|_| arch != Arch::HOST) {
                let path = format!("/proc/{}/{map}", script.id());
                let write = || Ok(fs::write(&path, "0 0 65536")?);
                pace::eventually(Duration::from_secs(5), map, write)?;
            }
            // It closes the standard input first.
            ensure!(script.wait()?.success(), "image.sh has failed");
            fs::write(dir.join("recipe"), recipe)?;
        }
        Ok(Self { arch, dir, kernel_args: "", disk_gib: None })
    }
}

pub(super) struct Servers {
    dir: PathBuf,
    /// The image of each machine.
    images: Vec<Image>,
    machines: Vec<RefCell<Child>>,
}

impl Servers {
    /// Boots a server from each image. `dir` is the operator's home, with `quelea` in `bin`.
    pub(super) fn boot(images: &[Image], dir: &Path) -> Result<Self> {
        unshare(CloneFlags::CLONE_NEWNET)?;
        let mut servers =
            Self { dir: dir.to_owned(), images: images.to_owned(), machines: Vec::new() };
        // ssh ignores $HOME.
        let keys = images.iter().map(|image| format!("-i '{}/key' ", image.dir.display()));
        let ssh = format!(
            "#!/bin/sh\nexec /usr/bin/ssh -F none {}-o UserKnownHostsFile=\"$HOME/known\" \
             -o StrictHostKeyChecking=accept-new -o KexAlgorithms=curve25519-sha256 -o ServerAliveInterval=10 \"$@\"\n",
            String::from_iter(keys)
        );
        fs::write(dir.join("bin/ssh"), ssh)?;
        fs::set_permissions(dir.join("bin/ssh"), fs::Permissions::from_mode(0o755))?;
        servers.local(&format!("ip link set lo up; ip link add lan up address 52:54:00:71:01:00 type bridge; ip addr add {OPERATOR}/24 dev lan"))?;
        for (n, Image { dir: image, disk_gib, .. }) in images.iter().enumerate() {
            servers.local(&format!(
                "ip tuntap add tap{n} mode tap; ip link set tap{n} master lan up"
            ))?;
            output(Command::new("cp").arg(image.join("disk")).arg(dir.join(format!("disk{n}"))))?;
            if let Some(gib) = disk_gib {
                servers.local(&format!("resize2fs -f disk{n} {gib}G"))?;
            }
            servers.machines.push(servers.power_on(n)?.into());
        }
        for n in 0..images.len() {
            pace::eventually(Duration::from_secs(240), "sshd answers", || servers.on(n, "true"))?;
        }
        Ok(servers)
    }

    fn power_on(&self, n: usize) -> Result<Child> {
        let Image { arch, dir: image, kernel_args, .. } = &self.images[n];
        let hardware = format!(
            "-m 1024 -nodefaults -display none -serial stdio \
                 -no-reboot -drive file=disk{n},format=raw,if=virtio,cache=unsafe -device virtio-rng-pci \
                 -netdev tap,id=lan,ifname=tap{n},script=no,downscript=no,vnet_hdr=off \
                 -device virtio-net-pci,netdev=lan,romfile=,mac=52:54:00:71:00:0{n}"
        );
        // Backups on ext4 need tracefs, which a real server has.
        let common = vm::kernel_args(*arch).replace(",trace_eval_init,tracer_init_tracefs", "");
        let args = format!(
            "{common} {kernel_args} root=/dev/vda rw systemd.hostname={} systemd.journald.forward_to_console",
            name(n)
        );
        let mut qemu = vm::emulator(*arch, "tb-size=512");
        qemu.args(hardware.split(' ')).args(["-append", &args]).current_dir(&self.dir);
        qemu.arg("-kernel").arg(image.join("vmlinuz")).arg("-initrd").arg(image.join("initrd"));
        qemu.stdin(Stdio::null()).stdout(
            fs::File::options()
                .create(true)
                .append(true)
                .open(self.dir.join(format!("serial{n}")))?,
        );
        sys::die_with_us(&mut qemu);
        Ok(qemu.spawn()?)
    }

    /// A program on the operator's machine.
    pub(super) fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        let path = format!("{}/bin:/usr/sbin:/usr/bin", self.dir.display());
        command.env_clear().env("PATH", path).env("HOME", &self.dir).current_dir(&self.dir);
        command.env("QUELEA_PULL", "never").env("QUELEA_DEV", "none");
        command
    }

    /// Runs a script on the operator's machine.
    pub(super) fn local(&self, script: &str) -> Result<String> {
        output(self.command("sh").args(["-ec", script]))
    }

    /// Runs a script on a server.
    pub(super) fn on(&self, n: usize, script: &str) -> Result<String> {
        output(self.command("ssh").args([login(n), format!("set -e; {script}")]))
    }

    /// CPU time that the QEMU processes have used. It depends far less on load than wall time.
    pub(super) fn cpu_time(&self) -> Result<Duration> {
        let mut total = Duration::ZERO;
        for machine in &self.machines {
            for thread in fs::read_dir(format!("/proc/{}/task", machine.borrow().id()))? {
                // An IO thread may exit meanwhile.
                let stat = fs::read_to_string(thread?.path().join("schedstat")).unwrap_or_default();
                let ns = stat.split(' ').next().and_then(|ns| ns.parse().ok());
                total += Duration::from_nanos(ns.unwrap_or(0));
            }
        }
        Ok(total)
    }

    pub(super) fn reboot(&self, n: usize) -> Result<()> {
        self.on(n, "(sleep 1; systemctl reboot) >/dev/null 2>&1 &")?;
        pace::eventually(Duration::from_secs(120), "it goes down", || {
            self.machines[n].borrow_mut().try_wait()?.context("QEMU runs")
        })?;
        self.start_again(n)
    }

    pub(super) fn power_off(&self, n: usize) -> Result<()> {
        let mut machine = self.machines[n].borrow_mut();
        machine.kill()?;
        Ok(machine.wait().map(drop)?)
    }

    /// Boots a server that is off.
    pub(super) fn start_again(&self, n: usize) -> Result<()> {
        *self.machines[n].borrow_mut() = self.power_on(n)?;
        pace::eventually(Duration::from_secs(240), "sshd answers", || self.on(n, "true")).map(drop)
    }

    /// The operator's home directory.
    pub(super) fn home(&self) -> &Path {
        &self.dir
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for machine in self.machines.iter_mut().map(RefCell::get_mut) {
            let _ = machine.kill().and_then(|()| machine.wait());
        }
    }
}

pub(super) fn login(n: usize) -> String {
    format!("root@{}", address(n))
}
