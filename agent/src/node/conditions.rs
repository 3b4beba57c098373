//! The condition for missing cgroup support.

use containers::cgroup::{self, Cgroups, MissingSupport};
use events::Condition;

/// The condition for missing cgroup support, if any is missing.
pub(crate) fn cgroup_condition(cgroups: Option<&Cgroups>) -> Option<Condition> {
    Some(match cgroup::missing_support(cgroups)? {
        MissingSupport::NoCgroupV2 => Condition::CgroupsUnavailable {},
        MissingSupport::Controllers { root, controllers } => Condition::CgroupControllersMissing {
            path: root.display().to_string(),
            controllers: controllers.join(", "),
        },
    })
}
