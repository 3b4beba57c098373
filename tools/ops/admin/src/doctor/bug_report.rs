//! Collects the state of a flock for a bug report, without secret values.
//!
//! Pods' logs, config files and the values of variables and arguments are left out. What remains
//! may quote a program, so every secret that the operator can read is searched for and replaced.

use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use anyhow::{Context as _, Result};
use client::{Endpoint, routes};
use compact::BTreeMap;
use serde::Serialize;
use serde_json::{Value, json};

use super::Row;
use crate::monitor::timeline::{Filter, Reader};
use crate::monitor::{self, alerts};
use ops_context::context::{Context, Target};
use ops_context::flocks;
use ops_context::gather;
use ops_deploy::app::stack::Member;
use ops_deploy::backup::schedule;
use ops_deploy::list;
use ops_deploy::volumes;
use ops_objects::image;
use ops_objects::values::{self, Kind};

const REDACTED: &str = "[redacted]";
/// The ends of the spec keys below which nothing is shown: the operator names those keys.
const PRIVATE_KEYS: [&str; 5] = ["env", "args", "command", "headers", "labels"];
/// The spec keys whose texts are shown. Any other text may hold a password.
const PUBLIC_KEYS: &str = "app kind name image role user restart schedule zone overlap deadline \
    before drain cpu cpu_max memory memory_high disk size volume path subpath source class retain \
    every timeout grace start_grace signal ports protocol nodes address host tls interface mode \
    devices profile caps require spread unique by with apart tolerate watch ready_within on_failure";
/// What follows these words in a line is a container's output, or a probe's command and output.
const OUTPUTS: [&str; 2] = ["last output: ", "` probe ("];
/// A hidden value of this length is searched for whatever its key is called.
const UNIQUE_BYTES_MIN: usize = 20;
/// Shorter values are not searched for: they would match ordinary words.
const VALUE_BYTES_MIN: usize = 6;
const EVENTS_MS: u64 = 86_400_000;
/// The unhealthy apps whose `why` is included.
const EXPLANATIONS_MAX: usize = 100;

/// A part that cannot be read is replaced by its error, which belongs in the report too.
fn part<T: Serialize>(result: Result<T>) -> Value {
    let value = result.and_then(|value| Ok(serde_json::to_value(value)?));
    value.unwrap_or_else(|error| json!({ "error": format!("{error:#}") }))
}

/// Writes the report. Without a flock that answers, it has only the findings and that error,
/// and `false` is returned.
///
/// # Errors
/// The file cannot be written.
pub fn write(file: &Path, findings: &[Row], target: Target) -> Result<bool> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let context = flocks::choose(target).and_then(|target| Context::find(&target));
    let report = json!({
        "quelea": env!("CARGO_PKG_VERSION"),
        "time": ops_context::text::time(setup::host::wall_ms()),
        "findings": findings,
        "flock": part(context.map(|context| runtime.block_on(collect(&context)))),
    });
    let mut options = std::fs::File::options();
    let opened = options.write(true).create(true).truncate(true).mode(0o600).open(file);
    let written = opened.and_then(|mut file| file.write_all(format!("{report:#}\n").as_bytes()));
    written.with_context(|| format!("cannot write the report to {}", file.display()))?;
    Ok(report["flock"]["nodes"]["nodes"].is_array())
}

async fn collect(context: &Context) -> Value {
    let mut private = Vec::new();
    let since_ms = setup::host::wall_ms().saturating_sub(EVENTS_MS);
    let mut report = json!({
        "nodes": part(list::nodes(context).await),
        "status": part(of_each_node(context, routes::status()).await),
        "machines": part(of_each_node(context, routes::machine_detail()).await),
        "settings": part(of_each_node(context, routes::settings()).await),
        "agent_logs": part(of_each_node(context, routes::agent_log()).await),
        "kernel_logs": part(of_each_node(context, routes::console()).await),
        "apps": part(list::apps(context, None).await),
        "why": part(explanations(context).await),
        "specs": part(specs(context, &mut private).await),
        "volumes": part(volumes::list::rows(context).await.map(|(rows, _)| rows)),
        "backups": part(schedule::overview(context).await),
        "images": part(image::list(context).await),
        "ingress": part(ops_deploy::list::ingress::all(context).await),
        "secrets": part(values::secrets(context).await),
        "alerts": part(alerts::list(context).await),
        "events": part(Reader::new(Filter { since_ms, ..Filter::default() }).next(context).await),
    });
    for secret in values::secrets(context).await.unwrap_or_default() {
        if let Ok(value) = values::get(context, Kind::Secret, &secret.name).await {
            private.extend(String::from_utf8_lossy(&value).lines().map(|it| it.trim().to_owned()));
        }
    }
    let settings = monitor::settings(context).await.unwrap_or_default();
    private.extend([settings.webhook, settings.heartbeat, settings.logs]);
    private.retain(|value| value.len() >= VALUE_BYTES_MIN);
    private.sort_by_key(|value| std::cmp::Reverse(value.len()));
    scrub(&mut report, &private);
    report
}

async fn of_each_node(context: &Context, path: String) -> Result<Value> {
    let call = |node: Endpoint, _: &str| {
        let path = path.clone();
        async move { node.get::<Value>(&path).await }
    };
    let responses = gather::from_each(context, &list::nodes(context).await?, call).await?;
    Ok(json!({ "nodes": BTreeMap::from_iter(responses.answers), "absent": responses.absent }))
}

async fn explanations(context: &Context) -> Result<BTreeMap<String, Value>> {
    let apps = list::apps(context, None).await?.apps.into_iter();
    let mut all = BTreeMap::new();
    for app in apps.filter(|it| it.is_degraded() || !it.fault.is_empty()).take(EXPLANATIONS_MAX) {
        let name = format!("{}/{}", app.namespace, app.app);
        all.insert(name.clone(), part(list::why(context, &name).await));
    }
    Ok(all)
}

/// Returns the specs without their private values. Adds those that look secret to `private`.
async fn specs(context: &Context, private: &mut Vec<String>) -> Result<BTreeMap<String, Value>> {
    let mut all = BTreeMap::new();
    for member in context.records("s/").await?.into_iter().filter_map(Member::of) {
        // A parse error would quote the text.
        let table = member.submission.document.parse::<toml::Table>().unwrap_or_default();
        let mut spec = serde_json::to_value(table)?;
        redact(&mut spec, "", false, private);
        all.insert(member.name(), spec);
    }
    Ok(all)
}

fn redact(value: &mut Value, key: &str, is_private: bool, private: &mut Vec<String>) {
    match value {
        Value::Object(table) => table.iter_mut().for_each(|(key, value)| {
            redact(
                value,
                key,
                is_private || PRIVATE_KEYS.iter().any(|end| key.ends_with(end)),
                private,
            );
        }),
        Value::Array(items) => items.iter_mut().for_each(|it| redact(it, key, is_private, private)),
        _ if is_private || value.is_string() && !PUBLIC_KEYS.split(' ').any(|it| it == key) => {
            let text = std::mem::replace(value, REDACTED.into());
            let key = key.to_ascii_lowercase();
            let words = ["pass", "secret", "token", "key", "auth"];
            let is_password = key != "secrets" && words.iter().any(|word| key.contains(word));
            let text = text.as_str().filter(|it| is_password || it.len() >= UNIQUE_BYTES_MIN);
            private.extend(text.map(str::to_owned));
        }
        _ => {}
    }
}

/// Removes the output of containers, and `private` values, from every string.
fn scrub(value: &mut Value, private: &[String]) {
    match value {
        Value::Object(table) => {
            table.retain(|key, _| key != "last_output" && key != "probe_error");
            table.values_mut().for_each(|value| scrub(value, private));
        }
        Value::Array(items) => items.iter_mut().for_each(|item| scrub(item, private)),
        Value::String(text) => {
            let without_output = |line: &str| {
                let ends = OUTPUTS.iter().filter_map(|words| Some(line.find(words)? + words.len()));
                ends.min().map_or_else(|| line.into(), |end| format!("{}{REDACTED}", &line[..end]))
            };
            *text = Vec::from_iter(text.split('\n').map(without_output)).join("\n");
            for value in private {
                if text.contains(value) {
                    *text = text.replace(value, REDACTED);
                }
            }
            *text = Vec::from_iter(text.split('\n').map(ops_context::redact::passwords)).join("\n");
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_programs_and_their_output_are_removed() {
        let container = json!({
            "image": "web:1", "args": ["--pin=1234"], "env": { "DB_PASSWORD": "sesame", "PIN": 1234 },
            "request_headers": { "name": "1234" }, "later_key": "1234",
        });
        let (mut spec, mut private) = (json!({ "container": [container] }), Vec::new());
        redact(&mut spec, "", false, &mut private);
        let mut report = json!({
            "spec": spec,
            "why": "exited; last output: pin 1234\nprobe failed: wrong password sesame",
            "note": "`ready` probe (exec check 1234) failed: 1234",
            "fields": { "last_output": "pin 1234" },
        });
        scrub(&mut report, &private);
        let text = report.to_string();
        assert!(!text.contains("1234") && !text.contains("sesame"), "{text}");
        assert!(
            ["web:1", "DB_PASSWORD", "probe failed"].iter().all(|it| text.contains(it)),
            "{text}"
        );
    }
}
