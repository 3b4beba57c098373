//! Pods fill a node's memory, and then its disk, while PostgreSQL commits rows beside them.

use anyhow::{Context as _, Result, ensure};

use super::Rack;
use super::database::{AMCHECK, CLIENT, PROGRAMS, Run};
use crate::Env;
use crate::figures::Figure;
use crate::pace::eventually;
use crate::scenario::data::{IMAGE, postgres};
use crate::scenario::{Outcome, operator::*};

/// It has no memory limit and its volume no size, so only the order of evictions protects it.
const DATABASE: &str = r#"app = "db"
place = { require = ["node == n2"], priority = 10 }
update = { watch = "1s" }
volume = [{ name = "db", kind = "named", fill = false }]
[[container]]
name = "db"
image = "pg"
user = "postgres"
command = ["/bin/database"]
mounts = [{ volume = "db", path = "/data" }]
stop = { signal = "INT", grace = "30s" }
ready = { tcp = ":5432", every = "1s" }
"#;

/// Takes 4 MiB of memory a second, in many small processes.
const LEAK: &str =
    "while sleep 1; do dd if=/dev/zero bs=4M count=1 | sleep 1d & done >/dev/null 2>&1";
/// Takes memory as fast as it can.
const BURST: &str = "tail /dev/zero";

/// An idle pod on the database's node, in which the scenario starts programs.
fn neighbour(app: &str, priority: i32) -> String {
    format!(
        "app = \"{app}\"\nplace = {{ require = [\"node == n2\"], priority = {priority} }}\n\
         update = {{ watch = \"1s\" }}\nvolume = [{{ name = \"s\", kind = \"scratch\" }}]\n\
         [[container]]\nname = \"c\"\nimage = \"box\"\nstop = {{ grace = \"1s\" }}\n\
         command = [\"/busybox\", \"sh\", \"-c\", \"until [ -e /go ]; do sleep 1; done; mv /go /now; . /now\"]\n\
         mounts = [{{ volume = \"s\", path = \"/s\" }}]\n"
    )
}

/// Has a neighbour's program run `script`, and then sleep.
fn start_in(run: &mut Run, app: &str, script: &str) -> Result<()> {
    let script = format!("echo '{script}; touch /done; sleep 1d' >/next && mv /next /go");
    ready(&mut run.rack.ctls[0], app, 1, seconds(120))?;
    run.rack.in_pod(&format!("{app}.0"), &script).map(drop)
}

fn run_in(run: &mut Run, app: &str, script: &str) -> Result<()> {
    start_in(run, app, script)?;
    run.rack.in_pod(&format!("{app}.0"), "until [ -e /done ]; do sleep 1; done").map(drop)
}

/// The evictions and OOM kills so far, each as the pod and the cause.
fn stops(run: &mut Run) -> Result<Vec<String>> {
    let events = run.rack.quelea(&["events", "--on", "n2", "--since", "1h"])?;
    let describe = |line: &str| {
        let (_, rest) = line.split_once("pod/")?;
        let cause = match rest.split_whitespace().nth(1)? {
            "PodEvicted" => rest.split_once("short of ")?.1.split(',').next()?,
            "ContainerOOMKilled" => "the kernel",
            _ => return None,
        };
        Some(format!("{}: {cause}", rest.split([' ', '/']).find(|it| it.contains('.'))?))
    };
    Ok(events.lines().filter_map(describe).collect())
}

/// Waits until the evictions and OOM kills so far are exactly these.
fn expect(run: &mut Run, expected: &[&str]) -> Result<()> {
    let seen = eventually(seconds(300), "the next pod is stopped", || {
        run.commits()?;
        let seen = stops(run)?;
        ensure!(seen.len() >= expected.len(), "{seen:?}");
        Ok(seen)
    })?;
    eprintln!("     {seen:?}");
    ensure!(seen == expected, "{seen:?} were stopped, not {expected:?}");
    Ok(())
}

/// The processes that must outlive the shortages. Without PID 1 the machine would not answer.
fn survivors(run: &mut Run) -> Result<Vec<i32>> {
    let ctl = &mut run.rack.ctls[1];
    let mut pids = vec![agent(ctl)?];
    for command in ["quelea-overlay", "/pg/postgres"] {
        pids.push(*ctl.find(command)?.first().with_context(|| format!("no {command}"))?);
    }
    Ok(pids)
}

pub(in crate::scenario) fn evictions(env: &Env, test: &str) -> Result<Outcome> {
    let builder = flock!(env, test, 2).memory_mib(768);
    let mut run = Run::new(Rack::start(builder, postgres(env, test, PROGRAMS)?, 1024)?);
    let result = fill(test, &mut run);
    run.rack.finish(env, result)
}

fn fill(test: &str, run: &mut Run) -> Result<Vec<Figure>> {
    run.rack.quelea(&["image", "import", &format!("/{IMAGE}")])?;
    run.rack.deploy(DATABASE)?;
    run.rack.deploy(CLIENT)?;
    for (app, priority) in [("idle", -9), ("batch", -1), ("cache", 0), ("leak", 0)] {
        run.rack.deploy(&neighbour(app, priority))?;
    }
    run.commits()?;
    let (before, first) = (survivors(run)?, run.times.len());

    // The lowest priority that frees enough goes first, then the largest of the next.
    for app in ["batch", "cache"] {
        run_in(run, app, "head -c 60m /dev/zero >/dev/shm/held")?;
    }
    start_in(run, "leak", LEAK)?;
    let mut stopped = vec!["batch.0: memory", "leak.0: memory"];
    expect(run, &stopped)?;

    // The files of each pod stay within its limit, a quarter of the disk.
    for (app, mib) in [("batch", 100), ("leak", 220)] {
        run_in(run, app, &format!("head -c {mib}m /dev/zero >/s/held"))?;
    }
    // Four more write what is free, and then more than the first victim frees, but not the second.
    let free_mib = run.rack.on_machine(1, "df -Pm /var/lib/quelea | awk 'END { print $4 }'")?;
    let steps = (free_mib.trim().parse::<u64>()? + 100) / 8;
    let grow = &format!(
        "for i in $(seq {steps}); do head -c 2m /dev/zero >>/s/a; sync /s/a; sleep 1; done"
    );
    for app in ["one", "two", "three", "four"] {
        run.rack.deploy(&neighbour(app, 0))?;
    }
    ["one", "two", "three", "four"].iter().try_for_each(|app| start_in(run, app, grow))?;
    stopped.extend(["batch.0: disk space", "leak.0: disk space"]);
    expect(run, &stopped)?;

    // If the kernel is faster than the agent, it takes the same pod.
    start_in(run, "idle", BURST)?;
    let last = eventually(seconds(300), "the burst ends", || {
        run.commits()?;
        stops(run)?.get(stopped.len()).cloned().context("nothing was stopped")
    })?;
    eprintln!("     {last}");
    ensure!(last.starts_with("idle.0"), "{last}");

    run.commits().and_then(|()| run.check_rows())?;
    run.in_database(AMCHECK).context("pg_amcheck")?;
    let log = run.rack.quelea(&["logs", "db.0"])?;
    ensure!(!log.contains("ERROR") && !log.contains("PANIC"), "a write has failed: {log}");
    let after = survivors(run)?;
    ensure!(before == after, "agent, overlay and database were {before:?}, now {after:?}");
    run.rack.in_pod("cache.0", "test -e /dev/shm/held").context("a bystander was stopped")?;
    one_view(&mut Vec::from_iter(&mut run.rack.ctls), 2, seconds(5))?;
    let commits = Figure::lower(test, "commits", run.times.len() as f64, "", None);
    Ok(vec![
        Figure { better: "higher", ..commits },
        Figure::lower(test, "commits_lost", 0.0, "rows", Some(0.0)),
        Figure::lower(test, "longest_pause_s", run.longest_pause(first), "s", None),
    ])
}
