//! CPU time, latency and memory under h2load. Proxies take turns; figures are medians of rounds.

use std::fs::{self, read_to_string};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use pebble::{Daemon, in_netns};
use testkit::Flock;

use super::super::{Better, Figure, Report};
use super::proxies::{self, Proxy, node};
use super::{HOST, lower, until};
use crate::run;

const CLIENTS: u32 = 32;
const REQUESTS: u32 = 30_000;
/// Concurrent handshakes, and repetitions. The pools of four proxies share the backend's 1,000
/// connections.
const HANDSHAKES: (u32, u32) = (100, 20);

fn h2load(flock: &Flock, address: &str, port: u16, options: &str) -> Command {
    let mut command = in_netns(&node(flock), "h2load");
    command.args(options.split_whitespace()).arg(format!("--connect-to={address}:{port}"));
    command.arg(format!("https://{HOST}:{port}/kilobyte"));
    command
}

/// Peers call the pod's address and ours the app's, which must not share a source port.
fn set_source_ports(flock: &Flock, is_ours: bool) -> Result<()> {
    let ports = if is_ours { "32768 60999" } else { "10000 29999" };
    let set_range = format!("echo {ports} > /proc/sys/net/ipv4/ip_local_port_range");
    run::check(in_netns(&node(flock), "sh").args(["-c", &set_range]))
}

fn load(flock: &Flock, proxy: &Proxy, requests: u32, options: &str) -> Result<()> {
    set_source_ports(flock, proxy.name == "quelea")?;
    let options = format!("-n {requests} --connection-inactivity-timeout 30 {options}");
    let text = run::output(&mut h2load(flock, "127.0.0.1", proxy.port, &options))?;
    ensure!(text.contains(&format!("status codes: {requests} 2xx")), "{}: {text}", proxy.name);
    Ok(())
}

fn cpu_s(proxy: &Proxy) -> Result<f64> {
    Ok(super::super::idle::cpu_ns(proxy.pid.parse()?) as f64 / 1e9)
}

/// The ingress by itself, with HTTP/1.1.
pub(in crate::bench) fn cpu_us_per_request(built: &Path) -> Result<f64> {
    run::install(&[("h2load", "nghttp2-client"), ("openssl", "openssl"), ("curl", "curl")])?;
    let (flock, proxy) = proxies::ours(built)?;
    let before_s = cpu_s(&proxy)?;
    load(&flock, &proxy, REQUESTS, &format!("--h1 -c {CLIENTS}"))?;
    Ok((cpu_s(&proxy)? - before_s) * 1e6 / f64::from(REQUESTS))
}

pub(super) fn compare(built: &Path, rounds: usize, report: &mut Report) -> Result<()> {
    let (flock, ours) = proxies::ours(built)?;
    set_source_ports(&flock, false)?;
    let all: Vec<Proxy> = [ours].into_iter().chain(proxies::peers(&flock)?).collect();
    let medians = |measure: &dyn Fn(&Proxy) -> Result<f64>| -> Result<[f64; 4]> {
        let mut samples: [Vec<f64>; 4] = Default::default();
        for _ in 0..rounds {
            for (proxy, samples) in all.iter().zip(&mut samples) {
                samples.push(measure(proxy)?);
                samples.sort_by(f64::total_cmp);
            }
        }
        Ok(samples.map(|samples| samples[rounds / 2].round()))
    };
    let figure = |metric: &str, [ours, nginx, caddy, traefik]: [f64; 4], unit: &str, better| {
        let figure = Figure::new("ingress", metric, Some(ours), unit, better);
        figure.peer("nginx", Some(nginx)).peer("caddy", Some(caddy)).peer("traefik", Some(traefik))
    };
    let http1 = format!("--h1 -c {CLIENTS}");
    for (metric, (requests, times), options) in [
        ("cpu_http1", (REQUESTS, 1), http1.clone()),
        ("cpu_http2", (REQUESTS, 1), format!("-c {} -m 4", CLIENTS / 4)),
        ("cpu_handshakes", HANDSHAKES, format!("--h1 -c {}", HANDSHAKES.0)),
    ] {
        let rates = medians(&|proxy| {
            let before_s = cpu_s(proxy)?;
            (0..times).try_for_each(|_| load(&flock, proxy, requests, &options))?;
            Ok(f64::from(requests * times) / (cpu_s(proxy)? - before_s))
        })?;
        let goal = (0.95 * rates[1]).max(1.5 * rates[2].max(rates[3]));
        report.add(figure(metric, rates, "per CPU-second", Better::Higher).goal(goal))?;
    }
    let start = Instant::now();
    load(&flock, &all[2], REQUESTS, &http1)?;
    let rate = (f64::from(REQUESTS) / start.elapsed().as_secs_f64() / 2.0) as u32;
    let p99 = medians(&|proxy| {
        let log = flock.path("latency.tsv");
        fs::write(&log, "")?;
        load(
            &flock,
            proxy,
            4 * rate,
            &format!("{http1} --rps {} --log-file {log}", rate / CLIENTS),
        )?;
        let log = read_to_string(log)?;
        let mut times: Vec<u32> =
            log.lines().filter_map(|line| line.split('\t').nth(2)?.parse().ok()).collect();
        times.sort_unstable();
        times.get(times.len() * 99 / 100).map(|us| f64::from(*us)).context("h2load logged nothing")
    })?;
    report.add(figure("p99", p99, &format!("µs at {rate}/s"), Better::Lower).goal(p99[2]))
}

/// Idle, and with 10,000 TLS connections that have each carried a request.
pub(super) fn memory(built: &Path, report: &mut Report) -> Result<()> {
    for (name, option, goal) in [("http1", "--h1", 200.0), ("http2", "", 250.0)] {
        let (flock, proxy) = proxies::ours(built)?;
        let resident_mib = || -> Result<f64> {
            let status = read_to_string(format!("/proc/{}/status", proxy.pid))?;
            let kib = status.split_whitespace().skip_while(|word| *word != "VmRSS:").nth(1);
            Ok(kib.context("no VmRSS")?.parse::<f64>()? / 1024.0)
        };
        if name == "http1" {
            report.add(lower("memory_idle", resident_mib()?, "MiB").goal(8.0))?;
        }
        let sockets = || fs::read_dir(format!("/proc/{}/fd", proxy.pid)).map_or(0, Iterator::count);
        let mut clients = Vec::new();
        // One address may have 1,024 connections; a local one is its own source.
        for thousands in 1..=10 {
            let address = format!("10.77.1.{thousands}");
            run::check(in_netns(&node(&flock), "ip").args(["addr", "add", &address, "dev", "lo"]))?;
            let options = format!("{option} -c 1000 -n 9000 --rps 0.02 -r 10 --rate-period 10ms");
            clients.push(Daemon::spawn(
                &mut h2load(&flock, &address, 443, &options),
                &flock.dir.join("h2load.log"),
            )?);
            until("the clients have connected", || sockets() >= thousands * 1000)?;
        }
        std::thread::sleep(Duration::from_secs(4));
        ensure!(sockets() >= 10_000, "connections were closed");
        report.add(lower(&format!("memory_10000_{name}"), resident_mib()?, "MiB").goal(goal))?;
    }
    Ok(())
}
