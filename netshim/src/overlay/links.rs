//! A gateway's links to other sites: a second data thread with a socket of its own.
//!
//! It has the overlay's sessions, offloads and path MTU discovery. A socket pair joins it to the
//! node's own data thread in place of a TUN.

use std::net::SocketAddr;
use std::os::unix::net::UnixDatagram;

use super::{Command, Config, Overlay, SOCKET_BUFFER_BYTES};
use crate::keys::{Psk, PublicKey};
use crate::pmtu::SAFE_BYTES;
use crate::wire::DATA_OVERHEAD;
use crate::{Error, sys};

/// The longest control message; it fits any path.
pub const MESSAGE_BYTES_MAX: usize = SAFE_BYTES - DATA_OVERHEAD;
/// Sites share no secret. As in WireGuard without a pre-shared key, the static keys authenticate
/// both ends, and a sender that does not know the receiver's public key gets no reply.
const PSK: [u8; 32] = *b"quelea links between sites, v1.0";

/// Called on the links' thread with each control message and its sender. It must not block.
pub type OnMessage = Box<dyn Fn(PublicKey, Vec<u8>) + Send>;

/// A node of another site that may be a gateway.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkPeer {
    /// The local number of its site.
    pub site: u8,
    pub public_key: PublicKey,
    /// Where handshakes go. A session follows the source of the peer's packets.
    pub endpoint: SocketAddr,
    /// Whether it gets the packets for its site.
    pub is_next_hop: bool,
}

/// The running links. Dropping this ends their thread.
pub struct Links(Overlay);

impl Links {
    /// Binds `config.bind` and attaches the links to the node's overlay. `config.psk` and the
    /// prefixes are not used.
    ///
    /// # Errors
    /// As [`Overlay::spawn`].
    pub fn spawn(config: Config, overlay: &Overlay, on_message: OnMessage) -> Result<Self, Error> {
        let range4 = config.range4;
        let links = Overlay::spawn(Config { psk: Psk::from_bytes(PSK), prefix4: None, ..config })?;
        let failed = |errno| Error::Thread { op: "create a socket pair", errno };
        let (near, far) = UnixDatagram::pair().map_err(failed)?;
        for end in [&near, &far] {
            end.set_nonblocking(true).map_err(failed)?;
            // A smaller buffer only drops packets sooner.
            let _ =
                sys::set_option(end, libc::SOL_SOCKET, libc::SO_SNDBUFFORCE, SOCKET_BUFFER_BYTES);
        }
        links.send(Command::Border { range4, on_message })?;
        links.send(Command::Host { tun: far.into(), offload: true })?;
        overlay.send(Command::Gateway(near.into()))?;
        Ok(Self(links))
    }

    /// Replaces the peers. Sessions with unchanged keys continue.
    ///
    /// # Errors
    /// [`Error::Stopped`], [`Error::Full`].
    pub fn set_peers(&self, peers: Vec<LinkPeer>) -> Result<(), Error> {
        self.0.send(Command::LinkPeers(peers))
    }

    /// Sends a control message of at most [`MESSAGE_BYTES_MAX`], as unreliably as a datagram.
    pub fn send(&self, to: PublicKey, message: Vec<u8>) {
        // A full queue loses the message, as the network may.
        let _ = self.0.send(Command::Message(to, message));
    }
}
