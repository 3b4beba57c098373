//! How long an app pauses while a volume with a million files, or with 10 GB, is backed up from the
//! kernel's snapshot. The host writes the files, which would take an emulated machine hours.

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};

use super::{REPOSITORY, Rack, app, backup};
use crate::figures::Figure;
use crate::scenario::{Outcome, operator::*};
use crate::{Disk, Env};

/// Each volume, the script that fills it, and the least size of its backup.
const VOLUMES: [(&str, &str, u64); 2] = [
    (
        "files",
        "for d in $(seq 1000); do mkdir $d; yes | head -n 1000 | split -l 1 -a 3 - $d/; done",
        2_000_000,
    ),
    ("bytes", "for f in $(seq 10); do yes $f | head -c 1000000000 >$f; done", 10_000_000_000),
];
/// Logs the machine's uptime after each write that is synced.
const WRITER: &str = r#"["/busybox", "sh", "-c", "while read now rest </proc/uptime; do echo $now >>/data/log; sync /data/log; sleep 0.2; done"]"#;

pub(in crate::scenario) fn run(env: &Env, test: &str) -> Result<Outcome> {
    let (only, mut figures) = (&env.options.only, Vec::new());
    for volume in VOLUMES.iter().filter(|it| only.is_empty() || only.contains(&it.0.into())) {
        let bucket = crate::vm::test_dir(&format!("{test}-s3"))?;
        let builder = flock!(env, test, 1).disk(&Disk::virtio(32 << 10));
        let mut rack = super::start(builder, &bucket)?;
        let result = measure(&mut rack, test, *volume).map(|own| figures.extend(own));
        super::finish(env, rack, &bucket, result.map(|()| Vec::new()))?;
    }
    ensure!(!figures.is_empty(), "the volumes are `files` and `bytes`");
    Ok(Outcome::Passed(figures))
}

fn measure(
    rack: &mut Rack,
    test: &str,
    (name, fill, bytes): (&str, &str, u64),
) -> Result<[Figure; 2]> {
    rack.deploy("app.toml", &app("app = 'writer'\nfs_group = 34", "", WRITER))?;
    let vm = &mut rack.cluster.vms[0];
    vm.line("grown from", seconds(120))?;
    vm.power_button()?;
    vm.ended(seconds(120))?;
    let disk = vm.plan().disks[0].path().display();
    // The host's kernel may lack quotas. e2fsck counts the new files, and then exits with 1.
    rack.server.run(&format!(
        "debugfs -wR 'feature -quota -project' {disk}; mkdir disk; mount -o loop {disk} disk
         (cd disk/volumes/default/v/named/v; {fill}); umount disk
         debugfs -wR 'feature quota project' {disk}; e2fsck -fy {disk} || [ $? = 1 ]"
    ))?;
    rack.power_on(0)?;
    rack.home_of("writer", seconds(300))?;
    rack.shell("writer.0", ": >/data/log")?;
    let began = Instant::now();
    backup(rack, &format!("enable {REPOSITORY}"), 0, "")?;
    let item = super::wait_for_backup(rack, "default/v", seconds(7200))?;
    let took = began.elapsed().as_secs_f64();
    let saved = query(&mut rack.ctls[0], &["backup", "ls", "v"])?;
    ensure!(
        item["method"] == "snapshot" && saved[0]["bytes"].as_u64() > Some(bytes),
        "{item} {saved}"
    );
    let log = rack.shell("writer.0", "cat /data/log")?;
    let times: Vec<f64> = log.lines().map(str::parse).collect::<Result<_, _>>()?;
    let pause = times.windows(2).map(|it| it[1] - it[0]).reduce(f64::max).context("no writes")?;
    Ok([
        Figure::lower(test, &format!("{name}_longest_pause_s"), pause, "s", Some(5.0)),
        Figure::lower(test, &format!("{name}_backup_s"), took, "s", None),
    ])
}
