//! Encodes log lines for each kind of [`Sink`], and sends them.

use std::io;

use containers::log::Stream;
use quelea_http::Client;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpStream, UdpSocket, UnixDatagram};

use super::join::Message;
use super::{MESSAGE_BYTES_MAX, Source};
use crate::sink::{Sink, TIMEOUT, post};

const JOURNAL: &str = "/run/systemd/journal/socket";
const FACILITY_DAEMON: u8 = 3 << 3;
/// The largest UDP payload over IPv4.
const DATAGRAM_BYTES_MAX: usize = 65_507;
/// Exceeds the longest syslog header.
const HEADER_BYTES: usize = 512;

impl Sink {
    pub(super) fn message_bytes_max(&self) -> usize {
        match self {
            Self::Udp(..) => DATAGRAM_BYTES_MAX - HEADER_BYTES,
            _ => MESSAGE_BYTES_MAX,
        }
    }

    pub(crate) async fn send(
        &mut self,
        http: &Client,
        source: &Source,
        lines: &[Message<'_>],
    ) -> io::Result<()> {
        let sending = async {
            match self {
                Self::Otlp(url) => post(http, url, &otlp(source, lines)).await?,
                Self::Tcp(host, port, kept) => {
                    // A write to a closed connection would succeed, and be lost.
                    let is_open = |stream: &TcpStream| {
                        stream
                            .try_read(&mut [0])
                            .is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
                    };
                    let mut stream = match kept.take().filter(is_open) {
                        Some(stream) => stream,
                        None => quelea_http::connect(host, *port).await?,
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
                    let ip = *quelea_http::addresses(host)
                        .await?
                        .first()
                        .ok_or(io::ErrorKind::NotFound)?;
                    let any: std::net::IpAddr =
                        if ip.is_ipv4() { [0_u8; 4].into() } else { [0_u8; 16].into() };
                    let socket = UdpSocket::bind((any, 0)).await?;
                    for line in lines {
                        // The replacement of invalid UTF-8 can triple the size.
                        let mut datagram = syslog(source, line).into_bytes();
                        datagram.truncate(DATAGRAM_BYTES_MAX);
                        socket.send_to(&datagram, (ip, *port)).await?;
                    }
                }
                Self::Journald => {
                    let socket = UnixDatagram::unbound()?;
                    // A datagram must fit this buffer, whose size the kernel doubles (unix(7)).
                    rustix::net::sockopt::set_socket_send_buffer_size(&socket, MESSAGE_BYTES_MAX)?;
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
fn priority(line: &Message<'_>) -> u8 {
    if line.stream == Stream::Stdout { 6 } else { 3 }
}

fn syslog(source: &Source, line: &Message<'_>) -> String {
    let Source { node, pod, container, .. } = source;
    let (priority, text) = (FACILITY_DAEMON + priority(line), String::from_utf8_lossy(&line.text));
    let data = if line.is_partial { "[meta partial=\"true\"]" } else { "-" };
    format!(
        "<{priority}>1 {:.26}Z {node} {:.48} {pod} {container:.32} {data} {text}",
        line.time,
        format!("{}.{}", source.app(), source.namespace)
    )
}

fn journal(source: &Source, line: &Message<'_>) -> Vec<u8> {
    let Source { namespace, pod, container, .. } = source;
    let fields = format!(
        "PRIORITY={}\nSYSLOG_IDENTIFIER={}.{namespace}\nQUELEA_POD={pod}\nCONTAINER_NAME={container}\nMESSAGE=",
        priority(line),
        source.app()
    );
    // Docker's name for this mark.
    let mark = if line.is_partial { "\nCONTAINER_PARTIAL_MESSAGE=true\n" } else { "\n" };
    [fields.as_bytes(), &line.text, mark.as_bytes()].concat()
}

fn otlp(source: &Source, lines: &[Message<'_>]) -> Value {
    let attribute =
        |(key, value): (&str, &str)| json!({ "key": key, "value": { "stringValue": value } });
    let records = lines.iter().map(|line| {
        let (seconds, nanos) =
            (pki::rfc3339(line.time).unwrap_or(0), line.time.get(20..29).unwrap_or_default());
        let stream = attribute((
            "log.iostream",
            if line.stream == Stream::Stdout { "stdout" } else { "stderr" },
        ));
        let mut attributes = vec![stream];
        attributes.extend(line.is_partial.then(|| attribute(("log.partial", "true"))));
        let body = json!({ "stringValue": String::from_utf8_lossy(&line.text) });
        json!({ "timeUnixNano": format!("{seconds}{nanos}"), "body": body, "attributes": attributes })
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
