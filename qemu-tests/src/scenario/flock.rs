//! Several machines as one flock: the mesh, faults of its network, a power cut.

use super::{Outcome, operator::*, passed};
use crate::{Env, cluster::name, figures::Figure, pace::eventually};
use anyhow::{Context as _, Result, ensure};
use std::time::Duration;

fn mesh(env: &Env, test: &str, nodes: usize, goal_s: f64) -> Result<Outcome> {
    let mut cluster = flock!(env, test, nodes).start()?;
    cluster.network_up()?;
    let mut ctls = controls(&cluster)?;
    one_view(&mut ctls.iter_mut().collect::<Vec<_>>(), nodes, seconds(30))?;
    let took = cluster.vms[0].age().as_secs_f64();
    let mut figures =
        vec![Figure::lower("qemu_mesh", &format!("one_view_{nodes}_s"), took, "s", Some(goal_s))];
    // CPU time of all machines until the last has joined. The console may lag behind the API.
    let mut cpu = 0.0;
    for vm in &mut cluster.vms {
        vm.line(" joined: ", seconds(10))?;
        cpu += vm.cpu_at(" joined: ").context("no line of joining")?.as_secs_f64();
    }
    figures.push(Figure::lower("qemu_mesh", &format!("joined_{nodes}_cpu_s"), cpu, "s", None));
    let status = query(&mut ctls[0], &["status"])?;
    // Nearly the whole program counts as resident, but the initramfs holds those pages anyway.
    for (key, metric, budget) in
        [("rss_bytes", "agent_rss_mib", 15.0), ("own_bytes", "agent_anon_mib", 3.0)]
    {
        let mib = status[key].as_f64().context("memory of the agent")? / f64::from(1 << 20);
        figures.push(Figure::lower("qemu_mesh", metric, mib, "MiB", Some(budget)));
    }
    // Measured twice: after one idle second PID 1 drops its program's pages, which the
    // initramfs holds anyway.
    for (state, wait, is_at_rest) in [("busy_", Duration::ZERO, false), ("", seconds(3), true)] {
        std::thread::sleep(wait);
        let status = ctls[0].read("/proc/1/status")?;
        // The kernel maps a program in blocks of 64 KiB, so the resident size varies by 260 KiB
        // between boots. Only the anonymous part costs memory.
        for (key, metric, budget) in [("VmRSS", "rss", 2304.0), ("RssAnon", "anon", 576.0)] {
            let goal = is_at_rest.then_some(budget);
            let kib = super::boot::status_kib(&status, key).context("memory of PID 1")?;
            let metric = format!("pid1_{state}{metric}_kib");
            figures.push(Figure::lower("qemu_mesh", &metric, kib as f64, "KiB", goal));
        }
    }
    Ok(passed(env, cluster, figures))
}

pub(super) fn mesh_forms_3(env: &Env, test: &str) -> Result<Outcome> {
    mesh(env, test, 3, 6.0)
}

pub(super) fn mesh_forms_5(env: &Env, test: &str) -> Result<Outcome> {
    mesh(env, test, 5, 16.0)
}

pub(super) fn partition_minority_heals(env: &Env, test: &str) -> Result<Outcome> {
    let mut cluster = flock!(env, test, 3).start()?;
    let mut ctls = up(&mut cluster)?;
    cluster.fabric.cut(&[2], &[0, 1]);
    let cut = std::time::Instant::now();
    one_view(&mut ctls[..2].iter_mut().collect::<Vec<_>>(), 2, seconds(20))?;
    let detected = cut.elapsed().as_secs_f64();
    one_view(&mut ctls[2..].iter_mut().collect::<Vec<_>>(), 1, seconds(20))?;
    cluster.fabric.heal();
    let heal = std::time::Instant::now();
    one_view(&mut ctls.iter_mut().collect::<Vec<_>>(), 3, seconds(30))?;
    let figures = vec![
        Figure::lower("qemu_mesh", "partition_detected_s", detected, "s", Some(6.0)),
        Figure::lower(
            "qemu_mesh",
            "partition_healed_s",
            heal.elapsed().as_secs_f64(),
            "s",
            Some(10.0),
        ),
    ];
    Ok(passed(env, cluster, figures))
}

pub(super) fn asymmetric_link_no_flap(env: &Env, test: &str) -> Result<Outcome> {
    let mut cluster = flock!(env, test, 3).start()?;
    let mut ctls = up(&mut cluster)?;
    cluster.fabric.one_way(&[0], &[1]);
    // Long enough for several probe rounds and a whole suspicion.
    let start = std::time::Instant::now();
    while start.elapsed() < seconds(10) {
        for ctl in &mut ctls {
            let dead = seen(ctl, "dead")?;
            ensure!(dead.is_empty(), "declared dead: {dead:?}");
        }
        std::thread::sleep(Duration::from_millis(500));
    }
    cluster.fabric.heal();
    one_view(&mut ctls.iter_mut().collect::<Vec<_>>(), 3, seconds(20))?;
    Ok(passed(env, cluster, Vec::new()))
}

pub(super) fn kill9_reschedules_and_rejoins(env: &Env, test: &str) -> Result<Outcome> {
    let mut cluster = flock!(env, test, 3).start()?;
    let mut ctls = up(&mut cluster)?;
    import(&mut ctls[0], "hello", &hello_dir(), "/hello")?;
    submit(&mut ctls[0], "hello", &hello(3))?;
    let on = ready(&mut ctls[0], "hello", 3, seconds(60))?;
    let victim = on.iter().find(|node| **node != name(0)).context("all replicas on one machine")?;
    let index = (1..3).find(|n| name(*n) == *victim).context("unknown machine")?;

    cluster.vms[index].kill()?;
    let killed = std::time::Instant::now();
    // Its replicas count as ready until the node is declared dead.
    eventually(seconds(60), "replicas elsewhere", || {
        let on = ready(&mut ctls[0], "hello", 3, Duration::ZERO)?;
        ensure!(!on.contains(victim), "the dead machine is said to run one: {on:?}");
        Ok(())
    })?;
    let back = killed.elapsed().as_secs_f64();

    cluster.power_cycle(index)?;
    let cycled = std::time::Instant::now();
    one_view(&mut [&mut ctls[0]], 3, seconds(60))?;
    let rejoined = cycled.elapsed().as_secs_f64();
    ready(&mut ctls[0], "hello", 3, seconds(30))?;
    let figures = vec![
        Figure::lower("qemu_flock", "kill9_replicas_back_s", back, "s", Some(20.0)),
        Figure::lower("qemu_flock", "kill9_rejoined_s", rejoined, "s", Some(15.0)),
    ];
    Ok(passed(env, cluster, figures))
}

pub(super) fn previous_build_shares_a_flock(env: &Env, test: &str) -> Result<Outcome> {
    let mut old = images::cpio::Archive::new();
    old.file_from(images::image::QUELEAD, 0o755, &previous::quelead(previous::Profile::Fast)?)?;
    let mut cluster = flock!(env, test, 3).extra_of(1, old).start()?;
    let mut ctls = up(&mut cluster)?;
    import(&mut ctls[0], "hello", &hello_dir(), "/hello")?;
    submit(&mut ctls[0], "hello", &hello(6))?;
    let on = ready(&mut ctls[0], "hello", 6, seconds(60))?;
    ensure!((0..3).all(|n| on.contains(&name(n))), "on {on:?} alone");
    // The old build reports the same and takes part in an update.
    ready(&mut ctls[1], "hello", 6, seconds(20))?;
    let next = hello(6).replace("cpu = 0.1", "cpu = 0.1\nenv = { VERSION = \"2\" }");
    let before = claims(&mut ctls[0])?;
    submit(&mut ctls[0], "hello", &(next + "[update]\nwatch = \"1s\"\n"))?;
    eventually(seconds(120), "an update over both builds", || {
        let now = claims(&mut ctls[1])?;
        ensure!(now.len() == 6 && now.is_disjoint(&before), "{now:?}");
        Ok(())
    })?;
    ready(&mut ctls[1], "hello", 6, seconds(20))?;
    let roots: Vec<_> =
        ctls.iter_mut().map(|ctl| query(ctl, &["status"])).collect::<Result<Vec<_>>>()?;
    ensure!(roots.iter().all(|status| status["map_root"] == roots[0]["map_root"]), "{roots:?}");
    Ok(passed(env, cluster, Vec::new()))
}

/// The pods of `hello`, as one machine knows them.
fn claims(ctl: &mut crate::ctl::Ctl) -> Result<std::collections::BTreeSet<String>> {
    let pods = pods(ctl, "hello")?;
    Ok(pods.iter().filter_map(|pod| pod["claim"].as_str().map(str::to_owned)).collect())
}

pub(super) fn orderly_shutdown(env: &Env, test: &str) -> Result<Outcome> {
    let mut cluster = flock!(env, test, 1).start()?;
    cluster.network_up()?;
    let mut ctl = cluster.vms[0].ctl()?;
    one_view(&mut [&mut ctl], 1, seconds(30))?;
    ctl.run(&["/sbin/poweroff"])?;
    let vm = &mut cluster.vms[0];
    let off = vm.ended(seconds(20))?;
    let lines = vm.serial();
    let at = |text: &str| lines.iter().position(|l| l.contains(text));
    let (agent, end) = (at("the agent exited with code "), at("power-off: now"));
    ensure!(agent.is_some() && end > agent, "not in order:\n{}", vm.tail());
    let figures =
        vec![Figure::lower("qemu_flock", "poweroff_s", off.as_secs_f64(), "s", Some(5.0))];
    Ok(passed(env, cluster, figures))
}
