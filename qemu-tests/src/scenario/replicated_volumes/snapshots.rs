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
/// Overwrites the end of a file that is larger than all buffers on the way to the reader.
const WRITE: &str = "dd of=/data/file bs=1M seek=16 conv=notrunc 2>/dev/null";
/// Leaves room for a store of about 40 MiB.
const FILL_DISK: &str =
    "cd /var/lib/quelea; fallocate -l $(($(stat -fc %a .) / 256 - 220))M filler";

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
            format!("kind = 'named'\nsource = '{name}'\nsize = '128Mi'\nreplicas = {replicas}");
        self.rack.deploy(&app(&top, &volume, "['/busybox', 'sleep', '86400']"))?;
        if replicas > 1 {
            self.rack.healthy(name)?;
        }
        self.keeps_its_moment(replicas > 1).context("writes and a resize")?;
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

    fn keeps_its_moment(&mut self, is_device: bool) -> Result<()> {
        let sum = self.in_pod(&format!("dd if=/dev/zero of=/data/file bs=1M count=16 2>/dev/null; printf 1 | {WRITE}; md5sum </data/file"))?;
        self.begin_export()?;
        // The resize of a directory waits for the export.
        if is_device {
            self.rack.quelea(&["volume", "resize", self.name, "192Mi"])?;
            self.in_pod("until test $(stat -fc %b /data) -gt 32768; do sleep 1; done")?;
        }
        self.in_pod(&format!("printf 2 | {WRITE}; sync"))?;
        self.end_export(sum.trim())
    }

    fn overflows(&mut self) -> Result<()> {
        let sum = self.in_pod("md5sum </data/file")?;
        self.rack.on_machine(HOME, FILL_DISK)?;
        self.begin_export()?;
        self.in_pod(
            "dd if=/dev/zero of=/data/more bs=1M count=56 conv=fsync && rm /data/more && sync",
        )?;
        self.end_export("the snapshot was lost")?;
        self.rack
            .on_machine(HOME, "rm /var/lib/quelea/filler; echo 3 >/proc/sys/vm/drop_caches")?;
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
        one_view(&mut [&mut self.rack.ctls[0]], 3, seconds(60))?;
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
        self.wait_until(0, "touch /tmp/go; cat /tmp/export", |text| text.contains("  -\n"))?;
        let text = self.rack.ctls[0].read("/tmp/export")?;
        ensure!(text.contains(words), "the export has printed: {text}");
        eprintln!("     {}: {}", self.name, text.trim_end());
        let devices = "cat /sys/block/dm-*/dm/name /sys/block/loop*/loop/backing_file; true";
        let traces = ["_snapshot", "_store", "_real", "deleted"];
        self.wait_until(HOME, devices, |all| !traces.iter().any(|it| all.contains(it)))
    }
}
