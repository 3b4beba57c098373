//! Destinations of log lines: syslog (RFC 5424), journald, and OTLP as JSON over HTTP.

use std::io;
use std::str::FromStr;
use std::time::Duration;

use hyper::{Method, StatusCode, header};
use quelea_http::{Client, Url, UrlError};
use serde_json::Value;
use tokio::net::TcpStream;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);

/// Where log lines go.
pub enum Sink {
    Tcp(String, u16, Option<TcpStream>),
    Udp(String, u16),
    Journald,
    Otlp(Url),
}

/// A log destination that cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SinkError {
    /// The scheme is unknown, or a syslog address lacks a valid host or port.
    #[error(
        "invalid log destination: write tcp://HOST:514 or udp://HOST:514 for syslog, journald, or \
         http://HOST:4318/v1/logs for OTLP"
    )]
    Form,
    /// The URL of an OTLP collector is invalid.
    #[error(transparent)]
    Url(#[from] UrlError),
}

impl FromStr for Sink {
    type Err = SinkError;

    fn from_str(text: &str) -> Result<Self, SinkError> {
        let (scheme, rest) = text.split_once("://").unwrap_or((text, ""));
        let (host, port) = rest.rsplit_once(':').unwrap_or((rest, "514"));
        let port = port
            .parse()
            .ok()
            .filter(|_| !host.is_empty() && !host.contains('/'))
            .ok_or(SinkError::Form);
        match scheme {
            "journald" => Ok(Self::Journald),
            "tcp" => Ok(Self::Tcp(host.trim_matches(['[', ']']).into(), port?, None)),
            "udp" => Ok(Self::Udp(host.trim_matches(['[', ']']).into(), port?)),
            "http" | "https" if rest.trim_end_matches('/').contains('/') => {
                Ok(Self::Otlp(Url::parse(text)?))
            }
            "http" | "https" => {
                Ok(Self::Otlp(Url::parse(&format!("{}/v1/logs", text.trim_end_matches('/')))?))
            }
            _ => Err(SinkError::Form),
        }
    }
}

/// Posts JSON. A permanent rejection of the body is [`io::ErrorKind::InvalidData`].
pub async fn post(http: &Client, url: &Url, body: &Value) -> io::Result<()> {
    let (headers, body) =
        ([(header::CONTENT_TYPE, "application/json".to_owned())], body.to_string().into());
    let response =
        tokio::time::timeout(TIMEOUT, http.send(Method::POST, url, &headers, &body)).await?;
    check(url, response.map_err(io::Error::other)?.status())
}

/// Requests a URL, and ignores the response's body.
pub async fn get(http: &Client, url: &Url) -> io::Result<()> {
    let body = Default::default();
    let response = tokio::time::timeout(TIMEOUT, http.send(Method::GET, url, &[], &body)).await?;
    check(url, response.map_err(io::Error::other)?.status())
}

fn check(url: &Url, status: StatusCode) -> io::Result<()> {
    let kind = match status {
        _ if status.is_success() => return Ok(()),
        StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE => io::ErrorKind::InvalidData,
        _ => io::ErrorKind::Other,
    };
    Err(io::Error::new(kind, format!("{} responded with HTTP {status}", url.host())))
}
