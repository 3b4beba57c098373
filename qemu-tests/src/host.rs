//! A shell on the host, in namespaces of its own, with the address 10.77.0.200 on the switch. It is
//! PID 1 there, so all that it has started ends with it.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};

use anyhow::{Context as _, Result, bail};

use crate::fabric;

const END: &str = "script ended with ";

pub(crate) struct Host {
    /// The working directory of the scripts.
    pub(crate) dir: PathBuf,
    shell: Child,
    output: BufReader<ChildStdout>,
}

impl Host {
    fn spawn(dir: PathBuf, namespaces: &[&str]) -> Result<Self> {
        std::fs::create_dir(&dir)?;
        let mut command = Command::new("unshare");
        command.args(namespaces).args(["--pid", "--fork", "--kill-child", "--mount-proc", "sh"]);
        let command = command.current_dir(&dir).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut shell = command.spawn().context("start unshare")?;
        let output = BufReader::new(shell.stdout.take().context("no output")?);
        let mut server = Self { dir, shell, output };
        server.run("mount -t tmpfs tmpfs /run")?;
        Ok(server)
    }

    /// Stays in the calling thread's network namespace, for machines that are not on the switch.
    pub(crate) fn beside(test_dir: &Path) -> Result<Self> {
        Self::spawn(test_dir.join("host"), &[])
    }

    /// Plugs into this port of the switch in `test_dir`.
    pub(crate) fn start(test_dir: &Path, port: usize) -> Result<Self> {
        let mut server = Self::spawn(test_dir.join(format!("host{port}")), &["--net"])?;
        let (ours, theirs) =
            (fabric::machine_path(test_dir, port), fabric::switch_path(test_dir, port));
        let (ours, theirs) = (ours.display(), theirs.display());
        // QEMU without a machine is a hub between the two.
        server.run(&format!(
            "ip link set lo up
             ip tuntap add lan mode tap
             ip address add 10.77.0.200/24 dev lan
             ip link set lan up
             qemu-system-x86_64 -M none -nodefaults -display none \
               -netdev tap,id=t,ifname=lan,script=no,downscript=no,vnet_hdr=off \
               -netdev dgram,id=d,local.type=unix,local.path={ours},remote.type=unix,remote.path={theirs} \
               -netdev hubport,id=a,hubid=0,netdev=t -netdev hubport,id=b,hubid=0,netdev=d >hub.log 2>&1 &
             busybox nc -ll -p 9000 -e sh -c 'cat >> acknowledged' >nc.log 2>&1 &"
        ))?;
        Ok(server)
    }

    /// Runs a script, which must succeed, and returns its output.
    pub(crate) fn run(&mut self, script: &str) -> Result<String> {
        std::fs::write(self.dir.join("script"), script)?;
        let input = self.shell.stdin.as_mut().context("no input")?;
        writeln!(input, "sh -e script </dev/null 2>&1; echo \"{END}$?\"")?;
        let mut text = String::new();
        for line in (&mut self.output).lines() {
            let line = line?;
            match line.split_once(END) {
                Some((rest, "0")) => return Ok(text + rest),
                Some((rest, _)) => bail!("the script failed: {text}{rest}\n{script}"),
                None => text.extend([&line, "\n"]),
            }
        }
        bail!("the host's shell has ended: {text}")
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        // Without input the shell ends.
        drop(self.shell.stdin.take());
        let _ = self.shell.wait();
    }
}
