//! Images of this node that nobody needs: looked through now and then, and let go of.
//!
//! ```text
//!  now and then ─▶ Survey ─▶ what is here, how long unused ─▶ `wiring::images` ─▶ Collect ─▶ given back
//! ```
//!
//! The choice is made on the core thread, where it is known who needs what; from then until it is done, what was chosen counts as
//! gone, and who asks for it waits.

use std::collections::{BTreeMap, BTreeSet};

use fetch::registry::known::RegistryAccess;
use imagefs::ImageRecord;
use pods::worker::{Job, Survey};
use records::{Grants, Key};
use storage::reserve;
use wiring::images::{Bounds, Cause, Flock, Found, Hold, superseded};

use super::Node;
use super::submit::Refusal;

/// The first look after the agent's start, in microseconds: by then it has heard the flock.
const FIRST_US: u64 = 60_000_000;
/// Between two looks, in microseconds.
const EVERY_US: u64 = 600_000_000;
/// From an image's removal to a look, in microseconds: a spec that needs it may be under way.
const REMOVED_US: u64 = 5_000_000;

/// What is known of this node's images.
#[derive(Debug, Default)]
pub(super) struct Collector {
    due_us: Option<u64>,
    /// A survey or a collection is under way.
    busy: bool,
    leaving: BTreeMap<String, Cause>,
    /// Asked for while it is being removed.
    waiting: BTreeSet<String>,
    /// Bytes that the disk lacks for what was refused.
    lacks_bytes: u64,
    /// Refused for want of room, once: what nobody needs is given up before it is said.
    refused: BTreeSet<String>,
    /// Blobs were brought here for other nodes: what nothing here names goes at the next look.
    relayed: bool,
}

impl Node {
    /// Starts the periodic look when its interval has passed.
    pub(super) fn images_tick(&mut self, now_us: u64) {
        let due_us = *self.collector.due_us.get_or_insert(now_us + FIRST_US);
        if now_us < due_us || self.collector.busy || self.machine.in_maintenance() || !self.joined {
            return;
        }
        self.collector.busy = self.give(Job::Survey).is_ok();
        let next_us = if self.collector.busy { EVERY_US } else { REMOVED_US };
        self.collector.due_us = Some(now_us + next_us);
    }

    /// The record of an image that operators signed, and what is known of its registry, for a node that is to get it through this one.
    pub(crate) fn image_for_others(
        &mut self,
        digest: &str,
    ) -> Option<(ImageRecord, RegistryAccess)> {
        let record = self.images.get(digest).cloned()?;
        self.collector.relayed |= !self.copies.contains(digest);
        let known = self.known_of(&record);
        Some((record, known))
    }

    /// The disk has no room for something: what nobody needs goes.
    pub(crate) fn make_room(&mut self, lacks_bytes: u64) {
        self.collector.lacks_bytes = self.collector.lacks_bytes.max(lacks_bytes);
        if !self.collector.busy {
            self.collector.busy = self.give(Job::Survey).is_ok();
        }
        if !self.collector.busy {
            self.image_removed();
        }
    }

    /// A pod was not prepared: if that was for want of room, what nobody needs goes before it is tried again.
    pub(super) fn room_for_layers(&mut self) {
        if let Err(lacks) = reserve::check(&self.config.state, 0) {
            self.make_room(lacks.bytes());
        }
    }

    /// An image did not fit. True: it is tried again once there is room, and fails then if there is none.
    pub(super) fn fetch_again(&mut self, digest: &str, lacks_bytes: u64) -> bool {
        let again = self.collector.refused.remove(digest);
        if lacks_bytes == 0 || again {
            return false;
        }
        self.collector.refused.insert(digest.to_owned());
        self.collector.waiting.insert(digest.to_owned());
        self.make_room(lacks_bytes);
        true
    }

    fn fetch_waiting(&mut self) {
        for digest in std::mem::take(&mut self.collector.waiting) {
            self.fetch(digest);
        }
    }

    /// Tells, or takes back, that the reserve is touched.
    fn watch_reserve(&mut self) {
        match reserve::check(&self.config.state, 0) {
            Ok(()) => self.machine.unalert("reserve"),
            Err(lacks) => self.machine.alert("reserve", lacks.to_string()),
        }
    }

    /// There may be something to give back: an image's record is gone from the map, or room is wanted.
    pub(super) fn image_removed(&mut self) {
        let soon = self.clock.now_us() + REMOVED_US;
        self.collector.due_us = Some(self.collector.due_us.map_or(soon, |at| at.min(soon)));
    }

    /// Apps that are wanted and whose spec names this image.
    pub(super) fn users_of(&self, digest: &str) -> Vec<String> {
        let uses = |s: &super::Stored| !s.submission.stopped && s.needs.contains(digest);
        let apps = self.specs.iter().filter(|(_, stored)| uses(stored));
        apps.map(|((namespace, app), _)| format!("{namespace}/{app}")).collect()
    }

    /// Whether these grants show an image: one with a name is the flock's, another one theirs whose apps need it.
    pub(crate) fn shows_image(&self, digest: &str, grants: &Grants) -> bool {
        let needed = |((namespace, _), stored): (&(String, String), &super::Stored)| {
            grants.reads(Some(namespace)) && stored.needs.contains(digest)
        };
        grants.reads(None) || self.copies.is_named(digest) || self.specs.iter().any(needed)
    }

    /// Whether a blob is part of an image that these grants show.
    pub(crate) fn shows_blob(&self, blob: &imagefs::Digest, grants: &Grants) -> bool {
        let part = |image: &ImageRecord| image.blobs().iter().any(|part| part.digest == *blob);
        let mut images = self.images.iter().filter(|(_, image)| part(image));
        grants.reads(None) || images.any(|(digest, _)| self.shows_image(digest, grants))
    }

    /// Whether a pod here or a spec of the flock names an image.
    fn is_used(&self, digest: &str) -> bool {
        self.local.values().any(|l| l.checkpoint.images.iter().any(|i| i == digest))
            || !self.users_of(digest).is_empty()
    }

    /// Gets the images of which this node is to have the second copy.
    pub(super) fn copies_tick(&mut self, now_us: u64) {
        if !self.config.images.second_copies || self.machine.in_maintenance() || !self.joined {
            return;
        }
        let mut copies = std::mem::take(&mut self.copies);
        let is_live = |name: &str| self.is_live(name);
        let flock = Flock { me: &self.config.name, nodes: &self.nodes, is_live: &is_live };
        let registry = |digest: &str| self.images.get(digest).is_some_and(|i| !i.origin.is_empty());
        let wanted = copies.seconds(now_us, &flock, registry);
        self.copies = copies;
        for digest in wanted {
            self.fetch(digest);
        }
    }

    /// What is here is known: what goes?
    pub(super) fn surveyed(&mut self, survey: Result<Survey, String>) {
        self.collector.busy = false;
        let survey = match survey {
            Ok(survey) => survey,
            Err(reason) => {
                self.condition(format!("images cannot be looked through: {reason}"));
                return self.fetch_waiting();
            }
        };
        let lacks =
            reserve::check(&self.config.state, 0).map_or_else(|lacks| lacks.bytes(), |()| 0);
        let now_ms = self.clock.wall_ms();
        let file = &self.config.images;
        let bounds = Bounds {
            unused_ms: file.unused_hours.saturating_mul(3_600_000),
            bytes_max: file
                .max_mib
                .map_or(survey.disk_bytes / 2, |mib| mib.saturating_mul(1 << 20)),
            lacks_bytes: std::mem::take(&mut self.collector.lacks_bytes).max(lacks),
        };
        self.watch_reserve();
        self.supersede(now_ms);
        let gone = self.let_go(now_ms, &survey, bounds);
        if gone.is_empty() && !std::mem::take(&mut self.collector.relayed) {
            return self.fetch_waiting();
        }
        for digest in gone.keys() {
            self.pods.image_is_gone(digest);
        }
        self.publish();
        let mut keep: Vec<ImageRecord> =
            self.copies.here().filter_map(|digest| self.images.get(digest).cloned()).collect();
        // Needed, but its record is gone from the map.
        let named = survey.images.into_iter().map(|(record, _)| record);
        keep.extend(named.filter(|r| !gone.contains_key(&r.manifest_digest.to_string())));
        let digests = gone.keys().cloned().collect();
        self.collector.leaving = gone;
        self.collector.busy = true;
        if let Err(reason) = self.give(Job::Collect { digests, keep }) {
            self.collected(Err(reason));
        }
    }

    /// Finds the named images that builds have left behind: room is made of their last copies, too.
    fn supersede(&mut self, now_ms: u64) {
        let signed = self.signed_records("i/", "", usize::MAX);
        let names = signed.iter().filter_map(|record| {
            let Some(Key::ImageName(name)) = Key::parse(&record.key) else { return None };
            Some((name, self.copies.names().get(name)?.as_str(), record.at_ms))
        });
        let old = superseded(now_ms, names);
        self.copies.supersede(old);
    }

    /// Chooses what goes.
    fn let_go(&mut self, now_ms: u64, survey: &Survey, bounds: Bounds) -> BTreeMap<String, Cause> {
        let layers = |record: &ImageRecord| {
            let layers = record.layers.iter();
            layers.map(|l| (l.diff_id.to_string(), self.store.stored_bytes(l.size_bytes))).collect()
        };
        let mut found: BTreeMap<String, Found> = BTreeMap::new();
        for (record, used_ms) in &survey.images {
            let digest = record.manifest_digest.to_string();
            let (layers, hold) = (layers(record), Hold::Unneeded);
            let image = Found { digest: digest.clone(), used_ms: *used_ms, layers, hold };
            // Of two names the one used last counts.
            let known = found.entry(digest).or_insert(image);
            known.used_ms = known.used_ms.max(*used_ms);
        }
        let mut copies = std::mem::take(&mut self.copies);
        let is_live = |name: &str| self.is_live(name);
        let flock = Flock { me: &self.config.name, nodes: &self.nodes, is_live: &is_live };
        let found = found.into_values().collect();
        let is_used = |digest: &str| self.is_used(digest);
        let lost = |digest: &str| self.images.get(digest).map(layers).unwrap_or_default();
        let gone = copies.let_go(now_ms, found, bounds, &flock, is_used, lost);
        self.copies = copies;
        gone
    }

    /// What was chosen is gone.
    pub(super) fn collected(&mut self, result: Result<u64, String>) {
        self.collector.busy = false;
        let gone = std::mem::take(&mut self.collector.leaving);
        match result {
            Ok(freed_bytes) if gone.is_empty() => {
                if freed_bytes > 0 {
                    let text =
                        format!("{freed_bytes} bytes given back that were fetched for others");
                    self.event("images", text);
                }
            }
            Ok(freed_bytes) => {
                for (digest, cause) in &gone {
                    let text = format!("no longer kept here: {}", cause.words());
                    self.event(format!("image/{digest}"), text);
                }
                let text = format!("{} images removed, {freed_bytes} bytes given back", gone.len());
                self.event("images", text);
            }
            Err(reason) => self.event("images", format!("cannot be removed: {reason}")),
        }
        for digest in gone.keys() {
            self.copies.forget(digest);
            self.forget_image(digest);
        }
        self.watch_reserve();
        self.fetch_waiting();
    }

    /// Whether an image is just being removed here; who asked for it is served afterwards.
    pub(super) fn is_leaving(&mut self, digest: &str) -> bool {
        let leaving = self.collector.leaving.contains_key(digest);
        if leaving {
            self.collector.waiting.insert(digest.to_owned());
        }
        leaving
    }

    /// Whether a name may be taken away: not the last one of an image that an app needs.
    ///
    /// # Errors
    /// It is not there, or an app needs it: which, and what to do.
    pub(super) fn check_removal(&self, reference: &str) -> Result<(), Refusal> {
        let Some(digest) = self.copies.names().get(reference) else {
            return Err((
                404,
                format!("no image {reference} in this flock; see `quelea image ls`"),
            ));
        };
        let others = self.copies.names().iter().any(|(name, d)| d == digest && name != reference);
        let users = self.users_of(digest);
        match users.first().filter(|_| !others) {
            Some(first) => Err((
                409,
                format!(
                    "image {reference} is used by {}; stop it first: `quelea stop {first}`",
                    users.join(", ")
                ),
            )),
            None => Ok(()),
        }
    }
}
