//! A client or an app fills a limit, and the others are still served.

use std::os::fd::AsFd as _;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use ::limits::{Holder, Limit, Reading};
use ingress::counters::{Counters, FILE_BYTES};
use rustix::net;

use super::*;

const SIZES: Sizes = Sizes { connections: 40, client_connections: 16, streams: 20 };
/// The address of the app `slow.test`. Limits tell apps apart by their addresses.
const SLOW: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

/// The client that is a trusted proxy.
const BALANCER: u8 = 250;

/// An ingress with small limits, whose clients name themselves in a PROXY header.
struct Rig {
    ingress: Ingress,
    counters: Counters,
    _quick: Receiver<TcpStream>,
}

impl Rig {
    /// It serves `slow`, and `a.test`, which answers at once.
    fn new(name: &str, slow: Route) -> Self {
        let (to, _quick) = replica("X-App: web\r\n");
        let proxies = vec![(Ipv4Addr::LOCALHOST.into(), 32)];
        let trusted_proxies = vec![(Ipv4Addr::new(192, 0, 2, BALANCER).into(), 32)];
        let routes = vec![route("a.test", to, false), slow];
        let setup = Setup { routes, proxies, trusted_proxies, ..Setup::default() };
        let mut ingress = sized_ingress(name, setup, 2, SIZES);
        let path = ingress.path.with_extension("counters");
        let mut options = std::fs::File::options();
        let file = options.read(true).write(true).create_new(true).open(&path).unwrap();
        std::fs::remove_file(path).unwrap();
        file.set_len(FILE_BYTES as u64).unwrap();
        ingress.control.count(file.as_fd()).unwrap();
        Self { ingress, counters: Counters::map(&file).unwrap(), _quick }
    }

    /// With an app that never answers. Also returns its address and its connections.
    fn with_slow_app(name: &str) -> (Self, SocketAddrV4, Receiver<TcpStream>) {
        let (to, seen) = replica_on(TcpListener::bind((SLOW, 0)).unwrap(), "");
        (Self::new(name, route("slow.test", to, false)), to, seen)
    }

    fn connect(&self, client: u8, bytes: &[u8]) -> TcpStream {
        let mut stream = TcpStream::connect(self.ingress.http).unwrap();
        stream.set_read_timeout(Some(WAIT)).unwrap();
        let header = format!("PROXY TCP4 192.0.2.{client} 192.0.2.1 5000 80\r\n");
        // The ingress may have closed it already.
        let _ = stream.write_all(&[header.as_bytes(), bytes].concat());
        stream
    }

    fn until(&self, limit: Limit, holds: impl Fn(&Reading) -> bool) -> Reading {
        let start = Instant::now();
        loop {
            match self.counters.limits().find(|it| it.limit == limit) {
                Some(reading) if holds(&reading) => return reading,
                reading => assert!(start.elapsed() < 2 * WAIT, "{reading:?}"),
            }
            thread::sleep(Duration::from_millis(20));
        }
    }

    /// Waits until a limit is free again, and a client that had filled it is served.
    fn recover(self, limit: Limit) {
        self.until(limit, |it| it.used == 0);
        assert_served(&self.connect(1, b""));
        self.ingress.end();
    }
}

fn get(host: &str) -> Vec<u8> {
    format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n").into()
}

fn assert_served(mut stream: &TcpStream) {
    stream.write_all(&get("a.test")).unwrap();
    let mut reader = BufReader::new(stream);
    assert!(head(&mut reader).unwrap().starts_with("HTTP/1.1 200 OK"));
    assert!(head(&mut reader).unwrap().starts_with("GET / "), "the echo");
}

fn is_closed(mut stream: &TcpStream) -> bool {
    let result = stream.read_to_end(&mut Vec::new());
    result.err().is_none_or(|error| error.kind() == std::io::ErrorKind::ConnectionReset)
}

#[test]
fn silent_clients_that_take_all_connections_lose_only_their_own() {
    let (rig, ..) = Rig::with_slow_app("silent");
    let neighbour = rig.connect(99, b"");
    assert_served(&neighbour);
    let flood = Vec::from_iter((0..60).map(|n| rig.connect(1 + n % 4, b"")));
    let reading = rig.until(Limit::IngressConnections, |it| it.refused == 21);
    assert_eq!((reading.used, reading.max), (40, 40));
    assert!(matches!(reading.holder, Some(Holder::Address(_))), "{reading:?}");
    assert_served(&neighbour);
    assert_served(&rig.connect(98, b""));
    drop((flood, neighbour));
    rig.recover(Limit::IngressConnections);
}

#[test]
fn a_slow_app_with_many_clients_takes_no_connection_from_another() {
    let (rig, port, seen) = Rig::with_slow_app("crowd");
    let office = [(); 10].map(|()| rig.connect(99, b""));
    office.iter().for_each(assert_served);
    let mut websocket = rig.connect(
        1,
        b"GET / HTTP/1.1\r\nHost: slow.test\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n",
    );
    let mut tunnel = seen.recv_timeout(WAIT).unwrap();
    head(&mut BufReader::new(&tunnel)).unwrap();
    tunnel
        .write_all(b"HTTP/1.1 101 OK\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
        .unwrap();
    assert!(head(&mut BufReader::new(&mut websocket)).unwrap().starts_with("HTTP/1.1 101"));
    let ask = |client| (rig.connect(client, &get("slow.test")), seen.recv_timeout(WAIT).unwrap());
    let crowd = Vec::from_iter((2..=50).map(ask));
    let reading = rig.until(Limit::IngressConnections, |it| it.refused == 20);
    assert_eq!(reading.holder, Some(Holder::Port { port, client: None }));
    let (oldest, its_upstream) = &crowd[0];
    its_upstream.set_read_timeout(Some(WAIT)).unwrap();
    assert!(is_closed(&websocket) && is_closed(oldest) && is_closed(its_upstream));
    office.iter().for_each(assert_served);
    assert_served(&rig.connect(98, b""));
    drop((crowd, office));
    rig.recover(Limit::IngressConnections);
}

#[test]
fn a_client_at_its_own_limit_is_refused_and_named() {
    let (rig, ..) = Rig::with_slow_app("client");
    let own = [(); SIZES.client_connections].map(|()| rig.connect(1, b""));
    own.iter().for_each(assert_served);
    assert!(is_closed(&rig.connect(1, b"")));
    assert_served(&rig.connect(2, b""));
    let reading = rig.until(Limit::IngressClientConnections, |it| it.refused == 1);
    assert_eq!((reading.used, reading.holder), (16, Some(Holder::Address([192, 0, 2, 1].into()))));
    drop(own);
    rig.recover(Limit::IngressClientConnections);
}

/// The start of an HTTP/2 connection with so many requests.
fn requests(count: u8) -> Vec<u8> {
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec();
    for n in 0..count {
        // A HEADERS frame of 14 bytes that ends its stream, with `GET http://slow.test/`.
        bytes.extend([0, 0, 14, 1, 5, 0, 0, 0, 2 * n + 1]);
        bytes.extend(b"\x82\x86\x84\x01\x09slow.test");
    }
    bytes
}

#[test]
fn a_load_balancer_loses_requests_of_the_full_app_but_not_its_connection() {
    let (rig, _, _seen) = Rig::with_slow_app("balancer");
    let balancer = rig.connect(BALANCER, &requests(100));
    rig.until(Limit::IngressStreams, |it| it.refused == 80 && it.used == 20);
    std::thread::sleep(Duration::from_millis(200));
    rig.until(Limit::IngressStreams, |it| it.used == 20);
    drop(balancer);
    rig.recover(Limit::IngressStreams);
}

#[test]
fn a_client_with_many_http2_requests_loses_its_connection() {
    let (rig, port, seen) = Rig::with_slow_app("streams");
    let neighbour = rig.connect(2, &requests(4));
    let its_upstreams = [(); 4].map(|()| seen.recv_timeout(WAIT).unwrap());
    assert!(is_closed(&rig.connect(1, &requests(100))));
    let reading = rig.until(Limit::IngressStreams, |it| it.refused > 0 && it.used == 3);
    assert_eq!(reading.holder, Some(Holder::Port { port, client: Some([192, 0, 2, 1].into()) }));
    drop((neighbour, its_upstreams));
    rig.recover(Limit::IngressStreams);
}

#[test]
fn of_the_requests_that_wait_for_an_app_to_start_one_keeps_trying() {
    const REQUESTS: u64 = 30;
    // Until the socket listens, connections are refused.
    let socket = net::socket(net::AddressFamily::INET, net::SocketType::STREAM, None).unwrap();
    net::bind(&socket, &SocketAddrV4::new(SLOW, 0)).unwrap();
    let to = net::getsockname(&socket).unwrap().try_into().unwrap();
    let slow = Route { scales_to_zero: true, slot: Some(0), ..route("slow.test", to, false) };
    let (rig, start) = (Rig::new("cold", slow), Instant::now());
    let crowd = Vec::from_iter((1..=REQUESTS as u8).map(|n| rig.connect(n, &get("slow.test"))));
    let attempts = || rig.counters.slot(0).unwrap().waits.load(Relaxed);
    while attempts() < REQUESTS + 6 {
        assert!(start.elapsed() < 2 * WAIT);
        thread::sleep(Duration::from_millis(20));
    }
    // An attempt pauses for 250 ms, and each of the two threads has one request that tries.
    let attempts = attempts();
    assert!(attempts <= REQUESTS + 2 * (start.elapsed().as_millis() as u64 / 250), "{attempts}");
    net::listen(&socket, 128).unwrap();
    let _seen = replica_on(socket.into(), "X-App: slow\r\n");
    for stream in crowd {
        assert!(head(&mut BufReader::new(stream)).unwrap().starts_with("HTTP/1.1 200 OK"));
    }
    rig.ingress.end();
}
