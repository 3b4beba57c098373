//! The agent's client for the control socket of an ingress process.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use crate::wire::{self, Command, Reply, Setup};

/// The timeout for each reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// Identifies the running executable by its file. It differs between builds, but not between runs.
#[must_use]
pub fn build() -> String {
    // This works even if the file has been replaced.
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
    /// The process's latest reply.
    pub last: Reply,
}

impl Control {
    /// Connects to a running process.
    ///
    /// # Errors
    /// No process is listening, or it does not reply.
    #[inline]
    pub fn connect(path: &Path) -> io::Result<Self> {
        let socket = UnixStream::connect(path)?;
        socket.set_read_timeout(Some(REPLY_TIMEOUT))?;
        socket.set_write_timeout(Some(REPLY_TIMEOUT))?;
        let mut control = Self { socket, last: Reply::default() };
        control.request(&Command::default(), &[])?;
        Ok(control)
    }

    /// The socket becomes readable by itself only when the process exits.
    #[must_use]
    pub fn socket(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    #[inline]
    fn request(&mut self, command: &Command, fds: &[BorrowedFd<'_>]) -> io::Result<Vec<OwnedFd>> {
        wire::send(&self.socket, command, fds)?;
        let reply = wire::receive::<Reply>(&self.socket)?;
        let (reply, fds) = reply.ok_or(io::ErrorKind::UnexpectedEof)?;
        self.last = reply;
        Ok(fds)
    }

    /// Updates [`Control::last`].
    ///
    /// # Errors
    /// The process has exited.
    #[inline]
    pub fn refresh(&mut self) -> io::Result<()> {
        self.request(&Command::default(), &[]).map(drop)
    }

    /// Takes the lines that the process has logged.
    ///
    /// # Errors
    /// The process has exited.
    #[inline]
    pub fn take_log(&mut self) -> io::Result<Vec<String>> {
        self.request(&Command { log: true, ..Command::default() }, &[])?;
        Ok(std::mem::take(&mut self.last.log))
    }

    /// Replaces all routes and certificates.
    ///
    /// # Errors
    /// The process has exited.
    #[inline]
    pub fn serve(&mut self, setup: Setup) -> io::Result<()> {
        self.request(&Command { serve: Some(setup), ..Command::default() }, &[]).map(drop)
    }

    /// Passes the file of [`crate::counters`].
    ///
    /// # Errors
    /// The process has exited.
    #[inline]
    pub fn count(&mut self, file: BorrowedFd<'_>) -> io::Result<()> {
        self.request(&Command { counters: true, ..Command::default() }, &[file]).map(drop)
    }

    /// Passes listening sockets, each with its port and whether it is for HTTPS.
    ///
    /// # Errors
    /// The process has exited.
    #[inline]
    pub fn listen(&mut self, sockets: &[((u16, bool), OwnedFd)]) -> io::Result<()> {
        let listen = sockets.iter().map(|(at, _)| *at).collect();
        let fds: Vec<BorrowedFd<'_>> = sockets.iter().map(|(_, fd)| fd.as_fd()).collect();
        self.request(&Command { listen, ..Command::default() }, &fds).map(drop)
    }

    /// Tells the process to drain and exit. Returns its listening sockets, on which new connections
    /// queue meanwhile.
    ///
    /// # Errors
    /// The process has exited.
    #[inline]
    pub fn retire(mut self) -> io::Result<Vec<((u16, bool), OwnedFd)>> {
        let fds = self.request(&Command { retire: true, ..Command::default() }, &[])?;
        Ok(self.last.listening.iter().copied().zip(fds).collect())
    }
}

/// Listens on a port on all local addresses.
///
/// # Errors
/// For example, the port is in use.
pub fn bind(port: u16) -> io::Result<OwnedFd> {
    let of = |ip: SocketAddr| TcpListener::bind(ip);
    // One IPv6 socket serves both families, unless the `bindv6only` sysctl is set.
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
