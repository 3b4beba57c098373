//! What agent and ingress process say to each other: each message a length of four bytes, then JSON; descriptors come beside the length.
//!
//! The process outlives the agent: either may be of a later build. Unknown keys are passed over, an unknown kind of message is answered
//! as any other.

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

use crate::certificate::Certificate;
use crate::routes::Route;

/// Listening sockets in one message.
pub const SOCKETS_MAX: usize = 8;
/// Longest message: some thousand certificates.
const MESSAGE_BYTES_MAX: u32 = 64 << 20;

/// What the agent says.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Order {
    /// All routes and certificates from now on.
    pub serve: Option<Setup>,
    /// Listen there, too: the port of each socket beside this message, and whether it is for HTTPS.
    pub listen: Vec<(u16, bool)>,
    /// Give back the listening sockets, finish the connections that there are, and end.
    pub retire: bool,
    /// The descriptor beside this message is the file of [`crate::counters`].
    pub counters: bool,
}

/// What requests are answered by.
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
    pub proxies: Vec<(std::net::Ipv4Addr, u8)>,
    /// How long a client may idle, take for a request head, or pause in a body.
    pub client_timeout_ms: Option<u64>,
}

/// What the process answers to each message.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Answer {
    /// The program that it runs: see [`crate::control::build`].
    pub build: String,
    /// Where it listens; after `retire` the sockets beside this message.
    pub listening: Vec<(u16, bool)>,
    /// Open connections of clients.
    pub connections: u64,
}

/// Sends one message.
///
/// # Errors
/// The other end has gone, or does not read.
pub fn send<T: Serialize>(
    socket: &UnixStream,
    message: &T,
    fds: &[BorrowedFd<'_>],
) -> io::Result<()> {
    let bytes = serde_json::to_vec(message)?;
    let len = u32::try_from(bytes.len()).ok().filter(|len| *len <= MESSAGE_BYTES_MAX);
    let len = len.ok_or_else(|| io::Error::other("a message of more than 64 MiB"))?.to_be_bytes();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(SOCKETS_MAX))];
    let mut ancillary = SendAncillaryBuffer::new(&mut space);
    if !fds.is_empty() && !ancillary.push(SendAncillaryMessage::ScmRights(fds)) {
        return Err(io::Error::other("too many sockets in one message"));
    }
    // Four bytes go whole into an empty buffer, and the buffer is empty: messages are answered in turn.
    sendmsg(socket.as_fd(), &[IoSlice::new(&len)], &mut ancillary, SendFlags::NOSIGNAL)?;
    let mut socket = socket;
    socket.write_all(&bytes)
}

/// Receives one message. `None`: the other end has closed.
///
/// # Errors
/// The connection broke, or what came is no message.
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
        return Err(io::Error::other("a message of more than 64 MiB"));
    }
    let mut bytes = Vec::new();
    socket.take(len.into()).read_to_end(&mut bytes)?;
    Ok(Some((serde_json::from_slice(&bytes)?, fds)))
}
