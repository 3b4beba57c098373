//! Time to the first HTTPS response, and requests lost while the flock changes.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use pebble::Pebble;

use super::super::Report;
use super::proxies::ingress_processes;
use super::{HOST, install, lower, until, upgradable_flock};
use crate::run;

/// Requests on each connection.
const REQUESTS: usize = 20;

pub(super) fn run(built: &Path, changes: bool, report: &mut Report) -> Result<()> {
    let flock = upgradable_flock(built)?;
    let pebble = Pebble::start(&flock.run_dir(), &flock.dir, &[])?;
    pebble.point(HOST, "10.77.0.1")?;
    flock.quelea(&pebble.settings())?;
    let quelea = |line: &str| flock.quelea(&line.split(' ').collect::<Vec<_>>()).map(drop);
    let deploy = format!("run hello --replicas 6 -p {HOST}:8080/https");
    let served = |nth: usize| {
        until("all nodes serve the certificate", || {
            let serial = pebble.issued().into_iter().nth(nth);
            serial.is_some() && (1..=3).all(|node| pebble.served(HOST, node) == serial)
        })
    };
    let start = Instant::now();
    quelea(&format!("{deploy} --detach"))?;
    served(0)?;
    report.add(lower("first_https", start.elapsed().as_secs_f64(), "s").goal(5.0))?;
    if !changes {
        return Ok(());
    }
    let mut measure = |name: &str, nodes: u8, method: &str, change: &dyn Fn() -> Result<()>| {
        let (sent, lost) = under_load(&pebble, nodes, method, change)?;
        let unit = format!("of {sent} requests");
        report.add(lower(&format!("lost_{name}"), lost as f64, &unit).goal(0.0))
    };
    // The ingress never repeats a POST, so no retry hides a loss.
    measure("app_update", 3, "POST", &|| quelea(&format!("{deploy} --env VERSION=2")))?;
    measure("renewal", 3, "POST", &|| {
        quelea(&format!("ingress renew {HOST}")).and_then(|()| served(1))
    })?;
    measure("agent_and_ingress_upgrade", 3, "POST", &|| {
        let old = ingress_processes(&flock)?;
        install(built, "quelead")?;
        for agent in flock.agents()? {
            run::check(Command::new("kill").arg(agent))?;
            sleep(Duration::from_secs(5));
        }
        until("the ingress is replaced", || {
            ingress_processes(&flock).is_ok_and(|new| new.len() == 1 && new != old)
        })
    })?;
    measure("drain", 3, "POST", &|| quelea("drain n2"))?;
    quelea("uncordon n2")?;
    measure("node_death", 2, "GET", &|| {
        quelea("dev kill n3").map(|()| sleep(Duration::from_secs(6)))
    })
}

/// Requests sent and lost through the first `nodes`, by HTTP/1.1 and 2 in turn.
fn under_load(
    pebble: &Pebble,
    nodes: u8,
    method: &str,
    change: &dyn Fn() -> Result<()>,
) -> Result<(usize, usize)> {
    let done = AtomicBool::new(false);
    let client = |node: u8| -> Result<(usize, usize)> {
        let (mut sent, mut lost) = (0, 0);
        let versions = ["--http1.1", "--http2"].into_iter().cycle();
        for version in versions.take_while(|_| !done.load(Ordering::Relaxed)) {
            let mut curl = pebble.browser(HOST, node);
            curl.args([version, "-X", method, &format!("https://{HOST}/?[2-{REQUESTS}]")]);
            let output = curl.output()?;
            let text =
                String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
            let (answers, errors): (Vec<_>, Vec<_>) =
                text.lines().partition(|line| line.starts_with("hello from"));
            errors.iter().for_each(|error| eprintln!("n{node} {version}: {error}"));
            (sent, lost) = (sent + REQUESTS, lost + REQUESTS - answers.len());
        }
        Ok((sent, lost))
    };
    thread::scope(|scope| {
        let clients: Vec<_> = (1..=nodes).map(|node| scope.spawn(move || client(node))).collect();
        sleep(Duration::from_millis(500));
        let changed = change();
        sleep(Duration::from_secs(2));
        done.store(true, Ordering::Relaxed);
        changed?;
        clients.into_iter().try_fold((0, 0), |sum, client| {
            let (sent, lost) = client.join().map_err(|_| anyhow!("a client panicked"))??;
            ensure!(sent > 0, "a client sent nothing");
            Ok((sum.0 + sent, sum.1 + lost))
        })
    })
}
