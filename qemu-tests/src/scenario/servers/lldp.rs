//! Six nodes without labels, on two switches that are `lldpd` on the host.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use images::deb;

use super::{await_text, busybox, doctor, with_rack};
use crate::Env;
use crate::cluster::name;
use crate::host::Host;
use crate::scenario::{Outcome, operator::*, passed};

const NODES: usize = 6;
const RACK: &str = "[switches]\n'tor-a*' = 'a'\n'tor-b*' = 'b'\n";

pub(in crate::scenario) fn run(env: &Env, test: &str) -> Result<Outcome> {
    // Unpacked, not installed: the package would start a service.
    let lldpd = std::path::absolute(deb::unpacked("lldpd", &env.cache)?)?;
    let builder = with_rack(flock!(env, test, NODES), NODES, "10.77.0.10", RACK);
    let mut cluster = builder.extra_of(0, busybox()?).given_addresses().spare_ports(2).start()?;
    cluster.fabric.cut(&[NODES], &[3, 4, 5, NODES + 1]);
    cluster.fabric.cut(&[NODES + 1], &[0, 1, 2]);
    let mut switches = Vec::new();
    for (port, switch) in [(NODES, "tor-a1"), (NODES + 1, "tor-b1")] {
        let mut host = Host::start(&cluster.dir, port)?;
        host.run(&format!(
            "echo _lldpd:x:65534:65534::/:/bin/false >passwd; echo _lldpd:x:65534: >group
             mount --bind passwd /etc/passwd; mount --bind group /etc/group
             printf 'configure system hostname {switch}\\nconfigure lldp tx-interval 3\\n' >lldpd.conf
             cp -r {}/usr /run/usr; chmod -R a+rX /run/usr; cp lldpd.conf /run
             export LD_LIBRARY_PATH=/run/usr/lib/x86_64-linux-gnu
             /run/usr/sbin/lldpd -d -I lan -L /run/usr/sbin/lldpcli -O /run/lldpd.conf >lldpd.log 2>&1 &",
            lldpd.display()
        ))?;
        switches.push(host);
    }
    cluster.network_up()?;
    let ctl = &mut cluster.vms[0].ctl()?;
    one_view(&mut [&mut *ctl], NODES, seconds(120))?;
    let rack_of = |n: usize| ["a", "b"][n / 3];
    for n in 0..NODES {
        await_text(
            ctl,
            &format!("node {}", name(n)),
            &format!("rack={} (from its switch)", rack_of(n)),
            true,
        )?;
    }
    await_text(ctl, "node n4", "to tor-b1 port lan", true)?;
    import(ctl, "hello", &hello_dir(), "/hello")?;
    for app in ["one", "two", "three", "four"] {
        submit(ctl, app, &hello(2).replacen("\"hello\"", &format!("{app:?}"), 1))?;
        let on = ready(ctl, app, 2, seconds(120))?;
        let racks = BTreeSet::from_iter((0..NODES).filter(|n| on.contains(&name(*n))).map(rack_of));
        ensure!(racks.len() == 2, "{app} runs on {on:?}");
    }
    query(ctl, &["label", "n2", "rack=b"])?;
    await_text(ctl, "node n2", "rack=b", true)?;
    let (said, wrong) = (doctor(ctl)?, "rack=b, but is plugged into tor-a1 of rack a");
    ensure!(said.contains(wrong) && said.matches("has the label").count() == 1, "{said}");
    drop(switches);
    Ok(passed(env, cluster, Vec::new()))
}
