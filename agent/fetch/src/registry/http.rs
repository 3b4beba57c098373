//! An HTTP/1.1 client for hosts outside the flock: DNS, proxy, and TLS with the machine's and the
//! operators' CAs.

use std::collections::BTreeSet;
use std::error::Error as _;
use std::fmt::Write as _;
use std::io;
use std::pin::Pin;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{HOST, HeaderName, USER_AGENT};
use hyper::{Method, Request, Response, Uri};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::auth::basic;
use super::dns;
use super::proxy::Proxy;
use super::trust::Trust;

/// Includes the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A server that sends nothing for this long is given up.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 30 });

/// `http` or `https`, a host, a port, a path with its query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Url {
    tls: bool,
    authority: String,
    path: String,
}

impl Url {
    /// Reads an absolute URL.
    ///
    /// # Errors
    /// What it lacks.
    pub fn parse(text: &str) -> Result<Url, String> {
        let uri: Uri = text.parse().map_err(|e| format!("{text:?} is no URL: {e}"))?;
        let tls = match uri.scheme_str() {
            Some("https") => true,
            Some("http") => false,
            _ => return Err(format!("{text:?} is no URL: it begins neither https:// nor http://")),
        };
        let authority = uri.authority().map(ToString::to_string).unwrap_or_default();
        if authority.is_empty() || authority.contains('@') {
            return Err(format!("{text:?} names no host, or a user beside it"));
        }
        let path = uri.path_and_query().map_or("/", |path| path.as_str()).to_owned();
        Ok(Url { tls, authority, path })
    }

    /// Resolves a `Location` header against this URL (RFC 3986, section 5.2).
    pub(super) fn join(&self, to: &str) -> Result<Url, String> {
        let scheme = if self.tls { "https" } else { "http" };
        let to = match to {
            _ if to.starts_with("//") => Url::parse(&format!("{scheme}:{to}"))?,
            _ if to.split(['/', '?']).next().is_some_and(|first| first.contains(':')) => {
                Url::parse(to)?
            }
            _ => return Url::parse(&format!("{scheme}://{}{}", self.authority, self.beside(to))),
        };
        // A registry on loopback may use plain HTTP even though the URL says https.
        if self.tls && !to.tls && !(self.is_loopback() && to.is_loopback()) {
            return Err(format!("it leads from https to http://{}", to.authority));
        }
        Ok(to)
    }

    /// Resolves a relative path against this URL's.
    fn beside(&self, to: &str) -> String {
        let own = self.path.split('?').next().unwrap_or_default();
        let folder = own.rfind('/').and_then(|end| own.get(..=end)).unwrap_or("/");
        let (path, query) = to.split_at(to.find('?').unwrap_or(to.len()));
        let path = match path {
            "" => own.to_owned(),
            _ if path.starts_with('/') => path.to_owned(),
            _ => format!("{folder}{path}"),
        };
        let mut parts: Vec<&str> = Vec::new();
        for part in path.split('/').skip(1) {
            match part {
                "." => {}
                ".." => drop(parts.pop()),
                part => parts.push(part),
            }
        }
        format!("/{}{query}", parts.join("/"))
    }

    /// Adds a parameter, escaped already.
    pub(super) fn add_query(&mut self, name: &str, value: &str) {
        let sign = if self.path.contains('?') { '&' } else { '?' };
        // Writing to a String cannot fail.
        let _ = write!(self.path, "{sign}{name}={value}");
    }

    /// The host, with its port where one is named.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.authority
    }

    /// The path with its query.
    #[must_use]
    pub fn path(&self) -> &str {
        &self.path
    }

    pub(super) fn is_tls(&self) -> bool {
        self.tls
    }

    pub(super) fn same_host(&self, other: &Url) -> bool {
        let ((host, port), (other_host, other_port)) = (self.parts(), other.parts());
        self.tls == other.tls && port == other_port && host.eq_ignore_ascii_case(other_host)
    }

    /// Host without a port, and the port.
    fn parts(&self) -> (&str, u16) {
        let default = if self.tls { 443 } else { 80 };
        match self.authority.rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') => {
                (host.trim_matches(['[', ']']), port.parse().unwrap_or(default))
            }
            _ => (self.authority.trim_matches(['[', ']']), default),
        }
    }

    pub(super) fn is_loopback(&self) -> bool {
        let host = self.parts().0;
        host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_loopback())
    }
}

/// An HTTP client for servers outside the flock.
pub struct Wire {
    /// The command that adds a CA, for errors. Without one they point to the machine's trust store.
    trust_command: Option<&'static str>,
    proxy: Option<Proxy>,
    proxy_loopback: bool,
    pub(super) trust: Trust,
    /// Registries on this machine that speak no TLS.
    plain: Mutex<BTreeSet<String>>,
}

impl std::fmt::Debug for Wire {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Wire").field("proxy", &self.proxy).finish_non_exhaustive()
    }
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

impl Wire {
    /// `authorities`: certificates in PEM, trusted beside the machine's.
    #[must_use]
    pub fn new(proxy: Option<Proxy>, proxy_loopback: bool, authorities: String) -> Self {
        Self {
            proxy,
            proxy_loopback,
            trust: Trust::new(authorities),
            plain: Mutex::default(),
            trust_command: None,
        }
    }

    #[must_use]
    pub fn with_trust_command(self, command: &'static str) -> Self {
        Self { trust_command: Some(command), ..self }
    }

    /// Sends a request on a new connection. For a host on loopback it falls back to plain HTTP if
    /// the TLS handshake fails.
    ///
    /// # Errors
    /// A message with the host and the cause.
    pub async fn send(
        &self,
        method: Method,
        url: &Url,
        headers: &[(HeaderName, String)],
        body: &Bytes,
    ) -> Result<Response<Incoming>, String> {
        self.send_advising(self.trust_command, method, url, headers, body)
            .await
            .map_err(|error| error.to_string())
    }

    /// As [`Wire::send`], with the command that adds a CA for this request's server.
    pub(super) async fn send_advising(
        &self,
        trust_command: Option<&str>,
        method: Method,
        url: &Url,
        headers: &[(HeaderName, String)],
        body: &Bytes,
    ) -> io::Result<Response<Incoming>> {
        let plain = || self.plain.lock().unwrap_or_else(PoisonError::into_inner);
        let without = Url { tls: false, ..url.clone() };
        let first = if plain().contains(url.host()) { &without } else { url };
        let mut answer = self.send_as(&method, first, headers, body).await;
        if matches!(answer, Err(SendError::Handshake(_))) && url.is_loopback() {
            answer = self.send_as(&method, &without, headers, body).await;
            if answer.is_ok() {
                plain().insert(url.host().to_owned());
            }
        }
        answer.map_err(|error| {
            io::Error::other(match error {
                SendError::Certificate(server, why) => {
                    format!("{server}: {}", self.trust.explain(&why, trust_command))
                }
                SendError::Handshake(message) | SendError::Other(message) => message,
            })
        })
    }

    async fn send_as(
        &self,
        method: &Method,
        url: &Url,
        headers: &[(HeaderName, String)],
        body: &Bytes,
    ) -> Result<Response<Incoming>, SendError> {
        let host = url.host();
        let connect = tokio::time::timeout(CONNECT_TIMEOUT, self.connect(url));
        let stream = connect.await.map_err(|_| {
            SendError::Other(format!("{host}: no connection in {CONNECT_TIMEOUT:?}"))
        })??;
        // hyper's message omits the cause, which is in `source`.
        let failed = |e: hyper::Error| {
            let why = e.source().map(|why| format!(": {why}")).unwrap_or_default();
            SendError::Other(format!("{host}: {e}{why}"))
        };
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake::<_, Full<Bytes>>(TokioIo::new(stream))
                .await
                .map_err(failed)?;
        // Ends with the connection; a failure shows up in the request as well.
        tokio::spawn(connection);
        let mut request = Request::builder()
            .method(method)
            .uri(&url.path)
            .header(HOST, host)
            .header(USER_AGENT, concat!("quelea/", env!("CARGO_PKG_VERSION")));
        for (name, value) in headers {
            request = request.header(name, value);
        }
        let request = request
            .body(Full::new(body.clone()))
            .map_err(|e| SendError::Other(format!("{host}: {e}")))?;
        let answer = tokio::time::timeout(IDLE_TIMEOUT, sender.send_request(request)).await;
        answer
            .map_err(|_| SendError::Other(format!("{host}: silent for {IDLE_TIMEOUT:?}")))?
            .map_err(failed)
    }

    async fn connect(&self, url: &Url) -> Result<Pin<Box<dyn Stream>>, SendError> {
        let (host, port) = url.parts();
        let other = |e: io::Error| SendError::Other(format!("{host}:{port}: {e}"));
        let carried = |proxy: &&Proxy| {
            (self.proxy_loopback || !url.is_loopback()) && proxy.carries(host, port)
        };
        let proxy = self.proxy.as_ref().filter(carried);
        let stream = match proxy {
            Some(proxy) => through(proxy, host, port).await.map_err(|e| {
                SendError::Other(format!("{host}:{port}, through the proxy {proxy}: {e}"))
            })?,
            None => connect(host, port).await.map_err(other)?,
        };
        // Latency only.
        let _ = stream.set_nodelay(true);
        if !url.tls {
            return Ok(Box::pin(stream));
        }
        let tls = self.trust.config().map_err(|e| SendError::Other(format!("{host}: {e}")))?;
        let name = ServerName::try_from(host.to_owned());
        let name = name.map_err(|e| SendError::Other(format!("{host}: {e}")))?;
        let handshake = tokio_rustls::TlsConnector::from(tls).connect(name, stream).await;
        let stream = handshake.map_err(|e| {
            match e.get_ref().and_then(|e| e.downcast_ref::<rustls::Error>()) {
                // A server with an untrusted certificate is never retried over plain HTTP.
                Some(rustls::Error::InvalidCertificate(why)) => {
                    SendError::Certificate(format!("{host}:{port}"), why.clone())
                }
                _ => SendError::Handshake(format!("{host}:{port}: {e}")),
            }
        })?;
        Ok(Box::pin(stream))
    }
}

enum SendError {
    /// The other end speaks no TLS, or none that we speak.
    Handshake(String),
    /// The certificate of this `HOST:PORT` was rejected.
    Certificate(String, rustls::CertificateError),
    Other(String),
}

/// A connection to the first address of a host that takes one.
///
/// # Errors
/// Its name has no address, or none of them answers.
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    let mut last = io::Error::other("its name has no address");
    for address in dns::addresses(host).await? {
        match TcpStream::connect((address, port)).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Opens a tunnel through an HTTP proxy (RFC 9110, section 9.3.6).
async fn through(proxy: &Proxy, host: &str, port: u16) -> io::Result<TcpStream> {
    let (name, at) = proxy.host();
    let mut stream = connect(name, at).await?;
    let bracketed = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    let login = proxy.login().map(|login| format!("Proxy-Authorization: {}\r\n", basic(login)));
    let login = login.unwrap_or_default();
    let ask =
        format!("CONNECT {bracketed}:{port} HTTP/1.1\r\nHost: {bracketed}:{port}\r\n{login}\r\n");
    stream.write_all(ask.as_bytes()).await?;
    let mut head = Vec::new();
    // The client speaks first in the tunnel, so this reads none of its bytes.
    while !head.ends_with(b"\r\n\r\n") {
        if head.len() > 8192 {
            return Err(io::Error::other("its answer has no end"));
        }
        head.push(stream.read_u8().await?);
    }
    let text = String::from_utf8_lossy(&head);
    let line = text.lines().next().unwrap_or_default();
    match line.split(' ').nth(1) {
        Some("200") => Ok(stream),
        _ => Err(io::Error::other(line.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirects_resolve_and_never_leave_tls() {
        let url = Url::parse("https://r.example:5000/v2/a?b=c").unwrap();
        assert_eq!(
            (url.host(), url.path(), url.parts()),
            ("r.example:5000", "/v2/a?b=c", ("r.example", 5000))
        );
        assert_eq!(url.join("/x").unwrap().host(), "r.example:5000");
        assert_eq!(url.join("https://blobs.example/y").unwrap().parts(), ("blobs.example", 443));
        assert!(url.join("http://blobs.example/y").unwrap_err().contains("from https to http"));
        assert!(url.join("ftp://a/").is_err());
        for (to, host, path) in [
            ("//blobs.example/y", "blobs.example", "/y"),
            ("c/d?e=f:g", "r.example:5000", "/v2/c/d?e=f:g"),
            ("../c/./d", "r.example:5000", "/c/d"),
            ("?x=1", "r.example:5000", "/v2/a?x=1"),
        ] {
            let led = url.join(to).unwrap();
            assert_eq!((led.host(), led.path(), led.is_tls()), (host, path, true), "{to}");
        }
        for bad in ["", "r.example", "https://", "https://a:b@c/", "https:///x"] {
            assert!(Url::parse(bad).is_err(), "{bad}");
        }
        for (text, loopback) in [
            ("http://localhost:1", true),
            ("http://127.9.0.1", true),
            ("http://[::1]:5000", true),
            ("http://10.0.0.1", false),
        ] {
            assert_eq!(Url::parse(text).unwrap().is_loopback(), loopback, "{text}");
        }
        let same = |a, b| Url::parse(a).unwrap().same_host(&Url::parse(b).unwrap());
        assert!(same("https://r.example/a", "https://R.example:443/b"));
        assert!(!same("https://r.example/a", "http://r.example:443/a"));
        assert!(!same("https://r.example/a", "https://r.example:444/a"));
        let mut url = Url::parse("https://auth/token").unwrap();
        url.add_query("a", "1");
        url.add_query("b", "2");
        assert_eq!(url.path(), "/token?a=1&b=2");
    }
}
