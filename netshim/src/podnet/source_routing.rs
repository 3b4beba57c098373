//! Hosts that choose an uplink by a packet's source address (`ip rule add from ADDRESS table N`).
//!
//! The kernel routes a reply from a published port before it restores its source. So the firewall
//! restores that first ([`crate::nft::Edge`]), and the host's own rules apply. The agent adds no
//! routing rule and no mark, which could collide with those of a VPN.

use super::{HOST_INTERFACE, HostConfig, index_of, open_netlink, route_failed};
use crate::Error;

/// Such a reply arrives on `mesh0` with an address of this machine (ip-sysctl.rst). The overlay
/// has checked its source.
const SYSCTLS: [(&str, &str); 2] = [("accept_local", "1"), ("rp_filter", "2")];

/// Prepares `mesh0` if the host has such a rule, and returns whether it did so. After a failure
/// replies take the main table, and the next check tries again.
pub(super) fn prepare(config: &HostConfig) -> bool {
    try_prepare(config).unwrap_or(false)
}

fn try_prepare(config: &HostConfig) -> Result<bool, Error> {
    let mut netlink = open_netlink()?;
    if !netlink.has_source_rule().unwrap_or(false) {
        return Ok(false);
    }
    for (name, value) in SYSCTLS {
        let path = format!("/proc/sys/net/ipv4/conf/{HOST_INTERFACE}/{name}");
        std::fs::write(&path, value).map_err(|errno| Error::File { op: "write", path, errno })?;
    }
    // The uplink's table has no route to the pods.
    for (source, range, len) in config.addresses() {
        let added = netlink.route_add_before_rules(index_of(HOST_INTERFACE)?, range, len, source);
        added.map_err(|errno| route_failed(range, len, source, errno))?;
    }
    Ok(true)
}
