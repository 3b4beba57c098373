//! Three Debian 13 servers with systemd, from `quelea up` to `apt purge`.

mod backup;
mod chaos;
pub(super) mod guides;
mod lived_in;
mod load;
mod servers;
mod wireguard;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use abi::Arch;
use anyhow::{Context as _, Result, anyhow, ensure};
use serde_json::Value;

pub(super) use self::backup::run as backup;
pub(super) use self::chaos::run as chaos;
pub(super) use self::lived_in::run as lived_in;
use self::servers::{ALL, Image, OPERATOR, Servers, login, output};
pub(super) use self::wireguard::compare as wireguard;
use super::Outcome;
use crate::cluster::name;
use crate::figures::Figure;
use crate::{Env, pace, vm};

/// A daemon that serves 10 MB, and makes a request when it gets SIGTERM.
const PROBE: &str = r#"app = "probe"
kind = "daemon"
update = { watch = "1s" }
[[container]]
name = "probe"
image = "hello"
command = ["/busybox", "sh", "-c", "trap '/hello get http://hello:8080/; exit' TERM; truncate -s 10000000 /big; httpd -f -h / & wait"]
"#;
const LEFTOVERS: &str = "{ ps -eo comm; cat /proc/mounts; ip -o link; nft list ruleset; \
    find / /run /sys/fs/cgroup /sys/kernel/security/apparmor/policy/ -xdev -name '*quelea*'; } | grep -E 'quelea|mesh0|hello|busybox' || true";

type Change<'a> = &'a dyn Fn() -> Result<String>;
type Step = fn(&Servers) -> Result<Vec<Figure>>;

/// Each step starts with a healthy flock, so `--only` can run it alone.
const STEPS: [(&str, Step); 6] = [
    ("upgrades", upgrades),
    ("reboots", reboots),
    ("faults", faults),
    ("mtus", mtus),
    ("docker", docker),
    ("removal", removal),
];

pub(super) fn servers(env: &Env, test: &str) -> Result<Outcome> {
    let only = &env.options.only;
    let names = STEPS.map(|(name, _)| name);
    ensure!(only.iter().all(|step| names.contains(&step.as_str())), "the steps are {names:?}");
    let dir = operator_home(env, test)?;
    // Trailing bytes make another build.
    let builds = "for build in next deb1 deb2; do cp -r bin $build; done
        for build in bin next deb1 deb2; do echo $build >>$build/quelead; done";
    output(Command::new("sh").args(["-ec", builds]).current_dir(&dir))?;
    for build in ["deb1", "deb2"] {
        package(&dir.join(build))?;
    }
    with_servers(env, &dir, &[Arch::Amd64; ALL.len()], |servers| {
        let mut figures = install(servers)?;
        // Booting takes minutes, so a failed step does not end the run.
        let mut failed = Vec::new();
        for (name, step) in STEPS {
            if !only.is_empty() && !only.iter().any(|step| step == name) {
                continue;
            }
            let start = Instant::now();
            let result = healthy(servers).and_then(|_| step(servers));
            let verdict =
                result.as_ref().map_or_else(|error| format!("{error:#}"), |_| "ok".into());
            eprintln!("     {name} ({} s): {verdict}", start.elapsed().as_secs());
            failed.extend(result.is_err().then_some(name));
            figures.extend(result.unwrap_or_default());
        }
        ensure!(failed.is_empty(), "{failed:?} failed; measured: {figures:?}");
        Ok(figures)
    })
}

/// `cargo install --git` ignores `.cargo/config.toml`, so these binaries are linked dynamically.
pub(super) fn cargo_install(env: &Env, test: &str) -> Result<Outcome> {
    let dir = operator_home(env, test)?;
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).parent().context("no repository")?;
    let profile = env.options.profile.as_deref().unwrap_or("release");
    let target = std::path::absolute(env.cache.join("cargo-install"))?;
    // Cargo takes a git checkout for immutable and would reuse the crates of an earlier commit.
    let mut clean = Command::new("cargo");
    clean.args(["clean", "--workspace", "--profile", profile, "--target-dir"]).arg(&target);
    output(clean.arg("--manifest-path").arg(repository.join("Cargo.toml")).current_dir(&dir))?;
    let mut install = Command::new("cargo");
    install.args(["install", "--force", "--locked", "--git"]);
    install.arg(format!("file://{}", repository.display())).args(["quelea", "quelead"]);
    install.args(["--profile", profile, "--root"]).arg(&dir).arg("--target-dir").arg(&target);
    // Symbols would take minutes to copy into an emulated machine.
    install.env("CARGO_PROFILE_DEV_DEBUG", "false").env("CARGO_PROFILE_DEV_STRIP", "true");
    output(install.current_dir(&dir))?;
    with_servers(env, &dir, &[Arch::Amd64; 1], |servers| {
        servers.local(&format!("quelea up {}", login(0)))?;
        servers.local("quelea image import hello.oci; quelea run hello -p 80:8080 --detach")?;
        wait_for_app(0).map(|()| Vec::new())
    })
}

/// An operator on x86-64 installs and upgrades both architectures with one command.
pub(super) fn mixed(env: &Env, test: &str) -> Result<Outcome> {
    let dir = operator_home(env, test)?;
    for name in ["quelead", "hello"] {
        fs::copy(super::arm64::program(env, name)?, dir.join(format!("{name}-linux-arm64")))?;
    }
    with_servers(env, &dir, &[Arch::Amd64, Arch::Arm64], |servers| {
        let up = format!("quelea up {} {}", login(0), login(1));
        let refused = servers.local(&up).err().context("up succeeded without an arm64 binary")?;
        ensure!(refused.to_string().contains("put quelead-linux-arm64"), "{refused}");
        servers.local(&format!(
            "mv quelead-linux-arm64 bin; {up}; quelea doctor {}
             mkdir arm; mv hello-linux-arm64 arm/hello
             quelea image pack arm --out arm.oci --tag arm --entrypoint /hello
             quelea image import arm.oci; quelea run arm -p 80:8080
             for binary in bin/quelead*; do echo next >>$binary; done; quelea upgrade --all",
            login(1)
        ))?;
        for (n, machine) in ["x86_64", "aarch64"].into_iter().enumerate() {
            wait_for_app(n)?;
            let running = "uname -m; tail -c 5 /proc/$(systemctl show -P MainPID quelea)/exe";
            let running = servers.on(n, running)?;
            ensure!(running == format!("{machine}\nnext\n"), "{running}");
        }
        Ok(Vec::new())
    })
}

/// Creates the operator's home: both binaries in `bin`, the image `hello.oci` and `probe.toml`.
fn operator_home(env: &Env, test: &str) -> Result<PathBuf> {
    let built = env.quelead.as_ref().and_then(|path| path.parent()).context("no quelead")?;
    let dir = vm::test_dir(test)?;
    fs::write(dir.join("probe.toml"), PROBE)?;
    let files = r#"mkdir root bin; cp "$0/hello" /bin/busybox root; cp "$0/quelea" "$0/quelead" bin
        bin/quelea image pack root --out hello.oci --tag hello --entrypoint /hello"#;
    output(Command::new("sh").args(["-ec", files]).arg(built).current_dir(&dir))?;
    Ok(dir)
}

/// Writes the Debian package of a directory's programs into that directory.
fn package(build: &Path) -> Result<()> {
    let mut package = Command::new("cargo");
    package.args(["xtask", "package", "--quick", "--built"]).arg(build);
    output(package.arg("--out").arg(build).current_dir(env!("CARGO_MANIFEST_DIR"))).map(drop)
}

/// As [`with_images`], with a bare server of each architecture.
fn with_servers(
    env: &Env,
    dir: &Path,
    architectures: &[Arch],
    test: impl FnOnce(&Servers) -> Result<Vec<Figure>> + Send,
) -> Result<Outcome> {
    let images = architectures.iter().map(|arch| Image::bare(&env.cache, *arch));
    with_images(env, dir, &images.collect::<Result<Vec<_>>>()?, test)
}

/// Boots a server from each image, and runs `test` on its own thread, which gets a new network
/// namespace.
fn with_images(
    env: &Env,
    dir: &Path,
    images: &[Image],
    test: impl FnOnce(&Servers) -> Result<Vec<Figure>> + Send,
) -> Result<Outcome> {
    let run = || test(&Servers::boot(images, dir)?);
    let figures = std::thread::scope(|scope| scope.spawn(run).join())
        .map_err(|_| anyhow!("a step panicked"))??;
    if !env.keep {
        vm::remove_dir(dir);
    }
    Ok(Outcome::Passed(figures))
}

fn wait_for_app(n: usize) -> Result<()> {
    pace::eventually(Duration::from_secs(60), "the app answers", || {
        load::request(n, Duration::from_secs(1))
    })
}

fn seconds(metric: &str, time: Duration, goal: Option<f64>) -> Figure {
    Figure::lower("debian", metric, time.as_secs_f64(), "s", goal)
}

fn requests(metric: &str, count: usize) -> Figure {
    Figure { better: "higher", ..Figure::lower("debian", metric, count as f64, "requests", None) }
}

/// Waits until all pods are ready and every node serves; returns the pods.
fn healthy(servers: &Servers) -> Result<Vec<Value>> {
    pace::eventually(Duration::from_secs(90), "the flock is healthy", || {
        ALL.into_iter().try_for_each(|n| load::request(n, Duration::from_secs(1)))?;
        let nodes = servers.local("quelea nodes")?;
        ensure!(nodes.matches("alive").count() == ALL.len(), "{nodes}");
        let ps: Value = serde_json::from_str(&servers.local("quelea ps -o json")?)?;
        let pods = ps["pods"].as_array().into_iter().flatten();
        let ready: Vec<Value> = pods.filter(|pod| pod["ready"] == true).cloned().collect();
        ensure!(ready.len() == 6 + ALL.len(), "{}", servers.local("quelea ps")?);
        Ok(ready)
    })
}

fn install(servers: &Servers) -> Result<Vec<Figure>> {
    let start = Instant::now();
    servers.local(&format!("quelea up {}", ALL.map(login).join(" ")))?;
    // Stands in for the download from a registry.
    servers.local("quelea image import hello.oci")?;
    servers.local("quelea run hello --replicas 6 -p 80:8080 --detach")?;
    ALL.into_iter().try_for_each(wait_for_app)?;
    let figure = seconds("first_app", start.elapsed(), Some(20.0));
    // A service's default is 100, and without any weight the file does not exist.
    let weight = servers.on(0, "cat /sys/fs/cgroup/system.slice/quelea.service/cpu.weight")?;
    ensure!(weight.trim() == "1000", "quelea.service has the CPU weight {weight}");
    servers.local("quelea run probe.toml")?;
    Ok(vec![figure])
}

fn install_deb(servers: &Servers, n: usize, build: &str) -> Result<String> {
    let install = "cat >/tmp/p.deb; apt-get install -y --reinstall --allow-downgrades /tmp/p.deb";
    servers.local(&format!("cat {build}/*.deb | ssh {} '{install}'", login(n)))
}

/// The installation of a package whose agent does not start fails, and the previous agent returns.
fn install_broken_deb(servers: &Servers, n: usize) -> Result<String> {
    servers.local(
        "dpkg-deb -R deb2/*.deb tree; printf '#!/bin/sh\\nexit 1\\n' >tree/usr/bin/quelead
        sed -i '/^Version:/s/$/.1/' tree/DEBIAN/control
        mkdir broken; dpkg-deb -z0 -b tree broken/quelea.deb",
    )?;
    let error = install_deb(servers, n, "broken").err().context("apt succeeded")?.to_string();
    ensure!(error.contains("runs the previous version again"), "{error}");
    Ok(error)
}

fn upgrades(servers: &Servers) -> Result<Vec<Figure>> {
    let pods = || -> Result<BTreeSet<String>> {
        Ok(healthy(servers)?
            .iter()
            .map(|pod| format!("{} {}", pod["claim"], pod["restarts"]))
            .collect())
    };
    let (before, mut sent) = (pods()?, 0);
    // A description, the build that runs afterwards, and the change.
    let changes: [(&str, &str, Change<'_>); 7] = [
        ("restart", "bin", &|| servers.on(2, "systemctl restart quelea")),
        ("kill", "bin", &|| servers.on(2, "kill -9 $(systemctl show -P MainPID quelea); sleep 8")),
        ("upgrade", "next", &|| servers.local("next/quelea upgrade --all")),
        ("package", "deb1", &|| install_deb(servers, 2, "deb1")),
        ("package upgrade", "deb2", &|| install_deb(servers, 2, "deb2")),
        ("broken package", "deb2", &|| install_broken_deb(servers, 2)),
        ("package after a broken one", "deb1", &|| install_deb(servers, 2, "deb1")),
    ];
    for (what, build, change) in changes {
        sent += load::lossless(&ALL, || change().and_then(|_| healthy(servers)).map(drop))
            .context(what)?;
        let running = servers.on(2, "tail -c 5 /proc/$(systemctl show -P MainPID quelea)/exe")?;
        ensure!(running.contains(build), "{what}: the agent is of {running:?}");
        let after = pods()?;
        ensure!(after == before, "{what}: pods {before:?} became {after:?}");
    }
    Ok(vec![requests("upgrades_answered", sent)])
}

fn reboots(servers: &Servers) -> Result<Vec<Figure>> {
    let mut sent = 0;
    for n in ALL {
        let others: Vec<usize> = ALL.into_iter().filter(|other| *other != n).collect();
        sent += load::lossless(&others, || {
            servers.reboot(n).and_then(|()| healthy(servers)).map(drop)
        })?;
        servers
            .on(n, "grep 'hello from' /var/lib/quelea/logs/*/logs/probe.log")
            .context("no network at SIGTERM")?;
    }
    Ok(vec![requests("reboots_answered", sent)])
}

/// Each script returns when its fault has ended.
fn faults(servers: &Servers) -> Result<Vec<Figure>> {
    let mut figures = Vec::new();
    let mut recovery = |fault: &str| -> Result<()> {
        let start = Instant::now();
        healthy(servers).context(fault.to_owned())?;
        figures.push(seconds(&format!("healthy_after_{fault}"), start.elapsed(), Some(10.0)));
        Ok(())
    };
    for (fault, script) in [
        ("clock_ahead", "date -s '1 hour'; sleep 8; date -s '1 hour ago'"),
        ("clock_behind", "date -s '1 hour ago'; sleep 8; date -s '1 hour'"),
        ("run_full", "cat /dev/zero >/run/full || sleep 8; rm /run/full"),
        ("nftables_reload", "nft -f /etc/nftables.conf"),
        ("networkd_restart", "systemctl restart systemd-networkd"),
        ("daemon_reload", "systemctl daemon-reload"),
    ] {
        servers.on(1, script)?;
        recovery(fault)?;
    }
    // The agent starts, and the link comes up 30 s later.
    servers.on(1, r#"cd /etc/systemd
        printf '[Link]\nActivationPolicy=manual\n' >>network/10-n1.network
        printf '[Service]\nExecStart=sh -c "sleep 30; networkctl up 2"\n[Install]\nWantedBy=multi-user.target\n' >system/late.service
        systemctl enable late; systemctl mask systemd-networkd-wait-online"#)?;
    servers.reboot(1)?;
    recovery("late_address")?;
    Ok(figures)
}

/// A bridge drops frames above a port's MTU without ICMP.
fn mtus(servers: &Servers) -> Result<Vec<Figure>> {
    let pods = healthy(servers)?;
    let source =
        pods.iter().find(|pod| pod["name"] == "probe.n3").and_then(|pod| pod["ip"].as_str());
    let download = format!(
        "quelea exec probe.n1 -- /busybox sh -c 'timeout 90 wget -qO /got http://{}/big; stat -c %s /got'",
        source.context("no probe on n3")?
    );
    let figures = [1500, 1450, 1340, 1280].into_iter().map(|mtu| {
        servers.local(&format!("ip link set tap0 mtu {mtu}; ip link set tap2 mtu {mtu}"))?;
        // The first download triggers path MTU discovery.
        servers.local(&download)?;
        let start = Instant::now();
        ensure!(servers.local(&download)?.trim() == "10000000", "incomplete at MTU {mtu}");
        Ok(seconds(&format!("ten_mb_at_mtu_{mtu}"), start.elapsed(), None))
    });
    let figures = figures.collect();
    servers.local("ip link set tap0 mtu 1500; ip link set tap2 mtu 1500")?;
    figures
}

fn docker(servers: &Servers) -> Result<Vec<Figure>> {
    // Docker sets the policy only if it is the one to switch forwarding on.
    servers.on(2, "systemctl stop quelea; sysctl net.ipv4.ip_forward=0; systemctl start docker; systemctl start quelea; iptables -S | grep 'P FORWARD DROP'")?;
    healthy(servers)?;
    servers.local(&format!(
        "busybox httpd -f -p {OPERATOR}:8000 & trap 'kill $!' EXIT
        quelea exec probe.n3 -- /hello get http://hello:8080/
        quelea exec probe.n3 -- /hello get http://{OPERATOR}:8000/probe.toml | grep daemon"
    ))?;
    Ok(Vec::new())
}

/// Removes two nodes, then reinstalls one from the package and one from the tarball.
fn removal(servers: &Servers) -> Result<Vec<Figure>> {
    let reinstall = |n: usize, install: Change<'_>| -> Result<()> {
        let left = servers.on(n, LEFTOVERS)?;
        ensure!(left.is_empty(), "left on {}:\n{left}", name(n));
        install()?;
        servers.on(n, &servers.local(&format!("quelea invite {} --installed", name(n)))?)?;
        healthy(servers).map(drop)
    };
    install_deb(servers, 2, "deb2")?;
    servers.on(2, "apt-get purge -y quelea")?;
    servers.local("quelea forget n3")?;
    reinstall(2, &|| install_deb(servers, 2, "deb2"))?;
    servers.local("quelea remove n2 --purge")?;
    reinstall(1, &|| {
        servers.local(&format!(
            "cat deb2/*.tar.gz | ssh {} 'tar -xzC /; systemctl daemon-reload'",
            login(1)
        ))
    })?;
    Ok(Vec::new())
}
