//! The DNS server's sockets and event loop.
//!
//! One thread serves UDP. TCP is rare, needed only for truncated answers, so each connection gets a
//! short-lived thread.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use abi::dns::{self, Query, Rcode, RecordData};
use abi::resolv::{ResolvConf, SERVERS_MAX};
use compact::BTreeMap;
use limits::Limit;
use mio::net::{TcpListener, UdpSocket};
use mio::{Events, Interest, Poll, Token, Waker};
use ring::rand::{SecureRandom as _, SystemRandom};

use super::backlog::Client;
use super::connections::Connections;
use super::directory::Resolution;
use super::forward::{
    Action, CLIENT_TIMEOUT_US, Forwarder, PENDING_MAX, cache_len_for, failed, refused,
};
use super::{Directory, SharedDirectory};
use crate::forwarding::{NAMES_PORT, RESOLVER};
use crate::overlay::MTU_DEFAULT;
use crate::podnet::{self, PodConfig};
use crate::status::Status;
use crate::{Error, sys};

const WAKE: Token = Token(0);
const TCP: Token = Token(1);
/// A UDP socket's token is this plus its index.
const UDP: usize = 2;
/// An upstream socket's token is this, plus [`SERVERS_MAX`] times the query's token, plus the
/// upstream's index.
const UPSTREAM: usize = 16;
const EVENTS_MAX: usize = 128;
/// The most queries read from one socket per turn.
const BUDGET: usize = 64;
/// The idle timeout of a TCP connection.
const IDLE: Duration = Duration::from_secs(5);
const STACK_BYTES: usize = 256 << 10;
/// The connect timeout for an upstream. It allows one SYN retransmission (RFC 6298).
const CONNECT: Duration = Duration::from_millis(1_500);

/// The limits that pods share, in the order of the status's gauges.
pub(crate) const LIMITS: [Limit; 4] =
    [Limit::DnsQueries, Limit::DnsBacklog, Limit::DnsCache, Limit::DnsConnections];

/// A node's name server. Dropping it ends its thread.
pub(crate) struct Server {
    stop: Arc<AtomicUsize>,
    waker: Arc<Waker>,
    thread: Option<JoinHandle<()>>,
}

/// The DNS server's counters since its start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    pub questions: u64,
    /// Queries that were forwarded.
    pub outside: u64,
    /// Forwarded queries that no upstream answered.
    pub failed: u64,
}

/// Makes the server's namespace, with these addresses and 127.0.0.11. Returns its TUN, two UDP
/// sockets and a TCP listener.
///
/// # Errors
/// As [`podnet::create`]; [`Error::Bind`].
pub(crate) fn open(ip4: Ipv4Addr, ip6: Ipv6Addr) -> Result<[OwnedFd; 4], Error> {
    let net = podnet::create(&PodConfig {
        ip4,
        ip6,
        mtu: MTU_DEFAULT,
        offload: false,
        multi_queue: false,
        low_ports: false,
        resolver: false,
        netns: None,
    })?;
    // Each address has its own socket, because a reply must come from the queried address.
    let ([first, second], tcp) = podnet::listen(&net.netns, [ip4, RESOLVER], NAMES_PORT)?;
    Ok([net.tun, first.into(), second.into(), tcp.into()])
}

impl Server {
    /// Starts to answer on the descriptors of [`open`].
    pub(crate) fn start(
        fds: &[OwnedFd],
        shelf: Arc<SharedDirectory>,
        status: Status,
    ) -> io::Result<Self> {
        let [_, first, second, tcp] = fds else { return Err(ErrorKind::InvalidInput.into()) };
        let mut udp = [first.try_clone()?, second.try_clone()?].map(UdpSocket::from);
        let (mut tcp, poll) = (TcpListener::from(tcp.try_clone()?), Poll::new()?);
        let (waker, stop) =
            (Arc::new(Waker::new(poll.registry(), WAKE)?), Arc::<AtomicUsize>::default());
        poll.registry().register(&mut tcp, TCP, Interest::READABLE)?;
        for (at, socket) in udp.iter_mut().enumerate() {
            poll.registry().register(socket, Token(UDP + at), Interest::READABLE)?;
        }
        let server = Loop {
            poll,
            udp,
            tcp,
            host: shelf.resolvers(),
            shelf,
            stop: stop.clone(),
            status,
            connections: Connections::default(),
            start: Instant::now(),
            forwarder: Forwarder::new(cache_len_for(sys::memory_bytes())),
            sockets: BTreeMap::new(),
            random: SystemRandom::new(),
        };
        let thread = std::thread::Builder::new().name("names".into()).stack_size(STACK_BYTES);
        Ok(Self { stop, waker, thread: Some(thread.spawn(move || server.run())?) })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop.store(1, Relaxed);
        let _ = self.waker.wake();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

struct Loop {
    poll: Poll,
    udp: [UdpSocket; 2],
    tcp: TcpListener,
    shelf: Arc<SharedDirectory>,
    stop: Arc<AtomicUsize>,
    status: Status,
    connections: Connections,
    start: Instant,
    forwarder: Forwarder,
    /// One socket per forwarded query and upstream, so that a spoofer must guess the port.
    sockets: BTreeMap<(u64, usize), UdpSocket>,
    host: Arc<ResolvConf>,
    random: SystemRandom,
}

impl Loop {
    fn now_us(&self) -> u64 {
        // This overflows after half a million years.
        self.start.elapsed().as_micros() as u64
    }

    fn run(mut self) {
        let mut events = Events::with_capacity(EVENTS_MAX);
        let mut more = [false; 2];
        while self.stop.load(Relaxed) == 0 {
            let connections = self.connections.reading();
            // Their threads do not say when they end.
            let recount = (connections.used > 0).then_some(IDLE);
            let readings = self.forwarder.readings().into_iter().chain([connections]);
            self.status.names.limits.iter().zip(readings).for_each(|(gauge, it)| gauge.set(&it));
            let due = self.forwarder.next_deadline();
            let due = due.map(|at| Duration::from_micros(at.saturating_sub(self.now_us())));
            let due = due.into_iter().chain(recount).min();
            let timeout = if more.contains(&true) { Some(Duration::ZERO) } else { due };
            match self.poll.poll(&mut events, timeout) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // epoll itself failed: nothing can be served any more.
                Err(_) => return,
            }
            self.host = self.shelf.resolvers();
            for event in &events {
                match event.token() {
                    WAKE => {}
                    TCP => self.accept(),
                    Token(number) if number < UPSTREAM => {
                        more.iter_mut().skip(number - UDP).take(1).for_each(|more| *more = true);
                    }
                    Token(number) => {
                        let number = number.saturating_sub(UPSTREAM);
                        self.read_upstream(((number / SERVERS_MAX) as u64, number % SERVERS_MAX));
                    }
                }
            }
            for (at, more) in more.iter_mut().enumerate() {
                *more = *more && !self.questions(at);
            }
            let now_us = self.now_us();
            let Some(due_us) = self.forwarder.next_deadline() else { continue };
            let (mut next, resolvers) = (Vec::new(), self.host.servers.len());
            if due_us <= now_us {
                self.forwarder.timer(now_us, resolvers, &mut next);
            }
            // A send that fails at once makes room again.
            loop {
                self.forwarder.admit_queued(now_us, resolvers, &mut next);
                if next.is_empty() {
                    break;
                }
                self.act(std::mem::take(&mut next));
            }
        }
    }

    /// Serves the queries on one socket. Returns `true` if it is drained.
    fn questions(&mut self, socket: usize) -> bool {
        let directory = self.shelf.get();
        let mut buffer = [0; 1_500];
        for _ in 0..BUDGET {
            let Some(udp) = self.udp.get(socket) else { return true };
            let (len, from) = match udp.recv_from(&mut buffer) {
                Ok((len, addr)) => (len, Client { addr, socket }),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return true,
                // An ICMP error to an earlier answer: its pod is gone.
                Err(_) => continue,
            };
            self.status.names.questions.fetch_add(1, Relaxed);
            let bytes = buffer.get(..len).unwrap_or_default();
            let short = match answer(&directory, from.addr.ip(), bytes, false) {
                Answer::Local(answer) => {
                    self.send_reply(from, &answer);
                    continue;
                }
                Answer::Ignore => continue,
                Answer::Short if self.host.search.is_empty() => {
                    self.send_reply(from, &refused(bytes, Rcode::NxDomain));
                    continue;
                }
                Answer::Short => true,
                Answer::Forward => false,
            };
            self.status.names.outside.fetch_add(1, Relaxed);
            let (mut id, now_us, mut next) = ([0; 2], self.now_us(), Vec::new());
            // This cannot fail once the kernel's pool is seeded. If it did, the port would still be
            // unpredictable.
            let _ = self.random.fill(&mut id);
            let ResolvConf { servers, search, .. } = &*self.host;
            let search = short.then_some(search.as_slice());
            self.forwarder.forward(now_us, (from, bytes), id, servers.len(), search, &mut next);
            self.act(next);
        }
        false
    }

    fn send_reply(&self, to: Client, answer: &[u8]) {
        // If the pod's queue is full, it retries.
        let _ = self.udp.get(to.socket).map(|udp| udp.send_to(answer, to.addr));
    }

    fn act(&mut self, mut all: Vec<Action>) {
        while !all.is_empty() {
            for next in std::mem::take(&mut all) {
                match next {
                    Action::Reply(to, answer) => {
                        let failed = dns::rcode(&answer) == Some(Rcode::ServFail as u8);
                        self.status.names.failed.fetch_add(u64::from(failed), Relaxed);
                        self.send_reply(to, &answer);
                    }
                    Action::Send { token, resolver, query } => {
                        let to = self.host.servers.get(resolver).copied();
                        if to.is_none_or(|to| self.send((token, resolver), to, &query).is_err()) {
                            // No route, or refused at once.
                            self.failed((token, resolver), &mut all);
                        }
                    }
                    Action::Close(token) => {
                        (0..SERVERS_MAX).for_each(|resolver| self.close((token, resolver)));
                    }
                }
            }
        }
    }

    fn send(&mut self, number: (u64, usize), to: SocketAddr, query: &[u8]) -> io::Result<()> {
        if let Some(socket) = self.sockets.get(&number)
            && socket.peer_addr().is_ok_and(|peer| peer == to)
        {
            return socket.send(query).map(drop);
        }
        self.close(number);
        if self.sockets.len() >= PENDING_MAX {
            // With too many slow queries, each keeps only the socket for its latest upstream.
            (0..SERVERS_MAX).for_each(|resolver| self.close((number.0, resolver)));
        }
        let any: IpAddr = match to {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let mut socket = UdpSocket::bind(SocketAddr::new(any, 0))?;
        // So that each ICMP error ends the wait, "host unreachable" as well (ip(7)).
        let (level, option) = match to {
            SocketAddr::V4(_) => (libc::IPPROTO_IP, libc::IP_RECVERR),
            SocketAddr::V6(_) => (libc::IPPROTO_IPV6, libc::IPV6_RECVERR),
        };
        sys::set_option(&socket, level, option, 1)?;
        socket.connect(to)?;
        // This cannot overflow below 2^61 queries.
        let token = Token(UPSTREAM + number.0 as usize * SERVERS_MAX + number.1);
        self.poll.registry().register(&mut socket, token, Interest::READABLE)?;
        socket.send(query)?;
        self.sockets.insert(number, socket);
        Ok(())
    }

    fn close(&mut self, number: (u64, usize)) {
        if let Some(mut socket) = self.sockets.remove(&number) {
            let _ = self.poll.registry().deregister(&mut socket);
        }
    }

    fn read_upstream(&mut self, number: (u64, usize)) {
        let (mut buffer, mut next) = ([0; 4_096], Vec::new());
        while let Some(socket) = self.sockets.get(&number) {
            match socket.recv(&mut buffer) {
                Ok(len) => {
                    let (now_us, resolvers) = (self.now_us(), self.host.servers.len());
                    let reply = buffer.get(..len).unwrap_or_default();
                    self.forwarder.on_reply(now_us, number, reply, resolvers, &mut next);
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(_) => {
                    self.close(number);
                    self.failed(number, &mut next);
                }
            }
            self.act(std::mem::take(&mut next));
        }
    }

    fn failed(&mut self, number: (u64, usize), next: &mut Vec<Action>) {
        let (now_us, resolvers) = (self.now_us(), self.host.servers.len());
        self.forwarder.failed(now_us, number, resolvers, next);
    }

    fn accept(&mut self) {
        while let Ok((stream, from)) = self.tcp.accept() {
            let Some(client) = self.connections.admit(from.ip()) else { continue };
            let (shelf, resolvers) = (self.shelf.clone(), self.host.clone());
            let thread = std::thread::Builder::new().name("names-tcp".into());
            let serve = move || drop(serve_tcp(stream.into(), *client, &shelf, &resolvers));
            // On an error the client sees the connection close.
            let _ = thread.stack_size(STACK_BYTES).spawn(serve);
        }
    }
}

/// How a query is handled.
pub(super) enum Answer {
    Local(Vec<u8>),
    Forward,
    /// As [`Resolution::Short`].
    Short,
    /// Drop it: it is a reply, or too short to parse.
    Ignore,
}

pub(super) fn answer(
    directory: &Directory,
    client_ip: IpAddr,
    bytes: &[u8],
    whole: bool,
) -> Answer {
    let query = match Query::parse(bytes) {
        Ok(query) => query,
        Err(Some(refused)) => return Answer::Local(refused),
        Err(None) => return Answer::Ignore,
    };
    let IpAddr::V4(client_ip) = client_ip.to_canonical() else {
        return Answer::Local(query.empty_answer(Rcode::Refused));
    };
    if query.name.is_empty() {
        return Answer::Forward;
    }
    let labels: Vec<&str> = query.name.split('.').collect();
    let room = if whole { usize::from(u16::MAX) } else { query.udp_limit_bytes() };
    match directory.sites.resolve(directory, client_ip, &labels, query.kind) {
        Resolution::Records(mut records) => {
            rotate(&mut records, bytes);
            Answer::Local(query.answer(Rcode::NoError, &records, room))
        }
        Resolution::NxDomain => Answer::Local(query.empty_answer(Rcode::NxDomain)),
        Resolution::Forward => Answer::Forward,
        Resolution::Short => Answer::Short,
    }
}

/// Round-robin DNS: most programs use the first address, so each query rotates the list.
fn rotate(records: &mut [(u32, RecordData)], bytes: &[u8]) {
    if let (Some([high, low]), 2..) = (bytes.first_chunk::<2>(), records.len()) {
        let by = usize::from(u16::from_be_bytes([*high, *low])) % records.len();
        records.rotate_left(by);
    }
}

fn serve_tcp(
    mut stream: TcpStream,
    client_ip: IpAddr,
    shelf: &SharedDirectory,
    resolvers: &ResolvConf,
) -> io::Result<()> {
    stream.set_nonblocking(false)?;
    stream.set_read_timeout(Some(IDLE))?;
    stream.set_write_timeout(Some(IDLE))?;
    loop {
        let query = read_message(&mut stream)?;
        let reply = match answer(&shelf.get(), client_ip, &query, true) {
            Answer::Local(reply) => reply,
            Answer::Ignore => return Ok(()),
            Answer::Forward => forward_by_tcp(&resolvers.servers, &query),
            Answer::Short => short_by_tcp(resolvers, &query),
        };
        write_message(&mut stream, &reply)?;
    }
}

/// Tries the upstreams in order until one answers.
fn forward_by_tcp(resolvers: &[SocketAddr], query: &[u8]) -> Vec<u8> {
    let mut refusal = None;
    for to in resolvers {
        match query_by_tcp(*to, query) {
            Ok(reply) if dns::is_refusal(&reply) => refusal = Some(reply),
            Ok(reply) => return reply,
            Err(_) => {}
        }
    }
    refusal.unwrap_or_else(|| failed(query))
}

/// Looks up a short name in the host's search domains.
fn short_by_tcp(resolvers: &ResolvConf, query: &[u8]) -> Vec<u8> {
    let within = resolvers.search.iter().filter_map(|domain| dns::with_domain(query, domain));
    for longer in within {
        let reply = forward_by_tcp(&resolvers.servers, &longer);
        if dns::rcode(&reply) == Some(Rcode::NoError as u8)
            && let Ok(query) = Query::parse(query)
        {
            return query.answer(Rcode::NoError, &dns::addresses(&reply), usize::from(u16::MAX));
        }
    }
    refused(query, Rcode::NxDomain)
}

fn query_by_tcp(to: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect_timeout(&to, CONNECT)?;
    stream.set_read_timeout(Some(Duration::from_micros(CLIENT_TIMEOUT_US)))?;
    write_message(&mut stream, query)?;
    let reply = read_message(&mut stream)?;
    if !dns::is_reply_to(&reply, query) {
        return Err(ErrorKind::InvalidData.into());
    }
    Ok(reply)
}

/// Over TCP each message has a length prefix (RFC 1035, 4.2.2).
fn read_message(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut len = [0; 2];
    stream.read_exact(&mut len)?;
    let mut bytes = vec![0; usize::from(u16::from_be_bytes(len))];
    stream.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn write_message(stream: &mut TcpStream, bytes: &[u8]) -> io::Result<()> {
    let len = u16::try_from(bytes.len()).map_err(|_| ErrorKind::InvalidData)?;
    let mut framed = len.to_be_bytes().to_vec();
    framed.extend_from_slice(bytes);
    stream.write_all(&framed)
}
