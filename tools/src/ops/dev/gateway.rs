//! Forwards 127.0.0.1:80 and :443 of the machine to a dev flock's ingress, so that a browser
//! reaches `https://NAME.localhost`. The ports are taken only while an app publishes a host name.

use std::fs::File;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use nix::sched::{CloneFlags, setns};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch::Receiver;
use tokio::time::{sleep, timeout};

use crate::ops::dev_flocks::DevNode;

const POLL: Duration = Duration::from_millis(250);
/// A killed node does not even refuse connections.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);

/// Starts a thread in the caller's network, the flock's. `machine` is the machine's namespace.
pub(super) fn start(machine: File, nodes: Receiver<Vec<DevNode>>) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let both =
        async move { tokio::join!(serve(80, &machine, &nodes), serve(443, &machine, &nodes)) };
    std::thread::Builder::new().name("gateway".into()).spawn(move || runtime.block_on(both))?;
    Ok(())
}

fn has_ingress(node: &DevNode) -> bool {
    node.dir().join("run/ingress").exists()
}

async fn serve(port: u16, machine: &File, nodes: &Receiver<Vec<DevNode>>) {
    let mut listener = None;
    loop {
        let needed = nodes.borrow().iter().any(has_ingress);
        listener = if needed { listener.or_else(|| bind(port, machine)) } else { None };
        match &listener {
            Some(listener) => {
                while let Ok(Ok((client, _))) = timeout(POLL, listener.accept()).await {
                    tokio::spawn(forward(client, port, nodes.borrow().clone()));
                }
            }
            None => sleep(POLL).await,
        }
    }
}

/// `None` while another program has the port.
fn bind(port: u16, machine: &File) -> Option<TcpListener> {
    let bind = || {
        setns(machine, CloneFlags::CLONE_NEWNET).ok()?;
        std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok()
    };
    let listener = std::thread::scope(|scope| scope.spawn(bind).join()).ok()??;
    listener.set_nonblocking(true).ok()?;
    TcpListener::from_std(listener).ok()
}

async fn forward(mut client: TcpStream, port: u16, nodes: Vec<DevNode>) {
    for node in nodes.iter().filter(|node| has_ingress(node)) {
        let connect = TcpStream::connect((node.address.as_str(), port));
        if let Ok(Ok(mut ingress)) = timeout(CONNECT_TIMEOUT, connect).await {
            // Either side may disconnect at any time.
            let _ = (client.set_nodelay(true), ingress.set_nodelay(true));
            let _ = tokio::io::copy_bidirectional(&mut client, &mut ingress).await;
            return;
        }
    }
}
