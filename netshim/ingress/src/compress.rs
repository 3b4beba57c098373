//! gzip for responses that are worth it.

use std::io::Write as _;
use std::task::Poll;

use flate2::Compression;
use flate2::write::GzEncoder;
use hyper::body::{Bytes, Frame};
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{HeaderMap, StatusCode};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::headers::tokens;

/// Each takes about 400 KiB. Further responses are sent as they are.
static ENCODERS: Semaphore = Semaphore::const_new(64);
/// A smaller body fits into one packet anyway.
const BYTES_MIN: u64 = 1024;
const LEVEL: u32 = 3;

/// Whether a request allows gzip (RFC 9110, section 12.5.3).
pub(crate) fn is_accepted(headers: &HeaderMap) -> bool {
    tokens(headers, &header::ACCEPT_ENCODING).any(|token| {
        let (coding, weight) = token.split_once(';').unwrap_or((token, ""));
        let weight = weight.split_once('=').and_then(|(_, q)| q.trim().parse::<f32>().ok());
        coding.trim().eq_ignore_ascii_case("gzip") && weight.is_none_or(|weight| weight > 0.0)
    })
}

fn is_compressible(status: StatusCode, headers: &HeaderMap) -> bool {
    let text = |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok());
    let kind = text(header::CONTENT_TYPE).and_then(|kind| kind.split(';').next());
    let kind = kind.unwrap_or_default().trim().to_ascii_lowercase();
    let is_text = kind.starts_with("text/") && kind != "text/event-stream"
        || ["json", "xml", "javascript", "wasm"].iter().any(|end| kind.ends_with(end));
    let length = text(header::CONTENT_LENGTH).and_then(|length| length.parse::<u64>().ok());
    is_text
        && !matches!(status.as_u16(), 204..=206 | 304)
        && length.is_none_or(|length| length >= BYTES_MIN)
        && !headers.contains_key(header::CONTENT_ENCODING)
        && !tokens(headers, &header::CACHE_CONTROL).any(|token| token == "no-transform")
}

pub(crate) struct Gzip {
    /// `None` after the end of the body.
    encoder: Option<GzEncoder<Vec<u8>>>,
    has_unsent_input: bool,
    _permit: SemaphorePermit<'static>,
}

type FramePoll = Poll<Option<Result<Frame<Bytes>, hyper::Error>>>;

impl Gzip {
    /// Rewrites the headers of a response, and returns an encoder if its body is to be compressed.
    pub(crate) fn begin(status: StatusCode, headers: &mut HeaderMap, wanted: bool) -> Option<Self> {
        if !is_compressible(status, headers) {
            return None;
        }
        headers.append(header::VARY, const { HeaderValue::from_static("accept-encoding") });
        let permit = ENCODERS.try_acquire().ok().filter(|_| wanted)?;
        headers.insert(header::CONTENT_ENCODING, const { HeaderValue::from_static("gzip") });
        headers.remove(header::CONTENT_LENGTH);
        headers.remove(header::ACCEPT_RANGES);
        // The bytes are no longer those that a strong tag names.
        if let Some(tag) = headers.get_mut(header::ETAG)
            && tag.as_bytes().starts_with(b"\"")
            && let Ok(weak) = HeaderValue::from_bytes(&[b"W/", tag.as_bytes()].concat())
        {
            *tag = weak;
        }
        let encoder = Some(GzEncoder::new(Vec::new(), Compression::new(LEVEL)));
        Some(Self { encoder, has_unsent_input: false, _permit: permit })
    }

    /// Whatever has arrived is sent on before waiting for more, so that streams are not held up.
    pub(crate) fn poll_frame(&mut self, mut source: impl FnMut() -> FramePoll) -> FramePoll {
        // Writing to a vector cannot fail.
        let output = loop {
            let Some(encoder) = &mut self.encoder else { return Poll::Ready(None) };
            match source() {
                Poll::Ready(Some(Ok(frame))) => {
                    let _ = encoder.write_all(frame.data_ref().map_or(&[], |data| data));
                    self.has_unsent_input = true;
                }
                Poll::Ready(None) => break self.encoder.take().and_then(|it| it.finish().ok()),
                Poll::Pending if std::mem::take(&mut self.has_unsent_input) => {
                    let _ = encoder.flush();
                }
                other => return other,
            }
            if !encoder.get_ref().is_empty() {
                break Some(std::mem::take(encoder.get_mut()));
            }
        };
        Poll::Ready(output.map(|bytes| Ok(Frame::data(bytes.into()))))
    }
}
