//! The server's sockets: local ones, or those of a node that relays for it.

use super::{
    core::TRACKED_MAX,
    dhcp::Mac,
    net::{self, Interface},
};
use crate::Result;
use compact::BTreeMap;
use std::{
    io,
    net::{Ipv4Addr, SocketAddr, SocketAddrV4},
    sync::{Arc, Mutex, PoisonError},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, UdpSocket},
    sync::mpsc,
};

/// A local or relayed byte stream.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + std::marker::Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + std::marker::Send> Stream for T {}

/// An accepted TCP connection.
pub struct Connection {
    pub stream: Box<dyn Stream>,
    pub from: SocketAddrV4,
    /// The hardware address behind it, where it is a neighbour.
    pub mac: Option<Mac>,
}

/// A received datagram.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Datagram {
    pub from: SocketAddrV4,
    /// The hardware address behind it, where it is a neighbour.
    pub mac: Option<Mac>,
    pub bytes: Vec<u8>,
}

/// Sends a datagram through the relay.
pub type Send = Box<dyn Fn(SocketAddrV4, &[u8])>;

/// A UDP socket on the relay. Dropping it closes the socket.
pub struct RelaySocket {
    /// Received datagrams; closed when the relay ends.
    pub inbox: mpsc::Receiver<Datagram>,
    pub send: Send,
    /// Closes the socket on the relay.
    pub close: Option<Box<dyn FnOnce()>>,
}

impl Drop for RelaySocket {
    fn drop(&mut self) {
        if let Some(close) = self.close.take() {
            close();
        }
    }
}

pub enum Port {
    Local(UdpSocket),
    Relay(RelaySocket),
}

impl Port {
    /// The next datagram; one that is longer than the buffer is cut.
    ///
    /// # Errors
    /// As `recvfrom(2)`; [`io::ErrorKind::BrokenPipe`] when the relay is gone.
    pub(super) async fn receive(
        &mut self,
        buffer: &mut [u8],
        known: &Neighbours,
    ) -> io::Result<(usize, SocketAddr)> {
        match self {
            Self::Local(socket) => socket.recv_from(buffer).await,
            Self::Relay(relay) => {
                let datagram = relay.inbox.recv().await.ok_or(io::ErrorKind::BrokenPipe)?;
                known.learn(*datagram.from.ip(), datagram.mac);
                let len = datagram.bytes.len().min(buffer.len());
                buffer[..len].copy_from_slice(&datagram.bytes[..len]);
                Ok((len, datagram.from.into()))
            }
        }
    }

    /// Sends a datagram.
    ///
    /// # Errors
    /// As `sendto(2)`; a relay reports no errors.
    pub(super) async fn send(&self, bytes: &[u8], to: SocketAddrV4) -> io::Result<()> {
        match self {
            Self::Local(socket) => socket.send_to(bytes, to).await.map(drop),
            Self::Relay(relay) => {
                (relay.send)(to, bytes);
                Ok(())
            }
        }
    }
}

/// The web server's port.
pub enum Web {
    Local(TcpListener),
    /// Connections that the relay accepted.
    Relay(mpsc::Receiver<Connection>),
}

impl Web {
    /// The next connection; `None` for a client that does not use IPv4.
    ///
    /// # Errors
    /// As `accept(2)`; [`io::ErrorKind::InvalidInput`] when the relay is gone.
    pub(super) async fn accept(&mut self, known: &Neighbours) -> io::Result<Option<Connection>> {
        match self {
            Self::Local(listener) => {
                let (stream, from) = listener.accept().await?;
                let SocketAddr::V4(from) = from else { return Ok(None) };
                Ok(Some(Connection { stream: Box::new(stream), from, mac: None }))
            }
            Self::Relay(connections) => {
                let connection = connections.recv().await.ok_or(io::ErrorKind::InvalidInput)?;
                known.learn(*connection.from.ip(), connection.mac);
                Ok(Some(connection))
            }
        }
    }
}

/// Opens a socket for each TFTP transfer.
pub enum Opener {
    Local { interface: String, address: Ipv4Addr },
    Relay(Box<dyn Fn(SocketAddrV4) -> RelaySocket>),
}

impl Opener {
    /// Opens a socket connected to one peer.
    ///
    /// # Errors
    /// [`crate::Error::Port`].
    pub(super) async fn open(&self, peer: SocketAddrV4) -> Result<Port> {
        match self {
            Self::Local { interface, address } => {
                let socket = net::udp(interface, *address, 0)?;
                let connected = socket.connect(peer).await;
                connected.map_err(|source| net::taken("udp", peer.port(), source))?;
                Ok(Port::Local(socket))
            }
            Self::Relay(open) => Ok(Port::Relay(open(peer))),
        }
    }
}

/// Maps IP addresses to MACs on the provisioning network.
pub enum Neighbours {
    /// This machine's ARP table, for this interface.
    Local(String),
    Relay(RelayNeighbours),
}

/// The neighbours of a relay, as it last reported them.
#[derive(Default)]
pub struct RelayNeighbours {
    pub reports: Reports,
    /// Asks the relay for a report on an address; `None` if it is too old for that.
    pub probe: Option<Box<dyn Fn(Ipv4Addr)>>,
}

/// Hardware addresses by IP address. Clones share them.
#[derive(Clone, Default)]
pub struct Reports(Arc<Mutex<BTreeMap<Ipv4Addr, Mac>>>);

impl Reports {
    pub fn learn(&self, address: Ipv4Addr, mac: Option<Mac>) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if known.len() >= TRACKED_MAX {
            known.clear();
        }
        match mac {
            Some(mac) => known.insert(address, mac),
            None => known.remove(&address),
        };
    }

    fn find(&self, address: Ipv4Addr) -> Option<Mac> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(&address).copied()
    }
}

impl Neighbours {
    fn learn(&self, address: Ipv4Addr, mac: Option<Mac>) {
        if let Self::Relay(relay) = self {
            relay.reports.learn(address, mac);
        }
    }

    pub(super) fn find(&self, address: Ipv4Addr) -> Option<Mac> {
        match self {
            Self::Local(interface) => net::neighbour(interface, address),
            Self::Relay(relay) => relay.reports.find(address),
        }
    }

    /// Starts to resolve an address, so that [`Neighbours::find`] soon knows its user. Returns
    /// whether that is possible.
    pub(super) fn probe(&self, address: Ipv4Addr) -> bool {
        match self {
            Self::Local(interface) => net::solicit(interface, address).is_ok(),
            Self::Relay(RelayNeighbours { reports, probe: Some(probe) }) => {
                reports.learn(address, None);
                probe(address);
                true
            }
            Self::Relay(_) => false,
        }
    }
}

/// All of a server's ports.
pub struct Ports {
    /// UDP 67.
    pub dhcp: Port,
    /// UDP 4011.
    pub late: Port,
    /// UDP 69.
    pub files: Port,
    pub web: Web,
    pub opener: Opener,
    pub neighbours: Neighbours,
}

impl Ports {
    /// Binds the local sockets on one interface.
    ///
    /// # Errors
    /// [`crate::Error::Port`], which names the port's owner.
    pub fn local(interface: &Interface, http_port: u16) -> Result<Self> {
        let (name, address) = (&interface.name, interface.address);
        Ok(Self {
            dhcp: Port::Local(net::udp(name, Ipv4Addr::UNSPECIFIED, 67)?),
            late: Port::Local(net::udp(name, address, 4011)?),
            files: Port::Local(net::udp(name, address, 69)?),
            web: Web::Local(net::tcp(address, http_port)?),
            opener: Opener::Local { interface: name.clone(), address },
            neighbours: Neighbours::Local(name.clone()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_report_of_a_neighbour_wins() {
        let known = Neighbours::Relay(RelayNeighbours::default());
        let (ip, mac) = ([10, 0, 0, 7].into(), "52:54:00:12:34:56".parse().unwrap());
        known.learn(ip, Some(mac));
        assert_eq!(known.find(ip), Some(mac));
        known.learn(ip, None);
        assert_eq!(known.find(ip), None, "whoever has the address now is not that machine");
    }
}
