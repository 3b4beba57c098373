//! Nodes with schedulers, volumes and disks, and the network between them.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use sched::spec::{EpochOverride, Spec};
use sched::{Claim, MemberState, NodeRecord, PodObservation, Sched};
use storage::volumes::Owner;
use storage::volumes::mark::model::Model;
use storage::volumes::mark::{self, Mark, Places};
use storage::volumes::slots::{self, Action, Due, Files, Moves, Order, Slots, View};

use super::{InjectedBug, KEEP, Report, carry};

pub(super) const S: u64 = 1_000_000;
const MS: u64 = 1_000;
pub(super) const MINUTE_US: u64 = 60 * S;
pub(super) const HOUR_US: u64 = 60 * MINUTE_US;
const WALL_MS: u64 = 1_800_000_000_000;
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
    Step { boot: u64, step: carry::Step },
    Tick { boot: u64 },
    Boot,
}

pub(super) struct Machine {
    pub(super) disk: Model,
    pub(super) up: bool,
    /// It will not come back.
    pub(super) gone: bool,
    pub(super) boots: u64,
    sched: Sched,
    pub(super) files: Files,
    pub(super) moves: Moves,
    /// Pods here, and whether they are ready.
    pub(super) pods: BTreeMap<String, (Claim, bool)>,
    /// The step that waits for the moving slot's pod to stop.
    pub(super) still: Option<carry::Step>,
    drains: bool,
}

pub(super) struct Flock {
    pub(super) now: u64,
    pub(super) rng: Xoshiro256PlusPlus,
    pub(super) machines: Vec<Machine>,
    pub(super) owner: Owner,
    pub(super) places: Places,
    pub(super) broken: Option<InjectedBug>,
    pub(super) report: Report,
    queue: BTreeMap<(u64, u64), (usize, Ev)>,
    next: u64,
    /// Records, and who wrote them.
    map: BTreeMap<String, (Vec<u8>, String)>,
    generation: u64,
    spec: Option<(Arc<Spec>, bool)>,
    verbose: bool,
}

pub(super) fn name(node: usize) -> String {
    format!("n{node}")
}

/// The view of a node that the volume state machine gets.
pub(super) struct NodeView<'a> {
    sched: &'a Sched,
    pods: &'a BTreeMap<String, (Claim, bool)>,
    live: Vec<String>,
    now_us: u64,
}

impl View for NodeView<'_> {
    fn sched(&self) -> &Sched {
        self.sched
    }

    fn now_us(&self) -> u64 {
        self.now_us
    }

    fn now_ms(&self) -> u64 {
        WALL_MS + self.now_us / 1000
    }

    fn is_live(&self, node: &str) -> bool {
        self.live.iter().any(|live| live == node)
    }

    fn pod(&self, owner: &Owner) -> Option<bool> {
        let mut pods = self.pods.values();
        pods.find(|(claim, _)| Owner::of(&claim.record) == *owner).map(|(_, ready)| *ready)
    }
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
            disk: Model::default(),
            up: false,
            gone: false,
            boots: 0,
            sched: Sched::new(sched::Config::new(&name(node)), 0),
            files: Files::default(),
            moves: Moves::default(),
            pods: BTreeMap::new(),
            still: None,
            drains: false,
        };
        let mut flock = Self {
            now: S,
            rng: Xoshiro256PlusPlus::seed_from_u64(seed),
            machines: (0..NODES).map(machine).collect(),
            places: owner.places(Path::new("/state")),
            owner,
            broken,
            report: Report::default(),
            queue: BTreeMap::new(),
            next: 0,
            map: BTreeMap::new(),
            generation: 0,
            spec: None,
            verbose,
        };
        (0..NODES).for_each(|node| flock.boot(node));
        flock
    }

    pub(super) fn now_ms(&self) -> u64 {
        WALL_MS + self.now / 1000
    }

    pub(super) fn violate(&mut self, text: String) {
        self.log(|| format!("violation: {text}"));
        self.report.violations.push(format!("at {} s: {text}", self.now / S));
    }

    pub(super) fn log(&self, text: impl FnOnce() -> String) {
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
        let written = self.rng.random_range(0..=WRITTEN_MAX);
        let (own, now, now_ms) = (name(node), self.now, self.now_ms());
        let machine = &mut self.machines[node];
        machine.disk = machine.disk.reboot(written, None);
        machine.boots += 1;
        machine.up = true;
        mark::settle(&machine.disk, &self.places, now_ms).expect("the disk has power");
        let home = mark::read(&machine.disk, &self.places.home()).expect("marks are whole");
        machine.files = slots::found(home.map(|mark| (self.owner.clone(), mark)));
        machine.moves = Moves::default();
        machine.sched = Sched::new(sched::Config::new(&own), now);
        let boot = machine.boots;
        self.log(|| format!("{own} boots"));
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
        self.log(|| format!("{} loses power", name(node)));
        let machine = &mut self.machines[node];
        machine.up = false;
        machine.pods.clear();
        machine.still = None;
        self.report.power_cuts += 1;
        for other in 0..self.machines.len() {
            self.later(2 * S, other, Ev::Member { of: node });
        }
        let after = self.rng.random_range(300 * MS..15 * S);
        self.later(after, node, Ev::Boot);
    }

    /// Whether a node still has power after its disk operations.
    pub(super) fn has_power(&mut self, node: usize) -> bool {
        if self.machines[node].up && self.machines[node].disk.dead() {
            self.power_cut(node);
        }
        self.machines[node].up
    }

    pub(super) fn decide<R>(
        &mut self,
        node: usize,
        act: impl FnOnce(&mut Slots<'_>, &NodeView<'_>) -> R,
    ) -> R {
        let machines = self.machines.iter().enumerate();
        let live = machines.filter(|(_, machine)| machine.up).map(|(node, _)| name(node)).collect();
        let Machine { files, moves, sched, pods, .. } = &mut self.machines[node];
        let mut slots = Slots { name: &name(node), files, moves };
        act(&mut slots, &NodeView { sched, pods, live, now_us: self.now })
    }

    /// Publishes a node's record.
    pub(super) fn publish(&mut self, node: usize) {
        let files = &self.machines[node].files;
        let (old_copies, moved_to) = slots::old_copies(files);
        let record = NodeRecord {
            boot: self.machines[node].boots,
            cpu_milli: 4_000,
            memory_bytes: 4 << 30,
            pods: 64,
            features: sched::spec::built_in_features().into(),
            availability: if self.machines[node].drains { sched::record::DRAIN } else { "" }.into(),
            data: files.keys().copied().collect(),
            epochs: files.values().map(|held| held.epoch).collect(),
            old_copies,
            moved_to,
            ..NodeRecord::default()
        };
        self.step(node, sched::Input::SelfRecord(record));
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
        self.log(|| format!("{} drains: {on}", name(node)));
        self.machines[node].drains = on;
        if self.machines[node].up {
            self.step(node, sched::Input::Drain(on));
            self.publish(node);
        }
    }

    /// An operator, or a drain, wants the files elsewhere.
    pub(super) fn order_move(&mut self, node: usize) {
        let owner = self.owner.clone();
        match self.decide(node, |slots, seen| slots.order_move(&owner, None, seen)) {
            Ok(to) => self.order(node, Order { owner, what: Action::Move { to } }),
            Err(reason) => {
                self.log(|| format!("no move: {reason}"));
                self.decide(node, |slots, seen| {
                    slots.defer_move(&owner, reason.to_string(), seen.now_us)
                });
            }
        }
    }

    fn order(&mut self, node: usize, order: Order) {
        self.log(|| format!("{}: {:?}", name(node), order.what));
        let boot = self.machines[node].boots;
        self.later(10 * MS, node, Ev::Step { boot, step: carry::Step::Begin(order.what) });
    }

    fn tick(&mut self, node: usize) {
        let drains = self.machines[node].drains;
        let owner = self.owner.clone();
        for due in self.decide(node, |slots, seen| slots.tick(drains, seen)) {
            match due {
                Due::Order(order) => self.order(node, order),
                Due::Move(_) => self.order_move(node),
                Due::Copy(_, copy) => {
                    let ordered = self.decide(node, |slots, _| slots.order_copy(&owner, &copy.to));
                    match ordered {
                        Ok(()) => self
                            .order(node, Order { owner: owner.clone(), what: Action::Copy(copy) }),
                        Err(reason) => {
                            self.violate(format!("a copy is due that cannot be: {reason}"))
                        }
                    }
                }
                Due::NoCopyTarget { error, .. } => self.log(|| format!("no copy: {error}")),
            }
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
                sched::Output::ProbeTiebreaker => {}
                sched::Output::Event(event) => self.log(|| format!("{own}: {event:?}")),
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
        let boot = self.machines[node].boots;
        self.later(after_us, node, Ev::Pod { boot, claim, observed });
    }

    /// A pod starts; its program makes a database where there is none.
    fn start(&mut self, node: usize, claim: Claim) {
        let id = claim.id.clone();
        let epoch = match self.decide(node, |slots, _| slots.files_for(&claim)) {
            Ok(epoch) => epoch,
            Err(reason) => {
                let observed =
                    PodObservation::Failed { reason: reason.to_string(), retryable: true };
                return self.tell_pod(MS, node, id, observed);
            }
        };
        self.publish(node);
        let disk = &self.machines[node].disk;
        let new = Mark { epoch, ..Mark::default() };
        let begun = mark::begin(disk, &self.places, new, self.now_ms());
        let database = self.places.home().join("data/db");
        if let Ok(None) = begun
            && carry::text(disk, &database).is_none()
        {
            // A write fails without power; that is detected below.
            let _ = carry::write(disk, &database, "EMPTY");
        }
        if !self.has_power(node) {
            return;
        }
        if let Ok(Some(to)) = begun {
            let reason = slots::SlotError::moved(&self.owner, &to).to_string();
            return self.tell_pod(MS, node, id, PodObservation::Failed { reason, retryable: true });
        }
        let writers = self.machines.iter().filter(|machine| !machine.pods.is_empty()).count();
        if writers > 0 {
            self.violate(format!("{} starts it while it runs elsewhere", name(node)));
        }
        self.machines[node].pods.insert(id.clone(), (claim, false));
        let observed = PodObservation::Running { ip: "100.64.0.9".into(), ready: true };
        self.tell_pod(100 * MS, node, id, observed);
    }

    /// Its program writes, and syncs what it has written.
    pub(super) fn write_database(&mut self, text: &str) {
        let Some(node) = self.home(MINUTE_US) else { return };
        let path = self.places.home().join("data/db");
        carry::write(&self.machines[node].disk, &path, text).expect("the disk has power");
    }

    pub(super) fn read(&self, node: usize, path: &str) -> Option<String> {
        carry::text(&self.machines[node].disk, &self.places.home().join(path))
    }

    /// The node on which the slot is ready, once it is.
    pub(super) fn home(&mut self, within_us: u64) -> Option<usize> {
        let end = self.now + within_us;
        loop {
            let ready = |machine: &Machine| machine.pods.values().any(|(_, ready)| *ready);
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
        let boots = self.machines[node].boots;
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
            Ev::Step { boot, step } if boot == boots => self.carry(node, step),
            Ev::Tick { boot } if boot == boots => {
                self.tick(node);
                self.later(S, node, Ev::Tick { boot });
            }
            _ => {}
        }
    }

    fn pod(&mut self, node: usize, claim: &str, observed: PodObservation) {
        match &observed {
            PodObservation::Running { ready, .. } => {
                match self.machines[node].pods.get_mut(claim) {
                    Some(pod) => pod.1 = *ready,
                    None => return,
                }
            }
            _ => {
                if let Some((claim, _)) = self.machines[node].pods.remove(claim)
                    && let Some(order) = self
                        .decide(node, |slots, seen| slots.ended_as_duplicate(&claim.record, seen))
                {
                    self.publish(node);
                    self.order(node, order);
                }
            }
        }
        if observed == PodObservation::Gone && self.machines[node].moves.pod_ended(claim).is_some()
        {
            // A moving slot is released only once its files have arrived.
            if let Some(step) = self.machines[node].still.take() {
                let boot = self.machines[node].boots;
                self.later(MS, node, Ev::Step { boot, step });
            }
            return;
        }
        self.step(node, sched::Input::Pod { claim, observed });
    }
}
