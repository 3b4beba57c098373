//! Ends the pod of `quelea app run-once` with its client.
//!
//! The pod's first session holds its lease. `quelea` opens an idle one for that as soon as the pod
//! is placed; for an older client it is the command itself.

use std::sync::{Arc, Weak};

use pods::Input;

use super::LocalPods;
use crate::node::{Cluster, Error, Outbox};

/// How long a pod waits for its client once it runs, or after its agent has restarted.
const CLIENT_WAIT_US: u64 = 30_000_000;

/// Keeps a one-off pod running until it is dropped.
pub(crate) type Lease = Arc<()>;

#[derive(Default)]
pub(super) struct Client {
    lease: Option<Weak<()>>,
    awaited_since_us: Option<u64>,
}

impl Client {
    fn connect(&mut self) -> Lease {
        let lease = Lease::default();
        self.lease.get_or_insert_with(|| Arc::downgrade(&lease));
        lease
    }

    fn is_gone(&mut self, now_us: u64) -> bool {
        match &self.lease {
            Some(lease) => lease.strong_count() == 0,
            None => now_us >= *self.awaited_since_us.get_or_insert(now_us) + CLIENT_WAIT_US,
        }
    }
}

/// Only the first lease of a one-off pod has an effect.
pub(crate) fn lease(pods: &mut LocalPods, namespace: &str, pod: &str) -> Result<Lease, Error> {
    let claim = pods.find(namespace, pod)?;
    Ok(pods.pods.get_mut(&claim).map(|pod| pod.client.connect()).unwrap_or_default())
}

pub(in crate::node) fn end_without_client(
    pods: &mut LocalPods,
    now_us: u64,
    cluster: &Cluster,
    out: &mut Outbox,
) {
    let mut ends = Vec::new();
    for (claim, pod) in &mut pods.pods {
        let spec = cluster.sched.spec_of(&pod.record().namespace, &pod.record().app);
        let Some(spec) = spec.filter(|spec| spec.runs_as().is_some()) else { continue };
        // An older client connects only after the init containers.
        let is_due = pod.client.lease.is_some() || pod.mains_run();
        if is_due && spec.containers.iter().any(|it| it.standby) && pod.client.is_gone(now_us) {
            let (claim, reason) = (claim.clone(), "its client has disconnected".to_owned());
            ends.push(Input::Complete { claim, reason, grace_ms: spec.grace_ms() });
        }
    }
    ends.into_iter().for_each(|input| pods.step(input, out));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_session_keeps_the_pod() {
        let mut client = Client::default();
        assert!(!client.is_gone(0));
        let first = client.connect();
        drop(client.connect());
        assert!(!client.is_gone(2 * CLIENT_WAIT_US));
        let _visitor = client.connect();
        drop(first);
        assert!(client.is_gone(2 * CLIENT_WAIT_US));
    }

    #[test]
    fn a_client_that_never_connects_is_given_up() {
        let mut client = Client::default();
        let times = [5, CLIENT_WAIT_US, CLIENT_WAIT_US + 5];
        assert_eq!(times.map(|now_us| client.is_gone(now_us)), [false, false, true]);
    }
}
