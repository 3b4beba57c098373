//! The protocol between a gateway and those of one other site: chitchat, with a cluster of two for
//! each link.
//!
//! chitchat relays state without signatures and picks its peers at random. With two members there
//! is nothing to relay and nothing to pick: a key space comes from its authenticated owner, and a
//! run on a paused clock repeats. chitchat trusts its input, so the agent runs this module in a
//! process of its own. It touches no socket; datagrams come and go through its channels.

mod fragments;
mod socket;

use std::net::SocketAddr;
use std::time::Duration;

use chitchat::{ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig};
use compact::BTreeMap;
use identity::base64;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior};

use self::socket::Wire;
use crate::exports::EXPORTS_MAX;

/// The longest value in a key space.
pub(crate) const VALUE_BYTES_MAX: usize = 24 * 1024;
/// The interval of chitchat's rounds.
const ROUND: Duration = Duration::from_secs(1);
/// A peer is down after this many mean intervals without a heartbeat.
const PHI_THRESHOLD: f64 = 5.0;
/// Heartbeats also arrive over a link that works one way, so a round must have completed lately.
const ROUND_TRIP_TIMEOUT: Duration = Duration::from_secs(6);
/// How long deleted keys and dead peers are kept. A peer that was away longer gets the whole state.
const GRACE: Duration = Duration::from_secs(60);
/// The state of a peer that is neither called nor heard is dropped after this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const REPORT_INTERVAL: Duration = Duration::from_millis(200);

const ROSTER: &str = "gateways";
const EXPORT_PREFIX: &str = "app/";

/// The input of [`run`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    Plan(Plan),
    /// An authenticated datagram from this node.
    Datagram(String, Vec<u8>),
}

/// The output of [`run`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Response {
    /// A datagram for this node.
    Datagram(String, Vec<u8>),
    /// The link to this node is up, has changed, or without a report is down.
    Link(String, Option<Report>),
}

/// The peers, and this gateway's key space.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The names of this site and of the other.
    pub sites: (String, String),
    /// The nodes to answer, and whether to call them too.
    pub peers: BTreeMap<String, bool>,
    pub roster: Vec<u8>,
    /// By `NAMESPACE/APP`.
    pub exports: BTreeMap<String, Vec<u8>>,
}

/// A peer's key space.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub rtt_ms: u32,
    pub roster: Vec<u8>,
    pub exports: Vec<Vec<u8>>,
}

/// Serves until `requests` is closed. `generation` must differ from that of earlier runs; it need
/// not be greater, so a clock that was set back does no harm.
pub async fn run(
    generation: u64,
    mut requests: mpsc::Receiver<Request>,
    responses: mpsc::UnboundedSender<Response>,
) {
    let (plan, keys, links) = Default::default();
    let mut exchange = Exchange { generation, plan, keys, links, responses };
    let mut reports = tokio::time::interval(REPORT_INTERVAL);
    reports.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            _ = reports.tick() => exchange.report().await,
            request = requests.recv() => match request {
                Some(Request::Plan(plan)) => exchange.apply(plan).await,
                Some(Request::Datagram(node, bytes)) => exchange.receive(&node, &bytes).await,
                None => return,
            },
        }
    }
}

struct Exchange {
    generation: u64,
    plan: Plan,
    /// The plan's key space as chitchat holds it.
    keys: BTreeMap<String, String>,
    links: BTreeMap<String, Link>,
    responses: mpsc::UnboundedSender<Response>,
}

struct Link {
    chitchat: ChitchatHandle,
    wire: Wire,
    heard: Instant,
    /// The peer's generation and version, and the round trip, as last reported.
    reported: Option<(u64, u64, u32)>,
}

impl Drop for Link {
    fn drop(&mut self) {
        self.chitchat.abort();
    }
}

impl Exchange {
    async fn apply(&mut self, plan: Plan) {
        let exports =
            plan.exports.iter().map(|(app, bytes)| (format!("{EXPORT_PREFIX}{app}"), bytes));
        let keys = exports.chain([(ROSTER.to_owned(), &plan.roster)]);
        let keys = keys.map(|(key, bytes)| (key, base64::encode_url(bytes))).collect();
        let old = std::mem::replace(&mut self.keys, keys);
        self.plan = plan;
        for link in self.links.values() {
            let update = |chitchat: &mut chitchat::Chitchat| {
                let own = chitchat.self_node_state();
                old.keys()
                    .filter(|key| !self.keys.contains_key(*key))
                    .for_each(|key| own.delete(key));
                let changed = self.keys.iter().filter(|(key, value)| old.get(*key) != Some(value));
                changed.for_each(|(key, value)| own.set(key, value));
            };
            link.chitchat.with_chitchat(update).await;
        }
        self.report().await;
    }

    async fn receive(&mut self, node: &str, datagram: &[u8]) {
        if let Some(link) = self.link(node).await {
            link.heard = Instant::now();
            link.wire.receive(datagram);
        }
    }

    /// The link to a listed node, started if necessary.
    async fn link(&mut self, node: &str) -> Option<&mut Link> {
        self.plan.peers.get(node)?;
        if !self.links.contains_key(node) {
            self.generation = self.generation.wrapping_add(1);
            let (here, there) = &self.plan.sites;
            let leads = here < there;
            let (wire, transport) = Wire::new(node, leads, self.generation, self.responses.clone());
            // The roster goes first, because the exports may need several rounds.
            let keys = self.keys.iter().rev().map(|(key, value)| (key.clone(), value.clone()));
            let config = config(&self.plan.sites, self.generation);
            let chitchat =
                chitchat::spawn_chitchat(config, keys.collect(), &transport).await.ok()?;
            let link = Link { chitchat, wire, heard: Instant::now(), reported: None };
            self.links.insert(node.to_owned(), link);
        }
        self.links.get_mut(node)
    }

    /// Starts and ends links as planned, and reports those that have changed.
    async fn report(&mut self) {
        let (peers, responses) = (&self.plan.peers, &self.responses);
        self.links.retain(|node, link| {
            let is_used = |calls: &bool| *calls || link.heard.elapsed() < IDLE_TIMEOUT;
            let stays = peers.get(node).is_some_and(is_used) && !link.wire.is_closed();
            if !stays && link.reported.is_some() {
                // If the receiver is gone, `requests` ends too.
                let _ = responses.send(Response::Link(node.clone(), None));
            }
            stays
        });
        for (node, calls) in self.plan.peers.clone() {
            let link = if calls { self.link(&node).await } else { self.links.get_mut(&node) };
            let Some(link) = link else { continue };
            link.wire.set_calling(calls);
            if let Some(report) = link.change().await {
                let _ = self.responses.send(Response::Link(node, report));
            }
        }
    }
}

impl Link {
    /// The new report, if it differs from the last.
    async fn change(&mut self) -> Option<Option<Report>> {
        let chitchat = self.chitchat.chitchat();
        let chitchat = chitchat.lock().await;
        let others =
            chitchat.live_nodes().filter(|id| id.node_id != self.chitchat.chitchat_id().node_id);
        let state = others.max_by_key(|id| id.generation_id).and_then(|id| chitchat.node_state(id));
        let (Some(state), Some(mut rtt_ms)) = (state, self.wire.rtt_ms(ROUND_TRIP_TIMEOUT)) else {
            return self.reported.take().map(|_| None);
        };
        // Each report rewrites a record, so jitter is ignored.
        if let Some((_, _, last_ms)) = self.reported
            && rtt_ms.abs_diff(last_ms) <= (last_ms / 4).max(5)
        {
            rtt_ms = last_ms;
        }
        let now = Some((state.chitchat_id().generation_id, state.max_version(), rtt_ms));
        if std::mem::replace(&mut self.reported, now) == now {
            return None;
        }
        let decode = |text: &str| base64::decode_url(text).filter(|v| v.len() <= VALUE_BYTES_MAX);
        let exports = state.iter_prefix(EXPORT_PREFIX).take(EXPORTS_MAX);
        Some(Some(Report {
            rtt_ms,
            roster: state.get(ROSTER).and_then(decode).unwrap_or_default(),
            exports: exports.filter_map(|(_, versioned)| decode(&versioned.value)).collect(),
        }))
    }
}

/// The members have short fixed names and addresses, because each round repeats them.
fn member(leads: bool) -> (&'static str, SocketAddr) {
    let (name, port) = if leads { ("a", 1) } else { ("b", 2) };
    (name, SocketAddr::from(([0, 0, 0, 0], port)))
}

fn config((here, there): &(String, String), generation: u64) -> ChitchatConfig {
    let (name, address) = member(here < there);
    ChitchatConfig {
        chitchat_id: ChitchatId::new(name.to_owned(), generation, address),
        // Sites that disagree about their names get no link.
        cluster_id: format!("{} {}", here.min(there), here.max(there)),
        gossip_interval: ROUND,
        listen_addr: address,
        seed_nodes: vec![member(here >= there).1.to_string()],
        failure_detector_config: FailureDetectorConfig {
            phi_threshold: PHI_THRESHOLD,
            sampling_window_size: 100,
            max_interval: 4 * ROUND,
            initial_interval: ROUND,
            dead_node_grace_period: GRACE,
        },
        marked_for_deletion_grace_period: GRACE,
        catchup_callback: None,
        extra_liveness_predicate: None,
    }
}
