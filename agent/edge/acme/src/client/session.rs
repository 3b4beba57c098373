//! Signed requests to one ACME directory (RFC 8555, section 6).

use std::fmt::Display;
use std::time::{Duration, Instant, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hyper::body::Bytes;
use hyper::{HeaderMap, Method, StatusCode, header};
use pki::ecdsa::JwsKey;
use quelea_http::{Client, Url, read_body};
use ring::{digest, hmac};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use super::{Job, diagnosis};
use crate::renewal::{Event, Failure};

const RESPONSE_BYTES_MAX: usize = 256 << 10;
/// Any nonce may be rejected (section 6.5).
const NONCE_RETRIES_MAX: u32 = 10;
const POLL_FIRST: Duration = Duration::from_millis(50);
const POLL_MAX: Duration = Duration::from_secs(30);
/// How long the CA may take for one step. Some take hours to issue at busy times.
const PENDING_MAX: Duration = Duration::from_secs(2 * 3600);
/// How long transient errors may last without an answer in between.
const OUTAGE_MAX: Duration = Duration::from_secs(600);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(300);
/// With a larger clock skew, a node would keep renewing at the wrong time.
const SKEW_MAX: Duration = Duration::from_secs(2 * 3600);
/// Used for a rate limit without `Retry-After`.
const RETRY_AFTER_DEFAULT_S: u64 = 3600;

static REGISTRATION: std::sync::Mutex<()> = std::sync::Mutex::new(());

pub(super) fn base64url(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

pub(super) fn sha256(text: &str) -> Vec<u8> {
    digest::digest(&digest::SHA256, text.as_bytes()).as_ref().to_vec()
}

/// An ES256 key.
pub(super) struct Signer(JwsKey);

impl Signer {
    pub(super) fn from_seed(seed: &[u8; 32]) -> Result<Self, pki::Error> {
        JwsKey::from_seed(seed).map(Self)
    }

    pub(super) fn from_pem(pem: &str) -> Result<Self, pki::Error> {
        JwsKey::from_pem(pem).map(Self)
    }

    /// Members are in lexical order, as thumbprints need them (RFC 7638).
    fn jwk(&self) -> Value {
        let (x, y) = self.0.coordinates();
        json!({ "crv": "P-256", "kty": "EC", "x": base64url(x), "y": base64url(y) })
    }

    pub(super) fn thumbprint(&self) -> String {
        base64url(&sha256(&self.jwk().to_string()))
    }
}

/// A flattened JWS (RFC 7515, section 7.2.2).
fn jws(
    protected: &Value,
    payload: Option<&Value>,
    sign: &dyn Fn(&[u8]) -> Result<String, pki::Error>,
) -> Result<Value, pki::Error> {
    let encode = |value: &Value| base64url(value.to_string().as_bytes());
    let (protected, payload) = (encode(protected), payload.map(encode).unwrap_or_default());
    let signature = sign(format!("{protected}.{payload}").as_bytes())?;
    Ok(json!({ "protected": protected, "payload": payload, "signature": signature }))
}

pub(super) struct Response {
    status: StatusCode,
    headers: HeaderMap,
    pub(super) body: Bytes,
}

impl Response {
    pub(super) fn header(&self, name: &str) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    pub(super) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    fn retry_after_s(&self) -> Option<u64> {
        let value = self.header("retry-after");
        let date = || httpdate::parse_http_date(value).ok()?.duration_since(SystemTime::now()).ok();
        value.parse().ok().or_else(|| date().map(|wait| wait.as_secs()))
    }
}

pub(super) struct Session<'a> {
    job: &'a Job,
    runtime: Runtime,
    http: Client,
    directory: Value,
    pub(super) signer: Signer,
    /// The account's URL, once registered.
    account: Option<String>,
    nonce: Option<String>,
}

impl<'a> Session<'a> {
    pub(super) fn open(job: &'a Job, directory: &str, signer: Signer) -> Result<Self, Failure> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| format!("cannot start the ACME client: {error}"))?;
        let http = Client::new(job.proxy.clone(), false, job.settings.roots.clone())
            .with_trust_command("quelea ingress set --acme-ca FILE");
        let mut session =
            Self { job, runtime, http, directory: Value::Null, signer, account: None, nonce: None };
        let response = session.get(directory)?;
        if let Ok(date) = httpdate::parse_http_date(response.header("date")) {
            let skew = date.elapsed().unwrap_or_else(|ahead| ahead.duration());
            if skew > SKEW_MAX {
                let (node, hours) = (&job.node, (skew.as_secs() + 1800) / 3600);
                let error =
                    format!("the clock of {node} is {hours} hours off the ACME CA's; enable NTP");
                return Err(error.into());
            }
        }
        session.directory = response.json();
        Ok(session)
    }

    pub(super) fn endpoint(&self, name: &str) -> Result<String, Failure> {
        self.directory[name].as_str().map(str::to_owned).ok_or_else(|| {
            let url = self.job.settings.directory();
            format!("{url} is not an ACME directory (no {name}): see `quelea ingress set --help`")
                .into()
        })
    }

    /// Creates the account, or finds it by its key (section 7.3.1).
    pub(super) fn register(&mut self) -> Result<(), Failure> {
        let (url, settings) = (self.endpoint("newAccount")?, &self.job.settings);
        let mut request = json!({ "termsOfServiceAgreed": true });
        if !settings.email.is_empty() {
            request["contact"] = json!([format!("mailto:{}", settings.email)]);
        }
        if !settings.eab_kid.is_empty() {
            let key = String::from_utf8_lossy(&self.job.eab_key.clone()?).into_owned();
            let key = key.trim().trim_end_matches('=').replace('+', "-").replace('/', "_");
            let key = URL_SAFE_NO_PAD.decode(key).map_err(|_| {
                format!(
                    "the secret {} (`quelea ingress set --eab-secret`) must hold the HMAC key \
                    of the ACME account in base64",
                    settings.eab_secret
                )
            })?;
            let key = hmac::Key::new(hmac::HMAC_SHA256, &key);
            let protected = json!({ "alg": "HS256", "kid": settings.eab_kid, "url": url });
            let sign = |bytes: &[u8]| Ok(base64url(hmac::sign(&key, bytes).as_ref()));
            request["externalAccountBinding"] = jws(&protected, Some(&self.signer.jwk()), &sign)?;
        }
        // A binding may register only one account, and two requests at once would count twice.
        let _turn = REGISTRATION.lock();
        self.account = Some(self.post(&url, Some(&request))?.header("location").to_owned());
        Ok(())
    }

    pub(super) fn get(&mut self, url: &str) -> Result<Response, Failure> {
        self.send(Method::GET, url, Bytes::new())
    }

    /// Without a payload this is a POST-as-GET.
    pub(super) fn post(&mut self, url: &str, payload: Option<&Value>) -> Result<Response, Failure> {
        let mut retries = 0;
        loop {
            if self.nonce.is_none() {
                self.send(Method::HEAD, &self.endpoint("newNonce")?, Bytes::new())?;
            }
            let mut protected = json!({ "alg": "ES256", "nonce": self.nonce.take(), "url": url });
            match &self.account {
                Some(account) => protected["kid"] = account.as_str().into(),
                None => protected["jwk"] = self.signer.jwk(),
            }
            let body =
                jws(&protected, payload, &|bytes| Ok(base64url(&self.signer.0.sign(bytes)?)))?;
            match self.send(Method::POST, url, body.to_string().into()) {
                Err(failure) if failure.kind == "badNonce" && retries < NONCE_RETRIES_MAX => {}
                result => return result,
            }
            retries += 1;
        }
    }

    /// Polls an order or an authorization until the CA has decided.
    pub(super) fn wait(&mut self, url: &str) -> Result<Value, Failure> {
        let is_decided = |response: &Response| {
            // After a failed validation, step-ca and ZeroSSL leave an authorization pending, with
            // an error in its challenge (RFC 8555, section 8.2).
            let object = response.json();
            let mut challenges = object["challenges"].as_array().into_iter().flatten();
            !matches!(object["status"].as_str(), Some("pending" | "processing"))
                || challenges.any(|it| it["error"].is_object())
        };
        self.poll(url, is_decided).map(|response| response.json())
    }

    /// Reads an object that the CA has named.
    pub(super) fn fetch(&mut self, url: &str) -> Result<Response, Failure> {
        self.poll(url, |_| true)
    }

    /// Outlasts transient errors, because an abandoned order counts against the CA's limits.
    fn poll(&mut self, url: &str, is_final: fn(&Response) -> bool) -> Result<Response, Failure> {
        let (start, mut pause) = (Instant::now(), POLL_FIRST);
        let (mut answered, mut reported) = (start, start);
        while start.elapsed() < PENDING_MAX {
            let retry_after_s = match self.post(url, None) {
                Ok(response) if is_final(&response) => return Ok(response),
                Ok(response) => {
                    answered = Instant::now();
                    response.retry_after_s()
                }
                Err(failure) if failure.is_transient && answered.elapsed() < OUTAGE_MAX => {
                    failure.retry_after_s
                }
                Err(failure) => return Err(failure),
            };
            if reported.elapsed() >= PROGRESS_INTERVAL {
                reported = Instant::now();
                (self.job.report)(Event::Progress);
            }
            pause = Duration::from_secs(retry_after_s.unwrap_or(0)).max(pause * 2).min(POLL_MAX);
            std::thread::sleep(pause);
        }
        let hours = PENDING_MAX.as_secs() / 3600;
        Err(format!("the ACME CA has not issued the certificate within {hours} hours").into())
    }

    /// Moves an order or a challenge on from `status`. If the answer is lost, the CA may have
    /// acted all the same, so the object at `state_url` decides whether to ask again.
    pub(super) fn advance(
        &mut self,
        (url, payload): (&str, &Value),
        (state_url, status): (&str, &str),
    ) -> Result<(), Failure> {
        let (start, mut pause) = (Instant::now(), POLL_FIRST);
        loop {
            match self.post(url, Some(payload)) {
                Err(failure) if failure.is_transient && start.elapsed() < OUTAGE_MAX => {}
                result => return result.map(drop),
            }
            pause = (pause * 4).min(POLL_MAX);
            std::thread::sleep(pause);
            if self.fetch(state_url)?.json()["status"] != status {
                return Ok(());
            }
        }
    }

    fn send(&mut self, method: Method, url: &str, body: Bytes) -> Result<Response, Failure> {
        let url =
            Url::parse(url).map_err(|error| format!("invalid URL of the ACME CA: {error}"))?;
        let headers = [(header::CONTENT_TYPE, "application/jose+json".to_owned())];
        let node = &self.job.node;
        let unreachable = |error: &dyn Display| Failure {
            is_transient: true,
            ..format!("{node} cannot reach the CA: {error}").into()
        };
        let response = self.runtime.block_on(self.http.send(method, &url, &headers, &body));
        let (head, body) = response.map_err(|error| unreachable(&error))?.into_parts();
        let body = self.runtime.block_on(async { read_body(body, RESPONSE_BYTES_MAX).await });
        let body = body.map_err(|error| unreachable(&error))?;
        let response = Response { status: head.status, headers: head.headers, body };
        self.nonce = Some(response.header("replay-nonce").to_owned()).filter(|n| !n.is_empty());
        if response.status.is_success() {
            return Ok(response);
        }
        let mut failure = diagnosis::problem(&response.json());
        if failure.kind.is_empty() {
            failure.message =
                format!("ACME CA {}{} returned {}", url.host(), url.path(), response.status);
        }
        let limited =
            failure.kind == "rateLimited" || response.status == StatusCode::TOO_MANY_REQUESTS;
        failure.is_transient =
            response.status == StatusCode::NOT_FOUND || response.status.is_server_error();
        failure.retry_after_s =
            response.retry_after_s().or(limited.then_some(RETRY_AFTER_DEFAULT_S));
        Err(failure)
    }
}
