//! Jobs and cron apps: `completions`, `before`, `schedule` and related keys.

use super::{DAY_MS, duration};
use crate::spec::fields::{Cx, Table};
use crate::spec::schedule::{UTC, pattern};
use crate::spec::{Kind, Overlap, REPLICAS_MAX, Schedule, ValueError};

/// Entries of `before`.
const BEFORE_MAX: usize = 32;
/// The default of `catch_up`.
const CATCH_UP_MS: u64 = 3_600_000;

fn name(kind: Kind) -> &'static str {
    if kind == Kind::Cron { "cron app" } else { kind.as_str() }
}

/// The number of slots: `replicas` of a service, `completions` of a job.
pub(super) fn replicas(cx: &mut Cx<'_>, top: &Table<'_, '_>, kind: Kind) -> u32 {
    let own = match kind {
        Kind::Service => "replicas",
        Kind::Job => "completions",
        Kind::Daemon | Kind::Cron => "",
    };
    let others = [
        (
            "replicas",
            "remove `replicas`, which is for services only; to set the number of pods of a job, \
             use `completions`",
        ),
        ("completions", "remove `completions`, or set kind = \"job\""),
        ("parallelism", "remove `parallelism`, or set kind = \"job\""),
        ("retries", "remove `retries`, or set kind = \"job\" or \"cron\""),
        ("no_retry", "remove `no_retry`, or set kind = \"job\" or \"cron\""),
        ("deadline", "remove `deadline`, or set kind = \"job\" or \"cron\""),
    ];
    for (key, help) in others {
        let fits = key == own
            || (key == "parallelism" && kind == Kind::Job)
            || (["retries", "no_retry", "deadline"].contains(&key) && kind.is_work());
        if let Some(value) = top.get(key).filter(|_| !fits) {
            let message = format!("a {} cannot have `{key}`", name(kind));
            cx.error_help(value.span(), message, help);
        }
    }
    let min = u32::from(kind == Kind::Job);
    top.number(cx, own, min, REPLICAS_MAX).unwrap_or(1)
}

/// The apps that must be ready, and jobs that must be complete, before a new version begins.
pub(super) fn before(cx: &mut Cx<'_>, top: &Table<'_, '_>, kind: Kind) -> Vec<String> {
    let named = top.strings(cx, "before").unwrap_or_default();
    if kind == Kind::Cron
        && let Some(value) = top.get("before")
    {
        let help = "remove `before`: a cron app starts only on its schedule";
        cx.error_help(value.span(), "a cron app cannot have `before`", help);
    }
    let mut apps = Vec::new();
    for app in named {
        if !super::name(&app.value) {
            let message = format!("`{}` is not a valid app name: use a-z, 0-9 and -", app.value);
            cx.error_help(
                app.span,
                message,
                "write only the app's name, without a namespace: `before` lists apps of the same \
                 namespace",
            );
        } else if apps.len() >= BEFORE_MAX {
            cx.error(app.span, format!("`before` can list at most {BEFORE_MAX} apps"));
            break;
        } else {
            apps.push(app.value);
        }
    }
    apps
}

pub(super) fn schedule(cx: &mut Cx<'_>, top: &Table<'_, '_>, kind: Kind) -> Option<Schedule> {
    let words = [("skip", Overlap::Skip), ("queue", Overlap::Queue), ("replace", Overlap::Replace)];
    let text = top.read(cx, "schedule", |text| pattern(text).map(|_| text.to_owned()));
    let zone = top.read(cx, "zone", |text| {
        let fine = |c: char| c.is_ascii_alphanumeric() || "+-_/".contains(c);
        let name = !text.is_empty() && text.len() <= 64 && text.chars().all(fine);
        let error = || ValueError::Zone(text.to_owned());
        name.then(|| text.to_owned()).ok_or_else(error)
    });
    let overlap = top.word(cx, "overlap", &words, &[]);
    let catch_up_ms = duration(cx, top, "catch_up", 0, DAY_MS);
    let splay_ms = duration(cx, top, "splay", 0, DAY_MS).unwrap_or(0);
    if kind != Kind::Cron {
        for key in ["schedule", "zone", "overlap", "catch_up", "splay"] {
            if let Some(value) = top.get(key) {
                let message = format!("a {} cannot have `{key}`", name(kind));
                cx.error_help(value.span(), message, "remove this key, or set kind = \"cron\"");
            }
        }
        return None;
    }
    if top.get("schedule").is_none() {
        let help = "add a schedule, such as schedule = \"30 3 * * *\" for every day at 03:30";
        cx.error_help(top.span.clone(), "a cron app needs a `schedule`", help);
    }
    let zone = zone.unwrap_or_else(|| "UTC".to_owned());
    let rule = if zone == "UTC" { UTC.to_owned() } else { String::new() };
    let catch_up_ms = catch_up_ms.unwrap_or(CATCH_UP_MS);
    let overlap = overlap.unwrap_or_default();
    Some(Schedule { pattern: text?, zone, rule, overlap, catch_up_ms, splay_ms, extra: 0 })
}
