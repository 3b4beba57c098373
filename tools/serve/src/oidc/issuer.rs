//! An issuer of ID tokens. Its keys are kept, so its tokens are verified while it is down.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use hyper::header::{ACCEPT, AUTHORIZATION};
use openidconnect::core::{
    CoreIdToken, CoreIdTokenVerifier, CoreJsonWebKeySet, CoreJwsSigningAlgorithm as Algorithm,
};
use openidconnect::{
    ClaimsVerificationError, ClientId, HttpRequest, HttpResponse, IssuerUrl, Nonce,
    SignatureVerificationError,
};
use quelea_http::{Client, Url};
use serde_json::Value;
use tokio::sync::Mutex;

use crate::problem::{Problem, Reason, unauthorized};
use crate::setup::Setup;
use ops_context::context::Target;
use ops_context::report::Reporter;

/// The keys are fetched again after this time, so that a withdrawn one stops counting.
const KEYS_TIME: Duration = Duration::from_secs(15 * 60);
/// The least time between two attempts, also for a token with an unknown key.
const RETRY_TIME: Duration = Duration::from_secs(5);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const BODY_BYTES_MAX: usize = 1 << 20;
/// Only algorithms with public keys.
const ALGORITHMS: [Algorithm; 9] = [
    Algorithm::RsaSsaPkcs1V15Sha256,
    Algorithm::RsaSsaPkcs1V15Sha384,
    Algorithm::RsaSsaPkcs1V15Sha512,
    Algorithm::RsaSsaPssSha256,
    Algorithm::RsaSsaPssSha384,
    Algorithm::RsaSsaPssSha512,
    Algorithm::EcdsaP256Sha256,
    Algorithm::EcdsaP384Sha384,
    Algorithm::EdDsa,
];

#[derive(Debug, thiserror::Error)]
#[error("{0:#}")]
pub(super) struct CallError(anyhow::Error);

/// What an issuer publishes.
pub(super) struct Discovery {
    pub(super) document: Value,
    keys: CoreJsonWebKeySet,
    fetched: Instant,
}

#[derive(Default)]
struct Cache {
    found: Option<Arc<Discovery>>,
    tried: Option<Instant>,
}

pub(super) struct Issuer {
    url: String,
    client: Client,
    pub(super) reporter: Arc<dyn Reporter>,
    cache: Mutex<Cache>,
}

/// The claims of a token, which is not verified.
pub(super) fn claims(token: &str) -> Option<Value> {
    let payload = BASE64_URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    serde_json::from_slice(&payload).ok()
}

impl Issuer {
    pub(super) fn new(url: &str, setup: &Setup, target: &Target) -> Self {
        let authorities = setup.settings.provider_ca.as_ref().map_or("", |name| setup.file(name));
        let proxy = ops_objects::registry::environment_settings().ok().and_then(|it| it.proxy);
        let client = Client::new(proxy, false, authorities.to_owned());
        let (reporter, cache) = (target.reporter.clone(), Mutex::default());
        Self { url: url.to_owned(), client, reporter, cache }
    }

    /// It follows no redirect.
    pub(super) async fn call(&self, request: HttpRequest) -> Result<HttpResponse, CallError> {
        let call = async {
            let (head, body) = request.into_parts();
            let url = Url::parse(&head.uri.to_string())?;
            ensure!(url.is_tls() || url.is_loopback(), "{} is not encrypted", head.uri);
            let text =
                |(name, value): (&hyper::header::HeaderName, &hyper::header::HeaderValue)| {
                    Some((name.clone(), value.to_str().ok()?.to_owned()))
                };
            let headers = Vec::from_iter(head.headers.iter().filter_map(text));
            let response = self.client.send(head.method, &url, &headers, &body.into()).await?;
            let (head, body) = response.into_parts();
            let body = quelea_http::read_body(body, BODY_BYTES_MAX).await?;
            Ok(HttpResponse::from_parts(head, body.to_vec()))
        };
        let answer = tokio::time::timeout(CALL_TIMEOUT, call).await.context("no answer");
        answer.and_then(|result| result).map_err(CallError)
    }

    pub(super) async fn get(&self, url: &str, bearer: Option<&str>) -> Result<Value> {
        let mut request = hyper::Request::get(url).header(ACCEPT, "application/json");
        if let Some(token) = bearer {
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        let response = self.call(request.body(Vec::new())?).await?;
        ensure!(response.status().is_success(), "{url} answers {}", response.status());
        serde_json::from_slice(response.body()).with_context(|| format!("{url} returns no JSON"))
    }

    /// Forges publish less than the library's discovery requires, so the document stays JSON.
    async fn fetch(&self) -> Result<Discovery> {
        let url = format!("{}/.well-known/openid-configuration", self.url.trim_end_matches('/'));
        let document = self.get(&url, None).await?;
        let name = &document["issuer"];
        ensure!(*name == *self.url, "it calls itself {name}; set `issuer` to exactly that");
        let keys = document["jwks_uri"].as_str().context("it names no jwks_uri")?;
        let keys = serde_json::from_value(self.get(keys, None).await?).context("invalid keys")?;
        Ok(Discovery { document, keys, fetched: Instant::now() })
    }

    /// Writes the cause to the log, because the client has not signed in.
    pub(super) fn unavailable(&self, error: &anyhow::Error) -> Problem {
        self.reporter.note(&format!("cannot use the issuer {}: {error:#}", self.url));
        self.down()
    }

    fn down(&self) -> Problem {
        let message = format!(
            "cannot use the issuer {}; the service's log has the cause. Tokens of `quelea serve \
             token add` and operators' keys still work",
            self.url
        );
        Problem::new(Reason::Unavailable, message)
    }

    pub(super) async fn discovery(&self, age_max: Duration) -> Result<Arc<Discovery>, Problem> {
        let mut cache = self.cache.lock().await;
        let is_old = cache.found.as_ref().is_none_or(|it| it.fetched.elapsed() >= age_max);
        if is_old && cache.tried.is_none_or(|tried| tried.elapsed() >= RETRY_TIME) {
            match self.fetch().await {
                Ok(found) => cache.found = Some(Arc::new(found)),
                Err(error) => drop(self.unavailable(&error)),
            }
            cache.tried = Some(Instant::now());
        }
        cache.found.clone().ok_or_else(|| self.down())
    }

    pub(super) async fn current(&self) -> Result<Arc<Discovery>, Problem> {
        self.discovery(KEYS_TIME).await
    }

    /// Checks the signature, issuer, audience, expiry and nonce of a token. Returns its claims.
    pub(super) async fn verify(
        &self,
        text: &str,
        audience: &str,
        nonce: Option<&str>,
    ) -> Result<Value, Problem> {
        let invalid = |error: anyhow::Error| unauthorized(format!("invalid ID token: {error:#}"));
        let token: CoreIdToken = text.parse().map_err(|it| invalid(anyhow::Error::new(it)))?;
        let issuer = IssuerUrl::new(self.url.clone()).map_err(|it| invalid(it.into()))?;
        let check = |found: Arc<Discovery>| {
            let (audience, keys) = (ClientId::new(audience.to_owned()), found.keys.clone());
            let verifier = CoreIdTokenVerifier::new_public_client(audience, issuer.clone(), keys);
            let verifier =
                verifier.set_allowed_algs(ALGORITHMS).set_other_audience_verifier_fn(|_| true);
            match nonce {
                Some(nonce) => token.claims(&verifier, &Nonce::new(nonce.to_owned())).map(drop),
                None => token.claims(&verifier, |_: Option<&Nonce>| Ok(())).map(drop),
            }
        };
        let checked = match check(self.current().await?) {
            // The issuer may have a new key.
            Err(ClaimsVerificationError::SignatureVerification(
                SignatureVerificationError::NoMatchingKey
                | SignatureVerificationError::CryptoError(_),
            )) => check(self.discovery(Duration::ZERO).await?),
            checked => checked,
        };
        checked.map_err(|error| invalid(error.into()))?;
        claims(text).ok_or_else(|| unauthorized("invalid ID token"))
    }
}
