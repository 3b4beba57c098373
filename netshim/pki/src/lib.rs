//! Keys, certificates, PEM and trust roots. Curves and encodings come from libraries (ADR 004);
//! this crate chooses the algorithms and the content of each certificate.
//!
//! | module | purpose |
//! |---|---|
//! | [`ed25519`], [`flock`] | keys and certificates of a flock's CA, nodes and operators |
//! | [`authority`] | the internal CA for host names |
//! | [`ecdsa`] | P-256 keys: of host certificates, ACME accounts and image signatures |
//! | [`chain`] | reading and checking a host's certificate chain |
//! | [`roots`] | the CAs that the machine trusts |
//! | [`version1`] | client certificates without extensions |
//! | [`mod@pem`] | PEM files |
//!
//! Keys that are derived from a secret never change, and whatever a release wrote stays readable.
//! `tests/it/releases.rs` holds both with files of the releases.

pub mod authority;
pub mod chain;
pub mod ecdsa;
pub mod ed25519;
pub mod flock;
pub mod pem;
pub mod roots;
pub mod version1;

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// A key or certificate could not be read or made. No variant contains key material.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The kernel's random number generator failed.
    #[error("cannot get random numbers from the kernel")]
    Random,
    /// The text has no intact PEM block of a certificate.
    #[error("no valid PEM certificate found (expected -----BEGIN CERTIFICATE-----)")]
    NoCertificate,
    /// The text has no intact PEM block of a private key.
    #[error("no valid PEM private key found (expected -----BEGIN PRIVATE KEY-----)")]
    NoKey,
    /// The key is malformed, or for another algorithm than the named one.
    #[error("the key is not a valid {0} key")]
    InvalidKey(&'static str),
    /// A validity period ends after the year 9999.
    #[error("cannot create a certificate: Unix time {0} is out of range; check the system clock")]
    Time(u64),
    /// A name is not ASCII, the issuer's certificate is malformed, or signing failed.
    #[error("cannot create a certificate: {0}")]
    Create(rcgen::Error),
}

/// Parses an RFC 3339 time into Unix seconds, without the fraction. `None` for other text and for
/// times before 1970.
#[must_use]
pub fn rfc3339(text: &str) -> Option<u64> {
    // `time` takes any character between the date and the time.
    text.get(10..)?.strip_prefix(['T', 't', ' '])?;
    OffsetDateTime::parse(text, &Rfc3339).ok()?.unix_timestamp().try_into().ok()
}

/// Unix seconds as `2026-12-31 23:59:00`; `None` after the year 9999.
#[must_use]
pub fn utc(unix_s: u64) -> Option<String> {
    let time = OffsetDateTime::from_unix_timestamp(unix_s.try_into().ok()?).ok()?;
    let ((year, month, day), (hour, minute, second)) = (time.to_calendar_date(), time.to_hms());
    Some(format!("{year}-{:02}-{day:02} {hour:02}:{minute:02}:{second:02}", u8::from(month)))
}

/// A distinguished name that consists of a common name.
fn common_name(name: &str) -> rcgen::DistinguishedName {
    let mut whole = rcgen::DistinguishedName::new();
    whole.push(rcgen::DnType::CommonName, name);
    whole
}

/// The algorithms of TLS connections.
#[must_use]
#[expect(deprecated, reason = "ADR 004 says why TLS stays on ring")]
pub fn tls_provider() -> rustls::crypto::CryptoProvider {
    rustls::crypto::ring::default_provider()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rfc3339_takes_offsets_and_refuses_impossible_dates() {
        for (text, unix_s) in [
            ("1970-01-01T00:00:00Z", Some(0)),
            ("2027-01-02T01:00:00.5+01:00", Some(1_798_848_000)),
            ("2027-01-01 23:30:00.123456789-00:30", Some(1_798_848_000)),
            ("2000-02-29t00:00:00z", Some(951_782_400)),
            ("2027-02-29T00:00:00Z", None),
            ("1969-12-31T23:59:59Z", None),
            ("2027-01-01x00:00:00Z", None),
            ("2027-01-01T00:00:00", None),
            ("", None),
        ] {
            assert_eq!(rfc3339(text), unix_s, "{text}");
        }
    }
}
