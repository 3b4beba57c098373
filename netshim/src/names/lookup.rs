//! A query from inside a pod, for operators.

use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::BorrowedFd;
use std::time::Duration;

use abi::dns::{self, A, RecordData, UDP_MAX_BYTES};

use super::Directory;
use super::directory::Resolution;

/// Longer than the name server waits for resolvers.
const TIMEOUT: Duration = Duration::from_secs(7);

/// The response code and the addresses. The calling thread stays in `netns`.
///
/// # Errors
/// If the name is invalid or the DNS server does not answer.
pub fn query(
    netns: BorrowedFd<'_>,
    pod: Ipv4Addr,
    name: &str,
) -> io::Result<(&'static str, Vec<Ipv4Addr>)> {
    if !dns::is_name(name) {
        return Err(io::Error::other(format!("{name:?} is not a DNS name")));
    }
    crate::sys::enter_netns(netns)?;
    let ([a, b, c, _], socket) = (pod.octets(), UdpSocket::bind((pod, 0))?);
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.connect((Ipv4Addr::new(a, b, c, 1), 53))?;
    socket.send(&dns::build_query(1, name, A, Some(UDP_MAX_BYTES as u16)))?;
    let mut reply = [0; UDP_MAX_BYTES];
    let length = socket.recv(&mut reply)?;
    let status = match dns::rcode(&reply[..length]) {
        Some(0) => "NOERROR",
        Some(3) => "NXDOMAIN",
        _ => "SERVFAIL",
    };
    let records = dns::addresses(&reply[..length]).into_iter();
    Ok((
        status,
        records
            .filter_map(|(_, data)| if let RecordData::A(ip) = data { Some(ip) } else { None })
            .collect(),
    ))
}

/// Where the name server takes its answer from.
#[must_use]
pub fn source(directory: &Directory, pod: Ipv4Addr, name: &str) -> &'static str {
    match directory.sites.resolve(directory, pod, &Vec::from_iter(name.split('.')), A) {
        Resolution::Records(_) | Resolution::NxDomain => "the flock's own names",
        Resolution::Short => {
            "the node's search domains, since no app of the pod's namespace has this name"
        }
        Resolution::Forward => "the node's resolvers",
    }
}
