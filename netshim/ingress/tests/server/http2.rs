//! HTTP/2 frame by frame: the floods of h2's advisories, stalled clients, streams and gRPC.

use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};

use super::limits::{flood, impatient, until_closed};
use super::*;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const WHOLE: u8 = END_STREAM | END_HEADERS;
/// `GET https://a.test/` in HPACK.
const GET: &[u8] = b"\x82\x87\x84\x01\x06a.test";

struct Client(rustls::StreamOwned<rustls::ClientConnection, TcpStream>);

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

fn with_header(name: &str, value: &str) -> Vec<u8> {
    [GET, &[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat()
}

impl Client {
    fn connect(ingress: &Ingress, frames: &[u8]) -> Self {
        let (_, mut config) = with_tls(Setup::default());
        config.alpn_protocols = vec![b"h2".to_vec()];
        let tls = rustls::ClientConnection::new(config.into(), "a.test".try_into().unwrap());
        let tcp = TcpStream::connect(ingress.https).unwrap();
        tcp.set_read_timeout(Some(WAIT)).unwrap();
        let mut stream = rustls::StreamOwned::new(tls.unwrap(), tcp);
        stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").unwrap();
        // The ingress may close in the middle of a flood.
        let _ = stream.write_all(&[&frame(SETTINGS, 0, 0, &[]), frames].concat());
        Self(stream)
    }

    /// Flags and payload of the next frame of this kind; `None` once the connection is closed.
    fn next(&mut self, kind: u8) -> Option<(u8, Vec<u8>)> {
        loop {
            let mut head = [0; 9];
            if let Err(error) = self.0.read_exact(&mut head) {
                assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock, "no frame of kind {kind}");
                return None;
            }
            let mut payload = vec![0; u16::from_be_bytes([head[1], head[2]]).into()];
            self.0.read_exact(&mut payload).ok()?;
            if head[3] == kind {
                return Some((head[4], payload));
            }
        }
    }
}

fn patient(name: &str, to: SocketAddrV4) -> Ingress {
    ingress(name, with_tls(Setup { client_timeout_ms: None, ..impatient(to) }).0)
}

#[test]
fn floods_end_the_connection() {
    let (to, _seen) = replica("X-App: web\r\n");
    let ingress = patient("floods", to);
    let streams = |each: &dyn Fn(u32) -> Vec<u8>| (0..3000).flat_map(|n| each(2 * n + 1)).collect();
    let floods: [(&str, Vec<u8>); 4] = [
        (
            "rapid reset, RUSTSEC-2023-0034",
            streams(&|id| {
                [frame(HEADERS, WHOLE, id, GET), frame(RST_STREAM, 0, id, &[0, 0, 0, 8])].concat()
            }),
        ),
        (
            "provoked resets, RUSTSEC-2024-0003",
            streams(&|id| frame(HEADERS, WHOLE, id, &with_header("connection", "x"))),
        ),
        (
            "CONTINUATION, RUSTSEC-2024-0332",
            [frame(HEADERS, 0, 1, GET), frame(CONTINUATION, 0, 1, &[]).repeat(3000)].concat(),
        ),
        ("an oversized frame", frame(HEADERS, WHOLE, 1, &[0x82; 20_000])),
    ];
    for (name, frames) in floods {
        println!("{name}");
        let goaway = Client::connect(&ingress, &frames).next(GOAWAY);
        assert!(goaway.is_none_or(|(_, payload)| payload[4..8] != [0; 4]), "{name}");
    }
    assert!(Client::connect(&ingress, &frame(HEADERS, WHOLE, 1, GET)).next(DATA).is_some());
    ingress.end();
}

#[test]
fn nothing_is_smuggled_into_http1() {
    let (to, seen) = replica("X-App: web\r\n");
    let ingress = patient("downgrade", to);
    // One header of 127 bytes enters the table, and a byte repeats it.
    let bomb = [GET, b"\x40\x01x\x7e", &[b'a'; 126], &[0xbe; 1000]].concat();
    for head in [
        with_header("transfer-encoding", "chunked"),
        with_header("x", "1\r\n\r\nGET /hidden HTTP/1.1"),
        with_header("content-length", "5"),
        with_header("host", "b.test"),
        bomb,
    ] {
        let frames = [frame(HEADERS, WHOLE, 1, &head), frame(GOAWAY, 0, 0, &[0; 8])].concat();
        let body = Client::connect(&ingress, &frames).next(DATA);
        assert!(body.is_none_or(|(_, body)| body.starts_with(b"400 ")));
        assert!(seen.try_recv().is_err(), "{}", String::from_utf8_lossy(&head));
    }
    ingress.end();
}

#[test]
fn a_get_keeps_its_streamed_body_and_its_path_is_checked() {
    let (to, _seen) = replica("X-App: web\r\n");
    let ingress = ingress("search", with_tls(super::requests::guarded(to)).0);
    let frames = [frame(HEADERS, END_HEADERS, 1, GET), frame(DATA, END_STREAM, 1, b"query")];
    let echo = Client::connect(&ingress, &frames.concat()).next(DATA).unwrap().1;
    assert!(echo.ends_with(b"\r\n5\r\nquery\r\n0\r\n\r\n"), "{}", String::from_utf8_lossy(&echo));
    for (path, answer) in
        [("/admin/..%2Fx", "400 "), ("/x/../admin", "403 "), ("/admin/../x?y", "GET /x?y ")]
    {
        let head = [b"\x82\x87\x04", &[path.len() as u8][..], path.as_bytes(), &GET[3..]].concat();
        let body =
            Client::connect(&ingress, &frame(HEADERS, WHOLE, 1, &head)).next(DATA).unwrap().1;
        assert!(body.starts_with(answer.as_bytes()), "{path}: {}", String::from_utf8_lossy(&body));
    }
    ingress.end();
}

#[test]
fn idle_and_stalled_clients_are_cut_off_but_not_those_of_a_quiet_event_stream() {
    let (to, seen) = replica("");
    let mut ingress = ingress("stalled", with_tls(impatient(to)).0);
    let request = frame(HEADERS, WHOLE, 1, GET);
    let mut listener = Client::connect(&ingress, &request);
    let mut events = seen.recv_timeout(WAIT).unwrap();
    head(&mut BufReader::new(&events)).unwrap();
    events.write_all(b"HTTP/1.1 200 OK\r\n\r\ndata: 1\n\n").unwrap();
    assert_eq!(listener.next(DATA).unwrap().1, b"data: 1\n\n");
    let _idle = Client::connect(&ingress, &[]);
    let mut without_window = Client::connect(&ingress, &request);
    flood(seen.recv_timeout(WAIT).unwrap());
    while without_window.next(DATA).is_some() {}
    events.write_all(b"data: 2\n\n").unwrap();
    assert_eq!(listener.next(DATA).unwrap().1, b"data: 2\n\n");
    drop(listener);
    until_closed(&mut ingress, || ());
    ingress.end();
}

#[test]
fn grpc_streams_both_ways_with_trailers_and_may_pause() {
    let (to, seen) = replica("");
    let ingress = ingress("grpc", with_tls(impatient(to)).0);
    let echo = hyper::service::service_fn(|request: hyper::Request<Incoming>| async {
        let status = [(hyper::header::HeaderName::from_static("grpc-status"), 0.into())];
        let trailers = std::future::ready(Some(Ok(status.into_iter().collect())));
        hyper::Response::builder().body(request.into_body().with_trailers(trailers))
    });
    let server = async move {
        let stream = seen.recv_timeout(WAIT).unwrap();
        stream.set_nonblocking(true).unwrap();
        let io = TokioIo::new(tokio::net::TcpStream::from_std(stream).unwrap());
        hyper::server::conn::http2::Builder::new(TokioExecutor::new())
            .serve_connection(io, echo)
            .await
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    thread::spawn(move || runtime.block_on(server));
    let head = frame(HEADERS, END_HEADERS, 1, &with_header("content-type", "application/grpc"));
    let mut client = Client::connect(&ingress, &[head, frame(DATA, 0, 1, b"one")].concat());
    assert_eq!(client.next(DATA).unwrap().1, b"one");
    thread::sleep(Duration::from_millis(1500));
    client.0.write_all(&frame(DATA, END_STREAM, 1, b"two")).unwrap();
    assert_eq!(client.next(DATA).unwrap().1, b"two");
    assert_eq!(client.next(HEADERS).unwrap().0, WHOLE, "trailers");
    drop(client);
    ingress.end();
}
