//! Trust roots: the machine's, and those that an operator gives in PEM.

use std::io::Read as _;
use std::path::PathBuf;

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

/// Where distributions keep the certificates that they trust.
const BUNDLES: [&str; 5] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The file that `SSL_CERT_FILE` names.
#[must_use]
pub fn cert_file() -> Option<PathBuf> {
    std::env::var_os("SSL_CERT_FILE").filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// The files that may be the machine's trust store, in the order for [`load`].
#[must_use]
pub fn bundles() -> Vec<PathBuf> {
    cert_file().into_iter().chain(BUNDLES.map(PathBuf::from)).collect()
}

/// The rest of a longer trust store is ignored. Debian's has about 200 KiB.
const BUNDLE_BYTES_MAX: u64 = 16 << 20;

/// The roots in the first of these files that holds any; empty if none does.
#[must_use]
pub fn load(bundles: &[PathBuf]) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    for bundle in bundles {
        let mut pem = Vec::new();
        let file = std::fs::File::open(bundle);
        if file.and_then(|file| file.take(BUNDLE_BYTES_MAX).read_to_end(&mut pem)).is_err() {
            continue;
        }
        add(&mut roots, pem);
        if !roots.is_empty() {
            break;
        }
    }
    roots
}

/// Adds the certificates of a PEM text. Malformed ones are skipped, since some bundles have one.
pub fn add(roots: &mut RootCertStore, pem: impl AsRef<[u8]>) {
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_ref()).flatten());
}

/// Whether the text holds PEM certificates, all of which a client can use as CAs.
#[must_use]
pub fn are_authorities(pem: &str) -> bool {
    let mut roots = RootCertStore::empty();
    let mut all = CertificateDer::pem_slice_iter(pem.as_bytes());
    all.all(|one| one.is_ok_and(|one| roots.add(one).is_ok())) && !roots.is_empty()
}
