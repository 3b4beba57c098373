//! The machine under the node: its supervisor (PID 1 or systemd), cordon and drain, shutdown.

mod availability;
mod operations;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use events::{Condition, ConditionReason, Event};
use initd::init::link::{ALIVE_EVERY_MS, AgentEnd, ToAgent, ToInit};
use initd::init::systemd::Service;
use mio::Interest;
use mio::unix::SourceFd;
use sched::NodeRecord;
use setup::boot_facts::{self, Boot, Net};
use setup::config::{NodeConfig, NodeFile};
use setup::host;
use tokio::sync::oneshot;
use wiring::availability::Availability;
use wiring::shutdown::{self, Purpose, Shutdown};

use super::outbox::Effect;
use super::{Cluster, LocalPods, Outbox};
use crate::event_loop::{Exit, INIT};

/// The interval of the periodic checks, and of the heartbeat to systemd.
const HEARTBEAT_US: u64 = 1_000_000;
/// A heartbeat waits this long for a wake-up by gossip, which saves one of its own.
const HEARTBEAT_SLACK_US: u64 = 300_000;
/// How long a new kernel has to be healthy to be confirmed.
const KERNEL_TRIAL_US: u64 = 10_000_000;
/// How long a name conflict is reported after it was last seen.
const NAME_CONFLICT_US: u64 = 60_000_000;
/// The most that the agent needs after a drain to publish its last records and leave.
const LEAVE_TIME: Duration = Duration::from_secs(5);

/// Measured once: none of this changes while the machine runs.
struct Facts {
    kernel: String,
    /// The boot image.
    image: String,
    booted_ms: u64,
    cpu_milli: u64,
    memory_bytes: u64,
}

/// How the machine boots. The fields are those of [`NodeRecord`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BootReport {
    pub(crate) build: String,
    pub(crate) slot: String,
    pub(crate) is_installed: bool,
    pub(crate) is_on_trial: bool,
    pub(crate) boots_peers: bool,
    pub(crate) dhcp_server: String,
    pub(crate) is_bios: bool,
    pub(crate) tries_network: bool,
    pub(crate) switches: Vec<String>,
    /// The label `rack` by those, unless the node has another; empty if none.
    pub(crate) rack: String,
}

/// The process that keeps the agent running.
struct Supervisor {
    /// Set if PID 1 is Quelea's.
    link: Option<AgentEnd>,
    /// Set if the agent is a systemd service.
    service: Option<Service>,
    /// Requests that wait for a refusal from PID 1.
    waiters: Vec<oneshot::Sender<String>>,
    /// The boot phase that PID 1 reported last.
    phase: String,
    /// The next heartbeat to PID 1.
    alive_due_us: u64,
}

impl Supervisor {
    fn send_alive(&mut self, now_us: u64) {
        if now_us >= self.alive_due_us {
            self.alive_due_us = now_us - now_us % HEARTBEAT_US + ALIVE_EVERY_MS * 1000;
            self.send(&ToInit::Alive);
        }
    }

    fn send(&mut self, message: &ToInit) {
        let Some(link) = &self.link else { return };
        match link.send(message) {
            Ok(true) => {}
            Ok(false) => tracing::warn!(%message, "cannot notify init (PID 1): its queue is full"),
            Err(error) => {
                tracing::warn!(%error, "lost the connection to init (PID 1)");
                self.link = None;
            }
        }
    }
}

#[derive(Default)]
struct ShutdownState {
    /// The next agent is to be a full one.
    ends_maintenance: bool,
    drained: bool,
    exit: Option<Exit>,
}

pub struct Machine {
    pub(super) shutdown: Shutdown,
    supervisor: Supervisor,
    facts: Facts,
    /// The findings of PID 1.
    boot: Boot,
    pub(super) report: BootReport,
    /// `node.toml` as written, and its path.
    file: NodeFile,
    file_path: PathBuf,
    /// Why the node runs no pods and waits for an operator.
    maintenance: Option<String>,
    availability: Availability,
    /// What PID 1 is asked to do once the node is cleared.
    due_power: Option<initd::machine::Power>,
    kernel_confirmed: bool,
    healthy_since_us: Option<u64>,
    name_conflict_until_us: u64,
    heartbeat_us: u64,
    ending: ShutdownState,
}

impl Machine {
    /// With `maintenance`, the node runs no pods for that reason and waits for an operator.
    pub fn new(
        file: NodeFile,
        file_path: PathBuf,
        link: Option<AgentEnd>,
        maintenance: Option<&str>,
    ) -> Self {
        let cmdline = boot_facts::read("/proc/cmdline".as_ref());
        let mut words = cmdline.split_ascii_whitespace();
        let image = words.find_map(|word| word.strip_prefix(setup::upgrade::IMAGE_WORD));
        let service = if link.is_none() { Service::from_env() } else { None };
        let boot = Boot::read(&file.run);
        let (cpu_milli, memory_bytes) = host::allocatable(&file.state);
        // The monitor completes this; until then a trial must not look confirmed.
        let report = BootReport {
            build: file_path.parent().map(boot_facts::build).unwrap_or_default(),
            slot: boot.slot.clone(),
            is_installed: !boot.slot.is_empty(),
            is_on_trial: boot.is_trial,
            ..super::rack_file::first_report(file_path.parent().filter(|_| !boot.state.is_empty()))
        };
        Self {
            shutdown: Shutdown::default(),
            supervisor: Supervisor {
                link,
                service,
                waiters: Vec::new(),
                phase: String::new(),
                alive_due_us: 0,
            },
            facts: Facts {
                kernel: host::kernel(),
                image: image.unwrap_or_default().to_owned(),
                booted_ms: host::booted_ms(),
                cpu_milli,
                memory_bytes,
            },
            boot,
            report,
            file,
            file_path,
            maintenance: maintenance.map(str::to_owned),
            availability: Availability::default(),
            due_power: None,
            kernel_confirmed: false,
            healthy_since_us: None,
            name_conflict_until_us: 0,
            heartbeat_us: 0,
            ending: ShutdownState::default(),
        }
    }

    pub fn in_maintenance(&self) -> bool {
        self.maintenance.is_some()
    }

    /// The link to PID 1, if that is Quelea's.
    pub fn link(&self) -> Option<&AgentEnd> {
        self.supervisor.link.as_ref()
    }

    /// Whether its volumes move away.
    pub(super) fn is_draining(&self) -> bool {
        self.availability.moves_volumes()
    }

    /// Whether its pods move away, with or without their volumes.
    pub(super) fn is_evicting(&self) -> bool {
        self.availability.evicts()
    }

    pub(crate) fn is_kernel_confirmed(&self) -> bool {
        self.kernel_confirmed
    }

    /// `node.toml` as written.
    pub(crate) fn file(&self) -> &NodeFile {
        &self.file
    }

    pub(crate) fn config_path(&self) -> &std::path::Path {
        &self.file_path
    }

    /// Set when the event loop has to end.
    pub(super) fn exit(&self) -> Option<Exit> {
        self.ending.exit
    }

    /// Whether the pods have been stopped because the machine shuts down.
    pub(super) fn is_drained(&self) -> bool {
        self.ending.drained
    }

    /// The faults that PID 1 found, and the cause of maintenance.
    pub(super) fn boot_conditions(&self) -> impl Iterator<Item = Condition> {
        let faults = self.boot.faults.iter().cloned().map(|error| Condition::BootFault { error });
        faults.chain(self.maintenance.clone().map(|cause| Condition::Maintenance { cause }))
    }

    pub(super) fn describe(&self, config: &NodeConfig, record: &mut NodeRecord) {
        let (facts, capacity) = (&self.facts, &config.capacity);
        if !self.in_maintenance() {
            record.cpu_milli = capacity.cpu.map_or(facts.cpu_milli, |cpu| (cpu * 1000.0) as u64);
            record.memory_bytes = capacity.memory_mib.map_or(facts.memory_bytes, |mib| mib << 20);
            record.overlay = config.overlay_addr().to_string();
        }
        record.uuid = self.boot.uuid.clone();
        record.state = self.boot.state.clone();
        record.kernel = facts.kernel.clone();
        record.image = facts.image.clone();
        record.booted_ms = facts.booted_ms;
        record.auto_rebalance = config.auto_rebalance;
        self.availability.describe(record);
        record.stays = self.shutdown.stays();
        record.phase = self.supervisor.phase.clone();
        record.kernel_confirmed = self.kernel_confirmed;
        let report = self.report.clone();
        (record.build, record.slot, record.dhcp_server) =
            (report.build, report.slot, report.dhcp_server);
        (record.installed, record.on_trial) = (report.is_installed, report.is_on_trial);
        (record.boots_peers, record.bios) = (report.boots_peers, report.is_bios);
        (record.tries_network, record.switches) = (report.tries_network, report.switches);
        if !report.rack.is_empty() && !record.labels.contains_key("rack") {
            record.labels.insert("rack".into(), report.rack);
            let from =
                record.label_from.iter().map(|(key, from)| (key.to_string(), from.to_string()));
            let from = from.chain([("rack".into(), "its switch".into())]);
            record.label_from = compact::BTreeMap::from_iter(from).into();
        }
    }

    pub(super) fn next_deadline(&self) -> u64 {
        let heartbeat_us = self.heartbeat_us + HEARTBEAT_SLACK_US;
        self.shutdown.next_deadline().map_or(heartbeat_us, |at| at.min(heartbeat_us))
    }

    pub(super) fn is_heartbeat_due(&self, now_us: u64) -> bool {
        now_us >= self.heartbeat_us
    }

    /// Shows the supervisor that the event loop runs, and checks the machine.
    pub(super) fn heartbeat(
        &mut self,
        now_us: u64,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) {
        self.heartbeat_us = (now_us / HEARTBEAT_US + 1) * HEARTBEAT_US;
        self.supervisor.send_alive(now_us);
        self.notify_status(cluster, pods);
        self.read_systemd(cluster, pods, out);
        if now_us >= self.name_conflict_until_us {
            out.clear_condition(ConditionReason::NodeNameConflict);
        }
        self.check_availability(cluster, out);
        self.check_address(cluster, out);
        self.check_uuid(cluster, out);
        self.check_kernel_trial(now_us, cluster);
    }

    pub(super) fn notify_ready(&mut self, cluster: &Cluster, pods: &LocalPods) {
        self.supervisor.send(&ToInit::Ready);
        self.notify_status(cluster, pods);
    }

    /// Reports to systemd. The node is ready once it has joined or has stopped waiting for seeds.
    pub(super) fn notify_status(&mut self, cluster: &Cluster, pods: &LocalPods) {
        let ready = !cluster.is_waiting_for_seeds() || self.in_maintenance();
        let status = match &self.maintenance {
            Some(reason) => format!("maintenance: {reason}"),
            None if !ready => "waiting for other nodes".into(),
            None if cluster.has_joined() => format!("{} pods", pods.count()),
            None => format!("{} pods; no other node answers", pods.count()),
        };
        let serves = self.shutdown.serves();
        if let Some(service) = &mut self.supervisor.service {
            service.tell(ready, serves.then_some(&status));
        }
    }

    /// Handles pending messages of PID 1 or systemd.
    pub(super) fn read_supervisor(
        &mut self,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) {
        self.read_systemd(cluster, pods, out);
        loop {
            let Some(link) = &self.supervisor.link else { return };
            match link.receive() {
                Ok(Some(message)) => self.handle_init(message, cluster, pods, out),
                Ok(None) => return,
                Err(containers::Error::Format { .. }) => {}
                Err(error) => {
                    tracing::warn!(%error, "lost the connection to init (PID 1)");
                    self.supervisor.link = None;
                }
            }
        }
    }

    fn handle_init(
        &mut self,
        message: ToAgent,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) {
        match message {
            ToAgent::Phase { phase, reason } => {
                self.supervisor.phase = match reason.as_str() {
                    "" => phase.name().to_owned(),
                    reason => format!("{}: {reason}", phase.name()),
                };
                out.republish();
            }
            ToAgent::Drain { within_ms: offered_ms, power, by_button } => {
                let grace_ms = pods.shutdown_ms(cluster);
                let needed_ms = shutdown::drain_ms(u64::from(offered_ms) / 2, grace_ms);
                let limit_s = cluster.config.power_button_seconds.filter(|_| by_button);
                let within_ms = needed_ms.min(limit_s.unwrap_or(u64::MAX).saturating_mul(1000));
                let total_ms = u128::from(within_ms) + LEAVE_TIME.as_millis();
                let total_ms = u32::try_from(total_ms).unwrap_or(u32::MAX);
                self.supervisor.send(&ToInit::Extend { within_ms: total_ms });
                out.event("machine", Event::ShutdownStarted { action: power.name(), within_ms });
                // PID 1 has accepted the request. Its callers are answered now, because an
                // idle machine is off before their wait for a refusal would time out.
                self.supervisor.waiters.clear();
                out.push(Effect::Shutdown(shutdown::Input::Drain { within_ms, grace_ms }));
            }
            ToAgent::Refused { reason } => {
                out.event("machine", Event::PowerRequestRefused { error: reason.clone() });
                for waiting in std::mem::take(&mut self.supervisor.waiters) {
                    super::reply(waiting, reason.clone());
                }
            }
        }
    }

    /// Handles SIGTERM: the agent exits and its pods keep running, unless systemd stops them too.
    pub(super) fn quit(&mut self, registry: &mio::Registry, out: &mut Outbox) {
        if self.ending.drained {
            self.ending.exit = Some(Exit::Quit);
        } else if self.shutdown.serves() && !self.query_systemd(registry) {
            quit_leaving_pods(out);
        }
    }

    /// systemd sends the same signal for a restart and for a shutdown. Returns true if a query
    /// about which it is is under way.
    fn query_systemd(&mut self, registry: &mio::Registry) -> bool {
        let Some(service) = &mut self.supervisor.service else { return false };
        if service.is_querying() {
            return true;
        }
        let asked = service
            .ask()
            .and_then(|answer| registry.register(&mut SourceFd(&answer), INIT, Interest::READABLE));
        if let Err(error) = &asked {
            tracing::warn!(%error, "cannot ask systemd whether the machine is shutting down");
        }
        asked.is_ok()
    }

    /// Acts on the answer to [`Self::query_systemd`], if it has arrived.
    fn read_systemd(&mut self, cluster: &Cluster, pods: &LocalPods, out: &mut Outbox) {
        let Some(service) = &mut self.supervisor.service else { return };
        match service.answer() {
            None => {}
            Some(false) => quit_leaving_pods(out),
            Some(true) => {
                let grace_ms = pods.shutdown_ms(cluster);
                let within_ms = shutdown::drain_ms(shutdown::MOVE_MS, grace_ms);
                out.event("machine", Event::SystemdStopping { within_ms });
                if let Some(service) = &self.supervisor.service {
                    let within = Duration::from_millis(within_ms) + LEAVE_TIME;
                    service.stopping(within, "moving pods to other nodes");
                }
                out.push(Effect::Shutdown(shutdown::Input::Drain { within_ms, grace_ms }));
            }
        }
    }

    pub(super) fn shutdown_done(&mut self, purpose: Purpose) {
        match purpose {
            Purpose::Power => {
                self.ending.drained = true;
                self.supervisor.send(&ToInit::Drained);
                if self.supervisor.link.is_none() {
                    self.ending.exit = Some(Exit::Quit);
                }
            }
            Purpose::Quit => {
                let serve = self.ending.ends_maintenance && self.supervisor.link.is_none();
                self.ending.exit = Some(if serve { Exit::Serve } else { Exit::Quit });
            }
        }
    }

    /// Restarts the agent if the machine got another address: its sockets are bound to the old one.
    fn check_address(&self, cluster: &Cluster, out: &mut Outbox) {
        let is_fixed = self.file.address.is_some() && self.boot.state.is_empty();
        if is_fixed || !self.shutdown.serves() {
            return;
        }
        let net = Net::read(&cluster.config.run);
        if let Some(address) =
            net.address.map(|own| self.file.address.filter(|_| !net.has_settings).unwrap_or(own))
            && address != cluster.config.address
        {
            let (old, new) = (cluster.config.address.to_string(), address.to_string());
            out.event("machine", Event::NodeAddressChanged { old, new });
            out.push(Effect::Shutdown(shutdown::Input::Quit));
        }
    }

    /// Two machines share an SMBIOS UUID if one is a clone, or if the vendor set none of its own.
    fn check_uuid(&self, cluster: &Cluster, out: &mut Outbox) {
        let uuid = &self.boot.uuid;
        let me = &cluster.config.name;
        let same = |(name, record): &(&String, &Arc<NodeRecord>)| {
            *name != me && !uuid.is_empty() && record.uuid == *uuid && cluster.is_live(name)
        };
        let names: Vec<&str> =
            cluster.nodes.iter().filter(same).map(|(name, _)| name.as_str()).collect();
        if names.is_empty() {
            return out.clear_condition(ConditionReason::DuplicateMachineUuid);
        }
        let condition =
            Condition::DuplicateMachineUuid { uuid: uuid.clone(), nodes: names.join(", ") };
        if out.set_condition(&condition) {
            out.event("machine", condition);
        }
    }

    /// Confirms a kernel on trial once the node has seen a majority for long enough.
    fn check_kernel_trial(&mut self, now_us: u64, cluster: &Cluster) {
        if self.kernel_confirmed {
            return;
        }
        let gossip = cluster.gossip();
        let me = &gossip.me().name;
        let others = || gossip.members().filter(|m| m.name != *me);
        let roster = others().filter(|m| m.state != gossip::State::Left).count() + 1;
        let live = others().filter(|m| m.state.is_live()).count() + 1;
        let healthy = cluster.has_joined() && live * 2 > roster && self.shutdown.serves();
        // An installed machine has a state disk, unless its new kernel cannot use it.
        let lacks_disk = self.boot.is_trial && self.boot.state != "disk";
        if !healthy || lacks_disk || self.in_maintenance() {
            self.healthy_since_us = None;
            return;
        }
        let since = *self.healthy_since_us.get_or_insert(now_us);
        if now_us >= since + KERNEL_TRIAL_US {
            self.kernel_confirmed = true;
            self.supervisor.send(&ToInit::Kept);
        }
    }

    /// Reports that the node was unreachable for a while without noticing.
    pub(super) fn report_absence(&self, cause: &'static str, out: &mut Outbox) {
        if self.in_maintenance() {
            return;
        }
        out.event("machine", Event::NodeFenced { cause });
    }

    /// Reports another machine that uses this node's name.
    pub(super) fn name_conflict(&mut self, addr: SocketAddr, cluster: &Cluster, out: &mut Outbox) {
        let (node, address) = (cluster.config.name.clone(), addr.ip().to_string());
        let condition = Condition::NodeNameConflict { node, address };
        self.name_conflict_until_us = cluster.clock.now_us() + NAME_CONFLICT_US;
        let is_new = !out.has_condition(ConditionReason::NodeNameConflict);
        out.set_condition(&condition);
        if is_new {
            out.event("machine", condition);
            out.republish();
        }
    }
}

fn quit_leaving_pods(out: &mut Outbox) {
    out.event("agent", Event::AgentStopping {});
    out.push(Effect::Shutdown(shutdown::Input::Quit));
}
