//! The monitor thread: history, alerts, log forwarding, the scheduler's measurements, and heap
//! trimming.

mod alerts;
mod devices;
mod history;
mod load;
mod logs;
mod tiebreaker;

use std::io;
use std::time::Duration;

use client::types::App;
use fetch::registry::Wire;
use setup::config::NodeConfig;

use crate::api::server::{ApiError, ServerState};
use crate::node::command::Report;

const TICK: Duration = Duration::from_secs(telemetry::ring::STEP_S);

pub(crate) fn start(shared: ServerState, config: &NodeConfig) -> io::Result<()> {
    let shared = ServerState { core: shared.core.patient(), ..shared };
    let wire = Wire::new(config.registry.settings().proxy, false, String::new());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    // They end with the core thread.
    let run = move || {
        drop(runtime.block_on(async {
            tokio::try_join!(
                trim_heap(),
                devices::run(&shared),
                load::run(&shared),
                tiebreaker::run(&shared),
                history::run(&shared),
                alerts::run(&shared, &wire),
                logs::run(&shared, &wire)
            )
        }))
    };
    std::thread::Builder::new().name("monitor".into()).spawn(run).map(drop)
}

/// After a burst, glibc keeps the free pages in the middle of its heaps.
async fn trim_heap() -> Result<(), ApiError> {
    loop {
        tokio::time::sleep(TICK).await;
        imagefs::trim_heap();
    }
}

pub(crate) fn is_degraded(app: &App) -> bool {
    let serves = matches!(app.kind.as_str(), "service" | "daemon") && app.phase != "completed";
    !app.stopped && (app.phase == "failed" || serves && app.available < app.desired)
}

/// Bytes of the state disk: all, and free beyond the reserve.
pub(crate) fn disk(shared: &ServerState) -> Option<(u64, u64)> {
    let disk = rustix::fs::statvfs(&shared.state).ok()?;
    let free = (disk.f_bavail * disk.f_frsize).saturating_sub(shared.store.limits().reserve_bytes);
    Some((disk.f_blocks * disk.f_frsize, free))
}

/// Makes an event when a task begins to fail, and when it recovers.
struct Health {
    task: &'static str,
    is_failing: bool,
}

impl Health {
    fn of(task: &'static str) -> Self {
        Self { task, is_failing: false }
    }

    async fn report(&mut self, shared: &ServerState, error: Option<&io::Error>) {
        if std::mem::replace(&mut self.is_failing, error.is_some()) != error.is_some() {
            let state =
                error.map_or_else(|| "works again".into(), |error| format!("fails: {error}"));
            let _ = shared
                .core
                .command(Report { about: "monitor", message: format!("{} {state}", self.task) })
                .await;
        }
    }
}
