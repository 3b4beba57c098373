//! Tunnels a node's provisioning network to an operator who network-boots machines through it.
//!
//! ```text
//!  `quelea boot serve --on NODE` ◀─ frames ─────────────────▶ node: UDP 67, 4011, 69, TFTP ports
//!                                ◀─ a stream per connection ─ node: the web server's TCP port
//! ```
//!
//! The boot files, the decisions and all keys stay with the operator. The node opens only these
//! ports of one interface, for one operator at a time, and closes them when the operator
//! disconnects or times out.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Extension, Path, Query, Request, State};
use axum::response::Response;
use client::ErrorCode;
use client::netboot::{Frame, Hello, PORTS, PROTOCOL, Peer, SESSION_FIRST};
use compact::BTreeMap;
use events::Event;
use hyper_util::rt::TokioIo;
use identity::tls::Caller;
use serde::Deserialize;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};

use super::relay::upgraded;
use crate::boxed;
use crate::error::ApiError;
use crate::node::Cluster;
use crate::node::command::Report;
use crate::state::{NetbootSession, ServerState};

/// An operator who sends nothing for this long is disconnected.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// Concurrent connected UDP sockets; further ones are not opened.
const SESSIONS_MAX: usize = 64;
/// TCP connections that wait to be accepted; beyond that the oldest is dropped.
const PENDING_MAX: usize = 64;
/// Frames queued for the operator; further datagrams are dropped.
const QUEUE_MAX: usize = 256;
/// With this many tasks in a tunnel, further probes are dropped.
const TASKS_MAX: usize = 4 * SESSIONS_MAX;
/// A probe looks at the ARP table this often, for a second in all.
const PROBE_POLLS: u32 = 40;
/// The port of the discard service (RFC 863).
const DISCARD: u16 = 9;
const DATAGRAM_BYTES_MAX: usize = 2048;
/// Per direction.
const BUFFER_BYTES: usize = 64 * 1024;

#[derive(Deserialize)]
pub(super) struct NetbootQuery {
    /// The provisioning interface; by default the one with the node's address.
    interface: Option<String>,
    /// The web server's port.
    http: u16,
}

pub(super) async fn open(
    State(shared): State<ServerState>,
    Query(query): Query<NetbootQuery>,
    caller: Extension<Caller>,
    mut request: Request,
) -> Result<Response, ApiError> {
    let turn = shared.machine.netboot.turn.clone().try_acquire_owned().map_err(|_| {
        ApiError(
            ErrorCode::Conflict,
            "another network boot session (`quelea boot serve`) already uses this node".into(),
        )
    })?;
    let own = shared.core.read(|cluster: &Cluster| cluster.config.address).await?;
    let link = find_interface(query.interface.as_deref(), own)?;
    shared.machine.stop_peer_server();
    let sockets = bind(&link, query.http).await?;
    let answer = upgraded(&request, PROTOCOL);
    let upgrade = hyper::upgrade::on(&mut request);
    let operator = match caller.0 {
        Caller::Root => "root".to_owned(),
        Caller::Operator(peer) | Caller::Node(peer) => peer.name,
    };
    let interface = link.interface.clone();
    let event = Event::NetbootStarted { operator: operator.clone(), interface: interface.clone() };
    shared.core.command(Report { about: "machine", event }).await?;
    boxed::spawn(async move {
        if let Ok(upgraded) = upgrade.await {
            let state = shared.machine.netboot.clone();
            // An error only means that the operator has disconnected.
            let _ = tunnel(TokioIo::new(upgraded), &state, link, sockets).await;
            state.pending().clear();
        }
        let event = Event::NetbootStopped { operator, interface };
        let _ = shared.core.patient().command(Report { about: "machine", event }).await;
        drop(turn);
    });
    Ok(answer)
}

pub(super) async fn take(
    State(shared): State<ServerState>,
    Path(number): Path<u32>,
    mut request: Request,
) -> Result<Response, ApiError> {
    let gone = || {
        let text = format!("the booting machine's network boot connection {number} is closed");
        ApiError(ErrorCode::NotFound, text)
    };
    let mut guest = shared.machine.netboot.pending().remove(&number).ok_or_else(gone)?;
    let answer = upgraded(&request, PROTOCOL);
    let upgrade = hyper::upgrade::on(&mut request);
    boxed::spawn(async move {
        if let Ok(upgraded) = upgrade.await {
            let mut caller = TokioIo::new(upgraded);
            let (there, back) = (BUFFER_BYTES, BUFFER_BYTES);
            let _ = tokio::io::copy_bidirectional_with_sizes(&mut caller, &mut guest, there, back)
                .await;
        }
    });
    Ok(answer)
}

/// The interface with this name, or else the one with the address `own`.
fn find_interface(name: Option<&str>, own: std::net::IpAddr) -> Result<Hello, ApiError> {
    let all = nix::ifaddrs::getifaddrs().map_err(|e| {
        ApiError(ErrorCode::Conflict, format!("cannot list network interfaces: {e}"))
    })?;
    let mut seen = Vec::new();
    for item in all {
        let ip = |a: &Option<nix::sys::socket::SockaddrStorage>| {
            a.as_ref().and_then(|a| a.as_sockaddr_in()).map(|a| a.ip())
        };
        let (Some(address), Some(mask)) = (ip(&item.address), ip(&item.netmask)) else { continue };
        let matches = match name {
            Some(name) => item.interface_name == name,
            None => own == address,
        };
        if matches {
            let prefix = u8::try_from(u32::from(mask).count_ones()).unwrap_or(32);
            let uplink = setup::uplink::read();
            return Ok(Hello {
                interface: item.interface_name,
                address,
                prefix,
                probes: true,
                uplink,
            });
        }
        if !address.is_loopback() {
            seen.push(format!("{} ({address})", item.interface_name));
        }
    }
    let name = name.map_or_else(|| format!("with {own}"), str::to_owned);
    let seen = seen.join(", ");
    Err(ApiError(
        ErrorCode::Conflict,
        format!("this node has no IPv4 interface {name}; available: {seen}"),
    ))
}

struct Sockets {
    udp: Vec<Arc<UdpSocket>>,
    web: TcpListener,
}

async fn udp(link: &Hello, address: Ipv4Addr, port: u16) -> std::io::Result<UdpSocket> {
    let socket = UdpSocket::bind((address, port)).await?;
    socket.bind_device(Some(link.interface.as_bytes()))?;
    socket.set_broadcast(true)?;
    Ok(socket)
}

async fn bind(link: &Hello, http: u16) -> Result<Sockets, ApiError> {
    let failed = |what: &str, port: u16, e: &std::io::Error| {
        ApiError(
            ErrorCode::Conflict,
            format!("cannot listen on {what} port {port} of interface {}: {e}", link.interface),
        )
    };
    let mut sockets = Vec::new();
    for port in PORTS {
        // A DHCP client has no address yet and broadcasts.
        let address = if port == 67 { Ipv4Addr::UNSPECIFIED } else { link.address };
        let socket = udp(link, address, port).await.map_err(|e| failed("UDP", port, &e))?;
        sockets.push(Arc::new(socket));
    }
    let web = TcpListener::bind((link.address, http)).await;
    Ok(Sockets { udp: sockets, web: web.map_err(|e| failed("TCP", http, &e))? })
}

async fn tunnel(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    state: &Arc<NetbootSession>,
    link: Hello,
    sockets: Sockets,
) -> std::io::Result<()> {
    let (mut from, mut to) = tokio::io::split(stream);
    let (frames, mut queue) = mpsc::channel::<Frame>(QUEUE_MAX);
    // All tasks are aborted when this function returns.
    let mut tasks = JoinSet::new();
    Frame::Hello(link.clone()).write(&mut to).await?;
    for (number, socket) in (0u16..).zip(&sockets.udp) {
        tasks.spawn(listen(number, socket.clone(), link.interface.clone(), frames.clone()));
    }
    tasks.spawn(accept(sockets.web, state.clone(), link.interface.clone(), frames.clone()));
    let writer = tasks.spawn(async move {
        while let Some(frame) = queue.recv().await {
            if frame.write(&mut to).await.is_err() {
                break;
            }
        }
    });
    let mut sessions: BTreeMap<u16, (Arc<UdpSocket>, AbortHandle)> = BTreeMap::new();
    while !writer.is_finished() {
        let frame = tokio::time::timeout(IDLE_TIMEOUT, Frame::read(&mut from)).await;
        match frame.map_err(|_| std::io::ErrorKind::TimedOut)?? {
            Frame::Datagram(number, peer, bytes) => {
                let known = sockets.udp.get(usize::from(number));
                let socket = match known.or(sessions.get(&number).map(|(socket, _)| socket)) {
                    Some(socket) => socket.clone(),
                    None if number >= SESSION_FIRST && sessions.len() < SESSIONS_MAX => {
                        let socket = Arc::new(udp(&link, link.address, 0).await?);
                        socket.connect(SocketAddr::V4(peer.at)).await?;
                        let (device, frames) = (link.interface.clone(), frames.clone());
                        let task = tasks.spawn(listen(number, socket.clone(), device, frames));
                        sessions.insert(number, (socket.clone(), task));
                        socket
                    }
                    None => continue,
                };
                // An unreachable peer must not end the session.
                let _ = if number >= SESSION_FIRST {
                    socket.send(&bytes).await
                } else {
                    socket.send_to(&bytes, SocketAddr::V4(peer.at)).await
                };
            }
            Frame::Close(number) => {
                if let Some((_, task)) = sessions.remove(&number) {
                    task.abort();
                }
            }
            Frame::Probe(peer) if tasks.len() < TASKS_MAX => {
                tasks.spawn(probe(link.clone(), *peer.at.ip(), frames.clone()));
            }
            Frame::Ping | Frame::Probe(_) | Frame::Hello(_) | Frame::Connection(..) => {}
        }
        while tasks.try_join_next().is_some() {}
    }
    writer.abort();
    Ok(())
}

/// Reports the machine that uses an address, if any. An empty datagram makes the kernel ask by ARP.
async fn probe(link: Hello, address: Ipv4Addr, frames: mpsc::Sender<Frame>) {
    let at = SocketAddrV4::new(address, DISCARD);
    if let Ok(socket) = udp(&link, link.address, 0).await {
        let _ = socket.send_to(&[], at).await;
    }
    for _ in 0..PROBE_POLLS {
        if let mac @ Some(_) = neighbour(&link.interface, address) {
            let _ = frames.send(Frame::Probe(Peer { at, mac })).await;
            return;
        }
        tokio::time::sleep(Duration::from_secs(1) / PROBE_POLLS).await;
    }
}

async fn listen(number: u16, socket: Arc<UdpSocket>, device: String, frames: mpsc::Sender<Frame>) {
    let mut buffer = [0; DATAGRAM_BYTES_MAX];
    loop {
        match socket.recv_from(&mut buffer).await {
            Ok((length, SocketAddr::V4(at))) => {
                let peer = Peer { at, mac: neighbour(&device, *at.ip()) };
                let bytes = buffer.get(..length).unwrap_or_default().to_vec();
                // If the queue is full the datagram is lost, and its sender retries.
                let _ = frames.try_send(Frame::Datagram(number, peer, bytes));
            }
            Ok(_) => {}
            // An ICMP error for an earlier datagram.
            Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    }
}

async fn accept(
    web: TcpListener,
    state: Arc<NetbootSession>,
    device: String,
    frames: mpsc::Sender<Frame>,
) {
    let mut number = 0u32;
    loop {
        let Ok((stream, SocketAddr::V4(at))) = web.accept().await else {
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        };
        number = number.wrapping_add(1);
        {
            let mut pending = state.pending();
            while pending.len() >= PENDING_MAX {
                pending.pop_first();
            }
            pending.insert(number, stream);
        }
        let peer = Peer { at, mac: neighbour(&device, *at.ip()) };
        if frames.send(Frame::Connection(number, peer)).await.is_err() {
            return;
        }
    }
}

/// The hardware address of a neighbour, as the kernel's ARP table has it.
fn neighbour(device: &str, address: Ipv4Addr) -> Option<[u8; 6]> {
    in_arp(&std::fs::read_to_string("/proc/thread-self/net/arp").ok()?, device, address)
}

/// Columns: address, type, flags (0x2: complete), hardware address, mask, device.
fn in_arp(table: &str, device: &str, address: Ipv4Addr) -> Option<[u8; 6]> {
    let address = address.to_string();
    table.lines().skip(1).find_map(|line| {
        let mut fields = line.split_whitespace();
        let ours = fields.next()? == address;
        let flags = u32::from_str_radix(fields.nth(1)?.strip_prefix("0x")?, 16).ok()?;
        let mac = fields.next()?;
        if !ours || flags & 2 == 0 || fields.nth(1)? != device {
            return None;
        }
        let mut bytes = [0; 6];
        let mut parts = mac.split(':');
        for byte in &mut bytes {
            *byte = u8::from_str_radix(parts.next()?, 16).ok()?;
        }
        parts.next().is_none().then_some(bytes)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arp_knows_complete_neighbours_of_one_device() {
        let table = "IP address       HW type     Flags       HW address            Mask     Device\n\
            10.0.0.7         0x1         0x2         52:54:00:12:34:56     *        eth0\n\
            10.0.0.8         0x1         0x0         00:00:00:00:00:00     *        eth0\n\
            10.0.0.9         0x1         0x2         52:54:00:12:34:57     *        eth1\n";
        let of = |ip: &str| in_arp(table, "eth0", ip.parse().unwrap());
        assert_eq!(of("10.0.0.7"), Some([0x52, 0x54, 0, 0x12, 0x34, 0x56]));
        assert_eq!((of("10.0.0.8"), of("10.0.0.9"), of("10.0.0.1")), (None, None, None));
    }

    #[test]
    fn datagrams_and_connections_are_carried_until_the_operator_goes() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let link = find_interface(None, [127, 0, 0, 1].into()).unwrap();
            assert_eq!(link.interface, "lo");
            let local = || UdpSocket::bind((Ipv4Addr::LOCALHOST, 0));
            let socket = Arc::new(local().await.unwrap());
            let at = socket.local_addr().unwrap();
            let web = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
            let web_at = web.local_addr().unwrap();
            let (ours, theirs) = tokio::io::duplex(1 << 16);
            let state = Arc::new(NetbootSession::default());
            let sockets = Sockets { udp: vec![socket], web };
            let shared = state.clone();
            let task = tokio::spawn(async move { tunnel(theirs, &shared, link, sockets).await });
            let (mut from, mut to) = tokio::io::split(ours);
            assert!(matches!(Frame::read(&mut from).await.unwrap(), Frame::Hello(_)));

            let machine = local().await.unwrap();
            machine.send_to(b"discover", at).await.unwrap();
            let Frame::Datagram(0, peer, bytes) = Frame::read(&mut from).await.unwrap() else {
                panic!("no datagram")
            };
            assert_eq!((bytes.as_slice(), peer.mac), (&b"discover"[..], None));
            // From a port of its own, and back there.
            let data = Frame::Datagram(SESSION_FIRST, peer, b"block 1".to_vec());
            data.write(&mut to).await.unwrap();
            let mut buffer = [0; 64];
            let (n, session) = machine.recv_from(&mut buffer).await.unwrap();
            assert_eq!(&buffer[..n], b"block 1");
            assert_ne!(session, at);
            machine.send_to(b"ack 1", session).await.unwrap();
            let answer = Frame::read(&mut from).await.unwrap();
            assert_eq!(answer, Frame::Datagram(SESSION_FIRST, peer, b"ack 1".to_vec()));
            Frame::Close(SESSION_FIRST).write(&mut to).await.unwrap();

            let _guest = tokio::net::TcpStream::connect(web_at).await.unwrap();
            assert!(matches!(Frame::read(&mut from).await.unwrap(), Frame::Connection(1, _)));
            assert!(state.pending().contains_key(&1));

            drop((from, to));
            assert!(task.await.unwrap().is_err(), "its end is the operator's");
            assert!(UdpSocket::bind(at).await.is_ok(), "the ports are free again");
        });
    }
}
