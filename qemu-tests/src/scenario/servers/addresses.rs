//! Networks that are no plain IPv4 subnet with its own DHCP server.

use anyhow::{Result, ensure};

use super::{entry, serve, with_rack};
use crate::Env;
use crate::firmware::Firmware;
use crate::host::Host;
use crate::scenario::site::{Site, machine};
use crate::scenario::{Outcome, operator::*, passed};

const ROUTER: &str = "cd /proc/sys/net/ipv4
    echo 1 >ip_forward; echo 0 >conf/all/send_redirects; echo 0 >conf/lan/send_redirects; cd - >/dev/null";
const DNSMASQ: &str =
    "/usr/sbin/dnsmasq --conf-file=/dev/null --port=0 --pid-file= --user=root --bind-interfaces";

/// Each node has a /32, and only the router is on its link: the first by DHCP with classless
/// routes, the second by `rack.toml`.
pub(in crate::scenario) fn rented(env: &Env, test: &str) -> Result<Outcome> {
    let rack = entry(1)
        + "network.ethernets.boot = { addresses = ['10.99.0.2/32'], \
           routes = [{ to = 'default', via = '10.77.0.200', on-link = true }] }";
    let builder = with_rack(flock!(env, test, 2), 2, "10.77.0.10", &rack).given_addresses();
    let builder = builder.spare_ports(1).each(|n, it| it.args = ["quelea.ip=dhcp", ""][n].into());
    let mut cluster = builder.start()?;
    let mut router = Host::start(&cluster.dir, 2)?;
    router.run(&format!(
        "{ROUTER}; ip route add 10.99.0.2 dev lan
         {DNSMASQ} --interface=lan --dhcp-leasefile=leases --dhcp-range=10.77.0.0,static \
           --dhcp-host=52:54:00:71:00:00,10.77.0.10 --dhcp-option=1,255.255.255.255 --dhcp-option=3 \
           --dhcp-option=121,10.77.0.200/32,0.0.0.0,0.0.0.0/0,10.77.0.200"
    ))?;
    cluster.vms[0].line("address=10.77.0.10/32 via=dhcp", seconds(60))?;
    serve(&mut cluster.vms[0].ctl()?, 2, "10.99.0.2")?;
    cluster.vms[1].line("have passed their trial", seconds(10))?;
    drop(router);
    Ok(passed(env, cluster, Vec::new()))
}

pub(in crate::scenario) fn ipv6_only(env: &Env, test: &str) -> Result<Outcome> {
    let own = |n| format!("{}network.ethernets.boot.addresses = ['fd77::1{n}/64']\n", entry(n));
    let defaults = "[defaults.network.ethernets.boot]\nroutes = [{ to = 'default', via = 'fe80::1' }]\n\
                    nameservers.addresses = ['fd77::53']\n";
    let builder = with_rack(
        flock!(env, test, 2),
        2,
        "[fd77::10]",
        &(defaults.to_owned() + &own(0) + &own(1)),
    );
    let mut cluster = builder.given_addresses().args("quelea.ip=dhcp quelea.net.wait=1").start()?;
    cluster.vms[0].line("the agent has started", seconds(90))?;
    let mut ctl = cluster.vms[0].ctl()?;
    query(&mut ctl, &["ingress", "set", "--ipv6", "on"])?;
    serve(&mut ctl, 2, "[fd77::11]")?;
    cluster.vms[1].line("have passed their trial", seconds(10))?;
    let (net, resolver) = (ctl.read("/run/quelea/net")?, ctl.read("/etc/resolv.conf")?);
    ensure!(!net.contains("address=") && resolver.contains("fd77::53"), "{net}{resolver}");
    Ok(passed(env, cluster, Vec::new()))
}

/// The boot server and the site's DHCP server are behind a router with a relay.
pub(in crate::scenario) fn relay(env: &Env, test: &str) -> Result<Outcome> {
    let mut site = Site::start(env, test, &[machine(Firmware::Bios, Vec::new())])?;
    site.build("boot", "", "")?;
    site.write("rack.toml", &entry(0))?;
    site.sh(&format!(
        "{ROUTER}
         for n in 1 2; do
           ip netns add s$n; ip link add s$n type veth peer name eth0 netns s$n
           ip address add 10.78.$n.1/24 dev s$n; ip link set s$n up
           ip -n s$n address add 10.78.$n.2/24 dev eth0; ip -n s$n link set eth0 up
           ip -n s$n link set lo up; ip -n s$n route add default via 10.78.$n.1
         done
         ip netns exec s1 {DNSMASQ} --dhcp-leasefile=$PWD/leases --no-ping \
           --dhcp-range=10.77.0.10,10.77.0.10,255.255.255.0 --dhcp-option=3,10.77.0.200
         {DNSMASQ} --dhcp-relay=10.77.0.200,10.78.1.2 --dhcp-relay=10.77.0.200,10.78.2.2"
    ))?;
    site.spawn(
        "serve",
        "ip netns exec s2 quelea boot serve boot --rack rack.toml --interface eth0",
    )?;
    crate::pace::eventually(seconds(20), "boot serve listens", || {
        site.sh("grep -q ^ready serve.log")
    })?;
    site.power_on(0)?;
    site.await_node(0, |_| true)?;
    site.import_hello()?;
    site.apply("hello", &(hello(1) + "[[publish]]\nport = 81\nto = 8080\n"))?;
    site.sh("ip netns exec s1 curl -fsS --retry 20 --retry-all-errors --retry-delay 1 http://10.77.0.10:81/")?;
    Ok(site.passed(Vec::new()))
}
