//! One container of a pod template.

use compact::{BTreeMap, BTreeSet};
use sched::spec::template;

use super::environment::{Environment, expanded};
use super::pod::Source;
use super::{Cx, Object, inline};
use crate::app;
use crate::budget::Budget;
use crate::load::is_true;
use crate::note::Weight;
use crate::write::{Container, Document, Table, Toml};
use crate::yaml::Node;
use crate::{Error, deployed, devices, ports};

pub(super) struct Pod<'a> {
    pub(super) object: &'a Object<'a>,
    pub(super) spec: &'a Node,
    pub(super) volumes: &'a BTreeMap<String, Source>,
    pub(super) is_init: bool,
}

const NEEDLESS: [&str; 4] =
    ["imagePullPolicy", "terminationMessagePath", "terminationMessagePolicy", "stdinOnce"];

pub(super) fn container(
    cx: &mut Cx<'_>,
    pod: &Pod<'_>,
    node: &Node,
    document: &mut Document,
) -> Result<Container, Error> {
    let text = |key: &str| node.get(key).and_then(Node::scalar);
    let mut container = Container::default();
    let table = &mut container.table;
    table.set("name", app::name(&text("name").unwrap_or_default()));
    let image = text("image").ok_or_else(|| Error::at(&node.at, "a container has no `image`"))?;
    table.set("image", image);
    if pod.is_init {
        let stays = text("restartPolicy").as_deref() == Some("Always");
        table.set("role", if stays { "sidecar" } else { "init" });
    }
    let named = named_ports(node);
    let environment = Environment::new(cx, pod, node)?;
    container.env = environment.write(table);
    environment.write_program(cx, node, table)?;
    let policy = pod.spec.get("restartPolicy").and_then(Node::scalar);
    let is_work =
        matches!(pod.object.kind.as_str(), "Job" | "CronJob") || super::hooks::is_job(pod.object);
    match policy.as_deref() {
        Some("OnFailure") if !is_work => table.set("restart", "on-failure"),
        Some("Never") if !is_work => table.set("restart", "never"),
        _ => {}
    }
    for (key, value) in node.entries() {
        let name = key.name.as_str();
        match name {
            "name" | "image" | "env" | "envFrom" | "command" | "args" | "volumeMounts"
            | "restartPolicy" => {}
            _ if super::is_null(&value.value) => {}
            "ports" => {
                // Two containers may declare the same port, but only one may have it in a spec.
                let others =
                    document.containers.iter().filter_map(|it| match it.table.get("ports") {
                        Some(Toml::Table(ports)) => Some(ports.0.iter()),
                        _ => None,
                    });
                let (mut names, mut numbers) = (BTreeSet::new(), BTreeSet::new());
                for (name, port) in others.flatten() {
                    names.insert(name);
                    numbers.extend(if let Toml::Number(port) = port { Some(*port) } else { None });
                }
                let ports = named.iter().map(|(name, port)| (name, u64::from(*port)));
                let ports = ports.filter(|(name, port)| {
                    !pod.is_init && !names.contains(name) && !numbers.contains(port)
                });
                let ports = Table(ports.map(|(name, port)| (name.clone(), port.into())).collect());
                if !ports.is_empty() {
                    table.set("ports", ports);
                }
                host_ports(cx, pod, value, document);
            }
            "readinessProbe" | "livenessProbe" | "startupProbe" => {
                match probe(value, node, &cx.index.budget) {
                    Some(probe) if name == "readinessProbe" => table.set("ready", probe),
                    Some(probe) if name == "livenessProbe" => table.set("live", probe),
                    Some(probe) => table.set("start", probe),
                    None if value.entries().is_empty() => {}
                    None => {
                        value.consume();
                        let note = "the probe is left out: it needs `exec`, or `httpGet`, `tcpSocket` \
                                or `grpc` with a number or a name from the container's `ports`";
                        cx.notes.add(Weight::Lacking, name, &pod.object.name, &key.at, note);
                    }
                }
            }
            "resources" => resources(cx, pod, value, table),
            "workingDir" => table.set("workdir", value.scalar().unwrap_or_default()),
            "tty" if is_true(node, "tty") => table.set("stdin", "terminal"),
            "stdin" if is_true(node, "stdin") && !is_true(node, "tty") => {
                table.set("stdin", "pipe")
            }
            "tty" | "stdin" => {}
            "securityContext" => {}
            "lifecycle" => {
                for (theirs, ours) in [("postStart", "post_start"), ("preStop", "pre_stop")] {
                    let hook = value.get(theirs).and_then(|it| hook(it, node, &cx.index.budget));
                    hook.into_iter().for_each(|hook| table.push(ours, hook));
                }
            }
            _ if NEEDLESS.contains(&name) => {
                value.consume();
                cx.needless(name);
            }
            _ => {
                value.consume();
                let note = "this container field is not supported and is ignored";
                cx.notes.add(Weight::Lacking, name, &pod.object.name, &key.at, note);
            }
        }
    }
    super::security::translate(cx, pod, node, table);
    let mut stop = Table::default();
    if let Some(signal) = node.text_at("lifecycle.stopSignal") {
        stop.set("signal", signal.trim_start_matches("SIG"));
    }
    if let Some(seconds) = grace_seconds(cx, pod, table) {
        stop.set("grace", format!("{seconds}s"));
    }
    if !stop.is_empty() {
        table.set("stop", stop);
    }
    super::mounts::mounts(cx, pod, node, &mut container, document);
    Ok(container)
}

/// `None` keeps a deployed container with the shorter default of specs, until its image changes.
fn grace_seconds(cx: &mut Cx<'_>, pod: &Pod<'_>, table: &Table) -> Option<u64> {
    const KEY: &str = "terminationGracePeriodSeconds";
    pod.spec.integer_at(KEY).or_else(|| {
        let Object { namespace, name, .. } = pod.object;
        let old =
            deployed::Container::of_workload(cx.request, namespace, name, table.text("name")?);
        if old.runs(table.text("image")?) && old.deployed?.1.stop.grace_ms == 10_000 {
            old.note_kept(KEY, "it is 10, not 30", &pod.spec.at, &mut cx.notes);
            return None;
        }
        Some(30)
    })
}

/// The named ports. Unnamed ones need no entry.
fn named_ports(node: &Node) -> BTreeMap<String, u16> {
    let list = node.get("ports").map(Node::items).unwrap_or_default();
    let port = |item: &Node| {
        let port = item.integer_at("containerPort").filter(|port| *port > 0)?;
        Some((item.get("name")?.scalar()?, port))
    };
    list.iter().filter_map(port).collect()
}

fn host_ports(cx: &mut Cx<'_>, pod: &Pod<'_>, list: &Node, document: &mut Document) {
    for item in list.items() {
        let number =
            |key: &str| item.integer_at::<u16>(key).filter(|port| *port > 0).map(u64::from);
        let Some(port) = number("hostPort") else { continue };
        let mut table = inline(&[("port", port.into())]);
        if let Some(to) = number("containerPort").filter(|to| *to != port) {
            table.set("to", to);
        }
        if super::service::set_protocol(cx, pod.object, item, &mut table) {
            let address = item.text_at("hostIP").unwrap_or_default();
            ports::bind(&mut table, &address, &pod.object.name, &item.at, &mut cx.notes);
            document.add_publish(table);
        }
    }
}

/// The `port` of a probe or a hook.
fn port(of: &Node, container: &Node) -> Option<u16> {
    let text = of.get("port")?.scalar()?;
    named_ports(container).get(&text).copied().or_else(|| text.parse().ok())
}

/// The `httpGet` of a probe or a hook.
fn http_get(node: &Node, container: &Node, budget: &Budget) -> Option<Table> {
    let http = node.get("httpGet")?;
    let port = port(http, container)?;
    let path = http.get("path").and_then(Node::scalar).unwrap_or_else(|| "/".into());
    let path = if path.starts_with('/') { path } else { format!("/{path}") };
    let is_tls = http.text_at("scheme").as_deref() == Some("HTTPS");
    let get =
        Table::default().with(if is_tls { "https" } else { "http" }, format!(":{port}{path}"));
    let mut headers = Table::default();
    for header in http.items_at("httpHeaders") {
        let [name, value] = ["name", "value"].map(|key| header.text_at(key).unwrap_or_default());
        // Equal names are one list (RFC 9110, 5.3).
        let value = headers.text(&name).map_or(value.clone(), |first| format!("{first}, {value}"));
        budget.spend_bytes(value.len()).then_some(())?;
        headers.set(&name, value);
    }
    Some(if headers.is_empty() { get } else { get.with("headers", headers) })
}

/// A `postStart` or `preStop`.
fn hook(node: &Node, container: &Node, budget: &Budget) -> Option<Table> {
    let command = node.strings_at("exec.command");
    if !command.is_empty() {
        let words = Vec::from_iter(command.iter().map(|word| template::escape(word)));
        return Some(Table::default().with("exec", words));
    }
    let sleep = || node.integer_at::<u64>("sleep.seconds");
    http_get(node, container, budget)
        .or_else(|| Some(Table::default().with("sleep", format!("{}s", sleep()?))))
}

fn probe(node: &Node, container: &Node, budget: &Budget) -> Option<Table> {
    let port = |of: &Node| port(of, container);
    let mut probe = Table::default();
    if let Some(exec) = node.get("exec").and_then(|exec| exec.get("command")) {
        // A probe sees only the variables with a `value`, as they are written.
        let variable =
            |item: &Node| Some((item.text_at("name")?, item.get("value")?.literal()?.into()));
        let env = Table(container.items_at("env").iter().rev().filter_map(variable).collect());
        let words = exec.items().iter().filter_map(Node::scalar);
        probe.set(
            "exec",
            words.map(|word| template::escape(&expanded(&word, &env, budget))).collect::<Vec<_>>(),
        );
    } else if let Some(get) = http_get(node, container, budget) {
        probe = get;
    } else if let Some(port) = node.get("tcpSocket").and_then(port) {
        probe.set("tcp", format!(":{port}"));
    } else if let Some((grpc, port)) = node.get("grpc").and_then(|grpc| Some((grpc, port(grpc)?))) {
        let service = grpc.get("service").and_then(Node::scalar).filter(|text| !text.is_empty());
        let service = service.map(|service| format!("/{service}")).unwrap_or_default();
        probe.set("grpc", format!(":{port}{service}"));
    } else {
        return None;
    }
    let number = |key: &str| node.integer_at::<u64>(key);
    // Kubernetes' own default.
    probe.set("every", format!("{}s", number("periodSeconds").filter(|it| *it > 0).unwrap_or(10)));
    for (theirs, key, unit) in [
        ("timeoutSeconds", "timeout", "s"),
        ("failureThreshold", "fail", ""),
        ("successThreshold", "pass", ""),
        ("initialDelaySeconds", "start_grace", "s"),
    ] {
        let Some(count) = number(theirs).filter(|count| *count > 0) else { continue };
        match unit {
            "" if key != "pass" || count > 1 => probe.set(key, count),
            "" => {}
            unit => probe.set(key, format!("{count}{unit}")),
        }
    }
    Some(probe)
}

fn resources(cx: &mut Cx<'_>, pod: &Pod<'_>, node: &Node, table: &mut Table) {
    for (path, key) in [("requests.cpu", "cpu"), ("limits.cpu", "cpu_max")] {
        if let Some(milli) = node.at_path(path).and_then(Node::milli) {
            table.set(key, Toml::milli(milli));
        }
    }
    for (resource, key) in [("memory", "memory"), ("ephemeral-storage", "disk")] {
        if let Some(size) = node.get("limits").and_then(|limits| limits.get(resource)?.size()) {
            table.set(key, size);
        }
    }
    let entries = node.get("limits").map(Node::entries).unwrap_or_default().iter();
    let entries = entries.filter(|(key, _)| key.name.contains('/'));
    let counts: BTreeMap<String, String> =
        entries.filter_map(|(key, count)| Some((key.name.clone(), count.scalar()?))).collect();
    for (name, count) in counts.iter().filter(|(_, count)| *count != "0") {
        // Kubernetes requires the request to equal the limit.
        node.get("requests").and_then(|all| all.get(name)).into_iter().for_each(Node::consume);
        // A name without a domain is no CDI kind; device plugins use those for device files.
        if name.split('/').next().is_some_and(|vendor| vendor.contains('.')) {
            devices::note_counted(&mut cx.notes, name, &pod.object.name, &node.at);
            table.push("devices", format!("{name}={count}"));
            continue;
        }
        let short = app::name(name.rsplit('/').next().unwrap_or_default());
        let command = sched::spec::node_set(&format!("grants.devices.{short}="), &["/dev/NAME"]);
        let note = format!("nodes must grant this device: {command}");
        cx.notes.add(Weight::Lacking, name, &pod.object.name, &node.at, note);
        table.push("devices", short);
    }
}
