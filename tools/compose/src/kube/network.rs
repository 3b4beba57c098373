//! `nfs`, `rbd` and `iscsi` volumes, and claims of a storage class.

use sched::Owner;

use super::{Cx, Object};
use crate::note::Weight;
use crate::volumes::{Identity, named_entry};
use crate::write::Table;
use crate::yaml::Node;
use crate::{Share, app, volume_name};

/// Adds the share of a PersistentVolume's `spec` or of a pod's volume, and returns its class.
/// `None` if it has another type.
pub(super) fn share(cx: &mut Cx<'_>, owner: &Owner, source: &Node) -> Option<String> {
    let key = |reference: &Node, key: &str| {
        let namespace = reference
            .text_at("namespace")
            .map_or_else(|| owner.namespace.clone(), |name| app::name(&name));
        let secret = cx.maps.get(&(true, namespace, reference.text_at("name")?))?;
        let is_affordable = |text: &String| cx.index.budget.spend_bytes(text.len());
        let entry = |part| secret.get(part)?.get(key)?.scalar().filter(is_affordable);
        let encoded = || super::decode_base64(&entry("data")?);
        entry("stringData").or_else(|| String::from_utf8(encoded()?).ok())
    };
    let share = Share::of_kubernetes(owner, source, key)?;
    if share.protocol == "rbd" && share.password.is_none() {
        let note = "the Ceph key is not in the input files; add the Secret that `secretRef` names, \
                    with the key in `key`";
        cx.notes.add(Weight::Lacking, "rbd", &owner.app, &source.at, note);
    }
    if source.get("iscsi").is_some_and(crate::shares::has_chap) && share.password.is_none() {
        let note = "the CHAP secret is not in the input files; add the Secret that `secretRef` \
                    names, with `node.session.auth.username` and `node.session.auth.password`";
        cx.notes.add(Weight::Lacking, "iscsi", &owner.app, &source.at, note);
    }
    let class = share.class.clone();
    if cx.shares.entry(&class).is_none() {
        cx.shares.push((class.clone(), share));
    }
    Some(class)
}

/// The storage class that a claim asks for, if the flock has it. Clusters have default classes
/// under many names, and those stand for a node's disk.
pub(super) fn class(cx: &Cx<'_>, claim: &Node) -> Option<String> {
    claim.text_at("storageClassName").filter(|name| cx.request.flock.classes.contains(name))
}

/// 2 if a claim's storage class is one that replicates.
pub(super) fn replicas(cx: &Cx<'_>, claim: &Node) -> Option<u8> {
    let class = claim.text_at("storageClassName")?;
    cx.request.flock.replicated_classes.contains(&class).then_some(2)
}

/// Whether a claim is for one node at a time.
pub(super) fn is_single_node(claim: &Node) -> bool {
    let modes = claim.strings_at("accessModes");
    !modes.is_empty() && modes.iter().all(|mode| mode.starts_with("ReadWriteOnce"))
}

/// The `[[volume]]` entry of a pod's volume that names its server. Pods of a namespace that name
/// the same place share one volume.
pub(super) fn inline(
    cx: &mut Cx<'_>,
    object: &Object<'_>,
    name: &str,
    node: &Node,
) -> Option<Table> {
    let name = app::name(name);
    let has_files = cx
        .request
        .flock
        .local_apps(&object.namespace, &name)
        .contains(&app::name(&object.name).as_str());
    if has_files || object.kind == "DaemonSet" {
        return None;
    }
    let found = Share::of_kubernetes(&Owner::named(&object.namespace, &name), node, |_, _| None)?;
    let place = format!("{}:{}", found.servers.join(","), found.path);
    let stem = format!("{}-{}", found.protocol, found.path.rsplit('/').next().unwrap_or_default());
    // An image or a LUN is the same whichever servers are listed.
    let identity = if found.protocol == "nfs" { &place } else { &found.path };
    let owner = Owner::named(&object.namespace, &volume_name::hashed(&stem, identity));
    let class = share(cx, &owner, node)?;
    let entry = named_entry(&name, &object.namespace, &Identity { owner, is_external: false });
    Some(entry.with("class", class).with("fill", false))
}
