//! Finds the probes among this machine's processes, and gives them orders.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::time::Duration;

use anyhow::{Context as _, Result};
use nix::sched::{CloneFlags, setns};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Probe {
    pub(super) service: String,
    pid: u32,
    socket: String,
}

/// Runs `work` in the network namespace of a process.
pub(super) fn beside<T: Send>(pid: u32, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let enter = || {
        setns(File::open(format!("/proc/{pid}/ns/net"))?, CloneFlags::CLONE_NEWNET)?;
        work()
    };
    std::thread::scope(|scope| scope.spawn(enter).join()).ok().context("a thread panicked")?
}

/// The probes that take orders and whose names begin with `prefix`, by service.
pub(super) fn find(prefix: &str) -> Vec<Probe> {
    let probe = |entry: fs::DirEntry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let read = |name| fs::read_to_string(entry.path().join(name)).ok();
        read("comm").filter(|name| name == "probe\n")?;
        read("cmdline").filter(|line| !line.contains("\0health") && !line.contains("\0hook"))?;
        let socket =
            read("environ")?.split('\0').find_map(|it| it.strip_prefix("PROBE="))?.to_owned();
        let probe = Probe { service: socket.strip_prefix(prefix)?.to_owned(), pid, socket };
        probe.send("").is_ok().then_some(probe)
    };
    let mut probes =
        Vec::from_iter(fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(probe));
    probes.sort();
    probes
}

impl Probe {
    /// The answer is the rest of the stream.
    pub(super) fn send(&self, order: &str) -> Result<UnixStream> {
        let address = SocketAddr::from_abstract_name(&self.socket)?;
        let mut stream = beside(self.pid, || Ok(UnixStream::connect_addr(&address)?))?;
        stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
        writeln!(stream, "{order}")?;
        Ok(stream)
    }

    pub(super) fn ask(&self, order: &str) -> Result<String> {
        let answer = self.send(order).and_then(|stream| Ok(io::read_to_string(stream)?));
        answer.with_context(|| format!("{} does not answer `{order}`", self.service))
    }
}
