//! One node: the cores side by side, and the order in which one's outputs become another's inputs.
//!
//! ```text
//!  datagrams ─▶ gossip ─▶ records, members, messages ─▶ sched ─▶ claims ─▶ pods ─▶ jobs ─▶ worker
//!                 ▲            │                          │                  ▲               │
//!                 └── puts ◀───┴──── ipam ◀───────────────┘                  └── observed ◀──┘
//! ```
//!
//! Everything here runs on the core thread and nothing here blocks; what may block is a [`Job`] for the worker or an
//! [`Order`] for the fetcher. Decisions are the cores'; this module carries.

mod addresses;
mod carry;
pub(crate) mod command;
mod exit_messages;
mod images;
mod invites;
mod keys;
mod layers;
mod machine;
mod memory;
pub(crate) mod metrics;
mod moves;
mod names;
mod network;
mod open_gossip;
mod pages;
mod peers;
mod pods;
mod policy;
mod ports;
mod records;
mod registries;
mod sessions;
mod shims;
mod submit;
#[cfg(test)]
mod tests;
mod turn;
mod values;
mod views;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use ::pods::Pods;
use ::pods::peers::PeerFiles;
use ::pods::plan::PodCheckpoint;
use ::pods::worker::{Job, JobResult};
use ::records::{Key, NodeLabels, Submission};
use containers::cgroup::{Cgroups, NodeCgroup};
use crossbeam_channel::Sender;
use fetch::{FetchResult, Order};
use gossip::driver::Driver;
use identity::Credentials;
use imagefs::{ImageRecord, Store};
use netshim::Overlay;
use netshim::ipam::{Ipam, PodAddresses};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use sched::spec::defaults;
use sched::{NodeRecord, Sched};
use setup::config::NodeConfig;
use setup::host::{self, Clock};
use storage::disk::Layer;
use storage::journal::Journal;
use tokio::sync::oneshot;

pub(crate) use pages::Page;
pub use sessions::{AttachSession, ExecNews, ExecRequest, ExecSession};

use crate::events::{About, Events};

/// Steps of the cores that may follow from one call; more wait for the next turn.
const STEPS_MAX: usize = 10_000;
/// A stall of the core thread that is told of, in microseconds.
const STALL_TOLD_US: u64 = 2_000_000;

/// What a core said, waiting to be carried to the next.
#[expect(
    clippy::large_enum_variant,
    reason = "a few live for one turn: a box each would cost more"
)]
pub(crate) enum Todo {
    Gossip(gossip::Event),
    Sched(sched::Output),
    Pods(::pods::Action),
    Ipam(netshim::ipam::Output),
}

/// An app as an operator submitted it.
pub(crate) struct Stored {
    pub(crate) submission: Submission,
    pub(crate) operator: String,
    /// The revision of its record: what the scheduler calls its generation.
    pub(crate) rev: u64,
    /// The manifest digest of each image reference.
    pub(crate) images: BTreeMap<String, String>,
    /// The digests of all images that pods of the app may need, those of the revision before it too.
    pub(crate) needs: BTreeSet<String>,
}

/// Channels to the threads that may block.
pub struct Channels {
    pub jobs: Sender<Job>,
    pub orders: Sender<Order>,
    /// To who measures what containers write.
    pub layers: Sender<Vec<Layer>>,
    /// To who moves files of volumes.
    pub moves: Sender<crate::moves::Order>,
    /// To who writes down what happened to apps.
    pub journal: Journal,
}

pub struct Node {
    pub(crate) config: NodeConfig,
    pub(crate) credentials: Credentials,
    pub(crate) clock: Clock,
    rng: StdRng,
    pub(crate) driver: Driver,
    pub(crate) sched: Sched,
    pub(crate) pods: Pods,
    pub(crate) store: Arc<Store>,
    ipam: Ipam,
    addresses: Option<PodAddresses>,
    /// Whether the data thread has `mesh0`.
    host_attached: bool,
    overlay: Arc<Overlay>,
    pub(crate) cgroup: Option<NodeCgroup>,
    grants: Arc<containers::grants::Grants>,
    /// How containers' layers are bounded, in words.
    layering: String,
    features: sched::spec::Features,
    channels: Channels,
    registry: mio::Registry,
    local: BTreeMap<String, pods::Local>,
    tokens: BTreeMap<usize, String>,
    /// Shims that have closed their socket and are not quite dead: a child is a zombie until it is collected.
    ending: Vec<containers::shim::Shim>,
    next_token: usize,
    pub(crate) nodes: BTreeMap<String, NodeRecord>,
    pub(crate) specs: BTreeMap<(String, String), Stored>,
    pub(crate) images: BTreeMap<String, ImageRecord>,
    collector: images::Collector,
    copies: wiring::images::Images,
    looks: layers::Looks,
    memory: memory::Looks,
    pub(crate) events: Events,
    pub(crate) conditions: BTreeSet<String>,
    pub(crate) joined: bool,
    /// When a node whose seeds do not answer begins on its own.
    alone_us: Option<u64>,
    pub(crate) machine: machine::Machine,
    todo: VecDeque<Todo>,
    peers: PeerFiles,
    names: names::Names,
    overlay_dirty: bool,
    published: Option<NodeRecord>,
    /// What this node says of itself may have changed since.
    unpublished: bool,
    longest_turn_us: u64,
    /// [`Sched::changes`], for who watches.
    changes: tokio::sync::watch::Sender<u64>,
    /// Who waits until a key's newest version is on disk.
    durable: BTreeMap<String, Vec<oneshot::Sender<()>>>,
    /// The slots whose files are on this node's disk, as the scheduler names them.
    files: BTreeMap<u64, moves::LocalVolume>,
    moves: moves::Moves,
    /// The flock's gossip keys.
    keys: identity::rotation::Ring,
    /// The public keys of nodes and operators, and what follows from them.
    pub(crate) trust: Arc<::records::Keyring>,
}

/// What a node is made from, besides its configuration.
pub struct Parts {
    pub credentials: Credentials,
    /// Whom it believes, shared with the other threads.
    pub trust: Arc<::records::Keyring>,
    pub store: Arc<Store>,
    /// Where its cgroups are; none where the machine has none.
    pub cgroup: Option<NodeCgroup>,
    /// Channels to the other threads.
    pub channels: Channels,
    pub registry: mio::Registry,
    /// Pods of an earlier agent whose shims live.
    pub adopted: Vec<pods::SurvivingPod>,
    /// Directories of pods whose shims are gone: claim ids.
    pub remains: Vec<String>,
    /// What the machine lacks.
    pub conditions: Vec<String>,
    /// What the machine is, and what PID 1 says.
    pub machine: Machine,
    /// What the node's owner lets pods have.
    pub granted: ::pods::grants::HostGrants,
    /// How containers' layers are bounded, in words.
    pub layering: String,
}

pub use machine::{Exit, Machine};
pub(crate) use moves::{Begun, Copying};
pub use pods::{SurvivingPod, find_pods};

/// Begins a condition that ends with [`gossip::Event::LogRestored`].
const LOG_FAILED: &str = "gossip log:";

/// Answers who asked, who may have gone away meanwhile.
fn reply<T>(to: oneshot::Sender<T>, value: T) {
    let _ = to.send(value);
}

/// What the machine's cgroups lack, for the node's conditions.
pub fn cgroup_conditions(cgroups: Option<&Cgroups>) -> Vec<String> {
    match cgroups {
        None => vec!["no cgroup v2: pods run without limits, and are stopped by signals".into()],
        Some(cgroups) => {
            let missing = cgroups.missing();
            if missing.is_empty() {
                return Vec::new();
            }
            vec![format!(
                "cgroup v2 at {} lacks {}: these limits are not enforced",
                cgroups.root.display(),
                missing.join(", ")
            )]
        }
    }
}

impl Node {
    /// Opens the log, binds the sockets, takes over what an earlier agent left. Nothing is sent yet.
    pub fn open(config: NodeConfig, parts: Parts, gossip: mio::Token) -> anyhow::Result<Self> {
        use anyhow::Context as _;

        let clock = Clock::start();
        let now_us = clock.now_us();
        let mut rng = StdRng::try_from_rng(&mut rand::rngs::SysRng)
            .context("the kernel gave no random bytes")?;
        let keys = keys::open(&config, &parts.credentials)?;
        let mut machine = parts.machine;
        let trust = parts.trust;
        let mut driver = open_gossip::open(&config, &keys, trust.clone(), &mut machine, now_us)?;
        driver.register(&parts.registry, gossip)?;
        let ipam = Ipam::new(
            &config.name,
            &parts.credentials.info.id_bytes()?,
            parts.credentials.info.pods()?,
        );
        let overlay = if machine.in_maintenance() {
            network::open_idle(&parts.credentials, &ipam, &mut rng)?
        } else {
            network::open(&config, &parts.credentials, &ipam)?
        };
        let mut features = parts.granted.features;
        let class = config.capacity.disk_class.clone().map(sched::spec::Demand::DiskClass);
        features.extend(class.map(|class| (class.feature(), 1)));
        let sched = Sched::new(
            // A node that was told of others starts nothing until it has met one.
            sched::Config { bootstrap: config.join.is_empty(), ..sched::Config::new(&config.name) },
            now_us,
        );
        let mut node = Self {
            alone_us: None,
            sched,
            ipam,
            overlay: Arc::new(overlay),
            driver,
            clock,
            rng,
            store: parts.store,
            cgroup: parts.cgroup,
            events: Events::after(parts.channels.journal.clone()),
            channels: parts.channels,
            registry: parts.registry,
            credentials: parts.credentials,
            conditions: parts.conditions.into_iter().chain(parts.granted.conditions).collect(),
            layering: parts.layering,
            grants: Arc::new(parts.granted.grants),
            features,
            pods: Pods::new(),
            addresses: None,
            host_attached: false,
            local: BTreeMap::new(),
            tokens: BTreeMap::new(),
            ending: Vec::new(),
            next_token: pods::FIRST_SHIM_TOKEN,
            nodes: BTreeMap::new(),
            specs: BTreeMap::new(),
            images: BTreeMap::new(),
            collector: images::Collector::default(),
            copies: wiring::images::Images::default(),
            looks: layers::Looks::default(),
            memory: memory::Looks::default(),
            joined: false,
            machine,
            todo: VecDeque::new(),
            peers: PeerFiles::default(),
            names: names::Names::default(),
            overlay_dirty: false,
            published: None,
            unpublished: false,
            longest_turn_us: 0,
            changes: tokio::sync::watch::Sender::default(),
            durable: BTreeMap::new(),
            files: moves::found(&config.state),
            moves: moves::Moves::default(),
            keys,
            trust,
            config,
        };
        // Before the first packet, which must not be refused.
        node.tell_services(&netshim::names::Directory::default());
        node.recover(parts.adopted, parts.remains)?;
        Ok(node)
    }

    /// Feeds the cores what is known from before, in the order they ask for.
    fn recover(&mut self, adopted: Vec<SurvivingPod>, remains: Vec<String>) -> anyhow::Result<()> {
        if !self.machine.in_maintenance() {
            for record in self.store.list()? {
                let digest = record.manifest_digest.to_string();
                self.images.insert(digest.clone(), record);
                self.image_is_here(&digest);
            }
            self.restore_network();
        }
        let keys = self.credentials.keyring.clone();
        wiring::introduce(self, keys);
        wiring::remember(self);
        // The scheduler has to know what it may admit before it hears of what it did.
        self.publish_now();
        let kept: Vec<(String, PodCheckpoint)> =
            adopted.iter().map(|a| (a.claim.clone(), a.checkpoint.clone())).collect();
        for pod in adopted {
            self.adopt(pod);
        }
        for (claim, kept) in &kept {
            if let Some(addresses) = &mut self.addresses
                && !addresses.restore(kept.addr)
            {
                self.events.add(
                    self.clock.wall_ms(),
                    About::within(&kept.record.namespace, format!("pod/{claim}")),
                    format!("its address {} is outside of this node's prefix", kept.addr.ip4),
                );
            }
        }
        self.remember_released();
        if !self.machine.in_maintenance() {
            self.explain_lost(&remains);
        }
        for claim in remains {
            self.pods_step(::pods::Input::Remains { claim, failure: None });
        }
        if self.machine.in_maintenance() {
            // Not recovered: offers are refused, and no claim is said to be gone. What runs from before is to move.
            self.sched_step(sched::Input::Drain(true));
        } else {
            self.sched_step(sched::Input::Recovered);
        }
        // The first node of a flock has nobody to ask; others give their seeds a while.
        let now_us = self.clock.now_us();
        self.joined = self.config.is_first();
        self.alone_us = Some(if self.joined { now_us } else { now_us + network::ALONE_AFTER_US });
        self.pump();
        Ok(())
    }

    /// The gossip socket is readable.
    fn gossip_readable(&mut self) {
        let mut events = Vec::new();
        let result = self.driver.readable(self.clock.now_us(), &mut events);
        self.gossip_said(result, events);
    }

    /// A job is done.
    fn job_done(&mut self, done: JobResult) {
        match done {
            JobResult::Prepared { claim, result, conditions } => {
                self.prepared(claim, result, conditions);
            }
            JobResult::Torn { claim, left } => self.torn(&claim, &left),
            JobResult::Surveyed(survey) => self.surveyed(survey),
            JobResult::Collected(result) => self.collected(result),
            JobResult::Measured(seen) => self.layers_seen(seen),
            JobResult::Told { failed } => self.peers.written(&failed),
            JobResult::Published(result) => self.ports_published(result),
            JobResult::Given { claim, signals } => self.given(&claim, signals),
        }
    }

    /// An order is done.
    fn order_done(&mut self, fetched: FetchResult) {
        let at_ms = self.clock.wall_ms();
        let about = format!("image/{}", fetched.digest);
        let result = match fetched.result {
            Ok(source) => {
                let bytes = fetched.received_bytes;
                self.events.add(at_ms, about, format!("{bytes} bytes fetched from {source}"));
                self.image_is_here(&fetched.digest);
                self.fetch_again(&fetched.digest, 0);
                self.publish();
                failpoint::hit("fetched");
                Ok(())
            }
            Err(_) if self.fetch_again(&fetched.digest, fetched.lacks_bytes) => return,
            Err(reason) => {
                self.events.add(at_ms, about, reason.clone());
                Err(reason)
            }
        };
        self.pods_step(::pods::Input::Fetched { digest: fetched.digest, result });
    }

    /// Does what is due.
    fn tick(&mut self) {
        self.ending.retain_mut(|shim| !shim.reap());
        let now_us = self.clock.now_us();
        let mut events = Vec::new();
        let result = self.driver.timer(now_us, &mut events);
        self.gossip_said(result, events);
        if self.sched.next_deadline().is_some_and(|at| at <= now_us) {
            self.sched_step(sched::Input::Timer);
        }
        if self.pods.next_deadline().is_some_and(|at| at <= now_us) {
            self.pods_step(::pods::Input::Timer);
        }
        if self.ipam.next_deadline().is_some_and(|at| at <= now_us) {
            self.ipam_step(netshim::ipam::Input::Timer);
        }
        if self.alone_us.is_some_and(|at| at <= now_us) {
            self.begin_addresses();
        }
        self.machine_tick(now_us);
        self.settle();
    }

    /// When [`Node::tick`] is due, in the node's clock.
    fn next_deadline(&self) -> Option<u64> {
        [
            self.driver.next_deadline(),
            self.sched.next_deadline(),
            self.pods.next_deadline(),
            self.ipam.next_deadline(),
            self.alone_us,
            self.peers.next_deadline(),
            self.names.next_deadline(),
            self.names.ports.web.next_deadline(self.clock.now_us()),
            Some(self.machine.next_deadline()),
            (self.unpublished || self.overlay_dirty || !self.todo.is_empty()).then_some(0),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Carries outputs to where they are inputs until nothing is left: for a call whose answer tells what came of it.
    fn pump(&mut self) {
        for _ in 0..STEPS_MAX {
            match self.todo.pop_front() {
                Some(todo) => self.step(todo),
                None if self.unpublished => self.publish_now(),
                None => break,
            }
        }
    }

    fn step(&mut self, todo: Todo) {
        match todo {
            Todo::Gossip(event) => wiring::gossip_event(self, event),
            Todo::Sched(output) => wiring::sched_output(self, output),
            Todo::Pods(action) => self.pod_action(action),
            Todo::Ipam(output) => wiring::ipam_output(self, output),
        }
    }

    /// Does once a turn what follows from any number of changes.
    fn settle(&mut self) {
        if std::mem::take(&mut self.overlay_dirty) {
            self.update_overlay_peers();
        }
        if self.peers.next_deadline().is_some_and(|at| at <= self.clock.now_us()) {
            self.write_peers();
        }
        self.tell_names();
        if self.unpublished {
            self.publish_now();
        }
        let changes = self.sched.changes();
        self.changes.send_if_modified(|last| std::mem::replace(last, changes) != changes);
    }

    fn gossip_said(&mut self, result: Result<(), gossip::Error>, events: Vec<gossip::Event>) {
        if let Err(error) = result {
            self.condition(format!("{LOG_FAILED} {error}"));
        }
        self.todo.extend(events.into_iter().map(Todo::Gossip));
    }

    pub(crate) fn gossip_step(&mut self, input: gossip::Input<'_>) {
        let mut events = Vec::new();
        let result = self.driver.input(self.clock.now_us(), input, &mut events);
        self.gossip_said(result, events);
    }

    pub(crate) fn sched_step(&mut self, input: sched::Input<'_>) {
        let mut out = Vec::new();
        let (now_us, wall_ms) = (self.clock.now_us(), self.clock.wall_ms());
        self.sched.step(now_us, wall_ms, input, &mut self.rng, &mut out);
        self.todo.extend(out.into_iter().map(Todo::Sched));
    }

    pub(crate) fn pods_step(&mut self, input: ::pods::Input) {
        let mut out = Vec::new();
        self.pods.step(self.clock.now_us(), input, &mut out);
        self.todo.extend(out.into_iter().map(Todo::Pods));
    }

    fn ipam_step(&mut self, input: netshim::ipam::Input<'_>) {
        let mut out = Vec::new();
        self.ipam.step(self.clock.now_us(), input, &mut out);
        self.todo.extend(out.into_iter().map(Todo::Ipam));
    }

    pub(crate) fn event(&mut self, about: impl Into<About>, message: impl Into<String>) {
        self.events.add(self.clock.wall_ms(), about, message);
    }

    /// Adds to what the machine lacks; said once.
    pub(crate) fn condition(&mut self, text: String) {
        if self.conditions.insert(text.clone()) {
            self.event(format!("node/{}", self.config.name), text);
            self.publish();
        }
    }

    /// A new gossip log holds what the failed one lacks.
    pub(crate) fn log_restored(&mut self) {
        self.conditions.retain(|text| !text.starts_with(LOG_FAILED));
        self.event(format!("node/{}", self.config.name), "the gossip log is whole again");
        self.publish();
    }

    /// What this node is and has may be different: it is told at the end of the turn.
    pub(crate) fn publish(&mut self) {
        self.unpublished = true;
    }

    /// Labels that operators gave a node while it ran.
    fn given_labels(&self, node: &str) -> BTreeMap<String, String> {
        let record = self.signed_record(&Key::Labels(node).to_string());
        let body = record.and_then(|record| record.body);
        let given = body.and_then(|body| NodeLabels::decode(&body).ok());
        given.unwrap_or_default().labels
    }

    /// Tells the scheduler, and through it the flock, what this node is and has.
    fn publish_now(&mut self) {
        self.unpublished = false;
        let mut labels = self.config.labels.clone();
        let mut label_from = self.config.label_from.clone();
        labels.entry("arch".into()).or_insert_with(|| {
            label_from.insert("arch".into(), "measured".into());
            host::arch().into()
        });
        for (key, value) in self.given_labels(&self.config.name) {
            label_from.insert(key.clone(), "an operator".into());
            labels.insert(key, value);
        }
        // A pod whose secrets only some nodes can read is placed by this.
        labels.insert("node".into(), self.config.name.clone());
        labels.insert(defaults::LABEL.into(), defaults::LEVEL.to_string());
        let capacity = &self.config.capacity;
        let serves = !self.machine.in_maintenance();
        let cpu_milli = capacity.cpu.map_or(self.machine.cpu_milli, |cpu| (cpu * 1000.0) as u64);
        let memory = capacity.memory_mib.map_or(self.machine.memory_bytes, |mib| mib << 20);
        let prefix = self.ipam.prefix4();
        let (old_copies, moved_to) = self.old_copies();
        let record = NodeRecord {
            boot: self.driver.gossip().me().generation,
            cpu_milli: if serves { cpu_milli } else { 0 },
            memory_bytes: if serves { memory } else { 0 },
            // Without addresses no pod can run here.
            pods: match &self.addresses {
                Some(_) => capacity.pods.unwrap_or(host::PODS_MAX).min(host::PODS_MAX),
                None => 0,
            },
            labels,
            label_from,
            // The scheduler's own to say.
            drain: false,
            images: self.copies.hashes(),
            more_images: self.copies.more(),
            api: self.config.api_addr().to_string(),
            overlay: if serves { self.config.overlay_addr().to_string() } else { String::new() },
            v4_prefix: prefix.map(|p| p.to_string()).unwrap_or_default(),
            v6_prefix: self.ipam.prefix6().to_string(),
            conditions: self.machine.alerts().chain(self.conditions.iter().cloned()).collect(),
            version: env!("CARGO_PKG_VERSION").into(),
            uuid: self.machine.boot.uuid.clone(),
            kernel: self.machine.kernel.clone(),
            state: self.machine.boot.state.clone(),
            booted_ms: self.machine.booted_ms,
            availability: self.machine.availability.clone(),
            stays: self.machine.shutdown.stays(),
            phase: self.machine.phase.clone(),
            image: self.machine.image.clone(),
            kernel_confirmed: self.machine.kernel_confirmed,
            features: self.features.clone(),
            data: self.files.keys().copied().collect(),
            epochs: self.files.values().map(|held| held.epoch).collect(),
            old_copies,
            moved_to,
            volume_bytes: self.volume_bytes(),
            addresses: self.names.ports.addresses.all.clone(),
        };
        if self.published.as_ref() != Some(&record) {
            self.published = Some(record.clone());
            self.sched_step(sched::Input::SelfRecord(record));
        }
    }
}
