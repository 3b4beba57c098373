//! Keeps a machine's ingress process: starts it with few rights, gives it listening sockets, routes and certificates, and replaces it when it
//! has ended or is of another build.
//!
//! The process outlives the agent as pods do: a later agent finds it by its socket. Without a route there is none.

mod certificates;
mod process;
mod role;
mod traffic;

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use client::opener::Opener;
use client::types::HttpTraffic;
use ingress::authority::Authority;
use ingress::certificate::Certificate;
use ingress::routes::Route;
use ingress::wire::Setup;
use ingress::x509::KeyError;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

pub use certificates::{Issuer, Secret};
pub use role::main;

use certificates::Certificates;
use process::Process;
use traffic::TrafficFile;

/// From one look to the next, while all is well and while something is not.
const LOOK: Duration = Duration::from_secs(60);
const LOOK_AGAIN: Duration = Duration::from_secs(3);
/// A process that falls at once is started no more often.
const START_PAUSE: Duration = Duration::from_millis(500);

/// What a keeper needs of its node.
pub struct Config {
    pub acme: acme::Manager,
    /// The directory of the process's socket, for root alone.
    pub run: PathBuf,
    /// The cgroup of the process.
    pub cgroup: Option<PathBuf>,
    pub opener: Arc<Opener>,
    /// What the key of the flock's own authority follows from.
    pub secret: [u8; 32],
    /// The flock's name.
    pub flock: String,
}

/// What the ingress is to answer.
#[derive(Clone, Default, PartialEq)]
pub struct Plan {
    pub routes: Vec<Route>,
    /// By host.
    pub issuers: BTreeMap<String, Issuer>,
    pub acme: Arc<acme::View>,
    /// The key of the ACME external account.
    pub eab: Option<Result<Secret, String>>,
}

/// How it is.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct State {
    /// By host, when its certificate expires.
    pub expires_s: BTreeMap<String, u64>,
    /// By host, the last certificate error.
    pub errors: BTreeMap<String, String>,
    /// By app, its slot in the counters.
    slots: BTreeMap<String, usize>,
    /// Ports that it has not, and why.
    pub closed: BTreeMap<u16, String>,
    /// Why nothing is answered.
    pub failed: Option<String>,
}

struct Shared {
    plan: Plan,
    /// Not yet taken by the node.
    state: Option<State>,
    writes: Vec<acme::Write>,
}

/// The thread that keeps the process.
pub struct Keeper {
    traffic: Option<Arc<TrafficFile>>,
    shared: Arc<Mutex<Shared>>,
    /// Wakes the thread; its end when this goes.
    waker: UnixStream,
}

impl Keeper {
    /// Starts the thread, which finds a process that an earlier agent has left. That ends where nothing is wanted, so the thread has to know
    /// from its first look on what is.
    ///
    /// # Errors
    /// No thread or no socket.
    pub fn start(config: Config, plan: Plan) -> io::Result<Self> {
        let (waker, woken) = UnixStream::pair()?;
        waker.set_nonblocking(true)?;
        woken.set_nonblocking(true)?;
        let shared = Arc::new(Mutex::new(Shared { plan, state: None, writes: Vec::new() }));
        // Without room for counters, requests are served all the same.
        let traffic = TrafficFile::open(&config.run.join("ingress.counters")).ok().map(Arc::new);
        let supervisor = Supervisor {
            certificates: Certificates::new(config.opener, config.secret, config.flock),
            process: Process::new(config.run.join("ingress"), config.cgroup),
            shared: shared.clone(),
            acme: config.acme,
            thumbprint: None,
            traffic: traffic.clone(),
        };
        let thread = thread::Builder::new().name("ingress".into());
        thread.spawn(move || supervisor.run(woken))?;
        Ok(Self { traffic, shared, waker })
    }

    /// Has the ingress answer this and nothing else. Does not wait for it.
    pub fn apply(&self, plan: Plan) {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner).plan = plan;
        // A full buffer wakes it as well.
        let _ = (&self.waker).write(&[1]);
    }

    /// The state if it was looked at since the last call, and records to write.
    #[must_use]
    pub fn poll(&self) -> (Option<State>, Vec<acme::Write>) {
        let mut shared = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        (shared.state.take(), std::mem::take(&mut shared.writes))
    }

    #[must_use]
    pub fn traffic(&self, state: &State, app: &str) -> Option<HttpTraffic> {
        self.traffic.as_ref()?.read(*state.slots.get(app)?)
    }
}

fn now_s() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |now| now.as_secs())
}

/// The certificate of a flock's own authority in PEM, for those who are to trust it.
///
/// # Errors
/// No random numbers.
pub fn authority(secret: &[u8; 32], flock: &str) -> Result<String, KeyError> {
    Authority::new(secret, flock)?.certificate()
}

struct Supervisor {
    acme: acme::Manager,
    /// With its account: deriving it takes milliseconds.
    thumbprint: Option<([u8; 32], String)>,
    traffic: Option<Arc<TrafficFile>>,
    certificates: Certificates,
    process: Process,
    shared: Arc<Mutex<Shared>>,
}

impl Supervisor {
    fn run(mut self, mut woken: UnixStream) {
        loop {
            let plan = self.shared.lock().unwrap_or_else(PoisonError::into_inner).plan.clone();
            let state = self.turn(plan);
            let well = state.failed.is_none() && state.closed.is_empty() && state.errors.is_empty();
            self.shared.lock().unwrap_or_else(PoisonError::into_inner).state = Some(state);
            let socket = self.process.socket();
            let mut fds = vec![
                PollFd::from_borrowed_fd(woken.as_fd(), PollFlags::IN),
                PollFd::new(&self.acme, PollFlags::IN),
            ];
            // Readable without a question: the process has gone.
            fds.extend(socket.map(|socket| PollFd::from_borrowed_fd(socket, PollFlags::IN)));
            let pause = if well { LOOK } else { LOOK_AGAIN };
            let due_s = self.acme.next_deadline().unwrap_or(u64::MAX).saturating_sub(now_s());
            let pause = pause.min(Duration::from_secs(due_s));
            let pause = Timespec::try_from(pause).unwrap_or_default();
            // A signal is as good a reason to look as any.
            let _ = poll(&mut fds, Some(&pause));
            if fds.get(2).is_some_and(|fd| !fd.revents().is_empty()) {
                thread::sleep(START_PAUSE);
            }
            match woken.read(&mut [0; 64]) {
                // The agent ends; the process goes on.
                Ok(0) => return,
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(_) => return,
            }
        }
    }

    fn turn(&mut self, plan: Plan) -> State {
        let mut state = State::default();
        let mut setup = self.certify(&plan, &mut state);
        if plan.routes.is_empty() {
            self.process.end();
            return state;
        }
        setup.routes = plan.routes;
        setup.proxies.clone_from(&plan.acme.settings.proxies);
        setup.client_timeout_ms = plan.acme.settings.client_timeout_ms;
        if let Some(traffic) = &self.traffic {
            state.slots = traffic.assign(&mut setup.routes);
        }
        let ports: &[u16] = if plan.issuers.is_empty() { &[80] } else { &[80, 443] };
        let counters = self.traffic.as_ref().map(|traffic| traffic.file.as_fd());
        match self.process.serve(setup, ports, counters) {
            Ok(closed) => state.closed = closed,
            Err(error) => state.failed = Some(format!("the ingress process does not run: {error}")),
        }
        state
    }

    /// A setup with certificates and challenges.
    fn certify(&mut self, plan: &Plan, state: &mut State) -> Setup {
        let (now_s, mut setup, mut writes) = (now_s(), Setup::default(), Vec::new());
        let eab_key = || match &plan.eab {
            Some(secret) => self.certificates.open(secret.as_ref()?),
            None => Ok(Vec::new()),
        };
        let mut statuses = self.acme.step(now_s, &plan.acme, &eab_key, &mut writes);
        self.shared.lock().unwrap_or_else(PoisonError::into_inner).writes.extend(writes);
        if !statuses.is_empty() {
            let account = plan.acme.account;
            self.thumbprint.take_if(|(of, _)| *of != account);
            let derive = || (account, acme::thumbprint(&account).unwrap_or_default());
            setup.thumbprint.clone_from(&self.thumbprint.get_or_insert_with(derive).1);
        }
        self.certificates.retain(&plan.issuers);
        for (host, issuer) in &plan.issuers {
            let mut status = statuses.remove(host).unwrap_or_default();
            setup.challenges.extend(status.challenge.take().map(|answer| (host.clone(), answer)));
            let (bundle, error) = self.certificates.get(host, issuer, status, now_s);
            state.errors.extend(error.map(|error| (host.clone(), error)));
            if let Some((pem, expires_s)) = bundle.cloned() {
                state.expires_s.insert(host.clone(), expires_s);
                setup.certificates.push(Certificate { hosts: vec![host.clone()], pem });
            }
        }
        setup
    }
}
