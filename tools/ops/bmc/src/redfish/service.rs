//! Requests to a Redfish service, each on a connection of its own.
//!
//! [`quelea_http::Client`] cannot pin a certificate, and it retries without TLS on loopback, where
//! an SSH tunnel to a BMC ends. So only the parts below it are used here.

use std::io;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, ETAG, HOST, IF_MATCH, LOCATION};
use hyper::{Method, Response};
use quelea_http::{Stream, Url};
use rustls::pki_types::ServerName;
use serde_json::Value;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use zeroize::Zeroizing;

use crate::address::{HTTPS_PORT, authority};
use crate::{Access, Error, Options, tls};

/// The kernel of even a slow BMC accepts a connection at once.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A larger answer is refused. A system's resource has a few KiB.
const BODY_BYTES_MAX: usize = 1 << 20;
/// A longer chain is refused. Some services redirect to add or drop a final slash.
const REDIRECTS_MAX: usize = 3;
const RETRIES_MAX: usize = 4;
const RETRY_AFTER: Duration = Duration::from_secs(3);

pub(super) struct Request<'a> {
    /// For errors.
    pub(super) action: &'static str,
    pub(super) method: Method,
    pub(super) path: &'a str,
    pub(super) body: Option<&'a Value>,
    pub(super) if_match: Option<&'a str>,
}

impl<'a> Request<'a> {
    pub(super) fn get(action: &'static str, path: &'a str) -> Self {
        Self { action, method: Method::GET, path, body: None, if_match: None }
    }
}

pub(super) struct Resource {
    /// `Null` if the answer is not JSON.
    pub(super) body: Value,
    pub(super) etag: Option<String>,
}

pub(super) struct Service {
    host: String,
    port: u16,
    access: Access,
    tls: TlsConnector,
    timeout: Duration,
}

impl Service {
    pub(super) fn new(
        host: &str,
        port: u16,
        access: &Access,
        options: &Options,
    ) -> Result<Self, Error> {
        let tls = tls::connector(access.fingerprint, &options.trust_store).map_err(|error| {
            Error::Handshake { bmc: host.into(), error: io::Error::other(error) }
        })?;
        Ok(Self { host: host.into(), port, access: access.clone(), tls, timeout: options.timeout })
    }

    pub(super) fn name(&self) -> String {
        authority(&self.host, self.port, HTTPS_PORT)
    }

    pub(super) fn invalid(&self, field: &'static str) -> Error {
        Error::Answer { bmc: self.name(), field }
    }

    pub(super) fn redact(&self, text: &str) -> String {
        let credentials = self.authorization();
        let encoded = credentials.trim_start_matches("Basic ");
        self.access.password.redact(&text.replace(encoded, "***"))
    }

    fn authorization(&self) -> Zeroizing<String> {
        let Access { user, password, .. } = &self.access;
        let login = Zeroizing::new(format!("{user}:{}", password.expose()));
        Zeroizing::new(quelea_http::basic_auth(&login))
    }

    /// Repeats a request that the service is too busy for.
    pub(super) async fn send(&self, request: &Request<'_>) -> Result<Resource, Error> {
        for _ in 0..RETRIES_MAX {
            match self.follow(request).await {
                Err(Error::Refusal { status: 503, .. }) => sleep(RETRY_AFTER).await,
                other => return other,
            }
        }
        self.follow(request).await
    }

    /// Follows links and redirects only within this service, because each request has the password.
    async fn follow(&self, request: &Request<'_>) -> Result<Resource, Error> {
        let base = Url::parse(&format!("https://{}/", self.name()));
        let base = base.map_err(|_| self.invalid("address"))?;
        let (mut url, mut link) = (base.clone(), request.path.to_owned());
        for _ in 0..=REDIRECTS_MAX {
            let next = url.join(&link).ok().filter(|next| next.same_host(&base));
            url = next.ok_or_else(|| self.invalid("link to its own host"))?;
            let stream = self.connect().await?;
            let response = timeout(self.timeout, self.exchange(stream, request, url.path())).await;
            let (action, after) = (request.action, self.timeout);
            let response =
                response.map_err(|_| Error::Timeout { bmc: self.name(), action, after })??;
            let header = |name| Some(response.headers().get(name)?.to_str().ok()?.to_owned());
            let body = serde_json::from_slice(response.body()).unwrap_or_default();
            match (response.status().as_u16(), header(LOCATION)) {
                (200..=299, _) => return Ok(Resource { body, etag: header(ETAG) }),
                (301 | 302 | 307 | 308, Some(location)) => link = location,
                (status, _) => return Err(self.refusal(action, status, &body)),
            }
        }
        Err(self.invalid("redirect"))
    }

    fn refusal(&self, action: &'static str, status: u16, body: &Value) -> Error {
        let (bmc, user) = (self.name(), self.access.user.clone());
        let (error, details) = (&body["error"], &body["error"]["@Message.ExtendedInfo"][0]);
        let texts = [&details["Message"], &error["message"], &details["MessageId"]];
        // The general message often only points to the details.
        let text = texts.into_iter().filter_map(Value::as_str).find(|it| !it.contains("Extended"));
        match status {
            401 => Error::Login { bmc, user },
            403 => Error::Privilege { bmc, user, action },
            _ => {
                let message = self.redact(text.unwrap_or("it gives no reason"));
                Error::Refusal { bmc, action, status, message }
            }
        }
    }

    async fn connect(&self) -> Result<tokio::net::TcpStream, Error> {
        let connect = quelea_http::connect(&self.host, self.port);
        let stream = timeout(CONNECT_TIMEOUT.min(self.timeout), connect).await;
        stream
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
            .map_err(|error| Error::Connect { bmc: self.name(), error })
    }

    async fn secure(&self, stream: impl Stream) -> Result<impl Stream, Error> {
        let bmc = self.name();
        let handshake = async {
            let name = ServerName::try_from(self.host.clone()).map_err(io::Error::other)?;
            self.tls.connect(name, stream).await
        };
        handshake.await.map_err(|error| match (tls::rejected(&error), self.access.fingerprint) {
            (Some(found), None) => Error::UnknownCertificate { bmc, found },
            (Some(found), Some(_)) => Error::ChangedCertificate { bmc, found },
            (None, _) => Error::Handshake { bmc, error },
        })
    }

    async fn exchange(
        &self,
        stream: impl Stream,
        request: &Request<'_>,
        path: &str,
    ) -> Result<Response<Bytes>, Error> {
        let stream = self.secure(stream).await?;
        let mut head = hyper::Request::builder()
            .method(&request.method)
            .uri(path)
            .header(HOST, self.name())
            .header(ACCEPT, "application/json")
            .header("OData-Version", "4.0")
            .header(AUTHORIZATION, self.authorization().as_str());
        if request.body.is_some() {
            head = head.header(CONTENT_TYPE, "application/json");
        }
        if let Some(etag) = request.if_match {
            head = head.header(IF_MATCH, etag);
        }
        let body = Full::new(Bytes::from(request.body.map(Value::to_string).unwrap_or_default()));
        let exchange = async {
            let mut sender = quelea_http::handshake(stream).await?;
            let (head, body) = sender.send_request(head.body(body)?).await?.into_parts();
            // The caller's timeout ends first.
            let body =
                quelea_http::read_body_within(body, BODY_BYTES_MAX, 2 * self.timeout).await?;
            Ok(Response::from_parts(head, body))
        };
        exchange.await.map_err(|error| Error::Interrupted { bmc: self.name(), error })
    }
}
