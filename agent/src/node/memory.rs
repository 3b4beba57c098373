//! What containers without a limit on their memory use: that much they count for where pods are placed.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, TryRecvError, channel};

use containers::cgroup;

use super::Node;

/// From one look to the next, microseconds.
const EVERY_US: u64 = 10_000_000;

/// Bytes by container, of each claim.
type Uses = Vec<(String, BTreeMap<String, u64>)>;

/// When the next look is, and the one that is under way.
#[derive(Debug, Default)]
pub(super) struct Looks {
    due_us: u64,
    busy: Option<Receiver<Uses>>,
}

impl Node {
    /// Takes the figures of the last look, and begins the next one when it is due.
    pub(super) fn memory_tick(&mut self, now_us: u64) {
        match self.memory.busy.as_ref().map(Receiver::try_recv) {
            Some(Err(TryRecvError::Empty)) => return,
            Some(Ok(uses)) => self.memory_seen(uses),
            Some(Err(TryRecvError::Disconnected)) | None => {}
        }
        self.memory.busy = None;
        let dirs = if now_us < self.memory.due_us { Vec::new() } else { self.without_limit() };
        if dirs.is_empty() {
            return;
        }
        self.memory.due_us = now_us.saturating_add(EVERY_US);
        let (sender, receiver) = channel();
        // The kernel sums up such figures when they are read, which takes a while on a large machine.
        let look = move || {
            let used = |(name, dir): (String, PathBuf)| Some((name, cgroup::working_set(&dir)?));
            let uses = dirs.into_iter().map(|(claim, containers)| {
                (claim, containers.into_iter().filter_map(used).collect())
            });
            let _ = sender.send(uses.collect());
        };
        if std::thread::Builder::new().name("memory".into()).spawn(look).is_ok() {
            self.memory.busy = Some(receiver);
        }
    }

    /// The cgroups of running containers without a limit, by claim.
    fn without_limit(&self) -> Vec<(String, Vec<(String, PathBuf)>)> {
        let Some(cgroup) = &self.cgroup else { return Vec::new() };
        let running = self.local.iter().filter(|(_, local)| local.shim.is_some());
        let of_pod = running.map(|(claim, local)| {
            let record = local.record();
            let spec = self.sched.spec_of(&record.namespace, &record.app);
            let free = spec.into_iter().flat_map(|spec| &spec.containers);
            let free = free.filter(|container| container.memory_bytes.is_none());
            let dir = cgroup.pod(claim);
            (claim.clone(), free.map(|c| (c.name.clone(), dir.join(&c.name))).collect::<Vec<_>>())
        });
        of_pod.filter(|(_, containers)| !containers.is_empty()).collect()
    }

    /// Where a machine has no figures, pods count for what they began with.
    pub(super) fn memory_seen(&mut self, uses: Uses) {
        for (claim, used) in uses.into_iter().filter(|(_, used)| !used.is_empty()) {
            if self.local.contains_key(&claim) {
                let observed = sched::PodObservation::Memory { used };
                self.sched_step(sched::Input::Pod { claim: &claim, observed });
            }
        }
    }
}
