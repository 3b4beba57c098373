//! Nodes on a kernel that is older than that of Quelea's own images.

use super::{Outcome, operator::*, passed};
use crate::{
    Disk, Env,
    cluster::address,
    ctl::Ctl,
    env::{GUEST, HELLO},
    figures::Figure,
    pace::eventually,
};
use anyhow::{Context as _, Result, ensure};

/// Replicas on two machines reach each other, are recreated after a power cut, and leave no mounts.
pub(super) fn older_kernel_runs_apps(env: &Env, test: &str) -> Result<Outcome> {
    let env = match env.oldest() {
        Ok(env) => env,
        Err(why) if matches!(why.downcast_ref(), Some(images::Error::NoKernel { .. })) => {
            return Ok(Outcome::Skipped(format!("{why:#}")));
        }
        Err(why) => return Err(why),
    };
    let flock = flock!(&env, test, 2).memory_mib(384).args("quelea.state=format:auto");
    let mut cluster = flock.disk(&Disk::virtio(256)).start()?;
    let mut ctls = up(&mut cluster)?;
    for ctl in &mut ctls {
        let status = query(ctl, &["status"])?;
        ensure!(status["conditions"].to_string().contains("unpacked into directories"), "{status}");
        ensure!(status["layers"] == "on disk, bounded by project quotas", "{status}");
    }
    import(&mut ctls[0], "hello", &hello_dir(), "/hello")?;
    submit(&mut ctls[0], "hello", &hello(4))?;
    let on = ready(&mut ctls[0], "hello", 4, seconds(120))?;
    ensure!(on.iter().any(|node| node == "n2"), "the other machine has none: {on:?}");
    let ready_s = cluster.vms[0].age().as_secs_f64();
    let program = format!("/{HELLO}");
    for ctl in &mut ctls {
        find_each_other(ctl, &program, 3)?;
    }

    pod_reads_its_secret(&mut ctls[0])?;
    demo_apps_count_visits(&mut ctls[0], &program)?;

    drop(ctls);
    cluster.power_cycle(1)?;
    cluster.vms[1].line(" joined: ", seconds(60))?;
    let mut ctls = controls(&cluster)?;
    one_view(&mut ctls.iter_mut().collect::<Vec<_>>(), 2, seconds(60))?;
    ready(&mut ctls[0], "hello", 4, seconds(120))?;
    find_each_other(&mut ctls[0], &program, 3)?;

    ctls[0].run(&["/usr/bin/quelea", "stop", "hello"])?;
    eventually(seconds(60), "no mount of an image", || {
        let mounts = ctls[0].read("/proc/1/mountinfo")?;
        ensure!(!mounts.contains("/rootfs") && !mounts.contains("/unpacked/"), "{mounts}");
        Ok(())
    })?;
    let figures = vec![Figure::lower("qemu_older", "power_to_apps_ready_s", ready_s, "s", None)];
    Ok(passed(&env, cluster, figures))
}

/// Waits until a replica of `hello` reaches `others` peers. `program` is `hello` in the guest.
pub(super) fn find_each_other(ctl: &mut Ctl, program: &str, others: usize) -> Result<()> {
    eventually(seconds(30), "answers of all peers", || {
        let pods = pods(ctl, "hello")?;
        let ip = pods.first().and_then(|p| p["ip"].as_str()).context("no address")?.to_owned();
        let peers = ctl.run(&[program, "get", &format!("http://{ip}:8080/peers")])?;
        let peers: serde_json::Value = serde_json::from_str(&peers)?;
        let peers = peers.as_array().context("no list")?;
        let answered = peers.iter().filter(|peer| peer["error"].is_null()).count();
        ensure!(peers.len() == others && answered == others, "{peers:?}");
        Ok(())
    })
}

/// The demo's web app and its database, which use a volume, a service name and a published port.
fn demo_apps_count_visits(ctl: &mut Ctl, program: &str) -> Result<()> {
    submit(ctl, "db", include_str!("../../../images/examples/db.toml"))?;
    submit(ctl, "visits", include_str!("../../../images/examples/visits.toml"))?;
    ready(ctl, "db", 1, seconds(60))?;
    ready(ctl, "visits", 2, seconds(60))?;
    let url = format!("http://{}/visits", address(1));
    let response = eventually(seconds(30), "a visit", || ctl.run(&[program, "get", &url]))?;
    ensure!(response.starts_with("visit "), "{response:?}");
    for app in ["visits", "db"] {
        ctl.run(&["/usr/bin/quelea", "stop", app])?;
    }
    Ok(())
}

/// The container's root can read a secret of mode 0400.
fn pod_reads_its_secret(ctl: &mut Ctl) -> Result<()> {
    let dir = "/tmp/tool-root";
    ctl.run(&[&format!("/{GUEST}"), "copy", dir])?;
    import(ctl, "tool", dir, "/tool")?;
    ctl.write("/tmp/word", "a word")?;
    ctl.run(&["/usr/bin/quelea", "secret", "set", "word", "--from-file=/tmp/word"])?;
    let secrets = "memory = \"16Mi\"\nsecrets = [{ name = \"word\", mode = \"0400\" }]";
    submit(ctl, "reader", &tool("reader", &["show", "/run/secrets/word"], secrets))?;
    eventually(seconds(60), "the secret in its log", || {
        let log = ctl.run(&["/usr/bin/quelea", "logs", "reader.0"])?;
        ensure!(log.contains("shown: a word"), "{log:?}");
        Ok(())
    })?;
    ctl.run(&["/usr/bin/quelea", "stop", "reader"]).map(drop)
}
