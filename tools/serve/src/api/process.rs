//! Runs each upload in a process of its own, whose memory and time the kernel limits (ADR 046).
//!
//! Most uploads are small, and several run at once. One that exceeds the small limits starts again
//! with the large ones, which only one process has at a time.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use super::task::{Order, Report, Task, WRITES};
use super::upload::RawUpload;
use crate::limits::Limits;
use crate::problem::{Problem, Reason};
use crate::sys::{NO_MEMORY_CODE, exit_without_memory};
use crate::worker::exhausted;
use ops_context::workspace::Workspace;

/// `quelea` is an upload's process if it is started under this name.
pub const PROGRAM_NAME: &str = "quelea-upload";

/// Until the first write. It is below the time for which other changes wait for their turn.
const PLANNING_TIMEOUT: Duration = Duration::from_secs(100);
/// The CPU time of a process that has begun to write, which should not be stopped half-way.
const WRITING_CPU_S_MAX: u64 = 120;
const REPORT_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Size {
    #[default]
    Small,
    Large,
}

impl Size {
    const fn memory_bytes_max(self) -> u64 {
        match self {
            Self::Small => 24 << 20,
            Self::Large => 256 << 20,
        }
    }

    const fn cpu_s_max(self) -> u64 {
        match self {
            Self::Small => 2,
            Self::Large => 20,
        }
    }
}

/// Sets the soft limit, as far as the service's own hard limit allows.
fn limit(resource: Resource, soft: u64) -> io::Result<()> {
    let Rlimit { maximum, .. } = getrlimit(resource);
    let current = Some(maximum.map_or(soft, |hard| hard.min(soft)));
    Ok(setrlimit(resource, Rlimit { current, maximum })?)
}

/// Limits the calling process. `RLIMIT_DATA` covers all of the heap since Linux 4.7.
pub(super) fn confine(size: Size) -> io::Result<()> {
    exit_without_memory();
    limit(Resource::Core, 0)?;
    limit(Resource::Cpu, size.cpu_s_max())?;
    #[cfg(target_os = "linux")]
    {
        limit(Resource::Data, size.memory_bytes_max())?;
        rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
        // Without /proc, the kernel chooses its victim by size alone.
        let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    }
    Ok(())
}

/// Gives the calling process room to finish a change that it has planned within its limits.
pub(super) fn raise_limits() -> io::Result<()> {
    limit(Resource::Cpu, WRITING_CPU_S_MAX)?;
    limit(Resource::Data, Size::Large.memory_bytes_max())
}

/// It is killed on drop, and its files are deleted then.
struct Process {
    child: Child,
    _files: Workspace,
}

impl Process {
    fn start() -> Result<(Self, UnixStream)> {
        let (own, other) = std::os::unix::net::UnixStream::pair()?;
        own.set_nonblocking(true)?;
        // The program's file may have been replaced by another version.
        let program = match cfg!(target_os = "linux") {
            true => "/proc/self/exe".into(),
            false => std::env::current_exe()?,
        };
        let (files, mut command) = (Workspace::create()?, Command::new(program));
        command.arg0(PROGRAM_NAME).env("TMPDIR", files.path());
        let child = command.stdin(OwnedFd::from(other)).stdout(Stdio::null()).spawn();
        let process = Self { child: child.map_err(|error| exhausted(&error))?, _files: files };
        Ok((process, UnixStream::from_std(own)?))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// How one process has ended.
enum End {
    Reported(Report),
    /// It has reached the limit that the text names, and has changed nothing.
    Exceeded(String),
}

/// The limit that has ended a process, if one has.
fn exceeded_limit(status: ExitStatus, size: Size) -> Option<String> {
    let is = |signal: Signal| status.signal() == Some(signal.as_raw());
    if is(Signal::XCPU) {
        return Some(format!("{} s of CPU time", size.cpu_s_max()));
    }
    let lacks_memory = status.code() == Some(NO_MEMORY_CODE) || is(Signal::KILL);
    lacks_memory.then(|| format!("{} MiB of memory", size.memory_bytes_max() >> 20))
}

fn too_large(limit: &str) -> anyhow::Error {
    let message = format!(
        "the files take more than {limit} to convert and plan, which is the service's limit; \
         nothing was submitted. Split them, or deploy them with `quelea run`"
    );
    Problem::new(Reason::TooLarge, message).into()
}

/// One upload of a caller.
pub(super) struct Job<'a> {
    pub(super) limits: &'a Limits,
    pub(super) client: &'a str,
    pub(super) project: &'a str,
    pub(super) upload: &'a RawUpload,
}

impl Job<'_> {
    /// Returns the task's report, and the size that it has needed. Dropping the future kills the
    /// process.
    pub(super) async fn run(&self, task: &Task, mut size: Size) -> Result<(Report, Size)> {
        loop {
            let _permits = match size {
                Size::Small => vec![self.limits.small_process().await?],
                Size::Large => self.limits.large_process(self.client).await?.into(),
            };
            match self.attempt(task, size).await? {
                End::Reported(report) => return Ok((report, size)),
                End::Exceeded(limit) if size == Size::Large => return Err(too_large(&limit)),
                End::Exceeded(_) => size = Size::Large,
            }
        }
    }

    async fn attempt(&self, task: &Task, size: Size) -> Result<End> {
        let (mut process, mut socket) = Process::start()?;
        let (RawUpload { is_json, body }, project) = (self.upload, self.project.to_owned());
        let order = Order { task, size, project, is_json: *is_json, body_bytes: body.len() };
        let (order, mut output) = (serde_json::to_string(&order)? + "\n", Vec::new());
        let first_output = async {
            socket.write_all(order.as_bytes()).await?;
            socket.write_all(body).await?;
            socket.read_buf(&mut output).await
        };
        // If the socket fails, the process's status has the cause.
        if tokio::time::timeout(PLANNING_TIMEOUT, first_output).await.is_err() {
            return Err(too_large(&format!("{} s", PLANNING_TIMEOUT.as_secs())));
        }
        let _ = socket.take(REPORT_BYTES_MAX as u64).read_to_end(&mut output).await;
        if output.len() >= REPORT_BYTES_MAX {
            return Err(too_large(&format!("{} MiB of output", REPORT_BYTES_MAX >> 20)));
        }
        let after_writes = output.strip_prefix(WRITES);
        if let Ok(report) = serde_json::from_slice(after_writes.unwrap_or(&output)) {
            return Ok(End::Reported(report));
        }
        // It has closed its socket, so it is ending.
        let status = process.child.wait().context("cannot wait for the upload's process")?;
        let effect = match exceeded_limit(status, size) {
            _ if after_writes.is_some() => "the change may be in effect, and can be repeated",
            Some(limit) => return Ok(End::Exceeded(limit)),
            None => "nothing was submitted",
        };
        let message =
            format!("internal error: the upload's process has ended ({status}); {effect}");
        Err(Problem::new(Reason::Internal, message).into())
    }
}
