//! The netboot tunnel between an operator and a node on the provisioning network.
//!
//! A frame is `length (2 bytes, of what follows), kind (1), body`; numbers are big endian:
//!
//! | kind | from | body |
//! |---|---|---|
//! | 0 hello | node | JSON, [`Hello`]; the first frame |
//! | 1 datagram | both | socket (2), peer's IPv4 and port (6), its MAC or zeros (6), bytes |
//! | 2 connection | node | number to accept it by (4), IPv4 and port (6), MAC (6) |
//! | 3 close | operator | socket (2) |
//! | 4 ping | operator | nothing |
//! | 5 probe | both | IPv4 and any port (6), MAC (6) |
//!
//! An operator sends a probe, without a MAC, only if [`Hello::probes`] is set. The node returns it
//! with the MAC if a machine answers ARP for the address.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// The protocol's name in the `Upgrade` header.
pub const PROTOCOL: &str = "quelea-netboot/1";
pub const PATH: &str = crate::routes::Route::Netboot.pattern();
/// Ports that are always open, by the number of their socket.
pub const PORTS: [u16; 3] = [67, 4011, 69];
/// The operator numbers sockets from here on; each has its own port and one peer.
pub const SESSION_FIRST: u16 = 16;
/// The keepalive interval of an idle operator.
pub const PING_EVERY: Duration = Duration::from_secs(5);
/// The largest frame, without its length; a larger one ends the tunnel.
pub const FRAME_BYTES_MAX: usize = 4096;

/// The node's interface on the provisioning network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    pub interface: String,
    pub address: Ipv4Addr,
    pub prefix: u8,
    /// The node understands [`Frame::Probe`].
    #[serde(default)]
    pub probes: bool,
    #[serde(default)]
    pub uplink: Uplink,
}

/// The servers that a machine uses itself: the defaults of a DHCP server that runs on it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Uplink {
    /// The gateways of its default routes.
    pub gateways: Vec<Ipv4Addr>,
    pub dns: Vec<Ipv4Addr>,
    /// IPv4 addresses or host names.
    pub ntp: Vec<String>,
}

/// A peer on the provisioning network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    pub at: SocketAddrV4,
    /// Its hardware address as the node's ARP table has it.
    pub mac: Option<[u8; 6]>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    Hello(Hello),
    /// A datagram that was received or is to be sent.
    Datagram(u16, Peer, Vec<u8>),
    Connection(u32, Peer),
    /// Closes a connected socket.
    Close(u16),
    Ping,
    Probe(Peer),
}

impl Frame {
    #[must_use]
    pub fn bytes(&self) -> Vec<u8> {
        let mut out = vec![0, 0];
        let peer = |out: &mut Vec<u8>, peer: &Peer| {
            out.extend(peer.at.ip().octets());
            out.extend(peer.at.port().to_be_bytes());
            out.extend(peer.mac.unwrap_or_default());
        };
        match self {
            Self::Hello(hello) => {
                out.push(0);
                // Plain fields: serialising them cannot fail.
                out.extend(serde_json::to_vec(hello).unwrap_or_default());
            }
            Self::Datagram(socket, from, bytes) => {
                out.push(1);
                out.extend(socket.to_be_bytes());
                peer(&mut out, from);
                out.extend(bytes);
            }
            Self::Connection(number, from) => {
                out.push(2);
                out.extend(number.to_be_bytes());
                peer(&mut out, from);
            }
            Self::Close(socket) => {
                out.push(3);
                out.extend(socket.to_be_bytes());
            }
            Self::Ping => out.push(4),
            Self::Probe(of) => {
                out.push(5);
                peer(&mut out, of);
            }
        }
        let length = u16::try_from(out.len() - 2).unwrap_or(u16::MAX).to_be_bytes();
        out.splice(..2, length);
        out
    }

    /// Parses the bytes behind the length; `None` if they are malformed.
    #[must_use]
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let (kind, body) = bytes.split_first()?;
        let peer = |body: &[u8]| {
            let (at, mac) = body.split_first_chunk::<6>()?;
            let (mac, rest) = mac.split_first_chunk::<6>()?;
            let [a, b, c, d, p, q] = *at;
            let at = SocketAddrV4::new([a, b, c, d].into(), u16::from_be_bytes([p, q]));
            Some((Peer { at, mac: Some(*mac).filter(|mac| *mac != [0; 6]) }, rest.to_vec()))
        };
        match kind {
            0 => Some(Self::Hello(serde_json::from_slice(body).ok()?)),
            1 => {
                let (socket, body) = body.split_first_chunk::<2>()?;
                let (peer, bytes) = peer(body)?;
                Some(Self::Datagram(u16::from_be_bytes(*socket), peer, bytes))
            }
            2 => {
                let (number, body) = body.split_first_chunk::<4>()?;
                let (peer, rest) = peer(body)?;
                rest.is_empty().then_some(Self::Connection(u32::from_be_bytes(*number), peer))
            }
            3 => Some(Self::Close(u16::from_be_bytes(body.try_into().ok()?))),
            4 => body.is_empty().then_some(Self::Ping),
            5 => {
                let (peer, rest) = peer(body)?;
                rest.is_empty().then_some(Self::Probe(peer))
            }
            _ => None,
        }
    }

    /// Reads one frame. Not cancellation safe.
    ///
    /// # Errors
    /// The stream ended, or the frame is malformed.
    pub async fn read(from: &mut (impl AsyncRead + Unpin)) -> std::io::Result<Self> {
        let invalid = || {
            std::io::Error::new(
                std::io::ErrorKind::InvalidData,
                "protocol error: invalid frame on the network boot connection to the node",
            )
        };
        let length = usize::from(from.read_u16().await?);
        if length > FRAME_BYTES_MAX {
            return Err(invalid());
        }
        let mut bytes = vec![0; length];
        from.read_exact(&mut bytes).await?;
        Self::parse(&bytes).ok_or_else(invalid)
    }

    /// Writes the frame.
    ///
    /// # Errors
    /// The stream ended.
    pub async fn write(&self, to: &mut (impl AsyncWrite + Unpin)) -> std::io::Result<()> {
        to.write_all(&self.bytes()).await?;
        to.flush().await
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn peer(mac: Option<[u8; 6]>) -> Peer {
        Peer { at: "10.0.0.7:68".parse().unwrap(), mac }
    }

    #[test]
    fn frames_round_trip() {
        // As a node of an earlier release sends it.
        let old = r#"{"interface": "eth0", "address": "10.0.0.1", "prefix": 24}"#;
        let hello: Hello = serde_json::from_str(old).unwrap();
        assert!(!hello.probes);
        let mac = Some([0x52, 0x54, 0, 1, 2, 3]);
        for frame in [
            Frame::Hello(hello),
            Frame::Datagram(2, peer(mac), b"x".repeat(1500)),
            Frame::Datagram(99, peer(None), Vec::new()),
            Frame::Connection(7, peer(mac)),
            Frame::Close(16),
            Frame::Ping,
            Frame::Probe(peer(mac)),
        ] {
            let bytes = frame.bytes();
            let (length, rest) = bytes.split_first_chunk::<2>().unwrap();
            assert_eq!(usize::from(u16::from_be_bytes(*length)), rest.len());
            assert_eq!(Frame::parse(rest), Some(frame));
        }
        for bad in [&[][..], &[9], &[4, 1], &[3, 1], &[2, 0, 0, 0, 1], &[1, 0, 0], &[0, b'{']] {
            assert_eq!(Frame::parse(bad), None, "{bad:?}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_round_trip_or_are_refused(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            if let Some(frame) = Frame::parse(&bytes)
                && !matches!(frame, Frame::Hello(_))
            {
                prop_assert_eq!(&frame.bytes()[2..], &bytes[..]);
            }
        }
    }
}
