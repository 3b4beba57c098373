//! Creates the named volumes of a backup on new machines. Like local volumes they start empty,
//! because a backup has no files of volumes.

use anyhow::Result;
use client::types::CreateVolume;
use gossip::Record;
use records::Submission;
use sched::Owner;

use super::Summary;
use super::apps::Apps;
use crate::backup::named_volumes;
use ops_context::context::Context;
use ops_deploy::deploy::volumes::planned_apps;
use ops_deploy::volumes::named::{self, Request};

/// Creates the volumes that the flock has no record of, and says what to do about their data.
/// Returns why some could not be created; that must not keep the other apps from starting.
pub(super) async fn restore(
    context: &Context,
    records: &[Record],
    apps: &Apps,
    summary: &mut Summary,
) -> Result<Vec<String>> {
    let submissions: Vec<Submission> = apps.submissions().cloned().collect();
    let mut requests = Vec::new();
    for (owner, volume) in named_volumes(records) {
        // It was imported before the restore, or deleted after the backup.
        if named::record(context, &owner).await?.is_some() {
            summary.had += 1;
            continue;
        }
        let create = CreateVolume {
            replicas: volume.is_replicated().then_some(2),
            size_bytes: volume.size_bytes,
            class: volume.class,
            retain_ms: volume.retain_ms,
            single_node: volume.single_node,
            fill_for: users(&submissions, &owner),
            ..CreateVolume::default()
        };
        requests.push(Request { owner, create, node: None, share_with: volume.shared_with });
    }
    if requests.is_empty() {
        return Ok(Vec::new());
    }
    let planned = planned_apps(&submissions);
    let together = named::ensure(context, &requests, &planned).await;
    let mut failures = Vec::new();
    for request in &requests {
        let owner = &request.owner;
        if together.is_err()
            && let Err(error) =
                named::ensure(context, std::slice::from_ref(request), &planned).await
        {
            failures.push(format!("volume {owner} was not restored: {error:#}"));
            continue;
        }
        summary.records += 1;
        let record = named::record(context, owner).await?.unwrap_or_default();
        if record.is_replicated() {
            context.note(format!(
                "volume {owner} is new and empty; stop its apps and bring the data back with `quelea \
                 backup restore {owner} --overwrite`"
            ));
            summary.new_volumes.push(owner.to_string());
        }
        if record.kind().is_mounted() {
            continue;
        }
        context.note(format!(
            "volume {owner} is new and empty, because the backup has no files of volumes; stop its \
             apps and bring the data back with `quelea volume import {owner} FILE --replace` or \
             `quelea volume restore {owner}`"
        ));
        summary.new_volumes.push(owner.to_string());
    }
    Ok(failures)
}

/// The apps that mount a volume, as `NAMESPACE/APP`.
pub(super) fn users(submissions: &[Submission], owner: &Owner) -> Vec<String> {
    let specs = submissions.iter().filter_map(|submission| submission.spec().ok());
    let users = specs.filter(|spec| spec.named_volumes().any(|(own, _)| own == *owner));
    users.map(|spec| format!("{}/{}", spec.namespace, spec.app)).collect()
}
