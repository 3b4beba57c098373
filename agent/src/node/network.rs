//! The pod network: this node's prefix, its pods' addresses, and the overlay's peers.

mod address_queue;
mod addresses;
mod allocation;
mod host;
pub(super) mod paths;
mod replica_addresses;
pub(super) mod routes;

use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context as _;
use compact::BTreeMap;
use events::{Condition, ConditionReason, Event};
use identity::Credentials;
use netshim::Overlay;
use netshim::ipam::{self, Ipam, PodAddresses, Prefix4};
use netshim::keys::{Psk, PublicKey, SecretKey};
use netshim::overlay::{Config, Gso, Host, InProcess, LINK_MTU_MIN, Launcher, MTU_DEFAULT, Peer};
use netshim::podnet::HostConfig;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use sched::NodeRecord;
use serde::{Deserialize, Serialize};
use setup::config::NodeConfig;
use setup::host::PODS_MAX;

pub(super) use self::addresses::AddressOwner;
use super::outbox::{Effect, Output};
use super::{Cluster, Outbox};

/// The pause between two lists of peers, for each step of [`Cluster::batch_factor`].
const PEERS_PAUSE_US: u64 = 100_000;
/// The pause after a failed set-up of the pod network.
const RETRY_US: u64 = 2_000_000;
/// Nodes that a condition lists by name.
const NAMED_MAX: usize = 5;

/// `network.json` in the state directory: the prefix that this node had before a restart.
#[derive(Default, Serialize, Deserialize)]
struct NetworkFile {
    prefix4: String,
    /// Fields of a later build.
    #[serde(flatten)]
    unknown: serde_json::Map<String, serde_json::Value>,
}

pub(crate) struct Network {
    ipam: Ipam,
    overlay: Arc<Overlay>,
    /// `None` while this node has no prefix.
    pub(super) addresses: Option<PodAddresses>,
    pub(super) address_queue: address_queue::AddressQueue,
    /// A prefix whose set-up has failed, and when it is tried again.
    retry: Option<(Prefix4, u64)>,
    peers_stale: bool,
    /// The overlay gets no new peers before this time.
    peers_paused_until_us: u64,
    stale_claims: addresses::StaleClaims,
    /// Nodes whose agents have left their pods running, and until when those keep their addresses.
    restarting: BTreeMap<String, u64>,
    host_watch: Option<host::Watch>,
    host_addresses: host::Addresses,
    paths: paths::Paths,
    /// See [`Network::farness`].
    far_nodes: BTreeMap<String, u8>,
    overlay_api: tokio::sync::watch::Sender<Option<SocketAddr>>,
}

impl Network {
    /// Binds the overlay's sockets, or takes them from its process. A node in maintenance has no
    /// `launcher`.
    pub(super) fn open(
        cluster: &Cluster,
        launcher: Option<Box<dyn Launcher>>,
    ) -> anyhow::Result<Self> {
        let credentials = &cluster.credentials;
        let info = &credentials.info;
        let ipam = Ipam::new(cluster.name(), &info.id_bytes()?, info.pods()?);
        let overlay = match launcher {
            None => open_idle_overlay(credentials, &ipam)?,
            Some(launcher) => open_overlay(&cluster.config, credentials, &ipam, launcher)?,
        };
        Ok(Self {
            ipam,
            overlay: Arc::new(overlay),
            addresses: None,
            address_queue: Default::default(),
            retry: None,
            peers_stale: false,
            peers_paused_until_us: 0,
            stale_claims: addresses::StaleClaims::default(),
            restarting: BTreeMap::new(),
            host_watch: None,
            paths: paths::Paths::default(),
            far_nodes: BTreeMap::new(),
            overlay_api: tokio::sync::watch::Sender::default(),
            host_addresses: host::Addresses::watch()
                .context("cannot start the thread that reads the host addresses")?,
        })
    }

    pub(super) fn ipam(&self) -> &Ipam {
        &self.ipam
    }

    pub(crate) fn overlay(&self) -> &Arc<Overlay> {
        &self.overlay
    }

    /// The settings of a gateway's links, which use the node's certified overlay key.
    pub(super) fn links_config(
        &self,
        bind: SocketAddr,
        cluster: &Cluster,
    ) -> anyhow::Result<Config> {
        let credentials = &cluster.credentials;
        let key = SecretKey::from_bytes(credentials.overlay_key()?);
        Ok(overlay_config(bind, key, credentials, &self.ipam))
    }

    pub(super) fn describe(&self, cluster: &Cluster, record: &mut NodeRecord) {
        // Without addresses no pod can run here.
        if self.addresses.is_some() {
            record.pods = cluster.config.capacity.pods.unwrap_or(PODS_MAX).min(PODS_MAX);
        }
        record.v4_prefix = self.ipam.prefix4().map(|prefix| prefix.to_string()).unwrap_or_default();
        record.v6_prefix = self.ipam.prefix6().to_string();
        record.addresses = self.host_addresses().to_vec();
        record.addresses6 = self.host_addresses6().to_vec();
        record.reach = self.reach(cluster);
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        let deadlines = self
            .peers_stale
            .then_some(self.peers_paused_until_us)
            .into_iter()
            .chain(self.ipam.next_deadline())
            .chain(self.address_queue.next_deadline())
            .chain(self.retry.map(|(_, at_us)| at_us));
        deadlines.chain(self.restarting.values().copied()).min()
    }

    pub(super) fn tick(&mut self, now_us: u64, cluster: &Cluster, out: &mut Outbox) {
        if self.ipam.next_deadline().is_some_and(|at| at <= now_us) {
            self.step_ipam(ipam::Input::Timer, cluster, out);
        }
        if let Some((prefix, _)) = self.retry.take_if(|(_, at_us)| *at_us <= now_us) {
            self.set_up(prefix, cluster, out);
        }
        if self.restarting.extract_if(.., |_, until_us| *until_us <= now_us).count() > 0 {
            out.push(Effect::ServicesChanged);
        }
    }

    pub(super) fn step_ipam(
        &mut self,
        input: ipam::Input<'_>,
        cluster: &Cluster,
        out: &mut Outbox,
    ) {
        let mut outputs = Vec::new();
        self.ipam.step(cluster.clock.now_us(), input, &mut outputs);
        out.queue(outputs.into_iter().map(Output::Ipam));
    }

    /// Reclaims the prefix of before a restart, which pods may still use.
    pub(super) fn restore_prefix(
        &mut self,
        cluster: &Cluster,
        out: &mut Outbox,
    ) -> Vec<ipam::Output> {
        let path = cluster.config.state.join("network.json");
        let mut outputs = Vec::new();
        let Ok(bytes) = fs::read(&path) else { return outputs };
        match serde_json::from_slice::<NetworkFile>(&bytes).map(|saved| saved.prefix4.parse()) {
            Ok(Ok(prefix)) => self.ipam.restore(prefix, &mut outputs),
            Ok(Err(_)) => {}
            Err(_) => out
                .event("network", Event::PodSubnetFileInvalid { path: path.display().to_string() }),
        }
        outputs
    }

    pub(super) fn prefix_changed(
        &mut self,
        output: ipam::Output,
        cluster: &Cluster,
        out: &mut Outbox,
    ) {
        use netshim::ipam::Output;

        match output {
            // `wiring` routes these to gossip.
            Output::Put { .. } => {}
            Output::Usable(prefix) => self.prefix_usable(prefix, cluster, out),
            Output::Lost { prefix, to } => self.prefix_lost(prefix, &to, out),
            Output::Exhausted => {
                let range = self.ipam.range();
                let (range, subnets) = (range.to_string(), range.nodes().into());
                out.add_condition(Condition::PodSubnetsExhausted { range, subnets });
            }
        }
    }

    fn host_config(&self, prefix: Prefix4) -> HostConfig {
        HostConfig {
            range4: self.ipam.range(),
            prefix4: Some(prefix),
            prefix6: self.ipam.prefix6(),
            overlay6: self.ipam.overlay6(),
            mtu: self.overlay.mtu(),
            offload: true,
            multi_queue: self.overlay.has_workers(),
        }
    }

    fn prefix_usable(&mut self, prefix: Prefix4, cluster: &Cluster, out: &mut Outbox) {
        let path = cluster.config.state.join("network.json");
        let before = fs::read(&path).ok().and_then(|json| serde_json::from_slice(&json).ok());
        let saved = NetworkFile { prefix4: prefix.to_string(), ..before.unwrap_or_default() };
        // One short field: serialising it cannot fail.
        let json = serde_json::to_vec(&saved).unwrap_or_default();
        if let Err(error) = fs::write(&path, json) {
            let (path, error) = (path.display().to_string(), error.to_string());
            out.add_condition(Condition::PodSubnetNotSaved { path, error });
        }
        self.set_up(prefix, cluster, out);
    }

    /// Gives the overlay and the host their addresses. Pods start only after that.
    fn set_up(&mut self, prefix: Prefix4, cluster: &Cluster, out: &mut Outbox) {
        let prefix6 = self.ipam.prefix6();
        self.overlay.set_prefixes(Some(prefix), prefix6);
        if let Err(error) = self.set_up_host(prefix, out) {
            let condition = Condition::PodNetworkFailed { error: error.to_string() };
            out.replace_conditions(&[ConditionReason::PodNetworkFailed], vec![condition]);
            self.retry = Some((prefix, cluster.clock.now_us() + RETRY_US));
            return;
        }
        self.retry = None;
        out.clear_condition(ConditionReason::PodNetworkFailed);
        for route in identity::range::conflicting_routes(self.ipam.range()) {
            let (route, range) = (route.to_string(), self.ipam.range().to_string());
            out.add_condition(Condition::PodRangeRouteConflict { route, range });
        }
        if let Err(error) = self.overlay.serve_names(prefix.gateway(), prefix6.gateway()) {
            out.add_condition(Condition::DnsFailed { error: error.to_string() });
        }
        self.addresses = Some(PodAddresses::new(prefix, prefix6));
        self.load_replica_addresses(cluster);
        out.push(Effect::ServicesChanged);
        let (ipv4, ipv6) = (prefix.to_string(), prefix6.to_string());
        out.event("network", Event::PodSubnetAssigned { ipv4, ipv6 });
        out.republish();
    }

    fn prefix_lost(&mut self, prefix: Prefix4, to: &str, out: &mut Outbox) {
        out.event("network", Event::PodSubnetLost { subnet: prefix.to_string(), node: to.into() });
        (self.addresses, self.retry) = (None, None);
        self.address_queue.wake();
        out.push(Effect::ServicesChanged);
        out.republish();
        out.push(Effect::FailPods(format!("the pod's subnet {prefix} now belongs to node {to}")));
    }

    pub(super) fn peers_changed(&mut self) {
        self.peers_stale = true;
    }

    /// Gives the overlay its peers. Keys come from certified records and prefixes from claims,
    /// never from a node's own record: a compromised node could attract another's packets.
    pub(super) fn update_peers(&mut self, cluster: &Cluster, out: &mut Outbox) {
        let now_us = cluster.clock.now_us();
        if now_us < self.peers_paused_until_us || !std::mem::take(&mut self.peers_stale) {
            return;
        }
        let pause_us = PEERS_PAUSE_US * (cluster.batch_factor() - 1) + cluster.overload_pause_us();
        self.peers_paused_until_us = now_us + pause_us;
        let me = &cluster.config.name;
        let peers =
            cluster.nodes.iter().filter(|(name, _)| *name != me).filter_map(|(name, record)| {
                let listed: SocketAddr = record.overlay.parse().ok()?;
                let (endpoint, nat) = (
                    routes::routed(cluster, name, listed),
                    routes::nat_towards(cluster, name, record),
                );
                let certified = cluster.trust.node(name)?.overlay;
                let public_key = PublicKey(certified.as_slice().try_into().ok()?);
                let (prefix4, prefix6) = self.ipam.prefixes_of(name);
                let (name, machine) = (name.clone(), listed.ip());
                Some(Peer { name, public_key, endpoint, machine, nat, prefix4, prefix6 })
            });
        for peer in self.overlay.set_peers(peers.collect()) {
            let (node, error) = (peer.name.to_string(), peer.why.to_string());
            out.event(format!("node/{node}"), Event::OverlayPeerRejected { node, error });
        }
    }

    /// Lets this agent's tables replace those that the overlay process has from the previous one.
    pub(super) fn commit_overlay(&self, out: &mut Outbox) {
        if let Err(error) = self.overlay.commit() {
            set_overlay_failure(Some(error.to_string()), out);
        }
    }

    pub(super) fn settings_changed(&self, config: &NodeConfig) {
        // The setting has been checked.
        let _ = self.overlay.set_mtu(config.pod_mtu.unwrap_or(MTU_DEFAULT));
    }

    /// Reports restarts of the overlay process, and the nodes that even packets of the minimum MTU
    /// do not reach.
    pub(super) fn check_overlay(&self, out: &mut Outbox) {
        let (exit, failure) = self.overlay.take_failure();
        let has_failed = out.has_condition(ConditionReason::OverlayUpdateFailed);
        if let Some(error) = exit.filter(|_| !has_failed) {
            out.event("network", Event::OverlayRestarted { error });
        }
        set_overlay_failure(failure, out);
        match path_mtu_condition(&self.overlay.narrow_paths()) {
            Some(condition) => {
                out.set_condition(&condition);
            }
            None => out.clear_condition(ConditionReason::PathMtuTooSmall),
        }
    }
}

/// One process has the peers, services and policies, so their conditions hold together.
fn set_overlay_failure(error: Option<String>, out: &mut Outbox) {
    use ConditionReason::{NetworkPolicyFailed, OverlayUpdateFailed, ServiceUpdateFailed};
    let conditions = error.into_iter().flat_map(|error| {
        [
            Condition::OverlayUpdateFailed { error: error.clone() },
            Condition::ServiceUpdateFailed { error: error.clone() },
            Condition::NetworkPolicyFailed { error },
        ]
    });
    let reasons = [OverlayUpdateFailed, ServiceUpdateFailed, NetworkPolicyFailed];
    out.replace_conditions(&reasons, Vec::from_iter(conditions));
}

/// Opens the overlay with the node's certified key.
fn open_overlay(
    config: &NodeConfig,
    credentials: &Credentials,
    ipam: &Ipam,
    launcher: Box<dyn Launcher>,
) -> anyhow::Result<Overlay> {
    let key = SecretKey::from_bytes(credentials.overlay_key()?);
    let bind = config.listen_addr(config.overlay_addr());
    let settings = Config {
        machine: config.address,
        mtu: config.pod_mtu.unwrap_or(MTU_DEFAULT),
        workers: crate::overlay::workers()?,
        ..overlay_config(bind, key, credentials, ipam)
    };
    // The run directory lives as long as pods do, so their connections survive any process.
    let path = config.run.join("flows");
    let file = fs::File::options().create(true).read(true).write(true).truncate(false).open(&path);
    let flows = Some(file.with_context(|| format!("cannot open {}", path.display()))?);
    let host = Host { launcher, build: ingress::control::build(), flows };
    Overlay::open(settings, host).with_context(|| {
        format!("the overlay cannot use UDP {bind}: is another agent running on this machine?")
    })
}

/// An overlay without pods for a node in maintenance. It needs no disk, no further process and no
/// port that may be in use.
fn open_idle_overlay(credentials: &Credentials, ipam: &Ipam) -> anyhow::Result<Overlay> {
    let mut rng = StdRng::try_from_rng(&mut rand::rngs::SysRng)
        .context("cannot get random bytes from the kernel")?;
    let key = SecretKey::generate(&mut rng);
    let bind = SocketAddr::from(([127, 0, 0, 1], 0));
    let host = Host { launcher: Box::new(InProcess::default()), build: String::new(), flows: None };
    Overlay::open(Config { gso: Gso::Off, ..overlay_config(bind, key, credentials, ipam) }, host)
        .context("cannot start the overlay network thread")
}

fn overlay_config(
    bind: SocketAddr,
    key: SecretKey,
    credentials: &Credentials,
    ipam: &Ipam,
) -> Config {
    Config {
        bind,
        machine: bind.ip(),
        static_key: key,
        psk: Psk::from_bytes(credentials.derive("overlay")),
        // Must grow with every start. If the clock went back, handshakes are refused until it has
        // passed the old value.
        boot: setup::host::wall_ms(),
        mtu: MTU_DEFAULT,
        range4: ipam.range(),
        prefix4: None,
        prefix6: ipam.prefix6(),
        overlay6: ipam.overlay6(),
        egress: false,
        gso: Gso::Auto,
        workers: 1,
    }
}

fn path_mtu_condition(paths: &[(String, Option<u16>)]) -> Option<Condition> {
    let names: Vec<&str> =
        paths.iter().filter(|(_, mtu)| mtu.is_none()).map(|(name, _)| name.as_str()).collect();
    let more = match names.len().checked_sub(NAMED_MAX) {
        None | Some(0) => String::new(),
        Some(more) => format!(" and {more} more"),
    };
    let named = names.get(..NAMED_MAX.min(names.len()))?.join(", ");
    let (mtu, nodes) = (LINK_MTU_MIN.into(), named + &more);
    (!names.is_empty()).then_some(Condition::PathMtuTooSmall { mtu, nodes })
}

#[cfg(test)]
mod tests {
    use super::path_mtu_condition;

    #[test]
    fn the_condition_names_unreachable_nodes() {
        let node = |n: usize| (format!("n{n}"), n.is_multiple_of(2).then_some(1_340));
        assert_eq!(path_mtu_condition(&[]), None);
        assert_eq!(path_mtu_condition(&[node(2)]), None, "pods there are reached");
        let two = path_mtu_condition(&[node(1), node(2), node(3)]).unwrap().to_string();
        assert!(two.starts_with("packets of 1280 bytes do not reach n1, n3, but"), "{two}");
        let many = path_mtu_condition(&(0..20).map(node).collect::<Vec<_>>()).unwrap().to_string();
        assert!(many.contains("n7, n9 and 5 more,"), "{many}");
    }
}
