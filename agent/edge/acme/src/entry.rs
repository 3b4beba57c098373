//! Certificates and order attempts as records of the map: `e/<node>/<slot>`.

use compact::BTreeSet;
use records::sealed::{Bind, Circle, Reader, SealError, SealedValue, SealingSecret, seal};

sched::tagged! {
    /// A certificate and its history.
    pub struct Certificate("certificate", max gossip::BODY_MAX_BYTES) {
        /// PEM, leaf first.
        1 => chain: String,
        2 => not_before_s: u64,
        3 => not_after_s: u64,
        /// The [`Attempt::seq`] that ordered it.
        4 => seq: u64,
        5 => directory: String,
        /// The latest `quelea ingress renew` that it satisfies.
        6 => request_ms: u64,
        /// The challenge type that succeeded; renewals try it first.
        7 => challenge: String,
        /// Name and key fingerprint of each node that was ever given the private key.
        8 => readers: BTreeSet<(String, u64)>,
        /// A reader was evicted. Stays set when a new machine takes the reader's name.
        9 => compromised: bool,
        10 => revoked: bool,
        /// A version, and the renewal time drawn from the CA's window (RFC 9773).
        11 => renewal: Option<(u32, u64)>,
    }
}

sched::tagged! {
    /// The latest order for a host, written before it starts so that a crash counts as a failure.
    pub struct Attempt("certificate order", max gossip::BODY_MAX_BYTES) {
        /// A hybrid logical clock, in milliseconds.
        1 => seq: u64,
        /// Consecutive attempts without a certificate, including this one.
        2 => count: u32,
        3 => at_s: u64,
        4 => backoff_s: u64,
        5 => running: bool,
        /// The directory that set the backoff by a rate limit.
        6 => limited_by: Option<String>,
        /// The version of the settings that it used.
        7 => settings_ms: u64,
        8 => error: String,
        /// The key authorization of a pending TLS-ALPN-01 challenge.
        9 => alpn: Option<String>,
    }
}

sched::tagged! {
    /// The body of a record: a certificate with its sealed key, or an attempt.
    pub struct Body("ACME entry", max gossip::BODY_MAX_BYTES) {
        1 => host: String,
        2 => certificate: Vec<u8>,
        3 => sealed_key: Vec<u8>,
        4 => attempt: Vec<u8>,
    }
}

impl Certificate {
    pub(crate) fn id(&self) -> u64 {
        hash(self.chain.as_bytes())
    }

    pub(crate) fn is_trusted(&self) -> bool {
        !self.compromised && !self.revoked
    }
}

/// A decoded record. No `Debug`: it may hold a private key.
#[derive(Clone, PartialEq)]
pub(crate) enum Entry {
    /// The private key is in PEM, and present if it is sealed for this node.
    Certificate(Certificate, Option<String>),
    Attempt(Attempt),
}

impl Entry {
    /// Encodes the entry, with its key sealed for `recipients`.
    pub(crate) fn encode(&self, host: &str, recipients: &[[u8; 32]]) -> Result<Vec<u8>, SealError> {
        let mut body = Body { host: host.to_owned(), ..Body::default() };
        match self {
            Self::Attempt(attempt) => body.attempt = attempt.encode(),
            Self::Certificate(certificate, key) => {
                let readers: Vec<Reader> = recipients.iter().copied().map(Reader).collect();
                let key = key.as_deref().unwrap_or_default().as_bytes();
                let sealed = seal(key, Circle::default(), &readers, &bind(host, certificate));
                body.sealed_key = sealed?.0.encode();
                body.certificate = certificate.encode();
            }
        }
        Ok(body.encode())
    }

    /// Returns the host and the entry. A key that does not fit certificate and host is left out.
    pub(crate) fn decode(bytes: &[u8], me: &SealingSecret) -> Option<(String, Self)> {
        let body = Body::decode(bytes).ok()?;
        if !body.attempt.is_empty() {
            return Some((body.host, Self::Attempt(Attempt::decode(&body.attempt).ok()?)));
        }
        let certificate = Certificate::decode(&body.certificate).ok();
        let certificate = certificate.filter(|certificate| !certificate.chain.is_empty())?;
        let sealed = SealedValue::decode(&body.sealed_key).ok()?;
        let key = sealed.open(&[], me, &bind(&body.host, &certificate)).ok();
        let key = key.map(|key| String::from_utf8_lossy(key.as_bytes()).into_owned());
        let key = key.filter(|key| {
            let pem = format!("{}{key}", certificate.chain);
            pki::chain::check(pem.as_bytes(), std::slice::from_ref(&body.host)).is_ok()
        });
        Some((body.host, Self::Certificate(certificate, key)))
    }
}

/// Namespaces of secrets have no dot, so a certificate key never opens as a secret.
fn bind<'a>(host: &'a str, certificate: &Certificate) -> Bind<'a> {
    Bind { namespace: ".acme", name: host, generation: certificate.id() }
}

pub(crate) fn hash(bytes: &[u8]) -> u64 {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    digest.as_ref().first_chunk().copied().map_or(0, u64::from_be_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_opens_only_for_recipients_and_only_for_its_host() {
        let authority = pki::authority::Authority::new(&[7; 32], "test").unwrap();
        let pem = authority.issue(&["a.test".into()], 1_798_000_000).unwrap();
        let (chain, key) = pem.split_at(pem.find("-----BEGIN PRIVATE").unwrap());
        let certificate = Certificate { chain: chain.into(), ..Certificate::default() };
        let entry = Entry::Certificate(certificate.clone(), Some(key.into()));
        let locked = Entry::Certificate(certificate, None);
        let [ingress, other] = [1, 2].map(|seed| SealingSecret::from_seed(&[seed; 32]));

        let bytes = entry.encode("a.test", &[ingress.public()]).unwrap();
        assert!(!String::from_utf8_lossy(&bytes).contains("PRIVATE KEY"));
        assert!(Entry::decode(&bytes, &ingress).unwrap().1 == entry);
        assert!(Entry::decode(&bytes, &other).unwrap().1 == locked);
        let bytes = entry.encode("b.test", &[ingress.public()]).unwrap();
        assert!(Entry::decode(&bytes, &ingress).unwrap().1 == locked);
    }
}
