//! Builds, signs and submits an app's record. `wait` follows the rollout.

mod level;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::{Context as _, Result};
use client::routes;
use client::types::App;
use client::{PersistentClient, only};
use gossip::Record;
use imagefs::oci::Platform;
use imagefs::{ImageHints, ImageRecord};
use records::{Key, Submission};
use sched::Spec;
use sched::spec::Container;

use level::level;

use crate::cli;
use crate::cmd::app::history::replaced;
use crate::cmd::image::resolve::{Resolver, architectures};
use crate::context::Context;
use crate::zone;

/// Builds a submission from a spec, resolving its images, secrets and time zone.
pub(crate) async fn resolve(
    context: &Context,
    args: &cli::Apps,
    document: String,
    spec: &Spec,
) -> Result<Submission> {
    let last = newest(context, &spec.namespace, &spec.app).await.ok().flatten();
    let last = last.map(|last| last.images).unwrap_or_default();
    let mut resolver = Resolver::new(context, &spec.namespace, args.pull).with_previous(last);
    let (mut images, mut records) = (BTreeMap::new(), Vec::new());
    for container in spec.containers.iter().filter(|c| c.exec.is_none()) {
        let record = resolver.resolve(&container.image).await?;
        let image = ImageRecord::decode(&record)?;
        for warning in ignored_settings(container, &image.says) {
            eprintln!("{}: {warning}", container.image);
        }
        crate::cmd::image::signature::enforce(context, &spec.namespace, &image).await?;
        crate::cmd::image::scan::enforce(context, &spec.namespace, &image, &args.gate).await?;
        records.push(image);
        images.insert(container.image.clone(), record);
    }
    let mut require = crate::cmd::data::value::requirements(context, spec).await?;
    require.extend(architecture_constraint(&architectures(context, &[]).await, &records));
    Ok(Submission {
        namespace: spec.namespace.clone(),
        app: spec.app.clone(),
        images,
        level: level(context, spec, &document).await?,
        document,
        require,
        zone_rule: match &spec.schedule {
            Some(schedule) if schedule.rule.is_empty() => zone::rule(&schedule.zone)?,
            _ => String::new(),
        },
        ..Submission::default()
    })
}

/// In a flock of mixed architectures, returns a constraint to those that all images support.
fn architecture_constraint(
    architectures: &BTreeSet<String>,
    images: &[ImageRecord],
) -> Option<String> {
    let runs = |architecture: &&String| {
        let machine = Platform::newest(architecture);
        images.iter().all(|image| image.for_machine(&machine).is_some())
    };
    let fit: Vec<&str> = architectures.iter().filter(runs).map(String::as_str).collect();
    let some = !fit.is_empty() && fit.len() < architectures.len();
    some.then(|| format!("arch in [{}]", fit.join(", ")))
}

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

/// Returns warnings about an image's volumes and health check that the spec ignores.
fn ignored_settings(container: &Container, says: &ImageHints) -> Vec<String> {
    let kept = container.mounts.iter().map(|mount| &mount.path);
    let kept: Vec<&String> = kept.chain(container.tmpfs.iter().map(|tmpfs| &tmpfs.path)).collect();
    let lost = says.volumes.iter().filter(|volume| {
        let covers = |path: &&String| Path::new(volume).starts_with(path.as_str());
        !kept.iter().any(covers)
    });
    let lost = lost.map(|volume| {
        format!(
            "the image keeps data in {volume}, but the spec mounts no volume there: the data is lost with the next update. See `quelea spec --help volume`"
        )
    });
    let check = !says.healthcheck.is_empty();
    let unchecked = (check && container.ready.is_none() && container.live.is_none()).then(|| {
        let check = says.healthcheck.iter().skip(1).map(String::as_str).collect::<Vec<_>>();
        format!(
            "the image's health check ({}) is not run: set `ready` or `live` in the spec",
            check.join(" ")
        )
    });
    lost.chain(unchecked).collect()
}

pub(crate) async fn current(
    node: &mut PersistentClient,
    namespace: &str,
    app: &str,
) -> Result<Option<App>> {
    let apps: Vec<App> = node.get(&only(&routes::apps(), namespace, app)).await?;
    Ok(apps.into_iter().find(|a| a.namespace == namespace && a.app == app))
}

/// Returns an app's newest submission; `None` if it is deleted or never existed.
pub(crate) async fn newest(
    context: &Context,
    namespace: &str,
    app: &str,
) -> Result<Option<Submission>> {
    let record = context.record(&Key::App(namespace, app).to_string()).await?;
    let body = record.and_then(|record| record.body);
    Ok(body.map(|body| Submission::from_body(&body)).transpose()?)
}

/// Whether all replicas of this submission are ready, which makes it the rollback target.
pub(crate) fn serves(app: &App, submission: &Submission) -> bool {
    let whole = app.ready >= app.desired && app.desired > 0;
    whole && app.fault.is_empty() && !app.stopped && app.generation == submission.generation
}

/// The length limit of the failure reason that the next version records.
const FAULT_BYTES_MAX: usize = 512;

fn shortened(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(FAULT_BYTES_MAX));
    text
}

/// Whether the submission was refused because older nodes would not understand it.
fn is_for_later_builds(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(identity::Error::Refused { status: 426, .. }))
}

/// Signs a submission as the app's next generation, submits it and returns its record.
pub(crate) async fn submit(context: &Context, submission: Submission) -> Result<Record> {
    let (namespace, app) = (submission.namespace.clone(), submission.app.clone());
    let key = Key::App(&namespace, &app).to_string();
    let last = context.record(&key).await?;
    let body = last.as_ref().and_then(|last| last.body.as_deref());
    let before = body.and_then(|body| Submission::from_body(body).ok());
    let generation = before.as_ref().map_or(0, |before| before.generation) + 1;
    let (address, since_ms) = match &before {
        Some(before) if !before.address.is_empty() => (before.address.clone(), before.since_ms),
        _ => (address(context, &namespace, &app).await?, setup::host::wall_ms()),
    };
    // An operator's decisions about volumes carry over until they are replaced.
    let mut files = before.as_ref().map(|before| before.files.clone()).unwrap_or_default();
    files.extend(submission.files.clone());
    // Otherwise the next spec change would replace all pods once more.
    let restarted_ms = before.as_ref().map_or(0, |before| before.restarted_ms);
    let restarted_ms = match &before {
        Some(before) if others_changed(before, &submission) => setup::host::wall_ms(),
        _ => restarted_ms.max(submission.restarted_ms),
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
    let fallback = match before {
        Some(before) if state.is_some_and(|state| serves(&state, &before)) => Some(before),
        Some(before) => before.fallback()?,
        None => None,
    };
    let submission = Submission {
        generation,
        address,
        since_ms,
        files,
        restarted_ms,
        ended,
        fault,
        ..submission
    };
    let operator = context.operator()?;
    let body = submission.clone().or_else(fallback).to_body()?;
    let record = operator.record(&key, last.as_ref(), Some(body));
    let (accepted, record) = match context.submit_and_return(&record).await {
        Err(error) if is_for_later_builds(&error) => {
            // The submission may be accepted without its fallback.
            let record = operator.record(&key, last.as_ref(), Some(submission.to_body()?));
            let handed_in = context.submit_and_return(&record).await?;
            eprintln!("if this update fails, it will pause instead of rolling back: {error:#}");
            handed_in
        }
        handed_in => handed_in?,
    };
    eprintln!("{namespace}/{app} generation {generation} accepted by {}", accepted.node);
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
        Err(identity::Error::Refused { status: 404, .. }) => {
            let apps: Vec<App> = context.endpoint.get(&routes::apps()).await?;
            apps.into_iter().map(|app| app.address).collect()
        }
        taken => taken?,
    };
    Ok(taken.iter().filter_map(|address| address.parse().ok()).collect())
}

#[cfg(test)]
mod tests {
    use imagefs::Digest;

    use super::*;

    fn image(platforms: &[(&str, &str)]) -> ImageRecord {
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
    fn pods_are_constrained_to_supported_architectures() {
        let both = BTreeSet::from(["amd64".to_owned(), "arm64".to_owned()]);
        let (amd64, arm64) = (("linux/amd64", "a"), ("linux/arm64", "b"));
        let multi = image(&[amd64, arm64]);
        assert_eq!(architecture_constraint(&both, std::slice::from_ref(&multi)), None);
        let condition = architecture_constraint(&both, &[multi, image(&[arm64])]).unwrap();
        assert_eq!(condition, "arch in [arm64]");
        assert!(sched::spec::Expr::parse(&condition).is_ok());
        assert_eq!(
            architecture_constraint(&BTreeSet::from(["amd64".to_owned()]), &[image(&[amd64])]),
            None
        );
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
        assert!(!others_changed(&alone, &with("b")), "a platform more is none that changed");
    }
}
