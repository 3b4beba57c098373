//! The threads that move, copy and resize volumes. A move copies the files while the pods run, and
//! the remainder after they have stopped.
//!
//! The sending node drives the move; the receiver writes what it gets and confirms that it is on
//! disk. The ownership protocol is in [`storage::volumes::mark`].

mod group;

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::{Endpoint, empty, escape, routes};
use containers::beneath;
use events::Event;
use http_body_util::BodyExt as _;
use hyper::Method;
use hyper::body::{Bytes, Frame};
use imagefs::Store;
use rustls::ClientConfig;
use sched::volume::VolumeRecord;
use setup::host;
use storage::disk::{self, QuotaMode};
use storage::volumes::mark::{self, Mark, Places, Real, State};
use storage::volumes::retention::{CopySource, LastCopy};
use storage::volumes::send::{PassSummary, Sender};
use storage::volumes::slots::{Action, Copy, Order, SlotError};
use storage::volumes::{self, Owner, Snapshot};
use tokio::sync::mpsc;
use volume_steps::node::moves::{move_group, notify};

use crate::calls::Core;
use crate::node::command::{
    BeginCopy, EndCopy, EndMove, EndResize, MoveRejected, OldCopiesFound, RunBeforeCopy,
};
use crate::node::tenancy::host_paths::HostDirectory;
use crate::node::{Cluster, CopyTarget, ExecEvent, ExecSession, LocalPods, TransferError, Writers};

/// Concurrent moves.
pub const MOVERS: usize = 2;
/// Chunks queued between the reading thread and the network.
const PIECES_MAX: usize = 8;
/// The interval at which the receiver's liveness is checked.
const LIVENESS_INTERVAL: Duration = Duration::from_secs(1);
/// How much of a failed hook's output is reported.
const LINE_BYTES: usize = 512;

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
}

impl Mover {
    pub(crate) fn run(&self, order: Order) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let failed = |error: &io::Error| tracing::error!(%error, "cannot start a volume transfer");
        let Ok(runtime) = runtime.inspect_err(failed) else { return };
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
            Action::Copy(copy) => {
                let result = runtime.block_on(self.copy(&owner, &copy));
                let volume = copy.volume.unwrap_or_default();
                let result = result.and_then(|event| {
                    let copied =
                        LastCopy { at_ms: host::wall_ms(), to: copy.to, ..LastCopy::default() };
                    let places = Places::of(&self.state, &owner);
                    mark::copied(&Real, &places, &volume, copied.clone())
                        .map_err(TransferError::Mark)?;
                    Ok((copied, event))
                });
                let ended = EndCopy { owner, volume, result };
                let _ = runtime.block_on(self.core.command(ended));
            }
            Action::Resize { bytes, retain_ms } => {
                let record = VolumeRecord { size_bytes: bytes, retain_ms, ..Default::default() };
                let quotas = quota_mode(&self.store);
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
            Action::Measure => runtime.block_on(crate::retained::measure(&self.core)),
            Action::Discard => {
                let gone = mark::discard_old(&Real, &Places::of(&self.state, &owner));
                if let Err(error) = gone.and_then(|()| volumes::sweep(&self.state)) {
                    tracing::warn!(%owner, %error, "cannot delete the old copy of moved volumes");
                }
            }
        }
    }

    /// Copies volumes that are not being written, or else a snapshot. Returns the event.
    async fn copy(&self, owner: &Owner, copy: &Copy) -> Result<Event, TransferError> {
        let to = copy.to.as_str();
        if let Some(volume) = copy.volume.as_ref().filter(|_| !copy.run.is_empty()) {
            Self::run_before(&self.core, owner, volume, &copy.run).await?;
        }
        let begun = self.core.command(BeginCopy { owner: owner.clone(), to: to.to_owned() }).await;
        let CopyTarget { api, epoch, writers } = begun.map_err(stopping)??;
        let home = Places::of(&self.state, owner).home();
        let history = read_mark(owner, &home)?.history;
        let volume = Some(copy.volume.clone().unwrap_or_default());
        let taken = CopySource { volume, by_hand: copy.by_hand, bytes: None };
        let snapshot = match writers.filter(|_| !copy.whole && copy.run.is_empty()) {
            Some(writers) => Some(snapshot(&self.state, owner, writers).await?),
            None => None,
        };
        let dir = snapshot.as_ref().map_or(home, |snapshot| snapshot.dir().to_owned());
        let bytes = match api {
            None => {
                let (path, namespace) = (to.to_owned(), owner.namespace.clone());
                let root = self.core.read(move |cluster: &Cluster, pods: &LocalPods| {
                    HostDirectory::new(&path, &namespace, cluster, pods)
                });
                let (root, who, keep) = (root.await.map_err(stopping)??, owner.clone(), copy.keep);
                let copied = tokio::task::spawn_blocking(move || {
                    let source = (dir.as_path(), history);
                    let root = root.open(true).map_err(io::Error::other)?;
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

    /// Runs the pre-copy hook in a pod and waits for it.
    pub(crate) async fn run_before(
        core: &Core,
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
        let started = core.command(RunBeforeCopy { owner, volume, argv, stdio }).await;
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
            // The receiver must not mistake an aborted stream for a complete one.
            let abort = |error: &io::Error| drop(give.blocking_send(Err(error.kind().into())));
            send_pass(&mut sender, &dir, still, &give)
                .inspect_err(abort)
                .map(|passed| (sender, passed))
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
            // The receiver has only seen the stream break off.
            (Err(error), _) if error.kind() != io::ErrorKind::BrokenPipe => Err(unreadable(error)),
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
}

/// Probes how the disk limits volumes. Probes share a directory, so they run one at a time.
pub(crate) fn quota_mode(store: &Store) -> QuotaMode {
    static PROBE: Mutex<()> = Mutex::new(());
    let _turn = PROBE.lock();
    disk::bounding(&store.upper_dir("x").with_file_name(""))
}

/// Snapshots volumes while the pods that write to them are paused.
pub(crate) async fn snapshot(
    state: &Path,
    owner: &Owner,
    writers: Writers,
) -> Result<Snapshot, TransferError> {
    let (state, home) = (state.to_owned(), Places::of(state, owner).home());
    let taken = tokio::task::spawn_blocking(move || {
        let cgroups = writers.cgroups.ok_or_else(|| io::Error::other("the machine has no cgroups"));
        Snapshot::take(&state, &home, &cgroups?)
    });
    taken.await?.map_err(|error| match owner.is_named() {
        true => TransferError::NamedSnapshot { owner: owner.clone(), error },
        false => TransferError::Snapshot { owner: owner.clone(), error },
    })
}

/// Sends one pass into a channel, from a thread that may block.
pub(crate) fn send_pass(
    sender: &mut Sender,
    dir: &Path,
    quiescent: bool,
    give: &mpsc::Sender<io::Result<Bytes>>,
) -> io::Result<PassSummary> {
    let closed = "the node receiving the volumes closed the connection";
    let gone = |_| io::Error::new(io::ErrorKind::BrokenPipe, closed);
    let mut each = |piece: Vec<u8>| give.blocking_send(Ok(piece.into())).map_err(gone);
    sender.pass(dir, quiescent, &mut each)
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

pub(crate) fn tempfile() -> io::Result<std::fs::File> {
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
