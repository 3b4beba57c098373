//! A server with plain ext4 backs up 5 GiB of files that keep changing. Restic on the host reads
//! the backup, which must have all writes up to one moment and none after it.

use std::io::{BufReader, Read as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use abi::Arch;
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::servers::{Image, Servers, login};
use super::{operator_home, seconds, with_images};
use crate::figures::Figure;
use crate::scenario::Outcome;
use crate::wire::{FILE_PAGES, FILES, PAGE_BYTES, page_of};
use crate::{Env, pace};

const APP: &str = "app = 'writer'\nvolume = [{ name = 'v', kind = 'named' }]\n[[container]]\nname = 'c'\n\
                   image = 'restic'\ncommand = ['/bin/guest', 'pages']\n\
                   mounts = [{ volume = 'v', path = '/data' }]";

pub(in crate::scenario) fn run(env: &Env, test: &str) -> Result<Outcome> {
    let dir = operator_home(env, test)?;
    let guest = env.quelead.as_ref().context("no quelead")?.with_file_name("quelea-guest");
    std::fs::copy(guest, dir.join("guest"))?;
    std::fs::copy("target/backup-programs/bin/restic", dir.join("bin/restic")).context("restic")?;
    std::fs::write(dir.join("app.toml"), APP)?;
    let image = Image::bare(&env.cache, Arch::Amd64)?.with_disk_gib(20);
    with_images(env, &dir, &[image], |servers| {
        let figures = back_up(servers)?;
        servers.local(&format!("ssh {} tar -cC /srv backups | tar -x", login(0)))?;
        check(servers).map(|()| figures)
    })
}

/// The image also gets the loader of `/bin/sh`, which restic may need although `ldd` names none.
fn back_up(servers: &Servers) -> Result<Vec<Figure>> {
    servers.on(0, "mkdir /srv/backups; findmnt / | grep 'vda *ext4'")?;
    servers.on(0, "test -d /sys/kernel/tracing/instances").context("the kernel has no tracing")?;
    servers.local(&format!(
        "quelea up {}; quelea node set n1 grants.host_paths+=/srv/backups
         mkdir -p image/bin; cp guest bin/restic /bin/busybox image/bin; echo secret >password
         for it in sh cat sleep; do ln -s busybox image/bin/$it; done
         ldd bin/restic /bin/sh | grep -o '/lib[^ ]*' | sort -u | xargs cp -L --parents -t image
         quelea image push ./image --tag restic; quelea run app.toml --detach",
        login(0)
    ))?;
    let poll = |script: &str| {
        std::thread::sleep(Duration::from_secs(10));
        servers.local(script)
    };
    let longest_gap = || -> Result<f64> {
        let log = poll("quelea logs writer.0")?;
        Ok(log.rsplit_once("gap ").with_context(|| log.clone())?.1.trim().parse()?)
    };
    pace::eventually(Duration::from_secs(900), "the files are written", longest_gap)?;
    let began = Instant::now();
    servers.local("quelea backup enable /srv/backups --password-file password --image restic")?;
    let row = pace::eventually(Duration::from_secs(3600), "the backup ends", || {
        let all: Vec<Value> = serde_json::from_str(&poll("quelea backup ls -o json")?)?;
        let has_ended =
            |it: &Value| it["item"] == "default/v" && (it["state"] == "ok" || it["error"] != "");
        all.into_iter().find(has_ended).context("it runs")
    })?;
    ensure!(row["state"] == "ok" && row["method"] == "snapshot", "{row}");
    eprintln!("     {row}");
    Ok(vec![
        seconds("backup", began.elapsed(), None),
        seconds("backup_longest_pause", Duration::from_secs_f64(longest_gap()?), Some(5.0)),
    ])
}

fn restic(home: &Path) -> Command {
    let mut restic = Command::new(home.join("bin/restic"));
    restic.args(["-r", "backups", "-p", "password", "--no-cache"]).current_dir(home);
    restic
}

fn check(servers: &Servers) -> Result<()> {
    let (home, mut found) = (servers.home(), Vec::new());
    for name in (0..FILES).map(|n| n.to_string()) {
        let hits: Value =
            serde_json::from_str(&super::output(restic(home).args(["find", "--json", &name]))?)?;
        let place = hits[0]["snapshot"].as_str().zip(hits[0]["matches"][0]["path"].as_str());
        let (snapshot, path) = place.with_context(|| format!("no file {name}: {hits}"))?;
        let mut dump =
            restic(home).args(["dump", snapshot, path]).stdout(Stdio::piped()).spawn()?;
        let mut file = BufReader::with_capacity(1 << 20, dump.stdout.take().context("no pipe")?);
        let (mut count, mut rest) = ([0; 8], [0; PAGE_BYTES - 8]);
        for _ in 0..FILE_PAGES {
            file.read_exact(&mut count).and_then(|()| file.read_exact(&mut rest))?;
            ensure!(rest == [7; PAGE_BYTES - 8], "page {} is damaged", found.len());
            found.push(u64::from_le_bytes(count));
        }
        ensure!(dump.wait()?.success(), "restic cannot read {path}");
    }
    let (last, mut expected) = (found.iter().copied().max().unwrap_or(0), vec![0; found.len()]);
    (1..=last).for_each(|count| expected[page_of(count)] = count);
    let stale = found.iter().zip(&expected).filter(|(found, expected)| found != expected).count();
    eprintln!("     {stale} stale pages after {last} writes");
    ensure!(last > 500 && stale == 0, "the backup is not of one moment during the writes");
    Ok(())
}
