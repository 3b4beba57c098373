//! A Debian 13 server with the usual services beside its node, through their upgrades and restarts.
//!
//! It has Ubuntu Server's defaults for those services, but not Ubuntu's kernel or packages.

mod clients;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use self::clients::{Client, under_load};
use super::servers::{Image, OPERATOR, Servers, login};
use super::{LEFTOVERS, operator_home, requests, with_images};
use crate::figures::Figure;
use crate::host::Host;
use crate::scenario::Outcome;
use crate::scenario::network_volumes::ISCSI_SERVER;
use crate::{Env, pace};

const PACKAGES: &str =
    "needrestart,apparmor,ufw,open-iscsi,multipath-tools,systemd-resolved,docker-cli";
const SERVICES: &str = "apparmor ufw iscsid multipathd systemd-resolved docker";
const APPS: [&str; 3] = ["web", "db", "lun"];
const STARTED_WITHIN: Duration = Duration::from_secs(240);

/// A name server and a counter, on the operator's machine.
const OUTSIDE: &str = "dnsmasq -k -C /dev/null --no-resolv --host-record=outside.example.com,10.77.0.1 >dns.log 2>&1 &
    DATA=. ../root/hello >hello.log 2>&1 &";

/// What the server's owner does, or its automatic updates.
const CHANGES: [(&str, &str); 9] = [
    // The restart of another service shows that needrestart has acted.
    (
        "upgrade libc",
        "before=$(systemctl show -P InvocationID systemd-resolved)
        DEBIAN_FRONTEND=noninteractive apt-get install -y /root/libc6.deb
        [ $(systemctl show -P InvocationID systemd-resolved) != $before ]",
    ),
    // As after an upgrade of the package, the pods' supervisors then run a deleted file.
    (
        "replace quelead",
        "before=$(systemctl show -P InvocationID quelea)
        cp /usr/bin/quelead /usr/bin/next; mv /usr/bin/next /usr/bin/quelead; needrestart
        [ $(systemctl show -P InvocationID quelea) != $before ]",
    ),
    ("restart systemd-resolved", "systemctl restart systemd-resolved"),
    // iscsid takes some seconds to act on the sessions that it finds.
    ("restart iscsid", "systemctl restart iscsid; sleep 15"),
    ("restart multipathd", "systemctl restart multipathd"),
    ("restart AppArmor", "systemctl restart apparmor"),
    ("restart Docker", "systemctl restart containerd docker"),
    ("reload ufw", "ufw reload"),
    ("restart ufw", "systemctl restart ufw"),
];

pub(in crate::scenario) fn run(env: &Env, test: &str) -> Result<Outcome> {
    let dir = operator_home(env, test)?;
    let image = Image::with_packages(&env.cache, "lived-in", PACKAGES)?.with_apparmor();
    with_images(env, &dir, &[image], |servers| {
        let mut outside = Host::beside(&dir)?;
        outside.run(OUTSIDE)?;
        outside.run(ISCSI_SERVER)?;
        servers.local(include_str!("lived_in/apps.sh"))?;
        servers.local(&format!("ssh {} 'cat >web.tar' <web.tar", login(0)))?;
        servers.on(0, include_str!("lived_in/server.sh"))?;
        let mut docker = Docker::find(servers)?;
        let mut clients = [
            Client::new(80, "/cgi-bin/relay?db:8080"),
            Client::new(80, "/cgi-bin/relay?outside.example.com:8080"),
            Client::new(81, "/visits"),
        ];
        install(servers)?;
        serves(servers, &mut clients)?;
        docker.check(servers, "quelea up");
        let mut figures = maintain(servers, &mut clients, &mut docker)?;

        servers.reboot(0)?;
        serves(servers, &mut clients).context("after the reboot")?;
        let writes_lost: u64 = clients.iter().map(|client| client.writes_lost).sum();
        figures.push(none_of("writes_lost", writes_lost as usize, "writes"));

        let mut docker = Docker::find(servers)?;
        quelea(servers, &format!("node rm --force --purge {}", login(0)))?;
        let left = servers.on(0, LEFTOVERS)?;
        // Docker's container runs busybox too.
        ensure!(left.lines().all(|line| line == "busybox"), "left on the server:\n{left}");
        docker.check(servers, "quelea node rm");
        ensure!(docker.disturbances == 0, "the removal has disturbed Docker's container");
        Ok(figures)
    })
}

fn install(servers: &Servers) -> Result<()> {
    servers.local(&format!("quelea up {}", login(0)))?;
    let class = format!(
        "volume class add san --iscsi {OPERATOR}/iqn.2026-01.test:san/1 --volume lun --user flock --password-file password"
    );
    let runs = APPS.map(|app| format!("run {app}.toml --detach"));
    let commands = ["image import hello.oci", "image import web.oci", &class];
    for command in commands.into_iter().chain(runs.iter().map(String::as_str)) {
        quelea(servers, command)?;
    }
    Ok(())
}

/// Repeats a command until it succeeds, because a busy machine misses the deadlines of the API.
fn quelea(servers: &Servers, args: &str) -> Result<String> {
    pace::eventually(STARTED_WITHIN, args, || servers.local(&format!("quelea {args}")))
}

/// Waits until all apps answer, and checks that the host's profile confines nothing in their pods.
fn serves(servers: &Servers, clients: &mut [Client]) -> Result<()> {
    ready_pods(servers)?;
    for client in clients {
        pace::eventually(STARTED_WITHIN, "the app answers", || client.write())?;
    }
    servers.on(0, "grep -x 'strict (enforce)' /sys/kernel/security/apparmor/profiles")?;
    quelea(servers, "exec web -- /busybox cat /etc/hostname")?;
    quelea(servers, "pod debug web --image web -- /busybox cat /etc/hosts").map(drop)
}

/// Makes each change under load, and counts the damage.
fn maintain(servers: &Servers, clients: &mut [Client], docker: &mut Docker) -> Result<Vec<Figure>> {
    let (mut pods, mut restarted, mut lost) = (ready_pods(servers)?, 0, 0);
    for (what, script) in CHANGES {
        let start = Instant::now();
        under_load(clients, || servers.on(0, script)).context(what)?;
        let before = std::mem::replace(&mut pods, ready_pods(servers).context(what)?);
        let gone = Vec::from_iter(before.difference(&pods));
        let errors = Vec::from_iter(clients.iter_mut().flat_map(|client| client.errors.drain(..)));
        eprintln!(
            "     {what} ({} s): pods restarted: {gone:?}; requests lost: {errors:?}",
            start.elapsed().as_secs()
        );
        restarted += gone.len();
        lost += errors.len();
        docker.check(servers, what);
    }
    servers.on(0, &format!("for unit in {SERVICES}; do systemctl is-active $unit; done"))?;
    Ok(vec![
        none_of("pods_restarted", restarted, "pods"),
        none_of("requests_lost", lost, "requests"),
        none_of("docker_disturbed", docker.disturbances, "times"),
        requests("lived_in_answered", clients.iter().map(|client| client.answered).sum()),
    ])
}

fn none_of(metric: &str, count: usize, unit: &'static str) -> Figure {
    Figure::lower("debian", &format!("lived_in_{metric}"), count as f64, unit, Some(0.0))
}

/// Waits until each app has a ready pod, and returns their names, ids and restart counts.
fn ready_pods(servers: &Servers) -> Result<BTreeSet<String>> {
    pace::eventually(STARTED_WITHIN, "all pods are ready", || {
        // Polling is expensive for an emulated machine.
        std::thread::sleep(Duration::from_secs(3));
        let ps: Value = serde_json::from_str(&servers.local("quelea ps -o json")?)?;
        let ready = ps["pods"].as_array().into_iter().flatten().filter(|pod| pod["ready"] == true);
        let describe = |pod: &Value| {
            let [name, id] = ["name", "claim"].map(|key| pod[key].as_str().unwrap_or_default());
            format!("{name} {id} {}", pod["restarts"])
        };
        let pods: BTreeSet<String> = ready.map(describe).collect();
        ensure!(pods.len() == APPS.len(), "{ps}");
        Ok(pods)
    })
}

/// Docker's container, which relays a request on its published port to the operator's machine.
struct Docker {
    client: Client,
    /// Its process and its start time.
    process: String,
    /// The checks that found it restarted or unreachable.
    disturbances: usize,
}

impl Docker {
    fn find(servers: &Servers) -> Result<Self> {
        let mut client = Client::new(8000, "/cgi-bin/relay?10.77.0.1:8080");
        pace::eventually(STARTED_WITHIN, "Docker's container answers", || client.write())?;
        Ok(Self { client, process: Self::process(servers)?, disturbances: 0 })
    }

    fn process(servers: &Servers) -> Result<String> {
        servers.on(0, "docker inspect -f '{{.State.Pid}} {{.State.StartedAt}}' web")
    }

    fn check(&mut self, servers: &Servers, after: &str) {
        let intact = Self::process(servers).and_then(|process| {
            let before = std::mem::replace(&mut self.process, process);
            ensure!(before == self.process, "it has restarted");
            self.client.write()
        });
        if let Err(error) = intact {
            eprintln!("     Docker's container after {after:?}: {error:#}");
            self.disturbances += 1;
        }
    }
}
