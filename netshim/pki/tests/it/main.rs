//! Checks keys and certificates against files of the releases, and against the `openssl` program.

#![allow(clippy::unwrap_used)]

mod openssl;
mod refusals;
mod releases;

use std::time::Duration;

use pki::pem::read_certificate;
use rustls::pki_types::{ServerName, UnixTime};

const NOW_S: u64 = 1_798_000_000;

fn unhex(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..][..2], 16).unwrap()).collect()
}

fn seed(hex: &str) -> [u8; 32] {
    unhex(hex).try_into().unwrap()
}

/// Verifies a server's certificate as a TLS client does.
fn verify(ca: &str, pem: &str, host: &str, at_s: u64) -> Result<(), webpki::Error> {
    let [ca, own] = [ca, pem].map(|text| read_certificate(text.as_bytes()).unwrap());
    let own = webpki::EndEntityCert::try_from(&own)?;
    own.verify_for_usage(
        &[webpki::ring::ECDSA_P256_SHA256, webpki::ring::ED25519],
        &[webpki::anchor_from_trusted_cert(&ca)?],
        &[],
        UnixTime::since_unix_epoch(Duration::from_secs(at_s)),
        webpki::KeyUsage::server_auth(),
        None,
        None,
    )?;
    own.verify_is_valid_for_subject_name(&ServerName::try_from(host).unwrap())
}
