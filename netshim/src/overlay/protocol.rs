//! The messages between the agent and the overlay process, over a Unix socket.
//!
//! An agent sends [`Command`]s only to a process of its own build. Everything else here is also
//! spoken between two builds at an upgrade, so variants may only be appended (`docs/formats.md`).

use std::io::{self, IoSlice, IoSliceMut, Read as _};
use std::mem::MaybeUninit;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use compact::BTreeMap;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{Config, LinkPeer, PathSignal, Peer};
use crate::forwarding::OwnPrefixes;
use crate::ipam::PodAddr;
use crate::keys::PublicKey;
use crate::names::DirectoryUpdate;
use crate::pmtu::PathState;
use crate::policy::{AllSides, Rules};
use crate::service::TableUpdate;
use crate::session::{LANES_PER_WORKER, WORKERS_MAX};
use crate::sites;

/// The most descriptors of one message: all sockets.
const FDS_MAX: usize = WORKERS_MAX * LANES_PER_WORKER as usize;
/// The process handles hostile packets, so the agent does not trust the length of its replies.
pub(super) const REPLY_BYTES_MAX: usize = 16 << 20;

/// The descriptors of a [`Slot`].
pub(super) type Fds = Arc<[OwnedFd]>;

/// What descriptors are for. The agent and the process both hold them, so either may restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Slot {
    /// The file of [`crate::status`].
    Status,
    /// As [`super::sockets::open`] makes them.
    Sockets,
    /// The queues of `mesh0`.
    Host,
    /// As [`crate::names::open`] makes them, for this address.
    Names(Ipv4Addr),
    /// The queues of a pod's TUN.
    Pod(PodAddr),
    /// The socket for other sites, and the links' and the node's end of a socket pair.
    Links,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    /// Asks for a [`Reply::Holds`] for each slot, and then a [`Reply::Described`].
    Describe,
    /// Has the process stop, send [`Reply::Retired`] and exit.
    Retire,
    Command(Command),
}

#[derive(Serialize, Deserialize)]
pub(super) enum Reply {
    /// Its descriptors are attached.
    Holds(Slot),
    /// The name of its build and its settings, from [`Command::Setup`].
    Described(String),
    /// Its sessions.
    Retired(Vec<u8>),
    /// The answer to [`Command::Poll`].
    News(News),
}

#[derive(Serialize, Deserialize)]
pub(super) enum Command {
    /// The descriptors are attached.
    Hold(Slot),
    Release(Slot),
    /// Releases all other slots.
    Retain(Vec<Slot>),
    /// The first command for a new process, after its status and its sockets.
    Setup {
        id: String,
        config: Box<Config>,
    },
    /// Has it restore the attached file of connections and these sessions, and carry packets.
    Start(Vec<u8>),
    Peers(Arc<[Peer]>, OwnPrefixes),
    Mtu(u16),
    /// The pods that must not run twice.
    Exclusive(Vec<Ipv4Addr>),
    ConntrackMax(u32),
    /// Without the apps' rules if those are unchanged.
    Rules(Arc<Rules>, Option<AllSides>),
    /// With `true`, all other services are gone.
    Services(Box<TableUpdate>, bool),
    Directory(Box<DirectoryUpdate>),
    /// The host's DNS servers and search domains.
    Resolvers(Vec<SocketAddr>, Vec<String>),
    Sites(Option<Arc<sites::Table>>),
    /// Starts the links on the descriptors of their slot, unless they run.
    Links(Box<Config>),
    LinkPeers(Vec<LinkPeer>),
    Message(PublicKey, Vec<u8>),
    Ping(PublicKey),
    /// Gives the workers all changes so far, as one.
    Apply,
    /// Asks all workers for an answer, and then writes this number to the status.
    Check(u64),
    /// Asks for news as soon as there is any. One reply at a time always fits the socket.
    Poll,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct News {
    /// The endpoints of peers with a session.
    pub(super) up: Vec<SocketAddr>,
    /// The paths with a smaller MTU than the pods'.
    pub(super) narrow: BTreeMap<SocketAddr, PathState>,
    pub(super) signals: Vec<(PublicKey, PathSignal)>,
    /// Control messages from other sites.
    pub(super) messages: Vec<(PublicKey, Vec<u8>)>,
}

/// Sends a message: its length in four bytes, which carry the descriptors, and its postcard.
pub(super) fn send(
    socket: &UnixStream,
    message: &impl Serialize,
    fds: &[OwnedFd],
) -> io::Result<()> {
    let mut bytes = vec![0; 4];
    postcard::to_extend(message, &mut bytes).map_err(io::Error::other)?;
    let len = u32::try_from(bytes.len() - 4).map_err(io::Error::other)?;
    bytes.splice(..4, len.to_be_bytes());
    send_bytes(socket, &bytes, fds)
}

fn send_bytes(socket: &UnixStream, mut bytes: &[u8], fds: &[OwnedFd]) -> io::Result<()> {
    let fds = Vec::from_iter(fds.iter().map(OwnedFd::as_fd));
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(FDS_MAX))];
    let mut ancillary = SendAncillaryBuffer::new(&mut space);
    if !fds.is_empty() && !ancillary.push(SendAncillaryMessage::ScmRights(&fds)) {
        return Err(io::ErrorKind::ArgumentListTooLong.into());
    }
    while !bytes.is_empty() {
        match sendmsg(socket, &[IoSlice::new(bytes)], &mut ancillary, SendFlags::NOSIGNAL) {
            Ok(sent) => bytes = bytes.get(sent..).unwrap_or_default(),
            Err(rustix::io::Errno::INTR) => continue,
            Err(errno) => return Err(errno.into()),
        }
        ancillary.clear();
    }
    Ok(())
}

/// Receives a message. It is `None` if this build does not know it.
pub(super) fn receive<T: DeserializeOwned>(
    socket: &UnixStream,
    bytes_max: usize,
) -> io::Result<(Option<T>, Vec<OwnedFd>)> {
    let (bytes, fds) = receive_bytes(socket, bytes_max)?;
    Ok((postcard::from_bytes(&bytes).ok(), fds))
}

fn receive_bytes(mut socket: &UnixStream, bytes_max: usize) -> io::Result<(Vec<u8>, Vec<OwnedFd>)> {
    let mut len = [0; 4];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(FDS_MAX))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let got = rustix::io::retry_on_intr(|| {
        recvmsg(socket, &mut [IoSliceMut::new(&mut len)], &mut ancillary, RecvFlags::CMSG_CLOEXEC)
    })?;
    let mut fds = Vec::new();
    for message in ancillary.drain() {
        if let RecvAncillaryMessage::ScmRights(rights) = message {
            fds.extend(rights);
        }
    }
    if got.flags.contains(rustix::net::ReturnFlags::CTRUNC) {
        return Err(rustix::io::Errno::MFILE.into());
    }
    socket.read_exact(len.get_mut(got.bytes..).unwrap_or_default())?;
    let len = u32::from_be_bytes(len) as usize;
    if len > bytes_max {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut bytes = vec![0; len];
    socket.read_exact(&mut bytes)?;
    Ok((bytes, fds))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(message: &impl Serialize) -> Vec<u8> {
        postcard::to_vec(message).unwrap()
    }

    #[test]
    fn the_messages_between_two_builds_keep_their_bytes() {
        assert_eq!([Request::Describe, Request::Retire].map(|it| bytes(&it)), [[0], [1]]);
        assert_eq!(bytes(&Reply::Described("a".into())), [1, 1, b'a']);
        assert_eq!(bytes(&Reply::Retired(vec![7])), [2, 1, 7]);
        let pod = PodAddr { ip4: [10, 0, 0, 2].into(), ip6: std::net::Ipv6Addr::LOCALHOST };
        for (slot, expected) in [
            (Slot::Status, &[0][..]),
            (Slot::Sockets, &[1]),
            (Slot::Host, &[2]),
            (Slot::Names([10, 0, 0, 1].into()), &[3, 10, 0, 0, 1]),
            (Slot::Pod(pod), &[&[4, 10, 0, 0, 2][..], &pod.ip6.octets()].concat()),
            (Slot::Links, &[5]),
        ] {
            assert_eq!(bytes(&Reply::Holds(slot)), [&[0], expected].concat());
        }
    }

    #[test]
    fn an_unknown_message_is_skipped_and_an_overlong_one_refused() {
        let (near, far) = UnixStream::pair().unwrap();
        send(&near, &99_u8, &[]).unwrap();
        send(&near, &Reply::Retired(vec![7; 100]), &[]).unwrap();
        assert!(receive::<Reply>(&far, 50).unwrap().0.is_none());
        assert!(receive::<Reply>(&far, 50).is_err());
    }
}
