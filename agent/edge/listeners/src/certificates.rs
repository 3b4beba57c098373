//! Certificate sources for each host: ACME, the flock's internal CA, or a secret.

use std::net::SocketAddr;
use std::sync::Arc;

use client::opener::{Opener, SecretError};
use compact::BTreeMap;
use gossip::Record;
use pki::authority::{Authority, RENEW_S, VALID_S};
use pki::chain::{self, ChainError};

/// The source of a certificate.
#[derive(Clone, PartialEq)]
pub enum Issuer {
    Acme,
    /// The flock's internal CA.
    Internal,
    /// A secret with certificate and key, or why it is missing.
    Secret(Result<Secret, MissingSecret>),
}

/// Why a node does not have a secret. `name` is `NAMESPACE/NAME`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MissingSecret {
    /// The map has no such record.
    #[error("secret {name} not found; create it with `quelea secret set {name}`")]
    NotFound { name: String },
    /// Some of its chunks have not arrived.
    #[error("secret {name} has not been fully replicated to this node yet")]
    Incomplete { name: String },
}

/// Why a host gets no new certificate.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Missing(#[from] MissingSecret),
    #[error(transparent)]
    Open(#[from] SecretError),
    #[error("cannot use secret {secret} for TLS: {error}")]
    Chain { secret: String, error: ChainError },
    #[error(transparent)]
    Issue(#[from] pki::Error),
}

/// A sealed value and the means to open it.
#[derive(Clone)]
pub struct Secret {
    /// `NAMESPACE/NAME`.
    pub name: String,
    pub record: Record,
    /// Pages of wrapped keys.
    pub pages: Vec<Record>,
    /// Nodes that can rewrap its key for this node.
    pub holders: Vec<(String, SocketAddr)>,
}

/// Ignores `holders`, which changes often without affecting the certificate.
impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        self.record == other.record && self.pages == other.pages
    }
}

/// Chain and key in PEM, and the expiry time.
type Bundle = (String, u64);

/// Issues internal certificates and opens secrets.
pub(crate) struct Certificates {
    opener: Arc<Opener>,
    secret: [u8; 32],
    flock: String,
    /// Created on first use, because deriving its key takes milliseconds.
    authority: Option<Authority>,
    /// By host, the last usable certificate and its source.
    current: BTreeMap<String, (Issuer, Bundle)>,
}

impl Certificates {
    pub(crate) fn new(opener: Arc<Opener>, secret: [u8; 32], flock: String) -> Self {
        Self { opener, secret, flock, authority: None, current: BTreeMap::new() }
    }

    pub(crate) fn retain(&mut self, hosts: &BTreeMap<String, Issuer>) {
        self.current.retain(|host, _| hosts.contains_key(host));
    }

    /// The certificate to serve, and any error. The last usable one is kept while its successor is
    /// pending or broken, even after expiry, since browsers then at least show a clear error.
    pub(crate) fn get(
        &mut self,
        host: &str,
        issuer: &Issuer,
        acme: acme::Status,
        now_s: u64,
    ) -> (Option<&Bundle>, Option<String>) {
        let known = self.current.get(host).filter(|(source, _)| source == issuer);
        let fresh = |until_s: &u64| (now_s + RENEW_S..=now_s + VALID_S).contains(until_s);
        let new = match (issuer, known) {
            (Issuer::Acme, _) => Ok(acme.certificate),
            (Issuer::Internal, Some((_, (_, until_s)))) if fresh(until_s) => Ok(None),
            (Issuer::Internal, _) => self.issue(host, now_s).map(Some),
            (Issuer::Secret(_), Some(_)) => Ok(None),
            (Issuer::Secret(Ok(secret)), None) => self.load(host, secret).map(Some),
            (Issuer::Secret(Err(why)), None) => Err(why.clone().into()),
        };
        let error = new.as_ref().err().map(Error::to_string).or(acme.error);
        if let Ok(Some(bundle)) = new {
            self.current.insert(host.to_owned(), (issuer.clone(), bundle));
        }
        let bundle = self.current.get(host).map(|(_, bundle)| bundle);
        let expired = bundle.and_then(|(_, until_s)| now_s.checked_sub(*until_s)).map(|age_s| {
            let days = age_s / 86_400;
            match issuer {
                Issuer::Secret(Ok(Secret { name, .. })) => format!("the certificate expired {days} days ago: replace it with `quelea secret set {name}`"),
                _ => format!("the certificate expired {days} days ago, according to this node's clock"),
            }
        });
        (bundle, error.or(expired))
    }

    pub(crate) fn open(&self, secret: &Secret) -> Result<Vec<u8>, Error> {
        let value = self.opener.open_record(&secret.record, &secret.pages, &secret.holders)?;
        Ok(value.to_vec())
    }

    fn load(&self, host: &str, secret: &Secret) -> Result<Bundle, Error> {
        let pem = self.open(secret)?;
        let until_s = chain::check(&pem, &[host.to_owned()]);
        let until_s =
            until_s.map_err(|error| Error::Chain { secret: secret.name.clone(), error })?;
        Ok((String::from_utf8_lossy(&pem).into_owned(), until_s))
    }

    fn issue(&mut self, host: &str, now_s: u64) -> Result<Bundle, Error> {
        let authority = match self.authority.take() {
            Some(authority) => authority,
            None => Authority::new(&self.secret, &self.flock)?,
        };
        Ok((self.authority.insert(authority).issue(&[host.to_owned()], now_s)?, now_s + VALID_S))
    }
}
