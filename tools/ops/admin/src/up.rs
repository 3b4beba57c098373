//! Installs nodes on machines that run systemd and sshd.
//!
//! All machines are checked before any is changed; `setup::service::plan` decides the changes.
//! Every step is idempotent, so an interrupted call can be repeated.

mod files;
mod ready;
pub mod renew;
mod start;

use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use bundle::Bundle;
use client::routes;
use client::types::Nodes;
use compact::{BTreeMap, BTreeSet};
use identity::range;
use setup::service::addresses;
use setup::service::check::{Level, findings};
use setup::service::facts::Facts;
use setup::service::plan::{self, Plan};

use self::files::Files;
use crate::doctor::firewall;
use crate::flock::recovery;
use ops_context::context::{Context, Target};
use ops_context::flocks::{self, Host, Hosts};
use ops_context::report::Reporter;
use ops_context::ssh::{self, Sockets, Ssh};

/// The largest file of credentials.
const FILE_BYTES_MAX: usize = 64 << 20;
/// The name of a new flock if `--name` is not given.
const DEFAULT_NAME: &str = "flock";

/// What to install, and where.
pub struct Options {
    /// The machines, as `ssh` takes them.
    pub hosts: Vec<String>,
    /// The name of the flock, which is created if it is missing.
    pub name: Option<String>,
    /// The labels of new nodes, as `KEY=VALUE`.
    pub labels: Vec<String>,
    /// Whether to replace another build of `quelead`.
    pub upgrade: bool,
    /// Whether a machine without credentials takes the place of a dead node of its name.
    pub replace: bool,
}

/// A machine that passed the checks, with its plan.
struct Machine {
    ssh: Ssh,
    facts: Facts,
    plan: Plan,
    host: Host,
}

/// Installs and starts the nodes, and returns the member list once they are on it.
///
/// # Errors
/// A machine failed the checks, and none was changed; or the installation failed on some.
pub fn install(args: &Options, target: &Target) -> Result<Nodes> {
    let reporter = &*target.reporter;
    let labels = crate::node::labels(&args.labels)?;
    let files = Files::read();
    // Two concurrent calls would overwrite each other's list of hosts.
    let _lock = flocks::lock(target.flock.as_deref().filter(|_| args.name.is_none()), reporter)?;
    let (dir, flock) = find_flock(args, target)?;
    let sockets = Sockets::new()?;
    // Issuing credentials needs the CA's key: fail early without it.
    flock.as_ref().map(Bundle::authority).transpose()?;
    let nodes: BTreeSet<String> =
        flock.as_ref().map(Bundle::nodes).transpose()?.into_iter().flatten().collect();
    let mut machines = inspect_hosts(&sockets, &args.hosts, reporter, |facts| {
        files.plan(facts, flock.as_ref(), &nodes, args.upgrade)
    })?;
    let mut hosts = Hosts::read(&dir)?;
    // Drop forgotten nodes.
    hosts.nodes.retain(|host| nodes.contains(&host.name));
    name_all(&mut machines, &hosts, nodes, args.replace)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let options = Target { flock: Some(dir.clone()), node: None, ..target.clone() };
    if !hosts.nodes.is_empty() {
        runtime.block_on(check_names(&options, &machines, args.replace))?;
    }
    // Reject invalid labels before the flock is created.
    let all = Vec::from_iter(machines.iter().map(|it| it.host.clone()).chain(hosts.nodes.clone()));
    let node_file = |host: &Host| {
        plan::node_toml(&host.name, (host.address, &host.advertise), &seeds(host, &all), &labels)
    };
    for machine in &machines {
        node_file(&machine.host)?;
    }
    let flock = match flock {
        Some(flock) => flock,
        None => create_flock(&dir, &machines, reporter)?,
    };
    for machine in &machines {
        hosts.put(machine.host.clone());
    }
    // Saved before the installation, so that a repeated call gives each machine the same name.
    hosts.write(&dir)?;
    let recovery_file = dir.join("recovery.json");
    if !recovery_file.exists() {
        recovery::export(&dir, &recovery_file)?;
        reporter.note(&recovery::advice(&recovery_file));
    }
    for Machine { ssh, host, .. } in machines.iter().filter(|it| it.plan.has_moved) {
        ssh.script(&plan::readdress(host.address, &host.advertise, &seeds(host, &all)))?;
    }
    let credentials = machines
        .iter()
        .map(|machine| match machine.plan.credentials {
            true => issue(&flock, &machine.host, &labels, node_file(&machine.host)?),
            false => Ok(Vec::new()),
        })
        .collect::<Result<Vec<_>>>()?;
    install_all(&machines, &files, &credentials)?;
    for machine in &machines {
        reporter.note(&outcome(machine, !labels.is_empty()));
    }
    check_firewalls(&machines, reporter);
    ready::introduce(&runtime, &dir, &machines, &hosts);
    start::all(&runtime, &dir, &machines, &hosts, &files)?;
    let context = Context::find(&flocks::choose(options)?)?;
    runtime.block_on(async {
        ready::seen_by(&context.endpoint, &machines).await;
        ops_deploy::list::nodes(&context).await
    })
}

/// The addresses of the other hosts, with those first that can be reached from another network.
fn seeds(own: &Host, hosts: &[Host]) -> Vec<IpAddr> {
    let is_private = |ip: IpAddr| match ip {
        IpAddr::V4(ip) => ip.is_private(),
        IpAddr::V6(ip) => ip.is_unique_local(),
    };
    let mut others = Vec::from_iter(hosts.iter().filter(|host| host.name != own.name));
    others.sort_by_key(|host| host.translated.is_empty() && is_private(host.address));
    let mut seen = BTreeSet::new();
    others.into_iter().flat_map(Host::seeds).filter(|ip| seen.insert(*ip)).collect()
}

/// Warns of blocked ports, if a machine is new and any has a firewall. The test packets need
/// `quelead` there, so this follows the installation.
fn check_firewalls(machines: &[Machine], reporter: &dyn Reporter) {
    if !machines.iter().any(|it| it.plan.credentials)
        || machines.iter().all(|it| it.facts.firewalls.is_empty())
    {
        return;
    }
    let all = machines.iter().map(|it| firewall::Machine { ssh: Some(&it.ssh), facts: &it.facts });
    for (machine, findings) in machines.iter().zip(firewall::check(&Vec::from_iter(all))) {
        for finding in findings.iter().filter(|finding| finding.level > Level::Ok) {
            reporter.note(&format!("{}: {}", machine.ssh.host, finding.words()));
        }
    }
}

/// Describes what was done on a machine.
fn outcome(Machine { ssh, facts, plan, host }: &Machine, labels: bool) -> String {
    let name = &host.name;
    let mut text = format!("{}: {name}, {}, Linux {}", ssh.host, facts.system(), facts.kernel);
    text += match plan {
        Plan { credentials: true, .. } => ": installed",
        Plan { has_moved: true, .. } => ": has its new address",
        _ if plan.is_done() => ": nothing to do",
        _ => ": installation completed",
    };
    if plan.other_build {
        text += "; the node runs another build of quelead: --upgrade replaces it";
    }
    if labels && !plan.credentials {
        text += &format!(
            "; the node keeps its labels: change them with `quelea node label {name} KEY=VALUE`"
        );
    }
    text
}

impl Machine {
    /// Whether this is a running node that gets another build.
    fn needs_upgrade(&self) -> bool {
        self.facts.active && !self.plan.credentials && !self.plan.files.is_empty()
    }
}

/// The selected flock's directory, and the flock if it exists.
fn find_flock(args: &Options, target: &Target) -> Result<(PathBuf, Option<Bundle>)> {
    let dir = match (&args.name, &target.flock) {
        (Some(name), _) => {
            if !identity::name_is_valid(name) {
                return Err(identity::Error::Name { name: name.clone() }.into());
            }
            flocks::root()?.join(name)
        }
        (None, Some(dir)) => {
            Bundle::open(dir).with_context(|| {
                format!(
                    "{} is not a directory with a flock's keys; create a new flock with --name",
                    dir.display()
                )
            })?;
            dir.clone()
        }
        (None, None) => match flocks::names().as_slice() {
            [] => flocks::root()?.join(DEFAULT_NAME),
            [one] => flocks::root()?.join(one),
            several => bail!(
                "there are several flocks ({}): select one with --name, which can also create a new one",
                several.join(", ")
            ),
        },
    };
    let flock = if dir.join("flock.json").exists() { Some(Bundle::open(&dir)?) } else { None };
    Ok((dir, flock))
}

/// Creates a flock with a pod network that overlaps none of the machines' routes.
fn create_flock(dir: &Path, machines: &[Machine], reporter: &dyn Reporter) -> Result<Bundle> {
    let routes: String = machines.iter().map(|machine| machine.facts.routes.as_str()).collect();
    let name = dir.file_name().and_then(|name| name.to_str()).unwrap_or(DEFAULT_NAME);
    let bundle = Bundle::create_with(dir, name, "operator", range::choose_avoiding(&routes)?)?;
    reporter.note(&format!(
        "flock {name}: its keys are in {}; whoever has them can run anything on it",
        dir.display()
    ));
    Ok(bundle)
}

/// Checks all machines and plans their changes. Fails if any of them cannot be a node.
fn inspect_hosts(
    sockets: &Sockets,
    hosts: &[String],
    reporter: &dyn Reporter,
    plan: impl Fn(&Facts) -> Result<Plan, Vec<String>>,
) -> Result<Vec<Machine>> {
    let mut machines: Vec<Machine> = Vec::new();
    let mut reasons = Vec::new();
    // Sequential, because `ssh` may ask for a passphrase.
    for (number, name) in hosts.iter().enumerate() {
        let result = Ssh::open(sockets, number, name).and_then(|ssh| {
            let facts = ssh.facts()?;
            Ok((ssh, facts))
        });
        let (ssh, facts) = match result {
            Ok(result) => result,
            Err(error) => {
                reasons.push(format!("{name}: {error:#}"));
                continue;
            }
        };
        let address = ssh.address.parse::<IpAddr>().ok().filter(|address| !address.is_loopback());
        let Some(address) = address else {
            reasons.push(format!(
                "{name}: SSH connects to the address {:?}, which other machines cannot reach: give the machine's network address",
                ssh.address
            ));
            continue;
        };
        let hostname = ssh::hostname(name).filter(|host| *host != address.to_string());
        let outside = flocks::host_addresses(hostname.as_deref());
        let host = Host {
            name: String::new(),
            address,
            advertise: addresses::further(&facts, address, &outside),
            translated: addresses::translated(&facts, address, &outside),
            hostname,
            ssh: name.clone(),
        };
        let is_same = |it: &&Machine| {
            let is_twin = it.host.address == address && it.facts.hostname == facts.hostname;
            // Once by its private address, and once by the public one.
            it.host.is_same_machine(&host)
                || (is_twin && it.host.translated.is_empty() != host.translated.is_empty())
        };
        if let Some(other) = machines.iter().find(is_same) {
            reasons.push(format!("{name} is the same machine as {}", other.ssh.host));
            continue;
        }
        match plan(&facts) {
            Ok(plan) => {
                if !plan.is_done() {
                    findings(&facts)
                        .iter()
                        .filter(|finding| finding.level == Level::Warning)
                        .for_each(|finding| reporter.note(&format!("{name}: {}", finding.words())));
                }
                machines.push(Machine { ssh, facts, plan, host });
            }
            Err(refusals) => {
                reasons.extend(refusals.iter().map(|reason| format!("{name}: {reason}")))
            }
        }
    }
    if !reasons.is_empty() {
        bail!("no machine was changed:\n  {}", reasons.join("\n  "));
    }
    Ok(machines)
}

/// Names each node: its current name, else its recorded name, else its host name.
fn name_all(
    machines: &mut [Machine],
    hosts: &Hosts,
    mut taken: BTreeSet<String>,
    replace: bool,
) -> Result<()> {
    taken.extend(hosts.nodes.iter().map(|host| host.name.clone()));
    let mut given = BTreeMap::<String, String>::new();
    for machine in machines {
        let own = match &machine.facts.node {
            Some(Ok(file)) if !machine.plan.credentials => file.name.clone(),
            _ => None,
        };
        let known = hosts.nodes.iter().find(|host| host.is_same_machine(&machine.host));
        let name = own
            .or_else(|| known.map(|host| host.name.clone()))
            .or_else(|| replace.then(|| plan::name(&machine.facts.hostname, &BTreeSet::new())))
            .unwrap_or_else(|| plan::name(&machine.facts.hostname, &taken));
        if let Some(other) = given.insert(name.clone(), machine.ssh.host.clone()) {
            bail!(
                "{other} and {} both have the credentials of the node {name}: one disk is a copy of the other; on the copy run `systemctl disable --now quelea` and `rm -r /etc/quelea /var/lib/quelea`",
                machine.ssh.host
            );
        }
        taken.insert(name.clone());
        machine.host.name = name;
    }
    Ok(())
}

/// Refuses to reinstall a node that the flock still knows, because peers ignore a second machine
/// with that name. Passes if no node answers.
async fn check_names(options: &Target, machines: &[Machine], replace: bool) -> Result<()> {
    let Ok(context) = flocks::choose(options.clone()).and_then(|options| Context::find(&options))
    else {
        return Ok(());
    };
    let Ok(known) = context.endpoint.get::<Nodes>(&routes::nodes()).await else { return Ok(()) };
    for machine in machines.iter().filter(|machine| machine.plan.credentials) {
        let name = &machine.host.name;
        if replace {
            crate::node::replace(&context, name).await?;
        } else if let Some(node) = known.nodes.iter().find(|node| node.name == *name) {
            bail!(
                "no machine was changed: {} has lost its credentials, but the flock still lists it as node {name} ({}): repeat the command with --replace, or run `quelea node forget {name}` first",
                machine.ssh.host,
                node.state
            );
        }
    }
    Ok(())
}

/// A file to install: path, mode and contents.
type NodeFile = (String, u32, Vec<u8>);

/// Issues a node's credentials and `node.toml`. `flock.json` comes last and marks them complete.
fn issue(
    flock: &Bundle,
    host: &Host,
    labels: &BTreeMap<String, String>,
    node_file: String,
) -> Result<Vec<NodeFile>> {
    let dir = flock.dir().join("issued");
    let remove = || fstree::remove(&dir);
    remove()?;
    flock.issue_node_with(&host.name, labels.clone(), &dir)?;
    let mut files = vec![("node.toml".into(), 0o644, node_file.into())];
    for entry in std::fs::read_dir(&dir)? {
        let entry = entry?;
        let mode = entry.metadata()?.permissions().mode() & 0o777;
        files.push((
            entry.file_name().to_string_lossy().into_owned(),
            mode,
            abi::file::read_whole(std::fs::File::open(entry.path())?, FILE_BYTES_MAX)?,
        ));
    }
    remove()?;
    files.sort_by_key(|(name, ..)| name == "flock.json");
    Ok(files
        .into_iter()
        .map(|(name, mode, bytes)| (format!("/etc/quelea/{name}"), mode, bytes))
        .collect())
}

/// Writes the files to all machines in parallel, except to those that get a rolling upgrade.
fn install_all(machines: &[Machine], files: &Files, credentials: &[Vec<NodeFile>]) -> Result<()> {
    let host = |(machine, _): &(&Machine, &Vec<NodeFile>)| machine.ssh.host.clone();
    let machines = machines.iter().zip(credentials).filter(|(machine, _)| !machine.needs_upgrade());
    on_all(machines, host, |(machine, credentials)| files.install(machine, credentials))
}

/// Runs `act` on all machines in parallel. A failure on one does not stop the others.
fn on_all<T: Sync>(
    items: impl Iterator<Item = T>,
    host: impl Fn(&T) -> String,
    act: impl Fn(&T) -> Result<()> + Sync,
) -> Result<()> {
    let items: Vec<T> = items.collect();
    let act = &act;
    let failed: Vec<String> = std::thread::scope(|scope| {
        let threads: Vec<_> = items.iter().map(|item| scope.spawn(move || act(item))).collect();
        let results = threads.into_iter().zip(&items).map(|(thread, item)| match thread.join() {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(format!("{}: {error:#}", host(item))),
            Err(_) => Some(format!("{}: the installation thread panicked", host(item))),
        });
        results.flatten().collect()
    });
    if !failed.is_empty() {
        bail!(
            "the installation failed on {} of {} machines; repeat the command to resume:\n  {}",
            failed.len(),
            items.len(),
            failed.join("\n  ")
        );
    }
    Ok(())
}
