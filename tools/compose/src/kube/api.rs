//! Finds the workloads that need the Kubernetes API or the socket of a container runtime.

use compact::BTreeSet;

use super::{Cx, Object};
use crate::note::{DOCKER_SOCKET, Weight};
use crate::yaml::Node;

/// The kinds that grant access to the API.
pub(super) const RBAC: [&str; 4] = ["Role", "ClusterRole", "RoleBinding", "ClusterRoleBinding"];
const SOCKETS: [&str; 4] = ["docker.sock", "podman.sock", "containerd.sock", "crio.sock"];

pub(super) fn service_account(pod: &Node) -> String {
    let name = ["serviceAccountName", "serviceAccount"].iter().find_map(|key| pod.text_at(key));
    name.filter(|name| !name.is_empty()).unwrap_or_else(|| "default".to_owned())
}

/// Notes each workload that has rights in the API. Roles and bindings that none uses are dropped.
pub(super) fn check(cx: &mut Cx<'_>, objects: &[Object<'_>]) {
    let accounts = privileged_accounts(objects);
    let is_off = |node: &Node| {
        let text = node.text_at("automountServiceAccountToken")?;
        crate::scalar::truth(&text).map(|is_on| !is_on)
    };
    let without_token: BTreeSet<(&str, &str)> = objects
        .iter()
        .filter(|object| object.kind == "ServiceAccount" && is_off(object.node) == Some(true))
        .map(|object| (object.namespace.as_str(), object.name.as_str()))
        .collect();
    let mut is_used = false;
    for object in objects {
        let Some(pod) = object.template().and_then(|template| template.get("spec")) else {
            continue;
        };
        let (namespace, account) = (&object.namespace, service_account(pod));
        let volumes = pod.items_at("volumes");
        let mut sources = volumes.iter().flat_map(|volume| volume.items_at("projected.sources"));
        let has_token = sources.any(|source| source.get("serviceAccountToken").is_some())
            || !is_off(pod).unwrap_or(without_token.contains(&(namespace, &account)));
        let names = [
            format!("system:serviceaccount:{namespace}:{account}"),
            format!("system:serviceaccounts:{namespace}"),
            "system:serviceaccounts".to_owned(),
        ];
        if has_token && names.iter().any(|name| accounts.contains(name)) {
            let note = "Quelea has no Kubernetes API, so what a program does through it will not \
                        work; find peers by DNS name, and use Quelea's own API for the rest";
            cx.notes.blocker("kubernetes-api", "RBAC", &object.name, &object.node.at, note);
            is_used = true;
        }
        let mut paths = volumes.iter().filter_map(|volume| volume.text_at("hostPath.path"));
        if paths.any(|path| SOCKETS.iter().any(|socket| path.ends_with(socket))) {
            let at = &object.node.at;
            cx.notes.add(Weight::Blocker, "hostPath: socket", &object.name, at, DOCKER_SOCKET);
        }
    }
    for object in objects.iter().filter(|object| !is_used && RBAC.contains(&object.kind.as_str())) {
        let note = "ignored; no workload of the input uses these rights in the Kubernetes API";
        cx.notes.add(Weight::Needless, "RBAC", &object.name, &object.node.at, note);
    }
}

/// The users and groups that a binding gives any right, by their names in Kubernetes.
fn privileged_accounts(objects: &[Object<'_>]) -> BTreeSet<String> {
    // These only admit a pod; its program does not call the API for them.
    let is_admission = |rule: &Node| rule.strings_at("verbs") == ["use"];
    let key = |kind: &str, namespace: &str, name: &str| {
        format!("{}/{name}", if kind == "Role" { namespace } else { "" })
    };
    let empty_roles: BTreeSet<String> = objects
        .iter()
        .filter(|object| matches!(object.kind.as_str(), "Role" | "ClusterRole"))
        .filter(|role| role.node.get("aggregationRule").is_none())
        .filter(|role| role.node.items_at("rules").iter().all(is_admission))
        .map(|role| key(&role.kind, &role.namespace, &role.name))
        .collect();
    let mut accounts = BTreeSet::new();
    for binding in objects.iter().filter(|object| object.kind.ends_with("RoleBinding")) {
        let role = |field: &str| binding.node.text_at(field).unwrap_or_default();
        if empty_roles.contains(&key(
            &role("roleRef.kind"),
            &binding.namespace,
            &role("roleRef.name"),
        )) {
            continue;
        }
        for subject in binding.node.items_at("subjects") {
            let name = subject.text_at("name").unwrap_or_default();
            if subject.text_at("kind").as_deref() != Some("ServiceAccount") {
                accounts.insert(name);
                continue;
            }
            // `--project` moves the objects without a namespace, but not the references to them.
            let namespaces =
                subject.text_at("namespace").into_iter().chain([binding.namespace.clone()]);
            accounts.extend(
                namespaces.map(|namespace| format!("system:serviceaccount:{namespace}:{name}")),
            );
        }
    }
    accounts
}
