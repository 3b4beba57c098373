//! Passes the sessions to the next process at an upgrade, so that no packet is lost to a handshake.
//!
//! The format is in `docs/formats.md`. A process that cannot read it makes new sessions.

use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::handshake::Mac;
use super::transport::SessionRecord;
use super::{Session, Sessions};
use crate::keys::PublicKey;

/// A build increments this if it changes the records, or how a nonce is made.
const VERSION: u8 = 1;

#[derive(Serialize, Deserialize)]
struct PeerRecord {
    key: PublicKey,
    roamed: Option<SocketAddr>,
    /// The current, the previous and the next session.
    sessions: [Option<SessionRecord>; 3],
}

impl Sessions {
    /// Gives up all sessions. No worker may still seal with them.
    pub(crate) fn hand_over(&mut self) -> Vec<u8> {
        let mut records = Vec::new();
        for peer in self.peers.iter_mut().flatten() {
            let sessions = [peer.current.take(), peer.previous.take(), peer.next.take()];
            let sessions = sessions.map(|session| Some(session?.save()));
            records.push(PeerRecord { key: peer.key, roamed: peer.roamed, sessions });
        }
        postcard::to_vec(&(VERSION, self.my_macs.fingerprint(), records)).unwrap_or_default()
    }

    /// Continues the sessions with peers that are listed, before any packet has been handled. The
    /// same bytes must never be used again, because nonces would repeat.
    pub(crate) fn take_over(&mut self, now_us: u64, bytes: &[u8]) {
        let Ok((VERSION, fingerprint, records)) =
            postcard::from_bytes::<(u8, Mac, Vec<PeerRecord>)>(bytes)
        else {
            return;
        };
        if fingerprint != self.my_macs.fingerprint() {
            return;
        }
        for PeerRecord { key, roamed, sessions } in records {
            let Some(id) = self.by_key.get(&key).copied() else { continue };
            let Some(Some(peer)) = self.peers.get_mut(usize::from(id.0)) else { continue };
            [peer.current, peer.previous, peer.next] = sessions.map(|record| {
                let session = Session::restore(record?)?;
                self.indexes.restore(session.local_index(), id).then(|| Arc::new(session))
            });
            peer.roamed = roamed.filter(|_| self.roaming || peer.nat.follows_peer);
            self.arm_next(now_us, id);
        }
    }
}
