//! The cargo features of this build (docs/reference/minimal-node.md).
//!
//! Code asks [`has`] at a feature's entry points, and link-time optimisation drops what is behind
//! them. So every build compiles all code, and no combination of features can fail to.

use sched::spec::BuildFeature;
pub use sched::spec::BuildFeature::{BootServer, Gateway, Ingress, Storage};
use setup::config::NodeConfig;

use crate::error::ApiError;
use crate::node::SurvivingPod;

#[inline(always)]
#[must_use]
pub fn has(feature: BuildFeature) -> bool {
    let is_built = match feature {
        BootServer => cfg!(feature = "boot-server"),
        Gateway => cfg!(feature = "gateway"),
        Ingress => cfg!(feature = "ingress"),
        Storage => cfg!(feature = "storage"),
    };
    is_built && !failpoint::is_minimal()
}

pub(crate) fn missing() -> impl Iterator<Item = BuildFeature> {
    BuildFeature::ALL.into_iter().filter(|feature| !has(*feature))
}

/// The answer to a request for a missing feature.
pub(crate) fn refusal(node: &str, feature: BuildFeature) -> ApiError {
    let message = format!(
        "the build of node {node} lacks the feature `{feature}`; use another node (`--node`), or \
         give this one the default build"
    );
    ApiError(client::ErrorCode::Conflict, message)
}

/// Refuses to take over what this build could not look after: volumes would get no backups and
/// replicas no votes, and an ingress would keep its old routes.
pub(crate) fn check_inheritance(config: &NodeConfig, pods: &[SurvivingPod]) -> anyhow::Result<()> {
    let NodeConfig { state, run, .. } = config;
    let uses_storage = || {
        !storage::volumes::list(state).is_empty()
            || !storage::pools::list(state).is_empty()
            || crate::replicas::has_memberships(state)
            || pods.iter().any(|pod| pod.checkpoint.has_network_volumes)
    };
    anyhow::ensure!(
        has(Storage) || !uses_storage(),
        "this node has volumes or pools, but this build lacks the feature `storage`; start the \
         default build, and move or delete them first"
    );
    anyhow::ensure!(
        has(Ingress) || !run.join("ingress").exists(),
        "this node runs the ingress, but this build lacks the feature `ingress`; \
         start the default build, or reboot the machine"
    );
    Ok(())
}
