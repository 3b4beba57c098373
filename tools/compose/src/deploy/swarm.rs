//! Tells a stack of Docker Swarm from a project of Docker Compose, which heals nothing.

use crate::load::Project;
use crate::yaml::Node;

/// Whether a service has a key of `deploy` that Docker Compose ignores.
pub(crate) fn has_keys(service: &Node) -> bool {
    ["placement", "update_config", "labels", "endpoint_mode"]
        .iter()
        .any(|key| service.get("deploy").is_some_and(|deploy| deploy.get(key).is_some()))
}

/// Whether the file has keys that only Swarm reads, and no condition in `depends_on`, which Swarm
/// refuses.
pub(crate) fn is_stack(project: &Project) -> bool {
    let services = || project.services().iter().map(|(_, service)| service);
    let is_for_swarm = |service: &Node| {
        has_keys(service)
            || ["deploy.mode", "deploy.rollback_config"]
                .iter()
                .any(|key| service.at_path(key).is_some())
    };
    let mut drivers = project.section("networks").iter().filter_map(|(_, it)| it.text_at("driver"));
    let dependencies = services().filter_map(|it| it.get("depends_on")).flat_map(Node::entries);
    let mut conditions = dependencies.filter_map(|(_, how)| how.text_at("condition"));
    (services().any(is_for_swarm) || drivers.any(|driver| driver == "overlay"))
        && conditions.all(|condition| condition == "service_started")
}
