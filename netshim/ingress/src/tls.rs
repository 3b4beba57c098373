//! Chooses certificate and TLS configuration by the ClientHello.

mod clients;

use std::collections::HashMap;
use std::sync::Arc;

use pki::chain::{self, covering};
use rustls::ServerConfig;
use rustls::crypto::ring::Ticketer;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, ProducesTickets, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;

pub(crate) use self::clients::Identity;
use self::clients::Verifier;
use crate::wire::{DEFAULT_HOST, Setup};

/// The ALPN protocol of TLS-ALPN-01.
pub(crate) const ACME_TLS: &[u8] = b"acme-tls/1";

/// A configuration, and its verifier of client certificates.
pub(crate) type Choice = (Arc<ServerConfig>, Option<Arc<Verifier>>);

#[derive(Debug)]
struct Resolver(HashMap<String, Arc<CertifiedKey>>);

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        covering(hello.server_name().unwrap_or(DEFAULT_HOST))
            .find_map(|name| self.0.get(&*name).cloned())
    }
}

#[derive(Default)]
pub(crate) struct Configs {
    ticketer: Option<Arc<dyn ProducesTickets>>,
    public: Option<Arc<ServerConfig>>,
    challenge: Option<Arc<ServerConfig>>,
    /// By host. Each has its own session cache, so that no session resumes under another CA.
    mutual: HashMap<String, Choice>,
}

impl Configs {
    /// Unreadable certificates are left out: the agent reports them. Session tickets stay valid.
    #[inline]
    pub(crate) fn new(setup: &Setup, previous: &Self) -> Self {
        let certificates = setup.certificates.iter().filter_map(|one| {
            let key = chain::read(one.pem.as_bytes()).ok()?;
            Some(one.hosts.iter().map(move |host| (host.clone(), key.clone())))
        });
        let resolver = Arc::new(Resolver(certificates.flatten().collect()));
        let ticketer = previous.ticketer.clone().or_else(|| Ticketer::new().ok());
        let public =
            config(resolver.clone(), WebPkiClientVerifier::no_client_auth()).map(|mut config| {
                config.ticketer = ticketer.clone().unwrap_or(config.ticketer);
                Arc::new(config)
            });
        let mut authorities = HashMap::<&String, Vec<Arc<str>>>::new();
        for route in &setup.routes {
            for (host, ca) in
                route.hosts.iter().filter_map(|it| Some(it).zip(route.client_ca.as_ref()))
            {
                let known = authorities.entry(host).or_default();
                known.extend(Some(ca).filter(|ca| !known.contains(ca)).cloned());
            }
        }
        let mutual = authorities.into_iter().filter_map(|(host, authorities)| {
            let verifier = Arc::new(Verifier::new(&authorities)?);
            let config = Arc::new(config(resolver.clone(), verifier.clone())?);
            Some((host.clone(), (config, Some(verifier))))
        });
        let mutual = mutual.collect();
        Self { ticketer, public, challenge: challenge_config(setup), mutual }
    }

    pub(crate) fn choose(&self, hello: &ClientHello<'_>) -> Option<Choice> {
        if hello.alpn().is_some_and(|mut protocols| protocols.any(|name| name == ACME_TLS)) {
            return Some((self.challenge.clone()?, None));
        }
        let mut names = hello.server_name().into_iter().flat_map(covering);
        let mutual = names.find_map(|name| self.mutual.get(&*name).cloned());
        mutual.or_else(|| Some((self.public.clone()?, None)))
    }
}

#[inline]
fn config(resolver: Arc<Resolver>, verifier: Arc<dyn ClientCertVerifier>) -> Option<ServerConfig> {
    let mut config = ServerConfig::builder_with_provider(Arc::new(pki::tls_provider()))
        .with_safe_default_protocol_versions()
        .ok()?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(resolver);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
    config.send_tls13_tickets = 1;
    Some(config)
}

#[inline]
fn challenge_config(setup: &Setup) -> Option<Arc<ServerConfig>> {
    let answers = setup.challenges.iter().filter_map(|(host, authorization)| {
        Some((host.clone(), pki::ecdsa::alpn_challenge(host, authorization).ok()?))
    });
    let resolver = Arc::new(Resolver(answers.collect()));
    let mut config = config(resolver, WebPkiClientVerifier::no_client_auth())?;
    config.alpn_protocols = vec![ACME_TLS.to_vec()];
    Some(Arc::new(config))
}
