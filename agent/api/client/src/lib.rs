//! The API of a node: its [`routes`], its JSON [`types`], the frames of [`exec`] and [`netboot`],
//! and a client for TLS and for the local unix socket.

#[cfg(test)]
#[macro_use]
extern crate skip;

mod error;
pub mod exec;
pub mod files;
pub mod history;
pub mod invited;
pub mod netboot;
pub mod opener;
pub mod paths;
pub mod printable;
pub mod quotes;
pub mod routes;
pub mod strangers;
pub mod sys;
pub mod types;
pub mod version;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1::SendRequest;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use identity::NODE_SUFFIX;
use identity::pinned::SERVER_NAME;
use quelea_http::{BodyError, BoxFuture, Stream};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::{TcpStream, UnixStream};

pub use crate::error::{Error, ErrorCode};
use crate::types::News;

/// TCP port of the API.
pub const API_PORT: u16 = 7402;
/// How long a connection may take to come up, one through another node included.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The largest JSON answer that is read, in bytes.
pub const ANSWER_BYTES_MAX: usize = 64 << 20;
/// The request header with the person that the caller acts for, in UTF-8.
pub const PERSON_HEADER: &str = "quelea-person";
/// The audit log cuts a longer name.
pub const PERSON_BYTES_MAX: usize = 128;

pub type Body = BoxBody<Bytes, std::io::Error>;

/// Where a node's API is.
#[derive(Clone, Debug)]
pub enum Endpoint {
    /// The unix socket of a node on this machine.
    Unix(PathBuf),
    /// A node on the network. Its certificate must name `node`.
    Https {
        addr: SocketAddr,
        node: String,
        /// The caller's certificate and trust roots.
        tls: Arc<ClientConfig>,
    },
    /// A node reached through a relay, which cannot read the traffic.
    Via {
        /// The relay.
        through: Box<Endpoint>,
        /// The target; its certificate must name it.
        node: String,
        /// The caller's certificate and trust roots.
        tls: Arc<ClientConfig>,
    },
    /// An unadopted machine, or a node that an invitee calls. It is identified by its key; see
    /// [`identity::pinned`].
    Stranger {
        addr: SocketAddr,
        /// Pins the key.
        tls: Arc<ClientConfig>,
        /// A relay on its link, if it cannot be reached directly.
        through: Option<Box<Endpoint>>,
    },
    /// Another endpoint, whose requests name a person; see [`Endpoint::acting_for`].
    ActingFor { person: Arc<str>, endpoint: Box<Endpoint> },
}

impl std::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::ActingFor { endpoint, .. } => write!(f, "{endpoint}"),
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
            Self::Https { addr, node, .. } => write!(f, "https://{addr} ({node})"),
            Self::Via { through, node, .. } => write!(f, "{node} through {through}"),
            Self::Stranger { addr, through: None, .. } => write!(f, "the machine at {addr}"),
            Self::Stranger { addr, through: Some(through), .. } => {
                write!(f, "the machine at {addr} through {through}")
            }
        }
    }
}

pub fn empty() -> Body {
    full(Vec::new())
}

/// A body held in memory.
pub fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed()
}

/// The path of a list, filtered to one app; see [`types::Only`].
#[must_use]
pub fn only(path: &str, namespace: &str, app: &str) -> String {
    format!("{path}?namespace={}&app={}", escape(namespace), escape(app))
}

/// Percent-encodes a query value (RFC 3986, section 2.3).
#[must_use]
pub fn escape(text: &str) -> String {
    use std::fmt::Write as _;

    text.bytes().fold(String::new(), |mut out, byte| {
        if byte.is_ascii_alphanumeric() || b"-._~/:@".contains(&byte) {
            out.push(char::from(byte));
        } else {
            // Writing to a String cannot fail.
            let _ = write!(out, "%{byte:02X}");
        }
        out
    })
}

impl Endpoint {
    /// The same way to the node, whose audit log will name this person beside the caller.
    #[must_use]
    pub fn acting_for(&self, person: Option<&str>) -> Self {
        let endpoint = self.transport().clone();
        match person {
            Some(person) => Self::ActingFor { person: person.into(), endpoint: endpoint.into() },
            None => endpoint,
        }
    }

    /// The way to the node, without a person.
    #[must_use]
    pub fn transport(&self) -> &Self {
        match self {
            Self::ActingFor { endpoint, .. } => endpoint,
            other => other,
        }
    }

    /// Sends one request on a new connection, and returns the response with a streaming body. An
    /// error response becomes [`Error::Refused`] with the node's message.
    pub async fn send(
        &self,
        method: Method,
        path: &str,
        body: Body,
    ) -> Result<Response<Incoming>, Error> {
        self.send_with(method, path, body, None).await
    }

    /// Sends a `POST` that upgrades the connection to another protocol.
    pub async fn upgrade(
        &self,
        path: &str,
        body: Body,
        protocol: &'static str,
    ) -> Result<Response<Incoming>, Error> {
        self.send_with(Method::POST, path, body, Some(protocol)).await
    }

    /// Boxed: an `async fn` is compiled again in each crate that calls it.
    #[inline(never)]
    fn send_with<'a>(
        &'a self,
        method: Method,
        path: &'a str,
        body: Body,
        protocol: Option<&'static str>,
    ) -> BoxFuture<'a, Result<Response<Incoming>, Error>> {
        Box::pin(async move {
            let mut sender = self.open().await?;
            self.request(&mut sender, method, path, body, protocol).await
        })
    }

    /// Opens a connection for sequential requests.
    async fn open(&self) -> Result<SendRequest<Body>, Error> {
        let unreachable =
            |reason: String| Error::Unreachable { endpoint: self.to_string(), reason };
        let connect = tokio::time::timeout(CONNECT_TIMEOUT, self.connect());
        let stream = connect
            .await
            .map_err(|_| unreachable(format!("no connection within {CONNECT_TIMEOUT:?}")))?
            .map_err(|error| unreachable(error.to_string()))?;
        quelea_http::handshake(stream).await.map_err(|error| unreachable(error.to_string()))
    }

    async fn request(
        &self,
        sender: &mut SendRequest<Body>,
        method: Method,
        path: &str,
        body: Body,
        protocol: Option<&'static str>,
    ) -> Result<Response<Incoming>, Error> {
        let what = format!("{method} {path}");
        let fail = |reason: String| self.failure(&what, reason);
        let mut request =
            Request::builder().method(method).uri(path).header(hyper::header::HOST, "quelea");
        if let Some(protocol) = protocol {
            request = request
                .header(hyper::header::CONNECTION, "upgrade")
                .header(hyper::header::UPGRADE, protocol);
        }
        if let Self::ActingFor { person, .. } = self {
            request = request.header(PERSON_HEADER, person.as_bytes());
        }
        let request = request.body(body).map_err(|error| fail(error.to_string()))?;
        let response =
            sender.send_request(request).await.map_err(|error| fail(error.to_string()))?;
        let status = response.status();
        if status.is_success() || status == hyper::StatusCode::SWITCHING_PROTOCOLS {
            return Ok(response);
        }
        let bytes = read_all(response).await.map_err(|error| fail(error.to_string()))?;
        Err(Error::of_response(&what, status, &bytes))
    }

    /// Sends a request and reads a JSON answer.
    pub async fn json<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Body,
    ) -> Result<T, Error> {
        let what = format!("{method} {path}");
        let bytes = self.read(self.send(method, path, body).await?, &what).await?;
        self.parse(&bytes, &what)
    }

    fn failure(&self, what: &str, reason: String) -> Error {
        Error::Request { endpoint: self.to_string(), what: what.to_owned(), reason }
    }

    async fn read(&self, response: Response<Incoming>, what: &str) -> Result<Bytes, Error> {
        read_all(response).await.map_err(|error| self.failure(what, error.to_string()))
    }

    fn parse<T: DeserializeOwned>(&self, bytes: &[u8], what: &str) -> Result<T, Error> {
        serde_json::from_slice(bytes).map_err(|error| {
            self.failure(what, format!("unexpected response from the node: {error}"))
        })
    }

    /// A client that reuses one connection, opened at the first request.
    #[must_use]
    pub fn kept(&self) -> PersistentClient {
        PersistentClient { endpoint: self.clone(), sender: None }
    }

    /// `GET` with a JSON answer.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.json(Method::GET, path, empty()).await
    }

    /// Sends a JSON body and reads a JSON answer.
    pub async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, Error> {
        let bytes = serde_json::to_vec(body)
            .map_err(|e| Error::Malformed { what: "request", reason: e.to_string() })?;
        self.json(Method::POST, path, full(bytes)).await
    }

    /// Opens a tunnel through this node.
    async fn relayed(&self, path: &str) -> std::io::Result<TokioIo<hyper::upgrade::Upgraded>> {
        let sent = self.upgrade(path, empty(), paths::RELAY_PROTOCOL).await;
        let response = sent.map_err(std::io::Error::other)?;
        hyper::upgrade::on(response).await.map(TokioIo::new).map_err(std::io::Error::other)
    }

    fn connect(&self) -> BoxFuture<'_, std::io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            match self {
                Self::ActingFor { endpoint, .. } => endpoint.connect().await,
                Self::Unix(path) => {
                    Ok(Box::new(UnixStream::connect(path).await?) as Box<dyn Stream>)
                }
                Self::Https { addr, node, tls } => {
                    let stream = TcpStream::connect(addr).await?;
                    stream.set_nodelay(true)?;
                    tls_handshake(stream, format!("{node}{NODE_SUFFIX}"), tls).await
                }
                Self::Via { through, node, tls } => {
                    let carried = through.relayed(&routes::relay(node)).await?;
                    tls_handshake(carried, format!("{node}{NODE_SUFFIX}"), tls).await
                }
                Self::Stranger { addr, tls, through } => {
                    let name = SERVER_NAME.to_owned();
                    match through {
                        None => tls_handshake(TcpStream::connect(addr).await?, name, tls).await,
                        Some(node) => {
                            let path = routes::relay_to_stranger(addr.ip());
                            tls_handshake(node.relayed(&path).await?, name, tls).await
                        }
                    }
                }
            }
        })
    }
}

/// A stream of changes of apps; see [`News`].
#[derive(Debug)]
pub struct Watch {
    body: Incoming,
    read: Vec<u8>,
}

impl Endpoint {
    /// Watches apps: all of them, or those that the query names.
    ///
    /// # Errors
    /// [`ErrorCode::NoSuchRoute`] from a node of a build that cannot be watched.
    pub async fn watch(&self, query: &str) -> Result<Watch, Error> {
        let path = routes::watch() + query;
        let response = self.send(Method::GET, &path, empty()).await?;
        Ok(Watch { body: response.into_body(), read: Vec::new() })
    }
}

impl Watch {
    /// The next change; `None` when the node ends the stream.
    ///
    /// # Errors
    /// The connection broke, or the node sends nonsense.
    pub async fn next(&mut self) -> Result<Option<News>, Error> {
        let fail = |reason: String| Error::Malformed { what: "watch event", reason };
        loop {
            if let Some(end) = self.read.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.read.drain(..=end).collect();
                return serde_json::from_slice(&line).map(Some).map_err(|e| fail(e.to_string()));
            }
            let Some(frame) = self.body.frame().await else { return Ok(None) };
            let frame = frame.map_err(|error| fail(error.to_string()))?;
            self.read.extend(frame.into_data().unwrap_or_default());
        }
    }
}

/// A connection that is kept between requests; see [`Endpoint::kept`].
#[derive(Debug)]
pub struct PersistentClient {
    endpoint: Endpoint,
    sender: Option<SendRequest<Body>>,
}

impl PersistentClient {
    /// `GET` with a JSON response. It reconnects if the node has closed the connection.
    ///
    /// # Errors
    /// As [`Endpoint::get`].
    pub async fn get<T: DeserializeOwned>(&mut self, path: &str) -> Result<T, Error> {
        self.json(Method::GET, path, Bytes::new()).await
    }

    /// Sends an idempotent request and reads a JSON response.
    ///
    /// # Errors
    /// As [`Endpoint::json`].
    pub async fn json<T: DeserializeOwned>(
        &mut self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<T, Error> {
        let what = format!("{method} {path}");
        let bytes = self.send(method, path, body).await?;
        self.endpoint.parse(&bytes, &what)
    }

    /// Sends an idempotent request and reads the response.
    ///
    /// # Errors
    /// As [`Endpoint::send`].
    pub async fn send(&mut self, method: Method, path: &str, body: Bytes) -> Result<Bytes, Error> {
        if let Some(mut sender) = self.sender.take()
            && sender.ready().await.is_ok()
        {
            match self.send_on(sender, method.clone(), path, body.clone()).await {
                // The connection closed under the request, which is safe to repeat.
                Err(Error::Request { .. }) => {}
                answer => return answer,
            }
        }
        let sender = self.endpoint.open().await?;
        self.send_on(sender, method, path, body).await
    }

    async fn send_on(
        &mut self,
        mut sender: SendRequest<Body>,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Bytes, Error> {
        let what = format!("{method} {path}");
        let response = self.endpoint.request(&mut sender, method, path, full(body), None);
        let answer = self.endpoint.read(response.await?, &what).await?;
        self.sender = Some(sender);
        Ok(answer)
    }
}

async fn tls_handshake(
    stream: impl Stream,
    name: String,
    tls: &Arc<ClientConfig>,
) -> std::io::Result<Box<dyn Stream>> {
    let name = ServerName::try_from(name).map_err(std::io::Error::other)?;
    let connector = tokio_rustls::TlsConnector::from(tls.clone());
    Ok(Box::new(connector.connect(name, stream).await?))
}

/// Without a timeout: a node may take long over a large list.
async fn read_all(response: Response<Incoming>) -> Result<Bytes, BodyError> {
    quelea_http::read_body_within(response.into_body(), ANSWER_BYTES_MAX, Duration::MAX).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_are_escaped() {
        assert_eq!(escape("reg/a:1@sha256:0"), "reg/a:1@sha256:0");
        assert_eq!(escape("a b&c=\u{fc}"), "a%20b%26c%3D%C3%BC");
    }
}
