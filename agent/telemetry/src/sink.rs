//! Destinations of log lines: syslog (RFC 5424), journald, and OTLP as JSON over HTTP.

use std::io;
use std::str::FromStr;
use std::time::Duration;

use containers::log::{Line, Stream};
use fetch::registry::{Url, Wire};
use hyper::{Method, StatusCode, header};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpStream, UdpSocket, UnixDatagram};

use crate::forwarder::Source;

const TIMEOUT: Duration = Duration::from_secs(10);
const JOURNAL: &str = "/run/systemd/journal/socket";
const FACILITY_DAEMON: u8 = 3 << 3;

pub enum Sink {
    Tcp(String, u16, Option<TcpStream>),
    Udp(String, u16),
    Journald,
    Otlp(Url),
}

impl FromStr for Sink {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const FORMS: &str = "write tcp://HOST:514 or udp://HOST:514 for syslog, journald, or http://HOST:4318/v1/logs for OTLP";
        let (scheme, rest) = text.split_once("://").unwrap_or((text, ""));
        let (host, port) = rest.rsplit_once(':').unwrap_or((rest, "514"));
        let port =
            port.parse().ok().filter(|_| !host.is_empty() && !host.contains('/')).ok_or(FORMS);
        match scheme {
            "journald" => Ok(Self::Journald),
            "tcp" => Ok(Self::Tcp(host.trim_matches(['[', ']']).into(), port?, None)),
            "udp" => Ok(Self::Udp(host.trim_matches(['[', ']']).into(), port?)),
            "http" | "https" if rest.trim_end_matches('/').contains('/') => {
                Url::parse(text).map(Self::Otlp)
            }
            "http" | "https" => {
                Url::parse(&format!("{}/v1/logs", text.trim_end_matches('/'))).map(Self::Otlp)
            }
            _ => Err(FORMS.into()),
        }
    }
}

/// Posts JSON. A permanent rejection of the body is [`io::ErrorKind::InvalidData`].
pub async fn post(wire: &Wire, url: &Url, body: &Value) -> io::Result<()> {
    let (headers, body) =
        ([(header::CONTENT_TYPE, "application/json".to_owned())], body.to_string().into());
    let response =
        tokio::time::timeout(TIMEOUT, wire.send(Method::POST, url, &headers, &body)).await?;
    let status = response.map_err(io::Error::other)?.status();
    let kind = match status {
        _ if status.is_success() => return Ok(()),
        StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE => io::ErrorKind::InvalidData,
        _ => io::ErrorKind::Other,
    };
    Err(io::Error::new(kind, format!("{} answers {status}", url.host())))
}

impl Sink {
    pub(crate) async fn send(
        &mut self,
        wire: &Wire,
        source: &Source,
        lines: &[Line<'_>],
    ) -> io::Result<()> {
        let sending = async {
            match self {
                Self::Otlp(url) => post(wire, url, &otlp(source, lines)).await?,
                Self::Tcp(host, port, kept) => {
                    // A write to a closed connection would succeed, and be lost.
                    let is_open = |stream: &TcpStream| {
                        stream
                            .try_read(&mut [0])
                            .is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
                    };
                    let mut stream = match kept.take().filter(is_open) {
                        Some(stream) => stream,
                        None => fetch::registry::connect(host, *port).await?,
                    };
                    // Octet counting, RFC 6587.
                    let frames = lines
                        .iter()
                        .map(|line| syslog(source, line))
                        .map(|message| format!("{} {message}", message.len()));
                    stream.write_all(String::from_iter(frames).as_bytes()).await?;
                    *kept = Some(stream);
                }
                Self::Udp(host, port) => {
                    let ip = *fetch::registry::addresses(host)
                        .await?
                        .first()
                        .ok_or(io::ErrorKind::NotFound)?;
                    let any: std::net::IpAddr =
                        if ip.is_ipv4() { [0_u8; 4].into() } else { [0_u8; 16].into() };
                    let socket = UdpSocket::bind((any, 0)).await?;
                    for line in lines {
                        socket.send_to(syslog(source, line).as_bytes(), (ip, *port)).await?;
                    }
                }
                Self::Journald => {
                    let socket = UnixDatagram::unbound()?;
                    socket.connect(JOURNAL)?;
                    for line in lines {
                        socket.send(&journal(source, line)).await?;
                    }
                }
            }
            Ok(())
        };
        tokio::time::timeout(TIMEOUT, sending).await?
    }
}

/// Docker's mapping: stdout is info, stderr is err.
fn priority(line: &Line<'_>) -> u8 {
    if line.stream == Stream::Stdout { 6 } else { 3 }
}

fn syslog(source: &Source, line: &Line<'_>) -> String {
    let Source { node, pod, container, .. } = source;
    let (priority, text) = (FACILITY_DAEMON + priority(line), String::from_utf8_lossy(line.text));
    format!(
        "<{priority}>1 {:.26}Z {node} {:.48} {pod} {container:.32} - {text}",
        line.time,
        format!("{}.{}", source.app(), source.namespace)
    )
}

fn journal(source: &Source, line: &Line<'_>) -> Vec<u8> {
    let Source { namespace, pod, container, .. } = source;
    let fields = format!(
        "PRIORITY={}\nSYSLOG_IDENTIFIER={}.{namespace}\nQUELEA_POD={pod}\nCONTAINER_NAME={container}\nMESSAGE=",
        priority(line),
        source.app()
    );
    [fields.as_bytes(), line.text, b"\n"].concat()
}

fn otlp(source: &Source, lines: &[Line<'_>]) -> Value {
    let attribute =
        |(key, value): (&str, &str)| json!({ "key": key, "value": { "stringValue": value } });
    let records = lines.iter().map(|line| {
        let (seconds, nanos) = (
            ingress::x509::rfc3339(line.time).unwrap_or(0),
            line.time.get(20..29).unwrap_or_default(),
        );
        let stream = attribute((
            "log.iostream",
            if line.stream == Stream::Stdout { "stdout" } else { "stderr" },
        ));
        let body = json!({ "stringValue": String::from_utf8_lossy(line.text) });
        json!({ "timeUnixNano": format!("{seconds}{nanos}"), "body": body, "attributes": [stream] })
    });
    let resource = [
        ("service.name", source.app()),
        ("service.namespace", &source.namespace),
        ("service.instance.id", &source.pod),
        ("container.name", &source.container),
        ("host.name", &source.node),
    ];
    json!({ "resourceLogs": [{
        "resource": { "attributes": resource.map(attribute) },
        "scopeLogs": [{ "logRecords": Value::from_iter(records) }],
    }]})
}
