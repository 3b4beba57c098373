//! Keeps a writer without consent off a named volume (ADR 045). The command line checks
//! that too, but cannot see concurrent commands, automatic rollbacks or reboots.

use client::types::{VolumeWriter, VolumeWriters};
use compact::BTreeMap;
use events::Event;
use pods::plan::written_volumes;
use sched::{Owner, Spec};
use storage::volumes::databases;
use storage::volumes::mark::Places;

use super::{LocalPod, LocalPods};
use crate::node::{Cluster, Outbox};

/// Whether a new pod must wait for another one to end. Its note then says which.
pub(in crate::node) fn awaits_writer(
    pods: &mut LocalPods,
    claim: &str,
    cluster: &Cluster,
    out: &mut Outbox,
) -> bool {
    let Some(new) = pods.get(claim) else { return false };
    // Pods that wait themselves do not count, so the first of two starts.
    let started = Vec::from_iter(pods.iter().map(|(_, pod)| pod).filter(|pod| pod.plan.is_none()));
    let mut volumes = new.checkpoint.writes.iter().flatten();
    let note = volumes.find_map(|volume| conflict(new, volume, &started, cluster));
    let waits = note.is_some();
    pods.note(claim, "writer".into(), note, out);
    waits
}

fn conflict(
    new: &LocalPod,
    volume: &String,
    started: &[&LocalPod],
    cluster: &Cluster,
) -> Option<Event> {
    let (spec, (namespace, name)) = (&new.planned()?.spec, volume.split_once('/')?);
    let owner = Owner::named(namespace, name);
    let key = |pod: &LocalPod| (pod.record().namespace.clone(), pod.record().app.clone());
    let submission = |pod| cluster.apps.get(&key(pod)).map(|app| app.whole());
    let (ours, mut exclusive, mut replicas) = (submission(new), None, 0);
    for other in started {
        let (namespace, app) = key(other);
        let its_spec = cluster.sched.spec_of(&namespace, &app);
        let written = other.checkpoint.writes.clone().or_else(|| its_spec.map(written_volumes));
        if !written.is_some_and(|written| written.contains(volume)) {
            continue;
        }
        // The pod may be of an older version, which had the volume.
        let its_spec = its_spec.filter(|it| it.writes_at(&owner, ""));
        let mut meets = || {
            let all = exclusive.get_or_insert_with(|| exclusive_directories(&owner, cluster));
            all.iter().any(|dir| {
                spec.writes_at(&owner, dir) && its_spec.is_none_or(|it| it.writes_at(&owner, dir))
            })
        };
        let is_replica = key(other) == key(new);
        replicas += u32::from(is_replica);
        let waits = match (&ours, submission(other)) {
            (None, _) => new.is_stopping,
            (Some(ours), _) if is_replica => (1..=replicas).contains(&ours.writing_pods) && meets(),
            (Some(ours), Some(theirs)) => {
                ours.excludes(&theirs, volume) || (!ours.may_join(&theirs, volume) && meets())
            }
            // A deleted app no longer says with whom it shares, and its pod will soon be gone.
            (Some(_), None) => other.is_stopping || meets(),
        };
        if waits {
            let (volume, app) = (volume.clone(), format!("{namespace}/{app}"));
            return Some(match is_replica {
                true => Event::PodAwaitsReplica { volume },
                false => Event::PodAwaitsWriter { volume, app },
            });
        }
    }
    None
}

/// Only a directory of this node is searched, because a mounted volume could block this thread.
fn exclusive_directories(owner: &Owner, cluster: &Cluster) -> Vec<String> {
    match cluster.sched.volume_users(owner).filter_map(|it| it.declares_exclusive(owner)).max() {
        Some(true) => vec![String::new()],
        None if !cluster.sched.kind_of(owner).is_mounted() => {
            let found = storage::pools::read(&cluster.config.state, owner, |state, owner| {
                databases::find(&Places::of(state, owner).home().join(&owner.app))
            });
            // The pod waits until the pool answers.
            found.map_or(vec![String::new()], |all| all.into_keys().collect())
        }
        _ => Vec::new(),
    }
}

/// The writers of a volume that has these data directories.
pub(crate) fn view(
    owner: &Owner,
    databases: BTreeMap<String, String>,
    cluster: &Cluster,
) -> VolumeWriters {
    let volume = format!("{}/{}", owner.namespace, owner.app);
    let writer = |spec: &Spec| {
        let submission = cluster.apps.get(&(spec.namespace.clone(), spec.app.clone()))?.whole();
        let pairs = submission.co_writers.into_iter().flatten();
        let all = databases.keys().filter(|dir| !dir.is_empty()).cloned().chain([String::new()]);
        let writer = VolumeWriter {
            directories: all.filter(|dir| spec.writes_at(owner, dir)).collect(),
            exclusive: spec.declares_exclusive(owner),
            stopped: submission.stopped,
            co_writers: pairs.filter(|(own, _)| *own == volume).map(|(_, app)| app).collect(),
        };
        Some((format!("{}/{}", spec.namespace, spec.app), writer))
    };
    VolumeWriters {
        apps: cluster.sched.volume_users(owner).filter_map(writer).collect(),
        databases,
    }
}
