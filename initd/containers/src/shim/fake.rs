//! A scripted shim without containers, for testing a shim's clients.

use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::io::Errno;
use rustix::net;

use super::client::socket_address;
use super::message::{recv_with_fds, send_with_fds};
use super::wire;
pub use super::wire::{Reply, Request};
use crate::error::{Error, Result};

/// The shim's end of a pod directory's socket, for one client.
#[derive(Debug)]
pub struct FakeShim {
    listener: OwnedFd,
    client: Option<OwnedFd>,
}

impl FakeShim {
    /// Listens in a pod's directory, where [`Shim::attach`](super::Shim::attach) looks for a shim.
    ///
    /// # Errors
    /// [`Error::Sys`], for example if the socket is in use.
    pub fn listen(dir: &Path) -> Result<Self> {
        let fail = |op| move |e| Error::sys(op, dir.display(), e);
        let (kind, flags) = (net::SocketType::SEQPACKET, net::SocketFlags::CLOEXEC);
        let flags = flags | net::SocketFlags::NONBLOCK;
        let listener = net::socket_with(net::AddressFamily::UNIX, kind, flags, None);
        let listener = listener.map_err(fail("socket"))?;
        let (_dir, address) = socket_address(dir)?;
        net::bind(&listener, &address).map_err(fail("bind"))?;
        net::listen(&listener, 1).map_err(fail("listen"))?;
        Ok(Self { listener, client: None })
    }

    /// The client's next request with its descriptors, if there is one.
    ///
    /// # Errors
    /// [`Error::Sys`] when the socket fails.
    pub fn asked(&mut self) -> Result<Option<(Request, Vec<OwnedFd>)>> {
        let Some(client) = self.client()? else { return Ok(None) };
        let mut buffer = vec![0; wire::MESSAGE_BYTES_MAX];
        match recv_with_fds(client, &mut buffer) {
            Ok((0, _)) | Err(Errno::AGAIN) => Ok(None),
            Ok((len, fds)) => {
                let request = wire::decode(buffer.get(..len).unwrap_or_default())?;
                Ok(request.map(|request| (request, fds)))
            }
            Err(e) => Err(Error::sys("receive from", "client", e)),
        }
    }

    /// Sends a reply to the client.
    ///
    /// # Errors
    /// [`Error::Gone`] without a client, [`Error::Sys`] when it does not take it.
    pub fn say(&mut self, reply: &Reply, fds: &[BorrowedFd<'_>]) -> Result<()> {
        let client = self.client()?.ok_or(Error::Gone { dir: "client".into() })?;
        send_with_fds(client, &wire::encode(reply)?, fds)
            .map_err(|e| Error::sys("send to", "client", e))
    }

    /// Closes the client's connection, as a shim does that ends.
    pub fn hang_up(&mut self) {
        self.client = None;
    }

    fn client(&mut self) -> Result<Option<BorrowedFd<'_>>> {
        if self.client.is_none() {
            let flags = net::SocketFlags::CLOEXEC | net::SocketFlags::NONBLOCK;
            self.client = match net::accept_with(&self.listener, flags) {
                Ok(client) => Some(client),
                Err(Errno::AGAIN) => None,
                Err(e) => return Err(Error::sys("accept on", "shim", e)),
            };
        }
        Ok(self.client.as_ref().map(|client| client.as_fd()))
    }
}
