//! What `boot serve --dhcp` hands out: from flags, else `rack.toml`, else the serving machine.

use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use client::netboot::Uplink;
use netboot::serve::Interface;
use netboot::serve::lease::{LEASE, Options, Pool};
use netboot::serve::rack::Dhcp;

use ops_context::input;

/// As many as a node uses. More are refused.
const DNS_MAX: usize = abi::resolv::SERVERS_MAX;
const NTP_MAX: usize = 4;
const LEASE_S: RangeInclusive<u64> = 10..=365 * 86_400;
/// How long the start waits for the addresses of default time servers.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// The network address of `address`, by the interface's prefix.
pub(super) fn network(interface: &Interface, address: Ipv4Addr) -> Ipv4Addr {
    address & Ipv4Addr::from(u32::MAX.checked_shl(32 - u32::from(interface.prefix)).unwrap_or(0))
}

fn is_on_link(interface: &Interface, address: Ipv4Addr) -> bool {
    network(interface, address) == network(interface, interface.address)
}

fn subnet(interface: &Interface) -> String {
    format!("{}/{} of {}", interface.address, interface.prefix, interface.name)
}

pub(super) fn pool(range: &str, interface: &Interface) -> Result<Pool> {
    let pool = Pool::parse(range).map_err(|why| anyhow!("--dhcp {why}"))?;
    let (first, last) = pool.ends();
    if !is_on_link(interface, first) || !is_on_link(interface, last) {
        bail!("--dhcp {range} is not within {}", subnet(interface));
    }
    Ok(pool)
}

/// Whether this machine forwards the packets that arrive on the interface.
pub(super) fn forwards(interface: &Interface) -> bool {
    let path = format!("/proc/sys/net/ipv4/conf/{}/forwarding", interface.name);
    input::SETTINGS.read_text(path).is_ok_and(|text| text.trim() == "1")
}

/// The served network, as the serving machine sees it.
pub(super) struct Network<'a> {
    pub interface: &'a Interface,
    pub uplink: Uplink,
    /// The machine may be the router. A relaying node is not: it forwards for its pods only.
    pub forwards: bool,
}

/// The words of a setting, and where they were given.
struct Setting {
    source: String,
    words: Vec<String>,
}

impl Setting {
    /// `None` if it is not set. `none` is an empty list.
    fn of(key: &str, flag: Option<&[String]>, file: Option<&[String]>) -> Option<Self> {
        let (source, words) = match flag {
            Some(words) => (format!("--{key}"), words),
            None => (format!("`{key}` in [dhcp] of rack.toml"), file?),
        };
        Some(Self { source, words: if words == ["none"] { Vec::new() } else { words.to_vec() } })
    }

    fn check_count(&self, max: usize) -> Result<()> {
        let Self { source, words } = self;
        ensure!(
            words.len() <= max,
            "{source}: {} servers are given, but nodes use {max} at most",
            words.len()
        );
        Ok(())
    }

    fn addresses(&self, max: usize) -> Result<Vec<Ipv4Addr>> {
        self.check_count(max)?;
        let parse = |word: &String| {
            word.trim().parse().ok().filter(is_host).with_context(|| {
                format!(
                    "{}: {word:?} is not an IPv4 address that other machines can reach",
                    self.source
                )
            })
        };
        self.words.iter().map(parse).collect()
    }
}

fn is_host(ip: &Ipv4Addr) -> bool {
    !(ip.is_unspecified() || ip.is_loopback() || ip.is_multicast() || ip.is_broadcast())
}

/// The first IPv4 address of a time server. Nodes take no names.
async fn resolve(host: &str) -> Result<Ipv4Addr> {
    let all = quelea_http::addresses(host.trim()).await?;
    let ipv4 =
        all.into_iter().filter_map(|ip| if let IpAddr::V4(ip) = ip { Some(ip) } else { None });
    ipv4.into_iter()
        .find(is_host)
        .context("the time server has no IPv4 address that other machines can reach")
}

/// A line of the banner. `lack` is what nodes cannot do without such a server.
fn line(key: &str, servers: &[Ipv4Addr], source: &str, lack: &str) -> String {
    let list: Vec<String> = servers.iter().map(ToString::to_string).collect();
    match servers {
        [] => format!("  {key}: none, so {lack}; set one with --{key}"),
        _ => format!("  {key}: {} ({source})", list.join(", ")),
    }
}

impl Network<'_> {
    /// The options, and lines that show them with their origins.
    pub(super) async fn options(
        &self,
        flags: &Dhcp,
        file: &Dhcp,
    ) -> Result<(Options, Vec<String>)> {
        let one = |key, flag: &Option<String>, file: &Option<String>| {
            let [flag, file] = [flag, file].map(|word| word.as_ref().map(std::slice::from_ref));
            Setting::of(key, flag, file)
        };
        let (router, router_source) = self.router(one("router", &flags.router, &file.router))?;
        let is_reachable = |ip: &Ipv4Addr| router.is_some() || is_on_link(self.interface, *ip);
        let own = || "copied from the boot server's own settings".to_owned();
        let (dns, dns_source) = match Setting::of("dns", flags.dns.as_deref(), file.dns.as_deref())
        {
            Some(given) => (given.addresses(DNS_MAX)?, given.source),
            None => (
                self.uplink.dns.iter().copied().filter(is_reachable).take(DNS_MAX).collect(),
                own(),
            ),
        };
        let (ntp, ntp_source) = match Setting::of("ntp", flags.ntp.as_deref(), file.ntp.as_deref())
        {
            Some(given) => (time_servers(&given).await?, given.source),
            None => {
                let found = self.own_time_servers(router.is_some()).await;
                (found.into_iter().filter(is_reachable).collect(), own())
            }
        };
        let lease = one("lease", &flags.lease, &file.lease).map_or(Ok(LEASE), |s| lease(&s))?;
        let mut lines = vec![
            line("router", router.as_slice(), &router_source, "nodes reach only this network"),
            line(
                "dns",
                &dns,
                &dns_source,
                "nodes cannot resolve the host names of registries or ACME servers",
            ),
            line("ntp", &ntp, &ntp_source, "the nodes' clocks will drift"),
        ];
        let beyond = dns.iter().chain(&ntp).filter(|ip| !is_reachable(ip));
        lines.extend(beyond.map(|ip| format!("  nodes cannot reach {ip} without a router")));
        Ok((Options { router, dns, ntp, lease }, lines))
    }

    fn router(&self, given: Option<Setting>) -> Result<(Option<Ipv4Addr>, String)> {
        let interface = self.interface;
        if let Some(given) = given {
            let router = given.addresses(1)?.pop();
            if let Some(router) = router.filter(|router| !is_on_link(interface, *router)) {
                bail!("{}: {router} is not within {}", given.source, subnet(interface));
            }
            return Ok((router, given.source));
        }
        let gateway = self.uplink.gateways.iter().find(|gateway| is_on_link(interface, **gateway));
        Ok(match gateway {
            Some(gateway) => (Some(*gateway), "the serving machine's gateway".into()),
            None => (
                self.forwards.then_some(interface.address),
                "this machine is the router: it must stay up, and route or masquerade for the nodes".into(),
            ),
        })
    }

    /// Those that resolve in time. Without a router, names are not worth the wait.
    async fn own_time_servers(&self, has_router: bool) -> Vec<Ipv4Addr> {
        let (mut found, end) = (Vec::new(), tokio::time::Instant::now() + LOOKUP_TIMEOUT);
        for host in self.uplink.ntp.iter().take(NTP_MAX) {
            if (has_router || host.parse::<Ipv4Addr>().is_ok())
                && let Ok(Ok(ip)) = tokio::time::timeout_at(end, resolve(host)).await
                && !found.contains(&ip)
            {
                found.push(ip);
            }
        }
        found
    }
}

async fn time_servers(given: &Setting) -> Result<Vec<Ipv4Addr>> {
    given.check_count(NTP_MAX)?;
    let mut found = Vec::new();
    for host in &given.words {
        let context = || format!("{}: cannot use {host:?}; give its IPv4 address", given.source);
        found.push(resolve(host).await.with_context(context)?);
    }
    Ok(found)
}

fn lease(Setting { source, words }: &Setting) -> Result<Duration> {
    let ms = words.first().and_then(|word| sched::spec::units::duration_ms(word).ok());
    let seconds = ms.map(|ms| ms / 1000).filter(|seconds| LEASE_S.contains(seconds));
    seconds.map(Duration::from_secs).with_context(|| {
        format!("{source}: expected a DHCP lease time from 10s to 365d (the leases of nodes never expire)")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn eth0() -> Interface {
        Interface { name: "eth0".into(), address: ip(1), prefix: 24 }
    }

    fn ip(n: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 0, 0, n)
    }

    const FAR: Ipv4Addr = Ipv4Addr::new(10, 1, 0, 1);

    /// Flags and `[dhcp]` are both given as TOML.
    fn options(
        gateway: Ipv4Addr,
        forwards: bool,
        flags: &str,
        file: &str,
    ) -> Result<(Options, String)> {
        let uplink =
            Uplink { gateways: vec![gateway], dns: vec![FAR, ip(53)], ntp: vec![FAR.to_string()] };
        let network = Network { interface: &eth0(), uplink, forwards };
        let (flags, file) = (toml::from_str(flags)?, toml::from_str(file)?);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (options, lines) = runtime.block_on(network.options(&flags, &file))?;
        Ok((options, lines.join("\n")))
    }

    #[test]
    fn defaults_are_the_serving_machines_own_as_far_as_nodes_reach_them() {
        let (routed, said) = options(ip(254), true, "", "").unwrap();
        let (dns, ntp) = (vec![FAR, ip(53)], vec![FAR]);
        assert_eq!(routed, Options { router: Some(ip(254)), dns, ntp, lease: LEASE });
        assert!(said.contains("router: 10.0.0.254") && said.contains("dns: 10.1.0.1, 10.0.0.53"));
        assert_eq!(options(FAR, true, "", "").unwrap().0.router, Some(ip(1)));
        let (isolated, said) = options(FAR, false, "", "").unwrap();
        assert_eq!(isolated, Options { dns: vec![ip(53)], ..Options::default() });
        assert!(said.contains("router: none, so") && said.contains("set one with --ntp"), "{said}");
    }

    #[test]
    fn flags_override_the_file_and_the_file_the_defaults() {
        let file = "router = '10.0.0.9'\ndns = ['10.1.0.2']\nntp = []\nlease = '2m'";
        let (found, said) = options(ip(254), false, "router = 'none'", file).unwrap();
        let (dns, lease) = (vec![Ipv4Addr::new(10, 1, 0, 2)], Duration::from_secs(120));
        assert_eq!(found, Options { router: None, dns, ntp: Vec::new(), lease });
        assert!(said.contains("cannot reach 10.1.0.2 without a router"), "{said}");
    }

    #[test]
    fn unusable_settings_are_refused() {
        for (flags, words) in [
            ("router = '10.1.0.1'", "--router: 10.1.0.1 is not within 10.0.0.1/24 of eth0"),
            ("router = 'gateway'", "not an IPv4 address"),
            ("dns = ['127.0.0.53']", "that other machines can reach"),
            ("dns = ['fd00::1']", "not an IPv4 address"),
            ("dns = ['10.0.0.2', '10.0.0.3', '10.0.0.4', '10.0.0.5']", "nodes use 3"),
            ("ntp = ['127.0.0.1']", "--ntp: cannot use"),
            ("lease = '1s'", "from 10s"),
            ("lease = 'none'", "from 10s"),
        ] {
            let error = options(ip(254), false, flags, "").unwrap_err().to_string();
            assert!(error.contains(words), "{flags}: {error}");
        }
    }

    #[test]
    fn a_range_of_another_network_is_refused() {
        assert!(pool("10.0.0.100-10.0.0.199", &eth0()).is_ok());
        let error = pool("10.0.1.100-10.0.1.199", &eth0()).unwrap_err().to_string();
        assert!(error.contains("not within 10.0.0.1/24 of eth0"), "{error}");
    }
}
