//! Helm hooks, which `helm template` prints among the other objects.

use super::{Cx, Object};
use crate::app;
use crate::note::Weight;
use crate::write::Document;

/// The longest `before` of a spec.
const BEFORE_MAX: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    PreInstall,
    /// An ordinary workload.
    Main,
    PostInstall,
}

fn annotation(object: &Object<'_>, name: &str) -> Option<String> {
    object.node.at_path("metadata.annotations")?.get(name)?.scalar()
}

fn has_event(object: &Object<'_>, suffix: &str) -> bool {
    let events = annotation(object, "helm.sh/hook").unwrap_or_default();
    events.split(',').any(|event| event.trim().ends_with(suffix))
}

/// Whether Helm creates an object when it installs or upgrades its chart. Hooks for tests, deletion
/// and rollbacks get a note instead.
pub(super) fn is_installed(notes: &mut crate::note::Notes, object: &Object<'_>) -> bool {
    let Some(events) = annotation(object, "helm.sh/hook") else { return true };
    let is_installed = has_event(object, "-install") || has_event(object, "-upgrade");
    if !is_installed {
        let (key, note) = (
            format!("helm.sh/hook: {events}"),
            "Helm does not create this object when it installs or upgrades the chart",
        );
        notes.add(Weight::Needless, &key, &object.name, &object.node.at, note);
    }
    is_installed
}

/// Whether an object is a hook that runs to completion.
pub(super) fn is_job(object: &Object<'_>) -> bool {
    matches!(object.kind.as_str(), "Job" | "Pod") && annotation(object, "helm.sh/hook").is_some()
}

/// A hook that only precedes upgrades may need the workloads, so they must not wait for it.
fn phase(object: &Object<'_>) -> Phase {
    match annotation(object, "helm.sh/hook") {
        None => Phase::Main,
        Some(_) if has_event(object, "pre-install") => Phase::PreInstall,
        Some(_) => Phase::PostInstall,
    }
}

/// Runs the hooks of each namespace one after the other, and its workloads after the `pre-install`
/// ones. As without Helm's `--wait`, no hook waits for a workload, which may be waiting for it.
pub(super) fn order(cx: &mut Cx<'_>, apps: &mut [(&Object<'_>, Document)]) {
    let rank = |object: &Object<'_>| {
        let weight =
            annotation(object, "helm.sh/hook-weight").and_then(|text| text.trim().parse().ok());
        (phase(object), weight.unwrap_or(0_i64), app::name(&object.name))
    };
    let hooks = apps.iter().map(|(object, _)| *object).filter(|object| is_job(object));
    let mut hooks: Vec<_> = hooks.map(|hook| (hook.namespace.clone(), rank(hook))).collect();
    hooks.sort();
    for (object, document) in apps.iter_mut().filter(|(object, _)| object.kind != "CronJob") {
        let own = (object.namespace.clone(), rank(object));
        let earlier = hooks[..hooks.partition_point(|hook| *hook < own)].iter().rev();
        let earlier = earlier.take_while(|(namespace, _)| *namespace == own.0).take(BEFORE_MAX);
        let mut before: Vec<String> = earlier.map(|(_, (.., name))| name.clone()).collect();
        before.reverse();
        if !before.is_empty() {
            document.top.set("before", before);
        }
        if is_job(object) {
            let note = "the hook is a job: it runs at the first deployment and whenever its spec \
                        changes, not at every upgrade";
            cx.notes.add(Weight::Differs, "helm.sh/hook", &object.name, &object.node.at, note);
        }
    }
}
