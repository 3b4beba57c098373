//! Failover, outages and closed ports on real nodes, as a client in a pod sees them.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use testkit::Flock;

use super::{Report, Samples, in_pod, lower, run_app};

const IDLE: Duration = Duration::from_secs(12);
const OUTAGES: u32 = 30;
const CONNECTIONS: usize = 20;

fn start(built: &Path, nodes: u8) -> Result<Flock> {
    let flock = Flock::start(built, nodes)?;
    flock.import_hello()?;
    Ok(flock)
}

/// The node and the address of each pod of an app, as n1 sees them.
fn pods(flock: &Flock, app: &str) -> Result<Vec<(String, IpAddr)>> {
    let list: Value = flock.json(&["--node", "n1", "ps", app])?;
    let place =
        |pod: &Value| Some((pod["node"].as_str()?.into(), pod["ip"].as_str()?.parse().ok()?));
    Ok(list["pods"].as_array().into_iter().flatten().filter_map(place).collect())
}

fn service_address(flock: &Flock, app: &str) -> Result<IpAddr> {
    let found: Value = flock.json(&["net", "lookup", &format!("{app}.0"), app])?;
    Ok(found["addresses"][0].as_str().context("the app has no address")?.parse()?)
}

fn seconds_until(what: &str, mut is_so: impl FnMut() -> Result<bool>) -> Result<f64> {
    let began = Instant::now();
    while !is_so()? {
        ensure!(began.elapsed().as_secs() < 90, "not within 90 s: {what}");
        sleep(began.elapsed() / 100);
    }
    Ok(began.elapsed().as_secs_f64())
}

fn set_link(flock: &Flock, node: &str, is_up: bool) -> Result<()> {
    let state = if is_up { 3 } else { 0 };
    flock.sh_in("link", &format!("bridge link set dev {node} state {state}")).map(drop)
}

/// A client on n1, and a server in another rack. Returns the server's node and address.
fn client_and_server(flock: &Flock) -> Result<(String, IpAddr)> {
    run_app(flock, "client", "kind = 'daemon'")?;
    run_app(flock, "web", "place.require = ['rack != r1']")?;
    Ok((pods(flock, "web")?.pop().context("no pod")?.0, service_address(flock, "web")?))
}

/// Seconds from a power cut until the server answers again.
fn power_cut(flock: &Flock, (node, address): &(String, IpAddr)) -> Result<f64> {
    flock.quelea(&["dev", "kill", node])?;
    let connect =
        || TcpStream::connect_timeout(&(*address, 8080).into(), Duration::from_millis(30));
    in_pod(flock, "n1", || Ok(seconds_until("a replacement answers", || Ok(connect().is_ok()))))?
}

pub(super) fn failover(built: &Path, samples: &mut Samples) -> Result<()> {
    let flock = start(built, 3)?;
    let server = client_and_server(&flock)?;
    let bytes = || -> Result<f64> {
        let script = "awk '$1 ~ /^n[0-9]+:/ { sum += $2 } END { print sum }' /proc/net/dev";
        Ok(flock.sh_in("link", script)?.trim().parse()?)
    };
    sleep(Duration::from_secs(4));
    let before = bytes()?;
    sleep(IDLE);
    samples.insert("failover_idle_traffic", (bytes()? - before) / 3.0 / IDLE.as_secs_f64());
    samples.insert("failover_wall", power_cut(&flock, &server)?);
    Ok(())
}

pub(super) fn faults(built: &Path, report: &mut Report) -> Result<()> {
    report.add(lower("links_closed_port_alert", Some(closed_port(built)?), "s").goal(45.0))?;
    report.add(lower("links_failover_beside_flapping", Some(flapping(built)?), "s").goal(10.0))?;
    let (resets, repeats) = outages(built)?;
    report.add(lower("links_outage_resets", Some(resets as f64), "connections").goal(0.0))?;
    report.add(lower("links_outage_repeated_jobs", Some(repeats as f64), "pods").goal(0.0))
}

/// No pod uses the path, so only the probes find it.
fn closed_port(built: &Path) -> Result<f64> {
    let flock = start(built, 5)?;
    let rules = "nft 'add table ip t; add chain ip t in { type filter hook input priority 0; }
        add rule ip t in ip saddr 10.77.0.1 udp dport 7401 drop'";
    flock.sh_in("n3", rules)?;
    seconds_until("an alert", || Ok(flock.quelea(&["alerts"])?.contains("from n1 do not reach")))
}

fn flapping(built: &Path) -> Result<f64> {
    let flock = start(built, 5)?;
    let server = client_and_server(&flock)?;
    let (node, is_done) = (if server.0 == "n5" { "n4" } else { "n5" }, AtomicBool::new(false));
    thread::scope(|scope| {
        let flaps = scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                for (is_up, seconds) in [(false, 3), (true, 1)] {
                    set_link(&flock, node, is_up)?;
                    sleep(Duration::from_secs(seconds));
                }
            }
            anyhow::Ok(())
        });
        sleep(Duration::from_secs(20));
        let seconds = power_cut(&flock, &server);
        is_done.store(true, Ordering::Relaxed);
        flaps.join().ok().context("a thread panicked")?.and(seconds)
    })
}

/// Outages of 0.5 to 10 s, with 4 s between them.
fn interrupt_link(flock: &Flock, node: &str) -> Result<()> {
    for outage in 0..OUTAGES {
        let down_s = 0.5 + 9.5 * f64::from(outage * 7 % OUTAGES) / f64::from(OUTAGES - 1);
        for (is_up, seconds) in [(false, down_s), (true, 4.0)] {
            set_link(flock, node, is_up)?;
            sleep(Duration::from_secs_f64(seconds));
        }
    }
    Ok(())
}

/// Keeps cutting off the node of a database and of jobs, while clients write every 50 ms.
/// Returns the connections that broke, and the further pods of the jobs.
fn outages(built: &Path) -> Result<(usize, usize)> {
    let flock = start(built, 3)?;
    run_app(&flock, "client", "place.require = ['rack == r1']")?;
    run_app(&flock, "db", "place.require = ['rack == r2']")?;
    let address = service_address(&flock, "db")?;
    let listener = in_pod(&flock, "n2", || TcpListener::bind("0.0.0.0:9000"))?;
    let connect = |_| {
        let client = in_pod(&flock, "n1", || TcpStream::connect((address, 9000)))?;
        Ok((client, listener.accept()?.0))
    };
    let mut pairs: Vec<_> = (0..CONNECTIONS).map(connect).collect::<Result<_>>()?;
    let job =
        "app = 'job'\nkind = 'job'\ncompletions = 3\ncontainer = [{ name = 'c', image = 'hello' }]";
    std::fs::write(flock.path("job.toml"), job)?;
    flock.quelea(&["run", "--detach", &flock.path("job.toml")])?;
    seconds_until("the jobs run", || Ok(pods(&flock, "job")?.len() == 3))?;
    let (mut jobs, mut sent) = (BTreeSet::from_iter(pods(&flock, "job")?), 0);
    ensure!(jobs.iter().any(|(node, _)| node == "n2"), "no job runs on n2");
    thread::scope(|scope| {
        // A write blocks while TCP backs off, which must not prolong an outage.
        let link = scope.spawn(|| interrupt_link(&flock, "n2"));
        let writer = scope.spawn(|| {
            while !link.is_finished() {
                pairs.retain_mut(|(client, _)| client.write_all(&[0]).is_ok());
                sent += 1;
                sleep(Duration::from_millis(50));
            }
            link.join().ok()
        });
        while !writer.is_finished() {
            jobs.extend(pods(&flock, "job")?);
            sleep(Duration::from_secs(2));
        }
        writer.join().ok().flatten().context("a thread panicked")?
    })?;
    seconds_until("n2 is let in again", || Ok(!flock.quelea(&["alerts"])?.contains("NodeDown")))?;
    // TCP waits up to two minutes before it retransmits.
    pairs.retain_mut(|(_, server)| {
        let timeout = server.set_read_timeout(Some(Duration::from_secs(150)));
        timeout.and_then(|()| server.read_exact(&mut vec![0; sent])).is_ok()
    });
    Ok((CONNECTIONS - pairs.len(), jobs.len() - 3))
}
