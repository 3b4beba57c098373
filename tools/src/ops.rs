//! The operations: functions that take plain parameters and return typed results. They are in
//! layered crates, from `ops_context` up to `serve`.
//!
//! They parse no command line and print nothing. Notes and warnings go to a [`report::Reporter`],
//! and the progress of a long operation to a callback.

pub use ops_admin::{
    backup, boot, doctor, flock, ingress, invite, machine, monitor, node, remove, restore, sync,
    system_app, up, upgrade,
};
pub use ops_context::{
    context, cosign, dev_flocks, failure, flocks, gather, input, lease, net, report, site, ssh,
};
pub use ops_deploy::{app, deploy, list, namespace, project, release, specs, volumes};
#[cfg(target_os = "linux")]
pub use ops_dev as dev;
pub use ops_objects::{image, pod, registry, registry_server, values};
pub use serve;
