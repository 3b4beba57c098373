//! Turns a spec into a submission: resolves its images, secrets, defaults and time zone.

use std::path::Path;

use anyhow::Result;
use client::types::CONTENT_REPOSITORY;
use compact::{BTreeMap, BTreeSet};
use imagefs::oci::Platform;
use imagefs::{ImageHints, ImageRecord};
use records::Submission;
use sched::spec::Container;

use super::level::level;
use super::zone;
use crate::specs::{Input, Source};
use ops_context::context::Context;
use ops_objects::image::resolve::architectures;
use ops_objects::image::{scan, signature};
use ops_objects::values;

/// Builds a submission from a spec, resolving its images, secrets and time zone.
pub async fn resolve(context: &Context, args: &Input, source: &Source) -> Result<Submission> {
    let Source { document, spec, project, .. } = source;
    let mut resolver = source.resolver(context, args.pull).await;
    let mut find = async |name: &String| match source.pinned.get(name) {
        Some(record) => Ok(record.clone()),
        None => resolver.resolve(name).await,
    };
    let (mut images, mut records) = (BTreeMap::new(), Vec::new());
    for container in spec.containers.iter().filter(|c| c.exec.is_none()) {
        let record = find(&container.image).await?;
        let image = ImageRecord::decode(&record)?;
        for warning in ignored_settings(container, &image.says) {
            context.note(format!("{}: {warning}", container.image));
        }
        signature::enforce(context, &spec.namespace, &image).await?;
        scan::enforce(context, &spec.namespace, &image, &args.gate).await?;
        records.push(image);
        images.insert(container.image.clone(), record);
    }
    for name in spec.volumes.iter().flat_map(|volume| &volume.image) {
        let record = find(name).await?;
        if !name.starts_with(CONTENT_REPOSITORY) {
            signature::enforce(context, &spec.namespace, &ImageRecord::decode(&record)?).await?;
        }
        images.insert(name.clone(), record);
    }
    let mut require = values::requirements(context, &source.with_stored_values()).await?;
    require.extend(architecture_constraint(&architectures(context, &[]).await, &records));
    Ok(Submission {
        namespace: spec.namespace.clone(),
        app: spec.app.clone(),
        images,
        level: level(context, spec, document).await?,
        document: document.clone(),
        own_secrets: source.own_secrets.clone(),
        project: if source.is_converted || spec.has_data() || spec.has_named_volumes() {
            project.clone()
        } else {
            String::new()
        },
        network_volumes: spec
            .volumes
            .iter()
            .filter_map(|v| Some((v.name.clone(), v.network?)))
            .collect(),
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
            "the image keeps data in {volume}, but the spec mounts no volume there: the data is lost with the next update. See `quelea app spec --help volume`"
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::submit::tests::image;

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
}
