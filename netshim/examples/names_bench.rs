//! Compares the CPU time per answer of the DNS server and of Debian's dnsmasq, queried in turn by
//! pods of one node. Prints a JSON line.
//!
//! `cargo run --release -p netshim --example names_bench`. Needs root, `ip` and the package
//! dnsmasq-base.
#![allow(clippy::unwrap_used)]

use std::net::{Ipv4Addr, UdpSocket};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use netshim::names::{Directory, SharedDirectory, directory};

#[path = "../tests/it/support.rs"]
mod support;

use support::{Net, Options, inside, spawn_inside};

const ROUNDS: usize = 7;
const QUESTIONS: u32 = 20_000;
/// The number of queries in flight.
const WINDOW: u32 = 16;

/// CPU time of a process, or of one thread of it, in nanoseconds.
fn cpu_ns(pid: u32, thread: Option<&str>) -> u64 {
    let tasks = std::fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    let wanted = tasks.filter(|task| {
        let name = std::fs::read_to_string(task.path().join("comm")).unwrap_or_default();
        thread.is_none_or(|thread| name.trim() == thread)
    });
    let stat = wanted.map(|t| std::fs::read_to_string(t.path().join("schedstat")).unwrap());
    stat.map(|text| text.split(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

/// Queries `web` repeatedly and returns the number of answers.
fn ask(server: Ipv4Addr, source: Ipv4Addr) -> u32 {
    let socket = UdpSocket::bind((source, 0)).unwrap();
    socket.connect((server, 53)).unwrap();
    socket.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
    let query = b"\0\x07\x01\0\0\x01\0\0\0\0\0\0\x03web\0\0\x01\0\x01";
    let (mut sent, mut answered, mut buffer) = (0, 0, [0; 600]);
    while answered < QUESTIONS {
        while sent < QUESTIONS && sent - answered < WINDOW {
            socket.send(query).unwrap();
            sent += 1;
        }
        let Ok(len) = socket.recv(&mut buffer) else { break };
        assert!(buffer[..len].ends_with(&[10, 0, 0, 1]), "the address");
        answered += 1;
    }
    answered
}

fn main() {
    let mut net = Net::new(&[Options::default()]);
    let (client, peer) = (net.nodes[0].pod(), net.nodes[0].pod());
    let mut made = Directory::default();
    let web = directory::App { address: Some([10, 0, 0, 1].into()), ..Default::default() };
    made.apps.insert(("default".into(), "web".into()), web);
    let shelf = Arc::new(SharedDirectory::default());
    shelf.update(|directory| *directory = made);
    let node = &net.nodes[0];
    let (gateway, ip6) = (node.prefix4.gateway(), node.prefix6.gateway());
    node.overlay().serve_names(gateway, ip6).unwrap();
    node.overlay().update_names(&shelf, None);
    let started = spawn_inside(&peer.netns, || {
        let args = ["-k", "-C", "/dev/null", "--no-resolv", "--no-hosts", "--user=root"];
        let mut dnsmasq = Command::new("dnsmasq");
        dnsmasq.args(args).args(["--address=/web/10.0.0.1", "--pid-file="]).stdout(Stdio::null());
        dnsmasq.spawn()
    });
    let Ok(mut dnsmasq) = started.join().unwrap() else {
        println!(r#"{{"bench": "net", "skipped": "dnsmasq is not installed"}}"#);
        return;
    };
    std::thread::sleep(Duration::from_millis(300));
    let (mine, theirs) = (std::process::id(), dnsmasq.id());
    let mut ratios = Vec::new();
    let (mut own_us, mut peer_us) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let cost = |server: Ipv4Addr, pid: u32, thread: Option<&'static str>| {
            let (source, before) = (client.addr.ip4, cpu_ns(pid, thread));
            let answered = inside(&client.netns, move || ask(server, source));
            (cpu_ns(pid, thread) - before) as f64 / 1e3 / f64::from(answered)
        };
        let (own, peer) = (cost(gateway, mine, Some("names")), cost(peer.addr.ip4, theirs, None));
        ratios.push(own / peer);
        own_us.push(own);
        peer_us.push(peer);
    }
    let median = |list: &mut Vec<f64>| {
        list.sort_by(f64::total_cmp);
        (list[list.len() / 2] * 1e3).round() / 1e3
    };
    let (ratio, own, peer) = (median(&mut ratios), median(&mut own_us), median(&mut peer_us));
    let line = serde_json::json!({
        "bench": "net", "metric": "name_cpu", "value": ratio, "unit": "of dnsmasq's", "goal": 1.5, "better": "lower",
        "peer": {"dnsmasq": 1.0}, "pass": ratio <= 1.5, "us": {"quelea": own, "dnsmasq": peer},
    });
    println!("{line}");
    let _ = dnsmasq.kill();
    let _ = dnsmasq.wait();
}
