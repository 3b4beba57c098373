//! `[scale]`.

use toml::Spanned;

use super::{DAY_MS, duration, probe, required};
use crate::spec::fields::{Cx, Table, integer};
use crate::spec::{
    Check, Kind, REPLICAS_MAX, Role, Scale, ScaleMetric, Spec, ValueError, keys, units,
};

/// The target of a `[scale]` that names none.
const CPU_PERCENT_DEFAULT: u32 = 70;
/// `cpu` is a request, not a limit, so a pod may use many times as much.
const CPU_PERCENT_MAX: u32 = 10_000;
const DOWN_AFTER_DEFAULT_MS: u64 = 5 * 60_000;
/// Keeps a target times `REPLICAS_MAX` within 64 bits.
const TARGET_MILLI_MAX: u64 = 1_000_000_000_000_000;
const METRIC_NAME_BYTES_MAX: usize = 200;
const TARGETS: [&str; 6] = ["cpu", "memory", "requests", "latency", "metric", "spill_over"];

/// Reads `[scale]` into an otherwise complete spec, and sets the replicas that it starts with.
pub(super) fn read(cx: &mut Cx<'_>, top: &Table<'_, '_>, spec: &mut Spec) {
    let Some(table) = top.table(cx, "scale", &keys::SCALE) else { return };
    if spec.kind != Kind::Service {
        let help = "remove the [scale] table, or set kind = \"service\"";
        cx.error_help(table.span.clone(), "only a service can have [scale]", help);
        return;
    }
    if spec.has_data() {
        let message =
            "an app with a `local` volume cannot have [scale]: each replica has its own data";
        let help = "set `replicas`, or let the replicas share one volume: kind = \"named\"";
        cx.error_help(table.span.clone(), message, help);
        return;
    }
    let has_target = TARGETS.iter().any(|key| table.get(key).is_some());
    let cpu_percent = table.read_number(cx, "cpu", |text| percent(text, CPU_PERCENT_MAX));
    let memory_percent = table.read_number(cx, "memory", |text| percent(text, 100));
    let requests_milli = table.read_number(cx, "requests", target_milli);
    let latency_ms = duration(cx, &table, "latency", 1, 600_000);
    let metric = metric(cx, &table);
    let down_after_ms = duration(cx, &table, "down_after", 1000, DAY_MS);
    let spill_over = table.map(cx, "spill_over", |cx, site, value| {
        let count = integer(value.get_ref()).and_then(|count| u32::try_from(count).ok());
        let count = count.filter(|count| *count <= REPLICAS_MAX);
        if count.is_none() {
            let message = format!("`spill_over` expects a number of replicas for the site {site}");
            cx.error_help(value.span(), message, "write spill_over = { oslo = 2 }");
        }
        count
    });
    let Some((min, max)) = range(cx, &table) else { return };
    let scale = Scale {
        min,
        max,
        cpu_percent: if has_target { cpu_percent } else { Some(CPU_PERCENT_DEFAULT) },
        memory_percent,
        requests_milli,
        latency_ms,
        metric,
        down_after_ms: down_after_ms.unwrap_or(DOWN_AFTER_DEFAULT_MS),
        spill_over,
    };
    check_measurable(cx, &table, &scale, spec);
    match top.get("replicas") {
        None => spec.replicas = min.max(1),
        Some(value) if !(min..=max).contains(&spec.replicas) => {
            let message = format!("`replicas` must be in the range of [scale], {min} to {max}");
            let help =
                "`replicas` is only the initial count: leave it out, or change `min` or `max`";
            cx.error_help(value.span(), message, help);
        }
        Some(_) => {}
    }
    spec.scale = Some(Box::new(scale));
}

fn range(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> Option<(u32, u32)> {
    if table.get("max").is_none() {
        let help = "set the maximum number of replicas: max = 10";
        cx.error_help(table.span.clone(), "`max` is missing in [scale]", help);
    }
    let min = table.number(cx, "min", 0, REPLICAS_MAX).unwrap_or(1);
    let max = table.number(cx, "max", 1, REPLICAS_MAX)?;
    if max < min {
        let span = table.get("max").map_or(table.span.clone(), Spanned::span);
        cx.error(span, format!("`max` in [scale] is less than `min`, {min}"));
        return None;
    }
    Some((min, max))
}

/// Reports targets that nothing could measure for this app.
fn check_measurable(cx: &mut Cx<'_>, table: &Table<'_, '_>, scale: &Scale, spec: &Spec) {
    let span = |key| table.get(key).map_or(table.span.clone(), Spanned::span);
    let mut long_running = spec.containers.iter().filter(|c| c.role != Role::Init);
    if scale.memory_percent.is_some()
        && let Some(container) = long_running.find(|c| c.memory_bytes.is_none())
    {
        let message = format!(
            "`memory` in [scale] is a percentage of the memory limit, but container `{}` has no \
             limit",
            container.name
        );
        cx.error_help(span("memory"), message, "add memory = \"256Mi\" to that [[container]]");
    }
    if spec.publish.iter().any(|publish| publish.web.is_some()) {
        return;
    }
    for (key, is_used, why) in [
        (
            "requests",
            scale.requests_milli.is_some(),
            "scaling on `requests` needs a published \
                 host name",
        ),
        ("latency", scale.latency_ms.is_some(), "scaling on `latency` needs a published host name"),
        ("min", scale.min == 0, "scaling to zero (`min = 0`) needs a published host name"),
    ] {
        if is_used {
            let message = format!("{why}: the autoscaler sees requests only at the ingress");
            let help = "add [[publish]] with host = \"shop.example.com\" and to = 8080";
            cx.error_help(span(key), message, help);
        }
    }
}

fn metric(cx: &mut Cx<'_>, scale: &Table<'_, '_>) -> Option<ScaleMetric> {
    let table = scale.table(cx, "metric", &keys::METRIC)?;
    let endpoint = required(cx, &table, "http").and_then(|_| table.read(cx, "http", endpoint));
    let name = required(cx, &table, "name").and_then(|_| table.read(cx, "name", metric_name));
    if table.get("target").is_none() {
        let help = "set the target average across the replicas: target = 30";
        cx.error_help(table.span.clone(), "`target` is missing in `metric`", help);
    }
    let target_milli = table.read_number(cx, "target", target_milli)?;
    let (port, path) = endpoint?;
    Some(ScaleMetric { port, path, name: name?, target_milli })
}

/// `:PORT/PATH` as in a probe, but the path defaults to `/metrics`.
fn endpoint(text: &str) -> Result<(u16, String), ValueError> {
    match probe::network("http", text)? {
        Check::Http { port, path } if text.contains('/') => Ok((port, path)),
        Check::Http { port, .. } => Ok((port, "/metrics".to_owned())),
        _ => unreachable!("internal error: the metric endpoint was not parsed as HTTP"),
    }
}

fn metric_name(text: &str) -> Result<String, ValueError> {
    let is_valid = text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | ':'))
        && text.starts_with(|c: char| !c.is_ascii_digit())
        && text.len() <= METRIC_NAME_BYTES_MAX;
    is_valid.then(|| text.to_owned()).ok_or_else(|| ValueError::MetricName(text.to_owned()))
}

fn percent(text: &str, max: u32) -> Result<u32, ValueError> {
    let number = text.trim().strip_suffix('%').and_then(|number| number.trim().parse().ok());
    number
        .filter(|number| (1..=max).contains(number))
        .ok_or_else(|| ValueError::Percent { text: text.to_owned(), max })
}

fn target_milli(text: &str) -> Result<u64, ValueError> {
    units::milli(text)
        .filter(|milli| (1..=TARGET_MILLI_MAX).contains(milli))
        .ok_or_else(|| ValueError::Target(text.to_owned()))
}
