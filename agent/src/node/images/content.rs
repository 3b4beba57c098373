//! The images with the read-only files of projects. They have neither a name nor a registry, so the
//! flock keeps two copies for as long as an app needs them, also a stopped one.

use client::types::CONTENT_REPOSITORY;
use compact::BTreeMap;
use imagefs::{Digest, ImageRecord};
use records::{Grants, Verb};
use wiring::images::Flock;

use super::Images;
use crate::node::Cluster;
use crate::node::cluster::AppChange;

const CHECK_INTERVAL_US: u64 = 5_000_000;
/// A started copy is not started again for this long.
const RETRY_US: u64 = 60_000_000;

/// The digests that apps need, each with the time of its next check.
#[derive(Default)]
pub(super) struct Content(BTreeMap<String, u64>);

impl Content {
    pub(super) fn is_needed(&self, digest: &str) -> bool {
        self.0.contains_key(digest)
    }

    /// The images of which this node is to get the second copy now.
    pub(super) fn second_copies(&mut self, now_us: u64, flock: &Flock<'_>) -> Vec<String> {
        let mut wanted = Vec::new();
        for (digest, due_us) in self.0.iter_mut().filter(|(_, due_us)| **due_us <= now_us) {
            let is_ours = flock.is_second(digest, false);
            *due_us = now_us + if is_ours { RETRY_US } else { CHECK_INTERVAL_US };
            wanted.extend(is_ours.then(|| digest.clone()));
        }
        wanted
    }
}

/// The namespace whose files an image has.
fn namespace_of(image: &ImageRecord) -> Option<&str> {
    image.reference.strip_prefix(CONTENT_REPOSITORY)?.split('@').next()
}

impl Images {
    pub(super) fn track_content(&mut self, change: &AppChange, cluster: &Cluster) {
        for digest in change.needs.difference(&change.old_needs) {
            if self.records.get(digest).is_some_and(|image| namespace_of(&image).is_some()) {
                self.content.0.insert(digest.clone(), 0);
            }
        }
        for digest in change.old_needs.difference(&change.needs) {
            if self.content.is_needed(digest) && !cluster.apps.values().any(|app| app.needs(digest))
            {
                self.content.0.remove(digest);
            }
        }
    }

    pub(crate) fn has_other_name(&self, digest: &str, reference: &str) -> bool {
        self.records.get(digest).is_some_and(|image| image.reference != reference)
    }

    /// Content may include private files, so only an operator who could mount a layer may read it.
    pub(crate) fn is_closed_content(&self, layer: &Digest, grants: &Grants) -> bool {
        !grants.allow(Verb::Deploy, None)
            && self.records.digests(None).filter_map(|it| self.records.get(&it)).any(|image| {
                image.layers.iter().any(|it| it.diff_id == *layer)
                    && namespace_of(&image).is_some_and(|it| !grants.allow(Verb::Deploy, Some(it)))
            })
    }
}
