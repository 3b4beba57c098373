//! Decides whether this node boots other machines, and keeps its boot server running.

use std::sync::PoisonError;
use std::time::Instant;

use events::Condition;
use netboot::serve::Interface;
use setup::boot_facts::Net;

use super::{RETRY_INTERVAL, Watcher};
use crate::error::ApiError;
use crate::features::{BootServer, has};
use crate::machine::peer_server::{Plan, Process};
use crate::node::Cluster;
use crate::state::ServerState;

/// How many nodes of a subnet answer machines that boot.
const SERVERS_MAX: usize = 3;

impl Watcher {
    /// Starts or stops the boot server. Returns whether this node can run one.
    pub(super) async fn serve_peers(
        &mut self,
        shared: &ServerState,
        net: &Net,
    ) -> Result<bool, ApiError> {
        if !has(BootServer) {
            return Ok(false);
        }
        let interface =
            hardware::ports::untagged(crate::node::rack_file::SYS.as_ref(), &net.device);
        let is_able = self.disks.is_some()
            && !self.rack.text.is_empty()
            && Interface::find(Some(&interface)).is_ok();
        let prefix = net.prefix;
        let elect = move |cluster: &Cluster| {
            is_server(cluster, prefix).then(|| cluster.config.gossip_addr())
        };
        let seed = if is_able && self.rack_error.is_none() {
            shared.core.read(elect).await?
        } else {
            None
        };
        // An operator's `boot serve --on` has the ports.
        let is_free = shared.machine.netboot.turn.available_permits() > 0;
        let plan = seed.zip(self.disks.as_ref()).filter(|_| is_free).map(|(seed, disks)| Plan {
            disk: disks.first.clone(),
            slot: disks.default.name().into(),
            rack: self.rack.text.clone(),
            interface,
            seed,
            // `quelea-netd` stores only the infinite leases of `boot serve --dhcp`.
            leases: disks
                .files
                .0
                .keys()
                .any(|name| name.starts_with("lease-") && !name.contains('.')),
        });
        let mut server = shared.machine.peer_server.lock().unwrap_or_else(PoisonError::into_inner);
        self.server_error.take_if(|(at, _)| at.elapsed() >= RETRY_INTERVAL);
        let mut error = server.as_mut().and_then(Process::failure);
        server.take_if(|running| error.is_some() || Some(&running.plan) != plan.as_ref());
        if let Some(plan) =
            plan.filter(|_| server.is_none() && error.is_none() && self.server_error.is_none())
        {
            *server = Process::start(plan).inspect_err(|it| error = Some(it.to_string())).ok();
        }
        if let Some(error) = error {
            self.server_error = Some((Instant::now(), Condition::NetbootServerFailed { error }));
        }
        Ok(is_able && self.server_error.is_none())
    }
}

/// Whether this node is among the first live ones of its subnet and architecture that can boot
/// others.
fn is_server(cluster: &Cluster, prefix: u8) -> bool {
    let subnet = |address: std::net::IpAddr| match address {
        std::net::IpAddr::V4(ip) => ip.to_bits().checked_shr(32 - u32::from(prefix.min(32))),
        std::net::IpAddr::V6(_) => None,
    };
    let arch = |name: &str| cluster.nodes.get(name).and_then(|record| record.labels.get("arch"));
    let is_before = |member: &&gossip::Member| {
        *member.name < *cluster.name()
            && member.state.is_live()
            && subnet(member.addr.ip()) == subnet(cluster.config.address)
            && arch(&member.name) == arch(cluster.name())
            && cluster.nodes.get(&*member.name).is_some_and(|record| record.boots_peers)
    };
    cluster.gossip().members().filter(is_before).nth(SERVERS_MAX - 1).is_none()
}
