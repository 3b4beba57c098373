//! Posts the flock's problems to the webhook.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::PoisonError;
use std::time::Instant;

use quelea_http::Url;
use serde_json::{Value, json};
use telemetry::alerts::{APP, Alerts, DiskTrend, Notification, PUBLISH, UPDATE};

use super::{Health, TICK};
use crate::error::ApiError;
use crate::node::command::PublishAlerts;
use crate::node::{Cluster, Services, metrics, views};
use crate::problems::{Details, observe};
use crate::state::ServerState;

pub(super) async fn run(shared: &ServerState, http: &quelea_http::Client) -> Result<(), ApiError> {
    let (mut alerts, mut trend) = (Alerts::new(&shared.name), DiskTrend::default());
    let (mut health, start) = (Health::of("sending alerts"), Instant::now());
    loop {
        tokio::time::sleep(TICK).await;
        let now_s = start.elapsed().as_secs();
        let hours_left = shared.disk_space().and_then(|(_, free)| trend.hours_left(now_s, free));
        *shared.disk_trend.lock().unwrap_or_else(PoisonError::into_inner) = hours_left;
        let settings = shared.core.read(metrics::settings).await?;
        let Ok(url) = Url::parse(&settings.webhook) else {
            alerts = Alerts::new(&shared.name);
            shared.core.command(PublishAlerts { records: BTreeMap::new() }).await?;
            continue;
        };
        let (view, details) = observe(shared, alerts.open().cloned().collect(), false).await?;
        for due in alerts.step(now_s, settings.alert_after_s(), &view) {
            let sent =
                telemetry::sink::post(http, &url, &body(shared, &due, &details).await?).await;
            health.report(shared, sent.as_ref().err()).await;
            if sent.is_err_and(|error| error.kind() != ErrorKind::InvalidData) {
                break;
            }
            alerts.delivered(now_s, due);
            // The next request may hang, and this node may not outlive it.
            shared.core.command(PublishAlerts { records: alerts.records() }).await?;
        }
        shared.core.command(PublishAlerts { records: alerts.records() }).await?;
    }
}

async fn body(
    shared: &ServerState,
    due: &Notification,
    details: &Details,
) -> Result<Value, ApiError> {
    let is_about_app = matches!(due.name.as_str(), APP | PUBLISH | UPDATE);
    let app = Some(due.subject.clone()).filter(|_| is_about_app && due.is_firing);
    let read = move |cluster: &Cluster, services: &Services| {
        let why = app.and_then(|app| {
            app.split_once('/')
                .and_then(|(namespace, app)| views::why(cluster, services, namespace, app))
        });
        (cluster.credentials.info.name.clone(), why.unwrap_or_default().text)
    };
    let (flock, why) = shared.core.read(read).await?;
    let status = if due.is_firing { "firing" } else { "resolved" };
    // Chat servers render `text` as markup, so output of containers is kept out of it.
    let text = format!("[{status}] {flock}: {}", due.summary.trim_end());
    Ok(json!({
        "status": status, "alert": due.name, "subject": due.subject,
        "flock": flock, "text": text, "why": details.get(&due.id()).unwrap_or(&why),
    }))
}
