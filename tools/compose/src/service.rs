//! Translates the keys of one Compose service.

use sched::spec::host_access::{NETWORK, PID, PRIVILEGED};
use sched::spec::{PUBLISH_MAX, template, units};

use crate::app::{Cx, PARSE_STEPS, caps, name, sysctl};
use crate::environment::environment;
use crate::mounts::{From, files, mount_entry};
use crate::note::{DOCKER_SOCKET, SANDBOX, SECCOMP, SECURITY_MODULES, Weight, is_sandbox};
use crate::scalar::truth;
use crate::write::{Container, Document, Table, Toml};
use crate::yaml::{Key, Node};
use crate::{Error, deploy, devices, health, host_access, ports, tmpfs};

/// Keys that can be dropped without loss, or whose meaning is covered elsewhere.
const NEEDLESS: [&str; 14] = [
    "annotations",
    "attach",
    "cgroup",
    "cgroup_parent",
    "develop",
    "expose",
    "isolation",
    "mac_address",
    "mem_swappiness",
    "memswap_limit",
    "pull_refresh_after",
    "storage_opt",
    "userns_mode",
    "uts",
];
/// Keys that other modules read.
const ELSEWHERE: [&str; 12] = [
    "build",
    "cap_add",
    "cap_drop",
    "container_name",
    "pull_policy",
    "depends_on",
    "env_file",
    "environment",
    "image",
    "links",
    "volumes",
    "volumes_from",
];
/// Compose keys without an equivalent, each with its alternative.
const LACKING: [(&str, &str); 11] = [
    ("cpu_rt_period", "real-time CPU scheduling is not supported"),
    ("cpu_rt_runtime", "real-time CPU scheduling is not supported"),
    ("credential_spec", "this Windows-only key is not supported"),
    ("device_cgroup_rules", "device cgroup rules are not supported; list the devices in `devices`"),
    (
        "external_links",
        "external links are not supported; connect to NAME.NAMESPACE, such as db.shop",
    ),
    ("label_file", "label files are not read; put the labels for routes into `labels`"),
    ("models", "models are not supported; run the model server as a separate service"),
    (
        "oom_kill_disable",
        "the OOM killer cannot be disabled; a container that exceeds its memory limit is killed",
    ),
    ("pre_start", "this hook is not supported; run the command in the entrypoint"),
    ("provider", "provider services are not supported; only containers can run"),
    ("runtime", "other container runtimes are not supported; the built-in one is used"),
];

/// The service that is being translated.
pub(crate) struct Scope<'a> {
    pub(crate) service: &'a str,
    pub(crate) node: &'a Node,
    pub(crate) document: &'a mut Document,
    /// Init containers get no ports and no probes.
    pub(crate) is_init: bool,
}

/// Translates a service into a container; pod-wide keys go into the document.
pub(crate) fn container(cx: &mut Cx<'_>, scope: &mut Scope<'_>) -> Result<Container, Error> {
    let mut container = Container::default();
    let (service, node) = (scope.service, scope.node);
    container.table.set("name", name(service));
    container.table.set("image", cx.image(service, node)?);
    if scope.is_init {
        container.table.set("role", "init");
    }
    // These come first, for a readable spec.
    for key in ["entrypoint", "command", "user", "working_dir"] {
        if let Some(node) = node.get(key) {
            program(&mut container.table, key, node);
        }
    }
    if !scope.is_init {
        health::ready(cx, service, node, &mut container.table)?;
        health::restart(cx, service, node, &mut container.table);
    }
    for (key, value) in node.entries() {
        other(cx, scope, &mut container.table, key, value)?;
    }
    cx.project.budget.spend(PARSE_STEPS * node.items_at("cap_add").len());
    caps(&mut cx.notes, service, (node.get("cap_add"), node.get("cap_drop")), &mut container.table);
    scope.document.publish.extend(cx.routes.of(service));
    mounts(cx, scope, &mut container.table)?;
    container.env = environment(cx, node)?;
    devices::translate(&mut cx.notes, service, node, &mut container)?;
    note_differences(cx, service, node, &container);
    Ok(container)
}

/// Notes the values that are converted, but act otherwise under Docker.
fn note_differences(cx: &mut Cx<'_>, service: &str, node: &Node, container: &Container) {
    let mut note = |key, text| cx.notes.add(Weight::Differs, key, service, &node.at, text);
    let list = |key| match container.table.get(key) {
        Some(Toml::List(list)) => Some(list),
        _ => None,
    };
    if list("args").is_some_and(Vec::is_empty) && list("command").is_none() {
        note("command", "an empty one clears the image's CMD; leave the key out to keep that");
    }
    let lacks_size = |it: &Toml| matches!(it, Toml::Table(tmpfs) if tmpfs.get("size").is_none());
    if list("tmpfs").is_some_and(|all| all.iter().any(lacks_size)) {
        note("tmpfs", "it holds 64 MiB; for more, add an option such as `size=1g`");
    }
    let variables = node.get("environment").map(Node::entries).unwrap_or_default();
    let texts = variables.iter().map(|(_, value)| value).chain(node.get("hostname"));
    if texts
        .filter_map(Node::literal)
        .any(|it| it.contains(".Task.Slot") || it.contains(".Service.Name"))
    {
        note(
            "templates",
            "`.Service.Name` lacks the stack's name, and `.Task.Slot` is not filled in; \
                           $QUELEA_SLOT counts the replicas from 0",
        );
    }
}

/// Sets the replica count. Only the service that names the pod decides it.
pub(crate) fn replicas(cx: &mut Cx<'_>, scope: &mut Scope<'_>, key: &Key, count: u64) {
    if cx.is_lead(scope.service) {
        let word = if cx.is_job(scope.service) { "completions" } else { "replicas" };
        if count != 1 {
            scope.document.top.set(word, count);
        }
    } else if count != 1 {
        let note = "the replica count is ignored: this service runs in another service's pod; set \
            the count on that service";
        cx.notes.add(Weight::Differs, &key.name, scope.service, &key.at, note);
    }
}

fn strings(node: &Node) -> Vec<String> {
    node.items().iter().filter_map(Node::scalar).collect()
}

fn program(table: &mut Table, key: &str, node: &Node) {
    // An empty text is a variable that is not set.
    if node.is_null() || node.scalar().is_some_and(|text| text.is_empty()) {
        return;
    }
    let words = || strings(node).iter().map(|word| template::escape(word)).collect::<Vec<_>>();
    match key {
        // Docker reads this as no entrypoint.
        "entrypoint" if words() == [""] => table.set("command", Vec::<String>::new()),
        "entrypoint" => table.set("command", words()),
        "command" => table.set("args", words()),
        "user" => table.set("user", node.scalar().unwrap_or_default()),
        _ => table.set("workdir", node.scalar().unwrap_or_default()),
    }
}

fn other(
    cx: &mut Cx<'_>,
    scope: &mut Scope<'_>,
    table: &mut Table,
    key: &Key,
    value: &Node,
) -> Result<(), Error> {
    let service = scope.service;
    let text = value.scalar().unwrap_or_default();
    let name = key.name.as_str();
    match name {
        "entrypoint" | "command" | "user" | "working_dir" | "healthcheck" | "restart" => {}
        _ if ELSEWHERE.contains(&name) || name.starts_with("x-") => {}
        // Nothing, or a variable that is not set.
        _ if value.is_null() || (value.literal() == Some("") && value.marks().is_checked) => {}
        // The loader has applied them.
        "profiles" => value.consume(),
        "cgroup" | "uts" | "userns_mode" if text == "host" => {
            let note = "this namespace of the host is not supported; the pod gets its own";
            cx.notes.add(Weight::Lacking, &format!("{name}: host"), service, &key.at, note);
        }
        _ if NEEDLESS.contains(&name) => {
            value.consume();
            cx.needless(name);
        }
        "ports" => {
            if !scope.is_init {
                publish(cx, service, value, scope.document);
            }
        }
        "deploy" => deploy::deploy(cx, scope, table, value)?,
        "scale" => replicas(cx, scope, key, number(value)?),
        "networks" => cx.networks(service, value),
        "network_mode" if text == "host" => host_access::add(table, NETWORK),
        "pid" if text == "host" => host_access::add(table, PID),
        "privileged" if truth(&text) == Some(true) => host_access::add(table, PRIVILEGED),
        "network_mode" => network_mode(cx, service, value),
        "labels" => deploy::labels(cx, service, value),
        "read_only" | "init" if truth(&text) == Some(true) => table.set(name, true),
        "init" if truth(&text) == Some(false) => {
            let change = ("init: false", "the program is not PID 1");
            if !cx.keeps((service, scope.node), change, |_, it| it.init) {
                table.set(name, false);
            }
        }
        "read_only" | "privileged" if truth(&text) == Some(false) => {}
        "tty" if truth(&text) == Some(true) => table.set("stdin", "terminal"),
        "stdin_open" if truth(&text) == Some(true) => {
            if table.get("stdin").is_none() {
                table.set("stdin", "pipe");
            }
        }
        "use_api_socket" if truth(&text) == Some(true) => {
            cx.notes.add(Weight::Blocker, name, service, &key.at, DOCKER_SOCKET);
        }
        "tty" | "stdin_open" | "use_api_socket" => {}
        "post_start" | "pre_stop" if !scope.is_init => {
            crate::lifecycle::compose_hooks(name, value, table)?;
        }
        "post_start" | "pre_stop" => {
            value.consume();
            let note = "this service runs as an init container, which has no hooks";
            cx.notes.add(Weight::Lacking, name, service, &key.at, note);
        }
        "stop_signal" => table.set_in("stop", "signal", text.trim_start_matches("SIG")),
        "stop_grace_period" => table.set_in("stop", "grace", duration(value)?),
        "mem_limit" | "cpus" | "cpu_count" | "cpu_quota" | "cpu_shares" | "shm_size"
            if text.parse::<f64>().is_ok_and(|unlimited| unlimited <= 0.0) => {}
        "mem_limit" => table.set("memory", size(value)?),
        "shm_size" => {
            let bytes = size(value)?;
            table.push("tmpfs", Table::default().with("path", "/dev/shm").with("size", bytes));
        }
        "tmpfs" => {
            for item in value.items() {
                let text = item.scalar().unwrap_or_default();
                let (path, options) = text.split_once(':').unwrap_or((&text, ""));
                table.push("tmpfs", tmpfs::entry(path, options, service, &item.at, &mut cx.notes));
            }
        }
        "ulimits" => table.set("rlimits", rlimits(value)),
        "cpus" => table.set("cpu_max", float(value)?),
        "cpu_count" => table.set("cpu_max", float(value)?),
        "cpu_quota" => {
            let period = scope.node.integer_at::<i64>("cpu_period").filter(|period| *period > 0);
            let period = period.unwrap_or(100_000) as f64;
            if let Some(quota) = value.parsed(|text| text.parse::<f64>().ok()) {
                table.set("cpu_max", Toml::Float((quota / period * 1000.0).round() / 1000.0));
            }
        }
        "cpu_period" if scope.node.get("cpu_quota").is_none() => cx.needless(name),
        "cpu_period" => {}
        "cpu_percent" => cx.notes.add(
            Weight::Lacking,
            name,
            service,
            &key.at,
            "this Windows-only key is not supported; use `cpus`",
        ),
        "cpu_shares" => {
            if let Some(shares) = value.parsed(|text| text.parse::<f64>().ok()) {
                table.set("cpu", Toml::Float((shares / 1024.0 * 1000.0).round().max(1.0) / 1000.0));
            }
        }
        "cpuset" => table.set("cpuset", text),
        "pids_limit" => {
            if let Some(pids) = value.integer::<i64>().filter(|pids| *pids > 0) {
                table.set("pids", pids.unsigned_abs());
            }
        }
        "oom_score_adj" => oom_score_adj(cx, service, value, table)?,
        "platform" => platform(scope.document, &text),
        "security_opt" => security(cx, service, value, table),
        // `devices::translate` reads these.
        "devices" | "gpus" => {}
        "runtime" if matches!(text.as_str(), "nvidia" | "runc") => {}
        "runtime" if is_sandbox(&text) => cx.notes.unenforced(name, service, &key.at, SANDBOX),
        "secrets" | "configs" => cx.given(service, name, value, table)?,
        "logging" => logging(cx, service, value, table),
        "extra_hosts" => hosts(value, scope.document),
        "blkio_config" => blkio(value, table)?,
        "pid" | "ipc" => namespace(cx, service, key, &text, scope.document),
        "sysctls" => {
            cx.project.budget.spend(PARSE_STEPS * value.entries().len());
            for (key, value) in value.entries() {
                sysctl(&mut cx.notes, service, &key.name, value, scope.document);
            }
        }
        "group_add" => table.set("groups", strings(value)),
        "hostname" | "domainname" => cx.host_name(service, key, &text, scope.document),
        "mem_reservation" => {
            let note = "memory reservations are ignored; a container is scheduled by its memory limit \
                 or, without one, by its actual use";
            cx.notes.add(Weight::Differs, name, service, &key.at, note);
        }
        "dns" | "dns_search" | "dns_opt" => {
            value.consume();
            let note = "custom DNS settings are ignored; the node's resolvers are used";
            cx.notes.add(Weight::Differs, name, service, &key.at, note);
        }
        _ => {
            value.consume();
            match LACKING.iter().find(|(other, _)| *other == name) {
                Some((_, note)) => cx.notes.add(Weight::Lacking, name, service, &key.at, *note),
                None => {
                    let note = "unknown service key; check the spelling";
                    cx.notes.change("unknown-keys", name, service, &key.at, note);
                }
            }
        }
    }
    Ok(())
}

fn oom_score_adj(
    cx: &mut Cx<'_>,
    service: &str,
    value: &Node,
    table: &mut Table,
) -> Result<(), Error> {
    let is_negative = value.scalar().is_some_and(|text| text.parse().is_ok_and(|n: i64| n < 0));
    if is_negative {
        let note = "a negative `oom_score_adj` becomes 0, so that pods are OOM-killed before the \
                 node's own processes";
        cx.notes.add(Weight::Differs, "oom_score_adj", service, &value.at, note);
    }
    table.set("oom_score_adj", if is_negative { 0 } else { number(value)? });
    Ok(())
}

pub(crate) fn number(node: &Node) -> Result<u64, Error> {
    let text = node.scalar().unwrap_or_default();
    let number = text.parse().ok().or_else(|| node.integer());
    number.ok_or_else(|| {
        Error::at(&node.at, format!("expected a whole number of 0 or more, found `{text}`"))
    })
}

pub(crate) fn float(node: &Node) -> Result<Toml, Error> {
    let text = node.scalar().unwrap_or_default();
    let number: Option<f64> =
        text.parse().ok().filter(|number: &f64| number.is_finite() && *number >= 0.0);
    let number =
        number.ok_or_else(|| Error::at(&node.at, format!("`{text}` is not a valid number")))?;
    Ok(if number.fract() == 0.0 { Toml::Number(number as u64) } else { Toml::Float(number) })
}

/// A size as Docker reads it, all units powers of two, in a unit of specs.
pub(crate) fn size(node: &Node) -> Result<String, Error> {
    let text = node.scalar().unwrap_or_default();
    bytes(&text).map(shown_size).ok_or_else(|| {
        let error = Error::at(&node.at, format!("`{text}` is not a valid size"));
        error.help("sizes are written 512m, 1.5g or 64kb")
    })
}

pub(crate) fn bytes(text: &str) -> Option<u64> {
    let (digits, unit) = text.split_at(text.rfind(|c: char| c.is_ascii_digit() || c == '.')? + 1);
    let shift = match unit.trim().to_ascii_lowercase().trim_end_matches("ib").trim_end_matches('b')
    {
        "" => 0,
        "k" => 10,
        "m" => 20,
        "g" => 30,
        "t" => 40,
        _ => return None,
    };
    let number = digits.parse().ok().filter(|number: &f64| *number >= 0.0)?;
    Some((number * (1_u64 << shift) as f64) as u64)
}

fn shown_size(bytes: u64) -> String {
    let units = [(40, "Ti"), (30, "Gi"), (20, "Mi"), (10, "Ki")];
    let even =
        units.iter().find(|(shift, _)| bytes >> shift > 0 && bytes.trailing_zeros() >= *shift);
    even.map_or_else(|| bytes.to_string(), |(shift, unit)| format!("{}{unit}", bytes >> shift))
}

pub(crate) fn milliseconds(node: &Node) -> Result<u64, Error> {
    let text = node.scalar().unwrap_or_default();
    units::duration_ms(&text).map_err(|error| Error::at(&node.at, error.to_string()))
}

pub(crate) fn duration(node: &Node) -> Result<String, Error> {
    milliseconds(node).map(units::show_duration)
}

fn rlimits(value: &Node) -> Table {
    let mut table = Table::default();
    for (key, limit) in value.entries() {
        let one = |text: String| if text == "-1" { "unlimited".to_owned() } else { text };
        let of = |key: &str| limit.get(key).and_then(Node::scalar).map(one);
        let text = match (limit.scalar().map(one), of("soft"), of("hard")) {
            (Some(both), ..) => both,
            (_, Some(soft), Some(hard)) if soft != hard => format!("{soft}:{hard}"),
            (_, soft, hard) => soft.or(hard).unwrap_or_default(),
        };
        match text.parse::<u64>() {
            Ok(number) => table.set(&key.name, number),
            Err(_) => table.set(&key.name, text),
        }
    }
    table
}

fn publish(cx: &mut Cx<'_>, service: &str, value: &Node, document: &mut Document) {
    for item in value.items() {
        let text = |key: &str| item.get(key).and_then(Node::scalar).unwrap_or_default();
        let Some((to, to_end)) = ports::range(&text("target")) else { continue };
        let [published, protocol, address] = ["published", "protocol", "host_ip"].map(text);
        let Some((port, end)) = ports::range(&published) else {
            let note = "a port without a host port is reachable only by other apps; use `quelea \
                        pod port-forward` to reach it";
            cx.notes.add(Weight::Differs, "ports", service, &item.at, note);
            continue;
        };
        if cx.routes.replaces(service, port) {
            let note =
                "the built-in ingress replaces this proxy on ports 80 and 443; remove the service";
            cx.notes.add(Weight::Differs, "ports: 80, 443", service, &item.at, note);
            continue;
        }
        let protocol = protocol.to_ascii_lowercase();
        if !matches!(protocol.as_str(), "" | "tcp" | "udp") {
            let note = "only TCP and UDP ports are published";
            cx.notes.add(Weight::Lacking, &format!("ports: {protocol}"), service, &item.at, note);
            continue;
        }
        let is_range = end > port && to_end > to;
        let mut port = port;
        // For a range that maps to one port, Docker picks a free one.
        if end > port && !is_range {
            let app = document.top.text("app").unwrap_or_default();
            let target = ports::free::Target { app, port: to, is_tcp: protocol != "udp" };
            let kept = cx.ports.keep(target, port..=end);
            port = kept.or_else(|| cx.ports.take(target, port..=end)).unwrap_or(port);
        }
        let mut table = Table::default().with("port", u64::from(port));
        if is_range {
            table.set("end_port", u64::from(end));
        }
        if to != port {
            table.set("to", u64::from(to));
        }
        if protocol == "udp" {
            table.set("protocol", "udp");
        }
        ports::bind(&mut table, &address, service, &item.at, &mut cx.notes);
        // A list that is too long is refused, unless a range replaces its entries.
        if document.publish.len() > PUBLISH_MAX && !is_range {
            document.publish.push(table);
        } else if !document.publish.iter().any(|other| covers(other, &table)) {
            document.publish.retain(|other| !covers(&table, other));
            document.publish.push(table);
        }
    }
}

/// Whether one `[[publish]]` entry forwards all ports of another, to the same targets.
fn covers(outer: &Table, inner: &Table) -> bool {
    let ports = |table: &Table| {
        let number = |key| match table.get(key) {
            Some(Toml::Number(number)) => Some(*number),
            _ => None,
        };
        let port = number("port")?;
        Some((port, number("end_port").unwrap_or(port), number("to").unwrap_or(port)))
    };
    let Some(((first, last, to), (port, end, target))) = ports(outer).zip(ports(inner)) else {
        return false;
    };
    ["protocol", "address"].iter().all(|key| outer.get(key) == inner.get(key))
        && first <= port
        && end <= last
        && to + (port - first) == target
}

fn network_mode(cx: &mut Cx<'_>, service: &str, value: &Node) {
    if value.scalar().is_some_and(|mode| mode.starts_with("container:")) && cx.is_lead(service) {
        let note = "only services of the same file can share a network; use network_mode: \
                    service:NAME";
        cx.notes.add(Weight::Lacking, "network_mode: container", service, &value.at, note);
    }
}

fn platform(document: &mut Document, text: &str) {
    let arch = text.split('/').nth(1).unwrap_or_default();
    if !arch.is_empty() {
        document.table("place").push("require", format!("arch == {arch}"));
    }
}

fn security(cx: &mut Cx<'_>, service: &str, value: &Node, table: &mut Table) {
    for item in value.items() {
        let text = item.scalar().unwrap_or_default().replace('=', ":");
        match text.as_str() {
            "no-new-privileges" | "no-new-privileges:true" => {
                cx.needless("security_opt: no-new-privileges");
            }
            "seccomp:unconfined" => {
                table.set("profile", "compat");
                host_access::add(table, sched::spec::host_access::USERNS);
                let note = host_access::UNCONFINED;
                cx.notes.add(Weight::Differs, "security_opt: seccomp", service, &item.at, note);
            }
            "label:disable"
            | "label:type:spc_t"
            | "label:type:container_runtime_t"
            | "apparmor:unconfined"
            | "apparmor:docker-default" => {
                cx.needless("security_opt: label, apparmor");
            }
            _ if text.starts_with("label:") || text.starts_with("apparmor:") => {
                cx.notes.unenforced("security_opt", service, &item.at, SECURITY_MODULES);
            }
            _ if text.starts_with("seccomp:") => {
                cx.notes.unenforced("security_opt: seccomp", service, &item.at, SECCOMP);
            }
            _ => {
                let note = format!("the option `{text}` is not supported, and ignored");
                cx.notes.add(Weight::Lacking, "security_opt", service, &item.at, note);
            }
        }
    }
}

fn logging(cx: &mut Cx<'_>, service: &str, value: &Node, table: &mut Table) {
    let driver = value.get("driver").and_then(Node::scalar).unwrap_or_default();
    if !matches!(driver.as_str(), "" | "json-file" | "local" | "journald") {
        let note = format!(
            "the log driver `{driver}` is not supported; logs stay on the node, and `quelea \
                 logs -f` streams them"
        );
        cx.notes.add(Weight::Differs, "logging", service, &value.at, note);
        return;
    }
    let option = |key: &str| value.get("options").and_then(|options| options.get(key));
    let mut log = Table::default();
    // `schema` has noted an invalid value.
    if let Some(bytes) = option("max-size").and_then(|node| size(node).ok()) {
        log.set("size", bytes);
    }
    if let Some(files) = option("max-file").and_then(|node| number(node).ok()) {
        log.set("files", files);
    }
    if !log.is_empty() {
        table.set("log", log);
    }
}

fn hosts(value: &Node, document: &mut Document) {
    for (key, address) in value.entries() {
        // A spec has one address for each name.
        let address = address.items().first().unwrap_or(address).scalar().unwrap_or_default();
        let address = address.trim_start_matches('[').trim_end_matches(']').to_owned();
        document.top.set_in("hosts", &key.name, address);
    }
}

fn blkio(value: &Node, table: &mut Table) -> Result<(), Error> {
    let mut io = Table::default();
    for (key, node) in value.entries() {
        let rate = || node.items().first().and_then(|item| item.get("rate"));
        match (key.name.as_str(), rate()) {
            ("weight", _) => io.set("weight", number(node)?),
            ("device_read_bps", Some(rate)) => io.set("read", size(rate)?),
            ("device_write_bps", Some(rate)) => io.set("write", size(rate)?),
            ("device_read_iops", Some(rate)) => io.set("read_ops", number(rate)?),
            ("device_write_iops", Some(rate)) => io.set("write_ops", number(rate)?),
            _ => {}
        }
    }
    table.set("io", io);
    Ok(())
}

fn namespace(cx: &mut Cx<'_>, service: &str, key: &Key, text: &str, document: &mut Document) {
    if text == "host" {
        host_access::note_ipc("ipc: host", service, &key.at, &mut cx.notes);
    } else if text.contains(':') && key.name == "pid" {
        document.top.set("share_pid", true);
    } else if text.starts_with("service:") && cx.is_lead(service) {
        let note =
            "only services in one pod share an IPC namespace; add network_mode: service:NAME";
        cx.notes.add(Weight::Lacking, "ipc: service", service, &key.at, note);
    } else if text.starts_with("service:") {
        let note = "each container has its own /dev/shm; to share it, mount a volume there";
        cx.notes.add(Weight::Differs, "ipc: service", service, &key.at, note);
    } else if text == "none" || (text.starts_with("container:") && cx.is_lead(service)) {
        let note = "the pod gets its own IPC namespace, with /dev/shm";
        cx.notes.add(Weight::Differs, &key.name, service, &key.at, note);
    }
}

fn mounts(cx: &mut Cx<'_>, scope: &mut Scope<'_>, table: &mut Table) -> Result<(), Error> {
    let mut hidden = Vec::new();
    for mount in cx.volumes.mounts[scope.service].clone() {
        let at = &mount.at;
        for (path, target) in &mount.files {
            cx.file(scope.service, &mount, path, target, table);
        }
        let volume = match &mount.from {
            From::Tmpfs { .. } if mount.read_only => {
                hidden.push(mount.target);
                continue;
            }
            From::Tmpfs { options } => {
                let entry = tmpfs::entry(&mount.target, options, scope.service, at, &mut cx.notes);
                table.push("tmpfs", entry);
                continue;
            }
            From::Files { directory, .. } => {
                hidden.extend(directory.map(|_| mount.target));
                continue;
            }
            From::Volume(source) => {
                cx.volumes.entry(&cx.parts, scope.service, (&mount, source), &mut cx.notes)?
            }
            From::Host(path) => cx.volumes.host_entry(scope.service, &mount, path),
            From::Content(path) => cx.volumes.content_entry(path),
        };
        let name = scope.document.add_volume(volume);
        table.push("mounts", mount_entry(name, mount.target, mount.subpath, mount.read_only));
    }
    files::hide(hidden, table, scope.document);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::tests::of;

    #[test]
    fn oom_score_adj_is_kept_and_replaces_the_pod() {
        let convert = |keys: &str| of(&format!("  a: {{ image: i, {keys} }}"));
        let [unset, high, negative] =
            ["", "oom_score_adj: 500", "oom_score_adj: -500"].map(convert);
        let values = [&unset, &high, &negative].map(|done| done.container("a").oom_score_adj);
        assert_eq!(values, [None, Some(500), Some(0)]);
        assert!(high.notes.is_empty() && negative.notes[0].text.contains("becomes 0"));
        assert_ne!(unset.spec("a").template(), negative.spec("a").template());
    }
}
