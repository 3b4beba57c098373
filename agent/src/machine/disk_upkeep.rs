//! Trims the state disk and the pools every week, and reads both disks of each mirror every month,
//! so that a bad sector is rewritten while the other disk still has the data.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use initd::machine::disk::mirror;
use nix::errno::Errno;
use tasks::{Next, Run, Schedule, Task};

use crate::state::ServerState;

const HOUR: Duration = Duration::from_secs(3600);
const DAY_MS: u64 = 86_400_000;

pub(crate) struct DiskUpkeep {
    state: PathBuf,
}

impl DiskUpkeep {
    pub(crate) fn new(shared: &ServerState) -> Self {
        Self { state: shared.state.clone() }
    }
}

/// Runs `work` if the time in the file `stamp` is so many days away. A new disk waits that long.
fn every(days: u64, stamp: &Path, work: &dyn Fn() -> io::Result<()>) -> io::Result<()> {
    let now_ms = gossip::wall_ms();
    if let Some(last_ms) = fs::read_to_string(stamp).ok().and_then(|it| it.trim().parse().ok()) {
        if now_ms.abs_diff(last_ms) < days * DAY_MS {
            return Ok(());
        }
        work()?;
    }
    fs::write(stamp, now_ms.to_string())
}

fn tend(name: &str, root: &Path, array: mirror::Array<'_>) -> io::Result<()> {
    let has = |name, value| array.attribute(name).is_some_and(|own| own == value);
    if has("sync_action", "idle") && has("degraded", "0") {
        every(30, &root.join("scrubbed"), &|| array.set("sync_action", "check"))?;
    }
    every(7, &root.join("trimmed"), &|| {
        match crate::sys::trim(&File::open(root)?) {
            Ok(()) => tracing::info!("trimmed {name}"),
            Err(Errno::EOPNOTSUPP) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    })
}

impl Task for DiskUpkeep {
    fn schedule(&self) -> Schedule {
        Schedule { stuck_after: HOUR, ..Schedule::every("disk-upkeep", HOUR) }
    }

    fn run(&mut self) -> Run<'_> {
        Box::pin(async {
            tend("the state disk", &self.state, mirror::STATE)?;
            for (id, root) in storage::pools::responsive(&self.state) {
                let disks = installer::pool::PoolDisks::new(&id);
                let work = move || tend(&format!("pool {id}"), &root, disks.array());
                crate::boxed::blocking(work).await??;
            }
            Ok(Next::Period)
        })
    }
}
