//! The addresses that an installation finds for a node. No IO.

use std::net::IpAddr;

use super::facts::Facts;

/// Links of containers, virtual machines and Quelea itself, whose addresses many machines share.
const LOCAL_LINKS: [&str; 12] = [
    "lo", "mesh0", "docker", "br-", "virbr", "veth", "cni", "podman", "flannel", "lxc", "lxd",
    "kube",
];

/// The value of `advertise` for a machine with the address `own`, which was reached at `outside`.
/// It has one address for each link and family, and those of `outside` that NAT leads there.
#[must_use]
pub fn further(facts: &Facts, own: IpAddr, outside: &[IpAddr]) -> Vec<IpAddr> {
    let mut found = translated(facts, own, outside);
    let own_link = facts.links.iter().find(|(_, ip)| *ip == own);
    let mut taken = Vec::from_iter(own_link.map(|(link, _)| (link, own.is_ipv4())));
    for (link, ip) in &facts.links {
        let is_local = LOCAL_LINKS.iter().any(|prefix| link.starts_with(prefix));
        if !is_local && *ip != own && !taken.contains(&(link, ip.is_ipv4())) {
            taken.push((link, ip.is_ipv4()));
            found.push(*ip);
        }
    }
    found.truncate(gossip::ADDRESSES_MAX);
    found
}

/// Those of `outside` that the machine does not have itself.
#[must_use]
pub fn translated(facts: &Facts, own: IpAddr, outside: &[IpAddr]) -> Vec<IpAddr> {
    let is_foreign = |ip: &IpAddr| *ip != own && !facts.addresses.contains(ip);
    let all = outside.iter().copied().filter(|ip| !ip.is_loopback() && !ip.is_unspecified());
    // A name may also have the address of a proxy or a router, in the other family.
    all.filter(|ip| ip.is_ipv4() == own.is_ipv4()).filter(is_foreign).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(facts: &str, own: &str, outside: &[&str]) -> Vec<String> {
        let outside = Vec::from_iter(outside.iter().map(|ip| ip.parse().unwrap()));
        let all = further(&Facts::parse(facts), own.parse().unwrap(), &outside);
        all.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn each_link_and_family_gives_one_address() {
        let server = "link=eth0 203.0.113.4\nlink=eth0 203.0.113.5\nlink=eth0 2001:db8::4\n\
                      link=eth0 2001:db8::5\nlink=eth1 10.0.0.4\nlink=docker0 172.17.0.1\n\
                      link=lo 10.5.0.1\naddress=203.0.113.5\n";
        assert_eq!(found(server, "203.0.113.5", &["203.0.113.5"]), ["2001:db8::4", "10.0.0.4"]);
        assert_eq!(found("link=eth0 10.0.0.4\n", "10.0.0.4", &[]), [""; 0]);
    }

    #[test]
    fn the_address_that_reached_a_machine_behind_nat_comes_first() {
        let instance = "link=eth0 10.0.0.4\nlink=eth0 2001:db8::4\n";
        let outside = ["127.0.0.1", "198.51.100.7", "2001:db8::9"];
        assert_eq!(found(instance, "10.0.0.4", &outside), ["198.51.100.7", "2001:db8::4"]);
    }
}
