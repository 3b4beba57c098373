//! Resource limits of pods, on a kernel with all cgroup controllers.

use super::{Outcome, operator::*, passed};
use crate::{
    Env,
    ctl::Ctl,
    env::{GUEST, HELLO},
    figures::Figure,
    pace::eventually,
};
use anyhow::{Context as _, Result, ensure};
use std::path::Path;

/// The files of every container's cgroup of an app: `name=value` per line, read inside the guest.
pub(super) fn cgroup_of(ctl: &mut Ctl, pid: &str) -> Result<String> {
    let line = ctl.read(&format!("/proc/{pid}/cgroup"))?;
    let path = line.trim().strip_prefix("0::").context("no cgroup v2")?.to_owned();
    Ok(format!("/sys/fs/cgroup{path}"))
}

/// The first process whose command line starts so.
fn find_process(ctl: &mut Ctl, starts: &str) -> Result<String> {
    let found = ctl.find(starts)?;
    found.first().map(ToString::to_string).with_context(|| format!("no process {starts:?}"))
}

/// A limit of the nearest cgroup upwards that sets it.
fn limit(ctl: &mut Ctl, dir: &str, file: &str) -> Result<String> {
    let mut dir = Path::new(dir).to_path_buf();
    loop {
        let value = ctl.read(&format!("{}/{file}", dir.display())).unwrap_or_default();
        let value = value.trim();
        if !value.is_empty() && !value.starts_with("max") {
            return Ok(value.to_owned());
        }
        ensure!(dir.pop() && dir.starts_with("/sys/fs/cgroup"), "{file} is nowhere limited");
    }
}

/// CPU time the larger of two spinning apps gets for each second of the smaller, over ten seconds.
fn cpu_share(ctl: &mut Ctl) -> Result<f64> {
    let spinning = eventually(seconds(10), "two that spin", || {
        let pids = ctl.find("/tool spin")?;
        ensure!(pids.len() == 2, "there are {pids:?}");
        pids.iter().map(|pid| cgroup_of(ctl, &pid.to_string())).collect::<Result<Vec<_>>>()
    })?;
    let used = |ctl: &mut Ctl| -> Result<Vec<f64>> {
        let of = |dir: &String| -> Result<f64> {
            let stat = ctl.read(&format!("{dir}/cpu.stat"))?;
            let usage =
                stat.lines().find_map(|l| l.strip_prefix("usage_usec ")).context("usage_usec")?;
            Ok(usage.trim().parse()?)
        };
        spinning.iter().map(of).collect()
    };
    let before = used(ctl)?;
    std::thread::sleep(seconds(10).mul_f64(crate::pace::stretch().min(3.0)));
    let after = used(ctl)?;
    let mut spent: Vec<f64> = after.iter().zip(&before).map(|(a, b)| a - b).collect();
    spent.sort_by(f64::total_cmp);
    Ok(spent[1] / spent[0].max(1.0))
}

/// Allocating 64 MiB under a limit of 24 causes an OOM kill, which `ps` and `why` report.
fn out_of_memory(ctl: &mut Ctl) -> Result<()> {
    submit(ctl, "hog", &tool("hog", &["eat", "64"], "memory = \"24Mi\""))?;
    eventually(seconds(60), "an OOM kill that is called one", || {
        let pods = pods(ctl, "hog")?;
        let reason = pods.first().and_then(|p| p["reason"].as_str()).unwrap_or_default();
        ensure!(names_memory(reason), "{pods:?}");
        check_reported(ctl, "hog", &["out of memory (OOM)", "raise `memory`"])
    })?;
    eventually(seconds(10), "its last words", || {
        let log = ctl.run(&["/usr/bin/quelea", "logs", "hog.0"])?;
        ensure!(log.contains("ate 1 MiB") && !log.contains("ate 24 MiB"), "{log:?}");
        Ok(())
    })?;
    ctl.run(&["/usr/bin/quelea", "stop", "hog"]).map(drop)
}

/// A container without a memory limit is accounted by its usage and is the first OOM victim.
fn no_memory_given(ctl: &mut Ctl) -> Result<()> {
    submit(ctl, "free", &tool("free", &["eat", "160"], ""))?;
    ready(ctl, "free", 1, seconds(60))?;
    eventually(seconds(60), "160 MiB in a container without a limit", || {
        let log = ctl.run(&["/usr/bin/quelea", "logs", "free.0"])?;
        ensure!(log.contains("ate 160 MiB"), "{log:?}");
        Ok(())
    })?;
    let pid = find_process(ctl, "/tool eat")?;
    let dir = cgroup_of(ctl, &pid)?;
    ensure!(limit(ctl, &dir, "memory.max").is_err(), "its memory is limited");
    let score = ctl.read(&format!("/proc/{pid}/oom_score_adj"))?;
    ensure!(score.trim() == "1000", "oom_score_adj is {score}");
    eventually(seconds(40), "what it takes among what its node has given", || {
        let seen = query(ctl, &["nodes"])?;
        let node = &seen["nodes"][0];
        let bytes = |key: &str| node[key].as_u64().with_context(|| format!("no {key}: {seen}"));
        let held = bytes("memory_bytes")?.saturating_sub(bytes("memory_free_bytes")?);
        ensure!(held >= 160 << 20, "{held} bytes count as taken");
        Ok(())
    })?;
    ctl.run(&["/usr/bin/quelea", "stop", "free"]).map(drop)
}

/// Checks what `ps` and `why` report about an app.
pub(super) fn check_reported(ctl: &mut Ctl, app: &str, words: &[&str]) -> Result<()> {
    for command in ["ps", "why"] {
        let said = ctl.run(&["/usr/bin/quelea", command, app])?;
        let all = words.iter().all(|word| said.contains(word));
        ensure!(all && said.contains("container "), "{command} does not say {words:?}: {said}");
    }
    Ok(())
}

fn names_memory(text: &str) -> bool {
    let text = text.to_lowercase();
    text.contains("memory") || text.contains("oom")
}

/// A hundred processes in a container of sixteen: it gets no more, and the node does not notice.
fn fork_bomb(ctl: &mut Ctl) -> Result<()> {
    submit(ctl, "bomb", &tool("bomb", &["fork", "100"], "memory = \"48Mi\"\npids = 16"))?;
    eventually(seconds(60), "a contained fork bomb", || {
        let log = ctl.run(&["/usr/bin/quelea", "logs", "bomb.0"])?;
        ensure!(log.contains(" of 100: "), "{log:?}");
        Ok(())
    })?;
    let pid = find_process(ctl, "/tool fork")?;
    let dir = cgroup_of(ctl, &pid)?;
    let most = limit(ctl, &dir, "pids.max")?;
    ensure!(most == "16", "pids.max is {most}");
    let (children, status) = (ctl.find("/proc/self/exe eat 0")?, query(ctl, &["status"])?);
    ensure!(children.len() < 16, "{} children of 16", children.len());
    ensure!(status["alive"] == 1, "the node did notice: {status}");
    eventually(seconds(20), "processes that were refused", || {
        check_reported(ctl, "bomb", &["hit its limit of 16 processes (`pids`)", "raise `pids`"])
    })?;
    let pods = pods(ctl, "bomb")?;
    ensure!(pods[0]["restarts"] == 0 && pods[0]["ready"] == true, "it should go on: {pods:?}");
    ctl.run(&["/usr/bin/quelea", "stop", "bomb"]).map(drop)
}

pub(super) fn runs_app_with_real_limits(env: &Env, test: &str) -> Result<Outcome> {
    let mut cluster = flock!(env, test, 1).memory_mib(512).start()?;
    cluster.network_up()?;
    let mut ctl = cluster.vms[0].ctl()?;
    one_view(&mut [&mut ctl], 1, seconds(30))?;

    import(&mut ctl, "hello", &hello_dir(), "/hello")?;
    submit(&mut ctl, "hello", &hello(1))?;
    ready(&mut ctl, "hello", 1, seconds(60))?;
    let ready_s = cluster.vms[0].age().as_secs_f64();
    let pid = eventually(seconds(5), "hello's process", || find_process(&mut ctl, "/hello"))?;
    let dir = cgroup_of(&mut ctl, &pid)?;
    let memory = limit(&mut ctl, &dir, "memory.max")?;
    ensure!(memory == (24u64 << 20).to_string(), "memory.max is {memory} in {dir}");
    let answer = eventually(seconds(10), "an answer", || {
        let pods = pods(&mut ctl, "hello")?;
        let ip = pods.first().and_then(|p| p["ip"].as_str()).context("no address")?.to_owned();
        ctl.run(&[&format!("/{HELLO}"), "get", &format!("http://{ip}:8080/")])
    })?;
    ensure!(answer.contains("hello"), "{answer:?}");

    ctl.run(&["/usr/bin/quelea", "stop", "hello"])?;
    let tool_dir = "/tmp/tool-root";
    ctl.run(&[&format!("/{GUEST}"), "copy", tool_dir])?;
    import(&mut ctl, "tool", tool_dir, "/tool")?;

    out_of_memory(&mut ctl)?;
    no_memory_given(&mut ctl)?;
    fork_bomb(&mut ctl)?;

    // Two busy loops on one CPU, with weights of one to four.
    for (app, cpu) in [("small", "0.1"), ("large", "0.4")] {
        submit(&mut ctl, app, &tool(app, &["spin"], &format!("memory = \"16Mi\"\ncpu = {cpu}")))?;
        ready(&mut ctl, app, 1, seconds(60))?;
    }
    let share = cpu_share(&mut ctl)?;
    ensure!((share / 4.0 - 1.0).abs() <= 0.1, "4 times the share gave {share:.2} times the time");
    one_view(&mut [&mut ctl], 1, seconds(5))?;
    let figures = vec![
        Figure::lower("qemu_flock", "power_to_app_ready_s", ready_s, "s", Some(20.0)),
        Figure::lower(
            "qemu_flock",
            "cpu_share_error_percent",
            (share / 4.0 - 1.0).abs() * 100.0,
            "%",
            Some(10.0),
        ),
    ];
    Ok(passed(env, cluster, figures))
}
