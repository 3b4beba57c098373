//! The whole process in threads, with browsers and replicas on the loopback.
#![allow(clippy::unwrap_used)]

#[macro_use]
extern crate skip;

mod guards;
mod http2;
mod key_exchange;
mod limits;
mod neighbours;
mod options;
mod protocol;
mod requests;

use std::io::{BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener, TcpStream};
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, atomic};
use std::thread;
use std::time::Duration;

use ingress::control::Control;
use ingress::routes::Route;
use ingress::wire::{Certificate, Setup};
use ingress::{Sizes, server};
use pki::authority::Authority;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};

const WAIT: Duration = Duration::from_secs(10);
/// Not all of these listen themselves.
const MANY_THREADS: usize = 12;

struct Ingress {
    control: Control,
    http: SocketAddr,
    https: SocketAddr,
    path: PathBuf,
    thread: thread::JoinHandle<()>,
}

/// A process without listeners.
fn start(name: &str, threads: usize, sizes: Sizes) -> (Control, PathBuf, thread::JoinHandle<()>) {
    let path = std::env::temp_dir().join(format!("ingress-{name}-{}", std::process::id()));
    let _ = std::fs::remove_file(&path);
    let agent = UnixListener::bind(&path).unwrap();
    let thread = thread::spawn(move || server::run(&agent, "test", threads, sizes).unwrap());
    (Control::connect(&path).unwrap(), path, thread)
}

fn ingress(name: &str, setup: Setup) -> Ingress {
    sized_ingress(name, setup, 2, Sizes::default())
}

fn sized_ingress(name: &str, setup: Setup, threads: usize, sizes: Sizes) -> Ingress {
    let (mut control, path, thread) = start(name, threads, sizes);
    let bind = || {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        listener.set_nonblocking(true).unwrap();
        (listener.local_addr().unwrap(), listener.into())
    };
    let ((http, plain), (https, encrypted)) = (bind(), bind());
    control.serve(setup).unwrap();
    control.listen(&[((80, false), plain), ((443, true), encrypted)]).unwrap();
    Ingress { control, http, https, path, thread }
}

impl Ingress {
    fn end(self) {
        self.control.retire().unwrap();
        self.thread.join().unwrap();
        std::fs::remove_file(&self.path).unwrap();
    }
}

fn route(host: &str, to: SocketAddrV4, redirect: bool) -> Route {
    let hosts = vec![host.to_owned()];
    Route { redirect, ..Route::new(hosts, "/".into(), "default/web".into(), to) }
}

/// Adds a certificate for `a.test` and `b.test`; returns a client that trusts it.
fn with_tls(mut setup: Setup) -> (Setup, rustls::ClientConfig) {
    let authority = Authority::new(&[3; 32], "test").unwrap();
    let hosts = vec!["a.test".to_owned(), "b.test".to_owned()];
    let pem = authority.issue(&hosts, std::time::UNIX_EPOCH.elapsed().unwrap().as_secs()).unwrap();
    setup.certificates.push(Certificate { hosts, pem });
    let ca = authority.certificate().unwrap();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca.as_bytes()).unwrap()).unwrap();
    let provider = Arc::new(pki::tls_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    (setup, config)
}

/// A replica that echoes requests with `answer` as extra headers, or stays silent if that is empty.
/// The receiver yields its connections.
fn replica(answer: &'static str) -> (SocketAddrV4, Receiver<TcpStream>) {
    replica_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap(), answer)
}

fn replica_on(listener: TcpListener, answer: &'static str) -> (SocketAddrV4, Receiver<TcpStream>) {
    let SocketAddr::V4(at) = listener.local_addr().unwrap() else { unreachable!() };
    let (sender, receiver) = channel();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let seen = stream.try_clone().unwrap();
            if !answer.is_empty() {
                thread::spawn(move || answer_all(stream, answer));
            }
            if sender.send(seen).is_err() {
                return;
            }
        }
    });
    (at, receiver)
}

fn head(reader: &mut impl std::io::BufRead) -> Option<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if reader.read_line(&mut head).ok()? == 0 {
            return None;
        }
    }
    Some(head)
}

/// Echoes each request in the response body.
fn answer_all(stream: TcpStream, more: &str) {
    let mut reader = BufReader::new(stream.try_clone().unwrap());
    let mut stream = stream;
    while let Some(head) = head(&mut reader) {
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
        reader.read_exact(&mut body).unwrap();
        if head.contains("transfer-encoding: chunked") {
            // Chunks and trailers end with an empty line, as a head does.
            let Some(chunks) = self::head(&mut reader) else { return };
            body = chunks.into();
        }
        let said = format!("{head}{}", String::from_utf8_lossy(&body));
        let answer =
            format!("HTTP/1.1 200 OK\r\n{more}Content-Length: {}\r\n\r\n{said}", said.len());
        if stream.write_all(answer.as_bytes()).is_err() || more.contains("close") {
            // The test holds clones of the stream, so dropping it would not close it.
            let _ = stream.shutdown(std::net::Shutdown::Both);
            return;
        }
    }
}

/// Sends bytes and returns the response, up to the close or a read timeout.
fn exchange(to: SocketAddr, bytes: &[u8]) -> String {
    let mut stream = TcpStream::connect(to).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
    // The ingress may close before it has read all of it.
    let _ = stream.write_all(bytes);
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer);
    String::from_utf8_lossy(&answer).into_owned()
}

#[test]
fn requests_are_routed_with_forwarded_headers() {
    let (to, _seen) = replica("Connection: keep-alive\r\nX-App: web\r\n");
    let mut closed = route("closed.test", to, false);
    closed.from = Some(vec![("192.0.2.0".parse().unwrap(), 24)]);
    // Nobody listens there.
    let gone = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap().local_addr().unwrap().port();
    let gone = route("gone.test", SocketAddrV4::new(Ipv4Addr::LOCALHOST, gone), false);
    let moved = route("moved.test", to, true);
    let routes = vec![route("a.test", to, false), closed, gone, moved];
    let ingress = ingress("reach", Setup { routes, ..Setup::default() });
    let get = |host: &str| {
        exchange(ingress.http, format!("GET /x?y=1 HTTP/1.1\r\nHost: {host}\r\nX-Forwarded-For: 1.2.3.4\r\nConnection: close\r\n\r\n").as_bytes())
    };
    let answer = get("a.test:8080").to_lowercase();
    assert!(answer.starts_with("http/1.1 200 ok"), "{answer}");
    for line in [
        "x-app: web",
        "get /x?y=1 http/1.1",
        "host: a.test:8080",
        "x-forwarded-for: 127.0.0.1",
        "x-forwarded-proto: http",
        "x-forwarded-host: a.test:8080",
    ] {
        assert!(answer.contains(&format!("{line}\r\n")), "{line}: {answer}");
    }
    assert!(!answer.contains("1.2.3.4") && !answer.contains("keep-alive"), "{answer}");
    for (host, status) in
        [("b.test", "404"), ("closed.test", "403"), ("gone.test", "503"), ("moved.test", "308")]
    {
        let answer = get(host);
        assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{host}: {answer}");
    }
    assert!(get("moved.test").to_lowercase().contains("location: https://moved.test/x?y=1\r\n"));
    ingress.end();
}

/// An ambiguous request is refused, or forwarded in an unambiguous form.
#[test]
fn no_request_is_smuggled() {
    let (to, seen) = replica("X-Replica: 1\r\n");
    let routes = vec![route("a.test", to, false)];
    let ingress = ingress("smuggle", Setup { routes, ..Setup::default() });
    let hidden = "GET /hidden HTTP/1.1\r\nHost: a.test\r\n\r\n";
    for (name, head, body) in [
        ("two lengths", "Content-Length: 0\r\nContent-Length: 40\r\n", hidden.to_owned()),
        ("a list of lengths", "Content-Length: 0, 40\r\n", hidden.to_owned()),
        ("a signed length", "Content-Length: +0\r\n", hidden.to_owned()),
        (
            "chunks that are not last",
            "Transfer-Encoding: chunked, identity\r\n",
            format!("0\r\n\r\n{hidden}"),
        ),
        ("a folded line", "X-A: 1\r\n Content-Length: 40\r\n", hidden.to_owned()),
        ("a blank before the colon", "Content-Length : 40\r\n", hidden.to_owned()),
        ("a bare carriage return", "X-A: 1\rContent-Length: 40\r\n", hidden.to_owned()),
        ("a second host", "Host: b.test\r\n", hidden.to_owned()),
        (
            "a chunk size that ends with a bare line feed",
            "Transfer-Encoding: chunked\r\n",
            format!("0\n\r\n{hidden}"),
        ),
    ] {
        let request = format!("POST / HTTP/1.1\r\nHost: a.test\r\n{head}\r\n{body}");
        let answer = exchange(ingress.http, request.as_bytes());
        assert!(!answer.contains("200 OK"), "{name}: {answer}");
        assert!(!answer.to_lowercase().contains("get /hidden"), "{name}: {answer}");
    }
    // With both headers, chunked wins: the length is dropped, and nothing after the request is
    // read.
    let (length, chunks) = ("Content-Length: 4\r\n", "Transfer-Encoding: chunked\r\n");
    for both in [format!("{length}{chunks}"), format!("{chunks}{length}")] {
        let request = format!("POST / HTTP/1.1\r\nHost: a.test\r\n{both}\r\n0\r\n\r\n{hidden}");
        let answer = exchange(ingress.http, request.as_bytes()).to_lowercase();
        assert!(!answer.contains("content-length: 4\r\n"), "{answer}");
        assert!(!answer.contains("get /hidden"), "{answer}");
    }
    // A bare line feed is refused, or forwarded as CRLF.
    let answer =
        exchange(ingress.http, b"GET / HTTP/1.1\nHost: a.test\nX-B: 2\nConnection: close\n\n");
    assert!(answer.contains("x-b: 2\r\n") || answer.contains(" 400 "), "{answer}");
    let long = format!("GET / HTTP/1.1\r\nHost: a.test\r\nX-Long: {}\r\n\r\n", "a".repeat(300_000));
    let answer = exchange(ingress.http, long.as_bytes());
    assert!(!answer.contains("200 OK"), "a head of 300 kB is taken");
    drop(seen);
    ingress.end();
}

#[test]
fn websocket_is_tunnelled_both_ways() {
    let (to, seen) = replica("");
    let routes = vec![route("a.test", to, false)];
    let ingress = ingress("socket", Setup { routes, ..Setup::default() });
    let mut client = TcpStream::connect(ingress.http).unwrap();
    client.set_read_timeout(Some(WAIT)).unwrap();
    client
        .write_all(b"GET /ws HTTP/1.1\r\nHost: a.test\r\nConnection: keep-alive, Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Key: x\r\n\r\n")
        .unwrap();
    let mut server = seen.recv_timeout(WAIT).unwrap();
    let asked = head(&mut BufReader::new(server.try_clone().unwrap())).unwrap();
    assert!(
        asked.contains("upgrade: websocket\r\n") && asked.contains("connection: upgrade\r\n"),
        "{asked}"
    );
    server.write_all(b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\nhello").unwrap();
    let mut reader = BufReader::new(client.try_clone().unwrap());
    let answer = head(&mut reader).unwrap();
    assert!(answer.starts_with("HTTP/1.1 101 "), "{answer}");
    let mut five = [0; 5];
    reader.read_exact(&mut five).unwrap();
    assert_eq!(&five, b"hello");
    client.write_all(b"there").unwrap();
    server.read_exact(&mut five).unwrap();
    assert_eq!(&five, b"there");
    drop((client, reader, server));
    ingress.end();
}

/// A replica may close idle connections at any time without clients noticing.
#[test]
fn a_replica_that_closes_its_connections_loses_no_request() {
    let (to, seen) = replica("X-Then: close\r\n");
    let routes = vec![route("a.test", to, false)];
    let ingress = ingress("closing", Setup { routes, ..Setup::default() });
    for _ in 0..50 {
        let answer = get_once(ingress.http);
        assert!(answer.starts_with("HTTP/1.1 200 OK"), "{answer}");
    }
    assert!(seen.try_iter().count() > 1);
    ingress.end();
}

/// A stopping replica gets no new connections, so requests must leave its old ones before it stops.
#[test]
fn a_busy_connection_to_a_replica_is_replaced_after_two_seconds() {
    let (to, seen) = replica("X-App: web\r\n");
    let routes = vec![route("a.test", to, false)];
    let ingress = ingress("reuse", Setup { routes, ..Setup::default() });
    // One client stays on one thread, and so on one pool.
    let mut client = BufReader::new(TcpStream::connect(ingress.http).unwrap());
    client.get_ref().set_read_timeout(Some(WAIT)).unwrap();
    let mut get = || {
        client.get_mut().write_all(b"GET / HTTP/1.1\r\nHost: a.test\r\n\r\n").unwrap();
        assert!(head(&mut client).unwrap().starts_with("HTTP/1.1 200 OK"));
        assert!(head(&mut client).unwrap().starts_with("GET / "), "the echo");
    };
    const REQUESTS: usize = 50;
    for _ in 0..REQUESTS {
        get();
        thread::sleep(Duration::from_millis(50));
    }
    let connections = seen.try_iter().count();
    assert!((2..REQUESTS / 2).contains(&connections), "{connections} connections");
    drop(client);
    ingress.end();
}

fn get_once(to: SocketAddr) -> String {
    let mut stream = TcpStream::connect(to).unwrap();
    stream.set_read_timeout(Some(WAIT)).unwrap();
    stream.write_all(b"GET / HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

#[test]
fn https_is_answered_with_the_certificate_of_its_name() {
    let (to, _seen) = replica("X-App: web\r\n");
    let (setup, config) =
        with_tls(Setup { routes: vec![route("a.test", to, true)], ..Setup::default() });
    let ingress = sized_ingress("tls", setup, MANY_THREADS, Sizes::default());
    let config = Arc::new(config);
    let ask = |name: &'static str| {
        let mut tls =
            rustls::ClientConnection::new(config.clone(), ServerName::try_from(name).unwrap())?;
        let mut stream = TcpStream::connect(ingress.https).unwrap();
        stream.set_read_timeout(Some(WAIT)).unwrap();
        let mut stream = rustls::Stream::new(&mut tls, &mut stream);
        let request = format!("GET / HTTP/1.1\r\nHost: {name}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).map_err(|e| rustls::Error::General(e.to_string()))?;
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer);
        Ok::<_, rustls::Error>(String::from_utf8_lossy(&answer).into_owned())
    };
    let answer = ask("a.test").unwrap();
    assert!(answer.contains("x-forwarded-proto: https\r\n"), "{answer}");
    assert!(ask("b.test").unwrap().starts_with("HTTP/1.1 404 "));
    assert!(ask("example.com").is_err(), "no certificate has this name");
    ingress.end();
}

/// During an upgrade, the new process inherits the sockets while the old one drains.
#[test]
fn the_next_process_takes_over_without_a_refused_connection() {
    let (to, _seen) = replica("X-App: web\r\n");
    let setup = Setup { routes: vec![route("a.test", to, false)], ..Setup::default() };
    let old = sized_ingress("old", setup.clone(), MANY_THREADS, Sizes::default());
    let http = old.http;
    let stop = Arc::new(atomic::AtomicBool::new(false));
    let asking = {
        let stop = stop.clone();
        thread::spawn(move || {
            let mut asked = 0;
            while !stop.load(atomic::Ordering::Relaxed) {
                assert!(get_once(http).starts_with("HTTP/1.1 200 OK"));
                asked += 1;
            }
            asked
        })
    };
    thread::sleep(Duration::from_millis(100));
    let (mut new, path, thread) = start("new", MANY_THREADS, Sizes::default());
    new.serve(setup).unwrap();
    let sockets = old.control.retire().unwrap();
    assert_eq!(sockets.len(), 2);
    new.listen(&sockets).unwrap();
    old.thread.join().unwrap();
    thread::sleep(Duration::from_millis(100));
    stop.store(true, atomic::Ordering::Relaxed);
    assert!(asking.join().unwrap() > 0);
    new.retire().unwrap();
    thread.join().unwrap();
    std::fs::remove_file(path).unwrap();
    std::fs::remove_file(old.path).unwrap();
}
