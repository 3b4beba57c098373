//! Checks the type of each key. A list in place of a map would otherwise be read as empty.

use crate::Error;
use crate::schema::ENTRIES_MAX;
use crate::yaml::{Key, Node, Value};

const TOP: [&str; 9] = [
    "configs", "include", "models", "name", "networks", "secrets", "services", "version", "volumes",
];
/// Lists of texts.
const WORDS: [&str; 17] = [
    "cap_add",
    "cap_drop",
    "command",
    "device_cgroup_rules",
    "dns",
    "dns_opt",
    "dns_search",
    "entrypoint",
    "expose",
    "external_links",
    "group_add",
    "label_file",
    "links",
    "profiles",
    "security_opt",
    "tmpfs",
    "volumes_from",
];
/// Lists whose entries are maps after `canonical`.
const TABLES: [&str; 5] = ["configs", "env_file", "ports", "secrets", "volumes"];
const MAPS: [&str; 16] = [
    "annotations",
    "blkio_config",
    "build",
    "credential_spec",
    "depends_on",
    "deploy",
    "develop",
    "environment",
    "extra_hosts",
    "healthcheck",
    "labels",
    "logging",
    "networks",
    "storage_opt",
    "sysctls",
    "ulimits",
];
const TEXTS: [&str; 27] = [
    "container_name",
    "cpu_shares",
    "cpus",
    "cpuset",
    "hostname",
    "image",
    "init",
    "ipc",
    "mem_limit",
    "mem_reservation",
    "memswap_limit",
    "network_mode",
    "pid",
    "pids_limit",
    "platform",
    "privileged",
    "pull_policy",
    "read_only",
    "restart",
    "scale",
    "shm_size",
    "stdin_open",
    "stop_grace_period",
    "stop_signal",
    "tty",
    "user",
    "working_dir",
];

/// The length of a short form, such as a command line. Each of its parts becomes a value.
const SHORT_FORM_BYTES_MAX: usize = 128 << 10;

/// Checks the lengths of a service's lists, maps and short forms, before and after merging.
pub(crate) fn check_lengths(service: &Node) -> Result<(), Error> {
    for (key, node) in service.entries().iter().filter(|(key, _)| !key.name.starts_with("x-")) {
        if node.items().len().max(node.entries().len()) > ENTRIES_MAX {
            let message = format!("`{}` has more than {ENTRIES_MAX} entries", key.name);
            return Err(Error::at(&key.at, message));
        }
        let short_forms = match key.name.as_str() {
            "command" | "entrypoint" => std::slice::from_ref(node),
            "volumes" => node.items(),
            _ => &[],
        };
        if short_forms.iter().filter_map(Node::literal).map(str::len).sum::<usize>()
            > SHORT_FORM_BYTES_MAX
        {
            let message = format!("`{}` is longer than {SHORT_FORM_BYTES_MAX} bytes", key.name);
            return Err(Error::at(&key.at, message));
        }
    }
    Ok(())
}

fn wrong(key: &Key, wanted: &str, node: &Node) -> Error {
    Error::at(&node.at, format!("`{}` expects {wanted}, found {}", key.name, node.kind()))
}

/// Checks a whole document, whose services are in their long form.
pub(crate) fn check(document: &Node) -> Result<(), Error> {
    for (key, section) in document.entries() {
        let name = key.name.as_str();
        if name.starts_with("x-") {
            continue;
        }
        if !TOP.contains(&name) {
            let error =
                Error::at(&key.at, format!("unknown top-level key `{name}` in the Compose file"));
            return Err(error.help("if this is a service, indent it under `services:`"));
        }
        let is_section =
            matches!(name, "configs" | "networks" | "secrets" | "services" | "volumes");
        if !is_section || section.is_null() {
            continue;
        }
        if !matches!(section.value, Value::Map(_)) {
            return Err(wrong(key, "a map", section));
        }
        for (key, entry) in section.entries() {
            match entry.value {
                Value::Map(_) if name == "services" => service(entry)?,
                Value::Map(_) | Value::Null => {}
                _ => return Err(wrong(key, "a map", entry)),
            }
        }
    }
    Ok(())
}

fn service(service: &Node) -> Result<(), Error> {
    for (key, node) in service.entries() {
        let name = key.name.as_str();
        if node.is_null() {
            continue;
        }
        if WORDS.contains(&name) || TABLES.contains(&name) {
            let Value::List(list) = &node.value else { return Err(wrong(key, "a list", node)) };
            let is_table = TABLES.contains(&name);
            let wrong_item =
                list.iter().find(|item| is_table != matches!(item.value, Value::Map(_)));
            if let Some(item) = wrong_item.filter(|item| is_table || item.scalar().is_none()) {
                return Err(wrong(key, "strings", item));
            }
        } else if MAPS.contains(&name) {
            if !matches!(node.value, Value::Map(_)) {
                return Err(wrong(key, "a map", node));
            }
        } else if TEXTS.contains(&name) && node.scalar().is_none() {
            return Err(wrong(key, "a single value", node));
        }
    }
    Ok(())
}
