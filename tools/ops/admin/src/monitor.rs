//! The destinations of logs and alerts, and the resource usage of the flock.

pub mod alerts;
pub mod timeline;
pub mod top;
pub mod usage;

use anyhow::{Result, anyhow};
use gossip::Record;
use quelea_http::Url;
use records::{Key, MonitorSettings};
use telemetry::sink::Sink;

use ops_context::context::Context;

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
    /// Only these apps, each as `NAMESPACE/APP`; all if it is empty.
    pub among: Vec<String>,
    /// Only these nodes; all if it is empty.
    pub on: &'a [String],
    /// The order of the rows.
    pub sort: SortBy,
}

impl Selection<'_> {
    /// Whether `among` admits a replica, given as `NAMESPACE/APP[.SLOT]`.
    fn admits(&self, name: &str) -> bool {
        self.among.is_empty() || self.among.iter().any(|app| name.split('.').next() == Some(app))
    }
}

/// Changes to the monitoring settings. `None` keeps a setting; an empty value turns it off.
pub struct Changes {
    /// The destination of logs.
    pub logs: Option<String>,
    /// The URL that receives alerts.
    pub webhook: Option<String>,
    /// The URL that is requested while the flock is alive.
    pub heartbeat: Option<String>,
    /// How long a problem must last before it raises an alert.
    pub alert_after_s: Option<u64>,
}

fn decode(record: Option<&Record>) -> Result<MonitorSettings> {
    let body = record.and_then(|record| record.body.as_deref());
    Ok(body.map(MonitorSettings::decode).transpose()?.unwrap_or_default())
}

/// Returns the settings.
pub async fn settings(context: &Context) -> Result<MonitorSettings> {
    decode(context.record(&Key::Monitor.to_string()).await?.as_ref())
}

/// Returns the settings after a change, and whether they differ from those before.
async fn update(
    context: &Context,
    change: impl FnOnce(&mut MonitorSettings) -> Result<()>,
) -> Result<(MonitorSettings, bool)> {
    let key = Key::Monitor.to_string();
    let last = context.record(&key).await?;
    let old = decode(last.as_ref())?;
    let mut new = old.clone();
    change(&mut new)?;
    let is_changed = new != old;
    if is_changed {
        let record = context.operator()?.record(&key, last.as_ref(), Some(new.encode()));
        context.submit(&record).await?;
    }
    Ok((new, is_changed))
}

/// Changes the settings and returns them.
pub async fn configure(context: &Context, changes: Changes) -> Result<MonitorSettings> {
    let change = |new: &mut MonitorSettings| {
        if let Some(logs) = changes.logs {
            if !logs.is_empty() {
                logs.parse::<Sink>().map_err(|error| anyhow!("--logs {logs}: {error}"))?;
                if new.logs.is_empty() {
                    new.logs_since = ops_context::text::time(setup::host::wall_ms());
                }
            }
            new.logs = logs;
        }
        for (option, url, setting) in [
            ("--webhook", changes.webhook, &mut new.webhook),
            ("--heartbeat", changes.heartbeat, &mut new.heartbeat),
        ] {
            let Some(url) = url else { continue };
            if !url.is_empty() {
                Url::parse(&url).map_err(|error| anyhow!("{option}: {error}"))?;
            }
            *setting = url;
        }
        new.alert_after_s = changes.alert_after_s.or(new.alert_after_s);
        Ok(())
    };
    let (new, is_changed) = update(context, change).await?;
    if is_changed {
        context.note(
            "the nodes apply these settings within 10 s; `quelea events` reports a destination that fails"
        );
    }
    Ok(new)
}
