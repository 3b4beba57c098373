//! The threads that move, copy and resize volumes. A move copies the files while the pods run, and
//! the remainder after they have stopped.
//!
//! The sending node drives the move; the receiver writes what it gets and confirms that it is on
//! disk. The ownership protocol is in [`storage::volumes::mark`].

mod copy;
mod group;

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::{Endpoint, escape, routes};
use http_body_util::BodyExt as _;
use hyper::Method;
use hyper::body::Bytes;
use imagefs::Store;
use rustls::ClientConfig;
use sched::volume::VolumeRecord;
use setup::host;
use storage::disk::{self, QuotaMode};
use storage::volumes::mark::{self, Mark, Places, Real, State};
use storage::volumes::slots::{Action, Order, SlotError};
use storage::volumes::source::Sink;
use storage::volumes::{self, Owner};
use tokio::sync::mpsc;
use volume_steps::node::moves::{move_group, notify};

pub(crate) use self::copy::tempfile;
use crate::boxed;
use crate::calls::Core;
use crate::node::command::{EndMove, EndResize, MoveRejected, OldCopiesFound};
use crate::node::{Cluster, TransferError};

/// Concurrent moves.
pub const MOVERS: usize = 2;
/// Chunks queued between the reading thread and the network.
const PIECES_MAX: usize = 8;
/// The interval at which the receiver's liveness is checked.
const LIVENESS_INTERVAL: Duration = Duration::from_secs(1);
/// A receiver that stalls while it writes the files counts as dead for some seconds. It gets less
/// time while the pods are stopped.
const DEAD_CHECKS: u32 = 10;
const DEAD_CHECKS_STOPPED: u32 = 3;

/// A function of [`routes`] that builds the path of one step of a transfer.
type Step = fn(String, String, u32) -> String;

fn path(owner: &Owner, step: Step, epoch: u64) -> String {
    let path = step(escape(&owner.namespace), escape(&owner.app), owner.slot);
    format!("{path}?epoch={epoch}")
}

#[derive(Clone)]
pub(crate) struct Mover {
    /// A handle that waits for room in the queue.
    pub(crate) core: Core,
    pub(crate) tls: Arc<ClientConfig>,
    /// The node's state directory.
    pub(crate) state: PathBuf,
    pub(crate) store: Arc<Store>,
    pub(crate) opener: Arc<client::opener::Opener>,
    pub(crate) purger: Arc<std::sync::Mutex<volumes::Purger>>,
}

/// A copy's command is left out, because it may hold a password.
fn log(Order { owner, what }: &Order) {
    let (verb, object) = match what {
        Action::Move { to } => ("moving to ", to.as_str()),
        Action::RepeatHandover { to, .. } => ("repeating the handover to ", to.as_str()),
        Action::Copy(copy) => ("copying to ", copy.to.as_str()),
        Action::Supersede { reason } => ("setting the files aside: ", *reason),
        Action::Discard => ("deleting what a move has left", ""),
        Action::Resize { .. } => ("applying its size", ""),
        Action::Sweep | Action::Measure => return,
    };
    tracing::debug!("volumes: {owner}: {verb}{object}");
}

impl Mover {
    pub(crate) fn run(&self, order: Order) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let failed = |error: &io::Error| tracing::error!(%error, "cannot start a volume transfer");
        let Ok(runtime) = runtime.inspect_err(failed) else { return };
        log(&order);
        let Order { owner, what } = order;
        match what {
            Action::Move { to } => {
                let result = runtime.block_on(move_group(self, &owner, &to));
                let _ = runtime.block_on(self.core.command(EndMove { owner, result }));
            }
            Action::RepeatHandover { to, epoch } => {
                match runtime.block_on(notify(self, &owner, &to, epoch)) {
                    Ok(true) => {}
                    Ok(false) => {
                        let _ = runtime.block_on(self.core.command(MoveRejected { owner, to }));
                    }
                    Err(error) => {
                        tracing::warn!(
                            %owner, to, %error,
                            "the target node has not yet confirmed that it has the moved volumes"
                        );
                    }
                }
            }
            Action::Copy(copy) => runtime.block_on(self.copy(owner, copy)),
            Action::Resize { bytes, retain_ms } => {
                let record = VolumeRecord { size_bytes: bytes, retain_ms, ..Default::default() };
                let quotas = quota_mode(&self.store, &self.state, &owner);
                let result = volumes::resize(&self.state, &owner, &record.volume(&owner), &quotas);
                let _ = runtime.block_on(self.core.command(EndResize { owner, result }));
            }
            Action::Supersede { reason } => {
                let state = State::Superseded { reason: reason.to_owned() };
                let places = Places::of(&self.state, &owner);
                if let Err(error) = mark::set_aside(&Real, &places, state, host::wall_ms()) {
                    tracing::warn!(%owner, %error, "cannot archive an outdated copy of a volume");
                }
            }
            Action::Sweep => {
                let purged = self
                    .purger
                    .lock()
                    .map(|mut it| it.run(&self.state, std::time::Instant::now()))
                    .ok();
                if let Some(Err(error)) = purged {
                    tracing::warn!(%error, "cannot purge deleted volumes from the disk");
                }
                let mut kept = volumes::list_retained(&self.state);
                kept.retain(|data| matches!(data.mark.state, State::MovedOn { .. }));
                if !kept.is_empty() {
                    let owners = kept.into_iter().map(|data| data.owner).collect();
                    let _ = runtime.block_on(self.core.command(OldCopiesFound { owners }));
                }
            }
            Action::Measure => runtime.block_on(crate::retained::measure(&self.core)),
            Action::Discard => {
                let gone = mark::discard_old(&Real, &Places::of(&self.state, &owner));
                if let Err(error) = gone.and_then(|()| volumes::sweep(&self.state)) {
                    tracing::warn!(%owner, %error, "cannot delete the old copy of moved volumes");
                }
            }
        }
    }

    fn endpoint(&self, node: &str, addr: SocketAddr) -> Endpoint {
        Endpoint::Https { addr, node: node.to_owned(), tls: self.tls.clone() }
    }

    /// Sends the pass that `read` produces on a thread that may block.
    async fn pass<T: Send + 'static>(
        &self,
        owner: &Owner,
        (receiver, to, epoch): (&Endpoint, &str, u64),
        still: bool,
        read: impl FnOnce(&mut Sink<'_>) -> io::Result<T> + Send + 'static,
    ) -> Result<T, TransferError> {
        let (give, pieces) = mpsc::channel::<io::Result<Bytes>>(PIECES_MAX);
        let unreadable = |error| TransferError::Read { owner: owner.clone(), error };
        let read = boxed::spawn_blocking(move || {
            // The receiver must not mistake an aborted stream for a complete one.
            let abort = |error: &io::Error| drop(give.blocking_send(Err(error.kind().into())));
            read(&mut sink_of(&give)).inspect_err(abort)
        });
        let step = if still { routes::send_last_files } else { routes::send_files };
        let path = path(owner, step, epoch);
        let sent =
            receiver.json::<()>(Method::PUT, &path, crate::body::ChannelBody(pieces).boxed());
        let answer = tokio::select! {
            answer = sent => answer.map_err(TransferError::Target),
            () = self.until_dead(to, if still { DEAD_CHECKS_STOPPED } else { DEAD_CHECKS }) => Err(TransferError::TargetDead { node: to.to_owned() }),
        };
        match (read.await?, answer) {
            (Ok(done), Ok(())) => Ok(done),
            // The receiver has only seen the stream break off.
            (Err(error), _) if error.kind() != io::ErrorKind::BrokenPipe => Err(unreadable(error)),
            // The receiver's error says more than the broken pipe that it causes.
            (_, Err(error)) => Err(error),
            (Err(error), Ok(())) => Err(unreadable(error)),
        }
    }

    /// Returns when so many checks in a row have found a node dead.
    async fn until_dead(&self, node: &str, checks: u32) {
        let mut failed = 0;
        while failed < checks {
            tokio::time::sleep(LIVENESS_INTERVAL).await;
            let name = node.to_owned();
            let is_live = self.core.read(move |cluster: &Cluster| cluster.is_live(&name)).await;
            failed = if is_live.unwrap_or(false) { 0 } else { failed + 1 };
        }
    }
}

/// Probes how the disk of an owner limits volumes. Probes share a directory, so they take turns.
pub(crate) fn quota_mode(store: &Store, state: &Path, owner: &Owner) -> QuotaMode {
    static PROBE: Mutex<()> = Mutex::new(());
    let _turn = PROBE.lock();
    storage::pools::quota_mode(
        state,
        owner,
        &disk::bounding(&store.upper_dir("x").with_file_name("")),
    )
}

/// Writes to a body, from a thread that may block.
pub(crate) fn sink_of(
    body: &mpsc::Sender<io::Result<Bytes>>,
) -> impl FnMut(Vec<u8>) -> io::Result<()> {
    |piece| {
        let closed = "the node receiving the volumes closed the connection";
        body.blocking_send(Ok(piece.into()))
            .map_err(|_| io::Error::new(io::ErrorKind::BrokenPipe, closed))
    }
}

fn read_mark(owner: &Owner, home: &Path) -> Result<Mark, TransferError> {
    let mark = mark::read(&Real, home).map_err(at(home))?;
    mark.ok_or_else(|| TransferError::Node(SlotError::Gone { owner: owner.clone() }.into()))
}

/// Adds the path to an IO error.
fn at(path: &Path) -> impl FnOnce(io::Error) -> TransferError + use<> {
    let path = path.to_owned();
    |error| TransferError::Io { path, error }
}

fn stopping<E>(_: E) -> TransferError {
    TransferError::AgentStopping
}

#[cfg(test)]
mod tests;
