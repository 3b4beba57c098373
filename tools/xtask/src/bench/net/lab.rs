//! Two nodes with a busy and a quiet set of pods: as a dev flock, and built from the kernel's
//! bridge, VXLAN and DNAT. Pods only lend their network namespaces to the threads of `traffic`.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use testkit::Flock;

use super::super::idle::cpu_ns;
use super::traffic::{PORTS, Server};

/// From a pod to one on its node, to one on another node, and from outside to the first of those.
pub(super) const PATHS: [&str; 3] = ["same_node", "cross_node", "published"];
/// The first ports of the servers on the client's node and on the other, for the busy pods and for
/// the quiet ones.
const FIRST_PORTS: [[u16; 2]; 2] = [[7_000, 7_100], [7_200, 7_300]];
/// Where the outside clients of a flood claim to be (RFC 2544). Replies to them are discarded.
pub(super) const FORGED: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 0);
pub(super) const DISCARD_FORGED: &str = "ip route replace blackhole 198.18.0.0/15";

/// A client's way to a server.
#[derive(Clone)]
pub(super) struct Route {
    /// Processes in the client's and the server's network namespace.
    pub(super) client: String,
    pub(super) server: String,
    /// The first of the server's ports, as the client names it.
    pub(super) to: SocketAddrV4,
    pub(super) is_outside: bool,
}

/// The [`PATHS`], and one from outside through the first node to the other.
pub(super) type Routes = [Route; 4];

pub(super) struct Lab {
    pub(super) busy: Routes,
    pub(super) quiet: Routes,
    /// The overlay process of each node, or its agent in release 0.5. None for the kernel.
    pub(super) overlays: Vec<u32>,
    /// The agents that are not among those.
    agents: Vec<u32>,
    _servers: Vec<Server>,
    _namespaces: Vec<Namespace>,
    flock: Option<Flock>,
}

/// What differs from a dev flock's defaults.
pub(super) struct LabOptions {
    pub(super) workers: Option<u8>,
    /// Of the links between the nodes.
    pub(super) mtu: Option<u16>,
}

impl Lab {
    fn new(
        [busy, quiet]: [Routes; 2],
        namespaces: Vec<Namespace>,
        flock: Option<Flock>,
    ) -> Result<Self> {
        let servers = busy[..2].iter().chain(&quiet[..2]);
        let servers = servers.map(|route| Server::start(&route.server, route.to.port()));
        let (mut overlays, mut agents) = (Vec::new(), Vec::new());
        for (flock, node) in flock.iter().flat_map(|flock| ["n1", "n2"].map(|node| (flock, node))) {
            let (agent, overlay) = (flock.agent_of(node)?.parse()?, flock.overlay_of(node).ok());
            agents.extend(overlay.is_some().then_some(agent));
            overlays.push(overlay.map_or(Ok(agent), |pid| pid.parse())?);
        }
        let _servers = servers.collect::<Result<_>>()?;
        Ok(Self { _servers, overlays, agents, busy, quiet, _namespaces: namespaces, flock })
    }

    pub(super) fn flock(&self) -> Result<&Flock> {
        self.flock.as_ref().context("the kernel's lab has no flock")
    }

    /// The CPU time of the agents and their overlays.
    pub(super) fn agents_cpu_s(&self) -> f64 {
        self.agents.iter().chain(&self.overlays).copied().map(cpu_ns).sum::<u64>() as f64 / 1e9
    }

    pub(super) fn flock_of(built: &Path, subnet: u8) -> Result<Self> {
        Self::with(built, subnet, &LabOptions { workers: None, mtu: None })
    }

    pub(super) fn with(built: &Path, subnet: u8, options: &LabOptions) -> Result<Self> {
        let workers = options.workers.map(|count| ("QUELEA_OVERLAY_WORKERS", count.to_string()));
        let flock = Flock::start_with(built, (2, subnet), workers)?;
        if let Some(mtu) = options.mtu {
            for node in ["n1", "n2"] {
                flock.sh_in("link", &format!("ip link set {node} mtu {mtu}"))?;
                flock.sh_in(node, &format!("ip link set eth0 mtu {mtu}"))?;
            }
            flock.quelea(&["node", "set", "all", &format!("pod_mtu={}", mtu - 100)])?;
        }
        flock.import_hello()?;
        flock.sh_in("link", DISCARD_FORGED)?;
        let node = Ipv4Addr::new(10, 77, subnet, 1);
        let routes = |set: &str, ports: [u16; 2]| {
            let (client, _) = pod(&flock, &format!("{set}-client"), 1, None)?;
            let near = pod(&flock, &format!("{set}-near"), 1, Some(ports[0]))?;
            let far = pod(&flock, &format!("{set}-far"), 2, Some(ports[1]))?;
            anyhow::Ok(routes(&client, [near, far], ports, (&flock.netns_pid("link")?, node)))
        };
        let routes = [routes("busy", FIRST_PORTS[0])?, routes("quiet", FIRST_PORTS[1])?];
        Self::new(routes, Vec::new(), Some(flock))
    }

    /// Two hosts on one link, each with a bridge for its pods. The first publishes their ports.
    pub(super) fn kernel() -> Result<Self> {
        let (link, mut all) = (Namespace::new()?, Vec::new());
        link.sh(&format!("{}; {DISCARD_FORGED}", bridge("10.78.0.254")))?;
        for (own, other) in [(1, 2), (2, 1)] {
            let host = Namespace::plugged(&link, &format!("10.78.0.{own}"), "10.78.0.254", 1_500)?;
            host.sh(&format!(
                "{}; echo 1 >/proc/sys/net/ipv4/ip_forward
                 ip link add vx0 type vxlan id 1 remote 10.78.0.{other} dstport 4789 dev eth0
                 ip addr add 10.80.0.{own}/24 dev vx0; ip link set vx0 up
                 ip route add 10.79.{other}.0/24 via 10.80.0.{other}
                 nft 'add table ip nat; add chain ip nat in {{ type nat hook prerouting priority -100; }}'",
                bridge(&format!("10.79.{own}.1"))
            ))?;
            all.push(host);
        }
        let mut sets = Vec::new();
        for (ports, first) in FIRST_PORTS.into_iter().zip([2, 5]) {
            let mut pods = Vec::new();
            for (host, last) in [(1, first), (1, first + 1), (2, first + 2)] {
                let (ip, gateway) = (Ipv4Addr::new(10, 79, host, last), format!("10.79.{host}.1"));
                let pod = Namespace::plugged(
                    &all[usize::from(host) - 1],
                    &ip.to_string(),
                    &gateway,
                    1_400,
                )?;
                pods.push((pod.pid(), ip));
                all.push(pod);
            }
            let (port, ip) = (ports[0], pods[1].1);
            let last = port + PORTS - 1;
            all[0].sh(&format!(
                "nft add rule ip nat in ip daddr 10.78.0.1 th dport {port}-{last} dnat to {ip}"
            ))?;
            let outside = (&*link.pid(), Ipv4Addr::new(10, 78, 0, 1));
            sets.push(routes(&pods[0].0, [pods[1].clone(), pods[2].clone()], ports, outside));
        }
        all.push(link);
        Self::new(sets.try_into().ok().context("there are two sets of pods")?, all, None)
    }
}

fn routes(
    client: &str,
    servers: [(String, Ipv4Addr); 2],
    ports: [u16; 2],
    (outside, node): (&str, Ipv4Addr),
) -> Routes {
    [(0, false), (1, false), (0, true), (1, true)].map(|(at, is_outside): (usize, bool)| Route {
        client: if is_outside { outside } else { client }.to_owned(),
        server: servers[at].0.clone(),
        to: SocketAddrV4::new(if is_outside { node } else { servers[at].1 }, ports[at]),
        is_outside,
    })
}

/// Runs an idle pod, and returns its process and its app's service address.
fn pod(flock: &Flock, app: &str, rack: u8, first_port: Option<u16>) -> Result<(String, Ipv4Addr)> {
    let mark = flock.path(app);
    let ports = first_port.into_iter().flat_map(|first| first..first + PORTS);
    let publish = ports.flat_map(|port| {
        ["tcp", "udp"].map(|protocol| format!("{{ port = {port}, protocol = '{protocol}' }},"))
    });
    let spec = format!(
        "app = '{app}'\nupdate.watch = '10ms'\nplace.require = ['rack == r{rack}']\npublish = [{}]\n\
         [[container]]\nname = 'c'\nimage = 'hello'\nargs = ['flood', '0']\nenv.MARK = '{mark}'\n\
         cpu = 0.01\nmemory = '16Mi'\nready_after = '10ms'\n",
        String::from_iter(publish)
    );
    std::fs::write(flock.path("app.toml"), spec)?;
    flock.quelea(&["run", &flock.path("app.toml")])?;
    let apps: Value = flock.json(&["app", "ls"])?;
    let found = apps.as_array().into_iter().flatten().find(|it| it["app"] == app);
    let address = found.and_then(|it| it["address"].as_str()).context("an app has no address")?;
    Ok((testkit::process_with(&format!("MARK={mark}"))?, address.parse()?))
}

fn bridge(address: &str) -> String {
    format!("ip link add br0 type bridge; ip addr add {address}/24 dev br0; ip link set br0 up")
}

/// A network namespace, which ends with the process that holds it.
struct Namespace(Child);

impl Namespace {
    fn new() -> Result<Self> {
        let holder = Self(Command::new("unshare").args(["-n", "sleep", "3600"]).spawn()?);
        let until = Instant::now() + Duration::from_secs(10);
        while std::fs::read_to_string(format!("/proc/{}/comm", holder.pid()))? != "sleep\n" {
            ensure!(Instant::now() < until, "unshare has made no network namespace");
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(holder)
    }

    /// A new one with a link to the bridge of `switch`.
    fn plugged(switch: &Self, address: &str, gateway: &str, mtu: u16) -> Result<Self> {
        let new = Self::new()?;
        let port = format!("to{}", new.pid());
        new.sh(&format!(
            "ip link add eth0 mtu {mtu} type veth peer name {port} mtu {mtu} netns {}
             ip addr add {address}/24 dev eth0; ip link set eth0 up; ip route add default via {gateway}",
            switch.pid()
        ))?;
        switch.sh(&format!("ip link set {port} master br0 up"))?;
        Ok(new)
    }

    fn pid(&self) -> String {
        self.0.id().to_string()
    }

    fn sh(&self, script: &str) -> Result<()> {
        testkit::output(Command::new("nsenter").args([
            "-n",
            "-t",
            &self.pid(),
            "sh",
            "-ec",
            script,
        ]))
        .map(drop)
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
