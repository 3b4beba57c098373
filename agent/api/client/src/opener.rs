//! Decrypts secrets for this node. The key of a secret that predates the node is requested from
//! other nodes.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use gossip::Record;
use hyper::Method;
use records::sealed::{Bind as Sealing, SealError, SealedValue, SealingSecret, WrappedKeys};
use records::{ConfigObject, Key, Keyring};
use rustls::ClientConfig;
use zeroize::Zeroizing;

use crate::{Endpoint, empty};

/// How long one node may take to send a key.
const SHARE_TIMEOUT: Duration = Duration::from_secs(2);
/// The most nodes that are asked for a key.
pub const HOLDERS_MAX: usize = 3;
/// The longest response that carries a key.
const KEYS_BYTES_MAX: usize = 4096;

/// A secret or config object that cannot be read on this node. `secret` is `NAMESPACE/NAME`.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SecretError {
    /// The record of a config object is malformed.
    #[error("cannot decode config object {key}: {error}")]
    MalformedConfig { key: String, error: sched::Error },
    /// The record of a secret is malformed.
    #[error("cannot decode secret {secret}: {error}")]
    MalformedSecret { secret: String, error: sched::Error },
    /// The record is of another kind.
    #[error("cannot decrypt {key}: that entry of the cluster state is not a secret")]
    NotASecret { key: String },
    /// Decryption failed, or the secret's reader rules exclude the node.
    #[error(transparent)]
    Seal(#[from] SealError),
    /// No other node could be called.
    #[error("cannot request the key of secret {secret} from other nodes: {error}")]
    Runtime { secret: String, error: std::io::Error },
    /// No other node sent the key; `tried` has each one's name and error.
    #[error(
        "secret {secret} was encrypted before this node joined, and no other node sent its key ({}); set the secret again with `quelea secret set`",
        .tried.join("; ")
    )]
    KeyUnavailable { secret: String, tried: Vec<String> },
}

/// Decrypts secrets with this node's key.
pub struct Opener {
    secret: SealingSecret,
    trust: Arc<Keyring>,
    tls: Arc<ClientConfig>,
}

impl fmt::Debug for Opener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Opener").finish_non_exhaustive()
    }
}

impl Opener {
    /// `tls` calls other nodes with the node's certificate.
    #[must_use]
    pub fn new(secret: SealingSecret, trust: Arc<Keyring>, tls: Arc<ClientConfig>) -> Self {
        Self { secret, trust, tls }
    }

    /// The plaintext of a secret, or the content of a config object.
    ///
    /// # Errors
    /// Names the value, the cause and the remedy.
    pub fn open_record(
        &self,
        record: &Record,
        pages: &[Record],
        holders: &[(String, SocketAddr)],
    ) -> Result<Zeroizing<Vec<u8>>, SecretError> {
        let body = record.body.as_deref().unwrap_or_default();
        let Some(Key::Sealed(namespace, name)) = Key::parse(&record.key) else {
            let object = ConfigObject::from_body(body).map_err(|error| {
                SecretError::MalformedConfig { key: record.key.to_string(), error }
            });
            return object.map(|object| Zeroizing::new(object.bytes));
        };
        let sealed = decode(body, namespace, name)?;
        let bind = Sealing { namespace, name, generation: record.rev };
        let mut pages = wrapped(pages);
        let opened = match sealed.open(&pages, &self.secret, &bind) {
            Err(SealError::NotAReader { .. }) if !holders.is_empty() => {
                pages.push(self.request_key(holders, namespace, name)?);
                sealed.open(&pages, &self.secret, &bind)
            }
            opened => opened,
        };
        Ok(Zeroizing::new(opened?.as_bytes().to_vec()))
    }

    /// Asks nodes that can read the secret to wrap its key for this one. They do if its signed
    /// reader rules admit this node.
    fn request_key(
        &self,
        holders: &[(String, SocketAddr)],
        namespace: &str,
        name: &str,
    ) -> Result<WrappedKeys, SecretError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let secret = format!("{namespace}/{name}");
        let runtime =
            runtime.map_err(|error| SecretError::Runtime { secret: secret.clone(), error })?;
        let mut tried = Vec::new();
        for (node, addr) in holders.iter().take(HOLDERS_MAX) {
            let (addr, tls) = (*addr, self.tls.clone());
            let endpoint = Endpoint::Https { addr, node: node.clone(), tls };
            let path = crate::routes::secret_key(namespace, name);
            let asked = async {
                let response = endpoint.send(Method::GET, &path, empty()).await?;
                let bytes = quelea_http::read_body(response.into_body(), KEYS_BYTES_MAX).await?;
                Ok::<_, Box<dyn std::error::Error>>(WrappedKeys::decode(&bytes)?)
            };
            let asked =
                runtime.block_on(async { tokio::time::timeout(SHARE_TIMEOUT, asked).await });
            match asked {
                Ok(Ok(keys)) => return Ok(keys),
                Ok(Err(error)) => tried.push(format!("{node}: {error}")),
                Err(_) => tried.push(format!("{node}: no response within {SHARE_TIMEOUT:?}")),
            }
        }
        Err(SecretError::KeyUnavailable { secret, tried })
    }

    /// Wraps a value's key for a node that joined after it was sealed.
    ///
    /// # Errors
    /// This node cannot read it either, or the signed reader rules do not admit the other node.
    pub fn share(
        &self,
        record: &Record,
        pages: &[Record],
        with: &str,
    ) -> Result<WrappedKeys, SecretError> {
        let Some(Key::Sealed(namespace, name)) = Key::parse(&record.key) else {
            return Err(SecretError::NotASecret { key: record.key.to_string() });
        };
        let body = record.body.as_deref().unwrap_or_default();
        let sealed = decode(body, namespace, name)?;
        let bind = Sealing { namespace, name, generation: record.rev };
        let key = sealed.data_key(&wrapped(pages), &self.secret, &bind)?;
        Ok(sealed.wrap_for(&key, with, &self.trust, &bind)?)
    }
}

fn decode(body: &[u8], namespace: &str, name: &str) -> Result<SealedValue, SecretError> {
    let secret = || format!("{namespace}/{name}");
    SealedValue::decode(body)
        .map_err(|error| SecretError::MalformedSecret { secret: secret(), error })
}

fn wrapped(pages: &[Record]) -> Vec<WrappedKeys> {
    let bodies = pages.iter().filter_map(|page| page.body.as_deref());
    bodies.filter_map(|body| WrappedKeys::decode(body).ok()).collect()
}

#[cfg(test)]
mod tests {
    use compact::BTreeMap;
    use std::fs;

    use super::*;

    /// A node that joined after a secret was sealed gets its key if the reader rules admit it.
    #[test]
    fn a_newcomer_of_the_circle_gets_the_key_and_nobody_else() {
        use gossip::Trust as _;
        use records::sealed::{Circle, Rule, seal};

        let dir = scratch::temp_dir("shares");
        let bundle = bundle::Bundle::create(&dir.join("bundle"), "test", "alice").unwrap();
        let node = |name: &str| {
            bundle.issue_node(name, &dir.join(name)).unwrap();
            let credentials = identity::Credentials::open(&dir.join(name)).unwrap();
            let trust = credentials.trust().unwrap();
            let tls = identity::tls::client(&dir.join(name), "node").unwrap();
            Opener::new(credentials.sealing_secret().unwrap(), Arc::new(trust), tls)
        };
        let learn = |ring: &Keyring| {
            bundle.keyring().unwrap().iter().for_each(|record| drop(ring.learn(record)));
        };
        let old = node("n1");
        learn(&old.trust);
        let bind = Sealing { namespace: "shop", name: "db", generation: 7 };
        let sealed = |circle: Vec<Rule>| {
            let readers =
                Circle(vec![Rule::Node("n1".into())]).readers("shop", &old.trust).unwrap();
            let (body, _) = seal(b"hunter2", Circle(circle), &readers, &bind).unwrap();
            Record::new("x/shop/db", 7, 7, "alice".into(), 0, Some(body.encode().into()))
        };
        let new = node("n2");
        learn(&old.trust);
        let for_all = sealed(vec![Rule::Labels(BTreeMap::new())]);
        assert!(new.open_record(&for_all, &[], &[]).is_err(), "sealed before it joined");
        let keys = old.share(&for_all, &[], "n2").unwrap();
        let page = Record::new("x/shop/db/1", 1, 1, "n1".into(), 0, Some(keys.encode().into()));
        assert_eq!(new.open_record(&for_all, &[page], &[]).unwrap().as_slice(), b"hunter2");
        let for_one = sealed(vec![Rule::Node("n1".into())]);
        assert!(old.share(&for_one, &[], "n2").unwrap_err().to_string().contains("n1"));
        assert!(old.share(&for_all, &[], "n3").is_err(), "it has no key");
        fs::remove_dir_all(&dir).unwrap();
    }

    /// Labels that a node reports of itself do not count.
    #[test]
    fn a_circle_goes_by_certified_labels() {
        use gossip::Trust as _;
        use records::sealed::{Circle, Rule};

        let dir = scratch::temp_dir("labels");
        let bundle = bundle::Bundle::create(&dir.join("bundle"), "test", "alice").unwrap();
        let row = |row: &str| BTreeMap::from([("row".to_owned(), row.to_owned())]);
        bundle.issue_node_with("n1", row("vault"), &dir.join("n1")).unwrap();
        bundle.issue_node_with("n2", row("open"), &dir.join("n2")).unwrap();
        bundle.issue_node("n3", &dir.join("n3")).unwrap();
        let ring = identity::Credentials::open(&dir.join("n3")).unwrap().trust().unwrap();
        bundle.keyring().unwrap().iter().for_each(|record| drop(ring.learn(record)));
        let admitted = |wanted: &str| {
            let circle = Circle(vec![Rule::Labels(row(wanted))]);
            let nodes = ring.nodes().into_iter();
            let nodes = nodes.filter(|(name, key)| circle.admits(name, &key.labels));
            (nodes.map(|(name, _)| name.to_string()).collect::<Vec<_>>(), circle)
        };
        assert_eq!(admitted("vault").0, ["n1"]);
        let (nobody, circle) = admitted("nowhere");
        assert!(nobody.is_empty());
        let refused = circle.readers("shop", &ring).map(drop).unwrap_err().to_string();
        assert!(refused.contains("row=nowhere") && refused.contains("labels signed"), "{refused}");
        fs::remove_dir_all(&dir).unwrap();
    }
}
