//! Records of the map as the API and the worker need them: what the scheduler hears of them is `wiring`'s. What arrives here was signed by
//! who may write it.

use std::collections::{BTreeMap, BTreeSet};

use imagefs::ImageRecord;
use records::{Key, Submission};
use sched::NodeRecord;
use wiring::App;

use super::{Node, Stored};

impl Node {
    /// A record that is no app is another now; no body: it is deleted, or void.
    pub(super) fn view_record(&mut self, key: &str, body: Option<&[u8]>) {
        let key = Key::parse(key);
        if let Some(Key::Ingress | Key::Certificate(..) | Key::NodeKey(_) | Key::Labels(_)) = key {
            self.ingress_changed();
        }
        match key {
            Some(Key::ImageName(reference)) => self.image_name_record(reference, body),
            Some(Key::Sealed(namespace, name) | Key::Config(namespace, name)) => {
                self.value_changed(namespace, name);
            }
            // Its key in the pods' network may be another.
            Some(Key::NodeKey(_)) if body.is_some() => self.overlay_dirty = true,
            Some(Key::NodeKey(name)) => {
                self.event(format!("node/{name}"), "its key was ended: it is no member any more");
            }
            Some(Key::Node(name)) => self.node_record(name, body),
            Some(Key::Claim(..)) => {
                self.peers.changed();
                self.names.changed();
            }
            // Packets and names follow the claims.
            Some(Key::Prefix(_)) => {
                self.overlay_dirty = true;
                self.names.changed();
            }
            Some(
                Key::App(..)
                | Key::Rollout(..)
                | Key::Monitor
                | Key::Ingress
                | Key::Certificate(..),
            )
            | None => {}
            // What the node says of itself is made of what the map holds then.
            Some(_) => self.publish(),
        }
    }

    fn node_record(&mut self, name: &str, body: Option<&[u8]>) {
        self.overlay_dirty = true;
        match body.map(NodeRecord::decode) {
            Some(Ok(record)) => {
                if name == self.config.name {
                    self.remembered(&record);
                }
                let serves = !record.in_maintenance();
                let same = |old: &NodeRecord| {
                    old.labels == record.labels
                        && old.addresses == record.addresses
                        && old.in_maintenance() != serves
                };
                if !self.nodes.get(name).is_some_and(same) {
                    self.ingress_changed();
                }
                let before = self.nodes.insert(name.to_owned(), record);
                if before.is_some_and(|before| before.in_maintenance() == serves) {
                    // Its pods are not ready any more, or again.
                    self.names.changed();
                    self.peers.changed();
                }
            }
            Some(Err(error)) => {
                self.event(format!("node/{name}"), format!("its record is not readable: {error}"));
            }
            None => {
                self.nodes.remove(name);
            }
        }
    }

    /// An operator submitted, stopped or deleted an app.
    pub(super) fn app_record(
        &mut self,
        namespace: &str,
        name: &str,
        record: &gossip::Record,
        app: Result<Option<App>, String>,
    ) {
        let about = format!("app/{namespace}/{name}");
        let key = (namespace.to_owned(), name.to_owned());
        let by = &record.writer;
        let App { submission, images, fallback, .. } = match app {
            Ok(Some(app)) => app,
            Ok(None) => {
                let old = self.specs.remove(&key);
                self.event(about, format!("deleted by {by}"));
                return self.needs_changed(old, &BTreeSet::new());
            }
            Err(reason) => {
                return self.event(about, format!("what {by} submitted is not acted on: {reason}"));
            }
        };
        let old_images = fallback.map(|(_, images)| images).unwrap_or_default();
        let digest = |image: &ImageRecord| image.manifest_digest.to_string();
        let stored = Stored {
            images: images.iter().map(|(name, image)| (name.clone(), digest(image))).collect(),
            needs: images
                .values()
                .chain(old_images.values())
                .flat_map(ImageRecord::platforms)
                .map(digest)
                .collect(),
            submission,
            operator: by.to_string(),
            rev: record.rev,
        };
        for image in images.into_values().chain(old_images.into_values()) {
            // Nodes of other platforms get theirs through this one, too.
            let others = image.says.others.iter().map(|other| (digest(other), other.clone()));
            self.images.extend(others);
            self.images.insert(digest(&image), image);
        }
        let needs = stored.needs.clone();
        let old = self.specs.insert(key, stored);
        self.needs_changed(old, &needs);
    }

    /// An app needs these images now.
    fn needs_changed(&mut self, old: Option<Stored>, needs: &BTreeSet<String>) {
        let old = old.map(|old| old.needs).unwrap_or_default();
        if self.copies.need(&old, needs) {
            self.publish();
        }
        self.images_unneeded(Some(old));
    }

    /// What an image's name means was changed.
    fn image_name_record(&mut self, reference: &str, body: Option<&[u8]>) {
        let record = match body.map(ImageRecord::decode).transpose() {
            Ok(record) => record,
            Err(error) => {
                let about = format!("image/{reference}");
                return self.event(about, format!("its record is not readable: {error}"));
            }
        };
        let digest = record.as_ref().map(|record| record.manifest_digest.to_string());
        let others = record.iter().flat_map(|record| record.says.others.clone());
        let others: BTreeMap<String, ImageRecord> =
            others.map(|other| (other.manifest_digest.to_string(), other)).collect();
        let first = self.copies.name(reference, digest.as_deref());
        let mut old = self.copies.name_others(reference, others.keys().cloned().collect());
        self.images.extend(others);
        self.images.extend(digest.zip(record));
        old.extend(first);
        if old.iter().any(|old| self.copies.is_disowned(old)) {
            self.image_removed();
        }
        self.images_unneeded(Some(old));
        self.publish();
    }

    /// Forgets the records of images that neither a name nor an app nor this node's store has any more.
    fn images_unneeded(&mut self, digests: Option<BTreeSet<String>>) {
        for digest in digests.unwrap_or_default() {
            self.forget_image(&digest);
        }
    }

    /// Forgets an image's record if nothing here stands for it.
    pub(super) fn forget_image(&mut self, digest: &str) {
        let named = self.copies.is_named(digest);
        let used = || self.specs.values().any(|s| s.needs.contains(digest));
        if !self.copies.contains(digest) && !named && !used() {
            self.images.remove(digest);
        }
    }

    /// An image is complete on this node.
    pub(crate) fn image_is_here(&mut self, digest: &str) {
        self.copies.insert(digest);
        self.pods.image_is_here(digest);
    }
}

impl Node {
    /// What a submission would change, if it were signed and handed in.
    pub(crate) fn plan(&mut self, body: &[u8]) -> Result<sched::Plan, String> {
        let submission = Submission::from_body(body).map_err(|error| error.to_string())?;
        let app = wiring::read(&submission.namespace, &submission.app, body)?;
        Ok(sched::Plan { conflicts: self.conflicts(&app.spec), ..self.sched.plan(&app.spec) })
    }
}
