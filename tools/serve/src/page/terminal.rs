//! A terminal in a pod, over a WebSocket.
//!
//! Binary messages carry the terminal's bytes in both directions. A text message from the page is
//! a new size, `[COLUMNS,ROWS]`; one from here says how the command ended.

use std::io;
use std::time::Duration;

use anyhow::{Context as _, Result};
use axum::Extension;
use axum::extract::ws::{Message, WebSocket};
use axum::extract::{Query, State, WebSocketUpgrade};
use axum::response::Response;
use client::exec::{Kind, size_bytes};
use client::types::Exec;
use serde::Deserialize;
use tokio::sync::mpsc::{self, error::TrySendError};

use super::{Reply, Server, ServerState};
use crate::auth::Caller;
use crate::problem::Problem;
use ops_context::context::{Context, split_namespace};
use ops_objects::pod::exec::{Frame, Session};

pub(crate) const PROTOCOL: &str = "quelea-terminal";
/// Messages queued in each direction; a full queue slows its sender down.
const QUEUE_MAX: usize = 64;
const MESSAGE_BYTES_MAX: usize = 1 << 20;

#[derive(Deserialize)]
pub(super) struct Request {
    pod: String,
    container: Option<String>,
    /// A JSON list.
    argv: String,
    columns: u16,
    rows: u16,
}

pub(super) async fn open(
    State(server): ServerState,
    Extension(caller): Extension<Caller>,
    Query(request): Query<Request>,
    upgrade: WebSocketUpgrade,
) -> Reply<Response> {
    caller.require_operator().map_err(Problem::into_text)?;
    caller.check_namespace(split_namespace(&request.pod).0).map_err(Problem::into_text)?;
    let upgrade = upgrade.protocols([PROTOCOL]).max_message_size(MESSAGE_BYTES_MAX);
    Ok(upgrade
        .on_upgrade(move |socket| async move { serve(&server, &caller, request, socket).await }))
}

async fn serve(server: &Server, caller: &Caller, request: Request, mut socket: WebSocket) {
    let ((input, frames), (sender, mut output)) =
        (mpsc::channel(QUEUE_MAX), mpsc::channel(QUEUE_MAX));
    let work = async move |context: &Context| session(context, request, frames, sender).await;
    let session = async {
        tokio::select! {
            end = server.read(caller, work) => end,
            problem = server.revocation(caller) => Err(problem.into()),
        }
    };
    let socket = &mut socket;
    let relay = async move {
        loop {
            tokio::select! {
                bytes = output.recv() => match bytes {
                    Some(bytes) => socket.send(Message::binary(bytes)).await.ok()?,
                    None => return Some(socket),
                },
                // Output must flow while the program takes no input.
                message = socket.recv(), if input.capacity() > 0 => {
                    if let Some(frame) = frame(message?.ok()?) {
                        let _ = input.try_send(frame);
                    }
                }
                () = tokio::time::sleep(Duration::from_millis(10)), if input.capacity() == 0 => {}
            }
        }
    };
    if let (end, Some(socket)) = tokio::join!(session, relay) {
        let _ = socket.send(Message::text(end.unwrap_or_else(|error| format!("{error:#}")))).await;
        let _ = socket.send(Message::Close(None)).await;
    }
}

fn frame(message: Message) -> Option<Frame> {
    match message {
        // An empty frame would end the input.
        Message::Binary(bytes) if !bytes.is_empty() => Some((Kind::Stdin, bytes.into())),
        Message::Text(size) => {
            let (columns, rows) = serde_json::from_str(&size).ok()?;
            Some((Kind::Resize, size_bytes(columns, rows).into()))
        }
        _ => None,
    }
}

/// Returns how the command ended. It is killed when the page has gone.
async fn session(
    context: &Context,
    request: Request,
    input: mpsc::Receiver<Frame>,
    output: mpsc::Sender<Vec<u8>>,
) -> Result<String> {
    let argv = serde_json::from_str(&request.argv).ok().filter(|it: &Vec<String>| !it.is_empty());
    let exec = Exec {
        container: request.container,
        argv: argv.context("enter a command, such as /bin/sh")?,
        env: vec![("TERM".into(), "xterm-256color".into())],
        terminal: true,
        size: Some((request.columns, request.rows)),
        user: String::new(),
        workdir: String::new(),
    };
    let (endpoint, pod) = context.find_pod(&request.pod).await?;
    let session = Session::exec(endpoint, &pod, &exec).await?;
    // This thread serves nothing else, so it may wait.
    let mut write = |_, bytes: &[u8]| loop {
        match output.try_reserve() {
            Ok(permit) => {
                permit.send(bytes.to_vec());
                return Ok(());
            }
            Err(TrySendError::Full(())) => std::thread::sleep(Duration::from_millis(5)),
            Err(TrySendError::Closed(())) => return Err(io::ErrorKind::BrokenPipe.into()),
        }
    };
    tokio::select! {
        exit = session.relay(input, &mut write) => {
            exit.map(|it| it.failure.unwrap_or_else(|| format!("the command exited with code {}", it.code)))
        }
        () = output.closed() => Ok(String::new()),
    }
}
