//! Decides, for one host name, which node orders, renews, replicates and revokes, and when. No IO.
//!
//! Ingress nodes are ranked per host by rendezvous hashing. The first live one acts; the others
//! follow at intervals, in case it hangs or has a wrong clock. Each failure passes the turn to the
//! next node.

use std::cmp::Reverse;
use std::sync::Arc;

use compact::{BTreeMap, BTreeSet, Sort as _};
use tasks::duty::{Candidate, Duty};

use crate::entry::{Attempt, Certificate, Entry, hash};

/// A node that has just started or rejoined receives the others' certificates within this time.
const SETTLE_S: u64 = 10;
/// The wait without a majority, or while a certificate exists that is not sealed for this node.
const UNCERTAIN_S: u64 = 60;
/// An operator's change younger than this is acted on at once.
const FRESH_S: u64 = 30;
/// Between one node's turn and the next node's. A slower order reports [`Event::Progress`].
const TAKEOVER_S: u64 = 900;
/// After consecutive failures. Let's Encrypt allows five failed validations an hour.
const BACKOFF_S: [u64; 5] = [5, 120, 600, 1200, 1800];
/// After a day of failures; Let's Encrypt pauses names that keep failing.
const BACKOFF_LATE: (u32, u64) = (50, 6 * 3600);
/// The longest rate limit that is honoured without asking again.
const BACKOFF_MAX_S: u64 = 7 * 86_400;
/// Between requests for renewal information (RFC 9773, section 4.3).
const POLL_S: u64 = 6 * 3600;
const REVOKE_RETRY_S: u64 = 600;
/// Nodes that keep a certificate in the map, since a node's records are dropped when it is evicted.
const REPLICAS: usize = 2;
/// Readers per record, which holds 16 KiB. More take further records.
const READERS_MAX: usize = 48;
/// Certificates per host; the oldest is forgotten.
const CERTIFICATES_MAX: usize = 8;

/// A node that a signed spec and signed labels make an ingress for a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub name: String,
    /// Its public sealing key.
    pub key: [u8; 32],
    pub live: bool,
}

impl Peer {
    fn reader(&self) -> (String, u64) {
        (self.name.clone(), self.key.first_chunk().copied().map_or(0, u64::from_be_bytes))
    }
}

/// A host name that needs a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    pub name: String,
    pub peers: Arc<[Peer]>,
    /// When its spec was signed.
    pub submitted_ms: u64,
}

/// The inputs of one step.
pub(crate) struct Context<'a> {
    pub(crate) now_s: u64,
    pub(crate) me: &'a str,
    pub(crate) host: &'a Host,
    pub(crate) evicted: &'a BTreeSet<String>,
    pub(crate) directory: &'a str,
    pub(crate) settings_ms: u64,
    /// The latest `quelea ingress renew` for this host.
    pub(crate) request_ms: u64,
    /// When this node's agent started.
    pub(crate) started_s: u64,
}

impl Context<'_> {
    /// Every build with ACME takes its turn, so none counts as legacy.
    fn duty(&self) -> Duty<'_> {
        Duty::rank(&mut self.host.peers.iter().filter(|peer| peer.live).map(|peer| Candidate {
            name: &peer.name,
            order: sched::hash::rank("", &self.host.name, &peer.name),
            ..Candidate::default()
        }))
    }

    fn has_majority(&self) -> bool {
        2 * self.host.peers.iter().filter(|peer| peer.live).count() > self.host.peers.len()
    }

    fn is_fresh(&self) -> bool {
        let changed_s = self.host.submitted_ms.max(self.settings_ms) / 1000;
        changed_s >= self.started_s && changed_s.abs_diff(self.now_s) < FRESH_S
    }
}

/// One exchange with the CA.
pub(crate) enum Task {
    Order { failures: u32, previous: Option<Certificate> },
    Poll(Certificate),
    Revoke(Certificate, String),
}

/// Progress or result of a [`Task`].
pub(crate) enum Event {
    /// All ingress nodes have to answer this TLS-ALPN-01 challenge. The task goes on.
    Challenge(String),
    /// The CA is slow, and no other node should order meanwhile. The task goes on.
    Progress,
    /// A certificate and its private key.
    Issued(Certificate, String),
    Failed(Failure),
    /// A certificate's id and its renewal window, if the CA suggests one.
    Window(u64, Option<(u64, u64)>),
    Revocation(u64, Result<(), Failure>),
}

/// A failed task. Its message is gossiped in the [`Attempt`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Failure {
    pub(crate) message: String,
    /// The ACME problem type without its prefix; empty for other errors.
    pub(crate) kind: String,
    pub(crate) retry_after_s: Option<u64>,
    /// The CA was unreachable or busy, or has not found an object that it may have just made.
    pub(crate) is_transient: bool,
}

/// A change of this node's records.
#[expect(clippy::large_enum_variant, reason = "a few per certificate lifetime")]
pub(crate) enum Change {
    Put { slot: String, entry: Entry, recipients: Vec<[u8; 32]> },
    Delete { slot: String },
}

struct Replica {
    certificate: Certificate,
    key: Option<String>,
    /// Changed here and not yet written.
    dirty: bool,
}

/// One node's state for one host.
#[derive(Default)]
pub(crate) struct Renewal {
    /// Certificates, the current one first. They outlive their records, which an eviction can drop.
    replicas: Vec<Replica>,
    /// The latest attempt, its writer, and when it was first seen here.
    attempt: Option<(Attempt, String, u64)>,
    /// This node's records by slot, without keys.
    written: BTreeMap<String, Entry>,
    /// Since when an order has been due, and after what delay it starts.
    due: Option<(u64, u64)>,
    /// The renewal request that the running order satisfies.
    request_ms: u64,
    poll_s: u64,
    revoke_s: Option<u64>,
    revoke_error: Option<String>,
}

impl Renewal {
    /// Merges a record, if its writer is an ingress node of the host.
    pub(crate) fn merge(&mut self, cx: &Context<'_>, writer: &str, slot: &str, entry: &Entry) {
        if writer == cx.me && !self.written.contains_key(slot) {
            self.written.insert(slot.to_owned(), without_key(entry));
        }
        let Some(peer) = cx.host.peers.iter().find(|peer| peer.name == writer) else { return };
        match entry {
            Entry::Attempt(new) => {
                let version = |a: &Attempt| (a.seq, !a.running, a.at_s, a.alpn.is_some());
                if self.attempt.as_ref().is_none_or(|(old, ..)| version(new) > version(old)) {
                    self.attempt = Some((new.clone(), writer.to_owned(), cx.now_s));
                }
            }
            Entry::Certificate(new, key) => {
                let at = self.replicas.iter().position(|r| r.certificate.chain == new.chain);
                let at = at.unwrap_or_else(|| {
                    self.replicas.push(Replica {
                        certificate: new.clone(),
                        key: None,
                        dirty: false,
                    });
                    self.replicas.len() - 1
                });
                let Replica { certificate, key: own, .. } = &mut self.replicas[at];
                certificate.readers.extend(new.readers.iter().cloned().chain([peer.reader()]));
                certificate.compromised |= new.compromised;
                certificate.revoked |= new.revoked;
                certificate.renewal = certificate.renewal.max(new.renewal);
                *own = own.take().or_else(|| key.clone());
            }
        }
    }

    /// Applies evictions and expiry; called after merges and events.
    pub(crate) fn refresh(&mut self, cx: &Context<'_>) {
        for Replica { certificate, .. } in &mut self.replicas {
            certificate.compromised |=
                certificate.readers.iter().any(|(name, _)| cx.evicted.contains(name));
        }
        // The newest stays even when expired: the clock may be wrong.
        let newest = self.replicas.iter().map(|r| r.certificate.seq).max();
        self.replicas
            .retain(|r| r.certificate.not_after_s > cx.now_s || Some(r.certificate.seq) == newest);
        self.replicas.stable_sort_by_cached_key(|Replica { certificate: c, .. }| {
            Reverse((c.is_trusted(), !c.revoked, c.seq, c.id()))
        });
        self.replicas.truncate(CERTIFICATES_MAX);
        let done = self.trusted().map_or(0, |certificate| certificate.seq);
        let is_done = |seq| seq <= done || self.replicas.iter().any(|r| r.certificate.seq == seq);
        self.attempt.take_if(|(attempt, by, _)| is_done(attempt.seq) || cx.evicted.contains(by));
    }

    /// The certificate to serve, and its key.
    pub(crate) fn serving(&self) -> Option<(&Certificate, &str)> {
        self.replicas.iter().find_map(|r| Some((&r.certificate, r.key.as_deref()?)))
    }

    pub(crate) fn attempt(&self) -> Option<&Attempt> {
        self.attempt.as_ref().map(|(attempt, ..)| attempt)
    }

    pub(crate) fn revoke_error(&self) -> Option<&str> {
        self.revoke_error.as_deref()
    }

    /// When the next task may start, if that is sooner than the shell's regular step.
    pub(crate) fn next_deadline(&self, cx: &Context<'_>) -> Option<u64> {
        let order = self.due.map(|(since_s, delay_s)| since_s + delay_s);
        let all = [order, Some(self.backoff_until_s(cx)), self.revoke_s];
        all.into_iter().flatten().filter(|at_s| *at_s > cx.now_s).min()
    }

    fn trusted(&self) -> Option<&Certificate> {
        self.replicas.first().map(|r| &r.certificate).filter(|c| c.is_trusted())
    }

    /// The next task, if the shell is `idle`. Its events go to [`Self::handle`].
    pub(crate) fn next_task(&mut self, cx: &Context<'_>, idle: bool) -> Option<Task> {
        // Otherwise the others would wait for an order that has ended with the agent.
        if idle && self.attempt.as_ref().is_some_and(|(it, by, _)| it.running && by == cx.me) {
            let message = format!("the order was interrupted by a restart of node {}", cx.me);
            self.handle(cx, Event::Failed(Failure { message, ..Failure::default() }));
        }
        let duty = cx.duty();
        let (rank, standby_s) = duty.position(cx.me).zip(duty.delay_s(cx.me, TAKEOVER_S))?;
        let failures = self.attempt().map_or(0, |attempt| attempt.count);
        let turn_s = duty.after_failures(failures).delay_s(cx.me, TAKEOVER_S)?;
        let delay_s = self.order_delay_s(cx).filter(|_| cx.now_s >= self.backoff_until_s(cx));
        // A changed delay means a changed membership, and the map may not have caught up yet.
        self.due = delay_s.map(|delay_s| delay_s + turn_s).map(|delay_s| {
            let unchanged = self.due.filter(|due| due.1 == delay_s && due.0 <= cx.now_s);
            unchanged.unwrap_or((cx.now_s, delay_s))
        });
        if !idle {
            return None;
        }
        if self.due.is_some_and(|(since_s, delay_s)| cx.now_s >= since_s + delay_s) {
            return Some(self.order(cx, failures));
        }
        if let Some(task) = self.revocation(cx.now_s, standby_s) {
            return Some(task);
        }
        let due = rank < REPLICAS && cx.now_s.abs_diff(self.poll_s) >= POLL_S;
        let certificate = self.trusted().filter(|_| due)?.clone();
        self.poll_s = cx.now_s;
        Some(Task::Poll(certificate))
    }

    /// How long an order has to be due before it starts; `None`: none is due.
    fn order_delay_s(&self, cx: &Context<'_>) -> Option<u64> {
        let delay_s = match (cx.is_fresh(), cx.has_majority()) {
            (true, _) => 0,
            (false, true) => SETTLE_S,
            (false, false) => UNCERTAIN_S,
        };
        let Some(Replica { certificate, key, .. }) = self.replicas.first() else {
            return Some(delay_s);
        };
        if !certificate.is_trusted() {
            // An eviction comes with a key rotation, which changes the ACME account.
            return Some(delay_s.max(SETTLE_S));
        }
        if certificate.directory != cx.directory || certificate.request_ms < cx.request_ms {
            return Some(delay_s);
        }
        if key.is_none() {
            return Some(UNCERTAIN_S);
        }
        let mut renew_s = renew_at_s(certificate);
        if !cx.has_majority() {
            // The other side of a partition renews first.
            renew_s = renew_s.midpoint(certificate.not_after_s);
        }
        (cx.now_s >= renew_s).then_some(delay_s.max(SETTLE_S))
    }

    fn backoff_until_s(&self, cx: &Context<'_>) -> u64 {
        let Some((attempt, writer, seen_s)) = &self.attempt else { return 0 };
        // The writer's clock may be ahead.
        let since_s = attempt.at_s.min(*seen_s);
        if since_s > cx.now_s + TAKEOVER_S {
            // This node's clock was ahead too.
            return 0;
        }
        let live = || cx.host.peers.iter().any(|peer| peer.live && peer.name == *writer);
        if attempt.running && writer != cx.me && live() {
            return since_s + TAKEOVER_S.max(attempt.backoff_s.min(BACKOFF_MAX_S));
        }
        let limited = attempt.limited_by.as_deref() == Some(cx.directory);
        if attempt.settings_ms < cx.settings_ms && !limited {
            return 0;
        }
        since_s + attempt.backoff_s.min(BACKOFF_MAX_S)
    }

    fn order(&mut self, cx: &Context<'_>, failures: u32) -> Task {
        let last = self.attempt().map(|a| a.seq).max(self.trusted().map(|c| c.seq)).unwrap_or(0);
        let attempt = Attempt {
            seq: last.saturating_add(1).max(cx.now_s * 1000),
            count: failures.saturating_add(1),
            at_s: cx.now_s,
            backoff_s: match failures {
                late if late >= BACKOFF_LATE.0 => BACKOFF_LATE.1,
                early => BACKOFF_S[(early as usize).min(BACKOFF_S.len() - 1)],
            },
            running: true,
            settings_ms: cx.settings_ms,
            error: self.attempt().map(|attempt| attempt.error.clone()).unwrap_or_default(),
            ..Attempt::default()
        };
        self.attempt = Some((attempt, cx.me.to_owned(), cx.now_s));
        (self.due, self.request_ms) = (None, cx.request_ms);
        Task::Order { failures, previous: self.replicas.first().map(|r| r.certificate.clone()) }
    }

    /// A compromised certificate is revoked only after its successor has spread.
    fn revocation(&mut self, now_s: u64, standby_s: u64) -> Option<Task> {
        let mut exposed = self.replicas.iter().filter(|Replica { certificate: c, .. }| {
            c.compromised && !c.revoked && self.trusted().is_some()
        });
        let task = exposed.find_map(|r| Some(Task::Revoke(r.certificate.clone(), r.key.clone()?)));
        if task.is_none() {
            (self.revoke_s, self.revoke_error) = (None, None);
            return None;
        }
        let at_s = *self.revoke_s.get_or_insert(now_s + SETTLE_S + standby_s);
        task.filter(|_| now_s >= at_s)
    }

    pub(crate) fn handle(&mut self, cx: &Context<'_>, event: Event) {
        let own = self.attempt.as_mut().filter(|(_, writer, _)| writer == cx.me);
        match (event, own) {
            (Event::Challenge(answer), Some((attempt, ..))) => attempt.alpn = Some(answer),
            (Event::Failed(failure), Some((attempt, _, seen_s))) => {
                (attempt.running, attempt.alpn, attempt.error) = (false, None, failure.message);
                (attempt.at_s, *seen_s) = (cx.now_s, cx.now_s);
                if let Some(wait_s) = failure.retry_after_s {
                    attempt.backoff_s = attempt.backoff_s.max(wait_s).min(BACKOFF_MAX_S);
                    attempt.limited_by = Some(cx.directory.to_owned());
                }
            }
            (Event::Progress, Some((attempt, _, seen_s))) => {
                (attempt.at_s, *seen_s) = (cx.now_s, cx.now_s)
            }
            (Event::Challenge(_) | Event::Progress | Event::Failed(_), None) => {}
            (Event::Issued(certificate, key), own) => {
                let seq = own.map_or(cx.now_s * 1000, |(attempt, ..)| attempt.seq);
                let certificate = Certificate { seq, request_ms: self.request_ms, ..certificate };
                self.replicas.push(Replica { certificate, key: Some(key), dirty: true });
                self.poll_s = cx.now_s;
            }
            (Event::Window(id, Some((start_s, end_s))), _) => self.update(id, |certificate| {
                let at_s = start_s + id % end_s.saturating_sub(start_s).max(1);
                let (version, old_s) = certificate.renewal.unwrap_or_default();
                if old_s != at_s {
                    certificate.renewal = Some((version.saturating_add(1), at_s));
                }
            }),
            (Event::Window(_, None), _) => {}
            (Event::Revocation(id, Ok(())), _) => self.update(id, |c| c.revoked = true),
            (Event::Revocation(_, Err(failure)), _) => {
                self.revoke_s = Some(cx.now_s + REVOKE_RETRY_S);
                self.revoke_error = Some(failure.message);
            }
        }
    }

    fn update(&mut self, id: u64, change: impl FnOnce(&mut Certificate)) {
        if let Some(replica) = self.replicas.iter_mut().find(|r| r.certificate.id() == id) {
            change(&mut replica.certificate);
            replica.dirty = true;
        }
    }

    /// Brings this node's records in line with its state.
    pub(crate) fn changes(&mut self, cx: &Context<'_>) -> Vec<Change> {
        let prefix = format!("{:016x}", hash(cx.host.name.as_bytes()));
        let own = self.attempt.as_ref().filter(|(_, writer, _)| writer == cx.me);
        let mut changes = Vec::new();
        self.written.retain(|slot, entry| {
            let keep = match entry {
                // It stands in for the certificate, whose larger record may spread more slowly.
                Entry::Attempt(old) => {
                    own.is_some() || (old.running && cx.now_s.abs_diff(old.at_s) < UNCERTAIN_S)
                }
                Entry::Certificate(old, _) => {
                    self.replicas.iter().any(|r| r.certificate.chain == old.chain)
                }
            };
            changes.extend((!keep).then(|| Change::Delete { slot: slot.clone() }));
            keep
        });
        let mut put = |slot: String, entry: Entry, recipients| {
            let plain = without_key(&entry);
            if self.written.get(&slot) != Some(&plain) {
                self.written.insert(slot.clone(), plain);
                changes.push(Change::Put { slot, entry, recipients });
            }
        };
        if let Some((attempt, ..)) = own {
            put(prefix.clone(), Entry::Attempt(attempt.clone()), Vec::new());
        }
        let duty = cx.duty();
        let peer = |name: &&str| cx.host.peers.iter().find(|peer| peer.name == *name);
        for Replica { certificate, key, dirty } in &mut self.replicas {
            let ranked = duty.nodes().iter().filter_map(peer);
            let holders = ranked.filter(|peer| certificate.readers.contains(&peer.reader()));
            let elected = holders.take(REPLICAS).any(|peer| peer.name == cx.me);
            if !(std::mem::take(dirty) || elected) || key.is_none() {
                continue;
            }
            let keys: BTreeMap<_, _> = cx.host.peers.iter().map(|p| (p.reader(), p.key)).collect();
            certificate.readers.extend(keys.keys().cloned());
            let readers: Vec<_> = certificate.readers.iter().cloned().collect();
            for (page, readers) in readers.chunks(READERS_MAX).enumerate() {
                let recipients = readers.iter().filter_map(|r| keys.get(r).copied()).collect();
                let readers = readers.iter().cloned().collect();
                let part = Certificate { readers, ..certificate.clone() };
                let slot = format!("{prefix}-{:016x}-{page}", certificate.id());
                put(slot, Entry::Certificate(part, key.clone()), recipients);
            }
        }
        changes
    }
}

/// As the CA suggests; otherwise after two thirds of the lifetime, spread over a twentieth.
fn renew_at_s(certificate: &Certificate) -> u64 {
    let lifetime_s = certificate.not_after_s.saturating_sub(certificate.not_before_s);
    match certificate.renewal {
        Some((_, at_s)) => at_s.min(certificate.not_after_s - lifetime_s / 10),
        None => {
            certificate.not_after_s - lifetime_s / 3 + certificate.id() % (lifetime_s / 20).max(1)
        }
    }
}

fn without_key(entry: &Entry) -> Entry {
    match entry {
        Entry::Certificate(certificate, _) => Entry::Certificate(certificate.clone(), None),
        Entry::Attempt(_) => entry.clone(),
    }
}

#[cfg(test)]
mod tests;
