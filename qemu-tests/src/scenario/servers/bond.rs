//! A node on an LACP bond with a VLAN, against a Linux partner that is set up by hand.
//!
//! ```text
//!  n1, n3 ── 10.77.0.0/24 ── the partner, a router ══ LACP, VLAN 20, 10.77.20.0/24 ══ n2
//! ```

use std::path::Path;
use std::time::Instant;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::{QUELEA, await_text, busybox, doctor, entry, serve, with_rack};
use crate::cluster::Builder;
use crate::ctl::Ctl;
use crate::env::HELLO;
use crate::figures::Figure;
use crate::scenario::{Outcome, operator::*, passed};
use crate::{Cluster, Env, pace, vm};

const NODE: usize = 1;
const PARTNER: usize = 3;
const NETWORK: &str = "[machine.network]
ethernets.ports.match.macaddress = '52:54:00:72:01:*'
bonds.bond0 = { interfaces = ['ports'], mtu = 9000, parameters = { mode = '802.3ad', lacp-rate = 'fast', transmit-hash-policy = 'layer3+4' } }
vlans.flock = { id = 20, link = 'bond0', addresses = ['10.77.20.11/24'], routes = [{ to = 'default', via = '10.77.20.1' }] }
";
const PARTNER_SETUP: &str = "/sbin/modprobe bonding; /sbin/modprobe 8021q; cd /sys/class/net
echo +lag > bonding_masters
for set in mode=802.3ad miimon=100 lacp_rate=fast xmit_hash_policy=layer3+4; do echo ${set#*=} > lag/bonding/${set%=*}; done
for port in eth1 eth2; do ip link set $port down; echo +$port > lag/bonding/slaves; done
ip link set lag mtu 9000 up; ip link add link lag name v20 type vlan id 20
ip address add 10.77.20.1/24 dev v20; ip link set v20 up; echo 1 > /proc/sys/net/ipv4/ip_forward";

/// QEMU's arguments for one end of both cables.
fn ports(dir: &Path, (own, other): (usize, usize)) -> Vec<String> {
    let port = |leg| {
        let end = |machine| dir.join(format!("{machine}-{leg}")).display().to_string();
        let (own_end, other_end) = (end(own), end(other));
        [
            "-netdev".into(),
            format!(
                "dgram,id=leg{leg},local.type=unix,local.path={own_end},remote.type=unix,remote.path={other_end}"
            ),
            "-device".into(),
            format!(
                "virtio-net-pci,netdev=leg{leg},mac=52:54:00:72:0{own}:0{leg},speed=1000,duplex=full,host_mtu=9000,romfile="
            ),
        ]
    };
    (0..2).flat_map(port).collect()
}

fn shell(ctl: &mut Ctl, script: &str) -> Result<String> {
    ctl.run(&["/bin/busybox", "sh", "-ec", script])
}

/// Boots the flock and the partner, and waits until both legs carry jumbo frames.
fn start(
    flock: Builder<'_>,
    cables: &Path,
    rack: &str,
    partner: &str,
) -> Result<(Cluster, Vec<Ctl>)> {
    let builder = with_rack(flock, 3, "10.77.0.10", rack).nodes(4).given_addresses();
    let builder = builder.extra(busybox()?).each(|n, machine| match n {
        NODE => machine.qemu = ports(cables, (NODE, PARTNER)),
        PARTNER => {
            machine.qemu = ports(cables, (PARTNER, NODE));
            machine.args = "quelea.adopt=off quelea.ip=10.77.0.1/24,dev=eth0".into();
        }
        _ => {}
    });
    let mut cluster = builder.start()?;
    cluster.network_up()?;
    let mut ctls = controls(&cluster)?;
    shell(&mut ctls[PARTNER], partner)?;
    serve(&mut ctls[0], 3, "10.77.20.11")?;
    cluster.vms[NODE].line("have passed their trial", seconds(60))?;
    await_text(&mut ctls[0], "node n2", "degraded", false)?;
    shell(
        &mut ctls[PARTNER],
        "ping -c 1 -W 10 -s 8972 10.77.20.11; grep -q '^Ip:.* 0 0 0 0 0 0 0 [0-9]*$' /proc/net/snmp",
    )?;
    Ok((cluster, ctls))
}

/// The partner sends on both legs and receives on both, as a switch without LACP would.
pub(in crate::scenario) fn active_backup(env: &Env, test: &str) -> Result<Outcome> {
    let lacp = "'802.3ad', lacp-rate = 'fast', transmit-hash-policy = 'layer3+4'";
    let rack = entry(NODE) + &NETWORK.replace(lacp, "'active-backup'");
    let partner = PARTNER_SETUP.replace("802.3ad", "broadcast").replace(" lacp_rate=fast", "");
    let cables = vm::test_dir(&format!("{test}-cables"))?;
    let (mut cluster, mut ctls) = start(flock!(env, test, 3), &cables, &rack, &partner)?;
    let mode = ctls[NODE].read("/sys/class/net/bond0/bonding/mode")?;
    ensure!(mode.starts_with("active-backup"), "{mode}");
    cut_each_leg(&mut cluster, &mut ctls)?;
    vm::remove_dir(&cables);
    Ok(passed(env, cluster, Vec::new()))
}

pub(in crate::scenario) fn run(env: &Env, test: &str) -> Result<Outcome> {
    let (cables, rack) = (vm::test_dir(&format!("{test}-cables"))?, entry(NODE) + NETWORK);
    let (mut cluster, mut ctls) = start(flock!(env, test, 3), &cables, &rack, PARTNER_SETUP)?;
    let requests = cut_each_leg(&mut cluster, &mut ctls)?;
    let revert_s = refuse_bad_settings(&mut ctls[0], &rack)?;
    cluster.vms[NODE].qmp()?.command("set_link", json!({"name": "leg1", "up": false}))?;
    await_text(&mut ctls[0], "node n2", "bond0 is degraded", true)?;
    let said = doctor(&mut ctls[0])?;
    ensure!(said.contains("eth2 has no link"), "{said}");
    vm::remove_dir(&cables);
    let figures = vec![
        Figure::lower("qemu_servers", "requests_across_cut_legs", requests as f64, "", None),
        Figure::lower("qemu_servers", "wrong_vlan_reverted_s", revert_s, "s", Some(120.0)),
    ];
    Ok(passed(env, cluster, figures))
}

/// Returns the number of requests, none of which has failed.
fn cut_each_leg(cluster: &mut Cluster, ctls: &mut [Ctl]) -> Result<u64> {
    let marks = Vec::from_iter(cluster.vms.iter().map(vm::Vm::mark));
    let load = format!(
        "until test -e /tmp/stop; do /{HELLO} load http://10.77.20.11:81/kilobyte 20; sleep 0.2; done"
    );
    let job = ctls[PARTNER].spawn(&["/bin/busybox", "sh", "-c", &load], "/tmp/load")?;
    for (leg, is_up) in [(0, false), (0, true), (1, false), (1, true)] {
        for end in [NODE, PARTNER] {
            cluster.vms[end]
                .qmp()?
                .command("set_link", json!({"name": format!("leg{leg}"), "up": is_up}))?;
        }
        await_text(&mut ctls[0], "node n2", "bond0 is degraded", !is_up)?;
    }
    ctls[PARTNER].write("/tmp/stop", "")?;
    pace::eventually(seconds(60), "the load ends", || {
        ensure!(!ctls[PARTNER].find("/bin/busybox sh -c until")?.contains(&job), "it runs");
        Ok(())
    })?;
    let mut answered = 0;
    for line in ctls[PARTNER].read("/tmp/load")?.lines() {
        let result: Value = serde_json::from_str(line)?;
        ensure!(result["failed"] == 0, "{result}");
        answered += result["answered"].as_u64().unwrap_or(0);
    }
    let deaths = cluster.vms.iter().zip(marks).flat_map(|(vm, mark)| vm.serial().split_off(mark));
    let deaths = Vec::from_iter(deaths.filter(|line| line.contains("reason=NodeDead")));
    ensure!(answered > 100 && deaths.is_empty(), "{answered} requests; {deaths:?}");
    Ok(answered)
}

/// Returns how long the wrong VLAN has lasted, in seconds.
fn refuse_bad_settings(ctl: &mut Ctl, rack: &str) -> Result<f64> {
    let identities = |ctl: &mut Ctl| -> Result<Vec<String>> {
        ready(ctl, "hello", 3, seconds(60))?;
        let identity =
            |pod: &Value| format!("{} {} {}", pod["claim"], pod["started_ms"], pod["restarts"]);
        Ok(pods(ctl, "hello")?.iter().map(identity).collect())
    };
    let (before, mut took_s) = (identities(ctl)?, 0.0);
    for (right, wrong, expected) in [
        ("id = 20", "id = 5000", "/tmp/rack.toml: machine \"52:54:00:71:00:01\": line 7"),
        ("52:54:00:72:01:*", "52:54:00:99:*:*", "no port matches ethernets.ports"),
        ("mtu = 9000", "mtu = 9216", "MTU of bond0"),
        ("id = 20", "id = 21", "did not reach its flock"),
    ] {
        ctl.write("/tmp/rack.toml", &rack.replace(right, wrong))?;
        let start = Instant::now();
        let answer = ctl.exec_for(&[QUELEA, "rack", "apply", "/tmp/rack.toml"], 300_000)?;
        took_s = start.elapsed().as_secs_f64();
        ensure!(answer.code != 0 && answer.err.contains(expected), "{wrong}: {}", answer.err);
        let after = identities(ctl)?;
        ensure!(after == before, "{wrong} has changed the pods from {before:?} to {after:?}");
    }
    await_text(ctl, "node n2", "uses its previous settings", true)?;
    // A change that works stays, and clears the condition.
    ctl.write("/tmp/rack.toml", &rack.replace("mtu = 9000", "mtu = 4000"))?;
    let answer = ctl.exec_for(&[QUELEA, "rack", "apply", "/tmp/rack.toml"], 300_000)?;
    ensure!(answer.code == 0, "{}", answer.err);
    await_text(ctl, "node n2", "MTU 4000, in bond0", true)?;
    await_text(ctl, "node n2", "not in effect", false)?;
    Ok(took_s)
}
