//! Addresses on the machines' link, with the boot image's own kernel modules.

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};

use super::{Outcome, operator::*, passed};
use crate::{Env, cluster::name, ctl::Ctl, env::HELLO, figures::Figure, pace::eventually};

const NODES: usize = 3;
const FLOATING: &str = "10.77.0.50";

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
