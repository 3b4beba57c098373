//! The agent's side of the [`helper`](crate::helper).

use std::io::{self, BufRead, BufReader, Write as _};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use storage::volumes::source::Sink;

use crate::helper::{ROLE, Reply, Request};
use crate::{Cause, Mounts};

/// A child without progress for this long is given up.
const SILENCE: Duration = Duration::from_secs(25);
/// A server that takes longer for a probe is reported as silent.
const PROBE_SILENCE: Duration = Duration::from_secs(8);
const STACK_BYTES: usize = 64 << 10;
/// What is read ahead of the agent; the child then waits.
const MESSAGES_MAX: usize = 2;

enum Message {
    Progress,
    Data(Vec<u8>),
    Reply(String),
}

/// The pipes of a child, which ends when they are closed.
pub(crate) struct Pipes {
    input: ChildStdin,
    messages: Receiver<Message>,
}

pub(crate) fn start() -> Result<(Child, Pipes), Cause> {
    let start = || -> io::Result<_> {
        let mut command = Command::new("/proc/self/exe");
        let command = command.arg(ROLE).env_clear().stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn()?;
        let pipes = child.stdin.take().zip(child.stdout.take());
        let (input, output) = pipes.ok_or(io::ErrorKind::BrokenPipe)?;
        let (sender, messages) = mpsc::sync_channel(MESSAGES_MAX);
        std::thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
            let mut output = BufReader::new(output);
            std::iter::from_fn(|| next_message(&mut output)).try_for_each(|it| sender.send(it))
        })?;
        Ok((child, Pipes { input, messages }))
    };
    start().map_err(Cause::io("start the mount helper"))
}

fn next_message(output: &mut dyn BufRead) -> Option<Message> {
    let mut line = String::new();
    output.read_line(&mut line).ok()?;
    match line.strip_suffix('\n')?.parse() {
        Ok(len) => {
            let mut piece = vec![0; len];
            output.read_exact(&mut piece).ok().map(|()| Message::Data(piece))
        }
        Err(_) if line == "\n" => Some(Message::Progress),
        Err(_) => Some(Message::Reply(line)),
    }
}

impl Pipes {
    /// Runs a request, and gives up if it makes no progress. The outer error is that of `sink`.
    pub(crate) fn call(
        &mut self,
        mounts: &Mounts,
        request: &Request,
        sink: &mut Sink<'_>,
    ) -> io::Result<Reply> {
        self.send(mounts, request);
        Ok(self.reply(SILENCE, sink)?.unwrap_or(Err(Cause::NoAnswer)))
    }

    /// A failure shows in the reply.
    fn send(&mut self, mounts: &Mounts, request: &Request) {
        let line = serde_json::to_string(&(mounts, request)).unwrap_or_default() + "\n";
        let _ = self.input.write_all(line.as_bytes());
    }

    /// `None` if the child is silent for too long.
    fn reply(&self, silence: Duration, sink: &mut Sink<'_>) -> io::Result<Option<Reply>> {
        let failed = |error: String| Err(Cause::io("run the mount helper")(error));
        loop {
            match self.messages.recv_timeout(silence) {
                Ok(Message::Progress) => {}
                Ok(Message::Data(piece)) => sink(piece)?,
                Ok(Message::Reply(line)) => {
                    let reply = serde_json::from_slice(line.as_bytes());
                    return Ok(Some(reply.unwrap_or_else(|error| failed(error.to_string()))));
                }
                Err(RecvTimeoutError::Timeout) => return Ok(None),
                Err(_) => return Ok(Some(failed("it ended early".into()))),
            }
        }
    }

    fn plain_reply(&self, silence: Duration) -> Option<Reply> {
        self.reply(silence, &mut |_| Ok(())).ok().flatten()
    }
}

/// Runs one request in a child of its own, and gives up if it makes no progress.
pub(crate) fn call(mounts: &Mounts, request: &Request) -> Reply {
    let (mut child, mut pipes) = start()?;
    pipes.send(mounts, request);
    let reply = pipes.plain_reply(SILENCE);
    // A release that is late must still unmap its image when Ceph is back.
    if reply.is_none() && !matches!(request, Request::Release { .. }) {
        let _ = child.kill();
    }
    reap(child);
    reply.unwrap_or(Err(Cause::NoAnswer))
}

/// Runs a request to its end, and calls `on_silence` if that takes long.
pub(crate) fn watch(mounts: &Mounts, request: &Request, on_silence: impl FnOnce()) -> Reply {
    let (child, mut pipes) = start()?;
    pipes.send(mounts, request);
    let reply = pipes.plain_reply(PROBE_SILENCE).or_else(|| {
        on_silence();
        pipes.plain_reply(Duration::MAX)
    });
    reap(child);
    reply.unwrap_or(Err(Cause::NoAnswer))
}

/// A child may be stuck in the kernel even after its reply, so nobody waits for it.
pub(crate) fn reap(mut child: Child) {
    let _ = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(move || child.wait());
}
