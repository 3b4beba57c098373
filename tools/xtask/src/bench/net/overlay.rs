//! The overlay process: its workers, jumbo frames, its memory, and what its pods notice when it or
//! the agent restarts.

use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;
use std::process::Command;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use testkit::link::in_netns;
use testkit::{Flock, outage};

use super::super::idle::field_kb;
use super::super::{Report, release};
use super::lab::{Lab, LabOptions, Route};
use super::neighbours::{cpu_s, lower, median};
use super::traffic;
use crate::run;

const WORKERS: u8 = 8;
const FLOWS: usize = 1_024;
const FLOWS_TIME: Duration = Duration::from_secs(4);
const STREAM_TIME: Duration = Duration::from_millis(700);
const NODES: [&str; 2] = ["n1", "n2"];
const STOP_TIME: Duration = Duration::from_secs(30);
/// The time for a node to be whole again after a fault.
const RECOVERY: Duration = Duration::from_secs(4);

/// Many streams between two nodes with eight workers each, against one.
pub(super) fn workers(built: &Path, rounds: usize, report: &mut Report) -> Result<()> {
    let lab = |subnet, workers| Lab::with(built, subnet, &LabOptions { workers, mtu: None });
    let labs = [lab(5, Some(WORKERS))?, lab(6, Some(1))?];
    let load = |lab: &Lab| traffic::upload(&lab.busy[1], FLOWS, FLOWS_TIME);
    labs.iter().try_for_each(|lab| load(lab).map(drop))?;
    let [mut ratios, mut busiest, mut locked] = <[Vec<f64>; 3]>::default();
    let flock = labs[0].flock()?;
    let read = || NODES.into_iter().map(|node| WorkerTimes::read(flock, node));
    for round in 0..rounds {
        let before = read().collect::<Result<Vec<_>>>()?;
        let mut costs = [0.0_f64; 2];
        for who in [round % 2, 1 - round % 2] {
            [costs[who], _] = cpu_s(&labs[who], || load(&labs[who]))?;
        }
        ratios.push(costs[0] / costs[1]);
        let (mut most, mut share) = (0.0_f64, 0.0_f64);
        for (before, after) in before.iter().zip(read()) {
            let after = after?;
            ensure!(
                after.cpu_s.len() == usize::from(WORKERS),
                "only {} threads",
                after.cpu_s.len()
            );
            let each = Vec::from_iter(after.cpu_s.iter().zip(&before.cpu_s).map(|(a, b)| a - b));
            let total: f64 = each.iter().sum();
            most = each.iter().map(|cpu_s| cpu_s / total * f64::from(WORKERS)).fold(most, f64::max);
            share = share.max((after.locked_s - before.locked_s) / total * 100.0);
        }
        busiest.push(most);
        locked.push(share);
    }
    report.add(lower("workers_busiest_vs_mean", median(busiest), "ratio").goal(1.3))?;
    report.add(lower("workers_locked", median(locked), "% of their CPU time").goal(3.0))?;
    report.add(lower("workers_gb_vs_one", median(ratios), "ratio").goal(1.15))?;
    let (arrived, late) = thread::scope(|scope| {
        let streams = scope.spawn(|| traffic::upload(&labs[0].busy[1], 16, FLOWS_TIME));
        let order = reordered(&labs[0].busy[1]);
        streams.join().ok().context("the load panicked")?.and(order)
    })?;
    let figure = lower("workers_reordered", Some(late as f64), "packets").goal(0.0);
    report.add(figure.peer("of", Some(arrived as f64)))
}

/// What the workers of one node have used so far.
struct WorkerTimes {
    /// By thread.
    cpu_s: Vec<f64>,
    locked_s: f64,
}

impl WorkerTimes {
    fn read(flock: &Flock, node: &str) -> Result<Self> {
        let mut cpu_s = Vec::new();
        for task in std::fs::read_dir(format!("/proc/{}/task", flock.overlay_of(node)?))?.flatten()
        {
            let read = |name| std::fs::read_to_string(task.path().join(name));
            if read("comm")?.starts_with("overlay-") {
                let ns = read("schedstat")?.split(' ').next().unwrap_or_default().parse::<f64>()?;
                cpu_s.push(ns / 1e9);
            }
        }
        let socket = flock.run_dir().join("nodes").join(node).join("run/api.sock");
        let curl = ["-fsS", "http://node/v1/metrics", "--unix-socket"];
        let metrics = run::output(Command::new("curl").args(curl).arg(socket))?;
        let name = "quelea_overlay_locked_seconds_total";
        let line = metrics.lines().find(|line| line.starts_with(name)).context("no such metric")?;
        let locked_s = line.rsplit(' ').next().unwrap_or_default().parse()?;
        Ok(Self { cpu_s, locked_s })
    }
}

/// Sends numbered datagrams on many flows. Returns how many have arrived, and how many of those
/// after a later one of their flow.
fn reordered(route: &Route) -> Result<(u64, u64)> {
    const BURST: u32 = 8;
    let bind = || UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0));
    let server = in_netns(&route.server, bind)??;
    nix::sys::socket::setsockopt(&server, nix::sys::socket::sockopt::RcvBufForce, &(64 << 20))?;
    server.set_read_timeout(Some(Duration::from_secs(2)))?;
    let to = (*route.to.ip(), server.local_addr()?.port());
    let clients =
        in_netns(&route.client, || (0..FLOWS).map(|_| bind()).collect::<Result<Vec<_>, _>>())??;
    let receive = || {
        let (mut newest, mut counts, mut datagram) = (vec![0; 1 << 16], (0, 0), [0; 4]);
        while let Ok((_, from)) = server.recv_from(&mut datagram) {
            let (number, newest) =
                (u32::from_be_bytes(datagram), &mut newest[usize::from(from.port())]);
            counts = (counts.0 + 1, counts.1 + u64::from(number < *newest));
            *newest = number.max(*newest);
        }
        counts
    };
    thread::scope(|scope| {
        let (counts, began, mut datagram) = (scope.spawn(receive), Instant::now(), [0; 1_300]);
        for first in (0..).step_by(BURST as usize).take_while(|_| began.elapsed() < FLOWS_TIME) {
            for (client, number) in
                clients.iter().flat_map(|it| (first..first + BURST).map(move |n| (it, n)))
            {
                datagram[..4].copy_from_slice(&number.to_be_bytes());
                client.send_to(&datagram, to)?;
            }
        }
        counts.join().ok().context("the server panicked")
    })
}

/// A stream between two nodes on links with an MTU of 9,000, against 1,500.
pub(super) fn jumbo(built: &Path, rounds: usize, report: &mut Report) -> Result<()> {
    let jumbo = LabOptions { workers: None, mtu: Some(9_000) };
    let labs = [Lab::with(built, 7, &jumbo)?, Lab::flock_of(built, 8)?];
    let cost = |lab: &Lab| cpu_s(lab, || traffic::upload(&lab.busy[1], 1, STREAM_TIME));
    let sample = |_| Ok([cost(&labs[0])?, cost(&labs[1])?]);
    let samples = (0..=rounds).map(sample).skip(1).collect::<Result<Vec<_>>>()?;
    let ratio = |part: usize| median(samples.iter().map(|[wide, usual]| wide[part] / usual[part]));
    let figure = lower("jumbo_gb_vs_1500", ratio(0), "ratio").goal(1.0);
    report.add(figure.peer("with_client_and_server", ratio(1)))
}

/// The private memory of an idle node's agent and overlay, against the release's agent.
pub(super) fn memory(built: &Path, previous: &Path, report: &mut Report) -> Result<()> {
    let flocks = [Flock::start_on_subnet(built, 2, 9)?, Flock::start_on_subnet(previous, 2, 10)?];
    sleep(STOP_TIME);
    let mib = |flock: &Flock| {
        let processes = NODES.iter().flat_map(|it| [flock.agent_of(it), flock.overlay_of(it)]);
        let status =
            processes.flatten().map(|pid| std::fs::read_to_string(format!("/proc/{pid}/status")));
        let kb = |text: String| field_kb(&text, "RssAnon:") + field_kb(&text, "VmPTE:");
        status.flatten().map(kb).sum::<f64>() / 1024.0 / NODES.len() as f64
    };
    let figure = lower("memory_added", Some(mib(&flocks[0]) - mib(&flocks[1])), "MiB").goal(1.0);
    report.add(figure.peer("release_in_all", Some(mib(&flocks[1]))))
}

fn signal(pid: &str, signal: Signal) -> Result<()> {
    Ok(kill(Pid::from_raw(pid.trim().parse()?), signal)?)
}

/// Requests to a service address on the other node, while each node in turn has a fault.
pub(super) fn outages(built: &Path, report: &mut Report) -> Result<()> {
    let program = std::fs::read(built.join("quelead"))?;
    let dir = release::install("outages", built, &program)?;
    let lab = Lab::flock_of(&dir, 11)?;
    let (flock, route) = (lab.flock()?, &lab.busy[1]);
    let stop = |node: &str| {
        // Its PID 1 would replace it after ten seconds.
        let both = [flock.netns_pid(node)?, flock.agent_of(node)?];
        both.iter().try_for_each(|pid| signal(pid, Signal::SIGSTOP))?;
        sleep(STOP_TIME);
        both.iter().rev().try_for_each(|pid| signal(pid, Signal::SIGCONT))
    };
    let upgrade = |node: &str| {
        let old = flock.overlay_of(node)?;
        // Another file is another build.
        std::fs::copy(dir.join("quelead"), dir.join("next"))?;
        std::fs::rename(dir.join("next"), dir.join("quelead"))?;
        signal(&flock.agent_of(node)?, Signal::SIGTERM)?;
        sleep(RECOVERY);
        ensure!(flock.overlay_of(node)? != old, "{node} has kept its overlay process");
        Ok(())
    };
    type Fault<'a> = &'a dyn Fn(&str) -> Result<()>;
    let faults: [(&str, Fault<'_>, f64); 4] = [
        ("agent_killed", &|node| signal(&flock.agent_of(node)?, Signal::SIGKILL), 100.0),
        ("agent_stopped", &stop, 100.0),
        ("overlay_upgraded", &upgrade, 250.0),
        ("overlay_killed", &|node| signal(&flock.overlay_of(node)?, Signal::SIGKILL), 1_000.0),
    ];
    for (name, fault, goal_ms) in faults {
        if !report.wants(&format!("outage_{name}")) {
            continue;
        }
        let in_turn = || NODES.iter().try_for_each(|node| fault(node).map(|()| sleep(RECOVERY)));
        let found = outage::during((&route.client, &route.server), *route.to.ip(), in_turn)?;
        let longest_ms = Some(found.longest.as_secs_f64() * 1e3);
        let figure = lower(format!("outage_{name}_longest"), longest_ms, "ms").goal(goal_ms);
        report.add(figure.peer("requests", Some(found.requests.into())))?;
        let broken = Some(found.broken.into());
        report.add(lower(format!("outage_{name}_broken"), broken, "connections").goal(0.0))?;
    }
    Ok(())
}
