//! PostgreSQL on an iSCSI LUN goes through the faults of [`super::rbd`], and those of its target.

use anyhow::{Result, ensure};

use super::{ISCSI_SERVER, Rack, rbd};
use crate::Env;
use crate::pace::eventually;
use crate::scenario::{Outcome, operator::*};

const TARGET: &str = "10.77.0.200/iqn.2026-01.test:san";

pub(in crate::scenario) fn run(env: &Env, test: &str) -> Result<Outcome> {
    rbd::with_database(env, test, |rack, test| {
        add_class(rack)?;
        let figures = rbd::endure(rack, test, [comes_back; 2])?;
        lose_target(rack)?;
        rack.run("stop db")?;
        (0..3).try_for_each(|machine| lets_go(rack, machine))?;
        // A write of an old machine would have damaged the file system.
        rack.server.run("e2fsck -fn lun1").map(|_| figures)
    })
}

fn add_class(rack: &mut Rack) -> Result<()> {
    rack.server.run(ISCSI_SERVER)?;
    std::fs::write(rack.server.dir.join("proxy.py"), include_str!("no_reservations.py"))?;
    rack.server.run("python3 proxy.py >proxy.log 2>&1 & md5sum lun2 >lun2.md5")?;
    rack.ctls[0].write("/tmp/right", "open,sesame\n")?;
    rack.ctls[0].write("/tmp/wrong", "open,barley\n")?;
    let add = format!(
        "volume class add store --iscsi {TARGET}/1 --volume pgdata --user flock --password-file /tmp/right"
    );
    for (right, wrong, words) in [
        ("right", "wrong", "denies access"),
        (" --user flock --password-file /tmp/right", "", "denies access"),
        (":san", ":nas", "no such target"),
        ("/1", "/9", "no disk with this LUN"),
        ("200/", "200:3261/", "no SCSI-3 persistent reservations"),
    ] {
        rack.fails(&add.replace(right, wrong), words)?;
    }
    rack.server.run("kill -STOP $(cat server.pid)")?;
    rack.fails(&add, "does not answer")?;
    rack.server.run("kill -CONT $(cat server.pid)")?;
    rack.run(&add)?;
    let used = add.replace("store", "used").replace("pgdata", "photos");
    rack.fails(&used, "is already volume default/pgdata")?;
    rack.run(&used.replace("/1", "/2"))?;
    rack.fails("volume create photos --class used", "only a blank one is formatted")?;
    rack.server.run("md5sum -c lun2.md5").map(drop)
}

fn comes_back(rack: &mut Rack, machine: usize) -> Result<()> {
    rack.cluster.vms[machine].pause(false)?;
    rack.cluster.vms[machine].link(true)?;
    rack.wait_for_members(3).and_then(|()| lets_go(rack, machine))
}

fn lets_go(rack: &mut Rack, machine: usize) -> Result<()> {
    eventually(seconds(180), "the machine ends its session", || {
        std::thread::sleep(seconds(1));
        let sessions = rack.ctls[machine].list("/sys/class/iscsi_session")?;
        ensure!(sessions.is_empty(), "machine {machine} has {sessions:?}");
        Ok(())
    })
}

/// The target falls silent, and then restarts without its reservations.
fn lose_target(rack: &mut Rack) -> Result<()> {
    let home = rack.home_of("db", seconds(60))?;
    // After a takeover the kernel must know of the target's cache, or it sends no flushes.
    let disk = rack.ctls[home].list("/sys/class/scsi_disk")?.concat();
    let cache = rack.ctls[home].read(&format!("/sys/class/scsi_disk/{disk}/cache_type"))?;
    ensure!(cache.contains("write back"), "{cache}");
    rack.server.run("kill -STOP $(cat server.pid)")?;
    rack.wait_for_why("db", "does not answer", seconds(60))?;
    rack.server.run("kill -9 $(cat server.pid)")?;
    rack.wait_for_why("db", "cannot connect", seconds(120))?;
    rack.server.run(ISCSI_SERVER)?;
    let home = rack.home_of("db", seconds(240))?;
    rbd::verify(rack, home).map(drop)
}
