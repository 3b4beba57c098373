//! Chooses certificate and TLS configuration by the ClientHello.

mod clients;

use std::collections::HashMap;
use std::sync::Arc;

use pki::chain::{self, covering};
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::Ticketer;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, ProducesTickets, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{NamedGroup, ServerConfig};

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

/// One configuration with and without P-384, so that the client's order of key exchange groups
/// decides. `rustls` takes P-384 whenever both sides have it. Most clients list it last, and would
/// need a second round trip.
struct ByGroup {
    all: Arc<ServerConfig>,
    without_p384: Arc<ServerConfig>,
}

impl ByGroup {
    #[inline]
    fn new(
        resolver: &Arc<Resolver>,
        verifier: &Arc<dyn ClientCertVerifier>,
        adjust: &dyn Fn(&mut ServerConfig),
    ) -> Option<Self> {
        let make = |provider| {
            let mut config = config(provider, resolver.clone(), verifier.clone())?;
            adjust(&mut config);
            Some(config)
        };
        let all = make(pki::tls_provider())?;
        let mut provider = pki::tls_provider();
        provider.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);
        let mut without_p384 = make(provider)?;
        without_p384.session_storage = all.session_storage.clone();
        Some(Self { all: Arc::new(all), without_p384: Arc::new(without_p384) })
    }

    fn choose(&self, hello: &ClientHello<'_>) -> Arc<ServerConfig> {
        let ours = &self.all.crypto_provider().kx_groups;
        let mut offered = hello.named_groups().into_iter().flatten();
        match offered.find(|name| ours.iter().any(|group| group.name() == **name)) {
            Some(NamedGroup::secp384r1) => self.all.clone(),
            _ => self.without_p384.clone(),
        }
    }
}

#[derive(Default)]
pub(crate) struct Configs {
    ticketer: Option<Arc<dyn ProducesTickets>>,
    public: Option<ByGroup>,
    challenge: Option<ByGroup>,
    /// By host. Each has its own session cache, so that no session resumes under another CA.
    mutual: HashMap<String, (ByGroup, Arc<Verifier>)>,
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
        let public = ByGroup::new(&resolver, &WebPkiClientVerifier::no_client_auth(), &|config| {
            if let Some(ticketer) = &ticketer {
                config.ticketer = ticketer.clone();
            }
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
            let configs = ByGroup::new(&resolver, &(verifier.clone() as _), &|_| {})?;
            Some((host.clone(), (configs, verifier)))
        });
        let mutual = mutual.collect();
        Self { ticketer, public, challenge: challenge_config(setup), mutual }
    }

    pub(crate) fn choose(&self, hello: &ClientHello<'_>) -> Option<Choice> {
        if hello.alpn().is_some_and(|mut protocols| protocols.any(|name| name == ACME_TLS)) {
            return Some((self.challenge.as_ref()?.choose(hello), None));
        }
        let mut names = hello.server_name().into_iter().flat_map(covering);
        match names.find_map(|name| self.mutual.get(&*name)) {
            Some((configs, verifier)) => Some((configs.choose(hello), Some(verifier.clone()))),
            None => Some((self.public.as_ref()?.choose(hello), None)),
        }
    }
}

#[inline]
fn config(
    provider: CryptoProvider,
    resolver: Arc<Resolver>,
    verifier: Arc<dyn ClientCertVerifier>,
) -> Option<ServerConfig> {
    let mut config = ServerConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .ok()?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(resolver);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
    config.send_tls13_tickets = 1;
    Some(config)
}

#[inline]
fn challenge_config(setup: &Setup) -> Option<ByGroup> {
    let answers = setup.challenges.iter().filter_map(|(host, authorization)| {
        Some((host.clone(), pki::ecdsa::alpn_challenge(host, authorization).ok()?))
    });
    let resolver = Arc::new(Resolver(answers.collect()));
    ByGroup::new(&resolver, &WebPkiClientVerifier::no_client_auth(), &|config| {
        config.alpn_protocols = vec![ACME_TLS.to_vec()];
    })
}
