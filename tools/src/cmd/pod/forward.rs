//! `quelea port-forward`: listens on loopback and forwards each connection to a replica's port.

use std::net::Ipv4Addr;

use anyhow::{Context as _, Result, bail};
use client::exec::FORWARD;
use client::routes;
use client::{Endpoint, empty};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};

use crate::cli;
use crate::context::Context;

/// The number of ports that one command can forward.
const PORTS_MAX: usize = 64;

pub(crate) async fn forward(context: &Context, args: &cli::PortForward) -> Result<()> {
    if args.ports.len() > PORTS_MAX {
        bail!("{} ports given; the limit is {PORTS_MAX}", args.ports.len());
    }
    let ports = args.ports.iter().map(|text| pair(text)).collect::<Result<Vec<_>>>()?;
    let (endpoint, pod) = context.find_pod(&args.pod).await?;
    let mut tasks = Vec::new();
    for (local, remote) in ports {
        let listener =
            TcpListener::bind((Ipv4Addr::LOCALHOST, local)).await.with_context(|| {
                format!(
                    "cannot listen on 127.0.0.1:{local}: choose another port, or 0 for a free one"
                )
            })?;
        println!("{} -> {} port {remote}", listener.local_addr()?, pod.name);
        let path = routes::forward(&pod.namespace, &pod.name, remote);
        tasks.push(tokio::spawn(listen(listener, endpoint.clone(), path, remote)));
    }
    for task in tasks {
        task.await.context("a listener ended")??;
    }
    Ok(())
}

async fn listen(
    listener: TcpListener,
    endpoint: Endpoint,
    path: String,
    remote: u16,
) -> Result<()> {
    loop {
        let (stream, peer) = listener.accept().await.context("cannot accept a connection")?;
        let (endpoint, path) = (endpoint.clone(), path.clone());
        tokio::spawn(async move {
            // A failed connection is reported and closed; the others continue.
            if let Err(error) = relay(stream, &endpoint, &path).await {
                eprintln!("connection from {peer} to port {remote}: {error:#}");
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

/// `8080:80`, or `80` for both.
fn pair(text: &str) -> Result<(u16, u16)> {
    let (local, remote) = text.split_once(':').unwrap_or((text, text));
    let wrong = || {
        format!(
            "{text:?} is not a port mapping: write LOCAL:REMOTE, such as 8080:80, with ports from 1 to 65535"
        )
    };
    // The integer parser's own message would not help.
    let local = local.parse().ok().with_context(wrong)?;
    let remote = remote.parse().ok().with_context(wrong)?;
    if remote == 0 {
        bail!("{}: the remote port cannot be 0", wrong());
    }
    Ok((local, remote))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_of_ports() {
        assert_eq!(pair("8080:80").unwrap(), (8080, 80));
        assert_eq!(pair("80").unwrap(), (80, 80));
        assert_eq!(pair("0:80").unwrap(), (0, 80));
        for bad in ["", "x", "80:", ":80", "1:2:3", "70000", "0", "1:0"] {
            assert!(pair(bad).is_err(), "{bad}");
        }
    }
}
