//! The monitor thread: history, alerts, log forwarding, copies of events, the scheduler's
//! measurements, backups, the machine's hardware, and heap trimming.

mod alerts;
mod devices;
mod event_copies;
mod heartbeat;
mod history;
mod load;
mod logs;
mod tiebreaker;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use events::Event;
use rustls::ClientConfig;
use setup::config::NodeConfig;
use tokio::runtime::Handle;

use crate::error::ApiError;
use crate::node::command::Report;
use crate::state::ServerState;

const TICK: Duration = Duration::from_secs(telemetry::ring::STEP_S);

/// Returns its runtime, on which other threads can send requests.
pub(crate) fn start(
    shared: ServerState,
    config: &NodeConfig,
    tls: Arc<ClientConfig>,
) -> io::Result<Handle> {
    let shared = ServerState { core: shared.core.patient(), ..shared };
    let http = quelea_http::Client::new(config.registry.proxy(), false, String::new());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    // They end with the core thread.
    let run = move || {
        drop(runtime.block_on(async {
            tokio::try_join!(
                trim_heap(),
                devices::run(&shared),
                crate::machine::watch::run(&shared),
                crate::machine::health::run(&shared),
                load::run(&shared),
                tiebreaker::run(&shared),
                crate::backups::run(&shared),
                history::run(&shared),
                alerts::run(&shared, &http),
                heartbeat::run(&shared, &http),
                event_copies::run(&shared, tls),
                logs::run(&shared, &http)
            )
        }))
    };
    std::thread::Builder::new().name("monitor".into()).spawn(run).map(|_| handle)
}

/// After a burst, glibc keeps the free pages in the middle of its heaps.
async fn trim_heap() -> Result<(), ApiError> {
    loop {
        tokio::time::sleep(TICK).await;
        imagefs::trim_heap();
    }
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
            let task = self.task.to_owned();
            let event = match error {
                Some(error) => Event::MonitorTaskFailed { task, error: error.to_string() },
                None => Event::MonitorTaskRecovered { task },
            };
            let _ = shared.core.command(Report { about: "monitor", event }).await;
        }
    }
}
