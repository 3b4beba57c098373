//! Turns the core's decisions into hyper responses.

use super::{
    ServerState,
    core::Answer,
    cut,
    dhcp::Mac,
    http::{self, Range, range},
};
use crate::bootdir::MANIFEST;
use crate::served::{self, KeySource, ServerInfo};
use crate::{Error, Uki, node_archive, uki};
use bytes::Bytes;
use hyper::{
    Method, Response, StatusCode,
    body::{Body, Frame, SizeHint},
    header,
};
use std::{
    collections::VecDeque,
    convert::Infallible,
    net::Ipv4Addr,
    pin::Pin,
    task::{Context, Poll},
};

/// A body made of shared byte strings.
#[derive(Debug, Default)]
pub(super) struct Parts(VecDeque<Bytes>);

impl Body for Parts {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.0.pop_front().map(|part| Ok(Frame::data(part))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.iter().map(|part| part.len() as u64).sum())
    }
}

pub(super) fn answer<B>(
    shared: &ServerState,
    (peer, mac): (Ipv4Addr, Option<Mac>),
    is_private: bool,
    request: &hyper::Request<B>,
) -> Response<Parts> {
    let head = request.method() == Method::HEAD;
    if !head && request.method() != Method::GET {
        return text(
            StatusCode::METHOD_NOT_ALLOWED,
            "only GET and HEAD are supported\n".into(),
            head,
        );
    }
    let wanted = request.headers().get(header::RANGE).and_then(|value| value.to_str().ok());
    let resumes = matches!(range(wanted, u64::MAX), Range::Part(from, _) if from > 0);
    let ask = http::Request { path: request.uri().path().to_owned(), head, resumes, is_private };
    let (kind, parts) = match shared.http(peer, mac, &ask) {
        Answer::Refuse(status, why) => {
            let status = StatusCode::from_u16(status).unwrap_or(StatusCode::FORBIDDEN);
            return text(status, why + "\n", head);
        }
        Answer::Text(body) => return text(StatusCode::OK, body, head),
        Answer::File(arch, name) => match shared.file(arch, name) {
            Ok(Some(parts)) => (kind_of(name), parts),
            Ok(None) => return text(StatusCode::NOT_FOUND, "file not found\n".into(), head),
            Err(error) => {
                return text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n"), head);
            }
        },
        Answer::Keys(mac, name) => match keys_as_json(shared, mac, &name) {
            Ok(json) => ("application/json", vec![json.into()]),
            Err(error) => {
                shared.emit_error(mac, &name, &error.to_string());
                return text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n"), head);
            }
        },
        Answer::Node(given) => match node(shared, &given) {
            Ok(parts) => (kind_of(if given.uki { "uki.efi" } else { "node.cpio" }), parts),
            Err(error) => {
                let why = error.to_string();
                shared.emit_error(given.mac, &given.machine.name, &why);
                return text(StatusCode::INTERNAL_SERVER_ERROR, why + "\n", head);
            }
        },
    };
    file(kind, &parts, wanted, head)
}

/// The text of each credential file, by its name.
fn keys_as_json(shared: &ServerState, mac: Mac, name: &str) -> std::io::Result<Vec<u8>> {
    let files = shared.keys(mac, name)?;
    let texts = files.iter().map(|(name, bytes)| (name, String::from_utf8_lossy(bytes)));
    Ok(serde_json::to_vec(&compact::BTreeMap::from_iter(texts))?)
}

/// A machine's own archive, or the image with it inside.
pub(super) fn node(
    shared: &ServerState,
    given: &super::core::ConfigHandout,
) -> crate::Result<Vec<Bytes>> {
    let dir = shared.dir(given.arch).expect("internal error: an image that is not served");
    let fingerprint = shared.tls.fingerprint.to_string();
    let server = ServerInfo {
        floor_s: std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs(),
        address: Some(shared.web),
        keys: given.keys_path.clone().map(|path| KeySource { path, fingerprint }),
    };
    let mut files = vec![
        (served::FILE.to_owned(), server.to_text().into_bytes()),
        (MANIFEST.to_owned(), dir.manifest.to_text().into_bytes()),
        ("node.toml".to_owned(), given.node_toml.clone().into_bytes()),
        (abi::network::BOOT_PORT_FILE.to_owned(), given.mac.to_string().into_bytes()),
        ("hostname".to_owned(), format!("{}\n", given.machine.name).into_bytes()),
    ];
    if !given.rack_toml.is_empty() {
        files.push((super::rack::FILE.to_owned(), given.rack_toml.clone().into_bytes()));
    }
    if given.credentials {
        let keys = shared.keys(given.mac, &given.machine.name);
        files.extend(keys.map_err(Error::Credentials)?);
    }
    let archive = node_archive(&files)?;
    let archive = Bytes::from(archive.to_bytes());
    if !given.uki {
        return Ok(vec![archive]);
    }
    let cmdline = given.cmdline.clone();
    let parts = uki::Parts { cmdline, ..dir.parts("", Some(archive)) };
    Uki::new(&parts).map(|uki| uki.segments)
}

fn kind_of(name: &str) -> &'static str {
    // UEFI uses the content type to identify the file (UEFI 2.10, 24.7.7.2).
    if name.ends_with(".efi") { "application/efi" } else { "application/octet-stream" }
}

fn file(kind: &str, parts: &[Bytes], wanted: Option<&str>, head: bool) -> Response<Parts> {
    let len: u64 = parts.iter().map(|part| part.len() as u64).sum();
    let (status, from, to) = match range(wanted, len) {
        Range::Whole => (StatusCode::OK, 0, len),
        Range::Part(from, to) => (StatusCode::PARTIAL_CONTENT, from, to),
        Range::Unsatisfiable => (StatusCode::RANGE_NOT_SATISFIABLE, 0, 0),
    };
    let mut builder = Response::builder()
        .status(status)
        .header(header::CONTENT_TYPE, kind)
        .header(header::ACCEPT_RANGES, "bytes")
        .header(header::CONTENT_LENGTH, to - from);
    if status == StatusCode::PARTIAL_CONTENT {
        builder = builder.header(header::CONTENT_RANGE, format!("bytes {from}-{}/{len}", to - 1));
    } else if status == StatusCode::RANGE_NOT_SATISFIABLE {
        builder = builder.header(header::CONTENT_RANGE, format!("bytes */{len}"));
    }
    let body = if head { VecDeque::new() } else { cut(parts, from, to).collect() };
    finish(builder, body)
}

fn text(status: StatusCode, body: String, head: bool) -> Response<Parts> {
    let builder = Response::builder()
        .status(status)
        .header(header::CONTENT_TYPE, "text/plain; charset=utf-8")
        .header(header::CONTENT_LENGTH, body.len());
    let body = if head { VecDeque::new() } else { VecDeque::from([Bytes::from(body)]) };
    finish(builder, body)
}

fn finish(builder: hyper::http::response::Builder, body: VecDeque<Bytes>) -> Response<Parts> {
    // The headers are always valid; the fallback is an empty response.
    builder.body(Parts(body)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_cross_parts() {
        let parts = [Bytes::from_static(b"abc"), Bytes::new(), Bytes::from_static(b"defg")];
        let joined = |from, to| cut(&parts, from, to).flat_map(|b| b.to_vec()).collect::<Vec<u8>>();
        assert_eq!(joined(0, 7), b"abcdefg");
        assert_eq!(joined(2, 5), b"cde");
        assert_eq!(joined(3, 4), b"d");
        assert_eq!(joined(7, 7), b"");
    }
}
