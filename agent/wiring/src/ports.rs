//! Which app owns a published port or host name on a node, and keeping the node's firewall in line
//! with that. Pure: the shell passes in the apps, the time and the kernel's answers.

use std::net::Ipv4Addr;

use compact::{BTreeMap, Sort as _};
use netshim::listening::InUse;
use netshim::nft;
use records::Envelope;
use sched::Spec;
use sched::spec::Publish;

use crate::addresses::AppKey;
use crate::hosts::Hosts;

/// How often ports that host programs occupy are checked again.
const RECHECK_US: u64 = 5_000_000;
/// The backoff after the kernel refuses the rules; it doubles up to the maximum.
const RETRY_FIRST_US: u64 = 5_000_000;
const RETRY_MAX_US: u64 = 300_000_000;

/// Port mappings, each with its app.
pub type Mappings = Vec<(nft::PortMapping, AppKey)>;
/// By app, the reasons why it lacks ports that it publishes.
pub type Conflicts = BTreeMap<AppKey, Vec<String>>;

/// A `[[publish]]` entry that the ingress serves.
#[derive(Debug)]
pub struct HostRoute<'a> {
    pub publish: &'a Publish,
    /// Those of its names that the app may use.
    pub hosts: Vec<&'a String>,
    pub app: &'a AppKey,
    /// The app's service address.
    pub address: Ipv4Addr,
}

/// The owners of one node's ports and host names.
#[derive(Debug, Default)]
pub struct Allocation<'a> {
    pub ports: Mappings,
    /// The routes of the names' owners come first, and then those of older apps.
    pub hosts: Vec<HostRoute<'a>>,
    pub conflicts: Conflicts,
}

/// Allocates the ports and host names of a node with these labels. Of two apps that want the same
/// one the older gets it, and of two equally old ones the first by name. Apps that are stopped or
/// own no service address get none. On a host name, the apps of its owner come before all others.
pub fn allocate<'a>(
    apps: impl IntoIterator<Item = (&'a AppKey, Envelope, &'a Spec)>,
    addresses: &BTreeMap<AppKey, Ipv4Addr>,
    labels: &BTreeMap<String, String>,
    names: &Hosts<'_>,
) -> Allocation<'a> {
    let mut claims = Vec::new();
    for (app, submission, spec) in apps.into_iter().filter(|(_, submission, _)| !submission.stopped)
    {
        let Some(&address) = addresses.get(app) else { continue };
        let here = spec.publish.iter().filter(|p| p.nodes.iter().all(|expr| expr.holds(labels)));
        let since_ms = submission.since_ms;
        claims.extend(here.map(|publish| Claim { since_ms, app, publish, address }));
    }
    claims.stable_sort_by_key(|claim| {
        let is_guest = claim.hosts().any(|host| names.owner(host) != Some(&claim.app.0));
        (is_guest, claim.since_ms, claim.app)
    });
    let (mut allocation, mut owners) = (Allocation::default(), Owners::default());
    for claim in claims {
        let Claim { app, publish, address, .. } = claim;
        let mut hosts = Vec::new();
        for host in claim.hosts() {
            match names.check_served(host, app) {
                Ok(()) => hosts.push(host),
                Err(error) => {
                    allocation.conflicts.entry(app.clone()).or_default().push(error.to_string())
                }
            }
        }
        if publish.web.is_some() && hosts.is_empty() {
            continue;
        }
        if let Some(owner) = owners.conflict(publish, &hosts) {
            let (name, (namespace, other)) = (claim.contested(owner.publish), owner.app);
            let reason =
                format!("{name} is published by {namespace}/{other}, which requested it first");
            allocation.conflicts.entry(app.clone()).or_default().push(reason);
            continue;
        }
        owners.add(claim, &hosts);
        if publish.web.is_some() {
            allocation.hosts.push(HostRoute { publish, hosts, app, address });
        } else {
            let Publish { tcp, port, end_port, .. } = *publish;
            let to = (address, publish.to);
            let mapping = nft::PortMapping { tcp, port, end_port, address: publish.address, to };
            allocation.ports.push((mapping, app.clone()));
        }
    }
    allocation
}

impl Allocation<'_> {
    /// Leaves a TCP port to a replicated volume: forwarding would take its peer's connection.
    pub fn reserve(&mut self, port: u16) {
        for (mapping, app) in std::mem::take(&mut self.ports) {
            let address = mapping.address.filter(|ip| !ip.is_loopback());
            let reserved = InUse { tcp: true, port, address, by: String::new() };
            if mapping.has(&reserved) {
                let reason = format!("{port}/tcp is used by a replicated volume");
                self.conflicts.entry(app.clone()).or_default().push(reason);
            }
            self.ports.extend(mapping.without(&[reserved]).into_iter().map(|it| (it, app.clone())));
        }
    }
}

/// An app's request for a port or host name.
#[derive(Clone, Copy)]
struct Claim<'a> {
    since_ms: u64,
    app: &'a AppKey,
    publish: &'a Publish,
    address: Ipv4Addr,
}

impl<'a> Claim<'a> {
    fn hosts(&self) -> impl Iterator<Item = &'a String> + use<'a> {
        self.publish.web.iter().flat_map(|web| &web.hosts)
    }

    /// The name of the port or host that both want.
    fn contested(&self, owner: &Publish) -> String {
        match (&self.publish.web, &owner.web) {
            (Some(_), None) => owner.name(),
            _ => self.publish.name(),
        }
    }
}

/// An index of the claims granted so far.
#[derive(Default)]
struct Owners<'a> {
    /// By protocol and first port. Of the claims for host names only the first is listed under each
    /// port, since they all conflict with a port range alike.
    ports: BTreeMap<(bool, u16), Vec<Claim<'a>>>,
    /// The length of the longest range: a conflicting one starts at most this far before a port.
    longest: u16,
    hosts: BTreeMap<(&'a str, (&'a str, bool)), Claim<'a>>,
}

impl<'a> Owners<'a> {
    fn conflict(&self, publish: &Publish, hosts: &[&String]) -> Option<Claim<'a>> {
        let near = |port: u16, end_port: u16| {
            let from = (publish.tcp, port.saturating_sub(self.longest));
            let near =
                self.ports.range(from..=(publish.tcp, end_port)).flat_map(|(_, owner)| owner);
            near.copied().find(|owner| owner.publish.clashes(publish))
        };
        let Some(web) = &publish.web else { return near(publish.port, publish.end_port) };
        let same = |host: &String| self.hosts.get(&(host.as_str(), web.paths())).copied();
        hosts
            .iter()
            .copied()
            .find_map(same)
            .or_else(|| web.ports().iter().find_map(|p| near(*p, *p)))
    }

    fn add(&mut self, claim: Claim<'a>, hosts: &[&'a String]) {
        let publish = claim.publish;
        let Some(web) = &publish.web else {
            self.longest = self.longest.max(publish.end_port - publish.port);
            return self.ports.entry((publish.tcp, publish.port)).or_default().push(claim);
        };
        for host in hosts {
            self.hosts.insert((host, web.paths()), claim);
        }
        for port in web.ports() {
            let owner = self.ports.entry((true, *port)).or_default();
            if !owner.iter().any(|owner| owner.publish.web.is_some()) {
                owner.push(claim);
            }
        }
    }
}

/// The port mappings in the kernel, and the update that is in progress.
#[derive(Debug, Default)]
pub struct Firewall {
    applied: Mappings,
    /// The last update, whether it is running, has succeeded or has failed.
    requested: Option<Mappings>,
    busy: bool,
    /// Ports that host programs occupy.
    in_use: Vec<InUse>,
    /// When the update is repeated even if nothing has changed.
    retry_at_us: Option<u64>,
    /// Set while the kernel refuses updates.
    backoff_us: Option<u64>,
}

/// The kernel has refused an update; the previous rules stay.
#[derive(Debug, PartialEq, Eq)]
pub struct FirewallFailure<E> {
    /// The number of ports in the update.
    pub ports: usize,
    pub error: E,
    /// The time until the next attempt.
    pub retry_s: u64,
}

impl Firewall {
    /// Whether an update is running. [`Self::request`] has to wait for its [`Self::complete`].
    pub fn is_busy(&self) -> bool {
        self.busy
    }

    /// When to call [`Self::request`] even if nothing has changed.
    pub fn next_deadline(&self) -> Option<u64> {
        self.retry_at_us
    }

    /// Takes the wanted mappings. Returns the rules if the kernel has to be updated.
    pub fn request(&mut self, now_us: u64, wanted: Mappings) -> Option<Vec<nft::PortMapping>> {
        let due = self.retry_at_us.is_some_and(|at| at <= now_us);
        if self.requested.as_ref() == Some(&wanted) && !due {
            return None;
        }
        let ports = wanted.iter().map(|(port, _)| *port).collect();
        (self.requested, self.busy, self.retry_at_us) = (Some(wanted), true, None);
        Some(ports)
    }

    /// Takes the result of an update: the ports that were skipped because host programs occupy
    /// them, or the kernel's refusal of the whole update.
    pub fn complete<E>(
        &mut self,
        now_us: u64,
        result: Result<Vec<InUse>, E>,
    ) -> Option<FirewallFailure<E>> {
        self.busy = false;
        match result {
            Ok(in_use) => {
                self.applied = self.requested.clone().unwrap_or_default();
                self.retry_at_us = (!in_use.is_empty()).then_some(now_us + RECHECK_US);
                (self.in_use, self.backoff_us) = (in_use, None);
                None
            }
            Err(error) => {
                let pause_us = self.backoff_us.map_or(RETRY_FIRST_US, |last| last * 2);
                let pause_us = pause_us.min(RETRY_MAX_US);
                (self.backoff_us, self.retry_at_us) = (Some(pause_us), Some(now_us + pause_us));
                let ports: usize =
                    self.requested.iter().flatten().map(|(port, _)| port.ports().count()).sum();
                Some(FirewallFailure { ports, error, retry_s: pause_us / 1_000_000 })
            }
        }
    }

    /// The applied mappings that have at least one port that no host program occupies.
    pub fn open(&self) -> impl Iterator<Item = &(nft::PortMapping, AppKey)> {
        self.applied.iter().filter(|(port, _)| !port.without(&self.in_use).is_empty())
    }

    /// The conflicts with host programs.
    pub fn host_conflicts(&self) -> Conflicts {
        let mut taken = BTreeMap::<AppKey, Vec<String>>::new();
        for one in &self.in_use {
            let protocol = if one.tcp { "tcp" } else { "udp" };
            let of = self.applied.iter().filter(|(port, _)| port.has(one));
            for (_, app) in of {
                let why = format!("{}/{protocol} is used by {} on the host", one.port, one.by);
                taken.entry(app.clone()).or_default().push(why);
            }
        }
        taken
    }
}
