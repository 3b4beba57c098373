//! A version of an app, and the submission that carries it.

use compact::BTreeMap;
use imagefs::{Digest, ImageHints, ImageRecord};
use records::Submission;
use sched::Spec;
use sched::spec::NetworkAccess;

/// What a simulated operator submits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppVersion {
    pub namespace: String,
    pub app: String,
    pub stopped: bool,
    pub deleted: bool,
    pub text: String,
    /// The TOML of the rollback target; empty for none.
    pub before: String,
    /// See [`Submission::files`].
    pub files: BTreeMap<u32, (u64, String)>,
}

/// One of this many apps has a spec that spans several records.
const LONG_ONE_OF: u64 = 4;
/// The padding of such a spec, about the size of long real ones.
const COMMENT_BYTES: usize = 20_000;

impl AppVersion {
    fn lengthen(&self, text: &str) -> String {
        let long = sched::hash::stable(&[self.app.as_bytes()]).is_multiple_of(LONG_ONE_OF);
        let comment = if long { "#".repeat(COMMENT_BYTES) } else { String::new() };
        format!("{text}\n{comment}")
    }

    /// The spec in [`text`](Self::text).
    #[must_use]
    pub fn spec(&self) -> Spec {
        parse(&self.text)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let submission = |text: &str| {
            let spec = parse(text);
            let images = spec.containers.iter().map(|c| (c.image.clone(), image(c.image.clone())));
            let network = spec.volumes.iter().filter_map(|it| Some((it.name.clone(), it.network?)));
            Submission {
                namespace: self.namespace.clone(),
                app: self.app.clone(),
                stopped: self.stopped,
                document: self.lengthen(text),
                level: sched::spec::defaults::LEVEL,
                images: images.collect(),
                network_volumes: network.collect(),
                files: self.files.clone(),
                ..Submission::default()
            }
        };
        let before = (!self.before.is_empty()).then(|| submission(&self.before));
        submission(&self.text).or_else(before).encode()
    }
}

fn parse(text: &str) -> Spec {
    let mut spec = Spec::parse(text, "spec").expect("simulated operators make no mistakes");
    for volume in spec.volumes.iter_mut().filter(|volume| volume.replicas == Some(2)) {
        volume.network = Some(NetworkAccess::Replicated);
    }
    spec
}

/// An image that nobody has to fetch.
fn image(reference: String) -> Vec<u8> {
    let digest = Digest::of(reference.as_bytes());
    let record = ImageRecord {
        reference,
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
