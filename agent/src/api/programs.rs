//! Exec, copying, attach and port forwarding, on the node that has the pod.

use std::os::fd::OwnedFd;
use std::time::Duration;

use axum::extract::{Path, Query, Request, State};
use axum::http::HeaderValue;
use axum::response::Response;
use client::ErrorCode;
use client::exec::{self, Kind};
use client::exec::{FORWARD, NO_INPUT_HEADER, TERMINAL_HEADER};
use client::types;
use containers::shim::Exit;
use hyper_util::rt::TokioIo;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde::Deserialize;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::unix::pipe;
use tokio::sync::{mpsc, oneshot};

use super::pods::PodPath;
use super::relay::upgraded;
use crate::body::json_body;
use crate::boxed;
use crate::error::ApiError;
use crate::node::command::{Attach, CloseStdin, Connect, Exec, ExecKill, LeasePod};
use crate::node::{AttachSession, ExecEvent, ExecRequest, ExecSession, LocalPods, container_pid};
use crate::state::ServerState;

/// How long the caller gets to close the connection after the last frame. Closing it here with the
/// caller's data in flight would reset it, and the exit code could be lost.
const LINGER: Duration = Duration::from_secs(5);
const LEASE_CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(30);
const CHUNK_BYTES: usize = 16 * 1024;

/// The descriptors of a program.
pub(super) struct Streams {
    input: Option<OwnedFd>,
    output: OwnedFd,
    errors: Option<OwnedFd>,
    /// The terminal to resize.
    terminal: Option<OwnedFd>,
    /// Told of the first [`Kind::Interrupt`].
    pub(super) interrupt: Option<oneshot::Sender<()>>,
}

impl Streams {
    /// Also returns the program's ends.
    pub(super) fn pipes() -> Result<(Self, [OwnedFd; 3]), ApiError> {
        let failed =
            |e| ApiError(ErrorCode::Internal, format!("cannot create a pipe for exec: {e}"));
        let (stdin_read, stdin) = std::io::pipe().map_err(failed)?;
        let (stdout, stdout_write) = std::io::pipe().map_err(failed)?;
        let (stderr, stderr_write) = std::io::pipe().map_err(failed)?;
        let (input, errors) = (Some(stdin.into()), Some(stderr.into()));
        let ours = Self { input, output: stdout.into(), errors, terminal: None, interrupt: None };
        Ok((ours, [stdin_read.into(), stdout_write.into(), stderr_write.into()]))
    }
}

#[derive(Deserialize)]
pub(super) struct ExecQuery {
    /// An empty command starts the program of a container with `standby`.
    #[serde(default)]
    standby: bool,
    /// Runs nothing. A one-off pod ends with this connection: see [`hold_lease`].
    #[serde(default)]
    lease: bool,
}

/// Returns when the client is gone. It sends one byte, which shows that it has the response. TCP
/// keepalive notices its loss only from then on, as it does not probe while data is unacknowledged.
async fn hold_lease(mut client: impl AsyncRead + Unpin) {
    if let Ok(Ok(_)) = tokio::time::timeout(LEASE_CONFIRMATION_TIMEOUT, client.read_u8()).await {
        // Any result is the end.
        let _ = client.read_u8().await;
    }
}

pub(super) async fn exec_in(
    State(shared): State<ServerState>,
    Path((namespace, pod)): PodPath,
    Query(query): Query<ExecQuery>,
    mut request: Request,
) -> Result<Response, ApiError> {
    let answer = upgraded(&request, exec::PROTOCOL);
    let upgrade = hyper::upgrade::on(&mut request);
    let mut lease = None;
    if query.lease || query.standby {
        let command = LeasePod { namespace: namespace.clone(), pod: pod.clone() };
        lease = Some(shared.core.command(command).await??);
    }
    if query.lease {
        boxed::spawn(async move {
            if let Ok(upgraded) = upgrade.await {
                hold_lease(TokioIo::new(upgraded)).await;
            }
            drop(lease);
        });
        return Ok(answer);
    }
    let exec: types::Exec = json_body(request.into_body()).await?;
    if exec.argv.is_empty() && !query.standby {
        return Err(ApiError(
            ErrorCode::InvalidRequest,
            "no program to run: give one after `--`".into(),
        ));
    }
    let (ours, stdio) = (!exec.terminal).then(Streams::pipes).transpose()?.unzip();
    let request = ExecRequest {
        namespace,
        pod,
        container: exec.container,
        argv: exec.argv,
        env: exec.env,
        stdio,
        size: exec.size,
        user: exec.user,
        workdir: exec.workdir,
    };
    let started = shared.core.command(Exec { request }).await?;
    let ExecSession { claim, exec: id, events } =
        started.map_err(|error| ApiError::new(ErrorCode::NotFound, error))?;
    boxed::spawn(async move {
        let result = match upgrade.await {
            Ok(upgraded) => pump_exec(TokioIo::new(upgraded), ours, events).await,
            Err(error) => Err(std::io::Error::other(error)),
        };
        // The program is killed when its caller disconnects.
        if result.is_err() {
            let _ = shared.core.patient().command(ExecKill { claim, exec: id }).await;
        }
        drop(lease);
    });
    Ok(answer)
}

#[derive(Deserialize)]
pub(super) struct CopyQuery {
    path: String,
    container: Option<String>,
    #[serde(default)]
    into: bool,
}

pub(super) async fn copy(
    State(shared): State<ServerState>,
    Path((namespace, pod)): PodPath,
    Query(CopyQuery { path, container, into }): Query<CopyQuery>,
    mut request: Request,
) -> Result<Response, ApiError> {
    let answer = upgraded(&request, exec::PROTOCOL);
    let upgrade = hyper::upgrade::on(&mut request);
    let find = move |pods: &LocalPods| container_pid(pods, &namespace, &pod, container.as_deref());
    let pid = shared.core.read(find).await?.map_err(|it| ApiError::new(ErrorCode::NotFound, it))?;
    let failed = |e| ApiError(ErrorCode::Internal, format!("cannot start the copy of {path}: {e}"));
    let (ours, stdio) = Streams::pipes()?;
    let mut child = crate::copier::spawn(pid, &path, into, stdio).map_err(failed)?;
    let pidfd = pidfd_open(Pid::from_child(&child), PidfdFlags::empty());
    let (ended, events) = mpsc::channel(1);
    boxed::spawn_blocking(move || {
        let code = child.wait().ok().and_then(|status| status.code()).or(Some(1));
        ended.blocking_send(ExecEvent::Exited(Exit { code, signal: None, oom: false })).is_ok()
    });
    boxed::spawn(async move {
        if let Ok(upgraded) = upgrade.await {
            let _ = pump_exec(TokioIo::new(upgraded), Some(ours), events).await;
        }
        // If its caller has disconnected, it gets a moment to delete its partial file.
        tokio::time::sleep(LINGER).await;
        let _ = pidfd.and_then(|pidfd| pidfd_send_signal(pidfd, Signal::KILL));
    });
    Ok(answer)
}

pub(super) async fn pump_exec(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    pipes: Option<Streams>,
    mut events: mpsc::Receiver<ExecEvent>,
) -> std::io::Result<()> {
    let (mut from, mut to) = tokio::io::split(stream);
    let streams = match pipes {
        Some(streams) => streams,
        None => match events.recv().await.unwrap_or_else(pod_gone) {
            ExecEvent::Terminal(fd) => Streams {
                input: Some(fd.try_clone()?),
                output: fd.try_clone()?,
                errors: None,
                terminal: Some(fd),
                interrupt: None,
            },
            ended => {
                finish(&mut to, ended).await?;
                let mut nowhere = tokio::io::sink();
                let rest = tokio::io::copy(&mut from, &mut nowhere);
                let _ = tokio::time::timeout(LINGER, rest).await;
                return Ok(());
            }
        },
    };
    pump(from, to, streams, Some(events), None).await
}

#[derive(Deserialize)]
pub(super) struct AttachQuery {
    container: Option<String>,
}

pub(super) async fn attach(
    State(shared): State<ServerState>,
    Path((namespace, pod)): PodPath,
    Query(query): Query<AttachQuery>,
    mut request: Request,
) -> Result<Response, ApiError> {
    let mut answer = upgraded(&request, exec::PROTOCOL);
    let upgrade = hyper::upgrade::on(&mut request);
    let command = Attach { namespace, pod, container: query.container };
    let (claim, container, streams) = shared
        .core
        .command(command)
        .await?
        .map_err(|error| ApiError::new(ErrorCode::NotFound, error))?;
    let gone = || ApiError(ErrorCode::Conflict, "the pod has terminated".into());
    let attached = streams
        .await
        .map_err(|_| gone())?
        .map_err(|error| ApiError::new(ErrorCode::Conflict, error))?;
    let AttachSession { input, output, errors, terminal } = attached;
    let yes = HeaderValue::from_static("1");
    if terminal {
        answer.headers_mut().insert(TERMINAL_HEADER, yes.clone());
    }
    if input.is_none() {
        answer.headers_mut().insert(NO_INPUT_HEADER, yes);
    }
    let failed = |e: std::io::Error| {
        ApiError(ErrorCode::Internal, format!("cannot attach to the container: {e}"))
    };
    let size = if terminal { input.as_ref().map(OwnedFd::try_clone) } else { None };
    let streams = Streams {
        input,
        output,
        errors,
        terminal: size.transpose().map_err(failed)?,
        interrupt: None,
    };
    let (ended, over) = oneshot::channel();
    boxed::spawn(async move {
        if over.await.is_ok() {
            let _ = shared.core.patient().command(CloseStdin { claim, container }).await;
        }
    });
    boxed::spawn(async move {
        if let Ok(upgraded) = upgrade.await {
            let (from, to) = tokio::io::split(TokioIo::new(upgraded));
            // The program keeps running when an attached caller disconnects.
            let _ = pump(from, to, streams, None, Some(ended)).await;
        }
    });
    Ok(answer)
}

pub(super) async fn forward(
    State(shared): State<ServerState>,
    Path((namespace, pod, port)): Path<(String, String, u16)>,
    mut request: Request,
) -> Result<Response, ApiError> {
    let answer = upgraded(&request, FORWARD);
    let upgrade = hyper::upgrade::on(&mut request);
    let command = Connect { namespace, pod: pod.clone(), port };
    let connected = shared.core.command(command).await?;
    let connected = connected.map_err(|error| ApiError::new(ErrorCode::NotFound, error))?;
    let gone = || ApiError(ErrorCode::Conflict, format!("pod {pod} has terminated"));
    let socket = connected
        .await
        .map_err(|_| gone())?
        .map_err(|error| ApiError::new(ErrorCode::UpstreamFailed, error))?;
    let failed = |e: std::io::Error| {
        ApiError(ErrorCode::Internal, format!("cannot set up the connection to pod {pod}: {e}"))
    };
    let socket = std::net::TcpStream::from(socket);
    socket.set_nonblocking(true).map_err(failed)?;
    let mut socket = tokio::net::TcpStream::from_std(socket).map_err(failed)?;
    boxed::spawn(async move {
        if let Ok(upgraded) = upgrade.await {
            let mut caller = TokioIo::new(upgraded);
            let _ = tokio::io::copy_bidirectional(&mut caller, &mut socket).await;
        }
    });
    Ok(answer)
}

/// Sends the last frame.
async fn finish(to: &mut (impl AsyncWrite + Unpin), ended: ExecEvent) -> std::io::Result<()> {
    match ended {
        ExecEvent::Exited(exit) => {
            exec::write(to, Kind::Exit, &exit.shell_code().to_be_bytes()).await?;
        }
        ExecEvent::Failed { reason, code } => {
            exec::write(to, Kind::Failed, &exec::failure_bytes(code, &reason)).await?;
        }
        ExecEvent::Terminal(_) => {}
    }
    to.shutdown().await
}

fn pod_gone() -> ExecEvent {
    ExecEvent::Failed { reason: "the pod has terminated".into(), code: 125 }
}

fn left() -> std::io::Error {
    std::io::Error::new(std::io::ErrorKind::BrokenPipe, "the client disconnected")
}

fn nonblocking(fd: OwnedFd) -> std::io::Result<OwnedFd> {
    nix::fcntl::fcntl(&fd, nix::fcntl::FcntlArg::F_SETFL(nix::fcntl::OFlag::O_NONBLOCK))?;
    Ok(fd)
}

/// Terminals are read and written like pipes.
fn reader(fd: OwnedFd) -> std::io::Result<pipe::Receiver> {
    pipe::Receiver::from_owned_fd_unchecked(nonblocking(fd)?)
}

/// Passes the caller's frames to the program until the caller disconnects.
async fn pump_input(
    mut from: impl AsyncRead + Unpin,
    input: Option<OwnedFd>,
    terminal: Option<OwnedFd>,
    [mut ended, mut interrupt]: [Option<oneshot::Sender<()>>; 2],
) -> std::io::Result<()> {
    let keys = input.map(nonblocking).transpose()?;
    let mut keys = keys.map(pipe::Sender::from_owned_fd_unchecked).transpose()?;
    while let Ok(Some((kind, bytes))) = exec::read(&mut from).await {
        match kind {
            Kind::Resize => {
                if let (Some(terminal), Some((columns, rows))) = (&terminal, exec::size(&bytes)) {
                    resize(terminal, columns, rows);
                }
            }
            Kind::Interrupt => _ = interrupt.take().map(|it| it.send(())),
            // A terminal is not closed: its EOF is a key press.
            Kind::Stdin if bytes.is_empty() && terminal.is_none() => {
                keys = None;
                if let Some(ended) = ended.take() {
                    let _ = ended.send(());
                }
            }
            Kind::Stdin => {
                if let Some(pipe) = &mut keys
                    && pipe.write_all(&bytes).await.is_err()
                {
                    keys = None;
                }
            }
            _ => {}
        }
    }
    Ok(())
}

pub(super) fn resize(terminal: &OwnedFd, columns: u16, rows: u16) {
    let (ws_xpixel, ws_ypixel) = (0, 0);
    let size = rustix::termios::Winsize { ws_col: columns, ws_row: rows, ws_xpixel, ws_ypixel };
    // The program may have ended.
    let _ = rustix::termios::tcsetwinsize(terminal, size);
}

/// Forwards a program's streams until it has exited and they are drained, or without `events` until
/// they end. Fails if the caller disconnects first.
async fn pump(
    from: impl AsyncRead + Unpin + Send + 'static,
    mut to: impl AsyncWrite + Unpin,
    streams: Streams,
    mut events: Option<mpsc::Receiver<ExecEvent>>,
    stdin_ended: Option<oneshot::Sender<()>>,
) -> std::io::Result<()> {
    let Streams { input, output, errors, terminal, interrupt } = streams;
    let own_terminal = terminal.is_some() && events.is_some();
    let mut output = reader(output)?;
    let mut errors = errors.map(reader).transpose()?;
    // Input has its own task, because reading a frame must not be cancelled half-way.
    let mut input = boxed::spawn(pump_input(from, input, terminal, [stdin_ended, interrupt]));
    let (mut out, mut err) = (vec![0; CHUNK_BYTES], vec![0; CHUNK_BYTES]);
    let mut open = true;
    let mut ended = None;
    while open || errors.is_some() || events.is_some() {
        tokio::select! {
            read = output.read(&mut out), if open => match read {
                // A terminal returns EIO once its other end is closed.
                Ok(0) | Err(_) => open = false,
                Ok(n) => exec::write(&mut to, Kind::Stdout, out.get(..n).unwrap_or_default()).await?,
            },
            read = read_or_wait(&mut errors, &mut err), if errors.is_some() => match read {
                Ok(0) | Err(_) => errors = None,
                Ok(n) => exec::write(&mut to, Kind::Stderr, err.get(..n).unwrap_or_default()).await?,
            },
            event = event_or_wait(&mut events), if events.is_some() => {
                ended = Some(event.unwrap_or_else(pod_gone));
                events = None;
                // Background processes may hold the terminal for ever, so only the pending output
                // is sent. It is read directly, since the runtime may not have seen its readiness
                // yet.
                while own_terminal && open && let Ok(n @ 1..) = nix::unistd::read(&output, &mut out) {
                    exec::write(&mut to, Kind::Stdout, out.get(..n).unwrap_or_default()).await?;
                }
                open &= !own_terminal;
            }
            _ = &mut input => return Err(left()),
        }
    }
    let over = ExecEvent::Exited(Exit { code: Some(0), signal: None, oom: false });
    finish(&mut to, ended.unwrap_or(over)).await?;
    if tokio::time::timeout(LINGER, &mut input).await.is_err() {
        input.abort();
    }
    Ok(())
}

async fn read_or_wait(
    from: &mut Option<pipe::Receiver>,
    bytes: &mut [u8],
) -> std::io::Result<usize> {
    match from {
        Some(pipe) => pipe.read(bytes).await,
        None => std::future::pending().await,
    }
}

async fn event_or_wait(events: &mut Option<mpsc::Receiver<ExecEvent>>) -> Option<ExecEvent> {
    match events {
        Some(events) => events.recv().await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If the node closed first, the caller's data would reset the connection, and a relay would
    /// lose the exit code.
    #[tokio::test]
    async fn a_caller_closes_the_connection_once_it_has_the_exit_code() {
        for ended in [
            ExecEvent::Failed { reason: "no such program".into(), code: 127 },
            ExecEvent::Exited(containers::shim::Exit { code: Some(3), signal: None, oom: false }),
        ] {
            let (mut caller, ours) = tokio::io::duplex(1024);
            let (sender, events) = mpsc::channel(1);
            sender.send(ended).await.unwrap();
            let node = tokio::spawn(pump_exec(ours, None, events));
            let (_, code) = exec::read(&mut caller).await.unwrap().unwrap();
            assert!([3, 127].contains(&code[3]), "{code:?}");
            tokio::time::sleep(Duration::from_millis(50)).await;
            assert!(!node.is_finished());
            exec::write(&mut caller, Kind::Stdin, b"").await.unwrap();
            drop(caller);
            node.await.unwrap().unwrap();
        }
    }
}
