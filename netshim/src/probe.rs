//! Sends test packets for `quelea flock doctor`, and records how far they get.
//!
//! No port is bound for that, so it works the same whether or not a program has the port.

mod capture;

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

pub use capture::{Capture, Packet, Point};
use mio::net::TcpStream;

/// The start of a test datagram.
const PAYLOAD: [u8; 4] = *b"qprb";
/// Its size, which any path allows. Some rules drop only large packets.
const PAYLOAD_BYTES: usize = 1_200;
/// The pause between two looks at the connections, in which the datagrams are repeated.
const PAUSE: Duration = Duration::from_millis(100);
/// How often a datagram is sent, because one may be lost.
const DATAGRAMS: u32 = 3;

/// What a client has noticed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// It identifies the packets in a [`Capture`]; 0 if none could be sent.
    pub source_port: u16,
    /// Whether a TCP connection was accepted or refused; `None` without either.
    pub is_accepted: Option<bool>,
}

enum Client {
    Tcp(TcpStream),
    Udp(UdpSocket, SocketAddr),
}

impl Client {
    fn open((tcp, to): (bool, SocketAddr)) -> Option<(u16, Self)> {
        if tcp {
            let stream = TcpStream::connect(to).ok()?;
            return Some((stream.local_addr().ok()?.port(), Self::Tcp(stream)));
        }
        let any: IpAddr =
            if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind((any, 0)).ok()?;
        Some((socket.local_addr().ok()?.port(), Self::Udp(socket, to)))
    }

    /// Returns `true` once there is nothing more to do.
    fn poll(&self, round: u32, outcome: &mut Outcome) -> bool {
        match self {
            Self::Udp(socket, to) => {
                // A firewall that drops the datagram makes this fail; the capture shows that.
                let _ = socket.send_to(&PAYLOAD.repeat(PAYLOAD_BYTES / PAYLOAD.len()), to);
                round >= DATAGRAMS
            }
            Self::Tcp(stream) => {
                let error = stream.take_error().ok().flatten().map(|error| error.kind());
                outcome.is_accepted = match error {
                    Some(ErrorKind::ConnectionRefused) => Some(false),
                    // The server has accepted it, and closed it at once.
                    Some(ErrorKind::ConnectionReset | ErrorKind::BrokenPipe) => Some(true),
                    _ => stream.peer_addr().is_ok().then_some(true),
                };
                error.is_some() || outcome.is_accepted.is_some()
            }
        }
    }
}

/// Connects by TCP (`true`) or sends datagrams to all targets at once, each with a socket of its
/// own, and waits up to `patience` for the answers.
#[must_use]
pub fn send(targets: &[(bool, SocketAddr)], patience: Duration) -> Vec<Outcome> {
    let open = |target: &(bool, SocketAddr)| {
        let (source_port, client) = Client::open(*target).unzip();
        (Outcome { source_port: source_port.unwrap_or(0), is_accepted: None }, client)
    };
    let mut clients = Vec::from_iter(targets.iter().map(open));
    let began = Instant::now();
    for round in 1.. {
        let is_last = round >= DATAGRAMS && began.elapsed() >= patience;
        for (outcome, client) in &mut clients {
            client.take_if(|client| client.poll(round, outcome));
        }
        std::thread::sleep(PAUSE);
        if is_last || clients.iter().all(|(_, client)| client.is_none()) {
            break;
        }
    }
    clients.into_iter().map(|(outcome, _)| outcome).collect()
}
