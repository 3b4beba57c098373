//! Keeps a second app off a named volume that is meant to have one writer. The command line checks
//! that too, but cannot see concurrent commands, automatic rollbacks or reboots.

use events::Event;
use pods::plan::written_volumes;

use super::{LocalPod, LocalPods};
use crate::node::{Cluster, Outbox};

/// Whether a new pod must wait for a pod of another app to end. Its note then names that app.
pub(in crate::node) fn awaits_writer(
    pods: &mut LocalPods,
    claim: &str,
    cluster: &Cluster,
    out: &mut Outbox,
) -> bool {
    let Some(new) = pods.get(claim) else { return false };
    // Pods that wait themselves do not count, so the first of two starts.
    let mut started = pods.pods.values().filter(|other| other.plan.is_none());
    let note = started.find_map(|other| conflict(new, other, cluster));
    let waits = note.is_some();
    pods.note(claim, "writer".into(), note, out);
    waits
}

fn conflict(new: &LocalPod, other: &LocalPod, cluster: &Cluster) -> Option<Event> {
    let wanted = new.checkpoint.writes.as_ref().filter(|volumes| !volumes.is_empty())?;
    let key = |pod: &LocalPod| (pod.record().namespace.clone(), pod.record().app.clone());
    let (namespace, app) = Some(key(other)).filter(|other| *other != key(new))?;
    let by_spec = || cluster.sched.spec_of(&namespace, &app).map(written_volumes);
    let written = other.checkpoint.writes.clone().or_else(by_spec)?;
    let submission = |pod| cluster.apps.get(&key(pod)).map(|app| app.whole());
    let is_exclusive = |volume: &String| match (submission(new), submission(other)) {
        (Some(new), Some(other)) => new.excludes(&other, volume),
        // A deleted app no longer says with whom it shares, and its pod will soon be gone.
        (Some(_), None) => other.is_stopping,
        (None, _) => new.is_stopping,
    };
    let volume = written.into_iter().filter(|it| wanted.contains(it)).find(is_exclusive)?;
    Some(Event::PodAwaitsWriter { volume, app: format!("{namespace}/{app}") })
}
