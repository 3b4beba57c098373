//! Sites on a wide-area network, its faults, and the comparison of each node's view with the truth.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::Ipv4Addr;
use std::time::Duration;

use compact::{BTreeMap, BTreeSet};
use netshim::sites::alias;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng as _, RngExt as _, SeedableRng as _};
use sites::exchange::{Request, Response};

use crate::flock::{Agent, Flock, Node};

pub(crate) const NAMES: [&str; 3] = ["berlin", "oslo", "paris"];
const STEP_US: u64 = 50_000;
/// The session's header and tag, UDP and IPv4.
const OVERHEAD_BYTES: usize = 36 + 28;

/// A site and one of its nodes.
type Place = (usize, usize);

pub(crate) struct World {
    pub(crate) flocks: Vec<Flock>,
    pub(crate) rng: Xoshiro256PlusPlus,
    pub(crate) now_us: u64,
    pub(crate) rtt_us: u64,
    pub(crate) loss_percent: u32,
    /// The directions between sites that are cut.
    pub(crate) cut: BTreeSet<(usize, usize)>,
    /// Nodes that reach no other site.
    pub(crate) walled: BTreeSet<Place>,
    pub(crate) bytes: u64,
    /// A hash of each datagram's time and ends. Its bytes vary: chitchat shuffles deltas.
    trace: DefaultHasher,
    in_flight: Vec<(u64, Place, Place, Vec<u8>)>,
}

/// The differences between the nodes' views and the truth.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Findings {
    /// Names with a replica that does not exist, or without a working route.
    pub(crate) nowhere: Vec<String>,
    /// Exported apps that a node lacks, or has with other replicas.
    pub(crate) outdated: Vec<String>,
    /// Sites to which a node has fewer routes than there are gateways.
    pub(crate) degraded: Vec<String>,
    /// Evicted nodes that a gateway accepts.
    pub(crate) trusted: Vec<String>,
}

impl World {
    /// Sites that have all joined each other.
    pub(crate) fn new(seed: u64, sites: usize, nodes: usize, agents: usize) -> Self {
        let flock = |(number, name)| Flock::new(name, number, nodes, agents);
        let mut flocks: Vec<Flock> = (1..).zip(NAMES).take(sites).map(flock).collect();
        let tokens: Vec<_> = flocks.iter().map(Flock::token).collect();
        for flock in &mut flocks {
            flock.peers = tokens.iter().filter(|site| site.name != flock.name).cloned().collect();
        }
        Self {
            flocks,
            rng: Xoshiro256PlusPlus::seed_from_u64(seed),
            now_us: 0,
            rtt_us: 100_000,
            loss_percent: 0,
            cut: BTreeSet::new(),
            walled: BTreeSet::new(),
            bytes: 0,
            trace: DefaultHasher::new(),
            in_flight: Vec::new(),
        }
    }

    pub(crate) fn trace(&self) -> u64 {
        self.trace.finish()
    }

    pub(crate) async fn run_ms(&mut self, ms: u64) {
        let until_us = self.now_us + ms * 1000;
        while self.now_us < until_us {
            for site in 0..self.flocks.len() {
                // Clocks are arbitrary, so a generation may be lower than the last.
                self.flocks[site].step(self.now_us, || self.rng.next_u64() >> 1);
                (0..self.flocks[site].nodes.len()).for_each(|node| self.collect((site, node)));
            }
            let now_us = self.now_us;
            for (_, from, to, bytes) in self.in_flight.extract_if(.., |d| d.0 <= now_us) {
                let ((site, sender), receiver) = (end(&self.flocks, from), end(&self.flocks, to).1);
                if let Some(agent) = receiver.agent.as_ref().filter(|a| accepts(a, site, sender))
                    && let Some(process) = agent.processes.get(site)
                {
                    let request = Request::Datagram(sender.candidate.name.clone(), bytes);
                    let _ = process.requests.try_send(request);
                }
            }
            tokio::time::sleep(Duration::from_micros(STEP_US)).await;
            self.now_us += STEP_US;
        }
    }

    /// Takes the responses of a node's exchanges.
    fn collect(&mut self, from: Place) {
        let Some(agent) = &mut self.flocks[from.0].nodes[from.1].agent else { return };
        let mut datagrams = Vec::new();
        for (site, process) in &mut agent.processes {
            while let Ok(response) = process.responses.try_recv() {
                let links = agent.reports.entry(site.clone()).or_default();
                match response {
                    Response::Datagram(node, bytes) => datagrams.push((site.clone(), node, bytes)),
                    Response::Link(node, report) => {
                        links.remove(&node);
                        links.extend(report.map(|report| (node, report)));
                        agent.stale = true;
                    }
                }
            }
        }
        for (site, node, bytes) in datagrams {
            let Some(to) = self.find(&site, &node) else { continue };
            (self.now_us, from, to).hash(&mut self.trace);
            // Without a listener there is no session, and so no message on the wire.
            if self.flocks[to.0].nodes[to.1].agent.as_ref().is_some_and(|a| !a.plans.is_empty()) {
                self.bytes += (bytes.len() + OVERHEAD_BYTES) as u64;
            }
            if self.reaches(from, to) && self.rng.random_range(0..100) >= self.loss_percent {
                let delay_us = self.rtt_us / 2 + self.rng.random_range(0..=self.rtt_us / 10);
                self.in_flight.push((self.now_us + delay_us - STEP_US, from, to, bytes));
            }
        }
    }

    fn find(&self, site: &str, node: &str) -> Option<Place> {
        let site = self.flocks.iter().position(|flock| flock.name == site)?;
        Some((site, self.flocks[site].nodes.iter().position(|n| n.candidate.name == node)?))
    }

    fn reaches(&self, from: Place, to: Place) -> bool {
        !self.cut.contains(&(from.0, to.0))
            && !self.walled.contains(&from)
            && !self.walled.contains(&to)
    }

    /// Whether a packet that a node hands to this gateway arrives in a site.
    fn carries(&self, site: usize, gateway: Ipv4Addr, to: usize) -> Option<()> {
        let index = self.flocks[site].nodes.iter().position(|n| n.candidate.address == gateway)?;
        let (name, sender) = end(&self.flocks, (site, index));
        let plan = sender.agent.as_ref()?.plans.get(&self.flocks[to].name)?;
        let hop = self.find(&self.flocks[to].name, plan.next_hop.as_deref()?)?;
        let receiver = end(&self.flocks, hop).1;
        let is_open = accepts(receiver.agent.as_ref()?, name, sender) && !receiver.is_stolen;
        (is_open && self.reaches((site, index), hop)).then_some(())
    }

    /// The views of the honest nodes that run.
    pub(crate) fn agents(&self) -> impl Iterator<Item = (usize, &str, &Agent)> {
        self.flocks.iter().enumerate().flat_map(|(site, flock)| {
            let honest = flock.nodes.iter().filter(|node| !node.is_stolen);
            honest.filter_map(move |node| Some((site, &*node.candidate.name, node.agent.as_ref()?)))
        })
    }

    pub(crate) fn check(&self) -> Findings {
        let mut findings = Findings::default();
        for (site, node, agent) in self.agents() {
            for other in (0..self.flocks.len()).filter(|other| *other != site) {
                let at = format!("{node}.{}", NAMES[site]);
                self.compare((site, other), &at, agent, &mut findings);
                let stolen = self.flocks[other].nodes.iter().filter(|node| node.is_stolen);
                let trusted = stolen.filter(|node| accepts(agent, NAMES[other], node));
                findings.trusted.extend(trusted.map(|n| format!("{} at {at}", n.candidate.name)));
            }
        }
        findings
    }

    fn compare(
        &self,
        (site, other): (usize, usize),
        at: &str,
        agent: &Agent,
        found: &mut Findings,
    ) {
        let number = other as u8 + 1;
        let is_open = |app: &&sites::App| {
            app.allow
                .from
                .iter()
                .flatten()
                .flat_map(sched::spec::PeerSelector::named_sites)
                .any(|name| name == NAMES[site])
        };
        let truth: BTreeMap<String, BTreeSet<Ipv4Addr>> = (self.flocks[other].apps.values())
            .filter(is_open)
            .map(|app| {
                let replicas = app.replicas.iter().map(|(_, ip, _)| alias(number, *ip));
                (format!("{}.shop.{}", app.name, NAMES[other]), replicas.collect())
            })
            .collect();
        let (names, table) = (&agent.view.names.apps, &agent.view.table);
        let backends = |name: &str| -> Option<BTreeSet<Ipv4Addr>> {
            let service = table.services.get(&names.get(name)?.address?)?;
            Some(
                service
                    .backends
                    .iter()
                    .filter(|b| b.is(netshim::service::Condition::Ready))
                    .map(|b| b.ip)
                    .collect(),
            )
        };
        let gateways = table.gateways.get(&number);
        let has_route = gateways
            .is_some_and(|all| all.iter().all(|ip| self.carries(site, *ip, other).is_some()));
        if gateways.map_or(0, Vec::len) < sites::GATEWAYS {
            found.degraded.push(format!("{} at {at}", NAMES[other]));
        }
        for name in names.keys().filter(|name| name.ends_with(NAMES[other])) {
            let is_real = |used: BTreeSet<_>| {
                !used.is_empty() && truth.get(name).is_some_and(|real| used.is_subset(real))
            };
            if !has_route || !backends(name).is_some_and(is_real) {
                found.nowhere.push(format!("{name} at {at}"));
            }
        }
        let outdated = truth.iter().filter(|(name, real)| backends(name).as_ref() != Some(real));
        found.outdated.extend(outdated.map(|(name, _)| format!("{name} at {at}")));
    }
}

fn end(flocks: &[Flock], (site, node): Place) -> (&str, &Node) {
    (&flocks[site].name, &flocks[site].nodes[node])
}

/// Whether a gateway would open a session with a node of another site.
fn accepts(agent: &Agent, site: &str, node: &Node) -> bool {
    let peers = agent.plans.get(site).into_iter().flat_map(|plan| &plan.peers);
    peers.into_iter().any(|peer| peer.key.0 == node.overlay_key)
}
