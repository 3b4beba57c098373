//! Two x86-64 machines and an arm64 one, booted by one server into one flock.

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::{machine, program};
use crate::cluster::{address, name};
use crate::figures::Figure;
use crate::firmware::Firmware;
use crate::pace::eventually;
use crate::scenario::Outcome;
use crate::scenario::operator::seconds;
use crate::scenario::site::{self, Site, rack_toml};
use crate::{Disk, Env};

const ARM: usize = 2;
/// buildah builds `web` for both architectures. It needs no emulator, because nothing is run.
const PROJECT: &str = r#"
cp -L bin/hello hello-amd64
printf 'FROM scratch\nARG TARGETARCH\nCOPY hello-$TARGETARCH /hello\nENTRYPOINT ["/hello"]\n' >Dockerfile
mkdir project; mv Dockerfile hello-a* project
cat >project/compose.yaml <<END
name: shop
services:
  web:
    build: .
    image: web:1
    init: true
    ports: ["8080:8080"]
    deploy: { replicas: 6 }
END
printf '[storage]\ndriver = "vfs"\ngraphroot = "%s/images"\nrunroot = "/run/images"\n' $PWD >storage.conf
printf '#!/bin/sh\nexit 1\n' | tee bin/docker >bin/podman; chmod +x bin/docker bin/podman
CONTAINERS_STORAGE_CONF=$PWD/storage.conf BUILDAH_ISOLATION=chroot quelea run project/compose.yaml --timeout 600
"#;
const COUNTER: &str = "app = 'counter'\n[[volume]]\nname = 'data'\nkind = 'local'\nsize = '16Mi'\n\
    [[container]]\nname = 'web'\nimage = 'web:1'\nmemory = '32Mi'\nenv = { DATA = '/data' }\n\
    mounts = [{ volume = 'data', path = '/data' }]\n[[publish]]\nport = 8000\nto = 8080\n";

/// The ready pods of an app on live nodes.
fn ready(site: &mut Site, app: &str) -> Result<Vec<Value>> {
    let view = site.json(&format!("ps {app}"))?;
    let pods = view["pods"].as_array().context("no pods")?.iter();
    Ok(pods.filter(|it| it["ready"] == true && it["node_alive"] != false).cloned().collect())
}

fn text(pod: &Value, key: &str) -> String {
    pod[key].as_str().unwrap_or_default().to_owned()
}

/// Each node has a pod of the app, and each of them reaches the others by their addresses.
fn pods_reach_each_other(site: &mut Site) -> Result<()> {
    let all = ready(site, "shop/web")?;
    let on = |n| all.iter().find(|pod| pod["node"] == name(n)).context("a node has no pod");
    let pods = [on(0)?, on(1)?, on(ARM)?];
    for (from, to) in pods.iter().flat_map(|from| pods.map(|to| (from, to))) {
        let (pod, ip) = (text(from, "name"), text(to, "ip"));
        let said = site.sh(&format!("quelea exec shop/{pod} -- /hello get http://{ip}:8080/"))?;
        ensure!(said.contains(&text(to, "node")), "{pod} asked {ip}: {said}");
    }
    Ok(())
}

/// An image of a directory has the architecture of its programs, and runs only there.
fn one_architecture(site: &mut Site) -> Result<()> {
    site.sh("mkdir only; cp project/hello-arm64 only/hello
             quelea image pack only --out only.oci --tag only --entrypoint /hello
             tar -cC only.oci . | quelea image import /dev/stdin")?;
    let spec = "app = 'only'\nreplicas = 2\n[[container]]\nname = 'web'\nimage = 'only'\n";
    site.apply("only", spec)?;
    let pods = ready(site, "only")?;
    ensure!(pods.len() == 2 && pods.iter().all(|pod| pod["node"] == name(ARM)), "{pods:?}");
    site.sh("quelea cordon n3; quelea scale only 3 --detach")?;
    site.await_text("why only", "no image for amd64", true)?;
    site.sh("quelea why only >why.log; quelea uncordon n3; quelea rm only").map(drop)
}

/// A counter keeps its value on its way to arm64 and back.
fn volume_moves(site: &mut Site) -> Result<()> {
    site.sh("quelea cordon n2; quelea cordon n3")?;
    site.apply("counter", COUNTER)?;
    site.sh("quelea uncordon n2; quelea uncordon n3")?;
    for (visits, n) in (1..).zip([0, ARM, 1]) {
        if n != 0 {
            site.sh(&format!("quelea volume move counter.0 --to {}", name(n)))?;
        }
        let said = eventually(seconds(90), "the counter answers", || {
            let pods = ready(site, "counter")?;
            ensure!(pods.len() == 1 && pods[0]["node"] == name(n), "{pods:?}");
            site.sh(&format!("curl -fsSm 20 http://{}:8000/visits", address(0)))
        })?;
        ensure!(said.trim() == visits.to_string(), "visit {visits} on {}: {said}", name(n));
    }
    Ok(())
}

pub(in crate::scenario) fn flock(env: &Env, test: &str) -> Result<Outcome> {
    let x86 = || site::machine(Firmware::Bios, vec![Disk::virtio(256)]);
    let machines = [x86(), x86(), machine(Firmware::UefiPxe, vec![Disk::virtio(256)])];
    let mut site = Site::start(env, test, &machines)?;
    std::fs::copy(program(env, "hello")?, site.dir().join("hello-arm64"))?;
    let arm64 = format!("--quelead {}", program(env, "quelead")?.display());
    let build = |site: &Site, suffix: &str, cmdline: &str| -> Result<[String; 2]> {
        let cmdline = format!("quelea.state=format:auto {cmdline}");
        let x86 = site.build(&format!("x86{suffix}"), "", &cmdline)?;
        Ok([x86, site.build(&format!("arm{suffix}"), &arm64, &cmdline)?])
    };
    build(&site, "", "")?;
    site.serve("x86 arm", &rack_toml(machines.len(), ""))?;
    let switched_on = Instant::now();
    (0..machines.len()).try_for_each(|n| site.power_on(n))?;
    for (n, arch) in ["amd64", "amd64", "arm64"].into_iter().enumerate() {
        site.await_node(n, |node| node["labels"]["arch"] == arch)?;
    }
    let joined_s = switched_on.elapsed().as_secs_f64();
    site.sh(PROJECT)?;
    pods_reach_each_other(&mut site)?;
    one_architecture(&mut site)?;
    volume_moves(&mut site)?;

    let [x86, arm] = build(&site, "2", "loglevel=3")?;
    site.refuses("upgrade n3 --boot x862", "n3 is arm64, but the boot directory is for amd64")?;
    site.sh("quelea upgrade --all --boot x862 --boot arm2")?;
    for (n, build) in [&x86, &x86, &arm].into_iter().enumerate() {
        site.await_node(n, |node| node["build"] == *build)?;
    }

    site.sh("quelea restart shop/web")?;
    let is_on_arm = |pods: &[Value]| pods.iter().any(|pod| pod["node"] == name(ARM));
    ensure!(is_on_arm(&ready(&mut site, "shop/web")?), "no replica is on the arm64 node");
    site.cluster.vms[ARM].kill()?;
    let killed = Instant::now();
    eventually(seconds(120), "the replicas fail over", || {
        let pods = ready(&mut site, "shop/web")?;
        ensure!(pods.len() == 6 && !is_on_arm(&pods), "{pods:?}");
        Ok(())
    })?;
    let figures = vec![
        Figure::lower("qemu_arm64", "pxe_to_node_s", joined_s, "s", None),
        Figure::lower("qemu_arm64", "failover_s", killed.elapsed().as_secs_f64(), "s", None),
    ];
    Ok(site.passed(figures))
}
