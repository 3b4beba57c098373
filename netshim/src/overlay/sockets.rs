//! Opens the overlay's UDP sockets. The agent does that, because their buffers need privileges.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;

use super::{Config, Gso};
use crate::session::LANES_PER_WORKER;
use crate::{Error, sys};

/// Socket buffers: some tens of large packets.
const BUFFER_BYTES: libc::c_int = 4 << 20;

/// For each worker, a socket at the overlay's port and, `with_lanes`, one for each further lane.
pub(super) fn open(config: &Config, with_lanes: bool) -> Result<Vec<OwnedFd>, Error> {
    let open_all = || {
        let (mut sockets, mut addr) = (Vec::new(), config.bind);
        for _ in 0..config.workers {
            let main = bind(addr, config.workers > 1)?;
            addr = main.local_addr()?;
            set_buffer(&main, (libc::SO_RCVBUFFORCE, libc::SO_RCVBUF));
            if config.gso == Gso::Auto {
                let _ = sys::set_option(&main, libc::SOL_UDP, libc::UDP_GRO, 1);
            }
            if config.workers > 1 {
                sys::steer_datagrams(&main, config.workers.into())?;
            }
            sockets.push(main.into());
            for _ in (1..LANES_PER_WORKER).filter(|_| with_lanes) {
                let lane = bind(SocketAddr::new(addr.ip(), 0), false)?;
                // Nobody reads from it.
                let _ = sys::set_option(&lane, libc::SOL_SOCKET, libc::SO_RCVBUF, 0);
                sockets.push(lane.into());
            }
        }
        Ok(sockets)
    };
    open_all().map_err(|errno| Error::Bind { addr: config.bind, errno })
}

fn bind(addr: SocketAddr, is_shared: bool) -> io::Result<UdpSocket> {
    let udp = sys::bind_udp(addr, is_shared)?;
    udp.set_nonblocking(true)?;
    set_buffer(&udp, (libc::SO_SNDBUFFORCE, libc::SO_SNDBUF));
    // Never fragment; and never believe an unauthenticated "packet too big".
    for (level, option) in
        [(libc::IPPROTO_IP, libc::IP_MTU_DISCOVER), (libc::IPPROTO_IPV6, libc::IPV6_MTU_DISCOVER)]
    {
        // An IPv4 socket refuses the second.
        let _ = sys::set_option(&udp, level, option, libc::IP_PMTUDISC_PROBE);
    }
    Ok(udp)
}

/// Without CAP_NET_ADMIN the system's limit applies. A smaller buffer only drops packets sooner.
fn set_buffer(socket: &impl std::os::fd::AsRawFd, (force, plain): (libc::c_int, libc::c_int)) {
    if sys::set_option(socket, libc::SOL_SOCKET, force, BUFFER_BYTES).is_err() {
        let _ = sys::set_option(socket, libc::SOL_SOCKET, plain, BUFFER_BYTES);
    }
}

/// What joins a gateway's links to its node's workers, in place of a TUN.
pub(super) fn pair() -> io::Result<[OwnedFd; 2]> {
    let ends = <[UnixDatagram; 2]>::from(UnixDatagram::pair()?);
    for end in &ends {
        end.set_nonblocking(true)?;
        set_buffer(end, (libc::SO_SNDBUFFORCE, libc::SO_SNDBUF));
    }
    Ok(ends.map(OwnedFd::from))
}

/// The address of the first of these sockets.
pub(super) fn address(sockets: &[OwnedFd]) -> Option<SocketAddr> {
    rustix::net::getsockname(sockets.first()?).ok()?.try_into().ok()
}

/// Whether these sockets are what [`open`] would make for a node.
pub(super) fn fit(sockets: &[OwnedFd], config: &Config) -> bool {
    sockets.len() == usize::from(config.workers * LANES_PER_WORKER)
        && address(sockets) == Some(config.bind)
}

/// The sockets that are not at the overlay's port.
pub(super) fn of_lanes(sockets: &[OwnedFd]) -> impl Iterator<Item = &OwnedFd> {
    sockets.chunks(LANES_PER_WORKER.into()).flat_map(|own| own.iter().skip(1))
}

/// Whether the kernel has UDP segmentation offload. The option is then set per call.
pub(super) fn has_gso(sockets: &[OwnedFd]) -> bool {
    let probe = |socket| sys::set_option(socket, libc::SOL_UDP, libc::UDP_SEGMENT, 0).is_ok();
    sockets.first().is_some_and(probe)
}
