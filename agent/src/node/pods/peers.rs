//! The file in each pod that lists the replicas of its app.

use client::types::Peer;
use compact::{BTreeMap, BTreeSet};
use pods::peers::{App, PeerFiles, Text, WRITE_EVERY_US};
use pods::worker::{Job, PEERS_NAME};

use super::LocalPods;
use crate::node::network::AddressOwner;
use crate::node::{Cluster, Network, Outbox};

/// The pause between two batches, for each step of [`Cluster::batch_factor`], grows with the lists:
/// every node with a pod of an app reads all of the app's claims.
const PAUSE_US_PER_BYTE: u64 = 30;
const PAUSE_MAX_US: u64 = 600_000;

impl LocalPods {
    pub(crate) fn peers_changed(&mut self) {
        self.peer_files.changed();
    }

    pub(crate) fn peer_files_written(&mut self, failed: &[String]) {
        self.peer_files.written(failed);
    }

    /// Rewrites the files that are out of date, if that is due.
    pub(crate) fn update_peer_files(
        &mut self,
        cluster: &Cluster,
        network: &Network,
        out: &mut Outbox,
    ) {
        let now_us = self.clock.now_us();
        if self.peer_files.next_deadline().is_none_or(|at| at > now_us) {
            return;
        }
        // A pod that is not prepared yet gets its file with its directory.
        let made = self.pods.iter().filter(|(_, pod)| pod.plan.is_none());
        let pods: Vec<(String, App)> =
            made.map(|(claim, pod)| (claim.clone(), app_of(pod.record()))).collect();
        let apps: BTreeSet<&App> = pods.iter().map(|(_, app)| app).collect();
        let texts = peer_lists(&apps, cluster, network);
        let bytes = texts.values().map(Vec::len).sum::<usize>() as u64;
        let pause_us = (bytes * PAUSE_US_PER_BYTE).clamp(WRITE_EVERY_US, PAUSE_MAX_US);

        let pods = pods.iter().map(|(claim, app)| (claim.as_str(), app));
        let files: Vec<_> = self
            .peer_files
            .batch(now_us, texts, pods)
            .into_iter()
            .map(|(claim, text)| (self.pod_dir(&claim).join("info").join(PEERS_NAME), claim, text))
            .map(|(path, claim, text)| (claim, path, text))
            .collect();
        self.peer_files.pause_until(
            now_us + pause_us * (cluster.batch_factor() - 1) + cluster.overload_pause_us(),
        );
        if files.is_empty() {
            return;
        }
        let claims: Vec<String> = files.iter().map(|(claim, ..)| claim.clone()).collect();
        if out.submit_job(Job::WritePeerFiles { files }).is_err() {
            self.peer_files.refused(&claims);
        }
    }
}

/// The file's content for a new pod.
pub(super) fn initial(
    files: &mut PeerFiles,
    claim: &sched::Claim,
    cluster: &Cluster,
    network: &Network,
) -> Text {
    let app = (claim.spec.namespace.clone(), claim.spec.app.clone());
    let text =
        peer_lists(&BTreeSet::from([&app]), cluster, network).remove(&app).unwrap_or_default();
    files.first(&claim.id, &app, text)
}

/// The JSON list of replicas of each of these apps.
fn peer_lists(
    apps: &BTreeSet<&App>,
    cluster: &Cluster,
    network: &Network,
) -> BTreeMap<App, Vec<u8>> {
    let peer = |AddressOwner { record, is_unreachable, .. }| Peer {
        pod: record.pod_name(),
        node: record.node.clone(),
        ip: record.ip.clone(),
        ready: !is_unreachable && cluster.sched.is_ready(&record),
    };
    let text = |app: &App| {
        let owners = network.address_owners(app, cluster).into_values();
        // Strings and booleans only: serialising them cannot fail.
        serde_json::to_vec(&owners.map(peer).collect::<Vec<_>>()).unwrap_or_default()
    };
    apps.iter().map(|app| ((*app).clone(), text(app))).collect()
}

fn app_of(record: &sched::ClaimRecord) -> App {
    (record.namespace.clone(), record.app.clone())
}
