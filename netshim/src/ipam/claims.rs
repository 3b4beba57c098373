//! All nodes' claims to IPv4 prefixes, and conflict resolution.

use std::sync::Arc;

use compact::{BTreeMap, Sort as _};

use super::{PREFIX4_COUNT, hash};

/// The order in which a node tries prefixes. It derives from the node's name and visits each index
/// once.
#[derive(Debug, Clone, Copy)]
pub(super) struct Probes {
    first: u16,
    /// Odd, so coprime to the power of two that is the number of prefixes.
    step: u16,
}

impl Probes {
    pub(super) fn of(node: &str) -> Self {
        let digest = hash(&[b"quelea ipam", node.as_bytes()]);
        let number = |at: usize| u16::from_be_bytes([digest[at], digest[at + 1]]);
        Self { first: number(0) % PREFIX4_COUNT, step: number(2) | 1 }
    }

    /// The index at this place of the order.
    pub(super) fn index(self, place: u16) -> u16 {
        self.first.wrapping_add(place.wrapping_mul(self.step)) % PREFIX4_COUNT
    }

    /// The place of this index: the inverse of [`Probes::index`].
    pub(super) fn place(self, index: u16) -> u16 {
        // Newton's iteration for the inverse modulo 2^16: an odd number is its own inverse modulo
        // 8, and each step doubles the correct bits.
        let inverse = (0..3).fold(self.step, |inverse, _| {
            inverse.wrapping_mul(2u16.wrapping_sub(self.step.wrapping_mul(inverse)))
        });
        index.wrapping_sub(self.first).wrapping_mul(inverse) % PREFIX4_COUNT
    }
}

/// The claims in the map, one per node.
#[derive(Debug, Clone)]
pub(super) struct Claims {
    /// The number of prefixes in the cluster's range.
    nodes: u16,
    by_node: BTreeMap<Arc<str>, u16>,
    /// The claimants of each index with its position in their probe order, sorted so that the
    /// holder is first.
    by_index: BTreeMap<u16, Vec<(u16, Arc<str>)>>,
}

impl Claims {
    /// No claims yet, in a range of so many prefixes.
    pub(super) fn new(nodes: u16) -> Self {
        Self { nodes, by_node: BTreeMap::new(), by_index: BTreeMap::new() }
    }

    /// Sets or removes a node's claim, and returns the previous one.
    pub(super) fn set(&mut self, node: &str, index: Option<u16>) -> Option<u16> {
        let old = self.by_node.remove(node);
        if let Some(claimants) = old.and_then(|old| self.by_index.get_mut(&old)) {
            claimants.retain(|(_, name)| &**name != node);
        }
        if let Some(old) = old
            && self.by_index.get(&old).is_some_and(Vec::is_empty)
        {
            self.by_index.remove(&old);
        }
        if let Some(index) = index {
            let node: Arc<str> = node.into();
            let claimants = self.by_index.entry(index).or_default();
            claimants.push((Probes::of(&node).place(index), node.clone()));
            claimants.stable_sort();
            self.by_node.insert(node, index);
        }
        old
    }

    /// What a node claims, whether it holds it or not.
    pub(super) fn of(&self, node: &str) -> Option<u16> {
        self.by_node.get(node).copied()
    }

    /// Whether this node's claim to the index is the one that counts.
    pub(super) fn holds(&self, node: &str, index: u16) -> bool {
        self.claimants(index).first().is_some_and(|(_, first)| &**first == node)
    }

    /// The strongest claimant to an index other than `node`.
    pub(super) fn other(&self, node: &str, index: u16) -> Option<&str> {
        self.claimants(index).iter().map(|(_, name)| &**name).find(|name| *name != node)
    }

    /// The node that wins this index against `node`, if there is one.
    pub(super) fn stronger(&self, node: &str, index: u16) -> Option<&str> {
        let (place, name) = self.claimants(index).iter().find(|(_, name)| &**name != node)?;
        ((*place, &**name) < (Probes::of(node).place(index), node)).then_some(&**name)
    }

    /// The first index in the node's order that nobody else claims.
    pub(super) fn first_free(&self, node: &str) -> Option<u16> {
        let probes = Probes::of(node);
        (0..PREFIX4_COUNT)
            .map(|place| probes.index(place))
            .find(|index| *index < self.nodes && self.other(node, *index).is_none())
    }

    fn claimants(&self, index: u16) -> &[(u16, Arc<str>)] {
        self.by_index.get(&index).map_or(&[], Vec::as_slice)
    }
}

#[cfg(test)]
mod tests {
    use compact::BTreeSet;

    use super::*;

    #[test]
    fn the_probe_order_visits_each_prefix_once_and_is_invertible() {
        for node in ["n1", "n2", "a-longer-name", "z"] {
            let probes = Probes::of(node);
            let mut met = BTreeSet::new();
            for place in 0..PREFIX4_COUNT {
                let index = probes.index(place);
                assert!(index < PREFIX4_COUNT && met.insert(index));
                assert_eq!(probes.place(index), place, "{node} {index}");
            }
        }
    }

    /// Each of 1,000 nodes in turn is the attacker. It repeatedly claims every prefix that it can
    /// win, and each displaced node claims the next free one.
    #[test]
    fn a_compromised_node_displaces_few_nodes() {
        let names: Vec<String> = (0..1000).map(|n| format!("node-{n:03}")).collect();
        let mut flock = Claims::new(PREFIX4_COUNT);
        // The worst case: each later node has a lower name, and so wins ties.
        for name in names.iter().rev() {
            let index = flock.first_free(name);
            flock.set(name, index);
        }
        // A claim wins only against a node that probes the prefix at the same position or later, so
        // the attacker's later positions can be skipped.
        const PLACES: u16 = 50;
        let late = |name: &String| {
            flock.of(name).is_none_or(|at| Probes::of(name).place(at) >= PLACES / 2)
        };
        assert!(!names.iter().any(late));
        let (mut total, mut most) = (0, 0);
        for thief in &names {
            let own = flock.set(thief, None);
            let mut taken: Vec<(String, u16)> = Vec::new();
            let mut place = 0;
            while place < PLACES {
                let index = Probes::of(thief).index(place);
                place += 1;
                let Some(victim) = flock.other(thief, index).map(str::to_owned) else { continue };
                let again = taken.iter().any(|(name, at)| *name == victim && *at == index);
                if again || flock.stronger(thief, index).is_some() {
                    continue;
                }
                flock.set(thief, Some(index));
                let next = flock.first_free(&victim);
                flock.set(&victim, next);
                taken.push((victim, index));
                // The attacker may win the victim's new prefix too.
                place = 0;
            }
            flock.set(thief, None);
            (total, most) = (total + taken.len(), most.max(taken.len()));
            for (victim, index) in taken.into_iter().rev() {
                flock.set(&victim, Some(index));
            }
            flock.set(thief, own);
        }
        println!("driven out by 1,000 thieves together: {total}, by the luckiest: {most}");
        assert!(total <= 40 && most <= 2, "{total} {most}");
    }
}
