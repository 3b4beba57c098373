//! PostgreSQL on a Ceph image moves in a drain, after a power cut, and away from a machine that is
//! frozen or cut off.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use images::cpio::Archive;

use super::Rack;
use crate::cluster::name;
use crate::figures::Figure;
use crate::pace::eventually;
use crate::scenario::data::{IMAGE, postgres};
use crate::scenario::{Outcome, operator::*, passed};
use crate::{Disk, Env};

const PROGRAMS: &str = include_str!("../shared_volumes/image.sh");
const POOL: &str = "10.77.0.200:volumes";

/// The second container keeps writing on a machine that resumes, until it is stopped.
const DATABASE: &str = r#"app = "db"
place = { require = ["node != n1"] }
[[volume]]
name = "pgdata"
kind = "named"
class = "store"
fill = false
[[container]]
name = "db"
image = "pg"
user = "postgres"
command = ["/bin/database"]
mounts = [{ volume = "pgdata", path = "/data" }]
stop = { signal = "INT", grace = "30s" }
ready = { exec = ["/pg/pg_isready", "-h", "/socket"], every = "3s", timeout = "20s" }
[[container]]
name = "files"
image = "box"
command = ["/writer"]
stop = { grace = "5s" }
mounts = [{ volume = "pgdata", path = "/data", subpath = "files" }]
"#;

const CLIENT: &str = r#"app = "client"
place = { require = ["node == n1"] }
[[container]]
name = "c"
image = "pg"
command = ["/bin/writer"]
"#;

pub(super) type Fault = fn(&mut Rack, usize) -> Result<()>;

pub(in crate::scenario) fn run(env: &Env, test: &str) -> Result<Outcome> {
    with_database(env, test, Archive::new(), |rack, test| {
        add_class(rack)?;
        rack.run("node set all log_level=debug")?;
        let figures = endure(rack, test, [resume, return_late])?;
        check_image(rack).map(|()| figures)
    })
}

/// Every machine gets `files`.
pub(super) fn with_database(
    env: &Env,
    test: &str,
    files: Archive,
    steps: impl FnOnce(&mut Rack, &str) -> Result<Vec<Figure>>,
) -> Result<Outcome> {
    let builder = flock!(env, test, 3).args("quelea.state=format:auto").extra(files);
    let builder = builder.each(|_, machine| {
        machine.disks.push(Disk::virtio(2048));
        machine.memory_mib = Some(1024);
    });
    let mut rack = Rack::start(builder, postgres(env, test, PROGRAMS)?, "true")?;
    let result = steps(&mut rack, test);
    let figures = rack.explain(result)?;
    drop(rack.server);
    Ok(passed(env, rack.cluster, figures))
}

fn add_class(rack: &mut Rack) -> Result<()> {
    let key = rack.server.run(super::CEPH_SERVER)?;
    rack.ctls[0].write("/tmp/right", &key)?;
    rack.ctls[0].write("/tmp/wrong", &rack.server.run("ceph-authtool --gen-print-key")?)?;
    let add = |file| {
        [
            "volume",
            "class",
            "add",
            "store",
            "--rbd",
            POOL,
            "--user",
            "flock",
            "--option=osd_request_timeout=40",
            "--password-file",
            file,
        ]
    };
    rack.refuses(&add("/tmp/wrong"), "denies access")?;
    rack.quelea(&add("/tmp/right"))?;
    rack.refuses(&["volume", "create", "absent", "--class", "store"], "rbd create")
}

/// Runs the database on the class `store` through all faults. The two functions
/// bring a machine back that was frozen, and one that was cut off.
pub(super) fn endure(
    rack: &mut Rack,
    test: &str,
    [resume, return_late]: [Fault; 2],
) -> Result<Vec<Figure>> {
    rack.quelea(&["image", "import", &format!("/{IMAGE}")])?;
    eprintln!("{}", rack.deploy("db.toml", DATABASE)?);
    rack.deploy("client.toml", CLIENT)?;
    let faults: [(&str, Fault, Fault); 4] = [
        (
            "drain_s",
            |rack, machine| rack.quelea(&["drain", &name(machine)]).map(drop),
            |rack, machine| rack.quelea(&["uncordon", &name(machine)]).map(drop),
        ),
        ("power_cut_s", |rack, machine| rack.cluster.vms[machine].kill(), Rack::power_on),
        ("freeze_s", |rack, machine| rack.cluster.vms[machine].pause(true), resume),
        ("partition_s", |rack, machine| rack.cluster.vms[machine].link(false), return_late),
    ];
    let (mut figures, mut rows) = (Vec::new(), 0);
    for (metric, fault, repair) in faults {
        let home = rack.home_of("db", seconds(180))?;
        verify(rack, home)?;
        let start = Instant::now();
        fault(rack, home)?;
        eventually(seconds(240), "the other machine takes over", || {
            ensure!(rack.home_of("db", seconds(1))? != home, "it is still on {}", name(home));
            Ok(())
        })?;
        let took = start.elapsed().as_secs_f64();
        repair(rack, home)?;
        rows = verify(rack, 3 - home).with_context(|| format!("after the step {metric}"))?;
        eprintln!("     {metric}: {took:.0}; {rows} rows");
        figures.push(Figure::lower(test, metric, took, "s", None));
    }
    figures.push(Figure::lower(test, "acknowledged_rows", rows as f64, "rows", None));
    // One of these has failed the scenario.
    figures.push(Figure::lower(test, "commits_lost", 0.0, "rows", Some(0.0)));
    figures.push(Figure::lower(test, "writes_after_takeover", 0.0, "files", Some(0.0)));
    Ok(figures)
}

/// A write of the old machine would have damaged the file system.
fn check_image(rack: &mut Rack) -> Result<()> {
    rack.quelea(&["stop", "db"])?;
    eventually(seconds(60), "the image is unmapped", || {
        let status = rack.server.run("rbd -c ceph.conf status volumes/default.pgdata")?;
        ensure!(status.contains("Watchers: none"), "{status}");
        Ok(())
    })?;
    rack.server.run(
        "export CEPH_CONF=$PWD/ceph.conf
         rbd export --no-progress volumes/default.pgdata image && e2fsck -fn image",
    )?;
    Ok(())
}

fn resume(rack: &mut Rack, machine: usize) -> Result<()> {
    rack.cluster.vms[machine].pause(false)?;
    rack.wait_for_members(3).and_then(|()| lets_go(rack, machine))
}

/// The machine returns after Ceph has forgotten that it is locked out.
fn return_late(rack: &mut Rack, machine: usize) -> Result<()> {
    lets_go(rack, machine)?;
    rack.server.run("ceph -c ceph.conf osd blocklist clear")?;
    rack.cluster.vms[machine].link(true)?;
    rack.wait_for_members(3)
}

/// Waits until a machine has given up its mapping.
fn lets_go(rack: &mut Rack, machine: usize) -> Result<()> {
    eventually(seconds(120), "the old machine lets go", || {
        sleep(seconds(1));
        let devices = rack.ctls[machine].list("/sys/bus/rbd/devices")?;
        ensure!(devices.is_empty(), "{} has mapped {devices:?}", name(machine));
        Ok(())
    })
}

/// Waits for new commits. Then every row and file that any machine has acknowledged must be there:
/// a file that the old machine wrote after the takeover would not. Returns the number of rows.
pub(super) fn verify(rack: &mut Rack, home: usize) -> Result<usize> {
    let exec = |rack: &mut Rack, pod, argv: &[&str]| -> Result<BTreeSet<String>> {
        let text = rack.ctls[0].run(&[&[super::QUELEA, "exec", pod, "--"], argv].concat())?;
        Ok(text.split_inclusive('\n').filter_map(|l| Some(l.strip_suffix('\n')?.into())).collect())
    };
    let committed = |rack: &mut Rack| exec(rack, "client.0", &["/bin/cat", "/tmp/rows"]);
    let before = committed(rack)?.len();
    let rows = eventually(seconds(180), "new rows are committed", || {
        sleep(seconds(2));
        let rows = committed(rack)?;
        ensure!(rows.len() > before + 100, "{} rows", rows.len());
        Ok(rows)
    })?;
    rack.wait_for_writes(&[home])?;
    let files: BTreeSet<String> = rack.acknowledged().into_iter().collect();
    let select = ["/pg/psql", "-h/socket", "-Upostgres", "-XAtc", "select id from orders"];
    let lost = &rows - &exec(rack, "db.0", &select)?;
    ensure!(lost.is_empty(), "committed rows are lost: {lost:?}");
    let lost = &files - &exec(rack, "db.0", &["/bin/busybox", "ls", "/data/files"])?;
    ensure!(lost.is_empty(), "acknowledged files are not in the volume: {lost:?}");
    Ok(rows.len())
}
