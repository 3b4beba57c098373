//! What the kernel knows of addresses, links and routes.

use super::*;

const RTM_GETROUTE: u16 = 26;
const RTM_GETRULE: u16 = 34;
const RTA_MULTIPATH: u16 = 9;
const MAIN_TABLE: u8 = 254;
const IFA_F_DEPRECATED: u8 = 0x20;
const IFF_LOWER_UP: u32 = 1 << 16;

/// An address of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Address {
    pub index: u32,
    pub ip: IpAddr,
    pub len: u8,
    /// Its preferred lifetime is over.
    pub is_deprecated: bool,
}

impl Rtnetlink {
    /// The addresses of all links.
    pub fn all_addresses(&mut self) -> io::Result<Vec<Address>> {
        let mut request = Request::new(RTM_GETADDR, NLM_F_DUMP);
        request.address_header(0, 0, 0);
        let mut found = Vec::new();
        self.exchange(request, |kind, body| {
            let is_deprecated = body.get(2).is_some_and(|flags| flags & IFA_F_DEPRECATED != 0);
            let address = parse_address(body).filter(|_| kind == RTM_NEWADDR);
            found.extend(address.map(|(index, ip, len)| Address { index, ip, len, is_deprecated }));
        })?;
        Ok(found)
    }

    /// Whether a routing rule of any family selects by source address.
    pub fn has_source_rule(&mut self) -> io::Result<bool> {
        let (mut request, mut found) = (Request::new(RTM_GETRULE, NLM_F_DUMP), false);
        request.bytes(&[0; 12]);
        // The third byte of `struct fib_rule_hdr` is the length of the source prefix.
        self.exchange(request, |_, body| found |= body.get(2).is_some_and(|len| *len > 0))?;
        Ok(found)
    }

    /// The addresses of one link with their prefix lengths.
    pub fn addresses(&mut self, index: u32) -> io::Result<Vec<(IpAddr, u8)>> {
        let own = self.all_addresses()?.into_iter().filter(|address| address.index == index);
        Ok(own.map(|address| (address.ip, address.len)).collect())
    }

    /// The MAC address of a link; `None` if it has none, or no carrier.
    pub fn connected_mac(&mut self, index: u32) -> io::Result<Option<[u8; 6]>> {
        let mut request = Request::new(RTM_GETLINK, 0);
        request.link_header(index, 0, 0);
        let mut found = None;
        self.exchange(request, |_, body| {
            let has_carrier = u32_at(body, 8).is_some_and(|flags| flags & IFF_LOWER_UP != 0);
            let mac = find_attribute(body.get(16..).unwrap_or_default(), IFLA_ADDRESS);
            found = mac.filter(|_| has_carrier).and_then(|mac| mac.try_into().ok());
        })?;
        Ok(found.filter(|mac| *mac != [0; 6]))
    }

    /// The link and the router for a destination; `None` if there is no route through a router.
    pub fn gateway(&mut self, to: IpAddr) -> Option<(u32, IpAddr)> {
        let mut request = Request::new(RTM_GETROUTE, 0);
        request.bytes(&[family(to), host_len(to), 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        request.address(RTA_DST, to);
        let mut found = None;
        let asked = self.exchange(request, |_, body| {
            let of = |kind| find_attribute(body.get(12..)?, kind);
            let index = of(RTA_OIF).and_then(|index| u32_at(index, 0));
            found = index.zip(of(RTA_GATEWAY).and_then(parse_ip));
        });
        asked.ok().and(found)
    }

    /// The gateways of the IPv4 default routes in the main table, with each path of a route.
    ///
    /// # Errors
    /// The kernel refuses the request.
    pub fn default_gateways(&mut self) -> io::Result<Vec<IpAddr>> {
        let (mut request, mut found) = (Request::new(RTM_GETROUTE, NLM_F_DUMP), Vec::new());
        request.bytes(&[family(IpAddr::from([0; 4])), 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        self.exchange(request, |_, body| {
            // `struct rtmsg` has the prefix length in its second byte, and the table in its fifth.
            let Some(([_, 0, _, _, MAIN_TABLE, ..], attributes)) = body.split_first_chunk::<12>()
            else {
                return;
            };
            let mut add = |from| found.extend(find_attribute(from, RTA_GATEWAY).and_then(parse_ip));
            add(attributes);
            // Each `struct rtnexthop` has 8 bytes, begins with its length, and has attributes.
            let mut hops = find_attribute(attributes, RTA_MULTIPATH).unwrap_or_default();
            while let Some((hop, rest)) = crate::netlink::u16_at(hops, 0)
                .and_then(|len| hops.split_at_checked(usize::from(len).max(8)))
            {
                add(hop.get(8..).unwrap_or_default());
                hops = rest;
            }
        })?;
        Ok(found)
    }
}
