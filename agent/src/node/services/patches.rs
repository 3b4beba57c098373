//! Updating a large app's entry by the nodes on which its pods have changed. Reading all its claims
//! for each change would make the cost of a rollout grow with the square of its size.

use compact::{BTreeMap, BTreeSet};
use netshim::names::Directory;
use sched::ClaimRef;

use super::directory::BackendOptions;
use crate::node::Cluster;
use crate::node::cluster::AppKey;

/// A smaller app is read whole. Unit tests compare each update with a whole one, so they patch all.
const PODS_MIN: usize = if cfg!(test) { 0 } else { 16 };

/// What has changed in an app since its entry was made.
pub(super) struct Patch<'a> {
    pub(super) nodes: BTreeSet<&'a str>,
    /// All of the app's pods on those nodes.
    pub(super) claims: Vec<ClaimRef<'a>>,
}

pub(super) type Patches<'a> = BTreeMap<AppKey, Patch<'a>>;

/// For each entry that can be patched: the position in the scheduler's change log at which it was
/// made, and with which options.
#[derive(Default)]
pub(super) struct Patchable(BTreeMap<AppKey, (u64, BackendOptions)>);

impl Patchable {
    /// More than their claims may have changed for these apps.
    pub(super) fn forget(&mut self, apps: &BTreeSet<AppKey>) {
        self.0.retain(|key, _| !apps.contains(key));
    }

    /// Notes that the entries of these apps are current.
    pub(super) fn note(
        &mut self,
        apps: &BTreeSet<AppKey>,
        directory: &Directory,
        cluster: &Cluster,
    ) {
        for key in apps {
            let by_slot =
                directory.apps.get(key).filter(|it| !it.borrowed && it.pod_labels.is_empty());
            match by_slot.filter(|entry| (PODS_MIN..).contains(&entry.pods.len())) {
                Some(_) => self.0.insert(
                    key.clone(),
                    (cluster.sched.changes(), BackendOptions::own(key, cluster)),
                ),
                None => self.0.remove(key),
            };
        }
    }

    /// The patches of those apps that need not be read whole.
    pub(super) fn patches<'a>(&self, apps: &BTreeSet<AppKey>, cluster: &'a Cluster) -> Patches<'a> {
        let patch = |key: &AppKey| {
            let (cursor, _) =
                self.0.get(key).filter(|it| it.1 == BackendOptions::own(key, cluster))?;
            let nodes = cluster.sched.changed_nodes(&key.0, &key.1, *cursor)?;
            let claims =
                nodes.iter().flat_map(|node| cluster.sched.claims_at(&key.0, &key.1, node));
            let claims = Vec::from_iter(claims);
            // A daemon's pod changes the labels of all others.
            claims.iter().all(|pod| !pod.daemon).then(|| (key.clone(), Patch { nodes, claims }))
        };
        apps.iter().filter_map(patch).collect()
    }
}
