//! The records of the images that have a name, that an app needs, or that are stored here.

use std::borrow::Cow;
use std::ops::Bound;
use std::sync::Arc;

use compact::BTreeMap;
use imagefs::{Digest, ImageRecord};
use records::Submission;

enum Source {
    Decoded(Box<ImageRecord>),
    /// The body of an app's record, shared with the map. A node needs few of its flock's images.
    App(Arc<[u8]>),
}

/// By manifest digest. The record that came last wins.
#[derive(Default)]
pub(super) struct KnownImages(BTreeMap<Digest, Source>);

impl KnownImages {
    pub(super) fn insert(&mut self, record: ImageRecord) {
        self.0.insert(record.manifest_digest, Source::Decoded(record.into()));
    }

    /// Adds an image of the submission in `body`, or of its fallback.
    pub(super) fn insert_from_app(&mut self, digest: &str, body: Arc<[u8]>) {
        self.0.extend(digest.parse().map(|digest: Digest| (digest, Source::App(body))));
    }

    pub(super) fn remove(&mut self, digest: &str) {
        if let Ok(digest) = digest.parse() {
            self.0.remove(&digest);
        }
    }

    pub(super) fn contains(&self, digest: &str) -> bool {
        digest.parse().is_ok_and(|digest| self.0.contains_key(&digest))
    }

    pub(super) fn get(&self, digest: &str) -> Option<Cow<'_, ImageRecord>> {
        let digest = digest.parse().ok()?;
        match self.0.get(&digest)? {
            Source::Decoded(record) => Some(Cow::Borrowed(record)),
            Source::App(body) => find(digest, body).map(Cow::Owned),
        }
    }

    /// The digests in order, from the first after this one on.
    pub(super) fn digests<'a>(
        &'a self,
        after: Option<&str>,
    ) -> impl Iterator<Item = String> + use<'a> {
        let after: Option<Digest> = after.and_then(|after| after.parse().ok());
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.0.range((from, Bound::Unbounded)).map(|(digest, _)| digest.to_string())
    }
}

fn find(digest: Digest, body: &[u8]) -> Option<ImageRecord> {
    let newest = Submission::from_body(body).ok()?;
    let fallback = newest.fallback().ok().flatten();
    let submissions = [newest].into_iter().chain(fallback);
    let images = submissions.flat_map(|s| s.image_records().unwrap_or_default().into_values());
    let variant = |image: ImageRecord| {
        image.platforms().find(|variant| variant.manifest_digest == digest).cloned()
    };
    images.filter_map(variant).next_back()
}
