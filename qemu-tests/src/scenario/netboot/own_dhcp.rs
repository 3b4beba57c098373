//! A rack whose only DHCP server is `quelea boot serve --dhcp`, and whose node needs the outside.
//!
//! ```text
//!  the node ── 10.77.0.0/24 ── the operator's host, a router ── 10.78.0.0/24 ── the outside
//! ```

use super::{DIR, LOG, SERVER_MIB, mac_text};
use crate::{
    Cluster, Env,
    cluster::{Files, address},
    ctl::Ctl,
    fabric::{DhcpBehaviour, ServerBehaviour},
    firmware::Firmware,
    pace::{self, eventually},
    scenario::{Outcome, operator::*, passed},
    vm::{self, Vm},
};
use anyhow::{Context as _, Result, ensure};
use images::{bootdir, cpio::Archive, deb};
use std::{net::Ipv4Addr, process::Command};

const NODE: &str = "10.77.0.100";
const OUTSIDE: &str = "10.78.0.2";
/// The switch's own time server.
const TIME: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);
const LEASE_S: u64 = 10;
const BUSYBOX: &str = "/usr/bin/busybox";

pub(in crate::scenario) fn serves_https(env: &Env, test: &str) -> Result<Outcome> {
    let builder = flock!(env, test, 1);
    let is_bundle = |(name, _): &&(String, Vec<u8>)| name.starts_with("flock/");
    let bundle: Files = builder.files(0).iter().filter(is_bundle).cloned().collect();
    let (own, outside) = files(env, test)?;
    let mut cluster = builder
        .nodes(3)
        .memory_mib(SERVER_MIB)
        .files_of(0, bundle)
        .extra_of(0, own)
        .extra_of(2, outside)
        .each(|n, machine| match n {
            0 => machine.args = fixed(&format!("{}/24 quelea.ntp={TIME}", address(0))),
            1 => {
                machine.firmware = Some(Firmware::Bios);
                // A flat battery: no certificate is valid yet.
                machine.qemu = vec!["-rtc".into(), "base=2020-01-01".into()];
            }
            _ => machine.args = fixed(&format!("{OUTSIDE}/24,gw=10.78.0.1")),
        })
        .start()?;
    cluster.fabric.dhcp(DhcpBehaviour::Silent);
    cluster.fabric.time(TIME, ServerBehaviour::Truth);
    pace::booted(cluster.vms[0].line("is PID 1", seconds(30))?.0);
    let mut outside = start_outside(&mut cluster.vms[2])?;
    let mut host = start_router(&mut cluster.vms[0])?;

    let server = boot(&mut cluster, &mut host)?;
    let run =
        ["run", "--detach", "registry.example.com/hello:1", "-p", "shop.example.com:8080/https"];
    quelea(
        &mut host,
        &["ingress", "set", "--acme-directory", "https://acme.example.com:14000/dir"],
    )?;
    quelea(&mut host, &run)?;
    eventually(seconds(90), "the node serves Pebble's certificate", || browse(&mut outside))
        .with_context(|| format!("{:?}", quelea(&mut host, &["why", "hello"])))?;
    let pulls = outside.read("/run/docker-registry.log")?;
    let is_pull = |line: &str| line.starts_with(NODE) && line.contains("GET /v2/hello/blobs/");
    ensure!(pulls.lines().any(is_pull), "the node did not pull:\n{pulls}");
    eventually(seconds(30), "a pod reaches the outside by name", || {
        let get = ["exec", "hello.0", "--", "/hello", "get", "http://www.example.com:8000/"];
        let page = quelea(&mut host, &get)?;
        ensure!(page.contains("from outside"), "{page}");
        Ok(())
    })?;

    stop(&mut host, server)?;
    let leases = host.read(&format!("{DIR}/machines/leases-10.77.0.0"))?;
    ensure!(leases.contains(&format!("{NODE} {}\n", mac_text(1))), "{leases}");
    std::thread::sleep(seconds(2 * LEASE_S));
    browse(&mut outside).context("two lease times after the server has stopped")?;
    ensure!(!cluster.vms[1].has_printed("lease ended"), "{}", cluster.vms[1].tail());

    relay_hands_out_the_nodes_servers(&mut host)?;
    upgrade_without_a_server(&mut cluster.vms[1], &mut host)?;
    Ok(passed(env, cluster, Vec::new()))
}

/// The kernel arguments of a machine that is no node and has a static address.
fn fixed(ip: &str) -> String {
    format!("quelea.adopt=off quelea.dns={OUTSIDE} quelea.ip={ip}")
}

/// The files of the operator's host and of the outside.
fn files(env: &Env, test: &str) -> Result<(Archive, Archive)> {
    let dir = vm::test_dir(&format!("{test}-files"))?;
    let run = |command: &mut Command| -> Result<()> {
        let out = command.current_dir(&dir).output().with_context(|| format!("{command:?}"))?;
        ensure!(out.status.success(), "{command:?}: {}", String::from_utf8_lossy(&out.stderr));
        Ok(())
    };
    let quelea = std::path::absolute(env.quelea.as_ref().context("no quelea")?)?;
    let quelead = std::path::absolute(env.quelead.as_ref().context("no quelead")?)?;
    let cache = std::path::absolute(&env.cache)?;
    std::fs::create_dir(dir.join("image"))?;
    std::fs::copy(env.hello.as_ref().context("no hello")?, dir.join("image/hello"))?;
    let pack = "image pack image --out layout --tag hello --entrypoint /hello";
    run(Command::new(&quelea).args(pack.split(' ')))?;
    // Unpacked, not installed: the registry's package would start a service.
    let busybox = deb::unpacked("busybox-static", &cache)?.join("bin/busybox");
    let registry = deb::unpacked("docker-registry", &cache)?.join("usr/bin/docker-registry");
    let pebble = deb::unpacked("pebble", &cache)?.join("usr/bin");
    let programs =
        [&busybox, &registry, &pebble.join("pebble"), &pebble.join("pebble-challtestsrv")];
    let script = ["-c", include_str!("outside.sh"), "sh", "/usr/bin/curl"];
    run(Command::new("sh").args(script).args(programs))?;
    let mut outside = Archive::new();
    add_tree(&mut outside, &dir.join("root"), "")?;

    let mut build = Command::new(&quelea);
    build.args("boot build --set qemu --out boot --ca root/srv/ca.pem --cmdline".split(' '));
    build.arg("quiet mitigations=off no_timer_check tsc=reliable");
    run(build.arg("--quelead").arg(quelead).arg("--cache").arg(cache))?;
    let mut own = Archive::new();
    for name in bootdir::required(abi::Arch::Amd64).chain([bootdir::MANIFEST]) {
        own.file_from(&format!("{DIR}/{name}"), 0o644, &dir.join("boot").join(name))?;
    }
    let rack = format!("[[machine]]\nmac = \"{}\"\nname = \"blank\"\n", mac_text(1));
    own.file(
        &format!("{DIR}/rack.toml"),
        0o644,
        format!("[dhcp]\nlease = \"{LEASE_S}s\"\n{rack}"),
    )?
    .file_from(BUSYBOX, 0o755, &busybox)?
    // `quelea run` resolves the tag itself.
    .file_from(images::roots::BUNDLE, 0o644, &dir.join("root/srv/ca.pem"))?;
    vm::remove_dir(&dir);
    Ok((own, outside))
}

fn start_router(vm: &mut Vm) -> Result<Ctl> {
    vm.line("adoption is disabled", seconds(40))?;
    let mut ctl = vm.ctl()?;
    ctl.run(&[BUSYBOX, "ip", "addr", "add", "10.78.0.1/24", "dev", "eth0"])?;
    ctl.write("/proc/sys/net/ipv4/ip_forward", "1")?;
    // Both subnets share a switch, and a redirect would let the node bypass its router.
    for device in ["all", "eth0"] {
        ctl.write(&format!("/proc/sys/net/ipv4/conf/{device}/send_redirects"), "0")?;
    }
    Ok(ctl)
}

/// Starts the servers. Every name but the shop's resolves to this machine.
fn start_outside(vm: &mut Vm) -> Result<Ctl> {
    vm.line("adoption is disabled", seconds(40))?;
    let mut ctl = vm.ctl()?;
    let dns =
        format!("-dns01=:53 -defaultIPv4={OUTSIDE} -defaultIPv6= -http01= -https01= -tlsalpn01=");
    for (name, arguments) in [
        ("pebble-challtestsrv", dns.as_str()),
        ("pebble", "-strict -dnsserver 127.0.0.1:53 -config /srv/pebble.json"),
        ("docker-registry", "serve /srv/registry.yml"),
        ("busybox", "httpd -f -p 8000 -h /srv/www"),
    ] {
        let line = format!("{BUSYBOX} env PEBBLE_VA_NOSLEEP=1 /usr/bin/{name} {arguments}");
        ctl.spawn(&line.split(' ').collect::<Vec<_>>(), &format!("/run/{name}.log"))?;
    }
    let shop = format!(r#"{{"host": "shop.example.com", "addresses": ["{NODE}"]}}"#);
    for arguments in [
        &["-o", "/srv/root.pem", "https://acme.example.com:15000/roots/0"][..],
        &["https://registry.example.com/v2/"],
        &["-d", &shop, "http://127.0.0.1:8055/add-a"],
    ] {
        eventually(seconds(60), "the outside's servers", || {
            curl(&mut ctl, "/srv/ca.pem", arguments)
        })?;
    }
    Ok(ctl)
}

fn curl(ctl: &mut Ctl, ca: &str, arguments: &[&str]) -> Result<String> {
    ctl.run(&[&["/usr/bin/curl", "-fsS", "--max-time", "30", "--cacert", ca], arguments].concat())
}

/// Requests the shop's page, trusting only Pebble's root.
fn browse(outside: &mut Ctl) -> Result<()> {
    let page = curl(outside, "/srv/root.pem", &["https://shop.example.com/"])?;
    ensure!(page.contains("blank"), "{page}");
    Ok(())
}

const OPERATOR: [&str; 3] = ["/usr/bin/quelea", "--flock", "/etc/quelea/flock"];

fn quelea(host: &mut Ctl, arguments: &[&str]) -> Result<String> {
    host.run(&[&OPERATOR[..], &["--node", &format!("blank@{NODE}")], arguments].concat())
}

/// Starts `boot serve --dhcp` without any server's address, and checks the defaults that it prints.
fn serve(host: &mut Ctl, arguments: &[&str]) -> Result<i32> {
    let range = format!("{NODE}-{NODE}");
    let argv = [&OPERATOR[..], &["boot", "serve", DIR, "--dhcp", &range], arguments].concat();
    let server = host.spawn(&argv, LOG)?;
    let said = eventually(seconds(30), "boot serve is ready", || {
        let said = host.read(LOG)?;
        ensure!(said.contains("ready;"), "{said}");
        Ok(said)
    })?;
    for line in
        [format!("router: {} (", address(0)), format!("dns: {OUTSIDE} ("), format!("ntp: {TIME} (")]
    {
        ensure!(said.contains(&line), "boot serve did not say {line:?}:\n{said}");
    }
    Ok(server)
}

fn stop(host: &mut Ctl, server: i32) -> Result<()> {
    host.kill(server, libc::SIGTERM)?;
    eventually(seconds(10), "boot serve ends", || {
        let said = host.read(LOG)?;
        ensure!(said.contains("stopped; running nodes keep their addresses"), "{said}");
        Ok(())
    })
}

/// Boots the blank machine; returns the server's PID.
fn boot(cluster: &mut Cluster, host: &mut Ctl) -> Result<i32> {
    let server = serve(host, &["--rack", &format!("{DIR}/rack.toml"), "--interface", "eth0"])?;
    let vm = &mut cluster.vms[1];
    vm.freeze(false)?;
    let up = format!("net: up device=eth0 address={NODE}/24 via=dhcp:{}", address(0));
    vm.line(&up, seconds(120)).with_context(|| format!("{:?}", host.read(LOG)))?;
    vm.line(&format!("{TIME}:123"), seconds(30))?;
    eventually(seconds(60), "the node answers", || quelea(host, &["nodes"]))
        .with_context(|| vm.tail())?;
    Ok(server)
}

/// The node has its settings from the first server, so the same ones must appear.
fn relay_hands_out_the_nodes_servers(host: &mut Ctl) -> Result<()> {
    let server = serve(host, &["--on", &format!("blank@{NODE}")])?;
    let said = host.read(LOG)?;
    ensure!(said.contains("those of nodes never expire; 1 in "), "{said}");
    stop(host, server)
}

fn upgrade_without_a_server(vm: &mut Vm, host: &mut Ctl) -> Result<()> {
    let mark = vm.mark();
    let line = format!(
        "--node blank@{NODE} upgrade blank --kernel {DIR}/vmlinuz --initramfs {DIR}/initramfs.cpio --trial 600"
    );
    let done =
        host.exec_for(&[&OPERATOR[..], &line.split(' ').collect::<Vec<_>>()].concat(), 180_000)?;
    ensure!(done.code == 0, "{}{}\n{}", done.out, done.err, vm.tail());
    let up = format!("net: up device=eth0 address={NODE}/24");
    vm.in_order(mark, &["is PID 1", "resumes its infinite DHCP lease", &up], seconds(5))
}
