//! The supervisor of a machine's ingress process. It starts the process sandboxed, gives it
//! listening sockets, routes and certificates, and replaces it after an exit or an upgrade.
//!
//! Like pods, the process outlives the agent, and the next agent reconnects to its socket. It runs
//! only while there are routes.
//!
//! [`floating`] and [`relay`] are the other ways in, each with a thread while it is used.

mod certificates;
pub mod floating;
mod process;
pub mod relay;
mod role;
mod traffic;
mod users;

use std::io::{self, Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use client::opener::Opener;
use client::types::HttpTraffic;
use compact::BTreeMap;
use ingress::routes::Route;
use ingress::wire::{Certificate, DEFAULT_HOST, Setup};
use pki::authority::Authority;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

pub use certificates::{Issuer, MissingSecret, Secret};
pub use role::main;

use certificates::Certificates;
use process::Process;
use traffic::TrafficFile;
use users::UserFiles;

/// The reconcile interval while healthy. `RETRY_INTERVAL` applies after an error.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// Limits the restart rate of a crashing process.
const START_PAUSE: Duration = Duration::from_millis(500);
/// How often the process's log is collected at debug level.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// Configuration of a [`Supervisor`].
pub struct Config {
    pub acme: acme::Manager,
    /// The root-only directory for the control socket.
    pub run: PathBuf,
    /// The cgroup of the process.
    pub cgroup: Option<PathBuf>,
    pub opener: Arc<Opener>,
    /// The seed of the internal CA's key.
    pub secret: [u8; 32],
    /// The flock's name.
    pub flock: String,
}

/// The desired state of the ingress.
#[derive(Clone, Default, PartialEq)]
pub struct Plan {
    pub routes: Vec<Route>,
    /// By host.
    pub issuers: BTreeMap<String, Issuer>,
    /// The secrets that routes name in `basic_auth`, by `NAMESPACE/NAME`.
    pub users: BTreeMap<String, Result<Secret, MissingSecret>>,
    pub acme: Arc<acme::View>,
    /// The addresses from which pods arrive, in order; empty if no route has a list of clients.
    pub nodes: Vec<std::net::IpAddr>,
    /// The key of the ACME external account.
    pub eab: Option<Result<Secret, MissingSecret>>,
    /// The key of the account that it has registered, if the gossip key has changed since.
    pub account: Option<Secret>,
    /// Log upstream errors.
    pub debug: bool,
}

/// The observed state of the ingress.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct State {
    /// By host, when its certificate expires.
    pub expires_s: BTreeMap<String, u64>,
    /// By host, for how long its certificate was issued.
    pub lifetimes_s: BTreeMap<String, u64>,
    /// By secret, why users of `basic_auth` cannot log in.
    pub user_errors: BTreeMap<String, String>,
    /// By host, the last certificate error.
    pub errors: BTreeMap<String, String>,
    /// By app, its slot in the counters.
    slots: BTreeMap<String, usize>,
    /// The ports on which the process listens.
    pub open: Vec<u16>,
    /// Ports that could not be bound, with the reason.
    pub closed: BTreeMap<u16, String>,
    /// Why the process is not running.
    pub failed: Option<String>,
    /// It has exited several times of late, even if it runs now.
    pub keeps_crashing: bool,
}

struct Mailbox {
    plan: Plan,
    /// The latest state, until the node polls it.
    state: Option<State>,
    writes: Vec<acme::Write>,
}

/// The handle of the worker thread.
pub struct Supervisor {
    traffic: Option<Arc<TrafficFile>>,
    mailbox: Arc<Mutex<Mailbox>>,
    /// Wakes the thread. Dropping it stops the thread.
    waker: UnixStream,
}

impl Supervisor {
    /// Starts the thread, which adopts a process left by an earlier agent. It needs the real `plan`
    /// from the start, because a plan without routes stops that process.
    ///
    /// # Errors
    /// The thread or its wakeup socket cannot be created.
    pub fn start(config: Config, plan: Plan) -> io::Result<Self> {
        let (waker, wakeup) = UnixStream::pair()?;
        waker.set_nonblocking(true)?;
        wakeup.set_nonblocking(true)?;
        let mailbox = Arc::new(Mutex::new(Mailbox { plan, state: None, writes: Vec::new() }));
        // Requests are served even if the counters file cannot be created.
        let traffic = TrafficFile::open(&config.run.join("ingress.counters")).ok().map(Arc::new);
        let worker = Worker {
            certificates: Certificates::new(config.opener, config.secret, config.flock),
            process: Process::new(config.run.join("ingress"), config.cgroup),
            mailbox: mailbox.clone(),
            acme: config.acme,
            users: UserFiles::default(),
            thumbprint: None,
            traffic: traffic.clone(),
        };
        let thread = thread::Builder::new().name("ingress".into());
        thread.spawn(move || worker.run(wakeup))?;
        Ok(Self { traffic, mailbox, waker })
    }

    /// Sets the desired state, without waiting for it to be applied.
    pub fn apply(&self, plan: Plan) {
        self.mailbox.lock().unwrap_or_else(PoisonError::into_inner).plan = plan;
        // A full buffer wakes it as well.
        let _ = (&self.waker).write(&[1]);
    }

    /// Takes the state, if it was reconciled since the last call, and the records to write.
    #[must_use]
    pub fn poll(&self) -> (Option<State>, Vec<acme::Write>) {
        let mut mailbox = self.mailbox.lock().unwrap_or_else(PoisonError::into_inner);
        (mailbox.state.take(), std::mem::take(&mut mailbox.writes))
    }

    #[must_use]
    pub fn traffic(&self, state: &State, app: &str) -> Option<HttpTraffic> {
        self.traffic.as_ref()?.read(*state.slots.get(app)?)
    }

    /// The readings of the process's limits, while it serves.
    pub fn limits(&self, state: &State) -> impl Iterator<Item = limits::Reading> {
        let file = self.traffic.as_ref().filter(|_| !state.open.is_empty());
        file.into_iter().flat_map(|file| file.counters.limits())
    }
}

fn now_s() -> u64 {
    gossip::wall_ms() / 1000
}

/// The internal CA's certificate in PEM, for clients to trust.
///
/// # Errors
/// No random numbers.
pub fn authority(secret: &[u8; 32], flock: &str) -> Result<String, pki::Error> {
    Authority::new(secret, flock)?.certificate()
}

struct Worker {
    acme: acme::Manager,
    /// Cached with its account seed, because deriving it takes milliseconds.
    thumbprint: Option<([u8; 32], String)>,
    traffic: Option<Arc<TrafficFile>>,
    certificates: Certificates,
    users: UserFiles,
    process: Process,
    mailbox: Arc<Mutex<Mailbox>>,
}

impl Worker {
    fn run(mut self, mut wakeup: UnixStream) {
        loop {
            let plan = self.mailbox.lock().unwrap_or_else(PoisonError::into_inner).plan.clone();
            let is_logging = plan.debug;
            let state = self.reconcile(plan);
            let healthy = state.failed.is_none()
                && state.closed.is_empty()
                && state.errors.is_empty()
                && state.user_errors.is_empty();
            self.mailbox.lock().unwrap_or_else(PoisonError::into_inner).state = Some(state);
            let pause = if healthy { RECONCILE_INTERVAL } else { RETRY_INTERVAL };
            let due_s = self.acme.next_deadline().unwrap_or(u64::MAX).saturating_sub(now_s());
            let until = Instant::now() + pause.min(Duration::from_secs(due_s));
            let left = || until.saturating_duration_since(Instant::now());
            let step =
                if is_logging && self.process.socket().is_some() { LOG_INTERVAL } else { pause };
            while self.sleep(&wakeup, left().min(step))
                && !left().is_zero()
                && self.process.copy_log()
            {}
            match wakeup.read(&mut [0; 64]) {
                // The agent is exiting; the process keeps running.
                Ok(0) => return,
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(_) => return,
            }
        }
    }

    /// Returns false if something has happened before the end of the pause.
    fn sleep(&self, wakeup: &UnixStream, pause: Duration) -> bool {
        let mut fds =
            vec![PollFd::new(wakeup, PollFlags::IN), PollFd::new(&self.acme, PollFlags::IN)];
        // The control socket becomes readable by itself only when the process exits.
        let socket = self.process.socket();
        fds.extend(socket.map(|socket| PollFd::from_borrowed_fd(socket, PollFlags::IN)));
        // EINTR merely causes an early reconcile.
        let ready = poll(&mut fds, Some(&Timespec::try_from(pause).unwrap_or_default()));
        if fds.get(2).is_some_and(|fd| !fd.revents().is_empty()) {
            thread::sleep(START_PAUSE);
        }
        ready == Ok(0)
    }

    fn reconcile(&mut self, plan: Plan) -> State {
        let mut state = State::default();
        let mut setup = self.certify(&plan, &mut state);
        if plan.routes.is_empty() {
            self.process.end();
            return state;
        }
        (setup.routes, setup.debug) = (plan.routes, plan.debug);
        state.user_errors = self.users.fill(&mut setup.routes, &plan.users, &self.certificates);
        setup.proxies = plan.acme.settings.all_proxies();
        setup.trusted_proxies.clone_from(&plan.acme.settings.trusted_proxies);
        setup.nodes = plan.nodes;
        setup.client_timeout_ms = plan.acme.settings.client_timeout_ms;
        if let Some(traffic) = &self.traffic {
            state.slots = traffic.assign(&mut setup.routes);
        }
        let ports: &[u16] = if plan.issuers.is_empty() { &[80] } else { &[80, 443] };
        let counters = self.traffic.as_ref().map(|traffic| traffic.file.as_fd());
        match self.process.serve(setup, ports, counters) {
            Ok(closed) => {
                state.open =
                    ports.iter().copied().filter(|port| !closed.contains_key(port)).collect();
                state.closed = closed;
            }
            Err(error) => {
                state.failed = Some(format!("the ingress process is not running: {error}"))
            }
        }
        state.keeps_crashing = self.process.keeps_crashing();
        state
    }

    /// Builds the setup's certificates and challenges.
    fn certify(&mut self, plan: &Plan, state: &mut State) -> Setup {
        let (now_s, mut setup, mut writes) = (now_s(), Setup::default(), Vec::new());
        let kept = plan.account.as_ref().and_then(|it| self.certificates.open(it).ok());
        let kept = kept.and_then(|key| key.try_into().ok());
        let kept = kept.map(|account| acme::View { account, ..acme::View::clone(&plan.acme) });
        let view = kept.as_ref().unwrap_or(&plan.acme);
        let eab_key = || match &plan.eab {
            Some(secret) => self.certificates.open(secret.as_ref().map_err(Clone::clone)?),
            None => Ok(Vec::new()),
        };
        let mut statuses = self.acme.step(now_s, view, &eab_key, &mut writes);
        self.mailbox.lock().unwrap_or_else(PoisonError::into_inner).writes.extend(writes);
        if !statuses.is_empty() {
            let account = view.account;
            self.thumbprint.take_if(|(of, _)| *of != account);
            let derive = || (account, acme::thumbprint(&account).unwrap_or_default());
            setup.thumbprint.clone_from(&self.thumbprint.get_or_insert_with(derive).1);
        }
        let mut issuers = plan.issuers.clone();
        // A scanner that sends no server name learns none from this certificate.
        issuers.extend((!issuers.is_empty()).then(|| (DEFAULT_HOST.to_owned(), Issuer::Internal)));
        self.certificates.retain(&issuers);
        for (host, issuer) in &issuers {
            let mut status = statuses.remove(host).unwrap_or_default();
            setup.challenges.extend(status.challenge.take().map(|answer| (host.clone(), answer)));
            let (bundle, error) = self.certificates.get(host, issuer, status, now_s);
            state.errors.extend(error.map(|error| (host.clone(), error)));
            if let Some((pem, expires_s)) = bundle.cloned() {
                state.expires_s.insert(host.clone(), expires_s);
                let summary = pki::chain::Summary::of_pem(&pem);
                let lifetime_s = summary.map(|it| it.not_after_s.saturating_sub(it.not_before_s));
                state.lifetimes_s.extend(lifetime_s.map(|lifetime_s| (host.clone(), lifetime_s)));
                setup.certificates.push(Certificate { hosts: vec![host.clone()], pem });
            }
        }
        setup
    }
}
