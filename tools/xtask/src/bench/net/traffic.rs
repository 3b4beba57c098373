//! Servers, clients and floods, as threads in the network namespaces of a [`Route`]. Each load ends
//! by itself.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use nix::sys::socket::{
    AddressFamily, Backlog, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrIn, listen, sendto,
    socket,
};
use testkit::link::in_netns;

use super::lab::{FORGED, Route};

/// A server has two ports. The first echoes UDP, and serves TCP by a connection's first byte. The
/// second takes UDP and never reads it.
pub(super) const PORTS: u16 = 2;
const UPLOAD: u8 = b'u';
const DOWNLOAD: u8 = b'd';
const ECHO: u8 = b'e';
/// One request, after which the server closes the connection.
const ONCE: u8 = b'o';
const BLOCK_BYTES: usize = 128 << 10;
const PING_EVERY: Duration = Duration::from_millis(2);
/// A later answer counts as lost.
const PATIENCE: Duration = Duration::from_millis(500);
/// It allows one retransmission of a SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Its threads end soon after it is dropped.
pub(super) struct Server(
    Arc<AtomicBool>,
    #[expect(dead_code, reason = "it keeps its port")] UdpSocket,
);

impl Server {
    pub(super) fn start(pid: &str, port: u16) -> Result<Self> {
        let any = Ipv4Addr::UNSPECIFIED;
        let (tcp, udp, sink) = in_netns(pid, || {
            let udp = |port| UdpSocket::bind((any, port));
            io::Result::Ok((TcpListener::bind((any, port))?, udp(port)?, udp(port + 1)?))
        })??;
        listen(&tcp, Backlog::MAXCONN)?;
        // It makes `accept` time out too.
        nix::sys::socket::setsockopt(
            &tcp,
            nix::sys::socket::sockopt::ReceiveTimeout,
            &nix::sys::time::TimeVal::new(5, 0),
        )?;
        udp.set_read_timeout(Some(Duration::from_secs(5)))?;
        let is_over = Arc::new(AtomicBool::new(false));
        let (tcp_is_over, udp_is_over) = (is_over.clone(), is_over.clone());
        thread::spawn(move || {
            while !tcp_is_over.load(Relaxed) {
                let _ = tcp.accept().and_then(|(stream, _)| serve(stream));
            }
        });
        thread::spawn(move || {
            let mut bytes = [0; 64];
            while !udp_is_over.load(Relaxed) {
                let _ =
                    udp.recv_from(&mut bytes).and_then(|(len, to)| udp.send_to(&bytes[..len], to));
            }
        });
        Ok(Self(is_over, sink))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

fn serve(mut stream: TcpStream) -> io::Result<()> {
    let mut kind = [0];
    stream.read_exact(&mut kind)?;
    if kind == [ONCE] {
        return stream.write_all(&kind);
    }
    thread::spawn(move || {
        let mut block = vec![0; BLOCK_BYTES];
        loop {
            let len = if kind == [DOWNLOAD] { block.len() } else { stream.read(&mut block)? };
            if len == 0 {
                return io::Result::Ok(());
            }
            if kind != [UPLOAD] {
                stream.write_all(&block[..len])?;
            }
        }
    });
    Ok(())
}

/// Runs `count` clients side by side, and returns the sum of what they count.
fn clients(route: &Route, count: usize, work: impl Fn() -> io::Result<u64> + Sync) -> Result<u64> {
    in_netns(&route.client, || {
        thread::scope(|scope| {
            let all = Vec::from_iter((0..count).map(|_| scope.spawn(&work)));
            all.into_iter()
                .map(|it| Ok(it.join().map_err(|_| anyhow!("a client panicked"))??))
                .sum()
        })
    })?
}

fn connect(route: &Route, kind: u8) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect_timeout(&route.to.into(), CONNECT_TIMEOUT)?;
    stream.set_nodelay(true)?;
    let timeout = if kind == ONCE { CONNECT_TIMEOUT } else { Duration::from_secs(20) };
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    stream.write_all(&[kind])?;
    Ok(stream)
}

/// Repeats `step` for some time, and returns the sum of what it counts.
fn repeat(time: Duration, mut step: impl FnMut() -> io::Result<u64>) -> io::Result<u64> {
    let (until, mut sum) = (Instant::now() + time, 0);
    while Instant::now() < until {
        sum += step()?;
    }
    Ok(sum)
}

/// Sends on `count` connections, and returns the bytes once they have arrived.
pub(super) fn upload(route: &Route, count: usize, time: Duration) -> Result<u64> {
    // All connect first, because a handshake is slow among a thousand streams.
    let connect_all = || (0..count).map(|_| connect(route, UPLOAD)).collect::<io::Result<Vec<_>>>();
    let (streams, block) =
        (Mutex::new(in_netns(&route.client, connect_all)??), vec![0; BLOCK_BYTES]);
    clients(route, count, || {
        let stream = streams.lock().ok().and_then(|mut all| all.pop());
        let mut stream = stream.ok_or(io::ErrorKind::NotFound)?;
        let bytes = repeat(time, || Ok(stream.write(&block)? as u64))?;
        stream.shutdown(std::net::Shutdown::Write)?;
        stream.read(&mut [0]).map(|_| bytes)
    })
}

pub(super) fn download(route: &Route, time: Duration) -> Result<u64> {
    clients(route, 1, || {
        let (mut stream, mut block) = (connect(route, DOWNLOAD)?, vec![0; BLOCK_BYTES]);
        repeat(time, || Ok(stream.read(&mut block)? as u64))
    })
}

/// Makes requests of 64 bytes on 16 connections, and returns their number.
pub(super) fn requests(route: &Route, time: Duration) -> Result<u64> {
    clients(route, 1, || {
        let streams = (0..16).map(|_| connect(route, ECHO)).collect::<io::Result<Vec<_>>>()?;
        repeat(time, || {
            streams.iter().try_for_each(|mut stream| stream.write_all(&[0; 64]))?;
            streams.iter().try_for_each(|mut stream| stream.read_exact(&mut [0; 64]))?;
            Ok(streams.len() as u64)
        })
    })
}

/// Makes one request on a new connection. The server closes first.
fn request_once(route: &Route) -> io::Result<()> {
    let mut answer = Vec::new();
    connect(route, ONCE)?.read_to_end(&mut answer)?;
    if answer == [ONCE] { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

/// Makes `count` requests, each on a new connection.
pub(super) fn connections(route: &Route, count: u64) -> Result<u64> {
    clients(route, 4, || (0..count / 4).map(|_| request_once(route).map(|()| 1)).sum())
}

/// Starts a request on a new connection every 10 ms while `goes_on`, which is told their number so
/// far. Returns that, and how many have failed.
pub(super) fn try_connections(
    route: &Route,
    goes_on: impl Fn(usize) -> bool + Send,
) -> Result<(usize, usize)> {
    in_netns(&route.client, move || {
        thread::scope(|scope| {
            let mut tries = Vec::new();
            while goes_on(tries.len()) {
                tries.push(scope.spawn(|| request_once(route).is_ok()));
                thread::sleep(Duration::from_millis(10));
            }
            (
                tries.len(),
                tries.into_iter().filter_map(|it| it.join().ok()).filter(|ok| !ok).count(),
            )
        })
    })
}

/// Sends datagrams of 64 bytes as fast as one thread can, and returns their number.
pub(super) fn udp_flood(route: &Route, time: Duration) -> Result<u64> {
    clients(route, 1, || {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        socket.connect((*route.to.ip(), route.to.port() + 1))?;
        repeat(time, || Ok((0..64).filter(|_| socket.send(&[0; 64]).is_ok()).count() as u64))
    })
}

/// Sends SYNs as fast as one thread can, up to `count` of them, and returns their number. From
/// outside each has another source address. A pod, which cannot forge that, scans ports instead.
pub(super) fn syn_flood(route: &Route, count: u32, time: Duration) -> Result<u64> {
    clients(route, 1, || {
        let raw =
            socket(AddressFamily::Inet, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::Raw)?;
        let own = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        own.connect(route.to)?;
        let std::net::IpAddr::V4(own) = own.local_addr()?.ip() else { return Ok(0) };
        let (until, target) = (Instant::now() + time, SockaddrIn::from(route.to));
        let numbers = (0..count).take_while(|n| n % 256 != 0 || Instant::now() < until);
        let is_sent = |n: &u32| {
            let (low, high) = (n % 60_000, (n / 60_000) as u16);
            let forged = Ipv4Addr::from_bits(FORGED.to_bits() + low);
            let bytes = match route.is_outside {
                true => syn(SocketAddrV4::new(forged, 2_000 + high), route.to),
                false => {
                    let to = SocketAddrV4::new(*route.to.ip(), 9_000 + high);
                    syn(SocketAddrV4::new(own, 2_000 + low as u16), to)
                }
            };
            sendto(raw.as_raw_fd(), &bytes, &target, MsgFlags::empty()).is_ok()
        };
        Ok(numbers.filter(is_sent).count() as u64)
    })
}

/// The kernel fills in the IP header's checksum (raw(7)).
fn syn(from: SocketAddrV4, to: SocketAddrV4) -> [u8; 40] {
    let ([a, b, c, d], [e, f, g, h]) = (from.ip().octets(), to.ip().octets());
    let ([i, j], [k, l]) = (from.port().to_be_bytes(), to.port().to_be_bytes());
    let high =
        u32::from(a) + u32::from(c) + u32::from(e) + u32::from(g) + u32::from(i) + u32::from(k);
    let low =
        u32::from(b) + u32::from(d) + u32::from(f) + u32::from(h) + u32::from(j) + u32::from(l);
    // With the protocol, the length, the flags and the window.
    let sum = (high << 8) + low + 6 + 20 + 0x5002 + 0x1000;
    let sum = (sum & 0xffff) + (sum >> 16);
    let [m, n] = (!((sum + (sum >> 16)) as u16)).to_be_bytes();
    [
        0x45, 0, 0, 40, 0, 0, 0x40, 0, 64, 6, 0, 0, a, b, c, d, e, f, g, h, i, j, k, l, 0, 0, 0, 0,
        0, 0, 0, 0, 0x50, 2, 0x10, 0, m, n, 0, 0,
    ]
}

/// Sends a datagram every 2 ms, whether the last has been answered or not. Returns their number,
/// and the round trips in milliseconds.
pub(super) fn ping(route: &Route, time: Duration) -> Result<(usize, Vec<f64>)> {
    let socket = in_netns(&route.client, || UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)))??;
    socket.connect(route.to)?;
    socket.set_read_timeout(Some(PATIENCE))?;
    let (start, count) = (Instant::now(), time.div_duration_f64(PING_EVERY) as usize);
    let receive = || {
        let mut stamp = [0; 8];
        socket.recv(&mut stamp).ok()?;
        Some((start.elapsed().as_secs_f64() - f64::from_ne_bytes(stamp)) * 1e3)
    };
    thread::scope(|scope| {
        let answers = scope.spawn(|| Vec::from_iter((0..count).map_while(|_| receive())));
        for _ in 0..count {
            socket.send(&start.elapsed().as_secs_f64().to_ne_bytes())?;
            thread::sleep(PING_EVERY);
        }
        let mut times = answers.join().ok().context("the client panicked")?;
        times.retain(|ms| *ms < PATIENCE.as_secs_f64() * 1e3);
        Ok((count, times))
    })
}
