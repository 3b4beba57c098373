//! `quelea exec` runs a command in a replica, `quelea app run-once` in a new pod, and `quelea pod
//! attach` connects to a main process. All relay the output and, on request, the input and the
//! terminal.

use std::io::IsTerminal as _;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use client::Endpoint;
use client::exec::{self, Kind};
use client::types::{Exec, Pod};
use tokio::io::AsyncReadExt as _;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use crate::cli;
use crate::ops::context::Context;
use crate::ops::failure::interruptible;
use crate::ops::pod::exec::{Exit, Frame, Session};
use crate::ops::project::run_once;
use crate::output::session;
use crate::terminal::{self, Raw};

/// The chunk size of input.
const INPUT_BYTES: usize = 16 * 1024;
/// The number of queued input chunks; beyond it, reading from standard input pauses.
const INPUT_MAX: usize = 8;
/// A program is killed this long after Ctrl-C, or by a second one.
const INTERRUPT_GRACE: Duration = Duration::from_secs(5);

/// Runs a command and returns its exit code.
pub(crate) async fn exec(context: &Context, args: &cli::Exec) -> Result<ExitCode> {
    let (endpoint, pod) = context.find_pod(&args.pod).await?;
    let stdin = args.process.stdin || takes_redirection(context, args.process.tty);
    let request = request(&args.process, args.container.clone(), args.argv.clone())?;
    let exit = run(endpoint, &pod, &request, stdin).await?;
    Ok(session::finish(exit, &args.argv, &pod).into())
}

/// Whether to pass standard input on without `-i`, as `docker compose exec` does. Nothing may be
/// taken from a script's own input, so this is only for an unread file, which is opened again.
fn takes_redirection(context: &Context, has_terminal: bool) -> bool {
    let stdin = std::io::stdin();
    if stdin.is_terminal() || !rustix::io::ioctl_fionread(&stdin).is_ok_and(|bytes| bytes > 0) {
        return false;
    }
    let is_taken = !has_terminal
        && rustix::fs::tell(&stdin) == Ok(0)
        && std::fs::File::open("/proc/self/fd/0")
            .is_ok_and(|file| nix::unistd::dup2_stdin(file).is_ok());
    if !is_taken {
        context.reporter().warn("the command gets no standard input; pass -i for that");
    }
    is_taken
}

/// Runs a command in a pod of its own and returns its exit code.
pub(crate) async fn run_once(context: &Context, args: &cli::RunOnce) -> Result<ExitCode> {
    let (app, container, entrypoint) =
        (args.app.clone(), args.container.clone(), args.entrypoint.clone());
    let request = request(&args.process, container.clone(), Vec::new())?;
    let wanted =
        run_once::Request { app, container, entrypoint, args: args.argv.clone(), stand_ins: None };
    let (job, timeout) = (
        run_once::create_with_consent(context, &wanted, &args.force).await?,
        Duration::from_secs(args.timeout),
    );
    let stdin = args.process.stdin || takes_redirection(context, args.process.tty);
    let code = interruptible(async {
        let (pod, _lease) = run_once::pod(context, &job, timeout).await?;
        let exit = run(context.reach(&pod.node).await?, &pod, &request, stdin).await?;
        Ok(session::finish(exit, &args.argv, &pod).into())
    });
    let code = tokio::select! {
        code = code => code,
        Some(code) = terminated(SignalKind::terminate()) => Ok(code),
        Some(code) = terminated(SignalKind::hangup()) => Ok(code),
    };
    if let Err(error) = run_once::delete(context, &job, timeout).await {
        context.note(format!("{error:#}; delete the job with `quelea rm {job}`"));
    }
    code
}

/// Runs the command of a job from [`run_once::create`], without input, and returns its exit code.
pub(crate) async fn run_job(
    context: &Context,
    job: &str,
    argv: &[String],
    timeout: Duration,
) -> Result<u8> {
    let (pod, _lease) = run_once::pod(context, job, timeout).await?;
    let exit = run(
        context.reach(&pod.node).await?,
        &pod,
        &request(&cli::Process::default(), None, Vec::new())?,
        false,
    )
    .await?;
    Ok(session::finish(exit, argv, &pod))
}

/// Waits for a signal, and returns the exit code that a shell would report. A signal that is
/// ignored stays so.
async fn terminated(kind: SignalKind) -> Option<ExitCode> {
    let number = u8::try_from(kind.as_raw_value()).ok()?;
    if crate::sys::is_ignored(number.into()) {
        return None;
    }
    signal(kind).ok()?.recv().await.map(|()| ExitCode::from(128 + number))
}

pub(super) fn request(
    args: &cli::Process,
    container: Option<String>,
    argv: Vec<String>,
) -> Result<Exec> {
    let mut env = Vec::new();
    if args.tty {
        let term = std::env::var("TERM").unwrap_or_else(|_| "xterm".to_owned());
        env.push(("TERM".to_owned(), term));
    }
    env.extend(args.env.iter().filter_map(|pair| variable(pair, |name| std::env::var(name).ok())));
    if !args.workdir.is_empty() && !args.workdir.starts_with('/') {
        bail!("--workdir {} is not an absolute path", args.workdir);
    }
    let (user, workdir) = (args.user.clone(), args.workdir.clone());
    let size = args.tty.then(terminal::size);
    Ok(Exec { container, argv, env, terminal: args.tty, size, user, workdir })
}

/// The terminal is restored when it returns.
async fn run(endpoint: Endpoint, pod: &Pod, request: &Exec, stdin: bool) -> Result<Exit> {
    let _raw = request.terminal.then(Raw::enter).transpose()?;
    relay(Session::exec(endpoint, pod, request).await?, request.terminal, stdin).await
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
    let attached = Session::attach(endpoint, &pod, args.container.as_deref()).await?;
    let takes_input = attached.takes_input() && !args.no_stdin;
    let terminal = attached.has_terminal() && takes_input && std::io::stdin().is_terminal();
    if !takes_input && !args.no_stdin {
        eprintln!("{} accepts no input: its spec does not set `stdin`", pod.name);
    }
    if terminal {
        eprintln!(
            "attached to {}; to detach and leave it running, close this terminal or kill `quelea` from another",
            pod.name
        );
    }
    let raw = terminal.then(Raw::enter).transpose()?;
    let ended = relay(attached, terminal, takes_input).await;
    drop(raw);
    match ended?.failure {
        None => Ok(ExitCode::SUCCESS),
        Some(why) => bail!("{}: {why}", pod.name),
    }
}

/// Connects a session to this process's standard streams and terminal.
pub(super) async fn relay(with: Session, terminal: bool, stdin: bool) -> Result<Exit> {
    relay_frames(with, mpsc::channel(INPUT_MAX), terminal, stdin).await
}

/// The same without a terminal. Ctrl-C goes to the program, so that it can write its last output.
pub(super) async fn relay_interrupt(with: Session, stdin: bool) -> Result<Exit> {
    let (sender, frames) = mpsc::channel(INPUT_MAX);
    let interrupt = async {
        let _ = terminated(SignalKind::interrupt()).await?;
        let again = async {
            let _ = sender.send((Kind::Interrupt, Vec::new())).await;
            terminated(SignalKind::interrupt()).await
        };
        let _ = tokio::time::timeout(INTERRUPT_GRACE, again).await;
        Some(Exit { code: 130, failure: None })
    };
    crate::sys::release_interrupt();
    tokio::select! {
        biased;
        Some(exit) = interrupt => Ok(exit),
        exit = relay_frames(with, (sender.clone(), frames), false, stdin) => exit,
    }
}

async fn relay_frames(
    with: Session,
    (sender, frames): (mpsc::Sender<Frame>, mpsc::Receiver<Frame>),
    terminal: bool,
    stdin: bool,
) -> Result<Exit> {
    if terminal {
        tokio::spawn(sizes(sender.clone()));
    }
    tokio::spawn(input(sender, stdin));
    with.relay(frames, &mut session::write).await
}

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
