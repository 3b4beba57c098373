//! Finds the gateway, name servers and time servers that this machine uses, as far as other
//! machines could use them too.

use std::net::Ipv4Addr;

use client::netboot::Uplink;

/// Of each kind; further ones are ignored.
const SERVERS_MAX: usize = 4;
/// With a local stub resolver, the later files name the servers behind it.
const RESOLVER_FILES: [&str; 3] = [
    "/etc/resolv.conf",
    "/run/systemd/resolve/resolv.conf",
    "/run/NetworkManager/no-stub-resolv.conf",
];
/// Where time servers are set, and how their lines begin: by Quelea's boot image, systemd-networkd,
/// chrony, ntpd and timesyncd. The last is the comment that shows timesyncd's built-in servers.
const TIME_FILES: [(&str, &[&str]); 8] = [
    ("/run/quelea/net", &["ntp="]),
    ("/run/systemd/netif/state", &["NTP="]),
    ("/etc/chrony/chrony.conf", &["server ", "pool "]),
    ("/etc/chrony/sources.d/ubuntu-ntp-pools.sources", &["pool "]),
    ("/etc/ntpsec/ntp.conf", &["server ", "pool "]),
    ("/etc/ntp.conf", &["server ", "pool "]),
    ("/etc/systemd/timesyncd.conf", &["NTP="]),
    ("/etc/systemd/timesyncd.conf", &["FallbackNTP=", "#FallbackNTP="]),
];

/// Reads this machine's settings. What is missing or unreadable stays empty.
#[must_use]
pub fn read() -> Uplink {
    parse(|path| std::fs::read_to_string(path).unwrap_or_default())
}

fn parse(file: impl Fn(&str) -> String) -> Uplink {
    let resolvers = |path: &&str| -> Vec<Ipv4Addr> {
        let text = file(path);
        let all = values(&text, &["nameserver "]).into_iter().filter_map(|ip| ip.parse().ok());
        all.filter(|ip: &Ipv4Addr| !ip.is_loopback()).take(SERVERS_MAX).collect()
    };
    let time_servers = |(path, starts): &(&str, &[&str])| -> Vec<String> {
        let all = values(&file(path), starts).into_iter();
        // DHCP carries neither IPv6 addresses nor ports. ntpd's reference clocks are 127.127.*.
        let all = all.map(|server| server.trim_end_matches(":123").to_owned());
        let is_usable = |s: &String| !s.contains(':') && !s.starts_with("127.") && s != "localhost";
        all.filter(is_usable).take(SERVERS_MAX).collect()
    };
    Uplink {
        gateways: gateways(&file("/proc/thread-self/net/route")),
        dns: RESOLVER_FILES.iter().map(resolvers).find(|all| !all.is_empty()).unwrap_or_default(),
        ntp: TIME_FILES.iter().map(time_servers).find(|all| !all.is_empty()).unwrap_or_default(),
    }
}

/// The values of the lines with one of these beginnings: all words after `KEY=`, the first after
/// `KEY `, where options may follow.
fn values(text: &str, starts: &[&str]) -> Vec<String> {
    let mut found = Vec::new();
    for line in text.lines().map(|line| line.trim().replace('\t', " ")) {
        for start in starts {
            let words = line.strip_prefix(start).unwrap_or_default().split_whitespace();
            let count = if start.ends_with('=') { usize::MAX } else { 1 };
            found.extend(words.take(count).map(str::to_owned));
        }
    }
    found
}

/// The columns begin with device, destination and gateway; the eighth is the mask (proc_net(5)).
fn gateways(table: &str) -> Vec<Ipv4Addr> {
    let gateway = |line: &str| {
        let columns: Vec<&str> = line.split_whitespace().collect();
        let [_, "00000000", gateway, _, _, _, _, "00000000", ..] = columns[..] else { return None };
        let gateway = u32::from_str_radix(gateway, 16).ok().filter(|gateway| *gateway != 0)?;
        Some(Ipv4Addr::from(gateway.to_ne_bytes()))
    };
    table.lines().filter_map(gateway).take(SERVERS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(files: &[(&str, &str)]) -> Uplink {
        parse(|path| files.iter().filter(|(p, _)| *p == path).map(|(_, text)| *text).collect())
    }

    #[test]
    fn a_server_with_a_stub_resolver_and_chrony() {
        let routes = "Iface Destination Gateway Flags RefCnt Use Metric Mask MTU Window IRTT\n\
            eth0 00000000 FE00000A 0003 0 0 0 00000000 0 0 0\n\
            eth0 0000000A 00000000 0001 0 0 0 00FFFFFF 0 0 0\n\
            wg0 00000000 00000000 0001 0 0 9 00000000 0 0 0\n";
        let found = machine(&[
            ("/proc/thread-self/net/route", routes),
            ("/etc/resolv.conf", "nameserver 127.0.0.53\n"),
            (
                RESOLVER_FILES[1],
                "# nameserver 10.9.9.9\nnameserver fd00::1\nnameserver\t10.0.0.2\n",
            ),
            ("/etc/chrony/chrony.conf", "pool ntp.example iburst\nserver ::1\nserver 10.0.0.3\n"),
            ("/etc/systemd/timesyncd.conf", "#FallbackNTP=other.example\n"),
        ]);
        assert_eq!(found.gateways, [Ipv4Addr::new(10, 0, 0, 254)]);
        assert_eq!(found.dns, [Ipv4Addr::new(10, 0, 0, 2)]);
        assert_eq!(found.ntp, ["ntp.example", "10.0.0.3"]);
    }

    #[test]
    fn time_servers_of_a_boot_image_and_of_timesyncd() {
        let ntp = |path, text| machine(&[(path, text)]).ntp;
        assert_eq!(ntp("/run/quelea/net", "ntp=10.0.0.3:123\nntp=10.0.0.4:1230\n"), ["10.0.0.3"]);
        let timesyncd = "/etc/systemd/timesyncd.conf";
        assert_eq!(ntp(timesyncd, "#NTP=\n#FallbackNTP=a.test b.test\n"), ["a.test", "b.test"]);
        assert_eq!(ntp(timesyncd, "NTP=c.test\n#FallbackNTP=a.test\n"), ["c.test"]);
        assert_eq!(machine(&[]), Uplink::default());
    }
}
