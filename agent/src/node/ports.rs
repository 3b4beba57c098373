//! Ports of this node that lead to apps, and who has them where two want one.

mod host;
mod nowhere;
mod web;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use client::types::PublishedPort;
use netshim::listening::InUse;
use netshim::nft;
use pods::worker::Job;
use records::Submission;
use sched::spec::Publish;

use super::Node;
use super::submit::Refusal;

/// Namespace and name of an app.
type App = (String, String);

/// Ports and the app that each leads to.
type Given = Vec<(nft::PortMapping, App)>;

/// From a look at the programs of this machine to the next, while they have ports that apps claim, in microseconds.
const LOOK_AGAIN_US: u64 = 5_000_000;
/// From one refusal of the kernel's to the next try: doubled from the one to the other, in microseconds.
const RETRY_FIRST_US: u64 = 5_000_000;
const RETRY_LAST_US: u64 = 300_000_000;
/// Apps that a condition names, and ports of each; it is told to the whole flock.
const NAMED_MAX: usize = 5;
/// A longer condition is cut: the node's record is bounded.
const CONDITION_BYTES_MAX: usize = 1200;
/// Stands between an app and its errors in the condition.
const UNREACHED: &str = " is not reached by this node: ";

/// What this node publishes.
#[derive(Default)]
pub(super) struct Ports {
    /// As the firewall has them.
    given: Given,
    /// As the worker gives them to it, or was to.
    asked: Option<Given>,
    /// Whether it is at it.
    under_way: bool,
    /// Ports that programs of this machine have.
    in_use: Vec<InUse>,
    /// When the worker is asked anew, though nothing has changed.
    again_us: Option<u64>,
    /// Since when the kernel refuses what it is given, by the pause until the next try.
    retry_us: Option<u64>,
    /// Why an app does not have a port that it claims.
    refused: BTreeMap<App, Vec<String>>,
    watch: Option<host::Watch>,
    pub(super) addresses: nowhere::Addresses,
    pub(in crate::node) web: web::Web,
}

impl Ports {
    pub(super) fn published(&self) -> Vec<PublishedPort> {
        let protocol = |tcp| if tcp { "tcp" } else { "udp" };
        let shown = |(port, (namespace, app)): &(nft::PortMapping, App)| PublishedPort {
            port: match port.end_port {
                end if end == port.port => format!("{end}/{}", protocol(port.tcp)),
                end => format!("{}-{end}/{}", port.port, protocol(port.tcp)),
            },
            address: port.address.map(|ip| ip.to_string()).unwrap_or_default(),
            app: format!("{namespace}/{app}"),
            to: port.to.1,
        };
        // The firewall has them all the same: an address may come later.
        let here = |ip: Ipv4Addr| ip.is_loopback() || self.addresses.all.contains(&ip);
        let open = |port: &nft::PortMapping| {
            port.address.is_none_or(here) && !port.without(&self.in_use).is_empty()
        };
        let open = self.given.iter().filter(|(port, _)| open(port));
        open.map(shown).collect()
    }

    pub(super) fn refused(&self, namespace: &str, app: &str) -> &[String] {
        let key = (namespace.to_owned(), app.to_owned());
        self.refused.get(&key).map_or(&[], Vec::as_slice)
    }

    /// When to try again without a word of the flock: a program of this machine that has a port may have ended.
    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.again_us
    }

    /// Takes what apps claim. `Some`: the worker is to give it to the firewall.
    fn claim(&mut self, now_us: u64, wanted: Given) -> Option<Vec<nft::PortMapping>> {
        let due = self.again_us.is_some_and(|at| at <= now_us);
        if self.asked.as_ref() == Some(&wanted) && !due {
            return None;
        }
        let ports = wanted.iter().map(|(port, _)| *port).collect();
        (self.asked, self.under_way, self.again_us) = (Some(wanted), true, None);
        Some(ports)
    }

    /// The kernel has what it was given, but for ports that programs of this machine have; or it refuses all of it. `Some`: what to tell.
    fn answered(&mut self, now_us: u64, result: Result<Vec<InUse>, String>) -> Option<String> {
        self.under_way = false;
        match result {
            Ok(in_use) => {
                self.given = self.asked.clone().unwrap_or_default();
                self.again_us = (!in_use.is_empty()).then_some(now_us + LOOK_AGAIN_US);
                (self.in_use, self.retry_us) = (in_use, None);
                None
            }
            Err(error) => {
                let pause_us = self.retry_us.map_or(RETRY_FIRST_US, |last| last * 2);
                let pause_us = pause_us.min(RETRY_LAST_US);
                (self.retry_us, self.again_us) = (Some(pause_us), Some(now_us + pause_us));
                let ports: usize =
                    self.asked.iter().flatten().map(|(port, _)| port.ports().count()).sum();
                Some(format!(
                    "{ports} published ports are not led to their apps, those of before are: {error}; tried again every {} s",
                    pause_us / 1_000_000
                ))
            }
        }
    }

    /// Why apps lack ports that programs of this machine have.
    fn taken(&self) -> BTreeMap<App, Vec<String>> {
        let mut taken = BTreeMap::<App, Vec<String>>::new();
        for one in &self.in_use {
            let protocol = if one.tcp { "tcp" } else { "udp" };
            let of = self.given.iter().filter(|(port, _)| port.has(one));
            for (_, app) in of {
                let why = format!("{}/{protocol} is used by {} of this machine", one.port, one.by);
                taken.entry(app.clone()).or_default().push(why);
            }
        }
        taken
    }
}

/// A port that an app claims here.
struct Claim<'a> {
    since_ms: u64,
    app: &'a App,
    publish: &'a Publish,
    address: Ipv4Addr,
}

impl Claim<'_> {
    /// What both want.
    fn contested(&self, held: &Publish) -> String {
        match (&self.publish.web, &held.web) {
            (Some(_), None) => held.name(),
            _ => self.publish.name(),
        }
    }
}

/// Claims that hold, by what others could want of them.
#[derive(Default)]
struct Held<'a> {
    /// By protocol and first port: what may clash with a range begins at most the longest one before it. Of host names the first for each port:
    /// to a range they are all the same.
    ports: BTreeMap<(bool, u16), Vec<&'a Claim<'a>>>,
    longest: u16,
    hosts: BTreeMap<(&'a str, &'a str), &'a Claim<'a>>,
}

impl<'a> Held<'a> {
    /// The claim that stands in the way of this one.
    fn against(&self, publish: &Publish) -> Option<&'a Claim<'a>> {
        let near = |port: u16, end_port: u16| {
            let from = (publish.tcp, port.saturating_sub(self.longest));
            let near = self.ports.range(from..=(publish.tcp, end_port)).flat_map(|(_, held)| held);
            near.copied().find(|held| held.publish.clashes(publish))
        };
        let Some(web) = &publish.web else { return near(publish.port, publish.end_port) };
        let same = |host: &String| self.hosts.get(&(host.as_str(), web.path.as_str())).copied();
        web.hosts.iter().find_map(same).or_else(|| web.ports().iter().find_map(|p| near(*p, *p)))
    }

    fn add(&mut self, claim: &'a Claim<'a>) {
        let publish = claim.publish;
        let Some(web) = &publish.web else {
            self.longest = self.longest.max(publish.end_port - publish.port);
            return self.ports.entry((publish.tcp, publish.port)).or_default().push(claim);
        };
        for host in &web.hosts {
            self.hosts.insert((host, &web.path), claim);
        }
        for port in web.ports() {
            let held = self.ports.entry((true, *port)).or_default();
            if !held.iter().any(|held| held.publish.web.is_some()) {
                held.push(claim);
            }
        }
    }
}

/// What apps have of what they claim, and why they lack the rest.
#[derive(Default)]
struct Settled<'a> {
    given: Given,
    /// Host names, and the apps' own addresses.
    web: Vec<(&'a Publish, &'a App, Ipv4Addr)>,
    refused: BTreeMap<App, Vec<String>>,
}

/// Sorts out what several apps claim: the one that did first has it, and the others are told.
fn settle<'a>(claims: &'a mut [Claim<'a>]) -> Settled<'a> {
    claims.sort_by_key(|claim| (claim.since_ms, claim.app));
    let (mut settled, mut held) = (Settled::default(), Held::default());
    for claim in &*claims {
        let publish = claim.publish;
        if let Some(first) = held.against(publish) {
            let (name, (namespace, app)) = (claim.contested(first.publish), first.app);
            settled.refused.entry(claim.app.clone()).or_default().push(format!(
                "{name} is published by {namespace}/{app}, which has claimed it longer"
            ));
            continue;
        }
        held.add(claim);
        if publish.web.is_some() {
            settled.web.push((publish, claim.app, claim.address));
            continue;
        }
        let (tcp, port, end_port) = (publish.tcp, publish.port, publish.end_port);
        let to = (claim.address, publish.to);
        let address = publish.address;
        settled
            .given
            .push((nft::PortMapping { tcp, port, end_port, address, to }, claim.app.clone()));
    }
    settled
}

/// What a node's condition says of ports that apps lack here.
fn words(refused: &BTreeMap<App, Vec<String>>) -> String {
    let more = |count: usize, what| match count.saturating_sub(NAMED_MAX) {
        0 => String::new(),
        more => format!("; and {more} more {what}"),
    };
    let of = |((namespace, app), why): (&App, &Vec<String>)| {
        let some = why.get(..NAMED_MAX).unwrap_or(why).join("; ");
        format!("{namespace}/{app}{UNREACHED}{some}{}", more(why.len(), "of its ports"))
    };
    let named: Vec<String> = refused.iter().take(NAMED_MAX).map(of).collect();
    let mut named = named.join("; ");
    named.truncate(named.floor_char_boundary(CONDITION_BYTES_MAX));
    named + &more(refused.len(), "apps")
}

impl Node {
    /// Opens the ports that apps claim on this node, and closes the others.
    pub(super) fn publish_ports(&mut self, addresses: &BTreeMap<App, Ipv4Addr>) {
        // What has changed meanwhile is looked at when the firewall has the last.
        if self.names.ports.under_way {
            return;
        }
        // As the flock knows them, those that every node has included.
        let Some(labels) = self.published.as_ref().map(|record| record.labels.clone()) else {
            return;
        };
        let mut claims: Vec<Claim<'_>> = Vec::new();
        for (app, stored) in self.specs.iter().filter(|(_, stored)| !stored.submission.stopped) {
            let Some(spec) = self.sched.spec_of(&app.0, &app.1) else { continue };
            let since_ms = stored.submission.since_ms;
            let here = |p: &&Publish| p.nodes.iter().all(|expr| expr.holds(&labels));
            let Some(address) = addresses.get(app).copied() else { continue };
            let of_app = spec.publish.iter().filter(here);
            claims.extend(of_app.map(|publish| Claim { since_ms, app, publish, address }));
        }
        let Settled { given: wanted, web, mut refused } = settle(&mut claims);
        let web = self.web_plan(&web);
        for (app, why) in self.names.ports.taken().into_iter().chain(self.names.ports.web.closed())
        {
            refused.entry(app).or_default().extend(why);
        }
        self.serve_web(web);
        let now_us = self.clock.now_us();
        // Looking for programs that have a port takes milliseconds, and so does the kernel.
        if let Some(ports) = self.names.ports.claim(now_us, wanted)
            && let Err(error) = self.give(Job::Publish(ports))
        {
            self.ports_published(Err(error));
        }
        if refused != self.names.ports.refused {
            match words(&refused) {
                words if words.is_empty() => self.machine.unalert("published"),
                words => self.machine.alert("published", words),
            }
            self.names.ports.refused = refused;
            self.publish();
        }
    }

    /// The firewall has the ports that it was asked for, or does not take them.
    pub(super) fn ports_published(&mut self, result: Result<Vec<InUse>, String>) {
        const ABOUT: &str = "ports";
        let now_us = self.clock.now_us();
        match self.names.ports.answered(now_us, result) {
            Some(words) => {
                self.event("network", words.clone());
                self.machine.alert(ABOUT, words);
            }
            None => self.machine.unalert(ABOUT),
        }
        self.publish();
        self.names.changed();
    }

    /// Refuses a submission that claims what another app has: its address, or a port of some node.
    pub(super) fn check_claims(
        &self,
        (namespace, app): (&str, &str),
        submission: &Submission,
    ) -> Result<(), Refusal> {
        // It was parsed just now.
        let Ok(spec) = submission.spec() else { return Ok(()) };
        if !submission.address.is_empty() {
            let range = self.ipam.range().services();
            if !submission.address.parse().is_ok_and(|ip| range.contains(ip)) {
                let address = &submission.address;
                return Err((
                    400,
                    format!("{address} is no address for services: they are in {range}"),
                ));
            }
        } else if !spec.publish.is_empty() {
            return Err((
                400,
                "an app that publishes ports needs an address: submit it by a newer `quelea`"
                    .into(),
            ));
        }
        let others =
            self.specs.iter().filter(|((n, a), _)| (n.as_str(), a.as_str()) != (namespace, app));
        for ((namespace, app), other) in others {
            if !submission.address.is_empty() && other.submission.address == submission.address {
                let address = &submission.address;
                return Err((
                    409,
                    format!(
                        "the address {address} was just given to {namespace}/{app}: submit again"
                    ),
                ));
            }
        }
        if let Some(publish) = spec.publish.iter().find(|publish| publish.web.is_some()) {
            self.check_ingress(publish)?;
        }
        self.conflicts(&spec).pop_first().map_or(Ok(()), |(_, reason)| Err((409, reason)))
    }

    /// By `NAMESPACE/APP`, a port or host name of `spec` that this other app has.
    pub(super) fn conflicts(&self, spec: &sched::Spec) -> BTreeMap<String, String> {
        let mut conflicts = BTreeMap::new();
        for (namespace, app) in
            self.specs.keys().filter(|(n, a)| (n, a) != (&spec.namespace, &spec.app))
        {
            let Some(theirs) = self.sched.spec_of(namespace, app) else { continue };
            for port in &spec.publish {
                let both =
                    |p: &&Publish| p.clashes(port) && self.some_node_has(&p.nodes, &port.nodes);
                if let Some(held) = theirs.publish.iter().find(both) {
                    let (name, way_out) = match (&port.web, &held.web) {
                        (Some(_), Some(_)) => (port.name(), "choose another name or `path`"),
                        (Some(_), None) => {
                            (held.name(), "an ingress needs it: choose other `nodes`")
                        }
                        _ => {
                            (port.name(), "choose another port, or nodes or an address of its own")
                        }
                    };
                    let reason =
                        format!("{name} is published by {namespace}/{app} already: {way_out}");
                    conflicts.entry(format!("{namespace}/{app}")).or_insert(reason);
                }
            }
        }
        conflicts
    }

    /// Whether a node, maybe one to come, satisfies both.
    fn some_node_has(&self, one: &[sched::spec::Expr], other: &[sched::spec::Expr]) -> bool {
        let holds = |labels: &BTreeMap<String, String>| {
            one.iter().chain(other).all(|expr| expr.holds(labels))
        };
        one == other || self.nodes.values().any(|node| holds(&node.labels))
    }
}
