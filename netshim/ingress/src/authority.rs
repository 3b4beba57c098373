//! The flock's internal CA, for host names that no public CA certifies.
//!
//! Its key is derived from a secret that all nodes share. Each node issues its own certificates,
//! and a browser that trusts the CA trusts them all.

use std::fmt;

use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair as _};

use crate::der::{BIT_STRING, INTEGER, OCTET_STRING, OID, SEQUENCE, value};
use crate::x509::{
    self, AUTHORITY_KEY_ID, KeyError, KeyPair, TRUE, Template, extension, key_id, pem,
};

/// Certificate lifetime. Browsers refuse more than 825 days.
pub const VALID_S: u64 = 90 * 86_400;
/// A certificate is renewed when it expires within this time.
pub const RENEW_S: u64 = 30 * 86_400;
/// Certificates are backdated, because clients' clocks may be behind.
const BACKDATE_S: u64 = 86_400;
/// The CA certificate's validity: 2026 to 2049.
const AUTHORITY_S: [u64; 2] = [1_767_225_600, 2_524_607_999];

const SUBJECT_KEY_ID: &[u8] = &[0x55, 0x1d, 14];
const KEY_USAGE: &[u8] = &[0x55, 0x1d, 15];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 19];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 0x1d, 37];
const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];

/// A flock's internal CA.
pub struct Authority {
    key: EcdsaKeyPair,
    name: String,
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Authority {
    /// Derives the CA from a flock's secret and name.
    ///
    /// # Errors
    /// [`KeyError`].
    pub fn new(secret: &[u8; 32], flock: &str) -> Result<Self, KeyError> {
        let key = x509::derive_key(secret, &ECDSA_P256_SHA256_ASN1_SIGNING)?;
        Ok(Self { key, name: format!("Quelea flock {flock}") })
    }

    /// The CA certificate in PEM. Its signature differs on each call, but its key does not.
    ///
    /// # Errors
    /// [`KeyError`].
    pub fn certificate(&self) -> Result<String, KeyError> {
        let public = self.key.public_key().as_ref();
        // keyCertSign (5) and cRLSign (6), with a path length of 0.
        let extensions = [
            extension(BASIC_CONSTRAINTS, true, &value(SEQUENCE, &[TRUE, &[INTEGER, 1, 0]])),
            extension(KEY_USAGE, true, &[BIT_STRING, 2, 1, 0b0000_0110]),
            extension(SUBJECT_KEY_ID, false, &value(OCTET_STRING, &[&key_id(public)])),
        ];
        let template = Template {
            subject: &self.name,
            validity_s: AUTHORITY_S,
            public,
            extensions: &extensions,
        };
        let body = template.sign(&self.name, &self.key)?;
        Ok(pem("CERTIFICATE", &body))
    }

    /// Issues a certificate and a new key for these hosts, in PEM.
    ///
    /// # Errors
    /// [`KeyError`].
    pub fn issue(&self, hosts: &[String], now_s: u64) -> Result<String, KeyError> {
        let own = KeyPair::generate()?;
        let authority = value(0x80, &[&key_id(self.key.public_key().as_ref())]);
        let extensions = [
            extension(KEY_USAGE, true, &[BIT_STRING, 2, 7, 0b1000_0000]),
            extension(EXTENDED_KEY_USAGE, false, &value(SEQUENCE, &[&value(OID, &[SERVER_AUTH])])),
            x509::alt_names(hosts),
            extension(AUTHORITY_KEY_ID, false, &value(SEQUENCE, &[&authority])),
        ];
        let validity_s = [now_s.saturating_sub(BACKDATE_S), now_s + VALID_S];
        let template =
            Template { subject: "", validity_s, public: own.public(), extensions: &extensions };
        let body = template.sign(&self.name, &self.key)?;
        Ok(pem("CERTIFICATE", &body) + &own.pem())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustls::pki_types::pem::PemObject as _;
    use rustls::pki_types::{CertificateDer, ServerName, UnixTime};

    use super::*;
    use crate::certificate::{CertificateError, check, read};

    const NOW_S: u64 = 1_798_000_000;

    fn verify(ca: &str, pem: &str, host: &str, at_s: u64) -> Result<(), webpki::Error> {
        let ca = CertificateDer::from_pem_slice(ca.as_bytes()).unwrap();
        let anchor = webpki::anchor_from_trusted_cert(&ca).unwrap();
        let own = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let own = webpki::EndEntityCert::try_from(&own).unwrap();
        own.verify_for_usage(
            &[webpki::ring::ECDSA_P256_SHA256],
            &[anchor],
            &[],
            UnixTime::since_unix_epoch(Duration::from_secs(at_s)),
            webpki::KeyUsage::server_auth(),
            None,
            None,
        )?;
        own.verify_is_valid_for_subject_name(&ServerName::try_from(host).unwrap())
    }

    #[test]
    fn each_node_signs_for_the_same_authority() {
        let node = || Authority::new(&[7; 32], "test").unwrap();
        let hosts = ["shop.example.com".to_owned(), "*.example.org".to_owned()];
        let (ca, pem) = (node().certificate().unwrap(), node().issue(&hosts, NOW_S).unwrap());
        for host in ["shop.example.com", "a.example.org"] {
            verify(&ca, &pem, host, NOW_S).unwrap();
        }
        assert!(verify(&ca, &pem, "other.example.com", NOW_S).is_err());
        assert!(verify(&ca, &pem, "a.example.org", NOW_S + VALID_S + 1).is_err(), "it has ended");
        let other = Authority::new(&[8; 32], "test").unwrap().certificate().unwrap();
        assert!(verify(&other, &pem, "a.example.org", NOW_S).is_err(), "another flock's");
        assert_eq!(check(pem.as_bytes(), &hosts), Ok(NOW_S + VALID_S));
    }

    #[test]
    fn certificate_errors_name_their_cause() {
        let authority = Authority::new(&[7; 32], "test").unwrap();
        let hosts = ["a.com".to_owned()];
        let (one, other) =
            (authority.issue(&hosts, NOW_S).unwrap(), authority.issue(&hosts, NOW_S).unwrap());
        let cut = one.find("-----BEGIN PRIVATE").unwrap();
        let key_of_other = other.split_at(other.find("-----BEGIN PRIVATE").unwrap()).1;
        let error = |pem: &str| read(pem.as_bytes()).err();
        assert_eq!(error(&one), None);
        assert_eq!(error(&one[..cut]), Some(CertificateError::NoKey));
        assert_eq!(error(&one[cut..]), Some(CertificateError::NoCertificate));
        assert_eq!(
            error(&format!("{}{key_of_other}", &one[..cut])),
            Some(CertificateError::KeyMismatch)
        );
        let others = check(one.as_bytes(), &["b.com".to_owned()]);
        assert_eq!(
            others,
            Err(CertificateError::NameMismatch(vec!["a.com".into()], "b.com".into()))
        );
    }
}
