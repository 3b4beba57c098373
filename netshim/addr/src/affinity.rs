//! Session affinity between the ingress and its node's service table.
//!
//! The ingress connects to service addresses from one address for all its clients. It tells the
//! table who a connection is for in two fields of the IPv4 header that a socket may set: a DSCP of
//! the pool for local use (`xxxx11`, RFC 2474, section 6), and a TTL of 128 or more.

/// One of 2,048 classes of clients. Each leads to the same replica on every node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Affinity(u16);

impl Affinity {
    /// The class of a client. Nodes of all versions must agree on it.
    #[must_use]
    pub fn of(client: u64) -> Self {
        Self((client.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 53) as u16)
    }

    /// The type-of-service byte and the TTL.
    #[must_use]
    pub fn to_header(self) -> (u8, u8) {
        (((self.0 >> 7) as u8) << 4 | 0b1100, self.0 as u8 | 0x80)
    }

    #[must_use]
    pub fn from_header(tos: u8, ttl: u8) -> Option<Self> {
        let is_marked = tos & 0b1100 == 0b1100 && ttl >= 0x80;
        is_marked.then(|| Self(u16::from(tos >> 4) << 7 | u16::from(ttl & 0x7f)))
    }

    #[must_use]
    pub fn number(self) -> u16 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_class_survives_the_header_and_ordinary_packets_have_none() {
        for class in (0..2048).map(Affinity) {
            let (tos, ttl) = class.to_header();
            assert_eq!(Affinity::from_header(tos, ttl), Some(class));
        }
        for (tos, ttl) in [(0, 64), (0, 255), (0x10, 128), (0xb8, 255), (0x0c, 64)] {
            assert_eq!(Affinity::from_header(tos, ttl), None);
        }
    }
}
