//! Socket calls that std and mio lack: UDP options and multicast membership.
#![allow(unsafe_code)]

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

use mio::net::UdpSocket;

/// Requests a receive buffer size. The kernel silently caps it at `net.core.rmem_max`.
pub(crate) fn set_receive_buffer(socket: &impl AsRawFd, size_bytes: i32) {
    // Best effort: a smaller buffer works too.
    let _ = set_option(socket, libc::SOL_SOCKET, libc::SO_RCVBUF, size_bytes);
}

/// Sets or clears "don't fragment". `IP_PMTUDISC_PROBE` ignores the kernel's path MTU cache, which
/// forged ICMP messages could poison (ip(7)).
pub(crate) fn set_dont_fragment(socket: &impl AsRawFd, local: SocketAddr, dont_fragment: bool) {
    let mode = if dont_fragment { libc::IP_PMTUDISC_PROBE } else { libc::IP_PMTUDISC_DONT };
    // On failure the kernel keeps its default, ICMP-based discovery. The modes of IPv6 have the
    // same values.
    if local.is_ipv4() || local.ip().is_unspecified() {
        let _ = set_option(socket, libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, mode);
    }
    if local.is_ipv6() {
        let _ = set_option(socket, libc::IPPROTO_IPV6, libc::IPV6_MTU_DISCOVER, mode);
    }
}

/// Has a wildcard socket send IPv4 multicast on the link of this address.
pub(crate) fn set_multicast_source(socket: &impl AsRawFd, local: IpAddr) {
    if let IpAddr::V4(ip) = local {
        // The option takes an `in_addr`. On failure the routing table chooses the link.
        let address = i32::from_ne_bytes(ip.octets());
        let _ = set_option(socket, libc::IPPROTO_IP, libc::IP_MULTICAST_IF, address);
    }
}

/// Binds a socket. One for `[::]` also sends and receives IPv4, whatever `net.ipv6.bindv6only`
/// says.
pub(crate) fn bind_udp(addr: SocketAddr) -> io::Result<UdpSocket> {
    let fd = udp_socket(addr)?;
    if addr.is_ipv6() {
        set_option(&fd, libc::IPPROTO_IPV6, libc::IPV6_V6ONLY, 0)?;
    }
    bind(&fd, addr)?;
    Ok(UdpSocket::from_std(fd.into()))
}

fn udp_socket(like: SocketAddr) -> io::Result<OwnedFd> {
    let family = if like.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 };
    let kind = libc::SOCK_DGRAM | libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;
    // SAFETY: no memory is passed.
    let fd = unsafe { libc::socket(family, kind, 0) };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor was just opened and nobody else has it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Scopes a multicast group to the link of a local address. IPv6 needs the interface index; IPv4
/// routes by the bound source address (ip(7), `ip_route_output_key`).
pub(crate) fn on_link(group: SocketAddr, local: IpAddr) -> SocketAddr {
    match (group, local) {
        (SocketAddr::V6(mut v6), IpAddr::V6(local)) if v6.scope_id() == 0 => {
            let table =
                std::fs::read_to_string("/proc/thread-self/net/if_inet6").unwrap_or_default();
            v6.set_scope_id(interface_of(&table, local).unwrap_or(0));
            SocketAddr::V6(v6)
        }
        _ => group,
    }
}

/// The index of the interface with an address, from `/proc/net/if_inet6`: address, index, prefix,
/// scope, flags, name.
fn interface_of(table: &str, local: Ipv6Addr) -> Option<u32> {
    let wanted =
        local.octets().iter().fold(String::new(), |text, byte| text + &format!("{byte:02x}"));
    let line = table.lines().find(|line| line.starts_with(&wanted))?;
    u32::from_str_radix(line.split_ascii_whitespace().nth(1)?, 16).ok()
}

/// Opens a socket that receives only this group's traffic on the link of `local`. Several processes
/// may do so. An error names the call that failed.
pub(crate) fn join_group(
    group: SocketAddr,
    local: IpAddr,
) -> Result<UdpSocket, (&'static str, io::Error)> {
    let fd = udp_socket(group).map_err(|e| ("socket", e))?;
    set_option(&fd, libc::SOL_SOCKET, libc::SO_REUSEADDR, 1).map_err(|e| ("setsockopt", e))?;
    bind(&fd, group).map_err(|e| ("bind", e))?;
    let socket = std::net::UdpSocket::from(fd);
    let joined = match (group.ip(), local, group) {
        (IpAddr::V4(group), IpAddr::V4(local), _) => socket.join_multicast_v4(&group, &local),
        (IpAddr::V6(ip), IpAddr::V6(_), SocketAddr::V6(v6)) => {
            socket.join_multicast_v6(&ip, v6.scope_id())
        }
        _ => Err(io::Error::from_raw_os_error(libc::EAFNOSUPPORT)),
    };
    joined.map_err(|e| ("join multicast group", e))?;
    Ok(UdpSocket::from_std(socket))
}

fn bind(fd: &OwnedFd, addr: SocketAddr) -> io::Result<()> {
    let done = match addr {
        SocketAddr::V4(v4) => {
            let name = libc::sockaddr_in {
                sin_family: libc::AF_INET as libc::sa_family_t,
                sin_port: v4.port().to_be(),
                sin_addr: libc::in_addr { s_addr: u32::from_ne_bytes(v4.ip().octets()) },
                sin_zero: [0; 8],
            };
            let len = size_of::<libc::sockaddr_in>() as libc::socklen_t;
            // SAFETY: `name` is a whole sockaddr_in, `len` its size, and it outlives the call.
            unsafe { libc::bind(fd.as_raw_fd(), std::ptr::from_ref(&name).cast(), len) }
        }
        SocketAddr::V6(v6) => {
            let name = libc::sockaddr_in6 {
                sin6_family: libc::AF_INET6 as libc::sa_family_t,
                sin6_port: v6.port().to_be(),
                sin6_flowinfo: 0,
                sin6_addr: libc::in6_addr { s6_addr: v6.ip().octets() },
                sin6_scope_id: v6.scope_id(),
            };
            let len = size_of::<libc::sockaddr_in6>() as libc::socklen_t;
            // SAFETY: `name` is a whole sockaddr_in6, `len` its size, and it outlives the call.
            unsafe { libc::bind(fd.as_raw_fd(), std::ptr::from_ref(&name).cast(), len) }
        }
    };
    if done == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

fn set_option(socket: &impl AsRawFd, level: i32, name: i32, value: i32) -> io::Result<()> {
    let len = size_of::<i32>() as libc::socklen_t;
    let value = std::ptr::from_ref(&value).cast::<libc::c_void>();
    // SAFETY: `value` points to an i32 that outlives the call and `len` is its size; the fd is open
    // while borrowed.
    let done = unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, value, len) };
    if done == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interface_is_found_by_its_address() {
        let table = "00000000000000000000000000000001 01 80 10 80       lo\n\
                     fe800000000000000242acfffe110002 1f 40 20 80     eth0\n";
        assert_eq!(interface_of(table, "fe80::242:acff:fe11:2".parse().unwrap()), Some(31));
        assert_eq!(interface_of(table, "fe80::1".parse().unwrap()), None);
        assert_eq!(interface_of("", Ipv6Addr::LOCALHOST), None);
    }
}
