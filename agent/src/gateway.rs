//! The thread of a node that is a gateway. It carries messages between the links to other sites and
//! one exchange process for each site, and decides nothing: [`sites::Site`] plans both.

pub mod process;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use compact::BTreeMap;
use crossbeam_channel::{Receiver, Sender};
use netshim::Overlay;
use netshim::keys::PublicKey;
use netshim::overlay::{Config, LinkPeer, Links, MESSAGE_BYTES_MAX};
use sites::exchange::{Request, Response};
use sites::{LinkPlan, Reports};

use self::process::Process;

/// Events that wait for the thread. Further datagrams are dropped; the processes wait.
const EVENTS_MAX: usize = 1024;
/// The interval for retrying a port that is in use, or a process that has ended.
const RETRY: Duration = Duration::from_secs(1);

type Plans = BTreeMap<String, LinkPlan>;

/// Why this node cannot serve as a gateway.
#[derive(Debug, thiserror::Error)]
enum StartError {
    #[error(transparent)]
    Links(#[from] netshim::Error),
    #[error("cannot start the process that exchanges state with another site: {0}")]
    Process(std::io::Error),
}

enum Event {
    /// [`Mailbox`] has changed.
    Wake,
    Message(PublicKey, Vec<u8>),
    /// From the process with this number; `None` when it has ended.
    Response(u64, Option<Response>),
}

/// The latest value in each direction, so that neither thread waits for the other.
#[derive(Default)]
struct Mailbox {
    plans: Option<Plans>,
    reports: Option<Reports>,
    failure: Option<String>,
    is_stopped: bool,
}

fn lock(mailbox: &Mutex<Mailbox>) -> MutexGuard<'_, Mailbox> {
    // Each field is replaced as a whole.
    mailbox.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The core thread's handle. Dropping it ends the thread, the links and the processes.
pub(crate) struct Gateway {
    mailbox: Arc<Mutex<Mailbox>>,
    events: Sender<Event>,
}

impl Gateway {
    pub(crate) fn start(config: Config, overlay: Arc<Overlay>) -> std::io::Result<Self> {
        let (events, inbox) = crossbeam_channel::bounded(EVENTS_MAX);
        let mailbox = Arc::<Mutex<Mailbox>>::default();
        let worker = Worker {
            config,
            overlay,
            mailbox: mailbox.clone(),
            events: events.clone(),
            links: None,
            peers: Vec::new(),
            plans: Plans::new(),
            processes: BTreeMap::new(),
            started: 0,
            reports: Reports::new(),
        };
        std::thread::Builder::new().name("gateway".into()).spawn(move || worker.run(&inbox))?;
        Ok(Self { mailbox, events })
    }

    pub(crate) fn apply(&self, plans: Plans) {
        lock(&self.mailbox).plans = Some(plans);
        // If the queue is full, the thread is awake.
        let _ = self.events.try_send(Event::Wake);
    }

    /// The links that are up, if they have changed, and what keeps this node from being a gateway.
    pub(crate) fn poll(&self) -> (Option<Reports>, Option<String>) {
        let mut mailbox = lock(&self.mailbox);
        (mailbox.reports.take(), mailbox.failure.clone())
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        lock(&self.mailbox).is_stopped = true;
        let _ = self.events.try_send(Event::Wake);
    }
}

struct Worker {
    config: Config,
    overlay: Arc<Overlay>,
    mailbox: Arc<Mutex<Mailbox>>,
    events: Sender<Event>,
    links: Option<Links>,
    /// As last given to the links.
    peers: Vec<LinkPeer>,
    plans: Plans,
    /// By site.
    processes: BTreeMap<String, Process>,
    /// The processes started so far.
    started: u64,
    reports: Reports,
}

impl Worker {
    fn run(mut self, inbox: &Receiver<Event>) {
        let mut retry_at = Instant::now();
        loop {
            match inbox.recv_deadline(retry_at) {
                Ok(Event::Message(from, bytes)) => self.deliver(from, bytes),
                Ok(Event::Response(number, response)) => self.respond(number, response),
                Ok(Event::Wake) | Err(_) => {}
            }
            let mut mailbox = lock(&self.mailbox);
            if mailbox.is_stopped {
                return;
            }
            let plans = mailbox.plans.take();
            drop(mailbox);
            let is_new = plans.is_some();
            self.plans = plans.unwrap_or(std::mem::take(&mut self.plans));
            let is_due = Instant::now() >= retry_at;
            if is_due {
                retry_at = Instant::now() + RETRY;
                let failure = self.start_missing().err().map(|error| error.to_string());
                lock(&self.mailbox).failure = failure;
            }
            if is_new || is_due {
                self.pass_on_plans();
            }
        }
    }

    fn start_missing(&mut self) -> Result<(), StartError> {
        if self.links.is_none() {
            let events = self.events.clone();
            let on_message = move |from, bytes| drop(events.try_send(Event::Message(from, bytes)));
            let links =
                Links::spawn(self.config.clone(), self.overlay.clone(), Box::new(on_message));
            self.links = Some(links?);
        }
        for site in self.plans.keys() {
            if !self.processes.contains_key(site) {
                self.started += 1;
                let (events, number) = (self.events.clone(), self.started);
                let respond =
                    move |response| events.send(Event::Response(number, response)).is_ok();
                let process = Process::start(number, respond).map_err(StartError::Process)?;
                self.processes.insert(site.clone(), process);
            }
        }
        Ok(())
    }

    fn pass_on_plans(&mut self) {
        self.processes.retain(|site, _| self.plans.contains_key(site));
        if self.reports.keys().any(|site| !self.plans.contains_key(site)) {
            self.reports.retain(|site, _| self.plans.contains_key(site));
            lock(&self.mailbox).reports = Some(self.reports.clone());
        }
        let mut peers = Vec::new();
        for (site, plan) in &self.plans {
            peers.extend(plan.peers.iter().map(|peer| LinkPeer {
                site: plan.number,
                public_key: peer.key,
                endpoint: peer.endpoint,
                is_next_hop: plan.next_hop.as_ref() == Some(&peer.node),
            }));
            if let Some(process) = self.processes.get_mut(site) {
                process.plan(&plan.exchange);
            }
        }
        if peers != self.peers
            && let Some(links) = &self.links
        {
            links.set_peers(peers.clone());
            self.peers = peers;
        }
    }

    fn deliver(&self, from: PublicKey, bytes: Vec<u8>) {
        let sender = self.plans.iter().find_map(|(site, plan)| {
            Some((plan.peers.iter().find(|peer| peer.key == from)?, self.processes.get(site)?))
        });
        if let Some((peer, process)) = sender {
            process.send(Request::Datagram(peer.node.clone(), bytes));
        }
    }

    /// A process parses what its site sends, so it is believed only about that site's nodes.
    fn respond(&mut self, number: u64, response: Option<Response>) {
        let site = self.processes.iter().find(|(_, process)| process.number == number);
        let Some(site) = site.map(|(site, _)| site.clone()) else { return };
        let peer = |node: &str| self.plans.get(&site)?.peers.iter().find(|peer| peer.node == node);
        match response {
            Some(Response::Datagram(node, bytes)) => {
                if let (Some(links), Some(peer)) = (&self.links, peer(&node))
                    && bytes.len() <= MESSAGE_BYTES_MAX
                {
                    links.send(peer.key, bytes);
                }
                return;
            }
            Some(Response::Link(node, report)) => {
                let report = report.filter(|_| peer(&node).is_some());
                let links = self.reports.entry(site).or_default();
                match report {
                    Some(report) => links.insert(node, report),
                    None => links.remove(&node),
                };
            }
            None => {
                tracing::warn!(
                    site,
                    "the process that exchanges state with another site exited; restarting it"
                );
                self.processes.remove(&site);
                self.reports.remove(&site);
            }
        }
        lock(&self.mailbox).reports = Some(self.reports.clone());
    }
}
