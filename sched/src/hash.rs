//! Stable 64-bit hashes. They decide who coordinates and are compared between nodes of different
//! builds, so they never change: FNV-1a with a final avalanche (Murmur3's `fmix64`). Not keyed: the
//! names come from authenticated members and signed specs.

/// Hashes parts; a separator keeps `("ab", "c")` and `("a", "bc")` apart.
#[must_use]
pub fn stable(parts: &[&[u8]]) -> u64 {
    Prefix::new(parts).avalanche()
}

/// The first parts of many [`stable`] hashes, hashed once.
#[derive(Clone, Copy)]
pub(crate) struct Prefix(u64);

impl Prefix {
    pub(crate) fn new(parts: &[&[u8]]) -> Self {
        parts.iter().fold(Self(0xcbf2_9ce4_8422_2325), |prefix, part| prefix.and(part))
    }

    pub(crate) fn finish(self, last: &[u8]) -> u64 {
        self.and(last).avalanche()
    }

    fn and(self, part: &[u8]) -> Self {
        let step = |h: u64, byte: u8| (h ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
        Self(step(part.iter().fold(self.0, |h, byte| step(h, *byte)), 0xff))
    }

    fn avalanche(self) -> u64 {
        let h = (self.0 ^ (self.0 >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
        let h = (h ^ (h >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
        h ^ (h >> 33)
    }
}

/// A node's rendezvous weight for an app: the highest coordinates it.
#[must_use]
pub fn rank(namespace: &str, app: &str, node: &str) -> u64 {
    ranks(namespace, app)(node)
}

/// [`rank`] for many nodes.
pub(crate) fn ranks(namespace: &str, app: &str) -> impl Fn(&str) -> u64 + use<> {
    let prefix = Prefix::new(&[b"rank", namespace.as_bytes(), app.as_bytes()]);
    move |node| prefix.finish(node.as_bytes())
}

#[cfg(test)]
mod tests {
    #[test]
    fn values_never_change() {
        assert_eq!(super::rank("default", "hello", "n1"), 0x7d65_4faa_93ea_533d);
        assert_ne!(super::stable(&[b"ab", b"c"]), super::stable(&[b"a", b"bc"]));
    }
}
