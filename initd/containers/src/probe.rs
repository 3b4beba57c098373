//! Health checks over TCP, without blocking.
//!
//! The shim is in the pod's network namespace and connects to the pod's own addresses, as clients
//! do, so a server that listens only on 127.0.0.1 fails. At most [`ANSWER_BYTES_MAX`] of the
//! response are read. Only the final HTTP status line or the first gRPC message is examined.

mod grpc;
mod tls;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::event::PollFlags;
use rustix::io::Errno;
use rustix::net::{self, AddressFamily, SendFlags, SocketFlags, SocketType};

/// Enough for any status line with interim responses before it, and for a gRPC health response.
pub const ANSWER_BYTES_MAX: usize = 16 << 10;
/// Longest part of a status line that is shown.
const PHRASE_BYTES_MAX: usize = 60;
const CHUNK_BYTES: usize = 512;

/// A check in progress. Its owner polls for [`events`](Self::events) and calls
/// [`advance`](Self::advance).
#[derive(Debug)]
pub struct TcpCheck {
    socket: OwnedFd,
    phase: Phase,
    answer: Vec<u8>,
    /// The addresses to try if the connection is refused, in reverse order.
    others: Vec<SocketAddr>,
}

#[derive(Debug, Clone, Copy)]
pub enum CheckRequest<'a> {
    /// That a connection is accepted.
    Connection,
    /// `GET path`: a status of 200..=399.
    Http { path: &'a str, headers: &'a [(String, String)], tls: bool },
    /// `grpc.health.v1.Health/Check`: `SERVING`.
    Grpc {
        /// Which service; empty for the server.
        service: &'a str,
    },
}

#[derive(Debug)]
enum Phase {
    /// What to send, once connected; `None` when a connection is enough.
    Connecting(Option<(Vec<u8>, Kind)>),
    Answering(Kind),
    /// The session has the request, and sends it after its handshake.
    Tls(Box<tls::Session>),
}

#[derive(Debug, Clone, Copy)]
enum Kind {
    Http,
    Https,
    Grpc,
}

/// How far a check is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    /// Wait for more events.
    Pending,
    Good,
    Bad(Fault),
}

/// Why a check has failed. An `output` is `: LAST LINE` of the command, or empty.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    #[error("connection refused")]
    Refused,
    /// Another socket error; `op` is `connect`, `send` or `read`.
    #[error("{op}: {errno}")]
    Socket { op: &'static str, errno: Errno },
    #[error("no response within {} s", seconds(*timeout_ms))]
    Timeout { timeout_ms: u32 },
    #[error("the connection was closed without a response")]
    Closed,
    #[error("the response is longer than {ANSWER_BYTES_MAX} bytes")]
    TooLong,
    #[error("the response is not HTTP")]
    NotHttp,
    #[error("TLS error: {reason}")]
    Tls { reason: String },
    /// The reason phrase is empty or begins with a space.
    #[error("HTTP status {code}{phrase}")]
    HttpStatus { code: u16, phrase: String },
    #[error("the response is not HTTP/2, which gRPC needs")]
    NotHttp2,
    /// A `ServingStatus` other than `SERVING`.
    #[error("gRPC health status {status}, expected 1 (SERVING)")]
    GrpcStatus { status: u64 },
    #[error("the gRPC health response has no status")]
    GrpcNoStatus,
    #[error("gRPC error: no such service")]
    GrpcNoService,
    #[error("the gRPC server refused the health check call")]
    GrpcReset,
    /// The command's launch failed.
    #[error("{reason}")]
    NotStarted { reason: String },
    #[error("the command did not finish within {} s{output}", seconds(*timeout_ms))]
    ExecTimeout { timeout_ms: u32, output: String },
    #[error("the command exited with code {code}{output}")]
    Exited { code: i32, output: String },
    #[error("the command was killed by signal {signal}{output}")]
    Killed { signal: i32, output: String },
}

fn seconds(ms: u32) -> f64 {
    f64::from(ms) / 1e3
}

impl Fault {
    fn new(op: &'static str, errno: Errno) -> Self {
        match errno {
            Errno::CONNREFUSED => Self::Refused,
            errno => Self::Socket { op, errno },
        }
    }
}

impl TcpCheck {
    /// Starts connecting to the port on each of these addresses in turn (127.0.0.1 if there are
    /// none), and then sends the request.
    ///
    /// # Errors
    /// The error of `socket` or `connect`, which fails the check.
    pub fn start(addresses: &[IpAddr], port: u16, ask: CheckRequest<'_>) -> Result<Self, Fault> {
        let local = [IpAddr::V4(Ipv4Addr::LOCALHOST)];
        let addresses = if addresses.is_empty() { &local } else { addresses };
        let mut others: Vec<SocketAddr> =
            addresses.iter().rev().map(|address| SocketAddr::new(*address, port)).collect();
        let socket = connect(&mut others).map_err(|e| Fault::new("connect", e))?;
        let phase = Phase::Connecting(match ask {
            CheckRequest::Connection => None,
            CheckRequest::Http { path, headers, tls } => {
                Some((http_request(path, headers), if tls { Kind::Https } else { Kind::Http }))
            }
            CheckRequest::Grpc { service } => Some((grpc::request(service), Kind::Grpc)),
        });
        Ok(Self { socket, phase, answer: Vec::new(), others })
    }

    /// What to wait for.
    #[must_use]
    pub fn events(&self) -> PollFlags {
        match &self.phase {
            Phase::Connecting(_) => PollFlags::OUT,
            Phase::Tls(session) if session.wants_write() => PollFlags::OUT,
            Phase::Answering(_) | Phase::Tls(_) => PollFlags::IN,
        }
    }

    /// Goes on as far as it can without waiting.
    pub fn advance(&mut self) -> Progress {
        let kind = match &mut self.phase {
            Phase::Answering(kind) => *kind,
            Phase::Tls(session) => {
                let read = session.advance(&self.socket, &mut self.answer);
                return match (http(&self.answer), read) {
                    (Some(Ok(())), _) => Progress::Good,
                    (Some(Err(fault)), _) | (None, Err(fault)) => Progress::Bad(fault),
                    (None, Ok(())) => Progress::Pending,
                };
            }
            Phase::Connecting(ask) => {
                match net::sockopt::socket_error(&self.socket) {
                    Ok(Ok(())) => {}
                    Ok(Err(e)) | Err(e) => {
                        return match connect(&mut self.others) {
                            Ok(socket) => {
                                self.socket = socket;
                                Progress::Pending
                            }
                            Err(_) => Progress::Bad(Fault::new("connect", e)),
                        };
                    }
                }
                let Some((ask, kind)) = ask else { return Progress::Good };
                let kind = *kind;
                if let Kind::Https = kind {
                    return match tls::Session::new(ask) {
                        Ok(session) => {
                            self.phase = Phase::Tls(Box::new(session));
                            self.advance()
                        }
                        Err(fault) => Progress::Bad(fault),
                    };
                }
                // An empty socket buffer takes far more than this.
                match net::send(&self.socket, ask, SendFlags::NOSIGNAL) {
                    Ok(n) if n == ask.len() => self.phase = Phase::Answering(kind),
                    Ok(_) | Err(Errno::AGAIN) => return Progress::Pending,
                    Err(e) => return Progress::Bad(Fault::new("send", e)),
                }
                kind
            }
        };
        let mut chunk = [0u8; CHUNK_BYTES];
        loop {
            match rustix::io::read(&self.socket, &mut chunk) {
                Ok(0) => return Progress::Bad(Fault::Closed),
                Ok(n) => self.answer.extend_from_slice(chunk.get(..n).unwrap_or_default()),
                Err(Errno::AGAIN) => return Progress::Pending,
                Err(Errno::INTR) => continue,
                Err(e) => return Progress::Bad(Fault::new("read", e)),
            }
            let verdict = match kind {
                Kind::Http | Kind::Https => http(&self.answer),
                Kind::Grpc => grpc::answer(&self.answer),
            };
            if let Some(verdict) = verdict {
                return match verdict {
                    Ok(()) => Progress::Good,
                    Err(fault) => Progress::Bad(fault),
                };
            }
            if self.answer.len() > ANSWER_BYTES_MAX {
                return Progress::Bad(Fault::TooLong);
            }
        }
    }
}

fn http_request(path: &str, headers: &[(String, String)]) -> Vec<u8> {
    let defaults = [("Host", "localhost"), ("User-Agent", "quelea-probe"), ("Connection", "close")];
    let is_set = |name: &str| headers.iter().any(|(own, _)| own.eq_ignore_ascii_case(name));
    let own = headers.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let all = defaults.into_iter().filter(|(name, _)| !is_set(name)).chain(own);
    let lines = all.flat_map(|(name, value)| [name, ": ", value, "\r\n"]);
    format!("GET {path} HTTP/1.1\r\n{}\r\n", String::from_iter(lines)).into_bytes()
}

/// Pops addresses until a connection attempt does not fail at once.
pub(crate) fn connect(to: &mut Vec<SocketAddr>) -> rustix::io::Result<OwnedFd> {
    let mut failed = Errno::CONNREFUSED;
    while let Some(address) = to.pop() {
        let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let begun = net::socket_with(family, SocketType::STREAM, flags, None).and_then(|socket| {
            match net::connect(&socket, &address) {
                Ok(()) | Err(Errno::INPROGRESS) => Ok(socket),
                Err(e) => Err(e),
            }
        });
        match begun {
            Ok(socket) => return Ok(socket),
            // For a pod without IPv6, the other address gives the more useful error.
            Err(Errno::ADDRNOTAVAIL | Errno::AFNOSUPPORT | Errno::NETUNREACH) => {}
            Err(e) => failed = e,
        }
    }
    Err(failed)
}

impl AsFd for TcpCheck {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// `None`: not enough bytes yet.
fn http(mut answer: &[u8]) -> Option<Result<(), Fault>> {
    loop {
        return Some(match status(answer)? {
            // An interim response precedes the final one (RFC 9110, 15.2), except for 101.
            Some(100 | 102..=199) => {
                let end = answer.windows(4).position(|four| four == b"\r\n\r\n")?;
                answer = answer.get(end + 4..)?;
                continue;
            }
            Some(200..=399) => Ok(()),
            Some(code) => Err(Fault::HttpStatus { code, phrase: phrase(answer)? }),
            None => Err(Fault::NotHttp),
        });
    }
}

/// The reason phrase of a status line. `None`: the line has not ended yet. A part of it would
/// differ from check to check, and each changed reason is gossiped.
fn phrase(answer: &[u8]) -> Option<String> {
    let end = answer.iter().position(|b| matches!(b, b'\r' | b'\n'))?;
    let rest = answer.get(12..end).unwrap_or_default();
    let shown = rest.get(..PHRASE_BYTES_MAX).unwrap_or(rest);
    Some(String::from_utf8_lossy(shown).trim_end().to_owned())
}

/// `None`: not enough bytes yet. `Some(None)`: no HTTP. Else the status code.
fn status(answer: &[u8]) -> Option<Option<u16>> {
    const START: &[u8] = b"HTTP/1.";
    let same = answer.len().min(START.len());
    if answer.get(..same) != START.get(..same) {
        return Some(None);
    }
    // "HTTP/1.x NNN"
    let digits = answer.get(8..12)?;
    let code = digits.strip_prefix(b" ").and_then(|d| std::str::from_utf8(d).ok());
    Some(code.filter(|d| d.bytes().all(|b| b.is_ascii_digit())).and_then(|d| d.parse().ok()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_lines() {
        assert_eq!(status(b"HTTP/1.1 200 OK\r\n"), Some(Some(200)));
        assert_eq!(status(b"HTTP/1.0 503"), Some(Some(503)));
        assert_eq!(status(b"HTTP/1.1 20"), None);
        assert_eq!(status(b""), None);
        assert_eq!(status(b"SSH-2.0-x"), Some(None));
        assert_eq!(status(b"HTTP/1.1 2x0 "), Some(None));
        assert_eq!(status(b"HTTP/1.1 +20 "), Some(None));
    }

    #[test]
    fn interim_answers_are_passed_over() {
        let early = "HTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\n";
        let wait = "HTTP/1.1 100 Continue\r\n\r\n";
        let says = |rest: &str| http(format!("{wait}{early}{rest}").as_bytes());
        assert_eq!(says("HTTP/1.1 200 OK\r\n"), Some(Ok(())));
        assert_eq!(says(""), None, "the answer is still to come");
        assert_eq!(http(early.get(..40).unwrap_or_default().as_bytes()), None);
        let missing = says("HTTP/1.1 404 Not Found\r\n\r\n");
        let missing = missing.and_then(Result::err).expect("a fault");
        assert_eq!(missing.to_string(), "HTTP status 404 Not Found");
        assert_eq!(
            http(b"HTTP/1.1 101 Switching Protocols\r\n\r\n").map(|r| r.is_ok()),
            Some(false)
        );
    }

    #[test]
    fn the_result_does_not_depend_on_how_a_response_is_split() {
        for whole in [
            "HTTP/1.1 200 OK\r\n\r\n",
            "HTTP/1.1 404 Not Found\r\n\r\n",
            "HTTP/1.0 503\n\n",
            "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 500 Internal Server Error\r\n\r\n",
            "SSH-2.0-OpenSSH\r\n",
        ] {
            let expected = http(whole.as_bytes()).expect("a result");
            for arrived in (0..whole.len()).map(|len| &whole[..len]) {
                let early = http(arrived.as_bytes());
                assert!(early.as_ref().is_none_or(|it| *it == expected), "{arrived:?}: {early:?}");
            }
        }
    }

    #[test]
    fn a_header_replaces_the_default_of_its_name() {
        let request = http_request("/", &[("host".into(), "shop".into())]);
        let expected =
            "GET / HTTP/1.1\r\nUser-Agent: quelea-probe\r\nConnection: close\r\nhost: shop\r\n\r\n";
        assert_eq!(request, expected.as_bytes());
    }

    fn finish(mut c: TcpCheck) -> Progress {
        for _ in 0..100 {
            let mut fds = [rustix::event::PollFd::new(&c.socket, c.events())];
            let second = rustix::event::Timespec { tv_sec: 1, tv_nsec: 0 };
            rustix::event::poll(&mut fds, Some(&second)).expect("poll");
            match c.advance() {
                Progress::Pending => {}
                done => return done,
            }
        }
        panic!("never finished");
    }

    #[test]
    fn against_a_server_that_answers_and_one_that_is_not_there() {
        use std::io::{Read as _, Write as _};

        let server = std::net::TcpListener::bind("127.0.0.1:0").expect("bind");
        let port = server.local_addr().expect("address").port();
        let t = std::thread::spawn(move || {
            for answer in ["HTTP/1.1 204 No Content\r\n\r\n", "HTTP/1.1 500 No\r\n\r\n", "nonsense"]
            {
                let (mut s, _) = server.accept().expect("accept");
                let mut buffer = [0u8; 256];
                let n = s.read(&mut buffer).expect("read");
                assert!(buffer[..n].starts_with(b"GET /h HTTP/1.1\r\n"));
                s.write_all(answer.as_bytes()).expect("write");
            }
        });
        let ask = || {
            finish(
                TcpCheck::start(
                    &[],
                    port,
                    CheckRequest::Http { path: "/h", headers: &[], tls: false },
                )
                .expect("start"),
            )
        };
        assert_eq!(ask(), Progress::Good);
        assert_eq!(ask(), Progress::Bad(Fault::HttpStatus { code: 500, phrase: " No".into() }));
        assert_eq!(ask(), Progress::Bad(Fault::NotHttp));
        t.join().expect("server");
        // The port is closed now.
        let refused = TcpCheck::start(&[], port, CheckRequest::Connection).map(finish);
        assert!(
            matches!(refused, Err(Fault::Refused) | Ok(Progress::Bad(Fault::Refused))),
            "{refused:?}"
        );
    }

    #[test]
    fn https_passes_with_a_self_signed_certificate_and_fails_without_tls() {
        use std::io::BufRead as _;
        use std::process::{Command, Stdio};

        let dir = scratch::temp_dir("https-probe");
        let script = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=x -keyout k -out c 2>&- \
                      && exec openssl s_server -accept 127.0.0.1:0 -cert c -key k -www -naccept 2";
        let mut command = Command::new("sh");
        command.args(["-c", script]).current_dir(&dir).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut server = command.spawn().expect("openssl");
        let mut lines = std::io::BufReader::new(server.stdout.take().expect("pipe")).lines();
        let port =
            lines.find_map(|line| line.ok()?.rsplit_once(':')?.1.parse().ok()).expect("port");
        let ask = |tls| {
            finish(
                TcpCheck::start(&[], port, CheckRequest::Http { path: "/", headers: &[], tls })
                    .expect("start"),
            )
        };
        assert_eq!(ask(true), Progress::Good);
        assert!(matches!(ask(false), Progress::Bad(_)));
        server.wait().expect("wait");
        std::fs::remove_dir_all(dir).expect("remove");
    }

    #[test]
    fn addresses_are_tried_in_order_until_one_accepts() {
        let server = std::net::TcpListener::bind("127.0.0.3:0").expect("bind");
        let port = server.local_addr().expect("address").port();
        let ip = |last| IpAddr::from([127, 0, 0, last]);
        let ask = |addresses: &[IpAddr]| {
            TcpCheck::start(addresses, port, CheckRequest::Connection).map(finish)
        };
        assert_eq!(ask(&[ip(2), ip(3)]), Ok(Progress::Good));
        assert!(
            matches!(ask(&[ip(2)]), Err(_) | Ok(Progress::Bad(_))),
            "not where others do not ask"
        );
    }
}
