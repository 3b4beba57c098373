//! Sessions with a process in a replica: a new command, or the container's main process.

use std::io;

use anyhow::{Context as _, Result, bail};
use client::exec::{self, Kind, NO_INPUT_HEADER, TERMINAL_HEADER};
use client::types::{DebugRequest, Exec, Pod};
use client::{Endpoint, empty, escape, full, routes};
use hyper::Response;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWrite;
use tokio::sync::mpsc;

use ops_context::context::Context;

/// Input for the process, or a new terminal size. Empty input closes its standard input.
pub type Frame = (Kind, Vec<u8>);

/// Receives the output of the process.
pub type Sink<'a> = dyn FnMut(Stream, &[u8]) -> io::Result<()> + 'a;

/// An output stream of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    Stdout,
    Stderr,
}

/// How a session ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exit {
    /// The exit code, or the code that a shell would give for the failure.
    pub code: i32,
    /// Why the command did not start.
    pub failure: Option<String>,
}

/// A session that the node has accepted.
pub struct Session {
    endpoint: Endpoint,
    response: Response<Incoming>,
}

impl Session {
    /// Starts a command; an empty one is the program of a container with `standby`. `endpoint` is
    /// the pod's node.
    pub async fn exec(endpoint: Endpoint, pod: &Pod, request: &Exec) -> Result<Self> {
        let query = if request.argv.is_empty() { "?standby=true" } else { "" };
        let path = routes::exec(&pod.namespace, &pod.name) + query;
        let body = full(serde_json::to_vec(request)?);
        let response = endpoint.upgrade(&path, body, exec::PROTOCOL).await?;
        Ok(Self { endpoint, response })
    }

    /// Starts a tool image, by the route of a pod or of the node.
    pub async fn debug(endpoint: Endpoint, path: &str, request: &DebugRequest) -> Result<Self> {
        let response =
            endpoint.upgrade(path, full(serde_json::to_vec(request)?), exec::PROTOCOL).await?;
        Ok(Self { endpoint, response })
    }

    /// Attaches to a container's main process. `endpoint` is the pod's node.
    pub async fn attach(endpoint: Endpoint, pod: &Pod, container: Option<&str>) -> Result<Self> {
        let mut path = routes::attach(&pod.namespace, &pod.name);
        if let Some(container) = container {
            path.push_str(&format!("?container={}", escape(container)));
        }
        Self::open(endpoint, &path).await
    }

    pub(super) async fn open(endpoint: Endpoint, path: &str) -> Result<Self> {
        let response = endpoint.upgrade(path, empty(), exec::PROTOCOL).await?;
        Ok(Self { endpoint, response })
    }

    /// Whether the attached process accepts input.
    #[must_use]
    pub fn takes_input(&self) -> bool {
        !self.response.headers().contains_key(NO_INPUT_HEADER)
    }

    /// Whether the attached process has a terminal.
    #[must_use]
    pub fn has_terminal(&self) -> bool {
        self.response.headers().contains_key(TERMINAL_HEADER)
    }

    /// Relays frames in both directions until the process ends. A sender of `input` must stay
    /// alive, because closing this half of the connection would kill the command.
    pub async fn relay(self, input: mpsc::Receiver<Frame>, output: &mut Sink<'_>) -> Result<Exit> {
        let Self { endpoint, response } = self;
        let upgraded = hyper::upgrade::on(response).await.with_context(|| {
            format!(
                "cannot start the session with the container: {endpoint} did not upgrade the \
                HTTP connection"
            )
        })?;
        let (mut from, to) = tokio::io::split(TokioIo::new(upgraded));
        tokio::spawn(send(to, input));
        loop {
            match exec::read(&mut from)
                .await
                .context("the connection to the node was interrupted")?
            {
                Some((Kind::Stdout, bytes)) => output(Stream::Stdout, &bytes)?,
                Some((Kind::Stderr, bytes)) => output(Stream::Stderr, &bytes)?,
                Some((Kind::Exit, bytes)) => {
                    let code =
                        <[u8; 4]>::try_from(bytes.as_slice()).map_or(255, i32::from_be_bytes);
                    return Ok(Exit { code, failure: None });
                }
                Some((Kind::Failed, bytes)) => {
                    let (code, reason) = exec::failure(&bytes);
                    return Ok(Exit { code, failure: Some(reason) });
                }
                Some((Kind::Stdin | Kind::Resize | Kind::Interrupt, _)) => {}
                None => bail!("{endpoint} disconnected before the command ended"),
            }
        }
    }
}

/// Runs a command without input in the first container of `[NAMESPACE/]APP[.SLOT]`.
pub async fn run(
    context: &Context,
    replica: &str,
    argv: &[String],
    output: &mut Sink<'_>,
) -> Result<(Pod, Exit)> {
    let (endpoint, pod) = context.find_pod(replica).await?;
    let request = Exec {
        container: None,
        argv: argv.to_vec(),
        env: Vec::new(),
        terminal: false,
        size: None,
        user: String::new(),
        workdir: String::new(),
    };
    let session = Session::exec(endpoint, &pod, &request).await?;
    let (sender, input) = mpsc::channel(1);
    sender.send((Kind::Stdin, Vec::new())).await?;
    let exit = session.relay(input, output).await?;
    Ok((pod, exit))
}

async fn send(mut to: impl AsyncWrite + Unpin, mut frames: mpsc::Receiver<Frame>) {
    while let Some((kind, bytes)) = frames.recv().await {
        if exec::write(&mut to, kind, &bytes).await.is_err() {
            return;
        }
    }
}
