//! Compares the two copies of a volume on a schedule, and says what is damaged. It has a thread of
//! its own, because it waits for both disks.
//!
//! DRBD's own verification also reads what was never written, detaches a copy at a bad sector, and
//! needs a setting without which an earlier release could not connect.

use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fs, thread};

use client::{Endpoint, routes};
use drbd::{Digests, PIECE_BYTES, Stack};
use sched::volume::replicated::CHOOSE_A_COPY;
use serde::{Deserialize, Serialize};

use super::{Host, STACK_BYTES, file};
use crate::calls::Core;
use crate::node::Cluster;
use crate::node::command::ReportComparison;

const INTERVAL_MS: u64 = 30 * 24 * 3_600_000;
const IDLE_PAUSE: Duration = Duration::from_secs(10);
/// Between two parts of 16 MiB.
const BUSY_PAUSE: Duration = Duration::from_millis(400);
/// A difference counts if it is unchanged after each of these. No write is under way for so long.
const CONFIRMATIONS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(45)];
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// The position is stored at this interval, so that a restart loses little.
const CHECKPOINT_BYTES: u64 = 1 << 30;

/// The copy to compare with. Only one of the two has that job.
#[derive(Clone)]
pub(super) struct Peer {
    /// Differs once a copy has been replaced.
    pub(super) pair: u64,
    pub(super) node: String,
    pub(super) endpoint: Endpoint,
}

#[derive(Default)]
pub(super) struct Exchange {
    pub(super) peer: Option<Peer>,
    pub(super) damage: Option<String>,
}

/// The thread ends when this is dropped.
pub(super) struct Verifier {
    shared: Arc<Mutex<Exchange>>,
    _guard: SyncSender<()>,
}

/// The content of the file `verified`.
#[derive(Default, Serialize, Deserialize)]
struct Progress {
    pair: u64,
    ended_ms: u64,
    /// That was the end of a pass, and not the creation of a copy.
    #[serde(default)]
    is_compared: bool,
    /// The position of a pass that is under way.
    at: u64,
    finding: Option<String>,
}

struct Thread {
    set: u64,
    stack: Stack,
    path: PathBuf,
    node: String,
    core: Core,
    runtime: tokio::runtime::Handle,
    end: Receiver<()>,
}

fn lock(shared: &Mutex<Exchange>) -> MutexGuard<'_, Exchange> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Verifier {
    pub(super) fn start(host: &Host, set: u64, stack: Stack) -> Self {
        let ((guard, end), shared) = (mpsc::sync_channel(0), Arc::default());
        let (node, core, runtime) = (host.node.clone(), host.core.clone(), host.runtime.clone());
        let (path, own) = (file::dir(&host.state, set).join("verified"), Arc::clone(&shared));
        let run = move || Thread { set, stack, path, node, core, runtime, end }.run(&own);
        let thread = thread::Builder::new().name("replica-verify".into()).stack_size(STACK_BYTES);
        if let Err(error) = thread.spawn(run) {
            tracing::warn!(%error, "cannot compare the copies of a replicated volume");
        }
        Self { shared, _guard: guard }
    }

    pub(super) fn shared(&self) -> MutexGuard<'_, Exchange> {
        lock(&self.shared)
    }
}

/// The pieces that differ or cannot be read: each with its index, and both digests.
fn suspects([own, other]: &[Digests; 2]) -> Vec<(u64, [Option<u64>; 2])> {
    let pairs = own.pieces.iter().copied().zip(other.pieces.iter().copied()).map(<[_; 2]>::from);
    (0..).zip(pairs).filter(|(_, [own, other])| own != other || own.is_none()).collect()
}

impl Thread {
    fn sleep(&self, time: Duration) -> Option<()> {
        (self.end.recv_timeout(time) == Err(RecvTimeoutError::Timeout)).then_some(())
    }

    fn run(mut self, shared: &Mutex<Exchange>) {
        let stored = fs::read(&self.path).unwrap_or_default();
        let mut progress: Progress = serde_json::from_slice(&stored).unwrap_or_default();
        let (mut pause, mut reported_ms) = (IDLE_PAUSE, 0);
        while self.sleep(pause).is_some() {
            let peer = lock(shared).peer.clone();
            let advanced = peer.as_ref().and_then(|peer| self.advance(peer, &mut progress));
            pause = advanced.map_or(IDLE_PAUSE, |()| BUSY_PAUSE);
            // A repair would spread the damage of one copy to the other, so that comes first.
            let damage = peer.and(progress.finding.clone()).or_else(|| self.own_damage());
            lock(shared).damage = damage;
            let (set, at_ms) = (self.set, if progress.is_compared { progress.ended_ms } else { 0 });
            if at_ms != reported_ms
                && self.runtime.block_on(self.core.command(ReportComparison { set, at_ms })).is_ok()
            {
                reported_ms = at_ms;
            }
        }
    }

    fn own_damage(&self) -> Option<String> {
        let what = match self.stack.lost_bytes() >> 10 {
            0 => {
                self.stack.has_file_system_errors().then(|| "its file system has errors".into())?
            }
            kib => format!("{kib} KiB of its only current copy were unreadable and are lost"),
        };
        Some(format!("{what}; run `quelea volume repair NAME`"))
    }

    fn store(&self, progress: &Progress) {
        // Without the file, the schedule begins anew after a restart.
        let _ = abi::file::replace(&self.path, &serde_json::to_vec(progress).unwrap_or_default());
    }

    fn interval_ms(&self, peer: &Peer) -> Option<u64> {
        let nodes = [self.node.clone(), peer.node.clone()];
        let read = move |cluster: &Cluster| {
            nodes.iter().filter_map(|it| cluster.sched.record_of(it)?.verify_every_ms()).min()
        };
        self.runtime.block_on(self.core.read(read)).ok().map(|it| it.unwrap_or(INTERVAL_MS))
    }

    fn read(&mut self, peer: &Peer, at: u64) -> Option<[Digests; 2]> {
        let path = routes::replica_digests(self.set, at);
        let request =
            async { tokio::time::timeout(REQUEST_TIMEOUT, peer.endpoint.get(&path)).await };
        let other = self.runtime.block_on(request).ok()?.ok()?;
        Some([self.stack.digests(at).ok()?, other])
    }

    /// Compares one part; `None` if that is not due or not possible. A finding ends the pass.
    fn advance(&mut self, peer: &Peer, progress: &mut Progress) -> Option<()> {
        let ended = |finding| Progress {
            pair: peer.pair,
            ended_ms: identity::wall_ms(),
            finding,
            ..Progress::default()
        };
        if progress.pair != peer.pair {
            *progress = ended(None);
            self.store(progress);
        }
        let at = progress.at;
        if at == 0 && progress.ended_ms.abs_diff(identity::wall_ms()) < self.interval_ms(peer)? {
            return None;
        }
        let both = self.read(peer, at)?;
        let mut left = suspects(&both);
        for pause in CONFIRMATIONS {
            if !left.is_empty() {
                let again = suspects(&self.sleep(pause).and_then(|()| self.read(peer, at))?);
                left.retain(|it| again.contains(it));
            }
        }
        let finding = left.first().map(|(index, digests)| {
            let (what, good) = match digests {
                [None, Some(_)] => (format!("{} has a bad sector", self.node), &*peer.node),
                [Some(_), None] => (format!("{} has a bad sector", peer.node), &*self.node),
                _ => ("its copies differ".into(), "NODE"),
            };
            let mib = (at + index * PIECE_BYTES) >> 20;
            format!("{what} at {mib} MiB; {CHOOSE_A_COPY} `quelea volume restore NAME --from {good} --force`")
        });
        match both.iter().filter_map(|it| it.next).filter(|next| *next > at).min() {
            Some(next) if finding.is_none() => progress.at = next,
            _ => {
                tracing::info!(set = self.set, ?finding, "compared the copies of a volume");
                *progress = Progress { is_compared: true, ..ended(finding) };
            }
        }
        if progress.at == 0 || progress.at / CHECKPOINT_BYTES != at / CHECKPOINT_BYTES {
            self.store(progress);
        }
        Some(())
    }
}
