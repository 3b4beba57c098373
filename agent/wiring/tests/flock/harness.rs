//! A flock on virtual time with perfect delivery: what is sent arrives after 1 ms, a record reaches
//! all nodes after 50 ms, a death is known to all after 2 s. Pods start in 100 ms. Each node is a
//! shell around the wiring that ships.

use std::sync::Arc;

use compact::{BTreeMap, BTreeSet};
use gossip::{Gossip, State};
use netshim::ipam;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, SeedableRng};
use sched::msg::Message;
use sched::{
    Claim, ClaimRecord, Config, Event, Input, MemberState, NodeRecord, PodObservation, Sched, Spec,
};
use wiring::Shell;
use wiring::shutdown::{Purpose, Shutdown};

pub(crate) const MS: u64 = 1_000;
pub(crate) const S: u64 = 1_000_000;
const WALL_MS: u64 = 1_800_000_000_000;

/// Generation, spec, rollback target, stopped.
type AppVersion = (u64, Option<Arc<Spec>>, Option<Arc<Spec>>, bool);

#[derive(Clone, Debug)]
enum Ev {
    Said(gossip::Event),
    Pod { claim: String, observed: PodObservation },
    Probed { name: String },
}

fn message(from: &str, bytes: Vec<u8>) -> Ev {
    Ev::Said(gossip::Event::Unicast { from: from.into(), payload: bytes })
}

fn record(key: &str, body: Option<Vec<u8>>, writer: &str) -> Ev {
    let body = body.map(Into::into);
    Ev::Said(gossip::Event::Changed(gossip::Record::new(key, 1, 1, writer.into(), 0, body)))
}

fn member(name: &str, state: State) -> Ev {
    let addr = ([10, 0, 0, 1], 7400).into();
    let name = name.into();
    let member = gossip::Member { generation: 1, incarnation: 0, rtt_us: 0, state, name, addr };
    Ev::Said(gossip::Event::Member(member))
}

pub(crate) struct Node {
    pub(crate) sched: Sched,
    /// Not connected: the harness delivers records and messages itself.
    gossip: Gossip,
    shutdown: Shutdown,
    pub(crate) up: bool,
    /// Pods that run or are being started here.
    pub(crate) pods: BTreeMap<String, Claim>,
    pub(crate) record: NodeRecord,
}

pub(crate) struct Flock {
    pub(crate) now: u64,
    /// The error of all wall clocks.
    pub(crate) clock_offset_ms: i64,
    rng: Xoshiro256PlusPlus,
    pub(crate) nodes: BTreeMap<String, Node>,
    queue: BTreeMap<(u64, u64), (String, Ev)>,
    next: u64,
    pub(crate) map: BTreeMap<String, (Vec<u8>, String)>,
    specs: BTreeMap<(String, String), AppVersion>,
    /// Starts emitted so far: `(time, node, pod)`.
    pub(crate) starts: Vec<(u64, String, String)>,
    /// The same for stops.
    pub(crate) stops: Vec<(u64, String, String)>,
    /// How long a pod takes to stop.
    pub(crate) stop_us: u64,
    /// Images of which every start fails.
    pub(crate) broken: Vec<String>,
    /// Images whose pods run and never get ready.
    pub(crate) never_ready: Vec<String>,
    /// Images whose pods get ready and end after so long, microseconds.
    pub(crate) short_lived: BTreeMap<String, u64>,
    /// Directions in which messages are lost: (from, to). Records still arrive.
    pub(crate) cut: BTreeSet<(String, String)>,
    /// Nodes whose records and messages the test controls.
    pub(crate) stolen: BTreeSet<String>,
    /// What stolen nodes were asked: (from, to, message).
    asked: Vec<(String, String, Message)>,
    /// A node starved of CPU until this time: its timers fire late, and it reads its inputs one by
    /// one.
    pub(crate) starved: Option<(String, u64)>,
    /// The inputs queued at that node, and when the last is read.
    waited: BTreeSet<u64>,
    read_us: u64,
    /// Scheduler events, in order.
    pub(crate) events: Vec<Event>,
    /// Nodes that hold as many records as allowed: new ones are refused.
    pub(crate) full: BTreeSet<String>,
    /// Nodes that cannot sync their log.
    pub(crate) failing_disks: BTreeSet<String>,
    /// Members that a booting node is not told about.
    pub(crate) unknown: BTreeSet<String>,
    /// The key of every write, in order.
    pub(crate) written: Vec<String>,
    /// The messages lost in those directions.
    pub(crate) lost: Vec<Vec<u8>>,
    /// Lowest number of ready claims of any app seen at the end of a millisecond, when watched.
    pub(crate) watch_ready: Option<(String, u32)>,
}

pub(crate) fn labels(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect()
}

pub(crate) fn spec(text: &str) -> Arc<Spec> {
    match Spec::parse(text, "test.toml") {
        Ok(spec) => Arc::new(spec),
        Err(all) => {
            panic!("{}", all.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))
        }
    }
}

/// A spec of this app with these top lines and these closing sections.
pub(crate) fn app(name: &str, top: &str, sections: &str) -> Arc<Spec> {
    spec(&format!(
        "app = \"{name}\"\n{top}\n[[container]]\nname = \"c\"\nimage = \"i:1\"\n{sections}\n"
    ))
}

impl Flock {
    /// Nodes `n0..`, node i in rack `r(i % racks)`, with 4 CPUs, 4 GiB and 100 pods each.
    pub(crate) fn new(nodes: usize, racks: usize) -> Self {
        let mut flock = Self {
            now: 10 * S,
            clock_offset_ms: 0,
            rng: Xoshiro256PlusPlus::seed_from_u64(7),
            nodes: BTreeMap::new(),
            queue: BTreeMap::new(),
            next: 0,
            map: BTreeMap::new(),
            specs: BTreeMap::new(),
            starts: Vec::new(),
            broken: Vec::new(),
            stops: Vec::new(),
            stop_us: 50 * MS,
            never_ready: Vec::new(),
            short_lived: BTreeMap::new(),
            cut: BTreeSet::new(),
            stolen: BTreeSet::new(),
            asked: Vec::new(),
            starved: None,
            waited: BTreeSet::new(),
            read_us: 0,
            events: Vec::new(),
            full: BTreeSet::new(),
            failing_disks: BTreeSet::new(),
            unknown: BTreeSet::new(),
            written: Vec::new(),
            lost: Vec::new(),
            watch_ready: None,
        };
        for i in 0..nodes {
            let rack = format!("r{}", i % racks);
            let record = NodeRecord {
                cpu_milli: 4000,
                memory_bytes: 4 << 30,
                pods: 100,
                labels: labels(&[("rack", &rack), ("row", "a")]),
                features: sched::spec::built_in_features().into(),
                ..NodeRecord::default()
            };
            flock.boot(&format!("n{i}"), record, &[]);
        }
        flock.run(5 * S);
        flock
    }

    /// A node starts with an empty disk (or finds these pods still running) and joins.
    pub(crate) fn boot(
        &mut self,
        name: &str,
        record: NodeRecord,
        adopted: &[(String, ClaimRecord)],
    ) {
        let sched = Sched::new(Config::new(name), self.now);
        let key = gossip::SecretKey::new(1, [7; 32]);
        let config = gossip::Config::new(gossip::KeyRing::new(&key), gossip::Profile::Lan);
        let addr = ([10, 0, 0, 1], 7400).into();
        let identity = gossip::Identity { name: name.into(), generation: 1, addr };
        let node = Node {
            sched,
            gossip: Gossip::new(config, identity).expect("a valid name"),
            shutdown: Shutdown::default(),
            up: true,
            pods: BTreeMap::new(),
            record: record.clone(),
        };
        self.nodes.insert(name.into(), node);
        for (id, record) in adopted {
            let observed = PodObservation::Running { ip: "10.0.0.1".into(), ready: true };
            let record = record.clone();
            self.step(name, Input::Adopt { claim: id, record, observed });
        }
        self.step(name, Input::SelfRecord(record));
        self.step(name, Input::Recovered);
        let known = |other: &String| other != name && !self.unknown.contains(other);
        let others = self.nodes.iter().filter(|(other, _)| known(other));
        let others: Vec<(String, bool)> = others.map(|(n, x)| (n.clone(), x.up)).collect();
        for (other, up) in others {
            let state = if up { State::Alive } else { State::Dead };
            self.later(0, name, member(&other, state));
            self.later(0, &other, member(name, State::Alive));
        }
        for (key, (body, writer)) in self.map.clone() {
            self.later(30 * MS, name, self::record(&key, Some(body), &writer));
        }
        for ((namespace, app), (generation, spec, fallback, stopped)) in self.specs.clone() {
            let (namespace, app) = (&*namespace, &*app);
            let input = Input::Spec { namespace, app, generation, spec, fallback, stopped };
            self.step(name, input);
        }
    }

    pub(crate) fn kill(&mut self, name: &str) {
        let node = self.nodes.get_mut(name).unwrap();
        node.up = false;
        node.pods.clear();
        for other in self.up() {
            self.later(2 * S, &other, member(name, State::Dead));
        }
    }

    /// Pauses a node; its pods stay.
    pub(crate) fn pause(&mut self, name: &str) {
        let pods = self.nodes[name].pods.clone();
        self.kill(name);
        self.nodes.get_mut(name).unwrap().pods = pods;
    }

    /// Resumes a paused node: peers see it alive, and it gets the records that it missed.
    pub(crate) fn resume(&mut self, name: &str) {
        self.nodes.get_mut(name).unwrap().up = true;
        for other in self.up().into_iter().filter(|other| other != name) {
            self.later(20 * MS, &other, member(name, State::Alive));
        }
        for (key, (body, writer)) in self.map.clone() {
            self.later(300 * MS, name, record(&key, Some(body), &writer));
        }
    }

    /// Revokes a node's key, which voids its records.
    pub(crate) fn forget(&mut self, name: &str) {
        for node in self.up() {
            self.step(&node, Input::Member { name, state: MemberState::Forgotten });
        }
        let written = self.map.iter().filter(|(_, (_, writer))| writer == name);
        for key in written.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.write(&key, None, "");
        }
    }

    /// The agent leaves the flock; its pods keep running.
    pub(crate) fn leave(&mut self, name: &str) {
        self.nodes.get_mut(name).unwrap().up = false;
        for other in self.up() {
            self.later(20 * MS, &other, member(name, State::Left));
        }
    }

    /// Pods of an app that a node's records call ready.
    pub(crate) fn ready_on(&self, name: &str, app: &str) -> u32 {
        let records = self.map.iter().filter(|(key, _)| key.starts_with(&format!("a/{name}/")));
        let decoded = records.filter_map(|(_, (body, _))| ClaimRecord::decode(body).ok());
        decoded.filter(|r| r.app == app && r.ready).count() as u32
    }

    pub(crate) fn up(&self) -> Vec<String> {
        self.nodes.iter().filter(|(_, n)| n.up).map(|(name, _)| name.clone()).collect()
    }

    pub(crate) fn submit(&mut self, spec: &Arc<Spec>, stopped: bool) {
        self.sign(spec, None, stopped);
    }

    /// Submits a spec that may be undone to the last one, which has settled.
    pub(crate) fn update(&mut self, spec: &Arc<Spec>) {
        let last = self.specs.get(&(spec.namespace.clone(), spec.app.clone()));
        let last = last.and_then(|(_, spec, ..)| spec.clone());
        self.sign(spec, last, false);
    }

    fn sign(&mut self, spec: &Arc<Spec>, fallback: Option<Arc<Spec>>, stopped: bool) {
        let key = (spec.namespace.clone(), spec.app.clone());
        let generation = self.specs.get(&key).map_or(1, |s| s.0 + 1);
        self.specs.insert(key, (generation, Some(spec.clone()), fallback.clone(), stopped));
        for name in self.up() {
            let (namespace, app) = (&*spec.namespace, &*spec.app);
            let (spec, fallback) = (Some(spec.clone()), fallback.clone());
            self.step(&name, Input::Spec { namespace, app, generation, spec, fallback, stopped });
        }
    }

    pub(crate) fn delete(&mut self, namespace: &str, app: &str) {
        let key = (namespace.to_owned(), app.to_owned());
        let generation = self.specs[&key].0 + 1;
        self.specs.insert(key, (generation, None, None, true));
        for name in self.up() {
            let (spec, fallback, stopped) = (None, None, true);
            self.step(&name, Input::Spec { namespace, app, generation, spec, fallback, stopped });
        }
    }

    /// The operator who signed an app's spec was removed.
    pub(crate) fn void(&mut self, namespace: &str, app: &str) {
        self.specs.remove(&(namespace.to_owned(), app.to_owned()));
        for name in self.up() {
            self.step(&name, Input::Void { namespace, app });
        }
    }

    pub(crate) fn drain(&mut self, name: &str, on: bool) {
        self.step(name, Input::Drain(on));
    }

    pub(crate) fn step(&mut self, name: &str, input: Input<'_>) {
        if self.stolen.contains(name) {
            return;
        }
        let node = self.nodes.get_mut(name).unwrap();
        let mut out = Vec::new();
        let wall = (WALL_MS + self.now / 1000).saturating_add_signed(self.clock_offset_ms);
        node.sched.step(self.now, wall, input, &mut self.rng, &mut out);
        for output in out {
            wiring::sched_output(&mut Turn { flock: self, node: name }, output);
        }
    }

    fn put(&mut self, name: &str, key: &str, body: Vec<u8>) {
        assert!(body.len() <= sched::record::BODY_MAX);
        if self.full.contains(name) && !self.map.contains_key(key) {
            let refused = gossip::Error::Quota { key: key.into(), writer: name.into() };
            return self.later(0, name, Ev::Said(gossip::Event::Refused(refused)));
        }
        self.written.push(key.into());
        self.map.insert(key.into(), (body.clone(), name.into()));
        self.spread(name, key, Some(body));
    }

    fn send(&mut self, name: &str, to: &str, bytes: Vec<u8>) {
        assert!(to != name, "a message to oneself");
        assert!(bytes.len() <= sched::msg::MESSAGE_MAX);
        if self.cut.contains(&(name.to_owned(), to.to_owned())) {
            self.lost.push(bytes);
        } else {
            self.later(MS, to, message(name, bytes));
        }
    }

    fn start(&mut self, name: &str, claim: Claim) {
        self.starts.push((self.now, name.into(), claim.pod_name()));
        let image = claim.spec.containers[0].image.clone();
        let id = claim.id.clone();
        let node = self.nodes.get_mut(name).unwrap();
        if claim.spec.has_data() {
            let r = &claim.record;
            let data = sched::record::data_hash(&r.namespace, &r.app, r.slot);
            let at = node.record.data.binary_search(&data);
            let _ = at.map_err(|at| node.record.data.insert(at, data));
            let (record, slot) = (node.record.clone(), r.slot);
            let writes = |other: &Claim| other.record.slot == slot && other.record.app == r.app;
            assert!(!node.pods.values().any(writes), "two pods write the same files");
            node.pods.insert(id.clone(), claim);
            self.step(name, Input::SelfRecord(record));
        } else {
            node.pods.insert(id.clone(), claim);
        }
        let ready = !self.never_ready.contains(&image);
        if let Some(after) = self.short_lived.get(&image) {
            let (code, signal, oom, restarts) = (Some(1), None, false, 1);
            let observed =
                PodObservation::Exited { code, signal, oom, restarts, reason: String::new() };
            self.later(100 * MS + after, name, Ev::Pod { claim: id.clone(), observed });
        }
        let observed = if self.broken.contains(&image) {
            PodObservation::Failed { reason: format!("image {image}: not found"), retryable: false }
        } else {
            PodObservation::Running { ip: "100.64.0.9".into(), ready }
        };
        self.later(100 * MS, name, Ev::Pod { claim: id, observed });
    }

    /// Stops a node's scheduler. Peers consider it alive and get what the test sends in its name.
    pub(crate) fn steal(&mut self, name: &str) {
        self.stolen.insert(name.into());
    }

    pub(crate) fn honest(&self) -> Vec<String> {
        self.up().into_iter().filter(|name| !self.stolen.contains(name)).collect()
    }

    pub(crate) fn say(&mut self, from: &str, to: &str, message: &Message) {
        self.later(MS, to, self::message(from, message.encode().unwrap()));
    }

    /// The stolen node answers every request with a promise that it serves all slots.
    pub(crate) fn promise_all(&mut self, thief: &str, slots: u32) {
        for (from, _, message) in std::mem::take(&mut self.asked) {
            if let Message::Leave { claim, round, .. } = message {
                let slots = (0..slots).collect();
                self.say(thief, &from, &Message::Stay { claim, round, slots });
            }
        }
    }

    /// Slots of an app that a node has pods of.
    pub(crate) fn slots_on(&self, name: &str, app: &str) -> Vec<u32> {
        let pods = self.nodes[name].pods.values().filter(|c| c.spec.app == app);
        pods.map(|c| c.record.slot).collect()
    }

    /// The nodes in the order in which they coordinate an app.
    pub(crate) fn ranked(&self, app: &str) -> Vec<String> {
        let mut names: Vec<String> = self.nodes.keys().cloned().collect();
        names.sort_by_key(|name| std::cmp::Reverse(sched::hash::rank("default", app, name)));
        names
    }

    /// Keys that the map holds.
    pub(crate) fn keys(&self, prefix: &str) -> Vec<String> {
        self.map.keys().filter(|key| key.starts_with(prefix)).cloned().collect()
    }

    /// A claim as the map holds it.
    pub(crate) fn record(&self, key: &str) -> Option<ClaimRecord> {
        self.map.get(key).map(|(body, _)| ClaimRecord::decode(body).unwrap())
    }

    /// Makes this the newest version of a claim's record, whatever its writer.
    pub(crate) fn overwrite(&mut self, key: &str, record: Option<ClaimRecord>, writer: &str) {
        self.write(key, record.map(|r| r.encode()), writer);
    }

    /// The same for a record of any kind.
    pub(crate) fn write(&mut self, key: &str, body: Option<Vec<u8>>, writer: &str) {
        match &body {
            Some(body) => self.map.insert(key.into(), (body.clone(), writer.into())),
            None => self.map.remove(key),
        };
        self.spread(writer, key, body);
    }

    /// What the map says of a claim by its id.
    pub(crate) fn claim(&self, id: &str) -> Option<ClaimRecord> {
        let claims = self.map.iter().filter(|(key, _)| key.starts_with("a/"));
        let mut decoded = claims.filter_map(|(_, (body, _))| ClaimRecord::decode(body).ok());
        decoded.find(|record| record.id == id)
    }

    fn spread(&mut self, writer: &str, key: &str, body: Option<Vec<u8>>) {
        for to in self.up() {
            self.later(50 * MS, &to, record(key, body.clone(), writer));
        }
    }

    fn later(&mut self, after: u64, to: &str, ev: Ev) {
        self.next += 1;
        self.queue.insert((self.now + after, self.next), (to.to_owned(), ev));
    }

    /// An observation of a running pod.
    pub(crate) fn observe(&mut self, node: &str, claim: &str, observed: PodObservation) {
        self.step(node, Input::Pod { claim, observed });
    }

    pub(crate) fn run(&mut self, us: u64) {
        let end = self.now + us;
        loop {
            let stolen = &self.stolen;
            let timer = self.nodes.iter().filter(|(name, n)| n.up && !stolen.contains(*name));
            let late = |name: &str| self.starves(name).map_or(0, |_| 200 * MS);
            let due = |(name, n): (&String, &Node)| {
                Some((n.sched.next_deadline()? + late(name), name.clone()))
            };
            let timer = timer.filter_map(due).min();
            let event = self.queue.keys().next().copied();
            let at = event.map(|e| e.0).into_iter().chain(timer.as_ref().map(|t| t.0)).min();
            let Some(at) = at.filter(|at| *at <= end) else { break };
            if at > self.now {
                self.check();
            }
            self.now = self.now.max(at);
            if let Some(key) = event.filter(|e| e.0 <= at) {
                let (to, ev) = self.queue.remove(&key).unwrap();
                let waits = self.starves(&to).is_some() && matches!(ev, Ev::Said(_));
                if waits && self.waited.insert(key.1) {
                    self.read_us = self.read_us.max(at) + 40 * MS;
                    self.queue.insert((self.read_us, key.1), (to, ev));
                } else if self.nodes[&to].up {
                    self.deliver(&to, &ev);
                }
            } else if let Some((_, name)) = timer {
                self.step(&name, Input::Timer);
            }
        }
        self.check();
        self.now = end;
    }

    /// Until when a node gets hardly any CPU.
    fn starves(&self, name: &str) -> Option<u64> {
        let starved = self.starved.as_ref().filter(|(who, _)| who == name);
        starved.map(|(_, until)| *until).filter(|until| self.now < *until)
    }

    fn deliver(&mut self, to: &str, ev: &Ev) {
        if self.stolen.contains(to) {
            if let Ev::Said(gossip::Event::Unicast { from, payload }) = ev {
                let message = Message::decode(payload).unwrap();
                self.asked.push((from.clone(), to.into(), message));
            }
            return;
        }
        match ev {
            Ev::Said(event) => {
                wiring::gossip_event(&mut Turn { flock: self, node: to }, event.clone());
            }
            Ev::Probed { name } => {
                if !self.nodes[name].up {
                    let event = gossip::Event::Unreachable { name: name.clone() };
                    wiring::gossip_event(&mut Turn { flock: self, node: to }, event);
                }
            }
            Ev::Pod { claim, observed } => {
                if matches!(observed, PodObservation::Gone | PodObservation::Failed { .. }) {
                    self.nodes.get_mut(to).unwrap().pods.remove(claim);
                }
                self.step(to, Input::Pod { claim, observed: observed.clone() });
            }
        }
    }

    /// Checks the invariants that hold at every moment.
    fn check(&mut self) {
        for (name, node) in &self.nodes {
            let sum = |f: fn(&Spec) -> u64| node.pods.values().map(|c| f(&c.spec)).sum::<u64>();
            assert!(sum(Spec::cpu_milli) <= node.record.cpu_milli, "{name} is over its CPU");
            assert!(
                sum(Spec::memory_bytes) <= node.record.memory_bytes,
                "{name} is over its memory"
            );
            for (id, c) in &node.pods {
                let same =
                    |o: &Claim| o.spec.app == c.spec.app && o.spec.namespace == c.spec.namespace;
                let twin = node.pods.iter().any(|(other, o)| other != id && same(o));
                assert!(!(c.spec.place.unique_host && twin), "two of {} on {name}", c.spec.app);
            }
        }
        if let Some((app, lowest)) = self.watch_ready.take() {
            let ready = self.ready(&app);
            self.watch_ready = Some((app, lowest.min(ready)));
        }
    }

    /// Pods of an app by node, those on nodes that are up.
    pub(crate) fn on(&self, app: &str) -> BTreeMap<String, Vec<String>> {
        let mut map: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (name, node) in self.nodes.iter().filter(|(_, n)| n.up) {
            for c in node.pods.values().filter(|c| c.spec.app == app) {
                map.entry(name.clone()).or_default().push(c.pod_name());
            }
        }
        map
    }

    /// Counts per node, sorted.
    pub(crate) fn shape(&self, app: &str) -> Vec<usize> {
        let mut counts: Vec<usize> = self.on(app).values().map(Vec::len).collect();
        counts.sort_unstable();
        counts
    }

    /// Ready claims of an app as its own nodes' records say.
    pub(crate) fn ready(&self, app: &str) -> u32 {
        let mut ready = 0;
        for (name, node) in self.nodes.iter().filter(|(_, n)| n.up) {
            let mine = node.sched.claims().filter(|r| r.node == *name && r.app == app && r.ready);
            ready += mine.count() as u32;
        }
        ready
    }

    /// Every slot 0..n has exactly one pod and each is ready.
    #[track_caller]
    pub(crate) fn whole(&self, app: &str, n: usize) {
        let mut pods: Vec<String> = self.on(app).into_values().flatten().collect();
        pods.sort();
        let mut want: Vec<String> = (0..n).map(|i| format!("{app}.{i}")).collect();
        want.sort();
        assert_eq!(pods, want, "{:?}", self.on(app));
        assert_eq!(self.ready(app), n as u32);
    }

    pub(crate) fn why(&self, app: &str) -> sched::Why {
        self.nodes.values().find(|n| n.up).unwrap().sched.why("default", app)
    }

    pub(crate) fn random(&mut self) -> u64 {
        self.rng.next_u64()
    }
}

/// One node of the flock, as a shell around the wiring.
struct Turn<'a> {
    flock: &'a mut Flock,
    node: &'a str,
}

impl Turn<'_> {
    fn own(&mut self) -> &mut Node {
        self.flock.nodes.get_mut(self.node).unwrap()
    }
}

impl Shell for Turn<'_> {
    fn gossip(&self) -> &Gossip {
        &self.flock.nodes[self.node].gossip
    }

    fn node_record(&self, name: &str) -> Option<std::sync::Arc<sched::NodeRecord>> {
        self.flock.nodes[self.node].sched.record_of(name).cloned()
    }

    fn feed_gossip(&mut self, input: gossip::Input<'_>) {
        match input {
            gossip::Input::Put { key, body, .. } => self.flock.put(self.node, key, body),
            gossip::Input::Delete { key } => {
                self.flock.map.remove(key);
                self.flock.spread(self.node, key, None);
            }
            gossip::Input::Unicast { to, payload, .. } => self.flock.send(self.node, to, payload),
            gossip::Input::Probe { name } => {
                self.flock.later(400 * MS, self.node, Ev::Probed { name: name.into() });
            }
            gossip::Input::Sync { ticket } if !self.flock.failing_disks.contains(self.node) => {
                self.flock.later(5 * MS, self.node, Ev::Said(gossip::Event::Synced { ticket }));
            }
            gossip::Input::Sync { .. } => {}
            input => panic!("schedulers do not say {input:?}"),
        }
    }

    fn feed_sched(&mut self, input: Input<'_>) {
        self.flock.step(self.node, input);
    }

    fn start(&mut self, claim: Claim) {
        self.flock.start(self.node, claim);
    }

    fn stop(&mut self, claim: String, _: u64) {
        let Flock { nodes, stops, now, stop_us, .. } = self.flock;
        let pod = nodes[self.node].pods.get(&claim);
        stops.extend(pod.map(|pod| (*now, self.node.to_owned(), pod.pod_name())));
        let after_us = *stop_us;
        self.flock.later(after_us, self.node, Ev::Pod { claim, observed: PodObservation::Gone });
    }

    fn decided(&mut self, event: Event) {
        if std::env::var_os("FLOCK_TRACE").is_some() {
            println!("{:>9} {} {event:?}", self.flock.now / 1000, self.node);
        }
        self.flock.events.push(event);
    }

    fn now_us(&self) -> u64 {
        self.flock.now
    }

    fn shutdown(&mut self) -> &mut Shutdown {
        &mut self.own().shutdown
    }

    fn pods(&self) -> (usize, usize) {
        let pods = self.flock.nodes[self.node].pods.len();
        (pods, pods)
    }

    // The harness passes specs to the scheduler directly, and has no addresses and no shutdown.
    fn heard(&mut self, _: &gossip::Event) {}
    fn record(&mut self, _: &gossip::Record) {}
    fn app(&mut self, _: &gossip::Record, _: Result<Option<wiring::App>, wiring::AppError>) {}
    fn dropped(&mut self, _: &str) {}
    fn feed_ipam(&mut self, _: ipam::Input<'_>) {}
    fn addresses(&mut self, _: ipam::Output) {}
    fn stop_all(&mut self, _: u64) {}
    fn publish(&mut self) {}
    fn over(&mut self, _: Purpose) {}
}
