//! Finds the flock's problems and posts them to the webhook.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::time::Instant;

use client::types::{IngressRoute, Only};
use fetch::registry::{Url, Wire};
use gossip::State;
use records::Grants;
use serde_json::{Value, json};
use telemetry::alerts::{Alerts, DiskTrend, Id, Notification};

use super::{Health, TICK};
use crate::api::server::{ApiError, ServerState};
use crate::node::{Cluster, Services, metrics, views};

const APP: &str = "AppDegraded";
const CERTIFICATE_DAYS: u64 = 7;

pub(super) async fn run(shared: &ServerState, wire: &Wire) -> Result<(), ApiError> {
    let (mut alerts, mut trend, start) = (Alerts::default(), DiskTrend::default(), Instant::now());
    let mut health = Health::of("sending alerts");
    loop {
        tokio::time::sleep(TICK).await;
        let settings = shared.core.read(metrics::settings).await?;
        let Ok(url) = Url::parse(&settings.webhook) else {
            alerts = Alerts::default();
            continue;
        };
        let now_s = start.elapsed().as_secs();
        let (is_sender, mut problems) = shared.core.read(nodes_and_certificates).await?;
        let apps = shared
            .core
            .list(|cluster, after| views::apps_page(cluster, &Only::default(), after))
            .await?;
        for app in apps.iter().filter(|app| super::is_degraded(app)) {
            let subject = format!("{}/{}", app.namespace, app.app);
            let summary = format!(
                "{subject} has {} of {} replicas ready ({})",
                app.ready, app.desired, app.phase
            );
            problems.insert(Id { name: APP, subject, is_local: false }, summary);
        }
        if let Some(hours) = super::disk(shared).and_then(|(_, free)| trend.hours_left(now_s, free))
        {
            let summary = format!("the disk of {} is full within {} h", shared.name, hours + 1);
            problems.insert(
                Id { name: "DiskFilling", subject: shared.name.to_string(), is_local: true },
                summary,
            );
        }
        for due in alerts.step(now_s, settings.alert_after_s(), &problems) {
            if is_sender || due.id.is_local {
                let sent = telemetry::sink::post(wire, &url, &body(shared, &due).await?).await;
                health.report(shared, sent.as_ref().err()).await;
                if sent.is_err_and(|error| error.kind() != ErrorKind::InvalidData) {
                    break;
                }
            }
            alerts.delivered(&due);
        }
    }
}

/// Also returns whether this node sends the flock's alerts: the first live one by name does.
fn nodes_and_certificates(cluster: &Cluster, services: &Services) -> (bool, BTreeMap<Id, String>) {
    let mut problems = BTreeMap::new();
    for (name, state) in metrics::members(cluster).filter(|(_, state)| !state.is_live()) {
        let summary =
            format!("{name} {}", if state == State::Dead { "is dead" } else { "has left" });
        problems.insert(Id { name: "NodeDown", subject: name.into(), is_local: false }, summary);
    }
    for route in services
        .ingress_routes(&Grants::default(), cluster)
        .iter()
        .filter(|route| route.nodes.first() == Some(&cluster.config.name))
    {
        let id = Id { name: "CertificateExpiring", subject: route.host.clone(), is_local: true };
        problems.extend(certificate(route).map(|summary| (id, summary)));
    }
    let first =
        metrics::members(cluster).filter(|(_, state)| state.is_live()).map(|(name, _)| name).min();
    (first == Some(&cluster.config.name), problems)
}

fn certificate(route: &IngressRoute) -> Option<String> {
    let days = route
        .expires_s
        .map(|at_s| at_s.saturating_sub(setup::host::wall_ms() / 1000).div_ceil(86_400));
    let state = match days {
        None if route.tls != "none" => "is missing".into(),
        Some(0) => "has expired".into(),
        Some(days @ ..=CERTIFICATE_DAYS) => format!("expires within {days} days"),
        _ => return None,
    };
    Some(format!("the certificate of {} {state}\n{}", route.host, route.errors.join("\n")))
}

async fn body(shared: &ServerState, due: &Notification) -> Result<Value, ApiError> {
    let app = Some(due.id.subject.clone()).filter(|_| due.id.name == APP && due.is_firing);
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
        "status": status, "alert": due.id.name, "subject": due.id.subject,
        "flock": flock, "text": text, "why": why,
    }))
}
