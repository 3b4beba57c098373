//! The host's resolver configuration (resolv.conf(5)), read as libc reads it.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6};

/// Further `nameserver` lines are ignored, as by libc (`MAXNS`).
pub const SERVERS_MAX: usize = 3;
/// Further search domains are ignored.
const SEARCH_MAX: usize = 6;
const PATH: &str = "/etc/resolv.conf";
/// Lists the interfaces that have IPv6 addresses, with index and name.
const INTERFACES: &str = "/proc/thread-self/net/if_inet6";

/// The settings of `/etc/resolv.conf` that matter to a stub resolver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResolvConf {
    /// Empty if the file lists none; libc then uses 127.0.0.1.
    pub servers: Vec<SocketAddr>,
    /// In lower case, without a trailing dot.
    pub search: Vec<String>,
    /// A name with at least this many dots is tried as it is before the search domains.
    pub ndots: usize,
}

impl Default for ResolvConf {
    fn default() -> Self {
        Self { servers: Vec::new(), search: Vec::new(), ndots: 1 }
    }
}

impl ResolvConf {
    /// Reads the host's file. An unreadable file counts as empty.
    #[must_use]
    pub fn read() -> Self {
        let read = |path| std::fs::read_to_string(path).unwrap_or_default();
        Self::parse(&read(PATH), |name| interface(&read(INTERFACES), name))
    }

    /// Parses the file's text, skipping what is invalid. `interface` maps the zone of a link-local
    /// server (`fe80::1%eth0`) to an interface index.
    pub fn parse(text: &str, interface: impl Fn(&str) -> Option<u32>) -> Self {
        let mut conf = Self::default();
        for line in text.lines() {
            let mut words = line.split(['#', ';']).next().unwrap_or_default().split_whitespace();
            match words.next() {
                Some("nameserver") if conf.servers.len() < SERVERS_MAX => {
                    conf.servers.extend(words.next().and_then(|word| server(word, &interface)));
                }
                // The last such line wins; `domain` is the older keyword.
                Some("search" | "domain") => {
                    let domains = words.map(|word| word.trim_matches('.').to_ascii_lowercase());
                    let domains = domains.filter(|domain| crate::dns::is_name(domain));
                    conf.search = domains.take(SEARCH_MAX).collect();
                }
                Some("options") => {
                    let ndots = |word: &str| word.strip_prefix("ndots:")?.parse().ok();
                    conf.ndots = words.rev().find_map(ndots).unwrap_or(conf.ndots);
                }
                _ => {}
            }
        }
        conf
    }

    /// The names to look up for `host`, in order. A trailing dot turns the search list off.
    #[must_use]
    pub fn candidates(&self, host: &str) -> Vec<String> {
        if let Some(absolute) = host.strip_suffix('.') {
            return vec![absolute.to_owned()];
        }
        let mut names = Vec::from_iter(self.search.iter().map(|domain| format!("{host}.{domain}")));
        let first = host.matches('.').count() >= self.ndots;
        names.insert(if first { 0 } else { names.len() }, host.to_owned());
        names
    }
}

fn server(word: &str, interface: &impl Fn(&str) -> Option<u32>) -> Option<SocketAddr> {
    let (ip, zone) = word.split_once('%').map_or((word, None), |(ip, zone)| (ip, Some(zone)));
    match ip.parse::<IpAddr>().ok()? {
        IpAddr::V4(ip) => Some((ip, 53).into()),
        IpAddr::V6(ip) => {
            let scope = match zone {
                // A link-local address is ambiguous without its interface.
                Some(zone) if is_link_local(ip) => zone.parse().ok().or_else(|| interface(zone))?,
                _ => 0,
            };
            Some(SocketAddrV6::new(ip, 53, 0, scope).into())
        }
    }
}

fn is_link_local(ip: Ipv6Addr) -> bool {
    ip.is_unicast_link_local() || ip.segments()[0] & 0xff0f == 0xff02
}

/// The columns are: address, index (hexadecimal), prefix length, scope, flags, name.
fn interface(table: &str, name: &str) -> Option<u32> {
    let mut lines = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let line = lines.find(|line| line.last() == Some(&name))?;
    u32::from_str_radix(line.get(1)?, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(text: &str) -> Vec<String> {
        let table = "fe800000000000000000000000000001 0a 40 20 80     eth0\n";
        let found = ResolvConf::parse(text, |name| interface(table, name));
        found.servers.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn name_servers_are_read_as_libc_reads_them() {
        for (text, means) in [
            ("# nameserver 9.9.9.9\nnameserver 10.0.0.1", "10.0.0.1:53"),
            ("nameserver 10.0.0.1 # home router\n", "10.0.0.1:53"),
            ("nameserver 10.0.0.1;old\n", "10.0.0.1:53"),
            ("nameserver\tfd00::1\r\n", "[fd00::1]:53"),
            ("nameserver fe80::1%eth0", "[fe80::1%10]:53"),
            ("nameserver fe80::1%3", "[fe80::1%3]:53"),
            ("nameserver fe80::1%gone\nnameserver 1.1.1.1", "1.1.1.1:53"),
            ("nameserver x\noptions edns0\nnameserver 127.0.0.53", "127.0.0.53:53"),
        ] {
            assert_eq!(servers(text), [means], "{text:?}");
        }
        assert!(servers("").is_empty());
        let many = "nameserver 1.1.1.1\n".repeat(5);
        assert_eq!(servers(&many).len(), SERVERS_MAX);
    }

    #[test]
    fn the_last_search_list_wins() {
        let search = |text: &str| ResolvConf::parse(text, |_| None).search;
        assert_eq!(search("domain a.example"), ["a.example"]);
        assert_eq!(search("domain a\nsearch Lan. b.example # office"), ["lan", "b.example"]);
        assert!(search("search .\n").is_empty());
    }

    #[test]
    fn ndots_orders_the_candidates() {
        for (ndots, host, names) in [
            ("", "reg", &["reg.corp.test", "reg.lab", "reg"][..]),
            ("", "reg.infra", &["reg.infra", "reg.infra.corp.test", "reg.infra.lab"]),
            ("ndots:2", "reg.infra", &["reg.infra.corp.test", "reg.infra.lab", "reg.infra"]),
            ("ndots:5 ndots:0", "reg", &["reg", "reg.corp.test", "reg.lab"]),
            ("", "reg.infra.", &["reg.infra"]),
        ] {
            let text = format!("search corp.test lab\noptions x {ndots}\n");
            assert_eq!(ResolvConf::parse(&text, |_| None).candidates(host), names, "{ndots}");
        }
    }
}
