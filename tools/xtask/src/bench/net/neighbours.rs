//! What a busy pod or a flood from outside does to its neighbours, and what the overlay costs
//! without one. The peers are the latest release, and the kernel's bridge, VXLAN and DNAT.

use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::sync::Barrier;
use std::thread::{self, sleep};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use nix::sched::{CloneFlags, unshare};
use testkit::link::in_netns;

use super::super::idle::{cpu_ns, field_kb};
use super::super::{Better, Figure, Options, Report, release};
use super::lab::{Lab, PATHS, Route};
use super::{overlay, traffic};
use crate::run;

const SAMPLE_TIME: Duration = Duration::from_millis(700);
/// How long a load runs before and after the quiet pods are measured.
const MARGIN: Duration = Duration::from_millis(400);
const CONTENDED: &str = "contended_gb";
const HANDSHAKES: u32 = 1_000_000;
const FLOOD_TIME_MAX: Duration = Duration::from_secs(120);
/// Open connections, as threads times connections; a thread has a table of descriptors of its own.
const OPEN: (u16, usize) = (25, 4_000);

type Load<'a> = &'a (dyn Fn(&Route, Duration) -> Result<u64> + Sync);

pub(super) fn run(options: &Options, report: &mut Report) -> Result<()> {
    run::install(&[("nft", "nftables"), ("ip", "iproute2")])?;
    let built = run::build_release()?.dir;
    let previous = release::install(
        "release",
        &built,
        &std::fs::read(previous::shipped_quelead(&previous::COMMIT[..7])?)?,
    )?;
    let mut measure = || {
        // Nothing that this thread starts has a link to the host.
        unshare(CloneFlags::CLONE_NEWNET)?;
        run::check(std::process::Command::new("ip").args(["link", "set", "lo", "up"]))?;
        let rounds = if options.quick { 3 } else { 15 };
        if report.wants("workers_") {
            overlay::workers(&built, rounds.min(7), report)?;
        }
        if report.wants("jumbo_") {
            overlay::jumbo(&built, rounds, report)?;
        }
        if report.wants("memory_") {
            overlay::memory(&built, &previous, report)?;
        }
        if report.wants("outage_") {
            overlay::outages(&built, report)?;
        }
        if !super::NAMES[13..18].iter().any(|name| report.wants(name)) {
            return Ok(());
        }
        let labs = [Lab::flock_of(&built, 0)?, Lab::flock_of(&previous, 1)?, Lab::kernel()?];
        for route in labs.iter().flat_map(|lab| lab.busy[..3].iter().chain(&lab.quiet[..3])) {
            let answers = |_| traffic::connections(route, 4).inspect_err(|_| sleep(MARGIN)).is_ok();
            ensure!((0..25).any(answers), "{} does not answer", route.to);
        }
        if report.wants("cost_") {
            costs(&labs, rounds, report)?;
        }
        if report.wants("upload_") {
            uploads(&labs, rounds, report)?;
        }
        if report.wants("neighbour_") {
            neighbours(&labs, Duration::from_secs(if options.quick { 1 } else { 4 }), report)?;
        }
        drop(labs);
        if report.wants("handshakes_") {
            handshakes(&Lab::flock_of(&built, 2)?, report)?;
        }
        if report.wants("table_") {
            open_connections(&Lab::flock_of(&built, 3)?, report)?;
            new_flows(&Lab::flock_of(&built, 4)?, report)?;
        }
        Ok(())
    };
    thread::scope(|scope| scope.spawn(&mut measure).join())
        .map_err(|_| anyhow!("a thread panicked"))?
}

pub(super) fn lower(metric: impl Into<String>, value: Option<f64>, unit: &str) -> Figure {
    Figure::new("net", metric, value, unit, Better::Lower)
}

/// A figure of this build, the release and the kernel.
fn compared(metric: String, [this, release, kernel]: [Option<f64>; 3], unit: &str) -> Figure {
    lower(metric, this, unit).peer(&previous::COMMIT[..7], release).peer("kernel", kernel)
}

pub(super) fn median(values: impl IntoIterator<Item = f64>) -> Option<f64> {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}

/// The CPU seconds for each unit that `load` counts: of the agents, and with client and server.
pub(super) fn cpu_s(lab: &Lab, load: impl FnOnce() -> Result<u64>) -> Result<[f64; 2]> {
    let read = || (lab.agents_cpu_s(), cpu_ns(std::process::id()) as f64 / 1e9);
    let (before, count, after) = (read(), load()? as f64, read());
    let agents = after.0 - before.0;
    Ok([agents / count, (agents + after.1 - before.1) / count])
}

fn costs(labs: &[Lab; 3], rounds: usize, report: &mut Report) -> Result<()> {
    // An upload to a published port has a figure of its own.
    let stream = |route: &Route, time| match route.is_outside {
        true => traffic::download(route, time),
        false => traffic::upload(route, 1, time),
    };
    // The last has a quiet neighbour just before each sample, so that turns are short.
    let loads: [(&str, &str, f64, Load<'_>); 4] = [
        ("gb", "CPU-s per GB", 1e9, &stream),
        ("request", "CPU-µs", 1e6, &traffic::requests),
        ("connection", "CPU-µs", 1e6, &|route, _| traffic::connections(route, 1_500)),
        (CONTENDED, "CPU-s per GB", 1e9, &stream),
    ];
    for (name, unit, scale, load) in loads {
        for (at, path) in PATHS.into_iter().enumerate() {
            if !report.wants(&format!("cost_{path}_{name}")) {
                continue;
            }
            let mut samples = vec![[[0.0; 2]; 3]; rounds];
            for (round, sample) in samples.iter_mut().enumerate() {
                for who in (0..3).map(|turn| (turn + round) % 3) {
                    if name == CONTENDED {
                        traffic::connections(&labs[who].quiet[at], 4)?;
                    }
                    sample[who] = cpu_s(&labs[who], || load(&labs[who].busy[at], SAMPLE_TIME))?;
                }
            }
            let each = [0, 1, 2].map(|who| median(samples.iter().map(|it| it[who][1] * scale)));
            report.add(compared(format!("cost_{path}_{name}"), each, unit))?;
            let ratio = |part: usize| median(samples.iter().map(|it| it[0][part] / it[1][part]));
            let figure = lower(format!("cost_{path}_{name}_vs_release"), ratio(1), "ratio");
            report.add(if name == CONTENDED { figure } else { figure.goal(1.05) })?;
            let figure = lower(format!("cost_{path}_{name}_overlay_vs_release"), ratio(0), "ratio");
            report.add(if name == CONTENDED { figure } else { figure.goal(1.0) })?;
        }
    }
    Ok(())
}

/// The agents' CPU time for an upload to a published port, against a download.
fn uploads(labs: &[Lab; 3], rounds: usize, report: &mut Report) -> Result<()> {
    for (at, name) in [(2, "upload_vs_download"), (3, "upload_vs_download_via_node")] {
        let ratio = |lab: &Lab| {
            let sample = |_| {
                let [up, _] = cpu_s(lab, || traffic::upload(&lab.busy[at], 1, SAMPLE_TIME))?;
                let [down, _] = cpu_s(lab, || traffic::download(&lab.busy[at], SAMPLE_TIME))?;
                Ok(up / down)
            };
            (0..rounds).map(sample).collect::<Result<Vec<_>>>().map(median)
        };
        let figure = lower(name, ratio(&labs[0])?, "ratio").goal(1.5);
        report.add(figure.peer(&previous::COMMIT[..7], ratio(&labs[1])?))?;
    }
    Ok(())
}

/// The round trips of a quiet pair of pods, while a busy pair uses the same path.
fn neighbours(labs: &[Lab; 3], time: Duration, report: &mut Report) -> Result<()> {
    // Floods of SYNs come last, because the release does not recover from them.
    let loads: [(&str, Load<'_>); 4] = [
        ("idle", &|_, _| Ok(0)),
        ("streams", &|route, time| traffic::upload(route, 16, time)),
        ("udp_flood", &traffic::udp_flood),
        ("syn_flood", &|route, time| traffic::syn_flood(route, u32::MAX, time)),
    ];
    for (name, load) in loads {
        for (at, path) in PATHS.into_iter().enumerate() {
            if !report.wants(&format!("neighbour_{name}_{path}")) {
                continue;
            }
            let (mut medians, mut losses) = ([None; 3], [None; 3]);
            for (who, lab) in labs.iter().enumerate() {
                let (sent, times) = thread::scope(|scope| {
                    let busy = scope.spawn(|| load(&lab.busy[at], time + 2 * MARGIN));
                    sleep(MARGIN);
                    let pings = traffic::ping(&lab.quiet[at], time);
                    busy.join().ok().context("the load panicked")?.and(pings)
                })?;
                losses[who] = Some((sent - times.len()) as f64 / sent as f64 * 100.0);
                medians[who] = median(times);
                sleep(MARGIN);
            }
            report.add(
                compared(format!("neighbour_{name}_{path}_median"), medians, "ms").goal(2.0),
            )?;
            report.add(compared(format!("neighbour_{name}_{path}_lost"), losses, "%").goal(0.0))?;
        }
    }
    Ok(())
}

/// Real connections to a published port during and after a flood of that port.
fn handshakes(lab: &Lab, report: &mut Report) -> Result<()> {
    for (route, name) in [(&lab.busy[2], "handshakes"), (&lab.busy[3], "handshakes_via_node")] {
        ensure!(traffic::try_connections(route, |tries| tries < 50)?.1 < 50, "no connection works");
        let (sent, (tries, failed)) = thread::scope(|scope| {
            let flood = scope.spawn(|| traffic::syn_flood(route, HANDSHAKES, FLOOD_TIME_MAX));
            let tries = traffic::try_connections(route, |_| !flood.is_finished());
            anyhow::Ok((flood.join().ok().context("the flood panicked")??, tries?))
        })?;
        ensure!(sent == u64::from(HANDSHAKES), "only {sent} handshakes were begun");
        let during =
            lower(format!("{name}_failed_during"), Some(failed as f64 / tries as f64 * 100.0), "%");
        report.add(during.goal(1.0))?;
        let (_, failed) = traffic::try_connections(route, |tries| tries < 300)?;
        report.add(
            lower(format!("{name}_failed_after"), Some(failed as f64), "connections").goal(0.0),
        )?;
    }
    Ok(())
}

/// Connections from one pod to a service address that are open at once, and the overlay's memory
/// for them, with the table's file.
fn open_connections(lab: &Lab, report: &mut Report) -> Result<()> {
    let memory_bytes = || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", lab.overlays[0]))?;
        anyhow::Ok(
            (field_kb(&status, "RssAnon:")
                + field_kb(&status, "RssShmem:")
                + field_kb(&status, "RssFile:"))
                * 1024.0,
        )
    };
    let (route, barrier) = (&lab.busy[0], Barrier::new(usize::from(OPEN.0) + 1));
    let hold = |port: u16| {
        let open = || {
            unshare(CloneFlags::CLONE_FILES)?;
            let listener =
                in_netns(&route.server, || TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)))??;
            let pair = |_| {
                let client = TcpStream::connect_timeout(
                    &(*route.to.ip(), port).into(),
                    Duration::from_secs(5),
                );
                Some((client.ok()?, listener.accept().ok()?))
            };
            in_netns(&route.client, || Vec::from_iter((0..OPEN.1).map_while(pair)))
        };
        let pairs = open();
        // The memory is read in between.
        barrier.wait();
        barrier.wait();
        pairs.map(|pairs| pairs.len())
    };
    let before = memory_bytes()?;
    let (after, count) = thread::scope(|scope| {
        let all = Vec::from_iter((0..OPEN.0).map(|n| scope.spawn(move || hold(10_000 + n))));
        barrier.wait();
        let after = memory_bytes();
        barrier.wait();
        (after, all.into_iter().filter_map(|it| it.join().ok()).sum::<Result<usize>>())
    });
    let (count, wanted) = (count? as f64, f64::from(OPEN.0) * OPEN.1 as f64);
    report.add(
        Figure::new("net", "table_open", Some(count), "connections", Better::Higher).goal(wanted),
    )?;
    report.add(
        lower("table_memory", Some((after? - before) / count), "bytes per connection").goal(200.0),
    )
}

/// The agent's CPU time for a pod's new UDP flow when each evicts another, against the first ones.
fn new_flows(lab: &Lab, report: &mut Report) -> Result<()> {
    const EACH: u16 = 10_000;
    let route = &lab.busy[0];
    let mut sockets = Vec::new();
    let mut sample = |_| {
        let socket = in_netns(&route.client, || UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)))??;
        let [agents_s, _] = cpu_s(lab, || {
            for port in 20_000..20_000 + EACH {
                socket.send_to(b"?", (*route.to.ip(), port))?;
                if port % 100 == 99 {
                    sleep(Duration::from_millis(1));
                }
            }
            Ok(EACH.into())
        })?;
        // A port that is used again would not begin new flows.
        sockets.push(socket);
        Ok(agents_s)
    };
    // More than the largest table keeps of one pod.
    let samples = (0..35).map(&mut sample).collect::<Result<Vec<f64>>>()?;
    let (empty, full) = (median(samples[..3].to_vec()), median(samples[30..].to_vec()));
    let ratio = full.zip(empty).map(|(full, empty)| full / empty);
    report.add(lower("table_new_flow_full_vs_empty", ratio, "ratio").goal(2.0))
}
