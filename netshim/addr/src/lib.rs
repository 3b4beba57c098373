//! Prefixes of the overlay: a /24 of the flock's IPv4 range and a /96 of its ULA/48 for every node.

mod affinity;

use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

pub use affinity::Affinity;

/// The name of the interface between a node and the overlay.
pub const HOST_INTERFACE: &str = "mesh0";
/// The highest number of another site, which selects its range of aliases.
pub const SITE_NUMBER_MAX: u8 = 61;
/// How many node prefixes the largest IPv4 range holds.
pub const PREFIX4_COUNT: u16 = 16_384;
/// The default range of clusters created before the range was configurable: the shared address
/// space of RFC 6598. New clusters never get it, because Tailscale and carriers use it.
pub const OVERLAY4: Range4 = Range4(Prefix4 { net: 0x6440_0000, len: 10 });

/// A cluster's IPv4 pod range. The first fifteen sixteenths are node prefixes; the last sixteenth
/// holds service addresses.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "Prefix4")]
pub struct Range4(Prefix4);

impl TryFrom<Prefix4> for Range4 {
    type Error = RangeError;

    fn try_from(prefix: Prefix4) -> Result<Self, RangeError> {
        Self::new(prefix)
    }
}

/// Why a prefix cannot be a pod range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RangeError {
    /// It is shorter than /10 or longer than /16.
    #[error("the prefix length must be from /10 (15,360 nodes) to /16 (240 nodes)")]
    Length,
    /// It has loopback, link-local, multicast or reserved addresses.
    #[error("the range must not include loopback, link-local, multicast or reserved addresses")]
    NotUnicast,
}

impl Range4 {
    /// A range of 240 to 15,360 nodes.
    ///
    /// # Errors
    /// [`RangeError`].
    pub fn new(prefix: Prefix4) -> Result<Self, RangeError> {
        let first = prefix.network();
        let last = Ipv4Addr::from_bits(prefix.net | !mask4(prefix.len));
        if !(10..=16).contains(&prefix.len) {
            return Err(RangeError::Length);
        }
        let odd = |a: Ipv4Addr| a.is_loopback() || a.is_link_local() || a.octets()[0] == 0;
        if odd(first) || odd(last) || first.octets()[0] >= 224 {
            return Err(RangeError::NotUnicast);
        }
        Ok(Self(prefix))
    }

    pub fn prefix(self) -> Prefix4 {
        self.0
    }

    /// How many node prefixes it has.
    pub fn nodes(self) -> u16 {
        // A range is /10 or longer, so this is at most 2^14.
        let all = 1u16 << (24 - self.0.len);
        all - all / 16
    }

    /// The node prefix with this index; `None` from [`Range4::nodes`] on.
    pub fn node(self, index: u16) -> Option<Prefix4> {
        (index < self.nodes()).then(|| Prefix4 { net: self.0.net | u32::from(index) << 8, len: 24 })
    }

    /// The index of the node prefix that holds `addr`.
    pub fn index(self, addr: Ipv4Addr) -> Option<u16> {
        if !self.contains(addr) {
            return None;
        }
        let index = u16::try_from((addr.to_bits() & !mask4(self.0.len)) >> 8).ok()?;
        (index < self.nodes()).then_some(index)
    }

    /// The index of a node prefix; `None` for any other prefix.
    pub fn index_of(self, prefix: Prefix4) -> Option<u16> {
        if prefix.len == 24 { self.index(prefix.network()) } else { None }
    }

    /// Whether the range contains `addr`, as a node or service address.
    pub fn contains(self, addr: Ipv4Addr) -> bool {
        self.0.contains(addr)
    }

    /// The addresses of services: its last sixteenth.
    pub fn services(self) -> Prefix4 {
        let len = self.0.len + 4;
        Prefix4 { net: self.0.net | (mask4(len) & !mask4(self.0.len)), len }
    }
}

impl fmt::Display for Range4 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for Range4 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// An IPv4 prefix; host bits are zero.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Prefix4 {
    net: u32,
    len: u8,
}

impl Prefix4 {
    /// The prefix that holds `addr`; `None` if `len` is over 32.
    pub fn new(addr: Ipv4Addr, len: u8) -> Option<Self> {
        (len <= 32).then(|| Self { net: addr.to_bits() & mask4(len), len })
    }

    pub fn contains(self, addr: Ipv4Addr) -> bool {
        addr.to_bits() & mask4(self.len) == self.net
    }

    /// Whether the two have an address in common.
    pub fn overlaps(self, other: Self) -> bool {
        let len = self.len.min(other.len);
        (self.net ^ other.net) & mask4(len) == 0
    }

    /// The address at offset `at`, wrapping at the end of the prefix.
    pub fn address(self, at: u32) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.net | (at & !mask4(self.len)))
    }

    pub fn network(self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.net)
    }

    /// The number of fixed bits.
    pub fn len(self) -> u8 {
        self.len
    }

    /// Whether it is 0.0.0.0/0.
    pub fn is_empty(self) -> bool {
        self.len == 0
    }

    /// The node's own address in it (`mesh0`, gateway of its pods).
    pub fn gateway(self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.net | 1)
    }
}

/// An IPv6 prefix; host bits are zero.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Prefix6 {
    net: u128,
    len: u8,
}

impl Prefix6 {
    /// The prefix that holds `addr`; `None` if `len` is over 128.
    pub fn new(addr: Ipv6Addr, len: u8) -> Option<Self> {
        (len <= 128).then(|| Self { net: addr.to_bits() & mask6(len), len })
    }

    pub fn contains(self, addr: Ipv6Addr) -> bool {
        addr.to_bits() & mask6(self.len) == self.net
    }

    pub fn network(self) -> Ipv6Addr {
        Ipv6Addr::from_bits(self.net)
    }

    /// The number of fixed bits.
    pub fn len(self) -> u8 {
        self.len
    }

    /// Whether it is ::/0.
    pub fn is_empty(self) -> bool {
        self.len == 0
    }

    /// The node's own address in it (`mesh0`, gateway of its pods).
    pub fn gateway(self) -> Ipv6Addr {
        Ipv6Addr::from_bits(self.net | 1)
    }
}

fn mask4(len: u8) -> u32 {
    u32::MAX.checked_shl(32 - u32::from(len)).unwrap_or(0)
}

fn mask6(len: u8) -> u128 {
    u128::MAX.checked_shl(128 - u32::from(len)).unwrap_or(0)
}

/// A prefix that could not be parsed: not `address/length`, or host bits set.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a prefix in CIDR notation (expected address/length without host bits)")]
pub struct BadPrefix(String);

macro_rules! text_form {
    ($prefix:ty, $addr:ty) => {
        impl fmt::Display for $prefix {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}/{}", self.network(), self.len)
            }
        }

        impl fmt::Debug for $prefix {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }

        impl FromStr for $prefix {
            type Err = BadPrefix;

            fn from_str(text: &str) -> Result<Self, BadPrefix> {
                let bad = || BadPrefix(text.chars().take(64).collect());
                let (addr, len) = text.split_once('/').ok_or_else(bad)?;
                let addr: $addr = addr.parse().map_err(|_| bad())?;
                let len: u8 = len.parse().map_err(|_| bad())?;
                let prefix = Self::new(addr, len).ok_or_else(bad)?;
                if prefix.network() == addr { Ok(prefix) } else { Err(bad()) }
            }
        }

        impl TryFrom<String> for $prefix {
            type Error = BadPrefix;

            fn try_from(text: String) -> Result<Self, BadPrefix> {
                text.parse()
            }
        }

        impl From<$prefix> for String {
            fn from(prefix: $prefix) -> String {
                prefix.to_string()
            }
        }
    };
}

text_form!(Prefix4, Ipv4Addr);
text_form!(Prefix6, Ipv6Addr);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_prefixes_and_their_indexes_are_inverse() {
        for range in ["10.128.0.0/10", "172.16.0.0/12", "192.168.0.0/16"] {
            let range = Range4::new(range.parse().unwrap()).unwrap();
            for index in [0, 1, 200, 239, range.nodes() - 1] {
                let prefix = range.node(index).unwrap();
                assert_eq!(range.index_of(prefix), Some(index), "{range}");
                assert_eq!(range.index(prefix.gateway()), Some(index));
                assert!(!range.services().overlaps(prefix));
            }
            assert_eq!(range.node(range.nodes()), None);
            assert_eq!(range.index(range.services().network()), None, "no node has them");
            assert_eq!(range.index_of(range.prefix()), None);
            assert_eq!(range.index(Ipv4Addr::new(100, 128, 0, 1)), None);
        }
        assert_eq!(OVERLAY4.node(15_359).unwrap().to_string(), "100.123.255.0/24");
        assert_eq!(OVERLAY4.services().to_string(), "100.124.0.0/14");
        assert_eq!(OVERLAY4.services().address(0x5_0007).to_string(), "100.125.0.7");
    }

    #[test]
    fn invalid_ranges_are_rejected() {
        for bad in ["10.0.0.0/8", "10.1.2.0/24", "127.0.0.0/16", "169.254.0.0/16", "224.0.0.0/10"] {
            assert!(Range4::new(bad.parse().unwrap()).is_err(), "{bad}");
        }
        let prefix = |text: &str| text.parse::<Prefix4>().unwrap();
        assert!(prefix("10.0.0.0/8").overlaps(prefix("10.128.0.0/10")));
        assert!(prefix("10.128.7.0/24").overlaps(prefix("10.128.0.0/10")));
        assert!(!prefix("10.64.0.0/10").overlaps(prefix("10.128.0.0/10")));
    }

    #[test]
    fn text_form_is_strict() {
        assert_eq!("100.64.3.0/24".parse::<Prefix4>().unwrap(), OVERLAY4.node(3).unwrap());
        for bad in ["100.64.3.1/24", "100.64.3.0", "100.64.3.0/33", "x/24", "fd00::1/96"] {
            assert!(bad.parse::<Prefix4>().is_err(), "{bad}");
        }
        let six: Prefix6 = "fd00:1:2::/48".parse().unwrap();
        assert_eq!(six.to_string(), "fd00:1:2::/48");
        assert!(six.contains("fd00:1:2:3::4".parse().unwrap()));
        assert!("::/129".parse::<Prefix6>().is_err());
        assert!("::/0".parse::<Prefix6>().unwrap().contains("1::".parse().unwrap()));
    }
}
