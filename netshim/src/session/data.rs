//! Traffic on an established session: data, keepalives, and packets queued during the handshake.

use std::net::SocketAddr;
use std::sync::Arc;

use super::transport::{Lane, Session};
use super::{
    DatagramContent, KEEPALIVE_US, NUDGE_US, Output, PeerId, REJECT_AFTER_US, SealError, Sessions,
    UNANSWERED_US, usable, wants_rekey,
};
use crate::counters::DropReason;
use crate::wire::{DATA_HEADER_LEN, DATA_OVERHEAD, DataHeader, META_LEN, Meta, Part, TAG_LEN};

impl DatagramContent {
    /// The content of a datagram that has been opened.
    ///
    /// # Errors
    /// Its kind is unknown.
    pub(crate) fn of(peer: PeerId, datagram: &[u8]) -> Result<Self, DropReason> {
        let inner = DATA_HEADER_LEN + META_LEN..datagram.len().saturating_sub(TAG_LEN);
        let meta = datagram.get(DATA_HEADER_LEN..).and_then(|m| m.first_chunk::<META_LEN>());
        let meta = meta.and_then(|m| Meta::parse(*m));
        if inner.is_empty() && meta.is_none_or(|meta| meta.part != Part::Answer) {
            return Ok(Self::Empty);
        }
        Ok(Self::Packet { peer, meta: meta.ok_or(DropReason::BadOffload)?, inner })
    }
}

impl Sessions {
    /// The session for packets to a peer. Its use must be [noted](Sessions::note_sent).
    pub(crate) fn current(&self, now_us: u64, id: PeerId) -> Option<Arc<Session>> {
        self.peer(id)?.current.clone().filter(|session| usable(session, now_us))
    }

    /// Seals `[header space | meta | inner | tag space]` in place for a peer. Without a session a
    /// handshake becomes due at once (by [`Sessions::next_deadline`]).
    ///
    /// # Errors
    /// See [`SealError`].
    pub(crate) fn seal(
        &mut self,
        now_us: u64,
        id: PeerId,
        datagram: &mut [u8],
    ) -> Result<(), SealError> {
        let len = datagram.len();
        self.peer(id).filter(|_| len >= DATA_OVERHEAD).ok_or(SealError::Impossible)?;
        let Some(session) = self.current(now_us, id) else {
            self.arm(id, now_us);
            return Err(SealError::NoSession);
        };
        session.seal((Lane::MAIN, 1), datagram, len).ok_or(SealError::Impossible)?;
        self.note_sent(now_us, id, len > DATA_OVERHEAD);
        Ok(())
    }

    /// Notes a packet to a peer. Workers report theirs late, so it may predate the last one heard.
    pub(crate) fn note_sent(&mut self, at_us: u64, id: PeerId, needs_answer: bool) {
        let Some(peer) = self.peer_mut(id) else { return };
        let is_old = peer.current.as_ref().is_some_and(|session| wants_rekey(session, at_us));
        peer.sent_us = peer.sent_us.max(at_us);
        peer.owed_since_us.take_if(|since_us| *since_us <= at_us);
        let first_unanswered =
            needs_answer && at_us >= peer.heard_us && peer.unanswered_since_us.is_none();
        if first_unanswered {
            peer.unanswered_since_us = Some(at_us);
        }
        if is_old && peer.attempt.is_none() {
            self.arm(id, at_us);
        } else if first_unanswered {
            self.arm(id, at_us + UNANSWERED_US);
        }
    }

    /// The session that a data packet names.
    ///
    /// # Errors
    /// The reason for dropping the packet.
    pub(crate) fn receiver(
        &mut self,
        now_us: u64,
        from: SocketAddr,
        header: DataHeader,
    ) -> Result<(PeerId, Arc<Session>), DropReason> {
        let Some(id) = self.indexes.peer(header.receiver) else {
            self.nudge(now_us, from);
            return Err(DropReason::UnknownSession);
        };
        let peer = self.peer(id).ok_or(DropReason::UnknownSession)?;
        let mut sessions = [&peer.current, &peer.next, &peer.previous].into_iter().flatten();
        let session = sessions.find(|session| session.local_index() == header.receiver);
        let session = session.ok_or(DropReason::UnknownSession)?;
        if now_us >= session.created_us + REJECT_AFTER_US {
            return Err(DropReason::Expired);
        }
        Ok((id, session.clone()))
    }

    /// Notes a packet that has been opened.
    pub(crate) fn note_opened(
        &mut self,
        now_us: u64,
        (id, from): (PeerId, SocketAddr),
        (header, len): (DataHeader, usize),
        out: &mut Vec<Output>,
    ) {
        let roaming = self.roaming;
        let Some(peer) = self.peer_mut(id) else { return };
        let promote = peer.next.as_ref().is_some_and(|it| it.local_index() == header.receiver);
        // Nobody listens at the ports of other lanes.
        if (roaming || peer.nat.follows_peer) && Lane::of(header.counter) == Lane::MAIN {
            peer.roamed = Some(from);
        }
        // An empty packet out of the blue is the keepalive of a peer behind NAT.
        let is_unexpected = peer.unanswered_since_us.is_none()
            && !promote
            && now_us.saturating_sub(peer.heard_us) >= UNANSWERED_US;
        self.note_heard(now_us, id, len > DATA_OVERHEAD || is_unexpected);
        if promote {
            self.promote(now_us, id, out);
        }
    }

    /// The counterpart of [`Sessions::note_sent`].
    pub(crate) fn note_heard(&mut self, at_us: u64, id: PeerId, needs_answer: bool) {
        let Some(peer) = self.peer_mut(id) else { return };
        peer.heard_us = peer.heard_us.max(at_us);
        peer.unanswered_since_us.take_if(|since_us| *since_us <= at_us);
        if needs_answer && at_us >= peer.sent_us && peer.owed_since_us.is_none() {
            peer.owed_since_us = Some(at_us);
            self.arm(id, at_us + KEEPALIVE_US);
        }
    }

    pub(super) fn on_data(
        &mut self,
        now_us: u64,
        from: SocketAddr,
        datagram: &mut [u8],
        out: &mut Vec<Output>,
    ) -> Result<DatagramContent, DropReason> {
        let header = DataHeader::parse(datagram).ok_or(DropReason::OuterMalformed)?;
        let (id, session) = self.receiver(now_us, from, header)?;
        session.open(header, datagram)?;
        self.note_opened(now_us, (id, from), (header, datagram.len()), out);
        DatagramContent::of(id, datagram)
    }

    /// Makes the responder's new session current, once the initiator has used it.
    pub(super) fn promote(&mut self, now_us: u64, id: PeerId, out: &mut Vec<Output>) {
        let Some(Some(peer)) = self.peers.get_mut(usize::from(id.0)) else { return };
        let former = std::mem::replace(&mut peer.current, peer.next.take());
        if let Some(older) = std::mem::replace(&mut peer.previous, former) {
            self.indexes.free(older.local_index());
        }
        // Our own concurrent handshake is no longer needed.
        if let Some(attempt) = peer.attempt.take() {
            self.indexes.free(attempt.index);
        }
        out.push(Output::Up(id));
        self.flush_pending(now_us, id, out);
    }

    /// Sends the queued packets and returns their number.
    pub(super) fn flush_pending(
        &mut self,
        now_us: u64,
        id: PeerId,
        out: &mut Vec<Output>,
    ) -> usize {
        let Some(peer) = self.peer_mut(id) else { return 0 };
        let pending = std::mem::take(&mut peer.pending);
        let count = pending.len();
        for plaintext in pending {
            self.send_sealed(now_us, id, &plaintext, out);
        }
        count
    }

    pub(super) fn send_keepalive(&mut self, now_us: u64, id: PeerId, out: &mut Vec<Output>) {
        self.send_sealed(now_us, id, &Meta::WHOLE.emit(), out);
    }

    pub(super) fn send_sealed(
        &mut self,
        now_us: u64,
        id: PeerId,
        plaintext: &[u8],
        out: &mut Vec<Output>,
    ) {
        let mut bytes = vec![0; DATA_HEADER_LEN];
        bytes.extend_from_slice(plaintext);
        bytes.extend_from_slice(&[0; TAG_LEN]);
        if self.seal(now_us, id, &mut bytes).is_ok()
            && let Some(to) = self.endpoint(id)
        {
            out.push(Output::Send { to, bytes });
        }
    }

    /// Starts a handshake with a peer that uses a session we do not have, because it has not
    /// noticed our restart. A spoofed address costs one initiation to a real peer.
    pub(super) fn nudge(&mut self, now_us: u64, from: SocketAddr) {
        // The packet may come from the port of a lane.
        let ports = SocketAddr::new(from.ip(), 0)..=SocketAddr::new(from.ip(), u16::MAX);
        let by_address = || self.by_endpoint.range(ports).next().map(|(_, id)| id);
        let Some(id) = self.by_endpoint.get(&from).or_else(by_address).copied() else { return };
        let Some(peer) = self.peer_mut(id) else { return };
        let lately = peer.last_nudge_us.is_some_and(|at| now_us.saturating_sub(at) < NUDGE_US);
        if peer.current.is_some() || peer.next.is_some() || peer.attempt.is_some() || lately {
            return;
        }
        peer.last_nudge_us = Some(now_us);
        peer.nudged = true;
        self.arm(id, now_us);
    }
}
