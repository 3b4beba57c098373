//! The supervisor of a dev flock: creates it, waits until it is up, serves its control socket and
//! removes it.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{Read as _, Seek as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsFd as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use bundle::Bundle;
use client::Endpoint;
use client::routes;
use client::types::{Nodes, Status};
use compact::{BTreeMap, BTreeSet};
use identity::FlockInfo;
use nix::fcntl::{Flock, FlockArg};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::Pid;
use setup::config::{Capacity, NodeFile};
use setup::grants::GrantsFile;
use setup::host;

use super::control::{self, Request};
use super::gateway::Gateway;
use super::node::{self, NodeProcess};
use super::owner;
use super::proxy::{PROXY_PORT, Proxy};
use ops_context::dev_flocks::{self, DevFlock, DevNode, run_dir, state_dir};
use ops_context::report::Reporter;

/// The largest configuration or log that is read.
const FILE_BYTES_MAX: usize = 4 << 20;
/// The supervisor must have removed everything by then.
const STOP_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a node may take to answer whether it is up.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// A node joins through this many others.
const SEEDS: usize = 3;
/// A node's number is the last octet of its address.
const NODES_MAX: u8 = 250;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The bridge in the supervisor's network namespace.
const BRIDGE: &str = "flock0";

/// The time in which a flock must be up. Its nodes share this machine's processors.
fn up_timeout(nodes: usize) -> Duration {
    Duration::from_secs(30 + 2 * nodes as u64)
}

/// The options of a new dev flock.
pub struct Plan {
    /// The number of nodes.
    pub nodes: u8,
    /// The number of racks.
    pub racks: u8,
    /// A file whose text is the `[grants]` of every node.
    pub grants: Option<PathBuf>,
    /// The bundle to copy; `None` creates new keys.
    pub bundle: Option<PathBuf>,
    /// The third octet of the nodes' addresses.
    pub subnet: u8,
    /// Each image is kept on two nodes.
    pub second_copies: bool,
    /// Additional seed addresses.
    pub join: Vec<std::net::SocketAddr>,
}

impl Plan {
    fn granted(&self) -> Result<GrantsFile> {
        let Some(path) = &self.grants else { return Ok(GrantsFile::default()) };
        let text = abi::file::read_text(path, FILE_BYTES_MAX)
            .with_context(|| format!("cannot read the grants file {}", path.display()))?;
        let granted = grants(&text)
            .with_context(|| format!("{} is not a valid grants file", path.display()))?;
        granted.check().map_err(|why| anyhow::anyhow!("{}: {why}", path.display()))?;
        Ok(granted)
    }

    fn dev_node(&self, n: u8, flock: &FlockInfo) -> DevNode {
        DevNode {
            name: format!("n{n}"),
            address: format!("10.77.{}.{n}", self.subnet),
            rack: format!("r{}", (n - 1) % self.racks + 1),
            cgroup: containers::cgroup::node_name(&flock.id, &format!("n{n}")),
            run_dir: None,
        }
    }
}

/// Parses a grants file, with or without the `[grants]` heading of node.toml.
fn grants(text: &str) -> Result<GrantsFile, toml::de::Error> {
    #[derive(serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    struct GrantsSection {
        grants: GrantsFile,
    }
    let has_heading =
        toml::from_str::<toml::Table>(text).is_ok_and(|file| file.contains_key("grants"));
    match has_heading {
        true => toml::from_str::<GrantsSection>(text).map(|file| file.grants),
        false => toml::from_str(text),
    }
}

/// Starts a supervisor in the background and returns when the flock is up.
pub fn detach(plan: &Plan, reporter: &dyn Reporter) -> Result<()> {
    let start = Instant::now();
    let lock = lock()?;
    make_dir(&run_dir())?;
    // A killed supervisor leaves its socket behind, which would look like a running flock.
    let _ = fs::remove_file(control::path());
    drop(lock);
    let log_path = run_dir().join("supervisor.log");
    let log = File::options().read(true).write(true).create(true).truncate(true).open(&log_path);
    let log = log.with_context(|| format!("cannot write {}", log_path.display()))?;
    let mut command = Command::new(std::env::current_exe()?);
    command
        .args(["dev", "--supervise", "--nodes", &plan.nodes.to_string()])
        .args(["--racks", &plan.racks.to_string()])
        .args(plan.grants.iter().flat_map(|path| [OsStr::new("--grants"), path.as_os_str()]))
        .args(plan.bundle.iter().flat_map(|path| [OsStr::new("--bundle"), path.as_os_str()]))
        .args(["--subnet", &plan.subnet.to_string()])
        .args(plan.second_copies.then_some("--second-copies"))
        .args(plan.join.iter().flat_map(|address| ["--join".to_owned(), address.to_string()]))
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log.try_clone()?)
        .current_dir("/");
    std::os::unix::process::CommandExt::process_group(&mut command, 0);
    let mut child = command.spawn().context("cannot start the dev flock's supervisor")?;
    let socket = control::path();
    loop {
        // The control socket is made last, once the flock is up.
        if socket.exists() {
            break;
        }
        if let Some(status) = child.try_wait()? {
            // Read through the open handle: the supervisor may have removed the file.
            let mut text = String::new();
            let mut log = &log;
            log.rewind()?;
            (&mut log).take(FILE_BYTES_MAX as u64).read_to_string(&mut text)?;
            bail!("the dev flock's supervisor ended ({status}):\n{}", text.trim_end());
        }
        if start.elapsed() > 2 * up_timeout(plan.nodes.into()) {
            bail!("the flock is not up after {:?}; see {}", start.elapsed(), log_path.display());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    report_ready(plan, start, reporter);
    reporter.note("stop the dev flock, and delete its volumes, with: quelea dev stop");
    Ok(())
}

/// Creates a flock, runs it until a signal arrives and then removes it.
pub fn supervise(plan: &Plan, background: bool, reporter: Arc<dyn Reporter>) -> Result<()> {
    let start = Instant::now();
    // Block the signals before starting any thread, so that all inherit the mask for signalfd.
    let mut signals = SigSet::empty();
    for signal in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP] {
        signals.add(signal);
    }
    signals.thread_block().context("cannot block signals")?;
    let signals = SignalFd::with_flags(&signals, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)
        .context("cannot set up signal handling (signalfd) for the dev flock")?;
    if background {
        // Start a new session, so that closing the terminal does not stop the flock.
        let _ = nix::unistd::setsid();
    }
    let _lock = lock()?;
    // Clean up after a supervisor that was killed.
    clear(&dev_flocks::read().map(|flock| flock.nodes).unwrap_or_default(), &*reporter)?;
    let mut flock = Supervisor::new(plan, reporter)?;
    let result = flock.run(plan, start, &signals, background);
    let cleared = flock.remove();
    result.and(cleared)
}

/// Stops the running supervisor, or cleans up after a killed one.
pub fn stop(reporter: &dyn Reporter) -> Result<()> {
    if !nix::unistd::geteuid().is_root() {
        return stop_as_owner(reporter);
    }
    if let Ok(lock) = lock() {
        let flock = dev_flocks::read();
        let nodes = flock.map(|flock| flock.nodes).unwrap_or_default();
        let there = run_dir().join("nodes").exists();
        clear(&nodes, reporter)?;
        drop(lock);
        remove_dir(&run_dir())?;
        reporter.note(match there {
            true => "removed the leftovers of an earlier dev flock",
            false => "no dev flock is running",
        });
        return Ok(());
    }
    let pid_path = run_dir().join("supervisor.pid");
    let pid: i32 = abi::file::read_text(&pid_path, FILE_BYTES_MAX)
        .ok()
        .and_then(|text| text.trim().parse().ok())
        .with_context(|| {
            format!("{} does not contain the PID of the dev flock's supervisor", pid_path.display())
        })?;
    kill(Pid::from_raw(pid), Signal::SIGTERM).with_context(|| {
        format!("cannot stop the `quelea dev` process (PID {pid}); try as root")
    })?;
    let start = Instant::now();
    while lock().is_err() {
        if start.elapsed() > STOP_TIMEOUT {
            bail!("the dev flock's supervisor (PID {pid}) is still running after {STOP_TIMEOUT:?}");
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    remove_dir(&run_dir())?;
    reporter.note("stopped");
    Ok(())
}

/// Has the supervisor remove the flock, since that needs root.
fn stop_as_owner(reporter: &dyn Reporter) -> Result<()> {
    if control::ask(&Request::Stop).is_err() {
        bail!("no dev flock of yours is running; to remove any other, run\n  sudo quelea dev stop");
    }
    let start = Instant::now();
    while run_dir().exists() {
        ensure!(
            start.elapsed() < STOP_TIMEOUT,
            "the dev flock remains; run `sudo quelea dev stop`"
        );
        std::thread::sleep(POLL_INTERVAL);
    }
    reporter.note("stopped");
    Ok(())
}

/// Takes the lock that a supervisor holds until it exits, however it exits.
fn lock() -> Result<Flock<File>> {
    let path = dev_flocks::lock_path();
    make_dir(path.parent().unwrap_or(Path::new("/")))?;
    let file = File::options()
        .create(true)
        .write(true)
        .truncate(false)
        .open(&path)
        .with_context(|| format!("cannot open {}", path.display()))?;
    Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|_| {
        anyhow::anyhow!(
            "a dev flock is already running on this machine; stop the dev flock with `quelea dev stop`"
        )
    })
}

fn make_dir(dir: &Path) -> Result<()> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .with_context(|| format!("cannot create {}", dir.display()))
}

fn remove_dir(dir: &Path) -> Result<()> {
    fstree::remove(dir).with_context(|| format!("cannot remove {}", dir.display()))
}

/// Removes the directories and cgroups of a stopped flock.
fn clear(nodes: &[DevNode], reporter: &dyn Reporter) -> Result<()> {
    for dir in ["nodes", "flock"] {
        remove_dir(&run_dir().join(dir))?;
    }
    for file in ["flock.json", "control.sock"] {
        let _ = fs::remove_file(run_dir().join(file));
    }
    remove_dir(&state_dir())?;
    let Some(cgroups) = containers::cgroup::Cgroups::probe() else { return Ok(()) };
    for name in cgroup_names(&cgroups.root, nodes) {
        let removed = cgroups.node(&name).and_then(containers::cgroup::NodeCgroup::remove);
        if let Err(error) = removed {
            reporter.note(&format!("note: cannot remove the cgroup {name}: {error}"));
        }
    }
    Ok(())
}

/// Returns the cgroups of a flock's nodes, including those adopted under other names.
fn cgroup_names(root: &Path, nodes: &[DevNode]) -> BTreeSet<String> {
    let mut names: BTreeSet<String> = nodes.iter().map(|node| node.cgroup.clone()).collect();
    // All cgroups of a flock start with its id.
    if let Some(flock) = nodes.first().and_then(|node| node.cgroup.strip_suffix(&node.name)) {
        let there = fs::read_dir(root).into_iter().flatten().flatten();
        let there = there.filter_map(|entry| entry.file_name().into_string().ok());
        names.extend(there.filter(|name| name.starts_with(flock)));
    }
    names
}

struct Supervisor {
    nodes: Vec<DevNode>,
    running: BTreeMap<String, NodeProcess>,
    quelead: PathBuf,
    bundle: Bundle,
    granted: GrantsFile,
    proxy: SocketAddr,
    gateway: Gateway,
    reporter: Arc<dyn Reporter>,
}

impl Supervisor {
    /// Creates the bridge, the keys and the configurations, without starting a node.
    fn new(plan: &Plan, reporter: Arc<dyn Reporter>) -> Result<Self> {
        let quelead = std::env::current_exe()?.with_file_name("quelead");
        if !quelead.exists() {
            bail!("{} is missing: it must be next to `quelea`", quelead.display());
        }
        make_dir(&run_dir())?;
        fs::write(run_dir().join("supervisor.pid"), std::process::id().to_string())?;
        let proxy = Proxy::start(reporter.clone())?;
        let machine = fs::File::open("/proc/thread-self/ns/net")?;
        // From here on, this thread cannot reach or affect the machine's own network.
        unshare(CloneFlags::CLONE_NEWNET).context("cannot make a network namespace")?;
        let host = Ipv4Addr::new(10, 77, plan.subnet, 254);
        node::ip(&format!(
            "link set lo up\nlink add {BRIDGE} up address {} type bridge\naddr add {host}/16 dev {BRIDGE}\n",
            node::mac(host)
        ))?;
        let proxy = proxy.listen(SocketAddr::from((host, PROXY_PORT)))?;
        let bundle_dir = run_dir().join("flock");
        let bundle = match &plan.bundle {
            Some(given) => copy_bundle(given, &bundle_dir)?,
            None => Bundle::create(&bundle_dir, &dev_flocks::name(), "dev")?,
        };
        let nodes = Vec::from_iter((1..=plan.nodes).map(|n| plan.dev_node(n, &bundle.info)));
        let gateway = Gateway::start(machine)?;
        let (granted, running) = (plan.granted()?, BTreeMap::new());
        let flock = Self { nodes, running, quelead, reporter, bundle, granted, proxy, gateway };
        flock.nodes.iter().try_for_each(|dev| flock.configure(dev, &flock.nodes, plan))?;
        flock.publish()?;
        owner::give_flock()?;
        Ok(flock)
    }

    /// Writes the credentials and the configuration of a node that joins the first of `seeds`.
    fn configure(&self, dev: &DevNode, seeds: &[DevNode], plan: &Plan) -> Result<()> {
        self.bundle.issue_node(&dev.name, &dev.dir().join("credentials"))?;
        let mut config = config(dev, seeds, plan.nodes.into(), &self.granted)?;
        config.join.extend(&plan.join);
        config.registry.proxy = Some(self.proxy.to_string());
        config.registry.no_proxy = vec![format!("10.77.{}.0/24", plan.subnet)];
        config.dev = true;
        config.images.second_copies = plan.second_copies;
        Ok(fs::write(dev.dir().join("node.toml"), toml::to_string(&config)?)?)
    }

    /// Gives the list of nodes to commands and to the gateway.
    fn publish(&self) -> Result<()> {
        self.gateway.nodes.send_replace(self.nodes.clone());
        let supervisor = i32::try_from(std::process::id()).unwrap_or(0);
        let bundle = run_dir().join("flock");
        DevFlock { supervisor, bundle, nodes: self.nodes.clone() }.write()?;
        owner::give(&run_dir().join("flock.json"))
    }

    /// Starts one more node, and returns its name.
    fn add(&mut self, plan: &Plan) -> Result<String> {
        let number = u8::try_from(self.nodes.len() + 1).ok().filter(|it| *it <= NODES_MAX);
        let number =
            number.with_context(|| format!("a dev flock has at most {NODES_MAX} nodes"))?;
        ensure!(
            !self.running.is_empty(),
            "a new node needs a running one to join; start one with `quelea dev start NODE`"
        );
        let (dev, mut seeds) = (plan.dev_node(number, &self.bundle.info), self.nodes.clone());
        seeds.sort_by_key(|seed| !self.running.contains_key(&seed.name));
        self.configure(&dev, &seeds, plan)?;
        self.nodes.push(dev.clone());
        self.publish()?;
        self.start(&dev.name)?;
        Ok(dev.name)
    }

    fn run(
        &mut self,
        plan: &Plan,
        start: Instant,
        signals: &SignalFd,
        background: bool,
    ) -> Result<()> {
        for name in self.nodes.iter().map(|node| node.name.clone()).collect::<Vec<_>>() {
            self.start(&name)?;
            if signals.read_signal()?.is_some() {
                return Ok(());
            }
        }
        if !self.wait_up(signals)? {
            return Ok(());
        }
        let listener =
            UnixListener::bind(control::path()).context("cannot make the control socket")?;
        owner::give(&control::path())?;
        listener.set_nonblocking(true)?;
        if !background {
            report_ready(plan, start, &*self.reporter);
            self.reporter.note("stop the dev flock, and delete its volumes, with Ctrl-C");
        }
        loop {
            let mut fds = [
                PollFd::new(listener.as_fd(), PollFlags::POLLIN),
                PollFd::new(signals.as_fd(), PollFlags::POLLIN),
            ];
            match poll(&mut fds, PollTimeout::from(1000u16)) {
                Ok(_) | Err(nix::errno::Errno::EINTR) => {}
                Err(error) => {
                    return Err(error).context("cannot poll the dev flock's control socket");
                }
            }
            if signals.read_signal()?.is_some() {
                return Ok(());
            }
            self.note_ended();
            if let Ok((stream, _)) = listener.accept() {
                let served = control::serve(stream, |request| self.decide(&request, plan));
                if let Err(error) = served {
                    self.reporter
                        .note(&format!("cannot serve a request on the control socket: {error:#}"));
                }
            }
        }
    }

    fn note_ended(&mut self) {
        let ended: Vec<String> = self
            .running
            .iter()
            .filter(|(_, running)| running.has_ended())
            .map(|(name, _)| name.clone())
            .collect();
        for name in ended {
            self.running.remove(&name);
            self.reporter.note(&format!(
                "node {name} has exited; its log is {}/nodes/{name}/agent.log",
                run_dir().display()
            ));
        }
    }

    /// Carries out a request and returns the message for the user.
    fn decide(&mut self, request: &Request, plan: &Plan) -> Result<String> {
        let name = match request {
            Request::Kill(name) | Request::Start(name) => name,
            Request::Add => return self.add(plan),
            Request::Stop => return Ok(kill(Pid::this(), Signal::SIGTERM).map(|()| String::new())?),
            Request::Ports { release } => return Ok(self.gateway.ports(*release)?.join(" ")),
        };
        let names: Vec<&str> = self.nodes.iter().map(|node| node.name.as_str()).collect();
        ensure!(names.contains(&name.as_str()), "no node {name}; there are {}", names.join(", "));
        if let Request::Kill(_) = request {
            let running = self.running.remove(name);
            running.with_context(|| format!("{name} is already powered off"))?.kill();
            return Ok(format!("{name} is powered off"));
        }
        ensure!(!self.running.contains_key(name), "{name} is already running");
        self.start(name)?;
        Ok(format!("{name} is powered on"))
    }

    fn start(&mut self, name: &str) -> Result<()> {
        let dev = self
            .nodes
            .iter()
            .find(|node| node.name == name)
            .with_context(|| format!("the dev flock has no node {name}"))?;
        let running = node::start(dev, &self.quelead, &dev.dir().join("node.toml"))?;
        self.running.insert(name.to_owned(), running);
        node::ip(&format!("link set {name} master {BRIDGE}\nlink set {name} up\n"))
    }

    /// Waits until every node knows all others and has a pod range. Returns false on a signal.
    fn wait_up(&mut self, signals: &SignalFd) -> Result<bool> {
        let start = Instant::now();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let count = self.nodes.len();
        // One node at a time: asking all of a large flock again and again would slow it down.
        for node in &self.nodes {
            while let Err(reason) = runtime.block_on(is_up(node, count)) {
                if signals.read_signal()?.is_some() {
                    return Ok(false);
                }
                if let Some((name, _)) = self.running.iter().find(|(_, r)| r.has_ended()) {
                    bail!("{name} exited during startup:\n{}", log_tail(name));
                }
                let (name, timeout) = (&node.name, up_timeout(count));
                ensure!(
                    start.elapsed() < timeout,
                    "the dev flock is not up after {timeout:?}: {name}: {reason}\n{}",
                    log_tail(name)
                );
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(true)
    }

    /// Kills all nodes and removes everything.
    fn remove(self) -> Result<()> {
        // All at once, or the last ones would be busy replacing the pods of the first.
        self.running.values().for_each(NodeProcess::cut_power);
        self.running.into_values().for_each(NodeProcess::kill);
        clear(&self.nodes, &*self.reporter)?;
        remove_dir(&run_dir())
    }
}

/// Copies the bundle, so that issuing credentials and cleaning up do not touch the original.
fn copy_bundle(from: &Path, to: &Path) -> Result<Bundle> {
    Bundle::open(from)
        .with_context(|| format!("{} is not a directory with a flock's keys", from.display()))?;
    make_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let copied = fs::copy(entry.path(), to.join(entry.file_name()));
        copied.with_context(|| format!("cannot copy {}", entry.path().display()))?;
    }
    Ok(Bundle::open(to)?)
}

fn log_tail(name: &str) -> String {
    let path = run_dir().join("nodes").join(name).join("agent.log");
    let text = abi::file::read_text(&path, FILE_BYTES_MAX).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines.get(lines.len().saturating_sub(20)..).unwrap_or_default().join("\n")
}

/// Fails with the reason until a node sees `expected` live nodes, and has its pod network.
pub(super) async fn is_up(node: &DevNode, expected: usize) -> Result<()> {
    let answer = tokio::time::timeout(ANSWER_TIMEOUT, check_status(node, expected)).await;
    answer.context("the node's API does not answer")?
}

async fn check_status(node: &DevNode, expected: usize) -> Result<()> {
    let endpoint = Endpoint::Unix(node.socket());
    let status: Status =
        endpoint.get(&routes::status()).await.ok().context("the node's API is not up yet")?;
    if usize::try_from(status.alive).unwrap_or(0) < expected {
        bail!("the node sees only {} of {expected} nodes", status.alive);
    }
    if !status.network_ready {
        bail!("the node has no pod address range yet");
    }
    let nodes: Nodes = endpoint.get(&routes::nodes()).await?;
    match nodes.nodes.iter().find(|node| node.state != "dead" && node.prefix.is_empty()) {
        Some(node) => bail!("the node does not know the pod address range of {} yet", node.name),
        None => Ok(()),
    }
}

fn config(dev: &DevNode, seeds: &[DevNode], count: u64, granted: &GrantsFile) -> Result<NodeFile> {
    let label = |key: &str, value: &str| (key.to_owned(), value.to_owned());
    Ok(NodeFile {
        name: Some(dev.name.clone()),
        address: Some(dev.address.parse()?),
        join: seeds
            .iter()
            .filter(|other| other.name != dev.name)
            .take(SEEDS)
            .map(|other| Ok(format!("{}:{}", other.address, setup::config::GOSSIP_PORT).parse()?))
            .collect::<Result<_>>()?,
        credentials: dev.dir().join("credentials"),
        state: dev.state(),
        run: dev.dir().join("run"),
        labels: [
            label("row", "a"),
            label("rack", &dev.rack),
            label("power", &dev.rack.replace('r', "p")),
        ]
        .into(),
        capacity: Capacity {
            // The nodes share the machine: memory is divided among them, and CPU keeps its default.
            cpu: None,
            memory_mib: Some((host::memory_bytes() >> 20) / count),
            ..Capacity::default()
        },
        grants: granted.clone(),
        ..NodeFile::default()
    })
}

fn report_ready(plan: &Plan, start: Instant, reporter: &dyn Reporter) {
    reporter.note(&format!(
        "{} nodes in {} racks are up after {:.2} s",
        plan.nodes,
        plan.racks,
        start.elapsed().as_secs_f64()
    ));
    reporter.note(
        "next: `quelea node ls` lists the nodes, `quelea run nginx -p 8080:80` deploys an app",
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_grants_may_have_their_heading() {
        let lines = "host_paths = [\"/srv\"]\n[devices]\nkvm = [\"/dev/kvm\"]\n";
        let has_heading = "[grants]\nhost_paths = [\"/srv\"]\ndevices = { kvm = [\"/dev/kvm\"] }\n";
        assert_eq!(grants(lines).unwrap(), grants(has_heading).unwrap());
        assert_eq!(grants(has_heading).unwrap().host_paths, [PathBuf::from("/srv")]);
        assert!(grants("[grants]\npaths = []").unwrap_err().to_string().contains("paths"));
        assert!(grants("name = \"n1\"\n[grants]").unwrap_err().to_string().contains("name"));
    }
}
