//! Accepts connections, with or without TLS.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use axum::{Extension, Router};
use hyper_util::service::TowerToHyperService;
use rustls::ServerConfig;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

/// Further connections wait in the kernel's queue.
const CONNECTIONS_MAX: usize = 1024;
/// For the TLS handshake, and for the head of each request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(20);

/// The address that a request came from.
#[derive(Clone, Copy)]
pub(super) struct Peer(pub(super) IpAddr);

pub(super) fn tls(certificate: Arc<CertifiedKey>) -> Result<TlsAcceptor> {
    let provider = Arc::new(pki::tls_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(certificate)));
    Ok(Arc::new(config).into())
}

pub(super) async fn run(
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
    router: Router,
) -> Result<()> {
    raise_file_limit();
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let slot = slots.clone().acquire_owned().await?;
        let Ok((stream, peer)) = listener.accept().await else {
            // The process may be out of descriptors until a connection ends.
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        let _ = stream.set_nodelay(true);
        let routes = Router::new().fallback_service(router.clone());
        let service = TowerToHyperService::new(routes.layer(Extension(Peer(peer.ip()))));
        let tls = tls.clone();
        tokio::spawn(async move {
            match tls {
                None => quelea_http::serve(stream, service, Some(HEAD_TIMEOUT)).await,
                Some(tls) => {
                    if let Ok(Ok(stream)) = timeout(HEAD_TIMEOUT, tls.accept(stream)).await {
                        quelea_http::serve(stream, service, Some(HEAD_TIMEOUT)).await;
                    }
                }
            }
            drop(slot);
        });
    }
}

/// Each followed log has a connection to its node, and the usual soft limit is 1,024 files.
fn raise_file_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
}
