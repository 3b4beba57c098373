//! Garbage collection of unused images.
//!
//! ```text
//!  timer ─▶ Job::Survey ─▶ `wiring::images` chooses ─▶ Job::Collect
//! ```
//!
//! The choice is made on the core thread, which knows what is needed. From then on a chosen image
//! counts as gone, and a fetch of it waits for the removal.

use std::fmt::Display;

use compact::{BTreeMap, BTreeSet};
use events::{Condition, ConditionReason, Event};
use imagefs::ImageRecord;
use pods::worker::{Job, Survey};
use records::Key;
use storage::reserve;
use wiring::images::{Bounds, Cause, Flock, Found, Hold, superseded};

use super::{Images, users_of};
use crate::node::outbox::Effect;
use crate::node::{Cluster, LocalPods, Outbox};

/// The delay of the first survey, by which the agent has synced with the flock.
const FIRST_SURVEY_US: u64 = 60_000_000;
const SURVEY_INTERVAL_US: u64 = 600_000_000;
/// The delay after a name is deleted: a spec that needs the image may still be on its way.
const SURVEY_SOON_US: u64 = 5_000_000;

#[derive(Debug, Default)]
pub(super) struct Collector {
    due_us: Option<u64>,
    /// A survey or a removal is running.
    busy: bool,
    removing: BTreeMap<String, Cause>,
    /// Fetches that wait for the collection to end.
    deferred: BTreeSet<String>,
    /// Disk space that refused requests need.
    lacks_bytes: u64,
    /// Fetches that failed once for lack of space; the second failure is reported.
    retried: BTreeSet<String>,
    /// Blobs were pulled for other nodes; the next collection removes the unreferenced ones.
    pub(super) relayed: bool,
}

impl Collector {
    /// Returns true if the image is being removed; it is then fetched afterwards.
    pub(super) fn defer_if_removing(&mut self, digest: &str) -> bool {
        let removing = self.removing.contains_key(digest);
        if removing {
            self.deferred.insert(digest.to_owned());
        }
        removing
    }
}

impl Images {
    pub(super) fn survey_if_due(&mut self, now_us: u64, out: &mut Outbox) {
        let refused_bytes = self.store.take_refused_bytes();
        if refused_bytes > 0 {
            self.collector.lacks_bytes = self.collector.lacks_bytes.max(refused_bytes);
            self.collector.due_us = Some(now_us);
        }
        let due_us = *self.collector.due_us.get_or_insert(now_us + FIRST_SURVEY_US);
        if now_us < due_us || self.collector.busy {
            return;
        }
        self.collector.busy = out.submit_job(Job::Survey).is_ok();
        let next_us = if self.collector.busy { SURVEY_INTERVAL_US } else { SURVEY_SOON_US };
        self.collector.due_us = Some(now_us + next_us);
    }

    pub(super) fn survey_soon(&mut self, cluster: &Cluster) {
        let soon = cluster.clock.now_us() + SURVEY_SOON_US;
        self.collector.due_us = Some(self.collector.due_us.map_or(soon, |at| at.min(soon)));
    }

    /// Removes unused images to free this much disk space.
    pub(crate) fn make_room(&mut self, lacks_bytes: u64, cluster: &Cluster, out: &mut Outbox) {
        self.collector.lacks_bytes = self.collector.lacks_bytes.max(lacks_bytes);
        if !self.collector.busy {
            self.collector.busy = out.submit_job(Job::Survey).is_ok();
        }
        if !self.collector.busy {
            self.survey_soon(cluster);
        }
    }

    pub(crate) fn is_collecting(&self) -> bool {
        self.collector.busy
    }

    /// Frees space if the disk's reserve is in use, which may be why a pod could not be prepared.
    pub(crate) fn restore_reserve(&mut self, cluster: &Cluster, out: &mut Outbox) {
        if let Err(lacks) = reserve::check(&cluster.config.state, 0) {
            self.make_room(lacks.bytes(), cluster, out);
        }
    }

    /// Returns true if a fetch that ran out of space is retried after a collection.
    pub(super) fn retry_with_room(
        &mut self,
        digest: &str,
        lacks_bytes: u64,
        cluster: &Cluster,
        out: &mut Outbox,
    ) -> bool {
        let again = self.collector.retried.remove(digest);
        if lacks_bytes == 0 || again {
            return false;
        }
        self.collector.retried.insert(digest.to_owned());
        self.collector.deferred.insert(digest.to_owned());
        self.make_room(lacks_bytes, cluster, out);
        true
    }

    fn fetch_deferred(&mut self, cluster: &Cluster, out: &mut Outbox) {
        for digest in std::mem::take(&mut self.collector.deferred) {
            self.fetch(digest, cluster, out);
        }
    }

    /// Chooses the images to remove from a survey of the store.
    pub(crate) fn surveyed(
        &mut self,
        survey: imagefs::Result<Survey>,
        cluster: &Cluster,
        pods: &LocalPods,
        out: &mut Outbox,
    ) {
        self.collector.busy = false;
        let survey = match survey {
            Ok(survey) => survey,
            Err(error) => {
                out.add_condition(Condition::ImageScanFailed { error: error.to_string() });
                return self.fetch_deferred(cluster, out);
            }
        };
        let lacks =
            reserve::check(&cluster.config.state, 0).map_or_else(|lacks| lacks.bytes(), |()| 0);
        // At time 0 no image is old.
        let now_ms = if crate::node::duty::do_clocks_agree(cluster, out) {
            cluster.clock.wall_ms()
        } else {
            0
        };
        let file = &cluster.config.images;
        let bounds = Bounds {
            unused_ms: file.unused_hours.saturating_mul(3_600_000),
            bytes_max: file
                .max_mib
                .map_or(survey.disk_bytes / 2, |mib| mib.saturating_mul(1 << 20)),
            lacks_bytes: std::mem::take(&mut self.collector.lacks_bytes).max(lacks),
        };
        check_reserve(cluster, out);
        self.mark_superseded(now_ms, cluster);
        let gone = self.choose(now_ms, &survey, bounds, cluster, pods);
        if gone.is_empty() && !std::mem::take(&mut self.collector.relayed) {
            return self.fetch_deferred(cluster, out);
        }
        for digest in gone.keys() {
            out.push(Effect::ImageRemoved(digest.clone()));
        }
        out.republish();
        let mut keep: Vec<ImageRecord> = self
            .index
            .here()
            .filter_map(|digest| Some(self.records.get(digest)?.into_owned()))
            .collect();
        // Images that are still needed, though their records have left the map.
        let named = survey.images.into_iter().map(|(record, _)| record);
        keep.extend(named.filter(|r| !gone.contains_key(&r.manifest_digest.to_string())));
        let digests = gone.keys().cloned().collect();
        self.collector.removing = gone;
        self.collector.busy = true;
        if let Err(reason) = out.submit_job(Job::Collect { digests, keep }) {
            self.collected(Err(reason), cluster, out);
        }
    }

    /// Finds named images that newer builds have superseded. Even their last copies may be removed.
    fn mark_superseded(&mut self, now_ms: u64, cluster: &Cluster) {
        let signed = cluster.signed_records(&Key::ImageName("").to_string());
        let names = signed.iter().filter_map(|record| {
            let Some(Key::ImageName(name)) = Key::parse(&record.key) else { return None };
            Some((name, self.index.names().get(name)?.as_str(), record.at_ms))
        });
        let old = superseded(now_ms, names);
        self.index.supersede(old);
    }

    fn choose(
        &mut self,
        now_ms: u64,
        survey: &Survey,
        bounds: Bounds,
        cluster: &Cluster,
        pods: &LocalPods,
    ) -> BTreeMap<String, Cause> {
        let layers = |record: &ImageRecord| {
            let layers = record.layers.iter();
            layers.map(|l| (l.diff_id.to_string(), self.store.stored_bytes(l.size_bytes))).collect()
        };
        let mut found: BTreeMap<String, Found> = BTreeMap::new();
        for (record, used_ms) in &survey.images {
            let digest = record.manifest_digest.to_string();
            let (layers, hold) = (layers(record), Hold::Unneeded);
            let image = Found { digest: digest.clone(), used_ms: *used_ms, layers, hold };
            // An image with two names counts as used when either was.
            let known = found.entry(digest).or_insert(image);
            known.used_ms = known.used_ms.max(*used_ms);
        }

        let is_live = |name: &str| cluster.is_live(name);
        let flock = Flock { me: &cluster.config.name, nodes: &cluster.nodes, is_live: &is_live };
        let found = found.into_values().collect();
        let is_used =
            |digest: &str| self.content.is_needed(digest) || is_used(digest, cluster, pods);
        let lost =
            |digest: &str| self.records.get(digest).as_deref().map(layers).unwrap_or_default();
        self.index.let_go(now_ms, found, bounds, &flock, is_used, lost)
    }

    pub(crate) fn collected(
        &mut self,
        result: Result<u64, impl Display>,
        cluster: &Cluster,
        out: &mut Outbox,
    ) {
        self.collector.busy = false;
        let gone = std::mem::take(&mut self.collector.removing);
        match result {
            Ok(0) if gone.is_empty() => {}
            Ok(bytes) if gone.is_empty() => out.event("images", Event::LayerCacheFreed { bytes }),
            Ok(bytes) => {
                for (digest, cause) in &gone {
                    let (digest, cause) = (digest.clone(), cause.to_string());
                    out.event(format!("image/{digest}"), Event::ImageRemoved { digest, cause });
                }
                out.event("images", Event::ImagesCollected { images: gone.len(), bytes });
            }
            Err(error) => {
                out.event("images", Event::ImageCollectionFailed { error: error.to_string() });
            }
        }
        for digest in gone.keys() {
            self.index.forget(digest);
            self.forget_if_unused(digest, cluster);
        }
        check_reserve(cluster, out);
        self.fetch_deferred(cluster, out);
    }
}

/// Sets or clears the condition that the disk's reserve is in use.
fn check_reserve(cluster: &Cluster, out: &mut Outbox) {
    match reserve::check(&cluster.config.state, 0) {
        Ok(()) => out.clear_condition(ConditionReason::DiskPressure),
        Err(lacks) => {
            out.set_condition(&Condition::DiskPressure { error: lacks.to_string() });
        }
    }
}

/// Whether a local pod or any app's spec needs an image.
fn is_used(digest: &str, cluster: &Cluster, pods: &LocalPods) -> bool {
    pods.iter().any(|(_, pod)| pod.checkpoint.images.iter().any(|image| image == digest))
        || !users_of(digest, cluster).is_empty()
}
