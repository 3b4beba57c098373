//! Many nodes that want one layer at once: each takes it from the one that asked before it, while it still arrives there.
//!
//! ```text
//!  n2 asks n1 ─▶ gets it        n1 ──▶ n2 ──▶ n3 ──▶ n4
//!  n3 asks n1 ─▶ "ask n2"       the last has it about when the first has,
//!  n4 asks n1 ─▶ "ask n3"       and no node's link carries it twice in one direction
//! ```
//!
//! Only the node that is asked first keeps a note, and it may lose it: whoever gets nothing from the one that it was sent to comes back
//! and is served. Pure: a time goes in.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use client::types::Link;
use imagefs::Digest;

/// Smaller layers are sent at once: asking twice would take longer.
pub const WORTH_BYTES: u64 = 4 << 20;
/// Nodes in one chain; the next begins another, so that one slow link slows down so many.
const LENGTH_MAX: usize = 16;
/// Who asked longer ago may have given the layer back.
const FRESH: Duration = Duration::from_secs(60);
/// Layers with a chain; the one that was asked for longest ago goes.
const CHAINS_MAX: usize = 256;

#[derive(Debug)]
struct Chain {
    last: Link,
    length: usize,
    asked: Instant,
}

/// The last link of each chain that begins here.
#[derive(Debug, Default)]
pub struct Chains(BTreeMap<Digest, Chain>);

impl Chains {
    /// Adds a node that wants a layer. Whom it is to ask; none: this node.
    pub fn join(&mut self, layer: &Digest, link: Link, now: Instant) -> Option<Link> {
        let chain = self.0.get_mut(layer).filter(|chain| {
            let fresh = now.saturating_duration_since(chain.asked) < FRESH;
            fresh && chain.length < LENGTH_MAX && chain.last.node != link.node
        });
        if let Some(chain) = chain {
            (chain.length, chain.asked) = (chain.length + 1, now);
            return Some(std::mem::replace(&mut chain.last, link));
        }
        if self.0.len() >= CHAINS_MAX
            && let Some(oldest) = self.0.iter().min_by_key(|(_, chain)| chain.asked)
        {
            let oldest = *oldest.0;
            self.0.remove(&oldest);
        }
        self.0.insert(*layer, Chain { last: link, length: 1, asked: now });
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
    fn each_is_sent_to_the_one_before_it() {
        let (mut chains, layer, now) = (Chains::default(), Digest::of(b"a"), Instant::now());
        let sent: Vec<_> = (0..20).map(|n| chains.join(&layer, link(n), now)).collect();
        for (n, to) in sent.iter().enumerate() {
            // Every sixteenth begins a chain.
            assert_eq!(*to, (n % LENGTH_MAX != 0).then(|| link(n - 1)), "{n}");
        }
        assert_eq!(chains.join(&layer, link(19), now), None, "nobody is sent to itself");
        assert_eq!(chains.join(&layer, link(1), now + FRESH), None, "too long ago");
        assert_eq!(chains.join(&Digest::of(b"b"), link(2), now), None, "another layer");
        for n in 0..u32::try_from(2 * CHAINS_MAX).unwrap() {
            chains.join(&Digest::of(&n.to_le_bytes()), link(0), now);
        }
        assert!(chains.0.len() <= CHAINS_MAX);
    }
}
