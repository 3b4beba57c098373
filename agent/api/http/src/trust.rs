//! The CAs that TLS clients trust: the machine's, which may change at any time, and the operators'.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use pki::roots;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{CertificateError, ClientConfig, RootCertStore};

/// Exists only on a machine that runs Quelea's boot image, which has no shell.
const BOOT_IMAGE_FILE: &str = "/etc/quelea/image";

/// Inode, size and change time of each bundle; `None` for a missing one.
type Versions = Vec<Option<(u64, u64, i64, i64)>>;

/// A TLS client configuration that follows the machine's trust store.
pub(crate) struct Trust {
    /// The first of these files that holds a certificate is the trust store.
    pub(crate) bundles: Vec<PathBuf>,
    /// PEM, trusted in addition.
    authorities: String,
    cached: Mutex<Option<(Versions, Arc<ClientConfig>)>>,
}

impl Trust {
    pub(crate) fn new(authorities: String) -> Self {
        Self { bundles: roots::bundles(), authorities, cached: Mutex::default() }
    }

    /// The configuration for a new connection. A changed trust store also empties the session
    /// cache, so a CA that was removed does not live on in resumed sessions.
    pub(crate) fn config(&self) -> Result<Arc<ClientConfig>, rustls::Error> {
        let version = |path: &PathBuf| {
            let meta = std::fs::metadata(path).ok()?;
            Some((meta.ino(), meta.len(), meta.ctime(), meta.ctime_nsec()))
        };
        // Taken before reading, so that a write in between causes another reload.
        let versions: Versions = self.bundles.iter().map(version).collect();
        let mut cached = self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, config)) = cached.as_ref().filter(|(known, _)| *known == versions) {
            return Ok(config.clone());
        }
        // All of rustls's algorithms: the flock's own list is too short for public servers.
        let provider = Arc::new(pki::tls_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(self.roots())
            .with_no_client_auth();
        Ok(cached.insert((versions, Arc::new(config))).1.clone())
    }

    fn roots(&self) -> RootCertStore {
        let mut roots = roots::load(&self.bundles);
        let own = CertificateDer::pem_slice_iter(self.authorities.as_bytes());
        roots.add_parsable_certificates(own.flatten());
        roots
    }

    /// Why a server's certificate was rejected, and the remedy. `command` adds a CA for this
    /// server; without one the CA has to go into the machine's trust store.
    pub(crate) fn explain(&self, error: &CertificateError, command: Option<&str>) -> String {
        match error {
            // A private CA with the name of a trusted one shows as a bad signature.
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                let is_boot_image = Path::new(BOOT_IMAGE_FILE).exists();
                let remedy = match command {
                    Some(command) => format!("run `{command}`"),
                    None => store_remedy(roots::cert_file().as_deref(), is_boot_image),
                };
                let public = match roots::load(&self.bundles).is_empty() {
                    true => "this machine has no root certificates: install ca-certificates; ",
                    false => "",
                };
                format!("TLS certificate is not trusted; {public}for a private CA, {remedy}")
            }
            CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYetContext { .. } => {
                format!("invalid peer certificate: {error}: is this machine's clock right?")
            }
            // rustls passes this error of webpki on as an opaque value.
            CertificateError::Other(other)
                if format!("{other:?}").contains("CaUsedAsEndEntity") =>
            {
                "the server's TLS certificate is a CA certificate; give the server one with basicConstraints=CA:FALSE"
                    .into()
            }
            _ => format!("TLS certificate is invalid: {error}"),
        }
    }
}

/// How to add a CA to this machine's trust store.
fn store_remedy(cert_file: Option<&Path>, is_boot_image: bool) -> String {
    match cert_file {
        Some(path) => format!(
            "append its certificate to {} (SSL_CERT_FILE, used in place of the list of update-ca-certificates)",
            path.display()
        ),
        None if is_boot_image => "rebuild the boot image with `quelea boot build --ca FILE` and start it with `quelea node upgrade NODE --kernel DIR/vmlinuz --initramfs DIR/initramfs.cpio`".into(),
        None => "copy its certificate to /usr/local/share/ca-certificates/NAME.crt on each node and run `update-ca-certificates`".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remedy_fits_the_machine() {
        assert!(store_remedy(None, false).contains("NAME.crt on each node and run `update-ca"));
        let booted = store_remedy(None, true);
        assert!(booted.contains("quelea boot build --ca") && !booted.contains("update-ca"));
        assert!(store_remedy(Some(Path::new("/own.pem")), false).contains("to /own.pem"));
    }
}
