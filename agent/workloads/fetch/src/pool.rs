//! Runs downloads concurrently, each on a thread of its own, and lets small ones overtake large
//! ones. An idle pool has no threads.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use imagefs::Digest;

/// A download does not wait for one that is more than this many times its size.
const OVERTAKE_RATIO: u64 = 4;
/// Decoders and TLS need a deep stack.
const STACK_BYTES: usize = 2 << 20;

/// How many downloads run at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slots {
    /// For downloads of similar size.
    pub(crate) regular: usize,
    /// Further ones for downloads that overtake.
    pub(crate) express: usize,
}

impl Slots {
    /// The slots for images on a machine. Each image can keep several decompressors busy, and a
    /// machine with less than 512 MiB has memory for one image only.
    #[must_use]
    pub fn of_machine(cpus: u64, memory_bytes: u64) -> Self {
        let regular = (cpus / 2).min(memory_bytes >> 30).clamp(1, 8) as usize;
        Self { regular, express: (memory_bytes >> 29).min(2) as usize }
    }
}

/// Does a download, or is told why its thread did not start.
pub(crate) type Work = Arc<dyn Fn(Result<(), ErrorKind>) + Send + Sync>;

#[derive(Default)]
struct Queue {
    waiting: VecDeque<(Digest, u64, Work)>,
    running: Vec<(Digest, u64)>,
}

impl Queue {
    /// Marks the oldest download that may start as running.
    fn next(&mut self, slots: Slots, fits: &dyn Fn(u64) -> bool) -> Option<(Digest, Work)> {
        let running = &self.running;
        if running.len() >= slots.regular + slots.express {
            return None;
        }
        let may_start = |(digest, bytes, _): &(Digest, u64, Work)| {
            let rivals = running.iter().filter(|it| it.1 <= bytes.saturating_mul(OVERTAKE_RATIO));
            rivals.count() < slots.regular
                && running.iter().all(|it| it.0 != *digest)
                && (running.is_empty()
                    || fits(running.iter().fold(*bytes, |sum, it| sum.saturating_add(it.1))))
        };
        let (digest, bytes, work) =
            self.waiting.remove(self.waiting.iter().position(may_start)?)?;
        self.running.push((digest, bytes));
        Some((digest, work))
    }
}

pub(crate) struct Pool {
    thread_name: &'static str,
    slots: Slots,
    /// Whether downloads of this total size may run together. One alone always may.
    fits: Box<dyn Fn(u64) -> bool + Send + Sync>,
    queue: Mutex<Queue>,
    started: Condvar,
}

impl Pool {
    pub(crate) fn new(
        thread_name: &'static str,
        slots: Slots,
        fits: Box<dyn Fn(u64) -> bool + Send + Sync>,
    ) -> Arc<Self> {
        let (queue, started) = Default::default();
        Arc::new(Self { thread_name, slots, fits, queue, started })
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a download. Two with the same digest run one after the other.
    pub(crate) fn submit(self: &Arc<Self>, digest: Digest, bytes: u64, work: Work) {
        self.lock().waiting.push_back((digest, bytes, work));
        self.dispatch(None);
    }

    /// Blocks until fewer than this many downloads wait.
    pub(crate) fn wait_for_room(&self, waiting_max: usize) {
        drop(self.started.wait_while(self.lock(), |queue| queue.waiting.len() >= waiting_max));
    }

    /// Frees the slot of a download that has ended, and starts all that may.
    fn dispatch(self: &Arc<Self>, mut ended: Option<Digest>) {
        loop {
            let mut queue = self.lock();
            queue.running.retain(|it| Some(it.0) != ended);
            let Some((digest, work)) = queue.next(self.slots, &self.fits) else { return };
            drop(queue);
            self.started.notify_all();
            let (pool, own) = (self.clone(), work.clone());
            let thread = std::thread::Builder::new().name(self.thread_name.into());
            let spawned = thread.stack_size(STACK_BYTES).spawn(move || {
                own(Ok(()));
                pool.dispatch(Some(digest));
            });
            ended = spawned.err().map(|error| {
                work(Err(error.kind()));
                digest
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn queue(sizes: &[u64]) -> Queue {
        let download =
            |bytes: &u64| (Digest::of(&bytes.to_le_bytes()), *bytes, Arc::new(|_| ()) as Work);
        Queue { waiting: sizes.iter().map(download).collect(), running: Vec::new() }
    }

    /// The sizes of the downloads that run once all have started that may.
    fn running(queue: &mut Queue, slots: Slots, free_bytes: u64) -> Vec<u64> {
        while queue.next(slots, &|bytes| bytes <= free_bytes).is_some() {}
        queue.running.iter().map(|it| it.1).collect()
    }

    #[test]
    fn slots_follow_cpus_and_memory() {
        let machines = [(2, 128 << 20), (2, 4 * GIB), (16, 3 * GIB), (8, 64 * GIB), (64, 1 << 40)];
        let slots = machines.map(|(cpus, bytes)| Slots::of_machine(cpus, bytes));
        let expected = [(1, 0), (1, 2), (3, 2), (4, 2), (8, 2)];
        assert_eq!(slots.map(|it| (it.regular, it.express)), expected);
    }

    #[test]
    fn only_much_smaller_downloads_overtake_and_only_into_express_slots() {
        let sizes = [1000, 900, 300, 200, 100, 10, 1];
        let with =
            |regular, express| running(&mut queue(&sizes), Slots { regular, express }, u64::MAX);
        assert_eq!(with(1, 0), [1000]);
        assert_eq!(with(1, 2), [1000, 200, 10]);
        assert_eq!(with(2, 2), [1000, 900, 200, 100]);
    }

    #[test]
    fn the_oldest_download_gets_a_free_slot() {
        let (mut queue, slots) = (queue(&[1000, 900, 1]), Slots { regular: 1, express: 0 });
        running(&mut queue, slots, u64::MAX);
        queue.running.clear();
        assert_eq!(running(&mut queue, slots, u64::MAX), [900]);
    }

    #[test]
    fn downloads_run_together_only_if_they_differ_and_all_fit() {
        let slots = Slots { regular: 8, express: 0 };
        assert_eq!(running(&mut queue(&[60, 50, 30, 30, 5]), slots, 200), [60, 50, 30, 5]);
        assert_eq!(running(&mut queue(&[60, 50, 30]), slots, 100), [60, 30]);
        assert_eq!(running(&mut queue(&[60, 50]), slots, 0), [60]);
    }
}
