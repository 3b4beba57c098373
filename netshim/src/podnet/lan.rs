//! A pod's second interface: a macvlan or ipvlan link on a network of its node.
//!
//! The subnet, broadcasts and multicasts go through it, and everything else through the overlay.
//! Replies leave by the interface whose address the client has used.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::time::{Duration, Instant};

use abi::rtnetlink::LinkSettings;

use super::{POD_INTERFACE, index_of, inside, open_netlink};
use crate::Error;

const INTERFACE: &str = "lan0";
/// The routing tables for packets from each of the pod's addresses.
const OVERLAY_TABLE: u8 = 100;
const LAN_TABLE: u8 = 101;
/// The kernel frees the previous pod's link, which has the same addresses, some time after its end.
const HANDOVER_MAX: Duration = Duration::from_secs(2);
const RETRY: Duration = Duration::from_millis(50);

#[derive(Debug, Clone)]
pub struct LanConfig {
    /// The node's interface.
    pub parent: String,
    /// With the length of its subnet.
    pub address: (Ipv4Addr, u8),
    pub gateway: Option<Ipv4Addr>,
    /// `None` makes an ipvlan link.
    pub mac: Option<[u8; 6]>,
}

fn failed(op: &'static str) -> impl Fn(io::Error) -> Error {
    move |errno| Error::Netlink { op, object: INTERFACE.into(), errno }
}

fn once_free(mut request: impl FnMut() -> io::Result<()>) -> io::Result<()> {
    let began = Instant::now();
    loop {
        match request() {
            Err(error)
                if error.kind() == io::ErrorKind::AddrInUse && began.elapsed() < HANDOVER_MAX => {}
            result => return result,
        }
        std::thread::sleep(RETRY);
    }
}

/// Adds the link to the namespace of a pod with the overlay address `pod`. It ends with that
/// namespace.
///
/// # Errors
/// [`Error::Netlink`] if the parent or the kernel's driver is missing, or an address is in use.
pub fn add_lan(netns: &OwnedFd, pod: Ipv4Addr, config: &LanConfig) -> Result<(), Error> {
    let LanConfig { address: (ip, len), gateway, mac, .. } = *config;
    let parent = index_of(&config.parent)?;
    let op = if mac.is_some() { "create the macvlan link" } else { "create the ipvlan link" };
    open_netlink()?.child_link_add(parent, (INTERFACE, netns.as_fd()), mac).map_err(failed(op))?;
    let netns = netns.try_clone().map_err(|errno| Error::Netns { op: "open", errno })?;
    inside(netns, move || {
        // The announcement tells switches and neighbours where the address is now.
        let _ = std::fs::write(format!("/proc/sys/net/ipv4/conf/{INTERFACE}/arp_notify"), "1");
        let (mut netlink, lan, eth0) =
            (open_netlink()?, index_of(INTERFACE)?, index_of(POD_INTERFACE)?);
        once_free(|| netlink.lease_add(lan, ip, len, None))
            .map_err(failed("add the address of"))?;
        once_free(|| netlink.link_up(lan, LinkSettings::default())).map_err(failed("bring up"))?;
        let subnet = Ipv4Addr::from_bits(ip.to_bits() & !(u32::MAX >> len));
        let any = (Ipv4Addr::UNSPECIFIED, 0);
        let mut route = || {
            netlink.route_add(lan, Ipv4Addr::new(224, 0, 0, 0).into(), 4, Some(ip.into()))?;
            netlink.route_add(lan, Ipv4Addr::BROADCAST.into(), 32, Some(ip.into()))?;
            netlink.table_route_add(OVERLAY_TABLE, eth0, any, None)?;
            netlink.source_rule_add(pod, OVERLAY_TABLE)?;
            if gateway.is_some() {
                netlink.table_route_add(LAN_TABLE, lan, (subnet, len), None)?;
                netlink.table_route_add(LAN_TABLE, lan, any, gateway)?;
                netlink.source_rule_add(ip, LAN_TABLE)?;
            }
            Ok(())
        };
        route().map_err(failed("add the routes of"))
    })
}
