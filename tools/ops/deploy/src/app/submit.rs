//! Signs and submits an app's record. `wait` follows the rollout.

use std::net::Ipv4Addr;

use anyhow::{Context as _, Result};
use client::types::App;
use client::{Error, ErrorCode, routes};
use compact::BTreeSet;
use gossip::Record;
use imagefs::ImageRecord;
use planner::Fate;
use records::{Key, Submission};

use super::author;
use super::deployment::{current, serves, verified};
use super::history::replaced;
use crate::app::host_owners;
use ops_context::context::Context;
use ops_context::lease;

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
    if !submission.stopped {
        lease::respect(context, &[format!("{namespace}/{app}")].into()).await?;
    }
    let submission = complete(context, submission, last.as_ref(), &mut BTreeSet::new()).await?;
    let before = last.as_ref().and_then(read);
    let fate = match &before {
        Some(before) => {
            let status = current(&mut context.endpoint.kept(), &namespace, &app).await?;
            fate(before, verified(context, status).await.as_ref())
        }
        None => Fate::default(),
    };
    // Only a spec from a file has no generation yet.
    if fate.ended == "undone" && submission.generation > 0 {
        lease::keep_alert(context, &format!("{namespace}/{app}")).await?;
    }
    let submission = planner::successor(submission, before.as_ref(), fate, may_fall_back);
    let (operator, generation) = (context.operator()?, submission.generation);
    let submission = submission.signed_for(operator.name(), context.person.as_deref());
    let record = operator.record(&key, last.as_ref(), Some(submission.to_body()?));
    let (accepted, record) = match context.submit_and_return(&record).await {
        Err(error) if is_for_later_builds(&error) => {
            // The submission may be accepted without its fallback.
            let record =
                operator.record(&key, last.as_ref(), Some(submission.or_else(None).to_body()?));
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

fn read(record: &Record) -> Option<Submission> {
    Submission::from_body(record.body.as_deref()?).ok()
}

/// What has become of an app's newest version.
pub fn fate(newest: &Submission, status: Option<&App>) -> Fate {
    status.filter(|status| status.generation == newest.generation).map_or_else(
        Fate::default,
        |it| Fate {
            serves: serves(it, newest),
            ended: replaced(newest, it),
            fault: shortened(client::quotes::remove(&it.fault)),
        },
    )
}

/// Adds what only the flock can tell to a version that replaces `last`. `chosen` has the service
/// addresses of the new apps that are submitted with it.
pub async fn complete(
    context: &Context,
    mut version: Submission,
    last: Option<&Record>,
    chosen: &mut BTreeSet<Ipv4Addr>,
) -> Result<Submission> {
    // Only a spec from a file has no generation yet.
    if let Some(last) = last.filter(|_| version.generation > 0) {
        version = author::keep_limits(context, version, last).await?;
    }
    let (before, namespace, app) = (last.and_then(read), &version.namespace, &version.app);
    if before.as_ref().is_none_or(|before| before.address.is_empty()) {
        let address = address(context, namespace, app, chosen).await?;
        chosen.insert(address);
        (version.address, version.since_ms) = (address.to_string(), setup::host::wall_ms());
    }
    match before {
        Some(before) if others_changed(&before, &version) => {
            version.restarted_ms = setup::host::wall_ms()
        }
        None if version.spec().is_ok_and(|it| it.has_data()) => {
            let earlier = super::losses::of_app(context, namespace, app).await?;
            version.files = earlier.into_iter().chain(version.files).collect();
        }
        _ => {}
    }
    Ok(Submission { host_owners: host_owners::owners_for(context, &version).await?, ..version })
}

/// Picks a service address that no other app has, as far as the connected node knows.
async fn address(
    context: &Context,
    namespace: &str,
    app: &str,
    chosen: &BTreeSet<Ipv4Addr>,
) -> Result<Ipv4Addr> {
    let range = context.bundle()?.info.pods()?;
    let pick = |mut taken: BTreeSet<Ipv4Addr>| {
        taken.extend(chosen.iter().copied());
        identity::range::service_address(range, (namespace, app), &taken)
    };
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
    address.with_context(none)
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
pub(crate) mod tests {
    use imagefs::{Digest, ImageHints};

    use super::*;

    /// An image with these platforms, each with its content.
    pub(crate) fn image(platforms: &[(&str, &str)]) -> ImageRecord {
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
