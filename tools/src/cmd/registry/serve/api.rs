//! The OCI distribution specification 1.1 as `quelea registry serve` speaks it: push, and pull of what was pushed.

use std::cell::RefCell;
use std::io::{Read as _, Seek as _, SeekFrom};

use client::{Body, empty, full};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use imagefs::Digest;
use imagefs::oci::{MANIFEST_BYTES_MAX, media};

use super::content::Content;
use crate::cmd::image::body;

pub(super) type Answer = Response<Body>;

/// A manifest that got a tag.
pub(super) struct Pushed {
    pub(super) repository: String,
    pub(super) tag: String,
    /// Its media type.
    pub(super) kind: String,
    pub(super) digest: Digest,
    pub(super) bytes: Vec<u8>,
}

/// Why something is refused, in the specification's words.
pub(super) struct Refusal {
    status: StatusCode,
    code: &'static str,
    message: String,
    headers: Vec<(HeaderName, String)>,
}

impl Refusal {
    pub(super) fn new(status: StatusCode, code: &'static str, message: impl Into<String>) -> Self {
        Self { status, code, message: message.into(), headers: Vec::new() }
    }

    /// In the form whose words docker shows.
    pub(super) fn answer(mut self) -> Answer {
        let errors =
            serde_json::json!({ "errors": [{ "code": self.code, "message": self.message }] });
        self.headers.push((header::CONTENT_TYPE, "application/json".into()));
        answer(self.status, &self.headers, full(errors.to_string()))
    }
}

impl From<anyhow::Error> for Refusal {
    fn from(error: anyhow::Error) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "UNKNOWN", format!("{error:#}"))
    }
}

fn answer(status: StatusCode, headers: &[(HeaderName, String)], body: Body) -> Answer {
    let mut answer = Response::new(body);
    *answer.status_mut() = status;
    for (name, value) in headers {
        if let Ok(value) = HeaderValue::from_str(value) {
            answer.headers_mut().insert(name, value);
        }
    }
    answer
}

fn json(value: &serde_json::Value, kind: &str) -> Answer {
    let kind = (header::CONTENT_TYPE, kind.to_owned());
    answer(StatusCode::OK, &[kind], full(value.to_string()))
}

fn digest_header(digest: &Digest) -> (HeaderName, String) {
    (HeaderName::from_static("docker-content-digest"), digest.to_string())
}

/// What a path asks for.
#[derive(Debug, PartialEq, Eq)]
enum Target<'a> {
    Version,
    Catalog,
    Tags(&'a str),
    Uploads(&'a str),
    Upload(&'a str, &'a str),
    Blob(&'a str, &'a str),
    Manifest(&'a str, &'a str),
    Referrers(&'a str, &'a str),
}

/// Reads a path; a repository's name may have slashes.
fn target<'a>(path: &'a str) -> Option<Target<'a>> {
    let rest = path.strip_prefix("/v2")?;
    if matches!(rest, "" | "/") {
        return Some(Target::Version);
    }
    let rest = rest.strip_prefix('/')?;
    if rest == "_catalog" {
        return Some(Target::Catalog);
    }
    if let Some(name) = rest.strip_suffix("/tags/list") {
        return Some(Target::Tags(name));
    }
    if let Some((name, upload)) = rest.rsplit_once("/blobs/uploads") {
        return match upload.trim_matches('/') {
            "" => Some(Target::Uploads(name)),
            number => Some(Target::Upload(name, number)),
        };
    }
    let after = |kind| rest.rsplit_once(kind).filter(|(_, what)| !what.contains('/'));
    if let Some((name, digest)) = after("/blobs/") {
        return Some(Target::Blob(name, digest));
    }
    if let Some((name, reference)) = after("/manifests/") {
        return Some(Target::Manifest(name, reference));
    }
    after("/referrers/").map(|(name, digest)| Target::Referrers(name, digest))
}

/// A parameter of a query; digests are escaped by some.
fn parameter(query: Option<&str>, name: &str) -> Option<String> {
    let pairs = query?.split('&').filter_map(|pair| pair.split_once('='));
    let found = pairs.into_iter().find(|(key, _)| *key == name)?;
    Some(found.1.replace("%3A", ":").replace("%3a", ":"))
}

/// Answers one request. A manifest that got a tag counts only once the flock has taken it.
pub(super) async fn serve(
    content: &RefCell<Content>,
    request: Request<Incoming>,
) -> Result<(Answer, Option<Pushed>), Refusal> {
    let (parts, incoming) = request.into_parts();
    let query = parts.uri.query();
    let header = |name: HeaderName| parts.headers.get(name).and_then(|value| value.to_str().ok());
    let reads = matches!(parts.method, Method::GET | Method::HEAD);
    let call = Call { content, query, range: header(header::RANGE) };
    let found = match (&parts.method, target(parts.uri.path())) {
        (_, Some(Target::Version)) => Ok(answer(StatusCode::OK, &[], full("{}"))),
        (_, Some(Target::Catalog)) if reads => {
            let all = serde_json::json!({ "repositories": content.borrow().repositories() });
            Ok(json(&all, "application/json"))
        }
        (_, Some(Target::Tags(name))) if reads => call.tags(name),
        (_, Some(Target::Referrers(name, subject))) if reads => {
            Ok(json(&content.borrow().referrers(name, subject), media::INDEX))
        }
        (_, Some(Target::Blob(_, digest))) if reads => call.blob(digest),
        (_, Some(Target::Manifest(name, version))) if reads => call.manifest(name, version),
        (&Method::POST, Some(Target::Uploads(name))) => call.begin(name, incoming).await,
        (&Method::GET, Some(Target::Upload(name, number))) => {
            let (number, come) = call.come(number)?;
            Ok(under_way(StatusCode::NO_CONTENT, name, number, come))
        }
        (&Method::DELETE, Some(Target::Upload(_, number))) => {
            let (number, _) = call.come(number)?;
            content.borrow_mut().drop(number);
            Ok(answer(StatusCode::NO_CONTENT, &[], empty()))
        }
        (&Method::PATCH, Some(Target::Upload(name, number))) => {
            let (number, come) = call.come(number)?;
            in_order(name, number, come, header(header::CONTENT_RANGE))?;
            let come = call.add(number, incoming).await?;
            Ok(under_way(StatusCode::ACCEPTED, name, number, come))
        }
        (&Method::PUT, Some(Target::Upload(name, number))) => {
            let (number, come) = call.come(number)?;
            in_order(name, number, come, header(header::CONTENT_RANGE))?;
            call.end(name, number, incoming).await
        }
        (&Method::PUT, Some(Target::Manifest(name, version))) => {
            let kind = header(header::CONTENT_TYPE).unwrap_or(media::MANIFEST);
            return call.put(name, version, kind, incoming).await;
        }
        _ => {
            let words = "images are pushed here, and pulled as long as this runs";
            Err(Refusal::new(StatusCode::NOT_FOUND, "UNSUPPORTED", words))
        }
    };
    found.map(|answer| (answer, None))
}

/// What is known of a request beside its target.
struct Call<'a> {
    content: &'a RefCell<Content>,
    query: Option<&'a str>,
    range: Option<&'a str>,
}

impl Call<'_> {
    fn tags(&self, name: &str) -> Result<Answer, Refusal> {
        let last = parameter(self.query, "last").unwrap_or_default();
        let content = self.content.borrow();
        let unknown =
            || Refusal::new(StatusCode::NOT_FOUND, "NAME_UNKNOWN", "nothing was pushed there");
        let mut tags = content.tags(name, &last).ok_or_else(unknown)?;
        let all = tags.len();
        let limit = parameter(self.query, "n").and_then(|n| n.parse::<usize>().ok());
        tags.truncate(limit.unwrap_or(all));
        let mut answer =
            json(&serde_json::json!({ "name": name, "tags": tags }), "application/json");
        if let (Some(n), Some(last)) = (limit.filter(|n| *n < all), tags.last())
            && let Ok(next) = HeaderValue::from_str(&format!(
                "</v2/{name}/tags/list?n={n}&last={last}>; rel=\"next\""
            ))
        {
            answer.headers_mut().insert(header::LINK, next);
        }
        Ok(answer)
    }

    fn blob(&self, digest: &str) -> Result<Answer, Refusal> {
        let unknown = || {
            Refusal::new(
                StatusCode::NOT_FOUND,
                "BLOB_UNKNOWN",
                format!("{digest} was not pushed here"),
            )
        };
        let digest: Digest = digest.parse().map_err(|_| unknown())?;
        let (mut file, length) = self.content.borrow().open(&digest).ok_or_else(unknown)?;
        let kind = (header::CONTENT_TYPE, "application/octet-stream".to_owned());
        let headers = [kind, digest_header(&digest), (header::ACCEPT_RANGES, "bytes".into())];
        // One that makes no sense is passed over, and all is sent (RFC 9110, section 14.2).
        let part = self.range.and_then(|range| bounds(range, length));
        let (from, to) = part.unwrap_or((0, length));
        file.seek(SeekFrom::Start(from)).map_err(anyhow::Error::from)?;
        let size = (header::CONTENT_LENGTH, (to - from).to_string());
        let told = part.map(|_| {
            (header::CONTENT_RANGE, format!("bytes {from}-{}/{length}", to.saturating_sub(1)))
        });
        let status = if part.is_some() { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK };
        let headers: Vec<_> = headers.into_iter().chain([size]).chain(told).collect();
        Ok(answer(status, &headers, body(file.take(to - from), |_| {})))
    }

    fn manifest(&self, name: &str, version: &str) -> Result<Answer, Refusal> {
        let content = self.content.borrow();
        let unknown = || {
            Refusal::new(
                StatusCode::NOT_FOUND,
                "MANIFEST_UNKNOWN",
                format!("{name} has no {version} that was pushed since this began"),
            )
        };
        let (digest, kind) = content.manifest(name, version).ok_or_else(unknown)?;
        let (file, length) = content.open(&digest).ok_or_else(unknown)?;
        let kind = (header::CONTENT_TYPE, kind.to_owned());
        let size = (header::CONTENT_LENGTH, length.to_string());
        Ok(answer(StatusCode::OK, &[kind, size, digest_header(&digest)], body(file, |_| {})))
    }

    async fn begin(&self, name: &str, incoming: Incoming) -> Result<Answer, Refusal> {
        imagefs::reference(name)
            .map_err(|e| Refusal::new(StatusCode::BAD_REQUEST, "NAME_INVALID", e.to_string()))?;
        // One that is here from another repository need not be sent again.
        if let Some(Ok(digest)) = parameter(self.query, "mount").map(|text| text.parse::<Digest>())
            && self.content.borrow().open(&digest).is_some()
        {
            return Ok(kept(name, "blobs", &digest, None));
        }
        let number = self.content.borrow_mut().begin()?;
        let busy = || {
            Refusal::new(
                StatusCode::TOO_MANY_REQUESTS,
                "TOOMANYREQUESTS",
                "too many uploads are under way: end them first",
            )
        };
        let number = number.ok_or_else(busy)?;
        if parameter(self.query, "digest").is_some() {
            return self.end(name, number, incoming).await;
        }
        Ok(under_way(StatusCode::ACCEPTED, name, number, 0))
    }

    /// An upload by its number, and how much of it has come.
    fn come(&self, number: &str) -> Result<(u64, u64), Refusal> {
        let known = number.parse().ok().and_then(|n| Some((n, self.content.borrow().come(n)?)));
        let words = "there is no such upload: begin it anew";
        known.ok_or_else(|| Refusal::new(StatusCode::NOT_FOUND, "BLOB_UPLOAD_UNKNOWN", words))
    }

    /// Adds a body to an upload; how much of it has come then. What breaks off can be gone on with.
    async fn add(&self, number: u64, mut incoming: Incoming) -> Result<u64, Refusal> {
        let upload = self.content.borrow_mut().take(number);
        let unknown = || {
            Refusal::new(
                StatusCode::NOT_FOUND,
                "BLOB_UPLOAD_UNKNOWN",
                "another request writes to this upload",
            )
        };
        let mut upload = upload.ok_or_else(unknown)?;
        let mut result = Ok(());
        while let Some(frame) = incoming.frame().await {
            let written = match frame.map(hyper::body::Frame::into_data) {
                Ok(Ok(bytes)) => upload.write(&bytes).map_err(anyhow::Error::from),
                Ok(Err(_)) => Ok(()),
                Err(error) => Err(error.into()),
            };
            if let Err(error) = written {
                result = Err(error.context("the upload broke off").into());
                break;
            }
        }
        let come = upload.bytes;
        self.content.borrow_mut().put_back(number, upload);
        result.map(|()| come)
    }

    async fn end(&self, name: &str, number: u64, incoming: Incoming) -> Result<Answer, Refusal> {
        let invalid =
            |words: String| Refusal::new(StatusCode::BAD_REQUEST, "DIGEST_INVALID", words);
        let digest = parameter(self.query, "digest").unwrap_or_default();
        let digest: Digest =
            digest.parse().map_err(|e| invalid(format!("{digest:?} is no digest: {e}")))?;
        self.add(number, incoming).await?;
        let mut content = self.content.borrow_mut();
        let Some(upload) = content.take(number) else {
            return Err(invalid("the upload was given up".into()));
        };
        match content.keep(upload, &digest)? {
            None => Ok(kept(name, "blobs", &digest, None)),
            Some(found) => Err(invalid(format!("{digest}: the bytes hash to {found}"))),
        }
    }

    async fn put(
        &self,
        name: &str,
        version: &str,
        kind: &str,
        incoming: Incoming,
    ) -> Result<(Answer, Option<Pushed>), Refusal> {
        let refused = |code, words: String| Refusal::new(StatusCode::BAD_REQUEST, code, words);
        let limit = usize::try_from(MANIFEST_BYTES_MAX).unwrap_or(usize::MAX);
        let bytes = Limited::new(incoming, limit).collect().await;
        let bytes = bytes.map_err(|e| {
            let words = format!("the manifest did not come, or has over {limit} bytes: {e}");
            Refusal::new(StatusCode::PAYLOAD_TOO_LARGE, "SIZE_INVALID", words)
        })?;
        let bytes = bytes.to_bytes().to_vec();
        if serde_json::from_slice::<serde_json::Map<_, serde_json::Value>>(&bytes).is_err() {
            return Err(refused("MANIFEST_INVALID", "the manifest is no JSON document".into()));
        }
        let pinned = version.parse::<Digest>().ok();
        if let Some(pinned) = pinned.filter(|pinned| *pinned != Digest::of(&bytes)) {
            let words = format!("{pinned}: the manifest hashes to {}", Digest::of(&bytes));
            return Err(refused("DIGEST_INVALID", words));
        }
        if pinned.is_none() {
            imagefs::reference(&format!("{name}:{version}"))
                .map_err(|e| refused("TAG_INVALID", e.to_string()))?;
        }
        let (digest, subject) = self.content.borrow_mut().keep_manifest(name, kind, &bytes)?;
        let pushed = pinned.is_none().then(|| Pushed {
            repository: name.to_owned(),
            tag: version.to_owned(),
            kind: kind.to_owned(),
            digest,
            bytes,
        });
        Ok((kept(name, "manifests", &digest, subject), pushed))
    }
}

/// The first byte and the one behind the last of `bytes=FROM-TO`; nothing where the length has no such part.
fn bounds(range: &str, length: u64) -> Option<(u64, u64)> {
    let (from, to) = range.strip_prefix("bytes=")?.split_once('-')?;
    let (from, to) = match (from.parse::<u64>(), to.parse::<u64>()) {
        (Ok(from), Ok(to)) => (from, to.saturating_add(1).min(length)),
        (Ok(from), Err(_)) if to.is_empty() => (from, length),
        // The last so many.
        (Err(_), Ok(last)) if from.is_empty() => (length.saturating_sub(last), length),
        _ => return None,
    };
    (from < to).then_some((from, to))
}

/// Refuses a chunk that does not begin where the last one ended.
fn in_order(name: &str, number: u64, come: u64, range: Option<&str>) -> Result<(), Refusal> {
    let from = range.map(|range| range.trim_start_matches("bytes ").split('-').next());
    let Some(from) = from else { return Ok(()) };
    if from.and_then(|from| from.parse::<u64>().ok()) == Some(come) {
        return Ok(());
    }
    let words = format!("{come} bytes have come: go on there");
    let mut refusal = Refusal::new(StatusCode::RANGE_NOT_SATISFIABLE, "BLOB_UPLOAD_INVALID", words);
    refusal.headers = place(name, number, come).into();
    Err(refusal)
}

fn place(name: &str, number: u64, come: u64) -> [(HeaderName, String); 2] {
    let place = (header::LOCATION, format!("/v2/{name}/blobs/uploads/{number}"));
    [place, (header::RANGE, format!("0-{}", come.saturating_sub(1)))]
}

fn under_way(status: StatusCode, name: &str, number: u64, come: u64) -> Answer {
    answer(status, &place(name, number, come), empty())
}

fn kept(name: &str, kind: &str, digest: &Digest, subject: Option<String>) -> Answer {
    let place = (header::LOCATION, format!("/v2/{name}/{kind}/{digest}"));
    let subject = subject.map(|subject| (HeaderName::from_static("oci-subject"), subject));
    let headers: Vec<_> = [place, digest_header(digest)].into_iter().chain(subject).collect();
    answer(StatusCode::CREATED, &headers, empty())
}

#[cfg(test)]
mod tests;
