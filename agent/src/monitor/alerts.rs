//! Posts the flock's problems to the webhook.

use std::io;
use std::time::{Duration, Instant};

use compact::BTreeMap;
use serde_json::{Value, json};
use tasks::{Error, Next, Run, Schedule, Task, WakeUp};
use telemetry::alerts::{APP, Alerts, Notification, PUBLISH, UPDATE};

use super::TICK;
use super::courier::Courier;
use crate::error::ApiError;
use crate::node::command::PublishAlerts;
use crate::node::{Cluster, Services, metrics, views};
use crate::problems::{Details, observe};
use crate::state::ServerState;

pub(super) const NAME: &str = "alerts";
/// Nodes react to new settings at different times within this, so that two do not retry an alert
/// at the same moment.
const SPREAD_MS: u64 = 5000;

pub(super) struct AlertSender {
    shared: ServerState,
    courier: Courier,
    settings: WakeUp,
    alerts: Alerts,
    start: Instant,
}

impl Task for AlertSender {
    fn schedule(&self) -> Schedule {
        let hash = sched::hash::stable(&[self.shared.name.as_bytes()]);
        let schedule = Schedule::every(NAME, TICK).woken_by(&self.settings);
        Schedule {
            debounce: Duration::from_millis(hash % SPREAD_MS),
            backoff_max: TICK,
            ..schedule
        }
    }

    fn run(&mut self) -> Run<'_> {
        Box::pin(self.send_due())
    }
}

impl AlertSender {
    pub(super) fn new(shared: &ServerState, courier: Courier, settings: WakeUp) -> Self {
        let (alerts, start) = (Alerts::new(&shared.name), Instant::now());
        Self { shared: shared.clone(), courier, settings, alerts, start }
    }

    async fn send_due(&mut self) -> Result<Next, Error> {
        let Self { shared, courier, alerts, start, .. } = self;
        let settings = shared.core.read(metrics::settings).await?;
        if settings.webhook.is_empty() {
            *alerts = Alerts::new(&shared.name);
            shared.core.command(PublishAlerts { records: BTreeMap::new() }).await?;
            return Ok(Next::Off);
        }
        // An agent that has just started has an outdated view of the flock.
        if start.elapsed() < TICK {
            return Ok(Next::Period);
        }
        let (now_s, began) = (start.elapsed().as_secs(), Instant::now());
        let (view, details) = observe(shared, alerts.open().cloned().collect(), false).await?;
        let due = alerts.step(now_s, settings.alert_after_s(), &view);
        shared.core.command(PublishAlerts { records: alerts.records() }).await?;
        let (mut next, mut own_error, mut rejection) = (Next::Period, None, None);
        for due in due {
            let body = body(shared, &due, &details).await?;
            rejection = courier.deliver(Some(&body), &mut own_error).await?.or(rejection);
            alerts.delivered(now_s, due);
            // The next request may hang, and this node may not outlive it.
            shared.core.command(PublishAlerts { records: alerts.records() }).await?;
            // By now the second node may have sent the rest.
            if began.elapsed() > 3 * TICK {
                next = Next::After(Duration::ZERO);
                break;
            }
        }
        rejection.map_or(Ok(next), |reason| Err(io::Error::other(reason).into()))
    }
}

async fn body(
    shared: &ServerState,
    due: &Notification,
    details: &Details,
) -> Result<Value, ApiError> {
    let is_about_app = matches!(due.name.as_str(), APP | PUBLISH | UPDATE);
    let app = (is_about_app && due.is_firing).then(|| due.subject.clone());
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
