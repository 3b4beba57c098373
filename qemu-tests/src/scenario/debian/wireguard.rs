//! Compares the overlay with kernel WireGuard and with plain routing (ADR 020).
//!
//! Each carrier joins a network namespace on one server to one on the other. The same programs
//! run over all three, in turn. The cost is the CPU time of both QEMU processes, less idle time.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::servers::{Servers, login};
use super::{Outcome, operator_home, with_servers};
use crate::cluster::address;
use crate::figures::Figure;
use crate::{Env, pace};

const ROUNDS: usize = 5;
/// Downloads of the probe pod's 10 MB file in one round.
const DOWNLOADS: u32 = 2;
/// Round trips in one round.
const PINGS: u32 = 1000;
const IDLE_SAMPLE: Duration = Duration::from_secs(10);

pub(in crate::scenario) fn compare(env: &Env, test: &str) -> Result<Outcome> {
    with_servers(env, &operator_home(env, test)?, &[abi::Arch::Amd64; 2], |servers| {
        servers.local(&format!("quelea up {} {}", login(0), login(1)))?;
        servers.local("quelea image import hello.oci; quelea run probe.toml")?;
        let pod_address = set_up(servers, 1)?;
        set_up(servers, 0)?;
        let carriers = [("overlay", &*pod_address), ("wg", "10.201.1.2"), ("plain", "10.202.1.2")];
        for (namespace, peer) in carriers {
            let ping = format!("ip netns exec {namespace} busybox ping -c 1 {peer}");
            pace::eventually(Duration::from_secs(30), namespace, || servers.on(0, &ping))?;
        }
        measure(servers, &carriers)
    })
}

/// Names the probe pod's namespace `overlay` and creates `wg` and `plain` behind veth pairs, as a
/// CNI plugin would. Each serves `/big`. Returns the pod's address.
fn set_up(servers: &Servers, n: usize) -> Result<String> {
    let (other, endpoint) = (1 - n, address(1 - n));
    servers.local(&format!(
        "ssh {} 'cat >/bin/busybox; chmod +x /bin/busybox' <root/busybox",
        login(n)
    ))?;
    // The keys are fixed, so each server can derive the other's public key.
    let script = format!(
        r#"key() {{ printf '%032d' "$1" | tr 0 k | tr 1 l | base64; }}
        truncate -s 10000000 /srv/big
        ip netns attach overlay "$(pgrep -n -f '^httpd -f -h /$')"
        behind_veth() {{
            ip netns add $1; ip link add to-$1 mtu $3 up type veth peer name eth0 mtu $3 netns $1
            ip addr add $2.{n}.1/24 dev to-$1; ip -n $1 addr add $2.{n}.2/24 dev eth0
            ip -n $1 link set eth0 up; ip -n $1 route add default via $2.{n}.1
            ip netns exec $1 busybox httpd -h /srv
        }}
        behind_veth wg 10.201 1420; behind_veth plain 10.202 1500
        ip route add 10.202.{other}.0/24 via {endpoint}
        ip link add wg0 type wireguard; key {n} >/root/wg.key
        wg set wg0 listen-port 51820 private-key /root/wg.key \
            peer "$(key {other} | wg pubkey)" endpoint {endpoint}:51820 allowed-ips 10.201.{other}.0/24
        ip link set wg0 up; ip route add 10.201.{other}.0/24 dev wg0
        ip -n overlay -4 -o addr show scope global | awk '{{ sub("/.*", "", $4); print $4; exit }}'"#
    );
    Ok(servers.on(n, &script)?.trim().to_owned())
}

fn measure(servers: &Servers, carriers: &[(&str, &str)]) -> Result<Vec<Figure>> {
    let before = servers.cpu_time()?;
    std::thread::sleep(IDLE_SAMPLE);
    let idle_share =
        servers.cpu_time()?.saturating_sub(before).as_secs_f64() / IDLE_SAMPLE.as_secs_f64();
    let cpu_s = |script: &str| -> Result<f64> {
        let (start, before) = (Instant::now(), servers.cpu_time()?);
        servers.on(0, script)?;
        let used = servers.cpu_time()?.saturating_sub(before).as_secs_f64();
        Ok(used - idle_share * start.elapsed().as_secs_f64())
    };
    let mut samples = vec![(Vec::new(), Vec::new()); carriers.len()];
    for _ in 0..ROUNDS {
        let login_s = cpu_s("true")?;
        for ((namespace, peer), (bulk, pings)) in carriers.iter().zip(&mut samples) {
            let busybox = format!("ip netns exec {namespace} busybox");
            let urls = format!(" http://{peer}/big").repeat(DOWNLOADS as usize);
            let used_s = cpu_s(&format!("{busybox} wget -qO /dev/null{urls}"))? - login_s;
            bulk.push(used_s * 1e3 / f64::from(DOWNLOADS * 10));
            let used_s = cpu_s(&format!("{busybox} ping -qA -c {PINGS} {peer}"))? - login_s;
            pings.push(used_s * 1e3 / f64::from(PINGS));
        }
    }
    let mut figures = Vec::new();
    for ((name, _), (bulk, pings)) in carriers.iter().zip(samples) {
        for (metric, mut values) in [("cpu_per_mb", bulk), ("cpu_per_round_trip", pings)] {
            values.sort_by(f64::total_cmp);
            eprintln!("     {name} {metric}: {values:.2?} ms");
            let median = *values.get(ROUNDS / 2).context("no samples")?;
            ensure!(median > 0.0, "the host's kernel reports no CPU time in schedstat");
            figures.push(Figure::lower("carrier", &format!("{name}_{metric}"), median, "ms", None));
        }
    }
    Ok(figures)
}
