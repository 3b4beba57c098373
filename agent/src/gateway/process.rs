//! `quelead exchange`: the sandbox in which chitchat reads what one other site sends.
//!
//! chitchat panics on some malformed messages, and decompresses with a C library. Here that costs
//! the link to the site that sent them, not the agent. Both directions of descriptor 0 carry
//! frames: a little-endian `u32` length, then postcard bytes.

use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};

use containers::sandbox::{self, Helper};
use containers::seccomp::table::Verdict;
use crossbeam_channel::Sender;
use rustix::process::{Resource, Rlimit, setrlimit};
use sites::exchange::{self, Plan, Request, Response};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc;

/// The first argument of `quelead` that selects this role.
pub const ROLE: &str = "exchange";
/// Room for the largest key spaces on several links.
const MEMORY_BYTES_MAX: u64 = 256 << 20;
/// More than the exports that the map takes from one link. A longer frame ends the process.
const FRAME_BYTES_MAX: usize = 2 << 20;
/// Requests that wait for the process; further datagrams are dropped.
const REQUESTS_MAX: usize = 256;
const STACK_BYTES: usize = 128 << 10;
/// Enough for one socket, timers and memory. It can open no file or socket.
const CALLS: [&str; 19] = [
    "read",
    "write",
    "writev",
    "recvfrom",
    "sendto",
    "close",
    "epoll_ctl",
    "epoll_wait",
    "epoll_pwait",
    "clock_gettime",
    "getrandom",
    "futex",
    "brk",
    "mmap",
    "mremap",
    "munmap",
    "madvise",
    "rt_sigreturn",
    "exit_group",
];

/// The agent's handle. Dropping it kills the process.
pub(super) struct Process {
    pub(super) number: u64,
    child: Child,
    requests: Sender<Request>,
    /// As last sent.
    plan: Option<Plan>,
}

impl Process {
    /// `respond` gets each response until it returns false, and `None` at the end.
    pub(super) fn start(
        number: u64,
        respond: impl Fn(Option<Response>) -> bool + Send + 'static,
    ) -> io::Result<Self> {
        let (mut reader, far) = UnixStream::pair()?;
        let mut writer = reader.try_clone()?;
        let mut command = Command::new("/proc/self/exe");
        command.arg(ROLE).env_clear().stdin(OwnedFd::from(far)).stdout(Stdio::null());
        let (requests, queue) = crossbeam_channel::bounded::<Request>(REQUESTS_MAX);
        let process = Self { number, child: command.spawn()?, requests, plan: None };
        let thread = || std::thread::Builder::new().name(ROLE.into()).stack_size(STACK_BYTES);
        thread().spawn(move || queue.iter().try_for_each(|r| writer.write_all(&frame(&r)?)))?;
        thread().spawn(move || {
            while read_response(&mut reader).is_ok_and(|response| respond(Some(response))) {}
            respond(None);
        })?;
        Ok(process)
    }

    /// Returns false if the queue is full.
    pub(super) fn send(&self, request: Request) -> bool {
        self.requests.try_send(request).is_ok()
    }

    /// Sends a plan, unless the process has it.
    pub(super) fn plan(&mut self, plan: &Plan) {
        if self.plan.as_ref() != Some(plan) && self.send(Request::Plan(plan.clone())) {
            self.plan = Some(plan.clone());
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn frame(message: &impl serde::Serialize) -> io::Result<Vec<u8>> {
    let bytes = postcard::to_vec(message).map_err(io::Error::other)?;
    let len = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    Ok([&len.to_le_bytes()[..], &bytes].concat())
}

fn read_response(from: &mut UnixStream) -> io::Result<Response> {
    let mut len = [0; 4];
    from.read_exact(&mut len)?;
    let len = usize::try_from(u32::from_le_bytes(len)).ok().filter(|len| *len <= FRAME_BYTES_MAX);
    let mut bytes = vec![0; len.ok_or(io::ErrorKind::InvalidData)?];
    from.read_exact(&mut bytes)?;
    postcard::from_bytes(&bytes).map_err(io::Error::other)
}

/// Serves until the agent closes the socket. Returns the exit code.
#[must_use]
pub fn main() -> i32 {
    match serve() {
        Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => {
            eprintln!("quelead {ROLE}: {error}");
            1
        }
        _ => 0,
    }
}

fn serve() -> io::Result<()> {
    let agent = UnixStream::from(containers::sys::inherited_fd(0)?);
    agent.set_nonblocking(true)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    // chitchat's generator may open /dev/urandom at its first use, which the sandbox forbids.
    drop(rand::rng());
    let limit = Some(MEMORY_BYTES_MAX);
    setrlimit(Resource::Data, Rlimit { current: limit, maximum: limit })?;
    let profile = sandbox::profile(CALLS.map(|call| (call, Verdict::Allow)));
    runtime.block_on(async {
        let mut agent = tokio::net::UnixStream::from_std(agent)?;
        sandbox::confine(Helper::Exchange, &profile)?;
        let (mut reader, mut writer) = agent.split();
        let (requests, inbox) = mpsc::channel(REQUESTS_MAX);
        let (outbox, mut responses) = mpsc::unbounded_channel();
        let read = async {
            loop {
                let mut bytes = vec![0; reader.read_u32_le().await? as usize];
                reader.read_exact(&mut bytes).await?;
                let request = postcard::from_bytes(&bytes).map_err(io::Error::other)?;
                requests.send(request).await.map_err(|_| io::ErrorKind::BrokenPipe)?;
            }
        };
        let write = async {
            while let Some(response) = responses.recv().await {
                writer.write_all(&frame(&response)?).await?;
            }
            Ok(())
        };
        // Each link takes the next generation, so the milliseconds are spread out.
        let generation = setup::host::wall_ms() << 10;
        tokio::select! {
            ended = read => ended,
            ended = write => ended,
            () = exchange::run(generation, inbox, outbox) => Ok(()),
        }
    })
}
