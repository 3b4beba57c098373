//! Reads the CDI specs again and again: vendors' tools write them after the agent has started.

use std::time::Duration;

use pods::cdi::{DIRECTORIES, Inventory};
use tasks::{Next, Run, Schedule, Task};

use crate::calls::Core;
use crate::node::command::SetDevices;
use crate::state::ServerState;

const INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct DeviceScanner {
    core: Core,
    last: Option<Inventory>,
}

impl DeviceScanner {
    pub(super) fn new(shared: &ServerState) -> Self {
        Self { core: shared.core.clone(), last: None }
    }
}

impl Task for DeviceScanner {
    fn schedule(&self) -> Schedule {
        Schedule::every("devices", INTERVAL)
    }

    fn run(&mut self) -> Run<'_> {
        Box::pin(async {
            let inventory = Inventory::load(&DIRECTORIES);
            if self.last.as_ref() != Some(&inventory) {
                self.last = Some(inventory.clone());
                self.core.command(SetDevices { inventory }).await?;
            }
            Ok(Next::Period)
        })
    }
}
