//! A deployed app's invalid value counts as not set, as it did in release 0.5. That must take
//! nothing from the app: if it does, the value was valid before, and the mistake is new.

use compact::{BTreeMap, BTreeSet};
use sched::Spec;
use sched::spec::Container;

use crate::note::{self, Note, Weight};
use crate::schema::{FORCE, ONLY_DEPLOYED};
use crate::{Conversion, Error, Request, app};

/// # Errors
/// An app with such a value would lose something, and `--force` does not accept that.
pub(crate) fn check(request: &Request, converted: &Conversion) -> Result<(), Error> {
    let invalid = converted.notes.iter().filter(|note| note.text.starts_with(ONLY_DEPLOYED));
    let invalid = Vec::from_iter(invalid);
    if invalid.is_empty() || request.force.contains(FORCE) || request.force.contains("all") {
        return Ok(());
    }
    let deployed = request.flock.specs.iter().map(|it| ((&it.namespace, &it.app), it));
    let deployed = BTreeMap::from_iter(deployed);
    let has_count = invalid.iter().any(|it| it.key.ends_with("replicas") || it.key == "scale");
    let losses = BTreeMap::from_iter(converted.apps.iter().filter_map(|app| {
        let (old, new) = (deployed.get(&(&app.namespace, &app.name))?, Spec::parse(&app.text, ""));
        Some((&*app.name, loss(old, &new.ok()?, has_count)?))
    }));
    let apps = BTreeSet::from_iter(converted.apps.iter().map(|app| &*app.name));
    let refuse = |note: &Note| {
        let (app, lost) = note.of.iter().map(|it| app::name(it)).find_map(|name| {
            // An object that is no app can belong to any.
            let any = losses.iter().next().filter(|_| !apps.contains(&*name));
            losses.get_key_value(&*name).or(any)
        })?;
        let text = format!("{}; {app} would lose {lost}", &note.text[ONLY_DEPLOYED.len()..]);
        Some(Note { weight: Weight::Change, force: Some(FORCE), text, ..note.clone() })
    };
    let refused = Vec::from_iter(invalid.into_iter().filter_map(refuse));
    if refused.is_empty() { Ok(()) } else { Err(note::refusal(&refused)) }
}

/// The first thing that only `old` has. Its count may come from `quelea scale`, so that matters
/// only if the invalid value is one.
fn loss(old: &Spec, new: &Spec, has_count: bool) -> Option<String> {
    if has_count && new.replicas < old.replicas {
        return Some(format!("{} of its replicas", old.replicas - new.replicas));
    }
    let kept = BTreeSet::from_iter(parts(new));
    parts(old).into_iter().find(|part| !kept.contains(part))
}

fn parts(spec: &Spec) -> Vec<String> {
    let mut parts = Vec::new();
    for publish in &spec.publish {
        let protocol = if publish.tcp { "TCP" } else { "UDP" };
        parts.push(format!("its published {protocol} port {}", publish.to));
    }
    for container in &spec.containers {
        let Container { name, mounts, secrets, configs, env, .. } = container;
        parts.push(format!("its container {name}"));
        parts.extend(mounts.iter().map(|mount| format!("its mount {}", mount.path)));
        let values =
            secrets.iter().chain(configs).filter_map(|it| it.path.as_ref().or(it.env.as_ref()));
        parts.extend(env.keys().chain(values).map(|name| format!("its {name}")));
        let others = [
            (container.command.is_some(), "command"),
            (container.args.is_some(), "arguments"),
            (container.ready.is_some(), "readiness probe"),
            (container.live.is_some(), "liveness probe"),
        ];
        parts.extend(others.iter().filter(|it| it.0).map(|(_, what)| format!("its {what}")));
    }
    parts
}
