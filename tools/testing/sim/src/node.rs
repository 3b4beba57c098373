//! One node on virtual time: a shell around the shipped [`wiring`]. Its IO is a list of
//! [`Effect`]s.

mod availability;
mod images;
pub mod later;
mod thief;
mod version;

use std::collections::VecDeque;
use std::sync::Arc;

use compact::BTreeMap;
use gossip::{Expect, Gossip, Identity, Persist, PersistedState};
use netshim::ipam::{self, Ipam, PodAddr, PodAddresses, Prefix4, Range4};
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;
use records::Key;
use records::chunks;
use sched::record::spec_key;
use sched::{ClaimRecord, NodeRecord, PodObservation, Sched};
use wiring::Shell;
use wiring::availability::Availability;
use wiring::shutdown::{self, Purpose, Shutdown};

use crate::keys;
pub use version::AppVersion;

/// An action that the world performs for a node.
#[derive(Debug)]
pub enum Effect {
    Send {
        to: std::net::SocketAddr,
        bytes: Vec<u8>,
    },
    /// Write to the disk.
    Persist(Persist),
    /// Make the log durable, then call [`Node::log_synced`] with this ticket.
    SyncLog(u64),
    /// With this address.
    Start(Box<sched::Claim>, PodAddr),
    /// The node has this prefix for its pods, also after a restart.
    Prefix(Prefix4),
    /// Another node won its prefix: no pod keeps its address.
    PrefixLost,
    /// The node has finished an orderly shutdown.
    Over(Purpose),
    /// Get an image from another node.
    Fetch(String),
    /// A local image was collected.
    LetGo {
        digest: String,
        /// Whether an image name of the flock points to it.
        named: bool,
    },
    Stop {
        claim: String,
        /// The pod is killed after this time.
        grace_ms: u64,
    },
    /// The scheduler wrote or deleted this key.
    Wrote {
        key: String,
        delete: bool,
    },
    /// Ping the gateway.
    ProbeTiebreaker,
    /// Probe a port of this node.
    ProbePath(String, sched::paths::Port),
    /// For marks and the trace.
    Sched(Box<sched::Event>),
    Member(gossip::Member),
    Gossip(&'static str),
}

/// A node whose seeds have not answered by then claims its prefix on its own, as an agent does.
const ALONE_US: u64 = 5_000_000;

/// A deliberate bug, to show that the checks find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedBug {
    /// It ignores the prefixes of other nodes.
    Addresses,
    /// It overlooks its pods at shutdown.
    Shutdown,
    /// It expects other nodes to keep the copies of each image.
    Images,
    /// It uses a new gossip key as soon as it accepts it.
    Rotation,
    /// It ignores quotas.
    Quota,
    /// It forgets which devices the pods have that outlived its agent.
    Devices,
    /// It creates a named volume without waiting for the grant.
    Grant,
    /// A move leaves out what was written after its first pass.
    LastPass,
    /// A handover does not list the rest of its group.
    MovedWith,
    /// It reports a pod as gone as soon as it has signalled it.
    EarlyGone,
    /// A conversion leaves out the last write.
    Conversion,
    /// A flapping node is let in at once, and each of its deaths holds all starts.
    Damping,
    /// A failed release is rolled back only in the app that fails.
    WayBack,
    /// It goes down without asking the disruption gate.
    Gate,
    /// Its drain moves volumes as if it were being removed.
    Spread,
    /// It does not announce the planned absence of its shutdown.
    Absence,
    /// Its overlay's lease outlasts the detection of a death.
    LongLease,
    /// Its overlay's lease is shorter than its sleeps.
    ShortLease,
    /// It takes the long lease at its exit even if it is cut off.
    Farewell,
    /// Its overlay never exits.
    Exit,
}

/// The pod address range; small enough that nodes collide on prefixes.
fn range(flock_size: usize) -> Range4 {
    let text = if flock_size <= 64 { "10.64.0.0/16" } else { "10.64.0.0/10" };
    Range4::new(text.parse().expect("a prefix")).expect("a range")
}

/// Outputs carried between the cores in one turn; more would be a loop between them.
const TURN_MAX: usize = 200_000;

/// A later build adds a message of a new kind to one of this many messages.
const LATER_EVERY: u64 = 50;

enum Todo {
    /// The scheduler and the flock must be told of a changed [`Availability`].
    Availability,
    Ipam(ipam::Output),
    Gossip(gossip::Output),
    Sched(Box<sched::Output>),
}

/// A pod that outlived its agent.
#[derive(Clone, Debug)]
pub struct Survivor {
    pub claim: String,
    /// As given with its start.
    pub record: ClaimRecord,
    pub addr: PodAddr,
    pub observed: PodObservation,
}

/// The state that a node boots with.
pub struct Boot {
    pub identity: Identity,
    pub gossip: gossip::Config,
    /// What its disk holds.
    pub restored: Option<PersistedState>,
    pub survivors: Vec<Survivor>,
    pub record: NodeRecord,
    /// Its counted devices: names by kind.
    pub devices: BTreeMap<String, Vec<String>>,
    /// Its pod prefix before the restart.
    pub prefix: Option<Prefix4>,
    pub flock_size: usize,
    /// It was draining before the restart.
    pub drain: bool,
    /// Images on its disk, in a run that has any.
    pub images: Option<Vec<String>>,
    /// What is wrong with its code, in tests of the checks.
    pub broken: Option<InjectedBug>,
    /// Seed of its random source.
    pub seed: u64,
}

pub struct Node {
    pub gossip: Gossip,
    pub sched: Sched,
    pub releases: releases::Coordinator,
    /// It has heard from the flock since it started.
    pub(crate) has_joined: bool,
    /// The wall clock at the last step of its gossip.
    pub(crate) wall_ms: u64,
    ipam: Ipam,
    addresses: Option<PodAddresses>,
    /// The address of each pod here, and whether it belongs to this node alone.
    leased: BTreeMap<String, (PodAddr, bool)>,
    /// Its node record, published once it has pod addresses.
    record: NodeRecord,
    library: Option<images::Library>,
    /// The time at which a node without peers claims its prefix.
    alone_us: Option<u64>,
    shutdown: Shutdown,
    pub(crate) availability: Availability,
    broken: Option<InjectedBug>,
    rng: Xoshiro256PlusPlus,
    /// It is stolen and sends false records and messages.
    lies: bool,
    /// It has a later build.
    later: bool,
    /// Messages that its scheduler has sent.
    sent: u64,
    todo: VecDeque<Todo>,
    /// Reused output buffers.
    known: Vec<gossip::Output>,
    decided: Vec<sched::Output>,
}

impl Node {
    /// Starts an agent and restores its cores from the persisted state.
    pub fn boot(boot: Boot, now_us: u64, wall_ms: u64, effects: &mut Vec<Effect>) -> Node {
        let name = boot.identity.name.clone();
        let mut config = gossip::Config {
            trust: keys::trust(&name),
            codec: Some(&records::ClaimCodec),
            limits: gossip::Limits {
                permanent_tombstones: records::limits().permanent_tombstones,
                held_tombstones: records::limits().held_tombstones,
                single_writer: records::limits().single_writer,
                ..boot.gossip.limits
            },
            ..boot.gossip
        };
        let mut sched = sched::Config { bootstrap: false, ..sched::Config::new(&name) };
        if boot.broken == Some(InjectedBug::Damping) {
            (config.timing.damping_us, sched.hold_again_ms) = (0, 0);
        }
        let mut gossip = Gossip::new(config, boot.identity).expect("the world gives valid names");
        if let Some(restored) = boot.restored {
            gossip.restore(now_us, wall_ms, restored);
        }
        let mut node = Node {
            sched: Sched::new(sched, now_us),
            gossip,
            releases: releases::Coordinator::default(),
            ipam: Ipam::new(&name, b"simulated", range(boot.flock_size)),
            addresses: None,
            leased: BTreeMap::new(),
            record: boot.record,
            library: boot.images.map(|images| {
                let mut library = images::Library::default();
                images.iter().for_each(|digest| library.own.insert(digest));
                library
            }),
            alone_us: Some(now_us + ALONE_US),
            shutdown: Shutdown::default(),
            availability: Availability::default(),
            broken: boot.broken,
            rng: Xoshiro256PlusPlus::seed_from_u64(boot.seed),
            has_joined: false,
            wall_ms,
            lies: false,
            later: later::is_later(&name),
            sent: 0,
            todo: VecDeque::new(),
            known: Vec::new(),
            decided: Vec::new(),
        };
        let mut turn = Turn { node: &mut node, now_us, wall_ms, effects };
        if let Some(prefix) = boot.prefix {
            let mut out = Vec::new();
            turn.node.ipam.restore(prefix, &mut out);
            out.into_iter().for_each(|output| wiring::ipam_output(&mut turn, output));
        }
        wiring::introduce(&mut turn, keys::credentials(&name));
        wiring::remember(&mut turn);
        turn.say();
        turn.feed_sched(sched::Input::Devices(boot.devices));
        for mut s in boot.survivors {
            if boot.broken == Some(InjectedBug::Devices) {
                s.record.devices.clear();
                s.record.device_counts.clear();
            }
            if let Some(addresses) = &mut turn.node.addresses {
                addresses.restore(s.addr);
            }
            turn.node.leased.insert(s.claim.clone(), (s.addr, s.record.daemon));
            let input =
                sched::Input::Adopt { claim: &s.claim, record: s.record, observed: s.observed };
            turn.feed_sched(input);
        }
        if boot.drain {
            turn.feed_sched(sched::Input::Drain(true));
        }
        turn.feed_sched(sched::Input::Recovered);
        if node.later {
            let (key, body) = (&*later::key(&name), b"later".to_vec());
            let input = gossip::Input::Put { key, body, expect: Expect::Any };
            node.step_gossip(now_us, wall_ms, input, effects);
        }
        node.step_gossip(now_us, wall_ms, gossip::Input::Timer, effects);
        node.pump(now_us, wall_ms, effects);
        node
    }

    pub fn datagram(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        from: std::net::SocketAddr,
        bytes: &[u8],
        effects: &mut Vec<Effect>,
    ) {
        self.step_gossip(now_us, wall_ms, gossip::Input::Datagram { from, bytes }, effects);
        self.pump(now_us, wall_ms, effects);
    }

    pub fn timer(&mut self, now_us: u64, wall_ms: u64, effects: &mut Vec<Effect>) {
        self.step_gossip(now_us, wall_ms, gossip::Input::Timer, effects);
        self.pump(now_us, wall_ms, effects);
        if self.sched.next_deadline().is_some_and(|at| at <= now_us) {
            self.step_sched(now_us, wall_ms, sched::Input::Timer);
        }
        let mut turn = Turn { node: self, now_us, wall_ms, effects };
        if turn.node.ipam.next_deadline().is_some_and(|at| at <= now_us) {
            turn.feed_ipam(ipam::Input::Timer);
        }
        if turn.node.alone_us.take_if(|at| *at <= now_us).is_some() {
            turn.feed_ipam(ipam::Input::Synced);
        }
        turn.second_copies();
        wiring::advance_releases(&mut turn);
        wiring::watch_shutdown(&mut turn);
        self.pump(now_us, wall_ms, effects);
    }

    /// When [`Node::timer`] is due.
    #[must_use]
    pub fn next_deadline(&self) -> Option<u64> {
        let cores = [self.gossip.next_deadline(), self.sched.next_deadline()];
        let others = [self.ipam.next_deadline(), self.alone_us, self.shutdown.next_deadline()];
        let images = self.library.as_ref().and_then(|library| library.own.next_deadline());
        let releases = self.releases.next_deadline_ms().map(|at_ms| at_ms * 1000);
        cores.into_iter().chain(others).chain([images, releases]).flatten().min()
    }

    /// Reports a pod observation.
    pub fn pod(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        claim: &str,
        observed: PodObservation,
        effects: &mut Vec<Effect>,
    ) {
        if matches!(
            observed,
            PodObservation::Gone | PodObservation::Failed { .. } | PodObservation::Over { .. }
        ) && let (Some((addr, _)), Some(addresses)) =
            (self.leased.remove(claim), &mut self.addresses)
        {
            addresses.release(now_us, addr, claim);
        }
        self.step_sched(now_us, wall_ms, sched::Input::Pod { claim, observed });
        wiring::watch_shutdown(&mut Turn { node: self, now_us, wall_ms, effects });
        self.pump(now_us, wall_ms, effects);
    }

    /// Gives the scheduler an input.
    pub fn feed(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        input: sched::Input<'_>,
        effects: &mut Vec<Effect>,
    ) {
        self.step_sched(now_us, wall_ms, input);
        self.pump(now_us, wall_ms, effects);
    }

    /// The answer to [`Effect::SyncLog`].
    pub fn log_synced(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        ticket: u64,
        effects: &mut Vec<Effect>,
    ) {
        let event = gossip::Event::Synced { ticket };
        wiring::gossip_event(&mut Turn { node: self, now_us, wall_ms, effects }, event);
        self.pump(now_us, wall_ms, effects);
    }

    /// Publishes the node record with the volumes that `volumes` lists.
    pub fn announce(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        volumes: NodeRecord,
        effects: &mut Vec<Effect>,
    ) {
        let NodeRecord { data, epochs, old_copies, moved_to, frozen, replicas, .. } = volumes;
        let rest = std::mem::take(&mut self.record);
        self.record = NodeRecord { data, epochs, old_copies, moved_to, frozen, replicas, ..rest };
        Turn { node: self, now_us, wall_ms, effects }.say();
        self.pump(now_us, wall_ms, effects);
    }

    /// The gateway has answered a ping.
    pub fn tiebreaker_replied(&mut self, now_us: u64, wall_ms: u64, effects: &mut Vec<Effect>) {
        self.step_sched(now_us, wall_ms, sched::Input::TiebreakerReplied);
        self.pump(now_us, wall_ms, effects);
    }

    /// An operator drains this node, or ends that.
    pub fn drain(&mut self, now_us: u64, wall_ms: u64, on: bool, effects: &mut Vec<Effect>) {
        let on = on || self.shutdown.moves_away();
        self.step_sched(now_us, wall_ms, sched::Input::Drain(on));
        self.pump(now_us, wall_ms, effects);
    }

    /// Shuts down the machine or only the agent; [`Effect::Over`] follows.
    pub fn end(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        how: shutdown::Input,
        effects: &mut Vec<Effect>,
    ) {
        wiring::shutdown_step(&mut Turn { node: self, now_us, wall_ms, effects }, how);
        self.pump(now_us, wall_ms, effects);
    }

    /// Whether it is shutting down.
    #[must_use]
    pub fn ends(&self) -> bool {
        !self.shutdown.serves()
    }

    /// Whether its machine is shutting down.
    #[must_use]
    pub fn powers_off(&self) -> bool {
        self.shutdown.moves_away()
    }

    /// An operator forgets a dead node.
    pub fn forget(&mut self, now_us: u64, wall_ms: u64, name: &str, effects: &mut Vec<Effect>) {
        let ended = keys::certify(Key::NodeKey(name), wall_ms, false);
        self.step_gossip(now_us, wall_ms, gossip::Input::PutSigned(ended), effects);
        self.pump(now_us, wall_ms, effects);
    }

    /// Submits a signed record to this node.
    pub fn hand_in(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        record: gossip::Record,
        effects: &mut Vec<Effect>,
    ) {
        self.step_gossip(now_us, wall_ms, gossip::Input::PutSigned(record), effects);
        self.pump(now_us, wall_ms, effects);
    }

    /// Submits a spec as the operator and returns its generation.
    pub fn submit(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        submitted: &AppVersion,
        effects: &mut Vec<Effect>,
    ) -> u64 {
        let key = spec_key(&submitted.namespace, &submitted.app);
        let last = self.gossip.version(&key);
        let rev = last.map_or(0, |last| last.rev + 1).max(wall_ms);
        let prev = last.map_or(0, |last| last.hash);
        let body = (!submitted.deleted).then(|| submitted.encode());
        let (body, chunks) = match body {
            Some(body) if body.len() > gossip::BODY_MAX_BYTES => {
                let (index, chunks) = chunks::split(&key, &body);
                (Some(index), chunks)
            }
            body => (body, Vec::new()),
        };
        let writer: Arc<str> = keys::OPERATOR.into();
        for (key, chunk) in chunks {
            let chunk = Some(chunk.into());
            let record = gossip::Record::new(&key, rev, wall_ms, writer.clone(), 0, chunk);
            self.step_gossip(
                now_us,
                wall_ms,
                gossip::Input::PutSigned(keys::sign(record)),
                effects,
            );
        }
        let body = body.map(Into::into);
        let record = gossip::Record::new(&key, rev, wall_ms, writer, prev, body);
        let input = gossip::Input::PutSigned(keys::sign(record));
        self.step_gossip(now_us, wall_ms, input, effects);
        self.pump(now_us, wall_ms, effects);
        rev
    }

    fn step_gossip(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        input: gossip::Input<'_>,
        effects: &mut Vec<Effect>,
    ) {
        self.wall_ms = wall_ms;
        self.gossip.step(now_us, wall_ms, input, &mut self.rng, &mut self.known);
        for output in self.known.drain(..) {
            match output {
                // Most outputs are datagrams; with an empty queue they are sent at once.
                gossip::Output::Send { to, bytes } if self.todo.is_empty() => {
                    effects.push(Effect::Send { to, bytes });
                }
                output => self.todo.push_back(Todo::Gossip(output)),
            }
        }
    }

    fn step_sched(&mut self, now_us: u64, wall_ms: u64, input: sched::Input<'_>) {
        self.sched.step(now_us, wall_ms, input, &mut self.rng, &mut self.decided);
        self.todo.extend(self.decided.drain(..).map(|output| Todo::Sched(Box::new(output))));
    }

    fn pump(&mut self, now_us: u64, wall_ms: u64, effects: &mut Vec<Effect>) {
        for turn in 0.. {
            assert!(turn < TURN_MAX, "gossip and sched answer each other without end");
            let Some(todo) = self.todo.pop_front() else { break };
            let mut turn = Turn { node: self, now_us, wall_ms, effects };
            match todo {
                Todo::Gossip(gossip::Output::Send { to, bytes }) => {
                    effects.push(Effect::Send { to, bytes });
                }
                Todo::Gossip(gossip::Output::Persist(what)) => effects.push(Effect::Persist(what)),
                Todo::Gossip(gossip::Output::Sync { ticket }) => {
                    effects.push(Effect::SyncLog(ticket));
                }
                Todo::Gossip(gossip::Output::Event(event)) => {
                    wiring::gossip_event(&mut turn, event);
                }
                Todo::Gossip(_) => {}
                Todo::Availability => turn.apply_availability(),
                Todo::Sched(output) => wiring::sched_output(&mut turn, *output),
                Todo::Ipam(output) => wiring::ipam_output(&mut turn, output),
            }
        }
    }
}

/// A node at one moment.
struct Turn<'a> {
    node: &'a mut Node,
    now_us: u64,
    wall_ms: u64,
    effects: &'a mut Vec<Effect>,
}

impl Turn<'_> {
    /// Publishes the node record, but only with pod addresses: no pod could run without.
    fn say(&mut self) {
        let mut record = self.node.record.clone();
        self.node.availability.describe(&mut record);
        record.stays = self.node.shutdown.stays();
        record.reach.neighbours = wiring::routes::neighbours(&self.node.gossip);
        if let Some(library) = &self.node.library {
            library.own.announce(&mut record, false);
        }
        if self.node.addresses.is_none() {
            record.pods = 0;
        }
        self.feed_sched(sched::Input::SelfRecord(record));
    }
}

impl Shell for Turn<'_> {
    fn gossip(&self) -> &Gossip {
        &self.node.gossip
    }

    fn node_record(&self, name: &str) -> Option<std::sync::Arc<sched::NodeRecord>> {
        self.node.sched.record_of(name).cloned()
    }

    fn feed_gossip(&mut self, input: gossip::Input<'_>) {
        let Self { node, now_us, wall_ms, effects } = self;
        let wrote = |key: &str, delete| Effect::Wrote { key: key.to_owned(), delete };
        let input = match input {
            gossip::Input::Put { key, body, expect } => {
                effects.push(wrote(key, false));
                let body = if node.later { later::write(body) } else { body };
                gossip::Input::Put { key, body, expect }
            }
            gossip::Input::Delete { key } => {
                effects.push(wrote(key, true));
                input
            }
            gossip::Input::Unicast { to, .. } => {
                node.sent += 1;
                if node.later && node.sent % LATER_EVERY == 1 {
                    let payload = later::MESSAGE.to_vec();
                    let input = gossip::Input::Unicast { to, payload, relayed: false };
                    node.step_gossip(*now_us, *wall_ms, input, effects);
                }
                input
            }
            input => input,
        };
        node.step_gossip(*now_us, *wall_ms, input, effects);
    }

    fn feed_sched(&mut self, input: sched::Input<'_>) {
        let input = match input {
            sched::Input::Record { key, .. } if self.node.is_lie(key) => return,
            sched::Input::Quota { .. } if self.node.broken == Some(InjectedBug::Quota) => return,
            // A later build knows its own fields.
            sched::Input::Record { key, body, writer }
                if self.node.later && *writer == *self.node.sched.node() =>
            {
                sched::Input::Record { key, body: body.map(later::read), writer }
            }
            input => input,
        };
        self.node.step_sched(self.now_us, self.wall_ms, input);
    }

    fn heard(&mut self, event: &gossip::Event) {
        use gossip::Event;

        self.node.has_joined |= matches!(event, Event::Joined { .. })
            || matches!(event, Event::Member(member) if member.state.is_live());
        self.effects.push(match event {
            Event::Member(member) => Effect::Member(member.clone()),
            Event::Route { .. } => return self.say(),
            Event::Changed(_)
            | Event::Unicast { .. }
            | Event::Dropped { .. }
            | Event::Probed { .. }
            | Event::IndirectAck { .. }
            | Event::Unreachable { .. } => return,
            Event::Forgotten { .. } => Effect::Gossip("forgotten"),
            Event::Flapping { is_new: true, .. } => Effect::Gossip("flapping"),
            Event::DeclaredDead => Effect::Gossip("held dead"),
            Event::Refused(gossip::Error::Quota { .. }) => Effect::Gossip("refused"),
            Event::Joined { .. } => Effect::Gossip("joined"),
            Event::Superseded { .. } => Effect::Gossip("superseded"),
            Event::NameConflict { .. } => Effect::Gossip("name conflict"),
            Event::Quota { .. } => Effect::Gossip("quota"),
            Event::Stalled { .. } => Effect::Gossip("stalled"),
            _ => Effect::Gossip("other"),
        });
    }

    fn record(&mut self, record: &gossip::Record) {
        self.restore_availability(&record.key, record.body.as_deref());
        self.image_record(&record.key, record.body.as_deref());
    }

    fn dropped(&mut self, key: &str) {
        self.image_record(key, None);
    }

    fn app(&mut self, _: &gossip::Record, app: Result<Option<wiring::App>, wiring::AppError>) {
        app.expect("what simulated operators submit is understood");
    }

    fn feed_ipam(&mut self, input: ipam::Input<'_>) {
        if let ipam::Input::Record { key, .. } = input
            && self.node.broken == Some(InjectedBug::Addresses)
            && key != ipam::key(&self.node.gossip.me().name)
        {
            return;
        }
        let mut out = Vec::new();
        self.node.ipam.step(self.now_us, input, &mut out);
        self.node.todo.extend(out.into_iter().map(Todo::Ipam));
    }

    fn addresses(&mut self, output: ipam::Output) {
        match output {
            ipam::Output::Usable(prefix) => {
                let prefix6 = self.node.ipam.prefix6();
                self.node.addresses = Some(PodAddresses::new(prefix, prefix6));
                self.effects.push(Effect::Prefix(prefix));
            }
            ipam::Output::Lost { .. } => {
                self.node.addresses = None;
                self.effects.push(Effect::PrefixLost);
            }
            _ => return,
        }
        self.say();
    }

    fn now_us(&self) -> u64 {
        self.now_us
    }

    fn releases(&mut self) -> Option<(&mut releases::Coordinator, releases::Cores<'_>)> {
        let Node { releases, gossip, sched, .. } = &mut *self.node;
        Some((releases, releases::Cores { gossip, sched }))
    }

    fn shutdown(&mut self) -> &mut Shutdown {
        &mut self.node.shutdown
    }

    fn pods(&self) -> (usize, usize) {
        if self.node.broken == Some(InjectedBug::Shutdown) {
            return (0, 0);
        }
        let movable = self.node.leased.values().filter(|(_, daemon)| !daemon).count();
        (self.node.leased.len(), movable)
    }

    fn stop_all(&mut self, grace_ms: u64) {
        let claims = self.node.leased.keys().cloned();
        self.effects.extend(claims.map(|claim| Effect::Stop { claim, grace_ms }));
    }

    fn probe_path(&mut self, name: &str, port: sched::paths::Port) {
        self.effects.push(Effect::ProbePath(name.to_owned(), port));
    }

    fn publish(&mut self) {
        self.say();
    }

    fn probe_tiebreaker(&mut self) {
        self.effects.push(Effect::ProbeTiebreaker);
    }

    fn over(&mut self, purpose: Purpose) {
        self.effects.push(Effect::Over(purpose));
    }

    fn start(&mut self, claim: sched::Claim) {
        let none = || "this node has no pod addresses yet".to_owned();
        let addresses = self.node.addresses.as_mut().ok_or_else(none);
        let addr = addresses.and_then(|a| a.allocate(self.now_us).map_err(|e| e.to_string()));
        match addr {
            Ok(addr) => {
                self.node.leased.insert(claim.id.clone(), (addr, claim.record.daemon));
                self.effects.push(Effect::Start(Box::new(claim), addr));
            }
            Err(reason) => {
                let observed = PodObservation::Failed { reason, retryable: true };
                self.feed_sched(sched::Input::Pod { claim: &claim.id, observed });
            }
        }
    }

    fn stop(&mut self, claim: String, grace_ms: u64) {
        self.effects.push(Effect::Stop { claim, grace_ms });
    }

    fn decided(&mut self, event: sched::Event) {
        self.effects.push(Effect::Sched(Box::new(event)));
    }
}
