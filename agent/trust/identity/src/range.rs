//! The IPv4 range of a flock's pods, chosen when the flock is created.

use std::net::Ipv4Addr;

use addr::{Prefix4, Range4};
use compact::BTreeSet;

use crate::Error;

/// Default ranges; the first that overlaps no route is used. 100.64.0.0/10 is left out, because
/// Tailscale uses it and drops other traffic from it.
const CANDIDATES: [&str; 10] = [
    "10.128.0.0/10",
    "10.192.0.0/10",
    "10.64.0.0/10",
    "10.0.0.0/10",
    "172.16.0.0/12",
    "172.24.0.0/13",
    "172.20.0.0/14",
    "192.168.0.0/16",
    "198.18.0.0/15",
    "198.18.0.0/16",
];

/// Parses a range in CIDR notation.
///
/// # Errors
/// The text is not a prefix, or the range is unusable.
pub fn parse(text: &str) -> Result<Range4, Error> {
    let bad = |reason: String| Error::Pods { range: text.to_owned(), reason };
    let prefix: Prefix4 = text.parse().map_err(|error| bad(format!("{error}")))?;
    Range4::new(prefix).map_err(|error| bad(error.to_string()))
}

/// The first candidate that no route of this machine uses.
///
/// # Errors
/// All candidates are in use.
pub fn choose() -> Result<Range4, Error> {
    choose_avoiding("")
}

/// As [`choose`], also avoiding the routes in `others`, the text of other machines'
/// /proc/net/route.
///
/// # Errors
/// All candidates are in use.
pub fn choose_avoiding(others: &str) -> Result<Range4, Error> {
    // A machine without /proc/net/route has no IPv4 routes.
    let own = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
    let routes = [routes(&own), routes(others)].concat();
    let free = |range: &Range4| !routes.iter().any(|route| route.overlaps(range.prefix()));
    let mut candidates = CANDIDATES.iter().filter_map(|text| parse(text).ok());
    candidates.find(free).ok_or(Error::NoFreeRange)
}

/// This machine's routes that conflict with the range, except the overlay's own.
#[must_use]
pub fn conflicting_routes(range: Range4) -> Vec<String> {
    let text = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
    let lines = text.lines().filter(|line| !line.starts_with(addr::HOST_INTERFACE));
    let routes = lines.filter_map(route).filter(|route| route.overlaps(range.prefix()));
    // A wider route loses to the overlay's longer prefix.
    routes.filter(|route| route.len() >= range.prefix().len()).map(|r| r.to_string()).collect()
}

/// An app's service address: derived from its name, or the next free one.
#[must_use]
pub fn service_address(
    range: Range4,
    (namespace, app): (&str, &str),
    taken: &BTreeSet<Ipv4Addr>,
) -> Option<Ipv4Addr> {
    let name = format!("quelea service\0{namespace}\0{app}");
    let digest = ring::digest::digest(&ring::digest::SHA256, name.as_bytes());
    let first = digest.as_ref().first_chunk::<4>().map_or(0, |b| u32::from_be_bytes(*b));
    let addresses =
        (0..=u32::from(u16::MAX)).map(|n| range.services().address(first.wrapping_add(n)));
    // Old software mishandles addresses that end in 0 or 255.
    let fine = |ip: &Ipv4Addr| !matches!(ip.octets()[3], 0 | 255);
    addresses.filter(fine).find(|ip| !taken.contains(ip))
}

fn routes(text: &str) -> Vec<Prefix4> {
    text.lines().filter_map(route).collect()
}

/// Parses a line of /proc/net/route; `None` for the default route and the header.
fn route(line: &str) -> Option<Prefix4> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    // The kernel prints network-order words as native integers.
    let word = |at: usize| u32::from_str_radix(fields.get(at)?, 16).ok().map(u32::to_ne_bytes);
    let mask = u32::from_be_bytes(word(7)?);
    // The cast is safe: the count is at most 32.
    let route = Prefix4::new(Ipv4Addr::from(word(1)?), mask.leading_ones() as u8)?;
    (!route.is_empty()).then_some(route)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_are_read_and_never_given_to_pods() {
        let text = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n\
            eth0\t00000000\t010011AC\t0003\t0\t0\t0\t00000000\t0\t0\t0\n\
            eth0\t0000800A\t00000000\t0001\t0\t0\t0\t0000FFFF\t0\t0\t0\n";
        let routes = routes(text);
        assert_eq!(routes, ["10.128.0.0/16".parse().unwrap()]);
        assert!(routes[0].overlaps(parse("10.128.0.0/10").unwrap().prefix()));
        let chosen = choose_avoiding(text).unwrap();
        assert!(!chosen.prefix().overlaps(routes[0]), "another machine's route");
        for text in CANDIDATES {
            assert!(!parse(text).unwrap().prefix().overlaps("100.64.0.0/10".parse().unwrap()));
        }
        let range = parse("192.168.0.0/16").unwrap();
        let mut taken = BTreeSet::new();
        for n in 0..3_000 {
            let ip = service_address(range, ("shop", &format!("a{n}")), &taken).unwrap();
            assert!(range.services().contains(ip) && taken.insert(ip));
        }
        let again = service_address(range, ("shop", "a0"), &BTreeSet::new());
        assert!(taken.contains(&again.unwrap()), "it follows from the name");
        let error = parse("10.0.0.0/8").unwrap_err().to_string();
        assert!(error.contains("10.0.0.0/8") && error.contains("/16"), "{error}");
    }
}
