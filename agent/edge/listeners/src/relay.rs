//! A thread that relays connections and datagrams to IPv4 addresses, as Docker's proxy does. It
//! serves the IPv6 clients of published ports, and the clients of a pod on the node's network.

use std::collections::HashMap;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV4, SocketAddrV6};
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use compact::BTreeMap;
use limits::{Lease, Limit, Limiter, Owner, Reading};
use nix::sys::socket::{self as raw, ControlMessage, ControlMessageOwned, MsgFlags, SockaddrIn6};
use rustix::net::{self, AddressFamily, SocketFlags, SocketType, sockopt};
use rustix::thread::move_into_link_name_space;
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// Each has a socket. Further ones are reported.
const PORTS_MAX: usize = 1024;
/// Connections and UDP clients together. Beyond that, one is evicted for each new one.
const SESSIONS_MAX: usize = if cfg!(test) { 16 } else { 4096 };
/// As for services.
const UDP_IDLE: Duration = Duration::from_secs(180);
const KEEPALIVE: Duration = Duration::from_secs(60);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The interval for binding ports that were in use.
const RETRY: Duration = Duration::from_secs(5);
const DATAGRAM_BYTES_MAX: usize = 65_535;
const STACK_BYTES: usize = 1 << 20;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// By whether it is TCP, and by port: the service.
    pub ports: BTreeMap<(bool, u16), SocketAddrV4>,
    /// The machine's addresses at which clients are served; `None` for all.
    pub addresses: Option<Vec<IpAddr>>,
}

/// The handle of the thread. Dropping it closes all ports and connections.
pub struct Relay {
    plan: watch::Sender<Plan>,
    problem: Arc<Mutex<Option<String>>>,
    sessions: Limiter,
}

impl Relay {
    /// Listens on all addresses of `netns`, or without one on the IPv6 addresses of the machine.
    ///
    /// # Errors
    /// The thread cannot be created.
    pub fn start(plan: Plan, netns: Option<OwnedFd>) -> io::Result<Self> {
        let ((plan, receiver), problem) = (watch::channel(plan), Arc::<Mutex<_>>::default());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let sessions = Limiter::new(Limit::RelaySessions, SESSIONS_MAX);
        let work = run(receiver, netns, problem.clone(), sessions.clone());
        let thread = std::thread::Builder::new().name("relay".into()).stack_size(STACK_BYTES);
        thread.spawn(move || runtime.block_on(work))?;
        Ok(Self { plan, problem, sessions })
    }

    pub fn apply(&self, plan: Plan) {
        self.plan.send_if_modified(|old| std::mem::replace(old, plan) != *old);
    }

    #[must_use]
    pub fn reading(&self) -> Reading {
        self.sessions.reading()
    }

    /// Why a port is not served.
    #[must_use]
    pub fn problem(&self) -> Option<String> {
        self.problem.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// What the task of one port shares with the others.
#[derive(Clone)]
struct Port {
    key: (bool, u16),
    plan: watch::Receiver<Plan>,
    sessions: Limiter,
}

impl Port {
    /// The service for a new client of this local address.
    fn admit(&self, client: IpAddr, local: IpAddr) -> Option<(SocketAddrV4, Lease)> {
        let plan = self.plan.borrow();
        let is_served = plan.addresses.as_ref().is_none_or(|all| all.contains(&local));
        let service = *plan.ports.get(&self.key).filter(|_| is_served)?;
        let owner = Owner::new(Some(service), client);
        // Datagrams with forged senders must not evict the same app's connections.
        let group = 2 * owner.group + u64::from(self.key.0);
        Some((service, self.sessions.enter(Owner { group, ..owner })))
    }
}

async fn run(
    mut plan: watch::Receiver<Plan>,
    netns: Option<OwnedFd>,
    problem: Arc<Mutex<Option<String>>>,
    sessions: Limiter,
) {
    let mut tasks = BTreeMap::<(bool, u16), JoinHandle<()>>::new();
    loop {
        let mut wanted = Vec::from_iter(plan.borrow_and_update().ports.keys().copied());
        let mut failure = (wanted.len() > PORTS_MAX)
            .then(|| format!("only {PORTS_MAX} of {} ports are served", wanted.len()));
        wanted.truncate(PORTS_MAX);
        let closed = tasks.extract_if(.., |key, _| wanted.binary_search(key).is_err());
        closed.for_each(|(_, task)| task.abort());
        wanted.retain(|key| !tasks.contains_key(key));
        for key @ (is_tcp, number) in wanted {
            match open(Port { key, plan: plan.clone(), sessions: sessions.clone() }, netns.as_ref())
            {
                Ok(task) => drop(tasks.insert(key, task)),
                Err(error) => {
                    let protocol = if is_tcp { "tcp" } else { "udp" };
                    failure = Some(format!("cannot listen on {number}/{protocol}: {error}"));
                }
            }
        }
        let pause = if failure.is_some() { RETRY } else { Duration::MAX };
        *problem.lock().unwrap_or_else(PoisonError::into_inner) = failure;
        if matches!(timeout(pause, plan.changed()).await, Ok(Err(_))) {
            return;
        }
    }
}

fn open(port: Port, netns: Option<&OwnedFd>) -> io::Result<JoinHandle<()>> {
    let (is_tcp, number) = port.key;
    let kind = if is_tcp { SocketType::STREAM } else { SocketType::DGRAM };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let create = || net::socket_with(AddressFamily::INET6, kind, flags, None);
    let socket = match netns {
        Some(netns) => std::thread::scope(|scope| {
            let inside = || move_into_link_name_space(netns.as_fd(), None).and_then(|()| create());
            let thread = std::thread::Builder::new().spawn_scoped(scope, inside)?;
            io::Result::Ok(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?)
        })?,
        None => create()?,
    };
    sockopt::set_ipv6_v6only(&socket, netns.is_none())?;
    sockopt::set_socket_reuseaddr(&socket, is_tcp)?;
    net::bind(&socket, &SocketAddrV6::new(Ipv6Addr::UNSPECIFIED, number, 0, 0))?;
    if is_tcp {
        net::listen(&socket, i32::MAX)?;
        return Ok(tokio::spawn(accept(TcpListener::from_std(socket.into())?, port)));
    }
    raw::setsockopt(&socket, raw::sockopt::Ipv6RecvPacketInfo, &true)?;
    Ok(tokio::spawn(receive(UdpSocket::from_std(socket.into())?.into(), port)))
}

async fn accept(listener: TcpListener, port: Port) {
    loop {
        let Ok((client, from)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let session = client.local_addr().ok().and_then(|local| port.admit(from.ip(), local.ip()));
        let Some((service, lease)) = session else { continue };
        tokio::spawn(async move { lease.eviction().guard(pin!(splice(client, service))).await });
    }
}

async fn splice(mut client: TcpStream, service: SocketAddrV4) -> io::Result<()> {
    let mut replica = TcpStream::connect(service).await?;
    sockopt::set_tcp_keepidle(&client, KEEPALIVE)?;
    sockopt::set_socket_keepalive(&client, true)?;
    client.set_nodelay(true).and(replica.set_nodelay(true))?;
    tokio::io::copy_bidirectional(&mut client, &mut replica).await.map(drop)
}

/// A UDP client, and the address of this machine that it sends to.
type Flow = (SocketAddrV6, Ipv6Addr);

/// The socket to the service for each client of a port.
#[derive(Clone, Default)]
struct Flows(Arc<Mutex<HashMap<Flow, Arc<UdpSocket>>>>);

impl Flows {
    fn lock(&self) -> MutexGuard<'_, HashMap<Flow, Arc<UdpSocket>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn receive(socket: Arc<UdpSocket>, port: Port) {
    let flows = Flows::default();
    let mut forward = || {
        let (mut buffer, mut space) = ([0; DATAGRAM_BYTES_MAX], [0; 64]);
        let (length, flow) = read_datagram(&socket, &mut buffer, &mut space)?;
        let Some(flow) = flow else { return Ok(()) };
        let known = flows.lock().get(&flow).cloned();
        let replica = known.or_else(|| {
            let (service, lease) = port.admit((*flow.0.ip()).into(), flow.1.into())?;
            let replica = Arc::new(connect_udp(service).ok()?);
            flows.lock().insert(flow, replica.clone());
            let (own, socket, flows) = (replica.clone(), Arc::downgrade(&socket), flows.clone());
            tokio::spawn(async move {
                lease.eviction().guard(pin!(reply(own, socket, flow))).await;
                flows.lock().remove(&flow);
            });
            Some(replica)
        });
        if let Some(replica) = replica {
            // Like any datagram, it may be lost.
            let _ = net::send(&replica, &buffer[..length], net::SendFlags::DONTWAIT);
        }
        Ok(())
    };
    loop {
        // An error concerns one datagram.
        let _ = socket.async_io(Interest::READABLE, &mut forward).await;
        tokio::task::consume_budget().await;
    }
}

fn read_datagram(
    socket: &UdpSocket,
    buffer: &mut [u8],
    space: &mut [u8],
) -> io::Result<(usize, Option<Flow>)> {
    let parts = &mut [IoSliceMut::new(buffer)];
    let message =
        raw::recvmsg::<SockaddrIn6>(socket.as_raw_fd(), parts, Some(space), MsgFlags::empty())?;
    let local = message.cmsgs()?.find_map(|control| match control {
        ControlMessageOwned::Ipv6PacketInfo(info) => Some(info.ipi6_addr.s6_addr.into()),
        _ => None,
    });
    let local = local.filter(|local: &Ipv6Addr| !local.is_multicast());
    Ok((message.bytes, message.address.map(SocketAddrV6::from).zip(local)))
}

fn connect_udp(service: SocketAddrV4) -> io::Result<UdpSocket> {
    let socket = std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.connect(service)?;
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket)
}

/// Sends the replica's datagrams to the client, from the address that the client knows.
async fn reply(replica: Arc<UdpSocket>, socket: Weak<UdpSocket>, (client, local): Flow) {
    let info = libc::in6_pktinfo {
        ipi6_addr: libc::in6_addr { s6_addr: local.octets() },
        ipi6_ifindex: 0,
    };
    let mut forward = || {
        let mut buffer = [0; DATAGRAM_BYTES_MAX];
        let (length, _) = net::recv(&replica, &mut buffer[..], net::RecvFlags::empty())?;
        let socket = socket.upgrade().ok_or(io::ErrorKind::NotConnected)?;
        let (parts, control) =
            ([IoSlice::new(&buffer[..length])], [ControlMessage::Ipv6PacketInfo(&info)]);
        let to = SockaddrIn6::from(client);
        // Like any datagram, it may be lost.
        let _ = raw::sendmsg(socket.as_raw_fd(), &parts, &control, MsgFlags::empty(), Some(&to));
        Ok(())
    };
    while let Ok(Ok(())) =
        timeout(UDP_IDLE, replica.async_io(Interest::READABLE, &mut forward)).await
    {
        tokio::task::consume_budget().await;
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net;
    use std::time::Instant;

    use limits::Holder;

    use super::*;

    const WAIT: Duration = Duration::from_secs(20);

    fn until<T>(mut attempt: impl FnMut() -> Option<T>) -> T {
        let start = Instant::now();
        loop {
            if let Some(result) = attempt() {
                return result;
            }
            assert!(start.elapsed() < WAIT);
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// An app with this last byte in its address, and a free port for its clients.
    fn app(n: u8) -> (net::TcpListener, SocketAddrV4, u16) {
        let ip = Ipv4Addr::new(127, 0, 0, n);
        let listener = net::TcpListener::bind((ip, 0)).unwrap();
        let service = SocketAddrV4::new(ip, listener.local_addr().unwrap().port());
        let free = net::TcpListener::bind("[::]:0").unwrap().local_addr().unwrap().port();
        (listener, service, free)
    }

    /// Both ends of a relayed connection.
    fn connect(app: &net::TcpListener, port: u16) -> [net::TcpStream; 2] {
        let client = until(|| net::TcpStream::connect((Ipv6Addr::LOCALHOST, port)).ok());
        let ends = [client, app.accept().unwrap().0];
        ends.iter().for_each(|end| end.set_read_timeout(Some(WAIT)).unwrap());
        ends
    }

    fn is_open([client, server]: &mut [net::TcpStream; 2]) -> bool {
        client.write_all(b"x").is_ok() && server.read_exact(&mut [0]).is_ok()
    }

    #[test]
    fn the_clients_of_one_app_evict_none_of_another() {
        let ((quiet, quiet_service, quiet_port), (busy, service, port)) = (app(2), app(3));
        let datagrams = net::UdpSocket::bind(service).unwrap();
        datagrams.set_read_timeout(Some(WAIT)).unwrap();
        let ports = [
            ((true, quiet_port), quiet_service),
            ((true, port), service),
            ((false, port), service),
        ];
        let relay = Relay::start(Plan { ports: ports.into(), addresses: None }, None).unwrap();
        let mut neighbour = connect(&quiet, quiet_port);
        let mut flood = Vec::from_iter((0..SESSIONS_MAX + 4).map(|_| connect(&busy, port)));
        let reading = relay.reading();
        assert_eq!((reading.used, reading.refused), (SESSIONS_MAX as u64, 5));
        assert!(matches!(reading.holder, Some(Holder::Port { port, .. }) if port == service));
        assert!(!is_open(&mut flood[0]) && is_open(&mut flood[5]));
        assert!(is_open(&mut neighbour) && is_open(&mut connect(&quiet, quiet_port)));
        drop(flood);
        until(|| (relay.reading().used == 1).then_some(()));

        let mut same_app = connect(&busy, port);
        let senders = [(); 2 * SESSIONS_MAX].map(|()| net::UdpSocket::bind("[::1]:0").unwrap());
        for sender in senders.iter().chain(&senders[..1]) {
            sender.send_to(b"x", (Ipv6Addr::LOCALHOST, port)).unwrap();
            datagrams.recv(&mut [0]).unwrap();
        }
        assert_eq!(relay.reading().used, SESSIONS_MAX as u64);
        assert!(is_open(&mut neighbour) && is_open(&mut same_app));
    }
}
