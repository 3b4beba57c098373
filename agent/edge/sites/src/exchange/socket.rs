//! chitchat's transport for one link. It also paces the rounds and measures their round trip.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Context as _;
use async_trait::async_trait;
use chitchat::transport::{Socket, Transport};
use chitchat::{ChitchatMessage, Deserializable as _, Serializable as _};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::fragments::{self, Reassembly};
use super::{ROUND, Response, member};

/// Messages that wait for chitchat; more are dropped.
const INBOX_MAX: usize = 16;
/// The round trip is the shortest of this many, which ignores queueing.
const SAMPLES_MAX: usize = 8;

#[derive(Default)]
struct Rounds {
    is_calling: bool,
    syn_sent: Option<Instant>,
    syn_received: Option<Instant>,
    syn_ack_sent: Option<Instant>,
    /// When the peer last answered a message of ours.
    completed: Option<Instant>,
    samples: VecDeque<Duration>,
}

fn lock(rounds: &Mutex<Rounds>) -> MutexGuard<'_, Rounds> {
    // Each field is valid by itself.
    rounds.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The exchange's end of the transport.
pub(super) struct Wire {
    inbox: mpsc::Sender<ChitchatMessage>,
    reassembly: Reassembly,
    rounds: Arc<Mutex<Rounds>>,
}

impl Wire {
    /// If both ends call, the one that `leads` starts the rounds.
    pub(super) fn new(
        node: &str,
        leads: bool,
        generation: u64,
        responses: mpsc::UnboundedSender<Response>,
    ) -> (Self, impl Transport + use<>) {
        let (inbox, messages) = mpsc::channel(INBOX_MAX);
        let rounds = Arc::<Mutex<Rounds>>::default();
        // Numbers start far from those of the previous generation, whose fragments may remain.
        let number = (generation as u32).wrapping_mul(0x9e37_79b9);
        let node = node.to_owned();
        let socket = LinkSocket {
            node,
            leads,
            number,
            messages,
            received: None,
            responses,
            rounds: rounds.clone(),
        };
        (Self { inbox, reassembly: Reassembly::default(), rounds }, Once(Mutex::new(Some(socket))))
    }

    pub(super) fn set_calling(&self, is_calling: bool) {
        lock(&self.rounds).is_calling = is_calling;
    }

    /// Whether chitchat has stopped.
    pub(super) fn is_closed(&self) -> bool {
        self.inbox.is_closed()
    }

    pub(super) fn receive(&mut self, datagram: &[u8]) {
        let Some(bytes) = self.reassembly.push(datagram) else { return };
        let Ok(message) = ChitchatMessage::deserialize(&mut bytes.as_slice()) else { return };
        let mut rounds = lock(&self.rounds);
        let asked = match message {
            ChitchatMessage::Syn { .. } => {
                rounds.syn_received = Some(Instant::now());
                None
            }
            ChitchatMessage::SynAck { .. } => rounds.syn_sent,
            ChitchatMessage::Ack { .. } => rounds.syn_ack_sent,
            ChitchatMessage::BadCluster => None,
        };
        if let Some(asked) = asked {
            rounds.completed = Some(Instant::now());
            rounds.samples.truncate(SAMPLES_MAX - 1);
            rounds.samples.push_front(asked.elapsed());
        }
        // The next round repeats what is dropped here.
        let _ = self.inbox.try_send(message);
    }

    /// `None` unless a round has completed within `timeout`.
    pub(super) fn rtt_ms(&self, timeout: Duration) -> Option<u32> {
        let rounds = lock(&self.rounds);
        rounds.completed.filter(|at| at.elapsed() < timeout)?;
        u32::try_from(rounds.samples.iter().min()?.as_millis()).ok()
    }
}

struct Once(Mutex<Option<LinkSocket>>);

#[async_trait]
impl Transport for Once {
    async fn open(&self, _: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let socket = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        Ok(Box::new(socket.context("the link to the other site is already open")?))
    }
}

struct LinkSocket {
    node: String,
    leads: bool,
    /// The number of the last message.
    number: u32,
    messages: mpsc::Receiver<ChitchatMessage>,
    /// Kept here because chitchat may cancel `recv`.
    received: Option<ChitchatMessage>,
    responses: mpsc::UnboundedSender<Response>,
    rounds: Arc<Mutex<Rounds>>,
}

impl LinkSocket {
    /// chitchat starts up to three rounds a tick from each end. One carries both directions.
    fn admits(&self, message: &ChitchatMessage) -> bool {
        let mut rounds = lock(&self.rounds);
        let within = |at: Option<Instant>, time| at.is_some_and(|at| at.elapsed() < time);
        match message {
            ChitchatMessage::Syn { .. } => {
                let follows = !self.leads && within(rounds.syn_received, ROUND * 3 / 2);
                if !rounds.is_calling || follows || within(rounds.syn_sent, ROUND / 2) {
                    return false;
                }
                rounds.syn_sent = Some(Instant::now());
            }
            ChitchatMessage::SynAck { .. } => rounds.syn_ack_sent = Some(Instant::now()),
            ChitchatMessage::Ack { .. } | ChitchatMessage::BadCluster => {}
        }
        true
    }
}

#[async_trait]
impl Socket for LinkSocket {
    async fn send(&mut self, _: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        if self.admits(&message) {
            self.number = self.number.wrapping_add(1);
            for datagram in fragments::split(self.number, &message.serialize_to_vec()) {
                self.responses.send(Response::Datagram(self.node.clone(), datagram))?;
            }
        }
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        if self.received.is_none() {
            self.received = self.messages.recv().await;
        }
        // chitchat picks at random between a message and a tick. This lets the tick go first.
        tokio::task::yield_now().await;
        Ok((
            member(!self.leads).1,
            self.received.take().context("the link to the other site was closed")?,
        ))
    }
}
