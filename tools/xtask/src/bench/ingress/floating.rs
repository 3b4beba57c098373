//! A floating address as a client on its link sees it, while its holder dies, leaves or is cut off.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use testkit::Flock;

use super::super::Report;
use super::{install, lower, until, upgradable_flock};
use crate::run;

const NODES: u8 = 3;
const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 77, 0, 50));
const HOST: &str = "shop.test";
const ROUNDS: usize = 3;
const PARTITIONS: usize = 20;
/// In which gossip and a moved app settle.
const REST: Duration = Duration::from_secs(4);

fn holder(flock: &Flock) -> Result<String> {
    until("the address has one holder", || flock.settled_holder(NODES, ADDRESS).is_some())?;
    flock.settled_holder(NODES, ADDRESS).context("the address has moved again")
}

pub(super) fn run(built: &Path, report: &mut Report) -> Result<()> {
    let flock = upgradable_flock(built)?;
    let quelea = |line: &str| flock.quelea(&line.split(' ').collect::<Vec<_>>()).map(drop);
    quelea(&format!("run hello --replicas 3 -p {HOST}:8080/http"))?;
    quelea(&format!("ingress set --address {ADDRESS}"))?;
    let to = ((ADDRESS, 80).into(), HOST);
    let moved = |from: &str| {
        until("the address has moved", || {
            flock.settled_holder(NODES, ADDRESS).is_some_and(|it| it != from)
        })?;
        sleep(REST / 2);
        Ok(())
    };
    flock.under_load(to, || Ok(()))?;
    let (mut gap, mut failed) = (Duration::ZERO, [(0, 0); 2]);
    for _ in 0..ROUNDS {
        let node = holder(&flock)?;
        let power_cut = || quelea(&format!("dev kill {node}")).and_then(|()| moved(&node));
        gap = gap.max(flock.under_load(to, power_cut)?.gap);
        quelea(&format!("dev start {node}"))?;
        sleep(2 * REST);

        let node = holder(&flock)?;
        let drain = flock
            .under_load(to, || quelea(&format!("drain {node}")).and_then(|()| moved(&node)))?;
        quelea(&format!("uncordon {node}"))?;
        sleep(REST);

        let node = holder(&flock)?;
        let upgrade = flock.under_load(to, || {
            install(built, "quelead")?;
            run::check(Command::new("kill").arg(flock.agent_of(&node)?))?;
            moved(&node)
        })?;
        sleep(REST);
        for (load, (failures, sent)) in [drain, upgrade].iter().zip(&mut failed) {
            load.failures.iter().for_each(|failure| eprintln!("{failure}"));
            (*failures, *sent) = (*failures + load.failures.len(), *sent + load.sent);
        }
    }
    report.add(lower("floating_power_cut_gap", gap.as_secs_f64(), "s").goal(3.0))?;
    for (name, (failures, sent)) in ["drain", "upgrade"].into_iter().zip(failed) {
        let unit = format!("of {sent} connections");
        report.add(lower(&format!("floating_{name}_failed"), failures as f64, &unit).goal(0.0))?;
    }
    report.add(lower("floating_healed", partitions(&flock)?.as_secs_f64(), "s").goal(3.0))
}

/// The longest time from the end of a partition to the last moment without one known holder. In the
/// second half, the link's machine is the nodes' gateway.
fn partitions(flock: &Flock) -> Result<Duration> {
    let mut longest = Duration::ZERO;
    for round in 0..PARTITIONS {
        for node in (1..=NODES).filter(|_| round == PARTITIONS / 2) {
            flock.sh_in(&format!("n{node}"), "ip route add default via 10.77.0.254")?;
        }
        let node = holder(flock)?;
        let link = flock.sh_in("link", &format!("ip link show {node}"))?;
        let bridge = link.split_whitespace().skip_while(|word| *word != "master").nth(1);
        flock.sh_in("link", &format!("ip link set {node} nomaster"))?;
        until("both sides have a holder", || flock.holders(NODES, ADDRESS).len() == 2)?;
        sleep(Duration::from_millis(170) * round as u32);
        flock.sh_in(
            "link",
            &format!("ip link set {node} master {}", bridge.context("no bridge")?),
        )?;
        let healed = Instant::now();
        while healed.elapsed() < REST + Duration::from_secs(1) {
            if flock.settled_holder(NODES, ADDRESS).is_none() {
                longest = longest.max(healed.elapsed());
            }
            sleep(Duration::from_millis(50));
        }
    }
    Ok(longest)
}
