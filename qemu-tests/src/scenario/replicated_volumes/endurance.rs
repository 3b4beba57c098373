//! Writers with fsync, empty flushes and O_DIRECT outlive faults on unequal disks: one has
//! 4096-byte sectors, the other is slow, and both lose their cache in a power cut.

use std::thread::sleep;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use images::cpio::Archive;
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;

use super::{IMAGE_DIR, Rack, app};
use crate::cluster::name;
use crate::env::GUEST;
use crate::figures::Figure;
use crate::pace::eventually;
use crate::scenario::{Outcome, operator::*};
use crate::{Disk, Env};

const FAULT_COUNT: usize = 100;
const JUDGE: &str = r#"app = "judge"
place = { require = ["node == n1"] }
container = [{ name = "c", image = "box", command = ["/tool", "judge"] }]
"#;

/// It gets the machines of the primary and of the secondary, and returns when its cause has ended.
type Fault = (&'static str, fn(&mut Rack, usize, usize) -> Result<()>);

/// The first four are the losses of the secondary.
const FAULTS: [Fault; 14] = [
    ("secondary_link", |rack, _, it| link(rack, it)),
    ("secondary_power", |rack, _, it| power(rack, it)),
    ("secondary_reboot", |rack, _, it| reboot(rack, it)),
    ("secondary_disk", |rack, _, it| disk_errors(rack, it)),
    ("secondary_hang", |rack, _, it| disk_hangs(rack, it)),
    ("primary_link", |rack, it, _| link(rack, it)),
    ("primary_power", |rack, it, _| power(rack, it)),
    ("primary_reboot", |rack, it, _| reboot(rack, it)),
    ("primary_disk", |rack, it, _| disk_errors(rack, it)),
    ("primary_hang", |rack, it, _| disk_hangs(rack, it)),
    ("both_power", both_power),
    ("source_disk", |rack, source, target| during_resync(rack, target, source)),
    ("target_disk", |rack, _, target| during_resync(rack, target, target)),
    ("no_votes", no_votes),
];

pub(in crate::scenario) fn secondary(env: &Env, test: &str) -> Result<Outcome> {
    run(env, test, &FAULTS[..4])
}

pub(in crate::scenario) fn random(env: &Env, test: &str) -> Result<Outcome> {
    run(env, test, &FAULTS)
}

/// `--only` names the faults, in their order. `--only equal_sectors` is for release `05b8720`, in
/// which the direct writer fails on a 4Kn disk before any fault.
fn run(env: &Env, test: &str, kinds: &[Fault]) -> Result<Outcome> {
    let named = |name: &String| {
        let names = Vec::from_iter(kinds.iter().map(|it| it.0));
        kinds.iter().find(|it| it.0 == name).with_context(|| format!("the faults are {names:?}"))
    };
    let (equal, only): (Vec<_>, Vec<_>) =
        env.options.only.iter().partition(|it| *it == "equal_sectors");
    let sector_bytes = if equal.is_empty() { 4096 } else { 512 };
    let mut faults: Vec<&Fault> = only.into_iter().map(named).collect::<Result<_>>()?;
    if faults.is_empty() {
        faults.extend(kinds.iter().cycle().take(FAULT_COUNT));
        faults.shuffle(&mut SmallRng::seed_from_u64(env.seed));
    }
    let disk = || Disk::virtio(2048);
    let disks = [disk(), disk().cached(sector_bytes, 0), disk().cached(512, 10)];
    let mut rack = Rack::on_disks(flock!(env, test, 3).memory_mib(512), Archive::new(), &disks)?;
    let result = endure(&mut rack, test, &faults);
    rack.finish(env, result)
}

/// Starts the judge, and the writers on a volume of this size.
pub(super) fn start_writers(rack: &mut Rack, size: &str) -> Result<()> {
    rack.on_machine(0, &format!("cp /{GUEST} /{IMAGE_DIR}/tool"))?;
    import(&mut rack.ctls[0], "box", &format!("/{IMAGE_DIR}"), "/busybox")?;
    rack.deploy(JUDGE)?;
    let judge = rack.in_pod("judge.0", "hostname -i")?;
    let top = "app = 'writers'\nupdate = { watch = '1s' }\nplace = { require = ['node != n1'] }";
    let volume = format!("kind = 'named'\nsize = '{size}'\nreplicas = 2");
    rack.deploy(&app(top, &volume, &format!("['/tool', 'commit', '{}']", judge.trim()))).map(drop)
}

fn endure(rack: &mut Rack, test: &str, faults: &[&Fault]) -> Result<Vec<Figure>> {
    start_writers(rack, "512Mi")?;
    for (index, (fault, inject)) in faults.iter().enumerate() {
        let began = Instant::now();
        // Both disks get both roles.
        if index % 10 == 9 {
            rack.healthy("data")?;
            rack.quelea(&["volume", "move", "data"])?;
            commits(rack)?;
        }
        let (primary, secondary) = rack.healthy("data")?;
        commits(rack)?;
        inject(rack, primary, secondary).and_then(|()| commits(rack)).context(*fault)?;
        let (count, took) = (index + 1, began.elapsed().as_secs());
        eprintln!("     {count} {fault}, with the primary on {}: {took} s", name(primary));
    }
    // Only a new pod on the other copy shows what that lacks.
    rack.healthy("data")?;
    rack.quelea(&["volume", "move", "data"])?;
    let [appended, direct, _, lost] = commits(rack)?;
    let lower = |metric, count: u64, goal| Figure::lower(test, metric, count as f64, "", goal);
    let higher = |metric, count| Figure { better: "higher", ..lower(metric, count, None) };
    Ok(vec![
        higher("faults", faults.len() as u64),
        higher("writes", appended + direct),
        lower("writes_lost", lost, Some(0.0)),
    ])
}

/// Waits until each writer has gone on. Returns their commits, and the lost ones.
pub(super) fn commits(rack: &mut Rack) -> Result<[u64; 4]> {
    let judge = *rack.ctls[0].find("/tool judge")?.first().context("the judge has ended")?;
    let (path, mut before) = (format!("/proc/{judge}/root/commits"), None);
    let totals = eventually(seconds(90), "no writer hangs", || {
        sleep(seconds(1));
        let now: [u64; 4] = serde_json::from_str(&rack.ctls[0].read(&path)?)?;
        let before = *before.get_or_insert(now);
        ensure!((0..3).all(|at| now[at] > before[at] + 3), "from {before:?} to {now:?}");
        Ok(now)
    })?;
    ensure!(totals[3] == 0, "{} acknowledged writes are lost", totals[3]);
    Ok(totals)
}

fn link(rack: &mut Rack, machine: usize) -> Result<()> {
    rack.cluster.vms[machine].link(false)?;
    commits(rack)?;
    rack.cluster.vms[machine].link(true)
}

fn power(rack: &mut Rack, machine: usize) -> Result<()> {
    rack.cluster.vms[machine].kill()?;
    commits(rack)?;
    rack.power_on(machine)
}

fn reboot(rack: &mut Rack, machine: usize) -> Result<()> {
    rack.cluster.vms[machine].power_button()?;
    rack.cluster.vms[machine].ended(seconds(120))?;
    commits(rack)?;
    rack.power_on(machine)
}

fn fail_disk(rack: &mut Rack, machine: usize) -> Result<()> {
    rack.cluster.vms[machine].caches[0].fail()?;
    rack.cluster.vms[machine].line("Detaching", seconds(60)).map(drop)
}

fn disk_errors(rack: &mut Rack, machine: usize) -> Result<()> {
    fail_disk(rack, machine)?;
    sleep(seconds(3));
    commits(rack)?;
    power(rack, machine)
}

fn disk_hangs(rack: &mut Rack, machine: usize) -> Result<()> {
    rack.cluster.vms[machine].caches[0].hang(true)?;
    sleep(seconds(20));
    commits(rack)?;
    rack.cluster.vms[machine].caches[0].hang(false)
}

fn both_power(rack: &mut Rack, one: usize, other: usize) -> Result<()> {
    [one, other].iter().try_for_each(|machine| rack.cluster.vms[*machine].kill())?;
    [one, other].iter().try_for_each(|machine| rack.power_on(*machine))
}

fn during_resync(rack: &mut Rack, target: usize, victim: usize) -> Result<()> {
    rack.cluster.vms[target].link(false)?;
    commits(rack)?;
    rack.in_pod("writers.0", "dd if=/dev/zero of=/data/ballast bs=1M count=30 conv=fsync")?;
    rack.cluster.vms[target].link(true)?;
    eventually(seconds(120), "the resynchronisation begins", || {
        let state = rack.ctls[target].read("/proc/drbd")?;
        ensure!(state.contains("SyncTarget"), "{state}");
        Ok(())
    })?;
    fail_disk(rack, victim)?;
    sleep(seconds(3));
    rack.cluster.vms[victim].kill()?;
    rack.power_on(victim)
}

/// The primary stays frozen, and has to say so.
fn no_votes(rack: &mut Rack, primary: usize, secondary: usize) -> Result<()> {
    [0, secondary].iter().try_for_each(|machine| rack.cluster.vms[*machine].link(false))?;
    eventually(seconds(90), "the stuck pod is not ready", || {
        sleep(seconds(5));
        let said =
            rack.on_machine(primary, "/usr/bin/quelea why writers; /usr/bin/quelea alert ls; :")?;
        ensure!(said.contains("are stuck") && said.contains("AppDegraded"), "{said}");
        Ok(())
    })?;
    [0, secondary].iter().try_for_each(|machine| rack.cluster.vms[*machine].link(true))?;
    commits(rack)?;
    ready(&mut rack.ctls[0], "writers", 1, seconds(60)).map(drop)
}
