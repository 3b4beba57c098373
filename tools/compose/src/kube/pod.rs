//! A pod template: its containers, volumes and pod-wide keys.

use compact::BTreeMap;

use super::{Cx, Object, claims, inline, placement};
use crate::app;
use crate::load::is_true;
use crate::note::{SANDBOX, Weight, is_sandbox};
use crate::write::{Document, Table, Toml};
use crate::yaml::Node;
use crate::{Error, kube};

/// Where the files of a pod's volume come from.
pub(super) enum Source {
    Volume(Volume),
    /// Keys of a ConfigMap or a Secret, each with its path below the mount.
    Values(Vec<super::projected::File>),
    Nothing,
}

/// A pod's volume that becomes a `[[volume]]`.
pub(super) struct Volume {
    pub(super) entry: Table,
    /// Its PersistentVolumeClaim.
    pub(super) claim: Option<String>,
    /// No container may write to it.
    pub(super) read_only: bool,
}

impl Source {
    fn of_entry(entry: Table) -> Self {
        Self::Volume(Volume { entry, claim: None, read_only: false })
    }
}

/// Pod keys that can be dropped without loss.
const NEEDLESS: [&str; 9] = [
    "automountServiceAccountToken",
    "dnsPolicy",
    "enableServiceLinks",
    "imagePullSecrets",
    "schedulerName",
    "serviceAccount",
    "serviceAccountName",
    "topologySpreadConstraints",
    "os",
];

pub(super) fn pod(
    cx: &mut Cx<'_>,
    object: &Object<'_>,
    spec: &Node,
    document: &mut Document,
) -> Result<(), Error> {
    let containers = spec.items_at("initContainers").len() + spec.items_at("containers").len();
    crate::verify::check_containers(&object.name, containers, &spec.at)?;
    let mut volumes = volumes(cx, object, spec, document);
    for claim in object.spec().get("volumeClaimTemplates").map(Node::items).unwrap_or_default() {
        let name = claim
            .get("metadata")
            .and_then(|metadata| metadata.get("name")?.scalar())
            .unwrap_or_default();
        if let Some(class) = claim.get("spec").and_then(|spec| super::network::class(cx, spec)) {
            let note = format!(
                "each replica would get a volume on its node's disk, not in storage class {class}; \
                 use a PersistentVolumeClaim in `volumes` instead"
            );
            if !cx.request.flock.has_local(&object.namespace, &app::name(&name)) {
                cx.notes.change("shares", "volumeClaimTemplates", &object.name, &claim.at, note);
            }
        }
        let mut table = local(&name, claim.get("spec").and_then(claims::storage));
        if let Some(count) = claim.get("spec").and_then(|spec| super::network::replicas(cx, spec)) {
            table.set("replicas", crate::write::Toml::Number(count.into()));
        }
        volumes.insert(name, Source::of_entry(table.with("fill", false)));
    }
    for (section, is_init) in [("initContainers", true), ("containers", false)] {
        for node in spec.get(section).map(Node::items).unwrap_or_default() {
            let pod = super::container::Pod { object, spec, volumes: &volumes, is_init };
            let container = super::container::container(cx, &pod, node, document)?;
            document.containers.push(container);
            cx.index.budget.check(&node.at)?;
        }
    }
    let maps = [Some(object.node), object.template()].map(|it| it?.at_path("metadata.labels"));
    app::labels::set(cx.request, maps, document);
    for (key, value) in spec.entries() {
        let name = key.name.as_str();
        match name {
            "containers" | "initContainers" | "volumes" | "terminationGracePeriodSeconds" => {}
            "hostname" | "subdomain" | "setHostnameAsFQDN" => {}
            "shareProcessNamespace" | "restartPolicy" => {}
            _ if kube::is_null(&value.value) => {}
            "securityContext" => {
                if let Some(group) = value.get("fsGroup") {
                    fs_group(cx, object, group, document);
                }
                for item in value.get("sysctls").map(Node::items).unwrap_or_default() {
                    let name = item.get("name").and_then(Node::scalar).unwrap_or_default();
                    cx.index.budget.spend(app::PARSE_STEPS);
                    app::sysctl(
                        &mut cx.notes,
                        &object.name,
                        &name,
                        item.get("value").unwrap_or(item),
                        document,
                    );
                }
            }
            _ if placement::KEYS.contains(&name) => {}
            // The counted devices of its containers say the same.
            "runtimeClassName" if value.scalar().as_deref() == Some("nvidia") => {}
            "runtimeClassName" if value.literal().is_some_and(is_sandbox) => {
                cx.notes.unenforced(name, &object.name, &key.at, SANDBOX);
            }
            // Every pod has a user namespace.
            "hostUsers" if !is_true(spec, name) => {}
            "activeDeadlineSeconds"
                if matches!(document.top.text("kind"), Some("job" | "cron")) =>
            {
                if let Some(seconds) = value.integer::<u64>() {
                    document.top.set("deadline", format!("{seconds}s"));
                }
            }
            "hostAliases" => hosts(value, document),
            "hostIPC" if is_true(spec, name) => {
                crate::host_access::note_ipc(name, &object.name, &key.at, &mut cx.notes)
            }
            "hostNetwork" | "hostPID" | "hostIPC" => {}
            _ if NEEDLESS.contains(&name) => {
                value.consume();
                cx.needless(name);
            }
            _ => {
                value.consume();
                let note = "this pod field is not supported and is ignored";
                cx.notes.add(Weight::Lacking, name, &object.name, &key.at, note);
            }
        }
    }
    if is_true(spec, "shareProcessNamespace") {
        document.top.set("share_pid", true);
    }
    host_name(object, spec, document);
    Ok(())
}

/// The names that `hostname` and `hostname -f` print, where they differ from a replica's own.
fn host_name(object: &Object<'_>, spec: &Node, document: &mut Document) {
    let text = |node: &Node, key: &str| node.text_at(key).filter(|text| !text.is_empty());
    let (host, subdomain) = match object.kind.as_str() {
        "StatefulSet" => (None, text(object.spec(), "serviceName")),
        _ => (text(spec, "hostname"), text(spec, "subdomain")),
    };
    let domain = subdomain.map(|name| format!("{name}.{}.svc.cluster.local", object.namespace));
    if let Some(full) =
        host.as_ref().zip(domain.as_ref()).map(|(host, domain)| format!("{host}.{domain}"))
    {
        // Kubernetes resolves it with or without the rest of the domain.
        let labels = Vec::from_iter(full.split('.'));
        let names = [2, 3, 4, 6].map(|len| labels[..len.min(labels.len())].join("."));
        document.table("service").set("aliases", names.to_vec());
    }
    let own = || host.clone().unwrap_or_else(|| "{{ app.name }}-{{ pod.slot }}".into());
    let (host, domain) = match domain {
        Some(domain) if is_true(spec, "setHostnameAsFQDN") => {
            (Some(format!("{}.{domain}", own())), None)
        }
        domain => (host, domain),
    };
    for (key, name) in [("hostname", host), ("domainname", domain)] {
        if let Some(name) = name.filter(|name| app::invalid(key, name.as_str()).is_none()) {
            document.top.set(key, name);
        }
    }
}

fn fs_group(cx: &mut Cx<'_>, object: &Object<'_>, node: &Node, document: &mut Document) {
    let Some(group) = node.integer::<u64>() else { return };
    match app::invalid("fs_group", group) {
        None => document.top.set("fs_group", group),
        Some(error) => {
            let note = format!("{error}; volumes keep their group");
            cx.notes.add(Weight::Lacking, "fsGroup", &object.name, &node.at, note);
        }
    }
}

fn local(name: &str, size: Option<String>) -> Table {
    let mut table = inline(&[("name", app::name(name).into()), ("kind", "local".into())]);
    if let Some(size) = size {
        table.set("size", size);
    }
    table
}

fn volumes(
    cx: &mut Cx<'_>,
    object: &Object<'_>,
    spec: &Node,
    document: &mut Document,
) -> BTreeMap<String, Source> {
    let mut volumes = BTreeMap::new();
    for node in spec.get("volumes").map(Node::items).unwrap_or_default() {
        let Some(name) = node.get("name").and_then(Node::scalar) else { continue };
        let mut source = source(cx, object, &name, node, document);
        super::nesting::propagate(cx, (object, spec), &name, &mut source);
        volumes.insert(name, source);
    }
    volumes
}

fn source(
    cx: &mut Cx<'_>,
    object: &Object<'_>,
    name: &str,
    node: &Node,
    document: &mut Document,
) -> Source {
    let text = |kind: &str, key: &str| node.get(kind).and_then(|kind| kind.get(key)?.scalar());
    let is_read_only = |kind: &str| node.get(kind).is_some_and(|it| is_true(it, "readOnly"));
    if let Some(files) = super::projected::files(cx, object, node) {
        return Source::Values(files);
    }
    if let Some(claim) = text("persistentVolumeClaim", "claimName") {
        let entry = claims::entry(cx, object, (&claim, node), document);
        let is_locked =
            entry.get("class").is_some() && cx.claims.is_read_only(&object.namespace, &claim);
        let read_only = is_read_only("persistentVolumeClaim") || is_locked;
        return Source::Volume(Volume { entry, claim: Some(claim), read_only });
    }
    // A volume without a type is an emptyDir.
    if node.get("emptyDir").is_some() || node.entries().len() == 1 {
        let is_memory = text("emptyDir", "medium").is_some_and(|medium| !medium.is_empty());
        let kind = if is_memory { "empty" } else { "scratch" };
        let mut table = inline(&[("name", app::name(name).into()), ("kind", kind.into())]);
        let size = node.at_path("emptyDir.sizeLimit").and_then(Node::size);
        if let Some(size) = size.filter(|size| size != "0") {
            table.set("size", size);
        }
        return Source::of_entry(table);
    }
    if let Some(path) = text("hostPath", "path") {
        return Source::of_entry(claims::host_entry(cx, &object.name, name, &path, &node.at));
    }
    if let Some(entry) = super::network::inline(cx, object, name, node) {
        let read_only = ["nfs", "rbd", "iscsi"].into_iter().any(is_read_only);
        return Source::Volume(Volume { entry, claim: None, read_only });
    }
    node.consume();
    let kind = node.entries().iter().find(|(key, _)| key.name != "name");
    let kind = kind.map_or("volume", |(key, _)| key.name.as_str());
    let note = match kind {
        "downwardAPI" | "hostPath" => {
            "this volume is not supported and is not mounted; pass the data in `env` instead"
        }
        _ if node.get("iscsi").is_some() => {
            "`iscsi` needs `targetPortal`, `iqn` and `lun`, and no DaemonSet; it would become an \
             empty local volume on the node's disk"
        }
        _ => {
            "this volume type is not supported; it would become an empty local volume on the \
             node's disk"
        }
    };
    if matches!(kind, "downwardAPI" | "hostPath") {
        cx.notes.add(Weight::Lacking, &format!("volumes: {kind}"), &object.name, &node.at, note);
        return Source::Nothing;
    }
    cx.notes.change("shares", &format!("volumes: {kind}"), &object.name, &node.at, note);
    Source::of_entry(local(name, None))
}

fn hosts(node: &Node, document: &mut Document) {
    let mut hosts = Table::default();
    for entry in node.items() {
        let ip = entry.get("ip").and_then(Node::scalar).unwrap_or_default();
        for name in entry.get("hostnames").map(Node::items).unwrap_or_default() {
            hosts.set(&name.scalar().unwrap_or_default(), ip.clone());
        }
    }
    document.top.set("hosts", Toml::Table(hosts));
}

#[cfg(test)]
mod tests {
    use super::super::decode_base64;

    #[test]
    fn secrets_are_decoded() {
        assert_eq!(decode_base64("aHVudGVyMg==").as_deref(), Some(&b"hunter2"[..]));
        assert_eq!(decode_base64("AP8Q\nAA==").as_deref(), Some(&[0, 255, 16, 0][..]));
        for lax in ["aGk", "aGl="] {
            assert_eq!(decode_base64(lax).as_deref(), Some(&b"hi"[..]), "{lax}");
        }
        assert_eq!((decode_base64(""), decode_base64("a-b")), (Some(Vec::new()), None));
    }
}
