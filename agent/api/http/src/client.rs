//! The client for hosts outside the flock: DNS, proxy, and TLS with the machine's and the
//! operators' CAs.

use std::error::Error as _;
use std::io;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use compact::BTreeSet;
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{HOST, HeaderName, USER_AGENT};
use hyper::{Method, Request, Response};
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;

use crate::connection::{IDLE_TIMEOUT, Stream, handshake};
use crate::dns::connect;
use crate::proxy::Proxy;
use crate::trust::Trust;
use crate::tunnel;
use crate::url::Url;

/// Includes the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A request that got no response. `server` is `HOST` or `HOST:PORT`.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The name has no address, or none accepts a connection. Nothing was sent.
    #[error("cannot connect to {server}: {error}")]
    Connect { server: String, error: io::Error },
    /// The proxy is unreachable or refuses the tunnel. Nothing was sent.
    #[error("cannot connect to {server} through the proxy {proxy}: {error}")]
    Proxy { server: String, proxy: String, error: io::Error },
    /// No connection came up in time. Nothing was sent.
    #[error("cannot connect to {server}: timed out after {CONNECT_TIMEOUT:?}")]
    ConnectTimeout { server: String },
    /// The host is not a valid TLS server name, or the TLS configuration was refused.
    #[error("cannot set up TLS for {server}: {error}")]
    TlsSetup { server: String, error: io::Error },
    /// The server does not use TLS, or no version that this client has.
    #[error("TLS handshake with {server} failed: {error}")]
    Handshake { server: String, error: io::Error },
    /// The server's certificate was rejected; `explanation` has the cause and the remedy.
    #[error("{server}: {explanation}")]
    Certificate { server: String, explanation: String },
    /// The path or a header cannot be sent.
    #[error("invalid HTTP request to {server}: {error}")]
    InvalidRequest { server: String, error: hyper::http::Error },
    /// The connection failed; the server may have received the request.
    #[error("HTTP request to {server} failed: {}", with_cause(.error))]
    Http { server: String, error: hyper::Error },
    /// The server sent no response in time; it may have received the request.
    #[error("no response from {server} within {timeout:?}")]
    ResponseTimeout { server: String, timeout: Duration },
}

/// hyper's message omits the cause.
fn with_cause(error: &hyper::Error) -> String {
    error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))
}

/// An HTTP client for servers outside the flock.
pub struct Client {
    /// The command that adds a CA, for errors. Without one they point to the machine's trust store.
    trust_command: Option<&'static str>,
    proxy: Mutex<Option<Proxy>>,
    proxy_loopback: bool,
    trust: Trust,
    response_timeout: Duration,
    /// Servers on this machine that do not use TLS.
    plain: Mutex<BTreeSet<String>>,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("proxy", &self.proxy).finish_non_exhaustive()
    }
}

impl Client {
    /// `proxy_loopback`: use the proxy for `localhost` too. `authorities`: certificates in PEM,
    /// trusted beside the machine's.
    #[must_use]
    pub fn new(proxy: Option<Proxy>, proxy_loopback: bool, authorities: String) -> Self {
        Self {
            trust_command: None,
            proxy: Mutex::new(proxy),
            proxy_loopback,
            trust: Trust::new(authorities),
            response_timeout: IDLE_TIMEOUT,
            plain: Mutex::default(),
        }
    }

    /// Changes the proxy of later connections.
    pub fn set_proxy(&self, proxy: Option<Proxy>) {
        *self.proxy.lock().unwrap_or_else(std::sync::PoisonError::into_inner) = proxy;
    }

    /// Names the command that adds a CA in errors about untrusted certificates.
    #[must_use]
    pub fn with_trust_command(self, command: &'static str) -> Self {
        Self { trust_command: Some(command), ..self }
    }

    /// Uses this file in place of the machine's trust store.
    #[must_use]
    pub fn with_trust_store(mut self, bundle: PathBuf) -> Self {
        self.trust.bundles = vec![bundle];
        self
    }

    /// Waits this long for a response, instead of [`IDLE_TIMEOUT`].
    #[must_use]
    pub fn with_response_timeout(self, response_timeout: Duration) -> Self {
        Self { response_timeout, ..self }
    }

    /// Sends a request on a new connection. For a host on loopback it falls back to plain HTTP if
    /// the TLS handshake fails.
    ///
    /// # Errors
    /// No response arrived. Any status is a response.
    pub async fn send(
        &self,
        method: Method,
        url: &Url,
        headers: &[(HeaderName, String)],
        body: &Bytes,
    ) -> Result<Response<Incoming>, Error> {
        self.send_advising(self.trust_command, method, url, headers, body).await
    }

    /// As [`Client::send`], with the command that adds a CA for this request's server.
    ///
    /// # Errors
    /// As [`Client::send`].
    #[inline(never)]
    pub fn send_advising<'a>(
        &'a self,
        trust_command: Option<&'a str>,
        method: Method,
        url: &'a Url,
        headers: &'a [(HeaderName, String)],
        body: &'a Bytes,
    ) -> crate::BoxFuture<'a, Result<Response<Incoming>, Error>> {
        Box::pin(async move {
            let plain = || self.plain.lock().unwrap_or_else(PoisonError::into_inner);
            let without_tls = url.without_tls();
            let first = if plain().contains(url.host()) { &without_tls } else { url };
            let mut response = self.send_once(trust_command, &method, first, headers, body).await;
            if matches!(response, Err(Error::Handshake { .. })) && url.is_loopback() {
                response =
                    self.send_once(trust_command, &method, &without_tls, headers, body).await;
                if response.is_ok() {
                    plain().insert(url.host().to_owned());
                }
            }
            response
        })
    }

    async fn send_once(
        &self,
        trust_command: Option<&str>,
        method: &Method,
        url: &Url,
        headers: &[(HeaderName, String)],
        body: &Bytes,
    ) -> Result<Response<Incoming>, Error> {
        let server = || url.host().to_owned();
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, self.connect(url, trust_command));
        let stream = stream.await.map_err(|_| Error::ConnectTimeout { server: server() })??;
        let failed = |error| Error::Http { server: server(), error };
        let mut sender = handshake::<Full<Bytes>>(stream).await.map_err(failed)?;
        let mut request = Request::builder()
            .method(method)
            .uri(url.path())
            .header(HOST, url.host())
            .header(USER_AGENT, concat!("quelea/", env!("CARGO_PKG_VERSION")));
        for (name, value) in headers {
            request = request.header(name, value);
        }
        let request = request
            .body(Full::new(body.clone()))
            .map_err(|error| Error::InvalidRequest { server: server(), error })?;
        let timeout = self.response_timeout;
        let response = tokio::time::timeout(timeout, sender.send_request(request)).await;
        response.map_err(|_| Error::ResponseTimeout { server: server(), timeout })?.map_err(failed)
    }

    async fn connect(
        &self,
        url: &Url,
        trust_command: Option<&str>,
    ) -> Result<Box<dyn Stream>, Error> {
        let (host, port) = url.parts();
        let server = || format!("{host}:{port}");
        let carried = |proxy: &&Proxy| {
            (self.proxy_loopback || !url.is_loopback()) && proxy.carries(host, port)
        };
        let proxy = self.proxy.lock().unwrap_or_else(std::sync::PoisonError::into_inner).clone();
        let proxy = proxy.as_ref().filter(carried);
        let stream = match proxy {
            Some(proxy) => through(proxy, host, port).await.map_err(|error| Error::Proxy {
                server: server(),
                proxy: proxy.to_string(),
                error,
            })?,
            None => connect(host, port)
                .await
                .map_err(|error| Error::Connect { server: server(), error })?,
        };
        // A failure only costs latency.
        let _ = stream.set_nodelay(true);
        if !url.is_tls() {
            return Ok(Box::new(stream));
        }
        let set_up = |error| Error::TlsSetup { server: server(), error };
        let tls = self.trust.config().map_err(io::Error::other).map_err(set_up)?;
        let name =
            ServerName::try_from(host.to_owned()).map_err(io::Error::other).map_err(set_up)?;
        let stream = tokio_rustls::TlsConnector::from(tls).connect(name, stream).await;
        let stream = stream.map_err(|error| {
            match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
                // A server with an untrusted certificate is never retried over plain HTTP.
                Some(rustls::Error::InvalidCertificate(cause)) => Error::Certificate {
                    server: server(),
                    explanation: self.trust.explain(cause, trust_command),
                },
                _ => Error::Handshake { server: server(), error },
            }
        })?;
        Ok(Box::new(stream))
    }
}

async fn through(proxy: &Proxy, host: &str, port: u16) -> io::Result<TcpStream> {
    let (proxy_host, proxy_port) = proxy.host();
    let mut stream = connect(proxy_host, proxy_port).await?;
    tunnel::open(&mut stream, (host, port), proxy.login()).await?;
    Ok(stream)
}
