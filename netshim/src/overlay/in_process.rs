//! Threads in place of the overlay process, for tests and benchmarks.

use std::io;
use std::net::Shutdown;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use super::{Launcher, Process};
use crate::lock::lock;

#[derive(Clone)]
struct Server {
    address: SocketAddr,
    /// Closing this makes it exit.
    stop: Arc<UnixStream>,
    thread: Arc<Mutex<Option<JoinHandle<io::Result<()>>>>>,
}

impl Server {
    fn connect(&self) -> io::Result<Process> {
        let own = self.clone();
        let socket = UnixStream::connect_addr(&self.address)?;
        Ok(Process { socket, kill: Box::new(move || own.kill()) })
    }

    fn kill(&self) {
        let _ = self.stop.shutdown(Shutdown::Both);
        let _ = lock(&self.thread).take().map(JoinHandle::join);
    }
}

/// Its clones find the same server, as one agent finds the process of another.
#[derive(Clone, Default)]
pub struct InProcess {
    started: Option<Server>,
    published: Arc<Mutex<Option<Server>>>,
}

impl InProcess {
    /// Ends the running server without a handover, as a crash does.
    pub fn kill(&self) {
        let server = lock(&self.published).clone();
        server.inspect(Server::kill);
    }
}

impl Launcher for InProcess {
    fn connect(&mut self) -> Option<Process> {
        lock(&self.published).as_ref()?.connect().ok()
    }

    fn start(&mut self) -> io::Result<Process> {
        static STARTED: AtomicU64 = AtomicU64::new(0);
        let name = format!("overlay-{}-{}", std::process::id(), STARTED.fetch_add(1, Relaxed));
        let address = SocketAddr::from_abstract_name(name)?;
        let (listener, (stop, stopped)) = (UnixListener::bind_addr(&address)?, UnixStream::pair()?);
        let serve =
            move || super::serve(&listener, Some((std::os::fd::AsFd::as_fd(&stopped), &|| true)));
        let thread = std::thread::Builder::new().name("overlay-control".into()).spawn(serve)?;
        let server = Server { address, stop: stop.into(), thread: Arc::new(Some(thread).into()) };
        self.started.insert(server).connect()
    }

    fn publish(&mut self) {
        *lock(&self.published) = self.started.take();
    }
}
