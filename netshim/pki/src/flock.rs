//! The certificates of a flock's CA, nodes and operators. All keys are Ed25519.
//!
//! Nodes may boot without a clock, so these certificates are revoked rather than expired.

use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyUsagePurpose,
    PKCS_ED25519, PublicKeyData, SignatureAlgorithm, SigningKey,
};
use ring::signature::{Ed25519KeyPair, KeyPair as _};

use crate::{Error, common_name, ed25519, pem};

/// What a certificate is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// A TLS server and client: it serves the API and fetches blobs.
    Node,
    /// A TLS client.
    Operator,
    /// An administrator, who issues certificates of the other two roles.
    Issuer,
}

struct PublicKey<'a>(&'a [u8]);

impl PublicKeyData for PublicKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ED25519
    }
}

struct Signer(Ed25519KeyPair);

impl PublicKeyData for Signer {
    fn der_bytes(&self) -> &[u8] {
        self.0.public_key().as_ref()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ED25519
    }
}

impl SigningKey for Signer {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        Ok(self.0.sign(message).as_ref().to_vec())
    }
}

/// The self-signed certificate of a new flock's CA, in PEM.
///
/// # Errors
/// [`Error::Create`].
pub fn authority(flock: &str, seed: &[u8; 32]) -> Result<String, Error> {
    let mut params = params(&format!("quelea flock {flock}"), Vec::new())?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let certificate = params.self_signed(&Signer(ed25519::pair(seed))).map_err(Error::Create)?;
    Ok(pem::certificate(certificate.der()))
}

/// Issues a certificate, in DER, for a public key. `ca` is the certificate of the CA or of an
/// administrator, in DER. The first of the DNS `names` is also the common name.
///
/// # Errors
/// [`Error::Create`].
pub fn issue(
    ca: &[u8],
    ca_key: Ed25519KeyPair,
    role: Role,
    names: &[String],
    public: &[u8],
) -> Result<Vec<u8>, Error> {
    let issuer = Issuer::from_ca_cert_der(&ca.into(), Signer(ca_key)).map_err(Error::Create)?;
    let mut params = params(names.first().map_or("", String::as_str), names.to_vec())?;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = match role {
        Role::Node => {
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth]
        }
        Role::Operator => vec![ExtendedKeyUsagePurpose::ClientAuth],
        Role::Issuer => Vec::new(),
    };
    if role == Role::Issuer {
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    }
    // Strict verifiers require it, such as Python's since 3.13.
    params.use_authority_key_identifier_extension = true;
    let certificate = params.signed_by(&PublicKey(public), &issuer);
    Ok(certificate.map_err(Error::Create)?.der().to_vec())
}

fn params(subject: &str, names: Vec<String>) -> Result<CertificateParams, Error> {
    let mut params = CertificateParams::new(names).map_err(Error::Create)?;
    params.distinguished_name = common_name(subject);
    params.not_before = rcgen::date_time_ymd(1970, 1, 1);
    params.not_after = rcgen::date_time_ymd(4096, 1, 1);
    Ok(params)
}
