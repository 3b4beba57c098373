//! Records test packets on both sides of the host's firewall.
//!
//! A packet socket sees what a link receives before the firewall, and what it sends after it
//! (packet(7)). A raw socket sees what the firewall has let in (raw(7)).

use std::fs::File;
use std::io::Read as _;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use compact::BTreeSet;
use libc::sock_filter;

use crate::{Error, sys};

const TCP: u8 = 6;
const UDP: u8 = 17;
/// Enough for an IP header and the ports.
const SNAP_BYTES: usize = 64;
const BUFFER_BYTES: libc::c_int = 16 << 20;
const READ_INTERVAL: Duration = Duration::from_millis(100);
/// Every new TCP connection of the host is recorded. Further ones count as not seen.
const PACKETS_MAX: usize = 1 << 20;

/// Where a packet was seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Point {
    /// It came in on a link.
    Arrived,
    /// The firewall let it through to the host's programs.
    Delivered,
    /// The firewall let it out on a link.
    Left,
}

/// The first packet of a TCP connection, or a test datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Packet {
    pub point: Point,
    pub source_port: u16,
    pub port: u16,
}

/// A running capture in the network namespace of the thread that started it.
pub struct Capture {
    stop: Sender<()>,
    reader: JoinHandle<BTreeSet<Packet>>,
}

struct Tap {
    socket: File,
    point: Point,
    /// Raw IPv6 sockets leave it out.
    has_ip_header: bool,
}

impl Capture {
    /// # Errors
    /// [`Error::Thread`] without root, or without packet sockets in the kernel.
    pub fn start() -> Result<Self, Error> {
        let failed = |errno| Error::Thread { op: "capture packets", errno };
        let all = (libc::ETH_P_ALL as u16).to_be().into();
        let links = [Point::Arrived, Point::Left].map(|point| (point, libc::AF_PACKET, all));
        let programs = [libc::AF_INET, libc::AF_INET6]
            .map(|family| [TCP, UDP].map(|protocol| (Point::Delivered, family, protocol.into())));
        let mut taps = Vec::new();
        for &(point, family, protocol) in links.iter().chain(programs.as_flattened()) {
            let has_ip_header = family != libc::AF_INET6;
            let socket = match sys::capture_socket(family, protocol, &filter(point)) {
                Err(errno)
                    if !has_ip_header && errno.raw_os_error() == Some(libc::EAFNOSUPPORT) =>
                {
                    continue;
                }
                result => result.map_err(failed)?,
            };
            sys::set_option(&socket, libc::SOL_SOCKET, libc::SO_RCVBUFFORCE, BUFFER_BYTES)
                .map_err(failed)?;
            taps.push(Tap { socket: socket.into(), point, has_ip_header });
        }
        let (stop, stopped) = channel();
        let read = move || {
            let mut seen = BTreeSet::new();
            loop {
                let is_last = stopped.recv_timeout(READ_INTERVAL) != Err(RecvTimeoutError::Timeout);
                taps.iter_mut().for_each(|tap| tap.drain(&mut seen));
                if is_last {
                    return seen;
                }
            }
        };
        Ok(Self { stop, reader: std::thread::Builder::new().spawn(read).map_err(failed)? })
    }

    /// All that was seen.
    #[must_use]
    pub fn finish(self) -> BTreeSet<Packet> {
        drop(self.stop);
        self.reader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

impl Tap {
    fn drain(&mut self, seen: &mut BTreeSet<Packet>) {
        let mut packet = [0; SNAP_BYTES];
        while seen.len() < PACKETS_MAX && self.socket.read(&mut packet).is_ok() {
            let at = match packet[0] >> 4 {
                _ if !self.has_ip_header => 0,
                4 => 20,
                _ => 40,
            };
            let port = |at: usize| u16::from_be_bytes([packet[at], packet[at + 1]]);
            seen.insert(Packet { point: self.point, source_port: port(at), port: port(at + 2) });
        }
    }
}

/// A classic BPF program that passes SYNs and test datagrams, so that a busy host's other traffic
/// stays in the kernel. Jumps count from the next instruction.
fn filter(point: Point) -> [sock_filter; 20] {
    use libc::{
        BPF_ABS, BPF_ALU, BPF_AND, BPF_B, BPF_IND, BPF_JEQ, BPF_JMP, BPF_LD, BPF_LDX, BPF_RET,
    };
    let op = |code: u32, k| sock_filter { code: code as u16, jt: 0, jf: 0, k };
    let equals = |k, jt, jf| sock_filter { jt, jf, ..op(BPF_JMP | BPF_JEQ, k) };
    let ip = |offset: i32| (libc::SKF_NET_OFF + offset).cast_unsigned();
    let byte = |offset| op(BPF_LD | BPF_B | BPF_ABS, ip(offset));
    let (if_outgoing, otherwise) = if point == Point::Left { (0, 17) } else { (17, 0) };
    [
        op(BPF_LD | BPF_ABS, (libc::SKF_AD_OFF + libc::SKF_AD_PKTTYPE).cast_unsigned()),
        equals(libc::PACKET_OUTGOING.into(), if_outgoing, otherwise),
        byte(0),
        // IPv4 without options. X gets the header's length, and A the protocol.
        equals(0x45, 0, 3),
        op(BPF_LDX, 20),
        byte(9),
        op(BPF_JMP, 4),
        // The same for IPv6.
        op(BPF_ALU | BPF_AND, 0xf0),
        equals(0x60, 0, 10),
        op(BPF_LDX, 40),
        byte(6),
        // TCP with SYN and without ACK.
        equals(TCP.into(), 0, 3),
        op(BPF_LD | BPF_B | BPF_IND, ip(13)),
        op(BPF_ALU | BPF_AND, 0x12),
        equals(0x02, 3, 4),
        equals(UDP.into(), 0, 3),
        op(BPF_LD | BPF_IND, ip(8)),
        equals(u32::from_be_bytes(super::PAYLOAD), 0, 1),
        op(BPF_RET, SNAP_BYTES as u32),
        op(BPF_RET, 0),
    ]
}
