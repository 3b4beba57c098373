//! Opens a dev flock's published ports on 127.0.0.1 of the machine, and those of its ingress for
//! `https://NAME.localhost`. A port is taken only while an app publishes it.

mod relay;

use std::fs::File;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use compact::BTreeMap;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use ops_context::dev_flocks::DevNode;
use ops_context::input;

const POLL: Duration = Duration::from_millis(250);
/// Each port takes a descriptor. Of a longer range only the first ports are opened.
const RANGE_MAX: usize = 32;
/// Higher ports stay closed, and `quelea run` says so.
const PORTS_MAX: usize = 256;
/// How long a released port is left for another program to bind.
const RELEASE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Port {
    number: u16,
    is_tcp: bool,
}

/// A node that has a port open.
#[derive(Clone)]
struct Backend {
    node: DevNode,
    address: std::net::Ipv4Addr,
}

type Routes = BTreeMap<Port, Vec<Backend>>;
/// The arguments and the result of [`Gateway::ports`].
type Query = (Option<u16>, oneshot::Sender<Vec<String>>);

pub(super) struct Gateway {
    pub(super) nodes: watch::Sender<Vec<DevNode>>,
    queries: mpsc::Sender<Query>,
}

impl Gateway {
    /// Starts a thread in the caller's network, the flock's. `machine` is the machine's namespace.
    pub(super) fn start(machine: File) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let ((nodes, watched), (queries, received)) =
            (watch::channel(Vec::new()), mpsc::channel(1));
        let run = move || runtime.block_on(serve(&machine, &watched, received));
        std::thread::Builder::new().name("gateway".into()).spawn(run)?;
        Ok(Self { nodes, queries })
    }

    /// Closes the TCP port `release`, and returns the open ports, such as `8080/tcp`.
    pub(super) fn ports(&self, release: Option<u16>) -> Result<Vec<String>> {
        let (sender, receiver) = oneshot::channel();
        let sent = self.queries.blocking_send((release, sender)).ok();
        sent.and_then(|()| receiver.blocking_recv().ok())
            .context("the dev flock's gateway has ended")
    }
}

fn read_routes(nodes: &[DevNode]) -> Routes {
    let mut routes = Routes::new();
    for node in nodes.iter().filter(|node| node.pid_path().exists()) {
        let (run, Ok(own)) = (node.dir().join("run"), node.address.parse()) else { continue };
        let file =
            input::SETTINGS.read(run.join(setup::config::DEV_PORTS_FILE)).unwrap_or_default();
        let mut ranges: Vec<setup::config::DevPorts> =
            serde_json::from_slice(&file).unwrap_or_default();
        if run.join("ingress").exists() {
            ranges.extend([80, 443].map(|port| (port, port, true, None)));
        }
        for (first, last, is_tcp, address) in ranges {
            let backend = Backend { node: node.clone(), address: address.unwrap_or(own) };
            if backend.address == own || backend.address.is_loopback() {
                for number in (first..=last).take(RANGE_MAX) {
                    routes.entry(Port { number, is_tcp }).or_default().push(backend.clone());
                }
            }
        }
    }
    routes.into_iter().take(PORTS_MAX).collect()
}

async fn serve(
    machine: &File,
    nodes: &watch::Receiver<Vec<DevNode>>,
    mut queries: mpsc::Receiver<Query>,
) {
    let routes = watch::Sender::new(Arc::default());
    let mut relays = BTreeMap::<Port, JoinHandle<()>>::new();
    let mut released = BTreeMap::new();
    loop {
        let query = match timeout(POLL, queries.recv()).await {
            Ok(None) => return,
            query => query.ok().flatten(),
        };
        if let Some((Some(number), _)) = query {
            released.insert(Port { number, is_tcp: true }, Instant::now());
        }
        released.retain(|_, since| since.elapsed() < RELEASE);
        let wanted = Arc::new(read_routes(&nodes.borrow()));
        routes.send_replace(wanted.clone());
        let mut old = std::mem::take(&mut relays);
        for &port in wanted.keys().filter(|port| !released.contains_key(*port)) {
            // This fails while another program has the port.
            let start = || relay::start(machine, port, routes.subscribe()).ok();
            relays.extend(old.remove(&port).or_else(start).map(|relay| (port, relay)));
        }
        for relay in old.into_values() {
            relay.abort();
            // Its socket is closed once it has ended.
            let _ = relay.await;
        }
        if let Some((_, answer)) = query {
            let name =
                |it: &Port| format!("{}/{}", it.number, if it.is_tcp { "tcp" } else { "udp" });
            let _ = answer.send(relays.keys().map(name).collect());
        }
    }
}
