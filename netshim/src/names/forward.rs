//! The caching DNS forwarder: upstream selection, timeouts and the cache. No IO; the server owns
//! the sockets.
//!
//! ```text
//!  0 s    first resolver
//!  0.9 s  the next one, and so on; a refusal or an ICMP error brings it at once
//!  2.5 s  after the last one: all of them again
//!  4.8 s  the client gets SERVFAIL
//! ```
//!
//! An answer is accepted from any upstream and at any time: a resolver may take 5 s
//! (resolv.conf(5)), and a retry may take as long again. So a timed-out query stays open, and later
//! clients with the same question join it.
//!
//! Resolvers that have worked and are now all unreachable may only be restarting, as
//! systemd-resolved does at an update. For a minute, clients then wait as they do for a silent one.
//!
//! A short name that the cluster does not have is looked up in the host's `search` domains, as on
//! the host.

use std::collections::HashMap;
use std::net::IpAddr;

use abi::dns::{self, Query, Rcode, UDP_MAX_BYTES};
use abi::resolv::SERVERS_MAX;
use compact::BTreeMap;
use limits::{FairTable, Holder, Limit, Owner, Reading};

use super::backlog::{self, Backlog, Client, Request, has_share};

/// The limit on queries in flight; further ones are queued. One pod gets half of them, which is
/// below the 150 at which dnsmasq refuses queries.
pub(super) const PENDING_MAX: usize = 256;
/// The limit on clients that wait for those queries; further ones are queued too.
const WAITING_MAX: usize = 2_048;
/// The bounds of the cache size. The pod that has added most loses its oldest entry.
pub(super) const CACHE_MIN: usize = 512;
const CACHE_MAX: usize = 32_768;
/// The machine's memory for each answer that the cache may have.
const MEMORY_BYTES_PER_ANSWER: u64 = 2 << 20;
/// The cap on a cached answer's TTL.
const TTL_S_MAX: u32 = 300;
/// The cap for negative answers.
const NEGATIVE_TTL_S_MAX: u32 = 10;
/// After this time the next upstream is queried too.
const NEXT_US: u64 = 900_000;
/// After this time the query is retransmitted.
const RETRANSMIT_US: u64 = 2_500_000;
/// How long a client waits for an answer; libc retries after 5 s.
pub(super) const CLIENT_TIMEOUT_US: u64 = 4_800_000;
/// How long a late answer is still accepted after the last client got a failure.
const LATE_US: u64 = 5_000_000;
/// How long resolvers that have become unreachable are expected back.
const RESTART_US: u64 = 60_000_000;

/// A client that waits for an answer.
#[derive(Debug)]
struct Waiter {
    client: Client,
    id: [u8; 2],
    until_us: u64,
}

#[derive(Debug)]
struct PendingQuery {
    /// The pod that asked first.
    pod: IpAddr,
    /// The query as clients sent it, except for the id.
    client_query: Vec<u8>,
    /// The query as it is sent upstream.
    query: Vec<u8>,
    /// The remaining search domains, with the next one last. `None` for a name that is queried as
    /// it is.
    search: Option<Vec<String>>,
    waiting: Vec<Waiter>,
    /// Bit sets of the upstreams that were queried and of those that failed.
    sent: u8,
    failed: u8,
    /// The next upstream to query, and when.
    turn: usize,
    next_us: u64,
    /// When the query is abandoned.
    until_us: u64,
    /// The error reply of an upstream that could not answer.
    refusal: Option<Vec<u8>>,
}

#[derive(Debug)]
struct CacheEntry {
    /// Its id in [`Forwarder::cache_owners`].
    id: u64,
    answer: Vec<u8>,
    /// The offsets of its TTL fields.
    ttl_offsets: Vec<usize>,
    since_us: u64,
    until_us: u64,
}

/// An action for the server.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Send this query to the upstream with that index, from a socket of its own.
    Send { token: u64, resolver: usize, query: Vec<u8> },
    /// Send this reply to the client.
    Reply(Client, Vec<u8>),
    /// The query is finished; close its sockets.
    Close(u64),
}

/// What the latest queries have shown about the upstreams as a whole.
#[derive(Debug, Default, Clone, Copy)]
enum Upstreams {
    #[default]
    NeverAnswered,
    Reachable,
    Unreachable {
        since_us: u64,
    },
}

impl Upstreams {
    /// Records that none was reachable, and returns whether they may be restarting.
    fn on_unreachable(&mut self, now_us: u64) -> bool {
        if let Self::Reachable = self {
            *self = Self::Unreachable { since_us: now_us };
        }
        matches!(*self, Self::Unreachable { since_us } if now_us < since_us + RESTART_US)
    }
}

/// The queries in flight and the cache.
#[derive(Debug)]
pub(super) struct Forwarder {
    pending: BTreeMap<u64, PendingQuery>,
    /// Keyed by the client's query.
    cache: HashMap<Vec<u8>, CacheEntry>,
    /// The keys of the cache, each counted for the pod that has added it.
    cache_owners: FairTable<Vec<u8>>,
    cache_len_max: usize,
    /// A full cache is searched for expired answers once a second.
    next_sweep_us: u64,
    backlog: Backlog,
    /// The queries that have timed out in the backlog.
    timeouts: Reading,
    /// The queries that have found no room in the backlog.
    overflows: Reading,
    tokens: u64,
    upstreams: Upstreams,
    /// The upstream that last won a race. Queued queries have no time for a silent one before it.
    quickest: usize,
}

/// The answers that a machine with this much memory caches.
pub(super) fn cache_len_for(memory_bytes: u64) -> usize {
    ((memory_bytes / MEMORY_BYTES_PER_ANSWER) as usize).clamp(CACHE_MIN, CACHE_MAX)
}

impl Default for Forwarder {
    fn default() -> Self {
        Self::new(CACHE_MIN)
    }
}

impl Forwarder {
    pub(super) fn new(cache_len_max: usize) -> Self {
        Self {
            cache_len_max,
            next_sweep_us: 0,
            pending: BTreeMap::new(),
            cache: HashMap::new(),
            cache_owners: FairTable::new(Limit::DnsCache, cache_len_max),
            backlog: Backlog::default(),
            timeouts: Reading::new(Limit::DnsQueries, PENDING_MAX),
            overflows: Reading::new(Limit::DnsBacklog, backlog::BYTES_MAX),
            tokens: 0,
            upstreams: Upstreams::default(),
            quickest: 0,
        }
    }

    pub(super) fn readings(&self) -> [Reading; 3] {
        let active = self.pending.values().filter(|it| !it.waiting.is_empty()).count();
        [
            Reading { used: active as u64, ..self.timeouts.clone() },
            Reading { used: self.backlog.bytes() as u64, ..self.overflows.clone() },
            self.cache_owners.reading(),
        ]
    }

    /// Forwards a query. `id` must be random, or an attacker could spoof the answer. `search` holds
    /// the domains for a short name.
    pub(super) fn forward(
        &mut self,
        now_us: u64,
        (client, bytes): (Client, &[u8]),
        id: [u8; 2],
        resolvers: usize,
        search: Option<&[String]>,
        out: &mut Vec<Action>,
    ) {
        if let Some(answer) = self.cached(now_us, bytes) {
            return out.push(Action::Reply(client, answer));
        }
        let (query, search) = (bytes.to_vec(), search.map(<[String]>::to_vec));
        let request = Request { client, query, id, search, until_us: now_us + CLIENT_TIMEOUT_US };
        let is_next = !self.backlog.has(client.addr.ip());
        if !(is_next && self.admit(now_us, &request, resolvers, out) || self.backlog.push(request))
        {
            self.overflows.refuse(Holder::Address(client.addr.ip()));
            out.push(Action::Reply(client, failed(bytes)));
        }
    }

    /// Starts the queued queries for which there is room now. Call it after other inputs.
    pub(super) fn admit_queued(&mut self, now_us: u64, resolvers: usize, out: &mut Vec<Action>) {
        let mut backlog = std::mem::take(&mut self.backlog);
        backlog.drain(|request| match self.cached(now_us, &request.query) {
            Some(answer) => {
                out.push(Action::Reply(request.client, answer));
                true
            }
            None => self.admit(now_us, request, resolvers, out),
        });
        self.backlog = backlog;
    }

    /// Starts a query, joins an equal one, or fails it. Returns `false` if it has to wait.
    fn admit(
        &mut self,
        now_us: u64,
        request: &Request,
        resolvers: usize,
        out: &mut Vec<Action>,
    ) -> bool {
        let Request { client, query: ref bytes, id, ref search, until_us } = *request;
        let Some((own_id, question)) = bytes.split_first_chunk::<2>() else { return true };
        if resolvers == 0 || until_us <= now_us {
            if resolvers > 0 {
                self.timeouts.refuse(Holder::Address(client.addr.ip()));
            }
            out.push(Action::Reply(client, failed(bytes)));
            return true;
        }
        let (waiting, until_us) = (Waiter { client, id: *own_id, until_us }, until_us + LATE_US);
        let same = self.pending.iter().find(|(_, p)| p.client_query.get(2..) == Some(question));
        let is_active = same.is_some_and(|(_, pending)| !pending.waiting.is_empty());
        let same = same.map(|(token, _)| *token);
        if !self.has_room(client, is_active) {
            return false;
        }
        if let Some((token, pending)) = same.and_then(|t| Some((t, self.pending.get_mut(&t)?))) {
            // The query had timed out, and the upstreams may be back by now.
            if pending.waiting.is_empty() && pending.next_us <= now_us {
                pending.send(now_us, token, resolvers, out);
            }
            // A retransmission from the same socket needs only one answer.
            pending.waiting.retain(|other| (other.client, other.id) != (client, *own_id));
            pending.waiting.push(waiting);
            pending.until_us = pending.until_us.max(until_us);
            return true;
        }
        let mut pending = PendingQuery {
            pod: client.addr.ip(),
            client_query: bytes.clone(),
            query: Vec::new(),
            search: search.as_ref().map(|domains| domains.iter().rev().cloned().collect()),
            waiting: vec![waiting],
            sent: 0,
            failed: 0,
            turn: if request.until_us < now_us + CLIENT_TIMEOUT_US { self.quickest } else { 0 },
            next_us: now_us,
            until_us,
            refusal: None,
        };
        if pending.begin(id) {
            self.evict_if_full(out);
            self.tokens += 1;
            pending.send(now_us, self.tokens, resolvers, out);
            self.pending.insert(self.tokens, pending);
        } else {
            out.push(Action::Reply(client, pending.failure()));
        }
        true
    }

    /// Whether the client's pod may wait for one more query, which `is_active` if others wait too.
    fn has_room(&self, client: Client, is_active: bool) -> bool {
        let shares = |waiters: &mut dyn Iterator<Item = &Waiter>, max| {
            let own = waiters.map(|it| usize::from(it.client.addr.ip() == client.addr.ip()));
            let (own, total) = own.fold((0, 0), |(sum, total), own| (sum + own, total + 1));
            has_share(own, total, max)
        };
        if is_active {
            return shares(&mut self.pending.values().flat_map(|p| &p.waiting), WAITING_MAX);
        }
        shares(&mut self.pending.values().filter_map(|p| p.waiting.first()), PENDING_MAX)
    }

    /// Drops a query without waiting clients.
    fn evict_if_full(&mut self, out: &mut Vec<Action>) {
        if self.pending.len() >= PENDING_MAX {
            let idle = self.pending.iter().filter(|(_, p)| p.waiting.is_empty());
            if let Some((&token, _)) = idle.min_by_key(|(_, p)| p.until_us) {
                self.pending.remove(&token);
                out.push(Action::Close(token));
            }
        }
    }

    /// Handles a packet from an upstream. Returns `false` if it does not answer this query.
    pub(super) fn on_reply(
        &mut self,
        now_us: u64,
        (token, resolver): (u64, usize),
        reply: &[u8],
        resolvers: usize,
        out: &mut Vec<Action>,
    ) -> bool {
        let Some(pending) = self.pending.get_mut(&token) else { return false };
        if !dns::is_reply_to(reply, &pending.query) {
            return false;
        }
        self.upstreams = Upstreams::Reachable;
        if dns::is_refusal(reply) {
            pending.refusal = Some(reply.to_vec());
            self.failed(now_us, (token, resolver), resolvers, out);
            return true;
        }
        self.quickest = if pending.failed == 0 { resolver } else { 0 };
        let answer = match &pending.search {
            None => reply.to_vec(),
            Some(_) if dns::rcode(reply) == Some(Rcode::NxDomain as u8) => {
                let id = pending.query.first_chunk().copied().unwrap_or_default();
                if pending.begin(id) {
                    pending.turn = 0;
                    pending.send(now_us, token, resolvers, out);
                    return true;
                }
                pending.failure()
            }
            Some(_) => match Query::parse(&pending.client_query) {
                Ok(query) => {
                    query.answer(Rcode::NoError, &dns::addresses(reply), query.udp_limit_bytes())
                }
                Err(_) => return false,
            },
        };
        if let Some(pending) = self.pending.remove(&token) {
            let query = (pending.pod, pending.client_query.as_slice());
            self.cache_answer(now_us, query, &answer, pending.search.is_some());
            pending.reply_to_all(&answer, out);
        }
        out.push(Action::Close(token));
        true
    }

    /// Handles an upstream that is unreachable or has refused.
    pub(super) fn failed(
        &mut self,
        now_us: u64,
        (token, resolver): (u64, usize),
        resolvers: usize,
        out: &mut Vec<Action>,
    ) {
        let Some(pending) = self.pending.get_mut(&token) else { return };
        pending.failed |= 1 << resolver.min(SERVERS_MAX);
        let all = (1u8 << resolvers.min(SERVERS_MAX)) - 1;
        if pending.sent & all != all {
            return pending.send(now_us, token, resolvers, out);
        }
        // Fail only if all have failed, as a slow one may still answer.
        if pending.failed & all == all {
            if pending.refusal.is_none() && self.upstreams.on_unreachable(now_us) {
                (pending.sent, pending.failed, pending.next_us) = (0, 0, now_us + NEXT_US);
                return;
            }
            if let Some(pending) = self.pending.remove(&token) {
                pending.reply_to_all(&pending.failure(), out);
            }
            out.push(Action::Close(token));
        }
    }

    /// Handles expired deadlines.
    pub(super) fn timer(&mut self, now_us: u64, resolvers: usize, out: &mut Vec<Action>) {
        self.pending.retain(|token, pending| {
            if pending.waiting.iter().any(|w| w.until_us <= now_us) {
                let failure = pending.failure();
                let (late, rest) =
                    pending.waiting.drain(..).partition(|waiting| waiting.until_us <= now_us);
                pending.waiting = rest;
                reply_to_all(&late, &failure, out);
            }
            if pending.until_us <= now_us {
                out.push(Action::Close(*token));
                return false;
            }
            if pending.next_us <= now_us && !pending.waiting.is_empty() {
                pending.send(now_us, *token, resolvers, out);
            }
            true
        });
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        let of = |pending: &PendingQuery| {
            let waiting = pending.waiting.iter().map(|waiting| waiting.until_us);
            let next = (!pending.waiting.is_empty()).then_some(pending.next_us);
            waiting.chain(next).min().unwrap_or(pending.until_us)
        };
        self.pending.values().map(of).chain(self.backlog.next_deadline()).min()
    }

    fn cached(&mut self, now_us: u64, query: &[u8]) -> Option<Vec<u8>> {
        let (id, question) = query.split_first_chunk::<2>()?;
        let entry = self.cache.get(question)?;
        if entry.until_us <= now_us {
            self.cache_owners.remove(entry.id);
            self.cache.remove(question);
            return None;
        }
        let mut answer = entry.answer.clone();
        answer.iter_mut().zip(id).for_each(|(to, from)| *to = *from);
        // At most TTL_S_MAX.
        let age_s = ((now_us - entry.since_us) / 1_000_000) as u32;
        for at in &entry.ttl_offsets {
            if let Some(ttl) = answer.get_mut(*at..).and_then(|t| t.first_chunk_mut::<4>()) {
                *ttl = u32::from_be_bytes(*ttl).saturating_sub(age_s).to_be_bytes();
            }
        }
        Some(answer)
    }

    fn cache_answer(
        &mut self,
        now_us: u64,
        (pod, query): (IpAddr, &[u8]),
        answer: &[u8],
        short: bool,
    ) {
        let (Some(question), Some(flags)) = (query.get(2..), answer.get(2..8)) else { return };
        let (cut, code) = (flags.first().is_some_and(|f| f & 2 != 0), flags.get(1).map(|f| f & 15));
        let nothing = code == Some(Rcode::NxDomain as u8) || flags.ends_with(&[0, 0]);
        if cut || answer.len() > UDP_MAX_BYTES || !matches!(code, Some(0 | 3)) {
            return;
        }
        let Some((ttl_offsets, ttl)) = dns::ttl_fields(answer) else { return };
        let ttl = ttl.min(if nothing { NEGATIVE_TTL_S_MAX } else { TTL_S_MAX });
        // A reply without records has no TTL (RFC 2308, 5). For a short name this node sets one.
        if ttl == 0 || ttl_offsets.is_empty() && !short {
            return;
        }
        if let Some(old) = self.cache.remove(question) {
            self.cache_owners.remove(old.id);
        }
        if self.cache.len() >= self.cache_len_max && now_us >= self.next_sweep_us {
            self.next_sweep_us = now_us + 1_000_000;
            for (_, expired) in self.cache.extract_if(|_, entry| entry.until_us <= now_us) {
                self.cache_owners.remove(expired.id);
            }
        }
        let (id, evicted) =
            self.cache_owners.insert(Owner::new(None, pod), question.to_vec(), |_| false);
        let (answer, until_us) = (answer.to_vec(), now_us + u64::from(ttl) * 1_000_000);
        let entry = CacheEntry { id, answer, ttl_offsets, since_us: now_us, until_us };
        self.cache.insert(question.to_vec(), entry);
        if let Some(evicted) = evicted {
            self.cache.remove(&evicted);
        }
    }
}

impl PendingQuery {
    /// Builds the upstream query: the name as it is, or in the next search domain. Returns `false`
    /// if none is left.
    fn begin(&mut self, id: [u8; 2]) -> bool {
        let query = match &mut self.search {
            None => Some(self.client_query.clone()),
            Some(domains) => loop {
                let Some(domain) = domains.pop() else { break None };
                // A domain that makes the name too long is skipped.
                if let Some(query) = dns::with_domain(&self.client_query, &domain) {
                    break Some(query);
                }
            },
        };
        let Some(mut query) = query else { return false };
        query.iter_mut().zip(id).for_each(|(to, from)| *to = from);
        (self.query, self.sent, self.failed, self.refusal) = (query, 0, 0, None);
        true
    }

    /// Queries the next upstream that has not failed.
    fn send(&mut self, now_us: u64, token: u64, resolvers: usize, out: &mut Vec<Action>) {
        let resolvers = resolvers.min(SERVERS_MAX);
        let turns = (self.turn..self.turn + resolvers).map(|turn| turn % resolvers);
        let Some(resolver) = turns.into_iter().find(|n| self.failed >> n & 1 == 0) else {
            // All have failed. Waiting clients get the failure at their deadline, unless an answer
            // still arrives.
            self.next_us = now_us + RETRANSMIT_US;
            return;
        };
        self.turn = resolver + 1;
        self.sent |= 1 << resolver;
        let last = (self.turn..resolvers).all(|n| self.failed >> n & 1 != 0);
        self.next_us = now_us + if last { RETRANSMIT_US } else { NEXT_US };
        out.push(Action::Send { token, resolver, query: self.query.clone() });
    }

    /// The reply for when no upstream has answered.
    fn failure(&self) -> Vec<u8> {
        match (&self.search, &self.refusal) {
            // For a short name, it is certain that the cluster does not have it.
            (Some(_), _) => refused(&self.client_query, Rcode::NxDomain),
            (None, Some(refusal)) => refusal.clone(),
            (None, None) => failed(&self.client_query),
        }
    }

    fn reply_to_all(&self, answer: &[u8], out: &mut Vec<Action>) {
        reply_to_all(&self.waiting, answer, out);
    }
}

/// Sends the answer to each client with that client's id.
fn reply_to_all(waiting: &[Waiter], answer: &[u8], out: &mut Vec<Action>) {
    for waiting in waiting {
        let mut answer = answer.to_vec();
        answer.iter_mut().zip(waiting.id).for_each(|(to, from)| *to = from);
        out.push(Action::Reply(waiting.client, answer));
    }
}

/// SERVFAIL for a query that has already been parsed.
pub(super) fn failed(query: &[u8]) -> Vec<u8> {
    refused(query, Rcode::ServFail)
}

/// An empty reply with this code, for such a query.
pub(super) fn refused(query: &[u8], code: Rcode) -> Vec<u8> {
    Query::parse(query).map(|query| query.empty_answer(code)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use abi::dns::build_query;
    use abi::dns::{A, AAAA, RecordData};

    const S: u64 = 1_000_000;

    fn client(last: u8) -> Client {
        Client { addr: ([10, 1, 0, last], 999).into(), socket: 0 }
    }

    /// An upstream's reply.
    fn reply(query: &[u8], ttl: u32) -> Vec<u8> {
        let parsed = Query::parse(query).unwrap();
        parsed.answer(Rcode::NoError, &[(ttl, RecordData::A([1, 2, 3, 4].into()))], 512)
    }

    fn empty_reply(query: &[u8], code: Rcode) -> Vec<u8> {
        Query::parse(query).unwrap().empty_answer(code)
    }

    /// A forwarder and the number of its upstreams.
    struct Rig(Forwarder, usize);

    impl Rig {
        fn forward(&mut self, now_us: u64, from: u8, bytes: &[u8]) -> Vec<Action> {
            let mut out = Vec::new();
            self.0.forward(now_us, (client(from), bytes), [9, 9], self.1, None, &mut out);
            out
        }

        fn on_reply(
            &mut self,
            now_us: u64,
            from: (u64, usize),
            reply: &[u8],
        ) -> Option<Vec<Action>> {
            let mut out = Vec::new();
            self.0.on_reply(now_us, from, reply, self.1, &mut out).then_some(out)
        }

        fn timer(&mut self) -> (u64, Vec<Action>) {
            let (now_us, mut out) = (self.0.next_deadline().unwrap(), Vec::new());
            self.0.timer(now_us, self.1, &mut out);
            (now_us, out)
        }
    }

    fn sent(next: &[Action]) -> (u64, usize, Vec<u8>) {
        match next {
            [Action::Send { token, resolver, query }] => (*token, *resolver, query.clone()),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn an_answer_is_cached_with_a_decreasing_ttl() {
        let mut rig = Rig(Forwarder::default(), 1);
        let bytes = build_query(5, "example.org", A, None);
        let (token, resolver, query) = sent(&rig.forward(0, 2, &bytes));
        assert_eq!((resolver, &query[..2]), (0, &[9, 9][..]));
        assert_eq!(rig.on_reply(1, (token, 0), &reply(&bytes, 60)), None, "another number");
        let replies = rig.on_reply(1, (token, 0), &reply(&query, 60));
        assert_eq!(
            replies,
            Some(vec![Action::Reply(client(2), reply(&bytes, 60)), Action::Close(token)])
        );
        let again = build_query(6, "example.org", A, None);
        let replies = rig.forward(20 * S, 3, &again);
        assert_eq!(replies, [Action::Reply(client(3), reply(&again, 41))]);
        sent(&rig.forward(61 * S, 3, &again));
    }

    #[test]
    fn a_slow_upstream_is_accepted_after_others_were_queried() {
        let mut rig = Rig(Forwarder::default(), 2);
        let bytes = build_query(5, "slow.example.org", A, None);
        let (token, _, query) = sent(&rig.forward(0, 2, &bytes));
        let mut client_query = Vec::new();
        while rig.0.next_deadline().unwrap() < 4_700_000 {
            let (now_us, next) = rig.timer();
            client_query.push((now_us, sent(&next).1));
        }
        assert_eq!(client_query, [(900_000, 1), (3_400_000, 0), (4_300_000, 1)]);
        let replies = rig.on_reply(4_700_000, (token, 0), &reply(&query, 60)).unwrap();
        assert_eq!(replies[0], Action::Reply(client(2), reply(&bytes, 60)));
    }

    #[test]
    fn a_late_answer_reaches_clients_that_retry() {
        let mut rig = Rig(Forwarder::default(), 1);
        let bytes = build_query(5, "slow.example.org", A, None);
        let (token, _, query) = sent(&rig.forward(0, 2, &bytes));
        let replies = loop {
            let (now_us, next) = rig.timer();
            if let [Action::Reply(..)] = next[..] {
                break (now_us, next);
            }
        };
        assert_eq!(
            replies,
            (
                CLIENT_TIMEOUT_US,
                vec![Action::Reply(client(2), empty_reply(&bytes, Rcode::ServFail))]
            )
        );
        // The same question, and that of another pod.
        let again = build_query(6, "slow.example.org", A, None);
        rig.forward(CLIENT_TIMEOUT_US + 1, 2, &bytes);
        assert_eq!(rig.forward(CLIENT_TIMEOUT_US + 1, 3, &again), []);
        let replies = rig.on_reply(6 * S, (token, 0), &reply(&query, 60)).unwrap();
        let told_to = |n, question| Action::Reply(client(n), reply(question, 60));
        assert_eq!(replies, [told_to(2, &bytes), told_to(3, &again), Action::Close(token)]);
    }

    #[test]
    fn a_failing_upstream_is_skipped_at_once() {
        for code in [Rcode::ServFail, Rcode::Refused, Rcode::NotImp] {
            let mut rig = Rig(Forwarder::default(), 2);
            let bytes = build_query(5, "example.org", A, None);
            let (token, _, query) = sent(&rig.forward(0, 2, &bytes));
            let next = rig.on_reply(1, (token, 0), &empty_reply(&query, code)).unwrap();
            assert_eq!(sent(&next).1, 1, "{code:?}");
            // The second one fails too.
            let replies = rig.on_reply(2, (token, 1), &empty_reply(&query, code)).unwrap();
            assert_eq!(
                replies,
                [Action::Reply(client(2), empty_reply(&bytes, code)), Action::Close(token)]
            );
        }
        // NXDOMAIN is a final answer.
        let mut rig = Rig(Forwarder::default(), 2);
        let bytes = build_query(5, "example.org", A, None);
        let (token, _, query) = sent(&rig.forward(0, 2, &bytes));
        let replies = rig.on_reply(1, (token, 0), &empty_reply(&query, Rcode::NxDomain)).unwrap();
        assert_eq!(replies[0], Action::Reply(client(2), empty_reply(&bytes, Rcode::NxDomain)));
    }

    #[test]
    fn an_unreachable_upstream_does_not_cut_off_a_slow_one() {
        let mut rig = Rig(Forwarder::default(), 2);
        let bytes = build_query(5, "example.org", A, None);
        let (token, _, query) = sent(&rig.forward(0, 2, &bytes));
        assert_eq!(sent(&rig.timer().1).1, 1);
        let mut out = Vec::new();
        rig.0.failed(S, (token, 1), 2, &mut out);
        assert_eq!(out, [], "the first may still answer");
        assert!(rig.on_reply(3 * S, (token, 0), &reply(&query, 60)).is_some());
    }

    #[test]
    fn clients_wait_for_a_resolver_that_restarts_but_not_for_one_that_is_gone() {
        let mut rig = Rig(Forwarder::default(), 1);
        // Returns the query's token, and whether its client has got a failure.
        let unreachable = |rig: &mut Rig, now_us, name| {
            let (token, ..) = sent(&rig.forward(now_us, 2, &build_query(5, name, A, None)));
            let mut out = Vec::new();
            rig.0.failed(now_us, (token, 0), 1, &mut out);
            (token, matches!(out.first(), Some(Action::Reply(..))))
        };
        assert!(unreachable(&mut rig, 0, "a.example").1, "it has never worked");
        let (token, _, query) = sent(&rig.forward(0, 2, &build_query(5, "b.example", A, None)));
        rig.on_reply(0, (token, 0), &reply(&query, 60)).unwrap();

        let (token, has_failed) = unreachable(&mut rig, S, "c.example");
        assert!(!has_failed);
        let (now_us, again) = rig.timer();
        let answered = rig.on_reply(now_us, (token, 0), &reply(&sent(&again).2, 60)).unwrap();
        let answer = reply(&build_query(5, "c.example", A, None), 60);
        assert_eq!(answered[0], Action::Reply(client(2), answer));

        assert!(!unreachable(&mut rig, 100 * S, "d.example").1, "each outage counts anew");
        assert!(unreachable(&mut rig, 100 * S + RESTART_US, "e.example").1);
    }

    #[test]
    fn a_short_name_is_looked_for_in_the_domains_of_the_host() {
        let domains = ["a.example".to_owned(), "lan".to_owned()];
        let (mut forwarder, mut out) = (Forwarder::default(), Vec::new());
        let bytes = build_query(5, "NAS", A, Some(1_232));
        forwarder.forward(0, (client(2), &bytes), [9, 9], 1, Some(&domains), &mut out);
        let (token, _, query) = sent(&std::mem::take(&mut out));
        assert_eq!(Query::parse(&query).unwrap().name, "nas.a.example");
        assert!(forwarder.on_reply(
            1,
            (token, 0),
            &empty_reply(&query, Rcode::NxDomain),
            1,
            &mut out
        ));
        let (_, _, query) = sent(&std::mem::take(&mut out));
        assert_eq!(Query::parse(&query).unwrap().name, "nas.lan");
        assert!(forwarder.on_reply(2, (token, 0), &reply(&query, 60), 1, &mut out));
        assert_eq!(out, [Action::Reply(client(2), reply(&bytes, 60)), Action::Close(token)]);
        // No domain has it, so the result is NXDOMAIN.
        out.clear();
        let bytes = build_query(5, "nobody", AAAA, None);
        forwarder.forward(3, (client(2), &bytes), [9, 9], 1, Some(&domains[1..]), &mut out);
        let (token, _, query) = sent(&std::mem::take(&mut out));
        assert!(forwarder.on_reply(
            4,
            (token, 0),
            &empty_reply(&query, Rcode::ServFail),
            1,
            &mut out
        ));
        assert_eq!(out[0], Action::Reply(client(2), empty_reply(&bytes, Rcode::NxDomain)));
    }

    #[test]
    fn pending_queries_and_the_cache_are_bounded() {
        let mut rig = Rig(Forwarder::default(), 1);
        let ask = |rig: &mut Rig, now_us, n: u16| {
            let bytes = build_query(n, &format!("n{n}.example.org"), A, None);
            let next = rig.forward(now_us, (n % 3) as u8, &bytes);
            next.iter().filter(|next| matches!(next, Action::Send { .. })).count()
        };
        let waiting: usize = (0..2_000).map(|n| ask(&mut rig, 0, n)).sum();
        assert_eq!(waiting, 3 * PENDING_MAX / 4);
        // All have timed out, and waiting for late answers blocks no new query.
        for round in 1..9 {
            let now_us = round * CLIENT_TIMEOUT_US;
            rig.0.timer(now_us, 1, &mut Vec::new());
            rig.0.admit_queued(now_us, 1, &mut Vec::new());
            let client_query = (0..9).map(|n| ask(&mut rig, now_us, 3_000 + 9 * round as u16 + n));
            assert_eq!(client_query.sum::<usize>(), 9);
            assert!(rig.0.pending.len() <= PENDING_MAX);
        }
        rig.0.timer(99 * S, 1, &mut Vec::new());
        assert_eq!(rig.0.next_deadline(), None);
        for n in 0..2_000u16 {
            let bytes = build_query(n, &format!("m{n}.example.org"), A, None);
            rig.0.cache_answer(
                0,
                (client(2).addr.ip(), &bytes),
                &reply(&bytes, 60 + u32::from(n)),
                false,
            );
        }
        assert_eq!(rig.0.cache.len(), CACHE_MIN);
        assert_eq!([128 << 20, 8 << 30, 1 << 40].map(cache_len_for), [512, 4_096, 32_768]);
    }

    #[test]
    fn a_burst_is_queued_and_equal_questions_are_joined() {
        // Only the last resolver answers.
        for (names, upstream_max, resolvers) in [(2_000, 2_000, 1), (2, 4, 1), (2_000, 2_000, 2)] {
            let (mut rig, mut out) = (Rig(Forwarder::default(), resolvers), Vec::new());
            for n in 0..2_000 {
                let name = format!("n{}.example.org", n % names);
                out.extend(rig.forward(0, 2, &build_query(n, &name, A, None)));
            }
            let (mut now_us, mut upstream, mut answered) = (0, 0, 0);
            while now_us < CLIENT_TIMEOUT_US {
                now_us += 200_000;
                for action in std::mem::take(&mut out) {
                    match action {
                        Action::Send { token, query, resolver } if resolver + 1 == resolvers => {
                            upstream += 1;
                            out.extend(
                                rig.on_reply(now_us, (token, resolver), &reply(&query, 0)).unwrap(),
                            );
                        }
                        Action::Reply(_, answer) => {
                            answered += u32::from(dns::rcode(&answer) == Some(0))
                        }
                        Action::Send { .. } | Action::Close(_) => {}
                    }
                }
                rig.0.timer(now_us, resolvers, &mut out);
                rig.0.admit_queued(now_us, resolvers, &mut out);
            }
            assert_eq!((answered, upstream), (2_000, upstream_max));
        }
    }

    #[test]
    fn pods_that_flood_are_reported_and_leave_room_for_another() {
        let mut rig = Rig(Forwarder::default(), 1);
        for pod in 2..22 {
            let query = |n| build_query(n, &format!("n{n}.p{pod}.example.org"), A, None);
            let is_refused = |n| {
                rig.forward(0, pod, &query(n)) == [Action::Reply(client(pod), failed(&query(n)))]
            };
            assert!((0..5_000).any(is_refused));
        }
        let flooder = Some(Holder::Address(client(21).addr.ip()));
        let [queries, backlog, _] = rig.0.readings();
        assert!(queries.used >= queries.max && backlog.used >= backlog.max);
        assert_eq!((backlog.refused, backlog.holder), (20, flooder));

        // The neighbour's first queries start at once, and its others wait.
        let query = |n| build_query(n, &format!("n{n}.example.org"), A, None);
        (0..8).for_each(|n| drop(sent(&rig.forward(S, 99, &query(n)))));
        (8..100).for_each(|n| assert_eq!(rig.forward(S, 99, &query(n)), []));

        rig.0.timer(CLIENT_TIMEOUT_US, 1, &mut Vec::new());
        rig.0.admit_queued(CLIENT_TIMEOUT_US, 1, &mut Vec::new());
        let [queries, backlog, _] = rig.0.readings();
        assert_eq!((queries.used, backlog.used), (100, 0));
        assert!(queries.refused > 0);
        assert_ne!(queries.holder, Some(Holder::Address(client(99).addr.ip())));
        let again = rig.forward(CLIENT_TIMEOUT_US, 2, &query(100));
        assert!(matches!(again.last(), Some(Action::Send { .. })), "{again:?}");
    }

    #[test]
    fn a_pod_that_fills_the_cache_evicts_only_its_own_answers() {
        let mut forwarder = Forwarder::default();
        let query = |n: u16| build_query(n, &format!("n{n}.example.org"), A, None);
        for n in 0..2_000 {
            let (pod, ttl) = if n < 100 { (2, 10) } else { (3, 300) };
            let pod = client(pod).addr.ip();
            forwarder.cache_answer(0, (pod, &query(n)), &reply(&query(n), ttl), false);
        }
        assert!((0..100).chain([1_999]).all(|n| forwarder.cached(S, &query(n)).is_some()));
        let [.., cache] = forwarder.readings();
        assert_eq!((cache.used, cache.refused), (512, 2_000 - 512));
    }
}
