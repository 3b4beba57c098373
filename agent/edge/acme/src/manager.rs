//! The shell around `renewal`: decodes records, runs their tasks side by side, encodes changes.

use std::fmt::Display;
use std::io::{self, Read as _, Write as _};
use std::net::IpAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use compact::{BTreeMap, BTreeSet};
use gossip::Record;
use quelea_http::Proxy;
use records::sealed::{SealError, SealingSecret};
use records::{IngressSettings, Key};

use crate::client::{self, Job};
use crate::entry::Entry;
use crate::renewal::{Change, Context, Event, Failure, Host, Renewal, Task};

/// A task sends one challenge and one result.
const EVENTS_MAX: usize = 2;
/// The hosts that have a task at one time. Each takes a thread.
const TASKS_MAX: usize = 8;
/// The last attempt for a host that is no longer published is kept this long.
const ATTEMPT_KEEP_S: u64 = 7 * 86_400;

/// The flock as this node sees it. No `Debug`: it holds the account key.
#[derive(Clone, Default, PartialEq)]
pub struct View {
    /// The hosts that this node serves.
    pub hosts: Vec<Host>,
    /// All live `e/` records.
    pub records: Vec<Record>,
    pub evicted: BTreeSet<String>,
    pub settings: IngressSettings,
    /// The revision of the settings' record.
    pub settings_ms: u64,
    /// The seed of the account key.
    pub account: [u8; 32],
    /// The addresses of all nodes, to explain failed challenges.
    pub addresses: BTreeSet<IpAddr>,
    /// The way to the CA.
    pub proxy: Option<Proxy>,
}

/// A record key, and its new body or `None` to delete it.
pub type Write = (String, Option<Vec<u8>>);

/// The state of one host. No `Debug`: it holds a private key.
#[derive(Default)]
pub struct Status {
    /// Chain and key in PEM, and the expiry time.
    pub certificate: Option<(String, u64)>,
    /// The key authorization of a pending TLS-ALPN-01 challenge.
    pub challenge: Option<String>,
    pub error: Option<String>,
}

/// Manages this node's ACME certificates. Its descriptor becomes readable when a task makes
/// progress.
pub struct Manager {
    node: String,
    secret: SealingSecret,
    started_s: u64,
    renewals: BTreeMap<String, Renewal>,
    /// A cache of decoded records and their hosts, since opening a sealed key is expensive.
    entries: BTreeMap<String, (Record, String, Entry)>,
    /// By host.
    tasks: Vec<(String, Receiver<Event>)>,
    waker: (Arc<UnixStream>, UnixStream),
    deadline_s: Option<u64>,
}

impl AsFd for Manager {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.waker.1.as_fd()
    }
}

impl Manager {
    /// `started_s` is the start of the agent.
    ///
    /// # Errors
    /// The wakeup socket cannot be created.
    pub fn new(node: String, secret: SealingSecret, started_s: u64) -> io::Result<Self> {
        let (sender, receiver) = UnixStream::pair()?;
        receiver.set_nonblocking(true)?;
        let waker = (Arc::new(sender), receiver);
        let (renewals, entries, tasks, deadline_s) = Default::default();
        Ok(Self { node, secret, started_s, renewals, entries, tasks, waker, deadline_s })
    }

    /// When [`Self::step`] is due, apart from once a minute and after each change.
    #[must_use]
    pub fn next_deadline(&self) -> Option<u64> {
        self.deadline_s
    }

    /// Runs the work that is due. `eab_key` opens the secret of the external account.
    pub fn step<E: Display>(
        &mut self,
        now_s: u64,
        view: &View,
        eab_key: &dyn Fn() -> Result<Vec<u8>, E>,
        writes: &mut Vec<Write>,
    ) -> BTreeMap<String, Status> {
        // An empty socket is no error.
        let _ = self.waker.1.read(&mut [0; 64]);
        self.decode(&view.records);
        let mut events = self.events();
        let mut entries = BTreeMap::<&str, Vec<(&Record, &Entry)>>::new();
        for (record, host, entry) in self.entries.values() {
            entries.entry(host).or_default().push((record, entry));
        }
        let mut statuses = BTreeMap::new();
        self.deadline_s = None;
        for host in &view.hosts {
            let cx = Context {
                now_s,
                me: &self.node,
                host,
                evicted: &view.evicted,
                directory: view.settings.directory(),
                settings_ms: view.settings_ms,
                request_ms: view.settings.renew.get(&host.name).copied().unwrap_or(0),
                started_s: self.started_s,
            };
            let mut renewal = self.renewals.remove(&host.name).unwrap_or_default();
            for (record, entry) in entries.remove(host.name.as_str()).unwrap_or_default() {
                if let Some(Key::Certificate(writer, slot)) = Key::parse(&record.key) {
                    renewal.merge(&cx, writer, slot, entry);
                }
            }
            for (_, events) in events.iter_mut().filter(|(name, _)| *name == host.name) {
                events.drain(..).for_each(|event| renewal.handle(&cx, event));
            }
            renewal.refresh(&cx);
            let is_idle =
                self.tasks.len() < TASKS_MAX && self.tasks.iter().all(|it| it.0 != host.name);
            if let Some(task) = renewal.next_task(&cx, is_idle) {
                let eab_key = eab_key().map_err(|error| Failure::from(error.to_string()));
                match self.spawn(view, &host.name, eab_key, task) {
                    Ok(events) => self.tasks.push((host.name.clone(), events)),
                    Err(error) => renewal.handle(&cx, Event::Failed(error.to_string().into())),
                }
            }
            let mut status = status(&renewal, &cx);
            for change in renewal.changes(&cx) {
                match encode(&cx, change) {
                    Ok(write) => writes.push(write),
                    Err(error) => status.error = Some(format!("cannot store the TLS key: {error}")),
                }
            }
            self.deadline_s = self.deadline_s.into_iter().chain(renewal.next_deadline(&cx)).min();
            statuses.insert(host.name.clone(), status);
            self.renewals.insert(host.name.clone(), renewal);
        }
        self.renewals.retain(|host, _| statuses.contains_key(host));
        // Keep entries of unpublished hosts, so that a redeployed app finds its certificate and
        // rate limit.
        for (record, entry) in entries.into_values().flatten() {
            let until_s = match entry {
                Entry::Certificate(certificate, _) => certificate.not_after_s,
                Entry::Attempt(attempt) => attempt.at_s.saturating_add(ATTEMPT_KEEP_S),
            };
            if *record.writer == *self.node && until_s < now_s {
                writes.push((record.key.to_string(), None));
            }
        }
        statuses
    }

    fn decode(&mut self, records: &[Record]) {
        let mut old = std::mem::take(&mut self.entries);
        for record in records {
            let decoded = old.remove(&*record.key).filter(|old| old.0 == *record).or_else(|| {
                let (host, entry) = Entry::decode(record.body.as_deref()?, &self.secret)?;
                Some((record.clone(), host, entry))
            });
            self.entries.extend(decoded.map(|decoded| (record.key.to_string(), decoded)));
        }
    }

    /// The running tasks' hosts and new events.
    fn events(&mut self) -> Vec<(String, Vec<Event>)> {
        let mut all = Vec::new();
        self.tasks.retain(|(host, receiver)| {
            let events = Vec::from_iter(receiver.try_iter());
            let goes_on =
                events.iter().all(|it| matches!(it, Event::Challenge(_) | Event::Progress));
            all.push((host.clone(), events));
            goes_on
        });
        all
    }

    fn spawn(
        &self,
        view: &View,
        host: &str,
        eab_key: Result<Vec<u8>, Failure>,
        task: Task,
    ) -> io::Result<Receiver<Event>> {
        let (sender, receiver) = sync_channel(EVENTS_MAX);
        let waker = self.waker.0.clone();
        let job = Job {
            node: self.node.clone(),
            host: host.to_owned(),
            settings: view.settings.clone(),
            account: view.account,
            eab_key,
            proxy: view.proxy.clone(),
            addresses: view.addresses.clone(),
            report: Box::new(move |event| {
                // Both fail only while the agent exits.
                let _ = (sender.send(event), (&*waker).write(&[1]));
            }),
        };
        thread::Builder::new().name("acme".into()).spawn(move || client::run(&job, task))?;
        Ok(receiver)
    }
}

fn encode(cx: &Context<'_>, change: Change) -> Result<Write, SealError> {
    let (slot, body) = match change {
        Change::Delete { slot } => (slot, None),
        Change::Put { slot, entry, recipients } => {
            (slot, Some(entry.encode(&cx.host.name, &recipients)?))
        }
    };
    Ok((Key::Certificate(cx.me, &slot).to_string(), body))
}

fn status(renewal: &Renewal, cx: &Context<'_>) -> Status {
    let me = cx.me;
    let error = match renewal.attempt().filter(|attempt| !attempt.error.is_empty()) {
        _ if !cx.host.peers.iter().any(|peer| peer.name == me) => Some(format!(
            "node {me} cannot receive TLS private keys: the labels that make it an ingress node are not signed; set them with `quelea node label {me} KEY=VALUE`"
        )),
        Some(attempt) if attempt.running => Some(format!("{}; retrying now", attempt.error)),
        Some(attempt) => {
            let retry_s = attempt.at_s.saturating_add(attempt.backoff_s).min(u32::MAX.into());
            let retry = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(retry_s));
            Some(format!("{}; next attempt after {retry}", attempt.error))
        }
        None => renewal
            .revoke_error()
            .map(|error| format!("the previous certificate is not revoked yet: {error}")),
    };
    Status {
        certificate: renewal.serving().map(|(c, key)| (format!("{}{key}", c.chain), c.not_after_s)),
        challenge: renewal.attempt().and_then(|attempt| attempt.alpn.clone()),
        error,
    }
}
