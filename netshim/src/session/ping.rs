//! Probes of a peer's port. They need no session, so that a node can probe a thousand peers in turn
//! without a handshake and an MTU search for each.
//!
//! ```text
//!   kind, version, 0, 0 | the sender's key | the prober's time | the MACs of a handshake message
//! ```

use serde::{Deserialize, Serialize};

use super::handshake::Mac;
use super::{DatagramContent, Output, Sessions};
use crate::counters::DropReason;
use crate::keys::PublicKey;
use crate::wire::{Kind, VERSION};

/// A later answer may be a replay.
const ANSWER_US: u64 = 10_000_000;

/// What the overlay has learned about the path to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PathSignal {
    /// A handshake had to be repeated.
    Stalled,
    /// A ping of the peer has arrived.
    Probed,
    /// The peer has answered a ping.
    Answered,
}

impl Sessions {
    pub(crate) fn ping(&self, now_us: u64, peer: &PublicKey, out: &mut Vec<Output>) {
        out.extend(self.ping_message(Kind::Ping, peer, now_us));
    }

    /// An answer also goes where the pods' packets do.
    fn ping_message(&self, kind: Kind, to: &PublicKey, time_us: u64) -> Option<Output> {
        let peer = self.peer(*self.by_key.get(to)?)?;
        let (head, macs) = ([kind.code(), VERSION, 0, 0], [Mac::default(); 2]);
        let mut bytes =
            [&head[..], &self.my_key.0, &time_us.to_le_bytes(), macs.as_flattened()].concat();
        peer.macs.sign(&mut bytes, None);
        Some(Output::Send { to: peer.roamed.unwrap_or(peer.endpoint), bytes })
    }

    pub(super) fn on_ping(
        &self,
        now_us: u64,
        kind: Kind,
        message: &[u8],
        out: &mut Vec<Output>,
    ) -> Result<DatagramContent, DropReason> {
        self.my_macs.verify(message).ok_or(DropReason::BadHandshake)?;
        let fields = message.get(4..).and_then(|body| {
            let (key, rest) = body.split_first_chunk()?;
            Some((PublicKey(*key), u64::from_le_bytes(*rest.first_chunk()?)))
        });
        let known = fields.filter(|(key, _)| self.by_key.contains_key(key));
        let (key, time_us) = known.ok_or(DropReason::BadHandshake)?;
        if kind == Kind::Ping {
            out.extend(self.ping_message(Kind::Pong, &key, time_us));
            out.push(Output::Path(key, PathSignal::Probed));
        } else if now_us.checked_sub(time_us).is_some_and(|age_us| age_us < ANSWER_US) {
            out.push(Output::Path(key, PathSignal::Answered));
        }
        Ok(DatagramContent::Empty)
    }
}
