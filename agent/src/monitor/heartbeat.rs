//! Tells an outside monitor that the flock is alive.

use std::time::{Duration, Instant};

use quelea_http::Url;

use super::{Health, TICK};
use crate::error::ApiError;
use crate::node::{Cluster, metrics};
use crate::state::ServerState;

/// With the granularity of [`TICK`], a request is sent at least once a minute.
const EVERY: Duration = Duration::from_secs(45);

/// The heartbeat URL, if this node is the first live one and so has to request it.
fn duty(cluster: &Cluster) -> Option<Url> {
    let url = Url::parse(&metrics::settings(cluster).heartbeat).ok()?;
    let live = metrics::members(cluster).filter(|(_, state)| state.is_live());
    (live.map(|(name, _)| name).min() == Some(cluster.name())).then_some(url)
}

pub(super) async fn run(shared: &ServerState, http: &quelea_http::Client) -> Result<(), ApiError> {
    let (mut health, mut sent) = (Health::of("sending the heartbeat"), None::<Instant>);
    loop {
        tokio::time::sleep(TICK).await;
        if sent.is_some_and(|sent| sent.elapsed() < EVERY) {
            continue;
        }
        let Some(url) = shared.core.read(duty).await? else { continue };
        let result = telemetry::sink::get(http, &url).await;
        health.report(shared, result.as_ref().err()).await;
        sent = result.ok().map(|()| Instant::now());
    }
}
