//! The power supply and the firmware of a dev flock's machines.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow};

use crate::Flock;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Flock {
    /// Whether a node's PID 1 runs.
    #[must_use]
    pub fn has_power(&self, node: &str) -> bool {
        self.netns_pid(node).is_ok()
    }

    /// A dev node that reboots only exits. While `work` runs, each of the first `nodes` that is off
    /// is started again after `boot_time`.
    ///
    /// # Errors
    /// A node cannot be started.
    pub fn with_firmware<T>(
        &self,
        nodes: u8,
        boot_time: Duration,
        work: impl FnOnce() -> T,
    ) -> Result<T> {
        let is_done = AtomicBool::new(false);
        let firmware = |node: String| {
            while !is_done.load(Ordering::Relaxed) {
                if !self.has_power(&node) {
                    thread::sleep(boot_time);
                    self.quelea(&["dev", "start", &node])?;
                }
                thread::sleep(POLL_INTERVAL);
            }
            anyhow::Ok(())
        };
        thread::scope(|scope| {
            let firmware = &firmware;
            let threads = (1..=nodes).map(|n| scope.spawn(move || firmware(format!("n{n}"))));
            let threads = Vec::from_iter(threads);
            let result = {
                // Also when `work` panics, or the scope would never end.
                let _end = SetOnDrop(&is_done);
                work()
            };
            for thread in threads {
                thread.join().map_err(|_| anyhow!("the firmware's thread panicked"))??;
            }
            Ok(result)
        })
    }
}

struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
