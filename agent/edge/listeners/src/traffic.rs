//! The agent's side of the ingress counters.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;

use client::types::HttpTraffic;
use compact::{BTreeMap, BTreeSet};
use ingress::counters::{Counters, FILE_BYTES, LATENCY_BOUNDS_MS};
use ingress::routes::Route;
use rustix::fs::{FallocateFlags, fallocate};

pub(crate) struct TrafficFile {
    pub(crate) file: File,
    pub(crate) counters: Counters,
}

impl TrafficFile {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(path)?;
        // Touching a hole on a full file system would be a SIGBUS.
        fallocate(&file, FallocateFlags::empty(), 0, FILE_BYTES as u64)?;
        let counters = Counters::map(&file)?;
        counters.reset_limits();
        Ok(Self { counters, file })
    }

    /// Gives each route its app's slot; returns the slots by app.
    pub(crate) fn assign(&self, routes: &mut [Route]) -> BTreeMap<String, usize> {
        let owner = |route: &Route| sched::hash::stable(&[route.app.as_bytes()]).max(1);
        let owners: BTreeSet<u64> = routes.iter().map(owner).collect();
        let slots = routes.iter_mut().filter_map(|route| {
            route.slot = self.counters.assign(owner(route), |other| owners.contains(&other));
            Some((route.app.clone(), route.slot?))
        });
        slots.collect()
    }

    pub(crate) fn read(&self, slot: usize) -> Option<HttpTraffic> {
        let slot = self.counters.slot(slot)?;
        Some(HttpTraffic {
            received_bytes: slot.received_bytes.load(Relaxed),
            sent_bytes: slot.sent_bytes.load(Relaxed),
            responses: slot.responses.each_ref().map(|count| count.load(Relaxed)),
            latency_bounds_ms: LATENCY_BOUNDS_MS.to_vec(),
            latency_counts: slot.latency.iter().map(|count| count.load(Relaxed)).collect(),
            latency_sum_us: slot.latency_sum_us.load(Relaxed),
            waits: slot.waits.load(Relaxed),
            open_s: slot.open_s.load(Relaxed),
        })
    }
}
