//! The ingress process: worker threads that serve requests, and a main thread on the control
//! socket.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::thread;
use std::time::{Duration, Instant};

use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};

use crate::accept::{self, Handover, Source};
use crate::admission::{Admission, Sizes};
use crate::connection::Server;
use crate::counters::Counters;
use crate::gauges::LIMITS;
use crate::guards::basic_auth::Passwords;
use crate::guards::rate_limit::Rates;
use crate::options::Range;
use crate::routes::Table;
use crate::tls::Configs;
use crate::upstream::Pool;
use crate::wire::{self, Command, Reply, Setup};
use crate::{debug_log, task};

/// The default of [`Setup::client_timeout_ms`].
const CLIENT_TIMEOUT_MS: u64 = 60_000;
/// How often a retired process looks whether its connections have ended.
const DRAIN_PAUSE: Duration = Duration::from_millis(100);
/// The interval for closing idle upstream connections, and for writing the state of the limits.
const SWEEP_EVERY: Duration = Duration::from_secs(1);
/// The drain timeout after a new process has taken over.
const RETIRE_MAX: Duration = Duration::from_secs(3600);
/// Stack size per thread. Only touched pages use memory.
const STACK_BYTES: usize = 1 << 20;

/// The current [`Setup`], ready for lookups.
#[derive(Default)]
pub(crate) struct Snapshot {
    pub(crate) routes: Table,
    pub(crate) tls: Configs,
    pub(crate) thumbprint: String,
    pub(crate) proxies: Vec<Range>,
    pub(crate) trusted_proxies: Vec<Range>,
    pub(crate) nodes: Vec<std::net::IpAddr>,
    pub(crate) client_timeout: Duration,
}

impl Snapshot {
    #[inline]
    fn new(setup: Setup, previous: &Self) -> Self {
        Self {
            tls: Configs::new(&setup, &previous.tls),
            routes: Table::new(setup.routes),
            thumbprint: setup.thumbprint,
            proxies: setup.proxies,
            nodes: setup.nodes,
            trusted_proxies: setup.trusted_proxies,
            client_timeout: Duration::from_millis(
                setup.client_timeout_ms.unwrap_or(CLIENT_TIMEOUT_MS),
            ),
        }
    }
}

/// State shared by all worker threads.
pub(crate) struct ProcessState {
    snapshot: RwLock<Arc<Snapshot>>,
    /// It is never unmapped, so that threads need not share a reference count.
    pub(crate) counters: OnceLock<&'static Counters>,
    pub(crate) rates: Rates,
    pub(crate) passwords: Passwords,
    pub(crate) admission: Arc<Admission>,
}

impl ProcessState {
    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        self.snapshot.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// `written` has the refusals at the last call.
    fn write_limits(&self, written: &mut [u64; LIMITS.len()]) {
        let Some(counters) = self.counters.get() else { return };
        let [connections, clients, streams] = self.admission.readings();
        let all = [connections, clients, streams, self.rates.reading(), self.passwords.reading()];
        for ((gauge, reading), written) in counters.gauges().iter().zip(all).zip(written) {
            gauge.write(&reading, reading.refused - std::mem::replace(written, reading.refused));
        }
    }
}

/// A listening socket, its port, and whether it is for HTTPS.
type Listener = ((u16, bool), OwnedFd);

/// Serves until an agent retires the process. `agent` is the control socket; for `build`, see
/// [`crate::control::build`].
///
/// # Errors
/// A worker thread or its runtime cannot be created.
#[inline]
pub fn run(agent: &UnixListener, build: &str, threads: usize, sizes: Sizes) -> io::Result<()> {
    let (snapshot, counters, rates, passwords) = Default::default();
    let admission = Admission::new(sizes);
    let shared = Arc::new(ProcessState { snapshot, counters, rates, passwords, admission });
    let (sender, receiver) = watch::channel(Arc::new(Vec::<Listener>::new()));
    let mut workers = Vec::new();
    for (index, source) in accept::sources(threads.max(1)).into_iter().enumerate() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let worker = work(shared.clone(), receiver.clone(), source, index == 0);
        let thread = thread::Builder::new().name("ingress".into()).stack_size(STACK_BYTES);
        workers.push(thread.spawn(move || runtime.block_on(worker))?);
    }
    drop(receiver);
    // A restarted agent reconnects.
    while let Ok((socket, _)) = agent.accept() {
        if handle_commands(&socket, &shared, &sender, build) {
            break;
        }
    }
    drop(sender);
    for worker in workers {
        // A worker that panicked has nothing left to drain.
        drop(worker.join());
    }
    Ok(())
}

/// Handles an agent's commands until it disconnects. Returns `true` if the process is to retire.
#[inline]
fn handle_commands(
    socket: &UnixStream,
    shared: &ProcessState,
    listeners: &watch::Sender<Arc<Vec<Listener>>>,
    build: &str,
) -> bool {
    while let Ok(Some((command, mut fds))) = wire::receive::<Command>(socket) {
        if let Some(setup) = command.serve {
            debug_log::enable(setup.debug);
            let snapshot = Arc::new(Snapshot::new(setup, &shared.snapshot()));
            *shared.snapshot.write().unwrap_or_else(PoisonError::into_inner) = snapshot;
        }
        if command.counters
            && let Some(Ok(counters)) = fds.pop().map(|fd| Counters::map(&fd.into()))
        {
            // Each agent sends the same file.
            shared.counters.get_or_init(|| Box::leak(Box::new(counters)));
        }
        let all = listeners.borrow().clone();
        if !fds.is_empty() {
            let known = all.iter().filter_map(|(at, fd)| Some((*at, fd.try_clone().ok()?)));
            let all = known.chain(command.listen.into_iter().zip(fds)).collect();
            listeners.send_replace(Arc::new(all));
        }
        let all = listeners.borrow().clone();
        let reply = Reply {
            build: build.to_owned(),
            listening: all.iter().map(|(at, _)| *at).collect(),
            connections: shared.admission.open_connections(),
            log: if command.log { debug_log::take() } else { Vec::new() },
        };
        let given: Vec<_> =
            all.iter().filter(|_| command.retire).map(|(_, fd)| fd.as_fd()).collect();
        // A send error means that the agent has gone.
        let sent = wire::send(socket, &reply, &given);
        if command.retire {
            return true;
        }
        if sent.is_err() {
            return false;
        }
    }
    false
}

/// A worker thread: accepts and serves connections, and drains them once the process retires.
async fn work(
    shared: Arc<ProcessState>,
    listeners: watch::Receiver<Arc<Vec<Listener>>>,
    source: Source,
    writes_limits: bool,
) {
    // Dropping `serving` tells connections to drain.
    let (serving, retiring) = watch::channel(());
    let pool = Pool::default();
    let (sweeper, state, is_serving) = (pool.clone(), shared.clone(), retiring.clone());
    let sweeping = task::spawn(async move {
        let mut refused = [0; LIMITS.len()];
        loop {
            tokio::time::sleep(SWEEP_EVERY).await;
            sweeper.sweep();
            // After an upgrade the gauges are the next process's.
            if writes_limits && is_serving.has_changed().is_ok() {
                state.write_limits(&mut refused);
            }
        }
    });
    let server = |https| Server {
        shared: shared.clone(),
        pool: pool.clone(),
        https,
        retiring: retiring.clone(),
    };
    match source {
        Source::Listeners(queues) => listen(listeners, queues, server).await,
        Source::Queue(queue) => {
            drop(listeners);
            accept::receive(queue, server).await;
        }
    }
    drop(serving);
    let until = Instant::now() + RETIRE_MAX;
    while shared.admission.open_connections() > 0 && Instant::now() < until {
        tokio::time::sleep(DRAIN_PAUSE).await;
    }
    sweeping.abort();
}

/// Accepts on each listener that the agent sends, until the process retires.
async fn listen(
    mut listeners: watch::Receiver<Arc<Vec<Listener>>>,
    queues: Vec<mpsc::Sender<Handover>>,
    server: impl Fn(bool) -> Server,
) {
    let mut accepting = Vec::new();
    loop {
        let all = listeners.borrow_and_update().clone();
        for ((_, https), fd) in all.iter().skip(accepting.len()) {
            let listener = fd.try_clone().map(std::net::TcpListener::from);
            let Ok(listener) = listener.and_then(TcpListener::from_std) else { continue };
            accepting.push(task::spawn(accept::listen(listener, server(*https), queues.clone())));
        }
        if listeners.changed().await.is_err() {
            break;
        }
    }
    accepting.iter().for_each(tokio::task::JoinHandle::abort);
}
