//! Data disks are pulled under load, put back, and put into another machine.

use anyhow::{Result, ensure};
use images::cpio::Archive;

use super::{Rack, app};
use crate::cluster::name;
use crate::scenario::{Outcome, operator::*, passed};
use crate::{Disk, Env, hotplug};

const DISK_MIB: u64 = 1024;
const APPS: [&str; 2] = ["named", "local"];

fn start(
    env: &Env,
    test: &str,
    nodes: usize,
    steps: fn(&mut Rack) -> Result<()>,
) -> Result<Outcome> {
    let builder = flock!(env, test, nodes).args("quelea.state=format:auto");
    let builder = builder.disk(&Disk::virtio(400)).qemu(&hotplug::CONTROLLER);
    let mut rack = Rack::start(builder, Archive::new(), "true")?;
    let result = steps(&mut rack);
    rack.explain(result)?;
    drop(rack.server);
    Ok(passed(env, rack.cluster, Vec::new()))
}

pub(super) fn plug(rack: &mut Rack, machine: usize, serial: &str) -> Result<()> {
    rack.cluster.vms[machine].plug(serial, DISK_MIB)?;
    rack.wait_for_text(&format!("node disk ls {}", name(machine)), serial)
}

/// Its volume is larger than a state disk.
fn deploy_writer(rack: &mut Rack, kind: &str, keys: &str) -> Result<()> {
    let spec = app(
        &format!("app = '{kind}'"),
        &format!("class = 'ssd'\nsize = '410Mi'\n{keys}"),
        "['/writer']",
    );
    let spec = spec.replace("\"named\"", &format!("'{kind}'")) + "stop.grace = '1s'\n";
    rack.deploy("app.toml", &spec).map(drop)
}

/// Waits for new writes. Then the apps must have every file that was ever acknowledged.
fn verify(rack: &mut Rack, apps: &[&str], home: usize) -> Result<()> {
    for app in apps {
        ensure!(rack.home_of(app, seconds(120))? == home, "{app} is on another machine");
    }
    rack.wait_for_writes(&[home])?;
    let mut lost = rack.acknowledged();
    eprintln!("     checking {} files on {}", lost.len(), name(home));
    for app in apps {
        let files = rack.shell(app, "cd /data; find * -size 201c")?;
        lost.retain(|file| files.lines().all(|it| it != file));
    }
    ensure!(lost.is_empty(), "acknowledged files are lost: {lost:?}");
    Ok(())
}

fn pull(rack: &mut Rack, serial: &str, apps: &[&str]) -> Result<()> {
    rack.cluster.vms[0].pull(serial)?;
    apps.iter().try_for_each(|app| rack.wait_for_why(app, "is offline on n1", seconds(90)))
}

pub(in crate::scenario) fn moves(env: &Env, test: &str) -> Result<Outcome> {
    start(env, test, 2, |rack| {
        ["one", "two"].iter().try_for_each(|serial| plug(rack, 0, serial))?;
        rack.fails("node pool add n1 ssd --disk test0 --wipe", "in use by this node")?;
        rack.run("node pool add n1 ssd --disk one")?;
        rack.run("node pool add n1 hdd --disk two")?;
        rack.fails("node disk wipe n1 one", "in use by this node")?;
        APPS.iter().try_for_each(|kind| deploy_writer(rack, kind, ""))?;
        let others = [("on-hdd", "class = 'hdd'"), ("on-state", "")];
        for (other, class) in others {
            let top = format!("app = '{other}'\nplace.require = ['node == n1']");
            let command = "['/busybox', 'sh', '-ec', 'echo >>/data/starts; while sleep 1; do date >/data/now; sync /data/now; done']";
            rack.deploy("app.toml", &app(&top, &format!("source = '{other}'\n{class}"), command))?;
        }
        verify(rack, &APPS, 0)?;

        pull(rack, "one", &APPS)?;
        rack.wait_for_text("alert ls", "(ssd) is offline")?;
        plug(rack, 0, "one")?;
        verify(rack, &APPS, 0)?;

        pull(rack, "one", &APPS)?;
        plug(rack, 1, "one")?;
        rack.fails("node pool add n2 ssd --disk one", "pool import")?;
        rack.run("node pool import n2 --disk one")?;
        verify(rack, &APPS, 1)?;
        for (other, _) in others {
            ensure!(rack.shell(other, "cat /data/starts")? == "\n", "{other} has restarted");
        }

        // The machine boots without the disk.
        rack.cluster.vms[1].kill()?;
        rack.power_on(1)?;
        rack.wait_for_why("local", "is offline on n2", seconds(90))?;
        plug(rack, 1, "one")?;
        verify(rack, &APPS, 1)
    })
}

pub(in crate::scenario) fn mirror(env: &Env, test: &str) -> Result<Outcome> {
    start(env, test, 1, |rack| {
        let apps = &APPS[..1];
        ["one", "two", "new"].iter().try_for_each(|serial| plug(rack, 0, serial))?;
        rack.run("node pool add n1 ssd --disk one --disk two")?;
        deploy_writer(rack, "named", "")?;
        rack.cluster.vms[0].pull("one")?;
        rack.wait_for_text("node pool ls", "degraded")?;
        verify(rack, apps, 0)?;

        // The outdated disk alone must not serve.
        pull(rack, "two", apps)?;
        plug(rack, 0, "one")?;
        rack.wait_for_text("node pool ls", "newest data is missing")?;
        plug(rack, 0, "two")?;
        rack.wait_for_text("node pool ls", "online")?;

        rack.cluster.vms[0].pull("two")?;
        rack.wait_for_text("node pool ls", "degraded")?;
        rack.run("node pool replace n1 ssd new")?;
        rack.wait_for_text("node pool ls", "online")?;
        rack.cluster.vms[0].pull("one")?;
        // The files must come from the new disk, not from the cache.
        pull(rack, "new", apps)?;
        plug(rack, 0, "new")?;
        verify(rack, apps, 0)
    })
}

pub(in crate::scenario) fn replicated(env: &Env, test: &str) -> Result<Outcome> {
    start(env, test, 3, |rack| {
        let (serials, apps) = (["one", "two"], &APPS[..1]);
        for (machine, serial) in serials.iter().enumerate() {
            plug(rack, machine, serial)?;
            rack.run(&format!("node pool add {} ssd --disk {serial}", name(machine)))?;
        }
        deploy_writer(rack, "named", "replicas = 2")?;
        for _ in 0..2 {
            rack.wait_for_text("volume inspect v -o json", "healthy")?;
            let home = rack.home_of("named", seconds(120))?;
            rack.cluster.vms[home].pull(serials[home])?;
            rack.wait_for_writes(&[1 - home])?;
            verify(rack, apps, 1 - home)?;
            plug(rack, home, serials[home])?;
        }
        Ok(())
    })
}
