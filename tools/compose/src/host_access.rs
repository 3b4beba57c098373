//! Keys that ask for access to the node. `quelea run` compares the result with the nodes' grants.

use sched::spec::host_access::{PRIVILEGED, USERNS};

use crate::note::{Notes, Weight};
use crate::write::{Table, Toml};
use crate::yaml::At;
use crate::{App, Conversion};

pub(crate) const UNCONFINED: &str = "seccomp cannot be disabled; where `grants.namespace.NAME.\
    host_access` has `userns`, the filter allows the namespaces and mounts that sandboxes and \
    image builders need";

/// Adds a word to a container's `host_access`.
pub(crate) fn add(container: &mut Table, word: &str) {
    let mut words = match container.get("host_access") {
        Some(Toml::List(all)) => all.clone(),
        _ => Vec::new(),
    };
    words.extend((!words.contains(&word.into())).then(|| word.into()));
    // These lift the whole filter, so the container needs no further grant.
    if [PRIVILEGED, "SYS_ADMIN"].iter().any(|it| words.contains(&(*it).into())) {
        words.retain(|it| *it != USERNS.into());
    }
    container.set("host_access", Toml::List(words));
}

/// How to set a sysctl that no pod can have, or `None` if a pod can.
pub(crate) fn sysctl_advice(name: &str, value: &str) -> Option<String> {
    crate::app::invalid("sysctls", Table::default().with(name, "1"))?;
    // The administrator's shell gets this command.
    let is_plain =
        |text: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    let value = if is_plain(value) && !value.is_empty() { value } else { "VALUE" };
    is_plain(name).then(|| {
        format!("only a node can set {name}: run `quelea node set all sysctl.{name}={value}`")
    })
}

/// Names the grants that the apps need, for a conversion that cannot ask a flock.
pub(crate) fn note_grants(converted: &mut Conversion) {
    let mut notes = Notes::default();
    for App { namespace, name, at, text } in &converted.apps {
        let Ok(spec) = sched::Spec::parse(text, "") else { continue };
        // Sharing a device is optional.
        let words = spec.host_access.iter().map(String::as_str).filter(|word| !word.contains('/'));
        let words = Vec::from_iter(words);
        if !words.is_empty() {
            let command = sched::spec::host_access::grant_command(namespace, &words);
            notes.add(
                Weight::Lacking,
                "host access",
                name,
                at,
                format!("nodes must grant it: {command}"),
            );
        }
    }
    converted.notes.extend(notes.finish(&Default::default()).0);
    converted.notes.sort_by_key(|note| note.weight);
}

pub(crate) fn note_ipc(key: &str, app: &str, at: &At, notes: &mut Notes) {
    let note = "the pod gets its own IPC namespace; for more shared memory, enlarge its /dev/shm";
    notes.add(Weight::Lacking, key, app, at, note);
}
