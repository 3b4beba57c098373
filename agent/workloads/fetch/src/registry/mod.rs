//! A client of image registries (OCI distribution spec 1.1): resolves a tag, reads manifests and
//! blobs.
//!
//! ```text
//!  Remote ─▶ mirrors, then the registry ─▶ request ─401─▶ get a token, retry once
//!                                                  └─3xx─▶ follow; other hosts get no token
//! ```
//!
//! `quelea` uses it to resolve a tag to the digest that it signs; nodes use it to pull blobs by
//! digest. The caller verifies layers. [`crate::pull`] decides which node pulls.

mod auth;
mod blob;
mod hosts;
pub mod known;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use compact::BTreeMap;
use hosts::{Target, targets};
use hyper::body::{Bytes, Incoming};
use hyper::{Method, Response, StatusCode, header};
use imagefs::oci::{
    CONFIG_BYTES_MAX, Document, INDEX_DEPTH_MAX, MANIFEST_BYTES_MAX, Platform, media, pick,
};
use imagefs::{Digest, ImageRecord, Remote};
use quelea_http::BodyError;

pub use blob::Blob;
pub use hosts::{IDENTITY, Login, Route, Settings, covers};

/// A registry that sends nothing for this long is given up.
const IDLE_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 30 });
/// Redirects followed for one answer.
const REDIRECTS_MAX: usize = 5;
/// Attempts before a registry counts as unreachable.
const TRIES_MAX: u32 = 3;
/// Attempts after status 429, as in containerd.
const BUSY_TRIES_MAX: u32 = 5;
/// Total backoff of one request. Nodes that wait for this one can turn to another.
const RETRY_WAIT_MAX: Duration = Duration::from_secs(20);
/// The first backoff; each further one is four times as long.
const BACKOFF_START: Duration = Duration::from_millis(200);
/// When full, the token that expires first is dropped.
const TOKENS_MAX: usize = 64;
/// Manifests of one name: its platforms, and the indexes on the way to them.
const MANIFESTS_MAX: usize = 16;
/// Bytes of an error response that are read.
const ERROR_BYTES_MAX: usize = 16 << 10;

/// A failed registry request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The registry refused the request; an immediate retry will not help.
    Refused {
        origin: String,
        /// 401, 403, 404, 429 and the like.
        status: u16,
        /// The response's `Retry-After`.
        retry_s: Option<u64>,
        /// The registry's message and a hint for the operator.
        words: String,
    },
    /// No complete response arrived; another node may succeed.
    Unreachable {
        origin: String,
        /// What was tried and how it failed.
        words: String,
    },
    /// The response is malformed or has the wrong digest.
    Wrong { origin: String, words: String },
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused { origin, status, words, .. } => write!(f, "{origin}: {status}: {words}"),
            Self::Unreachable { origin, words } | Self::Wrong { origin, words } => {
                write!(f, "{origin}: {words}")
            }
        }
    }
}

impl std::error::Error for Fault {}

#[derive(Clone, Copy, Debug)]
enum Resource<'a> {
    /// By tag or digest.
    Manifest(&'a str),
    /// A HEAD request for a manifest's digest, which registries do not count as a pull.
    Head(&'a str),
    /// By digest, from this byte on.
    Blob(&'a str, u64),
    /// The manifests whose subject has this digest.
    Referrers(&'a Digest),
    Anything,
}

#[derive(Debug)]
pub struct Client {
    settings: Settings,
    http: quelea_http::Client,
    /// `Authorization` values and their expiry, by user, host and repository.
    tokens: Mutex<BTreeMap<String, (String, Instant)>>,
}

impl Client {
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        let http = quelea_http::Client::new(
            settings.proxy.clone(),
            settings.proxy_loopback,
            settings.authorities(),
        )
        .with_response_timeout(IDLE_TIMEOUT);
        Self { settings, http, tokens: Mutex::default() }
    }

    #[must_use]
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Resolves a reference to its images for these architectures (`amd64`), which are in order of
    /// priority.
    ///
    /// # Errors
    /// The registry refuses, is out of reach, or has an image for none of them.
    pub async fn resolve(
        &self,
        reference: &str,
        architectures: &[String],
    ) -> Result<ImageRecord, Fault> {
        let wrong = |origin: &str, e: &dyn fmt::Display| Fault::Wrong {
            origin: origin.to_owned(),
            words: e.to_string(),
        };
        let remote = Remote::parse(reference).map_err(|e| wrong(reference, &e))?;
        let (name, origin) = (imagefs::reference(reference), remote.origin());
        let name = name.map_err(|e| wrong(&origin, &e))?;
        let (mut named, mut found, mut unfit) = (None, Vec::new(), None);
        let mut todo = VecDeque::from([(remote.version.clone(), None::<Platform>, 0)]);
        let mut read = 0;
        while let Some((version, platform, depth)) = todo.pop_front() {
            read += 1;
            if depth > INDEX_DEPTH_MAX || read > MANIFESTS_MAX {
                return Err(wrong(
                    &origin,
                    &"the image index is nested too deeply or lists too many manifests",
                ));
            }
            let bytes = self.manifest(&remote, &version).await?;
            named.get_or_insert_with(|| Digest::of(&bytes));
            match Document::parse(&bytes, "").map_err(|e| wrong(&origin, &e))? {
                Document::Index(index) => match pick(index.manifests, architectures) {
                    Ok(chosen) => todo.extend(
                        chosen.into_iter().map(|d| (d.digest.to_string(), d.platform, depth + 1)),
                    ),
                    Err(error) => unfit = Some(error),
                },
                Document::Manifest(manifest) => {
                    let digest = manifest.config.digest;
                    let config = self.small_blob(&remote, &digest, CONFIG_BYTES_MAX).await?;
                    match ImageRecord::from_documents(
                        &name,
                        &origin,
                        &bytes,
                        &config,
                        architectures,
                    ) {
                        Ok(mut record) => {
                            let variant = platform.and_then(|platform| platform.variant);
                            record.says.variant = variant.unwrap_or_default();
                            found.push(record);
                        }
                        // Another platform of the index may be right.
                        Err(error @ imagefs::Error::NoPlatform { .. }) => unfit = Some(error),
                        Err(error) => return Err(wrong(&origin, &error)),
                    }
                }
            }
        }
        let named = named.unwrap_or_default();
        ImageRecord::of_platforms(found, &named, architectures).ok_or_else(|| {
            let words = unfit
                .map_or_else(|| "the image index lists no image".into(), |error| error.to_string());
            wrong(&origin, &words)
        })
    }

    /// Whether a reference still resolves to this record for these architectures, checked without a
    /// pull. False if that cannot be determined.
    pub async fn still_resolves_to(
        &self,
        reference: &str,
        architectures: &[String],
        record: &ImageRecord,
    ) -> bool {
        let Ok(remote) = Remote::parse(reference) else { return false };
        if record.origin != remote.origin() {
            return false;
        }
        let named = match remote.version.parse::<Digest>() {
            Ok(pinned) => Some(pinned),
            Err(_) => match self.get(&remote, Resource::Head(&remote.version)).await {
                Ok(answer) => digest_of(&answer),
                Err(_) => None,
            },
        };
        named.is_some_and(|named| record.is_meant(&named, architectures))
    }

    /// Checks the login that is configured for a prefix.
    ///
    /// # Errors
    /// It refuses, or is out of reach.
    pub async fn greet(&self, prefix: &str) -> Result<(), Fault> {
        let (host, repository) = prefix.split_once('/').unwrap_or((prefix, ""));
        let remote = Remote {
            host: host.to_owned(),
            repository: repository.to_owned(),
            version: String::new(),
        };
        let fault = Fault::Unreachable {
            origin: prefix.into(),
            words: "invalid registry host name".into(),
        };
        let target = targets(&self.settings, &remote).pop().ok_or(fault)?;
        self.request(&target, Resource::Anything).await.map(drop)
    }

    /// A manifest or index. By its digest it is verified.
    ///
    /// # Errors
    /// As [`Client::resolve`].
    pub async fn manifest(&self, remote: &Remote, version: &str) -> Result<Vec<u8>, Fault> {
        let answer = self.get(remote, Resource::Manifest(version)).await?;
        let announced = digest_of(&answer);
        let bytes = read_small(remote, answer, MANIFEST_BYTES_MAX).await?;
        let expected = version.parse::<Digest>().ok().or(announced);
        verified(remote, "manifest", expected, bytes)
    }

    /// The index of manifests that refer to one: by the referrers API, else by its fallback tag.
    ///
    /// # Errors
    /// As [`Client::resolve`].
    pub async fn referrers(&self, remote: &Remote, subject: &Digest) -> Result<Vec<u8>, Fault> {
        match self.get(remote, Resource::Referrers(subject)).await {
            Ok(answer) => read_small(remote, answer, MANIFEST_BYTES_MAX).await,
            Err(_) => self.manifest(remote, &format!("sha256-{}", subject.hex())).await,
        }
    }

    /// A config, verified.
    ///
    /// # Errors
    /// As [`Client::resolve`].
    pub async fn small_blob(
        &self,
        remote: &Remote,
        digest: &Digest,
        max: u64,
    ) -> Result<Vec<u8>, Fault> {
        let answer = self.get(remote, Resource::Blob(&digest.to_string(), 0)).await?;
        let bytes = read_small(remote, answer, max).await?;
        verified(remote, "blob", Some(*digest), bytes)
    }

    /// Tries the mirrors, then the registry.
    async fn get(
        &self,
        remote: &Remote,
        resource: Resource<'_>,
    ) -> Result<Response<Incoming>, Fault> {
        let origin = remote.origin();
        let targets = targets(&self.settings, remote);
        let mut faults = Vec::new();
        for target in &targets {
            match self.request_with_retries(target, resource).await {
                Ok(answer) => return Ok(answer),
                Err(fault) => faults.push(fault),
            }
        }
        let tried = |fault: &Fault| fault.to_string();
        let words = faults.iter().map(tried).collect::<Vec<_>>().join("; ");
        // `Fault` prints the origin itself.
        let words = words.strip_prefix(&format!("{origin}: ")).unwrap_or(&words).to_owned();
        // The registry's own response decides. If only mirrors are used, all of them must refuse.
        let itself = targets.last().is_some_and(|target| !target.is_mirror);
        let deciding = match faults.len() {
            count if itself => faults.split_off(count.saturating_sub(1)),
            _ => faults,
        };
        let refused = deciding.iter().all(|fault| matches!(fault, Fault::Refused { .. }));
        match deciding.into_iter().next_back() {
            None => Err(Fault::Unreachable {
                origin,
                words: "the registry is set to --only-mirrors but has no mirror; add one with \
                    `quelea image registry set PREFIX --mirror URL`"
                    .into(),
            }),
            Some(Fault::Refused { status, retry_s, words: own, .. }) if refused => {
                let words = if targets.len() == 1 { own } else { words };
                Err(Fault::Refused { origin, status, retry_s, words })
            }
            Some(_) => Err(Fault::Unreachable { origin, words }),
        }
    }

    /// Retries after network errors, and after status 429 as `Retry-After` says.
    async fn request_with_retries(
        &self,
        target: &Target<'_>,
        resource: Resource<'_>,
    ) -> Result<Response<Incoming>, Fault> {
        let (mut pause, mut waited, mut tries) = (BACKOFF_START, Duration::ZERO, 0);
        loop {
            tries += 1;
            let fault = match self.request(target, resource).await {
                Ok(answer) => return Ok(answer),
                Err(fault) => fault,
            };
            let wait = match &fault {
                Fault::Unreachable { .. } if tries < TRIES_MAX => pause,
                Fault::Refused { status: 429, retry_s, .. } if tries < BUSY_TRIES_MAX => {
                    retry_s.map_or(pause, Duration::from_secs)
                }
                _ => return Err(fault),
            };
            waited = waited.saturating_add(wait);
            if waited > RETRY_WAIT_MAX {
                return Err(fault);
            }
            tokio::time::sleep(wait).await;
            pause *= 4;
        }
    }

    /// Sends one request, authenticating and following redirects as needed.
    async fn request(
        &self,
        target: &Target<'_>,
        resource: Resource<'_>,
    ) -> Result<Response<Incoming>, Fault> {
        let origin = target.to_string();
        let unreachable = |words: String| Fault::Unreachable { origin: origin.clone(), words };
        let path = match resource {
            Resource::Manifest(version) | Resource::Head(version) => {
                format!("/v2/{}/manifests/{version}", target.repository)
            }
            Resource::Blob(digest, _) => format!("/v2/{}/blobs/{digest}", target.repository),
            Resource::Referrers(digest) => format!("/v2/{}/referrers/{digest}", target.repository),
            Resource::Anything => "/v2/".to_owned(),
        };
        let start = target.base.join(&path).map_err(|error| unreachable(error.to_string()))?;
        let key = target.token_key();
        let (mut url, mut token, mut authenticated) = (start.clone(), self.token(&key), false);
        let method = if matches!(resource, Resource::Head(_)) { Method::HEAD } else { Method::GET };
        // Where a redirect has led to another registry, and its anonymous token.
        let (mut redirects, mut guest) = (0, None::<(quelea_http::Url, String)>);
        loop {
            let mut headers = vec![(header::ACCEPT, accepted(resource))];
            if let Resource::Blob(_, from @ 1..) = resource {
                headers.push((header::RANGE, format!("bytes={from}-")));
            }
            // The token must not be sent to the blob storage that a redirect leads to.
            if let Some(token) = token.as_ref().filter(|_| url.same_host(&start)) {
                headers.push((header::AUTHORIZATION, token.clone()));
            }
            let guest_token = guest.as_ref().filter(|(host, _)| url.same_host(host));
            headers.extend(guest_token.map(|(_, token)| (header::AUTHORIZATION, token.clone())));
            let answer = self
                .http
                .send_advising(
                    Some(&target.trust_command),
                    method.clone(),
                    &url,
                    &headers,
                    &Bytes::new(),
                )
                .await
                .map_err(|error| unreachable(error.to_string()))?;
            let status = answer.status();
            if status.is_success() {
                return Ok(answer);
            }
            if status == StatusCode::UNAUTHORIZED && url.same_host(&start) && !authenticated {
                authenticated = true;
                let is_pull = !matches!(resource, Resource::Anything);
                let fresh = auth::answer(&self.http, target, is_pull, answer.headers()).await?;
                token = Some(fresh.header);
                self.cache_token(key.clone(), token.clone().unwrap_or_default(), fresh.lifetime);
                continue;
            }
            if status == StatusCode::UNAUTHORIZED && !url.same_host(&start) && guest.is_none() {
                // The login is for the first registry alone.
                let path = url.path().trim_start_matches("/v2/");
                let name = ["/manifests/", "/blobs/"].iter().find_map(|it| path.rsplit_once(it));
                let repository = name.map_or(&*target.repository, |it| it.0).to_owned();
                let (base, trust_command) = (url.clone(), target.trust_command.clone());
                let other =
                    Target { base, repository, login: None, is_mirror: false, trust_command };
                let fresh = auth::answer(&self.http, &other, true, answer.headers()).await?;
                guest = Some((url.clone(), fresh.header));
                continue;
            }
            if status.is_redirection() {
                redirects += 1;
                let to = answer.headers().get(header::LOCATION).and_then(|to| to.to_str().ok());
                let to = to.ok_or_else(|| {
                    unreachable(format!("redirect ({status}) without a Location header"))
                })?;
                if redirects > REDIRECTS_MAX {
                    return Err(unreachable(format!(
                        "more than {REDIRECTS_MAX} redirects (last: {to})"
                    )));
                }
                url = url.join(to).map_err(|error| unreachable(error.to_string()))?;
                continue;
            }
            if status.is_server_error() || status == StatusCode::REQUEST_TIMEOUT {
                return Err(unreachable(format!("{} returned HTTP {status}", url.host())));
            }
            self.drop_token(&key);
            return Err(refused(target, resource, authenticated, answer).await);
        }
    }

    fn token(&self, key: &str) -> Option<String> {
        let tokens = self.tokens.lock().unwrap_or_else(PoisonError::into_inner);
        tokens.get(key).filter(|(_, until)| *until > Instant::now()).map(|(token, _)| token.clone())
    }

    fn cache_token(&self, key: String, token: String, lifetime: Duration) {
        let mut tokens = self.tokens.lock().unwrap_or_else(PoisonError::into_inner);
        if tokens.len() >= TOKENS_MAX
            && let Some(first) = tokens.iter().min_by_key(|(_, (_, until))| *until)
        {
            let first = first.0.clone();
            tokens.remove(&first);
        }
        tokens.insert(key, (token, Instant::now() + lifetime));
    }

    fn drop_token(&self, key: &str) {
        self.tokens.lock().unwrap_or_else(PoisonError::into_inner).remove(key);
    }
}

fn accepted(resource: Resource<'_>) -> String {
    match resource {
        Resource::Manifest(_) | Resource::Head(_) | Resource::Referrers(_) => {
            [media::MANIFEST, media::INDEX, media::DOCKER_MANIFEST, media::DOCKER_INDEX].join(", ")
        }
        Resource::Blob(..) | Resource::Anything => "*/*".into(),
    }
}

/// Builds the error for a refusal, with the registry's message and a hint.
async fn refused(
    target: &Target<'_>,
    resource: Resource<'_>,
    authenticated: bool,
    answer: Response<Incoming>,
) -> Fault {
    let status = answer.status();
    let header = |name| answer.headers().get(name).and_then(|value| value.to_str().ok());
    let retry_s = auth::retry_after(answer.headers());
    let clock = header(header::DATE).and_then(auth::clock_skew_hint);
    let body = read_body(answer, ERROR_BYTES_MAX).await;
    let detail = body.map(|body| auth::error_message(&body)).unwrap_or_default();
    let host = target.base.host();
    let hint = match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN if clock.is_some() && authenticated => {
            clock.unwrap_or_default()
        }
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN if target.login.is_some() => format!(
            "access denied for user {:?}; log in as another user with `quelea image registry login {host}`",
            target.login.map(|login| login.user.as_str()).unwrap_or_default()
        ),
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => format!(
            "the image does not exist or is private; log in with `quelea image registry login \
             {host}`"
        ),
        StatusCode::TOO_MANY_REQUESTS => format!(
            "registry rate limit reached for this IP address; wait, or log in with `quelea image registry login {host}`"
        ),
        StatusCode::NOT_FOUND => match resource {
            Resource::Manifest(version) | Resource::Head(version) => {
                format!("tag or digest {version} not found")
            }
            Resource::Blob(digest, _) => {
                format!("the registry has the image but lacks its blob {digest}")
            }
            Resource::Referrers(_) => "the registry does not support the OCI referrers API, which \
                lists an image's signatures"
                .into(),
            Resource::Anything => "the server is not an image registry".into(),
        },
        _ => String::new(),
    };
    let words = [detail, hint].into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>();
    Fault::Refused {
        origin: target.to_string(),
        status: status.as_u16(),
        retry_s,
        words: words.join("; "),
    }
}

/// The response's `Docker-Content-Digest`.
fn digest_of(answer: &Response<Incoming>) -> Option<Digest> {
    answer.headers().get("docker-content-digest")?.to_str().ok()?.parse().ok()
}

async fn read_small(
    remote: &Remote,
    answer: Response<Incoming>,
    max: u64,
) -> Result<Vec<u8>, Fault> {
    let body = read_body(answer, usize::try_from(max).unwrap_or(usize::MAX)).await;
    body.map(Vec::from)
        .map_err(|error| Fault::Unreachable { origin: remote.origin(), words: error.to_string() })
}

/// Reads a whole body of at most `max` bytes, within the idle timeout.
async fn read_body(answer: Response<Incoming>, max: usize) -> Result<Bytes, BodyError> {
    quelea_http::read_body_within(answer.into_body(), max, IDLE_TIMEOUT).await
}

fn verified(
    remote: &Remote,
    what: &str,
    expected: Option<Digest>,
    bytes: Vec<u8>,
) -> Result<Vec<u8>, Fault> {
    let found = Digest::of(&bytes);
    match expected.filter(|expected| *expected != found) {
        None => Ok(bytes),
        Some(expected) => Err(Fault::Wrong {
            origin: remote.origin(),
            words: format!(
                "digest mismatch: the {what} {expected} from the registry hashes to {found}"
            ),
        }),
    }
}
