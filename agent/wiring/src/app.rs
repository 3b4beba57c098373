//! Decodes an app's record, `s/<namespace>/<app>`.

use std::sync::Arc;

use abi::Arch;
use compact::BTreeMap;
use imagefs::ImageRecord;
use imagefs::oci::Platform;
use records::{Submission, SubmissionError};
use sched::Spec;
use sched::spec::{Diagnostic, EpochOverride, Expr, ValueError};

/// An app as an operator submitted it.
#[derive(Clone, Debug)]
pub struct App {
    pub submission: Submission,
    /// Its images are pinned by digest, so a new image changes the template and rolls out.
    pub spec: Arc<Spec>,
    pub images: BTreeMap<String, ImageRecord>,
    /// The rollback target and its images; `None` too if this build cannot read it.
    pub fallback: Option<(Arc<Spec>, BTreeMap<String, ImageRecord>)>,
}

/// Why this build cannot read an app's record.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AppError {
    /// The submission or one of its image records cannot be decoded.
    #[error(transparent)]
    Submission(#[from] SubmissionError),
    /// The record's key and its submission name different apps.
    #[error("app name mismatch: the submission is for {found}, not {expected}")]
    WrongApp { expected: String, found: String },
    /// The spec has mistakes; the first is shown.
    #[error("{}", .0.first().map(ToString::to_string).unwrap_or_default())]
    Spec(Vec<Diagnostic>),
    /// The submission and its spec name different apps.
    #[error("the spec is for {found}, but was submitted as {expected}")]
    WrongSpec { expected: String, found: String },
    /// A placement condition or the time zone rule of the submission is invalid.
    #[error(transparent)]
    Value(#[from] ValueError),
    /// The submission has no record of an image that the spec uses.
    #[error("image {image} is not pinned to a digest in the submitted app; deploy the app again")]
    Unpinned { image: String },
}

/// An image reference pinned to the digest in the submission.
#[must_use]
pub fn pinned(reference: &str, digest: &str) -> String {
    let name = imagefs::reference(reference).unwrap_or_else(|_| reference.to_owned());
    let name = name.split_once('@').map_or(name.as_str(), |(name, _)| name);
    format!("{name}@{digest}")
}

/// Reads what an operator submitted for an app.
///
/// # Errors
/// The first part that this build cannot read.
pub fn read(namespace: &str, app: &str, body: &[u8]) -> Result<App, AppError> {
    let submission = Submission::from_body(body)?;
    let (submission, spec, images) = decode(namespace, app, submission)?;
    let fallback = submission.fallback().ok().flatten().and_then(|old| {
        let (_, spec, images) = decode(namespace, app, old).ok()?;
        Some((Arc::new(spec), images))
    });
    Ok(App { submission, spec: Arc::new(spec), images, fallback })
}

fn decode(
    namespace: &str,
    app: &str,
    submission: Submission,
) -> Result<(Submission, Spec, BTreeMap<String, ImageRecord>), AppError> {
    let expected = || format!("{namespace}/{app}");
    if submission.namespace != namespace || submission.app != app {
        let found = format!("{}/{}", submission.namespace, submission.app);
        return Err(AppError::WrongApp { expected: expected(), found });
    }
    let mut spec = submission.spec().map_err(AppError::Spec)?;
    if spec.namespace != namespace || spec.app != app {
        let found = format!("{}/{}", spec.namespace, spec.app);
        return Err(AppError::WrongSpec { expected: expected(), found });
    }
    for condition in &submission.require {
        spec.place.require.push(Expr::parse(condition)?);
    }
    spec.update.paused = submission.paused;
    spec.restarted_ms = submission.restarted_ms;
    spec.version = submission.generation;
    let chosen = submission
        .files
        .iter()
        .map(|(slot, (epoch, node))| (*slot, EpochOverride { epoch: *epoch, node: node.clone() }));
    spec.files = chosen.collect();
    if let Some(schedule) = &mut spec.schedule {
        schedule.extra = submission.run;
    }
    if let Some(schedule) = spec.schedule.as_mut().filter(|schedule| schedule.rule.is_empty()) {
        schedule.rule.clone_from(&submission.zone_rule);
        schedule.times()?;
    }
    let images = submission.image_records()?;
    for name in spec.volumes.iter_mut().flat_map(|volume| &mut volume.image) {
        let image = images.get(name).ok_or_else(|| AppError::Unpinned { image: name.clone() })?;
        *name = pinned(name, &image.manifest_digest.to_string());
    }
    let mut programs = Vec::new();
    for container in spec.containers.iter_mut().filter(|c| c.exec.is_none()) {
        let image = images
            .get(&container.image)
            .ok_or_else(|| AppError::Unpinned { image: container.image.clone() })?;
        programs.push(image);
        container.image = pinned(&container.image, &image.manifest_digest.to_string());
    }
    let runs = |arch: &Arch| {
        let machine = Platform::newest(arch.name());
        programs.iter().all(|image| image.for_machine(&machine).is_some())
    };
    // If its images fit no architecture, the pods start and name the program that does not run.
    if Arch::ALL.iter().any(runs) {
        spec.place.no_image_for = Arch::ALL.into_iter().find(|arch| !runs(arch));
    }
    spec.containers.pack();
    spec.place.spread.shrink_to_fit();
    Ok((submission, spec, images))
}

#[cfg(test)]
mod tests {
    use imagefs::{Digest, ImageHints};

    use super::*;

    fn image(reference: &str) -> Vec<u8> {
        let digest = Digest::of(reference.as_bytes());
        let record = ImageRecord {
            reference: reference.into(),
            manifest_digest: digest,
            manifest_bytes: 1,
            config_digest: digest,
            config_bytes: 1,
            platform: "linux/amd64".into(),
            layers: Vec::new(),
            origin: String::new(),
            says: ImageHints::default(),
        };
        record.encode()
    }

    fn submission(image_name: &str) -> Submission {
        Submission {
            namespace: "shop".into(),
            app: "web".into(),
            document: format!(
                "app = \"shop/web\"\n[[container]]\nname = \"c\"\nimage = \"{image_name}\"\n"
            ),
            images: [(image_name.to_owned(), image(image_name))].into(),
            require: vec!["node.rack == \"r1\"".into()],
            ..Submission::default()
        }
    }

    fn refused(submission: &Submission) -> String {
        read("shop", "web", &submission.encode()).unwrap_err().to_string()
    }

    #[test]
    fn an_app_keeps_the_defaults_of_its_submission() {
        let memory = |submission: &Submission| {
            let app = read("shop", "web", &submission.to_body().unwrap()).unwrap();
            let of = |spec: &Spec| spec.containers[0].memory_bytes;
            (of(&app.spec), app.fallback.map(|(spec, _)| of(&spec)))
        };
        let old = submission("nginx:1");
        assert_eq!(memory(&old), (Some(128 << 20), None));
        let new = Submission { level: 1, ..old.clone() }.or_else(Some(old));
        assert_eq!(memory(&new), (None, Some(Some(128 << 20))), "and so does what it goes back to");
    }

    #[test]
    fn an_app_runs_the_images_that_were_signed() {
        let old = submission("nginx:1");
        let new = submission("nginx:2").or_else(Some(old));
        let app = read("shop", "web", &new.encode()).unwrap();
        assert!(app.spec.containers.is_packed());
        let digest = Digest::of(b"nginx:2").to_string();
        assert!(app.spec.containers[0].image.ends_with(&format!("@{digest}")));
        assert_eq!(app.spec.place.require.len(), 1, "who may read its secrets");
        assert_eq!(
            app.spec.place.no_image_for,
            Some(Arch::Arm64),
            "also if such a node joins later"
        );
        let (fallback, images) = app.fallback.unwrap();
        assert_ne!(fallback.template(), app.spec.template());
        assert!(images.contains_key("nginx:1"));
        // A fallback that only a later build can read.
        let odd = Submission { fallback: vec![1, 2, 3], ..submission("nginx:2") };
        assert!(read("shop", "web", &odd.encode()).unwrap().fallback.is_none());
    }

    #[test]
    fn a_restart_replaces_the_pods_of_an_unchanged_spec() {
        let old = submission("nginx:1");
        let restarted = Submission { restarted_ms: 7, ..old.clone() }.or_else(Some(old.clone()));
        let app = read("shop", "web", &restarted.encode()).unwrap();
        let before = read("shop", "web", &old.encode()).unwrap().spec.template();
        assert_ne!(app.spec.template(), before);
        assert_eq!(app.fallback.unwrap().0.template(), before, "what serves may stay");
    }

    #[test]
    fn a_body_that_contradicts_its_key_is_refused() {
        let good = submission("nginx:1");
        let misplaced = read("shop", "db", &good.encode()).unwrap_err();
        assert!(misplaced.to_string().ends_with("the submission is for shop/web, not shop/db"));
        let unpinned = Submission { images: BTreeMap::new(), ..good.clone() };
        assert!(refused(&unpinned).contains("nginx:1 is not pinned"));
        let other = Submission { document: good.document.replace("web", "db"), ..good.clone() };
        assert!(refused(&other).contains("for shop/db, but was submitted as shop/web"));
        let condition = Submission { require: vec!["rack ==".into()], ..good };
        assert!(!refused(&condition).is_empty());
    }
}
