//! Reports the health of tasks: as events, node conditions, metrics and in `quelea status`.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use client::types::TaskStatus;
use events::{Condition, Event};
use records::Grants;
use tasks::{Board, Observer, State, Status};
use telemetry::exposition::Exposition;

use super::{alerts, heartbeat, history, logs};
use crate::boxed;
use crate::node::command::{Report, SetConditions};
use crate::problems::TASK_CONDITIONS;
use crate::state::ServerState;

/// The tasks whose first failure is an event, each with the `task` field of that event.
const ACTIVITIES: [(&str, &str); 4] = [
    (alerts::NAME, "sending alerts"),
    (heartbeat::NAME, "sending the heartbeat"),
    (history::NAME, "recording the metrics history"),
    (logs::NAME, "forwarding logs"),
];

/// Conditions are gossiped, so other nodes send the alert if it is this node's alerts that fail.
pub(super) fn observer(shared: &ServerState) -> Observer {
    let (core, board) = (shared.core.clone(), shared.monitor.tasks.clone());
    Arc::new(move |old: &Status, new: &Status| {
        if new.state == State::Retrying {
            tracing::warn!(task = new.name, error = new.error, "a background task failed");
        }
        let (core, event) = (core.clone(), event(old, new));
        let conditions = (old.state.is_unhealthy() || new.state.is_unhealthy())
            .then(|| Vec::from_iter(board.statuses().into_iter().filter_map(condition)));
        // Commands fail only while the agent exits.
        boxed::spawn(async move {
            if let Some(conditions) = conditions {
                let _ = core.command(SetConditions { reasons: TASK_CONDITIONS, conditions }).await;
            }
            if let Some(event) = event {
                let _ = core.command(Report { about: "monitor", event }).await;
            }
        });
    })
}

fn event(old: &Status, new: &Status) -> Option<Event> {
    let task = ACTIVITIES.iter().find(|(name, _)| *name == new.name)?.1.to_owned();
    match (old.failures, new.failures) {
        (0, 1..) => Some(Event::MonitorTaskFailed { task, error: new.error.clone() }),
        (1.., 0) if new.state == State::Ok => Some(Event::MonitorTaskRecovered { task }),
        _ => None,
    }
}

fn condition(Status { name, state, error, .. }: Status) -> Option<Condition> {
    match state {
        State::Failing => Some(Condition::TaskFailing { task: name.into(), error }),
        State::Stuck => Some(Condition::TaskStuck { task: name.into() }),
        _ => None,
    }
}

fn last_success_ms(status: &Status) -> u64 {
    let since = status.last_success.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    since.unwrap_or_default().as_millis() as u64
}

/// The tasks as these grants show them. An error may name an object of any namespace.
pub(crate) fn statuses(board: &Board, grants: &Grants) -> Vec<TaskStatus> {
    let view = |status: Status| TaskStatus {
        name: status.name.into(),
        state: status.state.as_str().into(),
        last_success_ms: last_success_ms(&status),
        failures: status.failures,
        error: if grants.reads(None) { status.error } else { String::new() },
    };
    board.statuses().into_iter().map(view).collect()
}

pub(crate) fn metrics(out: &mut Exposition, board: &Board) {
    let tasks = board.statuses();
    let mut add = |name: &str, value: fn(&Status) -> u64, help: &str| {
        out.family(name, help);
        for task in tasks.iter().filter(|task| task.state != State::Off) {
            out.sample(&[("task", task.name)], value(task));
        }
    };
    add(
        "task_last_success_timestamp_seconds",
        |task| last_success_ms(task) * 1000,
        "When the background task last succeeded; 0 if it has not since the agent started.",
    );
    add(
        "task_failing",
        |task| task.state.is_unhealthy().into(),
        "1 if the background task keeps failing or is stuck.",
    );
}
