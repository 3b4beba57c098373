//! A virtual year of a flock's records, with the shipped keyring, map and scheduler on three nodes.
//! There are no probes and no loss, so a year takes minutes. It measures what history leaves
//! behind.
//!
//! ```text
//!  50 nodes: pods end and are replaced, jobs run, machines are replaced, operators update apps
//!     │ signed records
//!     ▼
//!  n0, n1, n2: Keyring ─▶ Gossip (map) ─▶ Sched, which also places real pods on these three
//! ```

use std::collections::VecDeque;
use std::sync::Arc;

use compact::BTreeSet;
use gossip::{Expect, Gossip, Identity, Input, KeyRing, Output, Profile, Record, SecretKey};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use records::Key;
use sched::msg::Message;
use sched::record::{claim_id, claim_key, node_key};
use sched::{ClaimRecord, ClaimState, MemberState, NodeRecord, PodObservation, Sched, Spec};
use serde::Serialize;

use crate::keys;

/// Nodes whose keys, maps and schedulers are run.
const REAL: usize = 3;
/// Nodes of the flock.
const NODES: usize = 50;
/// Pods that end and are replaced, a day, in the whole flock.
const PODS_A_DAY: u64 = 4_000;
/// Jobs, a day and a node: one each ten minutes.
const JOBS_A_DAY: u64 = 144;
/// Days between two machines that are replaced, each under the name of the one before it.
const REPLACED_DAYS: u64 = 2;
/// Replicas that the three nodes place, admit and replace themselves.
const REPLICAS: u32 = 12;
/// Pods that each other node runs at a time.
const PODS: usize = 20;
const MINUTE_US: u64 = 60_000_000;
/// The tolerated difference between two counts of records, for pods being replaced.
pub const SLACK: usize = 64;
const WALL_MS: u64 = 1_800_000_000_000;
/// How long after the events of a minute the schedulers are given to come to rest.
const REST_US: u64 = 8_000_000;

/// The state that a node holds at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Footprint {
    /// Records of one node's map, deletions too.
    pub records: usize,
    /// Their bytes as they travel.
    pub bytes: usize,
    /// Claims that its scheduler knows.
    pub claims: usize,
}

/// The result of a run.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    pub days: u64,
    /// Pods and jobs that ended.
    pub ended: u64,
    /// Of them, those that the three nodes ran.
    pub ended_real: u64,
    /// Records merged by each of the three.
    pub merged: u64,
    /// Writes that a map refused.
    pub refused: u64,
    /// After a tenth of the time.
    pub tenth: Footprint,
    /// The maximum after that.
    pub most: Footprint,
    /// Whether the three maps are equal at the end.
    pub equal: bool,
    /// Replicas that run at the end, of those wanted.
    pub running: (usize, u32),
    /// Processor time, seconds.
    pub cpu_s: f64,
}

/// A node that runs the shipped code.
struct Real {
    name: String,
    gossip: Gossip,
    sched: Sched,
    rng: Xoshiro256PlusPlus,
    pods: BTreeSet<String>,
    out: Vec<Output>,
}

/// A node that only signs claims for its seats.
struct Other {
    name: String,
    /// The pod on each seat, and the revision of the seat's record.
    seats: Vec<(bool, u64)>,
    running: VecDeque<usize>,
}

enum Todo {
    /// A record for each of the three but the one that it comes from.
    Record(usize, Record),
    Message {
        from: usize,
        to: String,
        bytes: Vec<u8>,
    },
    Start(usize, String),
    Gone(usize, String),
}

struct Year {
    now_us: u64,
    real: Vec<Real>,
    others: Vec<Other>,
    todo: VecDeque<Todo>,
    merged: u64,
    refused: u64,
    spec_rev: u64,
}

/// Runs so many days.
#[must_use]
pub fn run(seed: u64, days: u64) -> Report {
    let started = crate::report::cpu_s();
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut year = Year::new(seed);
    year.submit();
    let a_day = PODS_A_DAY + JOBS_A_DAY * NODES as u64;
    let (mut ended, mut ended_real) = (0, 0);
    let (mut tenth, mut most) = (Footprint::default(), Footprint::default());
    for minute in 0..days * 1440 {
        year.now_us = MINUTE_US * (minute + 1);
        // As many a day as there are, spread over its minutes.
        let due = a_day * (minute + 1) / 1440 - a_day * minute / 1440;
        for _ in 0..due {
            let node = rng.random_range(0..NODES);
            ended += 1;
            if node < REAL {
                ended_real += u64::from(year.end_real(node));
            } else {
                year.replace(node - REAL);
            }
            year.settle();
        }
        if minute % (REPLACED_DAYS * 1440) == 777 {
            year.replace_machine(rng.random_range(0..NODES - REAL));
        }
        if minute % 1440 == 555 {
            year.submit();
        }
        year.rest();
        if minute == days * 144 {
            tenth = year.footprint();
        } else if minute > days * 144 && minute % 360 == 0 {
            let footprint = year.footprint();
            most.records = most.records.max(footprint.records);
            most.bytes = most.bytes.max(footprint.bytes);
            most.claims = most.claims.max(footprint.claims);
        }
    }
    let root = year.real[0].gossip.root();
    Report {
        days,
        ended,
        ended_real,
        merged: year.merged / REAL as u64,
        refused: year.refused,
        tenth,
        most,
        equal: year.real.iter().all(|real| real.gossip.root() == root),
        running: (year.real.iter().map(|real| real.pods.len()).sum(), REPLICAS),
        cpu_s: crate::report::cpu_s() - started,
    }
}

fn name(node: usize) -> String {
    format!("n{node}")
}

impl Year {
    fn new(seed: u64) -> Self {
        let real = (0..REAL).map(|node| Real::new(node, seed)).collect();
        let others = (REAL..NODES)
            .map(|node| Other { name: name(node), seats: Vec::new(), running: VecDeque::new() })
            .collect();
        let (todo, now_us) = (VecDeque::new(), MINUTE_US);
        let mut year = Self { now_us, real, others, todo, merged: 0, refused: 0, spec_rev: 0 };
        let keys = (0..NODES).flat_map(|node| keys::credentials(&name(node)));
        for record in keys.collect::<Vec<_>>() {
            year.todo.push_back(Todo::Record(usize::MAX, record));
        }
        year.settle();
        for node in 0..NODES {
            let record = NodeRecord {
                boot: 1,
                cpu_milli: 64_000,
                memory_bytes: 64 << 30,
                pods: 250,
                features: sched::spec::built_in_features().into(),
                labels: [("real".to_owned(), (node < REAL).to_string())].into(),
                ..NodeRecord::default()
            };
            if node < REAL {
                year.step_sched(node, sched::Input::SelfRecord(record));
                year.step_sched(node, sched::Input::Recovered);
            } else {
                let body = Some(record.encode().into());
                let record =
                    Record::new(&node_key(&name(node)), 1, WALL_MS, name(node).into(), 0, body);
                year.todo.push_back(Todo::Record(usize::MAX, keys::sign(record)));
            }
        }
        for of in 0..REAL {
            for member in (0..NODES).filter(|member| *member != of) {
                let input = sched::Input::Member { name: &name(member), state: MemberState::Alive };
                year.step_sched(of, input);
            }
        }
        year.settle();
        // A flock at rest: each of the others runs its pods.
        for other in 0..NODES - REAL {
            (0..PODS).for_each(|_| year.start(other));
        }
        year.settle();
        year
    }

    fn wall_ms(&self) -> u64 {
        WALL_MS + self.now_us / 1000
    }

    /// Submits a new version of the app that the three nodes run.
    fn submit(&mut self) {
        let wall_ms = self.wall_ms();
        let text = format!(
            "app = \"year/{APP}\"\nreplicas = {REPLICAS}\n[[container]]\nname = \"main\"\nimage = \"img:{wall_ms}\"\n\
             [place]\nrequire = [\"real == true\"]\n"
        );
        self.spec_rev = wall_ms;
        let key = sched::record::spec_key("year", APP);
        let body = Some(text.into_bytes().into());
        let record = Record::new(&key, wall_ms, wall_ms, keys::OPERATOR.into(), 0, body);
        self.todo.push_back(Todo::Record(usize::MAX, keys::sign(record)));
        self.settle();
    }

    /// A pod of one of the three ends.
    fn end_real(&mut self, node: usize) -> bool {
        let Some(claim) = self.real[node].pods.pop_first() else { return false };
        self.todo.push_back(Todo::Gone(node, claim));
        true
    }

    /// The oldest pod of another node ends, and one comes for it.
    fn replace(&mut self, other: usize) {
        if let Some(seat) = self.others[other].running.pop_front() {
            self.write(other, seat, false);
        }
        self.start(other);
    }

    fn start(&mut self, other: usize) {
        let seats = &mut self.others[other].seats;
        let seat = seats.iter().position(|(taken, _)| !taken).unwrap_or(seats.len());
        if seat == seats.len() {
            seats.push((false, 0));
        }
        self.write(other, seat, true);
        self.others[other].running.push_back(seat);
    }

    fn write(&mut self, other: usize, seat: usize, there: bool) {
        let (wall_ms, number) = (self.wall_ms(), self.merged);
        let o = &mut self.others[other];
        let (taken, rev) = &mut o.seats[seat];
        (*taken, *rev) = (there, *rev + 1);
        let claim = ClaimRecord {
            namespace: "other".into(),
            app: "jobs".into(),
            slot: seat as u32,
            state: ClaimState::Running,
            ready: true,
            ip: "100.64.3.7".into(),
            created_ms: wall_ms,
            started_ms: wall_ms,
            node: o.name.clone(),
            id: claim_id(&o.name, number),
            seat: seat as u32,
            ..ClaimRecord::default()
        };
        let body = there.then(|| claim.encode().into());
        let key = claim_key(&o.name, seat as u32);
        let record = Record::new(&key, *rev, wall_ms, o.name.as_str().into(), 0, body);
        self.todo.push_back(Todo::Record(usize::MAX, keys::sign(record)));
    }

    /// Replaces a machine with one of the same name, which revokes its key and voids its records.
    fn replace_machine(&mut self, other: usize) {
        let wall_ms = self.wall_ms();
        let name = self.others[other].name.clone();
        for (rev, valid) in [(wall_ms, false), (wall_ms + 1, true)] {
            let record = keys::certify(Key::NodeKey(&name), rev, valid);
            self.todo.push_back(Todo::Record(usize::MAX, record));
        }
        self.others[other].seats.clear();
        self.others[other].running.clear();
        self.settle();
        (0..PODS).for_each(|_| self.start(other));
        self.settle();
    }

    /// Delivers all queued records and messages.
    fn settle(&mut self) {
        while let Some(todo) = self.todo.pop_front() {
            match todo {
                Todo::Record(from, record) => {
                    for node in (0..REAL).filter(|node| *node != from) {
                        self.merged += 1;
                        self.step_gossip(node, Input::PutSigned(record.clone()));
                    }
                }
                Todo::Message { from, to, bytes } => {
                    if let Some(to) = self.real.iter().position(|real| real.name == to) {
                        let input = sched::Input::Message { from: &name(from), bytes: &bytes };
                        self.step_sched(to, input);
                    } else if let Ok(Message::Ping { nonce }) = Message::decode(&bytes)
                        && let Ok(bytes) = (Message::Pong { nonce }).encode()
                    {
                        // The other nodes answer pings.
                        self.step_sched(from, sched::Input::Message { from: &to, bytes: &bytes });
                    }
                }
                Todo::Start(node, claim) => {
                    self.real[node].pods.insert(claim.clone());
                    let observed = PodObservation::Running { ip: "100.64.0.2".into(), ready: true };
                    self.step_sched(node, sched::Input::Pod { claim: &claim, observed });
                }
                Todo::Gone(node, claim) => {
                    self.real[node].pods.remove(&claim);
                    let observed = PodObservation::Gone;
                    self.step_sched(node, sched::Input::Pod { claim: &claim, observed });
                }
            }
        }
    }

    /// Lets the schedulers do what is due until they are at rest, or for a while.
    fn rest(&mut self) {
        let end_us = self.now_us + REST_US;
        loop {
            self.settle();
            let next = |(node, real): (usize, &Real)| Some((real.sched.next_deadline()?, node));
            let due = self.real.iter().enumerate().filter_map(next).min();
            let Some((at_us, node)) = due.filter(|(at_us, _)| *at_us <= end_us) else { break };
            if self.is_whole() {
                break;
            }
            self.now_us = self.now_us.max(at_us);
            self.step_sched(node, sched::Input::Timer);
        }
        for node in 0..REAL {
            self.step_gossip(node, Input::Timer);
        }
        self.settle();
    }

    /// Whether the app of the three nodes runs as its newest spec says.
    fn is_whole(&self) -> bool {
        let running: usize = self.real.iter().map(|real| real.pods.len()).sum();
        let whole = |real: &Real| {
            real.sched
                .status("year", APP)
                .is_some_and(|app| app.generation == self.spec_rev && app.ready == REPLICAS)
        };
        running == REPLICAS as usize && self.real.iter().all(whole)
    }

    fn step_gossip(&mut self, node: usize, input: Input<'_>) {
        let (now_us, wall_ms) = (self.now_us, self.wall_ms());
        let real = &mut self.real[node];
        let mut out = std::mem::take(&mut real.out);
        real.gossip.step(now_us, wall_ms, input, &mut real.rng, &mut out);
        for output in out.drain(..) {
            match output {
                Output::Event(gossip::Event::Changed(record)) => self.changed(node, &record),
                Output::Event(gossip::Event::Dropped { key }) => {
                    self.step_sched(
                        node,
                        sched::Input::Record { key: &key, body: None, writer: "" },
                    );
                }
                Output::Event(gossip::Event::Refused(gossip::Error::Stale { .. })) => {}
                Output::Event(gossip::Event::Refused(_) | gossip::Event::Quota { .. }) => {
                    self.refused += 1;
                }
                _ => {}
            }
        }
        self.real[node].out = out;
    }

    fn changed(&mut self, node: usize, record: &Record) {
        let (key, body) = (&*record.key, record.body.as_deref());
        if *record.writer == *self.real[node].name {
            self.todo.push_back(Todo::Record(node, record.clone()));
        }
        match Key::parse(key) {
            Some(Key::App(namespace, app)) => {
                let text = body.and_then(|body| std::str::from_utf8(body).ok()).unwrap_or_default();
                let spec = Spec::parse(text, "year").expect("the year's own spec is right");
                let (generation, spec) = (record.rev, Some(Arc::new(spec)));
                let input = sched::Input::Spec {
                    namespace,
                    app,
                    generation,
                    spec,
                    fallback: None,
                    stopped: false,
                };
                self.step_sched(node, input);
            }
            Some(Key::NodeKey(_) | Key::OperatorKey(_)) => {}
            _ => self.step_sched(node, sched::Input::Record { key, body, writer: &record.writer }),
        }
    }

    fn step_sched(&mut self, node: usize, input: sched::Input<'_>) {
        let (now_us, wall_ms) = (self.now_us, self.wall_ms());
        let real = &mut self.real[node];
        let mut out = Vec::new();
        real.sched.step(now_us, wall_ms, input, &mut real.rng, &mut out);
        for output in out {
            match output {
                sched::Output::Put { key, body } => {
                    self.step_gossip(node, Input::Put { key: &key, body, expect: Expect::Any });
                }
                sched::Output::Delete { key } => {
                    self.step_gossip(node, Input::Delete { key: &key })
                }
                sched::Output::Send { to, bytes } => {
                    self.todo.push_back(Todo::Message { from: node, to, bytes });
                }
                sched::Output::Start(claim) => self.todo.push_back(Todo::Start(node, claim.id)),
                sched::Output::Stop { claim, .. } => self.todo.push_back(Todo::Gone(node, claim)),
                sched::Output::Probe { .. }
                | sched::Output::ProbeTiebreaker
                | sched::Output::ProbePath { .. }
                | sched::Output::SyncLog { .. }
                | sched::Output::Event(_) => {}
            }
        }
    }

    fn footprint(&self) -> Footprint {
        let real = &self.real[0];
        let records = real.gossip.records();
        Footprint {
            records: records.count(),
            bytes: real.gossip.records().map(|record| record.size_bytes()).sum(),
            claims: real.sched.claims().count(),
        }
    }
}

/// An app whose three first coordinators by rank, of the fifty, are the three nodes.
const APP: &str = "app8568";

impl Real {
    fn new(node: usize, seed: u64) -> Self {
        let name = name(node);
        let mut config =
            gossip::Config::new(KeyRing::new(&SecretKey::new(1, [7; 32])), Profile::Lan);
        config.trust = keys::trust(&name);
        config.codec = Some(&records::ClaimCodec);
        config.limits = records::limits();
        let addr = ([10, 0, 0, node as u8 + 1], 7400).into();
        let me = Identity { name: name.clone(), generation: 1, addr };
        Self {
            gossip: Gossip::new(config, me).expect("a valid name"),
            sched: Sched::new(sched::Config::new(&name), 0),
            rng: Xoshiro256PlusPlus::seed_from_u64(seed ^ node as u64),
            pods: BTreeSet::new(),
            out: Vec::new(),
            name,
        }
    }
}
