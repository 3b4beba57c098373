//! The control protocol between agent and ingress process. A message is a four-byte length followed
//! by JSON. Descriptors are attached to the length.
//!
//! The process outlives the agent, so either may be the later version. Unknown fields are ignored,
//! and every message gets a reply.

use std::io::{self, IoSlice, IoSliceMut, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::options::Range;
use crate::routes::Route;

/// Listening sockets in one message.
const SOCKETS_MAX: usize = 8;
/// Enough for several thousand certificates.
const MESSAGE_BYTES_MAX: u32 = 64 << 20;

/// The name of the certificate for clients that send no server name.
pub const DEFAULT_HOST: &str = "default.invalid";

/// A message from the agent.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Command {
    /// Replaces all routes and certificates.
    pub serve: Option<Setup>,
    /// Adds listeners: the port of each attached socket, and whether it is for HTTPS.
    pub listen: Vec<(u16, bool)>,
    /// Return the listening sockets, drain the connections, and exit.
    pub retire: bool,
    /// The attached descriptor is the file of [`crate::counters`].
    pub counters: bool,
    /// Return the lines that were logged since the last such command.
    pub log: bool,
}

/// A certificate as sent to the ingress process. No `Debug`: it holds a key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// The SNI names that it serves, possibly wildcards.
    pub hosts: Vec<String>,
    /// The chain, leaf first, and the private key.
    pub pem: String,
}

/// The process's complete configuration.
#[derive(Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Setup {
    pub routes: Vec<Route>,
    pub certificates: Vec<Certificate>,
    /// Of the ACME account's key, for HTTP-01.
    pub thumbprint: String,
    /// Pending TLS-ALPN-01 challenges: host and key authorization.
    pub challenges: Vec<(String, String)>,
    /// Connections from these ranges start with a PROXY header.
    pub proxies: Vec<Range>,
    /// Peers whose `X-Forwarded-For` and `X-Forwarded-Proto` count on all routes.
    pub trusted_proxies: Vec<Range>,
    /// How long a client may idle, take for a request head, or pause in a body.
    pub client_timeout_ms: Option<u64>,
    /// Log upstream errors.
    pub debug: bool,
    /// The addresses of the nodes, in order. Pods arrive from them.
    pub nodes: Vec<std::net::IpAddr>,
}

/// The process's reply to every message.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reply {
    /// Its executable; see [`crate::control::build`].
    pub build: String,
    /// Its listeners. After `retire`, their sockets are attached in this order.
    pub listening: Vec<(u16, bool)>,
    /// Open connections of clients.
    pub connections: u64,
    /// See [`Command::log`].
    pub log: Vec<String>,
}

/// Sends one message.
///
/// # Errors
/// The peer has closed the socket or is not reading.
pub fn send<T: Serialize>(
    socket: &UnixStream,
    message: &T,
    fds: &[BorrowedFd<'_>],
) -> io::Result<()> {
    let bytes = serde_json::to_vec(message)?;
    let len = u32::try_from(bytes.len()).ok().filter(|len| *len <= MESSAGE_BYTES_MAX);
    let len = len
        .ok_or_else(|| {
            io::Error::other(
                "the routes and certificates for the ingress exceed 64 \
            MiB",
            )
        })?
        .to_be_bytes();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(SOCKETS_MAX))];
    let mut ancillary = SendAncillaryBuffer::new(&mut space);
    if !fds.is_empty() && !ancillary.push(SendAncillaryMessage::ScmRights(fds)) {
        return Err(io::Error::other("too many listening ports for the ingress process"));
    }
    // Requests and replies alternate, so the buffer is empty and the four bytes are sent at once.
    sendmsg(socket.as_fd(), &[IoSlice::new(&len)], &mut ancillary, SendFlags::NOSIGNAL)?;
    let mut socket = socket;
    socket.write_all(&bytes)
}

/// Receives one message. `None`: the other end has closed.
///
/// # Errors
/// The connection broke, or the message is malformed.
pub fn receive<T: DeserializeOwned>(socket: &UnixStream) -> io::Result<Option<(T, Vec<OwnedFd>)>> {
    let mut len = [0; 4];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(SOCKETS_MAX))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let parts = &mut [IoSliceMut::new(&mut len)];
    let got = recvmsg(socket.as_fd(), parts, &mut ancillary, RecvFlags::CMSG_CLOEXEC)?;
    let mut fds = Vec::new();
    for message in ancillary.drain() {
        if let RecvAncillaryMessage::ScmRights(rights) = message {
            fds.extend(rights);
        }
    }
    match got.bytes {
        0 => return Ok(None),
        4 => {}
        _ => return Err(io::ErrorKind::UnexpectedEof.into()),
    }
    let len = u32::from_be_bytes(len);
    if len > MESSAGE_BYTES_MAX {
        return Err(io::Error::other("the routes and certificates for the ingress exceed 64 MiB"));
    }
    let mut bytes = Vec::new();
    socket.take(len.into()).read_to_end(&mut bytes)?;
    Ok(Some((serde_json::from_slice(&bytes)?, fds)))
}
