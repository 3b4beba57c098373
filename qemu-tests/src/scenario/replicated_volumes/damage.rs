//! Damage that a disk does silently, or to single sectors, is reported, and commands repair it.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use images::cpio::Archive;

use super::{Rack, app};
use crate::Env;
use crate::cluster::name;
use crate::env::GUEST;
use crate::pace::eventually;
use crate::scenario::{Outcome, operator::*};

/// The file of the copy that is attached.
const COPY: &str = "$(grep -h /data /sys/block/loop*/loop/backing_file)";
const DEVICE: &str = "/run/quelea/replicas/????????????????";
/// Keeps changing a block, which a comparison must not take for damage.
const WRITER: &str = "['/busybox', 'sh', '-c', \
    'while sleep 0.5; do dd if=/dev/urandom of=/data/hot count=1 conv=notrunc,fsync status=none; done']";

type Step = (&'static str, fn(&mut Rack) -> Result<()>);
const STEPS: [Step; 3] =
    [("difference", difference), ("file_system", file_system), ("bad_sector", bad_sector)];

/// The host's e2fsck and debugfs, with their libraries.
fn programs() -> Result<Archive> {
    let listed = Command::new("ldd").args(["/sbin/e2fsck", "/sbin/debugfs"]).output()?.stdout;
    let (listed, mut files) = (String::from_utf8(listed)?, Archive::new());
    let paths = listed.split_whitespace().filter(|it| it.starts_with('/'));
    for path in std::collections::BTreeSet::from_iter(paths.map(|it| it.trim_end_matches(':'))) {
        files.file_from(&path[1..], 0o755, path.as_ref())?;
    }
    Ok(files)
}

/// `--only` picks steps.
pub(in crate::scenario) fn run(env: &Env, test: &str) -> Result<Outcome> {
    let builder = flock!(env, test, 3).extra_of(1, programs()?).extra_of(2, programs()?);
    let mut rack = Rack::start(builder.memory_mib(512), Archive::new(), 1024)?;
    let mut run = || {
        let top = "app = 'app'\nupdate = { watch = '1s' }\nplace = { require = ['node != n1'] }";
        rack.deploy(&app(top, "kind = 'named'\nsize = '128Mi'\nreplicas = 2", WRITER))?;
        rack.in_pod("app.0", "cd /data; mkdir dir; echo kept > dir/file; seq 200000 > big; sync")?;
        rack.quelea(&["node", "label", "n2", "replicas/verify-every=10s"])?;
        let only = &env.options.only;
        for (step, run) in STEPS.iter().filter(|it| only.is_empty() || only.contains(&it.0.into()))
        {
            run(&mut rack).context(*step)?;
        }
        Ok(Vec::new())
    };
    let result = run();
    rack.finish(env, result)
}

/// The block of the volume that has this block of a file.
fn block(rack: &mut Rack, primary: usize, path: &str, index: u32) -> Result<u64> {
    let script = format!("/sbin/debugfs -R 'bmap {path} {index}' {DEVICE}");
    Ok(rack.on_machine(primary, &script)?.trim().parse()?)
}

fn overwrite(rack: &mut Rack, machine: usize, target: &str, block: u64) -> Result<()> {
    let noise = format!("dd if=/dev/urandom bs=4096 count=1 seek={block} conv=notrunc,fsync");
    rack.on_machine(machine, &format!("{noise} of=$(echo {target})")).map(drop)
}

fn reports(rack: &mut Rack, words: &str) -> Result<()> {
    rack.wait_for("data", seconds(120), |it| it["reason"].to_string().contains(words))?;
    eprintln!("{}", rack.quelea(&["volume", "ls"])?);
    eventually(seconds(60), "the alert", || {
        let (_, alerts) = rack.attempt(&["alert", "ls", "-o", "json"])?;
        ensure!(alerts.contains(words), "{alerts}");
        Ok(())
    })
}

/// Runs a command while the app is stopped.
fn repair(rack: &mut Rack, command: &[&str]) -> Result<()> {
    rack.quelea(&["stop", "app"])?;
    eprintln!("{}", rack.quelea(command)?);
    rack.quelea(&["start", "app"]).and_then(|_| rack.healthy("data")).map(drop)
}

/// The bytes of the large file that are wrong on the secondary.
fn wrong_bytes(rack: &mut Rack) -> Result<u32> {
    rack.quelea(&["volume", "move", "data"])?;
    ready(&mut rack.ctls[0], "app", 1, seconds(60))?;
    Ok(rack.in_pod("app.0", "seq 200000 | cmp -l - /data/big 2>&1 | wc -l")?.trim().parse()?)
}

fn difference(rack: &mut Rack) -> Result<()> {
    let (primary, secondary) = rack.healthy("data")?;
    rack.cluster.vms[2].line("finding=None", seconds(90))?;
    let block = block(rack, primary, "/big", 100)?;
    overwrite(rack, primary, COPY, block)?;
    reports(rack, &format!("its copies differ at {} MiB", block >> 8))?;
    repair(rack, &["volume", "restore", "data", "--from", &name(secondary), "--force"])?;
    ensure!(wrong_bytes(rack)? == 0, "the new copy is wrong");
    Ok(())
}

fn file_system(rack: &mut Rack) -> Result<()> {
    let (primary, _) = rack.healthy("data")?;
    let block = block(rack, primary, "/dir", 0)?;
    overwrite(rack, primary, DEVICE, block)?;
    rack.on_machine(primary, "echo 3 > /proc/sys/vm/drop_caches")?;
    rack.in_pod("app.0", "ls /data/dir; :")?;
    reports(rack, "its file system has errors")?;
    rack.refuses(&["volume", "repair", "data"], "quelea stop")?;
    repair(rack, &["volume", "repair", "data"])?;
    let found = rack.in_pod("app.0", "touch /data/dir/new && cat /data/lost+found/*")?;
    ensure!(found.contains("kept"), "lost+found has {found:?}");
    Ok(())
}

/// Nobody acts on the report, and then the good copy is lost.
fn bad_sector(rack: &mut Rack) -> Result<()> {
    let (primary, secondary) = rack.healthy("data")?;
    let at = block(rack, primary, "/big", 100)? * 4096;
    rack.on_machine(primary, &format!("/{GUEST} spoil {COPY} {at}"))?;
    reports(rack, &format!("{} has a bad sector", name(primary)))?;
    rack.cluster.vms[secondary].kill()?;
    rack.cluster.vms[secondary].plan().disks[0].wipe()?;
    rack.power_on(secondary)?;
    reports(rack, "4 KiB of its only current copy")?;
    rack.wait_for("data", seconds(120), |it| it["members"][1]["state"] == "current")?;
    repair(rack, &["volume", "repair", "data"])?;
    let wrong = wrong_bytes(rack)?;
    ensure!((4000..=4096).contains(&wrong), "{wrong} bytes are wrong instead of one block");
    Ok(())
}
