//! `quelead netfs`, and how the agent calls it.
//!
//! The request is JSON on standard input. The child writes an empty line whenever the server has
//! answered, and at last its result as a line of JSON.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use containers::userns::IdMap;
use serde::{Deserialize, Serialize};

use crate::{Cause, Contents, Mounts, PodVolume, Restore, Share, mount, release};

/// The first argument of `quelead` that selects this role.
pub const ROLE: &str = "netfs";
/// A child without progress for this long is given up.
const SILENCE: Duration = Duration::from_secs(25);
/// A server that takes longer for a probe is reported as silent.
const PROBE_SILENCE: Duration = Duration::from_secs(8);
const STACK_BYTES: usize = 64 << 10;

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    Mount { volume: PodVolume, ids: IdMap },
    Test(Share),
    Provision(Share),
    Delete(Share),
    Stage(Share, Restore),
    Commit(Share, Restore),
    Probe { name: String },
    Release { cgroups: Vec<PathBuf> },
}

type Reply = Result<Contents, Cause>;

/// Runs one request, and returns the exit code.
#[must_use]
pub fn main() -> i32 {
    let Ok((mounts, request)) = serde_json::from_reader(io::stdin().lock()) else { return 2 };
    let done = |()| Contents::default();
    // Closing the last descriptor of a mount may block, so those stay open until after the reply.
    let mut open = Vec::new();
    let reply: Reply = match request {
        Request::Mount { volume, ids } => mount::for_pod(&mounts, &volume, ids).map(done),
        Request::Test(share) => mount::test(&mounts, &share).map(done),
        Request::Provision(share) => mount::provision(&mounts, &share),
        Request::Delete(share) => mount::delete(&mounts, &share).map(done),
        Request::Stage(share, files) => {
            mount::restore(&mounts, &share, |dir, offset| files.stage(dir, offset)).map(done)
        }
        Request::Commit(share, files) => {
            mount::restore(&mounts, &share, |dir, offset| files.commit(dir, offset)).map(done)
        }
        Request::Probe { name } => mount::probe(&mounts, &name).map(done),
        Request::Release { cgroups } => release::all(&mounts, &cgroups, &mut open).map(done),
    };
    let line = serde_json::to_string(&reply).unwrap_or_default();
    i32::from(writeln!(io::stdout(), "{line}").is_err())
}

/// Tells the agent that the server still answers.
pub(crate) fn report_progress() {
    // Without an agent the work is finished all the same.
    let _ = writeln!(io::stdout());
}

/// Runs a request, and gives up if it makes no progress.
pub(crate) fn call(mounts: &Mounts, request: &Request) -> Reply {
    let (mut child, lines) = start(mounts, request)?;
    let reply = next_reply(&lines, SILENCE);
    // A release that is late must still unmap its image when Ceph is back.
    if reply.is_none() && !matches!(request, Request::Release { .. }) {
        let _ = child.kill();
    }
    reap(child);
    reply.unwrap_or(Err(Cause::NoAnswer))
}

/// Runs a request to its end, and calls `on_silence` if that takes long.
pub(crate) fn watch(mounts: &Mounts, request: &Request, on_silence: impl FnOnce()) -> Reply {
    let (child, lines) = start(mounts, request)?;
    let reply = next_reply(&lines, PROBE_SILENCE).or_else(|| {
        on_silence();
        next_reply(&lines, Duration::MAX)
    });
    reap(child);
    reply.unwrap_or(Err(Cause::NoAnswer))
}

fn start(mounts: &Mounts, request: &Request) -> Result<(Child, Receiver<String>), Cause> {
    let start = || -> io::Result<_> {
        let mut command = Command::new("/proc/self/exe");
        let command = command.arg(ROLE).env_clear().stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn()?;
        let pipes = child.stdin.take().zip(child.stdout.take());
        let (mut input, output) = pipes.ok_or(io::ErrorKind::BrokenPipe)?;
        input.write_all(&serde_json::to_vec(&(mounts, request))?)?;
        let (sender, lines) = mpsc::channel();
        std::thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
            BufReader::new(output).lines().map_while(Result::ok).try_for_each(|l| sender.send(l))
        })?;
        Ok((child, lines))
    };
    start().map_err(Cause::io("start the mount helper"))
}

/// `None` if the child is silent for too long.
fn next_reply(lines: &Receiver<String>, silence: Duration) -> Option<Reply> {
    let failed = Cause::io("run the mount helper");
    loop {
        return match lines.recv_timeout(silence) {
            Ok(line) if line.is_empty() => continue,
            Ok(line) => {
                Some(serde_json::from_str(&line).unwrap_or_else(|e| Err(failed(e.to_string()))))
            }
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => Some(Err(failed("it ended early".into()))),
        };
    }
}

/// A child may be stuck in the kernel even after its reply, so nobody waits for it.
fn reap(mut child: Child) {
    let _ = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(move || child.wait());
}
