//! Notices that pods have written to their [writable](pods::writable) secrets and configs. Those
//! are in memory, so looking at them does not block.

use std::io::ErrorKind;

use client::types::ChangedFile;
use events::Event;
use pods::worker::Job;

use super::LocalPods;
use crate::node::{Cluster, Outbox};

/// Reports new writes, and has the worker save them before any later job.
pub(in crate::node) fn check(pods: &mut LocalPods, out: &mut Outbox) {
    let mut notes = Vec::new();
    for (claim, pod) in &mut pods.pods {
        for file in &mut pod.checkpoint.writable {
            let now = file.time_and_size();
            if now == file.seen {
                continue;
            }
            let (path, copy, own) =
                (file.path.clone(), file.copy.display().to_string(), file.clone());
            let note = match file.change() {
                Ok(change) => change.map(|_| Event::MountedFileChanged { path, copy }),
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                Err(error) => Some(Event::MountedFileNotKept { path, error: error.to_string() }),
            };
            notes.push((claim.clone(), topic(file), note));
            let save = Job::Call(Box::new(move |_| {
                if let Err(error) = own.save() {
                    tracing::warn!(path = %own.copy.display(), %error, "cannot save a pod's changed file");
                }
            }));
            // If the queue is full, the next second repeats it.
            file.seen = out.submit_job(save).ok().and(now);
        }
    }
    notes.into_iter().for_each(|(claim, topic, note)| pods.note(&claim, topic, note, out));
}

/// The files that an app's pods here have changed.
pub(crate) fn list(pods: &LocalPods, namespace: &str, app: &str) -> Vec<ChangedFile> {
    let mut changed = Vec::new();
    for (_, pod) in
        pods.iter().filter(|(_, it)| it.record().namespace == namespace && it.record().app == app)
    {
        for file in &pod.checkpoint.writable {
            let Ok(Some(digest)) = file.change() else { continue };
            changed.push(ChangedFile {
                pod: pod.record().pod_name(),
                container: file.container.clone(),
                path: file.path.clone(),
                digest: if file.is_secret { String::new() } else { digest.to_string() },
            });
        }
    }
    changed
}

/// The replicas that would lose a changed file by starting on another node, each with its alert.
pub(crate) fn endangered(pods: &LocalPods, cluster: &Cluster) -> Vec<(String, String)> {
    let may_move = |spec: &sched::Spec| {
        spec.kind == sched::spec::Kind::Service
            && !spec.is_bound_to_node()
            && spec.place.require.iter().all(|it| it.key != "node")
    };
    let alerts = pods.iter().filter_map(|(_, pod)| {
        let mut files = pod.checkpoint.writable.iter();
        let (path, record) = (&files.find(|it| pod.notes.contains_key(&topic(it)))?.path, pod.record());
        cluster.sched.spec_of(&record.namespace, &record.app).filter(|it| may_move(it))?;
        let name = format!("{}/{}", record.namespace, record.pod_name());
        let summary = format!(
            "{name} has changed {path}, and would lose that on another node\nsave it over its source \
             with `quelea pod cp`, and deploy that; with `:rw`, it gets a volume"
        );
        Some((name, summary))
    });
    alerts.collect()
}

fn topic(file: &pods::writable::WritableFile) -> String {
    format!("file {} {}", file.container, file.path)
}
