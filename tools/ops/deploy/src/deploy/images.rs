//! Looks up what a conversion needs to know of images: their volumes, users and health checks.

use anyhow::{Context as _, Result};
use compact::BTreeMap;
use fetch::registry::Client;
use imagefs::oci::CONFIG_BYTES_MAX;
use imagefs::{BlobKind, BlobRef, ImageRecord, Remote};
use serde_json::{Value, json};

use crate::specs::Change;
use ops_context::context::Context;
use ops_objects::image;
use ops_objects::image::resolve::Pull;
use ops_objects::registry;

/// The images of a change, by their names in the file.
#[derive(Default)]
pub(super) struct Images {
    pub(super) facts: BTreeMap<String, compose::Image>,
    /// The encoded records, so that a registry counts one pull for each.
    pub(super) records: BTreeMap<String, Vec<u8>>,
}

/// Leaves out the images that cannot be resolved. The deployment reports those after the errors of
/// the file itself.
pub(super) async fn look_up(context: &Context, pull: Pull, draft: &Change) -> Images {
    let mut images = Images::default();
    let Some(stack) = &draft.stack else { return images };
    for source in draft.sources.iter().filter(|source| source.is_converted) {
        for name in source.spec.containers.iter().map(|container| &container.image) {
            let needs_user = stack.non_root_images.contains(name);
            if images.facts.contains_key(name) || !(stack.is_compose || needs_user) {
                continue;
            }
            let Ok(bytes) = source.resolver(context, pull).await.resolve(name).await else {
                // Each further attempt at a silent registry would take its timeout.
                match stack.builds.iter().any(|build| build.image == *name) {
                    true => continue,
                    false => return images,
                }
            };
            let Ok(record) = ImageRecord::decode(&bytes) else { continue };
            let mut facts =
                compose::Image { volumes: record.says.volumes.clone(), ..Default::default() };
            if needs_user || !record.says.healthcheck.is_empty() {
                match config(context, &source.spec.namespace, &record).await {
                    Ok(config) => {
                        facts.user = Some(config["config"]["User"].as_str().unwrap_or("").into());
                        facts.health_check = health_check(&config["config"]["Healthcheck"]);
                    }
                    Err(error) => {
                        context.note(format!("cannot read the settings of {name}: {error:#}"));
                        // The record has the command, unless that is long, but not the times.
                        let mut test = record.says.healthcheck;
                        if test.iter().any(|word| word.ends_with('…')) {
                            test.clear();
                        }
                        facts.health_check = health_check(&json!({ "Test": test }));
                    }
                }
            }
            images.facts.insert(name.clone(), facts);
            images.records.insert(name.clone(), bytes);
        }
    }
    images
}

/// Docker's addition to an image's config, whose times are in nanoseconds.
fn health_check(json: &Value) -> Option<compose::HealthCheck> {
    let test: Vec<String> = serde_json::from_value(json["Test"].clone()).ok()?;
    let ms = |key: &str| json[key].as_u64().unwrap_or(0).div_ceil(1_000_000);
    (test.len() > 1 && ["CMD", "CMD-SHELL"].contains(&&*test[0])).then(|| compose::HealthCheck {
        test,
        interval_ms: ms("Interval"),
        timeout_ms: ms("Timeout"),
        start_period_ms: ms("StartPeriod"),
        start_interval_ms: ms("StartInterval"),
        retries: json["Retries"].as_u64().unwrap_or(0),
    })
}

/// An image's config, from a node that has it or else from its registry.
async fn config(context: &Context, namespace: &str, record: &ImageRecord) -> Result<Value> {
    let digest = record.config_digest;
    let blob = BlobRef { kind: BlobKind::Config, digest, size_bytes: record.config_bytes };
    let holders = image::inspect(context, &record.reference).await.ok();
    let holders = holders.filter(|(stored, _)| stored.config_digest == digest);
    for node in holders.map(|(_, nodes)| nodes).unwrap_or_default() {
        if let Ok(endpoint) = context.reach(&node).await
            && let Ok(config) = endpoint.get(&client::paths::blob(&blob)).await
        {
            return Ok(config);
        }
    }
    let remote = Remote::parse(&record.origin).context("no node has the image")?;
    let client = Client::new(registry::settings(context, namespace, &record.origin).await?);
    Ok(serde_json::from_slice(&client.small_blob(&remote, &digest, CONFIG_BYTES_MAX).await?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_health_check_has_its_times() {
        let check =
            json!({ "Test": ["CMD", "t"], "StartPeriod": 90_000_000_000_u64, "Retries": 5 });
        let check = health_check(&check).unwrap();
        assert_eq!((check.start_period_ms, check.interval_ms, check.retries), (90_000, 0, 5));
        assert!(health_check(&json!({ "Test": ["NONE"] })).is_none());
    }
}
