//! Drives log forwarding.

use std::io;
use std::time::{Duration, Instant};

use telemetry::forwarder::{Forwarder, Source};

use super::{Health, TICK};
use crate::error::ApiError;
use crate::node::{Cluster, LocalPods, metrics};
use crate::state::ServerState;

const POLL: Duration = Duration::from_secs(1);

pub(super) async fn run(shared: &ServerState, http: &quelea_http::Client) -> Result<(), ApiError> {
    let mut health = Health::of("forwarding logs");
    loop {
        let settings = shared.core.read(metrics::settings).await?;
        let Ok(sink) = settings.logs.parse() else {
            tokio::time::sleep(TICK).await;
            continue;
        };
        let mut forwarder = Forwarder::new(sink, &settings.logs_since, &shared.state);
        while shared.core.read(metrics::settings).await? == settings {
            let (sources, until) = (sources(shared).await?, Instant::now() + POLL);
            let sent = forward(&mut forwarder, http, sources.clone(), until).await;
            health.report(shared, sent.and(forwarder.checkpoint(&sources)).as_ref().err()).await;
            tokio::time::sleep_until(until.into()).await;
        }
    }
}

async fn forward(
    forwarder: &mut Forwarder,
    http: &quelea_http::Client,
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
