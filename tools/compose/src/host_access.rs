//! Keys that ask for access to the node. `quelea run` compares the result with the nodes' grants.

use crate::note::{Notes, Weight};
use crate::write::{Table, Toml};
use crate::yaml::At;
use crate::{App, Conversion};

/// Adds a word to a container's `host_access`.
pub(crate) fn add(container: &mut Table, word: &str) {
    if !matches!(container.get("host_access"), Some(Toml::List(all)) if all.contains(&word.into()))
    {
        container.push("host_access", word);
    }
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
