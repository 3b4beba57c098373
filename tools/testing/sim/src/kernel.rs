//! The simulated kernel: the pods that run on a machine.

use std::rc::Rc;

use compact::BTreeMap;
use netshim::ipam::PodAddr;
use rand::Rng;
use rand::rngs::Xoshiro256PlusPlus;
use sched::{Owner, PodObservation};

use crate::node::Survivor;

/// A pod on a machine.
#[derive(Clone, Debug)]
pub struct Pod {
    pub claim: sched::Claim,
    pub addr: PodAddr,
    pub running: bool,
    /// It is in a crash loop.
    pub falls: bool,
    /// It has been told to stop.
    pub stopping: bool,
    /// Numbers this start, so that late events of an earlier one are recognised.
    pub start: u64,
    /// The epoch of its local volumes.
    pub epoch: u64,
    /// Empty until it has been built.
    pub mounts: Vec<Mount>,
    /// The set of its replicated volume, until when it waits for that, and its mount request.
    pub device: Option<(u64, u64, Rc<()>)>,
}

impl Pod {
    /// Whether it has mounted a copy of this replica set, or waits for one.
    pub(crate) fn uses(&self, set: u64) -> bool {
        self.device.as_ref().is_some_and(|(own, ..)| *own == set)
    }
}

/// A volume that a pod has mounted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    pub owner: Owner,
    /// When these files were created or restored, which tells them from others of the same name.
    pub history: u64,
    pub is_writable: bool,
}

/// The pods of a machine. They outlive its agent, not the machine.
#[derive(Debug, Default)]
pub struct Kernel {
    pub pods: BTreeMap<String, Pod>,
    starts: u64,
}

impl Kernel {
    /// Starts a pod and returns the number of this start, or `None` if it already runs.
    pub fn start(&mut self, claim: sched::Claim, addr: PodAddr) -> Option<u64> {
        if self.pods.contains_key(&claim.id) {
            return None;
        }
        self.starts += 1;
        let id = claim.id.clone();
        let start = self.starts;
        let (running, falls, stopping, epoch, mounts, device) = Default::default();
        self.pods.insert(
            id,
            Pod { claim, addr, running, falls, stopping, start, epoch, mounts, device },
        );
        Some(self.starts)
    }

    /// The CPU, memory and number of all pods.
    #[must_use]
    pub fn used(&self) -> (u64, u64, usize) {
        let cpu = self.pods.values().map(|p| p.claim.spec.cpu_milli()).sum();
        let memory = self.pods.values().map(|p| p.claim.spec.memory_bytes()).sum();
        (cpu, memory, self.pods.len())
    }

    /// The pods that a new agent finds, each with the record that it was started with.
    #[must_use]
    pub fn survivors(&self) -> Vec<Survivor> {
        let observed = |p: &Pod| {
            let ip = p.addr.ip4.to_string();
            if p.running {
                PodObservation::Running { ip, ready: true }
            } else if p.falls {
                fallen()
            } else {
                PodObservation::Starting { ip }
            }
        };
        let survivor = |(id, p): (&String, &Pod)| Survivor {
            claim: id.clone(),
            record: p.claim.record.clone(),
            addr: p.addr,
            observed: observed(p),
        };
        self.pods.iter().map(survivor).collect()
    }
}

/// The observation of a pod in a crash loop.
pub fn fallen() -> PodObservation {
    let reason = "it is a bad version".to_owned();
    PodObservation::Exited { code: Some(1), signal: None, oom: false, restarts: 3, reason }
}

/// 50 to 300 ms, in microseconds.
pub fn start_us(rng: &mut Xoshiro256PlusPlus) -> u64 {
    50_000 + rng.next_u64() % 250_000
}

/// 5 to 100 ms, in microseconds.
pub fn stop_us(rng: &mut Xoshiro256PlusPlus) -> u64 {
    5_000 + rng.next_u64() % 95_000
}
