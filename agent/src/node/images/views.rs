//! Images as the API shows them.

use std::borrow::Cow;
use std::ops::Bound;
use std::sync::Arc;

use client::types::{GONE, Image};
use imagefs::ImageRecord;
use records::Grants;
use sched::NodeRecord;

use super::{Images, users_of};
use crate::node::cluster::AppRecord;
use crate::node::{Cluster, Error, Page};

impl Images {
    pub(crate) fn named_page(&self, cluster: &Cluster, after: Option<&str>) -> Page<Image> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let names = self.index.names().range::<str, _>((from, Bound::Unbounded));
        Page::take(names.map(|(name, d)| (name, Some(self.view(name, d, cluster)))), String::clone)
    }

    /// Images whose name has moved to a newer image.
    pub(crate) fn nameless_page(&self, cluster: &Cluster, after: Option<&str>) -> Page<Image> {
        let view = |digest: &str| {
            let nameless = !self.index.is_named(digest);
            nameless.then(|| self.view(digest, digest, cluster))
        };
        Page::take(
            self.records.digests(after).map(|digest| (digest.clone(), view(&digest))),
            |digest| digest,
        )
    }

    fn view(&self, reference: &str, digest: &str, cluster: &Cluster) -> Image {
        let record = self.records.get(digest);
        let record = record.as_deref();
        let holds = |(name, node): &(&String, &Arc<NodeRecord>)| match **name == cluster.config.name
        {
            true => self.index.contains(digest),
            false => node.has_image(digest),
        };
        let holders = cluster.nodes.iter().filter(holds);
        Image {
            reference: reference.to_owned(),
            digest: digest.to_owned(),
            size_bytes: record.map_or(0, imagefs::ImageRecord::size_bytes),
            layers: record.map_or(0, |r| u32::try_from(r.layers.len()).unwrap_or(u32::MAX)),
            nodes: holders.map(|(name, _)| name.clone()).collect(),
            goes: self.expiry(digest, cluster),
            used_by: users_of(digest, cluster),
            record: String::new(),
        }
    }

    pub(crate) fn view_with_record(
        &self,
        reference: &str,
        digest: &str,
        cluster: &Cluster,
    ) -> Image {
        let mut image = self.view(reference, digest, cluster);
        let record = self.records.get(digest).map(|record| identity::hex::encode(&record.encode()));
        image.record = record.unwrap_or_default();
        image
    }

    /// When nodes will remove an image; empty if they keep it.
    fn expiry(&self, digest: &str, cluster: &Cluster) -> String {
        let used = !users_of(digest, cluster).is_empty();
        let has = |(name, node): (&String, &Arc<NodeRecord>)| {
            let own = *name == cluster.config.name && self.index.contains(digest);
            own || node.has_image(digest) || node.may_have_more_images()
        };
        match self.index.place_in_line(digest) {
            _ if used => String::new(),
            Some(_) if !cluster.nodes.iter().any(has) => GONE.into(),
            Some(0) => "next, for room".into(),
            Some(before) => format!("for room, after {before}"),
            None if self.index.is_named(digest) => String::new(),
            None => format!("unused for {} h", cluster.config.images.unused_hours),
        }
    }

    /// The image that a reference names in this flock.
    pub(crate) fn resolve(&self, reference: &str, cluster: &Cluster) -> Result<Image, Error> {
        let name =
            imagefs::reference(reference).map_err(|error| Error::InvalidImage(error.into()))?;
        let named = name.rsplit_once('@').map(|(_, digest)| digest);
        let digest = match named {
            Some(digest) => self.records.contains(digest).then_some(digest),
            None => self.index.names().get(&name).map(String::as_str),
        };
        let digest = digest.ok_or_else(|| self.not_found(reference, cluster))?;
        Ok(self.view_with_record(&name, digest, cluster))
    }

    /// The error for a reference that names no image.
    pub(crate) fn not_found(&self, reference: &str, cluster: &Cluster) -> Error {
        let known: Vec<&str> = self.index.names().keys().map(String::as_str).take(8).collect();
        let known = if known.is_empty() {
            "the flock has no images yet".to_owned()
        } else {
            format!(
                "the flock has {} images, among them {}",
                self.index.names().len(),
                known.join(", ")
            )
        };
        Error::ImageNotFound { reference: reference.into(), node: cluster.name().into(), known }
    }

    /// A named image is visible to everybody; another one only to readers of an app that needs it.
    pub(crate) fn is_visible(&self, digest: &str, grants: &Grants, cluster: &Cluster) -> bool {
        let needed = |((namespace, _), stored): (&(String, String), &AppRecord)| {
            grants.reads(Some(namespace)) && stored.needs(digest)
        };
        grants.reads(None) || self.index.is_named(digest) || cluster.apps.iter().any(needed)
    }

    /// Whether a blob belongs to a visible image.
    pub(crate) fn is_blob_visible(
        &self,
        blob: &imagefs::Digest,
        grants: &Grants,
        cluster: &Cluster,
    ) -> bool {
        let part =
            |image: Cow<'_, ImageRecord>| image.blobs().iter().any(|part| part.digest == *blob);
        let mut images =
            self.records.digests(None).filter(|d| self.records.get(d).is_some_and(part));
        grants.reads(None) || images.any(|digest| self.is_visible(&digest, grants, cluster))
    }
}
