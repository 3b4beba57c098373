//! The HTTP CONNECT proxy through which a dev flock's nodes reach registries. Its listener is on
//! the flock's bridge, but its thread is in the machine's own network. Network namespaces are per
//! thread, so it starts before the supervisor leaves that network.

use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, mpsc};

use anyhow::{Context as _, Result};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use ops_context::report::Reporter;

/// The port on the bridge.
pub(super) const PROXY_PORT: u16 = 3128;

/// A proxy that has no listener yet.
pub(super) struct Proxy(mpsc::Sender<TcpListener>);

impl Proxy {
    /// Starts the proxy's thread in the caller's network namespace.
    pub(super) fn start(reporter: Arc<dyn Reporter>) -> Result<Self> {
        let (sender, receiver) = mpsc::channel::<TcpListener>();
        let run = move || {
            let Ok(listener) = receiver.recv() else { return };
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let served = runtime.and_then(|runtime| runtime.block_on(serve(listener)));
            if let Err(error) = served {
                reporter.note(&format!("the dev flock's registry proxy stopped: {error}"));
            }
        };
        std::thread::Builder::new().name("proxy".into()).spawn(run)?;
        Ok(Self(sender))
    }

    /// Binds the listener in the caller's network namespace.
    pub(super) fn listen(self, at: SocketAddr) -> Result<SocketAddr> {
        let listener = TcpListener::bind(at).with_context(|| format!("cannot listen on {at}"))?;
        listener.set_nonblocking(true)?;
        self.0
            .send(listener)
            .ok()
            .context("the thread of the dev flock's registry proxy ended unexpectedly")?;
        Ok(at)
    }
}

async fn serve(listener: TcpListener) -> std::io::Result<()> {
    let listener = tokio::net::TcpListener::from_std(listener)?;
    loop {
        let (stream, _) = listener.accept().await?;
        // A broken connection concerns only its client.
        tokio::spawn(async move { drop(tunnel(stream).await) });
    }
}

async fn tunnel(mut client: TcpStream) -> std::io::Result<()> {
    let connected = match quelea_http::tunnel::read_request(&mut client).await {
        Ok((host, port)) => quelea_http::connect(&host, port).await,
        Err(error) => Err(error),
    };
    match connected {
        Ok(mut server) => {
            client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
            tokio::io::copy_bidirectional(&mut client, &mut server).await.map(drop)
        }
        Err(error) => client.write_all(format!("HTTP/1.1 502 {error}\r\n\r\n").as_bytes()).await,
    }
}
