//! Questions that go outside: which resolver is asked, when it is given up, and what is remembered. Pure: the sockets are the server's.
//!
//! ```text
//!  0 s    first resolver
//!  0.9 s  the next one, and so on; a refusal or an ICMP error brings it at once
//!  2.5 s  after the last one: all of them again
//!  4.8 s  the client is told that nobody has answered (SERVFAIL)
//! ```
//!
//! An answer counts whenever it comes and whoever gives it: a resolver may take 5 s (resolv.conf(5)), and who is asked anew may need as long again. So a question
//! that has failed is listened for still, and whoever asks the same joins it.
//!
//! A short name that is none of the flock's is looked for in the host's `search` domains, as the host itself does.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;

use abi::dns::{self, Query, Rcode, UDP_MAX_BYTES};
use abi::resolv::SERVERS_MAX;

/// Questions under way; more are refused at once.
pub(super) const PENDING_MAX: usize = 256;
/// Clients that wait, of one pod: one that floods leaves room for the others.
const WAITING_OF_ONE_MAX: usize = 64;
const WAITING_MAX: usize = PENDING_MAX;
/// Answers remembered; the one that ends first makes room.
pub(super) const CACHE_MAX: usize = 512;
/// However long an answer says that it lives.
const KEEP_S_MAX: u32 = 300;
/// An answer that says what there is not.
const KEEP_NOTHING_S_MAX: u32 = 10;
/// After this the next resolver is asked as well.
const NEXT_US: u64 = 900_000;
/// After this the same are asked again: a datagram was lost.
const AGAIN_US: u64 = 2_500_000;
/// How long a client waits: libc asks again after 5 s.
pub(super) const PATIENCE_US: u64 = 4_800_000;
/// How long an answer is awaited after the last client was told of a failure.
const LATE_US: u64 = 5_000_000;

/// A socket of a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Client {
    pub(super) addr: SocketAddr,
    /// Which of the server's sockets it has asked: it takes no answer from another address.
    pub(super) socket: usize,
}

/// A client that waits for an answer.
#[derive(Debug)]
struct Waiting {
    client: Client,
    id: [u8; 2],
    until_us: u64,
}

#[derive(Debug)]
struct Pending {
    /// As clients have sent it, but for the number.
    asked: Vec<u8>,
    /// As resolvers get it.
    query: Vec<u8>,
    /// Domains that are still to be looked in, the next one last. None for a name that is asked as it is.
    search: Option<Vec<String>>,
    waiting: Vec<Waiting>,
    /// Resolvers that were asked, and those of them that have failed, by bits.
    sent: u8,
    failed: u8,
    /// The resolver whose turn it is, and when.
    turn: usize,
    next_us: u64,
    /// When its answer is awaited no more.
    until_us: u64,
    /// What a resolver has said that could not answer.
    refusal: Option<Vec<u8>>,
}

#[derive(Debug)]
struct Kept {
    answer: Vec<u8>,
    /// Where its times to live stand.
    places: Vec<usize>,
    since_us: u64,
    until_us: u64,
}

/// What to do with a question.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Send this to the resolver with that number, from a socket of its own.
    Send { token: u64, resolver: usize, query: Vec<u8> },
    /// Send this to who asked.
    Tell(Client, Vec<u8>),
    /// Nothing more is awaited: the sockets of this question can go.
    Close(u64),
}

/// Questions under way, and answers of before.
#[derive(Debug, Default)]
pub(super) struct Forwarder {
    pending: BTreeMap<u64, Pending>,
    /// By question, as clients send it.
    cache: HashMap<Vec<u8>, Kept>,
    tokens: u64,
}

impl Forwarder {
    /// A question that is not the flock's to answer. `id` is random: who guesses it could answer in the resolver's place. `search`: the domains of a short name.
    pub(super) fn ask(
        &mut self,
        now_us: u64,
        (client, bytes): (Client, &[u8]),
        id: [u8; 2],
        resolvers: usize,
        search: Option<&[String]>,
        out: &mut Vec<Next>,
    ) {
        if let Some(answer) = self.remembered(now_us, bytes) {
            return out.push(Next::Tell(client, answer));
        }
        let Some((own_id, question)) = bytes.split_first_chunk::<2>() else { return };
        let waiting = Waiting { client, id: *own_id, until_us: now_us + PATIENCE_US };
        let until_us = waiting.until_us + LATE_US;
        let same = self.pending.iter().find(|(_, p)| p.asked.get(2..) == Some(question));
        let same = same.map(|(token, _)| *token);
        if let Some(pending) = same.and_then(|token| self.pending.get_mut(&token))
            && let Some(before) =
                pending.waiting.iter_mut().find(|w| (w.client, w.id) == (client, *own_id))
        {
            // Sent once more by the same socket, which takes one answer.
            before.until_us = waiting.until_us;
            pending.until_us = until_us;
            return;
        }
        if !self.has_room(client, same.is_some(), out) || resolvers == 0 {
            return out.push(Next::Tell(client, failed(bytes)));
        }
        if let Some((token, pending)) = same.and_then(|t| Some((t, self.pending.get_mut(&t)?))) {
            pending.waiting.push(waiting);
            pending.until_us = until_us;
            // It had failed: resolvers that were away may be back.
            if pending.waiting.len() == 1 && pending.next_us <= now_us {
                pending.send(now_us, token, resolvers, out);
            }
            return;
        }
        let mut pending = Pending {
            asked: bytes.to_vec(),
            query: Vec::new(),
            search: search.map(|domains| domains.iter().rev().cloned().collect()),
            waiting: vec![waiting],
            sent: 0,
            failed: 0,
            turn: 0,
            next_us: now_us,
            until_us,
            refusal: None,
        };
        if !pending.begin(id) {
            return out.push(Next::Tell(client, pending.failure()));
        }
        self.tokens += 1;
        pending.send(now_us, self.tokens, resolvers, out);
        self.pending.insert(self.tokens, pending);
    }

    /// Whether one more client can wait. A question that nobody waits for makes room.
    fn has_room(&mut self, client: Client, known: bool, out: &mut Vec<Next>) -> bool {
        let waiting = || self.pending.values().flat_map(|p| &p.waiting);
        let of_one = waiting().filter(|w| w.client.addr.ip() == client.addr.ip()).count();
        if of_one >= WAITING_OF_ONE_MAX || waiting().count() >= WAITING_MAX {
            return false;
        }
        if known || self.pending.len() < PENDING_MAX {
            return true;
        }
        let idle = self.pending.iter().filter(|(_, p)| p.waiting.is_empty());
        let Some(token) = idle.min_by_key(|(_, p)| p.until_us).map(|(token, _)| *token) else {
            return false;
        };
        self.pending.remove(&token);
        out.push(Next::Close(token));
        true
    }

    /// A resolver's socket has brought something. `false`: it was no answer to this question.
    pub(super) fn answered(
        &mut self,
        now_us: u64,
        (token, resolver): (u64, usize),
        reply: &[u8],
        resolvers: usize,
        out: &mut Vec<Next>,
    ) -> bool {
        let Some(pending) = self.pending.get_mut(&token) else { return false };
        if !dns::is_reply_to(reply, &pending.query) {
            return false;
        }
        if dns::is_refusal(reply) {
            pending.refusal = Some(reply.to_vec());
            self.failed(now_us, (token, resolver), resolvers, out);
            return true;
        }
        let answer = match &pending.search {
            None => reply.to_vec(),
            Some(_) if dns::rcode(reply) == Some(Rcode::NxDomain as u8) => {
                let id = pending.query.first_chunk().copied().unwrap_or_default();
                if pending.begin(id) {
                    pending.send(now_us, token, resolvers, out);
                    return true;
                }
                pending.failure()
            }
            Some(_) => match Query::parse(&pending.asked) {
                Ok(query) => {
                    query.answer(Rcode::NoError, &dns::addresses(reply), query.udp_limit_bytes())
                }
                Err(_) => return false,
            },
        };
        if let Some(pending) = self.pending.remove(&token) {
            self.remember(now_us, &pending.asked, &answer, pending.search.is_some());
            pending.tell(&answer, out);
        }
        out.push(Next::Close(token));
        true
    }

    /// A resolver cannot be reached, or has refused.
    pub(super) fn failed(
        &mut self,
        now_us: u64,
        (token, resolver): (u64, usize),
        resolvers: usize,
        out: &mut Vec<Next>,
    ) {
        let Some(pending) = self.pending.get_mut(&token) else { return };
        pending.failed |= 1 << resolver.min(SERVERS_MAX);
        let all = (1u8 << resolvers.min(SERVERS_MAX)) - 1;
        if pending.sent & all != all {
            return pending.send(now_us, token, resolvers, out);
        }
        // One that is only slow may still answer.
        if pending.failed & all == all {
            if let Some(pending) = self.pending.remove(&token) {
                pending.tell(&pending.failure(), out);
            }
            out.push(Next::Close(token));
        }
    }

    /// Does what is due.
    pub(super) fn timer(&mut self, now_us: u64, resolvers: usize, out: &mut Vec<Next>) {
        self.pending.retain(|token, pending| {
            if pending.waiting.iter().any(|w| w.until_us <= now_us) {
                let failure = pending.failure();
                let (late, rest) =
                    pending.waiting.drain(..).partition(|waiting| waiting.until_us <= now_us);
                pending.waiting = rest;
                tell(&late, &failure, out);
            }
            if pending.until_us <= now_us {
                out.push(Next::Close(*token));
                return false;
            }
            if pending.next_us <= now_us && !pending.waiting.is_empty() {
                pending.send(now_us, *token, resolvers, out);
            }
            true
        });
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        let of = |pending: &Pending| {
            let waiting = pending.waiting.iter().map(|waiting| waiting.until_us);
            let next = (!pending.waiting.is_empty()).then_some(pending.next_us);
            waiting.chain(next).min().unwrap_or(pending.until_us)
        };
        self.pending.values().map(of).min()
    }

    fn remembered(&mut self, now_us: u64, query: &[u8]) -> Option<Vec<u8>> {
        let (id, question) = query.split_first_chunk::<2>()?;
        let kept = self.cache.get(question)?;
        if kept.until_us <= now_us {
            self.cache.remove(question);
            return None;
        }
        let mut answer = kept.answer.clone();
        answer.iter_mut().zip(id).for_each(|(to, from)| *to = *from);
        // At most KEEP_S_MAX.
        let age_s = ((now_us - kept.since_us) / 1_000_000) as u32;
        for at in &kept.places {
            if let Some(ttl) = answer.get_mut(*at..).and_then(|t| t.first_chunk_mut::<4>()) {
                *ttl = u32::from_be_bytes(*ttl).saturating_sub(age_s).to_be_bytes();
            }
        }
        Some(answer)
    }

    fn remember(&mut self, now_us: u64, query: &[u8], answer: &[u8], short: bool) {
        let (Some(question), Some(flags)) = (query.get(2..), answer.get(2..8)) else { return };
        let (cut, code) = (flags.first().is_some_and(|f| f & 2 != 0), flags.get(1).map(|f| f & 15));
        let nothing = code == Some(Rcode::NxDomain as u8) || flags.ends_with(&[0, 0]);
        if cut || answer.len() > UDP_MAX_BYTES || !matches!(code, Some(0 | 3)) {
            return;
        }
        let Some((places, ttl)) = dns::ttl_fields(answer) else { return };
        let ttl = ttl.min(if nothing { KEEP_NOTHING_S_MAX } else { KEEP_S_MAX });
        // Without a record nobody has said how long it is true (RFC 2308, 5); of a short name this node says it.
        if ttl == 0 || places.is_empty() && !short {
            return;
        }
        if self.cache.len() >= CACHE_MAX {
            self.cache.retain(|_, kept| kept.until_us > now_us);
            let first = self.cache.iter().min_by_key(|(_, kept)| kept.until_us);
            if let Some(first) = first.map(|(question, _)| question.clone())
                && self.cache.len() >= CACHE_MAX
            {
                self.cache.remove(&first);
            }
        }
        let until_us = now_us + u64::from(ttl) * 1_000_000;
        let kept = Kept { answer: answer.to_vec(), places, since_us: now_us, until_us };
        self.cache.insert(question.to_vec(), kept);
    }
}

impl Pending {
    /// Makes the question for resolvers: the name as it is, or in the next domain. `false` if there is none left.
    fn begin(&mut self, id: [u8; 2]) -> bool {
        let query = match &mut self.search {
            None => Some(self.asked.clone()),
            Some(domains) => loop {
                let Some(domain) = domains.pop() else { break None };
                // One that would be too long is none.
                if let Some(query) = dns::with_domain(&self.asked, &domain) {
                    break Some(query);
                }
            },
        };
        let Some(mut query) = query else { return false };
        query.iter_mut().zip(id).for_each(|(to, from)| *to = from);
        (self.query, self.sent, self.failed, self.turn, self.refusal) = (query, 0, 0, 0, None);
        true
    }

    /// Asks the next resolver in turn that has not failed.
    fn send(&mut self, now_us: u64, token: u64, resolvers: usize, out: &mut Vec<Next>) {
        let resolvers = resolvers.min(SERVERS_MAX);
        let turns = (self.turn..self.turn + resolvers).map(|turn| turn % resolvers);
        let Some(resolver) = turns.into_iter().find(|n| self.failed >> n & 1 == 0) else {
            // All have: whoever waits is told at the end of its time, unless one of them says more.
            self.next_us = now_us + AGAIN_US;
            return;
        };
        self.turn = resolver + 1;
        self.sent |= 1 << resolver;
        let last = (self.turn..resolvers).all(|n| self.failed >> n & 1 != 0);
        self.next_us = now_us + if last { AGAIN_US } else { NEXT_US };
        out.push(Next::Send { token, resolver, query: self.query.clone() });
    }

    /// The answer when there is none.
    fn failure(&self) -> Vec<u8> {
        match (&self.search, &self.refusal) {
            // The flock has no such name, which is known for sure.
            (Some(_), _) => refused(&self.asked, Rcode::NxDomain),
            (None, Some(refusal)) => refusal.clone(),
            (None, None) => failed(&self.asked),
        }
    }

    fn tell(&self, answer: &[u8], out: &mut Vec<Next>) {
        tell(&self.waiting, answer, out);
    }
}

/// Each client gets the answer under its own number.
fn tell(waiting: &[Waiting], answer: &[u8], out: &mut Vec<Next>) {
    for waiting in waiting {
        let mut answer = answer.to_vec();
        answer.iter_mut().zip(waiting.id).for_each(|(to, from)| *to = from);
        out.push(Next::Tell(waiting.client, answer));
    }
}

/// "No resolver has answered", to a question that was understood before.
pub(super) fn failed(query: &[u8]) -> Vec<u8> {
    refused(query, Rcode::ServFail)
}

/// An answer without records, to such a question.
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
        Client { addr: SocketAddr::from(([10, 1, 0, last], 999)), socket: 0 }
    }

    /// What a resolver would say.
    fn reply(query: &[u8], ttl: u32) -> Vec<u8> {
        let parsed = Query::parse(query).unwrap();
        parsed.answer(Rcode::NoError, &[(ttl, RecordData::A([1, 2, 3, 4].into()))], 512)
    }

    fn says(query: &[u8], code: Rcode) -> Vec<u8> {
        Query::parse(query).unwrap().empty_answer(code)
    }

    /// A forwarder with its resolvers, and what it has them asked.
    struct Rig(Forwarder, usize);

    impl Rig {
        fn ask(&mut self, now_us: u64, from: u8, bytes: &[u8]) -> Vec<Next> {
            let mut out = Vec::new();
            self.0.ask(now_us, (client(from), bytes), [9, 9], self.1, None, &mut out);
            out
        }

        fn answered(&mut self, now_us: u64, from: (u64, usize), reply: &[u8]) -> Option<Vec<Next>> {
            let mut out = Vec::new();
            self.0.answered(now_us, from, reply, self.1, &mut out).then_some(out)
        }

        fn timer(&mut self) -> (u64, Vec<Next>) {
            let (now_us, mut out) = (self.0.next_deadline().unwrap(), Vec::new());
            self.0.timer(now_us, self.1, &mut out);
            (now_us, out)
        }
    }

    fn sent(next: &[Next]) -> (u64, usize, Vec<u8>) {
        match next {
            [Next::Send { token, resolver, query }] => (*token, *resolver, query.clone()),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn an_answer_is_remembered_for_its_time_and_ages() {
        let mut rig = Rig(Forwarder::default(), 1);
        let bytes = build_query(5, "example.org", A, None);
        let (token, resolver, query) = sent(&rig.ask(0, 2, &bytes));
        assert_eq!((resolver, &query[..2]), (0, &[9, 9][..]));
        assert_eq!(rig.answered(1, (token, 0), &reply(&bytes, 60)), None, "another number");
        let told = rig.answered(1, (token, 0), &reply(&query, 60));
        assert_eq!(told, Some(vec![Next::Tell(client(2), reply(&bytes, 60)), Next::Close(token)]));
        let again = build_query(6, "example.org", A, None);
        let told = rig.ask(20 * S, 3, &again);
        assert_eq!(told, [Next::Tell(client(3), reply(&again, 41))]);
        sent(&rig.ask(61 * S, 3, &again));
    }

    #[test]
    fn a_slow_resolver_is_heard_though_others_were_asked_meanwhile() {
        let mut rig = Rig(Forwarder::default(), 2);
        let bytes = build_query(5, "slow.example.org", A, None);
        let (token, _, query) = sent(&rig.ask(0, 2, &bytes));
        let mut asked = Vec::new();
        while rig.0.next_deadline().unwrap() < 4_700_000 {
            let (now_us, next) = rig.timer();
            asked.push((now_us, sent(&next).1));
        }
        assert_eq!(asked, [(900_000, 1), (3_400_000, 0), (4_300_000, 1)]);
        let told = rig.answered(4_700_000, (token, 0), &reply(&query, 60)).unwrap();
        assert_eq!(told[0], Next::Tell(client(2), reply(&bytes, 60)));
    }

    #[test]
    fn an_answer_after_the_first_failure_reaches_whoever_asks_anew() {
        let mut rig = Rig(Forwarder::default(), 1);
        let bytes = build_query(5, "slow.example.org", A, None);
        let (token, _, query) = sent(&rig.ask(0, 2, &bytes));
        let told = loop {
            let (now_us, next) = rig.timer();
            if let [Next::Tell(..)] = next[..] {
                break (now_us, next);
            }
        };
        assert_eq!(told, (PATIENCE_US, vec![Next::Tell(client(2), says(&bytes, Rcode::ServFail))]));
        // The same question, and that of another pod.
        let again = build_query(6, "slow.example.org", A, None);
        rig.ask(PATIENCE_US + 1, 2, &bytes);
        assert_eq!(rig.ask(PATIENCE_US + 1, 3, &again), []);
        let told = rig.answered(6 * S, (token, 0), &reply(&query, 60)).unwrap();
        let told_to = |n, question| Next::Tell(client(n), reply(question, 60));
        assert_eq!(told, [told_to(2, &bytes), told_to(3, &again), Next::Close(token)]);
    }

    #[test]
    fn a_resolver_that_cannot_answer_sends_to_the_next_at_once() {
        for code in [Rcode::ServFail, Rcode::Refused, Rcode::NotImp] {
            let mut rig = Rig(Forwarder::default(), 2);
            let bytes = build_query(5, "example.org", A, None);
            let (token, _, query) = sent(&rig.ask(0, 2, &bytes));
            let next = rig.answered(1, (token, 0), &says(&query, code)).unwrap();
            assert_eq!(sent(&next).1, 1, "{code:?}");
            // Nor can that one.
            let told = rig.answered(2, (token, 1), &says(&query, code)).unwrap();
            assert_eq!(told, [Next::Tell(client(2), says(&bytes, code)), Next::Close(token)]);
        }
        // That there is no such name is an answer.
        let mut rig = Rig(Forwarder::default(), 2);
        let bytes = build_query(5, "example.org", A, None);
        let (token, _, query) = sent(&rig.ask(0, 2, &bytes));
        let told = rig.answered(1, (token, 0), &says(&query, Rcode::NxDomain)).unwrap();
        assert_eq!(told[0], Next::Tell(client(2), says(&bytes, Rcode::NxDomain)));
    }

    #[test]
    fn a_resolver_that_cannot_be_reached_leaves_the_time_to_one_that_is_slow() {
        let mut rig = Rig(Forwarder::default(), 2);
        let bytes = build_query(5, "example.org", A, None);
        let (token, _, query) = sent(&rig.ask(0, 2, &bytes));
        assert_eq!(sent(&rig.timer().1).1, 1);
        let mut out = Vec::new();
        rig.0.failed(S, (token, 1), 2, &mut out);
        assert_eq!(out, [], "the first may still answer");
        assert!(rig.answered(3 * S, (token, 0), &reply(&query, 60)).is_some());
    }

    #[test]
    fn a_short_name_is_looked_for_in_the_domains_of_the_host() {
        let domains = ["a.example".to_owned(), "lan".to_owned()];
        let (mut forwarder, mut out) = (Forwarder::default(), Vec::new());
        let bytes = build_query(5, "NAS", A, Some(1_232));
        forwarder.ask(0, (client(2), &bytes), [9, 9], 1, Some(&domains), &mut out);
        let (token, _, query) = sent(&std::mem::take(&mut out));
        assert_eq!(Query::parse(&query).unwrap().name, "nas.a.example");
        assert!(forwarder.answered(1, (token, 0), &says(&query, Rcode::NxDomain), 1, &mut out));
        let (_, _, query) = sent(&std::mem::take(&mut out));
        assert_eq!(Query::parse(&query).unwrap().name, "nas.lan");
        assert!(forwarder.answered(2, (token, 0), &reply(&query, 60), 1, &mut out));
        assert_eq!(out, [Next::Tell(client(2), reply(&bytes, 60)), Next::Close(token)]);
        // Nobody knows it: neither does the flock.
        out.clear();
        let bytes = build_query(5, "nobody", AAAA, None);
        forwarder.ask(3, (client(2), &bytes), [9, 9], 1, Some(&domains[1..]), &mut out);
        let (token, _, query) = sent(&std::mem::take(&mut out));
        assert!(forwarder.answered(4, (token, 0), &says(&query, Rcode::ServFail), 1, &mut out));
        assert_eq!(out[0], Next::Tell(client(2), says(&bytes, Rcode::NxDomain)));
    }

    #[test]
    fn neither_questions_nor_answers_pile_up() {
        let mut rig = Rig(Forwarder::default(), 1);
        let ask = |rig: &mut Rig, now_us, n: u16| {
            let bytes = build_query(n, &format!("n{n}.example.org"), A, None);
            let next = rig.ask(now_us, (n % 3) as u8, &bytes);
            next.iter().filter(|next| matches!(next, Next::Send { .. })).count()
        };
        let waiting: usize = (0..2_000).map(|n| ask(&mut rig, 0, n)).sum();
        assert_eq!(waiting, 3 * WAITING_OF_ONE_MAX);
        // All have failed, and their late answers hold up nobody.
        for round in 1..9 {
            let now_us = round * PATIENCE_US;
            rig.0.timer(now_us, 1, &mut Vec::new());
            let asked = (0..9).map(|n| ask(&mut rig, now_us, 3_000 + 9 * round as u16 + n));
            assert_eq!(asked.sum::<usize>(), 9);
            assert!(rig.0.pending.len() <= PENDING_MAX);
        }
        rig.0.timer(99 * S, 1, &mut Vec::new());
        assert_eq!(rig.0.next_deadline(), None);
        for n in 0..2_000u16 {
            let bytes = build_query(n, &format!("m{n}.example.org"), A, None);
            rig.0.remember(0, &bytes, &reply(&bytes, 60 + u32::from(n)), false);
        }
        assert_eq!(rig.0.cache.len(), CACHE_MAX);
    }
}
