//! Start-up of the agent: its threads and channels.

use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use client::opener::Opener;
use containers::cgroup::{self, Cgroups, NodeCgroup};
use crossbeam_channel::{Receiver, bounded};
use events::Condition;
use fetch::pull::Puller;
use fetch::registry::Settings;
use fetch::{Fetcher, ORDERS_MAX, Shortage, Slots};
use identity::{Credentials, tls};
use imagefs::{LayerBackend, Mounts, Store};
use initd::init::link::{self, AgentEnd, ToAgent, ToInit};
use initd::init::systemd;
use journal::Journal;
use mio::unix::SourceFd;
use mio::{Interest, Poll};
use pods::grants::HostGrants;
use pods::network_volumes::{self, Background};
use pods::worker::{JOBS_MAX, Job, JobResult, Worker};
use setup::adopt;
use setup::boot_facts::{self, Boot, Net};
use setup::config::{NodeConfig, NodeFile};
use storage::volumes::slots::{MOVES_MAX, Order};
use storage::{disk, reserve, volumes};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::api::server;
use crate::calls::{CALLS_MAX, Core};
use crate::event_loop::{self, Handler as _, INIT, Inbox, SIGNALS, WAKER, signalled};
use crate::features::{self, Storage, has};
use crate::machine::MachineState;
use crate::machine_start::{self as start, Next};
use crate::moves::{MOVERS, Mover};
use crate::node::{
    Channels, Exit, Machine, Node, Resources, SurvivingPod, cgroup_condition, find_pods,
};
use crate::replicas::{Host, Memberships};
use crate::state::ServerState;
use crate::{stranger, sys};

/// The interval at which the machine is polled for its address.
const ADDRESS_POLL: Duration = Duration::from_millis(100);
/// The interval at which that wait is logged.
const ADDRESS_LOG_INTERVAL: Duration = Duration::from_secs(5);
/// Results queued for the core thread; beyond that the producing thread waits.
const ANSWERS_MAX: usize = 64;
/// Enough for threads without deep recursion; only touched pages use memory.
const STACK_BYTES: usize = 1 << 20;

/// Runs the agent until it is told to stop. All its state can be recovered after a restart. With
/// `maintenance` it runs no pods for that reason, and waits for an operator.
///
/// # Errors
/// What stopped it from starting: on what, why, and what to do.
pub fn run(config_path: &Path, maintenance: Option<&str>) -> anyhow::Result<Exit> {
    check_root()?;
    sys::share_heap();
    let file = match NodeFile::open(config_path) {
        // A broken configuration must not lock out the operator who has to fix it.
        Err(error) if maintenance.is_some() => {
            tracing::warn!(%error, "cannot read the node configuration; continuing with defaults");
            NodeFile::default()
        }
        file => file?,
    };
    crate::overlay::announce_agent(&file.run);
    crate::logging::keep_in(&file.run);
    crate::logging::set_level(file.log_level.unwrap_or_default());
    if let Err(error) = containers::crash::record_agent(&file.run, client::version::text()) {
        tracing::warn!(%error, "cannot record crashes in {}", file.run.display());
    }
    if maintenance.is_some() && !file.credentials.join("node.pem").exists() {
        tracing::info!("no node credentials in {}", file.credentials.display());
        return stranger::run(config_path, &file).map(|()| Exit::Quit);
    }
    let signals = initd::init::end_signals()?;
    let link =
        AgentEnd::from_env().context("cannot open the socket to the init process (PID 1)")?;
    if let Some((link_end, dir)) = link.as_ref().zip(config_path.parent()) {
        match start::prepare(&file, dir, link_end)? {
            Next::Start => {}
            Next::Exit => return Ok(Exit::Quit),
            Next::AwaitAdoption => {
                return stranger::await_adoption(config_path, &file, link).map(|()| Exit::Quit);
            }
        }
    }
    if file.maintenance && adopt::install(&file, config_path)? {
        tracing::info!("this machine was adopted earlier; using the configuration on its disk");
        let Some(link) = link.filter(|_| maintenance.is_some()) else { return Ok(Exit::Serve) };
        link.send(&ToInit::Retry)?;
        return Ok(Exit::Quit);
    }
    let by_file = file.maintenance.then_some(
        "node.toml sets `maintenance = true`; run `quelea node adopt` to end maintenance",
    );
    let maintenance = maintenance.filter(|reason| !reason.is_empty()).or(by_file);
    let credentials = Credentials::open(&file.credentials).with_context(|| {
        format!(
            "no valid node credentials in {}; create them with `quelea node init`",
            file.credentials.display()
        )
    })?;
    let Some(config) =
        wait_for_address(&file, config_path, &credentials, (link.as_ref(), &signals))?
    else {
        return Ok(Exit::Quit);
    };
    if config.name != credentials.node {
        anyhow::bail!(
            "{} sets the node name to {}, but the credentials in {} belong to node {}",
            config_path.display(),
            config.name,
            config.credentials.display(),
            credentials.node
        );
    }
    let machine = Machine::new(file, config_path.into(), link, maintenance);
    match maintenance {
        Some(reason) => tracing::warn!(reason, "maintenance mode: this node runs no pods"),
        None => check_tun()?,
    }
    // Pods are killed first when memory runs out. A service manager may have chosen a value.
    let path = "/proc/self/oom_score_adj";
    if std::fs::read_to_string(path).is_ok_and(|score| score == "0\n") {
        // Lowering needs CAP_SYS_RESOURCE, which a developer's machine may not give.
        let _ = std::fs::write(path, "-900");
    }
    reserve::ballast::release_for_start(&config.state);
    for dir in [&config.state, &config.run, &config.run.join("pods")] {
        std::fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    }
    crate::crashes::collect(&config.state, &config.run);
    failpoint::watch(&config.run);
    start(&config, machine, credentials, &signals)
}

/// Waits until the machine has an address. `None` if the agent is stopped first.
fn wait_for_address(
    file: &NodeFile,
    path: &Path,
    credentials: &Credentials,
    (link, signals): (Option<&AgentEnd>, &OwnedFd),
) -> anyhow::Result<Option<NodeConfig>> {
    let image = path.with_file_name("labels");
    let started = Instant::now();
    let (mut logged, mut alive) = (None, None);
    let due = |last: Option<Instant>, every| last.is_none_or(|at| at.elapsed() >= every);
    loop {
        let net = Net::read(&file.run);
        let labels = boot_facts::labels(&boot_facts::read(&image));
        let resolved = file.resolve(&credentials.node, &labels, &Boot::read(&file.run), &net);
        let lacks = match resolved {
            Some(config) if has_address(config.address) => return Ok(Some(config)),
            Some(config) => format!(
                "no network interface has the address {}, which is set in {}; an address that NAT \
                 forwards to this machine belongs in `advertise`",
                config.address,
                path.display()
            ),
            None => format!(
                "{} sets no `address`, and none has been detected yet (in {}); check the network \
                 link and DHCP, or set `address`",
                path.display(),
                file.run.join("net").display()
            ),
        };
        if due(logged, ADDRESS_LOG_INTERVAL) {
            logged = Some(Instant::now());
            tracing::info!(
                waited_s = started.elapsed().as_secs(),
                "waiting for an address: {lacks}"
            );
            // The machine's boot must not wait for the node.
            systemd::notify(&format!(
                "READY=1\nSTATUS=waiting for an address: {lacks}\nWATCHDOG=1\n"
            ));
        }
        if let Some(link) = link {
            if due(alive, Duration::from_millis(link::ALIVE_EVERY_MS)) {
                alive = Some(Instant::now());
                link.send(&ToInit::Alive)?;
            }
            if let Ok(Some(ToAgent::Drain { .. })) = link.receive() {
                link.send(&ToInit::Drained)?;
                return Ok(None);
            }
        }
        if signalled(signals) {
            return Ok(None);
        }
        std::thread::sleep(ADDRESS_POLL);
    }
}

/// Whether this machine has the address. Other errors are reported when the real sockets are bound.
fn has_address(address: IpAddr) -> bool {
    let bound = UdpSocket::bind((address, 0));
    !bound.is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}

fn start(
    config: &NodeConfig,
    machine: Machine,
    credentials: Credentials,
    signals: &OwnedFd,
) -> anyhow::Result<Exit> {
    let idle = machine.in_maintenance();
    // In maintenance the node's own store may be what is broken.
    let images = if idle { config.run.join("maintenance") } else { config.state.join("images") };
    let store = Arc::new(Store::open(images)?.with_sandbox(crate::decompressor::command));
    let root = Cgroups::probe();
    let cgroups = root.as_ref().map(|root| delegated(root).unwrap_or_else(|| root.clone()));
    let mut conditions = Vec::from_iter(cgroup_condition(cgroups.as_ref()));
    let invalid =
        [config.unnamed(), config.clamped(), machine.file().clamped()].into_iter().flatten();
    conditions
        .extend(invalid.map(|error| Condition::InvalidNodeSetting { error: error.to_string() }));
    if let Some(old) = setup::host::old_kernel() {
        tracing::warn!("{old}");
        conditions.push(Condition::KernelTooOld { error: old.to_string() });
    }
    let name = cgroup::node_name(&credentials.info.id, &config.name);
    let cgroup = if idle { None } else { open_cgroup(cgroups.as_ref().zip(root.as_ref()), &name)? };
    let (adopted, remains) = if idle {
        Default::default()
    } else {
        let found = find_pods(&config.run.join("pods"), cgroup.as_ref());
        check_inheritance(config, &found.0)?;
        make_room(&store, &found.0);
        found
    };

    let mut poll = Poll::new().context("cannot create an epoll instance")?;
    let waker = Arc::new(
        mio::Waker::new(poll.registry(), WAKER)
            .context("cannot create the event loop's eventfd")?,
    );
    let (job_sender, jobs) = bounded(JOBS_MAX);
    let (done_sender, done) = bounded(ANSWERS_MAX);
    let (order_sender, orders) = bounded(ORDERS_MAX);
    let (layer_sender, layers) = bounded::<Vec<disk::Layer>>(disk::SCANS_MAX);
    let (fetched_sender, fetched) = bounded(ANSWERS_MAX);
    let (call_sender, calls) = bounded(CALLS_MAX);
    let (move_sender, moves) = bounded(MOVES_MAX);
    let core = Core::new(call_sender, waker.clone());

    let trust = Arc::new(credentials.trust()?);
    let tls = tls::peer(&config.credentials, trust.clone())?;
    let opener = Arc::new(Opener::new(credentials.sealing_secret()?, trust.clone(), tls));
    // `localhost` differs on each node, so it goes through the proxy too.
    let settings =
        Settings { proxy: config.registry.proxy(), proxy_loopback: true, ..Settings::default() };
    let slots = Slots::of_machine(setup::host::cpu_milli() / 1000, setup::host::total_bytes());
    let puller = Puller::new(store.clone(), settings, opener.clone(), slots);
    let mut layering = String::new();
    if !idle {
        crate::pools::resume(&config.state, &config.name);
        let failed =
            storage::pools::bases(&config.state).into_iter().flat_map(|it| volumes::recover(&it));
        conditions.extend(
            failed.map(|error| Condition::VolumeRecoveryFailed { error: error.to_string() }),
        );
        let mut mounts = Mounts::new(config.run.join("layers"))?;
        if config.images.loop_devices {
            mounts.use_loops();
        }
        sweep(config, &store, &mut mounts, (&adopted, &remains), &mut conditions);
        if mounts.choose(&store, config.images.unpack_layers)? == LayerBackend::Unpacked {
            conditions.push(Condition::ImageLayersUnpacked {});
        }
        let quelead = std::env::current_exe().context("cannot find the agent's own binary")?;
        let upper = store.upper_dir("x").with_file_name("");
        let background = background(job_sender.clone(), done_sender.clone(), waker.clone());
        let is_pod = |id: &str| {
            adopted.iter().any(|pod| pod.claim == id) || remains.iter().any(|own| own == id)
        };
        network_volumes::sweep(&config.run, is_pod, &background);
        let (layer_trash, state) = (store.upper_trash(), config.state.clone());
        let trash = move || {
            let bases = storage::pools::bases(&state).into_iter();
            [layer_trash.clone()]
                .into_iter()
                .chain(bases.map(|it| volumes::trash_dir(&it)))
                .collect()
        };
        let report = background.report.clone();
        storage::trash::start(trash, move |leftover| report(JobResult::TrashEmptied(leftover)))
            .context("cannot start the trash thread")?;
        let mut worker = Worker::new(
            store.clone(),
            mounts,
            cgroup.clone(),
            upper,
            &quelead,
            opener.clone(),
            background,
        );
        layering = worker.bounding().to_string();
        let tls = tls::peer(&config.credentials, trust.clone())?;
        let fetcher =
            Fetcher::new(store.clone(), tls, puller.clone(), config.api_addr(), check_space);
        // A big layer takes seconds to walk; pods do not wait for that.
        let mut monitor = disk::UsageMonitor::default();
        spawn("layers", waker.clone(), layers, done_sender.clone(), move |layers| {
            Some(JobResult::Measured(monitor.scan(&layers)))
        })?;
        let mover = Mover {
            purger: Arc::default(),
            opener: opener.clone(),
            core: core.patient(),
            tls: tls::peer(&config.credentials, trust.clone())?,
            state: config.state.clone(),
            store: store.clone(),
        };
        if has(Storage) {
            (0..MOVERS).try_for_each(|_| start_mover(mover.clone(), moves.clone()))?;
        }
        spawn("worker", waker.clone(), jobs, done_sender, move |job| worker.run(job))?;
        let waker = waker.clone();
        // This fails only while the agent exits.
        let report =
            Arc::new(move |result| drop(fetched_sender.send(result).map(|()| waker.wake())));
        let thread = std::thread::Builder::new().name("fetch".into()).stack_size(STACK_BYTES);
        let serve = move || fetcher.serve(orders.into_iter(), slots, report);
        thread.spawn(serve).context("cannot start the fetch thread")?;
    }
    for (fd, token) in
        [(Some(signals.as_raw_fd()), SIGNALS), (machine.link().map(AsRawFd::as_raw_fd), INIT)]
    {
        let Some(fd) = fd else { continue };
        poll.registry()
            .register(&mut SourceFd(&fd), token, Interest::READABLE)
            .context("cannot poll for signals and messages of the init process (PID 1)")?;
    }
    let journal = open_journal(config, idle, &mut conditions)?;
    let channels = Channels {
        jobs: job_sender,
        orders: order_sender,
        layers: layer_sender,
        moves: move_sender,
        journal: journal.clone(),
    };
    let replicas = Arc::new(Memberships::default());
    let pod_cgroups = cgroup.clone();
    let machine_state = Arc::new(MachineState::new(machine.config_path(), &config.run));
    let resources = Resources {
        overlay: Box::new(crate::overlay::Processes::new(&config.run, cgroup.as_ref())),
        credentials,
        trust: trust.clone(),
        store: store.clone(),
        cgroup,
        channels,
        registry: poll.registry().try_clone().context("cannot duplicate the epoll descriptor")?,
        adopted,
        remains,
        conditions,
        machine,
        granted: HostGrants::open(&config.grants, cgroups.as_ref()),
        layering,
    };
    let mut node = Node::open(config.clone(), resources)?;
    reserve::ballast::keep_for_next_start(&config.state);
    let shared = ServerState {
        core,
        store,
        state: config.state.clone(),
        puller,
        uploads: Arc::default(),
        relays: Arc::default(),
        machine: machine_state,
        replacing: Arc::default(),
        backups: Arc::default(),
        monitor: Arc::default(),
        replicas: replicas.clone(),
        trust,
        opener,
        name: config.name.as_str().into(),
        journal,
    };
    let (tls, listener) =
        (tls::peer(&config.credentials, shared.trust.clone())?, start_runtime("listener")?);
    crate::monitor::start(start_runtime("tasks")?, &node, &shared, &tls);
    if has(Storage) && !idle {
        replicas.start(Host {
            core: shared.core.patient(),
            runtime: listener.clone(),
            tls: server::for_votes(&tls),
            node: config.name.clone(),
            state: config.state.clone(),
            run: config.run.clone(),
            cgroups: pod_cgroups,
        });
    }
    start_api(shared, config, listener)?;
    tracing::info!(
        node = %config.name,
        gossip = %config.gossip_addr(),
        overlay = %config.overlay_addr(),
        api = %config.api_addr(),
        "the agent has started"
    );
    node.notify_ready();
    // Polling is edge-triggered: messages from before the registration would be missed.
    node.urgent_readable(INIT);
    if signalled(signals) {
        node.quit();
    }
    let exit = event_loop::run(&mut poll, &mut node, &Inbox { done, fetched, calls, signals });
    if node.is_machine_stopping() {
        replicas.stop();
    }
    exit
}

/// Keeps an image from using the disk's reserve.
fn check_space(store: &Path, blob_bytes: u64) -> Option<Shortage> {
    let shortage = reserve::check(store, reserve::image_bytes(blob_bytes)).err()?;
    Some(Shortage { bytes: shortage.bytes(), explanation: shortage.to_string() })
}

/// Falls back to the run directory, so that a failing disk does not stop the node.
fn open_journal(
    config: &NodeConfig,
    idle: bool,
    conditions: &mut Vec<Condition>,
) -> anyhow::Result<Journal> {
    if !idle {
        match Journal::start(&config.state) {
            Ok(journal) => return Ok(journal),
            Err(error) => {
                conditions.push(Condition::JournalUnavailable { error: error.to_string() })
            }
        }
    }
    Ok(Journal::start(&config.run.join("journal"))?)
}

/// On a full disk, starts to delete the layers of terminated pods before anything needs to write.
/// The trash thread deletes the rest; it and [`sweep`] report what fails.
fn make_room(store: &Store, running: &[SurvivingPod]) {
    let Err(shortage) = reserve::check(store.root(), 0) else { return };
    tracing::warn!("{shortage}");
    let _ = fstree::remove_small(&store.upper_trash());
    let _ =
        store.sweep_uppers(&Vec::from_iter(running.iter().map(|it| store.upper_dir(&it.claim))));
}

/// Removes mounts and layers of an earlier agent or boot that no pod uses.
fn sweep(
    config: &NodeConfig,
    store: &Store,
    mounts: &mut Mounts,
    (adopted, remains): (&[SurvivingPod], &[String]),
    conditions: &mut Vec<Condition>,
) {
    // The remains of pods are torn down in order later.
    let claims: Vec<&String> = adopted.iter().map(|pod| &pod.claim).chain(remains).collect();
    let uppers: Vec<PathBuf> = claims.iter().map(|claim| store.upper_dir(claim)).collect();
    let pods = config.run.join("pods");
    let containers: Vec<PathBuf> = claims
        .iter()
        .flat_map(|claim| std::fs::read_dir(pods.join(claim).join("containers")))
        .flat_map(|entries| entries.flatten().map(|entry| entry.path()))
        .collect();
    match mounts.sweep(&containers) {
        Ok(swept) if swept.released.is_empty() && swept.layers == 0 => {}
        Ok(swept) => tracing::info!(
            containers = swept.released.len(),
            layers = swept.layers,
            "unmounted file systems that no pod uses"
        ),
        Err(error) => conditions.push(Condition::MountCleanupFailed { error: error.to_string() }),
    }
    match store.sweep_uppers(&uppers) {
        Ok(0) => {}
        Ok(removed) => tracing::info!(removed, "removed the writable layers of terminated pods"),
        Err(error) => conditions.push(Condition::LayerCleanupFailed { error: error.to_string() }),
    }
}

/// A thread that moves files of volumes.
fn start_mover(mover: Mover, orders: Receiver<Order>) -> anyhow::Result<()> {
    let thread = std::thread::Builder::new().name("moves".into()).stack_size(STACK_BYTES);
    let run = move || orders.iter().for_each(|order| mover.run(order));
    thread.spawn(run).context("cannot start a thread for volume moves")?;
    Ok(())
}

/// The way back for the threads that wait for storage servers.
fn background(
    jobs: crossbeam_channel::Sender<Job>,
    results: crossbeam_channel::Sender<JobResult>,
    waker: Arc<mio::Waker>,
) -> Background {
    // These fail only while the agent exits.
    let report = move |result| drop(results.send(result).map(|()| waker.wake()));
    Background { submit: Arc::new(move |job| drop(jobs.send(job))), report: Arc::new(report) }
}

/// Starts a thread that maps the items of one channel to results on another.
fn spawn<I: Send + 'static, O: Send + 'static>(
    name: &str,
    waker: Arc<mio::Waker>,
    input: Receiver<I>,
    output: crossbeam_channel::Sender<O>,
    mut work: impl FnMut(I) -> Option<O> + Send + 'static,
) -> anyhow::Result<()> {
    std::thread::Builder::new()
        .name(name.into())
        .stack_size(STACK_BYTES)
        .spawn(move || {
            for item in input {
                if let Some(answer) = work(item)
                    && (output.send(answer).is_err() || waker.wake().is_err())
                {
                    return;
                }
            }
        })
        .with_context(|| format!("cannot start the {name} thread"))?;
    Ok(())
}

/// Starts a thread for futures that never block.
fn start_runtime(name: &str) -> anyhow::Result<Handle> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    std::thread::Builder::new()
        .name(name.into())
        .stack_size(STACK_BYTES)
        .spawn(move || runtime.block_on(std::future::pending::<()>()))
        .with_context(|| format!("cannot start the {name} thread"))?;
    Ok(handle)
}

fn start_api(shared: ServerState, config: &NodeConfig, listener: Handle) -> anyhow::Result<()> {
    let tls = tls::server(&config.credentials)?;
    // `sudo quelea dev` gives this directory to its user.
    let of_dev = config.dev.then(|| nix::sys::stat::stat(&config.run).ok()).flatten();
    let socket = (config.socket_path(), of_dev.map_or(0, |it| it.st_uid));
    let addr = config.listen_addr(config.api_addr());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (sender, receiver) = oneshot::channel();
    std::thread::Builder::new()
        .name("api".into())
        .stack_size(STACK_BYTES)
        .spawn(move || runtime.block_on(server::serve(shared, socket, addr, tls, listener, sender)))
        .context("cannot start the api thread")?;
    receiver.blocking_recv().context("the API server thread exited during start-up")?
}

fn check_root() -> anyhow::Result<()> {
    if !nix::unistd::geteuid().is_root() {
        anyhow::bail!(
            "the agent needs root to create namespaces and mounts; start it as root or with `sudo`"
        );
    }
    Ok(())
}

fn check_tun() -> anyhow::Result<()> {
    if !Path::new("/dev/net/tun").exists() {
        anyhow::bail!(
            "/dev/net/tun is missing: pods would have no network; load the module with `modprobe tun`"
        );
    }
    Ok(())
}

/// The cgroup that systemd delegates for pods; the root belongs to systemd.
fn delegated(root: &Cgroups) -> Option<Cgroups> {
    let group = systemd::pods_cgroup()?;
    let delegated = root.delegated(&group);
    delegated.inspect_err(|error| tracing::warn!(%error, "cannot use systemd's delegated cgroup {group} for pods")).ok()
}

fn open_cgroup(
    cgroups: Option<(&Cgroups, &Cgroups)>,
    name: &str,
) -> anyhow::Result<Option<NodeCgroup>> {
    let Some((cgroups, root)) = cgroups else { return Ok(None) };
    let cgroup = if cgroups == root { cgroups.node(name) } else { cgroups.node_after(root, name) };
    let failed = || format!("cannot create this node's cgroup below {}", cgroups.root.display());
    cgroup.with_context(failed).map(Some)
}

/// Refuses to take over what this build could not look after: volumes would get no backups and
/// replicas no votes, and an ingress would keep its old routes.
fn check_inheritance(
    config: &NodeConfig,
    pods: &[crate::node::SurvivingPod],
) -> anyhow::Result<()> {
    let NodeConfig { state, run, .. } = config;
    let uses_storage = || {
        !storage::volumes::list(state).is_empty()
            || !storage::pools::list(state).is_empty()
            || crate::replicas::has_memberships(state)
            || pods.iter().any(|pod| pod.checkpoint.has_network_volumes)
    };
    anyhow::ensure!(
        features::has(features::Storage) || !uses_storage(),
        "this node has volumes or pools, but this build lacks the feature `storage`; start the \
         default build, and move or delete them first"
    );
    anyhow::ensure!(
        features::has(features::Ingress) || !run.join("ingress").exists(),
        "this node runs the ingress, but this build lacks the feature `ingress`; \
         start the default build, or reboot the machine"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If the core thread takes no results, the thread blocks, new orders are refused, and no
    /// accepted one is lost.
    #[test]
    fn unread_results_block_only_their_thread() {
        const ORDERED: u32 = 8;
        let poll = Poll::new().unwrap();
        let waker = Arc::new(mio::Waker::new(poll.registry(), WAKER).unwrap());
        let (orders, input) = bounded(ORDERED as usize);
        let (output, answers) = bounded(2);
        spawn("test", waker, input, output, Some).unwrap();
        let mut taken = 0;
        // Two answers wait, the thread has one in its hands, eight orders wait.
        while taken < 2 + 1 + ORDERED {
            taken += u32::from(orders.try_send(taken).is_ok());
            std::thread::yield_now();
        }
        assert!(orders.try_send(taken).is_err_and(|e| e.is_full()), "refused at once");
        drop(orders);
        assert_eq!(answers.iter().collect::<Vec<_>>(), (0..taken).collect::<Vec<_>>());
    }
}
