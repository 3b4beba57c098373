//! Time and memory of backing up, restoring and moving large volumes in use. It needs 31 GB of
//! disk.

use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use testkit::Flock;

use super::{Better, Figure, Options, Report};
use crate::{packages, run};

/// The prefixes of the metric names.
pub(crate) const NAMES: [&str; 2] = ["files", "bytes"];
/// For each name, a script that writes `$1` thousand different files, or `$1` times 10 MB of noise.
const FILL: [&str; 2] = [
    "for d in $(seq $1); do mkdir $d; seq ${d}000 ${d}999 | split -l 1 -a 3 - $d/; done",
    "head -c ${1}0000000 /dev/urandom | split -b 1000000000",
];
const CHECKSUM: &str = "tar --sort=name --numeric-owner -c . | cksum";
const IMAGE: &str = r"mkdir -p nas image/bin; cp $(which restic busybox) image/bin; echo x >password
    for name in sh cat sleep; do ln -s busybox image/bin/$name; done
    ldd image/bin/restic /bin/sh | grep -o '/lib[^ ]*' | sort -u | xargs -r cp -L --parents -t image";
const APP: &str = r#"app = "writer"
[[volume]]
name = "data"
kind = "named"
[[container]]
name = "c"
image = "restic"
init = true
command = ["/bin/sh", "-c", "while sleep 0.1; do echo >>/data/log; done"]
mounts = [{ volume = "data", path = "/data" }]
"#;

fn sh(dir: &str, script: &str, argument: &str) -> Result<String> {
    fs::create_dir_all(dir)?;
    run::output(
        packages::expose(&mut Command::new("sh"))
            .current_dir(dir)
            .args(["-ec", script, "sh", argument]),
    )
}

/// The volume's node, and the directory of its large contents.
fn home(flock: &Flock) -> Result<(String, String)> {
    let rows: Vec<Value> = flock.json(&["volume", "ls"])?;
    let row = rows
        .iter()
        .find(|it| it["state"] == "live" && it["kept"].is_null())
        .context("the volume is gone")?;
    let text = |key: &str| row[key].as_str().unwrap_or_default();
    Ok((text("node").into(), format!("{}/large", text("path"))))
}

/// The most private memory that one of the flock's agents has now, and one of its restics, in MiB.
fn memory_mib(flock: &Flock, agents: &[String]) -> [f64; 2] {
    let read = |pid: &str, file: &str| {
        fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default()
    };
    let all = fs::read_dir("/proc")
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|it| it.file_name().into_string().ok());
    let restics = all.filter(|pid| {
        read(pid, "comm") == "restic\n" && read(pid, "mountinfo").contains(&flock.name)
    });
    let kib = |pid: &String| {
        read(pid, "status").split_once("RssAnon:")?.1.split_whitespace().next()?.parse().ok()
    };
    [agents, &Vec::from_iter(restics)]
        .map(|pids| pids.iter().filter_map(kib).fold(0.0, f64::max) / 1024.0)
}

fn measure(
    flock: &Flock,
    metric: &str,
    report: &mut Report,
    work: impl FnOnce() -> Result<String> + Send,
) -> Result<()> {
    let (began, agents, mut peaks) = (Instant::now(), flock.agents()?, [0.0_f64; 2]);
    std::thread::scope(|scope| {
        let worker = scope.spawn(work);
        while !worker.is_finished() {
            let now = memory_mib(flock, &agents);
            peaks = [0, 1].map(|at| peaks[at].max(now[at]));
            std::thread::sleep(Duration::from_millis(500));
        }
        worker.join().ok().context("the command's thread has panicked")?
    })?;
    for (name, value, unit) in [
        ("took", began.elapsed().as_secs_f64(), "s"),
        ("agent", peaks[0], "MiB"),
        ("restic", peaks[1], "MiB"),
    ] {
        report.add(Figure::new(
            "backup",
            format!("{metric}_{name}"),
            Some(value),
            unit,
            Better::Lower,
        ))?;
    }
    Ok(())
}

fn run_volume(name: &str, fill: &str, size: &str, report: &mut Report) -> Result<()> {
    let flock = Flock::named(&run::build_quick()?.dir, &format!("{name}-{}", std::process::id()))?;
    let quelea = |line: &str| {
        run::output(flock.command(&Vec::from_iter(line.split(' '))).current_dir(&flock.dir))
    };
    sh(&flock.path(""), IMAGE, "")?;
    let nas = flock.path("nas");
    fs::write(flock.path("grants.toml"), format!("host_paths = [{nas:?}]"))?;
    fs::write(flock.path("app.toml"), APP)?;
    // A dev flock has no snapshots by the kernel; `xtask qemu backup_of_large_volumes` has those.
    for line in [
        "dev --nodes 2 --grants grants.toml --detach",
        "image push image --tag restic",
        "run app.toml",
        &format!("backup enable {nas}/backups --password-file password --image restic"),
        "backup volume data --live",
        "backup now",
    ] {
        quelea(line)?;
    }
    let (node, dir) = home(&flock)?;
    let sum = sh(&dir, &format!("{fill}; {CHECKSUM}"), size)?;
    measure(&flock, &format!("{name}_backup"), report, || quelea("backup now"))?;
    sh(&dir, "find . -mindepth 1 -delete", "")?;
    measure(&flock, &format!("{name}_restore"), report, || {
        quelea("backup restore data --from latest")
    })?;
    // The new node would make a backup at once.
    quelea("backup disable")?;
    measure(&flock, &format!("{name}_move"), report, || quelea("volume move data"))?;
    let (other, dir) = home(&flock)?;
    ensure!(
        other != node && sh(&dir, CHECKSUM, "")? == sum,
        "the files on {other} differ from those on {node}"
    );
    Ok(())
}

pub(crate) fn run(options: &Options, report: &mut Report) -> Result<()> {
    options.only.iter().try_for_each(|only| super::known(only, &NAMES))?;
    run::install(&[("busybox", "busybox-static")])?;
    packages::backups::install_restic()?;
    let is_wanted = |(name, _): &(&str, _)| options.only.as_ref().is_none_or(|only| only == name);
    let size = if options.quick { "10" } else { "1000" };
    NAMES
        .into_iter()
        .zip(FILL)
        .filter(is_wanted)
        .try_for_each(|(name, fill)| run_volume(name, fill, size, report))
}
