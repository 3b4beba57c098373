//! Listens on loopback and forwards each connection to a replica's port.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use anyhow::{Context as _, Result};
use client::exec::FORWARD;
use client::routes;
use client::types::Pod;
use client::{Endpoint, empty};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};

use ops_context::context::Context;
use ops_context::report::Reporter;

/// Forwards each `(local, remote)` pair of ports until a listener fails. `on_listen` gets each
/// bound address, with the pod and the remote port.
pub async fn forward(
    context: &Context,
    replica: &str,
    ports: &[(u16, u16)],
    on_listen: &mut dyn FnMut(SocketAddr, &Pod, u16),
) -> Result<()> {
    let (endpoint, pod) = context.find_pod(replica).await?;
    let mut tasks = Vec::new();
    for &(local, remote) in ports {
        // A dev flock gives way if it has published this port.
        #[cfg(target_os = "linux")]
        ops_dev::local_ports(Some(local));
        let listener =
            TcpListener::bind((Ipv4Addr::LOCALHOST, local)).await.with_context(|| {
                format!(
                    "cannot listen on 127.0.0.1:{local}: choose another port, or 0 for a free one"
                )
            })?;
        on_listen(listener.local_addr()?, &pod, remote);
        let path = routes::forward(&pod.namespace, &pod.name, remote);
        let reporter = context.reporter.clone();
        tasks.push(tokio::spawn(listen(listener, endpoint.clone(), path, remote, reporter)));
    }
    for task in tasks {
        task.await.context("a port-forward listener stopped unexpectedly")??;
    }
    Ok(())
}

async fn listen(
    listener: TcpListener,
    endpoint: Endpoint,
    path: String,
    remote: u16,
    reporter: Arc<dyn Reporter>,
) -> Result<()> {
    loop {
        let (stream, peer) = listener.accept().await.context("cannot accept a connection")?;
        let (endpoint, path, reporter) = (endpoint.clone(), path.clone(), reporter.clone());
        tokio::spawn(async move {
            // A failed connection is reported and closed; the others continue.
            if let Err(error) = relay(stream, &endpoint, &path).await {
                reporter.note(&format!("connection from {peer} to port {remote}: {error:#}"));
            }
        });
    }
}

async fn relay(mut stream: TcpStream, endpoint: &Endpoint, path: &str) -> Result<()> {
    stream.set_nodelay(true)?;
    let response = endpoint.upgrade(path, empty(), FORWARD).await?;
    let upgraded = hyper::upgrade::on(response).await.context("the node closed the connection")?;
    let mut remote = TokioIo::new(upgraded);
    // When either side closes, its data has been delivered and both are closed.
    let _ = tokio::io::copy_bidirectional(&mut stream, &mut remote).await;
    Ok(())
}
