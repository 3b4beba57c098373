//! A machine's own bonds, VLANs, static addresses and routes.

use super::*;
use crate::network::{Prefix, Route};

const IFLA_MASTER: u16 = 10;
const RTA_PRIORITY: u16 = 6;
const RTNH_F_ONLINK: u32 = 4;
const RT_SCOPE_NOWHERE: u8 = 255;

impl Rtnetlink {
    /// Creates a bond without members.
    pub fn bond_add(&mut self, name: &str) -> io::Result<()> {
        let mut request = new_link(name);
        request.attribute(IFLA_LINKINFO, &netlink::attribute(1, b"bond"));
        self.execute(request)
    }

    pub fn vlan_add(&mut self, name: &str, parent: u32, id: u16) -> io::Result<()> {
        let mut request = new_link(name);
        request.attribute(IFLA_LINK, &parent.to_ne_bytes());
        let data = netlink::attribute(1, &id.to_ne_bytes());
        let info = [netlink::attribute(1, b"vlan"), netlink::attribute(2, &data)];
        request.attribute(IFLA_LINKINFO, &info.concat());
        self.execute(request)
    }

    /// Adds a port to a bond, which brings it up again.
    pub fn bond_join(&mut self, bond: u32, port: u32) -> io::Result<()> {
        self.link_down(port)?;
        let mut request = Request::new(RTM_NEWLINK, 0);
        request.link_header(port, 0, 0);
        request.attribute(IFLA_MASTER, &bond.to_ne_bytes());
        self.execute(request)
    }

    /// Adds a permanent address with its subnet route. It can be used at once.
    pub fn static_address_add(&mut self, index: u32, prefix: Prefix) -> io::Result<()> {
        if let IpAddr::V4(address) = prefix.address {
            return self.lease_add(index, address, prefix.len, None);
        }
        let flags = NLM_F_CREATE | NLM_F_REPLACE;
        let mut request = address_request(RTM_NEWADDR, flags, index, prefix.address, prefix.len);
        request.attribute(IFA_FLAGS, &IFA_F_NODAD.to_ne_bytes());
        self.execute(request)
    }

    /// Adds a route, in place of one with its destination and metric.
    pub fn route_set(&mut self, index: u32, route: &Route) -> io::Result<()> {
        let is_direct = route.via.is_none() && route.to.address.is_ipv4();
        let scope = if is_direct { RT_SCOPE_LINK } else { RT_SCOPE_UNIVERSE };
        let request = Request::new(RTM_NEWROUTE, NLM_F_CREATE | NLM_F_REPLACE);
        self.execute(route_request(request, scope, index, route))
    }

    /// With the metric 0, it removes a route of any metric.
    pub fn route_delete(&mut self, index: u32, route: &Route) -> io::Result<()> {
        self.execute(route_request(Request::new(RTM_DELROUTE, 0), RT_SCOPE_NOWHERE, index, route))
    }
}

fn route_request(mut request: Request, scope: u8, index: u32, route: &Route) -> Request {
    let Prefix { address, len } = route.to;
    request.bytes(&[family(address), len, 0, 0, RT_TABLE_MAIN, RTPROT_STATIC, scope, RTN_UNICAST]);
    let is_on_link = route.on_link && route.via.is_some();
    request.bytes(&if is_on_link { RTNH_F_ONLINK } else { 0 }.to_ne_bytes());
    request.address(RTA_DST, address);
    request.attribute(RTA_OIF, &index.to_ne_bytes());
    request.attribute(RTA_PRIORITY, &route.metric.to_ne_bytes());
    route.via.iter().for_each(|via| request.address(RTA_GATEWAY, *via));
    request
}
