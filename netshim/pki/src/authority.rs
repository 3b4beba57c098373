//! The flock's internal CA, for host names that no public CA certifies.
//!
//! Its key is derived from a secret that all nodes share. Each node issues its own certificates,
//! and a browser that trusts the CA trusts them all.

use std::fmt;

use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyUsagePurpose,
};

use crate::ecdsa::{KeyPair, Signer, dns_name};
use crate::{Error, common_name, pem};

/// Certificate lifetime. Browsers refuse more than 825 days.
pub const VALID_S: u64 = 90 * 86_400;
/// A certificate is renewed when it expires within this time.
pub const RENEW_S: u64 = 30 * 86_400;
/// Certificates are backdated, because clients' clocks may be behind.
const BACKDATE_S: u64 = 86_400;
/// The CA certificate's validity: 2026 to 2049.
const AUTHORITY_S: [u64; 2] = [1_767_225_600, 2_524_607_999];

/// A flock's internal CA.
pub struct Authority {
    key: Signer,
    params: CertificateParams,
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").finish_non_exhaustive()
    }
}

impl Authority {
    /// Derives the CA from a flock's secret and name.
    ///
    /// # Errors
    /// [`Error::InvalidKey`], which `ring` also reports when it gets no random numbers.
    pub fn new(secret: &[u8; 32], flock: &str) -> Result<Self, Error> {
        let key = Signer::from_seed(secret)?;
        let mut params = key.params(AUTHORITY_S)?;
        params.distinguished_name = common_name(&format!("Quelea flock {flock}"));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Ok(Self { key, params })
    }

    /// The CA certificate in PEM. Its signature differs on each call, but its key does not.
    ///
    /// # Errors
    /// [`Error::Create`].
    pub fn certificate(&self) -> Result<String, Error> {
        Ok(pem::certificate(self.params.self_signed(&self.key).map_err(Error::Create)?.der()))
    }

    /// Issues a certificate and a new key for these hosts, in PEM.
    ///
    /// # Errors
    /// [`Error::Random`], [`Error::Time`], [`Error::Create`].
    pub fn issue(&self, hosts: &[String], now_s: u64) -> Result<String, Error> {
        let own = KeyPair::generate()?;
        let validity_s = [now_s.saturating_sub(BACKDATE_S), now_s.saturating_add(VALID_S)];
        let mut params = own.signer.params(validity_s)?;
        let names = hosts.iter().map(|host| dns_name(host));
        params.subject_alt_names = names.collect::<Result<_, _>>()?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        let issuer = Issuer::from_params(&self.params, &self.key);
        let certificate = params.signed_by(&own.signer, &issuer).map_err(Error::Create)?;
        Ok(pem::certificate(certificate.der()) + &own.pem())
    }
}
