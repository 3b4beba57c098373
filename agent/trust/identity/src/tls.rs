//! Mutual TLS 1.3 for operators and nodes, with certificates from the flock's CA.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::ring::{cipher_suite, kx_group, sign::any_eddsa_type};
use rustls::crypto::{
    CryptoProvider, GetRandomFailed, KeyProvider, SecureRandom, WebPkiSupportedAlgorithms,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::SigningKey;
use rustls::{ClientConfig, RootCertStore, ServerConfig, SignatureScheme};

use crate::Error;
use crate::known_nodes::{Source, Verifier};
use crate::{NODE_SUFFIX, OPERATOR_SUFFIX};

/// The client of a connection, identified by its certificate or by the unix socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    /// Root on this machine, through the unix socket.
    Root,
    /// An operator, by a certificate of the flock's authority.
    Operator(Peer),
    /// A node, by a certificate of the flock's authority.
    Node(Peer),
}

/// The subject of a verified certificate. The key records decide whether it is still valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub name: String,
    /// Its Ed25519 public key.
    pub public: [u8; 32],
    /// The source address. For a relayed connection, it is the relaying node's.
    pub from: SocketAddr,
}

/// The DNS names in a certificate.
pub(crate) fn dns_names(cert: &CertificateDer<'_>) -> Result<Vec<String>, Error> {
    let cert = webpki::EndEntityCert::try_from(cert)
        .map_err(|e| Error::Certificate { reason: e.to_string() })?;
    Ok(cert.valid_dns_names().map(str::to_owned).collect())
}

/// The `curl --pinnedpubkey` argument for a node with this Ed25519 key.
#[must_use]
pub fn curl_pin(public: &[u8; 32]) -> String {
    let info = pki::ed25519::public_key_info(public);
    let digest = ring::digest::digest(&ring::digest::SHA256, &info);
    format!("sha256//{}", crate::base64::encode(digest.as_ref()))
}

/// The Ed25519 key of a certificate.
pub fn public_key(cert: &CertificateDer<'_>) -> Result<[u8; 32], Error> {
    let parsed = webpki::EndEntityCert::try_from(cert)
        .map_err(|e| Error::Certificate { reason: e.to_string() })?;
    Ok(pki::ed25519::read_public_key_info(&parsed.subject_public_key_info())?)
}

/// The public key of the flock's authority, from a bundle or a node's credentials.
pub fn authority(credentials: &Path) -> Result<[u8; 32], Error> {
    public_key(&crate::read_cert(&credentials.join("ca.pem"))?)
}

/// Identifies the holder of a verified certificate; `None` if it is neither a node nor an operator.
pub fn caller(cert: &CertificateDer<'_>, from: SocketAddr) -> Option<Caller> {
    let public = public_key(cert).ok()?;
    let peer = |name: &str| Peer { name: name.to_owned(), public, from };
    dns_names(cert).ok()?.iter().find_map(|name| {
        let node = name.strip_suffix(NODE_SUFFIX).map(|name| Caller::Node(peer(name)));
        node.or_else(|| Some(Caller::Operator(peer(name.strip_suffix(OPERATOR_SUFFIX)?))))
    })
}

/// The TLS configuration of a node's API. Clients without a certificate complete the handshake, so
/// the server must authorize each request. Sessions are not resumed: each would hold its peer's
/// certificates in memory, to save a handshake of a few Ed25519 operations.
pub fn server(credentials: &Path) -> Result<Arc<ServerConfig>, Error> {
    let verifier = WebPkiClientVerifier::builder_with_provider(roots(credentials)?, provider())
        .allow_unauthenticated()
        .build()
        .map_err(|e| Error::Certificate { reason: e.to_string() })?;
    let (chain, key) = identity(credentials, "node")?;
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, key)?;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

/// The TLS configuration for calling nodes. `who` is `node` or `operator`.
pub fn client(credentials: &Path, who: &str) -> Result<Arc<ClientConfig>, Error> {
    client_with(credentials, who, Source::Bundle(credentials.into()))
}

/// The TLS configuration with which a running node calls the others.
pub fn peer(credentials: &Path, ring: Arc<records::Keyring>) -> Result<Arc<ClientConfig>, Error> {
    client_with(credentials, "node", Source::Keyring(ring))
}

fn client_with(credentials: &Path, who: &str, keys: Source) -> Result<Arc<ClientConfig>, Error> {
    let chain = WebPkiServerVerifier::builder_with_provider(roots(credentials)?, provider())
        .build()
        .map_err(|e| Error::Certificate { reason: e.to_string() })?;
    let verifier = Arc::new(Verifier { chain, keys });
    let (chain, key) = identity(credentials, who)?;
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_auth_cert(chain, key)?;
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

/// Only Ed25519 and X25519, which is all that a flock's CA issues. The default provider would add
/// 190 kB and let peers negotiate algorithms that nothing here needs.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider {
        cipher_suites: vec![
            cipher_suite::TLS13_AES_128_GCM_SHA256,
            cipher_suite::TLS13_AES_256_GCM_SHA384,
            cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
        ],
        kx_groups: vec![kx_group::X25519],
        signature_verification_algorithms: SIGNATURES,
        secure_random: &RingProvider,
        key_provider: &RingProvider,
    })
}

static SIGNATURES: WebPkiSupportedAlgorithms = WebPkiSupportedAlgorithms {
    all: &[webpki::ring::ED25519],
    mapping: &[(SignatureScheme::ED25519, &[webpki::ring::ED25519])],
};

#[derive(Debug)]
struct RingProvider;

impl SecureRandom for RingProvider {
    fn fill(&self, bytes: &mut [u8]) -> Result<(), GetRandomFailed> {
        use ring::rand::SecureRandom as _;

        ring::rand::SystemRandom::new().fill(bytes).map_err(|_| GetRandomFailed)
    }
}

impl KeyProvider for RingProvider {
    fn load_private_key(
        &self,
        key: PrivateKeyDer<'static>,
    ) -> Result<Arc<dyn SigningKey>, rustls::Error> {
        match &key {
            PrivateKeyDer::Pkcs8(key) => any_eddsa_type(key),
            _ => Err(rustls::Error::General(
                "the TLS private key must be an Ed25519 key in PKCS#8 \
                format"
                    .into(),
            )),
        }
    }
}

fn roots(dir: &Path) -> Result<Arc<RootCertStore>, Error> {
    let cert = crate::read_cert(&dir.join("ca.pem"))?;
    let mut roots = RootCertStore::empty();
    roots.add(cert)?;
    Ok(Arc::new(roots))
}

type Identity = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

fn identity(dir: &Path, who: &str) -> Result<Identity, Error> {
    let chain = crate::read_with(&dir.join(format!("{who}.pem")), pki::pem::read_chain)?;
    let key = crate::read_with(&dir.join(format!("{who}.key")), pki::pem::read_key)?;
    Ok((chain, key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ed25519_keys_are_accepted() {
        let keys = provider().key_provider;
        let ours = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        let der = PrivateKeyDer::Pkcs8(ours.serialize_der().into());
        assert!(keys.load_private_key(der).is_ok());
        let other = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let der = PrivateKeyDer::Pkcs8(other.serialize_der().into());
        assert!(keys.load_private_key(der).is_err());
        let old = PrivateKeyDer::Sec1(vec![48, 3, 2, 1, 1].into());
        let refused = keys.load_private_key(old).unwrap_err().to_string();
        assert!(refused.contains("must be an Ed25519 key"), "{refused}");
    }
}
