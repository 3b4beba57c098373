//! Nodes with schedulers, volumes and disks, and the network between them.

use std::rc::Rc;
use std::sync::Arc;

use compact::BTreeMap;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use sched::spec::{EpochOverride, Spec};
use sched::{Claim, MemberState, Owner, PodObservation, Sched};
use sim::volumes::mover::{self, Flock as _};
use sim::volumes::tasks::{self, Executor, Task};
use sim::volumes::{self, AgentPod, Store, name};
use storage::volumes::mark::{self, Mark, Places};
use storage::volumes::slots;

use super::{InjectedBug, KEEP, Report};

pub(super) const S: u64 = 1_000_000;
const MS: u64 = 1_000;
pub(super) const MINUTE_US: u64 = 60 * S;
pub(super) const HOUR_US: u64 = 60 * MINUTE_US;
pub(super) const WALL_MS: u64 = 1_800_000_000_000;
const NODES: usize = 4;
/// Operations that a journal has written back beyond the last sync, at most.
const WRITTEN_MAX: usize = 6;

/// A scheduled event.
pub(super) enum Ev {
    Record { key: String, body: Option<Vec<u8>>, writer: String },
    Message { from: String, bytes: Vec<u8> },
    Member { of: usize },
    Probed { of: usize },
    Pod { boot: u64, claim: String, observed: PodObservation },
    Task(Task),
    Tick { boot: u64 },
    Boot,
}

pub(super) struct Machine {
    pub(super) store: Store,
    pub(super) up: bool,
    /// It will not come back.
    pub(super) gone: bool,
    pub(super) sched: Sched,
    pub(super) drains: bool,
}

pub(super) struct Flock {
    pub(super) now: u64,
    pub(super) rng: Xoshiro256PlusPlus,
    pub(super) machines: Vec<Machine>,
    pub(super) owner: Owner,
    pub(super) places: Places,
    pub(super) broken: Option<InjectedBug>,
    pub(super) report: Report,
    pub(super) executor: Option<Rc<Executor<Self>>>,
    queue: BTreeMap<(u64, u64), (usize, Ev)>,
    next: u64,
    /// Records, and who wrote them.
    map: BTreeMap<String, (Vec<u8>, String)>,
    generation: u64,
    spec: Option<(Arc<Spec>, bool)>,
    verbose: bool,
}

fn spec() -> Spec {
    let text = format!(
        "app = \"db\"\n[[volume]]\nname = \"data\"\nkind = \"local\"\nsize = \"1Gi\"\n\
         [[volume]]\nname = \"dump\"\nkind = \"local\"\nsize = \"1Gi\"\n\
         copy = {{ every = \"1h\", run = [\"dump\"], keep = {KEEP} }}\n\
         [[container]]\nname = \"main\"\nimage = \"db:1\"\n\
         mounts = [{{ volume = \"data\", path = \"/data\" }}, {{ volume = \"dump\", path = \"/dump\" }}]\n"
    );
    Spec::parse(&text, "db.toml").expect("the simulator's own spec is right")
}

impl Flock {
    pub(super) fn new(seed: u64, broken: Option<InjectedBug>, verbose: bool) -> Self {
        let owner = Owner { namespace: "default".into(), app: "db".into(), slot: 0 };
        let machine = |node: usize| Machine {
            store: Store::default(),
            up: false,
            gone: false,
            sched: Sched::new(sched::Config::new(&name(node)), 0),
            drains: false,
        };
        let mut flock = Self {
            now: S,
            rng: Xoshiro256PlusPlus::seed_from_u64(seed),
            machines: (0..NODES).map(machine).collect(),
            places: volumes::places(&owner),
            owner,
            broken,
            report: Report::default(),
            queue: BTreeMap::new(),
            executor: None,
            next: 0,
            map: BTreeMap::new(),
            generation: 0,
            spec: None,
            verbose,
        };
        (0..NODES).for_each(|node| flock.boot(node));
        flock
    }

    pub(super) fn violate(&mut self, text: String) {
        self.trace(|| format!("violation: {text}"));
        self.report.violations.push(format!("at {} s: {text}", self.now / S));
    }

    pub(super) fn trace(&self, text: impl FnOnce() -> String) {
        if self.verbose {
            println!("{:>9} {}", self.now / 1000, text());
        }
    }

    pub(super) fn later(&mut self, after_us: u64, node: usize, ev: Ev) {
        self.next += 1;
        self.queue.insert((self.now + after_us, self.next), (node, ev));
    }

    fn boot(&mut self, node: usize) {
        if self.machines[node].up || self.machines[node].gone {
            return;
        }
        let (own, now, now_ms) = (name(node), self.now, self.now_ms());
        let machine = &mut self.machines[node];
        machine.up = true;
        machine.store.recover(std::slice::from_ref(&self.owner), now_ms);
        machine.sched = Sched::new(sched::Config::new(&own), now);
        let boot = machine.store.life;
        self.trace(|| format!("{own} boots"));
        self.publish(node);
        self.step(node, sched::Input::Recovered);
        for other in (0..self.machines.len()).filter(|other| *other != node) {
            self.later(0, node, Ev::Member { of: other });
            self.later(0, other, Ev::Member { of: node });
        }
        for (key, (body, writer)) in self.map.clone() {
            self.later(30 * MS, node, Ev::Record { key, body: Some(body), writer });
        }
        self.tell_spec(node);
        self.later(S, node, Ev::Tick { boot });
    }

    /// The power of a node goes, or has gone in the middle of a file operation.
    pub(super) fn power_cut(&mut self, node: usize) {
        self.trace(|| format!("{} loses power", name(node)));
        let machine = &mut self.machines[node];
        machine.up = false;
        machine.store.power_cut(self.rng.random_range(0..=WRITTEN_MAX));
        self.report.power_cuts += 1;
        for other in 0..self.machines.len() {
            self.later(2 * S, other, Ev::Member { of: node });
        }
        let after = self.rng.random_range(300 * MS..15 * S);
        self.later(after, node, Ev::Boot);
    }

    /// An operator signs the app, and which files count.
    pub(super) fn submit(&mut self, stopped: bool, chosen: Option<(u64, String)>) {
        let mut spec = self.spec.take().map_or_else(spec, |(spec, _)| (*spec).clone());
        if let Some((epoch, node)) = chosen {
            spec.files.insert(0, EpochOverride { epoch, node });
        }
        self.spec = Some((Arc::new(spec), stopped));
        self.generation += 1;
        for node in 0..self.machines.len() {
            if self.machines[node].up {
                self.tell_spec(node);
            }
        }
    }

    fn tell_spec(&mut self, node: usize) {
        let Some((spec, stopped)) = self.spec.clone() else { return };
        let (generation, spec, fallback) = (self.generation, Some(spec), None);
        let (namespace, app) = ("default", "db");
        self.step(node, sched::Input::Spec { namespace, app, generation, spec, fallback, stopped });
    }

    pub(super) fn drain(&mut self, node: usize, on: bool) {
        self.trace(|| format!("{} drains: {on}", name(node)));
        self.machines[node].drains = on;
        if self.machines[node].up {
            self.step(node, sched::Input::Drain(on));
            self.publish(node);
        }
    }

    pub(super) fn step(&mut self, node: usize, input: sched::Input<'_>) {
        let (now, now_ms, own) = (self.now, self.now_ms(), name(node));
        let mut out = Vec::new();
        self.machines[node].sched.step(now, now_ms, input, &mut self.rng, &mut out);
        for output in out {
            match output {
                sched::Output::Put { key, body } => {
                    self.map.insert(key.clone(), (body.clone(), own.clone()));
                    self.spread(&own, &key, Some(&body));
                }
                sched::Output::Delete { key } => {
                    self.map.remove(&key);
                    self.spread(&own, &key, None);
                }
                sched::Output::Send { to, bytes } => {
                    let to = (0..self.machines.len()).find(|node| name(*node) == to);
                    if let Some(to) = to {
                        self.later(MS, to, Ev::Message { from: own.clone(), bytes });
                    }
                }
                sched::Output::Probe { name: of } => {
                    let of = (0..self.machines.len()).find(|node| name(*node) == of);
                    if let Some(of) = of {
                        self.later(400 * MS, node, Ev::Probed { of });
                    }
                }
                sched::Output::Start(claim) => self.start(node, claim),
                sched::Output::Stop { claim, .. } => {
                    self.tell_pod(50 * MS, node, claim, PodObservation::Gone);
                }
                // No named volume is created here.
                sched::Output::ProbeTiebreaker
                | sched::Output::ProbePath { .. }
                | sched::Output::SyncLog { .. } => {}
                sched::Output::Event(event) => self.trace(|| format!("{own}: {event:?}")),
            }
        }
    }

    fn spread(&mut self, writer: &str, key: &str, body: Option<&[u8]>) {
        for to in 0..self.machines.len() {
            let (key, body) = (key.to_owned(), body.map(<[u8]>::to_vec));
            self.later(50 * MS, to, Ev::Record { key, body, writer: writer.to_owned() });
        }
    }

    fn tell_pod(&mut self, after_us: u64, node: usize, claim: String, observed: PodObservation) {
        let boot = self.machines[node].store.life;
        self.later(after_us, node, Ev::Pod { boot, claim, observed });
    }

    /// A pod starts; its program makes a database where there is none.
    fn start(&mut self, node: usize, claim: Claim) {
        let id = claim.id.clone();
        let Ok(epoch) = self.decide(node, |slots, seen| slots.files_for(&claim, seen)) else {
            return;
        };
        let epoch = match epoch {
            Ok(epoch) => epoch,
            Err(reason) => {
                let observed =
                    PodObservation::Failed { reason: reason.to_string(), retryable: true };
                return self.tell_pod(MS, node, id, observed);
            }
        };
        self.publish(node);
        let disk = &self.machines[node].store.disk;
        let new = Mark { epoch, ..Mark::default() };
        let begun = mark::begin(disk, &self.places, new, self.now_ms());
        let database = self.places.home().join("data/db");
        if let Ok(None) = begun
            && volumes::text(disk, &database).is_none()
        {
            // A write fails without power; that is detected below.
            let _ = volumes::write(disk, &database, "EMPTY");
        }
        if !self.has_power(node) {
            return;
        }
        if let Ok(Some(to)) = begun {
            let reason = slots::SlotError::moved(&self.owner, &to).to_string();
            return self.tell_pod(MS, node, id, PodObservation::Failed { reason, retryable: true });
        }
        let writers = self.machines.iter().filter(|machine| !machine.store.pods.is_empty()).count();
        if writers > 0 {
            self.violate(format!("{} starts it while it runs elsewhere", name(node)));
        }
        let pod = AgentPod { record: claim.record, is_ready: false };
        self.store_mut(node).pods.insert(id.clone(), pod);
        let observed = PodObservation::Running { ip: "100.64.0.9".into(), ready: true };
        self.tell_pod(100 * MS, node, id, observed);
    }

    /// Its program writes, and syncs what it has written.
    pub(super) fn write_database(&mut self, text: &str) {
        let Some(node) = self.home(MINUTE_US) else { return };
        let path = self.places.home().join("data/db");
        volumes::write(&self.machines[node].store.disk, &path, text).expect("the disk has power");
    }

    pub(super) fn read(&self, node: usize, path: &str) -> Option<String> {
        volumes::text(&self.machines[node].store.disk, &self.places.home().join(path))
    }

    /// The node on which the slot is ready, once it is.
    pub(super) fn home(&mut self, within_us: u64) -> Option<usize> {
        let end = self.now + within_us;
        loop {
            let ready = |machine: &Machine| machine.store.pods.values().any(|pod| pod.is_ready);
            let home = self.machines.iter().position(ready);
            if home.is_some() || self.now >= end {
                return home;
            }
            self.run(S);
        }
    }

    /// Skips time without stepping the schedulers, then runs what is due.
    pub(super) fn idle(&mut self, us: u64) {
        self.now += us;
        self.run(20 * S);
    }

    pub(super) fn run(&mut self, us: u64) {
        let end = self.now + us;
        loop {
            let up = self.machines.iter().enumerate().filter(|(_, machine)| machine.up);
            let timer = up.filter_map(|(node, m)| Some((m.sched.next_deadline()?, node))).min();
            let event = self.queue.first_key_value().map(|((at, _), _)| *at);
            let at = event.into_iter().chain(timer.map(|(at, _)| at)).min();
            let Some(at) = at.filter(|at| *at <= end) else { break };
            self.now = self.now.max(at);
            if event == Some(at) {
                if let Some((_, (node, ev))) = self.queue.pop_first() {
                    self.handle(node, ev);
                }
            } else if let Some((_, node)) = timer {
                self.step(node, sched::Input::Timer);
            }
        }
        self.now = end;
    }

    fn handle(&mut self, node: usize, ev: Ev) {
        let boots = self.machines[node].store.life;
        if let Ev::Task(task) = ev {
            return tasks::poll(self, task);
        }
        if let Ev::Boot = ev {
            return self.boot(node);
        }
        if !self.machines[node].up {
            return;
        }
        match ev {
            Ev::Record { key, body, writer } => {
                let (key, body, writer) = (&*key, body.as_deref(), &*writer);
                self.step(node, sched::Input::Record { key, body, writer });
            }
            Ev::Message { from, bytes } => {
                self.step(node, sched::Input::Message { from: &from, bytes: &bytes });
            }
            Ev::Member { of } if of != node => {
                let up = self.machines[of].up;
                let state = if up { MemberState::Alive } else { MemberState::Dead };
                self.step(node, sched::Input::Member { name: &name(of), state });
            }
            Ev::Probed { of } if !self.machines[of].up => {
                self.step(node, sched::Input::Unreachable { name: &name(of) });
            }
            Ev::Pod { boot, claim, observed } if boot == boots => self.pod(node, &claim, observed),
            Ev::Tick { boot } if boot == boots => {
                let drains = self.machines[node].drains;
                if let Err(error) = mover::tick(self, node, drains) {
                    self.violate(format!("a copy is due that cannot be: {error}"));
                }
                self.later(S, node, Ev::Tick { boot });
            }
            _ => {}
        }
    }

    fn pod(&mut self, node: usize, claim: &str, observed: PodObservation) {
        if let PodObservation::Running { ready, .. } = &observed {
            let Some(pod) = self.store_mut(node).pods.get_mut(claim) else { return };
            pod.is_ready = *ready;
        } else if mover::pod_ended(self, node, claim) {
            return;
        }
        self.step(node, sched::Input::Pod { claim, observed });
    }
}
