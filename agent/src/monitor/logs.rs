//! Drives log forwarding.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quelea_http::Client;
use records::MonitorSettings;
use tasks::{Error, Next, Run, Schedule, Task, WakeUp};
use telemetry::forwarder::{Forwarder, Source};

use super::TICK;
use crate::error::ApiError;
use crate::node::{Cluster, LocalPods, metrics};
use crate::state::ServerState;

pub(super) const NAME: &str = "log-forwarding";
const POLL: Duration = Duration::from_secs(1);

pub(super) struct LogForwarder {
    shared: ServerState,
    http: Arc<Client>,
    settings: WakeUp,
    /// With the settings that it was made for.
    current: Option<(MonitorSettings, Forwarder)>,
}

impl Task for LogForwarder {
    fn schedule(&self) -> Schedule {
        Schedule { backoff_max: TICK, ..Schedule::every(NAME, POLL).woken_by(&self.settings) }
    }

    fn run(&mut self) -> Run<'_> {
        Box::pin(self.send_new_lines())
    }
}

impl LogForwarder {
    pub(super) fn new(shared: &ServerState, http: Arc<Client>, settings: WakeUp) -> Self {
        Self { shared: shared.clone(), http, settings, current: None }
    }

    async fn send_new_lines(&mut self) -> Result<Next, Error> {
        let Self { shared, http, current, .. } = self;
        let settings = shared.core.read(metrics::settings).await?;
        current.take_if(|(old, _)| *old != settings);
        let Ok(sink) = settings.logs.parse() else { return Ok(Next::Off) };
        let (_, forwarder) = current.get_or_insert_with(|| {
            let forwarder = Forwarder::new(sink, &settings.logs_since, &shared.state);
            (settings, forwarder)
        });
        let (sources, until) = (sources(shared).await?, Instant::now() + POLL);
        let sent = forward(forwarder, http, sources.clone(), until).await;
        sent.and(forwarder.checkpoint(&sources))?;
        Ok(Next::After(until.saturating_duration_since(Instant::now())))
    }
}

async fn forward(
    forwarder: &mut Forwarder,
    http: &Client,
    mut busy: Vec<Source>,
    until: Instant,
) -> io::Result<()> {
    while !busy.is_empty() && Instant::now() < until {
        busy = forwarder.round(http, busy).await?;
    }
    Ok(())
}

/// Of running pods, and of ended ones whose logs are kept.
async fn sources(shared: &ServerState) -> Result<Vec<Source>, ApiError> {
    let (mut sources, run) = shared
        .core
        .read(|cluster: &Cluster, pods: &LocalPods| {
            (metrics::log_sources(cluster, pods), cluster.config.run.clone())
        })
        .await?;
    for ended in pods::ended::list(&run, &pods::logs::dir(&shared.state)) {
        let Some((namespace, pod)) = ended.name.split_once('/') else { continue };
        if sources.iter().all(|source| source.claim != ended.claim) {
            sources.extend(ended.containers.into_iter().map(|container| Source {
                node: shared.name.to_string(),
                namespace: namespace.into(),
                pod: pod.into(),
                claim: ended.claim.clone(),
                container,
                dir: ended.logs.clone(),
            }));
        }
    }
    Ok(sources)
}
