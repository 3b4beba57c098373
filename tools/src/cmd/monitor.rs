//! `quelea monitor`: the destinations of logs and alerts.

pub mod dashboard;
pub(super) mod top;
pub(super) mod usage;

use anyhow::{Result, anyhow};
use clap::Args;
use fetch::registry::Url;
use records::{Key, MonitorSettings};
use serde_json::json;
use telemetry::sink::Sink;

use crate::cli::{Format, spellings};
use crate::context::Context;
use crate::output;

#[derive(Args, Debug)]
pub struct Monitor {
    /// Log destination: tcp://HOST:514 or udp://HOST:514 (syslog), journald, or http://HOST:4318
    /// (OTLP)
    #[arg(long, value_name = "DESTINATION")]
    logs: Option<String>,
    /// Webhook that receives alerts as JSON; all operators can read the URL
    #[arg(long, value_name = "URL")]
    webhook: Option<String>,
    /// How long a problem must last before it raises an alert [default: 5m]
    #[arg(long, value_name = "TIME", value_parser = spellings::seconds)]
    alert_after: Option<u64>,
}

pub(super) async fn run(context: &Context, format: Format, args: Monitor) -> Result<()> {
    let key = Key::Monitor.to_string();
    let last = context.record(&key).await?;
    let body = last.as_ref().and_then(|last| last.body.as_deref());
    let old = body.map(MonitorSettings::decode).transpose()?.unwrap_or_default();
    let mut new = old.clone();
    new.logs = args.logs.unwrap_or(new.logs);
    new.webhook = args.webhook.unwrap_or(new.webhook);
    new.alert_after_s = args.alert_after.or(new.alert_after_s);
    if !new.logs.is_empty() {
        new.logs.parse::<Sink>().map_err(|error| anyhow!("--logs {}: {error}", new.logs))?;
        if old.logs.is_empty() {
            new.logs_since = output::time(setup::host::wall_ms());
        }
    }
    if !new.webhook.is_empty() {
        Url::parse(&new.webhook).map_err(|error| anyhow!("--webhook: {error}"))?;
    }
    if new != old {
        context
            .submit(&context.operator()?.record(&key, last.as_ref(), Some(new.encode())))
            .await?;
        eprintln!(
            "the nodes apply this within 10 s; `quelea events` reports a destination that fails"
        );
    }
    let after_s = new.alert_after_s();
    if format == Format::Json {
        return output::json(
            &json!({ "logs": new.logs, "webhook": new.webhook, "alert_after_s": after_s }),
        );
    }
    for (name, value) in
        [("logs", new.logs), ("webhook", new.webhook), ("alert-after", format!("{after_s}s"))]
    {
        println!("{name:13}{}", if value.is_empty() { "off" } else { &value });
    }
    Ok(())
}
