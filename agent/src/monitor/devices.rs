//! Reads the CDI specs again and again: vendors' tools write them after the agent has started.

use std::time::Duration;

use pods::cdi::{DIRECTORIES, Inventory};

use crate::error::ApiError;
use crate::node::command::SetDevices;
use crate::state::ServerState;

const INTERVAL: Duration = Duration::from_secs(10);

pub(super) async fn run(shared: &ServerState) -> Result<(), ApiError> {
    let mut last = None;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let inventory = Inventory::load(&DIRECTORIES);
        if last.as_ref() != Some(&inventory) {
            last = Some(inventory.clone());
            shared.core.command(SetDevices { inventory }).await?;
        }
    }
}
