//! A gateway's links to other sites: a further worker of the overlay process, with a socket of its
//! own.
//!
//! It has the overlay's sessions, offloads and path MTU discovery. A socket pair joins it to the
//! node's own workers in place of a TUN.

use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::protocol::{Command, Slot};
use super::{Config, MTU_DEFAULT, Overlay, sockets};
use crate::Error;
use crate::keys::{Psk, PublicKey};
use crate::lock::lock;
use crate::pmtu::SAFE_BYTES;
use crate::wire::DATA_OVERHEAD;

/// The longest control message; it fits any path.
pub const MESSAGE_BYTES_MAX: usize = SAFE_BYTES - DATA_OVERHEAD;
/// Sites share no secret. As in WireGuard without a pre-shared key, the static keys authenticate
/// both ends, and a sender that does not know the receiver's public key gets no reply.
const PSK: [u8; 32] = *b"quelea links between sites, v1.0";

/// Called on the supervisor's thread with each control message and its sender. It must not block.
pub type OnMessage = Box<dyn Fn(PublicKey, Vec<u8>) + Send>;

/// A node of another site that may be a gateway.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkPeer {
    /// The local number of its site.
    pub site: u8,
    pub public_key: PublicKey,
    /// Where handshakes go. A session follows the source of the peer's packets.
    pub endpoint: SocketAddr,
    /// Whether it gets the packets for its site.
    pub is_next_hop: bool,
}

/// The running links. Dropping this ends them.
pub struct Links(Arc<Overlay>);

impl Links {
    /// Binds `config.bind` and attaches the links to the node's overlay, or takes over those of an
    /// earlier agent. Of `config`, the PSK, the prefixes, the MTU and the workers are not used.
    ///
    /// # Errors
    /// As [`Overlay::open`].
    pub fn spawn(
        config: Config,
        overlay: Arc<Overlay>,
        on_message: OnMessage,
    ) -> Result<Self, Error> {
        let (psk, prefix4, mtu) = (Psk::from_bytes(PSK), None, MTU_DEFAULT);
        let config = Config { psk, prefix4, mtu, workers: 1, ..config.relative_to_now() };
        config.own_prefixes()?;
        let earlier = lock(&overlay.shared.desired).held(Slot::Links).cloned();
        let fds = match earlier.filter(|fds| sockets::address(fds) == Some(config.bind)) {
            Some(fds) => fds,
            None => {
                overlay.release(&|slot| slot == Slot::Links);
                let failed = |errno| Error::Thread { op: "create a socket pair", errno };
                let (socket, pair) = (sockets::open(&config, false)?, sockets::pair());
                socket.into_iter().chain(pair.map_err(failed)?).collect()
            }
        };
        lock(&overlay.shared.news).on_message = Some(on_message);
        overlay.shared.change(|desired| desired.start_links(config, fds));
        Ok(Self(overlay))
    }

    /// Replaces the peers. Sessions with unchanged keys continue.
    pub fn set_peers(&self, peers: Vec<LinkPeer>) {
        self.0.shared.change(|desired| desired.set_link_peers(peers));
    }

    /// Sends a control message of at most [`MESSAGE_BYTES_MAX`], as unreliably as a datagram.
    pub fn send(&self, to: PublicKey, message: Vec<u8>) {
        self.0.shared.change(|desired| desired.push(Command::Message(to, message)));
    }
}

impl Drop for Links {
    fn drop(&mut self) {
        self.0.release(&|slot| slot == Slot::Links);
    }
}
