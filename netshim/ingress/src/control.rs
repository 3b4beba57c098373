//! The agent's end of an ingress process.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use crate::wire::{self, Answer, Order, Setup};

/// A process that answers nothing for so long is given up.
const ANSWER_WAIT: Duration = Duration::from_secs(10);

/// Names the program that this process runs: two builds differ, and the same file started twice does not.
#[must_use]
pub fn build() -> String {
    // Also of a file that was replaced meanwhile.
    let program = std::fs::metadata("/proc/self/exe");
    program.map_or_else(
        |_| String::new(),
        |file| format!("{}:{}:{}:{}", file.dev(), file.ino(), file.size(), file.mtime()),
    )
}

/// A connection to the process.
#[derive(Debug)]
pub struct Control {
    socket: UnixStream,
    /// What it said last.
    pub last: Answer,
}

impl Control {
    /// Connects to a process that runs.
    ///
    /// # Errors
    /// There is none, or it does not answer.
    pub fn connect(path: &Path) -> io::Result<Self> {
        let socket = UnixStream::connect(path)?;
        socket.set_read_timeout(Some(ANSWER_WAIT))?;
        socket.set_write_timeout(Some(ANSWER_WAIT))?;
        let mut control = Self { socket, last: Answer::default() };
        control.ask(&Order::default(), &[])?;
        Ok(control)
    }

    /// Readable without a question once the process has gone.
    #[must_use]
    pub fn socket(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    fn ask(&mut self, order: &Order, fds: &[BorrowedFd<'_>]) -> io::Result<Vec<OwnedFd>> {
        wire::send(&self.socket, order, fds)?;
        let answer = wire::receive::<Answer>(&self.socket)?;
        let (answer, fds) = answer.ok_or(io::ErrorKind::UnexpectedEof)?;
        self.last = answer;
        Ok(fds)
    }

    /// Asks how it is.
    ///
    /// # Errors
    /// It has gone.
    pub fn look(&mut self) -> io::Result<()> {
        self.ask(&Order::default(), &[]).map(drop)
    }

    /// Gives it all routes and certificates.
    ///
    /// # Errors
    /// It has gone.
    pub fn serve(&mut self, setup: Setup) -> io::Result<()> {
        self.ask(&Order { serve: Some(setup), ..Order::default() }, &[]).map(drop)
    }

    /// Gives it the file of [`crate::counters`].
    ///
    /// # Errors
    /// It has gone.
    pub fn count(&mut self, file: BorrowedFd<'_>) -> io::Result<()> {
        self.ask(&Order { counters: true, ..Order::default() }, &[file]).map(drop)
    }

    /// Gives it listening sockets, each with its port and whether it is for HTTPS.
    ///
    /// # Errors
    /// It has gone.
    pub fn listen(&mut self, sockets: &[((u16, bool), OwnedFd)]) -> io::Result<()> {
        let listen = sockets.iter().map(|(at, _)| *at).collect();
        let fds: Vec<BorrowedFd<'_>> = sockets.iter().map(|(_, fd)| fd.as_fd()).collect();
        self.ask(&Order { listen, ..Order::default() }, &fds).map(drop)
    }

    /// Has it finish and end; returns its listening sockets, in which new connections wait meanwhile.
    ///
    /// # Errors
    /// It has gone.
    pub fn retire(mut self) -> io::Result<Vec<((u16, bool), OwnedFd)>> {
        let fds = self.ask(&Order { retire: true, ..Order::default() }, &[])?;
        Ok(self.last.listening.iter().copied().zip(fds).collect())
    }
}

/// Listens at a port of all addresses that this machine has.
///
/// # Errors
/// The port is another program's, for one.
pub fn bind(port: u16) -> io::Result<OwnedFd> {
    let of = |ip: SocketAddr| TcpListener::bind(ip);
    // One socket for both where there is IPv6, unless somebody has changed that (`bindv6only`).
    let listener =
        of((Ipv6Addr::UNSPECIFIED, port).into()).or_else(|error| match error.kind() {
            io::ErrorKind::AddrInUse => Err(error),
            _ => of((Ipv4Addr::UNSPECIFIED, port).into()),
        })?;
    // Connections queue here while the process is replaced. The kernel caps it at somaxconn.
    rustix::net::listen(&listener, i32::MAX)?;
    listener.set_nonblocking(true)?;
    Ok(listener.into())
}
