//! Services that select one replica of a StatefulSet, by a label that Kubernetes gives its pod.

use super::super::index::{Index, Selector};
use super::super::{Object, texts};

const NAME: &str = "statefulset.kubernetes.io/pod-name";
const INDEX: &str = "apps.kubernetes.io/pod-index";

/// The index of the app that a Service selects in this way, and the number of the replica.
pub(super) fn selected(index: &Index<'_>, service: &Object<'_>) -> Option<(usize, u32)> {
    let mut labels = texts(service.spec().get("selector"));
    let (name, number) = (labels.remove(NAME), labels.remove(INDEX));
    let (workload, number) = match name.as_deref() {
        Some(name) => name.rsplit_once('-').map(|(workload, number)| (Some(workload), number))?,
        None => (None, number.as_deref()?),
    };
    let is_it = |at: &usize| {
        let object = index.workloads[*at];
        object.kind == "StatefulSet" && workload.is_none_or(|name| name == object.name)
    };
    let found = index.select(Some(&service.namespace), &Selector::of_texts(labels));
    let [at] = Vec::from_iter(found.into_iter().filter(is_it))[..] else { return None };
    Some((at, number.parse().ok()?))
}
