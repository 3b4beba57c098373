//! A netbooted machine is configured and examined through the API alone.

use anyhow::{Result, ensure};

use super::Outcome;
use super::site::{Site, machine, rack_toml};
use crate::firmware::Firmware;
use crate::{Disk, Env};

/// Only the proxy leads there.
const TOOLS: &str = "--image localhost:5000/tools --pull missing";
const PACK: &str = r"mkdir -p tools/bin; cp $(which tcpdump) /bin/busybox tools/bin
    ldd tools/bin/tcpdump | grep -o '/[^ ]*' | xargs cp -L --parents -t tools
    quelea image pack tools --out tools.oci --tag tools --entrypoint /bin/busybox";
const APP: &str = "app = 'shop/web'\n[[container]]\nname = 'c'\nimage = 'hello'\n\
                   devices = ['rtc']\nready = { http = ':8080/healthz', every = '1s' }\n";

pub(super) fn run(env: &Env, test: &str) -> Result<Outcome> {
    let mut site = Site::start(env, test, &[machine(Firmware::Bios, vec![Disk::virtio(1024)])])?;
    let rack = |value| {
        rack_toml(1, &format!("state = 'format:auto'\nsettings.sysctl.vm.swappiness = {value}"))
    };
    site.build("boot", "", "console=ttyS0")?;
    site.serve("boot", &rack(11))?;
    site.power_on(0)?;
    site.sh(PACK)?;
    site.write("registry.py", include_str!("no_shell/registry.py"))?;
    site.spawn("registry", "python3 registry.py")?;
    site.await_node(0, |_| true)?;
    site.import_hello()?;
    site.refuses(&format!("node debug n1 {TOOLS}"), "localhost:5000")?;

    site.sh("quelea node set n1 grants.devices.rtc=/dev/rtc0 registry.proxy=10.77.0.200:3128")?;
    site.spawn("log", "quelea node logs n1 --follow")?;
    site.sh("quelea node reboot n1 --wait --timeout 600")?;
    site.apply("web", APP)?;
    let pod = format!("pod debug shop/web {TOOLS} --");
    site.sh(&format!("quelea {pod} busybox test -c /target/dev/rtc0"))?;
    ensure!(site.read("registry.log").contains("CONNECT"), "{}", site.read("registry.log"));
    ensure!(
        site.read("log.log").matches("agent has started").count() == 2,
        "{}",
        site.read("log.log")
    );

    let tcpdump = format!("{pod} tcpdump -i any -n -A -c 20 port 8080");
    site.sh("quelea flock operator add ann --verb debug --namespace shop --out ann
             quelea flock operator add bob --namespace other --out bob")?;
    let packets = site.sh(&format!("quelea --flock ./ann {tcpdump}"))?;
    ensure!(packets.contains("GET /healthz"), "{packets}");
    site.refuses(&format!("--flock ./bob {tcpdump}"), "`debug` in shop")?;
    site.refuses(&format!("--flock ./ann node debug n1 {TOOLS}"), "`debug` in all")?;

    let read = format!("node debug n1 {TOOLS} -- busybox sysctl vm.swappiness");
    site.await_text(&read, "swappiness = 11", true)?;
    site.write("new.toml", &rack(12))?;
    site.sh("quelea flock rack apply new.toml")?;
    site.await_text(&read, "swappiness = 12", true)?;
    site.refuses("node set n1 sysctl.vm.swappiness=-1", "undone")?;
    Ok(site.passed(Vec::new()))
}
