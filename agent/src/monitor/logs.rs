//! Drives log forwarding.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pods::ended::{self, TerminatedPod};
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
/// A pod may get its end time this long before it is listed as ended.
const END_LAG_MS: u64 = 1_000;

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
        let logs = pods::logs::dir(&shared.state);
        let Ok(sink) = settings.logs.parse() else {
            ended::set_forwarded_ms(&logs, None);
            return Ok(Next::Off);
        };
        let (_, forwarder) = current.get_or_insert_with(|| {
            let forwarder = Forwarder::new(sink, &settings.logs_since, &shared.state);
            (settings, forwarder)
        });
        let listed_ms = gossip::wall_ms().saturating_sub(END_LAG_MS);
        let ((sources, ended), until) = (sources(shared).await?, Instant::now() + POLL);
        let sent = forward(forwarder, http, sources.clone(), until).await;
        let is_unsent = |pod: &&TerminatedPod| {
            sources.iter().any(|it| it.claim == pod.claim && !forwarder.is_idle(it))
        };
        let stored_ms = ended::forwarded_ms(&logs);
        let mut new = ended.iter().filter(|pod| pod.ended_ms >= stored_ms.unwrap_or(0));
        let until_ms = new.clone().filter(is_unsent).fold(listed_ms, |ms, it| ms.min(it.ended_ms));
        if stored_ms.is_none() || new.any(|pod| pod.ended_ms < until_ms) {
            ended::set_forwarded_ms(&logs, Some(until_ms));
        }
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

/// Of running pods, of the ended ones whose logs are kept, and the reports of deleted logs.
async fn sources(shared: &ServerState) -> Result<(Vec<Source>, Vec<TerminatedPod>), ApiError> {
    let (mut sources, run) = shared
        .core
        .read(|cluster: &Cluster, pods: &LocalPods| {
            (metrics::log_sources(cluster, pods), cluster.config.run.clone())
        })
        .await?;
    let logs = pods::logs::dir(&shared.state);
    let ended = ended::list(&run, &logs);
    let source = |name: &str, claim: &str, container: &str, dir: &Path| {
        let (namespace, pod) = name.split_once('/').unwrap_or_default();
        let [node, namespace, pod, claim, container] =
            [&shared.name, namespace, pod, claim, container].map(String::from);
        Source { node, namespace, pod, claim, container, dir: dir.into() }
    };
    sources.retain(|source| ended.iter().all(|pod| pod.claim != source.claim));
    for TerminatedPod { name, claim, containers, logs, .. } in &ended {
        sources.extend(containers.iter().map(|container| source(name, claim, container, logs)));
    }
    sources.push(source("node/quelead", "", ended::LOSSES, &logs));
    Ok((sources, ended))
}
