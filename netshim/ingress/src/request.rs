//! One request: route, resources, forwarding.

use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use http_body_util::{Either, Full};
use hyper::body::{Body as _, Bytes, Incoming};
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::upgrade::OnUpgrade;
use hyper::{Method, Request, Response, StatusCode, Version};
use hyper_util::rt::TokioIo;

use crate::admission::OpenRequest;
use crate::body::{Download, Resources, Upload};
use crate::compress::{self, Gzip};
use crate::connection::Client;
use crate::counters::Meter;
use crate::guards::forward_auth::{self, Decision};
use crate::guards::{self, Origin};
use crate::options::{Scheme, contains};
use crate::pages::{self, Page};
use crate::routes::Route;
use crate::server::Snapshot;
use crate::upstream::Target;
use crate::{debug_log, headers, rewrite, sticky, task};

const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

type Reply = Response<Either<Full<Bytes>, Download>>;

/// What is known of a request so far.
struct Exchange<'a> {
    client: &'a Arc<Client>,
    snapshot: &'a Snapshot,
    route: Option<&'a Route>,
    meter: Meter,
    /// The client waits for `100 Continue` and got none, so its next bytes are ambiguous.
    is_body_withheld: bool,
    /// What `forward_auth` has set. Even an error page carries them: the old session may be over.
    auth_cookies: Vec<HeaderValue>,
}

/// The head is passed on by reference: each `async fn` that owned it would keep its own copy.
pub(crate) fn serve(
    client: Arc<Client>,
    request: Request<Incoming>,
) -> Pin<Box<impl Future<Output = Result<Reply, Infallible>>>> {
    let (mut head, body) = request.into_parts();
    Box::pin(async move { Ok(reply(&client, &mut head, body).await) })
}

async fn reply(client: &Arc<Client>, head: &mut Parts, body: Incoming) -> Reply {
    let (start, version, _busy) = (Instant::now(), head.version, client.busy());
    let has_body = version <= Version::HTTP_11 && !body.is_end_stream();
    client.is_uploading.store(has_body, Relaxed);
    let snapshot = client.server.shared.snapshot();
    let mut exchange = Exchange {
        client,
        snapshot: &snapshot,
        route: None,
        meter: Meter::default(),
        auth_cookies: Vec::new(),
        is_body_withheld: has_body
            && version == Version::HTTP_11
            && headers::expects(&head.headers),
    };
    let reply = exchange.answer(head, body).await;
    let page = reply.as_ref().err().copied();
    let mut reply = reply.unwrap_or_else(|page| page.response().map(Either::Left));
    headers::prepend_cookies(reply.headers_mut(), exchange.auth_cookies);
    if let Some(route) = exchange.route {
        headers::apply(reply.headers_mut(), &route.options.response_headers);
        if reply.status().is_server_error() {
            let cause: &dyn std::fmt::Display = match &page {
                Some(page) => page,
                None => &"The app has sent this status.",
            };
            let (app, to, status) = (&route.app, route.to, reply.status().as_u16());
            debug_log::add(format_args!("status {status} for {app} at {to}: {cause}"));
        }
    }
    if version == Version::HTTP_2 {
        headers::detach_values(reply.headers_mut());
    }
    exchange.meter.response(reply.status().as_u16(), start.elapsed());
    let stays_open =
        reply.status() == StatusCode::SWITCHING_PROTOCOLS || version > Version::HTTP_11;
    // Closing without notice could lose the next request.
    if !stays_open && (exchange.is_body_withheld || client.server.retiring.has_changed().is_err()) {
        reply.headers_mut().insert(header::CONNECTION, const { HeaderValue::from_static("close") });
    }
    reply
}

impl Exchange<'_> {
    async fn answer(&mut self, head: &mut Parts, body: Incoming) -> Result<Reply, Page> {
        let (client, snapshot) = (self.client, self.snapshot);
        let host = headers::host(head).ok_or(Page::Malformed)?;
        // A target that is only an authority has no path.
        if head.method == Method::CONNECT || head.uri.path().is_empty() {
            return Err(Page::Malformed);
        }
        if headers::has_unknown_coding(&head.headers) {
            return Err(Page::UnknownCoding);
        }
        let path = head.uri.path();
        if let Some(token) = path.strip_prefix(CHALLENGE_PATH)
            && snapshot.routes.uses_acme(&host)
        {
            return Ok(pages::challenge(token, &snapshot.thumbprint).map(Either::Left));
        }
        let routes = snapshot.routes.of_host(&host);
        let (route, normalized) = routes.find(path)?;
        if let Some(path) = normalized {
            head.uri = rewrite::with_path(&head.uri, path)?;
        }
        self.route = Some(route);
        // Only the flock's own list counts, because one app's must not change the others' shares.
        let is_shared =
            head.version == Version::HTTP_2 && contains(&snapshot.trusted_proxies, client.ip);
        let mut open = client.permit.open_request(route.to, is_shared);
        self.meter =
            Meter(route.slot.and_then(|slot| client.server.shared.counters.get()?.slot(slot)));
        let is_trusted = |ip| {
            contains(&snapshot.trusted_proxies, ip) || contains(&route.options.trusted_proxies, ip)
        };
        let origin = Origin { ip: client.ip, https: client.server.https };
        let origin = origin.behind(&head.headers, is_trusted)?;
        if route.redirect && !origin.https {
            let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
            return pages::redirect(308, format!("https://{host}{path}")).map(own);
        }
        let certificate = guards::admit(client, (origin, &snapshot.nodes), route, &host)?;
        if let Some(users) = &route.options.guards.basic_auth {
            let passwords = &client.server.shared.passwords;
            Box::pin(passwords.check(users, &head.headers, (route.to, origin.ip))).await?;
        }
        let upgrade = headers::upgrade(head.version, &head.headers);
        let upgrade = upgrade.map(|protocol| (protocol, head.extensions.remove()));
        let ip = client.ip_header(origin.ip);
        rewrite::describe_client(head, ip, origin.https, certificate)?;
        if let Some(auth) = &route.options.guards.forward_auth {
            let (pool, cookies) = (&client.server.pool, &mut self.auth_cookies);
            match Box::pin(forward_auth::ask(pool, auth, origin, head, cookies)).await? {
                Decision::Pass => {}
                Decision::Deny(answer) => {
                    let resources = Resources { _request: Some(open), ..Resources::default() };
                    return Ok(self.relay(answer, resources, None));
                }
                Decision::SignIn(location) => return pages::redirect(302, location).map(own),
            }
        }
        if let Some((to, status)) = &route.options.redirect {
            return pages::redirect(*status, rewrite::location(to, route, &head.uri)).map(own);
        }
        if routes.depend_on_path() || route.options.rewrite.is_some() {
            headers::strip_path_overrides(&mut head.headers);
        }
        let eviction = open.eviction.take();
        let reply = pin!(self.forward((route, origin, host), (head, body), upgrade, open));
        match eviction {
            Some(mut eviction) => eviction.guard(reply).await.unwrap_or(Err(Page::NoReplica)),
            None => reply.await,
        }
    }

    /// Sends a request that has passed all guards to a replica.
    async fn forward(
        &mut self,
        (route, origin, host): (&Route, Origin, String),
        (head, body): (&mut Parts, Incoming),
        upgrade: Option<(HeaderValue, Option<OnUpgrade>)>,
        open: OpenRequest,
    ) -> Result<Reply, Page> {
        let (options, pool) = (&route.options, &self.client.server.pool);
        let limit = route.body_bytes_max.unwrap_or(u64::MAX);
        if body.size_hint().lower() > limit {
            return Err(Page::TooLarge);
        }
        let grpc = headers::is_grpc(&head.headers);
        let http2 = upgrade.is_none() && (grpc || options.scheme == Scheme::H2c);
        let session = options.sticky.as_ref().map(|it| sticky::affinity(it, origin, &head.headers));
        let (affinity, cookie) = session.unzip();
        let server_name = (options.scheme == Scheme::Https).then(|| host.into());
        let target = Target { address: route.to, affinity, server_name };
        let wants_gzip = options
            .compress
            .then(|| head.method != Method::HEAD && compress::is_accepted(&head.headers));
        rewrite::for_replica(head, &body, route, http2)?;
        let mut resources = Resources { _request: Some(open), ..Resources::default() };
        if route.scales_to_zero {
            Box::pin(pool.await_replica(&target, http2, self.meter)).await?;
            resources.activity = Some(self.meter.keep_active());
        }
        let upgraded = upgrade.and_then(|(protocol, upgraded)| {
            head.headers.insert(header::CONNECTION, const { HeaderValue::from_static("upgrade") });
            head.headers.insert(header::UPGRADE, protocol);
            upgraded
        });
        // A gRPC stream may be idle indefinitely.
        let client_timeout = (!grpc).then_some(self.snapshot.client_timeout);
        // Some servers merge trailers into the headers, where they could pose as checked ones.
        let drops_trailers =
            options.guards.forward_auth.is_some() || !options.request_headers.is_empty();
        let upload = Upload::new(body, limit, client_timeout, self.meter, drops_trailers);
        let mut request =
            Request::from_parts(std::mem::replace(head, Request::new(()).into_parts().0), upload);
        let mut response = if http2 {
            let (response, stream) = Box::pin(pool.send_http2(target, request)).await?;
            resources.stream = Some(stream);
            response
        } else {
            resources.gate = self.is_body_withheld.then(|| Upload::await_continue(&mut request));
            pool.send_http1(target, request).await?
        };
        self.is_body_withheld &=
            !resources.gate.as_ref().is_none_or(|it| it.settle(response.status()));
        if let Some(cookie) = cookie.flatten() {
            response.headers_mut().append(header::SET_COOKIE, cookie);
        }
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let ends = [upgraded.ok_or(Page::BadGateway)?, hyper::upgrade::on(&mut response)];
            self.client.is_uploading.store(false, Relaxed);
            task::spawn(tunnel(ends, (self.client.clone(), resources), self.meter));
            return Ok(response.map(|_| Either::Left(Full::default())));
        }
        Ok(self.relay(response, resources, wants_gzip))
    }

    /// `wants_gzip` is `None` if the route does not compress.
    fn relay(
        &self,
        response: Response<Incoming>,
        resources: Resources,
        wants_gzip: Option<bool>,
    ) -> Reply {
        let (mut head, body) = response.into_parts();
        // The transfer coding overrides a length (RFC 9112, section 6.3).
        if headers::strip_hop_by_hop(&mut head.headers).contains(&header::TRANSFER_ENCODING) {
            head.headers.remove(header::CONTENT_LENGTH);
        }
        head.version = Version::default();
        let gzip = wants_gzip.and_then(|it| Gzip::begin(head.status, &mut head.headers, it));
        let body = Download::new(body, gzip, self.client.clone(), self.meter, resources);
        Response::from_parts(head, Either::Right(body))
    }
}

fn own(response: Response<Full<Bytes>>) -> Reply {
    response.map(Either::Left)
}

/// Holds the client and the resources, so that it counts as a connection and as use of the app.
async fn tunnel([client, replica]: [OnUpgrade; 2], held: (Arc<Client>, Resources), meter: Meter) {
    let (Ok(client), Ok(replica)) = (client.await, replica.await) else { return };
    let (mut client, mut replica) = (TokioIo::new(client), TokioIo::new(replica));
    let copy = pin!(tokio::io::copy_bidirectional(&mut client, &mut replica));
    if let Some(Ok((received, sent))) = held.0.permit.eviction().guard(copy).await {
        meter.received(received);
        meter.sent(sent);
    }
}
