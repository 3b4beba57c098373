//! One request: route, access checks, forwarding.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Instant;

use http_body_util::{Either, Full};
use hyper::body::{Body as _, Bytes, Incoming};
use hyper::header::{self, HeaderValue};
use hyper::http::uri::{Authority, Scheme};
use hyper::upgrade::OnUpgrade;
use hyper::{Method, Request, Response, StatusCode, Uri, Version};
use hyper_util::rt::TokioIo;

use crate::body::{Download, Upload};
use crate::connection::Client;
use crate::counters::Meter;
use crate::headers;
use crate::pages::{self, Page};
use crate::routes::Route;

const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

type Reply = Response<Either<Full<Bytes>, Download>>;

pub(crate) async fn serve(
    client: Arc<Client>,
    request: Request<Incoming>,
) -> Result<Reply, Infallible> {
    let (start, version, _busy) = (Instant::now(), request.version(), client.busy());
    let mut meter = Meter::default();
    let reply = proxy(&client, request, &mut meter).await;
    let mut reply = reply.unwrap_or_else(|page| page.response().map(Either::Left));
    if version == Version::HTTP_2 {
        headers::detach_values(reply.headers_mut());
    }
    meter.response(reply.status().as_u16(), start.elapsed());
    let stays_open =
        reply.status() == StatusCode::SWITCHING_PROTOCOLS || version > Version::HTTP_11;
    if !stays_open && client.server.retiring.has_changed().is_err() {
        // Closing without notice could lose the next request.
        reply.headers_mut().insert(header::CONNECTION, const { HeaderValue::from_static("close") });
    }
    Ok(reply)
}

async fn proxy(
    client: &Arc<Client>,
    mut request: Request<Incoming>,
    meter: &mut Meter,
) -> Result<Reply, Page> {
    let host = headers::host(&request).ok_or(Page::Malformed)?;
    // A target that is only an authority has no path.
    if request.method() == Method::CONNECT || request.uri().path().is_empty() {
        return Err(Page::Malformed);
    }
    if headers::has_unknown_coding(request.headers()) {
        return Err(Page::UnknownCoding);
    }
    let (snapshot, path) = (client.server.shared.snapshot(), request.uri().path());
    if let Some(token) = path.strip_prefix(CHALLENGE_PATH)
        && snapshot.routes.uses_acme(&host)
    {
        return Ok(pages::challenge(token, &snapshot.thumbprint).map(Either::Left));
    }
    let (route, normalized) = snapshot.routes.find(&host, path)?;
    if let Some(path) = normalized {
        *request.uri_mut() = with_path(request.uri(), path)?;
    }
    *meter = Meter(client.server.shared.counters.get().cloned().zip(route.slot));
    if route.redirect && !client.server.https {
        return Ok(pages::redirect(&host, request.uri()).map(Either::Left));
    }
    let certificate = admit(client, route, &host)?;
    let limit = route.body_bytes_max.unwrap_or(u64::MAX);
    if request.body().size_hint().lower() > limit {
        return Err(Page::TooLarge);
    }
    if route.scales_to_zero {
        Box::pin(client.server.pool.await_replica(route.to, meter)).await?;
    }
    let upgrade = headers::upgrade(request.version(), request.headers());
    let upgraded = upgrade.is_some().then(|| hyper::upgrade::on(&mut request));
    let grpc = headers::is_grpc(request.headers());
    rewrite(&mut request, client, grpc)?;
    let headers = request.headers_mut();
    if snapshot.routes.routes_by_path(&host) {
        headers::strip_path_overrides(headers);
    }
    if let Some(certificate) = certificate {
        headers.insert(headers::CLIENT_CERT, certificate);
    }
    if let Some(upgrade) = upgrade {
        headers.insert(header::CONNECTION, const { HeaderValue::from_static("upgrade") });
        headers.insert(header::UPGRADE, upgrade);
    }
    // A gRPC stream may be idle indefinitely.
    let client_timeout = (!grpc).then_some(snapshot.client_timeout);
    let request = request.map(|body| Upload::new(body, limit, client_timeout, meter.clone()));
    let mut response = match grpc {
        true => Box::pin(client.server.pool.send_http2(route.to, request)).await?,
        false => client.server.pool.send_http1(route.to, request).await?,
    };
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let ends = [upgraded.ok_or(Page::BadGateway)?, hyper::upgrade::on(&mut response)];
        tokio::spawn(tunnel(ends, client.clone(), meter.clone()));
    } else {
        headers::strip_hop_by_hop(response.headers_mut());
        *response.version_mut() = Version::default();
    }
    Ok(response.map(|body| Either::Right(Download::new(body, client.clone(), meter.clone()))))
}

/// Returns the client's certificate if the route requires one.
fn admit(client: &Client, route: &Route, host: &str) -> Result<Option<HeaderValue>, Page> {
    if !route.admits(client.ip) {
        return Err(Page::Forbidden);
    }
    match (&route.client_ca, &client.identity) {
        (None, _) => Ok(None),
        (Some(required), Some((ca, certificate))) if required == ca => {
            Ok(Some(certificate.clone()))
        }
        // Browsers share a connection among the names of one certificate.
        _ if client.sni.as_deref().is_some_and(|sni| sni != host) => Err(Page::Misdirected),
        _ => Err(Page::NoCertificate),
    }
}

fn rewrite(request: &mut Request<Incoming>, client: &Client, grpc: bool) -> Result<(), Page> {
    let authority = match request.uri().authority() {
        Some(authority) => HeaderValue::from_str(authority.as_str()).ok(),
        None => request.headers().get(header::HOST).cloned(),
    };
    let authority = authority.ok_or(Page::Malformed)?;
    *request.uri_mut() = target(request.uri(), &authority, grpc)?;
    *request.version_mut() = if grpc { Version::HTTP_2 } else { Version::HTTP_11 };
    let headers = request.headers_mut();
    headers::strip_hop_by_hop(headers);
    headers::set_forwarded(headers, client.ip, &authority, client.server.https);
    headers::join_cookies(headers);
    if grpc {
        headers.remove(header::HOST);
        headers.insert(header::TE, const { HeaderValue::from_static("trailers") });
    } else {
        headers.insert(header::HOST, authority);
        frame_body(request);
    }
    Ok(())
}

/// Frames a body for HTTP/1.1, whatever the method (RFC 9112, section 6).
fn frame_body(request: &mut Request<Incoming>) {
    if request.body().is_end_stream() {
        return;
    }
    // Without this header, hyper drops a GET's or HEAD's body of unknown length.
    if request.body().size_hint().exact().is_none() {
        let chunked = const { HeaderValue::from_static("chunked") };
        request.headers_mut().insert(header::TRANSFER_ENCODING, chunked);
    }
    // An app that expects no body would read it as the next request, which no route has checked.
    if request.method().is_safe() {
        let close = const { HeaderValue::from_static("close") };
        request.headers_mut().insert(header::CONNECTION, close);
    }
}

fn with_path(uri: &Uri, mut path: String) -> Result<Uri, Page> {
    path.extend(uri.query().into_iter().flat_map(|query| ["?", query]));
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(path.try_into().map_err(|_| Page::Malformed)?);
    Uri::from_parts(parts).map_err(|_| Page::Malformed)
}

/// Holds `_client` so that the tunnel counts as its connection.
async fn tunnel([client, replica]: [OnUpgrade; 2], _client: Arc<Client>, meter: Meter) {
    let (Ok(client), Ok(replica)) = (client.await, replica.await) else { return };
    let (mut client, mut replica) = (TokioIo::new(client), TokioIo::new(replica));
    if let Ok((received, sent)) = tokio::io::copy_bidirectional(&mut client, &mut replica).await {
        meter.received(received);
        meter.sent(sent);
    }
}

/// The upstream request target: a path for HTTP/1.1, an absolute URI for HTTP/2.
fn target(uri: &Uri, authority: &HeaderValue, http2: bool) -> Result<Uri, Page> {
    let mut parts = hyper::http::uri::Parts::default();
    parts.path_and_query = uri.path_and_query().cloned();
    if http2 {
        parts.scheme = Some(Scheme::HTTP);
        let authority = Authority::try_from(authority.as_bytes());
        parts.authority = Some(authority.map_err(|_| Page::Malformed)?);
    }
    Uri::from_parts(parts).map_err(|_| Page::Malformed)
}
