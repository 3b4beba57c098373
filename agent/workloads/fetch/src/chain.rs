//! Chained distribution: when many nodes want one layer, each streams it from the previous
//! requester while that is still receiving it.
//!
//! ```text
//!  n2 requests from n1: served             n1 ──▶ n2 ──▶ n3 ──▶ n4
//!  n3 requests from n1: redirected to n2   All finish at about the same time, and each
//!  n4 requests from n1: redirected to n3   link carries the layer once per direction.
//! ```
//!
//! Only the first node keeps state, and may lose it: a requester whose predecessor fails comes back
//! and is served directly. No IO; the caller passes the time.

use std::time::{Duration, Instant};

use client::types::Link;
use compact::BTreeMap;
use imagefs::Digest;

/// Smaller layers are served directly, since a redirect would take longer.
pub const CHAIN_BYTES_MIN: u64 = 4 << 20;
/// After this many nodes a new chain starts, which limits the effect of one slow link.
const LENGTH_MAX: usize = 16;
/// A node that joined longer ago may have deleted the layer again.
const CHAIN_TIMEOUT: Duration = Duration::from_secs(60);
/// When full, the least recently joined chain is dropped.
const CHAINS_MAX: usize = 256;

#[derive(Debug)]
struct Chain {
    last: Link,
    length: usize,
    joined_at: Instant,
}

/// The last link of each chain that begins here.
#[derive(Debug, Default)]
pub struct Chains(BTreeMap<Digest, Chain>);

impl Chains {
    /// Appends a node to a layer's chain and returns its predecessor; `None` means this node.
    pub fn join(&mut self, layer: &Digest, link: Link, now: Instant) -> Option<Link> {
        let chain = self.0.get_mut(layer).filter(|chain| {
            let fresh = now.saturating_duration_since(chain.joined_at) < CHAIN_TIMEOUT;
            fresh && chain.length < LENGTH_MAX && chain.last.node != link.node
        });
        if let Some(chain) = chain {
            (chain.length, chain.joined_at) = (chain.length + 1, now);
            return Some(std::mem::replace(&mut chain.last, link));
        }
        if self.0.len() >= CHAINS_MAX
            && let Some(oldest) = self.0.iter().min_by_key(|(_, chain)| chain.joined_at)
        {
            let oldest = *oldest.0;
            self.0.remove(&oldest);
        }
        self.0.insert(*layer, Chain { last: link, length: 1, joined_at: now });
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(n: usize) -> Link {
        Link { node: format!("n{n}"), addr: ([10, 0, 0, 1], 7402).into() }
    }

    #[test]
    fn each_requester_is_redirected_to_the_previous_one() {
        let (mut chains, layer, now) = (Chains::default(), Digest::of(b"a"), Instant::now());
        let sent: Vec<_> = (0..20).map(|n| chains.join(&layer, link(n), now)).collect();
        for (n, to) in sent.iter().enumerate() {
            // Every sixteenth begins a chain.
            assert_eq!(*to, (n % LENGTH_MAX != 0).then(|| link(n - 1)), "{n}");
        }
        assert_eq!(chains.join(&layer, link(19), now), None, "nobody is sent to itself");
        assert_eq!(chains.join(&layer, link(1), now + CHAIN_TIMEOUT), None, "too long ago");
        assert_eq!(chains.join(&Digest::of(b"b"), link(2), now), None, "another layer");
        for n in 0..u32::try_from(2 * CHAINS_MAX).unwrap() {
            chains.join(&Digest::of(&n.to_le_bytes()), link(0), now);
        }
        assert!(chains.0.len() <= CHAINS_MAX);
    }
}
