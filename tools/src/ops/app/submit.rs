//! Signs and submits an app's record. `wait` follows the rollout.

use std::net::Ipv4Addr;

use anyhow::{Context as _, Result};
use client::types::App;
use client::{Error, ErrorCode, routes};
use compact::BTreeSet;
use gossip::Record;
use imagefs::ImageRecord;
use records::{Key, Submission};

use super::author;
use super::deployment::{current, serves};
use super::history::replaced;
use crate::ops::context::Context;
use crate::ops::ingress::hosts;

/// Whether an image changed only on secondary platforms. A pod's identity uses the first platform,
/// so the pods would not be replaced by themselves.
fn others_changed(before: &Submission, now: &Submission) -> bool {
    let (Ok(before), Ok(now)) = (before.image_records(), now.image_records()) else { return false };
    now.iter().any(|(name, image)| {
        let old = before.get(name).filter(|old| old.manifest_digest == image.manifest_digest);
        image.says.others.iter().any(|other| {
            let same = |old: &&ImageRecord| {
                (&old.platform, &old.says.variant) == (&other.platform, &other.says.variant)
            };
            let known = old.and_then(|old| old.says.others.iter().find(same));
            known.is_some_and(|known| known.manifest_digest != other.manifest_digest)
        })
    })
}

/// The length limit of the failure reason that the next version records.
const FAULT_BYTES_MAX: usize = 512;

fn shortened(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(FAULT_BYTES_MAX));
    text
}

/// Whether the submission was refused because older nodes would not understand it.
fn is_for_later_builds(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(Error::Refused { code: ErrorCode::UpgradeRequired, .. }))
}

/// Signs a submission as the app's next generation, submits it and returns its record.
pub async fn submit(context: &Context, submission: Submission) -> Result<Record> {
    submit_with(context, submission, true).await
}

/// As [`submit`]. Without `may_fall_back`, a failed update pauses instead of rolling back.
pub async fn submit_with(
    context: &Context,
    submission: Submission,
    may_fall_back: bool,
) -> Result<Record> {
    let (namespace, app) = (submission.namespace.clone(), submission.app.clone());
    let key = Key::App(&namespace, &app).to_string();
    let last = context.record(&key).await?;
    // Only a spec from a file has no generation yet.
    let submission = match last.as_ref().filter(|_| submission.generation > 0) {
        Some(last) => author::keep_limits(context, submission, last).await?,
        None => submission,
    };
    let body = last.as_ref().and_then(|last| last.body.as_deref());
    let before = body.and_then(|body| Submission::from_body(body).ok());
    let generation = before.as_ref().map_or(0, |before| before.generation) + 1;
    let (address, since_ms) = match &before {
        Some(before) if !before.address.is_empty() => (before.address.clone(), before.since_ms),
        _ => (address(context, &namespace, &app).await?, setup::host::wall_ms()),
    };
    // An operator's decisions about volumes carry over until they are replaced.
    let mut files = match &before {
        Some(before) => before.files.clone(),
        None if submission.spec().is_ok_and(|it| it.has_data()) => {
            super::losses::of_app(context, &namespace, &app).await?
        }
        None => Default::default(),
    };
    files.extend(submission.files.clone());
    // Otherwise the next spec change would replace all pods once more.
    let restarted_ms = before.as_ref().map_or(0, |before| before.restarted_ms);
    let restarted_ms = match &before {
        Some(before) if others_changed(before, &submission) => setup::host::wall_ms(),
        _ => restarted_ms.max(submission.restarted_ms),
    };
    let (revision, revision_ms, restores) = match &before {
        Some(it) if it.revision >= submission.revision => {
            (it.revision, it.revision_ms, it.restores)
        }
        _ => (submission.revision, submission.revision_ms, submission.restores),
    };
    let state = match &before {
        Some(_) => current(&mut context.endpoint.kept(), &namespace, &app).await?,
        None => None,
    };
    let (ended, fault) = match (&before, &state) {
        (Some(before), Some(state)) if state.generation == before.generation => {
            (replaced(before, state), shortened(state.fault.clone()))
        }
        _ => Default::default(),
    };
    let fallback = match before.filter(|_| may_fall_back) {
        Some(before) if state.is_some_and(|state| serves(&state, &before)) => Some(before),
        Some(before) => before.fallback()?,
        None => None,
    };
    let submission = Submission {
        host_owners: hosts::owners_for(context, &submission).await?,
        retired: submission.retired && submission.stopped,
        restore_sources_ms: if submission.stopped { submission.restore_sources_ms } else { 0 },
        stopped_for_restore: submission.stopped_for_restore && submission.stopped,
        generation,
        address,
        since_ms,
        files,
        restarted_ms,
        ended,
        fault,
        revision,
        revision_ms,
        restores,
        ..submission
    };
    let operator = context.operator()?;
    let body = submission.clone().or_else(fallback).to_body()?;
    let record = operator.record(&key, last.as_ref(), Some(body));
    let (accepted, record) = match context.submit_and_return(&record).await {
        Err(error) if is_for_later_builds(&error) => {
            // The submission may be accepted without its fallback.
            let record = operator.record(&key, last.as_ref(), Some(submission.to_body()?));
            let submitted = context.submit_and_return(&record).await?;
            context.note(format!(
                "if this update fails, it will pause instead of rolling back: {error:#}"
            ));
            submitted
        }
        submitted => submitted?,
    };
    context
        .note(format!("{namespace}/{app} generation {generation} accepted by {}", accepted.node));
    Ok(record)
}

/// Picks a service address that no other app has, as far as the connected node knows.
async fn address(context: &Context, namespace: &str, app: &str) -> Result<String> {
    let range = context.bundle()?.info.pods()?;
    let pick = |taken| identity::range::service_address(range, (namespace, app), &taken);
    let mut address = pick(BTreeSet::new());
    if let Some(first) = address {
        address = pick(taken_addresses(context, &format!("?near={first}")).await?);
        // The answer covers only the first choice's /24.
        if address.is_some_and(|ip| ip.octets()[..3] != first.octets()[..3]) {
            address = pick(taken_addresses(context, "").await?);
        }
    }
    let none = || {
        format!(
            "all service addresses in {range} are in use: delete apps that are no longer needed"
        )
    };
    Ok(address.with_context(none)?.to_string())
}

async fn taken_addresses(context: &Context, query: &str) -> Result<BTreeSet<Ipv4Addr>> {
    let taken: Vec<String> = match context.endpoint.get(&(routes::addresses() + query)).await {
        // An older node lacks this route, but lists all apps.
        Err(Error::Refused { code: ErrorCode::NoSuchRoute, .. }) => {
            let apps: Vec<App> = context.endpoint.get(&routes::apps()).await?;
            apps.into_iter().map(|app| app.address).collect()
        }
        taken => taken?,
    };
    Ok(taken.iter().filter_map(|address| address.parse().ok()).collect())
}

#[cfg(test)]
pub(in crate::ops) mod tests {
    use imagefs::{Digest, ImageHints};

    use super::*;

    /// An image with these platforms, each with its content.
    pub(in crate::ops) fn image(platforms: &[(&str, &str)]) -> ImageRecord {
        let one = |(platform, content): &(&str, &str)| {
            let digest = Digest::of(content.as_bytes());
            ImageRecord {
                reference: "web:1".into(),
                manifest_digest: digest,
                manifest_bytes: 1,
                config_digest: digest,
                config_bytes: 1,
                platform: (*platform).into(),
                layers: Vec::new(),
                origin: String::new(),
                says: ImageHints::default(),
            }
        };
        let all = platforms.iter().map(one).collect();
        ImageRecord::of_platforms(all, &Digest::default(), &[]).unwrap()
    }

    #[test]
    fn change_on_a_secondary_platform_replaces_pods() {
        let with = |arm64: &str| Submission {
            images: [(
                "web:1".into(),
                image(&[("linux/amd64", "a"), ("linux/arm64", arm64)]).encode(),
            )]
            .into(),
            ..Submission::default()
        };
        assert!(!others_changed(&with("b"), &with("b")));
        assert!(others_changed(&with("b"), &with("c")));
        let alone = Submission {
            images: [("web:1".into(), image(&[("linux/amd64", "a")]).encode())].into(),
            ..Submission::default()
        };
        assert!(!others_changed(&alone, &with("b")), "a new platform must not count as a change");
    }
}
