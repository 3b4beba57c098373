//! Passes the nodes' signed addresses to gossip, and what gossip has found about NAT to this node's
//! record (ADR 048).

use std::net::IpAddr;

use gossip::{Gossip, Input};
use sched::record::NEIGHBOURS_MAX;

use crate::Shell;

/// The value of [`sched::record::Reach::neighbours`].
#[must_use]
pub fn neighbours(gossip: &Gossip) -> Option<Vec<String>> {
    gossip.routes().find(|(_, route)| route.is_behind_nat)?;
    let direct = gossip.routes().filter(|(member, it)| it.addr == member.addr && !it.is_behind_nat);
    Some(direct.take(NEIGHBOURS_MAX).map(|(member, _)| member.name.to_string()).collect())
}

pub(crate) fn node_changed(shell: &mut impl Shell, name: &str) {
    let Some(record) = shell.node_record(name) else { return };
    let (mut local, translated) = (record.reach.local.clone(), &record.reach.translated);
    if *shell.gossip().me().name == *name {
        // The kernel may send from any of them.
        local.extend(record.addresses.iter().copied().map(IpAddr::V4));
        local.extend(record.addresses6.iter().copied().map(IpAddr::V6));
    }
    if !shell.gossip().has_addresses(name, &local, translated) {
        shell.feed_gossip(Input::Addresses { name, local: &local, translated });
    }
}
