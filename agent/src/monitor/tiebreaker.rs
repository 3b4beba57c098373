//! Pings the tiebreaker addresses when the scheduler asks.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use rustix::net::{AddressFamily, SocketFlags, SocketType, ipproto};
use setup::config::Tiebreaker;
use tasks::{Error, Next, Run, Schedule, Task, WakeUp};
use tokio::net::UdpSocket;
use tokio::task::JoinSet;

use crate::calls::Core;
use crate::node::Cluster;
use crate::node::command::TiebreakerReplied;
use crate::state::ServerState;

/// A later reply is of no use: the scheduler has probed again by then.
const TIMEOUT: Duration = Duration::from_millis(900);

pub(super) struct Prober {
    core: Core,
    /// Counts the scheduler's requests.
    requests: WakeUp,
}

impl Task for Prober {
    fn schedule(&self) -> Schedule {
        Schedule::every("tiebreaker", TIMEOUT).woken_by(&self.requests)
    }

    fn run(&mut self) -> Run<'_> {
        Box::pin(self.probe())
    }
}

impl Prober {
    pub(super) fn new(shared: &ServerState, cluster: &Cluster) -> Self {
        let requests = cluster.triggers.tiebreaker_probe.subscribe();
        Self { core: shared.core.clone(), requests }
    }

    async fn probe(&self) -> Result<Next, Error> {
        if *self.requests.borrow() == 0 {
            return Ok(Next::Off);
        }
        let mut pings = JoinSet::new();
        for tiebreaker in &self.core.read(|it: &Cluster| it.config.tiebreakers.clone()).await? {
            let addresses = match tiebreaker {
                Tiebreaker::Address(ip) => vec![*ip],
                Tiebreaker::Gateway => default_gateways(
                    &std::fs::read_to_string("/proc/net/route").unwrap_or_default(),
                ),
            };
            for ip in addresses {
                pings.spawn(tokio::time::timeout(TIMEOUT, ping(ip)));
            }
        }
        while let Some(result) = pings.join_next().await {
            if matches!(result, Ok(Ok(Ok(())))) {
                self.core.command(TiebreakerReplied {}).await?;
                break;
            }
        }
        Ok(Next::WakeUp)
    }
}

/// The gateways of the IPv4 default routes in `/proc/net/route`, which has them in host byte order.
fn default_gateways(table: &str) -> Vec<IpAddr> {
    let gateway = |line: &str| {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        let [_, "00000000", gateway, _, _, _, _, "00000000", ..] = fields[..] else { return None };
        let ip = Ipv4Addr::from(u32::from_str_radix(gateway, 16).ok()?.to_ne_bytes());
        (!ip.is_unspecified()).then_some(ip.into())
    };
    table.lines().filter_map(gateway).collect()
}

/// Sends one echo request and waits for its reply (RFC 792, RFC 4443).
async fn ping(ip: IpAddr) -> io::Result<()> {
    let (family, protocol, request, reply) = match ip {
        IpAddr::V4(_) => (AddressFamily::INET, ipproto::ICMP, 8, 0),
        IpAddr::V6(_) => (AddressFamily::INET6, ipproto::ICMPV6, 128, 129),
    };
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let socket = rustix::net::socket_with(family, SocketType::RAW, flags, Some(protocol))?;
    // A raw socket takes the same calls as a datagram socket.
    let socket = UdpSocket::from_std(socket.into())?;
    socket.connect((ip, 0)).await?;
    let [a, b, c, d, ..] = (setup::host::wall_ms() as u32).to_le_bytes();
    let word = |high, low| u32::from(u16::from_be_bytes([high, low]));
    let sum = word(request, 0) + word(a, b) + word(c, d);
    let folded = (sum & 0xffff) + (sum >> 16);
    // The kernel replaces the checksum of ICMPv6.
    let [high, low] = (!(((folded & 0xffff) + (folded >> 16)) as u16)).to_be_bytes();
    socket.send(&[request, 0, high, low, a, b, c, d]).await?;
    let mut packet = [0; 128];
    loop {
        let length = socket.recv(&mut packet).await?;
        // Only IPv4 delivers its header too.
        let start = if ip.is_ipv4() { usize::from(packet[0] & 0x0f) * 4 } else { 0 };
        if let Some([kind, _, _, _, echo @ ..]) = packet.get(start..length)
            && *kind == reply
            && echo.starts_with(&[a, b, c, d])
        {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_default_routes_with_a_gateway_count() {
        let gateway = u32::from_ne_bytes([192, 0, 2, 1]);
        let table = format!(
            "Iface Destination Gateway Flags RefCnt Use Metric Mask MTU Window IRTT\n\
             eth0 00000000 {gateway:08X} 0003 0 0 100 00000000 0 0 0\n\
             eth0 0000000A {gateway:08X} 0003 0 0 100 000000FF 0 0 0\n\
             wg0 00000000 00000000 0001 0 0 200 00000000 0 0 0\n"
        );
        assert_eq!(default_gateways(&table), [IpAddr::from([192, 0, 2, 1])]);
    }
}
