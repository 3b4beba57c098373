//! Keeps the addresses of replicas that never have two pods, such as the members of a database.
//! Those often store each other's addresses, and do not meet again if all change at once.

use events::Event;
use netshim::ipam::PodAddr;
use sched::ClaimRecord;

use super::Network;
use crate::node::{Cluster, Outbox};

/// The file in the state directory. Each line is `ADDRESS NAMESPACE/APP.SLOT`.
const NAME: &str = "replica-addresses";

/// The name under which a pod's address is kept, if it is.
pub(super) fn replica_name(pod: &ClaimRecord, cluster: &Cluster) -> Option<String> {
    let spec = cluster.sched.spec_of(&pod.namespace, &pod.app)?;
    (spec.is_exclusive() && !spec.kind.is_work())
        .then(|| format!("{}/{}.{}", pod.namespace, pod.app, pod.slot))
}

impl Network {
    pub(super) fn load_replica_addresses(&mut self, cluster: &Cluster) {
        let Some(addresses) = &mut self.addresses else { return };
        let text = std::fs::read_to_string(cluster.config.state.join(NAME)).unwrap_or_default();
        for (ip, replica) in text.lines().filter_map(|line| line.split_once(' ')) {
            ip.parse().into_iter().for_each(|ip| _ = addresses.keep(ip, replica));
        }
    }

    /// Reserves a pod's address for its successors. It writes only at a replica's first start here.
    pub(crate) fn keep_address(
        &mut self,
        addr: PodAddr,
        pod: &ClaimRecord,
        cluster: &Cluster,
        out: &mut Outbox,
    ) {
        let Some((all, name)) = self.addresses.as_mut().zip(replica_name(pod, cluster)) else {
            return;
        };
        if !all.keep(addr.ip4, &name) {
            return;
        }
        all.retain_kept(&|replica| {
            let app = replica.rsplit_once('.').and_then(|(app, _)| app.split_once('/'));
            app.is_some_and(|(namespace, app)| cluster.sched.spec_of(namespace, app).is_some())
        });
        let text = String::from_iter(all.kept().map(|(ip, replica)| format!("{ip} {replica}\n")));
        let path = cluster.config.state.join(NAME);
        if let Err(error) = identity::write_public(&path, text.as_bytes()) {
            let event = Event::PodAddressNotKept { error: error.to_string() };
            out.event(crate::events::About::pod(pod), event);
        }
    }
}
