//! `quelea exec` runs a command in a replica, and `quelea attach` connects to its main process.
//! Both relay the output and, on request, the input and the terminal.

use std::io::{IsTerminal as _, Write as _};
use std::process::ExitCode;

use anyhow::{Context as _, Result, bail};
use client::exec::{self, Kind};
use client::exec::{NO_INPUT_HEADER, TERMINAL_HEADER};
use client::routes;
use client::types::Exec;
use client::{Endpoint, empty, escape, full};
use hyper::Response;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt as _, AsyncWrite};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use crate::cli;
use crate::context::Context;
use crate::terminal::{self, Raw};

/// The chunk size of input.
const INPUT_BYTES: usize = 16 * 1024;
/// The number of queued input chunks; beyond it, reading from standard input pauses.
const INPUT_MAX: usize = 8;

/// Runs a command and returns its exit code.
pub(crate) async fn exec(context: &Context, args: &cli::Exec) -> Result<ExitCode> {
    let (endpoint, pod) = context.find_pod(&args.pod).await?;
    let mut env = Vec::new();
    if args.tty {
        let term = std::env::var("TERM").unwrap_or_else(|_| "xterm".to_owned());
        env.push(("TERM".to_owned(), term));
    }
    env.extend(args.env.iter().filter_map(|pair| variable(pair, |name| std::env::var(name).ok())));
    if !args.workdir.is_empty() && !args.workdir.starts_with('/') {
        bail!("--workdir {} is not an absolute path", args.workdir);
    }
    let request = Exec {
        container: args.container.clone(),
        argv: args.argv.clone(),
        env,
        terminal: args.tty,
        size: args.tty.then(terminal::size),
        user: args.user.clone(),
        workdir: args.workdir.clone(),
    };
    let raw = args.tty.then(Raw::enter).transpose()?;
    let path = routes::exec(&pod.namespace, &pod.name);
    let body = full(serde_json::to_vec(&request)?);
    let response = endpoint.upgrade(&path, body, exec::PROTOCOL).await?;
    let ended = relay(response, &endpoint, args.tty, args.stdin).await;
    // Restore the terminal before printing anything else.
    drop(raw);
    match ended? {
        Ok(code) => Ok(exit_code(code)),
        Err((code, why)) => {
            eprintln!("quelea: {} in {}: {why}", args.argv.join(" "), pod.name);
            Ok(exit_code(code))
        }
    }
}

/// Parses `NAME=VALUE`; `NAME` alone takes the local value, if it is set.
fn variable(pair: &str, own: impl Fn(&str) -> Option<String>) -> Option<(String, String)> {
    match pair.split_once('=') {
        Some((name, value)) => Some((name.to_owned(), value.to_owned())),
        None => Some((pair.to_owned(), own(pair)?)),
    }
}

/// Attaches to a running container, passing input on if it accepts any.
pub(crate) async fn attach(context: &Context, args: &cli::Attach) -> Result<ExitCode> {
    let (endpoint, pod) = context.find_pod(&args.pod).await?;
    let mut path = routes::attach(&pod.namespace, &pod.name);
    if let Some(container) = &args.container {
        path.push_str(&format!("?container={}", escape(container)));
    }
    let response = endpoint.upgrade(&path, empty(), exec::PROTOCOL).await?;
    let has_header = |name| response.headers().contains_key(name);
    let takes_input = !has_header(NO_INPUT_HEADER) && !args.no_stdin;
    let terminal = has_header(TERMINAL_HEADER) && takes_input && std::io::stdin().is_terminal();
    if !takes_input && !args.no_stdin {
        eprintln!("{} takes no input: its spec has no `stdin`", pod.name);
    }
    if terminal {
        eprintln!(
            "attached to {}; to detach and leave it running, close this terminal or kill `quelea` from another",
            pod.name
        );
    }
    let raw = terminal.then(Raw::enter).transpose()?;
    let ended = relay(response, &endpoint, terminal, takes_input).await;
    drop(raw);
    match ended? {
        Ok(_) => Ok(ExitCode::SUCCESS),
        Err((_, why)) => bail!("{}: {why}", pod.name),
    }
}

/// Truncates to the low byte, as the kernel does.
fn exit_code(code: i32) -> ExitCode {
    ExitCode::from(u8::try_from(code & 0xff).unwrap_or(255))
}

/// Relays frames in both directions. Returns the exit code, or a shell-style code and the reason
/// why the command did not start.
async fn relay(
    response: Response<Incoming>,
    endpoint: &Endpoint,
    terminal: bool,
    stdin: bool,
) -> Result<Result<i32, (i32, String)>> {
    let upgraded = hyper::upgrade::on(response)
        .await
        .with_context(|| format!("{endpoint} did not upgrade the connection"))?;
    let (mut from, to) = tokio::io::split(TokioIo::new(upgraded));
    let (sender, frames) = mpsc::channel(INPUT_MAX);
    if terminal {
        tokio::spawn(sizes(sender.clone()));
    }
    tokio::spawn(input(sender, stdin));
    tokio::spawn(send(to, frames));
    loop {
        match exec::read(&mut from).await.context("the connection was interrupted")? {
            Some((Kind::Stdout, bytes)) => {
                std::io::stdout().write_all(&bytes)?;
                std::io::stdout().flush()?;
            }
            Some((Kind::Stderr, bytes)) => std::io::stderr().write_all(&bytes)?,
            Some((Kind::Exit, bytes)) => {
                return Ok(Ok(
                    <[u8; 4]>::try_from(bytes.as_slice()).map_or(255, i32::from_be_bytes)
                ));
            }
            Some((Kind::Failed, bytes)) => {
                return Ok(Err(exec::failure(&bytes)));
            }
            Some((Kind::Stdin | Kind::Resize, _)) => {}
            None => bail!("{endpoint} disconnected before the command ended"),
        }
    }
}

type Frame = (Kind, Vec<u8>);

/// Sends standard input, if wanted, and then its end. The task stays alive, because closing this
/// half of the connection would kill the command.
async fn input(to: mpsc::Sender<Frame>, wanted: bool) {
    if wanted {
        let mut stdin = tokio::io::stdin();
        let mut buffer = vec![0; INPUT_BYTES];
        while let Ok(n @ 1..) = stdin.read(&mut buffer).await {
            let bytes = buffer.get(..n).unwrap_or_default().to_vec();
            if to.send((Kind::Stdin, bytes)).await.is_err() {
                return;
            }
        }
    }
    let _ = to.send((Kind::Stdin, Vec::new())).await;
    to.closed().await;
}

/// Sends the terminal's size, now and on every change.
async fn sizes(to: mpsc::Sender<Frame>) {
    let Ok(mut changed) = signal(SignalKind::window_change()) else { return };
    loop {
        let (columns, rows) = terminal::size();
        let frame = (Kind::Resize, exec::size_bytes(columns, rows).to_vec());
        if to.send(frame).await.is_err() || changed.recv().await.is_none() {
            return;
        }
    }
}

async fn send(mut to: impl AsyncWrite + Unpin, mut frames: mpsc::Receiver<Frame>) {
    while let Some((kind, bytes)) = frames.recv().await {
        if exec::write(&mut to, kind, &bytes).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_given_or_passed_on() {
        let own = |name: &str| (name == "LANG").then(|| "C".to_owned());
        let pair = |name: &str, value: &str| Some((name.to_owned(), value.to_owned()));
        assert_eq!(variable("A=b=c", own), pair("A", "b=c"));
        assert_eq!(variable("A=", own), pair("A", ""));
        assert_eq!(variable("LANG", own), pair("LANG", "C"));
        assert_eq!(variable("NONE", own), None);
    }
}
