//! Measures other tunnels with the same traffic.

use std::net::Ipv4Addr;
use std::process::{Child, Command, Stdio};

use super::support::{MTU, Space, eventually, ip_output};
use super::{Way, iperf, median, netns, report};

/// A rate of 64-byte datagrams that every transport here carries without loss.
const DATAGRAMS_PER_S: u32 = 20_000;

/// CPU seconds of a process, of all its threads.
pub(super) fn cpu_s(pid: u32) -> f64 {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let fields = stat.rsplit(") ").next().unwrap_or_default().split(' ');
    // utime and stime, in ticks of 10 ms.
    fields.skip(11).take(2).filter_map(|ticks| ticks.parse::<f64>().ok()).sum::<f64>() / 100.0
}

/// The bytes transferred per round; a slow transport gets fewer.
const GB: [&str; 2] = ["-n", "2G"];
const GB_SLOW: [&str; 2] = ["-n", "100M"];

/// Two machines on one switch with a pod each, like the overlay's setup, and the tunnel processes
/// between the pods.
struct Lab {
    /// Kept so that its bridge stays.
    _switch: Space,
    machines: [Space; 2],
    pods: [Space; 2],
    programs: Vec<Child>,
    /// Names of the pods' namespaces under /run/netns.
    names: [String; 2],
}

impl Lab {
    fn new(name: &str) -> Self {
        let (machines, pods) = ([Space::new(), Space::new()], [Space::new(), Space::new()]);
        let switch = Space::new();
        switch.ip("link add br0 type bridge");
        switch.ip("link set br0 up");
        for (n, machine) in machines.iter().enumerate() {
            switch.ip(&format!("link add v{n} type veth peer name wire netns {}", machine.tid));
            switch.ip(&format!("link set v{n} master br0 up"));
            machine.ip("link set lo up");
            machine.ip(&format!("addr add 192.168.100.{}/24 dev wire", n + 1));
            machine.ip("link set wire up");
        }
        let names = [0, 1].map(|n| format!("quelea-bench-{name}{n}"));
        for (name, pod) in names.iter().zip(&pods) {
            pod.ip("link set lo up");
            let _ = Command::new("ip").args(["netns", "del", name]).stderr(Stdio::null()).status();
            ip_output(&format!("netns attach {name} {}", pod.tid));
        }
        Self { _switch: switch, machines, pods, programs: Vec::new(), names }
    }

    fn start(&mut self, machine: usize, mut program: Command) {
        program.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let child = self.machines[machine].run(move || program.spawn());
        self.programs.push(child.expect("the program starts"));
    }

    /// Gives the pods their addresses once their interfaces are there.
    fn way(&self, name: &'static str, interfaces: [&str; 2]) -> Way {
        for (n, (pod, interface)) in self.pods.iter().zip(interfaces).enumerate() {
            pod.ip(&format!("addr add 10.244.{}.2/32 dev {interface}", n + 1));
            pod.ip(&format!("link set {interface} mtu {MTU} txqueuelen 1000 up"));
            pod.ip(&format!("route add default dev {interface}"));
        }
        Way {
            name,
            from: self.pods[0].run(netns),
            to: self.pods[1].run(netns),
            addr: Ipv4Addr::new(10, 244, 2, 2).into(),
            carriers: self.programs.iter().map(Child::id).collect(),
        }
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        for program in &mut self.programs {
            let _ = program.kill();
            let _ = program.wait();
        }
        for name in &self.names {
            let _ = Command::new("ip").args(["netns", "del", name]).status();
        }
    }
}

fn there(space: &Space, interface: &'static str) -> bool {
    space.run(move || {
        let table = std::fs::read_to_string("/proc/thread-self/net/dev").unwrap_or_default();
        table.lines().any(|line| line.trim_start().starts_with(&format!("{interface}:")))
    })
}

/// The program that `$OVERLAY_FLOOR` names.
fn floor() -> Option<(Lab, Way)> {
    let program = std::env::var_os("OVERLAY_FLOOR")?;
    let mut lab = Lab::new("floor");
    for n in 0..2 {
        let (bind, peer) = (n + 1, 2 - n);
        let mut command = Command::new(&program);
        command.args(["--tunns", &lab.names[n], "--tun", "pod0", "--cipher", "ring-aes128"]);
        command.args(["--bind", &format!("192.168.100.{bind}:6000")]);
        command.args(["--peer", &format!("192.168.100.{peer}:6000")]);
        lab.start(n, command);
    }
    eventually("the floor program has its TUNs", || lab.pods.iter().all(|pod| there(pod, "pod0")));
    let way = lab.way("floor", ["pod0", "pod0"]);
    Some((lab, way))
}

fn wg(args: &[&str]) -> Option<String> {
    let output = Command::new("wg").args(args).output().ok()?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Two of wireguard-go, if it and its tools are installed.
fn wireguard() -> Option<(Lab, Way)> {
    Command::new("wireguard-go").arg("--version").output().ok()?;
    let private = [wg(&["genkey"])?, wg(&["genkey"])?];
    let mut lab = Lab::new("wg");
    let interfaces = ["qbenchwg0", "qbenchwg1"];
    let files = [0, 1].map(|n| {
        let path = std::env::temp_dir().join(format!("quelea-bench-wg{n}.key"));
        std::fs::write(&path, &private[n]).unwrap();
        path
    });
    let public = files.each_ref().map(|file| {
        let key = std::fs::File::open(file).unwrap();
        let output = Command::new("wg").arg("pubkey").stdin(key).output().unwrap();
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    });
    for (n, interface) in interfaces.into_iter().enumerate() {
        let mut command = Command::new("wireguard-go");
        command.args(["-f", interface]).env("WG_PROCESS_FOREGROUND", "1");
        lab.start(n, command);
        eventually("wireguard-go has its TUN", || there(&lab.machines[n], interface));
        let (key, peer) = (files[n].display().to_string(), public[1 - n].clone());
        let endpoint = format!("192.168.100.{}:51820", 2 - n);
        lab.machines[n].run(move || {
            let args =
                ["set", interface, "private-key", &key, "listen-port", "51820", "peer", &peer];
            let more = ["allowed-ips", "0.0.0.0/0", "endpoint", &endpoint];
            // Its socket may come a little after its interface.
            eventually("wireguard-go takes its keys", || {
                let mut wg = Command::new("wg");
                wg.args(args).args(more).stderr(Stdio::null()).status().unwrap().success()
            });
        });
        lab.machines[n].ip(&format!("link set {interface} netns {}", lab.pods[n].tid));
    }
    files.iter().for_each(|file| drop(std::fs::remove_file(file)));
    let way = lab.way("wireguard-go", interfaces);
    Some((lab, way))
}

/// Measures the CPU time of all involved processes per GB and per small packet, alternating between
/// transports.
pub(super) fn cost(rounds: u32, seconds: u32, pod: Way, service: Way) {
    let others: Vec<(Lab, Way)> = [floor(), wireguard()].into_iter().flatten().collect();
    let ways: Vec<&Way> = [&pod, &service].into_iter().chain(others.iter().map(|o| &o.1)).collect();
    let rate = format!("{}", DATAGRAMS_PER_S * 64 * 8);
    let seconds = seconds.to_string();
    let small: [&str; 7] = ["-u", "-l", "64", "-b", &rate, "-t", &seconds];
    for (test, unit) in [("gb", "s/GB"), ("packet", "us")] {
        // Small packets are measured for the overlay only.
        let ways = if test == "gb" { &ways[..] } else { &ways[..2] };
        // The difference is about 1 % of a small packet's cost, so it takes more rounds to show.
        let rounds = if test == "gb" { rounds } else { 2 * rounds };
        let mut costs: Vec<Vec<f64>> = ways.iter().map(|_| Vec::new()).collect();
        for round in 0..rounds {
            for at in 0..ways.len() {
                let at = if round % 2 == 0 { at } else { ways.len() - 1 - at };
                let what = match (test, ways[at].name) {
                    ("packet", _) => &small[..],
                    (_, "wireguard-go") => &GB_SLOW,
                    _ => &GB,
                };
                costs[at].push(iperf(ways[at], what).cpu_s_per_gb);
            }
        }
        let scale = if test == "gb" { 1.0 } else { 64.0 / 1e3 };
        for (way, list) in ways.iter().zip(&costs) {
            report(
                test,
                way.name,
                "cpu",
                median(list.iter().map(|cost| cost * scale)),
                unit,
                "lower",
            );
        }
        for (way, list) in ways.iter().zip(&costs).filter(|(way, _)| way.name != "service") {
            let ratios = costs[1].iter().zip(list).map(|(ours, theirs)| ours / theirs);
            report(test, "service", &format!("of_{}", way.name), median(ratios), "ratio", "lower");
        }
    }
}
