//! One simulated site. Its nodes run the shipped [`Site`] and exchange; its own gossip and
//! scheduler are a model, in which a record reaches the other nodes after a delay.

use std::net::{Ipv4Addr, SocketAddr};

use compact::BTreeMap;
use gossip::{Proof, Record};
use records::{AUTHORITY, Key, KeyRecord, PeerSite};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use sched::spec::{Allow, PeerSelector};
use sites::exchange::{self, Request, Response};
use sites::{App, Candidate, LinkPlan, Reports, Site, Snapshot, View};
use tokio::sync::mpsc;

/// The pause between two updates of a node, as in the agent.
const PAUSE_US: u64 = 200_000;
/// How long a record takes to reach the other nodes.
const GOSSIP_US: u64 = 700_000;
/// How long the flock takes to declare a node dead.
const DETECTION_US: u64 = 2_000_000;

/// A gateway's exchange with one site.
pub(crate) struct Process {
    pub(crate) requests: mpsc::Sender<Request>,
    pub(crate) responses: mpsc::UnboundedReceiver<Response>,
    plan: Option<exchange::Plan>,
}

/// The state that a node loses when it stops.
#[derive(Default)]
pub(crate) struct Agent {
    site: Site,
    pub(crate) plans: BTreeMap<String, LinkPlan>,
    pub(crate) processes: BTreeMap<String, Process>,
    pub(crate) reports: Reports,
    pub(crate) view: View,
    pub(crate) stale: bool,
    paused_until_us: u64,
}

pub(crate) struct Node {
    pub(crate) candidate: Candidate,
    pub(crate) overlay_key: [u8; 32],
    /// `None` while the machine is off, and for nodes that only fill the member list.
    pub(crate) agent: Option<Agent>,
    /// When the flock declares it dead.
    pub(crate) dead_at_us: Option<u64>,
    /// It was evicted but still runs. It poses as its site's only gateway, and exports a lie.
    pub(crate) is_stolen: bool,
    /// Its own records.
    own: BTreeMap<String, Record>,
}

pub(crate) struct Flock {
    pub(crate) name: String,
    number: u8,
    authority: Ed25519KeyPair,
    pub(crate) peers: Vec<PeerSite>,
    pub(crate) nodes: Vec<Node>,
    pub(crate) apps: BTreeMap<String, App>,
    keys: BTreeMap<String, Record>,
    /// The records as the other nodes have them.
    map: BTreeMap<String, Record>,
    spreading: Vec<(u64, String, Option<Record>)>,
    /// Counts key records and pods.
    serial: u32,
}

impl Flock {
    /// The first `agents` nodes run.
    pub(crate) fn new(name: &str, number: u8, nodes: usize, agents: usize) -> Self {
        let mut flock = Self {
            name: name.to_owned(),
            number,
            authority: Ed25519KeyPair::from_seed_unchecked(&[number; 32]).expect("32 bytes"),
            peers: Vec::new(),
            nodes: Vec::new(),
            apps: BTreeMap::new(),
            keys: BTreeMap::new(),
            map: BTreeMap::new(),
            spreading: Vec::new(),
            serial: 0,
        };
        (0..nodes).for_each(|_| flock.add_node());
        flock.nodes.iter_mut().skip(agents).for_each(|node| node.agent = None);
        flock
    }

    fn certify(&mut self, node: &str, overlay: Option<[u8; 32]>) -> Record {
        self.serial += 1;
        let body = overlay.map(|key| KeyRecord { overlay: key.to_vec(), ..KeyRecord::default() });
        let (key, body) = (Key::NodeKey(node).to_string(), body.map(|body| body.encode().into()));
        let record = Record::new(&key, self.serial.into(), 0, AUTHORITY.into(), 0, body);
        let proof = identity::sign(&self.authority, &record.statement());
        let record = record.signed(Some(Proof::new(proof)));
        self.keys.insert(node.to_owned(), record.clone());
        record
    }

    pub(crate) fn add_node(&mut self) {
        let index = u8::try_from(self.nodes.len()).expect("at most 256 nodes");
        let (name, mut overlay_key) = (format!("n{index}"), [self.number; 32]);
        overlay_key[0] = index;
        let candidate = Candidate {
            key: self.certify(&name, Some(overlay_key)),
            name,
            endpoint: SocketAddr::from(([198, 18, self.number, index], records::SITE_PORT)),
            // All sites have the same range.
            address: Ipv4Addr::new(10, 128, index, 1),
            rack: format!("r{}", index % 3),
            preferred: false,
        };
        let (agent, own) = (Some(Agent::default()), BTreeMap::new());
        let node = Node { candidate, overlay_key, agent, dead_at_us: None, is_stolen: false, own };
        self.nodes.push(node);
        self.changed();
    }

    /// What `quelea site join` stores of this site.
    pub(crate) fn token(&self) -> PeerSite {
        let members = self.members(0);
        let ranked = sites::rank(&members).into_iter().take(4);
        PeerSite {
            name: self.name.clone(),
            authority: self.authority.public_key().as_ref().try_into().expect("32 bytes"),
            contacts: ranked.map(|node| (node.key.encode(), node.endpoint.to_string())).collect(),
            number: self.number,
            ..PeerSite::default()
        }
    }

    fn members(&self, now_us: u64) -> Vec<Candidate> {
        let is_live =
            |node: &&Node| !node.is_stolen && node.dead_at_us.is_none_or(|at| now_us < at);
        self.nodes.iter().filter(is_live).map(|node| node.candidate.clone()).collect()
    }

    pub(crate) fn changed(&mut self) {
        self.nodes.iter_mut().flat_map(|node| &mut node.agent).for_each(|agent| agent.stale = true);
    }

    pub(crate) fn power_off(&mut self, node: usize, now_us: u64) {
        if self.nodes[node].agent.take().is_some() {
            self.nodes[node].dead_at_us = Some(now_us + DETECTION_US);
            self.spreading.push((now_us + DETECTION_US, String::new(), None));
        }
    }

    pub(crate) fn power_on(&mut self, node: usize) {
        self.nodes[node].agent.get_or_insert_default();
        self.nodes[node].dead_at_us = None;
        self.changed();
    }

    /// Evicts a node, which keeps running, and adds another.
    pub(crate) fn steal(&mut self, node: usize) {
        let name = self.nodes[node].candidate.name.clone();
        self.certify(&name, None);
        self.nodes[node].is_stolen = true;
        self.map.retain(|_, record| *record.writer != *name);
        self.spreading.retain(|(_, key, _)| !key.starts_with(&format!("f/{name}/")));
        self.add_node();
    }

    /// Creates or replaces an app with new pods. It is open to the sites in `open_to`.
    pub(crate) fn deploy(&mut self, name: &str, replicas: u32, open_to: &[&str]) {
        let app = self.app(name, replicas, open_to);
        self.apps.insert(name.to_owned(), app);
        self.changed();
    }

    fn app(&mut self, name: &str, replicas: u32, open_to: &[&str]) -> App {
        let rule = |site| PeerSelector::parse(&format!("site == {site}")).expect("a selector");
        let first = self.serial;
        self.serial += replicas + 1;
        let pod =
            |slot: u32| (slot.to_string(), Ipv4Addr::from_bits(0x0a80_0000 + first + slot), true);
        App {
            namespace: "shop".into(),
            name: name.into(),
            address: Some(Ipv4Addr::from_bits(0x0abc_0000 + first)),
            labels: [("app".into(), name.into()), ("namespace".into(), "shop".into())].into(),
            allow: Allow { from: Some(open_to.iter().map(rule).collect()), to: None },
            replicas: (0..replicas).map(pod).collect(),
            ..App::default()
        }
    }

    /// Spreads records, and updates the nodes that are due. `generation` draws a clock's reading.
    pub(crate) fn step(&mut self, now_us: u64, mut generation: impl FnMut() -> u64) {
        let due: Vec<_> = self.spreading.extract_if(.., |(at_us, ..)| *at_us <= now_us).collect();
        for (_, key, record) in due {
            match record {
                Some(record) => self.map.insert(key, record),
                None => self.map.remove(&key),
            };
            self.changed();
        }
        for index in 0..self.nodes.len() {
            let Some(mut agent) = self.nodes[index].agent.take() else { continue };
            let is_due = agent.site.next_deadline().is_some_and(|at| at <= now_us);
            if (agent.stale || is_due) && now_us >= agent.paused_until_us {
                (agent.stale, agent.paused_until_us) = (false, now_us + PAUSE_US);
                self.update(index, &mut agent, now_us);
            }
            agent.run_processes(&mut generation);
            self.nodes[index].agent = Some(agent);
        }
    }

    fn update(&mut self, index: usize, agent: &mut Agent, now_us: u64) {
        let (name, is_stolen) =
            (self.nodes[index].candidate.name.clone(), self.nodes[index].is_stolen);
        let others = self.map.values().filter(|record| *record.writer != *name);
        let mut snapshot = Snapshot {
            node: &name,
            site: &self.name,
            peers: &self.peers,
            candidates: self.members(now_us),
            records: others.chain(self.nodes[index].own.values()).cloned().collect(),
            apps: self.apps.values().cloned().collect(),
            key_record: &|node| self.keys.get(node).filter(|_| !is_stolen).cloned(),
        };
        if is_stolen {
            snapshot.candidates = vec![self.nodes[index].candidate.clone()];
            snapshot.apps.iter_mut().for_each(|app| app.name.push_str("-forged"));
        }
        let update = agent.site.update(now_us, &snapshot, &agent.reports);
        (agent.plans, agent.view) = (update.links, update.view);
        for (key, body) in update.writes {
            let record = body
                .map(|body| Record::new(&key, 1, 0, name.as_str().into(), 0, Some(body.into())));
            match record.clone() {
                Some(record) => self.nodes[index].own.insert(key.clone(), record),
                None => self.nodes[index].own.remove(&key),
            };
            agent.stale = true;
            if !is_stolen {
                self.spreading.push((now_us + GOSSIP_US, key, record));
            }
        }
    }
}

impl Agent {
    /// Keeps one exchange for each planned link, as the gateway thread does.
    fn run_processes(&mut self, generation: &mut impl FnMut() -> u64) {
        self.processes.retain(|site, _| self.plans.contains_key(site));
        self.reports.retain(|site, _| self.processes.contains_key(site));
        for (site, plan) in &self.plans {
            let process = self.processes.entry(site.clone()).or_insert_with(|| {
                let (requests, inbox) = mpsc::channel(256);
                let (outbox, responses) = mpsc::unbounded_channel();
                tokio::spawn(exchange::run(generation(), inbox, outbox));
                Process { requests, responses, plan: None }
            });
            if process.plan.as_ref() != Some(&plan.exchange)
                && process.requests.try_send(Request::Plan(plan.exchange.clone())).is_ok()
            {
                process.plan = Some(plan.exchange.clone());
            }
        }
    }
}
