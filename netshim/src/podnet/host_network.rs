//! Maintains the host's side of the pod network, and repairs it when another program changes it.
//!
//! ```text
//! netlink notification, or every 4 s ─▶ check firewall, forwarding, mesh0 ─▶ repair, report
//!                                                                              │ rejected
//!                                                                              ▼
//!                                       mesh0 is down: pods reach neither the host nor outside
//! ```
//!
//! Reloading Debian's nftables deletes all tables (`flush ruleset`), `sysctl --system` may disable
//! forwarding, and systemd-networkd removes addresses from every link that it manages.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use compact::BTreeMap;

use super::forward_policy::ForwardPolicy;
use super::notices::Notices;
use super::{HostConfig, close_host, host, repair_host, source_routing, update_host};
use crate::listening::{self, InUse};
use crate::nft::{self, GuardedLinks, PortMapping};
use crate::{Error, Overlay, conntrack};

/// The check interval in the absence of notifications.
const CHECK_INTERVAL: Duration = Duration::from_secs(4);
/// The bounds of the backoff while the kernel rejects the repair.
const RETRY_FIRST: Duration = Duration::from_secs(1);
const RETRY_LAST: Duration = Duration::from_secs(60);
/// The pause after a check, as a multiple of its duration, and its cap. This bounds the cost of a
/// firewall that changes constantly.
const PAUSE_SHARE: u32 = 9;
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The host's firewall, forwarding and `mesh0`. All instances in one network namespace share their
/// state. Calls are serialised and may block for milliseconds.
pub struct HostNetwork {
    shared: Arc<NetworkState>,
}

#[derive(Default)]
struct NetworkState {
    state: Mutex<State>,
    /// Whether pods may use IPv6. It is apart from the state so that setting it never blocks.
    ipv6: AtomicBool,
}

/// By the inode of their network namespace.
static STATES: Mutex<BTreeMap<u64, Weak<NetworkState>>> = Mutex::new(BTreeMap::new());

impl Default for HostNetwork {
    /// The instance for the calling thread's network namespace.
    fn default() -> Self {
        let netns = std::fs::metadata("/proc/thread-self/ns/net").map_or(0, |netns| netns.ino());
        let mut states = STATES.lock().unwrap_or_else(PoisonError::into_inner);
        states.retain(|_, state| state.strong_count() > 0);
        let shared = states.get(&netns).and_then(Weak::upgrade).unwrap_or_default();
        states.insert(netns, Arc::downgrade(&shared));
        Self { shared }
    }
}

#[derive(Default)]
struct State {
    /// None until the node has addresses.
    wanted: Option<(HostConfig, Weak<Overlay>)>,
    ports: Vec<PortMapping>,
    /// Loopback ports reserved for host programs; see [`listening::on_loopback`].
    own: Vec<PortMapping>,
    edge: nft::Edge,
    /// The table has an older `edge`.
    is_stale: bool,
    /// Whether a UDP port was ever published.
    datagrams: bool,
    table: nft::Table,
    /// Why pods are cut off from the host and from egress.
    closed: Option<String>,
}

/// The result of a check.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct CheckResult {
    /// The things that another program had removed and that were restored.
    pub repaired: Vec<String>,
    /// Why pods are cut off from the host and from egress.
    pub closed: Option<String>,
}

impl HostNetwork {
    /// Creates or updates `mesh0` and its firewall, and attaches it to the overlay. Ports
    /// published by an earlier agent are kept. If the kernel rejects the firewall, `mesh0` stays
    /// down and the result says why.
    ///
    /// Nothing else may configure `mesh0`: a check in between would restore the old addresses.
    ///
    /// # Errors
    /// [`Error::Tun`], [`Error::Netlink`]: `mesh0` is missing or incomplete. Call it again.
    pub fn set_up(
        &self,
        config: HostConfig,
        overlay: &Arc<Overlay>,
    ) -> Result<Option<String>, Error> {
        let mut state = self.state();
        if state.wanted.is_none() {
            // Ports that cannot be read back are published again later.
            state.ports = nft::published().unwrap_or_default();
        }
        state.wanted = Some((config.clone(), Arc::downgrade(overlay)));
        state.edge.gateway = config.prefix4.map(|prefix| prefix.gateway());
        state.is_stale = true;
        let guarded = state.repair_firewall(None, &mut Vec::new());
        let opened = state.open(&config, overlay, guarded);
        opened.inspect_err(|error| state.closed = Some(error.to_string()))?;
        Ok(state.closed.clone())
    }

    /// Publishes exactly these ports, except those that host programs use, which are returned.
    ///
    /// # Errors
    /// [`Error::Netlink`] if the kernel rejects the table. The previous ports stay published.
    pub fn publish(&self, ports: &[PortMapping]) -> Result<Vec<InUse>, Error> {
        let in_use = listening::in_use(ports);
        let mut state = self.state();
        // A program that starts later does not take a port from an app.
        let lost = |one: &InUse| !state.ports.iter().any(|held| held.has(one));
        let mut in_use: Vec<InUse> = in_use.into_iter().filter(lost).collect();
        // A floating address leads to no program of the host.
        in_use.retain(|one| {
            state.edge.floating.iter().all(|(ip, _)| Some(*ip) != one.address.map(IpAddr::V4))
        });
        let ports = ports.iter().flat_map(|port| port.without(&in_use)).collect();
        let before = std::mem::replace(&mut state.ports, ports);
        if state.closed.is_none()
            && let Err(error) = state.write_table()
        {
            state.ports = before;
            return Err(error);
        }
        Ok(in_use)
    }

    /// Sets the floating addresses of [`nft::Edge`]. After a failure the next check tries again.
    pub fn set_floating(&self, floating: Vec<(IpAddr, bool)>) {
        self.change_edge(|edge| edge.floating = floating);
    }

    /// The same for the address at which other nodes reach the API through the overlay.
    pub fn set_overlay_api(&self, addr: Option<SocketAddr>) {
        self.change_edge(|edge| edge.overlay_api = addr);
    }

    /// The same for the pods that may reach the host's servers or the API, and the ports that all
    /// may reach.
    pub fn admit(&self, pods: Vec<Ipv4Addr>, api: Vec<(IpAddr, SocketAddr)>, ingress: Vec<u16>) {
        self.change_edge(|edge| {
            (edge.host_clients, edge.api_clients, edge.ingress_ports) = (pods, api, ingress);
        });
    }

    fn change_edge(&self, change: impl FnOnce(&mut nft::Edge)) {
        let mut state = self.state();
        let before = state.edge.clone();
        change(&mut state.edge);
        if state.edge != before {
            state.is_stale = true;
            if state.wanted.is_some() && state.closed.is_none() {
                let _ = state.write_table();
            }
        }
    }

    /// Lets the pods' IPv6 leave the machine, from the next check on. It does not block.
    pub fn set_ipv6(&self, is_enabled: bool) {
        self.shared.ipv6.store(is_enabled, Ordering::Relaxed);
    }

    /// Checks the setup and repairs any changes.
    pub fn check(&self) -> CheckResult {
        self.check_and_repair(None)
    }

    /// `by` names the program that last changed a firewall.
    fn check_and_repair(&self, by: Option<&str>) -> CheckResult {
        let mut state = self.state();
        let Some((config, overlay)) = state.wanted.clone() else { return CheckResult::default() };
        let Some(overlay) = overlay.upgrade() else {
            *state = State::default();
            return CheckResult::default();
        };
        let ipv6 = self.shared.ipv6.load(Ordering::Relaxed);
        state.is_stale |= std::mem::replace(&mut state.edge.ipv6, ipv6) != ipv6;
        let mut repaired = Vec::new();
        let guarded = state.repair_firewall(by, &mut repaired);
        let result = if guarded.is_err() || state.closed.is_some() {
            state.open(&config, &overlay, guarded)
        } else {
            repair_host(&config).and_then(|missing| {
                let Some(missing) = missing else {
                    repaired.push("mesh0 was deleted".into());
                    return state.open(&config, &overlay, guarded);
                };
                repaired.extend(missing);
                Ok(())
            })
        };
        if let Err(error) = result {
            state.closed = Some(error.to_string());
        }
        CheckResult { repaired, closed: state.closed.clone() }
    }

    /// Stops watching, because the overlay is about to end.
    pub fn release(&self) {
        *self.state() = State::default();
    }

    /// Runs a check on every change notification until the network is released. Noteworthy results
    /// go to `report`, which can return `false` to stop.
    pub fn watch(&self, mut report: impl FnMut(CheckResult) -> bool) {
        let (mut notices, mut pause) = (Notices::of_host_network(), RETRY_FIRST);
        // The caller of `set_up` knows of its failure, and waits to hear of the repair.
        let mut told = self.state().closed.clone();
        let mut policy = ForwardPolicy::default();
        loop {
            let wait = if told.is_some() { pause } else { CHECK_INTERVAL };
            let waiting = Instant::now();
            let by = notices.wait(wait);
            told = told.or_else(|| self.state().closed.clone());
            let (was_notified, began) = (waiting.elapsed() < wait, Instant::now());
            let mut result = self.check_and_repair(by.as_deref());
            if self.state().wanted.is_some() && policy.repair() {
                result
                    .repaired
                    .push("the FORWARD policy of iptables dropped the pods' packets".into());
            }
            let took = began.elapsed();
            pause = if result.closed.is_some() { (pause * 2).min(RETRY_LAST) } else { RETRY_FIRST };
            let news = !result.repaired.is_empty() || result.closed != told;
            told.clone_from(&result.closed);
            if (news && !report(result)) || self.state().wanted.is_none() {
                return;
            }
            if was_notified {
                std::thread::sleep((took * PAUSE_SHARE).min(PAUSE_MAX));
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // The next check repairs whatever a panicking holder left.
        self.shared.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn write_table(&mut self) -> Result<(), Error> {
        self.own = listening::on_loopback(&self.ports);
        let ports = [&self.ports[..], &self.own].concat();
        self.table.write(&ports, &self.edge)?;
        self.is_stale = false;
        self.datagrams |= ports.iter().any(|port| !port.tcp);
        if let Some((config, _)) = self.wanted.as_ref().filter(|_| self.datagrams) {
            // After a failure clients wait for their entries to expire; the ports are published
            // anyway.
            let _ = conntrack::delete_stale(&ports, config.range4);
        }
        Ok(())
    }

    fn repair_firewall(
        &mut self,
        by: Option<&str>,
        repaired: &mut Vec<String>,
    ) -> Result<(), Error> {
        let forwarding = GuardedLinks::read(self.edge.ipv6);
        if forwarding != self.edge.forwarding {
            (self.edge.forwarding, self.is_stale) = (forwarding, true);
        }
        let by_source = self.wanted.as_ref().is_some_and(|(it, _)| source_routing::prepare(it));
        self.is_stale |= std::mem::replace(&mut self.edge.routes_by_source, by_source) != by_source;
        // If the check fails, assume that the table is gone.
        if !self.table.is_intact().unwrap_or(false) {
            self.write_table()?;
            if self.closed.is_none() {
                let by = by.map(|by| format!(" by {by}")).unwrap_or_default();
                repaired.push(format!("nftables table `inet {}` was changed{by}", nft::TABLE));
            }
        } else if self.is_stale || listening::on_loopback(&self.ports) != self.own {
            self.write_table()?;
        }
        self.edge.forwarding.enable()
    }

    /// Passes traffic between the host and its pods only while the firewall is in place. Without
    /// it, pods could reach the host's services.
    fn open(
        &mut self,
        config: &HostConfig,
        overlay: &Arc<Overlay>,
        guarded: Result<(), Error>,
    ) -> Result<(), Error> {
        self.closed = guarded.err().map(|error| error.to_string());
        if self.closed.is_some() {
            close_host()?;
            GuardedLinks::disable()?;
            overlay.set_egress(false);
            return Ok(());
        }
        // The overlay keeps `mesh0` for good; a later prefix only changes its addresses.
        if overlay.has_host() {
            update_host(config)?;
        } else {
            overlay.set_host(host(config)?)?;
        }
        overlay.set_egress(true);
        Ok(())
    }
}
