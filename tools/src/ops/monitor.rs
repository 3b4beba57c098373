//! The destinations of logs and alerts, and the resource usage of the flock.

pub mod top;
pub mod usage;

use anyhow::{Result, anyhow};
use quelea_http::Url;
use records::{Key, MonitorSettings};
use telemetry::sink::Sink;

use super::context::Context;

/// The order of usage rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SortBy {
    /// Most CPU first.
    Cpu,
    /// Most memory first.
    Memory,
    /// By name.
    Name,
}

/// Which usage to report.
pub struct Selection<'a> {
    /// Only this app or replica, as `[NAMESPACE/]APP[.SLOT]`.
    pub app: Option<&'a str>,
    /// Only these nodes; all if it is empty.
    pub on: &'a [String],
    /// The order of the rows.
    pub sort: SortBy,
}

/// Changes to the monitoring settings. `None` keeps a setting; an empty value turns it off.
pub struct Changes {
    /// The destination of logs.
    pub logs: Option<String>,
    /// The URL that receives alerts.
    pub webhook: Option<String>,
    /// How long a problem must last before it raises an alert.
    pub alert_after_s: Option<u64>,
}

/// Changes the settings and returns them.
pub async fn configure(context: &Context, changes: Changes) -> Result<MonitorSettings> {
    let key = Key::Monitor.to_string();
    let last = context.record(&key).await?;
    let body = last.as_ref().and_then(|last| last.body.as_deref());
    let old = body.map(MonitorSettings::decode).transpose()?.unwrap_or_default();
    let mut new = old.clone();
    new.logs = changes.logs.unwrap_or(new.logs);
    new.webhook = changes.webhook.unwrap_or(new.webhook);
    new.alert_after_s = changes.alert_after_s.or(new.alert_after_s);
    if !new.logs.is_empty() {
        new.logs.parse::<Sink>().map_err(|error| anyhow!("--logs {}: {error}", new.logs))?;
        if old.logs.is_empty() {
            new.logs_since = crate::text::time(setup::host::wall_ms());
        }
    }
    if !new.webhook.is_empty() {
        Url::parse(&new.webhook).map_err(|error| anyhow!("--webhook: {error}"))?;
    }
    if new != old {
        context
            .submit(&context.operator()?.record(&key, last.as_ref(), Some(new.encode())))
            .await?;
        context.note(
            "the nodes apply these settings within 10 s; `quelea events` reports a destination that fails"
        );
    }
    Ok(new)
}
