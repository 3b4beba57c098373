//! Links that share a parent's network, and routes that depend on the source address.

use std::os::fd::AsRawFd as _;

use super::*;

const RTM_NEWRULE: u16 = 32;
const IFLA_NET_NS_FD: u16 = 28;
const MACVLAN_MODE_BRIDGE: u32 = 4;
const IPVLAN_MODE_L2: u16 = 0;
const FRA_SRC: u16 = 2;
const FR_ACT_TO_TBL: u8 = 1;

impl Rtnetlink {
    /// Creates a link on `parent` in another namespace: a macvlan with this MAC address, or
    /// without one an ipvlan.
    pub fn child_link_add(
        &mut self,
        parent: u32,
        (name, netns): (&str, BorrowedFd<'_>),
        mac: Option<[u8; 6]>,
    ) -> io::Result<()> {
        let mut request = new_link(name);
        request.attribute(IFLA_LINK, &parent.to_ne_bytes());
        request.attribute(IFLA_NET_NS_FD, &netns.as_raw_fd().to_ne_bytes());
        let (kind, mode) = match mac {
            Some(_) => ("macvlan", netlink::attribute(1, &MACVLAN_MODE_BRIDGE.to_ne_bytes())),
            None => ("ipvlan", netlink::attribute(1, &IPVLAN_MODE_L2.to_ne_bytes())),
        };
        mac.iter().for_each(|mac| request.attribute(IFLA_ADDRESS, mac));
        let info = [netlink::attribute(1, kind.as_bytes()), netlink::attribute(2, &mode)];
        request.attribute(IFLA_LINKINFO, &info.concat());
        self.execute(request)
    }

    /// Routes packets from `source` by a table of their own first.
    pub fn source_rule_add(&mut self, source: Ipv4Addr, table: u8) -> io::Result<()> {
        let mut request = Request::new(RTM_NEWRULE, NLM_F_CREATE);
        request.bytes(&[AF_INET, 0, 32, 0, table, 0, 0, FR_ACT_TO_TBL, 0, 0, 0, 0]);
        request.address(FRA_SRC, source.into());
        self.execute(request)
    }

    /// Adds a route to such a table: through a gateway, or straight onto the link.
    pub fn table_route_add(
        &mut self,
        table: u8,
        index: u32,
        (to, len): (Ipv4Addr, u8),
        gateway: Option<Ipv4Addr>,
    ) -> io::Result<()> {
        let mut request = Request::new(RTM_NEWROUTE, NLM_F_CREATE | NLM_F_REPLACE);
        let scope = if gateway.is_some() { RT_SCOPE_UNIVERSE } else { RT_SCOPE_LINK };
        request.bytes(&[AF_INET, len, 0, 0, table, RTPROT_STATIC, scope, RTN_UNICAST, 0, 0, 0, 0]);
        request.address(RTA_DST, to.into());
        request.attribute(RTA_OIF, &index.to_ne_bytes());
        gateway.iter().for_each(|gateway| request.address(RTA_GATEWAY, (*gateway).into()));
        self.execute(request)
    }
}
