//! Checks the certificates that administrators have issued to nodes.
//!
//! A certificate never expires, so a former administrator could make one for any node. The chain
//! alone is therefore not enough: the key must also be the one in that node's key record. A node
//! looks that up in its keyring, and an operator in a file of the bundle.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use records::Keyring;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, SignatureScheme};

use crate::{Error, NODE_SUFFIX, hex, read_text};

/// The file in a bundle: on each line a node's name and its public key in hex.
pub const FILE: &str = "known-nodes";

/// Writes the nodes' keys into a bundle, once the flock has had an administrator.
///
/// # Errors
/// The file cannot be written.
pub fn remember(bundle: &Path, ring: &Keyring) -> Result<(), Error> {
    let path = bundle.join(FILE);
    let old = read_text(&path).ok();
    if old.is_none() && !ring.operators().iter().any(|(_, key)| key.is_admin()) {
        return Ok(());
    }
    let lines = ring.nodes().into_iter();
    let text: String =
        lines.map(|(name, key)| format!("{name} {}\n", hex::encode(&key.public))).collect();
    if old.as_ref() == Some(&text) {
        return Ok(());
    }
    crate::files::replace(&path, text.as_bytes(), 0o644)
}

/// Where a client finds the nodes' keys.
#[derive(Debug)]
pub(crate) enum Source {
    Keyring(Arc<Keyring>),
    /// A bundle. It may be older than a node, so it accepts one that it does not list.
    Bundle(PathBuf),
}

impl Source {
    fn accepts(&self, node: &str, public: &[u8; 32]) -> bool {
        match self {
            Self::Keyring(ring) => ring.node(node).is_some_and(|key| key.public == public),
            Self::Bundle(dir) => {
                let text = read_text(&dir.join(FILE)).unwrap_or_default();
                let known = text.lines().find_map(|it| it.strip_prefix(node)?.strip_prefix(' '));
                known.is_none_or(|known| known == hex::encode(public))
            }
        }
    }
}

#[derive(Debug)]
pub(crate) struct Verifier {
    pub(crate) chain: Arc<WebPkiServerVerifier>,
    pub(crate) keys: Source,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let verified = self.chain.verify_server_cert(leaf, issuers, name, ocsp, now)?;
        let name = name.to_str();
        let node = name.strip_suffix(NODE_SUFFIX).unwrap_or(&name);
        let is_known = || crate::tls::public_key(leaf).is_ok_and(|it| self.keys.accepts(node, &it));
        if issuers.is_empty() || is_known() {
            return Ok(verified);
        }
        Err(rustls::Error::General(format!(
            "the certificate of {node} is from an administrator, and not for the key that is known \
             for {node}; if it was replaced, run `quelea flock operator ls` through another node"
        )))
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("TLS 1.2 is not supported".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chain.verify_tls13_signature(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}
