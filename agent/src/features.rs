//! The cargo features of this build (docs/reference/minimal-node.md).
//!
//! Code asks [`has`] at a feature's entry points, and link-time optimisation drops what is behind
//! them. So every build compiles all code, and no combination of features can fail to.

use sched::spec::BuildFeature;
pub use sched::spec::BuildFeature::{BootServer, Gateway, Ingress, Storage};

use crate::error::ApiError;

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
