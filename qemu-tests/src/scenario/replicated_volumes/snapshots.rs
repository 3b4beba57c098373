//! The kernel's snapshots of the state disk and of a replicated volume. An export whose reader
//! waits keeps one open, while everything else happens.

use std::thread::sleep;

use anyhow::{Context as _, Result, ensure};
use images::cpio::Archive;

use super::{QUELEA, Rack, app};
use crate::Env;
use crate::pace::eventually;
use crate::scenario::{Outcome, operator::*};

/// The machine of the pods.
const HOME: usize = 1;
const SIGKILL: i32 = 9;
/// Larger than all buffers on the way to the reader, and not synced.
const WRITE: &str =
    "dd if=/dev/zero bs=1M count=24 | tr '\\0' $v | dd of=/data/file conv=notrunc ibs=64k obs=1M";

pub(in crate::scenario) fn run(env: &Env, test: &str) -> Result<Outcome> {
    let mut rack = Rack::start(flock!(env, test, 3).memory_mib(512), Archive::new(), 640)?;
    let result = [("plain", 1), ("mirrored", 2)].into_iter().try_for_each(|(name, replicas)| {
        let is_wanted = env.options.only.is_empty() || env.options.only.iter().any(|it| it == name);
        if is_wanted { Trial { rack: &mut rack, name }.run(replicas).context(name) } else { Ok(()) }
    });
    rack.finish(env, result.map(|()| Vec::new()))
}

struct Trial<'a> {
    rack: &'a mut Rack,
    /// Of the app and of its volume.
    name: &'static str,
}

impl Trial<'_> {
    fn run(&mut self, replicas: u8) -> Result<()> {
        let name = self.name;
        let top = format!(
            "app = '{name}'\nupdate = {{ watch = '1s' }}\nplace = {{ require = ['node == n2'] }}"
        );
        let volume =
            format!("kind = 'named'\nsource = '{name}'\nsize = '256Mi'\nreplicas = {replicas}");
        self.rack.deploy(&app(&top, &volume, "['/busybox', 'sleep', '86400']"))?;
        if replicas > 1 {
            self.rack.healthy(name)?;
        }
        self.keeps_its_moment().context("writes and a resize")?;
        self.overflows().context("a full store")?;
        self.begin_export()?;
        let pid = agent(&mut self.rack.ctls[HOME])?;
        self.rack.ctls[HOME].kill(pid, SIGKILL)?;
        self.end_export("failed").context("a killed agent")?;
        self.shuts_down().context("a shutdown")?;
        self.rack.quelea(&["stop", name]).map(drop)
    }

    fn in_pod(&mut self, script: &str) -> Result<String> {
        eventually(seconds(120), script, || {
            self.rack.in_pod(&format!("{}.0", self.name), script).inspect_err(|_| sleep(seconds(2)))
        })
    }

    fn keeps_its_moment(&mut self) -> Result<()> {
        let sum = self.in_pod(&format!("v=1; {{ {WRITE}; }} 2>/dev/null; md5sum </data/file"))?;
        self.begin_export()?;
        self.rack.quelea(&["volume", "resize", self.name, "288Mi"])?;
        self.in_pod(&format!("v=2; {WRITE}; sync"))?;
        self.end_export(sum.trim())
    }

    fn overflows(&mut self) -> Result<()> {
        let sum = self.in_pod("md5sum </data/file")?;
        self.begin_export()?;
        self.in_pod(
            "dd if=/dev/zero of=/data/more bs=1M count=150 conv=fsync && rm /data/more && sync",
        )?;
        self.end_export("the snapshot was lost")?;
        self.rack.on_machine(HOME, "echo 3 >/proc/sys/vm/drop_caches")?;
        ensure!(self.in_pod("md5sum </data/file")? == sum, "the volume has changed");
        Ok(())
    }

    fn shuts_down(&mut self) -> Result<()> {
        self.in_pod("true")?;
        self.begin_export()?;
        let vm = &mut self.rack.cluster.vms[HOME];
        vm.power_button()?;
        vm.ended(seconds(120))?;
        vm.plan().disks[0].check()?;
        self.rack.power_on(HOME)?;
        let vm = &mut self.rack.cluster.vms[HOME];
        vm.line("the agent has started", seconds(60))?;
        ensure!(!vm.has_printed("not cleanly unmounted"), "the disk was busy at the shutdown");
        self.end_export("failed")?;
        ensure!(self.in_pod("tail -c 1 /data/file")? == "2", "a write is lost");
        Ok(())
    }

    fn wait_until(
        &mut self,
        machine: usize,
        script: &str,
        check: impl Fn(&str) -> bool,
    ) -> Result<()> {
        eventually(seconds(120), script, || {
            sleep(seconds(1));
            let text = self.rack.on_machine(machine, script)?;
            ensure!(check(&text), "{text}\n{}", self.rack.ctls[0].read("/tmp/export")?);
            Ok(())
        })
    }

    fn begin_export(&mut self) -> Result<()> {
        let script = format!(
            "rm -f /tmp/go; {{ {QUELEA} volume export {} || echo failed >&2; }} |
             {{ until test -e /tmp/go; do sleep 1; done; tar -xO ./file | md5sum; }}",
            self.name
        );
        self.rack.ctls[0].spawn(&["/busybox", "sh", "-c", &script], "/tmp/export")?;
        self.wait_until(HOME, "cat /proc/mounts", |all| all.contains(" ext4 ro,nosuid,nodev,rel"))
    }

    /// The export must print these words, and leave no device.
    fn end_export(&mut self, words: &str) -> Result<()> {
        self.wait_until(0, "touch /tmp/go; cat /tmp/export", |text| text.contains(words))?;
        eprintln!("     {}: {}", self.name, self.rack.ctls[0].read("/tmp/export")?.trim_end());
        let devices = "cat /sys/block/dm-*/dm/name /sys/block/loop*/loop/backing_file; true";
        let traces = ["_snapshot", "_store", "_real", "deleted"];
        self.wait_until(HOME, devices, |all| !traces.iter().any(|it| all.contains(it)))
    }
}
