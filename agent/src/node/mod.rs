//! One node, made of parts that each own their state.
//!
//! | part | state |
//! |---|---|
//! | `Cluster` | membership, the replicated records, the scheduler |
//! | `Network` | pod addresses, the overlay, the host's side of it |
//! | `LocalPods` | this node's pods and their shims |
//! | `Usage` | periodic measurements of those pods |
//! | `Images` | image records, fetching, garbage collection |
//! | `Volumes` | local and named volumes, their moves and copies |
//! | `Replicas` | the reports of this node's memberships in replicated volumes |
//! | `Services` | DNS, service addresses, network policy, published ports, ingress |
//! | `Sites` | the other sites: this node as a gateway, their names and routes |
//! | `Backups` | the task that needs the pod with restic |
//! | `Releases` | the releases and leases of the flock |
//! | `Limits` | how full the limits are that pods and clients share, and who fills them |
//! | [`Machine`] | PID 1 or systemd, cordon and drain, shutdown |
//!
//! A part changes only itself. It reads other parts through shared references, and asks for
//! changes to them through the `Outbox`. Three files hold the whole [`Node`]: this one (start-up,
//! timers), `dispatch` (routing between parts) and `command` (requests from other threads).
//!
//! Everything here runs on the core thread and must not block. Blocking work is a [`Job`] for the
//! worker or an order for the fetch or move threads.

pub(crate) mod admission;
pub(crate) mod backups;
pub(crate) mod cluster;
pub(crate) mod command;
mod conditions;
mod decisions;
mod dispatch;
pub(crate) mod duty;
mod error;
mod eviction;
pub(crate) mod images;
pub(crate) mod limits;
mod machine;
pub(crate) mod metrics;
mod network;
mod outbox;
mod pages;
mod pods;
pub(crate) mod rack_file;
pub(crate) mod releases;
pub(crate) mod replicas;
mod services;
pub(crate) mod settings;
mod sites;
pub(crate) mod tenancy;
#[cfg(test)]
pub(crate) mod tests;
mod usage;
pub(crate) mod views;
pub(crate) mod volume_error;
mod volumes;
pub(crate) mod why;

pub(crate) use self::volumes::quota::RetainedVersion;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ::pods::cdi::{self, Inventory};
use ::pods::worker::{Job, JobResult};
pub(crate) use ::releases::Coordinator as Releases;
use containers::cgroup::NodeCgroup;
use crossbeam_channel::Sender;
use events::{Condition, ConditionReason};
use fetch::FetchResult;
use identity::Credentials;
use imagefs::Store;
use journal::Journal;
use mio::Token;
use setup::config::NodeConfig;
use setup::host::Clock;
use storage::disk::Layer;
use tokio::sync::oneshot;

use self::backups::Backups;
pub(crate) use self::cluster::Cluster;
pub(crate) use self::cluster::storage::StorageError;
pub(crate) use self::conditions::cgroup_condition;
pub(crate) use self::error::{Error, TransferError};
pub(crate) use self::images::Images;
pub(crate) use self::limits::Limits;
pub(crate) use self::machine::BootReport;
pub use self::machine::Machine;
pub(crate) use self::network::Network;
pub(crate) use self::network::paths::{path_condition, port_name};
pub(crate) use self::network::routes::{api_route, is_direct};
pub(crate) use self::outbox::Outbox;
pub(crate) use self::pages::Page;
pub(crate) use self::pods::LocalPods;
use self::pods::PodHost;
pub(crate) use self::pods::changed_files::{endangered as endangered_files, list as changed_files};
pub use self::pods::recovery::{SurvivingPod, find_pods};
pub(crate) use self::pods::sessions::container_pid;
pub use self::pods::sessions::{AttachSession, ExecEvent, ExecRequest, ExecSession};
pub(crate) use self::pods::writers::view as volume_writers;
use self::replicas::Replicas;
pub(crate) use self::services::{Services, ingress_authority};
pub(crate) use self::sites::Sites;
use self::usage::Usage;
pub(crate) use self::volumes::{
    CopyTarget, CreationResult, MoveTarget, Reservations, UsedVolume, Volumes, Writers,
};
pub(crate) use self::volumes::{list_pools, lost_volumes};
pub use crate::event_loop::Exit;
use crate::event_loop::{GOSSIP, Handler};

/// An idle node checks its disk and rebuilds its record this often, instead of every second.
const IDLE_CHECK_S: u64 = 4;

/// Outputs that one [`Node::pump`] dispatches; the rest wait for the next turn.
const STEPS_MAX: usize = 10_000;

/// Channels to the threads that may block.
pub struct Channels {
    pub jobs: Sender<Job>,
    /// To the thread that fetches images.
    pub orders: Sender<fetch::Order>,
    /// To the thread that measures containers' writable layers.
    pub layers: Sender<Vec<Layer>>,
    /// To the threads that move volumes.
    pub moves: Sender<storage::volumes::slots::Order>,
    /// To the thread that writes app history and events to disk.
    pub journal: Journal,
}

/// Everything that a node is made from, besides its configuration.
pub struct Resources {
    pub credentials: Credentials,
    /// The public keys of nodes and operators, shared with the other threads.
    pub trust: Arc<records::Keyring>,
    pub store: Arc<Store>,
    /// `None` on a machine without cgroup v2.
    pub cgroup: Option<NodeCgroup>,
    pub channels: Channels,
    pub registry: mio::Registry,
    /// Pods of the previous agent whose shims are alive.
    pub adopted: Vec<SurvivingPod>,
    /// Claim ids of pod directories whose shims are gone.
    pub remains: Vec<String>,
    /// Conditions found during start-up.
    pub conditions: Vec<Condition>,
    pub machine: Machine,
    /// The host resources that `node.toml` grants to pods.
    pub granted: ::pods::grants::HostGrants,
    /// How writable layers are limited, for `quelea status`.
    pub layering: String,
    pub overlay: Box<dyn netshim::overlay::Launcher>,
}

pub struct Node {
    cluster: Cluster,
    network: Network,
    pods: LocalPods,
    usage: Usage,
    images: Images,
    volumes: Volumes,
    replicas: Replicas,
    services: Services,
    sites: Sites,
    backups: Backups,
    releases: Releases,
    limits: Limits,
    machine: Machine,
    out: Outbox,
}

/// A part that a [`Query`] can borrow.
pub(crate) trait Part: 'static {
    fn of(node: &Node) -> &Self;
}

macro_rules! parts {
    ($($field:ident: $part:ty),*) => {$(
        impl Part for $part {
            fn of(node: &Node) -> &Self {
                &node.$field
            }
        }
    )*};
}

parts!(cluster: Cluster, network: Network, pods: LocalPods, images: Images, volumes: Volumes);
parts!(services: Services, sites: Sites, machine: Machine, out: Outbox, backups: Backups);
parts!(releases: Releases, limits: Limits);

/// A read-only function of the parts that its parameters name, such as
/// `|pods: &LocalPods, cluster: &Cluster| …`.
pub(crate) trait Query<Parts, T> {
    fn run(self, node: &Node) -> T;
}

macro_rules! queries {
    ($(($($part:ident),+))*) => {$(
        impl<F: FnOnce($(&$part),+) -> T, T, $($part: Part),+> Query<($($part,)+), T> for F {
            fn run(self, node: &Node) -> T {
                self($($part::of(node)),+)
            }
        }
    )*};
}

queries!((A)(A, B)(A, B, C)(A, B, C, D)(A, B, C, D, E)(A, B, C, D, E, G));

/// Sends an answer; the caller may have gone away.
fn reply<T>(to: oneshot::Sender<T>, value: T) {
    let _ = to.send(value);
}

impl Node {
    /// Opens the gossip log, binds the sockets and takes over from the previous agent. Nothing is
    /// sent yet.
    pub fn open(config: NodeConfig, resources: Resources) -> anyhow::Result<Self> {
        let Resources { credentials, trust, store, channels, registry, machine, granted, .. } =
            resources;
        let clock = Clock::start();
        let maintenance = machine.in_maintenance();
        let conditions = resources.conditions.into_iter().chain(granted.conditions);
        let conditions = conditions.chain(machine.boot_conditions());
        let mut out = Outbox::new(&config.name, clock, channels.jobs, channels.journal, conditions);
        let mut cluster = Cluster::open(config, credentials, trust, clock, maintenance, &mut out)?;
        cluster.register(&registry, GOSSIP)?;
        let grants = (granted.grants, granted.namespaces, granted.features);
        let replicas = Replicas::new(&cluster.config.state, resources.cgroup.is_some());
        let mut host = PodHost::new(&cluster.config, resources.cgroup, grants, resources.layering);
        if settings::restore(&mut cluster, &machine) {
            let granted = ::pods::grants::HostGrants::open(&cluster.config.grants, None);
            host.set_grants(&cluster.config, granted, &mut out);
        }
        let mut node = Self {
            network: Network::open(&cluster, (!maintenance).then_some(resources.overlay))?,
            pods: LocalPods::new(&cluster, registry, host),
            usage: Usage::new(store.clone(), channels.layers),
            images: Images::new(store, channels.orders),
            volumes: Volumes::open(cluster.name(), &cluster.config.state, channels.moves),
            services: Services::default(),
            sites: Sites::default(),
            backups: Backups::default(),
            releases: Releases::default(),
            limits: Limits::default(),
            replicas,
            cluster,
            machine,
            out,
        };
        node.services.begin(&node.cluster, &node.network);
        node.pods.host.set_devices(Inventory::load(&cdi::DIRECTORIES), &mut node.out);
        node.recover(resources.adopted, resources.remains)?;
        Ok(node)
    }

    /// Feeds the cores the state from before the restart, in the order that they require.
    fn recover(&mut self, adopted: Vec<SurvivingPod>, remains: Vec<String>) -> anyhow::Result<()> {
        let maintenance = self.machine.in_maintenance();
        if !maintenance {
            self.images.load(&mut self.out)?;
            // Not queued: the addresses of adopted pods are checked against the prefix.
            for output in self.network.restore_prefix(&self.cluster, &mut self.out) {
                wiring::ipam_output(self, output);
            }
            self.apply_effects();
        }
        let keys = self.cluster.credentials.keyring.clone();
        wiring::introduce(self, keys);
        wiring::remember(self);
        // The scheduler needs this node's capacity before it learns of the adopted pods.
        self.publish_record();
        for pod in adopted {
            self.network.restore_address(&pod.claim, &pod.checkpoint, &mut self.out);
            let (addr, record) = (pod.checkpoint.addr, &pod.checkpoint.record);
            self.network.keep_address(addr, record, &self.cluster, &mut self.out);
            let parts = (&self.cluster, &self.network);
            self.pods.adopt(pod, parts, &self.machine.shutdown, &mut self.out);
            self.services.changed();
            self.apply_effects();
        }
        self.network.restore_free_addresses(&self.cluster);
        match maintenance {
            true => self.pods.delete_ended_claims(&self.cluster, &mut self.out),
            false => self.pods.fail_lost_claims(&remains, &self.cluster, &mut self.out),
        }
        self.apply_effects();
        for claim in remains {
            self.pods.step(::pods::Input::Remains { claim, failure: None }, &mut self.out);
        }
        // A node in maintenance never recovers: it refuses offers, and has its running pods moved.
        let input = if maintenance { sched::Input::Drain(true) } else { sched::Input::Recovered };
        self.cluster.step_sched(input, &mut self.out);
        // Every stored claim is new to this check. In the first turn it would delay probes.
        self.services.apps_changed(self.network.check_claims(&self.cluster));
        self.cluster.begin_join();
        self.pump();
        Ok(())
    }

    /// Notifies PID 1 or systemd that gossip runs and the API listens.
    pub fn notify_ready(&mut self) {
        self.machine.notify_ready(&self.cluster, &self.pods);
    }

    /// Whether the agent has ended because its machine shuts down.
    #[must_use]
    pub fn is_machine_stopping(&self) -> bool {
        self.machine.is_drained()
    }

    /// Dispatches until nothing is queued, for a command whose answer depends on the outcome.
    fn pump(&mut self) {
        for _ in 0..STEPS_MAX {
            if !self.dispatch_next() {
                if !self.out.is_record_stale() {
                    return;
                }
                self.publish_record();
            }
        }
    }

    /// Periodic work. Each part keeps its own, longer intervals.
    fn every_second(&mut self, now_us: u64) {
        self.machine.heartbeat(now_us, &self.cluster, &self.pods, &mut self.out);
        self.apply_effects();
        let Self { cluster, network, pods, usage, images, volumes, machine, out, .. } = self;
        network.check_overlay(out);
        network.review_paths(cluster, out);
        if (now_us / 1_000_000).is_multiple_of(cluster.batch_factor()) {
            network.review_distances(cluster, out);
        }
        if !machine.in_maintenance() && cluster.has_joined() {
            images.tick(now_us, cluster, out);
        }
        usage.tick(now_us, pods, cluster, out);
        self.limits.tick(cluster, network, pods, &self.services, out);
        pods.check_storage(now_us, out);
        self::pods::changed_files::check(pods, out);
        self::pods::one_off::end_without_client(pods, now_us, cluster, out);
        if !out.is_idle_second() || (now_us / 1_000_000).is_multiple_of(IDLE_CHECK_S) {
            volumes.check_disk(cluster, out);
            out.republish();
        }
        if !machine.in_maintenance() && machine.shutdown.serves() {
            volumes.tick(now_us, machine.is_draining(), cluster, pods, out);
        }
        std::mem::take(&mut pods.deferred).into_iter().for_each(|claim| self.prepare_pod(claim));
    }

    /// Recomputes derived state, once a turn however many changes there were.
    fn update_derived(&mut self) {
        self.apply_effects();
        let Self { cluster, network, pods, services, sites, out, .. } = self;
        network.update_peers(cluster, out);
        services.apps_changed(network.check_claims(cluster));
        pods.update_peer_files(cluster, network, out);
        let startable = services.update(cluster, network, pods, out);
        #[cfg(test)]
        if out.is_empty() {
            services.assert_current(cluster, network, pods);
        }
        sites.update(cluster, network, pods, services, out);
        if services.updates > 0 {
            network.commit_overlay(out);
        }
        startable.into_iter().for_each(|claim| self.prepare_pod(claim));
        if self.out.is_record_stale() {
            self.publish_record();
        }
        self.cluster.notify_watchers();
    }

    /// Hands this node's record to the scheduler, which publishes it.
    fn publish_record(&mut self) {
        self.out.mark_record_published();
        let mut record = self.cluster.own_record();
        self.machine.describe(&self.cluster.config, &mut record);
        self.network.describe(&self.cluster, &mut record);
        record.probes = (!self.machine.in_maintenance()).then(Vec::new);
        self.pods.host.describe(&mut record);
        self.images.describe(&self.cluster, &mut record);
        self.sites.describe(&mut record);
        self.backups.describe(&mut record);
        self.volumes.describe(&self.cluster, &mut record);
        if self.out.has_condition(events::ConditionReason::StateDiskFailing) {
            (record.disk_failing, record.volume_bytes) = (true, Some(0));
        }
        self.replicas.describe(&self.cluster, &mut record, &mut self.out);
        self.services.describe(&mut record);
        services::bgp::describe(&self.cluster, &mut record);
        (record.condition_reasons, record.conditions) = self.out.conditions().unzip();
        self.cluster.publish(record, &mut self.out);
    }
}

impl Handler for Node {
    fn now_us(&self) -> u64 {
        self.cluster.clock.now_us()
    }

    fn next_deadline(&self) -> Option<u64> {
        let deadlines = [
            self.cluster.next_deadline(),
            self.releases.next_deadline_ms().map(|at_ms| at_ms * 1000),
            self.network.next_deadline(),
            self.pods.next_deadline(),
            self.services.next_deadline(self.cluster.clock.now_us()),
            self.sites.next_deadline(self.cluster.clock.now_us()),
            Some(self.machine.next_deadline()),
            (self.out.is_record_stale() || !self.out.is_empty()).then_some(0),
        ];
        deadlines.into_iter().flatten().min()
    }

    fn gossip_deadline(&self) -> Option<u64> {
        self.cluster.gossip_deadline()
    }

    fn tick_gossip(&mut self) -> bool {
        let now_us = self.cluster.clock.now_us();
        self.cluster.tick_gossip(now_us, &mut self.out);
        self.network.overlay().renew(wiring::lease::running_us(self.cluster.gossip()));
        !self.out.is_empty() || self.out.is_record_stale() || self.machine.is_heartbeat_due(now_us)
    }

    fn urgent_readable(&mut self, socket: Token) {
        match socket {
            GOSSIP => self.cluster.read_socket(&mut self.out),
            _ => self.machine.read_supervisor(&self.cluster, &self.pods, &mut self.out),
        }
        self.apply_effects();
    }

    fn shim_readable(&mut self, socket: Token) {
        self.pods.shim_readable(socket, &self.machine.shutdown, &mut self.out);
    }

    fn quit(&mut self) {
        self.machine.quit(self.pods.registry(), &mut self.out);
        self.apply_effects();
    }

    fn job_done(&mut self, result: JobResult) {
        let Self { cluster, network, pods, usage, images, volumes, services, machine, out, .. } =
            self;
        match result {
            JobResult::Prepared { claim, result, conditions } => {
                conditions.into_iter().for_each(|condition| out.add_condition(condition));
                if result.is_err() {
                    images.restore_reserve(cluster, out);
                }
                if let Some(pod) = pods.get(&claim) {
                    volumes.bind(&sched::Owner::of(pod.record()), cluster, out);
                }
                pods.prepared(claim.clone(), result, &machine.shutdown, out);
                pods.get(&claim).inspect(|pod| pod.follow_fencing(cluster, network));
            }
            JobResult::TornDown { claim, left } => {
                if let Some(error) = left.first().cloned() {
                    out.set_condition(&Condition::PodCleanupFailed { error });
                    out.republish();
                }
                if let Some(checkpoint) = pods.torn_down(&claim, &left, out) {
                    // A pod that had ended before a move began reports nothing more.
                    volumes.pod_stopped_for_move(&claim);
                    volumes.duplicate_ended(&checkpoint.record, cluster, pods, out);
                    network.release_address(checkpoint.addr, &checkpoint.record, cluster);
                    // If this is refused, the images merely seem unused for longer.
                    let _ = out.submit_job(Job::Used { digests: checkpoint.images });
                }
            }
            JobResult::StorageChecked { claim, problem, is_final } => {
                pods.storage_checked(&claim, problem, is_final, out);
            }
            JobResult::Surveyed(survey) => images.surveyed(survey, cluster, pods, out),
            JobResult::Collected(result) => images.collected(result, cluster, out),
            JobResult::Measured(scan) => {
                usage.scan_done(&scan, cluster);
                volumes.measured(&scan);
                pods.measured(scan, out);
            }
            JobResult::FilesMeasured(all) => {
                usage.evictions.files_measured(all, images, pods, cluster, out);
            }
            JobResult::TrashEmptied(leftover) => {
                let failure = leftover.map(|leftover| Condition::FileCleanupFailed {
                    path: leftover.path.display().to_string(),
                    error: leftover.error.to_string(),
                });
                out.replace_conditions(
                    &[ConditionReason::FileCleanupFailed],
                    Vec::from_iter(failure),
                );
            }
            JobResult::PeerFilesWritten { failed } => pods.peer_files_written(&failed),
            JobResult::Published(result) => services.firewall_updated(result, cluster, out),
            JobResult::ValuesWritten { claim, signals } => {
                pods.values_written(&claim, signals, cluster, out)
            }
        }
    }

    fn fetch_done(&mut self, result: FetchResult) {
        self.images.fetched(result, &self.cluster, &mut self.out);
    }

    fn dispatch(&mut self, until: Instant) -> bool {
        while self.dispatch_next() && Instant::now() < until {}
        self.apply_effects();
        self.out.is_empty()
    }

    fn tick(&mut self) {
        self.apply_effects();
        let now_us = self.cluster.clock.now_us();
        let Self { cluster, network, pods, machine, out, .. } = self;
        network.collect_probes(cluster, out);
        cluster.tick(now_us, out);
        pods.tick(now_us, out);
        network.tick(now_us, cluster, out);
        if cluster.join_timed_out(now_us) && !machine.in_maintenance() {
            network.step_ipam(netshim::ipam::Input::Synced, cluster, out);
        }
        self.start_queued_pods(now_us);
        wiring::watch_shutdown(self);
        wiring::advance_releases(self);
        if self.machine.is_heartbeat_due(now_us) {
            self.every_second(now_us);
        }
        self.update_derived();
        self.network.watch_host(&mut self.out);
        self.services.poll(&self.cluster, &mut self.machine, &mut self.out);
        self.apply_effects();
    }

    fn turn_ended(&mut self, cpu: Duration) {
        self.out.record_turn(cpu);
    }

    fn exit(&mut self) -> Option<Exit> {
        let exit = self.machine.exit()?;
        self.pump();
        self.cluster.flush();
        self.network.overlay().renew(wiring::lease::stopped_us(self.cluster.gossip()));
        Some(exit)
    }
}
