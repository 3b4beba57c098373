//! The TLS of an `https` probe. As in Kubernetes, any certificate passes: the probe asks whether
//! the pod's own server works, not who it is.

use std::io::{self, Read, Write};
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use rustix::net::SendFlags;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, ClientConnection, DigitallySignedStruct, Error, SignatureScheme};

use super::{ANSWER_BYTES_MAX, CHUNK_BYTES, Fault};

/// Reads in one turn, so that a server that never pauses cannot hold up the shim.
const READS_MAX: usize = 16;

#[derive(Debug)]
pub(super) struct Session(ClientConnection);

fn fault(error: impl ToString) -> Fault {
    Fault::Tls { reason: error.to_string() }
}

impl Session {
    pub(super) fn new(request: &[u8]) -> Result<Self, Fault> {
        #[expect(deprecated, reason = "ADR 004 says why TLS stays on ring")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier =
            AnyCertificate(provider.signature_verification_algorithms.supported_schemes());
        let builder = ClientConfig::builder_with_provider(provider);
        let builder = builder.with_safe_default_protocol_versions().map_err(fault)?.dangerous();
        let mut config =
            builder.with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth();
        config.resumption = rustls::client::Resumption::disabled();
        // An address sends no server name.
        let name = ServerName::from(Ipv4Addr::LOCALHOST);
        let mut connection = ClientConnection::new(Arc::new(config), name).map_err(fault)?;
        connection.writer().write_all(request).map_err(fault)?;
        Ok(Self(connection))
    }

    pub(super) fn wants_write(&self) -> bool {
        self.0.wants_write()
    }

    /// Sends and receives without waiting, and appends the response to `answer`.
    pub(super) fn advance(&mut self, socket: &OwnedFd, answer: &mut Vec<u8>) -> Result<(), Fault> {
        let mut chunk = [0; CHUNK_BYTES];
        for _ in 0..READS_MAX {
            let sent = self.0.write_tls(&mut Socket(socket));
            match sent.and_then(|_| self.0.read_tls(&mut Socket(socket))) {
                Ok(0) => return Err(Fault::Closed),
                Ok(_) => _ = self.0.process_new_packets().map_err(fault)?,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(fault(error)),
            }
            while let Ok(len @ 1..) = self.0.reader().read(&mut chunk) {
                answer.extend_from_slice(chunk.get(..len).unwrap_or_default());
            }
            if answer.len() > ANSWER_BYTES_MAX {
                return Err(Fault::TooLong);
            }
        }
        Ok(())
    }
}

struct Socket<'a>(&'a OwnedFd);

impl Read for Socket<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        Ok(rustix::io::read(self.0, buffer)?)
    }
}

impl Write for Socket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(rustix::net::send(self.0, bytes, SendFlags::NOSIGNAL)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[derive(Debug)]
struct AnyCertificate(Vec<SignatureScheme>);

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
        self.0.clone()
    }
}
