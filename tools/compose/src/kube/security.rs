//! A container's security context, which overrides its pod's.

use sched::spec::host_access::{NETWORK, PID, PRIVILEGED, USERNS};

use super::Cx;
use super::container::Pod;
use crate::app::{PARSE_STEPS, caps};
use crate::load::is_true;
use crate::note::{SECURITY_MODULES, Weight};
use crate::scalar::{Type, truth, whole_number};
use crate::write::Table;
use crate::yaml::Node;

const APPARMOR: &str = "container.apparmor.security.beta.kubernetes.io";

pub(super) fn translate(cx: &mut Cx<'_>, pod: &Pod<'_>, node: &Node, table: &mut Table) {
    let (own, all) = (node.get("securityContext"), pod.spec.get("securityContext"));
    let name = &pod.object.name;
    user(cx, pod, node, table);
    if own.is_some_and(|own| is_true(own, "readOnlyRootFilesystem")) {
        table.set("read_only", true);
    }
    for (of, key, word) in [
        (own, "privileged", PRIVILEGED),
        (Some(pod.spec), "hostNetwork", NETWORK),
        (Some(pod.spec), "hostPID", PID),
    ] {
        if of.is_some_and(|of| is_true(of, key)) {
            crate::host_access::add(table, word);
        }
    }
    if own.is_some_and(|own| is_true(own, "privileged")) {
        super::nesting::note_sysctls(cx, name, node);
    }
    let profile = [own, all].into_iter().find_map(|of| of?.at_path("seccompProfile.type"));
    // Left unread, so that each type gets its note.
    if profile.is_some_and(|it| it.is("Unconfined")) {
        crate::host_access::add(table, USERNS);
    }
    for group in all.map(|all| all.strings_at("supplementalGroups")).unwrap_or_default() {
        table.push("groups", group);
    }
    let list = |key: &str| own?.get("capabilities")?.get(key);
    cx.index.budget.spend(PARSE_STEPS * list("add").map_or(0, |it| it.items().len()));
    caps(&mut cx.notes, name, (list("add"), list("drop")), table);

    let key = format!("{APPARMOR}/{}", node.text_at("name").unwrap_or_default());
    if pod.object.pod_annotation(&key).is_some_and(|profile| profile.starts_with("localhost/")) {
        cx.notes.unenforced(APPARMOR, name, &node.at, SECURITY_MODULES);
    }
}

fn user(cx: &mut Cx<'_>, pod: &Pod<'_>, node: &Node, table: &mut Table) {
    let [user, group, non_root] = ["runAsUser", "runAsGroup", "runAsNonRoot"].map(|key| {
        // A number of seven digits may have an exponent.
        let text = |it: &Node| {
            let text = it.scalar()?;
            Some(whole_number(&text, Type::Number).map_or(text, |id| id.to_string()))
        };
        let [own, all] = [node, pod.spec].map(|of| text(of.get("securityContext")?.get(key)?));
        own.or(all)
    });
    let (name, at) = (&pod.object.name, &node.at);
    match (&user, group) {
        (Some(user), Some(group)) => table.set("user", format!("{user}:{group}")),
        (Some(user), None) => table.set("user", user.as_str()),
        (None, Some(_)) => {
            let note = "ignored without `runAsUser`; set that too";
            cx.notes.add(Weight::Lacking, "runAsGroup", name, at, note);
        }
        (None, None) => {}
    }
    if non_root.and_then(|text| truth(&text)) != Some(true) {
        return;
    }
    let image = table.text("image").unwrap_or_default();
    let user = user.or_else(|| {
        cx.non_root_images.insert(image.to_owned());
        cx.request.flock.images.get(image)?.user.clone()
    });
    let problem = match user.as_deref().and_then(|user| user.split(':').next()) {
        None if cx.request.is_offline => {
            let note = "`quelea app convert` cannot check the image's user, and a spec does not; \
                        set `runAsUser`";
            return cx.notes.add(Weight::Lacking, "runAsNonRoot", name, at, note);
        }
        None => format!("the user of the image {image} cannot be looked up"),
        Some(user) => match user.parse::<u32>() {
            Ok(1..) => return,
            // Kubernetes refuses a name too: it may stand for 0.
            Err(_) if !matches!(user, "" | "root") => format!("the user `{user}` is not numeric"),
            _ => "the container runs as root".to_owned(),
        },
    };
    let note = format!("{problem}; set `runAsUser` to an ID other than 0");
    cx.notes.unenforced("runAsNonRoot", name, at, &note);
}
