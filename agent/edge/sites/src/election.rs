//! The election of gateways. Every node computes it from the membership; there are no votes, and
//! it does no harm if two nodes disagree for a while.

use crate::Candidate;

/// The gateways of one site.
pub const GATEWAYS: usize = 3;
/// Nodes with this label are elected first. Its value may be their public address.
pub const LABEL: &str = "site-gateway";
/// The gateways and standbys that other sites are told of.
const CONTACTS_MAX: usize = 8;

/// The gateways, followed by their standbys.
///
/// The nodes with the oldest keys win, so new machines do not displace all those that the other
/// sites know. Racks that have no gateway yet come first.
#[must_use]
pub fn rank(candidates: &[Candidate]) -> Vec<&Candidate> {
    let mut rest: Vec<&Candidate> = candidates.iter().collect();
    let mut ranked: Vec<&Candidate> = Vec::new();
    while ranked.len() < CONTACTS_MAX {
        let in_rack = |node: &Candidate| ranked.iter().filter(|c| c.rack == node.rack).count();
        let best = (0..).zip(&rest).min_by_key(|(_, node)| {
            (!node.preferred, in_rack(node), node.key.rev, node.name.as_str())
        });
        let Some((at, _)) = best else { break };
        ranked.push(rest.swap_remove(at));
    }
    ranked
}
