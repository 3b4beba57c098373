//! The OCI distribution specification 1.1 for `quelea image registry serve`: push, and pull of
//! pushed content.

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
use crate::image::upload::body;

pub(super) type Answer = Response<Body>;

/// A manifest that was pushed under a tag.
pub(super) struct TaggedManifest {
    pub(super) repository: String,
    pub(super) tag: String,
    /// Its media type.
    pub(super) kind: String,
    pub(super) digest: Digest,
    pub(super) bytes: Vec<u8>,
}

/// An error response with a code from the specification.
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

    /// Formats the error in the JSON form that docker displays.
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

/// The resource that a path names.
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

/// Parses a path; repository names may contain slashes.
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

/// Returns a query parameter. Some clients escape the colon in digests.
fn parameter(query: Option<&str>, name: &str) -> Option<String> {
    let pairs = query?.split('&').filter_map(|pair| pair.split_once('='));
    let found = pairs.into_iter().find(|(key, _)| *key == name)?;
    Some(found.1.replace("%3A", ":").replace("%3a", ":"))
}

/// Handles one request. The caller applies a returned tag once the flock has accepted the image.
pub(super) async fn serve(
    content: &RefCell<Content>,
    request: Request<Incoming>,
) -> Result<(Answer, Option<TaggedManifest>), Refusal> {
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
            let (number, received) = call.received(number)?;
            Ok(in_progress(StatusCode::NO_CONTENT, name, number, received))
        }
        (&Method::DELETE, Some(Target::Upload(_, number))) => {
            let (number, _) = call.received(number)?;
            content.borrow_mut().drop(number);
            Ok(answer(StatusCode::NO_CONTENT, &[], empty()))
        }
        (&Method::PATCH, Some(Target::Upload(name, number))) => {
            let (number, received) = call.received(number)?;
            in_order(name, number, received, header(header::CONTENT_RANGE))?;
            let received = call.add(number, incoming).await?;
            Ok(in_progress(StatusCode::ACCEPTED, name, number, received))
        }
        (&Method::PUT, Some(Target::Upload(name, number))) => {
            let (number, received) = call.received(number)?;
            in_order(name, number, received, header(header::CONTENT_RANGE))?;
            call.end(name, number, incoming).await
        }
        (&Method::PUT, Some(Target::Manifest(name, version))) => {
            let kind = header(header::CONTENT_TYPE).unwrap_or(media::MANIFEST);
            return call.put(name, version, kind, incoming).await;
        }
        _ => {
            let message =
                "this registry supports only pushes, and pulls of what was pushed while it runs";
            Err(Refusal::new(StatusCode::NOT_FOUND, "UNSUPPORTED", message))
        }
    };
    found.map(|answer| (answer, None))
}

/// The parts of a request other than its target.
struct Call<'a> {
    content: &'a RefCell<Content>,
    query: Option<&'a str>,
    range: Option<&'a str>,
}

impl Call<'_> {
    fn tags(&self, name: &str) -> Result<Answer, Refusal> {
        let last = parameter(self.query, "last").unwrap_or_default();
        let content = self.content.borrow();
        let unknown = || {
            Refusal::new(
                StatusCode::NOT_FOUND,
                "NAME_UNKNOWN",
                "nothing was pushed to this repository",
            )
        };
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
                format!("the blob {digest} was not pushed to this registry"),
            )
        };
        let digest: Digest = digest.parse().map_err(|_| unknown())?;
        let (mut file, length) = self.content.borrow().open(&digest).ok_or_else(unknown)?;
        let kind = (header::CONTENT_TYPE, "application/octet-stream".to_owned());
        let headers = [kind, digest_header(&digest), (header::ACCEPT_RANGES, "bytes".into())];
        // An invalid range is ignored and the whole blob is sent (RFC 9110, section 14.2).
        let part = self.range.and_then(|range| bounds(range, length));
        let (from, to) = part.unwrap_or((0, length));
        file.seek(SeekFrom::Start(from)).map_err(anyhow::Error::from)?;
        let size = (header::CONTENT_LENGTH, (to - from).to_string());
        let content_range = part.map(|_| {
            (header::CONTENT_RANGE, format!("bytes {from}-{}/{length}", to.saturating_sub(1)))
        });
        let status = if part.is_some() { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK };
        let headers: Vec<_> = headers.into_iter().chain([size]).chain(content_range).collect();
        Ok(answer(status, &headers, body(file.take(to - from), |_| {})))
    }

    fn manifest(&self, name: &str, version: &str) -> Result<Answer, Refusal> {
        let content = self.content.borrow();
        let unknown = || {
            Refusal::new(
                StatusCode::NOT_FOUND,
                "MANIFEST_UNKNOWN",
                format!("no manifest {version} was pushed to {name} since this registry started"),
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
        // A blob that another repository has pushed need not be uploaded again.
        if let Some(Ok(digest)) = parameter(self.query, "mount").map(|text| text.parse::<Digest>())
            && self.content.borrow().open(&digest).is_some()
        {
            return Ok(created(name, "blobs", &digest, None));
        }
        let number = self.content.borrow_mut().begin()?;
        let busy = || {
            Refusal::new(
                StatusCode::TOO_MANY_REQUESTS,
                "TOOMANYREQUESTS",
                "too many uploads are in progress at this registry: retry the push later",
            )
        };
        let number = number.ok_or_else(busy)?;
        if parameter(self.query, "digest").is_some() {
            return self.end(name, number, incoming).await;
        }
        Ok(in_progress(StatusCode::ACCEPTED, name, number, 0))
    }

    /// Returns an upload's number and the bytes received so far.
    fn received(&self, number: &str) -> Result<(u64, u64), Refusal> {
        let known = number.parse().ok().and_then(|n| Some((n, self.content.borrow().received(n)?)));
        let message = "unknown upload session: push the image again";
        known.ok_or_else(|| Refusal::new(StatusCode::NOT_FOUND, "BLOB_UPLOAD_UNKNOWN", message))
    }

    /// Appends a body to an upload and returns its new length. An interrupted upload can be
    /// resumed.
    async fn add(&self, number: u64, mut incoming: Incoming) -> Result<u64, Refusal> {
        let upload = self.content.borrow_mut().take(number);
        let unknown = || {
            Refusal::new(
                StatusCode::NOT_FOUND,
                "BLOB_UPLOAD_UNKNOWN",
                "another request is writing to this upload",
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
                result = Err(error.context("the upload was interrupted").into());
                break;
            }
        }
        let received = upload.bytes;
        self.content.borrow_mut().put_back(number, upload);
        result.map(|()| received)
    }

    async fn end(&self, name: &str, number: u64, incoming: Incoming) -> Result<Answer, Refusal> {
        let invalid =
            |message: String| Refusal::new(StatusCode::BAD_REQUEST, "DIGEST_INVALID", message);
        let digest = parameter(self.query, "digest").unwrap_or_default();
        let digest: Digest =
            digest.parse().map_err(|e| invalid(format!("{digest:?} is not a digest: {e}")))?;
        self.add(number, incoming).await?;
        let mut content = self.content.borrow_mut();
        let Some(upload) = content.take(number) else {
            return Err(invalid("the upload was cancelled".into()));
        };
        match content.keep(upload, &digest)? {
            None => Ok(created(name, "blobs", &digest, None)),
            Some(found) => Err(invalid(format!(
                "digest mismatch: expected {digest}, but the upload hashes to {found}"
            ))),
        }
    }

    async fn put(
        &self,
        name: &str,
        version: &str,
        kind: &str,
        incoming: Incoming,
    ) -> Result<(Answer, Option<TaggedManifest>), Refusal> {
        let refused = |code, message: String| Refusal::new(StatusCode::BAD_REQUEST, code, message);
        let limit = usize::try_from(MANIFEST_BYTES_MAX).unwrap_or(usize::MAX);
        let bytes = Limited::new(incoming, limit).collect().await;
        let bytes = bytes.map_err(|e| {
            let message = format!("the manifest is incomplete or larger than {limit} bytes: {e}");
            Refusal::new(StatusCode::PAYLOAD_TOO_LARGE, "SIZE_INVALID", message)
        })?;
        let bytes = bytes.to_bytes().to_vec();
        if serde_json::from_slice::<serde_json::Map<_, serde_json::Value>>(&bytes).is_err() {
            return Err(refused("MANIFEST_INVALID", "the manifest is not a JSON object".into()));
        }
        let pinned = version.parse::<Digest>().ok();
        if let Some(pinned) = pinned.filter(|pinned| *pinned != Digest::of(&bytes)) {
            let message = format!(
                "digest mismatch: expected {pinned}, but the manifest hashes to {}",
                Digest::of(&bytes)
            );
            return Err(refused("DIGEST_INVALID", message));
        }
        if pinned.is_none() {
            imagefs::reference(&format!("{name}:{version}"))
                .map_err(|e| refused("TAG_INVALID", e.to_string()))?;
        }
        let (digest, subject) = self.content.borrow_mut().keep_manifest(name, kind, &bytes)?;
        let pushed = pinned.is_none().then(|| TaggedManifest {
            repository: name.to_owned(),
            tag: version.to_owned(),
            kind: kind.to_owned(),
            digest,
            bytes,
        });
        Ok((created(name, "manifests", &digest, subject), pushed))
    }
}

/// Parses `bytes=FROM-TO` into a half-open range; `None` if it lies outside `length`.
fn bounds(range: &str, length: u64) -> Option<(u64, u64)> {
    let (from, to) = range.strip_prefix("bytes=")?.split_once('-')?;
    let (from, to) = match (from.parse::<u64>(), to.parse::<u64>()) {
        (Ok(from), Ok(to)) => (from, to.saturating_add(1).min(length)),
        (Ok(from), Err(_)) if to.is_empty() => (from, length),
        // A suffix range: the last bytes.
        (Err(_), Ok(last)) if from.is_empty() => (length.saturating_sub(last), length),
        _ => return None,
    };
    (from < to).then_some((from, to))
}

/// Refuses a chunk that does not begin where the last one ended.
fn in_order(name: &str, number: u64, received: u64, range: Option<&str>) -> Result<(), Refusal> {
    let from = range.map(|range| range.trim_start_matches("bytes ").split('-').next());
    let Some(from) = from else { return Ok(()) };
    if from.and_then(|from| from.parse::<u64>().ok()) == Some(received) {
        return Ok(());
    }
    let message = format!("upload chunk is out of order: continue at offset {received}");
    let mut refusal =
        Refusal::new(StatusCode::RANGE_NOT_SATISFIABLE, "BLOB_UPLOAD_INVALID", message);
    refusal.headers = upload_headers(name, number, received).into();
    Err(refusal)
}

fn upload_headers(name: &str, number: u64, received: u64) -> [(HeaderName, String); 2] {
    let location = (header::LOCATION, format!("/v2/{name}/blobs/uploads/{number}"));
    [location, (header::RANGE, format!("0-{}", received.saturating_sub(1)))]
}

fn in_progress(status: StatusCode, name: &str, number: u64, received: u64) -> Answer {
    answer(status, &upload_headers(name, number, received), empty())
}

fn created(name: &str, kind: &str, digest: &Digest, subject: Option<String>) -> Answer {
    let location = (header::LOCATION, format!("/v2/{name}/{kind}/{digest}"));
    let subject = subject.map(|subject| (HeaderName::from_static("oci-subject"), subject));
    let headers: Vec<_> = [location, digest_header(digest)].into_iter().chain(subject).collect();
    answer(StatusCode::CREATED, &headers, empty())
}

#[cfg(test)]
mod tests;
