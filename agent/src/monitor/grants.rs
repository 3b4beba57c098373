//! Looks for granted paths, devices and interfaces that were missing when the agent started.

use std::time::Duration;

use pods::grants::HostGrants;
use setup::grants::GrantsFile;
use tasks::{Next, Run, Schedule, Task};

use crate::calls::Core;
use crate::node::command::SetGrants;

const INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct GrantScanner {
    core: Core,
    file: GrantsFile,
    /// The messages about what was missing last time.
    missing: Option<Vec<String>>,
}

impl GrantScanner {
    pub(super) fn new(core: Core, file: GrantsFile) -> Self {
        Self { core, file, missing: None }
    }
}

impl Task for GrantScanner {
    fn schedule(&self) -> Schedule {
        Schedule::every("grants", INTERVAL)
    }

    fn run(&mut self) -> Run<'_> {
        Box::pin(async {
            let granted = HostGrants::open(&self.file, None);
            let missing = Vec::from_iter(granted.conditions.iter().map(ToString::to_string));
            let next = if missing.is_empty() { Next::Off } else { Next::Period };
            // What has gone since, as with a server that restarts, stays granted.
            if self
                .missing
                .as_ref()
                .is_none_or(|old| *old != missing && missing.iter().all(|it| old.contains(it)))
            {
                self.core.command(SetGrants { granted }).await?;
                self.missing = Some(missing);
            }
            Ok(next)
        })
    }
}
