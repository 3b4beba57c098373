//! What the workers know of their peers.
//!
//! Handshakes, timers and path MTU discovery are rare, and happen under one lock. A worker copies
//! what it needs for a peer's packets, uses the copy for [`VIEW_US`], and then reports in one step
//! that it has sent and received.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, MutexGuard};

use compact::BTreeSet;

use super::lanes::{LaneCredits, LaneProbes};
use crate::counters::DropReason;
use crate::keys::PublicKey;
use crate::lock::LockTimer;
use crate::pmtu::Paths;
use crate::session::{DatagramContent, Lane, Output, PathSignal, PeerId, Session, Sessions};
use crate::wire::{DATA_OVERHEAD, DataHeader};

/// How long a worker goes on with a session or an endpoint that another one has replaced. It is
/// shorter than the time in which a packet must be answered.
const VIEW_US: u64 = 100_000;

/// The state that the workers share.
pub(crate) struct Peers {
    pub(crate) sessions: Sessions,
    pub(crate) paths: Paths,
    /// News about paths, until the agent takes it.
    pub(crate) signals: BTreeSet<(PublicKey, PathSignal)>,
    /// By peer.
    pub(crate) credits: Vec<Option<Arc<LaneCredits>>>,
    /// The worker that wakes for the next deadline.
    timekeeper: u8,
}

impl Peers {
    pub(crate) fn new(sessions: Sessions, mtu: u16) -> Self {
        let paths = Paths::new(usize::from(mtu) + DATA_OVERHEAD);
        Self { sessions, paths, signals: BTreeSet::new(), credits: Vec::new(), timekeeper: 0 }
    }

    fn next_deadline(&self) -> Option<u64> {
        self.sessions.next_deadline().into_iter().chain(self.paths.next_deadline()).min()
    }

    fn credits(&mut self, PeerId(id): PeerId) -> Option<Arc<LaneCredits>> {
        self.credits.resize(self.credits.len().max(usize::from(id) + 1), None);
        Some(self.credits.get_mut(usize::from(id))?.get_or_insert_default().clone())
    }
}

/// One worker's access to [`Peers`].
pub(super) struct PeerAccess {
    pub(super) shared: Arc<Mutex<Peers>>,
    worker: u8,
    due_us: Option<u64>,
    pub(super) timer: LockTimer,
}

impl PeerAccess {
    pub(super) fn lock(&mut self) -> PeersGuard<'_> {
        let Self { shared, worker, due_us, timer } = self;
        let peers = timer.lock(shared);
        PeersGuard { before_us: peers.next_deadline(), peers, worker: *worker, due_us, timer }
    }
}

/// A worker that makes the next deadline earlier takes it over, so none has to wake another.
pub(super) struct PeersGuard<'a> {
    peers: MutexGuard<'a, Peers>,
    before_us: Option<u64>,
    worker: u8,
    due_us: &'a mut Option<u64>,
    timer: &'a mut LockTimer,
}

impl Drop for PeersGuard<'_> {
    fn drop(&mut self) {
        let due_us = self.next_deadline();
        if due_us.is_some_and(|due_us| self.before_us.is_none_or(|before_us| due_us < before_us)) {
            self.timekeeper = self.worker;
        }
        *self.due_us = due_us.filter(|_| self.timekeeper == self.worker);
        self.timer.end();
    }
}

impl Deref for PeersGuard<'_> {
    type Target = Peers;

    fn deref(&self) -> &Peers {
        &self.peers
    }
}

impl DerefMut for PeersGuard<'_> {
    fn deref_mut(&mut self) -> &mut Peers {
        &mut self.peers
    }
}

/// A worker's copy of what concerns one peer.
#[derive(Default)]
pub(super) struct View {
    /// 0 if it is outdated.
    until_us: u64,
    is_listed: bool,
    pub(super) session: Option<(Arc<Session>, SocketAddr)>,
    pub(super) is_silent: bool,
    /// Its endpoint follows its packets, or the path has NAT.
    pub(super) is_translated: bool,
    pub(super) credits: Option<Arc<LaneCredits>>,
    pub(super) probes: LaneProbes,
    /// See [`Paths`].
    pub(super) narrow: Option<usize>,
    pub(super) takes_pieces: bool,
    room: Option<usize>,
    /// The latest packets that have not been reported, and which was the last.
    sent_us: Option<u64>,
    heard_us: Option<u64>,
    has_sent_last: bool,
}

impl View {
    pub(super) fn note_sent(&mut self, now_us: u64) {
        (self.sent_us, self.has_sent_last) = (Some(now_us), true);
    }

    fn report(&mut self, id: PeerId, sessions: &mut Sessions) {
        if let Some(at_us) = self.sent_us.take_if(|_| !self.has_sent_last) {
            sessions.note_sent(at_us, id, true);
        }
        if let Some(at_us) = self.heard_us.take() {
            sessions.note_heard(at_us, id, true);
        }
        if let Some(at_us) = self.sent_us.take() {
            sessions.note_sent(at_us, id, true);
        }
    }
}

pub(super) struct PeerViews {
    pub(super) shared: PeerAccess,
    /// By peer, the key that it has in this worker's routes. The shared list may be newer.
    keys: Arc<[Option<PublicKey>]>,
    views: Vec<View>,
    /// The views in use, each with when it is reported and released.
    in_use: VecDeque<(u64, PeerId)>,
    /// By the slot of a session's index, the peer that has last had it.
    by_slot: Vec<PeerId>,
}

impl PeerViews {
    pub(super) fn new(shared: Arc<Mutex<Peers>>, worker: u8) -> Self {
        let shared = PeerAccess { shared, worker, due_us: None, timer: LockTimer::default() };
        let (keys, views, in_use, by_slot) = Default::default();
        Self { shared, keys, views, in_use, by_slot }
    }

    /// Follows a new list of peers. The first worker also takes the deadlines that it has brought.
    pub(super) fn set_keys(&mut self, keys: Arc<[Option<PublicKey>]>) {
        for ((view, old), at) in self.views.iter_mut().zip(&*self.keys).zip(0..) {
            view.until_us = 0;
            if keys.get(at) != Some(old) {
                *view = View { is_listed: view.is_listed, ..View::default() };
            }
        }
        self.keys = keys;
        if self.shared.worker == 0 {
            self.shared.lock().timekeeper = 0;
        }
    }

    pub(super) fn key(&self, PeerId(id): PeerId) -> Option<PublicKey> {
        *self.keys.get(usize::from(id))?
    }

    /// Makes the next packet see what this worker has just changed.
    pub(super) fn invalidate(&mut self, PeerId(id): PeerId) {
        if let Some(view) = self.views.get_mut(usize::from(id)) {
            view.until_us = 0;
        }
    }

    #[inline]
    pub(super) fn get(&mut self, now_us: u64, id: PeerId) -> Option<&mut View> {
        if self.views.get(usize::from(id.0)).is_none_or(|view| now_us >= view.until_us) {
            self.refresh(now_us, id);
        }
        self.views.get_mut(usize::from(id.0))
    }

    fn refresh(&mut self, now_us: u64, id: PeerId) -> Option<()> {
        let (key, at) = (self.key(id)?, usize::from(id.0));
        self.views.resize_with(self.views.len().max(at + 1), View::default);
        let (view, mut peers) = (self.views.get_mut(at)?, self.shared.lock());
        (view.session, view.room) = (None, None);
        if peers.sessions.key(id) != Some(key) {
            return None;
        }
        view.report(id, &mut peers.sessions);
        view.credits = peers.credits(id);
        let Peers { sessions, paths, .. } = &*peers;
        view.session = sessions.current(now_us, id).zip(sessions.endpoint(id));
        (view.is_silent, view.is_translated) =
            (sessions.is_silent(now_us, id), sessions.is_translated(id));
        (view.narrow, view.takes_pieces) = (paths.narrow(id), paths.takes_pieces(id));
        // Another worker may complete the handshake.
        view.until_us = if view.session.is_some() { now_us + VIEW_US } else { 0 };
        if !std::mem::replace(&mut view.is_listed, true) {
            self.in_use.push_back((now_us + VIEW_US, id));
        }
        Some(())
    }

    /// As [`Paths::room`].
    pub(super) fn room(&mut self, now_us: u64, id: PeerId) -> Option<usize> {
        self.get(now_us, id)?;
        let room = &mut self.views.get_mut(usize::from(id.0))?.room;
        Some(*room.get_or_insert_with(|| self.shared.lock().paths.room(now_us, id)))
    }

    /// Opens a data packet in place.
    ///
    /// # Errors
    /// The reason for dropping it.
    pub(super) fn open(
        &mut self,
        now_us: u64,
        from: SocketAddr,
        datagram: &mut [u8],
        out: &mut Vec<Output>,
    ) -> Result<DatagramContent, DropReason> {
        let header = DataHeader::parse(datagram).ok_or(DropReason::OuterMalformed)?;
        let slot = usize::from(header.receiver as u16);
        if datagram.len() > DATA_OVERHEAD
            && let Some(id) = self.by_slot.get(slot).copied()
            && let Some(view) = self.get(now_us, id)
            && let Some((session, endpoint)) = &view.session
            && session.local_index() == header.receiver
            && (!view.is_translated || *endpoint == from || Lane::of(header.counter) != Lane::MAIN)
        {
            session.open(header, datagram)?;
            (view.heard_us, view.has_sent_last) = (Some(now_us), false);
            return DatagramContent::of(id, datagram);
        }
        let (id, session) = self.shared.lock().sessions.receiver(now_us, from, header)?;
        session.open(header, datagram)?;
        let key = self.key(id);
        let sessions = &mut self.shared.lock().sessions;
        if key.is_none() || sessions.key(id) != key {
            return Err(DropReason::UnknownSession);
        }
        if let Some(view) = self.views.get_mut(usize::from(id.0)) {
            view.report(id, sessions);
            view.until_us = 0;
        }
        sessions.note_opened(now_us, (id, from), (header, datagram.len()), out);
        self.by_slot.resize(self.by_slot.len().max(slot + 1), id);
        self.by_slot.get_mut(slot).into_iter().for_each(|known| *known = id);
        DatagramContent::of(id, datagram)
    }

    /// When [`PeerViews::release`] is due, or the shared state's timers.
    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.in_use.front().map(|(at_us, _)| *at_us).into_iter().chain(self.shared.due_us).min()
    }

    pub(super) fn is_shared_due(&self, now_us: u64) -> bool {
        self.shared.due_us.is_some_and(|at_us| at_us <= now_us)
    }

    /// Reports the packets of views that are old enough, and lets go of their keys.
    pub(super) fn release(&mut self, now_us: u64) {
        while let Some((_, id)) = self.in_use.pop_front_if(|(at_us, _)| *at_us <= now_us) {
            let key = self.key(id);
            let Some(view) = self.views.get_mut(usize::from(id.0)) else { continue };
            (view.is_listed, view.until_us, view.session) = (false, 0, None);
            let sessions = &mut self.shared.lock().sessions;
            if sessions.key(id) == key {
                view.report(id, sessions);
            }
        }
    }
}
