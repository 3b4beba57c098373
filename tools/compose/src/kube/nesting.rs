//! What a pod asks of the kernel beyond its own containers: shared mounts, and the node's sysctls.

use super::pod::Source;
use super::{Cx, Object};
use crate::host_access::sysctl_advice;
use crate::note::Weight;
use crate::yaml::Node;

const PROPAGATION: &str = "mountPropagation";

fn containers(spec: &Node) -> impl Iterator<Item = &Node> {
    spec.items_at("initContainers").iter().chain(spec.items_at("containers"))
}

/// Shares the mounts in a volume, if one container makes them for another.
pub(super) fn propagate(
    cx: &mut Cx<'_>,
    (object, spec): (&Object<'_>, &Node),
    name: &str,
    source: &mut Source,
) {
    let Source::Volume(volume) = source else { return };
    let all = containers(spec).flat_map(|container| container.items_at("volumeMounts"));
    let is = |mount: &Node, key, word| mount.get(key).is_some_and(|it| it.is(word));
    let mounts = Vec::from_iter(all.filter(|mount| is(mount, "name", name)));
    let sender = mounts.iter().find(|mount| is(mount, PROPAGATION, "Bidirectional"));
    let is_receiver = |mount: &&&Node| {
        ["Bidirectional", "HostToContainer"].iter().any(|way| is(mount, PROPAGATION, way))
    };
    let Some(sender) = sender.filter(|_| mounts.iter().filter(is_receiver).count() > 1) else {
        return;
    };
    mounts.iter().for_each(|mount| mount.consume_at(PROPAGATION));
    match volume.entry.text("kind") {
        Some("empty") => {}
        Some("scratch") => {
            let note =
                format!("to share mounts, the volume `{name}` keeps its own files in memory");
            cx.notes.add(Weight::Differs, PROPAGATION, &object.name, &sender.at, note);
            volume.entry.set("kind", "empty");
        }
        _ => {
            let note = format!(
                "what one container mounts in `{name}` would not appear in the others; make that \
                 volume an `emptyDir`"
            );
            return cx.notes.change("shares", PROPAGATION, &object.name, &sender.at, note);
        }
    }
    volume.entry.set("propagate", true);
}

/// Names the node's setting for each sysctl that a privileged container's command sets.
pub(super) fn note_sysctls(cx: &mut Cx<'_>, app: &str, container: &Node) {
    let script = ["command", "args"].map(|key| container.strings_at(key).join(" ")).join(" ");
    let Some((_, rest)) = script.split_once("sysctl ") else { return };
    let words = rest.split(|c: char| c.is_whitespace() || ";&|".contains(c));
    for (name, value) in words.filter_map(|word| word.trim_matches(['"', '\'']).split_once('=')) {
        if ["vm.", "fs.", "kernel.", "net."].iter().any(|prefix| name.starts_with(prefix))
            && let Some(advice) = sysctl_advice(name, value)
        {
            let note = format!("{advice}, and remove this container, which needs root on the node");
            cx.notes.add(Weight::Lacking, &format!("sysctl {name}"), app, &container.at, note);
        }
    }
}
