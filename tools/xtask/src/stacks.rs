//! `cargo xtask stacks`: real applications, deployed by files shaped like their upstream ones. Each
//! is written to, updated, rolled back and drained, and must keep its data.
//!
//! A folder in `tools/xtask/stacks` has the file, what it mounts, and `check.sh`, which runs in a
//! container. One of the settings is 1111, and the update makes it 2222.

mod clusters;
mod images;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use testkit::Flock;

use crate::run;
use crate::run::images::build::Layer;
use crate::run::images::stand_ins::{self, StandIn};

const TIMEOUT_S: &str = "300";
/// How long a check may fail after a step: programs reconnect at their own pace.
const SETTLE: Duration = Duration::from_secs(90);

struct Stack {
    /// Also its folder and its namespace.
    name: &'static str,
    file: &'static str,
    packages: &'static [&'static str],
    images: &'static [&'static str],
    /// The replica in which the checks run.
    client: &'static str,
    /// A replica with data; its node is drained.
    keeper: &'static str,
    /// The arguments of a `quelea app run-once` that the upstream instructions ask for.
    setup: &'static [&'static str],
}

const STACKS: [Stack; 5] = [
    Stack {
        name: "etcd",
        file: "manifest.yaml",
        packages: &["etcd-server", "etcd-client"],
        images: &["etcd"],
        client: "etcd.1",
        keeper: "etcd.0",
        setup: &[],
    },
    Stack {
        name: "wordpress",
        file: "compose.yaml",
        packages: &[
            "wordpress",
            "wordpress-theme-twentytwentythree",
            "apache2",
            "libapache2-mod-php",
            "php-xml",
            "mariadb-server",
            "gosu",
        ],
        images: &["wordpress", "mariadb"],
        client: "wordpress.0",
        keeper: "db.0",
        setup: &[],
    },
    Stack {
        name: "django",
        file: "compose.yaml",
        packages: &[
            "python3-django",
            "python3-celery",
            "python3-redis",
            "python3-psycopg2",
            "gunicorn",
            "redis-server",
            "postgresql-15",
            "gosu",
        ],
        images: &["django", "postgres", "redis"],
        client: "web.0",
        keeper: "db.0",
        setup: &["django/web", "--", "python3", "-m", "django", "createsuperuser", "--noinput"],
    },
    Stack {
        name: "zookeeper",
        file: "manifest.yaml",
        packages: &["zookeeper", "netcat-openbsd"],
        images: &["zookeeper"],
        client: "zk.1",
        keeper: "zk.0",
        setup: &[],
    },
    Stack {
        name: "synapse",
        file: "compose.yaml",
        packages: &["python3", "python3-psycopg2", "postgresql-15", "gosu"],
        images: &["synapse", "postgres"],
        client: "synapse.0",
        keeper: "synapse.0",
        setup: &[
            "synapse/synapse",
            "--entrypoint",
            "python3",
            "--",
            "-m",
            "synapse._scripts.register_new_matrix_user",
            "-c",
            "/config/homeserver.yaml",
            "-u",
            "ann",
            "-p",
            "sesame",
            "--admin",
            "http://synapse:8008",
        ],
    },
];

pub(crate) fn names() -> Vec<&'static str> {
    STACKS.iter().map(|stack| stack.name).chain(clusters::NAMES).collect()
}

/// The smallest one, for CI.
pub(crate) fn stage() -> Result<()> {
    run(&["etcd".into()])
}

/// Runs these stacks, or all, one after the other.
pub(crate) fn run(names: &[String]) -> Result<()> {
    let is_wanted = |name: &str| names.is_empty() || names.iter().any(|it| it == name);
    let wanted = Vec::from_iter(STACKS.iter().filter(|stack| is_wanted(stack.name)));
    let mut failed = if wanted.is_empty() { Vec::new() } else { run_on_one_flock(&wanted)? };
    for name in clusters::NAMES.into_iter().filter(|name| is_wanted(name)) {
        failed.extend((!clusters::run(name)?).then_some(name));
    }
    ensure!(failed.is_empty(), "these stacks do not work: {}", failed.join(", "));
    Ok(())
}

/// Returns the names of those that fail.
fn run_on_one_flock(wanted: &[&Stack]) -> Result<Vec<&'static str>> {
    // All but the stack of CI share a layer, which takes minutes to build.
    let is_small = wanted.iter().all(|stack| stack.name == "etcd");
    let built = if is_small { &STACKS[..1] } else { &STACKS[..] };
    let mut packages =
        Vec::from_iter(built.iter().flat_map(|it| it.packages).copied().chain(["curl"]));
    packages.sort_unstable();
    packages.dedup();
    let is_used = |it: &&StandIn| built.iter().any(|stack| stack.images.contains(&it.name));
    let images = Vec::from_iter(images::ALL.iter().chain(stand_ins::ALL).filter(is_used).copied());
    let dir = run::root().join("target/stacks").join(if is_small { "etcd" } else { "all" });
    let layer = Layer::build(dir, &packages, &images)?;
    let flock = Flock::start(&run::build_plain()?.dir, 3)?;
    layer.import(&flock, &Vec::from_iter(&images))?;
    let mut failed = Vec::new();
    for stack in wanted {
        let start = Instant::now();
        let fault = exercise(&flock, stack).err().map(|error| format!("{error:#}"));
        if let Some(fault) = &fault {
            let logs = flock.quelea(&["logs", &format!("{}/", stack.name), "--tail", "15"]);
            eprintln!("{fault}\n{}\n{}", flock.quelea(&["ps"])?, logs.unwrap_or_default());
            failed.push(stack.name);
        }
        let seconds = start.elapsed().as_secs();
        println!(
            "{}",
            json!({ "stack": stack.name, "works": fault.is_none(), "seconds": seconds })
        );
        flock.quelea(&["rm", "--namespace", stack.name, "--yes"])?;
    }
    Ok(failed)
}

fn exercise(flock: &Flock, stack: &Stack) -> Result<()> {
    let Stack { name, file, client, keeper, setup, .. } = stack;
    let dir = flock.dir.join(name);
    let source = run::root().join("tools/xtask/stacks").join(name);
    run::check(Command::new("cp").arg("-r").arg(source).arg(&dir))?;
    let (file, script) =
        (dir.join(file).display().to_string(), fs::read_to_string(dir.join("check.sh"))?);
    let client = format!("{name}/{client}");
    let check =
        |step: &str| flock.quelea(&["exec", &client, "--", "sh", "-ec", &script, "check", step]);
    let has_data = |setting: &str| {
        eventually(|| {
            let (data, now) = (check("read")?, check("setting")?);
            ensure!(data.contains("first-order") && now.contains(setting), "{data}\n{now}");
            Ok(())
        })
    };
    flock.quelea(&["run", &file, "--timeout", TIMEOUT_S]).context("deploy")?;
    if !setup.is_empty() {
        flock.quelea(&[&["run-once"], *setup].concat()).context("set up")?;
    }
    eventually(|| check("write")).and_then(|_| has_data("1111")).context("write")?;
    edit(&dir)?;
    flock
        .quelea(&["run", &file, "--timeout", TIMEOUT_S])
        .and_then(|_| has_data("2222"))
        .context("update")?;
    flock
        .quelea(&["rollback", name, "--timeout", TIMEOUT_S])
        .and_then(|_| has_data("1111"))
        .context("roll back")?;
    let node = || -> Result<String> {
        let pod: Value = flock.json(&["pod", &format!("{name}/{keeper}")])?;
        Ok(pod["node"].as_str().context("no node")?.to_owned())
    };
    let before = node()?;
    let drained =
        flock.quelea(&["drain", &before, "--timeout", TIMEOUT_S]).and_then(|_| has_data("1111"));
    flock.quelea(&["uncordon", &before])?;
    drained.context("drain")?;
    ensure!(node()? != before, "{keeper} is still on {before}");
    Ok(())
}

fn edit(dir: &Path) -> Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        fs::write(&path, fs::read_to_string(&path)?.replace("1111", "2222"))?;
    }
    Ok(())
}

fn eventually<T>(attempt: impl Fn() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    loop {
        match attempt() {
            Err(_) if start.elapsed() < SETTLE => thread::sleep(Duration::from_secs(2)),
            result => return result,
        }
    }
}
