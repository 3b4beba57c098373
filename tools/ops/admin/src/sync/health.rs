//! Turns a follower's problem into an alert, with what every node has.
//!
//! The follower writes one line to a file. Its app's readiness probe fails with that line unless it
//! is `ok`. That raises `AppDegraded`, and nodes quote the line in `why` and to the webhook.

use std::path::Path;

use anyhow::{Context as _, Result};
use client::types::{Alert, Pod};

use super::manifest;
use ops_context::context::Context;

/// Precedes the problem, so that it can be found in a pod's reason.
const MARK: &str = "out of sync: ";
/// A node keeps only the last 512 bytes of a probe's output.
const LINE_BYTES_MAX: usize = 500;

/// The probe's program.
pub(super) fn probe_script(file: &str) -> String {
    format!(
        "#!/bin/sh\nline='the first pass has not ended'\n[ -e {file} ] && read -r line < {file}\n\
         printf '%s\\n' \"$line\"\n[ \"$line\" = ok ]\n"
    )
}

/// Records the result of a pass; `problem` is empty after a good one.
pub fn write(file: &Path, problem: &str) -> Result<()> {
    let line = if problem.is_empty() { "ok".into() } else { format!("{MARK}{problem}") };
    abi::file::replace(file, format!("{}\n", one_line(&line)).as_bytes())
        .with_context(|| format!("cannot write {}", file.display()))
}

/// A problem as one line of a limited length.
#[must_use]
pub fn one_line(text: &str) -> String {
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let mut line = Vec::from_iter(lines).join("; ");
    if line.len() > LINE_BYTES_MAX {
        line.replace_range(line.floor_char_boundary(LINE_BYTES_MAX).., "...");
    }
    line
}

/// The problem that a follower's pod reports.
pub(super) fn problem(pod: &Pod) -> Option<&str> {
    pod.reason.split_once(MARK).map(|(_, problem)| problem).filter(|_| !pod.ready)
}

/// Puts the followers' problems into their alerts, which by themselves only count replicas.
pub async fn explain(context: &Context, alerts: &mut [Alert]) {
    for alert in alerts.iter_mut().filter(|it| manifest::project_of(&it.subject).is_some()) {
        let pods = context.find_pods(&alert.subject).await.unwrap_or_default();
        if let Some(problem) = pods.iter().find_map(problem) {
            alert.summary = problem.to_owned();
        }
    }
}
