//! PostgreSQL on an iSCSI LUN goes through the faults of [`super::rbd`], and those of its target.

mod iscsid;
mod lio;
pub(in crate::scenario) mod one_node;

use anyhow::{Result, ensure};
use images::cpio::Archive;

use super::{ISCSI_SERVER, Rack, rbd};
use crate::Env;
use crate::figures::Figure;
use crate::pace::eventually;
use crate::scenario::{Outcome, operator::*};

const ADD_CLASS: &str = "volume class add store --iscsi 10.77.0.200/iqn.2026-01.test:san/1 \
    --volume pgdata --user flock --password-file /tmp/right";

pub(in crate::scenario) fn on_tgt(env: &Env, test: &str) -> Result<Outcome> {
    rbd::with_database(env, test, Archive::new(), |rack, test| {
        endure(rack, test, ISCSI_SERVER, |_, _| Ok(()))
    })
}

pub(in crate::scenario) fn on_lio(env: &Env, test: &str) -> Result<Outcome> {
    rbd::with_database(env, test, iscsid::files(env)?, |rack, test| {
        lio::install(env, rack)?;
        endure(rack, test, &lio::script(""), iscsid::restart)
    })
}

/// `server` is the script that starts the target. `neighbour` restarts what else runs on a machine.
fn endure(rack: &mut Rack, test: &str, server: &str, neighbour: rbd::Fault) -> Result<Vec<Figure>> {
    rack.server.run(server)?;
    add_class(rack)?;
    (1..3).try_for_each(|machine| neighbour(rack, machine))?;
    let figures = rbd::endure(rack, test, [comes_back; 2])?;
    let home = rack.home_of("db", seconds(60))?;
    stays(rack, |rack| neighbour(rack, home).and_then(|()| reset(rack)))?;
    eprintln!("     reset: {} rows", rbd::verify(rack, home)?);
    // After the takeovers it stays reserved while no pod has it, and another node takes it at once.
    rack.run(&format!("drain {}", crate::cluster::name(home)))?;
    eprintln!("     idle reservation: {} rows", rbd::verify(rack, 3 - home)?);
    rack.run(&format!("uncordon {}", crate::cluster::name(home)))?;
    lose_target(rack, server)?;
    rack.run("stop db")?;
    (0..3).try_for_each(|machine| lets_go(rack, machine))?;
    // A write of an old machine would have damaged the file system.
    rack.server.run("e2fsck -fn lun1").map(|_| figures)
}

/// The addresses and ports from which nodes are connected to the target.
fn connections(rack: &mut Rack) -> Result<String> {
    rack.server.run("ss -Htn state established sport = 3260 | awk '{ print $4 }'")
}

fn reset(rack: &mut Rack) -> Result<()> {
    let before = connections(rack)?;
    rack.server.run("ss -Kt sport = 3260")?;
    ensure!(connections(rack)? != before, "`ss -K` has not reset {before:?}");
    Ok(())
}

/// The pod must go on through the fault, without a restart or a failed write.
fn stays(rack: &mut Rack, fault: impl FnOnce(&mut Rack) -> Result<()>) -> Result<()> {
    let home = rack.home_of("db", seconds(60))?;
    rack.wait_for_writes(&[home])?;
    let first = rack.acknowledged().len() - 1;
    fault(rack)?;
    rack.wait_for_writes(&[home])?;
    let files = rack.acknowledged().split_off(first);
    let follows = |pair: &[String]| {
        let (start, number) = pair[0].rsplit_once('.')?;
        (pair[1] == format!("{start}.{}", number.parse::<u32>().ok()? + 1)).then_some(())
    };
    ensure!(files.windows(2).all(|pair| follows(pair).is_some()), "it has written {files:?}");
    Ok(())
}

fn add_class(rack: &mut Rack) -> Result<()> {
    std::fs::write(rack.server.dir.join("proxy.py"), include_str!("no_reservations.py"))?;
    rack.server.run("python3 proxy.py >proxy.log 2>&1 & md5sum lun2 >lun2.md5")?;
    rack.ctls[0].write("/tmp/right", "open,sesame\n")?;
    rack.ctls[0].write("/tmp/wrong", "open,barley\n")?;
    let add = ADD_CLASS;
    for (right, wrong, words) in [
        ("right", "wrong", "denies access"),
        (" --user flock --password-file /tmp/right", "", "CHAP user and secret"),
        (":san", ":nas", "no such target"),
        ("/1", "/9", "no disk with this LUN"),
        ("200/", "200:3261/", "no SCSI-3 persistent reservations"),
    ] {
        rack.fails(&add.replace(right, wrong), words)?;
    }
    rack.server.run("kill -STOP $(cat server.pid)")?;
    rack.fails(add, "does not answer")?;
    rack.server.run("kill -CONT $(cat server.pid)")?;
    rack.run(add)?;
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
fn lose_target(rack: &mut Rack, server: &str) -> Result<()> {
    let home = rack.home_of("db", seconds(60))?;
    // After a takeover the kernel must know of the target's cache, or it sends no flushes.
    let disk = rack.ctls[home].list("/sys/class/scsi_disk")?.concat();
    let cache = rack.ctls[home].read(&format!("/sys/class/scsi_disk/{disk}/cache_type"))?;
    ensure!(cache.contains("write back"), "{cache}");
    rack.server.run("kill -STOP $(cat server.pid)")?;
    rack.wait_for_why("db", "does not answer", seconds(60))?;
    rack.server.run("kill -9 $(cat server.pid)")?;
    rack.wait_for_why("db", "cannot connect", seconds(120))?;
    rack.server.run(server)?;
    let home = rack.home_of("db", seconds(240))?;
    rbd::verify(rack, home).map(drop)
}
