//! Addresses on the machines' link, with the boot image's own kernel modules.

use std::time::Instant;

use abi::Arch;
use anyhow::{Context as _, Result, bail, ensure};
use images::{cpio::Archive, deb::Apt};

use super::{Outcome, operator::*, passed};
use crate::cluster::{address, name};
use crate::{Env, ctl::Ctl, env::HELLO, figures::Figure, pace::eventually};

const NODES: usize = 3;
const FLOATING: &str = "10.77.0.50";
const BIRD: &str = "opt/bird";

fn await_answer(ctl: &mut Ctl, url: &str, expected: &str) -> Result<()> {
    eventually(seconds(60), url, || {
        let answer = ctl.run(&[&format!("/{HELLO}"), "get", url])?;
        ensure!(answer.contains(expected), "{answer:?} lacks {expected:?}");
        Ok(())
    })
}

pub(super) fn lan(env: &Env, test: &str) -> Result<Outcome> {
    let config = node_toml(1, 2) + "[grants]\ninterfaces = { home = \"eth0\" }\n";
    let mut cluster = flock!(env, test, 2).file(1, "node.toml", config.as_bytes()).start()?;
    let ctl = &mut up(&mut cluster)?[0];
    import(ctl, "hello", &hello_dir(), "/hello")?;
    // An interface has links of only one mode at a time, so this is an update of one app.
    for (mode, address) in [("macvlan", "10.77.0.60"), ("ipvlan", "10.77.0.61")] {
        let lan =
            format!("[lan]\ninterface = \"home\"\naddress = \"{address}/24\"\nmode = \"{mode}\"\n");
        submit(ctl, "hello", &(hello(1) + &lan))?;
        await_answer(ctl, &format!("http://{address}:8080/"), &format!(" on {} ", name(1)))?;
    }
    Ok(passed(env, cluster, Vec::new()))
}

pub(super) fn floating_address(env: &Env, test: &str) -> Result<Outcome> {
    let mut cluster = flock!(env, test, NODES).start()?;
    let mut ctls = up(&mut cluster)?;
    import(&mut ctls[0], "hello", &hello_dir(), "/hello")?;
    submit(&mut ctls[0], "hello", &(hello(NODES) + "[[publish]]\nport = 81\nto = 8080\n"))?;
    ready(&mut ctls[0], "hello", NODES, seconds(60))?;
    query(&mut ctls[0], &["ingress", "set", "--address", FLOATING])?;
    let addresses = query(&mut ctls[0], &["ingress", "addresses"])?;
    let holder = (0..NODES).find(|n| addresses[0]["holders"][0] == name(*n));
    let holder = holder.with_context(|| format!("no holder: {addresses}"))?;
    let url = format!("http://{FLOATING}:81/");
    let others = [1, 2].map(|step| (holder + step) % NODES);
    // This also leaves the holder's MAC address in their neighbour tables.
    others.iter().try_for_each(|n| await_answer(&mut ctls[*n], &url, "hello"))?;

    cluster.vms[holder].kill()?;
    let killed = Instant::now();
    others.iter().try_for_each(|n| await_answer(&mut ctls[*n], &url, "hello"))?;
    let back_s = killed.elapsed().as_secs_f64();
    let figure = Figure::lower("qemu_flock", "floating_address_back_s", back_s, "s", None);
    Ok(passed(env, cluster, vec![figure]))
}

/// A root for BIRD's image.
fn bird_files(env: &Env) -> Result<Archive> {
    let (mut files, apt) = (Archive::new(), Apt::new(Arch::HOST, &env.cache));
    images::add_programs(&mut files, &apt, &["bird2"], &["bird"], &format!("{BIRD}/lib"))?;
    for (from, to) in [("bird", "usr/sbin/bird"), ("ld.so", "lib64/ld-linux-x86-64.so.2")] {
        let bytes = files.get(&format!("{BIRD}/lib/{from}")).context("BIRD's files")?.to_vec();
        files.file(&format!("{BIRD}/{to}"), 0o755, bytes)?;
    }
    Ok(files)
}

/// The second machine is the router, with a BIRD of its own.
pub(super) fn bgp(env: &Env, test: &str) -> Result<Outcome> {
    let mut cluster = flock!(env, test, 2).memory_mib(384).extra(bird_files(env)?).start()?;
    let [node, router] = &mut up(&mut cluster)?[..] else { bail!("two machines") };
    let config = format!(
        "router id 1.1.1.1; protocol device {{ }} protocol bfd {{ }}\n\
         protocol kernel {{ ipv4 {{ export all; }}; }}\n\
         protocol bgp {{ local as 65001; neighbor {} external; bfd on; \
         ipv4 {{ import all; export none; }}; }}\n",
        address(0)
    );
    router.write("/tmp/bird.conf", &config)?;
    let bird = format!(
        "/{BIRD}/lib/ld.so --library-path /{BIRD}/lib /{BIRD}/lib/bird -f -c /tmp/bird.conf \
         -s /tmp/bird.ctl"
    );
    router.spawn(&Vec::from_iter(bird.split(' ')), "/tmp/bird.log")?;
    // The table has 10.5.0.1 in little-endian hex.
    let await_route = |router: &mut Ctl, is_wanted| {
        eventually(seconds(90), "the router's table", || {
            let routes = router.read("/proc/net/route")?;
            ensure!(routes.contains("0100050A") == is_wanted, "{routes}");
            Ok(())
        })
    };

    import(node, "hello", &hello_dir(), "/hello")?;
    import(node, "bird", &format!("/{BIRD}"), "/usr/sbin/bird")?;
    submit(node, "hello", &(hello(1) + "[[publish]]\nport = 81\nto = 8080\n"))?;
    query(node, &["node", "set", &name(0), &format!("bgp.peers={}", address(1))])?;
    query(
        node,
        &["ingress", "set", "--bgp", "on", "--bgp-image", "bird", "--address", "10.5.0.1"],
    )?;
    await_route(router, true)?;
    await_answer(router, "http://10.5.0.1:81/", "hello")?;

    cluster.vms[0].kill()?;
    let killed = Instant::now();
    await_route(router, false)?;
    let gone_s = killed.elapsed().as_secs_f64();
    let figure = Figure::lower("qemu_flock", "bgp_route_gone_s", gone_s, "s", None);
    Ok(passed(env, cluster, vec![figure]))
}
