//! The keys of Compose files that no reader consumes.

use compact::BTreeSet;

use super::{Audit, Effect, Rules};
use crate::load::Project;
use crate::note::Notes;

const RULES: Rules = &[
    (
        "file.name file.version ports.name ports.app_protocol ports.mode=ingress \
         depends_on.required=true depends_on.restart=false env_file.required \
         bind.create_host_path=true bind.recursive=enabled bind.propagation=rprivate \
         bind.propagation=private volumes.consistency bind.selinux \
         volumes.driver=local ipam.driver=default enable_ipv4=true",
        Effect::None,
    ),
    (
        "labels attachable enable_ipv6 networks.priority networks.gw_priority secrets.name \
         configs.name service.build logging.options com.docker.network.bridge.name \
         com.docker.network.driver.mtu driver_opts.encrypted enable_icc=true \
         enable_ip_masquerade=true host_binding_ipv4=0.0.0.0",
        Effect::Needless,
    ),
    (
        "host_binding_ipv4",
        Effect::Restriction("published ports are open on all addresses; put it in each of `ports`"),
    ),
    (
        "enable_icc enable_ip_masquerade",
        Effect::Restriction("use separate networks, or `internal: true`"),
    ),
    (
        "ipam.config ipam.driver ipam.options",
        Effect::Differs(
            "pods get addresses from the flock's range, except a fixed one on a macvlan or ipvlan \
             network; connect to services by name",
        ),
    ),
    ("ports.mode", Effect::Differs("the port is open on every node, and leads to any replica")),
    ("depends_on.restart", Effect::Differs("a service is not restarted with its dependencies")),
    ("depends_on.required", Effect::Differs("the service waits even if this dependency fails")),
    (
        "restart_policy.delay restart_policy.window",
        Effect::Differs(
            "restarts back off from 200ms to 30s; see `quelea app spec --help backoff`",
        ),
    ),
    (
        "update_config.delay update_config.max_failure_ratio",
        Effect::Differs("an update proceeds as pods become ready, and stops when one fails"),
    ),
    (
        "blkio_config",
        Effect::Differs(
            "the first limit of each kind applies, to the disk of the container's files",
        ),
    ),
    ("extra_hosts", Effect::Differs("only one address is used for each name")),
    ("bind.create_host_path", Effect::Differs("a missing directory becomes an empty volume")),
    (
        "bind.propagation",
        Effect::Lacking(
            "mount propagation is not supported; later mounts on the node are not visible in the \
             container",
        ),
    ),
    ("file.models", Effect::Lacking("models are not supported; run the model server as a service")),
];

/// Notes the unread keys of a translated project, and returns the needless ones.
pub(crate) fn check(project: &Project, notes: &mut Notes) -> BTreeSet<String> {
    let mut audit = Audit::new(RULES, notes);
    for (key, service) in project.services() {
        audit.check("service", &key.name, service);
    }
    for section in ["networks", "volumes", "secrets", "configs"] {
        let used = references(project, section);
        for (key, node) in project.section(section) {
            match used.contains(&key.name) {
                true => audit.check(section, &key.name, node),
                // Docker Compose does not create it either.
                false => node.consume(),
            }
        }
    }
    for (kind, node) in &project.directives {
        audit.check(kind, "", node);
    }
    audit.check("file", "", &project.root);
    audit.needless
}

/// The entries of a top-level section that services use.
fn references(project: &Project, section: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for (_, service) in project.services() {
        let keys = service.get(section).map(|node| node.entries()).unwrap_or_default();
        names.extend(keys.iter().map(|(key, _)| key.name.clone()));
        names.extend(service.items_at(section).iter().filter_map(|item| item.text_at("source")));
        if section == "networks" && keys.is_empty() {
            names.insert("default".into());
        }
    }
    names
}
