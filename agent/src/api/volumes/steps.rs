//! This node's disk and core thread, as [`volume_steps::node::files`] uses them.

use std::time::{Duration, Instant};

use events::Event;
use sched::Owner;
use setup::host;
use storage::volumes::mark::{Disk, Mark, Places, Real};
use volume_steps::Clock;
use volume_steps::node::Refusal;
use volume_steps::node::files::{Files, Replacements};

use crate::backups::volume::{BUSY_TIMEOUT, POLL_INTERVAL, YIELD_AFTER, is_backup_running};
use crate::boxed::blocking;
use crate::error::ApiError;
use crate::node::command::{LockFiles, TakeFiles, UnlockFiles};
use crate::state::ServerState;

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> Self {
        Self::new(refusal.code(), refusal)
    }
}

impl Clock for ServerState {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wall_ms(&self) -> u64 {
        host::wall_ms()
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }
}

impl Files for ServerState {
    type Error = ApiError;

    fn node(&self) -> String {
        self.name.to_string()
    }

    fn replacements(&self) -> Replacements {
        self.replacing.clone()
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        owner: &Owner,
        work: impl FnOnce(&dyn Disk, &Places) -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        let places = Places::of(&self.state, owner);
        blocking(move || work(&Real, &places)).await
    }

    /// Waits for a backup, and then cancels it: it starts by itself, and the operator has already
    /// stopped the apps.
    async fn lock(&self, owner: &Owner, status: &'static str) -> Result<u64, ApiError> {
        let began = Instant::now();
        loop {
            match self.core.command(LockFiles { owner: owner.clone(), status }).await? {
                Err(error) if is_backup_running(&error) && began.elapsed() < BUSY_TIMEOUT => {}
                locked => return Ok(locked?),
            }
            if began.elapsed() >= YIELD_AFTER {
                self.backups.awaited.lock().await.insert(owner.clone());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn unlock(&self, owner: &Owner, new: Option<(Mark, Event)>) -> Result<(), ApiError> {
        self.core.patient().command(UnlockFiles { owner: owner.clone(), new }).await?;
        crate::retained::measure(&self.core).await;
        Ok(())
    }

    async fn received(&self, owner: &Owner, mark: Mark) -> Result<(), ApiError> {
        self.core.patient().command(TakeFiles { owner: owner.clone(), mark }).await
    }
}
