//! The threads that move volumes. Files are copied while the pod runs, and the remainder after it
//! has stopped.
//!
//! The sending node drives the move; the receiver writes what it gets and confirms that it is on
//! disk. The ownership protocol is in [`storage::volumes::mark`].

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use client::{Endpoint, empty, escape, routes};
use containers::beneath;
use events::Event;
use http_body_util::BodyExt as _;
use hyper::Method;
use hyper::body::{Bytes, Frame};
use pods::grants;
use rustls::ClientConfig;
use sched::spec::units::show_size;
use setup::host;
use storage::volumes::mark::{self, Mark, Real, State};
use storage::volumes::retention::{CopySource, LastCopy};
use storage::volumes::send::{PassSummary, Sender};
use storage::volumes::slots::{Action, Copy, Order, SlotError};
use storage::volumes::{self, Owner, Snapshot};
use tokio::sync::mpsc;

use crate::calls::Core;
use crate::node::command::{
    BeginMove, EndCopy, EndMove, HandOver, MoveProgress, MoveRejected, OldCopiesFound,
    RunBeforeCopy, StopForMove,
};
use crate::node::{
    Cluster, CopyTarget, ExecEvent, ExecSession, LocalPods, MoveTarget, TransferError, Volumes,
};

/// Concurrent moves.
pub const MOVERS: usize = 2;
/// The most passes over the files while the pod runs.
const LIVE_PASSES_MAX: u32 = 5;
/// After a pass shorter than this, the pod is stopped for the last one.
const SHORT_PASS: Duration = Duration::from_secs(2);
/// Chunks queued between the reading thread and the network.
const PIECES_MAX: usize = 8;
/// The interval at which the receiver's liveness is checked.
const LIVENESS_INTERVAL: Duration = Duration::from_secs(1);
/// How long the hand-over is retried here; after that the node repeats it periodically.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(20);
/// How much of a failed hook's output is reported.
const LINE_BYTES: usize = 512;
const NOTIFY_INTERVAL: Duration = Duration::from_millis(200);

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
    pub(crate) state: std::path::PathBuf,
}

impl Mover {
    pub(crate) fn run(&self, order: Order) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let failed = |error: &io::Error| tracing::error!(%error, "cannot start a volume transfer");
        let Ok(runtime) = runtime.inspect_err(failed) else { return };
        let Order { owner, what } = order;
        match what {
            Action::Move { to } => {
                let result = runtime.block_on(self.move_to(&owner, to));
                let _ = runtime.block_on(self.core.command(EndMove { owner, result }));
            }
            Action::RepeatHandover { to, epoch } => {
                match runtime.block_on(self.notify_owner(&owner, &to, epoch)) {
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
            Action::Copy(copy) => {
                let result = runtime.block_on(self.copy(&owner, &copy));
                let volume = copy.volume.unwrap_or_default();
                let result = result.and_then(|event| {
                    let copied =
                        LastCopy { at_ms: host::wall_ms(), to: copy.to, ..LastCopy::default() };
                    let places = owner.places(&self.state);
                    mark::copied(&Real, &places, &volume, copied.clone())
                        .map_err(TransferError::Mark)?;
                    Ok((copied, event))
                });
                let ended = EndCopy { owner, volume, result };
                let _ = runtime.block_on(self.core.command(ended));
            }
            Action::Supersede { reason } => {
                let state = State::Superseded { reason: reason.to_owned() };
                let places = owner.places(&self.state);
                if let Err(error) = mark::set_aside(&Real, &places, state, host::wall_ms()) {
                    tracing::warn!(%owner, %error, "cannot archive an outdated copy of a volume");
                }
            }
            Action::Sweep => {
                if let Err(error) = volumes::purge_deleted(&self.state, host::wall_ms()) {
                    tracing::warn!(%error, "cannot purge deleted volumes from the disk");
                }
                let mut kept = volumes::list_retained(&self.state);
                kept.retain(|data| matches!(data.mark.state, State::MovedOn { .. }));
                if !kept.is_empty() {
                    let owners = kept.into_iter().map(|data| data.owner).collect();
                    let _ = runtime.block_on(self.core.command(OldCopiesFound { owners }));
                }
            }
            Action::Discard => {
                let gone = mark::discard_old(&Real, &owner.places(&self.state));
                if let Err(error) = gone.and_then(|()| volumes::sweep(&self.state)) {
                    tracing::warn!(%owner, %error, "cannot delete the old copy of moved volumes");
                }
            }
        }
    }

    /// Moves a slot's volumes, and returns the event.
    async fn move_to(&self, owner: &Owner, to: String) -> Result<Event, TransferError> {
        let begun = self.core.command(BeginMove { owner: owner.clone(), to }).await;
        let MoveTarget { to, api, epoch, places } = begun.map_err(stopping)??;
        let receiver = self.endpoint(&to, api);
        let home = places.home();
        let dir = home.clone();
        let usage = tokio::task::spawn_blocking(move || volumes::disk_usage(&dir)).await;
        let bytes = usage?.bytes;
        let begin = format!("{}&bytes={bytes}", path(owner, routes::expect_files, epoch));
        let history = read_mark(owner, &home)?.history;
        receiver.post::<()>(&begin, &history).await?;
        let (mut sender, mut copied) = (Sender::default(), 0);
        for turn in 1..=LIVE_PASSES_MAX {
            let began = Instant::now();
            let progress = match turn {
                1 => format!("copying {} to {to} while the pod runs", show_size(bytes)),
                _ => format!("copying changed files to {to} (pass {turn})"),
            };
            self.report(owner, progress).await;
            let (after, passed) =
                self.pass(owner, home.clone(), (&receiver, &to, epoch), sender, false).await?;
            sender = after;
            copied += passed.bytes;
            failpoint::hit("files-copied");
            if began.elapsed() < SHORT_PASS {
                break;
            }
        }
        self.report(owner, format!("stopping the pod to move it to {to}")).await;
        let ended = self.core.command(StopForMove { owner: owner.clone() }).await;
        ended.map_err(stopping)?.await.map_err(|_| TransferError::Cancelled)?;
        let still = Instant::now();
        failpoint::hit("files-still");
        let (_, passed) =
            self.pass(owner, home.clone(), (&receiver, &to, epoch), sender, true).await?;
        copied += passed.bytes;
        failpoint::hit("files-arrived");
        let handed = mark::hand_over(&Real, &places, &to, epoch, host::wall_ms());
        handed.map_err(at(&home))?;
        failpoint::hit("files-handed");
        let handed = HandOver { owner: owner.clone(), to: to.clone(), epoch };
        self.core.command(handed).await.map_err(stopping)?;
        // From here on the receiver owns the volumes, whether it has been notified or not.
        let notified = self.notify_owner(owner, &to, epoch).await;
        let handover_error = match notified {
            Ok(true) => None,
            Ok(false) => Some(format!("node {to} reports that it lacks the moved volumes")),
            Err(error) => Some(error.to_string()),
        };
        let (pod, downtime_ms) = (owner.to_string(), millis(still.elapsed()));
        Ok(Event::VolumeMoved { pod, to, bytes: copied, downtime_ms, handover_error })
    }

    /// Copies volumes that are not being written, or else a snapshot. Returns the event.
    async fn copy(&self, owner: &Owner, copy: &Copy) -> Result<Event, TransferError> {
        let to = copy.to.as_str();
        if let Some(volume) = copy.volume.as_ref().filter(|_| !copy.run.is_empty()) {
            self.run_before(owner, volume, &copy.run).await?;
        }
        let (who, whom) = (owner.clone(), to.to_owned());
        let begun = self
            .core
            .read(move |volumes: &Volumes, cluster: &Cluster, pods: &LocalPods| {
                volumes.begin_copy(&who, &whom, cluster, pods)
            })
            .await;
        let CopyTarget { api, epoch, runs, cgroup } = begun.map_err(stopping)??;
        let home = owner.places(&self.state).home();
        let history = read_mark(owner, &home)?.history;
        let volume = Some(copy.volume.clone().unwrap_or_default());
        let taken = CopySource { volume, by_hand: copy.by_hand, bytes: None };
        let snapshot = if runs && !copy.whole && copy.run.is_empty() {
            Some(snapshot(&self.state, owner, cgroup).await?)
        } else {
            None
        };
        let dir = snapshot.as_ref().map_or(home, |snapshot| snapshot.dir().to_owned());
        let bytes = match api {
            None => {
                let features =
                    self.core.read(|pods: &LocalPods| pods.host.features().clone()).await;
                let granted = grants::directories(&features.map_err(stopping)?);
                let (root, who, keep) = (to.to_owned(), owner.clone(), copy.keep);
                let copied = tokio::task::spawn_blocking(move || {
                    let source = (dir.as_path(), history);
                    let root = beneath::make(root.as_ref(), &granted).map_err(io::Error::other)?;
                    let root = beneath::path_of(&root);
                    volumes::copy_to(&root, &who, source, taken, host::wall_ms(), keep)
                });
                copied.await?.map_err(at(to.as_ref()))?.1
            }
            Some(api) => {
                let receiver = self.endpoint(to, api);
                let expect = format!("{}&copy=true", path(owner, routes::expect_files, epoch));
                receiver.post::<()>(&expect, &history).await?;
                let sender = Sender::of(copy.volume.clone());
                let (_, passed) =
                    self.pass(owner, dir, (&receiver, to, epoch), sender, true).await?;
                let keep = format!(
                    "{}&keep={}&volume={}&by_hand={}&bytes={}",
                    path(owner, routes::keep_files, epoch),
                    copy.keep,
                    escape(taken.volume.as_deref().unwrap_or_default()),
                    taken.by_hand,
                    passed.bytes
                );
                receiver.json::<()>(Method::POST, &keep, empty()).await?;
                passed.bytes
            }
        };
        let paused_ms = snapshot.map(|snapshot| millis(snapshot.pause));
        Ok(Event::VolumeCopied { pod: owner.to_string(), to: to.to_owned(), bytes, paused_ms })
    }

    /// Runs the pre-copy hook in the slot's pod and waits for it.
    async fn run_before(
        &self,
        owner: &Owner,
        volume: &str,
        run: &[String],
    ) -> Result<(), TransferError> {
        let program = run.first().map_or("", String::as_str);
        let failed = |reason: &str| TransferError::Hook {
            program: program.to_owned(),
            owner: owner.clone(),
            cause: reason.to_owned(),
        };
        let output = tempfile().map_err(|error| failed(&error.to_string()))?;
        let stdio = || -> io::Result<[OwnedFd; 3]> {
            let null = std::fs::File::open("/dev/null")?;
            Ok([null.into(), output.try_clone()?.into(), output.try_clone()?.into()])
        };
        let stdio = stdio().map_err(|error| failed(&error.to_string()))?;
        let (owner, volume, argv) = (owner.clone(), volume.to_owned(), run.to_vec());
        let started = self.core.command(RunBeforeCopy { owner, volume, argv, stdio }).await;
        let ExecSession { mut events, .. } =
            started.map_err(stopping)?.map_err(|e| failed(&e.to_string()))?;
        match events.recv().await {
            Some(ExecEvent::Exited(exit)) if exit.success() => Ok(()),
            Some(ExecEvent::Exited(_)) => {
                let line = last_line(&output).unwrap_or_default();
                Err(failed(if line.is_empty() { "non-zero exit status, no output" } else { &line }))
            }
            Some(ExecEvent::Failed { reason, .. }) => Err(failed(&reason)),
            Some(ExecEvent::Terminal(_)) | None => Err(failed("the pod terminated")),
        }
    }

    async fn report(&self, owner: &Owner, progress: String) {
        let _ = self.core.command(MoveProgress { owner: owner.clone(), progress }).await;
    }

    fn endpoint(&self, node: &str, addr: SocketAddr) -> Endpoint {
        Endpoint::Https { addr, node: node.to_owned(), tls: self.tls.clone() }
    }

    /// Sends the files that the receiver does not have yet.
    async fn pass(
        &self,
        owner: &Owner,
        dir: PathBuf,
        (receiver, to, epoch): (&Endpoint, &str, u64),
        mut sender: Sender,
        still: bool,
    ) -> Result<(Sender, PassSummary), TransferError> {
        let (give, pieces) = mpsc::channel::<std::io::Result<Bytes>>(PIECES_MAX);
        let unreadable = at(&dir);
        let read = tokio::task::spawn_blocking(move || {
            send_pass(&mut sender, &dir, still, &give).map(|passed| (sender, passed))
        });
        let step = if still { routes::send_last_files } else { routes::send_files };
        let path = path(owner, step, epoch);
        let sent = receiver.json::<()>(Method::PUT, &path, Pieces(pieces).boxed());
        let answer = tokio::select! {
            answer = sent => answer.map_err(TransferError::Target),
            () = self.until_dead(to) => Err(TransferError::TargetDead { node: to.to_owned() }),
        };
        match (read.await?, answer) {
            (Ok(done), Ok(())) => Ok(done),
            // The receiver's error says more than the broken pipe that it causes.
            (_, Err(error)) => Err(error),
            (Err(error), Ok(())) => Err(unreadable(error)),
        }
    }

    /// Returns when a node is dead.
    async fn until_dead(&self, node: &str) {
        loop {
            tokio::time::sleep(LIVENESS_INTERVAL).await;
            let name = node.to_owned();
            if !matches!(
                self.core.read(move |cluster: &Cluster| cluster.is_live(&name)).await,
                Ok(true)
            ) {
                return;
            }
        }
    }

    /// Notifies the receiver that it owns the volumes, with retries. Returns false if it does not
    /// have them.
    async fn notify_owner(
        &self,
        owner: &Owner,
        to: &str,
        epoch: u64,
    ) -> Result<bool, TransferError> {
        let began = Instant::now();
        loop {
            let name = to.to_owned();
            let api = self.core.read(move |cluster: &Cluster| cluster.api_of(&name)).await;
            let notified = match api {
                Ok(Ok(api)) => {
                    let take = path(owner, routes::take_files, epoch);
                    let receiver = self.endpoint(to, api);
                    match receiver.json::<()>(Method::POST, &take, empty()).await {
                        Ok(()) => Ok(true),
                        Err(client::Error::Refused { status: 404, .. }) => Ok(false),
                        Err(error) => Err(error.into()),
                    }
                }
                Ok(Err(error)) => Err(error.into()),
                Err(_) => return Err(TransferError::AgentStopping),
            };
            match notified {
                Err(_) if began.elapsed() < NOTIFY_TIMEOUT => {
                    tokio::time::sleep(NOTIFY_INTERVAL).await
                }
                notified => return notified,
            }
        }
    }
}

/// Snapshots the volumes of a running pod.
pub(crate) async fn snapshot(
    state: &Path,
    owner: &Owner,
    cgroup: Option<PathBuf>,
) -> Result<Snapshot, TransferError> {
    let (state, home) = (state.to_owned(), owner.places(state).home());
    let taken = tokio::task::spawn_blocking(move || {
        let cgroup = cgroup.ok_or_else(|| io::Error::other("the machine has no cgroups"))?;
        Snapshot::take(&state, &home, &cgroup)
    });
    taken.await?.map_err(|error| TransferError::Snapshot { owner: owner.clone(), error })
}

/// Sends one pass into a channel, from a thread that may block.
pub(crate) fn send_pass(
    sender: &mut Sender,
    dir: &Path,
    quiescent: bool,
    give: &mpsc::Sender<io::Result<Bytes>>,
) -> io::Result<PassSummary> {
    let gone = |_| io::Error::other("the node receiving the volumes closed the connection");
    let mut each = |piece: Vec<u8>| give.blocking_send(Ok(piece.into())).map_err(gone);
    // The receiver must not mistake an aborted stream for a complete one.
    let abort =
        |error: &io::Error| drop(give.blocking_send(Err(io::Error::other(error.to_string()))));
    sender.pass(dir, quiescent, &mut each).inspect_err(abort)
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

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn tempfile() -> io::Result<std::fs::File> {
    let file = rustix::fs::memfd_create("output", rustix::fs::MemfdFlags::CLOEXEC)?;
    Ok(file.into())
}

/// The last line of a program's output.
fn last_line(output: &std::fs::File) -> io::Result<String> {
    use std::os::unix::fs::FileExt as _;

    let from = output.metadata()?.len().saturating_sub(LINE_BYTES as u64);
    let mut bytes = vec![0; LINE_BYTES];
    let len = output.read_at(&mut bytes, from)?;
    let text = String::from_utf8_lossy(&bytes[..len]).trim_end().to_owned();
    Ok(text.lines().next_back().unwrap_or_default().to_owned())
}

/// A body that is fed by a channel.
pub(crate) struct Pieces(pub(crate) mpsc::Receiver<std::io::Result<Bytes>>);

impl hyper::body::Body for Pieces {
    type Data = Bytes;
    type Error = std::io::Error;

    fn poll_frame(
        mut self: std::pin::Pin<&mut Self>,
        context: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<Result<Frame<Bytes>, std::io::Error>>> {
        self.0.poll_recv(context).map(|piece| piece.map(|piece| piece.map(Frame::data)))
    }
}

#[cfg(test)]
mod tests;
