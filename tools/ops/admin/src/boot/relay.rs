//! `quelea boot serve --on NODE`: runs the server here and relays its sockets through a node.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context as _, Result, bail};
use client::netboot::{Frame, PATH, PING_EVERY, PORTS, PROTOCOL, Peer, SESSION_FIRST, Uplink};
use client::{Endpoint, empty};
use compact::BTreeMap;
use hyper_util::rt::TokioIo;
use netboot::serve::Interface;
use netboot::serve::TFTP_SESSIONS_MAX;
use netboot::serve::ports::{
    Connection, Datagram, Neighbours, Opener, Port, Ports, RelayNeighbours, RelaySocket, Reports,
    Web,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;

/// The queue length for one port's datagrams, and for connections. Further datagrams are dropped.
const QUEUE_MAX: usize = 256;
/// The queue to the node. Excess datagrams are dropped; each session reserves a slot for `Close`.
const FRAMES_MAX: usize = QUEUE_MAX + 2 * TFTP_SESSIONS_MAX;

/// The receive queue of each socket.
type Inboxes = Arc<Mutex<BTreeMap<u16, mpsc::Sender<Datagram>>>>;

fn register(inboxes: &Inboxes, socket: u16) -> mpsc::Receiver<Datagram> {
    let (sender, inbox) = mpsc::channel(QUEUE_MAX);
    inboxes.lock().unwrap_or_else(PoisonError::into_inner).insert(socket, sender);
    inbox
}

/// Opens the ports of a node. Dropping the result closes them.
///
/// # Errors
/// The node is out of reach, or refuses: a port is taken, or another operator is there.
pub(super) async fn open(
    endpoint: Endpoint,
    interface: Option<&str>,
    http_port: u16,
) -> Result<(Interface, Uplink, Ports)> {
    let mut path = format!("{PATH}?http={http_port}");
    if let Some(name) = interface {
        // Other characters would change the query string.
        if !name.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-@:".contains(&b)) {
            bail!("{name:?} is not a valid interface name");
        }
        path += &format!("&interface={name}");
    }
    let response = endpoint.upgrade(&path, empty(), PROTOCOL).await?;
    let stream =
        TokioIo::new(hyper::upgrade::on(response).await.context("the node closed the connection")?);
    let (mut from, to) = tokio::io::split(stream);
    let first = Frame::read(&mut from).await.context("the node closed the connection")?;
    let Frame::Hello(hello) = first else {
        bail!(
            "the node that relays network boot traffic uses an unknown version of the relay \
            protocol: use a `quelea` of the same version as that node"
        )
    };
    let (frames, queue) = mpsc::channel(FRAMES_MAX);
    let inboxes = Inboxes::default();
    let mut ports = (0u16..).zip(PORTS).map(|(socket, _)| {
        let inbox = register(&inboxes, socket);
        Port::Relay(relay_socket(socket, inbox, &frames, None))
    });
    let (Some(dhcp), Some(late), Some(files)) = (ports.next(), ports.next(), ports.next()) else {
        bail!("internal error: the network boot relay has fewer than three ports")
    };
    drop(ports);
    let (accepted, connections) = mpsc::channel(QUEUE_MAX);
    tokio::spawn(write(to, queue));
    let reports = Reports::default();
    tokio::spawn(read(from, Arc::clone(&inboxes), endpoint, accepted, reports.clone()));
    let probe = hello.probes.then(|| prober(frames.clone()));
    let place = Interface { name: hello.interface, address: hello.address, prefix: hello.prefix };
    let opener = Opener::Relay(opener(inboxes, frames));
    let (web, neighbours) =
        (Web::Relay(connections), Neighbours::Relay(RelayNeighbours { reports, probe }));
    Ok((place, hello.uplink, Ports { dhcp, late, files, web, opener, neighbours }))
}

fn prober(frames: mpsc::Sender<Frame>) -> Box<dyn Fn(Ipv4Addr)> {
    Box::new(move |address| {
        if frames.capacity() > TFTP_SESSIONS_MAX {
            let peer = Peer { at: SocketAddrV4::new(address, 0), mac: None };
            let _ = frames.try_send(Frame::Probe(peer));
        }
    })
}

fn relay_socket(
    socket: u16,
    inbox: mpsc::Receiver<Datagram>,
    frames: &mpsc::Sender<Frame>,
    close: Option<Box<dyn FnOnce()>>,
) -> RelaySocket {
    let frames = frames.clone();
    let send = Box::new(move |at, bytes: &[u8]| {
        // Leave room for new sessions. If the writer has ended, the reader reports it.
        if frames.capacity() > TFTP_SESSIONS_MAX {
            let _ =
                frames.try_send(Frame::Datagram(socket, Peer { at, mac: None }, bytes.to_vec()));
        }
    });
    RelaySocket { inbox, send, close }
}

/// Opens numbered session sockets; the server limits how many exist.
fn opener(
    inboxes: Inboxes,
    frames: mpsc::Sender<Frame>,
) -> Box<dyn Fn(SocketAddrV4) -> RelaySocket> {
    let next = std::cell::Cell::new(SESSION_FIRST);
    Box::new(move |_| {
        let socket = next.get();
        next.set(socket.checked_add(1).unwrap_or(SESSION_FIRST));
        let inbox = register(&inboxes, socket);
        // Reserve a queue slot for `Close` now.
        let Ok(end) = frames.clone().try_reserve_owned() else {
            // The node has stopped reading: return a socket that is already closed.
            inboxes.lock().unwrap_or_else(PoisonError::into_inner).remove(&socket);
            return relay_socket(socket, inbox, &frames, None);
        };
        let inboxes = Arc::clone(&inboxes);
        let close = Box::new(move || {
            inboxes.lock().unwrap_or_else(PoisonError::into_inner).remove(&socket);
            end.send(Frame::Close(socket));
        });
        relay_socket(socket, inbox, &frames, Some(close))
    })
}

async fn write(mut to: impl AsyncWrite + Unpin, mut queue: mpsc::Receiver<Frame>) {
    loop {
        let frame = match tokio::time::timeout(PING_EVERY, queue.recv()).await {
            Ok(Some(frame)) => frame,
            Ok(None) => return,
            Err(_) => Frame::Ping,
        };
        if frame.write(&mut to).await.is_err() {
            return;
        }
    }
}

/// Dispatches frames until the node disconnects, then closes all receive queues.
async fn read(
    mut from: impl AsyncRead + Unpin,
    inboxes: Inboxes,
    endpoint: Endpoint,
    accepted: mpsc::Sender<Connection>,
    reports: Reports,
) {
    while let Ok(frame) = Frame::read(&mut from).await {
        match frame {
            Frame::Datagram(socket, peer, bytes) => {
                let inboxes = inboxes.lock().unwrap_or_else(PoisonError::into_inner);
                if let Some(inbox) = inboxes.get(&socket) {
                    let mac = peer.mac.map(netboot::serve::Mac);
                    let _ = inbox.try_send(Datagram { from: peer.at, mac, bytes });
                }
            }
            Frame::Connection(number, peer) => {
                tokio::spawn(fetch(endpoint.clone(), number, peer, accepted.clone()));
            }
            Frame::Probe(peer) => reports.learn(*peer.at.ip(), peer.mac.map(netboot::serve::Mac)),
            Frame::Hello(_) | Frame::Close(_) | Frame::Ping => {}
        }
    }
    inboxes.lock().unwrap_or_else(PoisonError::into_inner).clear();
}

/// Takes over a connection from the node. On failure the node closes it and the client retries.
async fn fetch(endpoint: Endpoint, number: u32, peer: Peer, accepted: mpsc::Sender<Connection>) {
    let path = format!("{PATH}/{number}");
    let Ok(response) = endpoint.upgrade(&path, empty(), PROTOCOL).await else { return };
    let Ok(upgraded) = hyper::upgrade::on(response).await else { return };
    let stream = Box::new(TokioIo::new(upgraded));
    let mac = peer.mac.map(netboot::serve::Mac);
    let _ = accepted.send(Connection { stream, from: peer.at, mac }).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANY: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 69);

    /// The node reads nothing. A session beyond the limit starts out closed.
    #[test]
    fn the_send_queue_is_bounded_and_never_drops_a_close() {
        let (frames, mut queue) = mpsc::channel(FRAMES_MAX);
        let inboxes = Inboxes::default();
        let open = opener(Arc::clone(&inboxes), frames);
        let first = open(ANY);
        for _ in 0..2 * FRAMES_MAX {
            (first.send)(ANY, b"lost");
        }
        assert_eq!(queue.len(), FRAMES_MAX - 1 - TFTP_SESSIONS_MAX, "one place is the first's end");
        let open_now = || inboxes.lock().unwrap().len();
        let sessions: Vec<RelaySocket> = (0..TFTP_SESSIONS_MAX).map(|_| open(ANY)).collect();
        assert_eq!(open_now(), 1 + TFTP_SESSIONS_MAX);
        let mut refused = open(ANY);
        assert_eq!(open_now(), 1 + TFTP_SESSIONS_MAX);
        assert!(refused.inbox.blocking_recv().is_none());
        drop((first, sessions));
        assert_eq!((open_now(), queue.len()), (0, FRAMES_MAX));
        let mut ends = 0;
        while let Ok(frame) = queue.try_recv() {
            ends += usize::from(matches!(frame, Frame::Close(_)));
        }
        assert_eq!(ends, 1 + TFTP_SESSIONS_MAX);
    }
}
