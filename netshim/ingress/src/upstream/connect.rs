//! Opens a connection to a replica.

use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use rustix::net::sockopt;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use tokio::net::{TcpSocket, TcpStream};
use tokio_rustls::TlsConnector;

use super::Target;
use crate::pages::Page;
use crate::streams::Stream;

/// Attempts when a connection is refused. Each goes to the next replica.
const TRIES: u32 = 4;
/// The pause before the last attempt, in case the app's only replica is restarting.
const PAUSE: Duration = Duration::from_millis(250);
/// Long enough for SYN retransmissions to reach four replicas, and to outlast a restart of the
/// agent, which carries the packets. The fourth is sent after 15 s.
const TIMEOUT: Duration = Duration::from_secs(16);

/// For HTTP/1.1 and for HTTP/2.
static CONNECTORS: LazyLock<[Option<TlsConnector>; 2]> =
    LazyLock::new(|| [connector(b"http/1.1"), connector(b"h2")]);

pub(super) async fn connect(target: &Target, http2: bool) -> Result<Stream, Page> {
    let connected = async {
        let stream = tcp(target).await.inspect_err(|error| target.log("connecting to", error));
        let stream = stream.map_err(|_| Page::NoReplica)?;
        // Only an optimization, so errors are ignored.
        let _ = stream.set_nodelay(true);
        let Some(name) = &target.server_name else { return Ok(Stream::to_replica(stream)) };
        let name = ServerName::try_from(name.to_string());
        let name = name.unwrap_or_else(|_| ServerName::from(*target.address.ip()));
        let connector = CONNECTORS[usize::from(http2)].as_ref().ok_or(Page::BackendTls)?;
        let stream = Box::pin(connector.connect(name, stream)).await;
        let stream = stream.inspect_err(|error| target.log("the TLS handshake with", error));
        stream.map(Stream::to_replica).map_err(|_| Page::BackendTls)
    };
    let in_time = tokio::time::timeout(TIMEOUT, connected).await;
    in_time.inspect_err(|error| target.log("connecting to", error)).unwrap_or(Err(Page::NoReplica))
}

async fn tcp(target: &Target) -> io::Result<TcpStream> {
    let mut tries = 1;
    loop {
        let socket = TcpSocket::new_v4()?;
        // The chosen replica may be the one that refuses, so only the first attempt insists on it.
        if let Some((tos, ttl)) = target.affinity.filter(|_| tries == 1).map(|it| it.to_header()) {
            sockopt::set_ip_tos(&socket, tos)?;
            sockopt::set_ip_ttl(&socket, ttl.into())?;
        }
        match socket.connect(target.address.into()).await {
            Err(error) if tries < TRIES && error.kind() == io::ErrorKind::ConnectionRefused => {}
            result => return result,
        }
        tries += 1;
        if tries == TRIES {
            tokio::time::sleep(PAUSE).await;
        }
    }
}

fn connector(protocol: &[u8]) -> Option<TlsConnector> {
    let builder = ClientConfig::builder_with_provider(Arc::new(pki::tls_provider()));
    let builder = builder.with_safe_default_protocol_versions().ok()?.dangerous();
    let builder = builder.with_custom_certificate_verifier(Arc::new(AnyCertificate));
    let mut config = builder.with_no_client_auth();
    config.alpn_protocols = vec![protocol.to_vec()];
    Some(Arc::new(config).into())
}

/// Replicas make their own certificates. The overlay has already authenticated and encrypted the
/// path to them, so TLS adds nothing to verify.
#[derive(Debug)]
struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        pki::tls_provider().signature_verification_algorithms.supported_schemes()
    }
}
