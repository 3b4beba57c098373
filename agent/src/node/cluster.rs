//! Membership and records: gossip, the scheduler, and the decoded node and app records. Every
//! other part reads this one.

mod apps;
mod conversions;
mod invites;
mod keys;
mod open;
pub(crate) mod reports;
pub(crate) mod storage;

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context as _;
use client::opener::HOLDERS_MAX;
use compact::{BTreeMap, BTreeSet, Sort as _};
use events::{Condition, Event};
use gossip::driver::{Driver, DriverStats};
use identity::Credentials;
use imagefs::ImageRecord;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use records::{Key, Keyring, NodeLabels, SiteSettings, chunks};
use sched::spec::{Demand, VOLUMES_LEVEL, defaults};
use sched::{NodeRecord, Sched};
use setup::config::NodeConfig;
use setup::host::Clock;
use tasks::Trigger;
use tokio::sync::{oneshot, watch};
pub(crate) use wiring::addresses::AppKey;

pub(crate) use self::apps::AppRecord;
use self::apps::Apps;
use super::outbox::Output;
use super::{Error, Outbox};

/// A node whose seeds have not answered by then claims a prefix on its own.
const JOIN_TIMEOUT_US: u64 = 5_000_000;
/// A peer that contacted this node has synced its map by then. Later conflicts are resolved by the
/// rules of prefix claims.
const SYNC_US: u64 = 300_000;
const OVERLOAD_PAUSE_MAX_US: u64 = 1_500_000;

/// How an app's need for images has changed.
pub(super) struct AppChange {
    pub(super) old_needs: BTreeSet<String>,
    /// Includes all platforms, since nodes of others may pull their variants through this one.
    pub(super) needs: BTreeSet<String>,
    /// The submission, which has their records.
    pub(super) body: Arc<[u8]>,
}

/// Which aspects of a node's record have changed.
pub(super) struct NodeChange {
    /// Labels, addresses, maintenance or the ingress; or the ports of this node's replicated
    /// volumes.
    pub(super) placement: bool,
    pub(super) maintenance: bool,
    /// The address of its overlay socket, or the way there.
    pub(super) overlay: bool,
}

#[derive(Default)]
struct Join {
    joined: bool,
    /// When the node stops waiting for its seeds.
    deadline_us: Option<u64>,
}

/// Wake background tasks.
#[derive(Default)]
pub(crate) struct Triggers {
    /// The scheduler wants the tiebreaker addresses pinged.
    pub(crate) tiebreaker_probe: Trigger,
    pub(crate) monitor_settings: Trigger,
    /// Node settings, this node's labels or its `rack.toml` have changed.
    pub(crate) node_settings: Trigger,
    /// A version of an app with `[scale]` has arrived.
    pub(crate) autoscaled_app: Trigger,
}

pub(crate) struct Cluster {
    pub(crate) config: NodeConfig,
    pub(crate) credentials: Credentials,
    pub(crate) clock: Clock,
    /// The public keys of nodes and operators.
    pub(crate) trust: Arc<Keyring>,
    pub(crate) sched: Sched,
    pub(crate) nodes: BTreeMap<String, Arc<NodeRecord>>,
    /// Those of them whose builds predate spec levels.
    outdated: BTreeSet<String>,
    pub(crate) apps: Apps,
    pub(crate) conversions: conversions::Conversions,
    pub(crate) triggers: Triggers,
    driver: Driver,
    pub(crate) keys: identity::rotation::Ring,
    rng: StdRng,
    own: Membership,
    waiters: Waiters,
}

/// This node as a member of the flock.
#[derive(Default)]
struct Membership {
    join: Join,
    /// Its record as last published.
    published: Option<NodeRecord>,
}

#[derive(Default)]
struct Waiters {
    /// By key, the callers that wait for its newest version to reach the disk.
    syncs: BTreeMap<String, Vec<oneshot::Sender<()>>>,
    /// [`Sched::changes`], for watch requests.
    changes: watch::Sender<u64>,
}

/// Whether operators have removed all other nodes, so that the seeds in its settings are outdated.
fn is_last_node(name: &str, gossip: &gossip::Gossip) -> bool {
    let is_other = |it: &gossip::Record| Key::parse(&it.key) != Some(Key::NodeKey(name));
    let mut others = gossip.versions("k/n/").filter(is_other).peekable();
    others.peek().is_some() && others.all(|key| key.is_tombstone())
}

/// Inputs.
impl Cluster {
    pub(super) fn open(
        config: NodeConfig,
        credentials: Credentials,
        trust: Arc<Keyring>,
        clock: Clock,
        maintenance: bool,
        out: &mut Outbox,
    ) -> anyhow::Result<Self> {
        let now_us = clock.now_us();
        let rng = StdRng::try_from_rng(&mut rand::rngs::SysRng)
            .context("cannot get random bytes from the kernel")?;
        let keys = keys::load(&config, &credentials)?;
        let driver = open::open(&config, &keys, trust.clone(), maintenance, now_us, out)?;
        // A node with seeds starts nothing until it has met one.
        let bootstrap = config.join.is_empty() || is_last_node(&config.name, driver.gossip());
        let mut sched =
            Sched::new(sched::Config { bootstrap, ..sched::Config::new(&config.name) }, now_us);
        sched.watch();
        Ok(Self {
            config,
            credentials,
            clock,
            trust,
            sched,
            nodes: BTreeMap::new(),
            outdated: BTreeSet::new(),
            apps: Apps::default(),
            conversions: conversions::Conversions::default(),
            triggers: Triggers::default(),
            driver,
            keys,
            rng,
            own: Membership::default(),
            waiters: Waiters::default(),
        })
    }

    pub(super) fn register(
        &mut self,
        registry: &mio::Registry,
        token: mio::Token,
    ) -> anyhow::Result<()> {
        Ok(self.driver.register(registry, token)?)
    }

    /// The first node of a flock has joined at once; the others wait for their seeds.
    pub(super) fn begin_join(&mut self) {
        let joined = self.config.is_first() || is_last_node(self.name(), self.gossip());
        let wait_us = if joined { 0 } else { JOIN_TIMEOUT_US };
        self.own.join = Join { joined, deadline_us: Some(self.clock.now_us() + wait_us) };
    }

    /// True once, when the wait for the seeds is over.
    pub(super) fn join_timed_out(&mut self, now_us: u64) -> bool {
        self.own.join.deadline_us.take_if(|at| *at <= now_us).is_some()
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.sched.next_deadline().into_iter().chain(self.own.join.deadline_us).min()
    }

    pub(super) fn gossip_deadline(&self) -> Option<u64> {
        self.driver.next_deadline()
    }

    pub(super) fn tick_gossip(&mut self, now_us: u64, out: &mut Outbox) {
        if self.gossip_deadline().is_some_and(|at| at <= now_us) {
            let mut events = Vec::new();
            let result = self.driver.timer(now_us, &mut events);
            queue_gossip(result, events, out);
        }
    }

    pub(super) fn tick(&mut self, now_us: u64, out: &mut Outbox) {
        if self.sched.next_deadline().is_some_and(|at| at <= now_us) {
            self.step_sched(sched::Input::Timer, out);
        }
    }

    pub(super) fn read_socket(&mut self, out: &mut Outbox) {
        let mut events = Vec::new();
        let result = self.driver.readable(self.clock.now_us(), &mut events);
        queue_gossip(result, events, out);
    }

    pub(super) fn step_gossip(&mut self, input: gossip::Input<'_>, out: &mut Outbox) {
        let mut events = Vec::new();
        let result = self.driver.input(self.clock.now_us(), input, &mut events);
        queue_gossip(result, events, out);
    }

    pub(super) fn step_sched(&mut self, input: sched::Input<'_>, out: &mut Outbox) {
        let mut outputs = Vec::new();
        let (now_us, wall_ms) = (self.clock.now_us(), self.clock.wall_ms());
        self.sched.step(now_us, wall_ms, input, &mut self.rng, &mut outputs);
        out.queue(outputs.into_iter().map(Box::new).map(Output::Sched));
    }

    /// Writes or deletes a record of this node.
    pub(super) fn write(&mut self, key: &str, body: Option<Vec<u8>>, out: &mut Outbox) {
        let input = match body {
            Some(body) => gossip::Input::Put { key, body, expect: gossip::Expect::Any },
            None => gossip::Input::Delete { key },
        };
        self.step_gossip(input, out);
    }

    /// Stores a signed record. The channel fires when it is on disk.
    pub(super) fn store(
        &mut self,
        record: gossip::Record,
        out: &mut Outbox,
    ) -> Result<oneshot::Receiver<()>, Error> {
        let key = record.key.to_string();
        let (sender, receiver) = oneshot::channel();
        if self.gossip().record(&key).as_ref() == Some(&record) {
            // A client that lost the answer retries.
            super::reply(sender, ());
            return Ok(receiver);
        }
        let waiters = self.waiters.syncs.entry(key.clone()).or_default();
        // Callers give up on a disk that hangs.
        waiters.retain(|waiter| !waiter.is_closed());
        waiters.push(sender);
        self.merge(record, out).inspect_err(|_| drop(self.waiters.syncs.remove(&key)))?;
        Ok(receiver)
    }

    /// Merges a signed record into the map, and translates a refusal for the API.
    fn merge(&mut self, record: gossip::Record, out: &mut Outbox) -> Result<(), Error> {
        let (key, writer) = (record.key.to_string(), record.writer.to_string());
        let mut events = Vec::new();
        let input = gossip::Input::PutSigned(record);
        let result = self.driver.input(self.clock.now_us(), input, &mut events);
        let refused = events.iter().find_map(|event| match event {
            gossip::Event::Refused(error) => Some(error.clone()),
            _ => None,
        });
        let answer = match (&result, refused) {
            (Err(error), _) => Err(Error::LogFailed { key, error: error.clone().into() }),
            (Ok(()), Some(gossip::Error::Stale { .. })) => Err(Error::StaleRevision { key }),
            (Ok(()), Some(gossip::Error::Untrusted { .. })) => {
                Err(Error::Untrusted { key, writer })
            }
            (Ok(()), Some(error)) => Err(Error::MapFull { key, error: error.into() }),
            (Ok(()), None) => Ok(()),
        };
        queue_gossip(result, events, out);
        answer
    }

    /// Writes the gossip log to disk.
    pub(super) fn flush(&mut self) {
        if let Err(error) = self.driver.flush() {
            tracing::warn!(%error, "cannot flush the gossip log to disk");
        }
    }

    pub(super) fn handle_event(&mut self, event: &gossip::Event) {
        match event {
            gossip::Event::Joined { .. } => {
                self.own.join = Join { joined: true, deadline_us: None }
            }
            // A peer contacted this node first; its map arrives with the next sync.
            gossip::Event::Member(member) if member.state.is_live() && !self.own.join.joined => {
                let soon_us = self.clock.now_us() + SYNC_US;
                let deadline_us = self.own.join.deadline_us.map(|at| at.min(soon_us));
                self.own.join = Join { joined: true, deadline_us };
            }
            gossip::Event::Durable { key, .. } => {
                for waiter in self.waiters.syncs.remove(key).unwrap_or_default() {
                    super::reply(waiter, ());
                }
            }
            _ => {}
        }
    }

    /// Takes a node's record; `None` if it is deleted or unreadable.
    pub(super) fn node_changed(
        &mut self,
        name: &str,
        body: Option<&[u8]>,
        out: &mut Outbox,
    ) -> Option<NodeChange> {
        // The scheduler has just decoded it, unless it still has the record that is here.
        let is_new = |it: &&Arc<_>| self.nodes.get(name).is_none_or(|old| !Arc::ptr_eq(old, it));
        let decoded = self.sched.record_of(name).filter(|it| name != self.name() && is_new(it));
        let decode =
            |body| decoded.cloned().map_or_else(|| NodeRecord::decode(body).map(Arc::new), Ok);
        let record = match body.map(decode) {
            Some(Ok(record)) => record,
            Some(Err(error)) => {
                let (node, error) = (name.to_owned(), error.to_string());
                out.event(format!("node/{name}"), Event::NodeRecordInvalid { node, error });
                return None;
            }
            None => {
                self.nodes.remove(name);
                self.outdated.remove(name);
                return None;
            }
        };
        match defaults::level_of(&record.labels) {
            0 => self.outdated.insert(name.to_owned()),
            _ => self.outdated.remove(name),
        };
        let old = self.nodes.get(name);
        let maintenance = old.is_some_and(|old| old.in_maintenance() != record.in_maintenance());
        let same = |old: &Arc<NodeRecord>| {
            old.labels == record.labels
                && old.addresses == record.addresses
                && old.addresses6 == record.addresses6
                && old.ingress_ports == record.ingress_ports
                && old.overlay == record.overlay
                && (name != self.config.name || old.replicas.keys().eq(record.replicas.keys()))
        };
        let placement = maintenance || !old.is_some_and(same);
        let overlay =
            old.is_none_or(|old| old.overlay != record.overlay || old.reach != record.reach);
        self.nodes.insert(name.to_owned(), record);
        Some(NodeChange { placement, maintenance, overlay })
    }

    /// Takes an app that an operator submitted, stopped or deleted; `None` if it is invalid.
    pub(super) fn app_changed(
        &mut self,
        record: &gossip::Record,
        app: Result<Option<wiring::App>, wiring::AppError>,
        out: &mut Outbox,
    ) -> Option<AppChange> {
        let Some(Key::App(namespace, name)) = Key::parse(&record.key) else { return None };
        let about = format!("app/{namespace}/{name}");
        let key = (namespace.to_owned(), name.to_owned());
        let qualified = format!("{namespace}/{name}");
        let (operator, body) = (record.writer.to_string(), record.body.clone().unwrap_or_default());
        let needs_of = |old: Option<AppRecord>| old.map(|old| old.needed()).unwrap_or_default();
        let wiring::App { submission, spec, images, fallback } = match app {
            Ok(Some(app)) => app,
            Ok(None) => {
                if self.apps.contains_key(&key) {
                    out.event(about, Event::AppDeleted { app: qualified, operator });
                }
                let old_needs = needs_of(self.apps.remove(&key));
                return Some(AppChange { old_needs, needs: BTreeSet::new(), body });
            }
            Err(error) => {
                let error = error.to_string();
                out.event(about, Event::SpecIgnored { app: qualified, operator, error });
                return None;
            }
        };
        if !submission.stopped {
            self.conversions.app_started(&spec);
        }
        let mut specs = fallback.iter().map(|(spec, _)| spec).chain([&spec]);
        if specs.clone().any(|spec| spec.scale.is_some()) {
            self.triggers.autoscaled_app.fire();
        }
        let hosts = specs.any(|spec| spec.webs().next().is_some()).then(|| {
            let old = submission.fallback().ok().flatten().unwrap_or_default();
            old.host_owners.into_iter().chain(submission.host_owners.clone()).collect()
        });
        let previous = fallback.iter().flat_map(|(_, images)| images.values());
        let images = images.values().chain(previous);
        let needs = images.flat_map(ImageRecord::platforms).map(|image| image.manifest_digest);
        let app = AppRecord::new(record, submission.envelope(), needs.collect());
        let needs = app.needed();
        Some(AppChange { old_needs: needs_of(self.apps.insert(key, app, hosts)), needs, body })
    }

    /// Forgets an app whose signer is no longer an operator. Its pods keep running.
    pub(super) fn app_voided(&mut self, namespace: &str, app: &str, out: &mut Outbox) {
        self.apps.remove(&(namespace.to_owned(), app.to_owned()));
        let app = format!("{namespace}/{app}");
        out.event(format!("app/{app}"), Event::SpecSignerRevoked { app });
    }

    /// This node's record with its identity and labels; the other parts fill in the rest.
    pub(super) fn own_record(&self) -> NodeRecord {
        let mut labels = self.config.labels.clone();
        let mut label_from = self.config.label_from.clone();
        labels.entry("arch".into()).or_insert_with(|| {
            label_from.insert("arch".into(), "measured".into());
            abi::Arch::HOST.name().into()
        });
        for (key, value) in self.operator_labels(self.name()) {
            label_from.insert(key.clone(), "an operator".into());
            labels.insert(key, value);
        }
        // This label places pods whose secrets only some nodes can read.
        labels.insert("node".into(), self.config.name.clone());
        labels.insert(defaults::LABEL.into(), defaults::LEVEL.to_string());
        NodeRecord {
            boot: self.boot(),
            labels,
            label_from: label_from.into(),
            api: self.config.api_addr().to_string(),
            version: env!("CARGO_PKG_VERSION").into(),
            commit: client::version::commit().into(),
            tiebreaker: self.config.capacity.pods == Some(0),
            ..NodeRecord::default()
        }
    }

    pub(super) fn publish(&mut self, record: NodeRecord, out: &mut Outbox) {
        if self.own.published.as_ref() != Some(&record) {
            if self.published_labels() != Some(&record.labels) {
                self.triggers.node_settings.fire();
            }
            self.own.published = Some(record.clone());
            self.step_sched(sched::Input::SelfRecord(record), out);
        }
    }

    /// Has a pod of this node replaced on another one.
    pub(super) fn move_pod(
        &mut self,
        claim: &str,
        to: &str,
        out: &mut Outbox,
    ) -> Result<(), Error> {
        if !self.is_live(to) {
            return Err(Error::NodeNotLive { node: to.into() });
        }
        self.step_sched(sched::Input::Move { claim, to }, out);
        match self.sched.claim(claim) {
            Some(pod) if pod.moving && pod.node == self.name() => Ok(()),
            _ => Err(Error::PodNotMovable { node: self.name().into(), claim: claim.into() }),
        }
    }

    /// The prefix of this agent's cursors, and a change signal.
    pub(crate) fn watch(&self) -> (String, watch::Receiver<u64>) {
        let agent = format!("{}.{}", self.config.name, self.gossip().me().generation);
        (agent, self.waiters.changes.subscribe())
    }

    pub(super) fn notify_watchers(&mut self) {
        let changes = self.sched.changes();
        self.waiters.changes.send_if_modified(|last| std::mem::replace(last, changes) != changes);
    }
}

/// Queries.
impl Cluster {
    /// How many times longer than in a small flock changes are collected before tables are rebuilt.
    /// In a large one they come more often, cost more, and each matters less.
    pub(super) fn batch_factor(&self) -> u64 {
        (self.nodes.len() as u64 / 10).clamp(1, 10)
    }

    /// How much longer they are collected while a large flock is overloaded.
    pub(super) fn overload_pause_us(&self) -> u64 {
        (self.gossip().stats().delay_us * (self.batch_factor() - 1)).min(OVERLOAD_PAUSE_MAX_US)
    }

    pub(crate) fn name(&self) -> &str {
        &self.config.name
    }

    pub(crate) fn gossip(&self) -> &gossip::Gossip {
        self.driver.gossip()
    }

    pub(super) fn socket_stats(&self) -> DriverStats {
        self.driver.stats()
    }

    /// Counts the starts of this node's agent.
    pub(crate) fn boot(&self) -> u64 {
        self.gossip().me().generation
    }

    pub(crate) fn has_joined(&self) -> bool {
        self.own.join.joined
    }

    pub(crate) fn is_waiting_for_seeds(&self) -> bool {
        self.own.join.deadline_us.is_some()
    }

    /// This node's labels as the flock knows them, including the built-in ones.
    pub(super) fn published_labels(&self) -> Option<&BTreeMap<String, String>> {
        self.own.published.as_ref().map(|record| &record.labels)
    }

    pub(crate) fn is_live(&self, node: &str) -> bool {
        node == self.config.name || self.gossip().member(node).is_some_and(|m| m.state.is_live())
    }

    /// Whether a node is live and not in maintenance.
    pub(super) fn is_serving(&self, node: &str) -> bool {
        self.is_live(node) && self.nodes.get(node).is_some_and(|it| !it.in_maintenance())
    }

    /// Other live nodes and their API addresses, nearest first.
    pub(crate) fn nearest_peers(&self) -> Vec<(String, SocketAddr)> {
        let members = self.gossip().members();
        let others = members.filter(|m| m.state.is_live() && *m.name != *self.config.name);
        let mut near: Vec<(u32, String, SocketAddr)> = others
            .filter_map(|m| {
                let api = self.api_of(&m.name).ok()?;
                Some((super::network::paths::api_distance(m, self), m.name.to_string(), api))
            })
            .collect();
        near.stable_sort();
        near.into_iter().take(HOLDERS_MAX).map(|(_, name, addr)| (name, addr)).collect()
    }

    /// The address at which this node reaches a node's API.
    ///
    /// # Errors
    /// The node is unknown or has published no address.
    pub(crate) fn api_of(&self, name: &str) -> Result<SocketAddr, Error> {
        if name == self.config.name {
            return Ok(self.config.api_addr());
        }
        let member = self.gossip().member(name).is_some();
        let record = self.nodes.get(name).filter(|_| member);
        let record = record
            .ok_or_else(|| Error::NodeNotFound { asked: self.name().into(), node: name.into() })?;
        super::api_route(self, name, record)
            .ok_or_else(|| Error::NoApiAddress { node: name.into() })
    }

    /// Nodes whose builds predate spec levels, as a list for a message; `None` if there are none.
    pub(super) fn outdated_nodes(&self) -> Option<String> {
        let old = Vec::from_iter(self.outdated.iter().map(String::as_str));
        (!old.is_empty()).then(|| old.join(", "))
    }

    /// Refuses `what` while a node lacks named volumes: it could not read the specs that use them,
    /// and might still coordinate their apps.
    pub(crate) fn check_volume_support(&self, what: &str) -> Result<(), Error> {
        let demand = Demand::Volumes(VOLUMES_LEVEL);
        let old = self.nodes.iter().filter(|(_, record)| !demand.met(&record.features));
        let old: Vec<&str> = old.map(|(name, _)| name.as_str()).collect();
        if old.is_empty() {
            return Ok(());
        }
        Err(Error::VolumesUnsupported { what: what.to_owned(), nodes: old.join(", ") })
    }

    /// The flock's settings as a site; the default if there are none.
    pub(super) fn site_settings(&self) -> SiteSettings {
        let record = self.gossip().get(&Key::Sites.to_string());
        record.and_then(|r| SiteSettings::decode(r.body.as_deref()?).ok()).unwrap_or_default()
    }

    /// Labels that operators gave a node at run time.
    pub(super) fn operator_labels(&self, node: &str) -> BTreeMap<String, String> {
        let record = self.signed_record(&Key::Labels(node).to_string());
        let body = record.and_then(|record| record.body);
        let given = body.and_then(|body| NodeLabels::decode(&body).ok());
        given.unwrap_or_default().labels
    }

    /// The spec of an app whose stopping pods drain their connections while other replicas take
    /// over.
    pub(super) fn drained_spec(&self, namespace: &str, app: &str) -> Option<&sched::Spec> {
        let stored = self.apps.get(&(namespace.to_owned(), app.to_owned()))?;
        let spec = self.sched.spec_of(namespace, app)?;
        let wanted = !stored.envelope.stopped && spec.replicas > 0 && spec.drain_ms > 0;
        // No other replica can take over from the only one that has the volumes.
        (wanted && (!spec.is_exclusive() || spec.replicas > 1)).then_some(spec)
    }

    /// The signed records under a key prefix, including tombstones.
    pub(super) fn signed_records(&self, prefix: &str) -> Vec<gossip::Record> {
        self.gossip().versions(prefix).collect()
    }

    /// The newest version of a key, which may be a tombstone.
    pub(crate) fn signed_record(&self, key: &str) -> Option<gossip::Record> {
        self.gossip().record(key)
    }

    /// A record with its chunks joined; `None` while chunks are missing.
    pub(crate) fn assemble(&self, record: &gossip::Record) -> Option<gossip::Record> {
        wiring::whole(self.gossip(), record)
    }

    /// The records that hold those wrapped keys of a secret that did not fit into its own record.
    pub(crate) fn key_pages(&self, key: &str) -> Vec<gossip::Record> {
        let mut pages = self.signed_records(&format!("{key}/"));
        pages.retain(|page| chunks::parse(&page.key).is_none());
        pages
    }
}

fn queue_gossip(result: Result<(), gossip::Error>, events: Vec<gossip::Event>, out: &mut Outbox) {
    if let Err(error) = result {
        out.add_condition(Condition::GossipLogFailed { error: error.to_string() });
    }
    out.queue(events.into_iter().map(Output::Gossip));
}
