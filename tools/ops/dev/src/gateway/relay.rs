//! Carries the traffic of one port from the machine's network to a node.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{io, net};

use anyhow::Result;
use compact::BTreeMap;
use nix::sched::{CloneFlags, setns};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::sync::watch::Receiver;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

use super::{Backend, POLL, Port, Routes};
use ops_context::input;

/// After this time the next node is tried. It covers one lost SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
/// A UDP client is forgotten when it has had no reply for this long.
const FLOW_TIMEOUT: Duration = Duration::from_secs(30);
/// Datagrams of further clients of a port are dropped.
const FLOWS_MAX: usize = 256;
const DATAGRAM_BYTES_MAX: usize = 1 << 16;

/// Makes a socket in another network namespace.
fn within<T: Send>(network: &File, make: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let enter =
        || setns(network, CloneFlags::CLONE_NEWNET).map_err(Into::into).and_then(|()| make());
    std::thread::scope(|scope| scope.spawn(enter).join())
        .unwrap_or(Err(io::ErrorKind::Other.into()))
}

impl Backend {
    /// Makes a socket in a network from which its address can be reached.
    fn socket<T: Send>(&self, make: impl FnOnce() -> io::Result<T> + Send) -> Result<T> {
        if !self.address.is_loopback() {
            return Ok(make()?);
        }
        let pid: u32 = input::SETTINGS.read_text(self.node.pid_path())?.trim().parse()?;
        Ok(within(&File::open(format!("/proc/{pid}/ns/net"))?, make)?)
    }
}

pub(super) fn start(
    machine: &File,
    port: Port,
    routes: Receiver<Arc<Routes>>,
) -> Result<JoinHandle<()>> {
    let local = (Ipv4Addr::LOCALHOST, port.number);
    let backends = move || routes.borrow().get(&port).cloned().unwrap_or_default();
    if !port.is_tcp {
        let socket = asynchronous(within(machine, || net::UdpSocket::bind(local))?)?;
        return Ok(tokio::spawn(relay_datagrams(socket, port.number, backends)));
    }
    let listener = within(machine, || net::TcpListener::bind(local))?;
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;
    Ok(tokio::spawn(async move {
        loop {
            match listener.accept().await {
                Ok((client, _)) => {
                    drop(tokio::spawn(relay_stream(client, port.number, backends())))
                }
                // The descriptors may have run out.
                Err(_) => sleep(POLL).await,
            }
        }
    }))
}

async fn relay_stream(mut client: TcpStream, port: u16, backends: Vec<Backend>) {
    for backend in backends {
        let Ok(socket) = backend.socket(TcpSocket::new_v4) else { continue };
        let connect = socket.connect((backend.address, port).into());
        if let Ok(Ok(mut server)) = timeout(CONNECT_TIMEOUT, connect).await {
            // Either side may disconnect at any time.
            let _ = (client.set_nodelay(true), server.set_nodelay(true));
            let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
            return;
        }
    }
}

fn asynchronous(socket: net::UdpSocket) -> io::Result<Arc<UdpSocket>> {
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket).map(Arc::new)
}

/// Each client gets a socket towards the node, by which its replies are told apart.
async fn relay_datagrams(local: Arc<UdpSocket>, port: u16, backends: impl Fn() -> Vec<Backend>) {
    let (mut flows, mut repliers) =
        (BTreeMap::<SocketAddr, Weak<UdpSocket>>::new(), JoinSet::new());
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    while let Ok((size, client)) = local.recv_from(&mut buffer).await {
        while let Some(Ok(ended)) = repliers.try_join_next() {
            flows.remove(&ended);
        }
        let server = flows.get(&client).and_then(Weak::upgrade).or_else(|| {
            let backend = backends().into_iter().next().filter(|_| flows.len() < FLOWS_MAX)?;
            let socket =
                backend.socket(|| net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))).ok()?;
            socket.connect((backend.address, port)).ok()?;
            let server = asynchronous(socket).ok()?;
            flows.insert(client, Arc::downgrade(&server));
            repliers.spawn(relay_replies(server.clone(), local.clone(), client));
            Some(server)
        });
        if let Some(server) = server {
            // A datagram may be lost.
            let _ = server.send(&buffer[..size]).await;
        }
    }
}

/// Returns the client when its flow has ended.
async fn relay_replies(
    server: Arc<UdpSocket>,
    local: Arc<UdpSocket>,
    client: SocketAddr,
) -> SocketAddr {
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    while let Ok(Ok(size)) = timeout(FLOW_TIMEOUT, server.recv(&mut buffer)).await {
        let _ = local.send_to(&buffer[..size], client).await;
    }
    client
}
